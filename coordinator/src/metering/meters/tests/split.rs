//! Tests of a mono and colour split that changes its source.

use quire_proto::reading::{AlternativeValue, ExtraCounter};

use super::*;

/// A printer with black, two-colour and full-colour pages.
#[derive(Clone, Copy)]
struct Printer([u64; 3]);

const START: Printer = Printer([60_000, 4_000, 20_000]);

impl Printer {
    fn print(&mut self, pages: [u64; 3]) {
        self.0 = [0, 1, 2].map(|n| self.0[n] + pages[n]);
    }

    /// Profiles 0 and 1 differ in the two-colour pages. 2 is 0 swapped, 3 shares its mono, and 4 has its values.
    fn split(self, profile: usize) -> [(&'static str, u64, &'static str); 2] {
        let [black, two, full] = self.0;
        match profile {
            0 => [("mono", black, "1.1"), ("color", two + full, "1.2+1.3")],
            1 => [("mono", black + two, "1.1+1.2"), ("color", full, "1.3")],
            2 => [("mono", two + full, "1.2+1.3"), ("color", black, "1.1")],
            3 => [("mono", black, "1.1"), ("color", two + full, "2.2")],
            _ => [("mono", black, "3.1"), ("color", two + full, "3.2")],
        }
    }

    fn read(self, profile: usize) -> Reading {
        let [mono, color] = self.split(profile);
        reading_of(&[("total", self.0.iter().sum(), "9"), mono, color], None)
    }
}

fn used(meters: &[Meter]) -> Vec<u64> {
    meters.iter().map(usage).collect()
}

/// The usage after a read with each profile, with 70 black and 30 full-colour pages between two reads.
fn used_with(profiles: &[usize]) -> Vec<u64> {
    let mut printer = START;
    let mut meters = Vec::new();
    for (hour, profile) in (0..).zip(profiles) {
        let mut reading = printer.read(*profile);
        defer_lower_counters(&mut reading, &meters, hour * HOUR);
        advance(&mut meters, &reading, (hour + 1) * HOUR);
        printer.print([70, 0, 30]);
    }
    used(&meters)
}

#[test]
fn pages_at_a_change_of_split_are_exact_where_the_counters_show_them() {
    for profiles in [[2, 0], [0, 3], [0, 4]] {
        assert_eq!(used_with(&profiles), [100, 70, 30], "{profiles:?}");
    }
    assert_eq!(used_with(&[0, 1, 0]), [200, 140, 60], "the first source returns");
}

#[test]
fn pages_between_two_unrelated_splits_are_divided_in_the_ratio_of_the_new_one() {
    assert_eq!(used_with(&[0, 1]), [100, 77, 23]);
}

#[test]
fn split_that_lacks_pages_is_deferred_with_its_tiers() {
    let mut meters = Vec::new();
    advance(&mut meters, &START.read(0), HOUR);

    let counters =
        [("total", 84_000, "9"), ("mono", 60_000, "1.1"), ("color", 4_000, "1.2"), ("large_color", 7, "5")];
    let mut reading = reading_of(&counters, None);
    let tier = ExtraCounter { name: "color_tier_1".into(), value: 9, source: "6".into(), confirmed: true };
    reading.others.push(tier.into());
    defer_lower_counters(&mut reading, &meters, HOUR);

    assert_eq!(reading.counters, Counters { total: Some(84_000), ..Counters::default() });
    assert_eq!(quire_proto::reading::split_extra_counters(reading.others).1, []);
}

#[test]
fn lower_split_still_begins_an_epoch_at_cluster_version_14() {
    let mut meters = Vec::new();
    advance_at_version(&mut meters, &START.read(0), HOUR, 14);
    advance_at_version(&mut meters, &START.read(1), 2 * HOUR, 14);

    assert_eq!(meters[2].epoch, 2);
}

proptest! {
    /// A read may lack any counter, as those of earlier releases do at a change. It may also have the replaced values.
    #[test]
    fn each_page_is_mono_or_colour_once_through_any_changes_of_source(
        steps in prop::collection::vec((0..5_usize, [0..300_u64, 0..300, 0..300], 0..12, any::<bool>()), 1..30),
    ) {
        let mut printer = START;
        let mut meters = Vec::new();
        advance(&mut meters, &printer.read(0), HOUR);

        let whole_read = (steps[steps.len() - 1].0, [0; 3], 11, false);
        for (hour, (profile, pages, gap, has_replaced)) in (1..).zip(steps.into_iter().chain([whole_read; 2])) {
            printer.print(pages);
            let mut reading = printer.read(profile);
            reading.counters.mono.take_if(|_| gap == 0 || gap == 2);
            reading.counters.color.take_if(|_| gap == 1 || gap == 2);
            reading.counters.total.take_if(|_| gap == 3);
            for (field, value, source) in printer.split(0).into_iter().filter(|_| has_replaced) {
                let field = format!("counters.{field}");
                reading.others.push(AlternativeValue { field, value, source: source.into(), why: String::new() });
            }

            let before = used(&meters);
            defer_lower_counters(&mut reading, &meters, hour * HOUR);
            advance(&mut meters, &reading, (hour + 1) * HOUR);
            prop_assert!(before.iter().zip(used(&meters)).all(|(before, now)| *before <= now));
        }

        let printed = printer.0.iter().sum::<u64>() - START.0.iter().sum::<u64>();
        let used = used(&meters);
        prop_assert_eq!([used[0], used[1] + used[2]], [printed; 2]);
        prop_assert!(meters.iter().all(|meter| meter.epoch == 1));
    }
}

