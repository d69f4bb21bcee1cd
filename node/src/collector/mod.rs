//! The collector: on every node, it searches where it is this node's turn, reads the node's devices and reports the results.
//!
//! It has three parts that own their state: `search` finds printers, `read` reads the known ones, and `reach` measures the
//! paths to them. They build on `shared`, and get to the cluster and the machine through `host`, so the simulation runs them too.
//! The loop, here and in `follow`, gives the committed rows to the parts, and starts what is due. `ReachMonitor` is a task of its own.
//!
//! Without a quorum, a node keeps reading the devices that it owned and spools the readings, but starts no sweep. Later it
//! reads the devices of lost nodes too (`shared::stand_in`).
//!
//! Layers, lowest first. A module imports only from lower layers, which `tests/tests/tidy.rs` enforces.
//!
//! 1. `host tasks`
//! 2. `shared`
//! 3. `search read reach`
//! 4. `mod follow`
//!
//! The cluster and the machine are behind `CollectorHost`, and time is behind `clock`. A packet counts under the kind
//! of its `Snmp` handle, and `host::packet_report` sends the counts through the spool.
//!
//! Invariant: the collector never decides ownership; it follows the committed plan. A task is stopped if the
//! grant or the settings that it is based on are no longer in force.
//!
//! For each device, a node keeps in memory only what scheduling needs (about 130 bytes) and the credential
//! that worked, plus read plans for at most 16,384 devices. It fetches a device's row when it reads the
//! device.

mod follow;
mod host;
mod reach;
mod read;
mod search;
mod shared;
mod tasks;

use std::sync::Arc;
use std::time::{Duration, Instant};

use quire_cluster::{ChangeSubscriber, Cluster, clock};
use quire_coordinator::schedule::scheduler::Task;
use quire_coordinator::schedule::search_load::SearchLoad;
use quire_device::script::ProfileRegistry;
use quire_device::web::browser::Browser;
use quire_snmp::Snmp;
use tokio_util::sync::CancellationToken;

use self::reach::printers::PrinterProbes;
use self::read::exposure_check::ExposureChecker;
use self::read::remote_render::PeerRenderer;
use self::read::{PeerRequests, Reader};
use self::search::Searcher;
use self::search::explore::RouterExplorer;
use self::search::hinted::NeighbourWatcher;
use self::shared::context::TaskContext;
use self::shared::rate::PacketRate;
use self::shared::safeguards::SearchSafeguards;
use self::shared::web::WebVisits;
use self::shared::workload::Workload;

pub(crate) use host::packet_report::PacketReporter;
pub(crate) use host::search_limit::SearchLimitFile;
pub use host::{CollectorHost, HostTables};
pub(crate) use reach::ReachMonitor;
pub(crate) use read::capability::publish_capabilities;
pub(crate) use read::local::LocalPrinters;
pub(crate) use read::scripts::ProfileSync;
pub(crate) use search::diagnose::serve_diagnoses;
pub use shared::handover::Handover;
pub(crate) use shared::report::Reporter;

/// The shortest time between two syncs with the tables: a busy node applies hundreds of entries a second.
const MIN_SYNC_INTERVAL: Duration = Duration::from_millis(50);

/// The longest sleep of the collector's loop.
const MAX_IDLE_SLEEP: Duration = Duration::from_millis(500);

/// Runs a collector without a browser or requests from peers, for the simulation. Its spool is still committed after
/// `stop` is cancelled.
pub async fn run_collector(
    host: Arc<dyn CollectorHost>,
    snmp: Snmp,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let (reporter, committer) = Reporter::new(host.clone());
    let monitor = ReachMonitor::new(host.clone(), snmp.clone());
    let visits = WebVisits::new(Browser::off(), &host.me().zone);
    let context = TaskContext::new(host, snmp, reporter, ProfileRegistry::built_in(), visits);
    let collector = Collector::new(context, PeerRequests::default());

    // They share one task, because the change feed wakes its subscribers in a random order.
    futures::try_join!(
        collector.run(stop.clone()),
        monitor.run(stop),
        committer.run(CancellationToken::new())
    )?;
    Ok(())
}

/// The collector's loop.
pub(crate) struct Collector {
    work: Workload,
    searcher: Searcher,
    reader: Reader,
    probes: PrinterProbes,
    handover: Handover,
    rate: PacketRate,
    safeguards: SearchSafeguards,
    changes: ChangeSubscriber,
    /// Log index of the settings that were last loaded, or found unreadable.
    settings_index: u64,
    /// The log indices of the settings, the exploration and the plan for which the credentials' scope was read.
    scope_read_at: [u64; 3],
    synced_at: Instant,
}

impl Collector {
    /// The collector of a node, which also renders pages and walks devices for its peers.
    pub(crate) fn on_cluster(
        cluster: &Cluster,
        snmp: Snmp,
        reporter: Reporter,
        scripts: ProfileRegistry,
        browser: Browser,
    ) -> Self {
        let renderer = Arc::new(PeerRenderer(cluster.clone()));
        let gate = Arc::new(shared::login_gate::ClusterLoginGate(cluster.clone()));
        let visits =
            WebVisits::new(browser, &cluster.me().zone).with_profiles(scripts.clone(), renderer, gate);
        let context = TaskContext::new(Arc::new(cluster.clone()), snmp, reporter, scripts, visits);
        let requests =
            PeerRequests { renders: cluster.take_render_requests(), walks: cluster.take_learn_requests() };
        Collector::new(context, requests)
    }

