//! The scenarios. With `--nocapture`, each prints its number of states or its counterexample.

#![allow(clippy::print_stdout, reason = "the runner captures it")]

use crate::accidents::AccidentKind::{self, *};
use crate::checker::{BrokenPromise, ModelScenario, StepOrder, check};
use crate::site::ModelRules;

const ALL_ACCIDENTS: &[AccidentKind] = &[Crash, Wipe, Revert, Clone, Partition, RotateCa, Recover];

fn scenario(kinds: &'static [AccidentKind], max_accidents: u8, order: StepOrder) -> ModelScenario {
    ModelScenario {
        rules: ModelRules::Current,
        kinds,
        max_accidents,
        max_interruptions: max_accidents,
        order,
    }
}

fn assert_promises_kept(scenario: ModelScenario, min_states: usize) {
    let coverage = check(scenario, &[]).unwrap_or_else(|run| panic!("{run:?}"));
    println!("{coverage:?}");

    assert!(coverage.states >= min_states, "{coverage:?}");
    assert_eq!(coverage.healings > 0, scenario.kinds.contains(&Revert), "{coverage:?}");
}

fn assert_release_0_6_breaks(
    promise: &'static [BrokenPromise; 1],
    kinds: &'static [AccidentKind],
    accidents: u8,
) {
    let old = ModelScenario {
        rules: ModelRules::Release0_6,
        ..scenario(kinds, accidents, StepOrder::FastestFirst)
    };
    let run = check(old, promise).expect_err("the model no longer finds this fault");
    println!("{run:?}");

    assert_eq!(run.promise, promise[0]);
}

#[test]
#[ignore = "full tier"]
fn promises_hold_for_any_three_accidents_of_which_one_strikes_between_two_steps() {
    let three = scenario(ALL_ACCIDENTS, 3, StepOrder::FastestFirst);
    assert_promises_kept(ModelScenario { max_interruptions: 1, ..three }, 1_000_000);
}

#[test]
#[ignore = "full tier"]
fn promises_hold_for_any_two_accidents_between_any_two_steps() {
    assert_promises_kept(scenario(ALL_ACCIDENTS, 2, StepOrder::FastestFirst), 30_000);
}

#[test]
#[ignore = "full tier"]
fn promises_hold_for_any_one_accident_in_every_order_of_steps() {
    assert_promises_kept(scenario(ALL_ACCIDENTS, 1, StepOrder::Every), 20_000);
}

#[test]
#[ignore = "full tier"]
fn replacing_machines_when_ok_to_stop_allows_it_keeps_the_quorum() {
    let three = scenario(&[ReplaceWhenAllowed, Crash, Partition], 3, StepOrder::FastestFirst);
    assert_promises_kept(ModelScenario { max_interruptions: 1, ..three }, 1_000);
}

#[test]
#[ignore = "full tier"]
fn replacing_machines_when_the_previous_one_is_ready_keeps_the_quorum() {
    assert_promises_kept(scenario(&[ReplaceWhenReady], 3, StepOrder::FastestFirst), 1_000);
}

#[test]
#[ignore = "full tier"]
fn release_0_6_loses_the_quorum_when_automation_waits_for_readiness() {
    assert_release_0_6_breaks(&[BrokenPromise::QuorumLost], &[ReplaceWhenReady], 2);
}

#[test]
#[ignore = "full tier"]
fn release_0_6_lets_a_reverted_founder_evict_a_good_node() {
    assert_release_0_6_breaks(&[BrokenPromise::NodeEvicted], &[Revert, Partition, Crash], 3);
}

#[test]
#[ignore = "full tier"]
fn release_0_6_discards_the_newest_state_when_two_machines_are_reverted_to_before_a_ca_rotation() {
    assert_release_0_6_breaks(&[BrokenPromise::EntryDiscarded], &[RotateCa, Revert], 3);
}

#[test]
#[ignore = "full tier"]
fn release_0_6_founds_a_second_cluster_beside_a_recovered_unlisted_survivor() {
    assert_release_0_6_breaks(&[BrokenPromise::SecondCluster], &[Wipe, Recover], 4);
}
