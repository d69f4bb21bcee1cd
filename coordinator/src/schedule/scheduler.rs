//! One node's scheduler: which of its units to sweep next and which of its devices to read.
//!
//! The caller passes in the rows of the tables (`set_units`, `set_unit`, `set_device`, `remove_device`) and starts
//! each [`Task`] that `poll` returns. It reports the result with `handle_done`, `handle_silent`, `handle_first_pass`,
//! `handle_failed` or `handle_stopped`, and polls again at `poll_timeout`. Sweeps and reads have separate concurrency
//! limits, so neither starves the other; on the wire, the requests of reads go before probes. `sweep_queue` decides
//! the order of sweeps.
//!
//! Reads are spread over the period by a hash of the device id, which is the same on every node. So neither a
//! start nor a take-over causes a thundering herd: overdue reads go first, oldest first, and after that every
//! device keeps its own moment in the period. Retries of a device that does not answer back off, but it is
//! still tried at least once a period.
//!
//! If a wall clock was ahead and is corrected, nothing waits for the wrong time to come. Work that is due later than
//! its next turn is rescheduled from now, and what this node did meanwhile counts as done now. A request with a future
//! timestamp is served once, and once more when that time has come.
//!
//! Work outside the hours of its network is in no queue. All work is queued anew when any hours begin or end.
//!
//! Memory: only what scheduling needs, about 130 bytes a device (13 MB for 100,000). The node fetches a
//! device's row when it reads the device.
//!
//! Invariant: there are never two tasks at once for one device or unit, and none for another node's work.

mod clock_steps;
mod device_entry;
mod slow_networks;
mod sweep_queue;
mod unit_entry;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use ipnet::IpNet;
use quire_proto::id::{DeviceId, Epoch, Millis, UnitId};
use quire_proto::store::{DeviceRow, UnitRow};

use crate::calendar::Schedule;
use crate::metering::levels;
use crate::network::printer_reach;
use crate::schedule::local_hours::LocalHours;
use crate::schedule::sweep_state::LatestSweep;
use crate::store::rows::CLOCK_TOLERANCE_MS;
use crate::store::search_log;
use device_entry::DeviceEntry;
use slow_networks::SlowTasks;
use sweep_queue::SweepQueue;
use unit_entry::{FinishedPass, UnitEntry};

/// The delay before a device is read again after one miss. It doubles with every further miss.
pub const RETRY_AFTER_MS: u64 = 60_000;
/// The delay before a failed sweep is retried.
pub const SWEEP_RETRY_AFTER_MS: u64 = 60_000;
/// The delay before a sweep that ran into an outage is repeated, at most `MAX_SWEEP_REPEATS` times.
pub const SWEEP_REPEAT_AFTER_MS: u64 = 3_600_000;
const MAX_SWEEP_REPEATS: u8 = 2;
/// Due times that sort before all scheduled reads: requested reads first, then new devices.
const DUE_REQUESTED: Millis = Millis(0);
const DUE_NEW: Millis = Millis(1);
/// The unit number of the devices that this node reads in other nodes' units.
const FOREIGN_UNIT: u32 = u32::MAX;

/// What the scheduler needs from the row of a unit that this node owns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnedUnit {
    pub unit: UnitId,
    /// The epoch of the grant.
    pub epoch: Epoch,
    /// When the last complete sweep ended; 0 for never.
    pub swept_at: Millis,
    /// The latest sweep, whichever node began it.
    pub sweep: Option<LatestSweep>,
    /// When a sweep was last requested; 0 for never.
    pub asked_at: Millis,
    /// The unit has known devices, its latest sweep found a sign of life, or a person has named it.
    pub is_populated: bool,
    /// As in `search_log::is_in_small_network`.
    pub is_in_small_network: bool,
    /// The latest sweep has finished its first pass.
    pub has_first_pass: bool,
    /// Some node gets no answer from a printer here, so misses under a former owner delay no read.
    pub is_answering: bool,
}

