//! The collector: on every node, it sweeps the node's units, reads their devices and reports the results.
//!
//! [`Collector`] runs the scheduler's tasks, and now and then sweeps another node's unit (`cross_sweep`).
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
mod capability;
mod credentials;
mod cross_sweep;
mod displaced;
mod explore;
mod exposure_check;
mod firewall_probe;
mod follow;
mod handover;
mod hinted;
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
use quire_coordinator::discovery::credential_scope::CredentialScope;
use quire_coordinator::health::rate::DemandMeter;
use quire_coordinator::identity::evidence::DeviceEvidence;
use quire_coordinator::metering::meters;
use quire_coordinator::planner;
use quire_coordinator::planner::cost::{CostTracker, WorkFrequency};
use quire_coordinator::planner::rate_share::RateShare;
use quire_coordinator::planner::unit_index::UnitIndex;
use quire_coordinator::schedule::coverage::Coverage;
use quire_coordinator::schedule::scheduler::{Scheduler, Task, TaskLimits};
use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows;
use quire_coordinator::version::VERSION_9;
use quire_proto::address;
use quire_proto::id::{DeviceId, Epoch, Millis, UnitId};
use quire_proto::reading::{Facts, Reading};
use quire_proto::store::command::Kind;
use quire_proto::store::{DeviceRow, Meter, ReportCosts, UnitRow};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::clock;
use crate::cluster::{ChangeSubscriber, Cluster, DiskSpace, PeerRenderRequest};
use crate::device::script::{self, ProfileRegistry};
use crate::device::web::browser::Browser;
use crate::device::{self, LockoutGuard, ReadOutcome, ReadPlan};
use crate::snmp::{Credential, RetryPolicy, Snmp};
use crate::web_probe::WebProbe;

pub(crate) use capability::publish_capabilities;
use cross_sweep::CrossSweeps;
use displaced::DisplacedDevices;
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
    /// It did what it was for.
    Done,
    /// The same, and what it learnt is that a device is silent, or all of a unit where devices live.
    Silent,
    /// A sweep finished its first pass, and has addresses left for the second.
    FirstPass,
    /// It broke off.
    Failed,
    /// It was told to stop.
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
    pub(super) engines: LockoutGuard,
    pub(super) settings: Arc<Settings>,
    /// Log index of the settings by which sweeps and trials go: see [`rows::query_settings_index`].
    pub(super) settings_index: u64,
    pub(super) credentials: Arc<Vec<Arc<Credential>>>,
    /// Of each of those, by which rows name it.
    pub(super) numbers: Arc<Vec<u32>>,
    /// Where the credentials that were entered on site may be offered.
    scope: Arc<CredentialScope>,
    /// What takes the place of `settings`, `credentials` and `numbers` elsewhere.
    restricted: Arc<credentials::RestrictedAccess>,
    /// Whether it has taken their place.
    is_restricted: bool,
    pub(super) scripts: ProfileRegistry,
    /// [`MAX_SWEEP_READS`] permits.
    pub(super) sweep_reads: Arc<Semaphore>,
}

impl TaskContext {
    /// A credential's number, as in `Observation.credential`.
    fn credential_number(&self, credential: &Arc<Credential>) -> u32 {
        let place = self.credentials.iter().position(|other| Arc::ptr_eq(other, credential));
        place.and_then(|place| self.numbers.get(place)).copied().unwrap_or(0)
    }

    /// The credential of a number; `None` where the settings have another one by now.
    fn credential(&self, number: u32) -> Option<&Arc<Credential>> {
        let place = self.numbers.iter().position(|other| *other == number && number > 0)?;
        self.credentials.get(place)
    }

