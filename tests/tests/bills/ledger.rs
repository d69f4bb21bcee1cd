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

/// Of each of [`COUNTERS`], as far as they are told.
pub(crate) fn each(counters: &Counters) -> [Option<u64>; COUNTERS.len()] {
    let Counters { total, color, mono, prints, copies, faxes, scans, .. } = counters;
    [*total, *color, *mono, *prints, *copies, *faxes, *scans]
}

/// A reading as a node took it.
#[derive(Clone, Debug, Default)]
pub(crate) struct LedgerReading {
    pub(crate) at_ms: u64,
    /// Its place among the nodes.
    pub(crate) node: usize,
    pub(crate) address: String,
    /// By then, in all.
    pub(crate) printed: PageCounts,
    /// What it tells; 0 is what a printer tells that starts.
    pub(crate) told: [Option<u64>; COUNTERS.len()],
    /// Another source than usual tells the total: it counts on from the usual one's once that tells again.
    pub(crate) elsewhere: bool,
    /// Its node has handed it in.
    pub(crate) recorded: bool,
    /// The Web Admin has it.
    pub(crate) came: bool,
    /// It need not get there: the printer was hidden, or the cluster lost the day.
    pub(crate) excused: bool,
}

impl LedgerReading {
    fn tells(&self, counter: usize) -> bool {
        self.told[counter].is_some_and(|value| 0 < value)
    }

    /// A total of 0 leaves the others open until there is one again.
    fn settles(&self, counter: usize) -> bool {
        self.tells(counter) && (counter == 0 || self.told[0] != Some(0))
    }

    /// Whether a story can say both in one line.
    fn is_like(&self, next: &LedgerReading) -> bool {
        let kind = |one: &LedgerReading| {
            let tells = one.told.map(|value| value.is_some_and(|value| 0 < value));
            (one.node, one.elsewhere, one.came, one.excused, tells)
        };
        kind(self) == kind(next) && self.address == next.address
    }
}

/// A counter that started over.
#[derive(Clone, Copy, Debug)]
struct CounterReset {
    at_ms: u64,
    /// What a used board brought along, as far as nothing tells it from printed pages.
    brought: PageCounts,
}

/// All that is known of one printer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ledger {
    pub(crate) sightings: Vec<LedgerReading>,
    /// Those that the Web Admin has, as they came.
    came: Vec<usize>,
    breaks: Vec<CounterReset>,
    events: Vec<(u64, String)>,
}

/// A reading that reached the Web Admin and has a value for the counter.
struct DeliveredReading<'l> {
    at_ms: u64,
    printed: u64,
    sighting: &'l LedgerReading,
    /// Later ones were there before it.
    late: bool,
    /// What was printed by then may be booked with the next one.
    waits: bool,
}

/// The readings around a counter that started over.
struct ResetGap {
    from_ms: u64,
    to_ms: u64,
    /// Of the one that confirms it, with what was printed by then.
    settled: (u64, u64),
    brought: u64,
}

impl Ledger {
    pub(crate) fn event(&mut self, at_ms: u64, what: impl Into<String>) {
        self.events.push((at_ms, what.into()));
    }

    /// Records a counter reset. `brought` is the count that looks like printed pages although this printer
    /// did not print them.
    pub(crate) fn note_reset(&mut self, at_ms: u64, what: String, brought: PageCounts) {
        self.breaks.push(CounterReset { at_ms, brought });
        self.event(at_ms, what);
    }

    /// Notes that the Web Admin has a reading; false where it had it before.
    pub(crate) fn note_arrival(&mut self, n: usize) -> bool {
        let is_new = !std::mem::replace(&mut self.sightings[n].came, true);
        if is_new {
            self.came.push(n);
        }
        is_new
    }

    /// Readings of this time need not get to the Web Admin.
    pub(crate) fn excuse(&mut self, from_ms: u64, to_ms: u64) {
        let some = self.sightings.iter_mut().filter(|one| from_ms <= one.at_ms && one.at_ms <= to_ms);
        some.for_each(|one| one.excused = true);
    }

    /// Nodes that are heard hand in what they read. Nothing of it gets to the Web Admin where the printer is hidden.
    pub(crate) fn note_record(&mut self, is_heard: impl Fn(usize) -> bool, is_hidden: bool) {
        for one in self.sightings.iter_mut().filter(|one| !one.recorded && is_heard(one.node)) {
            (one.recorded, one.excused) = (true, one.excused || is_hidden);
        }
    }

