//! Randomised test of billing schedules and typed meters: two years of two sites.
//!
//! Customers change their billing day and period, and sites move between customers. Printers fall silent, and an
//! operator types their meters in, sometimes too high. Some come back with another board, and some are known by typed
//! meters before their site finds them. Each page must be on exactly one final bill of one customer.

use std::collections::BTreeMap;

use jiff::tz::TimeZone;
use prost::Message as _;
use quire_admin::billing::bills::finalize_month;
use quire_admin::billing::manual_devices::{NewManualDevice, add_manual_device};
use quire_admin::billing::report::{UsagePeriod, UsageQuery, usage_report};
use quire_admin::billing::schedule::{PeriodLength, ScheduleChange, set_billing_schedule};
use quire_admin::billing::typed_meters::{NewTypedMeter, type_meter};
use quire_admin::billing::usage::UsageLine;
use quire_admin::sim::{EnrolledSite, SiteStream, with_time_zone};
use quire_admin::sites::change_site;
use quire_admin::store::AdminStore;
use quire_proto::convert;
use quire_proto::id::Millis;
use quire_proto::reading::{Counters, Facts, Reading};
use quire_proto::store::{OutboxEntry, ReadingRow};

use crate::ledger::{DAY, HOUR};
use crate::printer::{EventCounts, SeededRng};
use crate::world::midnight;

const CUSTOMERS: [&str; 3] = ["Default", "Second", "Third"];
const SITES: [&str; 2] = ["north", "south"];
const PRINTERS_PER_SITE: usize = 3;
const DAYS_PER_STEP: u64 = 6;
const STEPS: u64 = 110;
/// In the last steps nothing goes wrong, so that every printer is read and every credit is used up.
const QUIET_STEPS: u64 = 14;

const REQUIRED_EVENTS: [(&str, u32); 7] = [
    ("schedules changed", 5),
    ("sites moved", 3),
    ("meters typed", 20),
    ("meters typed too high", 3),
    ("boards replaced while silent", 1),
    ("final lines with typed meters", 5),
    ("final periods that are no calendar month", 10),
];

#[derive(Default)]
struct ScheduledPrinter {
    serial: String,
    site: usize,
    /// Mono and colour, as its counters show them.
    shown: [u64; 2],
    /// Mono and colour, as really printed since its first meter.
    printed: [u64; 2],
    /// The step from which its site reads it again.
    silent_until: u64,
    /// It gets another board when its silence ends.
    gets_new_board: bool,
    /// Readings for which a new board prints nothing: pages before its first reading cannot be known.
    idle_readings: u64,
}

/// A site's stream, with the outbox number of its next entry.
struct NumberedStream {
    stream: SiteStream,
    next_seq: u64,
}

struct ScheduleRun {
    store: AdminStore,
    streams: Vec<NumberedStream>,
    printers: Vec<ScheduledPrinter>,
    rng: SeededRng,
    /// The final lines as text, by month and site, as they were first seen.
    first_seen_bills: BTreeMap<(String, String), String>,
}

impl ScheduleRun {
    async fn new(store: AdminStore, seed: u64, now: Millis) -> ScheduleRun {
        for customer in &CUSTOMERS[1..] {
            store.add_customer(customer, now).await.unwrap();
        }

        let mut streams = Vec::new();
        let mut printers = Vec::new();
        for (site, name) in SITES.iter().enumerate() {
            let enrolled =
                EnrolledSite::new(&store, name, &[u8::try_from(site).unwrap(); 16], now).await.unwrap();
            let (stream, _) = enrolled.open((1, 1), 0, now).await.unwrap();
            streams.push(NumberedStream { stream, next_seq: 1 });

            let printer = |n| ScheduledPrinter {
                serial: format!("{name}-{n}"),
                site,
                shown: [400_000, 90_000],
                // The site finds its first printer late.
                silent_until: if n == 0 { 25 } else { 0 },
                ..ScheduledPrinter::default()
            };
            printers.extend((0..PRINTERS_PER_SITE).map(printer));

            let manual = NewManualDevice {
                site: (*name).to_owned(),
                serial: format!("{name}-0"),
                ..Default::default()
            };
            add_manual_device(&store, &manual, now).await.unwrap();
        }

        ScheduleRun { store, streams, printers, rng: SeededRng::new(seed), first_seen_bills: BTreeMap::new() }
    }

