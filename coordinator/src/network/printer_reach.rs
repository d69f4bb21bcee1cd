//! Which nodes each printer of a range answers, and which node reads it, as the range's row stores them.
//!
//! Printers with equal results form one group, so most ranges have a single one. An address is stored without the bytes
//! that it shares with its range: in a /24, a printer takes one byte.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use bytes::Bytes;
use ipnet::IpNet;
use quire_proto::address;
use quire_proto::id::NodeId;
use quire_proto::store::{DeviceRow, Meter, MeterLoss, NodeReach, PrinterGroup, Reader, UnitRow};

/// The results of each printer, sorted by node.
pub type ReachByPrinter = BTreeMap<IpAddr, Vec<NodeReach>>;

fn host_bytes(range: IpNet) -> usize {
    usize::from(range.max_prefix_len() - range.prefix_len()).div_ceil(8).max(1)
}

/// An IPv4 address takes the last four bytes.
fn octets(ip: IpAddr) -> [u8; 16] {
    match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().octets(),
        IpAddr::V6(ip) => ip.octets(),
    }
}

/// Encodes addresses of a range.
pub fn encode_hosts(range: IpNet, hosts: impl IntoIterator<Item = IpAddr>) -> Bytes {
    let shared = 16 - host_bytes(range);
    hosts.into_iter().flat_map(|ip| octets(ip).into_iter().skip(shared)).collect()
}

/// The reverse of [`encode_hosts`].
pub fn hosts(range: IpNet, encoded: &[u8]) -> impl ExactSizeIterator<Item = IpAddr> {
    let network = octets(range.network());
    encoded.chunks_exact(host_bytes(range)).map(move |host| {
        let mut all = network;
        all[16 - host.len()..].copy_from_slice(host);
        if range.addr().is_ipv4() { IpAddr::from(all).to_canonical() } else { IpAddr::from(all) }
    })
}

/// Whether encoded addresses include `ip`.
pub fn has_host(range: IpNet, encoded: &[u8], ip: IpAddr) -> bool {
    let width = host_bytes(range);
    let sought = &octets(ip)[16 - width..];
    range.contains(&ip) && encoded.chunks_exact(width).any(|host| host == sought)
}

/// Lists the results printer by printer.
pub fn ungroup(range: IpNet, groups: &[PrinterGroup]) -> ReachByPrinter {
    groups.iter().flat_map(|group| hosts(range, &group.hosts).map(|ip| (ip, group.nodes.clone()))).collect()
}

/// The reverse of [`ungroup`]. The groups are in the order of their first addresses.
pub fn group(range: IpNet, printers: ReachByPrinter) -> Vec<PrinterGroup> {
    let mut groups: Vec<(Vec<NodeReach>, Vec<IpAddr>)> = Vec::new();
    for (ip, nodes) in printers {
        match groups.iter_mut().find(|(known, _)| *known == nodes) {
            Some((_, hosts)) => hosts.push(ip),
            None => groups.push((nodes, vec![ip])),
        }
    }

    groups
        .into_iter()
        .map(|(nodes, hosts)| PrinterGroup { hosts: encode_hosts(range, hosts), nodes })
        .collect()
}

/// One node's result; `None` if it has not probed.
pub fn result_of(results: &[NodeReach], node: u64) -> Option<NodeReach> {
    results.iter().find(|result| result.node == node).copied()
}

/// The results of the printer at `ip`.
pub fn results_at(range: IpNet, groups: &[PrinterGroup], ip: IpAddr) -> &[NodeReach] {
    groups.iter().find(|group| has_host(range, &group.hosts, ip)).map_or(&[], |group| &group.nodes)
}

/// The median of the hops from a node to the printers that answer it.
pub fn median_hops(groups: &[PrinterGroup], node: u64) -> Option<u32> {
    let measured = |group: &PrinterGroup| {
        let result = result_of(&group.nodes, node).filter(|result| result.answers)?;
        Some((result.hops?, group.hosts.len()))
    };
    let mut weighted: Vec<(u32, usize)> = groups.iter().filter_map(measured).collect();
    weighted.sort_unstable();

    let total: usize = weighted.iter().map(|(_, weight)| weight).sum();
    let mut passed = 0;
    weighted.into_iter().find_map(|(hops, weight)| {
        passed += weight;
        (passed * 2 >= total).then_some(hops)
    })
}

/// The hops from a node to the printers of a range, if its segment is wider and so has no single distance.
pub fn hops_in_wide_segment(unit: &UnitRow, node: u64) -> Option<u32> {
    median_hops(&unit.printers, node).filter(|_| unit.prefix != unit.segment)
}

/// Which nodes get into a range at all.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RangeReach {
    /// Some printer answers them.
    pub hearing: BTreeSet<u64>,
    /// They have probed printers, and none has answered.
    pub silent: BTreeSet<u64>,
}

