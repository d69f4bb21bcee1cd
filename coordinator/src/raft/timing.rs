//! Adaptive Raft timeouts, derived from measured fsync and round-trip times.
//!
//! Every timeout is a multiple of one number, the leader's heartbeat interval (the "beat"), so nodes that
//! have the same beat wait equally long. The leader derives it from the slowest disk and the slowest round
//! trip among the voters. Heartbeats carry the beat, and their replies carry each node's measurements. A
//! silent host is given up after 1.6 s on a healthy LAN, and after 8 s at most. openraft fixes its timeouts
//! at startup, so the node scales openraft's clock instead (`node/src/cluster/raft/scaled_clock.rs`). Safety
//! does not depend on these timeouts: claims are committed, and timed by the machine's own clock.
//!
//! The arithmetic, with a margin of 25% for rounding in the measurements:
//! - The node drops a heartbeat's reply that is not back before the next heartbeat, so a beat is as long as
//!   the 90th percentile of replies. A reply that waits for the follower's disk or for a paused host may be
//!   dropped, because the lease lasts eight beats. (With the 99th percentile, three pauses would raise the
//!   beat to 0.5 s for a minute, and the next fail-over would take 6 s.)
//! - A vote needs two round trips and two synced writes, whose 99th percentiles are `R` and `F`. Random
//!   election timeouts span four beats, so that candidates seldom tie: `4 beats >= 2 (R + F)`. openraft waits
//!   three beats for a vote, which is enough for the one round trip and one write that it takes. A tie only
//!   costs a second election, so votes lengthen the beat only up to [`MAX_VOTE_BEAT_MS`].
//! - A follower starts an election after the lease plus the timeout: 12 to 16 beats of silence, or eleven
//!   lost heartbeats in a row. A leader whose replies are all late for eight beats stops by itself.
//!
//! A request that times out shows only that its reply takes longer, if the peer is there at all. Timeouts
//! therefore lengthen the beat only while no quorum exists and no majority answers in time. They also keep a
//! learner from getting a vote.
//!
//! While a write takes half a second or more (`slow_disk`), no election could finish at these beats. The beat then follows
//! the disks, up to [`MAX_DISK_BEAT_MS`], and returns within a minute.
//!
//! This module reads no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quire_proto::id::{Millis, NodeId};

use super::slow_disk::DiskLatency;

/// The beat on a healthy LAN whose disks sync in less than 160 ms: a silent host is given up after 1.2 to
/// 1.6 s. The node drops replies that take longer than a beat, and a leader without a reply for eight beats
/// stops sending. This value withstood six busy loops beside three nodes on two cores, which pause a process
/// for some 100 ms at a time.
pub const MIN_BEAT_MS: u64 = 100;
/// The longest beat that is chosen for the sake of votes, which wait for disks: 2.4 s of silence. (If one heartbeat
/// reply in ten waits for a disk, that counts as round-trip time.)
pub const MAX_VOTE_BEAT_MS: u64 = 150;
/// The longest beat, for links on which a reply takes half a second: 8 s of silence.
pub const MAX_BEAT_MS: u64 = 500;
/// The longest beat while disks are slow: three beats then allow a vote two writes of six seconds.
pub const MAX_DISK_BEAT_MS: u64 = 4_000;
/// The beat while nothing has been measured.
pub const DEFAULT_BEAT_MS: u64 = MIN_BEAT_MS;

/// Timeouts in beats: the shortest and the longest that is drawn; a lease is as long as the latter.
pub const ELECTION_BEATS: (u64, u64) = (4, 8);

/// What is measured counts for one to two of these, milliseconds: enough for 150 renewals of a claim.
const WINDOW_MS: u64 = 150_000;
/// How long a learner that was chosen as a voter counts for the beat.
const FUTURE_VOTER_TTL_MS: u64 = 5_000;
/// How long a timeout, or a reply in time, describes a peer: as long as the pause between two elections.
const OUTCOME_TTL_MS: u64 = 2 * ELECTION_BEATS.1 * MAX_BEAT_MS;

/// Fewer samples than this give no 99th percentile.
const MIN_SAMPLES: u32 = 100;
/// How long a shorter beat must have sufficed before the beat is shortened, in milliseconds.
const SHORTEN_AFTER_MS: u64 = 60_000;
/// The same for a beat that timeouts or the previous leader chose: the cause may have been an outage.
const SHORTEN_AFTER_TIMEOUTS_MS: u64 = 5_000;

