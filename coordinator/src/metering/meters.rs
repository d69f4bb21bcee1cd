//! Usage accounting: follows a device's lifetime counters through resets, wraps and board swaps.
//!
//! A counter that decreases starts a new epoch and causes an event. Usage is counted only within epochs, so
//! it is never negative. A Counter32 wrap at 2^32 is told from a reset by how much the device could have
//! printed in the meantime. `wraps` has the stricter rule for smaller counters.
//!
//! A replacement main board brings other counts, lower or higher. So if the total decreases, or rises by more
//! than the device could have printed, every counter starts a new epoch with it. That rests on one reading,
//! which may be wrong: a booting printer may report 0 for a while. The epoch is therefore tentative, and the
//! meter keeps its previous state until a later reading shows which count continues.
//!
//! Pages that may or may not have been printed on this device count as not printed, so a customer never pays
//! for pages that were never made. The exception is a press that was idle and then continues at a rate that
//! explains its jump: those pages are counted afterwards.

mod counters;
mod thinning;
mod usual_source;
mod wraps;

use quire_proto::CLUSTER_VERSION;
use quire_proto::reading::{Counters, Reading};
use quire_proto::store::{EventRow, Meter};

use counters::FIELD_PATHS;
pub(crate) use counters::metered_samples;
pub use counters::{COUNTER_COUNT, fields, fields_mut};
pub(crate) use thinning::advance_and_detect_turn;
pub use thinning::is_redundant;
pub(crate) use usual_source::finish_replaced_sources;
pub use usual_source::{defer_lower_counters, omit_substitute_counters};
pub(crate) use wraps::apply_wraps;

use crate::metering::jump_limit::{self, WEEK_MS, max_increase};
use crate::version::{VERSION_10, VERSION_12};

/// Where a Counter32 starts over (RFC 2578 section 7.1.6).
const WRAP: u64 = 1 << 32;

/// How long a failing source is waited for. After that it counts as gone, and another count is better than
/// none.
const SOURCE_TIMEOUT_MS: u64 = WEEK_MS;
/// How far a count may be off because it changed during the read.
const READ_TOLERANCE: u64 = 100;

/// The pages counted since the counter was first seen, over all epochs, up to the last reading given to
/// [`advance`]. It never decreases.
pub fn usage(meter: &Meter) -> u64 {
    meter.used_before.saturating_add(unwrapped_value(meter).saturating_sub(meter.start))
}

/// The meter without its tentative epoch, which the next reading may revert.
pub fn confirmed_state(meter: &Meter) -> &Meter {
    meter.before.as_deref().unwrap_or(meter)
}

/// The counter's value as if it had never wrapped.
pub(crate) fn unwrapped_value(meter: &Meter) -> u64 {
    let wrapped = u64::from(meter.wraps).saturating_mul(WRAP).saturating_sub(meter.wrap_shortfall);
    wrapped.saturating_add(meter.value)
}

const TOTAL: &str = "total";

/// One counter of a reading, with its source and unit in the form that meters store.
#[derive(Clone, Copy)]
pub(crate) struct CounterSample<'r> {
    field: &'static str,
    full: &'static str,
    value: u64,
    source: &'r str,
    unit: &'r str,
}

impl CounterSample<'_> {
    fn has_same_source(&self, meter: &Meter) -> bool {
        meter.field == self.field && meter.source == self.source && meter.unit == self.unit
    }

    /// Whether this is the count that the meter has been following.
    fn continues(&self, meter: &Meter) -> bool {
        self.has_same_source(meter) && !meter.ended
    }
}

/// The counters of a reading, in the order of [`fields`]. The total comes first.
pub(crate) type CounterSamples<'r> = [Option<CounterSample<'r>>; COUNTER_COUNT];

