//! The `quire` node: collector, leader, link to the Web Admin, console and command line.
//!
//! `quire-coordinator` makes the decisions; this crate does the I/O, with `quire-cluster`, `quire-snmp` and
//! `quire-device`.
//!
//! `run` starts a node and supervises its top-level tasks: when one ends, the node stops. The cluster
//! and the SNMP engine spawn long-lived tasks of their own. If the cluster refuses this node's
//! data directory for good, the node records that there, and does not start from it again. It exits, unless the cluster secret
//! lets it join again.
//!
//! Layers, lowest first. A module imports only from lower layers, except that modules of the top layer also
//! import each other. `tests/tests/tidy.rs` enforces this.
//!
//! 1. `alert_targets read_now routes telemetry work_runtime`
//! 2. `backups diagnosis doctor hints learn privacy recorder update web_probe`
//! 3. `collector leader upstream discovery console alerts`
//! 4. `config cli first_run fuzz siem_log sim lib main`

mod alert_targets;
mod alerts;
mod backups;
pub mod cli;
mod collector;
mod config;
mod console;
mod diagnosis;
mod discovery;
mod doctor;
mod first_run;
#[doc(hidden)]
pub mod fuzz;
mod hints;
mod leader;
mod learn;
mod privacy;
mod read_now;
mod recorder;
mod routes;
mod siem_log;
#[doc(hidden)]
pub mod sim;
mod support;
mod telemetry;
mod update;
mod upstream;
mod web_probe;
mod work_runtime;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use anyhow::{Context as _, anyhow};
use futures::future::OptionFuture;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use quire_cluster::{
    Cluster, JoinRetry, OpenError, PeerVerdict, RaftStatus, is_data_dir_locked, net, refusal,
};
use quire_device::script::ProfileRegistry;
use quire_device::web::browser::Browser;
use quire_platform::process::{Heap, StopSignals};
use quire_proto::store::Link;
use quire_snmp::Snmp;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use collector::{Collector, LocalPrinters, ProfileSync, ReachMonitor, Reporter, SearchLimitFile};
use config::NodeOptions;
use console::ConsoleState;
use console::bundle::BundleOptions;
use doctor::CheckContext;
use work_runtime::WorkRuntime;

#[global_allocator]
static HEAP: Heap = Heap;

/// What happens after a node has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AfterStop {
    /// The process exits.
    Exit,
    /// The node starts again, as the only member of its cluster.
    Recover,
    /// The same without an operator, because all other voters were restored to earlier states.
    ContinueAlone,
    /// The node starts again, to announce its new address or to replace its data directory.
    Restart,
}

/// A node whose cluster is open, before its tasks are spawned.
struct StartedNode {
    cluster: Cluster,
    data_dir: PathBuf,
    console_address: SocketAddr,
    /// The socket of the set-up page, if that was served. The console takes it over.
    console_socket: Option<tokio::net::TcpListener>,
    local_viewers: console::guard::LocalViewers,
    signals: StopSignals,
}

/// The handles that the collection tasks need.
struct CollectionHandles {
    cluster: Cluster,
    snmp: Snmp,
    reporter: Reporter,
    scripts: ProfileRegistry,
    browser: Browser,
    data_dir: PathBuf,
}

