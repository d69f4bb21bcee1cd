//! Tests of which printers are found behind one responder, and of each one's reading.

use super::*;
use crate::MAX_REQUESTS;
use crate::responder::{MemoryResponder, ResponderQuirk};
use crate::tests::faults::{PRINTER, SECOND};

/// The further printers that a read of the first one finds.
fn found(text: &str) -> Vec<u32> {
    MemoryResponder::parse(text).read(Via::SnmpV2c, None).0.plan.additional_indices().to_vec()
}

/// Of the server, as SNMPv3 tells it.
const ENGINE: &[u8] = b"engine";

fn read(responder: &MemoryResponder, index: u32, via: Via) -> Option<Reading> {
    let (mut walk, mut answers) = (additional_walk(index, via != Via::SnmpV1), SnmpAnswers::default());
    for _ in 0..MAX_REQUESTS {
        let Some(request) = walk.request() else {
            return reading(answers, index, via, Some(ENGINE.to_vec()));
        };
        walk.handle(&responder.answer(&request), &mut answers);
    }
    panic!("no end")
}

#[test]
fn a_further_printer_tells_all_that_is_its_own() {
    let mut responder = MemoryResponder::parse(&format!("{PRINTER}{SECOND}"));
    for (manner, via) in [
        (ResponderQuirk::Good, Via::SnmpV2c),
        (ResponderQuirk::NoBulk, Via::SnmpV2c),
        (ResponderQuirk::V1, Via::SnmpV1),
    ] {
        responder.quirk = manner;
        let told = read(&responder, 2, via).unwrap();
        let (facts, supply) = (&told.facts, &told.supplies[0]);
        assert_eq!(
            (facts.serial.as_deref(), told.counters.total),
            (Some("OTHER999"), Some(77)),
            "{manner:?}"
        );
        assert_eq!((facts.vendor.as_deref(), facts.model.as_deref()), (Some("HP"), Some("HP LaserJet 4000")));
        assert_eq!((facts.name.as_deref(), facts.mac.is_some()), (Some("PR1"), true), "the server's");
        assert_eq!(facts.engine_id.as_deref(), Some(ENGINE), "by which it is asked for where it may be");
        assert_eq!((told.supplies.len(), &*supply.name, supply.percent), (1, "Cyan Toner", Some(7)));
        assert_eq!((told.conditions[0].word(), told.display.as_deref()), ("jammed", Some("Paper jam")));
        assert!(read(&responder, 3, via).is_none(), "nobody");
    }
    let fax = MemoryResponder::parse(&SECOND.replace("OTHER999", "n/a"));
    assert!(read(&fax, 2, Via::SnmpV2c).is_none(), "of whoever has the address now");
}

/// An MFP is billed by what its vendor counts, whatever it lists beside itself.
#[test]
fn a_fax_takes_nothing_from_its_printer() {
    const LISTED: [&str; 4] = [
        "1.3.6.1.2.1.25.3.2.1.2.N|6|1.3.6.1.2.1.25.3.1.5",
        "1.3.6.1.2.1.25.3.2.1.3.N|4|Fax",
        "1.3.6.1.2.1.25.3.5.1.1.N|2|3",
        "1.3.6.1.2.1.25.3.5.1.2.N|4x|00",
    ];
    const COLOR: &str = "1.3.6.1.4.1.367.3.2.1.2.19.5.1.5.1|4|Total Prints: Color\n\
                         1.3.6.1.4.1.367.3.2.1.2.19.5.1.9.1|2|300\n";
    let reading =
        |texts: &[&str]| MemoryResponder::parse(&texts.concat()).read(Via::SnmpV2c, None).0.reading.unwrap();
    let listed = |index: &str| LISTED.join("\n").replace('N', index) + "\n";
    let mfp = PRINTER.replace("99999.1", "367.1.1") + COLOR;
    let alone = reading(&[&mfp]);
    assert_eq!((alone.counters.total, alone.counters.color), (Some(1000), Some(300)));
    for fax in [listed("2"), SECOND.replace("OTHER999", "n/a"), SECOND.replace("OTHER999", "SER12345-F")] {
        assert_eq!(reading(&[&mfp, &fax]), alone, "{fax}");
    }
    let server = reading(&[&mfp, SECOND]).counters.clone();
    assert_eq!((server.total, server.color), (Some(1000), None), "whose colour it is nobody can say");
    // One that stands before the printer, and one beside a printer that is called 0 in one table.
    let behind = reading(&[&listed("1"), SECOND]);
    assert_eq!((behind.facts.serial.as_deref(), behind.counters.total), (Some("OTHER999"), Some(77)));
    let conditions: Vec<&str> = behind.conditions.iter().map(|condition| condition.word()).collect();
    assert_eq!((behind.facts.model.as_deref(), conditions), (Some("HP LaserJet 4000"), vec!["jammed"]));
    let zero = ["6", "7", "8", "9"].iter().fold(mfp, |text, column| {
        let row = |device: u32| format!("43.11.1.1.{column}.{device}.1|");
        text.replace(&row(1), &row(0))
    });
    assert_eq!(reading(&[&zero, &listed("2")]).supplies.len(), 1);
}

#[test]
fn a_further_printer_is_found_where_the_first_port_is_empty() {
    let server = MemoryResponder::printers(&[(2, "CNB1002", 900), (3, "CNB1003", 77)]);
    assert_eq!(server.read(Via::SnmpV2c, None).0.plan.additional_indices(), [3]);
}

#[test]
fn what_only_looks_like_a_further_printer_is_none() {
    let both = format!("{PRINTER}{SECOND}");
    assert_eq!(found(&both), [2]);
    assert!(found(PRINTER).is_empty());
    let without = |text: &str, part: &str| {
        text.lines().filter(|line| !line.contains(part)).map(|line| format!("{line}\n")).collect::<String>()
    };
    for (what, text) in [
        ("a fax without a number", without(&both, "|OTHER999")),
        ("whoever is beside one without a number", without(&both, "|SER12345")),
        ("a part of the same machine", both.replace("OTHER999", "SER12345")),
        ("another one", both.replace("OTHER999", "SER12345-F")),
        ("a modem", both.replace("3.2.1.2.2|6|1.3.6.1.2.1.25.3.1.5", "3.2.1.2.2|6|1.3.6.1.2.1.25.3.1.14")),
        ("what does not say what it is", without(&both, "25.3.2.1.2.2|")),
        ("what never counts", both.replace("|65|77", "|65|0")),
        ("what has no marker", without(&both, "|65|77")),
    ] {
        assert!(found(&text).is_empty(), "{what}");
    }
}
