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

pub use neighbour_table::read_neighbour_table;

/// The most questions to one router. By GETBULK: 1,024 addresses of three columns at 10 are 103, 1,024 interfaces at 20
/// another 52, 512 routes at 20 another 26 (ipRouteTable has three columns at 10: 52), 1,024 neighbours at 20 another 52,
/// 128 neighbours each by LLDP and CDP at 10 another 26, and some to find empty tables. Full tables of IPv6 beside those of
/// IPv4 may take 78 more, and by GETNEXT a row is a question; at the bound the view is what is known.
pub const MAX_ROUTER_REQUESTS: usize = 300;

/// A core router has one for each of hundreds of VLANs.
const ADDRESS_ROWS: u16 = 1_024;
const ADDRESS_REPETITIONS: u8 = 10;
const INTERFACE_ROWS: u16 = 1_024;
const INTERFACE_REPETITIONS: u8 = 20;
const ROUTE_ROWS: u16 = 512;
const ROUTE_REPETITIONS: u8 = 20;
/// Three columns at a time.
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

/// The steps, in order. A later table of a kind is asked only where the earlier one had nothing of IPv4: some devices keep
/// IPv6 alone in the tables that are for both.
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
    asked: usize,
    heard: bool,
    retried: bool,
}

impl RouterRead {
    /// `bulk` where the protocol has GETBULK (not SNMPv1).
    pub fn new(bulk: bool) -> RouterRead {
        let walk = walk(Step::Addresses, bulk);
        RouterRead {
            answers: SnmpAnswers::default(),
            step: Step::Addresses,
            walk,
            bulk,
            asked: 0,
            heard: false,
            retried: false,
        }
    }

    /// The next question; `None` when the read has finished.
    pub fn poll_request(&mut self) -> Option<SnmpRequest> {
        while self.step != Step::Done && self.asked < MAX_ROUTER_REQUESTS {
            if let Some(request) = self.walk.request() {
                self.asked += 1;
                return Some(request);
            }
            self.step = self.next();
            self.walk = walk(self.step, self.bulk);
        }
        None
    }

