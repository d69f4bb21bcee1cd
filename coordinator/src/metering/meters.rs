//! A device's counters through resets: lifetime totals as the device tells them, and what was used in all.
//!
//! A counter that goes down starts a new epoch and is an event; use is counted within epochs alone, so it
//! is never negative. What a Counter32 loses when it wraps at 2^32 is told from a reset by how much the
//! device can have printed meanwhile.
//!
//! Another main board brings other counts, lower or higher. So where the total goes down, or up beyond what the device can
//! have printed, every counter begins a new epoch with it. That rests on a single reading, which may have been wrong (a
//! printer that starts up may tell 0 for a while): the meters keep what was before until a later one says which of the two
//! counts goes on.
//!
//! What may or may not have been printed here counts as not printed: nobody pays for pages that were never made. A press that
//! stood idle and goes on at a pace that explains its jump did print that, and then it counts.

mod thinning;
mod usual_source;

use quire_proto::reading::{Counters, Reading};
use quire_proto::store::{EventRow, Meter};

pub(crate) use thinning::advance_and_detect_turn;
pub use thinning::is_redundant;
pub use usual_source::{defer_lower_counters, omit_substitute_counters};

use crate::metering::jump_limit::{self, WEEK_MS, max_increase};

/// Where a Counter32 starts over (RFC 2578 section 7.1.6).
const WRAP: u64 = 1 << 32;

/// How long a source that fails is waited for. What fails for longer has ended, and another count is worth more than none.
const SOURCE_TIMEOUT_MS: u64 = WEEK_MS;
/// By so much a count may be off that changes while it is read.
const READ_TOLERANCE: u64 = 100;

/// What the counter counted since it is known, all epochs together, up to the last reading that [`follow`] was given. It never
/// falls.
pub fn usage(meter: &Meter) -> u64 {
    meter.used_before.saturating_add(unwrapped_value(meter).saturating_sub(meter.start))
}

/// The meter without what rests on a single reading, which the next one may take back.
pub fn confirmed_state(meter: &Meter) -> &Meter {
    meter.before.as_deref().unwrap_or(meter)
}

/// Where it stands, as if it had not wrapped.
pub(crate) fn unwrapped_value(meter: &Meter) -> u64 {
    u64::from(meter.wraps).saturating_mul(WRAP).saturating_add(meter.value)
}

/// The counters by the names that JSON gives them.
pub fn fields(counters: &Counters) -> [(&'static str, Option<u64>); 9] {
    let Counters { total, mono, color, prints, copies, faxes, scans, duplex, large, unit: _ } = counters;
    [
        ("total", *total),
        ("mono", *mono),
        ("color", *color),
        ("prints", *prints),
        ("copies", *copies),
        ("faxes", *faxes),
        ("scans", *scans),
        ("duplex", *duplex),
        ("large", *large),
    ]
}

/// Where [`fields`] stand, in their order.
pub fn fields_mut(counters: &mut Counters) -> [&mut Option<u64>; 9] {
    let Counters { total, mono, color, prints, copies, faxes, scans, duplex, large, unit: _ } = counters;
    [total, mono, color, prints, copies, faxes, scans, duplex, large]
}

/// What [`fields`] are called among a reading's sources.
const FIELD_PATHS: [&str; 9] = [
    "counters.total",
    "counters.mono",
    "counters.color",
    "counters.prints",
    "counters.copies",
    "counters.faxes",
    "counters.scans",
    "counters.duplex",
    "counters.large",
];

const TOTAL: &str = "total";

/// What a reading tells of one counter, with the source and the unit as meters keep them.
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

    /// Whether it is the count that the meter has followed so far.
    fn continues(&self, meter: &Meter) -> bool {
        self.has_same_source(meter) && !meter.ended
    }
}

/// What a reading tells, in the order of [`fields`]: the total comes first.
pub(crate) type CounterSamples<'r> = [Option<CounterSample<'r>>; 9];

/// What a reading tells whose sources are known by their full names.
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

/// Whether a reading's total is lower than the one that the `meters` had from the same source. One that is starting may tell
/// 0.
pub fn total_decreased(meters: &[Meter], reading: &Reading) -> bool {
    let [total, ..] = samples_of(reading);
    let is_behind = |told: CounterSample<'_>| {
        0 < told.value && meters.iter().any(|it| told.has_same_source(it) && told.value < it.value)
    };
    total.is_some_and(is_behind)
}

/// Brings the meters of a device to its next reading; answers what happened to them, as events without device and node.
///
/// `at_ms` is the time of the reading. Readings come in the order of their times, from a first one on, for which there are no
/// meters yet; [`used`] says what each counter has counted since. Some may be missing, as where one a day is kept: a reset then
/// loses all that was printed between the two around it, and only a larger jump is seen.
pub fn advance(meters: &mut Vec<Meter>, reading: &Reading, at_ms: u64) -> Vec<EventRow> {
    advance_samples(meters, &samples_of(reading), at_ms)
}

