//! Tests of usage accounting through resets, wraps, jumps and changes of source.

use std::collections::BTreeMap;

use super::*;
use proptest::prelude::*;

mod split;
mod upgrade;
mod usual_source;
mod wraps;

const HOUR: u64 = 3_600_000;

/// Advances the meters by a reading's counters and their sources.
fn follow(
    meters: &mut Vec<Meter>,
    counters: &Counters,
    sources: &BTreeMap<String, String>,
    at_ms: u64,
) -> Vec<EventRow> {
    let samples = super::samples_from(counters, |path| sources.get(path).map(String::as_str));
    advance_samples(meters, &samples, at_ms)
}

/// Feeds in totals, one an hour. Returns the meter and the kinds of the events.
fn follow_totals(totals: &[u64]) -> (Meter, Vec<String>) {
    let mut meters = Vec::new();
    let mut kinds = Vec::new();
    for (n, total) in totals.iter().enumerate() {
        let counters = Counters { total: Some(*total), ..Counters::default() };
        let events = follow(&mut meters, &counters, &BTreeMap::new(), HOUR * (n as u64 + 1));
        kinds.extend(events.into_iter().map(|event| event.kind));
    }
    (meters.remove(0), kinds)
}

#[test]
fn page_counter_that_goes_down_is_recorded_as_a_reset_and_usage_continues() {
    let (meter, kinds) = follow_totals(&[1_000, 1_100, 40, 50]);
    assert_eq!((meter.epoch, usage(&meter), meter.value), (2, 110, 50));
    assert_eq!(kinds, ["counter-reset"]);
}

#[test]
fn counter_reset_is_reverted_when_the_old_count_returns() {
    let (meter, kinds) = follow_totals(&[1_000, 0, 1_020, 1_030]);
    assert_eq!((meter.epoch, usage(&meter)), (1, 30));
    assert_eq!(kinds, ["counter-reset", "counter-back"]);
}

#[test]
fn page_total_that_reads_0_for_a_while_is_not_billed_again_when_it_returns() {
    let (meter, kinds) = follow_totals(&[500_000, 0, 0, 500_020, 500_030]);
    assert_eq!((meter.epoch, usage(&meter), meter.value), (1, 30, 500_030));
    assert_eq!(kinds, ["counter-reset", "counter-back"]);

    let (meter, _) = follow_totals(&[5_000, 0, 0, 0, 5_020]);
    assert_eq!((meter.epoch, usage(&meter)), (1, 20), "also on a device that has printed little");

    let (meter, _) = follow_totals(&[5_000, 5_010, 0, 0, 3_000, 5_020, 5_030]);
    assert_eq!((meter.epoch, usage(&meter)), (2, 5_040), "a real reset, which later passes the old value");
}

#[test]
fn counter_decrease_is_a_32_bit_wraparound_only_from_just_below_2_to_the_32() {
    let (meter, kinds) = follow_totals(&[(1 << 32) - 100, 50]);
    assert_eq!((meter.epoch, meter.wraps, usage(&meter)), (1, 1, 150));
    assert_eq!(kinds, ["counter-wrap"]);

    let (meter, kinds) = follow_totals(&[3_000_000_000, 50]);
    assert_eq!((meter.epoch, usage(&meter)), (2, 0), "nobody prints a billion pages in an hour");
    assert_eq!(kinds, ["counter-reset"]);

    let (meter, _) = follow_totals(&[(1 << 33) - 100, 50]);
    assert_eq!(meter.epoch, 2, "not a Counter32");
}

#[test]
fn page_total_of_0_from_a_booting_printer_is_not_a_counter_wraparound() {
    let before = (1 << 32) - 5_000;
    let (meter, kinds) = follow_totals(&[before, 0, before + 10, before + 20]);
    assert_eq!((meter.wraps, usage(&meter)), (0, 20), "5,000 pages that nobody printed");
    assert_eq!(kinds, ["counter-reset", "counter-back"]);

    let (meter, kinds) = follow_totals(&[before, 0, 30, 40]);
    assert_eq!((meter.wraps, usage(&meter)), (1, 5_040), "a real wrap, with a 0 in between");
    assert_eq!(kinds, ["counter-reset", "counter-wrap"]);
}

