//! The runtime for a node's work: collecting, alerts, the console and the upstream link.
//!
//! Raft, liveness and the leader's claim stay on the main runtime, so that no amount of work delays a heartbeat.
//! Heartbeats thus do not prove that a node works. A watchdog checks that, and `quire_cluster::health` moves the address
//! ranges and the leadership away from a node that stays stuck.

use std::io;
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};

pub(crate) const WATCHDOG_INTERVAL: Duration = Duration::from_secs(1);
/// The runtime is stuck if it has run no task for this many intervals. Counting them, instead of reading the
/// clock, ignores a pause of the whole process.
const STUCK_AFTER_INTERVALS: u32 = 15;

/// Unlike a [`Runtime`], it may be dropped in a task.
pub(crate) struct WorkRuntime {
    runtime: Option<Runtime>,
    pub(crate) handle: Handle,
}

impl WorkRuntime {
    pub(crate) fn start() -> io::Result<WorkRuntime> {
        let runtime = Builder::new_multi_thread().thread_name("quire-work").enable_all().build()?;
        Ok(WorkRuntime { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }

    /// Drops all tasks, which closes their sockets and database handles. Waits up to `timeout` for busy threads.
    pub(crate) async fn shut_down(mut self, timeout: Duration) {
        if let Some(runtime) = self.runtime.take() {
            let _ = tokio::task::spawn_blocking(move || runtime.shutdown_timeout(timeout)).await;
        }
    }
}

impl Drop for WorkRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Calls `set_stuck` when `work` gets stuck, and when it recovers. Runs on another runtime, until it is dropped.
pub(crate) async fn run_watchdog<F: Future>(
    work: Handle,
    mut wait_interval: impl FnMut() -> F,
    set_stuck: impl Fn(bool),
) {
    loop {
        let probe = work.spawn(async {});
        let mut last_busy_time = busy_time(&work);
        let mut stuck_intervals = 0;
        while stuck_intervals < STUCK_AFTER_INTERVALS {
            wait_interval().await;
            if probe.is_finished() {
                break;
            }

            // A runtime that works off a long queue is only slow. Moving its work would overload the next node.
            let busy_time = busy_time(&work);
            stuck_intervals = if busy_time == last_busy_time { stuck_intervals + 1 } else { 0 };
            last_busy_time = busy_time;
        }
        if probe.is_finished() {
            continue;
        }

        tracing::warn!(
            "this node's work is stuck, so other nodes take it over: check the machine's CPU and disk"
        );
        set_stuck(true);
        let _ = probe.await;
        tracing::info!("this node's work continues");
        set_stuck(false);
    }
}

/// The workers add to this time only between tasks, so it stands still while all of them are blocked.
fn busy_time(work: &Handle) -> Duration {
    let metrics = work.metrics();
    (0..metrics.num_workers()).map(|worker| metrics.worker_total_busy_duration(worker)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watchdog_reports_a_runtime_that_stays_blocked_and_its_recovery() {
        const TIMEOUT: Duration = Duration::from_secs(60);

        // It runs its tasks only during `block_on`.
        let work = Builder::new_current_thread().build().unwrap();
        let (sender, reports) = std::sync::mpsc::channel();
        let set_stuck = move |is_stuck| sender.send(is_stuck).unwrap();
        let main = Runtime::new().unwrap();
        main.spawn(run_watchdog(
            work.handle().clone(),
            || tokio::time::sleep(Duration::from_millis(1)),
            set_stuck,
        ));
        assert_eq!(reports.recv_timeout(TIMEOUT), Ok(true));

        work.block_on(work.spawn(async {})).unwrap();
        assert_eq!(reports.recv_timeout(TIMEOUT), Ok(false));
    }

    #[test]
    fn watchdog_does_not_report_a_runtime_that_works_off_a_long_queue() {
        // Each `block_on` runs one of the queued tasks.
        let work = Builder::new_current_thread().event_interval(1).build().unwrap();
        let queue: Vec<_> = (0..1_000).map(|_| work.spawn(async {})).collect();
        let mut runnable = queue.into_iter().take(100);
        let mut intervals = 0;
        let wait_interval = || {
            intervals += 1;
            std::future::ready(runnable.next().map(|task| work.block_on(task)))
        };

        // It first yields when it has reported the runtime as stuck.
        let watchdog = run_watchdog(work.handle().clone(), wait_interval, |is_stuck| assert!(is_stuck));
        assert_eq!(futures::FutureExt::now_or_never(watchdog), None);
        assert_eq!(intervals, 100 + STUCK_AFTER_INTERVALS);
    }
}
