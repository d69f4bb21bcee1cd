//! The sans-IO state machine that reads one router's tables: attached networks, routes and neighbours.
//!
//! It reads the addresses first (ipAddrTable and ipAddressTable, which give the attached prefixes), then the
//! interface names (which tell real links from container bridges), then the routes (inetCidrRouteTable,
//! ipCidrRouteTable, ipRouteTable) and the ARP and ND entries, each from the newest table that has IPv4 rows.
//! Last come the adjacent routers from LLDP and CDP (`neighbours`). Every table is read up to a row limit: an
//! internet core router has a million routes, and the first ones are as useful as the last.
//!
//! Invariant: a [`RouterRead`] sends at most [`MAX_ROUTER_REQUESTS`] requests, whatever the router answers.

mod neighbour_table;
mod neighbours;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use quire_coordinator::discovery::routers::{RouterView, is_virtual_interface};
use quire_proto::address::Mac;
use quire_proto::oid::Oid;
use quire_snmp::{OtherValue, SnmpRequest, SnmpResponse, ValueRef};

use crate::RequestMiss;
use crate::mib::oids;
use crate::read::answers::{SnmpAnswers, number};
use crate::read::walk::Walk;

pub use neighbour_table::{NeighbourTable, read_neighbour_table};

/// Limit on the requests to one router. At the limit, the view holds what has been read.
///
/// With GETBULK, full tables take these requests, plus a few to find the empty tables:
/// - 103 for 1,024 addresses (three columns, 10 rows at a time)
/// - 52 for 1,024 interfaces (20 at a time)
/// - 26 for 512 routes (20 at a time), or 52 from ipRouteTable (three columns, 10 at a time)
/// - 52 for 1,024 neighbours (20 at a time)
/// - 26 for 128 neighbours each from LLDP and CDP (10 at a time)
///
/// Full IPv6 tables beside the IPv4 ones may take 78 more. With GETNEXT, each row takes a request.
pub const MAX_ROUTER_REQUESTS: usize = 300;

/// A core router has an address in each of hundreds of VLANs.
const ADDRESS_ROWS: u16 = 1_024;
const ADDRESS_REPETITIONS: u8 = 10;
const INTERFACE_ROWS: u16 = 1_024;
const INTERFACE_REPETITIONS: u8 = 20;
const ROUTE_ROWS: u16 = 512;
const ROUTE_REPETITIONS: u8 = 20;
/// For ipRouteTable, of which three columns are walked at a time.
const OLD_ROUTE_REPETITIONS: u8 = 10;
const NEIGHBOUR_ROWS: u16 = 1_024;
const NEIGHBOUR_REPETITIONS: u8 = 20;
const ADJACENT_ROWS: u16 = 128;
const ADJACENT_REPETITIONS: u8 = 10;

/// ipForwarding (RFC 4293): forwarding(1), notForwarding(2).
const IP_FORWARDING: &[u32] = &[1, 3, 6, 1, 2, 1, 4, 1];
/// ipAdEntIfIndex, by address.
const IP_AD_ENT_IF_INDEX: &[u32] = &[1, 3, 6, 1, 2, 1, 4, 20, 1, 2];
/// ipAdEntNetMask, by address.
const IP_AD_ENT_NET_MASK: &[u32] = &[1, 3, 6, 1, 2, 1, 4, 20, 1, 3];
/// ipAddressPrefix, by type, length and address; points into ipAddressPrefixTable.
const IP_ADDRESS_PREFIX: &[u32] = &[1, 3, 6, 1, 2, 1, 4, 34, 1, 5];
/// ipAddressPrefixOrigin, the column that ipAddressPrefix points at: by ifIndex, type, length, prefix, prefix length.
const IP_ADDRESS_PREFIX_ORIGIN: &[u32] = &[1, 3, 6, 1, 2, 1, 4, 32, 1, 5];
/// ifDescr, by ifIndex.
const IF_DESCR: &[u32] = &[1, 3, 6, 1, 2, 1, 2, 2, 1, 2];
/// ipRouteNextHop (RFC 1213), by destination.
const IP_ROUTE_NEXT_HOP: &[u32] = &[1, 3, 6, 1, 2, 1, 4, 21, 1, 7];
/// ipRouteType: direct(3), indirect(4).
const IP_ROUTE_TYPE: &[u32] = &[1, 3, 6, 1, 2, 1, 4, 21, 1, 8];
/// ipRouteMask.
const IP_ROUTE_MASK: &[u32] = &[1, 3, 6, 1, 2, 1, 4, 21, 1, 11];
/// ipCidrRouteType (RFC 2096), by destination, mask, TOS and next hop: local(3), remote(4).
const IP_CIDR_ROUTE_TYPE: &[u32] = &[1, 3, 6, 1, 2, 1, 4, 24, 4, 1, 6];
/// inetCidrRouteType (RFC 4292), by destination, prefix length, policy and next hop: local(3), remote(4).
const INET_CIDR_ROUTE_TYPE: &[u32] = &[1, 3, 6, 1, 2, 1, 4, 24, 7, 1, 8];
/// ipNetToMediaPhysAddress, by ifIndex and address.
const IP_NET_TO_MEDIA: &[u32] = &[1, 3, 6, 1, 2, 1, 4, 22, 1, 2];
/// ipNetToPhysicalPhysAddress, by ifIndex, type, length and address.
const IP_NET_TO_PHYSICAL: &[u32] = &[1, 3, 6, 1, 2, 1, 4, 35, 1, 4];

