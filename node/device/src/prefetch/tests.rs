//! Tests that a hint saves requests, and never changes a reading.

use quire_proto::reading::{Reading, Via};
use quire_snmp::{SnmpRequest, SnmpResponse};

use crate::responder::{MemoryResponder, ResponderQuirk};
use crate::script::ProfileRegistry;
use crate::tests::recordings;
use crate::{DeviceRead, RequestMiss, probe_oids};

const MONO: &str = "1.3.6.1.4.1.11.2.3.9.4.2.1.4.1.2.6.0|2|700\n";
const FAXES: &str = "1.3.6.1.4.1.11.2.3.9.4.2.1.3.7.1.32.0|2|12\n";
const FIRMWARE: &str = "1.3.6.1.4.1.11.2.3.9.4.2.1.1.3.6.0|4|2309035\n";

/// An HP with four supplies that do not name their colours, and this many lines on its panel.
fn printer(lines: u32, more: &str) -> MemoryResponder {
    printer_without_firmware(lines, &format!("{FIRMWARE}{more}"))
}

fn printer_without_firmware(lines: u32, more: &str) -> MemoryResponder {
    let mut text = "\
1.3.6.1.2.1.1.1.0|4|HP ETHERNET MULTI-ENVIRONMENT
1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.11.2.3.9.1
1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5
1.3.6.1.2.1.25.3.2.1.3.1|4|HP Color LaserJet M553
1.3.6.1.2.1.43.5.1.1.17.1|4|CNB7K2041X
1.3.6.1.2.1.43.10.2.1.4.1.1|65|1000
"
    .to_owned();
    for (n, color) in (1..).zip(["black", "cyan", "magenta", "yellow"]) {
        for (column, value) in [(3, n), (4, 3), (5, 3), (7, 19), (8, 100), (9, 20 * n)] {
            text += &format!("1.3.6.1.2.1.43.11.1.1.{column}.1.{n}|2|{value}\n");
        }
        text +=
            &format!("1.3.6.1.2.1.43.11.1.1.6.1.{n}|4|CF36{n}X\n1.3.6.1.2.1.43.12.1.1.4.1.{n}|4|{color}\n");
    }

    text.extend((1..=lines).map(|n| format!("1.3.6.1.2.1.43.16.5.1.2.1.{n}|4|Line {n}\n")));
    MemoryResponder::parse(&(text + more))
}

/// The reading, if the read was complete, and the number of requests.
fn read_with(
    registry: &ProfileRegistry,
    mut answer: impl FnMut(&SnmpRequest) -> Result<SnmpResponse, RequestMiss>,
) -> (Option<Box<Reading>>, usize) {
    let probe = answer(&SnmpRequest::Get(probe_oids())).unwrap().varbinds;
    let mut read = DeviceRead::new(Via::SnmpV2c, Some(registry.first_read_plan(&probe)));

    let mut requests = 0;
    while let Some(request) = read.poll_request() {
        requests += 1;
        read.handle(answer(&request));
    }

    let outcome = read.finish();
    (outcome.reading.filter(|_| outcome.complete), requests)
}

fn read(registry: &ProfileRegistry, device: &MemoryResponder) -> (Option<Box<Reading>>, usize) {
    read_with(registry, |request| Ok(device.answer(request)))
}

fn read_without_hint(device: &MemoryResponder) -> (Option<Box<Reading>>, usize) {
    read(&ProfileRegistry::built_in(), device)
}

/// A registry that has both generations of the hint.
fn trained_on(device: &MemoryResponder) -> ProfileRegistry {
    let registry = ProfileRegistry::built_in();
    read(&registry, device);
    read(&registry, device);
    registry
}

#[test]
fn prefetch_reads_later_devices_of_a_model_in_fewer_requests_and_bytes() {
    let device = printer(4, MONO);
    let registry = ProfileRegistry::built_in();
    let probe = device.answer(&SnmpRequest::Get(probe_oids())).varbinds;
    let reads = [(); 3].map(|()| device.read(Via::SnmpV2c, Some(registry.first_read_plan(&probe))));

    assert_eq!(reads.each_ref().map(|(_, cost)| cost.packets), [10, 3, 3]);
    let bytes = reads.each_ref().map(|(_, cost)| cost.bytes);
    assert!(bytes[2] < bytes[1] && bytes[2] * 3 < bytes[0] * 2, "{bytes:?}");
    assert_eq!(reads[0].0.reading.as_ref().unwrap().counters.mono, Some(700));
    assert!(reads.iter().all(|(outcome, _)| outcome.complete && outcome.reading == reads[0].0.reading));
}

