//! The collector: on every node, it sweeps the node's units, reads their devices and reports the results.
//!
//! [`Collector`] runs the scheduler's tasks, searches the node's blocks (`blocks`), and now and then sweeps another node's unit (`cross_sweep`).
//! This folder also holds the node's other collecting tasks: router exploration, reachability, local printers
//! and profile updates. Without a quorum, a node keeps reading the devices that it owned and spools the
//! readings, but starts no sweep. Later it reads the devices of lost nodes too (`stand_in`).
//!
//! Invariant: the collector never decides ownership; it follows the committed plan. A task is stopped if the
//! grant or the settings that it is based on are no longer in force.
//!
//! For each device, a node keeps in memory only what scheduling needs (about 130 bytes) and the credential
//! that worked, plus read plans for at most 16,384 devices. It fetches a device's row when it reads the
//! device.

mod addresses;
mod blocks;
mod capability;
mod credentials;
mod cross_sweep;
mod explore;
mod exposure_check;
mod firewall_probe;
mod follow;
mod handover;
mod hinted;
mod learn;
mod local;
mod multi_device;
mod path_stats;
mod reach;
mod read;
mod remote_render;
mod report;
mod scripts;
mod stand_in;
mod sweep;
mod usm_attempts;
mod web;
mod web_ports;
mod without_snmp;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use futures::FutureExt as _;
use ipnet::IpNet;
use quire_cluster::{ChangeSubscriber, Cluster, DiskSpace, PeerRenderRequest, clock};
use quire_coordinator::discovery::credential_scope::CredentialScope;
use quire_coordinator::health::rate::DemandMeter;
use quire_coordinator::identity::evidence::DeviceEvidence;
use quire_coordinator::metering::meters;
use quire_coordinator::planner;
use quire_coordinator::planner::cost::{CostTracker, WorkFrequency};
use quire_coordinator::planner::rate_share::RateShare;
use quire_coordinator::planner::unit_index::UnitIndex;
use quire_coordinator::schedule::coverage::Coverage;
use quire_coordinator::schedule::pacing;
use quire_coordinator::schedule::scheduler::{Scheduler, Task, TaskLimits};
use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows;
use quire_coordinator::version::VERSION_9;
use quire_device::script::{self, ProfileRegistry};
use quire_device::web::browser::Browser;
use quire_device::{LockoutGuard, ReadOutcome, ReadPlan};
use quire_proto::address;
use quire_proto::id::{DeviceId, Epoch, Millis, UnitId};
use quire_proto::reading::{Facts, Reading};
use quire_proto::store::command::Kind;
use quire_proto::store::{DeviceRow, Meter, ReportCosts, UnitRow};
use quire_snmp::{Credential, RetryPolicy, Snmp};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::hints::hint_board;
use crate::web_probe::WebProbe;

pub(crate) use capability::publish_capabilities;
use cross_sweep::CrossSweeps;
pub(crate) use explore::RouterExplorer;
pub use handover::Handover;
pub(crate) use local::LocalPrinters;
pub(crate) use reach::ReachMonitor;
use read::AccessCache;
pub(crate) use report::Reporter;
pub(crate) use scripts::ProfileSync;

const DAY_MS: f64 = 86_400_000.0;

/// The shortest time between two syncs with the tables: a busy node applies hundreds of entries a second.
const MIN_SYNC_INTERVAL: Duration = Duration::from_millis(50);

/// How often the measured costs of units are compared with the plan's.
const COST_REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Time limit for committing a cost report. The next report repeats it.
const COST_REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest sleep of the collector's loop.
const MAX_IDLE_SLEEP: Duration = Duration::from_millis(500);

/// Devices read at the same time. Each has one request in flight; a task takes some 10 KB.
const MAX_CONCURRENT_READS: usize = 256;

/// Units swept at a time, under the node's one packet rate limit: while one awaits its last answers, the
/// others go on. 32 x 256 addresses of about 250 bytes take two megabytes in the engine.
const MAX_CONCURRENT_SWEEPS: usize = 32;

/// Reads of new devices at the same time, of all sweeps together.
const MAX_SWEEP_READS: usize = 64;

