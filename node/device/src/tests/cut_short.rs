//! Property tests of reads that are cut short: wherever the answers stop, and for however long, the reading either
//! equals the clean one or is marked incomplete. A device that only ignores one object is still read.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quire_proto::oid::Oid;
use quire_proto::reading::{Counters, Reading, Via};
use quire_snmp::{SnmpRequest, SnmpResponse};

use super::faults::{PRINTER, SECOND, eight_supplies, with_alerts};
use super::recordings::files;
use crate::responder::{MemoryResponder, ResponderQuirk};
use crate::script::ProfileRegistry;
use crate::{InterruptionHistory, ReadInterruption, ReadOutcome, ReadPlan, probe_oids};

const BROTHER_COUNTERS: &str = "1.3.6.1.4.1.2435.2.3.9.4.2.1.5.5.10.0";
const BROTHER_SUPPLIES: &str = "1.3.6.1.4.1.2435.2.3.9.4.2.1.5.5.8.0";
/// Lengths of an outage, in requests. An outage of two also loses the retry of a GETBULK or a long GET.
const OUTAGES: [usize; 3] = [1, 2, usize::MAX];

/// The standard test printer with another sysObjectID and more objects. `E.` stands for the enterprises prefix.
fn vendor_printer(object_id: &str, objects: &str) -> String {
    format!("{}{}", PRINTER.replace("99999.1", object_id), objects.replace("E.", "1.3.6.1.4.1."))
}

/// A Brother whose profile replaces prtMarkerLifeCount, 1,000, with a total of 986.
fn brother() -> String {
    vendor_printer(
        "2435.2.3.9.1",
        &format!(
            "E.2435.1.0|2|1\n{BROTHER_SUPPLIES}|4x|410104000023f0ff\n{BROTHER_COUNTERS}|4x|000104000003daff\n"
        ),
    )
}

/// Devices whose values come from scripts, from a vendor's instances and tables, and from alerts.
fn made_up_devices() -> Vec<(&'static str, String)> {
    let zebra = vendor_printer(
        "10642.1.1",
        "E.10642.200.17.3.0|4|100 INCHES\nE.10642.200.17.7.0|4|254 CENTIMETERS\n",
    );
    let kyocera = "E.1347.42.2.1.1.1.2.1.1|4|A3\nE.1347.42.2.1.1.1.2.1.2|4|A4\nE.1347.42.2.1.1.1.2.1.3|4|Ledger\n\
        E.1347.42.2.1.1.1.6.1.1|2|30\nE.1347.42.2.1.1.1.6.1.2|2|900\nE.1347.42.2.1.1.1.6.1.3|2|4\n\
        E.1347.43.10.1.1.12.1.1|2|934\n";

    vec![
        ("brother", brother()),
        ("zebra", zebra.replace("1.3.6.1.2.1.43.10.2.1.4.1.1|65|1000\n", "")),
        ("kyocera", vendor_printer("1347.41", kyocera)),
        ("alerts", with_alerts(&eight_supplies(), &[(4, 8, 2, 808), (9, 6, 1, 3)])),
        ("print server", format!("{PRINTER}{SECOND}")),
    ]
}

fn recorded_devices() -> Vec<(String, MemoryResponder)> {
    let paths = quire_test_support::recordings().map(|folder| files(&folder.join("recordings")));
    paths.iter().flatten().map(|path| (path.display().to_string(), MemoryResponder::load(path))).collect()
}

/// Runs a read that loses `length` responses after the first `answered`. Also returns the number of its requests.
fn read_with_outage(
    device: &MemoryResponder,
    via: Via,
    plan: &ReadPlan,
    answered: usize,
    length: usize,
) -> (ReadOutcome, usize) {
    let requests = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&requests);
    let is_lost = move |_: &SnmpRequest, _: &SnmpResponse| {
        counter.fetch_add(1, Ordering::Relaxed).checked_sub(answered).is_some_and(|lost| lost < length)
    };

    let outcome = device.read_losing(via, Some(plan.clone()), is_lost).0;
    (outcome, requests.load(Ordering::Relaxed))
}

/// Cuts one read short at every point, and returns the clean outcome. A plan that was learnt despite an outage must
/// give the clean reading in the next read.
fn check_read(name: &str, device: &MemoryResponder, via: Via, plan: &ReadPlan) -> ReadOutcome {
    let (clean, requests) = read_with_outage(device, via, plan, 0, 0);
    assert!(clean.complete, "{name}");

    for (answered, length) in (0..requests).flat_map(|answered| OUTAGES.map(|length| (answered, length))) {
        let context = format!("{name}, {via:?}: {length} lost after {answered} answers");
        let (outcome, _) = read_with_outage(device, via, plan, answered, length);
        if outcome.complete {
            assert_eq!((&outcome.reading, outcome.profile_failed), (&clean.reading, false), "{context}");
            assert!(length < usize::MAX, "{context}");
            assert_eq!(device.read(via, Some(outcome.plan)).0.reading, clean.reading, "after {context}");
        }
    }

    clean
}

