//! Tests of which changes of a level are replacements.

use super::*;
use crate::store::rows::DAY_MS;

fn packed(percent: Option<u8>, state: SupplyState) -> u64 {
    let state = SupplyState::ALL.iter().position(|known| *known == state).unwrap();
    LevelSample::pack(&SupplyView {
        percent: percent.map(Into::into),
        state: state.try_into().unwrap(),
        ..SupplyView::default()
    })
}

fn packed_levels(levels: &[u8]) -> Vec<u64> {
    levels.iter().map(|level| packed(Some(*level), SupplyState::Ok)).collect()
}

fn daily(packed: &[u64]) -> Vec<LevelSample> {
    (0..).zip(packed).map(|(day, packed)| LevelSample::unpack(day * DAY_MS, *packed)).collect()
}

fn clean(levels: &[u8], is_waste_box: bool) -> CleanLevels {
    CleanLevels::new(&daily(&packed_levels(levels)), is_waste_box)
}

fn left(levels: &CleanLevels) -> Vec<u8> {
    levels.samples.iter().map(|sample| sample.left).collect()
}

#[test]
fn cartridge_is_replaced_by_a_jump_to_half_full_or_by_more_than_a_step_to_full() {
    for (levels, percent_left) in [
        (&[7, 60, 60][..], Some(7)),
        (&[7, 45, 45], None),
        (&[76, 99, 99], Some(76)),
        (&[66, 89, 89], None),
        (&[75, 100, 100], None),
        (&[80, 7, 7, 7, 90, 90], Some(7)),
        (&[80, 7, 7, 7, 80, 80], None),
    ] {
        let replaced = clean(levels, false).replaced();
        assert_eq!(replaced.first().map(|used| used.percent_left.unwrap()), percent_left, "{levels:?}");
    }
}

#[test]
fn another_serial_number_is_a_replacement_at_any_level() {
    let mut history = daily(&packed_levels(&[60, 58, 57]));
    history[0].serial = Some(1);
    history[1].serial = Some(2);

    assert_eq!(CleanLevels::new(&history, false).replaced().len(), 1);
}

#[test]
fn fall_by_a_jump_counts_from_its_second_reading() {
    assert_eq!(left(&clean(&[80, 7], false)), [80]);
    assert_eq!(left(&clean(&[80, 7, 7], false)), [80, 7, 7]);
}

#[test]
fn dip_is_measured_from_the_last_confirmed_level() {
    for (levels, is_dip) in
        [(&[80, 40][..], true), (&[80, 60, 40], false), (&[7, 90, 7], false), (&[7, 90, 90, 7], true)]
    {
        assert_eq!(is_in_dip(&packed_levels(levels)), is_dip, "{levels:?}");
    }
}

#[test]
fn waste_box_whose_level_rises_with_use_shows_the_space_left() {
    assert_eq!(left(&clean(&[20, 22, 24], true)), [80, 78, 76]);
    assert_eq!(left(&clean(&[20, 22, 24], false)), [20, 22, 24]);

    for unclear in [&[20, 24][..], &[20, 21, 22], &[20, 25, 20, 25]] {
        assert_eq!(left(&clean(unclear, true)), unclear);
    }
}

#[test]
fn states_stand_in_for_levels_only_if_the_device_reports_none() {
    let [ok, low, empty] =
        [SupplyState::Ok, SupplyState::Low, SupplyState::Empty].map(|state| packed(None, state));
    let levels = |packed: &[u64]| CleanLevels::new(&daily(packed), false);

    assert!(is_jump(low, ok));
    assert_eq!(left(&levels(&[ok, low, empty])), [100, LOW_LEVEL, 0]);
    assert_eq!(left(&levels(&[ok, packed(Some(60), SupplyState::Ok)])), [60]);

    let nearly_empty = levels(&[packed(Some(7), SupplyState::Low), 0]);
    assert_eq!((nearly_empty.has_levels, nearly_empty.step), (true, 1));
}

#[test]
fn gauge_that_sticks_for_ten_days_shows_no_replacement() {
    assert_eq!(clean(&[&[40][..], &[100; 10], &[40, 39]].concat(), false).replaced(), []);
}
