//! Tests that read every recorded device through an in-memory responder and compare each field with its
//! expected value.
//!
//! The recordings are outside the repository: in `QUIRE_DEVICES`, else in `../shared/devices` next to the workspace.
//! A test whose part is missing is skipped. No test may refer to a recording by name.

#![expect(clippy::print_stderr, reason = "the tables are read by people, with --nocapture")]

use std::path::{Path, PathBuf};

use quire_proto::reading::{Reading, Supply, SupplyKind, SupplyState, Via};
use quire_snmp::{SnmpValue, VarBind};
use serde_json::Value as Json;

use crate::classify_probe;
use crate::responder::{MemoryResponder, ResponderQuirk};
use crate::{DeviceClass, probe_oids};

/// Share of expected fields that must come out right, in tenths of a percent.
const MIN_CORRECT_PER_MILLE: usize = 995;

/// The `.snmprec` files of a folder, sorted.
pub(crate) fn files(folder: &Path) -> Vec<PathBuf> {
    let mut files: Vec<PathBuf> =
        std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.retain(|path| path.extension().is_some_and(|ext| ext == "snmprec"));
    files.sort();
    files
}

#[derive(Default)]
struct Score {
    right: usize,
    wrong: Vec<String>,
    /// Expected, but not read.
    missing: Vec<String>,
    /// Read, but not expected.
    invented: Vec<String>,
}

impl Score {
    fn compare(&mut self, field: &str, expected: Option<String>, found: Option<String>) {
        match (expected, found) {
            (Some(expected), Some(found)) if expected == found => self.right += 1,
            (Some(expected), Some(found)) => self.wrong.push(format!("{field}: {found:?}, not {expected:?}")),
            (Some(expected), None) => self.missing.push(format!("{field}: {expected:?}")),
            (None, Some(found)) => self.invented.push(format!("{field}: {found:?}")),
            (None, None) => {}
        }
    }
}

/// A model name in lower case, without its brand and the word "series", as the recordings' own rules prescribe.
fn bare_model(model: &str, vendor: &str) -> String {
    let brands = [vendor, "HP", "Hewlett-Packard", "Develop", "KONICA MINOLTA"];
    let mut model = model.to_lowercase();
    for brand in brands {
        model = model.strip_prefix(&brand.to_lowercase()).unwrap_or(&model).trim().to_owned();
    }
    model.split_whitespace().filter(|word| *word != "series").collect::<Vec<_>>().join(" ")
}

fn text_field(row: &Json, key: &str) -> Option<String> {
    row.get(key)
        .and_then(|value| value.as_str().map(str::to_owned).or_else(|| value.as_u64().map(|n| n.to_string())))
}

fn compare(row: &Json, reading: &Reading) -> Score {
    let mut score = Score::default();
    let scrubbed: Vec<&str> = row["scrubbed"]
        .as_array()
        .map(|list| list.iter().filter_map(Json::as_str).collect())
        .unwrap_or_default();
    let facts = &reading.facts;

    let vendor = text_field(row, "vendor").unwrap_or_default();
    score.compare("vendor", Some(vendor.clone()), facts.vendor.clone());
    compare_model(row, &vendor, facts.model.as_deref(), &mut score);

    // Some rows have the raw serial number, with the firmware's suffix.
    let raw = text_field(row, "serial").filter(|raw| {
        quire_proto::reading::serial_without_suffix(raw).is_some_and(|it| facts.serial.as_deref() == Some(it))
    });
    for (key, found) in [
        ("serial", raw.or_else(|| facts.serial.clone())),
        ("mac", facts.mac.map(|mac| mac.to_string())),
        ("sysname", facts.name.clone()),
        ("location", facts.location.clone()),
        ("sysobjectid", facts.sys_object_id.as_ref().map(|oid| oid.to_string())),
        ("sysdescr", facts.sys_descr.clone()),
    ] {
        if !scrubbed.contains(&key) && found.as_deref() != Some("<private>") {
            score.compare(key, text_field(row, key), found);
        }
    }

    // Rows that come from another project have no firmware even if the device reports one, so it is compared only
    // where it is expected.
    if row.get("firmware").is_some() {
        score.compare("firmware", text_field(row, "firmware"), facts.firmware.clone());
    }

    compare_counters(row, reading, &mut score);
    let words = |key: &str| text_field(row, key).map(|word| word.to_lowercase());
    score.compare("status", words("status"), reading.status.map(|status| status.word().to_owned()));
    score.compare("display", words("display"), reading.display.as_ref().map(|text| text.to_lowercase()));

    compare_conditions(row, reading, &mut score);
    compare_supplies(row, &reading.supplies, &mut score);
    score
}

