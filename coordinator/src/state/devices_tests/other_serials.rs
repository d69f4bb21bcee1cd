//! Tests that a printer on a cable keeps its id and history when a more reliable serial number appears.

use super::controllers::used;
use super::*;
use crate::version::{VERSION_17, VERSION_18};

const USB_STRING: u8 = 1;
const BY_IPP: u8 = 2;

/// A reading with this serial number and these others, at the hour `seq`.
fn reading_at(seq: u64, host: u8, serial: u8, others: &[u8]) -> Observation {
    let at_ms = 1_000_000 + seq * HOUR;
    let sighting = TestSighting {
        serial: Some(serial),
        mac: None,
        engine: None,
        host,
        total: Some(500 + 10 * seq),
        at_ms,
    };
    let other_serials = others.iter().map(|n| format!("CNB100{n}")).collect();

    Observation { local: true, other_serials, ..observation(seq, &sighting) }
}

fn ids(state: &StateFixture) -> Vec<String> {
    state.devices().into_iter().map(|device| device.id).collect()
}

#[test]
fn printer_keeps_its_id_and_pages_under_another_serial_number_from_version_18_on() {
    for (cluster_version, devices) in [(VERSION_17, 2), (VERSION_18, 1)] {
        let mut state = StateFixture::new();
        state.edit_meta(|meta| meta.cluster_version = cluster_version);
        submit(&mut state, &[reading_at(1, 1, USB_STRING, &[]), reading_at(2, 1, USB_STRING, &[])]);
        let before = ids(&state);

        submit(
            &mut state,
            &[reading_at(3, 1, BY_IPP, &[USB_STRING]), reading_at(4, 1, BY_IPP, &[USB_STRING])],
        );

        assert_eq!(state.devices().len(), devices, "{cluster_version}");
        if cluster_version == VERSION_18 {
            assert_eq!((ids(&state), used(&state.devices()[0].meters)), (before, 30));
        }
    }
}

#[test]
fn facts_from_the_cable_join_a_printer_that_is_stored_twice_and_leave_it_on_the_network() {
    let mut state = StateFixture::new();
    state.edit_meta(|meta| meta.cluster_version = VERSION_18);
    submit(&mut state, &[reading_at(1, 1, USB_STRING, &[])]);
    let on_cable = ids(&state);
    submit(&mut state, &[reading_at(2, 5, BY_IPP, &[])]);

    submit(&mut state, &[Observation { facts_only: true, ..reading_at(3, 1, BY_IPP, &[USB_STRING]) }]);

    assert_eq!(ids(&state), on_cable);
    assert_eq!(state.devices()[0].address, "10.0.0.5:161");
}

#[test]
fn printer_that_was_stored_twice_before_version_18_is_joined_by_its_next_reading() {
    let mut state = StateFixture::new();
    state.edit_meta(|meta| meta.cluster_version = VERSION_17);
    submit(&mut state, &[reading_at(1, 1, USB_STRING, &[])]);
    submit(&mut state, &[reading_at(2, 2, BY_IPP, &[]), reading_at(3, 2, BY_IPP, &[])]);
    state.edit_meta(|meta| meta.cluster_version = VERSION_18);

    submit(&mut state, &[reading_at(4, 2, BY_IPP, &[USB_STRING])]);

    assert_eq!(state.devices().len(), 1);
}

#[test]
fn usb_string_that_two_printers_share_does_not_join_them() {
    let mut state = StateFixture::new();
    state.edit_meta(|meta| meta.cluster_version = VERSION_18);
    submit(&mut state, &[reading_at(1, 1, USB_STRING, &[])]);

    submit(&mut state, &[reading_at(2, 1, BY_IPP, &[USB_STRING]), reading_at(3, 2, 3, &[USB_STRING])]);

    assert_eq!(state.devices().len(), 2);
}

#[test]
fn other_serial_number_joins_no_printer_of_another_vendor() {
    let of_vendor = |mut observation: Observation, vendor: Option<&str>| {
        let Some(What::Reading(stored)) = &mut observation.what else { panic!("no reading") };
        let mut reading = convert::decode(stored).unwrap();
        reading.facts.vendor = vendor.map(str::to_owned);
        *stored = convert::encode(&reading);
        observation
    };

    for (before, after, devices) in [
        (Some("HP"), Some("HP"), 1),
        (None, Some("HP"), 1),
        (Some("HP"), None, 1),
        (Some("HP"), Some("Canon"), 2),
    ] {
        let mut state = StateFixture::new();
        submit(&mut state, &[of_vendor(reading_at(1, 1, USB_STRING, &[]), before)]);
        submit(&mut state, &[of_vendor(reading_at(2, 1, BY_IPP, &[USB_STRING]), after)]);
        assert_eq!(state.devices().len(), devices, "{before:?} {after:?}");
    }
}