impl OwnedUnit {
    pub fn of(unit: &UnitId, row: &UnitRow) -> OwnedUnit {
        let passes = row.sweep.as_ref().and_then(|mark| mark.passes).unwrap_or_default();
        OwnedUnit {
            unit: unit.clone(),
            epoch: Epoch(row.epoch),
            swept_at: Millis(row.swept_at_ms),
            sweep: row.sweep.as_ref().map(LatestSweep::of),
            asked_at: Millis(row.asked_at_ms),
            is_populated: search_log::is_live(row) || search_log::is_urgent(row),
            is_in_small_network: search_log::is_in_small_network(row),
            has_first_pass: passes.first_done,
            is_answering: printer_reach::has_silence(&row.printers),
        }
    }
}

/// What the scheduler needs from the row of a device in one of this node's units.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnedDevice {
    pub id: DeviceId,
    /// The unit in which the device was last seen.
    pub unit: UnitId,
    /// The time of its last reading; 0 for never.
    pub metered_at: Millis,
    /// The number of unanswered reads since then.
    pub misses: u32,
    /// When a read was last requested; 0 for never.
    pub asked_at: Millis,
    /// The last reading shows a sudden drop in a supply's level, which further reads must confirm.
    pub is_in_dip: bool,
}

impl OwnedDevice {
    /// `unit` is the unit that contains the device now, which need not be the one in its row.
    pub fn of(row: &DeviceRow, unit: UnitId) -> OwnedDevice {
        let is_in_dip = row.parts.iter().any(|part| {
            part.sampled_at_ms.last() >= Some(&row.metered_at_ms) && levels::is_in_dip(&part.samples)
        });

        OwnedDevice {
            id: DeviceId::from(row.id.clone()),
            unit,
            metered_at: Millis(row.metered_at_ms),
            misses: row.misses,
            asked_at: Millis(row.asked_at_ms.max(row.due_at_ms)),
            is_in_dip,
        }
    }
}

/// Work that the caller must start now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Task {
    /// Run the next pass over the addresses of a unit. The unit's mark says which pass that is.
    Sweep {
        unit: UnitId,
        /// The epoch of the grant, for the observations.
        epoch: Epoch,
        /// When the sweep began: now, unless the task continues an unfinished sweep. The unit's mark holds its
        /// progress (see [`crate::schedule::sweep_marks`]).
        started_at: Millis,
    },
    /// Read a known device.
    Read { device: DeviceId },
}

/// How many tasks of each kind may run at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TaskLimits {
    pub sweeps: usize,
    pub reads: usize,
}

/// The scheduler of one node.
#[derive(Clone, Debug)]
pub struct Scheduler {
    schedule: Schedule,
    every_ms: u64,
    /// Added to every device's moment in the period.
    phase_shift_ms: u64,
    hours: LocalHours,
    limits: TaskLimits,
    is_sweeping_allowed: bool,
    /// No second pass starts while this many sweeps run.
    second_pass_limit: usize,
    last_poll: Millis,

    units: BTreeMap<UnitId, UnitEntry>,
    sweeps: SweepQueue,
    /// Units with an address in a neighbour table.
    live_units: BTreeSet<UnitId>,
    /// Units whose sweep is another node's turn.
    swept_elsewhere: BTreeSet<UnitId>,
    running_sweeps: BTreeSet<UnitId>,
    /// Those of them that do not count towards `limits`.
    slow_sweeps: SlowTasks<UnitId>,
    /// Interned unit ids. Every device refers to a unit, and a number is smaller than an id.
    unit_numbers: BTreeMap<UnitId, u32>,
    /// The prefix of each number.
    unit_prefixes: Vec<Option<IpNet>>,
    /// The numbers of the units that this node owns.
    owned_units: BTreeSet<u32>,

