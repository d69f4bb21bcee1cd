//! One node's scheduler: which of its units to sweep next and which of its devices to read.
//!
//! The caller passes in what the tables say (`set_units`, `set_unit`, `set_device`, `remove_device`) and
//! starts each [`Task`] that `poll` returns. It reports the result with `handle_done`, `handle_silent`,
//! `handle_first_pass`, `handle_failed` or `handle_stopped`, and polls again at `poll_timeout`. Sweeps and reads
//! have separate concurrency limits, so neither starves the other; on the wire, the requests of reads go before
//! probes. `sweep_queue` has the order of sweeps.
//!
//! Reads are spread over the period by a hash of the device id, which is the same on every node. So neither a
//! start nor a take-over causes a thundering herd: overdue reads go first, oldest first, and after that every
//! device keeps its own moment in the period. Retries of a device that does not answer back off, but it is
//! still tried at least once a period.
//!
//! If a wall clock was ahead and is corrected, nothing waits for the wrong time to come. Work that is due
//! beyond its next turn is rescheduled from now, and what this node did meanwhile counts as done now. A
//! request with a future timestamp is served once, and once more when that time has come.
//!
//! Memory: only what scheduling needs, about 130 bytes a device (13 MB for 100,000). The node fetches a
//! device's row when it reads the device.
//!
//! Invariant: there are never two tasks at once for one device or unit, and none for another node's unit.

mod device_entry;
mod sweep_queue;
mod unit_entry;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use quire_proto::id::{DeviceId, Epoch, Millis, UnitId};
use quire_proto::store::{DeviceRow, UnitRow};

use crate::calendar::Schedule;
use crate::calendar::hours::WorkingHours;
use crate::metering::levels;
use crate::planner::{self, FirstSweep};
use crate::schedule::sweep_state::LatestSweep;
use crate::store::rows::CLOCK_TOLERANCE_MS;
use device_entry::DeviceEntry;
use sweep_queue::SweepQueue;
use unit_entry::{FinishedPass, UnitEntry};

/// Milliseconds until a device that missed once is tried again; doubles with every further miss.
pub const RETRY_AFTER_MS: u64 = 60_000;
/// Milliseconds until a sweep that failed is tried again.
pub const SWEEP_RETRY_AFTER_MS: u64 = 60_000;
/// Milliseconds until a sweep that ran into an outage is repeated. `MAX_SWEEP_REPEATS` says how often.
pub const SWEEP_REPEAT_AFTER_MS: u64 = 3_600_000;
const MAX_SWEEP_REPEATS: u8 = 2;
/// Due times that sort before all scheduled reads: requested reads first, then new devices.
const DUE_REQUESTED: Millis = Millis(0);
const DUE_NEW: Millis = Millis(1);

/// A unit that this node owns, as the tables have it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnedUnit {
    /// Which.
    pub unit: UnitId,
    /// Of the grant.
    pub epoch: Epoch,
    /// End of the last whole sweep; 0 for never.
    pub swept_at: Millis,
    /// The latest sweep, begun by whichever node.
    pub sweep: Option<LatestSweep>,
    /// When somebody asked for a sweep; 0 for never.
    pub asked_at: Millis,
    /// Set if the last sweep found nothing.
    pub first_sweep: Option<FirstSweep>,
    /// It has known devices, or its latest sweep found a sign of life.
    pub is_populated: bool,
    /// The latest sweep has finished its first pass.
    pub has_first_pass: bool,
    /// A device has just answered this node's probe, so misses under a former owner delay no read.
    pub is_answering: bool,
}

impl OwnedUnit {
    /// As its row has it.
    pub fn of(unit: &UnitId, row: &UnitRow) -> OwnedUnit {
        let passes = row.sweep.as_ref().and_then(|mark| mark.passes).unwrap_or_default();
        let has_responders = row.sweep.as_ref().is_some_and(|mark| mark.responders > 0);
        OwnedUnit {
            unit: unit.clone(),
            epoch: Epoch(row.epoch),
            swept_at: Millis(row.swept_at_ms),
            sweep: row.sweep.as_ref().map(LatestSweep::of),
            asked_at: Millis(row.asked_at_ms),
            first_sweep: planner::first_sweep(row),
            is_populated: row.devices > 0 || has_responders || passes.populated,
            has_first_pass: passes.first_done,
            is_answering: planner::unit_probes::answers_owner(row),
        }
    }
}

