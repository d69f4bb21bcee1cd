//! Tests of the order and number of a sweep's packets, as the simulated network counts them.

use anyhow::{Context as _, Result, ensure};
use quire_tests::cluster::{Programs, TRANSITION_TIMEOUT, TestCluster};
use quire_tests::lab::{DirectLab, ResponderProcess};
use quire_tests::process::wait;
use quire_tests::responder::ResponderSpec;
use quire_trials::bench::breadth::{running_counts, settings};
use quire_trials::bench::sweep::sparse;

/// A /22 with four printers in its first /24.
fn start_network(lab: &DirectLab) -> Result<ResponderProcess> {
    lab.start_responder(ResponderSpec { record: true, devices: 4, ..sparse(1_024, 20, 0) })
}

const ADDRESSES: u64 = 1_022;
/// Six packets to each silent address beside the printers, and three to each of the other /24s.
const SILENT_PACKETS: u64 = 251 * 6 + 767 * 3;

#[test]
#[ignore = "full tier"]
fn discover_probes_every_address_first_and_counts_printers_as_it_goes() -> Result<()> {
    let lab = DirectLab::loopback()?;
    let responder = start_network(&lab)?;
    let target = format!("{}/22:{}", lab.first_address(), responder.spec.port);
    let args = [
        "discover",
        &target,
        "--rate",
        "1000",
        "--timeout",
        "1s",
        "--no-http",
        "--no-ipp",
        "--format",
        "json",
    ];

    let plan = Programs::find()?.quire(&[&args[..], &["--explain"]].concat())?.json()?.remove(0);
    let output = Programs::find()?.quire(&[&args[..], &["--progress"]].concat())?;

    ensure!(running_counts(&output.stderr).contains(&4), "{output:?}");
    ensure!(output.json()?.len() == 4);

    let seen = responder.stats()?.probes;
    ensure!(
        (seen.addresses, seen.early_repeats, seen.silent_packets) == (ADDRESSES, 0, SILENT_PACKETS),
        "{seen:?}"
    );

    ensure!(
        plan["packets_per_silent_address"] == 6 && plan["packets_per_address_of_silent_network"] == 3,
        "{plan}"
    );
    ensure!(plan["packets_at_most"] == 6 * ADDRESSES, "{plan}");
    Ok(())
}

/// In a unit where nothing answers, only the first pass probes with SNMPv2c.
#[test]
#[ignore = "full tier"]
fn sweep_probes_every_address_before_retrying_and_failover_does_not_repeat_that_pass() -> Result<()> {
    let lab = DirectLab::loopback()?;
    let responder = start_network(&lab)?;
    let mut cluster = TestCluster::start(&["n1", "n2", "n3"])?;
    let segment = format!("{}/22", lab.first_address());
    // Every loopback address answers pings, so the other nodes would take the silent ranges for live ones.
    let text =
        settings(&segment, responder.spec.port, 900).replace("[discovery]", "[discovery]\nping = false");
    cluster.apply(&text)?;

    let units = wait("all first passes", TRANSITION_TIMEOUT, || {
        let units = cluster.list(&["units"])?;
        ensure!(
            units.len() == 4 && units.iter().all(|unit| unit["coverage"].as_f64() > Some(0.1)),
            "{units:?}"
        );
        Ok(units)
    })?;
    let before = responder.stats()?.probes;
    ensure!((before.addresses, before.early_repeats) == (ADDRESSES, 0), "{before:?}");
    ensure!(cluster.status()?.devices == 4, "the printers are listed after the first pass");

    cluster.kill(units[3]["node"].as_str().context("no owner")?)?;
    wait("the sweep to end", 2 * TRANSITION_TIMEOUT, || {
        let units = cluster.list(&["units"])?;
        ensure!(units.iter().all(|unit| unit["state"] == "swept"), "{units:?}");
        Ok(())
    })?;

    let seen = responder.stats()?.probes;
    ensure!(seen.silent_packets >= SILENT_PACKETS, "{seen:?}");
    // Each of the two other nodes samples two gateways.
    ensure!((255..=259).contains(&seen.v2c_by_network[3]), "the first pass was repeated: {seen:?}");
    cluster.finish()
}
