//! This node's Raft status (role, leader, quorum and membership), published through a watch channel.
//!
//! The status does not authorize the leader's duties: openraft keeps the role `Leader` when it is cut off.
//! Those duties need a committed claim.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{RaftMetrics, ServerState};
use quire_coordinator::raft::timing::TuningView;
use quire_proto::id::NodeId;
use tokio::sync::watch;

use super::timing::RaftTiming;
use super::{Raft, TypeConfig};
use crate::clock;
use crate::rpc::liveness_client::DownNodes;
use crate::rpc::server::LeaderContact;
use crate::storage::change_feed::ChangeFeed;

/// A node's role in Raft.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RaftRole {
    /// This node believes that it leads.
    Leader,
    Follower,
    /// Receives the log without a vote.
    #[default]
    Learner,
    Candidate,
}

/// This node's view of the cluster at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftStatus {
    pub role: RaftRole,
    /// The leader, as far as this node knows.
    pub leader: Option<NodeId>,
    pub term: u64,
    /// Index of the last log entry here.
    pub last_log: u64,
    /// Index of the last entry in the tables here.
    pub applied: u64,
    /// On the leader: a majority has acknowledged it recently. On other nodes: the leader has sent a message recently, and
    /// has a quorum itself.
    pub quorum: bool,
    /// The voters. During a membership change, both the old and the new ones.
    pub voters: BTreeSet<NodeId>,
    /// The voters after the last finished membership change. Operators are shown these, because new voters cannot
    /// replace a lost majority of the old ones until the change is finished.
    pub settled_voters: BTreeSet<NodeId>,
    /// The sets of voters of which each needs a majority: one, or during a change the old and then the new one.
    pub voter_sets: Vec<BTreeSet<NodeId>>,
    pub learners: BTreeSet<NodeId>,
    /// A membership change is under way.
    pub changing: bool,
    /// The target voters of a membership change whose joint configuration is committed but which is not
    /// finished.
    pub joint_target: Option<BTreeSet<NodeId>>,
    /// Nodes whose process is known to be down: their address refuses connections, or they announced their
    /// shutdown. For a moment, also a leader that answers nothing.
    pub down_nodes: BTreeSet<NodeId>,
    /// Why this node must stop, if it must. Usually its Raft has stopped for good.
    pub failed: Option<String>,
}

impl RaftStatus {
    /// The term in which this node leads with a quorum.
    pub fn leading_term(&self) -> Option<u64> {
        (self.role == RaftRole::Leader && self.quorum).then_some(self.term)
    }

    /// What the heartbeat interval of node `me` depends on.
    pub fn tuning_view(&self, me: NodeId, beat_ms: u64) -> TuningView {
        TuningView {
            me,
            voters: self.voters.clone(),
            learners: self.learners.clone(),
            is_leader: self.role == RaftRole::Leader,
            has_quorum: self.quorum,
            beat_ms,
        }
    }

    /// The voters if this node leads with a quorum, or else an empty list.
    pub(crate) fn voters_if_leading(&self) -> Vec<u64> {
        if self.leading_term().is_none() {
            return Vec::new();
        }
        self.voters.iter().map(|id| id.0).collect()
    }

    /// Whether the two are equal apart from the log indexes, which change with every entry.
    fn eq_ignoring_progress(&self, other: &RaftStatus) -> bool {
        let RaftStatus {
            role,
            leader,
            term,
            last_log: _,
            applied: _,
            quorum,
            voters,
            settled_voters,
            voter_sets,
            learners,
            changing,
            joint_target,
            down_nodes,
            failed,
        } = self;

        *role == other.role
            && *leader == other.leader
            && *term == other.term
            && *quorum == other.quorum
            && *voters == other.voters
            && *settled_voters == other.settled_voters
            && *voter_sets == other.voter_sets
            && *learners == other.learners
            && *changing == other.changing
            && *joint_target == other.joint_target
            && *down_nodes == other.down_nodes
            && *failed == other.failed
    }

    /// Waits until the status differs from this one in more than the log indexes.
    ///
    /// # Errors
    /// When the cluster's runtime has ended.
    pub async fn wait_for_change(
        &self,
        receiver: &mut watch::Receiver<RaftStatus>,
    ) -> Result<(), watch::error::RecvError> {
        receiver.wait_for(|status| !status.eq_ignoring_progress(self)).await.map(drop)
    }
}