impl RangeReach {
    pub fn of(groups: &[PrinterGroup]) -> RangeReach {
        let results = || groups.iter().flat_map(|group| &group.nodes);
        let hearing: BTreeSet<u64> =
            results().filter(|result| result.answers).map(|result| result.node).collect();
        let silent = results().map(|result| result.node).filter(|node| !hearing.contains(node)).collect();
        RangeReach { hearing, silent }
    }
}

/// Whether some printer of a range does not answer some node.
pub fn has_silence(groups: &[PrinterGroup]) -> bool {
    groups.iter().flat_map(|group| &group.nodes).any(|result| !result.answers)
}

/// Whether a node gets answers, and every source of the printer's meters.
pub fn gets_all_meters(result: &NodeReach) -> bool {
    result.answers && !result.lacks_meters
}

/// How likely a node's reads are to have all meters; more is better. While no node gets them, as when a web server sleeps,
/// the one that did last is the first to get them again.
pub fn meter_rank(result: &NodeReach) -> u8 {
    match (result.answers, result.lacks_meters) {
        (true, false) => 2,
        (true, true) => u8::from(result.had_meters),
        (false, _) => 0,
    }
}

/// Whether a meter comes from a page or from IPP, and not from an OID.
pub fn is_from_web(meter: &Meter) -> bool {
    meter.source.starts_with(|first: char| !first.is_ascii_digit())
}

pub(crate) fn lost_meters_of(device: &DeviceRow) -> impl Iterator<Item = &Meter> {
    device.meters.iter().filter(|meter| device.lost_meters.contains(&meter.field))
}

/// Whether one of the lost meters came from a page or from IPP.
pub(crate) fn lacks_web_meter(device: &DeviceRow) -> bool {
    lost_meters_of(device).any(is_from_web)
}

/// Whether the node that last got the meters now lacks them too.
pub(crate) fn includes_last_reader(loss: &MeterLoss) -> bool {
    loss.nodes.contains(&loss.last_reader)
}

/// Whether the device has a stored loss that another node might not have. An OID that its last reader no longer gets is the
/// device's doing.
pub(crate) fn may_depend_on_node(device: &DeviceRow) -> bool {
    device.meter_loss.as_ref().is_some_and(|loss| lacks_web_meter(device) || !includes_last_reader(loss))
}

/// Whether the node of a device's latest reading keeps missing meters. One read may miss them because the printer's web
/// server or the node was busy.
pub fn keeps_missing_meters(device: &DeviceRow) -> bool {
    device.lost_reads >= 2
}

/// The node that reads the printer at `ip` in place of the range's owner.
pub fn other_reader(range: IpNet, readers: &[Reader], ip: IpAddr) -> Option<u64> {
    readers.iter().find(|reader| has_host(range, &reader.hosts, ip)).map(|reader| reader.node)
}

/// The node that reads the device at an address of a unit.
pub fn reader_of(unit: &UnitRow, address: &str) -> u64 {
    if unit.readers.is_empty() {
        return unit.node;
    }

    address::socket(address).map_or(unit.node, |peer| reader_at(unit, peer.ip()))
}

/// The same, for an IP address.
pub fn reader_at(unit: &UnitRow, ip: IpAddr) -> u64 {
    let range = unit.prefix.parse().ok();
    range.and_then(|range| other_reader(range, &unit.readers, ip)).unwrap_or(unit.node)
}

/// How many addresses of a unit each node reads in place of its owner.
pub fn reader_counts(unit: &UnitRow) -> impl Iterator<Item = (NodeId, u32)> {
    unit.readers.iter().filter_map(|reader| {
        let count = hosts(unit.prefix.parse().ok()?, &reader.hosts).len();
        Some((NodeId(reader.node), count as u32))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printer_addresses_are_stored_without_the_bytes_of_their_range() {
        for (range, ip, other, bytes) in [
            ("10.1.2.0/24", "10.1.2.255", "10.1.3.255", 1),
            ("10.1.2.64/28", "10.1.2.70", "10.1.2.71", 1),
            ("10.1.2.7/32", "10.1.2.7", "::7", 1),
            ("fd00:1::/64", "fd00:1::a:b:c:d", "fd00:1::b:c:d", 8),
        ] {
            let range: IpNet = range.parse().unwrap();
            let ip: IpAddr = ip.parse().unwrap();
            let encoded = encode_hosts(range, [ip]);

            assert_eq!(encoded.len(), bytes);
            assert!(hosts(range, &encoded).eq([ip]));
            assert!(has_host(range, &encoded, ip) && !has_host(range, &encoded, other.parse().unwrap()));
        }
    }
}
