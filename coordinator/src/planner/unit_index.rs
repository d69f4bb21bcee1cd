//! Lookup of the unit that contains an address, and of the reason why no node reads a device.
//!
//! Units do not overlap, except that an IPv6 prefix too large to sweep can have other units inside it. There
//! the longest prefix wins.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use quire_proto::id::{ANY_ZONE, NodeId, UnitId};
use quire_proto::reading::Via;
use quire_proto::store::{DeviceRow, UnitRow};
use quire_proto::{address, convert};

use crate::discovery::segments;
use crate::network::V4_UNIT_PREFIX_LEN;
use crate::store::rows::{self, address_key};
use crate::store::tables::{Table, TableError, TableRead, TableReadExt as _};

/// Longest-prefix match over one node's units. Some 100 bytes a unit.
#[derive(Clone, Debug, Default)]
pub struct UnitIndex {
    units: BTreeMap<IpNet, UnitId>,
    /// Which prefix lengths there are: nearly always one, so that an address is found in one look.
    lengths: BTreeSet<u8>,
}

impl UnitIndex {
    /// What these units cover.
    pub fn of<'u>(units: impl Iterator<Item = &'u UnitId>) -> UnitIndex {
        let units: BTreeMap<IpNet, UnitId> =
            units.filter_map(|unit| Some((unit.prefix()?.trunc(), unit.clone()))).collect();
        UnitIndex { lengths: units.keys().map(IpNet::prefix_len).collect(), units }
    }

    /// The unit that contains an address.
    pub fn unit_at(&self, ip: IpAddr) -> Option<&UnitId> {
        let around = |length: &u8| IpNet::new(ip, *length).ok().map(|prefix| prefix.trunc());
        self.lengths.iter().rev().filter_map(around).find_map(|prefix| self.units.get(&prefix))
    }
}

/// Why no node reads a device at its address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnreadReason {
    /// The settings exclude it.
    Excluded,
    /// It is in no unit: in no segment that is searched, or in one that was refused.
    Unsearched,
    /// Its unit waits for a node that can have it.
    Unowned,
}

/// Why no node reads a device, given the exclusions of the settings. `None` if a node reads it, or if it has
/// no address.
///
/// # Errors
/// When the store fails or a row is damaged.
pub fn unread_reason(
    tables: &(impl TableRead + ?Sized),
    exclude: &[IpNet],
    device: &DeviceRow,
) -> Result<Option<UnreadReason>, TableError> {
    unread_reason_with_lengths(tables, (exclude, &[]), device)
}

/// Like [`unread_reason`], but tries only the prefix `lengths` that [`record_prefix_len`] collected. An empty
/// list means all lengths.
pub(crate) fn unread_reason_with_lengths(
    tables: &(impl TableRead + ?Sized),
    (exclude, lengths): (&[IpNet], &[u32]),
    device: &DeviceRow,
) -> Result<Option<UnreadReason>, TableError> {
    let Some(at) = address::socket(&device.address) else { return Ok(None) };
    let why = match exclude.iter().any(|prefix| prefix.contains(&at.ip())) {
        true => Some(UnreadReason::Excluded),
        false => match unit_of(tables, (device, at.ip()), lengths)? {
            None => Some(UnreadReason::Unsearched),
            Some(unit) if segments::is_refused(tables, &unit.unit, at.ip())? => {
                Some(UnreadReason::Unsearched)
            }
            Some(unit) => (unit.node == 0).then_some(UnreadReason::Unowned),
        },
    };
    // A printer on a node's own cable is said to be at the node's address, and nobody asks it there.
    let on_cable = || convert::decode(&device.reading).is_ok_and(|told| told.via.contains(&Via::Usb));
    Ok(why.filter(|_| !on_cable()))
}

