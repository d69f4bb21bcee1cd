//! Latency measurements and heartbeat tuning of one process; mirrors the node's `cluster::raft::timing`.
//!
//! Raft's scaled clock is `runtime::SimInstant`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quire_coordinator::raft::clock_skew::PeerClocks;
use quire_coordinator::raft::timing::{self, HeartbeatTuner, LatencyTracker, max_silence_ms};
use quire_node::sim::LeaderHost as _;
use quire_proto::id::{Millis, NodeId};

use super::SimNode;
use crate::net::FollowerTiming;
use crate::runtime::{beat_ms, lock, monotonic, monotonic_ms, sleep_ms, timeout, wall_clock_ms};

const TUNE_INTERVAL_MS: u64 = 1_000;

/// The measurements of one process; clones share them.
#[derive(Clone, Default)]
pub struct SimTiming {
    measures: Arc<Mutex<LatencyTracker>>,
    clocks: Arc<Mutex<PeerClocks>>,
}

/// How long a silent host counts as alive.
pub fn silence_timeout() -> Duration {
    Duration::from_millis(max_silence_ms(beat_ms()))
}

/// One candidate's turn, milliseconds.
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
        Duration::from_millis(lock(&self.measures).peer_timeout_ms(NodeId(peer), beat_ms(), monotonic_ms()))
    }

    /// A write, begun then, is on disk.
    pub fn synced(&self, begun: Duration) {
        lock(&self.measures).handle_fsync(monotonic().saturating_sub(begun), monotonic_ms());
    }

    /// A synced write begins now; returns that time.
    pub fn write_begun(&self) -> Duration {
        lock(&self.measures).disks.handle_write_begun(monotonic_ms());
        monotonic()
    }

    /// A peer answered what was asked then.
    pub fn answered(&self, peer: u64, asked: Duration, told: FollowerTiming) {
        let took = monotonic().saturating_sub(asked);
        let mut measures = lock(&self.measures);
        measures.handle_answer(NodeId(peer), took, monotonic_ms());
        measures.handle_report(NodeId(peer), told.fsync_us);
        measures.disks.handle_report(NodeId(peer), told.latest_write_us, monotonic_ms());
        lock(&self.clocks).handle_member(NodeId(peer), told.at_ms, took, monotonic_ms());
    }

    /// Records the leader's commit delay.
    pub fn record_commit_delay(&self, delay_ms: u64) {
        lock(&self.measures).disks.handle_commit_delay(delay_ms, monotonic_ms());
    }

    /// The time that slow disks add to a commit.
    pub fn commit_delay_ms(&self) -> u64 {
        lock(&self.measures).disks.commit_delay_ms(monotonic_ms())
    }

    /// The time that a peer's disk adds to its acknowledgement of entries.
    pub fn append_delay(&self, peer: u64) -> Duration {
        Duration::from_millis(lock(&self.measures).disks.peer_delay_ms(NodeId(peer), monotonic_ms()))
    }

    /// Runs work with a timeout that grows by the commit delay.
    pub async fn with_commit_timeout<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        let began = monotonic();
        let left =
            || (began + limit + Duration::from_millis(self.commit_delay_ms())).saturating_sub(monotonic());

        let mut work = std::pin::pin!(work);
        while !left().is_zero() {
            if let Ok(result) = timeout(left(), &mut work).await {
                return Some(result);
            }
        }
        None
    }

    /// Raft gave up a request to a peer after so long.
    pub fn timed_out(&self, peer: u64, waited: Duration) {
        lock(&self.measures).handle_timeout(NodeId(peer), waited, monotonic_ms());
    }

    /// Whose clocks are wrong of those that `me` leads, and how far they are ahead, milliseconds.
    pub fn wrong_clocks(&self, me: u64) -> BTreeMap<NodeId, i64> {
        lock(&self.clocks).skewed_nodes(NodeId(me), Millis(wall_clock_ms()), monotonic_ms())
    }

    /// The time with which `me` stamps commands as the leader.
    pub fn cluster_time_ms(&self, me: u64) -> u64 {
        lock(&self.clocks).cluster_time(NodeId(me), Millis(wall_clock_ms()), monotonic_ms()).0
    }

    /// Adapts the heartbeat interval to these future voters, and returns whether it fits them.
    pub fn prepare_for_voters(&self, added: Vec<NodeId>) -> bool {
        lock(&self.measures).prepare_for_voters(added, beat_ms(), monotonic_ms())
    }

    /// What this process tells of its disk and its clock.
    pub fn own(&self) -> FollowerTiming {
        let mut measures = lock(&self.measures);
        FollowerTiming {
            fsync_us: measures.own(monotonic_ms()).fsync_us,
            latest_write_us: measures.disks.own_us(monotonic_ms()),
            at_ms: wall_clock_ms(),
            is_settled: false,
        }
    }
}

/// Adapts the heartbeat interval of a process until it ends.
pub async fn tune_heartbeat(node: Arc<SimNode>) {
    let mut pacemaker = HeartbeatTuner::new(beat_ms());
    loop {
        sleep_ms(TUNE_INTERVAL_MS).await;
        let before = beat_ms();
        let view = node.status().tuning_view(node.me(), before);
        pacemaker.adjust(&mut lock(&node.timing.measures), &view, monotonic_ms());

        let beat = pacemaker.beat_ms();
        node.process.set_beat(beat);
        match beat.cmp(&before) {
            std::cmp::Ordering::Less => node.checks.count("paces quickened"),
            std::cmp::Ordering::Greater => node.checks.count("paces slowed"),
            std::cmp::Ordering::Equal => {}
        }
    }
}
