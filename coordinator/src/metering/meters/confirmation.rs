//! Confirmation of tentative epochs by the next reading, and proof of jumps by a device's later rate.
//!
//! Counters that began an epoch with the same reading have the same `since_ms`, and are decided together.

use quire_proto::store::{EventRow, Meter};

use super::{
    CounterSamples, can_count, counter_event, forget_jump, has_wrapped, is_plausible, jump_event,
    sample_value, total_meter,
};
use crate::metering::jump_limit::{WEEK_MS, max_increase, max_sheet_press_pages};

/// A jump that has not been proved within this time is discarded.
const PROOF_TIMEOUT_MS: u64 = 5 * WEEK_MS;

/// The epoch of all meters with this `since_ms`, which a reading has confirmed.
struct ConfirmedEpoch {
    since_ms: u64,
    /// A press could have printed the jump with which it began.
    may_be_press_run: bool,
}

/// A meter in a tentative epoch, with its state before that and the next reading's value.
struct TentativeMeter<'m> {
    new: &'m Meter,
    old: &'m Meter,
    value: u64,
}

/// Confirms the tentative epochs that this reading continues. Returns an event for each one that began with a jump.
pub(super) fn confirm_epochs(
    meters: &mut [Meter],
    samples: &CounterSamples<'_>,
    at_ms: u64,
) -> Vec<EventRow> {
    let mut confirmed: Vec<ConfirmedEpoch> = Vec::new();
    for meter in meters.iter().filter(|meter| meter.before.is_some()) {
        let since_ms = meter.since_ms;
        if is_epoch_confirmed(meters, samples, since_ms, at_ms) {
            let may_be_press_run = is_possible_press_run(meters, since_ms);
            confirmed.push(ConfirmedEpoch { since_ms, may_be_press_run });
        }
    }

    let find_confirmed = |since_ms: u64| confirmed.iter().find(|epoch| epoch.since_ms == since_ms);
    let total_epoch = total_meter(meters).and_then(|total| find_confirmed(total.since_ms));

    let mut events = Vec::new();
    for meter in meters {
        // A booting board may report only its total. The counters that it left out belong to the new board too.
        if total_epoch.is_some_and(|epoch| meter.at_ms < epoch.since_ms) {
            meter.ended = true;
        }

        // Dropping the previous state makes the epoch final.
        let Some(epoch) = find_confirmed(meter.since_ms) else { continue };
        let Some(old) = meter.before.take() else { continue };

        if meter.value > old.value {
            if epoch.may_be_press_run {
                meter.unsure = meter.value - old.value;
                meter.unsure_ms = meter.since_ms.saturating_sub(old.at_ms);
            }
            events.push(jump_event(meter, old.value));
        }
    }

    events
}

/// Whether a reading confirms the tentative epoch that began at `since_ms`. One counter alone could mislead: on another
/// board some may be close to their old values, and one job can carry small ones past them.
fn is_epoch_confirmed(meters: &[Meter], samples: &CounterSamples<'_>, since_ms: u64, at_ms: u64) -> bool {
    let mut tentative: Vec<TentativeMeter<'_>> = Vec::new();
    for new in meters.iter().filter(|meter| meter.since_ms == since_ms) {
        // A value of 0 is no evidence for either count.
        if let Some(old) = new.before.as_deref()
            && let Some(value) = sample_value(new, samples)
            && value > 0
        {
            tentative.push(TentativeMeter { new, old, value });
        }
    }
    if tentative.is_empty() {
        return false;
    }

    let continues_new = tentative.iter().all(|meter| meter.continues_new_epoch(at_ms));
    let continues_old = tentative.iter().all(|meter| meter.continues_old_epoch(at_ms));
    let none_decreased = tentative.iter().all(|meter| meter.old.value <= meter.new.value);

    // If both fit, a jump is confirmed and a reset is not.
    continues_new && (none_decreased || !continues_old)
}

impl TentativeMeter<'_> {
    /// Whether the new epoch can have reached the value. If the meter is at 0, the old rate applies: a device with a
    /// used board may report 0 first.
    fn continues_new_epoch(&self, at_ms: u64) -> bool {
        let rate_of = if self.new.value == 0 { self.old } else { self.new };
        can_count(rate_of, self.new.value, self.value, at_ms.saturating_sub(self.new.at_ms))
    }

    fn continues_old_epoch(&self, at_ms: u64) -> bool {
        is_plausible(self.old, self.value, at_ms) || has_wrapped(self.old, self.value, at_ms)
    }
}

/// Whether no counter decreased when the epoch began at `since_ms`, and a press could have printed the difference.
fn is_possible_press_run(meters: &[Meter], since_ms: u64) -> bool {
    meters.iter().filter(|meter| meter.since_ms == since_ms).all(|meter| {
        let Some(old) = meter.before.as_deref() else { return true };
        let max_pages = max_sheet_press_pages(since_ms.saturating_sub(old.at_ms));
        meter.value.checked_sub(old.value).is_some_and(|increase| increase <= max_pages)
    })
}

/// Counts a jump as usage if the device then ran for a week at a rate that explains it. After five weeks the jump is
/// discarded.
pub(super) fn prove_jumps(meters: &mut [Meter], at_ms: u64) -> Vec<EventRow> {
    let proved = proved_epochs(meters);

    let mut events = Vec::new();
    for meter in meters.iter_mut().filter(|meter| meter.unsure > 0) {
        if proved.contains(&meter.since_ms) {
            events.push(count_jump(meter));
        } else if at_ms.saturating_sub(meter.since_ms) >= PROOF_TIMEOUT_MS {
            forget_jump(meter);
        }
    }
    events
}

/// The `since_ms` of the epochs whose jump is now proved.
fn proved_epochs(meters: &[Meter]) -> Vec<u64> {
    // A tentative epoch may yet revert to a state with such a jump, and all counters must be decided together.
    let must_wait = meters.iter().filter_map(|meter| meter.before.as_deref()).any(|old| old.unsure > 0);
    if must_wait {
        return Vec::new();
    }

    let unproved = meters.iter().filter(|meter| meter.unsure > 0).map(|meter| meter.since_ms);
    unproved.filter(|since_ms| is_jump_proved(meters, *since_ms)).collect()
}

/// Whether the rate since `since_ms` explains the jump with which that epoch began.
fn is_jump_proved(meters: &[Meter], since_ms: u64) -> bool {
    // The counter with the largest jump, normally the total, decides for all.
    let same_epoch = meters.iter().filter(|meter| meter.since_ms == since_ms);
    let Some(largest) = same_epoch.max_by_key(|meter| meter.unsure) else { return false };

    // The week is measured up to this counter's own last reading, because later readings may have lacked it.
    if largest.at_ms.saturating_sub(largest.since_ms) < WEEK_MS {
        return false;
    }

    let without_jump = Meter { unsure: 0, ..largest.clone() };
    largest.unsure <= max_increase(&without_jump, largest.unsure_ms)
}

/// Extends a meter's epoch back over its proved jump, which makes those pages usage.
fn count_jump(meter: &mut Meter) -> EventRow {
    let from = meter.start.saturating_sub(meter.unsure);
    let what = format!("{} was printed from {from} to {} after all", meter.field, meter.start);
    let event = EventRow { after: Some(meter.start), ..counter_event("counter-proved", from, meter, what) };

    meter.start = from;
    meter.since_ms = meter.since_ms.saturating_sub(meter.unsure_ms);
    forget_jump(meter);

    event
}
