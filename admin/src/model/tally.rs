//! Tallies: what a device had counted by each of its readings. Usage is the difference between two tallies.
//!
//! Counters are tracked by the sites' own rules (`quire_coordinator::metering::meters`), so that both sides
//! agree. Each stored reading advances its device's meters and keeps their state as its tally. A late reading
//! changes no meters. Readings that move to another device are recounted together with that device's own.

use prost::Message as _;
use quire_coordinator::metering::meters;
use quire_proto::reading::{Counters, LARGE_ONCE, LARGE_TWICE, Reading};
use quire_proto::store::{Meter, Meters, Stand, Tally};

use crate::model::units::{self, UsageByUnit};
use crate::model::{period, profile_pages, restored_count, split_state};

/// `Stand::counter` of the total.
pub(crate) const TOTAL: u32 = 0;
/// `Stand::counter` of the mono count.
pub(super) const MONO: u32 = 1;
/// `Stand::counter` of the large pages.
const LARGE: u32 = 8;
/// `Stand::unit` of the large pages, if the device says how its totals count each of them.
const COUNTED_ONCE: &str = "once";
const COUNTED_TWICE: &str = "twice";
/// The shortest history from which a device's rate is estimated.
const MIN_HISTORY_MS: u64 = 14 * period::DAY_MS;

/// Decodes the meters in a device's row, which [`encode_meters`] wrote.
pub(crate) fn decode_meters(stored: &[u8]) -> Vec<Meter> {
    Meters::decode(stored).unwrap_or_default().meters
}

pub(crate) fn encode_meters(meters: Vec<Meter>) -> Vec<u8> {
    Meters { meters }.encode_to_vec()
}

/// Decodes the tally in a reading's row.
pub(crate) fn decode(stored: &[u8]) -> Tally {
    let mut tally = Tally::decode(stored).unwrap_or_default();
    units::complete(&mut tally);
    tally
}

/// Advances a device's meters by its next reading, and returns that reading's tally. `last` is the tally of
/// the reading before.
pub(crate) fn advance(meters: &mut Vec<Meter>, last: &Tally, reading: &Reading, at_ms: u64) -> Tally {
    restored_count::skip_restored(meters, last, reading, at_ms);
    let events = meters::advance(meters, reading, at_ms);

    let fields = meters::fields(&Counters::default());
    let large_unit = large_page_unit(last, reading);
    let to_stand = |meter: &Meter| {
        let (counter, _) = (0..).zip(fields).find(|(_, (field, _))| *field == meter.field)?;
        let confirmed = meters::confirmed_state(meter);
        Some(Stand {
            counter,
            used: meters::usage(meter),
            value: confirmed.value,
            epoch: confirmed.epoch,
            wraps: confirmed.wraps,
            unit: large_unit.filter(|_| counter == LARGE).unwrap_or(&confirmed.unit).to_owned(),
        })
    };
    let mut tally = Tally { at_ms, stands: meters.iter().filter_map(to_stand).collect(), ..Tally::default() };
    tally.split = split_state::advance(&tally, last, reading, meters, &events);
    tally.profiles = profile_pages::advance(&tally, last, reading, &events);

    units::book(&mut tally, last);
    units::book_mono(&mut tally, last, reading);
    restored_count::remember_old_count(&mut tally, last, meters);
    tally
}

/// `Stand::unit` of the large pages after `reading`. A reading without large pages or a total keeps that of `last`.
fn large_page_unit(last: &Tally, reading: &Reading) -> Option<&'static str> {
    if reading.counters.large.is_none() || reading.counters.total.is_none() {
        return counts_large_twice(last).map(|is_twice| if is_twice { COUNTED_TWICE } else { COUNTED_ONCE });
    }

    if reading.sources.contains_key(LARGE_TWICE) {
        Some(COUNTED_TWICE)
    } else if reading.sources.contains_key(LARGE_ONCE) {
        Some(COUNTED_ONCE)
    } else {
        None
    }
}

/// Whether the device's own totals count a large page twice; `None` if it does not say.
pub(crate) fn counts_large_twice(tally: &Tally) -> Option<bool> {
    match stand_of(tally, LARGE)?.unit.as_str() {
        COUNTED_TWICE => Some(true),
        COUNTED_ONCE => Some(false),
        _ => None,
    }
}

/// The values that the total, mono and colour counters showed.
pub(crate) fn main_values(tally: &Tally) -> [Option<u64>; 3] {
    [0, 1, 2].map(|counter| Some(stand_of(tally, counter)?.value))
}

