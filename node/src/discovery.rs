//! `quire discover`: a single scan of some targets without a cluster, with a read of each printer found.
//!
//! The scan never writes to a device, never contacts an excluded address, and prints nothing: the caller
//! receives each [`DiscoverEvent`] through a channel. `hops` adds targets from routers' tables, `ordered`
//! searches likely addresses first, `read` reads a responder, and `dedup` merges the addresses of one device.

mod addresses;
mod browser;
mod dedup;
mod doubts;
mod estimate;
mod hops;
mod load;
mod multi_port;
mod ordered;
mod progress;
mod read;
mod refusals;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use bytes::Bytes;
use ipnet::IpNet;
use quire_cluster::clock;
use quire_coordinator::discovery::order::OrderTotals;
use quire_coordinator::network::ip_set::{self, IpSet};
use quire_device::local::{self, LocalPrinterMemory, LocalSources};
use quire_device::script::ProfileRegistry;
use quire_device::web::{WebFindings, WebReadOptions};
use quire_device::{DeviceClass, LockoutGuard, UsmLoginOutcome, UsmRejection, UsmRound};
use quire_platform::advice;
use quire_proto::address::{self, ScanTarget};
use quire_snmp::{
    CommunityMap, CommunityPolicy, Credential, SearchPolicy, Snmp, SnmpAnswer, Sweep, SweepEvent, SweepPasses,
};
use serde::Serialize;
use serde_json::Value;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::routes;
use crate::web_probe::WebProbe;
use addresses::{count_addresses, likely_hosts, peers};
use browser::ScanBrowser;
use dedup::AddressSighting;
use doubts::SearchDoubts;
pub(crate) use estimate::{DiscoverEstimate, explain};
use multi_port::MultiPortHosts;
use ordered::{OrderedSearch, OrderedTargets};
pub(crate) use progress::DiscoverProgress;
use read::{ResponderRead, ScannedPrinter};

/// What to scan, and how.
pub(crate) struct DiscoverOptions {
    pub(crate) targets: Vec<ScanTarget>,
    pub(crate) port: u16,
    pub(crate) credentials: Vec<Arc<Credential>>,
    pub(crate) exclude: Vec<IpNet>,
    pub(crate) rate: u32,
    pub(crate) dscp: u8,
    pub(crate) timeout: Duration,
    pub(crate) retries: u8,
    /// Every address gets all retries: also in a silent or unreachable /24, and in a small search.
    pub(crate) thorough: bool,
    /// A search that takes likely addresses first also pings its first samples. With several credentials, every address is pinged.
    pub(crate) ping: bool,
    /// Also sends SNMPv3's engine discovery to silent addresses when no user is given, and reports those that need
    /// one.
    pub(crate) find_engines: bool,
    pub(crate) read: bool,
    /// The ports of the devices' web pages. If empty, no pages are read.
    pub(crate) http: Vec<u16>,
    /// The operator named the ports, so every page family is tried at a device of unknown make.
    pub(crate) http_named: bool,
    /// Addresses that are silent to SNMP are queried by IPP and HTTP.
    pub(crate) without_snmp: bool,
    pub(crate) ipp: bool,
    /// How many routers away from this host's own links to search. With `None`, only the targets are searched.
    pub(crate) hops: Option<u32>,
    /// Also lists the printers that are attached to this host.
    pub(crate) local: bool,
}

impl DiscoverOptions {
    fn web_options(&self) -> WebReadOptions {
        WebReadOptions {
            ports: self.http.clone(),
            ipp: self.ipp,
            try_all_families: self.http_named,
            ..WebReadOptions::default()
        }
    }

    /// The packets a second that the limits of links leave.
    pub(crate) fn expected_rate(&self) -> u32 {
        load::expected_rate(&self.targets, self.rate, &routes::lans())
    }

    fn snmp_options(&self) -> quire_snmp::SnmpOptions {
        quire_snmp::SnmpOptions {
            rate: self.rate,
            timeout: self.timeout,
            retries: self.retries,
            find_engines: self.find_engines,
            ..quire_snmp::SnmpOptions::default()
        }
    }
}

