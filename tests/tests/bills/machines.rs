//! Randomised test of machines: a year of three sites, on both databases.
//!
//! Machines move between sites, clusters are replaced, sites change their customer on a given day, contracts begin and
//! end, billing days change, boards are replaced, and pages are credited. Each customer's final bills must have
//! exactly the pages that it owes. So must its statements, and the invoices of two accounting systems that get the
//! meter feed, one every 6 days and one every 30. Each customer's amounts must match its pages and the days on which
//! it had each machine under contract.

use std::collections::{BTreeMap, BTreeSet};

use jiff::tz::TimeZone;
use prost::Message as _;
use quire_admin::billing::adjustments::{NewAdjustment, adjust};
use quire_admin::billing::bills::finalize_month;
use quire_admin::billing::changes::{ChangeDate, change_equipment};
use quire_admin::billing::checks::{CheckAcceptance, CheckKind, accept_check};
use quire_admin::billing::feed::{FeedQuery, FeedRowKind, meter_feed};
use quire_admin::billing::machine::list::machines;
use quire_admin::billing::machine::placement::GapPayer;
use quire_admin::billing::money::Money;
use quire_admin::billing::prices::rating::{ChargeKind, LinePrice};
use quire_admin::billing::report::{UsagePeriod, UsageQuery, usage_report};
use quire_admin::billing::schedule::{ScheduleChange, set_billing_schedule};
use quire_admin::billing::statement::statement;
use quire_admin::equipment::EquipmentEdit;
use quire_admin::sim::{EnrolledSite, SiteStream, add_price_plan};
use quire_admin::sites::{change_site_on, revoke_site};
use quire_admin::store::{AdminStore, ListScope};
use quire_proto::convert;
use quire_proto::id::Millis;
use quire_proto::reading::{Counters, Facts, Reading};
use quire_proto::store::{OutboxEntry, ReadingRow};
use quire_test_support::Postgres;

use crate::ledger::{DAY, HOUR};
use crate::printer::{EventCounts, SeededRng};
use crate::world::midnight;

const CUSTOMERS: [&str; 2] = ["Default", "Second"];
/// Each customer's price of a page, in cents.
const PAGE_CENTS: [i64; 2] = [2, 3];
const BASE_FEE_CENTS: i64 = 3_100;
const SITES: [&str; 3] = ["north", "south", "west"];
const STEPS: u64 = 60;
const EVENTS: [&str; 7] = [
    "moved",
    "cluster replaced",
    "site sold",
    "contract changed",
    "billing day changed",
    "new board",
    "credited",
];

struct MovingMachine {
    serial: String,
    site: usize,
    total: u64,
    is_managed: bool,
}

struct RunningSite {
    customer: usize,
    stream: SiteStream,
    next_seq: u64,
    /// Each cluster has its own device ids.
    cluster: String,
}

/// Pages by customer and serial number.
type PagesByMachine = BTreeMap<(String, String), i64>;

struct MachineRun {
    store: AdminStore,
    sites: Vec<RunningSite>,
    machines: Vec<MovingMachine>,
    rng: SeededRng,
    owed: PagesByMachine,
    /// The days under contract by customer, up to the last event.
    days: [u64; 2],
}

/// The billing totals that an accounting system has received for one machine at one customer.
struct ReceivedMeters {
    first: i64,
    latest: i64,
    /// The time of `latest`, in RFC 3339.
    latest_at: String,
}

/// An accounting system that bills the change of each machine's billing total at each customer.
#[derive(Default)]
struct AccountingSystem {
    /// The time and the events of the previous feed.
    sent: Option<(Millis, BTreeSet<u64>)>,
    /// By customer and serial number.
    meters: BTreeMap<(String, String), ReceivedMeters>,
}

impl AccountingSystem {
    async fn take_feed(&mut self, store: &AdminStore, now: Millis) {
        let query = FeedQuery { now, max_age_days: 7, sent: self.sent.take() };
        let outcome = meter_feed(store, &query, |row| {
            let key = (row.line.customer.unwrap(), row.line.serial.unwrap());
            let total = row.billing[0].unwrap();
            assert!(
                row.kind == FeedRowKind::Opening || self.meters.contains_key(&key),
                "{key:?} has no opening row"
            );

            let opening = ReceivedMeters { first: total, latest: total, latest_at: String::new() };
            let meters = self.meters.entry(key).or_insert(opening);
            if row.line.end.at >= meters.latest_at {
                meters.latest = total;
                meters.latest_at = row.line.end.at;
            }
            anyhow::Ok(())
        });
        self.sent = Some((now, outcome.await.unwrap().events));
    }

