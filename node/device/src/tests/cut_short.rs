//! Property tests of reads that are cut short: wherever the answers stop, and for however long, the reading equals
//! the clean one or is incomplete. A device that only ignores an object is read all the same.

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
/// Lengths of an outage, in requests. Two outlast the second chance of a GETBULK or a long GET.
const OUTAGES: [usize; 3] = [1, 2, usize::MAX];

fn of_make(object_id: &str, objects: &str) -> String {
    format!("{}{}", PRINTER.replace("99999.1", object_id), objects.replace("E.", "1.3.6.1.4.1."))
}

/// Its script replaces prtMarkerLifeCount, 1,000, with a total of 986.
fn brother() -> String {
    of_make(
        "2435.2.3.9.1",
        &format!(
            "E.2435.1.0|2|1\n{BROTHER_SUPPLIES}|4x|410104000023f0ff\n{BROTHER_COUNTERS}|4x|000104000003daff\n"
        ),
    )
}

/// Devices whose values come from scripts, from a vendor's instances and tables, and from alerts.
fn made_up() -> Vec<(&'static str, String)> {
    let zebra =
        of_make("10642.1.1", "E.10642.200.17.3.0|4|100 INCHES\nE.10642.200.17.7.0|4|254 CENTIMETERS\n");
    let kyocera = "E.1347.42.2.1.1.1.2.1.1|4|A3\nE.1347.42.2.1.1.1.2.1.2|4|A4\nE.1347.42.2.1.1.1.2.1.3|4|Ledger\n\
        E.1347.42.2.1.1.1.6.1.1|2|30\nE.1347.42.2.1.1.1.6.1.2|2|900\nE.1347.42.2.1.1.1.6.1.3|2|4\n\
        E.1347.43.10.1.1.12.1.1|2|934\n";
    vec![
        ("brother", brother()),
        ("zebra", zebra.replace("1.3.6.1.2.1.43.10.2.1.4.1.1|65|1000\n", "")),
        ("kyocera", of_make("1347.41", kyocera)),
        ("alerts", with_alerts(&eight_supplies(), &[(4, 8, 2, 808), (9, 6, 1, 3)])),
        ("print server", format!("{PRINTER}{SECOND}")),
    ]
}

fn recorded() -> Vec<(String, MemoryResponder)> {
    let paths = quire_test_support::recordings().map(|folder| files(&folder.join("recordings")));
    paths.iter().flatten().map(|path| (path.display().to_string(), MemoryResponder::load(path))).collect()
}

/// A read that loses `length` responses after the first `answered`, and the number of its requests.
fn read_with_outage(
    device: &MemoryResponder,
    (via, plan): (Via, &ReadPlan),
    answered: usize,
    length: usize,
) -> (ReadOutcome, usize) {
    let requests = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&requests);
    let is_lost = move |_: &SnmpRequest, _: &SnmpResponse| {
        counted.fetch_add(1, Ordering::Relaxed).checked_sub(answered).is_some_and(|lost| lost < length)
    };
    let outcome = device.read_losing(via, Some(plan.clone()), is_lost).0;
    (outcome, requests.load(Ordering::Relaxed))
}

/// Cuts one read short at every point, and returns the clean outcome. A plan that is learnt in spite of an outage
/// must serve the next read as well as the clean one.
fn check_read(name: &str, device: &MemoryResponder, via: Via, plan: &ReadPlan) -> ReadOutcome {
    let (clean, requests) = read_with_outage(device, (via, plan), 0, 0);
    assert!(clean.complete, "{name}");
    for (answered, length) in (0..requests).flat_map(|answered| OUTAGES.map(|length| (answered, length))) {
        let place = format!("{name}, {via:?}: {length} lost after {answered} answers");
        let (outcome, _) = read_with_outage(device, (via, plan), answered, length);
        if outcome.complete {
            assert_eq!((&outcome.reading, outcome.profile_failed), (&clean.reading, false), "{place}");
            assert!(length < usize::MAX, "{place}");
            assert_eq!(device.read(via, Some(outcome.plan)).0.reading, clean.reading, "after {place}");
        }
    }
    clean
}

fn first_plan(scripts: &ProfileRegistry, device: &MemoryResponder) -> ReadPlan {
    scripts.first_read_plan(&device.answer(&SnmpRequest::Get(probe_oids())).varbinds)
}

/// Checks a first read and the six that follow it on a node, which include a check of the alerts and a thorough read.
fn check_repeated_reads(name: &str, device: &MemoryResponder, via: Via) {
    let mut plan = ReadPlan::from_probe(&device.answer(&SnmpRequest::Get(probe_oids())).varbinds);
    let mut first = None;
    for _ in 0..7 {
        // Later full reads are like the first.
        let is_new = first.is_none() || !plan.is_expired();
        let clean =
            if is_new { check_read(name, device, via, &plan) } else { device.read(via, Some(plan)).0 };
        assert_eq!(first.get_or_insert_with(|| clean.reading.clone()), &clean.reading, "{name}");
        plan = clean.plan;
    }
}

