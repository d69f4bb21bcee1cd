//! Third-party tools for comparison, as the distribution packages them.
//!
//! This module locates each tool, runs it with its fastest options, and parses what it found.

use super::measure::{ProcessCost, measure};
use super::{RUN_TIMEOUT, number};
use anyhow::{Context, Result, ensure};
use quire_tests::ber::{self, V2C, pdu};
use quire_tests::cluster::Programs;
use quire_tests::lab::{DirectLab, ResponderProcess};
use quire_tests::process::{ChildProcess, run, wait};
use quire_tests::responder::FrequentRequest;
use serde_json::Value;
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The address of the lab's near end.
const NEAR_ADDRESS: &str = "10.78.0.1";
/// sysDescr.0, which the other scanners request.
const SYS_DESCR: [u32; 9] = [1, 3, 6, 1, 2, 1, 1, 1, 0];

/// The path of an installed program.
#[must_use]
pub fn find(name: &str) -> Option<PathBuf> {
    let directories = ["/usr/bin", "/usr/sbin", "/usr/local/bin", "/usr/local/sbin"];
    directories.iter().map(|directory| Path::new(directory).join(name)).find(|path| path.is_file())
}

/// The cost of a peer's sweep, and the addresses that it found.
#[derive(Debug)]
pub struct PeerSweep {
    pub cost: ProcessCost,
    /// Addresses that answered.
    pub found: BTreeSet<Ipv4Addr>,
}

fn run_sweep(lab: &DirectLab, program: &Path, args: &[String], output: &Path) -> Result<PeerSweep> {
    let cost = measure(&lab.near_command(program, args), RUN_TIMEOUT)?;

    let text = std::fs::read_to_string(output).unwrap_or_default();
    // Each tool has its own format, but in all of them a found address is a word by itself.
    let addresses = text.split_whitespace().filter_map(|word| word.parse::<Ipv4Addr>().ok());
    Ok(PeerSweep { cost, found: addresses.collect() })
}

fn split_args(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

/// Runs zmap's udp module with `probes` per address, at full speed and with its shortest final wait. Returns `None` if
/// zmap cannot run here.
pub fn zmap(
    lab: &DirectLab,
    responder: &ResponderProcess,
    target: &str,
    probes: u32,
) -> Result<Option<PeerSweep>> {
    let Some(program) = find("zmap") else { return Ok(None) };
    if !lab.uses_namespaces() {
        return Ok(None);
    }

    let request = ber::write_request(V2C, "public", pdu::GET, 1, (0, 0), &[&SYS_DESCR]);
    let hex: String = request.iter().map(|byte| format!("{byte:02x}")).collect();

    let output = lab.scratch("zmap.csv");
    let port = responder.spec.port;
    let gateway = lab.gateway()?;
    let mut args = split_args(&format!(
        "-p {port} -M udp --probe-args=hex:{hex} -P {probes} -i lan0 -G {gateway} -S {NEAR_ADDRESS} -b /dev/null -c 1 -r 0 \
         --disable-syslog -q -v 2 -O csv -f saddr -o {}",
        output.display()
    ));
    args.extend(["--output-filter=success = 1 && repeat = 0".to_owned(), target.to_owned()]);
    run_sweep(lab, &program, &args, &output).map(Some)
}

/// Runs onesixtyone with one community and no pause between packets. Returns `None` if it is not installed.
pub fn onesixtyone(
    lab: &DirectLab,
    responder: &ResponderProcess,
    first: Ipv4Addr,
    addresses: u32,
) -> Result<Option<PeerSweep>> {
    let Some(program) = find("onesixtyone") else { return Ok(None) };

    let hosts = lab.scratch("hosts");
    let communities = lab.scratch("communities");
    let address = |n| Ipv4Addr::from(u32::from(first) + n).to_string();
    let list: Vec<String> = (0..addresses).map(address).collect();
    std::fs::write(&hosts, list.join("\n") + "\n").context("write a list of hosts")?;
    std::fs::write(&communities, "public\n").context("write a list of communities")?;

    let output = lab.scratch("onesixtyone.txt");
    let args = split_args(&format!(
        "-c {} -i {} -o {} -p {} -w 0 -q",
        communities.display(),
        hosts.display(),
        output.display(),
        responder.spec.port
    ));
    run_sweep(lab, &program, &args, &output).map(Some)
}

/// Runs masscan with its own SNMP request, at the rate with which it finishes soonest. At 1 or 10 million packets a
/// second it took 1.7 and 3.2 times as long. Returns `None` if masscan cannot run here.
pub fn masscan(lab: &DirectLab, responder: &ResponderProcess, target: &str) -> Result<Option<PeerSweep>> {
    let Some(program) = find("masscan") else { return Ok(None) };
    if !lab.uses_namespaces() {
        return Ok(None);
    }

    let output = lab.scratch("masscan.txt");
    let args = split_args(&format!(
        "{target} -pU:{} --rate 100000 --wait 1 --adapter lan0 --router-mac {} --adapter-ip {NEAR_ADDRESS} -oL {}",
        responder.spec.port,
        lab.gateway()?,
        output.display()
    ));
    run_sweep(lab, &program, &args, &output).map(Some)
}

/// Why a peer was not measured.
#[must_use]
pub fn why_absent(lab: &DirectLab, name: &str) -> &'static str {
    match find(name) {
        None => "not installed",
        Some(_) if !lab.uses_namespaces() => "needs a raw socket: not on loopback",
        Some(_) => "not measured",
    }
}

