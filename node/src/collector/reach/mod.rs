//! The task that measures and reports which segments this node reaches, and over how many routers.
//!
//! - A segment on one of the node's own links is 0 hops away.
//! - A segment without a route, or with a route only over a link without a carrier, is unreachable, whatever
//!   its distance was. The report says whether a route leads to a part of it.
//! - A segment that contains own links has no single distance, so the node reports those links instead.
//! - All other segments are measured once an hour, one after another. If no router gave the distance, a few
//!   datagrams measure it (IPv4 only). If they yield nothing, the answers of two known devices do. All nodes
//!   use the same two, because each would otherwise seem nearest to the devices that it reads. Without an
//!   answer, the distance stays as it was.
//!
//! Nothing is ever sent to an excluded address, and no segment is measured while the search is paused.
//! The report also says where known devices do not answer this
//! node (as `printers` finds), and gives round-trip time and loss (`path_stats`).

mod identity;
mod path_stats;
pub(super) mod printers;
mod route_cache;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use ipnet::{IpNet, Ipv4Net};
use quire_cluster::clock;
use quire_coordinator::discovery::routers::SegmentVerdict;
use quire_coordinator::discovery::segments::{self, NodeZones, SegmentState};
use quire_coordinator::network::ip_set::IpSet;
use quire_coordinator::network::topology::{self, ReachMap};
use quire_coordinator::planner;
use quire_coordinator::raft::deadlines::COMMIT_TIMEOUT;
use quire_coordinator::schedule::pacing;
use quire_coordinator::settings::{DiscoverySettings, Segment, Settings};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableReadExt as _};
use quire_proto::id::ANY_ZONE;
use quire_proto::store::command::Kind;
use quire_proto::store::{Reach, ReachRow, ReportReach};
use quire_snmp::{Credential, Snmp, Sweep};
use tokio_util::sync::CancellationToken;

use self::path_stats::{NetworkPathStats, ReportedPaths};
use self::route_cache::RouteCache;
use super::host::Host;
use super::shared::credentials;
use super::tasks::TaskSet;
use crate::routes::{self, distance};

/// How often links and routes are polled. They change rarely, and asking the kernel is cheap.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// How long a measured distance is valid, and the time between two probes of one device: an hour.
const PROBE_INTERVAL: Duration = Duration::from_secs(3_600);

/// How often the units are read for the segments in which no printer answers.
const SILENCE_INTERVAL: Duration = Duration::from_secs(60);

/// The shortest time spent on one segment. Without answers it takes about
/// ten seconds. So 1,000 segments take between 20 minutes and three hours.
const MIN_MEASUREMENT_TIME: Duration = Duration::from_secs(1);

/// The rows that one segment's report makes this node and the planner read.
const ROWS_PER_SEGMENT: u64 = 12;

/// Addresses of one segment that are measured.
const ADDRESSES_PER_SEGMENT: usize = 2;

/// By segment: the measured hop count, if there was a result, and the time of the measurement.
type Distances = BTreeMap<IpNet, (Option<u32>, Instant)>;

/// The devices that were probed within the hour, and when.
type RecentProbes = BTreeMap<SocketAddr, Instant>;

/// The task that reports changes in this node's paths to segments.
pub(crate) struct ReachMonitor {
    host: Host,
    routes: RouteCache<routes::HostRouting>,
    distances: Distances,
    targets: Arc<TargetSegments>,
    /// The segments that were due for a measurement at the last report.
    due: VecDeque<IpNet>,
    /// Until then, measurements are collected for one report. `None` if the next report must not wait.
    next_report_at: Option<Instant>,
    /// At most one: the segment being measured.
    measuring: TaskSet<Option<(IpNet, Option<u32>)>>,
    /// Cancels the measurement when the node stops, or when the settings change and so may exclude its segment.
    stop_measuring: CancellationToken,
    snmp: Snmp,
    credentials: credentials::CredentialCache,
    /// Segments whose known devices do not answer this node. `None` until they are first read.
    silent: Option<BTreeSet<String>>,
    next_silence_at: Instant,
    recent_probes: RecentProbes,
    /// When round-trip times and losses were last reported.
    stats_reported_at: Option<Instant>,
}

