//! Fail-over benchmark. Runs `quire-failover`, which polls every 10 ms, and compares the time of each step
//! with its goal.

use super::{BenchRow, etcd, met_or_missed};
use crate::accidents::trials;
use anyhow::{Context, Result};
use nix::sys::signal::Signal;
use quire_tests::cluster::Programs;
use quire_tests::netns::NamespaceSet;
use quire_tests::process::run;
use std::time::Duration;

/// The steps, as `quire-failover` prints them.
const STEPS: [&str; 5] = [
    "a survivor leads",
    "its claim is committed",
    "its link is accepted",
    "no unit is the lost node's",
    "everything",
];

/// Upper limits for a duration, in seconds.
#[derive(Debug, Clone, Copy)]
enum Goal {
    MedianAndP99 { median: f64, p99: f64 },
    P99(f64),
    Max(f64),
}

impl Goal {
    fn judge(self, median: f64, p99: f64, max: f64) -> String {
        let (goal, is_met) = match self {
            Goal::MedianAndP99 { median: median_limit, p99: p99_limit } => (
                format!("half within {median_limit} s, 99 of 100 within {p99_limit} s"),
                median <= median_limit && p99 <= p99_limit,
            ),
            Goal::P99(limit) => (format!("99 of 100 within {limit} s"), p99 <= limit),
            Goal::Max(limit) => (format!("never more than {limit} s"), max <= limit),
        };
        format!("goal {goal}: {}", met_or_missed(is_met))
    }
}

/// The time until everything works again after the leader is killed.
const KILLED: Goal = Goal::MedianAndP99 { median: 0.5, p99: 1.0 };
/// The time until everything works again after the leader falls silent.
const SILENT: Goal = Goal::P99(1.0);
/// The time until readings of every address range arrive again, while a partial fault lasts.
const PARTIAL: Goal = Goal::Max(15.0);
/// How long a unit has no owner during a rolling upgrade.
const UNOWNED: Goal = Goal::Max(1.0);
/// How late a reading is during a rolling upgrade.
const LATE: Goal = Goal::Max(2.0);

fn at_least_one() -> clap::builder::RangedU64ValueParser<usize> {
    clap::builder::RangedU64ValueParser::new().range(1..)
}

/// How much is measured.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct FailoverCounts {
    /// How often the leader is killed.
    #[arg(long, default_value_t = 20, value_parser = at_least_one())]
    pub kills: usize,
    /// How often it falls silent, is cut off, another node is killed, and how often the cluster is upgraded.
    #[arg(long, default_value_t = 5, value_parser = at_least_one())]
    pub faults: usize,
    /// Minutes for which elections under load are counted.
    #[arg(long, default_value_t = 3)]
    pub election_minutes: u64,
}

/// The rows for a killed and a frozen leader, of Quire and of etcd.
pub fn leader_rows(counts: &FailoverCounts) -> Result<Vec<BenchRow>> {
    let mut rows = Vec::new();
    for (how, what, signal, runs, goal) in [
        ("kill", "killed", Signal::SIGKILL, counts.kills, KILLED),
        ("silence", "silent (SIGSTOP)", Signal::SIGSTOP, counts.faults, SILENT),
    ] {
        let conditions = format!("{runs} times, 3 nodes on this machine, polled every 10 ms");
        rows.extend(step_rows(&run_failover(how, runs, 0, &[])?, what, &conditions, goal)?);
        rows.extend(etcd::rows(what, signal, runs, &conditions)?);
    }
    Ok(rows)
}

/// The rows for a killed follower, a partition, upgrades, partial faults and elections under load.
pub fn other_fault_rows(counts: &FailoverCounts) -> Result<Vec<BenchRow>> {
    let FailoverCounts { faults, election_minutes, .. } = *counts;
    let has_namespaces = NamespaceSet::create("probe", "probe").is_ok();

    let mut rows = vec![killed_follower_row(faults)?];
    if has_namespaces {
        let output = run_failover("partition", faults, 0, &[])?;
        let conditions = format!("{faults} times, 3 nodes on this machine");
        rows.extend(step_rows(&output, "silent (cut off)", &conditions, SILENT)?);
        rows.extend(upgrade_rows(faults)?);
    } else {
        rows.push(BenchRow::absent("leader silent (cut off), rolling upgrade", "quire", "needs root"));
    }

    for (name, _) in trials::TIMED {
        rows.push(partial_fault_row(name, faults)?);
    }
    rows.push(elections_row(election_minutes)?);
    Ok(rows)
}

/// One row for each of the [`STEPS`].
fn step_rows(output: &str, what: &str, conditions: &str, goal: Goal) -> Result<Vec<BenchRow>> {
    STEPS.iter().map(|step| row(output, what, step, conditions, goal_for_step(step, goal))).collect()
}

