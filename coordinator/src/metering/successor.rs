//! The successor of a printer: the new device that has taken its address. It ends with the printer's next reading.
//!
//! A new device often gets its first address by DHCP, so one that was found elsewhere can be a successor too.

use quire_proto::store::{DeviceRow, Meta};

use crate::store::rows::{self, address_key};
use crate::store::tables::{Overlay, Table, TableError, TableRead as _, TableReadExt as _};
use crate::upstream::device_updates;
use crate::version::{VERSION_16, VERSION_17, VERSION_18};

/// Two devices that are first read within this time may have been found by one sweep of their range.
const FOUND_TOGETHER_MS: u64 = 15_000;

/// The same for devices in different ranges, which one search may reach at very different times.
const FOUND_IN_ONE_SEARCH_MS: u64 = 3_600_000;

/// For this long, a new device may have a temporary address.
const INSTALLATION_MS: u64 = 7 * rows::DAY_MS;

/// Handles a device that has just come from `left_unit`, and taken the address of `former_id`. Returns whether it has
/// replaced that device.
pub(crate) fn follow_takeover(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    former_id: &str,
    device: &mut DeviceRow,
    left_unit: &str,
    at_ms: u64,
) -> Result<bool, TableError> {
    let is_new = device.metered_at_ms == 0;
    if !is_new {
        if meta.cluster_version < VERSION_17 {
            return Ok(false);
        }

        let former: Option<DeviceRow> = tables.row(Table::Devices, former_id.as_bytes())?;
        let is_later = former.is_some_and(|former| {
            has_arrived_after(device, &former)
                || (meta.cluster_version >= VERSION_18
                    && was_installed_beside(device, left_unit, &former, at_ms))
        });
        if !is_later || !release_predecessor(tables, meta, device, at_ms)? {
            return Ok(false);
        }
    }

    record(tables, meta, former_id, &device.id, at_ms)?;
    if meta.cluster_version >= VERSION_17 {
        former_id.clone_into(&mut device.replaces);
    }
    Ok(true)
}

/// Whether the two were never seen side by side, as printers that exchange their addresses were.
fn has_arrived_after(device: &DeviceRow, former: &DeviceRow) -> bool {
    // The order in which one sweep finds two printers says nothing.
    let was_asked_once = former.first_seen_ms == former.last_seen_ms && former.misses == 0;
    let margin_ms = if was_asked_once { FOUND_TOGETHER_MS } else { 0 };

    device.first_seen_ms > former.last_seen_ms.saturating_add(margin_ms)
}

/// Whether the device is still being installed, and was found after the former one, which went on printing meanwhile.
fn was_installed_beside(device: &DeviceRow, left_unit: &str, former: &DeviceRow, at_ms: u64) -> bool {
    let margin_ms = if left_unit == device.unit { FOUND_TOGETHER_MS } else { FOUND_IN_ONE_SEARCH_MS };
    let is_newer = device.first_seen_ms > former.first_seen_ms.saturating_add(margin_ms);

    is_newer && at_ms.saturating_sub(device.first_seen_ms) <= INSTALLATION_MS
}

/// A device replaces only one other. Withdraws a recent replacement, because the device only had that address by DHCP.
/// Returns false if an earlier one stays.
fn release_predecessor(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    device: &DeviceRow,
    at_ms: u64,
) -> Result<bool, TableError> {
    let predecessor: Option<DeviceRow> = tables.row(Table::Devices, device.replaces.as_bytes())?;
    let Some(predecessor) = predecessor.filter(|row| row.replaced_by == device.id) else { return Ok(true) };
    if at_ms.saturating_sub(predecessor.replaced_at_ms) > INSTALLATION_MS {
        return Ok(false);
    }

    record(tables, meta, &predecessor.id, "", 0)?;
    Ok(true)
}

/// Stores that a device which has lost its address was replaced at `at_ms`. An empty `successor` withdraws that.
fn record(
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
