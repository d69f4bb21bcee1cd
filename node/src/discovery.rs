//! `quire discover`: a single scan of some targets without a cluster, with a read of each printer found.
//!
//! The scan never writes to a device, never contacts an excluded address, and prints nothing: the caller
//! receives each [`DiscoverEvent`] through a channel. `hops` adds targets from routers' tables, `read` reads
//! a responder, and `dedup` merges the addresses of one device.

mod browser;
mod dedup;
mod hops;
mod progress;
mod read;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use ipnet::IpNet;
use quire_coordinator::discovery::routers::RouterView;
use quire_coordinator::network::ip_set::{self, IpSet};
use quire_proto::address::{self, ScanTarget};
use quire_proto::reading::Reading;
use serde::Serialize;
use serde_json::Value;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::clock;
use crate::device::local::{self, LocalSources};
use crate::device::script::ProfileRegistry;
use crate::device::web::{WebFindings, WebReadOptions};
use crate::device::{self, DeviceClass, LockoutGuard, UsmLoginOutcome, UsmRound};
use crate::routes;
use crate::snmp::{self, Credential, Snmp, SnmpAnswer, Sweep, SweepEvent, SweepPass, SweepPasses};
use crate::web_probe::{self, WebProbe};
use browser::ScanBrowser;
use dedup::AddressSighting;
pub(crate) use progress::DiscoverProgress;
use read::{ResponderRead, ScannedPrinter};

/// What to scan, and how.
pub(crate) struct DiscoverOptions {
    pub(crate) targets: Vec<ScanTarget>,
    pub(crate) port: u16,
    pub(crate) credentials: Vec<Arc<Credential>>,
    pub(crate) exclude: Vec<IpNet>,
    pub(crate) rate: u32,
    pub(crate) timeout: Duration,
    pub(crate) retries: u8,
    /// Silent and unreachable /24s get all repeats, too.
    pub(crate) thorough: bool,
    /// Ask the silent for their SNMPv3 engine, too, with no credential for it: what wants one is reported.
    pub(crate) find_engines: bool,
    pub(crate) read: bool,
    /// Ports of the devices' own pages; none asks for no pages.
    pub(crate) http: Vec<u16>,
    /// The ports were named, so every page family is tried at a device of unknown make.
    pub(crate) http_named: bool,
    /// Addresses that are silent to SNMP are asked by IPP and HTTP.
    pub(crate) without_snmp: bool,
    pub(crate) ipp: bool,
    /// How many routers away from this machine's own links to look; `None`: at the targets only.
    pub(crate) hops: Option<u32>,
    /// List the printers that hang on this machine, too.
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

    /// How long the last silent address is waited for after its second pass has begun.
    pub(crate) fn final_wait(&self) -> Duration {
        Sweep::duration_when_silent(&self.credentials, &self.snmp_options()).saturating_sub(self.timeout)
    }

    fn snmp_options(&self) -> snmp::SnmpOptions {
        snmp::SnmpOptions {
            rate: self.rate,
            timeout: self.timeout,
            retries: self.retries,
            find_engines: self.find_engines,
            ..snmp::SnmpOptions::default()
        }
    }
}

/// Addresses that are scanned on several ports. Each port has its own device, so the one web server cannot be
/// attributed to any of them.
#[derive(Default)]
struct MultiPortHosts(Vec<IpSet>);

impl MultiPortHosts {
    fn of(targets: &[ScanTarget], port: u16) -> MultiPortHosts {
        let mut ports: BTreeMap<u16, IpSet> = BTreeMap::new();
        targets
            .iter()
            .for_each(|target| ports.entry(target.port().unwrap_or(port)).or_default().insert_hosts(target));
        MultiPortHosts(if ports.len() > 1 { ports.into_values().collect() } else { Vec::new() })
    }

    fn contains(&self, ip: IpAddr) -> bool {
        self.0.iter().filter(|hosts| hosts.contains(ip)).take(2).count() > 1
    }
}

/// One item of a scan's output.
pub(crate) enum DiscoverEvent {
    /// A device as the JSON of `docs/api.md`. Devices come last, each once, in the order of their addresses.
    Device(Value),
    /// Something a human should know, once.
    Remark(String),
    /// A segment that was found, and what becomes of it.
    Segment(String),
    /// How far the search is.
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
    /// Packets that this machine did not send: it has no way there, or forbids it itself.
    #[serde(skip)]
    pub(crate) packets_unsent: u64,
    /// Packets received that are no SNMP, or no answer to what was asked.
    #[serde(skip)]
    pub(crate) packets_odd: u64,
}

