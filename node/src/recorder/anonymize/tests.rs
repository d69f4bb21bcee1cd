//! Tests of anonymisation on made-up objects and on the recordings of real devices.

use data_encoding::HEXLOWER;
use quire_device::responder::MemoryResponder;
use quire_snmp::SnmpRequest;

use super::*;

/// Returns all objects of a recording, by walking it.
fn objects(text: &str) -> Objects {
    let device = MemoryResponder::parse(text);
    let mut objects = Objects::new();

    let mut at = Oid::new(&[1, 3]);
    for _ in text.lines() {
        let next = device.answer(&SnmpRequest::GetNext(vec![at])).varbinds.remove(0);
        if next.value == SnmpValue::EndOfMibView {
            break;
        }
        at = next.oid.clone();
        objects.insert(next.oid, next.value);
    }

    objects
}

fn anonymized(text: &str, keep: &[Oid]) -> RecordOutcome {
    run(&objects(text), IpAddr::from([10, 2, 1, 4]), &["public".to_owned().into()], keep)
}

const PRINTER: &str = "1.3.6.1.2.1.1.1.0|4|Brother NC-8300w\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.2435.2.3.9.1\n\
                       1.3.6.1.2.1.25.3.2.1.3.1|4|Brother HL-L2340D\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|900\n";

#[test]
fn anonymizer_keeps_a_standard_oid_that_happens_to_contain_the_device_address() {
    let outcome = anonymized(PRINTER, &[]);
    assert_eq!((outcome.text.as_str(), outcome.removed, outcome.warnings.len()), (PRINTER, 0, 0));
}

#[test]
fn anonymizer_keeps_model_and_supply_texts_that_the_device_name_or_location_repeats() {
    let more = "1.3.6.1.2.1.1.5.0|4|HL-L2340D\n1.3.6.1.2.1.1.6.0|4|Black\n1.3.6.1.2.1.43.11.1.1.6.1.1|4|Black Toner\n";
    let text = anonymized(&format!("{PRINTER}{more}"), &[]).text;
    for line in ["3.1|4|Brother HL-L2340D\n", "1.6.0|4|location\n", "|4|Black Toner\n"] {
        assert!(text.contains(line), "no {line} in {text}");
    }
}

#[test]
fn anonymizer_replaces_cartridge_serial_numbers_wherever_they_occur() {
    let more = "1.3.6.1.2.1.43.11.1.1.6.1.1|4|Black Toner S/N:CRUM-190507A1B22\n\
                1.3.6.1.2.1.43.11.1.1.6.1.2|4|Drum, PN 013R00662;SN77AB0080E0000123\n\
                1.3.6.1.2.1.43.11.1.1.6.1.3|4|Fuser, PN unknown;SNunknown\n1.3.6.1.4.1.9999.1.0|4|190507A1B22\n";

    let outcome = anonymized(&format!("{PRINTER}{more}"), &[]);
    let wanted = more.replace("190507A1B22", "SN000000001").replace("77AB0080E0000123", "SN00000000000002");
    assert_eq!(outcome.text, format!("{PRINTER}{wanted}"));
    assert_eq!(outcome.warnings, [""; 0]);
}

#[test]
fn anonymizer_replaces_an_address_in_a_vendor_oid_index_but_not_a_table_number() {
    let device =
        format!("{PRINTER}1.3.6.1.4.1.683.6.3.1.4.10.1.2.1|2|5\n1.3.6.1.4.1.9999.6.1.1.2.10.8.77.31|2|1\n");
    let text = anonymized(&device, &[]).text;
    assert!(text.ends_with("683.6.3.1.4.10.1.2.1|2|5\n1.3.6.1.4.1.9999.6.1.1.2.192.0.2.2|2|1\n"), "{text}");
}

#[test]
fn anonymizer_removes_unknown_texts_unless_their_oid_subtree_is_kept() {
    let device = format!("{PRINTER}1.3.6.1.4.1.9999.1.0|4|Seiten gesamt 10.2.1.4\n");
    assert!(anonymized(&device, &[]).text.ends_with("9999.1.0|4|removed\n"));
    let kept = anonymized(&device, &["1.3.6.1.4.1.9999".parse().unwrap()]).text;
    assert!(kept.ends_with("9999.1.0|4|Seiten gesamt 192.0.2.1\n"), "{kept}");
}

#[test]
fn anonymizer_restores_only_the_removed_texts_that_the_reading_depends_on() {
    let entry = |oid: &str, value: &str| {
        let form = |text: &[u8]| (oid.parse().unwrap(), SnmpValue::OctetString(text.to_vec().into()));
        Entry { scrubbed: form(value.as_bytes()), safe: Some(form(REMOVED)) }
    };

    let mut entries: Vec<Entry> =
        (1..20).map(|n| entry(&format!("1.3.6.1.4.1.9999.{n}.0"), "hunter2")).collect();
    entries.insert(7, entry("1.3.6.1.2.1.43.11.1.1.6.1.1", "Tonerkassette"));
    entries.extend(
        objects(PRINTER).into_iter().map(|object| Entry { scrubbed: object.clone(), safe: Some(object) }),
    );

    assert_eq!(find_needed(&entries), BTreeSet::from([7]));
}

#[test]
fn anonymized_printer_recordings_keep_counters_and_supplies_and_lose_their_identity() {
    let Some(dir) = quire_test_support::recordings() else { return };
    let mut checked = 0;

    for file in std::fs::read_dir(dir.join("recordings")).unwrap().map(|entry| entry.unwrap().path()) {
        let text = String::from_utf8_lossy(&std::fs::read(&file).unwrap()).into_owned();
        let Some(before) = dry_read(&objects(&text)) else { continue };

        let written = anonymized(&text, &[]).text;
        assert_eq!(Recording::from_file(written.as_bytes()).err(), None, "{file:?}");
        let after = dry_read(&objects(&written)).unwrap();

        assert_eq!(after.counters, before.counters, "{file:?}");
        assert_eq!(supply_values(&after), supply_values(&before), "{file:?}");
        for (new, old) in after.supplies.iter().zip(&before.supplies) {
            let has_serial = !cartridge_serials(old.name.as_bytes()).is_empty();
            assert_eq!(new.name != old.name, has_serial, "{file:?}: {}", &*old.name);
        }
        assert_eq!(after.facts.vendor, before.facts.vendor, "{file:?}");

        let mac = before.facts.mac.map(|mac| HEXLOWER.encode(&mac.octets()));
        let written = written.to_lowercase();
        for secret in before.facts.serial.iter().chain(&mac).filter(|secret| secret.len() > 5) {
            let spellings = [secret.to_lowercase(), HEXLOWER.encode(secret.as_bytes())];
            assert!(!spellings.iter().any(|spelled| written.contains(spelled)), "{file:?} has {secret}");
        }
        checked += 1;
    }

    assert!(checked >= 60, "{checked}");
}
