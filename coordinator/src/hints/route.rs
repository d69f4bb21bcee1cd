//! The nodes that must get the hint for an address.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use quire_proto::id::{ANY_ZONE, NodeId, UnitId};
use quire_proto::store::{Meta, UnitRow};

use crate::discovery::segments;
use crate::network::printer_reach::reader_at;
use crate::planner::unit_index;
use crate::settings::DiscoverySettings;
use crate::store::ranges;
use crate::store::tables::{TableError, TableRead};

/// Where a hint goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HintDestination {
    /// To the nodes that read its address. There are several only if the hint came from a zone that has no such network, and
    /// none while its unit is unassigned.
    Owners(Vec<NodeId>),
    /// The address is in no searched network.
    Outside,
    /// The address is excluded or refused, or no host can have it.
    Forbidden,
}

/// Whether a printer can be reached at an address without naming an interface.
pub fn is_unicast(ip: IpAddr) -> bool {
    let is_special = match ip {
        IpAddr::V4(ip) => ip.is_broadcast() || ip.octets()[0] == 0,
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    !is_special && !ip.is_multicast() && !ip.is_unspecified()
}

/// The destination of a hint that a node of zone `here` has learned. `zones` are those of all members.
pub fn destination(
    tables: &impl TableRead,
    meta: &Meta,
    discovery: &DiscoverySettings,
    here: &str,
    zones: &BTreeSet<String>,
    ip: IpAddr,
) -> Result<HintDestination, TableError> {
    if !is_unicast(ip) || discovery.exclude.iter().any(|prefix| prefix.contains(&ip)) {
        return Ok(HintDestination::Forbidden);
    }

    let prefixes: Vec<IpNet> = unit_index::prefixes_around(ip, &meta.unit_lengths).collect();
    let mut units = Vec::new();
    for zone in [here, ANY_ZONE] {
        if units.is_empty() {
            units.extend(unit_in_zone(tables, zone, &prefixes)?);
        }
    }
    if units.is_empty() {
        // The printers of all branches may send their traps to one node.
        for zone in zones.iter().filter(|zone| *zone != here) {
            units.extend(unit_in_zone(tables, zone, &prefixes)?);
        }
    }

    let Some(first) = units.first() else { return Ok(HintDestination::Outside) };
    if segments::is_refused(tables, &first.unit, ip)? {
        return Ok(HintDestination::Forbidden);
    }
    let owners =
        units.iter().map(|unit| NodeId(reader_at(unit, ip))).filter(|node| *node != NodeId::UNASSIGNED);
    Ok(HintDestination::Owners(owners.collect()))
}

fn unit_in_zone(
    tables: &impl TableRead,
    zone: &str,
    prefixes: &[IpNet],
) -> Result<Option<UnitRow>, TableError> {
    prefixes
        .iter()
        .find_map(|prefix| ranges::unit(tables, &UnitId::new(zone, *prefix)).transpose())
        .transpose()
}
