//! Tests of how long a read plan stays valid, and of what plans share.

use quire_proto::reading::Via;

use super::*;
use crate::ReadOutcome;
use crate::responder::MemoryResponder;
use crate::tests::faults::PRINTER;

#[test]
fn devices_of_one_kind_share_the_interned_parts_of_their_read_plans() {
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
    let (one, one_panel) = learnt("SERIAL1", 7, 60);
    let (other, other_panel) = learnt("SERIAL2", 90_000, 20);

    assert!(Arc::ptr_eq(&one.template, &other.template) && Arc::ptr_eq(&one.fixed, &other.fixed));
    assert!(Arc::ptr_eq(&one.subject, &other.subject) && Arc::ptr_eq(&one_panel, &other_panel));
    assert_ne!(one.facts, other.facts);

    let per_device = size_of::<ReadPlanState>() + size_of::<LearntDevice>();
    assert!(per_device <= 184, "{per_device} bytes per plan, and a node keeps 16,384 plans");
}

const TOTAL: &str = "1.3.6.1.2.1.43.10.2.1.4.";
const SERIAL: &str = "1.3.6.1.2.1.43.5.1.1.17.";

/// The test printer without the objects whose OIDs start with `prefix`.
fn printer_without(prefix: &str) -> MemoryResponder {
    MemoryResponder::parse(&recording_without(prefix))
}

fn recording_without(prefix: &str) -> String {
    let rest: Vec<&str> = PRINTER.lines().filter(|line| !line.starts_with(prefix)).collect();
    rest.join("\n")
}

#[test]
fn read_plan_recovers_a_value_that_the_device_omitted_in_the_previous_read() {
    let whole = MemoryResponder::parse(PRINTER);
    let (first, _) = whole.read(Via::SnmpV2c, None);
    let unknown = MemoryResponder::parse(&PRINTER.replace("|65|1000", "|2|-2"));
    let supplies = printer_without("1.3.6.1.2.1.43.11.");
    let serial = printer_without(SERIAL);

    for (at, partial) in [printer_without(TOTAL), unknown, supplies, serial].iter().enumerate() {
        for before in [None, Some(first.plan.clone())] {
            let (less, _) = partial.read(Via::SnmpV2c, before);
            assert!(less.reading.is_some() && less.reading != first.reading, "{at}");
            let (next, _) = whole.read(Via::SnmpV2c, Some(less.plan));
            assert_eq!(next.reading, first.reading, "{at}");
        }
    }
}

#[test]
fn fallback_serial_number_is_used_for_one_read_only() {
    let id = "\n1.3.6.1.4.1.2699.1.2.1.2.1.1.3.1|4|SN:OTHER7777;\n";
    let whole = MemoryResponder::parse(&format!("{PRINTER}{id}"));
    let partial = MemoryResponder::parse(&(recording_without(SERIAL) + id));

    let (first, _) = whole.read(Via::SnmpV2c, None);
    let (other, _) = partial.read(Via::SnmpV2c, Some(first.plan));
    assert_eq!(other.reading.unwrap().facts.serial.as_deref(), Some("OTHER7777"));
    assert_eq!(whole.read(Via::SnmpV2c, Some(other.plan)).0.reading, first.reading);
}

#[test]
fn read_plan_recovers_a_profile_value_omitted_in_the_previous_read() {
    let partial = "1.3.6.1.2.1.1.1.0|4|Brother NC-8700w, Firmware Ver.1.02\n\
                1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.2435.2.3.9.1\n\
                1.3.6.1.2.1.43.5.1.1.17.1|4|E78098M9N123456\n\
                1.3.6.1.2.1.43.10.2.1.4.1.1|65|300\n\
                1.3.6.1.2.1.43.11.1.1.6.1.1|4|Black Toner\n";
    let whole = format!("{partial}1.3.6.1.4.1.2435.2.3.9.4.2.1.5.5.10.0|4x|0001040000012c01010400000064\n");
    let partial = MemoryResponder::parse(partial);
    let whole = MemoryResponder::parse(&whole);

    let (first, _) = whole.read(Via::SnmpV2c, None);
    assert_eq!(first.reading.as_ref().unwrap().counters.mono, Some(100));

    let (less, _) = partial.read(Via::SnmpV2c, Some(first.plan));
    assert_eq!(less.reading.unwrap().counters.mono, None);
    assert_eq!(whole.read(Via::SnmpV2c, Some(less.plan)).0.reading, first.reading);
}

#[test]
fn full_reads_of_a_device_without_a_total_back_off_exponentially() {
    let responder = printer_without(TOTAL);
    let mut plan = None;
    let mut full_reads = Vec::new();
    for n in 0..62 {
        let (outcome, _) = responder.read(Via::SnmpV2c, plan.take());
        if outcome.plan.uses == 0 {
            full_reads.push(n);
        }
        plan = Some(outcome.plan);
    }

    assert_eq!(full_reads, [0, 1, 3, 6, 11, 20, 37]);
}

