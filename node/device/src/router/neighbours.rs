//! Adjacent routers from LLDP's remote table (IEEE 802.1AB, LLDP-MIB) and Cisco's CDP cache (CISCO-CDP-MIB).
//!
//! Only neighbours that advertise routing count, because switches, phones and printers speak both protocols,
//! too.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use quire_snmp::ValueRef;

use super::parse_bytes;
use crate::read::answers::{SnmpAnswers, number};

/// lldpRemSysCapEnabled, by time mark, local port and remote index: BITS, router(4).
const LLDP_CAPABILITIES: &[u32] = &[1, 0, 8802, 1, 1, 2, 1, 4, 1, 1, 12];
/// lldpRemManAddrIfSubtype, by the same three, then the address's subtype and bytes. Only the index is used, so any
/// column of that table would do.
const LLDP_ADDRESS: &[u32] = &[1, 0, 8802, 1, 1, 2, 1, 4, 2, 1, 3];
/// cdpCacheAddressType, by ifIndex and device index: ip(1), ipv6(20).
const CDP_ADDRESS_TYPE: &[u32] = &[1, 3, 6, 1, 4, 1, 9, 9, 23, 1, 2, 1, 1, 3];
/// cdpCacheAddress, in network order.
const CDP_ADDRESS: &[u32] = &[1, 3, 6, 1, 4, 1, 9, 9, 23, 1, 2, 1, 1, 4];
/// cdpCacheCapabilities: four bytes, of which the lowest bit means "router".
const CDP_CAPABILITIES: &[u32] = &[1, 3, 6, 1, 4, 1, 9, 9, 23, 1, 2, 1, 1, 9];

pub(super) const LLDP_COLUMNS: [&[u32]; 2] = [LLDP_CAPABILITIES, LLDP_ADDRESS];
pub(super) const CDP_COLUMNS: [&[u32]; 3] = [CDP_ADDRESS_TYPE, CDP_ADDRESS, CDP_CAPABILITIES];

/// The addresses at which adjacent routers can be queried.
pub(super) fn routers(answers: &SnmpAnswers) -> BTreeSet<IpAddr> {
    lldp_routers(answers).into_iter().chain(cdp_routers(answers)).collect()
}

/// Returns every address of each router. One would do, but it is not known which of them answers.
fn lldp_routers(answers: &SnmpAnswers) -> Vec<IpAddr> {
    let is_router = |neighbour: &[u32]| match answers.cell(LLDP_CAPABILITIES, neighbour) {
        Some(ValueRef::Octets(bits)) => has_bit(bits, 4),
        // A neighbour that reports no capabilities does not count as a router.
        _ => false,
    };

    let rows = answers.rows(LLDP_ADDRESS);
    let addresses = rows.filter_map(|(index, _)| {
        let (neighbour, address) = index.arcs().split_at_checked(3)?;
        if is_router(neighbour) { parse_lldp_address(address) } else { None }
    });
    addresses.collect()
}

/// Parses AddressFamilyNumbers (ipV4(1), ipV6(2)) and the address's bytes. A length precedes the bytes, but not on
/// every device.
fn parse_lldp_address(index: &[u32]) -> Option<IpAddr> {
    let (family, rest) = index.split_first()?;
    let body = match (family, rest) {
        (1, [4, body @ ..]) if body.len() == 4 => body,
        (2, [16, body @ ..]) if body.len() == 16 => body,
        (_, body) => body,
    };

    match (family, body.len()) {
        (1, 4) => Some(Ipv4Addr::from(parse_bytes::<4>(body)?.0).into()),
        (2, 16) => Some(Ipv6Addr::from(parse_bytes::<16>(body)?.0).into()),
        (_, _) => None,
    }
}

/// BITS of RFC 2578 section 7.1.4: bit 0 is the highest bit of the first byte.
fn has_bit(bits: &[u8], bit: usize) -> bool {
    bits.get(bit / 8).is_some_and(|byte| byte & (0x80 >> (bit % 8)) != 0)
}

fn cdp_routers(answers: &SnmpAnswers) -> Vec<IpAddr> {
    let rows = answers.table([CDP_ADDRESS, CDP_CAPABILITIES, CDP_ADDRESS_TYPE]).into_iter();
    let addresses = rows.filter_map(|(_, [address, capabilities, kind])| {
        let Some(ValueRef::Octets(address)) = address else { return None };
        let is_router = matches!(capabilities, Some(ValueRef::Octets(bits)) if bits.last()? & 1 == 1);
        match (is_router, kind.and_then(number)) {
            (true, Some(1)) => <[u8; 4]>::try_from(address).ok().map(IpAddr::from),
            (true, Some(20)) => <[u8; 16]>::try_from(address).ok().map(IpAddr::from),
            (_, _) => None,
        }
    });
    addresses.collect()
}
