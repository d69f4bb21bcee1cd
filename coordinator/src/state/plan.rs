//! Application of the commands that change units: plans, and releases after a hand-over.

use bytes::Bytes;
use quire_proto::id::UnitId;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{Grant, Meta, Plan, Releases, UnitRow};

use super::blocks::{self, DroppedRow};
use super::{prefetch, reach, timeline};
use crate::metering::expiry;
use crate::network::{V4_UNIT_PREFIX_LEN, printer_reach};
use crate::planner::unit_index;
use crate::store::outcome::refuse;
use crate::store::tables::{Overlay, Table, TableError, TableRead as _, TableReadExt as _};
use crate::store::{rows, silent_count};
use crate::version::{VERSION_14, VERSION_16};

/// Grants and drops units. The plan's log index becomes the epoch of its grants.
pub(super) fn apply_plan(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    plan: &Plan,
) -> Result<Answer, TableError> {
    let mut meta = rows::meta(tables)?;
    if plan.claim != meta.claim_epoch {
        return Ok(refuse(format!("the plan's claim {} is not in force", plan.claim)));
    }

    prefetch::load_units(tables, plan)?;
    timeline::record_plan(tables, &meta, at_ms, plan)?;

    let mut new_units: Vec<UnitId> = Vec::new();
    for grant in &plan.grants {
        new_units.extend(grant_unit(tables, &mut meta, index, at_ms, grant)?);
    }
    for unit in &plan.drop_units {
        drop_unit(tables, &mut meta, at_ms, unit)?;
    }

    if meta.devices > 0 {
        count_devices(tables, &new_units)?;
    }
    meta.plan_epoch = index;
    rows::put_meta(tables, &meta);
    Ok(Answer::Epoch(index))
}

/// Writes a grant into the unit's row. Returns the ranges that got a row.
fn grant_unit(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    index: u64,
    at_ms: u64,
    grant: &Grant,
) -> Result<Vec<UnitId>, TableError> {
    let mut before: Option<UnitRow> = tables.row(Table::Units, grant.unit.as_bytes())?;
    let mut new_units = Vec::new();
    if before.is_none()
        && grant.block.is_none()
        && let Ok(id) = grant.unit.parse()
    {
        before = blocks::create_row(tables, meta, &id, at_ms)?;
        new_units.push(id);
    }
    if let Some(before) = &before {
        tables.delete(Table::Granted, &reach::granted_key(before));
    }

    let planned_at_ms = match &before {
        _ if meta.cluster_version < VERSION_14 => 0,
        Some(before) => rows::planned_at_ms(before),
        None => at_ms,
    };
    let mut row = UnitRow {
        from: former_owner(before.as_ref(), grant),
        unit: grant.unit.clone(),
        zone: grant.zone.clone(),
        prefix: grant.prefix.clone(),
        segment: grant.segment.clone(),
        node: grant.node,
        epoch: index,
        cost: grant.cost,
        readers: grant.readers.clone(),
        hops: reach::hops_for_grant(tables, grant)?,
        granted_at_ms: at_ms,
        planned_at_ms,
        ..before.unwrap_or_default()
    };
    row.hops = printer_reach::hops_in_wide_segment(&row, row.node).or(row.hops);

    let populated = blocks::set_ranges(tables, meta, &mut row, grant, at_ms)?;
    put_granted(tables, meta, &row)?;

    for id in populated {
        blocks::create_row(tables, meta, &id, at_ms)?;
        new_units.push(id);
    }
    Ok(new_units)
}

/// Stores a row that has a new grant, and updates the indexes of units.
pub(super) fn put_granted(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    row: &UnitRow,
) -> Result<(), TableError> {
    tables.put(Table::Units, row.unit.as_bytes(), row);
    tables.put_bytes(Table::Granted, &reach::granted_key(row), Bytes::new());

    // Lookups by address ask for ranges, also those that a block stands for.
    match row.prefix.split_once('/').filter(|_| row.block.is_some()) {
        Some((first, _)) => {
            unit_index::record_prefix_len(&mut meta.unit_lengths, &format!("{first}/{V4_UNIT_PREFIX_LEN}"))
        }
        None => unit_index::record_prefix_len(&mut meta.unit_lengths, &row.prefix),
    }
    expiry::update_unit_clock(tables, meta, row)
}

