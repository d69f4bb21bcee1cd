//! Benchmark of the load on devices under default settings: packets a second in a zone, and concurrent
//! requests per device.
//!
//! The simulated devices do the counting. `tests/trials/tests/e2e/politeness.rs` asserts the same limits.

use super::{BenchRow, discover, met_or_missed};
use anyhow::{Context, Result, ensure};
use quire_tests::cluster::TestCluster;
use quire_tests::lab::{DirectLab, ResponderProcess};
use quire_tests::process::wait;
use quire_tests::responder::{ResponderSpec, ResponderStats};
use std::net::Ipv4Addr;
use std::time::Duration;

/// Packets a second that a zone may get by default.
pub const CEILING: u64 = 500;
/// The packets that each node may send ahead of its even rate (4 ms in `node/snmp/src/rate/pacing.rs`).
pub const BURST: u64 = 4;
/// The delay of responses in milliseconds. It is long, so that a concurrent request to a device would be noticed.
const DELAY: u64 = 150;
/// The engine takes a /22 with a host for one link (`node/snmp/src/guard/links.rs`).
const LINK_ADDRESSES: u32 = 1_024;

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

/// Devices in /24s that are far enough apart to be a link each.
///
/// A link gets a fifth of a sender's rate, so only a sender with more than five links tries the limit of the zone.
struct SpreadNetwork {
    responder: ResponderProcess,
    ranges: Vec<String>,
    devices: u64,
}

impl SpreadNetwork {
    fn start(lab: &DirectLab, links: u32, devices_per_link: u32) -> Result<SpreadNetwork> {
        // The responder has devices in all four /24s of a link, but only the first is searched.
        let spec = counting_spec(links * LINK_ADDRESSES, links * 4 * devices_per_link);
        let first = lab.first_address().to_bits();
        let range = |link: u32| format!("{}/24", Ipv4Addr::from(first + link * LINK_ADDRESSES));

        Ok(SpreadNetwork {
            responder: lab.start_responder(spec)?,
            ranges: (0..links).map(range).collect(),
            devices: (links * devices_per_link).into(),
        })
    }
}

/// Runs `quire discover` on six links at its default rate, and checks that it finds all devices. Returns the responder's
/// statistics.
pub fn run_discover(lab: &DirectLab) -> Result<ResponderStats> {
    let network = SpreadNetwork::start(lab, 6, 16)?;
    let (target, others) = network.ranges.split_first().context("no range")?;

    let mut args: Vec<&str> = others.iter().map(String::as_str).collect();
    // The responder has no TCP, so it serves neither web pages nor IPP.
    args.extend(["--no-http", "--no-ipp"]);
    let (_, summary) = discover(lab, &network.responder, target, &args)?;

    let stats = network.responder.stats()?;
    ensure!(
        summary["devices"] == network.devices && stats.devices == network.devices,
        "{summary}, {stats:?}"
    );
    Ok(stats)
}

/// Runs three nodes in one zone with default settings, until they have `rounds` readings per device. Returns the
/// responder's statistics.
pub fn run_cluster(rounds: u64) -> Result<ResponderStats> {
    let lab = DirectLab::loopback()?;
    // Six links for each node.
    let SpreadNetwork { responder, ranges, devices } = SpreadNetwork::start(&lab, 18, 8)?;
    let cluster = TestCluster::start(&["n1", "n2", "n3"])?;
    cluster.apply(&format!(
        "[discovery]\nsegments = {ranges:?}\nport = {}\n\n[metering]\nevery = \"10s\"\n\n[[snmp]]\nversion = \"2c\"\n\
         community = \"public\"\n\n[http]\nports = []\nchromium = false\n",
        responder.spec.port
    ))?;

    wait("every device to be read", Duration::from_secs(240), || {
        let status = cluster.status()?;
        ensure!(status.devices == devices, "{} of {devices} devices", status.devices);
        let readings = cluster.list(&["readings"])?.len() as u64;
        ensure!(readings >= rounds * devices, "{readings} readings of {devices} devices");
        let busy = status.members.iter().filter(|member| member.units > 0).count();
        ensure!(busy == 3, "only {busy} nodes have units");
        Ok(())
    })?;

    let stats = responder.stats()?;
    ensure!(stats.devices == devices, "{stats:?}");
    cluster.finish().map(|()| stats)
}

fn format_stats(stats: &ResponderStats) -> String {
    let seconds = stats.millis as f64 / 1000.0;
    format!(
        "{} packets in the busiest second, {} in flight a node and device, {} SETs ({} packets in {seconds:.1} s, {} repeated, {} \
         crowded)",
        stats.second_max,
        stats.sender_in_flight_max,
        stats.sets,
        stats.packets_in,
        stats.repeated,
        stats.crowded
    )
}

/// Whether each node had one request in flight at a device, and requests of two nodes met only if one was a reach probe.
/// Each further node probes a new printer once, without knowing when it is being read.
#[must_use]
pub fn keeps_request_limit(stats: &ResponderStats, nodes: u64) -> bool {
    let reach_probes = (nodes - 1) * stats.devices;
    // A probe can meet two requests of a read: one when it arrives, and the next before it is answered.
    stats.sender_in_flight_max == 1
        && stats.in_flight_max <= nodes
        && stats.crowded_reads == 0
        && stats.crowded <= 2 * reach_probes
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
    let of_discover = run_discover(lab)?;
    let of_cluster = run_cluster(2)?;

    let row = |who: &str, stats: &ResponderStats, nodes: u64, conditions: &str| {
        BenchRow::new("gentleness, defaults", who, format_stats(stats), conditions)
            .against(verdict(stats, nodes))
    };
    Ok(vec![
        row("quire discover", &of_discover, 1, "six /24s with 96 devices, answers after 150 ms"),
        row("three nodes, one zone", &of_cluster, 3, "18 /24s with 144 devices, sweep and reads"),
    ])
}
