//! The steady state, in which a cluster sends and writes little.
//!
//! A node is *settled* once it has seen no fault and no change for [`SETTLE_MS`], and says so in its replies to heartbeats. The
//! cluster is *steady* while the leader and all nodes that it hears are settled, and the leader says so in its heartbeats. Then
//! heartbeats pause, probes are rare, and the claim is renewed less often. Readings and long sweeps continue meanwhile.
//!
//! Invariant: any suspicion on any node ends the steady state with the next heartbeat, and every path is probed at once.
//!
//! A slow write is no fault. While disks are slow, results and entries may wait that much longer before they are suspicious.
//!
//! An earlier release never says that it is settled, so a cluster with one is never steady.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use quire_proto::id::{Millis, NodeId};

use super::damping::Stopwatch;
use super::rate::WHOLE_RATE;
use super::{HealthView, NodeHealth};
use crate::raft::deadlines::{LEARNER_PAUSE_MS, SETTLE_MS};
use crate::raft::slow_disk::{MAX_COMMIT_DELAY_MS, MAX_SLOW_WRITE_MS};

/// Results or entries that wait this long are suspicious.
pub(super) const SUSPECT_AFTER_MS: u64 = 1_000;

const _: () = assert!(
    2 * SUSPECT_AFTER_MS + MAX_SLOW_WRITE_MS < SETTLE_MS,
    "a member that lacks a change must be suspect before the cluster is steady again"
);

/// Voters get every third heartbeat, so that a frozen leader is still replaced within a second.
const VOTER_PAUSE_BEATS: u64 = 2;
/// A follower suspects its leader if a heartbeat is this late.
const LATE_BEATS: u64 = 5;

/// What a message from the leader carries besides log entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeartbeatContent {
    /// The leader's term.
    pub term: u64,
    /// The commit index, up to the last entry that the peer has with this message. It commits no later one.
    pub committed: u64,
    /// How much later than usual the next heartbeat may come; 0 unless the cluster is steady.
    pub pause_ms: u64,
}

/// The last message that a peer has accepted.
#[derive(Clone, Copy, Debug)]
struct AcceptedMessage {
    content: HeartbeatContent,
    sent_at: Millis,
    beat_ms: u64,
    is_settled: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct SteadyWatch {
    unchanged: Stopwatch,
    is_settled: bool,
    pub(super) is_steady: bool,
    /// When the cluster was last known to be steady.
    confirmed_at: Option<Millis>,
    beat_ms: u64,
    /// On the leader: each peer's heartbeat pause.
    pauses_ms: BTreeMap<NodeId, u64>,
    /// On the leader: the last message that each peer accepted.
    accepted: BTreeMap<NodeId, AcceptedMessage>,
    /// On a follower: the pause that the leader announced last.
    announced_pause_ms: u64,
    announced_at: Millis,
}

impl NodeHealth {
    pub(super) fn update_steady(&mut self, view: &HealthView, now: Millis) {
        let fingerprint = self.is_free_of_faults(view, now).then(|| self.fingerprint(view));
        let watch = &mut self.steady;
        watch.is_settled = watch.unchanged.track(fingerprint, now) >= SETTLE_MS;
        watch.beat_ms = view.beat_ms;
        watch.pauses_ms.clear();

        if view.leader != Some(view.me) {
            let pause_ms = watch.announced_pause_ms;
            let is_heartbeat_on_time = now.0 <= watch.announced_at.0 + pause_ms + LATE_BEATS * view.beat_ms;
            watch.is_steady = watch.is_settled && pause_ms > 0 && is_heartbeat_on_time;
            watch.accepted.clear();
            return;
        }

        let is_settled = |peer: NodeId| {
            view.lags.contains_key(&peer)
                && watch.accepted.get(&peer).is_some_and(|message| message.is_settled)
        };
        let peers = || view.live_nodes().filter(|node| *node != view.me);
        watch.is_steady = watch.is_settled && peers().all(is_settled);

        if watch.is_steady {
            let pause_ms = |peer| match view.voters.contains(&peer) {
                true => VOTER_PAUSE_BEATS * view.beat_ms,
                false => LEARNER_PAUSE_MS,
            };
            watch.pauses_ms = peers().map(|peer| (peer, pause_ms(peer))).collect();
            watch.confirmed_at = Some(now);
        }
    }