    /// Reads a device: the standard first, then the profiles that know it better.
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
        let mut finished = device::read(&self.snmp, peer, credential, plan, retry_policy, profiles).await;
        let mut asking = self.web.read_options(&self.settings, peer.ip(), pin);
        asking.skips_stalled_profiles = history.skips_stalled_profiles();
        let learnt =
            script::apply_profiles(&self.scripts, &self.snmp, peer, credential, &asking, &mut finished).await;
        self.web.learn(peer.ip(), &learnt, pin);
        self.access.record_attempt(peer, &finished);
        finished
    }

    /// Prepares a reading for its report. Adds what the device's pages give, and drops counters that only
    /// stand in for the usual source. For that it needs the facts, meters and last reading time of the device
    /// previously at this address. `failed` says that one of its profiles has just failed.
    async fn complete_reading(
        &self,
        reading: Reading,
        usual: (&Facts, &[Meter], u64),
        failed: bool,
        ip: IpAddr,
        lane: web::ReadOrigin,
        pin: &mut web::CertPin,
    ) -> Reading {
        let unread = self.web.unread_counters(ip);
        let mut whole = self.web.complete(&self.settings, reading, ip, lane, pin).await;
        let failed = failed || self.web.has_source_failed(ip, usual.1);
        drop_substitute_counters(&mut whole, usual, failed, &unread);
        whole
    }

    /// The `web_problem` of a reading at `ip`. Empty while a member may not know the field.
    fn web_problem(&self, ip: IpAddr) -> String {
        let is_known =
            |_: &String| rows::meta(&self.cluster.view()).is_ok_and(|meta| meta.cluster_version >= VERSION_9);
        self.web.tls_problem(ip).filter(is_known).unwrap_or_default()
    }
}

/// Drops the counters that only stand in for the usual source of the device that had these facts and meters,
/// or for a skipped profile that might have set the `unread` ones.
fn drop_substitute_counters(
    reading: &mut Reading,
    (former, meters, read_ms): (&Facts, &[Meter], u64),
    profile_failed: bool,
    unread: &[&str],
) {
    let (before, now) = (DeviceEvidence::new(former, "", ""), DeviceEvidence::new(&reading.facts, "", ""));
    let is_same = now.may_be_same_device(&before);
    script::omit_unread_counters(reading, unread, |name| is_same && meters.iter().any(|it| it.field == name));
    if !is_same {
        // What is usual of another device says nothing of this one.
        return;
    }
    if profile_failed {
        meters::omit_substitute_counters(reading, meters, clock::now().0);
    }
    meters::defer_lower_counters(reading, meters, read_ms);
}

/// A task that runs.
struct RunningTask {
    stop: CancellationToken,
    /// Of the grant that it works under.
    epoch: Epoch,
    /// Whom it speaks with, if it is one device, and where that lives.
    peer: Option<SocketAddr>,
    unit: Option<UnitId>,
    since: Instant,
    /// Whether the task's duration is a cost sample. True for a sweep from its start, not for a resumed one.
    /// True for a repeat read on this node, not for a first one, which learns the read plan and takes ten
    /// times as long.
    measures_cost: bool,
}

/// The collector of one node.
pub(crate) struct Collector {
    cluster: Cluster,
    changes: ChangeSubscriber,
    tools: TaskContext,
    /// Settings were read, if only former ones. Without any nobody knows whom to leave alone, so nothing is started.
    has_settings: bool,
    /// Log index of the settings that were looked at last.
    settings_index: u64,
    scheduler: Scheduler,
    displaced: DisplacedDevices,
    /// Its own units alone.
    units: BTreeMap<UnitId, UnitRow>,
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
    /// The log indices of the settings, the exploration and the plan for which `tools.scope` was read.
    scope_read_at: [u64; 3],
    synced_at: Instant,
    costs: CostTracker,
    costs_reported_at: Instant,
    share: RateShare,
    demand: DemandMeter,
    /// The time between two packets that was set last.
    interval: Option<Duration>,
}

