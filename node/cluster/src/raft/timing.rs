//! Adaptive heartbeat interval, from the measured times of fsyncs and of the peers' replies.
//!
//! Invariant: Raft waits as long as disks and network need, and all members use the same timing. Heartbeat
//! replies bring the leader each node's measurements. The leader derives the interval from the slowest voter
//! and sends it with its heartbeats, and the followers adopt it. All other timeouts are multiples of it: a
//! silent host is given up after 1.6 s on a healthy LAN, after up to 8 s on slow links, and after up to 64 s
//! while disks are slow. Safety does not depend on this timing, because claims are committed and timed by the
//! machine's unscaled clock.
//!
//! `quire_coordinator::raft::timing` computes the interval, and `scaled_clock` applies it to openraft. The
//! replies also carry the peers' wall-clock times, which `quire_coordinator::raft::clock_skew` compares. No
//! node sets or corrects a clock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use quire_coordinator::raft::clock_skew::PeerClocks;
use quire_coordinator::raft::timing::{self, HeartbeatTuner, LatencyTracker, MAX_BEAT_MS, NodeLatency};
use quire_proto::cluster::{AppendReply, VoteReply};
use quire_proto::id::{Millis, NodeId};
use rocksdb::WriteBatch;
use tokio::sync::watch;

use super::run_blocking;
use super::scaled_clock::HeartbeatInterval;
use super::status::RaftStatus;
use crate::clock;
use crate::storage::db::{META, NodeDb, NodeDbError, key};

/// Interval between adjustments. Each at most doubles the heartbeat interval.
const ADJUST_INTERVAL: Duration = Duration::from_secs(1);

/// Ordinary timeouts allow for entries that take this long to apply.
const SLOW_APPLY_MS: u64 = 1_000;

/// A follower's heartbeat interval after it has handled a message in which the leader announced `leader_ms`. The
/// interval was `before_ms` when the message arrived, and is `now_ms` now.
///
/// Entries wait for the disk while heartbeats overtake them, so they must not undo an interval that has grown meanwhile.
#[must_use]
pub fn followed_beat_ms(leader_ms: u64, before_ms: u64, now_ms: u64) -> u64 {
    if now_ms > before_ms { leader_ms.max(now_ms) } else { leader_ms }
}

/// The disk latency and the clock time in a peer's reply; 0 if the reply lacks them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PeerMeasurements {
    /// The 99th percentile of its synced writes.
    pub fsync_us: u64,
    /// Its latest synced write.
    pub latest_write_us: u64,
    /// Its wall-clock time.
    pub at_ms: u64,
}

impl From<&AppendReply> for PeerMeasurements {
    fn from(reply: &AppendReply) -> Self {
        PeerMeasurements {
            fsync_us: reply.fsync_us,
            latest_write_us: reply.latest_write_us,
            at_ms: reply.at_ms,
        }
    }
}

impl From<&VoteReply> for PeerMeasurements {
    fn from(reply: &VoteReply) -> Self {
        PeerMeasurements { latest_write_us: reply.latest_write_us, ..PeerMeasurements::default() }
    }
}

/// One node's measurements and the heartbeat interval that follows from them. Clones share it.
#[derive(Clone)]
pub struct RaftTiming {
    pub heartbeat: HeartbeatInterval,
    latencies: Arc<Mutex<LatencyTracker>>,
    clocks: Arc<Mutex<PeerClocks>>,
    began: Instant,
}

impl RaftTiming {
    /// Starts with the heartbeat interval that was last stored in `store`.
    pub(crate) fn open(store: &NodeDb) -> Result<Self, NodeDbError> {
        let heartbeat = HeartbeatInterval::default();
        let stored = store.meta(key::BEAT)?.and_then(|bytes| bytes.try_into().ok());
        if let Some(beat) = stored.map(u64::from_be_bytes) {
            heartbeat.set(beat);
        }

        Ok(RaftTiming {
            heartbeat,
            latencies: Arc::default(),
            clocks: Arc::default(),
            began: clock::monotonic(),
        })
    }

    fn now(&self) -> Millis {
        let since = clock::monotonic().saturating_duration_since(self.began);
        Millis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }

