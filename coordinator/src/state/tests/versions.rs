//! Tests that a stored log entry is applied by the rules of its cluster version.

use quire_proto::id::NodeId;
use quire_proto::store::RemoveMember;

use super::*;
use crate::upstream::resume;
use crate::version::{VERSION_9, VERSION_10, VERSION_16, VERSION_17, VERSION_18};

#[test]
fn removed_member_keeps_its_name_from_version_9_on() {
    for (version, expected) in [(VERSION_9 - 1, None), (VERSION_9, Some("n3"))] {
        let mut state = StateFixture::of_three(version);
        state.apply_ok(Kind::RemoveMember(RemoveMember { id: 3, ..RemoveMember::default() }));
        assert_eq!(rows::former_name(&state.tables, NodeId(3)).unwrap().as_deref(), expected);
    }
}

#[test]
fn enrolment_notes_its_place_in_the_outbox_from_version_10_on() {
    for (version, is_noted) in [(VERSION_9, false), (VERSION_10, true)] {
        let mut state = StateFixture::of_three(version);
        state.apply_ok(Kind::Enroll(Enroll::default()));
        assert_eq!(resume::row(&state.tables).unwrap().enrolled_after.is_some(), is_noted);
    }
}

#[test]
fn oid_is_lost_at_version_16_only_if_it_vanishes_with_a_change_of_the_reader() {
    // The nodes of the readings after the one with the total.
    let cases: [(&[u64], bool); 4] = [(&[2], true), (&[2, 2], true), (&[1], false), (&[1, 2], false)];
    for (readers, is_lost) in cases {
        let mut state = StateFixture::of_three(VERSION_16);
        let with_total = observed(1, "10.0.0.5", "A1234567", MAC_A, 100);
        let Some(What::Reading(stored)) = &with_total.what else { panic!("no reading") };
        let without = Reading { counters: Counters::default(), ..convert::decode(stored).unwrap() };
        state.record(1, &[with_total]);

        for (seq, node) in (2..).zip(readers) {
            let what = Some(What::Reading(convert::encode(&without)));
            state.record(*node, &[Observation { what, ..observed(seq, "10.0.0.5", "", "", 0) }]);
        }
        assert_eq!(state.devices()[0].lost_meters, Vec::from_iter(is_lost.then_some("total")), "{readers:?}");
    }
}

#[test]
fn printer_keeps_its_profiles_error_until_a_reading_without_one_from_version_18_on() {
    for (version, expected) in [(VERSION_17, ""), (VERSION_18, "no table")] {
        let mut state = StateFixture::of_three(version);
        let mut error_after = |seq, error: &str| {
            let reading = observed(seq, "10.0.0.5", "A1234567", MAC_A, 100);
            state.record(1, &[Observation { profile_error: error.into(), ..reading }]);
            state.devices().remove(0).profile_error
        };

        assert_eq!([error_after(1, ""), error_after(2, "no table"), error_after(3, "")], ["", expected, ""]);
    }
}
