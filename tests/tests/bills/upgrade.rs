//! Billing across an upgrade from cluster version 8 to 9 in the middle of a month.
//!
//! The upgraded program reads more of the same printers: a vendor's total instead of sheets, a mono count of
//! black-only printers, and large pages by colour. It also recognises a press and its controller as one device. The
//! two nodes are upgraded days apart in February, so January shows the old bills, February the change, and March the
//! new.
//!
//! With a fail-over in between, old and new nodes read the same printers alternately and at the same time. February is
//! then checked against bounds; every other figure is checked exactly.

use std::collections::BTreeMap;

use jiff::tz::TimeZone;
use quire_admin::billing::bills::finalize_month;
use quire_admin::billing::report::{usage, usage_sums};
use quire_admin::billing::usage::UsageLine;
use quire_admin::model::period::Period;
use quire_admin::store::AdminStore;
use quire_coordinator::version::{MIN_CLUSTER_VERSION, VERSION_9};
use quire_proto::address::Mac;
use quire_proto::id::Millis;
use quire_proto::reading::{Facts, Reading, Via};
use quire_proto::store::Link;

use crate::ledger::{DAY, HOUR};
use crate::printer::{EventCounts, SeededRng};
use crate::site::{InMemorySite, READ_INTERVAL};
use crate::world::midnight;

const MONTHS: [&str; 4] = ["2024-01-01", "2024-02-01", "2024-03-01", "2024-04-01"];
const JANUARY: usize = 0;
const FEBRUARY: usize = 1;
const MARCH: usize = 2;

/// More copies than a press prints in a run. With this many, version 8 takes the press's two agents for two devices
/// all the time; with fewer, only until the controller's total has passed the engine's first total.
const MANY_COPIES: u64 = 50_000;

const STANDARD_TOTAL_OID: &str = "1.3.6.1.2.1.43.10.2.1.4.1.1";
const VENDOR_TOTAL_OID: &str = "1.3.6.1.4.1.99999.1";

/// What a machine has printed since the run began.
#[derive(Clone, Copy, Debug, Default)]
struct Printed {
    impressions: u64,
    sheets: u64,
    color: u64,
    copies: u64,
    large_mono: u64,
    large_color: u64,
}

/// Selects one figure of [`Printed`].
type PrintedCount = fn(Printed) -> u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MachineKind {
    /// Reports only a total in impressions, until the upgrade adds mono.
    BlackOnly,
    /// The same, and it boots during its first read by an upgraded node.
    BootingBlackOnly,
    /// Counts sheets, until the upgrade finds the vendor's total in impressions, which is far higher.
    SheetsThenImpressions,
    /// The upgrade prefers a vendor's total that is lower than the standard one.
    LowerVendorTotal,
    Sheets,
    Feet,
    /// The upgrade adds large pages by colour.
    Large,
    /// A press with a controller at the next address. Each of them answers from its given day of the run on.
    Press {
        engine_day: u64,
        controller_day: u64,
        /// What the controller's total lacks when the run begins.
        earlier_copies: u64,
    },
}

const MACHINES: [MachineKind; 12] = [
    MachineKind::BlackOnly,
    MachineKind::BootingBlackOnly,
    MachineKind::SheetsThenImpressions,
    MachineKind::LowerVendorTotal,
    MachineKind::Sheets,
    MachineKind::Feet,
    MachineKind::Large,
    MachineKind::Press { engine_day: 0, controller_day: 0, earlier_copies: 313 },
    MachineKind::Press { engine_day: 0, controller_day: 0, earlier_copies: MANY_COPIES },
    MachineKind::Press { engine_day: 55, controller_day: 55, earlier_copies: 313 },
    MachineKind::Press { engine_day: 55, controller_day: 57, earlier_copies: 313 },
    MachineKind::Press { engine_day: 57, controller_day: 55, earlier_copies: 313 },
];

/// One read of a machine's engine.
#[derive(Clone, Copy, Debug)]
struct EngineRead {
    at_ms: u64,
    by_upgraded_node: bool,
    printed: Printed,
}

#[derive(Debug)]
struct Machine {
    number: u8,
    kind: MachineKind,
    printed: Printed,
    reads: Vec<EngineRead>,
}

impl Machine {
    fn serial(&self) -> String {
        format!("UPGR{:04}X", self.number)
    }

