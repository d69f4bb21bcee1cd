//! Randomised billing test: the billed pages must equal the printed pages.
//!
//! Printers run for months of virtual time, each with a ledger of what it really printed. Their readings go
//! through the cluster's real state machine, outbox and window, and through the Web Admin's real intake into
//! a database. At the end, the usage report must agree with the ledger for each printer and month.
//!
//! Months in UTC are computed on demand, and each must show what was printed in it. The site's own months end
//! at midnight in New York. Those are billed once they are final, and never change again. Pages that arrive
//! too late move to the next month, and all months together add up to what was printed. Each line's statement adds up to it, and
//! stays as it is once it is final.
//!
//! `upgrade` is a second scenario: counters, sources and units that change when the nodes are upgraded.
//! `schedules` is a third: billing days, periods and customers that change, and typed meters.
//!
//! Everything follows from a seed, which is printed. `QUIRE_SEED=N` replays a run, and `QUIRE_ROUNDS=N` runs
//! N consecutive seeds. A run in which too little happened counts as not run. Printers, networks, spools and
//! operators are simulated; Raft is left to `make sim`.

#![allow(
    clippy::print_stderr,
    clippy::unwrap_used,
    reason = "a test may stop at what it did not expect, and say so"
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
use ledger::{COUNTERS, each, short};
use quire_admin::billing::report::{UsagePeriod, UsageQuery, usage, usage_report};
use quire_admin::billing::statement::{StatementEntry, statement};
use quire_admin::billing::usage::UsageLine;
use quire_admin::model::period::Period;
use quire_admin::sim::with_time_zone;
use quire_admin::store::AdminStore;
use quire_proto::id::Millis;
use world::{BILLS, BillingScenario, midnight};

const SEED: u64 = 1;

/// The events that must have occurred by the end, each with its minimum count.
const REQUIRED_EVENTS: [(&str, u32); 26] = [
    ("days off", 10),
    ("starting printers", 10),
    ("answers by halves", 10),
    ("counters reset to 0", 2),
    ("counters past 2^32", 2),
    ("boards with lower counters", 2),
    ("boards with higher counters", 1),
    ("used boards below a jump", 1),
    ("totals from another source", 5),
    ("printers moved or replaced", 9),
    ("nodes cut off", 5),
    ("printers read by two nodes at once", 50),
    ("spools handed in after days", 4),
    ("records proposed twice", 5),
    ("fail-overs of the link", 5),
    ("weeks without a Web Admin", 3),
    ("readings sent twice", 50),
    ("hidden printers shown again", 2),
    ("two devices that are one merged", 2),
    ("wrong merges", 2),
    ("merges taken back", 1),
    ("devices split", 1),
    ("clusters put back to a copy", 1),
    ("claims raised above lost ones", 1),
    ("backups restored", 1),
    ("pages that came when their month was final", 1),
];

/// Maximum number of lines of a printer's history in a failure message.
const MAX_STORY_LINES: usize = 60;

/// The first seed, and how many to run.
fn seeds() -> (u64, u64) {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    (number("QUIRE_SEED").unwrap_or(SEED), number("QUIRE_ROUNDS").unwrap_or(1))
}

#[tokio::test]
async fn the_billed_pages_are_the_printed_pages() {
    let (seed, rounds) = seeds();
    let mut happened: BTreeMap<&str, u32> = BTreeMap::new();
    // Whatever this machine knows of zones.
    let new_york = TimeZone::posix("EST5EDT,M3.2.0,M11.1.0").unwrap();
    for seed in seed..seed + rounds {
        eprintln!("four months of a site, QUIRE_SEED={seed}");
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        let mut world = BillingScenario::new(with_time_zone(store, new_york.clone()), seed).await;
        let mut sent: Vec<String> = Vec::new();
        for days in BILLS {
            // The day ends there last.
            world.run_until(midnight(days[days.len() - 1], &new_york)).await;
            let ends = |zone: &TimeZone| -> Vec<u64> { days.iter().map(|day| midnight(day, zone)).collect() };
            let worked_out = Report::of(&world, ends(&TimeZone::UTC)).await;
            let bills = Report::of(&world, ends(&new_york)).await;
            if let Some(story) = worked_out.wrong(&world).or_else(|| bills.wrong_sum(&world)) {
                panic!("QUIRE_SEED={seed}: {story}");
            }
            let (before, all) = (sent, bills.sent(&world.store).await);
            assert!(all.starts_with(&before), "QUIRE_SEED={seed}: a final month changed");
            assert_eq!(all.len(), days.len() - 2, "QUIRE_SEED={seed}: all months but the last one are final");
            sent = all;
            if bills.came_late(&world) {
                world.happened.count("pages that came when their month was final");
            }
        }
        world.happened.0.iter().for_each(|(what, times)| *happened.entry(what).or_default() += times);
        world.store.close().await;
    }
    let often = |what: &str| happened.get(what).copied().unwrap_or(0);
    let seldom: Vec<_> = REQUIRED_EVENTS.iter().filter(|(what, least)| often(what) < *least).collect();
    assert!(seldom.is_empty(), "this counts as not run: {seldom:?} of {happened:?}");
}