/// Whether it has both mono and colour.
pub(crate) fn has_split(tally: &Tally) -> bool {
    matches!(main_values(tally), [_, Some(_), Some(_)])
}

/// The usage of the total, mono and colour counters.
pub(crate) fn main_usage(tally: &Tally) -> [i64; 3] {
    [0, 1, 2].map(|counter| stand_of(tally, counter).map_or(0, |stand| units::signed(stand.used)))
}

/// The values of one reading, as a tally without usage.
pub(crate) fn shown(reading: &Reading, at_ms: u64) -> Tally {
    advance(&mut Vec::new(), &Tally::default(), reading, at_ms)
}

/// The tally of a late reading, between the tallies before and after it. It counts forward from `before` or, if the
/// counter was reset since, back from `after`.
pub(crate) fn interpolate(before: &Tally, reading: &Reading, at_ms: u64, after: &Tally) -> Tally {
    let mut tally = Tally { split: before.split, ..shown(reading, at_ms) };
    for stand in &mut tally.stands {
        // If only one neighbour has the counter, it serves as both.
        let (before, after) = match (stand_of(before, stand.counter), stand_of(after, stand.counter)) {
            (Some(before), Some(after)) => (before, after),
            (Some(only), None) | (None, Some(only)) => (only, only),
            (None, None) => continue,
        };
        if stand.value == 0 {
            // The device may have been starting.
            stand.clone_from(before);
            continue;
        }

        let (neighbour, used) = match stand.value.checked_sub(before.value) {
            Some(increase) => (before, before.used.saturating_add(increase)),
            None => (after, after.used.saturating_sub(after.value.saturating_sub(stand.value))),
        };
        stand.used = used.min(after.used).max(before.used);
        stand.epoch = neighbour.epoch;
        stand.wraps = neighbour.wraps;
    }

    // Counters that the reading lacks keep their earlier state.
    let missing: Vec<Stand> =
        before.stands.iter().filter(|stand| stand_of(&tally, stand.counter).is_none()).cloned().collect();
    tally.stands.extend(missing);

    units::book_between(&mut tally, before, after);
    tally
}

pub(crate) fn stand_of(tally: &Tally, counter: u32) -> Option<&Stand> {
    tally.stands.iter().find(|stand| stand.counter == counter)
}

/// The tally's entry for the same counter as `other`. A missing one is added with zero usage.
pub(crate) fn stand_or_insert<'t>(tally: &'t mut Tally, other: &Stand) -> &'t mut Stand {
    let known = tally.stands.iter().position(|stand| stand.counter == other.counter);
    let index = known.unwrap_or_else(|| {
        tally.stands.push(Stand { used: 0, ..other.clone() });
        tally.stands.len() - 1
    });
    &mut tally.stands[index]
}

/// Adds the usage of `more` to `sum`.
pub(crate) fn add_used(sum: &mut Tally, more: &Tally) {
    for more in &more.stands {
        let stand = stand_or_insert(sum, more);
        stand.used = stand.used.saturating_add(more.used);
    }
}

/// Deducts a tally's usage from `left`, and caps that usage at what `left` had.
pub(crate) fn deduct_from(tally: &mut Tally, left: &mut Tally) {
    for stand in &mut tally.stands {
        let left = stand_or_insert(left, stand);
        stand.used = stand.used.min(left.used);
        left.used -= stand.used;
    }
}

/// A copy of `tally` in which no counter has less usage than in `earlier`.
pub(crate) fn at_least(tally: &Tally, earlier: &Tally) -> Tally {
    let mut raised = tally.clone();
    for earlier in &earlier.stands {
        let stand = stand_or_insert(&mut raised, earlier);
        stand.used = stand.used.max(earlier.used);
    }
    raised
}

/// The usage from one tally of a device to a later one.
pub(crate) fn used(from: &Tally, to: &Tally) -> Counters {
    let before = |stand: &Stand| stand_of(from, stand.counter).map_or(0, |before| before.used);
    let used = counters(to, |stand| stand.used.saturating_sub(before(stand)));
    Counters { total: UsageByUnit::between(from, to).total_in(used.unit.as_deref()), ..used }
}

/// The pages that a device's total would count from a tally until `until_ms`, at its rate since `first_ms`. `None` if
/// that history is too short.
pub(crate) fn expected_pages(from: &Tally, first_ms: u64, until_ms: u64) -> Option<u64> {
    let known_ms = from.at_ms.checked_sub(first_ms).filter(|known_ms| *known_ms >= MIN_HISTORY_MS)?;
    let pages = u128::from(stand_of(from, TOTAL)?.used) * u128::from(until_ms.saturating_sub(from.at_ms));
    u64::try_from(pages / u128::from(known_ms)).ok()
}

