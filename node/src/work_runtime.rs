//! The runtime for a node's work: collecting, alerts, the console and the upstream link.
//!
//! Raft, liveness and the leader's claim stay on the main runtime, so that no amount of work delays a heartbeat.
//! Heartbeats thus do not prove that a node works. A watchdog checks that, and `cluster::health` moves the address
//! ranges and the leadership away from a node that stays stuck.

use std::io;
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};

pub(crate) const WATCHDOG_INTERVAL: Duration = Duration::from_secs(1);
/// The runtime is stuck if it has not run a new task for this many intervals. Counting them, instead of reading the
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
pub(crate) async fn run_watchdog(work: Handle, interval: Duration, set_stuck: impl Fn(bool)) {
    loop {
        let probe = work.spawn(async {});
        for _ in 0..STUCK_AFTER_INTERVALS {
            tokio::time::sleep(interval).await;
            if probe.is_finished() {
                break;
            }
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
        main.spawn(run_watchdog(work.handle().clone(), Duration::from_millis(1), set_stuck));
        assert_eq!(reports.recv_timeout(TIMEOUT), Ok(true));

        work.block_on(work.spawn(async {})).unwrap();
        assert_eq!(reports.recv_timeout(TIMEOUT), Ok(false));
    }
}
