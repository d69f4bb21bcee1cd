//! Usage accounting: follows a device's lifetime counters through resets, wraps and board swaps.
//!
//! A counter that decreases starts a new epoch and causes an event. Usage is counted only within epochs, so it is
//! never negative. A Counter32 wrap at 2^32 is distinguished from a reset by how much the device could have printed in
//! the meantime. `wraps` has the stricter rule for smaller counters.
//!
//! A replacement main board has other counts, lower or higher. So if the total decreases, or rises by more than the
//! device could have printed (a *jump*), every counter starts a new epoch with it. That decision rests on one reading,
//! which may be wrong: a booting printer may report 0 for a while. The epoch is therefore *tentative*, and the meter
//! keeps its previous state until a later reading shows which count continues (`confirmation`).
//!
//! Pages that may or may not have been printed on this device count as not printed, so a customer never pays
//! for pages that were never made. The exception is a press that was idle and then continues at a rate that
//! explains its jump: those pages are counted afterwards.
//!
//! The fields of a `Meter` that hold these states are:
//!
//! - `before`: the previous state, while the epoch is tentative;
//! - `unsure` and `unsure_ms`: the size and duration of a jump that awaits proof;
//! - `elsewhere`: the state under the previous source, in case that returns;
//! - `unsplit`: the pages of a total that mono and colour have yet to count (`split`);
//! - `ended`: the total began an epoch while this counter was not reported.

mod confirmation;
mod counters;
mod split;
mod thinning;
mod usual_source;
mod wraps;

use quire_proto::CLUSTER_VERSION;
use quire_proto::reading::{CounterField, Counters, Reading};
use quire_proto::store::{EventRow, Meter};

use confirmation::{confirm_epochs, prove_jumps};
use counters::metered_samples;
pub use counters::{COUNTER_COUNT, fields, fields_mut};
use split::SplitAdvance;
pub use split::{SOURCE_EVENT, SWAP_EVENT};
use thinning::advance_and_detect_turn;
pub use thinning::is_redundant;
pub(crate) use usual_source::OutrankedValue;
use usual_source::finish_replaced_sources;
pub use usual_source::{defer_lower_counters, omit_substitute_counters};
use wraps::apply_wraps;

use crate::metering::jump_limit::{self, WEEK_MS, max_increase};
use crate::version::{VERSION_10, VERSION_12, VERSION_15};

/// Where a Counter32 starts over (RFC 2578 section 7.1.6).
const WRAP: u64 = 1 << 32;

/// How long to wait for a failing source. After that it counts as gone, and another source is better than none.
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
    /// The short name, such as `total`.
    field: &'static str,
    /// The name in a reading's sources, such as `counters.total`.
    path: &'static str,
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

/// Builds the samples of a reading. `source_of` looks up a counter's source by its path.
pub(crate) fn samples_from<'r>(
    counters: &'r Counters,
    source_of: impl Fn(&str) -> Option<&'r str>,
) -> CounterSamples<'r> {
    let fields = fields(counters);
    std::array::from_fn(|n| {
        let (field, value) = fields[n];
        let value = value?;

        let path = CounterField::ALL[n].path();
        let source = source_of(path).map_or("", stable_source);
        let unit = if field == TOTAL { counters.unit.as_deref().unwrap_or_default() } else { "" };
        Some(CounterSample { field, path, value, source, unit })
    })
}

fn samples_of(reading: &Reading) -> CounterSamples<'_> {
    samples_from(&reading.counters, |path| reading.sources.get(path).map(String::as_str))
}

