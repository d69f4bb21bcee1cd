//! `quire-reader`: load generator that reads many devices repeatedly and prints the cost as one JSON object.
//!
//! It reads with the node's own engine and reader, with sessions of the crate snmp2, or through a Prometheus
//! exporter. `quire-bench` gives all three the same devices and objects.

use anyhow::{Context, Result, ensure};
use clap::{Parser, ValueEnum};
use quire_device::script::ProfileSet;
use quire_device::{ReadOutcome, ReadPlan};
use quire_snmp::{Credential, RetryPolicy, Snmp, SnmpOptions};
use quire_tests::process::{http_get, raise_file_limit};
use quire_trials::bench::measure::{memory_of, own_cpu, reset_peak_memory};
use serde_json::{Value as Json, json};
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// Timeout for one request of snmp2.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Concurrent connections to the exporter.
const CONCURRENT_SCRAPES: u32 = 4;

/// Who reads.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum ReaderKind {
    /// The node's engine and reader.
    Quire,
    /// Sessions of the crate snmp2, one a device, one question after another.
    Snmp2,
    /// A Prometheus exporter, over HTTP.
    Exporter,
}

/// Reads many devices and says what it cost.
#[derive(Debug, Parser)]
#[command(name = "quire-reader", version)]
struct Options {
    /// Who reads.
    #[arg(long, value_enum, default_value = "quire")]
    with: ReaderKind,
    /// Address of the first device; the others follow it.
    #[arg(long)]
    first: Ipv4Addr,
    /// How many devices.
    #[arg(long, default_value_t = 1_000)]
    devices: u32,
    /// Their UDP port.
    #[arg(long, default_value_t = 161)]
    port: u16,
    /// How many of them are read at once, where one process can read several.
    #[arg(long, default_value_t = 50_000)]
    flight: usize,
    /// The same for the first reads [default: as many]
    #[arg(long)]
    first_flight: Option<usize>,
    /// How often each is read after the first time.
    #[arg(long, default_value_t = 5)]
    rounds: u32,
    /// What snmp2 asks; repeatable.
    #[arg(long)]
    oid: Vec<String>,
    /// snmp2 asks by GETBULK, with so many repetitions; 0: by GET.
    #[arg(long, default_value_t = 0)]
    repetitions: u32,
    /// Of a GETBULK, so many names that are asked once.
    #[arg(long, default_value_t = 0)]
    once: u32,
    /// How many objects an answer to snmp2 must bring.
    #[arg(long, default_value_t = 0)]
    objects: usize,
    /// Where the exporter listens.
    #[arg(long, default_value = "127.0.0.1:9116")]
    exporter: SocketAddr,
    /// The exporter's module.
    #[arg(long, default_value = "bench")]
    module: String,
}

impl Options {
    fn peers(&self) -> impl Iterator<Item = SocketAddr> + use<> {
        let first = u32::from(self.first);
        let port = self.port;
        (0..self.devices).map(move |n| SocketAddr::from((Ipv4Addr::from(first + n), port)))
    }
}

fn main() -> Result<()> {
    let options = Options::parse();
    let report = match options.with {
        ReaderKind::Quire => {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.context("start a runtime")?.block_on(read_with_quire(&options))?
        }
        ReaderKind::Snmp2 => read_with_snmp2(&options)?,
        ReaderKind::Exporter => read_with_exporter(&options)?,
    };

    let mut out = std::io::stdout();
    writeln!(out, "{report}").and_then(|()| out.flush()).context("print")
}

/// The result of reading every device once.
struct Pass {
    read: u64,
    failed: u64,
    /// Each device's plan for its next read.
    plans: Vec<Option<ReadPlan>>,
}

impl Pass {
    fn record(&mut self, device: usize, outcome: ReadOutcome) {
        if outcome.complete && outcome.reading.is_some_and(|reading| !reading.supplies.is_empty()) {
            self.read += 1;
        } else {
            self.failed += 1;
        }
        self.plans[device] = Some(outcome.plan);
    }
}

async fn read_all(
    options: &Options,
    max_in_flight: usize,
    snmp: &Snmp,
    plans: Vec<Option<ReadPlan>>,
) -> Result<Pass> {
    let community = Arc::new(Credential::v2c("public").context("make a credential")?);
    let mut reads: JoinSet<(usize, ReadOutcome)> = JoinSet::new();
    let mut pass = Pass { read: 0, failed: 0, plans };

    for (n, peer) in options.peers().enumerate() {
        if reads.len() >= max_in_flight
            && let Some(joined) = reads.join_next().await
        {
            let (index, outcome) = joined.context("read a device")?;
            pass.record(index, outcome);
        }

        let snmp = snmp.clone();
        let community = community.clone();
        let plan = pass.plans[n].take();
        reads.spawn(async move {
            let outcome =
                quire_device::read(&snmp, peer, &community, plan, RetryPolicy::Normal, ProfileSet::default())
                    .await;
            (n, outcome)
        });
    }

    while let Some(joined) = reads.join_next().await {
        let (index, outcome) = joined.context("read a device")?;
        pass.record(index, outcome);
    }
    Ok(pass)
}