    fn latencies(&self) -> MutexGuard<'_, LatencyTracker> {
        self.latencies.lock()
    }

    fn clocks(&self) -> MutexGuard<'_, PeerClocks> {
        self.clocks.lock()
    }

    /// Records that a synced write begins. Each must end with [`RaftTiming::record_fsync`].
    pub(crate) fn record_write_begun(&self) {
        self.latencies().disks.handle_write_begun(self.now());
    }

    /// How long this node's latest synced write took, or has taken so far.
    pub(crate) fn latest_write_us(&self) -> u64 {
        self.latencies().disks.own_us(self.now())
    }

    /// Records the leader's commit delay.
    pub(crate) fn record_commit_delay(&self, delay_ms: u64) {
        self.latencies().disks.handle_commit_delay(delay_ms, self.now());
    }

    /// Runs the application of entries, and raises the commit delay while that is slow. Every node must apply the same
    /// entries, so another leader would be no quicker.
    pub(crate) async fn watch_apply<T>(&self, applying: impl Future<Output = T>) -> T {
        let mut applying = std::pin::pin!(applying);
        // Counted in steps, so that a pause of the whole process is only one.
        let mut took_ms = 0;
        loop {
            if let Ok(result) =
                tokio::time::timeout(Duration::from_millis(SLOW_APPLY_MS), &mut applying).await
            {
                return result;
            }

            took_ms += SLOW_APPLY_MS;
            self.record_commit_delay(2 * took_ms);
        }
    }

    /// The time that slow disks or a slow state machine add to a commit; 0 while they are quick.
    pub fn commit_delay_ms(&self) -> u64 {
        self.latencies().disks.commit_delay_ms(self.now())
    }

    /// Whether any member had a slow write in the last minutes.
    pub(crate) fn has_slow_disks(&self) -> bool {
        self.latencies().disks.has_slow_disks(self.now())
    }

    /// The time that a peer's disk adds to its acknowledgement of entries.
    pub(crate) fn append_delay(&self, peer: u64) -> Duration {
        Duration::from_millis(self.latencies().disks.peer_delay_ms(NodeId(peer), self.now()))
    }

    /// Records that a write started at `begun` is on disk.
    pub(crate) fn record_fsync(&self, begun: Instant) {
        let took = clock::monotonic().saturating_duration_since(begun);
        self.latencies().handle_fsync(took, self.now());
    }

    /// Records a peer's reply to a request sent at `sent_at`.
    pub(crate) fn record_reply(&self, peer: u64, sent_at: Instant, reported: PeerMeasurements) {
        let peer = NodeId(peer);
        let took = clock::monotonic().saturating_duration_since(sent_at);
        let now = self.now();

        let mut latencies = self.latencies();
        latencies.handle_answer(peer, took, now);
        latencies.disks.handle_report(peer, reported.latest_write_us, now);
        if reported.at_ms > 0 {
            latencies.handle_report(peer, reported.fsync_us);
            self.clocks().handle_member(peer, reported.at_ms, took, now);
        }
    }

    /// Records that Raft has given up a request to a peer after `waited`.
    pub(crate) fn record_timeout(&self, peer: u64, waited: Duration) {
        self.latencies().handle_timeout(NodeId(peer), waited, self.now());
    }

    /// Records a peer's wall-clock time from the reply to a probe, so that a new leader knows it at once.
    pub(crate) fn record_peer_clock(&self, peer: NodeId, sent_at: Instant, at_ms: u64) {
        self.clocks().handle_member(peer, at_ms, sent_at.elapsed(), self.now());
    }

    /// The time with which this node, `me`, stamps commands as the leader.
    pub(crate) fn cluster_time(&self, me: NodeId) -> Millis {
        self.clocks().cluster_time(me, clock::now(), self.now())
    }

    /// Adapts the heartbeat interval to these future voters, and returns whether it fits them.
    pub fn prepare_for_voters(&self, added: Vec<NodeId>) -> bool {
        self.latencies().prepare_for_voters(added, self.heartbeat.beat_ms(), self.now())
    }

    /// Records the Web Admin's wall-clock time.
    pub fn record_web_admin_clock(&self, at_ms: u64) {
        self.clocks().handle_web_admin(at_ms, self.now());
    }

    /// Returns the nodes whose clocks are wrong, each with the milliseconds by which it is ahead. `me` is this node,
    /// which leads them. The second value is the offset of the Web Admin's clock from this node's.
    pub fn wrong_clocks(&self, me: NodeId) -> (BTreeMap<NodeId, i64>, i64) {
        let wall_time = clock::now();
        let now = self.now();
        let mut clocks = self.clocks();
        (clocks.skewed_nodes(me, wall_time, now), clocks.web_admin_off_ms(wall_time, now))
    }

    /// This node's measurements.
    pub fn own_measurements(&self) -> NodeLatency {
        let now = self.now();
        self.latencies().own(now)
    }

    /// The measurements of `node`, as far as this node, `me`, has any.
    pub fn measurements_of(&self, node: NodeId, me: NodeId) -> NodeLatency {
        self.latencies().displayed(node, me, self.now())
    }

    /// How long a peer may acknowledge nothing before it counts as dead.
    pub fn dead_after(&self, peer: NodeId) -> Duration {
        let now = self.now();
        Duration::from_millis(self.latencies().peer_timeout_ms(peer, self.heartbeat.beat_ms(), now))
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
    pub(crate) async fn run(self, me: NodeId, store: NodeDb, status: watch::Receiver<RaftStatus>) {
        let mut ticks = tokio::time::interval(ADJUST_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut tuner = HeartbeatTuner::new(self.heartbeat.beat_ms());
        let mut stored_ms = self.heartbeat.beat_ms();
        let mut had_slow_disks = false;

        loop {
            ticks.tick().await;
            let view = status.borrow().tuning_view(me, self.heartbeat.beat_ms());
            tuner.adjust(&mut self.latencies(), &view, self.now());
            if view.is_leader || !view.has_quorum {
                self.heartbeat.set(tuner.beat_ms());
            }

            let has_slow_disks = self.commit_delay_ms() > 0;
            match (had_slow_disks, has_slow_disks) {
                (false, true) => {
                    tracing::warn!(
                        "disks or processors are slow: readings are late, and timeouts are longer; check \
                         the load on the nodes' machines"
                    )
                }
                (true, false) => tracing::info!("disks and processors are quick again"),
                _ => {}
            }
            had_slow_disks = has_slow_disks;

            // The stored interval is capped, because the disks may be quick again at the next start.
            let beat_ms = self.heartbeat.beat_ms().min(MAX_BEAT_MS);
            if beat_ms != stored_ms {
                if is_worth_logging(beat_ms, stored_ms) {
                    tracing::info!(
                        beat_ms,
                        was_ms = stored_ms,
                        "changed the heartbeat interval to suit disk and network latency"
                    );
                } else {
                    tracing::debug!(beat_ms, was_ms = stored_ms, "changed the heartbeat interval slightly");
                }

                let store = store.clone();
                match run_blocking(move || Ok(store_beat(&store, beat_ms)?)).await {
                    Ok(()) => stored_ms = beat_ms,
                    Err(error) => {
                        tracing::debug!(%error, "cannot store the heartbeat interval for the next start")
                    }
                }
            }
        }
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
    use crate::raft::propose::with_commit_timeout;

    #[test]
    fn small_change_of_the_heartbeat_interval_is_not_logged() {
        assert!(is_worth_logging(150, 100) && is_worth_logging(100, 150) && is_worth_logging(500, 250));
        assert!(!is_worth_logging(103, 100) && !is_worth_logging(100, 103));
    }

    #[test]
    fn entries_that_waited_for_a_slow_disk_do_not_shorten_a_followers_interval() {
        // The entries were sent at 100 ms. While they waited, a heartbeat raised the interval to 400.
        assert_eq!(followed_beat_ms(100, 100, 400), 400);
        assert_eq!(followed_beat_ms(800, 100, 400), 800);
        assert_eq!(followed_beat_ms(100, 400, 400), 100, "nothing overtook the leader's shorter interval");
    }

    #[tokio::test]
    async fn commit_outlasts_its_timeout_while_entries_are_slow_to_apply() {
        let timing = RaftTiming {
            heartbeat: HeartbeatInterval::default(),
            latencies: Arc::default(),
            clocks: Arc::default(),
            began: clock::monotonic(),
        };
        timing.watch_apply(async {}).await;
        assert_eq!(timing.commit_delay_ms(), 0);

        let applying = timing.watch_apply(tokio::time::sleep(Duration::from_secs(3)));
        let commit_delay = || Duration::from_millis(timing.commit_delay_ms());
        assert_eq!(with_commit_timeout(Duration::from_secs(2), commit_delay, applying).await, Some(()));
    }
}