/// The unit that a device is read in: the one that its row names, else, where no plan has that any more, the one around its
/// address.
fn unit_of(
    tables: &(impl TableRead + ?Sized),
    (device, ip): (&DeviceRow, IpAddr),
    planned: &[u32],
) -> Result<Option<UnitRow>, TableError> {
    let named: Option<UnitRow> = tables.row(Table::Units, device.unit.as_bytes())?;
    if named.is_some() {
        return Ok(named);
    }
    let reader = reader_zone(tables, device)?;
    let zones: BTreeSet<&str> =
        [device.zone.as_str(), ANY_ZONE].into_iter().chain(reader.as_deref()).collect();
    for prefix in prefixes_around(ip, planned) {
        for zone in &zones {
            let Some(unit) = rows::unit(tables, &UnitId::new(zone, prefix))? else { continue };
            let owner = rows::member(tables, NodeId(unit.node))?;
            if owner.map_or(Ok(true), |owner| is_read_in_zone(tables, device, &owner.zone, zone))? {
                return Ok(Some(unit));
            }
        }
    }
    Ok(None)
}

/// The prefixes that a unit with this address may have, longest first. `planned` are the lengths that [`record_prefix_len`]
/// collected; empty means all.
pub(crate) fn prefixes_around(ip: IpAddr, planned: &[u32]) -> impl Iterator<Item = IpNet> {
    // Found IPv6 prefixes are units of any length.
    let lengths = if ip.is_ipv4() { V4_UNIT_PREFIX_LEN..=32 } else { 1..=128 };
    let around = lengths.rev().filter_map(move |length| IpNet::new(ip, length).ok());
    around
        .filter(move |prefix| planned.is_empty() || planned.contains(&length_of(prefix)))
        .map(|prefix| prefix.trunc())
}

fn length_of(prefix: &IpNet) -> u32 {
    let length = u32::from(prefix.prefix_len());
    if prefix.addr().is_ipv4() { length } else { length + 128 }
}

/// Adds a unit's prefix length to `lengths`. There is nearly always just one, so a device whose unit is gone
/// costs one lookup instead of one for each possible length.
pub(crate) fn record_prefix_len(lengths: &mut Vec<u32>, prefix: &str) {
    let length = prefix.parse::<IpNet>().map(|prefix| length_of(&prefix));
    if let Some(length) = length.ok().filter(|length| !lengths.contains(length)) {
        lengths.push(length);
    }
}

/// Whether a node in zone `here` reads a device as part of an enclosing unit of `zone`, after the unit in the
/// device's row has left the plan.
///
/// # Errors
/// When the store fails or a row is damaged.
pub fn is_read_in_zone(
    tables: &(impl TableRead + ?Sized),
    device: &DeviceRow,
    here: &str,
    zone: &str,
) -> Result<bool, TableError> {
    // Somebody else may live there since, who is read by the name that the zone has now.
    let resident = tables.get(Table::Evidence, address_key(zone, &device.address).as_bytes())?;
    if resident.is_some_and(|id| id != device.id.as_bytes()) {
        return Ok(false);
    }
    is_in_zone(tables, device, here, zone)
}

