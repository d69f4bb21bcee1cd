//! Discovery test on a large, lossy network: 65,536 addresses, of which 1,024 respond, with 20 ms of delay
//! and 2 % loss in each direction.

use anyhow::{Context, Result, ensure};
use quire_tests::lab::DirectLab;
use quire_trials::bench::{discover, sweep::sparse};
use std::collections::BTreeSet;

#[test]
#[ignore = "full tier"]
fn all_devices_of_a_lossy_class_b_network_are_found() -> Result<()> {
    let lab = DirectLab::start()?;
    let responder = lab.start_responder(sparse(1 << 16, 20, 20))?;

    // With the defaults (v2c, then v1 for addresses that stay silent, three attempts each), a device is missed once in
    // 250 million. Only the rate limit is lifted.
    let target = format!("{}/16", lab.first_address());
    let (cost, summary) = discover(&lab, &responder, &target, &["--rate", "0", "--no-read"])?;

    let mut found = BTreeSet::new();
    for line in cost.stdout.lines() {
        let device: serde_json::Value = serde_json::from_str(line).context("read a device")?;
        let address = device["address"].as_str().with_context(|| format!("no address in {device}"))?;
        ensure!(found.insert(address.to_owned()), "{address} is there twice");
    }

    let expected: BTreeSet<String> = (0..1024).map(|n| responder.spec.address(n).to_string()).collect();
    let missed: Vec<&String> = expected.difference(&found).collect();
    ensure!(found == expected, "{} found, missed {missed:?}: {summary}", found.len());
    ensure!(summary["responders"] == 1024, "{summary}");
    let seen = responder.stats()?;
    ensure!(seen.lost > 0 && seen.sets == 0, "{seen:?}");
    Ok(())
}
