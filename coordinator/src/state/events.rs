//! What the others are told: events of devices for the site's people; for the Web Admin who is who, and who is silent.

use bytes::Bytes;
use prost::Message as _;
use quire_proto::reading::Status;
use quire_proto::store::{DeviceNews, DeviceRow, EventRow, Meta, StatusTold};

use crate::alert;
use crate::metering::history;
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError, TableRead as _, TableReadExt as _, key_after};
use crate::upstream::outbox;

/// Events older than this go: a quarter, so that a billing period can be looked into.
pub(crate) const EVENT_RETENTION_MS: u64 = 92 * 24 * 3_600_000;

/// At some 200 octets each, with the key by which its device has it: 200 MB. Beyond, the oldest go sooner.
pub(crate) const MAX_EVENTS: u64 = 1_000_000;

/// Old events dropped with one entry of the log, beside twice as many as it made.
const PRUNE_BATCH: usize = 8;

/// Devices told of with one entry of the log where all are, at some 2 KB each: 100,000 within seven minutes.
const RESYNC_BATCH: usize = 256;

/// Numbers what one entry of the log makes.
pub(crate) struct IdAllocator {
    pub(crate) index: u64,
    pub(crate) at_ms: u64,
    minted: u16,
    events: u16,
}

impl IdAllocator {
    pub(crate) fn new(index: u64, at_ms: u64) -> Self {
        IdAllocator { index, at_ms, minted: 0, events: 0 }
    }

    /// Index and ordinal of the next thing that is minted.
    pub(crate) fn next_id(&mut self) -> (u64, u16) {
        self.minted = self.minted.saturating_add(1);
        (self.index, self.minted - 1)
    }

    /// Keeps an event.
    pub(crate) fn put_event(&mut self, tables: &mut Overlay<'_>, event: &EventRow) {
        let key =
            [&event.at_ms.to_be_bytes()[..], &self.index.to_be_bytes(), &self.events.to_be_bytes()].concat();
        self.events = self.events.saturating_add(1);
        tables.put(Table::Events, &key, event);
        tables.put_bytes(Table::DeviceEvents, &rows::device_event_key(&event.device, &key), Bytes::new());
    }
}

/// Counts the events that an entry of the log made, and drops a few that are too old or too many. Call at its end.
pub(crate) fn count_and_prune(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    clerk: &IdAllocator,
) -> Result<(), TableError> {
    meta.events += u64::from(clerk.events);
    let horizon = clerk.at_ms.saturating_sub(EVENT_RETENTION_MS).to_be_bytes();
    let to: &[u8] = if meta.events > MAX_EVENTS { &[] } else { &horizon };
    let most = PRUNE_BATCH + 2 * usize::from(clerk.events);
    for (key, stored) in tables.between(Table::Events, &[], to, most)? {
        if key[..] >= horizon[..] && meta.events <= MAX_EVENTS {
            break;
        }
        meta.events = meta.events.saturating_sub(1);
        let event = EventRow::decode(stored)
            .map_err(|reason| TableError::Damaged { table: Table::Events, reason })?;
        tables.delete(Table::Events, &key);
        tables.delete(Table::DeviceEvents, &rows::device_event_key(&event.device, &key));
    }
    Ok(())
}

/// Tells the Web Admin all about a device.
pub(crate) fn announce_device(tables: &mut Overlay<'_>, meta: &mut Meta, id: &str) -> Result<(), TableError> {
    let row: Option<DeviceRow> = tables.row(Table::Devices, id.as_bytes())?;
    match row.filter(|row| !is_hidden(meta, row)) {
        Some(mut device) => queue_update(tables, meta, &mut device),
        None => Ok(()),
    }
}

/// Tells the Web Admin of all devices, where it may know other ones or know them otherwise: it is new, or one of the two was
/// put back to an earlier day. Here of the first, and of others with each renewal of the claim.
pub(crate) fn start_resync(tables: &mut Overlay<'_>, meta: &mut Meta) -> Result<(), TableError> {
    meta.news_seq = meta.outbox_next;
    meta.news_cursor = Some(Bytes::new());
    continue_resync(tables, meta)
}

/// The cluster was put back to an earlier day, and lost outbox entries through this one: what was merged, typed and found in
/// the lost days is with the Web Admin.
pub(crate) fn handle_rollback(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    through: u64,
) -> Result<(), TableError> {
    meta.lost_through = through;
    if meta.upstream.is_none() {
        // Enrolling tells of all devices, too.
        meta.news_cursor = None;
        return Ok(());
    }
    start_resync(tables, meta)
}