/// Whether a reading's total is lower than the one that `meters` have from the same source. A total of 0 does
/// not count, because the device may be booting.
pub fn total_decreased(meters: &[Meter], reading: &Reading) -> bool {
    let [Some(total), ..] = samples_of(reading) else { return false };
    total.value > 0 && meters.iter().any(|meter| total.has_same_source(meter) && total.value < meter.value)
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

/// Like [`advance`], by the rules of the given cluster version. `state::apply` must use the committed one.
pub(crate) fn advance_at_version(
    meters: &mut Vec<Meter>,
    reading: &Reading,
    at_ms: u64,
    cluster_version: u32,
) -> Vec<EventRow> {
    let outranked = reading.others.iter().map(|other| OutrankedValue {
        path: &other.field,
        source: &other.source,
        value: other.value,
    });
    apply_rules(meters, samples_of(reading), outranked, at_ms, cluster_version).0
}

/// Applies all rules of a cluster version to a reading's samples. Returns the events, and whether the reading is a turning
/// point (`thinning`).
pub(crate) fn apply_rules<'r>(
    meters: &mut Vec<Meter>,
    samples: CounterSamples<'_>,
    outranked: impl Iterator<Item = OutrankedValue<'r>> + Clone,
    at_ms: u64,
    cluster_version: u32,
) -> (Vec<EventRow>, bool) {
    let mut samples = metered_samples(meters, samples, cluster_version);

    let mut splits = [None, None];
    if cluster_version >= VERSION_15 {
        splits = [split::ALL_PAGES, split::LARGE_PAGES]
            .map(|fields| SplitAdvance::begin(fields, meters, &mut samples, outranked.clone(), at_ms));
    }
    if cluster_version >= VERSION_10 {
        finish_replaced_sources(meters, &samples, outranked, at_ms);
    }

    let mut wraps = Vec::new();
    if cluster_version >= VERSION_12 {
        wraps = apply_wraps(meters, &samples, at_ms);
    }
    let (mut events, mut is_turning_point) = advance_and_detect_turn(meters, &samples, at_ms);
    is_turning_point |= !wraps.is_empty();
    events.extend(wraps);

    for split in splits.into_iter().flatten() {
        events.extend(split.finish(meters));
    }
    (events, is_turning_point)
}

/// Like [`advance`], for a reading's samples.
pub(crate) fn advance_samples(
    meters: &mut Vec<Meter>,
    samples: &CounterSamples<'_>,
    at_ms: u64,
) -> Vec<EventRow> {
    if try_fast_advance(meters, samples, at_ms) { Vec::new() } else { advance_each(meters, samples, at_ms) }
}

/// Fast path for the usual case: every counter continues plausibly and nothing is tentative. Otherwise
/// returns false and changes nothing.
fn try_fast_advance(meters: &mut [Meter], samples: &CounterSamples<'_>, at_ms: u64) -> bool {
    let is_undecided = |meter: &Meter| meter.before.is_some() || meter.unsure > 0;
    if can_start_blank_meters(meters) || meters.iter().any(is_undecided) {
        return false;
    }

    let continues_plausibly = |sample: &CounterSample<'_>| {
        meters.iter().any(|meter| sample.continues(meter) && is_plausible(meter, sample.value, at_ms))
    };
    if !samples.iter().flatten().all(continues_plausibly) {
        return false;
    }

    for sample in samples.iter().flatten() {
        if let Some(meter) = meters.iter_mut().find(|meter| meter.field == sample.field) {
            meter.value = sample.value;
            meter.at_ms = at_ms;
        }
    }
    true
}

/// The general path, which applies every rule to every counter.
fn advance_each(meters: &mut Vec<Meter>, samples: &CounterSamples<'_>, at_ms: u64) -> Vec<EventRow> {
    let samples = &trusted_samples(meters, samples, at_ms);
    start_blank_meters(meters, samples, at_ms);
    let mut events = confirm_epochs(meters, samples, at_ms);

    // The total goes first, and is judged with the help of the other counters.
    let [total, rest @ ..] = samples;
    let for_total = implication_for_total(meters, samples);
    let usage_before = total_usage(meters);
    if let Some(total) = total {
        events.extend(advance_counter(meters, total, at_ms, for_total));
    }

    // The other counters then follow the total.
    let for_rest = if total_began_epoch(meters, at_ms) || for_total == OtherCounters::NewEpoch {
        OtherCounters::NewEpoch
    } else {
        OtherCounters::Continue { printed: total_usage(meters).saturating_sub(usage_before) }
    };
    for sample in rest.iter().flatten() {
        events.extend(advance_counter(meters, sample, at_ms, for_rest));
    }

    events.extend(prove_jumps(meters, at_ms));
    events
}

