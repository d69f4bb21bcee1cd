//! Rules for thinning readings: which ones the meters can do without, and which are turning points that must
//! stay with their neighbours.

use quire_proto::reading::Reading;
use quire_proto::store::{EventRow, Meter};

use super::{COUNTER_COUNT, CounterSample, CounterSamples, advance_samples, samples_of};
use crate::metering::jump_limit;

/// Whether [`advance`](super::advance) gives the same result without the third of four consecutive readings
/// of a device, whatever comes before and after: each of its counters simply continued. The first reading
/// matters because an epoch that began with it is tentative until the second.
pub fn is_redundant(readings: [&Reading; 4]) -> bool {
    let [first, second, third, fourth] = readings.map(samples_of);

    (0..COUNTER_COUNT).all(|n| match (first[n], second[n], third[n], fourth[n]) {
        (_, _, None, _) => true,
        (Some(first), Some(second), Some(third), Some(fourth)) => {
            rose_normally([first, second, third, fourth])
        }
        _ => false,
    })
}

/// Like [`advance_samples`], and also returns whether the reading is a turning point: a counter began an
/// epoch with it, or it showed which of two counts continues. A consumer that sees fewer readings needs this
/// one and its neighbours.
pub(crate) fn advance_and_detect_turn(
    meters: &mut Vec<Meter>,
    samples: &CounterSamples<'_>,
    at_ms: u64,
) -> (Vec<EventRow>, bool) {
    let count_tentative = |meters: &[Meter]| meters.iter().filter(|meter| meter.before.is_some()).count();
    let tentative_before = count_tentative(meters);

    let events = advance_samples(meters, samples, at_ms);

    // A meter that only reads 0 starts again with every reading, which is no turning point.
    let begins_here = |meter: &Meter| meter.value > 0 && meter.since_ms == at_ms;
    let is_turning_point = count_tentative(meters) != tentative_before || meters.iter().any(begins_here);
    (events, is_turning_point)
}

/// Whether a counter kept its source, and rose by no more than any device may print however short the interval, even
/// without its third sample.
fn rose_normally(samples: [CounterSample<'_>; 4]) -> bool {
    let [first, second, _, fourth] = samples;
    let has_one_source =
        samples.iter().all(|sample| sample.source == fourth.source && sample.unit == fourth.unit);
    if !has_one_source || !samples.is_sorted_by_key(|sample| sample.value) {
        return false;
    }

    // A rise from 0 is not normal, because the device may have been booting.
    if first.value == 0 && fourth.value > 0 {
        return false;
    }

    let max_increase =
        jump_limit::max_increase(&Meter { unit: fourth.unit.to_owned(), ..Meter::default() }, 0);
    second.value - first.value <= max_increase && fourth.value - second.value <= max_increase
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
    fn thinning_treats_a_reading_as_redundant_only_if_its_counter_rose_normally() {
        for (totals, expected) in [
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
            assert_eq!(is_redundant(readings.each_ref()), expected, "{totals:?}");
        }
    }

    #[test]
    fn thinning_keeps_a_reading_if_the_next_one_lacks_its_counter_or_source() {
        let [first, before, after] = [10, 20, 40].map(|total| reading(total, Some(5), "a"));
        let silent = reading(40, None, "a");
        let same = reading(30, Some(5), "a");
        let other = reading(30, Some(5), "b");

        assert!(is_redundant([&first, &before, &same, &after]));
        assert!(!is_redundant([&first, &before, &same, &silent]));
        assert!(!is_redundant([&first, &before, &other, &after]), "another source may count otherwise");
    }
}
