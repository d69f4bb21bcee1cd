//! Test against recordings of real devices.
//!
//! snmpsim serves each recording on its own address, `quire discover` reads them, and the results are
//! compared with `expected.json`. The test is skipped without the recordings or snmpsim.

mod chain;

use anyhow::{Context, Result, ensure};
use quire_tests::cluster::Programs;
use quire_tests::process::{print_stderr, run};
use quire_tests::status::normalize_model;
use quire_tests::world::{Recordings, ServedRecording, Snmpd, Snmpsim};
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

/// Timeout for reading all recordings: snmpsim answers some hundred requests a second in total.
const TIMEOUT: Duration = Duration::from_secs(600);

/// (recording, field, reason) of the intended differences. A row that no longer differs also fails the test.
const KNOWN_DIFFERENCES: &[(&str, &str, &str)] = &[];

#[test]
#[ignore = "full tier"]
fn real_printer_recordings_yield_the_reference_values_except_known_differences() {
    let Some(recordings) = Recordings::find() else { return };
    if Recordings::snmpsim_program().is_none() {
        return;
    }
    let differences = find_differences(&recordings).unwrap();

    let new: Vec<String> = differences
        .iter()
        .filter(|found| !KNOWN_DIFFERENCES.iter().any(|(file, field, _)| found.concerns(file, field)))
        .map(|found| format!("{}: {}: {}", found.file, found.field, found.how))
        .collect();
    assert!(new.is_empty(), "{} differences:\n{}", new.len(), new.join("\n"));

    let gone: Vec<_> = KNOWN_DIFFERENCES
        .iter()
        .filter(|(file, field, _)| !differences.iter().any(|found| found.concerns(file, field)))
        .collect();
    assert!(gone.is_empty(), "no longer different, take them off the list: {gone:?}");
}

/// A field that was not read from a recording as expected.
struct Difference {
    file: String,
    field: String,
    how: String,
}

impl Difference {
    fn new(file: &str, field: &str, how: String) -> Self {
        Difference { file: file.to_owned(), field: field.to_owned(), how }
    }

    fn concerns(&self, file: &str, field: &str) -> bool {
        self.file == file && self.field == field
    }
}

fn find_differences(recordings: &Recordings) -> Result<Vec<Difference>> {
    let base = Ipv4Addr::new(127, 23, 0, 1);
    let simulation = recordings.serve(base)?;
    let last = simulation.served.last().context("nothing is served")?.address;
    let targets = format!("{base}-{last}");
    let port = simulation.port.to_string();

    // One snmpsim process answers for all devices, so a request waits behind those of all others. Loopback loses nothing, and a
    // retransmission would only lengthen that queue.
    let no_retries = ["--timeout", "60s", "--retries", "0"];
    let args =
        [&["discover", &targets, "--port", &port, "--rate", "200", "--format", "json"][..], &no_retries]
            .concat();
    let found = run(&Programs::find()?.path("quire"), &args, TIMEOUT)?.json()?;

    let found_without_read =
        run(&Programs::find()?.path("quire"), &[&args[..], &["--no-read"]].concat(), TIMEOUT)?.json()?;
    let missed =
        |device: &&Value| !found_without_read.iter().any(|other| other["address"] == device["address"]);
    let missed: Vec<&Value> = found.iter().filter(missed).collect();
    ensure!(missed.is_empty(), "not found without being read: {missed:?}");

    let by_address: BTreeMap<String, &Value> = found
        .iter()
        .map(|device| (device["address"].as_str().unwrap_or_default().to_owned(), device))
        .collect();
    let mut differences = Vec::new();
    for served in &simulation.served {
        let device = by_address.get(&served.address.to_string()).copied();
        let mut differ =
            |field: &str, how: String| differences.push(Difference::new(&served.file, field, how));
        match (device, recordings.expected.get(&served.file)) {
            (Some(device), Some(expected)) if served.printer => compare(expected, device, &mut differ),
            (None, _) if served.printer => differ("found", "was not found".to_owned()),
            (Some(device), _) => differ("found", format!("is no printer, but reported: {device}")),
            (None, _) => {}
        }
    }

    print_stderr(&summary(&simulation.served, &differences));
    differences.extend(find_differences_in_contexts(recordings, &simulation)?);
    Ok(differences)
}