/// What the other counters of a reading imply for the one being examined.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OtherCounters {
    /// They continue, and the total rose by `printed`. Any counter may rise by that much, whatever its own past rate,
    /// because all those pages may be of its kind.
    Continue { printed: u64 },
    /// One of them decreased. A rise by more than a large job then means another board, however much time has passed.
    OneDecreased,
    /// They come from another board, or the total began an epoch. Every counter that changed begins one too, however
    /// close it is to its old value.
    NewEpoch,
}

fn implication_for_total(meters: &[Meter], samples: &CounterSamples<'_>) -> OtherCounters {
    let has_decreased = |meter: &Meter| {
        sample_value(meter, samples).is_some_and(|value| value > 0 && value < confirmed_state(meter).value)
    };

    if !meters.iter().any(|meter| meter.field != TOTAL && has_decreased(meter)) {
        OtherCounters::Continue { printed: 0 }
    } else if indicates_board_swap(meters, samples) {
        OtherCounters::NewEpoch
    } else {
        OtherCounters::OneDecreased
    }
}

/// The samples, without the nonzero ones if the total suddenly reads 0, as that of a used board may while it boots.
/// The next total shows which board they belong to. After a week without one, they are accepted.
fn trusted_samples<'r>(meters: &[Meter], samples: &CounterSamples<'r>, at_ms: u64) -> CounterSamples<'r> {
    if !is_total_suddenly_zero(meters, samples, at_ms) {
        return *samples;
    }
    samples.map(|sample| sample.filter(|sample| sample.value == 0))
}

/// Whether a total that was above 0 reads 0, and has done so for less than [`SOURCE_TIMEOUT_MS`].
fn is_total_suddenly_zero(meters: &[Meter], samples: &CounterSamples<'_>, at_ms: u64) -> bool {
    let [Some(total), ..] = samples else { return false };
    if total.value > 0 {
        return false;
    }

    let meter = meters.iter().find(|meter| total.has_same_source(meter) && confirmed_state(meter).value > 0);
    let Some(meter) = meter else { return false };

    let zero_since_ms = if meter.before.is_some() { meter.since_ms } else { at_ms };
    at_ms.saturating_sub(zero_since_ms) < SOURCE_TIMEOUT_MS
}

/// A counter's last confirmed value, and its value in the present reading.
struct ValueChange {
    before: u64,
    now: u64,
}

/// Whether mono and colour still add up to the total as before, although one of them decreased. Printing
/// cannot cause that; a board swap can. If only one of them was reset, they do not add up.
fn indicates_board_swap(meters: &[Meter], samples: &CounterSamples<'_>) -> bool {
    let change_of = |field: &str| {
        let meter = meters.iter().find(|meter| meter.field == field)?;
        Some(ValueChange { before: confirmed_state(meter).value, now: sample_value(meter, samples)? })
    };
    let Some(total) = change_of(TOTAL) else { return false };
    let Some(mono) = change_of("mono") else { return false };
    let Some(color) = change_of("color") else { return false };

    let has_decreased = |change: &ValueChange| change.now.saturating_add(READ_TOLERANCE) < change.before;
    if !has_decreased(&mono) && !has_decreased(&color) {
        return false;
    }

    // The change of mono plus colour equals that of the total, rearranged so that nothing is negative.
    let left = mono.now.saturating_add(color.now).saturating_add(total.before);
    let right = mono.before.saturating_add(color.before).saturating_add(total.now);
    left.abs_diff(right) <= READ_TOLERANCE
}

fn total_meter(meters: &[Meter]) -> Option<&Meter> {
    meters.iter().find(|meter| meter.field == TOTAL)
}

fn total_usage(meters: &[Meter]) -> u64 {
    total_meter(meters).map_or(0, usage)
}

/// Whether the total began an epoch with the reading at `at_ms`. A total of 0 does not count, because the
/// device may be booting.
fn total_began_epoch(meters: &[Meter], at_ms: u64) -> bool {
    total_meter(meters)
        .is_some_and(|total| total.before.is_some() && total.since_ms == at_ms && total.value > 0)
}

