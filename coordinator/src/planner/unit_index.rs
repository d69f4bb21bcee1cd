//! Lookup of the unit that contains an address, and of the reason why no node reads a device.
//!
//! Units do not overlap, except that an IPv6 prefix too large to sweep can have other units inside it. There
//! the longest prefix wins. A block is never an answer: the range that it stands for is.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net};
use quire_proto::id::{ANY_ZONE, NodeId, UnitId};
use quire_proto::reading::Via;
use quire_proto::store::{DeviceRow, UnitRow};
use quire_proto::{address, convert};

use crate::discovery::segments;
use crate::network::V4_UNIT_PREFIX_LEN;
use crate::network::block::{self, Block, OctetSet};
use crate::store::ranges;
use crate::store::rows::{self, address_key};
use crate::store::tables::{Table, TableError, TableRead, TableReadExt as _};

/// Longest-prefix match over one node's units, at about 100 bytes per unit.
#[derive(Clone, Debug, Default)]
pub struct UnitIndex {
    /// A node can have a prefix twice: in its zone, and in no zone.
    units: BTreeMap<IpNet, Vec<UnitId>>,
    /// The prefix lengths that have occurred. There is nearly always just one, so an address takes one lookup.
    lengths: BTreeSet<u8>,
    /// The ranges that blocks stand for, by the block's prefix and zone.
    blocks: BTreeMap<Ipv4Net, BTreeMap<String, OctetSet>>,
}

impl UnitIndex {
    pub fn of<'u>(units: impl Iterator<Item = &'u UnitId>) -> UnitIndex {
        let mut index = UnitIndex::default();
        units.for_each(|unit| index.insert(unit));
        index
    }

    pub fn insert(&mut self, unit: &UnitId) {
        let Some(prefix) = unit.prefix() else { return };
        self.lengths.insert(prefix.prefix_len());
        self.units.entry(prefix.trunc()).or_insert_with(|| Vec::with_capacity(1)).push(unit.clone());
    }

    pub fn remove(&mut self, unit: &UnitId) {
        let Some(prefix) = unit.prefix() else { return };
        let Some(units) = self.units.get_mut(&prefix.trunc()) else { return };

        units.retain(|other| other != unit);
        if units.is_empty() {
            self.units.remove(&prefix.trunc());
        }
    }

    /// Adds a block, or updates its ranges.
    pub fn insert_block(&mut self, zone: &str, block: &Block) {
        self.blocks.entry(block.prefix).or_default().insert(zone.to_owned(), block.rowless());
    }

    pub fn remove_block(&mut self, unit: &UnitId) {
        let Some(IpNet::V4(prefix)) = unit.prefix() else { return };
        let Some(zones) = self.blocks.get_mut(&prefix) else { return };

        zones.remove(unit.zone());
        if zones.is_empty() {
            self.blocks.remove(&prefix);
        }
    }

    /// The number of address ranges.
    pub(crate) fn count(&self) -> usize {
        let in_blocks = self.blocks.values().flat_map(BTreeMap::values).map(|ranges| ranges.len() as usize);
        self.units.len() + in_blocks.sum::<usize>()
    }

    /// Up to `limit` IPv4 ranges around an address, nearest first, without the one that contains it.
    pub(crate) fn nearest(&self, ip: Ipv4Addr, limit: usize) -> Vec<UnitId> {
        let host = IpNet::from(IpAddr::V4(ip));
        let below = self.units.range(..host).rev().take(limit + 1);
        let above = self.units.range(host..).take(limit + 1);
        let with_row = below.chain(above).filter_map(|(prefix, units)| match prefix {
            IpNet::V4(network) => Some((*network, units.iter().max()?.zone())),
            IpNet::V6(_) => None,
        });

        // The block around the address has ranges on both sides, so it needs a whole block more.
        let below = self.blocks.range(..Ipv4Net::from(ip)).rev().flat_map(ranges_of_blocks);
        let above = self.blocks.range(Ipv4Net::from(ip)..).flat_map(ranges_of_blocks);
        let in_blocks = below.take(limit + 512).chain(above.take(limit));

        let mut around = Vec::new();
        for (network, zone) in with_row.chain(in_blocks).filter(|(network, _)| !network.contains(&ip)) {
            let distance = ip.clamp(network.network(), network.broadcast()).to_bits().abs_diff(ip.to_bits());
            around.push((distance, network, zone));
        }

        around.sort();
        around.into_iter().take(limit).map(|(_, network, zone)| UnitId::new(zone, network.into())).collect()
    }

    /// The range that contains an address.
    pub fn unit_at(&self, ip: IpAddr) -> Option<UnitId> {
        let enclosing = |length: &u8| IpNet::new(ip, *length).ok().map(|prefix| prefix.trunc());
        let mut prefixes = self.lengths.iter().rev().filter_map(enclosing);
        let with_row = prefixes.find_map(|prefix| self.units.get(&prefix)?.iter().max());
        with_row.cloned().or_else(|| self.range_of_block_at(ip))
    }

    fn range_of_block_at(&self, ip: IpAddr) -> Option<UnitId> {
        let IpAddr::V4(ip) = ip else { return None };
        let range = block::range_around(ip);

        (block::MIN_BLOCK_PREFIX_LEN..V4_UNIT_PREFIX_LEN).find_map(|length| {
            let zones = self.blocks.get(&Ipv4Net::new_assert(ip, length).trunc())?;
            let (zone, _) = zones.iter().find(|(_, ranges)| ranges.contains(block::octet_of(range)))?;
            Some(UnitId::new(zone, range.into()))
        })
    }
}

