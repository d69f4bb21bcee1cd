//! Benchmark of the load on devices under default settings: packets a second in a zone, and concurrent
//! requests per device.
//!
//! The simulated devices do the counting. `tests/trials/tests/e2e/politeness.rs` asserts the same limits.

use super::{BenchRow, discover, met_or_missed};
use anyhow::{Context, Result, ensure};
use quire_tests::cluster::TestCluster;
use quire_tests::lab::DirectLab;
use quire_tests::process::wait;
use quire_tests::responder::{ResponderSpec, ResponderStats};
use std::time::Duration;

/// Packets a second that a zone may get by default.
pub const CEILING: u64 = 500;
/// The packets that each node may send ahead of its even rate (4 ms in `node/snmp/src/rate/pacing.rs`).
pub const BURST: u64 = 4;
/// The delay of responses in milliseconds. It is long, so that a concurrent request to a device would be noticed.
const DELAY: u64 = 150;

/// A network with devices spread evenly among silent addresses, which counts every packet.
#[must_use]
pub fn counting_spec(addresses: u32, devices: u32) -> ResponderSpec {
    ResponderSpec {
        record: true,
        every: addresses / devices,
        devices,
        ..super::sweep::sparse(addresses, DELAY, 0)
    }
}

/// Runs `quire discover` at its default rate; returns the responder's statistics and the number of devices
/// found.
pub fn run_discover(lab: &DirectLab) -> Result<(ResponderStats, u64)> {
    let responder = lab.start_responder(counting_spec(512, 128))?;
    let target = format!("{}/23", lab.first_address());
    // The responder has no TCP, so it serves neither web pages nor IPP.
    let (_, summary) = discover(lab, &responder, &target, &["--no-http", "--no-ipp"])?;
    Ok((responder.stats()?, summary["devices"].as_u64().context("no devices in the summary")?))
}

/// Runs three nodes in one zone with default settings, until they have `rounds` readings per device. Returns the
/// responder's statistics and the number of devices.
pub fn run_cluster(rounds: usize) -> Result<(ResponderStats, u32)> {
    let lab = DirectLab::loopback()?;
    // Four units, so that every node sweeps.
    let responder = lab.start_responder(counting_spec(1024, 256))?;
    let cluster = TestCluster::start(&["n1", "n2", "n3"])?;
    cluster.apply(&format!(
        "[discovery]\nsegments = [\"{}/22\"]\nport = {}\n\n[metering]\nevery = \"10s\"\n\n[[snmp]]\nversion = \"2c\"\n\
         community = \"public\"\n\n[http]\nports = []\nchromium = false\n",
        lab.first_address(),
        responder.spec.port
    ))?;

    let devices = responder.spec.devices;
    wait("every device to be read", Duration::from_secs(240), || {
        let status = cluster.status()?;
        ensure!(status.devices == u64::from(devices), "{} of {devices} devices", status.devices);
        let readings = cluster.list(&["readings"])?.len();
        ensure!(readings >= rounds * devices as usize, "{readings} readings of {devices} devices");
        let busy = status.members.iter().filter(|member| member.units > 0).count();
        ensure!(busy == 3, "only {busy} nodes have units");
        Ok(())
    })?;

    let stats = responder.stats()?;
    cluster.finish()?;
    Ok((stats, devices))
}

fn format_stats(stats: &ResponderStats) -> String {
    let seconds = stats.millis as f64 / 1000.0;
    format!(
        "{} packets in the busiest second, {} in flight a device, {} SETs ({} packets in {seconds:.1} s, {} repeated, {} \
         crowded)",
        stats.second_max, stats.in_flight_max, stats.sets, stats.packets_in, stats.repeated, stats.crowded
    )
}

/// Whether no device had more requests in flight than there are nodes, and requests met no more often than reach probes
/// explain. Each further node probes a new printer once, without knowing when it is being read.
#[must_use]
pub fn keeps_request_limit(stats: &ResponderStats, nodes: u64) -> bool {
    let reach_probes = (nodes - 1) * stats.devices;
    (1..=nodes).contains(&stats.in_flight_max) && stats.crowded <= reach_probes
}

fn verdict(stats: &ResponderStats, nodes: u64) -> String {
    let is_met =
        stats.second_max <= CEILING + nodes * BURST && keeps_request_limit(stats, nodes) && stats.sets == 0;
    format!(
        "goal at most {CEILING} a second (and {BURST} ahead of the pace a node), 1 in flight a node: {}",
        met_or_missed(is_met)
    )
}

/// One row for `quire discover`, and one for a cluster.
pub fn rows(lab: &DirectLab) -> Result<Vec<BenchRow>> {
    let (of_discover, _) = run_discover(lab)?;
    let (of_cluster, _) = run_cluster(2)?;

    let row = |who: &str, stats: &ResponderStats, nodes: u64, conditions: &str| {
        BenchRow::new("gentleness, defaults", who, format_stats(stats), conditions)
            .against(verdict(stats, nodes))
    };
    Ok(vec![
        row("quire discover", &of_discover, 1, "a /23 with 128 devices, answers after 150 ms"),
        row("three nodes, one zone", &of_cluster, 3, "a /22 with 256 devices, sweep and reads"),
    ])
}