    fn invoiced(&self) -> PagesByMachine {
        self.meters
            .iter()
            .map(|(key, meters)| (key.clone(), meters.latest - meters.first))
            .filter(|(_, pages)| *pages != 0)
            .collect()
    }
}

/// The sums of a customer's final lines.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Charged {
    page_cents: i64,
    days: u64,
}

fn cents(amount: Money) -> i64 {
    amount.to_string().replace('.', "").parse().unwrap()
}

impl Charged {
    /// Adds a line, counting only its days before `until`. Asserts that its base fee fits its days in a month of 28 to
    /// 31 days.
    fn add(&mut self, price: &LinePrice, until: Millis) {
        let fee: i64 = price
            .charges
            .iter()
            .filter(|charge| charge.kind == ChargeKind::BaseFee)
            .map(|charge| cents(charge.amount))
            .sum();
        let days = i64::from(price.days);
        // Rounding may add or remove a cent for each of the machine's lines on the bill.
        let allowed = BASE_FEE_CENTS * days / 31 - 3..=BASE_FEE_CENTS * days / 28 + 3;
        assert!(allowed.contains(&fee), "{price:?}");

        self.page_cents += cents(price.amount) - fee;
        let first_ms = midnight(&price.first_day, &TimeZone::UTC);
        self.days += u64::from(price.days).min(until.0.saturating_sub(first_ms) / DAY);
    }
}

async fn enrol(store: &AdminStore, site: usize, customer: usize, now: Millis) -> RunningSite {
    let cluster = format!("{site}{:015}", now.0);
    let enrolled =
        EnrolledSite::of_customer(store, Some(CUSTOMERS[customer]), SITES[site], cluster.as_bytes(), now)
            .await;
    let (stream, _) = enrolled.unwrap().open((1, 1), 0, now).await.unwrap();
    RunningSite { customer, stream, next_seq: 1, cluster }
}

impl MachineRun {
    /// Creates the customers with their prices, and one site with one machine for each of [`SITES`].
    async fn new(store: AdminStore, seed: u64) -> MachineRun {
        store.add_customer(CUSTOMERS[1], at(0, 0)).await.unwrap();
        for (customer, cents) in CUSTOMERS.into_iter().zip(PAGE_CENTS) {
            let as_mono = ScheduleChange { unclassified_as_mono: Some(true), ..ScheduleChange::default() };
            set_billing_schedule(&store, customer, &as_mono, at(0, 0)).await.unwrap();
            add_price_plan(&store, customer, at(0, 0), ["31", &format!("0.0{cents}"), "1"]).await.unwrap();
        }

        let mut sites = Vec::new();
        let mut machines = Vec::new();
        for site in 0..SITES.len() {
            sites.push(enrol(&store, site, site % 2, at(0, 0)).await);
            machines.push(MovingMachine {
                serial: format!("SN{site}"),
                site,
                total: 70_000,
                is_managed: true,
            });
        }

        MachineRun { store, sites, machines, rng: SeededRng::new(seed), owed: BTreeMap::new(), days: [0; 2] }
    }

    /// Adds pages of machine `n` to what its current customer owes.
    fn owe(&mut self, n: usize, pages: i64) {
        let machine = &self.machines[n];
        let customer = CUSTOMERS[self.sites[machine.site].customer];
        *self.owed.entry((customer.to_owned(), machine.serial.clone())).or_default() += pages;
    }

    fn pass_days(&mut self, days: u64) {
        for machine in self.machines.iter().filter(|machine| machine.is_managed) {
            self.days[self.sites[machine.site].customer] += days;
        }
    }

