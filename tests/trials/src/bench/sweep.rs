//! Sweep benchmark: a /16, compared with the dedicated scanners zmap, onesixtyone and masscan.

use super::peers::{self, PeerSweep};
use super::{BenchRow, discover, goal_at_least, goal_at_most, median, number, with_commas};
use anyhow::{Result, ensure};
use quire_tests::lab::{DirectLab, ResponderProcess};
use quire_tests::responder::{ResponderAccess, ResponderSpec};
use serde_json::Value;
use std::net::Ipv4Addr;

const WHAT: &str = "sweep of a /16";
const ADDRESSES: u32 = 1 << 16;
/// Answering devices of the /16.
const RESPONDERS: u32 = 1_024;
/// Milliseconds from request to response.
const DELAY: u64 = 20;
/// Packets lost per 1,000, in each direction.
const LOSS: u32 = 20;
/// Options that measure one credential: the SNMP version is known, as in every cluster that has swept before.
const ONE_CREDENTIAL_ARGS: [&str; 5] = ["--rate", "0", "--no-read", "--v2c", "--timeout"];
/// The default credentials. `--progress` lists each printer as it answers, as on a terminal.
const DEFAULT_ARGS: [&str; 4] = ["--rate", "0", "--no-read", "--progress"];
/// The timeout of the last request: 25 round trips. The peers cannot wait less than a second.
const TIMEOUT: &str = "500ms";

/// A network with a device on every 64th address. `delay` is in milliseconds, and `loss` per 1,000 packets.
#[must_use]
pub fn sparse(addresses: u32, delay: u64, loss: u32) -> ResponderSpec {
    ResponderSpec {
        port: 0,
        first: Ipv4Addr::UNSPECIFIED,
        addresses,
        every: 64,
        devices: addresses / 64,
        delay,
        loss,
        answers: 0,
        supplies: 0,
        record: false,
        seed: 1,
        access: ResponderAccess::Public,
    }
}

/// The result of one sweep.
#[derive(Debug, Clone, Copy)]
pub struct SweepMeasurement {
    /// Addresses per second, including the program's start and exit.
    pub rate: f64,
    /// The percentage of the devices that were found.
    pub found: f64,
    /// `rate` and `found` without the wait for sleeping printers. They are the same for a sweep that has none.
    pub awake_rate: f64,
    pub awake_found: f64,
    /// User and system seconds.
    pub cpu: f64,
    /// Packets per address; NaN for peers on loopback, where they are not counted.
    pub packets: f64,
    /// Peak memory, KiB.
    pub peak: f64,
}

impl SweepMeasurement {
    fn describe(&self) -> String {
        let packets = if self.packets.is_nan() {
            String::new()
        } else {
            format!(", {:.2} packets an address", self.packets)
        };
        format!(
            "{:.2} s, {} addresses/s, {:.2} % found, {:.2} CPU s{packets}",
            f64::from(ADDRESSES) / self.rate,
            with_commas(self.rate),
            self.found,
            self.cpu
        )
    }

    fn describe_awake(&self) -> String {
        let seconds = f64::from(ADDRESSES) / self.awake_rate;
        format!(
            "{seconds:.2} s, {} addresses/s, {:.2} % found",
            with_commas(self.awake_rate),
            self.awake_found
        )
    }
}

/// The seconds that `quire discover` went on after it had listed the printers that are awake.
pub fn seconds_after_awake(summary: &Value) -> Result<f64> {
    let seconds = number(summary, "seconds")?;
    Ok(summary["awake_seconds"].as_f64().map_or(0.0, |awake| seconds - awake))
}

/// Runs `quire discover` over the prefix of this length that begins at the lab's first address.
pub fn measure_sweep(
    lab: &DirectLab,
    responder: &ResponderProcess,
    prefix: u8,
    extra_args: &[&str],
) -> Result<SweepMeasurement> {
    let target = format!("{}/{prefix}", lab.first_address());
    let (cost, summary) = discover(lab, responder, &target, extra_args)?;

    let addresses = number(&summary, "addresses")?;
    let responders = number(&summary, "responders")?;
    let percent = |found: f64| found / f64::from(responder.spec.devices) * 100.0;
    Ok(SweepMeasurement {
        rate: addresses / cost.seconds,
        found: percent(responders),
        awake_rate: addresses / (cost.seconds - seconds_after_awake(&summary)?),
        awake_found: percent(summary["awake_responders"].as_f64().unwrap_or(responders)),
        cpu: cost.cpu,
        packets: number(&summary, "packets_sent")? / addresses,
        peak: cost.peak as f64,
    })
}

/// The median of several runs, field by field.
fn median_of(measurements: &[SweepMeasurement]) -> SweepMeasurement {
    let median_by = |field: fn(&SweepMeasurement) -> f64| median(measurements.iter().map(field).collect());
    SweepMeasurement {
        rate: median_by(|sweep| sweep.rate),
        found: median_by(|sweep| sweep.found),
        awake_rate: median_by(|sweep| sweep.awake_rate),
        awake_found: median_by(|sweep| sweep.awake_found),
        cpu: median_by(|sweep| sweep.cpu),
        packets: median_by(|sweep| sweep.packets),
        peak: median_by(|sweep| sweep.peak),
    }
}

/// Measures `runs` times and returns the median, or `None` if the program cannot run here.
fn median_of_runs(
    runs: usize,
    mut measure_once: impl FnMut() -> Result<Option<SweepMeasurement>>,
) -> Result<Option<SweepMeasurement>> {
    let measurements: Option<Vec<SweepMeasurement>> =
        (0..runs).map(|_| measure_once()).collect::<Result<_>>()?;
    Ok(measurements.map(|measurements| median_of(&measurements)))
}