/// How a task ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TaskOutcome {
    /// The task completed.
    Done,
    /// The task completed without an answer: from its device, or from any address of a unit that has devices.
    Silent,
    /// A sweep finished its first pass, and has addresses left for the second.
    FirstPass,
    /// The task could not complete.
    Failed,
    /// The task was cancelled.
    Stopped,
}

/// The handles and settings that the collector's tasks share.
#[derive(Clone)]
pub(super) struct TaskContext {
    pub(super) cluster: Cluster,
    pub(super) snmp: Snmp,
    pub(super) reporter: Reporter,
    pub(super) access: AccessCache,
    pub(super) web: Arc<web::WebVisits>,
    pub(super) web_probe: Arc<WebProbe>,
    pub(super) lockout_guard: LockoutGuard,
    pub(super) settings: Arc<Settings>,
    /// Log index of the settings that sweeps and SNMPv3 attempts run under: see [`rows::query_settings_index`].
    pub(super) settings_index: u64,
    pub(super) credentials: Arc<Vec<Arc<Credential>>>,
    /// For each entry of `credentials`, the number that identifies it in the tables.
    pub(super) credential_numbers: Arc<Vec<u32>>,
    /// Where the credentials that were entered on site may be offered.
    scope: Arc<CredentialScope>,
    /// The replacements for `settings`, `credentials` and `credential_numbers` outside `scope`.
    restricted: Arc<credentials::RestrictedAccess>,
    /// Whether this context uses those replacements.
    is_restricted: bool,
    pub(super) scripts: ProfileRegistry,
    /// [`MAX_SWEEP_READS`] permits.
    pub(super) sweep_reads: Arc<Semaphore>,
}

impl TaskContext {
    /// A credential's number, as in `Observation.credential`. 0 if this context does not have the credential.
    fn credential_number(&self, credential: &Arc<Credential>) -> u32 {
        let index = self.credentials.iter().position(|other| Arc::ptr_eq(other, credential));
        index.and_then(|index| self.credential_numbers.get(index)).copied().unwrap_or(0)
    }

    /// The credential with this number, or `None` if the settings no longer have it.
    fn credential(&self, number: u32) -> Option<&Arc<Credential>> {
        let index = self.credential_numbers.iter().position(|other| *other == number && number > 0)?;
        self.credentials.get(index)
    }

    /// Reads a device's standard MIBs, then applies the profiles that match it.
    async fn read(
        &self,
        peer: SocketAddr,
        credential: &Arc<Credential>,
        plan: Option<ReadPlan>,
        retry_policy: RetryPolicy,
        pin: &mut web::CertPin,
    ) -> ReadOutcome {
        let profiles = self.scripts.profiles();
        let history = self.access.interruptions(peer);
        let plan = Some(history.adjust(plan.unwrap_or_default()));
        let mut outcome =
            quire_device::read(&self.snmp, peer, credential, plan, retry_policy, profiles).await;

        let mut web_options = self.web.read_options(&self.settings, peer.ip(), pin);
        web_options.skips_stalled_profiles = history.skips_stalled_profiles();
        let findings =
            script::apply_profiles(&self.scripts, &self.snmp, peer, credential, &web_options, &mut outcome)
                .await;
        self.web.record_findings(peer.ip(), &findings, pin);

        self.access.record_attempt(peer, &outcome);
        outcome
    }

    /// Prepares a reading for its report: adds what the device's web pages give, and drops counters that only
    /// substitute for the usual source. `profile_failed` says that a profile failed in the SNMP read.
    async fn complete_reading(
        &self,
        reading: Reading,
        previous: PreviousRead<'_>,
        profile_failed: bool,
        ip: IpAddr,
        origin: web::ReadOrigin,
        pin: &mut web::CertPin,
    ) -> Reading {
        let unread = self.web.unread_counters(ip);
        let mut reading = self.web.complete(&self.settings, reading, ip, origin, pin).await;

        let source_failed = profile_failed || self.web.has_source_failed(ip, previous.meters);
        drop_substitute_counters(&mut reading, previous, source_failed, &unread);
        reading
    }

