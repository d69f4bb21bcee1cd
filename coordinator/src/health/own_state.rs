//! This node's own progress in the log, and the inputs that it gives to `raft::readiness`.

use std::collections::BTreeSet;

use quire_proto::id::{Millis, NodeId};
use quire_proto::store::Member;

use super::{HealthView, NodeHealth};
use crate::raft::catch_up::{Backlog, CatchUp, PROGRESS_TIMEOUT_MS, ReplicaProgress};
use crate::raft::deadlines::{LEASE_MS, PULL_AFTER_MS, RENEW_EVERY_MS};
use crate::raft::membership::{MemberView, VoterLinks};
use crate::raft::readiness::{NotReady, OwnState, QuorumView};
use crate::raft::timing::max_silence_ms;
use crate::raft::upgrade;
use crate::store::rows;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct OwnProgress {
    catch_up: CatchUp,
    applied: u64,
    /// The highest commit index that the leader has sent.
    committed: u64,
    /// How much of a snapshot has arrived, and when its latest part did.
    snapshot: Option<(u32, Millis)>,
    was_ready: bool,
}

impl OwnProgress {
    pub(super) fn tick(&mut self, view: &HealthView) {
        if view.leader.is_none() {
            self.catch_up = CatchUp::default();
            self.committed = 0;
        } else if view.has_claim {
            self.catch_up = CatchUp::new(true);
        }
    }

    pub(super) fn snapshot_percent(&self, now: Millis) -> Option<u32> {
        let (percent, at) = self.snapshot?;
        (now.0.saturating_sub(at.0) < PROGRESS_TIMEOUT_MS).then_some(percent)
    }
}

impl NodeHealth {
    /// Records the commit index in a message from the leader, and the last entry in this node's tables.
    pub fn handle_commit_index(&mut self, committed: u64, applied: u64, now: Millis) {
        let own = &mut self.own;
        own.committed = own.committed.max(committed);
        own.applied = applied;

        // A new leader may know no commit index yet.
        if own.committed > 0 {
            let position = ReplicaProgress {
                index: applied,
                committed: own.committed,
                snapshot_percent: own.snapshot_percent(now),
                commit_delay_ms: self.commit_delay_ms,
            };
            own.catch_up.observe(position, now);
        }
    }

    /// Records how much of a snapshot has arrived. `None` once it is installed.
    pub fn set_snapshot_percent(&mut self, percent: Option<u32>, now: Millis) {
        // A resumed stream says 0 until the sender has measured the snapshot again.
        let before = self.own.snapshot_percent(now).unwrap_or(0);
        self.own.snapshot = percent.map(|percent| (if percent == 0 { before } else { percent }, now));
    }

    /// How much of a snapshot a member has, if it is receiving one.
    pub fn snapshot_percent_of(&self, node: NodeId, now: Millis) -> Option<u32> {
        let known = self.reports.0.get(&node)?;
        let is_recent = now.0.saturating_sub(known.received_at.0) < PROGRESS_TIMEOUT_MS;
        known.report.snapshot_percent.filter(|_| is_recent)
    }

    /// What this node has yet to receive from its leader, if it is behind.
    pub fn own_backlog(&self, now: Millis) -> Option<Backlog> {
        let own = &self.own;
        let lag = own.committed.saturating_sub(own.applied);
        let is_behind = own.committed > 0 && !own.catch_up.is_caught_up();
        is_behind.then(|| Backlog::new(own.applied, lag, own.snapshot_percent(now)))
    }

    /// Whether this node is behind, but on its way.
    pub fn is_catching_up(&self, now: Millis) -> bool {
        self.own.catch_up.is_progressing(now)
    }

    /// Whether this node's tables are current: it has caught up, and the claim in them is fresh.
    pub fn is_up_to_date(&self) -> bool {
        self.own.catch_up.is_caught_up()
            && self.has_leader
            && self.has_seen_renewal
            && self.without_leader_ms() < PULL_AFTER_MS + 3 * self.commit_delay_ms
    }

    /// Whether this node has been without a quorum for longer than an election takes.
    pub fn has_lost_quorum(&self) -> bool {
        !self.has_leader && self.without_leader_ms() >= LEASE_MS
    }

    /// The cluster as the latest claim describes it. It has a leader only if this node is up to date.
    pub fn quorum_view(
        &self,
        view: &HealthView,
        voter_sets: Vec<BTreeSet<NodeId>>,
        now: Millis,
    ) -> QuorumView {
        let member_view = |member: &Member| {
            let heard = rows::node_liveness(&view.meta, member.id);
            let is_caught_up = heard.is_some_and(|heard| Backlog::of(heard).is_none());
            MemberView::of(member, heard.is_some(), Millis(0), is_caught_up)
        };

        QuorumView {
            leader: view.leader.filter(|_| self.is_up_to_date()),
            members: view.members.iter().map(member_view).collect(),
            voter_sets,
            cut: self.cut_links(view, now),
        }
    }

