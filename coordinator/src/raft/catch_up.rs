//! Whether a node has caught up with the log, judged by time, because entries have any size.
//!
//! Replication is measured in rounds, as in section 4.2.1 of Ongaro's dissertation on Raft. A round ends when the node
//! has what was committed at its start. The leader measures each member and publishes the result with its claim. Each
//! node also measures itself, because the claims that it replays may be old.

use std::fmt;

use quire_proto::id::Millis;
use quire_proto::store::Heard;

use crate::raft::deadlines::RENEW_EVERY_MS;

/// A node has caught up after a round that took no longer. As a voter it would not delay the claim's renewal.
const QUICK_ROUND_MS: u64 = RENEW_EVERY_MS;
/// It is behind again once a round takes longer. That allows for the pause between a steady learner's heartbeats.
const LATE_ROUND_MS: u64 = 5_000;
/// A node that is behind and has received nothing for this long is stuck. A batch takes half of it on the slowest link.
pub const PROGRESS_TIMEOUT_MS: u64 = 60_000;
/// A node that receives data, but whose backlog has not shrunk for this long, is too slow for the cluster.
const SHRINK_TIMEOUT_MS: u64 = 15 * 60_000;
/// A backlog rises and falls with each batch of 512 entries. Only a larger fall shows that it drains.
const MIN_DRAINED_ENTRIES: u64 = 1_024;

/// One node's position in the log.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReplicaProgress {
    /// The last entry that the node has.
    pub index: u64,
    /// The leader's commit index.
    pub committed: u64,
    /// How much of a snapshot has arrived, while the node receives one.
    pub snapshot_percent: Option<u32>,
    /// The time that slow disks add to a commit.
    pub commit_delay_ms: u64,
}

/// The course of a backlog since the node fell behind.
#[derive(Clone, Copy, Debug)]
struct BacklogTrend {
    shrunk_at: Millis,
    /// The missing entries at that time, and the most since.
    lag: u64,
    peak_lag: u64,
    /// The most that has arrived of any snapshot. A transfer that keeps starting over does not exceed it.
    snapshot_percent: Option<u32>,
}

impl BacklogTrend {
    fn new(lag: u64, now: Millis) -> Self {
        BacklogTrend { shrunk_at: now, lag, peak_lag: lag, snapshot_percent: None }
    }

    fn observe(&mut self, lag: u64, snapshot_percent: Option<u32>, now: Millis) {
        self.peak_lag = self.peak_lag.max(lag);

        // After a burst of entries, a backlog may drain for a long time before it is as small as it was.
        let is_draining = self.peak_lag - lag >= (self.peak_lag / 10).max(MIN_DRAINED_ENTRIES);
        if lag < self.lag || is_draining {
            self.shrunk_at = now;
            self.lag = lag;
            self.peak_lag = lag;
        }

        // The log grows during a snapshot's transfer, so only the percentage shows progress.
        if snapshot_percent > self.snapshot_percent {
            self.shrunk_at = now;
            self.snapshot_percent = snapshot_percent;
        }
    }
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
    trend: Option<BacklogTrend>,
}

impl CatchUp {
    /// The state of a node that is already known to have caught up, or to be behind.
    pub fn new(is_caught_up: bool) -> Self {
        CatchUp { is_caught_up, ..CatchUp::default() }
    }

    pub fn observe(&mut self, position: ReplicaProgress, now: Millis) {
        let ReplicaProgress { index, committed, snapshot_percent, commit_delay_ms } = position;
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
            self.trend = None;
            return;
        }

        if snapshot_percent.is_some() || has_grown {
            self.progressed_at = Some(now);
        }