/// One item of a scan's output.
pub(crate) enum DiscoverEvent {
    /// A device as the JSON of `docs/api.md`. Devices come last, each once, in the order of their addresses.
    Device(Value),
    /// A printer has just been found: its address, model and serial number, as the device wrote them.
    Found(String),
    /// What the scan still waits for, in a sentence for a terminal.
    Waiting(String),
    /// Every printer that is awake has been found, and the scan waits for those that sleep.
    AwakeListed,
    /// A message for the operator, sent once.
    Remark(String),
    /// A segment that was found, and whether it is scanned.
    Segment(String),
    Progress(DiscoverProgress),
}

/// What was sent and received.
#[derive(Debug, Default, Serialize)]
pub(crate) struct DiscoverSummary {
    pub(crate) addresses: u64,
    pub(crate) responders: u64,
    pub(crate) devices: u64,
    pub(crate) packets_sent: u64,
    pub(crate) packets_received: u64,
    pub(crate) bytes_sent: u64,
    pub(crate) bytes_received: u64,
    pub(crate) seconds: f64,
    /// Without a rate limit: when the printers that are awake were listed, if the search then waited for others.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) awake_seconds: Option<f64>,
    /// The responders at that time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) awake_responders: Option<u64>,
    /// The search ran to its end, and all its silence is confirmed.
    pub(crate) complete: bool,
    /// The prefixes whose silence does not count, because their path was not known to work.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) unconfirmed: Vec<String>,
    /// The search ran to its end.
    #[serde(skip)]
    pub(crate) has_ended: bool,
    /// Packets that this host could not send: it has no route, or blocks them itself.
    #[serde(skip)]
    pub(crate) packets_unsent: u64,
    /// Received packets that are not SNMP, or do not fit their request.
    #[serde(skip)]
    pub(crate) packets_odd: u64,
    /// Received answers with an id that no open request has.
    #[serde(skip)]
    pub(crate) packets_unmatched: u64,
}

/// Devices read concurrently. Each has one request in flight, so memory stays at a few megabytes and a slow
/// device delays no other.
const MAX_CONCURRENT_READS: usize = 1_000;

/// Devices whose web pages are read concurrently, with one connection each. The pages take a few megabytes at
/// worst.
const MAX_CONCURRENT_VISITS: usize = 64;

/// After the sweep, when no read has ended for this long, the scan names the devices that it waits for.
const SLOW_READS_AFTER: Duration = Duration::from_secs(5);
/// After this long, it ends their SNMP requests, because they hold back the list of the others. A profile may take half a minute.
const GIVE_UP_READS_AFTER: Duration = Duration::from_secs(45);

/// Runs the scan and sends its output to `events`. If `stop` is cancelled, it ends early with the devices found so
/// far. Fails if the SNMP sockets cannot be opened.
pub(crate) async fn run(
    options: DiscoverOptions,
    events: mpsc::Sender<DiscoverEvent>,
    stop: CancellationToken,
) -> anyhow::Result<DiscoverSummary> {
    let started = clock::monotonic();
    let snmp = Snmp::bind(options.snmp_options()).await.context("open the SNMP sockets")?;
    snmp.set_policy(SearchPolicy {
        own_links: routes::lans(),
        needs_proof: true,
        dscp: options.dscp,
        ..SearchPolicy::default()
    });
    let browser = if options.http.is_empty() { None } else { ScanBrowser::create() };
    let mut scan = Scan::new(&options, browser.as_ref(), events, started);

    let result = tokio::select! {
        biased;
        () = stop.cancelled() => Ok(()),
        result = scan.execute(&snmp, options) => result,
    };

    if let Some(browser) = browser {
        browser.close().await;
    }
    scan.report_doubts().await;
    scan.emit_devices().await;
    result?;

    let stats = snmp.stats();
    Ok(DiscoverSummary {
        packets_sent: stats.packets_sent.saturating_sub(stats.send_errors),
        packets_received: stats.packets_received,
        bytes_sent: stats.bytes_sent.saturating_sub(stats.bytes_unsent),
        bytes_received: stats.bytes_received,
        seconds: clock::monotonic().duration_since(started).as_secs_f64(),
        packets_unsent: stats.send_errors,
        packets_odd: stats.malformed + stats.mismatched,
        packets_unmatched: stats.unmatched,
        ..scan.summary
    })
}

