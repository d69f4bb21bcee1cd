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
use quire_proto::store::Observation;

use crate::store::rows::{self, CLOCK_TOLERANCE_MS};
use crate::version::VERSION_13;

/// Clocks that differ by no more than this many milliseconds count as agreeing: a reply that took seconds
/// allows no finer comparison.
pub const SKEW_TOLERANCE_MS: u64 = 10_000;
/// How long a member's reported time stays valid, in milliseconds. Reports arrive several times a second.
const MAX_REPORT_AGE_MS: u64 = 5_000;

/// The wall clocks of the other members and of the Web Admin.
///
/// Each clock is stored as its *origin*: the time, in milliseconds, that it showed when this machine's monotonic clock was
/// at zero. That value stays valid when this machine's wall clock is set.
#[derive(Clone, Debug, Default)]
pub struct PeerClocks {
    members: BTreeMap<NodeId, MemberClock>,
    web_admin_origin: Option<i64>,
    /// The origin of this machine's wall clock when it last agreed with the Web Admin's.
    confirmed_origin: Option<i64>,
    /// The origin of this machine's wall clock at the latest comparison.
    compared_origin: Option<i64>,
    /// The monotonic time of the latest comparison that found this machine's wall clock set.
    own_step_seen_at: Millis,
}

#[derive(Clone, Copy, Debug)]
struct MemberClock {
    origin: i64,
    /// The monotonic time at which the member's reply arrived.
    reported_at: Millis,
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
    /// Records the wall-clock time `at_ms` from a member's reply; 0 means that the reply had none. The reply arrived at the
    /// monotonic time `now`.
    pub fn handle_member(&mut self, node: NodeId, at_ms: u64, round_trip: Duration, now: Millis) {
        let round_trip_ms = u64::try_from(round_trip.as_millis()).unwrap_or(u64::MAX);
        // A slow reply may mean that either side was paused, so it says nothing about the clocks.
        if at_ms == 0 || round_trip_ms >= SKEW_TOLERANCE_MS {
            return;
        }

        // The reply is assumed to have taken half of the round trip.
        let origin = signed_diff(at_ms.saturating_add(round_trip_ms / 2), now.0);
        self.members.insert(node, MemberClock { origin, reported_at: now });
    }

    /// Records the wall-clock time `at_ms` from a message of the Web Admin; 0 means that the message had none. The message
    /// arrived at the monotonic time `now`.
    pub fn handle_web_admin(&mut self, at_ms: u64, now: Millis) {
        if at_ms > 0 {
            self.web_admin_origin = Some(signed_diff(at_ms, now.0));
        }
    }

    /// The nodes whose clocks are wrong, and by how many milliseconds each is ahead. `me` is the calling
    /// node, whose wall clock shows `at_ms` at monotonic time `now`.
    ///
    /// After a step of that clock, none is wrong until the members have reported again: a host that resumes its VMs steps
    /// all their clocks at once.
    pub fn skewed_nodes(&mut self, me: NodeId, at_ms: Millis, now: Millis) -> BTreeMap<NodeId, i64> {
        let own = signed_diff(at_ms.0, now.0);
        if self.compared_origin.replace(own).is_some_and(|before| before.abs_diff(own) > SKEW_TOLERANCE_MS) {
            self.own_step_seen_at = now;
        }

        if self.fresh_clocks(now).any(|(_, clock)| clock.reported_at < self.own_step_seen_at) {
            return BTreeMap::new();
        }
        self.skews_from_median(me, own, now)
    }

    fn skews_from_median(&self, me: NodeId, own: i64, now: Millis) -> BTreeMap<NodeId, i64> {
        let mut origins: BTreeMap<NodeId, i64> = self.fresh_origins(now).collect();
        origins.insert(me, own);

        let mut sorted: Vec<i64> = origins.values().copied().collect();
        sorted.sort_unstable();
        // An even number of clocks has two in the middle. The one nearer to the leader's counts.
        let middle = sorted[(sorted.len() - 1) / 2..=sorted.len() / 2].iter();
        let median = middle.min_by_key(|origin| origin.abs_diff(own)).copied().unwrap_or(own);

        let skews =
            origins.into_iter().map(|(node, origin)| (node, significant_skew(origin.saturating_sub(median))));
        skews.filter(|(_, skew_ms)| *skew_ms != 0).collect()
    }