    /// The engine's address and the controller's. All are in the unit of the node that is upgraded first.
    fn addresses(&self) -> [String; 2] {
        [1, 2].map(|host| format!("10.0.1.{}:161", 2 * self.number + host))
    }

    fn print(&mut self, rng: &mut SeededRng) {
        let one_sided = rng.within(10..60);
        let two_sided = rng.within(10..60);

        let printed = &mut self.printed;
        printed.impressions += one_sided + 2 * two_sided;
        printed.sheets += one_sided + two_sided;
        printed.color += two_sided;
        printed.copies += rng.within(1..10);
        printed.large_mono += rng.within(1..10);
        printed.large_color += rng.within(1..10);
    }

    /// The counters that a node reads, as `(field, value, source)`, and the unit of the total.
    fn counters(&self, is_upgraded: bool, is_controller: bool) -> (Vec<(&str, u64, &str)>, Option<&str>) {
        let Printed { impressions, sheets, color, copies, large_mono, large_color } = self.printed;
        let total = 400_000 + impressions;
        let by_color = |total: u64| {
            let color = 90_000 + color;
            vec![
                ("total", total, STANDARD_TOTAL_OID),
                ("mono", total - color, "1.3.6.1.4.1.99999.2"),
                ("color", color, "1.3.6.1.4.1.99999.3"),
            ]
        };
        let black = |total, source| vec![("total", total, source), ("mono", total, source)];

        match self.kind {
            MachineKind::BootingBlackOnly if is_upgraded && self.upgraded_reads().next().is_none() => {
                (black(0, STANDARD_TOTAL_OID), None)
            }
            MachineKind::BlackOnly | MachineKind::BootingBlackOnly if is_upgraded => {
                (black(total, STANDARD_TOTAL_OID), None)
            }
            MachineKind::SheetsThenImpressions if is_upgraded => (black(total, VENDOR_TOTAL_OID), None),
            MachineKind::LowerVendorTotal if is_upgraded => {
                (vec![("total", total - 700, VENDOR_TOTAL_OID)], None)
            }
            MachineKind::BlackOnly | MachineKind::BootingBlackOnly | MachineKind::LowerVendorTotal => {
                (vec![("total", total, STANDARD_TOTAL_OID)], None)
            }
            MachineKind::SheetsThenImpressions | MachineKind::Sheets => {
                (vec![("total", 250_000 + sheets, STANDARD_TOTAL_OID)], Some("sheets"))
            }
            MachineKind::Feet => (vec![("total", 8_000 + 3 * sheets, STANDARD_TOTAL_OID)], Some("feet")),
            MachineKind::Large if is_upgraded => {
                let large = vec![
                    ("large_mono", 7_000 + large_mono, "1.3.6.1.4.1.99999.4"),
                    ("large_color", 3_000 + large_color, "1.3.6.1.4.1.99999.5"),
                ];
                ([by_color(total), large].concat(), None)
            }
            MachineKind::Press { earlier_copies, .. } if is_controller => {
                (by_color(total - earlier_copies - copies), None)
            }
            MachineKind::Large | MachineKind::Press { .. } => (by_color(total), None),
        }
    }

    /// What the engine or the controller answers on a day of the run. `None` if it does not exist, or not yet.
    fn answer(&mut self, is_controller: bool, day: u64, at_ms: u64, is_upgraded: bool) -> Option<Reading> {
        let first_day = match (self.kind, is_controller) {
            (MachineKind::Press { controller_day, .. }, true) => controller_day,
            (MachineKind::Press { engine_day, .. }, false) => engine_day,
            (_, true) => return None,
            (_, false) => 0,
        };
        if day < first_day {
            return None;
        }

        let facts = Facts {
            vendor: Some("Konica Minolta".to_owned()),
            model: Some(format!(
                "KONICA MINOLTA AccurioPrint C4065{}",
                if is_controller { " IC-607" } else { "" }
            )),
            serial: Some(self.serial()),
            mac: Mac::new(&[0x00, 0x20, 0x6b, 0x77, self.number, is_controller.into()]),
            ..Facts::default()
        };
        let mut reading = Reading { facts: facts.into(), via: vec![Via::SnmpV2c], ..Reading::default() };

        let (values, unit) = self.counters(is_upgraded, is_controller);
        reading.counters.unit = unit.map(str::to_owned);
        for (field, value, source) in values {
            let counters = &mut reading.counters;
            let counter = match field {
                "total" => &mut counters.total,
                "mono" => &mut counters.mono,
                "color" => &mut counters.color,
                "large_mono" => &mut counters.large_mono,
                _ => &mut counters.large_color,
            };
            *counter = Some(value);
            reading.sources.insert(format!("counters.{field}"), source.to_owned());
        }

        if !is_controller {
            self.reads.push(EngineRead { at_ms, by_upgraded_node: is_upgraded, printed: self.printed });
        }
        Some(reading)
    }