/// The lines of a report, by the names that printers tell.
type Lines = BTreeMap<String, Vec<UsageLine>>;

/// What is billed, by printer: of each period between these times, and of all of them together.
struct Report {
    ends: Vec<u64>,
    months: Vec<Lines>,
    whole: Lines,
}

/// A printer and month for which the report is wrong.
struct Mismatch {
    printer: usize,
    month: usize,
    what: String,
}

impl Report {
    async fn of(world: &BillingScenario, ends: Vec<u64>) -> Report {
        let mut months = Vec::new();
        for ends in ends.windows(2) {
            months.push(lines(&world.store, (ends[0], ends[1])).await);
        }
        let whole = lines(&world.store, (ends[0], ends[ends.len() - 1])).await;
        Report { ends, months, whole }
    }

    /// What is wrong, with the story of the first printer that it is about.
    fn wrong(&self, world: &BillingScenario) -> Option<String> {
        let wrong: Vec<Mismatch> = (0..world.printers.len()).flat_map(|n| self.wrong_of(world, n)).collect();
        let first = wrong.first()?;
        let printer = &world.printers[first.printer];
        let mut story = vec![format!("{} {}", printer.name, first.what)];
        for (month, ends) in self.ends.windows(2).enumerate() {
            let [before, after] = [0, 1].map(|end| world.printed[&ends[end]][first.printer]);
            let each = COUNTERS.iter().enumerate().map(|(counter, name)| {
                let (least, most) = printer.ledger.expected_range(counter, &self.ends)[month];
                let billed = billed(&self.months[month], &printer.name, counter);
                let printed = after[counter] - before[counter];
                format!("{name}: printed {printed}, due {least} to {most}, billed {billed}")
            });
            story.push(format!("until {}: {}", short(ends[1]), each.collect::<Vec<_>>().join("; ")));
        }
        let others = wrong.iter().map(|other| other.printer).filter(|other| *other != first.printer);
        let others: BTreeSet<&str> = others.map(|other| world.printers[other].name.as_str()).collect();
        story.push(format!("also wrong: {others:?}"));
        let period = (self.ends[first.month], self.ends[first.month + 1]);
        story.extend(printer.ledger.story(period, MAX_STORY_LINES - story.len()));
        Some(story.join("\n"))
    }

    /// The statements of the months that are final. Those of all months must explain their lines.
    async fn sent(&self, store: &AdminStore) -> Vec<String> {
        let mut sent = Vec::new();
        for ends in self.ends.windows(2) {
            let period = Period { from: Millis(ends[0]), to: Millis(ends[1]) };
            let report =
                usage_report(store, &UsageQuery::new(UsagePeriod::Exact(period)), period.to).await.unwrap();
            let lines = statement(&report, None, 1_000).await.unwrap();
            for line in &lines {
                let (used, sum) = (&line.usage.used, |of: fn(&StatementEntry) -> i64| {
                    line.entries.iter().map(of).sum::<i64>()
                });
                let explained = [sum(|it| it.total), sum(|it| it.mono), sum(|it| it.color)];
                assert_eq!(
                    explained,
                    [used.total, used.mono, used.color].map(|pages| pages.unwrap_or(0)),
                    "{line:?}"
                );
            }
            sent.extend(report.is_final().then(|| format!("{lines:?}")));
        }
        sent
    }

