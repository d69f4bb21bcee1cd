//! The simulation as part of `make test`.
//!
//! `make sim` runs seeds by the thousand. These tests run a few fixed seeds, and those that once failed.

use std::collections::BTreeMap;

use quire_coordinator::raft::timing::{MAX_BEAT_MS, MIN_BEAT_MS};

use crate::checks::{heartbeat, slow_storage};
use crate::partial::PartialFault;
use crate::{SimReport, run, run_all, run_scenario, total_counts};

/// Seeds and their minutes of faults. With the regression seeds they must cover [`REQUIRED_EVENTS`]; `make sim` prints the
/// events of any other seed.
const SEEDS: [(u64, u64); 5] = [(2, 5), (5, 5), (6, 5), (14, 3), (23, 3)];

/// Seeds that once failed, with their minutes of faults and what they found. A seed is kept even if a later
/// change gives it another course.
const REGRESSION_SEEDS: &[(u64, u64, &str)] = &[
    (
        101,
        4,
        "a leader's own directory was not known to be older: nobody remembered what it had acknowledged itself",
    ),
    (214, 4, "the same"),
    (
        653,
        1,
        "entries that had waited for a slow disk set a follower's heartbeat back, and it began an election",
    ),
    (7, 10, "a leader that was asked to hand over to itself took no more writes"),
    (2069, 10, "a rightful node was shut out by what was said of its predecessor before a partition"),
    (
        7043,
        7,
        "of the simulation: a process that had stood still never saw that others had closed its streams",
    ),
    (10027, 4, "of the simulation: a node that had no tables yet counted as one that sends"),
];

/// Events that must occur at least once over all seeds.
const REQUIRED_EVENTS: &[&str] = &[
    "kills",
    "power cuts",
    "batches lost with power",
    "pauses",
    "suspensions",
    "partitions",
    "one-way partitions",
    "lossy spells",
    "slow spells",
    "full disks",
    "slow disks",
    "clock jumps",
    "upstream away",
    "transfers",
    "drains",
    "replacements",
    "lost voters replaced",
    "units let go of",
    "processes shut out",
    "paces slowed",
    "paces quickened",
    "outages",
    "isolations",
    "rollbacks",
    "clones",
    "snapshots installed",
    "logs too large",
    "logs kept for a snapshot",
    "trials",
    "sweeps of former owners",
    "units swept right after a planned move",
    "ownership checked without a node",
    "partial faults",
    "paths changed",
    "results pulled",
    "resignations",
    "damping checked",
    "slow storage",
    "pairs of faults",
    "cluster versions raised",
];

/// Runs seeds on two threads and asserts that none fails.
fn run_and_check(seeds: impl Iterator<Item = (u64, u64)>) -> Vec<SimReport> {
    let minutes: BTreeMap<u64, u64> = seeds.collect();
    let reports = run_all(minutes.clone().into_iter(), 2, false, |_| {});
    let wrong = |report: &SimReport| {
        let (seed, wrong) = (report.seed, report.failure()?);
        let replay = format!("--seeds 1 --from {seed} --minutes {} --trace", minutes[&seed]);
        Some(format!("seed {seed}: {wrong}; `make sim SIM=\"{replay}\"`"))
    };
    let wrong: Vec<String> = reports.iter().filter_map(wrong).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    reports
}

#[test]
fn the_same_seed_is_the_same_run() {
    let (one, other) = (run(4, 30, false), run(4, 30, false));
    assert_eq!(one, other);
    assert_ne!(one.trace, run(5, 30, false).trace, "the trace tells runs apart");
}

#[test]
fn slow_disks_cause_no_elections_and_quick_ones_a_quick_replacement() {
    for seed in 1..=3 {
        let seen = run_scenario(seed, heartbeat::run);
        assert!((MIN_BEAT_MS + 1..=MAX_BEAT_MS).contains(&seen.slow_ms), "seed {seed}: {seen:?}");
        assert_eq!((seen.elections, seen.disruptions), (0, 0), "seed {seed}: {seen:?}");
        assert_eq!(seen.quick_ms, MIN_BEAT_MS, "seed {seed}: {seen:?}");
        assert!((1..1_000).contains(&seen.replaced.as_millis()), "seed {seed}: {seen:?}");
        let by_timeouts = (seen.without_quorum_ms, seen.after_outage_ms, seen.distant_elections);
        assert_eq!(by_timeouts, (MAX_BEAT_MS, MIN_BEAT_MS, 0), "seed {seed}: {seen:?}");
    }
}

#[test]
fn slow_storage_only_delays_readings_and_elections() {
    for (seed, nodes, sync_ms) in [(1, 3, 1_300), (2, 3, 2_200), (3, 3, 5_000), (4, 1, 5_000)] {
        let report = run_scenario(seed, |world| slow_storage::run(world, nodes, sync_ms));
        assert_eq!(report, Ok(()), "{nodes} nodes, {sync_ms} ms a sync");
    }
}

#[test]
fn fixed_and_regression_seeds_keep_the_invariants_under_every_kind_of_fault() {
    let regressions = REGRESSION_SEEDS.iter().map(|(seed, minutes, _)| (*seed, *minutes));
    let reports = run_and_check(regressions.chain(SEEDS));
    assert_eq!(reports.len(), SEEDS.len() + REGRESSION_SEEDS.len());
    let counts = total_counts(&reports);
    let missing: Vec<&str> = REQUIRED_EVENTS
        .iter()
        .copied()
        .chain(PartialFault::ALL.map(PartialFault::event))
        .filter(|fault| !counts.contains_key(fault))
        .collect();
    assert!(missing.is_empty(), "never happened: {missing:?} in {counts:?}");
}