/// Runs a node until it gets a stop signal or must restart. The top-level tasks are spawned here, each under a name.
/// Fails if the node cannot start, or a task ends unexpectedly.
pub(crate) async fn run(options: NodeOptions) -> anyhow::Result<AfterStop> {
    let Some(started) = start_node(options.clone()).await? else { return Ok(AfterStop::Exit) };
    let StartedNode { cluster, data_dir, console_address, console_socket, local_viewers, signals } = started;
    // The data directory remembers this, so later starts need no flag.
    let witness = cluster.me().witness;

    // Peers get an error for their hints until the board exists.
    hints::hint_board(&cluster);

    let work = WorkRuntime::start().context("start the threads for this node's work")?;
    let snmp = work
        .handle
        .spawn(Snmp::bind(quire_snmp::SnmpOptions::default()))
        .await?
        .context("open the SNMP sockets")?;
    let stop = CancellationToken::new();
    let stop_collecting = stop.child_token();
    let recover = CancellationToken::new();
    let continue_alone = CancellationToken::new();
    let (claim_sender, held_claim) = watch::channel(None);
    let (link_sender, link) = watch::channel(Link::default());
    let (reporter, proposer) = Reporter::new(Arc::new(cluster.clone()));
    let scripts = ProfileRegistry::with_recordings(data_dir.join("recordings"));
    let browser = Browser::new(&data_dir);

    let console_url = console::console_url(console_address, &cluster.me().address);
    let console_state = Arc::new(ConsoleState {
        cluster: cluster.clone(),
        scripts: scripts.clone(),
        snmp: snmp.clone(),
        devices: console::DeviceIndex::default(),
        only_readers: console::OnlyReaderCache::default(),
        metrics: metrics_handle()?,
        sessions: console::ConsoleSessions::open(&data_dir, &cluster),
        enroll: enroll_fn(cluster.clone()),
        test_alerts: test_alerts_fn(cluster.clone(), console_url.clone()),
        doctor: CheckContext {
            cluster: cluster.clone(),
            browser: browser.clone(),
            data_dir: data_dir.clone(),
            console: console_address,
        },
        local_viewers,
        stop: stop.clone(),
        recover: recover.clone(),
    });
    console::describe_metrics();

    let upstream_context = upstream::UpstreamContext {
        sent_report: Arc::default(),
        cluster: cluster.clone(),
        scripts: scripts.clone(),
        bundler: bundle_builder(&console_state),
        console: console::support::answers(&console_state),
        tested_credentials: upstream::TestedCredentials::default(),
        checks: findings_cache(&console_state),
        chunks: update::ChunkQueue::new(),
    };

    let mut tasks = Tasks { running: JoinSet::new(), work: work.handle.clone() };
    tasks.spawn_beside_raft("leader", leader::run(cluster.clone(), claim_sender, link, stop.clone()));
    tasks.spawn_beside_raft("health", cluster.clone().watch_health(held_claim.clone(), stop.clone()));
    tasks.spawn_beside_raft(
        IDENTITY_TASK,
        exit_if_fenced(
            cluster.clone(),
            options.template.clone(),
            data_dir.clone(),
            continue_alone.clone(),
            stop.clone(),
        ),
    );
    tasks.spawn_beside_raft("watchdog", watch_work(cluster.clone(), work.handle.clone(), stop.clone()));

    let chunks = upstream_context.chunks.clone();
    tasks.spawn("update", update::run(cluster.clone(), data_dir.clone(), chunks, stop.clone()));
    tasks.spawn("upstream", upstream::run(upstream_context, held_claim.clone(), link_sender, stop.clone()));
    tasks.spawn(
        "first run",
        options.first_run.run(cluster.clone(), held_claim.clone(), data_dir.clone(), stop.clone()),
    );
    match options.backups {
        Some(daily) => {
            tasks.spawn("backups", backups::run(cluster.clone(), daily, data_dir.clone(), stop.clone()))
        }
        None => _ = quire_cluster::ProblemFile::Backup.set(&data_dir, None),
    }
    tasks.spawn("alerts", alerts::run_evaluator(cluster.clone(), held_claim.clone(), stop.clone()));
    let lost_printers = diagnosis::lost_printers::run(cluster.clone(), held_claim.clone(), stop.clone());
    tasks.spawn("lost printers", lost_printers);
    let monthly_mail =
        alerts::run_monthly_mail(cluster.clone(), console_url.clone(), held_claim.clone(), stop.clone());
    tasks.spawn("monthly mail", monthly_mail);
    tasks
        .spawn("notifications", alerts::run_notifier(cluster.clone(), console_url, held_claim, stop.clone()));
    tasks.spawn("outage alert", alerts::run_no_leader_alert(cluster.clone(), data_dir.clone(), stop.clone()));
    let siem_log = siem_log::run(cluster.clone(), data_dir.clone(), stop.clone());
    tasks.spawn("SIEM log", after_catch_up(cluster.clone(), stop.clone(), siem_log));
    tasks.spawn("dns", cluster.clone().prefetch_host_names(stop.clone()));
    let packets = collector::PacketReporter::new(cluster.clone(), snmp.clone());
    let packets = packets.run(stop_collecting.clone(), stop.clone());
    tasks.spawn("packets", after_upgrade(cluster.clone(), stop.clone(), packets));
    let hints = hints::run(cluster.clone(), snmp.clone(), stop.clone());
    tasks.spawn("hints", after_upgrade(cluster.clone(), stop.clone(), hints));
    tasks.spawn("proposer", proposer.run(stop.clone()));
    tasks.spawn("console", console::serve(Arc::clone(&console_state), console_address, console_socket));
    tasks.spawn("control", console::serve_control(console_state, data_dir.clone()));
    if !witness {
        tasks.spawn("search limit", SearchLimitFile::restore(snmp.clone(), &data_dir).run(stop.clone()));
        let handles = CollectionHandles {
            cluster: cluster.clone(),
            snmp,
            reporter,
            scripts,
            browser: browser.clone(),
            data_dir: data_dir.clone(),
        };
        spawn_collection_tasks(&mut tasks, handles, &stop, &stop_collecting);
    }

    let (first_exit, after_stop) = tokio::select! {
        exit = tasks.wait_for_stop(signals) => (exit, AfterStop::Exit),
        () = recover.cancelled() => (None, AfterStop::Recover),
        () = continue_alone.cancelled() => (None, AfterStop::ContinueAlone),
        address = cluster.wait_for_new_address() => {
            tracing::warn!(was = %cluster.me().address, %address, "this host has a new address: starting again");
            (None, AfterStop::Restart)
        }
    };

    let is_stopped_by_signal =
        first_exit.is_none() && after_stop == AfterStop::Exit && !recover.is_cancelled();
    if is_stopped_by_signal {
        stop_collecting.cancel();
        graceful_shutdown(&cluster).await;
    }

    let result = tasks.stop(first_exit, &stop, &cluster.watch_status()).await;
    if let Err(error) = &result {
        refusal::record_damage(&data_dir, &format!("{error:#}"));
    }
    browser.close().await;
    cluster.shutdown().await;
    work.shut_down(WORK_SHUTDOWN_TIMEOUT).await;

    if result.is_err() && options.template.is_some() && refusal::may_heal(&data_dir) {
        return Ok(AfterStop::Restart);
    }
    result.map(|()| if recover.is_cancelled() { AfterStop::Recover } else { after_stop })
}

