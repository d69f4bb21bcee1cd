//! Device expiry: a device that was not read for `expire_after` leaves the reports.
//!
//! Invariant: expiry counts only time in which a node could have read the device, derived from committed
//! facts. A quorum existed as long as the leader's claim was renewed. So the cluster's *served* time advances
//! with every renewal that closely follows the previous one, and stands still across a gap. A unit is served
//! while it has an owner that the leader hears and that has reported the segment reachable. A device's idle
//! time is its unit's served time since its latest reading. For a device without a unit, or outside the plan
//! (such as a printer attached directly to a node), the cluster's served time counts.
//!
//! Each node has a service clock that runs while the leader hears it, and a unit's clock follows its owner's.
//! A node that comes or goes thus costs one row, even if it has tens of thousands of units.

use std::collections::BTreeSet;

use quire_proto::id::{Millis, NodeId};
use quire_proto::store::{DeviceRow, EventRow, Heard, Meta, ReachRow, ServiceRow, UnitRow};

use crate::planner::unit_index::{self, UnreadReason};
use crate::store::events::IdAllocator;
use crate::store::rows::{self, number_key};
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt};
use crate::upstream::device_updates;

/// Stands in for a node id when a clock follows the cluster's served time.
const CLUSTER_CLOCK: u64 = NodeId::UNASSIGNED.0;

/// Claims are renewed every one to eight seconds. A longer gap than this means that the quorum was lost.
const MAX_RENEWAL_GAP_MS: u64 = 10_000;

/// Six weeks. Applies until settings are first applied.
const DEFAULT_EXPIRE_AFTER_MS: u64 = 42 * 24 * 3_600_000;

/// Devices examined per renewal: 100,000 within half an hour, at about 60 KB a second.
const SCAN_BATCH: usize = 64;

/// Time after units were dropped in which a device without a unit may still get one. A plan is applied in as
/// many log entries as it needs, drops first; 100,000 units take about 400 entries and less than a minute.
const REPLAN_GRACE_MS: u64 = 60_000;

/// Handles a new or renewed claim, and records which nodes the leader hears. Call before updating the claim's
/// renewal time in `meta`.
pub(crate) fn handle_claim(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    clerk: &mut IdAllocator,
    heard: &[Heard],
) -> Result<(), TableError> {
    let passed = clerk.at_ms.saturating_sub(meta.claim_renewed_at_ms);
    if meta.claim_renewed_at_ms > 0 && passed <= MAX_RENEWAL_GAP_MS {
        meta.served_ms += passed;
    }
    set_live_nodes(tables, meta, heard)?;
    scan_devices(tables, meta, clerk)
}

/// Records that the leader hears exactly these nodes, and starts or stops their clocks.
pub(crate) fn set_live_nodes(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    heard: &[Heard],
) -> Result<(), TableError> {
    let ids = |heard: &[Heard]| heard.iter().map(|heard| heard.node).collect::<BTreeSet<u64>>();
    let (before, now) = (ids(&meta.heard), ids(heard));
    for node in before.symmetric_difference(&now) {
        set_clock_source(tables, meta, &number_key(*node), now.contains(node).then_some(CLUSTER_CLOCK))?;
    }
    meta.heard = heard.to_vec();
    Ok(())
}

/// Updates a unit's clock after it was granted or revoked, or its owner's reachability changed.
pub(crate) fn update_unit_clock(
    tables: &mut Overlay<'_>,
    meta: &Meta,
    unit: &UnitRow,
) -> Result<(), TableError> {
    let way: Option<ReachRow> =
        tables.row(Table::Reach, &rows::reach_key(NodeId(unit.node), &unit.segment))?;
    let reaches = way
        .and_then(|row| row.reach)
        .is_some_and(|reach| crate::network::topology::reach_of_unit(&reach, &unit.prefix).1);
    set_clock_source(tables, meta, unit.unit.as_bytes(), reaches.then_some(unit.node))
}

