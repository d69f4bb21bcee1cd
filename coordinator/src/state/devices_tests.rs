//! Tests of device identity in the state machine: independence of order, undoing decisions, and overrides.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use quire_proto::convert;
use quire_proto::reading::{Counters, Facts, Reading, Supply, SupplyKind, SupplyState};
use quire_proto::store::decide_identity::What as Decide;
use quire_proto::store::observation::What;
use quire_proto::store::{
    DecideIdentity, DecisionRow, EventRow, FaceRow, Merge, Observation, PutSettings, ReviewRow, SetDevice,
    Split, Typed,
};

use super::tests::{StateFixture, UNIT};
use super::*;

mod addresses;
mod controllers;
mod displaced;
mod epson;
mod events;
mod exposure;
mod merged_meters;
mod merged_months;
mod other_serials;
mod requests;
mod serial_suffix;
mod shared_evidence;
mod two_readers;
mod unchanged;
mod uuids;
mod vendor_change;

/// One reading of a device. The numbers select its serial number, MAC address and SNMP engine ID.
#[derive(Clone, Debug)]
struct TestSighting {
    serial: Option<u8>,
    mac: Option<u8>,
    engine: Option<u8>,
    host: u8,
    total: Option<u64>,
    at_ms: u64,
}

fn reading(sighting: &TestSighting) -> Reading {
    Reading {
        facts: Facts {
            vendor: Some("HP".into()),
            model: Some("LaserJet".into()),
            serial: sighting.serial.map(|n| format!("CNB100{n}")),
            mac: sighting.mac.and_then(|n| format!("00:20:6b:00:00:{n:02x}").parse().ok()),
            engine_id: sighting.engine.map(|n| vec![0x80, 0, 0, 9, 4, b'p', b'r', b'n', b't', n]),
            ..Facts::default()
        }
        .into(),
        counters: Counters { total: sighting.total, ..Counters::default() },
        ..Reading::default()
    }
}

/// The observation of a sighting. Its epoch is outdated, so it counts as late and is ordered by its own time.
fn observation(seq: u64, sighting: &TestSighting) -> Observation {
    Observation {
        seq,
        unit: UNIT.into(),
        epoch: 1,
        address: format!("10.0.0.{}:161", sighting.host),
        at_ms: sighting.at_ms,
        what: Some(What::Reading(convert::encode(&reading(sighting)))),
        ..Observation::default()
    }
}

/// The state after these sightings, each in a log entry of its own.
fn state_after(sightings: &[TestSighting]) -> StateFixture {
    let mut state = StateFixture::new();
    for (seq, sighting) in (1..).zip(sightings) {
        submit(&mut state, &[observation(seq, sighting)]);
    }
    state
}

/// The leader's time at every submission: after all sightings, and before the history would thin them out.
const NOW: u64 = 1_000_000 + 47 * HOUR;

/// Applies observations as a record of node 2, which does not own the unit.
fn submit(state: &mut StateFixture, observations: &[Observation]) {
    let observations = observations.iter().map(|o| prost::Message::encode_to_vec(o).into()).collect();
    let answer = state.apply_at(NOW, Kind::Record(quire_proto::store::Record { node: 2, observations }));
    assert!(matches!(answer, Answer::RecordedThrough(_)), "{answer:?}");
}

/// A device without its id, which depends on the order of the readings.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct AnonymousDevice {
    faces: Vec<String>,
    address: String,
    metered_at_ms: u64,
    reading: Vec<u8>,
}

fn devices_without_ids(state: &StateFixture) -> BTreeSet<AnonymousDevice> {
    let devices = state.devices().into_iter().map(|row| {
        let mut faces = row.faces;
        faces.sort();
        AnonymousDevice {
            faces,
            address: row.address,
            metered_at_ms: row.metered_at_ms,
            reading: row.reading.to_vec(),
        }
    });
    devices.collect()
}

