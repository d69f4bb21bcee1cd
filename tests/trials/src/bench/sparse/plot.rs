//! The README's plots of the search, drawn by gnuplot.

use super::{DEFAULT_RATE, SearchSample};
use crate::bench::{BenchRow, RUN_TIMEOUT, peers};
use anyhow::{Context, Result};
use quire_tests::process::run;
use std::fmt::Write as _;
use std::path::Path;

/// The time of one cluster's search.
pub(super) struct ClusterTime {
    pub(super) nodes: u32,
    pub(super) is_rate_per_node: bool,
    pub(super) has_twelve_communities: bool,
    pub(super) minutes: f64,
}

/// Draws printers over time: a line for each titled curve, of a site with so many `printers`.
pub(super) fn draw_search(
    file: &Path,
    curves: &[(String, Vec<SearchSample>)],
    printers: usize,
) -> Result<BenchRow> {
    let mut data = String::new();
    for (title, samples) in curves {
        writeln!(data, "\"{title}\"\n0 0")?;
        for sample in samples {
            let minutes = sample.packets / DEFAULT_RATE / 60.0;
            let percent = 100.0 * sample.printers as f64 / printers as f64;
            writeln!(data, "{minutes} {percent}")?;
        }
        writeln!(data, "\n")?;
    }

    let commands = format!("curves = {}\n{}", curves.len(), include_str!("plot.gnuplot"));
    draw("plot of the search", file, &data, &commands)
}

/// Draws the time against the number of nodes, for both values of `rate_per`, and with twelve communities.
pub(super) fn draw_nodes(file: &Path, times: &[ClusterTime]) -> Result<BenchRow> {
    let mut data = String::new();
    for (title, is_rate_per_node, has_twelve) in [
        ("the nodes share one rate", false, false),
        ("each node has that rate", true, false),
        ("one rate, twelve communities", false, true),
    ] {
        writeln!(data, "\"{title}\"")?;
        // For one node, both settings mean the same.
        let times = times.iter().filter(|time| time.has_twelve_communities == has_twelve);
        for time in times.filter(|time| time.nodes == 1 || time.is_rate_per_node == is_rate_per_node) {
            writeln!(data, "{} {}", time.nodes, time.minutes)?;
        }
        writeln!(data, "\n")?;
    }

    draw("plot of the nodes", file, &data, include_str!("nodes.gnuplot"))
}

/// Runs gnuplot's `commands` with the `data` in `$curves`, and writes the SVG file.
fn draw(what: &'static str, file: &Path, data: &str, commands: &str) -> Result<BenchRow> {
    let Some(gnuplot) = peers::find("gnuplot") else {
        return Ok(BenchRow::absent(what, "gnuplot", "not installed"));
    };

    let script = tempfile::NamedTempFile::new().context("make a file")?;
    std::fs::write(&script, format!("$curves << END\n{data}END\n{commands}")).context("write the script")?;

    let svg = run(&gnuplot, &[script.path()], RUN_TIMEOUT)?.ok()?;
    std::fs::write(file, svg).with_context(|| format!("write {}", file.display()))?;
    Ok(BenchRow::new(what, "gnuplot", file.display().to_string(), ""))
}
