//! Sweep progress for display: what is due, how much of it is done, and an estimate of the remaining time.

use ipnet::IpNet;
use quire_proto::id::{Millis, UnitId};
use quire_proto::store::{SweepMark, UnitRow};

use crate::planner;
use crate::planner::ip_set;
use crate::planner::ip_set::IpSet;
use crate::schedule::calendar::{Schedule, SweepState};
use crate::settings::{DiscoverySettings, Segment};

/// The combined progress of sweeps that are due or running.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SweepProgress {
    /// Units to sweep.
    pub units: u64,
    /// Addresses of these.
    pub addresses: u64,
    /// Of these, done.
    pub done: u64,
    /// Seconds until the rest is done, at the pace of the units that are being swept; `None` where none tells.
    pub seconds_left: Option<u64>,
}

/// True when a unit is being swept or should be.
pub fn is_due(row: &UnitRow, schedule: &Schedule, now: Millis) -> bool {
    SweepState::of(row).next_due(schedule) <= now
}

/// The combined progress of these units' sweeps, all of which are due.
pub fn summarize<'a>(
    due: impl IntoIterator<Item = &'a UnitRow>,
    discovery: &DiscoverySettings,
) -> SweepProgress {
    let mut progress = SweepProgress::default();
    // Few settings have any, and there may be very many units and segments.
    let ranges: Vec<&Segment> = discovery.segments.iter().filter(|part| part.range.is_some()).collect();
    // Addresses a second, in thousandths, of all that are under way.
    let mut pace = 0;
    for row in due {
        let sweep = under_way(row).cloned().unwrap_or_default();
        let total = if sweep.total > 0 { u64::from(sweep.total) } else { addresses(row, &ranges) };
        progress.units += 1;
        progress.addresses += total;
        progress.done += u64::from(sweep.done).min(total);
        pace += speed(row, &sweep);
    }
    let left = progress.addresses - progress.done;
    progress.seconds_left = (pace > 0).then(|| (left * 1_000).div_ceil(pace));
    progress
}

/// Seconds until the sweep of one unit is done, as its last mark promised; `None` where more have passed, too.
pub fn seconds_left(row: &UnitRow, now: Millis) -> Option<u64> {
    let sweep = under_way(row)?;
    let pace = speed(row, sweep);
    let left = u64::from(sweep.total.saturating_sub(sweep.done)) * 1_000;
    let since = now.0.saturating_sub(row.marked_at_ms) / 1_000;
    if pace > 0 { left.div_ceil(pace).checked_sub(since) } else { None }
}

/// True when a unit was swept since somebody asked for that.
pub fn is_done(row: &UnitRow) -> bool {
    since_asked(row).is_some_and(|sweep| sweep.finished)
}

fn under_way(row: &UnitRow) -> Option<&SweepMark> {
    since_asked(row).filter(|sweep| !sweep.finished)
}

/// The latest sweep, unless somebody asked for one since it began.
fn since_asked(row: &UnitRow) -> Option<&SweepMark> {
    row.sweep.as_ref().filter(|sweep| sweep.started_at_ms >= row.asked_at_ms)
}

/// Addresses in 1,000 seconds.
fn speed(row: &UnitRow, sweep: &SweepMark) -> u64 {
    let took_ms = row.marked_at_ms.saturating_sub(sweep.started_at_ms);
    (u64::from(sweep.done) * 1_000_000).checked_div(took_ms).unwrap_or(0)
}