#[test]
fn meter_first_seen_at_0_starts_at_its_first_real_value() {
    let (meter, kinds) = follow_totals(&[0, 0, 60_000, 60_010]);
    assert_eq!((meter.epoch, usage(&meter), kinds.len()), (1, 10, 0));

    let (meter, _) = follow_totals(&[0, 500_000, 500_010, 500_020]);
    assert_eq!((meter.epoch, usage(&meter)), (1, 20));

    let each = [[0, 0, 0], [60_000, 9_000, 0], [60_010, 9_005, 3], [60_020, 9_010, 5]];
    assert_eq!(used_of(&each), [20, 10, 5], "next to a real total, a 0 is real");

    let elsewhere = [(5_000, "a", None), (0, "b", None), (60_000, "b", None), (60_010, "b", None)];
    assert_eq!(follow_sources(&elsewhere)[3], (2, 10, 0), "a new source that first reads 0");
}

#[test]
fn first_colour_pages_count_even_after_a_reading_of_all_zeros() {
    let booting = [[1_000, 0, 0], [0, 0, 0], [1_010, 7, 1], [1_020, 9, 1]];
    assert_eq!(used_of(&booting), [20, 9, 1]);

    let reset = [[1_000, 0, 0], [0, 0, 0], [10, 7, 1], [20, 9, 1]];
    assert_eq!(used_of(&reset), [20, 9, 1]);
}

#[test]
fn production_press_is_still_billed_after_a_new_counter_source_or_days_of_zeros() {
    let used_by = |totals: &[(u64, &str)]| {
        let mut meters = Vec::new();
        for (day, (total, source)) in (1..).zip(totals) {
            let reading = reading_of(&[("total", *total, *source)], None);
            follow(&mut meters, &reading.counters, &reading.sources, day * 24 * HOUR);
        }
        usage(&meters[0])
    };

    let source =
        [(500_000, "a"), (550_000, "a"), (600_000, "a"), (700_000, "b"), (750_000, "b"), (800_000, "b")];
    assert_eq!(used_by(&source), 200_000, "another source");

    let idle = [(0, "a"), (0, "a"), (0, "a"), (50_000, "a"), (100_000, "a"), (150_000, "a")];
    assert_eq!(used_by(&idle), 100_000, "it reported only 0 for days");
}

#[test]
fn counter_jump_is_not_billed_and_causes_an_event_once_confirmed() {
    let (meter, kinds) = follow_totals(&[1_000, 3_000_000_000]);
    assert_eq!((usage(&meter), meter.value, kinds.len()), (0, 3_000_000_000, 0), "not yet");

    let (meter, kinds) = follow_totals(&[1_000, 3_000_000_000, 1_001, 1_002]);
    assert_eq!((meter.epoch, usage(&meter)), (1, 2));
    assert_eq!(kinds, ["counter-back"]);

    let (meter, kinds) = follow_totals(&[1_000, 500_000, 500_010, 500_020]);
    assert_eq!((meter.epoch, usage(&meter)), (2, 20));
    assert_eq!(kinds, ["counter-jump"]);

    let (meter, kinds) = follow_totals(&[1_000, 3_000_000_000, 5, 1_001]);
    assert_eq!((meter.epoch, usage(&meter)), (1, 1), "wrong twice, up and down");
    assert_eq!(kinds, ["counter-reset", "counter-back"]);

    let (meter, _) = follow_totals(&[1_000, 3_000_000_000, 5, 6]);
    assert_eq!((meter.epoch, usage(&meter)), (2, 1), "a reset after the wrong value");

    let (meter, _) = follow_totals(&[1_000, 0, 3_000_000_000, 1_001]);
    assert_eq!((meter.epoch, usage(&meter)), (1, 1), "wrong twice, down and up");

    let (meter, kinds) = follow_totals(&[1_000, 1_000_000, 2_000_000, 3_000_000]);
    assert_eq!((usage(&meter), kinds.len()), (0, 0), "a counter that always jumps counts something else");
}