impl ReachMonitor {
    pub(crate) fn new(host: Host, snmp: Snmp) -> Self {
        ReachMonitor {
            host,
            routes: RouteCache::new(),
            distances: Distances::new(),
            targets: Arc::default(),
            due: VecDeque::new(),
            next_report_at: None,
            measuring: TaskSet::new(),
            stop_measuring: CancellationToken::new(),
            snmp: snmp.for_checks(),
            credentials: credentials::CredentialCache::default(),
            silent: None,
            next_silence_at: clock::monotonic(),
            recent_probes: RecentProbes::new(),
            stats_reported_at: None,
        }
    }

    /// Runs until `stop` is cancelled.
    pub(crate) async fn run(mut self, stop: CancellationToken) -> anyhow::Result<()> {
        let mut status = self.host.status_changes();
        let mut settings_index = 0;
        let mut explored_index = 0;
        let mut next_poll_at = clock::monotonic();

        loop {
            let is_due = tokio::select! {
                biased;
                () = stop.cancelled() => {
                    // Otherwise the process would wait for the measuring thread at its exit.
                    self.stop_measuring.cancel();
                    return Ok(());
                }
                () = clock::sleep_until(next_poll_at) => {
                    next_poll_at = clock::monotonic() + POLL_INTERVAL;
                    self.poll_routes();
                    true
                }
                Some(measured) = self.measuring.join_next(), if !self.measuring.is_empty() => {
                    if let Some((segment, hops)) = measured.context("measure a distance")? {
                        self.distances.insert(segment, (hops, clock::monotonic()));
                    }
                    true
                }
                changed = status.next() => {
                    changed.context("follow the cluster")?;
                    false
                }
            };

            let meta = rows::meta(&self.host.view())?;
            let has_new_settings =
                std::mem::replace(&mut settings_index, meta.settings_index) != settings_index;
            let has_new_segments =
                std::mem::replace(&mut explored_index, meta.explored_index) != explored_index;
            if has_new_settings || has_new_segments {
                self.next_report_at = None;
            }
            if has_new_settings {
                std::mem::take(&mut self.stop_measuring).cancel();
                self.recent_probes.clear();
                self.poll_routes();
            }

            if settings_index > 0 && (is_due || has_new_settings) {
                self.poll_silence()?;
                if self.next_report_at.is_none_or(|at| at <= clock::monotonic()) {
                    self.report().await?;
                }
                self.measure_next()?;
            }
        }
    }

    /// Makes a report due if this host's links or routes have changed.
    fn poll_routes(&mut self) {
        let is_routed = self.host.route_lookup();
        if self.routes.poll(self.host.routing(), is_routed) {
            self.next_report_at = None;
        }
    }

    /// Makes a report due if the segments have changed in which no printer answers this node.
    fn poll_silence(&mut self) -> anyhow::Result<()> {
        let now = clock::monotonic();
        if now < self.next_silence_at {
            return Ok(());
        }
        self.next_silence_at = now + SILENCE_INTERVAL;

        let silent = Some(planner::silent_segments(&self.host.view(), self.host.me().id)?);
        if silent != self.silent {
            self.silent = silent;
            self.next_report_at = None;
        }
        Ok(())
    }

