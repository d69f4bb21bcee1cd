//! Tests that only time in which a node could have read a device counts towards its expiry.

use std::cell::Cell;

use bytes::Bytes;
use proptest::prelude::*;
use prost::Message as _;
use quire_proto::convert;
use quire_proto::reading::{Facts, Reading, Status};
use quire_proto::store::command::Kind;
use quire_proto::store::observation::What;
use quire_proto::store::{
    Ack, Bootstrap, Claim, Command, Enroll, Grant, Member, Observation, OutboxEntry, Plan, PutSettings,
    Reach, Record, Recover, ReportReach, Silence,
};

use super::*;
use crate::state;
use crate::store::tables::{MemoryTables, RawRow};

const UNIT: &str = "hq:10.0.0.0/24";
const LIMIT: u64 = 60_000;

struct ExpiryFixture {
    tables: MemoryTables,
    index: u64,
    at_ms: u64,
    claim: u64,
    seq: u64,
    /// Where the device is read.
    unit: &'static str,
}

impl ExpiryFixture {
    fn new() -> Self {
        let mut world = ExpiryFixture {
            tables: MemoryTables::default(),
            index: 0,
            at_ms: 1_000_000,
            claim: 0,
            seq: 0,
            unit: UNIT,
        };
        let cluster_version = quire_proto::CLUSTER_VERSION;
        let first = Some(Member { id: 1, name: "n1".into(), cluster_version, ..Member::default() });
        world.apply(Kind::Bootstrap(Bootstrap { first, ..Bootstrap::default() }));
        world.apply(Kind::PutSettings(PutSettings { expire_after_ms: LIMIT, ..PutSettings::default() }));
        world.claim = world.index + 1;
        world.renew(0, 0, true);
        world
    }

    fn apply(&mut self, kind: Kind) {
        self.index += 1;
        let command = Command { at_ms: self.at_ms, kind: Some(kind), ..Command::default() };
        self.tables.change(|tables| state::apply(tables, self.index, &command)).unwrap();
    }

    /// The claim after `later_ms`, from a leader that hears node 1 or not.
    fn renew(&mut self, renews: u64, later_ms: u64, heard: bool) {
        self.at_ms += later_ms;
        let heard = heard.then(|| Heard { node: 1, ..Heard::default() }).into_iter().collect();
        self.apply(Kind::Claim(Claim { node: 1, renews, heard, ..Claim::default() }));
    }

    fn grant(&mut self, node: u64) {
        self.grant_unit(node, "10.0.0.0/24");
    }

    fn grant_unit(&mut self, node: u64, prefix: &str) {
        let grant = Grant {
            unit: format!("hq:{prefix}"),
            node,
            zone: "hq".into(),
            prefix: prefix.into(),
            segment: prefix.into(),
            ..Grant::default()
        };
        self.apply(Kind::Plan(Plan { claim: self.claim, grants: vec![grant], drop_units: vec![] }));
    }

    fn drop_unit(&mut self, unit: &str) {
        let drop_units = vec![unit.to_owned()];
        self.apply(Kind::Plan(Plan { claim: self.claim, grants: vec![], drop_units }));
    }

    fn reach(&mut self, reachable: bool) {
        self.reach_to("10.0.0.0/24", reachable);
    }

    fn reach_to(&mut self, segment: &str, reachable: bool) {
        let reach =
            Reach { segment: segment.into(), hops: None, reachable, measured_at_ms: 1, ..Reach::default() };
        self.apply(Kind::ReportReach(ReportReach { node: 1, reaches: vec![reach] }));
    }

    fn read(&mut self) {
        self.seq += 1;
        let facts = Facts { serial: Some("CNB1001".into()), ..Facts::default() }.into();
        let observation = Observation {
            seq: self.seq,
            unit: self.unit.into(),
            address: "10.0.0.5:161".into(),
            at_ms: self.at_ms,
            what: Some(What::Reading(convert::encode(&Reading { facts, ..Reading::default() }))),
            ..Observation::default()
        };
        self.apply(Kind::Record(Record { node: 1, observations: vec![observation.encode_to_vec().into()] }));
    }

    /// The device did not answer, as the owner of a unit says.
    fn miss(&mut self, unit: &str) {
        self.seq += 1;
        let row = rows::unit(&self.tables, &unit.parse().unwrap()).unwrap().unwrap();
        let silence = Observation {
            seq: self.seq,
            unit: unit.into(),
            epoch: row.epoch,
            address: "10.0.0.5:161".into(),
            at_ms: self.at_ms + 1,
            what: Some(What::Silence(Silence { device: self.device().id })),
            ..Observation::default()
        };
        self.apply(Kind::Record(Record { node: 1, observations: vec![silence.encode_to_vec().into()] }));
    }