/// The lifetime totals that the device displayed.
pub(crate) fn lifetime_totals(tally: &Tally) -> Counters {
    counters(tally, |stand| stand.value)
}

/// The lifetime totals of the first of two tallies. If the device had reported only 0 by then, its usage
/// starts at the first value after that.
pub(crate) fn start_totals(from: &Tally, to: &Tally) -> Counters {
    counters(from, |stand| match stand_of(to, stand.counter) {
        Some(later) if stand.value == 0 && later.epoch == stand.epoch => {
            later.value.saturating_sub(later.used.saturating_sub(stand.used))
        }
        _ => stand.value,
    })
}

/// How often counters were reset or wrapped from one tally to a later one. This is the maximum over the counters,
/// because a replaced board resets all at once.
pub(crate) fn resets(from: &Tally, to: &Tally) -> u32 {
    let resets_of = |now: &Stand| {
        let (epoch, wraps) =
            stand_of(from, now.counter).map_or((1, 0), |before| (before.epoch, before.wraps));
        match now.epoch.saturating_sub(epoch) {
            0 => now.wraps.saturating_sub(wraps),
            epochs => epochs.saturating_add(now.wraps),
        }
    };

    to.stands.iter().map(resets_of).max().unwrap_or(0)
}

/// Builds `Counters` with the `number` of each counter that the tally has.
fn counters(tally: &Tally, number: impl Fn(&Stand) -> u64) -> Counters {
    let unit = stand_of(tally, TOTAL).map(|total| total.unit.clone()).filter(|unit| !unit.is_empty());
    let mut counters = Counters { unit, ..Counters::default() };

    for (counter, slot) in (0..).zip(meters::fields_mut(&mut counters)) {
        *slot = stand_of(tally, counter).map(&number);
    }
    counters
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    fn reading(total: u64, color: Option<u64>) -> Reading {
        Reading {
            counters: Counters { total: Some(total), color, ..Counters::default() },
            ..Reading::default()
        }
    }

    /// The tallies of hourly readings with these totals.
    fn tallies(totals: &[u64]) -> Vec<Tally> {
        let mut meters = Vec::new();
        (1..)
            .zip(totals)
            .map(|(hour, total)| advance(&mut meters, &Tally::default(), &reading(*total, None), hour * HOUR))
            .collect()
    }

    /// The usage, the lifetime total and the resets between the first and the last of these totals.
    fn report(totals: &[u64]) -> (Option<u64>, Option<u64>, u32) {
        let tallies = tallies(totals);
        let first = &tallies[0];
        let last = &tallies[tallies.len() - 1];
        (used(first, last).total, lifetime_totals(last).total, resets(first, last))
    }

    #[test]
    fn page_usage_is_kept_across_counter_wraps_and_resets() {
        assert_eq!(report(&[1_000, 1_100, 1_250]), (Some(250), Some(1_250), 0));
        assert_eq!(report(&[(1 << 32) - 100, 50]), (Some(150), Some(50), 1), "past 2^32");
        assert_eq!(report(&[5_000, 5_100, 40, 70]), (Some(130), Some(70), 1), "another board");
        assert_eq!(report(&[5_000, 0, 0, 5_020]), (Some(20), Some(5_020), 0), "a device that was starting");
        assert_eq!(report(&[5_000]), (Some(0), Some(5_000), 0));
    }

    #[test]
    fn unconfirmed_counter_jump_is_not_taken_as_the_lifetime_total() {
        assert_eq!(report(&[5_000, 5_100, 0, 0]), (Some(100), Some(5_100), 0), "it may be starting");
        assert_eq!(report(&[5_000, 5_100, 3_000_000]), (Some(100), Some(5_100), 0));

        let starting = tallies(&[0, 52_000, 52_030]);
        assert_eq!(
            [0, 1].map(|n| start_totals(&starting[n], &starting[2]).total),
            [Some(52_000); 2],
            "first read while it was starting"
        );

        let ends = tallies(&[5_000, 5_100]);
        let late = interpolate(&ends[0], &reading(0, None), HOUR, &ends[1]);
        assert_eq!((lifetime_totals(&late).total, resets(&ends[0], &late)), (Some(5_000), 0));
    }

    #[test]
    fn usage_of_consecutive_periods_adds_up_to_the_whole() {
        let totals = [5_000, 5_400, 0, 5_430, 60, 90, 3_000, (1 << 32) - 9, 7, 20, 8, 9, 10];
        let tallies = tallies(&totals);

        let months: u64 = tallies.windows(2).filter_map(|ends| used(&ends[0], &ends[1]).total).sum();
        assert_eq!(Some(months), used(&tallies[0], &tallies[totals.len() - 1]).total);
        assert!(tallies.is_sorted_by_key(|tally| tally.stands[0].used), "{tallies:?}");
    }

    #[test]
    fn usage_at_a_late_reading_is_interpolated_between_the_neighbouring_readings() {
        let ends = tallies(&[5_000, 5_100]);
        let late =
            |total, before: &Tally, after: &Tally| interpolate(before, &reading(total, None), HOUR, after);

        let third = late(5_070, &ends[0], &ends[1]);
        let second = late(5_040, &ends[0], &third);
        assert_eq!([&second, &third].map(|tally| tally.stands[0].used), [40, 70]);

        let second = late(5_040, &ends[0], &ends[1]);
        let third = late(5_070, &second, &ends[1]);
        assert_eq!([&second, &third].map(|tally| tally.stands[0].used), [40, 70], "in whichever order");

        let wrong = [late(9_999, &ends[0], &ends[1]), late(3, &ends[0], &ends[1])];
        assert_eq!(wrong.map(|tally| tally.stands[0].used), [100, 0], "never beyond them");
        assert_eq!(late(7, &Tally::default(), &ends[0]).stands[0].used, 0, "before the first one");
    }

    #[test]
    fn late_reading_is_placed_on_the_correct_side_of_a_counter_wrap() {
        let ends = tallies(&[(1 << 32) - 100, 100]);
        let late =
            [(1 << 32) - 50, 20].map(|total| interpolate(&ends[0], &reading(total, None), HOUR, &ends[1]));

        assert_eq!([&late[0], &late[1]].map(|tally| tally.stands[0].used), [50, 120]);
        assert_eq!([&late[0], &late[1]].map(|tally| resets(&ends[0], tally)), [0, 1]);
    }

    #[test]
    fn late_reading_that_lacks_the_color_counter_loses_no_color_usage() {
        let mut meters = Vec::new();
        let before = advance(&mut meters, &Tally::default(), &reading(100, Some(10)), HOUR);
        let after = advance(&mut meters, &before, &reading(200, Some(30)), 3 * HOUR);

        let late = interpolate(&before, &reading(150, None), 2 * HOUR, &after);
        let sum = [used(&before, &late), used(&late, &after)].map(|used| used.color);
        assert_eq!(sum, [Some(0), Some(20)]);
    }

    #[test]
    fn billed_page_counts_are_divided_among_devices_without_loss() {
        let tally = |used: [u64; 2]| {
            let stand = |(counter, used)| Stand { counter, used, ..Stand::default() };
            Tally { at_ms: HOUR, stands: (0..).zip(used).map(stand).collect(), ..Tally::default() }
        };
        let uses = |tally: &Tally| -> Vec<u64> { tally.stands.iter().map(|stand| stand.used).collect() };
        let mut billed = tally([100, 9]);
        let mut one = tally([70, 0]);
        let mut other = tally([20, 21]);

        deduct_from(&mut one, &mut billed);
        deduct_from(&mut other, &mut billed);
        assert_eq!([&one, &other, &billed].map(uses), [[70, 0], [20, 9], [10, 0]]);

        add_used(&mut other, &billed);
        assert_eq!(uses(&other), [30, 9]);
        assert_eq!(uses(&at_least(&tally([25, 11]), &other)), [30, 11]);

        let mut sum = Tally::default();
        add_used(&mut sum, &other);
        assert_eq!(uses(&sum), [30, 9], "counters that it lacked");
    }

    #[test]
    fn counter_restored_to_its_old_value_after_a_reset_is_not_counted_as_usage() {
        for (totals, pages) in [
            (&[51_000, 5, 10, 51_000, 51_700][..], 705),
            (&[51_000, 5, 10, 0, 50_900, 51_600], 705),
            (&[51_000, 5, 10, 51_200, 51_900], 705),
            (&[51_000, 5, 10, 51_705], 705),
            (&[51_000, 30_000, 30_005, 51_000], 5),
            // A new board that passes the old count by printing.
            (&[1_500, 5, 700, 1_400, 2_100], 2_095),
        ] {
            let mut meters = Vec::new();
            let mut last = Tally::default();

            for (hour, total) in (1..).zip(totals) {
                last = advance(&mut meters, &last, &reading(*total, None), hour * HOUR);
            }

            assert_eq!(used(&Tally::default(), &last).total, Some(pages), "{totals:?}");
        }
    }
}