/// Builds the samples of a reading. `source` looks up a counter's source by its full name.
pub(crate) fn samples_from<'r>(
    counters: &'r Counters,
    source: impl Fn(&str) -> Option<&'r str>,
) -> CounterSamples<'r> {
    let fields = fields(counters);
    std::array::from_fn(|n| {
        let ((field, value), full) = (fields[n], FIELD_PATHS[n]);
        let unit = if field == TOTAL { counters.unit.as_deref().unwrap_or_default() } else { "" };
        Some(CounterSample {
            field,
            full,
            value: value?,
            source: source(full).map_or("", stable_source),
            unit,
        })
    })
}

fn samples_of(reading: &Reading) -> CounterSamples<'_> {
    samples_from(&reading.counters, |full| reading.sources.get(full).map(String::as_str))
}

/// Whether a reading's total is lower than the one that `meters` have from the same source. A total of 0 does
/// not count, because the device may be booting.
pub fn total_decreased(meters: &[Meter], reading: &Reading) -> bool {
    let [total, ..] = samples_of(reading);
    let is_behind = |told: CounterSample<'_>| {
        0 < told.value && meters.iter().any(|it| told.has_same_source(it) && told.value < it.value)
    };
    total.is_some_and(is_behind)
}

/// Advances a device's meters to its next reading. Returns the resulting events, without device and node.
///
/// `at_ms` is the time of the reading. Readings must come in time order, starting with empty `meters`;
/// [`usage`] gives what each counter has counted since. Readings may be missing, as when one a day is kept. A
/// reset then loses everything printed between the two readings around it, and only larger jumps are
/// detected.
pub fn advance(meters: &mut Vec<Meter>, reading: &Reading, at_ms: u64) -> Vec<EventRow> {
    advance_at_version(meters, reading, at_ms, CLUSTER_VERSION)
}

/// Like [`advance`], by the rules of a committed cluster version, as `apply` must.
pub(crate) fn advance_at_version(
    meters: &mut Vec<Meter>,
    reading: &Reading,
    at_ms: u64,
    cluster_version: u32,
) -> Vec<EventRow> {
    let samples = metered_samples(meters, samples_of(reading), cluster_version);
    if cluster_version >= VERSION_10 {
        let outranked = reading.others.iter().map(|other| (&*other.field, &*other.source, other.value));
        finish_replaced_sources(meters, &samples, outranked, at_ms);
    }

    let mut events = Vec::new();
    if cluster_version >= VERSION_12 {
        events = apply_wraps(meters, &samples, at_ms);
    }
    events.extend(advance_samples(meters, &samples, at_ms));
    events
}

/// Like [`advance`], for a reading's samples.
pub(crate) fn advance_samples(
    meters: &mut Vec<Meter>,
    told: &CounterSamples<'_>,
    at_ms: u64,
) -> Vec<EventRow> {
    if try_fast_advance(meters, told, at_ms) { Vec::new() } else { advance_each(meters, told, at_ms) }
}

/// Fast path for the usual case: every counter continues plausibly and nothing is tentative. Otherwise
/// returns false and changes nothing.
fn try_fast_advance(meters: &mut [Meter], told: &CounterSamples<'_>, at_ms: u64) -> bool {
    let is_usual = |told: &CounterSample<'_>| {
        meters.iter().any(|it| told.continues(it) && is_plausible(it, told.value, at_ms))
    };
    let is_open = can_start_blank_meters(meters)
        || meters.iter().any(|meter| meter.before.is_some() || 0 < meter.unsure);
    if is_open || !told.iter().flatten().all(is_usual) {
        return false;
    }
    for told in told.iter().flatten() {
        if let Some(meter) = meters.iter_mut().find(|meter| meter.field == told.field) {
            (meter.value, meter.at_ms) = (told.value, at_ms);
        }
    }
    true
}

