//! The text of the alert `meters lost`: the meters of a printer that no working node gets.

use quire_proto::address;
use quire_proto::store::{DeviceRow, Meta, NodeReach, UnitRow};

use crate::network::printer_reach::{self, gets_all_meters, result_of};
use crate::store::rows;
use crate::store::tables::{Table, TableError, TableRead, TableReadExt as _};

/// Empty if no meter is lost, or while the planner can still give the printer to a node that gets them.
pub(super) fn describe(
    tables: &(impl TableRead + ?Sized),
    meta: &Meta,
    device: &DeviceRow,
) -> Result<String, TableError> {
    if device.lost_meters.is_empty() {
        return Ok(String::new());
    }

    let unit: UnitRow = tables.row(Table::Units, device.unit.as_bytes())?.unwrap_or_default();
    let results = reach_results(&unit, device);

    let is_known_to_lack = result_of(results, device.node).is_some_and(|own| own.lacks_meters);
    if !is_known_to_lack && !printer_reach::keeps_missing_meters(device) {
        return Ok(String::new());
    }

    for other in results.iter().filter(|other| other.node != device.node && gets_all_meters(other)) {
        let member = rows::member(tables, quire_proto::id::NodeId(other.node))?;
        let is_collecting = member.is_some_and(|member| !member.draining && member.trouble.is_empty());
        if is_collecting && rows::node_liveness(meta, other.node).is_some() {
            return Ok(String::new());
        }
    }

    Ok(format!(
        "no working node gets the meters {}: let a node reach the printer's web pages and SNMP",
        device.lost_meters.join(", ")
    ))
}

/// What each node gets from a device of this unit.
pub(super) fn reach_results<'u>(unit: &'u UnitRow, device: &DeviceRow) -> &'u [NodeReach] {
    let place = unit.prefix.parse().ok().zip(address::socket(&device.address));
    place.map_or(&[][..], |(range, peer)| printer_reach::results_at(range, &unit.printers, peer.ip()))
}