/// What to tell an operator whose system does not allow ping.
pub(crate) fn ping_advice() -> String {
    format!("ping is not allowed here, so networks in use may be found later: {}", advice::ALLOW_PING)
}

/// State of a running scan.
struct Scan {
    events: mpsc::Sender<DiscoverEvent>,
    started: Instant,
    summary: DiscoverSummary,
    doubts: SearchDoubts,
    progress: DiscoverProgress,
    /// How far the search is, if it takes likely addresses first.
    order_totals: Option<watch::Receiver<OrderTotals>>,
    read: bool,
    web_options: Arc<WebReadOptions>,
    multi_port: MultiPortHosts,
    visits: Arc<Semaphore>,
    /// Every address that answered in any way.
    responders: BTreeSet<SocketAddr>,
    /// The addresses that gave SNMP data, whether they are printers or not.
    answered: BTreeSet<IpAddr>,
    sightings: Vec<AddressSighting>,
    /// Why TLS failed, by address.
    web_problems: BTreeMap<IpAddr, String>,
    /// The addresses of all targets.
    target_hosts: IpSet,
    hop_result: hops::HopResult,
    scripts: ProfileRegistry,
    credentials: Vec<Arc<Credential>>,
    /// Which of them the printers use.
    communities: CommunityMap,
    /// The SNMPv3 users among them.
    users: Vec<Arc<Credential>>,
    lockout_guard: LockoutGuard,
    /// The addresses that are being read.
    reading: BTreeSet<SocketAddr>,
    /// Ends the SNMP requests of the reads under way.
    give_up: CancellationToken,
}

type ReadTasks = JoinSet<TaskOutcome>;

/// The result of a task for an address that responded.
enum TaskOutcome {
    Read {
        peer: SocketAddr,
        printers: Vec<ScannedPrinter>,
        findings: WebFindings,
        refused: Vec<(String, UsmRejection)>,
    },
    UsersTried {
        peer: SocketAddr,
        login: UsmLoginOutcome,
    },
}

impl Scan {
    fn new(
        options: &DiscoverOptions,
        browser: Option<&ScanBrowser>,
        events: mpsc::Sender<DiscoverEvent>,
        started: Instant,
    ) -> Scan {
        let users = options.credentials.iter().filter(|credential| credential.user().is_some());

        Scan {
            events,
            started,
            summary: DiscoverSummary::default(),
            doubts: SearchDoubts::default(),
            progress: DiscoverProgress::default(),
            order_totals: None,
            read: options.read,
            web_options: Arc::new(WebReadOptions {
                browser: browser.map(ScanBrowser::handle),
                ..options.web_options()
            }),
            multi_port: MultiPortHosts::default(),
            visits: Arc::new(Semaphore::new(MAX_CONCURRENT_VISITS)),
            responders: BTreeSet::new(),
            answered: BTreeSet::new(),
            sightings: Vec::new(),
            web_problems: BTreeMap::new(),
            target_hosts: IpSet::default(),
            hop_result: hops::HopResult::default(),
            scripts: ProfileRegistry::built_in(),
            credentials: options.credentials.clone(),
            communities: CommunityMap::default(),
            users: users.cloned().collect(),
            lockout_guard: LockoutGuard::default(),
            reading: BTreeSet::new(),
            give_up: CancellationToken::new(),
        }
    }

