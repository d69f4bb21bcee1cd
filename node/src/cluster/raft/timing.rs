//! Measures this node's synced writes and the answers of others, and keeps Raft's pace by it: the leader sets the beat,
//! its heartbeats carry it, whoever hears one follows. What it comes to is decided by `coordinator::timing`. The answers tell the
//! others' clocks, too, which `coordinator::clocks` compares.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use quire_coordinator::raft::clock_skew::PeerClocks;
use quire_coordinator::raft::timing::{self, HeartbeatTuner, LatencyTracker, NodeLatency};
use quire_proto::id::{Millis, NodeId};
use rocksdb::WriteBatch;
use tokio::sync::watch;

use super::run_blocking;
use super::scaled_clock::HeartbeatInterval;
use super::status::{RaftRole, RaftStatus};
use crate::clock;
use crate::cluster::storage::db::{META, NodeDb, NodeDbError, key};

/// Between two looks; the beat at most doubles with each.
const ADJUST_INTERVAL: Duration = Duration::from_secs(1);

/// What is measured on one node, and the pace that follows; clones share it.
#[derive(Clone)]
pub(crate) struct RaftTiming {
    pub(crate) heartbeat: HeartbeatInterval,
    measures: Arc<Mutex<LatencyTracker>>,
    clocks: Arc<Mutex<PeerClocks>>,
    began: Instant,
}

impl RaftTiming {
    /// Goes on with the beat that was in force when `store` was closed.
    pub(crate) fn open(store: &NodeDb) -> Result<Self, NodeDbError> {
        let pace = HeartbeatInterval::default();
        let stored = store.meta(key::BEAT)?.and_then(|bytes| bytes.try_into().ok());
        if let Some(beat) = stored.map(u64::from_be_bytes) {
            pace.set(beat);
        }
        Ok(RaftTiming {
            heartbeat: pace,
            measures: Arc::default(),
            clocks: Arc::default(),
            began: clock::monotonic(),
        })
    }

    fn now(&self) -> Millis {
        let since = clock::monotonic().saturating_duration_since(self.began);
        Millis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }

    fn measures(&self) -> MutexGuard<'_, LatencyTracker> {
        self.measures.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn clocks(&self) -> MutexGuard<'_, PeerClocks> {
        self.clocks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A write, begun then, is on disk.
    pub(crate) fn record_fsync(&self, begun: Instant) {
        let took = clock::monotonic().saturating_duration_since(begun);
        self.measures().handle_fsync(took, self.now());
    }

    /// A peer answered what was asked then; a heartbeat's answer `said` how long its own writes take, and what its clock says.
    pub(crate) fn record_reply(&self, peer: u64, asked: Instant, said: Option<(u64, u64)>) {
        let took = clock::monotonic().saturating_duration_since(asked);
        let now = self.now();
        let mut measures = self.measures();
        measures.handle_answer(NodeId(peer), took, now);
        if let Some((fsync_us, at_ms)) = said {
            measures.handle_report(NodeId(peer), fsync_us);
            self.clocks().handle_member(NodeId(peer), at_ms, took, now);
        }
    }

    /// The Web Admin said what its clock says.
    pub(crate) fn record_web_admin_clock(&self, at_ms: u64) {
        self.clocks().handle_web_admin(at_ms, self.now());
    }

    /// Of the nodes that this one, `me`, leads: whose clocks are wrong, and how far they are ahead, milliseconds. Then the same of
    /// the Web Admin's, by this node's.
    pub(crate) fn wrong_clocks(&self, me: NodeId) -> (BTreeMap<NodeId, i64>, i64) {
        let (at, now, clocks) = (clock::now(), self.now(), self.clocks());
        (clocks.skewed_nodes(me, at, now), clocks.web_admin_off_ms(at, now))
    }

    /// This node's own.
    pub(crate) fn own_measurements(&self) -> NodeLatency {
        let now = self.now();
        self.measures().own(now)
    }

