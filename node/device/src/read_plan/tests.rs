//! Tests of how long a read plan stays valid, and of what plans share.

use quire_proto::reading::Via;

use super::*;
use crate::ReadOutcome;
use crate::responder::MemoryResponder;
use crate::tests::faults::PRINTER;

#[test]
fn devices_of_a_kind_share_what_is_not_their_own() {
    let learnt = |serial: &str, total: u32, level: u32| {
        let text = format!(
            "1.3.6.1.2.1.1.1.0|4|Test Printer\n\
             1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.99999.1\n\
             1.3.6.1.2.1.1.5.0|4|{serial}\n\
             1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n\
             1.3.6.1.2.1.25.3.5.1.1.1|2|3\n\
             1.3.6.1.2.1.43.5.1.1.17.1|4|{serial}\n\
             1.3.6.1.2.1.43.10.2.1.4.1.1|65|{total}\n\
             1.3.6.1.2.1.43.11.1.1.5.1.1|2|3\n\
             1.3.6.1.2.1.43.11.1.1.6.1.1|4|Black Toner\n\
             1.3.6.1.2.1.43.11.1.1.8.1.1|2|100\n\
             1.3.6.1.2.1.43.11.1.1.9.1.1|2|{level}\n\
             1.3.6.1.2.1.43.16.5.1.2.1.1|4|Ready\n"
        );
        let plan = MemoryResponder::parse(&text).read(Via::SnmpV2c, None).0.plan;
        (plan.learnt.clone().unwrap(), plan.display.clone().unwrap())
    };
    let ((one, panel), (other, same)) = (learnt("SERIAL1", 7, 60), learnt("SERIAL2", 90_000, 20));
    assert!(Arc::ptr_eq(&one.template, &other.template) && Arc::ptr_eq(&one.fixed, &other.fixed));
    assert!(Arc::ptr_eq(&one.subject, &other.subject) && Arc::ptr_eq(&panel, &same));
    assert_ne!(one.facts, other.facts);
    let own = size_of::<ReadPlanState>() + size_of::<LearntDevice>();
    assert!(own <= 184, "{own} octets, and a node keeps 16,384");
}

const TOTAL: &str = "1.3.6.1.2.1.43.10.2.1.4.";
const SERIAL: &str = "1.3.6.1.2.1.43.5.1.1.17.";

/// The printer without the objects whose names begin so.
fn without(part: &str) -> MemoryResponder {
    MemoryResponder::parse(&rest_without(part))
}

fn rest_without(part: &str) -> String {
    let rest: Vec<&str> = PRINTER.lines().filter(|line| !line.starts_with(part)).collect();
    rest.join("\n")
}

#[test]
fn what_a_device_hid_for_a_moment_is_there_in_the_next_read() {
    let whole = MemoryResponder::parse(PRINTER);
    let (first, _) = whole.read(Via::SnmpV2c, None);
    let unknown = MemoryResponder::parse(&PRINTER.replace("|65|1000", "|2|-2"));
    let (supplies, serial) = (without("1.3.6.1.2.1.43.11."), without(SERIAL));
    for (at, poor) in [without(TOTAL), unknown, supplies, serial].iter().enumerate() {
        for before in [None, Some(first.plan.clone())] {
            let (less, _) = poor.read(Via::SnmpV2c, before);
            assert!(less.reading.is_some() && less.reading != first.reading, "{at}");
            let (next, _) = whole.read(Via::SnmpV2c, Some(less.plan));
            assert_eq!(next.reading, first.reading, "{at}");
        }
    }
}

#[test]
fn a_serial_number_that_stands_in_for_the_usual_one_does_so_once() {
    let id = "\n1.3.6.1.4.1.2699.1.2.1.2.1.1.3.1|4|SN:OTHER7777;\n";
    let whole = MemoryResponder::parse(&format!("{PRINTER}{id}"));
    let poor = MemoryResponder::parse(&(rest_without(SERIAL) + id));
    let (first, _) = whole.read(Via::SnmpV2c, None);
    let (other, _) = poor.read(Via::SnmpV2c, Some(first.plan));
    assert_eq!(other.reading.unwrap().facts.serial.as_deref(), Some("OTHER7777"));
    assert_eq!(whole.read(Via::SnmpV2c, Some(other.plan)).0.reading, first.reading);
}

#[test]
fn what_a_profile_found_before_and_not_now_is_there_in_the_next_read() {
    let poor = "1.3.6.1.2.1.1.1.0|4|Brother NC-8700w, Firmware Ver.1.02\n\
                1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.2435.2.3.9.1\n\
                1.3.6.1.2.1.43.5.1.1.17.1|4|E78098M9N123456\n\
                1.3.6.1.2.1.43.10.2.1.4.1.1|65|300\n\
                1.3.6.1.2.1.43.11.1.1.6.1.1|4|Black Toner\n";
    let whole = format!("{poor}1.3.6.1.4.1.2435.2.3.9.4.2.1.5.5.10.0|4x|0001040000012c01010400000064\n");
    let (poor, whole) = (MemoryResponder::parse(poor), MemoryResponder::parse(&whole));
    let (first, _) = whole.read(Via::SnmpV2c, None);
    assert_eq!(first.reading.as_ref().unwrap().counters.mono, Some(100));
    let (less, _) = poor.read(Via::SnmpV2c, Some(first.plan));
    assert_eq!(less.reading.unwrap().counters.mono, None);
    assert_eq!(whole.read(Via::SnmpV2c, Some(less.plan)).0.reading, first.reading);
}

