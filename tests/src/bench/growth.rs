//! Scaling benchmark: the cost of sweeps and reads as the numbers of addresses and devices grow.

use super::reads::{ReadCost, dense, quire as read};
use super::sweep::{quire as sweep, sparse};
use super::{BenchRow, number, with_commas};
use crate::lab::DirectLab;
use anyhow::Result;

/// Prefixes of about 1, 10 and 100 thousand addresses.
const PREFIXES: [u8; 3] = [22, 19, 15];
/// Devices that are read.
const DEVICES: [u32; 3] = [1_000, 10_000, 100_000];

/// One row a size.
///
/// # Errors
/// When Quire fails.
pub fn rows(lab: &DirectLab) -> Result<Vec<BenchRow>> {
    let mut rows = Vec::new();
    for prefix in PREFIXES {
        let addresses = 1u32 << (32 - prefix);
        let far = lab.start_responder(sparse(addresses, 20, 20))?;
        let pace = sweep(lab, &far, prefix, &["--rate", "0", "--no-read", "--v2c", "--timeout", "500ms"])?;
        let each = pace.cpu / f64::from(addresses) * 1e6;
        rows.push(BenchRow::new(
            &format!("growth: sweep of {} addresses", with_commas(addresses.into())),
            "quire, one community",
            format!(
                "{} addresses/s, {:.2} % found, {each:.1} CPU us an address, peak {:.0} MB",
                with_commas(pace.rate),
                pace.found,
                pace.peak / 1024.0
            ),
            "one device in 64, 20 ms, 2 % loss each way",
        ));
    }
    for devices in DEVICES {
        let far = lab.start_responder(dense(devices, 5))?;
        let report = read(lab, &far, devices, 3)?;
        let (first, again) = (ReadCost::of(&report["first"])?, ReadCost::of(&report["repeat"])?);
        let raw_bytes = number(&report["repeat"], "bytes")? / again.reads;
        let size = number(&report["repeat"], "memory_peak")? / 1024.0;
        rows.push(BenchRow::new(
            &format!("growth: read of {} devices", with_commas(devices.into())),
            "quire, into readings",
            format!(
                "first {:.0}, again {:.1} CPU us a read, {raw_bytes:.0} bytes, {:.0} failed, peak {size:.0} MB",
                first.micros,
                again.micros,
                first.failed + again.failed
            ),
            "no delay, all in flight, at most 50,000, once and 3 times again",
        ));
    }
    Ok(rows)
}
