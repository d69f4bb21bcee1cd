//! Adaptive Raft timeouts, derived from measured fsync and round-trip times.
//!
//! Every timeout is a multiple of one number, the leader's heartbeat interval (the "beat"), so nodes that have the
//! same beat wait equally long. The leader derives it from the slowest disk and the slowest round trip among the
//! voters. Heartbeats carry the beat, and their replies carry each node's measurements. A silent host counts as dead
//! after 1.6 s on a healthy LAN, after up to 8 s on slow links, and after up to 64 s while disks are slow.
//! openraft fixes its timeouts at startup, so the node scales
//! openraft's clock instead (`node/cluster/src/raft/scaled_clock.rs`). Safety does not depend on these timeouts:
//! claims are committed, and timed by the machine's own clock.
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
//! A request that times out shows only that its reply takes longer, if the peer is there at all. Timeouts therefore
//! lengthen the beat only while there is no quorum and no majority answers in time. They also keep a learner from
//! becoming a voter.
//!
//! While a write takes half a second or more (`slow_disk`), no election could finish at these beats. The beat then
//! follows the disks, up to [`MAX_DISK_BEAT_MS`], and returns to normal within a minute after they recover.
//!
//! This module reads no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quire_proto::id::{Millis, NodeId};

use super::slow_disk::DiskLatency;

/// The beat on a healthy LAN whose disks sync in less than 160 ms: a silent host counts as dead after 1.2 to 1.6 s.
/// The node drops replies that take longer than a beat, and a leader without a reply for eight beats stops sending.
/// This value withstood six busy loops beside three nodes on two cores, which pause a process for about 100 ms at a
/// time.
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

/// The shortest and the longest random election timeout, in beats. The leader's lease is as long as the latter.
pub const ELECTION_BEATS: (u64, u64) = (4, 8);

/// A sample counts for one to two of these windows. One window holds 150 claim renewals.
const WINDOW_MS: u64 = 150_000;
/// How long a learner that was chosen as a voter counts for the beat.
const FUTURE_VOTER_TTL_MS: u64 = 5_000;
/// How long a peer's timeout or timely reply stays relevant: as long as the pause between two elections.
const OUTCOME_TTL_MS: u64 = 2 * ELECTION_BEATS.1 * MAX_BEAT_MS;

/// Fewer samples than this give no 99th percentile.
const MIN_SAMPLES: u32 = 100;
/// How long a shorter beat must have been enough before the beat is shortened.
const SHORTEN_AFTER_MS: u64 = 60_000;
/// The same delay for a beat that timeouts or the previous leader chose. It is shorter, because the cause may have
/// been an outage.
const SHORTEN_AFTER_TIMEOUTS_MS: u64 = 5_000;

/// The longest time that followers wait for a dead host before they request votes, in milliseconds.
pub const fn max_silence_ms(beat_ms: u64) -> u64 {
    beat_ms * 2 * ELECTION_BEATS.1
}

/// The length of one candidate's turn in a fast election: time for a round trip and a synced write of each vote, which
/// the beat reflects.
pub fn turn_ms(beat_ms: u64) -> u64 {
    if beat_ms > MAX_BEAT_MS { 4 * beat_ms } else { beat_ms * 6 / 5 }
}

/// Timeout of a leadership transfer, election included, in milliseconds: five heartbeats. Then another node
/// is tried. The successor must also have been heard within this time.
pub fn transfer_timeout_ms(beat_ms: u64) -> u64 {
    5 * beat_ms
}

/// The beat for these round-trip times, if the 99th percentile of synced writes is `fsync_us`.
pub fn beat_ms(fsync_us: u64, rtt: RttPercentiles) -> u64 {
    let ms_with_margin = |us: u64| (us.saturating_mul(5) / 4).div_ceil(1_000);
    let for_votes = ms_with_margin(fsync_us.saturating_add(rtt.p99_us) / 2).min(MAX_VOTE_BEAT_MS);
    let for_replies = ms_with_margin(rtt.p90_us);

    for_votes.max(for_replies).clamp(MIN_BEAT_MS, MAX_BEAT_MS)
}

/// Round-trip times to a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RttPercentiles {
    pub p90_us: u64,
    pub p99_us: u64,
}