/// Starts a meter that has only read 0 at its current value: the device may have been booting, and has not
/// printed its lifetime count since. A 0 next to a nonzero total is a real 0.
fn start_blank_meters(meters: &mut [Meter], samples: &CounterSamples<'_>, at_ms: u64) {
    if !can_start_blank_meters(meters) {
        return;
    }

    for meter in meters.iter_mut().filter(|meter| is_blank(meter)) {
        if let Some(value) = sample_value(meter, samples) {
            meter.start = value;
            meter.value = value;
            meter.since_ms = at_ms;
        }
    }
}

fn can_start_blank_meters(meters: &[Meter]) -> bool {
    let is_real_total = |meter: &Meter| meter.field == TOTAL && !is_blank(meter);
    meters.iter().any(is_blank) && !meters.iter().any(is_real_total)
}

/// Whether a meter has only read 0, and did not get there by a tentative reset.
fn is_blank(meter: &Meter) -> bool {
    unwrapped_value(meter) == 0 && meter.before.is_none()
}

/// The reading's value for the count that a meter follows.
fn sample_value(meter: &Meter, samples: &CounterSamples<'_>) -> Option<u64> {
    samples.iter().flatten().find(|sample| sample.continues(meter)).map(|sample| sample.value)
}

/// The times of a jump that awaits proof.
#[derive(Clone, Copy)]
struct UnprovedJump {
    /// The reading that showed it.
    since_ms: u64,
    duration_ms: u64,
}

/// Advances one meter to its sample, or creates it.
fn advance_counter(
    meters: &mut Vec<Meter>,
    sample: &CounterSample<'_>,
    at_ms: u64,
    others: OtherCounters,
) -> Option<EventRow> {
    // The functions below take the sample as `observed`, a meter without any history.
    let observed = Meter {
        field: sample.field.to_owned(),
        value: sample.value,
        at_ms,
        source: sample.source.to_owned(),
        unit: sample.unit.to_owned(),
        ..Meter::default()
    };
    let total_jump = total_meter(meters)
        .filter(|total| total.unsure > 0)
        .map(|total| UnprovedJump { since_ms: total.since_ms, duration_ms: total.unsure_ms });

    let Some(meter) = meters.iter_mut().find(|meter| meter.field == sample.field) else {
        meters.push(Meter { epoch: 1, since_ms: at_ms, start: sample.value, ..observed });
        return None;
    };
    if meter.ended {
        return begin_missed_epoch(meter, &observed, total_jump);
    }

    let value_before = meter.value;
    let usage_before = usage(meter);
    let event = apply_sample(meter, &observed, others);

    // Usage never decreases, even if the meter went back to an earlier state, such as that of its previous source.
    let lost_usage = usage_before.saturating_sub(usage(meter));
    meter.used_before = meter.used_before.saturating_add(lost_usage);

    // Every decrease causes an event.
    if event.is_none() && sample.value < value_before {
        return Some(revert_event(&observed, value_before));
    }
    event
}