    /// The links on which a probe has failed, and none from the other end has passed.
    fn cut_links(&self, view: &HealthView, now: Millis) -> BTreeSet<(NodeId, NodeId)> {
        let mut failed = BTreeSet::new();
        let mut passed = BTreeSet::new();
        for node in view.live_nodes() {
            let Some(report) = self.recent_report(node, now) else { continue };
            let link_to = |peer: &u64| VoterLinks::key(node, NodeId(*peer));
            failed.extend(report.unreachable.iter().map(link_to));
            passed.extend(report.reachable.iter().map(link_to));
        }
        &failed - &passed
    }

    /// Checks that this node is ready. `quorum` is the result of [`NodeHealth::quorum_view`] for `view`.
    pub fn readiness(
        &mut self,
        view: &HealthView,
        quorum: &QuorumView,
        is_lone_founder: bool,
        now: Millis,
    ) -> Result<(), NotReady> {
        // A node that replays a long log passes through old versions too.
        let is_replaying = view.leader.is_some() && self.is_catching_up(now);
        if upgrade::is_required(&view.meta) && !is_replaying {
            return Err(NotReady::AwaitsUpgrade);
        }
        if view.leader.is_some() && self.own_backlog(now).is_some() {
            return Err(NotReady::CatchingUp);
        }

        let was_ready = self.own.was_ready;
        let is_caught_up = self.own.catch_up.is_caught_up();
        quorum.readiness(OwnState { id: view.me, is_caught_up, was_ready, is_lone_founder })?;

        // The leader may not have noticed yet that the voter which this learner replaces is gone.
        let uptime_ms = self.first_tick.map_or(0, |first| now.0.saturating_sub(first.at.0));
        let is_too_early = uptime_ms < max_silence_ms(view.beat_ms) + 2 * RENEW_EVERY_MS;
        if !was_ready && is_too_early && !view.voters.contains(&view.me) {
            return Err(NotReady::Starting);
        }

        self.own.was_ready = true;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quire_proto::store::{Heard, Meta};

    use super::*;

    /// A learner beside node 1, which leads.
    struct Learner {
        health: NodeHealth,
        view: HealthView,
        now: Millis,
    }

    impl Learner {
        fn new() -> Learner {
            let view = HealthView {
                me: NodeId(2),
                leader: Some(NodeId(1)),
                voters: [NodeId(1)].into(),
                members: [1, 2].map(|id| Member { id, ..Member::default() }).into(),
                meta: Meta {
                    heard: [1, 2].map(|node| Heard { node, ..Heard::default() }).into(),
                    ..Meta::default()
                },
                beat_ms: 100,
                ..HealthView::default()
            };
            Learner { health: NodeHealth::default(), view, now: Millis(0) }
        }

        /// Its readiness after some seconds of heartbeats with commit index 900, in which it applies claims or none.
        fn run(&mut self, seconds: u64, applied: u64, applies_claims: bool) -> Result<(), NotReady> {
            for _ in 0..seconds {
                self.now.0 += 1_000;
                self.view.meta.claim_renewed_at_ms += u64::from(applies_claims);
                self.health.tick(&self.view, self.now);
                self.health.handle_commit_index(900, applied, self.now);
            }

            let quorum = self.health.quorum_view(&self.view, vec![self.view.voters.clone()], self.now);
            self.health.readiness(&self.view, &quorum, false, self.now)
        }
    }

    #[test]
    fn node_that_replays_old_claims_is_not_ready_and_reports_its_backlog() {
        let mut learner = Learner::new();
        assert_eq!(learner.run(10, 100, true), Err(NotReady::CatchingUp));
        assert_eq!(learner.health.own_backlog(learner.now), Some(Backlog::Entries(800)));

        learner.health.set_snapshot_percent(Some(40), learner.now);
        assert_eq!(learner.run(30, 100, false), Err(NotReady::CatchingUp));
        assert_eq!(learner.health.own_backlog(learner.now), Some(Backlog::Snapshot(40)));
        assert_eq!(learner.health.own_report(learner.now).snapshot_percent, Some(40));
        assert!(learner.health.is_catching_up(learner.now));

        assert_eq!(learner.run(1, 900, true), Ok(()));
    }

    #[test]
    fn learner_is_ready_only_once_a_lost_voter_would_be_noticed_and_while_claims_arrive() {
        let mut learner = Learner::new();
        assert_eq!(learner.run(2, 900, true), Err(NotReady::Starting));
        assert_eq!(learner.run(8, 900, true), Ok(()));
        assert_eq!(learner.run(8, 900, false), Err(NotReady::NoQuorum));
    }
}
