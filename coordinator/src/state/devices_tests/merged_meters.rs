//! Tests that usage stays correct through merges, splits and late readings.

use super::*;

/// What the device that lives at a host used.
fn used_at(world: &StateFixture, host: u8) -> u64 {
    let address = format!("10.0.0.{host}:161");
    let device = world.devices().into_iter().find(|row| row.address == address).unwrap();
    crate::metering::meters::usage(&device.meters[0])
}

/// Merges the only two devices; answers the decision's number.
fn merge(world: &mut StateFixture) -> u64 {
    let ids: Vec<String> = world.devices().into_iter().map(|row| row.id).collect();
    let [into, from] = &ids[..] else { panic!("{ids:?}") };
    world.apply_ok(decide(Decide::Merge(Merge { into: into.clone(), from: from.clone() })));
    world.index
}

#[test]
fn a_merged_device_used_what_both_did() {
    let mut world = told(&[
        at(1, Some(1), Some(1), 5, 100_000),
        at(2, Some(1), Some(1), 5, 150_000),
        at(3, Some(2), Some(2), 6, 10),
        at(4, Some(2), Some(2), 6, 210),
    ]);
    merge(&mut world);
    assert_eq!((used_at(&world, 6), world.devices()[0].meters[0].epoch), (50_200, 2));
    hand_in(&mut world, &[observation(5, &at(5, Some(2), Some(2), 6, 240))]);
    assert_eq!(used_at(&world, 6), 50_230);
}

#[test]
fn two_ids_of_one_device_count_once() {
    let mut world = told(&[
        at(1, Some(1), Some(1), 5, 1_000),
        at(2, Some(2), Some(2), 6, 1_010),
        at(3, Some(1), Some(1), 5, 1_100),
        at(4, Some(2), Some(2), 6, 1_130),
    ]);
    merge(&mut world);
    assert_eq!(used_at(&world, 6), 130);
}

#[test]
fn a_device_that_tells_0_while_it_starts_has_used_no_more_for_it() {
    let mut world = told(&[
        at(1, Some(1), Some(1), 5, 1_000),
        at(1, Some(2), Some(2), 6, 1_000),
        at(2, Some(2), Some(2), 6, 1_100),
        at(2, Some(1), Some(1), 5, 1_100),
        at(3, Some(1), Some(1), 5, 0),
        at(4, Some(2), Some(2), 6, 1_110),
    ]);
    merge(&mut world);
    assert_eq!(used_at(&world, 6), 110);
}

#[test]
fn who_showed_the_serial_of_another_takes_nothing_of_its_use_along() {
    let world = told(&[
        at(1, Some(1), Some(1), 5, 100_000),
        at(2, Some(1), Some(1), 5, 150_000),
        at(3, Some(1), Some(2), 6, 4_000),
        at(4, Some(1), Some(1), 5, 150_010),
    ]);
    assert_eq!((used_at(&world, 5), used_at(&world, 6)), (50_010, 0));
}

#[test]
fn what_came_late_is_used_by_whoever_is_split_off() {
    let mut world = told(&[
        at(1, Some(1), Some(1), 5, 1_000),
        at(5, Some(1), Some(1), 5, 1_100),
        at(3, Some(1), Some(2), 6, 1_050),
        at(4, Some(1), Some(2), 6, 1_080),
    ]);
    let [device] = &world.devices()[..] else { panic!("{:?}", world.devices()) };
    let split = Split { device: device.id.clone(), evidence: vec!["00:20:6b:00:00:02".into()] };
    world.apply_ok(decide(Decide::Split(split)));
    assert_eq!((used_at(&world, 5), used_at(&world, 6)), (100, 30));
}

#[test]
fn a_device_of_several_cards_goes_on_where_it_was_before_a_merge() {
    let mut world = told(&[
        at(1, Some(1), Some(1), 5, 1_000),
        at(2, Some(1), Some(2), 6, 1_010),
        at(3, Some(1), Some(1), 5, 1_020),
        at(4, Some(2), Some(3), 7, 90_000),
    ]);
    let undo = merge(&mut world);
    hand_in(
        &mut world,
        &[
            observation(5, &at(5, Some(1), Some(1), 5, 1_030)),
            observation(6, &at(6, Some(2), Some(3), 7, 90_005)),
        ],
    );
    world.apply_ok(decide(Decide::Undo(undo)));
    assert_eq!((used_at(&world, 5), used_at(&world, 7)), (30, 5));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// What is read between a merge and its undo counts for the device that it was read of.
    #[test]
    fn a_merge_that_is_taken_back_was_none(
        totals in proptest::collection::vec((any::<bool>(), prop_oneof![0u64..50, 10_000u64..10_050]), 1..12),
    ) {
        let first = [at(1, Some(1), Some(1), 5, 100), at(2, Some(2), Some(2), 6, 4_000)];
        let (mut apart, mut world) = (told(&first), told(&first));
        let undo = merge(&mut world);
        for (hour, (one, total)) in (3..).zip(totals) {
            let (n, host) = if one { (1, 5) } else { (2, 6) };
            let said = observation(hour, &at(hour, Some(n), Some(n), host, total));
            hand_in(&mut apart, std::slice::from_ref(&said));
            hand_in(&mut world, &[said]);
        }
        world.apply_ok(decide(Decide::Undo(undo)));
        let meters = |world: &StateFixture| -> BTreeMap<_, _> {
            world.devices().into_iter().map(|row| (row.id, row.meters)).collect()
        };
        prop_assert_eq!(meters(&world), meters(&apart));
    }
}

#[test]
fn who_tells_no_evidence_is_known_again_by_address_and_model() {
    let seen = |seq, hour, model: &str| {
        let sight = at(hour, None, None, 5, hour);
        let mut said = reading(&sight);
        said.facts.model = Some(model.into());
        Observation { what: Some(What::Reading(convert::encode(&said))), ..observation(seq, &sight) }
    };
    let mut world = StateFixture::new();
    hand_in(&mut world, &[seen(1, 10, "Ecosys")]);
    // What another one left in a spool.
    hand_in(&mut world, &[seen(2, 1, "LaserJet"), seen(3, 2, "LaserJet"), seen(4, 3, "LaserJet")]);
    assert_eq!(world.devices().len(), 2);
    hand_in(&mut world, &[seen(5, 11, "LaserJet"), seen(6, 12, "Ecosys"), seen(7, 13, "LaserJet")]);
    assert_eq!(world.devices().len(), 2, "in turn");
}
