//! Latency measurements and heartbeat tuning of one process; mirrors the node's `cluster::raft::timing`.
//!
//! Raft's scaled clock is `runtime::SimInstant`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quire_coordinator::raft::clock_skew::PeerClocks;
use quire_coordinator::raft::timing::{self, HeartbeatTuner, LatencyTracker, max_silence_ms};
use quire_node::sim::LeaderHost as _;
use quire_proto::id::{Millis, NodeId};

use super::SimNode;
use crate::net::FollowerTiming;
use crate::runtime::{beat_ms, monotonic, monotonic_ms, sleep_ms, wall_clock_ms};

const TUNE_INTERVAL_MS: u64 = 1_000;

/// The measurements of one process; clones share them.
#[derive(Clone, Default)]
pub struct SimTiming {
    latency: Arc<Mutex<LatencyTracker>>,
    clocks: Arc<Mutex<PeerClocks>>,
}

/// How long a silent host counts as alive.
pub fn silence_timeout() -> Duration {
    Duration::from_millis(max_silence_ms(beat_ms()))
}

/// The length of one candidate's turn in a fast election.
pub fn turn_ms() -> u64 {
    timing::turn_ms(beat_ms())
}

/// How recently a node must have been heard to take over the leadership.
pub fn successor_max_silence() -> Duration {
    Duration::from_millis(timing::transfer_timeout_ms(beat_ms()))
}

impl SimTiming {
    /// How long a peer may acknowledge nothing before it counts as dead.
    pub fn absence_timeout(&self, peer: u64) -> Duration {
        Duration::from_millis(self.latency.lock().peer_timeout_ms(NodeId(peer), beat_ms(), monotonic_ms()))
    }

    /// Records that a write which began at `begun` is durable.
    pub fn record_fsync(&self, begun: Duration) {
        self.latency.lock().handle_fsync(monotonic().saturating_sub(begun), monotonic_ms());
    }

    /// Records that a synced write begins, and returns the time.
    pub fn record_write_begun(&self) -> Duration {
        self.latency.lock().disks.handle_write_begun(monotonic_ms());
        monotonic()
    }

    /// Records a peer's reply to a request that was sent at `sent_at`.
    pub fn record_reply(&self, peer: u64, sent_at: Duration, reported: FollowerTiming) {
        let round_trip = monotonic().saturating_sub(sent_at);
        let mut latency = self.latency.lock();
        latency.handle_answer(NodeId(peer), round_trip, monotonic_ms());
        latency.handle_report(NodeId(peer), reported.fsync_us);
        latency.disks.handle_report(NodeId(peer), reported.latest_write_us, monotonic_ms());
        self.clocks.lock().handle_member(NodeId(peer), reported.at_ms, round_trip, monotonic_ms());
    }

    /// Records the leader's commit delay.
    pub fn record_commit_delay(&self, delay_ms: u64) {
        self.latency.lock().disks.handle_commit_delay(delay_ms, monotonic_ms());
    }

    /// The time that slow disks add to a commit.
    pub fn commit_delay_ms(&self) -> u64 {
        self.latency.lock().disks.commit_delay_ms(monotonic_ms())
    }

    /// Whether any member had a slow write in the last minutes.
    pub fn has_slow_disks(&self) -> bool {
        self.latency.lock().disks.has_slow_disks(monotonic_ms())
    }

    /// The time that a peer's disk adds to its acknowledgement of entries.
    pub fn append_delay(&self, peer: u64) -> Duration {
        Duration::from_millis(self.latency.lock().disks.peer_delay_ms(NodeId(peer), monotonic_ms()))
    }

    /// Records that Raft gave up on a request to a peer.
    pub fn record_timeout(&self, peer: u64, waited: Duration) {
        self.latency.lock().handle_timeout(NodeId(peer), waited, monotonic_ms());
    }

    /// The nodes with a wrong clock as seen by the leader `me`, and how many milliseconds each is ahead.
    pub fn wrong_clocks(&self, me: u64) -> BTreeMap<NodeId, i64> {
        self.clocks.lock().skewed_nodes(NodeId(me), Millis(wall_clock_ms()), monotonic_ms())
    }

    /// The time with which `me` stamps commands as the leader.
    pub fn cluster_time_ms(&self, me: u64) -> u64 {
        self.clocks.lock().cluster_time(NodeId(me), Millis(wall_clock_ms()), monotonic_ms()).0
    }

    /// Adapts the heartbeat interval to these future voters, and returns whether it fits them.
    pub fn prepare_for_voters(&self, added: Vec<NodeId>) -> bool {
        self.latency.lock().prepare_for_voters(added, beat_ms(), monotonic_ms())
    }

    /// The disk latency and wall-clock time that this process reports to the leader.
    pub fn own(&self) -> FollowerTiming {
        let mut latency = self.latency.lock();
        FollowerTiming {
            fsync_us: latency.own(monotonic_ms()).fsync_us,
            latest_write_us: latency.disks.own_us(monotonic_ms()),
            at_ms: wall_clock_ms(),
            is_settled: false,
        }
    }
}

/// Adapts the heartbeat interval of a process until it ends.
pub async fn tune_heartbeat(node: Arc<SimNode>) {
    let mut tuner = HeartbeatTuner::new(beat_ms());
    loop {
        sleep_ms(TUNE_INTERVAL_MS).await;
        let before = beat_ms();
        let view = node.status().tuning_view(node.me(), before);
        tuner.adjust(&mut node.timing.latency.lock(), &view, monotonic_ms());

        let beat = tuner.beat_ms();
        node.process.set_beat(beat);
        match beat.cmp(&before) {
            std::cmp::Ordering::Less => node.checks.count("paces quickened"),
            std::cmp::Ordering::Greater => node.checks.count("paces slowed"),
            std::cmp::Ordering::Equal => {}
        }
    }
}
