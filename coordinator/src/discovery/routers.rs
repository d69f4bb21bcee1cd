//! Breadth-first exploration of routers: which one to query next, and the segments and distances that result.
//!
//! The node itself is the router at distance 0: its links are its attached prefixes, and its routes name the
//! gateways. A router at distance d reveals its attached prefixes at d hops, and the next hops of its routes
//! as routers at d + 1. The order is strictly breadth first, so the first distance found for a router is its
//! shortest along the routes.
//!
//! Invariant: exploration ends, and stays on private networks. It queries each router once, and covers at
//! most [`MAX_ROUTERS`] routers and [`MAX_SEGMENTS`] segments (in a cluster: per zone). It queries only
//! addresses that are private, named by the operator, or on one of the node's own links, and never an
//! excluded one. The gateway of a public link is queried only if it is named or `accept` is `all`: a
//! credential must not leave the site in a packet to a provider's router. What a router reports only leads to
//! a proposal.

mod rule;
mod split;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;

use ipnet::IpNet;

use crate::settings::AcceptPolicy;
pub(crate) use rule::is_private;
pub use rule::{SegmentEvidence, SegmentVerdict, classify_segment, is_virtual_interface};
use rule::{is_host, is_public, is_segment};
pub use split::{KnownRouter, RouterSurvey, survey};

/// Routers that one exploration queries. 256 of them at 300 requests each are at most 76,800 requests, two
/// and a half minutes at the default 500 packets a second. Further ones are counted in
/// [`NetworkMap::left_out`].
pub const MAX_ROUTERS: usize = 256;
/// Segments that one exploration remembers: about 100 bytes and a chain of at most 33 addresses each, so
/// under 4 MB. Further ones are counted in [`NetworkMap::left_out`].
pub const MAX_SEGMENTS: usize = 4_096;
/// Live addresses that one exploration remembers, 24 bytes each. Further ones are dropped, since they are only hints.
pub const MAX_NEIGHBOURS: usize = 16_384;

/// The contents of one router's tables. The code that reads the tables bounds each list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouterView {
    /// ipForwarding (RFC 4293); `None` if the router does not report it. A host can have several links and forward
    /// nothing.
    pub forwarding: Option<bool>,
    /// Its own addresses.
    pub addresses: BTreeSet<IpAddr>,
    /// Prefixes on its own links, without host bits.
    pub attached: BTreeSet<IpNet>,
    /// Indirect routes, as prefix and next hop.
    pub routes: BTreeSet<(IpNet, IpAddr)>,
    /// Adjacent routers that it knows from LLDP or CDP.
    pub adjacent: BTreeSet<IpAddr>,
    /// Addresses in its ARP and ND tables.
    pub neighbours: BTreeSet<IpAddr>,
}

impl RouterView {
    /// The next hops of its routes, each once.
    pub fn next_hops(&self) -> BTreeSet<IpAddr> {
        self.routes.iter().map(|(_, next)| *next).collect()
    }
}

/// How far an exploration may go, and which addresses it may query.
#[derive(Clone, Debug, Default)]
pub struct ExplorationLimits {
    /// Routers between the node and the furthest segment.
    pub hops: u32,
    /// Never queried, never swept.
    pub exclude: Vec<IpNet>,
    /// Named by the operator, and so allowed even if public or large.
    pub given: Vec<IpNet>,
    /// What may be swept without being named.
    pub accept: AcceptPolicy,
    /// Segments whose distance was measured, and found to be within the bound.
    pub measured: BTreeSet<IpNet>,
}

/// A segment that an exploration found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProposedSegment {
    /// Without host bits.
    pub prefix: IpNet,
    /// Routers between the node and the segment; a lower bound with [`SegmentVerdict::DistanceUnknown`].
    pub hops: u32,
    /// The routers on the path, nearest first. They are the reason for the proposal.
    pub chain: Vec<IpAddr>,
    pub verdict: SegmentVerdict,
}

/// The result of an exploration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetworkMap {
    /// By distance, then prefix.
    pub segments: Vec<ProposedSegment>,
    /// Live addresses inside accepted segments, and IPv6 neighbours that may be probed, with their distance.
    pub neighbours: BTreeMap<IpAddr, u32>,
    /// The number of routers and segments that exceeded the limits.
    pub left_out: u32,
    /// Routers that did not answer, or do not forward.
    pub silent: Vec<IpAddr>,
}