/// The longest time that followers wait for a dead host before they request votes, in milliseconds.
pub fn max_silence_ms(beat_ms: u64) -> u64 {
    beat_ms * 2 * ELECTION_BEATS.1
}

/// One candidate's turn, milliseconds: a round trip and a synced write of each vote, at the beat that these ask for.
pub fn turn_ms(beat_ms: u64) -> u64 {
    if beat_ms > MAX_BEAT_MS { 4 * beat_ms } else { beat_ms * 6 / 5 }
}

/// Timeout of a leadership transfer, election included, in milliseconds: five heartbeats. Then another node
/// is tried. The successor must also have been heard within this time.
pub fn transfer_timeout_ms(beat_ms: u64) -> u64 {
    5 * beat_ms
}

/// What the beat should be, where 99 of 100 synced writes take `fsync_us` and answers take `way`.
pub fn beat_ms(fsync_us: u64, way: RttPercentiles) -> u64 {
    let with_margin = |us: u64| (us.saturating_mul(5) / 4).div_ceil(1_000);
    let vote = with_margin(fsync_us.saturating_add(way.p99_us) / 2).min(MAX_VOTE_BEAT_MS);
    vote.max(with_margin(way.p90_us)).clamp(MIN_BEAT_MS, MAX_BEAT_MS)
}

/// Round-trip times to a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RttPercentiles {
    /// Nine of ten take no longer, microseconds.
    pub p90_us: u64,
    /// 99 of 100 take no longer, microseconds.
    pub p99_us: u64,
}

impl RttPercentiles {
    fn constant(us: u64) -> RttPercentiles {
        RttPercentiles { p90_us: us, p99_us: us }
    }

    fn longest(self, other: RttPercentiles) -> RttPercentiles {
        RttPercentiles { p90_us: self.p90_us.max(other.p90_us), p99_us: self.p99_us.max(other.p99_us) }
    }
}

/// Clamps a reported beat to the allowed range; 0 means unknown.
pub fn clamp_beat_ms(beat_ms: u64) -> u64 {
    beat_ms.clamp(MIN_BEAT_MS, MAX_DISK_BEAT_MS)
}

/// The beat at which an election can finish with writes this slow.
fn disk_beat_ms(write_ms: u64) -> u64 {
    (write_ms * 3 / 4).min(MAX_DISK_BEAT_MS)
}

/// Buckets of a histogram: four an octave from 64 us on, the last from 57 s.
const BUCKETS: usize = 80;

/// A histogram of the latencies of the last two to five minutes. It takes 640 bytes.
#[derive(Clone, Debug)]
pub struct LatencyHistogram {
    lately: [u32; BUCKETS],
    before: [u32; BUCKETS],
    since: Millis,
}

impl Default for LatencyHistogram {
    fn default() -> Self {
        LatencyHistogram { lately: [0; BUCKETS], before: [0; BUCKETS], since: Millis(0) }
    }
}

/// Four an octave, by the two bits below the highest.
fn bucket(us: u64) -> usize {
    let us = us.max(64);
    let octave = 63 - us.leading_zeros() as usize;
    let quarter = ((us >> (octave - 2)) & 3) as usize;
    ((octave - 6) * 4 + quarter).min(BUCKETS - 1)
}

/// The end of a bucket, microseconds.
fn end_of(bucket: usize) -> u64 {
    (5 + bucket as u64 % 4) << (bucket / 4 + 4)
}

impl LatencyHistogram {
    /// Records one sample.
    pub fn record(&mut self, took: Duration, now: Millis) {
        self.rotate_window(now);
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        if let Some(count) = self.lately.get_mut(bucket(us)) {
            *count = count.saturating_add(1);
        }
    }

    fn rotate_window(&mut self, now: Millis) {
        let age = now.0.saturating_sub(self.since.0);
        if age < WINDOW_MS {
            return;
        }
        let lately = std::mem::replace(&mut self.lately, [0; BUCKETS]);
        self.before = if age < 2 * WINDOW_MS { lately } else { [0; BUCKETS] };
        self.since = now;
    }