fn advance_each(meters: &mut Vec<Meter>, told: &CounterSamples<'_>, at_ms: u64) -> Vec<EventRow> {
    let told = &trusted_samples(meters, told, at_ms);
    start_blank_meters(meters, told, at_ms);
    let mut events = confirm_epochs(meters, told, at_ms);
    let is_lower = |meter: &Meter| {
        let told = sample_value(meter, told).filter(|_| meter.field != TOTAL);
        told.is_some_and(|value| 0 < value && value < confirmed_state(meter).value)
    };
    let others = match meters.iter().any(is_lower) {
        true if indicates_board_swap(meters, told) => OtherCounters::BeginAnew,
        true => OtherCounters::Doubt,
        false => OtherCounters::Agree(0),
    };
    let [total, rest @ ..] = told;
    let before = total_usage(meters);
    events.extend(total.iter().filter_map(|told| advance_counter(meters, told, at_ms, others)));
    let others = match total_began_epoch(meters, at_ms) || others == OtherCounters::BeginAnew {
        true => OtherCounters::BeginAnew,
        false => OtherCounters::Agree(total_usage(meters).saturating_sub(before)),
    };
    events.extend(rest.iter().flatten().filter_map(|told| advance_counter(meters, told, at_ms, others)));
    events.extend(confirm_jumps(meters, at_ms));
    events
}

/// What the other counters of a reading imply for the one being examined.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OtherCounters {
    /// Nothing against it. So many pages were printed in all: a part of them may be of any kind, whatever the pace of that.
    Agree(u64),
    /// One of them is lower than before: more than a large job is another board, however long the device had for it.
    Doubt,
    /// They are another board's, or the total counts anew: all do, however near they are to where they were.
    BeginAnew,
}

/// The samples, without the nonzero ones if the total suddenly reads 0, as a used board may while it boots.
/// The next total shows which board they belong to. After a week without one, they are accepted.
fn trusted_samples<'r>(meters: &[Meter], told: &CounterSamples<'r>, at_ms: u64) -> CounterSamples<'r> {
    let [total, ..] = told;
    let is_starting = |total: &CounterSample<'_>| {
        let meter =
            meters.iter().find(|meter| total.has_same_source(meter) && 0 < confirmed_state(meter).value);
        let since = |meter: &Meter| if meter.before.is_some() { meter.since_ms } else { at_ms };
        total.value == 0 && meter.is_some_and(|meter| at_ms.saturating_sub(since(meter)) < SOURCE_TIMEOUT_MS)
    };
    if !total.as_ref().is_some_and(is_starting) {
        return *told;
    }
    told.map(|one| one.filter(|one| one.value == 0))
}

/// Whether mono and colour still add up to the total as before, although one of them decreased. Printing
/// cannot cause that; a board swap can. If only one of them was reset, they do not add up.
fn indicates_board_swap(meters: &[Meter], told: &CounterSamples<'_>) -> bool {
    let both = |field: &str| {
        let meter = meters.iter().find(|meter| meter.field == field)?;
        Some((confirmed_state(meter).value, sample_value(meter, told)?))
    };
    let [Some(total), Some(mono), Some(color)] = [TOTAL, "mono", "color"].map(both) else { return false };
    let is_lower = |(before, now): (u64, u64)| now.saturating_add(READ_TOLERANCE) < before;
    let sum = |one: u64, other: u64, total: u64| one.saturating_add(other).saturating_add(total);
    (is_lower(mono) || is_lower(color))
        && sum(mono.1, color.1, total.0).abs_diff(sum(mono.0, color.0, total.1)) <= READ_TOLERANCE
}

/// The usage of the total counter.
fn total_usage(meters: &[Meter]) -> u64 {
    meters.iter().find(|meter| meter.field == TOTAL).map_or(0, usage)
}

/// Whether the total began an epoch with the reading at `at_ms`. A total of 0 does not count, because the
/// device may be booting.
fn total_began_epoch(meters: &[Meter], at_ms: u64) -> bool {
    let total = meters.iter().find(|meter| meter.field == TOTAL);
    total.is_some_and(|total| total.before.is_some() && total.since_ms == at_ms && 0 < total.value)
}

/// Starts a meter that has only read 0 at its current value: the device may have been booting, and has not
/// printed its lifetime count since. A 0 next to a nonzero total is a real 0.
fn start_blank_meters(meters: &mut [Meter], told: &CounterSamples<'_>, at_ms: u64) {
    if !can_start_blank_meters(meters) {
        return;
    }
    for meter in meters.iter_mut().filter(|meter| is_blank(meter)) {
        if let Some(value) = sample_value(meter, told) {
            (meter.start, meter.value, meter.since_ms) = (value, value, at_ms);
        }
    }
}

