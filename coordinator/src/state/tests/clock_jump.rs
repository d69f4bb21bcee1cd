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
