//! Each unit's number of retired and expired devices.
//!
//! `UnitRow.devices` includes them, because the unit's owner still looks for them. Users see the difference.

use std::collections::BTreeMap;

use bytes::Bytes;
use quire_proto::store::UnitRow;

use crate::store::projection::DeviceAddressView;
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError, TableReadExt as _};
use crate::version::VERSION_14;

/// Adds `delta` to the count of the device's unit, if the device has expired.
pub(super) fn adjust(
    tables: &mut Overlay<'_>,
    device: &DeviceAddressView,
    delta: i32,
) -> Result<(), TableError> {
    if device.expired_at_ms == 0 || rows::meta(tables)?.cluster_version < VERSION_14 {
        return Ok(());
    }

    if let Some(mut row) = tables.row::<UnitRow>(Table::Units, &device.unit)? {
        row.expired = row.expired.saturating_add_signed(delta);
        tables.put(Table::Units, &device.unit, &row);
    }
    Ok(())
}

/// Counts the devices that expired before the cluster kept these numbers.
pub(crate) fn after_upgrade(tables: &mut Overlay<'_>, old_version: u32) -> Result<(), TableError> {
    let meta = rows::meta(tables)?;
    if old_version >= VERSION_14 || meta.cluster_version < VERSION_14 || meta.expired == 0 {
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