    /// The devices, indexed by slot.
    devices: Vec<Option<DeviceEntry>>,
    free_slots: Vec<u32>,
    device_slots: BTreeMap<DeviceId, u32>,
    /// The queue of reads: each entry is a due time and a slot.
    reads: BTreeSet<(Millis, u32)>,
    running_reads: BTreeSet<DeviceId>,
    slow_reads: SlowTasks<DeviceId>,
}

impl Scheduler {
    /// A scheduler without units or devices. It reads every device once in `every_ms`.
    pub fn new(schedule: Schedule, every_ms: u64, limits: TaskLimits) -> Self {
        Scheduler {
            schedule,
            every_ms: every_ms.max(1),
            phase_shift_ms: 0,
            hours: LocalHours::default(),
            limits,
            is_sweeping_allowed: true,
            second_pass_limit: limits.sweeps,
            last_poll: Millis(0),
            units: BTreeMap::new(),
            sweeps: SweepQueue::default(),
            live_units: BTreeSet::new(),
            swept_elsewhere: BTreeSet::new(),
            running_sweeps: BTreeSet::new(),
            slow_sweeps: SlowTasks::default(),
            unit_numbers: BTreeMap::new(),
            unit_prefixes: Vec::new(),
            owned_units: BTreeSet::new(),
            devices: Vec::new(),
            free_slots: Vec::new(),
            device_slots: BTreeMap::new(),
            reads: BTreeSet::new(),
            running_reads: BTreeSet::new(),
            slow_reads: SlowTasks::default(),
        }
    }

    /// Sets the sweep schedule and the read interval, and reschedules all work if either has changed.
    pub fn set_settings(&mut self, schedule: Schedule, every_ms: u64) {
        let every_ms = every_ms.max(1);
        if self.schedule == schedule && self.every_ms == every_ms {
            return;
        }

        self.schedule = schedule;
        self.every_ms = every_ms;
        self.queue_all_sweeps();
        self.queue_all_reads();
    }

    /// Outside a network's search hours no sweep begins there, and outside its working hours only requested reads do.
    pub fn set_hours(&mut self, hours: LocalHours) {
        if !self.hours.has_same_rules(&hours) {
            self.hours = hours;
        }
    }

    /// Shifts all reads within the period. Nodes that may read the same devices then never do so at the same time.
    pub fn set_phase_shift(&mut self, shift_ms: u64) {
        if self.phase_shift_ms != shift_ms {
            self.phase_shift_ms = shift_ms;
            self.queue_all_reads();
        }
    }

    /// Allows or forbids new sweeps. Without a quorum, a node keeps reading its devices but begins no sweep.
    pub fn set_sweeping(&mut self, allowed: bool) {
        self.is_sweeping_allowed = allowed;
    }

    /// Lets only the first passes of populated units start, while the caller finds out which others are, or sweeps those.
    pub fn hold_unknown_units(&mut self, is_held: bool) {
        self.sweeps.holds_unknown = is_held;
    }

    /// Starts no second pass while `limit` sweeps run, except in a small network. The rest of the capacity stays free for first
    /// passes.
    pub fn set_second_pass_limit(&mut self, limit: usize) {
        self.second_pass_limit = limit;
    }

    /// Updates a unit that this node already owns.
    pub fn set_unit(&mut self, row: &OwnedUnit) {
        if let Some(entry) = self.units.get_mut(&row.unit)
            && entry.row != *row
        {
            entry.set_row(row);
            self.queue_sweep(&row.unit);
        }
    }

    /// Adds a unit that this node has gained, or whose sweep is its turn. The caller then adds the devices to read.
    pub fn add_unit(&mut self, row: &OwnedUnit) {
        self.units.entry(row.unit.clone()).or_insert_with(|| UnitEntry::new(row.clone())).set_row(row);
        self.queue_sweep(&row.unit);

        let number = self.intern_unit(&row.unit);
        self.owned_units.insert(number);
    }

