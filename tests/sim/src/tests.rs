//! The simulation as part of CI and of `make test-full`.
//!
//! `make sim` runs seeds by the thousand, and these tests a few. A seed takes another course with every change of the code, so
//! it is no regression test: a fault that it finds gets a directed test.

use std::collections::BTreeMap;

use quire_coordinator::raft::timing::{MAX_BEAT_MS, MAX_VOTE_BEAT_MS, MIN_BEAT_MS};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;

use crate::checks::{heartbeat, readers, slow_storage};
use crate::partial::PartialFault;
use crate::site::SiteStage;
use crate::{SimReport, faults, plan, run, run_all, run_scenario, runtime, scenario, total_counts};

/// Seeds and their minutes of faults. They must cover [`REQUIRED_EVENTS`]; `make sim` prints the events of any other seed.
const SEEDS: [(u64, u64); 17] = [
    (2, 5),
    (5, 5),
    (6, 5),
    (7, 1),
    (14, 3),
    (23, 3),
    (47, 1),
    (82, 0),
    (85, 0),
    (101, 4),
    (199, 0),
    (214, 4),
    (653, 1),
    (2069, 1),
    (7043, 1),
    (7044, 1),
    (10027, 4),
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
    "failed logins",
    "successful logins",
    "sites changed during the faults",
    "answers listed",
    "lost meters with an alert",
    "marks of blocks",
    "readings of stand-ins",
    "printers in blocks with one reader",
    "meters kept from a nearer node",
    "days skipped for a printer",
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

    let describe_failure = |report: &SimReport| {
        let failure = report.failure()?;
        let seed = report.seed;
        let replay = format!("--seeds 1 --from {seed} --minutes {} --trace", minutes[&seed]);
        Some(format!("seed {seed}: {failure}; `make sim SIM=\"{replay}\"`"))
    };
    let failures: Vec<String> = reports.iter().filter_map(describe_failure).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    reports
}

#[test]
#[ignore = "full tier"]
fn simulation_trace_is_equal_for_the_same_seed_and_differs_for_another() {
    let first = run(4, 30, false);
    let second = run(4, 30, false);

    assert_eq!(first, second);
    assert_ne!(first.trace, run(5, 30, false).trace, "the trace tells runs apart");
}

#[test]
#[ignore = "full tier"]
fn printers_reach_the_nearest_node_that_gets_their_meters() {
    let violation = run_scenario(11, |world| async move {
        let mut rng = SmallRng::seed_from_u64(world.params.seed);
        scenario::bootstrap_cluster(&world).await;
        for _ in 0..2 {
            assert!(scenario::join(&world).await);
        }
        runtime::sleep_ms(5_000).await;
        faults::upgrade(&world, &mut rng).await;

        world.site.advance_to(SiteStage::DuringFaults);
        scenario::apply_settings(&world, plan::settings(&mut rng)).await;
        runtime::sleep_ms(60_000).await;
        readers::check_rule(&world, &mut rng).await;
        world.checks.violation()
    });

    assert_eq!(violation, None);
}

#[test]
#[ignore = "full tier"]
fn adaptive_heartbeat_avoids_elections_on_slow_disks_and_fails_over_within_a_second_on_fast_ones() {
    for seed in 1..=3 {
        let report = run_scenario(seed, heartbeat::run);

        assert!(
            (MIN_BEAT_MS + 1..=MAX_BEAT_MS).contains(&report.slow_disk_beat_ms),
            "seed {seed}: {report:?}"
        );
        assert_eq!((report.slow_disk_elections, report.rejoin_elections), (0, 0), "seed {seed}: {report:?}");
        assert_eq!(report.fast_disk_beat_ms, MIN_BEAT_MS, "seed {seed}: {report:?}");
        assert!((1..1_000).contains(&report.failover_time.as_millis()), "seed {seed}: {report:?}");

        assert_eq!(
            (report.outage_beat_ms, report.distant_elections),
            (MAX_BEAT_MS, 0),
            "seed {seed}: {report:?}"
        );
        // A few late replies count for the 99th percentile for up to five minutes.
        assert!(report.after_outage_beat_ms <= MAX_VOTE_BEAT_MS, "seed {seed}: {report:?}");
    }
}

#[test]
#[ignore = "full tier"]
fn simulated_slow_storage_only_delays_readings_and_elections() {
    for (seed, nodes, sync_ms) in [(1, 3, 1_300), (2, 3, 2_200), (3, 3, 5_000), (4, 1, 5_000)] {
        let report = run_scenario(seed, |world| slow_storage::run(world, nodes, sync_ms));
        assert_eq!(report, Ok(()), "{nodes} nodes, {sync_ms} ms a sync");
    }
}

#[test]
#[ignore = "full tier"]
#[allow(clippy::print_stdout)]
fn two_slow_writes_a_minute_hardly_raise_the_traffic_of_a_branch() {
    for (seed, sync_ms) in [(1, 700), (3, 5_000)] {
        let calls = run_scenario(seed, |world| slow_storage::count_branch_calls(world, sync_ms)).unwrap();
        println!("{sync_ms} ms a write: {calls:?}");

        let usual: u64 = calls.none_slow.values().sum();
        assert!(usual < 500);
        for slow in [calls.all_slow, calls.leader_slow, calls.branch_slow] {
            assert!(slow.values().sum::<u64>() < usual * 9 / 4, "{slow:?}");
        }
    }
}

#[test]
#[ignore = "full tier"]
fn cluster_simulation_keeps_its_invariants_under_all_faults_for_fixed_seeds() {
    let reports = run_and_check(SEEDS.into_iter());
    assert_eq!(reports.len(), SEEDS.len());

    let counts = total_counts(&reports);
    let missing: Vec<&str> = REQUIRED_EVENTS
        .iter()
        .copied()
        .chain(PartialFault::ALL.map(PartialFault::event))
        .filter(|event| !counts.contains_key(event))
        .collect();
    assert!(missing.is_empty(), "never happened: {missing:?} in {counts:?}");
}
