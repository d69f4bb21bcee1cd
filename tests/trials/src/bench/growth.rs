//! Scaling benchmark: the cost of sweeps and reads as the numbers of addresses and devices grow.

use super::reads::{ReadCost, dense, measure_reads};
use super::sweep::{measure_sweep, sparse};
use super::{BenchRow, number, with_commas};
use anyhow::Result;
use quire_tests::lab::DirectLab;

/// Prefixes of about 1, 10 and 100 thousand addresses.
const PREFIXES: [u8; 3] = [22, 19, 15];
/// Devices that are read.
const DEVICES: [u32; 3] = [1_000, 10_000, 100_000];

/// One row for each size.
pub fn rows(lab: &DirectLab) -> Result<Vec<BenchRow>> {
    let mut rows = Vec::new();
    for prefix in PREFIXES {
        rows.push(sweep_row(lab, prefix)?);
    }
    for devices in DEVICES {
        rows.push(read_row(lab, devices)?);
    }
    Ok(rows)
}

fn sweep_row(lab: &DirectLab, prefix: u8) -> Result<BenchRow> {
    let addresses = 1u32 << (32 - prefix);
    let responder = lab.start_responder(sparse(addresses, 20, 20))?;
    let sweep =
        measure_sweep(lab, &responder, prefix, &["--rate", "0", "--no-read", "--v2c", "--timeout", "500ms"])?;

    let micros_per_address = sweep.cpu / f64::from(addresses) * 1e6;
    Ok(BenchRow::new(
        &format!("growth: sweep of {} addresses", with_commas(addresses.into())),
        "quire, one community",
        format!(
            "{} addresses/s, {:.2} % found, {micros_per_address:.1} CPU us an address, peak {:.0} MB",
            with_commas(sweep.rate),
            sweep.found,
            sweep.peak / 1024.0
        ),
        "one device in 64, 20 ms, 2 % loss each way",
    ))
}

fn read_row(lab: &DirectLab, devices: u32) -> Result<BenchRow> {
    let responder = lab.start_responder(dense(devices, 5))?;
    let report = measure_reads(lab, &responder, devices, 3)?;

    let first = ReadCost::of(&report["first"])?;
    let repeated = ReadCost::of(&report["repeat"])?;
    let bytes = number(&report["repeat"], "bytes")? / repeated.reads;
    let peak_mb = number(&report["repeat"], "memory_peak")? / 1024.0;

    Ok(BenchRow::new(
        &format!("growth: read of {} devices", with_commas(devices.into())),
        "quire, into readings",
        format!(
            "first {:.0}, again {:.1} CPU us a read, {bytes:.0} bytes, {:.0} failed, peak {peak_mb:.0} MB",
            first.micros,
            repeated.micros,
            first.failed + repeated.failed
        ),
        "no delay, all in flight, at most 50,000, once and 3 times again",
    ))
}
