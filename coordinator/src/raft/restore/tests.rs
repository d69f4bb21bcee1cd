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
            is_withdrawn: !running.contains(&id),
            ..Default::default()
        },
        history: history(*applied, &[3], &[5]),
        has_quorum: false,
        knows_caller: true,
    };
    (1..).zip(applied).map(holder).collect()
}

fn decide(id: usize, answers: &[DataHolder]) -> Option<RestoreStep> {
    let members =
        Vec::from_iter((1..=6).map(|id| Member { id, name: format!("vm{id}"), ..Member::default() }));
    let voter_sets = [(1..=5).collect()];
    RestoreView {
        own: &answers[id - 1],
        members: &members,
        voter_sets: &voter_sets,
        answers,
        silent_peers: &[],
    }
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