/// Everything about identity that an operator can see, ids included.
#[derive(Debug, PartialEq)]
struct IdentityState {
    devices: Vec<DeviceRow>,
    /// The key of each face, and the id of its device.
    face_owners: Vec<(String, String)>,
    review: Vec<ReviewRow>,
    unit: UnitRow,
    evidence: Vec<crate::store::tables::RawRow>,
}

fn identity_state(state: &StateFixture) -> IdentityState {
    let faces: Vec<FaceRow> = state.tables.all(Table::Faces, &[]).unwrap();
    let face_owners = faces.into_iter().map(|face| (face.key, face.device)).collect();
    let evidence =
        crate::store::tables::TableRead::range(&state.tables, Table::Evidence, &[], 10_000).unwrap();

    // A review case that reopens gets a new start time.
    let mut review: Vec<ReviewRow> = state.tables.all(Table::Review, &[]).unwrap();
    review.iter_mut().for_each(|case| case.since_ms = 0);

    // A device that an undo restores starts without fast-path state and without a reading for the day.
    let normalize = |row: DeviceRow| DeviceRow { face_ms: 0, standing: None, ..row };
    let devices = state.devices().into_iter().map(normalize).collect();

    IdentityState { devices, face_owners, review, unit: state.unit(), evidence }
}

fn decide(what: Decide) -> Kind {
    Kind::DecideIdentity(DecideIdentity { by: "operator".into(), what: Some(what) })
}

fn any_sighting() -> impl Strategy<Value = TestSighting> {
    let key = |count: u8| proptest::option::weighted(0.8, 0..count);
    let total = proptest::option::of(prop_oneof![0u64..50, 10_000u64..10_050]);

    (key(3), key(4), key(2), 0u8..4, total, 0u64..3)
        .prop_filter("something strong", |sighting| {
            sighting.0.is_some() || sighting.1.is_some() || sighting.2.is_some()
        })
        .prop_map(|(serial, mac, engine, host, total, at_ms)| TestSighting {
            serial,
            mac,
            engine,
            host,
            total,
            at_ms,
        })
}

/// Sightings some minutes or hours apart, no two at one time.
fn history() -> impl Strategy<Value = Vec<TestSighting>> {
    proptest::collection::vec((any_sighting(), 1u64..200), 1..14).prop_map(|steps| {
        let mut at_ms = 1_000_000;
        let with_time = |(sighting, minutes): (TestSighting, u64)| {
            at_ms += minutes * 60_000;
            TestSighting { at_ms, ..sighting }
        };
        steps.into_iter().map(with_time).collect()
    })
}

crate::slow_tests::slow_proptest! {
    cases = 400;

    #[test]
    fn any_order_of_readings_gives_the_same_devices_at_the_same_addresses(
        (sightings, shuffled) in history().prop_flat_map(|sightings| {
            (Just(sightings.clone()), Just(sightings).prop_shuffle())
        }),
    ) {
        let in_order = state_after(&sightings);
        let reordered = state_after(&shuffled);

        prop_assert_eq!(devices_without_ids(&in_order), devices_without_ids(&reordered));

        let ids: BTreeSet<String> = reordered.devices().into_iter().map(|row| row.id).collect();
        prop_assert_eq!(ids.len(), reordered.devices().len());
        prop_assert_eq!(rows::meta(&reordered.tables).unwrap().devices, ids.len() as u64);
        let in_unit = reordered.devices().iter().filter(|row| !row.unit.is_empty()).count();
        prop_assert_eq!(reordered.unit().devices as usize, in_unit);
    }

    #[test]
    fn undoing_a_merge_or_split_restores_the_identity_state(
        sightings in history(), first in any::<u8>(), second in any::<u8>(),
    ) {
        let mut state = state_after(&sightings);
        let before = identity_state(&state);
        let devices = state.devices();
        let pick = |n: u8| &devices[usize::from(n) % devices.len()];
        let one = pick(first);
        let other = pick(second);
        let what = if one.id == other.id {
            let evidence = one.evidence.get(usize::from(second) % one.evidence.len()).cloned();
            Decide::Split(Split { device: one.id.clone(), evidence: evidence.into_iter().collect() })
        } else {
            Decide::Merge(Merge { into: one.id.clone(), from: other.id.clone() })
        };
        let is_merge = matches!(what, Decide::Merge(_));

        match state.apply(decide(what)) {
            Answer::Changes(_) => {
                let count = state.devices().len();
                prop_assert_eq!(count, if is_merge { devices.len() - 1 } else { devices.len() + 1 });
                let undo = state.index;
                state.apply_ok(decide(Decide::Undo(undo)));
            }
            Answer::Rejected(why) => prop_assert!(!is_merge, "{}", why),
            other => prop_assert!(false, "{other:?}"),
        }

        prop_assert_eq!(identity_state(&state), before);
    }

    #[test]
    fn replayed_observations_change_neither_device_identities_nor_the_outbox(sightings in history(), again in 0usize..14) {
        let mut state = state_after(&sightings);
        let before = identity_state(&state);
        let outbox = state.outbox();

        let from = again.min(sightings.len() - 1);
        let replay: Vec<Observation> =
            (1..).zip(&sightings).skip(from).map(|(seq, sighting)| observation(seq, sighting)).collect();
        submit(&mut state, &replay);

        prop_assert_eq!(identity_state(&state), before);
        prop_assert_eq!(state.outbox(), outbox);
    }
}

