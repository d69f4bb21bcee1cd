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
    Reach, Record, Recover, ReportReach, RetireDevice, Silence, Upgrade,
};

use super::*;
use crate::state;
use crate::store::tables::{MemoryTables, RawRow};
use crate::version::{VERSION_13, VERSION_14};

const UNIT: &str = "hq:10.0.0.0/24";
const LIMIT: u64 = 60_000;

struct ExpiryFixture {
    tables: MemoryTables,
    index: u64,
    at_ms: u64,
    claim: u64,
    seq: u64,
    /// The unit in which the device is read.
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

    /// After `later_ms`, renews the claim with the epoch `renews`, or makes a new one if that is 0. `heard` says
    /// whether the leader hears node 1.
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

    /// Records a missed read of the device, reported by the owner of `unit`.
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

    /// The device statuses that wait in the outbox for the Web Admin, with their sequence numbers.
    fn queued_statuses(&self) -> Vec<(u64, String)> {
        let waiting: Vec<OutboxEntry> = self.tables.all(Table::Outbox, &[]).unwrap();
        waiting.into_iter().filter_map(|entry| Some((entry.seq, entry.news?.status))).collect()
    }

    /// Sets these exclusions, and renews the claim so that the devices are scanned.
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

/// A cluster whose one device has just been read in a served unit.
fn ready() -> ExpiryFixture {
    let mut world = ExpiryFixture::new();
    world.grant(1);
    world.reach(true);
    world.read();
    world
}

#[test]
fn long_unread_device_expires_and_comes_back_with_the_same_id() {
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
fn retired_device_leaves_its_units_count_from_version_14_until_it_answers_again() {
    let mut world = ready();
    world.tables.change(|tables| {
        let meta = Meta { cluster_version: VERSION_13, ..rows::meta(tables).unwrap() };
        rows::put_meta(tables, &meta);
        for member in rows::members(tables).unwrap() {
            let upgraded = Member { cluster_version: VERSION_14, ..member };
            tables.put(Table::Members, &number_key(upgraded.id), &upgraded);
        }
    });
    let retire = Kind::RetireDevice(RetireDevice {
        device: world.device().id,
        by: "operator".into(),
        all_replaced: false,
    });
    let active = |world: &ExpiryFixture| rows::active_devices_in(&rows::units(&world.tables).unwrap()[0]);

    world.apply(retire.clone());
    assert_eq!(active(&world), 1, "as release 0.6.0 applies it");
    world.apply(Kind::Upgrade(Upgrade { version: VERSION_14 }));
    assert_eq!(active(&world), 0);

    world.renew(world.claim, 1_000, true);
    world.read();
    assert_eq!(active(&world), 1);
    world.apply(retire);
    assert_eq!(active(&world), 0);

    world.apply(Kind::Plan(Plan { claim: world.claim, grants: vec![], drop_units: vec![UNIT.into()] }));
    world.grant(1);
    assert_eq!(active(&world), 0, "after its network was removed and added again");
}

#[test]
fn retired_device_keeps_its_data_and_comes_back_with_the_same_id() {
    let mut world = ready();
    let before = world.device();

    for device in [before.id.as_str(), before.id.as_str(), "unknown"] {
        world.apply(Kind::RetireDevice(RetireDevice {
            device: device.into(),
            by: "operator".into(),
            all_replaced: false,
        }));
    }
    world.miss(UNIT);
    assert_eq!((world.device().expired_at_ms, world.device().reading), (world.at_ms, before.reading));
    assert_eq!(rows::meta(&world.tables).unwrap().expired, 1);

    world.renew(world.claim, 1_000, true);
    world.read();
    assert_eq!((world.device().id, world.device().expired_at_ms), (before.id, 0));
    let events: Vec<EventRow> = world.tables.all(Table::Events, &[]).unwrap();
    assert_eq!(events.iter().map(|event| event.kind.as_str()).collect::<Vec<_>>(), ["retired", "came-back"]);
}

#[test]
fn outages_of_quorum_owner_or_route_do_not_count_towards_device_expiry() {
    let mut world = ready();
    // No quorum for a year.
    world.renew(world.claim, 365 * 24 * 3_600_000, true);

    // The owner is down, then it cannot reach the segment, then the unit has no owner.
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
fn devices_of_a_lost_node_do_not_expire_after_a_cluster_recovery() {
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
fn directly_attached_printer_expires_by_the_clusters_clock() {
    let mut world = ExpiryFixture::new();
    world.unit = "hq:10.0.0.9/32";
    for _ in 0..30 {
        world.renew(world.claim, 1_000, true);
    }
    world.read();

    // As if it had been read before the cluster's clock started.
    let old = DeviceRow { served_mark_ms: 0, ..world.device() };
    world.tables.change(|tables| tables.put(Table::Devices, old.id.as_bytes(), &old));
    assert_eq!(idle_ms(&world.tables, &rows::meta(&world.tables).unwrap(), &old).unwrap(), 0);

    world.renew(world.claim, 1_000, true);
    for _ in 0..LIMIT / 1_000 {
        world.renew(world.claim, 1_000, true);
        assert!(!world.is_expired(), "the count starts at the first scan");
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

    // Once its unit is in a plan, the unit's clock counts.
    world.read();
    world.grant_unit(1, "10.0.0.9/32");
    for _ in 0..=LIMIT / 1_000 {
        world.renew(world.claim, 1_000, true);
    }
    assert!(!world.is_expired(), "no node has reached it");

    world.reach_to("10.0.0.9/32", true);
    for _ in 0..=LIMIT / 1_000 {
        assert!(!world.is_expired());
        world.renew(world.claim, 1_000, true);
    }
    assert!(world.is_expired());
}

/// Counts the rows that are read.
struct CountingTables<'t> {
    inner: &'t MemoryTables,
    rows_read: Cell<usize>,
}

impl TableRead for CountingTables<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, TableError> {
        self.rows_read.set(self.rows_read.get() + 1);
        self.inner.get(table, key)
    }

    fn between(&self, table: Table, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<RawRow>, TableError> {
        let rows = self.inner.between(table, from, to, limit)?;
        self.rows_read.set(self.rows_read.get() + rows.len());
        Ok(rows)
    }
}

#[test]
fn expiry_cost_of_a_reachability_report_or_lost_node_does_not_grow_with_ranges() {
    let mut world = ready();
    let segment = "10.0.0.0/24".to_owned();
    let measured = Reach { segment, hops: Some(2), reachable: true, ..Reach::default() };
    let kinds = [
        Kind::ReportReach(ReportReach { node: 1, reaches: vec![measured] }),
        Kind::Claim(Claim { node: 1, renews: world.claim, ..Claim::default() }),
    ];

    let rows_read = |world: &ExpiryFixture| {
        kinds.clone().map(|kind| {
            let tables = CountingTables { inner: &world.tables, rows_read: Cell::default() };
            let command = Command { at_ms: world.at_ms, kind: Some(kind), ..Command::default() };
            state::apply(&mut Overlay::new(&tables), world.index + 1, &command).unwrap();
            tables.rows_read.get()
        })
    };

    let before = rows_read(&world);
    for n in 0..20 {
        world.grant_unit(1, &format!("10.1.{n}.0/24"));
    }
    assert_eq!(rows_read(&world), before);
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

crate::slow_tests::slow_proptest! {
    cases = 256;

    /// Through outages of every kind, the device is expired exactly when it could have been read for longer than the
    /// limit and was not.
    #[test]
    fn time_counts_towards_device_expiry_only_while_the_device_could_be_read(steps in proptest::collection::vec(step(), 0..120)) {
        let mut world = ready();
        let mut heard = true;
        let mut reach = true;
        let mut granted = true;
        let mut idle = 0;

        for step in steps {
            match step {
                Step::Pass { ms, heard: now } => {
                    // The elapsed time counts by whether the node was heard at its beginning.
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
fn silent_device_still_expires_after_its_address_range_is_split() {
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
fn device_in_a_segment_that_is_no_longer_searched_expires() {
    let mut world = ready();
    world.drop_unit(UNIT);

    for _ in 0..LIMIT / 1_000 {
        world.renew(world.claim, 1_000, true);
        assert!(!world.is_expired());
    }

    world.renew(world.claim, 1_000, true);
    assert!(world.is_expired());
}

fn status_entry(status: &str, seq: u64) -> (u64, String) {
    (seq, status.to_owned())
}

/// An enrolled cluster whose Web Admin has acknowledged entries 1 to 3: the device's reading, twice, and its identity.
fn enrolled() -> ExpiryFixture {
    let mut world = ready();
    world.apply(Kind::Enroll(Enroll::default()));
    world.apply(Kind::Ack(Ack { claim: world.claim, through: 3, sent_bytes: 0 }));
    world
}

#[test]
fn outbox_holds_one_offline_status_however_often_the_device_comes_and_goes() {
    let mut world = enrolled();
    world.miss(UNIT);
    assert!(world.queued_statuses().is_empty(), "one miss is never offline");

    world.miss(UNIT);
    assert_eq!(world.queued_statuses(), [status_entry("offline", 4)]);

    world.miss(UNIT);
    world.renew(world.claim, 1_000, true);
    assert_eq!(world.queued_statuses(), [status_entry("offline", 4)], "the status has not changed");

    for last in [6, 8] {
        // The reading itself shows that it is back.
        world.read();
        world.miss(UNIT);
        world.miss(UNIT);
        assert_eq!(world.queued_statuses(), [status_entry("offline", last)], "it replaces the queued one");
    }

    // A new Web Admin does not have the status yet.
    world.apply(Kind::Enroll(Enroll::default()));
    world.renew(world.claim, 1_000, true);
    assert_eq!(world.queued_statuses(), [status_entry("offline", 11)]);
    world.renew(world.claim, 1_000, true);
    assert_eq!(world.queued_statuses(), [status_entry("offline", 11)]);
}

#[test]
fn offline_device_status_is_not_queued_for_upload_before_the_first_enrolment() {
    let mut world = ready();
    (0..3).for_each(|_| world.miss(UNIT));
    world.renew(world.claim, 1_000, true);
    assert!(world.queued_statuses().is_empty());

    world.apply(Kind::Enroll(Enroll::default()));
    world.renew(world.claim, 1_000, true);
    assert_eq!(world.queued_statuses(), [status_entry("offline", 4)]);
}

#[test]
fn excluded_device_has_the_status_unknown_until_it_is_read() {
    let idle =
        |world: &ExpiryFixture| rows::status(&world.device(), Some(Status::Idle)) == Some(Status::Idle);
    let mut world = enrolled();

    world.exclude(&["10.0.0.64/26", "10.0.0.5/32"]);
    assert_eq!((idle(&world), world.queued_statuses()), (false, vec![status_entry("unknown", 4)]));

    world.exclude(&["10.0.0.64/26"]);
    assert_eq!((idle(&world), world.queued_statuses()), (true, vec![status_entry("", 5)]), "as last read");

    world.exclude(&["10.0.0.0/24"]);
    world.read();
    assert!(idle(&world), "a reading shows the status");
}

#[test]
fn status_of_a_device_in_no_assigned_range_becomes_unknown_after_a_grace_period() {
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
    assert!(world.queued_statuses().is_empty());

    world.drop_unit(HALF);
    world.renew(world.claim, REPLAN_GRACE_MS, true);
    assert_eq!((idle(&world), world.queued_statuses()), (false, vec![status_entry("unknown", 4)]));

    world.drop_unit("hq:10.9.0.0/24");
    world.renew(world.claim, 1_000, true);
    assert!(!idle(&world), "dropping another unit does not restart the grace period");

    world.grant(1);
    world.renew(world.claim, 1_000, true);
    assert_eq!((idle(&world), world.queued_statuses()), (true, vec![status_entry("", 5)]), "as last read");
}

#[test]
fn each_device_of_a_site_with_several_pages_expires_once() {
    let mut world = ready();
    let device = world.device();
    for id in (0..SCAN_BATCH).map(|n| n.to_string()) {
        let row = DeviceRow { id, ..device.clone() };
        world.tables.change(|tables| tables.put(Table::Devices, row.id.as_bytes(), &row));
    }

    for _ in 0..LIMIT / MAX_RENEWAL_GAP_MS + 6 {
        world.renew(world.claim, MAX_RENEWAL_GAP_MS, true);
    }
    assert_eq!(rows::meta(&world.tables).unwrap().expired, SCAN_BATCH as u64 + 1);
}

#[test]
fn device_does_not_expire_early_in_a_cluster_without_a_stored_limit() {
    let mut world = ready();
    world.apply(Kind::PutSettings(PutSettings::default()));
    world.renew(world.claim, MAX_RENEWAL_GAP_MS, true);
    assert!(!world.is_expired());
}
