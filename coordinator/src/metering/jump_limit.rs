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
/// The time that a device needs to show its rate, weekend included.
pub(crate) const WEEK_MS: u64 = 7 * 24 * 60 * 60 * 1_000;

/// The most pages that a device with an unknown rate can have printed in `elapsed_ms`.
pub(crate) fn max_pages(elapsed_ms: u64) -> u64 {
    BASE_ALLOWANCE.saturating_add((elapsed_ms / 60_000).saturating_mul(MAX_PAGES_PER_MINUTE))
}

/// The same for a sheet-fed press. Most used main boards raise the counter by more than this in the hours of a repair.
pub(crate) fn max_sheet_press_pages(elapsed_ms: u64) -> u64 {
    BASE_ALLOWANCE.saturating_add((elapsed_ms / 60_000).saturating_mul(SHEET_PRESS_PAGES_PER_MINUTE))
}

/// The largest ordinary increase of a meter in `elapsed_ms`: one large job, plus a busy day's rate once its rate is
/// known.
pub(crate) fn usual_increase(meter: &Meter, elapsed_ms: u64) -> u64 {
    let known_minutes = meter.at_ms.saturating_sub(meter.since_ms) / 60_000;
    if known_minutes < DAY_MINUTES {
        return USUAL_JOB;
    }

    let counted = unwrapped_value(meter).saturating_sub(meter.start);
    let busy = counted.saturating_mul(BUSY_RATE_FACTOR).saturating_mul(elapsed_ms / 60_000) / known_minutes;
    USUAL_JOB.saturating_add(busy)
}

/// The most that a meter can have counted in `elapsed_ms`, in its own unit, assuming 12-inch pages. After a day of
/// history the device's own rate also limits it: a device that gets another board was off until the repair, and did
/// not print like a press.
pub(crate) fn max_increase(meter: &Meter, elapsed_ms: u64) -> u64 {
    let units_per_page = match meter.unit.as_str() {
        // No more hours than have elapsed. Both the count and the times are rounded.
        "hours" => return elapsed_ms / 3_600_000 + 2,
        "labels" => 10,
        "lines" => 100,
        "characters" => 10_000,
        "dot-rows" => 15_000,
        "inches/10000" => 120_000,
        "micrometers" => 304_800,
        _ => 1,
    };

    let press_limit = max_pages(elapsed_ms).saturating_mul(units_per_page);
    let known_minutes = meter.at_ms.saturating_sub(meter.since_ms) / 60_000;
    if known_minutes < DAY_MINUTES {
        return press_limit;
    }

    let minutes = elapsed_ms / 60_000;
    let counted = unwrapped_value(meter).saturating_sub(meter.start);
    let at_own_rate = counted.saturating_mul(MAX_RATE_FACTOR).saturating_mul(minutes) / known_minutes;
    let at_daily_allowance =
        DAILY_ALLOWANCE.saturating_mul(units_per_page).saturating_mul(minutes) / DAY_MINUTES;
    // The rate of a jump that awaits proof is allowed too, so that a press that prints once a week jumps only once.
    let at_jump_rate = meter.unsure.saturating_mul(minutes) / (meter.unsure_ms / 60_000).max(1);

    let at_highest_rate = at_own_rate.max(at_daily_allowance).max(at_jump_rate);
    press_limit.min(BASE_ALLOWANCE.saturating_mul(units_per_page).saturating_add(at_highest_rate))
}

#[cfg(test)]
mod tests {
    use quire_proto::reading::{Counters, Reading};

    use crate::metering::meters::{advance, usage};

    #[test]
    fn counter_jump_from_a_board_swap_is_not_billed_if_a_later_reading_lacks_the_total() {
        let before = (1..=20).map(|day| (24 * day, Some(500_000 + 300 * day), 100_000 + 100 * day));
        // After the repair it is off for a week, and its first reading while booting has no total.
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