    /// Each machine prints fewer than `max_pages` pages, and is read.
    async fn read_all(&mut self, max_pages: u64, now: Millis) {
        for n in 0..self.machines.len() {
            let pages = self.rng.within(max_pages / 2..max_pages);
            self.owe(n, if self.machines[n].is_managed { pages.cast_signed() } else { 0 });

            let machine = &mut self.machines[n];
            machine.total += pages;
            let facts = Facts { serial: Some(machine.serial.clone()), ..Facts::default() };
            let counters = Counters { total: Some(machine.total), ..Counters::default() };
            let reading = convert::encode(&Reading { facts: facts.into(), counters, ..Reading::default() });

            let RunningSite { stream, next_seq: seq, cluster, .. } = &mut self.sites[machine.site];
            let device = format!("d{n}c{cluster}");
            let row = ReadingRow {
                id: format!("r{seq}"),
                face: device.clone(),
                device,
                at_ms: now.0,
                reading,
                ..ReadingRow::default()
            };
            let entry = OutboxEntry { seq: *seq, row: Some(row), ..OutboxEntry::default() };
            stream.store_batch(*seq, &[entry.encode_to_vec().into()], now).await.unwrap();
            *seq += 1;
        }
    }

    async fn set_managed(&mut self, n: usize, is_managed: bool, now: Millis) {
        self.machines[n].is_managed = is_managed;
        let site = self.machines[n].site;

        let device = (SITES[site].to_owned(), format!("d{n}c{}", self.sites[site].cluster));
        let edit = EquipmentEdit { managed: Some(is_managed), equipment_id: None };
        let date = ChangeDate { from: Some("today"), preview: false, now };
        change_equipment(&self.store, &[device], &edit, date).await.unwrap();
    }

    /// Applies one of [`EVENTS`] to a random machine. After a move to another customer, it returns the decision about the
    /// unread pages, which the caller must make after the next readings.
    async fn apply_event(&mut self, event: &str, now: Millis) -> Option<CheckAcceptance> {
        let n = self.rng.one_of(&[0, 1, 2]);
        let store = self.store.clone();
        let site = self.machines[n].site;
        let device = self.machines[n].serial.clone();
        let customer = self.sites[site].customer;

        match event {
            "moved" => {
                self.set_managed(n, true, now).await;
                let to = (site + self.rng.one_of(&[1, 2])) % SITES.len();
                self.machines[n].site = to;
                let decision = CheckAcceptance {
                    site: SITES[to].to_owned(),
                    device,
                    kind: CheckKind::Unread,
                    undo: false,
                    payer: Some(GapPayer::Later),
                };
                return (self.sites[to].customer != customer).then_some(decision);
            }
            "cluster replaced" => {
                assert!(revoke_site(&store, SITES[site], now).await.unwrap());
                self.sites[site] = enrol(&store, site, customer, now).await;
            }
            "site sold" => {
                self.sites[site].customer = 1 - customer;
                let date = ChangeDate { from: Some("today"), preview: false, now };
                change_site_on(&store, SITES[site], None, Some(CUSTOMERS[1 - customer]), date).await.unwrap();
            }
            "new board" => {
                self.machines[n].total = self.machines[n].total / 20 + 1;
                for minutes in [1, 2] {
                    self.read_all(1, Millis(now.0 + minutes * 60_000)).await;
                }
            }
            "contract changed" => self.set_managed(n, !self.machines[n].is_managed, now).await,
            "billing day changed" => {
                let change = ScheduleChange {
                    day: Some(self.rng.one_of(&[1, 10, 20, 31])),
                    ..ScheduleChange::default()
                };
                set_billing_schedule(&store, CUSTOMERS[customer], &change, now).await.unwrap();
            }
            _ => {
                let credit = NewAdjustment {
                    site: SITES[site].to_owned(),
                    device,
                    mono: Some(-3_000),
                    reason: "Test".to_owned(),
                    ..NewAdjustment::default()
                };
                adjust(&store, &credit, now).await.unwrap();
                self.owe(n, -3_000);
            }
        }
        None
    }

    async fn machine_ids(&self) -> BTreeSet<String> {
        machines(&ListScope::new(&self.store, None)).await.unwrap().into_iter().map(|line| line.id).collect()
    }

