//! The addresses that a scan probes on several SNMP ports.

use std::collections::BTreeMap;
use std::net::IpAddr;

use quire_coordinator::network::ip_set::IpSet;
use quire_proto::address::ScanTarget;

/// Addresses that are scanned on several ports. Each port has its own device, so the one web server cannot be
/// attributed to any of them.
#[derive(Default)]
pub(super) struct MultiPortHosts(Vec<IpSet>);

impl MultiPortHosts {
    pub(super) fn of(targets: &[ScanTarget], default_port: u16) -> MultiPortHosts {
        let mut by_port: BTreeMap<u16, IpSet> = BTreeMap::new();
        for target in targets {
            by_port.entry(target.port().unwrap_or(default_port)).or_default().insert_hosts(target);
        }

        MultiPortHosts(if by_port.len() > 1 { by_port.into_values().collect() } else { Vec::new() })
    }

    pub(super) fn contains(&self, ip: IpAddr) -> bool {
        self.0.iter().filter(|hosts| hosts.contains(ip)).take(2).count() > 1
    }
}
