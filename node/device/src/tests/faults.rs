//! Tests of reads under faults: lost packets, responders that break the rules, devices that change between
//! reads.

use proptest::prelude::*;
use quire_proto::oid::Oid;
use quire_proto::reading::{Reading, SupplyState, Via};
use quire_snmp::{SnmpRequest, SnmpResponse, SnmpValue, VarBind};

use crate::responder::{MemoryResponder, ResponderQuirk};
use crate::{DeviceRead, MAX_REQUESTS, ReadOutcome, ReadPlan, RequestMiss};

/// Bytes, in both directions, of a first read of [`eight_supplies`] after its probe.
const FIRST_READ_BYTES: usize = 2_200;

pub(crate) const PRINTER: &str = "\
1.3.6.1.2.1.1.1.0|4|Test Printer
1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.99999.1
1.3.6.1.2.1.1.5.0|4|PR1
1.3.6.1.2.1.2.2.1.3.1|2|6
1.3.6.1.2.1.2.2.1.6.1|4x|001ba90ba752
1.3.6.1.2.1.2.2.1.8.1|2|1
1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5
1.3.6.1.2.1.25.3.2.1.3.1|4|Test 100
1.3.6.1.2.1.25.3.2.1.5.1|2|2
1.3.6.1.2.1.25.3.5.1.1.1|2|3
1.3.6.1.2.1.25.3.5.1.2.1|4x|40
1.3.6.1.2.1.43.5.1.1.17.1|4|SER12345
1.3.6.1.2.1.43.10.2.1.3.1.1|2|8
1.3.6.1.2.1.43.10.2.1.4.1.1|65|1000
1.3.6.1.2.1.43.11.1.1.6.1.1|4|Black Toner
1.3.6.1.2.1.43.11.1.1.7.1.1|2|19
1.3.6.1.2.1.43.11.1.1.8.1.1|2|100
1.3.6.1.2.1.43.11.1.1.9.1.1|2|40
1.3.6.1.2.1.43.16.5.1.2.1.1|4|Ready
1.3.6.1.2.1.43.16.5.1.2.1.2|4|Tray 2
";

/// The objects of a second printer behind the same agent.
pub(crate) const SECOND: &str = "\
1.3.6.1.2.1.25.3.2.1.2.2|6|1.3.6.1.2.1.25.3.1.5
1.3.6.1.2.1.25.3.2.1.3.2|4|HP LaserJet 4000
1.3.6.1.2.1.25.3.5.1.1.2|2|4
1.3.6.1.2.1.25.3.5.1.2.2|4x|04
1.3.6.1.2.1.43.5.1.1.17.2|4|OTHER999
1.3.6.1.2.1.43.10.2.1.4.2.1|65|77
1.3.6.1.2.1.43.11.1.1.6.2.1|4|Cyan Toner
1.3.6.1.2.1.43.11.1.1.8.2.1|2|100
1.3.6.1.2.1.43.11.1.1.9.2.1|2|7
1.3.6.1.2.1.43.16.5.1.2.2.1|4|Paper jam
";

/// Runs a read in which `lost` decides by a request's number (from 0) whether it fails. Also returns the number of
/// requests.
fn read_losing(
    responder: &MemoryResponder,
    plan: Option<ReadPlan>,
    lost: impl Fn(usize) -> Option<RequestMiss>,
) -> (ReadOutcome, usize) {
    let mut read = DeviceRead::new(Via::SnmpV2c, plan);
    let mut requests = 0;
    while let Some(request) = read.poll_request() {
        read.handle(lost(requests).map_or_else(|| Ok(responder.answer(&request)), Err));
        requests += 1;
    }
    (read.finish(), requests)
}

/// The reading of a first read without a plan or faults.
fn full_read(text: &str) -> Box<Reading> {
    MemoryResponder::parse(text).read(Via::SnmpV2c, None).0.reading.unwrap()
}