    /// Forgets units that this node has lost, and their devices. A running sweep continues until the caller stops it.
    pub fn remove_units(&mut self, units: &[UnitId]) {
        for unit in units {
            let Some(entry) = self.units.remove(unit) else { continue };
            self.sweeps.remove(entry.lane, entry.due, unit);

            let number = self.intern_unit(unit);
            self.owned_units.remove(&number);
        }
        self.forget_foreign();
    }

    /// Sets the units that have an address in a neighbour table. Their first passes go before others.
    pub fn set_live_units(&mut self, live: BTreeSet<UnitId>) {
        let changed: Vec<UnitId> = self.live_units.symmetric_difference(&live).cloned().collect();
        self.live_units = live;
        changed.iter().for_each(|unit| self.queue_sweep(unit));
    }

    /// Records a change to a unit's row. `row` is set if another node of this zone owns the unit: this node's second
    /// passes then wait while that unit's first pass runs.
    pub fn set_foreign_unit(&mut self, unit: &UnitId, row: Option<&UnitRow>, now: Millis) {
        // A slow first pass would hold all other networks up.
        let is_fast = |_: &&UnitRow| self.hours.rules_at(unit.prefix()).rate.is_none();
        self.sweeps.set_foreign(unit, row.filter(is_fast), now);
    }

    /// Leaves the sweeps of a unit to another node, or takes them back.
    pub fn set_swept_elsewhere(&mut self, unit: &UnitId, is_elsewhere: bool) {
        let units = &mut self.swept_elsewhere;
        let has_changed = if is_elsewhere { units.insert(unit.clone()) } else { units.remove(unit) };
        if has_changed && let Some(entry) = self.units.get_mut(unit) {
            entry.first_pass = None;
            self.queue_sweep(unit);
        }
    }

    /// Whether second passes wait for the first passes of other nodes.
    pub fn waits_for_peers(&self, now: Millis) -> bool {
        self.sweeps.foreign_until() > now
    }

    /// Whether `poll` would start a first pass.
    pub fn is_first_pass_due(&self, now: Millis) -> bool {
        self.may_sweep() && self.sweeps.first_due().is_some_and(|due| due <= now)
    }

    /// Replaces all of this node's units. A running sweep of a unit that is not among them continues until the caller
    /// stops it.
    pub fn set_units(&mut self, rows: &[OwnedUnit]) {
        let mut old_units = std::mem::take(&mut self.units);
        self.sweeps.clear();
        for row in rows {
            let mut unit = old_units.remove(&row.unit).unwrap_or_else(|| UnitEntry::new(row.clone()));
            unit.set_row(row);
            self.units.insert(row.unit.clone(), unit);
            self.queue_sweep(&row.unit);
        }

        let owned_units: BTreeSet<u32> = rows.iter().map(|row| self.intern_unit(&row.unit)).collect();
        if owned_units != self.owned_units {
            self.owned_units = owned_units;
            self.queue_all_reads();
        }
    }

    /// Adds or updates a device, when it is new, has moved, was read or missed a read.
    pub fn set_device(&mut self, row: &OwnedDevice, now: Millis) {
        let unit = self.intern_unit(&row.unit);
        self.put_device(row, unit, now);
    }

    /// Like [`Self::set_device`], for a device that this node reads in another node's unit. It stays until it is removed.
    pub fn set_foreign_device(&mut self, row: &OwnedDevice, now: Millis) {
        self.put_device(row, FOREIGN_UNIT, now);
    }

    fn put_device(&mut self, row: &OwnedDevice, unit: u32, now: Millis) {
        let slot = match self.device_slots.get(&row.id) {
            Some(slot) => *slot,
            None => self.add_device(row, unit == FOREIGN_UNIT, now),
        };

        let range = self.intern_unit(&row.unit);
        if let Some(device) = &mut self.devices[slot as usize] {
            device.unit = unit;
            device.range = range;
            device.misses = u16::try_from(row.misses).unwrap_or(u16::MAX);
            device.metered_at = row.metered_at;
            device.asked_at = row.asked_at;
            device.extra_reads = if row.is_in_dip { Some(device.extra_reads.unwrap_or(0)) } else { None };
        }

        self.queue_read(slot);
    }