const HOUR: u64 = 3_600_000;

/// A sighting at this hour, without an SNMP engine ID.
fn at(hour: u64, serial: Option<u8>, mac: Option<u8>, host: u8, total: u64) -> TestSighting {
    TestSighting { serial, mac, engine: None, host, total: Some(total), at_ms: 1_000_000 + hour * HOUR }
}

fn events(state: &StateFixture) -> Vec<EventRow> {
    state.tables.all(Table::Events, &[]).unwrap()
}

#[test]
fn device_merge_and_undo_send_the_devices_identities_to_the_web_admin() {
    let mut state = state_after(&[at(1, Some(1), Some(1), 5, 7), at(2, Some(2), Some(2), 6, 9)]);
    let [one, other] = &state.devices()[..] else { panic!("two devices") };
    let one = one.clone();
    let other = other.clone();
    let faces: BTreeMap<String, String> =
        state.readings().into_iter().map(|row| (row.face, row.device)).collect();
    assert_eq!(faces.len(), 2, "every reading names its face");

    let merge = Merge { into: one.id.clone(), from: other.id.clone() };
    state.apply_ok(decide(Decide::Merge(merge)));
    let news: Vec<_> = state.outbox().into_iter().filter_map(|entry| entry.news).collect();
    let [kept, gone] = &news[..] else { panic!("{news:?}") };
    assert_eq!((kept.faces.len(), kept.gone, gone.gone), (2, false, true));
    let merged_away = if kept.device == one.id { &other } else { &one };
    assert_eq!(gone.device, merged_away.id);
    let found = crate::identity::lookup::find_device(&state.tables, &merged_away.id, false).unwrap();
    assert_eq!(found.as_ref(), Ok(&kept.device));

    let decision = state.index;
    assert_eq!(state.tables.all::<DecisionRow>(Table::Decisions, &[]).unwrap().len(), 1);
    state.apply_ok(decide(Decide::Undo(decision)));
    let news: Vec<_> = state.outbox().into_iter().filter_map(|entry| entry.news).collect();
    assert_eq!((news.len(), &news[2].device, news[2].faces.len()), (3, &merged_away.id, 1));
    assert!(state.apply_rejected(decide(Decide::Undo(decision))).contains("no decision"));

    let audit: Vec<quire_proto::store::AuditRow> = state.tables.all(Table::Audit, &[]).unwrap();
    let merge_lines: Vec<&str> =
        audit.iter().map(|row| row.what.as_str()).filter(|what| what.contains("merged")).collect();
    assert_eq!(merge_lines.len(), 2, "{audit:?}");
}

/// The device id and status of each device update in the outbox. The status is `gone` for an id that is no longer in
/// use.
fn pending_statuses(state: &StateFixture) -> Vec<(String, String)> {
    let news = state.outbox().into_iter().filter_map(|entry| entry.news);
    news.map(|news| (news.device, if news.gone { "gone".to_owned() } else { news.status })).collect()
}