    fn upgraded_reads(&self) -> impl Iterator<Item = &EngineRead> {
        self.reads.iter().filter(|read| read.by_upgraded_node)
    }

    /// What had been printed at the last read up to a time, or else at the first read.
    fn printed_by(&self, at_ms: u64) -> Printed {
        self.reads.iter().rfind(|read| read.at_ms <= at_ms).unwrap_or(&self.reads[0]).printed
    }
}

/// A finished run.
struct UpgradeRun {
    machines: Vec<Machine>,
    store: AdminStore,
    ends: [u64; 4],
}

impl UpgradeRun {
    /// Runs until March is final. With `fails_over`, the upgraded node is cut off for two days while the other
    /// one is still old.
    async fn new(store: AdminStore, seed: u64, fails_over: bool) -> UpgradeRun {
        let ends = MONTHS.map(|day| midnight(day, &TimeZone::UTC));
        let mut rng = SeededRng::new(seed);
        let mut event_counts = EventCounts::default();
        let machine =
            |(number, kind)| Machine { number, kind, printed: Printed::default(), reads: Vec::new() };
        let mut run = UpgradeRun { machines: (0..).zip(MACHINES).map(machine).collect(), store, ends };
        let mut site = InMemorySite::at_version(run.store.clone(), ends[0], MIN_CLUSTER_VERSION).await;
        let upgrade_days = [rng.within(39..44), rng.within(49..54)];
        let mut january = None;

        for round in 0..(ends[3] - ends[0] + 6 * DAY) / READ_INTERVAL {
            let now_ms = ends[0] + round * READ_INTERVAL + 4 * HOUR;
            let day = (now_ms - ends[0]) / DAY;
            while finalize_month(&run.store, Millis(now_ms)).await.unwrap() {}
            site.renew(now_ms, Link::default());

            if round == 2 * upgrade_days[0] {
                january = Some(format!("{:?}", run.lines(JANUARY).await));
            } else if fails_over && round == 2 * 45 {
                site.cut_off(now_ms, 0);
            } else if fails_over && round == 2 * 47 {
                site.reconnect(now_ms);
            } else if round == 2 * upgrade_days[1] {
                assert!(!site.has_meter("large_mono"), "an old member would have no such meter");
                site.upgrade(now_ms, VERSION_9);
            }

            run.machines.iter_mut().for_each(|machine| machine.print(&mut rng));
            let addresses: Vec<String> = run.machines.iter().flat_map(Machine::addresses).collect();
            site.poll(now_ms, &addresses, |node, n, at_ms| {
                run.machines[n / 2].answer(n % 2 == 1, day, at_ms, upgrade_days[node] <= day)
            });
            site.commit_spools(now_ms + HOUR, false, &mut event_counts);
            site.upload(now_ms + HOUR, false, &mut event_counts).await;
        }

        assert!(site.has_meter("large_mono") && site.has_meter("large_color"));
        assert_eq!(january, Some(format!("{:?}", run.lines(JANUARY).await)), "a final month changed");
        run
    }

    fn period(&self, month: usize) -> Period {
        Period { from: Millis(self.ends[month]), to: Millis(self.ends[month + 1]) }
    }

    /// The bill of a month, by serial number.
    async fn lines(&self, month: usize) -> BTreeMap<String, Vec<UsageLine>> {
        let mut lines: BTreeMap<String, Vec<UsageLine>> = BTreeMap::new();
        for line in usage(&self.store, None, self.period(month), None, 1_000).await.unwrap() {
            assert!(line.is_final, "{line:?}");
            lines.entry(line.serial.clone().unwrap()).or_default().push(line);
        }
        lines
    }

