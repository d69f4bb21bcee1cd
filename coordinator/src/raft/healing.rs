//! The decision of a running member with `--peers`: whether the answers to its greetings show that its data is outdated.
//!
//! It is needed where the members cannot refuse the node, because they do not accept each other's certificates.
//!
//! Invariant: a node stops for another history only on proof (`history`). That a cluster does not know it is no proof.

use bytes::Bytes;
use quire_proto::cluster::HistorySummary;

use super::history::{self, HistoryOrder};

/// What a member of a cluster answers to a greeting.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MemberAnswer {
    pub cluster_id: Bytes,
    pub has_quorum: bool,
    /// An answer without one proves nothing.
    pub history: Option<HistorySummary>,
    /// It founded its cluster, and no node has joined.
    pub is_lone_founder: bool,
    /// One of its members has the caller's key.
    pub knows_caller: bool,
}

impl MemberAnswer {
    pub(super) fn order_against(&self, own: &HistorySummary) -> Option<HistoryOrder> {
        self.history.as_ref().map(|history| history::compare(own, history))
    }
}

/// A running node's position in its cluster. The number is that of the answer which shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberStanding {
    /// Nothing speaks against this node's data.
    Sound,
    /// The cluster has gone on without this node's data. The node stops, and joins again.
    Outdated(usize),
    /// A quorum has another history. The node keeps its data until an operator chooses.
    Diverged(usize),
    /// A quorum counts this node as a member, but does not reach it.
    Unreached(usize),
}

/// Judges a node by the `answers` of other members of its cluster.
pub fn judge_standing(own: &HistorySummary, has_quorum: bool, answers: &[MemberAnswer]) -> MemberStanding {
    let orders: Vec<Option<HistoryOrder>> = answers.iter().map(|answer| answer.order_against(own)).collect();
    let find_quorum = |order: HistoryOrder, accept: fn(&MemberAnswer) -> bool| {
        let mut pairs = answers.iter().zip(&orders);
        pairs.position(|(answer, its)| answer.has_quorum && *its == Some(order) && accept(answer))
    };

    // A node that is alone is its own quorum. It must stop even if the others have none, or empty nodes would join it.
    if let Some(position) = orders.iter().position(|order| *order == Some(HistoryOrder::Supersedes)) {
        return MemberStanding::Outdated(position);
    }
    if let Some(position) = find_quorum(HistoryOrder::Diverged, |_| true) {
        return MemberStanding::Diverged(position);
    }
    if has_quorum {
        return MemberStanding::Sound;
    }

    let unreached = find_quorum(HistoryOrder::Continues, |answer| answer.knows_caller);
    let outdated =
        find_quorum(HistoryOrder::Continues, |answer| !answer.knows_caller && !answer.is_lone_founder);
    unreached
        .map(MemberStanding::Unreached)
        .or(outdated.map(MemberStanding::Outdated))
        .unwrap_or(MemberStanding::Sound)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::history::tests::{history, lone_founder};

    fn quorum(history: Option<HistorySummary>) -> MemberAnswer {
        let is_lone_founder = history.as_ref().is_some_and(history::is_of_lone_founder);
        MemberAnswer { has_quorum: true, history, is_lone_founder, ..MemberAnswer::default() }
    }

    #[test]
    fn node_that_a_quorum_does_not_know_is_outdated_only_if_that_continues_its_history() {
        let own = history(50, &[3], &[5, 6, 40]);
        let newer = quorum(Some(history(90, &[3], &[5, 6, 40, 70])));
        let standing = |answer: MemberAnswer| judge_standing(&own, false, &[answer]);

        assert_eq!(standing(newer.clone()), MemberStanding::Outdated(0));
        assert_eq!(judge_standing(&own, true, std::slice::from_ref(&newer)), MemberStanding::Sound);
        assert_eq!(standing(MemberAnswer { has_quorum: false, ..newer.clone() }), MemberStanding::Sound);
        assert_eq!(standing(MemberAnswer { knows_caller: true, ..newer }), MemberStanding::Unreached(0));
        assert_eq!(standing(quorum(Some(history(900, &[3, 30], &[5, 6])))), MemberStanding::Diverged(0));
        assert_eq!(standing(quorum(Some(lone_founder(900, &[3, 5])))), MemberStanding::Sound);
        assert_eq!(standing(quorum(None)), MemberStanding::Sound);
    }

    #[test]
    fn reverted_founder_stops_although_it_has_a_quorum_and_the_others_have_none() {
        let survivor = MemberAnswer { has_quorum: false, ..quorum(Some(history(50, &[3], &[5, 6]))) };
        assert_eq!(
            judge_standing(&lone_founder(900, &[3, 5]), true, &[survivor]),
            MemberStanding::Outdated(0)
        );
    }
}