fn compare_model(row: &Json, vendor: &str, found: Option<&str>, score: &mut Score) {
    let found = found.map(|model| bare_model(model, vendor));
    let expected: Vec<String> = ["model", "model_derived"]
        .iter()
        .filter_map(|key| text_field(row, key))
        .map(|m| bare_model(&m, vendor))
        .collect();

    // Any of the expected names is right.
    let closest = expected.iter().find(|model| found.as_ref() == Some(*model)).or(expected.first());
    score.compare("model", closest.cloned(), found);
}

/// Whether the expected values show a colour device. On any other, mono may be the total.
fn shows_color(row: &Json) -> bool {
    let is_colored = |supply: &Json| {
        let description = format!("{} {}", supply["color"], supply["name"]).to_lowercase();
        ["cyan", "magenta", "yellow"].iter().any(|color| description.contains(color))
    };
    row.get("color_pages").is_some()
        || row["supplies"].as_array().is_some_and(|all| all.iter().any(is_colored))
}

fn compare_counters(row: &Json, reading: &Reading, score: &mut Score) {
    let counters = &reading.counters;
    let uses_vendor_total = row["vendor_total"].is_u64() && row["sysobjectid"] == "1.3.6.1.4.1.1347.41";
    // If a row lacks a counter, the value that another project recorded for the same OID is expected instead.
    let peer_value = |field: &str| {
        let source = reading.sources.get(format!("counters.{field}").as_str())?;
        let value = &row["peer_counters"][source.split('+').next()?]["value"];
        value.as_u64().map(|n| n.to_string())
    };

    for (key, field, found) in [
        (if uses_vendor_total { "vendor_total" } else { "total_pages" }, "total", counters.total),
        ("mono_pages", "mono", counters.mono),
        ("color_pages", "color", counters.color),
        ("prints", "prints", counters.prints),
        ("copies", "copies", counters.copies),
        ("faxes", "faxes", counters.faxes),
        ("scans", "scans", counters.scans),
        ("duplex_pages", "duplex", counters.duplex),
    ] {
        let expected = text_field(row, key).or_else(|| peer_value(field));
        if field == "mono" && expected.is_none() && found == counters.total && !shows_color(row) {
            continue;
        }

        // Some rows lack a duplex count that the recording has. It then only must not exceed the total.
        if field != "duplex" || expected.is_some() || found > counters.total {
            score.compare(key, expected, found.map(|n| n.to_string()));
        }
    }
}

fn compare_conditions(row: &Json, reading: &Reading, score: &mut Score) {
    let Some(bits) = row.get("error_bits").and_then(Json::as_array) else { return };
    let normalize =
        |word: &str| word.chars().filter(|c| c.is_alphanumeric()).collect::<String>().to_lowercase();
    let expected: Vec<String> = bits.iter().filter_map(Json::as_str).map(normalize).collect();
    let found: Vec<String> = reading.conditions.iter().map(|condition| normalize(condition.word())).collect();
    score.compare("conditions", Some(expected.join(" ")), Some(found.join(" ")));
}

fn compare_supplies(row: &Json, found: &[Supply], score: &mut Score) {
    let expected = row["supplies"].as_array().cloned().unwrap_or_default();
    let mut unmatched: Vec<&Supply> = found.iter().collect();
    for supply in &expected {
        let name = supply["name"].as_str().unwrap_or_default();
        let index: Option<u32> =
            supply["index"].as_str().and_then(|index| index.rsplit('.').next()?.parse().ok());
        let at = unmatched.iter().position(|found| match index {
            Some(index) => found.index == index,
            None => found.name.eq_ignore_ascii_case(name),
        });
        match at {
            Some(at) => compare_supply(supply, unmatched.remove(at), score),
            None => score.missing.push(format!("supply {name}")),
        }
    }

    score.invented.extend(unmatched.iter().map(|supply| format!("supply {} {}", supply.index, supply.name)));
}

