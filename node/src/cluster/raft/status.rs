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
use crate::cluster::rpc::liveness_client::DownNodes;
use crate::cluster::rpc::server::LeaderContact;
use crate::cluster::storage::change_feed::ChangeFeed;

/// A node's role in Raft.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RaftRole {
    /// Leads, as far as it knows.
    Leader,
    /// Votes and follows.
    Follower,
    /// Receives the log without a vote.
    #[default]
    Learner,
    /// Asks for votes.
    Candidate,
}

/// This node's view of the cluster at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftStatus {
    /// This node's part.
    pub role: RaftRole,
    /// Who leads, as far as this node knows.
    pub leader: Option<NodeId>,
    /// Raft's term.
    pub term: u64,
    /// Index of the last log entry here.
    pub last_log: u64,
    /// Index of the last entry in the tables here.
    pub applied: u64,
    /// A leader: a majority acknowledged it lately. Others: the leader spoke to this node lately.
    pub quorum: bool,
    /// Who votes; while the membership changes, the old and the new voters.
    pub voters: BTreeSet<NodeId>,
    /// The voters after the last finished membership change. Operators are shown these, because new voters cannot
    /// replace a lost majority of the old ones until the change is finished.
    pub settled_voters: BTreeSet<NodeId>,
    /// Who receives the log without a vote.
    pub learners: BTreeSet<NodeId>,
    /// A membership change is under way.
    pub changing: bool,
    /// The target voters of a membership change whose joint configuration is committed but which is not
    /// finished.
    pub joint_target: Option<BTreeSet<NodeId>>,
    /// Nodes whose process is known to be down: their address refuses connections, or they announced their
    /// shutdown. For a moment, also a leader that answers nothing.
    pub down_nodes: BTreeSet<NodeId>,
    /// Why this node cannot go on, if so: mostly because its Raft has stopped for good.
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

    /// Who votes, where this node leads them with a quorum; else nobody.
    pub(crate) fn voters_if_leading(&self) -> Vec<u64> {
        let leads = self.role == RaftRole::Leader && self.quorum;
        self.voters.iter().filter(|_| leads).map(|id| id.0).collect()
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
            learners,
            changing,
            joint_target: halfway,
            down_nodes: gone,
            failed,
        } = self;
        (role, leader, term, quorum) == (&other.role, &other.leader, &other.term, &other.quorum)
            && (voters, learners, changing) == (&other.voters, &other.learners, &other.changing)
            && *settled_voters == other.settled_voters
            && (halfway, gone, failed) == (&other.joint_target, &other.down_nodes, &other.failed)
    }

    /// Waits until the status differs from this one in more than the log indexes.
    ///
    /// # Errors
    /// When the cluster's runtime has ended.
    pub async fn wait_for_change(
        &self,
        now: &mut watch::Receiver<RaftStatus>,
    ) -> Result<(), watch::error::RecvError> {
        now.wait_for(|now| !now.eq_ignoring_progress(self)).await.map(drop)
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

fn compute_status(
    metrics: &RaftMetrics<TypeConfig>,
    (last_word, feed): (&LeaderContact, &ChangeFeed),
    gone: &DownNodes,
    lately: Duration,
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
    let alone = voters.len() == 1 && voters.contains(&NodeId(metrics.id));
    let joint = membership.get_joint_config();
    let agreed = metrics.membership_config == metrics.committed_membership_config;
    let acknowledged = metrics.last_quorum_acked.as_ref().is_some_and(|at| at.real_elapsed() < lately);
    let quorum = failed.is_none()
        && match role {
            RaftRole::Leader => alone || acknowledged,
            RaftRole::Follower | RaftRole::Learner => {
                metrics.current_leader.is_some()
                    && last_word.silence().is_some_and(|(_, silent)| silent < lately)
            }
            RaftRole::Candidate => false,
        };
    RaftStatus {
        role,
        leader: metrics.current_leader.map(NodeId),
        term: metrics.current_term,
        last_log: metrics.last_log_index.unwrap_or(0),
        applied: metrics.last_applied.map_or(0, |id| id.index),
        quorum,
        voters,
        settled_voters: settled_voters(metrics),
        learners: membership.non_write_voter_ids().map(NodeId).collect(),
        changing: joint.len() > 1 || !agreed,
        joint_target: (joint.len() > 1 && agreed)
            .then(|| joint.last().into_iter().flatten().copied().map(NodeId).collect()),
        down_nodes: gone.keys().copied().collect(),
        failed,
    }
}

/// Keeps the watched status current, until Raft or the sender of `gone` is dropped.
pub(crate) async fn publish_status(
    raft: Raft,
    (last_word, feed): (LeaderContact, ChangeFeed),
    mut gone: watch::Receiver<DownNodes>,
    timing: RaftTiming,
    to: watch::Sender<RaftStatus>,
) {
    let mut metrics = raft.metrics();
    drop(raft);
    // Silence changes the quorum without any event, so it is looked for.
    loop {
        // Twice the longest election.
        let lately = timing.silence_timeout();
        let heard = (&last_word, &feed);
        let now = compute_status(&metrics.borrow_watched(), heard, &gone.borrow_and_update(), lately);
        to.send_if_modified(|before| {
            let changed = *before != now;
            *before = now;
            changed
        });
        tokio::select! {
            changed = metrics.changed() => if changed.is_err() { return },
            changed = gone.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(lately / 8) => {}
        }
    }
}

/// Time since each peer last acknowledged or, for the former leader, last sent a message. Empty unless this
/// node leads.
pub(crate) fn contact_ages(raft: &Raft, last_word: &LeaderContact) -> BTreeMap<NodeId, Duration> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let Some(beats) = &metrics.heartbeat else { return BTreeMap::new() };
    let spoke = last_word.last_time_and_sender();
    let peers = beats.iter().filter(|(id, _)| **id != metrics.id);
    let heard = peers.filter_map(|(id, at)| {
        let acknowledged = at.as_ref().map(|at| at.real_elapsed());
        let spoke = spoke.filter(|(_, by)| by == id);
        let spoke = spoke.map(|(at, _)| clock::monotonic().saturating_duration_since(at));
        Some((NodeId(*id), acknowledged.into_iter().chain(spoke).min()?))
    });
    heard.collect()
}