/// Goes on with what [`of_all`] began, if there are more devices.
pub(crate) fn continue_resync(tables: &mut Overlay<'_>, meta: &mut Meta) -> Result<(), TableError> {
    let Some(from) = meta.news_cursor.take() else { return Ok(()) };
    let page = tables.range(Table::Devices, &from, RESYNC_BATCH)?;
    let last = page.last().filter(|_| page.len() == RESYNC_BATCH);
    meta.news_cursor = last.map(|(key, _)| key_after(key).into());
    for (_, stored) in page {
        let mut device = DeviceRow::decode(stored)
            .map_err(|reason| TableError::Damaged { table: Table::Devices, reason })?;
        if !is_hidden(meta, &device) {
            announce_with_reading(tables, meta, &mut device)?;
        }
    }
    if meta.news_cursor.is_none() {
        // Where readings went from one device to another, the Web Admin has forgotten what the first one is doing: whoever
        // looks at it next says it again.
        meta.news_seq = meta.outbox_next;
    }
    Ok(())
}

/// Tells of a device that the Web Admin may never have heard of, and of which it would then keep nothing: so the last reading
/// comes first. Where it has that, it knows it by its id.
fn announce_with_reading(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    device: &mut DeviceRow,
) -> Result<(), TableError> {
    for reading in history::device_readings(tables, &device.id, 1)? {
        if !rows::is_hidden_address(meta, &reading.address) {
            outbox::append_copy(tables, meta, reading, &device.zone, device.first_seen_ms);
        }
    }
    queue_update(tables, meta, device)
}

/// Tells the Web Admin that it hears nothing more of a device, because the id is nobody's any more or it is hidden now.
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

/// Tells the Web Admin what a device is doing and where it lives, where that changed and no reading says it: that it went
/// offline, that nobody knows, that another device has its address now, or that `hide` names it since. Before there is a Web
/// Admin it is not told: a new one is told of all devices, and readings have little room until then.
pub(crate) fn announce_status(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    device: &mut DeviceRow,
) -> Result<(), TableError> {
    if announce_visibility(tables, meta, device)? || device.hidden || meta.upstream.is_none() {
        return Ok(());
    }
    let told = device.told.as_ref().filter(|told| told.outbox_seq >= meta.news_seq);
    let known = told.map_or(("", false), |told| (told.status.as_str(), told.nowhere));
    if (status(device), device.address.is_empty()) == known {
        return Ok(());
    }
    queue_update(tables, meta, device)
}

/// Tells the Web Admin that a device is hidden since, or all about one that is no longer; false where there was nothing to tell.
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

/// Brings a device's mark, and what the Web Admin is told of its alerts, to what `hide` says now; true where that is another
/// word than before. One that is hidden from now on leaves the reports there.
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
    alert::announce_for_device(tables, meta, &device.id)?;
    Ok(true)
}

/// The number of what the Web Admin was told last of a device itself; 0 for nothing.
fn last_update_seq(device: &DeviceRow) -> u64 {
    device.told.as_ref().map_or(0, |told| told.outbox_seq)
}

/// One such entry of a device waits, so that one that comes and goes takes no more room. Its row has what was said.
fn queue_update(tables: &mut Overlay<'_>, meta: &mut Meta, device: &mut DeviceRow) -> Result<(), TableError> {
    let status = status(device).to_owned();
    let news = DeviceNews {
        device: device.id.clone(),
        faces: device.faces.clone(),
        typed: device.typed.clone(),
        expired_at_ms: device.expired_at_ms,
        gone: false,
        status: status.clone(),
        address: device.address.clone(),
    };
    let outbox_seq = outbox::append_device_update(tables, meta, news, last_update_seq(device))?;
    if meta.upstream.is_some() {
        device.told = Some(StatusTold { status, outbox_seq, nowhere: device.address.is_empty() });
        tables.put(Table::Devices, device.id.as_bytes(), device);
    }
    Ok(())
}

/// As in [`DeviceNews`].
fn status(device: &DeviceRow) -> &'static str {
    rows::status_override(device).map_or("", Status::word)
}

/// Whether the Web Admin must not hear of a device. The row's own mark says whether it knows that.
pub(crate) fn is_hidden(meta: &Meta, device: &DeviceRow) -> bool {
    rows::is_hidden_address(meta, rows::last_address(device))
}