/// Sets up, joins or opens the cluster. `None` if a stop signal arrives while it waits for a set-up or a join.
async fn start_node(options: NodeOptions) -> anyhow::Result<Option<StartedNode>> {
    let data_dir = options.data_dir.clone();
    console::check_socket_path(&data_dir)?;
    let console_address = config::console_address(&data_dir, options.console)?;
    let local_viewers = console::guard::LocalViewers::of(console_address, options.login);
    net::dns::persist_in(&data_dir);

    // A set-up or a join can wait for a long time. A service manager or container must be able to stop it.
    let can_wait = options.needs_setup() || options.join.is_some() || options.template.is_some();
    let mut signals = if can_wait { Some(listen_for_stop()?) } else { None };
    let (cluster, console_socket) = tokio::select! {
        started = start_cluster(options, console_address) => started?,
        Some(_) = OptionFuture::from(signals.as_mut().map(StopSignals::recv)) => {
            tracing::info!("stopped before this node was set up or had joined");
            return Ok(None);
        }
    };
    let signals = signals.map_or_else(listen_for_stop, Ok)?;

    console::remove_setup_link(&data_dir);
    config::store_console_address(&data_dir, console_address)?;
    let me = cluster.me();
    tracing::info!(node = %me.name, id = %me.id, cluster = %me.cluster_name, "started");
    Ok(Some(StartedNode { cluster, data_dir, console_address, console_socket, local_viewers, signals }))
}

