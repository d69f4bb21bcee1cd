//! IPP's printer-uuid, which finds the face of a reading without strong evidence at a new address.
//!
//! A UUID is not part of a face's key: the same printer shows none over SNMP, or in a read in which IPP fails.
//!
//! Some firmware gives all its printers one UUID. So a face moves only if a node has queried its known address and
//! found no second printer there. A UUID that two printers have shown never moves a face again.

use quire_proto::convert;
use quire_proto::reading::{Reading, Via};
use quire_proto::store::{DeviceRow, FaceRow, KeyRow};

use crate::identity::addresses::ReadingLocation;
use crate::identity::evidence::{models_agree, uuid_key};
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt as _};

/// Pages that a printer may print between the reads of its two addresses.
const MAX_PAGES_BETWEEN_READS: u64 = 5;

fn face_with_device(
    tables: &(impl TableRead + ?Sized),
    face: &str,
) -> Result<Option<(FaceRow, DeviceRow)>, TableError> {
    let Some(face) = tables.row::<FaceRow>(Table::Faces, face.as_bytes())? else { return Ok(None) };
    let device: Option<DeviceRow> = tables.row(Table::Devices, face.device.as_bytes())?;
    Ok(device.map(|device| (face, device)))
}

/// Returns `face`, unless the latest reading of its device has a UUID other than `uuid`.
pub(super) fn filter_by_uuid(
    tables: &Overlay<'_>,
    face: Option<String>,
    uuid: Option<&str>,
) -> Result<Option<String>, TableError> {
    let Some(key) = &face else { return Ok(None) };
    let Some(uuid) = uuid else { return Ok(face) };

    let last_uuid =
        face_with_device(tables, key)?.and_then(|(_, device)| convert::facts_of(&device.reading).ok()?.uuid);
    if last_uuid.is_some_and(|last| last != uuid) {
        return Ok(None);
    }
    Ok(face)
}

/// The face that showed this UUID last, unless it is of another model.
pub(super) fn find_face(tables: &Overlay<'_>, uuid: &str, model: &str) -> Result<Option<String>, TableError> {
    let row: KeyRow = tables.row(Table::Keys, uuid_key(uuid).as_bytes())?.unwrap_or_default();
    let Some(key) = row.faces.first() else { return Ok(None) };

    let face = face_with_device(tables, key)?.map(|(face, _)| face);
    Ok(face.filter(|face| models_agree(&face.model, model)).map(|face| face.key))
}

/// Returns `face` if the reading comes from its printer. If it comes from another printer with the same UUID, marks the
/// UUID as common and returns `None`.
pub(super) fn confirm_move(
    tables: &mut Overlay<'_>,
    face: String,
    uuid: &str,
    location: &ReadingLocation<'_>,
    reading: &Reading,
    moved_from: &str,
) -> Result<Option<String>, TableError> {
    let key = uuid_key(uuid);
    let row: KeyRow = tables.row(Table::Keys, key.as_bytes())?.unwrap_or_default();
    let Some((_, device)) = face_with_device(tables, &face)? else { return Ok(None) };

    let is_late =
        location.at_ms < device.metered_at_ms && device.addresses.iter().any(|it| it == location.address);
    let is_vacated = device.address.is_empty() || device.address == moved_from;
    // Nodes check the known address only for printers without SNMP.
    let has_snmp = reading.via.iter().any(|via| !matches!(via, Via::Http | Via::Https | Via::Ipp));
    let has_same_count = convert::decode(&device.reading).is_ok_and(|last| show_one_counter(&last, reading));
    let may_have_moved = !row.common && (is_vacated || has_snmp || has_same_count);
    if is_late || may_have_moved {
        return Ok(Some(face));
    }

    tables.put(Table::Keys, key.as_bytes(), &KeyRow { common: true, ..row });
    Ok(None)
}

/// Whether two readings have the same total, as the wired and the wireless address of one printer do.
pub fn show_one_counter(one: &Reading, other: &Reading) -> bool {
    let totals = one.counters.total.zip(other.counters.total);
    totals.is_some_and(|(one, other)| one > 0 && one.abs_diff(other) <= MAX_PAGES_BETWEEN_READS)
}

/// The device that a reading with this UUID would move, if there is one.
pub fn device_of_uuid(
    tables: &(impl TableRead + ?Sized),
    uuid: &str,
) -> Result<Option<DeviceRow>, TableError> {
    let row: KeyRow = tables.row(Table::Keys, uuid_key(uuid).as_bytes())?.unwrap_or_default();
    if row.common {
        return Ok(None);
    }
    let Some(face) = row.faces.first() else { return Ok(None) };

    Ok(face_with_device(tables, face)?.map(|(_, device)| device))
}

/// Records that a face shows this UUID.
pub(super) fn record(tables: &mut Overlay<'_>, uuid: &str, face: &str) -> Result<(), TableError> {
    let key = uuid_key(uuid);
    let row: KeyRow = tables.row(Table::Keys, key.as_bytes())?.unwrap_or_default();

    if row.faces != [face] {
        tables.put(Table::Keys, key.as_bytes(), &KeyRow { faces: vec![face.to_owned()], ..row });
    }
    Ok(())
}