    async fn maybe_change_billing(&mut self, now: Millis, event_counts: &mut EventCounts) {
        let customer = self.rng.one_of(&CUSTOMERS);
        match self.rng.within(0..12) {
            0 | 1 => {
                let change = ScheduleChange {
                    day: Some(self.rng.one_of(&[1, 2, 10, 15, 28, 29, 30, 31])),
                    period: Some(self.rng.one_of(&[
                        PeriodLength::Monthly,
                        PeriodLength::Monthly,
                        PeriodLength::Quarterly,
                    ])),
                    first_month: Some(self.rng.one_of(&[1, 2, 3])),
                    ..ScheduleChange::default()
                };
                set_billing_schedule(&self.store, customer, &change, now).await.unwrap();
                event_counts.count("schedules changed");
            }
            2 => {
                change_site(&self.store, self.rng.one_of(&SITES), None, Some(customer), now).await.unwrap();
                event_counts.count("sites moved");
            }
            _ => {}
        }
    }

    /// Simulates one step of printer `n`: it prints, and then is read or perhaps has its meters typed in. Returns its
    /// reading, unless it is silent.
    async fn advance(
        &mut self,
        n: usize,
        step: u64,
        now: Millis,
        event_counts: &mut EventCounts,
    ) -> Option<Reading> {
        let printer = &mut self.printers[n];
        let rng = &mut self.rng;

        if step > 0 && printer.idle_readings == 0 {
            for (counter, max_pages) in [900, 300].into_iter().enumerate() {
                let pages = rng.within(max_pages / 3..max_pages);
                printer.shown[counter] += pages;
                printer.printed[counter] += pages;
            }
        }

        let [mono, color] = printer.shown;
        if step >= printer.silent_until {
            printer.idle_readings = printer.idle_readings.saturating_sub(1);
            let may_fall_silent = step > printer.silent_until + 2 && step + 15 < STEPS - QUIET_STEPS;
            if may_fall_silent && rng.within(0..14) == 0 {
                printer.silent_until = step + rng.within(3..15);
                printer.gets_new_board = rng.within(0..4) == 0;
            }

            let facts = Facts { serial: Some(printer.serial.clone()), ..Facts::default() };
            let counters = Counters {
                total: Some(mono + color),
                mono: Some(mono),
                color: Some(color),
                ..Counters::default()
            };
            return Some(Reading { facts: facts.into(), counters, ..Reading::default() });
        }

        let is_swapped = printer.gets_new_board && step + 1 == printer.silent_until;
        if step == 0 || is_swapped || rng.within(0..3) == 0 {
            let excess = if step > 0 && !printer.gets_new_board && rng.within(0..3) == 0 { 2_500 } else { 0 };
            let typed = NewTypedMeter {
                site: SITES[printer.site].to_owned(),
                device: printer.serial.clone(),
                date: Some("today".to_owned()),
                total: Some(mono + color + excess),
                color: Some(color),
                restarted: false,
                confirm: true,
                mono: None,
            };
            type_meter(&self.store, &typed, now).await.unwrap();
            event_counts.count(if excess > 0 { "meters typed too high" } else { "meters typed" });
        }

        if is_swapped {
            printer.shown = [mono / 4, color / 4];
            printer.gets_new_board = false;
            printer.idle_readings = 1;
            event_counts.count("boards replaced while silent");
        }
        None
    }

    async fn step(&mut self, step: u64, now: Millis, event_counts: &mut EventCounts) {
        if step < STEPS - QUIET_STEPS {
            self.maybe_change_billing(now, event_counts).await;
        }

        for site in 0..SITES.len() {
            let mut batch = Vec::new();
            for n in site * PRINTERS_PER_SITE..(site + 1) * PRINTERS_PER_SITE {
                let Some(reading) = self.advance(n, step, now, event_counts).await else { continue };

                let device = format!("d{n}");
                let seq = self.streams[site].next_seq + batch.len() as u64;
                let row = ReadingRow {
                    id: format!("r{seq}"),
                    face: device.clone(),
                    device,
                    at_ms: now.0,
                    reading: convert::encode(&reading),
                    ..ReadingRow::default()
                };
                let entry = OutboxEntry { seq, row: Some(row), ..OutboxEntry::default() };
                batch.push(entry.encode_to_vec().into());
            }

            let NumberedStream { stream, next_seq } = &mut self.streams[site];
            stream.store_batch(*next_seq, &batch, now).await.unwrap();
            *next_seq += batch.len() as u64;
        }

        while finalize_month(&self.store, now).await.unwrap() {}
    }

