//! Randomised billing test: the billed pages must equal the printed pages.
//!
//! Printers run for months of virtual time, each with a ledger of what it really printed. Their readings go
//! through the cluster's real state machine, outbox and window, and through the Web Admin's real intake into
//! a database. At the end, the usage report must agree with the ledger for each printer and month.
//!
//! Months in UTC are computed on demand, and each must show what was printed in it. The site's own months end at
//! midnight in New York. Those are billed once they are final, and never change again. Pages that arrive too late move
//! to the next month, and all months together add up to what was printed. The statement of each line adds up to that
//! line, and does not change once it is final.
//!
//! `upgrade` is a second scenario: counters, sources and units that change when the nodes are upgraded.
//! `schedules` is a third: billing days, periods and customers that change, and manually entered meters.
//! `machines` is a fourth: machines that move between sites and customers, with contracts and prices.
//!
//! A run is determined by its seed, which is printed. `QUIRE_SEED=N` replays a run, and `QUIRE_ROUNDS=N` runs N
//! consecutive seeds. A run fails if too few of the events that it should cover occurred. Printers, networks, spools
//! and operators are simulated; Raft is left to `make sim`.

#![allow(
    clippy::print_stderr,
    clippy::unwrap_used,
    reason = "a test may panic on an unexpected result, and print its seed"
)]

mod ledger;
mod machines;
mod printer;
mod schedules;
mod site;
mod upgrade;
mod world;

use std::collections::{BTreeMap, BTreeSet};

use jiff::tz::TimeZone;
use ledger::{COUNTERS, counter_values, format_minute};
use quire_admin::billing::report::{UsagePeriod, UsageQuery, usage, usage_report};
use quire_admin::billing::statement::{StatementEntry, statement};
use quire_admin::billing::usage::UsageLine;
use quire_admin::model::period::Period;
use quire_admin::sim::with_time_zone;
use quire_admin::store::AdminStore;
use quire_proto::id::Millis;
use world::{BILLING_ROUNDS, BillingScenario, midnight};

const SEED: u64 = 1;

/// The events that must have occurred by the end, each with its minimum count.
const REQUIRED_EVENTS: [(&str, u32); 26] = [
    ("days off", 10),
    ("booting printers", 10),
    ("incomplete answers", 10),
    ("counters reset to 0", 2),
    ("counters past 2^32", 2),
    ("boards with lower counters", 2),
    ("boards with higher counters", 1),
    ("used boards below a jump", 1),
    ("totals from another source", 5),
    ("printers moved or replaced", 9),
    ("nodes cut off", 5),
    ("printers read by two nodes at once", 50),
    ("spools committed days late", 4),
    ("records proposed twice", 5),
    ("fail-overs of the link", 5),
    ("weeks without a Web Admin", 3),
    ("readings sent twice", 50),
    ("hidden printers shown again", 2),
    ("two devices that are one merged", 2),
    ("wrong merges", 2),
    ("merges undone", 1),
    ("devices split", 1),
    ("clusters rolled back to a copy", 1),
    ("claims raised above lost ones", 1),
    ("backups restored", 1),
    ("pages that came when their month was final", 1),
];

/// Maximum number of lines of a printer's history in a failure message.
const MAX_HISTORY_LINES: usize = 60;

/// The first seed, and how many to run.
fn seeds() -> (u64, u64) {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    (number("QUIRE_SEED").unwrap_or(SEED), number("QUIRE_ROUNDS").unwrap_or(1))
}

#[tokio::test]
async fn billed_pages_equal_printed_pages() {
    let (first_seed, rounds) = seeds();
    let mut event_counts: BTreeMap<&str, u32> = BTreeMap::new();
    // A POSIX rule does not depend on this machine's time zone database.
    let new_york = TimeZone::posix("EST5EDT,M3.2.0,M11.1.0").unwrap();

    for seed in first_seed..first_seed + rounds {
        eprintln!("four months of a site, QUIRE_SEED={seed}");
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        let mut world = BillingScenario::new(with_time_zone(store, new_york.clone()), seed).await;

        let mut earlier_statements: Vec<String> = Vec::new();
        for days in BILLING_ROUNDS {
            // Midnight in New York comes after midnight in UTC, so this covers both reports.
            world.run_until(midnight(days[days.len() - 1], &new_york)).await;

            let ends = |zone: &TimeZone| -> Vec<u64> { days.iter().map(|day| midnight(day, zone)).collect() };
            let on_demand = Report::load(&world, ends(&TimeZone::UTC)).await;
            let bills = Report::load(&world, ends(&new_york)).await;
            if let Some(failure) = on_demand.find_wrong_month(&world).or_else(|| bills.find_wrong_sum(&world))
            {
                panic!("QUIRE_SEED={seed}: {failure}");
            }

            let statements = bills.final_statements(&world.store).await;
            assert!(statements.starts_with(&earlier_statements), "QUIRE_SEED={seed}: a final month changed");
            assert_eq!(
                statements.len(),
                days.len() - 2,
                "QUIRE_SEED={seed}: all months but the last one are final"
            );
            earlier_statements = statements;

            if bills.has_late_pages(&world) {
                world.event_counts.count("pages that came when their month was final");
            }
        }

        for (&what, times) in &world.event_counts.0 {
            *event_counts.entry(what).or_default() += times;
        }
        world.store.close().await;
    }

    let count_of = |what: &str| event_counts.get(what).copied().unwrap_or(0);
    let too_rare: Vec<_> = REQUIRED_EVENTS.iter().filter(|(what, min)| count_of(what) < *min).collect();
    assert!(too_rare.is_empty(), "too few events for a valid run: {too_rare:?} of {event_counts:?}");
}