/// Runs a program that reads devices, and parses its JSON report.
fn run_for_report(lab: &DirectLab, program: &Path, args: &[String]) -> Result<Value> {
    let cost = measure(&lab.near_command(program, args), RUN_TIMEOUT)?;
    serde_json::from_str(&cost.stdout).with_context(|| format!("{}: {}", program.display(), cost.stdout))
}

/// Runs `quire-reader` against the responder's first `devices`, and returns its report.
pub fn run_reader(
    lab: &DirectLab,
    responder: &ResponderProcess,
    devices: u32,
    extra_args: &[String],
) -> Result<Value> {
    let program = Programs::find()?.path("quire-reader");
    let first = responder.spec.address(0);
    let port = responder.spec.port;
    let mut args = split_args(&format!("--first {first} --devices {devices} --port {port}"));
    args.extend_from_slice(extra_args);
    run_for_report(lab, &program, &args)
}

/// Compiles the small C program that reads with net-snmp's library. Returns `None` without a compiler or that library.
pub fn compile_libsnmp_reader(lab: &DirectLab) -> Result<Option<PathBuf>> {
    let Some(compiler) = find("cc") else { return Ok(None) };
    if !Path::new("/usr/include/net-snmp/net-snmp-config.h").exists() {
        return Ok(None);
    }

    let source = lab.scratch("netsnmp.c");
    std::fs::write(&source, include_str!("netsnmp.c")).context("write the C program")?;
    let program = lab.scratch("netsnmp");

    let args = split_args(&format!("-O2 -o {} {} -lnetsnmp", program.display(), source.display()));
    run(&compiler, &args, RUN_TIMEOUT)?.ok().context("compile the C program")?;
    Ok(Some(program))
}

/// The request with which a peer fetches the same objects as Quire.
#[derive(Debug, Clone)]
pub struct PeerRequest {
    /// The number of objects in the response.
    pub objects: usize,
    /// The OIDs in the request.
    pub names: Vec<String>,
    /// non-repeaters and max-repetitions of a GETBULK; `None` for a GET.
    pub repeats: Option<(i64, i64)>,
}

impl PeerRequest {
    /// One GET of exactly the objects that Quire's usual request returns, as the peers would normally read.
    #[must_use]
    pub fn get(usual: &FrequentRequest) -> PeerRequest {
        PeerRequest { objects: usual.brought.len(), names: usual.brought.clone(), repeats: None }
    }

    /// Quire's usual request itself.
    #[must_use]
    pub fn same_as_quire(usual: &FrequentRequest) -> PeerRequest {
        PeerRequest {
            objects: usual.brought.len(),
            names: usual.names.clone(),
            repeats: usual.bulk.then_some(usual.repeats),
        }
    }

    /// Its name in the table.
    #[must_use]
    pub fn label(&self) -> &'static str {
        if self.repeats.is_some() { "quire's own GETBULK" } else { "GET" }
    }
}

/// How the C program reads.
#[derive(Debug, Clone, Copy)]
pub struct LibsnmpRun {
    /// `sync` for one device after another, or `async` for all at once.
    pub mode: &'static str,
    pub devices: u32,
    pub rounds: u32,
}

/// Runs the program from [`compile_libsnmp_reader`], and returns its report.
pub fn run_libsnmp_reader(
    lab: &DirectLab,
    program: &Path,
    responder: &ResponderProcess,
    how: LibsnmpRun,
    request: &PeerRequest,
) -> Result<Value> {
    let LibsnmpRun { mode, devices, rounds } = how;
    let (non_repeaters, repetitions) = request.repeats.unwrap_or_default();
    let first = responder.spec.address(0);
    let port = responder.spec.port;
    let objects = request.objects;
    let mut args = split_args(&format!(
        "{mode} {first} {devices} {port} {rounds} {objects} {non_repeaters} {repetitions}"
    ));
    args.extend_from_slice(&request.names);

    let value = run_for_report(lab, program, &args)?;
    ensure!(number(&value, "reads")? > 0.0, "nothing was read: {value}");
    Ok(value)
}

