//! Identity fast path for a device that is read again unchanged, which is nearly every reading.
//!
//! It does no identity lookup and leaves the face's row untouched. A device enters the fast path if its only face shares
//! no evidence with another face; `DeviceRow.face_ms` records when. From then on, a reading takes the fast path if it
//! has the same facts and address, is not older, falls in the same month and has no lower total. Such sightings are
//! *deferred*: the device's row has the latest one, which is enough to bring the face's row up to date later.
//!
//! Invariant: code that reads a face's sightings first brings its row up to date ([`catch_up`]). Code that
//! gives such a device any other reading, or gives any of its evidence to another face, first writes the
//! face's row ([`flush`]).

use bytes::Bytes;
use prost::Message as _;
use quire_proto::convert;
use quire_proto::store::{DeviceRow, FaceRow};

use super::sightings::{MONTH_MS, record_sighting};
use crate::identity::addresses::ReadingLocation;
use crate::identity::observation::ParsedObservation;
use crate::store::projection::{DeviceFastPathView, FaceDeviceView, ReadingTotalView};
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError, TableRead as _, TableReadExt as _};

/// The stored row of the device at the reading's address, if it is on the fast path and has the same facts.
pub(crate) fn candidate_row(
    tables: &Overlay<'_>,
    parsed: &ParsedObservation,
) -> Result<Option<Bytes>, TableError> {
    if parsed.observation.facts_only || !parsed.observation.other_serials.is_empty() {
        return Ok(None);
    }
    let Some(view) = parsed.reading_view.as_ref() else { return Ok(None) };

    let Some(id) = tables.get(Table::Evidence, parsed.address_key.as_bytes())? else { return Ok(None) };
    let Some(stored) = tables.get(Table::Devices, &id)? else { return Ok(None) };

    let damaged = |reason| TableError::Damaged { table: Table::Devices, reason };
    let row = DeviceFastPathView::decode(stored.clone()).map_err(damaged)?;
    if row.face_ms == 0 {
        return Ok(None);
    }

    let before = ReadingTotalView::decode(row.reading).unwrap_or_default();
    Ok((before.facts == view.facts).then_some(stored))
}

/// The device of a reading that adds nothing to its face; `None` if the reading needs the general path.
pub(super) fn match_unchanged(
    tables: &Overlay<'_>,
    location: &ReadingLocation<'_>,
    parsed: &ParsedObservation,
) -> Result<Option<DeviceRow>, TableError> {
    let Some(stored) = candidate_row(tables, parsed)? else { return Ok(None) };
    let device =
        DeviceRow::decode(stored).map_err(|reason| TableError::Damaged { table: Table::Devices, reason })?;

    let before = ReadingTotalView::decode(device.reading.clone()).ok().and_then(|reading| reading.total());
    let total_continues = match (before, parsed.reading_view.as_ref().and_then(|view| view.total())) {
        (Some(before), Some(now)) => 0 < before && before <= now,
        (before, now) => before == now,
    };

    let is_same_address = device.zone == location.zone && device.address == location.address;
    let is_later_in_month =
        device.metered_at_ms <= location.at_ms && device.face_ms / MONTH_MS == location.at_ms / MONTH_MS;

    Ok((device.faces.len() == 1 && is_same_address && is_later_in_month && total_continues).then_some(device))
}

/// Adds the deferred sighting, which the device's row holds, to the face's row.
pub(crate) fn catch_up(face: &mut FaceRow, device: &DeviceRow) {
    if device.face_ms == 0 || device.faces.first() != Some(&face.key) {
        return;
    }
    let Ok(reading) = convert::decode(&device.reading) else { return };

    let location = ReadingLocation {
        zone: &device.zone,
        unit: &device.unit,
        address: rows::last_address(device),
        at_ms: device.metered_at_ms,
        led_ms: u64::MAX,
    };
    record_sighting(face, device.node, &location, &reading);
}

/// Writes a device's deferred sightings to its face and ends the fast path. The caller stores the device's
/// row.
pub(crate) fn flush(tables: &mut Overlay<'_>, device: &mut DeviceRow) -> Result<(), TableError> {
    if device.face_ms == 0 {
        return Ok(());
    }

    if let Some(key) = device.faces.first()
        && let Some(mut face) = tables.row::<FaceRow>(Table::Faces, key.as_bytes())?
    {
        catch_up(&mut face, device);
        tables.put(Table::Faces, key.as_bytes(), &face);
    }

    device.face_ms = 0;
    Ok(())
}

/// Like [`flush`] for the device of a face, whose row it also stores. Call when the device shows different
/// evidence, or another face shows some of the same.
pub(super) fn flush_by_face(tables: &mut Overlay<'_>, face: &str) -> Result<(), TableError> {
    let Some(face) = tables.row::<FaceDeviceView>(Table::Faces, face.as_bytes())? else { return Ok(()) };
    let device: Option<DeviceRow> = tables.row(Table::Devices, face.device.as_bytes())?;

    if let Some(mut device) = device.filter(|device| device.face_ms > 0) {
        flush(tables, &mut device)?;
        tables.put(Table::Devices, device.id.as_bytes(), &device);
    }
    Ok(())
}