    /// Starts to measure the next segment that is due, unless a measurement is running.
    fn measure_next(&mut self) -> anyhow::Result<()> {
        if !self.measuring.is_empty() || self.due.is_empty() {
            return Ok(());
        }
        let Ok(Some(settings)) = self.host.settings() else { return Ok(()) };
        if settings.discovery.paused {
            return Ok(());
        }

        let links = self.host.links();
        let is_routed = self.host.route_lookup();
        let targets = Arc::clone(&self.targets);

        let now = clock::monotonic();
        let queued = std::iter::from_fn(|| self.due.pop_front());
        let mut due = queued.filter(|segment| is_measurement_due(segment, &self.distances, now));

        // A closed network is due again with the next report.
        let rules = &settings.discovery.rules;
        let is_open = |segment: IpNet| rules.at(&self.host.me().zone, segment).is_open(clock::now());
        let next = due.find(|segment| {
            is_open(*segment)
                && may_be_measured(&links, *segment)
                && self.routes.has_route(*segment, &is_routed)
        });
        let Some(segment) = next else { return Ok(()) };

        let measurement = self.prepare_measurement(segment, &targets, &settings, now)?;
        let stop = self.stop_measuring.clone();
        self.measuring.spawn(async move {
            let measuring = measurement.run();
            let paced = async { tokio::join!(measuring, clock::sleep(MIN_MEASUREMENT_TIME)) };
            stop.run_until_cancelled(paced).await.map(|(hops, ())| (segment, hops))
        });
        Ok(())
    }

    fn prepare_measurement(
        &mut self,
        segment: IpNet,
        targets: &TargetSegments,
        settings: &Arc<Settings>,
        now: Instant,
    ) -> anyhow::Result<DistanceMeasurement> {
        let numbers = self.first_devices(segment, &settings.discovery)?;
        let devices = Vec::from_iter(numbers.iter().map(|(peer, _)| *peer));

        let has_router_hops = targets.router_hops.get(&segment).is_some_and(Option::is_some);
        let zone = &self.host.me().zone;
        let closed = Vec::from_iter(settings.discovery.rules.closed_inside(zone, segment, clock::now()));
        let exclude = [settings.discovery.exclude.as_slice(), &targets.refused, &closed].concat();
        let datagram_targets = match segment {
            IpNet::V4(net) if !has_router_hops => datagram_targets(net, &devices, &exclude),
            IpNet::V4(_) | IpNet::V6(_) => Vec::new(),
        };

        let devices = if targets.proposed.contains(&segment) { Vec::new() } else { devices };
        let is_allowed = |peer: &SocketAddr| {
            settings.discovery.may_search(zone, peer.ip(), clock::now())
                && settings.read_hours_at(zone, peer.ip()).contains(clock::now())
        };
        let allowed = Vec::from_iter(devices.iter().copied().filter(is_allowed));
        let to_probe = take_unprobed(&mut self.recent_probes, &allowed, now);

        let credentials = self.credentials.get(&*self.host, settings)?;
        let to_probe = numbers
            .into_iter()
            .filter(|(peer, _)| to_probe.contains(peer))
            .filter_map(|(peer, number)| Some((peer, credentials.for_host(peer).numbered(number)?)))
            .collect();

        let by_datagrams =
            self.host.measure_hops(datagram_targets, self.snmp.clone(), self.stop_measuring.clone());
        Ok(DistanceMeasurement { by_datagrams, devices, to_probe, snmp: self.snmp.clone() })
    }

    /// The first [`ADDRESSES_PER_SEGMENT`] known devices of a segment, with the numbers of their credentials.
    fn first_devices(
        &self,
        segment: IpNet,
        discovery: &DiscoverySettings,
    ) -> anyhow::Result<Vec<(SocketAddr, u32)>> {
        let zone = &self.host.me().zone;

        let mut devices = Vec::new();
        planner::known_devices(&self.host.view(), zone, segment, discovery, |peer, device| {
            if devices.len() < ADDRESSES_PER_SEGMENT {
                devices.push((peer, device.credential));
            }
            devices.len() < ADDRESSES_PER_SEGMENT
        })?;
        Ok(devices)
    }

    /// Reads the segments, and schedules their measurements and the next report.
    fn reload_targets(&mut self, settings: &Settings) -> anyhow::Result<Arc<TargetSegments>> {
        self.targets = Arc::new(TargetSegments::load(&self.host, settings)?);
        self.routes.retain(|segment| self.targets.router_hops.contains_key(segment));
        self.distances.retain(|segment, _| self.targets.router_hops.contains_key(segment));

        let now = clock::monotonic();
        let segments: Vec<IpNet> = self.targets.router_hops.keys().copied().collect();
        self.due = due_segments(&segments, &self.distances, now).into();
        self.next_report_at = Some(now + pacing::scan_interval(ROWS_PER_SEGMENT * segments.len() as u64));
        Ok(Arc::clone(&self.targets))
    }

