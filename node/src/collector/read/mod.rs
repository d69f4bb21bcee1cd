//! The part that reads known printers: on schedule, for their status, and for other members.
//!
//! `capability`, `exposure_check`, `local` and `scripts` are tasks of their own.

pub(super) mod capability;
mod displaced;
pub(super) mod exposure_check;
pub(super) mod known;
mod learn;
pub(super) mod local;
pub(super) mod remote_render;
pub(super) mod scripts;
mod status;

use std::collections::{BTreeMap, HashSet};
use std::net::SocketAddr;
use std::time::Instant;

use anyhow::Context as _;
use ipnet::IpNet;
use quire_cluster::{PeerLearnRequest, PeerRenderRequest, clock};
use quire_coordinator::schedule::scheduler::{OwnedDevice, Task};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableError;
use quire_proto::address;
use quire_proto::id::{DeviceId, Epoch, UnitId};
use quire_proto::store::DeviceRow;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use self::displaced::DisplacedDevices;
use self::learn::MeterWalks;
use self::status::StatusRequests;
use super::host::HostTables;
use super::shared::devices::{is_excluded, may_contact};
use super::shared::workload::{TaskOutcome, Workload};
use super::tasks::{TaskSet, catch_panic};

/// A read in progress.
pub(super) struct ScheduledRead {
    pub(super) stop: CancellationToken,
    pub(super) peer: Option<SocketAddr>,
    pub(super) unit: UnitId,
    pub(super) started_at: Instant,
    /// Whether its duration is a cost sample. A node's first read learns the read plan, and takes ten times as long.
    pub(super) measures_cost: bool,
}

/// The queues of what other members ask of this node.
#[derive(Default)]
pub(super) struct PeerRequests {
    pub(super) renders: Option<mpsc::Receiver<PeerRenderRequest>>,
    pub(super) walks: Option<mpsc::Receiver<PeerLearnRequest>>,
}

/// The reads of one node.
pub(super) struct Reader {
    pub(super) reads: BTreeMap<DeviceId, ScheduledRead>,
    /// The tasks of `reads`.
    tasks: TaskSet<(Task, TaskOutcome)>,
    displaced: DisplacedDevices,
    status: StatusRequests,
    render_requests: Option<mpsc::Receiver<PeerRenderRequest>>,
    pub(super) renders: TaskSet<()>,
    walks: MeterWalks,
}

impl Reader {
    pub(super) fn new(requests: PeerRequests) -> Self {
        Reader {
            reads: BTreeMap::new(),
            tasks: TaskSet::new(),
            displaced: DisplacedDevices::default(),
            status: StatusRequests::default(),
            render_requests: requests.renders,
            renders: TaskSet::new(),
            walks: MeterWalks::new(requests.walks),
        }
    }

    /// The units in which a read runs.
    pub(super) fn busy_units(&self) -> impl Iterator<Item = &UnitId> {
        self.reads.values().map(|read| &read.unit)
    }

    /// Starts the status requests that are due.
    pub(super) fn advance(&mut self, work: &Workload) -> Result<(), TableError> {
        if !work.may_start()
            || !work.context.settings.is_read_time_anywhere(&work.host.me().zone, clock::now())
        {
            return Ok(());
        }
        self.status.start_status_requests(work, |id| self.reads.contains_key(id))
    }

    /// Schedules reads of some of the devices without an address, and returns those.
    pub(super) fn schedule_displaced(&mut self, work: &mut Workload) -> Result<Vec<DeviceRow>, TableError> {
        self.displaced.search_displaced(work, clock::monotonic())
    }

    /// Removes all devices from the schedule but the `owned` and the displaced ones.
    pub(super) fn retain_devices(
        &mut self,
        work: &mut Workload,
        tables: &HostTables,
        owned: &HashSet<DeviceId>,
    ) -> Result<(), TableError> {
        self.displaced.load_displaced(work, tables)?;
        work.scheduler.retain_devices(|id| owned.contains(id) || self.displaced.contains(id));
        Ok(())
    }

    /// Waits until a task has ended, or starts one that a member asks for. Cancel safe.
    pub(super) async fn wait(&mut self, work: &Workload) {
        let may_render = self.renders.len() < remote_render::MAX_CONCURRENT_RENDERS;
        tokio::select! {
            biased;
            Some(request) = self.walks.next_request() => self.walks.start_walk(work, request),
            Some(request) = remote_render::next_request(&mut self.render_requests), if may_render => {
                // Dropping the request makes the peer ask another node.
                if work.context.has_settings {
                    self.renders.spawn(remote_render::serve_render(work.context.clone(), request));
                }
            }
            () = self.tasks.wait() => {}
            () = self.status.wait() => {}
            () = self.renders.wait() => {}
        }
    }