#[test]
fn counter_jump_is_not_billed_even_long_after_a_reset_or_a_change_of_source() {
    let since = (1..100).map(|n| 10 * n);
    let totals: Vec<u64> = [20_000, 0].into_iter().chain(since).chain([3_000_000, 3_000_010]).collect();
    let (meter, kinds) = follow_totals(&totals);
    assert_eq!(usage(&meter), 1_000);
    assert_eq!(kinds, ["counter-reset", "counter-jump"]);

    let meanwhile = (30_000..30_060).map(|total| (total, "b", None));
    let readings: Vec<_> =
        [(60_000, "a", None)].into_iter().chain(meanwhile).chain([(3_060_060, "a", None)]).collect();
    assert_eq!(follow_sources(&readings).last(), Some(&(2, 59, 0)));
}

#[test]
fn swapped_board_with_a_higher_page_total_adds_no_usage_on_any_counter() {
    let board =
        [[11_600, 500, 70], [2_011_601, 40_500, 75], [2_011_611, 40_505, 75], [2_011_621, 40_507, 76]];
    let (meters, events) = follow_all(&board);
    assert_eq!(meters.iter().map(usage).collect::<Vec<_>>(), [20, 7, 1]);

    let actual = events.iter().map(|event| (&*event.kind, &*event.field, event.before, event.after));
    let jump = |field, before, after| ("counter-jump", field, Some(before), Some(after));
    let jumps = [
        jump("counters.total", 11_600, 2_011_601),
        jump("counters.color", 500, 40_500),
        jump("counters.faxes", 70, 75),
    ];
    assert_eq!(actual.collect::<Vec<_>>(), jumps);

    let wrong = [[11_600, 500, 70], [2_011_601, 510, 75], [11_620, 510, 75], [11_621, 520, 76]];
    assert_eq!(used_of(&wrong), [21, 20, 6], "a wrong reading loses nothing");
}

#[test]
fn swapped_board_with_a_lower_page_total_gives_every_counter_a_new_baseline() {
    let board = [[60_000, 10_000, 70], [40_000, 25_000, 75], [40_010, 25_003, 75], [40_020, 25_005, 76]];
    let (meters, events) = follow_all(&board);
    assert_eq!(meters.iter().map(usage).collect::<Vec<_>>(), [20, 5, 1]);

    let kinds: Vec<_> = events.iter().map(|event| (&*event.kind, &*event.field)).collect();
    let jumps = [("counter-jump", "counters.color"), ("counter-jump", "counters.faxes")];
    assert_eq!(kinds, [&[("counter-reset", "counters.total")][..], &jumps].concat());

    let wrong = [[60_000, 10_000, 70], [40_000, 10_002, 75], [60_010, 10_004, 70], [60_020, 10_005, 71]];
    assert_eq!(used_of(&wrong), [20, 5, 1], "a wrong reading loses nothing");

    // The device must be known for more than a day, or the jump could be a press's.
    let before = [[60_000, 10_000, 70]; 30];
    let all_zero_first = [[0, 0, 0], [0, 0, 0], [40_000, 25_000, 75], [40_010, 25_003, 76]];
    assert_eq!(
        used_of(&[&before[..], &all_zero_first].concat()),
        [10, 3, 1],
        "the new board reports 0 first"
    );

    let total_zero_first = [[0, 12_000, 75], [40_000, 12_003, 75], [40_010, 12_005, 76]];
    assert_eq!(used_of(&[&before[..], &total_zero_first].concat()), [10, 2, 1], "only its total is 0 first");
}

