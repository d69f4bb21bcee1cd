//! The benchmarks of `quire-bench`, one module for each part of its table.
//!
//! The real programs are measured from outside. Comparable tools from the distribution's packages ("peers")
//! run in the same [`quire_tests::lab`] against the same simulated devices. Each row names the conditions of its
//! measurement, and a peer that is not installed gets a row that says so.

pub mod admin;
pub mod breadth;
pub mod bytes;
mod etcd;
pub mod failover;
pub mod first_read;
pub mod forecast;
pub mod gentle;
pub mod growth;
pub mod hints;
pub mod huge_site;
pub mod idle;
pub mod measure;
pub mod memory;
pub mod peers;
pub mod reads;
pub mod scale;
pub mod sparse;
pub mod store;
pub mod sweep;

use anyhow::{Context, Result};
use comfy_table::{Table, presets};
use measure::{ProcessCost, measure};
use quire_tests::cluster::{COMMAND_TIMEOUT, Programs};
use quire_tests::lab::{DirectLab, ResponderProcess};
use serde_json::Value;
use std::io::Write;
use std::time::Duration;

/// Timeout for one measured program.
pub const RUN_TIMEOUT: Duration = Duration::from_secs(300);

/// One line of the table.
#[derive(Debug, Clone, Default)]
pub struct BenchRow {
    /// What is measured.
    pub what: String,
    /// The program that is measured.
    pub who: String,
    /// The result, with its unit.
    pub value: String,
    /// How Quire compares, and whether it has met its goal.
    pub ratio: String,
    /// The conditions of the measurement.
    pub conditions: String,
}

impl BenchRow {
    /// A row without a comparison.
    #[must_use]
    pub fn new(what: &str, who: &str, value: String, conditions: &str) -> BenchRow {
        BenchRow {
            what: what.to_owned(),
            who: who.to_owned(),
            value,
            ratio: String::new(),
            conditions: conditions.to_owned(),
        }
    }

    /// The row of a measurement that could not run, such as that of a peer that is not installed.
    #[must_use]
    pub fn absent(what: &str, who: &str, reason: &str) -> BenchRow {
        BenchRow::new(what, who, reason.to_owned(), "")
    }

    /// Adds the comparison with a peer or a goal.
    #[must_use]
    pub fn against(mut self, ratio: String) -> BenchRow {
        self.ratio = ratio;
        self
    }
}

/// Prints all rows as one table.
pub fn print_table(rows: &[BenchRow]) -> Result<()> {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(["what", "who", "value", "quire beside it", "measured on"]);
    for row in rows {
        table.add_row([&row.what, &row.who, &row.value, &row.ratio, &row.conditions]);
    }

    let mut out = std::io::stdout();
    for line in table.lines() {
        writeln!(out, "{}", line.trim_end()).context("print")?;
    }
    out.flush().context("print")
}

/// Runs `quire discover` at the lab's near end, and returns its cost and its JSON summary.
pub fn discover(
    lab: &DirectLab,
    responder: &ResponderProcess,
    target: &str,
    extra_args: &[&str],
) -> Result<(ProcessCost, Value)> {
    let summary_file = lab.scratch("summary.json");
    let summary_arg = summary_file.display().to_string();
    let port = responder.spec.port.to_string();
    let args = ["discover", target, "--port", &port, "--format", "json", "--summary", &summary_arg];
    let command = lab.near_command(&Programs::find()?.path("quire"), &[&args, extra_args].concat());

    let cost = measure(&command, RUN_TIMEOUT)?;
    let summary = std::fs::read(&summary_file).context("read the summary")?;
    Ok((cost, serde_json::from_slice(&summary).context("read the summary")?))
}

/// A client that uses no proxy and follows no redirects.
fn http_client() -> Result<reqwest::Client> {
    quire_proto::tls::install_provider();
    let builder = reqwest::Client::builder().no_proxy().redirect(reqwest::redirect::Policy::none());
    Ok(builder.tls_certs_only([]).read_timeout(COMMAND_TIMEOUT).build()?)
}

/// The number under `key` in a JSON object.
pub fn number(object: &Value, key: &str) -> Result<f64> {
    object[key].as_f64().with_context(|| format!("there is no number {key}: {object}"))
}

/// The median, or NaN if there are no values. Of two middle values, it takes the higher.
#[must_use]
pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

/// Rounds a number and groups its digits: 12345.6 becomes `12,346`.
#[must_use]
pub fn with_commas(value: f64) -> String {
    let digits = format!("{value:.0}");
    let mut out = String::new();

    for (n, digit) in digits.chars().enumerate() {
        if n > 0 && (digits.len() - n).is_multiple_of(3) && !out.ends_with('-') {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// Says whether a value has met a goal of at least `bound`.
#[must_use]
pub fn goal_at_least(value: f64, bound: f64, unit: &str) -> String {
    format!("goal at least {bound}{unit}: {}", met_or_missed(value >= bound))
}

/// Says whether a value has met a goal of at most `bound`.
#[must_use]
pub fn goal_at_most(value: f64, bound: f64, unit: &str) -> String {
    format!("goal at most {bound}{unit}: {}", met_or_missed(value <= bound))
}

fn met_or_missed(is_met: bool) -> &'static str {
    if is_met { "met" } else { "MISSED" }
}

/// The network, processor, load and build on which the numbers were measured.
#[must_use]
pub fn describe_machine(lab: &DirectLab, load_before: &str) -> String {
    let cpu = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpu.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let build = if quire_tests::process::is_debug_build() { ", DEBUG BUILD: not comparable" } else { "" };
    let place = if lab.uses_namespaces() { "in network namespaces" } else { "on loopback" };

    format!(
        "{place}, {cores} cores of {}, load {load_before} before and {} after (this run itself included){build}; delay and \
         loss are made by the responder, seeded, loss each way",
        model.map_or("an unknown processor", |(_, name)| name),
        load_average()
    )
}

/// The load average of the last minute.
#[must_use]
pub fn load_average() -> String {
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    load.split(' ').next().unwrap_or("?").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "full tier"]
    fn numbers_are_grouped_by_thousands() {
        let cases = [(0.4, "0"), (999.0, "999"), (1000.0, "1,000"), (1_234_567.0, "1,234,567")];
        for (value, text) in cases {
            assert_eq!(with_commas(value), text);
        }
    }

    #[test]
    #[ignore = "full tier"]
    fn benchmark_goal_is_met_only_by_a_measured_value_within_its_bound() {
        assert_eq!(goal_at_least(3.1, 3.0, " times"), "goal at least 3 times: met");
        assert_eq!(goal_at_most(0.9, 0.75, " times"), "goal at most 0.75 times: MISSED");
        assert!(goal_at_least(f64::NAN, 1.0, "").ends_with("MISSED"), "NaN meets no goal");
    }
}