    /// Marks the unreachable segments into which a working route leads, as on a host without a default route.
    fn mark_partial_routes(&self, paths: &mut [Reach]) {
        if paths.iter().all(|path| path.reachable) {
            return;
        }

        let routing = self.host.routing();
        let is_routed = self.host.route_lookup();
        for path in paths.iter_mut().filter(|path| !path.reachable) {
            let Ok(segment) = path.segment.parse() else { continue };
            path.partly_routed = routing.routes_into(segment).any(&is_routed);
        }
    }

    /// Commits this node's paths where they differ from the tables.
    async fn report(&mut self) -> anyhow::Result<()> {
        // With settings that this version cannot read, the paths stay as last reported.
        let Ok(Some(settings)) = self.host.settings() else { return Ok(()) };
        let me = self.host.me().id.0;
        let own_rows: Vec<ReachRow> = self.host.view().all(Table::Reach, &rows::number_key(me))?;
        let reported: ReportedPaths = own_rows
            .into_iter()
            .filter_map(|row| row.reach)
            .map(|path| (path.segment.clone(), path))
            .collect();

        let targets = self.reload_targets(&settings)?;
        let is_routed = self.host.route_lookup();

        let has_route = |segment| self.routes.has_route(segment, &is_routed);
        let mut paths = current_paths(
            &targets,
            &self.host.links(),
            &self.host.lans(),
            &self.distances,
            &reported,
            has_route,
        );
        self.mark_partial_routes(&mut paths);

        let add_silence = |path: Reach| {
            let before = reported.get(&path.segment);
            with_silence(path, before, self.silent.as_ref())
        };
        let paths = paths.into_iter().map(add_silence).collect();

        let now = clock::monotonic();
        let are_stats_due =
            self.stats_reported_at.is_none_or(|at| now.duration_since(at) >= path_stats::REPORT_INTERVAL);
        let stats = async { NetworkPathStats::new(self.snmp.path_stats().await) };
        let reaches = path_stats::changed_paths(paths, &reported, are_stats_due, stats).await;
        if reaches.is_empty() {
            return Ok(());
        }

        let command = Kind::ReportReach(ReportReach { node: me, reaches });
        match self.host.propose(command, COMMIT_TIMEOUT).await {
            Ok(_) => self.stats_reported_at = Some(now),
            Err(error) => {
                tracing::debug!(%error, "routes not reported yet");
                self.next_report_at = None;
            }
        }
        Ok(())
    }
}

/// Where to send the datagrams: to known devices, or else to addresses in the middle of the segment, where routers
/// rarely are.
fn datagram_targets(net: Ipv4Net, devices: &[SocketAddr], exclude: &[IpNet]) -> Vec<Ipv4Addr> {
    let known = devices.iter().filter_map(|peer| match peer.ip() {
        IpAddr::V4(ip) => Some(ip),
        IpAddr::V6(_) => None,
    });
    let known: Vec<Ipv4Addr> = known.collect();
    if known.is_empty() { distance::candidates(net, exclude) } else { known }
}

/// Returns the devices that were not probed within the hour, and records them as probed. A device may serve
/// several segments.
fn take_unprobed(recent: &mut RecentProbes, devices: &[SocketAddr], now: Instant) -> Vec<SocketAddr> {
    recent.retain(|_, at| now.duration_since(*at) < PROBE_INTERVAL);

    let unprobed: Vec<SocketAddr> = devices.iter().copied().filter(|at| !recent.contains_key(at)).collect();
    recent.extend(unprobed.iter().map(|device| (*device, now)));
    unprobed
}

