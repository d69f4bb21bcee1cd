//! The addresses of a scan's targets: their order, and their number.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use quire_coordinator::network::ip_set::{self, IpSet};
use quire_proto::address::ScanTarget;

use super::DiscoverOptions;
use super::ordered::OrderedTargets;
use crate::routes;

/// The addresses to probe, each once: `singles`, then the other targets in their order, without the `ordered` ones.
pub(super) fn peers(
    options: &DiscoverOptions,
    singles: &[ScanTarget],
    ordered: Option<&OrderedTargets>,
) -> impl Iterator<Item = SocketAddr> + Send + use<> {
    let exclude = IpSet::of(&options.exclude);
    let default_port = options.port;
    let is_ordered =
        |target: &ScanTarget| ordered.is_some_and(|ordered| ordered.includes(target, default_port));
    let wide = options.targets.iter().filter(|target| target.count() > 1 && !is_ordered(target));
    let targets: Vec<ScanTarget> = singles.iter().chain(wide).cloned().collect();

    // By port: the addresses of earlier targets. They are kept as ranges, so a /8 costs no more than one address.
    let mut seen_by_port: BTreeMap<u16, IpSet> = BTreeMap::new();
    targets
        .into_iter()
        .flat_map(move |target| {
            let port = target.port().unwrap_or(default_port);
            let seen = seen_by_port.entry(port).or_default();
            let earlier = seen.clone();
            seen.insert_hosts(&target);
            target.hosts().filter(move |ip| !earlier.contains(*ip)).map(move |ip| SocketAddr::new(ip, port))
        })
        .filter(move |peer| !exclude.contains(peer.ip()))
}

/// The single addresses that the operator or a router's neighbour table names, and those within prefixes and ranges
/// that recently answered this host's ARP or ND.
pub(super) fn likely_hosts(targets: &[ScanTarget]) -> Vec<ScanTarget> {
    let neighbours = routes::neighbours();
    let neighbours_within = |target: &ScanTarget| {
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
    single.into_iter().cloned().chain(wide.into_iter().flat_map(neighbours_within)).collect()
}

/// How many socket addresses would be probed, and how many are excluded. It does not iterate over them.
pub(super) fn count_addresses(targets: &[ScanTarget], options: &DiscoverOptions) -> (u64, u64) {
    let (named, excluded) = ip_set::count_targets(targets, options.port, &options.exclude);
    (named - excluded, excluded)
}