/// Spawns the tasks that a witness does not run. `stop_collecting` ends the collector and the exposure check early, so
/// that a graceful shutdown can empty the spool.
fn spawn_collection_tasks(
    tasks: &mut Tasks,
    handles: CollectionHandles,
    stop: &CancellationToken,
    stop_collecting: &CancellationToken,
) {
    let CollectionHandles { cluster, snmp, reporter, scripts, browser, data_dir } = handles;
    let collector = Collector::on_cluster(&cluster, snmp.clone(), reporter.clone(), scripts.clone(), browser);

    let explorer = collector.explorer(&cluster).run(stop.clone());
    tasks.spawn("explorer", after_catch_up(cluster.clone(), stop.clone(), explorer));
    let neighbours = collector.neighbour_watcher(&cluster).run(stop.clone());
    tasks.spawn("neighbours", after_catch_up(cluster.clone(), stop.clone(), neighbours));
    let checker = collector.exposure_checker(&cluster).run(stop_collecting.clone());
    tasks.spawn("exposure check", after_catch_up(cluster.clone(), stop_collecting.clone(), checker));
    let collecting = collector.run(stop_collecting.clone());
    tasks.spawn("collector", after_catch_up(cluster.clone(), stop_collecting.clone(), collecting));

    let diagnoses = collector::serve_diagnoses(cluster.clone(), snmp.clone(), stop.clone());
    tasks.spawn("diagnoses", after_catch_up(cluster.clone(), stop.clone(), diagnoses));
    let capabilities = collector::publish_capabilities(cluster.clone(), stop.clone());
    tasks.spawn("capabilities", after_catch_up(cluster.clone(), stop.clone(), capabilities));
    let local = LocalPrinters::new(cluster.clone(), reporter, data_dir).run(stop.clone());
    tasks.spawn("local", after_upgrade(cluster.clone(), stop.clone(), local));
    let profiles = ProfileSync::new(cluster.clone(), scripts).run(stop.clone());
    tasks.spawn("scripts", after_upgrade(cluster.clone(), stop.clone(), profiles));
    let reachability = ReachMonitor::new(Arc::new(cluster.clone()), snmp).run(stop.clone());
    tasks.spawn("reachability", after_catch_up(cluster, stop.clone(), reachability));
}

/// Installs the metrics recorder, once per process. Where a process cannot replace itself, a node runs a second time
/// in the same process after a recovery.
fn metrics_handle() -> anyhow::Result<PrometheusHandle> {
    static HANDLE: OnceLock<PrometheusHandle> = OnceLock::new();
    if let Some(handle) = HANDLE.get() {
        return Ok(handle.clone());
    }

    let handle = PrometheusBuilder::new().install_recorder().context("start the metrics")?;
    Ok(HANDLE.get_or_init(|| handle).clone())
}

/// Delays a task that contacts devices until this node has caught up and knows which ones it may contact.
async fn after_catch_up(
    cluster: Cluster,
    stop: CancellationToken,
    task: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    stop.run_until_cancelled(cluster.wait_caught_up()).await;
    after_upgrade(cluster, stop, task).await
}

/// Delays a task until the cluster's version allows work. The leader's tasks need no delay, because they wait for its claim.
async fn after_upgrade(
    cluster: Cluster,
    stop: CancellationToken,
    task: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    // If `stop` ends the wait, the task still runs, and sees the cancellation itself.
    stop.run_until_cancelled(cluster.wait_upgraded()).await;
    task.await
}

