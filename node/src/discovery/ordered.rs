//! A search whose first pass may take over a minute, likely addresses first: feeds the steps of a `SearchOrder` to the SNMP engine.
//!
//! It is one sweep, so the engine keeps its estimates of loss and congestion throughout. The engine also makes the
//! second passes of the silent ranges, when the steps have ended.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use ipnet::{IpNet, Ipv4Net, Ipv4Subnets};
use quire_coordinator::discovery::order::{
    MAX_UNORDERED_ADDRESSES, OrderStep, OrderTotals, PINGED_HOSTS, RangeSigns, RegionProgress, SearchOrder,
    StepAction,
};
use quire_coordinator::network::ip_set::IpSet;
use quire_proto::address::ScanTarget;
use quire_snmp::{LINK_SHARE, RangeStep, StepAnswers, StepSource};
use tokio::sync::watch;

use super::DiscoverOptions;

/// Without a rate limit, a /12 takes seconds, and the waits between the steps would outweigh the gain.
const MAX_UNORDERED_WITHOUT_LIMIT: u64 = 1 << 20;

/// Up to a /22, the order has too few ranges to choose from.
const MIN_ORDERED_ADDRESSES: u64 = 1 << 10;

/// Up to this size, the targets may be a campus on one link. The engine would queue all steps for that link before the first
/// answer, so it gets only those that it can finish in a timeout and this margin.
const MAX_CAMPUS_ADDRESSES: u64 = 1 << 18;
const BACKLOG_MARGIN: Duration = Duration::from_millis(1_500);

/// Larger searches go in the order of the addresses. The engine keeps 100 bytes for each /24 that it has sampled.
const MAX_ORDERED_ADDRESSES: u64 = 1 << 26;

/// The order is asked for a second's packets at a time, within these bounds.
const MIN_BATCH_PACKETS: u32 = 500;
const MAX_BATCH_PACKETS: u32 = 32_768;

/// The targets that are searched likely addresses first: the IPv4 prefixes and ranges of the port with the most.
pub(super) struct OrderedTargets {
    port: u16,
    hosts: IpSet,
    /// The same targets as prefixes.
    prefixes: Vec<Ipv4Net>,
    exclude: IpSet,
}

impl OrderedTargets {
    /// `None` if the targets are so small that the order gains little.
    pub(super) fn of(targets: &[ScanTarget], options: &DiscoverOptions) -> Option<OrderedTargets> {
        let mut by_port: BTreeMap<u16, (IpSet, Vec<Ipv4Net>)> = BTreeMap::new();
        for target in targets {
            let prefixes = prefixes_of(target);
            if prefixes.is_empty() {
                continue;
            }

            let (port_hosts, port_prefixes) =
                by_port.entry(target.port().unwrap_or(options.port)).or_default();
            port_hosts.insert_hosts(target);
            port_prefixes.extend(prefixes);
        }

        let exclude = IpSet::of(&options.exclude);
        let (port, (hosts, prefixes)) = by_port.into_iter().max_by_key(|(_, (hosts, _))| hosts.count())?;
        let count = hosts.count() - hosts.intersection_count(&exclude);

        // All of them may lie behind one router. Loopback has no limit of a link.
        let is_loopback = prefixes.iter().all(|net| net.addr().is_loopback());
        let max_unordered = match options.rate {
            0 => MAX_UNORDERED_WITHOUT_LIMIT,
            _ if is_loopback => MAX_UNORDERED_ADDRESSES,
            rate => u64::from(60 * rate / LINK_SHARE).clamp(MIN_ORDERED_ADDRESSES, MAX_UNORDERED_ADDRESSES),
        };
        let is_ordered = count > max_unordered && count <= MAX_ORDERED_ADDRESSES;
        is_ordered.then_some(OrderedTargets { port, hosts, prefixes, exclude })
    }

    /// Whether the target is one of these. A single address never is.
    pub(super) fn includes(&self, target: &ScanTarget, default_port: u16) -> bool {
        let is_wide = matches!(target, ScanTarget::Prefix(IpNet::V4(_), _) | ScanTarget::Range(..));
        is_wide && target.count() > 1 && target.port().unwrap_or(default_port) == self.port
    }

    /// The first addresses of the /24s that the targets touch outside the exclusions.
    fn ranges(&self) -> BTreeSet<Ipv4Addr> {
        let mut searched = Vec::new();
        self.prefixes.iter().for_each(|net| self.exclude.subtract_from(net.trunc().into(), &mut searched));

        let mut ranges = BTreeSet::new();
        for net in searched {
            let IpNet::V4(net) = net else { continue };
            let first = net.network().to_bits() & !0xff;
            ranges.extend((first..=net.broadcast().to_bits()).step_by(256).map(Ipv4Addr::from));
        }
        ranges
    }

    /// The most echo requests that a search sends.
    pub(super) fn max_pings(&self) -> u64 {
        let sampled =
            self.ranges().into_iter().flat_map(|range| PINGED_HOSTS.map(|host| address(range, host)));
        sampled.filter(|ip| self.hosts.contains(*ip) && !self.exclude.contains(*ip)).count() as u64
    }
}

/// An IPv4 prefix or range as prefixes. Empty for other targets.
pub(super) fn prefixes_of(target: &ScanTarget) -> Vec<Ipv4Net> {
    match *target {
        ScanTarget::Prefix(IpNet::V4(net), _) => vec![net],
        ScanTarget::Range(first, last, _) => Ipv4Subnets::new(first, last, 0).collect(),
        ScanTarget::Prefix(IpNet::V6(_), _) | ScanTarget::Host(..) => Vec::new(),
    }
}