/// The types of a route in all three tables.
const LOCAL: i64 = 3;
const REMOTE: i64 = 4;

/// The steps, in order. An older table of a kind is read only if the newer one had no IPv4 rows. Some devices keep
/// only IPv6 in the tables that are meant for both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Addresses,
    Interfaces,
    InetCidrRoutes,
    IpCidrRoutes,
    IpRoutes,
    NetToPhysical,
    NetToMedia,
    Lldp,
    Cdp,
    Done,
}

/// One read of a router in progress.
#[derive(Debug)]
pub struct RouterRead {
    answers: SnmpAnswers,
    step: Step,
    walk: Walk,
    bulk: bool,
    request_count: usize,
    has_response: bool,
    retried_without_bulk: bool,
}

impl RouterRead {
    /// `bulk` says whether the protocol has GETBULK, which SNMPv1 does not.
    pub fn new(bulk: bool) -> RouterRead {
        let walk = walk_for(Step::Addresses, bulk);
        RouterRead {
            answers: SnmpAnswers::default(),
            step: Step::Addresses,
            walk,
            bulk,
            request_count: 0,
            has_response: false,
            retried_without_bulk: false,
        }
    }

    /// The next request, or `None` when the read has finished.
    pub fn poll_request(&mut self) -> Option<SnmpRequest> {
        while self.step != Step::Done && self.request_count < MAX_ROUTER_REQUESTS {
            if let Some(request) = self.walk.request() {
                self.request_count += 1;
                return Some(request);
            }
            self.step = self.next_step();
            self.walk = walk_for(self.step, self.bulk);
        }
        None
    }

    /// Handles the response to the last request, or the reason why there is none.
    pub fn handle(&mut self, answer: Result<SnmpResponse, RequestMiss>) {
        match answer {
            Ok(response) => {
                self.has_response = true;
                self.walk.handle(&response, &mut self.answers);
                self.bulk &= self.walk.uses_bulk();
            }
            // The router may fail only on a large GETBULK, so retry once with GETNEXT.
            Err(RequestMiss::Silent) if self.bulk && !self.retried_without_bulk => {
                self.retried_without_bulk = true;
                self.bulk = false;
                self.walk.disable_bulk();
            }
            Err(_) => self.step = Step::Done,
        }
    }

    /// True when the router has, or may have, more addresses or routes than were read.
    pub fn is_truncated(&self) -> bool {
        let tables = [
            (IP_AD_ENT_NET_MASK, ADDRESS_ROWS),
            (IP_ADDRESS_PREFIX, ADDRESS_ROWS),
            (INET_CIDR_ROUTE_TYPE, ROUTE_ROWS),
            (IP_CIDR_ROUTE_TYPE, ROUTE_ROWS),
            (IP_ROUTE_NEXT_HOP, ROUTE_ROWS),
        ];
        let is_full = tables.iter().any(|(root, limit)| self.answers.rows(root).len() >= usize::from(*limit));
        is_full || self.request_count >= MAX_ROUTER_REQUESTS
    }