    /// The printer is hidden when that would be sent which waits.
    pub(crate) fn hold_back(&mut self) {
        let waiting = self.sightings.iter_mut().filter(|one| one.recorded && !one.came);
        waiting.for_each(|one| one.excused = true);
    }

    /// A reading that should be with the Web Admin and is not.
    pub(crate) fn lost(&self) -> Option<&LedgerReading> {
        self.sightings.iter().find(|one| !one.came && !one.excused)
    }

    /// The readings that tell a counter, by time.
    fn told(&self, counter: usize) -> Vec<DeliveredReading<'_>> {
        let (mut latest, mut told) = (0, Vec::<DeliveredReading<'_>>::new());
        for sighting in self.came.iter().map(|n| &self.sightings[*n]) {
            let (at_ms, printed) = (sighting.at_ms, sighting.printed[counter]);
            let late = at_ms < latest;
            latest = latest.max(at_ms);
            let place = told.partition_point(|other| other.at_ms <= at_ms);
            // One that comes late is never beyond the next, which says here what was known before.
            let is_held = late && told.get(place).is_some_and(|next| next.waits);
            let waits = is_held || !sighting.settles(counter) || (counter == 0 && sighting.elsewhere);
            told.insert(place, DeliveredReading { at_ms, printed, sighting, late, waits });
        }
        told.retain(|one| one.sighting.tells(counter));
        told
    }

