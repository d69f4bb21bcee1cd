//! The time of a typed meter. A user names only its day, so the device's readings decide where it lies among them. No I/O.

use std::cmp::Ordering;

use jiff::civil::Date;
use jiff::tz::TimeZone;
use quire_proto::id::Millis;
use quire_proto::store::Tally;

use crate::billing::machine::placement::RecordedMove;
use crate::billing::typed_input::{DEFAULT_PAGES_PER_DAY, is_unusual};
use crate::model::period::{self, DAY_MS, Period};
use crate::model::{ActionError, tally};

/// How long before its day a restarted meter can correct a reading.
pub(super) const RESTART_LOOKBACK_MS: u64 = 35 * DAY_MS;

fn total_of(meter: &Tally) -> u64 {
    tally::stand_of(meter, tally::TOTAL).map_or(0, |total| total.value)
}

/// A typed meter's time if readings do not decide it: noon, which lies in the same period in nearly every time zone, or the present
/// time on the present day.
pub(super) fn default_time(day: Date, zone: &TimeZone, now: Millis) -> Result<u64, ActionError> {
    match day.cmp(&period::local(now, zone).date()) {
        Ordering::Less => Ok(period::midnight(day, zone).0 + DAY_MS / 2),
        Ordering::Equal => Ok(now.0),
        Ordering::Greater => Err(ActionError::invalid_field("date", format!("{day} is in the future"))),
    }
}

/// When on `day` a device showed `total`: the time nearest to `default_ms` that is after the readings up to that
/// total, and before the higher ones. It leaves room for a [`RecordedMove`].
pub(super) fn when_shown(read: &[Tally], day: Period, total: u64, default_ms: u64) -> u64 {
    let of_day = || read.iter().filter(|meter| meter.at_ms > day.from.0);
    let earliest = of_day().rfind(|meter| total_of(meter) <= total).map_or(0, |meter| meter.at_ms);
    let latest = of_day()
        .find(|meter| total_of(meter) > total)
        .map_or(u64::MAX, |meter| RecordedMove::before(meter.at_ms).departure_ms);

    default_ms.max(earliest).min(latest)
}

/// The time of a meter from which counters start over: just before the first reading of the new count, or else after all
/// readings. `read` ends with the meter's day.
pub(super) fn when_restarted(read: &[Tally], day: Period, total: u64, default_ms: u64) -> u64 {
    let steps = || read.windows(2).map(|pair| (&pair[0], &pair[1]));
    // The last reading with which the total rose from below the typed one to at least that.
    let reached_ms =
        steps().rfind(|(from, to)| total_of(from) < total && total <= total_of(to)).map(|(_, to)| to.at_ms);
    let is_near = |to: &Tally| to.at_ms > day.from.0 || Some(to.at_ms) == reached_ms;

    // The new count begins with an implausible rise, or with a fall.
    let jump = steps().rfind(|(from, to)| {
        let usual = (to.at_ms - from.at_ms) / DAY_MS * DEFAULT_PAGES_PER_DAY;
        is_near(to)
            && total_of(from) < total
            && is_unusual(total_of(to).saturating_sub(total_of(from)), usual)
    });
    let reset = steps().rfind(|(from, to)| {
        total_of(to) < total_of(from) && (is_near(to) || total_of(to) == total || Some(to.at_ms) < reached_ms)
    });

    // With both, the jump counts if it is the later one, or if the fall ended above the typed total.
    let after_reset = reset.map(|(_, to)| to);
    let after_jump = jump
        .map(|(_, to)| to)
        .filter(|jump| after_reset.is_none_or(|reset| reset.at_ms < jump.at_ms || total_of(reset) > total));
    // Without either, the reading that reached the total counts, but only if it is recent: a new board with a lower count
    // shows a total that the old one passed on an earlier day.
    let recent_ms =
        reached_ms.filter(|at_ms| *at_ms > day.from.0 || read.last().map(total_of) == Some(total));

    match after_jump.or(after_reset).map(|first| first.at_ms).or(recent_ms) {
        Some(first_ms) => first_ms.saturating_sub(1),
        None => read.last().map_or(0, |last| last.at_ms).max(default_ms),
    }
}
