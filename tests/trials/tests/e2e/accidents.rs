//! Fault injection with real processes in network namespaces: one round of every accident, and a rolling
//! upgrade under load.
//!
//! The invariants are checked on the recorded history. Without root or network namespaces, each test is
//! skipped.

use quire_tests::process::print_stderr;
use quire_trials::accidents::{AccidentOptions, run, upgrade};
use std::time::Duration;

#[test]
#[ignore = "full tier"]
fn cluster_of_real_processes_survives_one_round_of_every_injected_fault() {
    let options = AccidentOptions { seed: 1, lasts: Duration::ZERO, nodes: 3 };
    let Some(report) = run(&options).unwrap() else { return };
    print_stderr(&format!("{:?}", report.counts));
    assert_eq!(report.too_little_activity(), None);
}

#[test]
#[ignore = "full tier"]
fn rolling_upgrade_under_load_loses_no_reading() {
    let Some(upgrade) = upgrade::run(3, 1).unwrap() else { return };
    let shown = upgrade.counts.get("readings that nodes showed").copied().unwrap_or(0);
    assert!(upgrade.readings > 300 && shown > 300, "not run: {upgrade:?}");
    print_stderr(&format!("{:?}, units unowned for {:?}", upgrade.counts, upgrade.unowned));
}