/// The last committed entry that each node acknowledged, this one included, for it counts among the majority that
/// committed it; empty unless this node leads.
pub(crate) fn acked(raft: &Raft) -> BTreeMap<NodeId, u64> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let Some(replication) = &metrics.replication else { return BTreeMap::new() };
    let committed = metrics.last_applied.map_or(0, |id| id.index);
    // Of itself it knows what is on its disk, as of the others.
    let nodes = replication.iter();
    nodes.map(|(id, at)| (NodeId(*id), at.map_or(0, |id| id.index).min(committed))).collect()
}

/// How many log entries each peer lacks; empty unless this node leads.
pub(crate) fn lag(raft: &Raft) -> BTreeMap<NodeId, u64> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let Some(replication) = &metrics.replication else { return BTreeMap::new() };
    let last = metrics.last_log_index.unwrap_or(0);
    let behind = |at: Option<u64>| last.saturating_sub(at.unwrap_or(0));
    let peers = replication.iter().filter(|(id, _)| **id != metrics.id);
    peers.map(|(id, at)| (NodeId(*id), behind(at.map(|id| id.index)))).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use openraft::errors::Fatal;

    use super::*;
    use crate::cluster::raft::{Membership, StoredMembership};

    #[test]
    fn new_voters_are_settled_once_the_final_configuration_is_committed() {
        let stored = |configs: &[&[u64]]| {
            let configs = configs.iter().map(|ids| ids.iter().copied().collect()).collect();
            Arc::new(StoredMembership::new(None, Membership::new_with_defaults(configs, [1, 2, 3])))
        };
        let (old, joint, new) = (stored(&[&[1]]), stored(&[&[1], &[1, 2, 3]]), stored(&[&[1, 2, 3]]));
        let mut metrics = RaftMetrics::<TypeConfig>::new_initial(1);
        assert!(settled_voters(&metrics).is_empty());
        for (committed, latest, voters) in
            [(&old, &joint, 1), (&joint, &joint, 1), (&joint, &new, 1), (&new, &new, 3)]
        {
            metrics.committed_membership_config = Arc::clone(committed);
            metrics.membership_config = Arc::clone(latest);
            assert_eq!(settled_voters(&metrics), (1..=voters).map(NodeId).collect(), "{committed:?}");
        }
    }

    #[test]
    fn a_node_failed_for_what_ended_first() {
        let (feed, mut metrics) = (ChangeFeed::new(), RaftMetrics::<TypeConfig>::new_initial(1));
        assert_eq!(failure_reason(&metrics, &feed), None);
        metrics.running_state = Err(Fatal::Stopped);
        assert_eq!(failure_reason(&metrics, &feed).as_deref(), Some("raft stopped"));
        feed.set_fatal_error(&"Corruption: bad block in 000007.sst");
        feed.set_fatal_error(&"what came of it");
        assert_eq!(failure_reason(&metrics, &feed).as_deref(), Some("Corruption: bad block in 000007.sst"));
    }
}
