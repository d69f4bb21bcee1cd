//! Voter selection: moves Raft's configuration towards the members table, one change at a time.
//!
//! [`next_change`] returns the next change, or `None` when none is needed or none is allowed now. The leader
//! calls it several times a second and passes the result to openraft. `health` picks the node that takes
//! over from a leader that should step down.
//!
//! Rules:
//! - There are one, three or five voters. Two would survive fewer failures than one, so the second node stays
//!   a learner until a third has joined and caught up.
//! - A witness votes like any other member.
//! - A voter that has been dead for [`REPLACE_AFTER_MS`] is replaced by a live learner that has caught up. So
//!   is a voter that is draining or short of disk space, even if it is the only voter.
//! - Voters reach each other directly. Three that do are better than five that do not.
//! - Nodes with `--vote prefer` come first, and the others are spread over zones. One with `--vote never` votes only
//!   while no other can take its place.
//! - A node that is not in the members table is removed from Raft.
//! - The leader keeps its vote until it has chosen a successor, which gets one.
//!
//! Invariant: there is never a configuration whose majority is dead, one with two voters, two changes at
//! once, or a change without a live majority of the voters that must agree to it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quire_proto::id::{Millis, NodeId};
use quire_proto::store::member::VotePreference;
use quire_proto::store::{Member, Meta};

use crate::store::rows;

/// Milliseconds after which a dead voter is replaced. Longer than a reboot of a small VM: replacing it
/// costs a snapshot, waiting costs nothing while the others have quorum.
pub const REPLACE_AFTER_MS: u64 = 60_000;
/// Milliseconds for which a node must have been alive without a break before it may become a voter.
pub const PROMOTE_AFTER_MS: u64 = 1_000;
/// A peer has caught up when it lags by at most this many entries, about what a busy second appends.
pub const MAX_CAUGHT_UP_LAG: u64 = 100;

/// A row of the members table with what the leader knows of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberView {
    /// Its id.
    pub id: NodeId,
    /// Its label.
    pub zone: String,
    /// Whether it answers.
    pub alive: bool,
    /// Since when `alive` has been what it is.
    pub since: Millis,
    /// An operator wants it free of duties.
    pub draining: bool,
    /// Its disk is nearly full, or it has been stalled for long: it votes only if no other member can replace it.
    pub impaired: bool,
    /// Votes, collects nothing.
    pub witness: bool,
    /// It lacks fewer entries of the leader's log than a busy second brings.
    pub caught_up: bool,
    /// The operator's `--vote`.
    pub vote: VotePreference,
}

impl MemberView {
    /// A member that is `alive`, or not, since then.
    pub fn of(member: &Member, (alive, since): (bool, Millis), caught_up: bool) -> MemberView {
        let (id, zone) = (NodeId(member.id), member.zone.clone());
        let (draining, short, witness) = (member.draining, !member.trouble.is_empty(), member.witness);
        MemberView {
            id,
            zone,
            alive,
            since,
            draining,
            impaired: short,
            witness,
            caught_up,
            vote: member.vote(),
        }
    }
}

/// What probes show of the direct links between members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VoterLinks {
    /// The members whose release sends probes. Links to the others are assumed to work.
    pub probing: BTreeSet<NodeId>,
    /// Links that work now. A new voter needs these.
    pub working: BTreeSet<(NodeId, NodeId)>,
    /// Links that have failed for long. Only these cost a voter its vote.
    pub cut: BTreeSet<(NodeId, NodeId)>,
}

impl VoterLinks {
    /// The key of the link between two nodes.
    pub fn key(one: NodeId, other: NodeId) -> (NodeId, NodeId) {
        (one.min(other), one.max(other))
    }
}

/// All inputs of [`next_change`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MembershipView {
    /// The node that asks: the leader.
    pub leader: NodeId,
    /// The members table.
    pub members: Vec<MemberView>,
    /// Raft's voters, from the newest configuration in the log.
    pub voters: BTreeSet<NodeId>,
    /// Raft's learners.
    pub learners: BTreeSet<NodeId>,
    /// A change is not committed yet, or the configuration is joint.
    pub changing: bool,
    /// The target voters of a committed joint configuration, left by a change that was interrupted.
    pub joint_target: Option<BTreeSet<NodeId>>,
    /// The node that must vote whatever its state: the leader's successor, or else the leader.
    pub next_leader: Option<NodeId>,
    /// The links between the members.
    pub links: VoterLinks,
    /// The leader's time.
    pub now: Millis,
}