    /// Forgets a device that is gone or belongs to another node's unit.
    pub fn remove_device(&mut self, id: &DeviceId) {
        let Some(slot) = self.device_slots.remove(id) else { return };
        if let Some(device) = self.devices[slot as usize].take() {
            self.reads.remove(&(device.due, slot));
        }
        self.free_slots.push(slot);
    }

    /// Makes a device's read due now, after the reads that are already due. Returns false if this node does not read
    /// the device.
    pub fn read_soon(&mut self, id: &DeviceId, now: Millis) -> bool {
        let Some(slot) = self.device_slots.get(id).copied() else { return false };
        if let Some(device) = &mut self.devices[slot as usize] {
            device.hinted_at.get_or_insert(now);
        }

        self.queue_read(slot);
        true
    }

    /// Whether this node reads a device.
    pub fn has_device(&self, id: &DeviceId) -> bool {
        self.device_slots.contains_key(id)
    }

    /// Whether a device is within the working hours of its network.
    pub fn is_read_time(&self, id: &DeviceId) -> bool {
        let device = self.device_slots.get(id).and_then(|slot| self.devices[*slot as usize].as_ref());
        let range = device.and_then(|device| *self.unit_prefixes.get(device.range as usize)?);
        self.hours.is_read_time(range)
    }

    /// The next device in id order; the first device if `previous` is `None`.
    pub fn device_after(&self, previous: Option<&DeviceId>) -> Option<&DeviceId> {
        let from = previous.map_or(Bound::Unbounded, Bound::Excluded);
        self.device_slots.range::<DeviceId, _>((from, Bound::Unbounded)).next().map(|(id, _)| id)
    }

    /// Forgets the devices of every unit that is not this node's.
    pub fn forget_foreign(&mut self) {
        let is_foreign =
            |device: &&DeviceEntry| device.unit != FOREIGN_UNIT && !self.owned_units.contains(&device.unit);
        let gone: Vec<DeviceId> =
            self.devices.iter().flatten().filter(is_foreign).map(|device| device.id.clone()).collect();
        gone.iter().for_each(|id| self.remove_device(id));
    }

    /// Forgets the devices for which `keep` returns false.
    pub fn retain_devices(&mut self, keep: impl Fn(&DeviceId) -> bool) {
        let gone: Vec<DeviceId> = self.device_slots.keys().filter(|id| !keep(id)).cloned().collect();
        gone.iter().for_each(|id| self.remove_device(id));
    }

    /// The number of known devices.
    pub fn devices(&self) -> usize {
        self.device_slots.len()
    }

    /// The number of known devices in each unit that has any.
    pub fn devices_by_unit(&self) -> BTreeMap<&UnitId, usize> {
        let mut counts: BTreeMap<u32, usize> = BTreeMap::new();
        self.devices.iter().flatten().for_each(|device| *counts.entry(device.unit).or_default() += 1);
        self.unit_numbers.iter().filter_map(|(unit, number)| Some((unit, *counts.get(number)?))).collect()
    }

    /// The next task that is due. Call it until it returns `None`.
    pub fn poll(&mut self, now: Millis) -> Option<Task> {
        if now < self.last_poll {
            self.handle_clock_set_back(now);
        }
        self.last_poll = now;
        if self.hours.advance(now) {
            self.queue_all_sweeps();
            self.queue_all_reads();
        }

        self.clamp_future_reads(now);
        self.clamp_future_sweeps(now);

        self.poll_sweep(now).or_else(|| self.poll_read(now))
    }