/// An enrolled cluster with these sightings, after a claim renewal has applied the exclusion to its devices.
fn excluding(sightings: &[TestSighting], exclude: &str) -> StateFixture {
    let mut state = state_after(sightings);
    state.apply_ok(Kind::Enroll(Enroll::default()));
    let exclude = vec![exclude.to_owned()];
    state.apply_ok(Kind::PutSettings(PutSettings { exclude, ..PutSettings::default() }));
    renew(&mut state);
    state
}

fn renew(state: &mut StateFixture) {
    state.apply_ok(Kind::Claim(Claim { node: 1, renews: state.claim, ..Claim::default() }));
}

#[test]
fn device_merge_leaves_one_pending_web_admin_update_for_each_device() {
    let sightings = [at(1, Some(1), Some(1), 5, 7), at(2, Some(2), Some(2), 6, 9)];
    let mut state = excluding(&sightings, "10.0.0.0/24");
    assert_eq!(pending_statuses(&state).len(), 2);

    let ids: Vec<String> = state.devices().into_iter().map(|row| row.id).collect();
    state.apply_ok(decide(Decide::Merge(Merge { into: ids[0].clone(), from: ids[1].clone() })));
    renew(&mut state);

    let kept = state.devices().remove(0).id;
    let gone = ids.into_iter().find(|id| *id != kept).unwrap();
    assert_eq!(pending_statuses(&state), [(kept, "unknown".to_owned()), (gone, "gone".to_owned())]);
}

#[test]
fn device_split_reports_status_unknown_only_for_the_part_at_an_excluded_address() {
    // The device's second network card is at the excluded address.
    let sighting = |hour, mac, host| TestSighting { total: None, ..at(hour, Some(1), Some(mac), host, 0) };
    let sightings = [sighting(1, 1, 5), sighting(2, 2, 6), sighting(3, 1, 5), sighting(4, 2, 6)];
    let mut state = excluding(&sightings, "10.0.0.6/32");
    let id = state.devices().remove(0).id;
    assert_eq!(pending_statuses(&state), [(id.clone(), "unknown".to_owned())]);

    let evidence = vec!["00:20:6b:00:00:02".to_owned()];
    state.apply_ok(decide(Decide::Split(Split { device: id.clone(), evidence })));

    let split_off = state.devices().into_iter().find(|row| row.id != id).unwrap().id;
    let expected = [(split_off, "unknown".to_owned()), (id, String::new())];
    assert_eq!(pending_statuses(&state), expected);

    renew(&mut state);
    assert_eq!(pending_statuses(&state), expected, "a renewal adds nothing");
}

#[test]
fn reading_after_a_merge_belongs_to_the_merged_device() {
    let mut state = state_after(&[at(1, Some(1), Some(1), 5, 7), at(2, Some(2), Some(2), 6, 9)]);
    let ids: Vec<String> = state.devices().into_iter().map(|row| row.id).collect();
    state.apply_ok(decide(Decide::Merge(Merge { into: ids[0].clone(), from: ids[1].clone() })));

    submit(&mut state, &[observation(3, &at(3, Some(1), Some(1), 5, 8))]);

    let [device] = &state.devices()[..] else { panic!("{:?}", state.devices()) };
    assert_eq!((device.address.as_str(), device.faces.len()), ("10.0.0.5:161", 2));
    assert_eq!(state.readings().last().unwrap().device, device.id);
    assert_eq!(state.unit().devices, 1);
}

