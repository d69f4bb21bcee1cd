//! The map's grids: the rows of the units, summed up in the 256 parts of a /8, a /16 or a /24.
//!
//! The work follows the rows. A block is never expanded into addresses, and only a grid of one /24 reads devices.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net};
use quire_coordinator::discovery::sweep_result;
use quire_coordinator::doubts::refused_ranges;
use quire_coordinator::network::block::{self, Block};
use quire_coordinator::network::ip_set::{self, IpSet};
use quire_coordinator::schedule::search_tally::{PROBED_RANGE, SearchTally};
use quire_coordinator::schedule::sweep_marks::SweepBitmap;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_proto::address;
use quire_proto::id::NodeId;
use quire_proto::router_report::RouterReport;
use quire_proto::store::{AddressOutcome, UnitRow};

/// The prefix length of the smallest grid, whose cells are addresses.
pub(super) const RANGE_LENGTH: u8 = 24;

/// The prefix of the smallest grid that contains `prefix`, which is a /8 or longer.
pub(super) fn grid_around(prefix: Ipv4Net) -> Ipv4Net {
    shortened(prefix, (prefix.prefix_len() / 8 * 8).clamp(8, RANGE_LENGTH))
}

pub(super) fn shortened(prefix: Ipv4Net, length: u8) -> Ipv4Net {
    Ipv4Net::new_assert(prefix.addr(), length).trunc()
}

/// The IPv4 units of one grid.
pub(super) struct MapArea<'u> {
    /// Empty if the site has one address space.
    pub(super) zone: &'u str,
    pub(super) prefix: Ipv4Net,
    units: Vec<(Ipv4Net, &'u UnitRow)>,
}

/// Groups units by zone and /8. Each area is `zoom` or, without that, the smallest grid that has all its units.
pub(super) fn areas<'u>(
    units: impl Iterator<Item = &'u UnitRow>,
    has_zones: bool,
    zoom: Option<Ipv4Net>,
) -> Vec<MapArea<'u>> {
    let mut areas: BTreeMap<(&str, u8), MapArea<'u>> = BTreeMap::new();
    for row in units {
        let Ok(prefix) = row.prefix.parse::<Ipv4Net>() else { continue };
        if zoom.is_some_and(|zoom| !zoom.contains(&prefix) && !prefix.contains(&zoom)) {
            continue;
        }

        let zone = if has_zones { row.zone.as_str() } else { "" };
        let empty = || MapArea { zone, prefix: zoom.unwrap_or(grid_around(prefix)), units: Vec::new() };
        let area = areas.entry((zone, prefix.addr().octets()[0])).or_insert_with(empty);
        while zoom.is_none() && area.prefix.prefix_len() > 8 && !area.prefix.contains(&prefix) {
            area.prefix = shortened(area.prefix, area.prefix.prefix_len() - 8);
        }
        area.units.push((prefix, row));
    }
    areas.into_values().collect()
}

/// The counts of a cell or a grid, for each node that owns a part of it.
#[derive(Clone, Debug, Default)]
pub(super) struct OwnerTallies(pub(super) BTreeMap<NodeId, SearchTally>);

impl OwnerTallies {
    pub(super) fn add(&mut self, node: NodeId, tally: SearchTally) {
        *self.0.entry(node).or_default() += tally;
    }

    pub(super) fn total(&self) -> SearchTally {
        self.0.values().copied().sum()
    }
}

/// The cells that have something to search, by the octet that follows the grid's prefix.
pub(super) type GridCells = BTreeMap<u8, OwnerTallies>;

