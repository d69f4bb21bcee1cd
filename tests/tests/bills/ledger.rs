//! Ground truth for the billing test: what a printer really printed, and what a report may say about it.
//!
//! Pages are booked when they are read. A month's usage is therefore exactly the difference between what had
//! been printed at its last reading and at the last reading before it. Pages printed between a month's last
//! reading and the next month's first belong to the next month.
//!
//! The expected value is a range only where the rules say that it cannot be known (`docs/identity.md`,
//! Counters): around a counter reset, up to the reading that confirms it. The pages printed between the two
//! readings around the reset may be lost, and no others. Of the count that a used board brings along, only
//! the pages that cannot be told from printed ones may be billed.

use quire_proto::id::Millis;
use quire_proto::reading::Counters;

pub(crate) const HOUR: u64 = 3_600_000;
pub(crate) const DAY: u64 = 24 * HOUR;

pub(crate) const COUNTERS: [&str; 7] = ["total", "colour", "mono", "prints", "copies", "faxes", "scans"];
/// One value for each of [`COUNTERS`].
pub(crate) type PageCounts = [u64; COUNTERS.len()];

/// The value of each of [`COUNTERS`], where `counters` has one.
pub(crate) fn counter_values(counters: &Counters) -> [Option<u64>; COUNTERS.len()] {
    let Counters { total, color, mono, prints, copies, faxes, scans, .. } = counters;
    [*total, *color, *mono, *prints, *copies, *faxes, *scans]
}

/// A reading as a node took it.
#[derive(Clone, Debug, Default)]
pub(crate) struct LedgerReading {
    pub(crate) at_ms: u64,
    /// The index of the node that took it.
    pub(crate) node: usize,
    pub(crate) address: String,
    /// What the printer had really printed by then, since the run began.
    pub(crate) printed: PageCounts,
    /// The counters that the printer reported. A printer that is booting reports 0.
    pub(crate) reported: [Option<u64>; COUNTERS.len()],
    /// The total came from another source than usual. Counting goes on from the usual source once that is back.
    pub(crate) is_other_source: bool,
    /// The node has committed it to the cluster.
    pub(crate) committed: bool,
    /// The Web Admin has it.
    pub(crate) arrived: bool,
    /// It need not reach the Web Admin: the printer was hidden, or the cluster lost that day.
    pub(crate) excused: bool,
}

impl LedgerReading {
    fn has_value(&self, counter: usize) -> bool {
        self.reported[counter].is_some_and(|value| 0 < value)
    }

    /// Whether a counter's value can be booked. A total of 0 defers the other counters until there is a total again.
    fn is_bookable(&self, counter: usize) -> bool {
        self.has_value(counter) && (counter == 0 || self.reported[0] != Some(0))
    }

    /// Whether [`Ledger::history`] can show both readings in one line.
    fn is_like(&self, next: &LedgerReading) -> bool {
        let kind = |reading: &LedgerReading| {
            let has_values = reading.reported.map(|value| value.is_some_and(|value| 0 < value));
            (reading.node, reading.is_other_source, reading.arrived, reading.excused, has_values)
        };
        kind(self) == kind(next) && self.address == next.address
    }
}

/// The counters were reset, or the board with the counters was replaced.
#[derive(Clone, Copy, Debug)]
struct CounterReset {
    at_ms: u64,
    /// The counts that a used board brought along, as far as they cannot be distinguished from printed pages.
    brought: PageCounts,
}

/// Everything that happened to one printer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ledger {
    pub(crate) readings: Vec<LedgerReading>,
    /// The indexes in `readings` of those that the Web Admin has, in the order of their arrival.
    arrival_order: Vec<usize>,
    resets: Vec<CounterReset>,
    /// Time and description of each event, for failure messages.
    events: Vec<(u64, String)>,
}

