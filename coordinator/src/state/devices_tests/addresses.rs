//! Tests of which device holds an address.

use super::*;

#[test]
fn device_does_not_hold_an_address_at_which_another_was_seen_later_in_any_order_of_arrival() {
    let sightings =
        [at(1, Some(1), None, 5, 100), at(2, Some(2), None, 5, 900), at(3, Some(2), None, 6, 910)];

    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let state = state_after(&order.map(|n| sightings[n].clone()));
        let addresses = devices_without_ids(&state).into_iter().map(|device| device.address);
        assert_eq!(Vec::from_iter(addresses), ["", "10.0.0.6:161"], "{order:?}");
    }
}

#[test]
fn address_names_its_present_device_and_not_a_former_one() {
    let state = state_after(&[at(1, Some(1), None, 5, 100), at(2, Some(2), None, 5, 900)]);
    let present = state.devices().into_iter().find(|row| !row.address.is_empty()).unwrap();
    let former = DeviceRow { id: "former".into(), ..present.clone() };
    let is_read = |row| crate::planner::unit_index::is_read_in_zone(&state.tables, row, "hq", "hq").unwrap();

    assert_eq!(lookup::find_device(&state.tables, "10.0.0.5", false).unwrap().unwrap(), present.id);
    assert_eq!([&present, &former].map(is_read), [true, false]);
}

#[test]
fn new_serial_continues_the_device_at_its_address_only_if_that_is_anonymous_and_of_its_model() {
    let anonymous = at(1, None, None, 5, 100);
    for (before, model, devices) in [
        (vec![anonymous.clone()], "LaserJet", 1),
        (vec![anonymous.clone()], "OfficeJet", 2),
        (vec![TestSighting { mac: Some(1), ..anonymous.clone() }], "LaserJet", 2),
        (vec![TestSighting { engine: Some(1), ..anonymous.clone() }], "LaserJet", 2),
        (vec![anonymous, at(1, Some(1), Some(2), 6, 105)], "LaserJet", 2),
    ] {
        let mut state = state_after(&before);
        let named = at(2, Some(1), None, 5, 110);
        submit(&mut state, &[observation_with_facts(9, &named, |facts| facts.model = Some(model.into()))]);
        assert_eq!(state.devices().len(), devices, "{before:?}, {model}");
    }
}