impl Collector {
    /// The collector of the node behind `cluster`.
    pub(crate) fn new(
        cluster: Cluster,
        snmp: Snmp,
        reporter: Reporter,
        scripts: ProfileRegistry,
        browser: Browser,
    ) -> Self {
        let settings = Arc::new(Settings::default());
        let limits = TaskLimits { sweeps: MAX_CONCURRENT_SWEEPS, reads: MAX_CONCURRENT_READS };
        let roster = Scheduler::new(settings.discovery.schedule.clone(), settings.metering.every_ms, limits);
        let renderer = Arc::new(remote_render::PeerRenderer(cluster.clone()));
        let visits =
            web::WebVisits::new(browser, &cluster.me().zone).with_profiles(scripts.clone(), renderer);
        let tools = TaskContext {
            cluster: cluster.clone(),
            web_probe: Arc::new(WebProbe::at_half_rate(snmp.clone())),
            snmp,
            reporter,
            access: AccessCache::default(),
            web: Arc::new(visits),
            engines: LockoutGuard::with_exchange(Arc::new(usm_attempts::ReplicatedRefusals(cluster.clone()))),
            settings,
            settings_index: 0,
            credentials: Arc::default(),
            numbers: Arc::default(),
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
            cluster,
            tools,
            has_settings: false,
            settings_index: 0,
            scheduler: roster,
            displaced: DisplacedDevices::new(),
            units: BTreeMap::new(),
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
            share: RateShare::default(),
            demand: DemandMeter::default(),
            interval: None,
        }
    }

    /// Who asks routers: what these say to SNMPv3 users counts for the sweeps, too.
    pub(crate) fn explorer(&self) -> RouterExplorer {
        RouterExplorer::new(self.cluster.clone(), self.tools.snmp.clone(), self.tools.engines.clone())
    }

    /// The reader of neighbour tables, which shares the same knowledge.
    pub(crate) fn neighbour_watcher(&self) -> hinted::NeighbourWatcher {
        hinted::NeighbourWatcher::new(
            self.cluster.clone(),
            self.tools.snmp.clone(),
            self.tools.engines.clone(),
        )
    }