#[test]
fn swapped_board_that_first_reports_only_its_page_total_adds_no_colour_usage() {
    let color_used = |since: &[(u64, Option<u64>)]| {
        let mut meters = Vec::new();
        for (hour, (total, color)) in (1..).zip([(60_000, Some(10_000)); 30].iter().chain(since)) {
            let counters = Counters { total: Some(*total), color: *color, ..Counters::default() };
            follow(&mut meters, &counters, &BTreeMap::new(), hour * HOUR);
        }
        usage(&meters[1])
    };

    let then = [(40_010, Some(18_003)), (40_020, Some(18_005))];
    for alone in 1..4 {
        assert_eq!(color_used(&[&vec![(40_000, None); alone][..], &then].concat()), 2, "{alone}");
    }

    assert_eq!(color_used(&[(40_000, None), (60_010, Some(10_004))]), 4, "a wrong reading loses nothing");

    let ahead = [(75_000, None), (75_010, Some(18_003)), (75_020, Some(18_005))];
    assert_eq!(color_used(&ahead), 2, "a board with a higher total");

    let press = (1..200).map(|hour| (75_000 + 400 * hour, Some(23_000 + 300 * hour)));
    let press: Vec<_> = [(75_000, None)].into_iter().chain(press).collect();
    assert_eq!(color_used(&press), 13_000 + 300 * 199, "a press whose jump is proved loses nothing");
}

#[test]
fn colour_counter_is_billed_again_after_the_page_total_has_read_0_for_a_week() {
    let since = (1..200).map(|n| [0, 10_000 + n, 70]);
    let readings: Vec<[u64; 3]> = [[60_000, 10_000, 70]].into_iter().chain(since).collect();

    assert_eq!(used_of(&readings[..100]), [0, 0, 0], "it may be booting with another board");
    assert_eq!(used_of(&readings), [0, 199, 0]);
}

#[test]
fn board_swap_with_a_similar_page_total_is_detected_by_mono_and_colour_counters() {
    let used_by = |since: [[u64; 3]; 2]| {
        let known = [[60_000, 50_000, 10_000], [60_010, 50_008, 10_002]];
        let mut meters = Vec::new();
        for ([total, mono, color], hour) in known.into_iter().chain(since).zip(1..) {
            let reading =
                reading_of(&[("total", total, "a"), ("mono", mono, "b"), ("color", color, "c")], None);
            follow(&mut meters, &reading.counters, &reading.sources, hour * HOUR);
        }
        meters.iter().map(usage).collect::<Vec<_>>()
    };

    assert_eq!(used_by([[65_000, 57_000, 8_000], [65_010, 57_007, 8_003]]), [20, 15, 5]);
    assert_eq!(used_by([[60_010, 52_008, 8_002], [60_020, 52_015, 8_005]]), [20, 15, 5], "or not ahead");
    assert_eq!(used_by([[60_050, 50_048, 3], [60_060, 50_055, 6]]), [60, 55, 5], "colour alone was reset");
    assert_eq!(used_by([[60_050, 58_048, 2_002], [60_060, 50_055, 10_005]]), [60, 55, 5], "a wrong reading");
}

/// The usage of a device that prints these pages on consecutive days. Its fax counter is reset on the second day, and
/// stays at 0.
fn billed_by_day(pages: &[u64]) -> u64 {
    let mut meters = Vec::new();
    let mut total: u64 = 500_000;
    let mut known = Vec::new();

    for (pages, day) in pages.iter().zip(1..) {
        total += pages;
        let faxes = Some(if day == 1 { 9 } else { 0 });
        let counters = Counters { total: Some(total), faxes, ..Counters::default() };
        for event in follow(&mut meters, &counters, &BTreeMap::new(), day * 24 * HOUR) {
            // A proof must refer to the values of an earlier event.
            let numbers = (event.before, event.after);
            assert!(event.kind != "counter-proved" || known.contains(&numbers), "{event:?} of {known:?}");
            known.push(numbers);
        }
    }

    usage(&meters[0])
}

#[test]
fn counter_jump_of_an_idle_press_is_billed_once_its_later_print_rate_proves_it() {
    let idle = [0; 7];
    assert_eq!(billed_by_day(&[&idle[..], &[50_000; 10]].concat()), 500_000);

    let once_a_week = [20_000, 0, 0, 0, 0, 0, 0].repeat(3);
    assert_eq!(billed_by_day(&[&idle[..], &once_a_week[..]].concat()), 60_000);

    let used_board = [&[300; 20][..], &[50_300], &[300; 40]].concat();
    assert_eq!(billed_by_day(&used_board), 59 * 300, "an office copier is no press");
}

