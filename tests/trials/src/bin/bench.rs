//! `quire-bench`, the program behind `make bench`.
//!
//! It measures the real programs from outside against simulated devices, compares them with tools from the
//! distribution, and prints one table. The output flags a debug build and gives the machine's load.

use anyhow::{Context, Result};
use clap::{Parser, ValueEnum};
use quire_tests::lab::DirectLab;
use quire_tests::process::{exit_code_of, print_stderr};
use quire_trials::bench::{
    BenchRow, admin, breadth, bytes, describe_machine, failover, first_read, forecast, gentle, growth,
    huge_site, load_average, memory, print_table, reads, scale, sparse, store, sweep,
};
use std::io::Write;
use std::process::ExitCode;

/// A part of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// A /16, beside zmap, onesixtyone and masscan.
    Sweep,
    /// At the default rate: time until 95 % are listed, packets in empty networks.
    Breadth,
    /// Three nodes report the 32,768 printers of a /14, beside `discover`; then the Web Admin's pages.
    Slash14,
    /// A /8 at ten sites of three nodes, under virtual time.
    Slash8,
    /// `discover` lists the printers of a sparse /8, likely addresses first; needs root, and draws the plot.
    Sparse,
    /// Clusters of 1, 3 and 6 nodes search that /8, also behind firewalls; needs root, and takes about ten minutes.
    Nodes,
    /// Real nodes on a /8 and on 5,000 named networks, with up to 30,000 printers; takes half an hour.
    Huge,
    /// Reads, beside net-snmp's library, snmp2 and the Prometheus exporter.
    Reads,
    /// First reads of a mixed fleet in `discover`, beside net-snmp's library.
    FirstRead,
    /// Octets a device.
    Bytes,
    /// Of probes in flight.
    Memory,
    /// Of a node that knows very many devices.
    Known,
    /// Packets a second, questions at once.
    Gentleness,
    /// 1, 10 and 100 thousand.
    Growth,
    /// The leader is killed or frozen, beside etcd's.
    Failover,
    /// Nodes are cut off, partly reachable or upgraded; elections under load.
    Faults,
    /// How soon traps, announcements, routers and missed reads show a change; takes seven minutes.
    Hints,
    /// Traffic and disk writes of idle nodes.
    Idle,
    /// Planner and state machine with 100 nodes, 100,000 segments, a million devices; takes some gigabytes.
    Scale,
    /// A million devices in a node's own store, and three replicas; takes gigabytes of disk in $TMPDIR.
    Store,
    /// The Web Admin on both databases: "Read now", connected sites, readings stored, bytes on the link.
    Admin,
    /// The Web Admin's daily pages and a month's usage with 100,000 devices; takes about 15 GB of disk in $TMPDIR.
    Dealer,
    /// The forecast of supplies on simulated histories, beside a straight line.
    Forecast,
}

/// Measures with the real programs.
#[derive(Debug, Parser)]
#[command(name = "quire-bench", version)]
struct Options {
    /// Parts to measure; repeatable [default: all]
    #[arg(long, value_enum)]
    part: Vec<Part>,
    /// Runs of each sweep, of which the middle counts.
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Devices that a node gets to know.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1_000..=130_000))]
    devices: u32,
    #[command(flatten)]
    search: sparse::SparseSearchOptions,
    #[command(flatten)]
    huge: huge_site::HugeSiteSizes,
    #[command(flatten)]
    failover: failover::FailoverCounts,
    #[command(flatten)]
    idle: quire_trials::bench::idle::IdleBenchSizes,
    /// Devices in a node's store.
    #[arg(long, default_value_t = store::SINGLE_NODE_DEVICES, value_parser = clap::value_parser!(u32).range(1_000..=2_000_000))]
    stored: u32,
    #[command(flatten)]
    admin: admin::AdminBenchSizes,
    #[command(flatten)]
    dealer: admin::dealer::DealerBenchSizes,
}

fn main() -> ExitCode {
    exit_code_of("quire-bench", run(&Options::parse()))
}

fn run(options: &Options) -> Result<()> {
    let load_before = load_average();
    let lab = DirectLab::start()?;

    let mut rows: Vec<BenchRow> = Vec::new();
    let mut failed = Vec::new();
    for part in Part::value_variants() {
        if !options.part.is_empty() && !options.part.contains(part) {
            continue;
        }

        print_stderr(&format!("measuring: {part:?}"));
        // If one part fails, the others are still measured and printed.
        match measure(*part, options, &lab) {
            Ok(part_rows) => rows.extend(part_rows),
            Err(error) => {
                print_stderr(&format!("{part:?} failed: {error:#}"));
                failed.push(format!("{part:?}"));
            }
        }
    }

    print_table(&rows)?;
    writeln!(std::io::stdout(), "\n{}", describe_machine(&lab, &load_before)).context("print")?;
    anyhow::ensure!(failed.is_empty(), "not measured: {}", failed.join(", "));
    Ok(())
}

fn measure(part: Part, options: &Options, lab: &DirectLab) -> Result<Vec<BenchRow>> {
    match part {
        Part::Sweep => sweep::rows(lab, options.runs.max(1)),
        Part::Breadth => breadth::rows(lab),
        Part::Slash14 => admin::large_network::rows(),
        Part::Slash8 => breadth::simulated_slash_8().map(|row| vec![row]),
        Part::Sparse => sparse::discover_rows(&options.search),
        Part::Nodes => sparse::cluster_rows(&options.search),
        Part::Huge => huge_site::rows(&options.huge),
        Part::Reads => reads::rows(lab),
        Part::FirstRead => first_read::rows(lab),
        Part::Bytes => bytes::rows(lab),
        Part::Memory => memory::probes(lab).map(|row| vec![row]),
        Part::Known => memory::node_memory(options.devices),
        Part::Gentleness => gentle::rows(lab),
        Part::Growth => growth::rows(lab),
        Part::Failover => failover::leader_rows(&options.failover),
        Part::Faults => failover::other_fault_rows(&options.failover),
        Part::Hints => quire_trials::bench::hints::rows(),
        Part::Idle => quire_trials::bench::idle::rows(&options.idle),
        Part::Dealer => admin::dealer::rows(options.dealer),
        Part::Admin => admin::rows(options.admin),
        Part::Forecast => Ok(forecast::rows()),
        Part::Scale => scale::rows(scale::LARGE),
        Part::Store => store::rows(options.stored, options.stored.min(store::REPLICATED_DEVICES)),
    }
}