#[test]
fn split_separates_devices_that_a_shared_serial_had_joined() {
    // Two network cards without counters give one device, and a case for review.
    let sighting = |hour, mac, host| TestSighting { total: None, ..at(hour, Some(1), Some(mac), host, 0) };
    let mut state =
        state_after(&[sighting(1, 1, 5), sighting(2, 2, 6), sighting(3, 1, 5), sighting(4, 2, 6)]);
    let [device] = &state.devices()[..] else { panic!("{:?}", state.devices()) };
    let cases: Vec<ReviewRow> = state.tables.all(Table::Review, &[]).unwrap();
    assert_eq!((cases.len(), &cases[0].devices), (1, &vec![device.id.clone()]));

    let split =
        |evidence: &str| Decide::Split(Split { device: device.id.clone(), evidence: vec![evidence.into()] });
    assert!(state.apply_rejected(decide(split("CNB1001"))).contains("every reading"));
    assert!(state.apply_rejected(decide(split("nothing"))).contains("no evidence `nothing`"));

    state.apply_ok(decide(split("00:20:6b:00:00:02")));
    assert_eq!(state.devices().len(), 2);
    assert!(state.tables.all::<ReviewRow>(Table::Review, &[]).unwrap().is_empty());

    submit(&mut state, &[observation(5, &sighting(5, 2, 9))]);
    assert_eq!(state.devices().len(), 2, "the decision holds for what comes later");
    assert!(is_quoted(&state, "00:20:6b:00:00:02"));
}

/// Whether the audit log names `what`, and only between backticks. Support bundles omit text between backticks.
fn is_quoted(state: &StateFixture, what: &str) -> bool {
    let audit: Vec<quire_proto::store::AuditRow> = state.tables.all(Table::Audit, &[]).unwrap();
    let parts = audit.iter().flat_map(|row| row.what.split('`').enumerate());
    let places: Vec<usize> = parts.filter(|(_, part)| part.contains(what)).map(|(n, _)| n).collect();
    !places.is_empty() && places.iter().all(|n| n % 2 == 1)
}

#[test]
fn settled_identity_review_case_leaves_the_list_until_the_decision_is_undone() {
    let sighting = |hour, mac, host| TestSighting { total: None, ..at(hour, Some(1), Some(mac), host, 0) };
    let mut state = state_after(&[sighting(1, 1, 5), sighting(2, 2, 6), sighting(3, 1, 5)]);
    let case = state.tables.all::<ReviewRow>(Table::Review, &[]).unwrap().remove(0);

    state.apply_ok(decide(Decide::Settle(case.id.clone())));
    let decision = state.index;
    assert!(state.tables.all::<ReviewRow>(Table::Review, &[]).unwrap().is_empty());
    assert!(state.apply_rejected(decide(Decide::Settle(case.id.clone()))).contains("no case"));

    state.apply_ok(decide(Decide::Undo(decision)));
    assert!(is_quoted(&state, &case.id));
    assert_eq!(state.tables.all::<ReviewRow>(Table::Review, &[]).unwrap().len(), 1);
}

#[test]
fn same_address_in_two_zones_is_two_devices_unless_the_serial_matches() {
    let mut state = StateFixture::new();
    let in_zone = |seq, zone: &str, serial: Option<u8>| Observation {
        unit: format!("{zone}:10.0.0.0/24"),
        ..observation(seq, &at(seq, serial, None, 5, 7))
    };

    submit(&mut state, &[in_zone(1, "hq", None), in_zone(2, "lab", None)]);
    assert_eq!(state.devices().len(), 2);

    submit(&mut state, &[in_zone(3, "hq", Some(1)), in_zone(4, "lab", Some(1))]);
    assert_eq!(
        state.devices().iter().filter(|row| row.evidence.contains(&"serial:CNB1001".into())).count(),
        1
    );
}

#[test]
fn device_that_starts_reporting_its_serial_keeps_its_id() {
    let mut state = state_after(&[at(1, None, None, 5, 7)]);
    let id = state.devices()[0].id.clone();

    submit(
        &mut state,
        &[observation(2, &at(2, Some(1), Some(1), 5, 8)), observation(3, &at(3, None, None, 5, 9))],
    );

    let [device] = &state.devices()[..] else { panic!("{:?}", state.devices()) };
    assert_eq!((&device.id, device.metered_at_ms), (&id, 1_000_000 + 3 * HOUR));
}