/// The measurement of one segment's hop count.
struct DistanceMeasurement {
    by_datagrams: BoxFuture<'static, io::Result<Option<distance::MeasuredHops>>>,
    /// The devices whose SNMP answers give the hop count if the datagrams do not.
    devices: Vec<SocketAddr>,
    /// Those of `devices` that are probed now, even if the datagrams succeed. Where this node reads no device, only
    /// their answers give the path's round-trip time and loss.
    to_probe: Vec<(SocketAddr, Arc<Credential>)>,
    snmp: Snmp,
}

impl DistanceMeasurement {
    /// Returns the number of routers between this node and the segment.
    async fn run(self) -> Option<u32> {
        let DistanceMeasurement { by_datagrams, devices, to_probe, snmp } = self;

        let (measured, ()) = tokio::join!(by_datagrams, sample_path(&snmp, to_probe));
        let measured = measured.inspect_err(|error| tracing::debug!(%error, "distance not measured"));

        let by_answers = match devices.is_empty() {
            true => None,
            false => NetworkPathStats::new(snmp.path_stats().await).hops_to(&devices),
        };
        measured.ok().flatten().map(|hops| hops.corrected_by(by_answers)).or(by_answers)
    }
}

/// Probes each device with its own credential, so that the engine has statistics of the path to them.
async fn sample_path(snmp: &Snmp, devices: Vec<(SocketAddr, Arc<Credential>)>) {
    let probes = devices.into_iter().map(|(peer, credential)| async move {
        let peers = Box::new(std::iter::once(peer));
        let mut events =
            snmp.sweep(Sweep { peers, credentials: vec![credential], oids: quire_device::probe_oids() });
        while events.recv().await.is_some() {}
    });
    futures::future::join_all(probes).await;
}

/// The segments whose paths this node must know.
#[derive(Default)]
struct TargetSegments {
    /// Each segment, with its hop count if routers gave one.
    router_hops: BTreeMap<IpNet, Option<u32>>,
    /// Found segments that may be too far away to be searched. Only datagrams measure them; no device is probed.
    proposed: BTreeSet<IpNet>,
    /// Segments that the operator refused in this zone. Nothing is sent there, even if another segment covers them.
    refused: Vec<IpNet>,
}

impl TargetSegments {
    /// The settings' segments, and those that nodes of this zone found. A found segment has its distance from the
    /// routers' tables, or else is measured like the others.
    fn load(host: &Host, settings: &Settings) -> anyhow::Result<TargetSegments> {
        let me = host.me();
        // Zones can reuse addresses, so this node's probes of another zone's segment would reach an unconfigured network.
        let is_own_zone = |segment: &&Segment| segment.zone == ANY_ZONE || segment.zone == me.zone;
        let configured = settings.discovery.segments.iter().filter(is_own_zone);
        let mut router_hops: BTreeMap<IpNet, Option<u32>> =
            configured.map(|segment| (segment.prefix, None)).collect();
        let configured_ipv6: Vec<IpNet> =
            router_hops.keys().filter(|prefix| prefix.addr().is_ipv6()).copied().collect();

        let mut rows = rows::segments(&host.view())?;
        rows.retain(|row| row.zone == me.zone);

        let mut proposed = BTreeSet::new();
        let mut refused = Vec::new();
        for (row, evaluated) in
            segments::evaluate(&rows, &settings.discovery, &ReachMap::new(), &NodeZones::new())
        {
            let own_path =
                row.ways.iter().filter(|path| path.node == me.id.0).find_map(|path| path.found.as_ref());
            let hops = own_path.filter(|found| !found.at_least).map(|found| found.hops);

            // Datagrams cannot measure IPv6, so a segment inside a found one gets that one's distance.
            for inside in configured_ipv6.iter().filter(|prefix| evaluated.prefix.contains(*prefix)) {
                router_hops.entry(*inside).and_modify(|known| *known = known.or(hops));
            }

            let is_target = match evaluated.state {
                SegmentState::Accepted | SegmentState::Automatic => true,
                SegmentState::Proposed => evaluated.verdict == SegmentVerdict::DistanceUnknown,
                SegmentState::Refused => {
                    refused.push(evaluated.prefix);
                    false
                }
            };
            if is_target && !router_hops.contains_key(&evaluated.prefix) {
                router_hops.insert(evaluated.prefix, hops);
                if evaluated.state == SegmentState::Proposed {
                    proposed.insert(evaluated.prefix);
                }
            }
        }
        Ok(TargetSegments { router_hops, proposed, refused })
    }
}