/// The path from the node to a router or segment.
#[derive(Clone, Debug)]
struct RouterPath {
    hops: u32,
    chain: Vec<IpAddr>,
}

/// An exploration in progress.
#[derive(Debug)]
pub struct Exploration {
    limits: ExplorationLimits,
    /// Routers to query, nearest first.
    waiting: VecDeque<IpAddr>,
    /// Every address that was ever taken for a router, with its shortest path. The chain ends with the address itself.
    routers: BTreeMap<IpAddr, RouterPath>,
    /// Routers that are being queried.
    in_flight: BTreeSet<IpAddr>,
    /// All addresses of the node and of the routers that have answered.
    answered_addresses: BTreeSet<IpAddr>,
    segments: BTreeMap<IpNet, RouterPath>,
    own_links: Vec<IpNet>,
    /// The prefixes routed through each next hop, kept until that router answers.
    routed_via: BTreeMap<IpAddr, BTreeSet<IpNet>>,
    neighbours: BTreeMap<IpAddr, u32>,
    silent: Vec<IpAddr>,
    queried_count: usize,
    left_out: u32,
}

impl Exploration {
    /// Starts from the node's own links and routes.
    pub fn new(limits: ExplorationLimits, own: &RouterView) -> Self {
        let mut exploration = Exploration {
            limits,
            waiting: VecDeque::new(),
            routers: BTreeMap::new(),
            in_flight: BTreeSet::new(),
            answered_addresses: BTreeSet::new(),
            segments: BTreeMap::new(),
            own_links: own.attached.iter().copied().collect(),
            routed_via: BTreeMap::new(),
            neighbours: BTreeMap::new(),
            silent: Vec::new(),
            queried_count: 0,
            left_out: 0,
        };
        exploration.learn(&RouterPath { hops: 0, chain: Vec::new() }, own);
        exploration
    }

    /// The next router to query. `None` while nearer ones are still being queried, and at the end.
    pub fn poll_router(&mut self) -> Option<IpAddr> {
        loop {
            let next = *self.waiting.front()?;
            let distance = self.distance(next);
            if self.in_flight.iter().any(|router| self.distance(*router) < distance) {
                return None;
            }

            self.waiting.pop_front();
            // Since it was queued, a router that answered may have listed this address as its own.
            if self.answered_addresses.contains(&next) {
                self.routed_via.remove(&next);
                continue;
            }
            if self.queried_count >= MAX_ROUTERS {
                self.left_out += 1;
                continue;
            }

            self.queried_count += 1;
            self.in_flight.insert(next);
            return Some(next);
        }
    }

    /// Records a router's tables; `None` means that it did not answer. Ignores an address that [`Self::poll_router`]
    /// did not return.
    pub fn handle_view(&mut self, router: IpAddr, view: Option<&RouterView>) {
        if !self.in_flight.remove(&router) {
            return;
        }
        let Some(path) = self.routers.get(&router).cloned() else { return };

        match view.filter(|view| view.forwarding != Some(false)) {
            Some(view) => {
                self.routed_via.remove(&router);
                self.answered_addresses.insert(router);
                self.learn(&path, view);
            }
            None => self.silent.push(router),
        }
    }

    pub fn is_done(&self) -> bool {
        self.waiting.is_empty() && self.in_flight.is_empty()
    }

    /// The routers that would be queried next, which `--explain` prints before anything is sent.
    pub fn waiting(&self) -> impl Iterator<Item = IpAddr> {
        self.waiting.iter().copied()
    }

    /// Ends the exploration and returns what is known so far.
    pub fn finish(mut self) -> NetworkMap {
        self.add_segments_behind_silent_routers();

        let mut segments: Vec<ProposedSegment> = self
            .segments
            .iter()
            .map(|(prefix, path)| ProposedSegment {
                prefix: *prefix,
                hops: path.hops,
                chain: path.chain.clone(),
                verdict: self.verdict(prefix, path),
            })
            .collect();
        segments.sort_by_key(|segment| (segment.hops, segment.prefix));

        let accepted: Vec<IpNet> = segments
            .iter()
            .filter(|segment| segment.verdict == SegmentVerdict::Accepted)
            .map(|segment| segment.prefix)
            .collect();
        let mut neighbours = std::mem::take(&mut self.neighbours);
        neighbours.retain(|ip, _| {
            self.may_contact(*ip) && (ip.is_ipv6() || accepted.iter().any(|prefix| prefix.contains(ip)))
        });

        NetworkMap { segments, neighbours, left_out: self.left_out, silent: self.silent }
    }