/// The total, mono and colour, with the sources of the last two.
fn split_of([total, mono, color]: [u64; 3], sources: [&str; 2]) -> Reading {
    reading_of(&[("total", total, "9"), ("mono", mono, sources[0]), ("color", color, sources[1])], None)
}

fn first_split() -> Reading {
    split_of([1_000, 600, 400], ["a", "b"])
}

fn with_replaced(mut reading: Reading, field: &str, value: u64, source: &str) -> Reading {
    let field = format!("counters.{field}");
    reading.others.push(AlternativeValue { field, value, source: source.into(), why: String::new() });
    reading
}

fn in_sheets(mut reading: Reading) -> Reading {
    reading.counters.unit = Some("sheets".into());
    reading
}

fn meters_after(readings: &[Reading]) -> Vec<Meter> {
    let mut meters = Vec::new();
    for (hour, reading) in (1..).zip(readings) {
        advance(&mut meters, reading, hour * HOUR);
    }
    meters
}

#[test]
fn change_of_split_has_an_event_for_each_part_that_is_swapped_or_does_not_continue() {
    for (values, sources, kinds) in [
        ([1_100, 670, 430], ["c", "d"], &[][..]),
        ([1_100, 670, 100], ["a", "d"], &[SOURCE_EVENT]),
        ([1_100, 470, 630], ["c", "d"], &[SWAP_EVENT; 2]),
        ([1_500, 470, 630], ["b", "a"], &[SWAP_EVENT; 2]),
    ] {
        let mut meters = meters_after(&[first_split()]);
        let events = advance(&mut meters, &split_of(values, sources), 2 * HOUR);

        assert_eq!(used(&meters)[1..], [70, 30], "{values:?}");
        assert_eq!(Vec::from_iter(events.iter().map(|event| event.kind.as_str())), kinds);
    }
}

#[test]
fn replaced_source_gives_the_last_mono_pages_unless_the_printer_is_black_only() {
    for (values, pages) in [([1_100, 880, 220], [100, 90, 10]), ([1_100, 1_100, 0], [100, 100, 0])] {
        let reading = with_replaced(split_of(values, ["c", "d"]), "mono", 690, "a");
        assert_eq!(used(&meters_after(&[first_split(), reading])), pages);
    }
}

#[test]
fn change_of_split_counts_up_to_two_impressions_for_each_sheet() {
    for (values, pages) in [([1_100, 740, 460], [100, 140, 60]), ([1_100, 1_600, 400], [100, 80, 20])] {
        let readings = [first_split(), split_of(values, ["c", "d"])].map(in_sheets);
        assert_eq!(used(&meters_after(&readings)), pages);
    }
}

#[test]
fn pages_of_a_reading_whose_parts_were_0_count_at_the_next_change_of_split() {
    let readings =
        [first_split(), split_of([1_100, 0, 0], ["a", "b"]), split_of([1_200, 960, 240], ["c", "d"])];
    assert_eq!(used(&meters_after(&readings)), [200, 160, 40]);
}

#[test]
fn split_that_changes_at_or_after_a_reset_of_the_total_begins_an_epoch() {
    let total = |value| reading_of(&[("total", value, "9")], None);
    let reset = split_of([100, 60, 40], ["c", "d"]);

    for readings in [&[first_split(), reset.clone()][..], &[first_split(), total(80), total(90), reset]] {
        let mut meters = meters_after(&readings[..readings.len() - 1]);
        let events = advance(&mut meters, &readings[readings.len() - 1], 5 * HOUR);

        assert!(meters.iter().all(|meter| meter.epoch == 2), "{meters:?}");
        assert_eq!(used(&meters)[1..], [0, 0]);
        assert!(events.iter().all(|event| !event.what.contains("in between count")), "{events:?}");
    }
}

#[test]
fn mono_that_copies_the_total_follows_it_to_another_source_and_no_page_changes_its_unit() {
    let copy = |value, source| reading_of(&[("total", value, source), ("mono", value, source)], None);
    let moved = with_replaced(copy(500, "8"), "total", 1_010, "9");

    let meters = meters_after(&[copy(1_000, "9"), moved.clone()]);
    assert_eq!(used(&meters), [10, 10]);
    assert_eq!(meters[0].epoch, meters[1].epoch);
    assert_eq!(used(&meters_after(&[copy(1_000, "9"), in_sheets(moved)])), [0, 0]);
}

#[test]
fn learned_split_is_kept_when_the_usual_source_fails() {
    let mut reading = reading_of(&[("total", 1_100, "8"), ("mono", 880, "c"), ("color", 220, "d")], None);
    reading.sources.insert(quire_proto::learn::LEARNED_SPLIT.into(), String::new());
    omit_substitute_counters(&mut reading, &meters_after(&[first_split()]), 2 * HOUR);

    assert_eq!(reading.counters, Counters { mono: Some(880), color: Some(220), ..Counters::default() });
}

#[test]
fn colour_that_steps_back_during_a_read_is_no_board_swap() {
    let meters = meters_after(&[first_split(), split_of([1_100, 705, 395], ["a", "b"])]);
    assert_eq!(used(&meters)[..2], [100, 105]);
}
