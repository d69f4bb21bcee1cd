//! Detection of wrong wall clocks among the members.
//!
//! The leader's clock timestamps what happens in a cluster, and `state::record` shifts the readings of a node
//! whose clock is off by that offset. So the leader compares the times that members report with its own.
//! Wrong clocks are shown to the operator, and a leader whose own clock is wrong hands over to a member whose
//! clock is right (`health`). Until then it stamps commands with the right time ([`PeerClocks::cluster_time`]).
//!
//! The median counts as right, so with three or more clocks a single wrong one has no effect. With two, it is
//! impossible to tell which is wrong, and the leader's counts. The Web Admin's clock never counts alone.
//!
//! Invariant: no node sets or corrects a clock. A single wrong source, such as the Web Admin's clock, would
//! age the history, certificates and tokens of whole sites.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_proto::id::{Millis, NodeId};

use crate::store::rows::CLOCK_TOLERANCE_MS;

/// Clocks that differ by no more than this many milliseconds count as agreeing: a reply that took seconds
/// allows no finer comparison.
pub const SKEW_TOLERANCE_MS: u64 = 10_000;
/// How long a member's reported time stays valid, in milliseconds. Reports arrive several times a second.
const MAX_REPORT_AGE_MS: u64 = 5_000;

/// The wall clocks of other members and of the Web Admin. Each is stored as its time at the origin of this
/// machine's monotonic clock, in milliseconds, so it stays right when this machine's wall clock is set.
#[derive(Clone, Debug, Default)]
pub struct PeerClocks {
    /// With the steady time of the answer.
    members: BTreeMap<NodeId, (i64, Millis)>,
    web_admin: Option<i64>,
    /// This machine's clock when it last agreed with the Web Admin's.
    confirmed: Option<i64>,
}

/// `one - other`. Millisecond timestamps fit an `i64` for 292 million years; a larger value counts as 0.
fn signed_diff(one: u64, other: u64) -> i64 {
    i64::try_from(one).unwrap_or(0).saturating_sub(i64::try_from(other).unwrap_or(0))
}

/// The offset if it exceeds the tolerance, else 0.
fn significant_skew(off_ms: i64) -> i64 {
    if off_ms.unsigned_abs() > SKEW_TOLERANCE_MS { off_ms } else { 0 }
}

impl PeerClocks {
    /// A member told its time, `at_ms`, in an answer that came at `now` by the steady clock and took so long; 0 is not told.
    pub fn handle_member(&mut self, node: NodeId, at_ms: u64, took: Duration, now: Millis) {
        let took_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        // A pause of either side makes an answer long, and tells nothing of clocks.
        if at_ms > 0 && took_ms < SKEW_TOLERANCE_MS {
            // Half of the way there, half back.
            self.members.insert(node, (signed_diff(at_ms.saturating_add(took_ms / 2), now.0), now));
        }
    }

    /// The Web Admin told its time in a message that came at `now` by the steady clock; 0 is not told.
    pub fn handle_web_admin(&mut self, at_ms: u64, now: Millis) {
        self.web_admin = (at_ms > 0).then(|| signed_diff(at_ms, now.0)).or(self.web_admin);
    }

    /// The nodes whose clocks are wrong, and by how many milliseconds each is ahead. `me` is the calling
    /// node, whose wall clock shows `at_ms` at monotonic time `now`.
    pub fn skewed_nodes(&self, me: NodeId, at_ms: Millis, now: Millis) -> BTreeMap<NodeId, i64> {
        let fresh =
            self.members.iter().filter(|(_, (_, then))| now.0.saturating_sub(then.0) < MAX_REPORT_AGE_MS);
        let own = signed_diff(at_ms.0, now.0);
        let mut clocks: BTreeMap<NodeId, i64> = fresh.map(|(node, (clock, _))| (*node, *clock)).collect();
        clocks.insert(me, own);
        let mut sorted: Vec<i64> = clocks.values().copied().collect();
        sorted.sort_unstable();
        // Of the two in the middle of an even number, the one nearer to the leader's.
        let middle = sorted[(sorted.len() - 1) / 2..=sorted.len() / 2].iter();
        let right = middle.min_by_key(|clock| clock.abs_diff(own)).copied().unwrap_or(own);
        clocks.retain(|_, clock| {
            *clock = significant_skew(clock.saturating_sub(right));
            *clock != 0
        });
        clocks
    }