/// Why this node must stop. The change feed's error comes first, because Raft may not have noticed it.
fn failure_reason(metrics: &RaftMetrics<TypeConfig>, feed: &ChangeFeed) -> Option<String> {
    let stopped = || metrics.running_state.as_ref().err().map(ToString::to_string);
    feed.fatal_error().map(str::to_owned).or_else(stopped)
}

/// The voters of the committed configuration; of a joint one, the old voters.
fn settled_voters(metrics: &RaftMetrics<TypeConfig>) -> BTreeSet<NodeId> {
    let committed = metrics.committed_membership_config.membership().get_joint_config();
    committed.first().into_iter().flatten().copied().map(NodeId).collect()
}

/// The sets of the committed configuration and of the latest one, each once.
fn voter_sets(metrics: &RaftMetrics<TypeConfig>) -> Vec<BTreeSet<NodeId>> {
    let committed = metrics.committed_membership_config.membership().get_joint_config();
    let latest = metrics.membership_config.membership().get_joint_config();

    let mut sets: Vec<BTreeSet<NodeId>> = Vec::new();
    for ids in committed.iter().chain(latest) {
        let set = ids.iter().copied().map(NodeId).collect();
        if !sets.contains(&set) {
            sets.push(set);
        }
    }
    sets
}

fn compute_status(
    metrics: &RaftMetrics<TypeConfig>,
    leader_contact: &LeaderContact,
    feed: &ChangeFeed,
    down_nodes: &DownNodes,
    silence_timeout: Duration,
) -> RaftStatus {
    let membership = metrics.membership_config.membership();
    let role = match metrics.state {
        ServerState::Leader => RaftRole::Leader,
        ServerState::Follower => RaftRole::Follower,
        ServerState::Candidate => RaftRole::Candidate,
        ServerState::Learner | ServerState::Shutdown => RaftRole::Learner,
    };
    let voters: BTreeSet<NodeId> = membership.voter_ids().map(NodeId).collect();
    let failed = failure_reason(metrics, feed);

    let is_sole_voter = voters.len() == 1 && voters.contains(&NodeId(metrics.id));
    let has_recent_contact = match role {
        RaftRole::Leader => {
            is_sole_voter
                || metrics.last_quorum_acked.as_ref().is_some_and(|at| at.real_elapsed() < silence_timeout)
        }
        RaftRole::Follower | RaftRole::Learner => {
            metrics.current_leader.is_some()
                && !leader_contact.lacks_quorum()
                && leader_contact.silence().is_some_and(|(_, silence)| silence < silence_timeout)
        }
        RaftRole::Candidate => false,
    };
    let quorum = failed.is_none() && has_recent_contact;

    let joint = membership.get_joint_config();
    let is_committed = metrics.membership_config == metrics.committed_membership_config;
    RaftStatus {
        role,
        leader: metrics.current_leader.map(NodeId),
        term: metrics.current_term,
        last_log: metrics.last_log_index.unwrap_or(0),
        applied: metrics.last_applied.map_or(0, |id| id.index),
        quorum,
        voters,
        settled_voters: settled_voters(metrics),
        voter_sets: voter_sets(metrics),
        learners: membership.non_write_voter_ids().map(NodeId).collect(),
        changing: joint.len() > 1 || !is_committed,
        joint_target: (joint.len() > 1 && is_committed)
            .then(|| joint.last().into_iter().flatten().copied().map(NodeId).collect()),
        down_nodes: down_nodes.keys().copied().collect(),
        failed,
    }
}

/// Keeps the watched status current, until Raft or the sender of `down_nodes` is dropped.
pub(crate) async fn publish_status(
    raft: Raft,
    leader_contact: LeaderContact,
    feed: ChangeFeed,
    mut down_nodes: watch::Receiver<DownNodes>,
    timing: RaftTiming,
    sender: watch::Sender<RaftStatus>,
) {
    let mut metrics = raft.metrics();
    drop(raft);

    loop {
        // Twice the longest election.
        let silence_timeout = timing.silence_timeout();
        let current = compute_status(
            &metrics.borrow_watched(),
            &leader_contact,
            &feed,
            &down_nodes.borrow_and_update(),
            silence_timeout,
        );
        sender.send_if_modified(|published| {
            let changed = *published != current;
            *published = current;
            changed
        });

        // Silence ends the quorum without any event, so the loop also polls.
        tokio::select! {
            changed = metrics.changed() => if changed.is_err() { return },
            changed = down_nodes.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(silence_timeout / 8) => {}
        }
    }
}