    /// What `percent` of 100 did not exceed, microseconds, rounded up by a quarter at most; `None` where too few are known.
    pub fn percentile_us(&mut self, percent: u64, now: Millis) -> Option<u64> {
        self.rotate_window(now);
        let counts =
            self.lately.iter().zip(&self.before).map(|(one, other)| u64::from(*one) + u64::from(*other));
        let all: u64 = counts.clone().sum();
        if all < u64::from(MIN_SAMPLES) {
            return None;
        }
        let mut above = all * (100 - percent.min(100)) / 100;
        let slowest = counts.enumerate().collect::<Vec<_>>().into_iter().rev().find(|(_, count)| {
            let found = *count > above;
            above = above.saturating_sub(*count);
            found
        });
        slowest.map(|(bucket, _)| end_of(bucket))
    }
}

/// This node's latency measurements, and the fsync times that its peers reported.
#[derive(Clone, Debug, Default)]
pub struct LatencyTracker {
    /// The latest writes.
    pub disks: DiskLatency,
    fsync: LatencyHistogram,
    peers: BTreeMap<NodeId, PeerLatency>,
    /// Learners that are about to vote, and until when they count.
    future_voters: (Vec<NodeId>, Millis),
}

#[derive(Clone, Debug, Default)]
struct PeerLatency {
    rtt: LatencyHistogram,
    /// The latest round-trip times in microseconds, oldest first; 0 before there are that many.
    latest_us: [u64; 4],
    fsync_us: u64,
    answered_at: Option<Millis>,
    /// How long the latest request that timed out had waited, and when. A quicker reply ends it.
    timeout: Option<(Duration, Millis)>,
}

impl PeerLatency {
    /// The present round-trip time; 0 before there are four replies. It is the fastest of them, so that a pause of the peer
    /// does not count. If even that needs more than the shortest beat, the link is slow, and three of the four must fit.
    fn present_rtt_us(&self) -> u64 {
        let mut sorted = self.latest_us;
        sorted.sort_unstable();
        if beat_ms(0, RttPercentiles::constant(sorted[0])) > MIN_BEAT_MS { sorted[2] } else { sorted[0] }
    }

    fn recent_timeout(&self, now: Millis) -> Option<Duration> {
        self.timeout.filter(|(_, at)| !at.has_lasted(OUTCOME_TTL_MS, now)).map(|(waited, _)| waited)
    }

    fn answers_in_time(&self, now: Millis) -> bool {
        self.answered_at.is_some_and(|at| !at.has_lasted(OUTCOME_TTL_MS, now))
            && self.recent_timeout(now).is_none()
    }
}

/// The 99th-percentile latencies of one node; 0 means unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeLatency {
    /// 99 of 100 synced writes took no longer.
    pub fsync_us: u64,
    /// 99 of 100 answers took no longer; of this node itself never known.
    pub rtt_us: u64,
}

impl LatencyTracker {
    /// A write here was on disk after so long.
    pub fn handle_fsync(&mut self, took: Duration, now: Millis) {
        self.fsync.record(took, now);
        self.disks.handle_write_ended(u64::try_from(took.as_micros()).unwrap_or(u64::MAX), now);
    }

    /// A peer answered after so long.
    pub fn handle_answer(&mut self, peer: NodeId, took: Duration, now: Millis) {
        let peer = self.peers.entry(peer).or_default();
        peer.rtt.record(took, now);
        peer.latest_us.rotate_left(1);
        peer.latest_us[3] = u64::try_from(took.as_micros()).unwrap_or(u64::MAX).max(1);
        peer.answered_at = Some(now);
        peer.timeout = peer.timeout.filter(|(waited, _)| took >= *waited);
    }

    /// Raft gave up a request to a peer after so long.
    pub fn handle_timeout(&mut self, peer: NodeId, waited: Duration, now: Millis) {
        self.peers.entry(peer).or_default().timeout = Some((waited, now));
    }

    /// The beat that timeouts ask for, if node `me` and the peers that answer in time are no majority of the voters.
    pub fn timeout_beat_ms(&self, me: NodeId, voters: &BTreeSet<NodeId>, now: Millis) -> Option<u64> {
        let peers = || voters.iter().filter(|voter| **voter != me).filter_map(|voter| self.peers.get(voter));
        let in_time = 1 + peers().filter(|peer| peer.answers_in_time(now)).count();
        let waited = peers().filter_map(|peer| peer.recent_timeout(now)).max()?;
        let doubled_ms = u64::try_from(2 * waited.as_millis()).unwrap_or(u64::MAX);
        (2 * in_time <= voters.len()).then(|| doubled_ms.clamp(MIN_BEAT_MS, MAX_BEAT_MS))
    }