/// A device in one of this node's units, as the tables have it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnedDevice {
    /// Which.
    pub id: DeviceId,
    /// Where it was last seen.
    pub unit: UnitId,
    /// Its last reading; 0 for never.
    pub metered_at: Millis,
    /// Reads since then that it did not answer.
    pub misses: u32,
    /// When somebody asked for a read; 0 for never.
    pub asked_at: Millis,
    /// In its last reading a supply's level has fallen by a jump, which further reads must confirm.
    pub is_in_dip: bool,
}

impl OwnedDevice {
    /// As its row has it, in whichever unit it is now.
    pub fn of(row: &DeviceRow, unit: UnitId) -> OwnedDevice {
        let (metered_at, asked_at) = (Millis(row.metered_at_ms), Millis(row.asked_at_ms));
        let is_in_dip = row.parts.iter().any(|part| {
            part.sampled_at_ms.last() >= Some(&row.metered_at_ms) && levels::is_in_dip(&part.samples)
        });
        let id = DeviceId::from(row.id.clone());
        OwnedDevice { id, unit, metered_at, misses: row.misses, asked_at, is_in_dip }
    }
}

/// Something to do now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Task {
    /// Run the next pass over the addresses of a unit. The unit's mark says which pass that is.
    Sweep {
        /// Which.
        unit: UnitId,
        /// Of the grant, for the observations.
        epoch: Epoch,
        /// When the sweep began; `now` unless it was begun before and not finished. What of it is done stands in the
        /// unit's mark (see [`crate::coverage`]).
        started_at: Millis,
    },
    /// Read a known device.
    Read {
        /// Which.
        device: DeviceId,
    },
}

/// How many tasks of each kind may run at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TaskLimits {
    /// Units swept.
    pub sweeps: usize,
    /// Devices read.
    pub reads: usize,
}

/// The scheduler of one node.
#[derive(Clone, Debug)]
pub struct Scheduler {
    schedule: Schedule,
    every_ms: u64,
    /// Added to every device's moment in the period.
    phase_shift_ms: u64,
    hours: WorkingHours,
    limits: TaskLimits,
    sweeping: bool,
    units: BTreeMap<UnitId, UnitEntry>,
    sweeps: SweepQueue,
    /// Units with an address in a neighbour table.
    live_units: BTreeSet<UnitId>,
    running_sweeps: BTreeSet<UnitId>,
    /// Short numbers for unit ids, because every device names one.
    unit_numbers: BTreeMap<UnitId, u32>,
    owned: BTreeSet<u32>,
    devices: Vec<Option<DeviceEntry>>,
    free: Vec<u32>,
    device_slots: BTreeMap<DeviceId, u32>,
    reads: BTreeSet<(Millis, u32)>,
    running_reads: BTreeSet<DeviceId>,
    /// When it was polled last.
    polled: Millis,
}

impl Scheduler {
    /// Nothing to do yet. Every device is read once in `every_ms`.
    pub fn new(schedule: Schedule, every_ms: u64, limits: TaskLimits) -> Self {
        Scheduler {
            schedule,
            every_ms: every_ms.max(1),
            phase_shift_ms: 0,
            hours: WorkingHours::default(),
            limits,
            sweeping: true,
            units: BTreeMap::new(),
            sweeps: SweepQueue::default(),
            live_units: BTreeSet::new(),
            running_sweeps: BTreeSet::new(),
            unit_numbers: BTreeMap::new(),
            owned: BTreeSet::new(),
            devices: Vec::new(),
            free: Vec::new(),
            device_slots: BTreeMap::new(),
            reads: BTreeSet::new(),
            running_reads: BTreeSet::new(),
            polled: Millis(0),
        }
    }

    /// The settings changed.
    pub fn set_settings(&mut self, schedule: Schedule, every_ms: u64) {
        let every_ms = every_ms.max(1);
        if self.schedule == schedule && self.every_ms == every_ms {
            return;
        }
        self.schedule = schedule;
        self.every_ms = every_ms;
        let units: Vec<UnitId> = self.units.keys().cloned().collect();
        units.iter().for_each(|unit| self.queue_sweep(unit));
        self.queue_all_reads();
    }