#[test]
fn device_of_an_unknown_vendor_is_read_from_the_standard_mibs() {
    let reading = full_read(PRINTER);
    assert_eq!(reading.facts.model.as_deref(), Some("Test 100"));
    assert_eq!(reading.facts.vendor, None);
    assert_eq!(reading.counters.total, Some(1000));
    assert_eq!(reading.counters.unit.as_deref(), Some("sheets"));
    assert_eq!(reading.supplies[0].percent, Some(40));
    assert_eq!(reading.display.as_deref(), Some("Ready Tray 2"));
    assert_eq!(reading.conditions.iter().map(|c| c.word()).collect::<Vec<_>>(), ["no-paper"]);
    assert_eq!(reading.sources["counters.total"], "1.3.6.1.2.1.43.10.2.1.4.1.1");
    assert_eq!(reading.sources["serial"], "1.3.6.1.2.1.43.5.1.1.17.1");
    assert_eq!(reading.sources["supplies.1.level"], "1.3.6.1.2.1.43.11.1.1.9.1.1");
}

#[test]
fn first_snmp_read_of_a_device_gives_up_after_two_timeouts_or_one_refusal() {
    let (finished, requests) =
        read_losing(&MemoryResponder::parse(PRINTER), None, |_| Some(RequestMiss::Silent));
    assert!(finished.reading.is_none() && !finished.complete);
    assert_eq!(requests, 2);

    let (finished, requests) =
        read_losing(&MemoryResponder::parse(PRINTER), None, |_| Some(RequestMiss::Refused));
    assert!(finished.reading.is_none() && !finished.complete);
    assert_eq!(requests, 1);
}

#[test]
fn timeout_during_a_device_read_keeps_the_values_already_received() {
    let responder = MemoryResponder::parse(PRINTER);
    let (finished, _) = read_losing(&responder, None, |n| (n >= 1).then_some(RequestMiss::Silent));
    let reading = finished.reading.unwrap();
    assert!(!finished.complete);
    assert_eq!(reading.counters.total, Some(1000));
    assert_eq!(reading.supplies.len(), 1, "as many as the first response had");

    // The retry recovers from one lost GETBULK.
    let (finished, _) = read_losing(&responder, None, |n| (n == 1).then_some(RequestMiss::Silent));
    assert!(finished.complete);
    assert_eq!(finished.reading.unwrap(), full_read(PRINTER));
}

#[test]
fn repeated_read_of_a_silent_device_sends_one_request_and_gives_no_reading() {
    let responder = MemoryResponder::parse(PRINTER);
    let plan = responder.read(Via::SnmpV2c, None).0.plan;

    let (finished, requests) = read_losing(&responder, Some(plan), |_| Some(RequestMiss::Silent));
    assert!(finished.reading.is_none() && !finished.complete);
    assert_eq!(requests, 1);

    // The plan survives the silence.
    let (again, cost) = responder.read(Via::SnmpV2c, Some(finished.plan));
    assert_eq!((again.reading, cost.packets), (Some(full_read(PRINTER)), 1));
}

#[test]
fn device_read_with_a_cached_plan_returns_changed_counters_and_supplies() {
    let plan = MemoryResponder::parse(PRINTER).read(Via::SnmpV2c, None).0.plan;
    let later = PRINTER.replace("|65|1000", "|65|1007").replace("1.9.1.1|2|40", "1.9.1.1|2|39");
    let (finished, cost) = MemoryResponder::parse(&later).read(Via::SnmpV2c, Some(plan.clone()));
    assert_eq!((finished.reading.unwrap(), cost.packets), (full_read(&later), 1));

    // A changed state, or a level that became a sentinel, makes the read request the other values too.
    let later = PRINTER
        .replace("|65|1000", "|65|1007")
        .replace("1.9.1.1|2|40", "1.9.1.1|2|-3")
        .replace("|4x|40", "|4x|00")
        .replace("|4|Ready", "|4|Asleep");
    let (finished, cost) = MemoryResponder::parse(&later).read(Via::SnmpV2c, Some(plan));
    let reading = finished.reading.unwrap();
    assert_eq!(cost.packets, 2);
    assert_eq!(reading, full_read(&later));
    assert_eq!(reading.counters.total, Some(1007));
    assert_eq!(reading.supplies[0].state, SupplyState::Some);
    assert_eq!(reading.display.as_deref(), Some("Asleep Tray 2"));
    assert!(reading.conditions.is_empty());
}

