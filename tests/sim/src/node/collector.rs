//! Simulated collector; mirrors the node's `collector`.
//!
//! It follows the tables through the real change feed, runs the sweeps and reads that the real scheduler says
//! are due for the node's own units, and commits their spooled observations. The sweeps and reads themselves are in
//! `collector_tasks`, and the printers come from `world`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quire_cluster::ChangeSet;
use quire_coordinator::health::rate::{DemandMeter, WHOLE_RATE};
use quire_coordinator::schedule::scheduler::{OwnedDevice, OwnedUnit, Scheduler, Task, TaskLimits};
use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableReadExt as _};
use quire_node::sim::Handover;
use quire_proto::id::{DeviceId, Epoch, Millis, UnitId};
use quire_proto::store::command::Kind;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{DeviceRow, Reach, Record, Releases, ReportReach, UnitRow};
use tokio::sync::mpsc;

use super::collector_tasks::{SimSweep, SimTaskContext, is_excluded};
use super::raft::digest;
use super::{SimNode, instant, members};
use crate::runtime::{
    JoinHandle, lock, monotonic, monotonic_ms, sleep, sleep_ms, spawn, timeout, wall_clock_ms,
};

const FOLLOW_INTERVAL_MS: u64 = 200;
pub(super) const IDLE_MS: u64 = 500;
const MAX_RECORD_OBSERVATIONS: usize = 500;
/// How long to wait for more observations after the first, so that they share a record.
const GATHER_MS: u64 = 50;
pub(super) const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
const SPOOL_POLL_MS: u64 = 500;

/// Commits the spooled observations, oldest first.
pub async fn commit_spool(node: Arc<SimNode>) {
    loop {
        loop {
            let observations = node.spool.page(MAX_RECORD_OBSERVATIONS);
            if observations.is_empty() {
                break;
            }

            let record = Record { node: node.setup.me, observations };
            match node.propose(Kind::Record(record), PROPOSE_TIMEOUT).await.map(|outcome| outcome.result) {
                Ok(Some(Answer::RecordedThrough(through))) => {
                    node.spool.trim(through, node.setup.genuine.then_some(&node.checks));
                }
                Ok(other) => node.checks.report_violation(format!("a record has the answer {other:?}")),
                Err(_) => break,
            }
        }

        if timeout(Duration::from_millis(SPOOL_POLL_MS), node.spool_appended.notified()).await.is_ok() {
            sleep_ms(GATHER_MS).await;
        }
    }
}

/// Reports this node's distance to each segment.
pub async fn report_reach(node: Arc<SimNode>) {
    let mut reported_index = 0;
    loop {
        let (index, settings) = node.settings();
        if index != reported_index && index > 0 {
            let segments = settings.discovery.segments.iter();
            let reaches =
                segments.map(|segment| reach(node.setup.machine, &segment.prefix.to_string())).collect();
            let report = ReportReach { node: node.setup.me, reaches };
            if node.propose(Kind::ReportReach(report), PROPOSE_TIMEOUT).await.is_ok() {
                reported_index = index;
            }
        }

        sleep_ms(5_000).await;
    }
}

/// The path from a machine to a segment. A hash of the two selects one of eight cases.
fn reach(machine: usize, segment: &str) -> Reach {
    let case = digest(&(machine, segment)) % 8;
    Reach {
        segment: segment.to_owned(),
        hops: (case < 6).then_some((case % 3) as u32),
        reachable: case != 7,
        measured_at_ms: wall_clock_ms(),
        silent: case == 5,
        // Long ago, because the silence of devices towards some nodes counts only after hours.
        turned_ms: 0,
        ..Reach::default()
    }
}

struct RunningTask {
    handle: JoinHandle<()>,
    task: Task,
    unit: Option<UnitId>,
    /// The epoch of a sweep's grant; 0 for a read.
    epoch: u64,
    /// The address of the printer that is read; `None` for a sweep.
    address: Option<IpAddr>,
}

/// What a task sends to the collector when it ends.
struct TaskResult {
    number: u64,
    succeeded: bool,
}

struct Collector {
    node: Arc<SimNode>,
    scheduler: Scheduler,
    /// The units that this node may work on.
    units: BTreeMap<UnitId, UnitRow>,
    handover: Handover,
    /// The task that proposes the latest releases.
    release_proposal: Option<JoinHandle<()>>,
    settings: Arc<Settings>,
    settings_index: u64,
    /// By task number.
    running: BTreeMap<u64, RunningTask>,
    last_task_number: u64,
    result_sender: mpsc::Sender<TaskResult>,
}