    fn new(context: TaskContext, requests: PeerRequests) -> Self {
        Collector {
            changes: context.host.changes(),
            searcher: Searcher::new(context.host.me().id),
            work: Workload::new(context),
            reader: Reader::new(requests),
            probes: PrinterProbes::default(),
            handover: Handover::default(),
            rate: PacketRate::default(),
            safeguards: SearchSafeguards::default(),
            settings_index: 0,
            scope_read_at: [0; 3],
            synced_at: clock::monotonic(),
        }
    }

    /// The router explorer. It shares the lockout guard, so routers' refusals of SNMPv3 users also count in sweeps.
    pub(crate) fn explorer(&self, cluster: &Cluster) -> RouterExplorer {
        let context = &self.work.context;
        RouterExplorer::new(cluster.clone(), context.snmp.clone(), context.lockout_guard.clone())
    }

    /// The reader of neighbour tables, which shares the lockout guard too.
    pub(crate) fn neighbour_watcher(&self, cluster: &Cluster) -> NeighbourWatcher {
        let context = &self.work.context;
        NeighbourWatcher::new(cluster.clone(), context.snmp.clone(), context.lockout_guard.clone())
    }

    /// The exposure checker, which shares this collector's part of the packet rate for TCP.
    pub(crate) fn exposure_checker(&self, cluster: &Cluster) -> ExposureChecker {
        let context = &self.work.context;
        ExposureChecker::new(cluster.clone(), context.snmp.for_checks(), context.web_probe.clone())
    }

    /// Runs until `stop` is cancelled.
    pub(crate) async fn run(mut self, stop: CancellationToken) -> anyhow::Result<()> {
        self.sync()?;

        loop {
            self.advance()?;

            let idle_sleep = self.sleep_duration();
            let next_sync_at = self.synced_at + MIN_SYNC_INTERVAL;
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                () = self.work.context.snmp.stopped() => anyhow::bail!(
                    "the SNMP engine has ended unexpectedly, so this node stops: start it again"
                ),
                () = async { self.changes.changed().await; clock::sleep_until(next_sync_at).await } => self.sync()?,
                () = self.reader.wait(&self.work) => {}
                () = self.searcher.wait(&self.work.host) => {}
                () = self.probes.wait() => {}
                () = clock::sleep(idle_sleep) => {}
            }
        }

        // The tasks end at their next await. Their results so far are in the spool.
        self.reader.shut_down().await;
        Ok(self.searcher.shut_down(&self.work).await?)
    }

    /// Takes the results of finished tasks, and starts the work that is due.
    fn advance(&mut self) -> anyhow::Result<()> {
        if self.work.hours.advance(clock::now()) {
            self.searcher.follow_hours(&self.work);
            self.safeguards.renew_policy();
        }
        self.searcher.finish_tasks(&mut self.work)?;
        self.reader.finish_tasks(&mut self.work)?;

        if self.handover.is_pending() {
            self.take_overdue_units()?;
            self.release_moved_units();
        }
        if self.work.stand_in.follow_outage(&self.work.context, &mut self.work.scheduler)? {
            self.sync_all()?;
        }

        // A displaced device misses no read that would repeat the search for it.
        for device in self.reader.schedule_displaced(&mut self.work)? {
            self.searcher.follow_device(&self.work, &self.work.host.view(), &device)?;
        }
        self.safeguards.update(&self.work, self.scope_read_at)?;
        self.safeguards.report_problem(
            &self.work,
            self.searcher.load(&self.work).has_expected_search(),
            self.searcher.is_behind(),
        );
        self.reader.advance(&self.work)?;
        self.probes.advance(&self.work)?;
        self.searcher.advance(&mut self.work)?;
        self.start_due();

        self.update_rate();
        self.work.report_costs();
        Ok(())
    }

    fn update_rate(&mut self) {
        let load =
            SearchLoad { has_probe_backlog: self.probes.has_backlog(), ..self.searcher.load(&self.work) };
        self.rate.update(&self.work.context, load.wants_whole_rate());
    }

    fn sleep_duration(&self) -> Duration {
        if !self.work.may_start() {
            // Due tasks have to wait, and waking up sooner would not change that.
            return MAX_IDLE_SLEEP;
        }

        let now = clock::now();
        let due =
            self.work.scheduler.poll_timeout().map(|at| Duration::from_millis(at.0.saturating_sub(now.0)));
        due.unwrap_or(MAX_IDLE_SLEEP).clamp(Duration::from_millis(5), MAX_IDLE_SLEEP)
    }

    fn start_due(&mut self) {
        self.work.scheduler.set_sweeping(self.work.may_sweep());
        if !self.work.may_start() {
            return;
        }

        self.searcher.sync_live_units(&mut self.work);
        while let Some(task) = self.work.scheduler.poll(clock::now()) {
            match &task {
                Task::Sweep { unit, epoch, started_at } => {
                    self.searcher.start_sweep(&mut self.work, &task, unit, *epoch, *started_at);
                }
                Task::Read { device } => self.reader.start_read(&mut self.work, &task, device),
            }
        }
    }
}

#[cfg(test)]
mod loopback_tests;