/// The lines of a report, by the name that each printer reports.
type LinesByName = BTreeMap<String, Vec<UsageLine>>;

/// What the Web Admin bills for consecutive periods.
struct Report {
    /// The boundaries of the periods.
    ends: Vec<u64>,
    /// The lines of each period.
    months: Vec<LinesByName>,
    /// The lines of one period that spans them all.
    whole: LinesByName,
}

/// A printer and month for which the report is wrong.
struct Mismatch {
    printer: usize,
    month: usize,
    what: String,
}

impl Report {
    async fn load(world: &BillingScenario, ends: Vec<u64>) -> Report {
        let mut months = Vec::new();
        for period in ends.windows(2) {
            months.push(usage_lines(&world.store, period[0], period[1]).await);
        }

        let whole = usage_lines(&world.store, ends[0], ends[ends.len() - 1]).await;
        Report { ends, months, whole }
    }

    /// Compares each month with the ledgers. Returns a failure message with the history of the first wrong printer.
    fn find_wrong_month(&self, world: &BillingScenario) -> Option<String> {
        let mismatches: Vec<Mismatch> =
            (0..world.printers.len()).flat_map(|n| self.mismatches_of(world, n)).collect();
        let first = mismatches.first()?;
        let printer = &world.printers[first.printer];

        let mut message = vec![format!("{} {}", printer.name, first.what)];
        for (month, period) in self.ends.windows(2).enumerate() {
            let before = world.printed[&period[0]][first.printer];
            let after = world.printed[&period[1]][first.printer];
            let counters = COUNTERS.iter().enumerate().map(|(counter, name)| {
                let (min, max) = printer.ledger.expected_range(counter, &self.ends)[month];
                let billed = billed_pages(&self.months[month], &printer.name, counter);
                let printed = after[counter] - before[counter];
                format!("{name}: printed {printed}, due {min} to {max}, billed {billed}")
            });
            message.push(format!(
                "until {}: {}",
                format_minute(period[1]),
                counters.collect::<Vec<_>>().join("; ")
            ));
        }

        let others = mismatches.iter().map(|other| other.printer).filter(|other| *other != first.printer);
        let others: BTreeSet<&str> = others.map(|other| world.printers[other].name.as_str()).collect();
        message.push(format!("also wrong: {others:?}"));

        let max_lines = MAX_HISTORY_LINES - message.len();
        message.extend(printer.ledger.history(self.ends[first.month], self.ends[first.month + 1], max_lines));
        Some(message.join("\n"))
    }

    /// Asserts that every month's statements add up to their lines, and returns those of the final months as text.
    async fn final_statements(&self, store: &AdminStore) -> Vec<String> {
        let mut statements = Vec::new();
        for ends in self.ends.windows(2) {
            let period = Period { from: Millis(ends[0]), to: Millis(ends[1]) };
            let report =
                usage_report(store, &UsageQuery::new(UsagePeriod::Exact(period)), period.to).await.unwrap();
            let lines = statement(&report, None, 1_000).await.unwrap();

            for line in &lines {
                let used = &line.usage.used;
                let sum =
                    |pages_of: fn(&StatementEntry) -> i64| line.entries.iter().map(pages_of).sum::<i64>();
                let explained = [sum(|entry| entry.total), sum(|entry| entry.mono), sum(|entry| entry.color)];
                assert_eq!(
                    explained,
                    [used.total, used.mono, used.color].map(|pages| pages.unwrap_or(0)),
                    "{line:?}"
                );
            }

            if report.is_final() {
                statements.push(format!("{lines:?}"));
            }
        }
        statements
    }

