//! Detection of a count that a technician enters into a new main board after it was read near zero.
//!
//! After a reset, a tally keeps the old value of each counter in an entry without usage.

use quire_coordinator::metering::meters::{self, COUNTER_COUNT};
use quire_proto::reading::Reading;
use quire_proto::store::{Meter, Stand, Tally};

use crate::model::period::DAY_MS;

/// `Stand::counter` of the old total. The other counters follow it.
const FIRST_OLD: u32 = 50;
/// How long after a reset the old count is expected back.
const RESTORE_WINDOW_MS: u64 = 90 * DAY_MS;
/// A smaller step than this, plus [`PAGES_PER_DAY`], is taken for printed pages.
const MIN_STEP: u64 = 1_000;
const PAGES_PER_DAY: u64 = 500;

fn entry(tally: &Tally, counter: u32) -> Option<&Stand> {
    tally.stands.iter().find(|stand| stand.counter == counter)
}

/// If a reading is back at about the count from before a reset, lets the meters continue there without usage. Pages
/// clearly beyond the old count and the new board's own were printed since, and count.
pub(super) fn skip_restored(all: &mut [Meter], last: &Tally, reading: &Reading, at_ms: u64) {
    let (Some(old), Some(total)) = (entry(last, FIRST_OLD), reading.counters.total) else { return };
    let Some(meter) = all.iter().find(|meter| meter.field == "total").map(meters::confirmed_state) else {
        return;
    };
    let (since_reset, step) = (meter.value.saturating_sub(meter.start), total.saturating_sub(meter.value));
    let usual = MIN_STEP + at_ms.saturating_sub(meter.at_ms) / DAY_MS * PAGES_PER_DAY;
    let beyond = total.saturating_sub(old.value.saturating_add(since_reset));
    let is_near = total >= old.value - old.value / 10 && beyond <= usual.max(old.value / 10);
    if !is_near || step <= usual.max(since_reset) {
        return;
    }
    // The technician may have rounded the count.
    let has_printed = beyond > (old.value / 100).clamp(100, MIN_STEP);
    for (counter, (field, value)) in (FIRST_OLD..).zip(meters::fields(&reading.counters)) {
        let (Some(meter), Some(value)) = (all.iter_mut().find(|meter| meter.field == field), value) else {
            continue;
        };
        let known = meters::confirmed_state(meter).clone();
        let own = known.value.saturating_sub(known.start);
        let start = entry(last, counter)
            .filter(|_| has_printed)
            .map_or(value, |old| old.value.saturating_add(own).min(value));
        let (used_before, epoch) = (meters::usage(meter), known.epoch.saturating_add(1));
        *meter = Meter {
            used_before,
            epoch,
            start,
            value: start,
            wraps: 0,
            wrap_shortfall: 0,
            since_ms: known.at_ms,
            ..known
        };
    }
}

/// Gives a new tally the values from before a recent reset.
pub(super) fn remember_old_count(tally: &mut Tally, last: &Tally, all: &[Meter]) {
    let (Some(now), Some(before)) = (entry(tally, 0), entry(last, 0)) else { return };
    let is_reset =
        now.epoch > before.epoch && now.value < before.value - before.value / 10 && now.unit == before.unit;
    let first = match entry(last, FIRST_OLD) {
        Some(old) if now.value < old.value - old.value / 10 => FIRST_OLD,
        _ if is_reset => 0,
        _ => return,
    };
    if all.iter().any(|meter| {
        meter.field == "total" && tally.at_ms.saturating_sub(meter.since_ms) <= RESTORE_WINDOW_MS
    }) {
        let old = |n| {
            Some(Stand { counter: FIRST_OLD + n, value: entry(last, first + n)?.value, ..Stand::default() })
        };
        tally.stands.extend((0..).take(COUNTER_COUNT).filter_map(old));
    }
}
