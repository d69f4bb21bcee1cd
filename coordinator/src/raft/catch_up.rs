//! Whether a node has caught up with the log, judged by time, because entries have any size.
//!
//! Replication is measured in rounds, as in section 4.2.1 of Ongaro's dissertation on Raft. A round ends when the node
//! has what was committed at its start. The leader measures each member and publishes the result with its claim. Each
//! node also measures itself, because the claims that it replays may be old.

use std::fmt;

use quire_proto::id::Millis;
use quire_proto::store::Heard;
use quire_proto::store::heard::Stall;

use crate::raft::deadlines::RENEW_EVERY_MS;
use crate::raft::membership::MAX_CAUGHT_UP_LAG;
use crate::version::VERSION_14;

/// A node has caught up after a round that took no longer. As a voter it would not delay the claim's renewal.
const QUICK_ROUND_MS: u64 = RENEW_EVERY_MS;
/// It is behind again once a round takes longer. That allows for the pause between a steady learner's heartbeats.
const LATE_ROUND_MS: u64 = 5_000;
/// A node that is behind and has received nothing for this long is stuck. A batch takes half of it on the slowest link.
pub const PROGRESS_TIMEOUT_MS: u64 = 60_000;

/// One node's position in the log.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReplicaProgress {
    /// The last entry that the node has.
    pub index: u64,
    /// The leader's commit index.
    pub committed: u64,
    pub is_receiving_snapshot: bool,
    /// The time that slow disks add to a commit.
    pub commit_delay_ms: u64,
}

/// The rounds of one node.
#[derive(Clone, Copy, Debug, Default)]
pub struct CatchUp {
    is_caught_up: bool,
    /// The index that ends the current round, and the round's start.
    round: Option<(u64, Millis)>,
    index: u64,
    /// While it is behind: when it last received something.
    progressed_at: Option<Millis>,
}

impl CatchUp {
    /// The state of a node that is already known to have caught up, or to be behind.
    pub fn new(is_caught_up: bool) -> Self {
        CatchUp { is_caught_up, ..CatchUp::default() }
    }

    pub fn observe(&mut self, position: ReplicaProgress, now: Millis) {
        let ReplicaProgress { index, committed, is_receiving_snapshot, commit_delay_ms } = position;
        let (target, began_at) = *self.round.get_or_insert((committed, now));
        let took_ms = now.0.saturating_sub(began_at.0).saturating_sub(3 * commit_delay_ms);

        if index >= target {
            self.is_caught_up |= index >= committed || took_ms <= QUICK_ROUND_MS;
            self.round = Some((committed, now));
        } else if took_ms > LATE_ROUND_MS {
            self.is_caught_up = false;
        }

        let has_grown = index > self.index;
        self.index = index;
        if self.is_caught_up {
            self.progressed_at = None;
        } else if is_receiving_snapshot || has_grown {
            self.progressed_at = Some(now);
        }
    }

    pub fn is_caught_up(&self) -> bool {
        self.is_caught_up
    }

    /// Whether the node is behind, but on its way.
    pub fn is_progressing(&self, now: Millis) -> bool {
        self.progressed_at.is_some_and(|at| now.0.saturating_sub(at.0) < PROGRESS_TIMEOUT_MS)
    }
}

/// What a node that is behind has yet to receive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backlog {
    /// It has received nothing yet. The log's indexes do not say how much that is, because a recovery skips many.
    Everything,
    Entries(u64),
    /// This percentage of a snapshot has arrived.
    Snapshot(u32),
}

impl Backlog {
    /// That of a node which has the log through `index`, and lacks `lag` entries.
    pub fn new(index: u64, lag: u64, snapshot_percent: Option<u32>) -> Backlog {
        match snapshot_percent {
            Some(percent) => Backlog::Snapshot(percent),
            None if index == 0 => Backlog::Everything,
            None => Backlog::Entries(lag),
        }
    }

    /// That of a member in the latest claim; `None` if it has caught up.
    pub fn of(heard: &Heard, cluster_version: u32) -> Option<Backlog> {
        let is_behind = match cluster_version {
            VERSION_14.. => heard.is_behind,
            _ => heard.lag > MAX_CAUGHT_UP_LAG || matches!(heard.stall(), Stall::NoPath | Stall::Log),
        };
        is_behind.then(|| Backlog::new(heard.acked, heard.lag, heard.snapshot_percent))
    }
}

impl fmt::Display for Backlog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Backlog::Everything => write!(f, "nothing received yet"),
            Backlog::Entries(1) => write!(f, "1 log entry to go"),
            Backlog::Entries(entries) => write!(f, "{entries} log entries to go"),
            Backlog::Snapshot(percent) => write!(f, "{percent} % of a snapshot received"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observe(catch_up: &mut CatchUp, index: u64, committed: u64, now_ms: u64) -> bool {
        catch_up.observe(ReplicaProgress { index, committed, ..ReplicaProgress::default() }, Millis(now_ms));
        catch_up.is_caught_up()
    }

    #[test]
    fn node_that_lacks_few_but_large_entries_catches_up_only_with_a_quick_round() {
        let mut catch_up = CatchUp::default();
        assert!(!observe(&mut catch_up, 0, 77, 0));
        assert!(!observe(&mut catch_up, 76, 117, 40_000));
        assert!(!observe(&mut catch_up, 77, 118, 41_000), "that round was slow");
        assert!(observe(&mut catch_up, 118, 500, 41_200), "a busy leader is always ahead");
    }

    #[test]
    fn node_is_behind_again_only_after_a_late_round() {
        let mut catch_up = CatchUp::new(true);
        assert!(observe(&mut catch_up, 10, 11, 0));
        assert!(observe(&mut catch_up, 10, 20, LATE_ROUND_MS));
        assert!(!observe(&mut catch_up, 10, 20, LATE_ROUND_MS + 1));
        assert!(!catch_up.is_progressing(Millis(LATE_ROUND_MS + 1)), "it has received nothing since");
    }

    #[test]
    fn snapshot_and_entries_count_as_progress_for_as_long_as_they_arrive() {
        let progresses_after_an_hour = |is_receiving_snapshot| {
            let mut catch_up = CatchUp::default();
            for second in 0..=3_600 {
                let position = ReplicaProgress {
                    index: second,
                    committed: 10_000,
                    is_receiving_snapshot,
                    commit_delay_ms: 0,
                };
                catch_up.observe(position, Millis(second * 1_000));
            }
            [0, PROGRESS_TIMEOUT_MS].map(|ms| catch_up.is_progressing(Millis(3_600_000 + ms)))
        };

        assert_eq!(progresses_after_an_hour(true), [true, false]);
        assert_eq!(progresses_after_an_hour(false), [true, false]);
    }

    #[test]
    fn snapshot_is_progress_while_the_index_stands_still() {
        let mut catch_up = CatchUp::default();
        catch_up.observe(
            ReplicaProgress { committed: 9, is_receiving_snapshot: true, ..Default::default() },
            Millis(0),
        );
        assert!(catch_up.is_progressing(Millis(1)));
    }

    #[test]
    fn backlog_follows_from_lag_and_stall_before_cluster_version_14() {
        let backlog = |acked, lag, stall: Stall| {
            Backlog::of(&Heard { acked, lag, stall: stall.into(), ..Heard::default() }, VERSION_14 - 1)
        };

        assert_eq!(backlog(7, 100, Stall::None), None);
        assert_eq!(backlog(7, 101, Stall::None), Some(Backlog::Entries(101)));
        assert_eq!(backlog(0, 5, Stall::NoPath), Some(Backlog::Everything));
    }
}
