//! This host's addresses, routes and neighbours, from the IP Helper API. No packet is sent.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::{io, ptr};

use ipnet::IpNet;
use quire_proto::address::Mac;
use windows_sys::Win32::NetworkManagement::IpHelper::{
    FreeMibTable, GetIfEntry2, GetIpForwardTable2, GetIpNetTable2, GetUnicastIpAddressTable, IF_TYPE_PPP,
    IF_TYPE_PROP_VIRTUAL, IF_TYPE_SOFTWARE_LOOPBACK, IF_TYPE_TUNNEL, MIB_IF_ROW2, MIB_IPFORWARD_ROW2,
    MIB_IPNET_ROW2, MIB_UNICASTIPADDRESS_ROW,
};
use windows_sys::Win32::NetworkManagement::Ndis::{IfOperStatusUp, NET_LUID_LH};
use windows_sys::Win32::Networking::WinSock::{ADDRESS_FAMILY, AF_INET, AF_INET6, NlnsProbe, SOCKADDR_INET};

use super::ffi::{check_code, text_in};
use crate::{GatewayRoute, HostAddress, HostInterface};

/// Parts of the names and descriptions of adapters that lead to containers and virtual machines on this host. Other
/// `vEthernet` adapters are the host's own link to its LAN.
const HOST_INTERNAL: [&str; 5] =
    ["vEthernet (Default Switch)", "vEthernet (WSL", "vEthernet (nat)", "for VMnet", "VirtualBox Host-Only"];

/// The layout of the API's tables.
#[repr(C)]
struct Table<Row> {
    count: u32,
    first: [Row; 0],
}

/// Copies the rows of both address families' tables. The IPv6 table may be missing.
///
/// # Safety
/// `T` is a table of `Row`s, and `get` allocates one.
unsafe fn table_rows<T, Row: Copy>(
    get: unsafe extern "system" fn(ADDRESS_FAMILY, *mut *mut T) -> u32,
) -> io::Result<Vec<Row>> {
    let copy = |family| -> io::Result<Vec<Row>> {
        let mut table = ptr::null_mut();
        // SAFETY: a table has `count` rows, and is freed after they have been copied.
        unsafe {
            check_code(get(family, &raw mut table))?;
            let table = table.cast::<Table<Row>>();
            let rows =
                std::slice::from_raw_parts((&raw const (*table).first).cast(), (*table).count as usize)
                    .to_vec();
            FreeMibTable(table.cast());
            Ok(rows)
        }
    };

    match (copy(AF_INET), copy(AF_INET6)) {
        (Err(error), Err(_)) => Err(error),
        (v4, v6) => Ok(v4.into_iter().chain(v6).flatten().collect()),
    }
}

fn ip(address: SOCKADDR_INET) -> Option<IpAddr> {
    // SAFETY: the family determines which member of the union is set, and all members are plain numbers.
    unsafe {
        match address.si_family {
            AF_INET => Some(Ipv4Addr::from(address.Ipv4.sin_addr.S_un.S_addr.to_ne_bytes()).into()),
            AF_INET6 => Some(address.Ipv6.sin6_addr.u.Byte.into()),
            _ => None,
        }
    }
}

fn adapter(id: NET_LUID_LH) -> Option<MIB_IF_ROW2> {
    let mut row = MIB_IF_ROW2 { InterfaceLuid: id, ..Default::default() };
    // SAFETY: the call fills the row.
    check_code(unsafe { GetIfEntry2(&raw mut row) }).ok().map(|()| row)
}

fn interface(adapter: &MIB_IF_ROW2) -> HostInterface {
    let name = text_in(&adapter.Alias);
    let description = text_in(&adapter.Description);
    let host_internal = HOST_INTERNAL.iter().any(|part| name.contains(part) || description.contains(part));
    HostInterface { name, index: adapter.InterfaceIndex, host_internal }
}

/// The addresses of all interfaces; empty if they cannot be listed.
#[must_use]
pub fn addresses() -> Vec<HostAddress> {
    // SAFETY: this function's table has rows of this type.
    let rows = unsafe { table_rows::<_, MIB_UNICASTIPADDRESS_ROW>(GetUnicastIpAddressTable) };

    let address = |row: MIB_UNICASTIPADDRESS_ROW| {
        let adapter = adapter(row.InterfaceLuid)?;
        Some(HostAddress {
            interface: interface(&adapter),
            network: IpNet::new(ip(row.Address)?, row.OnLinkPrefixLength).ok()?,
            running: adapter.OperStatus == IfOperStatusUp,
            loopback: adapter.Type == IF_TYPE_SOFTWARE_LOOPBACK,
            point_to_point: matches!(adapter.Type, IF_TYPE_PPP | IF_TYPE_TUNNEL | IF_TYPE_PROP_VIRTUAL),
        })
    };
    rows.into_iter().flatten().filter_map(address).collect()
}

/// The routes that lead through a gateway.
#[must_use]
pub fn gateway_routes() -> Vec<GatewayRoute> {
    // SAFETY: this function's table has rows of this type.
    let rows = unsafe { table_rows::<_, MIB_IPFORWARD_ROW2>(GetIpForwardTable2) };

    let route = |row: MIB_IPFORWARD_ROW2| {
        let next = ip(row.NextHop).filter(|next| !next.is_unspecified())?;
        let to = IpNet::new(ip(row.DestinationPrefix.Prefix)?, row.DestinationPrefix.PrefixLength).ok()?;
        let adapter = adapter(row.InterfaceLuid).filter(|adapter| adapter.OperStatus == IfOperStatusUp)?;
        Some(GatewayRoute { interface: interface(&adapter), to: to.trunc(), next })
    };
    rows.into_iter().flatten().filter_map(route).collect()
}

/// The addresses that answered ARP or ND.
pub fn neighbours() -> io::Result<BTreeMap<IpAddr, Mac>> {
    // SAFETY: this function's table has rows of this type.
    let rows = unsafe { table_rows::<_, MIB_IPNET_ROW2>(GetIpNetTable2) }?;

    let neighbour = |row: MIB_IPNET_ROW2| {
        if row.State < NlnsProbe {
            return None;
        }

        // Broadcast and multicast addresses have permanent entries, whose group bit `Mac` refuses.
        let mac = Mac::new(row.PhysicalAddress.get(..row.PhysicalAddressLength as usize)?)?;
        Some((ip(row.Address)?, mac))
    };
    Ok(rows.into_iter().filter_map(neighbour).collect())
}
