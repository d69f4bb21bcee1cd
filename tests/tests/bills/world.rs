//! Scenario of the billing test: four months of one site.
//!
//! Printers have incidents, nodes are partitioned, the cluster is rolled back to earlier days, and operators move,
//! hide, merge and split devices.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use jiff::civil::Date;
use jiff::tz::TimeZone;
use quire_admin::billing::bills::finalize_month;
use quire_admin::store::AdminStore;
use quire_proto::id::Millis;
use quire_proto::store::decide_identity::What as Decision;
use quire_proto::store::{Link, Merge, Split};

use crate::ledger::{DAY, HOUR, PageCounts};
use crate::printer::{BilledPrinter, EventCounts, PrinterIncident, SeededRng};
use crate::site::InMemorySite;

/// The two points at which the bills are checked, each as the midnights that bound its periods. The first is before
/// the cluster loses days for the second time, after which it sends everything again. The second is at the end.
pub(crate) const BILLING_ROUNDS: [&[&str]; 2] = [
    &["2024-01-01", "2024-02-01", "2024-03-01", "2024-03-29"],
    &["2024-01-01", "2024-02-01", "2024-03-01", "2024-04-01", "2024-05-01"],
];

/// The time at which a day begins, in Unix milliseconds.
pub(crate) fn midnight(day: &str, zone: &TimeZone) -> u64 {
    let midnight = day.parse::<Date>().unwrap().to_zoned_datetime(zone.clone()).unwrap();
    u64::try_from(midnight.timestamp().as_millisecond()).unwrap()
}

/// An action on printers or nodes.
enum ScenarioStep {
    /// A printer answers at these addresses from now on.
    Move(usize, Vec<String>),
    /// A node is cut off from the cluster.
    CutOff(usize),
    Reconnect,
    /// The Web Admin is unreachable for this many days.
    WebAdminDown(u64),
    /// The cluster's state is saved, for the next `RollBack` or `Restore`.
    SaveCopy,
    RollBack,
    Restore,
    Hide(usize),
    Show(usize),
    /// Merges the devices of two printers, or the two devices for which one printer was taken.
    Merge(usize, usize),
    /// Undoes the merge whose first printer is this one.
    Undo(usize),
    Split(usize),
}

pub(crate) struct BillingScenario {
    pub(crate) store: AdminStore,
    pub(crate) printers: Vec<BilledPrinter>,
    /// What each printer had printed at each full hour.
    pub(crate) printed: BTreeMap<u64, Vec<PageCounts>>,
    pub(crate) event_counts: EventCounts,
    rng: SeededRng,
    site: InMemorySite,
    start_ms: u64,
    now_ms: u64,
    /// The steps that are still to come with their times, the latest first.
    plan: Vec<(u64, ScenarioStep)>,
    hidden: Vec<usize>,
    /// Pairs of printers that were merged into one device, and whose pages may have been billed as each other's.
    wrongly_merged: Vec<[usize; 2]>,
    /// The decision number of each merge, by its first printer.
    merge_decisions: BTreeMap<usize, u64>,
    copied_ms: u64,
    web_admin_down_until_ms: u64,
}

impl BillingScenario {
    pub(crate) async fn new(store: AdminStore, seed: u64) -> BillingScenario {
        let start_ms = midnight(BILLING_ROUNDS[0][0], &TimeZone::UTC);
        let mut world = BillingScenario {
            store: store.clone(),
            printers: Vec::new(),
            printed: BTreeMap::new(),
            event_counts: EventCounts::default(),
            rng: SeededRng::new(seed),
            site: InMemorySite::new(store, start_ms).await,
            start_ms,
            now_ms: start_ms,
            plan: Vec::new(),
            hidden: Vec::new(),
            wrongly_merged: Vec::new(),
            merge_decisions: BTreeMap::new(),
            copied_ms: 0,
            web_admin_down_until_ms: 0,
        };

        world.plan_outages();
        world.plan_printers();
        world.plan_operators();
        world.add_press();
        world.plan.sort_by_key(|(at_ms, _)| Reverse(*at_ms));
        world
    }

    /// Plans a step at a random hour of this day.
    fn plan_step(&mut self, day: u64, step: ScenarioStep) {
        let hours = day * 24 + self.rng.within(0..24);
        self.plan.push((self.start_ms + hours * HOUR, step));
    }

