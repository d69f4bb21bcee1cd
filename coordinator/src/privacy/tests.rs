//! Tests of masking in texts, readings, alerts and settings.

use prost::Message as _;
use quire_proto::convert;
use quire_proto::reading::{Facts, Reading};
use quire_proto::store::{AlertNews, Meta, OutboxEntry, ReadingRow};

use super::PrivacyMask;
use super::entry::{EntryMasker, mask_alert, mask_row};
use super::text::MaskedValues;
use crate::identity::controller::is_controller;
use crate::store::tables::MemoryTables;

const ALL: PrivacyMask = PrivacyMask { name: true, location: true, address: true, mac: true, display: true };

fn facts() -> Facts {
    let text = |text: &str| Some(text.to_owned());
    Facts {
        model: text("HL-L8360CDW"),
        serial: text("E7712345"),
        mac: "00:1b:a9:12:34:56".parse().ok(),
        name: text("BRN001BA9123456"),
        location: text("Ward 3, Oncology"),
        firmware: text("1.2.3.4"),
        sys_descr: text("Brother NC-8300h brn001ba9123456 at 010.001.002.003"),
        engine_id: Some(vec![0x80, 0, 9, 0x83, 3, 0, 0x1b, 0xa9, 0x12, 0x34, 0x56]),
        ..Facts::default()
    }
}

#[test]
fn privacy_mask_removes_the_device_uuid_from_readings() {
    let uuid = Some("e3248000-80ce-11db-8000-001ba9123456".to_owned());
    assert_eq!(masked(ALL, Facts { uuid, ..facts() }).1.facts.uuid, None);
}

/// Masks a reading with these facts, and checks that masking it again changes nothing.
fn masked(mask: PrivacyMask, facts: Facts) -> (ReadingRow, Reading) {
    let sources = [("counters.total", "http://10.1.2.3:80/status"), ("name", "1.3.6.1.2.1.1.5.0")];
    let sources = sources.into_iter().map(|(field, from)| (field.to_owned(), from.to_owned())).collect();
    let reading = convert::encode(&Reading { facts: facts.into(), sources, ..Reading::default() });
    let unit = "hq:10.1.2.0/24".to_owned();
    let address = "10.1.2.3:161".to_owned();
    let mut row = ReadingRow { unit, address, reading, ..ReadingRow::default() };

    mask_row(&MaskedValues::new(mask), &mut row);

    let mut again = row.clone();
    mask_row(&MaskedValues::new(mask), &mut again);
    assert_eq!(again, row, "masking twice changes nothing");

    let reading = convert::decode(&row.reading).unwrap();
    (row, reading)
}

#[test]
fn privacy_mask_round_trips_through_its_stored_bits() {
    assert_eq!(PrivacyMask::from_bits(1 | 4).words(), ["name", "address"]);
    assert_eq!(PrivacyMask::from_bits(2 | 8).words(), ["location", "mac"]);
    assert!((0..32).all(|bits| PrivacyMask::from_bits(bits).bits() == bits));
}

#[test]
fn privacy_masked_values_are_redacted_from_text_in_their_usual_spellings() {
    let mut values = MaskedValues::new(ALL);
    values.add_facts(&facts());
    values.add_address("10.1.2.3:161");

    for (text, expected) in [
        ("10.9.8.7:161: no answer from any:10.9.8.0/24.", "…:161: no answer from any:…/24."),
        ("[fd00:9::5]:161, hq:fd00:9::/64, fe80::1%eth0, fd00::7: down", "[…]:161, hq:…/64, …%eth0, …: down"),
        ("hp|serial:X|mac:aa:bb:cc:00:11:22|engine:80000009", "hp|serial:X|mac:…|engine:…"),
        ("AA-BB-CC-00-11-22 aabb.cc00.1122 NPI123456 00 1B A9 12 34 56", "… … NPI… …"),
        ("location=\"WARD 3 / oncology\" host prn-10-1-2-3", "location=\"…\" host prn-…"),
    ] {
        assert_eq!(values.redact(text), expected);
    }

    let harmless = "1.3.6.1.2.1.1.5.0 at 2026-12-26T12:30:10.123Z quire::cluster::add v0.1.0 Ward 30 größer";
    assert_eq!(values.redact(harmless), harmless);
}

#[test]
fn privacy_masked_reading_keeps_what_billing_needs() {
    let (row, reading) = masked(ALL, facts());

    assert_eq!((row.unit.as_str(), row.address.as_str()), ("hq:…", ""));
    let sys_descr = Some("Brother NC-8300h … at …".to_owned());
    assert_eq!(
        *reading.facts,
        Facts { mac: None, name: None, location: None, engine_id: None, sys_descr, ..facts() }
    );
    assert_eq!(reading.sources.get("counters.total").unwrap(), "http://…/status");
    assert!(!reading.sources.contains_key("name"));
}

