//! Hop discovery for `quire discover --hops`: reads routers' tables before the scan and turns the segments in
//! them into targets.
//!
//! `quire_coordinator::discovery::routers` decides which routers may be queried and which segments may be
//! swept; this module carries that out and reports it. Routers are queried with the scan's port and
//! credentials, within its rate limit.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use anyhow::Context as _;
use ipnet::IpNet;
use quire_coordinator::discovery::routers::{
    self, Exploration, ExplorationLimits, MAX_ROUTERS, NetworkMap, RouterView, SegmentEvidence,
    SegmentVerdict,
};
use quire_device::{LockoutGuard, MAX_ROUTER_REQUESTS, RouterOutcome, UsmPermission, UsmRound};
use quire_proto::address::ScanTarget;
use quire_snmp::Snmp;
use serde::Serialize;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::{DiscoverEvent, DiscoverOptions};
use crate::routes::{self, distance};

/// Routers queried concurrently; each has one request in flight.
const MAX_CONCURRENT_ROUTERS: usize = 16;

/// What hop discovery would start with, and its limits.
#[derive(Debug, Serialize)]
pub(crate) struct HopEstimate {
    /// Routers between this machine and the furthest segment.
    pub(crate) hops: u32,
    /// This host's own links.
    pub(crate) links: Vec<IpNet>,
    /// For those links that are not searched: the reason.
    pub(crate) links_left_out: BTreeMap<IpNet, String>,
    /// Gateways that would be queried first.
    pub(crate) routers: Vec<IpAddr>,
    pub(crate) routers_at_most: usize,
    pub(crate) requests_per_router_at_most: usize,
    /// What is searched if no router names anything: the named targets, and own links.
    #[serde(skip)]
    pub(crate) targets: Vec<ScanTarget>,
}

impl fmt::Display for HopEstimate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let join = |parts: Vec<String>| {
            if parts.is_empty() { "none".to_owned() } else { parts.join(", ") }
        };
        let link = |link: &IpNet| match self.links_left_out.get(link) {
            None => link.to_string(),
            Some(why) => format!("{link} ({why})"),
        };
        let links = join(self.links.iter().map(link).collect());
        let routers = join(self.routers.iter().map(IpAddr::to_string).collect());

        write!(
            f,
            "explored first, up to {} hops away: own links {links}; routers asked first: {routers}; \
             at most {} routers and {} requests to each",
            self.hops, self.routers_at_most, self.requests_per_router_at_most
        )
    }
}

/// What [`explore`] would do; sends nothing.
pub(crate) fn plan(options: &DiscoverOptions, hops: u32, own: &RouterView) -> HopEstimate {
    let exploration = Exploration::new(limits(options, hops), own);
    let routers = exploration.waiting().collect();
    let found = HopResult { map: exploration.finish(), routers: BTreeSet::new() };
    let left_out = found.map.segments.iter().filter(|segment| segment.verdict != SegmentVerdict::Accepted);

    HopEstimate {
        hops,
        routers,
        links: own.attached.iter().copied().filter(|link| !is_link_local(link)).collect(),
        links_left_out: left_out
            .filter(|segment| segment.chain.is_empty())
            .map(|segment| (segment.prefix, segment.verdict.to_string()))
            .collect(),
        routers_at_most: if hops == 0 { 0 } else { MAX_ROUTERS },
        requests_per_router_at_most: MAX_ROUTER_REQUESTS,
        targets: found.targets(options.targets.clone()),
    }
}

fn is_link_local(net: &IpNet) -> bool {
    match net {
        IpNet::V4(net) => net.addr().is_link_local(),
        IpNet::V6(net) => net.addr().is_unicast_link_local(),
    }
}

fn limits(options: &DiscoverOptions, hops: u32) -> ExplorationLimits {
    let given = options.targets.iter().filter_map(|target| match target {
        ScanTarget::Prefix(net, _) => Some(*net),
        ScanTarget::Host(host, _) => Some(IpNet::from(*host)),
        ScanTarget::Range(..) => None,
    });
    ExplorationLimits {
        hops,
        exclude: options.exclude.clone(),
        given: given.collect(),
        ..ExplorationLimits::default()
    }
}

/// The segments and routers that hop discovery found.
#[derive(Debug, Default)]
pub(super) struct HopResult {
    map: NetworkMap,
    /// Addresses of routers that answered or refused.
    pub(super) routers: BTreeSet<IpAddr>,
}

impl HopResult {
    /// The named targets, then addresses known to live, then all accepted segments.
    pub(super) fn targets(&self, named: Vec<ScanTarget>) -> Vec<ScanTarget> {
        let live = self.map.neighbours.keys().map(|ip| ScanTarget::Host(*ip, None));
        named
            .into_iter()
            .chain(live)
            .chain(self.accepted().map(|(net, _)| ScanTarget::Prefix(net, None)))
            .collect()
    }

    /// The number of routers between this host and an address in an accepted segment or a router's neighbour table.
    pub(super) fn hops_to(&self, ip: IpAddr) -> Option<u8> {
        let segment =
            self.accepted().filter(|(net, _)| net.contains(&ip)).max_by_key(|(net, _)| net.prefix_len());
        let hops = segment.map(|(_, hops)| hops).or_else(|| self.map.neighbours.get(&ip).copied());
        hops.and_then(|hops| u8::try_from(hops).ok())
    }

    fn accepted(&self) -> impl Iterator<Item = (IpNet, u32)> {
        let accepted = self.map.segments.iter().filter(|segment| segment.verdict == SegmentVerdict::Accepted);
        accepted.map(|segment| (segment.prefix, segment.hops))
    }
}

