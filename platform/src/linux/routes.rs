//! This host's addresses, routes and neighbours, from the kernel. No packet is sent.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;

pub use super::neighbours::neighbours;
use crate::{GatewayRoute, HostAddress, HostInterface};

/// The addresses of all interfaces; empty if they cannot be listed.
#[must_use]
pub fn addresses() -> Vec<HostAddress> {
    let address = |entry: InterfaceAddress| {
        Some(HostAddress {
            interface: host_interface(&entry.interface_name),
            network: network(&entry)?,
            running: entry.flags.contains(InterfaceFlags::IFF_UP | InterfaceFlags::IFF_RUNNING),
            loopback: entry.flags.contains(InterfaceFlags::IFF_LOOPBACK),
            point_to_point: entry.flags.contains(InterfaceFlags::IFF_POINTOPOINT),
        })
    };
    getifaddrs().into_iter().flatten().filter_map(address).collect()
}

/// The routes that lead through a gateway.
#[must_use]
pub fn gateway_routes() -> Vec<GatewayRoute> {
    let text = |path| std::fs::read_to_string(path).unwrap_or_default();
    v4_routes(&text("/proc/net/route")).chain(v6_routes(&text("/proc/net/ipv6_route"))).collect()
}

/// On a host like this, `br-*` is a container bridge. On a router, `br-lan` would be the LAN.
fn host_interface(name: &str) -> HostInterface {
    let index = nix::net::if_::if_nametoindex(name).unwrap_or(0);
    HostInterface { name: name.to_owned(), index, host_internal: name.starts_with("br-") }
}

/// The address with its prefix length.
fn network(interface: &InterfaceAddress) -> Option<IpNet> {
    let address = ip(interface.address.as_ref()?)?;
    let mask = ip(interface.netmask.as_ref()?)?;
    match (address, mask) {
        (IpAddr::V4(address), IpAddr::V4(mask)) => Some(Ipv4Net::with_netmask(address, mask).ok()?.into()),
        (IpAddr::V6(address), IpAddr::V6(mask)) => Some(Ipv6Net::with_netmask(address, mask).ok()?.into()),
        _ => None,
    }
}

fn ip(address: &SockaddrStorage) -> Option<IpAddr> {
    address
        .as_sockaddr_in()
        .map(|v4| IpAddr::V4(v4.ip()))
        .or_else(|| address.as_sockaddr_in6().map(|v6| IpAddr::V6(v6.ip())))
}

/// Route flags in both `/proc` files (linux/route.h).
const RTF_UP: u32 = 1;
const RTF_GATEWAY: u32 = 2;
const RTF_REJECT: u32 = 0x200;

fn is_gateway_route(flags: &str) -> bool {
    u32::from_str_radix(flags, 16)
        .is_ok_and(|flags| flags & (RTF_UP | RTF_GATEWAY | RTF_REJECT) == RTF_UP | RTF_GATEWAY)
}

/// Parses `/proc/net/route`: Iface Destination Gateway Flags RefCnt Use Metric Mask ... Addresses are in the machine's
/// byte order.
fn v4_routes(text: &str) -> impl Iterator<Item = GatewayRoute> {
    let address = |hex: &str| u32::from_str_radix(hex, 16).ok().map(|n| Ipv4Addr::from(n.to_ne_bytes()));
    text.lines().filter_map(move |line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [interface, to, next, flags, _, _, _, mask, ..] = fields[..] else { return None };
        if !is_gateway_route(flags) {
            return None;
        }

        let to = Ipv4Net::with_netmask(address(to)?, address(mask)?).ok()?;
        Some(GatewayRoute {
            interface: host_interface(interface),
            to: to.trunc().into(),
            next: address(next)?.into(),
        })
    })
}

/// `/proc/net/ipv6_route`: destination, length, source, length, next hop, metric, counts, flags, interface; all in hex.
fn v6_routes(text: &str) -> impl Iterator<Item = GatewayRoute> {
    let address = |hex: &str| u128::from_str_radix(hex, 16).ok().map(Ipv6Addr::from);
    text.lines().filter_map(move |line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [to, length, _, _, next, _, _, _, flags, interface] = fields[..] else { return None };
        if !is_gateway_route(flags) {
            return None;
        }

        let to = Ipv6Net::new(address(to)?, u8::from_str_radix(length, 16).ok()?).ok()?;
        Some(GatewayRoute {
            interface: host_interface(interface),
            to: to.trunc().into(),
            next: address(next)?.into(),
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gateway_routes_are_parsed_from_the_proc_files() {
        let v4 = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n\
                  eth0\t00000000\t01644D0A\t0003\t0\t0\t0\t00000000\t0\t0\t0\n\
                  eth0\t00644D0A\t00000000\t0001\t0\t0\t0\tFCFFFFFF\t0\t0\t0\n\
                  docker0\t0000120A\t01644D0A\t0003\t0\t0\t0\t0000FFFF\t0\t0\t0\n\
                  eth1\t0000020A\t02644D0A\t0003\t0\t0\t0\t0000FFFF\t0\t0\t0\nbroken\n";
        let describe = |route: GatewayRoute| format!("{} {} {}", route.interface.name, route.to, route.next);

        let found: Vec<String> = v4_routes(v4).map(describe).collect();
        if cfg!(target_endian = "little") {
            let expected = [
                "eth0 0.0.0.0/0 10.77.100.1",
                "docker0 10.18.0.0/16 10.77.100.1",
                "eth1 10.2.0.0/16 10.77.100.2",
            ];
            assert_eq!(found, expected);
        }

        let zero = "0".repeat(32);
        let v6 = format!(
            "fd000002{z} 40 {zero} 00 fd000001{y}9 00000100 00000001 00000000 00000003 eth0\n\
             fe80{x} 40 {zero} 00 {zero} 00000100 00000001 00000000 00000001 eth0\n\
             {zero} 00 {zero} 00 {zero} ffffffff 00000001 00000000 00200200 lo\nfd 40\n",
            z = "0".repeat(24),
            y = "0".repeat(23),
            x = "0".repeat(28),
        );

        assert_eq!(v6_routes(&v6).map(describe).collect::<Vec<_>>(), ["eth0 fd00:2::/64 fd00:1::9"]);
    }
}
