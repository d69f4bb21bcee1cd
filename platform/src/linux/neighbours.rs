//! The kernel's ARP and ND tables: the hosts that recently answered on this host's own links.
//!
//! They are read through netlink (rtnetlink(7), RTM_GETNEIGH), because /proc has only the IPv4 table. No
//! packet is sent to the network.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsRawFd as _;

use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, recv, sendto, setsockopt, socket,
    sockopt,
};
use nix::sys::time::{TimeVal, TimeValLike as _};
use quire_proto::address::Mac;

// From linux/netlink.h and linux/rtnetlink.h.
const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
const RTM_NEWNEIGH: u16 = 28;
const RTM_GETNEIGH: u16 = 30;
const NLM_F_REQUEST: u16 = 1;
const NLM_F_DUMP: u16 = 0x300;

// From linux/neighbour.h: the attributes for the IP address and the hardware address.
const NDA_DST: u16 = 1;
const NDA_LLADDR: u16 = 2;
/// The states of a neighbour that has answered: reachable, stale, delay, probe and permanent.
const ANSWERED_STATES: u16 = 0x02 | 0x04 | 0x08 | 0x10 | 0x80;

/// Size of a message header: length, type, flags, sequence number, port.
const NLMSG_HEADER_BYTES: usize = 16;
/// Size of `ndmsg`: family, padding, interface, state, flags, type.
const NDMSG_BYTES: usize = 12;

/// A dump comes in pages of at most 32 KB.
const PAGE_BYTES: usize = 1 << 16;
/// Far more pages than the kernel's largest default table (1,024 entries for each family) fills.
const MAX_PAGES: usize = 1_024;
/// The kernel answers at once, unless something is broken.
const NETLINK_TIMEOUT_MS: i64 = 500;

/// The addresses that answered ARP or ND, with their MAC addresses.
pub fn neighbours() -> io::Result<BTreeMap<IpAddr, Mac>> {
    let kernel = socket(
        AddressFamily::Netlink,
        SockType::Raw,
        SockFlag::SOCK_CLOEXEC,
        Some(SockProtocol::NetlinkRoute),
    )?;
    setsockopt(&kernel, sockopt::ReceiveTimeout, &TimeVal::milliseconds(NETLINK_TIMEOUT_MS))?;
    sendto(kernel.as_raw_fd(), &dump_request(), &NetlinkAddr::new(0, 0), MsgFlags::empty())?;

    let mut found = BTreeMap::new();
    let mut page = vec![0; PAGE_BYTES];
    for _ in 0..MAX_PAGES {
        let length = recv(kernel.as_raw_fd(), &mut page, MsgFlags::empty())?;
        if parse_page(&page[..length], &mut found) {
            break;
        }
    }
    Ok(found)
}

/// A request for the neighbours of all address families on all interfaces.
fn dump_request() -> Vec<u8> {
    let length = u32::try_from(NLMSG_HEADER_BYTES + NDMSG_BYTES).unwrap_or(0);
    let mut message = Vec::with_capacity(NLMSG_HEADER_BYTES + NDMSG_BYTES);
    message.extend(length.to_ne_bytes());
    message.extend(RTM_GETNEIGH.to_ne_bytes());
    message.extend((NLM_F_REQUEST | NLM_F_DUMP).to_ne_bytes());
    message.resize(NLMSG_HEADER_BYTES + NDMSG_BYTES, 0);
    message
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    bytes.get(at..at + 2)?.try_into().ok().map(u16::from_ne_bytes)
}