    /// The `web_problem` of a reading at `ip`. Empty while a member may be too old to know the field.
    fn web_problem(&self, ip: IpAddr) -> String {
        let Some(problem) = self.web.tls_problem(ip) else { return String::new() };

        let is_supported =
            rows::meta(&self.cluster.view()).is_ok_and(|meta| meta.cluster_version >= VERSION_9);
        if is_supported { problem } else { String::new() }
    }
}

/// The last read of the device that is known at an address. Empty if no device is known there.
#[derive(Clone, Copy)]
struct PreviousRead<'a> {
    facts: &'a Facts,
    meters: &'a [Meter],
    at_ms: u64,
}

/// Drops the counters that only substitute for their usual source: either the source of the device's previous
/// meters, or a skipped profile that might have set the `unread` counters.
fn drop_substitute_counters(
    reading: &mut Reading,
    previous: PreviousRead<'_>,
    source_failed: bool,
    unread: &[&str],
) {
    let previous_evidence = DeviceEvidence::new(previous.facts, "", "");
    let evidence = DeviceEvidence::new(&reading.facts, "", "");
    let is_same_device = evidence.may_be_same_device(&previous_evidence);

    let has_meter = |name: &str| is_same_device && previous.meters.iter().any(|meter| meter.field == name);
    script::omit_unread_counters(reading, unread, has_meter);
    if !is_same_device {
        // Another device's meters say nothing about the usual sources of this one.
        return;
    }

    if source_failed {
        meters::omit_substitute_counters(reading, previous.meters, clock::now().0);
    }
    meters::defer_lower_counters(reading, previous.meters, previous.at_ms);
}

/// A sweep or read in progress.
struct RunningTask {
    stop: CancellationToken,
    /// The epoch of the grant that the task works under.
    epoch: Epoch,
    /// For a read: the device's address.
    peer: Option<SocketAddr>,
    /// For a read: the device's unit.
    unit: Option<UnitId>,
    started_at: Instant,
    /// Whether the task's duration is a cost sample. True for a sweep from its start, not for a resumed one or one
    /// that waits behind the probes of blocks.
    /// True for a repeat read on this node, not for a first one, which learns the read plan and takes ten
    /// times as long.
    measures_cost: bool,
}

impl RunningTask {
    fn elapsed_ms(&self) -> u64 {
        clock::monotonic().duration_since(self.started_at).as_millis() as u64
    }
}

/// The collector of one node.
pub(crate) struct Collector {
    cluster: Cluster,
    changes: ChangeSubscriber,
    context: TaskContext,
    /// Whether any settings were loaded, even outdated ones. Without them the exclusions are unknown, so no task
    /// starts.
    has_settings: bool,
    /// Log index of the settings that were last loaded, or found unreadable.
    settings_index: u64,
    scheduler: Scheduler,
    lost: hinted::LostSearch,
    /// Only the units that this node works on, without blocks.
    units: BTreeMap<UnitId, UnitRow>,
    blocks: blocks::BlockWork,
    unit_index: UnitIndex,
    /// When the neighbour tables were last matched with these units.
    neighbours_read_at: Option<Instant>,
    handover: Handover,
    stand_in: stand_in::StandIn,
    hinted: hinted::HintedWork,
    tasks: JoinSet<(Task, TaskOutcome)>,
    sweeps: BTreeMap<UnitId, RunningTask>,
    reads: BTreeMap<DeviceId, RunningTask>,
    cross_sweeps: CrossSweeps,
    /// Peers' requests to render a page, and the renders in progress.
    render_requests: Option<mpsc::Receiver<PeerRenderRequest>>,
    renders: JoinSet<()>,
    walks: learn::MeterWalks,
    /// The log indices of the settings, the exploration and the plan for which `context.scope` was read.
    scope_read_at: [u64; 3],
    synced_at: Instant,
    costs: CostTracker,
    costs_reported_at: Instant,
    rate_share: RateShare,
    demand: DemandMeter,
    /// The time between two packets, as last set in the SNMP engine.
    packet_interval: Option<Duration>,
}

