//! A first sweep of a /8 under virtual time.
//!
//! Each node runs the real [`Scheduler`] on unit rows as its sweep marks would leave them. The SNMP engine is a model:
//! a pass sends as many packets as the real engine plans for it, and then waits for its last responses. A node's
//! passes send one after another, at its share of the rate. Commits take no time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use quire_coordinator::calendar::Schedule;
use quire_coordinator::schedule::scheduler::{OwnedUnit, Scheduler, Task, TaskLimits};
use quire_proto::id::{Millis, UnitId};
use quire_proto::store::{PassMark, SweepMark, UnitRow};
use quire_snmp::{Credential, SnmpOptions, Sweep};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

const SITES: usize = 10;
const NODES: usize = 3;
/// The /24s of a /8.
const UNITS: usize = 1 << 16;
/// The units that have printers.
const POPULATED_UNITS: usize = 2_000;
const PRINTERS_PER_UNIT: u64 = 25;
/// The chance that neither a probe nor its response is lost, at 2 % loss each way.
const ANSWER_CHANCE: f64 = 0.98 * 0.98;
/// Probes of the second pass that a printer can answer: two by SNMPv2c, two by SNMPv1.
const SECOND_PASS_CHANCES: u32 = 4;
/// Requests assumed for a first read.
const READ_PACKETS: u64 = 10;
/// As in the collector.
const LIMITS: TaskLimits = TaskLimits { sweeps: 32, reads: 0 };
/// A Monday noon, long before the next scheduled sweep.
const START: Millis = Millis(1_795_435_200_000);

/// What the simulation measured.
#[derive(Debug, Default)]
pub(super) struct SimulatedSweep {
    /// When each printer was listed, in milliseconds from the start, in order.
    pub(super) listed_ms: Vec<u64>,
    /// When the last unit was finished.
    pub(super) end_ms: u64,
    /// Packets of all sites, reads included.
    pub(super) packets: u64,
}

/// The number of simulated printers.
pub(super) const PRINTERS: u64 = POPULATED_UNITS as u64 * PRINTERS_PER_UNIT;

struct SimulatedUnit {
    row: UnitRow,
    /// Printers that are not found yet.
    hidden: u64,
}

/// The end of a running pass. The derived order puts the earliest first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct PassEnd {
    at_ms: u64,
    node: usize,
    /// The index in `tasks`.
    task: usize,
}

struct SimulatedSite<'a> {
    units: BTreeMap<UnitId, SimulatedUnit>,
    schedulers: Vec<Scheduler>,
    /// When each node will have sent all packets of its running passes.
    sent_at: [u64; NODES],
    ends: BinaryHeap<Reverse<PassEnd>>,
    tasks: Vec<Task>,
    credentials: Vec<Arc<Credential>>,
    /// The packets that a silent address gets in a unit without responders.
    packets_in_empty_unit: u64,
    /// The packets that a silent address gets in a unit with responders.
    packets_in_populated_unit: u64,
    rng: &'a mut StdRng,
    result: &'a mut SimulatedSweep,
}

/// Sweeps the /8, a tenth at each site, with default settings. Fails if a scheduler leaves a unit unfinished.
pub(super) fn run() -> Result<SimulatedSweep> {
    let mut rng = StdRng::seed_from_u64(1);
    let mut printers: Vec<u64> =
        (0..UNITS).map(|n| u64::from(n < POPULATED_UNITS) * PRINTERS_PER_UNIT).collect();
    printers.shuffle(&mut rng);
    let numbered: Vec<(usize, u64)> = printers.into_iter().enumerate().collect();

    let mut result = SimulatedSweep::default();
    for units in numbered.chunks(UNITS.div_ceil(SITES)) {
        SimulatedSite::new(units, &mut rng, &mut result)?.run()?;
    }

    result.listed_ms.sort_unstable();
    Ok(result)
}