    /// A node is cut off several times, so that two nodes read the same printers for some days, also across the end of
    /// a month. The Web Admin is down while operators decide. The cluster loses days twice, the second time including
    /// the end of March.
    fn plan_outages(&mut self) {
        for (n, from, to) in [(0, 8, 11), (1, 29, 32), (0, 58, 62), (1, 71, 73), (0, 102, 105)] {
            self.plan_step(from, ScenarioStep::CutOff(n));
            self.plan_step(to, ScenarioStep::Reconnect);
        }

        for (from, days) in [(17, 6), (51, 8), (99, 7)] {
            self.plan_step(from, ScenarioStep::WebAdminDown(days));
        }
        // This outage lasts from before the end of January until that month is final. It takes no random draw, so that
        // existing seeds keep their meaning.
        self.plan.push((self.start_ms + 30 * DAY, ScenarioStep::WebAdminDown(7)));

        for (from, to, step) in [(44, 47, ScenarioStep::RollBack), (89, 93, ScenarioStep::Restore)] {
            self.plan_step(from, ScenarioStep::SaveCopy);
            self.plan_step(to, step);
        }
    }

    /// Adds a printer that has no address yet, and returns its index.
    fn add_printer(
        &mut self,
        incidents: &'static [PrinterIncident],
        customise: impl FnOnce(BilledPrinter, &mut SeededRng) -> BilledPrinter,
    ) -> usize {
        let n = self.printers.len();
        let number = u8::try_from(n).unwrap();
        let printer = BilledPrinter::new(number, self.start_ms, incidents, &mut self.rng);
        self.printers.push(customise(printer, &mut self.rng));
        n
    }

    /// Adds a printer that answers from the start, at this many addresses.
    fn add_placed_printer(&mut self, address_count: usize, incidents: &'static [PrinterIncident]) -> usize {
        let n = self.add_printer(incidents, |printer, _| printer);
        self.place_printer(n, address_count)
    }

    /// Gives printer `n` this many addresses from the start. Returns `n`.
    fn place_printer(&mut self, n: usize, address_count: usize) -> usize {
        let addresses = (0..address_count).map(|index| address(n % 2, n + 1 + 40 * index)).collect();
        self.printers[n].move_to(addresses, self.start_ms);
        n
    }

    fn plan_printers(&mut self) {
        use PrinterIncident::{
            HigherBoard, IncompleteAnswers, LowerBoard, NearBoard, Off, OtherSource, Reset,
        };
        const QUIET: &[PrinterIncident] = &[Off, IncompleteAnswers];
        let incident_lists: [&[PrinterIncident]; 9] = [
            QUIET,
            &[Off, IncompleteAnswers, Reset],
            &[Off, IncompleteAnswers, Reset],
            &[Off, IncompleteAnswers, LowerBoard],
            &[Off, IncompleteAnswers, LowerBoard],
            &[Off, IncompleteAnswers, HigherBoard],
            &[Off, IncompleteAnswers, HigherBoard, LowerBoard, Reset],
            &[Off, NearBoard],
            &[Off, OtherSource],
        ];
        for incidents in incident_lists {
            self.add_placed_printer(1, incidents);
        }

        for _ in 0..2 {
            let n = self.add_printer(QUIET, BilledPrinter::near_wrap);
            self.place_printer(n, 1);
        }

        // A printer with a wired and a wireless address.
        self.add_placed_printer(2, QUIET);

        // A printer is replaced by another at the same address. The second time, that happens in days that the cluster
        // loses, and the old printer comes back elsewhere.
        for (day, return_day) in [(25, None), (45, Some(56))] {
            let old = self.add_placed_printer(1, QUIET);
            // The new one is never off, so that only its readings show that it is another printer.
            let new = self.add_printer(&[IncompleteAnswers], |printer, _| printer);
            let addresses = self.printers[old].addresses.clone();
            self.plan_step(day, ScenarioStep::Move(old, Vec::new()));
            self.plan_step(day + 1, ScenarioStep::Move(new, addresses));
            if let Some(day) = return_day {
                self.plan_step(day, ScenarioStep::Move(old, vec![address(1 - old % 2, 120 + old)]));
            }
        }

        // A printer moves to another subnet and back. The second printer does so in days that the cluster loses.
        for days in [[22, 80], [46, 91]] {
            let n = self.add_placed_printer(1, QUIET);
            let addresses = self.printers[n].addresses.clone();
            self.plan_step(days[0], ScenarioStep::Move(n, vec![address(1 - n % 2, 120 + n)]));
            self.plan_step(days[1], ScenarioStep::Move(n, addresses));
        }
    }