#[test]
fn colour_counter_rise_up_to_that_of_the_total_is_billed_whatever_its_past_rate() {
    let mono = (0..30).map(|hour| [1_000_000 + hour * 3_000, 500, 70]);
    let readings: Vec<[u64; 3]> = mono.chain([[1_099_000, 12_500, 70]]).collect();
    assert_eq!(used_of(&readings), [99_000, 12_000, 0]);
}

/// The device prints `a_day` pages a day for `days`, and is read every hour. Its total then rises by `more` during `away`
/// hours without a reading. Returns how much of that rise is billed.
fn billed(a_day: u64, days: u64, more: u64, away: u64) -> u64 {
    let mut meters = Vec::new();
    let mut read = |total, hour| {
        let counters = Counters { total: Some(total), ..Counters::default() };
        follow(&mut meters, &counters, &BTreeMap::new(), hour * HOUR);
        usage(&meters[0])
    };

    let hours = days * 24;
    let mut total = 0;
    let mut before = 0;
    for hour in 0..=hours {
        total = 60_000 + hour * a_day / 24;
        before = read(total, hour);
    }

    read(total + more, hours + away);
    read(total + more, hours + away + 1) - before
}

#[test]
fn counter_rise_after_a_reading_gap_is_billed_only_if_the_print_rate_allows_it() {
    for (a_day, away) in [(30, 2), (30, 3 * 24), (2_000, 2), (50_000, 1)] {
        assert_eq!(billed(a_day, 20, 100_000, away), 0, "a used board after {away} h at {a_day} a day");
    }

    let five_weeks = 5 * 7 * 24;
    for (what, a_day, days, more, away) in [
        ("an office copier that was out of reach", 500, 30, 35 * 1_500, five_weeks),
        ("a press", 50_000, 30, 9_000, 1),
        ("a press that was out of reach", 50_000, 30, 4 * 50_000, 4 * 24),
        ("one that stood idle", 0, 365, 5_000, 24),
        ("one that stood idle and was out of reach", 0, 365, 35 * 5_000, five_weeks),
        ("one that is new", 0, 0, 60_000, 1),
    ] {
        assert_eq!(billed(a_day, days, more, away), more, "{what}");
    }
}

#[test]
fn large_rise_of_the_page_total_is_not_billed_if_another_counter_fell() {
    let used_by = |color| {
        let mut meters = Vec::new();
        for (total, color, hour) in
            [(60_000, 10_000, 1), (60_100, 10_050, 30), (100_000, color, 720), (100_010, color + 5, 721)]
        {
            let reading = reading_of(&[("total", total, "a"), ("color", color, "b")], None);
            follow(&mut meters, &reading.counters, &reading.sources, hour * HOUR);
        }
        meters.iter().map(usage).collect::<Vec<_>>()
    };

    assert_eq!(used_by(19_050), [40_010, 9_055], "a month's pages");
    assert_eq!(used_by(5_000), [110, 55]);
}

#[test]
fn largest_billable_counter_rise_depends_on_the_unit_of_measure() {
    let used = |unit: Option<&'static str>, more: u64| {
        let totals = [(1_000, "a", unit), (1_000 + more, "a", unit), (1_001 + more, "a", unit)];
        follow_sources(&totals)[2].1
    };

    for (unit, fine, jump) in [
        (None, 60_000, 80_000),
        (Some("lines"), 5_000_000, 8_000_000),
        (Some("dot-rows"), 900_000_000, 2_000_000_000),
        (Some("hours"), 1, 100),
    ] {
        assert_eq!((used(unit, fine), used(unit, jump)), (fine + 1, 1), "{unit:?}");
    }
}

/// Feeds in totals with their sources and units, one an hour. Returns the epoch, the usage and the number of events
/// after each.
fn follow_sources(totals: &[(u64, &str, Option<&str>)]) -> Vec<(u32, u64, usize)> {
    let mut meters = Vec::new();
    let mut at = 0;
    let each = totals.iter().map(|(total, source, unit)| {
        at += HOUR;
        let unit = unit.map(str::to_owned);
        let counters = Counters { total: Some(*total), unit, ..Counters::default() };
        let sources = [("counters.total".to_owned(), (*source).to_owned())].into();
        let events = follow(&mut meters, &counters, &sources, at);
        (meters[0].epoch, usage(&meters[0]), events.len())
    });
    each.collect()
}

