//! Keeps the log small, and the log behind a snapshot that is under way: as the node's `volume` and the shelf of its `snapshot`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use quire_coordinator::raft::log_retention::{LOOK_MS, Retention, Shelf};
use quire_proto::id::Millis;

use super::raft::{Raft, Vote};
use super::state_machine::Snapshot;
use crate::checks::Checks;
use crate::plan::Plan;
use crate::runtime::{lock, sleep_ms, steady};

/// Of one process; clones share it.
#[derive(Clone)]
pub struct Volume(Arc<Mutex<Kept>>, Checks);

struct Kept {
    retention: Retention,
    shelf: Shelf<Snapshot>,
    /// Under which vote each follower got its last snapshot.
    got: BTreeMap<u64, Vote>,
}

/// The last entry in a snapshot, which also tells it from others.
pub fn last_of(snapshot: &Snapshot) -> u64 {
    snapshot.meta.last_log_id.map_or(0, |last| last.index)
}

impl Volume {
    /// Nothing was appended yet.
    #[must_use]
    pub fn new(plan: &Plan, checks: Checks) -> Volume {
        let retention = Retention::new(plan.snapshot_entries, plan.kept_octets);
        Volume(
            Arc::new(Mutex::new(Kept { retention, shelf: Shelf::default(), got: BTreeMap::new() })),
            checks,
        )
    }

    fn with<T>(&self, act: impl FnOnce(&mut Kept, Millis) -> T) -> T {
        let (mut kept, now) = (lock(&self.0), Millis(steady().as_millis() as u64));
        kept.shelf.handle_timeout(now);
        act(&mut kept, now)
    }

    /// Entries through `index` were appended.
    pub fn appended(&self, index: u64, octets: u64) {
        self.with(|kept, _| kept.retention.appended(index, octets));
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
    pub fn sends(&self, node: u64, vote: Vote, last: u64) {
        let again = self.with(|kept, now| {
            kept.shelf.read(node, |held| last_of(held) == last);
            kept.shelf.went_on(|held| last_of(held) == last, now);
            kept.shelf.waits_for(node) && kept.got.get(&node) == Some(&vote)
        });
        self.1.one_snapshot_is_enough(node, again);
    }

    /// It has arrived.
    pub fn arrived(&self, node: u64, vote: Vote, last: u64) {
        self.with(|kept, now| {
            kept.got.insert(node, vote);
            kept.shelf.arrived(node, |held| last_of(held) == last, last, now);
        });
    }

    /// `node` has the log through entry `last`, of which so much was `committed` when that was sent.
    pub fn acknowledged(&self, node: u64, last: u64, committed: u64) {
        self.with(|kept, now| kept.shelf.acknowledged(node, last, committed, now));
    }

    /// This process has taken in a snapshot through `last`.
    pub fn installed(&self, last: u64) {
        self.with(|kept, _| kept.shelf.give_up_before(last));
    }

    /// Purges until the process ends.
    pub async fn keep(self, raft: Raft) {
        let mut snapshots = raft.watch_snapshot_progress();
        loop {
            tokio::select! {
                biased;
                changed = snapshots.changed() => if changed.is_err() { return },
                () = sleep_ms(LOOK_MS) => {}
            }
            let covered = snapshots.get().map_or(0, |last| last.index);
            let (trim, needed) = self
                .with(|kept, _| (kept.retention.look(&mut kept.shelf, covered), kept.shelf.needed_behind()));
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