/// Runs the collector until the process ends.
pub async fn run(node: Arc<SimNode>) {
    // Has room for the results of all tasks that may run at once.
    let (result_sender, mut results) = mpsc::channel(64);
    let mut changes = node.feed.subscribe();
    let mut collector = Collector::new(node, result_sender);
    let mut followed_at = monotonic();
    let mut meter = DemandMeter::default();
    collector.follow(&changes.take());

    loop {
        let overdue = collector.handover.overdue(instant(monotonic()));
        if overdue.iter().any(|id| !collector.units.contains_key(id)) {
            collector.follow(&changes.take());
        }
        collector.release_units();

        let share = collector.node.rate_share();
        collector.check_share(share);
        collector.start_due();
        collector.publish_demand(&mut meter, share);

        let pause_ms = collector.pause_ms();
        tokio::select! {
            biased;
            Some(result) = results.recv() => collector.finish_task(result),
            () = async {
                changes.changed().await;
                let next_follow = followed_at + Duration::from_millis(FOLLOW_INTERVAL_MS);
                sleep(next_follow.saturating_sub(monotonic())).await;
            } => {
                followed_at = monotonic();
                collector.follow(&changes.take());
            }
            () = sleep_ms(pause_ms) => {}
        }
    }
}

impl Collector {
    fn new(node: Arc<SimNode>, result_sender: mpsc::Sender<TaskResult>) -> Collector {
        let settings = Arc::new(Settings::default());
        let limits = TaskLimits { sweeps: 4, reads: 16 };
        let scheduler =
            Scheduler::new(settings.discovery.schedule.clone(), settings.metering.every_ms, limits);

        Collector {
            node,
            scheduler,
            units: BTreeMap::new(),
            handover: Handover::default(),
            release_proposal: None,
            settings,
            settings_index: 0,
            running: BTreeMap::new(),
            last_task_number: 0,
            result_sender,
        }
    }

    /// Reports this node's share of the rate to the checks. A node without settings sends nothing, so its share
    /// does not count. That is the case until its first snapshot arrives, for example.
    fn check_share(&self, share: f64) {
        if self.settings_index > 0 {
            self.node.checks.check_rate_shares(&self.node.setup.zone, self.node.setup.me, share);
        }
    }

    /// Tells the health task how much of the zone's rate this node needs. A sweep needs all of it.
    fn publish_demand(&self, meter: &mut DemandMeter, share: f64) {
        let packets = self.node.packets_sent.load(Ordering::Relaxed);
        let demand = meter.measure(packets, share, self.settings.discovery.rate, monotonic_ms());
        let is_sweeping = self.running.values().any(|running| matches!(running.task, Task::Sweep { .. }));
        lock(&self.node.health).set_rate_demand(if is_sweeping { WHOLE_RATE } else { demand });
    }

    /// How long to sleep before looking for due tasks again.
    fn pause_ms(&self) -> u64 {
        match self.scheduler.poll_timeout() {
            Some(due_at) if !self.is_idle() => due_at.0.saturating_sub(wall_clock_ms()).clamp(5, IDLE_MS),
            _ => IDLE_MS,
        }
    }

    /// Updates the scheduler from the changed tables.
    fn follow(&mut self, changes: &ChangeSet) {
        self.node.update_rate_share();
        let settings_changed = self.follow_settings();
        let units_changed = self.follow_units(changes);
        if settings_changed || units_changed {
            return self.follow_all_devices();
        }

        let disk = self.node.setup.disk.clone();
        for (_, key) in changes.rows.iter().filter(|(table, _)| *table == Table::Devices) {
            let row = disk.inspect(|image| image.tables.row::<DeviceRow>(Table::Devices, key));
            match row.unwrap_or_default() {
                Some(row) => self.follow_device(&row),
                None => {
                    self.scheduler.remove_device(&DeviceId::from(String::from_utf8_lossy(key).into_owned()))
                }
            }
        }
    }

    /// Applies the settings in force, and returns whether they have changed.
    fn follow_settings(&mut self) -> bool {
        let (index, settings) = self.node.settings();
        if index == self.settings_index {
            return false;
        }

        self.scheduler.set_settings(settings.discovery.schedule.clone(), settings.metering.every_ms);
        self.settings = settings;
        self.settings_index = index;

        let exclude = self.settings.discovery.exclude.clone();
        lock(&self.node.exclude).clone_from(&exclude);
        self.stop_tasks(|running| {
            matches!(running.task, Task::Sweep { .. })
                || running.address.is_some_and(|ip| exclude.iter().any(|prefix| prefix.contains(&ip)))
        });
        true
    }