/// A source for `conditions` lets an earlier alert end. If the device lacks the object, its conditions are unknown.
#[test]
fn empty_error_conditions_have_a_source_oid_only_if_the_device_reports_error_state() {
    let healthy = MemoryResponder::parse(&PRINTER.replace("|4x|40", "|4x|00"));
    let unreporting = PRINTER.lines().filter(|line| !line.starts_with("1.3.6.1.2.1.25.3.5.1.2."));
    let unreporting =
        MemoryResponder::parse(&unreporting.map(|line| format!("{line}\n")).collect::<String>());

    for (responder, source) in [(healthy, Some("1.3.6.1.2.1.25.3.5.1.2.1")), (unreporting, None)] {
        let mut plan = None;
        for packets in [None, Some(1)] {
            let (finished, cost) = responder.read(Via::SnmpV2c, plan);
            let reading = finished.reading.unwrap();
            assert!(reading.conditions.is_empty() && packets.is_none_or(|packets| packets == cost.packets));
            assert_eq!(reading.sources.get("conditions").map(String::as_str), source, "{packets:?}");
            plan = Some(finished.plan);
        }
    }
}

#[test]
fn repeated_read_reports_a_printer_going_down_and_recovering() {
    let plan = MemoryResponder::parse(PRINTER).read(Via::SnmpV2c, None).0.plan;
    let stopped =
        PRINTER.replace("25.3.2.1.5.1|2|2", "25.3.2.1.5.1|2|5").replace("3.5.1.1.1|2|3", "3.5.1.1.1|2|1");

    let (finished, cost) = MemoryResponder::parse(&stopped).read(Via::SnmpV2c, Some(plan));
    assert_eq!(finished.reading.unwrap(), full_read(&stopped));
    assert!(cost.packets > 2, "read in full");

    let (finished, cost) = MemoryResponder::parse(&stopped).read(Via::SnmpV2c, Some(finished.plan));
    assert_eq!((finished.reading.unwrap(), cost.packets), (full_read(&stopped), 1));

    let (finished, _) = MemoryResponder::parse(PRINTER).read(Via::SnmpV2c, Some(finished.plan));
    assert_eq!(finished.reading.unwrap(), full_read(PRINTER));
}

/// The printer with eight supplies and a serial number of ten letters.
pub(super) fn eight_supplies() -> String {
    let rest = PRINTER.lines().filter(|line| !line.starts_with("1.3.6.1.2.1.43.11.")).map(str::to_owned);
    let row = |n: usize| {
        let name = ["Black", "Cyan", "Magenta", "Yellow"][n % 4];
        let kind = ["Toner", "Drum"][n / 4];
        let cells = [
            (5, format!("2|{}", [3, 9][n / 4])),
            (6, format!("4|{name} {kind} Cartridge")),
            (7, "2|19".to_owned()),
            (8, "2|100".to_owned()),
            (9, format!("2|{}", 90 - n)),
        ];
        cells.map(|(column, value)| format!("1.3.6.1.2.1.43.11.1.1.{column}.1.{}|{value}", n + 1))
    };

    let mut lines: Vec<String> = rest.chain((0..8).flat_map(row)).collect();
    lines.sort_by_key(|line| line.split('|').next().unwrap().parse::<Oid>().unwrap());
    lines.join("\n").replace("SER12345", "SER1234567") + "\n"
}

/// The target for a repeated read is 400 bytes of UDP payload, in both directions together. The limit for the first
/// read is what that read currently takes.
#[test]
fn snmp_reads_of_a_printer_with_eight_supplies_stay_within_their_byte_budgets() {
    let text = eight_supplies();
    let responder = MemoryResponder::parse(&text);
    let probe: Vec<VarBind> = crate::probe_oids().iter().map(|oid| responder.get(oid)).collect();

    let (first, cost) = responder.read(Via::SnmpV2c, Some(ReadPlan::from_probe(&probe)));
    assert_eq!(first.reading.as_ref().unwrap().supplies.len(), 8);
    assert!(cost.bytes <= FIRST_READ_BYTES, "{} octets in {} packets", cost.bytes, cost.packets);

    let (again, cost) = responder.read(Via::SnmpV2c, Some(first.plan));
    assert_eq!(again.reading, first.reading);
    assert!(cost.bytes <= 400 && cost.packets == 1, "{} octets in {} packets", cost.bytes, cost.packets);
}

