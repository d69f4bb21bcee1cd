//! First-read benchmark: requests, bytes and CPU time per device in `quire discover`, for a fleet of many makes.
//!
//! The baselines are the first device of each model, which is read without a hint, and a GET of 25 objects by net-snmp.

use anyhow::{Result, ensure};

use super::peers::{self, PeerRequest};
use super::reads::{ReadCost, dense, quire};
use super::{BenchRow, discover, goal, number, with_commas};
use crate::lab::{DirectLab, ResponderProcess};
use crate::models::PRINTERS;
use crate::responder::ResponderSpec;

/// The hosts of a /17.
const DEVICES: u32 = 32_766;
/// Devices, supplies and rounds of the GET that net-snmp sends: 21 supplies make it 25 objects.
const PLAIN_GET: (u32, usize, u32) = (1_000, 21, 8);

/// Requests, bytes and microseconds of CPU time per device, the probe included.
fn pass(lab: &DirectLab, far: &ResponderProcess, target: &str, devices: u32) -> Result<[f64; 3]> {
    let (cost, summary) = discover(lab, far, target, &["--rate", "0", "--v2c", "--no-http", "--no-ipp"])?;
    ensure!(number(&summary, "devices")? == f64::from(devices), "not {devices} devices: {summary}");
    let bytes = number(&summary, "bytes_sent")? + number(&summary, "bytes_received")?;
    Ok([number(&summary, "packets_sent")?, bytes, cost.cpu * 1e6].map(|all| all / f64::from(devices)))
}

/// Microseconds of CPU time of net-snmp's GET, one device after another and all at once; `None` if it is not installed.
fn plain_get(lab: &DirectLab) -> Result<Option<[f64; 2]>> {
    let Some(program) = peers::libsnmp(lab)? else { return Ok(None) };
    let (devices, supplies, rounds) = PLAIN_GET;
    let far = lab.start_responder(dense(devices, supplies))?;
    quire(lab, &far, devices, 4)?;
    let ask = PeerRequest::get(&far.stats()?.usual);
    let micros =
        |how| ReadCost::of(&peers::libsnmp_reads(lab, &program, &far, (how, devices, rounds), &ask)?);
    Ok(Some([micros("sync")?.micros, micros("async")?.micros]))
}

/// # Errors
/// When Quire fails or misses a device, or net-snmp fails.
pub fn rows(lab: &DirectLab) -> Result<Vec<BenchRow>> {
    let plain = plain_get(lab)?;
    let far = lab.start_responder(ResponderSpec { supplies: 0, ..dense(DEVICES, 0) })?;
    let models = PRINTERS.len() as u32;
    let [alone_requests, alone_bytes, _] =
        pass(lab, &far, &format!("{}-{models}", far.spec.address(0)), models)?;
    let [requests, bytes, micros] = pass(lab, &far, &format!("{}/17", far.spec.first), DEVICES)?;
    let on = format!("{DEVICES} devices of {models} models, with the probe and the JSON output");
    let row = |what: &str, value: String, against: String| {
        BenchRow::new(what, "quire discover", value, &on).against(against)
    };
    let cpu = plain.map_or("net-snmp is not installed".to_owned(), |[one, all]| {
        let target = goal(micros / one, false, 4.0, " times");
        format!("{:.1} times net-snmp's GET ({one:.0} us; all in flight {all:.0} us); {target}", micros / one)
    });
    Ok(vec![
        row(
            "first read, requests",
            format!("{requests:.1}"),
            format!("first of a model {alone_requests:.1}; {}", goal(requests, false, 5.0, " requests")),
        ),
        row(
            "first read, bytes",
            with_commas(bytes),
            format!(
                "first of a model {}; {}",
                with_commas(alone_bytes),
                goal(bytes, false, 2_400.0, " bytes")
            ),
        ),
        row("first read, CPU", format!("{micros:.0} us"), cpu),
    ])
}