impl<'a> SimulatedSite<'a> {
    /// `numbered` has the number of each of the site's units, with its count of printers.
    fn new(numbered: &[(usize, u64)], rng: &'a mut StdRng, result: &'a mut SimulatedSweep) -> Result<Self> {
        let mut units = BTreeMap::new();
        for (n, hidden) in numbered.iter().copied() {
            let unit = UnitId::new("any", format!("10.{}.{}.0/24", n / 256, n % 256).parse()?);
            let row = UnitRow { node: (n % NODES) as u64, ..UnitRow::default() };
            units.insert(unit, SimulatedUnit { row, hidden });
        }

        let schedule = Schedule::parse("Sun 02:00")?;
        let scheduler = |node: usize| {
            let own = units.iter().filter(|(_, unit)| unit.row.node == node as u64);
            let mut scheduler = Scheduler::new(schedule.clone(), 3_600_000, LIMITS);
            scheduler.set_units(&own.map(|(id, unit)| OwnedUnit::of(id, &unit.row)).collect::<Vec<_>>());
            scheduler
        };
        let schedulers = (0..NODES).map(scheduler).collect();

        let credentials = vec![Arc::new(Credential::v2c("public")?), Arc::new(Credential::v1("public")?)];
        let options = SnmpOptions::default();
        let in_empty_unit = Sweep::packets_in_silent_network(&credentials, &options, false);
        let in_populated_unit = Sweep::packets_when_silent(&credentials, &options);

        Ok(SimulatedSite {
            units,
            schedulers,
            sent_at: [START.0; NODES],
            ends: BinaryHeap::new(),
            tasks: Vec::new(),
            credentials,
            packets_in_empty_unit: u64::from(in_empty_unit),
            packets_in_populated_unit: u64::from(in_populated_unit),
            rng,
            result,
        })
    }

    fn run(mut self) -> Result<()> {
        let mut now = START;
        loop {
            for node in 0..NODES {
                while let Some(task) = self.schedulers[node].poll(now) {
                    self.start_pass(node, task, now)?;
                }
            }

            let Some(Reverse(end)) = self.ends.pop() else { break };
            now = Millis(end.at_ms);
            self.end_pass(end.node, &self.tasks[end.task].clone(), now)?;
        }

        ensure!(self.units.values().all(|unit| unit.row.swept_at_ms > 0), "a unit was left unfinished");
        self.result.end_ms = self.result.end_ms.max(now.0 - START.0);
        Ok(())
    }

    fn start_pass(&mut self, node: usize, task: Task, now: Millis) -> Result<()> {
        let Task::Sweep { unit: id, started_at, .. } = &task else { return Ok(()) };
        let unit = self.units.get_mut(id).context("an unknown unit")?;
        let is_second_pass = unit.row.sweep.is_some();
        let mark = unit.row.sweep.get_or_insert_with(|| SweepMark {
            started_at_ms: started_at.0,
            passes: Some(PassMark::default()),
            ..SweepMark::default()
        });

        // The first pass sends one probe to each address, and the second all the others.
        let options = SnmpOptions::default();
        let (probes_per_address, chances, final_wait) = if is_second_pass {
            let all_probes =
                if mark.responders > 0 { self.packets_in_populated_unit } else { self.packets_in_empty_unit };
            let final_wait = Sweep::duration_when_silent(&self.credentials, &options) - options.timeout;
            (all_probes - 1, SECOND_PASS_CHANCES, final_wait)
        } else {
            (1, 1, options.timeout)
        };

        let mut answers = || (0..chances).any(|_| self.rng.random_bool(ANSWER_CHANCE));
        let found = (0..unit.hidden).filter(|_| answers()).count();
        let packets = (256 - u64::from(mark.responders)) * probes_per_address + found as u64 * READ_PACKETS;
        unit.hidden -= found as u64;
        mark.responders += found as u32;

        let sent_at =
            self.sent_at[node].max(now.0) + packets * 1_000 * NODES as u64 / u64::from(options.rate);
        self.sent_at[node] = sent_at;
        self.result.packets += packets;
        self.result.listed_ms.extend(std::iter::repeat_n(sent_at - START.0, found));

        let at_ms = sent_at + final_wait.as_millis() as u64;
        self.ends.push(Reverse(PassEnd { at_ms, node, task: self.tasks.len() }));

        self.commit(id, now);
        self.tasks.push(task);
        Ok(())
    }

    fn end_pass(&mut self, node: usize, task: &Task, now: Millis) -> Result<()> {
        let Task::Sweep { unit: id, .. } = task else { return Ok(()) };
        let row = &mut self.units.get_mut(id).context("an unknown unit")?.row;
        let mark = row.sweep.as_mut().context("a pass without a mark")?;

        let is_second_pass = std::mem::replace(&mut mark.passes.get_or_insert_default().first_done, true);
        if is_second_pass {
            mark.finished = true;
            row.swept_at_ms = now.0;
            self.schedulers[node].handle_done(task, now);
        } else {
            self.schedulers[node].handle_first_pass(task, now);
        }

        self.commit(id, now);
        Ok(())
    }

    /// Passes the unit's row to the scheduler of every node.
    fn commit(&mut self, id: &UnitId, now: Millis) {
        let Some(SimulatedUnit { row, .. }) = self.units.get_mut(id) else { return };
        row.marked_at_ms = now.0;

        for (node, scheduler) in self.schedulers.iter_mut().enumerate() {
            if row.node == node as u64 {
                scheduler.set_unit(&OwnedUnit::of(id, row));
            } else {
                scheduler.set_foreign_unit(id, Some(row), now);
            }
        }
    }
}
