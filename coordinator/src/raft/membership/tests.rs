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
    let learners = members.iter().map(|member| member.id).filter(|id| !voters.contains(&id.0)).collect();
    MembershipView {
        leader: NodeId(1),
        members,
        voters: ids(voters),
        learners,
        now: NOW,
        ..MembershipView::default()
    }
}

fn set_voters(voters: &[u64]) -> Option<MembershipChange> {
    Some(MembershipChange::SetVoters(ids(voters)))
}

fn mark_dead(view: &mut MembershipView, id: usize, for_ms: u64) {
    view.members[id - 1].alive = false;
    view.members[id - 1].since = Millis(NOW.0 - for_ms);
}

#[test]
fn dead_voter_is_replaced_early_only_by_a_node_that_joined_after_its_loss() {
    let change = |dead_for_ms, lost_at| {
        let mut view = view(4, &[1, 2, 3]);
        mark_dead(&mut view, 3, dead_for_ms);
        view.lost_at.insert(NodeId(3), lost_at);
        next_change(&view)
    };

    assert_eq!(change(NEWCOMER_REPLACES_AFTER_MS, 3), set_voters(&[1, 2, 4]));
    assert_eq!(change(NEWCOMER_REPLACES_AFTER_MS - 1, 3), None);
    assert_eq!(change(REPLACE_AFTER_MS - 1, 4), None, "node 4 was there before");
}

#[test]
fn raft_voters_grow_from_one_to_three_to_five_as_nodes_join() {
    assert_eq!(next_change(&view(1, &[1])), None);
    assert_eq!(next_change(&view(2, &[1])), None, "the second stays a learner");

    let mut joining = view(2, &[1]);
    joining.learners.clear();
    assert_eq!(next_change(&joining), Some(MembershipChange::AddLearner(NodeId(2))));

    assert_eq!(next_change(&view(3, &[1])), set_voters(&[1, 2, 3]));
    assert_eq!(next_change(&view(4, &[1, 2, 3])), None);
    assert_eq!(next_change(&view(5, &[1, 2, 3])), set_voters(&[1, 2, 3, 4, 5]));
    assert_eq!(next_change(&view(9, &[1, 2, 3, 4, 5])), None);
}

#[test]
fn raft_learner_is_promoted_only_if_caught_up_stable_and_no_change_is_pending() {
    let mut cluster = view(3, &[1]);
    cluster.members[2].caught_up = false;
    assert_eq!(next_change(&cluster), None);

    cluster.members[2].caught_up = true;
    cluster.members[2].since = NOW;
    assert_eq!(next_change(&cluster), None);

    cluster.changing = true;
    cluster.now.0 += PROMOTE_AFTER_MS;
    assert_eq!(next_change(&cluster), None, "one change at a time");

    cluster.changing = false;
    assert_eq!(next_change(&cluster), set_voters(&[1, 2, 3]));
}

#[test]
fn dead_voter_is_replaced_after_the_delay_if_a_learner_and_a_quorum_exist() {
    let mut view = view(4, &[1, 2, 3]);
    mark_dead(&mut view, 2, REPLACE_AFTER_MS - 1);
    assert_eq!(next_change(&view), None);

    view.now.0 += 1;
    assert_eq!(next_change(&view), set_voters(&[1, 3, 4]));

    view.members.truncate(3);
    view.learners.clear();
    assert_eq!(next_change(&view), None, "two voters would be worse than three of which one is dead");

    mark_dead(&mut view, 3, REPLACE_AFTER_MS);
    assert_eq!(next_change(&view), None, "without quorum nothing can be agreed on");
}

#[test]
fn five_voters_with_two_dead_shrink_to_the_three_live_ones() {
    let mut view = view(5, &[1, 2, 3, 4, 5]);
    mark_dead(&mut view, 2, REPLACE_AFTER_MS);
    mark_dead(&mut view, 4, REPLACE_AFTER_MS);
    assert_eq!(next_change(&view), set_voters(&[1, 3, 5]));
}

#[test]
fn shrinking_to_three_voters_prefers_live_nodes_over_zone_spread() {
    let mut view = view(5, &[1, 2, 3, 4, 5]);
    view.members[1].draining = true;
    view.members[4].zone = "branch".into();
    mark_dead(&mut view, 5, 400);
    assert_eq!(next_change(&view), set_voters(&[1, 3, 4]));
}

#[test]
fn removed_member_loses_its_vote_and_then_leaves_raft() {
    let mut view = view(4, &[1, 2, 3]);
    view.members.remove(1);
    assert_eq!(next_change(&view), set_voters(&[1, 3, 4]));

    view.voters = ids(&[1, 3, 4]);
    view.learners = ids(&[2]);
    assert_eq!(next_change(&view), Some(MembershipChange::RemoveLearner(NodeId(2))));

    view.learners.clear();
    view.members.remove(1);
    assert_eq!(next_change(&view), set_voters(&[1]), "never two");
}