    fn is_free_of_faults(&self, view: &HealthView, now: Millis) -> bool {
        let has_leader = view.leader.is_some_and(|leader| leader != view.me || view.has_claim);
        let has_failed_disk = view.commit_delay_ms >= MAX_COMMIT_DELAY_MS;
        let disk_allowance_ms = if view.has_slow_disks { MAX_SLOW_WRITE_MS } else { 0 };

        has_leader
            && !has_failed_disk
            && !view.has_unusable_settings
            && !self.is_work_stuck
            && self.results_waiting.elapsed_ms() < SUSPECT_AFTER_MS + disk_allowance_ms
            && self.successor(now).is_none()
            && !self.paths.is_changing()
            && !self.members.has_suspect(disk_allowance_ms, now)
    }

    /// A hash of everything whose change calls for fresh probes.
    fn fingerprint(&self, view: &HealthView) -> u64 {
        let mut hasher = DefaultHasher::new();
        (view.leader, view.term, &view.voters, self.rate_demand == WHOLE_RATE).hash(&mut hasher);
        for member in &view.members {
            (member.id, member.draining, member.vote, &member.address, &member.trouble).hash(&mut hasher);
        }
        for heard in &view.meta.heard {
            (heard.node, heard.stall, heard.rate_weight).hash(&mut hasher);
        }

        let own = self.paths.report();
        (own.reachable, own.unreachable, own.relayed, &self.hint_problems).hash(&mut hasher);
        hasher.finish()
    }

    /// Whether the cluster is steady, as far as this node knows.
    pub fn is_steady(&self) -> bool {
        self.steady.is_steady
    }

    /// When the leader last found the cluster steady. Its last claim still held then.
    pub fn steady_at(&self) -> Option<Millis> {
        self.steady.confirmed_at
    }

    /// On the leader: the pause to announce to a peer.
    pub fn heartbeat_pause_ms(&self, peer: NodeId) -> u64 {
        self.steady.pauses_ms.get(&peer).copied().unwrap_or(0)
    }

    /// On the leader: whether a heartbeat can be skipped, because it carries nothing new and the peer's pause has not
    /// ended. A skipped heartbeat counts as answered.
    pub fn may_skip_heartbeat(&self, peer: NodeId, content: HeartbeatContent, now: Millis) -> bool {
        let Some(last) = self.steady.accepted.get(&peer) else { return false };
        let pause_ends = last.sent_at.0 + content.pause_ms + self.steady.beat_ms / 2;
        // A peer that expects a shorter beat would find the next heartbeat late.
        let is_known = last.content == content && last.beat_ms >= self.steady.beat_ms;

        content.pause_ms > 0 && is_known && last.is_settled && now.0 < pause_ends
    }

    /// On the leader: records that a peer has accepted a message.
    pub fn handle_accepted(
        &mut self,
        peer: NodeId,
        content: HeartbeatContent,
        sent_at: Millis,
        is_settled: bool,
    ) {
        let beat_ms = self.steady.beat_ms;
        self.steady.accepted.insert(peer, AcceptedMessage { content, sent_at, beat_ms, is_settled });
    }

    /// Records the pause that a message from the leader announces, and returns whether this node is settled.
    pub fn handle_leader_message(&mut self, pause_ms: u64, now: Millis) -> bool {
        self.steady.announced_pause_ms = pause_ms.min(self.max_pause_ms());
        self.steady.announced_at = now;
        if pause_ms > 0 {
            self.steady.confirmed_at = Some(now);
        }

        self.steady.is_settled
    }

    /// The pause that the leader announced last. The leader counts as silent only after that pause.
    pub fn announced_pause_ms(&self) -> u64 {
        self.steady.announced_pause_ms
    }

    fn max_pause_ms(&self) -> u64 {
        LEARNER_PAUSE_MS.max(VOTER_PAUSE_BEATS * self.steady.beat_ms)
    }
}