    /// A machine's lines of January, February and March.
    async fn bills(&self, machine: &Machine) -> Vec<Vec<UsageLine>> {
        let mut bills = Vec::new();
        for month in [JANUARY, FEBRUARY, MARCH] {
            bills.push(self.lines(month).await.remove(&machine.serial()).unwrap_or_default());
        }
        bills
    }

    /// What a machine printed between its last reads before the two ends of a month.
    fn due(&self, machine: &Machine, month: usize, count: PrintedCount) -> u64 {
        count(machine.printed_by(self.ends[month + 1])) - count(machine.printed_by(self.ends[month]))
    }

    /// What it printed in February from the `n`-th read by an upgraded node on, counted from 0.
    fn due_since_upgrade(&self, machine: &Machine, n: usize, count: PrintedCount) -> u64 {
        count(machine.printed_by(self.ends[MARCH])) - count(machine.upgraded_reads().nth(n).unwrap().printed)
    }

    /// What it printed in February until the last read before the upgrade.
    fn due_until_upgrade(&self, machine: &Machine, count: PrintedCount) -> u64 {
        let upgraded_ms = machine.upgraded_reads().next().unwrap().at_ms;
        count(machine.printed_by(upgraded_ms - 1)) - count(machine.printed_by(self.ends[FEBRUARY]))
    }

    async fn check_printer(&self, machine: &Machine, fails_over: bool) {
        let kind = machine.kind;
        let bills = self.bills(machine).await;
        assert!(bills.iter().all(|lines| lines.len() == 1), "{kind:?}: {bills:?}");

        // Each of these gives one figure for January, February and March.
        let billed = |figure: fn(&UsageLine) -> Option<u64>| [0, 1, 2].map(|month| figure(&bills[month][0]));
        let due = |count| [JANUARY, FEBRUARY, MARCH].map(|month| Some(self.due(machine, month, count)));
        // For a counter that is first known at the `n`-th read by an upgraded node.
        let due_from_read =
            |n, count| [None, Some(self.due_since_upgrade(machine, n, count)), due(count)[MARCH]];

        let impressions = billed(|line| line.by_unit.impressions.map(i64::cast_unsigned));
        let sheets = billed(|line| line.by_unit.sheets);
        let total = billed(|line| line.counted.total);
        let mono = billed(|line| line.counted.mono);
        let sides: PrintedCount = |printed| printed.impressions;
        let paper: PrintedCount = |printed| printed.sheets;

        match kind {
            MachineKind::BlackOnly => assert_eq!((total, mono), (due(sides), due_from_read(0, sides))),
            MachineKind::BootingBlackOnly => assert_eq!((total, mono), (due(sides), due_from_read(1, sides))),
            MachineKind::Sheets => {
                assert_eq!((total, sheets, impressions), (due(paper), due(paper), [None; 3]))
            }
            MachineKind::Feet => {
                let feet = billed(|line| line.by_unit.other.get("feet").copied());
                assert_eq!(
                    (feet, sheets, impressions),
                    (due(|printed| 3 * printed.sheets), [None; 3], [None; 3])
                );
            }
            MachineKind::Large => {
                assert_eq!(
                    (total, billed(|line| line.counted.color)),
                    (due(sides), due(|printed| printed.color))
                );
                assert_eq!(
                    billed(|line| line.used.large_mono),
                    due_from_read(0, |printed| printed.large_mono)
                );
                assert_eq!(
                    billed(|line| line.used.large_color),
                    due_from_read(0, |printed| printed.large_color)
                );
            }
            MachineKind::SheetsThenImpressions => {
                assert_eq!((sheets[JANUARY], sheets[MARCH]), (due(paper)[JANUARY], None));
                assert_eq!((impressions[JANUARY], impressions[MARCH]), (None, due(sides)[MARCH]));
                assert_eq!(mono, due_from_read(0, sides));

                let before = self.due_until_upgrade(machine, paper);
                let after = self.due_since_upgrade(machine, 0, sides);
                // The vendor's total also covers the days on which the old node read sheets again.
                assert_eq!(total[FEBRUARY], Some(before + after));
                assert_eq!(sheets[FEBRUARY].unwrap() + impressions[FEBRUARY].unwrap(), before + after);
                assert!(sheets[FEBRUARY] == Some(before) || fails_over && sheets[FEBRUARY] > Some(before));
            }
            MachineKind::LowerVendorTotal => {
                assert_eq!((total[JANUARY], total[MARCH]), (due(sides)[JANUARY], due(sides)[MARCH]));
                // A lower count from another source waits for a second reading.
                let min = self.due_until_upgrade(machine, sides) + self.due_since_upgrade(machine, 1, sides);
                let max = if fails_over { due(sides)[FEBRUARY] } else { Some(min) };
                assert!((Some(min)..=max).contains(&total[FEBRUARY]), "{total:?}, not {min} to {max:?}");
            }
            MachineKind::Press { .. } => unreachable!("a press has two agents"),
        }
    }