    /// The time with which the leader `me` stamps a command: its own, `at_ms`, unless two other clocks agree that it is wrong.
    ///
    /// With fewer than three nodes, one of the two is the Web Admin's. The other is the second node's, or this machine's before
    /// it jumped back. A jump forward looks like the end of a suspension, so a single node trusts it.
    pub fn cluster_time(&mut self, me: NodeId, at_ms: Millis, now: Millis) -> Millis {
        let own = signed_diff(at_ms.0, now.0);
        if self.agrees_with_web_admin(own) {
            self.confirmed_origin = Some(own);
        }

        let ahead_ms = if self.fresh_origins(now).count() >= 2 {
            self.skews_from_median(me, own, now).get(&me).copied().unwrap_or(0)
        } else {
            let before_jump_back = self.confirmed_origin.filter(|confirmed| *confirmed > own);
            let mut others = self.fresh_origins(now).map(|(_, origin)| origin).chain(before_jump_back);
            let correct = others.find(|origin| self.agrees_with_web_admin(*origin));
            correct.map_or(0, |correct| own.saturating_sub(correct))
        };

        if ahead_ms.unsigned_abs() <= CLOCK_TOLERANCE_MS {
            return at_ms;
        }
        Millis(at_ms.0.saturating_add_signed(ahead_ms.saturating_neg()))
    }

    /// How many milliseconds the Web Admin's clock is ahead of this machine's, which shows `at_ms` at monotonic time `now`.
    /// 0 if the difference is within the tolerance.
    pub fn web_admin_off_ms(&self, at_ms: Millis, now: Millis) -> i64 {
        let own = signed_diff(at_ms.0, now.0);
        self.web_admin_origin.map_or(0, |origin| significant_skew(origin.saturating_sub(own)))
    }

    /// The members that have reported their time recently.
    fn fresh_clocks(&self, now: Millis) -> impl Iterator<Item = (&NodeId, &MemberClock)> {
        self.members
            .iter()
            .filter(move |(_, clock)| now.0.saturating_sub(clock.reported_at.0) < MAX_REPORT_AGE_MS)
    }

    fn fresh_origins(&self, now: Millis) -> impl Iterator<Item = (NodeId, i64)> {
        self.fresh_clocks(now).map(|(node, clock)| (*node, clock.origin))
    }

    fn agrees_with_web_admin(&self, origin: i64) -> bool {
        self.web_admin_origin.is_some_and(|web_admin| web_admin.abs_diff(origin) <= SKEW_TOLERANCE_MS)
    }
}

