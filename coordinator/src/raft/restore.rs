//! The decision of a node with `--peers` after so many voters were restored from backups that no quorum can form.
//!
//! A node has *withdrawn* once its data directory is refused for good. Its history no longer changes, and it shows that in
//! its greetings. The node with the newest data recovers the cluster, and the others join it on the usual proof.
//!
//! Invariant: a node continues alone only if every other voter answers and has withdrawn, and it has everything that the
//! answering nodes have applied. So no quorum exists beside it, and no voter's data is lost.
//!
//! Invariant: at most one node continues. A voter that has not withdrawn stops all others. Any other candidate needs the
//! answers of all members and listed peers, so two such candidates see each other.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt;

use quire_proto::cluster::{GreetingNode, HistorySummary};
use quire_proto::store::Member;

use super::history::{HistoryOrder, compare};

/// The start of every [`RestoreStep`]'s text.
pub const RESTORE_CAUSE: &str = "machines were restored from backups or snapshots of different times";

/// What a node with data of this cluster says of itself.
#[derive(Clone, Debug, Default)]
pub struct DataHolder {
    pub node: GreetingNode,
    pub history: HistorySummary,
    pub has_quorum: bool,
    /// It accepts the certificate of the node that decides.
    pub knows_caller: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestoreStep {
    /// Recover the cluster. A member without a vote that is silent may have newer data, and should get time to boot.
    Continue {
        has_silent_member: bool,
    },
    /// Another node has newer data, and waits until this one has withdrawn.
    Withdraw,
    Wait(RestoreWait),
}

/// Why the cluster does not continue yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreWait {
    pub obstacle: RestoreObstacle,
    /// The name of the answering node with the longest history.
    pub newest: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestoreObstacle {
    /// These machines show no data.
    Silent(Vec<String>),
    /// These nodes have entries that the newest lacks.
    Diverged(Vec<String>),
    /// The next step is another node's.
    OtherNode,
}

/// What one round of greetings shows a node. The members and voters are those of its own tables.
#[derive(Clone, Copy, Debug)]
pub struct RestoreView<'a> {
    pub own: &'a DataHolder,
    pub members: &'a [Member],
    pub voter_sets: &'a [BTreeSet<u64>],
    /// They may include this node's own.
    pub answers: &'a [DataHolder],
    /// The addresses of `--peers`, and of nodes that have answered earlier, at which no node shows data.
    pub silent_peers: &'a [String],
}

impl<'a> RestoreView<'a> {
    /// `None` if nothing shows a restore, or Raft can still form a quorum.
    pub fn decide(&self) -> Option<RestoreStep> {
        let is_member = self.members.iter().any(|member| member.id == self.own.node.id);
        let shows_restore = self.holders().any(|holder| holder.node.is_withdrawn);
        if !is_member || !shows_restore || self.holders().any(|holder| holder.has_quorum) {
            return None;
        }

        let newest = self.newest()?;
        let wait =
            |obstacle| Some(RestoreStep::Wait(RestoreWait { obstacle, newest: newest.node.name.clone() }));
        let silent_voters = self.silent(|id| self.is_voter(id));
        if !silent_voters.is_empty() {
            return wait(RestoreObstacle::Silent(silent_voters));
        }

        let diverged = self.holders().filter(|holder| !compare(&holder.history, &newest.history).is_proof());
        let diverged: BTreeSet<String> = diverged.map(|holder| holder.node.name.clone()).collect();
        if !diverged.is_empty() {
            return wait(RestoreObstacle::Diverged(diverged.into_iter().collect()));
        }

        let is_newest = newest.node == self.own.node;
        let is_unknown_to_newest = !is_newest && !newest.node.is_withdrawn && !newest.knows_caller;
        if self.has_running_majority() && !is_unknown_to_newest {
            return None;
        }
        if !is_newest && !self.own.node.is_withdrawn {
            return Some(RestoreStep::Withdraw);
        }
        if !is_newest || self.answers.iter().any(|other| other.node != self.own.node && self.may_vote(other))
        {
            return wait(RestoreObstacle::OtherNode);
        }

        let mut silent = self.silent(|_| true);
        // This node's tables may be from before other nodes joined and got votes.
        if !self.may_vote(self.own) && silent.is_empty() {
            silent = self.silent_peers.to_vec();
        }
        if !silent.is_empty() && !self.may_vote(self.own) {
            return wait(RestoreObstacle::Silent(silent));
        }
        (self.members.len() > 1).then_some(RestoreStep::Continue { has_silent_member: !silent.is_empty() })
    }

