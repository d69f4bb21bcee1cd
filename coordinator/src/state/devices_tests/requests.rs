//! Tests of operators' requests that name a device or a range.

use super::*;

#[test]
fn empty_or_senseless_decision_or_override_is_refused() {
    let mut state = state_after(&[at(1, Some(1), Some(1), 5, 100)]);
    let id = state.devices().remove(0).id;

    for (request, reason) in [
        (decide(Decide::Merge(Merge { into: id.clone(), from: id.clone() })), "one device already"),
        (decide(Decide::Split(Split { device: id.clone(), evidence: Vec::new() })), id.as_str()),
        (Kind::SetDevice(SetDevice { device: id.clone(), ..SetDevice::default() }), "nothing to set"),
        (set(&id, "name", &"x".repeat(256)), "longer than 255"),
    ] {
        assert!(state.apply_rejected(request).contains(reason), "{reason}");
    }
}

#[test]
fn range_is_named_by_its_id_network_prefix_or_any_of_its_addresses() {
    let unit = UnitRow { segment: "10.0.0.0/16".into(), ..StateFixture::new().unit() };

    for name in [UNIT, "10.0.0.0/16", "10.0.0.0/24", "10.0.0.7"] {
        assert!(lookup::unit_matches(&unit, name), "{name}");
    }
    assert!(!lookup::unit_matches(&unit, "10.0.1.7"));
}

#[test]
fn sweep_of_an_address_is_requested_for_its_range() {
    assert_eq!(lookup::sweep_targets(&[StateFixture::new().unit()], &[], "10.0.0.7").0, [UNIT]);
}

#[test]
fn merge_of_two_devices_adds_their_usage_unless_they_showed_one_counter_at_one_time() {
    for (hour, total, pages) in [(5, 5_000, 30), (2, 500, 30), (2, 1_005, 25)] {
        let mut state = state_after(&[
            at(1, Some(1), None, 5, 1_000),
            at(3, Some(1), None, 5, 1_010),
            at(hour, Some(2), None, 6, total),
            at(6, Some(2), None, 6, total + 20),
        ]);
        let [into, from] = [0, 1].map(|n| state.devices().remove(n).id);
        state.apply_ok(decide(Decide::Merge(Merge { into, from })));

        assert_eq!(controllers::used(&state.devices()[0].meters), pages, "{total}");
    }
}

#[test]
fn expired_device_that_is_merged_into_an_active_one_no_longer_counts_as_expired() {
    let mut state = state_after(&[at(1, Some(1), None, 5, 100), at(2, Some(2), None, 6, 900)]);
    let mut devices = state.devices();
    devices.sort_by_key(|row| row.metered_at_ms);
    let expired = DeviceRow { expired_at_ms: 5, ..devices.remove(0) };
    state.tables.change(|tables| tables.put(Table::Devices, expired.id.as_bytes(), &expired));
    state.edit_meta(|meta| meta.expired = 1);

    state.apply_ok(decide(Decide::Merge(Merge { into: devices.remove(0).id, from: expired.id })));
    assert_eq!(rows::meta(&state.tables).unwrap().expired, 0);
}