    /// What waits for the Web Admin of what the device is doing, with the entries' numbers.
    fn told(&self) -> Vec<(u64, String)> {
        let waiting: Vec<OutboxEntry> = self.tables.all(Table::Outbox, &[]).unwrap();
        waiting.into_iter().filter_map(|entry| Some((entry.seq, entry.news?.status))).collect()
    }

    /// The settings but for these exclusions.
    fn exclude(&mut self, exclude: &[&str]) {
        let exclude = exclude.iter().map(|prefix| (*prefix).to_owned()).collect();
        let settings = PutSettings { expire_after_ms: LIMIT, exclude, ..PutSettings::default() };
        self.apply(Kind::PutSettings(settings));
        self.renew(self.claim, 1, true);
    }

    fn device(&self) -> DeviceRow {
        self.tables.all(Table::Devices, &[]).unwrap().remove(0)
    }

    fn is_expired(&self) -> bool {
        self.device().expired_at_ms > 0
    }
}

fn ready() -> ExpiryFixture {
    let mut world = ExpiryFixture::new();
    world.grant(1);
    world.reach(true);
    world.read();
    world
}

#[test]
fn a_device_leaves_after_its_time_and_comes_back_with_its_id() {
    let mut world = ready();
    let id = world.device().id;
    for _ in 0..LIMIT / 1_000 {
        world.renew(world.claim, 1_000, true);
        assert!(!world.is_expired());
    }
    world.renew(world.claim, 1_000, true);
    assert!(world.is_expired());
    assert_eq!(rows::meta(&world.tables).unwrap().expired, 1);
    world.read();
    assert_eq!((world.device().id, world.device().expired_at_ms), (id, 0));
    assert_eq!(rows::meta(&world.tables).unwrap().expired, 0);
    let events: Vec<EventRow> = world.tables.all(Table::Events, &[]).unwrap();
    assert_eq!(events.iter().map(|event| event.kind.as_str()).collect::<Vec<_>>(), ["expired", "came-back"]);
    assert_eq!(rows::meta(&world.tables).unwrap().events, 2);
}

#[test]
fn an_outage_of_the_collectors_counts_for_nothing() {
    let mut world = ready();
    // No majority for a year.
    world.renew(world.claim, 365 * 24 * 3_600_000, true);
    // The owner is away, then it does not reach the segment, then nobody has the unit.
    for _ in 0..100 {
        world.renew(world.claim, 1_000, false);
    }
    world.reach(false);
    for _ in 0..100 {
        world.renew(world.claim, 1_000, true);
    }
    world.reach(true);
    world.grant(0);
    for _ in 0..100 {
        world.renew(world.claim, 1_000, true);
    }
    assert!(!world.is_expired());
}

#[test]
fn what_a_lost_node_read_does_not_grow_old_after_a_recovery() {
    let mut world = ready();
    let keep = Some(Member { id: 9, name: "n9".into(), ..Member::default() });
    world.apply(Kind::Recover(Recover {
        base: crate::state::recover::next_base(world.index),
        keep,
        by: "op".into(),
    }));
    assert_eq!(rows::members(&world.tables).unwrap()[0].id, 9);
    for _ in 0..=LIMIT / 1_000 {
        world.renew(0, 1_000, false);
    }
    assert!(!world.is_expired());
}

#[test]
fn a_printer_on_a_nodes_own_cable_leaves_after_its_time_too() {
    let mut world = ExpiryFixture::new();
    world.unit = "hq:10.0.0.9/32";
    for _ in 0..30 {
        world.renew(world.claim, 1_000, true);
    }
    world.read();
    // As it was read before the cluster's time began.
    let old = DeviceRow { served_mark_ms: 0, ..world.device() };
    world.tables.change(|tables| tables.put(Table::Devices, old.id.as_bytes(), &old));
    assert_eq!(idle_ms(&world.tables, &rows::meta(&world.tables).unwrap(), &old).unwrap(), 0);
    world.renew(world.claim, 1_000, true);
    for _ in 0..LIMIT / 1_000 {
        world.renew(world.claim, 1_000, true);
        assert!(!world.is_expired(), "it begins when it is looked at first");
    }
    world.renew(world.claim, 1_000, true);
    assert!(world.is_expired());
    world.read();
    assert!(!world.is_expired());
    for _ in 0..=LIMIT / 1_000 {
        assert!(!world.is_expired());
        world.renew(world.claim, 1_000, true);
    }
    assert!(world.is_expired());
    // Once a plan has it, the unit's time counts.
    world.read();
    world.grant_unit(1, "10.0.0.9/32");
    for _ in 0..=LIMIT / 1_000 {
        world.renew(world.claim, 1_000, true);
    }
    assert!(!world.is_expired(), "nobody reached it");
    world.reach_to("10.0.0.9/32", true);
    for _ in 0..=LIMIT / 1_000 {
        assert!(!world.is_expired());
        world.renew(world.claim, 1_000, true);
    }
    assert!(world.is_expired());
}