/// Time since each peer last acknowledged or, for the former leader, last sent a message. Empty unless this
/// node leads.
pub(crate) fn contact_ages(raft: &Raft, leader_contact: &LeaderContact) -> BTreeMap<NodeId, Duration> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let Some(heartbeats) = &metrics.heartbeat else { return BTreeMap::new() };
    let last_leader_message = leader_contact.last_time_and_sender();

    let peers = heartbeats.iter().filter(|(id, _)| **id != metrics.id);
    let ages = peers.filter_map(|(id, acked_at)| {
        let since_ack = acked_at.as_ref().map(|at| at.real_elapsed());
        let since_message = last_leader_message
            .filter(|(_, sender)| sender == id)
            .map(|(at, _)| clock::monotonic().saturating_duration_since(at));
        Some((NodeId(*id), since_ack.into_iter().chain(since_message).min()?))
    });
    ages.collect()
}

/// The last committed entry that each node acknowledged; empty unless this node leads. This node is included, because
/// it is part of the majority that commits.
pub(crate) fn acked(raft: &Raft) -> BTreeMap<NodeId, u64> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let Some(replication) = &metrics.replication else { return BTreeMap::new() };
    let committed = metrics.last_applied.map_or(0, |id| id.index);

    // The leader's own entry, like the others, says what is on disk.
    replication
        .iter()
        .map(|(id, matched)| (NodeId(*id), matched.map_or(0, |id| id.index).min(committed)))
        .collect()
}

/// How many log entries each peer lacks; empty unless this node leads.
pub(crate) fn lag(raft: &Raft) -> BTreeMap<NodeId, u64> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let Some(replication) = &metrics.replication else { return BTreeMap::new() };
    let last_index = metrics.last_log_index.unwrap_or(0);

    let peers = replication.iter().filter(|(id, _)| **id != metrics.id);
    peers
        .map(|(id, matched)| (NodeId(*id), last_index.saturating_sub(matched.map_or(0, |id| id.index))))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use openraft::errors::Fatal;

    use super::*;
    use crate::raft::{Membership, StoredMembership};

    #[test]
    fn new_raft_voters_count_only_once_the_final_configuration_is_committed() {
        let stored = |configs: &[&[u64]]| {
            let configs = configs.iter().map(|ids| ids.iter().copied().collect()).collect();
            Arc::new(StoredMembership::new(None, Membership::new_with_defaults(configs, [1, 2, 3])))
        };
        let old = stored(&[&[1]]);
        let joint = stored(&[&[1], &[1, 2, 3]]);
        let new = stored(&[&[1, 2, 3]]);
        let mut metrics = RaftMetrics::<TypeConfig>::new_initial(1);
        assert!(settled_voters(&metrics).is_empty());

        for (committed, latest, voters) in
            [(&old, &joint, 1), (&joint, &joint, 1), (&joint, &new, 1), (&new, &new, 3)]
        {
            metrics.committed_membership_config = Arc::clone(committed);
            metrics.membership_config = Arc::clone(latest);
            assert_eq!(settled_voters(&metrics), (1..=voters).map(NodeId).collect(), "{committed:?}");
            assert_eq!(voter_sets(&metrics).len(), if voters == 1 { 2 } else { 1 });
        }
    }

    #[test]
    fn node_failure_reason_is_the_first_recorded_fatal_error_rather_than_rafts_own() {
        let feed = ChangeFeed::new();
        let mut metrics = RaftMetrics::<TypeConfig>::new_initial(1);
        assert_eq!(failure_reason(&metrics, &feed), None);

        metrics.running_state = Err(Fatal::Stopped);
        assert_eq!(failure_reason(&metrics, &feed).as_deref(), Some("raft stopped"));

        feed.set_fatal_error(&"Corruption: bad block in 000007.sst");
        feed.set_fatal_error(&"a later error");
        assert_eq!(failure_reason(&metrics, &feed).as_deref(), Some("Corruption: bad block in 000007.sst"));
    }
}