    /// Plans the operators' decisions. None falls in days that the cluster loses, because it would have to be made
    /// again.
    fn plan_operators(&mut self) {
        const QUIET: &[PrinterIncident] = &[PrinterIncident::Off, PrinterIncident::IncompleteAnswers];
        for (from, to) in [(14, 35), (52, 78)] {
            let n = self.add_placed_printer(1, QUIET);
            self.plan_step(from, ScenarioStep::Hide(n));
            self.plan_step(to, ScenarioStep::Show(n));
        }

        for day in [20, 64] {
            let n = self.add_printer(QUIET, |printer, _| printer.nameless());
            self.place_printer(n, 2);
            self.plan_step(day, ScenarioStep::Merge(n, n));
        }

        for (day, separation_day) in [(18, 28), (54, 68)] {
            let one = self.add_placed_printer(1, QUIET);
            let other = self.add_placed_printer(1, QUIET);
            self.plan_step(day, ScenarioStep::Merge(one, other));
            self.plan_step(
                separation_day,
                if day < 50 { ScenarioStep::Undo(one) } else { ScenarioStep::Split(other) },
            );
        }
    }

    /// Adds a new press, which prints nothing before its first Thursday, and more than any office printer from then
    /// on. It has its own random generator, so that a seed means the same with or without it.
    fn add_press(&mut self) {
        let n = self.printers.len();
        let press = BilledPrinter::new(u8::try_from(n).unwrap(), self.start_ms, &[], &mut SeededRng::new(0));
        self.printers.push(press.into_press(self.start_ms + 3 * DAY));
        self.place_printer(n, 1);
    }

    /// Simulates until this time. Afterwards the Web Admin has all readings.
    pub(crate) async fn run_until(&mut self, until_ms: u64) {
        while self.now_ms < until_ms {
            let now_ms = self.now_ms;
            self.record_printed();
            while let Some((_, step)) = self.plan.pop_if(|(at_ms, _)| *at_ms <= now_ms) {
                self.run_step(now_ms, step).await;
            }

            for printer in &mut self.printers {
                printer.advance_hour(now_ms, &mut self.rng, &mut self.event_counts);
            }
            let hour = (now_ms - self.start_ms) / HOUR;
            if hour % 12 == 4 {
                self.read_round(now_ms, hour % 72 == 4).await;
            }
            self.now_ms += HOUR;
        }

        self.record_printed();
        self.upload(until_ms, false).await;
    }

    /// A printer, together with the other one if it was wrongly merged with one.
    pub(crate) fn with_wrongly_merged(&self, printer: usize) -> Vec<&BilledPrinter> {
        let pair = self.wrongly_merged.iter().find(|pair| pair.contains(&printer));
        let both = pair.map_or(vec![printer], |pair| pair.to_vec());
        both.into_iter().map(|n| &self.printers[n]).collect()
    }

    fn record_printed(&mut self) {
        let printed = self.printers.iter().map(|printer| printer.printed).collect();
        self.printed.insert(self.now_ms, printed);
    }

    /// One round of reads: the nodes read, sweep if `sweeps` is set, and commit. At random, the leader then uploads.
    async fn read_round(&mut self, now_ms: u64, sweeps: bool) {
        while self.web_admin_down_until_ms <= now_ms
            && finalize_month(&self.store, Millis(now_ms)).await.unwrap()
        {}

        self.site.renew(now_ms, Link::default());
        self.site.read(now_ms, &mut self.printers, &mut self.event_counts);
        let twice = self.rng.within(0..10) == 0;
        self.commit_spools(now_ms + 50 * 60_000, twice);

        if sweeps {
            self.site.sweep(now_ms, &mut self.printers, &mut self.event_counts);
            self.commit_spools(now_ms + HOUR, false);
        }

        match self.rng.within(0..8) {
            _ if now_ms < self.web_admin_down_until_ms => {}
            0..4 => {}
            4 => self.upload(now_ms + HOUR, true).await,
            _ => self.upload(now_ms + HOUR, false).await,
        }
    }

    fn commit_spools(&mut self, now_ms: u64, twice: bool) {
        self.site.commit_spools(now_ms, twice, &mut self.event_counts);
        for (n, printer) in self.printers.iter_mut().enumerate() {
            printer.ledger.note_commit(|node| self.site.is_connected(node), self.hidden.contains(&n));
        }
    }

    async fn upload(&mut self, now_ms: u64, fails_over: bool) {
        let arrived = self.site.upload(now_ms, fails_over, &mut self.event_counts).await;
        for index in arrived {
            if !self.printers[index.printer].ledger.note_arrival(index.reading) {
                self.event_counts.count("readings sent twice");
            }
        }

        for n in &self.hidden {
            self.printers[*n].ledger.excuse_unsent();
        }
    }

