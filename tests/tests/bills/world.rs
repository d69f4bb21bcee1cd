//! Scenario of the billing test: four months of one site.
//!
//! Printers have incidents, nodes are partitioned, machines are rolled back to earlier days, and operators
//! move, hide, merge and split devices.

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

/// When bills are written, and the midnights between which they bill: once before the cluster loses days for the second time,
/// which tells all again, and once at the end.
pub(crate) const BILLS: [&[&str]; 2] = [
    &["2024-01-01", "2024-02-01", "2024-03-01", "2024-03-29"],
    &["2024-01-01", "2024-02-01", "2024-03-01", "2024-04-01", "2024-05-01"],
];

/// When a day begins.
pub(crate) fn midnight(day: &str, zone: &TimeZone) -> u64 {
    let midnight = day.parse::<Date>().unwrap().to_zoned(zone.clone()).unwrap();
    u64::try_from(midnight.timestamp().as_millisecond()).unwrap()
}

/// An action on printers or nodes.
enum ScenarioStep {
    /// A printer answers at these addresses from now on.
    Move(usize, Vec<String>),
    /// A node is cut off.
    Cut(usize),
    Mend,
    /// The Web Admin is away for so many days.
    Away(u64),
    Copy,
    PutBack,
    Restore,
    Hide(usize),
    Show(usize),
    /// Of the devices of two printers, or of a single one that passes for two.
    Merge(usize, usize),
    Undo(usize),
    Split(usize),
}

pub(crate) struct BillingScenario {
    pub(crate) store: AdminStore,
    pub(crate) printers: Vec<BilledPrinter>,
    /// What each printer had printed at each full hour.
    pub(crate) printed: BTreeMap<u64, Vec<PageCounts>>,
    pub(crate) happened: EventCounts,
    chance: SeededRng,
    site: InMemorySite,
    start_ms: u64,
    now_ms: u64,
    plan: Vec<(u64, ScenarioStep)>,
    hidden: Vec<usize>,
    /// Printers that passed for one device, and whose pages may have been billed as each other's.
    mixed: Vec<[usize; 2]>,
    /// The numbers of merges, by their first printer.
    merged: BTreeMap<usize, u64>,
    copied_ms: u64,
    /// Until then there is no Web Admin.
    away_ms: u64,
}

impl BillingScenario {
    pub(crate) async fn new(store: AdminStore, seed: u64) -> BillingScenario {
        let start_ms = midnight(BILLS[0][0], &TimeZone::UTC);
        let mut world = BillingScenario {
            store: store.clone(),
            printers: Vec::new(),
            printed: BTreeMap::new(),
            happened: EventCounts::default(),
            chance: SeededRng::new(seed),
            site: InMemorySite::new(store, start_ms).await,
            start_ms,
            now_ms: start_ms,
            plan: Vec::new(),
            hidden: Vec::new(),
            mixed: Vec::new(),
            merged: BTreeMap::new(),
            copied_ms: 0,
            away_ms: 0,
        };
        world.plan_accidents();
        world.plan_printers();
        world.plan_operators();
        world.add_press();
        world.plan.sort_by_key(|(at_ms, _)| Reverse(*at_ms));
        world
    }

    /// Something happens at about this day.
    fn at(&mut self, day: u64, act: ScenarioStep) {
        let hours = day * 24 + self.chance.within(0..24);
        self.plan.push((self.start_ms + hours * HOUR, act));
    }

    /// Two nodes read the same printers for some days, also as months end. The Web Admin is away while operators decide. Twice the
    /// cluster loses days, the second time with the end of March.
    fn plan_accidents(&mut self) {
        for (n, from, to) in [(0, 8, 11), (1, 29, 32), (0, 58, 62), (1, 71, 73), (0, 102, 105)] {
            self.at(from, ScenarioStep::Cut(n));
            self.at(to, ScenarioStep::Mend);
        }
        for (from, days) in [(17, 6), (51, 8), (99, 7)] {
            self.at(from, ScenarioStep::Away(days));
        }
        // From before the end of January until that is final. Nothing of it is left to chance, so that a seed means the same.
        self.plan.push((self.start_ms + 30 * DAY, ScenarioStep::Away(7)));
        for (from, to, act) in [(44, 47, ScenarioStep::PutBack), (89, 93, ScenarioStep::Restore)] {
            self.at(from, ScenarioStep::Copy);
            self.at(to, act);
        }
    }