    /// The time with which the leader `me` stamps a command: its own, `at_ms`, unless two other clocks agree that it is wrong.
    ///
    /// With fewer than three nodes, one of the two is the Web Admin's. The other is the second node's, or this machine's before
    /// it jumped back. A jump forward looks like the end of a suspension, so a single node trusts it.
    pub fn cluster_time(&mut self, me: NodeId, at_ms: Millis, now: Millis) -> Millis {
        let own = signed_diff(at_ms.0, now.0);
        let agrees_with_web_admin =
            |clock: &i64| self.web_admin.is_some_and(|it| it.abs_diff(*clock) <= SKEW_TOLERANCE_MS);
        let confirmed = Some(own).filter(agrees_with_web_admin).or(self.confirmed);
        let fresh =
            self.members.values().filter(|(_, then)| now.0.saturating_sub(then.0) < MAX_REPORT_AGE_MS);
        let off_ms = if fresh.clone().count() >= 2 {
            self.skewed_nodes(me, at_ms, now).get(&me).copied()
        } else {
            let mut others = fresh.map(|(clock, _)| *clock).chain(confirmed.filter(|before| *before > own));
            others.find(agrees_with_web_admin).map(|right| own.saturating_sub(right))
        };
        self.confirmed = confirmed;
        let off_ms = off_ms.filter(|off_ms| off_ms.unsigned_abs() > CLOCK_TOLERANCE_MS).unwrap_or(0);
        Millis(at_ms.0.saturating_add_signed(off_ms.saturating_neg()))
    }

    /// How far the Web Admin's clock is ahead of this machine's, milliseconds, which says `at_ms` at `now` by the steady clock; 0 where
    /// that is too little to tell.
    pub fn web_admin_off_ms(&self, at_ms: Millis, now: Millis) -> i64 {
        self.web_admin.map_or(0, |clock| significant_skew(clock.saturating_sub(signed_diff(at_ms.0, now.0))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;
    const NOON: Millis = Millis(1_795_348_800_000);
    const NOW: Millis = Millis(7_000);

    fn told(ahead_ms: i64) -> u64 {
        NOON.0.saturating_add_signed(ahead_ms)
    }

    /// Of node 1, which leads, and of those from 2 on that told their clocks.
    fn wrong(ahead_ms: &[i64]) -> Vec<(u64, i64)> {
        let mut clocks = PeerClocks::default();
        for (node, ahead_ms) in (2..).zip(ahead_ms) {
            clocks.handle_member(NodeId(node), told(*ahead_ms), Duration::ZERO, NOW);
        }
        clocks.skewed_nodes(NodeId(1), NOON, NOW).into_iter().map(|(node, off_ms)| (node.0, off_ms)).collect()
    }

    #[test]
    fn most_clocks_are_right_and_of_two_the_leaders() {
        assert!(wrong(&[]).is_empty() && wrong(&[9_000, -9_000]).is_empty());
        assert_eq!(wrong(&[HOUR]), [(2, HOUR)]);
        assert_eq!(wrong(&[0, -HOUR]), [(3, -HOUR)]);
        assert_eq!(wrong(&[HOUR, HOUR + 20]), [(1, -HOUR)]);
        assert_eq!(wrong(&[0, HOUR, HOUR]), [(3, HOUR), (4, HOUR)], "divided");
    }

    #[test]
    fn who_is_silent_or_slow_or_tells_no_time_does_not_count() {
        let mut clocks = PeerClocks::default();
        let slow = Duration::from_millis(SKEW_TOLERANCE_MS);
        clocks.handle_member(NodeId(2), told(HOUR), slow, NOW);
        clocks.handle_member(NodeId(3), 0, Duration::ZERO, NOW);
        assert!(clocks.skewed_nodes(NodeId(1), NOON, NOW).is_empty());
        clocks.handle_member(NodeId(2), told(HOUR), Duration::ZERO, NOW);
        assert_eq!(clocks.skewed_nodes(NodeId(1), NOON, NOW).len(), 1);
        let later = |time: Millis| Millis(time.0 + MAX_REPORT_AGE_MS);
        assert!(clocks.skewed_nodes(NodeId(1), later(NOON), later(NOW)).is_empty());
    }

    #[test]
    fn what_others_said_stays_right_when_this_clock_is_set() {
        let mut clocks = PeerClocks::default();
        assert_eq!(clocks.web_admin_off_ms(NOON, NOW), 0);
        clocks.handle_web_admin(told(HOUR), NOW);
        clocks.handle_web_admin(0, NOW);
        let (set, now) = (Millis(told(HOUR) + 60_000), Millis(NOW.0 + 60_000));
        assert_eq!((clocks.web_admin_off_ms(NOON, NOW), clocks.web_admin_off_ms(set, now)), (HOUR, 0));
    }

    #[test]
    fn a_leader_whose_clock_jumps_stamps_the_time_of_the_others() {
        const YEAR: u64 = 365 * 86_400_000;
        let (right, now) = (50 * YEAR, Millis(1_000));
        let stamps = |peers: u64, web_admin: u64| {
            let mut clocks = PeerClocks::default();
            (0..peers).for_each(|peer| clocks.handle_member(NodeId(peer + 2), right, Duration::ZERO, now));
            clocks.handle_web_admin(web_admin, now);
            [50, 47, 53].map(|year| clocks.cluster_time(NodeId(1), Millis(year * YEAR), now).0 / YEAR)
        };
        assert_eq!(stamps(2, 0), [50, 50, 50]);
        assert_eq!(stamps(1, right), [50, 50, 50]);
        assert_eq!(stamps(0, right), [50, 50, 53]);
        assert_eq!(stamps(1, 60 * YEAR), [50, 47, 53], "one other clock is not enough");
    }
}
