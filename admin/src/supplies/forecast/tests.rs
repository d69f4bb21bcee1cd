//! Tests of the forecast on histories whose end is known. `make bench` measures its error on random ones.

use crate::supplies::forecast::*;

/// Daily readings of these levels, with 100 pages between two.
fn daily(levels: &[u8]) -> Vec<LevelSample> {
    let sample = |(day, level): (u64, &u8)| LevelSample {
        at_ms: day * DAY_MS,
        pages: Some(100 * day),
        percent: Some(*level),
        ..LevelSample::default()
    };
    (0..).zip(levels).map(sample).collect()
}

/// The day on which the supply is forecast to be empty.
fn empty_on(samples: &[LevelSample]) -> Option<f64> {
    let predicted = forecast(&CleanLevels::new(samples, false))?;
    assert!(
        predicted.earliest_ms <= predicted.empty_at_ms && predicted.empty_at_ms <= predicted.latest_ms,
        "{predicted:?}"
    );
    Some(days(predicted.empty_at_ms))
}

#[track_caller]
fn assert_near(predicted: Option<f64>, day: f64, tolerance: f64) {
    assert!(
        predicted.is_some_and(|predicted| (predicted - day).abs() <= tolerance),
        "{predicted:?} is not {day}"
    );
}

fn replacement_days(levels: &[u8]) -> Vec<u64> {
    CleanLevels::new(&daily(levels), false)
        .replaced()
        .iter()
        .map(|used| used.replaced_at_ms / DAY_MS)
        .collect()
}

#[test]
fn too_little_history_or_use_gives_no_supply_forecast() {
    for levels in [&[][..], &[50], &[50, 40, 30, 20], &[50; 30], &[50, 50, 50, 50, 40, 40, 40, 40]] {
        assert_eq!(empty_on(&daily(levels)), None, "{levels:?}");
    }

    assert_near(empty_on(&daily(&[51, 49, 47, 45, 43, 41, 39])), 25.5, 0.5);
    assert_eq!(empty_on(&daily(&[3, 0, 0])), Some(1.0), "an empty supply needs no history");
}

#[test]
fn supply_forecast_skips_weekends_if_the_device_is_idle_then() {
    // Day 0 is a Monday, and the last reading is on a Saturday morning with four working days left.
    let worked = |day: u64| day / 7 * 5 + (day % 7).min(5);
    for has_counter in [true, false] {
        let sample = |day: u64| LevelSample {
            at_ms: day * DAY_MS,
            pages: has_counter.then_some(100 * worked(day)),
            percent: Some(87 - 3 * worked(day) as u8),
            ..LevelSample::default()
        };
        assert_near(empty_on(&(0..=33).map(sample).collect::<Vec<_>>()), 39.0, 0.5);
    }
}

#[test]
fn supply_forecast_from_coarse_level_steps_is_accurate_however_they_are_rounded() {
    for step in [10.0, 25.0] {
        for round in [f64::ceil, f64::round, f64::floor] {
            // Replaced on day 10, and empty on day 90.
            let left =
                |day: i32| if day < 10 { 12.0 - f64::from(day) } else { f64::from(90 - day) * 1.25 - 0.6 };
            let levels: Vec<u8> = (0..76).map(|day| (round(left(day) / step) * step) as u8).collect();
            assert_near(empty_on(&daily(&levels)), 89.5, 1.5);
        }
    }
}

#[test]
fn new_cartridges_empty_date_is_forecast_from_its_predecessor() {
    let levels: Vec<u8> = (0..20).map(|day| 43 - 2 * day).chain([100, 98]).collect();
    assert_near(empty_on(&daily(&levels)), 70.0, 1.0);
}

#[test]
fn spurious_level_readings_do_not_move_the_supply_forecast() {
    let mut levels: Vec<u8> = (0..30).map(|day| 99 - 2 * day).collect();
    for (day, level) in [(5, 0), (12, 0), (13, 0), (22, 100), (23, 100), (29, 0)] {
        levels[day] = level;
    }
    assert_near(empty_on(&daily(&levels)), 49.5, 1.0);
}

#[test]
fn only_a_lasting_rise_in_supply_level_counts_as_a_cartridge_replacement() {
    for (levels, replaced) in [
        (&[12, 8, 100, 99][..], &[2][..]),
        (&[12, 8, 100], &[]),
        (&[4, 100, 4, 100, 3, 3], &[]),
        (&[4, 4, 100, 100, 4], &[]),
        (&[60, 0, 0, 60, 59], &[]),
        (&[3, 3, 25, 22, 18], &[]),
        (&[75, 100, 100, 75, 75], &[]),
        (&[25, 0, 25, 25, 0, 100, 100], &[5]),
        (&[100, 100, 10, 10, 100, 100], &[]),
        (&[100, 100, 10, 10, 10, 100, 100], &[5]),
        (&[78, 77, 100, 100], &[2]),
        (&[3, 100, 99, 0, 98, 97], &[1]),
        (&[90, 65, 40, 15, 100, 75, 50, 25, 100, 75], &[4, 8]),
    ] {
        assert_eq!(replacement_days(levels), replaced, "{levels:?}");
    }

    let mut samples = daily(&[60, 59, 65, 64]);
    samples.iter_mut().zip([1, 1, 2, 2]).for_each(|(sample, serial)| sample.serial = Some(serial));
    assert_eq!(CleanLevels::new(&samples, false).replaced().len(), 1, "another serial number");
}

#[test]
fn replaced_cartridge_records_its_pages_and_remaining_level() {
    let replaced = CleanLevels::new(&daily(&[9, 5, 100, 80, 60, 41, 100, 90]), false).replaced();
    let figures: Vec<_> =
        replaced.iter().map(|used| (used.complete, used.pages, used.percent_left)).collect();
    assert_eq!(figures, [(false, Some(200), Some(5)), (true, Some(400), Some(41))]);
}

#[test]
fn waste_box_is_forecast_whether_its_level_counts_up_or_down() {
    let filling: Vec<u8> = (0..10).map(|day| 71 + 3 * day).chain((0..10).map(|day| 3 * day)).collect();
    let room: Vec<u8> = filling.iter().map(|level| 100 - level).collect();
    for (levels, fills) in [(filling, true), (room, false)] {
        let levels = CleanLevels::new(&daily(&levels), true);
        assert_eq!((levels.fills, levels.replaced().len()), (fills, 1));
        assert_near(forecast(&levels).map(|predicted| days(predicted.empty_at_ms)), 43.3, 1.0);
    }
}

#[test]
fn supply_without_levels_is_forecast_from_the_devices_earlier_cartridges() {
    // Each cartridge lasts 30 days, and is low for the last 5.
    let states = |days: usize| -> Vec<LevelSample> {
        let state = |(day, sample): (usize, LevelSample)| LevelSample {
            percent: None,
            is_low: Some(day % 30 >= 25),
            ..sample
        };
        daily(&vec![0; days]).into_iter().enumerate().map(state).collect()
    };

    assert_eq!(empty_on(&states(50)), None, "no cartridge was seen from start to end");
    assert_near(empty_on(&states(75)), 90.0, 0.5);
    assert_near(empty_on(&states(58)), 60.0, 0.5);
}

#[test]
fn unchanged_supply_level_postpones_the_forecast_empty_date() {
    let mut samples = daily(&(0..20).map(|day| 51 - 2 * day).chain([13; 30]).collect::<Vec<u8>>());
    samples.iter_mut().for_each(|sample| sample.pages = None);

    assert!(empty_on(&samples).is_none_or(|day| day > 49.0 + 10.0), "{:?}", empty_on(&samples));
}