    /// Queries routers, sweeps the addresses, then tries the web pages of those that ignore SNMP.
    async fn execute(&mut self, snmp: &Snmp, mut options: DiscoverOptions) -> anyhow::Result<()> {
        if let Some(max_hops) = options.hops {
            self.hop_result =
                hops::explore(snmp, &self.lockout_guard, &options, max_hops, &self.events).await?;
            options.targets = self.hop_result.targets(std::mem::take(&mut options.targets));
            // A router that answered is not a printer, and one that refused a user must not get that user again.
            options.exclude.extend(self.hop_result.routers.iter().copied().map(IpNet::from));
        }

        let (addresses, _) = count_addresses(&options.targets, &options);
        self.progress = DiscoverProgress::new(addresses);
        self.emit_progress().await;
        self.multi_port = MultiPortHosts::of(&options.targets, options.port);
        options.targets.iter().for_each(|target| self.target_hosts.insert_hosts(target));

        let singles = likely_hosts(&options.targets);
        let sweep_events = self.start_sweep(snmp, &options, &singles).await;
        if options.local {
            self.find_local_printers().await;
        }
        if !self.drain(snmp, sweep_events).await? {
            return Ok(());
        }

        self.name_refused_ranges(snmp, &options).await?;
        if options.without_snmp {
            self.visit_silent(snmp, peers(&options, &singles, None)).await?;
        }

        self.summary.has_ended = true;
        Ok(())
    }

    async fn name_refused_ranges(&mut self, snmp: &Snmp, options: &DiscoverOptions) -> anyhow::Result<()> {
        let addresses = refusals::unexplained(options, &self.responders, &self.doubts.reports);
        if addresses.is_empty() {
            return Ok(());
        }

        let waiting = "a router has refused probes, so each silent range gets one more, slowly";
        self.emit(DiscoverEvent::Waiting(waiting.to_owned())).await;
        let reports = refusals::probe(snmp, options, &addresses).await.context("probe the silent ranges")?;

        self.doubts.unconfirmed.retain(|range| !reports.contains_key(range));
        self.doubts.reports.extend(reports);
        Ok(())
    }

    async fn report_doubts(&mut self) {
        let has_ended = self.summary.has_ended;
        self.summary.unconfirmed =
            self.doubts.unconfirmed_prefixes(has_ended).iter().map(IpNet::to_string).collect();
        self.summary.complete = has_ended && self.summary.unconfirmed.is_empty();

        for remark in self.doubts.remarks(has_ended) {
            self.emit(DiscoverEvent::Remark(remark)).await;
        }
    }

    /// Starts both passes over all targets, beginning with `singles`.
    async fn start_sweep(
        &mut self,
        snmp: &Snmp,
        options: &DiscoverOptions,
        singles: &[ScanTarget],
    ) -> mpsc::Receiver<SweepEvent> {
        let live = singles.iter().flat_map(ScanTarget::hosts).collect();
        let (addresses, _) = count_addresses(&options.targets, options);
        let pass = options.sweep_pass(addresses);
        let communities =
            Some(CommunityPolicy { map: self.communities.clone(), ..options.community_policy() });
        let passes =
            SweepPasses { pass, live, thorough: options.thorough, communities, ..SweepPasses::default() };

        let ordered = OrderedTargets::of(&options.targets, options);
        let peers = Box::new(peers(options, singles, ordered.as_ref()));
        let sweep =
            Sweep { peers, credentials: options.credentials.clone(), oids: quire_device::probe_oids() };
        let Some(ordered) = ordered else { return snmp.sweep_in_passes(sweep, passes) };

        if options.ping && !ordered::may_ping() {
            self.emit(DiscoverEvent::Remark(ping_advice())).await;
        }

        let search = OrderedSearch::new(ordered, singles, &routes::lans(), options);
        self.order_totals = Some(search.watch_totals());
        snmp.sweep_in_steps(sweep, search, passes)
    }

