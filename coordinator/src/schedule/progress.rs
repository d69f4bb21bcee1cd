//! Sweep progress for display: what is due, how much of it is done, and an estimate of the remaining time.
//!
//! A unit waits between its two passes, so its own pace says nothing. Its owner therefore reports how much sending
//! time the unit takes, and the sweep lasts as long as the node with the most work left needs. For sweeps in one pass,
//! the estimate uses the pace of the running units.

use std::collections::BTreeMap;

use quire_proto::id::{Millis, UnitId};
use quire_proto::store::{SweepMark, UnitRow};

use crate::calendar::Schedule;
use crate::network::ip_set::{self, IpSet};
use crate::network::search_progress::RangeProgress;
use crate::network::{self, block};
use crate::schedule::sweep_state::SweepState;
use crate::settings::{DiscoverySettings, Segment};
use crate::store::{rows, search_log};

/// Waiting time after the last packets were queued: for sleeping printers, and for the last answers.
const FINAL_WAIT_MS: u64 = 8_000;

/// Sums over the sweeps of some of one node's units.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SweepSums {
    pub(super) units: u64,
    addresses: u64,
    done: u64,
    /// The combined pace of the running sweeps.
    pace: u64,
    /// The sending time and the addresses of the units that have begun. The others are expected to be like them.
    measured_ms: u64,
    measured_addresses: u64,
    /// The sending time left in the units that have begun.
    begun_ms: u64,
    /// The addresses of the other units.
    waiting_addresses: u64,
}

impl SweepSums {
    pub(super) fn addresses(&self) -> u64 {
        self.addresses
    }

    /// `ranges` are the segments of the settings that are part of an address range.
    pub(super) fn of(row: &UnitRow, ranges: &[Segment]) -> SweepSums {
        let sweep = search_log::open_sweep(row).cloned().unwrap_or_default();
        let addresses = if sweep.total > 0 { u64::from(sweep.total) } else { address_count(row, ranges) };
        let done = u64::from(sweep.done).min(addresses);
        let sums = SweepSums {
            units: block::range_count(row),
            addresses,
            done,
            pace: pace(row, &sweep),
            ..SweepSums::default()
        };

        match sweep.passes {
            Some(passes) => SweepSums {
                measured_ms: passes.work_ms.into(),
                measured_addresses: addresses,
                begun_ms: work_left_ms(&sweep),
                ..sums
            },
            None => SweepSums { waiting_addresses: addresses - done, ..sums },
        }
    }

    pub(super) fn plus(self, other: &SweepSums) -> SweepSums {
        self.combine(other, u64::wrapping_add)
    }

    pub(super) fn minus(self, other: &SweepSums) -> SweepSums {
        self.combine(other, u64::wrapping_sub)
    }

    fn combine(self, other: &SweepSums, operation: fn(u64, u64) -> u64) -> SweepSums {
        SweepSums {
            units: operation(self.units, other.units),
            addresses: operation(self.addresses, other.addresses),
            done: operation(self.done, other.done),
            pace: operation(self.pace, other.pace),
            measured_ms: operation(self.measured_ms, other.measured_ms),
            measured_addresses: operation(self.measured_addresses, other.measured_addresses),
            begun_ms: operation(self.begun_ms, other.begun_ms),
            waiting_addresses: operation(self.waiting_addresses, other.waiting_addresses),
        }
    }
}

/// The combined progress of sweeps that are due or running.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SweepProgress {
    /// Units to sweep.
    pub units: u64,
    /// The addresses in these units. The totals of a cluster add those of the units that the same search has finished.
    pub addresses: u64,
    /// The addresses that are finished.
    pub done: u64,
    /// Seconds until the rest is done; `None` until a unit has reported.
    pub seconds_left: Option<u64>,
}

impl SweepProgress {
    /// Adds the addresses that the same search has finished in other units, so that its total stays the same.
    pub(super) fn with_finished(self, addresses: u64) -> SweepProgress {
        SweepProgress { addresses: self.addresses + addresses, done: self.done + addresses, ..self }
    }
}

/// Whether a unit is being swept or should be.
pub fn is_due(row: &UnitRow, schedule: &Schedule, now: Millis) -> bool {
    SweepState::of(row).next_due(schedule) <= now
}

/// The combined progress of these units' sweeps, all of which are due.
pub fn summarize<'a>(
    due: impl IntoIterator<Item = &'a UnitRow>,
    discovery: &DiscoverySettings,
) -> SweepProgress {
    let ranges = range_segments(discovery);
    let mut by_node: BTreeMap<u64, SweepSums> = BTreeMap::new();
    for row in due {
        let sums = by_node.entry(row.node).or_default();
        *sums = sums.plus(&SweepSums::of(row, &ranges));
    }
    of_nodes(&Vec::from_iter(by_node.into_values()))
}

