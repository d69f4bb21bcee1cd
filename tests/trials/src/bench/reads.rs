//! Read benchmark: CPU time per read when the same objects are read from many devices.
//!
//! The peers are a C program on net-snmp's library, sessions of the crate snmp2, and a Prometheus exporter.
//! They fetch exactly the objects that Quire's usual repeated read returns, as recorded by the devices: once
//! by GET, as they normally would, and once by Quire's own GETBULK.

use super::peers::{self, Exporter, LibsnmpRun, PeerRequest};
use super::{BenchRow, goal_at_least, goal_at_most, number, with_commas};
use anyhow::{Result, ensure};
use quire_tests::lab::{DirectLab, ResponderProcess};
use quire_tests::responder::ResponderSpec;
use serde_json::Value;

const WHAT: &str = "read again";
/// The devices of the comparison.
const DEVICES: u32 = 1_000;
/// Repeated reads of each device: as many as one read plan serves, thorough reads included.
const ROUNDS: u32 = 24;
/// With this many supplies, the repeated read has 25 objects.
const SUPPLIES: usize = 21;
/// Concurrent reads over the slow, lossy link.
const LOSSY_IN_FLIGHT: u32 = 50_000;
const LOSSY_ROUNDS: u32 = 3;
/// Concurrent reads while memory is measured.
const MEMORY_IN_FLIGHT: u32 = 10_000;
/// Concurrent first reads in the run that measures the memory of repeated reads.
const FEW_IN_FLIGHT: u32 = 100;

/// A network of devices of one kind, one on each address.
#[must_use]
pub fn dense(devices: u32, supplies: usize) -> ResponderSpec {
    ResponderSpec { every: 1, devices, supplies, ..super::sweep::sparse(1 << 17, 0, 0) }
}

/// The cost of one engine's reads.
#[derive(Debug, Clone)]
pub struct ReadCost {
    /// Microseconds of CPU time per read.
    pub micros: f64,
    /// Reads that returned all objects.
    pub reads: f64,
    /// Reads that did not.
    pub failed: f64,
    /// Wall time.
    pub seconds: f64,
}

impl ReadCost {
    /// Parses one phase of a reader's report.
    pub fn of(report: &Value) -> Result<ReadCost> {
        let reads = number(report, "reads")?;
        Ok(ReadCost {
            micros: number(report, "cpu")? / reads * 1e6,
            reads,
            failed: number(report, "failed")?,
            seconds: number(report, "seconds")?,
        })
    }

    /// Its text in the table.
    #[must_use]
    pub fn describe(&self) -> String {
        let failed = if self.failed > 0.0 { format!(", {:.0} failed", self.failed) } else { String::new() };
        format!(
            "{:.1} CPU us a read ({} a core second), {} reads/s{failed}",
            self.micros,
            with_commas(1e6 / self.micros),
            with_commas(self.reads / self.seconds)
        )
    }
}

fn rounds_args(rounds: u32) -> Vec<String> {
    vec!["--rounds".to_owned(), rounds.to_string()]
}

/// Runs Quire's reader on all devices at once: a first read, then `rounds` repeated ones. Returns its report, and
/// fails if a phase has read nothing.
pub fn measure_reads(
    lab: &DirectLab,
    responder: &ResponderProcess,
    devices: u32,
    rounds: u32,
) -> Result<Value> {
    let report = peers::run_reader(lab, responder, devices, &rounds_args(rounds))?;
    for phase in ["first", "repeat"] {
        ensure!(number(&report[phase], "reads")? > 0.0, "{phase}: nothing was read: {report}");
    }
    Ok(report)
}

/// Compares Quire with the peers, then measures it over a lossy link, and measures its memory.
pub fn rows(lab: &DirectLab) -> Result<Vec<BenchRow>> {
    let responder = lab.start_responder(dense(DEVICES, SUPPLIES))?;
    let report = measure_reads(lab, &responder, DEVICES, ROUNDS)?;
    let ours = ReadCost::of(&report["repeat"])?;
    let usual = responder.stats()?.usual;
    let conditions = format!("{} objects of {DEVICES} devices {ROUNDS} times, no delay", usual.brought.len());
    let mut rows = quire_rows(&ReadCost::of(&report["first"])?, &ours, &conditions);

    for request in [PeerRequest::get(&usual), PeerRequest::same_as_quire(&usual)] {
        rows.extend(libsnmp_rows(lab, &responder, &request, &ours, &conditions)?);
        rows.push(snmp2_row(lab, &responder, &request, &ours, &conditions)?);
    }
    rows.push(exporter_row(lab, &responder, &usual.brought, &ours, &conditions)?);

    // The baseline has as few rounds as the lossy run, so that neither includes thorough reads.
    let baseline = ReadCost::of(&measure_reads(lab, &responder, DEVICES, LOSSY_ROUNDS)?["repeat"])?;
    drop(responder);
    rows.extend(lossy_link_rows(lab, &baseline)?);

    rows.extend(memory_rows(lab)?);
    Ok(rows)
}