    /// A press is one device from version 9 on, and over all months it is billed for what its engine counted.
    async fn check_press(&self, machine: &Machine, engine_day: u64, controller_day: u64) {
        let kind = machine.kind;
        let bills = self.bills(machine).await;

        let lines: Vec<usize> = bills.iter().map(Vec::len).collect();
        let in_january = match kind {
            MachineKind::Press { earlier_copies: MANY_COPIES, .. } => 2,
            _ => usize::from(engine_day == 0),
        };
        assert_eq!(lines, [in_january, 1, 1], "{kind:?}");

        let billed =
            |month: usize| -> u64 { bills[month].iter().map(|line| line.counted.total.unwrap()).sum() };
        let due = |month| self.due(machine, month, |printed| printed.impressions);
        let all_billed: u64 = (0..3).map(billed).sum();
        let all_due: u64 = (0..3).map(due).sum();
        if controller_day < engine_day {
            // The controller's own counters are billed until the engine is found, without the copies.
            let before_engine = machine.reads[0].printed.impressions;
            assert!(
                all_due < all_billed && all_billed < all_due + before_engine,
                "{all_billed} of {all_due}"
            );
            assert_eq!(billed(MARCH), due(MARCH), "{kind:?}");
        } else {
            assert_eq!(
                all_billed,
                all_due,
                "{kind:?}: {:?}",
                [0, 1, 2].map(|month| (billed(month), due(month)))
            );
        }

        let engine_total = 400_000 + machine.printed_by(self.ends[3]).impressions;
        assert_eq!(bills[MARCH][0].end.counters.total, Some(engine_total), "{kind:?}");
    }

    /// The sums of a month include every device, and keep different units apart.
    async fn check_sums(&self, month: usize) {
        let lines: Vec<UsageLine> = self.lines(month).await.into_values().flatten().collect();
        let sums = usage_sums(&self.store, None, self.period(month)).await.unwrap();
        let [sum] = &sums[..] else { panic!("{sums:?}") };

        let sheets = sum.by_unit.sheets.unwrap();
        let feet = sum.by_unit.other["feet"];
        let totals: u64 = lines.iter().filter_map(|line| line.counted.total).sum();
        assert_eq!(sum.used.total.unwrap().cast_unsigned() + sheets + feet, totals, "{sum:?}");
        assert_eq!(sheets, lines.iter().filter_map(|line| line.by_unit.sheets).sum::<u64>());
        assert_eq!(sum.used.large_color.is_some(), month != JANUARY);
    }
}

#[tokio::test]
#[ignore = "full tier"]
async fn mid_month_upgrade_bills_no_page_twice_and_never_a_lifetime_count() {
    let (first_seed, rounds) = crate::seeds();
    for (seed, fails_over) in (first_seed..first_seed + rounds).flat_map(|seed| [(seed, false), (seed, true)])
    {
        eprintln!("an upgrade in February, QUIRE_SEED={seed}, with a fail-over: {fails_over}");
        let dir = tempfile::tempdir().unwrap();
        let run = UpgradeRun::new(AdminStore::open(dir.path(), None).await.unwrap(), seed, fails_over).await;

        for machine in &run.machines {
            match machine.kind {
                MachineKind::Press { engine_day, controller_day, .. } => {
                    run.check_press(machine, engine_day, controller_day).await;
                }
                _ => run.check_printer(machine, fails_over).await,
            }
        }
        for month in [JANUARY, FEBRUARY, MARCH] {
            run.check_sums(month).await;
        }
        run.store.close().await;
    }
}
