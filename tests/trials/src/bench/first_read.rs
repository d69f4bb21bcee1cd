//! First-read benchmark: requests, bytes and CPU time per device in `quire discover`, for a fleet of many makes.
//!
//! The baselines are the first device of each model, which is read without a hint, and a GET of 25 objects by net-snmp.

use anyhow::{Result, ensure};

use super::peers::{self, LibsnmpRun, PeerRequest};
use super::reads::{ReadCost, dense, measure_reads};
use super::{BenchRow, discover, goal_at_most, number, with_commas};
use quire_tests::lab::{DirectLab, ResponderProcess};
use quire_tests::models::PRINTERS;
use quire_tests::responder::ResponderSpec;

/// The hosts of a /17.
const DEVICES: u32 = 32_766;
/// The devices that net-snmp reads, and how often.
const GET_DEVICES: u32 = 1_000;
const GET_ROUNDS: u32 = 8;
/// With this many supplies, net-snmp's GET has 25 objects.
const GET_SUPPLIES: usize = 21;

/// The cost of `quire discover` per device, including the probe.
struct DeviceCost {
    requests: f64,
    bytes: f64,
    cpu_micros: f64,
}

/// The CPU time of one GET by net-snmp.
struct GetCost {
    /// With one device after another.
    sync_micros: f64,
    /// With all devices at once.
    async_micros: f64,
}

fn measure_discover(
    lab: &DirectLab,
    responder: &ResponderProcess,
    target: &str,
    devices: u32,
) -> Result<DeviceCost> {
    let (cost, summary) =
        discover(lab, responder, target, &["--rate", "0", "--v2c", "--no-http", "--no-ipp"])?;
    ensure!(number(&summary, "devices")? == f64::from(devices), "not {devices} devices: {summary}");

    let bytes = number(&summary, "bytes_sent")? + number(&summary, "bytes_received")?;
    let devices = f64::from(devices);
    Ok(DeviceCost {
        requests: number(&summary, "packets_sent")? / devices,
        bytes: bytes / devices,
        cpu_micros: cost.cpu * 1e6 / devices,
    })
}

/// Returns `None` if net-snmp's library is not installed.
fn measure_get(lab: &DirectLab) -> Result<Option<GetCost>> {
    let Some(program) = peers::compile_libsnmp_reader(lab)? else { return Ok(None) };

    // Quire reads first, so that the responder knows which objects it usually requests.
    let responder = lab.start_responder(dense(GET_DEVICES, GET_SUPPLIES))?;
    measure_reads(lab, &responder, GET_DEVICES, 4)?;
    let request = PeerRequest::get(&responder.stats()?.usual);

    let cost_in = |mode: &'static str| {
        let run = LibsnmpRun { mode, devices: GET_DEVICES, rounds: GET_ROUNDS };
        ReadCost::of(&peers::run_libsnmp_reader(lab, &program, &responder, run, &request)?)
    };
    Ok(Some(GetCost { sync_micros: cost_in("sync")?.micros, async_micros: cost_in("async")?.micros }))
}

fn compare_cpu(cpu_micros: f64, get: Option<GetCost>) -> String {
    let Some(GetCost { sync_micros, async_micros }) = get else {
        return "net-snmp is not installed".to_owned();
    };

    let ratio = cpu_micros / sync_micros;
    format!("{ratio:.1} times net-snmp's GET ({sync_micros:.0} us; all in flight {async_micros:.0} us)")
}

/// All rows. Fails if a device is missed.
pub fn rows(lab: &DirectLab) -> Result<Vec<BenchRow>> {
    let get = measure_get(lab)?;

    let responder = lab.start_responder(ResponderSpec { supplies: 0, ..dense(DEVICES, 0) })?;
    let models = PRINTERS.len() as u32;
    let first_of_model =
        measure_discover(lab, &responder, &format!("{}-{models}", responder.spec.address(0)), models)?;
    let fleet = measure_discover(lab, &responder, &format!("{}/17", responder.spec.first), DEVICES)?;

    let conditions = format!("{DEVICES} devices of {models} models, with the probe and the JSON output");
    let row = |what: &str, value: String, comparison: String| {
        BenchRow::new(what, "quire discover", value, &conditions).against(comparison)
    };
    let requests_verdict = goal_at_most(fleet.requests, 5.0, " requests");
    let bytes_verdict = goal_at_most(fleet.bytes, 2_400.0, " bytes");
    Ok(vec![
        row(
            "first read, requests",
            format!("{:.1}", fleet.requests),
            format!("first of a model {:.1}; {requests_verdict}", first_of_model.requests),
        ),
        row(
            "first read, bytes",
            with_commas(fleet.bytes),
            format!("first of a model {}; {bytes_verdict}", with_commas(first_of_model.bytes)),
        ),
        row("first read, CPU", format!("{:.0} us", fleet.cpu_micros), compare_cpu(fleet.cpu_micros, get)),
    ])
}