    /// Finalises all months, and asserts that each customer is billed and charged what it owes.
    async fn check_final_bills(&mut self, seed: u64) {
        let end = at(STEPS + 20, 0);
        while finalize_month(&self.store, end).await.unwrap() {}

        let mut billed = PagesByMachine::new();
        let mut charged = [Charged::default(); 2];
        for month in (0..15).map(|n| format!("{}-{:02}", 2024 + n / 12, n % 12 + 1)) {
            let query = UsageQuery::new(UsagePeriod::Month(month.parse().unwrap()));
            let report = usage_report(&self.store, &query, end).await.unwrap();
            for line in statement(&report, None, 100).await.unwrap() {
                let usage = &line.usage;
                let explained: i64 = line.entries.iter().map(|entry| entry.total).sum();
                assert_eq!(Some(explained), usage.used.total, "QUIRE_SEED={seed}: {line:?}");

                if usage.is_final && usage.managed {
                    let customer = CUSTOMERS.iter().position(|name| usage.customer.as_deref() == Some(*name));
                    charged[customer.unwrap()].add(usage.price.as_ref().unwrap(), at(STEPS - 1, 0));

                    let key = (usage.customer.clone().unwrap(), usage.serial.clone().unwrap());
                    *billed.entry(key).or_default() += explained;
                }
            }
        }

        billed.retain(|_, pages| *pages != 0);
        self.owed.retain(|_, pages| *pages != 0);
        assert_eq!(billed, self.owed, "QUIRE_SEED={seed}");

        for (n, customer) in CUSTOMERS.into_iter().enumerate() {
            let owed_by_machine = self.owed.iter().filter(|((debtor, _), _)| debtor == customer);
            let pages: i64 = owed_by_machine.map(|(_, pages)| pages).sum();
            let owed = Charged { page_cents: pages * PAGE_CENTS[n], days: self.days[n] };
            assert_eq!(charged[n], owed, "QUIRE_SEED={seed}: {customer}");
        }
    }
}

/// The time of an hour on the first day of a step. Steps are six days apart.
fn at(step: u64, hour: u64) -> Millis {
    Millis(midnight("2024-01-06", &TimeZone::UTC) + step * 6 * DAY + hour * HOUR)
}

async fn run_year(store: AdminStore, seed: u64) {
    let mut run = MachineRun::new(store, seed).await;
    run.read_all(1, at(0, 14)).await;
    let ids = run.machine_ids().await;
    let mut event_counts = EventCounts::default();
    let mut systems = [AccountingSystem::default(), AccountingSystem::default()];

    for step in 1..STEPS {
        run.pass_days(6);
        let mut decision = None;
        if step % 2 == 0 {
            // Each kind of event comes once in order, and after that at random.
            let event = EVENTS.get(step as usize / 2 - 1).copied();
            let event = event.unwrap_or_else(|| run.rng.one_of(&[&EVENTS[..], &["moved"; 3]].concat()));
            eprintln!("QUIRE_SEED={seed}: {} {event}", at(step, 8).rfc3339());
            decision = run.apply_event(event, at(step, 8)).await;
            event_counts.count(event);
        }

        run.read_all(900, at(step, 14)).await;
        while finalize_month(&run.store, at(step, 15)).await.unwrap() {}
        if let Some(decision) = decision {
            accept_check(&run.store, &decision).await.unwrap();
        }

        run.owed.retain(|_, pages| *pages != 0);
        for (system, every) in systems.iter_mut().zip([1_u64, 5]) {
            if step % every != 4 % every {
                continue;
            }
            system.take_feed(&run.store, at(step, 16)).await;
            assert_eq!(
                system.invoiced(),
                run.owed,
                "QUIRE_SEED={seed}: the feed of every {every} steps, at {}",
                at(step, 16).rfc3339()
            );
        }
    }

    run.check_final_bills(seed).await;
    assert_eq!((run.machine_ids().await, event_counts.0.len()), (ids, EVENTS.len()), "QUIRE_SEED={seed}");
    run.store.close().await;
}

async fn run_seeds(postgres: Option<&Postgres>) {
    let (first_seed, rounds) = crate::seeds();
    for seed in first_seed..first_seed + rounds {
        let dir = tempfile::tempdir().unwrap();
        let url = postgres.map(|server| server.url(&format!("machines{seed}")).parse().unwrap());
        Box::pin(run_year(AdminStore::open(dir.path(), url.as_ref()).await.unwrap(), seed)).await;
    }
}

#[tokio::test]
async fn each_customer_is_billed_its_pages_on_sqlite() {
    run_seeds(None).await;
}

#[tokio::test]
#[ignore = "full tier"]
async fn each_customer_is_billed_its_pages_on_postgres() {
    let Some(server) = Postgres::start().unwrap() else { return };
    run_seeds(Some(&server)).await;
}