/// Queries routers until the hop limit is reached or they name nothing new, and emits every proposed segment. Fails
/// only if a task panics.
pub(super) async fn explore(
    snmp: &Snmp,
    lockout_guard: &LockoutGuard,
    options: &DiscoverOptions,
    hops: u32,
    events: &mpsc::Sender<DiscoverEvent>,
) -> anyhow::Result<HopResult> {
    let mut exploration = Exploration::new(limits(options, hops), &routes::own_view());
    let mut routers = BTreeSet::new();
    let mut reads = JoinSet::new();

    loop {
        while reads.len() < MAX_CONCURRENT_ROUTERS
            && let Some(router) = exploration.poll_router()
        {
            let snmp = snmp.clone();
            let lockout_guard = lockout_guard.clone();
            let credentials = options.credentials.clone();
            let peer = SocketAddr::new(router, options.port);
            reads.spawn(async move {
                let round = UsmRound::default();
                // Without a cluster, no other node can have tried the users.
                let permission = std::future::ready(UsmPermission::Granted);
                let outcome =
                    quire_device::read_router(&snmp, peer, &credentials, &lockout_guard, round, permission)
                        .await;
                (router, outcome)
            });
        }

        let Some(joined) = reads.join_next().await else { break };
        let (router, outcome) = joined.context("ask a router")?;
        match outcome {
            RouterOutcome::View(view) => {
                if view.forwarding == Some(true) {
                    routers.extend(view.addresses.iter().chain([&router]));
                }
                exploration.handle_view(router, Some(&view));
            }
            RouterOutcome::Refused(user, reason) => {
                routers.insert(router);
                remark(events, format!("{router}: user {user}: {reason}")).await;
                exploration.handle_view(router, None);
            }
            RouterOutcome::Silent | RouterOutcome::NotTried(_) => {
                remark(events, format!("router {router} does not report its routing tables")).await;
                exploration.handle_view(router, None);
            }
        }
    }

    let mut map = exploration.finish();
    measure_distances(snmp, &mut map, options, hops).await?;
    emit_segments(&map, events).await;
    Ok(HopResult { map, routers })
}

/// Measures the hop count of segments whose last router does not answer SNMP, and accepts those within the
/// limit.
async fn measure_distances(
    snmp: &Snmp,
    map: &mut NetworkMap,
    options: &DiscoverOptions,
    hops: u32,
) -> anyhow::Result<()> {
    /// Limit on such segments; each takes up to half a minute if no host responds.
    const MAX_MEASURED_SEGMENTS: usize = 16;

    // A measurement sends at most 20 packets a second.
    let max_concurrent = if options.rate == 0 {
        MAX_MEASURED_SEGMENTS
    } else {
        (options.rate as usize / 20).clamp(1, MAX_MEASURED_SEGMENTS)
    };
    let permits = Arc::new(Semaphore::new(max_concurrent));

    let limits = limits(options, hops);
    let with_distance = SegmentEvidence { own_link: false, distance_known: true };
    let would_be_swept =
        |prefix| routers::classify_segment(prefix, with_distance, &limits) == SegmentVerdict::Accepted;

    // Without this guard, a measuring thread would outlive a stopped scan, and the process would wait for it.
    let stop = CancellationToken::new();
    let _stop_guard = stop.clone().drop_guard();

    let mut measuring = JoinSet::new();
    for (index, segment) in map.segments.iter().enumerate() {
        let IpNet::V4(net) = segment.prefix else { continue };
        let needs_distance =
            segment.verdict == SegmentVerdict::DistanceUnknown && would_be_swept(segment.prefix);
        if !needs_distance || measuring.len() >= MAX_MEASURED_SEGMENTS {
            continue;
        }

        let addresses = distance::candidates(net, &options.exclude);
        let permits = Arc::clone(&permits);
        let snmp = snmp.clone();
        let stop = stop.clone();
        let measure = move || {
            let measured =
                distance::measure(&addresses, || stop.is_cancelled(), || snmp.count_external_packet());
            measured.map(|hops| hops.map(|hops| hops.count))
        };
        measuring.spawn(async move {
            // This cannot fail, because the semaphore is never closed.
            let _permit = permits.acquire().await;
            (index, tokio::task::spawn_blocking(measure).await)
        });
    }

    while let Some(joined) = measuring.join_next().await {
        let (index, measured) = joined.context("measure a distance")?;
        let measured = measured.context("measure a distance")?.unwrap_or_default();
        if let Some(measured) = measured.filter(|measured| *measured <= hops) {
            let segment = &mut map.segments[index];
            segment.hops = measured;
            segment.verdict = SegmentVerdict::Accepted;
        }
    }
    Ok(())
}

async fn emit_segments(map: &NetworkMap, events: &mpsc::Sender<DiscoverEvent>) {
    for segment in &map.segments {
        let more = if segment.verdict == SegmentVerdict::DistanceUnknown { " or more" } else { "" };
        let chain: Vec<String> = segment.chain.iter().map(IpAddr::to_string).collect();
        let path = if chain.is_empty() { "own link".to_owned() } else { format!("via {}", chain.join(", ")) };
        let text =
            format!("network {}: {} hops{more}, {path}: {}", segment.prefix, segment.hops, segment.verdict);
        // If the caller is gone, the scan ends soon.
        drop(events.send(DiscoverEvent::Segment(text)).await);
    }

    if map.left_out > 0 {
        remark(events, format!("{} routers or networks over the limit were left out", map.left_out)).await;
    }
}

async fn remark(events: &mpsc::Sender<DiscoverEvent>, text: String) {
    drop(events.send(DiscoverEvent::Remark(text)).await);
}
