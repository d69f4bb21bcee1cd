//! Tests of readiness, failure tolerance and `ok-to-stop`.

use quire_proto::id::Millis;
use quire_proto::store::Member;

use super::*;

/// A cluster that node 1 leads. Node N is the Nth character: `V` is a voter and `L` a learner, in lower case if it is
/// offline. `C` is a voter that catches up, `N` a learner with `--vote never`, and `x` a voter that is no member.
fn cluster(nodes: &str) -> QuorumView {
    let mut members = Vec::new();
    let mut voters = BTreeSet::new();
    for (id, kind) in (1..).zip(nodes.chars()) {
        if "VvCx".contains(kind) {
            voters.insert(NodeId(id));
        }
        if kind != 'x' {
            let vote = if kind == 'N' { VotePreference::Never } else { VotePreference::Auto };
            let member = Member { id, vote: vote.into(), ..Member::default() };
            members.push(MemberView::of(&member, kind.is_uppercase(), Millis(0), kind != 'C'));
        }
    }
    QuorumView { leader: Some(NodeId(1)), members, voter_sets: vec![voters], cut: BTreeSet::new() }
}

fn new_process(id: u64) -> OwnState {
    OwnState { id: NodeId(id), is_caught_up: true, ..OwnState::default() }
}

#[test]
fn failure_tolerance_counts_only_live_members_that_have_caught_up() {
    let cases =
        [("V", 0), ("VL", 0), ("VVV", 1), ("VVvL", 0), ("VVxL", 0), ("VVC", 0), ("VVVVV", 2), ("VVVVv", 1)];
    for (nodes, tolerance) in cases {
        assert_eq!(cluster(nodes).failure_tolerance(), tolerance, "{nodes}");
    }

    assert_eq!(QuorumView { leader: None, ..cluster("VVV") }.failure_tolerance(), 0);
}

#[test]
fn node_may_stop_only_if_the_other_voters_are_a_majority() {
    let missing = || Err(StopRefusal::VotersMissing(vec![NodeId(3)]));
    let cases = [
        ("V", 1, Err(StopRefusal::OnlyVoter)),
        ("VL", 1, Err(StopRefusal::OnlyVoter)),
        ("VL", 2, Ok(())),
        ("VLL", 1, Err(StopRefusal::VotersChanging)),
        ("VVV", 1, Ok(())),
        ("VVv", 2, missing()),
        ("VVC", 2, missing()),
        ("VVxL", 2, missing()),
        ("VVv", 3, Ok(())),
        ("VVvN", 4, Ok(())),
        ("VVvVV", 2, Ok(())),
    ];
    for (nodes, node, verdict) in cases {
        assert_eq!(cluster(nodes).ok_to_stop(NodeId(node)), verdict, "node {node} of {nodes}");
    }

    let leaderless = QuorumView { leader: None, ..cluster("VVVL") };
    assert_eq!(leaderless.ok_to_stop(NodeId(4)), Err(StopRefusal::NoQuorum));
}

#[test]
fn nothing_may_fail_and_a_new_voter_is_not_ready_until_the_change_is_finished() {
    let mut view = cluster("VLL");
    view.voter_sets.push([1, 2, 3].map(NodeId).into());

    assert_eq!(view.failure_tolerance(), 0);
    assert_eq!(view.ok_to_stop(NodeId(2)), Err(StopRefusal::VotersChanging));
    assert_eq!(view.readiness(new_process(1)), Ok(()));
    assert_eq!(view.readiness(new_process(2)), Err(NotReady::AwaitsVote));
}

#[test]
fn only_relay_between_two_voters_may_not_stop() {
    let with_cut = |nodes| QuorumView { cut: [(NodeId(2), NodeId(3))].into(), ..cluster(nodes) };

    assert_eq!(with_cut("VVV").ok_to_stop(NodeId(1)), Err(StopRefusal::OnlyRelay));
    assert_eq!(with_cut("VVV").ok_to_stop(NodeId(2)), Ok(()));
    assert_eq!([with_cut("VVV").failure_tolerance(), with_cut("VVVN").failure_tolerance()], [0, 1]);
}

#[test]
fn learner_is_ready_only_if_no_vote_is_due_to_it() {
    let cases = [
        ("V", 1, Ok(())),
        ("VL", 2, Ok(())),
        ("VVv", 2, Ok(())),
        ("VVvN", 4, Ok(())),
        ("VVVL", 4, Ok(())),
        ("VLL", 3, Err(NotReady::AwaitsVote)),
        ("VVvL", 4, Err(NotReady::AwaitsVote)),
        ("VVxL", 4, Err(NotReady::AwaitsVote)),
        ("VVVVvL", 6, Err(NotReady::AwaitsVote)),
        ("VVvLL", 5, Err(NotReady::AwaitsReplacement)),
        ("VVvLN", 5, Ok(())),
        ("VVC", 3, Err(NotReady::CatchingUp)),
        ("VVVl", 4, Err(NotReady::CatchingUp)),
    ];
    for (nodes, node, verdict) in cases {
        assert_eq!(cluster(nodes).readiness(new_process(node)), verdict, "node {node} of {nodes}");
    }

    assert_eq!(cluster("VVvLL").readiness(OwnState { was_ready: true, ..new_process(5) }), Ok(()));
}

#[test]
fn node_is_not_ready_without_a_leader_or_while_it_replays_the_log_or_founds_alone() {
    let leaderless = QuorumView { leader: None, ..cluster("VvvL") };
    assert_eq!(leaderless.readiness(new_process(4)), Err(NotReady::NoQuorum));

    let replaying = OwnState { is_caught_up: false, ..new_process(2) };
    assert_eq!(cluster("VVV").readiness(replaying), Err(NotReady::CatchingUp));

    let founder = OwnState { is_lone_founder: true, ..new_process(1) };
    assert_eq!(cluster("V").readiness(founder), Err(NotReady::LoneFounder));
}
