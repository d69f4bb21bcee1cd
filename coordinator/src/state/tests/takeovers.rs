//! Tests of the reasons and durations in the timeline.

use quire_proto::store::Heard;
use quire_proto::upstream::ReportedTakeover;

use super::*;
use crate::version::VERSION_15;

fn newest(state: &StateFixture) -> ReportedTakeover {
    timeline::takeovers(&state.tables, &[]).unwrap().remove(0)
}

#[test]
fn timeline_says_why_the_leader_changed() {
    let why = |former, handover: &str| {
        let mut state = StateFixture::of_three(VERSION_15);
        state.edit_meta(|meta| meta.claim_node = former);
        state.apply_ok(Kind::Claim(Claim { node: 2, handover: handover.into(), ..Claim::default() }));
        newest(&state).why
    };

    assert_eq!(why(0, ""), "the cluster was recovered or restored");
    assert_eq!(why(1, "it stops"), "n1 handed over: it stops");
    assert_eq!(why(2, ""), "it was restarted, or had lost contact with the others");
}

#[test]
fn timeline_says_why_a_range_moved() {
    let why = |owner: Member, stall| {
        let mut state = StateFixture::of_three(VERSION_15);
        state.tables.change(|tables| tables.put(Table::Members, &number_key(1), &owner));
        state.edit_meta(|meta| meta.heard = vec![Heard { node: 1, stall, ..Heard::default() }]);
        state.grant(2);
        newest(&state).why
    };
    let owner = Member { id: 1, name: "n1".into(), ..Member::default() };

    assert_eq!(why(Member { draining: true, ..owner.clone() }, 0), "n1 was drained");
    assert_eq!(
        why(Member { trouble: "disk full".into(), ..owner.clone() }, 0),
        "n1 cannot collect: disk full"
    );
    assert_eq!(why(owner, 1), "n1 answered, but did no work");
}

#[test]
fn timeline_counts_a_swept_range_that_regains_an_owner_but_names_no_hidden_one() {
    let mut state = StateFixture::of_three(VERSION_15);
    state.put_unit(&UnitRow { node: 0, swept_at_ms: 5, ..state.unit() });
    state.grant(2);

    let entry = timeline::takeovers(&state.tables, &["10.0.0.0/8".parse().unwrap()]).unwrap().remove(0);
    assert_eq!((entry.why.as_str(), entry.range_count, entry.ranges.len()), ("they had no owner", 1, 0));
}

#[test]
fn replacement_is_timed_from_the_renewal_that_lost_the_member_and_has_a_reason() {
    let mut state = StateFixture::of_three(VERSION_15);
    for (at_ms, renews, nodes) in [(2_000, state.claim, 3), (2_500, 99, 2), (3_000, state.claim, 2)] {
        let heard = (1..=nodes).map(|node| Heard { node, ..Heard::default() }).collect();
        state.apply_at(at_ms, Kind::Claim(Claim { node: 1, renews, heard, ..Claim::default() }));
    }
    let meta = rows::meta(&state.tables).unwrap();
    let old = rows::members(&state.tables).unwrap().remove(2);

    for (name, why) in [
        ("n3", "the data on its disk was outdated or damaged"),
        ("n4", "it has the address of n3, which was offline"),
    ] {
        let new = Member { name: name.into(), ..old.clone() };
        state
            .tables
            .change(|tables| timeline::record_replacement(tables, &meta, 9_000, &old, &new, true))
            .unwrap();

        let entry = newest(&state);
        assert_eq!((entry.why.as_str(), entry.took_ms), (why, Some(6_000)));
    }
}