impl Collector {
    pub(crate) fn new(
        cluster: Cluster,
        snmp: Snmp,
        reporter: Reporter,
        scripts: ProfileRegistry,
        browser: Browser,
    ) -> Self {
        let settings = Arc::new(Settings::default());
        let limits = TaskLimits { sweeps: MAX_CONCURRENT_SWEEPS, reads: MAX_CONCURRENT_READS };
        let scheduler =
            Scheduler::new(settings.discovery.schedule.clone(), settings.metering.every_ms, limits);

        let renderer = Arc::new(remote_render::PeerRenderer(cluster.clone()));
        let visits =
            web::WebVisits::new(browser, &cluster.me().zone).with_profiles(scripts.clone(), renderer);
        let refusals = Arc::new(usm_attempts::ReplicatedRefusals(cluster.clone()));
        let context = TaskContext {
            cluster: cluster.clone(),
            web_probe: Arc::new(WebProbe::at_half_rate(snmp.clone())),
            snmp,
            reporter,
            access: AccessCache::default(),
            web: Arc::new(visits),
            lockout_guard: LockoutGuard::with_exchange(refusals),
            settings,
            settings_index: 0,
            credentials: Arc::default(),
            credential_numbers: Arc::default(),
            scope: Arc::default(),
            restricted: Arc::default(),
            is_restricted: false,
            scripts,
            sweep_reads: Arc::new(Semaphore::new(MAX_SWEEP_READS)),
        };

        Collector {
            changes: cluster.changes(),
            render_requests: cluster.take_render_requests(),
            renders: JoinSet::new(),
            walks: learn::MeterWalks::new(&cluster),
            cluster,
            context,
            has_settings: false,
            settings_index: 0,
            scheduler,
            lost: hinted::LostSearch::default(),
            units: BTreeMap::new(),
            blocks: blocks::BlockWork::default(),
            unit_index: UnitIndex::default(),
            neighbours_read_at: None,
            handover: Handover::default(),
            stand_in: stand_in::StandIn::default(),
            hinted: hinted::HintedWork::default(),
            tasks: JoinSet::new(),
            sweeps: BTreeMap::new(),
            reads: BTreeMap::new(),
            cross_sweeps: CrossSweeps::new(),
            scope_read_at: [0; 3],
            synced_at: clock::monotonic(),
            costs: CostTracker::default(),
            costs_reported_at: clock::monotonic(),
            rate_share: RateShare::default(),
            demand: DemandMeter::default(),
            packet_interval: None,
        }
    }

    /// The router explorer. It shares the lockout guard, so routers' refusals of SNMPv3 users also count in sweeps.
    pub(crate) fn explorer(&self) -> RouterExplorer {
        RouterExplorer::new(
            self.cluster.clone(),
            self.context.snmp.clone(),
            self.context.lockout_guard.clone(),
        )
    }

    /// The reader of neighbour tables, which shares the lockout guard too.
    pub(crate) fn neighbour_watcher(&self) -> hinted::NeighbourWatcher {
        hinted::NeighbourWatcher::new(
            self.cluster.clone(),
            self.context.snmp.clone(),
            self.context.lockout_guard.clone(),
        )
    }

