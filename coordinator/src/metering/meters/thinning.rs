//! Rules for thinning readings: which ones the meters can do without, and which are turning points that must
//! stay with their neighbours.

use quire_proto::reading::Reading;
use quire_proto::store::{EventRow, Meter};

use super::{CounterSample, CounterSamples, advance_samples, samples_of};
use crate::metering::jump_limit;

/// Whether [`advance`](super::advance) gives the same result without the third of four consecutive readings
/// of a device, whatever comes before and after: each of its counters simply continued. The first reading
/// matters because an epoch that began with it is tentative until the second.
pub fn is_redundant([first, before, reading, after]: [&Reading; 4]) -> bool {
    let [first, before, after] = [first, before, after].map(samples_of);
    let others = first.into_iter().zip(before).zip(after);
    samples_of(reading).into_iter().zip(others).all(|(told, ((first, before), after))| {
        let Some(told) = told else { return true };
        let (Some(first), Some(before), Some(after)) = (first, before, after) else { return false };
        rose_normally([first, before, told, after])
    })
}

/// Like [`advance_samples`], and also returns whether the reading is a turning point: a counter began an
/// epoch with it, or it showed which of two counts continues. A consumer that sees fewer readings needs this
/// one and its neighbours.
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

/// Whether a counter rose by no more than any device may print, however short the interval.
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