/// The traffic that a scan would cause, computed without sending anything.
#[serde_with::skip_serializing_none]
#[derive(Debug, Serialize)]
pub(crate) struct DiscoverEstimate {
    /// Addresses that would be asked.
    pub(crate) addresses: u64,
    /// Packets if nobody answers and no network asks for a slower pace.
    pub(crate) packets_at_most: u64,
    /// Packets if everybody answers the first question.
    pub(crate) packets_at_least: u64,
    /// Seconds for these packets at the rate, and for waiting in vain; reading devices comes on top.
    pub(crate) seconds_at_most: f64,
    /// Seconds at the rate until every address has had its first probe, which nearly all printers answer.
    pub(crate) first_pass_seconds: f64,
    /// SNMP packets to an address that does not answer, and to one of a /24 in which none does.
    pub(crate) packets_per_silent_address: u32,
    pub(crate) packets_per_address_of_silent_network: u32,
    /// Addresses among them that are excluded.
    pub(crate) excluded: u64,
    /// TCP ports that devices which leave something open are asked on for their pages.
    pub(crate) http_ports: Vec<u16>,
    /// Whether they are asked over IPP.
    pub(crate) ipp: bool,
    /// TCP ports that are tried at every address that is silent to SNMP. The packets and seconds above include that.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) without_snmp_ports: Vec<u16>,
    /// What would be explored before, with `--hops`. The numbers above have this machine's own links; what routers name comes
    /// on top.
    pub(crate) explore: Option<hops::HopEstimate>,
}

/// Addresses to ask, each once: in order, but [`likely_hosts`] first.
fn peers(options: &DiscoverOptions) -> impl Iterator<Item = SocketAddr> + Send + use<> {
    let exclude = IpSet::of(&options.exclude);
    let port = options.port;
    // Ports apart, what earlier targets named. Ranges, so that a /8 costs no more than an address.
    let mut asked: BTreeMap<u16, IpSet> = BTreeMap::new();
    let mut targets = likely_hosts(&options.targets);
    targets.extend(options.targets.iter().filter(|target| target.count() > 1).cloned());
    targets
        .into_iter()
        .flat_map(move |target| {
            let port = target.port().unwrap_or(port);
            let before = asked.entry(port).or_default();
            let earlier = before.clone();
            before.insert_hosts(&target);
            target.hosts().filter(move |ip| !earlier.contains(*ip)).map(move |ip| SocketAddr::new(ip, port))
        })
        .filter(move |peer| !exclude.contains(peer.ip()))
}

/// The single addresses that the operator or a router's neighbour table names, and those within prefixes and ranges
/// that recently answered this host's ARP or ND.
fn likely_hosts(targets: &[ScanTarget]) -> Vec<ScanTarget> {
    let neighbours = routes::neighbours();
    let within = |target: &ScanTarget| {
        let mut hosts = IpSet::default();
        hosts.insert_hosts(target);
        let port = target.port();
        neighbours
            .iter()
            .filter(move |ip| hosts.contains(**ip))
            .map(move |ip| ScanTarget::Host(*ip, port))
            .collect::<Vec<_>>()
    };
    let (single, wide): (Vec<_>, Vec<_>) = targets.iter().partition(|target| target.count() <= 1);
    single.into_iter().cloned().chain(wide.into_iter().flat_map(within)).collect()
}

/// How many sockets would be asked, and how many are excluded; not by walking through them.
fn count(targets: &[ScanTarget], options: &DiscoverOptions) -> (u64, u64) {
    let (named, excluded) = ip_set::count_targets(targets, options.port, &options.exclude);
    (named - excluded, excluded)
}

/// What [`run`] would send.
pub(crate) fn explain(options: &DiscoverOptions) -> DiscoverEstimate {
    explain_from(options, routes::own_view)
}

