//! Adaptive heartbeat interval, from the measured times of fsyncs and of the peers' replies.
//!
//! Invariant: Raft waits as long as disks and network need, and all members use the same timing. Heartbeat
//! replies bring the leader each node's measurements. The leader derives the interval from the slowest voter
//! and sends it with its heartbeats, and the followers adopt it. All other timeouts are multiples of it: a
//! silent host is given up after 1.6 s on a healthy LAN, and after 8 s at most. Safety does not depend on
//! this timing, because claims are committed and timed by the machine's unscaled clock.
//!
//! `quire_coordinator::raft::timing` computes the interval, and `scaled_clock` applies it to openraft. The
//! replies also carry the peers' wall-clock times, which `quire_coordinator::raft::clock_skew` compares. No
//! node sets or corrects a clock.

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

/// Interval between adjustments. Each at most doubles the heartbeat interval.
const ADJUST_INTERVAL: Duration = Duration::from_secs(1);

/// One node's measurements and the heartbeat interval that follows from them. Clones share it.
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

    /// Records that a write started at `begun` is on disk.
    pub(crate) fn record_fsync(&self, begun: Instant) {
        let took = clock::monotonic().saturating_duration_since(begun);
        self.measures().handle_fsync(took, self.now());
    }

    /// Records a peer's reply to a request sent at `asked`. For a heartbeat, `said` is the peer's fsync time
    /// and its wall-clock time.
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

    /// Records that Raft has given up a request to a peer after `waited`.
    pub(crate) fn record_timeout(&self, peer: u64, waited: Duration) {
        self.measures().handle_timeout(NodeId(peer), waited, self.now());
    }

    /// Records a peer's wall-clock time from the reply to a probe, so that a new leader knows it at once.
    pub(crate) fn record_peer_clock(&self, peer: NodeId, asked: Instant, at_ms: u64) {
        self.clocks().handle_member(peer, at_ms, asked.elapsed(), self.now());
    }

    /// The time with which this node, `me`, stamps commands as the leader.
    pub(crate) fn cluster_time(&self, me: NodeId) -> Millis {
        self.clocks().cluster_time(me, clock::now(), self.now())
    }

    /// Adapts the heartbeat interval to these future voters, and returns whether it fits them.
    pub(crate) fn prepare_for_voters(&self, added: Vec<NodeId>) -> bool {
        self.measures().prepare_for_voters(added, self.heartbeat.beat_ms(), self.now())
    }

    /// Records the Web Admin's wall-clock time.
    pub(crate) fn record_web_admin_clock(&self, at_ms: u64) {
        self.clocks().handle_web_admin(at_ms, self.now());
    }

    /// Of the nodes that this one, `me`, leads: whose clocks are wrong, and how far they are ahead, milliseconds. Then the same of
    /// the Web Admin's, by this node's.
    pub(crate) fn wrong_clocks(&self, me: NodeId) -> (BTreeMap<NodeId, i64>, i64) {
        let (at, now, clocks) = (clock::now(), self.now(), self.clocks());
        (clocks.skewed_nodes(me, at, now), clocks.web_admin_off_ms(at, now))
    }

    /// This node's measurements.
    pub(crate) fn own_measurements(&self) -> NodeLatency {
        let now = self.now();
        self.measures().own(now)
    }

    /// The measurements of `node`, as far as this node, `me`, has any.
    pub(crate) fn measurements_of(&self, node: NodeId, me: NodeId) -> NodeLatency {
        let now = self.now();
        if node == me { self.measures().own(now) } else { self.measures().of_peer(node, now) }
    }

    /// How long a peer may acknowledge nothing before it counts as dead.
    pub(crate) fn dead_after(&self, peer: NodeId) -> Duration {
        let now = self.now();
        Duration::from_millis(self.measures().peer_timeout_ms(peer, self.heartbeat.beat_ms(), now))
    }

    /// The length of one candidate's turn in a fast election.
    pub(crate) fn candidate_turn(&self) -> Duration {
        Duration::from_millis(timing::turn_ms(self.heartbeat.beat_ms()))
    }

    /// How recently a successor must have acknowledged, and how long a leadership transfer may take.
    pub(crate) fn transfer_timeout(&self) -> Duration {
        Duration::from_millis(timing::transfer_timeout_ms(self.heartbeat.beat_ms()))
    }

    /// Adjusts the heartbeat interval until aborted, and stores it for the next start.
    pub(crate) async fn run(self, me: NodeId, store: NodeDb, standing: watch::Receiver<RaftStatus>) {
        let mut look = tokio::time::interval(ADJUST_INTERVAL);
        look.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut pacemaker = HeartbeatTuner::new(self.heartbeat.beat_ms());
        let mut noted = self.heartbeat.beat_ms();
        loop {
            look.tick().await;
            let now = standing.borrow().clone();
            self.adjust(&mut pacemaker, me, &now);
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

    fn adjust(&self, pacemaker: &mut HeartbeatTuner, me: NodeId, standing: &RaftStatus) {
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
            _ => pacemaker
                .handle_leaderless(wanted, self.measures().timeout_beat_ms(me, &standing.voters, now)),
        }
        self.heartbeat.set(pacemaker.beat_ms());
    }

    /// The longest that a dead host can be silent before an election starts.
    pub(crate) fn silence_timeout(&self) -> Duration {
        Duration::from_millis(timing::max_silence_ms(self.heartbeat.beat_ms()))
    }
}

/// Whether a change is large enough for the info log. A borderline disk changes the interval by a few
/// milliseconds every minute, on every node.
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