/// Counts the rows that are read.
struct CountingTables<'t>(&'t MemoryTables, Cell<usize>);

impl TableRead for CountingTables<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, TableError> {
        self.1.set(self.1.get() + 1);
        self.0.get(table, key)
    }

    fn between(&self, table: Table, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<RawRow>, TableError> {
        let rows = self.0.between(table, from, to, limit)?;
        self.1.set(self.1.get() + rows.len());
        Ok(rows)
    }
}

#[test]
fn a_measured_way_and_a_node_that_goes_cost_the_same_however_many_units_are_elsewhere() {
    let mut world = ready();
    let segment = "10.0.0.0/24".to_owned();
    let measured = Reach { segment, hops: Some(2), reachable: true, ..Reach::default() };
    let kinds = [
        Kind::ReportReach(ReportReach { node: 1, reaches: vec![measured] }),
        Kind::Claim(Claim { node: 1, renews: world.claim, ..Claim::default() }),
    ];
    let read = |world: &ExpiryFixture| {
        kinds.clone().map(|kind| {
            let tables = CountingTables(&world.tables, Cell::default());
            let command = Command { at_ms: world.at_ms, kind: Some(kind), ..Command::default() };
            state::apply(&mut Overlay::new(&tables), world.index + 1, &command).unwrap();
            tables.1.get()
        })
    };
    let before = read(&world);
    for n in 0..20 {
        world.grant_unit(1, &format!("10.1.{n}.0/24"));
    }
    assert_eq!(read(&world), before);
}

#[derive(Clone, Debug)]
enum Step {
    Pass { ms: u64, heard: bool },
    Reach(bool),
    Grant(bool),
    Read,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (prop_oneof![500u64..10_000, 10_001u64..1_000_000_000], prop::bool::weighted(0.8))
            .prop_map(|(ms, heard)| Step::Pass { ms, heard }),
        1 => any::<bool>().prop_map(Step::Reach),
        1 => any::<bool>().prop_map(Step::Grant),
        1 => Just(Step::Read),
    ]
}

proptest! {
    /// Through outages of every kind: the device is expired exactly when it could have been read for longer
    /// than the limit and was not.
    #[test]
    fn only_time_in_which_it_could_be_read_counts(steps in proptest::collection::vec(step(), 0..120)) {
        let mut world = ready();
        let (mut heard, mut reach, mut granted, mut idle) = (true, true, true, 0);
        for step in steps {
            match step {
                Step::Pass { ms, heard: now } => {
                    // What passed, passed under those that were heard when it began.
                    if ms <= MAX_RENEWAL_GAP_MS && heard && reach && granted {
                        idle += ms;
                    }
                    world.renew(world.claim, ms, now);
                    heard = now;
                }
                Step::Reach(now) => {
                    world.reach(now);
                    reach = now;
                }
                Step::Grant(now) => {
                    world.grant(u64::from(now));
                    granted = now;
                }
                Step::Read => {
                    world.read();
                    idle = 0;
                }
            }
            let meta = rows::meta(&world.tables).unwrap();
            prop_assert_eq!(idle_ms(&world.tables, &meta, &world.device()).unwrap(), idle);
            prop_assert_eq!(world.is_expired(), idle > LIMIT);
        }
    }
}

#[test]
fn a_silent_device_grows_old_in_the_unit_that_its_own_was_cut_into() {
    const HALF: &str = "hq:10.0.0.0/25";
    let mut world = ready();
    world.grant_unit(1, "10.0.0.0/25");
    world.reach_to("10.0.0.0/25", true);
    world.drop_unit(UNIT);
    world.miss(HALF);
    assert_eq!((world.device().unit.as_str(), world.device().misses), (HALF, 1));
    assert_eq!(rows::unit(&world.tables, &HALF.parse().unwrap()).unwrap().unwrap().devices, 1);
    for _ in 0..LIMIT / 1_000 {
        world.renew(world.claim, 1_000, true);
        assert!(!world.is_expired());
    }
    world.renew(world.claim, 1_000, true);
    assert!(world.is_expired());
}