    /// Returns the final lines of every customer and month, in time order. Asserts that those seen before have not
    /// changed.
    async fn final_lines(&mut self, now: Millis) -> Vec<UsageLine> {
        let mut all = Vec::new();
        let months = (2024..2027).flat_map(|year| (1..=12).map(move |month| format!("{year}-{month:02}")));
        for month in months.take_while(|month| month[..] <= now.rfc3339()[..7]) {
            let first = all.len();
            for customer in CUSTOMERS {
                let period = UsagePeriod::Month(month.parse().unwrap());
                let query = UsageQuery { customer: Some(customer.to_owned()), ..UsageQuery::new(period) };
                let lines =
                    usage_report(&self.store, &query, now).await.unwrap().page(None, 100).await.unwrap();
                all.extend(lines.into_iter().filter(|line| line.is_final));
            }

            for site in SITES {
                let lines: Vec<&UsageLine> = all[first..].iter().filter(|line| line.site == site).collect();
                let key = (month.clone(), site.to_owned());
                let text = format!("{lines:?}");
                if !lines.is_empty() || self.first_seen_bills.contains_key(&key) {
                    let first_seen = self.first_seen_bills.entry(key).or_insert_with(|| text.clone());
                    assert_eq!(*first_seen, text, "a final bill changed");
                }
            }
        }
        all
    }
}

/// Asserts that a printer's final lines follow each other without a gap, and add up to what it printed.
fn check_bills(printer: &ScheduledPrinter, lines: &[&UsageLine], seed: u64) {
    let summary: Vec<_> = lines
        .iter()
        .map(|line| (&line.to[..10], line.used.total, line.end.counters.total, line.typed))
        .collect();
    let context = format!("QUIRE_SEED={seed}: {} has the bills {summary:?}", printer.serial);
    assert!(lines.windows(2).all(|pair| pair[0].to == pair[1].from), "a gap or an overlap: {context}");

    let sum = |count: fn(&UsageLine) -> Option<u64>| lines.iter().filter_map(|line| count(line)).sum::<u64>();
    let billed =
        [sum(|line| line.counted.mono), sum(|line| line.counted.color), sum(|line| line.counted.total)];
    let [mono, color] = printer.printed;
    assert_eq!(billed, [mono, color, mono + color], "{context}");
    assert_eq!(lines.iter().filter_map(|line| line.used.unclassified).sum::<i64>(), 0, "{context}");
}

/// Counts the events of [`REQUIRED_EVENTS`] that a final line shows.
fn count_line_events(line: &UsageLine, event_counts: &mut EventCounts) {
    if line.typed {
        event_counts.count("final lines with typed meters");
    }

    let days = (line.to.parse::<Millis>().unwrap().0 - line.from.parse::<Millis>().unwrap().0) / DAY;
    if !(27..=31).contains(&days) {
        event_counts.count("final periods that are no calendar month");
    }
}

#[tokio::test]
async fn each_page_is_billed_once_despite_schedule_changes_and_typed_meters() {
    let (first_seed, rounds) = crate::seeds();
    let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
    let at = |step: u64| Millis(midnight("2024-01-06", &zone) + step * DAYS_PER_STEP * DAY + 14 * HOUR);
    let mut event_counts = EventCounts::default();

    for seed in first_seed..first_seed + rounds {
        eprintln!("two years of schedules and typed meters, QUIRE_SEED={seed}");
        let dir = tempfile::tempdir().unwrap();
        let store = with_time_zone(AdminStore::open(dir.path(), None).await.unwrap(), zone.clone());
        let mut run = ScheduleRun::new(store, seed, at(0)).await;

        for step in 0..STEPS {
            run.step(step, at(step), &mut event_counts).await;
            if step == STEPS / 2 {
                run.final_lines(at(step)).await;
            }
        }
        while finalize_month(&run.store, at(STEPS + 40)).await.unwrap() {}

        let lines = run.final_lines(at(STEPS + 40)).await;
        for printer in &run.printers {
            let printer_lines: Vec<&UsageLine> =
                lines.iter().filter(|line| line.serial.as_ref() == Some(&printer.serial)).collect();
            check_bills(printer, &printer_lines, seed);
            for line in printer_lines {
                count_line_events(line, &mut event_counts);
            }
        }
        run.store.close().await;
    }

    let too_rare: Vec<_> = REQUIRED_EVENTS
        .iter()
        .filter(|(what, min)| event_counts.0.get(what).is_none_or(|times| times < min))
        .collect();
    assert!(too_rare.is_empty(), "too few events for a valid run: {too_rare:?} of {event_counts:?}");
}
