//! Latency measurements and heartbeat tuning of one process; mirrors the node's `cluster::raft::timing`.
//!
//! Raft's scaled clock is `runtime::SimInstant`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quire_coordinator::raft::clock_skew::PeerClocks;
use quire_coordinator::raft::timing::{self, HeartbeatTuner, LatencyTracker, max_silence_ms};
use quire_proto::id::{Millis, NodeId};

use super::SimNode;
use crate::runtime::{beat_ms, lock, monotonic, monotonic_ms, sleep_ms, wall_clock_ms};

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

    /// A peer answered what was asked then; a heartbeat's answer `said` how long its own writes take, and what its clock says.
    pub fn answered(&self, peer: u64, asked: Duration, said: Option<(u64, u64)>) {
        let took = monotonic().saturating_sub(asked);
        let mut measures = lock(&self.measures);
        measures.handle_answer(NodeId(peer), took, monotonic_ms());
        if let Some((fsync_us, at_ms)) = said {
            measures.handle_report(NodeId(peer), fsync_us);
            lock(&self.clocks).handle_member(NodeId(peer), at_ms, took, monotonic_ms());
        }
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

    /// How long this process's own writes take.
    pub fn fsync_us(&self) -> u64 {
        lock(&self.measures).own(monotonic_ms()).fsync_us
    }
}

/// Adapts the heartbeat interval of a process until it ends.
pub async fn tune_heartbeat(node: Arc<SimNode>) {
    let mut pacemaker = HeartbeatTuner::new(beat_ms());
    loop {
        sleep_ms(TUNE_INTERVAL_MS).await;
        let standing = node.raft_status();
        let voters = standing.voters.iter().map(|id| NodeId(*id)).collect();
        let by_timeouts =
            lock(&node.timing.measures).timeout_beat_ms(NodeId(node.setup.me), &voters, monotonic_ms());
        let wanted = {
            let mut measures = lock(&node.timing.measures);
            measures.retain(|peer| standing.voters.contains(&peer.0) || standing.learners.contains(&peer.0));
            measures.target_beat_ms(voters, monotonic_ms())
        };
        let before = beat_ms();
        match (standing.quorum, standing.leads) {
            (true, true) => pacemaker.handle_target(wanted, monotonic_ms()),
            (true, false) => pacemaker.handle_leader(before),
            (false, _) => pacemaker.handle_leaderless(wanted, by_timeouts),
        }
        let beat = pacemaker.beat_ms();
        node.process.set_beat(beat);
        match beat.cmp(&before) {
            std::cmp::Ordering::Less => node.checks.count("paces quickened"),
            std::cmp::Ordering::Greater => node.checks.count("paces slowed"),
            std::cmp::Ordering::Equal => {}
        }
    }
}