#[test]
fn a_device_that_has_no_total_is_read_in_full_ever_more_seldom() {
    let (responder, mut plan, mut in_full) = (without(TOTAL), None, Vec::new());
    for n in 0..62 {
        let (finished, _) = responder.read(Via::SnmpV2c, plan.take());
        if finished.plan.uses == 0 {
            in_full.push(n);
        }
        plan = Some(finished.plan);
    }
    assert_eq!(in_full, [0, 1, 3, 6, 11, 20, 37]);
}

#[test]
fn a_printer_that_has_not_printed_yet_is_read_by_its_plan() {
    let new = MemoryResponder::parse(&PRINTER.replace("|65|1000", "|65|0"));
    let (first, _) = new.read(Via::SnmpV2c, None);
    assert_eq!(first.reading.as_ref().unwrap().counters.total, Some(0));
    let (same, cost) = new.read(Via::SnmpV2c, Some(first.plan));
    assert_eq!((same.reading, cost.packets), (first.reading, 1));
    let (later, cost) = MemoryResponder::parse(PRINTER).read(Via::SnmpV2c, Some(same.plan));
    assert_eq!((later.reading.unwrap().counters.total, cost.packets), (Some(1000), 1));
}

#[test]
fn a_device_that_lost_a_part_is_asked_by_getbulk_as_before() {
    let (first, _) = MemoryResponder::parse(PRINTER).read(Via::SnmpV2c, None);
    let less = without("1.3.6.1.2.1.43.11.");
    // Where a level was, GETBULK brings what follows: that is no fault of GETBULK's.
    let (next, _) = less.read(Via::SnmpV2c, Some(first.plan));
    assert!(next.plan.has_bulk());
}

#[test]
fn a_read_that_somebody_asks_for_is_in_full_and_proves_nothing_absent() {
    let (whole, poor) = (MemoryResponder::parse(PRINTER), without(TOTAL));
    let (first, _) = whole.read(Via::SnmpV2c, None);
    let more = format!("{PRINTER}1.3.6.1.2.1.43.11.1.1.6.1.2|4|Waste Toner Box\n");
    let mut plan = first.plan;
    plan.invalidate();
    let (asked, _) = MemoryResponder::parse(&more).read(Via::SnmpV2c, Some(plan));
    assert_eq!(asked.reading.unwrap().supplies.len(), 2);
    let mut plan = asked.plan;
    for _ in 0..9 {
        plan.invalidate();
        plan = poor.read(Via::SnmpV2c, Some(plan)).0.plan;
    }
    assert_eq!(whole.read(Via::SnmpV2c, Some(plan)).0.reading, first.reading);
}

#[test]
fn a_printer_without_a_serial_number_that_changes_from_cable_to_radio_and_back_is_the_same() {
    const WIRE: &str = "1.3.6.1.2.1.2.2.1.8.1|2|";
    let with = |wire: u8, radio: u8| {
        let text = rest_without(SERIAL).replace(&format!("{WIRE}1"), &format!("{WIRE}{wire}"));
        MemoryResponder::parse(&format!(
            "{text}\n1.3.6.1.2.1.2.2.1.3.2|2|71\n1.3.6.1.2.1.2.2.1.6.2|4x|001ba90ba753\n\
             1.3.6.1.2.1.2.2.1.8.2|2|{radio}\n"
        ))
    };
    let card = |responder: &MemoryResponder, plan| {
        let finished = responder.read(Via::SnmpV2c, plan).0;
        (finished.reading.unwrap().facts.mac, finished.plan)
    };
    let (wired, wireless) = (with(1, 2), with(2, 1));
    for (before, after) in [(&wired, &wireless), (&wireless, &wired)] {
        let (mac, mut learnt) = card(before, None);
        assert_ne!(card(after, None).0, mac, "to whom does not know it");
        learnt.invalidate();
        learnt.compact();
        let known = Shared::from(Facts { mac, ..Facts::default() });
        for plan in [learnt, ReadPlan::default().or_stored_facts(&known)] {
            assert_eq!(card(after, Some(plan)).0, mac);
        }
    }
}

#[test]
fn a_printer_without_a_serial_number_is_told_from_its_successor_by_the_network_card() {
    let text = rest_without(SERIAL);
    let (old, new) = (
        MemoryResponder::parse(&text),
        MemoryResponder::parse(&text.replace("001ba90ba752", "001ba90ba753")),
    );
    let mut plan = old.read(Via::SnmpV2c, None).0.plan;
    plan = old.read(Via::SnmpV2c, Some(plan)).0.plan;
    let (same, cost) = old.read(Via::SnmpV2c, Some(plan.clone()));
    let (other, _) = new.read(Via::SnmpV2c, Some(plan));
    assert_eq!(cost.packets, 1, "by a plan");
    let mac = |finished: ReadOutcome| finished.reading.unwrap().facts.mac.unwrap().to_string();
    assert_eq!((mac(same), mac(other)), ("00:1b:a9:0b:a7:52".into(), "00:1b:a9:0b:a7:53".into()));
}
