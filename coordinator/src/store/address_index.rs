//! Secondary index of devices by zone and address.
//!
//! It is updated from whatever a command wrote to the devices table, rather than at each place that writes a
//! device, so a new command cannot forget it.

use bytes::Bytes;
use prost::Message as _;

use crate::store::projection::DeviceAddressView;
use crate::store::rows::address_index_key;
use crate::store::tables::{Overlay, Table, TableError, TableRead as _};

/// Brings [`Table::Places`] up to date with the devices written since the last call.
pub(crate) fn update(tables: &mut Overlay<'_>) -> Result<(), TableError> {
    for (id, before) in tables.take_changed_devices()? {
        let after = tables.get(Table::Devices, &id)?;
        let (before, after) = (decode_address(before)?, decode_address(after)?);
        if before == after {
            continue;
        }
        if let Some(home) = before {
            tables.delete(Table::Places, &index_key(&home, &id));
        }
        if let Some(home) = after {
            tables.put_bytes(Table::Places, &index_key(&home, &id), id);
        }
    }
    Ok(())
}

fn decode_address(stored: Option<Bytes>) -> Result<Option<DeviceAddressView>, TableError> {
    let damaged = |reason| TableError::Damaged { table: Table::Devices, reason };
    stored.map(|stored| DeviceAddressView::decode(stored).map_err(damaged)).transpose()
}

fn index_key(home: &DeviceAddressView, id: &[u8]) -> Vec<u8> {
    let [zone, address, id] = [&home.zone[..], &home.address[..], id].map(String::from_utf8_lossy);
    address_index_key(&zone, &address, &id)
}