/// The ranges that the blocks of one prefix stand for, each with its zone.
fn ranges_of_blocks<'b>(
    (prefix, zones): (&'b Ipv4Net, &'b BTreeMap<String, OctetSet>),
) -> impl Iterator<Item = (Ipv4Net, &'b str)> {
    zones.iter().flat_map(move |(zone, ranges)| {
        ranges.iter().map(move |octet| (block::range_in(*prefix, octet), zone.as_str()))
    })
}

/// Why no node reads a device at its address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnreadReason {
    /// The settings exclude the address.
    Excluded,
    /// The address is in no unit: its segment is not searched, or was refused.
    Unsearched,
    /// The address is in a unit that no node can own at present.
    Unowned,
}

/// Why no node reads a device, given the exclusions of the settings. `None` if a node reads it, or if it has
/// no address.
pub fn unread_reason(
    tables: &(impl TableRead + ?Sized),
    exclude: &[IpNet],
    device: &DeviceRow,
) -> Result<Option<UnreadReason>, TableError> {
    unread_reason_with_lengths(tables, exclude, &[], device)
}

/// Like [`unread_reason`], but tries only the prefix `lengths` that [`record_prefix_len`] collected. An empty
/// list means all lengths.
pub(crate) fn unread_reason_with_lengths(
    tables: &(impl TableRead + ?Sized),
    exclude: &[IpNet],
    lengths: &[u32],
    device: &DeviceRow,
) -> Result<Option<UnreadReason>, TableError> {
    let Some(socket) = address::socket(&device.address) else { return Ok(None) };
    let ip = socket.ip();

    let reason = if exclude.iter().any(|prefix| prefix.contains(&ip)) {
        UnreadReason::Excluded
    } else {
        match unit_of(tables, device, ip, lengths)? {
            None => UnreadReason::Unsearched,
            Some(unit) if segments::is_refused(tables, &unit.unit, ip)? => UnreadReason::Unsearched,
            Some(unit) if unit.node == NodeId::UNASSIGNED.0 => UnreadReason::Unowned,
            Some(_) => return Ok(None),
        }
    };

    // A USB printer is listed at its node's address, but is not read over the network.
    let is_usb = convert::decode(&device.reading).is_ok_and(|reading| reading.via.contains(&Via::Usb));
    Ok(if is_usb { None } else { Some(reason) })
}