/// A reading that reached the Web Admin and has a value for the counter.
struct DeliveredReading<'l> {
    at_ms: u64,
    printed: u64,
    reading: &'l LedgerReading,
    /// A later reading arrived before this one.
    is_late: bool,
    /// The pages printed up to this reading may be booked with the next one instead.
    is_deferred: bool,
}

/// The readings around a counter reset.
struct ResetGap {
    /// The time of the last reading before the reset.
    from_ms: u64,
    /// The time of the first reading after it.
    to_ms: u64,
    /// The time of the reading that confirms the reset.
    confirmed_ms: u64,
    /// What had been printed by that reading.
    printed_when_confirmed: u64,
    brought: u64,
}

impl Ledger {
    pub(crate) fn note_event(&mut self, at_ms: u64, what: impl Into<String>) {
        self.events.push((at_ms, what.into()));
    }

    /// Records a counter reset. `brought` is the count that looks like printed pages although this printer
    /// did not print them.
    pub(crate) fn note_reset(&mut self, at_ms: u64, what: String, brought: PageCounts) {
        self.resets.push(CounterReset { at_ms, brought });
        self.note_event(at_ms, what);
    }

    /// Notes that the Web Admin has the reading at `index`. Returns false if it had it already.
    pub(crate) fn note_arrival(&mut self, index: usize) -> bool {
        let is_new = !std::mem::replace(&mut self.readings[index].arrived, true);
        if is_new {
            self.arrival_order.push(index);
        }
        is_new
    }

    /// Notes that the readings of this time need not reach the Web Admin.
    pub(crate) fn excuse(&mut self, from_ms: u64, to_ms: u64) {
        for reading in self.readings.iter_mut().filter(|reading| (from_ms..=to_ms).contains(&reading.at_ms)) {
            reading.excused = true;
        }
    }

    /// Notes that the connected nodes have committed their readings. Those of a hidden printer are excused.
    pub(crate) fn note_commit(&mut self, is_connected: impl Fn(usize) -> bool, is_hidden: bool) {
        for reading in
            self.readings.iter_mut().filter(|reading| !reading.committed && is_connected(reading.node))
        {
            reading.committed = true;
            reading.excused |= is_hidden;
        }
    }

    /// Excuses the readings that wait in the outbox, because the printer was hidden when they were to be sent.
    pub(crate) fn excuse_unsent(&mut self) {
        for reading in self.readings.iter_mut().filter(|reading| reading.committed && !reading.arrived) {
            reading.excused = true;
        }
    }

    /// The first reading that should have reached the Web Admin and has not.
    pub(crate) fn first_missing(&self) -> Option<&LedgerReading> {
        self.readings.iter().find(|reading| !reading.arrived && !reading.excused)
    }

    /// The readings that the Web Admin has with a value for this counter, in time order.
    fn delivered(&self, counter: usize) -> Vec<DeliveredReading<'_>> {
        let mut latest_ms = 0;
        let mut delivered = Vec::<DeliveredReading<'_>>::new();
        for reading in self.arrival_order.iter().map(|index| &self.readings[*index]) {
            let at_ms = reading.at_ms;
            let is_late = at_ms < latest_ms;
            latest_ms = latest_ms.max(at_ms);

            let position = delivered.partition_point(|other| other.at_ms <= at_ms);
            // A late reading is never booked beyond the next one in time. If that one is deferred, so is this.
            let is_held_by_next = is_late && delivered.get(position).is_some_and(|next| next.is_deferred);
            let is_deferred =
                is_held_by_next || !reading.is_bookable(counter) || (counter == 0 && reading.is_other_source);

            let printed = reading.printed[counter];
            delivered.insert(position, DeliveredReading { at_ms, printed, reading, is_late, is_deferred });
        }