fn killed_follower_row(runs: usize) -> Result<BenchRow> {
    let output = run_failover("other", runs, 0, &[])?;

    let conditions = format!("{runs} kills of a node that does not lead");
    let mut reassigned = row(&output, "another killed", STEPS[3], &conditions, None)?;
    let moved = output.lines().find_map(|line| line.strip_suffix(" units of others moved"));
    reassigned.value +=
        &format!("; {} units of others moved", moved.context("quire-failover counts no moves")?);
    Ok(reassigned)
}

fn upgrade_rows(runs: usize) -> Result<[BenchRow; 2]> {
    let output = run_failover("upgrade", runs, 0, &[])?;

    let conditions = format!("3 nodes, 128 devices every 10 s, each node restarted {runs} times in turn");
    Ok([
        row(&output, "rolling upgrade", "units without an owner", &conditions, Some(UNOWNED))?,
        row(&output, "rolling upgrade", "a reading is late", &conditions, Some(LATE))?,
    ])
}

fn partial_fault_row(name: &str, runs: usize) -> Result<BenchRow> {
    let what = format!("{name}: readings arrive again");
    let times: Option<Vec<Duration>> = (0..runs).map(|_| trials::run(name)).collect::<Result<_>>()?;
    let Some(mut times) = times else { return Ok(BenchRow::absent(&what, "quire", "needs root")) };

    times.sort_unstable();
    let median = times[runs / 2].as_secs_f64();
    let max = times[runs - 1].as_secs_f64();

    let conditions = format!("{runs} times, 3 nodes, 24 printers every 10 s");
    Ok(BenchRow::new(&what, "quire", format!("{median:.1} s median, {max:.1} most"), &conditions)
        .against(PARTIAL.judge(median, max, max)))
}

/// Counts the elections that happen without a fault, while every core and the disk are busy.
fn elections_row(minutes: u64) -> Result<BenchRow> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let seconds = (minutes * 60).to_string();
    let burners = (2 * cores).to_string();
    let load = ["--seconds", &seconds, "--burners", &burners, "--writers", "2"];
    let output = run_failover("nothing", 1, minutes * 60, &load)?;

    let value =
        output.lines().find(|line| line.contains("elections in")).context("quire-failover counts none")?;
    let conditions =
        format!("3 nodes, {burners} processes that burn a core, 2 that write 16 MB and sync, over and over");
    Ok(BenchRow::new("elections under load", "quire", value.to_owned(), &conditions))
}

/// Runs `quire-failover` and returns its output. `extra_seconds` extends the timeout by the time for which
/// elections are counted.
fn run_failover(fault: &str, runs: usize, extra_seconds: u64, extra_args: &[&str]) -> Result<String> {
    let runs_text = runs.to_string();
    let args = [&["--how", fault, "--runs", &runs_text][..], extra_args].concat();
    // Each run of an upgrade starts three nodes.
    let timeout = Duration::from_secs(300 + 120 * runs as u64 + extra_seconds);
    run(&Programs::find()?.path("quire-failover"), &args, timeout)?.ok()
}

/// The goal applies to the whole fail-over, not to its single steps.
fn goal_for_step(step: &str, goal: Goal) -> Option<Goal> {
    (step == "everything").then_some(goal)
}

/// Parses the line of one step in the output of `quire-failover`.
fn row(output: &str, what: &str, step: &str, conditions: &str, goal: Option<Goal>) -> Result<BenchRow> {
    let line = output.lines().find(|line| line.starts_with(step));
    let line = line.with_context(|| format!("quire-failover does not say `{step}`:\n{output}"))?;
    let numbers: Vec<f64> =
        line[step.len()..].split_whitespace().filter_map(|word| word.parse().ok()).collect();
    let [min, median, p99, max] = numbers[..] else { anyhow::bail!("quire-failover says `{line}`") };

    let value = format!("{median:.3} s median, {min:.3} least, {p99:.3} for 99 of 100, {max:.3} most");
    let row = BenchRow::new(&format!("{what}: {step}"), "quire", value, conditions);
    Ok(match goal {
        Some(goal) => row.against(goal.judge(median, p99, max)),
        None => row,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "full tier"]
    fn failover_benchmark_output_is_parsed_and_only_the_total_time_has_a_goal() {
        let output = "0: leader 0.1\nseconds from the fault min p50 p99 max\na survivor leads   0.301   0.402   0.503   0.604\n\
                    everything 0.301 0.402 1.503 1.604\n";
        let row = |step, goal| super::row(output, "killed", step, "here", goal_for_step(step, goal));

        let leads = row("a survivor leads", KILLED).unwrap();
        assert_eq!(leads.value, "0.402 s median, 0.301 least, 0.503 for 99 of 100, 0.604 most");
        assert!(leads.ratio.is_empty(), "only the total has a goal");

        let ratio = |goal| row("everything", goal).unwrap().ratio;
        assert!(ratio(KILLED).ends_with("MISSED") && ratio(SILENT).ends_with("within 1 s: MISSED"));
        assert!(ratio(LATE).ends_with("2 s: met") && ratio(UNOWNED).ends_with("1 s: MISSED"));

        assert!(row("its link is accepted", KILLED).is_err());
    }
}
