//! Tests of printers that show only IPP's printer-uuid.

use quire_proto::reading::Via;

use super::*;

/// The sorted addresses of the devices after these readings of one model. Each reading has a host address, the last
/// digit of a UUID, and a serial number.
fn hosts_after(readings: &[(u8, Option<u8>, Option<u8>)]) -> Vec<String> {
    let mut state = StateFixture::new();
    for (seq, (host, uuid, serial)) in (1..).zip(readings.iter().copied()) {
        let at_ms = 1_000_000 + seq * 20_000;
        let sighting = TestSighting { serial, mac: None, engine: None, host, total: None, at_ms };
        let mut seen = reading(&sighting);
        seen.facts.uuid = uuid.map(|n| format!("cfe92100-67c4-11d4-a45f-02000000263{n}"));
        seen.via = vec![Via::Ipp];

        let what = Some(What::Reading(convert::encode(&seen)));
        let former = readings[..seq as usize - 1].iter().rfind(|(_, shown, _)| *shown == uuid);
        let moved_from = former.map(|(host, ..)| format!("10.0.0.{host}:161")).unwrap_or_default();
        submit(&mut state, &[Observation { what, moved_from, ..observation(seq, &sighting) }]);
    }

    let mut hosts: Vec<String> = state.devices().into_iter().map(|row| row.address).collect();
    hosts.sort();
    hosts
}

#[test]
fn printer_known_by_uuid_keeps_its_identity_at_a_new_address() {
    assert_eq!(hosts_after(&[(1, Some(1), None), (5, Some(1), None)]), ["10.0.0.5:161"]);

    let known_before = [(1, None, None), (1, Some(1), None), (5, Some(1), None), (5, None, None)];
    assert_eq!(hosts_after(&known_before), ["10.0.0.5:161"]);

    let gains_serial = [(1, Some(1), None), (5, Some(1), None), (5, None, Some(7))];
    assert_eq!(hosts_after(&gains_serial), ["10.0.0.5:161"]);
}

#[test]
fn another_uuid_at_an_address_is_another_printer() {
    assert_eq!(hosts_after(&[(1, Some(1), None), (1, Some(2), None)]).len(), 2);

    let swapped = [(1, Some(1), None), (2, Some(2), None), (2, Some(1), None), (1, Some(2), None)];
    assert_eq!(hosts_after(&swapped), ["10.0.0.1:161", "10.0.0.2:161"]);
}

/// The usage of each device after readings of (host, total) that all have one UUID, while both hosts answer.
fn usage_while_both_answer(readings: &[(u8, u64)]) -> Vec<u64> {
    let mut state = StateFixture::new();
    for (seq, (host, total)) in (1..).zip(readings.iter().copied()) {
        let at_ms = 1_000_000 + seq * 20_000;
        let sighting =
            TestSighting { serial: None, mac: None, engine: None, host, total: Some(total), at_ms };
        let mut seen = Reading { via: vec![Via::Ipp], ..reading(&sighting) };
        seen.facts.uuid = Some("cfe92100-67c4-11d4-a45f-020000002630".to_owned());

        let what = Some(What::Reading(convert::encode(&seen)));
        submit(&mut state, &[Observation { what, ..observation(seq, &sighting) }]);
    }
    state.devices().iter().map(|row| controllers::used(&row.meters)).collect()
}

#[test]
fn two_printers_with_one_uuid_each_count_their_own_pages() {
    assert_eq!(usage_while_both_answer(&[(1, 1_000), (2, 1_400), (1, 1_010), (2, 1_410)]), [10, 10]);
}

#[test]
fn two_addresses_with_one_uuid_and_one_total_are_one_printer() {
    assert_eq!(usage_while_both_answer(&[(1, 1_000), (2, 1_000), (2, 1_010)]), [10]);
}

#[test]
fn uuid_stays_unique_after_a_move_seen_by_snmp_and_a_late_reading_from_the_old_address() {
    const UUID: &str = "cfe92100-67c4-11d4-a45f-020000002630";
    let mut state = StateFixture::new();
    let readings = [(1, 1, Via::Ipp, 1), (3, 2, Via::SnmpV2c, 1), (2, 1, Via::Ipp, 1), (4, 3, Via::Ipp, 2)];

    for (seq, (hour, host, via, devices)) in (1..).zip(readings) {
        let sighting = at(hour, None, None, host, 100 * hour);
        let mut seen = Reading { via: vec![via], ..reading(&sighting) };
        seen.facts.uuid = Some(UUID.to_owned());
        let what = Some(What::Reading(convert::encode(&seen)));
        submit(&mut state, &[Observation { what, ..observation(seq, &sighting) }]);

        let known = crate::identity::device_of_uuid(&state.tables, UUID).unwrap();
        assert_eq!((state.devices().len(), known.is_some()), (devices, devices == 1), "hour {hour}");
    }
}