/// Reports to the other nodes whether this node's work is stuck.
async fn watch_work(cluster: Cluster, work: Handle, stop: CancellationToken) -> anyhow::Result<()> {
    let set_stuck = |is_stuck| cluster.health().set_work_stuck(is_stuck);
    let wait_interval = || tokio::time::sleep(work_runtime::WATCHDOG_INTERVAL);
    stop.run_until_cancelled(work_runtime::run_watchdog(work, wait_interval, set_stuck)).await;
    Ok(())
}

/// Name of the task whose errors get no added context, because they already say why this node may not continue.
const IDENTITY_TASK: &str = "identity";

/// Ends the process if other members find its data directory stale or cloned, or if its Raft has failed. The
/// supervisor then starts a new process, which continues as soon as the disk allows.
async fn exit_if_fenced(
    cluster: Cluster,
    template: Option<quire_cluster::ClusterTemplate>,
    data_dir: PathBuf,
    continue_alone: CancellationToken,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let verdict = OptionFuture::from(template.as_ref().map(|template| template.watch_peers(&cluster)));
    let why = tokio::select! {
        why = cluster.wait_fenced() => why,
        Some(verdict) = verdict => match verdict {
            PeerVerdict::Outdated(why) => why.to_owned(),
            PeerVerdict::ContinueAlone => {
                continue_alone.cancel();
                stop.cancelled().await;
                return Ok(());
            }
        },
        why = wait_for_failure(cluster.watch_status()) => return Err(stopped_error(&why)),
        () = stop.cancelled() => return Ok(()),
    };

    refusal::record(&data_dir, &why);
    Err(anyhow!(why))
}

fn stopped_error(why: &str) -> anyhow::Error {
    match quire_cluster::newer_format::is_cause_of(why) {
        true => {
            anyhow!("this node cannot read its database ({why}): {}", quire_cluster::newer_format::ADVICE)
        }
        false => anyhow!("this node has stopped: {why}"),
    }
}

/// Waits until this node cannot continue, and returns the reason.
async fn wait_for_failure(mut status: watch::Receiver<RaftStatus>) -> String {
    loop {
        if let Some(why) = &status.borrow_and_update().failed {
            return why.clone();
        }
        if status.changed().await.is_err() {
            return "the task that watches Raft has ended".to_owned();
        }
    }
}

/// The callback with which the console enrols the cluster at a Web Admin.
fn enroll_fn(cluster: Cluster) -> console::EnrollFn {
    Box::new(move |request| Box::pin(upstream::enroll(cluster.clone(), request)))
}

fn test_alerts_fn(cluster: Cluster, console_url: String) -> console::TestAlertsFn {
    Box::new(move || Box::pin(alerts::send_test_message(cluster.clone(), console_url.clone())))
}

/// The source of `doctor`'s findings for the site report.
fn findings_cache(console_state: &Arc<ConsoleState>) -> upstream::FindingsCache {
    let console_state = Arc::clone(console_state);
    upstream::FindingsCache::new(Arc::new(move || {
        let console_state = Arc::clone(&console_state);
        Box::pin(async move { console_state.doctor.run_checks_for_report().await })
    }))
}

/// The source of support bundles for the Web Admin. They leave out device identifiers and what the site hides.
fn bundle_builder(console_state: &Arc<ConsoleState>) -> upstream::BundleBuilder {
    let console_state = Arc::clone(console_state);
    Arc::new(move || {
        console::bundle::stream(&console_state, BundleOptions { with_devices: false, upstream: true })
    })
}

/// Tests the console's port before a first start, so that a port in use does not waste the join token. A joining node waits
/// for its host to get the address.
async fn check_console_port(options: &NodeOptions, address: SocketAddr) -> anyhow::Result<()> {
    let is_first_start = options.init.is_some() || options.join.is_some();
    // If a node already runs here, it holds the port. `open_cluster` reports that with a better message.
    if !is_first_start || is_data_dir_locked(&options.data_dir) == Some(true) {
        return Ok(());
    }

    let mut retry = JoinRetry::new(true);
    while let Err(error) = console::listen(address).await {
        let is_address_missing =
            error.downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::AddrNotAvailable);
        let why = format!("this host does not have the address {} of --console", address.ip());
        let should_retry = options.join.is_some() && is_address_missing && retry.pause(&why).await;
        if !should_retry {
            return Err(error);
        }
    }
    Ok(())
}

