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

/// Raft's view of this process and its peers.
#[derive(Clone, Debug)]
pub struct SimRaftStatus {
    /// This process leads, as far as it knows.
    pub leads: bool,
    pub term: u64,
    /// A majority has recently acknowledged this leader, or this follower has recently heard from the leader.
    pub quorum: bool,
    pub voters: BTreeSet<u64>,
    pub learners: BTreeSet<u64>,
    /// A membership change is under way.
    pub changing: bool,
    /// The new voters, while the joint configuration is committed and the final one is not yet proposed.
    pub joint_target: Option<BTreeSet<u64>>,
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

        let is_sole_voter = voters.len() == 1 && voters.contains(&self.setup.me);
        let has_recent_ack =
            metrics.last_quorum_acked.as_ref().is_some_and(|at| at.ago() < silence_timeout());
        let has_heard_leader = self.silence_of_leader().is_some_and(|(_, silent)| silent < silence_timeout());
        let quorum = match metrics.state {
            ServerState::Leader => is_sole_voter || has_recent_ack,
            ServerState::Follower | ServerState::Learner => {
                metrics.current_leader.is_some() && has_heard_leader
            }
            ServerState::Candidate | ServerState::Shutdown => false,
        };

        let configs = membership.get_joint_config();
        let is_committed = metrics.membership_config == metrics.committed_membership_config;
        let changing = configs.len() > 1 || !is_committed;
        let joint_target = if configs.len() > 1 && is_committed { configs.last().cloned() } else { None };

        let learners = membership.non_write_voter_ids().collect();
        SimRaftStatus { leads, term: metrics.current_term, quorum, voters, learners, changing, joint_target }
    }

    /// The committed voters; during a joint configuration, the old ones.
    pub(super) fn settled_voters(&self) -> BTreeSet<NodeId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let configs = metrics.committed_membership_config.membership().get_joint_config();
        configs.iter().take(1).flatten().copied().map(NodeId).collect()
    }

    /// On the leader, how long ago each peer last acknowledged a message, or sent one as the former leader.
    pub(super) fn heard_ago(&self) -> BTreeMap<u64, Duration> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let Some(heartbeats) = &metrics.heartbeat else { return BTreeMap::new() };

        let leader_contact = self.last_leader_contact();
        let peers = heartbeats.iter().filter(|(id, _)| **id != self.setup.me);
        peers
            .filter_map(|(id, acked_at)| {
                let acked_ago = acked_at.as_ref().map(|at| at.ago());
                let contact = leader_contact.filter(|contact| contact.leader == *id);
                let led_ago = contact.map(|contact| monotonic().saturating_sub(contact.at));
                Some((*id, acked_ago.into_iter().chain(led_ago).min()?))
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
        replication
            .iter()
            .map(|(id, matched)| (*id, matched.map_or(0, |id| id.index).min(committed)))
            .collect()
    }

    /// On the leader, the number of entries that each peer lacks.
    pub(super) fn lag(&self) -> BTreeMap<u64, u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let Some(replication) = &metrics.replication else { return BTreeMap::new() };

        let last = metrics.last_log_index.unwrap_or(0);
        let peers = replication.iter().filter(|(id, _)| **id != self.setup.me);
        peers.map(|(id, matched)| (*id, last.saturating_sub(matched.map_or(0, |id| id.index)))).collect()
    }

    /// The meta row of this node's tables.
    pub fn meta(&self) -> Meta {
        self.setup.disk.inspect(|image| rows::meta(&image.tables)).unwrap_or_default()
    }
}
