//! Voter selection: moves Raft's configuration towards the members table, one change at a time.
//!
//! [`next_change`] returns the next change, or `None` when none is needed or none is allowed now. The leader
//! calls it several times a second and passes the result to openraft. [`successor`] picks the node that takes
//! over from a leader that should step down.
//!
//! Rules:
//! - There are one, three or five voters. Two would survive fewer failures than one, so the second node stays
//!   a learner until a third has joined and caught up.
//! - A witness votes like any other member.
//! - A voter that has been dead for [`REPLACE_AFTER_MS`] is replaced by a live learner that has caught up. So
//!   is a voter that is draining or short of disk space, even if it is the only voter.
//! - Voters are spread over zones.
//! - A node that is not in the members table is removed from Raft.
//! - A leader whose clock is more than a minute off those of most others hands over, as does one without a
//!   certificate for the Web Admin ([`preferred_leaders`]).
//!
//! Invariant: there is never a configuration whose majority is dead, one with two voters, two changes at
//! once, or a change without a live majority of the voters that must agree to it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quire_proto::id::{Millis, NodeId};
use quire_proto::store::{Member, Meta};

use crate::store::rows;
use crate::store::rows::CLOCK_TOLERANCE_MS;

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
    /// Its disk is nearly full: it votes only if no other member can replace it.
    pub low_on_disk: bool,
    /// Votes, collects nothing.
    pub witness: bool,
    /// It lacks fewer entries of the leader's log than a busy second brings.
    pub caught_up: bool,
}

impl MemberView {
    /// A member that is `alive`, or not, since then.
    pub fn of(member: &Member, (alive, since): (bool, Millis), caught_up: bool) -> MemberView {
        let (id, zone) = (NodeId(member.id), member.zone.clone());
        let (draining, short, witness) = (member.draining, !member.trouble.is_empty(), member.witness);
        MemberView { id, zone, alive, since, draining, low_on_disk: short, witness, caught_up }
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
    !member.draining && member.trouble.is_empty()
}

/// Why `me`, a leader that is fit to lead, should hand over, and the members that it may hand over to; `None`
/// if it may stay. Its clock counts as wrong at the offset at which another node's would not be trusted.
pub fn preferred_leaders(me: u64, members: &[Member], meta: &Meta) -> Option<(&'static str, BTreeSet<u64>)> {
    let clock_off_ms =
        |id: u64| meta.heard.iter().find(|heard| heard.node == id).map(|heard| heard.clock_off_ms);
    // A leader that the Web Admin has given no certificate can neither link nor ask for one.
    let links = |member: &&Member| meta.upstream.is_none() || !member.upstream_certificate_der.is_empty();
    let mut better: Vec<&Member> = members.iter().filter(links).collect();
    let why = if meta.upstream.is_some() && !better.iter().any(|member| member.id == me) {
        "this node has no certificate for the Web Admin"
    } else if clock_off_ms(me).is_some_and(|off_ms| off_ms.unsigned_abs() > CLOCK_TOLERANCE_MS) {
        better.retain(|member| clock_off_ms(member.id) == Some(0));
        "this node's clock is wrong"
    } else {
        return None;
    };
    Some((why, better.iter().map(|member| member.id).collect()))
}

/// Who should lead instead: of the voters that are fit to lead the one that lacks least. `lag` says how many entries a
/// node lacks, `None` where it was not heard lately. Never one that has not caught up: it would refuse, and with every election
/// that follows, its snapshot would begin again.
pub fn successor<'m>(
    voters: impl IntoIterator<Item = &'m Member>,
    lag: impl Fn(NodeId) -> Option<u64>,
) -> Option<NodeId> {
    let fit = voters.into_iter().filter(|member| is_fit_to_lead(member)).map(|member| NodeId(member.id));
    fit.filter_map(|id| Some((lag(id).filter(|lag| *lag <= MAX_CAUGHT_UP_LAG)?, id))).min().map(|(_, id)| id)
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
    /// Like `Good`, but short of disk space.
    LowOnDisk,
    /// A living voter that would rather not be one.
    Draining,
    /// A voter that is dead for long: still better than two voters.
    Dead,
}

