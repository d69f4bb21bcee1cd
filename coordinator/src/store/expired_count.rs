//! Each unit's number of retired and expired devices.
//!
//! `UnitRow.devices` includes them, because the unit's owner still looks for them. Users see the difference.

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