impl MapArea<'_> {
    /// The one network that the grid shows, if it lies in the grid and has several cells.
    pub(super) fn sole_network(&self) -> Option<Ipv4Net> {
        let (_, first) = self.units.first()?;
        let network: Ipv4Net = first.segment.parse().ok()?;

        let fits = self.prefix.contains(&network) && network.prefix_len() < self.prefix.prefix_len() + 8;
        (fits && self.units.iter().all(|(_, row)| row.segment == first.segment)).then_some(network)
    }

    /// The network or the address of a cell.
    pub(super) fn cell_prefix(&self, octet: u8) -> Ipv4Net {
        let mut octets = self.prefix.addr().octets();
        octets[self.cell_octet()] = octet;
        Ipv4Net::new_assert(octets.into(), self.prefix.prefix_len() + 8)
    }

    /// Which octet of an address names its cell.
    fn cell_octet(&self) -> usize {
        usize::from(self.prefix.prefix_len() / 8)
    }

    /// The cells with addresses that a router refuses, each with one such report.
    pub(super) fn refusals(&self) -> BTreeMap<u8, RouterReport> {
        let octet = |ip: Ipv4Addr| ip.octets()[self.cell_octet()];

        let mut cells = BTreeMap::new();
        for (range, report) in self.units.iter().flat_map(|(_, row)| refused_ranges(row)) {
            if let IpNet::V4(range) = range
                && self.prefix.contains(&range)
            {
                cells.extend((octet(range.network())..=octet(range.broadcast())).map(|cell| (cell, report)));
            }
        }
        cells
    }

    pub(super) fn cells(&self, tables: &impl TableRead, exclude: &IpSet) -> Result<GridCells, TableError> {
        let mut cells = GridCells::new();
        for (prefix, row) in &self.units {
            let tallies = match (self.prefix.prefix_len(), Block::of(row)) {
                (RANGE_LENGTH, Some(block)) => addresses_in_block(&block, self.prefix),
                (RANGE_LENGTH, None) => addresses_in_row(tables, *prefix, row)?,
                (16, Some(block)) => ranges_in_block(&block),
                _ => vec![(prefix.addr(), SearchTally::of_row(row))],
            };

            for (ip, tally) in tallies {
                let is_excluded = self.prefix.prefix_len() == RANGE_LENGTH && exclude.contains(ip.into());
                if tally.ranges > 0 && !is_excluded {
                    cells.entry(ip.octets()[self.cell_octet()]).or_default().add(NodeId(row.node), tally);
                }
            }
        }
        Ok(cells)
    }
}

/// Counts, each with the first address that it is about.
type PlacedTallies = Vec<(Ipv4Addr, SearchTally)>;

fn ranges_in_block(block: &Block) -> PlacedTallies {
    let placed = |octet| (block.range(octet).addr(), SearchTally::of_range(block, octet));
    block.rowless().iter().map(placed).collect()
}

/// A block records that a range is live, but not which of its addresses answered.
fn addresses_in_block(block: &Block, range: Ipv4Net) -> PlacedTallies {
    if !block.stands_for(range) {
        return Vec::new();
    }

    let probed = block.states.get(block::octet_of(range)).search.probed_hosts();
    let placed = |ip: Ipv4Addr| (ip, address_tally(probed.contains(&ip.octets()[3]), false, false));
    hosts(range, &block.segment.to_string()).map(placed).collect()
}

fn addresses_in_row(
    tables: &impl TableRead,
    prefix: Ipv4Net,
    row: &UnitRow,
) -> Result<PlacedTallies, TableError> {
    let mut printers = BTreeSet::new();
    rows::devices_in(tables, &row.zone, prefix.into(), |device| {
        if device.expired_at_ms == 0 {
            printers.extend(address::socket(&device.address).map(|socket| socket.ip()));
        }
        true
    })?;

    let is_probed = SearchTally::of_row(row).is_probed();
    let sweep = row.sweep.clone().unwrap_or_default();
    let bitmap = SweepBitmap::resume(IpNet::V4(prefix), &sweep, sweep.started_at_ms, sweep.settings_index);

    let placed = |host: Ipv4Addr| {
        let ip = IpAddr::V4(host);
        let outcome = sweep_result::outcome_at(row, ip);
        let has_answered = outcome.is_some_and(|(outcome, _)| outcome != AddressOutcome::Silent);
        (host, address_tally(is_probed || bitmap.is_covered(ip), has_answered, printers.contains(&ip)))
    };
    Ok(hosts(prefix, &row.segment).map(placed).collect())
}

fn hosts(prefix: Ipv4Net, segment: &str) -> impl Iterator<Item = Ipv4Addr> + use<> {
    ip_set::unit_hosts(prefix.into(), segment).filter_map(|ip| match ip {
        IpAddr::V4(ip) => Some(ip),
        IpAddr::V6(_) => None,
    })
}

fn address_tally(is_probed: bool, has_answered: bool, is_printer: bool) -> SearchTally {
    let probed = if is_probed { PROBED_RANGE } else { 0 };
    SearchTally::new(probed, has_answered || is_printer, is_printer.into())
}