    /// Outside these hours only requested reads begin.
    pub fn set_working_hours(&mut self, hours: WorkingHours) {
        self.hours = hours;
    }

    /// Shifts all reads within the period. Nodes that may read the same devices then never do so at the same time.
    pub fn set_phase_shift(&mut self, shift_ms: u64) {
        if std::mem::replace(&mut self.phase_shift_ms, shift_ms) != shift_ms {
            self.queue_all_reads();
        }
    }

    /// Without quorum a node reads what it owned but begins no sweep.
    pub fn set_sweeping(&mut self, allowed: bool) {
        self.sweeping = allowed;
    }

    /// One unit of this node changed, and which units it has did not.
    pub fn set_unit(&mut self, row: &OwnedUnit) {
        if let Some(known) = self.units.get_mut(&row.unit)
            && known.row != *row
        {
            known.row = row.clone();
            self.queue_sweep(&row.unit);
        }
    }

    /// The units that have an address in a neighbour table. Their first passes go before others.
    pub fn set_live_units(&mut self, live: BTreeSet<UnitId>) {
        let changed: Vec<UnitId> = self.live_units.symmetric_difference(&live).cloned().collect();
        self.live_units = live;
        changed.iter().for_each(|unit| self.queue_sweep(unit));
    }

    /// A unit's row changed. `row` is set if another node of this zone owns the unit: second passes wait while
    /// its first pass runs.
    pub fn set_foreign_unit(&mut self, unit: &UnitId, row: Option<&UnitRow>, now: Millis) {
        self.sweeps.set_foreign(unit, row, now);
    }

    /// Whether `poll` would start a first pass.
    pub fn is_first_pass_due(&self, now: Millis) -> bool {
        self.may_sweep() && self.sweeps.first_due().is_some_and(|due| due <= now)
    }

    /// A unit is swept now, and not only at its next slot. False where that was said already, and is not done yet.
    pub fn sweep_early(&mut self, unit: &UnitId, now: Millis) -> bool {
        let Some(known) = self.units.get_mut(unit) else { return false };
        if known.again.is_some_and(|at| at <= now) {
            return false;
        }
        known.again = Some(now);
        self.queue_sweep(unit);
        true
    }

    /// All units of this node, as the tables have them now. A running sweep of a unit that is not among
    /// them goes on until the shell stops it.
    pub fn set_units(&mut self, rows: &[OwnedUnit]) {
        let mut before = std::mem::take(&mut self.units);
        self.sweeps.clear();
        for row in rows {
            let unit = match before.remove(&row.unit) {
                Some(known) => UnitEntry { row: row.clone(), ..known },
                None => UnitEntry::new(row.clone()),
            };
            self.units.insert(row.unit.clone(), unit);
            self.queue_sweep(&row.unit);
        }
        let owned: BTreeSet<u32> = rows.iter().map(|row| self.intern_unit(&row.unit)).collect();
        if owned != self.owned {
            self.owned = owned;
            self.queue_all_reads();
        }
    }

    /// A device as the tables have it now: new, moved, read or missed.
    pub fn set_device(&mut self, row: &OwnedDevice, now: Millis) {
        let unit = self.intern_unit(&row.unit);
        let place = match self.device_slots.get(&row.id) {
            Some(place) => *place,
            None => self.add_device(row, now),
        };
        if let Some(device) = &mut self.devices[place as usize] {
            (device.unit, device.misses) = (unit, u16::try_from(row.misses).unwrap_or(u16::MAX));
            (device.metered_at, device.asked_at) = (row.metered_at, row.asked_at);
            device.extra_reads = row.is_in_dip.then(|| device.extra_reads.unwrap_or(0));
        }
        self.queue_read(place);
    }

    /// A device is gone, or belongs to another node's unit.
    pub fn remove_device(&mut self, id: &DeviceId) {
        let Some(place) = self.device_slots.remove(id) else { return };
        if let Some(device) = self.devices[place as usize].take() {
            self.reads.remove(&(device.due, place));
        }
        self.free.push(place);
    }

    /// Makes a device's read due now, behind those that are due already. Returns false if this node does not read the device.
    pub fn read_soon(&mut self, id: &DeviceId, now: Millis) -> bool {
        let Some(place) = self.device_slots.get(id).copied() else { return false };
        if let Some(device) = &mut self.devices[place as usize] {
            device.hinted_at.get_or_insert(now);
        }

        self.queue_read(place);
        true
    }

