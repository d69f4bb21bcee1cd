//! This host's links and routes, read from the kernel without sending a packet.
//!
//! The module changes nothing. `quire_coordinator::discovery::routers` decides which links are swept, except
//! that [`own_view`] leaves out links that cannot hold a printer: loopback, and the bridges of containers and
//! virtual machines.

pub(crate) mod distance;

use std::collections::BTreeSet;
use std::net::IpAddr;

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

/// The prefixes on this machine's own links that run, loopback included.
pub(crate) fn links() -> Vec<IpNet> {
    networks(|address| address.running).map(|net| net.trunc()).collect()
}

/// Those of them that make it a part of a site's network: no tunnels, and none that end inside this machine.
pub(crate) fn lans() -> Vec<IpNet> {
    networks(|address| leads_outside(address) && !address.point_to_point).map(|net| net.trunc()).collect()
}

/// This host's addresses on links that are down. The kernel keeps the route of an unplugged link and still
/// sends from its address.
pub(crate) fn down_link_addresses() -> Vec<IpAddr> {
    networks(|address| !address.running).map(|net| net.addr()).collect()
}

/// Addresses that answered ARP or ND; empty where the kernel does not tell.
pub(crate) fn neighbours() -> BTreeSet<IpAddr> {
    neighbour_table().into_iter().map(|(ip, _)| ip).collect()
}

/// The same with their MAC addresses.
pub(crate) fn neighbour_table() -> Vec<(IpAddr, Mac)> {
    let table = routes::neighbours()
        .inspect_err(|error| tracing::debug!(%error, "the kernel's neighbours are not known"));
    table.into_iter().flatten().collect()
}

/// This host's address on each of its LANs, with the interface's index: one of each kind for an interface.
pub(crate) fn lan_interfaces() -> Vec<(u32, IpAddr)> {
    let lans =
        routes::addresses().into_iter().filter(|address| leads_outside(address) && !address.point_to_point);
    let mut interfaces: Vec<_> =
        lans.map(|address| (address.interface.index, address.network.addr())).collect();
    interfaces.sort_unstable();
    interfaces.dedup_by_key(|(index, ip)| (*index, ip.is_ipv4()));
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
    fn bridges_of_containers_end_inside_this_host() {
        let internal = |name: &str, host_internal| {
            is_host_internal(&HostInterface { index: 1, name: name.into(), host_internal })
        };
        assert!(internal("docker0", false) && internal("br-x", true) && !internal("eth0", false));
    }

    #[test]
    fn loopback_is_a_link_but_never_explored() {
        let loopback: IpNet = "127.0.0.0/8".parse().unwrap();
        assert!(links().contains(&loopback), "{:?}", links());
        assert!(!own_view().attached.contains(&loopback));
    }
}
