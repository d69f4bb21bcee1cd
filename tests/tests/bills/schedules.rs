//! Randomised test of billing schedules and typed meters: two years of two sites.
//!
//! Customers change their billing day and period, and sites move between customers. Printers fall silent, and a clerk
//! types their meters in, sometimes too high. Some come back with another board, and some are known by typed meters
//! before their site finds them. Each page must be on exactly one final bill of one customer.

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
    /// Mono and colour, as the machine shows them and as they were printed since its first meter.
    shown: [u64; 2],
    printed: [u64; 2],
    silent_until: u64,
    /// It gets another board when its silence ends.
    breaks: bool,
    /// Readings for which a new board prints nothing: pages before its first reading cannot be known.
    idle_readings: u64,
}

struct ScheduleRun {
    store: AdminStore,
    streams: Vec<(SiteStream, u64)>,
    printers: Vec<ScheduledPrinter>,
    chance: SeededRng,
    /// Each site's final lines by month, as they were first seen.
    sent: BTreeMap<(String, String), String>,
}

impl ScheduleRun {
    async fn new(store: AdminStore, seed: u64, now: Millis) -> ScheduleRun {
        let (mut streams, mut printers) = (Vec::new(), Vec::new());
        for customer in &CUSTOMERS[1..] {
            store.add_customer(customer, now).await.unwrap();
        }
        for (site, name) in SITES.iter().enumerate() {
            let enrolled =
                EnrolledSite::new(&store, name, &[u8::try_from(site).unwrap(); 16], now).await.unwrap();
            streams.push((enrolled.open((1, 1), 0, now).await.unwrap().0, 1));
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
        ScheduleRun { store, streams, printers, chance: SeededRng::new(seed), sent: BTreeMap::new() }
    }

    async fn change_something(&mut self, now: Millis, happened: &mut EventCounts) {
        let customer = self.chance.one_of(&CUSTOMERS);
        match self.chance.within(0..12) {
            0 | 1 => {
                let change = ScheduleChange {
                    day: Some(self.chance.one_of(&[1, 2, 10, 15, 28, 29, 30, 31])),
                    period: Some(self.chance.one_of(&[
                        PeriodLength::Monthly,
                        PeriodLength::Monthly,
                        PeriodLength::Quarterly,
                    ])),
                    first_month: Some(self.chance.one_of(&[1, 2, 3])),
                    ..ScheduleChange::default()
                };
                set_billing_schedule(&self.store, customer, &change, now).await.unwrap();
                happened.count("schedules changed");
            }
            2 => {
                change_site(&self.store, self.chance.one_of(&SITES), None, Some(customer), now)
                    .await
                    .unwrap();
                happened.count("sites moved");
            }
            _ => {}
        }
    }

    /// A printer prints, and is read or perhaps typed in. Returns its reading.
    async fn advance(
        &mut self,
        n: usize,
        (step, now): (u64, Millis),
        happened: &mut EventCounts,
    ) -> Option<Reading> {
        let (printer, chance) = (&mut self.printers[n], &mut self.chance);
        if step > 0 && printer.idle_readings == 0 {
            for (counter, most) in [900, 300].into_iter().enumerate() {
                let pages = chance.within(most / 3..most);
                printer.shown[counter] += pages;
                printer.printed[counter] += pages;
            }
        }
        let [mono, color] = printer.shown;
        if step >= printer.silent_until {
            printer.idle_readings = printer.idle_readings.saturating_sub(1);
            let is_settled = step > printer.silent_until + 2 && step + 15 < STEPS - QUIET_STEPS;
            if is_settled && chance.within(0..14) == 0 {
                (printer.silent_until, printer.breaks) =
                    (step + chance.within(3..15), chance.within(0..4) == 0);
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
        let is_swapped = printer.breaks && step + 1 == printer.silent_until;
        if step == 0 || is_swapped || chance.within(0..3) == 0 {
            let excess = if step > 0 && !printer.breaks && chance.within(0..3) == 0 { 2_500 } else { 0 };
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
            happened.count(if excess > 0 { "meters typed too high" } else { "meters typed" });
        }
        if is_swapped {
            (printer.shown, printer.breaks, printer.idle_readings) = ([mono / 4, color / 4], false, 1);
            happened.count("boards replaced while silent");
        }
        None
    }

    async fn step(&mut self, step: u64, now: Millis, happened: &mut EventCounts) {
        if step < STEPS - QUIET_STEPS {
            self.change_something(now, happened).await;
        }
        for site in 0..SITES.len() {
            let mut batch = Vec::new();
            for n in site * PRINTERS_PER_SITE..(site + 1) * PRINTERS_PER_SITE {
                let Some(reading) = self.advance(n, (step, now), happened).await else { continue };
                let (device, seq) = (format!("d{n}"), self.streams[site].1 + batch.len() as u64);
                let (id, reading) = (format!("r{seq}"), convert::encode(&reading));
                let row = ReadingRow {
                    id,
                    face: device.clone(),
                    device,
                    at_ms: now.0,
                    reading,
                    ..ReadingRow::default()
                };
                batch.push(
                    OutboxEntry { seq, row: Some(row), ..OutboxEntry::default() }.encode_to_vec().into(),
                );
            }
            let (stream, next) = &mut self.streams[site];
            stream.store_batch(*next, &batch, now).await.unwrap();
            *next += batch.len() as u64;
        }
        while finalize_month(&self.store, now).await.unwrap() {}
    }

    /// The final lines of every customer and month, in time order. Those that were seen before must be the same.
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
                let (key, text) = ((month.clone(), site.to_owned()), format!("{lines:?}"));
                if !lines.is_empty() || self.sent.contains_key(&key) {
                    assert_eq!(
                        *self.sent.entry(key).or_insert_with(|| text.clone()),
                        text,
                        "a final bill changed"
                    );
                }
            }
        }
        all
    }
}