#[test]
fn devices_behind_one_print_server_stay_separate() {
    let state = state_after(&[
        at(1, Some(1), Some(1), 5, 7),
        at(2, Some(2), Some(1), 5, 900),
        at(3, Some(1), Some(1), 5, 8),
    ]);

    let devices = state.devices();
    assert_eq!(devices.len(), 2);
    assert!(devices.iter().all(|row| row.addresses == ["10.0.0.5:161"]));
    assert_eq!(devices.iter().filter(|row| row.address == "10.0.0.5:161").count(), 1, "the last to answer");
    let readings: Vec<String> = state.readings().into_iter().map(|row| row.device).collect();
    assert_eq!((readings.len(), readings[0] == readings[2], readings[0] == readings[1]), (3, true, false));
}

#[test]
fn serial_shared_by_a_whole_fleet_is_ignored_as_evidence() {
    let fleet: Vec<TestSighting> = (0..40).map(|n| at(u64::from(n), Some(1), Some(n), n, 7)).collect();
    let state = state_after(&fleet);
    // A few network cards in succession could be replaced boards of one device, but seventeen cannot.
    assert_eq!(state.devices().len(), 40);

    let again: Vec<TestSighting> =
        fleet.iter().map(|sighting| TestSighting { at_ms: sighting.at_ms + 1, ..sighting.clone() }).collect();
    let both: Vec<TestSighting> =
        fleet.into_iter().zip(again).flat_map(|(one, other)| [one, other]).collect();
    assert_eq!(state_after(&both).devices().len(), 40);
}

#[test]
fn devices_with_one_serial_stay_separate_when_their_totals_cross() {
    let mut state = StateFixture::new();
    // Four readings a month. The first device prints 1,000 pages a month, and the other one 100.
    let sightings = (0..48).flat_map(|n| {
        [at(180 * n, Some(1), Some(1), 5, 1_000 + 250 * n), at(180 * n, Some(1), Some(2), 6, 5_000 + 25 * n)]
    });

    for (seq, sighting) in (1..).zip(sightings.chain([at(8_640, Some(1), Some(2), 6, 0)])) {
        let observations = vec![prost::Message::encode_to_vec(&observation(seq, &sighting)).into()];
        state.apply_at(sighting.at_ms, Kind::Record(quire_proto::store::Record { node: 2, observations }));
        assert_eq!(state.devices().len(), usize::from(seq > 1) + 1, "{sighting:?}");
    }
}

/// The observation of a sighting, with its facts altered by `change`.
fn observation_with_facts(seq: u64, sighting: &TestSighting, change: impl FnOnce(&mut Facts)) -> Observation {
    let mut altered = reading(sighting);
    change(&mut altered.facts);
    Observation { what: Some(What::Reading(convert::encode(&altered))), ..observation(seq, sighting) }
}

#[test]
fn device_with_a_replaced_board_keeps_its_id_when_its_model_name_changes() {
    let read = |seq: u64, card: u8, model: &str| {
        observation_with_facts(seq, &at(5 * seq, Some(1), Some(card), 5, seq), |facts| {
            facts.model = Some(model.into())
        })
    };

    let mut state = StateFixture::new();
    submit(&mut state, &[read(1, 1, "LaserJet 600 M605"), read(2, 2, "LaserJet 600 M605")]);
    let id = state.devices()[0].id.clone();

    submit(&mut state, &[read(3, 2, "LaserJet M605"), read(4, 2, "LaserJet M605")]);

    let [device] = &state.devices()[..] else { panic!("{:?}", state.devices()) };
    assert_eq!((&device.id, device.faces.len()), (&id, 2));
}

#[test]
fn device_keeps_its_id_when_new_firmware_reports_a_longer_serial() {
    let read = |seq: u64, serial: &str| {
        observation_with_facts(seq, &at(seq, Some(1), Some(1), 5, seq), |facts| {
            facts.serial = Some(serial.into())
        })
    };

    let mut state = StateFixture::new();
    submit(&mut state, &[read(1, "1234507")]);
    let id = state.devices()[0].id.clone();

    submit(&mut state, &[read(2, "E71-1234507"), read(3, "E71-1234507")]);

    let [device] = &state.devices()[..] else { panic!("{:?}", state.devices()) };
    assert_eq!((&device.id, device.metered_at_ms), (&id, 1_000_000 + 3 * HOUR));
}

