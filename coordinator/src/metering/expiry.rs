//! Device expiry: a device that was not read for `expire_after` leaves the reports.
//!
//! Invariant: expiry counts only *served* time, in which a node could have read the device. It is derived from committed
//! facts:
//!
//! - A quorum existed as long as the leader's claim was renewed. So the cluster's served time advances with every
//!   renewal that closely follows the previous one, and stands still across a gap.
//! - A unit is served while it has an owner that the leader hears and that has reported the segment reachable.
//! - A device's idle time is its unit's served time since its latest reading. For a device without a unit, or outside
//!   the plan (such as a printer attached directly to a node), the cluster's served time counts.
//!
//! Each node has a service clock that runs while the leader hears it, and a unit's clock follows its owner's.
//! A node that comes or goes thus costs one row, even if it has tens of thousands of units.

use std::collections::BTreeSet;

use quire_proto::id::{Millis, NodeId};
use quire_proto::store::{DeviceRow, EventRow, Heard, Meta, ReachRow, ServiceRow, UnitRow};

use crate::planner::unit_index::{self, UnreadReason};
use crate::raft::deadlines::MAX_RENEWAL_GAP_MS;
use crate::store::events::IdAllocator;
use crate::store::rows::{self, number_key};
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt};
use crate::upstream::device_updates;

/// Takes the place of a node id when a clock follows the cluster's served time.
const CLUSTER_CLOCK: u64 = NodeId::UNASSIGNED.0;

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
    ids: &mut IdAllocator,
    heard: &[Heard],
) -> Result<(), TableError> {
    let elapsed_ms = ids.at_ms.saturating_sub(meta.claim_renewed_at_ms);
    if meta.claim_renewed_at_ms > 0 && elapsed_ms <= MAX_RENEWAL_GAP_MS {
        meta.served_ms += elapsed_ms;
    }

    set_live_nodes(tables, meta, heard)?;
    scan_devices(tables, meta, ids)
}

