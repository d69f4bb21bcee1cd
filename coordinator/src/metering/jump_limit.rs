//! How much a device can have counted between two readings: by what presses can do, and by what it did before.

use quire_proto::store::Meter;

use crate::metering::meters::unwrapped_value;

/// The fastest presses make a thousand impressions a minute.
const MAX_PAGES_PER_MINUTE: u64 = 1_000;
/// Those for sheets make so many.
const SHEET_PRESS_PAGES_PER_MINUTE: u64 = 150;
/// What any device may have made between two readings, however close.
const BASE_ALLOWANCE: u64 = 10_000;
/// What any device may make a day, for weeks, whatever it did before: few office copiers get there.
const DAILY_ALLOWANCE: u64 = 5_000;
/// How many times its own average a device may make, for weeks.
const MAX_RATE_FACTOR: u64 = 20;
const DAY_MINUTES: u64 = 24 * 60;
/// Milliseconds in which a device shows its pace, weekend included.
pub(crate) const WEEK_MS: u64 = 7 * 24 * 60 * 60 * 1_000;

/// The pages that a device of which nothing is known can have printed in so many milliseconds.
pub(crate) fn max_pages(elapsed_ms: u64) -> u64 {
    BASE_ALLOWANCE.saturating_add((elapsed_ms / 60_000).saturating_mul(MAX_PAGES_PER_MINUTE))
}

/// The same where it prints on sheets. Most used boards bring more along, within the hours of a repair.
pub(crate) fn max_sheet_press_pages(elapsed_ms: u64) -> u64 {
    BASE_ALLOWANCE.saturating_add((elapsed_ms / 60_000).saturating_mul(SHEET_PRESS_PAGES_PER_MINUTE))
}

/// What a meter can have counted in so many milliseconds, by its unit: so many are on a page of 12 inches. Who is known for a
/// day keeps to a pace of its own: a device that gets another board was off until then, and did not print like a press.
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