    fn poll_sweep(&mut self, now: Millis) -> Option<Task> {
        if !self.may_sweep() {
            return None;
        }

        let may_start_second = self.may_start_second_pass();
        let mut due = std::iter::from_fn(|| self.sweeps.pop_due(now, may_start_second));
        let unit = due.find(|unit| self.slow_sweeps.admit(unit, self.hours.rules_at(unit.prefix()).rate))?;
        let entry = self.units.get_mut(&unit)?;

        // A requested sweep must not start before the time of the request, or the rows would show the request as still
        // open. A request from further in the future than clocks may differ does not move the start.
        let asked_at = entry.row.asked_at;
        let is_plausible = asked_at.0 <= now.0.saturating_add(CLOCK_TOLERANCE_MS);
        let new_start = if is_plausible { now.max(asked_at) } else { now };
        let started_at = entry.open_sweep().unwrap_or(new_start);

        entry.served_request = asked_at;
        let task = Task::Sweep { unit: unit.clone(), epoch: entry.row.epoch, started_at };
        self.running_sweeps.insert(unit);
        Some(task)
    }

    fn may_sweep(&self) -> bool {
        self.is_sweeping_allowed && self.counted_sweeps() < self.limits.sweeps
    }

    fn counted_sweeps(&self) -> usize {
        self.running_sweeps.len().saturating_sub(self.slow_sweeps.running())
    }

    fn may_start_second_pass(&self) -> bool {
        self.counted_sweeps() < self.second_pass_limit
    }

    fn may_read(&self) -> bool {
        self.running_reads.len() < self.limits.reads
    }

    fn poll_read(&mut self, now: Millis) -> Option<Task> {
        if !self.may_read() {
            return None;
        }

        let (due, slot) = loop {
            self.reads.first().filter(|(due, _)| *due <= now)?;
            let (due, slot) = self.reads.pop_first()?;
            let device = self.devices[slot as usize].as_ref()?;
            let range = self.unit_prefixes.get(device.range as usize).copied().flatten();
            if self.slow_reads.admit(&device.id, self.hours.rules_at(range).rate) {
                break (due, slot);
            }
        };

        let device = self.devices[slot as usize].as_mut()?;
        device.served_request = device.asked_at;
        device.is_read_urgent = device.hinted_at.take().is_some() || due == DUE_REQUESTED || due == DUE_NEW;
        device.extra_reads = device.extra_reads.map(|count| count.saturating_add(1));

        let id = device.id.clone();
        self.running_reads.insert(id.clone());
        Some(Task::Read { device: id })
    }

    /// Whether the results of a task that has just ended may wait for a periodic batch: those of a read that only the
    /// schedule asked for, and of a pass while others are due.
    pub fn may_defer_results(&self, task: &Task, now: Millis) -> bool {
        match task {
            Task::Read { device } => {
                let entry =
                    self.device_slots.get(device).and_then(|slot| self.devices[*slot as usize].as_ref());
                entry.is_some_and(|entry| !entry.is_read_urgent && entry.asked_at == entry.served_request)
            }
            Task::Sweep { .. } => self.sweeps.next_start(true).is_some_and(|due| due <= now),
        }
    }

    /// Records that a read has ended, or that a sweep is complete.
    pub fn handle_done(&mut self, task: &Task, now: Millis) {
        match task {
            Task::Read { device } => self.end_read(device, false, now),
            Task::Sweep { unit, epoch, started_at } => {
                self.end_sweep(unit, *epoch, *started_at, true, now);
            }
        }
    }

    /// Records that a task ended without an answer: from the device or, for a sweep, from a unit that has known
    /// devices.
    pub fn handle_silent(&mut self, task: &Task, now: Millis) {
        match task {
            Task::Read { device } => self.end_read(device, false, now),
            Task::Sweep { unit, epoch, started_at } => {
                self.end_sweep(unit, *epoch, *started_at, false, now);
            }
        }
    }

