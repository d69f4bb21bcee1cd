//! The fields that cluster versions have added to, or dropped from, the rows of units.

use std::collections::BTreeMap;

use bytes::Bytes;
use quire_proto::store::UnitRow;

use crate::state::divided_sweeps;
use crate::state::searches::{MarkOrigin, begin_sweep, settle_block};
use crate::store::projection::DeviceAddressView;
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError, TableReadExt as _};

/// Removes the results of `ReportProbes`, which no node updates any more.
pub(super) fn drop_probes(tables: &mut Overlay<'_>) -> Result<(), TableError> {
    for mut unit in rows::units(tables)?.into_iter().filter(|unit| !unit.probes.is_empty()) {
        unit.probes.clear();
        tables.put(Table::Units, unit.unit.as_bytes(), &unit);
    }
    Ok(())
}

/// Counts each unit's expired devices.
pub(super) fn count_expired(tables: &mut Overlay<'_>) -> Result<(), TableError> {
    if rows::meta(tables)?.expired == 0 {
        return Ok(());
    }

    let mut counts: BTreeMap<Bytes, u32> = BTreeMap::new();
    tables.each(Table::Devices, &[], |_, device: DeviceAddressView| {
        if device.expired_at_ms > 0 {
            *counts.entry(device.unit).or_default() += 1;
        }
        true
    })?;

    for (unit, expired) in counts {
        if let Some(row) = tables.row::<UnitRow>(Table::Units, &unit)? {
            tables.put(Table::Units, &unit, &UnitRow { expired, ..row });
        }
    }
    Ok(())
}

/// Credits the sweeps so far to the units' owners.
pub(super) fn credit_sweeps(tables: &mut Overlay<'_>, at_ms: u64) -> Result<(), TableError> {
    let meta = rows::meta(tables)?;
    for mut row in rows::units(tables)?.into_iter().filter(|row| row.node > 0) {
        let Some(started_at_ms) = row.sweep.as_ref().map(|sweep| sweep.started_at_ms) else { continue };

        let origin = MarkOrigin { node: row.node, is_current: true, at_ms };
        begin_sweep(&meta, &mut row, origin, started_at_ms);
        if row.block.is_some() {
            settle_block(&mut row, at_ms);
        }
        tables.put(Table::Units, row.unit.as_bytes(), &row);
    }
    Ok(())
}

/// Divides the sweeps of blocks among the nodes.
pub(super) fn divide_sweeps(tables: &mut Overlay<'_>) -> Result<(), TableError> {
    let is_swept_block = |row: &UnitRow| row.node > 0 && row.sweep.is_some() && row.block.is_some();
    for mut row in rows::units(tables)?.into_iter().filter(is_swept_block) {
        divided_sweeps::divide(&mut row);
        tables.put(Table::Units, row.unit.as_bytes(), &row);
    }
    Ok(())
}