fn addresses(row: &UnitRow, ranges: &[&Segment]) -> u64 {
    let is_of_range =
        |zone: &str, unit: &IpNet| ranges.iter().any(|part| part.is_range_containing(zone, unit));
    let unit = row.unit.parse().ok().and_then(|unit: UnitId| Some((unit.prefix()?, unit)));
    match unit {
        // How many are known of a prefix that nobody can sweep, its owner says with the first mark.
        Some((prefix, _)) if planner::is_neighbours_only(prefix) => 0,
        Some((prefix, unit)) if is_of_range(unit.zone(), &prefix) => IpSet::of(&[prefix]).count(),
        Some((prefix, _)) => ip_set::unit_host_count(prefix, &row.segment),
        None => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::scheduler::{OwnedUnit, Scheduler, TaskLimits};
    use crate::settings::Settings;

    const NOW: Millis = Millis(10_000_000);

    fn unit(n: u8, sweep: Option<(u64, u32, bool)>) -> UnitRow {
        let sweep = sweep.map(|(started_at_ms, done, finished)| SweepMark {
            started_at_ms,
            done,
            finished,
            total: 254,
            ..SweepMark::default()
        });
        let swept_at_ms = if sweep.as_ref().is_some_and(|sweep| sweep.finished) { 9_000_000 } else { 0 };
        UnitRow {
            unit: format!("any:10.0.{n}.0/24"),
            sweep,
            marked_at_ms: NOW.0 - 1_000,
            swept_at_ms,
            ..UnitRow::default()
        }
    }

    #[test]
    fn what_is_due_is_what_the_roster_does() {
        let daily = Schedule::parse("daily 02:00").unwrap();
        let never = unit(1, None);
        let begun = unit(2, Some((9_000_000, 64, false)));
        let swept = unit(3, Some((8_900_000, 254, true)));
        let asked = UnitRow { asked_at_ms: 9_500_000, ..swept.clone() };
        let anew = UnitRow { asked_at_ms: 9_500_000, swept_at_ms: 8_000_000, ..begun.clone() };
        let moved = UnitRow { sweep: None, ..swept.clone() };
        let tomorrow = daily.next_slot(Millis(8_900_000));
        let does = |row: &UnitRow, now| {
            let mut roster = Scheduler::new(daily.clone(), 3_600_000, TaskLimits { sweeps: 1, reads: 1 });
            roster.set_units(&[OwnedUnit::of(&row.unit.parse().unwrap(), row)]);
            roster.poll(now).is_some()
        };
        for (row, due) in
            [(never, true), (begun, true), (swept, false), (asked, true), (anew, true), (moved, false)]
        {
            assert_eq!([is_due(&row, &daily, NOW), does(&row, NOW)], [due; 2], "{row:?}");
            assert_eq!([is_due(&row, &daily, tomorrow), does(&row, tomorrow)], [true; 2], "{row:?}");
        }
    }

    #[test]
    fn the_time_left_goes_by_the_pace_of_those_under_way() {
        let range = Settings::parse("[discovery]\nsegments = [\"10.0.9.0-90\"]").unwrap().discovery;
        let of = |due: &[&UnitRow]| summarize(due.iter().copied(), &range);
        // 127 addresses in 99 seconds.
        let half = unit(2, Some((NOW.0 - 100_000, 127, false)));
        let progress = of(&[&half, &unit(1, None)]);
        assert_eq!((progress.units, progress.addresses, progress.done), (2, 508, 127));
        assert_eq!(progress.seconds_left, Some(298));
        assert_eq!(seconds_left(&half, NOW), Some(99));
        assert_eq!(seconds_left(&half, Millis(NOW.0 + 101_000)), None, "nothing was heard since");
        assert_eq!(of(&[&unit(1, None)]).seconds_left, None, "nothing tells");
        // A sweep that was begun before the request says nothing of the one that was asked for.
        let asked = UnitRow { asked_at_ms: NOW.0, ..half };
        assert_eq!((of(&[&asked]).done, seconds_left(&asked, NOW)), (0, None));
        assert_eq!(of(&[]), SweepProgress::default());
        let inner = UnitRow { segment: "10.0.0.0/22".into(), ..unit(1, None) };
        let known_only = UnitRow { unit: "hq:fd00::/64".into(), ..UnitRow::default() };
        assert_eq!(of(&[&inner, &known_only, &known_only]).addresses, 256);
        let in_range = UnitRow { unit: "any:10.0.9.0/26".into(), ..UnitRow::default() };
        assert_eq!(of(&[&in_range]).addresses, 64, "all of them are hosts");
    }
}