/// Adds the neighbours in one page to `found`. Returns true at the end of the dump.
fn parse_page(mut page: &[u8], found: &mut BTreeMap<IpAddr, Mac>) -> bool {
    while let Some(length) = page.get(..4).and_then(|bytes| bytes.try_into().ok()).map(u32::from_ne_bytes) {
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        let Some(message) = page.get(..length).filter(|message| message.len() >= NLMSG_HEADER_BYTES) else {
            return true;
        };

        match u16_at(message, 4) {
            Some(NLMSG_DONE | NLMSG_ERROR) | None => return true,
            Some(RTM_NEWNEIGH) => found.extend(parse_neighbour(&message[NLMSG_HEADER_BYTES..])),
            Some(_) => {}
        }
        // Messages begin at multiples of four.
        page = page.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    false
}

fn parse_neighbour(body: &[u8]) -> Option<(IpAddr, Mac)> {
    let state = u16_at(body, 8)?;
    if state & ANSWERED_STATES == 0 {
        return None;
    }

    let mut address = None;
    let mut mac = None;
    let mut rest = body.get(NDMSG_BYTES..)?;
    while let Some(length) = u16_at(rest, 0)
        && let Some(kind) = u16_at(rest, 2)
    {
        let length = usize::from(length);
        let value = rest.get(4..length)?;
        match kind {
            NDA_DST => address = parse_ip(value),
            NDA_LLADDR => mac = Mac::new(value),
            _ => {}
        }
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
    }

    address.zip(mac)
}

fn parse_ip(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(|bytes| Ipv4Addr::from(bytes).into()),
        16 => <[u8; 16]>::try_from(bytes).ok().map(|bytes| Ipv6Addr::from(bytes).into()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.extend(u16::try_from(value.len() + 4).unwrap().to_ne_bytes());
        bytes.extend(kind.to_ne_bytes());
        bytes.extend(value);
        bytes.resize(bytes.len().next_multiple_of(4), 0);
        bytes
    }

    fn message(kind: u16, state: u16, attributes: &[Vec<u8>]) -> Vec<u8> {
        let mut body = vec![0; NDMSG_BYTES];
        body[8..10].copy_from_slice(&state.to_ne_bytes());
        body.extend(attributes.concat());

        let mut bytes = u32::try_from(NLMSG_HEADER_BYTES + body.len()).unwrap().to_ne_bytes().to_vec();
        bytes.extend(kind.to_ne_bytes());
        bytes.resize(NLMSG_HEADER_BYTES, 0);
        bytes.extend(body);
        bytes
    }

    #[test]
    fn neighbour_table_lists_only_hosts_that_answered_with_a_mac_address() {
        let mac = [0, 0x1b, 0xa9, 1, 2, 3];
        let entry = |address: &[u8], state, mac: &[u8]| {
            message(RTM_NEWNEIGH, state, &[attribute(NDA_DST, address), attribute(NDA_LLADDR, mac)])
        };
        let v6 = "fd00::7".parse::<Ipv6Addr>().unwrap();
        let page = [
            entry(&[10, 0, 0, 7], 0x04, &mac),
            entry(&[10, 0, 0, 8], 0x20, &mac),
            entry(&[10, 0, 0, 9], 0x02, &[0; 6]),
            message(RTM_NEWNEIGH, 0x01, &[attribute(NDA_DST, &[10, 0, 0, 10])]),
            entry(&v6.octets(), 0x02, &mac),
        ]
        .concat();

        let mut found = BTreeMap::new();
        assert!(!parse_page(&page, &mut found));
        let mac = Mac::new(&mac).unwrap();
        assert_eq!(found, [(IpAddr::from([10, 0, 0, 7]), mac), (v6.into(), mac)].into());

        assert!(parse_page(&message(NLMSG_DONE, 0, &[]), &mut found));
    }

    #[test]
    fn neighbour_table_of_this_host_can_be_read() {
        assert!(neighbours().is_ok());
    }

    proptest! {
        #[test]
        fn netlink_neighbour_parser_terminates_on_random_bytes(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let mut found = BTreeMap::new();
            parse_page(&bytes, &mut found);
            let _ = parse_neighbour(&bytes);
            prop_assert!(found.len() <= bytes.len());
        }
    }
}