    fn add(
        &mut self,
        fates: &'static [PrinterIncident],
        change: impl FnOnce(BilledPrinter, &mut SeededRng) -> BilledPrinter,
    ) -> usize {
        let n = self.printers.len();
        let number = u8::try_from(n).unwrap();
        let printer = BilledPrinter::new(number, self.start_ms, fates, &mut self.chance);
        self.printers.push(change(printer, &mut self.chance));
        n
    }

    /// One that is there from the beginning, at this many addresses.
    fn add_at(&mut self, addresses: usize, fates: &'static [PrinterIncident]) -> usize {
        let n = self.add(fates, |printer, _| printer);
        self.settle(n, addresses)
    }

    fn settle(&mut self, n: usize, addresses: usize) -> usize {
        let homes = (0..addresses).map(|more| address(n % 2, n + 1 + 40 * more)).collect();
        self.printers[n].move_to(homes, self.start_ms);
        n
    }

    fn plan_printers(&mut self) {
        use PrinterIncident::{Elsewhere, Half, Higher, Lower, Near, Off, Reset};
        const QUIET: &[PrinterIncident] = &[Off, Half];
        let fates: [&[PrinterIncident]; 9] = [
            QUIET,
            &[Off, Half, Reset],
            &[Off, Half, Reset],
            &[Off, Half, Lower],
            &[Off, Half, Lower],
            &[Off, Half, Higher],
            &[Off, Half, Higher, Lower, Reset],
            &[Off, Near],
            &[Off, Elsewhere],
        ];
        for fates in fates {
            self.add_at(1, fates);
        }
        for _ in 0..2 {
            let n = self.add(QUIET, BilledPrinter::near_the_end);
            self.settle(n, 1);
        }
        // A cable and a radio.
        self.add_at(2, QUIET);
        // Another one takes its place; the second time in days that the cluster loses, and the former one comes back elsewhere.
        for (day, back) in [(25, None), (45, Some(56))] {
            // It is never off, so that nothing but its readings says of the second one who it is.
            let (old, new) = (self.add_at(1, QUIET), self.add(&[Half], |printer, _| printer));
            let home = self.printers[old].homes.clone();
            self.at(day, ScenarioStep::Move(old, Vec::new()));
            self.at(day + 1, ScenarioStep::Move(new, home));
            if let Some(day) = back {
                self.at(day, ScenarioStep::Move(old, vec![address(1 - old % 2, 120 + old)]));
            }
        }
        // To another subnet and back, one of the ways in days that are lost.
        for days in [[22, 80], [46, 91]] {
            let n = self.add_at(1, QUIET);
            let home = self.printers[n].homes.clone();
            self.at(days[0], ScenarioStep::Move(n, vec![address(1 - n % 2, 120 + n)]));
            self.at(days[1], ScenarioStep::Move(n, home));
        }
    }

    /// Nobody decides anything in days that are lost: it would have to be done again.
    fn plan_operators(&mut self) {
        const QUIET: &[PrinterIncident] = &[PrinterIncident::Off, PrinterIncident::Half];
        for (from, to) in [(14, 35), (52, 78)] {
            let n = self.add_at(1, QUIET);
            self.at(from, ScenarioStep::Hide(n));
            self.at(to, ScenarioStep::Show(n));
        }
        for day in [20, 64] {
            let n = self.add(QUIET, |printer, _| printer.nameless());
            self.settle(n, 2);
            self.at(day, ScenarioStep::Merge(n, n));
        }
        for (day, parts) in [(18, 28), (54, 68)] {
            let (one, other) = (self.add_at(1, QUIET), self.add_at(1, QUIET));
            self.at(day, ScenarioStep::Merge(one, other));
            self.at(parts, if day < 50 { ScenarioStep::Undo(one) } else { ScenarioStep::Split(other) });
        }
    }