        let lag = committed.saturating_sub(index);
        self.trend.get_or_insert(BacklogTrend::new(lag, now)).observe(lag, snapshot_percent, now);
    }

    pub fn is_caught_up(&self) -> bool {
        self.is_caught_up
    }

    /// Whether the node is behind, but on its way: it receives data, and its backlog shrinks.
    pub fn is_progressing(&self, now: Millis) -> bool {
        let is_within = |at: Millis, timeout_ms: u64| now.0.saturating_sub(at.0) < timeout_ms;
        let is_receiving = self.progressed_at.is_some_and(|at| is_within(at, PROGRESS_TIMEOUT_MS));
        let is_shrinking = self.trend.is_some_and(|trend| is_within(trend.shrunk_at, SHRINK_TIMEOUT_MS));
        is_receiving && is_shrinking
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
    pub fn of(heard: &Heard) -> Option<Backlog> {
        heard.is_behind.then(|| Backlog::new(heard.acked, heard.lag, heard.snapshot_percent))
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

    /// Observes a position every second for an hour. Returns the first second in which the node does not progress.
    fn first_stall(position_at: impl Fn(u64) -> ReplicaProgress) -> Option<u64> {
        let mut catch_up = CatchUp::default();
        (0..=3_600).find(|second| {
            let now = Millis(second * 1_000);
            catch_up.observe(position_at(*second), now);
            !catch_up.is_progressing(now)
        })
    }

    fn replay(index: u64, committed: u64) -> ReplicaProgress {
        ReplicaProgress { index: index + 1, committed, ..ReplicaProgress::default() }
    }

    #[test]
    fn replay_stalls_once_its_backlog_has_not_shrunk_for_15_minutes() {
        assert_eq!(first_stall(|second| replay(second, 10_000)), None);
        assert_eq!(first_stall(|second| replay(second, 100 + second)), Some(900));
        assert_eq!(first_stall(|second| replay(second, 100 + 2 * second)), Some(900));

        let shrinks_for_ten_minutes = |second: u64| replay(second, 10_000 + 2 * second.saturating_sub(600));
        assert_eq!(first_stall(shrinks_for_ten_minutes), Some(1_500));
    }

    #[test]
    fn batches_do_not_hide_that_a_backlog_stays() {
        assert_eq!(first_stall(|second| replay(second / 32 * 512, 600 + 16 * second)), Some(900));
    }

    #[test]
    fn large_swings_do_not_hide_that_a_backlog_grows() {
        assert_eq!(first_stall(|second| replay(second / 30 * 3_000, 50_000 + 110 * second)), Some(900));
    }

    #[test]
    fn backlog_that_drains_after_a_burst_is_progress() {
        assert_eq!(first_stall(|second| replay(20 * second, 1_000 + 300 * second.min(300))), None);
    }

    #[test]
    fn replay_stalls_a_minute_after_its_last_entry() {
        assert_eq!(first_stall(|second| replay(second.min(100), 10_000)), Some(160));
    }

    #[test]
    fn snapshot_is_progress_while_the_log_grows_unless_it_keeps_starting_over() {
        let snapshot = |second: u64, percent: u64| ReplicaProgress {
            committed: 10_000 + 5 * second,
            snapshot_percent: Some(percent as u32),
            ..ReplicaProgress::default()
        };

        assert_eq!(first_stall(|second| snapshot(second, second / 40)), None);
        assert_eq!(first_stall(|second| snapshot(second, second % 50)), Some(949));

        let replays_afterwards = |second: u64| match second {
            ..2_000 => snapshot(second, second / 20),
            _ => replay(10_000 + 6 * (second - 2_000), 10_000 + 5 * second),
        };
        assert_eq!(first_stall(replays_afterwards), None);
    }

    #[test]
    fn node_that_falls_behind_again_has_another_15_minutes() {
        let mut catch_up = CatchUp::default();
        assert!(!observe(&mut catch_up, 1, 2, 0));
        assert!(observe(&mut catch_up, 2, 2, 1_000));

        observe(&mut catch_up, 2, 100, SHRINK_TIMEOUT_MS);
        assert!(!observe(&mut catch_up, 3, 200, 2 * SHRINK_TIMEOUT_MS));
        assert!(catch_up.is_progressing(Millis(2 * SHRINK_TIMEOUT_MS)));
    }
}
