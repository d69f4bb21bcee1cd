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