    /// A peer says how long its own writes take; 0 is not known.
    pub fn handle_report(&mut self, peer: NodeId, fsync_us: u64) {
        self.peers.entry(peer).or_default().fsync_us = fsync_us;
    }

    /// Forgets those who are no members.
    pub fn retain(&mut self, member: impl Fn(NodeId) -> bool) {
        self.peers.retain(|peer, _| member(*peer));
        self.disks.retain(member);
    }

    /// This node's own.
    pub fn own(&mut self, now: Millis) -> NodeLatency {
        NodeLatency { fsync_us: self.fsync.percentile_us(99, now).unwrap_or(0), rtt_us: 0 }
    }

    /// A peer's latencies.
    pub fn of_peer(&mut self, peer: NodeId, now: Millis) -> NodeLatency {
        let rtt_us = self.rtt(peer, now).map_or(0, |way| way.p99_us);
        NodeLatency { fsync_us: self.peers.get(&peer).map_or(0, |peer| peer.fsync_us), rtt_us }
    }

    /// A node's latencies for display. An idle cluster gives too few samples for percentiles, so the latest stand in.
    pub fn displayed(&mut self, node: NodeId, me: NodeId, now: Millis) -> NodeLatency {
        let or = |usual: u64, latest: u64| if usual > 0 { usual } else { latest };
        if node == me {
            return NodeLatency { fsync_us: or(self.own(now).fsync_us, self.disks.own_us(now)), rtt_us: 0 };
        }

        let usual = self.of_peer(node, now);
        NodeLatency {
            fsync_us: or(usual.fsync_us, self.disks.peer_us(node, now).unwrap_or(0)),
            rtt_us: or(usual.rtt_us, self.peers.get(&node).map_or(0, PeerLatency::present_rtt_us)),
        }
    }

    /// The percentiles need a hundred replies, and minutes to follow a change. So the present round-trip time is their
    /// lower bound, if it is too slow for the shortest beat.
    fn rtt(&mut self, peer: NodeId, now: Millis) -> Option<RttPercentiles> {
        let peer = self.peers.get_mut(&peer)?;
        let usual = peer.rtt.percentile_us(90, now).zip(peer.rtt.percentile_us(99, now));
        let usual = usual.map(|(p90_us, p99_us)| RttPercentiles { p90_us, p99_us });
        let latest = RttPercentiles::constant(peer.present_rtt_us());
        if beat_ms(0, latest) > MIN_BEAT_MS { Some(latest.longest(usual.unwrap_or_default())) } else { usual }
    }

    /// Makes the beat follow these future voters too, and returns whether it fits them already. Their replies would otherwise
    /// come too late to count, and the leader would lose its quorum.
    pub fn prepare_for_voters(&mut self, added: Vec<NodeId>, in_force_ms: u64, now: Millis) -> bool {
        let fits = added.iter().all(|peer| {
            let Some(peer) = self.peers.get(peer).filter(|it| it.present_rtt_us() > 0) else { return false };
            let is_in_time =
                peer.present_rtt_us() * 9 / 8_000 <= in_force_ms && peer.recent_timeout(now).is_none();
            is_in_time || in_force_ms >= MAX_BEAT_MS
        });
        self.future_voters = (added, Millis(now.0 + FUTURE_VOTER_TTL_MS));
        fits
    }

    /// A peer that has acknowledged nothing for this many milliseconds counts as dead for planning: fifteen
    /// heartbeats, about as long as followers wait for a silent leader. If the peer's own round-trip time
    /// needs a longer beat than the one in force, that beat is used: learners do not influence the beat, and
    /// the node drops the replies of a distant one.
    pub fn peer_timeout_ms(&mut self, peer: NodeId, in_force_ms: u64, now: Millis) -> u64 {
        15 * self.rtt(peer, now).map_or(0, |way| beat_ms(0, way)).max(in_force_ms)
    }

    /// The beat that these peers and this node need, from the slowest disk and the slowest round trip. Peers
    /// that do not reply are ignored. `None` if nothing has been measured.
    pub fn target_beat_ms(&mut self, peers: impl IntoIterator<Item = NodeId>, now: Millis) -> Option<u64> {
        let mut slowest = self.own(now).fsync_us;
        let mut longest: Option<RttPercentiles> = None;
        let (future, until) = self.future_voters.clone();
        for peer in peers.into_iter().chain(future.into_iter().filter(|_| now < until)) {
            let Some(way) = self.rtt(peer, now) else { continue };
            longest = Some(way.longest(longest.unwrap_or_default()));
            slowest = slowest.max(self.of_peer(peer, now).fsync_us);
        }
        (slowest > 0 || longest.is_some()).then(|| beat_ms(slowest, longest.unwrap_or_default()))
    }
}

