//! The packets and the time of a scan, for `--explain` and the time left.

use std::time::Duration;

use ipnet::IpNet;
use quire_coordinator::discovery::order::MAX_UNORDERED_ADDRESSES;
use quire_coordinator::discovery::routers::RouterView;
use quire_snmp::{BurstEstimate, CommunityPolicy, Credential, Sweep, SweepPass};
use serde::Serialize;

use super::load::{self, NetworkLoad};
use super::ordered::{self, OrderedTargets};
use super::{DiscoverOptions, count_addresses, hops};
use crate::{routes, web_probe};

/// The traffic that a scan would cause, computed without sending anything.
#[serde_with::skip_serializing_none]
#[derive(Debug, Serialize)]
pub(crate) struct DiscoverEstimate {
    /// Addresses that would be probed.
    pub(crate) addresses: u64,
    /// Packets if no address answers and no network asks for a slower pace.
    pub(crate) packets_at_most: u64,
    /// Packets if every address answers its first probe.
    pub(crate) packets_at_least: u64,
    /// Seconds for `packets_at_most` at the rate, including timeouts. The reads of devices come on top.
    pub(crate) seconds_at_most: f64,
    /// Seconds at the rate until every address has had its first probe, which nearly all printers answer.
    pub(crate) first_pass_seconds: f64,
    /// SNMP packets to an address that does not answer, and to one of a /24 in which none does.
    pub(crate) packets_per_silent_address: u32,
    pub(crate) packets_per_address_of_silent_network: u32,
    /// Whether the addresses are searched in rounds. Late answers then add slow passes to the figures above.
    #[serde(skip)]
    pub(crate) is_in_rounds: bool,
    /// Whether likely addresses are probed first.
    pub(crate) likely_first: bool,
    /// ICMP echo requests to the first samples of each /24, or with several credentials to all addresses. `packets_at_most` includes them.
    pub(crate) pings_at_most: u64,
    /// Addresses of the targets that are excluded.
    pub(crate) excluded: u64,
    /// TCP ports at which web pages are read from devices whose SNMP reading has gaps.
    pub(crate) http_ports: Vec<u16>,
    /// Whether such devices are queried by IPP.
    pub(crate) ipp: bool,
    /// TCP ports that are tried at every address that is silent to SNMP. The packets and seconds above include that.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) without_snmp_ports: Vec<u16>,
    /// What `--hops` would explore first. The numbers above include this host's own links, but not the segments that
    /// routers name.
    pub(crate) explore: Option<hops::HopEstimate>,
    #[serde(flatten)]
    pub(crate) load: NetworkLoad,
}

impl DiscoverOptions {
    /// Which of several communities an address gets.
    pub(super) fn community_policy(&self) -> CommunityPolicy {
        let large = self.targets.iter().filter(|target| target.count() > MAX_UNORDERED_ADDRESSES);
        let large_networks = large.flat_map(ordered::prefixes_of).map(IpNet::V4).collect();
        CommunityPolicy { ping: self.ping, large_networks, ..CommunityPolicy::default() }
    }

    /// How long the scan waits for the last silent address after that address's second pass has begun.
    pub(crate) fn final_wait(&self) -> Duration {
        let (addresses, _) = count_addresses(&self.targets, self);
        if self.hops.is_none() && self.packets_in_rounds(addresses).is_some() {
            return self.timeout;
        }
        if let Some(burst) = self.estimate_burst(addresses) {
            return burst.duration;
        }
        Sweep::duration_when_silent(&self.credentials, &self.snmp_options()).saturating_sub(self.timeout)
    }

    /// How so many addresses are searched.
    pub(super) fn sweep_pass(&self, addresses: u64) -> SweepPass {
        match self.packets_in_rounds(addresses) {
            Some(_) => SweepPass::Rounds,
            None if self.estimate_burst(addresses).is_some() => SweepPass::Burst,
            None => SweepPass::Both,
        }
    }

    fn estimate_burst(&self, addresses: u64) -> Option<BurstEstimate> {
        Sweep::estimate_burst(&self.credentials, &self.snmp_options(), addresses)
    }

    /// The packets to a silent address if so many addresses are searched in rounds; `None` if they get two passes.
    pub(super) fn packets_in_rounds(&self, addresses: u64) -> Option<u32> {
        Sweep::packets_in_rounds(&self.credentials, &self.snmp_options(), addresses)
            .filter(|_| !self.thorough)
    }
}

/// What [`super::run`] would send.
pub(crate) fn explain(options: &DiscoverOptions) -> DiscoverEstimate {
    explain_from(options, routes::own_view)
}

