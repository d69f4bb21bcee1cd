//! Log compaction: triggers snapshots and purges the log, as `quire_coordinator::raft::log_retention`
//! decides.
//!
//! This task purges the log, not openraft. The entries after a snapshot stay until every peer that received
//! it has caught up or has made no progress for two minutes, up to 640 MB.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quire_coordinator::raft::log_retention::{LogRetention, RETAINED_BYTES, RETENTION_POLL_MS};

use super::Raft;
use super::snapshot::OutgoingSnapshot;

/// Tracks the size of the log. Clones share it.
#[derive(Clone)]
pub(crate) struct LogSize(Arc<Mutex<LogRetention>>);

impl LogSize {
    /// Keeps this many `entries` in the log, or fewer if they are large.
    pub(crate) fn new(entries: u64) -> LogSize {
        LogSize(Arc::new(Mutex::new(LogRetention::new(entries, RETAINED_BYTES))))
    }

    fn retention(&self) -> MutexGuard<'_, LogRetention> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that the entry at `index`, of this size, was appended.
    pub(crate) fn appended(&self, index: u64, bytes: u64) {
        self.retention().appended(index, bytes);
    }

    /// Compacts the log until aborted, or until Raft stops.
    pub(crate) async fn run_compaction(self, raft: Raft, outgoing: OutgoingSnapshot) {
        let mut ticks = tokio::time::interval(Duration::from_millis(RETENTION_POLL_MS));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut snapshots = raft.watch_snapshot_progress();

        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                changed = snapshots.changed() => if changed.is_err() { return },
            }

            let snapshot_index = snapshots.get().map_or(0, |last| last.index);
            let action = outgoing.with(|transfers| self.retention().poll(transfers, snapshot_index));

            // A snapshot is a view: it costs nothing.
            if action.snapshot && raft.trigger().snapshot().await.is_err() {
                return;
            }
            if let Some(through) = action.through
                && raft.trigger().purge_log(through).await.is_err()
            {
                return;
            }
        }
    }
}
