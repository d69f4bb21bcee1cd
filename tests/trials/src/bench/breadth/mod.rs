//! Benchmark of sweeps under a rate limit: how soon the fleet is listed, and what empty networks cost.

mod simulated;

use super::sweep::sparse;
use super::{BenchRow, RUN_TIMEOUT, discover, goal_at_most, number};
use anyhow::{Context, Result, ensure};
use quire_tests::cluster::{Programs, TestCluster};
use quire_tests::lab::DirectLab;
use quire_tests::process::{ChildProcess, wait};
use quire_tests::responder::ResponderSpec;
use std::net::Ipv4Addr;
use std::time::Instant;

const LISTED: &str = "95 % of the printers listed";
const LISTED_CONDITIONS: &str = "a /18 with 256 printers, 20 ms, 2 % loss each way, 500 packets/s";
/// 95 % of 256 printers, rounded up.
const WANTED: u64 = 244;

fn lossy_network() -> ResponderSpec {
    ResponderSpec { record: true, ..sparse(1 << 14, 20, 20) }
}

/// The rows that are measured with real programs.
pub fn rows(lab: &DirectLab) -> Result<Vec<BenchRow>> {
    let baseline = time_single_probes(lab)?;
    let mut rows = vec![BenchRow::new(
        LISTED,
        "one packet an address, no reads",
        format!("{baseline:.1} s"),
        LISTED_CONDITIONS,
    )];

    for (who, seconds) in [
        ("quire discover", time_discover(lab)?),
        ("three nodes, one zone", time_cluster("zone")?),
        ("three nodes, rate_per = \"node\"", time_cluster("node")?),
    ] {
        let slowdown = seconds / baseline;
        let ratio = format!("{slowdown:.2} times as long; {}", goal_at_most(slowdown, 1.5, " times"));
        rows.push(BenchRow::new(LISTED, who, format!("{seconds:.1} s"), LISTED_CONDITIONS).against(ratio));
    }

    rows.extend(empty_network_rows(lab)?);
    Ok(rows)
}

/// Seconds from the first packet to the last, when each address gets one packet and no printer is read.
fn time_single_probes(lab: &DirectLab) -> Result<f64> {
    let responder = lab.start_responder(lossy_network())?;
    let single_probe_args = ["--v2c", "--retries", "0", "--no-read", "--timeout", "100ms"];
    discover(lab, &responder, &format!("{}/18", lab.first_address()), &single_probe_args)?;
    Ok(responder.stats()?.millis as f64 / 1000.0)
}

/// Seconds until the running count of `quire discover` reaches [`WANTED`].
fn time_discover(lab: &DirectLab) -> Result<f64> {
    let responder = lab.start_responder(lossy_network())?;
    let target = format!("{}/18", lab.first_address());
    let port = responder.spec.port.to_string();
    let args = ["discover", &target, "--port", &port, "--progress"];
    let command = lab.near_command(&Programs::find()?.path("quire"), &args);

    let began = Instant::now();
    let search =
        ChildProcess::start("discover", &command.program, &command.args, &lab.scratch("progress.log"))?;
    wait("95 % of the printers", RUN_TIMEOUT, || {
        ensure!(running_counts(&search.log()).last() >= Some(&WANTED), "{}", search.tail());
        Ok(began.elapsed().as_secs_f64())
    })
}

/// The running count of printers in each line of `quire discover --progress`.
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
fn time_cluster(rate_per: &str) -> Result<f64> {
    let lab = DirectLab::loopback()?;
    let responder = lab.start_responder(lossy_network())?;
    let cluster = TestCluster::start(&["n1", "n2", "n3"])?;

    let began = Instant::now();
    let settings = settings(&format!("{}/18", lab.first_address()), responder.spec.port, 500);
    cluster.apply(&settings.replace("[discovery]", &format!("[discovery]\nrate_per = \"{rate_per}\"")))?;
    let seconds = wait("95 % of the printers", RUN_TIMEOUT, || {
        let devices = cluster.status()?.devices;
        ensure!(devices >= WANTED, "{devices} devices");
        Ok(began.elapsed().as_secs_f64())
    })?;

    cluster.finish()?;
    Ok(seconds)
}

/// The packets per address that the responder counts, with and without `--thorough`.
fn empty_network_rows(lab: &DirectLab) -> Result<[BenchRow; 2]> {
    const ADDRESSES: u32 = 10 * 256;
    let last = Ipv4Addr::from(u32::from(lab.first_address()) + ADDRESSES - 1);
    let packets_per_address = |extra_args: &[&str]| -> Result<f64> {
        let responder =
            lab.start_responder(ResponderSpec { record: true, devices: 4, ..sparse(ADDRESSES, 20, 20) })?;
        let args = [&["--rate", "5000", "--timeout", "500ms", "--no-read"], extra_args].concat();
        let (_, summary) = discover(lab, &responder, &format!("{}-{last}", lab.first_address()), &args)?;
        ensure!(number(&summary, "devices")? > 3.0, "a printer was missed: {summary}");
        Ok(responder.stats()?.packets_in as f64 / f64::from(ADDRESSES))
    };

    let thorough = packets_per_address(&["--thorough"])?;
    let default = packets_per_address(&[])?;

    let what = "probes an address";
    let conditions = "ten /24s, nine of them empty; 2 % loss each way; --no-read";
    Ok([
        BenchRow::new(what, "all repeats (--thorough)", format!("{thorough:.2}"), conditions),
        BenchRow::new(what, "quire discover", format!("{default:.2}"), conditions)
            .against(goal_at_most(default, 3.3, "")),
    ])
}

/// A first sweep of a /8 under virtual time. Fails if the schedulers miss a unit or too many printers.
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
    let conditions = "virtual time; 50,000 printers in 2,000 /24s, 2 % loss each way, 500 packets/s a site";
    Ok(BenchRow::new("first sweep of a /8, simulated", "ten sites of three nodes", value, conditions))
}
