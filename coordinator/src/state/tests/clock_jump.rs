//! Retention under a leader whose clock jumps.

use quire_proto::store::EventRow;

use super::*;
use crate::version::{VERSION_10, VERSION_11};

#[test]
fn clock_jump_of_years_deletes_no_readings_or_events_from_version_11() {
    for (cluster_version, kept) in [(VERSION_10, (0, 0)), (VERSION_11, (2, 1))] {
        let mut state = StateFixture::new();
        let meta = quire_proto::store::Meta { cluster_version, ..rows::meta(&state.tables).unwrap() };
        state.tables.change(|tables| {
            rows::put_meta(tables, &meta);
            IdAllocator::new(1, 1_000).put_event(tables, &EventRow::default());
            crate::store::retention_cursor::update(tables).unwrap();
        });
        let observations =
            [1, 2].map(|seq| observed(seq, "10.0.0.5", "CNB1", MAC_A, 70).encode_to_vec().into()).into();
        state.apply_ok(Kind::Record(Record { node: 1, observations }));

        let record = Kind::Record(Record { node: 1, observations: Vec::new() });
        for command in [record.clone(), Kind::Claim(Claim::default()), record] {
            state.apply_at(1_000 * rows::DAY_MS, command);
        }

        let events: Vec<EventRow> = state.tables.all(Table::Events, &[]).unwrap();
        assert_eq!((state.readings().len(), events.len()), kept);
    }
}

#[test]
fn observation_from_the_future_gets_the_leaders_time_although_the_clocks_agree_now() {
    let ahead = Observation { at_ms: rows::DAY_MS, ..Observation::default() };
    let corrected =
        crate::raft::clock_skew::correct_clock_skew(ahead, 1_000, 1_000, quire_proto::CLUSTER_VERSION);
    assert_eq!((corrected.at_ms, corrected.said_at_ms), (1_000, rows::DAY_MS));
}

#[test]
fn owners_missed_read_counts_even_if_its_clock_was_set_back() {
    let mut state = StateFixture::new();
    let reading = observed(1, "10.0.0.5", "CNB1", MAC_A, 7);
    state.record(1, std::slice::from_ref(&reading));

    let what = Some(What::Silence(Silence { device: state.devices().remove(0).id }));
    state.record(1, &[Observation { seq: 2, at_ms: 5, what, ..reading }]);
    assert_eq!(state.devices()[0].misses, 1);
}
