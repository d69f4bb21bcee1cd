//! Tasks that run on tokio in a node, and on the simulation's executor there.

use std::fmt::Display;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::{AbortHandle, abortable};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use quire_cluster::clock;

/// Starts a detached task.
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    match clock::virtual_runtime() {
        None => drop(tokio::spawn(task.boxed())),
        Some(runtime) => runtime.spawn(task.boxed()),
    }
}

/// The result of `work`, or `None` if it takes longer than `limit`.
pub(crate) async fn timeout<T>(limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        result = work => Some(result),
        () = clock::sleep(limit) => None,
    }
}

/// Runs a task and returns `None` if it panics. A panic must not end the node, and then in turn every node
/// that takes over the device that caused it.
pub(crate) async fn catch_panic<T>(about: impl Display, task: impl Future<Output = T>) -> Option<T> {
    // Unwind safety: only its reports outlive the task, so nothing is left half done.
    let result = AssertUnwindSafe(task).catch_unwind().await;
    result.inspect_err(|_| tracing::error!(%about, "a task of the collector panicked, and the other tasks continue: please report this bug")).ok()
}

#[derive(Debug, thiserror::Error)]
#[error("the task panicked")]
pub(crate) struct TaskPanic;

/// Like tokio's `JoinSet`: tasks whose results are collected. Dropping the set aborts them.
pub(crate) struct TaskSet<T> {
    running: FuturesUnordered<OwnedTask<T>>,
    /// The result that [`Self::wait`] has seen.
    ready: Option<Result<T, TaskPanic>>,
}

impl<T> Default for TaskSet<T> {
    fn default() -> Self {
        TaskSet { running: FuturesUnordered::new(), ready: None }
    }
}

impl<T: Send + 'static> TaskSet<T> {
    pub(crate) fn new() -> Self {
        TaskSet::default()
    }

    pub(crate) fn spawn(&mut self, task: impl Future<Output = T> + Send + 'static) {
        let (sender, result) = oneshot::channel();
        let (task, abort) = abortable(task.map(|value| drop(sender.send(value))));
        spawn(task.map(drop));
        self.running.push(OwnedTask { abort, result });
    }

    /// The number of tasks whose results have not been taken.
    pub(crate) fn len(&self) -> usize {
        self.running.len() + usize::from(self.ready.is_some())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The next result, or `None` if the set is empty. Cancel safe.
    pub(crate) async fn join_next(&mut self) -> Option<Result<T, TaskPanic>> {
        match self.ready.take() {
            Some(result) => Some(result),
            None => self.running.next().await,
        }
    }

    /// The next result, if a task has ended.
    pub(crate) fn try_join_next(&mut self) -> Option<Result<T, TaskPanic>> {
        self.join_next().now_or_never().flatten()
    }

    /// Waits until [`Self::try_join_next`] has a result; forever if the set is empty. Cancel safe.
    pub(crate) async fn wait(&mut self) {
        self.ready = self.join_next().await;
        if self.ready.is_none() {
            std::future::pending().await
        }
    }

    /// Aborts the tasks, and waits until they have ended.
    pub(crate) async fn shutdown(&mut self) {
        self.running.iter().for_each(|task| task.abort.abort());
        while self.join_next().await.is_some() {}
    }
}

struct OwnedTask<T> {
    abort: AbortHandle,
    result: oneshot::Receiver<T>,
}

impl<T> Future for OwnedTask<T> {
    type Output = Result<T, TaskPanic>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.result.poll_unpin(context).map_err(|_| TaskPanic)
    }
}

impl<T> Drop for OwnedTask<T> {
    fn drop(&mut self) {
        self.abort.abort();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn panic_in_a_collector_task_fails_only_that_task() {
        assert_eq!(catch_panic("a device", async { 7 }).await, Some(7));
        assert_eq!(catch_panic::<u8>("a device", async { panic!("a hostile answer") }).await, None);
    }

    #[tokio::test]
    async fn task_set_keeps_an_awaited_result_and_aborts_its_tasks_when_dropped() {
        let mut tasks = TaskSet::new();
        let (alive, aborted) = oneshot::channel::<()>();
        tasks.spawn(std::future::pending().map(|()| drop(alive)));
        tasks.spawn(async { panic!("a hostile answer") });

        tasks.wait().await;
        tasks.wait().await;
        assert_eq!(tasks.len(), 2);
        assert!(tasks.try_join_next().unwrap().is_err() && tasks.try_join_next().is_none());

        drop(tasks);
        assert!(aborted.await.is_err());
    }
}