#[test]
fn a_made_up_device_that_stops_answering_is_read_right_or_incompletely() {
    for (name, text) in made_up() {
        let mut device = MemoryResponder::parse(&text);
        check_repeated_reads(name, &device, Via::SnmpV2c);
        device.quirk = ResponderQuirk::V1;
        check_repeated_reads(name, &device, Via::SnmpV1);
    }
}

#[test]
fn a_recorded_device_that_stops_answering_is_read_right_or_incompletely() {
    for (name, device) in recorded() {
        check_repeated_reads(&name, &device, Via::SnmpV2c);
    }
}

#[test]
fn a_read_that_is_cut_short_spoils_no_hint_for_its_model() {
    for (name, text) in made_up() {
        let device = MemoryResponder::parse(&text);
        let (clean, requests) = read_with_outage(&device, (Via::SnmpV2c, &ReadPlan::default()), 0, 0);
        for (answered, length) in (0..requests).flat_map(|answered| OUTAGES.map(|length| (answered, length)))
        {
            let scripts = ProfileRegistry::built_in();
            // The outage meets a read that makes the hint, and one that uses it.
            for length in [length, 0, length, 0] {
                let plan = first_plan(&scripts, &device);
                let (outcome, _) = read_with_outage(&device, (Via::SnmpV2c, &plan), answered, length);
                let is_right = if outcome.complete { outcome.reading == clean.reading } else { length > 0 };
                assert!(is_right, "{name}: {length} lost after {answered} answers");
            }
        }
    }
}

#[test]
fn a_script_whose_request_is_lost_has_no_stand_in() {
    let device = MemoryResponder::parse(&brother());
    let start = (Via::SnmpV2c, &ReadPlan::default());
    let (_, requests) = read_with_outage(&device, start, 0, 0);
    assert!(!read_with_outage(&device, start, requests - 1, usize::MAX).0.complete);
    let (healed, _) = read_with_outage(&device, start, requests - 1, 1);
    assert_eq!((healed.complete, healed.reading.unwrap().counters.total), (true, Some(986)));
}

/// The readings of a node's first reads of a device that is silent to the requests that name an object. If it
/// `hangs`, it is also silent to those whose response would hold the object.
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
        // The request of a repeated read may be the first to name the object. A node then tries again in a minute.
        if round > 0 && outcome.reading.is_none() && silences == 0 {
            (plan, silences) = (plan.clone().after_silence(), 1);
            return None;
        }
        assert!(outcome.complete, "read {round} without {object}, {via:?}, hangs: {hangs}");
        plan = outcome.plan;
        Some(*outcome.reading.unwrap())
    };
    (0..6).filter_map(read).collect()
}

#[test]
fn a_device_that_ignores_one_object_is_read_without_it() {
    // A device that ignores the probe is not found.
    let probed = probe_oids();
    for (name, text) in made_up().into_iter().take(3) {
        // The standard objects are the same in all.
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
                    let mut right = counters[usize::from(hangs)..].to_vec();
                    // No walk gets past a column's first cell, so the sum of that column is left out.
                    if object.ends_with("1347.42.2.1.1.1.6.1.1") {
                        right.push(Counters { large: None, large_mono: None, ..counters[1].clone() });
                    }
                    assert!(
                        right.contains(&reading.counters),
                        "{name} without {object}, {via:?}: {reading:?}"
                    );
                }
            }
        }
    }
}

#[test]
fn a_script_gets_the_objects_beside_an_ignored_one() {
    for reading in read_ignoring(&brother(), Via::SnmpV2c, BROTHER_SUPPLIES, false) {
        assert_eq!((reading.counters.total, reading.supplies.len()), (Some(986), 1));
    }
}

#[test]
fn an_object_that_was_ignored_once_is_asked_for_by_the_next_read() {
    let (device, block) = (MemoryResponder::parse(&brother()), BROTHER_COUNTERS.parse().unwrap());
    let is_lost =
        move |_: &SnmpRequest, response: &SnmpResponse| response.varbinds.iter().any(|it| it.oid == block);
    let (first, _) = device.read_losing(Via::SnmpV2c, None, is_lost);
    assert!(first.complete && first.profile_failed, "the usual meter gets no substitute");
    let (second, _) = device.read(Via::SnmpV2c, Some(first.plan));
    assert_eq!((second.reading.unwrap().counters.total, second.profile_failed), (Some(986), false));
}

#[test]
fn an_agent_that_stalls_in_its_alerts_loses_only_them() {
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
fn plain_silence_makes_no_later_attempt_leave_anything_out() {
    let (device, mut history) = (MemoryResponder::parse(&brother()), InterruptionHistory::default());
    let start = (Via::SnmpV2c, &ReadPlan::default());
    for answered in 0..read_with_outage(&device, start, 0, 0).1 {
        history.record(&read_with_outage(&device, start, answered, usize::MAX).0);
    }
    assert!(history.attempts() > 1 && !history.omits_alerts() && !history.skips_stalled_profiles());
}