/// A running Prometheus exporter.
#[derive(Debug)]
pub struct Exporter {
    process: ChildProcess,
    address: SocketAddr,
}

impl Exporter {
    /// Starts the exporter, or returns `None` if it is not installed. It has two modules: `bench` gets these objects,
    /// and `printer` walks what the exporter's example for printers does (uptime, status, names, alerts, covers,
    /// supplies), plus the total.
    pub fn start(lab: &DirectLab, oids: &[String]) -> Result<Option<Exporter>> {
        let Some(program) = find("prometheus-snmp-exporter") else { return Ok(None) };
        let config = lab.scratch("snmp.yml");
        std::fs::write(&config, exporter_config(oids)).context("write the exporter's configuration")?;

        let port = quire_tests::process::free_tcp_port(Ipv4Addr::LOCALHOST.into())?;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let args = [
            format!("--config.file={}", config.display()),
            format!("--web.listen-address={address}"),
            "--log.level=info".to_owned(),
        ];

        let command = lab.near_command(&program, &args);
        let mut process =
            ChildProcess::start("exporter", &command.program, &command.args, &lab.scratch("exporter.log"))?;

        wait("the exporter to listen", Duration::from_secs(30), || {
            process.ensure_running()?;
            ensure!(process.log().contains("istening on"), "{}", process.log());
            Ok(())
        })?;
        Ok(Some(Exporter { process, address }))
    }

    /// Lets the exporter read each device once with a module. Returns its CPU seconds and the number of reads, which
    /// must not be zero.
    pub fn read(
        &self,
        lab: &DirectLab,
        responder: &ResponderProcess,
        devices: u32,
        module: &str,
    ) -> Result<(f64, f64)> {
        let before = super::measure::cpu_of(self.process.id())?;
        let extra_args =
            split_args(&format!("--with exporter --exporter {} --module {module}", self.address));
        let value = run_reader(lab, responder, devices, &extra_args)?;

        let reads = number(&value, "reads")?;
        ensure!(reads > 0.0, "the exporter read nothing: {value}");
        Ok((super::measure::cpu_of(self.process.id())? - before, reads))
    }
}

fn exporter_config(oids: &[String]) -> String {
    /// Table columns, each with the number of arcs in its index.
    const WALK: [(&str, usize); 13] = [
        ("1.3.6.1.2.1.25.3.5.1.1", 1),
        ("1.3.6.1.2.1.43.5.1.1.3", 1),
        ("1.3.6.1.2.1.43.5.1.1.13", 1),
        ("1.3.6.1.2.1.43.5.1.1.16", 1),
        ("1.3.6.1.2.1.43.5.1.1.17", 1),
        ("1.3.6.1.2.1.43.5.1.1.18", 1),
        ("1.3.6.1.2.1.43.5.1.1.19", 1),
        ("1.3.6.1.2.1.43.6.1.1.3", 2),
        ("1.3.6.1.2.1.43.10.2.1.4", 2),
        ("1.3.6.1.2.1.43.11.1.1.5", 2),
        ("1.3.6.1.2.1.43.11.1.1.6", 2),
        ("1.3.6.1.2.1.43.11.1.1.8", 2),
        ("1.3.6.1.2.1.43.11.1.1.9", 2),
    ];

    let list =
        |oids: &mut dyn Iterator<Item = &str>| oids.map(|oid| format!("    - {oid}\n")).collect::<String>();
    let metric = |n: usize, oid: &str, index: &str| {
        format!("    - name: m{n}\n      oid: {oid}\n      type: DisplayString\n      help: m{n}\n{index}")
    };
    let scalars: String = oids.iter().enumerate().map(|(n, oid)| metric(n, oid, "")).collect();
    let label = |n: usize| format!("      - labelname: i{n}\n        type: gauge\n");
    let index = |arcs: usize| format!("      indexes:\n{}", (0..arcs).map(label).collect::<String>());
    let columns: String =
        WALK.iter().enumerate().map(|(n, (oid, arcs))| metric(n, oid, &index(*arcs))).collect();

    format!(
        "bench:\n  get:\n{}  metrics:\n{scalars}  version: 2\nprinter:\n  walk:\n{}  get:\n    - 1.3.6.1.2.1.1.3.0\n  \
         metrics:\n{columns}  version: 2\n  max_repetitions: 25\n",
        list(&mut oids.iter().map(String::as_str)),
        list(&mut WALK.iter().map(|(oid, _)| *oid)),
    )
}
