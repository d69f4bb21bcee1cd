//! Reads the devices from public bug reports and compares them with the values in their `case.json`.
//!
//! The cases are in the folder `field` next to the recordings. Those with web pages or several SNMP agents need a
//! running node, and are left to the end-to-end tests.

use std::path::Path;

use quire_proto::reading::Via;
use serde_json::Value as Json;

use super::recordings::files;
use crate::responder::{MemoryResponder, ResponderQuirk};
use crate::{DeviceListingInfo, device_json};

/// genErr of RFC 3416 section 3.
const GENERAL_ERROR: u32 = 5;

/// The value of a key such as `counters.mono` or `supplies[name=Drum].percent`; null if it is absent.
fn look_up(device: &Json, key: &str) -> Json {
    let at_path = |json: &Json, path: &str| {
        path.split('.').filter(|step| !step.is_empty()).fold(json, |json, step| &json[step]).clone()
    };
    let Some((list, rest)) = key.split_once('[') else { return at_path(device, key) };

    let (selector, rest) = rest.split_once(']').unwrap();
    let (field, wanted) = selector.split_once('=').unwrap();
    let is_wanted =
        |row: &&Json| row[field] == wanted || row[field].as_u64().is_some_and(|n| wanted.parse() == Ok(n));

    let list = at_path(device, list);
    list.as_array().and_then(|rows| rows.iter().find(is_wanted)).map_or(Json::Null, |row| at_path(row, rest))
}

/// Reads a case three times, and describes every value that is not as expected.
fn mismatches(recording: &Path, case: &Json) -> Vec<String> {
    let mut responder = MemoryResponder::load(recording);
    let mut via = Via::SnmpV2c;
    if case["serve"]["v1_only"] == true {
        responder.quirk = ResponderQuirk::V1;
        via = Via::SnmpV1;
    } else if case["serve"]["getbulk"] == "error" {
        responder.quirk = ResponderQuirk::Refusing(usize::MAX, GENERAL_ERROR);
    }

    let mut mismatches = Vec::new();
    let mut plan = None;
    for read in 1..=3 {
        let (outcome, _) = responder.read(via, plan);
        let reading = outcome.reading.filter(|_| outcome.complete);
        let device =
            reading.map_or(Json::Null, |reading| device_json(&DeviceListingInfo::default(), &reading));

        for (key, expected) in case["expect"].as_object().unwrap() {
            let found = match key.as_str() {
                "device" => Json::from(!device.is_null()),
                "devices" => Json::from(u8::from(!device.is_null())),
                _ => look_up(&device, key),
            };
            if found != *expected {
                mismatches
                    .push(format!("{}, read {read}: {key} is {found}, not {expected}", recording.display()));
            }
        }
        plan = Some(outcome.plan);
    }
    mismatches
}

#[test]
fn snmp_recordings_from_bug_reports_yield_the_readings_in_their_case_files() {
    let Some(folder) = quire_test_support::recordings() else { return };

    let mut cases = 0;
    let mut wrong = Vec::new();
    for entry in std::fs::read_dir(folder.join("field")).unwrap() {
        let folder = entry.unwrap().path();
        let Ok(text) = std::fs::read(folder.join("case.json")) else { continue };
        let case: Json = serde_json::from_slice(&text).unwrap();
        let is_snmp_only = case["pages"].is_null() && case["serve"]["silent"] != true;
        let recordings = files(&folder);
        if is_snmp_only && let [recording] = &recordings[..] {
            cases += 1;
            wrong.extend(mismatches(recording, &case));
        }
    }

    assert!(cases > 0, "no case was found");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn vendor_total_is_read_with_its_unit_and_large_page_weight() {
    let read = |object_id: &str, objects: &[&str]| {
        let file = tempfile::NamedTempFile::new().unwrap();
        let lines = format!("1.3.6.1.2.1.1.2.0|6|E.{object_id}\n{}\n", objects.join("\n"));
        std::fs::write(&file, lines.replace("E.", "1.3.6.1.4.1.")).unwrap();
        MemoryResponder::load(file.path()).read(Via::SnmpV2c, None).0.reading.unwrap()
    };

    let life_count = "1.3.6.1.2.1.43.10.2.1.4.1.1|65|1020";
    let kyocera = read("1347.41", &[life_count, "E.1347.43.10.1.1.12.1.1|2|1000"]);
    assert_eq!((kyocera.counters.total, kyocera.others[0].value), (Some(1_000), 1_020));

    let pantum = read("40093.1.1", &[life_count, "E.40093.1.1.3.9|2|3", "E.40093.10.3.1.1|2|1000"]).counters;
    assert_eq!((pantum.total, pantum.copies), (Some(1_000), None));

    let zebra = read("10642.1.1", &["E.10642.200.17.7.0|4|100 INCHES, 254 CENTIMETERS"]).counters;
    assert_eq!((zebra.total, zebra.unit.as_deref()), (Some(254), Some("centimeters")));

    for (total, key) in [(1_002, "large_once"), (1_302, "large_twice")] {
        let objects = [&format!("1.1.0|2|{total}"), "1.10.0|2|1000", "2.1.7.1.2|2|100", "2.1.7.2.2|2|200"];
        let objects = objects.map(|object| format!("E.18334.1.1.1.5.7.2.{object}"));
        assert!(
            read("18334.1.1.1.2.1.1", &objects.each_ref().map(String::as_str)).sources.contains_key(key),
            "{key}"
        );
    }
}