fn first_plan(registry: &ProfileRegistry, device: &MemoryResponder) -> ReadPlan {
    registry.first_read_plan(&device.answer(&SnmpRequest::Get(probe_oids())).varbinds)
}

/// Checks a first read and the six that follow it on a node, which include a check of the alerts and a thorough read.
fn check_repeated_reads(name: &str, device: &MemoryResponder, via: Via) {
    let mut plan = ReadPlan::from_probe(&device.answer(&SnmpRequest::Get(probe_oids())).varbinds);
    let mut first = None;
    for _ in 0..7 {
        // A later full read is like the first, so it is not cut short again.
        let needs_check = first.is_none() || !plan.is_expired();
        let clean =
            if needs_check { check_read(name, device, via, &plan) } else { device.read(via, Some(plan)).0 };
        assert_eq!(first.get_or_insert_with(|| clean.reading.clone()), &clean.reading, "{name}");
        plan = clean.plan;
    }
}

#[test]
fn snmp_outage_on_a_synthetic_device_gives_a_correct_or_incomplete_reading() {
    for (name, text) in made_up_devices() {
        let mut device = MemoryResponder::parse(&text);
        check_repeated_reads(name, &device, Via::SnmpV2c);
        device.quirk = ResponderQuirk::V1;
        check_repeated_reads(name, &device, Via::SnmpV1);
    }
}

#[test]
fn outage_on_a_recorded_device_gives_a_correct_or_incomplete_reading() {
    for (name, device) in recorded_devices() {
        check_repeated_reads(&name, &device, Via::SnmpV2c);
    }
}

#[test]
fn interrupted_snmp_read_does_not_corrupt_later_reads_through_the_model_hint() {
    for (name, text) in made_up_devices() {
        let device = MemoryResponder::parse(&text);
        let (clean, requests) = read_with_outage(&device, Via::SnmpV2c, &ReadPlan::default(), 0, 0);

        for (answered, length) in (0..requests).flat_map(|answered| OUTAGES.map(|length| (answered, length)))
        {
            let registry = ProfileRegistry::built_in();
            // The outage hits a read that creates the hint, and then one that uses it.
            for length in [length, 0, length, 0] {
                let plan = first_plan(&registry, &device);
                let (outcome, _) = read_with_outage(&device, Via::SnmpV2c, &plan, answered, length);
                let is_right = if outcome.complete { outcome.reading == clean.reading } else { length > 0 };
                assert!(is_right, "{name}: {length} lost after {answered} answers");
            }
        }
    }
}

#[test]
fn lost_profile_script_request_never_falls_back_to_the_standard_mib_page_total() {
    let device = MemoryResponder::parse(&brother());
    let plan = ReadPlan::default();
    let (_, requests) = read_with_outage(&device, Via::SnmpV2c, &plan, 0, 0);

    let (cut_short, _) = read_with_outage(&device, Via::SnmpV2c, &plan, requests - 1, usize::MAX);
    assert!(!cut_short.complete);

    let (healed, _) = read_with_outage(&device, Via::SnmpV2c, &plan, requests - 1, 1);
    assert_eq!((healed.complete, healed.reading.unwrap().counters.total), (true, Some(986)));
}

/// The readings of a node's first reads of a device that ignores every request that names `object`. With `hangs`, it
/// also ignores those whose response would contain the object.
fn read_ignoring(text: &str, via: Via, object: &str, hangs: bool) -> Vec<Reading> {
    let mut device = MemoryResponder::parse(text);
    let mut plan = first_plan(&ProfileRegistry::built_in(), &device);
    device.quirk = if via == Via::SnmpV1 { ResponderQuirk::V1 } else { ResponderQuirk::Good };
    let object: Oid = object.parse().unwrap();

    let mut silences = 0;
    let read = |round| {
        let ignored = object.clone();
        let is_lost = move |request: &SnmpRequest, response: &SnmpResponse| {
            let (SnmpRequest::Get(oids) | SnmpRequest::GetNext(oids) | SnmpRequest::GetBulk { oids, .. }) =
                request;
            oids.contains(&ignored) || hangs && response.varbinds.iter().any(|varbind| varbind.oid == ignored)
        };
        let outcome = device.read_losing(via, Some(plan.clone()), is_lost).0;

        // A repeated read may be the first to name the object, and then gets no reading. A node retries a minute
        // later.
        if round > 0 && outcome.reading.is_none() && silences == 0 {
            plan = plan.clone().after_silence();
            silences = 1;
            return None;
        }

        assert!(outcome.complete, "read {round} without {object}, {via:?}, hangs: {hangs}");
        plan = outcome.plan;
        Some(*outcome.reading.unwrap())
    };
    (0..6).filter_map(read).collect()
}