    /// Whether this node reads a device.
    pub fn has_device(&self, id: &DeviceId) -> bool {
        self.device_slots.contains_key(id)
    }

    /// The device that follows another in the order of their ids; after `None`, the first.
    pub fn device_after(&self, before: Option<&DeviceId>) -> Option<&DeviceId> {
        let from = before.map_or(Bound::Unbounded, Bound::Excluded);
        self.device_slots.range::<DeviceId, _>((from, Bound::Unbounded)).next().map(|(id, _)| id)
    }

    /// Forgets the devices of every unit that is not this node's.
    pub fn forget_foreign(&mut self) {
        let foreign = |device: &&DeviceEntry| !self.owned.contains(&device.unit);
        let gone: Vec<DeviceId> =
            self.devices.iter().flatten().filter(foreign).map(|device| device.id.clone()).collect();
        gone.iter().for_each(|id| self.remove_device(id));
    }

    /// Forgets all devices but those that `keep` names.
    pub fn retain_devices(&mut self, keep: impl Fn(&DeviceId) -> bool) {
        let gone: Vec<DeviceId> = self.device_slots.keys().filter(|id| !keep(id)).cloned().collect();
        gone.iter().for_each(|id| self.remove_device(id));
    }

    /// Devices known.
    pub fn devices(&self) -> usize {
        self.device_slots.len()
    }

    /// Devices known in each unit that has any.
    pub fn devices_by_unit(&self) -> BTreeMap<&UnitId, usize> {
        let mut counts: BTreeMap<u32, usize> = BTreeMap::new();
        self.devices.iter().flatten().for_each(|device| *counts.entry(device.unit).or_default() += 1);
        self.unit_numbers.iter().filter_map(|(unit, number)| Some((unit, *counts.get(number)?))).collect()
    }

    /// The next task that is due. Call until it answers `None`.
    pub fn poll(&mut self, now: Millis) -> Option<Task> {
        self.clamp_future_times(now);
        self.poll_sweep(now).or_else(|| self.poll_read(now))
    }

    /// Reschedules from now whatever is due later than its next turn. Such times come from a wall clock that
    /// was ahead, this node's or an earlier leader's. Otherwise nothing would be read until that time had
    /// come.
    fn clamp_future_times(&mut self, now: Millis) {
        if now < self.polled {
            self.handle_clock_set_back(now);
        }
        self.polled = now;
        let ahead = now.0.saturating_add(CLOCK_TOLERANCE_MS);
        let turn = Millis(ahead.saturating_add(self.every_ms).saturating_add(self.every_ms / 10));
        while let Some((due, place)) = self.reads.last().copied().filter(|(due, _)| *due > turn) {
            self.reads.remove(&(due, place));
            let Some(device) = self.devices[place as usize].as_mut() else { continue };
            for time in [&mut device.metered_at, &mut device.attempted_at, &mut device.asked_at] {
                *time = now.min(*time);
            }
            self.queue_read(place);
        }
        let slot =
            self.schedule.next_slot(Millis(ahead)).max(Millis(now.0.saturating_add(SWEEP_RETRY_AFTER_MS)));
        while let Some((lane, unit)) = self.sweeps.pop_later_than(slot) {
            let Some(known) = self.units.get_mut(&unit) else { continue };
            known.due = self.schedule.next_slot(now);
            self.sweeps.insert(lane, known.due, &unit);
        }
    }

    /// This node's wall clock was ahead and has been corrected. What it did meanwhile counts as done now, so
    /// that later requests are newer.
    fn handle_clock_set_back(&mut self, now: Millis) {
        let retry_at = Millis(now.0.saturating_add(SWEEP_RETRY_AFTER_MS));
        for known in self.units.values_mut() {
            known.finished = known.finished.map(|at| at.min(now));
            known.not_before = known.not_before.min(retry_at);
            known.first_pass.iter_mut().for_each(|pass| pass.retry_at = pass.retry_at.min(retry_at));
        }
        self.sweeps.forget_foreign();
        let units: Vec<UnitId> = self.units.keys().cloned().collect();
        units.iter().for_each(|unit| self.queue_sweep(unit));
        for device in self.devices.iter_mut().flatten() {
            device.attempted_at = device.attempted_at.min(now);
        }
        self.queue_all_reads();
    }