    /// Handles the sweep's events, and the results of the tasks that they start, until none is left. False if the path
    /// has failed for so long that the search is given up.
    async fn drain(
        &mut self,
        snmp: &Snmp,
        mut sweep_events: mpsc::Receiver<SweepEvent>,
    ) -> anyhow::Result<bool> {
        let mut reads = ReadTasks::new();
        let mut seconds = tokio::time::interval(Duration::from_secs(1));
        let mut read_checks = tokio::time::interval(Duration::from_secs(1));
        let mut is_sweeping = true;
        let mut last_read_at = clock::monotonic();
        let mut has_named_slow_reads = false;

        loop {
            tokio::select! {
                event = sweep_events.recv(), if is_sweeping && reads.len() < MAX_CONCURRENT_READS => match event {
                    Some(event) => self.handle_event(snmp, event, &mut reads).await,
                    None => is_sweeping = false,
                },
                Some(joined) = reads.join_next(), if !reads.is_empty() => {
                    let outcome = joined.context("read a device")?;
                    self.handle_outcome(snmp, outcome, &mut reads).await;
                    last_read_at = clock::monotonic();
                }
                _ = read_checks.tick(), if !is_sweeping && !self.reading.is_empty() && !self.sightings.is_empty() => {
                    let waited = clock::monotonic().duration_since(last_read_at);
                    if waited >= SLOW_READS_AFTER && !std::mem::replace(&mut has_named_slow_reads, true) {
                        self.emit(DiscoverEvent::Waiting(self.describe_slow_reads())).await;
                    }
                    if waited >= GIVE_UP_READS_AFTER {
                        self.give_up.cancel();
                    }
                }
                _ = seconds.tick(), if is_sweeping => {
                    if let Some(remark) = self.doubts.follow(snmp.slowdown(), clock::monotonic()) {
                        self.emit(DiscoverEvent::Remark(remark)).await;
                    }
                    if self.doubts.has_waited_too_long(clock::monotonic()) {
                        return Ok(false);
                    }
                }
                else => return Ok(true),
            }

            if self.progress.awaits_sleepers && reads.is_empty() && self.summary.awake_seconds.is_none() {
                self.report_awake_listed().await;
            }
        }
    }

    async fn report_awake_listed(&mut self) {
        self.emit(DiscoverEvent::AwakeListed).await;
        self.summary.awake_seconds = Some(clock::monotonic().duration_since(self.started).as_secs_f64());
        self.summary.awake_responders = Some(self.responders.len() as u64);
    }

    fn describe_slow_reads(&self) -> String {
        let named = Vec::from_iter(self.reading.iter().take(3).map(|peer| peer.ip().to_string()));
        let more = if self.reading.len() > named.len() { " and others" } else { "" };
        format!("Still reading {}{more}. Ctrl-C is safe: it lists the other printers now.", named.join(", "))
    }

    async fn handle_outcome(&mut self, snmp: &Snmp, outcome: TaskOutcome, reads: &mut ReadTasks) {
        match outcome {
            TaskOutcome::Read { peer, printers, findings, refused } => {
                self.reading.remove(&peer);
                self.emit_refusals(peer, refused).await;
                self.add_web_problem(peer.ip(), findings).await;
                for printer in printers {
                    self.add_sighting(peer, printer);
                }
            }
            TaskOutcome::UsersTried { peer, login } => self.on_users_tried(snmp, peer, login, reads).await,
        }

        self.emit_progress().await;
    }

    async fn handle_event(&mut self, snmp: &Snmp, event: SweepEvent, reads: &mut ReadTasks) {
        match event {
            SweepEvent::Answered { peer, answer, .. } if self.is_broadcast_reply(peer, answer.from) => {}
            SweepEvent::NeedsCredentials { peer, from, .. } if self.is_broadcast_reply(peer, from) => {}
            SweepEvent::Answered { peer, credential, answer } => {
                self.on_responder(snmp, peer, credential, answer, reads);
                self.emit_found().await;
            }
            SweepEvent::Progress { work, unconfirmed, reports, .. } => {
                self.doubts.unconfirmed.extend(unconfirmed);
                self.doubts.reports.extend(reports);
                self.summary.addresses = work.probed;
                self.progress.set_sweep(work);
                self.emit_progress().await;
            }
            SweepEvent::NeedsCredentials { peer, .. } if self.users.is_empty() => {
                self.responders.insert(peer);
                self.emit(DiscoverEvent::Remark(format!("{}: needs credentials (SNMPv3)", peer.ip()))).await;
            }
            SweepEvent::NeedsCredentials { peer, engine_id, .. } => {
                self.responders.insert(peer);
                self.try_users(snmp, peer, engine_id, reads);
            }
            SweepEvent::Done(counts) => self.summary.addresses = counts.addresses,
        }
    }

