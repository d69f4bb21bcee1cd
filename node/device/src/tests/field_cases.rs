//! Reads the devices from public bug reports and compares them with the values in their `case.json`.
//!
//! The cases are anywhere below the folder `field` next to the recordings. Those with several SNMP agents or steps
//! over time are left to that folder's own scripts.

use std::path::Path;

use quire_proto::reading::Via;
use serde_json::Value as Json;

use super::case::{Case, folders};
use super::recordings::files;
use crate::responder::MemoryResponder;

fn is_single_read(folder: &Path) -> bool {
    let Ok(text) = std::fs::read(folder.join("case.json")) else { return false };
    let case: Json = serde_json::from_slice(&text).unwrap();
    case["steps"][0].is_null() && files(folder).len() <= 1
}

async fn faults(folder: &Path) -> Result<Vec<String>, String> {
    let case = Case::load(folder)?;
    let mut faults = case.mismatches(case.read().await?.as_ref());
    faults.extend(case.mismatches_of_repeated_reads());
    Ok(faults)
}

#[tokio::test]
async fn devices_from_bug_reports_yield_the_readings_in_their_case_files() {
    let Some(devices) = quire_test_support::recordings_with(&["field"]) else { return };
    let mut cases = folders(&devices.join("field"));
    cases.retain(|folder| is_single_read(folder));
    assert!(!cases.is_empty(), "no case was found");

    let mut wrong = Vec::new();
    for folder in cases {
        let faults = faults(&folder).await.unwrap_or_else(|why| vec![why]);
        wrong.extend(faults.iter().map(|fault| format!("{}: {fault}", folder.display())));
    }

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