    /// Runs until `stop` is cancelled.
    pub(crate) async fn run(mut self, stop: CancellationToken) -> anyhow::Result<()> {
        self.sync()?;

        loop {
            if self.handover.is_pending() {
                self.take_overdue_units()?;
                self.release_moved_units();
            }
            self.follow_outage()?;

            self.search_displaced(clock::monotonic())?;
            self.start_hinted()?;
            self.search_blocks();
            self.start_due();
            self.start_cross_sweep(clock::now());

            self.update_rate_limit();
            self.report_costs();

            let idle_sleep = self.sleep_duration();
            let next_sync_at = tokio::time::Instant::from_std(self.synced_at + MIN_SYNC_INTERVAL);
            tokio::select! {
                () = stop.cancelled() => break,
                () = self.context.snmp.stopped() => anyhow::bail!(
                    "the SNMP engine has ended unexpectedly, so this node stops: start it again"
                ),
                () = async { self.changes.changed().await; tokio::time::sleep_until(next_sync_at).await } => {
                    self.sync()?;
                }
                Some(joined) = self.tasks.join_next(), if !self.tasks.is_empty() => {
                    let (task, outcome) = joined.context("collect from a device")?;
                    self.finish_task(&task, outcome);
                }
                Some(joined) = self.blocks.tasks.join_next(), if !self.blocks.tasks.is_empty() => {
                    self.finish_block_steps(joined.context("search a large network")?);
                }
                () = hint_board(&self.cluster).queued.notified() => {}
                Some(joined) = self.hinted.tasks.join_next(), if !self.hinted.tasks.is_empty() => {
                    self.finish_hinted(joined.context("follow a hint")?);
                }
                Some(joined) = self.cross_sweeps.task.join_next(), if !self.cross_sweeps.task.is_empty() => {
                    self.cross_sweeps.finish(joined.context("sweep another node's address range")?);
                }
                Some(request) = remote_render::next_request(&mut self.render_requests), if self.renders.len() < remote_render::MAX_CONCURRENT_RENDERS => {
                    // Dropping the request makes the peer ask another node.
                    if self.has_settings {
                        self.renders.spawn(remote_render::serve_render(self.context.clone(), request));
                    }
                }
                Some(rendered) = self.renders.join_next(), if !self.renders.is_empty() => {
                    // A render is aborted when the exclusions change, and the peer then gets an error.
                    if rendered.is_err_and(|error| error.is_panic()) {
                        tracing::error!("rendering a device's page for another node panicked: please report this bug");
                    }
                }
                Some(request) = self.walks.next_request() => self.start_walk(request),
                () = tokio::time::sleep(idle_sleep) => {}
            }
        }

        // The tasks end at their next await. Their results so far are in the spool.
        self.report_blocks();
        self.tasks.shutdown().await;
        self.hinted.tasks.shutdown().await;
        Ok(hinted::pass_on_hints(&self.cluster).await?)
    }

    /// Whether new tasks may start; running ones finish in any case. On a full disk, a new task would use space for
    /// more than its readings.
    fn may_start(&self) -> bool {
        self.has_settings && *self.cluster.disk_space().borrow() != DiskSpace::Short
    }

    fn may_sweep(&self) -> bool {
        self.cluster.watch_status().borrow().quorum && self.stand_in.units.is_empty()
    }

    fn sleep_duration(&self) -> Duration {
        if !self.may_start() {
            // Due tasks have to wait, and waking up sooner would not change that.
            return MAX_IDLE_SLEEP;
        }

        let now = clock::now();
        let due = self.scheduler.poll_timeout().map(|at| Duration::from_millis(at.0.saturating_sub(now.0)));
        due.unwrap_or(MAX_IDLE_SLEEP).clamp(Duration::from_millis(5), MAX_IDLE_SLEEP)
    }

    fn finish_task(&mut self, task: &Task, outcome: TaskOutcome) {
        if !self.scheduler.may_defer_results(task, clock::now()) {
            self.cluster.spool().flush();
        }

        match task {
            Task::Sweep { unit, .. } => self.finish_sweep(unit, outcome),
            Task::Read { device } => self.finish_read(device, outcome),
        }

        match outcome {
            TaskOutcome::Done => self.scheduler.handle_done(task, clock::now()),
            TaskOutcome::Silent => self.scheduler.handle_silent(task, clock::now()),
            TaskOutcome::FirstPass => self.scheduler.handle_first_pass(task, clock::now()),
            TaskOutcome::Failed => self.scheduler.handle_failed(task, clock::now()),
            TaskOutcome::Stopped => self.scheduler.handle_stopped(task),
        }
    }

    /// Removes a sweep from the running tasks, and records its cost.
    fn finish_sweep(&mut self, unit: &UnitId, outcome: TaskOutcome) {
        let Some(running) = self.sweeps.remove(unit) else { return };

        let elapsed_ms = running.elapsed_ms();
        match (running.measures_cost, outcome) {
            (true, TaskOutcome::Done) => self.costs.record_sweep(unit, elapsed_ms),
            (true, TaskOutcome::FirstPass) => self.costs.record_first_pass(unit, elapsed_ms),
            (false, TaskOutcome::Done) => self.costs.record_second_pass(unit, elapsed_ms),
            _ => {}
        }
    }

