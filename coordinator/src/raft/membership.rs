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
//! - A node that joins after a voter has died replaces it sooner, after [`NEWCOMER_REPLACES_AFTER_MS`].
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

use crate::raft::deadlines::REPLACE_AFTER_MS;
use crate::store::rows;

/// How long a node must have been alive without a break before it may become a voter.
pub const PROMOTE_AFTER_MS: u64 = 1_000;
/// How long a voter must be dead before a node that has joined since replaces it. That node is probably its rebuilt machine.
pub const NEWCOMER_REPLACES_AFTER_MS: u64 = 15_000;
/// A peer that lags by more entries, about what a busy second appends, has not caught up. `catch_up` also judges by time.
pub const MAX_CAUGHT_UP_LAG: u64 = 100;

/// A row of the members table, with what the leader knows about the member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberView {
    pub id: NodeId,
    pub zone: String,
    /// Whether the member answers.
    pub alive: bool,
    /// When `alive` last changed.
    pub since: Millis,
    /// An operator wants the member free of duties.
    pub draining: bool,
    /// The member's disk is nearly full, or it has been stalled for long. It votes only if no other member can replace
    /// it.
    pub impaired: bool,
    /// The member votes, but collects nothing.
    pub witness: bool,
    /// The member keeps up with the leader's log.
    pub caught_up: bool,
    /// The operator's `--vote`.
    pub vote: VotePreference,
}

impl MemberView {
    /// A member as the voter selection sees it. `since` is when `alive` last changed.
    pub fn of(member: &Member, alive: bool, since: Millis, caught_up: bool) -> MemberView {
        MemberView {
            id: NodeId(member.id),
            zone: member.zone.clone(),
            alive,
            since,
            draining: member.draining,
            impaired: !member.trouble.is_empty(),
            witness: member.witness,
            caught_up,
            vote: member.vote(),
        }
    }
}

/// The state of the direct links between members, according to the probes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VoterLinks {
    /// The members whose release sends probes. Links to the others are assumed to work.
    pub probing: BTreeSet<NodeId>,
    /// The links that work now. A new voter needs working links to the other voters.
    pub working: BTreeSet<(NodeId, NodeId)>,
    /// The links that have failed for long. Only these cost a current voter its vote.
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
    /// The leader, which is the calling node.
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
    pub links: VoterLinks,
    /// For each dead member, a log index from about its death. Members with higher ids have joined since.
    pub lost_at: BTreeMap<NodeId, u64>,
    /// The leader's time.
    pub now: Millis,
}

/// One change of Raft's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    /// Start sending the log to a member.
    AddLearner(NodeId),
    /// Make exactly these nodes the voters. Former voters stay as learners.
    SetVoters(BTreeSet<NodeId>),
    /// Stop sending the log to a learner that is no longer a member.
    RemoveLearner(NodeId),
}

impl MembershipChange {
    /// The leader's peers that get a vote by this change.
    pub fn added_voters(&self, view: &MembershipView) -> Vec<NodeId> {
        let MembershipChange::SetVoters(voters) = self else { return Vec::new() };
        voters.difference(&view.voters).copied().filter(|node| *node != view.leader).collect()
    }
}

/// How long a member counts as silent if it has not yet answered a leader that has led for `led`. If the previous
/// leader heard the member, that is `led`. Otherwise the member stays absent: it gets no units and counts towards no
/// majority.
pub fn initial_silence(meta: &Meta, member: NodeId, led: Duration) -> Duration {
    let was_heard = meta.heard.is_empty() || rows::node_liveness(meta, member.0).is_some();
    if was_heard { led } else { Duration::MAX }
}

/// The next change, if one is due.
pub fn next_change(view: &MembershipView) -> Option<MembershipChange> {
    // Complete an interrupted change first. Until then, every commit needs both the old and the new voters.
    if let Some(voters) = &view.joint_target {
        return Some(MembershipChange::SetVoters(voters.clone()));
    }
    if view.changing || view.voters.is_empty() {
        return None;
    }

    let members: BTreeMap<NodeId, &MemberView> =
        view.members.iter().map(|member| (member.id, member)).collect();
    let removed = view.learners.difference(&view.voters).find(|id| !members.contains_key(id));
    if let Some(id) = removed {
        return Some(MembershipChange::RemoveLearner(*id));
    }

    let joined = members.keys().find(|id| !view.voters.contains(id) && !view.learners.contains(id));
    if let Some(id) = joined {
        return Some(MembershipChange::AddLearner(*id));
    }

    let desired = desired_voters(view, &members);
    if desired == view.voters || (desired.len() == 1 && awaits_replacement(view)) {
        return None;
    }
    let is_safe = matches!(desired.len(), 1 | 3 | 5)
        && is_majority_alive(&desired, &members)
        && is_majority_alive(&view.voters, &members);
    is_safe.then_some(MembershipChange::SetVoters(desired))
}

