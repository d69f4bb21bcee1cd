//! This host's links and routes, read from the kernel without sending a packet.
//!
//! The module changes nothing. `quire_coordinator::discovery::routers` decides which links are swept, except
//! that [`own_view`] leaves out links that cannot hold a printer: loopback, and the bridges of containers and
//! virtual machines.

pub(crate) mod distance;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use ipnet::IpNet;
use quire_coordinator::discovery::routers::{self, MAX_NEIGHBOURS, RouterView};
use quire_platform::{HostAddress, HostInterface, routes};
use quire_proto::address::Mac;

/// Limit on the routes read from the kernel; a host with more is an internet router.
const MAX_ROUTES: usize = 4_096;

/// This host's addresses that meet a condition, with their prefix lengths.
fn networks(wanted: impl Fn(&HostAddress) -> bool) -> impl Iterator<Item = IpNet> {
    routes::addresses().into_iter().filter(move |address| wanted(address)).map(|address| address.network)
}

/// The prefixes of this host's links that are up, including loopback.
pub(crate) fn links() -> Vec<IpNet> {
    networks(|address| address.running).map(|net| net.trunc()).collect()
}

/// The prefixes of the links that connect this host to a site's network: no tunnels, and no host-internal links.
pub(crate) fn lans() -> Vec<IpNet> {
    networks(is_lan).map(|net| net.trunc()).collect()
}

/// This host's addresses on links that are down. The kernel keeps the route of an unplugged link and still
/// sends from its address.
pub(crate) fn down_link_addresses() -> Vec<IpAddr> {
    networks(|address| !address.running).map(|net| net.addr()).collect()
}

/// Whether the kernel has a route to the segment that does not start at one of the `down_addresses`, whose links
/// have no carrier. Connecting a UDP socket looks up the route and its source address, and sends nothing.
pub(crate) fn is_routed(segment: IpNet, down_addresses: &[IpAddr]) -> bool {
    /// The port of SNMP; any would do.
    const PORT: u16 = 161;

    // Older kernels take the network's own address for a broadcast, and refuse it.
    let host = segment.hosts().next().unwrap_or(segment.addr());
    let any: IpAddr = match host {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };

    let source = UdpSocket::bind(SocketAddr::new(any, 0)).and_then(|socket| {
        socket.connect(SocketAddr::new(host, PORT))?;
        socket.local_addr()
    });
    source.is_ok_and(|source| !down_addresses.contains(&source.ip()))
}

/// This host's links and routes, to detect a change.
#[derive(Default, PartialEq)]
pub struct HostRouting {
    links: Vec<IpNet>,
    /// The destination and the gateway of each route.
    routes: Vec<(IpNet, IpAddr)>,
}

impl HostRouting {
    pub(crate) fn read() -> HostRouting {
        let routes = routes::gateway_routes().into_iter().map(|route| (route.to, route.next));
        HostRouting { links: links(), routes: routes.collect() }
    }

    /// The destinations of the routes that lead into a segment.
    pub(crate) fn routes_into(&self, segment: IpNet) -> impl Iterator<Item = IpNet> {
        self.routes.iter().map(|(to, _)| *to).filter(move |to| segment.contains(to))
    }
}

/// Addresses that answered ARP or ND. Empty if the kernel's table cannot be read.
pub(crate) fn neighbours() -> BTreeSet<IpAddr> {
    neighbour_table().into_iter().map(|(ip, _)| ip).collect()
}

/// The [`neighbours`] with their MAC addresses.
pub(crate) fn neighbour_table() -> Vec<(IpAddr, Mac)> {
    let table = routes::neighbours()
        .inspect_err(|error| tracing::debug!(%error, "cannot read the kernel's neighbour table"));
    table.into_iter().flatten().collect()
}

/// One address of this host on a LAN.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LanInterface {
    pub(crate) index: u32,
    pub(crate) address: IpAddr,
}

/// This host's addresses on its LANs: at most one IPv4 and one IPv6 address per interface.
pub(crate) fn lan_interfaces() -> Vec<LanInterface> {
    let lans = routes::addresses().into_iter().filter(is_lan);
    let mut interfaces: Vec<LanInterface> =
        lans.map(|lan| LanInterface { index: lan.interface.index, address: lan.network.addr() }).collect();

    interfaces.sort_unstable();
    interfaces.dedup_by_key(|interface| (interface.index, interface.address.is_ipv4()));
    interfaces
}

/// This machine as a router at distance 0: addresses and links that may hold printers, and its gateways.
pub(crate) fn own_view() -> RouterView {
    let own: Vec<IpNet> = networks(leads_outside).collect();
    let routes = routes::gateway_routes().into_iter().filter(|route| !is_host_internal(&route.interface));
    RouterView {
        forwarding: None,
        addresses: own.iter().map(IpNet::addr).collect(),
        attached: own.iter().map(IpNet::trunc).collect(),
        routes: routes.map(|route| (route.to, route.next)).take(MAX_ROUTES).collect(),
        adjacent: BTreeSet::new(),
        neighbours: neighbours().into_iter().take(MAX_NEIGHBOURS).collect(),
    }
}

fn is_lan(address: &HostAddress) -> bool {
    leads_outside(address) && !address.point_to_point
}

fn leads_outside(address: &HostAddress) -> bool {
    address.running && !address.loopback && !is_host_internal(&address.interface)
}

/// True for an interface that ends inside this host.
fn is_host_internal(interface: &HostInterface) -> bool {
    interface.host_internal || routers::is_virtual_interface(&interface.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_bridge_interfaces_count_as_internal_to_the_host() {
        let internal = |name: &str, host_internal| {
            is_host_internal(&HostInterface { index: 1, name: name.into(), host_internal })
        };
        assert!(internal("docker0", false) && internal("br-x", true) && !internal("eth0", false));
    }

    #[test]
    fn loopback_is_listed_as_a_local_network_but_left_out_of_router_exploration() {
        let loopback: IpNet = "127.0.0.0/8".parse().unwrap();
        assert!(links().contains(&loopback), "{:?}", links());
        assert!(!own_view().attached.contains(&loopback));
    }
}