#[test]
fn device_that_differs_from_its_models_prefetch_hint_gives_its_own_reading() {
    let alert = "1.3.6.1.2.1.43.18.1.1.2.1.9|2|3\n1.3.6.1.2.1.43.18.1.1.7.1.9|2|8\n";
    let both = format!("{MONO}{FAXES}");
    let variants =
        [printer(2, MONO), printer(2, ""), printer(5, &both), printer(0, FAXES), printer(2, alert)];
    for (first, second) in
        variants.iter().flat_map(|first| variants.iter().map(move |second| (first, second)))
    {
        assert_eq!(read(&trained_on(first), second).0, read_without_hint(second).0);
    }

    let with_fax = read(&trained_on(&variants[0]), &variants[2]).0.unwrap();
    assert_eq!(with_fax.counters.faxes, Some(12));
}

#[test]
fn prefetch_still_reads_oids_that_only_an_snmp_get_returns() {
    let walked = printer(1, "");
    let registry = ProfileRegistry::built_in();
    let both = format!("{MONO}{FAXES}");

    for (objects, faxes) in [(MONO, None), (&both, Some(12)), (MONO, None), (&both, Some(12))] {
        let whole = printer(1, objects);
        let by_kind = |request: &SnmpRequest| {
            Ok(if matches!(request, SnmpRequest::Get(_)) { &whole } else { &walked }.answer(request))
        };
        let counters = read_with(&registry, by_kind).0.unwrap().counters;
        assert_eq!((counters.mono, counters.faxes), (Some(700), faxes));
    }
}

#[test]
fn prefetch_still_reads_a_private_subtree_that_getbulk_skips() {
    let walked = printer_without_firmware(4, "");
    let whole = printer(4, MONO);
    let registry = ProfileRegistry::built_in();
    let by_kind = |request: &SnmpRequest| {
        Ok(if matches!(request, SnmpRequest::Get(_)) { &whole } else { &walked }.answer(request))
    };

    for _ in 0..4 {
        assert_eq!(read_with(&registry, by_kind).0.unwrap().counters.mono, Some(700));
    }
}

#[test]
fn model_that_ignores_or_refuses_the_prefetch_request_is_read_without_it() {
    let device = printer(4, MONO);
    let (expected, usual) = read_without_hint(&device);
    let registry = trained_on(&device);

    let mut usual_requests = Vec::new();
    read_with(&ProfileRegistry::built_in(), |request| {
        usual_requests.push(request.clone());
        Ok(device.answer(request))
    });

    let ignores_hinted = |request: &SnmpRequest| {
        if usual_requests.contains(request) { Ok(device.answer(request)) } else { Err(RequestMiss::Silent) }
    };
    for wasted in [1, 1, 1, 0] {
        assert_eq!(read_with(&registry, ignores_hinted), (expected.clone(), usual + wasted));
    }

    for quirk in [ResponderQuirk::Small(30), ResponderQuirk::Small(8), ResponderQuirk::NoBulk] {
        let mut limited = device.clone();
        limited.quirk = quirk;
        assert_eq!(read(&trained_on(&device), &limited).0, expected, "{quirk:?}");
    }
}

#[test]
fn prefetch_hint_never_changes_the_reading_of_a_full_or_halved_snmp_recording() {
    let Some(folder) = quire_test_support::recordings() else { return };
    let mut usual = 0;
    let mut hinted = 0;
    for path in recordings::files(&folder.join("recordings")) {
        let text = String::from_utf8_lossy(&std::fs::read(&path).unwrap()).into_owned();
        let is_kept = |(n, line): &(usize, &str)| n % 2 == 0 || !line.starts_with("1.3.6.1.4.1.");
        let half: Vec<&str> = text.lines().enumerate().filter(is_kept).map(|(_, line)| line).collect();
        let devices = [MemoryResponder::parse(&text), MemoryResponder::parse(&half.join("\n"))];
        let alone = devices.each_ref().map(read_without_hint);

        for order in [[0, 0, 0, 1], [1, 1, 0, 1]] {
            let registry = ProfileRegistry::built_in();
            let reads = order.map(|at| read(&registry, &devices[at]));
            for (at, (reading, _)) in order.iter().zip(&reads) {
                assert_eq!(*reading, alone[*at].0, "{}", path.display());
            }
            if order[0] == 0 {
                usual += reads[0].1;
                hinted += reads[2].1;
            }
        }
    }

    assert!(hinted * 4 < usual * 3, "{hinted} requests instead of {usual}");
}