#[test]
fn a_device_in_a_segment_that_is_searched_no_more_leaves_the_reports() {
    let mut world = ready();
    world.drop_unit(UNIT);
    for _ in 0..LIMIT / 1_000 {
        world.renew(world.claim, 1_000, true);
        assert!(!world.is_expired());
    }
    world.renew(world.claim, 1_000, true);
    assert!(world.is_expired());
}

fn word(status: &str, seq: u64) -> (u64, String) {
    (seq, status.to_owned())
}

/// The Web Admin has the device's reading, twice, and who it is: entries 1 to 3.
fn enrolled() -> ExpiryFixture {
    let mut world = ready();
    world.apply(Kind::Enroll(Enroll::default()));
    world.apply(Kind::Ack(Ack { claim: world.claim, through: 3, sent_bytes: 0 }));
    world
}

#[test]
fn the_web_admin_hears_that_a_device_is_offline_once_however_often_it_comes_and_goes() {
    let mut world = enrolled();
    world.miss(UNIT);
    assert!(world.told().is_empty(), "one miss is never offline");
    world.miss(UNIT);
    assert_eq!(world.told(), [word("offline", 4)]);
    world.miss(UNIT);
    world.renew(world.claim, 1_000, true);
    assert_eq!(world.told(), [word("offline", 4)], "that is no news");
    for last in [6, 8] {
        // Its reading tells that it is back.
        world.read();
        world.miss(UNIT);
        world.miss(UNIT);
        assert_eq!(world.told(), [word("offline", last)], "what waited makes room");
    }
    // Another Web Admin knows nothing of it.
    world.apply(Kind::Enroll(Enroll::default()));
    world.renew(world.claim, 1_000, true);
    assert_eq!(world.told(), [word("offline", 11)]);
    world.renew(world.claim, 1_000, true);
    assert_eq!(world.told(), [word("offline", 11)]);
}

#[test]
fn who_is_offline_takes_no_room_from_readings_that_wait_for_the_first_web_admin() {
    let mut world = ready();
    (0..3).for_each(|_| world.miss(UNIT));
    world.renew(world.claim, 1_000, true);
    assert!(world.told().is_empty());
    world.apply(Kind::Enroll(Enroll::default()));
    world.renew(world.claim, 1_000, true);
    assert_eq!(world.told(), [word("offline", 4)]);
}

#[test]
fn nobody_knows_what_an_excluded_device_is_doing() {
    let idle =
        |world: &ExpiryFixture| rows::status(&world.device(), Some(Status::Idle)) == Some(Status::Idle);
    let mut world = enrolled();
    world.exclude(&["10.0.0.64/26", "10.0.0.5/32"]);
    assert_eq!((idle(&world), world.told()), (false, vec![word("unknown", 4)]));
    world.exclude(&["10.0.0.64/26"]);
    assert_eq!((idle(&world), world.told()), (true, vec![word("", 5)]), "as far as it said");
    world.exclude(&["10.0.0.0/24"]);
    world.read();
    assert!(idle(&world), "whoever read it knows");
}

#[test]
fn a_device_that_is_in_no_unit_any_more_is_unknown_as_soon_as_the_plan_has_settled() {
    const HALF: &str = "hq:10.0.0.0/25";
    let idle =
        |world: &ExpiryFixture| rows::status(&world.device(), Some(Status::Idle)) == Some(Status::Idle);
    let mut world = enrolled();
    world.drop_unit(UNIT);
    world.renew(world.claim, 1_000, true);
    assert!(idle(&world), "the unit that takes over may come with the next entry");
    world.grant_unit(1, "10.0.0.0/25");
    world.renew(world.claim, REPLAN_GRACE_MS, true);
    assert!(idle(&world), "its owner reads it");
    world.grant_unit(0, "10.0.0.0/25");
    world.renew(world.claim, REPLAN_GRACE_MS, true);
    assert!(idle(&world), "the next owner will");
    assert!(world.told().is_empty());

    world.drop_unit(HALF);
    world.renew(world.claim, REPLAN_GRACE_MS, true);
    assert_eq!((idle(&world), world.told()), (false, vec![word("unknown", 4)]));
    world.drop_unit("hq:10.9.0.0/24");
    world.renew(world.claim, 1_000, true);
    assert!(!idle(&world), "whatever else is planned");
    world.grant(1);
    world.renew(world.claim, 1_000, true);
    assert_eq!((idle(&world), world.told()), (true, vec![word("", 5)]), "as far as it said");
}