/// One change of Raft's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    /// Start sending the log to a member.
    AddLearner(NodeId),
    /// These and no others vote; former voters stay as learners.
    SetVoters(BTreeSet<NodeId>),
    /// Stop sending the log to a learner that is no member.
    RemoveLearner(NodeId),
}

impl MembershipChange {
    /// The leader's peers that get a vote by this change.
    pub fn added_voters(&self, view: &MembershipView) -> Vec<NodeId> {
        let MembershipChange::SetVoters(voters) = self else { return Vec::new() };
        voters.difference(&view.voters).copied().filter(|node| *node != view.leader).collect()
    }
}

/// How long a member counts as silent if it has not yet answered a leader that has led for `led`. If the
/// member was heard until the leader changed, that is `led`. Otherwise it stays absent: it gets no units and
/// counts towards no majority.
pub fn initial_silence(meta: &Meta, member: NodeId, led: Duration) -> Duration {
    if meta.heard.is_empty() || rows::node_liveness(meta, member.0).is_some() { led } else { Duration::MAX }
}

/// The next change, if one is due.
pub fn next_change(view: &MembershipView) -> Option<MembershipChange> {
    // Until it is gone through with, the old voters and the new ones have to agree to everything.
    if let Some(voters) = &view.joint_target {
        return Some(MembershipChange::SetVoters(voters.clone()));
    }
    if view.changing || view.voters.is_empty() {
        return None;
    }
    let members: BTreeMap<NodeId, &MemberView> =
        view.members.iter().map(|member| (member.id, member)).collect();
    let gone = view.learners.difference(&view.voters).find(|id| !members.contains_key(id));
    if let Some(id) = gone {
        return Some(MembershipChange::RemoveLearner(*id));
    }
    let new = members.keys().find(|id| !view.voters.contains(id) && !view.learners.contains(id));
    if let Some(id) = new {
        return Some(MembershipChange::AddLearner(*id));
    }
    let wanted = desired_voters(view, &members);
    let fine = wanted != view.voters
        && matches!(wanted.len(), 1 | 3 | 5)
        && is_majority_alive(&wanted, &members)
        && is_majority_alive(&view.voters, &members);
    fine.then_some(MembershipChange::SetVoters(wanted))
}

/// Whether a member may be given the leadership. One that is draining or short of disk space would only pass
/// it on.
pub fn is_fit_to_lead(member: &Member) -> bool {
    !member.draining && member.trouble.is_empty() && member.vote() != VotePreference::Never
}

fn is_majority_alive(voters: &BTreeSet<NodeId>, members: &BTreeMap<NodeId, &MemberView>) -> bool {
    let alive = voters.iter().filter(|id| members.get(id).is_some_and(|member| member.alive)).count();
    alive * 2 > voters.len()
}

/// How well a member does as a voter, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fitness {
    /// Lives and has the log, or is a voter that was lost a moment ago and may be back soon.
    Good,
    /// Like `Good`, but impaired.
    Impaired,
    /// A living voter that would rather not be one.
    Draining,
    /// A voter that is dead for long: still better than two voters.
    Dead,
}

/// `None` for who can't be a voter now.
fn fitness(view: &MembershipView, member: &MemberView) -> Option<Fitness> {
    let for_ms = view.now.0.saturating_sub(member.since.0);
    let votes = view.voters.contains(&member.id);
    let able = if member.impaired { Fitness::Impaired } else { Fitness::Good };
    if view.next_leader == Some(member.id) && member.alive {
        return Some(if member.draining || member.vote == VotePreference::Never {
            Fitness::Draining
        } else {
            able
        });
    }
    if member.vote == VotePreference::Never {
        return None;
    }
    match (votes, member.alive, member.draining) {
        (true, true, true) => Some(Fitness::Draining),
        (true, true, false) => Some(able),
        (true, false, draining) if for_ms < REPLACE_AFTER_MS && !draining => Some(able),
        (true, false, _) => Some(Fitness::Dead),
        (false, true, false) => (member.caught_up && for_ms >= PROMOTE_AFTER_MS).then_some(able),
        (false, ..) => None,
    }
}

