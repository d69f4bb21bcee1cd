//! Tests of the state machine, command by command, and the fixture that its other tests share.

use bytes::Bytes;
use proptest::prelude::*;
use prost::Message;
use quire_proto::convert;
use quire_proto::reading::{Counters, Facts, Reading};
use quire_proto::store::observation::What;
use quire_proto::store::{
    Grant, Observation, OutboxEntry, PutSettings, Reach, ReadingRow, Record, Recover, Release, ReportCosts,
    ReportReach, Silence, SweepMark, UnitCost,
};

use super::*;
use crate::store::tables::{MemoryTables, TableRead};

mod approvals;
mod blocks;
mod clock_jump;
mod healing;
mod hide;
mod leader;
mod life;
mod reach_reports;
mod repeats;
mod search;
mod sent_packets;
mod settings_size;
mod takeovers;
mod upkeep;
mod versions;

/// A one-node cluster with one granted unit, to which a test applies commands. The default one has empty tables.
#[derive(Default)]
pub(crate) struct StateFixture {
    pub(crate) tables: MemoryTables,
    pub(super) index: u64,
    pub(super) claim: u64,
}

impl StateFixture {
    pub(super) fn new() -> Self {
        let mut state = StateFixture::default();
        let cluster_version = quire_proto::CLUSTER_VERSION;
        let first = Member { id: 1, name: "n1".into(), cluster_version, ..Member::default() };

        state.apply_ok(Kind::Bootstrap(Bootstrap {
            cluster_id: Bytes::from_static(&[7; 16]),
            first: Some(first),
            ..Bootstrap::default()
        }));

        state.take_claim(1_000 + state.index, []);
        state.grant(1);
        state
    }

    /// The same with three members, at a cluster version.
    pub(super) fn of_three(cluster_version: u32) -> Self {
        let mut state = StateFixture::new();
        state.edit_meta(|meta| meta.cluster_version = cluster_version);

        let first = rows::members(&state.tables).unwrap().remove(0);
        for id in [2, 3] {
            state.put_member(&Member { id, name: format!("n{id}"), ..first.clone() });
        }
        state
    }

    pub(crate) fn edit_meta(&mut self, edit: impl FnOnce(&mut Meta)) {
        let mut meta = rows::meta(&self.tables).unwrap();
        edit(&mut meta);
        self.tables.change(|tables| rows::put_meta(tables, &meta));
    }

    fn put_unit(&mut self, unit: &UnitRow) {
        self.tables.change(|tables| tables.put(Table::Units, unit.unit.as_bytes(), unit));
    }

    pub(crate) fn apply_at(&mut self, at_ms: u64, kind: Kind) -> Answer {
        self.apply_command(&Command { at_ms, kind: Some(kind), ..Command::default() })
    }

    pub(super) fn apply_command(&mut self, command: &Command) -> Answer {
        self.index += 1;
        let outcome = self.tables.change(|tables| apply(tables, self.index, command));
        outcome.unwrap().result.unwrap()
    }

    pub(super) fn apply(&mut self, kind: Kind) -> Answer {
        self.apply_at(1_000 + self.index, kind)
    }

    pub(super) fn apply_ok(&mut self, kind: Kind) {
        self.apply_ok_at(1_000 + self.index, kind);
    }

    pub(super) fn apply_ok_at(&mut self, at_ms: u64, kind: Kind) {
        let answer = self.apply_at(at_ms, kind);
        assert!(!matches!(answer, Answer::Rejected(_)), "{answer:?}");
    }

    pub(super) fn apply_rejected(&mut self, kind: Kind) -> String {
        match self.apply(kind) {
            Answer::Rejected(why) => why,
            other => panic!("not refused: {other:?}"),
        }
    }

    /// Grants [`UNIT`] to a node without a hand-over, and returns the grant's epoch.
    pub(super) fn grant(&mut self, node: u64) -> u64 {
        let grant = Grant {
            unit: UNIT.into(),
            node,
            zone: "hq".into(),
            prefix: "10.0.0.0/24".into(),
            segment: "10.0.0.0/24".into(),
            ..Grant::default()
        };
        match self.apply(Kind::Plan(Plan { claim: self.claim, grants: vec![grant], drop_units: vec![] })) {
            Answer::Epoch(epoch) => epoch,
            other => panic!("{other:?}"),
        }
    }