/// The unit in which a device is read: the one that its row names or, if that has left the plan, the one that contains
/// its address.
fn unit_of(
    tables: &(impl TableRead + ?Sized),
    device: &DeviceRow,
    ip: IpAddr,
    lengths: &[u32],
) -> Result<Option<UnitRow>, TableError> {
    let named: Option<UnitRow> = tables.row(Table::Units, device.unit.as_bytes())?;
    if named.is_some() {
        return Ok(named);
    }

    let reader = reader_zone(tables, device)?;
    let zones: BTreeSet<&str> =
        [device.zone.as_str(), ANY_ZONE].into_iter().chain(reader.as_deref()).collect();

    for prefix in prefixes_around(ip, lengths) {
        for zone in &zones {
            let Some(unit) = rows::unit(tables, &UnitId::new(zone, prefix))? else { continue };
            let is_read = match rows::member(tables, NodeId(unit.node))? {
                Some(owner) => is_read_in_zone(tables, device, &owner.zone, zone)?,
                None => true,
            };
            if is_read {
                return Ok(Some(unit));
            }
        }
    }
    Ok(None)
}

/// The units that contain an address, for a node in `zone`.
pub fn units_around(tables: &impl TableRead, zone: &str, ip: IpAddr) -> Result<Vec<UnitRow>, TableError> {
    let lengths = rows::meta(tables)?.unit_lengths;

    let mut units = Vec::new();
    for prefix in prefixes_around(ip, &lengths) {
        for zone in BTreeSet::from([ANY_ZONE, zone]) {
            units.extend(ranges::unit(tables, &UnitId::new(zone, prefix))?);
        }
    }
    Ok(units)
}

/// The prefixes that a unit with this address may have, longest first. `planned` are the lengths that [`record_prefix_len`]
/// collected; empty means all.
pub(crate) fn prefixes_around(ip: IpAddr, planned: &[u32]) -> impl Iterator<Item = IpNet> {
    // A discovered IPv6 prefix of any length can be a unit.
    let lengths = if ip.is_ipv4() { V4_UNIT_PREFIX_LEN..=32 } else { 1..=128 };
    let prefixes = lengths.rev().filter_map(move |length| IpNet::new(ip, length).ok());
    prefixes
        .filter(move |prefix| planned.is_empty() || planned.contains(&encoded_length(prefix)))
        .map(|prefix| prefix.trunc())
}

/// A prefix length, plus 128 for IPv6 so that both families fit in one list.
fn encoded_length(prefix: &IpNet) -> u32 {
    let length = u32::from(prefix.prefix_len());
    if prefix.addr().is_ipv4() { length } else { length + 128 }
}

/// Adds a unit's prefix length to `lengths`. There is nearly always just one, so a device whose unit is gone
/// costs one lookup instead of one for each possible length.
pub(crate) fn record_prefix_len(lengths: &mut Vec<u32>, prefix: &str) {
    let Ok(prefix) = prefix.parse::<IpNet>() else { return };
    let length = encoded_length(&prefix);
    if !lengths.contains(&length) {
        lengths.push(length);
    }
}

/// Whether a node in `node_zone` reads a device as part of an enclosing unit of `zone`, after the unit in the device's
/// row has left the plan.
pub fn is_read_in_zone(
    tables: &(impl TableRead + ?Sized),
    device: &DeviceRow,
    node_zone: &str,
    zone: &str,
) -> Result<bool, TableError> {
    // Another device may have taken the address since, and be read under the unit's current zone name.
    let resident = tables.get(Table::Evidence, address_key(zone, &device.address).as_bytes())?;
    if resident.is_some_and(|id| id != device.id.as_bytes()) {
        return Ok(false);
    }

    is_in_zone(tables, device, node_zone, zone)
}

/// Whether this is the device that a node in `node_zone` finds at its address in a unit of `zone`. The same address in
/// two zones is two devices. A device without a zone is in the zone of the node that last read it.
pub fn is_in_zone(
    tables: &(impl TableRead + ?Sized),
    device: &DeviceRow,
    node_zone: &str,
    zone: &str,
) -> Result<bool, TableError> {
    Ok(device.zone == zone || reader_zone(tables, device)?.as_deref() == Some(node_zone))
}