/// The voters that the cluster should have, which may be the current ones.
fn desired_voters(view: &MembershipView, members: &BTreeMap<NodeId, &MemberView>) -> BTreeSet<NodeId> {
    let mut able: Vec<(Fitness, &MemberView)> =
        members.values().filter_map(|member| Some((fitness(view, member)?, *member))).collect();
    able.sort_by_key(|(fitness, member)| (*fitness, member.id));
    let good = able.iter().filter(|(fitness, _)| *fitness <= Fitness::Impaired).count();
    let size = match (good, able.len(), view.voters.len()) {
        (5.., ..) => 5,
        (3.., ..) => 3,
        // Three voters of which some are dead or draining beat one voter, if quorum is still there.
        (_, 3.., 2..) => 3,
        _ => 1,
    };
    if size == 1 {
        return sole_voter(view, &able);
    }
    let mut fit = able.clone();
    fit.retain(|(fitness, member)| *fitness <= Fitness::Impaired || view.next_leader == Some(member.id));
    let search = |size, needs_links| VoterSearch { view, size, needs_links, steps_left: MAX_SEARCH_STEPS };
    let linked =
        [size, 3].into_iter().find_map(|size| search(size, true).extend(&mut Vec::new(), fit.clone()));
    // More voters that cannot reach each other would only make a majority harder to find.
    let any = || search(size.min(view.voters.len().max(3)), false).extend(&mut Vec::new(), able);
    linked.or_else(any).unwrap_or_else(|| view.voters.clone())
}

/// Bounds the search where few of many members reach each other.
const MAX_SEARCH_STEPS: u32 = 2_000;

/// Backtracking search for the best voters.
struct VoterSearch<'v> {
    view: &'v MembershipView,
    size: usize,
    /// Whether all must reach each other.
    needs_links: bool,
    steps_left: u32,
}

impl<'v> VoterSearch<'v> {
    /// The best set that consists of `chosen` and some of `left`.
    fn extend(
        &mut self,
        chosen: &mut Vec<&'v MemberView>,
        mut left: Vec<(Fitness, &'v MemberView)>,
    ) -> Option<BTreeSet<NodeId>> {
        if chosen.len() == self.size {
            return Some(chosen.iter().map(|member| member.id).collect());
        }
        let (view, fewer) = (self.view, self.size < self.view.voters.len());
        let is_required = |member: &MemberView| view.next_leader == Some(member.id);
        left.sort_by_cached_key(|(fitness, member)| {
            (!is_required(member), *fitness, voter_rank(view, member, chosen, fewer))
        });
        for (index, (_, member)) in left.iter().enumerate() {
            self.steps_left = self.steps_left.checked_sub(1)?;
            let rest = left[index + 1..]
                .iter()
                .filter(|(_, other)| self.may_vote_together(member, other))
                .copied()
                .collect();
            chosen.push(member);
            let found = self.extend(chosen, rest);
            chosen.pop();
            if found.is_some() || is_required(member) {
                return found;
            }
        }
        None
    }

    fn may_vote_together(&self, one: &MemberView, other: &MemberView) -> bool {
        let MembershipView { links, voters, .. } = self.view;
        let link = VoterLinks::key(one.id, other.id);
        let is_new = !voters.contains(&one.id) || !voters.contains(&other.id);
        let is_probed = [one, other].iter().all(|member| links.probing.contains(&member.id));
        !self.needs_links
            || (!links.cut.contains(&link) && (!is_new || !is_probed || links.working.contains(&link)))
    }
}

/// The only voter is the next leader. The vote moves in one change to which both nodes agree.
fn sole_voter(view: &MembershipView, able: &[(Fitness, &MemberView)]) -> BTreeSet<NodeId> {
    let is_alive = |id: &NodeId| able.iter().any(|(_, member)| member.id == *id && member.alive);
    let sole =
        view.next_leader.into_iter().chain([view.leader]).chain(view.voters.iter().copied()).find(is_alive);
    sole.map_or_else(|| view.voters.clone(), |id| [id].into())
}

/// Sorts the best next voter first: the leader, the operator's preference, a zone with few voters, a present voter, and one
/// that lives and collects. Where `fewer` are to vote than now, living comes first: three with one that was just lost survive
/// less than the five did.
fn voter_rank(
    view: &MembershipView,
    member: &MemberView,
    chosen: &[&MemberView],
    fewer: bool,
) -> impl Ord + use<> {
    (
        member.id != view.leader,
        fewer && !member.alive,
        member.vote != VotePreference::Prefer,
        chosen.iter().filter(|other| other.zone == member.zone).count(),
        !view.voters.contains(&member.id),
        !member.alive,
        member.witness,
        member.id,
    )
}

#[cfg(test)]
mod tests;