/// The same on a machine with these links and routes.
fn explain_from(options: &DiscoverOptions, own: impl FnOnce() -> RouterView) -> DiscoverEstimate {
    let explore = options.hops.map(|most| hops::plan(options, most, &own()));
    let targets = explore.as_ref().map_or(&options.targets, |plan| &plan.targets);
    let (addresses, excluded) = count(targets, options);
    let engine = options.snmp_options();
    let transmissions = Sweep::packets_when_silent(&options.credentials, &engine);
    let packets_at_most = addresses.saturating_mul(u64::from(transmissions));
    // The last address is waited for after its last packet; without a rate each windowful of addresses is.
    let timeout = Sweep::duration_when_silent(&options.credentials, &engine).as_secs_f64();
    let windows = addresses.div_ceil(engine.window as u64) as f64;
    let seconds =
        |packets: u64| if options.rate > 0 { packets as f64 / f64::from(options.rate) } else { 0.0 };
    let sending = seconds(packets_at_most);
    let sparse = Sweep::packets_in_silent_network(&options.credentials, &engine, false);
    let without_snmp_ports =
        if options.without_snmp { web_probe::probed_ports(&options.web_options()) } else { Vec::new() };
    let (tcp_packets, tcp_seconds) = estimate_tcp(addresses, without_snmp_ports.len() as u64, options.rate);
    DiscoverEstimate {
        addresses,
        packets_at_most: packets_at_most.saturating_add(tcp_packets),
        packets_at_least: addresses,
        first_pass_seconds: seconds(addresses),
        packets_per_silent_address: transmissions,
        packets_per_address_of_silent_network: if options.thorough { transmissions } else { sparse },
        without_snmp_ports,
        seconds_at_most: sending.max((windows - 1.0).max(0.0) * timeout)
            + if addresses > 0 { timeout } else { 0.0 }
            + tcp_seconds,
        excluded,
        http_ports: options.http.clone(),
        ipp: options.ipp,
        explore,
    }
}

/// The packets and seconds that it takes to try so many TCP ports at addresses that drop everything.
fn estimate_tcp(addresses: u64, ports: u64, rate: u32) -> (u64, f64) {
    let packets = addresses.saturating_mul(ports * u64::from(web_probe::PACKETS_PER_ATTEMPT));
    let sending = if rate > 0 { packets as f64 / f64::from(rate) } else { 0.0 };
    let rounds = addresses.div_ceil(web_probe::MAX_CONCURRENT_PROBES as u64) as f64;
    (packets, sending + rounds * ports as f64 * web_probe::CONNECT_TIMEOUT.as_secs_f64())
}

/// Devices read concurrently. Each has one request in flight, so memory stays at a few megabytes and a slow
/// device delays no other.
const MAX_CONCURRENT_READS: usize = 1_000;

/// Devices whose web pages are read concurrently, with one connection each. The pages take a few megabytes at
/// worst.
const MAX_CONCURRENT_VISITS: usize = 64;

/// Runs the pass; findings go to `tell`. It ends early once `stop` is cancelled, with what was found until then.
///
/// # Errors
/// When no socket can be had.
pub(crate) async fn run(
    options: DiscoverOptions,
    tell: mpsc::Sender<DiscoverEvent>,
    stop: CancellationToken,
) -> anyhow::Result<DiscoverSummary> {
    let started = clock::monotonic();
    let snmp = Snmp::bind(options.snmp_options()).await.context("open the SNMP sockets")?;
    let browser = if options.http.is_empty() { None } else { ScanBrowser::create() };
    let mut pass = Scan::new(&options, browser.as_ref(), tell);
    let ended = tokio::select! {
        biased;
        () = stop.cancelled() => Ok(()),
        ended = pass.execute(&snmp, options) => ended,
    };
    if let Some(browser) = browser {
        browser.close().await;
    }
    pass.emit_devices().await;
    ended?;
    let stats = snmp.stats();
    Ok(DiscoverSummary {
        packets_sent: stats.packets_sent.saturating_sub(stats.send_errors),
        packets_received: stats.packets_received,
        bytes_sent: stats.bytes_sent.saturating_sub(stats.bytes_unsent),
        bytes_received: stats.bytes_received,
        seconds: clock::monotonic().duration_since(started).as_secs_f64(),
        packets_unsent: stats.send_errors,
        packets_odd: stats.malformed + stats.mismatched,
        ..pass.summary
    })
}

/// State of a running scan.
struct Scan {
    events: mpsc::Sender<DiscoverEvent>,
    summary: DiscoverSummary,
    progress: DiscoverProgress,
    read: bool,
    asking: Arc<WebReadOptions>,
    multi_port: MultiPortHosts,
    visits: Arc<Semaphore>,
    /// Who answered, whatever it was.
    responders: BTreeSet<SocketAddr>,
    /// Who told something by SNMP, printer or not.
    answered: BTreeSet<IpAddr>,
    sightings: Vec<AddressSighting>,
    /// Why TLS failed, by address.
    web_problems: BTreeMap<IpAddr, String>,
    /// All that is asked.
    asked: IpSet,
    found: hops::HopResult,
    scripts: ProfileRegistry,
    /// Of SNMPv3.
    users: Vec<Arc<Credential>>,
    engines: LockoutGuard,
}

