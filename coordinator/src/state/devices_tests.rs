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

mod controllers;
mod displaced;
mod epson;
mod events;
mod exposure;
mod merged_meters;
mod serial_suffix;
mod shared_evidence;
mod two_readers;
mod unchanged;
mod uuids;

/// One sighting. Its time determines the reporting node. It is submitted late, so that its own time counts.
#[derive(Clone, Debug)]
struct TestSighting {
    serial: Option<u8>,
    mac: Option<u8>,
    engine: Option<u8>,
    host: u8,
    total: Option<u64>,
    at_ms: u64,
}

fn reading(sight: &TestSighting) -> Reading {
    Reading {
        facts: Facts {
            vendor: Some("HP".into()),
            model: Some("LaserJet".into()),
            serial: sight.serial.map(|n| format!("CNB100{n}")),
            mac: sight.mac.and_then(|n| format!("00:20:6b:00:00:{n:02x}").parse().ok()),
            engine_id: sight.engine.map(|n| vec![0x80, 0, 0, 9, 4, b'p', b'r', b'n', b't', n]),
            ..Facts::default()
        }
        .into(),
        counters: Counters { total: sight.total, ..Counters::default() },
        ..Reading::default()
    }
}

fn observation(seq: u64, sight: &TestSighting) -> Observation {
    Observation {
        seq,
        unit: UNIT.into(),
        epoch: 1,
        address: format!("10.0.0.{}:161", sight.host),
        at_ms: sight.at_ms,
        what: Some(What::Reading(convert::encode(&reading(sight)))),
        ..Observation::default()
    }
}

fn told(sights: &[TestSighting]) -> StateFixture {
    let mut world = StateFixture::new();
    for (seq, sight) in (1..).zip(sights) {
        hand_in(&mut world, &[observation(seq, sight)]);
    }
    world
}

/// When everything is handed in: late, so that its own times count, and before history is thinned out.
const NOW: u64 = 1_000_000 + 47 * HOUR;

fn hand_in(world: &mut StateFixture, observations: &[Observation]) {
    let observations = observations.iter().map(|o| prost::Message::encode_to_vec(o).into()).collect();
    let answer = world.apply_at(NOW, Kind::Record(quire_proto::store::Record { node: 2, observations }));
    assert!(matches!(answer, Answer::RecordedThrough(_)), "{answer:?}");
}

/// What devices are beside their ids: their faces, where they live and what they said last.
fn picture(world: &StateFixture) -> BTreeSet<(Vec<String>, String, u64, Vec<u8>)> {
    let devices = world.devices().into_iter().map(|row| {
        let mut faces = row.faces;
        faces.sort();
        (faces, row.address, row.metered_at_ms, row.reading.to_vec())
    });
    devices.collect()
}

/// Devices, the device of each face, open review cases, the unit, and the address assignments.
type IdentityState =
    (Vec<DeviceRow>, Vec<(String, String)>, Vec<ReviewRow>, UnitRow, Vec<crate::store::tables::RawRow>);

/// What an operator sees, ids included.
fn everything(world: &StateFixture) -> IdentityState {
    let faces: Vec<FaceRow> = world.tables.all(Table::Faces, &[]).unwrap();
    let homes = crate::store::tables::TableRead::range(&world.tables, Table::Evidence, &[], 10_000).unwrap();
    let mut review: Vec<ReviewRow> = world.tables.all(Table::Review, &[]).unwrap();
    // A case that comes back stands on the list since then.
    review.iter_mut().for_each(|case| case.since_ms = 0);
    let owners = faces.into_iter().map(|face| (face.key, face.device)).collect();
    // Who becomes a device again begins anew to be read as ever.
    let plain = |row: DeviceRow| DeviceRow { face_ms: 0, standing: None, ..row };
    (world.devices().into_iter().map(plain).collect(), owners, review, world.unit(), homes)
}

fn decide(what: Decide) -> Kind {
    Kind::DecideIdentity(DecideIdentity { by: "operator".into(), what: Some(what) })
}