/// [`explain`] on a host with the links and routes that `own_view` returns.
pub(super) fn explain_from(
    options: &DiscoverOptions,
    own_view: impl FnOnce() -> RouterView,
) -> DiscoverEstimate {
    let explore = options.hops.map(|max_hops| hops::plan(options, max_hops, &own_view()));
    let targets = explore.as_ref().map_or(&options.targets, |plan| &plan.targets);
    let (addresses, excluded) = count_addresses(targets, options);

    let rate = load::expected_rate(targets, options.rate, &routes::lans());
    let engine = options.snmp_options();
    let in_rounds = options.packets_in_rounds(addresses);
    let packets_per_silent_address =
        in_rounds.unwrap_or_else(|| Sweep::packets_when_silent(&options.credentials, &engine));
    let is_large = targets.iter().all(|target| target.count() > MAX_UNORDERED_ADDRESSES);
    let burst = options.estimate_burst(addresses);
    let packets_in_silent_network = match burst {
        Some(burst) => burst.packets_in_silent_network,
        None if is_large => Sweep::packets_in_large_network(&options.credentials, &engine),
        None => Sweep::packets_in_silent_network(&options.credentials, &engine, false),
    };
    let ordered = OrderedTargets::of(targets, options);
    let pings_all = in_rounds.is_none() && burst.is_none() && Credential::are_several(&options.credentials);
    let pings = if pings_all { addresses } else { ordered.as_ref().map_or(0, OrderedTargets::max_pings) };
    let pings = if pings > 0 && options.ping && ordered::may_ping() { pings } else { 0 };
    let snmp_packets = addresses.saturating_mul(u64::from(packets_per_silent_address)).saturating_add(pings);

    // The last address times out after its last packet. Without a rate limit, each window of addresses does.
    let timeout = Sweep::duration_when_silent(&options.credentials, &engine).as_secs_f64();
    let windows = addresses.div_ceil(engine.window as u64) as f64;
    let earlier_timeouts = (windows - 1.0).max(0.0) * timeout;
    let last_timeout = if addresses > 0 { timeout } else { 0.0 };
    let sending = sending_seconds(snmp_packets, rate);
    let snmp_seconds = match in_rounds {
        // The waits of one address are filled by the packets of the others.
        Some(_) => (sending + engine.timeout.as_secs_f64()).max(timeout),
        None => sending.max(earlier_timeouts) + last_timeout,
    };
    // A burst that loses packets goes on like any other sweep, so the longer of both times applies.
    let snmp_seconds = snmp_seconds.max(burst.map_or(0.0, |burst| burst.duration.as_secs_f64()));

    let without_snmp_ports =
        if options.without_snmp { web_probe::probed_ports(&options.web_options()) } else { Vec::new() };
    let (tcp_packets, tcp_seconds) = estimate_tcp(addresses, without_snmp_ports.len() as u64, options.rate);

    DiscoverEstimate {
        addresses,
        packets_at_most: snmp_packets.saturating_add(tcp_packets),
        packets_at_least: addresses,
        first_pass_seconds: sending_seconds(addresses.saturating_add(pings), rate),
        is_in_rounds: in_rounds.is_some(),
        likely_first: ordered.is_some(),
        pings_at_most: pings,
        packets_per_silent_address,
        packets_per_address_of_silent_network: if options.thorough {
            packets_per_silent_address
        } else {
            packets_in_silent_network
        },
        without_snmp_ports,
        seconds_at_most: snmp_seconds + tcp_seconds,
        excluded,
        http_ports: options.http.clone(),
        ipp: options.ipp,
        load: NetworkLoad::of(targets, options),
        explore,
    }
}

/// The time to send this many packets at `rate` a second. 0 without a rate limit.
fn sending_seconds(packets: u64, rate: u32) -> f64 {
    if rate > 0 { packets as f64 / f64::from(rate) } else { 0.0 }
}

/// The packets and seconds that it takes to try so many TCP ports at addresses that drop everything.
fn estimate_tcp(addresses: u64, ports: u64, rate: u32) -> (u64, f64) {
    let packets = addresses.saturating_mul(ports * u64::from(web_probe::PACKETS_PER_ATTEMPT));
    let sending = sending_seconds(packets, rate);
    let rounds = addresses.div_ceil(web_probe::MAX_CONCURRENT_PROBES as u64) as f64;
    (packets, sending + rounds * ports as f64 * web_probe::CONNECT_TIMEOUT.as_secs_f64())
}
