//! What a sweep keeps of the routers' ICMP errors about its networks.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use quire_proto::router_report::{RouterReason, RouterReport};

use super::ActiveSweep;
use crate::guard::range_of;

impl ActiveSweep {
    /// Records a router's report that the address is in an unreachable network.
    pub(crate) fn on_no_network(&mut self, peer: SocketAddr) {
        if let Some(network) = self.networks.containing(peer) {
            network.unrouted = network.unrouted.saturating_add(1);
        }
        if let Some(steps) = &mut self.steps {
            steps.set_unrouted(peer, true);
        }
    }

    /// Withdraws the reports of a missing route to an address's network, which came during an outage.
    pub(crate) fn on_route_restored(&mut self, peer: SocketAddr) {
        if let Some(network) = self.networks.containing(peer) {
            network.unrouted = 0;
        }
        if let Some(steps) = &mut self.steps {
            steps.set_unrouted(peer, false);
        }

        let range = range_of(peer.ip());
        if self.reports.get(&range).is_some_and(|report| report.reason != RouterReason::Prohibited) {
            self.reports.remove(&range);
        }
    }

    /// Records that an address was silent while the hosts of `lost` were too.
    pub(crate) fn on_lost_range(&mut self, peer: SocketAddr, lost: IpNet) {
        self.counts.lost_range = Some(lost);
        self.lost_ranges.insert(range_of(peer.ip()), lost);
    }

    pub(crate) fn on_prohibited(&mut self, peer: SocketAddr) {
        if let Some(network) = self.networks.containing(peer) {
            network.prohibited = network.prohibited.saturating_add(1);
        }
    }

    /// Records a port unreachable from another address than the probed one. True if that shows a firewall.
    ///
    /// A gateway without SNMP may report its own closed port from another interface (RFC 1812 section 4.3.2.4). So it takes
    /// two addresses, and those that can be the first or last host of a subnet do not count.
    pub(crate) fn on_rejected(&mut self, ip: IpAddr) -> bool {
        let may_be_gateway = matches!(ip, IpAddr::V4(ip) if matches!(ip.octets()[3] % 8, 1 | 6));
        !may_be_gateway && *self.first_rejected.entry(range_of(ip)).or_insert(ip) != ip
    }

    /// Keeps a router's report for the caller. True for the first about a network.
    pub(crate) fn on_router_report(&mut self, peer: SocketAddr, report: RouterReport) -> bool {
        self.reports.insert(range_of(peer.ip()), report).is_none()
    }
}