#[test]
fn counter_source_that_returns_is_metered_from_its_own_last_value() {
    let after = |totals: &[(u64, &str, Option<&str>)]| *follow_sources(totals).last().unwrap();

    let higher = [(5_000, "a", None), (5_005, "b", None), (5_010, "a", None)];
    assert_eq!(after(&higher), (1, 10, 0));

    let lower = [(5_000, "a", None), (2_500, "b", Some("sheets")), (5_010, "a", None)];
    assert_eq!(after(&lower), (1, 10, 1), "the epoch is reverted too, with an event");
    assert_eq!(
        after(&[&lower[..], &[(2_503, "b", Some("sheets")), (5_020, "a", None)]].concat()),
        (1, 20, 1)
    );

    let more = [(5_000, "a", None), (6_000, "b", None), (6_090, "b", None), (5_010, "a", None)];
    assert_eq!(after(&more), (2, 90, 1), "usage never decreases");

    let reset = [(5_000, "a", None), (6_000, "b", None), (7, "a", None)];
    assert_eq!(after(&reset), (2, 0, 1));

    let wrong = [(5_000, "a", None), (3_000_000_000, "a", None), (5_005, "b", None), (5_010, "a", None)];
    assert_eq!(after(&wrong), (1, 10, 0), "an unconfirmed jump is not usage");
}