/// The printer with these rows of (index, group, group index, code) in its prtAlertTable.
pub(super) fn with_alerts(printer: &str, rows: &[(u32, u32, u32, u32)]) -> String {
    let cell = |column: usize, (index, group, part, code): &(u32, u32, u32, u32)| {
        let value = [5, 0, *group, *part, 0, *code][column - 2];
        format!("1.3.6.1.2.1.43.18.1.1.{column}.1.{index}|2|{value}\n")
    };
    let cells = [2, 4, 5, 7].into_iter().flat_map(|column| rows.iter().map(move |row| cell(column, row)));
    std::iter::once(printer.to_owned()).chain(cells).collect()
}

#[test]
fn repeated_device_read_detects_alert_table_changes_with_its_single_packet() {
    let rows = [(4, 8, 2, 808), (9, 6, 1, 3)];
    let text = with_alerts(&eight_supplies(), &rows);
    let responder = MemoryResponder::parse(&text);

    let (first, _) = responder.read(Via::SnmpV2c, None);
    let (again, cost) = responder.read(Via::SnmpV2c, Some(first.plan));
    assert_eq!(again.reading, first.reading);
    assert!(cost.packets == 1 && cost.bytes < 500, "{} octets in {} packets", cost.bytes, cost.packets);

    // The very next read sees an added row, a removed row, and a new code under a new index.
    let mut plan = again.plan;
    for rows in
        [&[(4, 8, 2, 808), (9, 6, 1, 3), (10, 13, 1, 8)][..], &[(9, 6, 1, 3)], &[(12, 11, 1, 1104)], &[]]
    {
        let text = with_alerts(&eight_supplies(), rows);
        let (next, cost) = MemoryResponder::parse(&text).read(Via::SnmpV2c, Some(plan));
        assert_eq!(next.reading, Some(full_read(&text)), "{rows:?}");
        assert!(cost.packets <= 3, "{} packets", cost.packets);
        plan = next.plan;
    }
}

#[test]
fn first_alert_of_a_device_is_seen_within_three_reads() {
    let alerting = with_alerts(&eight_supplies(), &[(1, 13, 1, 8)]);
    let quiet = eight_supplies();

    // If the error state does not change, at most two reads miss the alert.
    let mut plan = MemoryResponder::parse(&quiet).read(Via::SnmpV2c, None).0.plan;
    let mut seen = Vec::new();
    for _ in 0..4 {
        let (next, _) = MemoryResponder::parse(&alerting).read(Via::SnmpV2c, Some(plan));
        seen.push(next.reading == Some(full_read(&alerting)));
        plan = next.plan;
    }
    assert_eq!(seen, [false, false, true, true]);

    // If the error state changes too, the alert is seen at once.
    let plan = MemoryResponder::parse(&quiet).read(Via::SnmpV2c, None).0.plan;
    let jammed = alerting.replace("|4x|40", "|4x|44");
    let (next, cost) = MemoryResponder::parse(&jammed).read(Via::SnmpV2c, Some(plan));
    assert_eq!((next.reading, cost.packets), (Some(full_read(&jammed)), 3));
}

pub(super) fn asks_alerts(request: &SnmpRequest) -> bool {
    let (SnmpRequest::Get(oids) | SnmpRequest::GetNext(oids) | SnmpRequest::GetBulk { oids, .. }) = request;
    oids[0].to_string().starts_with("1.3.6.1.2.1.43.18.")
}

#[test]
fn alert_table_timeout_keeps_the_known_alert_and_the_next_read_sees_it_end() {
    let responder = MemoryResponder::parse(&with_alerts(PRINTER, &[(1, 11, 2, 1109)]));
    let first = responder.read(Via::SnmpV1, None).0;

    let mut read = DeviceRead::new(Via::SnmpV1, Some(first.plan));
    while let Some(request) = read.poll_request() {
        read.handle(if asks_alerts(&request) {
            Err(RequestMiss::Silent)
        } else {
            Ok(responder.answer(&request))
        });
    }
    let silent = read.finish();
    assert_eq!(silent.reading, first.reading);

    let repaired = MemoryResponder::parse(PRINTER);
    assert_eq!(
        repaired.read(Via::SnmpV1, Some(silent.plan)).0.reading,
        repaired.read(Via::SnmpV1, None).0.reading
    );
}