    /// The minimum and maximum that a report may show for a counter, for each period between these times.
    pub(crate) fn expected_range(&self, counter: usize, ends: &[u64]) -> Vec<(u64, u64)> {
        let told = self.told(counter);
        let Some(met_ms) = told.iter().find(|one| !one.late).map(|one| one.at_ms) else {
            return vec![(0, 0); ends.len().saturating_sub(1)];
        };
        let gaps: Vec<ResetGap> = self.breaks.iter().filter_map(|one| gap(&told, one, counter)).collect();
        // What had been booked by a time, at the least and at the most.
        let by = |end_ms: u64| {
            let known = &told[..told.partition_point(|one| one.at_ms <= end_ms).max(1)];
            let firm = known.iter().rev().find(|one| !one.waits).unwrap_or(&told[0]);
            let open = gaps.iter().filter(|gap| gap.from_ms <= end_ms && end_ms < gap.settled.0);
            (firm.printed, open.map(|gap| gap.settled.1).fold(known[known.len() - 1].printed, u64::max))
        };
        let is_lost = |one: &DeliveredReading<'_>, next: &DeliveredReading<'_>| {
            let within = |gap: &ResetGap| gap.from_ms <= one.at_ms && next.at_ms <= gap.to_ms;
            // A device is billed from the first reading on that came.
            next.at_ms <= met_ms || gaps.iter().any(within)
        };
        let period = |ends: &[u64]| {
            let (from, to) = (by(ends[0]), by(ends[1]));
            let is_here =
                |pair: &&[DeliveredReading<'_>]| ends[0] < pair[1].at_ms && pair[1].at_ms <= ends[1];
            let lost = told.windows(2).filter(is_here).filter(|pair| is_lost(&pair[0], &pair[1]));
            let lost: u64 = lost.map(|pair| pair[1].printed - pair[0].printed).sum();
            let brought = gaps.iter().filter(|gap| ends[0] < gap.settled.0 && gap.from_ms < ends[1]);
            let brought: u64 = brought.map(|gap| gap.brought).sum();
            (to.0.saturating_sub(from.1 + lost), to.1.saturating_sub(from.0) + brought)
        };
        ends.windows(2).map(period).collect()
    }

    /// What happened and what was read, in order: the lines nearest to a period, as many as there is room for.
    pub(crate) fn story(&self, (from_ms, to_ms): (u64, u64), room: usize) -> Vec<String> {
        let mut sightings: Vec<&LedgerReading> = self.sightings.iter().collect();
        sightings.sort_by_key(|one| one.at_ms);
        let ends = [from_ms, to_ms].into_iter().chain(self.events.iter().map(|(at_ms, _)| *at_ms));
        let ends: Vec<u64> = ends.collect();
        let is_run = |one: &&LedgerReading, next: &&LedgerReading| {
            one.is_like(next) && !ends.iter().any(|end| one.at_ms <= *end && *end < next.at_ms)
        };
        let mut lines = self.events.clone();
        lines.extend(sightings.chunk_by(is_run).map(|run| (run[0].at_ms, line(run))));
        lines.sort_by_key(|(at_ms, _)| *at_ms);
        let away = |at_ms: u64| from_ms.saturating_sub(at_ms).max(at_ms.saturating_sub(to_ms));
        let mut nearest: Vec<(u64, usize)> =
            lines.iter().enumerate().map(|(n, (at_ms, _))| (away(*at_ms), n)).collect();
        nearest.sort_unstable();
        nearest.truncate(room);
        let mut shown: Vec<usize> = nearest.into_iter().map(|(_, n)| n).collect();
        shown.sort_unstable();
        shown.into_iter().map(|n| format!("{} {}", short(lines[n].0), lines[n].1)).collect()
    }
}

fn gap(told: &[DeliveredReading<'_>], one: &CounterReset, counter: usize) -> Option<ResetGap> {
    let firm = told.iter().filter(|one| !one.late && one.sighting.settles(counter));
    let firm: Vec<&DeliveredReading<'_>> = firm.collect();
    let next = firm.partition_point(|other| other.at_ms <= one.at_ms);
    // Nobody had met the printer yet.
    let before = firm[..next].last()?;
    let settles = firm.get(next + 1).copied().or(told.last())?;
    Some(ResetGap {
        from_ms: before.at_ms,
        to_ms: firm.get(next).map_or(u64::MAX, |after| after.at_ms),
        settled: (settles.at_ms, settles.printed),
        brought: one.brought[counter],
    })
}

/// Without seconds.
pub(crate) fn short(at_ms: u64) -> String {
    Millis(at_ms).rfc3339().chars().take("2024-01-01T00:00".len()).collect()
}

/// Readings that are alike, in a line.
fn line(run: &[&LedgerReading]) -> String {
    let (first, last) = (run[0], run[run.len() - 1]);
    let range = |of: &dyn Fn(&LedgerReading) -> Option<u64>| {
        let number = |one| of(one).map_or_else(|| "-".to_owned(), |value| value.to_string());
        if run.len() == 1 { number(first) } else { format!("{}..{}", number(first), number(last)) }
    };
    let [total, colour] = [0, 1].map(|counter| range(&|one| one.told[counter]));
    let [printed, in_colour] = [0, 1].map(|counter| range(&|one| Some(one.printed[counter])));
    let until = if run.len() == 1 { String::new() } else { format!(" until {}", short(last.at_ms)) };
    let notes = [(first.elsewhere, ", from another source"), (!first.came, ", not at the Web Admin")];
    let notes: String = notes.into_iter().filter(|(is_so, _)| *is_so).map(|(_, note)| note).collect();
    format!(
        "{} x n{} at {}{until}: tells {total} / {colour}, printed {printed} / {in_colour}{notes}",
        run.len(),
        first.node + 1,
        first.address
    )
}

#[test]
fn a_month_is_due_to_the_page_unless_a_counter_started_over() {
    let mut ledger = Ledger::default();
    for (n, (at_ms, printed)) in [(10, 100), (20, 130), (30, 150), (40, 190)].into_iter().enumerate() {
        let told = each(&Counters { total: Some(7_000 + printed), ..Counters::default() });
        let printed = [printed, 0, 0, 0, 0, 0, 0];
        ledger.sightings.push(LedgerReading { at_ms, printed, told, ..LedgerReading::default() });
        assert!(ledger.note_arrival(n) && !ledger.note_arrival(n));
    }
    let ends = [0, 25, 35, 50];
    assert_eq!(ledger.expected_range(0, &ends), [(30, 30), (20, 20), (40, 40)]);
    assert_eq!(ledger.expected_range(1, &ends), [(0, 0); 3], "it tells no colour");
    ledger.note_reset(33, "a used board".to_owned(), [5, 0, 0, 0, 0, 0, 0]);
    assert_eq!(ledger.expected_range(0, &ends), [(30, 30), (20, 65), (0, 45)]);
}