    fn poll_sweep(&mut self, now: Millis) -> Option<Task> {
        if !self.may_sweep() {
            return None;
        }
        let unit = self.sweeps.pop_due(now)?;
        let known = self.units.get_mut(&unit)?;
        // A sweep that was asked for begins no earlier than that, or the rows would show the request as still open.
        let asked =
            Some(known.row.asked_at).filter(|asked| asked.0 <= now.0.saturating_add(CLOCK_TOLERANCE_MS));
        let anew = now.max(asked.unwrap_or_default());
        let started_at = known.open_sweep().unwrap_or(anew);
        known.answered = known.row.asked_at;
        let task = Task::Sweep { unit: unit.clone(), epoch: known.row.epoch, started_at };
        self.running_sweeps.insert(unit);
        Some(task)
    }

    fn may_sweep(&self) -> bool {
        self.sweeping && self.running_sweeps.len() < self.limits.sweeps
    }

    fn poll_read(&mut self, now: Millis) -> Option<Task> {
        if self.running_reads.len() >= self.limits.reads {
            return None;
        }
        let (due, place) =
            self.reads.first().copied().filter(|(due, _)| self.read_start(*due, now) <= now)?;
        self.reads.remove(&(due, place));
        let device = self.devices[place as usize].as_mut()?;
        device.answered = device.asked_at;
        device.hinted_at = None;
        device.extra_reads = device.extra_reads.map(|count| count.saturating_add(1));
        let id = device.id.clone();
        self.running_reads.insert(id.clone());
        Some(Task::Read { device: id })
    }

    /// A task ended; for a sweep: it is complete.
    pub fn handle_done(&mut self, task: &Task, now: Millis) {
        match task {
            Task::Read { device } => self.end_read(device, false, now),
            Task::Sweep { unit, epoch, started_at } => {
                self.end_sweep(unit, (*epoch, *started_at), true, now);
            }
        }
    }

    /// A task ended, and the device did not answer; for a sweep: nobody did, although devices live there.
    pub fn handle_silent(&mut self, task: &Task, now: Millis) {
        match task {
            Task::Read { device } => self.end_read(device, false, now),
            Task::Sweep { unit, epoch, started_at } => {
                self.end_sweep(unit, (*epoch, *started_at), false, now);
            }
        }
    }

    /// A sweep finished its first pass, and its silent addresses wait for the second.
    pub fn handle_first_pass(&mut self, task: &Task, now: Millis) {
        let Task::Sweep { unit, epoch, started_at } = task else { return };
        self.running_sweeps.remove(unit);
        if let Some(known) = self.units.get_mut(unit) {
            let retry_at = Millis(now.0.saturating_add(SWEEP_RETRY_AFTER_MS));
            let (epoch, started_at, asked_at) = (*epoch, *started_at, known.answered);
            known.first_pass = Some(FinishedPass { epoch, started_at, asked_at, retry_at });
        }
        self.queue_sweep(unit);
    }

    /// A task broke off. A sweep is tried again after [`SWEEP_RETRY_AFTER_MS`], a read in its next turn. If the
    /// device was silent before, each failure doubles its wait like a miss.
    pub fn handle_failed(&mut self, task: &Task, now: Millis) {
        match task {
            Task::Read { device } => self.end_read(device, true, now),
            Task::Sweep { unit, .. } => {
                self.running_sweeps.remove(unit);
                if let Some(known) = self.units.get_mut(unit) {
                    known.not_before = Millis(now.0.saturating_add(SWEEP_RETRY_AFTER_MS));
                    known.answered = Millis(0);
                }
                self.queue_sweep(unit);
            }
        }
    }

    /// The shell stopped a task, because what it was based on changed: it is due again at once, if it still is this
    /// node's.
    pub fn handle_stopped(&mut self, task: &Task) {
        match task {
            Task::Read { device } => {
                self.running_reads.remove(device);
                let Some(place) = self.device_slots.get(device).copied() else { return };
                if let Some(device) = &mut self.devices[place as usize] {
                    device.answered = Millis(0);
                }
                self.queue_read(place);
            }
            Task::Sweep { unit, .. } => {
                self.running_sweeps.remove(unit);
                if let Some(known) = self.units.get_mut(unit) {
                    known.answered = Millis(0);
                }
                self.queue_sweep(unit);
            }
        }
    }

