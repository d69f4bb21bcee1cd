//! Handling of counters whose usual source is unavailable.
//!
//! Two sources need not agree on a count. If the usual source failed in a read, as when a script fails, the
//! counter is omitted rather than taken from another source; this lasts a week at most. If the usual source
//! is merely missing, a lower value from another source counts only once a second reading confirms it.
//! Mono and colour are judged by their sum, and wait together with their tiers.

use quire_proto::learn::LEARNED_SPLIT;
use quire_proto::reading::{AlternativeValue, CounterField, Counters, Reading};
use quire_proto::store::Meter;

use super::split::{ALL_PAGES, LARGE_PAGES, SplitFields, meter_of};
use super::{
    CounterSample, CounterSamples, SOURCE_TIMEOUT_MS, TOTAL, is_plausible, samples_of, stable_source,
};

/// A counter that is to be moved to a reading's `others`. Unlike a sample, it does not borrow the reading.
struct OmittedCounter {
    path: &'static str,
    value: u64,
}

impl OmittedCounter {
    fn of(sample: &CounterSample<'_>) -> OmittedCounter {
        OmittedCounter { path: sample.path, value: sample.value }
    }
}

/// For a reading in which a counter source failed: omits the counters that came from another source than the
/// device's `meters` have. They stay in the reading's `others`.
pub fn omit_substitute_counters(reading: &mut Reading, meters: &[Meter], at_ms: u64) {
    let samples = samples_of(reading);
    let has_usual_source =
        |sample: &CounterSample<'_>| meters.iter().any(|meter| sample.has_same_source(meter));

    // Nothing is omitted unless some meter still waits for its source.
    let is_reported = |meter: &Meter| {
        samples.iter().flatten().any(|sample| meter.field == sample.field && has_usual_source(sample))
    };
    let has_timed_out = |meter: &Meter| at_ms.saturating_sub(meter.at_ms) >= SOURCE_TIMEOUT_MS;
    if meters.iter().all(|meter| is_reported(meter) || has_timed_out(meter) || is_outranked(reading, meter)) {
        return;
    }

    // A learned split outranks the failed source, so it is no substitute.
    let is_learned = |sample: &CounterSample<'_>| {
        reading.sources.contains_key(LEARNED_SPLIT) && is_part(ALL_PAGES, sample)
    };
    let substitutes =
        samples.iter().flatten().filter(|sample| !has_usual_source(sample) && !is_learned(sample));
    let substitutes: Vec<OmittedCounter> = substitutes.map(OmittedCounter::of).collect();
    for counter in substitutes {
        omit(
            reading,
            counter,
            "the source that usually tells it failed in this read, and two need not agree",
        );
    }
}

/// Whether a meter's source answered, and the read preferred another one.
fn is_outranked(reading: &Reading, meter: &Meter) -> bool {
    let is_of_meter = |path: &str| path.strip_prefix("counters.") == Some(meter.field.as_str());
    reading
        .others
        .iter()
        .any(|other| is_of_meter(&other.field) && stable_source(&other.source) == meter.source)
}

/// Omits counters that are lower than in the previous reading, made at `read_ms`, and come from another
/// source than the device's `meters` have. If the usual source is gone for good, the next reading lacks it
/// too, and the other source is accepted.
pub fn defer_lower_counters(reading: &mut Reading, meters: &[Meter], read_ms: u64) {
    let samples = samples_of(reading);
    let is_lower = |sample: &CounterSample<'_>| {
        let meter = meters.iter().find(|meter| meter.field == sample.field && meter.at_ms >= read_ms);
        meter.is_some_and(|meter| !sample.has_same_source(meter) && sample.value < meter.value)
    };
    if !samples.iter().flatten().any(is_lower) {
        return;
    }

    let is_lower_split = |split: SplitFields| {
        let parts = || split.parts.into_iter().filter_map(|field| samples[field as usize]);
        let before = split.parts.into_iter().filter_map(|field| meter_of(meters, field));
        let sum_before: u128 = before.map(|meter| u128::from(meter.value)).sum();
        let sum: u128 = parts().map(|sample| u128::from(sample.value)).sum();
        sum < sum_before && parts().any(|sample| is_lower(&sample))
    };
    // A learned split was compared with the total, so it lacks no operand.
    let defers_split = is_lower_split(ALL_PAGES) && !reading.sources.contains_key(LEARNED_SPLIT);
    let defers_large =
        if ALL_PAGES.has_new_source(meters, &samples) { defers_split } else { is_lower_split(LARGE_PAGES) };

    let deferred = samples.iter().flatten().filter(|sample| {
        if is_part(ALL_PAGES, sample) {
            defers_split
        } else if is_part(LARGE_PAGES, sample) {
            defers_large
        } else {
            is_lower(sample)
        }
    });
    let deferred: Vec<OmittedCounter> = deferred.map(OmittedCounter::of).collect();
    for counter in deferred {
        let why = "lower than before and from another source: it counts if the next reading has it so, too";
        omit(reading, counter, why);
    }
    if defers_split {
        reading.others.retain(|other| !other.is_split_tier());
    }
}

fn is_part(split: SplitFields, sample: &CounterSample<'_>) -> bool {
    split.parts.iter().any(|field| field.name() == sample.field)
}

/// One of a reading's `others`: a counter's value from a source that the reading does not use.
pub(crate) struct OutrankedValue<'r> {
    pub(crate) path: &'r str,
    pub(crate) source: &'r str,
    pub(crate) value: u64,
}

/// Counts the last pages of each source that this reading replaces, so that the change of source loses none.
pub(crate) fn finish_replaced_sources<'r>(
    meters: &mut [Meter],
    samples: &CounterSamples<'_>,
    outranked: impl Iterator<Item = OutrankedValue<'r>>,
    at_ms: u64,
) {
    // If the unit changes too, the pages would be booked in the new unit.
    let total = samples[0];
    if let Some(total) = total
        && meters.iter().any(|meter| meter.field == TOTAL && meter.unit != total.unit)
    {
        return;
    }

    for OutrankedValue { path, source, value } in outranked {
        for meter in meters.iter_mut().filter(|meter| meter.source == stable_source(source)) {
            let Some(sample) = samples.iter().flatten().find(|sample| sample.field == meter.field) else {
                continue;
            };

            // On a black-only device mono is a copy of the total, so the total's outranked value applies to it too.
            let copies_outranked_total = total.is_some_and(|total| {
                total.path == path && total.source == sample.source && total.value == sample.value
            });
            let is_replaced =
                (sample.path == path || copies_outranked_total) && !sample.has_same_source(meter);
            let is_counting = meter.before.is_none() && !meter.ended && meter.value > 0;
            if is_replaced && is_counting && is_plausible(meter, value, at_ms) {
                meter.value = value;
            }
        }
    }
}

/// Moves a counter to the reading's `others`, with the reason.
fn omit(reading: &mut Reading, counter: OmittedCounter, why: &str) {
    let OmittedCounter { path, value } = counter;
    let source = reading.sources.remove(path).unwrap_or_default();

    reading.others.push(AlternativeValue { field: path.to_owned(), value, source, why: why.to_owned() });
    clear_counter(&mut reading.counters, path);
}

fn clear_counter(counters: &mut Counters, path: &str) {
    // The unit belongs to the total.
    if path == CounterField::Total.path() {
        counters.unit = None;
    }

    if let Some(field) = CounterField::ALL.into_iter().find(|field| field.path() == path) {
        *field.get_mut(counters) = None;
    }
}