fn quire_rows(first: &ReadCost, repeated: &ReadCost, conditions: &str) -> Vec<BenchRow> {
    let who = "quire, into readings";
    let verdict = goal_at_least(1e6 / repeated.micros, 60_000.0, " a core second");
    let mean_micros = (first.micros + f64::from(ROUNDS) * repeated.micros) / f64::from(ROUNDS + 1);

    vec![
        BenchRow::new(WHAT, who, repeated.describe(), &format!("{conditions}, all in flight"))
            .against(verdict),
        BenchRow::new(
            "first read",
            who,
            first.describe(),
            &format!("{DEVICES} devices, no delay, all in flight"),
        ),
        BenchRow::new(
            "read, a plan's life",
            who,
            format!("{mean_micros:.1} CPU us a read"),
            &format!("the mean of one in full and {ROUNDS} repeated"),
        ),
    ]
}

/// Reads with the crate snmp2, with one session per device.
fn snmp2_row(
    lab: &DirectLab,
    responder: &ResponderProcess,
    request: &PeerRequest,
    ours: &ReadCost,
    conditions: &str,
) -> Result<BenchRow> {
    let (non_repeaters, repetitions) = request.repeats.unwrap_or_default();
    let numbers =
        [("--objects", request.objects as i64), ("--once", non_repeaters), ("--repetitions", repetitions)];
    let numbers = numbers.iter().flat_map(|(name, value)| [(*name).to_owned(), value.to_string()]);
    let names = request.names.iter().flat_map(|oid| ["--oid".to_owned(), oid.clone()]);
    let engine = ["--with", "snmp2"].map(str::to_owned);
    let args: Vec<String> =
        rounds_args(ROUNDS).into_iter().chain(engine).chain(numbers).chain(names).collect();

    let theirs = ReadCost::of(&peers::run_reader(lab, responder, DEVICES, &args)?)?;
    let ratio = ours.micros / theirs.micros;
    let details = format!("{conditions}, by {}, one after another", request.label());
    Ok(BenchRow::new(WHAT, "snmp2, a session a device", theirs.describe(), &details)
        .against(format!("{ratio:.2} times the CPU; {}", goal_at_most(ratio, 0.333, " times"))))
}

fn libsnmp_rows(
    lab: &DirectLab,
    responder: &ResponderProcess,
    request: &PeerRequest,
    ours: &ReadCost,
    conditions: &str,
) -> Result<Vec<BenchRow>> {
    let who = |mode: &str| format!("net-snmp's library, {mode}");
    let Some(program) = peers::compile_libsnmp_reader(lab)? else {
        return Ok(vec![BenchRow::absent(WHAT, &who("C"), "not installed (libsnmp-dev, cc)")]);
    };

    let mut rows = Vec::new();
    for (mode, details) in [("sync", "one after another"), ("async", "all in flight")] {
        let run = LibsnmpRun { mode, devices: DEVICES, rounds: ROUNDS };
        let theirs = ReadCost::of(&peers::run_libsnmp_reader(lab, &program, responder, run, request)?)?;
        let ratio = ours.micros / theirs.micros;
        let conditions = format!("{conditions}, by {}, {details}", request.label());
        rows.push((ratio, BenchRow::new(WHAT, &who(mode), theirs.describe(), &conditions)));
    }

    // The goal applies against the cheaper of the two modes, which gives the higher ratio.
    let highest_ratio = rows.iter().map(|(ratio, _)| *ratio).fold(0.0, f64::max);
    let add_comparison = |(ratio, row): (f64, BenchRow)| {
        let verdict = if ratio == highest_ratio {
            format!("; {}", goal_at_most(ratio, 0.5, " times"))
        } else {
            String::new()
        };
        row.against(format!("{ratio:.2} times the CPU{verdict}"))
    };
    Ok(rows.into_iter().map(add_comparison).collect())
}

