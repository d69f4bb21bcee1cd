//! Tests of printers that are on only during an office's hours, and of the total of a search's progress.

use super::*;
use crate::schedule::turns::{BETWEEN_SWEEPS_MS, SurveySettings};
use crate::schedule::unit_totals::UnitTotals;

/// The hours of UTC at which offices open at 08:00: in Berlin, New York and Auckland.
const OPENING_HOURS: [u64; 3] = [7, 13, 20];

/// For eight weeks, adds a printer to a live range and a new branch every eight days. Returns how many were not listed by then.
fn missed_in_eight_weeks(discovery: &str, opens_at_hour: u64) -> usize {
    let mut site = SearchSite::new(discovery, VERSION_17);
    site.add_range(0, 0, None);
    site.settle();
    site.opens_at_hour = Some(opens_at_hour);

    let mut missed = 0;
    for number in 1..=7 {
        let missing_before = site.missing();
        site.add_printer(0, 100 + number, None);
        site.add_range(0, 2 * number, None);

        for _ in 0..8 * 24 {
            site.now += HOUR;
            site.settle();
        }
        missed += site.missing().saturating_sub(missing_before);
    }
    missed
}

#[test]
#[ignore = "full tier"]
fn printer_that_is_on_only_by_day_is_listed_within_eight_days_in_any_time_zone() {
    for discovery in [IN_BLOCKS, IN_ROWS] {
        for hour in OPENING_HOURS {
            assert_eq!(missed_in_eight_weeks(discovery, hour), 0, "{discovery}, {hour}");
        }
    }
}

#[test]
#[ignore = "full tier"]
fn sweeps_at_night_alone_miss_a_printer_that_is_on_only_by_day() {
    assert!(missed_in_eight_weeks(&format!("{IN_ROWS}\nbetween_sweeps = false"), OPENING_HOURS[0]) >= 12);
}

#[test]
fn slots_meet_ten_hours_of_the_working_days_within_eight_days_and_four_hours_within_four_weeks() {
    for (open_hours, days) in [(10, 8), (4, 28)] {
        let is_open = |at_ms: u64| at_ms % WEEK < 5 * DAY_MS && at_ms % DAY_MS < open_hours * HOUR;

        for first_ms in (0..WEEK).step_by(MINUTE as usize) {
            let mut slots =
                (0..days * DAY_MS / BETWEEN_SWEEPS_MS).map(|slot| first_ms + slot * BETWEEN_SWEEPS_MS);
            assert!(slots.any(is_open), "{open_hours} hours, first slot at {first_ms}");
        }
    }
}

#[test]
#[ignore = "full tier"]
fn printers_that_are_on_for_four_hours_of_each_working_day_are_listed_within_four_weeks() {
    let mut site = SearchSite::new(IN_ROWS, VERSION_17);
    (0..16).for_each(|third| site.add_range(0, third, None));
    site.settle();

    (0..16).for_each(|third| site.add_printer(third, 7, None));
    site.opens_at_hour = Some(9);
    site.open_hours = 4;
    for _ in 0..28 * 24 * 4 {
        site.now += HOUR / 4;
        site.settle();
    }
    assert_eq!(site.missing(), 0);
}

#[test]
fn nodes_take_turns_at_the_probes_between_sweeps_and_find_what_admits_only_one() {
    let mut site = SearchSite::new("segments = ['10.0.0.0/24']", VERSION_17);
    site.add_range(0, 0, None);
    site.settle();
    site.now += DAY_MS;
    site.settle();

    site.add_printer(0, 77, Some(site.rows()[0].node % 3 + 1));
    site.traffic.clear();
    for _ in 0..3 {
        site.now += BETWEEN_SWEEPS_MS;
        site.settle();
    }
    assert_eq!(site.missing(), 0);
}

#[test]
fn probes_between_sweeps_send_only_samples_to_silent_ranges() {
    for discovery in [IN_BLOCKS, IN_ROWS] {
        let mut site = SearchSite::new(discovery, VERSION_17);
        site.add_range(0, 4, None);
        site.settle();

        assert_eq!(site.searched_after(|site| site.now += 22 * HOUR), [4]);
        assert!(site.traffic.len() == 16 && site.searched_after(|_| ()).is_empty(), "{discovery}");
    }
}

#[test]
fn silent_range_moves_through_the_hours_and_the_weekdays_within_its_period() {
    let discovery = crate::settings::Settings::default().discovery;
    let period_ms = SurveySettings::of(&discovery).silent_every_ms.unwrap();
    let range = "10.3.7.0/24".parse().unwrap();

    let slots = std::iter::successors(Some(0), |after| Some(block::next_slot_ms(range, period_ms, *after)));
    let slots = Vec::from_iter(slots.skip(1).take(7));
    assert!(period_ms <= 28 * DAY_MS);
    assert_eq!(BTreeSet::from_iter(slots.iter().map(|at| at % DAY_MS / (8 * HOUR))).len(), 3);
    assert!(BTreeSet::from_iter(slots.iter().map(|at| at / DAY_MS % 7)).len() >= 5);
}

#[test]
fn progress_of_a_first_a_requested_and_a_scheduled_search_has_one_total() {
    let mut site = SearchSite::new(IN_ROWS, VERSION_17);
    site.tick_ms = 4_000;
    let starts: [fn(&mut SearchSite); 3] = [|_| (), |site| site.request(""), |site| site.now += 4 * DAY_MS];

    for start in starts {
        site.now += MINUTE;
        start(&mut site);

        let mut totals = BTreeSet::new();
        let mut fewest_units = u64::MAX;
        while !site.is_swept() {
            let progress = UnitTotals::new(&site.settings.discovery, &[])
                .with_units(&site.rows())
                .progress(quire_proto::id::Millis(site.now));
            totals.insert(progress.addresses);
            fewest_units = fewest_units.min(progress.units);
            assert!(site.tick());
        }
        assert!(fewest_units < 16);
        assert_eq!(totals, [4_094].into());
    }
}