/// Measures two phases: the first read of each device, and the repeated reads that use its plan.
async fn read_with_quire(options: &Options) -> Result<Json> {
    let engine = SnmpOptions { rate: 0, find_engines: false, ..SnmpOptions::default() };
    let snmp = Snmp::bind(engine).await.context("open the SNMP sockets")?;
    let mut plans = vec![None; options.devices as usize];
    let memory = |name: &str| memory_of(std::process::id(), name);

    let mut phases = Vec::new();
    let first_flight = options.first_flight.unwrap_or(options.flight);
    for (rounds, max_in_flight) in [(1, first_flight), (options.rounds, options.flight)] {
        reset_peak_memory();
        let memory_before = memory("VmRSS");
        let before = snmp.stats();
        let start = Instant::now();
        let cpu_before = own_cpu()?;

        let mut read = 0;
        let mut failed = 0;
        for _ in 0..rounds {
            let pass = read_all(options, max_in_flight, &snmp, plans).await?;
            read += pass.read;
            failed += pass.failed;
            plans = pass.plans;
        }

        let after = snmp.stats();
        phases.push(json!({
            "reads": read, "failed": failed,
            "cpu": own_cpu()? - cpu_before, "seconds": start.elapsed().as_secs_f64(),
            "packets_sent": after.packets_sent - before.packets_sent,
            "packets_received": after.packets_received - before.packets_received,
            "bytes": after.bytes_sent - before.bytes_sent + after.bytes_received - before.bytes_received,
            "repeated": after.retransmissions - before.retransmissions,
            "memory_before": memory_before, "memory_peak": memory("VmHWM"),
        }));
    }
    Ok(json!({ "first": phases[0], "repeat": phases[1] }))
}

fn read_with_snmp2(options: &Options) -> Result<Json> {
    raise_file_limit(u64::from(options.devices) + 64);

    let arcs = |text: &String| text.split('.').map(str::parse).collect::<Result<Vec<u64>, _>>();
    let names: Vec<Vec<u64>> =
        options.oid.iter().map(arcs).collect::<Result<_, _>>().context("read --oid")?;
    let names: Vec<snmp2::Oid<'_>> = names
        .iter()
        .map(|arcs| snmp2::Oid::from(arcs).ok().context("not an object's name"))
        .collect::<Result<_>>()?;
    let wanted: Vec<&snmp2::Oid<'_>> = names.iter().collect();

    let mut sessions = Vec::new();
    for peer in options.peers() {
        let session = snmp2::SyncSession::new_v2c(peer, b"public", Some(TIMEOUT), 1);
        sessions.push(session.with_context(|| format!("open a session to {peer}"))?);
    }

    let cpu_before = own_cpu()?;
    let start = Instant::now();
    let mut read = 0u64;
    let mut failed = 0u64;
    let mut sum = 0u64;
    for _ in 0..options.rounds {
        for session in &mut sessions {
            let response = match options.repetitions {
                0 => session.get_many(&wanted),
                repetitions => session.getbulk(&wanted, options.once, repetitions),
            };
            let objects_received = response.ok().map(|pdu| {
                pdu.varbinds.fold(0, |count, (_, value)| {
                    sum = sum.wrapping_add(checksum_of(&value));
                    count + 1
                })
            });
            if objects_received == Some(options.objects) {
                read += 1;
            } else {
                failed += 1;
            }
        }
    }

    Ok(json!({ "reads": read, "failed": failed, "objects": options.objects, "cpu": own_cpu()? - cpu_before,
        "seconds": start.elapsed().as_secs_f64(), "sum": sum }))
}

/// A number derived from a value. Summing these keeps the compiler from optimising the decoding away.
fn checksum_of(value: &snmp2::Value<'_>) -> u64 {
    match value {
        snmp2::Value::Integer(n) => *n as u64,
        snmp2::Value::OctetString(bytes) => bytes.first().copied().unwrap_or(0).into(),
        snmp2::Value::Counter32(n) | snmp2::Value::Unsigned32(n) | snmp2::Value::Timeticks(n) => (*n).into(),
        _ => 1,
    }
}

fn read_with_exporter(options: &Options) -> Result<Json> {
    let start = Instant::now();
    let scrape = |peer: SocketAddr| {
        let path = format!("/snmp?target={peer}&module={}", options.module);
        let (status, body) = http_get(options.exporter, &path)?;
        ensure!(status == 200, "{path} gave {status}: {body:.200}");
        Ok(())
    };

    let results: Vec<Result<()>> = std::thread::scope(|scope| {
        let thread = |thread_number: u32| {
            let scrape = &scrape;
            scope.spawn(move || {
                let peers = options
                    .peers()
                    .enumerate()
                    .filter(|(n, _)| *n as u32 % CONCURRENT_SCRAPES == thread_number);
                peers.map(|(_, peer)| scrape(peer)).collect::<Vec<_>>()
            })
        };
        let threads: Vec<_> = (0..CONCURRENT_SCRAPES).map(thread).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap_or_default()).collect()
    });

    let read = results.iter().filter(|result| result.is_ok()).count();
    let why = results.iter().find_map(|result| result.as_ref().err().map(|error| format!("{error:#}")));
    Ok(json!({ "reads": read, "failed": results.len() - read, "why": why,
        "seconds": start.elapsed().as_secs_f64() }))
}
