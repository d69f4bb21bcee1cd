//! Device updates for the Web Admin.
//!
//! An update (`DeviceNews`) carries a device's identity, and changes that no reading reports, such as going
//! offline. It names all faces of the device, so that the Web Admin can reassign readings by face.
//!
//! Invariant: after a rollback of either side, both list the same devices. A resync sends the Web Admin all devices,
//! one page with each claim renewal. It starts at enrolment, after a recovery, and when the Web Admin has outbox
//! entries or prefers a claim that this log never had.

use bytes::Bytes;
use prost::Message as _;
use quire_proto::reading::Status;
use quire_proto::store::{DeviceNews, DeviceRow, Meta, StatusTold};

use crate::store::rows::is_hidden;
use crate::store::tables::{Overlay, Table, TableError, TableRead as _, TableReadExt as _, key_after};
use crate::store::{reading_index, rows};
use crate::upstream::{alert_updates, outbox};

/// Devices sent per log entry during a resync, at about 2 KB each: 100,000 within seven minutes.
const RESYNC_BATCH: usize = 256;

/// Queues a full update of a device for the Web Admin, unless the device is hidden.
pub(crate) fn announce_device(tables: &mut Overlay<'_>, meta: &mut Meta, id: &str) -> Result<(), TableError> {
    let row: Option<DeviceRow> = tables.row(Table::Devices, id.as_bytes())?;
    match row.filter(|row| !is_hidden(meta, row)) {
        Some(mut device) => queue_update(tables, meta, &mut device),
        None => Ok(()),
    }
}

/// Starts sending all devices to the Web Admin, whose list may differ because it is new or one side was
/// rolled back. Sends the first page now, and one more with each claim renewal.
pub(crate) fn start_resync(tables: &mut Overlay<'_>, meta: &mut Meta) -> Result<(), TableError> {
    meta.news_seq = meta.outbox_next;
    meta.news_cursor = Some(Bytes::new());
    continue_resync(tables, meta)
}

/// Handles a rollback that lost the outbox entries through `through`. The Web Admin still has the merges,
/// overrides and devices of the lost days.
pub(crate) fn handle_rollback(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    through: u64,
) -> Result<(), TableError> {
    meta.lost_through = through;
    if meta.upstream.is_none() {
        // The next enrolment starts a resync anyway.
        meta.news_cursor = None;
        return Ok(());
    }
    start_resync(tables, meta)
}

/// Sends the next page of the resync that [`start_resync`] began, if there is one.
pub(crate) fn continue_resync(tables: &mut Overlay<'_>, meta: &mut Meta) -> Result<(), TableError> {
    let Some(from) = meta.news_cursor.take() else { return Ok(()) };
    let page = tables.range(Table::Devices, &from, RESYNC_BATCH)?;
    let is_full_page = page.len() == RESYNC_BATCH;
    if is_full_page {
        meta.news_cursor = page.last().map(|(key, _)| key_after(key).into());
    }

    for (_, stored) in page {
        let mut device = DeviceRow::decode(stored)
            .map_err(|reason| TableError::Damaged { table: Table::Devices, reason })?;
        if !is_hidden(meta, &device) {
            announce_with_reading(tables, meta, &mut device)?;
        }
    }

    if meta.news_cursor.is_none() {
        // If the resync moved readings from one device to another, the Web Admin has forgotten the first device's
        // status. This marks all statuses as unsent, so the next `announce_status` of a device sends its status again.
        meta.news_seq = meta.outbox_next;
    }
    Ok(())
}

/// Queues a device's last reading and then its update. The Web Admin would discard an update for a device
/// that it has never seen. If it has the reading already, it recognises the id.
fn announce_with_reading(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    device: &mut DeviceRow,
) -> Result<(), TableError> {
    for reading in reading_index::device_readings(tables, &device.id, 1)? {
        if !rows::is_hidden_address(meta, &reading.address) {
            outbox::append_copy(tables, meta, reading, &device.zone, device.first_seen_ms);
        }
    }
    queue_update(tables, meta, device)
}

