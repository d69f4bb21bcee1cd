//! Measures and keeps a process's pace, as the node's `timing`; the process's clock for Raft is in
//! [`super::runtime::Moment`].

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quire_coordinator::raft::clock_skew::Clocks;
use quire_coordinator::raft::timing::{self, Measures, Pacemaker, silent_ms};
use quire_proto::id::{Millis, NodeId};

use super::Node;
use crate::runtime::{beat_ms, calendar_ms, lock, sleep_ms, steady, ticks};

const LOOK_MS: u64 = 1_000;

/// What one process measured; clones share it.
#[derive(Clone, Default)]
pub struct Timing {
    measures: Arc<Mutex<Measures>>,
    clocks: Arc<Mutex<Clocks>>,
}

/// The longest silence of a dead host.
pub fn silence() -> Duration {
    Duration::from_millis(silent_ms(beat_ms()))
}

/// One candidate's turn, milliseconds.
pub fn turn_ms() -> u64 {
    timing::turn_ms(beat_ms())
}

/// How lately who takes the leadership over must have been heard.
pub fn succession() -> Duration {
    Duration::from_millis(timing::succession_ms(beat_ms()))
}

impl Timing {
    /// How long a peer may acknowledge nothing before it counts as dead.
    pub fn absence(&self, peer: u64) -> Duration {
        Duration::from_millis(lock(&self.measures).absent_ms(NodeId(peer), beat_ms(), ticks()))
    }

    /// A write, begun then, is on disk.
    pub fn synced(&self, begun: Duration) {
        lock(&self.measures).handle_fsync(steady().saturating_sub(begun), ticks());
    }

    /// A peer answered what was asked then; a heartbeat's answer `said` how long its own writes take, and what its clock says.
    pub fn answered(&self, peer: u64, asked: Duration, said: Option<(u64, u64)>) {
        let took = steady().saturating_sub(asked);
        let mut measures = lock(&self.measures);
        measures.handle_answer(NodeId(peer), took, ticks());
        if let Some((fsync_us, at_ms)) = said {
            measures.handle_report(NodeId(peer), fsync_us);
            lock(&self.clocks).handle_member(NodeId(peer), at_ms, took, ticks());
        }
    }

    /// Whose clocks are wrong of those that `me` leads, and how far they are ahead, milliseconds.
    pub fn wrong_clocks(&self, me: u64) -> BTreeMap<NodeId, i64> {
        lock(&self.clocks).wrong(NodeId(me), Millis(calendar_ms()), ticks())
    }

    /// How long this process's own writes take.
    pub fn fsync_us(&self) -> u64 {
        lock(&self.measures).own(ticks()).fsync_us
    }
}

/// Keeps the pace of a process.
pub async fn keep(node: Arc<Node>) {
    let mut pacemaker = Pacemaker::new(beat_ms());
    loop {
        sleep_ms(LOOK_MS).await;
        let standing = node.standing();
        let wanted = {
            let mut measures = lock(&node.timing.measures);
            measures.retain(|peer| standing.voters.contains(&peer.0) || standing.learners.contains(&peer.0));
            measures.wanted_ms(standing.voters.iter().map(|id| NodeId(*id)), ticks())
        };
        let before = beat_ms();
        match (standing.quorum, standing.leads) {
            (true, true) => pacemaker.handle_wanted(wanted, ticks()),
            (true, false) => pacemaker.handle_leader(before),
            (false, _) => pacemaker.handle_alone(wanted),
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
