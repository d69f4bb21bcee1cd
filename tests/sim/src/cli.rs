//! The command line of `make sim`. Simulates a range of seeds, and prints the command that
//! replays each failed one.

use crate::{SimReport, run_all, total_counts};
use anyhow::{Context, Result, ensure};
use clap::Parser;
use std::io::Write;
use std::process::ExitCode;
use std::time::Instant;

/// Simulates clusters: real consensus and decisions, and everything that can break, from seeds.
#[derive(Debug, Parser)]
#[command(name = "quire-sim", version)]
struct Options {
    /// How many seeds.
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Minutes of faults in each, of the cluster's time. With 0, each has a single fault.
    #[arg(long, default_value_t = 60)]
    minutes: u64,
    /// Seeds at a time [default: as many as there are cores]
    #[arg(long)]
    jobs: Option<usize>,
    /// Prints what happened, line by line.
    #[arg(long)]
    trace: bool,
}

fn print_stderr(text: &str) {
    let _ = writeln!(std::io::stderr(), "{text}");
}

pub(crate) fn main() -> ExitCode {
    match run_seeds(&Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_stderr(&format!("quire-sim: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

fn run_seeds(options: &Options) -> Result<()> {
    let began = Instant::now();
    let seeds = options.from..options.from.saturating_add(options.seeds);
    let jobs = options.jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    let reports = run_all(seeds.map(|seed| (seed, options.minutes)), jobs, options.trace, print_report);

    let mut out = std::io::stdout();
    for (event, count) in total_counts(&reports) {
        writeln!(out, "{count:>12} {event}").context("print")?;
    }
    let seconds = began.elapsed().as_secs_f64();
    writeln!(out, "{} seeds of {} simulated minutes in {seconds:.0} s", options.seeds, options.minutes)
        .context("print")?;

    let describe_failure = |report: &SimReport| {
        let failure = report.failure()?;
        let seed = report.seed;
        let minutes = options.minutes;
        Some(format!(
            "seed {seed}: {failure}\n  again: quire-sim --from {seed} --seeds 1 --minutes {minutes} --trace"
        ))
    };
    let failures: Vec<String> = reports.iter().filter_map(describe_failure).collect();
    ensure!(
        failures.is_empty(),
        "{} of {} seeds failed:\n{}",
        failures.len(),
        options.seeds,
        failures.join("\n")
    );
    Ok(())
}

/// Prints a seed's trace, if requested, and its result.
fn print_report(report: &SimReport) {
    report.lines.iter().for_each(|line| print_stderr(line));
    print_stderr(&match report.failure() {
        None => format!("seed {}: fine, trace {:016x}", report.seed, report.trace),
        Some(failure) => format!("seed {}: {failure}", report.seed),
    });
}