/// Reads the devices that keep their printer MIB in another SNMPv3 context.
fn find_differences_in_contexts(recordings: &Recordings, simulation: &Snmpsim) -> Result<Vec<Difference>> {
    let port = simulation.port.to_string();
    let mut differences = Vec::new();
    for served in &simulation.served {
        for (_, file) in recordings.contexts(&served.file) {
            let address = served.address.to_string();
            let target = ["discover", &address, "--port", &port, "--timeout", "5s", "--format", "json"];
            let user = ["--v3-user", Snmpd::USER, "--v3-auth", "sha256", "--v3-auth-pass", Snmpd::AUTH];
            let privacy = ["--v3-priv", "aes", "--v3-priv-pass", Snmpd::PRIV];
            let args = [&target[..], &user, &privacy].concat();
            let found = run(&Programs::find()?.path("quire"), &args, TIMEOUT)?.json()?;

            let mut differ = |field: &str, how: String| differences.push(Difference::new(file, field, how));
            match found.first() {
                Some(device) => compare(&recordings.expected[file], device, &mut differ),
                None => differ("found", "was not found".to_owned()),
            }
        }
    }
    Ok(differences)
}

fn summary(served: &[ServedRecording], differences: &[Difference]) -> String {
    let differs = |recording: &ServedRecording| differences.iter().any(|found| found.file == recording.file);
    let as_expected = served.iter().filter(|recording| !differs(recording)).count();
    format!("recordings: {as_expected} of {} as expected, {} differences", served.len(), differences.len())
}

/// Compares the fields that `expected.json` has. It leaves out those that the recording cannot answer.
fn compare(expected: &Value, device: &Value, differ: &mut impl FnMut(&str, String)) {
    let scrubbed: Vec<&str> =
        expected["scrubbed"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    let wanted = |key: &str| expected[key].as_str().filter(|_| !scrubbed.contains(&key));

    if let Some(model) = wanted("model") {
        let models = [Some(model), wanted("model_derived"), wanted("model_peer")];
        let got = device["model"].as_str().unwrap_or_default();
        let vendor = expected["vendor"].as_str().unwrap_or_default();
        let matches = |model: &&str| normalize_model(model, vendor) == normalize_model(got, vendor);
        if !models.iter().flatten().any(matches) {
            differ("model", format!("{got:?}, not {model:?}"));
        }
    }

    if let Some(serial) = wanted("serial") {
        let serials = [
            Some(serial),
            quire_proto::reading::serial_without_suffix(serial),
            wanted("serial_derived"),
            wanted("serial_peer"),
        ];
        let got = device["serial"].as_str();
        if !serials.contains(&got) {
            differ("serial", format!("{got:?}, not {serial:?}"));
        }
    }

    if let Some(mac) = wanted("mac") {
        let got = device["mac"].as_str();
        if got.map(str::to_lowercase) != Some(mac.to_lowercase()) {
            differ("mac", format!("{got:?}, not {mac:?}"));
        }
    }

    let totals: Vec<u64> = ["total_pages", "vendor_total"]
        .iter()
        .filter_map(|key| expected[*key].as_u64())
        .filter(|n| *n > 0)
        .collect();
    let got = device["counters"]["total"].as_u64();
    if !totals.is_empty() && !got.is_some_and(|got| totals.contains(&got)) {
        differ("total", format!("{got:?}, not one of {totals:?}"));
    }

    compare_supplies(expected, device, differ);
}

fn compare_supplies(expected: &Value, device: &Value, differ: &mut impl FnMut(&str, String)) {
    let list = |value: &Value| value["supplies"].as_array().cloned().unwrap_or_default();
    let mut got = list(device);
    for supply in list(expected) {
        let name = supply["name"].as_str().unwrap_or_default();
        let same_name = |row: &Value| row["name"].as_str().is_some_and(|got| got.eq_ignore_ascii_case(name));
        let Some(at) = got.iter().position(same_name) else {
            differ("supplies", format!("{name:?} is missing"));
            continue;
        };
        // Remove the row, because some devices have two rows with the same name.
        let row = got.remove(at);

        let state = match supply["level"].as_i64() {
            Some(-3) => Some("some"),
            Some(-2) => Some("unknown"),
            Some(-1) => Some("unlimited"),
            _ => None,
        };
        // A percentage that the device reports elsewhere is better than its "some".
        if let Some(state) = state.filter(|state| row["state"] != *state && row["percent"].is_null()) {
            differ("supplies", format!("{name:?} is {}, not {state}", row["state"]));
        }

        if let Some(percent) = supply["percent"].as_i64()
            && row["percent"].as_i64().is_none_or(|got| (got - percent).abs() > 1)
        {
            differ("supplies", format!("{name:?} has {} %, not {percent}", row["percent"]));
        }
    }
}