fn compare_supply(expected: &Json, found: &Supply, score: &mut Score) {
    let name = expected["name"].as_str().unwrap_or_default();
    let field = |key: &str| format!("{name} {key}");
    score.compare(&field("name"), Some(name.to_lowercase()), Some(found.name.to_lowercase()));

    let number = |key: &str| expected[key].as_i64().filter(|n| *n >= 0).map(|n| n.to_string());
    let percent = number("percent");
    score.compare(&field("percent"), percent, found.percent.map(|p| p.to_string()));
    if expected.get("level").is_some() || found.level.is_some() {
        score.compare(&field("level"), number("level"), found.level.map(|n| n.to_string()));
    }
    score.compare(&field("max"), number("max"), found.max.map(|n| n.to_string()));

    // A part number or a foreign word can reveal a colour that the row lacks, so only a contradiction is wrong.
    if expected.get("color").is_some() {
        score.compare(&field("color"), text_field(expected, "color"), found.color.clone().map(String::from));
    }

    let state = match expected["level"].as_i64() {
        Some(-1) => Some(SupplyState::Unlimited),
        Some(-2) => Some(SupplyState::Unknown),
        Some(-3) => Some(SupplyState::Some),
        _ => None,
    };
    if let Some(state) = state {
        score.compare(&field("state"), Some(state.word().to_owned()), Some(found.state.word().to_owned()));
    }

    let kind = match expected["type"].as_str() {
        Some("toner") => Some(SupplyKind::Toner),
        Some("ink") => Some(SupplyKind::Ink),
        Some("drum") => Some(SupplyKind::Drum),
        Some("waste") => Some(SupplyKind::WasteToner),
        Some("fuser") => Some(SupplyKind::Fuser),
        Some("transferUnit") => Some(SupplyKind::Transfer),
        // With the type `other`, only the name reveals the kind, so nothing is compared.
        _ => None,
    };
    if let Some(kind) = kind {
        score.compare(&field("kind"), Some(kind.word().to_owned()), Some(found.kind.word().to_owned()));
    }
}

fn print_score(name: &str, score: &Score, packets: usize, bytes: usize) {
    let right = score.right;
    let wrong = score.wrong.len();
    let missing = score.missing.len();
    let invented = score.invented.len();
    eprintln!(
        "{right:4} right {wrong:2} wrong {missing:2} missing {invented:2} invented {packets:3} packets {bytes:6} octets  {name}"
    );

    for (what, list) in [("wrong", &score.wrong), ("missing", &score.missing), ("invented", &score.invented)]
    {
        list.iter().for_each(|line| eprintln!("        {what:8} {line}"));
    }
}

#[test]
fn printer_snmp_recordings_yield_readings_with_no_wrong_or_invented_field() {
    let Some(folder) = quire_test_support::recordings() else { return };
    let expected: Json =
        serde_json::from_slice(&std::fs::read(folder.join("expected.json")).unwrap()).unwrap();

    let mut all = Score::default();
    for path in files(&folder.join("recordings")) {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        let (finished, cost) = MemoryResponder::load(&path).read(Via::SnmpV2c, None);
        assert!(finished.complete && finished.plan.additional_indices().is_empty(), "{name}");
        let score = match &finished.reading {
            Some(reading) => compare(&expected[&name], reading),
            None => Score { missing: vec!["everything".to_owned(); 5], ..Score::default() },
        };

        print_score(&name, &score, cost.packets, cost.bytes);
        all.right += score.right;
        all.wrong.extend(score.wrong);
        all.missing.extend(score.missing);
        all.invented.extend(score.invented);
    }

    let wrong = all.wrong.len();
    let missing = all.missing.len();
    let invented = all.invented.len();
    let fields = all.right + wrong + missing;
    eprintln!("{} of {fields} right, {wrong} wrong, {missing} missing, {invented} invented", all.right);
    assert!(all.wrong.is_empty() && all.invented.is_empty());
    assert!(all.right * 1000 >= fields * MIN_CORRECT_PER_MILLE);
}

#[test]
fn recorded_non_printers_are_not_taken_for_printers() {
    let files_of = |part: &str| Some(files(&quire_test_support::recordings_with(&[part])?.join(part)));
    for path in ["not-printers", "routers"].into_iter().filter_map(files_of).flatten() {
        let responder = MemoryResponder::load(&path);
        let probe: Vec<VarBind> = probe_oids().iter().map(|oid| responder.get(oid)).collect();
        let verdict = classify_probe(&probe);
        let (finished, cost) = responder.read(Via::SnmpV2c, None);

        eprintln!("{verdict:?} after the probe, {} packets more: {}", cost.packets, path.display());
        assert_ne!(verdict, DeviceClass::Printer, "{}", path.display());
        assert!(finished.reading.is_none(), "{}", path.display());
        assert!(cost.packets <= 3);
    }
}