fn exporter_row(
    lab: &DirectLab,
    responder: &ResponderProcess,
    oids: &[String],
    ours: &ReadCost,
    conditions: &str,
) -> Result<BenchRow> {
    let who = "prometheus-snmp-exporter";
    let Some(exporter) = Exporter::start(lab, oids)? else {
        return Ok(BenchRow::absent(WHAT, who, "not installed"));
    };

    let (cpu, reads) = exporter.read(lab, responder, DEVICES, "bench")?;
    let micros = cpu / reads * 1e6;

    let row = BenchRow::new(
        WHAT,
        who,
        format!("{micros:.0} CPU us a read"),
        &format!("{conditions}, once, 4 scrapes at a time"),
    );
    Ok(row.against(format!("{:.3} times the CPU", ours.micros / micros)))
}

/// Measures 50,000 concurrent reads from one process, at 200 ms delay and 5 % loss each way, of devices that send at
/// most 25 responses a second.
fn lossy_link_rows(lab: &DirectLab, baseline: &ReadCost) -> Result<Vec<BenchRow>> {
    let responder = lab.start_responder(ResponderSpec {
        delay: 200,
        loss: 50,
        answers: 25,
        ..dense(LOSSY_IN_FLIGHT, SUPPLIES)
    })?;
    let report = measure_reads(lab, &responder, LOSSY_IN_FLIGHT, LOSSY_ROUNDS)?;
    let cost = ReadCost::of(&report["repeat"])?;

    let ratio = cost.micros / baseline.micros;
    let conditions = "200 ms, 5 % loss each way, 25 answers/s a device, 50,000 reads in flight, 3 times";
    let stats = responder.stats()?;
    ensure!(stats.sets == 0, "a device was sent a SET: {stats:?}");
    let per_read = |key: &str| Ok::<f64, anyhow::Error>(number(&report["repeat"], key)? / cost.reads);
    let sent = per_read("packets_sent")?;
    let retries = per_read("repeated")?;

    let in_flight =
        format!("{} at most; {retries:.3} repetitions a read in {sent:.2} packets sent", stats.in_flight_max);
    Ok(vec![
        BenchRow::new("read again, bad line", "quire, into readings", cost.describe(), conditions).against(
            format!(
                "{ratio:.2} times the CPU of the same reads without delay; {}",
                goal_at_most(ratio, 1.3, " times")
            ),
        ),
        BenchRow::new("1 in flight a device", "quire", in_flight, conditions),
    ])
}

/// Measures the memory of an outstanding read, and the memory that is kept between two reads.
fn memory_rows(lab: &DirectLab) -> Result<Vec<BenchRow>> {
    let devices = MEMORY_IN_FLIGHT;
    let responder = lab.start_responder(ResponderSpec { delay: 50, ..dense(devices, SUPPLIES) })?;
    let run = |first_in_flight: u32| {
        let limit = vec!["--first-flight".to_owned(), first_in_flight.to_string()];
        peers::run_reader(lab, &responder, devices, &[rounds_args(1), limit].concat())
    };
    let per_device = |report: &Value, phase: &str, key: &str| {
        number(&report[phase], key).map(|kib| kib * 1024.0 / f64::from(devices))
    };

    // Few first reads run at a time, so that they leave no freed memory that the repeated reads could reuse unseen.
    let few = run(FEW_IN_FLIGHT)?;
    let kept = per_device(&few, "repeat", "memory_before")? - per_device(&few, "first", "memory_before")?;
    let repeated = per_device(&few, "repeat", "memory_peak")? - per_device(&few, "repeat", "memory_before")?;

    let all = run(devices)?;
    let first =
        per_device(&all, "first", "memory_peak")? - per_device(&all, "first", "memory_before")? - kept;

    let conditions = format!("{devices} at a time, 25 objects each, 50 ms, peak memory");

    let row = |what: &str, value: f64, conditions: &str| {
        BenchRow::new(what, "quire", format!("{} bytes", with_commas(value)), conditions)
            .against(goal_at_most(value, 1024.0, " bytes"))
    };
    Ok(vec![
        row("memory a repeated read in flight", repeated, &conditions),
        row("memory a first read in flight", first, &format!("{conditions}; without what is kept")),
        BenchRow::new(
            "memory between two reads",
            "quire",
            format!("{} bytes", with_commas(kept)),
            "what is kept of a device for its next read: the plan, round trips; a node keeps 16,384 plans",
        ),
    ])
}