    /// Records that a sweep has finished its first pass. Its silent addresses now wait for the second.
    pub fn handle_first_pass(&mut self, task: &Task, now: Millis) {
        let Task::Sweep { unit, epoch, started_at } = task else { return };
        self.release_sweep(unit);

        if let Some(entry) = self.units.get_mut(unit) {
            entry.first_pass = Some(FinishedPass {
                epoch: *epoch,
                started_at: *started_at,
                asked_at: entry.served_request,
                retry_at: sweep_retry_at(now),
            });
        }

        self.queue_sweep(unit);
    }

    /// Records that a task has failed. A sweep is retried after [`SWEEP_RETRY_AFTER_MS`], a read in its next turn. If
    /// the device was silent before, each failure doubles its wait like a miss.
    pub fn handle_failed(&mut self, task: &Task, now: Millis) {
        match task {
            Task::Read { device } => self.end_read(device, true, now),
            Task::Sweep { unit, .. } => {
                self.release_sweep(unit);
                if let Some(entry) = self.units.get_mut(unit) {
                    entry.not_before = sweep_retry_at(now);
                    entry.served_request = Millis(0);
                }
                self.queue_sweep(unit);
            }
        }
    }

    /// Records that the caller has stopped a task, because its inputs changed. The task is due again at once, if it is
    /// still this node's.
    pub fn handle_stopped(&mut self, task: &Task) {
        match task {
            Task::Read { device } => {
                self.release_read(device);
                let Some(slot) = self.device_slots.get(device).copied() else { return };
                if let Some(device) = &mut self.devices[slot as usize] {
                    device.served_request = Millis(0);
                }
                self.queue_read(slot);
            }
            Task::Sweep { unit, .. } => {
                self.release_sweep(unit);
                if let Some(entry) = self.units.get_mut(unit) {
                    entry.served_request = Millis(0);
                }
                self.queue_sweep(unit);
            }
        }
    }

    /// When `poll` may next return a task; a time in the past means now.
    pub fn poll_timeout(&self) -> Option<Millis> {
        let next_sweep = self.sweeps.next_start(self.may_start_second_pass()).filter(|_| self.may_sweep());

        let next_read = self.reads.first().map(|(due, _)| *due).filter(|_| self.may_read());

        [next_sweep, next_read, self.hours.next_opening()].into_iter().flatten().min()
    }

    /// Frees the place of a sweep that no longer runs.
    fn release_sweep(&mut self, unit: &UnitId) {
        self.running_sweeps.remove(unit);
        self.slow_sweeps.end(unit).iter().for_each(|waiting| self.queue_sweep(waiting));
    }

    fn release_read(&mut self, id: &DeviceId) {
        self.running_reads.remove(id);
        for waiting in self.slow_reads.end(id) {
            self.device_slots.get(&waiting).copied().into_iter().for_each(|slot| self.queue_read(slot));
        }
    }

    fn end_read(&mut self, id: &DeviceId, has_failed: bool, now: Millis) {
        self.release_read(id);
        let Some(slot) = self.device_slots.get(id).copied() else { return };
        if let Some(device) = &mut self.devices[slot as usize] {
            device.attempted_at = now;
            device.failures = if has_failed { device.failures.saturating_add(1) } else { 0 };
        }
        self.queue_read(slot);
    }

    fn end_sweep(
        &mut self,
        unit: &UnitId,
        epoch: Epoch,
        started_at: Millis,
        was_answered: bool,
        now: Millis,
    ) {
        self.release_sweep(unit);
        let Some(entry) = self.units.get_mut(unit) else { return };
        entry.first_pass = None;

        // A sweep without answers may have run into an outage, so it is repeated a few times.
        if was_answered || entry.repeats == MAX_SWEEP_REPEATS {
            entry.repeats = 0;
            entry.early_sweep_at = None;
        } else {
            entry.repeats += 1;
            entry.early_sweep_at = Some(Millis(now.0.saturating_add(SWEEP_REPEAT_AFTER_MS)));
        }

        // A sweep under an earlier grant does not count.
        if entry.row.epoch == epoch {
            entry.last_finished = entry.last_finished.max(Some(now.min(started_at)));
            entry.ended_sweeps = [Some(started_at), entry.row.sweep.map(|sweep| sweep.started_at)];
        } else {
            entry.served_request = Millis(0);
        }

        self.queue_sweep(unit);
    }