    /// Works until told to stop.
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
            self.start_due();
            self.start_cross_sweep(clock::now());
            self.update_rate_limit();
            self.report_costs();
            let pause = self.sleep_duration();
            let look_at = tokio::time::Instant::from_std(self.synced_at + MIN_SYNC_INTERVAL);
            tokio::select! {
                () = stop.cancelled() => break,
                () = self.tools.snmp.stopped() => anyhow::bail!("the SNMP engine has ended"),
                () = async { self.changes.changed().await; tokio::time::sleep_until(look_at).await } => {
                    self.sync()?;
                }
                Some(done) = self.tasks.join_next(), if !self.tasks.is_empty() => {
                    let (task, ended) = done.context("collect from a device")?;
                    self.finish_task(&task, ended);
                }
                () = self.cluster.hints().queued.notified() => {}
                Some(ended) = self.hinted.tasks.join_next(), if !self.hinted.tasks.is_empty() => {
                    self.finish_hinted(ended.context("follow a hint")?);
                }
                Some(ended) = self.cross_sweeps.task.join_next(), if !self.cross_sweeps.task.is_empty() => {
                    self.cross_sweeps.finish(ended.context("visit a unit")?);
                }
                Some(wanted) = next_render_request(&mut self.render_requests), if self.renders.len() < remote_render::MAX_CONCURRENT_RENDERS => {
                    // Dropped, it tells the other node to ask elsewhere.
                    if self.has_settings {
                        self.renders.spawn(remote_render::serve_render(self.tools.clone(), wanted));
                    }
                }
                Some(shown) = self.renders.join_next(), if !self.renders.is_empty() => {
                    // Given up where exclusions changed: whoever wanted it hears so.
                    if shown.is_err_and(|error| error.is_panic()) {
                        tracing::error!("a page that was shown for another node made a panic");
                    }
                }
                () = tokio::time::sleep(pause) => {}
            }
        }
        // Dropped tasks end at their next await; what they learnt is in the spool.
        self.tasks.shutdown().await;
        self.hinted.tasks.shutdown().await;
        Ok(())
    }

    /// What runs ends in any case. On a full disk a new task would take more than its readings.
    fn may_start(&self) -> bool {
        self.has_settings && *self.cluster.disk_space().borrow() != DiskSpace::Short
    }

    fn sleep_duration(&self) -> Duration {
        if !self.may_start() {
            // What is due waits, and nothing here ends that.
            return MAX_IDLE_SLEEP;
        }
        let now = clock::now();
        let due = self.scheduler.poll_timeout().map(|at| Duration::from_millis(at.0.saturating_sub(now.0)));
        due.unwrap_or(MAX_IDLE_SLEEP).clamp(Duration::from_millis(5), MAX_IDLE_SLEEP)
    }

    fn finish_task(&mut self, task: &Task, ended: TaskOutcome) {
        let took =
            |running: &RunningTask| clock::monotonic().duration_since(running.since).as_millis() as u64;
        match task {
            Task::Sweep { unit, .. } => {
                match (self.sweeps.remove(unit).map(|running| (running.measures_cost, took(&running))), ended)
                {
                    (Some((true, ms)), TaskOutcome::Done) => self.costs.record_sweep(unit, ms),
                    (Some((true, ms)), TaskOutcome::FirstPass) => self.costs.record_first_pass(unit, ms),
                    (Some((false, ms)), TaskOutcome::Done) => self.costs.record_second_pass(unit, ms),
                    _ => {}
                }
            }
            Task::Read { device } => {
                let running = self.reads.remove(device);
                let running =
                    running.filter(|running| running.measures_cost && ended != TaskOutcome::Stopped);
                if let Some((running, unit)) = running.as_ref().and_then(|r| Some((r, r.unit.as_ref()?))) {
                    // Of a read that came to nothing the time is the device's, not this node's.
                    self.costs.record_read(unit, if ended == TaskOutcome::Done { took(running) } else { 0 });
                }
            }
        }
        match ended {
            TaskOutcome::Done => self.scheduler.handle_done(task, clock::now()),
            TaskOutcome::Silent => self.scheduler.handle_silent(task, clock::now()),
            TaskOutcome::FirstPass => self.scheduler.handle_first_pass(task, clock::now()),
            TaskOutcome::Failed => self.scheduler.handle_failed(task, clock::now()),
            TaskOutcome::Stopped => self.scheduler.handle_stopped(task),
        }
    }

    /// Reports the measured costs of this node's units where they differ from the plan's.
    fn report_costs(&mut self) {
        let now = clock::monotonic();
        if now.duration_since(self.costs_reported_at) < COST_REPORT_INTERVAL {
            return;
        }
        self.costs_reported_at = now;
        let discovery = &self.tools.settings.discovery;
        let every_ms = self.tools.settings.metering.every_ms.max(1);
        let pace = WorkFrequency {
            reads_a_day: DAY_MS / every_ms as f64,
            sweeps_a_day: discovery.schedule.slots_per_day(),
        };
        let (units, devices) = (&self.units, self.scheduler.devices_by_unit());
        let owned = |unit: &UnitId| Some((units.get(unit)?, devices.get(unit).copied().unwrap_or(0)));
        let costs = self.costs.changed_costs(owned, pace);
        if costs.is_empty() {
            return;
        }
        let report = Kind::ReportCosts(ReportCosts { node: self.cluster.me().id.0, costs });
        let cluster = self.cluster.clone();
        // Not waited for: what is not committed is told again.
        tokio::spawn(async move {
            if let Err(error) = cluster.propose(report, COST_REPORT_TIMEOUT).await {
                tracing::debug!(%error, "costs not reported yet");
            }
        });
    }

    fn start_due(&mut self) {
        let quorum = self.cluster.watch_status().borrow().quorum;
        self.scheduler.set_sweeping(quorum && self.stand_in.units.is_empty());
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
        let (Some(row), Some(prefix)) = (self.units.get(unit).cloned(), unit.prefix()) else {
            return self.scheduler.handle_failed(task, clock::now());
        };
        let mark = row.sweep.clone().unwrap_or_default();
        let index = self.tools.settings_index;
        let coverage = Coverage::resume(prefix, &mark, started_at.0, index);
        let counts = coverage.is_empty();
        let sweep = match sweep::UnitSweep::new(&self.tools, row, epoch, started_at, coverage) {
            Ok(sweep) => sweep,
            Err(fault) => {
                tracing::error!(%unit, %fault, "the devices of a unit cannot be read");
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
            since: clock::monotonic(),
            measures_cost: counts && !sweep.is_second_pass(),
        };
        self.sweeps.insert(unit.clone(), running);
        let (tools, task, unit) = (self.tools.clone(), task.clone(), unit.clone());
        self.tasks.spawn(async move {
            let ended = catch_panic(unit, sweep.run(&tools, &stop)).await;
            (task, ended.unwrap_or(TaskOutcome::Failed))
        });
    }

    fn start_read(&mut self, task: &Task, id: &DeviceId) {
        let tables = self.cluster.view();
        let own = rows::device(&tables, id)
            .and_then(|device| device.map_or(Ok(None), |device| self.read_target(&tables, device)));
        let own = match own {
            Ok(own) => own,
            Err(fault) => {
                tracing::error!(device = %id, %fault, "a device cannot be read from the tables");
                return self.scheduler.handle_failed(task, clock::now());
            }
        };
        let Some((device, unit)) = own else { return self.scheduler.handle_done(task, clock::now()) };
        self.displaced.record_query(id, &device.address);
        let row = self.units.get(&unit);
        let epoch = Epoch(row.map_or(0, |row| row.epoch));
        // Where a lost device may be, silence says nothing of it.
        let elsewhere = self.displaced.contains(id)
            || self.stand_in.units.contains(&unit)
            || row.is_some_and(|row| planner::is_found_by_cross_sweep(row, &device, clock::now()));
        let device = DeviceRow { unit: unit.to_string(), ..device };
        let stop = CancellationToken::new();
        let peer = address::socket(&device.address);
        let tools = self.tools.for_read(&device, elsewhere);
        if tools.is_restricted && tools.credentials.is_empty() && device.credential > 0 {
            // Nothing may be sent, so nothing is learnt.
            return self.scheduler.handle_done(task, clock::now());
        }
        let counts = peer.is_some_and(|peer| self.tools.access.knows(peer));
        let running = RunningTask {
            stop: stop.clone(),
            epoch,
            peer,
            unit: Some(unit),
            since: clock::monotonic(),
            measures_cost: counts,
        };
        self.reads.insert(id.clone(), running);
        let task = task.clone();
        self.tasks.spawn(async move {
            let ended = tokio::select! {
                biased;
                () = stop.cancelled() => Some(TaskOutcome::Stopped),
                ended = catch_panic(&device.id, read::read_known(&tools, &device, epoch, elsewhere)) => ended,
            };
            (task, ended.unwrap_or(TaskOutcome::Failed))
        });
    }
}