/// No plan has the unit any more: its clock goes on as the cluster's, or what was read there last would never grow old.
pub(crate) fn drop_unit(tables: &mut Overlay<'_>, meta: &Meta, unit: &str) -> Result<(), TableError> {
    set_clock_source(tables, meta, unit.as_bytes(), Some(CLUSTER_CLOCK))
}

/// Makes the clock under `key` follow a node's clock or the [`CLUSTER_CLOCK`], or stops it.
fn set_clock_source(
    tables: &mut Overlay<'_>,
    meta: &Meta,
    key: &[u8],
    node: Option<u64>,
) -> Result<(), TableError> {
    let before: ServiceRow = tables.row(Table::Service, key)?.unwrap_or_default();
    if before.since_ms.map(|_| before.node) == node {
        return Ok(());
    }
    let since_ms = node.map(|node| node_served_ms(tables, meta, node)).transpose()?;
    let served_ms = clock_value(tables, meta, &before)?;
    tables.put(Table::Service, key, &ServiceRow { served_ms, since_ms, node: node.unwrap_or_default() });
    Ok(())
}

fn clock_value(tables: &(impl TableRead + ?Sized), meta: &Meta, row: &ServiceRow) -> Result<u64, TableError> {
    let Some(since) = row.since_ms else { return Ok(row.served_ms) };
    Ok(row.served_ms + node_served_ms(tables, meta, row.node)?.saturating_sub(since))
}

/// The part of the cluster's served time in which the leader heard a node; all of it for [`CLUSTER_CLOCK`].
fn node_served_ms(tables: &(impl TableRead + ?Sized), meta: &Meta, node: u64) -> Result<u64, TableError> {
    if node == CLUSTER_CLOCK {
        return Ok(meta.served_ms);
    }
    let row: ServiceRow = tables.row(Table::Service, &number_key(node))?.unwrap_or_default();
    Ok(row.served_ms + row.since_ms.map_or(0, |since| meta.served_ms.saturating_sub(since)))
}

/// The clock by which a device in this unit (or in none) ages, and whether that is the cluster's clock
/// because the unit is in no plan.
fn unit_clock(
    tables: &(impl TableRead + ?Sized),
    meta: &Meta,
    unit: &str,
) -> Result<(u64, bool), TableError> {
    if unit.is_empty() {
        return Ok((meta.served_ms, false));
    }
    if let Some(row) = tables.row::<ServiceRow>(Table::Service, unit.as_bytes())? {
        return Ok((clock_value(tables, meta, &row)?, false));
    }
    let planned = tables.get(Table::Units, unit.as_bytes())?.is_some();
    Ok(if planned { (0, false) } else { (meta.served_ms, true) })
}

/// Milliseconds for which the device could have been read since it was.
///
/// # Errors
/// When the store fails or a row is damaged.
pub fn idle_ms(
    tables: &(impl TableRead + ?Sized),
    meta: &Meta,
    device: &DeviceRow,
) -> Result<u64, TableError> {
    let (now, unplanned) = unit_clock(tables, meta, &device.unit)?;
    let mark = device.served_mark_ms;
    Ok(device.served_before_ms + if unplanned && mark == 0 { 0 } else { now.saturating_sub(mark) })
}

/// Restarts the count for a device that was read when its unit had another clock, or none.
fn rebase_mark(tables: &mut Overlay<'_>, meta: &Meta, device: &mut DeviceRow) -> Result<(), TableError> {
    let (now, unplanned) = unit_clock(tables, meta, &device.unit)?;
    let mark = device.served_mark_ms;
    if mark > now || (unplanned && mark == 0 && now > 0) {
        device.served_mark_ms = now;
        tables.put(Table::Devices, device.id.as_bytes(), device);
    }
    Ok(())
}