#[test]
fn printer_with_a_total_of_0_is_read_by_its_cached_read_plan() {
    let new = MemoryResponder::parse(&PRINTER.replace("|65|1000", "|65|0"));
    let (first, _) = new.read(Via::SnmpV2c, None);
    assert_eq!(first.reading.as_ref().unwrap().counters.total, Some(0));

    let (same, cost) = new.read(Via::SnmpV2c, Some(first.plan));
    assert_eq!((same.reading, cost.packets), (first.reading, 1));

    let (later, cost) = MemoryResponder::parse(PRINTER).read(Via::SnmpV2c, Some(same.plan));
    assert_eq!((later.reading.unwrap().counters.total, cost.packets), (Some(1000), 1));
}

#[test]
fn missing_oid_does_not_disable_getbulk_in_the_read_plan() {
    let (first, _) = MemoryResponder::parse(PRINTER).read(Via::SnmpV2c, None);
    let less = printer_without("1.3.6.1.2.1.43.11.");

    // In place of the missing level, GETBULK returns the next object. That is not a failure of GETBULK.
    let (next, _) = less.read(Via::SnmpV2c, Some(first.plan));
    assert!(next.plan.has_bulk());
}

#[test]
fn invalidated_read_plan_forces_a_full_read_and_still_recovers_a_missing_value() {
    let whole = MemoryResponder::parse(PRINTER);
    let partial = printer_without(TOTAL);
    let (first, _) = whole.read(Via::SnmpV2c, None);

    let more = format!("{PRINTER}1.3.6.1.2.1.43.11.1.1.6.1.2|4|Waste Toner Box\n");
    let mut plan = first.plan;
    plan.invalidate();
    let (forced, _) = MemoryResponder::parse(&more).read(Via::SnmpV2c, Some(plan));
    assert_eq!(forced.reading.unwrap().supplies.len(), 2);

    let mut plan = forced.plan;
    for _ in 0..9 {
        plan.invalidate();
        plan = partial.read(Via::SnmpV2c, Some(plan)).0.plan;
    }
    assert_eq!(whole.read(Via::SnmpV2c, Some(plan)).0.reading, first.reading);
}

#[test]
fn printer_without_a_serial_keeps_its_mac_when_switching_between_cable_and_wifi() {
    const CABLE_STATUS: &str = "1.3.6.1.2.1.2.2.1.8.1|2|";
    let printer = |cable: u8, wifi: u8| {
        let text =
            recording_without(SERIAL).replace(&format!("{CABLE_STATUS}1"), &format!("{CABLE_STATUS}{cable}"));
        MemoryResponder::parse(&format!(
            "{text}\n1.3.6.1.2.1.2.2.1.3.2|2|71\n1.3.6.1.2.1.2.2.1.6.2|4x|001ba90ba753\n\
             1.3.6.1.2.1.2.2.1.8.2|2|{wifi}\n"
        ))
    };
    let read_mac = |responder: &MemoryResponder, plan| {
        let outcome = responder.read(Via::SnmpV2c, plan).0;
        (outcome.reading.unwrap().facts.mac, outcome.plan)
    };
    let wired = printer(1, 2);
    let wireless = printer(2, 1);

    for (before, after) in [(&wired, &wireless), (&wireless, &wired)] {
        let (mac, mut learnt) = read_mac(before, None);
        assert_ne!(read_mac(after, None).0, mac, "without a plan, the interface that is up is reported");
        learnt.invalidate();
        learnt.compact();

        let known = Shared::from(Facts { mac, ..Facts::default() });
        for plan in [learnt, ReadPlan::default().or_stored_facts(&known)] {
            assert_eq!(read_mac(after, Some(plan)).0, mac);
        }
    }
}

#[test]
fn replaced_printer_without_a_serial_is_detected_by_its_mac() {
    let text = recording_without(SERIAL);
    let old = MemoryResponder::parse(&text);
    let new = MemoryResponder::parse(&text.replace("001ba90ba752", "001ba90ba753"));

    let mut plan = old.read(Via::SnmpV2c, None).0.plan;
    plan = old.read(Via::SnmpV2c, Some(plan)).0.plan;
    let (same, cost) = old.read(Via::SnmpV2c, Some(plan.clone()));
    let (other, _) = new.read(Via::SnmpV2c, Some(plan));

    assert_eq!(cost.packets, 1, "by a plan");
    let mac = |outcome: ReadOutcome| outcome.reading.unwrap().facts.mac.unwrap().to_string();
    assert_eq!((mac(same), mac(other)), ("00:1b:a9:0b:a7:52".into(), "00:1b:a9:0b:a7:53".into()));
}