    /// Takes the answer to the last question, or that there is none.
    pub fn handle(&mut self, answer: Result<SnmpResponse, RequestMiss>) {
        match answer {
            Ok(response) => {
                self.heard = true;
                self.walk.handle(&response, &mut self.answers);
                self.bulk &= self.walk.uses_bulk();
            }
            // A large GETBULK alone may choke it: one second chance with GETNEXT.
            Err(RequestMiss::Silent) if self.bulk && !self.retried => {
                self.retried = true;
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
        let full = tables.iter().any(|(root, most)| self.answers.rows(root).len() >= usize::from(*most));
        full || self.asked >= MAX_ROUTER_REQUESTS
    }

    /// What is known now; `None` when nothing was heard.
    pub fn finish(self) -> Option<RouterView> {
        if !self.heard {
            return None;
        }
        let mut view = RouterView {
            forwarding: self.answers.get(&oids::scalar(IP_FORWARDING)).and_then(number).map(|n| n == 1),
            ..RouterView::default()
        };
        let inside = take_addresses(&self.answers, &mut view);
        take_routes(&self.answers, &mut view);
        view.attached.retain(|prefix| !inside.contains(prefix));
        take_neighbours(&self.answers, &mut view.neighbours);
        view.adjacent = neighbours::routers(&self.answers);
        view.adjacent.retain(|ip| !view.addresses.contains(ip));
        view.neighbours.retain(|ip| !view.addresses.contains(ip));
        view.routes.retain(|(_, next)| !next.is_unspecified() && !view.addresses.contains(next));
        Some(view)
    }

    fn next(&self) -> Step {
        // `before`: the arcs of the index that stand before the address.
        let has_v4 = |root: &[u32], before: usize| {
            let is_v4 =
                |index: &Oid| index.arcs().get(before..).and_then(inet).is_some_and(|(ip, _)| ip.is_ipv4());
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

fn walk(step: Step, bulk: bool) -> Walk {
    let oids = |roots: &[&[u32]]| roots.iter().map(|root| oids::oid(root)).collect::<Vec<Oid>>();
    let columns = |roots: &[&[u32]], rows, repetitions| Walk::new(&[], &oids(roots), rows, repetitions, bulk);
    match step {
        Step::Addresses => {
            let many = oids(&[IP_AD_ENT_IF_INDEX, IP_AD_ENT_NET_MASK, IP_ADDRESS_PREFIX]);
            Walk::new(&oids(&[IP_FORWARDING]), &many, ADDRESS_ROWS, ADDRESS_REPETITIONS, bulk)
        }
        Step::Interfaces => columns(&[IF_DESCR], INTERFACE_ROWS, INTERFACE_REPETITIONS),
        Step::InetCidrRoutes => columns(&[INET_CIDR_ROUTE_TYPE], ROUTE_ROWS, ROUTE_REPETITIONS),
        Step::IpCidrRoutes => columns(&[IP_CIDR_ROUTE_TYPE], ROUTE_ROWS, ROUTE_REPETITIONS),
        Step::IpRoutes => {
            columns(&[IP_ROUTE_NEXT_HOP, IP_ROUTE_TYPE, IP_ROUTE_MASK], ROUTE_ROWS, OLD_ROUTE_REPETITIONS)
        }
        Step::NetToPhysical => columns(&[IP_NET_TO_PHYSICAL], NEIGHBOUR_ROWS, NEIGHBOUR_REPETITIONS),
        Step::NetToMedia => columns(&[IP_NET_TO_MEDIA], NEIGHBOUR_ROWS, NEIGHBOUR_REPETITIONS),
        Step::Lldp => columns(&neighbours::LLDP, ADJACENT_ROWS, ADJACENT_REPETITIONS),
        Step::Cdp => columns(&neighbours::CDP, ADJACENT_ROWS, ADJACENT_REPETITIONS),
        Step::Done => columns(&[], 0, 1),
    }
}

/// Own addresses and the prefixes of links; gives the prefixes that lead inside the router's own machine.
fn take_addresses(answers: &SnmpAnswers, view: &mut RouterView) -> BTreeSet<IpNet> {
    let leads_inside = |interface: Option<u32>| {
        let name = interface.and_then(|n| answers.cell(IF_DESCR, &[n]));
        matches!(name, Some(ValueRef::Octets(name)) if is_virtual_interface(&String::from_utf8_lossy(name)))
    };
    let mut inside = BTreeSet::new();
    let mut keep = |net: Option<IpNet>, interface: Option<u32>| {
        let Some(net) = net.map(|net| net.trunc()) else { return };
        if leads_inside(interface) {
            inside.insert(net)
        } else {
            view.attached.insert(net)
        };
    };
    for (index, mask) in answers.rows(IP_AD_ENT_NET_MASK) {
        let Some((ip, [])) = v4(index.arcs()) else { continue };
        view.addresses.insert(ip.into());
        let interface = answers.cell(IP_AD_ENT_IF_INDEX, index.arcs()).and_then(number);
        let net = address(mask).and_then(|mask| IpNet::with_netmask(ip.into(), mask.into()).ok());
        keep(net, interface.and_then(|n| u32::try_from(n).ok()));
    }
    for (index, row) in answers.rows(IP_ADDRESS_PREFIX) {
        let Some((ip, _)) = inet(index.arcs()) else { continue };
        view.addresses.insert(ip);
        let Some(row) = row.object_id() else { continue };
        let Some([interface, prefix @ ..]) = row.arcs().strip_prefix(IP_ADDRESS_PREFIX_ORIGIN) else {
            continue;
        };
        if let Some((_, [length])) = inet(prefix) {
            keep(net(ip, *length), Some(*interface));
        }
    }
    inside
}

fn take_routes(answers: &SnmpAnswers, view: &mut RouterView) {
    for (index, kind) in answers.rows(INET_CIDR_ROUTE_TYPE) {
        take_route(inet_cidr(index.arcs()), kind, view);
    }
    for (index, kind) in answers.rows(IP_CIDR_ROUTE_TYPE) {
        take_route(ip_cidr(index.arcs()), kind, view);
    }
    for (index, cells) in answers.table([IP_ROUTE_NEXT_HOP, IP_ROUTE_TYPE, IP_ROUTE_MASK]) {
        let [Some(next), Some(kind), Some(mask)] = cells else { continue };
        let (Some((to, [])), Some(mask), Some(next)) = (v4(index.arcs()), address(mask), address(next))
        else {
            continue;
        };
        take_route(IpNet::with_netmask(to.into(), mask.into()).ok().map(|to| (to, next.into())), kind, view);
    }
}

fn take_route(route: Option<(IpNet, IpAddr)>, kind: ValueRef<'_>, view: &mut RouterView) {
    match (route, number(kind)) {
        (Some((to, _)), Some(LOCAL)) => drop(view.attached.insert(to.trunc())),
        (Some((to, next)), Some(REMOTE)) => drop(view.routes.insert((to.trunc(), next))),
        (_, _) => {}
    }
}

fn take_neighbours(answers: &SnmpAnswers, neighbours: &mut BTreeSet<IpAddr>) {
    // An entry without a hardware address is one that never answered; all ones is the broadcast address.
    let spoken = |mac: ValueRef<'_>| matches!(mac, ValueRef::Octets(mac) if Mac::new(mac).is_some());
    for (index, _) in answers.rows(IP_NET_TO_PHYSICAL).filter(|(_, mac)| spoken(*mac)) {
        if let Some((ip, [])) = index.arcs().get(1..).and_then(inet) {
            neighbours.insert(ip);
        }
    }
    for (index, _) in answers.rows(IP_NET_TO_MEDIA).filter(|(_, mac)| spoken(*mac)) {
        if let Some((ip, [])) = index.arcs().get(1..).and_then(v4) {
            neighbours.insert(ip.into());
        }
    }
}

/// Index of inetCidrRouteTable: destination, prefix length, policy, next hop.
fn inet_cidr(index: &[u32]) -> Option<(IpNet, IpAddr)> {
    let (to, rest) = inet(index)?;
    let (length, rest) = rest.split_first()?;
    let (policy, rest) = rest.split_first()?;
    let next = match rest.get(usize::try_from(*policy).ok()?..)? {
        // RFC 4292: a route that is not remote has no next hop, of type unknown(0).
        [0, 0] => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        next => inet(next)?.0,
    };
    Some((net(to, *length)?, next))
}

/// Index of ipCidrRouteTable: destination, mask, TOS, next hop.
fn ip_cidr(index: &[u32]) -> Option<(IpNet, IpAddr)> {
    let (to, rest) = v4(index)?;
    let (mask, rest) = v4(rest)?;
    let (next, _) = v4(rest.get(1..)?)?;
    Some((IpNet::with_netmask(to.into(), mask.into()).ok()?, next.into()))
}

fn net(ip: IpAddr, length: u32) -> Option<IpNet> {
    IpNet::new(ip, u8::try_from(length).ok()?).ok()
}

/// The value of an IpAddress.
fn address(value: ValueRef<'_>) -> Option<Ipv4Addr> {
    match value {
        ValueRef::Other(OtherValue::Address(bytes)) => Some(bytes.into()),
        _ => None,
    }
}

/// Four arcs as an address, and the arcs behind them.
fn v4(arcs: &[u32]) -> Option<(Ipv4Addr, &[u32])> {
    let (bytes, rest) = octets::<4>(arcs)?;
    Some((bytes.into(), rest))
}

/// InetAddressType, length and InetAddress (RFC 4001) as an index has them; of a zoned address the address alone.
fn inet(arcs: &[u32]) -> Option<(IpAddr, &[u32])> {
    let [kind, length, body @ ..] = arcs else { return None };
    let rest = body.get(usize::try_from(*length).ok()?..)?;
    match (kind, length) {
        (1, 4) | (3, 8) => Some((v4(body)?.0.into(), rest)),
        (2, 16) | (4, 20) => Some((Ipv6Addr::from(octets::<16>(body)?.0).into(), rest)),
        (_, _) => None,
    }
}

fn octets<const N: usize>(arcs: &[u32]) -> Option<([u8; N], &[u32])> {
    let (head, rest) = arcs.split_first_chunk::<N>()?;
    let mut bytes = [0; N];
    for (octet, arc) in bytes.iter_mut().zip(head) {
        *octet = u8::try_from(*arc).ok()?;
    }
    Some((bytes, rest))
}

#[cfg(test)]
mod tests;