#[test]
fn device_with_a_lower_total_replaces_an_anonymous_device_at_its_address() {
    let state = state_after(&[at(1, None, None, 5, 50_000), at(2, Some(1), Some(1), 5, 12)]);

    assert_eq!(state.devices().len(), 2);
    let kinds: Vec<String> = events(&state).into_iter().map(|event| event.kind).collect();
    assert_eq!(kinds, ["replaced"], "and no counter was reset");
}

/// Sightings of one device that generates a new SNMP engine ID at each boot.
fn boots(hours: std::ops::Range<u8>) -> impl Iterator<Item = TestSighting> {
    hours.map(|n| TestSighting { engine: Some(n), ..at(u64::from(n), Some(1), Some(1), 5, u64::from(n)) })
}

#[test]
fn new_engine_id_at_each_boot_creates_no_new_device() {
    let mut state = state_after(&boots(1..2).collect::<Vec<_>>());
    let id = state.devices()[0].id.clone();

    for (seq, sighting) in (2..).zip(boots(2..21)) {
        submit(&mut state, &[observation(seq, &sighting)]);
        let [device] = &state.devices()[..] else { panic!("{:?}", state.devices()) };
        assert!(device.id == id && device.faces.len() <= 5, "{device:?}");
    }

    assert_eq!(state.devices()[0].metered_at_ms, 1_000_000 + 20 * HOUR);
    assert!(state.readings().iter().all(|row| row.device == id));
}

fn set(device: &str, field: &str, value: &str) -> Kind {
    let values = vec![Typed { field: field.into(), value: value.into(), ..Typed::default() }];
    Kind::SetDevice(SetDevice { device: device.into(), by: "operator".into(), values })
}

#[test]
fn operator_overrides_survive_readings_and_merges_until_cleared() {
    let mut state = state_after(&[at(1, Some(1), Some(1), 5, 7), at(2, Some(2), Some(2), 6, 9)]);
    let ids: Vec<String> = state.devices().into_iter().map(|row| row.id).collect();

    assert!(state.apply_rejected(set(&ids[0], "serial", "X")).contains("cannot be typed"));
    assert!(state.apply_rejected(set("nobody", "name", "X")).contains("nobody"));
    assert!(state.apply_rejected(set(&ids[0], "name", "a\u{7}b")).contains("plain text"));

    state.apply_ok(set(&ids[0], "location", "Room 7"));
    state.apply_ok(set(&ids[1], "asset", "A-1"));
    submit(&mut state, &[observation(3, &at(3, Some(1), Some(1), 5, 8))]);
    let typed = |state: &StateFixture, id: &str| -> Vec<(String, String)> {
        let row: DeviceRow = state.tables.row(Table::Devices, id.as_bytes()).unwrap().unwrap();
        row.typed.into_iter().map(|value| (value.field, value.value)).collect()
    };
    let pair = |field: &str, value: &str| (field.to_owned(), value.to_owned());
    assert_eq!(typed(&state, &ids[0]), [pair("location", "Room 7")]);

    state.apply_ok(decide(Decide::Merge(Merge { into: ids[0].clone(), from: ids[1].clone() })));
    let undo = state.index;
    let merged = state.devices()[0].id.clone();
    assert_eq!(typed(&state, &merged), [pair("asset", "A-1"), pair("location", "Room 7")]);

    state.apply_ok(set(&merged, "asset", ""));
    assert_eq!(typed(&state, &merged), [pair("location", "Room 7")]);

    state.apply_ok(decide(Decide::Undo(undo)));
    let override_count: usize = ids.iter().map(|id| typed(&state, id).len()).sum();
    assert!(override_count >= 1, "a device's overrides come back with it");

    let news: Vec<_> = state.outbox().into_iter().filter_map(|entry| entry.news).collect();
    assert!(news.iter().any(|news| news.typed.iter().any(|value| value.value == "Room 7")), "{news:?}");
}

