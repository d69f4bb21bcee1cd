//! Devices that were not read for `expire_after` leave the reports, counting only the time in which a node
//! could have read them.
//!
//! That time is worked out from committed facts. A majority stood as long as the leader's claim was renewed:
//! the cluster's *served* time goes on with every renewal that follows the one before closely, and stands
//! still across a gap. A unit is served while it has an owner whom the leader hears and who reported that it
//! reaches the segment. A device is idle for as long as its unit was served since its latest reading. One without a unit,
//! or in one that no plan has, as printers on a node's own cable, is idle for as long as the cluster was.
//!
//! Each node has a clock that goes while the leader hears it, and a unit's clock follows its owner's: a node with tens of
//! thousands of units comes and goes in one entry of the log, which must not touch each of them.

use std::collections::BTreeSet;

use quire_proto::id::{Millis, NodeId};
use quire_proto::store::{DeviceRow, EventRow, Heard, Meta, ReachRow, ServiceRow, UnitRow};

use crate::planner::unit_index::{self, UnreadReason};
use crate::state::events::{self, IdAllocator};
use crate::store::rows::{self, number_key};
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt};

/// Stands in the place of a node for the cluster, by whose served time clocks may go, too.
const CLUSTER_CLOCK: u64 = NodeId::UNASSIGNED.0;

/// Claims are renewed every second; a majority was lost where two of them lie further apart.
const MAX_RENEWAL_GAP_MS: u64 = 10_000;

/// Six weeks, before anybody applied settings.
const DEFAULT_EXPIRE_AFTER_MS: u64 = 42 * 24 * 3_600_000;

/// Devices looked at with each renewal: 100,000 within half an hour, at some 60 KB a second.
const SCAN_BATCH: usize = 64;

/// A plan is applied in as many entries as it needs, and what it drops goes first: of 100,000 units some 400, which take less
/// than a minute. Until then a device without a unit may get one.
const REPLAN_GRACE_MS: u64 = 60_000;

/// A claim was renewed or made. Call before the row of the claim in `meta` is changed; whom the leader hears is put down here.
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

/// The leader hears these nodes from now on, and no others.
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

/// A unit was granted or taken away, or its owner's way to it changed.
pub(crate) fn update_unit_clock(
    tables: &mut Overlay<'_>,
    meta: &Meta,
    unit: &UnitRow,
) -> Result<(), TableError> {
    let way: Option<ReachRow> =
        tables.row(Table::Reach, &rows::reach_key(NodeId(unit.node), &unit.segment))?;
    let reaches = way
        .and_then(|row| row.reach)
        .is_some_and(|reach| crate::planner::topology::reach_of_unit(&reach, &unit.prefix).1);
    set_clock_source(tables, meta, unit.unit.as_bytes(), reaches.then_some(unit.node))
}

/// No plan has the unit any more: its clock goes on as the cluster's, or what was read there last would never grow old.
pub(crate) fn drop_unit(tables: &mut Overlay<'_>, meta: &Meta, unit: &str) -> Result<(), TableError> {
    set_clock_source(tables, meta, unit.as_bytes(), Some(CLUSTER_CLOCK))
}

/// From now on the clock under `key` follows that of a node or of the [`CLUSTER`], or stands still.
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

/// The part of the cluster's served time in which the leader heard a node; for the [`CLUSTER`], all of it.
fn node_served_ms(tables: &(impl TableRead + ?Sized), meta: &Meta, node: u64) -> Result<u64, TableError> {
    if node == CLUSTER_CLOCK {
        return Ok(meta.served_ms);
    }
    let row: ServiceRow = tables.row(Table::Service, &number_key(node))?.unwrap_or_default();
    Ok(row.served_ms + row.since_ms.map_or(0, |since| meta.served_ms.saturating_sub(since)))
}

/// The clock by which a device in this unit, or in none, grows old, and whether that is the cluster's because no plan has
/// the unit.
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

/// Begins to count for a device that was read when its unit had another clock, or none.
fn rebase_mark(tables: &mut Overlay<'_>, meta: &Meta, device: &mut DeviceRow) -> Result<(), TableError> {
    let (now, unplanned) = unit_clock(tables, meta, &device.unit)?;
    let mark = device.served_mark_ms;
    if mark > now || (unplanned && mark == 0 && now > 0) {
        device.served_mark_ms = now;
        tables.put(Table::Devices, device.id.as_bytes(), device);
    }
    Ok(())
}

/// The device was read just now, in the unit that its row names: it is reported again, if it was not.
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

/// The device is about to leave its unit without having been read.
pub(crate) fn leave_unit(
    tables: &Overlay<'_>,
    meta: &Meta,
    device: &mut DeviceRow,
) -> Result<(), TableError> {
    device.served_before_ms = idle_ms(tables, meta, device)?;
    device.served_mark_ms = meta.served_ms;
    Ok(())
}

/// The device is in another unit now, and was not read there yet.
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

/// Looks at the next devices: for those that have been idle too long, and for what became of the others without a word of
/// theirs, because nobody asks them any more.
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
            events::announce_visibility(tables, meta, &mut device)?;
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
        events::announce_status(tables, meta, &mut device)?;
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
        events::announce_device(tables, meta, &device.id)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
