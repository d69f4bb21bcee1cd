//! The planner's view of the ranges with printers: which nodes these answer, and over how many hops.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use quire_proto::address;
use quire_proto::id::NodeId;
use quire_proto::store::{NodeReach, PrinterGroup, Reader, UnitRow};

use super::UnitSpec;
use crate::network::printer_reach::{self, meter_rank, result_of};
use crate::store::rows;
use crate::store::tables::{TableError, TableRead};

/// Printers say how far away the empty ranges of the same /16 are, or in IPv6 those of the same /48.
const V4_AREA_PREFIX_LEN: u8 = 16;
const V6_AREA_PREFIX_LEN: u8 = 48;

/// The least time that a read is taken to last. It stands in until a range's reads have been timed.
const MIN_READ_MS: u64 = 50;

/// A range with printers.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct PrinterRange {
    pub(super) segment: IpNet,
    pub(super) owner: NodeId,
    pub(super) groups: Vec<PrinterGroup>,
    pub(super) readers: Vec<Reader>,
    /// False if `groups` only holds a guess from one reading.
    pub(super) is_probed: bool,
    /// The least daily cost of its reads.
    pub(super) min_cost: u64,
}

impl PrinterRange {
    /// A number proportional to that of the printers that answer a node. An answer in doubt counts only for the owner, and
    /// one without all meters only if no node gets more.
    pub(super) fn answers(&self, node: NodeId) -> usize {
        let counts = |group: &&PrinterGroup| {
            let Some(own) = result_of(&group.nodes, node.0) else { return false };
            let is_lesser = group.nodes.iter().any(|other| meter_rank(other) > meter_rank(&own));
            own.answers && !is_lesser && (!own.in_doubt || node == self.owner)
        };
        self.groups.iter().filter(counts).map(|group| group.hosts.len()).sum()
    }

    /// Whether a node has probed all printers, and none has answered.
    pub(super) fn is_silent(&self, node: NodeId) -> bool {
        self.groups.iter().all(|group| result_of(&group.nodes, node.0).is_some_and(|result| !result.answers))
    }

    fn has_hops(&self) -> bool {
        self.groups.iter().flat_map(|group| &group.nodes).any(|result| result.hops.is_some())
    }
}

/// The ranges with printers.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PrinterMap {
    by_zone: BTreeMap<String, BTreeMap<IpNet, PrinterRange>>,
    /// The segments in which the hops to some printer are known.
    measured: BTreeSet<IpNet>,
}

impl PrinterMap {
    pub(super) fn read(
        tables: &impl TableRead,
        units: &[UnitRow],
        read_every_ms: u64,
    ) -> Result<PrinterMap, TableError> {
        let mut map = PrinterMap::default();
        for unit in units.iter().filter(|unit| rows::active_devices_in(unit) > 0 || !unit.readers.is_empty())
        {
            let Ok(prefix) = unit.prefix.parse() else { continue };
            let Ok(segment) = unit.segment.parse() else { continue };

            let is_probed = !unit.printers.is_empty();
            let groups = if is_probed { unit.printers.clone() } else { guess(tables, unit, prefix)? };
            if groups.is_empty() && unit.readers.is_empty() {
                continue;
            }

            let reads_a_day = u64::from(rows::active_devices_in(unit)) * rows::DAY_MS / read_every_ms.max(1);
            let range = PrinterRange {
                segment,
                owner: NodeId(unit.node),
                groups,
                readers: unit.readers.clone(),
                is_probed,
                min_cost: reads_a_day.saturating_mul(MIN_READ_MS),
            };
            map.insert(&unit.zone, prefix, range);
        }
        Ok(map)
    }

    pub(super) fn insert(&mut self, zone: &str, prefix: IpNet, range: PrinterRange) {
        if range.has_hops() {
            self.measured.insert(range.segment);
        }
        self.by_zone.entry(zone.to_owned()).or_default().insert(prefix, range);
    }

    pub(super) fn get(&self, spec: &UnitSpec) -> Option<&PrinterRange> {
        self.by_zone.get(&spec.zone)?.get(&spec.prefix)
    }

    /// Whether hops were measured at printers of a segment. Its own distance then no longer counts, because one
    /// measurement would stand for all of its networks.
    pub(super) fn is_measured(&self, segment: IpNet) -> bool {
        self.measured.contains(&segment)
    }

    /// The smallest prefix around a unit in which the hops to some printer are known.
    pub(super) fn area_of(&self, spec: &UnitSpec) -> Option<IpNet> {
        if !self.is_measured(spec.segment) {
            return None;
        }

        let widest = if spec.prefix.addr().is_ipv4() { V4_AREA_PREFIX_LEN } else { V6_AREA_PREFIX_LEN };
        let widen = |area: &IpNet| area.supernet().filter(|wider| wider.prefix_len() >= widest);
        std::iter::successors(Some(spec.prefix), widen)
            .find(|area| self.within(spec, *area).any(PrinterRange::has_hops))
    }

    /// The hops from a node to the nearest range with printers in an area.
    pub(super) fn hops(&self, node: NodeId, spec: &UnitSpec, area: IpNet) -> Option<u32> {
        self.within(spec, area).filter_map(|range| printer_reach::median_hops(&range.groups, node.0)).min()
    }

    /// The ranges of a unit's zone and segment that lie in an area.
    fn within(&self, spec: &UnitSpec, area: IpNet) -> impl Iterator<Item = &PrinterRange> {
        let zone = self.by_zone.get(&spec.zone).into_iter();
        let inside = zone.flat_map(move |ranges| ranges.range(area..=IpNet::from(area.broadcast())));
        inside.map(|(_, range)| range).filter(|range| range.segment == spec.segment)
    }
}

/// The results of a range that no node has probed yet: a printer answers the node that read it last. The range thus stays
/// with that node, or returns to it.
fn guess(tables: &impl TableRead, unit: &UnitRow, prefix: IpNet) -> Result<Vec<PrinterGroup>, TableError> {
    let mut latest = None;
    rows::devices_in(tables, &unit.zone, prefix, |device| {
        let is_read = device.unit == unit.unit && device.expired_at_ms == 0 && !device.unasked;
        let Some(peer) = address::socket(&device.address).filter(|_| is_read) else { return true };

        latest = latest.max(Some((device.metered_at_ms, device.node, peer.ip())));
        device.misses > 0
    })?;
    let Some((_, last_reader, ip)) = latest else { return Ok(Vec::new()) };

    let nodes = vec![NodeReach { node: last_reader, answers: true, ..NodeReach::default() }];
    Ok(vec![PrinterGroup { hosts: printer_reach::encode_hosts(prefix, [ip]), nodes }])
}