    /// A new press prints nothing before its first Thursday, and more than any office printer from then on. Its chances are its
    /// own, so that a seed means the same without it.
    fn add_press(&mut self) {
        let n = self.printers.len();
        let press = BilledPrinter::new(u8::try_from(n).unwrap(), self.start_ms, &[], &mut SeededRng::new(0));
        self.printers.push(press.press(self.start_ms + 3 * DAY));
        self.settle(n, 1);
    }

    /// Simulates until this time. Afterwards the Web Admin has all readings.
    pub(crate) async fn run_until(&mut self, until_ms: u64) {
        while self.now_ms < until_ms {
            let now_ms = self.now_ms;
            self.write_down();
            while let Some((_, act)) = self.plan.pop_if(|(at_ms, _)| *at_ms <= now_ms) {
                self.act(now_ms, act).await;
            }
            for printer in &mut self.printers {
                printer.advance_hour(now_ms, &mut self.chance, &mut self.happened);
            }
            let hour = (now_ms - self.start_ms) / HOUR;
            if hour % 12 == 4 {
                self.read(now_ms, hour % 72 == 4).await;
            }
            self.now_ms += HOUR;
        }
        self.write_down();
        self.talk(until_ms, false).await;
    }

    /// A printer, and the other one where it was mixed up with one.
    pub(crate) fn mixed_up(&self, printer: usize) -> Vec<&BilledPrinter> {
        let pair = self.mixed.iter().find(|pair| pair.contains(&printer));
        let both = pair.map_or(vec![printer], |pair| pair.to_vec());
        both.into_iter().map(|n| &self.printers[n]).collect()
    }

    fn write_down(&mut self) {
        let printed = self.printers.iter().map(|printer| printer.printed).collect();
        self.printed.insert(self.now_ms, printed);
    }

    /// Nodes read, now and then search, hand in and tell the Web Admin.
    async fn read(&mut self, now_ms: u64, sweeps: bool) {
        while self.away_ms <= now_ms && finalize_month(&self.store, Millis(now_ms)).await.unwrap() {}
        self.site.renew(now_ms, Link::default());
        self.site.read(now_ms, &mut self.printers, &mut self.happened);
        let twice = self.chance.within(0..10) == 0;
        self.hand_in(now_ms + 50 * 60_000, twice);
        if sweeps {
            self.site.sweep(now_ms, &mut self.printers, &mut self.happened);
            self.hand_in(now_ms + HOUR, false);
        }
        match self.chance.within(0..8) {
            _ if now_ms < self.away_ms => {}
            0..4 => {}
            4 => self.talk(now_ms + HOUR, true).await,
            _ => self.talk(now_ms + HOUR, false).await,
        }
    }

    fn hand_in(&mut self, now_ms: u64, twice: bool) {
        self.site.commit_spools(now_ms, twice, &mut self.happened);
        for (n, printer) in self.printers.iter_mut().enumerate() {
            printer.ledger.note_record(|node| self.site.is_heard(node), self.hidden.contains(&n));
        }
    }

    async fn talk(&mut self, now_ms: u64, breaks: bool) {
        let arrived = self.site.upload(now_ms, breaks, &mut self.happened).await;
        for (whose, n) in arrived {
            if !self.printers[whose].ledger.note_arrival(n) {
                self.happened.count("readings sent twice");
            }
        }
        for n in &self.hidden {
            self.printers[*n].ledger.hold_back();
        }
    }

