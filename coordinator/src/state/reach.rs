//! Application of `ReportReach`: stores a node's paths to segments, and updates the units and devices there.
//!
//! Paths are measured to segments, not to units. A large site has thousands of units, each node may report a
//! segment every second, and entries are applied serially. So a report touches only the units that the
//! reporting node owns in the reported segments.

use std::collections::BTreeMap;

use quire_proto::id::NodeId;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{DeviceRow, Grant, Meta, Reach, ReachRow, ReportReach, UnitRow};

use super::printer_reach::follow_routes;
use crate::metering::expiry;
use crate::network::{printer_reach, topology};
use crate::store::outcome::refuse;
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError, TableReadExt as _};
use crate::version::{VERSION_13, VERSION_14};

/// Where a node has more units in a segment, their devices get a new distance only with their next reading. Rewriting
/// them all would delay every later entry by many seconds.
const MAX_BACKFILLED_UNITS: usize = 64;

/// The key prefix, in [`Table::Granted`], of the units that a node owns in a segment.
fn granted_prefix(node: u64, segment: &str) -> Vec<u8> {
    [&rows::reach_key(NodeId(node), segment)[..], &[0]].concat()
}

/// A unit's key in [`Table::Granted`].
pub(crate) fn granted_key(unit: &UnitRow) -> Vec<u8> {
    [&granted_prefix(unit.node, &unit.segment)[..], unit.unit.as_bytes()].concat()
}

pub(crate) fn apply_report(
    tables: &mut Overlay<'_>,
    index: u64,
    report: &ReportReach,
) -> Result<Answer, TableError> {
    if rows::member(tables, NodeId(report.node))?.is_none() {
        return Ok(refuse(format!("node {} is not a member", report.node)));
    }

    let mut meta = rows::meta(tables)?;
    let mut new_routes = BTreeMap::new();
    for reach in &report.reaches {
        let key = rows::reach_key(NodeId(report.node), &reach.segment);
        let before: Option<ReachRow> = tables.row(Table::Reach, &key)?;
        tables.put(Table::Reach, &key, &ReachRow { node: report.node, reach: Some(reach.clone()) });

        // Units depend only on the path. Round-trip times and losses change most often, and affect nothing.
        let path = |reach: &Reach| (reach.hops, reach.reachable, reach.partly_routed, reach.links.clone());
        let before = before.and_then(|row| row.reach);
        let has_new_path = before.as_ref().map(path) != Some(path(reach));
        if has_new_path {
            update_units(tables, &meta, report.node, reach)?;
        }

        let has_turned = before
            .as_ref()
            .is_some_and(|before| (before.silent, before.turned_ms) != (reach.silent, reach.turned_ms));
        if (has_new_path || has_turned) && meta.cluster_version >= VERSION_14 {
            meta.routes_index = index;
        }

        let has_new_route =
            |before: &Reach| before.reachable != reach.reachable || before.links != reach.links;
        if let Some(before) = before.filter(has_new_route) {
            new_routes.insert(reach.segment.as_str(), (before, reach));
        }
    }
    follow_routes(tables, report.node, &new_routes)?;

    if meta.routes_index == index {
        rows::put_meta(tables, &meta);
    }
    Ok(Answer::Done(true))
}

/// Updates the node's units in the segment, so that each row has the owner's latest measured distance and not
/// the one from the time of the grant.
fn update_units(tables: &mut Overlay<'_>, meta: &Meta, node: u64, reach: &Reach) -> Result<(), TableError> {
    let prefix_key = granted_prefix(node, &reach.segment);
    let mut unit_ids: Vec<Vec<u8>> = Vec::new();
    tables.each::<()>(Table::Granted, &prefix_key, |key, ()| {
        unit_ids.push(key[prefix_key.len()..].to_vec());
        true
    })?;

    let may_backfill = unit_ids.len() <= MAX_BACKFILLED_UNITS || meta.cluster_version < VERSION_13;
    let row_keys = |id: &Vec<u8>| [Table::Units, Table::Service].map(|table| (table, id.clone().into()));
    tables.prefetch(unit_ids.iter().flat_map(row_keys).collect())?;

    for id in unit_ids {
        let Some(mut unit) = tables.row::<UnitRow>(Table::Units, &id)? else { continue };
        let (hops, _) = topology::reach_of_unit(reach, &unit.prefix);
        let hops = printer_reach::hops_in_wide_segment(&unit, node).or(hops);
        if unit.hops != hops {
            let was_unknown = unit.hops.is_none();
            unit.hops = hops;
            tables.put(Table::Units, &id, &unit);
            if was_unknown && may_backfill {
                backfill_device_hops(tables, &unit)?;
            }
        }

        expiry::update_unit_clock(tables, meta, &unit)?;
    }
    Ok(())
}

/// A unit's distance from its new owner, by the owner's latest measurement, which may be newer than the plan.
pub(crate) fn hops_for_grant(tables: &Overlay<'_>, grant: &Grant) -> Result<Option<u32>, TableError> {
    let key = rows::reach_key(NodeId(grant.node), &grant.segment);
    let row: Option<ReachRow> = tables.row(Table::Reach, &key)?;
    let Some(reach) = row.and_then(|row| row.reach) else { return Ok(grant.hops) };

    let (hops, _) = topology::reach_of_unit(&reach, &grant.prefix);
    Ok(hops)
}

/// Gives the unit's distance to its devices that were read before that distance was measured.
fn backfill_device_hops(tables: &mut Overlay<'_>, unit: &UnitRow) -> Result<(), TableError> {
    let Ok(prefix) = unit.prefix.parse() else { return Ok(()) };
    let mut devices = Vec::new();
    rows::devices_in(tables, &unit.zone, prefix, |row| {
        if row.unit == unit.unit && row.hops.is_none() {
            devices.push(DeviceRow { hops: unit.hops, ..row });
        }
        true
    })?;

    for row in &devices {
        tables.put(Table::Devices, row.id.as_bytes(), row);
    }
    Ok(())
}