type ReadTasks = JoinSet<TaskOutcome>;

/// The result of a task for an address that responded.
enum TaskOutcome {
    Read(SocketAddr, Vec<ScannedPrinter>, WebFindings),
    Admitted(SocketAddr, UsmLoginOutcome),
}

impl Scan {
    fn new(
        options: &DiscoverOptions,
        browser: Option<&ScanBrowser>,
        tell: mpsc::Sender<DiscoverEvent>,
    ) -> Scan {
        let users = options.credentials.iter().filter(|credential| credential.user().is_some());
        Scan {
            events: tell,
            summary: DiscoverSummary::default(),
            progress: DiscoverProgress::default(),
            read: options.read,
            asking: Arc::new(WebReadOptions {
                browser: browser.map(ScanBrowser::handle),
                ..options.web_options()
            }),
            multi_port: MultiPortHosts::default(),
            visits: Arc::new(Semaphore::new(MAX_CONCURRENT_VISITS)),
            responders: BTreeSet::new(),
            answered: BTreeSet::new(),
            sightings: Vec::new(),
            web_problems: BTreeMap::new(),
            asked: IpSet::default(),
            found: hops::HopResult::default(),
            scripts: ProfileRegistry::built_in(),
            users: users.cloned().collect(),
            engines: LockoutGuard::default(),
        }
    }

    /// Queries routers, sweeps the addresses, then tries the web pages of those that ignore SNMP.
    async fn execute(&mut self, snmp: &Snmp, mut options: DiscoverOptions) -> anyhow::Result<()> {
        if let Some(most) = options.hops {
            self.found = hops::explore(snmp, &self.engines, &options, most, &self.events).await?;
            options.targets = self.found.targets(std::mem::take(&mut options.targets));
            // A router that answered is no printer, and one that refused a user must not be asked by it again.
            options.exclude.extend(self.found.routers.iter().copied().map(IpNet::from));
        }
        self.progress = DiscoverProgress::new(count(&options.targets, &options).0);
        self.emit_progress().await;
        self.multi_port = MultiPortHosts::of(&options.targets, options.port);
        options.targets.iter().for_each(|target| self.asked.insert_hosts(target));
        let (credentials, oids) = (options.credentials.clone(), device::probe_oids());
        let live = likely_hosts(&options.targets).iter().flat_map(ScanTarget::hosts).collect();
        let passes =
            SweepPasses { pass: SweepPass::Both, live, thorough: options.thorough, alternate: false };
        let mut events =
            snmp.sweep_in_passes(Sweep { peers: Box::new(peers(&options)), credentials, oids }, passes);
        if options.local {
            self.find_local_printers().await;
        }
        let mut reads = JoinSet::new();
        let mut sweeping = true;
        loop {
            tokio::select! {
                event = events.recv(), if sweeping && reads.len() < MAX_CONCURRENT_READS => match event {
                    Some(event) => self.handle(snmp, event, &mut reads).await,
                    None => sweeping = false,
                },
                Some(done) = reads.join_next(), if !reads.is_empty() => {
                    match done.context("read a device")? {
                        TaskOutcome::Read(peer, printers, findings) => {
                            self.add_web_problem(peer.ip(), findings).await;
                            for ScannedPrinter { index, reading, is_complete } in printers {
                                self.add_sighting((peer, index), reading, !is_complete);
                            }
                        }
                        TaskOutcome::Admitted(peer, came) => self.on_users_tried(snmp, peer, came, &mut reads).await,
                    }
                    self.emit_progress().await;
                }
                else => break,
            }
        }
        if options.without_snmp {
            self.visit_silent(snmp, peers(&options)).await?;
        }
        Ok(())
    }