        delivered.retain(|delivered| delivered.reading.has_value(counter));
        delivered
    }

    /// The minimum and maximum that a report may show for a counter, for each period between these times.
    pub(crate) fn expected_range(&self, counter: usize, ends: &[u64]) -> Vec<(u64, u64)> {
        let delivered = self.delivered(counter);
        let Some(first_ms) = delivered.iter().find(|reading| !reading.is_late).map(|reading| reading.at_ms)
        else {
            return vec![(0, 0); ends.len().saturating_sub(1)];
        };
        let gaps: Vec<ResetGap> =
            self.resets.iter().filter_map(|reset| reset_gap(&delivered, reset, counter)).collect();

        // Whether the pages between two consecutive readings may be missing from the bills.
        let may_be_lost = |earlier: &DeliveredReading<'_>, later: &DeliveredReading<'_>| {
            let is_within = |gap: &ResetGap| gap.from_ms <= earlier.at_ms && later.at_ms <= gap.to_ms;
            // A device is billed only from the first reading that arrived.
            later.at_ms <= first_ms || gaps.iter().any(is_within)
        };

        let range_of_period = |period: &[u64]| {
            let from_ms = period[0];
            let to_ms = period[1];
            let (min_before, max_before) = booked_by(&delivered, &gaps, from_ms);
            let (min_after, max_after) = booked_by(&delivered, &gaps, to_ms);

            let lost: u64 = delivered
                .windows(2)
                .filter(|pair| from_ms < pair[1].at_ms && pair[1].at_ms <= to_ms)
                .filter(|pair| may_be_lost(&pair[0], &pair[1]))
                .map(|pair| pair[1].printed - pair[0].printed)
                .sum();
            let gaps_in_period = gaps.iter().filter(|gap| from_ms < gap.confirmed_ms && gap.from_ms < to_ms);
            let brought: u64 = gaps_in_period.map(|gap| gap.brought).sum();

            (min_after.saturating_sub(max_before + lost), max_after.saturating_sub(min_before) + brought)
        };
        ends.windows(2).map(range_of_period).collect()
    }

    /// The printer's events and readings in time order, for a failure message. Returns the `max_lines` lines that are
    /// nearest to the period from `from_ms` to `to_ms`.
    pub(crate) fn history(&self, from_ms: u64, to_ms: u64, max_lines: usize) -> Vec<String> {
        let mut readings: Vec<&LedgerReading> = self.readings.iter().collect();
        readings.sort_by_key(|reading| reading.at_ms);

        // Similar readings share a line, unless an event or an end of the period lies between them.
        let event_times = self.events.iter().map(|(at_ms, _)| *at_ms);
        let breaks: Vec<u64> = [from_ms, to_ms].into_iter().chain(event_times).collect();
        let share_line = |earlier: &&LedgerReading, later: &&LedgerReading| {
            earlier.is_like(later)
                && !breaks.iter().any(|at_ms| earlier.at_ms <= *at_ms && *at_ms < later.at_ms)
        };
        let mut lines = self.events.clone();
        lines.extend(readings.chunk_by(share_line).map(|run| (run[0].at_ms, describe_run(run))));
        lines.sort_by_key(|(at_ms, _)| *at_ms);

        let distance = |at_ms: u64| from_ms.saturating_sub(at_ms).max(at_ms.saturating_sub(to_ms));
        let mut nearest: Vec<(u64, usize)> =
            lines.iter().enumerate().map(|(n, (at_ms, _))| (distance(*at_ms), n)).collect();
        nearest.sort_unstable();
        nearest.truncate(max_lines);

        let mut shown: Vec<usize> = nearest.into_iter().map(|(_, n)| n).collect();
        shown.sort_unstable();
        shown.into_iter().map(|n| format!("{} {}", format_minute(lines[n].0), lines[n].1)).collect()
    }
}