/// When the search began that a unit's open or requested sweep belongs to. A scheduled one that has not begun is left out.
pub(super) fn search_began_at(row: &UnitRow, schedule: &Schedule) -> Option<Millis> {
    let requested_at = Millis(row.asked_at_ms.max(rows::planned_at_ms(row)));
    match search_log::current_sweep(row) {
        None => Some(requested_at),
        Some(sweep) if sweep.finished => None,
        Some(sweep) => {
            Some(schedule.last_slot(Millis(sweep.started_at_ms)).unwrap_or_default().max(requested_at))
        }
    }
}

/// Few segments are address ranges, and there may be very many units and segments, so callers collect these once.
pub(super) fn range_segments(discovery: &DiscoverySettings) -> Vec<Segment> {
    discovery.segments.iter().filter(|segment| segment.range.is_some()).cloned().collect()
}

/// The combined progress of nodes that sweep side by side.
pub(super) fn of_nodes(nodes: &[SweepSums]) -> SweepProgress {
    let all = nodes.iter().fold(SweepSums::default(), SweepSums::plus);
    let left_ms = |node: &SweepSums| {
        let waiting_ms =
            node.waiting_addresses.saturating_mul(all.measured_ms).checked_div(all.measured_addresses)?;
        Some(node.begun_ms + waiting_ms)
    };

    let seconds_left = match nodes.iter().filter_map(left_ms).max() {
        Some(longest_ms) => Some(seconds_by_work(longest_ms)),
        None => seconds_by_pace(all.addresses - all.done, all.pace),
    };
    SweepProgress { units: all.units, addresses: all.addresses, done: all.done, seconds_left }
}

/// The seconds until one unit's sweep is done, estimated from its last mark. `None` if that time has passed, and before the
/// second pass, which waits for other units.
pub fn seconds_left(row: &UnitRow, now: Millis) -> Option<u64> {
    let sweep = search_log::open_sweep(row)?;
    let seconds_at_mark = match sweep.passes {
        Some(passes) if passes.second_begun => seconds_by_work(work_left_ms(sweep)),
        Some(_) => return None,
        None => seconds_by_pace(u64::from(sweep.total.saturating_sub(sweep.done)), pace(row, sweep))?,
    };

    let seconds_since_mark = now.0.saturating_sub(row.marked_at_ms) / 1_000;
    seconds_at_mark.checked_sub(seconds_since_mark)
}

fn seconds_by_work(sending_ms: u64) -> u64 {
    (sending_ms + FINAL_WAIT_MS).div_ceil(1_000)
}

fn seconds_by_pace(addresses: u64, pace: u64) -> Option<u64> {
    (pace > 0).then(|| (addresses * 1_000).div_ceil(pace))
}

/// The sending time that the rest of a two-pass sweep takes.
fn work_left_ms(sweep: &SweepMark) -> u64 {
    let work_ms = u64::from(sweep.passes.unwrap_or_default().work_ms);
    let addresses_left = u64::from(sweep.total.saturating_sub(sweep.done));
    (work_ms * addresses_left).checked_div(sweep.total.into()).unwrap_or(0)
}

/// Whether a unit has been swept since the last request for a sweep.
pub fn is_done(row: &UnitRow) -> bool {
    search_log::current_sweep(row).is_some_and(|sweep| sweep.finished)
}

/// A sweep's pace, in addresses per 1,000 seconds.
fn pace(row: &UnitRow, sweep: &SweepMark) -> u64 {
    let took_ms = row.marked_at_ms.saturating_sub(sweep.started_at_ms);
    (u64::from(sweep.done) * 1_000_000).checked_div(took_ms).unwrap_or(0)
}

