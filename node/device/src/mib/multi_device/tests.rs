//! Tests of which printers are found behind one responder, and of each one's reading.

use super::*;
use crate::MAX_REQUESTS;
use crate::responder::{MemoryResponder, ResponderQuirk};
use crate::tests::faults::{PRINTER, SECOND};

/// The indices of the additional printers that a read of the first one finds.
fn additional_indices(text: &str) -> Vec<u32> {
    MemoryResponder::parse(text).read(Via::SnmpV2c, None).0.plan.additional_indices().to_vec()
}

/// The print server's SNMPv3 engine ID.
const ENGINE: &[u8] = b"engine";

fn read(responder: &MemoryResponder, index: u32, via: Via) -> Option<Reading> {
    let mut walk = additional_walk(index, via != Via::SnmpV1);
    let mut answers = SnmpAnswers::default();
    for _ in 0..MAX_REQUESTS {
        let Some(request) = walk.request() else {
            return reading(answers, index, via, Some(ENGINE.to_vec()));
        };
        walk.handle(&responder.answer(&request), &mut answers);
    }
    panic!("the walk does not end")
}

#[test]
fn additional_printer_is_read_from_its_own_rows() {
    let mut responder = MemoryResponder::parse(&format!("{PRINTER}{SECOND}"));
    for (quirk, via) in [
        (ResponderQuirk::Good, Via::SnmpV2c),
        (ResponderQuirk::NoBulk, Via::SnmpV2c),
        (ResponderQuirk::V1, Via::SnmpV1),
    ] {
        responder.quirk = quirk;
        let reading = read(&responder, 2, via).unwrap();

        let facts = &reading.facts;
        let supply = &reading.supplies[0];
        assert_eq!(
            (facts.serial.as_deref(), reading.counters.total),
            (Some("OTHER999"), Some(77)),
            "{quirk:?}"
        );
        assert_eq!((facts.vendor.as_deref(), facts.model.as_deref()), (Some("HP"), Some("HP LaserJet 4000")));
        assert_eq!((facts.name.as_deref(), facts.mac.is_some()), (Some("PR1"), true), "the server's");
        assert_eq!(facts.engine_id.as_deref(), Some(ENGINE), "needed to search for it after a move");
        assert_eq!((reading.supplies.len(), &*supply.name, supply.percent), (1, "Cyan Toner", Some(7)));
        assert_eq!((reading.conditions[0].word(), reading.display.as_deref()), ("jammed", Some("Paper jam")));
        assert!(read(&responder, 3, via).is_none(), "there is no third printer");
    }

    let fax = MemoryResponder::parse(&SECOND.replace("OTHER999", "n/a"));
    assert!(read(&fax, 2, Via::SnmpV2c).is_none(), "without a serial number it may be any device");
}

/// An MFP is billed by its vendor's counters, whatever other devices it lists.
#[test]
fn listed_fax_does_not_change_the_printers_reading() {
    const FAX_ROWS: [&str; 4] = [
        "1.3.6.1.2.1.25.3.2.1.2.N|6|1.3.6.1.2.1.25.3.1.5",
        "1.3.6.1.2.1.25.3.2.1.3.N|4|Fax",
        "1.3.6.1.2.1.25.3.5.1.1.N|2|3",
        "1.3.6.1.2.1.25.3.5.1.2.N|4x|00",
    ];
    const COLOR: &str = "1.3.6.1.4.1.367.3.2.1.2.19.5.1.5.1|4|Total Prints: Color\n\
                         1.3.6.1.4.1.367.3.2.1.2.19.5.1.9.1|2|300\n";

    let reading =
        |texts: &[&str]| MemoryResponder::parse(&texts.concat()).read(Via::SnmpV2c, None).0.reading.unwrap();
    let fax_at = |index: &str| FAX_ROWS.join("\n").replace('N', index) + "\n";
    let mfp = PRINTER.replace("99999.1", "367.1.1") + COLOR;

    let alone = reading(&[&mfp]);
    assert_eq!((alone.counters.total, alone.counters.color), (Some(1000), Some(300)));
    for fax in [fax_at("2"), SECOND.replace("OTHER999", "n/a"), SECOND.replace("OTHER999", "SER12345-F")] {
        assert_eq!(reading(&[&mfp, &fax]), alone, "{fax}");
    }

    let server = reading(&[&mfp, SECOND]).counters.clone();
    assert_eq!((server.total, server.color), (Some(1000), None), "the colour count may be either printer's");

    // A fax that precedes the printer.
    let after_fax = reading(&[&fax_at("1"), SECOND]);
    assert_eq!((after_fax.facts.serial.as_deref(), after_fax.counters.total), (Some("OTHER999"), Some(77)));
    let conditions: Vec<&str> = after_fax.conditions.iter().map(|condition| condition.word()).collect();
    assert_eq!((after_fax.facts.model.as_deref(), conditions), (Some("HP LaserJet 4000"), vec!["jammed"]));

    // A fax beside a printer that has index 0 in the supplies table.
    let zero = ["6", "7", "8", "9"].iter().fold(mfp, |text, column| {
        let row = |device: u32| format!("43.11.1.1.{column}.{device}.1|");
        text.replace(&row(1), &row(0))
    });
    assert_eq!(reading(&[&zero, &fax_at("2")]).supplies.len(), 1);
}

#[test]
fn additional_printer_is_found_when_the_first_port_is_empty() {
    let server = MemoryResponder::printers(&[(2, "CNB1002", 900), (3, "CNB1003", 77)]);
    assert_eq!(server.read(Via::SnmpV2c, None).0.plan.additional_indices(), [3]);
}

#[test]
fn row_without_its_own_serial_type_and_count_is_not_an_additional_printer() {
    let both = format!("{PRINTER}{SECOND}");
    assert_eq!(additional_indices(&both), [2]);
    assert!(additional_indices(PRINTER).is_empty());

    let without = |text: &str, part: &str| {
        text.lines().filter(|line| !line.contains(part)).map(|line| format!("{line}\n")).collect::<String>()
    };
    for (case, text) in [
        ("a fax without a serial number", without(&both, "|OTHER999")),
        ("the first printer has no serial number", without(&both, "|SER12345")),
        ("the same serial number", both.replace("OTHER999", "SER12345")),
        ("an extended serial number", both.replace("OTHER999", "SER12345-F")),
        ("a modem", both.replace("3.2.1.2.2|6|1.3.6.1.2.1.25.3.1.5", "3.2.1.2.2|6|1.3.6.1.2.1.25.3.1.14")),
        ("no device type", without(&both, "25.3.2.1.2.2|")),
        ("a count of 0", both.replace("|65|77", "|65|0")),
        ("no marker", without(&both, "|65|77")),
    ] {
        assert!(additional_indices(&text).is_empty(), "{case}");
    }
}
