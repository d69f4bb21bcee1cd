//! Tests of the voter selection.

use super::*;

use proptest::prelude::*;

const NOW: Millis = Millis(1_000_000);

fn member(id: u64) -> MemberView {
    MemberView {
        id: NodeId(id),
        zone: "hq".into(),
        alive: true,
        since: Millis(0),
        draining: false,
        impaired: false,
        witness: false,
        caught_up: true,
        vote: VotePreference::Auto,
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
    MembershipView { leader, members, voters, learners, now: NOW, ..MembershipView::default() }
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
    assert_eq!(next_change(&view), None, "no node could stand in");
}

#[test]
fn a_draining_sole_voter_gives_its_vote_to_another() {
    let mut view = view(2, &[1]);
    view.members[0].draining = true;
    assert_eq!(next_change(&view), None, "until it has a successor");
    view.next_leader = Some(NodeId(2));
    assert_eq!(next_change(&view), set(&[2]), "in one change");
    let mut lost = view.clone();
    lost.members[1].alive = false;
    assert_eq!(next_change(&lost), None);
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
fn an_impaired_voter_is_replaced_where_another_can_vote() {
    let full = Member { id: 2, trouble: "the disk is nearly full".into(), ..Member::default() };
    for (members, change) in [(3, None), (4, set(&[1, 3, 4]))] {
        let mut view = view(members, &[1, 2, 3]);
        view.members[1] = MemberView::of(&full, (true, Millis(0)), true);
        assert_eq!(next_change(&view), change);
    }
}

#[test]
fn who_is_short_of_disk_votes_unless_another_can() {
    for (members, change) in [(5, None), (6, set(&[1, 3, 4, 5, 6]))] {
        let mut view = view(members, &[1, 2, 3, 4, 5]);
        view.members[1].impaired = true;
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
        MemberView { zone, alive, since: Millis(since), draining, impaired: short, witness, caught_up, ..member(0) }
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
        MembershipView { leader, members, voters, learners, now: NOW, ..MembershipView::default() }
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
                prop_assert!(alive(&view.voters) * 2 > view.voters.len(), "no node could agree to {:?}", voters);
                for id in voters.difference(&view.voters) {
                    let new = &members[id];
                    prop_assert!(new.alive && new.caught_up && !new.draining, "{:?} must not vote yet", new);
                }
            }
            apply(&mut view, change);
        }
        // A removed node has no vote any more, if a majority could decide that.
        let known = view.voters.iter().all(|id| members.contains_key(id));
        let alive = view.voters.iter().filter(|id| members.get(id).is_some_and(|m| m.alive)).count();
        prop_assert!(known || alive * 2 <= view.voters.len(), "{:?}", view);
    }
}

/// Nodes 1 to 3 at headquarters and 4 to 7 in a branch each, with one vote for each zone.
fn headquarters_and_branches() -> MembershipView {
    let mut site = view(7, &[1, 4, 5, 6, 7]);
    site.members[3..].iter_mut().for_each(|member| member.zone = format!("branch{}", member.id));
    site.next_leader = Some(site.leader);
    site.links.probing = ids(&[1, 2, 3, 4, 5, 6, 7]);
    site.links.working = (1..=7).flat_map(|a| (a + 1..=7).map(move |b| (NodeId(a), NodeId(b)))).collect();
    site
}

#[test]
fn voters_reach_each_other() {
    let mut site = headquarters_and_branches();
    assert_eq!(next_change(&site), None, "a full mesh keeps its voters");
    let between_branches = site.links.working.split_off(&(NodeId(4), NodeId(0)));
    assert_eq!(next_change(&site), None, "a short fault moves no vote");
    site.links.cut = between_branches;
    assert_eq!(next_change(&site), set(&[1, 2, 4]));
    (site.voters, site.learners) = (ids(&[1, 2, 4]), ids(&[3, 5, 6, 7]));
    site.links.cut.clear();
    assert_eq!(next_change(&site), None, "a new leader adds no voter whose links are not known to work");
    dead(&mut site, 4, 40_000);
    site.members.truncate(5);
    site.learners = ids(&[3, 5]);
    assert_eq!(next_change(&site), None, "nor while a branch restarts");
}

#[test]
fn the_operator_decides_which_nodes_vote() {
    let mut site = headquarters_and_branches();
    site.members[..3].iter_mut().for_each(|member| member.vote = VotePreference::Prefer);
    assert_eq!(next_change(&site), set(&[1, 2, 3, 4, 5]));
    site.members[3..].iter_mut().for_each(|member| member.vote = VotePreference::Never);
    assert_eq!(next_change(&site), set(&[1, 2, 3]));
    site.members.iter_mut().for_each(|member| member.vote = VotePreference::Never);
    assert_eq!(next_change(&site), set(&[1]), "one must vote");
}

#[test]
fn the_next_leader_votes_even_if_it_is_drained() {
    let mut site = view(4, &[1, 2, 3]);
    site.members[3].draining = true;
    site.next_leader = Some(NodeId(4));
    assert_eq!(next_change(&site), set(&[1, 2, 4]));
}