    /// Whether the first month was final before all was known that had been printed in it.
    fn came_late(&self, world: &BillingScenario) -> bool {
        world.printers.iter().any(|printer| {
            let (least, _) = printer.ledger.expected_range(0, &self.ends)[0];
            billed(&self.months[0], &printer.name, 0) < least
        })
    }

    /// The story of a printer whose bills do not come to what it printed. They may be ahead of it, where it passed for two devices
    /// when a month became final: then nothing is billed until it has printed as much.
    fn wrong_sum(&self, world: &BillingScenario) -> Option<String> {
        let last = &self.months[self.months.len() - 1];
        for (n, printer) in world.printers.iter().enumerate() {
            let printers = world.mixed_up(n);
            for (counter, what) in COUNTERS.iter().enumerate() {
                let each = |lines: &Lines| -> Vec<u64> {
                    printers.iter().map(|printer| billed(lines, &printer.name, counter)).collect()
                };
                let bills: Vec<u64> = self.months.iter().map(|lines| each(lines).iter().sum()).collect();
                let (sum, whole): (u64, u64) = (bills.iter().sum(), each(&self.whole).iter().sum());
                let due =
                    printers.iter().flat_map(|printer| printer.ledger.expected_range(counter, &self.ends));
                let (least, most) = due.fold((0_u64, 0_u64), |sum, due| (sum.0 + due.0, sum.1 + due.1));
                let is_ahead = whole < sum && each(last).contains(&0);
                if (least..=most).contains(&whole) && (sum == whole || is_ahead) {
                    continue;
                }
                let mut story = vec![format!(
                    "{} is billed {bills:?} pages ({what}) by month, and {whole} in all, not {least} to {most}",
                    printer.name
                )];
                story.extend(
                    printer.ledger.story((self.ends[0], self.ends[self.ends.len() - 1]), MAX_STORY_LINES),
                );
                return Some(story.join("\n"));
            }
        }
        None
    }

    fn wrong_of(&self, world: &BillingScenario, printer: usize) -> Vec<Mismatch> {
        let (name, ledger) = (&world.printers[printer].name, &world.printers[printer].ledger);
        let mut wrong = Vec::new();
        let mut note = |month, what| wrong.push(Mismatch { printer, month, what });
        for (month, lines) in self.months.iter().enumerate() {
            let several = lines.get(name).filter(|lines| lines.len() > 1);
            if let Some(lines) = several {
                let ids: Vec<&str> = lines.iter().map(|line| line.id.as_str()).collect();
                note(month, format!("is billed as several devices: {ids:?}"));
            }
        }
        for (counter, what) in COUNTERS.iter().enumerate() {
            let each = self.months.iter().map(|lines| billed(lines, name, counter));
            let each: Vec<u64> = each.collect();
            for (month, (least, most)) in ledger.expected_range(counter, &self.ends).into_iter().enumerate() {
                if !(least..=most).contains(&each[month]) {
                    note(month, format!("is billed {} pages ({what}), not {least} to {most}", each[month]));
                }
            }
            let whole = billed(&self.whole, name, counter);
            if whole != each.iter().sum::<u64>() {
                note(0, format!("is billed {whole} pages ({what}) in all, and by month {each:?}"));
            }
        }
        if let Some(lost) = ledger.lost() {
            let month = self.ends[1..].partition_point(|end_ms| *end_ms <= lost.at_ms);
            let last = self.months.len() - 1;
            note(
                month.min(last),
                format!("was read at {}, and the Web Admin never heard", short(lost.at_ms)),
            );
        }
        wrong
    }
}

/// The report of a period.
async fn lines(store: &AdminStore, (from_ms, to_ms): (u64, u64)) -> Lines {
    let period = Period { from: Millis(from_ms), to: Millis(to_ms) };
    let mut lines = Lines::new();
    for line in usage(store, None, period, None, 1_000).await.unwrap() {
        lines.entry(line.name.clone().unwrap()).or_default().push(line);
    }
    lines
}

fn billed(lines: &Lines, name: &str, counter: usize) -> u64 {
    let lines = lines.get(name).into_iter().flatten();
    lines.filter_map(|line| each(&line.counted)[counter]).sum()
}