    /// Whether the first month became final before all of its pages had reached the Web Admin.
    fn has_late_pages(&self, world: &BillingScenario) -> bool {
        world.printers.iter().any(|printer| {
            let (min, _) = printer.ledger.expected_range(0, &self.ends)[0];
            billed_pages(&self.months[0], &printer.name, 0) < min
        })
    }

    /// Returns a failure message for the first printer whose bills do not add up to what it printed.
    ///
    /// The bills may be ahead if the printer was taken for two devices when a month became final. Then nothing is billed
    /// until it has printed that many pages.
    fn find_wrong_sum(&self, world: &BillingScenario) -> Option<String> {
        let last_month = &self.months[self.months.len() - 1];
        for (n, printer) in world.printers.iter().enumerate() {
            let group = world.with_wrongly_merged(n);
            for (counter, what) in COUNTERS.iter().enumerate() {
                let by_printer = |lines: &LinesByName| -> Vec<u64> {
                    group.iter().map(|printer| billed_pages(lines, &printer.name, counter)).collect()
                };
                let bills: Vec<u64> =
                    self.months.iter().map(|lines| by_printer(lines).iter().sum()).collect();
                let sum: u64 = bills.iter().sum();
                let whole: u64 = by_printer(&self.whole).iter().sum();

                let due = group.iter().flat_map(|printer| printer.ledger.expected_range(counter, &self.ends));
                let (min, max) =
                    due.fold((0_u64, 0_u64), |total, range| (total.0 + range.0, total.1 + range.1));
                let is_ahead = whole < sum && by_printer(last_month).contains(&0);
                if (min..=max).contains(&whole) && (sum == whole || is_ahead) {
                    continue;
                }

                let mut message = vec![format!(
                    "{} is billed {bills:?} pages ({what}) by month, and {whole} in all, not {min} to {max}",
                    printer.name
                )];
                message.extend(printer.ledger.history(
                    self.ends[0],
                    self.ends[self.ends.len() - 1],
                    MAX_HISTORY_LINES,
                ));
                return Some(message.join("\n"));
            }
        }
        None
    }

    fn mismatches_of(&self, world: &BillingScenario, printer: usize) -> Vec<Mismatch> {
        let name = &world.printers[printer].name;
        let ledger = &world.printers[printer].ledger;
        let mut mismatches = Vec::new();
        let mut note = |month, what| mismatches.push(Mismatch { printer, month, what });

        for (month, lines) in self.months.iter().enumerate() {
            if let Some(lines) = lines.get(name)
                && lines.len() > 1
            {
                let ids: Vec<&str> = lines.iter().map(|line| line.id.as_str()).collect();
                note(month, format!("is billed as several devices: {ids:?}"));
            }
        }

        for (counter, what) in COUNTERS.iter().enumerate() {
            let by_month: Vec<u64> =
                self.months.iter().map(|lines| billed_pages(lines, name, counter)).collect();
            for (month, (min, max)) in ledger.expected_range(counter, &self.ends).into_iter().enumerate() {
                if !(min..=max).contains(&by_month[month]) {
                    note(month, format!("is billed {} pages ({what}), not {min} to {max}", by_month[month]));
                }
            }

            let whole = billed_pages(&self.whole, name, counter);
            if whole != by_month.iter().sum::<u64>() {
                note(0, format!("is billed {whole} pages ({what}) in all, and by month {by_month:?}"));
            }
        }

        if let Some(missing) = ledger.first_missing() {
            let month = self.ends[1..].partition_point(|end_ms| *end_ms <= missing.at_ms);
            let last_month = self.months.len() - 1;
            let what = format!(
                "was read at {}, and the Web Admin never got the reading",
                format_minute(missing.at_ms)
            );
            note(month.min(last_month), what);
        }
        mismatches
    }
}

/// The usage report of a period.
async fn usage_lines(store: &AdminStore, from_ms: u64, to_ms: u64) -> LinesByName {
    let period = Period { from: Millis(from_ms), to: Millis(to_ms) };
    let mut lines = LinesByName::new();
    for line in usage(store, None, period, None, 1_000).await.unwrap() {
        lines.entry(line.name.clone().unwrap()).or_default().push(line);
    }
    lines
}

/// The sum of one counter over all lines of a printer.
fn billed_pages(lines: &LinesByName, name: &str, counter: usize) -> u64 {
    let lines = lines.get(name).into_iter().flatten();
    lines.filter_map(|line| counter_values(&line.counted)[counter]).sum()
}