    /// Of a node, as far as this one, `me`, asks it.
    pub(crate) fn measurements_of(&self, node: NodeId, me: NodeId) -> NodeLatency {
        let now = self.now();
        if node == me { self.measures().own(now) } else { self.measures().of_peer(node, now) }
    }

    /// For how long a peer may acknowledge nothing before it counts as dead.
    pub(crate) fn dead_after(&self, peer: NodeId) -> Duration {
        let now = self.now();
        Duration::from_millis(self.measures().peer_timeout_ms(peer, self.heartbeat.beat_ms(), now))
    }

    /// One candidate's turn.
    pub(crate) fn candidate_turn(&self) -> Duration {
        Duration::from_millis(timing::turn_ms(self.heartbeat.beat_ms()))
    }

    /// How lately who takes the leadership over must have been heard, and how long that takes at most.
    pub(crate) fn transfer_timeout(&self) -> Duration {
        Duration::from_millis(timing::transfer_timeout_ms(self.heartbeat.beat_ms()))
    }

    /// Keeps the pace until aborted, and keeps it in mind for the next start.
    pub(crate) async fn run(self, store: NodeDb, standing: watch::Receiver<RaftStatus>) {
        let mut look = tokio::time::interval(ADJUST_INTERVAL);
        look.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut pacemaker = HeartbeatTuner::new(self.heartbeat.beat_ms());
        let mut noted = self.heartbeat.beat_ms();
        loop {
            look.tick().await;
            let now = standing.borrow().clone();
            self.adjust(&mut pacemaker, &now);
            let beat = self.heartbeat.beat_ms();
            if beat != noted {
                match is_worth_logging(beat, noted) {
                    true => tracing::info!(beat_ms = beat, was_ms = noted, "another pace"),
                    false => tracing::debug!(beat_ms = beat, was_ms = noted, "nearly the same pace"),
                }
                let store = store.clone();
                match run_blocking(move || Ok(store_beat(&store, beat)?)).await {
                    Ok(()) => noted = beat,
                    Err(error) => tracing::debug!(%error, "the pace is not kept for the next start"),
                }
            }
        }
    }

    fn adjust(&self, pacemaker: &mut HeartbeatTuner, standing: &RaftStatus) {
        let now = self.now();
        let members = || standing.voters.iter().chain(&standing.learners);
        let wanted = {
            let mut measures = self.measures();
            measures.retain(|peer| members().any(|member| *member == peer));
            measures.target_beat_ms(standing.voters.iter().copied(), now)
        };
        match standing.role {
            RaftRole::Leader if standing.quorum => pacemaker.handle_target(wanted, now),
            _ if standing.quorum => return pacemaker.handle_leader(self.heartbeat.beat_ms()),
            _ => pacemaker.handle_leaderless(wanted),
        }
        self.heartbeat.set(pacemaker.beat_ms());
    }

    /// The longest that a dead host's silence lasts before votes are asked for.
    pub(crate) fn silence_timeout(&self) -> Duration {
        Duration::from_millis(timing::max_silence_ms(self.heartbeat.beat_ms()))
    }
}

/// Whether somebody who reads the log wants to know of it: a disk at the edge changes the beat by some milliseconds every
/// minute, on every node.
fn is_worth_logging(beat_ms: u64, was_ms: u64) -> bool {
    beat_ms.abs_diff(was_ms) * 4 >= was_ms
}

fn store_beat(store: &NodeDb, beat: u64) -> Result<(), NodeDbError> {
    let mut batch = WriteBatch::default();
    batch.put_cf(store.family(META)?, key::BEAT, beat.to_be_bytes());
    store.write(batch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_milliseconds_are_no_news() {
        assert!(is_worth_logging(150, 100) && is_worth_logging(100, 150) && is_worth_logging(500, 250));
        assert!(!is_worth_logging(103, 100) && !is_worth_logging(100, 103));
    }
}