    /// Removes a read from the running tasks, and records its cost.
    fn finish_read(&mut self, device: &DeviceId, outcome: TaskOutcome) {
        let Some(running) = self.reads.remove(device) else { return };
        if !running.measures_cost || outcome == TaskOutcome::Stopped {
            return;
        }
        let Some(unit) = &running.unit else { return };

        // A read without a result spent its time waiting for the device, which is no work for this node.
        let elapsed_ms = if outcome == TaskOutcome::Done { running.elapsed_ms() } else { 0 };
        self.costs.record_read(unit, elapsed_ms);
    }

    /// Reports the measured costs of this node's units where they differ from the plan's.
    fn report_costs(&mut self) {
        let now = clock::monotonic();
        let rows = self.units.len() + self.scheduler.devices();
        if now.duration_since(self.costs_reported_at)
            < COST_REPORT_INTERVAL.max(pacing::scan_interval(rows as u64))
        {
            return;
        }
        self.costs_reported_at = now;

        let discovery = &self.context.settings.discovery;
        let every_ms = self.context.settings.metering.every_ms.max(1);
        let frequency = WorkFrequency {
            reads_a_day: DAY_MS / every_ms as f64,
            sweeps_a_day: discovery.schedule.slots_per_day(),
        };
        let units = &self.units;
        let device_counts = self.scheduler.devices_by_unit();
        let owned = |unit: &UnitId| Some((units.get(unit)?, device_counts.get(unit).copied().unwrap_or(0)));
        let costs = self.costs.changed_costs(owned, frequency);
        if costs.is_empty() {
            return;
        }

        let report = Kind::ReportCosts(ReportCosts { node: self.cluster.me().id.0, costs });
        let cluster = self.cluster.clone();
        // Not awaited: the next report repeats what this one fails to commit.
        tokio::spawn(async move {
            if let Err(error) = cluster.propose(report, COST_REPORT_TIMEOUT).await {
                tracing::debug!(%error, "costs not reported yet");
            }
        });
    }

    fn start_due(&mut self) {
        self.scheduler.set_sweeping(self.may_sweep());
        if !self.may_start() {
            return;
        }

        self.sync_live_units();
        while let Some(task) = self.scheduler.poll(clock::now()) {
            match &task {
                Task::Sweep { unit, epoch, started_at } => {
                    self.start_sweep(&task, unit, *epoch, *started_at);
                }
                Task::Read { device } => self.start_read(&task, device),
            }
        }
    }

    fn start_sweep(&mut self, task: &Task, unit: &UnitId, epoch: Epoch, started_at: Millis) {
        let Some(row) = self.units.get(unit).cloned() else {
            return self.scheduler.handle_failed(task, clock::now());
        };
        let Some(prefix) = unit.prefix() else { return self.scheduler.handle_failed(task, clock::now()) };

        let mark = row.sweep.clone().unwrap_or_default();
        let coverage = Coverage::resume(prefix, &mark, started_at.0, self.context.settings_index);
        let is_from_start = coverage.is_empty();
        let sweep = match sweep::UnitSweep::new(&self.context, row, epoch, started_at, coverage) {
            Ok(sweep) => sweep.with_deferred_marks(self.units.len() > MAX_CONCURRENT_SWEEPS),
            Err(fault) => {
                tracing::error!(%unit, %fault, "cannot load the devices of an address range from the database, so its sweep is postponed: check this node's disk");
                return self.scheduler.handle_failed(task, clock::now());
            }
        };

        // The node's own units come first.
        self.cross_sweeps.stop();

        let stop = CancellationToken::new();
        let running = RunningTask {
            stop: stop.clone(),
            epoch,
            peer: None,
            unit: None,
            started_at: clock::monotonic(),
            measures_cost: is_from_start && !sweep.is_second_pass() && !self.blocks.is_busy(),
        };
        self.sweeps.insert(unit.clone(), running);

        let context = self.context.clone();
        let task = task.clone();
        let unit = unit.clone();
        self.tasks.spawn(async move {
            let outcome = catch_panic(unit, sweep.run(&context, &stop)).await;
            (task, outcome.unwrap_or(TaskOutcome::Failed))
        });
    }