/// This node's paths, from its `links`, those of them that are `lans`, and the kernel's routes. A segment
/// that nothing measures now keeps its `reported` distance, even from an earlier process.
fn current_paths(
    targets: &TargetSegments,
    links: &[IpNet],
    lans: &[IpNet],
    distances: &Distances,
    reported: &ReportedPaths,
    mut has_route: impl FnMut(IpNet) -> bool,
) -> Vec<Reach> {
    let measured_at_ms = clock::now().0;
    let path_to = |(segment, router_hops): (&IpNet, &Option<u32>)| {
        let name = segment.to_string();
        let links_inside = topology::links_inside(lans, *segment);
        let link_hops = topology::hops_from_links(links, *segment);
        if link_hops.is_none() && !links_inside.is_empty() {
            let reachable = has_route(first_off_link_part(&links_inside, *segment));
            let links = links_inside.iter().map(IpNet::to_string).collect();
            return Reach { segment: name, reachable, links, measured_at_ms, ..Reach::default() };
        }

        let reachable = has_route(*segment);
        let measured_hops = || distances.get(segment).and_then(|(hops, _)| *hops);
        // A reported 0 is outdated here: only own links are 0 hops away, and `link_hops` has those.
        let reported_hops = || reported.get(&name).and_then(|before| before.hops).filter(|hops| *hops > 0);
        let hops = link_hops.or(*router_hops).or_else(measured_hops).or_else(reported_hops);
        Reach { segment: name, hops, reachable, measured_at_ms, ..Reach::default() }
    };

    targets.router_hops.iter().map(path_to).collect()
}

/// The first part of a segment that is on none of the links inside it, or the whole segment if there is no such part.
fn first_off_link_part(inside: &[IpNet], segment: IpNet) -> IpNet {
    let mut rest = Vec::new();
    IpSet::of(inside).subtract_from(segment, &mut rest);
    rest.first().copied().unwrap_or(segment)
}

/// Sets whether the segment's devices are silent, and since when. Both survive other changes of the path, and a
/// restart: `silent_segments` is `None` while they are unknown.
fn with_silence(path: Reach, before: Option<&Reach>, silent_segments: Option<&BTreeSet<String>>) -> Reach {
    let was_silent = before.is_some_and(|before| before.silent);
    let silent = silent_segments.map_or(was_silent, |segments| segments.contains(&path.segment));

    let turned_ms = match before {
        Some(before) if silent == was_silent => before.turned_ms,
        _ => path.measured_at_ms,
    };
    Reach { silent, turned_ms, ..path }
}

/// The segments that are due for a measurement: first those never measured, then the least recently measured.
fn due_segments(segments: &[IpNet], distances: &Distances, now: Instant) -> Vec<IpNet> {
    let measured_at = |segment: &IpNet| distances.get(segment).map(|(_, at)| *at);
    let is_due = |segment: &IpNet| is_measurement_due(segment, distances, now);

    let mut due: Vec<IpNet> = segments.iter().copied().filter(is_due).collect();
    due.sort_by_key(measured_at);
    due
}

fn is_measurement_due(segment: &IpNet, distances: &Distances, now: Instant) -> bool {
    distances.get(segment).is_none_or(|(_, at)| now.duration_since(*at) >= PROBE_INTERVAL)
}

/// False for a segment on an own link, which is 0 hops away, and for one that contains an own link and so has no
/// single distance.
fn may_be_measured(links: &[IpNet], segment: IpNet) -> bool {
    let overlaps = |link: &IpNet| link.contains(&segment) || segment.contains(link);
    !segment.addr().is_loopback() && !links.iter().any(overlaps)
}

#[cfg(test)]
mod tests;