#[test]
fn v1_printer_that_ignores_its_description_is_read_without_the_values_of_a_probe() {
    let mut responder = MemoryResponder::parse(PRINTER);
    responder.quirk = ResponderQuirk::V1;
    let description: Oid = "1.3.6.1.2.1.1.1.0".parse().unwrap();
    let is_lost = move |_: &SnmpRequest, response: &SnmpResponse| {
        response.varbinds.iter().any(|varbind| varbind.oid == description)
    };

    let outcome = responder.read_losing(Via::SnmpV1, None, is_lost).0;
    assert!(outcome.complete);
    assert_eq!(outcome.reading.unwrap().counters.total, Some(1000));
}

#[test]
fn device_that_ignores_alert_requests_still_gives_its_counters() {
    let text = with_alerts(PRINTER, &[(1, 13, 1, 8)]);
    let responder = MemoryResponder::parse(&text);

    // After one lost response, the alerts are requested again in another way.
    let mut alert_requests = 0;
    let mut read = DeviceRead::new(Via::SnmpV2c, None);
    while let Some(request) = read.poll_request() {
        alert_requests += usize::from(asks_alerts(&request));
        let lost = asks_alerts(&request) && alert_requests == 1;
        read.handle(if lost { Err(RequestMiss::Silent) } else { Ok(responder.answer(&request)) });
    }
    assert_eq!(read.finish().reading, Some(full_read(&text)));

    // The device never answers alert requests.
    let mut plan = None;
    for _ in 0..3 {
        let mut read = DeviceRead::new(Via::SnmpV2c, plan.take());
        while let Some(request) = read.poll_request() {
            let silent = asks_alerts(&request);
            read.handle(if silent { Err(RequestMiss::Silent) } else { Ok(responder.answer(&request)) });
        }
        let finished = read.finish();
        assert!(finished.complete);
        assert_eq!(finished.reading.unwrap().counters.total, Some(1000));
        plan = Some(finished.plan);
    }
}

/// A print server has two printers behind one address, told apart by hrDeviceIndex. Values that the first one lacks
/// must not be taken from the second.
#[test]
fn values_of_two_printers_behind_one_snmp_agent_are_never_mixed() {
    let both = format!("{PRINTER}{SECOND}1.3.6.1.2.1.43.18.1.1.7.2.1|2|8\n");
    assert_eq!(full_read(&both), full_read(PRINTER));

    let prefixes = ["1.3.6.1.2.1.43.5.1.1.17.1|", "1.3.6.1.2.1.43.10.2.1.4.1.", "1.3.6.1.2.1.43.11.1.1."];
    for missing in prefixes {
        let remaining: Vec<&str> =
            both.lines().filter(|line| !line.starts_with(missing) || line.contains(".2.1|")).collect();
        let reading = full_read(&remaining.join("\n"));
        assert_ne!(reading.facts.serial.as_deref(), Some("OTHER999"), "without {missing}");
        assert_ne!(reading.counters.total, Some(77), "without {missing}");
        assert!(reading.supplies.iter().all(|supply| supply.name != "Cyan Toner"), "without {missing}");
    }

    let (finished, _) = MemoryResponder::parse(&both).read(Via::SnmpV2c, None);
    let (again, cost) = MemoryResponder::parse(&both).read(Via::SnmpV2c, Some(finished.plan));
    assert_eq!((again.reading, cost.packets), (Some(full_read(PRINTER)), 1));
}

#[test]
fn malformed_getbulk_response_makes_the_read_fall_back_to_get() {
    let responder = MemoryResponder::parse(PRINTER);
    let plan = responder.read(Via::SnmpV2c, None).0.plan;

    let mut read = DeviceRead::new(Via::SnmpV2c, Some(plan));
    let mut requests = Vec::new();
    while let Some(request) = read.poll_request() {
        let mut response = responder.answer(&request);
        if let SnmpRequest::GetBulk { .. } = request {
            // Some devices omit varbinds that they should repeat.
            response.varbinds.pop();
        }
        requests.push(request);
        read.handle(Ok(response));
    }

    let finished = read.finish();
    assert_eq!(finished.reading.unwrap(), full_read(PRINTER));
    assert!(matches!(requests[..], [SnmpRequest::GetBulk { .. }, SnmpRequest::Get(_)]), "{requests:?}");

    // The plan remembers the fallback.
    let mut read = DeviceRead::new(Via::SnmpV2c, Some(finished.plan));
    assert!(matches!(read.poll_request(), Some(SnmpRequest::Get(_))));
}