fn listen_for_stop() -> anyhow::Result<StopSignals> {
    StopSignals::listen().context("listen for signals")
}

/// Opens the cluster. A node that needs a set-up first serves the set-up page, and also returns that page's socket.
async fn start_cluster(
    options: NodeOptions,
    console: SocketAddr,
) -> anyhow::Result<(Cluster, Option<tokio::net::TcpListener>)> {
    if !options.needs_setup() {
        check_console_port(&options, console).await?;
        return Ok((open_cluster(options, console).await?, None));
    }

    let server = console::SetupServer::bind(options.start_options(), console).await?;
    cli::print_setup_link(server.link(), console);
    let file = options.data_dir.join(console::SETUP_LINK_FILE);
    tracing::info!(file = %file.display(), "waiting to be set up in a browser; the file has the link");

    let (cluster, socket) = server.run().await?;
    Ok((cluster, Some(socket)))
}

async fn open_cluster(options: NodeOptions, console: SocketAddr) -> anyhow::Result<Cluster> {
    let data_dir = options.data_dir.clone();
    let start = options.start_options();
    // With a template, a clone joins as a new member. At another start it could take its original's place.
    let refused = if options.template.is_some() {
        refusal::read(&data_dir)
    } else {
        refusal::permanent_reason(&data_dir)
    };
    let opened = match (&options.init, &options.join) {
        (Some(name), _) => Cluster::init(start, name).await,
        (None, Some(join)) => Cluster::join(start, &join.seed, &join.token).await,
        (None, None) => match refused {
            Some(why) => Err(OpenError::Fenced(why)),
            None => Cluster::open(start).await,
        },
    };

    match &opened {
        Err(OpenError::Fenced(why)) => refusal::record(&data_dir, why),
        Err(error @ OpenError::Start(..)) => refusal::record_damage(&data_dir, &error.to_string()),
        Ok(_) | Err(_) => {}
    }

    let (Err(error), Some(template)) = (&opened, &options.template) else { return Ok(opened?) };
    if quire_cluster::holds_node(&data_dir) {
        if !quire_cluster::may_replace_directory(&data_dir, error) {
            return Ok(opened?);
        }
        tracing::warn!(%error, "this node cannot use its data, and joins again by itself if its cluster has a quorum and newer data: `quire status` shows what it waits for");
    }

    tokio::select! {
        // The directory is locked first, so that a second process never takes the port.
        biased;
        cluster = Cluster::join_or_found(options.start_options(), template) => Ok(cluster?),
        never = console::serve_while_waiting(console) => match never {},
    }
}

/// The long-lived tasks. When one ends, all are stopped.
struct Tasks {
    running: JoinSet<(&'static str, anyhow::Result<()>)>,
    work: Handle,
}

impl Tasks {
    /// Spawns a task on the [`WorkRuntime`].
    fn spawn(&mut self, name: &'static str, task: impl Future<Output = anyhow::Result<()>> + Send + 'static) {
        self.running.spawn_on(async move { (name, task.await) }, &self.work);
    }

    /// Spawns a task on the runtime that answers heartbeats. It must do nothing there that grows with the site.
    fn spawn_beside_raft(
        &mut self,
        name: &'static str,
        task: impl Future<Output = anyhow::Result<()>> + Send + 'static,
    ) {
        self.running.spawn(async move { (name, task.await) });
    }

    /// Waits for a stop signal, which gives `None`, or for the first task that ends.
    async fn wait_for_stop(&mut self, mut signals: StopSignals) -> Option<TaskExit> {
        tokio::select! {
            _ = signals.recv() => None,
            ended = self.running.join_next() => ended,
        }
    }