#[test]
fn first_certificate_stays_pinned_across_addresses_until_the_operator_clears_it() {
    let mut state = StateFixture::new();
    let read = |hour: u64, host: u8, byte: u8, length: usize| Observation {
        certificate: vec![byte; length].into(),
        ..observation(hour, &at(hour, Some(1), Some(1), host, hour))
    };
    let pinned = |state: &StateFixture| state.devices()[0].certificate.to_vec();

    submit(&mut state, &[read(1, 5, 9, 7)]);
    assert!(pinned(&state).is_empty(), "no SHA-256");

    submit(&mut state, &[read(2, 5, 1, 32), read(3, 5, 2, 32), read(4, 6, 3, 32), read(5, 6, 0, 0)]);
    assert_eq!(pinned(&state), [1; 32]);

    let id = state.devices()[0].id.clone();
    assert!(state.apply_rejected(set(&id, "certificate", "sha256:00")).contains("forget"));
    state.apply_ok(set(&id, "location", "Room 7"));
    assert_eq!(pinned(&state), [1; 32]);

    state.apply_ok(set(&id, "certificate", ""));
    assert!(pinned(&state).is_empty());
    submit(&mut state, &[read(6, 6, 3, 32)]);
    assert_eq!(pinned(&state), [3; 32]);
    assert_eq!(state.devices()[0].typed.len(), 1, "the certificate is not stored as an override");
}

#[test]
fn counter_reset_and_supply_replacement_become_device_events() {
    let mut state = StateFixture::new();
    let read = |hour, total, percent| {
        let sighting = at(hour, Some(1), Some(1), 5, total);
        let mut with_supply = reading(&sighting);
        with_supply.supplies = vec![Supply {
            index: 1,
            name: "Black".into(),
            kind: SupplyKind::Toner,
            color: None,
            level: None,
            max: None,
            unit: None,
            percent: Some(percent),
            state: SupplyState::Ok,
        }];
        Observation {
            what: Some(What::Reading(convert::encode(&with_supply))),
            ..observation(hour, &sighting)
        }
    };

    submit(&mut state, &[read(1, 500, 9), read(2, 510, 100), read(3, 20, 99), read(4, 30, 98)]);

    let device = &state.devices()[0];
    let kinds: Vec<(String, u64)> =
        events(&state).into_iter().map(|event| (event.kind, event.at_ms)).collect();
    let when = |hour| 1_000_000 + hour * HOUR;
    assert_eq!(kinds, [("supply-replaced".to_owned(), when(2)), ("counter-reset".to_owned(), when(3))]);
    assert_eq!((device.meters[0].epoch, crate::metering::meters::usage(&device.meters[0])), (2, 20));
    assert_eq!(device.parts[0].replaced_at_ms, when(2));
    assert!(events(&state).iter().all(|event| event.device == device.id));

    // A late reading causes no event.
    submit(&mut state, &[Observation { seq: 9, ..read(1, 1, 1) }]);
    assert_eq!(events(&state).len(), 2);
}

#[test]
fn engine_id_alone_follows_a_moved_device_but_does_not_merge_two_devices() {
    let sighting = |host, total, hour| {
        let at_ms = 1_000_000 + hour * HOUR;
        TestSighting { serial: None, mac: None, engine: Some(1), host, total: Some(total), at_ms }
    };

    let moved = state_after(&[sighting(1, 5_000, 1), sighting(2, 5_010, 3)]).devices();
    assert_eq!((moved.len(), moved[0].address.as_str()), (1, "10.0.0.2:161"));

    // The second device is found long after the first was read, so at first it looks like a move.
    let two = state_after(&[
        sighting(1, 5_000, 1),
        sighting(2, 90_000, 3),
        sighting(1, 5_010, 4),
        sighting(2, 90_010, 4),
    ]);
    let devices = two.devices();
    let readings = two.readings();
    assert_eq!((devices.len(), readings.len()), (2, 4));
    for reading in readings {
        let device = devices.iter().find(|device| device.id == reading.device).unwrap();
        assert_eq!(device.address, reading.address);
    }
}