    /// When `poll` may have something; a time that has passed means now.
    pub fn poll_timeout(&self) -> Option<Millis> {
        let passes = self.sweeps.first_due().into_iter().chain(self.sweeps.second_due());
        let sweep = passes.min().filter(|_| self.may_sweep());
        let read = self.reads.first().filter(|_| self.running_reads.len() < self.limits.reads);
        let read = read.map(|(due, _)| self.read_start(*due, self.polled));
        sweep.into_iter().chain(read).min()
    }

    /// When a read that is due at `due` may begin.
    fn read_start(&self, due: Millis, now: Millis) -> Millis {
        let start = self.hours.next_working_time(due.max(now));
        if due == DUE_REQUESTED || start == now { due } else { start }
    }

    fn end_read(&mut self, id: &DeviceId, has_failed: bool, now: Millis) {
        self.running_reads.remove(id);
        let Some(place) = self.device_slots.get(id).copied() else { return };
        if let Some(device) = &mut self.devices[place as usize] {
            device.attempted_at = now;
            device.failures = if has_failed { device.failures.saturating_add(1) } else { 0 };
        }
        self.queue_read(place);
    }

    fn end_sweep(&mut self, unit: &UnitId, (epoch, began): (Epoch, Millis), heard: bool, now: Millis) {
        self.running_sweeps.remove(unit);
        let Some(known) = self.units.get_mut(unit) else { return };
        known.first_pass = None;
        known.repeats = if heard || known.repeats == MAX_SWEEP_REPEATS { 0 } else { known.repeats + 1 };
        known.again = (known.repeats > 0).then(|| Millis(now.0.saturating_add(SWEEP_REPEAT_AFTER_MS)));
        if known.row.epoch == epoch {
            known.finished = known.finished.max(Some(now.min(began)));
            known.ended = [Some(began), known.row.sweep.map(|shown| shown.started_at)];
        } else {
            known.answered = Millis(0);
        }
        self.queue_sweep(unit);
    }

    fn queue_sweep(&mut self, unit: &UnitId) {
        let Some(known) = self.units.get_mut(unit) else { return };
        self.sweeps.remove(known.lane, known.due, unit);
        (known.lane, known.due) =
            known.next_pass(&self.schedule, self.live_units.contains(unit), self.polled);
        if !self.running_sweeps.contains(unit) {
            self.sweeps.insert(known.lane, known.due, unit);
        }
    }

    fn intern_unit(&mut self, unit: &UnitId) -> u32 {
        if let Some(number) = self.unit_numbers.get(unit) {
            return *number;
        }
        let number = u32::try_from(self.unit_numbers.len()).unwrap_or(u32::MAX);
        self.unit_numbers.insert(unit.clone(), number);
        number
    }

    fn add_device(&mut self, row: &OwnedDevice, now: Millis) -> u32 {
        let is_answering = self.units.get(&row.unit).is_some_and(|unit| unit.row.is_answering);
        let device = DeviceEntry {
            id: row.id.clone(),
            unit: 0,
            misses: 0,
            failures: 0,
            extra_reads: None,
            hinted_at: None,
            metered_at: Millis(0),
            asked_at: Millis(0),
            answered: Millis(0),
            // The dead devices of a dead node must not go before its living ones: their wait starts now.
            attempted_at: if row.misses > 0 && !is_answering { now } else { Millis(0) },
            due: Millis(0),
        };
        let place = match self.free.pop() {
            Some(place) => place,
            None => {
                self.devices.push(None);
                u32::try_from(self.devices.len() - 1).unwrap_or(u32::MAX)
            }
        };
        self.devices[place as usize] = Some(device);
        self.device_slots.insert(row.id.clone(), place);
        place
    }

    fn queue_all_reads(&mut self) {
        for place in 0..u32::try_from(self.devices.len()).unwrap_or(u32::MAX) {
            self.queue_read(place);
        }
    }

    fn queue_read(&mut self, place: u32) {
        let Some(device) = &mut self.devices[place as usize] else { return };
        self.reads.remove(&(device.due, place));
        if self.owned.contains(&device.unit) && !self.running_reads.contains(&device.id) {
            device.due = device.next_read(self.every_ms, self.phase_shift_ms);
            self.reads.insert((device.due, place));
        }
    }
}

#[cfg(test)]
mod tests;