fn can_start_blank_meters(meters: &[Meter]) -> bool {
    let is_told = |meter: &Meter| meter.field == TOTAL && !is_blank(meter);
    meters.iter().any(is_blank) && !meters.iter().any(is_told)
}

/// Whether nothing but 0 was ever told of a count, which did not come there by a reset.
fn is_blank(meter: &Meter) -> bool {
    unwrapped_value(meter) == 0 && meter.before.is_none()
}

/// The reading's value for the count that a meter follows.
fn sample_value(meter: &Meter, told: &CounterSamples<'_>) -> Option<u64> {
    told.iter().flatten().find(|told| told.continues(meter)).map(|told| told.value)
}

/// Confirms tentative epochs that this reading continues. Counters that began an epoch together are decided
/// together: on another board some may be close to their old values, and one job can carry small ones past
/// them.
fn confirm_epochs(meters: &mut [Meter], told: &CounterSamples<'_>, at_ms: u64) -> Vec<EventRow> {
    let stands = |since_ms: u64| {
        let begun = meters.iter().filter(|meter| meter.since_ms == since_ms).filter_map(|meter| {
            // One that tells 0 says nothing.
            let value = sample_value(meter, told).filter(|value| 0 < *value)?;
            Some((meter, meter.before.as_deref()?, value))
        });
        let begun: Vec<(&Meter, &Meter, u64)> = begun.collect();
        let is_new = begun.iter().all(|(meter, old, value)| continues_new_epoch(meter, old, *value, at_ms));
        let went_up = begun.iter().all(|(meter, old, _)| old.value <= meter.value);
        let was_there =
            |old: &Meter, value| is_plausible(old, value, at_ms) || has_wrapped(old, value, at_ms);
        let is_back = begun.iter().all(|(_, old, value)| was_there(old, *value));
        !begun.is_empty() && is_new && (went_up || !is_back)
    };
    let open = meters.iter().filter(|meter| meter.before.is_some()).map(|meter| meter.since_ms);
    let real = open
        .filter(|since_ms| stands(*since_ms))
        .map(|since_ms| (since_ms, is_possible_press_run(meters, since_ms)));
    let real: Vec<(u64, bool)> = real.collect();
    let total = meters.iter().find(|meter| meter.field == TOTAL).map(|total| total.since_ms);
    let anew_ms = total.filter(|total_ms| real.iter().any(|(since_ms, _)| since_ms == total_ms));
    let mut events = Vec::new();
    for meter in meters {
        // A board that starts may tell its total alone. Its other counts are another board's all the same.
        meter.ended |= anew_ms.is_some_and(|anew_ms| meter.at_ms < anew_ms);
        let Some((_, is_unsure)) = real.iter().find(|(since_ms, _)| *since_ms == meter.since_ms) else {
            continue;
        };
        let Some(old) = meter.before.take().filter(|old| old.value < meter.value) else { continue };
        if *is_unsure {
            meter.unsure = meter.value - old.value;
            meter.unsure_ms = meter.since_ms.saturating_sub(old.at_ms);
        }
        events.push(jump_event(meter, old.value));
    }
    events
}

/// Whether no counter decreased when these epochs began, and a press could have printed the difference.
fn is_possible_press_run(meters: &[Meter], since_ms: u64) -> bool {
    let begun = meters.iter().filter(|meter| meter.since_ms == since_ms);
    let mut begun = begun.filter_map(|meter| Some((meter, meter.before.as_deref()?)));
    begun.all(|(meter, old)| {
        let more = meter.value.checked_sub(old.value);
        more.is_some_and(|more| more <= jump_limit::max_sheet_press_pages(since_ms.saturating_sub(old.at_ms)))
    })
}