    /// Updates this node's units, and returns whether the set of them may have changed.
    fn follow_units(&mut self, changes: &ChangeSet) -> bool {
        let before: Vec<UnitId> = self.units.keys().cloned().collect();
        if changes.everything {
            self.reload_all_units();
        }
        self.reload_changed_units(changes);

        let owned: Vec<OwnedUnit> = self.units.iter().map(|(id, row)| OwnedUnit::of(id, row)).collect();
        self.scheduler.set_units(&owned);
        let changed = changes.everything || !self.units.keys().eq(&before);
        if changed {
            self.scheduler.forget_foreign();
        }

        // A sweep ends with the grant under which it began.
        let epochs: BTreeMap<UnitId, u64> =
            self.units.iter().map(|(id, row)| (id.clone(), row.epoch)).collect();
        self.stop_tasks(|running| match &running.task {
            Task::Sweep { unit, .. } => epochs.get(unit) != Some(&running.epoch),
            Task::Read { .. } => false,
        });
        changed
    }

    fn reload_all_units(&mut self) {
        self.units.clear();
        self.handover.clear_outgoing();

        let me = self.node.setup.me;
        let now = instant(monotonic());
        let unit_rows = self.node.setup.disk.inspect(|image| rows::units(&image.tables)).unwrap_or_default();
        for row in unit_rows {
            if let Ok(id) = row.unit.parse::<UnitId>()
                && self.handover.is_ours(me, &id, &row, now)
            {
                self.units.insert(id, row);
            }
        }
    }

    /// Reloads the units whose rows have changed, and those whose handover is overdue.
    fn reload_changed_units(&mut self, changes: &ChangeSet) {
        let me = self.node.setup.me;
        let now = instant(monotonic());
        let changed_rows = changes.rows.iter().filter(|(table, _)| *table == Table::Units);
        let changed_ids =
            changed_rows.filter_map(|(_, key)| String::from_utf8_lossy(key).parse::<UnitId>().ok());

        for id in changed_ids.chain(self.handover.overdue(now)) {
            let row =
                self.node.setup.disk.inspect(|image| rows::unit(&image.tables, &id)).unwrap_or_default();
            if row.is_none() {
                self.handover.forget(&id);
            }
            match row.filter(|row| self.handover.is_ours(me, &id, row, now)) {
                Some(row) => drop(self.units.insert(id, row)),
                None => drop(self.units.remove(&id)),
            }
        }
    }

    fn follow_all_devices(&mut self) {
        let units: Vec<UnitId> = self.units.keys().cloned().collect();
        let mut devices = Vec::new();
        self.node.setup.disk.inspect(|image| {
            for unit in &units {
                let Some(prefix) = unit.prefix() else { continue };
                let _ = rows::devices_in(&image.tables, unit.zone(), prefix, |row| {
                    devices.push(row);
                    true
                });
            }
        });

        let ids: BTreeSet<String> = devices.iter().map(|row| row.id.clone()).collect();
        devices.iter().for_each(|row| self.follow_device(row));
        self.scheduler.retain_devices(|id| ids.contains(id.as_str()));
    }

    fn follow_device(&mut self, row: &DeviceRow) {
        let unit = row.unit.parse::<UnitId>().ok().filter(|unit| self.units.contains_key(unit));
        match unit {
            Some(unit) if !is_excluded(&self.settings, &row.address) => {
                self.scheduler.set_device(&OwnedDevice::of(row, unit), Millis(wall_clock_ms()));
            }
            _ => self.scheduler.remove_device(&DeviceId::from(row.id.clone())),
        }
    }

    fn stop_tasks(&mut self, must_stop: impl Fn(&RunningTask) -> bool) {
        let numbers: Vec<u64> = self
            .running
            .iter()
            .filter(|(_, running)| must_stop(running))
            .map(|(number, _)| *number)
            .collect();

        for number in numbers {
            if let Some(running) = self.running.remove(&number) {
                running.handle.abort();
                self.scheduler.handle_stopped(&running.task);
            }
        }
    }