    /// A silent router's links are unknown, but other routers report the prefixes that they route through it.
    fn add_segments_behind_silent_routers(&mut self) {
        for (router, prefixes) in std::mem::take(&mut self.routed_via) {
            let Some(path) = self.routers.get(&router).cloned() else { continue };
            for prefix in prefixes.iter().filter(|prefix| is_segment(prefix)) {
                if !self.segments.contains_key(prefix) {
                    self.insert_segment(*prefix, &path);
                }
            }
        }
    }

    fn insert_segment(&mut self, prefix: IpNet, path: &RouterPath) {
        if self.segments.len() < MAX_SEGMENTS || self.segments.contains_key(&prefix) {
            self.segments.insert(prefix, path.clone());
        } else {
            self.left_out += 1;
        }
    }

    fn distance(&self, router: IpAddr) -> u32 {
        self.routers.get(&router).map_or(u32::MAX, |path| path.hops)
    }

    /// Records the segments, addresses and neighbours of the router at the end of `path`.
    fn learn(&mut self, path: &RouterPath, view: &RouterView) {
        for prefix in view.attached.iter().filter(|prefix| is_segment(prefix)) {
            // A link on both sides of a router is as near as its nearer side.
            if self.segments.get(prefix).is_none_or(|known| known.hops > path.hops) {
                self.insert_segment(*prefix, path);
            }
        }

        self.answered_addresses.extend(&view.addresses);

        for neighbour in &view.neighbours {
            if self.neighbours.len() < MAX_NEIGHBOURS {
                self.neighbours.entry(*neighbour).or_insert(path.hops);
            }
        }

        if path.hops < self.limits.hops {
            self.enqueue_next_hops(path, view);
        }
    }

    fn enqueue_next_hops(&mut self, path: &RouterPath, view: &RouterView) {
        for (prefix, next) in &view.routes {
            if self.enqueue_router(path, *next) {
                self.routed_via.entry(*next).or_default().insert(*prefix);
            }
        }
        for next in &view.adjacent {
            self.enqueue_router(path, *next);
        }
    }

    /// Queues a router adjacent to the one at the end of `path`. Returns false if it must not be queried, or if the
    /// address belongs to a router that has already answered.
    fn enqueue_router(&mut self, path: &RouterPath, next: IpAddr) -> bool {
        if self.answered_addresses.contains(&next) {
            return false;
        }
        if self.routers.contains_key(&next) {
            return true;
        }

        // The gateway of one of the node's own public links belongs to a provider.
        let is_named = self.limits.accept == AcceptPolicy::All
            || self.limits.given.iter().any(|net| net.contains(&next));
        if !self.may_contact(next) || (is_public(next.into()) && !is_named) {
            return false;
        }
        if self.routers.len() >= MAX_SEGMENTS {
            self.left_out += 1;
            return false;
        }

        let chain = path.chain.iter().copied().chain([next]).collect();
        self.routers.insert(next, RouterPath { hops: path.hops + 1, chain });
        self.waiting.push_back(next);
        true
    }

    /// Whether a packet may be sent to `ip`: it is not excluded, and it is private, on an own link, or named.
    fn may_contact(&self, ip: IpAddr) -> bool {
        let within = |prefixes: &[IpNet]| prefixes.iter().any(|prefix| prefix.contains(&ip));
        is_host(ip)
            && !within(&self.limits.exclude)
            && (is_private(ip) || within(&self.own_links) || within(&self.limits.given))
    }

    fn verdict(&self, prefix: &IpNet, path: &RouterPath) -> SegmentVerdict {
        let last_router_answered =
            path.chain.last().is_none_or(|last| self.answered_addresses.contains(last));
        let evidence = SegmentEvidence {
            own_link: path.chain.is_empty(),
            distance_known: last_router_answered || self.limits.measured.contains(prefix),
        };
        classify_segment(*prefix, evidence, &self.limits)
    }
}

#[cfg(test)]
mod tests;