    fn queue_all_sweeps(&mut self) {
        let units: Vec<UnitId> = self.units.keys().cloned().collect();
        for unit in &units {
            self.queue_sweep(unit);
        }
    }

    /// Recomputes when a unit's next pass is due, and queues it unless the unit is being swept.
    fn queue_sweep(&mut self, unit: &UnitId) {
        let Some(entry) = self.units.get_mut(unit) else { return };
        self.sweeps.remove(entry.lane, entry.due, unit);

        let is_live = self.live_units.contains(unit);
        let range = unit.prefix();
        let schedule = self.hours.rules_at(range).schedule(&self.schedule);
        (entry.lane, entry.due) = entry.next_pass(&schedule, is_live, self.last_poll);
        if !self.running_sweeps.contains(unit)
            && !self.swept_elsewhere.contains(unit)
            && self.hours.is_open(range)
        {
            self.sweeps.insert(entry.lane, entry.due, unit);
        }
    }

    fn intern_unit(&mut self, unit: &UnitId) -> u32 {
        if let Some(number) = self.unit_numbers.get(unit) {
            return *number;
        }

        let number = u32::try_from(self.unit_numbers.len()).unwrap_or(u32::MAX);
        self.unit_numbers.insert(unit.clone(), number);
        self.unit_prefixes.push(unit.prefix());
        number
    }

    /// Adds an empty entry, which `set_device` fills in, and returns its slot.
    fn add_device(&mut self, row: &OwnedDevice, is_foreign: bool, now: Millis) -> u32 {
        let is_answering = is_foreign || self.units.get(&row.unit).is_some_and(|unit| unit.row.is_answering);
        let device = DeviceEntry {
            id: row.id.clone(),
            unit: 0,
            range: 0,
            misses: 0,
            failures: 0,
            extra_reads: None,
            hinted_at: None,
            is_read_urgent: false,
            metered_at: Millis(0),
            asked_at: Millis(0),
            served_request: Millis(0),
            // After a take-over, silent devices must not be read before the ones that answer, so their backoff starts
            // now.
            attempted_at: if row.misses > 0 && !is_answering { now } else { Millis(0) },
            due: Millis(0),
        };

        let slot = match self.free_slots.pop() {
            Some(slot) => slot,
            None => {
                self.devices.push(None);
                u32::try_from(self.devices.len() - 1).unwrap_or(u32::MAX)
            }
        };

        self.devices[slot as usize] = Some(device);
        self.device_slots.insert(row.id.clone(), slot);
        slot
    }

    fn queue_all_reads(&mut self) {
        for slot in 0..u32::try_from(self.devices.len()).unwrap_or(u32::MAX) {
            self.queue_read(slot);
        }
    }

    /// Recomputes when a device's next read is due, and queues it unless the device is being read or is another node's.
    fn queue_read(&mut self, slot: u32) {
        let Some(device) = &mut self.devices[slot as usize] else { return };
        self.reads.remove(&(device.due, slot));
        let is_ours = device.unit == FOREIGN_UNIT || self.owned_units.contains(&device.unit);
        if is_ours && !self.running_reads.contains(&device.id) {
            device.due = device.next_read(self.every_ms, self.phase_shift_ms);
            let range = self.unit_prefixes.get(device.range as usize).copied().flatten();
            if device.due == DUE_REQUESTED || self.hours.is_read_time(range) {
                self.reads.insert((device.due, slot));
            }
        }
    }
}

fn sweep_retry_at(now: Millis) -> Millis {
    Millis(now.0.saturating_add(SWEEP_RETRY_AFTER_MS))
}

#[cfg(test)]
mod tests;