/// Counts a jump as usage if the device then ran for a week at a rate that explains it. After five weeks the
/// jump is discarded.
fn confirm_jumps(meters: &mut [Meter], at_ms: u64) -> Vec<EventRow> {
    // Those that began together are judged together, and one that is open may yet go on where it was.
    let waits = meters.iter().filter_map(|meter| meter.before.as_deref()).any(|old| 0 < old.unsure);
    // By its own readings: others may have been told alone since.
    let is_due = |meter: &Meter| WEEK_MS <= meter.at_ms.saturating_sub(meter.since_ms);
    let is_printed = |since_ms: &u64| {
        // The total says it for all, as it has most.
        let begun = meters.iter().filter(|meter| meter.since_ms == *since_ms);
        let most_of = |meter: &Meter| max_increase(&Meter { unsure: 0, ..meter.clone() }, meter.unsure_ms);
        let total = begun.max_by_key(|meter| meter.unsure);
        total.is_some_and(|meter| is_due(meter) && meter.unsure <= most_of(meter))
    };
    let unsure = meters.iter().filter(|meter| 0 < meter.unsure && !waits).map(|meter| meter.since_ms);
    let proved: Vec<u64> = unsure.filter(is_printed).collect();
    let mut events = Vec::new();
    for meter in meters.iter_mut().filter(|meter| 0 < meter.unsure) {
        if proved.contains(&meter.since_ms) {
            let from = meter.start.saturating_sub(meter.unsure);
            let what = format!("{} was printed from {from} to {} after all", meter.field, meter.start);
            let event = event("counter-proved", from, meter, what);
            events.push(EventRow { after: Some(meter.start), ..event });
            (meter.start, meter.since_ms) = (from, meter.since_ms.saturating_sub(meter.unsure_ms));
        } else if at_ms.saturating_sub(meter.since_ms) < 5 * WEEK_MS {
            continue;
        }
        (meter.unsure, meter.unsure_ms) = (0, 0);
    }
    events
}

/// Whether a new epoch can have reached this value. If it began at 0, the rate of the `old` meter applies: a
/// device with a used board may report 0 first.
fn continues_new_epoch(meter: &Meter, old: &Meter, value: u64, at_ms: u64) -> bool {
    let pace = if meter.value == 0 { old } else { meter };
    let more = value.checked_sub(meter.value);
    more.is_some_and(|more| more <= max_increase(pace, at_ms.saturating_sub(meter.at_ms)))
}

/// Advances one meter to its sample.
fn advance_counter(
    meters: &mut Vec<Meter>,
    told: &CounterSample<'_>,
    at_ms: u64,
    others: OtherCounters,
) -> Option<EventRow> {
    let CounterSample { field, value, .. } = *told;
    let (source, unit) = (told.source.to_owned(), told.unit.to_owned());
    let seen = Meter { field: field.to_owned(), value, at_ms, source, unit, ..Meter::default() };
    let total = meters.iter().find(|meter| meter.field == TOTAL);
    let unsure = total.filter(|total| 0 < total.unsure).map(|total| (total.since_ms, total.unsure_ms));
    let Some(meter) = meters.iter_mut().find(|meter| meter.field == field) else {
        meters.push(Meter { epoch: 1, since_ms: at_ms, start: value, ..seen });
        return None;
    };
    if meter.ended {
        return begin_missed_epoch(meter, &seen, unsure);
    }
    let (before, counted) = (meter.value, usage(meter));
    let event = step(meter, &seen, others);
    // What another source counted, before this one went on where it was, stays used.
    meter.used_before = meter.used_before.saturating_add(counted.saturating_sub(usage(meter)));
    event.or_else(|| (value < before).then(|| revert_event(&seen, before)))
}

/// Begins the epoch that the total began while this counter was not reported. If the total's jump is
/// unconfirmed, `unsure` has its time and duration, and this jump is confirmed with it or not at all.
fn begin_missed_epoch(meter: &mut Meter, seen: &Meter, unsure: Option<(u64, u64)>) -> Option<EventRow> {
    let (before, is_same) = (meter.value, same_source_and_unit(meter, seen));
    next_epoch(meter, seen);
    if seen.value <= before {
        return (seen.value < before).then(|| reset_event(seen, before));
    }
    if let Some((since_ms, unsure_ms)) = unsure.filter(|_| is_same) {
        (meter.since_ms, meter.unsure, meter.unsure_ms) = (since_ms, seen.value - before, unsure_ms);
    }
    Some(jump_event(meter, before))
}

