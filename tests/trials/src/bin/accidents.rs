//! `quire-accidents`, the program behind `make accidents`.
//!
//! It injects a seeded schedule of faults into a cluster of real processes in network namespaces for a given
//! time, and checks the invariants.

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use quire_tests::process::exit_code_of;
use quire_trials::accidents::{AccidentOptions, run, trials};
use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

/// Breaks a real cluster on purpose: kill -9, SIGSTOP, partitions, loss and delay, clocks, disks. Needs root.
#[derive(Debug, Parser)]
#[command(name = "quire-accidents", version)]
struct Arguments {
    /// Decides what happens when, and which frames are lost.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Rounds of accidents go on for so long; a round takes about a minute and a half and is never cut short.
    #[arg(long, default_value_t = 10)]
    minutes: u64,
    /// Nodes of the cluster.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=5))]
    nodes: u8,
    /// Runs only these trials of a lasting fault. Without it, all follow the rounds.
    #[arg(long, num_args = 1.., value_parser = clap::builder::PossibleValuesParser::new(trials::names()))]
    trial: Vec<String>,
}

fn main() -> ExitCode {
    exit_code_of("quire-accidents", run_selected(&Arguments::parse()))
}

fn run_selected(arguments: &Arguments) -> Result<()> {
    if arguments.trial.is_empty() {
        run_rounds(arguments)?;
    }

    let is_selected =
        |name: &&str| arguments.trial.is_empty() || arguments.trial.iter().any(|trial| trial == name);
    let mut failed = Vec::new();
    for name in trials::names().filter(is_selected) {
        let result = match trials::run(name) {
            Ok(Some(took)) => format!("held after {took:.1?}"),
            Ok(None) => "skipped".to_owned(),
            // The other trials still run, so that one log shows every fault.
            Err(error) => {
                failed.push(name);
                format!("FAILED: {error:#}")
            }
        };
        writeln!(std::io::stdout(), "{name}: {result}").context("print")?;
    }

    ensure!(failed.is_empty(), "these trials failed: {}", failed.join(" "));
    Ok(())
}

fn run_rounds(arguments: &Arguments) -> Result<()> {
    let Arguments { seed, minutes, nodes, .. } = *arguments;
    let options = AccidentOptions { seed, lasts: Duration::from_secs(minutes * 60), nodes: nodes.into() };
    let Some(report) = run(&options)? else { bail!("network namespaces are needed: run it as root") };

    let mut out = std::io::stdout();
    for (name, count) in &report.counts {
        writeln!(out, "{count:>12} {name}").context("print")?;
    }

    match report.too_little_activity() {
        None => writeln!(out, "seed {seed}: everything held").context("print"),
        Some(too_rare) => bail!("seed {seed}: {too_rare}"),
    }
}
