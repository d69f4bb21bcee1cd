//! Benchmark of sweeps under a rate limit: how soon the fleet is listed, and what empty networks cost.

mod simulated;

use super::sweep::sparse;
use super::{BenchRow, RUN_TIMEOUT, discover, goal, number};
use crate::cluster::{Programs, TestCluster};
use crate::lab::DirectLab;
use crate::process::{ChildProcess, wait};
use crate::responder::ResponderSpec;
use anyhow::{Context, Result, ensure};
use std::net::Ipv4Addr;
use std::time::Instant;

const LISTED: &str = "95 % of the printers listed";
const LISTED_ON: &str = "a /18 with 256 printers, 20 ms, 2 % loss each way, 500 packets/s";
/// 95 % of 256, rounded up.
const WANTED: u64 = 244;

fn lossy_network() -> ResponderSpec {
    ResponderSpec { record: true, ..sparse(1 << 14, 20, 20) }
}

/// The rows that are measured with real programs.
///
/// # Errors
/// When Quire fails.
pub fn rows(lab: &DirectLab) -> Result<Vec<BenchRow>> {
    let floor = one_packet_an_address(lab)?;
    let mut rows =
        vec![BenchRow::new(LISTED, "one packet an address, no reads", format!("{floor:.1} s"), LISTED_ON)];
    for (who, seconds) in [
        ("quire discover", listed_by_discover(lab)?),
        ("three nodes, one zone", listed_by_cluster("zone")?),
        ("three nodes, rate_per = \"node\"", listed_by_cluster("node")?),
    ] {
        let times = seconds / floor;
        let ratio = format!("{times:.2} times as long; {}", goal(times, false, 1.5, " times"));
        rows.push(BenchRow::new(LISTED, who, format!("{seconds:.1} s"), LISTED_ON).against(ratio));
    }
    rows.extend(empty_networks(lab)?);
    Ok(rows)
}

/// Seconds from the first packet to the last, where each address gets one.
fn one_packet_an_address(lab: &DirectLab) -> Result<f64> {
    let far = lab.start_responder(lossy_network())?;
    let once = ["--v2c", "--retries", "0", "--no-read", "--timeout", "100ms"];
    discover(lab, &far, &format!("{}/18", lab.first_address()), &once)?;
    Ok(far.stats()?.millis as f64 / 1000.0)
}

/// Seconds until the running count of `quire discover` reaches [`WANTED`].
fn listed_by_discover(lab: &DirectLab) -> Result<f64> {
    let far = lab.start_responder(lossy_network())?;
    let (target, port) = (format!("{}/18", lab.first_address()), far.spec.port.to_string());
    let args = ["discover", &target, "--port", &port, "--progress"];
    let line = lab.near_command(&Programs::find()?.path("quire"), &args);
    let began = Instant::now();
    let search = ChildProcess::start("discover", &line.program, &line.args, &lab.scratch("progress.log"))?;
    wait("95 % of the printers", RUN_TIMEOUT, || {
        ensure!(running_counts(&search.log()).last() >= Some(&WANTED), "{}", search.tail());
        Ok(began.elapsed().as_secs_f64())
    })
}

/// The numbers of printers in the lines of `quire discover --progress`.
#[must_use]
pub fn running_counts(stderr: &str) -> Vec<u64> {
    let count = |line: &str| line.split_once(" s: ")?.1.split(' ').next()?.parse().ok();
    stderr.lines().filter_map(count).collect()
}

/// Settings with one segment, and the communities that `quire discover` uses by default.
#[must_use]
pub fn settings(segment: &str, port: u16, rate: u32) -> String {
    let snmp =
        ["2c", "1"].map(|version| format!("[[snmp]]\nversion = \"{version}\"\ncommunity = \"public\"\n"));
    format!(
        "[discovery]\nsegments = [\"{segment}\"]\nlocal = false\nport = {port}\nrate = {rate}\n{}",
        snmp.concat()
    )
}

/// Seconds from `settings apply` until `quire status` counts [`WANTED`] devices.
fn listed_by_cluster(rate_per: &str) -> Result<f64> {
    let lab = DirectLab::loopback()?;
    let far = lab.start_responder(lossy_network())?;
    let cluster = TestCluster::start(&["n1", "n2", "n3"])?;
    let began = Instant::now();
    let settings = settings(&format!("{}/18", lab.first_address()), far.spec.port, 500);
    cluster.apply(&settings.replace("[discovery]", &format!("[discovery]\nrate_per = \"{rate_per}\"")))?;
    let seconds = wait("95 % of the printers", RUN_TIMEOUT, || {
        let devices = cluster.status()?.devices;
        ensure!(devices >= WANTED, "{devices} devices");
        Ok(began.elapsed().as_secs_f64())
    })?;
    cluster.finish()?;
    Ok(seconds)
}

/// Packets an address, counted by the responder, with and without `--thorough`.
fn empty_networks(lab: &DirectLab) -> Result<[BenchRow; 2]> {
    const ADDRESSES: u32 = 10 * 256;
    let last = Ipv4Addr::from(u32::from(lab.first_address()) + ADDRESSES - 1);
    let packets = |more: &[&str]| -> Result<f64> {
        let far =
            lab.start_responder(ResponderSpec { record: true, devices: 4, ..sparse(ADDRESSES, 20, 20) })?;
        let args = [&["--rate", "5000", "--timeout", "500ms", "--no-read"], more].concat();
        let (_, summary) = discover(lab, &far, &format!("{}-{last}", lab.first_address()), &args)?;
        ensure!(number(&summary, "devices")? > 3.0, "a printer was missed: {summary}");
        Ok(far.stats()?.packets_in as f64 / f64::from(ADDRESSES))
    };
    let (what, on) = ("probes an address", "ten /24s, nine of them empty; 2 % loss each way; --no-read");
    let (all, ours) = (packets(&["--thorough"])?, packets(&[])?);
    Ok([
        BenchRow::new(what, "all repeats (--thorough)", format!("{all:.2}"), on),
        BenchRow::new(what, "quire discover", format!("{ours:.2}"), on).against(goal(ours, false, 3.3, "")),
    ])
}

/// A first sweep of a /8 under virtual time.
///
/// # Errors
/// When the schedulers leave a unit or too many printers out.
pub fn simulated_slash_8() -> Result<BenchRow> {
    let sweep = simulated::run()?;
    let wanted = (simulated::PRINTERS * 95).div_ceil(100) as usize;
    let listed = sweep.listed_ms.get(wanted - 1).context("fewer than 95 % were found")?;
    let value = format!(
        "95 % listed after {} min, done after {} min; {} found, {:.2} packets an address",
        listed.div_ceil(60_000),
        sweep.end_ms.div_ceil(60_000),
        sweep.listed_ms.len(),
        sweep.packets as f64 / f64::from(1 << 24)
    );
    let on = "virtual time; 50,000 printers in 2,000 /24s, 2 % loss each way, 500 packets/s a site";
    Ok(BenchRow::new("first sweep of a /8, simulated", "ten sites of three nodes", value, on))
}