/// Quire and its peers over the same /16.
pub fn rows(lab: &DirectLab, runs: usize) -> Result<Vec<BenchRow>> {
    let responder = lab.start_responder(sparse(ADDRESSES, DELAY, LOSS))?;
    let conditions = format!(
        "{RESPONDERS} responders, {DELAY} ms, {} % loss each way, no rate limit; median of {runs} whole runs",
        LOSS / 10
    );
    let measure_quire =
        |args: &[&str]| median_of_runs(runs, || measure_sweep(lab, &responder, 16, args).map(Some));

    let one_credential_args = [&ONE_CREDENTIAL_ARGS[..], &[TIMEOUT]].concat();
    let Some(ours) = measure_quire(&one_credential_args)? else { return Ok(Vec::new()) };
    ensure!(ours.found > 50.0, "hardly anything was found: {ours:?}");
    let row = BenchRow::new(
        WHAT,
        "quire, one community",
        ours.describe(),
        &format!("{conditions}; --v2c --timeout {TIMEOUT}"),
    );
    let mut rows = vec![row.against(goal_at_least(ours.found, 99.9, " % found"))];

    let Some(defaults) = measure_quire(&DEFAULT_ARGS)? else { return Ok(rows) };
    let (peer_rows, zmap) = peer_rows(lab, &responder, runs, &ours, &conditions)?;
    rows.extend(default_rows(&defaults, zmap, &conditions));
    rows.extend(peer_rows);
    Ok(rows)
}

/// The two times of a sweep with the default credentials, compared with zmap if that ran.
fn default_rows(
    defaults: &SweepMeasurement,
    zmap: Option<SweepMeasurement>,
    conditions: &str,
) -> [BenchRow; 2] {
    let conditions = format!("{conditions}; v2c, v1, SNMPv3 engines; 2 s");
    let awake = BenchRow::new(
        WHAT,
        "quire, defaults, until the awake printers are listed",
        defaults.describe_awake(),
        &conditions,
    );
    let end = BenchRow::new(WHAT, "quire, defaults, until the end", defaults.describe(), &conditions);
    let Some(zmap) = zmap else { return [awake, end] };

    let speedup = defaults.awake_rate / zmap.rate;
    [
        awake.against(format!(
            "{speedup:.2} times as fast as zmap; {}",
            goal_at_least(speedup, 2.0, " times")
        )),
        end.against(format!("{:.2} times as fast as zmap", defaults.rate / zmap.rate)),
    ]
}

/// Measures each peer and compares Quire with it. The goals apply against zmap with two probes, whose result is returned too.
fn peer_rows(
    lab: &DirectLab,
    responder: &ResponderProcess,
    runs: usize,
    ours: &SweepMeasurement,
    conditions: &str,
) -> Result<([BenchRow; 4], Option<SweepMeasurement>)> {
    let mut reference = None;
    let mut row =
        |program: &str, who: &str, has_goals: bool, sweep: &dyn Fn() -> Result<Option<PeerSweep>>| {
            let measured = median_of_runs(runs, || measure_peer(lab, responder, sweep))?;
            if has_goals {
                reference = measured;
            }

            let row = match measured {
                Some(theirs) => BenchRow::new(WHAT, who, theirs.describe(), conditions)
                    .against(compare(ours, &theirs, has_goals)),
                None => BenchRow::absent(WHAT, who, peers::why_absent(lab, program)),
            };
            anyhow::Ok(row)
        };

    let target = format!("{}/16", lab.first_address());
    let rows = [
        row("zmap", "zmap, 2 probes", true, &|| peers::zmap(lab, responder, &target, 2))?,
        row("zmap", "zmap, 1 probe", false, &|| peers::zmap(lab, responder, &target, 1))?,
        row("onesixtyone", "onesixtyone", false, &|| {
            peers::onesixtyone(lab, responder, lab.first_address(), ADDRESSES)
        })?,
        row("masscan", "masscan", false, &|| peers::masscan(lab, responder, &target))?,
    ];
    Ok((rows, reference))
}

fn compare(ours: &SweepMeasurement, theirs: &SweepMeasurement, has_goals: bool) -> String {
    let speedup = ours.rate / theirs.rate;
    let cpu_ratio = ours.cpu / theirs.cpu;
    let goals = if has_goals {
        format!(
            "; {}; CPU {}",
            goal_at_least(speedup, 3.0, " times"),
            goal_at_most(cpu_ratio, 0.75, " times")
        )
    } else {
        String::new()
    };
    format!("{speedup:.2} times as fast, {cpu_ratio:.2} times the CPU{goals}")
}

/// Measures one run of a peer.
fn measure_peer(
    lab: &DirectLab,
    responder: &ResponderProcess,
    sweep: &dyn Fn() -> Result<Option<PeerSweep>>,
) -> Result<Option<SweepMeasurement>> {
    let before = lab.packets_sent()?;
    let Some(PeerSweep { cost, found }) = sweep()? else { return Ok(None) };

    let sent = lab.packets_sent()?.zip(before).map(|(after, before)| (after - before) as f64);
    let devices = (0..responder.spec.devices).filter(|n| found.contains(&responder.spec.address(*n))).count();
    let addresses = f64::from(responder.spec.addresses);
    let rate = addresses / cost.seconds;
    let found = devices as f64 / f64::from(responder.spec.devices) * 100.0;
    Ok(Some(SweepMeasurement {
        rate,
        found,
        awake_rate: rate,
        awake_found: found,
        cpu: cost.cpu,
        packets: sent.map_or(f64::NAN, |sent| sent / addresses),
        peak: cost.peak as f64,
    }))
}