    /// What has been read, or `None` if the router never answered.
    pub fn finish(self) -> Option<RouterView> {
        if !self.has_response {
            return None;
        }

        let mut view = RouterView {
            forwarding: self.answers.get(&oids::scalar(IP_FORWARDING)).and_then(number).map(|n| n == 1),
            ..RouterView::default()
        };
        let virtual_prefixes = add_addresses(&self.answers, &mut view);
        add_routes(&self.answers, &mut view);
        view.attached.retain(|prefix| !virtual_prefixes.contains(prefix));
        add_neighbours(&self.answers, &mut view.neighbours);
        view.adjacent = neighbours::routers(&self.answers);

        // The router is not its own neighbour or next hop.
        view.adjacent.retain(|ip| !view.addresses.contains(ip));
        view.neighbours.retain(|ip| !view.addresses.contains(ip));
        view.routes.retain(|(_, next_hop)| !next_hop.is_unspecified() && !view.addresses.contains(next_hop));
        Some(view)
    }

    fn next_step(&self) -> Step {
        // `address_offset` is the number of arcs in the index before the address.
        let has_v4 = |root: &[u32], address_offset: usize| {
            let is_v4 = |index: &Oid| {
                index
                    .arcs()
                    .get(address_offset..)
                    .and_then(parse_inet_address)
                    .is_some_and(|(ip, _)| ip.is_ipv4())
            };
            self.answers.rows(root).any(|(index, _)| is_v4(&index))
        };

        match self.step {
            Step::Addresses => Step::Interfaces,
            Step::Interfaces => Step::InetCidrRoutes,
            Step::InetCidrRoutes if has_v4(INET_CIDR_ROUTE_TYPE, 0) => Step::NetToPhysical,
            Step::InetCidrRoutes => Step::IpCidrRoutes,
            Step::IpCidrRoutes if self.answers.first(IP_CIDR_ROUTE_TYPE).is_some() => Step::NetToPhysical,
            Step::IpCidrRoutes => Step::IpRoutes,
            Step::IpRoutes => Step::NetToPhysical,
            Step::NetToPhysical if has_v4(IP_NET_TO_PHYSICAL, 1) => Step::Lldp,
            Step::NetToPhysical => Step::NetToMedia,
            Step::NetToMedia => Step::Lldp,
            Step::Lldp => Step::Cdp,
            Step::Cdp | Step::Done => Step::Done,
        }
    }
}

fn walk_for(step: Step, bulk: bool) -> Walk {
    let oids = |roots: &[&[u32]]| roots.iter().map(|root| oids::oid(root)).collect::<Vec<Oid>>();
    let columns = |roots: &[&[u32]], rows, repetitions| Walk::new(&[], &oids(roots), rows, repetitions, bulk);

    match step {
        Step::Addresses => {
            let address_columns = oids(&[IP_AD_ENT_IF_INDEX, IP_AD_ENT_NET_MASK, IP_ADDRESS_PREFIX]);
            Walk::new(&oids(&[IP_FORWARDING]), &address_columns, ADDRESS_ROWS, ADDRESS_REPETITIONS, bulk)
        }
        Step::Interfaces => columns(&[IF_DESCR], INTERFACE_ROWS, INTERFACE_REPETITIONS),
        Step::InetCidrRoutes => columns(&[INET_CIDR_ROUTE_TYPE], ROUTE_ROWS, ROUTE_REPETITIONS),
        Step::IpCidrRoutes => columns(&[IP_CIDR_ROUTE_TYPE], ROUTE_ROWS, ROUTE_REPETITIONS),
        Step::IpRoutes => {
            columns(&[IP_ROUTE_NEXT_HOP, IP_ROUTE_TYPE, IP_ROUTE_MASK], ROUTE_ROWS, OLD_ROUTE_REPETITIONS)
        }
        Step::NetToPhysical => columns(&[IP_NET_TO_PHYSICAL], NEIGHBOUR_ROWS, NEIGHBOUR_REPETITIONS),
        Step::NetToMedia => columns(&[IP_NET_TO_MEDIA], NEIGHBOUR_ROWS, NEIGHBOUR_REPETITIONS),
        Step::Lldp => columns(&neighbours::LLDP_COLUMNS, ADJACENT_ROWS, ADJACENT_REPETITIONS),
        Step::Cdp => columns(&neighbours::CDP_COLUMNS, ADJACENT_ROWS, ADJACENT_REPETITIONS),
        Step::Done => columns(&[], 0, 1),
    }
}