/// Resets the idle time of a device that was just read in the unit that its row names. An expired device
/// returns to the reports.
pub(crate) fn mark_read(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    clerk: &mut IdAllocator,
    device: &mut DeviceRow,
) -> Result<(), TableError> {
    device.served_mark_ms = unit_clock(tables, meta, &device.unit)?.0;
    device.served_before_ms = 0;
    if std::mem::take(&mut device.expired_at_ms) > 0 {
        meta.expired = meta.expired.saturating_sub(1);
        clerk.put_event(
            tables,
            &event(clerk.at_ms, device, "came-back", "answers again: it is back in the reports"),
        );
    }
    Ok(())
}

/// Saves the idle time of a device that is about to leave its unit without having been read.
pub(crate) fn leave_unit(
    tables: &Overlay<'_>,
    meta: &Meta,
    device: &mut DeviceRow,
) -> Result<(), TableError> {
    device.served_before_ms = idle_ms(tables, meta, device)?;
    device.served_mark_ms = meta.served_ms;
    Ok(())
}

/// Switches a device to the clock of its new unit, where it has not been read yet.
pub(crate) fn enter_unit(
    tables: &Overlay<'_>,
    meta: &Meta,
    device: &mut DeviceRow,
) -> Result<(), TableError> {
    device.served_mark_ms = unit_clock(tables, meta, &device.unit)?.0;
    Ok(())
}

fn event(at_ms: u64, device: &DeviceRow, kind: &str, what: &str) -> EventRow {
    EventRow {
        at_ms,
        device: device.id.clone(),
        kind: kind.to_owned(),
        what: what.to_owned(),
        node: device.node,
        ..EventRow::default()
    }
}

/// Examines the next page of devices. Expires those that were idle too long, and updates the status of those
/// that are no longer polled.
fn scan_devices(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    clerk: &mut IdAllocator,
) -> Result<(), TableError> {
    let limit = if meta.expire_after_ms == 0 { DEFAULT_EXPIRE_AFTER_MS } else { meta.expire_after_ms };
    let (exclude, lengths) = (rows::excluded_prefixes(meta), meta.unit_lengths.clone());
    let settled = Millis(meta.units_gone_ms).has_lasted(REPLAN_GRACE_MS, Millis(clerk.at_ms));
    let page = tables.range(Table::Devices, meta.expiry_cursor.as_bytes(), SCAN_BATCH)?;
    meta.expiry_cursor = match page.last() {
        Some((key, _)) if page.len() == SCAN_BATCH => format!("{}\0", String::from_utf8_lossy(key)),
        _ => String::new(),
    };
    for (key, stored) in page {
        let mut device = <DeviceRow as prost::Message>::decode(stored)
            .map_err(|reason| TableError::Damaged { table: Table::Devices, reason })?;
        if device.expired_at_ms > 0 {
            // What it is doing nobody wants to know, but whether the Web Admin may know of it.
            device_updates::announce_visibility(tables, meta, &mut device)?;
            continue;
        }
        rebase_mark(tables, meta, &mut device)?;
        let unasked = match unit_index::unread_reason_with_lengths(tables, (&exclude, &lengths), &device)? {
            Some(UnreadReason::Excluded) => true,
            Some(UnreadReason::Unsearched) => settled || device.unasked,
            Some(UnreadReason::Unowned) | None => false,
        };
        if std::mem::replace(&mut device.unasked, unasked) != unasked {
            tables.put(Table::Devices, &key, &device);
        }
        device_updates::announce_status(tables, meta, &mut device)?;
        if idle_ms(tables, meta, &device)? <= limit {
            continue;
        }
        device.expired_at_ms = clerk.at_ms;
        meta.expired += 1;
        tables.put(Table::Devices, &key, &device);
        clerk.put_event(
            tables,
            &event(clerk.at_ms, &device, "expired", "was not read for too long: it leaves the reports"),
        );
        device_updates::announce_device(tables, meta, &device.id)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