/// An OID or attribute unchanged; for a URL, the part after the host, because the host can change.
fn stable_source(source: &str) -> &str {
    match source.split_once("://") {
        Some((_, rest)) => rest.split_once('/').map_or("", |(_, path)| path),
        None => source,
    }
}

/// The meter after this reading, but for what nearly always happens; answers what did.
fn step(meter: &mut Meter, seen: &Meter, others: OtherCounters) -> Option<EventRow> {
    if !same_source_and_unit(meter, seen) {
        return switch_source(meter, seen);
    }
    let told = meter.value;
    if meter.before.is_some() {
        if seen.value == 0 {
            // It may be starting: which of the two counts goes on is still open.
            meter.at_ms = seen.at_ms;
            return (0 < told).then(|| reset_event(seen, told));
        }
        revert_tentative_epoch(meter);
    }
    let before = meter.value;
    if has_wrapped(meter, seen.value, seen.at_ms) {
        meter.wraps = meter.wraps.saturating_add(1);
        set_value(meter, seen);
        let what = format!("{} went past 2^32 and starts over", seen.field);
        return Some(event("counter-wrap", before, seen, what));
    }
    let can_count_on = match others {
        OtherCounters::Agree(printed) => {
            let is_part = seen.value.checked_sub(before).is_some_and(|more| more <= printed);
            is_part || is_plausible(meter, seen.value, seen.at_ms)
        }
        OtherCounters::Doubt => is_plausible_after(meter, (0, seen.at_ms), seen.value, seen.at_ms),
        OtherCounters::BeginAnew => seen.value == before,
    };
    if can_count_on {
        set_value(meter, seen);
        return (told < before).then(|| revert_event(seen, told));
    }
    begin_tentative_epoch(meter, seen);
    (seen.value < before).then(|| reset_event(seen, before))
}

pub(crate) fn same_source_and_unit(one: &Meter, other: &Meter) -> bool {
    one.source == other.source && one.unit == other.unit
}

/// Whether the device can have counted up to this value since the meter's last reading.
fn is_plausible(meter: &Meter, value: u64, at_ms: u64) -> bool {
    is_plausible_after(meter, (0, meter.at_ms), value, at_ms)
}

/// Like [`is_plausible`], after another source stood in and `counted` this much until `read_ms`. The device
/// has counted at least that, and more only since then. However old the meter's own reading is, a swapped
/// board cannot pass.
fn is_plausible_after(meter: &Meter, (counted, read_ms): (u64, u64), value: u64, at_ms: u64) -> bool {
    let more = value.checked_sub(meter.value.saturating_add(counted));
    more.is_some_and(|more| more <= max_increase(meter, at_ms.saturating_sub(read_ms)))
}

/// By pages: in a finer unit nobody could tell a wrap from a reset, which at the most loses what lies between two readings. One
/// that tells 0 may be starting.
fn has_wrapped(meter: &Meter, value: u64, at_ms: u64) -> bool {
    let most = jump_limit::max_pages(at_ms.saturating_sub(meter.at_ms));
    0 < value && value < meter.value && meter.value < WRAP && WRAP - meter.value + value <= most
}

