//! Slow probes that name the ranges which a router refuses. During the sweep, its limit on ICMP errors hid most of them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use quire_coordinator::network::ip_set::IpSet;
use quire_proto::cluster::address_evidence::Reply;
use quire_proto::router_report::{RouterReason, RouterReport};
use quire_snmp::{AddressDiagnosis, Snmp};

use super::DiscoverOptions;

/// Each range takes two seconds. A search with more silent ones names only those that the sweep has heard of.
const MAX_RANGES: usize = 16;
/// A search of more /24s is not looked at.
const MAX_SEARCHED_RANGES: u64 = 1_024;

/// One address of each IPv4 /24 that has neither a responder nor a report. Empty if no router has reported anything.
pub(super) fn unexplained(
    options: &DiscoverOptions,
    responders: &BTreeSet<SocketAddr>,
    reports: &BTreeMap<IpNet, RouterReport>,
) -> Vec<IpAddr> {
    let mut hosts = IpSet::default();
    options.targets.iter().for_each(|target| hosts.insert_hosts(target));
    if reports.is_empty() || hosts.count() > MAX_SEARCHED_RANGES * 256 {
        return Vec::new();
    }

    let excluded = IpSet::of(&options.exclude);
    let live = BTreeSet::from_iter(responders.iter().map(|peer| range_of(peer.ip())));
    let mut by_range = BTreeMap::new();
    for ip in hosts.v4_addresses().filter(|ip| !excluded.contains(*ip)) {
        // The first hosts are often gateways, which answer for themselves.
        let (position, chosen) = by_range.entry(range_of(ip)).or_insert((0, ip));
        *position += 1;
        if *position <= 4 {
            *chosen = ip;
        }
    }

    by_range.retain(|range, _| !live.contains(range) && !reports.contains_key(range));
    if by_range.len() > MAX_RANGES { Vec::new() } else { by_range.into_values().map(|(_, ip)| ip).collect() }
}

fn range_of(ip: IpAddr) -> IpNet {
    IpNet::new_assert(ip, 24).trunc()
}

/// Sends each address one SNMPv3 engine discovery, which has no credential.
pub(super) async fn probe(
    snmp: &Snmp,
    options: &DiscoverOptions,
    addresses: &[IpAddr],
) -> std::io::Result<BTreeMap<IpNet, RouterReport>> {
    let diagnosis = AddressDiagnosis {
        peers: addresses.iter().map(|ip| (SocketAddr::new(*ip, options.port), Vec::new())).collect(),
        oids: Vec::new(),
        is_printer: |_| false,
        ping: false,
        only_slow: true,
        quick: 0,
        holds_sweeps: false,
        dscp: options.dscp,
        may_send: Box::new(|_| true),
    };
    let evidence = diagnosis.run(snmp).await?;

    let reports = addresses.iter().zip(evidence).filter_map(|(ip, got)| {
        let reason = match got.reply() {
            Reply::Prohibited => RouterReason::Prohibited,
            Reply::NoRoute => RouterReason::NoRoute,
            Reply::Loop => RouterReason::Loop,
            _ => return None,
        };
        Some((range_of(*ip), RouterReport { router: got.sender?.parse().ok()?, reason }))
    });
    Ok(reports.collect())
}
