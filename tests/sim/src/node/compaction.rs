//! Log compaction of one process; mirrors the node's `cluster::raft::compaction` and the outgoing snapshot of
//! `cluster::raft::snapshot`.
//!
//! It keeps the log small, but retains the entries that follow a snapshot that is being sent.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use quire_coordinator::raft::log_retention::{LogRetention, RETENTION_POLL_MS, SnapshotTransfers};
use quire_proto::id::Millis;

use super::raft::{SimRaft, SimVote};
use super::state_machine::Snapshot;
use crate::checks::Checks;
use crate::plan::RunParams;
use crate::runtime::{lock, monotonic, sleep_ms};

/// The compaction state of one process; clones share it.
#[derive(Clone)]
pub struct SimCompaction(Arc<Mutex<CompactionState>>, Checks);

struct CompactionState {
    retention: LogRetention,
    shelf: SnapshotTransfers<Snapshot>,
    /// Under which vote each follower got its last snapshot.
    got: BTreeMap<u64, SimVote>,
}

/// The last entry in a snapshot, which also tells it from others.
pub fn last_of(snapshot: &Snapshot) -> u64 {
    snapshot.meta.last_log_id.map_or(0, |last| last.index)
}

impl SimCompaction {
    /// Nothing was appended yet.
    #[must_use]
    pub fn new(plan: &RunParams, checks: Checks) -> SimCompaction {
        let retention = LogRetention::new(plan.snapshot_entries, plan.kept_bytes);
        SimCompaction(
            Arc::new(Mutex::new(CompactionState {
                retention,
                shelf: SnapshotTransfers::default(),
                got: BTreeMap::new(),
            })),
            checks,
        )
    }

    fn with<T>(&self, act: impl FnOnce(&mut CompactionState, Millis) -> T) -> T {
        let (mut kept, now) = (lock(&self.0), Millis(monotonic().as_millis() as u64));
        kept.shelf.handle_timeout(now);
        act(&mut kept, now)
    }

    /// Entries through `index` were appended.
    pub fn appended(&self, index: u64, bytes: u64) {
        self.with(|kept, _| kept.retention.appended(index, bytes));
    }

    /// The snapshot whose sending is not done, else a `new` one.
    pub fn take(&self, new: impl FnOnce() -> Snapshot) -> Snapshot {
        self.with(|kept, now| {
            kept.shelf.held().cloned().unwrap_or_else(|| {
                let snapshot = new();
                kept.shelf.hold(snapshot.clone(), last_of(&snapshot), now);
                snapshot
            })
        })
    }

    /// The snapshot through `last` is about to be sent to `node`.
    pub fn sends(&self, node: u64, vote: SimVote, last: u64) {
        let again = self.with(|kept, now| {
            kept.shelf.add_reader(node, |held| last_of(held) == last);
            kept.shelf.handle_progress(|held| last_of(held) == last, now);
            kept.shelf.waits_for(node) && kept.got.get(&node) == Some(&vote)
        });
        self.1.one_snapshot_is_enough(node, again);
    }

    /// It has arrived.
    pub fn arrived(&self, node: u64, vote: SimVote, last: u64) {
        self.with(|kept, now| {
            kept.got.insert(node, vote);
            kept.shelf.handle_delivered(node, |held| last_of(held) == last, last, now);
        });
    }

    /// `node` has the log through entry `last`, of which so much was `committed` when that was sent.
    pub fn acknowledged(&self, node: u64, last: u64, committed: u64) {
        self.with(|kept, now| kept.shelf.handle_ack(node, last, committed, now));
    }

    /// This process has taken in a snapshot through `last`.
    pub fn installed(&self, last: u64) {
        self.with(|kept, _| kept.shelf.abandon_before(last));
    }

    /// Purges the log until the process ends.
    pub async fn purge_loop(self, raft: SimRaft) {
        let mut snapshots = raft.watch_snapshot_progress();
        loop {
            tokio::select! {
                biased;
                changed = snapshots.changed() => if changed.is_err() { return },
                () = sleep_ms(RETENTION_POLL_MS) => {}
            }
            let covered = snapshots.get().map_or(0, |last| last.index);
            let (trim, needed) = self
                .with(|kept, _| (kept.retention.poll(&mut kept.shelf, covered), kept.shelf.needed_after()));
            if trim.snapshot {
                self.1.count("logs too large");
                let _ = raft.trigger().snapshot().await;
            }
            if let Some(through) = trim.through {
                self.1.count(if Some(through) == needed {
                    "logs kept for a snapshot"
                } else {
                    "logs purged"
                });
                let _ = raft.trigger().purge_log(through).await;
            }
        }
    }
}