#[test]
fn repeated_read_of_a_recorded_printer_gives_the_same_reading_within_four_packets() {
    let Some(folder) = quire_test_support::recordings() else { return };
    for path in files(&folder.join("recordings")) {
        let responder = MemoryResponder::load(&path);
        let (first, _) = responder.read(Via::SnmpV2c, None);
        // The second read is a full one if the device lacks an object that nearly every printer has.
        let (second, _) = responder.read(Via::SnmpV2c, Some(first.plan));
        let (third, cost) = responder.read(Via::SnmpV2c, Some(second.plan));

        assert_eq!(first.reading, second.reading, "{}", path.display());
        assert_eq!(first.reading, third.reading, "{}", path.display());
        eprintln!("{} packets, {} octets again: {}", cost.packets, cost.bytes, path.display());
        assert!(cost.packets <= 4, "{}", path.display());
    }
}

#[test]
fn recorded_printers_give_the_same_reading_through_non_conforming_snmp_agents() {
    let Some(folder) = quire_test_support::recordings() else { return };
    for path in files(&folder.join("recordings")) {
        let mut responder = MemoryResponder::load(&path);
        let (good, _) = responder.read(Via::SnmpV2c, None);
        for (quirk, via) in [
            (ResponderQuirk::V1, Via::SnmpV1),
            (ResponderQuirk::NoBulk, Via::SnmpV2c),
            (ResponderQuirk::Small(9), Via::SnmpV2c),
        ] {
            responder.quirk = quirk;
            let (quirky, cost) = responder.read(via, None);

            let name = path.display();
            assert!(quirky.complete, "{name}: {} packets", cost.packets);
            let mut same = quirky.reading;
            same.iter_mut().for_each(|reading| reading.via = vec![Via::SnmpV2c]);
            assert_eq!(good.reading, same, "{name}");
        }
    }
}

#[test]
fn printer_detection_by_sys_descr_is_97_percent_right_with_no_false_positives() {
    let Some(folder) = quire_test_support::recordings_with(&["fingerprints.csv"]) else { return };
    let mut rows = csv::Reader::from_path(folder.join("fingerprints.csv")).unwrap();

    let mut right = 0;
    let mut all = 0;
    let mut false_positives = 0;
    for row in rows.records().map(|row| row.unwrap()).filter(|row| &row[0] == "sysDescr") {
        let value = SnmpValue::OctetString(bytes::Bytes::copy_from_slice(row[1].as_bytes()));
        let verdict = classify_probe(&[VarBind { oid: "1.3.6.1.2.1.1.1.0".parse().unwrap(), value }]);
        let printer = &row[5] == "true";
        all += 1;
        if (verdict == DeviceClass::Printer) == printer {
            right += 1;
        } else {
            eprintln!("{verdict:?} but printer {printer}: {}", &row[1]);
            false_positives += usize::from(!printer);
        }
    }

    eprintln!("{right} of {all} system descriptions right, {false_positives} taken for printers");
    assert!(right * 100 >= all * 97);
    assert_eq!(false_positives, 0);
}

/// Subtrees that a device may lack.
const PARTS: [&str; 12] = [
    "1.3.6.1.2.1.1.1.",
    "1.3.6.1.2.1.1.2.",
    "1.3.6.1.2.1.1.",
    "1.3.6.1.2.1.2.2.1.3.",
    "1.3.6.1.2.1.25.3.2.1.2.",
    "1.3.6.1.2.1.25.",
    "1.3.6.1.2.1.43.5.",
    "1.3.6.1.2.1.43.10.",
    "1.3.6.1.2.1.43.11.1.1.3.",
    "1.3.6.1.2.1.43.12.",
    "1.3.6.1.2.1.43.",
    "1.3.6.1.4.1.",
];

#[test]
fn missing_mib_subtree_never_causes_a_wrong_value_in_a_reading() {
    let Some(folder) = quire_test_support::recordings() else { return };
    let expected: Json =
        serde_json::from_slice(&std::fs::read(folder.join("expected.json")).unwrap()).unwrap();

    for path in files(&folder.join("recordings")) {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        let text = String::from_utf8_lossy(&std::fs::read(&path).unwrap()).into_owned();
        for part in PARTS {
            let rest: Vec<&str> = text.lines().filter(|line| !line.starts_with(part)).collect();
            let (finished, _) = MemoryResponder::parse(&rest.join("\n")).read(Via::SnmpV2c, None);
            let Some(reading) = finished.reading else { continue };

            let score = compare(&expected[&name], &reading);
            // Only these fields have fallback sources, which may give a different value.
            let may_differ = ["vendor:", "model:", "total_pages:", "vendor_total:", "conditions:"];
            let mut wrong = score.wrong.iter().chain(&score.invented);
            let wrong = wrong.find(|line| !may_differ.iter().any(|field| line.starts_with(field)));
            assert_eq!(wrong, None, "{name} without {part}");
        }
    }
}
