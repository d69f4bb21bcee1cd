//! Log compaction of one process; mirrors the node's `cluster::raft::compaction` and the outgoing snapshot of
//! `cluster::raft::snapshot`.
//!
//! It keeps the log small, but retains the entries that follow a snapshot that is being sent.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quire_coordinator::raft::log_retention::{LogRetention, RETENTION_POLL_MS, SnapshotTransfers};
use quire_proto::id::Millis;

use super::raft::{SimRaft, SimVote};
use super::state_machine::Snapshot;
use crate::checks::Checks;
use crate::plan::RunParams;
use crate::runtime::{monotonic, sleep_ms};

/// The compaction state of one process; clones share it.
#[derive(Clone)]
pub struct SimCompaction {
    state: Arc<Mutex<CompactionState>>,
    checks: Checks,
}

struct CompactionState {
    retention: LogRetention,
    transfers: SnapshotTransfers<Snapshot>,
    /// The leader's vote under which each follower got its last snapshot.
    delivered_under: BTreeMap<u64, SimVote>,
}

/// The index of the last entry in a snapshot, which also identifies the snapshot.
pub fn last_index(snapshot: &Snapshot) -> u64 {
    snapshot.meta.last_log_id.map_or(0, |last| last.index)
}

impl SimCompaction {
    #[must_use]
    pub fn new(params: &RunParams, checks: Checks) -> SimCompaction {
        let state = CompactionState {
            retention: LogRetention::new(params.snapshot_entries, params.kept_bytes),
            transfers: SnapshotTransfers::default(),
            delivered_under: BTreeMap::new(),
        };
        SimCompaction { state: Arc::new(Mutex::new(state)), checks }
    }

    /// Expires the transfers that have timed out, then calls `act` with the state and the time.
    fn with_state<T>(&self, act: impl FnOnce(&mut CompactionState, Millis) -> T) -> T {
        let mut state = self.state.lock();
        let now = Millis(monotonic().as_millis() as u64);
        state.transfers.handle_timeout(now);
        act(&mut state, now)
    }

    /// Records the size of the entry at `index`.
    pub fn record_append(&self, index: u64, bytes: u64) {
        self.with_state(|state, _| state.retention.appended(index, bytes));
    }

    /// Returns the snapshot that is still being sent, or else builds one and holds it for sending.
    pub fn held_or_build(&self, build: impl FnOnce() -> Snapshot) -> Snapshot {
        self.with_state(|state, now| {
            state.transfers.held().cloned().unwrap_or_else(|| {
                let snapshot = build();
                state.transfers.hold(snapshot.clone(), last_index(&snapshot), now);
                snapshot
            })
        })
    }

    /// Records that the snapshot through `last` is about to be sent to `node`.
    pub fn begin_transfer(&self, node: u64, vote: SimVote, last: u64) {
        let is_repeated = self.with_state(|state, now| {
            state.transfers.add_reader(node, |held| last_index(held) == last);
            state.transfers.handle_progress(|held| last_index(held) == last, now);
            state.transfers.waits_for(node) && state.delivered_under.get(&node) == Some(&vote)
        });
        self.checks.check_snapshot_not_repeated(node, is_repeated);
    }

    /// Records that the snapshot through `last` has arrived at `node`.
    pub fn finish_transfer(&self, node: u64, vote: SimVote, last: u64) {
        self.with_state(|state, now| {
            state.delivered_under.insert(node, vote);
            state.transfers.handle_delivered(node, |held| last_index(held) == last, last, now);
        });
    }

    /// Records that `node` has the log through `last`. `committed` is the commit index of the request that it
    /// acknowledged.
    pub fn record_ack(&self, node: u64, last: u64, committed: u64) {
        self.with_state(|state, now| state.transfers.handle_ack(node, last, committed, now));
    }

    /// Records that this process has installed a snapshot through `last`.
    pub fn record_install(&self, last: u64) {
        self.with_state(|state, _| state.transfers.abandon_before(last));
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

            let snapshot_index = snapshots.get().map_or(0, |last| last.index);
            let (trim, needed_after) = self.with_state(|state, _| {
                let trim = state.retention.poll(&mut state.transfers, snapshot_index);
                (trim, state.transfers.needed_after())
            });

            if trim.snapshot {
                self.checks.count("logs too large");
                let _ = raft.trigger().snapshot().await;
            }
            if let Some(through) = trim.through {
                let event =
                    if Some(through) == needed_after { "logs kept for a snapshot" } else { "logs purged" };
                self.checks.count(event);
                let _ = raft.trigger().purge_log(through).await;
            }
        }
    }
}
