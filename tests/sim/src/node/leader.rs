//! Simulated I/O for the node's own leader task.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::Context as _;
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver as _;
use quire_cluster::sim::propose_as_leader;
use quire_cluster::{ProposeError, RaftRole, RaftStatus, SettingsError};
use quire_coordinator::raft::deadlines::LEADER_COMMIT_TIMEOUT;
use quire_coordinator::raft::membership::MembershipChange;
use quire_coordinator::settings::Settings;
use quire_coordinator::store::tables::MemoryTables;
use quire_node::sim::{LeaderHost, MemberContact, run_leader};
use quire_proto::id::{Epoch, Millis, NodeId};
use quire_proto::store::command::Kind;
use quire_proto::store::{Member, Outcome};

use super::{SimNode, peer_of};
use crate::runtime::{monotonic, wall_clock_ms};

/// Runs the node's leader task, which works while this process leads.
pub async fn lead(node: Arc<SimNode>) {
    if let Err(error) = run_leader(&*node, &node.held_claim, node.link.subscribe()).await {
        node.checks.report_violation(format!("the leader task of node {} failed: {error:#}", node.setup.me));
    }
}

fn node_ids(ids: BTreeSet<u64>) -> BTreeSet<NodeId> {
    ids.into_iter().map(NodeId).collect()
}

impl LeaderHost for SimNode {
    type Tables = MemoryTables;

    fn read<T>(&self, read: impl FnOnce(&MemoryTables) -> T) -> T {
        self.setup.disk.inspect(|image| read(&image.tables))
    }

    fn me(&self) -> NodeId {
        NodeId(self.setup.me)
    }

    fn wall_time(&self) -> Millis {
        Millis(wall_clock_ms())
    }

    fn status(&self) -> RaftStatus {
        let status = self.raft_status();
        RaftStatus {
            role: if status.leads { RaftRole::Leader } else { RaftRole::Follower },
            term: status.term,
            last_log: self.raft.metrics().borrow_watched().last_log_index.unwrap_or(0),
            quorum: status.quorum,
            voters: node_ids(status.voters),
            learners: node_ids(status.learners),
            changing: status.changing,
            joint_target: status.joint_target.map(node_ids),
            ..RaftStatus::default()
        }
    }

    /// Never returns. The task notices each change at its next tick instead.
    async fn status_changed(&self, _seen: &RaftStatus) {
        std::future::pending().await
    }

    fn settings_in_force(&self) -> Result<Option<Arc<Settings>>, SettingsError> {
        let (index, settings) = self.settings();
        Ok((index > 0).then_some(settings))
    }

    fn feed(&self) -> &quire_node::sim::ChangeFeed {
        &self.feed
    }

    fn contacts(&self, members: &[Member]) -> BTreeMap<NodeId, MemberContact> {
        let ages = self.heard_ago();
        let lags = self.lag();
        let acked = self.acked();
        let wrong_clocks = self.timing.wrong_clocks(self.setup.me);

        let contact = |id: u64| MemberContact {
            silent_for: ages.get(&id).copied(),
            down_for: self.gone.borrow().get(&id).map(|since| monotonic().saturating_sub(*since)),
            dead_after: self.timing.absence_timeout(id),
            lag: lags.get(&id).copied(),
            acked: acked.get(&id).copied().unwrap_or(0),
            clock_off_ms: wrong_clocks.get(&NodeId(id)).copied().unwrap_or(0),
            ..MemberContact::default()
        };
        members.iter().map(|member| (NodeId(member.id), contact(member.id))).collect()
    }

    /// The simulated Web Admin does not report its time.
    fn web_admin_clock_off_ms(&self) -> i64 {
        0
    }

    fn commit_delay_ms(&self) -> u64 {
        self.timing.commit_delay_ms()
    }

    async fn commit(&self, command: Kind) -> Result<Outcome, ProposeError> {
        propose_as_leader(self, command, LEADER_COMMIT_TIMEOUT).await
    }

    fn prepare_for_voters(&self, added: Vec<NodeId>) -> bool {
        self.timing.prepare_for_voters(added)
    }

    async fn change_membership(&self, change: MembershipChange, members: &[Member]) -> anyhow::Result<()> {
        self.checks.count("changes of membership");
        self.checks.log(|| format!("node {} changes the membership: {change:?}", self.setup.me));

        match change {
            MembershipChange::AddLearner(id) => {
                let peer = members.iter().find(|member| member.id == id.0).and_then(peer_of);
                self.raft.add_learner(id.0, peer.context("no such member")?, false).await?;
            }
            MembershipChange::SetVoters(voters) => {
                let voters: BTreeSet<u64> = voters.into_iter().map(|id| id.0).collect();
                self.raft.change_membership(voters, true).await?;
            }
            MembershipChange::RemoveLearner(id) => {
                self.raft.change_membership(ChangeMembers::RemoveNodes([id.0].into()), false).await?;
            }
        }
        Ok(())
    }

    /// Simulated nodes have no keys or certificates.
    async fn advance_rotation(&self, _claim: Epoch, _alive: &BTreeSet<NodeId>) -> anyhow::Result<()> {
        Ok(())
    }
}
