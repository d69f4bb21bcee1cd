//! The scenarios. With `--nocapture`, each prints its number of states or its counterexample.

#![allow(clippy::print_stdout, reason = "the runner captures it")]

use crate::accidents::AccidentKind::{self, *};
use crate::checker::{BrokenPromise, ModelCoverage, ModelScenario, StepOrder, check};
use crate::site::ModelRules::{self, Release0_6, Release0_7};

const ALL_ACCIDENTS: &[AccidentKind] =
    &[Crash, Wipe, Revert, Clone, Partition, RotateCa, Recover, Restore, Move, RenamedClone];

fn scenario(kinds: &'static [AccidentKind], max_accidents: u8, order: StepOrder) -> ModelScenario {
    ModelScenario {
        rules: ModelRules::Current,
        kinds,
        max_accidents,
        max_interruptions: max_accidents,
        order,
    }
}

fn assert_promises_kept(scenario: ModelScenario, min_states: usize) -> ModelCoverage {
    let coverage = check(scenario, &[]).unwrap_or_else(|run| panic!("{run:?}"));
    println!("{coverage:?}");

    assert!(coverage.states >= min_states, "{coverage:?}");
    assert!(coverage.healings > 0 || !scenario.kinds.contains(&Revert), "{coverage:?}");
    assert!(coverage.continuations > 0 || !scenario.kinds.contains(&Restore), "{coverage:?}");
    coverage
}

/// The `rules` of a release break the promise, and today's keep all promises in the same scenario.
fn assert_mended(
    rules: ModelRules,
    promise: &'static [BrokenPromise; 1],
    kinds: &'static [AccidentKind],
    accidents: u8,
) {
    let today = ModelScenario { max_interruptions: 1, ..scenario(kinds, accidents, StepOrder::FastestFirst) };
    let run = check(ModelScenario { rules, ..today }, promise)
        .expect_err("the model no longer finds this fault")
        .remove(0);
    println!("{run:?}");

    assert_eq!(run.promise, promise[0]);
    assert_promises_kept(today, 1);
}

#[test]
#[ignore = "full tier"]
fn promises_hold_for_any_three_accidents_of_which_one_strikes_between_two_steps() {
    let kinds = &[Crash, Wipe, Revert, Clone, Partition, RotateCa, Recover, Restore];
    let three = scenario(kinds, 3, StepOrder::FastestFirst);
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
    let coverage = assert_promises_kept(ModelScenario { max_interruptions: 1, ..three }, 1_000);
    assert!(coverage.replacements > 0 && coverage.healings == 0, "{coverage:?}");
}

#[test]
#[ignore = "full tier"]
fn replacing_machines_when_the_previous_one_is_ready_keeps_the_quorum() {
    let coverage = assert_promises_kept(scenario(&[ReplaceWhenReady], 3, StepOrder::FastestFirst), 1_000);
    assert!(coverage.replacements > 0 && coverage.healings == 0, "{coverage:?}");
}

#[test]
#[ignore = "full tier"]
fn release_0_6_loses_the_quorum_when_automation_waits_for_readiness() {
    assert_mended(Release0_6, &[BrokenPromise::QuorumLost], &[ReplaceWhenReady], 2);
}

#[test]
#[ignore = "full tier"]
fn release_0_6_lets_a_reverted_founder_evict_a_good_node() {
    assert_mended(Release0_6, &[BrokenPromise::NodeEvicted], &[Revert, Partition, Crash], 3);
}

#[test]
#[ignore = "full tier"]
fn release_0_6_discards_the_newest_state_when_two_machines_are_reverted_to_before_a_ca_rotation() {
    assert_mended(Release0_6, &[BrokenPromise::EntryDiscarded], &[RotateCa, Revert], 3);
}

#[test]
#[ignore = "full tier"]
fn release_0_6_founds_a_second_cluster_beside_a_recovered_unlisted_survivor() {
    assert_mended(Release0_6, &[BrokenPromise::SecondCluster], &[Wipe, Recover], 4);
}

#[test]
#[ignore = "full tier"]
fn release_0_7_forms_no_quorum_after_a_restore_of_all_machines() {
    assert_mended(Release0_7, &[BrokenPromise::NotHealed], &[Restore], 1);
}

#[test]
#[ignore = "full tier"]
fn release_0_7_forms_no_quorum_after_a_move() {
    assert_mended(Release0_7, &[BrokenPromise::NotHealed], &[Move], 1);
}

#[test]
#[ignore = "full tier"]
fn release_0_7_lets_a_clone_replace_its_original() {
    assert_mended(Release0_7, &[BrokenPromise::OriginalReplaced], &[RenamedClone, Crash], 2);
}