/// The number of addresses that a sweep of the unit will probe.
fn address_count(row: &UnitRow, ranges: &[Segment]) -> u64 {
    if let Some(block) = block::Block::of(row) {
        // The schedule gives a swept block only a survey.
        if is_done(row) && row.search.is_some() {
            return u64::from(block.rowless().len()) * RangeProgress::SAMPLED.probed_hosts().len() as u64;
        }
        return block.rowless().iter().map(|octet| u64::from(block.hosts(octet).1)).sum();
    }

    let Ok(unit) = row.unit.parse::<UnitId>() else { return 0 };
    let Some(prefix) = unit.prefix() else { return 0 };

    if network::is_neighbours_only(prefix) {
        // The prefix is too large to sweep. Its owner reports the number of known addresses with the first mark.
        0
    } else if ranges.iter().any(|range| range.is_range_containing(unit.zone(), &prefix)) {
        IpSet::of(&[prefix]).count()
    } else {
        ip_set::unit_host_count(prefix, &row.segment)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::scheduler::{OwnedUnit, Scheduler, TaskLimits};
    use crate::settings::Settings;

    const NOW: Millis = Millis(10_000_000);

    /// A unit whose sweep has this start time, number of finished addresses, and finished flag.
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
    fn sweep_progress_display_and_scheduler_agree_on_which_ranges_are_due() {
        let daily = Schedule::parse("daily 02:00").unwrap();
        let never = unit(1, None);
        let begun = unit(2, Some((9_000_000, 64, false)));
        let swept = unit(3, Some((8_900_000, 254, true)));
        let asked = UnitRow { asked_at_ms: 9_500_000, ..swept.clone() };
        let asked_while_running = UnitRow { asked_at_ms: 9_500_000, swept_at_ms: 8_000_000, ..begun.clone() };
        let moved = UnitRow { sweep: None, ..swept.clone() };
        let tomorrow = daily.next_slot(Millis(8_900_000));
        let scheduler_sweeps = |row: &UnitRow, now| {
            let mut scheduler = Scheduler::new(daily.clone(), 3_600_000, TaskLimits { sweeps: 1, reads: 1 });
            scheduler.set_units(&[OwnedUnit::of(&row.unit.parse().unwrap(), row)]);
            scheduler.poll(now).is_some()
        };

        for (row, due) in [
            (never, true),
            (begun, true),
            (swept, false),
            (asked, true),
            (asked_while_running, true),
            (moved, false),
        ] {
            assert_eq!([is_due(&row, &daily, NOW), scheduler_sweeps(&row, NOW)], [due; 2], "{row:?}");
            assert_eq!(
                [is_due(&row, &daily, tomorrow), scheduler_sweeps(&row, tomorrow)],
                [true; 2],
                "{row:?}"
            );
        }
    }

    #[test]
    fn time_left_of_a_two_pass_sweep_is_that_of_the_node_with_the_most_work() {
        let begun = |node, done, second_begun| {
            // It has waited for an hour, which says nothing of the time left.
            let mut row = UnitRow { node, ..unit(1, Some((NOW.0 - 3_600_000, done, false))) };
            let passes = quire_proto::store::PassMark { second_begun, work_ms: 20_000, ..Default::default() };
            row.sweep.as_mut().unwrap().passes = Some(passes);
            row
        };
        let waiting = UnitRow { node: 2, ..unit(2, None) };
        let discovery = Settings::default().discovery;
        let left = |due: &[UnitRow]| summarize(due, &discovery).seconds_left;

        assert_eq!(left(&[begun(1, 0, false), begun(2, 127, false)]), Some(20 + 8));
        assert_eq!(left(&[begun(1, 0, false), begun(2, 127, false), waiting]), Some(10 + 20 + 8));

        assert_eq!(seconds_left(&begun(1, 127, false), NOW), None);
        assert_eq!(seconds_left(&begun(1, 127, true), NOW), Some(10 + 8 - 1));
    }

    #[test]
    fn time_left_of_a_single_pass_sweep_follows_the_pace_of_running_sweeps() {
        let range = Settings::parse("[discovery]\nsegments = [\"10.0.9.0-90\"]").unwrap().discovery;
        let summary = |due: &[&UnitRow]| summarize(due.iter().copied(), &range);

        // 127 addresses in 99 seconds.
        let half = unit(2, Some((NOW.0 - 100_000, 127, false)));
        let progress = summary(&[&half, &unit(1, None)]);
        assert_eq!((progress.units, progress.addresses, progress.done), (2, 508, 127));
        assert_eq!(progress.seconds_left, Some(298));
        assert_eq!(seconds_left(&half, NOW), Some(99));

        assert_eq!(seconds_left(&half, Millis(NOW.0 + 101_000)), None, "nothing was heard since");
        assert_eq!(summary(&[&unit(1, None)]).seconds_left, None, "no sweep is running");

        // A sweep that began before the request says nothing about the requested one.
        let asked = UnitRow { asked_at_ms: NOW.0, ..half };
        assert_eq!((summary(&[&asked]).done, seconds_left(&asked, NOW)), (0, None));
        assert_eq!(summary(&[]), SweepProgress::default());

        let inner = UnitRow { segment: "10.0.0.0/22".into(), ..unit(1, None) };
        let known_only = UnitRow { unit: "hq:fd00::/64".into(), ..UnitRow::default() };
        assert_eq!(summary(&[&inner, &known_only, &known_only]).addresses, 256);
        let in_range = UnitRow { unit: "any:10.0.9.0/26".into(), ..UnitRow::default() };
        assert_eq!(summary(&[&in_range]).addresses, 64, "all of them are hosts");
    }
}