    /// Stops all tasks. Returns an error if `first_exit` names a task that ended by itself.
    async fn stop(
        mut self,
        first_exit: Option<TaskExit>,
        stop: &CancellationToken,
        status: &watch::Receiver<RaftStatus>,
    ) -> anyhow::Result<()> {
        stop.cancel();
        let drained = tokio::time::timeout(TASK_STOP_TIMEOUT, async {
            while self.running.join_next().await.is_some() {}
        });
        if drained.await.is_err() {
            tracing::warn!("some tasks did not stop in time; this node shuts down without waiting for them");
        }

        let failure = match first_exit {
            None => return Ok(()),
            Some(Ok((IDENTITY_TASK, Err(error)))) => return Err(error),
            Some(Ok((name, Ok(())))) => anyhow!(
                "the {name} task ended unexpectedly, so this node stops: start it again, and please report \
                 this bug"
            ),
            Some(Ok((name, Err(error)))) => error.context(format!("the {name} task failed")),
            Some(Err(error)) => anyhow!(error).context("a task panicked"),
        };
        // A task that follows a stopped Raft may end before `exit_if_fenced` does, without knowing the cause.
        Err(status.borrow().failed.as_ref().map_or(failure, |why| stopped_error(why)))
    }
}

/// A task's name and result, or its panic.
type TaskExit = Result<(&'static str, anyhow::Result<()>), tokio::task::JoinError>;

/// Transfers leadership and waits until the spool is committed. The wait is short, because neither is
/// possible without a quorum.
async fn graceful_shutdown(cluster: &Cluster) {
    cluster.settle_only_vote(VOTE_HANDOVER_TIMEOUT).await;

    let deadline = tokio::time::Instant::now() + HANDOVER_TIMEOUT;
    cluster.hand_over(HANDOVER_TIMEOUT).await;
    let spool = cluster.spool();
    while !spool.is_empty()
        && cluster.watch_status().borrow().quorum
        && tokio::time::Instant::now() < deadline
    {
        spool.flush();
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
}

/// Time limit for moving the only vote, which takes two commits and an election.
const VOTE_HANDOVER_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// Time limit for the rest of `graceful_shutdown`.
const HANDOVER_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

/// How long a stopping node waits for blocking work, such as a backup. It must not start again while that has the
/// database open.
const WORK_SHUTDOWN_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

/// How long tasks may take to stop.
const TASK_STOP_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

#[cfg(test)]
mod scale_tests;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn node_failure_wait_returns_when_raft_fails_or_its_status_channel_closes() {
        let (sender, status) = watch::channel(RaftStatus::default());
        let waiting = wait_for_failure(status);
        tokio::pin!(waiting);
        assert!(futures::poll!(waiting.as_mut()).is_pending());
        sender.send_modify(|current| current.failed = Some("no space left on device".to_owned()));
        assert_eq!(waiting.await, "no space left on device");

        let (sender, status) = watch::channel(RaftStatus::default());
        drop(sender);
        assert!(wait_for_failure(status).await.contains("has ended"));
    }

    #[tokio::test]
    async fn node_exit_error_names_the_raft_failure_instead_of_the_task_that_it_ended() {
        async fn stop_error(status: &watch::Receiver<RaftStatus>) -> String {
            let first = Ok(("leader", Err(anyhow!("channel closed"))));
            let tasks = Tasks { running: JoinSet::new(), work: Handle::current() };
            let ended = tasks.stop(Some(first), &CancellationToken::new(), status).await;
            format!("{:#}", ended.unwrap_err())
        }

        let (sender, status) = watch::channel(RaftStatus::default());
        assert_eq!(stop_error(&status).await, "the leader task failed: channel closed");

        sender.send_modify(|current| current.failed = Some("Corruption: 000007.sst".to_owned()));
        drop(sender);
        assert_eq!(stop_error(&status).await, "this node has stopped: Corruption: 000007.sst");
    }
}