fn sight() -> impl Strategy<Value = TestSighting> {
    let key = |most: u8| proptest::option::weighted(0.8, 0..most);
    let total = proptest::option::of(prop_oneof![0u64..50, 10_000u64..10_050]);
    (key(3), key(4), key(2), 0u8..4, total, 0u64..3)
        .prop_filter("something strong", |sight| sight.0.is_some() || sight.1.is_some() || sight.2.is_some())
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
    proptest::collection::vec((sight(), 1u64..200), 1..14).prop_map(|steps| {
        let mut at_ms = 1_000_000;
        let place = |(sight, minutes): (TestSighting, u64)| {
            at_ms += minutes * 60_000;
            TestSighting { at_ms, ..sight }
        };
        steps.into_iter().map(place).collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    /// Any order of observations gives the same devices, living at the same addresses.
    #[test]
    fn any_order_gives_the_same_devices((sights, shuffled) in history().prop_flat_map(|sights| {
        (Just(sights.clone()), Just(sights).prop_shuffle())
    })) {
        let (one, other) = (told(&sights), told(&shuffled));
        prop_assert_eq!(picture(&one), picture(&other));
        let ids: BTreeSet<String> = other.devices().into_iter().map(|row| row.id).collect();
        prop_assert_eq!(ids.len(), other.devices().len());
        prop_assert_eq!(rows::meta(&other.tables).unwrap().devices, ids.len() as u64);
        let homes = other.devices().iter().filter(|row| !row.unit.is_empty()).count();
        prop_assert_eq!(other.unit().devices as usize, homes);
    }

    /// A merge, or a split, that is taken back leaves nothing behind.
    #[test]
    fn a_decision_and_its_undo_change_nothing(sights in history(), first in any::<u8>(), second in any::<u8>()) {
        let mut world = told(&sights);
        let before = everything(&world);
        let devices = world.devices();
        let of = |n: u8| &devices[usize::from(n) % devices.len()];
        let (one, other) = (of(first), of(second));
        let what = if one.id == other.id {
            let evidence = one.evidence.get(usize::from(second) % one.evidence.len()).cloned();
            Decide::Split(Split { device: one.id.clone(), evidence: evidence.into_iter().collect() })
        } else {
            Decide::Merge(Merge { into: one.id.clone(), from: other.id.clone() })
        };
        let merges = matches!(what, Decide::Merge(_));
        match world.apply(decide(what)) {
            Answer::Changes(_) => {
                let now = world.devices().len();
                prop_assert_eq!(now, if merges { devices.len() - 1 } else { devices.len() + 1 });
                let undo = world.index;
                world.apply_ok(decide(Decide::Undo(undo)));
            }
            Answer::Rejected(why) => prop_assert!(!merges, "{}", why),
            other => prop_assert!(false, "{other:?}"),
        }
        prop_assert_eq!(everything(&world), before);
    }

    /// Told twice, in one entry or in two, an observation counts once.
    #[test]
    fn replays_change_nothing(sights in history(), again in 0usize..14) {
        let mut world = told(&sights);
        let (before, outbox) = (everything(&world), world.outbox());
        let from = again.min(sights.len() - 1);
        let replay: Vec<Observation> =
            (1..).zip(&sights).skip(from).map(|(seq, sight)| observation(seq, sight)).collect();
        hand_in(&mut world, &replay);
        prop_assert_eq!(everything(&world), before);
        prop_assert_eq!(world.outbox(), outbox);
    }
}

const HOUR: u64 = 3_600_000;

fn at(hour: u64, serial: Option<u8>, mac: Option<u8>, host: u8, total: u64) -> TestSighting {
    TestSighting { serial, mac, engine: None, host, total: Some(total), at_ms: 1_000_000 + hour * HOUR }
}

fn events(world: &StateFixture) -> Vec<EventRow> {
    world.tables.all(Table::Events, &[]).unwrap()
}

#[test]
fn the_web_admin_learns_of_merges_and_splits_by_faces() {
    let mut world = told(&[at(1, Some(1), Some(1), 5, 7), at(2, Some(2), Some(2), 6, 9)]);
    let [one, other] = &world.devices()[..] else { panic!("two devices") };
    let (one, other) = (one.clone(), other.clone());
    let faces: BTreeMap<String, String> =
        world.readings().into_iter().map(|row| (row.face, row.device)).collect();
    assert_eq!(faces.len(), 2, "every reading names its face");
    let into = Merge { into: one.id.clone(), from: other.id.clone() };
    world.apply_ok(decide(Decide::Merge(into)));
    let news: Vec<_> = world.outbox().into_iter().filter_map(|entry| entry.news).collect();
    let [kept, gone] = &news[..] else { panic!("{news:?}") };
    assert_eq!((kept.faces.len(), kept.gone, gone.gone), (2, false, true));
    let oldest = if kept.device == one.id { &other } else { &one };
    assert_eq!(gone.device, oldest.id);
    let number = world.index;
    assert_eq!(world.tables.all::<DecisionRow>(Table::Decisions, &[]).unwrap().len(), 1);
    world.apply_ok(decide(Decide::Undo(number)));
    let news: Vec<_> = world.outbox().into_iter().filter_map(|entry| entry.news).collect();
    assert_eq!((news.len(), &news[2].device, news[2].faces.len()), (3, &oldest.id, 1));
    assert!(world.apply_rejected(decide(Decide::Undo(number))).contains("no decision"));
    let audit: Vec<quire_proto::store::AuditRow> = world.tables.all(Table::Audit, &[]).unwrap();
    let said: Vec<&str> =
        audit.iter().map(|row| row.what.as_str()).filter(|what| what.contains("merged")).collect();
    assert_eq!(said.len(), 2, "{audit:?}");
}

/// What waits for the Web Admin of what devices are doing; `gone` where an id is nobody's any more.
fn doing(world: &StateFixture) -> Vec<(String, String)> {
    let news = world.outbox().into_iter().filter_map(|entry| entry.news);
    news.map(|news| (news.device, if news.gone { "gone".to_owned() } else { news.status })).collect()
}

/// A cluster with a Web Admin, some sightings, and exclusions that were noticed.
fn excluding(sights: &[TestSighting], exclude: &str) -> StateFixture {
    let mut world = told(sights);
    world.apply_ok(Kind::Enroll(Enroll::default()));
    let exclude = vec![exclude.to_owned()];
    world.apply_ok(Kind::PutSettings(PutSettings { exclude, ..PutSettings::default() }));
    renew(&mut world);
    world
}

fn renew(world: &mut StateFixture) {
    world.apply_ok(Kind::Claim(Claim { node: 1, renews: world.claim, ..Claim::default() }));
}

#[test]
fn the_web_admin_hears_once_what_a_merged_device_is_doing() {
    let sights = [at(1, Some(1), Some(1), 5, 7), at(2, Some(2), Some(2), 6, 9)];
    let mut world = excluding(&sights, "10.0.0.0/24");
    assert_eq!(doing(&world).len(), 2);
    let ids: Vec<String> = world.devices().into_iter().map(|row| row.id).collect();
    world.apply_ok(decide(Decide::Merge(Merge { into: ids[0].clone(), from: ids[1].clone() })));
    renew(&mut world);
    let kept = world.devices().remove(0).id;
    let gone = ids.into_iter().find(|id| *id != kept).unwrap();
    assert_eq!(doing(&world), [(kept, "unknown".to_owned()), (gone, "gone".to_owned())]);
}

#[test]
fn the_web_admin_hears_again_of_a_device_that_lost_what_it_was_told_about() {
    // Its second card is what lives at the excluded address.
    let sight = |hour, mac, host| TestSighting { total: None, ..at(hour, Some(1), Some(mac), host, 0) };
    let sights = [sight(1, 1, 5), sight(2, 2, 6), sight(3, 1, 5), sight(4, 2, 6)];
    let mut world = excluding(&sights, "10.0.0.6/32");
    let id = world.devices().remove(0).id;
    assert_eq!(doing(&world), [(id.clone(), "unknown".to_owned())]);
    let evidence = vec!["00:20:6b:00:00:02".to_owned()];
    world.apply_ok(decide(Decide::Split(Split { device: id.clone(), evidence })));
    let parted = world.devices().into_iter().find(|row| row.id != id).unwrap().id;
    let said = [(parted, "unknown".to_owned()), (id, String::new())];
    assert_eq!(doing(&world), said);
    renew(&mut world);
    assert_eq!(doing(&world), said, "and that is all");
}

#[test]
fn a_reading_after_a_merge_belongs_to_the_merged_device() {
    let mut world = told(&[at(1, Some(1), Some(1), 5, 7), at(2, Some(2), Some(2), 6, 9)]);
    let ids: Vec<String> = world.devices().into_iter().map(|row| row.id).collect();
    world.apply_ok(decide(Decide::Merge(Merge { into: ids[0].clone(), from: ids[1].clone() })));
    hand_in(&mut world, &[observation(3, &at(3, Some(1), Some(1), 5, 8))]);
    let [device] = &world.devices()[..] else { panic!("{:?}", world.devices()) };
    assert_eq!((device.address.as_str(), device.faces.len()), ("10.0.0.5:161", 2));
    assert_eq!(world.readings().last().unwrap().device, device.id);
    assert_eq!(world.unit().devices, 1);
}

#[test]
fn a_split_parts_what_a_shared_serial_had_joined() {
    // Two cards without counters: one device, and a case for a human.
    let sight = |hour, mac, host| TestSighting { total: None, ..at(hour, Some(1), Some(mac), host, 0) };
    let mut world = told(&[sight(1, 1, 5), sight(2, 2, 6), sight(3, 1, 5), sight(4, 2, 6)]);
    let [device] = &world.devices()[..] else { panic!("{:?}", world.devices()) };
    let cases: Vec<ReviewRow> = world.tables.all(Table::Review, &[]).unwrap();
    assert_eq!((cases.len(), &cases[0].devices), (1, &vec![device.id.clone()]));
    let split =
        |evidence: &str| Decide::Split(Split { device: device.id.clone(), evidence: vec![evidence.into()] });
    assert!(world.apply_rejected(decide(split("CNB1001"))).contains("every reading"));
    assert!(world.apply_rejected(decide(split("nothing"))).contains("no evidence `nothing`"));
    world.apply_ok(decide(split("00:20:6b:00:00:02")));
    assert_eq!(world.devices().len(), 2);
    assert!(world.tables.all::<ReviewRow>(Table::Review, &[]).unwrap().is_empty());
    hand_in(&mut world, &[observation(5, &sight(5, 2, 9))]);
    assert_eq!(world.devices().len(), 2, "the decision holds for what comes later");
    assert!(is_quoted(&world, "00:20:6b:00:00:02"));
}

/// Whether the audit names something, and only between backticks: support bundles leave that out.
fn is_quoted(world: &StateFixture, what: &str) -> bool {
    let audit: Vec<quire_proto::store::AuditRow> = world.tables.all(Table::Audit, &[]).unwrap();
    let parts = audit.iter().flat_map(|row| row.what.split('`').enumerate());
    let places: Vec<usize> = parts.filter(|(_, part)| part.contains(what)).map(|(n, _)| n).collect();
    !places.is_empty() && places.iter().all(|n| n % 2 == 1)
}

#[test]
fn a_case_that_is_settled_leaves_the_list_until_that_is_taken_back() {
    let sight = |hour, mac, host| TestSighting { total: None, ..at(hour, Some(1), Some(mac), host, 0) };
    let mut world = told(&[sight(1, 1, 5), sight(2, 2, 6), sight(3, 1, 5)]);
    let case = world.tables.all::<ReviewRow>(Table::Review, &[]).unwrap().remove(0);
    world.apply_ok(decide(Decide::Settle(case.id.clone())));
    let number = world.index;
    assert!(world.tables.all::<ReviewRow>(Table::Review, &[]).unwrap().is_empty());
    assert!(world.apply_rejected(decide(Decide::Settle(case.id.clone()))).contains("no case"));
    world.apply_ok(decide(Decide::Undo(number)));
    assert!(is_quoted(&world, &case.id));
    assert_eq!(world.tables.all::<ReviewRow>(Table::Review, &[]).unwrap().len(), 1);
}

#[test]
fn two_zones_with_one_prefix_hold_different_devices() {
    let mut world = StateFixture::new();
    let seen = |seq, zone: &str, serial: Option<u8>| Observation {
        unit: format!("{zone}:10.0.0.0/24"),
        ..observation(seq, &at(seq, serial, None, 5, 7))
    };
    hand_in(&mut world, &[seen(1, "hq", None), seen(2, "lab", None)]);
    assert_eq!(world.devices().len(), 2);
    hand_in(&mut world, &[seen(3, "hq", Some(1)), seen(4, "lab", Some(1))]);
    assert_eq!(
        world.devices().iter().filter(|row| row.evidence.contains(&"serial:CNB1001".into())).count(),
        1
    );
}

#[test]
fn who_begins_to_tell_its_serial_stays_the_same_device() {
    let mut world = told(&[at(1, None, None, 5, 7)]);
    let id = world.devices()[0].id.clone();
    hand_in(
        &mut world,
        &[observation(2, &at(2, Some(1), Some(1), 5, 8)), observation(3, &at(3, None, None, 5, 9))],
    );
    let [device] = &world.devices()[..] else { panic!("{:?}", world.devices()) };
    assert_eq!((&device.id, device.metered_at_ms), (&id, 1_000_000 + 3 * HOUR));
}

#[test]
fn devices_behind_one_print_server_stay_themselves() {
    let world = told(&[
        at(1, Some(1), Some(1), 5, 7),
        at(2, Some(2), Some(1), 5, 900),
        at(3, Some(1), Some(1), 5, 8),
    ]);
    let devices = world.devices();
    assert_eq!(devices.len(), 2);
    assert!(devices.iter().all(|row| row.addresses == ["10.0.0.5:161"]));
    assert_eq!(devices.iter().filter(|row| row.address == "10.0.0.5:161").count(), 1, "who answered last");
    let readings: Vec<String> = world.readings().into_iter().map(|row| row.device).collect();
    assert_eq!((readings.len(), readings[0] == readings[2], readings[0] == readings[1]), (3, true, false));
}

#[test]
fn a_serial_on_a_whole_fleet_is_none() {
    let fleet: Vec<TestSighting> = (0..40).map(|n| at(u64::from(n), Some(1), Some(n), n, 7)).collect();
    let world = told(&fleet);
    // One card after another could be boards; the seventeenth cannot.
    assert_eq!(world.devices().len(), 40);
    let again: Vec<TestSighting> =
        fleet.iter().map(|sight| TestSighting { at_ms: sight.at_ms + 1, ..sight.clone() }).collect();
    let both: Vec<TestSighting> =
        fleet.into_iter().zip(again).flat_map(|(one, other)| [one, other]).collect();
    assert_eq!(told(&both).devices().len(), 40);
}

#[test]
fn two_devices_of_one_serial_stay_two_when_one_has_printed_as_much_as_the_other() {
    let mut world = StateFixture::new();
    // Four readings a month: the first one prints 1,000 pages in it and the other one 100.
    let sights = (0..48).flat_map(|n| {
        [at(180 * n, Some(1), Some(1), 5, 1_000 + 250 * n), at(180 * n, Some(1), Some(2), 6, 5_000 + 25 * n)]
    });
    for (seq, sight) in (1..).zip(sights.chain([at(8_640, Some(1), Some(2), 6, 0)])) {
        let observations = vec![prost::Message::encode_to_vec(&observation(seq, &sight)).into()];
        world.apply_at(sight.at_ms, Kind::Record(quire_proto::store::Record { node: 2, observations }));
        assert_eq!(world.devices().len(), usize::from(seq > 1) + 1, "{sight:?}");
    }
}

/// As a device whose facts are others than usual tells it.
fn telling(seq: u64, sight: &TestSighting, change: impl FnOnce(&mut Facts)) -> Observation {
    let mut said = reading(sight);
    change(&mut said.facts);
    Observation { what: Some(What::Reading(convert::encode(&said))), ..observation(seq, sight) }
}

#[test]
fn a_device_that_is_renamed_stays_the_same_after_its_board_was_replaced() {
    let told = |seq: u64, card: u8, model: &str| {
        telling(seq, &at(5 * seq, Some(1), Some(card), 5, seq), |facts| facts.model = Some(model.into()))
    };
    let mut world = StateFixture::new();
    hand_in(&mut world, &[told(1, 1, "LaserJet 600 M605"), told(2, 2, "LaserJet 600 M605")]);
    let id = world.devices()[0].id.clone();
    hand_in(&mut world, &[told(3, 2, "LaserJet M605"), told(4, 2, "LaserJet M605")]);
    let [device] = &world.devices()[..] else { panic!("{:?}", world.devices()) };
    assert_eq!((&device.id, device.faces.len()), (&id, 2));
}

#[test]
fn firmware_that_tells_more_of_a_serial_makes_no_other_device() {
    let told = |seq: u64, serial: &str| {
        telling(seq, &at(seq, Some(1), Some(1), 5, seq), |facts| facts.serial = Some(serial.into()))
    };
    let mut world = StateFixture::new();
    hand_in(&mut world, &[told(1, "1234507")]);
    let id = world.devices()[0].id.clone();
    hand_in(&mut world, &[told(2, "E71-1234507"), told(3, "E71-1234507")]);
    let [device] = &world.devices()[..] else { panic!("{:?}", world.devices()) };
    assert_eq!((&device.id, device.metered_at_ms), (&id, 1_000_000 + 3 * HOUR));
}

#[test]
fn who_takes_the_place_of_a_nameless_device_is_not_that_device() {
    let world = told(&[at(1, None, None, 5, 50_000), at(2, Some(1), Some(1), 5, 12)]);
    assert_eq!(world.devices().len(), 2);
    let kinds: Vec<String> = events(&world).into_iter().map(|event| event.kind).collect();
    assert_eq!(kinds, ["replaced"], "and no counter was reset");
}

/// One device that makes up an engine at each boot.
fn boots(hours: std::ops::Range<u8>) -> impl Iterator<Item = TestSighting> {
    hours.map(|n| TestSighting { engine: Some(n), ..at(u64::from(n), Some(1), Some(1), 5, u64::from(n)) })
}

#[test]
fn engines_that_are_made_up_at_each_boot_make_no_devices() {
    let mut world = told(&boots(1..2).collect::<Vec<_>>());
    let id = world.devices()[0].id.clone();
    for (seq, sight) in (2..).zip(boots(2..21)) {
        hand_in(&mut world, &[observation(seq, &sight)]);
        let [device] = &world.devices()[..] else { panic!("{:?}", world.devices()) };
        assert!(device.id == id && device.faces.len() <= 5, "{device:?}");
    }
    assert_eq!(world.devices()[0].metered_at_ms, 1_000_000 + 20 * HOUR);
    assert!(world.readings().iter().all(|row| row.device == id));
}

fn set(device: &str, field: &str, value: &str) -> Kind {
    let values = vec![Typed { field: field.into(), value: value.into(), ..Typed::default() }];
    Kind::SetDevice(SetDevice { device: device.into(), by: "operator".into(), values })
}

#[test]
fn what_was_typed_stays_until_it_is_cleared_and_follows_merges() {
    let mut world = told(&[at(1, Some(1), Some(1), 5, 7), at(2, Some(2), Some(2), 6, 9)]);
    let ids: Vec<String> = world.devices().into_iter().map(|row| row.id).collect();
    assert!(world.apply_rejected(set(&ids[0], "serial", "X")).contains("cannot be typed"));
    assert!(world.apply_rejected(set("nobody", "name", "X")).contains("nobody"));
    assert!(world.apply_rejected(set(&ids[0], "name", "a\u{7}b")).contains("plain text"));
    world.apply_ok(set(&ids[0], "location", "Room 7"));
    world.apply_ok(set(&ids[1], "asset", "A-1"));
    hand_in(&mut world, &[observation(3, &at(3, Some(1), Some(1), 5, 8))]);
    let typed = |world: &StateFixture, id: &str| -> Vec<(String, String)> {
        let row: DeviceRow = world.tables.row(Table::Devices, id.as_bytes()).unwrap().unwrap();
        row.typed.into_iter().map(|value| (value.field, value.value)).collect()
    };
    let pair = |field: &str, value: &str| (field.to_owned(), value.to_owned());
    assert_eq!(typed(&world, &ids[0]), [pair("location", "Room 7")]);
    world.apply_ok(decide(Decide::Merge(Merge { into: ids[0].clone(), from: ids[1].clone() })));
    let undo = world.index;
    let merged = world.devices()[0].id.clone();
    assert_eq!(typed(&world, &merged), [pair("asset", "A-1"), pair("location", "Room 7")]);
    world.apply_ok(set(&merged, "asset", ""));
    assert_eq!(typed(&world, &merged), [pair("location", "Room 7")]);
    world.apply_ok(decide(Decide::Undo(undo)));
    let told: usize = ids.iter().map(|id| typed(&world, id).len()).sum();
    assert!(told >= 1, "what was typed for a device comes back with it");
    let news: Vec<_> = world.outbox().into_iter().filter_map(|entry| entry.news).collect();
    assert!(news.iter().any(|news| news.typed.iter().any(|value| value.value == "Room 7")), "{news:?}");
}

#[test]
fn the_first_certificate_stays_wherever_the_device_lives_until_it_is_forgotten() {
    let mut world = StateFixture::new();
    let read = |hour: u64, host: u8, octet: u8, length: usize| Observation {
        certificate: vec![octet; length].into(),
        ..observation(hour, &at(hour, Some(1), Some(1), host, hour))
    };
    let pinned = |world: &StateFixture| world.devices()[0].certificate.to_vec();
    hand_in(&mut world, &[read(1, 5, 9, 7)]);
    assert!(pinned(&world).is_empty(), "no SHA-256");
    hand_in(&mut world, &[read(2, 5, 1, 32), read(3, 5, 2, 32), read(4, 6, 3, 32), read(5, 6, 0, 0)]);
    assert_eq!(pinned(&world), [1; 32]);
    let id = world.devices()[0].id.clone();
    assert!(world.apply_rejected(set(&id, "certificate", "sha256:00")).contains("forget"));
    world.apply_ok(set(&id, "location", "Room 7"));
    assert_eq!(pinned(&world), [1; 32]);
    world.apply_ok(set(&id, "certificate", ""));
    assert!(pinned(&world).is_empty());
    hand_in(&mut world, &[read(6, 6, 3, 32)]);
    assert_eq!(pinned(&world), [3; 32]);
    assert_eq!(world.devices()[0].typed.len(), 1, "nobody typed a certificate");
}

#[test]
fn a_reset_and_a_replacement_are_events_of_the_device() {
    let mut world = StateFixture::new();
    let read = |hour, total, percent| {
        let sight = at(hour, Some(1), Some(1), 5, total);
        let mut said = reading(&sight);
        said.supplies = vec![Supply {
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
        Observation { what: Some(What::Reading(convert::encode(&said))), ..observation(hour, &sight) }
    };
    hand_in(&mut world, &[read(1, 500, 9), read(2, 510, 100), read(3, 20, 99), read(4, 30, 98)]);
    let device = &world.devices()[0];
    let kinds: Vec<(String, u64)> =
        events(&world).into_iter().map(|event| (event.kind, event.at_ms)).collect();
    let when = |hour| 1_000_000 + hour * HOUR;
    assert_eq!(kinds, [("supply-replaced".to_owned(), when(2)), ("counter-reset".to_owned(), when(3))]);
    assert_eq!((device.meters[0].epoch, crate::metering::meters::usage(&device.meters[0])), (2, 20));
    assert_eq!(device.parts[0].replaced_at_ms, when(2));
    assert!(events(&world).iter().all(|event| event.device == device.id));
    // A late one moves neither.
    hand_in(&mut world, &[Observation { seq: 9, ..read(1, 1, 1) }]);
    assert_eq!(events(&world).len(), 2);
}

#[test]
fn an_engines_id_alone_follows_a_device_and_mixes_no_two() {
    let sight = |host, total, hour| {
        let (total, at_ms) = (Some(total), 1_000_000 + hour * HOUR);
        TestSighting { serial: None, mac: None, engine: Some(1), host, total, at_ms }
    };
    let moved = told(&[sight(1, 5_000, 1), sight(2, 5_010, 3)]).devices();
    assert_eq!((moved.len(), moved[0].address.as_str()), (1, "10.0.0.2:161"));
    // The second one is met long after the first one was read: as if that had moved.
    let two = told(&[sight(1, 5_000, 1), sight(2, 90_000, 3), sight(1, 5_010, 4), sight(2, 90_010, 4)]);
    let (devices, readings) = (two.devices(), two.readings());
    assert_eq!((devices.len(), readings.len()), (2, 4));
    for reading in readings {
        let device = devices.iter().find(|device| device.id == reading.device).unwrap();
        assert_eq!(device.address, reading.address);
    }
}