/// Tells the Web Admin that nothing more will come for a device: its id is no longer in use, or it is hidden.
pub(crate) fn announce_gone(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    device: &DeviceRow,
) -> Result<(), TableError> {
    if device.hidden && is_hidden(meta, device) {
        return Ok(());
    }

    let news = DeviceNews { device: device.id.clone(), gone: true, ..DeviceNews::default() };
    outbox::append_device_update(tables, meta, news, last_update_seq(device)).map(drop)
}

/// Queues an update for a change that no reading reports: the device went offline, its status is unknown,
/// another device has its address, or `hide` now covers it. Does nothing before enrolment: a new Web Admin
/// gets all devices anyway, and until then the outbox has little space for readings.
pub(crate) fn announce_status(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    device: &mut DeviceRow,
) -> Result<(), TableError> {
    if announce_visibility(tables, meta, device)? || device.hidden || meta.upstream.is_none() {
        return Ok(());
    }

    // What the Web Admin knows: the last update, unless that was sent before the last resync.
    let last_update = device.told.as_ref().filter(|update| update.outbox_seq >= meta.news_seq);
    let known_status = last_update.map_or("", |update| update.status.as_str());
    let known_without_address = last_update.is_some_and(|update| update.nowhere);
    if status(device) == known_status && device.address.is_empty() == known_without_address {
        return Ok(());
    }
    queue_update(tables, meta, device)
}

/// Tells the Web Admin that a device is now hidden, or sends a full update if it no longer is. Returns false
/// if there was nothing to send.
pub(crate) fn announce_visibility(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    device: &mut DeviceRow,
) -> Result<bool, TableError> {
    if meta.upstream.is_none() || !update_hidden_flag(tables, meta, device)? {
        return Ok(false);
    }

    if !device.hidden {
        announce_with_reading(tables, meta, device)?;
    }
    Ok(true)
}

/// Updates a device's `hidden` flag, and its alerts at the Web Admin, to the current `hide` setting. Returns
/// true if the flag changed. A newly hidden device leaves the Web Admin's reports.
fn update_hidden_flag(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    device: &mut DeviceRow,
) -> Result<bool, TableError> {
    let hidden = is_hidden(meta, device);
    if hidden == device.hidden {
        return Ok(false);
    }

    if hidden {
        announce_gone(tables, meta, device)?;
    }
    device.hidden = hidden;
    tables.put(Table::Devices, device.id.as_bytes(), device);
    alert_updates::announce_for_device(tables, meta, &device.id)?;
    Ok(true)
}

/// The outbox sequence number of the device's last update; 0 for none.
fn last_update_seq(device: &DeviceRow) -> u64 {
    device.told.as_ref().map_or(0, |told| told.outbox_seq)
}

/// Queues a device update in place of any pending one, so a flapping device takes no more space. The device's
/// row records what was sent.
fn queue_update(tables: &mut Overlay<'_>, meta: &mut Meta, device: &mut DeviceRow) -> Result<(), TableError> {
    let status = status(device).to_owned();
    let news = device_news(device);
    let outbox_seq = outbox::append_device_update(tables, meta, news, last_update_seq(device))?;

    if meta.upstream.is_some() {
        device.told = Some(StatusTold { status, outbox_seq, nowhere: device.address.is_empty() });
        tables.put(Table::Devices, device.id.as_bytes(), device);
    }
    Ok(())
}

/// The full update of a device.
pub(crate) fn device_news(device: &DeviceRow) -> DeviceNews {
    DeviceNews {
        device: device.id.clone(),
        faces: device.faces.clone(),
        typed: device.typed.clone(),
        expired_at_ms: device.expired_at_ms,
        gone: false,
        status: status(device).to_owned(),
        address: device.address.clone(),
        anchors: Vec::new(),
        replaced_by: device.replaced_by.clone(),
        replaced_at_ms: device.replaced_at_ms,
    }
}

/// The `status` of a [`DeviceNews`]: `offline` or `unknown`, or empty if the latest reading's status applies.
fn status(device: &DeviceRow) -> &'static str {
    rows::status_override(device).map_or("", Status::word)
}