impl RttPercentiles {
    fn constant(us: u64) -> RttPercentiles {
        RttPercentiles { p90_us: us, p99_us: us }
    }

    fn longest(self, other: RttPercentiles) -> RttPercentiles {
        RttPercentiles { p90_us: self.p90_us.max(other.p90_us), p99_us: self.p99_us.max(other.p99_us) }
    }

    fn exceeds_min_beat(self) -> bool {
        beat_ms(0, self) > MIN_BEAT_MS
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

/// The number of buckets in a histogram: four per octave from 64 us on. The last one starts at 57 s.
const BUCKETS: usize = 80;

/// A histogram of the latencies of the last two to five minutes. It takes 640 bytes.
#[derive(Clone, Debug)]
pub struct LatencyHistogram {
    current_window: [u32; BUCKETS],
    previous_window: [u32; BUCKETS],
    window_start: Millis,
}

impl Default for LatencyHistogram {
    fn default() -> Self {
        LatencyHistogram {
            current_window: [0; BUCKETS],
            previous_window: [0; BUCKETS],
            window_start: Millis(0),
        }
    }
}

/// The bucket of a sample. The highest bit selects the octave, and the next two bits one of its four buckets.
fn bucket(us: u64) -> usize {
    let us = us.max(64);
    let octave = 63 - us.leading_zeros() as usize;
    let quarter = ((us >> (octave - 2)) & 3) as usize;
    ((octave - 6) * 4 + quarter).min(BUCKETS - 1)
}

/// A bucket's upper bound.
fn bucket_end_us(bucket: usize) -> u64 {
    (5 + bucket as u64 % 4) << (bucket / 4 + 4)
}

impl LatencyHistogram {
    pub fn record(&mut self, took: Duration, now: Millis) {
        self.rotate_window(now);
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        if let Some(count) = self.current_window.get_mut(bucket(us)) {
            *count = count.saturating_add(1);
        }
    }

    fn rotate_window(&mut self, now: Millis) {
        let age_ms = now.0.saturating_sub(self.window_start.0);
        if age_ms < WINDOW_MS {
            return;
        }

        let finished = std::mem::replace(&mut self.current_window, [0; BUCKETS]);
        self.previous_window = if age_ms < 2 * WINDOW_MS { finished } else { [0; BUCKETS] };
        self.window_start = now;
    }

    /// A percentile of the samples, rounded up by at most a quarter; `None` if there are too few samples.
    pub fn percentile_us(&mut self, percent: u64, now: Millis) -> Option<u64> {
        self.rotate_window(now);

        let count_in =
            |bucket: usize| u64::from(self.current_window[bucket]) + u64::from(self.previous_window[bucket]);
        let total: u64 = (0..BUCKETS).map(count_in).sum();
        if total < u64::from(MIN_SAMPLES) {
            return None;
        }

        // Going down from the slowest bucket, skip the samples that may lie above the percentile.
        let mut to_skip = total * (100 - percent.min(100)) / 100;
        for bucket in (0..BUCKETS).rev() {
            let count = count_in(bucket);
            if count > to_skip {
                return Some(bucket_end_us(bucket));
            }
            to_skip -= count;
        }
        None
    }
}

/// This node's latency measurements, and the fsync times that its peers reported.
#[derive(Clone, Debug, Default)]
pub struct LatencyTracker {
    /// The latest writes.
    pub disks: DiskLatency,
    fsync: LatencyHistogram,
    peers: BTreeMap<NodeId, PeerLatency>,
    /// The learners that are about to become voters. They count for the beat until `future_voters_until`.
    future_voters: Vec<NodeId>,
    future_voters_until: Millis,
}

#[derive(Clone, Debug, Default)]
struct PeerLatency {
    rtt: LatencyHistogram,
    /// The latest round-trip times in microseconds, oldest first; 0 before there are that many.
    latest_us: [u64; 4],
    fsync_us: u64,
    answered_at: Option<Millis>,
    /// How long the latest request that timed out had waited, and when it timed out. A quicker reply clears it.
    timeout: Option<(Duration, Millis)>,
}

impl PeerLatency {
    /// The current round-trip time; 0 before there are four replies. It is the fastest of the four, so that a pause of
    /// the peer does not count. If even that one needs more than the shortest beat, the link is slow, and the third
    /// fastest counts.
    fn current_rtt_us(&self) -> u64 {
        let mut sorted = self.latest_us;
        sorted.sort_unstable();
        let is_slow_link = RttPercentiles::constant(sorted[0]).exceeds_min_beat();
        if is_slow_link { sorted[2] } else { sorted[0] }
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
    pub fsync_us: u64,
    /// Always 0 for this node itself.
    pub rtt_us: u64,
}

impl LatencyTracker {
    /// Records the duration of a synced write on this node.
    pub fn handle_fsync(&mut self, took: Duration, now: Millis) {
        self.fsync.record(took, now);
        self.disks.handle_write_ended(u64::try_from(took.as_micros()).unwrap_or(u64::MAX), now);
    }

    /// Records the round-trip time of a peer's reply.
    pub fn handle_answer(&mut self, peer: NodeId, took: Duration, now: Millis) {
        let peer = self.peers.entry(peer).or_default();
        peer.rtt.record(took, now);
        peer.latest_us.rotate_left(1);
        peer.latest_us[3] = u64::try_from(took.as_micros()).unwrap_or(u64::MAX).max(1);

        peer.answered_at = Some(now);
        peer.timeout = peer.timeout.filter(|(waited, _)| took >= *waited);
    }

    /// Records that a Raft request to a peer timed out after `waited`.
    pub fn handle_timeout(&mut self, peer: NodeId, waited: Duration, now: Millis) {
        self.peers.entry(peer).or_default().timeout = Some((waited, now));
    }

    /// The beat that recent timeouts call for; `None` if node `me` and the peers that answer in time are a majority of
    /// the voters, or nothing timed out.
    pub fn timeout_beat_ms(&self, me: NodeId, voters: &BTreeSet<NodeId>, now: Millis) -> Option<u64> {
        let peers = || voters.iter().filter(|voter| **voter != me).filter_map(|voter| self.peers.get(voter));
        let timely_voters = 1 + peers().filter(|peer| peer.answers_in_time(now)).count();
        if 2 * timely_voters > voters.len() {
            return None;
        }

        let waited = peers().filter_map(|peer| peer.recent_timeout(now)).max()?;
        let doubled_ms = u64::try_from(2 * waited.as_millis()).unwrap_or(u64::MAX);
        Some(doubled_ms.clamp(MIN_BEAT_MS, MAX_BEAT_MS))
    }

    /// Records the fsync time that a peer reports; 0 means unknown.
    pub fn handle_report(&mut self, peer: NodeId, fsync_us: u64) {
        self.peers.entry(peer).or_default().fsync_us = fsync_us;
    }

    /// Forgets the peers that are no longer members.
    pub fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.peers.retain(|peer, _| is_member(*peer));
        self.disks.retain(is_member);
    }

    /// This node's own latencies.
    pub fn own(&mut self, now: Millis) -> NodeLatency {
        NodeLatency { fsync_us: self.fsync.percentile_us(99, now).unwrap_or(0), rtt_us: 0 }
    }

    pub fn of_peer(&mut self, peer: NodeId, now: Millis) -> NodeLatency {
        let rtt_us = self.rtt(peer, now).map_or(0, |rtt| rtt.p99_us);
        NodeLatency { fsync_us: self.peers.get(&peer).map_or(0, |peer| peer.fsync_us), rtt_us }
    }

    /// A node's latencies for display. An idle cluster gives too few samples for percentiles, so the latest samples
    /// are the fallback.
    pub fn displayed(&mut self, node: NodeId, me: NodeId, now: Millis) -> NodeLatency {
        let or_latest = |percentile: u64, latest: u64| if percentile > 0 { percentile } else { latest };
        if node == me {
            return NodeLatency {
                fsync_us: or_latest(self.own(now).fsync_us, self.disks.own_us(now)),
                rtt_us: 0,
            };
        }

        let percentile = self.of_peer(node, now);
        NodeLatency {
            fsync_us: or_latest(percentile.fsync_us, self.disks.peer_us(node, now).unwrap_or(0)),
            rtt_us: or_latest(
                percentile.rtt_us,
                self.peers.get(&node).map_or(0, PeerLatency::current_rtt_us),
            ),
        }
    }

    /// A peer's round-trip percentiles. They need a hundred replies, and take minutes to follow a change. So if the current
    /// round-trip time is too slow for the shortest beat, it is their lower bound.
    fn rtt(&mut self, peer: NodeId, now: Millis) -> Option<RttPercentiles> {
        let peer = self.peers.get_mut(&peer)?;
        let p90_us = peer.rtt.percentile_us(90, now);
        let p99_us = peer.rtt.percentile_us(99, now);
        let percentiles = p90_us.zip(p99_us).map(|(p90_us, p99_us)| RttPercentiles { p90_us, p99_us });

        let current = RttPercentiles::constant(peer.current_rtt_us());
        if current.exceeds_min_beat() {
            Some(current.longest(percentiles.unwrap_or_default()))
        } else {
            percentiles
        }
    }

    /// Makes the beat follow these future voters too, and returns whether the beat in force already fits them. If it does
    /// not, their replies would come too late to count, and the leader would lose its quorum.
    pub fn prepare_for_voters(&mut self, added: Vec<NodeId>, in_force_ms: u64, now: Millis) -> bool {
        let fits = added.iter().all(|peer| {
            let Some(peer) = self.peers.get(peer) else { return false };
            let rtt_us = peer.current_rtt_us();
            if rtt_us == 0 {
                return false;
            }

            let rtt_with_margin_ms = rtt_us * 9 / 8_000;
            let is_in_time = rtt_with_margin_ms <= in_force_ms && peer.recent_timeout(now).is_none();
            is_in_time || in_force_ms >= MAX_BEAT_MS
        });

        self.future_voters = added;
        self.future_voters_until = Millis(now.0 + FUTURE_VOTER_TTL_MS);
        fits
    }

    /// A peer that has acknowledged nothing for this many milliseconds counts as dead for planning: fifteen
    /// heartbeats, about as long as followers wait for a silent leader. If the peer's own round-trip time
    /// needs a longer beat than the one in force, that beat is used: learners do not influence the beat, and
    /// the node drops the replies of a distant one.
    pub fn peer_timeout_ms(&mut self, peer: NodeId, in_force_ms: u64, now: Millis) -> u64 {
        let peer_beat_ms = self.rtt(peer, now).map_or(0, |rtt| beat_ms(0, rtt));
        15 * peer_beat_ms.max(in_force_ms)
    }

    /// The beat that these peers and this node need, from the slowest disk and the slowest round trip. Peers
    /// that do not reply are ignored. `None` if nothing has been measured.
    pub fn target_beat_ms(&mut self, peers: impl IntoIterator<Item = NodeId>, now: Millis) -> Option<u64> {
        let future_voters =
            if now < self.future_voters_until { self.future_voters.clone() } else { Vec::new() };

        let mut slowest_fsync_us = self.own(now).fsync_us;
        let mut slowest_rtt: Option<RttPercentiles> = None;
        for peer in peers.into_iter().chain(future_voters) {
            let Some(rtt) = self.rtt(peer, now) else { continue };
            slowest_rtt = Some(rtt.longest(slowest_rtt.unwrap_or_default()));
            slowest_fsync_us = slowest_fsync_us.max(self.of_peer(peer, now).fsync_us);
        }

        let has_measurements = slowest_fsync_us > 0 || slowest_rtt.is_some();
        has_measurements.then(|| beat_ms(slowest_fsync_us, slowest_rtt.unwrap_or_default()))
    }
}

/// The parts of Raft's status that [`HeartbeatTuner::adjust`] needs.
#[derive(Clone, Debug, Default)]
pub struct TuningView {
    /// This node.
    pub me: NodeId,
    pub voters: BTreeSet<NodeId>,
    pub learners: BTreeSet<NodeId>,
    /// Whether this node leads.
    pub is_leader: bool,
    /// Whether it has a quorum.
    pub has_quorum: bool,
    /// The beat in force. On a follower, the leader's messages set it.
    pub beat_ms: u64,
}

/// The beat in force on one node. It grows at once, but at most doubles per step, so that followers learn of it before
/// they miss a heartbeat. It shrinks only after a shorter beat has been enough for a while.
#[derive(Clone, Copy, Debug)]
pub struct HeartbeatTuner {
    beat_ms: u64,
    /// Since when a clearly shorter beat would have been enough.
    too_long_since: Option<Millis>,
    /// Timeouts or another leader chose the beat, and no measurement of this node has confirmed it since.
    is_unmeasured: bool,
}

impl HeartbeatTuner {
    pub fn new(beat_ms: u64) -> Self {
        HeartbeatTuner { beat_ms: clamp_beat_ms(beat_ms), too_long_since: None, is_unmeasured: false }
    }

    pub fn beat_ms(&self) -> u64 {
        self.beat_ms
    }

    /// Adapts the beat and the commit delay to the measurements. Call it about once a second.
    pub fn adjust(&mut self, latencies: &mut LatencyTracker, view: &TuningView, now: Millis) {
        latencies.retain(|peer| view.voters.contains(&peer) || view.learners.contains(&peer));
        let measured = latencies.target_beat_ms(view.voters.iter().copied(), now);
        let write_ms = latencies.disks.quorum_write_ms(view.me, &view.voters, now);
        latencies.disks.handle_commit_delay(2 * write_ms, now);

        if !view.has_quorum {
            let for_disks = disk_beat_ms(latencies.disks.slowest_write_ms(view.me, &view.voters, now));
            let by_timeouts = latencies.timeout_beat_ms(view.me, &view.voters, now);
            self.beat_ms = self.beat_ms.min(for_disks.max(MAX_BEAT_MS));
            self.handle_leaderless(measured, by_timeouts.max(Some(for_disks)));
            return;
        }
        if !view.is_leader {
            self.handle_leader(view.beat_ms);
            return;
        }

        // The target without measurements: a single voter has no round trips, and at a slow beat samples come slowly.
        let fallback_ms = if view.voters.len() == 1 { MIN_BEAT_MS } else { self.beat_ms.min(MAX_BEAT_MS) };
        let for_disks = disk_beat_ms(write_ms);
        let is_set_by_disks = for_disks > measured.unwrap_or(0);
        let stays_unmeasured = self.is_unmeasured && measured.is_none();

        self.handle_target(Some(measured.unwrap_or(fallback_ms).max(for_disks)), now);
        self.is_unmeasured |= is_set_by_disks || stays_unmeasured;
    }

    /// Adopts the beat that the leader has announced.
    pub fn handle_leader(&mut self, beat_ms: u64) {
        *self = HeartbeatTuner { is_unmeasured: true, ..HeartbeatTuner::new(beat_ms) };
    }

    /// Moves towards the beat that this node, as the leader, measured. Called about once a second.
    pub fn handle_target(&mut self, target_ms: Option<u64>, now: Millis) {
        let Some(target_ms) = target_ms else { return };
        if target_ms > self.beat_ms {
            *self = HeartbeatTuner::new(target_ms.min(2 * self.beat_ms));
            return;
        }

        // A slightly shorter target is not worth a change, unless it is the minimum.
        let is_close = target_ms * 4 > self.beat_ms * 3 && target_ms > MIN_BEAT_MS;
        if target_ms == self.beat_ms || is_close {
            *self = HeartbeatTuner::new(self.beat_ms);
            return;
        }

        let too_long_since = *self.too_long_since.get_or_insert(now);
        let delay_ms = if self.is_unmeasured { SHORTEN_AFTER_TIMEOUTS_MS } else { SHORTEN_AFTER_MS };
        if now.0.saturating_sub(too_long_since.0) >= delay_ms {
            self.beat_ms = target_ms.max(self.beat_ms / 2);
            self.too_long_since = None;
        }
    }

    /// Called while this node knows no leader: lengthens the beat if its own measurements or its timeouts ask
    /// for that, and never shortens it.
    pub fn handle_leaderless(&mut self, measured: Option<u64>, by_timeouts: Option<u64>) {
        let target_ms = measured.max(by_timeouts).unwrap_or(0);
        let new_beat_ms = target_ms.min(2 * self.beat_ms).max(self.beat_ms);

        self.is_unmeasured |= new_beat_ms > self.beat_ms && by_timeouts > measured;
        self.beat_ms = new_beat_ms;
        self.too_long_since = None;
    }
}

#[cfg(test)]
mod tests;