/// The minimum and maximum of the pages that had been booked by `end_ms`. `delivered` must not be empty.
fn booked_by(delivered: &[DeliveredReading<'_>], gaps: &[ResetGap], end_ms: u64) -> (u64, u64) {
    let known = &delivered[..delivered.partition_point(|reading| reading.at_ms <= end_ms).max(1)];
    let last_booked = known.iter().rev().find(|reading| !reading.is_deferred).unwrap_or(&delivered[0]);

    let open_gaps = gaps.iter().filter(|gap| gap.from_ms <= end_ms && end_ms < gap.confirmed_ms);
    let max = open_gaps.map(|gap| gap.printed_when_confirmed).fold(known[known.len() - 1].printed, u64::max);
    (last_booked.printed, max)
}

/// The readings around a reset. `None` if the printer had not been read before it.
fn reset_gap(delivered: &[DeliveredReading<'_>], reset: &CounterReset, counter: usize) -> Option<ResetGap> {
    let bookable: Vec<&DeliveredReading<'_>> =
        delivered.iter().filter(|other| !other.is_late && other.reading.is_bookable(counter)).collect();
    let next = bookable.partition_point(|other| other.at_ms <= reset.at_ms);
    let before = bookable[..next].last()?;
    let confirming = bookable.get(next + 1).copied().or(delivered.last())?;

    Some(ResetGap {
        from_ms: before.at_ms,
        to_ms: bookable.get(next).map_or(u64::MAX, |after| after.at_ms),
        confirmed_ms: confirming.at_ms,
        printed_when_confirmed: confirming.printed,
        brought: reset.brought[counter],
    })
}

/// Formats a time without its seconds.
pub(crate) fn format_minute(at_ms: u64) -> String {
    Millis(at_ms).rfc3339().chars().take("2024-01-01T00:00".len()).collect()
}

/// Describes consecutive similar readings in one line.
fn describe_run(run: &[&LedgerReading]) -> String {
    let first = run[0];
    let last = run[run.len() - 1];
    let range = |value_of: &dyn Fn(&LedgerReading) -> Option<u64>| {
        let number = |reading| value_of(reading).map_or_else(|| "-".to_owned(), |value| value.to_string());
        if run.len() == 1 { number(first) } else { format!("{}..{}", number(first), number(last)) }
    };

    let total = range(&|reading| reading.reported[0]);
    let colour = range(&|reading| reading.reported[1]);
    let printed = range(&|reading| Some(reading.printed[0]));
    let in_colour = range(&|reading| Some(reading.printed[1]));

    let until = if run.len() == 1 { String::new() } else { format!(" until {}", format_minute(last.at_ms)) };
    let source_note = if first.is_other_source { ", from another source" } else { "" };
    let arrival_note = if first.arrived { "" } else { ", not at the Web Admin" };
    format!(
        "{} x n{} at {}{until}: reports {total} / {colour}, printed {printed} / {in_colour}{source_note}{arrival_note}",
        run.len(),
        first.node + 1,
        first.address
    )
}

#[test]
fn billing_oracle_expects_exact_page_counts_except_around_a_counter_reset() {
    let mut ledger = Ledger::default();
    for (n, (at_ms, printed)) in [(10, 100), (20, 130), (30, 150), (40, 190)].into_iter().enumerate() {
        let reported = counter_values(&Counters { total: Some(7_000 + printed), ..Counters::default() });
        let printed = [printed, 0, 0, 0, 0, 0, 0];
        ledger.readings.push(LedgerReading { at_ms, printed, reported, ..LedgerReading::default() });
        assert!(ledger.note_arrival(n) && !ledger.note_arrival(n));
    }

    let ends = [0, 25, 35, 50];
    assert_eq!(ledger.expected_range(0, &ends), [(30, 30), (20, 20), (40, 40)]);
    assert_eq!(ledger.expected_range(1, &ends), [(0, 0); 3], "it reports no colour");

    ledger.note_reset(33, "a used board".to_owned(), [5, 0, 0, 0, 0, 0, 0]);
    assert_eq!(ledger.expected_range(0, &ends), [(30, 30), (20, 65), (0, 45)]);
}