fn drop_unit(tables: &mut Overlay<'_>, meta: &mut Meta, at_ms: u64, unit: &str) -> Result<(), TableError> {
    let before: Option<UnitRow> = tables.row(Table::Units, unit.as_bytes())?;
    let has_blocks = meta.cluster_version >= VERSION_14;

    let dropped = match &before {
        Some(before) if has_blocks => blocks::absorb_row(tables, before)?,
        Some(_) | None => DroppedRow::Unsearched,
    };
    match dropped {
        DroppedRow::Needed => return Ok(()),
        DroppedRow::InBlock => {}
        DroppedRow::Unsearched => meta.units_gone_ms = at_ms,
    }

    if let Some(before) = &before {
        tables.delete(Table::Granted, &reach::granted_key(before));
    }
    tables.delete(Table::Units, unit.as_bytes());

    // Only devices need the unit's clock.
    if has_blocks && before.is_some_and(|before| before.devices == 0) {
        tables.delete(Table::Service, unit.as_bytes());
        return Ok(());
    }
    expiry::drop_unit(tables, meta, unit)
}

/// The node that the new owner must wait for: the one still working on the unit. That is not the last owner
/// if the last owner is itself still waiting. 0 for none.
fn former_owner(before: Option<&UnitRow>, grant: &Grant) -> u64 {
    let Some(before) = before else { return 0 };
    if !grant.hand_over {
        return 0;
    }

    let working_node = if before.from == 0 { before.node } else { before.from };
    if working_node == grant.node { 0 } else { working_node }
}

/// Ends the hand-over of units, so that their new owners may begin. A release for an earlier grant is ignored.
pub(super) fn release_units(tables: &mut Overlay<'_>, releases: &Releases) -> Result<Answer, TableError> {
    for release in &releases.releases {
        let row = tables.row::<UnitRow>(Table::Units, release.unit.as_bytes())?;
        if let Some(row) = row.filter(|row| row.epoch == release.epoch && row.from != 0) {
            tables.put(Table::Units, release.unit.as_bytes(), &UnitRow { from: 0, ..row });
        }
    }
    Ok(Answer::Done(true))
}

/// Counts the devices that new units already have: a network that was removed from the settings and added again keeps
/// its devices.
fn count_devices(tables: &mut Overlay<'_>, new_units: &[UnitId]) -> Result<(), TableError> {
    let version = rows::meta(tables)?.cluster_version;

    for id in new_units {
        let Some(prefix) = id.prefix() else { continue };

        let mut devices = 0;
        let mut expired = 0;
        let mut silent = None;
        rows::devices_in(tables, id.zone(), prefix, |device| {
            if device.unit == id.as_str() {
                devices += 1;
                expired += u32::from(version >= VERSION_14 && device.expired_at_ms > 0);
                silent = silent_count::with_device(silent, &device).filter(|_| version >= VERSION_16);
            }
            true
        })?;

        if devices > 0
            && let Some(row) = rows::unit(tables, id)?
        {
            tables.put(Table::Units, id.as_str().as_bytes(), &UnitRow { devices, expired, silent, ..row });
        }
    }
    Ok(())
}

/// Gives the range with this id a row, if a block stands for it.
pub(super) fn ensure_row(tables: &mut Overlay<'_>, id: &str, at_ms: u64) -> Result<(), TableError> {
    if let Ok(id) = id.parse::<UnitId>()
        && tables.get(Table::Units, id.as_str().as_bytes())?.is_none()
    {
        let mut meta = rows::meta(tables)?;
        blocks::create_row(tables, &mut meta, &id, at_ms)?;
    }
    Ok(())
}
