//! Tests that usage stays correct through merges, splits and late readings.

use super::*;

/// The usage of the device at this host address.
fn used_at(state: &StateFixture, host: u8) -> u64 {
    let address = format!("10.0.0.{host}:161");
    let device = state.devices().into_iter().find(|row| row.address == address).unwrap();
    crate::metering::meters::usage(&device.meters[0])
}

/// Merges the only two devices, and returns the decision's number.
fn merge(state: &mut StateFixture) -> u64 {
    let ids: Vec<String> = state.devices().into_iter().map(|row| row.id).collect();
    let [into, from] = &ids[..] else { panic!("{ids:?}") };
    state.apply_ok(decide(Decide::Merge(Merge { into: into.clone(), from: from.clone() })));
    state.index
}

#[test]
fn merged_devices_usage_is_the_sum_of_both() {
    let mut state = state_after(&[
        at(1, Some(1), Some(1), 5, 100_000),
        at(2, Some(1), Some(1), 5, 150_000),
        at(3, Some(2), Some(2), 6, 10),
        at(4, Some(2), Some(2), 6, 210),
    ]);

    merge(&mut state);
    assert_eq!((used_at(&state, 6), state.devices()[0].meters[0].epoch), (50_200, 2));

    submit(&mut state, &[observation(5, &at(5, Some(2), Some(2), 6, 240))]);
    assert_eq!(used_at(&state, 6), 50_230);
}

#[test]
fn merging_two_ids_of_one_counter_counts_its_pages_once() {
    let mut state = state_after(&[
        at(1, Some(1), Some(1), 5, 1_000),
        at(2, Some(2), Some(2), 6, 1_010),
        at(3, Some(1), Some(1), 5, 1_100),
        at(4, Some(2), Some(2), 6, 1_130),
    ]);

    merge(&mut state);
    assert_eq!(used_at(&state, 6), 130);
}

#[test]
fn zero_total_during_startup_adds_no_usage_to_a_merged_device() {
    let mut state = state_after(&[
        at(1, Some(1), Some(1), 5, 1_000),
        at(1, Some(2), Some(2), 6, 1_000),
        at(2, Some(2), Some(2), 6, 1_100),
        at(2, Some(1), Some(1), 5, 1_100),
        at(3, Some(1), Some(1), 5, 0),
        at(4, Some(2), Some(2), 6, 1_110),
    ]);

    merge(&mut state);
    assert_eq!(used_at(&state, 6), 110);
}

#[test]
fn device_that_showed_anothers_serial_inherits_none_of_its_usage() {
    let state = state_after(&[
        at(1, Some(1), Some(1), 5, 100_000),
        at(2, Some(1), Some(1), 5, 150_000),
        at(3, Some(1), Some(2), 6, 4_000),
        at(4, Some(1), Some(1), 5, 150_010),
    ]);

    assert_eq!((used_at(&state, 5), used_at(&state, 6)), (50_010, 0));
}

#[test]
fn split_off_device_gets_the_usage_of_its_late_readings() {
    let mut state = state_after(&[
        at(1, Some(1), Some(1), 5, 1_000),
        at(5, Some(1), Some(1), 5, 1_100),
        at(3, Some(1), Some(2), 6, 1_050),
        at(4, Some(1), Some(2), 6, 1_080),
    ]);
    let [device] = &state.devices()[..] else { panic!("{:?}", state.devices()) };
    let split = Split { device: device.id.clone(), evidence: vec!["00:20:6b:00:00:02".into()] };

    state.apply_ok(decide(Decide::Split(split)));
    assert_eq!((used_at(&state, 5), used_at(&state, 6)), (100, 30));
}

#[test]
fn undoing_a_merge_restores_the_usage_of_a_device_with_several_cards() {
    let mut state = state_after(&[
        at(1, Some(1), Some(1), 5, 1_000),
        at(2, Some(1), Some(2), 6, 1_010),
        at(3, Some(1), Some(1), 5, 1_020),
        at(4, Some(2), Some(3), 7, 90_000),
    ]);

    let undo = merge(&mut state);
    submit(
        &mut state,
        &[
            observation(5, &at(5, Some(1), Some(1), 5, 1_030)),
            observation(6, &at(6, Some(2), Some(3), 7, 90_005)),
        ],
    );

    state.apply_ok(decide(Decide::Undo(undo)));
    assert_eq!((used_at(&state, 5), used_at(&state, 7)), (30, 5));
}

crate::slow_tests::slow_proptest! {
    cases = 200;

    /// A reading between a merge and its undo counts for the device that it came from.
    #[test]
    fn undone_merge_leaves_the_same_meters_as_no_merge(
        totals in proptest::collection::vec((any::<bool>(), prop_oneof![0u64..50, 10_000u64..10_050]), 1..12),
    ) {
        let first = [at(1, Some(1), Some(1), 5, 100), at(2, Some(2), Some(2), 6, 4_000)];
        let mut apart = state_after(&first);
        let mut state = state_after(&first);

        let undo = merge(&mut state);
        for (hour, (is_first, total)) in (3..).zip(totals) {
            let (n, host) = if is_first { (1, 5) } else { (2, 6) };
            let read = observation(hour, &at(hour, Some(n), Some(n), host, total));
            submit(&mut apart, std::slice::from_ref(&read));
            submit(&mut state, &[read]);
        }
        state.apply_ok(decide(Decide::Undo(undo)));

        let meters = |state: &StateFixture| -> BTreeMap<_, _> {
            state.devices().into_iter().map(|row| (row.id, row.meters)).collect()
        };
        prop_assert_eq!(meters(&state), meters(&apart));
    }
}

#[test]
fn anonymous_device_is_recognised_by_its_address_and_model() {
    let read = |seq, hour, model: &str| {
        let sighting = at(hour, None, None, 5, hour);
        let mut with_model = reading(&sighting);
        with_model.facts.model = Some(model.into());
        Observation { what: Some(What::Reading(convert::encode(&with_model))), ..observation(seq, &sighting) }
    };

    let mut state = StateFixture::new();
    submit(&mut state, &[read(1, 10, "Ecosys")]);
    // Older readings of another device, from a spool.
    submit(&mut state, &[read(2, 1, "LaserJet"), read(3, 2, "LaserJet"), read(4, 3, "LaserJet")]);
    assert_eq!(state.devices().len(), 2);

    submit(&mut state, &[read(5, 11, "LaserJet"), read(6, 12, "Ecosys"), read(7, 13, "LaserJet")]);
    assert_eq!(state.devices().len(), 2, "in turn");
}