#[test]
fn device_that_ignores_one_oid_still_gives_its_other_counters() {
    // Probed objects are skipped: a device that ignores the probe is never discovered.
    let probed = probe_oids();
    for (name, text) in made_up_devices().into_iter().take(3) {
        // All devices have the same standard objects, so those are tried only on the Brother.
        let lines = text.lines().filter(|line| name == "brother" || line.starts_with("1.3.6.1.4."));
        let objects = lines.filter_map(|line| line.split('|').next());
        for object in objects.filter(|object| !probed.contains(&object.parse().unwrap())) {
            let rest: Vec<&str> =
                text.lines().filter(|line| !line.starts_with(&format!("{object}|"))).collect();
            let counters = [text.clone(), rest.join("\n")].map(|text| {
                MemoryResponder::parse(&text).read(Via::SnmpV2c, None).0.reading.unwrap().counters
            });

            for (via, hangs) in [(Via::SnmpV2c, false), (Via::SnmpV2c, true), (Via::SnmpV1, true)] {
                for reading in read_ignoring(&text, via, object, hangs) {
                    // A walk may get the object without naming it.
                    let mut acceptable = counters[usize::from(hangs)..].to_vec();
                    // No walk gets past a column's first cell, so the sum of that column is left out.
                    if object.ends_with("1347.42.2.1.1.1.6.1.1") {
                        acceptable.push(Counters { large: None, large_mono: None, ..counters[1].clone() });
                    }
                    assert!(
                        acceptable.contains(&reading.counters),
                        "{name} without {object}, {via:?}: {reading:?}"
                    );
                }
            }
        }
    }
}

#[test]
fn profile_script_gets_the_remaining_oids_when_the_agent_ignores_one() {
    for reading in read_ignoring(&brother(), Via::SnmpV2c, BROTHER_SUPPLIES, false) {
        assert_eq!((reading.counters.total, reading.supplies.len()), (Some(986), 1));
    }
}

#[test]
fn oid_that_the_agent_ignored_once_is_requested_again_by_the_next_read() {
    let device = MemoryResponder::parse(&brother());
    let block = BROTHER_COUNTERS.parse().unwrap();
    let is_lost = move |_: &SnmpRequest, response: &SnmpResponse| {
        response.varbinds.iter().any(|varbind| varbind.oid == block)
    };

    let (first, _) = device.read_losing(Via::SnmpV2c, None, is_lost);
    assert!(first.complete && first.profile_failed, "the usual meter gets no substitute");

    let (second, _) = device.read(Via::SnmpV2c, Some(first.plan));
    assert_eq!((second.reading.unwrap().counters.total, second.profile_failed), (Some(986), false));
}

#[test]
fn agent_that_stalls_on_its_alert_table_is_read_without_alerts() {
    let device = MemoryResponder::parse(&with_alerts(&brother(), &[(1, 13, 1, 8)]));
    let read = |plan| {
        let mut is_stalled = false;
        let is_lost = move |request: &SnmpRequest, _: &SnmpResponse| {
            is_stalled |= super::faults::asks_alerts(request);
            is_stalled
        };
        device.read_losing(Via::SnmpV2c, Some(plan), is_lost).0
    };

    let mut history = InterruptionHistory::default();
    for _ in 0..2 {
        let outcome = read(history.adjust(ReadPlan::default()));
        assert_eq!((outcome.complete, outcome.interruption), (false, Some(ReadInterruption::Alerts)));
        history.record(&outcome);
    }

    let outcome = read(history.adjust(ReadPlan::default()));
    history.record(&outcome);
    assert_eq!(history, InterruptionHistory::default());
    assert_eq!((outcome.complete, outcome.reading.unwrap().counters.total), (true, Some(986)));
    assert!(outcome.plan.skips_alerts() && read(outcome.plan).complete);
}

#[test]
fn plain_snmp_timeouts_do_not_make_read_retries_skip_alerts_or_profiles() {
    let device = MemoryResponder::parse(&brother());
    let plan = ReadPlan::default();
    let mut history = InterruptionHistory::default();

    let (_, requests) = read_with_outage(&device, Via::SnmpV2c, &plan, 0, 0);
    for answered in 0..requests {
        history.record(&read_with_outage(&device, Via::SnmpV2c, &plan, answered, usize::MAX).0);
    }

    assert!(history.attempts() > 1 && !history.omits_alerts() && !history.skips_stalled_profiles());
}
