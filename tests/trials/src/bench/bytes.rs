//! Traffic benchmark: bytes per device, as UDP payload in both directions.
//!
//! The simulated devices count the traffic of `quire discover` and of the peers. For first and repeated
//! reads, `quire-reader` reports the engine's own counters.

use super::measure::measure;
use super::peers::{self, Exporter};
use super::reads::{dense, measure_reads};
use super::{BenchRow, RUN_TIMEOUT, discover, goal_at_most, number, with_commas};
use anyhow::{Result, ensure};
use quire_tests::lab::{DirectLab, ResponderProcess};
use serde_json::Value;

/// Devices that are read; each has 8 supplies.
const DEVICES: u32 = 64;
/// The number of repeated reads: as many as one read plan serves, thorough ones included, plus the full read that
/// follows.
const READ_PLAN_CYCLE: u32 = 25;
const CONDITIONS: &str = "a device of 8 supplies, UDP payload both ways";

/// The traffic per device, in both directions.
#[derive(Clone, Copy)]
struct Traffic {
    bytes: f64,
    packets: f64,
}

impl Traffic {
    /// The traffic that the responder counts while `read` runs.
    fn measure(
        responder: &ResponderProcess,
        devices: u32,
        read: impl FnOnce() -> Result<()>,
    ) -> Result<Traffic> {
        let before = responder.stats()?;
        read()?;
        let after = responder.stats()?;

        let bytes = (after.bytes_in + after.bytes_out) - (before.bytes_in + before.bytes_out);
        let packets = (after.packets_in + after.packets_out) - (before.packets_in + before.packets_out);
        Ok(Traffic { bytes: bytes as f64 / f64::from(devices), packets: packets as f64 / f64::from(devices) })
    }

    /// The traffic per read in one phase of a report of `quire-reader`.
    fn from_report(report: &Value, phase: &str) -> Result<Traffic> {
        let counters = &report[phase];
        let packets = number(counters, "packets_sent")? + number(counters, "packets_received")?;
        let reads = number(counters, "reads")?;
        ensure!(reads > 0.0 && number(counters, "failed")? == 0.0, "not all was read: {report}");

        Ok(Traffic { bytes: number(counters, "bytes")? / reads, packets: packets / reads })
    }

    fn row(self, what: &str, who: &str) -> BenchRow {
        let value = format!("{} bytes in {:.1} packets", with_commas(self.bytes), self.packets);
        BenchRow::new(what, who, value, CONDITIONS)
    }
}

/// The bytes of a first and of a repeated read, of a run of `quire discover`, and of the peers.
pub fn rows(lab: &DirectLab) -> Result<Vec<BenchRow>> {
    let responder = lab.start_responder(dense(DEVICES, 8))?;
    let report = measure_reads(lab, &responder, DEVICES, READ_PLAN_CYCLE)?;
    let first = Traffic::from_report(&report, "first")?;
    let repeated = Traffic::from_report(&report, "repeat")?;

    Ok(vec![
        first.row("bytes, first read", "quire").against(goal_at_most(first.bytes, 800.0, " bytes")),
        repeated.row("bytes, repeated read", "quire").against(goal_at_most(repeated.bytes, 400.0, " bytes")),
        discover_row(lab, &responder)?,
        bulk_walk_row(lab, &responder, first)?,
        exporter_row(lab, &responder, repeated)?,
    ])
}

fn discover_row(lab: &DirectLab, responder: &ResponderProcess) -> Result<BenchRow> {
    let last = responder.spec.address(DEVICES - 1);
    let target = format!("{}-{}", responder.spec.address(0), last.octets()[3]);

    let traffic = Traffic::measure(responder, DEVICES, || {
        discover(lab, responder, &target, &["--rate", "0", "--v2c", "--no-http", "--no-ipp"]).map(drop)
    })?;
    Ok(traffic.row("bytes, found and read", "quire discover"))
}

/// A walk of one device's Printer-MIB, compared with Quire's first read.
fn bulk_walk_row(lab: &DirectLab, responder: &ResponderProcess, ours: Traffic) -> Result<BenchRow> {
    let Some(program) = peers::find("snmpbulkwalk") else {
        return Ok(BenchRow::absent("bytes, first read", "snmpbulkwalk", "not installed"));
    };

    let agent = format!("{}:{}", responder.spec.address(0), responder.spec.port);
    let args = ["-v2c", "-c", "public", "-On", "-Oq", &agent, "1.3.6.1.2.1.43"];
    let command = lab.near_command(&program, &args);
    let theirs = Traffic::measure(responder, 1, || measure(&command, RUN_TIMEOUT).map(drop))?;

    let row = theirs.row("bytes, first read", "snmpbulkwalk of the Printer-MIB");
    Ok(row.against(format!("{:.2} times the bytes", ours.bytes / theirs.bytes)))
}

/// A scrape of every device, compared with Quire's repeated read.
fn exporter_row(lab: &DirectLab, responder: &ResponderProcess, ours: Traffic) -> Result<BenchRow> {
    let Some(exporter) = Exporter::start(lab, &responder.stats()?.usual.brought)? else {
        return Ok(BenchRow::absent("bytes, repeated read", "prometheus-snmp-exporter", "not installed"));
    };

    let theirs =
        Traffic::measure(responder, DEVICES, || exporter.read(lab, responder, DEVICES, "printer").map(drop))?;

    let row = theirs.row("bytes, repeated read", "prometheus-snmp-exporter");
    Ok(row.against(format!("{:.2} times the bytes", ours.bytes / theirs.bytes)))
}
