//! Upper bounds on a counter's increase between two readings, from the speed of presses and from the
//! device's own past rate.

use quire_proto::store::Meter;

use crate::metering::meters::unwrapped_value;

/// The fastest presses make a thousand impressions a minute.
const MAX_PAGES_PER_MINUTE: u64 = 1_000;
/// The speed of a sheet-fed press.
const SHEET_PRESS_PAGES_PER_MINUTE: u64 = 150;
/// Pages that any device may have printed between two readings, however close together.
const BASE_ALLOWANCE: u64 = 10_000;
/// Pages a day that any device may print for weeks, whatever its past rate. Few office copiers reach this.
const DAILY_ALLOWANCE: u64 = 5_000;
/// The multiple of its own average rate that a device may sustain for weeks.
const MAX_RATE_FACTOR: u64 = 20;
/// Pages of a large job, which any device may print between two readings.
const USUAL_JOB: u64 = 1_000;
/// The multiple of its own average rate that a device reaches on a busy day.
const BUSY_RATE_FACTOR: u64 = 3;
const DAY_MINUTES: u64 = 24 * 60;
/// The time in which a device shows its rate, weekend included.
pub(crate) const WEEK_MS: u64 = 7 * 24 * 60 * 60 * 1_000;

/// The pages that an unknown device can have printed in `elapsed_ms`.
pub(crate) fn max_pages(elapsed_ms: u64) -> u64 {
    BASE_ALLOWANCE.saturating_add((elapsed_ms / 60_000).saturating_mul(MAX_PAGES_PER_MINUTE))
}

/// The same for a sheet-fed press. Most used boards add more than this within the hours of a repair.
pub(crate) fn max_sheet_press_pages(elapsed_ms: u64) -> u64 {
    BASE_ALLOWANCE.saturating_add((elapsed_ms / 60_000).saturating_mul(SHEET_PRESS_PAGES_PER_MINUTE))
}

/// What a meter counts in `elapsed_ms` without anything unusual: a large job, and a busy day's rate once that is known.
pub(crate) fn usual_increase(meter: &Meter, elapsed_ms: u64) -> u64 {
    let known_minutes = meter.at_ms.saturating_sub(meter.since_ms) / 60_000;
    if known_minutes < DAY_MINUTES {
        return USUAL_JOB;
    }

    let counted = unwrapped_value(meter).saturating_sub(meter.start);
    let busy = counted.saturating_mul(BUSY_RATE_FACTOR).saturating_mul(elapsed_ms / 60_000) / known_minutes;
    USUAL_JOB.saturating_add(busy)
}

/// How much a meter can have counted in `elapsed_ms`, in its own unit, assuming 12-inch pages. After a day of
/// history the device's own rate applies: a device that gets another board was off until then, and did not
/// print like a press.
pub(crate) fn max_increase(meter: &Meter, elapsed_ms: u64) -> u64 {
    let on_a_page = match meter.unit.as_str() {
        // No more than passed. Both the count and the times are rounded.
        "hours" => return elapsed_ms / 3_600_000 + 2,
        "labels" => 10,
        "lines" => 100,
        "characters" => 10_000,
        "dot-rows" => 15_000,
        "inches/10000" => 120_000,
        "micrometers" => 304_800,
        _ => 1,
    };
    let fastest = max_pages(elapsed_ms).saturating_mul(on_a_page);
    let (minutes, known) = (elapsed_ms / 60_000, meter.at_ms.saturating_sub(meter.since_ms) / 60_000);
    if known < DAY_MINUTES {
        return fastest;
    }
    let counted = unwrapped_value(meter).saturating_sub(meter.start);
    let own = counted.saturating_mul(MAX_RATE_FACTOR).saturating_mul(minutes) / known;
    let any = DAILY_ALLOWANCE.saturating_mul(on_a_page).saturating_mul(minutes) / DAY_MINUTES;
    // A press that prints once a week jumps once.
    let as_then = meter.unsure.saturating_mul(minutes) / (meter.unsure_ms / 60_000).max(1);
    fastest.min(BASE_ALLOWANCE.saturating_mul(on_a_page).saturating_add(own.max(any).max(as_then)))
}

#[cfg(test)]
mod tests {
    use quire_proto::reading::{Counters, Reading};

    use crate::metering::meters::{advance, usage};

    #[test]
    fn a_used_board_has_no_pace_while_its_total_is_not_told() {
        let before = (1..=20).map(|day| (24 * day, Some(500_000 + 300 * day), 100_000 + 100 * day));
        // It is off for a week after the repair, and answers by halves when it starts.
        let since = [
            (504, Some(560_000), 120_000),
            (505, Some(560_010), 120_003),
            (700, None, 120_004),
            (701, Some(560_020), 120_005),
        ];
        let mut meters = Vec::new();
        for (hour, total, color) in before.chain(since) {
            let counters = Counters { total, color: Some(color), ..Counters::default() };
            advance(&mut meters, &Reading { counters, ..Reading::default() }, hour * 3_600_000);
        }
        assert_eq!(usage(&meters[0]), 19 * 300 + 20);
    }
}