    async fn handle(&mut self, snmp: &Snmp, event: SweepEvent, reads: &mut ReadTasks) {
        match event {
            SweepEvent::Answered { peer, answer, .. } if self.is_broadcast_reply(peer, answer.from) => {}
            SweepEvent::NeedsCredentials { peer, from, .. } if self.is_broadcast_reply(peer, from) => {}
            SweepEvent::Answered { peer, credential, answer } => {
                self.on_responder(snmp, peer, credential, answer, reads);
            }
            SweepEvent::Progress { work, .. } => {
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
        ip_set::may_be_broadcast_for(peer.ip(), from.ip()) && self.asked.contains(from.ip())
    }

    /// Each user once at an engine, whichever of its addresses comes first.
    fn try_users(&self, snmp: &Snmp, peer: SocketAddr, engine_id: Bytes, reads: &mut ReadTasks) {
        let (snmp, engines, users) = (snmp.clone(), self.engines.clone(), self.users.clone());
        reads.spawn(async move {
            TaskOutcome::Admitted(
                peer,
                engines.try_users(&snmp, UsmRound::default(), peer, &engine_id, &users).await,
            )
        });
    }

    async fn on_users_tried(
        &mut self,
        snmp: &Snmp,
        peer: SocketAddr,
        admission: UsmLoginOutcome,
        reads: &mut ReadTasks,
    ) {
        if let Some((credential, answer)) = admission.accepted {
            self.on_responder(snmp, peer, credential, answer, reads);
        }
        for (user, reason) in admission.refused {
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
        if device::classify_probe(&answer.response.varbinds) == DeviceClass::NotPrinter {
            return;
        }
        if !self.read
            && let Some(reading) =
                device::reading_from_probe(device::protocol_of(&credential), &answer.response.varbinds)
        {
            return self.add_sighting((peer, 0), reading, false);
        }
        let (snmp, visits) = (snmp.clone(), self.visits.clone());
        let asking = match self.multi_port.contains(peer.ip()) {
            true => Arc::default(),
            false => self.asking.clone(),
        };
        let read = ResponderRead { snmp, peer, credential, scripts: self.scripts.clone(), asking, visits };
        reads.spawn(async move {
            let (printers, findings) = read.run(&answer.response.varbinds).await;
            TaskOutcome::Read(peer, printers, findings)
        });
    }

    /// Adds the printers on this host's USB and parallel ports, under the loopback address.
    async fn find_local_printers(&mut self) {
        let (ip, at) = (IpAddr::V4(Ipv4Addr::LOCALHOST), clock::now());
        for found in local::find(&LocalSources::default()).await {
            let local::LocalPrinter { key, reading } = found;
            self.sightings.push(AddressSighting {
                ip,
                hops: Some(0),
                endpoint: key,
                is_local: true,
                is_partial: false,
                at,
                reading,
            });
        }
    }

    fn add_sighting(&mut self, (peer, index): (SocketAddr, u32), reading: Reading, is_half: bool) {
        let (ip, hops) = (peer.ip(), self.found.hops_to(peer.ip()));
        let (place, at) = (address::format_endpoint(peer, index), clock::now());
        self.sightings.push(AddressSighting {
            ip,
            hops,
            endpoint: place,
            is_local: false,
            is_partial: is_half,
            at,
            reading,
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

    /// Asks the addresses that gave no SNMP data by IPP and HTTP.
    async fn visit_silent(
        &mut self,
        snmp: &Snmp,
        mut peers: impl Iterator<Item = SocketAddr>,
    ) -> anyhow::Result<()> {
        let probe = Arc::new(WebProbe::at_full_rate(snmp.clone()));
        let (mut reads, mut visited) = (JoinSet::new(), BTreeSet::new());
        // Counted anew from the addresses that are done.
        let mut done = self.answered.len() as u64;
        loop {
            if reads.len() < MAX_CONCURRENT_READS
                && let Some(peer) = peers.next()
            {
                let ip = peer.ip();
                if !self.answered.contains(&ip) && (!self.multi_port.contains(ip) || visited.insert(ip)) {
                    let (probe, asking) = (probe.clone(), self.asking.clone());
                    reads.spawn(async move { (peer, probe.read(ip, &asking).await) });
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
                device::script::omit_unread_counters(&mut reading, unread, |_| false);
                self.add_sighting((peer, 0), reading, findings.is_cut_short || !unread.is_empty());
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

    async fn emit_progress(&mut self) {
        self.progress.printers = self.sightings.len() as u64;
        self.emit(DiscoverEvent::Progress(self.progress)).await;
    }

    async fn emit(&self, finding: DiscoverEvent) {
        // The caller has gone: the pass goes on to its end, which is near.
        drop(self.events.send(finding).await);
    }
}

#[cfg(test)]
mod tests;