async fn next_render_request(
    wanted: &mut Option<mpsc::Receiver<PeerRenderRequest>>,
) -> Option<PeerRenderRequest> {
    match wanted {
        Some(wanted) => wanted.recv().await,
        None => None,
    }
}

/// False for the addresses that the operator excluded, however well their devices are known, and for a
/// device that lives nowhere.
fn may_contact(address: &str, exclude: &[IpNet]) -> bool {
    address::socket(address).is_some_and(|peer| !is_excluded(peer.ip(), exclude))
}

fn is_excluded(ip: IpAddr, exclude: &[IpNet]) -> bool {
    exclude.iter().any(|prefix| prefix.contains(&ip))
}

/// Runs a task and returns `None` if it panics. A panic must not end the node, and then in turn every node
/// that takes over the device that caused it.
async fn catch_panic<T>(about: impl Display, task: impl Future<Output = T>) -> Option<T> {
    // Nothing outlives the task but what it reported, so nothing is left half done.
    let ended = AssertUnwindSafe(task).catch_unwind().await;
    ended.inspect_err(|_| tracing::error!(%about, "a task of the collector panicked")).ok()
}

#[cfg(test)]
mod loopback_tests;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excluded_addresses_are_never_contacted_not_even_for_known_devices() {
        let exclude = ["10.1.0.5/32".parse().unwrap(), "10.1.9.0/24".parse().unwrap()];
        assert!(may_contact("10.1.0.6:161", &exclude));
        for address in ["10.1.0.5:161", "10.1.9.77:1161", ""] {
            assert!(!may_contact(address, &exclude), "{address}");
        }
    }

    #[tokio::test]
    async fn a_panic_is_a_failure_of_one_task() {
        assert_eq!(catch_panic("a device", async { TaskOutcome::Done }).await, Some(TaskOutcome::Done));
        assert_eq!(catch_panic::<TaskOutcome>("a device", async { panic!("a hostile answer") }).await, None);
    }
}