    /// Grants [`UNIT`] to a node in a planned move from a live owner, and returns the grant's epoch.
    fn hand_over(&mut self, node: u64) -> u64 {
        let UnitRow { unit, zone, prefix, segment, .. } = self.unit();
        let grant = Grant { unit, zone, prefix, segment, node, hand_over: true, ..Grant::default() };
        match self.apply(Kind::Plan(Plan { claim: self.claim, grants: vec![grant], drop_units: vec![] })) {
            Answer::Epoch(epoch) => epoch,
            other => panic!("{other:?}"),
        }
    }

    fn release(&mut self, epoch: u64) {
        let release = Release { unit: UNIT.into(), epoch };
        self.apply_ok(Kind::Release(Releases { releases: vec![release] }));
    }

    /// The unit's owner, and the former owner that has yet to release it (0 for none).
    fn owners(&self) -> (u64, u64) {
        let unit = self.unit();
        (unit.node, unit.from)
    }

    /// Applies a node's observations, and returns the highest observation number that is stored for it.
    pub(super) fn record(&mut self, node: u64, observations: &[Observation]) -> u64 {
        match self.apply(record_command(node, observations)) {
            Answer::RecordedThrough(through) => through,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn devices(&self) -> Vec<DeviceRow> {
        self.tables.all(Table::Devices, &[]).unwrap()
    }

    pub(super) fn readings(&self) -> Vec<ReadingRow> {
        self.tables.all(Table::Readings, &[]).unwrap()
    }

    /// The entries that would be sent to the Web Admin.
    pub(super) fn outbox(&self) -> Vec<OutboxEntry> {
        let waiting = outbox::pending_entries(&self.tables, 0, usize::MAX).unwrap();
        waiting.into_iter().map(|(_, entry)| OutboxEntry::decode(entry).unwrap()).collect()
    }

    pub(super) fn unit(&self) -> UnitRow {
        self.tables.row(Table::Units, UNIT.as_bytes()).unwrap().unwrap()
    }
}

pub(super) const UNIT: &str = "hq:10.0.0.0/24";

pub(super) fn record_command(node: u64, observations: &[Observation]) -> Kind {
    let observations = observations.iter().map(|observation| observation.encode_to_vec().into()).collect();
    Kind::Record(Record { node, observations })
}

/// An observation of one reading of an HP LaserJet, made under the fixture's first grant. An empty serial number or MAC
/// address is left out.
fn observed(seq: u64, address: &str, serial: &str, mac: &str, total: u64) -> Observation {
    let reading = Reading {
        facts: Facts {
            vendor: Some("HP".into()),
            model: Some("LaserJet".into()),
            serial: (!serial.is_empty()).then(|| serial.to_owned()),
            mac: mac.parse().ok(),
            ..Facts::default()
        }
        .into(),
        counters: Counters { total: Some(total), ..Counters::default() },
        ..Reading::default()
    };
    Observation {
        seq,
        unit: UNIT.into(),
        epoch: 3,
        address: format!("{address}:161"),
        at_ms: 10_000 + seq,
        hops: Some(0),
        what: Some(What::Reading(convert::encode(&reading))),
        ..Observation::default()
    }
}

const MAC_A: &str = "00:20:6b:00:00:0a";
const MAC_B: &str = "00:20:6b:00:00:0b";

#[test]
fn range_cost_report_is_stored_only_from_a_member_with_the_current_ownership_epoch() {
    let mut state = StateFixture::new();
    let epoch = state.unit().epoch;
    let report = |node, unit: &str, epoch, cost| {
        let costs = vec![UnitCost { unit: unit.into(), epoch, cost }];
        Kind::ReportCosts(ReportCosts { node, costs })
    };

    state.apply_ok(report(1, UNIT, epoch, 7_000));
    assert_eq!(state.unit().cost, 7_000);

    state.apply_ok(report(1, UNIT, epoch - 1, 8_000));
    state.apply_ok(report(1, "hq:10.9.0.0/24", epoch, 8_000));
    state.apply_ok(report(1, "no unit", epoch, 8_000));
    state.apply_ok(report(1, UNIT, epoch, 0));
    assert_eq!(state.unit().cost, 7_000, "an old grant, an unknown unit and a cost of 0 are ignored");

    assert!(state.apply_rejected(report(9, UNIT, epoch, 8_000)).contains("not a member"));
}

#[test]
fn settings_with_sweep_again_request_a_sweep() {
    let mut state = StateFixture::new();

    state.apply_ok(Kind::PutSettings(PutSettings::default()));
    assert_eq!(state.unit().asked_at_ms, 0);

    state.apply_at(5_000, Kind::PutSettings(PutSettings { sweep_again: true, ..PutSettings::default() }));
    assert_eq!(state.unit().asked_at_ms, 5_000);
}

#[test]
fn address_range_handover_waits_until_the_former_owner_releases_the_range() {
    let mut state = StateFixture::new();
    let first = state.hand_over(2);
    assert_eq!(state.owners(), (2, 1));
    let second = state.hand_over(3);
    assert_eq!(state.owners(), (3, 1), "node 2 never began, so node 1 still works on it");

    state.release(first);
    assert_eq!(state.owners(), (3, 1), "a release for another grant is ignored");
    state.release(second);
    assert_eq!(state.owners(), (3, 0));

    state.hand_over(2);
    state.hand_over(3);
    assert_eq!(state.owners(), (3, 0), "node 3 never stopped working on it");

    state.hand_over(1);
    state.grant(2);
    assert_eq!(state.owners(), (2, 0), "a dead owner is not waited for");
}

#[test]
fn reading_of_a_locally_attached_printer_needs_no_range_ownership_and_is_never_late() {
    let mut state = StateFixture::new();
    let unit = "hq:10.0.0.11/32".to_owned();
    let local = Observation { local: true, epoch: 0, unit, ..observed(1, "10.0.0.11", "S1", MAC_A, 5) };
    let remote = Observation { local: false, seq: 2, ..local.clone() };

    state.record(1, &[local, remote]);

    let late: Vec<bool> = state.readings().into_iter().map(|row| row.late).collect();
    assert_eq!(late, [false, true]);
}

#[test]
fn one_reading_creates_its_device_history_row_and_outbox_entry() {
    let mut state = StateFixture::new();
    assert_eq!(state.record(1, &[observed(1, "10.0.0.5", "CNB1", MAC_A, 7)]), 1);

    let [device] = &state.devices()[..] else { panic!() };
    assert_eq!((device.address.as_str(), device.unit.as_str(), device.node), ("10.0.0.5:161", UNIT, 1));
    assert_eq!(state.readings().len(), 1);
    let [entry] = &state.outbox()[..] else { panic!() };
    assert_eq!(entry.seq, 1);
    assert_eq!(entry.row.as_ref().unwrap().id, state.readings()[0].id);
    assert_eq!(state.unit().devices, 1);
}

#[test]
fn observation_batch_sent_twice_is_stored_once() {
    let mut state = StateFixture::new();
    let both = [observed(1, "10.0.0.5", "CNB1", MAC_A, 7), observed(2, "10.0.0.6", "CNB2", MAC_B, 9)];

    state.record(1, &both);
    assert_eq!(state.record(1, &both), 2);
    assert_eq!((state.devices().len(), state.readings().len(), state.outbox().len()), (2, 2, 2));
}

#[test]
fn device_keeps_its_id_with_a_new_address_and_a_new_network_card() {
    let mut state = StateFixture::new();
    state.record(1, &[observed(1, "10.0.0.5", "CNB1", MAC_A, 7)]);
    let id = state.devices()[0].id.clone();

    state.record(1, &[observed(2, "10.0.0.9", "CNB1", MAC_A, 8), observed(3, "10.0.0.9", "CNB1", MAC_B, 9)]);

    let [device] = &state.devices()[..] else { panic!("{:?}", state.devices()) };
    assert_eq!(device.id, id);
    assert_eq!(device.addresses, ["10.0.0.9:161", "10.0.0.5:161"]);
    assert_eq!(state.unit().devices, 1);
}

#[test]
fn devices_that_swap_addresses_keep_their_identities() {
    let mut state = StateFixture::new();
    state.record(1, &[observed(1, "10.0.0.5", "CNB1", MAC_A, 7), observed(2, "10.0.0.6", "CNB2", MAC_B, 9)]);
    state.record(1, &[observed(3, "10.0.0.6", "CNB1", MAC_A, 8), observed(4, "10.0.0.5", "CNB2", MAC_B, 10)]);

    let mut devices = state.devices();
    devices.sort_by_key(|device| convert::decode(&device.reading).unwrap().facts.serial.clone());
    let addresses: Vec<_> = devices.iter().map(|device| device.address.as_str()).collect();
    assert_eq!(addresses, ["10.0.0.6:161", "10.0.0.5:161"]);
    assert_eq!(state.unit().devices, 2);
}

#[test]
fn new_device_at_a_known_address_takes_it_from_the_old_device() {
    let mut state = StateFixture::new();
    state.record(1, &[observed(1, "10.0.0.5", "CNB1", MAC_A, 7)]);
    state.record(1, &[observed(2, "10.0.0.5", "CNB2", MAC_B, 100)]);

    let devices = state.devices();
    assert_eq!(devices.len(), 2);
    let without_address = devices.iter().filter(|device| device.address.is_empty());
    assert_eq!(without_address.count(), 1, "the old device is no longer read there");
    assert_eq!(state.unit().devices, 1);
}

#[test]
fn anonymous_device_at_a_vacated_address_is_a_new_device() {
    let mut state = StateFixture::new();
    state.record(1, &[observed(1, "10.0.0.5", "CNB1", MAC_A, 7), observed(2, "10.0.0.9", "CNB1", MAC_A, 8)]);

    // It has the same model, and reports nothing else about itself.
    state.record(1, &[observed(3, "10.0.0.5", "", "", 100)]);

    let mut addresses: Vec<_> = state.devices().into_iter().map(|device| device.address).collect();
    addresses.sort();
    assert_eq!(addresses, ["10.0.0.5:161", "10.0.0.9:161"]);
    let evidence = state.devices().iter().map(|device| device.evidence.len()).max();
    assert_eq!(evidence, Some(3), "serial, card and one address, however often it moves");
}

#[test]
fn address_range_that_is_dropped_and_assigned_again_keeps_its_device_count() {
    let mut state = StateFixture::new();
    state.record(1, &[observed(1, "10.0.0.5", "CNB1", MAC_A, 7), observed(2, "10.0.0.6", "CNB2", MAC_B, 9)]);

    let drop_units = vec![UNIT.to_owned()];
    state.apply_ok(Kind::Plan(Plan { claim: state.claim, grants: vec![], drop_units }));
    state.grant(1);

    assert_eq!(state.unit().devices, 2);
}

#[test]
fn junk_serials_do_not_merge_devices() {
    let mut state = StateFixture::new();
    state.record(1, &[observed(1, "10.0.0.5", "0000000", "", 7), observed(2, "10.0.0.6", "0000000", "", 9)]);
    assert_eq!(state.devices().len(), 2);
}

#[test]
fn former_range_owners_readings_are_stored_as_late_and_its_sweep_progress_ignored() {
    let mut state = StateFixture::new();
    let epoch = state.grant(2);
    let mark = SweepMark { finished: true, done: 254, total: 254, ..SweepMark::default() };
    let sweep = |seq, epoch| Observation {
        what: Some(What::Sweep(mark.clone())),
        epoch,
        ..observed(seq, "", "", "", 0)
    };

    state.record(1, &[observed(1, "10.0.0.5", "CNB1", MAC_A, 7), sweep(2, 3)]);
    assert!(state.readings()[0].late);
    assert_eq!(state.devices().len(), 1, "a late reading still creates its device");
    assert_eq!(state.unit().swept_at_ms, 0, "node 1 no longer owns the unit");

    state.record(2, &[sweep(1, epoch)]);
    assert!(state.unit().swept_at_ms > 0);
}

#[test]
fn older_reading_does_not_replace_the_devices_latest_one() {
    let mut state = StateFixture::new();
    state.record(1, &[Observation { at_ms: 50_000, ..observed(1, "10.0.0.5", "CNB1", MAC_A, 70) }]);
    state.record(2, &[Observation { at_ms: 40_000, ..observed(1, "10.0.0.7", "CNB1", MAC_A, 60) }]);

    let device = &state.devices()[0];
    assert_eq!(convert::decode(&device.reading).unwrap().counters.total, Some(70));
    assert_eq!(device.address, "10.0.0.5:161");
    assert_eq!(device.addresses, ["10.0.0.5:161", "10.0.0.7:161"], "its earlier address is listed too");
    assert_eq!(state.readings().len(), 2);
}

#[test]
fn missed_read_counts_only_at_the_devices_current_address() {
    let mut state = StateFixture::new();
    state.record(1, &[observed(1, "10.0.0.5", "CNB1", MAC_A, 7)]);
    let id = state.devices()[0].id.clone();
    let silence = |seq, address| Observation {
        what: Some(What::Silence(Silence { device: id.clone() })),
        ..observed(seq, address, "", "", 0)
    };

    state.record(1, &[silence(2, "10.0.0.5"), silence(3, "10.0.0.8")]);
    assert_eq!(state.devices()[0].misses, 1);

    state.record(1, &[observed(4, "10.0.0.5", "CNB1", MAC_A, 7)]);
    assert_eq!(state.devices()[0].misses, 0);
}

#[test]
fn readings_from_hidden_addresses_never_enter_the_outbox() {
    let mut state = StateFixture::new();
    state.apply_ok(Kind::PutSettings(PutSettings {
        hide: vec!["10.0.0.0/29".into()],
        ..PutSettings::default()
    }));

    state.record(1, &[observed(1, "10.0.0.5", "CNB1", MAC_A, 7), observed(2, "10.0.0.60", "CNB2", MAC_B, 7)]);
    assert_eq!(state.outbox().len(), 1);
    assert_eq!(state.readings().len(), 2);

    // The first was taken in the hidden network, and is submitted after the device has left it.
    let late = |seq, address| Observation { at_ms: 20, ..observed(seq, address, "CNB2", MAC_B, 1) };
    state.record(1, &[late(3, "10.0.0.5"), late(4, "10.0.0.61")]);
    assert_eq!(state.outbox().len(), 2);
}

#[test]
fn range_assignments_and_outbox_acks_need_the_current_leader_epoch() {
    let mut state = StateFixture::new();
    let old_claim = state.claim;
    state.record(1, &[observed(1, "10.0.0.5", "CNB1", MAC_A, 7), observed(2, "10.0.0.6", "CNB2", MAC_B, 7)]);
    state.apply_ok(Kind::Claim(Claim { node: 2, renews: 0, ..Claim::default() }));

    assert!(
        state
            .apply_rejected(Kind::Claim(Claim { node: 1, renews: old_claim, ..Claim::default() }))
            .contains("no longer in force")
    );
    state.apply_rejected(Kind::Plan(Plan { claim: old_claim, ..Plan::default() }));
    state.apply_rejected(Kind::Ack(Ack { claim: old_claim, through: 2, sent_bytes: 0 }));

    let new_claim = rows::meta(&state.tables).unwrap().claim_epoch;
    state.apply_ok(Kind::Ack(Ack { claim: new_claim, through: 1, sent_bytes: 0 }));
    assert_eq!(state.outbox().iter().map(|entry| entry.seq).collect::<Vec<_>>(), [2]);

    state.apply_ok(Kind::Ack(Ack { claim: new_claim, through: 99, sent_bytes: 0 }));
    assert_eq!(rows::meta(&state.tables).unwrap().outbox_acked, 2, "capped at the last entry");
}

#[test]
fn full_outbox_drops_its_oldest_entry_only_if_the_site_was_never_enrolled() {
    for (was_enrolled, kept) in [(false, vec![50_000, 50_001]), (true, vec![1, 50_000, 50_001])] {
        let mut state = StateFixture::new();
        state.record(1, &[observed(1, "10.0.0.5", "CNB1", MAC_A, 1)]);
        state.edit_meta(|meta| {
            meta.outbox_next = 50_000;
            meta.was_enrolled = was_enrolled;
        });

        state.record(1, &[2, 3].map(|seq| observed(seq, "10.0.0.5", "CNB1", MAC_A, seq)));
        assert_eq!(Vec::from_iter(state.outbox().iter().map(|entry| entry.seq)), kept);
    }
}

#[test]
#[ignore = "full tier"]
fn outbox_before_enrolment_is_bounded_and_contiguous() {
    let mut state = StateFixture::new();
    let mut seq = 0;
    for _ in 0..51 {
        let batch: Vec<_> = (0..1_000)
            .map(|_| {
                seq += 1;
                observed(seq, "10.0.0.5", "CNB1", MAC_A, seq)
            })
            .collect();
        state.record(1, &batch);
    }

    let meta = rows::meta(&state.tables).unwrap();
    let numbers: Vec<u64> = state.outbox().iter().map(|entry| entry.seq).collect();
    assert_eq!(numbers.len(), 50_000);
    assert_eq!(numbers.first(), Some(&(meta.outbox_acked + 1)));
    assert_eq!(numbers.last(), Some(&(meta.outbox_next - 1)));

    state.apply_ok(Kind::Enroll(Enroll::default()));
    state.record(1, &[observed(seq + 1, "10.0.0.5", "CNB1", MAC_A, 7)]);
    let first = state.outbox()[0].seq;
    assert_eq!(
        (state.outbox().len(), first),
        (50_001, meta.outbox_acked + 3),
        "only the day's last old reading is kept, and the device is announced"
    );
    assert_eq!(rows::meta(&state.tables).unwrap().outbox_acked, meta.outbox_acked, "nothing was dropped");
}

#[test]
fn address_range_hop_count_is_the_latest_that_its_owner_measured() {
    let mut state = StateFixture::new();
    let row = |state: &StateFixture| {
        rows::units(&state.tables).unwrap().into_iter().find(|u| u.unit == UNIT).unwrap()
    };
    let report = |node, hops| {
        let segment = "10.0.0.0/24".to_owned();
        let reach = Reach { segment, hops, reachable: true, measured_at_ms: 1, ..Reach::default() };
        Kind::ReportReach(ReportReach { node, reaches: vec![reach] })
    };
    let epoch = row(&state).epoch;

    state.apply_ok(report(1, Some(2)));
    assert_eq!((row(&state).hops, row(&state).epoch), (Some(2), epoch));

    state.apply_ok(report(1, None));
    assert_eq!(row(&state).hops, None);

    state.grant(9);
    state.apply_ok(report(1, Some(7)));
    assert_eq!(row(&state).hops, None, "another node's distance is not the owner's");
}

#[test]
fn device_read_before_its_route_was_measured_gets_its_address_ranges_hop_count() {
    let mut state = StateFixture::new();
    let unmeasured = |seq, address| Observation { hops: None, ..observed(seq, address, address, "", 7) };
    state.record(1, &[unmeasured(1, "10.0.0.5")]);
    assert_eq!(state.devices()[0].hops, None);

    let segment = "10.0.0.0/24".to_owned();
    let reach = Reach { segment, hops: Some(2), reachable: true, measured_at_ms: 1, ..Reach::default() };
    state.apply_ok(Kind::ReportReach(ReportReach { node: 1, reaches: vec![reach] }));
    state.record(1, &[unmeasured(2, "10.0.0.6")]);

    let hops: Vec<_> = state.devices().iter().map(|device| device.hops).collect();
    assert_eq!(hops, [Some(2), Some(2)], "read before the report, and after it without hops");
}

#[test]
fn new_hop_count_of_a_huge_network_rewrites_no_device() {
    for (cluster_version, device_hops) in [(12, Some(2)), (13, None)] {
        let mut state = StateFixture::new();
        let segment = "10.0.0.0/8".to_owned();
        let grant = |third| {
            let prefix = format!("10.0.{third}.0/24");
            let unit = format!("hq:{prefix}");
            Grant { unit, node: 1, zone: "hq".into(), prefix, segment: segment.clone(), ..Grant::default() }
        };
        state.record(1, &[Observation { hops: None, ..observed(1, "10.0.0.5", "A", "", 7) }]);
        let grants = (0..100).map(grant).collect();
        state.apply_ok(Kind::Plan(Plan { claim: state.claim, grants, drop_units: vec![] }));
        let mut meta = rows::meta(&state.tables).unwrap();
        meta.cluster_version = cluster_version;
        state.tables.change(|tables| rows::put_meta(tables, &meta));

        let reach = Reach { segment, hops: Some(2), reachable: true, ..Reach::default() };
        state.apply_ok(Kind::ReportReach(ReportReach { node: 1, reaches: vec![reach] }));
        assert_eq!((state.unit().hops, state.devices()[0].hops), (Some(2), device_hops));
    }
}

#[test]
fn join_needs_a_known_unused_unexpired_token_and_a_free_name() {
    let mut state = StateFixture::new();
    let token = |id: &str| CreateToken {
        id: id.into(),
        secret_sha256: Bytes::from_static(b"secret"),
        expires_at_ms: 1_000_000,
        by: "op".into(),
        ..CreateToken::default()
    };
    let join = |id: &str, secret: &'static [u8], name: &str| Join {
        token_id: id.into(),
        token_secret_sha256: Bytes::from_static(secret),
        member: Some(Member {
            name: name.into(),
            address: name.into(),
            cluster_version: quire_proto::CLUSTER_VERSION,
            ..Member::default()
        }),
    };

    state.apply_ok(Kind::CreateToken(token("a")));
    state.apply_ok(Kind::CreateToken(token("b")));

    assert!(state.apply_rejected(Kind::Join(join("x", b"secret", "n2"))).contains("not known"));
    assert!(state.apply_rejected(Kind::Join(join("a", b"guess", "n2"))).contains("not known"));
    let taken = state.apply_rejected(Kind::Join(join("a", b"secret", "n1")));
    assert!(taken.contains("node `n1`") && taken.contains("was alive a moment ago"), "{taken}");

    state.apply_ok(Kind::Join(join("a", b"secret", "n2")));
    let index = state.index;
    assert!(rows::member(&state.tables, NodeId(index)).unwrap().is_some(), "the id is the log index");

    assert!(state.apply_rejected(Kind::Join(join("a", b"secret", "n3"))).contains("used before"));
    let late = state.apply_at(1_000_000, Kind::Join(join("b", b"secret", "n3")));
    assert!(matches!(late, Answer::Rejected(why) if why.contains("expired")));
}

#[test]
fn cluster_recovery_leaves_one_member_and_renumbers_the_outbox() {
    let mut state = StateFixture::new();
    state.record(1, &[observed(1, "10.0.0.5", "CNB1", MAC_A, 7), observed(2, "10.0.0.6", "CNB2", MAC_B, 9)]);
    state.apply_ok(Kind::Ack(Ack { claim: state.claim, through: 1, sent_bytes: 0 }));
    let waiting: Vec<_> = state.outbox().into_iter().map(|entry| entry.row).collect();

    let base = crate::state::recover::next_base(state.index);
    let keep = Member { id: 9, name: "n9".into(), ..Member::default() };
    let recover = |base| Kind::Recover(Recover { base, keep: Some(keep.clone()), by: "op".into() });
    assert!(state.apply_rejected(recover(1)).contains("taken"));

    let open = TokenRow { id: "open".into(), ..TokenRow::default() };
    state.tables.change(|tables| tables.put(Table::Tokens, b"open", &open));
    state.apply_ok(recover(base));

    assert_eq!(state.tables.row::<TokenRow>(Table::Tokens, b"open").unwrap(), None, "it may have been used");
    assert_eq!(rows::members(&state.tables).unwrap(), std::slice::from_ref(&keep));
    let numbered: Vec<_> = state.outbox().into_iter().map(|entry| (entry.seq, entry.row)).collect();
    assert_eq!(numbered, [(base, waiting[0].clone())], "what was not acknowledged, and nothing else");
    let meta = rows::meta(&state.tables).unwrap();
    assert_eq!((meta.outbox_base, meta.outbox_acked, meta.outbox_next), (base, base - 1, base + 1));
    assert_eq!(state.devices().len(), 2, "the devices stay");

    state.apply_ok(recover(base));
    assert_eq!(rows::meta(&state.tables).unwrap(), meta, "a repeated recovery changes nothing");

    assert!(crate::state::recover::next_base(base) > base);
    assert_eq!(crate::state::recover::next_base(base - 1), base);
}

#[test]
fn sweep_or_read_request_for_an_unknown_network_or_device_is_rejected_with_its_name() {
    let mut state = StateFixture::new();
    let ask = |what| Kind::Ask(Ask { by: "op".into(), what: Some(what) });

    assert!(state.apply_rejected(ask(AskWhat::SweepSegment("10.9.0.0/16".into()))).contains("10.9.0.0/16"));
    assert!(state.apply_rejected(ask(AskWhat::ReadDevice("nobody".into()))).contains("nobody"));

    state.apply_ok(ask(AskWhat::SweepSegment("10.0.0.0/24".into())));
    assert!(state.unit().asked_at_ms > 0);
}

#[test]
fn requested_sweep_is_due_even_if_the_last_one_ended_in_the_future() {
    let mut state = StateFixture::new();
    let ahead = u64::MAX / 2;
    let sweep = Some(SweepMark { started_at_ms: ahead, finished: true, ..SweepMark::default() });
    let unit = UnitRow { sweep, swept_at_ms: ahead, ..state.unit() };
    state.tables.change(|tables| tables.put(Table::Units, UNIT.as_bytes(), &unit));

    state.apply_ok(Kind::Ask(Ask { by: "op".into(), what: Some(AskWhat::SweepSegment(String::new())) }));

    let unit = state.unit();
    let schedule = crate::calendar::Schedule::default();
    assert!(crate::schedule::progress::is_due(&unit, &schedule, quire_proto::id::Millis(unit.asked_at_ms)));
    assert!(!crate::schedule::progress::is_done(&unit));
}

/// One random reading: the node, the device's serial number, its host address, and whether it reports a MAC.
fn step() -> impl Strategy<Value = (u64, u8, u8, bool)> {
    (1u64..3, 0u8..4, 0u8..4, any::<bool>())
}

crate::slow_tests::slow_proptest! {
    cases = 256;

    /// After any readings: outbox numbers are contiguous, no two devices have one address, every evidence key points
    /// to a device that lists it, and the address index matches the devices.
    #[test]
    fn device_tables_and_outbox_stay_consistent_after_any_sequence_of_readings(steps in proptest::collection::vec(step(), 0..40)) {
        let mut state = StateFixture::new();
        let mut seqs = [0u64; 3];
        for (node, serial, host, with_mac) in steps {
            let seq = &mut seqs[usize::try_from(node).unwrap()];
            *seq += 1;
            let mac = if with_mac { format!("00:20:6b:00:00:0{serial}") } else { String::new() };
            let observation = observed(*seq, &format!("10.0.0.{host}"), &format!("SERIAL{serial}"), &mac, 7);
            state.record(node, &[observation]);
        }

        let numbers: Vec<u64> = state.outbox().iter().map(|entry| entry.seq).collect();
        prop_assert_eq!(&numbers, &(1..=numbers.len() as u64).collect::<Vec<_>>());

        let devices = state.devices();
        let mut addresses: Vec<_> = devices.iter().map(|d| &d.address).filter(|a| !a.is_empty()).collect();
        addresses.sort();
        let address_count = addresses.len();
        addresses.dedup();
        prop_assert_eq!(address_count, addresses.len());
        prop_assert_eq!(devices.len() as u64, rows::meta(&state.tables).unwrap().devices);
        prop_assert_eq!(u64::from(state.unit().devices), address_count as u64);

        for (key, id) in state.tables.range(Table::Evidence, &[], 1_000).unwrap() {
            let device: DeviceRow = state.tables.row(Table::Devices, &id).unwrap().unwrap();
            let key = String::from_utf8(key.to_vec()).unwrap();
            prop_assert!(device.evidence.contains(&key), "{key} points to a device that does not list it");
        }

        let place = |d: &DeviceRow| (rows::address_index_key(&d.zone, &d.address, &d.id), d.id.clone());
        let mut places: Vec<_> = devices.iter().map(place).collect();
        places.sort();
        let indexed = state.tables.range(Table::Places, &[], 1_000).unwrap().into_iter();
        let indexed: Vec<_> =
            indexed.map(|(key, id)| (key.to_vec(), String::from_utf8(id.to_vec()).unwrap())).collect();
        prop_assert_eq!(indexed, places);
    }
}

#[test]
fn forgetting_reachability_deletes_the_named_networks_and_needs_the_leader_epoch() {
    let mut state = StateFixture::new();
    let reach = |segment: &str| Reach { segment: segment.into(), reachable: true, ..Reach::default() };
    let reaches = vec![reach("10.1.0.0/24"), reach("10.2.0.0/24")];
    state.apply_ok(Kind::ReportReach(ReportReach { node: 1, reaches }));
    let forget = |claim| Kind::ForgetReaches(ForgetReaches { claim, segments: vec!["10.1.0.0/24".into()] });

    assert!(state.apply_rejected(forget(state.claim + 1)).contains("not in force"));
    state.apply_ok(forget(state.claim));

    let left: Vec<quire_proto::store::ReachRow> = state.tables.all(Table::Reach, &[]).unwrap();
    let left: Vec<String> = left.into_iter().filter_map(|row| row.reach).map(|reach| reach.segment).collect();
    assert_eq!(left, ["10.2.0.0/24"]);
}