/// The zone of the node that last read a device.
fn reader_zone(tables: &(impl TableRead + ?Sized), device: &DeviceRow) -> Result<Option<String>, TableError> {
    Ok(match device.zone.as_str() {
        ANY_ZONE => rows::member(tables, NodeId(device.node))?.map(|member| member.zone),
        zone => Some(zone.to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use quire_proto::reading::Reading;
    use quire_proto::store::{Member, SegmentRow};

    use super::*;
    use crate::store::tables::MemoryTables;

    /// A device that was read by node 1 at a host of 10.0.0.0/24, in a unit that is gone.
    fn device(zone: &str, host: u8, via: Via) -> DeviceRow {
        let reading = convert::encode(&Reading { via: vec![via], ..Reading::default() });
        let address = format!("10.0.0.{host}:161");
        let unit = format!("{zone}:10.0.0.0/23");
        DeviceRow {
            id: "d".into(),
            zone: zone.into(),
            unit,
            address,
            node: 1,
            reading,
            ..DeviceRow::default()
        }
    }

    #[test]
    fn device_whose_range_is_gone_is_read_only_if_another_owned_range_contains_it() {
        let mut tables = MemoryTables::default();
        tables.change(|tables| {
            for (id, zone) in [(1, "hq"), (2, "plant")] {
                let member = Member { id, zone: zone.into(), ..Member::default() };
                tables.put(Table::Members, &rows::number_key(id), &member);
            }
            for (unit, node) in [
                ("any:10.0.0.0/26", 2),
                ("hq:10.0.0.64/26", 1),
                ("any:10.0.0.128/27", 0),
                ("plant:10.0.0.160/27", 2),
            ] {
                let row = UnitRow { unit: unit.into(), node, ..UnitRow::default() };
                tables.put(Table::Units, unit.as_bytes(), &row);
            }
        });

        let exclude = ["10.0.0.9/32".parse().unwrap()];
        let reason =
            |zone, host| unread_reason(&tables, &exclude, &device(zone, host, Via::SnmpV2c)).unwrap();
        assert_eq!((reason("any", 5), reason("any", 70)), (None, None));
        assert_eq!(reason("any", 9), Some(UnreadReason::Excluded));
        assert_eq!(reason("any", 130), Some(UnreadReason::Unowned));
        assert_eq!(
            [reason("any", 165), reason("any", 200)],
            [Some(UnreadReason::Unsearched); 2],
            "read at hq"
        );
        assert_eq!(reason("hq", 5), Some(UnreadReason::Unsearched), "a node of another zone has it");
        assert_eq!(reason("plant", 5), None);

        let mut lengths = Vec::new();
        for prefix in ["10.0.0.0/26", "10.0.0.128/27", "10.0.0.64/26", "fd00::/64", "no prefix"] {
            record_prefix_len(&mut lengths, prefix);
        }
        assert_eq!(lengths, [26, 27, 192]);
        for (zone, host) in
            ["any", "hq", "plant"].into_iter().flat_map(|zone| [5, 70, 130, 165].map(|n| (zone, n)))
        {
            let device = device(zone, host, Via::SnmpV2c);
            assert_eq!(
                unread_reason_with_lengths(&tables, &exclude, &lengths, &device).unwrap(),
                reason(zone, host)
            );
        }

        let named = DeviceRow { unit: "hq:10.0.0.64/26".into(), ..device("any", 200, Via::SnmpV2c) };
        assert_eq!(unread_reason(&tables, &exclude, &named).unwrap(), None, "its row may be behind");
        let nowhere = DeviceRow { address: String::new(), ..named };
        assert_eq!(unread_reason(&tables, &exclude, &nowhere).unwrap(), None);
    }

    #[test]
    fn device_in_a_refused_part_of_an_unsplit_ipv6_range_is_reported_as_unsearched() {
        let mut tables = MemoryTables::default();
        let units = ["hq:fd00::/64", "any:fd00::/64"];
        tables.change(|tables| {
            for unit in units {
                let row = UnitRow { unit: unit.into(), node: 1, ..UnitRow::default() };
                tables.put(Table::Units, unit.as_bytes(), &row);
            }
            for (prefix, decision) in [("fd00::100/120", segments::REFUSED), ("fd00::200/120", "")] {
                let row = SegmentRow {
                    zone: "hq".to_owned(),
                    prefix: prefix.to_owned(),
                    decision: decision.to_owned(),
                    ..SegmentRow::default()
                };
                tables.put(Table::Segments, &rows::segment_key(&row.zone, &row.prefix), &row);
            }
        });

        for unit in units {
            let reason = ["[fd00::5]:161", "[fd00::105]:161", "[fd00::205]:161"].map(|address| {
                let address = address.to_owned();
                let unit = unit.to_owned();
                let device = DeviceRow { address, unit, ..device("hq", 5, Via::SnmpV2c) };
                unread_reason(&tables, &[], &device).unwrap()
            });
            assert_eq!(reason, [None, Some(UnreadReason::Unsearched), None], "{unit}");
        }
    }

    #[test]
    fn usb_printer_is_read_even_if_its_nodes_address_is_excluded_or_unsearched() {
        let tables = MemoryTables::default();
        let exclude = ["10.0.0.11/32".parse().unwrap()];
        let reason =
            |exclude: &[IpNet], via| unread_reason(&tables, exclude, &device("hq", 11, via)).unwrap();

        assert_eq!(
            (reason(&exclude, Via::SnmpV2c), reason(&exclude, Via::Usb)),
            (Some(UnreadReason::Excluded), None)
        );
        assert_eq!(
            (reason(&[], Via::SnmpV2c), reason(&[], Via::Usb)),
            (Some(UnreadReason::Unsearched), None)
        );
    }

    #[test]
    fn range_lookup_by_address_returns_the_longest_matching_prefix() {
        let units: Vec<UnitId> =
            ["any:10.0.0.0/24", "hq:10.0.1.64/26", "any:fd00::/64", "any:fd00::7/128", "any:10.0.2.9/32"]
                .map(|unit| unit.parse().unwrap())
                .to_vec();
        let index = UnitIndex::of(units.iter());

        for (address, unit) in [
            ("10.0.0.255", Some(0)),
            ("10.0.1.64", Some(1)),
            ("10.0.1.128", None),
            ("10.0.2.9", Some(4)),
            ("fd00::8", Some(2)),
            ("fd00::7", Some(3)),
            ("fd00:0:0:1::7", None),
        ] {
            assert_eq!(
                index.unit_at(address.parse().unwrap()),
                unit.map(|at| units[at].clone()),
                "{address}"
            );
        }
        assert_eq!(UnitIndex::default().unit_at("10.0.0.1".parse().unwrap()), None);
    }

    #[test]
    fn lookup_and_neighbours_include_the_ranges_that_a_block_stands_for() {
        let row = UnitRow {
            prefix: "10.1.0.0/16".into(),
            segment: "10.0.0.0/8".into(),
            block: Some(Default::default()),
            ..UnitRow::default()
        };
        let mut block = Block::of(&row).unwrap();
        block.ranges.insert_touched(block.prefix);
        // Range 4 is this node's, and range 6 another node's.
        block.with_row.insert(4);
        block.with_row.insert(6);

        let mut index = UnitIndex::of(["any:10.1.4.0/24".parse().unwrap()].iter());
        index.insert_block("any", &block);
        let at =
            |index: &UnitIndex, ip: &str| index.unit_at(ip.parse().unwrap()).map(|unit| unit.to_string());
        assert_eq!(at(&index, "10.1.5.9").as_deref(), Some("any:10.1.5.0/24"));
        assert_eq!([at(&index, "10.1.6.9"), at(&index, "10.2.5.9")], [None, None]);
        assert_eq!(index.count(), 255);

        let nearest = index.nearest("10.1.5.200".parse().unwrap(), 3);
        let nearest: Vec<&str> = nearest.iter().map(UnitId::as_str).collect();
        assert_eq!(nearest, ["any:10.1.4.0/24", "any:10.1.7.0/24", "any:10.1.3.0/24"]);

        index.remove_block(&"any:10.1.0.0/16".parse().unwrap());
        assert_eq!(at(&index, "10.1.5.9"), None);
    }
}