    fn holders(&self) -> impl Iterator<Item = &'a DataHolder> {
        self.answers.iter().chain([self.own])
    }

    fn is_voter(&self, id: u64) -> bool {
        self.voter_sets.iter().any(|voters| voters.contains(&id))
    }

    fn may_vote(&self, holder: &DataHolder) -> bool {
        !holder.node.is_withdrawn && self.is_voter(holder.node.id)
    }

    /// All nodes with the same answers choose the same one.
    fn newest(&self) -> Option<&'a DataHolder> {
        let is_superseded = |holder: &DataHolder| {
            self.holders().any(|other| compare(&holder.history, &other.history) == HistoryOrder::Supersedes)
        };

        self.holders().filter(|holder| !is_superseded(holder)).max_by_key(|&holder| {
            let GreetingNode { id, address, is_withdrawn, .. } = &holder.node;
            (holder.history.applied, !is_withdrawn, self.is_voter(*id), Reverse((id, address)))
        })
    }

    /// The names of the selected members whose machines have not answered.
    fn silent(&self, is_selected: impl Fn(u64) -> bool) -> Vec<String> {
        // A machine has another id if it joined again between two backups. Two histories may give one id to two machines.
        let has_answered = |member: &Member| {
            self.holders().any(|DataHolder { node, .. }| {
                let matches =
                    [node.id == member.id, node.name == member.name, node.address == member.address];
                matches.into_iter().filter(|is_same| *is_same).count() >= 2
            })
        };

        // An answer from elsewhere may be a clone's, as long as the member's own address is listed.
        let is_silent = |member: &Member| {
            !has_answered(member)
                || (member.id != self.own.node.id && self.silent_peers.contains(&member.address))
        };

        let silent = self.members.iter().filter(|member| is_selected(member.id) && is_silent(member));
        silent.map(|member| member.name.clone()).collect()
    }

    fn has_running_majority(&self) -> bool {
        let runs =
            |id: &&u64| self.holders().any(|holder| holder.node.id == **id && !holder.node.is_withdrawn);
        self.voter_sets.iter().all(|voters| 2 * voters.iter().filter(runs).count() > voters.len())
    }
}

impl fmt::Display for RestoreStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RestoreStep::Continue { .. } => {
                write!(f, "{RESTORE_CAUSE}. The cluster continues from this node within a minute")
            }
            RestoreStep::Withdraw => {
                write!(f, "{RESTORE_CAUSE}. The cluster is about to continue from a node with newer data")
            }
            RestoreStep::Wait(wait) => wait.fmt(f),
        }
    }
}

impl fmt::Display for RestoreWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const RECOVER: &str = "`quire recover --i-have-lost-quorum`";
        let newest = &self.newest;

        match &self.obstacle {
            RestoreObstacle::Silent(names) => write!(
                f,
                "{RESTORE_CAUSE}. The cluster continues by itself once it can compare the data of {}: start or restore what \
                 is missing. If that is lost, run {RECOVER} on {newest}, which has the newest data so far",
                names.join(", ")
            ),
            RestoreObstacle::Diverged(names) => write!(
                f,
                "{RESTORE_CAUSE}, and none has everything: {newest} lacks entries of {}. Run {RECOVER} on the node whose \
                 state you keep. A node with other entries then needs `quire rejoin`",
                names.join(", ")
            ),
            RestoreObstacle::OtherNode => write!(
                f,
                "{RESTORE_CAUSE}. The cluster is about to continue from {newest}, which has the newest data. If this lasts, \
                 run {RECOVER} there"
            ),
        }
    }
}

#[cfg(test)]
mod tests;