/// Whether the system lets this process send echo requests.
pub(super) fn may_ping() -> bool {
    quire_platform::ping::check_allowed().is_ok()
}

/// The steps of one search.
pub(super) struct OrderedSearch {
    order: SearchOrder,
    port: u16,
    hosts: IpSet,
    /// The addresses that are excluded, or probed before the steps.
    left_out: IpSet,
    ping: bool,
    batch_packets: u32,
    /// The rest of the last batch.
    queue: VecDeque<OrderStep>,
    /// The first-pass steps that the engine has, by range.
    running: HashMap<Ipv4Addr, OrderStep>,
    /// No further batch begins while the steps under way have this many addresses.
    max_backlog: Option<usize>,
    totals: watch::Sender<OrderTotals>,
}

impl OrderedSearch {
    /// `singles` are probed before the steps. They, the smaller targets and `own_networks` are evidence.
    pub(super) fn new(
        targets: OrderedTargets,
        singles: &[ScanTarget],
        own_networks: &[IpNet],
        options: &DiscoverOptions,
    ) -> OrderedSearch {
        let mut order = SearchOrder::default();
        for (region, progress) in regions(targets.ranges()) {
            order.add_region(region, progress);
        }

        let named = targets.prefixes.iter().copied().map(IpNet::V4);
        let single_hosts = singles.iter().flat_map(ScanTarget::hosts).map(IpNet::from);
        let evidence = named.chain(single_hosts).chain(own_networks.iter().copied());
        evidence.for_each(|network| order.add_evidence(network));

        let mut left_out = targets.exclude;
        let on_same_port = |single: &&ScanTarget| single.port().unwrap_or(options.port) == targets.port;
        singles.iter().filter(on_same_port).for_each(|single| left_out.insert_hosts(single));

        let rate = if options.rate == 0 { u32::MAX } else { options.rate };
        let is_campus = options.rate > 0 && targets.hosts.count() <= MAX_CAMPUS_ADDRESSES;
        let backlog = (options.timeout + BACKLOG_MARGIN).as_secs_f64() * f64::from(options.rate);
        OrderedSearch {
            max_backlog: is_campus.then_some(backlog as usize),
            totals: watch::Sender::new(order.totals()),
            order,
            port: targets.port,
            hosts: targets.hosts,
            left_out,
            ping: options.ping,
            batch_packets: rate.clamp(MIN_BATCH_PACKETS, MAX_BATCH_PACKETS),
            queue: VecDeque::new(),
            running: HashMap::new(),
        }
    }

    /// The order's totals, as of its last batch.
    pub(super) fn watch_totals(&self) -> watch::Receiver<OrderTotals> {
        self.totals.subscribe()
    }

    fn has_backlog(&self) -> bool {
        let addresses = |step: &OrderStep| match step.action() {
            StepAction::FirstPass { hosts, .. } => hosts.len(),
            StepAction::SecondPass => 0,
        };
        self.max_backlog
            .is_some_and(|most| self.running.values().map(addresses).sum::<usize>() >= most.max(1))
    }
}

impl StepSource for OrderedSearch {
    fn next_step(&mut self) -> Option<RangeStep> {
        if self.queue.is_empty() && !self.has_backlog() {
            self.queue = self.order.next_steps(self.batch_packets).into();
            self.totals.send_replace(self.order.totals());
        }

        let step = self.queue.pop_front()?;
        let range = SocketAddrV4::new(step.range, self.port);
        let StepAction::FirstPass { hosts, ping } = step.action() else {
            // The engine sees to it from here.
            self.order.finish(&step, RangeSigns::default());
            return Some(RangeStep::SecondPass { range });
        };

        let is_wanted = |host: &u8| {
            let ip = address(step.range, *host);
            self.hosts.contains(ip) && !self.left_out.contains(ip)
        };
        let hosts = hosts.iter().copied().filter(is_wanted).collect();
        self.running.insert(step.range, step);
        Some(RangeStep::FirstPass { range, hosts, ping: ping && self.ping })
    }

    fn on_answers(&mut self, answers: &StepAnswers) {
        let StepAnswers { range, probed, icmp_hosts, has_snmp, is_unrouted } = *answers;
        if let Some(step) = self.running.remove(range.ip()) {
            self.order.finish(&step, RangeSigns { probed, icmp_hosts, has_snmp, is_unrouted });
        }
    }
}

/// The regions of some ranges, with all other ranges skipped.
fn regions(ranges: BTreeSet<Ipv4Addr>) -> impl Iterator<Item = (Ipv4Addr, RegionProgress)> {
    let mut searched: BTreeMap<Ipv4Addr, [bool; 256]> = BTreeMap::new();
    for range in ranges {
        let [first, second, third, _] = range.octets();
        searched.entry(Ipv4Addr::new(first, second, 0, 0)).or_insert([false; 256])[usize::from(third)] = true;
    }

    searched.into_iter().map(|(region, is_searched)| {
        let mut progress = RegionProgress::default();
        (0..=u8::MAX)
            .filter(|octet| !is_searched[usize::from(*octet)])
            .for_each(|octet| progress.skip(octet));
        (region, progress)
    })
}

fn address(range: Ipv4Addr, host: u8) -> IpAddr {
    Ipv4Addr::from(range.to_bits() | u32::from(host)).into()
}