/// Begins the epoch that the total began while this counter was not reported. If the total's jump awaits proof, this
/// counter's jump is proved with it or not at all.
fn begin_missed_epoch(
    meter: &mut Meter,
    observed: &Meter,
    total_jump: Option<UnprovedJump>,
) -> Option<EventRow> {
    let before = meter.value;
    let is_same_source = same_source_and_unit(meter, observed);
    begin_epoch(meter, observed);

    if observed.value <= before {
        return (observed.value < before).then(|| reset_event(observed, before));
    }

    if is_same_source && let Some(jump) = total_jump {
        meter.since_ms = jump.since_ms;
        meter.unsure = observed.value - before;
        meter.unsure_ms = jump.duration_ms;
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

/// Decides whether a sample changes the source, wraps, continues the count or begins a tentative epoch, and updates the
/// meter accordingly. Returns the event, if there is one.
fn apply_sample(meter: &mut Meter, observed: &Meter, others: OtherCounters) -> Option<EventRow> {
    if !same_source_and_unit(meter, observed) {
        return switch_source(meter, observed);
    }

    // An epoch that is still tentative here was not confirmed by this reading.
    let last_reported = meter.value;
    if meter.before.is_some() {
        if observed.value == 0 {
            // The device may be booting, so it is still open which of the two counts continues.
            meter.at_ms = observed.at_ms;
            return (last_reported > 0).then(|| reset_event(observed, last_reported));
        }
        revert_tentative_epoch(meter);
    }

    let before = meter.value;
    if has_wrapped(meter, observed.value, observed.at_ms) {
        meter.wraps = meter.wraps.saturating_add(1);
        set_value(meter, observed);
        let what = format!("{} went past 2^32 and starts over", observed.field);
        return Some(counter_event("counter-wrap", before, observed, what));
    }

    if continues_epoch(meter, observed, others) {
        set_value(meter, observed);
        return (last_reported < before).then(|| revert_event(observed, last_reported));
    }

    // A jump gets its event only when it is confirmed.
    begin_tentative_epoch(meter, observed);
    (observed.value < before).then(|| reset_event(observed, before))
}

/// Whether the difference between a meter and its sample counts as printed.
fn continues_epoch(meter: &Meter, observed: &Meter, others: OtherCounters) -> bool {
    match others {
        OtherCounters::Continue { printed } => {
            let increase = observed.value.checked_sub(meter.value);
            let is_part_of_total = increase.is_some_and(|increase| increase <= printed);
            is_part_of_total || is_plausible(meter, observed.value, observed.at_ms)
        }
        OtherCounters::OneDecreased => can_count(meter, meter.value, observed.value, 0),
        OtherCounters::NewEpoch => observed.value == meter.value,
    }
}

pub(crate) fn same_source_and_unit(one: &Meter, other: &Meter) -> bool {
    one.source == other.source && one.unit == other.unit
}

/// Whether the device can have counted up to this value since the meter's last reading.
fn is_plausible(meter: &Meter, value: u64, at_ms: u64) -> bool {
    can_count(meter, meter.value, value, at_ms.saturating_sub(meter.at_ms))
}

/// Whether a counter with the history of `meter` can go from `from` to `to` in `elapsed_ms`.
fn can_count(meter: &Meter, from: u64, to: u64, elapsed_ms: u64) -> bool {
    to.checked_sub(from).is_some_and(|increase| increase <= max_increase(meter, elapsed_ms))
}

/// Whether a decrease to `value` is a wrap at 2^32. A value of 0 is not, because the device may be booting.
///
/// The limit is in pages whatever the meter's unit. The limit for a finer unit could not distinguish a wrap from a reset,
/// and assuming a reset loses at most what was printed between two readings.
fn has_wrapped(meter: &Meter, value: u64, at_ms: u64) -> bool {
    if value == 0 || value >= meter.value || meter.value >= WRAP {
        return false;
    }

    let increase = WRAP - meter.value + value;
    increase <= jump_limit::max_pages(at_ms.saturating_sub(meter.at_ms))
}

/// Handles a change of source or unit. Two sources need not agree, so their difference is not usage. A source
/// that returns, such as a script that failed for a while, continues where it was, and usage never decreases.
/// If it returns with a lower value, that is a tentative reset.
fn switch_source(meter: &mut Meter, observed: &Meter) -> Option<EventRow> {
    let epoch = meter.epoch;
    revert_tentative_epoch(meter);
    // Otherwise the jump would await proof again after the next change of source.
    forget_jump(meter);

    let returning =
        meter.elsewhere.take().filter(|former| same_source_and_unit(former, observed) && !is_blank(former));
    let leaving = Some(Box::new(meter.clone()));

    let mut before_reset = None;
    if let Some(former) = returning {
        if can_resume(meter, &former, observed) {
            return resume_source(meter, Meter { elsewhere: leaving, ..*former }, observed);
        }
        if observed.value < former.value {
            before_reset = Some(Box::new(Meter { at_ms: meter.at_ms, ..*former }));
        }
    }

    let before = meter.value;
    let needs_epoch = meter.unit != observed.unit || observed.value < before || before_reset.is_some();
    if needs_epoch {
        meter.epoch = epoch;
        begin_epoch(meter, observed);
    } else {
        rebase(meter, observed);
    }
    meter.elsewhere = leaving;
    meter.before = before_reset;

    let what = format!(
        "{} is counted elsewhere or otherwise now: {before}, then {}",
        observed.field, observed.value
    );
    needs_epoch.then(|| counter_event(SOURCE_EVENT, before, observed, what))
}

/// Whether a returning source continues its `former` state, after `substitute` has counted in its place.
///
/// The device has counted at least as much as the substitute, and more only since the substitute's last reading. So a
/// swapped board cannot pass, however old the former reading is.
fn can_resume(substitute: &Meter, former: &Meter, observed: &Meter) -> bool {
    let counted_meanwhile = usage(substitute).saturating_sub(usage(former));
    let at_least = former.value.saturating_add(counted_meanwhile);
    can_count(former, at_least, observed.value, observed.at_ms.saturating_sub(substitute.at_ms))
}

fn resume_source(meter: &mut Meter, former: Meter, observed: &Meter) -> Option<EventRow> {
    let before = meter.value;
    let changes_epoch = former.epoch != meter.epoch;

    *meter = former;
    set_value(meter, observed);

    let what = format!("{} is counted as before again: {before}, then {}", observed.field, observed.value);
    changes_epoch.then(|| counter_event("counter-back", before, observed, what))
}

fn set_value(meter: &mut Meter, observed: &Meter) {
    meter.value = observed.value;
    meter.at_ms = observed.at_ms;
}

/// Clears the jump that awaits proof, if any.
fn forget_jump(meter: &mut Meter) {
    meter.unsure = 0;
    meter.unsure_ms = 0;
}

/// Continues the same epoch from another source's value. The meter's rate is measured again from here.
fn rebase(meter: &mut Meter, observed: &Meter) {
    meter.used_before = usage(meter);

    meter.start = observed.value;
    meter.since_ms = observed.at_ms;
    meter.wraps = 0;
    meter.wrap_shortfall = 0;
    meter.source.clone_from(&observed.source);
    set_value(meter, observed);
}

/// Begins an epoch that rests on a single reading. The next reading may revert it.
fn begin_tentative_epoch(meter: &mut Meter, observed: &Meter) {
    let elsewhere = meter.elsewhere.take();
    let before = Some(Box::new(meter.clone()));

    begin_epoch(meter, observed);
    meter.elsewhere = elsewhere;
    meter.before = before;
}

/// Restores the meter's state from before its tentative epoch, if it has one.
pub(crate) fn revert_tentative_epoch(meter: &mut Meter) {
    if let Some(old) = meter.before.take() {
        *meter = Meter { elsewhere: meter.elsewhere.take(), ..*old };
    }
}

fn begin_epoch(meter: &mut Meter, observed: &Meter) {
    *meter = Meter {
        epoch: meter.epoch.saturating_add(1),
        since_ms: observed.at_ms,
        start: observed.value,
        used_before: usage(meter),
        ..observed.clone()
    };
}

fn reset_event(observed: &Meter, before: u64) -> EventRow {
    let what = format!("{} went down from {before} to {}", observed.field, observed.value);
    counter_event("counter-reset", before, observed, what)
}

/// The event for a previous value that was wrong, or came from another source.
fn revert_event(observed: &Meter, before: u64) -> EventRow {
    let what = format!("{} is back at {}: {before} does not count", observed.field, observed.value);
    counter_event("counter-back", before, observed, what)
}

/// The event for an epoch that began at a value that no device, or only a press, could have printed up to.
fn jump_event(meter: &Meter, before: u64) -> EventRow {
    let between = match meter.unsure {
        0 => "was not printed here",
        _ => "counts if the device goes on like that, and not if it got a used main board",
    };
    let what =
        format!("{} jumped from {before} to {}: what lies between {between}", meter.field, meter.value);
    counter_event("counter-jump", before, meter, what)
}

/// An event about a counter that went from `before` to the value of `after`.
fn counter_event(kind: &str, before: u64, after: &Meter, what: String) -> EventRow {
    EventRow {
        at_ms: after.at_ms,
        kind: kind.to_owned(),
        field: format!("counters.{}", after.field),
        before: Some(before),
        after: Some(after.value),
        what,
        ..EventRow::default()
    }
}

#[cfg(test)]
mod tests;