    /// True if the probed address seems to be a subnet's broadcast address. The responder is probed at its
    /// own address.
    fn is_broadcast_reply(&self, peer: SocketAddr, from: SocketAddr) -> bool {
        ip_set::may_be_broadcast_for(peer.ip(), from.ip()) && self.target_hosts.contains(from.ip())
    }

    /// Starts a task that tries the users. Each is tried once at an engine, at whichever of its addresses comes first.
    fn try_users(&self, snmp: &Snmp, peer: SocketAddr, engine_id: Bytes, reads: &mut ReadTasks) {
        let snmp = snmp.clone();
        let lockout_guard = self.lockout_guard.clone();
        let users = self.users.clone();

        reads.spawn(async move {
            let login = lockout_guard.try_users(&snmp, UsmRound::default(), peer, &engine_id, &users).await;
            TaskOutcome::UsersTried { peer, login }
        });
    }

    async fn on_users_tried(
        &mut self,
        snmp: &Snmp,
        peer: SocketAddr,
        login: UsmLoginOutcome,
        reads: &mut ReadTasks,
    ) {
        if let Some((credential, answer)) = login.accepted {
            self.on_responder(snmp, peer, credential, answer, reads);
        }
        self.emit_refusals(peer, login.refused).await;
    }

    async fn emit_refusals(&self, peer: SocketAddr, refused: Vec<(String, UsmRejection)>) {
        for (user, reason) in refused {
            self.emit(DiscoverEvent::Remark(format!("{}: user {user}: {reason}", peer.ip()))).await;
        }
    }

    /// Starts a read if the responder may be a printer. With reads disabled, it is read only if the probe's
    /// response does not show whether it is one.
    fn on_responder(
        &mut self,
        snmp: &Snmp,
        peer: SocketAddr,
        credential: Arc<Credential>,
        answer: SnmpAnswer,
        reads: &mut ReadTasks,
    ) {
        self.responders.insert(peer);
        self.answered.insert(peer.ip());

        match quire_device::classify_probe(&answer.response.varbinds) {
            DeviceClass::NotPrinter => return,
            DeviceClass::Printer => self.communities.set_printer(peer.ip(), &credential),
            DeviceClass::Undecided => {}
        }
        if !self.read
            && let Some(reading) = quire_device::reading_from_probe(
                quire_device::protocol_of(&credential),
                &answer.response.varbinds,
            )
        {
            return self.add_sighting(peer, ScannedPrinter { index: 0, reading, is_complete: true });
        }

        // The default options read no pages.
        let web_options =
            if self.multi_port.contains(peer.ip()) { Arc::default() } else { self.web_options.clone() };
        let mut read = ResponderRead {
            snmp: snmp.clone(),
            peer,
            credential,
            others: if self.read { self.credentials.clone() } else { Vec::new() },
            lockout_guard: self.lockout_guard.clone(),
            refused: Vec::new(),
            scripts: self.scripts.clone(),
            web_options,
            visits: self.visits.clone(),
            give_up: self.give_up.clone(),
        };
        self.reading.insert(peer);
        let communities = self.communities.clone();
        reads.spawn(async move {
            let (printers, findings) = read.run(&answer.response.varbinds).await;
            if !printers.is_empty() {
                communities.set_printer(peer.ip(), &read.credential);
            }
            TaskOutcome::Read { peer, printers, findings, refused: read.refused }
        });
    }

    /// Adds the printers on this host's USB and parallel ports, under the loopback address.
    async fn find_local_printers(&mut self) {
        let at = clock::now();
        let found = local::find(&LocalSources::default(), &mut LocalPrinterMemory::default()).await;
        for local::LocalPrinter { key, reading, .. } in found {
            self.sightings.push(AddressSighting {
                ip: IpAddr::V4(Ipv4Addr::LOCALHOST),
                hops: Some(0),
                endpoint: key,
                is_local: true,
                is_partial: false,
                at,
                reading,
            });
        }
    }