    /// Releases the units that moved to another node, and commits the release.
    fn release_units(&mut self) {
        let running = &self.running;
        let has_tasks = |id: &UnitId| running.values().any(|running| running.unit.as_ref() == Some(id));
        let releases = self.handover.releases(has_tasks, instant(monotonic()));
        let is_proposing = self.release_proposal.as_ref().is_some_and(|task| !task.is_finished());
        if releases.is_empty() || is_proposing {
            return;
        }

        let node = Arc::clone(&self.node);
        self.release_proposal = Some(spawn(async move {
            if node.propose(Kind::Release(Releases { releases }), PROPOSE_TIMEOUT).await.is_ok() {
                node.checks.count("units let go of");
            }
        }));
    }

    fn finish_task(&mut self, result: TaskResult) {
        let Some(running) = self.running.remove(&result.number) else { return };
        if result.succeeded {
            self.scheduler.handle_done(&running.task, Millis(wall_clock_ms()));
        } else {
            self.scheduler.handle_failed(&running.task, Millis(wall_clock_ms()));
        }
    }

    fn is_idle(&self) -> bool {
        self.node.world.is_quiet() || self.node.has_unusable_settings.load(Ordering::Relaxed)
    }

    fn start_due(&mut self) {
        self.scheduler.set_sweeping(self.node.raft_status().quorum);
        if self.is_idle() {
            return;
        }

        while let Some(task) = self.scheduler.poll(Millis(wall_clock_ms())) {
            self.last_task_number += 1;
            let number = self.last_task_number;

            let running = match &task {
                Task::Sweep { unit, epoch, started_at } => {
                    let Some(row) = self.units.get(unit).cloned() else {
                        self.scheduler.handle_failed(&task, Millis(wall_clock_ms()));
                        continue;
                    };

                    let unit = Some(unit.clone());
                    let epoch = *epoch;
                    let handle = self.spawn_sweep(number, row, epoch, *started_at);
                    RunningTask { handle, task, unit, epoch: epoch.0, address: None }
                }
                Task::Read { device } => {
                    let Some(row) = self.readable_device(device) else {
                        self.scheduler.handle_done(&task, Millis(wall_clock_ms()));
                        continue;
                    };

                    let unit = row.unit.parse::<UnitId>().ok();
                    let address = row.address.parse::<SocketAddr>().ok().map(|address| address.ip());
                    let handle = self.spawn_read(number, row, unit.as_ref());
                    RunningTask { handle, task, unit, epoch: 0, address }
                }
            };
            self.running.insert(number, running);
        }
    }

    /// The row of a device, unless it is gone or its address is excluded.
    fn readable_device(&self, id: &DeviceId) -> Option<DeviceRow> {
        let row = self.node.setup.disk.inspect(|image| rows::device(&image.tables, id));
        row.unwrap_or_default().filter(|row| !is_excluded(&self.settings, &row.address))
    }

    fn task_context(&self) -> SimTaskContext {
        SimTaskContext {
            node: Arc::clone(&self.node),
            settings: Arc::clone(&self.settings),
            settings_index: self.settings_index,
        }
    }

    fn spawn_sweep(&self, number: u64, row: UnitRow, epoch: Epoch, started_at: Millis) -> JoinHandle<()> {
        self.node.checks.count("sweeps begun");
        let sweep = SimSweep::new(self.task_context(), row, epoch, started_at);
        let result_sender = self.result_sender.clone();

        spawn(async move {
            let succeeded = sweep.run().await;
            let _ = result_sender.send(TaskResult { number, succeeded }).await;
        })
    }

    fn spawn_read(&self, number: u64, device: DeviceRow, unit: Option<&UnitId>) -> JoinHandle<()> {
        let epoch = Epoch(unit.and_then(|id| self.units.get(id)).map_or(0, |row| row.epoch));
        let context = self.task_context();
        let result_sender = self.result_sender.clone();

        spawn(async move {
            context.read_known(&device, epoch).await;
            let _ = result_sender.send(TaskResult { number, succeeded: true }).await;
        })
    }
}

impl SimNode {
    fn update_rate_share(&self) {
        let me = self.setup.me;
        let zone = self.setup.zone.as_str();
        let now = monotonic_ms();
        let wall_now = Millis(wall_clock_ms());
        let meta = self.meta();
        lock(&self.share).handle_tables(&members(&self.setup.disk), &meta, me, zone, now, wall_now);
    }

    /// This node's share of the zone's packet rate.
    pub(super) fn rate_share(&self) -> f64 {
        let mut share = lock(&self.share);
        if let Some(at) = lock(&self.health).steady_at() {
            share.handle_steady(at);
        }
        share.fraction(monotonic_ms())
    }
}
