//! Tests of a device that its owner and a node without a quorum have both read.

use super::*;
use crate::metering::meters;

/// Hands in readings as (node, seconds, total), where node 1 owns the unit. Returns the usage and the stored totals by time.
fn hand_in_from(readings: &[(u64, u64, u64)]) -> (u64, Vec<u64>) {
    let mut world = StateFixture::new();
    let owner_epoch = world.unit().epoch;
    assert_eq!(world.unit().node, 1);

    for (seq, &(node, seconds, total)) in (1..).zip(readings) {
        let at_ms = NOW - HOUR + seconds * 1_000;
        let sight =
            TestSighting { serial: Some(1), mac: None, engine: None, host: 1, total: Some(total), at_ms };
        let epoch = if node == 1 { owner_epoch } else { 0 };
        let encoded = prost::Message::encode_to_vec(&Observation { epoch, ..observation(seq, &sight) });
        world.apply_at(
            NOW,
            Kind::Record(quire_proto::store::Record { node, observations: vec![encoded.into()] }),
        );
    }

    let events: Vec<EventRow> = world.tables.all(Table::Events, &[]).unwrap();
    assert_eq!(events, []);
    let mut stored: Vec<quire_proto::store::ReadingRow> = world.tables.all(Table::Readings, &[]).unwrap();
    stored.sort_by_key(|row| row.at_ms);
    let totals = stored.iter().filter_map(|row| convert::decode(&row.reading).ok()?.counters.total);
    (meters::usage(&world.devices()[0].meters[0]), totals.collect())
}

#[test]
fn the_owners_spool_after_a_stand_ins_is_no_reset() {
    let readings = [
        (1, 0, 9_000),
        (3, 900, 9_300),
        (3, 1_500, 9_500),
        (1, 600, 9_200),
        (1, 1_200, 9_400),
        (1, 1_800, 9_600),
    ];
    assert_eq!(hand_in_from(&readings), (600, vec![9_000, 9_200, 9_300, 9_400, 9_500, 9_600]));
}

#[test]
fn totals_order_two_readings_of_the_same_minute() {
    let clock_ahead = [(1, 0, 9_000), (1, 600, 9_200), (3, 610, 9_190), (1, 1_200, 9_400)];
    assert_eq!(hand_in_from(&clock_ahead), (400, vec![9_000, 9_190, 9_200, 9_400]));

    let clock_behind = [(1, 0, 9_000), (1, 600, 9_200), (3, 590, 9_210), (1, 1_200, 9_400)];
    assert_eq!(hand_in_from(&clock_behind), (400, vec![9_000, 9_200, 9_210, 9_400]));
}