/// What [`HeartbeatTuner::adjust`] needs of Raft's status.
#[derive(Clone, Debug, Default)]
pub struct TuningView {
    /// This node.
    pub me: NodeId,
    /// Raft's voters.
    pub voters: BTreeSet<NodeId>,
    /// Raft's learners.
    pub learners: BTreeSet<NodeId>,
    /// Whether this node leads.
    pub is_leader: bool,
    /// Whether it has a quorum.
    pub has_quorum: bool,
    /// The beat in force, which on a follower the leader's messages have set.
    pub beat_ms: u64,
}

/// The beat in force on one node. It grows at once, but at most doubles per step, so that followers learn of
/// it before they miss a heartbeat. It shrinks only after a shorter beat has sufficed for a while.
#[derive(Clone, Copy, Debug)]
pub struct HeartbeatTuner {
    beat_ms: u64,
    calm_since: Option<Millis>,
    /// Timeouts or another leader chose the beat, and no measurement of this node has confirmed it since.
    is_unmeasured: bool,
}

impl HeartbeatTuner {
    /// From what was in force before.
    pub fn new(beat_ms: u64) -> Self {
        HeartbeatTuner { beat_ms: clamp_beat_ms(beat_ms), calm_since: None, is_unmeasured: false }
    }

    /// What is in force.
    pub fn beat_ms(&self) -> u64 {
        self.beat_ms
    }

    /// Adapts the beat and the commit delay to the measurements. Call it about once a second.
    pub fn adjust(&mut self, measures: &mut LatencyTracker, view: &TuningView, now: Millis) {
        measures.retain(|peer| view.voters.contains(&peer) || view.learners.contains(&peer));
        let measured = measures.target_beat_ms(view.voters.iter().copied(), now);
        let write_ms = measures.disks.quorum_write_ms(view.me, &view.voters, now);
        measures.disks.handle_commit_delay(2 * write_ms, now);

        if !view.has_quorum {
            let for_disks = disk_beat_ms(measures.disks.slowest_write_ms(view.me, &view.voters, now));
            let by_timeouts = measures.timeout_beat_ms(view.me, &view.voters, now);
            self.beat_ms = self.beat_ms.min(for_disks.max(MAX_BEAT_MS));
            self.handle_leaderless(measured, by_timeouts.max(Some(for_disks)));
            return;
        }
        if !view.is_leader {
            return self.handle_leader(view.beat_ms);
        }

        // A single voter has no round trips, and few samples come at a slow beat.
        let unmeasured = if view.voters.len() == 1 { MIN_BEAT_MS } else { self.beat_ms.min(MAX_BEAT_MS) };
        let for_disks = disk_beat_ms(write_ms);
        let was_unmeasured = self.is_unmeasured;
        self.handle_target(Some(measured.unwrap_or(unmeasured).max(for_disks)), now);
        self.is_unmeasured |=
            Some(for_disks) > measured.max(Some(0)) || (was_unmeasured && measured.is_none());
    }

    /// The leader said so.
    pub fn handle_leader(&mut self, beat_ms: u64) {
        *self = HeartbeatTuner { is_unmeasured: true, ..HeartbeatTuner::new(beat_ms) };
    }

    /// Moves towards the beat that this node, as the leader, measured. Called about once a second.
    pub fn handle_target(&mut self, wanted: Option<u64>, now: Millis) {
        let Some(wanted) = wanted else { return };
        let calm_ms = if self.is_unmeasured { SHORTEN_AFTER_TIMEOUTS_MS } else { SHORTEN_AFTER_MS };
        if wanted > self.beat_ms {
            *self = HeartbeatTuner::new(wanted.min(2 * self.beat_ms));
        } else if wanted == self.beat_ms || (wanted * 4 > self.beat_ms * 3 && wanted > MIN_BEAT_MS) {
            // A little less is left alone, but for the floor.
            *self = HeartbeatTuner::new(self.beat_ms);
        } else if now.0.saturating_sub(self.calm_since.get_or_insert(now).0) >= calm_ms {
            (self.beat_ms, self.calm_since) = (wanted.max(self.beat_ms / 2), None);
        }
    }

