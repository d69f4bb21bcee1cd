//! Raft's status in one simulated process; mirrors the node's `cluster::raft::status`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;
use quire_coordinator::store::rows;
use quire_proto::id::NodeId;
use quire_proto::store::Meta;

use super::SimNode;
use super::timing::silence_timeout;
use crate::runtime::monotonic;

/// Raft's view of this process and its peers; mirrors the node's `cluster::raft::status`.
#[derive(Clone, Debug)]
pub struct SimRaftStatus {
    /// Leads, as far as it knows.
    pub leads: bool,
    /// Raft's term.
    pub term: u64,
    /// A majority acknowledged it lately, or the leader spoke lately.
    pub quorum: bool,
    /// Who votes.
    pub voters: BTreeSet<u64>,
    /// Who does not.
    pub learners: BTreeSet<u64>,
    /// A change is under way.
    pub changing: bool,
    /// The voters that a change leads to of which the first half alone is committed.
    pub halfway: Option<BTreeSet<u64>>,
}

impl SimNode {
    /// This process's role, term, quorum and membership.
    #[must_use]
    pub fn raft_status(&self) -> SimRaftStatus {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let leads = metrics.state == ServerState::Leader;
        let alone = voters.len() == 1 && voters.contains(&self.setup.me);
        let acknowledged = metrics.last_quorum_acked.as_ref().is_some_and(|at| at.ago() < silence_timeout());
        let heard = self.silence_of_leader().is_some_and(|(_, silent)| silent < silence_timeout());
        let quorum = match metrics.state {
            ServerState::Leader => alone || acknowledged,
            ServerState::Follower | ServerState::Learner => metrics.current_leader.is_some() && heard,
            ServerState::Candidate | ServerState::Shutdown => false,
        };
        let joint = membership.get_joint_config();
        let agreed = metrics.membership_config == metrics.committed_membership_config;
        let changing = joint.len() > 1 || !agreed;
        let halfway = joint.last().filter(|_| joint.len() > 1 && agreed).cloned();
        let learners = membership.non_write_voter_ids().collect();
        SimRaftStatus { leads, term: metrics.current_term, quorum, voters, learners, changing, halfway }
    }

    pub(super) fn settled_voters(&self) -> BTreeSet<NodeId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics
            .committed_membership_config
            .membership()
            .get_joint_config()
            .iter()
            .take(1)
            .flatten()
            .copied()
            .map(NodeId)
            .collect()
    }

    pub(super) fn heard_ago(&self) -> BTreeMap<u64, Duration> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let Some(beats) = &metrics.heartbeat else { return BTreeMap::new() };
        let spoke = self.last_leader_contact();
        let peers = beats.iter().filter(|(id, _)| **id != self.setup.me);
        peers
            .filter_map(|(id, at)| {
                let acknowledged = at.as_ref().map(|at| at.ago());
                let spoke = spoke.filter(|(_, by)| by == id).map(|(at, _)| monotonic().saturating_sub(at));
                Some((*id, acknowledged.into_iter().chain(spoke).min()?))
            })
            .collect()
    }

    /// The last committed entry that each node acknowledged, this one included.
    #[must_use]
    pub fn acked(&self) -> BTreeMap<u64, u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let Some(replication) = &metrics.replication else { return BTreeMap::new() };
        let committed = metrics.last_applied.map_or(0, |id| id.index);
        replication.iter().map(|(id, at)| (*id, at.map_or(0, |id| id.index).min(committed))).collect()
    }

    pub(super) fn lag(&self) -> BTreeMap<u64, u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let Some(replication) = &metrics.replication else { return BTreeMap::new() };
        let last = metrics.last_log_index.unwrap_or(0);
        let peers = replication.iter().filter(|(id, _)| **id != self.setup.me);
        peers.map(|(id, at)| (*id, last.saturating_sub(at.map_or(0, |id| id.index)))).collect()
    }

    /// Its meta row.
    pub fn meta(&self) -> Meta {
        self.setup.disk.inspect(|image| rows::meta(&image.tables)).unwrap_or_default()
    }
}