    async fn run_step(&mut self, now_ms: u64, step: ScenarioStep) {
        match step {
            ScenarioStep::Move(n, addresses) => {
                self.event_counts.count("printers moved or replaced");
                self.printers[n].move_to(addresses, now_ms);
            }
            ScenarioStep::CutOff(n) => {
                self.event_counts.count("nodes cut off");
                self.site.cut_off(now_ms, n);
                self.note_for_all(now_ms, "a node is cut off: both nodes read its printers");
            }
            ScenarioStep::Reconnect => {
                self.site.reconnect(now_ms);
                self.note_for_all(now_ms, "the node is back, and commits its spool");
            }
            ScenarioStep::WebAdminDown(days) => {
                self.event_counts.count("weeks without a Web Admin");
                self.web_admin_down_until_ms = now_ms + days * DAY;
            }
            ScenarioStep::SaveCopy => {
                self.copied_ms = now_ms;
                self.site.save_copy();
            }
            ScenarioStep::RollBack => {
                self.event_counts.count("clusters rolled back to a copy");
                // The fail-over makes another node lead in the days that will be lost, and the Web Admin learns its
                // claim.
                self.upload(now_ms, true).await;
                self.upload(now_ms, false).await;
                self.site.roll_back();
                self.lose_days(now_ms, "all nodes are rolled back to");
            }
            ScenarioStep::Restore => {
                self.event_counts.count("backups restored");
                self.site.restore(now_ms).await;
                self.lose_days(now_ms, "a new cluster goes on from the backup of");
            }
            ScenarioStep::Hide(n) => {
                self.hidden.push(n);
                self.apply_hidden(now_ms);
                self.printers[n].ledger.note_event(now_ms, "hidden from the Web Admin");
            }
            ScenarioStep::Show(n) => {
                self.event_counts.count("hidden printers shown again");
                self.hidden.retain(|hidden| *hidden != n);
                self.apply_hidden(now_ms);
                self.printers[n].ledger.note_event(now_ms, "shown to the Web Admin again");
            }
            ScenarioStep::Merge(one, other) => self.merge(now_ms, one, other),
            ScenarioStep::Undo(n) => {
                self.event_counts.count("merges undone");
                self.site.decide(now_ms, Decision::Undo(self.merge_decisions[&n]));
                self.printers[n].ledger.note_event(now_ms, "the merge is undone");
            }
            ScenarioStep::Split(n) => {
                self.event_counts.count("devices split");
                let evidence = self.printers[n].evidence();
                let device = self.site.devices_with(&evidence[0]).remove(0);
                self.site.decide(now_ms, Decision::Split(Split { device, evidence }));
                self.printers[n].ledger.note_event(now_ms, "split from the other one");
            }
        }
    }

    fn merge(&mut self, now_ms: u64, one: usize, other: usize) {
        let devices = [one, other].map(|n| self.site.devices_with(&self.printers[n].evidence()[0]));
        let into = devices[0].first().cloned();
        let from = devices[1].iter().find(|id| into.as_ref() != Some(*id)).cloned();
        let Some((into, from)) = into.zip(from) else {
            // The cluster has not found the second device yet. Try again in an hour.
            let later = now_ms + HOUR;
            let position = self.plan.partition_point(|(at_ms, _)| later < *at_ms);
            return self.plan.insert(position, (later, ScenarioStep::Merge(one, other)));
        };

        self.event_counts.count(if one == other {
            "two devices that are one merged"
        } else {
            "wrong merges"
        });
        let what = format!("an operator merges devices {into} and {from}");
        let number = self.site.decide(now_ms, Decision::Merge(Merge { into, from }));
        self.merge_decisions.insert(one, number);
        if one != other {
            self.wrongly_merged.push([one, other]);
        }

        for n in [one, other] {
            self.printers[n].ledger.note_event(now_ms, what.as_str());
        }
    }

    /// Makes the site hide exactly the printers in `hidden`.
    fn apply_hidden(&mut self, now_ms: u64) {
        let addresses = self.hidden.iter().flat_map(|n| &self.printers[*n].addresses);
        let prefixes = addresses.map(|address| address.replace(":161", "/32")).collect();
        self.site.hide(now_ms, prefixes);
    }

    /// Excuses all readings since the saved copy, which the cluster has lost.
    fn lose_days(&mut self, now_ms: u64, what: &str) {
        let copied_ms = self.copied_ms;
        self.note_for_all(now_ms, &format!("{what} {}", Millis(copied_ms).rfc3339()));
        for printer in &mut self.printers {
            printer.ledger.excuse(copied_ms, now_ms);
        }
    }

    fn note_for_all(&mut self, now_ms: u64, what: &str) {
        for printer in &mut self.printers {
            printer.ledger.note_event(now_ms, what);
        }
    }
}

/// An address in the subnet of the node at this index.
fn address(node: usize, host: usize) -> String {
    format!("10.0.{}.{host}:161", node + 1)
}