/// Adds the router's own addresses and the prefixes of its links. Returns the prefixes of virtual interfaces, which lead
/// into the router's own machine.
fn add_addresses(answers: &SnmpAnswers, view: &mut RouterView) -> BTreeSet<IpNet> {
    let is_virtual = |interface: Option<u32>| {
        let name = interface.and_then(|n| answers.cell(IF_DESCR, &[n]));
        matches!(name, Some(ValueRef::Octets(name)) if is_virtual_interface(&String::from_utf8_lossy(name)))
    };
    let mut virtual_prefixes = BTreeSet::new();
    let mut add_prefix = |net: Option<IpNet>, interface: Option<u32>| {
        let Some(net) = net.map(|net| net.trunc()) else { return };
        if is_virtual(interface) {
            virtual_prefixes.insert(net);
        } else {
            view.attached.insert(net);
        }
    };

    // ipAddrTable.
    for (index, mask) in answers.rows(IP_AD_ENT_NET_MASK) {
        let Some((ip, [])) = parse_ipv4(index.arcs()) else { continue };
        view.addresses.insert(ip.into());

        let interface = answers.cell(IP_AD_ENT_IF_INDEX, index.arcs()).and_then(number);
        let net = ip_address(mask).and_then(|mask| IpNet::with_netmask(ip.into(), mask.into()).ok());
        add_prefix(net, interface.and_then(|n| u32::try_from(n).ok()));
    }

    // ipAddressTable.
    for (index, pointer) in answers.rows(IP_ADDRESS_PREFIX) {
        let Some((ip, _)) = parse_inet_address(index.arcs()) else { continue };
        view.addresses.insert(ip);

        let Some(pointer) = pointer.object_id() else { continue };
        let Some([interface, prefix @ ..]) = pointer.arcs().strip_prefix(IP_ADDRESS_PREFIX_ORIGIN) else {
            continue;
        };
        if let Some((_, [length])) = parse_inet_address(prefix) {
            add_prefix(ip_net(ip, *length), Some(*interface));
        }
    }

    virtual_prefixes
}

struct RouteEntry {
    destination: IpNet,
    next_hop: IpAddr,
}

fn add_routes(answers: &SnmpAnswers, view: &mut RouterView) {
    for (index, kind) in answers.rows(INET_CIDR_ROUTE_TYPE) {
        add_route(parse_inet_cidr_route(index.arcs()), kind, view);
    }

    for (index, kind) in answers.rows(IP_CIDR_ROUTE_TYPE) {
        add_route(parse_ip_cidr_route(index.arcs()), kind, view);
    }

    for (index, cells) in answers.table([IP_ROUTE_NEXT_HOP, IP_ROUTE_TYPE, IP_ROUTE_MASK]) {
        let [Some(next_hop), Some(kind), Some(mask)] = cells else { continue };
        add_route(parse_ip_route(index.arcs(), mask, next_hop), kind, view);
    }
}

fn add_route(route: Option<RouteEntry>, kind: ValueRef<'_>, view: &mut RouterView) {
    let Some(RouteEntry { destination, next_hop }) = route else { return };
    match number(kind) {
        Some(LOCAL) => {
            view.attached.insert(destination.trunc());
        }
        Some(REMOTE) => {
            view.routes.insert((destination.trunc(), next_hop));
        }
        _ => {}
    }
}