/// The same of what a reading tells.
pub(crate) fn advance_samples(
    meters: &mut Vec<Meter>,
    told: &CounterSamples<'_>,
    at_ms: u64,
) -> Vec<EventRow> {
    if try_fast_advance(meters, told, at_ms) { Vec::new() } else { advance_each(meters, told, at_ms) }
}

/// Nearly always all that is told goes on from where it was, and nothing is open; false, and nothing is done, where it is not
/// so.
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

/// What the other counters of a reading say of the one that is looked at.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OtherCounters {
    /// Nothing against it. So many pages were printed in all: a part of them may be of any kind, whatever the pace of that.
    Agree(u64),
    /// One of them is lower than before: more than a large job is another board, however long the device had for it.
    Doubt,
    /// They are another board's, or the total counts anew: all do, however near they are to where they were.
    BeginAnew,
}

/// What a reading tells, but for what it tells beside a total that is 0 all at once: a used board may say so while it starts. The
/// next total shows whose counts they are; after a week there is none.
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

/// Whether pages in colour and others add up to the total as they did before, and yet one of the two is lower: no page does that,
/// but another board. Where one of them was reset alone, they do not add up.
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

/// By the total.
fn total_usage(meters: &[Meter]) -> u64 {
    meters.iter().find(|meter| meter.field == TOTAL).map_or(0, usage)
}

/// Whether the total began an epoch in the reading of this time. A device that tells 0 may be starting.
fn total_began_epoch(meters: &[Meter], at_ms: u64) -> bool {
    let total = meters.iter().find(|meter| meter.field == TOTAL);
    total.is_some_and(|total| total.before.is_some() && total.since_ms == at_ms && 0 < total.value)
}

/// Lets a count of which nothing but 0 was told start with what is told now: the device may have been starting, and did not
/// print its whole life since. Beside a total that was told, a 0 is one.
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

/// What a reading tells of the count that a meter follows.
fn sample_value(meter: &Meter, told: &CounterSamples<'_>) -> Option<u64> {
    told.iter().flatten().find(|told| told.continues(meter)).map(|told| told.value)
}

/// Lets epochs stand that rest on a single reading, where this one goes on from there. The counters that began together say so
/// together: of another board some may be near to where they were, and a job can carry small ones past that.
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

/// Whether no counter went down where these began anew, and a press can have printed up to there.
fn is_possible_press_run(meters: &[Meter], since_ms: u64) -> bool {
    let begun = meters.iter().filter(|meter| meter.since_ms == since_ms);
    let mut begun = begun.filter_map(|meter| Some((meter, meter.before.as_deref()?)));
    begun.all(|(meter, old)| {
        let more = meter.value.checked_sub(old.value);
        more.is_some_and(|more| more <= jump_limit::max_sheet_press_pages(since_ms.saturating_sub(old.at_ms)))
    })
}

/// Counts what lies below an epoch that began with a jump, where the device went on for a week at a pace that explains it. After
/// five weeks it is nobody's.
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

/// Whether a count that began anew can have come to this value, by the pace of the `old` one where it began with 0: a device
/// with a used board may tell 0 first.
fn continues_new_epoch(meter: &Meter, old: &Meter, value: u64, at_ms: u64) -> bool {
    let pace = if meter.value == 0 { old } else { meter };
    let more = value.checked_sub(meter.value);
    more.is_some_and(|more| more <= max_increase(pace, at_ms.saturating_sub(meter.at_ms)))
}

/// Brings one counter to what a reading tells of it.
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

/// Begins the epoch that the total began while nothing was told of this counter. Where the total's jump is `unsure`, since when
/// and over what time, this one's is proved with it or not at all.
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

/// An OID or attribute as it is; of an address of a page what stands behind the host, which moves.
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

/// Whether the device can have counted up to this value since.
fn is_plausible(meter: &Meter, value: u64, at_ms: u64) -> bool {
    is_plausible_after(meter, (0, meter.at_ms), value, at_ms)
}

/// The same where something else told instead, and `counted` so much until it was read at `read_ms`: the device has counted
/// that at least, and more only since then. However long ago the meter was read itself, no other board gets past it.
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

/// Two counts that need not agree: what lies between them is nobody's use. A source that tells again, as one of a script
/// that failed for a while, goes on where it was; use never goes down by that. Where it tells less than it did, that is a
/// reset, which may be taken back.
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

/// What was told before was wrong, or another source told it.
fn revert_event(seen: &Meter, before: u64) -> EventRow {
    let what = format!("{} is back at {}: {before} does not count", seen.field, seen.value);
    event("counter-back", before, seen, what)
}

/// The meter began an epoch where nobody can have printed up to, or a press alone.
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
    meter.source.clone_from(&seen.source);
    set_value(meter, seen);
}

/// Begins an epoch that rests on a single reading: the next one may take it back.
fn begin_tentative_epoch(meter: &mut Meter, seen: &Meter) {
    let elsewhere = meter.elsewhere.take();
    let before = Some(Box::new(meter.clone()));
    next_epoch(meter, seen);
    (meter.elsewhere, meter.before) = (elsewhere, before);
}

/// The meter as it was before an epoch that rests on a single reading, if it is in one.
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