#[test]
fn replacement_device_at_a_known_address_is_read_in_full() {
    let plan = MemoryResponder::parse(PRINTER).read(Via::SnmpV2c, None).0.plan;
    let cartridge = PRINTER.replace("Black Toner", "Cyan Toner").replace("1.9.1.1|2|40", "1.9.1.1|2|99");
    for other in [PRINTER.replace("SER12345", "SER99999"), cartridge] {
        let other = other.replace("Test 100", "Test 200");
        let (finished, cost) = MemoryResponder::parse(&other).read(Via::SnmpV2c, Some(plan.clone()));
        assert_eq!(finished.reading.unwrap(), full_read(&other));
        assert!(cost.packets > 1);
    }

    let switch = "1.3.6.1.2.1.1.1.0|4|Ethernet Switch\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.9.1.1";
    let (finished, _) = MemoryResponder::parse(switch).read(Via::SnmpV2c, Some(plan));
    assert!(finished.reading.is_none() && finished.complete);
}

#[test]
fn non_conforming_snmp_agents_give_the_same_reading_as_a_conforming_one() {
    for text in [PRINTER.to_owned(), eight_supplies()] {
        let mut responder = MemoryResponder::parse(&text);
        // noSuchName, genErr and noAccess.
        let refusing = [(8, 2), (8, 5), (99, 2), (99, 5), (99, 6)];
        let refusing = refusing.map(|(limit, error)| (ResponderQuirk::Refusing(limit, error), Via::SnmpV2c));

        for (quirk, via) in [
            (ResponderQuirk::V1, Via::SnmpV1),
            (ResponderQuirk::NoBulk, Via::SnmpV2c),
            (ResponderQuirk::Small(9), Via::SnmpV2c),
        ]
        .into_iter()
        .chain(refusing)
        {
            responder.quirk = quirk;
            let (first, cost) = responder.read(via, None);
            assert!(first.complete && cost.packets <= MAX_REQUESTS, "{quirk:?}");
            let mut expected = full_read(&text);
            expected.via = vec![via];
            assert_eq!(first.reading.as_ref(), Some(&expected), "{quirk:?}");

            let (again, _) = responder.read(via, Some(first.plan));
            assert_eq!(again.reading, Some(expected), "{quirk:?}");
        }
    }
}

#[test]
fn getbulk_that_an_agent_drops_is_retried_only_when_the_read_plan_expires() {
    let responder = MemoryResponder::parse(PRINTER);
    let mut plan = None;
    let mut dropped = Vec::new();

    for _ in 0..30 {
        let mut read = DeviceRead::new(Via::SnmpV2c, plan.take());
        let mut drops = 0;
        while let Some(request) = read.poll_request() {
            let bulk = matches!(request, SnmpRequest::GetBulk { .. });
            drops += usize::from(bulk);
            read.handle(if bulk { Err(RequestMiss::Silent) } else { Ok(responder.answer(&request)) });
        }

        let finished = read.finish();
        assert_eq!((finished.complete, finished.reading), (true, Some(full_read(PRINTER))), "{dropped:?}");
        dropped.push(drops);
        plan = Some(finished.plan);
    }

    assert_eq!((dropped[0], dropped.iter().sum::<usize>()), (1, 2), "{dropped:?}");
}

#[test]
fn snmp_values_of_unexpected_types_are_converted_or_left_out_of_the_reading() {
    // A counter as text, a level as Gauge32, a serial number as an integer, a status as text.
    let text = PRINTER
        .replace("|65|1000", "|4|1000")
        .replace("9.1.1|2|40", "9.1.1|66|40")
        .replace("|4|SER12345", "|2|12345")
        .replace("3.5.1.1.1|2|3", "3.5.1.1.1|4|idle");
    let reading = full_read(&text);
    assert_eq!((reading.counters.total, reading.supplies[0].percent), (Some(1000), Some(40)));
    assert_eq!((&reading.facts.serial, reading.status), (&None, None));
}

#[test]
fn wrapped_or_reset_page_counter_is_reported_uncorrected_in_the_reading() {
    let full = PRINTER.replace("|65|1000", "|65|4294967290");
    let plan = MemoryResponder::parse(&full).read(Via::SnmpV2c, None).0.plan;
    let (finished, cost) =
        MemoryResponder::parse(&PRINTER.replace("|65|1000", "|65|5")).read(Via::SnmpV2c, Some(plan));
    assert_eq!((finished.reading.unwrap().counters.total, cost.packets), (Some(5), 1));
}