/// Shifts an observation's time by the offset between the node's and the leader's clock at submission, so
/// spooled observations keep their order and spacing. A time that is still in the future becomes the
/// leader's time. The original is kept in `said_at_ms`.
pub(crate) fn correct_clock_skew(
    observation: Observation,
    sent_ms: u64,
    led_at_ms: u64,
    cluster_version: u32,
) -> Observation {
    let said_at_ms = observation.at_ms;
    // The node's clock may have jumped while the observation waited for its batch.
    let just_now =
        led_at_ms.saturating_sub(CLOCK_TOLERANCE_MS)..=led_at_ms.saturating_add(rows::MAX_BATCH_INTERVAL_MS);
    if cluster_version >= VERSION_13 && just_now.contains(&said_at_ms) {
        return observation;
    }

    let mut at_ms = said_at_ms;
    if sent_ms.abs_diff(led_at_ms) > CLOCK_TOLERANCE_MS {
        at_ms = at_ms.saturating_add(led_at_ms).saturating_sub(sent_ms);
    }
    if at_ms > led_at_ms.saturating_add(CLOCK_TOLERANCE_MS) {
        at_ms = led_at_ms;
    }

    if at_ms == said_at_ms { observation } else { Observation { at_ms, said_at_ms, ..observation } }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;
    const NOON: Millis = Millis(1_795_348_800_000);
    const NOW: Millis = Millis(7_000);

    fn noon_plus(ahead_ms: i64) -> u64 {
        NOON.0.saturating_add_signed(ahead_ms)
    }

    /// The skewed nodes as leader 1 sees them, if the clocks of nodes 2 and up are this far ahead of its own.
    fn skews(ahead_ms: &[i64]) -> Vec<(u64, i64)> {
        let mut clocks = PeerClocks::default();
        for (node, ahead_ms) in (2..).zip(ahead_ms) {
            clocks.handle_member(NodeId(node), noon_plus(*ahead_ms), Duration::ZERO, NOW);
        }
        clocks.skewed_nodes(NodeId(1), NOON, NOW).into_iter().map(|(node, off_ms)| (node.0, off_ms)).collect()
    }

    #[test]
    fn clock_skew_is_measured_against_the_median_clock_and_the_leader_breaks_ties() {
        assert!(skews(&[]).is_empty() && skews(&[9_000, -9_000]).is_empty());
        assert_eq!(skews(&[HOUR]), [(2, HOUR)]);
        assert_eq!(skews(&[0, -HOUR]), [(3, -HOUR)]);
        assert_eq!(skews(&[HOUR, HOUR + 20]), [(1, -HOUR)]);
        assert_eq!(skews(&[0, HOUR, HOUR]), [(3, HOUR), (4, HOUR)], "two against two");
    }

    #[test]
    fn clock_skew_detection_ignores_stale_slow_and_missing_time_reports() {
        let mut clocks = PeerClocks::default();
        let slow = Duration::from_millis(SKEW_TOLERANCE_MS);

        clocks.handle_member(NodeId(2), noon_plus(HOUR), slow, NOW);
        clocks.handle_member(NodeId(3), 0, Duration::ZERO, NOW);
        assert!(clocks.skewed_nodes(NodeId(1), NOON, NOW).is_empty());

        clocks.handle_member(NodeId(2), noon_plus(HOUR), Duration::ZERO, NOW);
        assert_eq!(clocks.skewed_nodes(NodeId(1), NOON, NOW).len(), 1);

        let later = |time: Millis| Millis(time.0 + MAX_REPORT_AGE_MS);
        assert!(clocks.skewed_nodes(NodeId(1), later(NOON), later(NOW)).is_empty());
    }

    #[test]
    fn clock_offset_from_the_web_admin_is_updated_when_the_local_clock_is_set() {
        let mut clocks = PeerClocks::default();
        assert_eq!(clocks.web_admin_off_ms(NOON, NOW), 0);

        clocks.handle_web_admin(noon_plus(HOUR), NOW);
        clocks.handle_web_admin(0, NOW);

        let corrected = Millis(noon_plus(HOUR) + 60_000);
        let later = Millis(NOW.0 + 60_000);
        assert_eq!(
            (clocks.web_admin_off_ms(NOON, NOW), clocks.web_admin_off_ms(corrected, later)),
            (HOUR, 0)
        );
    }

    #[test]
    fn leader_whose_clock_jumps_stamps_commands_with_the_time_of_two_other_clocks() {
        const YEAR: u64 = 365 * 86_400_000;
        let right = 50 * YEAR;
        let now = Millis(1_000);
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

    #[test]
    fn reading_from_just_before_a_clock_jump_keeps_its_time() {
        let now_ms = 900 * rows::DAY_MS;
        let sent_ms = now_ms + rows::DAY_MS;
        for at_ms in [now_ms - 4_000, sent_ms - 4_000] {
            let observation = Observation { at_ms, ..Observation::default() };
            assert_eq!(correct_clock_skew(observation, sent_ms, now_ms, VERSION_13).at_ms, now_ms - 4_000);
        }
    }
}