    fn add_sighting(&mut self, peer: SocketAddr, printer: ScannedPrinter) {
        self.sightings.push(AddressSighting {
            ip: peer.ip(),
            hops: self.hop_result.hops_to(peer.ip()),
            endpoint: address::format_endpoint(peer, printer.index),
            is_local: false,
            is_partial: !printer.is_complete,
            at: clock::now(),
            reading: printer.reading,
        });
    }

    /// Emits the devices. Only at the end is it known which addresses belong to one device.
    async fn emit_devices(&mut self) {
        self.summary.responders = self.responders.len() as u64;
        for device in dedup::devices(std::mem::take(&mut self.sightings)) {
            self.summary.devices += 1;
            if let Some(ip) = device.silent_at() {
                let remark = format!("{ip}: stopped answering; its values are incomplete");
                self.emit(DiscoverEvent::Remark(remark)).await;
            }

            let mut json = device.json(self.read);
            let ip = json["address"].as_str().and_then(|address| address.parse().ok());
            if let Some(problem) = ip.and_then(|ip: IpAddr| self.web_problems.get(&ip)) {
                json["web_problem"] = problem.as_str().into();
            }
            self.emit(DiscoverEvent::Device(json)).await;
        }
    }

    /// Queries the addresses that gave no SNMP data by IPP and HTTP.
    async fn visit_silent(
        &mut self,
        snmp: &Snmp,
        mut peers: impl Iterator<Item = SocketAddr>,
    ) -> anyhow::Result<()> {
        let probe = Arc::new(WebProbe::at_full_rate(snmp.clone()));
        let mut reads = JoinSet::new();
        let mut visited = BTreeSet::new();
        // The progress of this step starts with the addresses that SNMP has finished.
        let mut done = self.answered.len() as u64;

        loop {
            if reads.len() < MAX_CONCURRENT_READS
                && let Some(peer) = peers.next()
            {
                // An address with several SNMP ports is visited only once.
                let ip = peer.ip();
                if !self.answered.contains(&ip) && (!self.multi_port.contains(ip) || visited.insert(ip)) {
                    let probe = probe.clone();
                    let web_options = self.web_options.clone();
                    reads.spawn(async move { (peer, probe.read(ip, &web_options).await) });
                }
                continue;
            }

            let Some(read) = reads.join_next().await else { return Ok(()) };
            let (peer, (reading, findings)) = read.context("read a device's pages")?;
            done += 1;
            self.progress.set_without_snmp(done);
            self.emit_progress().await;

            if let Some(mut reading) = reading {
                self.responders.insert(peer);
                let unread = &findings.unread_counters;
                quire_device::script::omit_unread_counters(&mut reading, unread, |_| false);
                let is_complete = !findings.is_cut_short && unread.is_empty();
                self.add_sighting(peer, ScannedPrinter { index: 0, reading, is_complete });
            }
            self.add_web_problem(peer.ip(), findings).await;
        }
    }

    /// Tells the operator, once for each address, why TLS failed there.
    async fn add_web_problem(&mut self, ip: IpAddr, findings: WebFindings) {
        if let Some(problem) = findings.tls_problem
            && self.web_problems.insert(ip, problem.clone()).is_none()
        {
            self.emit(DiscoverEvent::Remark(format!("{ip}: {problem}"))).await;
        }
    }

    /// Emits the printers since the last call.
    async fn emit_found(&mut self) {
        for sighting in &self.sightings[self.progress.printers as usize..] {
            self.emit(DiscoverEvent::Found(sighting.describe())).await;
        }
        self.progress.printers = self.sightings.len() as u64;
    }

    /// Emits the new printers, and the progress.
    async fn emit_progress(&mut self) {
        self.emit_found().await;
        self.progress.order = self.order_totals.as_ref().map(|totals| *totals.borrow());
        self.emit(DiscoverEvent::Progress(self.progress)).await;
    }

    async fn emit(&self, event: DiscoverEvent) {
        // If the caller is gone, the scan runs on to its end, which is near.
        drop(self.events.send(event).await);
    }
}

#[cfg(test)]
mod community_tests;
#[cfg(test)]
mod tests;