#[test]
fn device_read_does_not_request_oids_already_fetched_by_the_discovery_probe() {
    let responder = MemoryResponder::parse(PRINTER);
    let probe: Vec<VarBind> = crate::probe_oids().iter().map(|oid| responder.get(oid)).collect();
    let (bare, bare_cost) = responder.read(Via::SnmpV2c, None);
    let (finished, cost) = responder.read(Via::SnmpV2c, Some(ReadPlan::from_probe(&probe)));
    assert_eq!(finished.reading, bare.reading);
    assert!(cost.bytes < bare_cost.bytes && cost.packets <= bare_cost.packets, "{} octets", cost.bytes);
}

#[test]
fn cached_read_plan_expires_and_is_relearnt_once_in_thirty_device_reads() {
    let responder = MemoryResponder::parse(PRINTER);
    let (mut finished, _) = responder.read(Via::SnmpV2c, None);

    let mut packets = Vec::new();
    for _ in 0..30 {
        let (next, cost) = responder.read(Via::SnmpV2c, Some(finished.plan));
        packets.push(cost.packets);
        finished = next;
    }

    assert_eq!(packets.iter().filter(|packets| **packets > 2).count(), 1, "{packets:?}");
    assert_eq!(packets.iter().filter(|packets| **packets == 2).count(), 4, "{packets:?}");
}

#[test]
fn supply_rows_with_a_short_index_or_device_index_zero_are_read() {
    for row in ["0.1", "1"] {
        let text = PRINTER.replace(".1.1|4|Black", &format!(".{row}|4|Black"));
        let text = ["7", "8", "9"].iter().fold(text, |text, column| {
            text.replace(&format!("43.11.1.1.{column}.1.1|"), &format!("43.11.1.1.{column}.{row}|"))
        });
        let reading = full_read(&text);
        assert_eq!((reading.supplies.len(), reading.supplies[0].percent), (1, Some(40)), "{row}");
    }
}

#[test]
fn read_gives_up_on_an_agent_whose_oids_do_not_increase() {
    let mut read = DeviceRead::new(Via::SnmpV2c, None);
    let mut requests = 0;
    while let Some(request) = read.poll_request() {
        let (SnmpRequest::Get(oids) | SnmpRequest::GetNext(oids) | SnmpRequest::GetBulk { oids, .. }) =
            request;
        let varbind = |oid: &Oid| VarBind { oid: oid.clone(), value: SnmpValue::Integer(1) };
        read.handle(Ok(SnmpResponse {
            varbinds: oids.iter().map(varbind).collect(),
            error_status: 0,
            error_index: 0,
        }));
        requests += 1;
    }

    assert!(requests <= 3);
    assert!(read.finish().reading.is_none());
}

#[test]
fn endless_snmp_table_walk_is_cut_off_at_the_request_limit() {
    let mut read = DeviceRead::new(Via::SnmpV2c, None);
    let mut requests = 0;
    while let Some(request) = read.poll_request() {
        let (SnmpRequest::Get(oids) | SnmpRequest::GetNext(oids) | SnmpRequest::GetBulk { oids, .. }) =
            request;
        let varbind = |oid: &Oid| VarBind { oid: oid.child(&[1]), value: SnmpValue::Integer(1) };
        read.handle(Ok(SnmpResponse {
            varbinds: oids.iter().map(varbind).collect(),
            error_status: 0,
            error_index: 0,
        }));
        requests += 1;
    }

    assert!(requests <= MAX_REQUESTS);
}

fn any_oid() -> impl Strategy<Value = Oid> {
    let roots = prop::sample::select(vec![
        vec![1, 3, 6, 1, 2, 1, 1, 1],
        vec![1, 3, 6, 1, 2, 1, 1, 2],
        vec![1, 3, 6, 1, 2, 1, 25, 3, 2, 1, 2],
        vec![1, 3, 6, 1, 2, 1, 43, 11, 1, 1, 6],
        vec![1, 3, 6, 1, 2, 1, 43, 11, 1, 1, 9],
        vec![1, 3, 6, 1, 2, 1, 43, 16, 5, 1, 2],
        vec![1, 3, 6, 1, 4, 1, 2435, 2, 3, 9, 4, 2, 1, 5, 5],
        vec![1, 3, 6, 1, 4, 1, 367, 3, 2, 1, 2, 19, 5, 1],
        vec![],
    ]);
    (roots, prop::collection::vec(0u32..20, 0..4)).prop_map(|(root, tail)| Oid::new(&[root, tail].concat()))
}

