//! The printers that the plan gives to another node than the owner of their unit.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use quire_coordinator::network::printer_reach;
use quire_proto::address;
use quire_proto::id::{NodeId, UnitId};
use quire_proto::store::{DeviceRow, Reader, UnitRow};

use super::stand_in::StandIn;

/// The grants that name readers, also in the units of other nodes.
#[derive(Default)]
pub(crate) struct OtherReaders(BTreeMap<UnitId, ReaderGrant>);

struct ReaderGrant {
    epoch: u64,
    readers: Vec<Reader>,
}

impl OtherReaders {
    /// Takes a unit's row, or `None` if the unit is gone. True if its readers have changed.
    pub(crate) fn follow_unit(&mut self, id: &UnitId, row: Option<&UnitRow>, stand_in: &StandIn) -> bool {
        let before = self.0.remove(id).map(|grant| grant.readers).unwrap_or_default();
        let Some(row) = row else { return !before.is_empty() };

        let readers = stand_in.readers.get(id).unwrap_or(&row.readers);
        if !readers.is_empty() {
            self.0.insert(id.clone(), ReaderGrant { epoch: row.epoch, readers: readers.clone() });
        }
        *readers != before
    }

    /// A device's reader and unit, unless the owner reads it.
    pub(crate) fn reader_of(&self, device: &DeviceRow) -> Option<(NodeId, UnitId)> {
        if self.0.is_empty() {
            return None;
        }

        let unit: UnitId = device.unit.parse().ok()?;
        let grant = self.0.get(&unit)?;
        let peer = address::socket(&device.address)?;
        let reader = printer_reach::other_reader(unit.prefix()?, &grant.readers, peer.ip())?;
        Some((NodeId(reader), unit))
    }

    pub(crate) fn epoch(&self, unit: &UnitId) -> Option<u64> {
        self.0.get(unit).map(|grant| grant.epoch)
    }

    /// The addresses that a node reads, each with its unit.
    pub(crate) fn addresses_of(&self, node: NodeId) -> BTreeMap<IpAddr, &UnitId> {
        let mut addresses = BTreeMap::new();
        for (unit, grant) in &self.0 {
            if let Some(own) = grant.readers.iter().find(|reader| reader.node == node.0)
                && let Some(range) = unit.prefix()
            {
                addresses.extend(printer_reach::hosts(range, &own.hosts).map(|ip| (ip, unit)));
            }
        }
        addresses
    }

    /// The unit in which a node is the reader of an address.
    pub(crate) fn unit_at(&self, node: NodeId, ip: IpAddr) -> Option<UnitId> {
        self.0.iter().find_map(|(unit, grant)| {
            let reader = printer_reach::other_reader(unit.prefix()?, &grant.readers, ip)?;
            (reader == node.0).then(|| unit.clone())
        })
    }

    /// The units in which a node is a reader.
    pub(crate) fn units_of(&self, node: NodeId) -> BTreeSet<&UnitId> {
        self.addresses_of(node).into_values().collect()
    }
}
