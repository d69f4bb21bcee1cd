//! Tests of the decision after a restore, on a site of five voters and the learner 6.

use super::*;
use crate::raft::history::tests::history;

const CONTINUE: Option<RestoreStep> = Some(RestoreStep::Continue { has_silent_member: false });

/// Node 1 has applied `applied[0]`, and so on. All but the `running` ones have withdrawn.
fn site(applied: &[u64], running: &[u64]) -> Vec<DataHolder> {
    let holder = |(id, applied): (u64, &u64)| DataHolder {
        node: GreetingNode {
            id,
            name: format!("vm{id}"),
            address: format!("vm{id}:1"),
            is_withdrawn: !running.contains(&id),
        },
        history: history(*applied, &[3], &[5]),
        has_quorum: false,
        knows_caller: true,
    };
    (1..).zip(applied).map(holder).collect()
}

fn decide(id: usize, answers: &[DataHolder]) -> Option<RestoreStep> {
    decide_without(&[], id, answers)
}

fn decide_without(silent_peers: &[String], id: usize, answers: &[DataHolder]) -> Option<RestoreStep> {
    let member =
        |id| Member { id, name: format!("vm{id}"), address: format!("vm{id}:1"), ..Member::default() };
    let members = Vec::from_iter((1..=6).map(member));
    let voter_sets = [(1..=5).collect()];
    RestoreView { own: &answers[id - 1], members: &members, voter_sets: &voter_sets, answers, silent_peers }
        .decide()
}

fn wait(obstacle: RestoreObstacle, newest: &str) -> Option<RestoreStep> {
    Some(RestoreStep::Wait(RestoreWait { obstacle, newest: newest.into() }))
}

#[test]
fn newest_voter_continues_once_the_other_voters_have_withdrawn() {
    let applied = [10, 20, 30, 50, 50, 40];
    assert_eq!(decide(4, &site(&applied, &[3, 4, 5])), None, "they can elect a leader");
    assert_eq!(decide(4, &site(&applied, &[4, 5])), wait(RestoreObstacle::OtherNode, "vm4"));
    assert_eq!(decide(5, &site(&applied, &[4, 5])), Some(RestoreStep::Withdraw));
    assert_eq!(decide(4, &site(&applied, &[4])), CONTINUE);
}

#[test]
fn silent_voter_or_another_history_needs_an_operator() {
    let silent = RestoreObstacle::Silent(vec!["vm5".into()]);
    assert_eq!(decide(4, &site(&[10, 20, 30, 40], &[4])), wait(silent, "vm4"));

    let mut answers = site(&[10, 20, 30, 40, 50], &[5]);
    answers[1].history = history(20, &[3, 15], &[5]);
    assert_eq!(decide(5, &answers), wait(RestoreObstacle::Diverged(vec!["vm2".into()]), "vm5"));
}

#[test]
fn only_a_running_voter_continues_while_a_learner_is_silent() {
    let applied = [10, 20, 30, 40, 50];
    assert_eq!(decide(5, &site(&applied, &[5])), Some(RestoreStep::Continue { has_silent_member: true }));
    assert_eq!(decide(5, &site(&applied, &[])), wait(RestoreObstacle::Silent(vec!["vm6".into()]), "vm5"));

    assert_eq!(decide(5, &site(&[10, 20, 30, 40, 50, 45], &[])), CONTINUE);
    assert_eq!(decide(6, &site(&[10, 20, 30, 40, 50, 60], &[6])), CONTINUE);
}

#[test]
fn nothing_is_decided_without_a_restore_beside_a_quorum_or_by_a_stranger() {
    assert_eq!(decide(2, &site(&[10, 20], &[1, 2])), None);
    assert_eq!(decide(7, &site(&[10, 20, 30, 40, 50, 60, 70], &[7])), None);

    let mut answers = site(&[10, 20, 30, 40, 50, 45], &[5, 6]);
    answers[5].has_quorum = true;
    assert_eq!(decide(5, &answers), None);
}

#[test]
fn node_that_the_newest_does_not_know_withdraws_despite_a_majority_and_then_waits() {
    let applied = [10, 20, 30, 40, 50, 45];
    let mut answers = site(&applied, &[3, 4, 5]);
    assert_eq!(decide(3, &answers), None);

    answers[4].knows_caller = false;
    assert_eq!(decide(3, &answers), Some(RestoreStep::Withdraw));
    assert_eq!(decide(3, &site(&applied, &[])), wait(RestoreObstacle::OtherNode, "vm5"));
}

#[test]
fn silent_listed_peer_stops_a_withdrawn_node_and_at_a_voters_address_any_node() {
    let step = |peer: &str, running: &[u64]| {
        decide_without(&[peer.into()], 5, &site(&[10, 20, 30, 40, 50, 45], running))
    };
    let waits_for = |name: &str| wait(RestoreObstacle::Silent(vec![name.into()]), "vm5");

    assert_eq!(step("new:1", &[5]), CONTINUE);
    assert_eq!(step("new:1", &[]), waits_for("new:1"));
    assert_eq!(step("vm2:1", &[5]), waits_for("vm2"), "its answer may be a clone's");
    assert_eq!(step("vm5:1", &[5]), CONTINUE);
}