fn any_value() -> impl Strategy<Value = SnmpValue> {
    prop_oneof![
        any::<i64>().prop_map(SnmpValue::Integer),
        prop::collection::vec(any::<u8>(), 0..30).prop_map(|bytes| SnmpValue::OctetString(bytes.into())),
        "[ -~]{0,30}".prop_map(|text| SnmpValue::OctetString(text.into_bytes().into())),
        any_oid().prop_map(SnmpValue::ObjectId),
        any::<u32>().prop_map(SnmpValue::Counter32),
        any::<u64>().prop_map(SnmpValue::Counter64),
        Just(SnmpValue::EndOfMibView),
        Just(SnmpValue::NoSuchInstance),
        Just(SnmpValue::Null),
    ]
}

fn any_answer() -> impl Strategy<Value = Result<SnmpResponse, RequestMiss>> {
    let varbind = (any_oid(), any_value()).prop_map(|(oid, value)| VarBind { oid, value });
    let response =
        (prop::collection::vec(varbind, 0..30), prop_oneof![8 => Just(0u32), 1 => 0u32..20], 0u32..30)
            .prop_map(|(varbinds, error_status, error_index)| {
                Ok(SnmpResponse { varbinds, error_status, error_index })
            });
    prop_oneof![20 => response, 1 => Just(Err(RequestMiss::Silent))]
}

proptest! {
    #[test]
    fn device_read_with_a_cached_plan_equals_a_full_read_whatever_changed(
        total in 1u32..5000,
        level in -4i64..120,
        status in 1u8..6,
        device in 1u8..6,
        errors in any::<u8>(),
        keeps_state in any::<bool>(),
    ) {
        let changed = |text: &str| {
            let text = text.replace("|65|1000", &format!("|65|{total}")).replace("1.9.1.1|2|40", &format!("1.9.1.1|2|{level}"));
            if keeps_state {
                return text;
            }
            let text = text.replace("25.3.2.1.5.1|2|2", &format!("25.3.2.1.5.1|2|{device}"));
            text.replace("3.5.1.1.1|2|3", &format!("3.5.1.1.1|2|{status}")).replace("|4x|40", &format!("|4x|{errors:02x}"))
        };

        let plan = MemoryResponder::parse(PRINTER).read(Via::SnmpV2c, None).0.plan;
        let later = changed(PRINTER);
        // If a device is down but reports that it is idle, only the next full read notices.
        prop_assume!(device != 5 || status != 3);

        let (second, _) = MemoryResponder::parse(&later).read(Via::SnmpV2c, Some(plan));
        prop_assert_eq!(second.reading, Some(full_read(&later)));

        let (third, _) = MemoryResponder::parse(PRINTER).read(Via::SnmpV2c, Some(second.plan));
        prop_assert_eq!(third.reading, Some(full_read(PRINTER)));
    }

    #[test]
    fn device_read_neither_panics_nor_loops_on_arbitrary_snmp_responses(
        answers in prop::collection::vec(any_answer(), 1..40),
        echo in any::<bool>(),
        via in prop::sample::select(vec![Via::SnmpV1, Via::SnmpV2c, Via::SnmpV3]),
    ) {
        let mut plan = None;
        for _ in 0..3 {
            let mut read = DeviceRead::new(via, plan.take());
            let mut requests = 0;
            while let Some(request) = read.poll_request() {
                let mut answer = answers[requests % answers.len()].clone();
                if echo && let Ok(response) = &mut answer {
                    let (SnmpRequest::Get(oids) | SnmpRequest::GetNext(oids) | SnmpRequest::GetBulk { oids, .. }) = request;
                    for (varbind, oid) in response.varbinds.iter_mut().zip(oids.iter().cycle()) {
                        varbind.oid = oid.child(&[u32::try_from(requests).unwrap()]);
                    }
                }
                read.handle(answer);
                requests += 1;
                prop_assert!(requests <= MAX_REQUESTS);
            }

            let finished = read.finish();
            prop_assert!(finished.reading.iter().all(|reading| reading.supplies.len() < 5_000));
            plan = Some(finished.plan);
        }
    }
}
