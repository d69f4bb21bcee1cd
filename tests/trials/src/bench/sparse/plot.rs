//! The README's plot of printers found over time, drawn by gnuplot.

use super::{DEFAULT_RATE, SearchSample};
use crate::bench::{BenchRow, RUN_TIMEOUT, peers};
use anyhow::{Context, Result};
use quire_tests::process::run;
use std::io::Write;
use std::path::Path;

const WHAT: &str = "plot of the search";

/// Writes an SVG file with a line for each titled curve, of a site with so many `printers`.
pub(super) fn draw(file: &Path, curves: &[(&str, Vec<SearchSample>)], printers: usize) -> Result<BenchRow> {
    let Some(gnuplot) = peers::find("gnuplot") else {
        return Ok(BenchRow::absent(WHAT, "gnuplot", "not installed"));
    };

    let mut script = tempfile::NamedTempFile::new().context("make a file")?;
    writeln!(script, "$curves << END")?;
    for (title, samples) in curves {
        writeln!(script, "\"{title}\"\n0 0")?;
        for sample in samples {
            let minutes = sample.packets / DEFAULT_RATE / 60.0;
            let percent = 100.0 * sample.printers as f64 / printers as f64;
            writeln!(script, "{minutes} {percent}")?;
        }
        writeln!(script, "\n")?;
    }
    writeln!(script, "END\n{}", include_str!("plot.gnuplot"))?;

    let svg = run(&gnuplot, &[script.path()], RUN_TIMEOUT)?.ok()?;
    std::fs::write(file, svg).with_context(|| format!("write {}", file.display()))?;
    Ok(BenchRow::new(WHAT, "gnuplot", file.display().to_string(), ""))
}
