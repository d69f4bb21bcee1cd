//! The current latency of the members' disks. Timeouts grow with it while storage is slow.
//!
//! Invariant: up to an fsync of five seconds, slow disks make the cluster late and change nothing else.
//!
//! Percentiles need a hundred writes, which take minutes on such a disk. So this module uses the latest write and the
//! one in progress, which makes a timeout grow while that write runs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quire_proto::id::{Millis, NodeId};

/// Ordinary timeouts allow for writes up to this long.
const MIN_SLOW_WRITE_MS: u64 = 500;
/// A slower disk counts as failed, and timeouts no longer wait for it.
pub(crate) const MAX_SLOW_WRITE_MS: u64 = 6_000;
/// The longest time that disks add to a commit, which may have to wait for the write before it.
pub const MAX_COMMIT_DELAY_MS: u64 = 2 * MAX_SLOW_WRITE_MS;

/// How long a peer's report counts.
const REPORT_TTL_MS: u64 = 10_000;
/// How long this node's latest write counts. That is longer than the pause between two elections.
const LATEST_WRITE_TTL_MS: u64 = 120_000;
/// How long timeouts stay long after a slow write, because the next one may be slow again.
const PEAK_TTL_MS: u64 = 30_000;
/// How long after a slow write on any node the steady state expects more of them.
const SLOW_PERIOD_MS: u64 = 300_000;

/// The latest synced write of this node and of each peer.
#[derive(Clone, Debug, Default)]
pub struct DiskLatency {
    /// The start times of the writes that are not on disk yet, oldest first.
    pending: VecDeque<Millis>,
    latest: Sample,
    reported: BTreeMap<NodeId, Sample>,
    /// The longest commit delay of the recent past.
    peak_delay_ms: u64,
    peak_at: Millis,
    /// When this node last learned of a slow write, its own or another's.
    slow_at: Option<Millis>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    took_us: u64,
    at: Millis,
}

impl Sample {
    fn if_younger_than(self, ttl_ms: u64, now: Millis) -> Option<u64> {
        (now.0.saturating_sub(self.at.0) < ttl_ms).then_some(self.took_us)
    }
}

impl DiskLatency {
    /// Records that a synced write begins. Writes end in the order in which they began.
    pub fn handle_write_begun(&mut self, now: Millis) {
        self.pending.push_back(now);
    }

    pub(super) fn handle_write_ended(&mut self, took_us: u64, now: Millis) {
        self.pending.pop_front();
        self.latest = Sample { took_us, at: now };
        self.note_write(took_us, now);
    }

    /// Records the [`DiskLatency::own_us`] that a peer has reported.
    pub fn handle_report(&mut self, peer: NodeId, took_us: u64, now: Millis) {
        self.reported.insert(peer, Sample { took_us, at: now });
        self.note_write(took_us, now);
    }

    fn note_write(&mut self, took_us: u64, now: Millis) {
        if slow_write_ms(took_us) > 0 {
            self.slow_at = Some(now);
        }
    }

    /// Records a commit delay: the leader's, or one that this node has measured.
    pub fn handle_commit_delay(&mut self, delay_ms: u64, now: Millis) {
        if delay_ms > 0 {
            self.slow_at = Some(now);
        }
        if delay_ms >= self.commit_delay_ms(now) {
            self.peak_delay_ms = delay_ms.min(MAX_COMMIT_DELAY_MS);
            self.peak_at = now;
        }
    }