#[test]
fn every_counter_decrease_causes_an_event_even_after_a_jump_or_a_change_of_source() {
    let events = |totals: &[(u64, &'static str)]| -> Vec<usize> {
        let totals: Vec<_> = totals.iter().map(|(total, source)| (*total, *source, None)).collect();
        follow_sources(&totals).into_iter().map(|(.., events)| events).collect()
    };

    assert_eq!(events(&[(5_000, "a"), (5_005, "b"), (5_002, "a")]), [0, 0, 1], "a returning source");
    assert_eq!(events(&[(5_000, "a"), (3_000_000_000, "a"), (5_005, "b")]), [0, 0, 1], "after a jump");
    assert_eq!(events(&[(5_000, "a"), (3_000_000_000, "a"), (2_000_000_000, "a")]), [0, 0, 1], "and another");
}

#[test]
fn page_total_that_reads_0_after_a_change_of_source_is_not_billed_again() {
    let after = |totals: &[(u64, &'static str)]| {
        let totals: Vec<_> = totals.iter().map(|(total, source)| (*total, *source, None)).collect();
        *follow_sources(&totals).last().unwrap()
    };

    let since = [(500_000, "a"), (500_000, "b"), (0, "b"), (0, "b"), (500_020, "b"), (500_030, "b")];
    assert_eq!(after(&since), (1, 30, 0));

    let back = [(60_000, "a"), (30_000, "b"), (0, "a"), (60_010, "a"), (60_020, "a")];
    assert_eq!(after(&back), (1, 20, 0));

    let meanwhile = [(60_000, "a"), (30_000, "b"), (30_100, "b"), (0, "a"), (0, "a"), (60_010, "a")];
    assert_eq!(after(&meanwhile), (1, 100, 1), "what the other source counted stays used");
}

/// A reading with these counters, each given as field, value and source.
fn reading_of(counters: &[(&str, u64, &str)], unit: Option<&str>) -> Reading {
    let mut reading = Reading::default();
    for (field, value, source) in counters {
        let slot = match *field {
            "total" => &mut reading.counters.total,
            "mono" => &mut reading.counters.mono,
            "color" => &mut reading.counters.color,
            "faxes" => &mut reading.counters.faxes,
            "large_mono" => &mut reading.counters.large_mono,
            "large_color" => &mut reading.counters.large_color,
            other => panic!("{other}"),
        };
        *slot = Some(*value);
        reading.sources.insert(format!("counters.{field}"), (*source).to_owned());
    }
    reading.counters.unit = unit.map(str::to_owned);
    reading
}

/// Feeds in readings of total, colour and faxes, one an hour.
fn follow_all(readings: &[[u64; 3]]) -> (Vec<Meter>, Vec<EventRow>) {
    let mut meters = Vec::new();
    let mut events = Vec::new();
    for (n, [total, color, faxes]) in readings.iter().enumerate() {
        let reading =
            reading_of(&[("total", *total, "a"), ("color", *color, "b"), ("faxes", *faxes, "c")], None);
        let at_ms = HOUR * (n as u64 + 1);
        events.extend(follow(&mut meters, &reading.counters, &reading.sources, at_ms));
    }
    (meters, events)
}

fn used_of(readings: &[[u64; 3]]) -> Vec<u64> {
    follow_all(readings).0.iter().map(usage).collect()
}

#[test]
fn counter_reset_stands_when_a_print_job_takes_small_counters_past_their_old_values() {
    let slowly = [[2_000, 500, 70], [0, 0, 0], [10, 5, 1], [20, 10, 2], [700, 550, 74]];
    assert_eq!(used_of(&slowly), [700, 550, 74]);

    let at_once = [[2_000, 500, 70], [0, 0, 0], [700, 550, 74], [710, 555, 74]];
    assert_eq!(used_of(&at_once), [710, 555, 74]);

    // The device was booting, and not all counters came back in the same reading.
    let booting = [[2_000, 500, 70], [0, 0, 0], [0, 0, 0], [0, 505, 71], [2_020, 505, 71]];
    assert_eq!(used_of(&booting), [20, 5, 1]);
}

#[test]
fn counter_difference_from_a_change_of_source_or_unit_of_measure_is_not_billed() {
    let mut meters = Vec::new();
    let mut read = |total, source: &str, unit: Option<&str>, at| {
        let counters = Counters { total: Some(total), unit: unit.map(str::to_owned), ..Counters::default() };
        let sources = [("counters.total".to_owned(), source.to_owned())].into();
        let events = follow(&mut meters, &counters, &sources, at);
        (meters[0].epoch, usage(&meters[0]), events.len())
    };

    assert_eq!(read(100, "1.3.6", None, 1), (1, 0, 0));
    assert_eq!(read(110, "1.3.6", None, 2), (1, 10, 0));
    assert_eq!(read(5_000, "1.3.7", None, 3), (1, 10, 0), "4,890 pages that nobody printed");
    assert_eq!(read(5_001, "1.3.7", None, 4), (1, 11, 0));
    assert_eq!(read(100, "1.3.6", None, 5), (2, 11, 1));
    assert_eq!(read(900, "1.3.6", Some("feet"), 6), (3, 11, 1));
}

#[test]
fn printer_web_page_is_the_same_counter_source_at_a_new_address() {
    assert_eq!(
        stable_source("http://10.0.0.5/usage.html#x"),
        stable_source("https://10.0.0.9:8443/usage.html#x")
    );
}

proptest! {
    /// Whichever sources report in turn, and however wrong some values are, usage never decreases, and every lower
    /// value causes an event.
    #[test]
    fn metered_usage_never_decreases_and_every_counter_decrease_causes_an_event(
        readings in proptest::collection::vec((prop_oneof![0u64..100, 5_000u64..5_100, 2_000_000u64..2_000_100], 0u8..3), 1..40),
    ) {
        let sources = ["a", "b", "c"];
        let readings: Vec<_> = readings.into_iter().map(|(total, source)| (total, sources[source as usize], None)).collect();

        let followed = follow_sources(&readings);
        let used: Vec<u64> = followed.iter().map(|(_, used, _)| *used).collect();
        prop_assert!(used.is_sorted(), "{used:?}");
        for (pair, (.., events)) in readings.windows(2).zip(&followed[1..]) {
            prop_assert!(pair[1].0 >= pair[0].0 || *events == 1, "{pair:?} of {readings:?}");
        }
    }

    /// Whichever of two sources reports, however often the total is 0, and whichever used boards the device gets.
    #[test]
    fn usage_never_exceeds_the_pages_printed(
        steps in proptest::collection::vec((0u64..40, any::<bool>(), 0u8..10), 1..25),
    ) {
        let mut life: u64 = 60_000;
        let mut printed: u64 = 0;
        let mut readings = Vec::new();

        for (pages, first, kind) in steps {
            let is_booting = kind < 3;
            let gets_board = kind == 3;
            printed += pages;
            life += pages + if gets_board { 3_000_000 } else { 0 };
            let (total, source) = if first { (life, "a") } else { (life - 30_000, "b") };
            readings.push((if is_booting { 0 } else { total }, source, None));
        }

        let (_, used, _) = follow_sources(&readings)[readings.len() - 1];
        prop_assert!(used <= printed, "{used} of {printed}: {readings:?}");
    }

    #[test]
    fn pages_already_on_a_swapped_in_board_are_never_billed_as_total_or_colour(
        steps in proptest::collection::vec((0u64..40, 0u64..40, 0u8..10, 0u64..4), 1..25),
    ) {
        let mut total: u64 = 90_000_000;
        let mut color: u64 = 0;
        let mut printed: [u64; 2] = [0, 0];
        let mut last_swap: u64 = 0;
        let mut readings = Vec::new();

        for ((pages, in_color, kind, colors), n) in steps.into_iter().zip(0u64..) {
            let in_color = in_color.min(pages);
            printed = [printed[0] + pages, printed[1] + in_color];
            total += pages;
            color += in_color;

            // A board stays for at least two readings, because only the second shows that the first was not wrong.
            let kind = if n <= last_swap + 1 { 9 } else { kind };
            if kind == 3 {
                let away = n * 3_000_000;
                last_swap = n;
                total = if n % 2 == 0 { 90_000_000 - away } else { 90_000_000 + away };
                color = colors * 5_000;
            }
            readings.push([if kind < 3 { 0 } else { total }, if kind < 2 { 0 } else { color }, 0]);
        }

        let used = used_of(&readings);
        prop_assert!(used[0] <= printed[0] && used[1] <= printed[1], "{used:?} of {printed:?}: {readings:?}");
    }

    /// Apart from wraps, usage never exceeds the sum of the counter's increases.
    #[test]
    fn metered_usage_is_bounded_by_the_counters_increases_and_wraparounds(totals in proptest::collection::vec(0u64..1 << 34, 1..30)) {
        let (meter, _) = follow_totals(&totals);
        let up: u64 = totals.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).sum();
        let wraps = u64::from(meter.wraps);
        prop_assert!(usage(&meter) <= up + totals.len() as u64 * WRAP);
        prop_assert!(wraps <= totals.len() as u64);
    }

    #[test]
    fn metering_fast_path_gives_the_same_meters_and_events_as_the_general_path(
        steps in proptest::collection::vec((0u64..4, 0u64..4, 0u8..8, 1u64..40), 1..12),
    ) {
        let mut fast = Vec::new();
        let mut general = Vec::new();
        let mut at_ms = 0;

        for (total, color, kind, hours) in steps {
            at_ms += hours * HOUR;
            let source = if kind == 0 { "b" } else { "a" };
            let reading = reading_of(&[("total", total * 5_000, source), ("color", color * 3, "c")], None);
            let samples = samples_of(&reading);

            let events = advance_samples(&mut fast, &samples, at_ms);
            prop_assert_eq!(events, advance_each(&mut general, &samples, at_ms));
            prop_assert_eq!(&fast, &general);
        }
    }
}

#[test]
fn jump_awaits_its_proof_for_five_weeks() {
    let mut meters = Vec::new();
    let mut awaits_proof = |total, at_ms| {
        advance(&mut meters, &reading_of(&[("total", total, "9")], None), at_ms);
        meters[0].unsure > 0
    };

    awaits_proof(990, HOUR);
    assert!(!awaits_proof(1_000, WEEK_MS));
    awaits_proof(900_000, 2 * WEEK_MS);
    assert!(awaits_proof(900_010, 3 * WEEK_MS));
    assert!(!awaits_proof(900_020, 7 * WEEK_MS));
}
