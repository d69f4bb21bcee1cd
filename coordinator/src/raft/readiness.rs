//! Readiness, failure tolerance and `ok-to-stop`: when a node counts, and when one may go.
//!
//! Every node computes them from its own tables and Raft status.
//!
//! Invariant: a voter counts only if it is a member, is alive and has caught up. A voter that a newcomer has replaced in
//! the members table keeps its place in Raft's configuration, and counts as failed.

use std::collections::BTreeSet;
use std::fmt;

use quire_proto::id::NodeId;
use quire_proto::store::member::VotePreference;

use crate::raft::membership::{MemberView, MembershipView, VoterLinks, eventual_voters};

/// The voters and members, as one node knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QuorumView {
    /// The leader, if it has a quorum and this node gets the renewals of its claim.
    pub leader: Option<NodeId>,
    /// The members table. `since` is not used.
    pub members: Vec<MemberView>,
    /// The sets of voters of which each needs a majority: one, or during a change the old and then the new one.
    pub voter_sets: Vec<BTreeSet<NodeId>>,
    /// The direct links that are known to fail, as [`VoterLinks::key`].
    pub cut: BTreeSet<(NodeId, NodeId)>,
}

/// What only the node itself knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OwnState {
    pub id: NodeId,
    /// It has applied what the leader had committed a moment ago.
    pub is_caught_up: bool,
    /// This process has been ready before.
    pub was_ready: bool,
    /// It founded the cluster from a template with other peers, and none has joined yet.
    pub is_lone_founder: bool,
}

/// Why a node is not ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotReady {
    NoQuorum,
    /// The cluster's version is too old for any work (`upgrade::is_required`).
    AwaitsUpgrade,
    /// It is a learner that has only just started.
    Starting,
    CatchingUp,
    LoneFounder,
    /// It is about to become a voter.
    AwaitsVote,
    /// It is new, and another learner is about to replace a lost voter.
    AwaitsReplacement,
}

impl fmt::Display for NotReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            NotReady::NoQuorum => "no quorum",
            NotReady::AwaitsUpgrade => "waiting until all nodes run this release",
            NotReady::Starting => "starting",
            NotReady::CatchingUp => "catching up",
            NotReady::LoneFounder => "waiting for the other peers to join",
            NotReady::AwaitsVote => "waiting for its vote",
            NotReady::AwaitsReplacement => "waiting until an offline voter is replaced",
        })
    }
}

/// Why a node may not stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StopRefusal {
    NoQuorum,
    /// The voters are changing, so it is not certain yet which nodes are needed.
    VotersChanging,
    OnlyVoter,
    /// These other voters are offline or catching up, which leaves no majority.
    VotersMissing(Vec<NodeId>),
    /// The other voters reach a majority only through this node.
    OnlyRelay,
}

impl QuorumView {
    /// The number of voters that may fail now without the loss of the quorum. 0 without a quorum.
    pub fn failure_tolerance(&self) -> u32 {
        if self.leader.is_none() {
            return 0;
        }

        let tolerance_of = |voters: &BTreeSet<NodeId>| {
            let healthy = || voters.iter().copied().filter(|id| self.is_healthy(*id));
            let survives_each = healthy().all(|lost| self.can_elect_without(voters, lost));
            if survives_each { healthy().count().saturating_sub(majority(voters)) } else { 0 }
        };
        self.voter_sets.iter().map(tolerance_of).min().unwrap_or(0) as u32
    }

    /// Checks that the cluster keeps its quorum if `node` fails now, without a hand-over.
    pub fn ok_to_stop(&self, node: NodeId) -> Result<(), StopRefusal> {
        let voters = match self.voter_sets.as_slice() {
            _ if self.leader.is_none() => return Err(StopRefusal::NoQuorum),
            [voters] => voters,
            _ => return Err(StopRefusal::VotersChanging),
        };
        if voters.iter().eq([&node]) {
            let is_vote_moving = self.eventual_voters() != *voters;
            return Err(if is_vote_moving { StopRefusal::VotersChanging } else { StopRefusal::OnlyVoter });
        }

        let others = voters.iter().copied().filter(|id| *id != node);
        let (healthy, missing): (Vec<NodeId>, Vec<NodeId>) = others.partition(|id| self.is_healthy(*id));
        if healthy.len() < majority(voters) {
            return Err(StopRefusal::VotersMissing(missing));
        }
        if !self.can_elect_without(voters, node) {
            return Err(StopRefusal::OnlyRelay);
        }

        // The only vote moves in a change that needs both nodes.
        if self.eventual_voters().iter().eq([&node]) {
            return Err(StopRefusal::VotersChanging);
        }
        Ok(())
    }

    /// Checks that a node is ready: automation that replaces the nodes in turn may then go on to the next.
    pub fn readiness(&self, own: OwnState) -> Result<(), NotReady> {
        let Some(voters) = self.voter_sets.first().filter(|_| self.leader.is_some()) else {
            return Err(NotReady::NoQuorum);
        };
        let Some(member) = self.member(own.id).filter(|_| own.is_caught_up && self.is_healthy(own.id)) else {
            return Err(NotReady::CatchingUp);
        };
        if own.is_lone_founder {
            return Err(NotReady::LoneFounder);
        }
        if voters.contains(&own.id) {
            return Ok(());
        }

        let eventual = self.eventual_voters();
        if self.voter_sets.iter().chain([&eventual]).any(|voters| voters.contains(&own.id)) {
            return Err(NotReady::AwaitsVote);
        }

        // The lost voter may be the machine that this one replaces, although the vote goes to another learner.
        let is_replacement_due = voters.iter().any(|id| !self.is_alive(*id)) && !eventual.is_subset(voters);
        if is_replacement_due && !own.was_ready && member.vote != VotePreference::Never {
            return Err(NotReady::AwaitsReplacement);
        }
        Ok(())
    }

    fn member(&self, id: NodeId) -> Option<&MemberView> {
        self.members.iter().find(|member| member.id == id)
    }

    fn is_alive(&self, id: NodeId) -> bool {
        self.member(id).is_some_and(|member| member.alive)
    }

    fn is_healthy(&self, id: NodeId) -> bool {
        self.member(id).is_some_and(|member| member.alive && member.caught_up)
    }

    /// Whether, without `lost`, some voter reaches a majority, directly or through one relay.
    fn can_elect_without(&self, voters: &BTreeSet<NodeId>, lost: NodeId) -> bool {
        let is_direct = |from: NodeId, to: NodeId| !self.cut.contains(&VoterLinks::key(from, to));
        let relays = || self.members.iter().filter(|member| member.alive && member.id != lost);
        let reaches = |from: NodeId, to: NodeId| {
            is_direct(from, to) || relays().any(|via| is_direct(from, via.id) && is_direct(via.id, to))
        };

        let remaining = || voters.iter().copied().filter(|id| *id != lost && self.is_healthy(*id));
        remaining().any(|from| remaining().filter(|to| reaches(from, *to)).count() >= majority(voters))
    }

    fn eventual_voters(&self) -> BTreeSet<NodeId> {
        eventual_voters(MembershipView {
            leader: self.leader.unwrap_or_default(),
            next_leader: self.leader,
            members: self.members.clone(),
            voters: self.voter_sets.last().cloned().unwrap_or_default(),
            links: VoterLinks { cut: self.cut.clone(), ..VoterLinks::default() },
            ..MembershipView::default()
        })
    }
}

fn majority(voters: &BTreeSet<NodeId>) -> usize {
    voters.len() / 2 + 1
}

#[cfg(test)]
mod tests;
