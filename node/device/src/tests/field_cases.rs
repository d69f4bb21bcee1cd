//! Reads the devices from public bug reports and compares them with the values in their `case.json`.
//!
//! The cases are anywhere below the folder `field` next to the recordings. Those with IPP, several SNMP agents or steps
//! over time are left to that folder's own scripts.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse as _};
use quire_proto::reading::{Reading, Via};
use serde_json::Value as Json;

use super::recordings::files;
use crate::responder::{MemoryResponder, ResponderQuirk};
use crate::web::http::tests::serve;
use crate::web::{WebReadOptions, fill_gaps, read_without_snmp};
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

/// The folder and `case.json` of every case below `folder` that has no steps.
fn cases(folder: &Path) -> Vec<(PathBuf, Json)> {
    let Ok(text) = std::fs::read(folder.join("case.json")) else {
        let entries = std::fs::read_dir(folder).into_iter().flatten();
        return entries.flat_map(|entry| cases(&entry.unwrap().path())).collect();
    };

    let case: Json = serde_json::from_slice(&text).unwrap();
    if case["steps"][0].is_null() { vec![(folder.to_owned(), case)] } else { Vec::new() }
}

/// Describes every value of a reading that is not as its case expects.
fn mismatches(name: &str, case: &Json, reading: Option<&Reading>) -> Vec<String> {
    let device = reading.map_or(Json::Null, |reading| device_json(&DeviceListingInfo::default(), reading));
    let describe = |(key, expected): (&String, &Json)| {
        let found = match key.as_str() {
            "device" => Json::from(!device.is_null()),
            "devices" => Json::from(u8::from(!device.is_null())),
            _ => look_up(&device, key),
        };
        (found != *expected).then(|| format!("{name}: {key} is {found}, not {expected}"))
    };
    case["expect"].as_object().unwrap().iter().filter_map(describe).collect()
}

/// Reads a case three times by SNMP, and describes every value that is not as expected.
fn snmp_mismatches(recording: &Path, case: &Json) -> Vec<String> {
    let mut responder = MemoryResponder::load(recording);
    let mut via = Via::SnmpV2c;
    if case["serve"]["v1_only"] == true {
        responder.quirk = ResponderQuirk::V1;
        via = Via::SnmpV1;
    } else if case["serve"]["getbulk"] == "error" {
        responder.quirk = ResponderQuirk::Refusing(usize::MAX, GENERAL_ERROR);
    }

    let mut wrong = Vec::new();
    let mut plan = None;
    for read in 1..=3 {
        let (outcome, _) = responder.read(via, plan);
        let reading = outcome.reading.filter(|_| outcome.complete);
        wrong.extend(mismatches(&format!("{}, read {read}", recording.display()), case, reading.as_deref()));
        plan = Some(outcome.plan);
    }
    wrong
}

#[test]
fn snmp_recordings_from_bug_reports_yield_the_readings_in_their_case_files() {
    let Some(folder) = quire_test_support::recordings() else { return };

    let mut tried = 0;
    let mut wrong = Vec::new();
    for (folder, case) in cases(&folder.join("field")) {
        let is_snmp_only = case["pages"].is_null() && case["serve"]["silent"] != true;
        let recordings = files(&folder);
        if is_snmp_only && let [recording] = &recordings[..] {
            tried += 1;
            wrong.extend(snmp_mismatches(recording, &case));
        }
    }

    assert!(tried > 0, "no case was found");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test]
async fn web_pages_from_bug_reports_yield_the_readings_in_their_case_files() {
    let Some(folder) = quire_test_support::recordings() else { return };

    let mut tried = 0;
    let mut wrong = Vec::new();
    for (folder, case) in cases(&folder.join("field")) {
        let Some(paths) = case["pages"].as_object() else { continue };
        let text_of = |file: &Json| std::fs::read_to_string(folder.join(file.as_str().unwrap())).unwrap();
        let pages: BTreeMap<String, String> =
            paths.iter().map(|(path, file)| (path.clone(), text_of(file))).collect();
        let port = serve(move |request: Request| match pages.get(&request.uri().to_string()) {
            Some(page) => Html(page.clone()).into_response(),
            None => StatusCode::NOT_FOUND.into_response(),
        });

        let ip = Ipv4Addr::LOCALHOST.into();
        let options = WebReadOptions { ports: vec![port.await], ..WebReadOptions::default() };
        let reading = if case["serve"]["silent"] == true {
            read_without_snmp(ip, &options).await.0
        } else {
            let (outcome, _) = MemoryResponder::load(&files(&folder)[0]).read(Via::SnmpV2c, None);
            Some(fill_gaps(*outcome.reading.unwrap(), ip, &options).await.0)
        };

        tried += 1;
        wrong.extend(mismatches(&folder.display().to_string(), &case, reading.as_ref()));
    }

    assert!(tried > 0, "no case was found");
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
