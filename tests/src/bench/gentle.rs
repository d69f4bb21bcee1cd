//! Benchmark of the load on devices under default settings: packets a second in a zone, and concurrent
//! requests per device.
//!
//! The simulated devices do the counting. `tests/tests/e2e/politeness.rs` asserts the same limits.

use super::{BenchRow, discover};
use crate::cluster::TestCluster;
use crate::lab::DirectLab;
use crate::process::wait;
use crate::responder::{ResponderSpec, ResponderStats};
use anyhow::{Context, Result, ensure};
use std::time::Duration;

/// Packets a second that a zone may get by default.
pub const CEILING: u64 = 500;
/// Packets that may run ahead of the even pace, by each node (`node/snmp/src/rate/pacing.rs`: 4 ms).
pub const BURST: u64 = 4;
/// Answers come this late, so that a second question would be seen.
const DELAY: u64 = 150;

/// Devices, evenly among silent addresses, that count every packet.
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
///
/// # Errors
/// When it fails.
pub fn run_discover(lab: &DirectLab) -> Result<(ResponderStats, u64)> {
    let far = lab.start_responder(counting_spec(512, 128))?;
    let target = format!("{}/23", lab.first_address());
    // Pages and IPP are TCP, which the responder does not have.
    let (_, summary) = discover(lab, &far, &target, &["--no-http", "--no-ipp"])?;
    Ok((far.stats()?, summary["devices"].as_u64().context("no devices in the summary")?))
}

/// A cluster of three nodes in one zone with default settings, from an empty list to `rounds` readings of each
/// device; what the network saw.
///
/// # Errors
/// When the cluster does not find all devices.
pub fn cluster(rounds: usize) -> Result<(ResponderStats, u32)> {
    let lab = DirectLab::loopback()?;
    // Four units, so that every node sweeps.
    let far = lab.start_responder(counting_spec(1024, 256))?;
    let cluster = TestCluster::start(&["n1", "n2", "n3"])?;
    cluster.apply(&format!(
        "[discovery]\nsegments = [\"{}/22\"]\nport = {}\n\n[metering]\nevery = \"10s\"\n\n[[snmp]]\nversion = \"2c\"\n\
         community = \"public\"\n\n[http]\nports = []\nchromium = false\n",
        lab.first_address(),
        far.spec.port
    ))?;
    let devices = far.spec.devices;
    wait("every device to be read", Duration::from_secs(240), || {
        let status = cluster.status()?;
        ensure!(status.devices == u64::from(devices), "{} of {devices} devices", status.devices);
        let readings = cluster.list(&["readings"])?.len();
        ensure!(readings >= rounds * devices as usize, "{readings} readings of {devices} devices");
        let busy = status.members.iter().filter(|member| member.units > 0).count();
        ensure!(busy == 3, "only {busy} nodes have units");
        Ok(())
    })?;
    let seen = far.stats()?;
    cluster.finish()?;
    Ok((seen, devices))
}

fn format_stats(seen: &ResponderStats) -> String {
    let seconds = seen.millis as f64 / 1000.0;
    format!(
        "{} packets in the busiest second, {} in flight a device, {} SETs ({} packets in {seconds:.1} s, {} repeated, {} \
         crowded)",
        seen.second_max, seen.in_flight_max, seen.sets, seen.packets_in, seen.repeated, seen.crowded
    )
}

fn verdict(seen: &ResponderStats, nodes: u64) -> String {
    let met = seen.second_max <= CEILING + nodes * BURST && seen.in_flight_max <= 1 && seen.sets == 0;
    let word = if met { "met" } else { "MISSED" };
    format!("goal at most {CEILING} a second (and {BURST} ahead of the pace a node), 1 in flight: {word}")
}

/// What was seen, alone and in a cluster.
///
/// # Errors
/// When Quire fails.
pub fn rows(lab: &DirectLab) -> Result<Vec<BenchRow>> {
    let (seen, _) = run_discover(lab)?;
    let mut rows = vec![
        BenchRow::new(
            "gentleness, defaults",
            "quire discover",
            format_stats(&seen),
            "a /23 with 128 devices, answers after 150 ms",
        )
        .against(verdict(&seen, 1)),
    ];
    let (seen, _) = cluster(2)?;
    rows.push(
        BenchRow::new(
            "gentleness, defaults",
            "three nodes, one zone",
            format_stats(&seen),
            "a /22 with 256 devices, sweep and reads",
        )
        .against(verdict(&seen, 3)),
    );
    Ok(rows)
}
