//! This node's readiness, the cluster's failure tolerance, and the check behind `quire ok-to-stop`.

use std::time::Duration;

use quire_coordinator::health::HealthView;
use quire_coordinator::raft::catch_up::Backlog;
use quire_coordinator::raft::deadlines::COMMIT_TIMEOUT;
use quire_coordinator::raft::readiness::{NotReady, QuorumView, StopRefusal};
use quire_coordinator::store::rows;
use quire_proto::id::NodeId;
use quire_proto::store::command::Kind;
use quire_proto::store::{Member, Meta, UpdateMember};
use tokio::time::{Instant, sleep};

use super::NodeHost;
use super::task::HealthHost as _;
use crate::{Cluster, clock};

/// How long the voters get to acknowledge an entry, and a change of the voters to finish.
const CONFIRMATION_TIMEOUT: Duration = COMMIT_TIMEOUT;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Cluster {
    fn quorum_view(&self) -> (HealthView, QuorumView) {
        let view = NodeHost { cluster: self, claim: None }.view();
        let voter_sets = self.watch_status().borrow().voter_sets.clone();
        let quorum = self.health().quorum_view(&view, voter_sets, clock::monotonic_millis());
        (view, quorum)
    }

    /// The number of voters that may fail now. 0 unless this node is up to date.
    pub fn failure_tolerance(&self) -> u32 {
        self.quorum_view().1.failure_tolerance()
    }

    /// Checks that this node has caught up, has a fresh claim, and has its vote if one is due to it.
    pub fn readiness(&self) -> Result<(), NotReady> {
        let is_lone_founder = self.is_lone_founder();
        let (view, quorum) = self.quorum_view();
        self.health().readiness(&view, &quorum, is_lone_founder, clock::monotonic_millis())
    }

    /// What a live member has yet to receive, if it is behind.
    pub fn backlog_of(&self, member: &Member, meta: &Meta) -> Option<Backlog> {
        if !self.watch_status().borrow().quorum {
            return None;
        }

        let health = self.health();
        match health.own_backlog(clock::monotonic_millis()) {
            // What its tables say about the others is out of date.
            Some(own) => (member.id == self.me().id.0).then_some(own),
            None => Backlog::of(rows::node_liveness(meta, member.id)?),
        }
    }

    /// Checks that the cluster keeps its quorum without `node`.
    ///
    /// The latest claim may still list a voter that has just failed. So this commits an entry that changes nothing, and
    /// counts only the nodes that acknowledge it.
    pub async fn check_stop(&self, node: NodeId) -> Result<(), StopRefusal> {
        self.quorum_view().1.ok_to_stop(node)?;

        let barrier = UpdateMember { id: self.me().id.0, ..UpdateMember::default() };
        let outcome = self.propose(Kind::UpdateMember(barrier), COMMIT_TIMEOUT).await;
        self.check_stop_after(node, outcome.map_err(|_| StopRefusal::NoQuorum)?.index).await
    }

    /// Like [`Cluster::check_stop`], for a caller that has just committed the entry at `index`.
    pub async fn check_stop_after(&self, node: NodeId, index: u64) -> Result<(), StopRefusal> {
        let deadline = Instant::now() + CONFIRMATION_TIMEOUT;
        loop {
            let (view, mut quorum) = self.quorum_view();
            if let Err(refusal @ (StopRefusal::OnlyVoter | StopRefusal::VotersMissing(_))) =
                quorum.ok_to_stop(node)
            {
                return Err(refusal);
            }

            for member in &mut quorum.members {
                member.alive &=
                    rows::node_liveness(&view.meta, member.id.0).is_some_and(|it| it.acked >= index);
            }
            let is_claim_later = view.meta.heard.iter().any(|heard| heard.acked >= index);
            let verdict = if is_claim_later { quorum.ok_to_stop(node) } else { Err(StopRefusal::NoQuorum) };
            if verdict.is_ok() || Instant::now() >= deadline {
                return verdict;
            }

            sleep(POLL_INTERVAL).await;
        }
    }
}