    /// Takes the results of the tasks that have ended.
    pub(super) fn finish_tasks(&mut self, work: &mut Workload) -> anyhow::Result<()> {
        while let Some(joined) = self.tasks.try_join_next() {
            let (task, outcome) = joined.context("collect from a device")?;
            if let Task::Read { device } = &task {
                self.finish_read(work, device, outcome);
            }
            work.finish_task(&task, outcome);
        }

        while let Some(rendered) = self.renders.try_join_next() {
            if rendered.is_err() {
                tracing::error!(
                    "rendering a device's page for another node panicked: please report this bug"
                );
            }
        }
        self.status.finish_tasks(work)
    }

    pub(super) async fn shut_down(&mut self) {
        self.tasks.shutdown().await;
    }

    pub(super) fn start_read(&mut self, work: &mut Workload, task: &Task, id: &DeviceId) {
        let tables = work.host.view();
        let target = rows::device(&tables, id).and_then(|device| match device {
            Some(device) => self.displaced.read_target(work, &tables, device),
            None => Ok(None),
        });
        let (device, unit) = match target {
            Ok(Some(target)) => target,
            Ok(None) => return work.scheduler.handle_done(task, clock::now()),
            Err(fault) => {
                tracing::error!(device = %id, %fault, "cannot load a device from the database, so it is not read now");
                return work.scheduler.handle_failed(task, clock::now());
            }
        };
        self.displaced.record_query(id, &device.address);

        let own_epoch = work.units.get(&unit).map(|row| row.epoch);
        let epoch = Epoch(own_epoch.or_else(|| work.readers.epoch(&unit)).unwrap_or(0));
        // In these cases silence proves nothing: the device may be at another address, or answer only another node.
        let may_be_elsewhere = self.displaced.contains(id)
            || work.stand_in.units.contains(&unit)
            || work.stand_in.readers.contains_key(&unit);

        let device = DeviceRow { unit: unit.to_string(), ..device };
        let mut context = work.context.for_read(&device, may_be_elsewhere);
        if !may_be_elsewhere {
            context.reporter = context.reporter.deferred(context.settings.metering.every_ms);
        }
        if context.is_restricted && context.credentials.is_empty() && device.credential > 0 {
            // No credential may be sent to this address, so there is nothing to report.
            return work.scheduler.handle_done(task, clock::now());
        }

        let stop = CancellationToken::new();
        let peer = address::socket(&device.address);
        let is_repeat_read = peer.is_some_and(|peer| work.context.access.knows(peer));
        let running = ScheduledRead {
            stop: stop.clone(),
            peer,
            unit,
            started_at: clock::monotonic(),
            measures_cost: is_repeat_read,
        };
        self.reads.insert(id.clone(), running);

        let task = task.clone();
        self.tasks.spawn(async move {
            let outcome = tokio::select! {
                biased;
                () = stop.cancelled() => Some(TaskOutcome::Stopped),
                outcome = catch_panic(&device.id, known::read_known(&context, &device, epoch, may_be_elsewhere)) => outcome,
            };
            (task, outcome.unwrap_or(TaskOutcome::Failed))
        });
    }

    /// Removes a read from the running tasks, and records its cost.
    pub(super) fn finish_read(&mut self, work: &mut Workload, device: &DeviceId, outcome: TaskOutcome) {
        let Some(running) = self.reads.remove(device) else { return };
        if !running.measures_cost || outcome == TaskOutcome::Stopped {
            return;
        }

        // A read without a result spent its time waiting for the device, which is no work for this node.
        let elapsed_ms = if outcome == TaskOutcome::Done {
            clock::monotonic().duration_since(running.started_at).as_millis() as u64
        } else {
            0
        };
        work.costs.record_read(&running.unit, elapsed_ms);
    }

    /// Stops the tasks that may contact an excluded address. `work` must still have the old settings.
    pub(super) fn apply_exclusions(&mut self, work: &Workload, exclude: &[IpNet]) {
        for running in self.reads.values() {
            if running.peer.is_some_and(|peer| is_excluded(peer.ip(), exclude)) {
                running.stop.cancel();
            }
        }
        if exclude != work.context.settings.discovery.exclude.as_slice() {
            // Renders for peers do not go through the engine, so it cannot block them.
            self.renders = TaskSet::new();
        }
    }

    /// Updates the scheduler from a device's row. True if this node reads the device.
    pub(super) fn follow_device(
        &mut self,
        work: &mut Workload,
        tables: &HostTables,
        row: &DeviceRow,
    ) -> anyhow::Result<bool> {
        let id = DeviceId::from(row.id.clone());
        if row.address.is_empty() {
            // `search_displaced` decides whether this node looks for it.
            self.displaced.insert(id);
            return Ok(false);
        }
        self.displaced.remove(&id);

        let unit = work.unit_of(tables, row)?;
        let Some(unit) = unit.filter(|_| may_contact(&row.address, &work.context.settings.discovery.exclude))
        else {
            work.scheduler.remove_device(&id);
            return Ok(false);
        };

        if work.units.contains_key(&unit) {
            work.scheduler.set_device(&OwnedDevice::of(row, unit), clock::now());
        } else {
            work.scheduler.set_foreign_device(&OwnedDevice::of(row, unit), clock::now());
        }
        Ok(true)
    }
}