#[tokio::test]
async fn no_change_of_schedule_and_no_typed_meter_loses_or_repeats_a_page() {
    let (seed, rounds) = crate::seeds();
    let (zone, mut happened) =
        (TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap(), EventCounts::default());
    let at = |step: u64| Millis(midnight("2024-01-06", &zone) + step * DAYS_PER_STEP * DAY + 14 * HOUR);
    for seed in seed..seed + rounds {
        eprintln!("two years of schedules and typed meters, QUIRE_SEED={seed}");
        let dir = tempfile::tempdir().unwrap();
        let store = with_time_zone(AdminStore::open(dir.path(), None).await.unwrap(), zone.clone());
        let mut run = ScheduleRun::new(store, seed, at(0)).await;
        for step in 0..STEPS {
            run.step(step, at(step), &mut happened).await;
            if step == STEPS / 2 {
                run.final_lines(at(step)).await;
            }
        }
        while finalize_month(&run.store, at(STEPS + 40)).await.unwrap() {}
        let lines = run.final_lines(at(STEPS + 40)).await;
        for printer in &run.printers {
            let own: Vec<&UsageLine> =
                lines.iter().filter(|line| line.serial.as_ref() == Some(&printer.serial)).collect();
            let story: Vec<_> =
                own.iter().map(|it| (&it.to[..10], it.used.total, it.end.counters.total, it.typed)).collect();
            let story = format!("QUIRE_SEED={seed}: {} has the bills {story:?}", printer.serial);
            assert!(own.windows(2).all(|pair| pair[0].to == pair[1].from), "a gap or an overlap: {story}");
            let sum =
                |count: fn(&UsageLine) -> Option<u64>| own.iter().filter_map(|line| count(line)).sum::<u64>();
            let billed = [
                sum(|line| line.counted.mono),
                sum(|line| line.counted.color),
                sum(|line| line.counted.total),
            ];
            let [mono, color] = printer.printed;
            assert_eq!(billed, [mono, color, mono + color], "{story}");
            assert_eq!(own.iter().filter_map(|line| line.used.unclassified).sum::<i64>(), 0, "{story}");
            for line in own {
                let days =
                    (line.to.parse::<Millis>().unwrap().0 - line.from.parse::<Millis>().unwrap().0) / DAY;
                line.typed.then(|| happened.count("final lines with typed meters"));
                (!(27..=31).contains(&days))
                    .then(|| happened.count("final periods that are no calendar month"));
            }
        }
        run.store.close().await;
    }
    let seldom: Vec<_> = REQUIRED_EVENTS
        .iter()
        .filter(|(what, least)| happened.0.get(what).is_none_or(|times| times < least))
        .collect();
    assert!(seldom.is_empty(), "this counts as not run: {seldom:?} of {happened:?}");
}