/// `None` for who can't be a voter now.
fn fitness(view: &MembershipView, member: &MemberView) -> Option<Fitness> {
    let for_ms = view.now.0.saturating_sub(member.since.0);
    let votes = view.voters.contains(&member.id);
    let able = if member.low_on_disk { Fitness::LowOnDisk } else { Fitness::Good };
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
    let good = able.iter().filter(|(fitness, _)| *fitness <= Fitness::LowOnDisk).count();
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
    let mut chosen = BTreeSet::new();
    let mut by_zone: BTreeMap<&str, usize> = BTreeMap::new();
    for wanted in [Fitness::Good, Fitness::LowOnDisk, Fitness::Draining, Fitness::Dead] {
        let mut left: Vec<&MemberView> = able.iter().filter(|(f, _)| *f == wanted).map(|(_, m)| *m).collect();
        while chosen.len() < size && !left.is_empty() {
            let next = next_voter(view, &left, &by_zone, size < view.voters.len());
            let member = left.swap_remove(next);
            chosen.insert(member.id);
            *by_zone.entry(member.zone.as_str()).or_default() += 1;
        }
    }
    chosen
}

/// One voter stays who it is; when three shrink to one, it is the leader. If that one is draining or short of disk, it gives
/// its vote to a fitter one that has the log, in one change to which both agree: two never vote together for longer.
fn sole_voter(view: &MembershipView, able: &[(Fitness, &MemberView)]) -> BTreeSet<NodeId> {
    let alive: Vec<&MemberView> =
        able.iter().map(|(_, member)| *member).filter(|member| member.alive).collect();
    let leader = alive.iter().find(|member| member.id == view.leader);
    let sole = leader.or_else(|| alive.iter().find(|member| view.voters.contains(&member.id)));
    let Some(sole) = sole else { return view.voters.clone() };
    let mut heirs = alive.clone();
    let is_fitter = |member: &MemberView| sole.draining || (sole.low_on_disk && !member.low_on_disk);
    heirs.retain(|member| is_fitter(member) && !member.draining && member.caught_up);
    let next = heirs.get(next_voter(view, &heirs, &BTreeMap::new(), false)).unwrap_or(sole);
    [next.id].into()
}