    fn start_read(&mut self, task: &Task, id: &DeviceId) {
        let tables = self.cluster.view();
        let target = rows::device(&tables, id).and_then(|device| match device {
            Some(device) => self.read_target(&tables, device),
            None => Ok(None),
        });
        let (device, unit) = match target {
            Ok(Some(target)) => target,
            Ok(None) => return self.scheduler.handle_done(task, clock::now()),
            Err(fault) => {
                tracing::error!(device = %id, %fault, "cannot load a device from the database, so it is not read now");
                return self.scheduler.handle_failed(task, clock::now());
            }
        };
        self.lost.displaced.record_query(id, &device.address);

        let unit_row = self.units.get(&unit);
        let epoch = Epoch(unit_row.map_or(0, |row| row.epoch));
        // In these cases silence proves nothing: the device may be at another address, or answer only another node.
        let may_be_elsewhere = self.lost.displaced.contains(id)
            || self.stand_in.units.contains(&unit)
            || unit_row.is_some_and(|row| planner::is_found_by_cross_sweep(row, &device, clock::now()));

        let device = DeviceRow { unit: unit.to_string(), ..device };
        let mut context = self.context.for_read(&device, may_be_elsewhere);
        if !may_be_elsewhere {
            context.reporter = context.reporter.deferred(context.settings.metering.every_ms);
        }
        if context.is_restricted && context.credentials.is_empty() && device.credential > 0 {
            // No credential may be sent to this address, so there is nothing to report.
            return self.scheduler.handle_done(task, clock::now());
        }

        let stop = CancellationToken::new();
        let peer = address::socket(&device.address);
        let is_repeat_read = peer.is_some_and(|peer| self.context.access.knows(peer));
        let running = RunningTask {
            stop: stop.clone(),
            epoch,
            peer,
            unit: Some(unit),
            started_at: clock::monotonic(),
            measures_cost: is_repeat_read,
        };
        self.reads.insert(id.clone(), running);

        let task = task.clone();
        self.tasks.spawn(async move {
            let outcome = tokio::select! {
                biased;
                () = stop.cancelled() => Some(TaskOutcome::Stopped),
                outcome = catch_panic(&device.id, read::read_known(&context, &device, epoch, may_be_elsewhere)) => outcome,
            };
            (task, outcome.unwrap_or(TaskOutcome::Failed))
        });
    }
}

/// False for an address that the operator excluded, even if its device is known, and for the empty address of a
/// displaced device.
fn may_contact(address: &str, exclude: &[IpNet]) -> bool {
    address::socket(address).is_some_and(|peer| !is_excluded(peer.ip(), exclude))
}

fn is_excluded(ip: IpAddr, exclude: &[IpNet]) -> bool {
    exclude.iter().any(|prefix| prefix.contains(&ip))
}

/// Runs a task and returns `None` if it panics. A panic must not end the node, and then in turn every node
/// that takes over the device that caused it.
async fn catch_panic<T>(about: impl Display, task: impl Future<Output = T>) -> Option<T> {
    // Unwind safety: only its reports outlive the task, so nothing is left half done.
    let result = AssertUnwindSafe(task).catch_unwind().await;
    result.inspect_err(|_| tracing::error!(%about, "a task of the collector panicked, and the other tasks continue: please report this bug")).ok()
}

#[cfg(test)]
mod loopback_tests;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn collector_may_not_contact_excluded_or_empty_addresses() {
        let exclude = ["10.1.0.5/32".parse().unwrap(), "10.1.9.0/24".parse().unwrap()];

        assert!(may_contact("10.1.0.6:161", &exclude));
        for address in ["10.1.0.5:161", "10.1.9.77:1161", ""] {
            assert!(!may_contact(address, &exclude), "{address}");
        }
    }

    #[tokio::test]
    async fn panic_in_a_collector_task_fails_only_that_task() {
        assert_eq!(catch_panic("a device", async { TaskOutcome::Done }).await, Some(TaskOutcome::Done));
        assert_eq!(catch_panic::<TaskOutcome>("a device", async { panic!("a hostile answer") }).await, None);
    }
}
