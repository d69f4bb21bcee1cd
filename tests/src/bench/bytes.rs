//! Traffic benchmark: bytes per device, as UDP payload in both directions.
//!
//! The simulated devices count the traffic of `quire discover` and of the peers. For first and repeated
//! reads, `quire-reader` reports the engine's own counters.

use super::measure::measure;
use super::peers::{self, Exporter};
use super::reads::{dense, quire};
use super::{BenchRow, RUN_TIMEOUT, discover, goal, number, with_commas};
use crate::lab::{DirectLab, ResponderProcess};
use anyhow::{Result, ensure};

/// Devices that are read; each has 8 supplies.
const DEVICES: u32 = 64;
/// Repeated reads: as many as one read plan serves, thorough ones included, plus the full read that follows.
const READ_PLAN_CYCLE: u32 = 25;

/// The bytes and packets per device that `read` causes.
fn measure_traffic(
    far: &ResponderProcess,
    devices: u32,
    read: impl FnOnce() -> Result<()>,
) -> Result<(f64, f64)> {
    let before = far.stats()?;
    read()?;
    let after = far.stats()?;
    let bytes = (after.bytes_in + after.bytes_out) - (before.bytes_in + before.bytes_out);
    let packets = (after.packets_in + after.packets_out) - (before.packets_in + before.packets_out);
    Ok((bytes as f64 / f64::from(devices), packets as f64 / f64::from(devices)))
}

fn format_traffic((raw_bytes, packets): (f64, f64)) -> String {
    format!("{} bytes in {packets:.1} packets", with_commas(raw_bytes))
}

/// Bytes of the first and of a repeated read, of a pass of `discover`, and of peers.
///
/// # Errors
/// When Quire fails, or a peer that is there.
pub fn rows(lab: &DirectLab) -> Result<Vec<BenchRow>> {
    let far = lab.start_responder(dense(DEVICES, 8))?;
    let on = "a device of 8 supplies, UDP payload both ways";
    let report = quire(lab, &far, DEVICES, READ_PLAN_CYCLE)?;
    let of = |phase: &str| {
        let packets = number(&report[phase], "packets_sent")? + number(&report[phase], "packets_received")?;
        let reads = number(&report[phase], "reads")?;
        ensure!(reads > 0.0 && number(&report[phase], "failed")? == 0.0, "not all was read: {report}");
        Ok((number(&report[phase], "bytes")? / reads, packets / reads))
    };
    let (first, again) = (of("first")?, of("repeat")?);
    let mut rows = vec![
        BenchRow::new("bytes, first read", "quire", format_traffic(first), on)
            .against(goal(first.0, false, 800.0, " bytes")),
        BenchRow::new("bytes, repeated read", "quire", format_traffic(again), on)
            .against(goal(again.0, false, 400.0, " bytes")),
    ];
    let (from, last) = (far.spec.address(0), far.spec.address(DEVICES - 1));
    let target = format!("{from}-{}", last.octets()[3]);
    let pass = measure_traffic(&far, DEVICES, || {
        discover(lab, &far, &target, &["--rate", "0", "--v2c", "--no-http", "--no-ipp"]).map(drop)
    })?;
    rows.push(BenchRow::new("bytes, found and read", "quire discover", format_traffic(pass), on));
    rows.push(match peers::find("snmpbulkwalk") {
        None => BenchRow::absent("bytes, first read", "snmpbulkwalk", "not installed"),
        Some(program) => {
            let peer = format!("{from}:{}", far.spec.port);
            let args = ["-v2c", "-c", "public", "-On", "-Oq", &peer, "1.3.6.1.2.1.43"];
            let line = lab.near_command(&program, &args);
            let walk = measure_traffic(&far, 1, || measure(&line, RUN_TIMEOUT).map(drop))?;
            BenchRow::new("bytes, first read", "snmpbulkwalk of the Printer-MIB", format_traffic(walk), on)
                .against(format!("{:.2} times the bytes", first.0 / walk.0))
        }
    });
    rows.push(match Exporter::start(lab, &far.stats()?.usual.brought)? {
        None => BenchRow::absent("bytes, repeated read", "prometheus-snmp-exporter", "not installed"),
        Some(exporter) => {
            let scrape =
                measure_traffic(&far, DEVICES, || exporter.read(lab, &far, DEVICES, "printer").map(drop))?;
            BenchRow::new("bytes, repeated read", "prometheus-snmp-exporter", format_traffic(scrape), on)
                .against(format!("{:.2} times the bytes", again.0 / scrape.0))
        }
    });
    Ok(rows)
}