    async fn act(&mut self, now_ms: u64, act: ScenarioStep) {
        match act {
            ScenarioStep::Move(n, homes) => {
                self.happened.count("printers moved or replaced");
                self.printers[n].move_to(homes, now_ms);
            }
            ScenarioStep::Cut(n) => {
                self.happened.count("nodes cut off");
                self.site.cut(now_ms, n);
                self.tell_all(now_ms, "a node is cut off: two read what it had");
            }
            ScenarioStep::Mend => {
                self.site.reconnect(now_ms);
                self.tell_all(now_ms, "it is back, and hands in its spool");
            }
            ScenarioStep::Away(days) => {
                self.happened.count("weeks without a Web Admin");
                self.away_ms = now_ms + days * DAY;
            }
            ScenarioStep::Copy => {
                self.copied_ms = now_ms;
                self.site.keep_copy();
            }
            ScenarioStep::PutBack => {
                self.happened.count("clusters put back to a copy");
                // Another node led in the days that are lost, and the Web Admin knows it.
                self.talk(now_ms, true).await;
                self.talk(now_ms, false).await;
                self.site.roll_back();
                self.lose_days(now_ms, "all nodes are put back to");
            }
            ScenarioStep::Restore => {
                self.happened.count("backups restored");
                self.site.restore(now_ms).await;
                self.lose_days(now_ms, "a new cluster goes on from the backup of");
            }
            ScenarioStep::Hide(n) => {
                self.hidden.push(n);
                self.hide(now_ms);
                self.printers[n].ledger.event(now_ms, "hidden from the Web Admin");
            }
            ScenarioStep::Show(n) => {
                self.happened.count("hidden printers shown again");
                self.hidden.retain(|hidden| *hidden != n);
                self.hide(now_ms);
                self.printers[n].ledger.event(now_ms, "shown to the Web Admin again");
            }
            ScenarioStep::Merge(one, other) => self.merge(now_ms, (one, other)),
            ScenarioStep::Undo(n) => {
                self.happened.count("merges taken back");
                self.site.decide(now_ms, Decision::Undo(self.merged[&n]));
                self.printers[n].ledger.event(now_ms, "the merge is taken back");
            }
            ScenarioStep::Split(n) => {
                self.happened.count("devices split");
                let evidence = self.printers[n].evidence();
                let device = self.site.devices_with(&evidence[0]).remove(0);
                self.site.decide(now_ms, Decision::Split(Split { device, evidence }));
                self.printers[n].ledger.event(now_ms, "split from the other one");
            }
        }
    }

    fn merge(&mut self, now_ms: u64, (one, other): (usize, usize)) {
        let devices = [one, other].map(|n| self.site.devices_with(&self.printers[n].evidence()[0]));
        let into = devices[0].first().cloned();
        let from = devices[1].iter().find(|id| into.as_ref() != Some(*id)).cloned();
        let Some((into, from)) = into.zip(from) else {
            // The second one was not found yet.
            let later = now_ms + HOUR;
            let place = self.plan.partition_point(|(at_ms, _)| later < *at_ms);
            return self.plan.insert(place, (later, ScenarioStep::Merge(one, other)));
        };
        self.happened.count(if one == other { "two devices that are one merged" } else { "wrong merges" });
        let what = format!("an operator merges devices {into} and {from}");
        let number = self.site.decide(now_ms, Decision::Merge(Merge { into, from }));
        self.merged.insert(one, number);
        if one != other {
            self.mixed.push([one, other]);
        }
        for n in [one, other] {
            self.printers[n].ledger.event(now_ms, what.as_str());
        }
    }

    fn hide(&mut self, now_ms: u64) {
        let homes = self.hidden.iter().flat_map(|n| &self.printers[*n].homes);
        let hide = homes.map(|home| home.replace(":161", "/32")).collect();
        self.site.hide(now_ms, hide);
    }

    fn lose_days(&mut self, now_ms: u64, what: &str) {
        let copied_ms = self.copied_ms;
        self.tell_all(now_ms, &format!("{what} {}", Millis(copied_ms).rfc3339()));
        for printer in &mut self.printers {
            printer.ledger.excuse(copied_ms, now_ms);
        }
    }

    fn tell_all(&mut self, now_ms: u64, what: &str) {
        for printer in &mut self.printers {
            printer.ledger.event(now_ms, what);
        }
    }
}

/// In the subnet of a node.
fn address(node: usize, host: usize) -> String {
    format!("10.0.{}.{host}:161", node + 1)
}
