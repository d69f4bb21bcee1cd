//! Handling of counters whose usual source is unavailable.
//!
//! Two sources need not agree on a count. If the usual source failed in a read, as when a script fails, the
//! counter is omitted rather than taken from another source; this lasts a week at most. If the usual source
//! is merely missing, a lower value from another source counts only once a second reading confirms it.

use quire_proto::reading::{AlternativeValue, Counters, Reading};
use quire_proto::store::Meter;

use super::{
    CounterSamples, FIELD_PATHS, SOURCE_TIMEOUT_MS, TOTAL, fields_mut, is_plausible, samples_of,
    stable_source,
};

/// For a reading in which a counter source failed: omits the counters that came from another source than the
/// device's `meters` have. They stay in the reading's `others`.
pub fn omit_substitute_counters(reading: &mut Reading, meters: &[Meter], at_ms: u64) {
    let told = samples_of(reading).into_iter().flatten();
    let told = told
        .map(|told| (told.field, told.full, told.value, meters.iter().any(|it| told.has_same_source(it))));
    let told: Vec<(&str, &str, u64, bool)> = told.collect();
    let is_told = |meter: &Meter| told.iter().any(|(field, .., usual)| *usual && meter.field == *field);
    let is_late = |meter: &Meter| at_ms.saturating_sub(meter.at_ms) >= SOURCE_TIMEOUT_MS;
    // The usual source answered, and the read preferred another one.
    let is_outranked = |meter: &Meter| {
        let is_of_meter = |field: &str| field.strip_prefix("counters.") == Some(meter.field.as_str());
        let mut others = reading.others.iter();
        others.any(|other| is_of_meter(&other.field) && stable_source(&other.source) == meter.source)
    };
    if meters.iter().all(|meter| is_told(meter) || is_late(meter) || is_outranked(meter)) {
        return;
    }
    for (_, full, value, _) in told.into_iter().filter(|(.., usual)| !usual) {
        let why = "the source that usually tells it failed in this read, and two need not agree";
        leave_out(reading, (full, value), why);
    }
}

/// Omits counters that are lower than in the previous reading, made at `read_ms`, and come from another
/// source than the device's `meters` have. If the usual source is gone for good, the next reading lacks it
/// too, and the other source is accepted.
pub fn defer_lower_counters(reading: &mut Reading, meters: &[Meter], read_ms: u64) {
    let lower = samples_of(reading).into_iter().flatten().filter_map(|told| {
        let meter = meters.iter().find(|meter| meter.field == told.field)?;
        let waits = !told.has_same_source(meter) && told.value < meter.value && meter.at_ms >= read_ms;
        waits.then_some((told.full, told.value))
    });
    let lower: Vec<(&str, u64)> = lower.collect();
    for told in lower {
        let why = "lower than before and from another source: it counts if the next reading has it so, too";
        leave_out(reading, told, why);
    }
}

/// Counts the last pages of a source that this reading replaces, so that the change loses none. `outranked` has the field, the
/// source and the value of each of the reading's `others`. On a black-only device, mono has the total's source.
pub(crate) fn finish_replaced_sources<'r>(
    meters: &mut [Meter],
    told: &CounterSamples<'_>,
    outranked: impl Iterator<Item = (&'r str, &'r str, u64)>,
    at_ms: u64,
) {
    // The pages would be booked in the new unit.
    if told[0]
        .is_some_and(|total| meters.iter().any(|meter| meter.field == TOTAL && meter.unit != total.unit))
    {
        return;
    }
    for (field, source, value) in outranked {
        for meter in meters.iter_mut().filter(|meter| meter.source == stable_source(source)) {
            let Some(sample) = told.iter().flatten().find(|sample| sample.field == meter.field) else {
                continue;
            };
            let is_total = told[0].is_some_and(|total| {
                (total.full, total.source, total.value) == (field, sample.source, sample.value)
            });
            let is_replaced = (sample.full == field || is_total) && !sample.has_same_source(meter);
            if is_replaced
                && meter.before.is_none()
                && !meter.ended
                && meter.value > 0
                && is_plausible(meter, value, at_ms)
            {
                meter.value = value;
            }
        }
    }
}

fn leave_out(reading: &mut Reading, (full, value): (&str, u64), why: &str) {
    let source = reading.sources.remove(full).unwrap_or_default();
    reading.others.push(AlternativeValue { field: full.to_owned(), value, source, why: why.to_owned() });
    clear_counter(&mut reading.counters, full);
}

fn clear_counter(counters: &mut Counters, full: &str) {
    if full == FIELD_PATHS[0] {
        counters.unit = None;
    }
    let slots = fields_mut(counters).into_iter().zip(FIELD_PATHS);
    slots.filter(|(_, known)| *known == full).for_each(|(slot, _)| *slot = None);
}
