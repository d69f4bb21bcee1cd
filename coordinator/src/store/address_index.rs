//! Secondary index of devices by zone and address.
//!
//! It is updated from whatever a command wrote to the devices table, rather than at each place that writes a
//! device, so a new command cannot forget it.

use bytes::Bytes;
use prost::Message as _;

use crate::store::projection::DeviceAddressView;
use crate::store::rows::address_index_key;
use crate::store::tables::{Overlay, Table, TableError, TableRead as _};
use crate::store::{expired_count, silent_count};

/// Brings [`Table::Places`] and the counts of expired and silent devices up to date with the devices written since the last call.
pub(crate) fn update(tables: &mut Overlay<'_>) -> Result<(), TableError> {
    for (id, before) in tables.take_changed_devices()? {
        let after = tables.get(Table::Devices, &id)?;
        let before = decode_address(before)?;
        let after = decode_address(after)?;
        if before == after {
            continue;
        }

        silent_count::adjust(tables, before.as_ref(), after.as_ref())?;
        if before.as_ref().map(place) == after.as_ref().map(place) {
            continue;
        }

        if let Some(location) = before {
            expired_count::adjust(tables, &location, -1)?;
            tables.delete(Table::Places, &index_key(&location, &id));
        }
        if let Some(location) = after {
            expired_count::adjust(tables, &location, 1)?;
            tables.put_bytes(Table::Places, &index_key(&location, &id), id);
        }
    }
    Ok(())
}

/// What the index and the count of expired devices depend on.
fn place(device: &DeviceAddressView) -> ([&Bytes; 3], u64) {
    ([&device.unit, &device.zone, &device.address], device.expired_at_ms)
}

fn decode_address(stored: Option<Bytes>) -> Result<Option<DeviceAddressView>, TableError> {
    let damaged = |reason| TableError::Damaged { table: Table::Devices, reason };
    stored.map(|stored| DeviceAddressView::decode(stored).map_err(damaged)).transpose()
}

fn index_key(location: &DeviceAddressView, id: &[u8]) -> Vec<u8> {
    let [zone, address, id] = [&location.zone[..], &location.address[..], id].map(String::from_utf8_lossy);
    address_index_key(&zone, &address, &id)
}