    pub(super) fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.reported.retain(|peer, _| is_member(*peer));
    }

    /// How long this node's latest write took, or has taken so far.
    pub fn own_us(&self, now: Millis) -> u64 {
        let running_ms = self.pending.front().map_or(0, |began| now.0.saturating_sub(began.0));
        let latest_us = self.latest.if_younger_than(LATEST_WRITE_TTL_MS, now).unwrap_or(0);
        latest_us.max(running_ms * 1_000)
    }

    /// How long a peer's latest write took; `None` if the peer has not reported recently.
    pub fn peer_us(&self, peer: NodeId, now: Millis) -> Option<u64> {
        self.reported.get(&peer)?.if_younger_than(REPORT_TTL_MS, now)
    }

    /// The time that slow disks add to a commit; 0 while they are quick.
    pub fn commit_delay_ms(&self, now: Millis) -> u64 {
        if now.0.saturating_sub(self.peak_at.0) < PEAK_TTL_MS { self.peak_delay_ms } else { 0 }
    }

    /// Whether any member is known to have had a slow write in the last minutes, even one that delayed no commit.
    pub fn has_slow_disks(&self, now: Millis) -> bool {
        self.slow_at.is_some_and(|at| !at.has_lasted(SLOW_PERIOD_MS, now))
    }

    /// The time that a peer's disk adds to the acknowledgement of entries.
    pub fn peer_delay_ms(&self, peer: NodeId, now: Millis) -> u64 {
        2 * slow_write_ms(self.peer_us(peer, now).unwrap_or(0))
    }

    /// The slow write that a commit waits for: this node's, or the slowest among the quickest majority of the voters.
    pub(super) fn quorum_write_ms(&self, me: NodeId, voters: &BTreeSet<NodeId>, now: Millis) -> u64 {
        let mut peers_us = self.other_voters_us(me, voters, now);
        peers_us.sort_unstable();
        peers_us.truncate(voters.len() / 2);

        slow_write_ms(peers_us.into_iter().fold(self.own_us(now), u64::max))
    }

    /// The slow write that an election may wait for: that of any voter.
    pub(super) fn slowest_write_ms(&self, me: NodeId, voters: &BTreeSet<NodeId>, now: Millis) -> u64 {
        slow_write_ms(self.other_voters_us(me, voters, now).into_iter().fold(self.own_us(now), u64::max))
    }

    fn other_voters_us(&self, me: NodeId, voters: &BTreeSet<NodeId>, now: Millis) -> Vec<u64> {
        voters.iter().filter(|voter| **voter != me).filter_map(|voter| self.peer_us(*voter, now)).collect()
    }
}

/// A write's duration in milliseconds, capped at [`MAX_SLOW_WRITE_MS`]; 0 if the write is not slow.
fn slow_write_ms(took_us: u64) -> u64 {
    let took_ms = took_us / 1_000;
    if took_ms < MIN_SLOW_WRITE_MS { 0 } else { took_ms.min(MAX_SLOW_WRITE_MS) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_write_latency_is_that_of_this_nodes_disk_and_the_quickest_majority() {
        let voters = BTreeSet::from([1, 2, 3].map(NodeId));
        let mut disks = DiskLatency::default();
        disks.handle_report(NodeId(2), 2_000, Millis(0));
        disks.handle_report(NodeId(3), 4_000_000, Millis(5_000));

        assert_eq!(disks.quorum_write_ms(NodeId(1), &voters, Millis(5_000)), 0);
        assert_eq!(disks.slowest_write_ms(NodeId(1), &voters, Millis(5_000)), 4_000);
        assert_eq!(disks.quorum_write_ms(NodeId(1), &voters, Millis(10_000)), 4_000, "node 2 is silent");
    }

    #[test]
    fn unfinished_disk_write_counts_towards_write_latency_up_to_a_limit() {
        let voters = BTreeSet::from([NodeId(1)]);
        let mut disks = DiskLatency::default();
        disks.handle_write_begun(Millis(0));

        let seen = [400, 2_200, 60_000].map(|now| disks.quorum_write_ms(NodeId(1), &voters, Millis(now)));
        assert_eq!(seen, [0, 2_200, MAX_SLOW_WRITE_MS]);

        disks.handle_write_ended(900, Millis(60_000));
        assert_eq!(disks.own_us(Millis(60_001)), 900);
    }

    #[test]
    fn slow_write_of_any_member_marks_the_disks_as_slow_for_five_minutes() {
        let signs: [fn(&mut DiskLatency, u64); 3] = [
            |disks, ms| disks.handle_write_ended(ms * 1_000, Millis(0)),
            |disks, ms| disks.handle_report(NodeId(4), ms * 1_000, Millis(0)),
            |disks, ms| disks.handle_commit_delay(2 * slow_write_ms(ms * 1_000), Millis(0)),
        ];

        for sign in signs {
            let mut disks = DiskLatency::default();
            sign(&mut disks, 499);
            assert!(!disks.has_slow_disks(Millis(0)));

            sign(&mut disks, 500);
            assert_eq!([299_000, 301_000].map(|now| disks.has_slow_disks(Millis(now))), [true, false]);
        }
    }

    #[test]
    fn slow_disk_commit_delay_outlasts_a_quick_write_and_then_expires() {
        let mut disks = DiskLatency::default();
        disks.handle_commit_delay(4_400, Millis(0));
        disks.handle_commit_delay(0, Millis(1_000));

        assert_eq!([29_999, 30_000].map(|now| disks.commit_delay_ms(Millis(now))), [4_400, 0]);
    }
}
