//! Readings that a device's meters can do without, and those around which they cannot.

use quire_proto::reading::Reading;
use quire_proto::store::{EventRow, Meter};

use super::{CounterSample, CounterSamples, advance_samples, samples_of};
use crate::metering::jump_limit;

/// Whether [`follow`](super::follow) comes to the same without the third of four readings of a device, one after the other,
/// whatever was before them and whatever comes: each counter that it tells simply went on. The first one is looked at because
/// an epoch that began with it is open until the second.
pub fn is_redundant([first, before, reading, after]: [&Reading; 4]) -> bool {
    let [first, before, after] = [first, before, after].map(samples_of);
    let others = first.into_iter().zip(before).zip(after);
    samples_of(reading).into_iter().zip(others).all(|(told, ((first, before), after))| {
        let Some(told) = told else { return true };
        let (Some(first), Some(before), Some(after)) = (first, before, after) else { return false };
        rose_normally([first, before, told, after])
    })
}

/// As [`follow_told`], and whether the reading is a turn: a counter began with it, or it showed which of two counts goes on. Who
/// follows the device by fewer readings needs this one and those before and after it.
pub(crate) fn advance_and_detect_turn(
    meters: &mut Vec<Meter>,
    told: &CounterSamples<'_>,
    at_ms: u64,
) -> (Vec<EventRow>, bool) {
    let open = |meters: &[Meter]| meters.iter().filter(|meter| meter.before.is_some()).count();
    let before = open(meters);
    let events = advance_samples(meters, told, at_ms);
    // One that tells nothing but 0 begins with each reading.
    let begins = |meter: &Meter| 0 < meter.value && meter.since_ms == at_ms;
    let turns = open(meters) != before || meters.iter().any(begins);
    (events, turns)
}

/// By no more than any device may make, however little time it had.
fn rose_normally(told: [CounterSample<'_>; 4]) -> bool {
    let [first, before, _, after] = told;
    let any = jump_limit::max_increase(&Meter { unit: after.unit.to_owned(), ..Meter::default() }, 0);
    told.iter().all(|one| (one.source, one.unit) == (after.source, after.unit))
        && told.is_sorted_by_key(|one| one.value)
        // From a 0 nothing goes on: the device may have been starting.
        && (first.value == 0) == (after.value == 0)
        && before.value - first.value <= any
        && after.value - before.value <= any
}

#[cfg(test)]
mod tests {
    use quire_proto::reading::Counters;

    use super::*;

    fn reading(total: u64, color: Option<u64>, source: &str) -> Reading {
        let counters = Counters { total: Some(total), color, ..Counters::default() };
        let sources = [("counters.total".to_owned(), source.to_owned())].into_iter().collect();
        Reading { counters, sources, ..Reading::default() }
    }

    #[test]
    fn a_reading_can_go_where_its_counter_simply_went_on() {
        for (totals, can_go) in [
            ([10, 20, 30, 40], true),
            ([10, 10, 10, 10], true),
            ([0, 0, 0, 0], true),
            ([10, 20, 30, 15], false),
            ([10, 20, 5, 15], false),
            ([900, 20, 30, 40], false),
            ([0, 20, 30, 40], false),
            ([10, 20, 9_000, 10_021], false),
        ] {
            let readings = totals.map(|total| reading(total, None, "a"));
            assert_eq!(is_redundant(readings.each_ref()), can_go, "{totals:?}");
        }
    }

    #[test]
    fn what_no_later_reading_tells_stays() {
        let [first, before, after] = [10, 20, 40].map(|total| reading(total, Some(5), "a"));
        let silent = reading(40, None, "a");
        let (same, other) = (reading(30, Some(5), "a"), reading(30, Some(5), "b"));
        assert!(is_redundant([&first, &before, &same, &after]));
        assert!(!is_redundant([&first, &before, &same, &silent]));
        assert!(!is_redundant([&first, &before, &other, &after]), "another source may count otherwise");
    }
}