fn add_neighbours(answers: &SnmpAnswers, neighbours: &mut BTreeSet<IpAddr>) {
    // An entry without a hardware address never answered, and one with all ones is the broadcast address.
    let is_host = |mac: ValueRef<'_>| matches!(mac, ValueRef::Octets(mac) if Mac::new(mac).is_some());

    for (index, _) in answers.rows(IP_NET_TO_PHYSICAL).filter(|(_, mac)| is_host(*mac)) {
        if let Some((ip, [])) = index.arcs().get(1..).and_then(parse_inet_address) {
            neighbours.insert(ip);
        }
    }

    for (index, _) in answers.rows(IP_NET_TO_MEDIA).filter(|(_, mac)| is_host(*mac)) {
        if let Some((ip, [])) = index.arcs().get(1..).and_then(parse_ipv4) {
            neighbours.insert(ip.into());
        }
    }
}

/// Parses an index of inetCidrRouteTable: destination, prefix length, policy, next hop.
fn parse_inet_cidr_route(index: &[u32]) -> Option<RouteEntry> {
    let (destination, rest) = parse_inet_address(index)?;
    let (prefix_length, rest) = rest.split_first()?;
    let (policy_length, rest) = rest.split_first()?;
    let next_hop = match rest.get(usize::try_from(*policy_length).ok()?..)? {
        // RFC 4292: a route that is not remote has no next hop, which is written as type unknown(0).
        [0, 0] => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        arcs => parse_inet_address(arcs)?.0,
    };
    Some(RouteEntry { destination: ip_net(destination, *prefix_length)?, next_hop })
}

/// Parses an index of ipCidrRouteTable: destination, mask, TOS, next hop.
fn parse_ip_cidr_route(index: &[u32]) -> Option<RouteEntry> {
    let (destination, rest) = parse_ipv4(index)?;
    let (mask, rest) = parse_ipv4(rest)?;
    let (next_hop, _) = parse_ipv4(rest.get(1..)?)?;
    let destination = IpNet::with_netmask(destination.into(), mask.into()).ok()?;
    Some(RouteEntry { destination, next_hop: next_hop.into() })
}

/// Parses a row of ipRouteTable, whose index is the destination.
fn parse_ip_route(index: &[u32], mask: ValueRef<'_>, next_hop: ValueRef<'_>) -> Option<RouteEntry> {
    let Some((destination, [])) = parse_ipv4(index) else { return None };
    let destination = IpNet::with_netmask(destination.into(), ip_address(mask)?.into()).ok()?;
    Some(RouteEntry { destination, next_hop: ip_address(next_hop)?.into() })
}

fn ip_net(ip: IpAddr, prefix_length: u32) -> Option<IpNet> {
    IpNet::new(ip, u8::try_from(prefix_length).ok()?).ok()
}

/// The value of an IpAddress.
fn ip_address(value: ValueRef<'_>) -> Option<Ipv4Addr> {
    match value {
        ValueRef::Other(OtherValue::Address(bytes)) => Some(bytes.into()),
        _ => None,
    }
}

/// Parses four arcs as an address, and returns the remaining arcs with it.
fn parse_ipv4(arcs: &[u32]) -> Option<(Ipv4Addr, &[u32])> {
    let (bytes, rest) = parse_bytes::<4>(arcs)?;
    Some((bytes.into(), rest))
}

/// Parses an index's InetAddressType, length and InetAddress (RFC 4001), and returns the remaining arcs with it. The
/// zone of a zoned address is dropped.
fn parse_inet_address(arcs: &[u32]) -> Option<(IpAddr, &[u32])> {
    let [kind, length, body @ ..] = arcs else { return None };
    let rest = body.get(usize::try_from(*length).ok()?..)?;
    match (kind, length) {
        (1, 4) | (3, 8) => Some((parse_ipv4(body)?.0.into(), rest)),
        (2, 16) | (4, 20) => Some((Ipv6Addr::from(parse_bytes::<16>(body)?.0).into(), rest)),
        (_, _) => None,
    }
}

fn parse_bytes<const N: usize>(arcs: &[u32]) -> Option<([u8; N], &[u32])> {
    let (head, rest) = arcs.split_first_chunk::<N>()?;
    let mut bytes = [0; N];
    for (byte, arc) in bytes.iter_mut().zip(head) {
        *byte = u8::try_from(*arc).ok()?;
    }
    Some((bytes, rest))
}

#[cfg(test)]
mod tests;
