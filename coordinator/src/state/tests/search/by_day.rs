//! Tests of printers that are on only during an office's hours, and of the total of a search's progress.

use super::*;
use crate::schedule::turns::SurveySettings;
use crate::schedule::unit_totals::UnitTotals;

/// The hours of UTC at which offices open at 08:00: in Berlin, New York and Auckland.
const OPENING_HOURS: [u64; 3] = [7, 13, 20];

/// For eight weeks, adds a printer to a live range and a new branch every eight days. Returns how many were not listed by then.
fn missed_in_eight_weeks(discovery: &str, opens_at_hour: u64) -> usize {
    let mut site = SearchSite::new(discovery, VERSION_16);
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
            assert_eq!(
                missed_in_eight_weeks(&format!("{discovery}\nbetween_sweeps = true"), hour),
                0,
                "{discovery}, {hour}"
            );
        }
    }
}

#[test]
#[ignore = "full tier"]
fn sweeps_at_night_alone_miss_a_printer_that_is_on_only_by_day() {
    assert!(missed_in_eight_weeks(IN_ROWS, OPENING_HOURS[0]) >= 12);
}

#[test]
fn probes_between_sweeps_send_only_samples_to_silent_ranges() {
    for discovery in [IN_BLOCKS, IN_ROWS] {
        let mut site = SearchSite::new(&format!("{discovery}\nbetween_sweeps = true"), VERSION_16);
        site.add_range(0, 4, None);
        site.settle();

        assert_eq!(site.searched_after(|site| site.now += 22 * HOUR), [4]);
        assert!(site.traffic.len() == 16 && site.searched_after(|_| ()).is_empty(), "{discovery}");
    }
}

#[test]
fn silent_range_moves_through_the_hours_and_the_weekdays_within_its_period() {
    let discovery = crate::settings::Settings::default().discovery;
    let period_ms = SurveySettings::of(&discovery, VERSION_16).silent_every_ms.unwrap();
    let range = "10.3.7.0/24".parse().unwrap();

    let slots = std::iter::successors(Some(0), |after| Some(block::next_slot_ms(range, period_ms, *after)));
    let slots = Vec::from_iter(slots.skip(1).take(7));
    assert!(period_ms <= 28 * DAY_MS);
    assert_eq!(BTreeSet::from_iter(slots.iter().map(|at| at % DAY_MS / (8 * HOUR))).len(), 3);
    assert!(BTreeSet::from_iter(slots.iter().map(|at| at / DAY_MS % 7)).len() >= 5);
}

#[test]
fn progress_of_a_first_a_requested_and_a_scheduled_search_has_one_total() {
    let mut site = SearchSite::new(IN_ROWS, VERSION_16);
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
