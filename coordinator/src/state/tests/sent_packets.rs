//! Tests of the nodes' reports of their packets.

use quire_proto::store::PacketCounts;

use super::*;
use crate::store::rows::DAY_MS;
use crate::store::sent_packets;
use crate::version::VERSION_17;

/// Reports that many probes at noon of a day.
fn report(state: &mut StateFixture, node: u64, seq: u64, day: u64, search: u64) {
    let at_ms = day * DAY_MS + DAY_MS / 2;
    let what = Some(What::Packets(PacketCounts { search, ..PacketCounts::default() }));
    let observation = Observation { seq, at_ms, what, ..Observation::default() };
    state.apply_at(
        at_ms,
        Kind::Record(Record { node, observations: vec![observation.encode_to_vec().into()] }),
    );
}

/// Each stored day as `NODE DAY PROBES`.
fn stored(state: &StateFixture) -> Vec<String> {
    let mut days = Vec::new();
    for row in sent_packets::list(&state.tables).unwrap() {
        days.extend(
            row.days.iter().map(|day| format!("{} {} {}", row.name, day.day, day.sent.unwrap().search)),
        );
    }
    days
}

#[test]
fn sent_packets_add_up_by_node_and_day_and_a_repeated_report_counts_once() {
    let mut state = StateFixture::of_three(VERSION_17);
    for (node, seq, day, search) in [(1, 1, 5, 10), (1, 2, 5, 7), (1, 2, 5, 7), (2, 1, 5, 3), (1, 3, 6, 1)] {
        report(&mut state, node, seq, day, search);
    }

    assert_eq!(stored(&state), ["n1 5 17", "n1 6 1", "n2 5 3"]);
}

#[test]
fn sent_packets_are_kept_for_eight_days_also_of_a_removed_node() {
    let mut state = StateFixture::of_three(VERSION_17);
    report(&mut state, 2, 1, 1, 30);
    state.apply_ok(Kind::RemoveMember(RemoveMember { id: 2, by: "test".into() }));

    (1..=8).for_each(|day| report(&mut state, 1, day, day, 1));
    assert_eq!(stored(&state).last().unwrap(), "n2 1 30");

    report(&mut state, 1, 9, 9, 1);
    assert_eq!(stored(&state), Vec::from_iter((2..=9).map(|day| format!("n1 {day} 1"))));
}

#[test]
fn sent_packets_outlast_a_jump_of_the_leaders_clock() {
    let mut state = StateFixture::of_three(VERSION_17);
    for (seq, day) in [(1, 5), (2, 900), (3, 5)] {
        report(&mut state, 1, seq, day, 1);
    }

    assert_eq!(stored(&state), ["n1 5 2", "n1 900 1"]);
}