#[test]
fn draining_voter_is_replaced_only_if_a_learner_exists() {
    let mut view = view(4, &[1, 2, 3]);
    view.members[1].draining = true;
    assert_eq!(next_change(&view), set_voters(&[1, 3, 4]));

    view.members.pop();
    view.learners.clear();
    assert_eq!(next_change(&view), None, "no node could stand in");
}

#[test]
fn draining_sole_voter_gives_its_vote_to_its_successor() {
    let mut view = view(2, &[1]);
    view.members[0].draining = true;
    assert_eq!(next_change(&view), None, "until it has a successor");

    view.next_leader = Some(NodeId(2));
    assert_eq!(next_change(&view), set_voters(&[2]), "in one change");

    let mut lost = view.clone();
    lost.members[1].alive = false;
    assert_eq!(next_change(&lost), None);

    view.voters = ids(&[2]);
    view.learners = ids(&[1]);
    assert_eq!(next_change(&view), None, "node 1 still leads until it has handed over");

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
fn impaired_voter_of_three_is_replaced_only_if_a_learner_exists() {
    let full = Member { id: 2, trouble: "the disk is nearly full".into(), ..Member::default() };
    for (members, change) in [(3, None), (4, set_voters(&[1, 3, 4]))] {
        let mut view = view(members, &[1, 2, 3]);
        view.members[1] = MemberView::of(&full, true, Millis(0), true);
        assert_eq!(next_change(&view), change);
    }
}

#[test]
fn impaired_voter_of_five_is_replaced_only_if_a_learner_exists() {
    for (members, change) in [(5, None), (6, set_voters(&[1, 3, 4, 5, 6]))] {
        let mut view = view(members, &[1, 2, 3, 4, 5]);
        view.members[1].impaired = true;
        assert_eq!(next_change(&view), change);
    }
}

#[test]
fn interrupted_joint_consensus_membership_change_is_completed() {
    let mut view = view(2, &[1, 2]);
    view.changing = true;
    assert_eq!(next_change(&view), None, "it may be under way");

    view.joint_target = Some(ids(&[2]));
    assert_eq!(next_change(&view), set_voters(&[2]));
}

#[test]
fn witness_becomes_the_third_voter_unless_a_collecting_node_can() {
    let mut view = view(3, &[1]);
    view.members[2].witness = true;
    assert_eq!(next_change(&view), set_voters(&[1, 2, 3]));

    view.members.push(member(4));
    view.learners.insert(NodeId(4));
    assert_eq!(next_change(&view), set_voters(&[1, 2, 4]), "a node that also collects is preferred");
}

#[test]
fn voters_are_spread_over_zones() {
    let mut view = view(5, &[1, 2, 3]);
    view.members.iter_mut().take(3).for_each(|member| member.zone = "cellar".into());
    view.members[4].alive = false;
    assert_eq!(next_change(&view), set_voters(&[1, 2, 4]));
}

prop_compose! {
    fn members()(alive in prop::bool::weighted(0.75), since in prop_oneof![Just(0u64), Just(999_900)],
                 draining in prop::bool::weighted(0.1), witness in prop::bool::weighted(0.2),
                 caught_up in prop::bool::weighted(0.8), zone in 0..3usize,
                 impaired in prop::bool::weighted(0.1)) -> MemberView {
        let zone = ["a", "b", "c"][zone].to_owned();
        MemberView { zone, alive, since: Millis(since), draining, impaired, witness, caught_up, ..member(0) }
    }
}

prop_compose! {
    /// Arbitrary members, of which the first one, three or five vote. A voter may have been removed from the members
    /// table.
    fn views()(members in prop::collection::vec(members(), 1..9), voters in prop::sample::select(vec![1usize, 3, 5]),
               removed in prop::option::weighted(0.2, 1u64..9)) -> MembershipView {
        let mut members = members;
        for (id, member) in (1..).zip(&mut members) {
            member.id = NodeId(id);
        }

        let voters = voters.min(if members.len() < 3 { 1 } else if members.len() < 5 { 3 } else { 5 });
        members[0].alive = true;
        let (voting, learning) = members.split_at(voters);
        let voters = voting.iter().map(|member| member.id).collect();
        let learners = learning.iter().map(|member| member.id).collect();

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

fn has_removed_voter(view: &MembershipView) -> bool {
    view.voters.iter().any(|id| view.members.iter().all(|member| member.id != *id))
}

proptest! {
    #[test]
    fn raft_membership_changes_keep_a_live_quorum_and_terminate(mut view in views()) {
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

        // A removed node loses its vote only if a majority is alive to decide that.
        let alive = view.voters.iter().filter(|id| members.get(id).is_some_and(|m| m.alive)).count();
        if !has_removed_voter(&view) || alive * 2 <= view.voters.len() {
            return Ok(());
        }

        // Otherwise it is one of three voters, and waits for a learner that is alive or has only just died.
        prop_assert_eq!(view.voters.len(), 3, "{:?}", view);
        let voters = view.voters.clone();
        let replacement = view.members.iter_mut().find(|m| {
            !voters.contains(&m.id) && !m.draining && (m.alive || m.since > Millis(0))
        });
        let replacement = replacement.expect("a learner that can replace the removed voter");
        *replacement = MemberView { alive: true, caught_up: true, since: Millis(0), ..replacement.clone() };

        let change = next_change(&view).expect("a change once the replacement is ready");
        apply(&mut view, change);
        prop_assert!(!has_removed_voter(&view), "{:?}", view);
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
fn voters_are_chosen_so_that_they_reach_each_other() {
    let mut site = headquarters_and_branches();
    assert_eq!(next_change(&site), None, "a full mesh keeps its voters");

    let between_branches = site.links.working.split_off(&(NodeId(4), NodeId(0)));
    assert_eq!(next_change(&site), None, "a short fault moves no vote");

    site.links.cut = between_branches;
    assert_eq!(next_change(&site), set_voters(&[1, 2, 4]));

    site.voters = ids(&[1, 2, 4]);
    site.learners = ids(&[3, 5, 6, 7]);
    site.links.cut.clear();
    assert_eq!(next_change(&site), None, "a new leader adds no voter whose links are not known to work");

    mark_dead(&mut site, 4, 40_000);
    site.members.truncate(5);
    site.learners = ids(&[3, 5]);
    assert_eq!(next_change(&site), None, "nor while a branch restarts");
}

#[test]
fn nodes_set_to_prefer_become_voters_and_those_set_to_never_only_as_a_last_resort() {
    let mut site = headquarters_and_branches();
    site.members[..3].iter_mut().for_each(|member| member.vote = VotePreference::Prefer);
    assert_eq!(next_change(&site), set_voters(&[1, 2, 3, 4, 5]));

    site.members[3..].iter_mut().for_each(|member| member.vote = VotePreference::Never);
    assert_eq!(next_change(&site), set_voters(&[1, 2, 3]));

    site.members.iter_mut().for_each(|member| member.vote = VotePreference::Never);
    assert_eq!(next_change(&site), set_voters(&[1]), "one must vote");
}

#[test]
fn designated_next_leader_becomes_a_voter_even_if_it_is_draining() {
    let mut site = view(4, &[1, 2, 3]);
    site.members[3].draining = true;
    site.next_leader = Some(NodeId(4));
    assert_eq!(next_change(&site), set_voters(&[1, 2, 4]));
}

#[test]
fn two_voters_keep_their_votes_while_the_replacement_of_the_third_catches_up() {
    let mut view = view(4, &[1, 2, 3]);
    view.members.remove(2);
    view.members[2].caught_up = false;
    assert_eq!(next_change(&view), None);

    view.members[2].caught_up = true;
    assert_eq!(next_change(&view), set_voters(&[1, 2, 4]));
}

#[test]
fn member_that_the_previous_leader_had_lost_stays_absent_for_the_next() {
    let led = Duration::from_secs(1);
    let meta =
        Meta { heard: vec![quire_proto::store::Heard { node: 1, ..Default::default() }], ..Meta::default() };

    assert_eq!([1, 2].map(|id| initial_silence(&meta, NodeId(id), led)), [led, Duration::MAX]);
    assert_eq!(initial_silence(&Meta::default(), NodeId(2), led), led);
}

#[test]
fn voters_do_not_grow_for_a_leader_that_is_to_give_up_its_vote() {
    for leader in
        [MemberView { draining: true, ..member(1) }, MemberView { vote: VotePreference::Never, ..member(1) }]
    {
        let mut view = view(5, &[1, 2, 3]);
        view.next_leader = Some(leader.id);
        view.members[0] = leader;
        assert_eq!(next_change(&view), None);
    }
}

#[test]
fn two_voters_keep_their_votes_while_the_replacement_of_the_third_restarts() {
    let mut view = view(4, &[1, 2, 3]);
    mark_dead(&mut view, 4, 1);
    view.members.remove(2);
    assert_eq!(next_change(&view), None);
}

#[test]
fn leader_without_direct_links_is_among_three_voters_all_the_same() {
    let mut view = view(4, &[1]);
    view.next_leader = Some(view.leader);
    view.links.cut = (2..=4).map(|id| (view.leader, NodeId(id))).collect();
    assert_eq!(next_change(&view), set_voters(&[1, 2, 3]));
}

#[test]
fn preferred_learner_gets_no_vote_before_its_links_work() {
    let mut view = view(4, &[1, 2, 3]);
    view.members[3].vote = VotePreference::Prefer;
    view.links.probing = ids(&[2, 3, 4]);
    assert_eq!(next_change(&view), None);
}
