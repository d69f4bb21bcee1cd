//! Assignment of addresses to devices: an address belongs to the device last seen there, by reading time.
//!
//! An address in its zone is weak evidence: a device that appears where another one was is a different
//! device. A late reading never displaces a device that was seen there later. If several devices answer at
//! one address in turn, as behind a print server, the last to answer holds it and the others keep it in their
//! address lists.
//!
//! Invariant: a row whose time lies in the leader's future never prevents a device from taking an address.

use bytes::Bytes;
use quire_proto::store::{DeviceRow, KeyRow, Meta, UnitRow};

use crate::metering::expiry;
use crate::store::rows::{CLOCK_TOLERANCE_MS, address_key};
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt};
use crate::upstream::device_updates;

/// Addresses that a device row remembers, newest first.
const MAX_ADDRESSES: usize = 8;

/// Where and when a reading was made.
pub(crate) struct ReadingLocation<'p> {
    pub(crate) zone: &'p str,
    pub(crate) unit: &'p str,
    pub(crate) address: &'p str,
    pub(crate) at_ms: u64,
    /// The leader's time, which bounds the times of stored rows; `u64::MAX` for no bound.
    pub(crate) led_ms: u64,
}

/// Bounds a row's time by the leader's. A time in the leader's future was written while a wall clock was ahead. It
/// counts as a short while ago, so that any current reading is later.
pub(crate) fn clamp_to_leader_time(ms: u64, led_ms: u64) -> u64 {
    if ms > led_ms.saturating_add(CLOCK_TOLERANCE_MS) {
        led_ms.saturating_sub(CLOCK_TOLERANCE_MS)
    } else {
        ms
    }
}

/// The id of the device that holds an address key.
pub(crate) fn device_at(tables: &(impl TableRead + ?Sized), key: &str) -> Result<Option<String>, TableError> {
    let stored = tables.get(Table::Evidence, key.as_bytes())?;
    Ok(stored.map(|id| String::from_utf8_lossy(&id).into_owned()))
}

/// Moves a device to the address of its latest reading. Call before updating the row's reading time.
pub(crate) fn move_device(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    device: &mut DeviceRow,
    location: &ReadingLocation<'_>,
) -> Result<(), TableError> {
    let key = address_key(location.zone, location.address);
    if is_current_location(device, location)
        && tables.get(Table::Evidence, key.as_bytes())?.is_some_and(|id| id == device.id)
    {
        return Ok(());
    }

    release_other_addresses(tables, device, &key)?;
    location.zone.clone_into(&mut device.zone);
    device.addresses.retain(|address| address != location.address);
    device.addresses.insert(0, location.address.to_owned());
    device.addresses.truncate(MAX_ADDRESSES);

    let holds_address = take_address(tables, meta, device, &key, location)?;
    let unit = if holds_address { location.unit } else { "" };
    if device.unit != unit {
        adjust_unit_device_count(tables, &device.unit, -1)?;
        adjust_unit_device_count(tables, unit, 1)?;
        unit.clone_into(&mut device.unit);
    }

    if holds_address {
        location.address.clone_into(&mut device.address);
        if !device.evidence.contains(&key) {
            device.evidence.push(key);
            device.evidence.sort();
        }
    } else {
        device.address.clear();
        device.evidence.retain(|known| *known != key);
    }
    Ok(())
}

/// Whether the device's row already has this location, as it nearly always does.
fn is_current_location(device: &DeviceRow, location: &ReadingLocation<'_>) -> bool {
    let is_latest = device.addresses.first().is_some_and(|latest| latest == location.address);
    is_latest
        && device.address == location.address
        && device.zone == location.zone
        && device.unit == location.unit
}