/// Records that the leader hears exactly these nodes, and starts or stops their clocks.
pub(crate) fn set_live_nodes(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    heard: &[Heard],
) -> Result<(), TableError> {
    let nodes_of = |heard: &[Heard]| heard.iter().map(|heard| heard.node).collect::<BTreeSet<u64>>();
    let before = nodes_of(&meta.heard);
    let now = nodes_of(heard);

    for node in before.symmetric_difference(&now) {
        let source = now.contains(node).then_some(CLUSTER_CLOCK);
        set_clock_source(tables, meta, &number_key(*node), source)?;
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
    let reach_key = rows::reach_key(NodeId(unit.node), &unit.segment);
    let reach_row: Option<ReachRow> = tables.row(Table::Reach, &reach_key)?;
    let is_reachable = reach_row
        .and_then(|row| row.reach)
        .is_some_and(|reach| crate::network::topology::reach_of_unit(&reach, &unit.prefix).1);

    set_clock_source(tables, meta, unit.unit.as_bytes(), is_reachable.then_some(unit.node))
}

/// Makes the clock of a unit that has left the plan follow the cluster's. Otherwise its devices would never expire.
pub(crate) fn drop_unit(tables: &mut Overlay<'_>, meta: &Meta, unit: &str) -> Result<(), TableError> {
    set_clock_source(tables, meta, unit.as_bytes(), Some(CLUSTER_CLOCK))
}

/// Makes the clock under `key` follow a node's clock or the [`CLUSTER_CLOCK`]. `None` stops it.
fn set_clock_source(
    tables: &mut Overlay<'_>,
    meta: &Meta,
    key: &[u8],
    node: Option<u64>,
) -> Result<(), TableError> {
    let before: ServiceRow = tables.row(Table::Service, key)?.unwrap_or_default();
    let old_source = before.since_ms.is_some().then_some(before.node);
    if old_source == node {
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

/// A reading of the clock by which the devices of a unit age.
struct UnitClock {
    now_ms: u64,
    /// The unit is in no plan, so this is the cluster's clock.
    is_unplanned: bool,
}

/// Reads the clock of a unit. An empty `unit` has the cluster's clock.
fn unit_clock(tables: &(impl TableRead + ?Sized), meta: &Meta, unit: &str) -> Result<UnitClock, TableError> {
    if unit.is_empty() {
        return Ok(UnitClock { now_ms: meta.served_ms, is_unplanned: false });
    }
    if let Some(row) = tables.row::<ServiceRow>(Table::Service, unit.as_bytes())? {
        return Ok(UnitClock { now_ms: clock_value(tables, meta, &row)?, is_unplanned: false });
    }

    // A planned unit without a clock has never been served.
    let is_unplanned = tables.get(Table::Units, unit.as_bytes())?.is_none();
    Ok(UnitClock { now_ms: if is_unplanned { meta.served_ms } else { 0 }, is_unplanned })
}

/// The time since a device's latest reading in which a node could have read it.
pub fn idle_ms(
    tables: &(impl TableRead + ?Sized),
    meta: &Meta,
    device: &DeviceRow,
) -> Result<u64, TableError> {
    let clock = unit_clock(tables, meta, &device.unit)?;

    // Without a mark, the count starts only when `rebase_mark` sets one.
    let lacks_mark = clock.is_unplanned && device.served_mark_ms == 0;
    let since_mark_ms = if lacks_mark { 0 } else { clock.now_ms.saturating_sub(device.served_mark_ms) };
    Ok(device.served_before_ms + since_mark_ms)
}

/// Restarts the count for a device that was read when its unit had another clock, or none.
fn rebase_mark(tables: &mut Overlay<'_>, meta: &Meta, device: &mut DeviceRow) -> Result<(), TableError> {
    let clock = unit_clock(tables, meta, &device.unit)?;
    let is_mark_ahead = device.served_mark_ms > clock.now_ms;
    let lacks_mark = clock.is_unplanned && device.served_mark_ms == 0 && clock.now_ms > 0;

    if is_mark_ahead || lacks_mark {
        device.served_mark_ms = clock.now_ms;
        tables.put(Table::Devices, device.id.as_bytes(), device);
    }
    Ok(())
}

/// Resets the idle time of a device that was just read in the unit that its row names. An expired device
/// returns to the reports.
pub(crate) fn mark_read(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    ids: &mut IdAllocator,
    device: &mut DeviceRow,
) -> Result<(), TableError> {
    device.served_mark_ms = unit_clock(tables, meta, &device.unit)?.now_ms;
    device.served_before_ms = 0;

    if std::mem::take(&mut device.expired_at_ms) > 0 {
        meta.expired = meta.expired.saturating_sub(1);
        let event = device_event(ids.at_ms, device, "came-back", "answers again: it is back in the reports");
        ids.put_event(tables, &event);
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
    device.served_mark_ms = unit_clock(tables, meta, &device.unit)?.now_ms;
    Ok(())
}

pub(crate) fn device_event(at_ms: u64, device: &DeviceRow, kind: &str, what: &str) -> EventRow {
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
fn scan_devices(tables: &mut Overlay<'_>, meta: &mut Meta, ids: &mut IdAllocator) -> Result<(), TableError> {
    let limit_ms = if meta.expire_after_ms == 0 { DEFAULT_EXPIRE_AFTER_MS } else { meta.expire_after_ms };
    let exclude = rows::excluded_prefixes(meta);
    let unit_lengths = meta.unit_lengths.clone();
    let has_plan_settled = Millis(meta.units_gone_ms).has_lasted(REPLAN_GRACE_MS, Millis(ids.at_ms));

    // After the last page, the scan starts over.
    let page = tables.range(Table::Devices, meta.expiry_cursor.as_bytes(), SCAN_BATCH)?;
    meta.expiry_cursor = match page.last() {
        Some((key, _)) if page.len() == SCAN_BATCH => format!("{}\0", String::from_utf8_lossy(key)),
        _ => String::new(),
    };

    for (key, stored) in page {
        let mut device = <DeviceRow as prost::Message>::decode(stored)
            .map_err(|reason| TableError::Damaged { table: Table::Devices, reason })?;
        if device.expired_at_ms > 0 {
            // The status of an expired device no longer matters, but whether it is hidden from the Web Admin does.
            device_updates::announce_visibility(tables, meta, &mut device)?;
            continue;
        }

        // The next scan continues with the changed row.
        if super::successor::derive(tables, meta, &device)? {
            continue;
        }
        rebase_mark(tables, meta, &mut device)?;

        let unread_reason = unit_index::unread_reason_with_lengths(tables, &exclude, &unit_lengths, &device)?;
        let is_unpolled = match unread_reason {
            Some(UnreadReason::Excluded) => true,
            Some(UnreadReason::Unsearched) => has_plan_settled || device.unasked,
            Some(UnreadReason::Unowned) | None => false,
        };
        if device.unasked != is_unpolled {
            device.unasked = is_unpolled;
            tables.put(Table::Devices, &key, &device);
        }
        device_updates::announce_status(tables, meta, &mut device)?;

        if idle_ms(tables, meta, &device)? > limit_ms {
            let event = device_event(
                ids.at_ms,
                &device,
                "expired",
                "was not read for too long: it leaves the reports",
            );
            expire(tables, meta, ids, device, &event)?;
        }
    }
    Ok(())
}

/// Takes a device out of the reports, with an event that says why.
pub(crate) fn expire(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    ids: &mut IdAllocator,
    mut device: DeviceRow,
    event: &EventRow,
) -> Result<(), TableError> {
    device.expired_at_ms = ids.at_ms;
    meta.expired += 1;
    tables.put(Table::Devices, device.id.as_bytes(), &device);

    ids.put_event(tables, event);
    device_updates::announce_device(tables, meta, &device.id)
}

#[cfg(test)]
mod tests;