/// Whether this is the device that a node in zone `here` meets at its address in a unit of `zone`. The same
/// address in two zones is two devices. A device without a zone is in the zone of the node that last read it.
///
/// # Errors
/// When the store fails or a row is damaged.
pub fn is_in_zone(
    tables: &(impl TableRead + ?Sized),
    device: &DeviceRow,
    here: &str,
    zone: &str,
) -> Result<bool, TableError> {
    Ok(device.zone == zone || reader_zone(tables, device)?.as_deref() == Some(here))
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
        let (address, unit) = (format!("10.0.0.{host}:161"), format!("{zone}:10.0.0.0/23"));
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
    fn whoever_has_the_unit_around_its_address_reads_a_device_and_nobody_where_there_is_none() {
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
        let why = |zone, host| unread_reason(&tables, &exclude, &device(zone, host, Via::SnmpV2c)).unwrap();
        assert_eq!((why("any", 5), why("any", 70)), (None, None));
        assert_eq!(why("any", 9), Some(UnreadReason::Excluded));
        assert_eq!(why("any", 130), Some(UnreadReason::Unowned));
        assert_eq!([why("any", 165), why("any", 200)], [Some(UnreadReason::Unsearched); 2], "read at hq");
        assert_eq!(why("hq", 5), Some(UnreadReason::Unsearched), "a node of another zone has it");
        assert_eq!(why("plant", 5), None);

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
                unread_reason_with_lengths(&tables, (&exclude, &lengths), &device).unwrap(),
                why(zone, host)
            );
        }

        let named = DeviceRow { unit: "hq:10.0.0.64/26".into(), ..device("any", 200, Via::SnmpV2c) };
        assert_eq!(unread_reason(&tables, &exclude, &named).unwrap(), None, "its row may be behind");
        let nowhere = DeviceRow { address: String::new(), ..named };
        assert_eq!(unread_reason(&tables, &exclude, &nowhere).unwrap(), None);
    }

    #[test]
    fn nobody_reads_what_was_refused_inside_an_ipv6_unit_that_is_not_cut() {
        let (mut tables, units) = (MemoryTables::default(), ["hq:fd00::/64", "any:fd00::/64"]);
        tables.change(|tables| {
            for unit in units {
                let row = UnitRow { unit: unit.into(), node: 1, ..UnitRow::default() };
                tables.put(Table::Units, unit.as_bytes(), &row);
            }
            for (prefix, decision) in [("fd00::100/120", segments::REFUSED), ("fd00::200/120", "")] {
                let (zone, prefix, decision) = ("hq".to_owned(), prefix.to_owned(), decision.to_owned());
                let row = SegmentRow { zone, prefix, decision, ..SegmentRow::default() };
                tables.put(Table::Segments, &rows::segment_key(&row.zone, &row.prefix), &row);
            }
        });
        for unit in units {
            let why = ["[fd00::5]:161", "[fd00::105]:161", "[fd00::205]:161"].map(|address| {
                let (address, unit) = (address.to_owned(), unit.to_owned());
                let device = DeviceRow { address, unit, ..device("hq", 5, Via::SnmpV2c) };
                unread_reason(&tables, &[], &device).unwrap()
            });
            assert_eq!(why, [None, Some(UnreadReason::Unsearched), None], "{unit}");
        }
    }

    #[test]
    fn a_printer_on_a_cable_is_read_whatever_is_said_of_its_nodes_address() {
        let (tables, exclude) = (MemoryTables::default(), ["10.0.0.11/32".parse().unwrap()]);
        let why = |exclude: &[IpNet], via| unread_reason(&tables, exclude, &device("hq", 11, via)).unwrap();
        assert_eq!(
            (why(&exclude, Via::SnmpV2c), why(&exclude, Via::Usb)),
            (Some(UnreadReason::Excluded), None)
        );
        assert_eq!((why(&[], Via::SnmpV2c), why(&[], Via::Usb)), (Some(UnreadReason::Unsearched), None));
    }

    #[test]
    fn an_address_lies_in_the_longest_prefix_around_it() {
        let units: Vec<UnitId> =
            ["any:10.0.0.0/24", "hq:10.0.1.64/26", "any:fd00::/64", "any:fd00::7/128", "any:10.0.2.9/32"]
                .map(|unit| unit.parse().unwrap())
                .to_vec();
        let ground = UnitIndex::of(units.iter());
        for (address, unit) in [
            ("10.0.0.255", Some(0)),
            ("10.0.1.64", Some(1)),
            ("10.0.1.128", None),
            ("10.0.2.9", Some(4)),
            ("fd00::8", Some(2)),
            ("fd00::7", Some(3)),
            ("fd00:0:0:1::7", None),
        ] {
            assert_eq!(ground.unit_at(address.parse().unwrap()), unit.map(|at| &units[at]), "{address}");
        }
        assert_eq!(UnitIndex::default().unit_at("10.0.0.1".parse().unwrap()), None);
    }
}