/// Handles a reading that is not the device's latest. The device does not get the address, and a device seen
/// there earlier loses it. Nodes that see a device at several addresses report in any order, so a new address
/// is listed right after the latest one.
pub(crate) fn record_past_address(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    device: &mut DeviceRow,
    location: &ReadingLocation<'_>,
) -> Result<(), TableError> {
    if !device.addresses.iter().any(|address| address == location.address) {
        let after_latest = device.addresses.len().min(1);
        device.addresses.insert(after_latest, location.address.to_owned());
        device.addresses.truncate(MAX_ADDRESSES);
    }

    let key = address_key(location.zone, location.address);
    match device_at(tables, &key)? {
        Some(other) if other != device.id => {
            if let Some(row) = tables.row::<DeviceRow>(Table::Devices, other.as_bytes())?
                && clamp_to_leader_time(row.metered_at_ms, location.led_ms) < location.at_ms
            {
                displace(tables, meta, row, &key)?;
                vacate(tables, &key, location.at_ms)?;
            }
            Ok(())
        }
        Some(_) => Ok(()),
        None => vacate(tables, &key, location.at_ms),
    }
}

/// Tries to give the address `key` to the device, displacing its previous holder. Returns false if another device was
/// seen there later.
fn take_address(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    device: &DeviceRow,
    key: &str,
    location: &ReadingLocation<'_>,
) -> Result<bool, TableError> {
    match device_at(tables, key)? {
        Some(id) if id == device.id => return Ok(true),
        Some(other) => {
            let row: Option<DeviceRow> = tables.row(Table::Devices, other.as_bytes())?;
            if let Some(row) = row {
                if clamp_to_leader_time(row.metered_at_ms, location.led_ms) > location.at_ms {
                    return Ok(false);
                }
                displace(tables, meta, row, key)?;
            }
        }
        None => {
            if clamp_to_leader_time(vacated_at(tables, key)?, location.led_ms) > location.at_ms {
                return Ok(false);
            }
            tables.delete(Table::Keys, key.as_bytes());
        }
    }

    tables.put_bytes(Table::Evidence, key.as_bytes(), Bytes::copy_from_slice(device.id.as_bytes()));
    Ok(true)
}

/// When a device was last seen at an address that is now vacant; 0 for never.
pub(crate) fn vacated_at(tables: &Overlay<'_>, key: &str) -> Result<u64, TableError> {
    Ok(tables.row::<KeyRow>(Table::Keys, key.as_bytes())?.map_or(0, |row| row.left_ms))
}

/// Releases every address of the device except `keep`.
fn release_other_addresses(
    tables: &mut Overlay<'_>,
    device: &mut DeviceRow,
    keep: &str,
) -> Result<(), TableError> {
    let (released, kept): (Vec<String>, Vec<String>) = std::mem::take(&mut device.evidence)
        .into_iter()
        .partition(|key| key.starts_with("address:") && key != keep);
    device.evidence = kept;

    for key in released {
        if device_at(tables, &key)?.as_deref() == Some(device.id.as_str()) {
            vacate(tables, &key, device.metered_at_ms)?;
        }
    }
    Ok(())
}

/// Marks an address as vacant. No reading from before `at_ms` can give it to a device.
pub(crate) fn vacate(tables: &mut Overlay<'_>, key: &str, at_ms: u64) -> Result<(), TableError> {
    tables.delete(Table::Evidence, key.as_bytes());
    if at_ms > vacated_at(tables, key)? {
        tables.put(Table::Keys, key.as_bytes(), &KeyRow { left_ms: at_ms, ..KeyRow::default() });
    }
    Ok(())
}

/// Takes the address from a device because another one was seen there. The device keeps its id and history, so that it
/// is recognised at another address.
fn displace(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    mut device: DeviceRow,
    key: &str,
) -> Result<(), TableError> {
    device.evidence.retain(|known| known != key);
    device.address.clear();
    expiry::leave_unit(tables, meta, &mut device)?;
    adjust_unit_device_count(tables, &device.unit, -1)?;
    device.unit.clear();
    tables.put(Table::Devices, device.id.as_bytes(), &device);
    device_updates::announce_status(tables, meta, &mut device)
}

pub(crate) fn adjust_unit_device_count(
    tables: &mut Overlay<'_>,
    unit: &str,
    delta: i32,
) -> Result<(), TableError> {
    if unit.is_empty() {
        return Ok(());
    }

    if let Some(mut row) = tables.row::<UnitRow>(Table::Units, unit.as_bytes())? {
        row.devices = row.devices.saturating_add_signed(delta);
        tables.put(Table::Units, unit.as_bytes(), &row);
    }
    Ok(())
}