    /// Called while this node knows no leader: lengthens the beat if its own measurements or its timeouts ask
    /// for that, and never shortens it.
    pub fn handle_leaderless(&mut self, measured: Option<u64>, by_timeouts: Option<u64>) {
        let longer = measured.max(by_timeouts).unwrap_or(0).min(2 * self.beat_ms).max(self.beat_ms);
        self.is_unmeasured |= longer > self.beat_ms && by_timeouts > measured;
        (self.beat_ms, self.calm_since) = (longer, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn a_healthy_lan_gives_a_silent_host_up_soon_and_a_slow_disk_gets_its_time() {
        let always = |us| RttPercentiles { p90_us: us, p99_us: us };
        assert_eq!(beat_ms(8_000, always(2_000)), MIN_BEAT_MS);
        assert!(max_silence_ms(MIN_BEAT_MS) < 2_000 && max_silence_ms(MAX_VOTE_BEAT_MS) < 2_500);
        assert_eq!((beat_ms(200_000, always(10_000)), beat_ms(10_000, always(200_000))), (132, 250));
        assert_eq!(
            (beat_ms(3_000_000, RttPercentiles::default()), beat_ms(0, always(3_000_000))),
            (MAX_VOTE_BEAT_MS, MAX_BEAT_MS)
        );
        assert_eq!(
            (clamp_beat_ms(0), clamp_beat_ms(1), clamp_beat_ms(u64::MAX)),
            (DEFAULT_BEAT_MS, MIN_BEAT_MS, 4_000)
        );
    }

    #[test]
    fn a_hundredth_may_be_slow_and_old_measurements_fade() {
        let mut latencies = LatencyHistogram::default();
        for n in 0..200 {
            latencies.record(if n % 100 == 0 { ms(900) } else { ms(3) }, Millis(n));
        }
        let p99 = latencies.percentile_us(99, Millis(200)).unwrap();
        assert!((3_000..=3_750).contains(&p99), "{p99}");
        (0..8).for_each(|_| latencies.record(ms(900), Millis(300)));
        assert!(latencies.percentile_us(99, Millis(400)).unwrap() >= 900_000);
        assert_eq!(latencies.percentile_us(99, Millis(400 + 2 * WINDOW_MS)), None);
    }

    #[test]
    fn the_slowest_voter_counts_and_those_who_say_nothing_of_themselves_keep_the_old_beat() {
        let (mut measures, now) = (LatencyTracker::default(), Millis(1));
        assert_eq!(measures.target_beat_ms([NodeId(2)], now), None);
        for _ in 0..100 {
            measures.handle_fsync(ms(2), now);
            measures.handle_answer(NodeId(2), ms(1), now);
            measures.handle_answer(NodeId(3), ms(1), now);
        }
        assert_eq!(
            measures.target_beat_ms([NodeId(2)], now),
            Some(DEFAULT_BEAT_MS),
            "a release that does not measure"
        );
        measures.handle_report(NodeId(2), 2_000);
        assert_eq!(measures.target_beat_ms([NodeId(2)], now), Some(MIN_BEAT_MS));
        measures.handle_report(NodeId(3), 400_000);
        assert_eq!(measures.target_beat_ms([NodeId(2), NodeId(3)], now), Some(MAX_VOTE_BEAT_MS));
        assert_eq!(
            measures.target_beat_ms([NodeId(2), NodeId(9)], now),
            Some(MIN_BEAT_MS),
            "the dead slow nobody down"
        );
        measures.retain(|peer| peer == NodeId(2));
        assert_eq!(measures.of_peer(NodeId(3), now), NodeLatency::default());
    }

    /// A host that is stopped answers late to what waits for it then, and finds its own writes late when it goes on.
    #[test]
    fn hosts_that_stood_still_do_not_make_the_next_silence_longer_than_votes_may() {
        let (mut measures, now) = (LatencyTracker::default(), Millis(1));
        for n in 0..100 {
            let took = if n % 11 == 0 { ms(5_000) } else { ms(1) };
            measures.handle_fsync(took, now);
            measures.handle_answer(NodeId(2), took, now);
        }
        measures.handle_report(NodeId(2), 5_000_000);
        assert_eq!(measures.target_beat_ms([NodeId(2)], now), Some(MAX_VOTE_BEAT_MS));
        (0..20).for_each(|_| measures.handle_answer(NodeId(2), ms(200), now));
        assert!(
            measures.target_beat_ms([NodeId(2)], now).unwrap() > MAX_VOTE_BEAT_MS,
            "a way that is usually long"
        );
    }

    #[test]
    fn the_beat_rises_in_steps_and_falls_after_calm() {
        let mut pacemaker = HeartbeatTuner::new(0);
        for expected in [2 * MIN_BEAT_MS, 4 * MIN_BEAT_MS, MAX_BEAT_MS] {
            pacemaker.handle_target(Some(MAX_BEAT_MS), Millis(0));
            assert_eq!(pacemaker.beat_ms(), expected);
        }
        let mut now = 10;
        for expected in [MAX_BEAT_MS, MAX_BEAT_MS / 2, MAX_BEAT_MS / 4, MIN_BEAT_MS] {
            pacemaker.handle_target(Some(MIN_BEAT_MS), Millis(now));
            assert_eq!(pacemaker.beat_ms(), expected, "at {now}");
            now += SHORTEN_AFTER_MS;
            pacemaker.handle_target(Some(MIN_BEAT_MS), Millis(now));
        }
        pacemaker.handle_leaderless(Some(140), None);
        assert_eq!(pacemaker.beat_ms(), 140);
        pacemaker.handle_leaderless(None, None);
        pacemaker.handle_leader(120);
        assert_eq!(pacemaker.beat_ms(), 120);
    }

    #[test]
    fn a_new_leader_soon_shortens_the_beat_of_an_outage() {
        let mut tuner = HeartbeatTuner::new(MIN_BEAT_MS);
        tuner.handle_leader(MAX_BEAT_MS);

        for second in 0..20 {
            tuner.handle_target(Some(MIN_BEAT_MS), Millis(second * 1_000));
        }
        assert_eq!(tuner.beat_ms(), MIN_BEAT_MS);
    }

    #[test]
    fn a_distant_peer_is_waited_for_longer() {
        let mut measures = LatencyTracker::default();
        for (peer, ms) in [(2, 1), (3, 300)] {
            (0..MIN_SAMPLES)
                .for_each(|_| measures.handle_answer(NodeId(peer), Duration::from_millis(ms), Millis(0)));
        }
        let [near, far, new] =
            [2, 3, 4].map(|peer| measures.peer_timeout_ms(NodeId(peer), MIN_BEAT_MS, Millis(0)));
        assert!(near == 1_500 && new == near && far > 15 * 300, "{near}, {far}, {new}");
    }

    proptest! {
        #[test]
        fn more_waiting_is_never_a_shorter_beat(fsync in 0u64..5_000_000, usual in 0u64..5_000_000, more in 0u64..1_000_000) {
            let way = RttPercentiles { p90_us: usual, p99_us: usual + more };
            let beat = beat_ms(fsync, way);
            prop_assert!((MIN_BEAT_MS..=MAX_BEAT_MS).contains(&beat));
            let longer = |p90_us, p99_us| beat_ms(fsync, RttPercentiles { p90_us, p99_us });
            prop_assert!(beat_ms(fsync + more, way) >= beat && longer(usual + more, usual + more) >= beat);
            prop_assert!(longer(usual, usual) <= beat);
            prop_assert!(beat == MAX_BEAT_MS || beat * 1_000 >= usual, "an answer fits into a beat");
            let vote = fsync + way.p99_us;
            prop_assert!(beat >= MAX_VOTE_BEAT_MS || 3 * beat * 1_000 >= vote, "a vote fits into its patience");
            let spread = beat * (ELECTION_BEATS.1 - ELECTION_BEATS.0);
            prop_assert!(beat >= MAX_VOTE_BEAT_MS || spread * 1_000 >= 2 * vote, "a vote fits between two draws");
        }

        #[test]
        fn what_is_told_is_what_was_put_in_rounded_up_by_a_quarter_at_most(us in 64u64..50_000_000) {
            let mut latencies = LatencyHistogram::default();
            (0..MIN_SAMPLES).for_each(|_| latencies.record(Duration::from_micros(us), Millis(0)));
            let p99 = latencies.percentile_us(99, Millis(0)).unwrap();
            prop_assert!(p99 >= us && p99 <= us + us / 4 + 1, "{us} became {p99}");
        }

        /// Under any measurements, no step more than doubles or halves it, it keeps to the bounds, and a constant
        /// wish is met and then left alone.
        #[test]
        fn the_beat_settles(wishes in prop::collection::vec((prop::option::of(40u64..2_000), any::<bool>()), 1..60), end in MIN_BEAT_MS..=MAX_BEAT_MS) {
            let (mut pacemaker, mut now) = (HeartbeatTuner::new(0), 0);
            for (wanted, leads) in wishes {
                let before = pacemaker.beat_ms();
                let wanted = wanted.map(|wanted| wanted.clamp(MIN_BEAT_MS, MAX_BEAT_MS));
                now += 20_000;
                if leads { pacemaker.handle_target(wanted, Millis(now)) } else { pacemaker.handle_leaderless(wanted, None) }
                let after = pacemaker.beat_ms();
                prop_assert!(after <= 2 * before && 2 * after >= before && (MIN_BEAT_MS..=MAX_BEAT_MS).contains(&after));
                prop_assert!(leads || after >= before);
            }
            for _ in 0..600 {
                now += 1_000;
                pacemaker.handle_target(Some(end), Millis(now));
            }
            let settled = pacemaker.beat_ms();
            prop_assert!(settled >= end && settled * 3 <= end * 4 + 3, "{settled} where {end} was wanted");
            pacemaker.handle_target(Some(end), Millis(now + 10 * SHORTEN_AFTER_MS));
            prop_assert_eq!(pacemaker.beat_ms(), settled);
        }
    }

    #[test]
    fn the_beat_fits_a_distant_node_before_it_votes_and_follows_a_link_that_slows_down() {
        let (mut tracker, peer, now) = (LatencyTracker::default(), NodeId(2), Millis(0));
        assert!(!tracker.prepare_for_voters(vec![peer], 100, now), "not measured");
        (0..1_000).for_each(|_| tracker.handle_answer(peer, Duration::from_millis(1), now));
        assert!(tracker.prepare_for_voters(vec![peer], 100, now));
        (0..4).for_each(|_| tracker.handle_answer(peer, Duration::from_millis(300), now));
        assert!(!tracker.prepare_for_voters(vec![peer], 200, now));
        assert_eq!(tracker.target_beat_ms([], now), Some(375));
        assert!(tracker.prepare_for_voters(vec![peer], 375, now));
    }

    #[test]
    fn a_distant_node_on_a_busy_machine_votes_only_once_most_of_its_replies_are_in_time() {
        let (mut tracker, peer, now) = (LatencyTracker::default(), NodeId(2), Millis(0));
        for took in [300, 380, 900, 400] {
            tracker.handle_answer(peer, ms(took), now);
        }
        assert!(!tracker.prepare_for_voters(vec![peer], 375, now), "three of four replies would be late");
        assert_eq!(tracker.target_beat_ms([], now), Some(500));
        assert!(tracker.prepare_for_voters(vec![peer], 450, now));
        tracker.handle_timeout(peer, ms(450), now);
        assert!(!tracker.prepare_for_voters(vec![peer], 450, now));
        assert!(tracker.prepare_for_voters(vec![peer], MAX_BEAT_MS, now), "no beat is longer");
        tracker.handle_answer(peer, ms(310), now);
        assert!(tracker.prepare_for_voters(vec![peer], 450, now));
    }

    #[test]
    fn timeouts_lengthen_the_beat_only_without_a_majority_and_not_for_long() {
        let (mut tracker, [me, two, three]) = (LatencyTracker::default(), [1, 2, 3].map(NodeId));
        let (voters, mut tuner, now) = (BTreeSet::from([me, two, three]), HeartbeatTuner::new(0), Millis(0));
        tracker.handle_timeout(two, ms(300), now);
        tracker.handle_answer(three, ms(1), now);
        assert_eq!(tracker.timeout_beat_ms(me, &voters, now), None, "only the former leader is silent");
        tracker.handle_timeout(three, ms(100), now);
        tracker.handle_answer(three, ms(320), now);
        for expected in [200, 400, MAX_BEAT_MS] {
            tuner.handle_leaderless(None, tracker.timeout_beat_ms(me, &voters, now));
            assert_eq!(tuner.beat_ms(), expected);
        }
        assert_eq!(tracker.timeout_beat_ms(me, &voters, Millis(OUTCOME_TTL_MS)), None);
        (0..20).for_each(|second| tuner.handle_target(Some(MIN_BEAT_MS), Millis(second * 1_000)));
        assert_eq!(tuner.beat_ms(), MIN_BEAT_MS, "it was an outage");
    }
}
