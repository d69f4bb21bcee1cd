//! Detection of a page count that a technician restores after replacing a printer's main board.
//!
//! For example, the total reads 80,000, then 12 on the new board, and then 80,012 once the old count is entered. The
//! last step must not be billed as printed pages.
//!
//! A `Tally` is a device's usage as of one reading, with one `Stand` (value and usage) for each counter. After a reset it
//! also keeps each counter's old value, in an extra `Stand` without usage. A `Meter` is the running state of one counter.

use quire_coordinator::metering::meters::{self, COUNTER_COUNT};
use quire_proto::reading::Reading;
use quire_proto::store::{Meter, Stand, Tally};

use crate::model::period::DAY_MS;
use crate::model::tally::{TOTAL, stand_of};

/// `Stand::counter` of the old total, well above the numbers of real counters. The other old values follow it.
const OLD_TOTAL: u32 = 50;
/// How long after a reset the old count is expected back.
const RESTORE_WINDOW_MS: u64 = 90 * DAY_MS;
/// A step up to this size, plus [`PAGES_PER_DAY`] for each day since the last reading, counts as printed pages.
const MIN_STEP: u64 = 1_000;
const PAGES_PER_DAY: u64 = 500;

/// Whether `value` is more than a tenth below `old`.
fn is_well_below(value: u64, old: u64) -> bool {
    value < old - old / 10
}

/// If a reading is back at about the count from before a reset, continues the meters there without counting the step
/// as usage. Pages clearly beyond the old count plus the new board's own were printed since, and do count.
pub(super) fn skip_restored(device_meters: &mut [Meter], previous: &Tally, reading: &Reading, at_ms: u64) {
    let Some(old) = stand_of(previous, OLD_TOTAL) else { return };
    let Some(total) = reading.counters.total else { return };
    let Some(meter) = device_meters.iter().find(|meter| meter.field == "total").map(meters::confirmed_state)
    else {
        return;
    };

    let since_reset = meter.value.saturating_sub(meter.start);
    let step = total.saturating_sub(meter.value);
    let usual_step = MIN_STEP + at_ms.saturating_sub(meter.at_ms) / DAY_MS * PAGES_PER_DAY;
    let beyond_old = total.saturating_sub(old.value.saturating_add(since_reset));
    let is_near_old = !is_well_below(total, old.value) && beyond_old <= usual_step.max(old.value / 10);
    if !is_near_old || step <= usual_step.max(since_reset) {
        return;
    }

    // The technician may have rounded the count.
    let has_printed = beyond_old > (old.value / 100).clamp(100, MIN_STEP);
    for (counter, (field, value)) in (OLD_TOTAL..).zip(meters::fields(&reading.counters)) {
        let Some(meter) = device_meters.iter_mut().find(|meter| meter.field == field) else { continue };
        let Some(value) = value else { continue };

        let confirmed = meters::confirmed_state(meter).clone();
        let since_reset = confirmed.value.saturating_sub(confirmed.start);
        let start = match stand_of(previous, counter) {
            Some(old) if has_printed => old.value.saturating_add(since_reset).min(value),
            _ => value,
        };

        let used_before = meters::usage(meter);
        *meter = Meter {
            used_before,
            epoch: confirmed.epoch.saturating_add(1),
            start,
            value: start,
            wraps: 0,
            wrap_shortfall: 0,
            since_ms: confirmed.at_ms,
            ..confirmed
        };
    }
}

/// Adds to a new tally the values from before a recent reset.
pub(super) fn remember_old_count(tally: &mut Tally, previous: &Tally, device_meters: &[Meter]) {
    let Some(total) = stand_of(tally, TOTAL) else { return };
    let Some(last_total) = stand_of(previous, TOTAL) else { return };

    // The old values are those that `previous` remembers or, right after a reset, its own.
    let is_reset = total.epoch > last_total.epoch
        && is_well_below(total.value, last_total.value)
        && total.unit == last_total.unit;
    let first_counter = match stand_of(previous, OLD_TOTAL) {
        Some(old) if is_well_below(total.value, old.value) => OLD_TOTAL,
        _ if is_reset => TOTAL,
        _ => return,
    };

    let is_recent = device_meters.iter().any(|meter| {
        meter.field == "total" && tally.at_ms.saturating_sub(meter.since_ms) <= RESTORE_WINDOW_MS
    });
    if !is_recent {
        return;
    }

    let old_stand = |position: u32| {
        let value = stand_of(previous, first_counter + position)?.value;
        Some(Stand { counter: OLD_TOTAL + position, value, ..Stand::default() })
    };
    tally.stands.extend((0..).take(COUNTER_COUNT).filter_map(old_stand));
}