#[test]
fn a_mac_address_is_masked_in_the_name_and_the_serial_number() {
    let mac_only = PrivacyMask { mac: true, ..PrivacyMask::default() };
    let (row, reading) = masked(mac_only, Facts { serial: Some("001BA9123456".to_owned()), ..facts() });

    assert_eq!((reading.facts.name.as_deref(), &reading.facts.serial), (Some("BRN…"), &None));
    assert_eq!((row.address.as_str(), &reading.facts.location), ("10.1.2.3:161", &facts().location));
}

#[test]
fn print_controller_is_still_recognised_after_privacy_masking() {
    let name = Some("Fiery-Studio".to_owned());
    let sys_descr = Some("Fiery-Studio E200".to_owned());

    let (_, reading) = masked(ALL, Facts { name, sys_descr, ..facts() });

    assert!(is_controller(&reading.facts));
    assert_eq!(reading.facts.sys_descr.as_deref(), Some("Fiery"));
}

#[test]
fn privacy_mask_cuts_alert_text_at_a_location_that_the_device_no_longer_has() {
    let what = "Toner of M404 at 10.1.2.3: 9 % left, location Room 7, east, total 12".to_owned();
    let mut alert = AlertNews { subject: "unit/any:10.1.2.0/24".to_owned(), what, ..AlertNews::default() };

    mask_alert(&MaskedValues::new(ALL), &mut alert);

    assert_eq!((&*alert.subject, &*alert.what), ("unit/any:…/24", "Toner of M404: 9 % left, location …"));
}

#[test]
fn privacy_mask_finds_a_network_in_every_spelling() {
    let values = MaskedValues::new(ALL);

    for (text, expected) in [
        ("Floor 10.1.2.x, 141.20.3.XXX/24.", "Floor …, …/24."),
        ("141.20.*.* 141.20.* 10.* 10.x.x.x", "… … … …"),
        ("141.20.2-5.* 141.20.2–5.x", "… …"),
        ("141.20.3/24 141.20 / 16", "…/24 … / 16"),
        ("10.1.2.1..10.1.2.9", "…..…"),
        ("VLAN 192.168.7, vlan10.1.2.", "VLAN …, vlan…."),
        ("Büro １４１．２０.３.０/２４ 141.\u{200b}20.3.4", "Büro …/２４ …"),
    ] {
        assert_eq!(values.redact(text), expected);
    }

    let harmless = "0.5.0 2.x 1.2.xml 10.5 1.5/2 3/8 10.11.2026 1.3.6.1.2.*";
    assert_eq!(values.redact(harmless), harmless);
}

#[test]
fn privacy_mask_covers_the_name_of_a_rule_unless_it_is_built_in() {
    let mut values = MaskedValues::new(ALL);
    values.add_field("name", "printer");

    for (rule, expected) in [("printer in 10.1.2.x", "… in …"), ("printer silent", "printer silent")] {
        let mut alert = AlertNews { rule: rule.to_owned(), ..AlertNews::default() };
        mask_alert(&values, &mut alert);
        assert_eq!(alert.rule, expected);
    }
}

#[test]
fn site_without_privacy_settings_sends_everything_but_the_panels_text() {
    let sent = |meta: &Meta, entry: &OutboxEntry| {
        let tables = MemoryTables::default();
        let masked =
            EntryMasker::new(&tables, meta).encoded(&|_| String::new(), entry.encode_to_vec().into());
        OutboxEntry::decode(masked.unwrap()).unwrap()
    };
    let entry = |display: Option<&str>| {
        let facts = Facts { uuid: Some("e3248000-80ce-11db-8000-001ba9123456".to_owned()), ..facts() };
        let reading =
            Reading { facts: facts.into(), display: display.map(str::to_owned), ..Reading::default() };
        let row =
            ReadingRow { face: "sn:1".into(), reading: convert::encode(&reading), ..ReadingRow::default() };
        let what = format!("Ward 3 at 10.1.2.3: idle, display {}", display.unwrap_or("…"));
        let alert = AlertNews { what, ..AlertNews::default() };
        OutboxEntry { row: Some(row), alert: Some(alert), ..OutboxEntry::default() }
    };
    let with_text = entry(Some("412 jsmith, Dismissal.docx"));

    assert_eq!(sent(&Meta::default(), &with_text), entry(None));
    assert_eq!(sent(&Meta { sends_display: true, ..Meta::default() }, &with_text), with_text);
}
