//! Tests of a device that both its owner and a stand-in have read.

use super::*;
use crate::metering::meters;

/// Submits readings given as (node, seconds, total), where node 1 owns the unit. Returns the usage, and the stored
/// totals in order of time.
fn submit_from_nodes(readings: &[(u64, u64, u64)]) -> (u64, Vec<u64>) {
    let mut state = StateFixture::new();
    let owner_epoch = state.unit().epoch;
    assert_eq!(state.unit().node, 1);

    for (seq, &(node, seconds, total)) in (1..).zip(readings) {
        let at_ms = NOW - HOUR + seconds * 1_000;
        let sighting =
            TestSighting { serial: Some(1), mac: None, engine: None, host: 1, total: Some(total), at_ms };
        let epoch = if node == 1 { owner_epoch } else { 0 };
        let encoded = prost::Message::encode_to_vec(&Observation { epoch, ..observation(seq, &sighting) });
        state.apply_at(
            NOW,
            Kind::Record(quire_proto::store::Record { node, observations: vec![encoded.into()] }),
        );
    }

    let events: Vec<EventRow> = state.tables.all(Table::Events, &[]).unwrap();
    assert_eq!(events, []);

    let mut stored: Vec<quire_proto::store::ReadingRow> = state.tables.all(Table::Readings, &[]).unwrap();
    stored.sort_by_key(|row| row.at_ms);
    let totals = stored.iter().filter_map(|row| convert::decode(&row.reading).ok()?.counters.total);
    (meters::usage(&state.devices()[0].meters[0]), totals.collect())
}

#[test]
fn spooled_readings_arriving_after_another_nodes_newer_ones_cause_no_counter_reset() {
    let readings = [
        (1, 0, 9_000),
        (3, 900, 9_300),
        (3, 1_500, 9_500),
        (1, 600, 9_200),
        (1, 1_200, 9_400),
        (1, 1_800, 9_600),
    ];
    assert_eq!(submit_from_nodes(&readings), (600, vec![9_000, 9_200, 9_300, 9_400, 9_500, 9_600]));
}

#[test]
fn readings_of_two_nodes_within_a_minute_are_ordered_by_their_totals() {
    let clock_ahead = [(1, 0, 9_000), (1, 600, 9_200), (3, 610, 9_190), (1, 1_200, 9_400)];
    assert_eq!(submit_from_nodes(&clock_ahead), (400, vec![9_000, 9_190, 9_200, 9_400]));

    let clock_behind = [(1, 0, 9_000), (1, 600, 9_200), (3, 590, 9_210), (1, 1_200, 9_400)];
    assert_eq!(submit_from_nodes(&clock_behind), (400, vec![9_000, 9_200, 9_210, 9_400]));
}

#[test]
fn twin_is_a_second_device_and_replaces_nothing() {
    let mut state = StateFixture::new();
    let twins = vec![quire_proto::store::Reader { node: 3, hosts: vec![1].into() }];
    let unit = quire_proto::store::UnitRow { twins, ..state.unit() };
    state.tables.change(|tables| tables.put(Table::Units, UNIT.as_bytes(), &unit));

    for (seq, node) in (1..).zip([1, 3, 1, 3]) {
        let sighting = at(seq, Some(node), None, 1, 1_000 * u64::from(node) + seq);
        state.record(node.into(), &[observation(seq, &sighting)]);
    }

    assert_eq!(events(&state), []);
    let mut devices = Vec::from_iter(
        state.devices().into_iter().map(|row| (row.node, row.address, meters::usage(&row.meters[0]))),
    );
    devices.sort();
    assert_eq!(devices, [(1, "10.0.0.1:161".to_owned(), 2), (3, "10.0.0.1:161".to_owned(), 2)]);
}