/// The place of the best next voter: the leader, then whoever is from a zone with few voters, then who
/// votes already (stability), lives, collects too, has the lowest id. Where `fewer` are to vote than now, who
/// lives comes before all zones: three with one that was just lost survive less than the five did.
fn next_voter(
    view: &MembershipView,
    left: &[&MemberView],
    by_zone: &BTreeMap<&str, usize>,
    fewer: bool,
) -> usize {
    let key = |member: &MemberView| {
        (
            member.id != view.leader,
            fewer && !member.alive,
            by_zone.get(member.zone.as_str()).copied().unwrap_or(0),
            !view.voters.contains(&member.id),
            !member.alive,
            member.witness,
            member.id,
        )
    };
    (0..left.len()).min_by_key(|place| key(left[*place])).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use proptest::prelude::*;
    use quire_proto::store::{Enroll, Heard};

    const NOW: Millis = Millis(1_000_000);

    fn member(id: u64) -> MemberView {
        MemberView {
            id: NodeId(id),
            zone: "hq".into(),
            alive: true,
            since: Millis(0),
            draining: false,
            low_on_disk: false,
            witness: false,
            caught_up: true,
        }
    }

    fn ids(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    /// Members 1 to `count`, led by 1, with these voters and the rest learners.
    fn view(count: u64, voters: &[u64]) -> MembershipView {
        let members: Vec<MemberView> = (1..=count).map(member).collect();
        let learners = members.iter().map(|m| m.id).filter(|id| !voters.contains(&id.0)).collect();
        let (leader, voters) = (NodeId(1), ids(voters));
        MembershipView { leader, members, voters, learners, changing: false, joint_target: None, now: NOW }
    }

    fn set(voters: &[u64]) -> Option<MembershipChange> {
        Some(MembershipChange::SetVoters(ids(voters)))
    }

    fn dead(view: &mut MembershipView, id: usize, for_ms: u64) {
        view.members[id - 1].alive = false;
        view.members[id - 1].since = Millis(NOW.0 - for_ms);
    }

    #[test]
    fn a_cluster_grows_from_one_to_three_to_five() {
        assert_eq!(next_change(&view(1, &[1])), None);
        assert_eq!(next_change(&view(2, &[1])), None, "the second stays a learner");
        let mut joining = view(2, &[1]);
        joining.learners.clear();
        assert_eq!(next_change(&joining), Some(MembershipChange::AddLearner(NodeId(2))));
        assert_eq!(next_change(&view(3, &[1])), set(&[1, 2, 3]));
        assert_eq!(next_change(&view(4, &[1, 2, 3])), None);
        assert_eq!(next_change(&view(5, &[1, 2, 3])), set(&[1, 2, 3, 4, 5]));
        assert_eq!(next_change(&view(9, &[1, 2, 3, 4, 5])), None);
    }

    #[test]
    fn promotion_waits_until_the_log_is_there() {
        let mut late = view(3, &[1]);
        late.members[2].caught_up = false;
        assert_eq!(next_change(&late), None);
        late.members[2].caught_up = true;
        late.members[2].since = NOW;
        assert_eq!(next_change(&late), None);
        late.changing = true;
        late.now.0 += PROMOTE_AFTER_MS;
        assert_eq!(next_change(&late), None, "one change at a time");
        late.changing = false;
        assert_eq!(next_change(&late), set(&[1, 2, 3]));
    }

    #[test]
    fn a_dead_voter_is_replaced_once_it_is_dead_for_long() {
        let mut view = view(4, &[1, 2, 3]);
        dead(&mut view, 2, REPLACE_AFTER_MS - 1);
        assert_eq!(next_change(&view), None);
        view.now.0 += 1;
        assert_eq!(next_change(&view), set(&[1, 3, 4]));
        view.members.truncate(3);
        view.learners.clear();
        assert_eq!(next_change(&view), None, "two voters would be worse than three of which one is dead");
        dead(&mut view, 3, REPLACE_AFTER_MS);
        assert_eq!(next_change(&view), None, "without quorum nothing can be agreed on");
    }

    #[test]
    fn five_with_two_dead_become_three_that_can_lose_another() {
        let mut view = view(5, &[1, 2, 3, 4, 5]);
        dead(&mut view, 2, REPLACE_AFTER_MS);
        dead(&mut view, 4, REPLACE_AFTER_MS);
        assert_eq!(next_change(&view), set(&[1, 3, 5]));
    }

    #[test]
    fn five_become_three_that_live_in_whichever_zones() {
        let mut view = view(5, &[1, 2, 3, 4, 5]);
        view.members[1].draining = true;
        view.members[4].zone = "branch".into();
        dead(&mut view, 5, 400);
        assert_eq!(next_change(&view), set(&[1, 3, 4]));
    }

    #[test]
    fn who_was_removed_leaves_raft() {
        let mut view = view(4, &[1, 2, 3]);
        view.members.remove(1);
        assert_eq!(next_change(&view), set(&[1, 3, 4]));
        view.voters = ids(&[1, 3, 4]);
        view.learners = ids(&[2]);
        assert_eq!(next_change(&view), Some(MembershipChange::RemoveLearner(NodeId(2))));
        view.learners.clear();
        view.members.remove(1);
        assert_eq!(next_change(&view), set(&[1]), "never two");
    }

    #[test]
    fn draining_voters_are_relieved_where_possible() {
        let mut view = view(4, &[1, 2, 3]);
        view.members[1].draining = true;
        assert_eq!(next_change(&view), set(&[1, 3, 4]));
        view.members.pop();
        view.learners.clear();
        assert_eq!(next_change(&view), None, "nobody could stand in");
    }

    #[test]
    fn a_draining_sole_voter_gives_its_vote_to_another() {
        let mut view = view(2, &[1]);
        view.members[0].draining = true;
        assert_eq!(next_change(&view), set(&[2]), "in one change");
        let hinders: [fn(&mut MemberView); 3] =
            [|heir| heir.caught_up = false, |heir| heir.draining = true, |heir| heir.alive = false];
        for hinder in hinders {
            let mut other = view.clone();
            hinder(&mut other.members[1]);
            assert_eq!(next_change(&other), None, "{other:?}");
        }
        (view.voters, view.learners) = (ids(&[2]), ids(&[1]));
        assert_eq!(next_change(&view), None, "though it leads until it has handed that over, too");
        view.leader = NodeId(2);
        assert_eq!(next_change(&view), None);
        view.members.remove(0);
        assert_eq!(
            next_change(&view),
            Some(MembershipChange::RemoveLearner(NodeId(1))),
            "the old machine may go"
        );
    }

    #[test]
    fn so_does_one_whose_disk_is_nearly_full() {
        let full = Member { id: 1, trouble: "the disk is nearly full".into(), ..Member::default() };
        let mut view = view(2, &[1]);
        view.members[0] = MemberView::of(&full, (true, Millis(0)), true);
        assert_eq!(next_change(&view), set(&[2]));
        view.members[1].low_on_disk = true;
        assert_eq!(next_change(&view), None, "nothing is won");
    }

    #[test]
    fn who_is_short_of_disk_votes_unless_another_can() {
        for (members, change) in [(5, None), (6, set(&[1, 3, 4, 5, 6]))] {
            let mut view = view(members, &[1, 2, 3, 4, 5]);
            view.members[1].low_on_disk = true;
            assert_eq!(next_change(&view), change);
        }
    }

    #[test]
    fn a_change_that_was_interrupted_is_gone_through_with() {
        let mut view = view(2, &[1, 2]);
        view.changing = true;
        assert_eq!(next_change(&view), None, "it may be under way");
        view.joint_target = Some(ids(&[2]));
        assert_eq!(next_change(&view), set(&[2]));
    }

    #[test]
    fn who_lacks_least_takes_over_if_it_is_there_and_fit() {
        let member = |id| Member { id, ..Member::default() };
        let mut voters = [1, 2, 3, 4].map(member);
        let lag = |id: NodeId| [None, Some(7), Some(3), Some(3)][id.0 as usize - 1];
        assert_eq!(successor(&voters, lag), Some(NodeId(3)));
        voters[2].draining = true;
        assert_eq!(successor(&voters, lag), Some(NodeId(4)));
        voters[3].trouble = "the disk is full".into();
        assert_eq!(successor(&voters, lag), Some(NodeId(2)));
        assert_eq!(successor(&voters[..1], lag), None, "not heard");
        assert_eq!(successor(&voters, |_| Some(MAX_CAUGHT_UP_LAG + 1)), None, "far behind");
    }

    #[test]
    fn a_leader_that_cannot_link_or_whose_clock_is_wrong_makes_way_for_one_that_stays() {
        let member = |id, certified: bool| {
            let upstream_certificate_der = Bytes::from_static(if certified { &[1] } else { &[] });
            Member { id, upstream_certificate_der, ..Member::default() }
        };
        let mut members = [member(1, false), member(2, true), member(3, true), member(4, true)];
        let heard = |(node, clock_off_ms)| Heard { node, clock_off_ms, ..Heard::default() };
        let heard = [(1, 0), (2, -3_600_000), (3, 0), (4, 11_000)].map(heard);
        let mut meta = Meta { heard: heard.into(), ..Meta::default() };
        let lead = |members: &[Member], meta: &Meta| {
            [1, 2, 3, 4]
                .map(|me| preferred_leaders(me, members, meta).map(|(_, better)| Vec::from_iter(better)))
        };
        assert_eq!(lead(&members, &meta), [None, Some(vec![1, 3]), None, None]);
        meta.upstream = Some(Enroll::default());
        assert_eq!(lead(&members, &meta), [Some(vec![2, 3, 4]), Some(vec![3]), None, None]);
        members[2].upstream_certificate_der = Bytes::new();
        let linked = Some(vec![2, 4]);
        assert_eq!(lead(&members, &meta), [linked.clone(), Some(vec![]), linked, None]);
    }

    #[test]
    fn a_witness_makes_the_third_voter() {
        let mut view = view(3, &[1]);
        view.members[2].witness = true;
        assert_eq!(next_change(&view), set(&[1, 2, 3]));
        view.members.push(member(4));
        view.learners.insert(NodeId(4));
        assert_eq!(next_change(&view), set(&[1, 2, 4]), "who collects too is preferred");
    }

    #[test]
    fn voters_are_spread_over_zones() {
        let mut view = view(5, &[1, 2, 3]);
        view.members.iter_mut().take(3).for_each(|member| member.zone = "cellar".into());
        view.members[4].alive = false;
        assert_eq!(next_change(&view), set(&[1, 2, 4]));
    }

    prop_compose! {
        fn members()(alive in prop::bool::weighted(0.75), since in prop_oneof![Just(0u64), Just(999_900)],
                     draining in prop::bool::weighted(0.1), witness in prop::bool::weighted(0.2),
                     caught_up in prop::bool::weighted(0.8), zone in 0..3usize,
                     short in prop::bool::weighted(0.1)) -> MemberView {
            let zone = ["a", "b", "c"][zone].to_owned();
            MemberView { id: NodeId(0), zone, alive, since: Millis(since), draining, low_on_disk: short, witness, caught_up }
        }
    }

    prop_compose! {
        /// Any members, of which the first one to five vote; some voters may have been removed.
        fn views()(members in prop::collection::vec(members(), 1..9), voters in prop::sample::select(vec![1usize, 3, 5]),
                   removed in prop::option::weighted(0.2, 1u64..9)) -> MembershipView {
            let mut members = members;
            for (id, member) in (1..).zip(&mut members) {
                member.id = NodeId(id);
            }
            let voters = voters.min(if members.len() < 3 { 1 } else if members.len() < 5 { 3 } else { 5 });
            members[0].alive = true;
            let (voting, learning) = members.split_at(voters);
            let (voters, learners) = (voting.iter().map(|m| m.id).collect(), learning.iter().map(|m| m.id).collect());
            members.retain(|member| Some(member.id.0) != removed || member.id.0 == 1);
            let leader = NodeId(1);
            MembershipView { leader, members, voters, learners, changing: false, joint_target: None, now: NOW }
        }
    }

    fn apply(view: &mut MembershipView, change: MembershipChange) {
        match change {
            MembershipChange::AddLearner(id) => drop(view.learners.insert(id)),
            MembershipChange::RemoveLearner(id) => drop(view.learners.remove(&id)),
            MembershipChange::SetVoters(voters) => {
                let all: BTreeSet<NodeId> = view.voters.union(&view.learners).copied().collect();
                view.learners = all.difference(&voters).copied().collect();
                view.voters = voters;
            }
        }
    }

    proptest! {
        #[test]
        fn changes_are_safe_and_end(mut view in views()) {
            let members: BTreeMap<NodeId, MemberView> = view.members.iter().map(|m| (m.id, m.clone())).collect();
            for step in 0.. {
                prop_assert!(step < 12, "no end: {:?}", view);
                let Some(change) = next_change(&view) else { break };
                if let MembershipChange::SetVoters(voters) = &change {
                    prop_assert!(matches!(voters.len(), 1 | 3 | 5), "{:?}", voters);
                    let alive = |set: &BTreeSet<NodeId>| set.iter().filter(|id| members.get(id).is_some_and(|m| m.alive)).count();
                    prop_assert!(alive(voters) * 2 > voters.len(), "a quorum of the dead: {:?}", voters);
                    prop_assert!(alive(&view.voters) * 2 > view.voters.len(), "nobody could agree to {:?}", voters);
                    for id in voters.difference(&view.voters) {
                        let new = &members[id];
                        prop_assert!(new.alive && new.caught_up && !new.draining, "{:?} must not vote yet", new);
                    }
                }
                apply(&mut view, change);
            }
            // Whoever was removed has no vote any more, if anybody could decide that.
            let known = view.voters.iter().all(|id| members.contains_key(id));
            let alive = view.voters.iter().filter(|id| members.get(id).is_some_and(|m| m.alive)).count();
            prop_assert!(known || alive * 2 <= view.voters.len(), "{:?}", view);
        }
    }
}