/// The voters that the cluster will have once all waiting times are over, if no member comes or goes meanwhile.
pub fn eventual_voters(mut view: MembershipView) -> BTreeSet<NodeId> {
    view.now = Millis(REPLACE_AFTER_MS);
    for member in &mut view.members {
        member.since = Millis(0);
    }

    let members = view.members.iter().map(|member| (member.id, member)).collect();
    desired_voters(&view, &members)
}

/// Whether a learner is about to take the place of one of three voters. Meanwhile the other two keep their votes, so
/// that nothing is committed on one disk alone.
fn awaits_replacement(view: &MembershipView) -> bool {
    let will_vote = |member: &&MemberView| {
        let is_expected = member.alive || !member.since.has_lasted(REPLACE_AFTER_MS, view.now);
        is_expected && !member.draining && member.vote != VotePreference::Never
    };
    view.voters.len() == 3 && view.members.iter().filter(will_vote).count() >= 3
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

/// How suitable a member is as a voter, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fitness {
    /// Alive and caught up, or a voter that died recently and may be back soon.
    Good,
    /// Like `Good`, but impaired.
    Impaired,
    /// A live voter that should give up its vote.
    Draining,
    /// A voter that has been dead for long. Keeping it is still better than having two voters.
    Dead,
}

/// A member that could be a voter.
#[derive(Clone, Copy)]
struct PossibleVoter<'v> {
    member: &'v MemberView,
    fitness: Fitness,
}

impl PossibleVoter<'_> {
    fn is_fit(&self) -> bool {
        self.fitness <= Fitness::Impaired
    }
}

/// A member's fitness; `None` if it cannot be a voter now.
fn fitness(view: &MembershipView, member: &MemberView) -> Option<Fitness> {
    let fit = if member.impaired { Fitness::Impaired } else { Fitness::Good };
    let never_votes = member.vote == VotePreference::Never;

    // The next leader must vote, whatever its state and the operator's preference.
    if view.next_leader == Some(member.id) && member.alive {
        return Some(if member.draining || never_votes { Fitness::Draining } else { fit });
    }
    if never_votes {
        return None;
    }

    let unchanged_ms = view.now.0.saturating_sub(member.since.0);
    if !view.voters.contains(&member.id) {
        let is_ready = member.alive && member.caught_up && unchanged_ms >= PROMOTE_AFTER_MS;
        return (is_ready && !member.draining).then_some(fit);
    }

    if member.alive {
        return Some(if member.draining { Fitness::Draining } else { fit });
    }
    let wait_ms =
        if has_newcomer_since(view, member.id) { NEWCOMER_REPLACES_AFTER_MS } else { REPLACE_AFTER_MS };
    let may_return = !member.draining && unchanged_ms < wait_ms;
    Some(if may_return { fit } else { Fitness::Dead })
}

/// Whether a learner that could vote has joined since the voter `dead` was lost.
fn has_newcomer_since(view: &MembershipView, dead: NodeId) -> bool {
    let Some(lost_at) = view.lost_at.get(&dead) else { return false };
    let mut learners = view.members.iter().filter(|member| !view.voters.contains(&member.id));
    learners.any(|member| member.id.0 > *lost_at && fitness(view, member).is_some())
}

/// The voters that the cluster should have, which may be the current ones.
fn desired_voters(view: &MembershipView, members: &BTreeMap<NodeId, &MemberView>) -> BTreeSet<NodeId> {
    let mut possible: Vec<PossibleVoter<'_>> = members
        .values()
        .copied()
        .filter_map(|member| Some(PossibleVoter { member, fitness: fitness(view, member)? }))
        .collect();
    possible.sort_by_key(|voter| (voter.fitness, voter.member.id));

    let size = desired_voter_count(view, &possible);
    if size == 1 {
        return sole_voter(view, &possible);
    }

    // Prefer fit voters that all reach each other, even if there are only three of them.
    let mut fit = possible.clone();
    fit.retain(|voter| voter.is_fit() || view.next_leader == Some(voter.member.id));
    for size in [size, 3] {
        let mut search = VoterSearch { view, size, needs_links: true, steps_left: MAX_SEARCH_STEPS };
        if let Some(voters) = search.extend(&mut Vec::new(), fit.clone()) {
            return voters;
        }
    }

    // Otherwise ignore the links, but do not grow beyond three: more voters that cannot reach each other would only make a
    // majority harder to find.
    let size = size.min(view.voters.len().max(3));
    let mut search = VoterSearch { view, size, needs_links: false, steps_left: MAX_SEARCH_STEPS };
    search.extend(&mut Vec::new(), possible).unwrap_or_else(|| view.voters.clone())
}