/// Handles a change of source or unit. Two sources need not agree, so their difference is not usage. A source
/// that returns, such as a script that failed for a while, continues where it was, and usage never decreases.
/// If it returns with a lower value, that is a tentative reset.
fn switch_source(meter: &mut Meter, seen: &Meter) -> Option<EventRow> {
    let epoch = meter.epoch;
    revert_tentative_epoch(meter);
    // Another source would find it open again.
    (meter.unsure, meter.unsure_ms) = (0, 0);
    let former =
        meter.elsewhere.take().filter(|former| same_source_and_unit(former, seen) && !is_blank(former));
    let (left, mut higher) = (Some(Box::new(meter.clone())), None);
    if let Some(former) = former {
        let counted = usage(meter).saturating_sub(usage(&former));
        if is_plausible_after(&former, (counted, meter.at_ms), seen.value, seen.at_ms) {
            return resume_source(meter, Meter { elsewhere: left, ..*former }, seen);
        }
        if seen.value < former.value {
            higher = Some(Box::new(Meter { at_ms: meter.at_ms, ..*former }));
        }
    }
    let before = meter.value;
    let other = meter.unit != seen.unit || seen.value < before || higher.is_some();
    if other {
        meter.epoch = epoch;
        next_epoch(meter, seen);
    } else {
        rebase(meter, seen);
    }
    (meter.elsewhere, meter.before) = (left, higher);
    let what = format!("{} is counted elsewhere or otherwise now: {before}, then {}", seen.field, seen.value);
    other.then(|| event("counter-source", before, seen, what))
}

fn resume_source(meter: &mut Meter, former: Meter, seen: &Meter) -> Option<EventRow> {
    let (before, epoch) = (meter.value, meter.epoch);
    *meter = former;
    set_value(meter, seen);
    let what = format!("{} is counted as before again: {before}, then {}", seen.field, seen.value);
    (meter.epoch != epoch).then(|| event("counter-back", before, seen, what))
}

fn set_value(meter: &mut Meter, seen: &Meter) {
    (meter.value, meter.at_ms) = (seen.value, seen.at_ms);
}

fn reset_event(seen: &Meter, before: u64) -> EventRow {
    let what = format!("{} went down from {before} to {}", seen.field, seen.value);
    event("counter-reset", before, seen, what)
}

/// The event for a previous value that was wrong, or came from another source.
fn revert_event(seen: &Meter, before: u64) -> EventRow {
    let what = format!("{} is back at {}: {before} does not count", seen.field, seen.value);
    event("counter-back", before, seen, what)
}

/// The event for an epoch that began at a value that no device, or only a press, could have printed up to.
fn jump_event(meter: &Meter, before: u64) -> EventRow {
    let between = match meter.unsure {
        0 => "was not printed here",
        _ => "counts if the device goes on like that, and not if it got a used main board",
    };
    let what =
        format!("{} jumped from {before} to {}: what lies between {between}", meter.field, meter.value);
    event("counter-jump", before, meter, what)
}

fn event(kind: &str, before: u64, seen: &Meter, what: String) -> EventRow {
    EventRow {
        at_ms: seen.at_ms,
        kind: kind.to_owned(),
        field: format!("counters.{}", seen.field),
        before: Some(before),
        after: Some(seen.value),
        what,
        ..EventRow::default()
    }
}

/// Counts on from another value in the same epoch, at a pace that is not known yet.
fn rebase(meter: &mut Meter, seen: &Meter) {
    meter.used_before = usage(meter);
    (meter.start, meter.wraps, meter.since_ms) = (seen.value, 0, seen.at_ms);
    meter.wrap_shortfall = 0;
    meter.source.clone_from(&seen.source);
    set_value(meter, seen);
}

/// Begins an epoch that rests on a single reading. The next reading may revert it.
fn begin_tentative_epoch(meter: &mut Meter, seen: &Meter) {
    let elsewhere = meter.elsewhere.take();
    let before = Some(Box::new(meter.clone()));
    next_epoch(meter, seen);
    (meter.elsewhere, meter.before) = (elsewhere, before);
}

/// Restores the meter's state from before its tentative epoch, if it has one.
pub(crate) fn revert_tentative_epoch(meter: &mut Meter) {
    if let Some(old) = meter.before.take() {
        *meter = Meter { elsewhere: meter.elsewhere.take(), ..*old };
    }
}

fn next_epoch(meter: &mut Meter, seen: &Meter) {
    *meter = Meter {
        epoch: meter.epoch.saturating_add(1),
        since_ms: seen.at_ms,
        start: seen.value,
        used_before: usage(meter),
        ..seen.clone()
    };
}

#[cfg(test)]
mod tests;
