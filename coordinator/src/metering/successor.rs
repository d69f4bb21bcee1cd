//! The successor of a printer: the new device that has taken its address. It ends with the printer's next reading.

use quire_proto::store::{DeviceRow, Meta};

use crate::store::rows::{self, address_key};
use crate::store::tables::{Overlay, Table, TableError, TableRead as _, TableReadExt as _};
use crate::upstream::device_updates;
use crate::version::VERSION_16;

/// Stores that a device which has lost its address was replaced at `at_ms`.
pub(crate) fn record(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    id: &str,
    successor: &str,
    at_ms: u64,
) -> Result<(), TableError> {
    let device: Option<DeviceRow> = tables.row(Table::Devices, id.as_bytes())?;
    let Some(device) =
        device.filter(|device| device.address.is_empty() && meta.cluster_version >= VERSION_16)
    else {
        return Ok(());
    };

    let replaced = DeviceRow { replaced_by: successor.to_owned(), replaced_at_ms: at_ms, ..device };
    tables.put(Table::Devices, id.as_bytes(), &replaced);
    if meta.upstream.is_some() {
        device_updates::announce_device(tables, meta, id)?;
    }
    Ok(())
}

/// Finds the successor of a device that was replaced before cluster version 16. Returns whether it has changed the row.
pub(super) fn derive(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    device: &DeviceRow,
) -> Result<bool, TableError> {
    let is_open =
        device.address.is_empty() && device.replaced_at_ms == 0 && meta.cluster_version >= VERSION_16;
    let Some(address) = device.addresses.first().filter(|_| is_open) else { return Ok(false) };
    let Some(holder_id) = tables.get(Table::Evidence, address_key(&device.zone, address).as_bytes())? else {
        return Ok(false);
    };

    // Without this event, a printer that was known earlier has only been given the address.
    let events = rows::events_of(tables, &device.id)?;
    let replacement =
        events.values().find(|event| event.kind == "replaced" && event.at_ms >= device.last_seen_ms);
    let holder: Option<DeviceRow> = tables.row(Table::Devices, &holder_id)?;
    let Some((at_ms, holder)) = replacement.map(|event| event.at_ms).zip(holder) else { return Ok(false) };
    if holder.first_seen_ms < at_ms {
        return Ok(false);
    }

    record(tables, meta, &device.id, &holder.id, at_ms)?;
    Ok(true)
}