/// One, three or five.
fn desired_voter_count(view: &MembershipView, possible: &[PossibleVoter<'_>]) -> usize {
    let fit_count = possible.iter().filter(|voter| voter.is_fit()).count();
    // Three voters of which some are dead or draining are better than one voter, if there is still a quorum.
    let can_keep_three = possible.len() >= 3 && view.voters.len() >= 2;

    if fit_count >= 5 {
        5
    } else if fit_count >= 3 || can_keep_three {
        3
    } else {
        1
    }
}

/// Bounds the search in a cluster of many members of which few reach each other.
const MAX_SEARCH_STEPS: u32 = 2_000;

/// Backtracking search for the best voters.
struct VoterSearch<'v> {
    view: &'v MembershipView,
    size: usize,
    /// Whether all voters must reach each other directly.
    needs_links: bool,
    steps_left: u32,
}

impl<'v> VoterSearch<'v> {
    /// The best set of voters that consists of `chosen` and some of `remaining`.
    fn extend(
        &mut self,
        chosen: &mut Vec<&'v MemberView>,
        mut remaining: Vec<PossibleVoter<'v>>,
    ) -> Option<BTreeSet<NodeId>> {
        if chosen.len() == self.size {
            return Some(chosen.iter().map(|member| member.id).collect());
        }

        remaining.sort_by_cached_key(|voter| self.rank(voter, chosen));
        for (index, voter) in remaining.iter().enumerate() {
            self.steps_left = self.steps_left.checked_sub(1)?;
            let compatible = remaining[index + 1..]
                .iter()
                .filter(|other| self.may_vote_together(voter.member, other.member))
                .copied()
                .collect();

            chosen.push(voter.member);
            let found = self.extend(chosen, compatible);
            chosen.pop();

            // A set without the next leader is not worth trying.
            if found.is_some() || self.view.next_leader == Some(voter.member.id) {
                return found;
            }
        }
        None
    }

    fn rank(&self, voter: &PossibleVoter<'_>, chosen: &[&MemberView]) -> VoterRank {
        let view = self.view;
        let member = voter.member;
        let is_shrinking = self.size < view.voters.len();

        VoterRank {
            is_not_next_leader: view.next_leader != Some(member.id),
            fitness: voter.fitness,
            is_not_leader: member.id != view.leader,
            is_dead_while_shrinking: is_shrinking && !member.alive,
            is_not_preferred: member.vote != VotePreference::Prefer,
            voters_in_zone: chosen.iter().filter(|other| other.zone == member.zone).count(),
            is_learner: !view.voters.contains(&member.id),
            is_dead: !member.alive,
            is_witness: member.witness,
            id: member.id,
        }
    }

    fn may_vote_together(&self, one: &MemberView, other: &MemberView) -> bool {
        if !self.needs_links {
            return true;
        }

        let MembershipView { links, voters, .. } = self.view;
        let link = VoterLinks::key(one.id, other.id);
        if links.cut.contains(&link) {
            return false;
        }

        let has_new_voter = !voters.contains(&one.id) || !voters.contains(&other.id);
        let is_probed = links.probing.contains(&one.id) && links.probing.contains(&other.id);
        let must_be_working = has_new_voter && is_probed;
        !must_be_working || links.working.contains(&link)
    }
}

/// The sort key for choosing the next voter; the lowest is best. The fields are in order of importance.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct VoterRank {
    is_not_next_leader: bool,
    fitness: Fitness,
    is_not_leader: bool,
    /// When the number of voters shrinks, being alive matters more than usual: three voters of which one was just lost
    /// survive fewer failures than the five did.
    is_dead_while_shrinking: bool,
    is_not_preferred: bool,
    /// The voters already chosen from the member's zone.
    voters_in_zone: usize,
    is_learner: bool,
    is_dead: bool,
    is_witness: bool,
    id: NodeId,
}

/// Picks the only voter: the next leader, else the leader, else a current voter. The vote moves in one change, to which both
/// nodes must agree.
fn sole_voter(view: &MembershipView, possible: &[PossibleVoter<'_>]) -> BTreeSet<NodeId> {
    let can_vote = |id: &NodeId| possible.iter().any(|voter| voter.member.id == *id && voter.member.alive);
    let mut by_preference =
        view.next_leader.into_iter().chain([view.leader]).chain(view.voters.iter().copied());

    match by_preference.find(can_vote) {
        Some(id) => BTreeSet::from([id]),
        None => view.voters.clone(),
    }
}

#[cfg(test)]
mod tests;
