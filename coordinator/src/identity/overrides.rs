//! Operators' overrides of a device's name, location and asset number. No reading overwrites them.
//!
//! They are stored under the device id that they were entered for, so they come back when a merge is undone.
//! The same command clears a device's pinned certificate.

use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{DeviceRow, FaceRow, SetDevice, Typed};

use crate::store::outcome::{audit, refuse};
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt};
use crate::upstream::device_updates;

/// The fields that an operator may override.
pub const FIELDS: [&str; 3] = ["name", "location", "asset"];

/// An empty value for this field clears the pinned certificate, so that the next one that the device shows is pinned.
const CERTIFICATE: &str = "certificate";

/// Size limit of a value, the same as for sysLocation (RFC 3418).
pub const MAX_VALUE_BYTES: usize = 255;

/// Whether a text may be a name, a location or an asset number.
pub fn is_valid_value(value: &str) -> bool {
    value.len() <= MAX_VALUE_BYTES && !value.chars().any(char::is_control)
}

/// Applies a `SetDevice` command.
pub(crate) fn set(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    set: &SetDevice,
) -> Result<Answer, TableError> {
    let Some(mut device) = tables.row::<DeviceRow>(Table::Devices, set.device.as_bytes())? else {
        return Ok(refuse(format!("no device `{}`", set.device)));
    };
    if let Some(reason) = validation_error(&set.values) {
        return Ok(refuse(reason));
    }

    let mut changes = Vec::new();
    let clears_certificate = set.values.iter().any(|value| value.field == CERTIFICATE);
    if clears_certificate {
        device.certificate.clear();
        changes.push("forgot the pinned certificate".to_owned());
    }
    changes.extend(store_values(tables, at_ms, set)?);

    let mut group = Vec::new();
    for face in &device.faces {
        let Some(mut row) = tables.row::<FaceRow>(Table::Faces, face.as_bytes())? else { continue };
        // A face keeps a copy of the device's row, which includes the certificate.
        if clears_certificate && let Some(latest) = row.latest.as_mut() {
            latest.certificate.clear();
            tables.put(Table::Faces, face.as_bytes(), &row);
        }
        group.push(row);
    }
    device.typed = for_group(tables, &device.id, &group)?;
    tables.put(Table::Devices, device.id.as_bytes(), &device);

    let mut meta = rows::meta(tables)?;
    device_updates::announce_device(tables, &mut meta, &device.id)?;
    rows::put_meta(tables, &meta);

    let description = format!("device {}: {}", device.id, changes.join(", "));
    audit(tables, index, at_ms, &set.by, description.clone());
    Ok(Answer::Changes(description))
}

/// Stores the command's overrides under the device's id. Returns a description of each.
fn store_values(tables: &mut Overlay<'_>, at_ms: u64, set: &SetDevice) -> Result<Vec<String>, TableError> {
    let mut stored: SetDevice = tables.row(Table::Typed, set.device.as_bytes())?.unwrap_or_default();
    stored.device.clone_from(&set.device);

    let mut changes = Vec::new();
    for value in set.values.iter().filter(|value| value.field != CERTIFICATE) {
        let text = value.value.trim();
        // A cleared field is stored as an empty value, so that it also hides the override of a merged device.
        stored.values.retain(|known| known.field != value.field);
        stored.values.push(Typed { value: text.to_owned(), by: set.by.clone(), at_ms, ..value.clone() });
        changes.push(match text {
            "" => format!("cleared {}", value.field),
            text => format!("set {} to `{text}`", value.field),
        });
    }

    tables.put(Table::Typed, set.device.as_bytes(), &stored);
    Ok(changes)
}

/// The reason why these values cannot be set, if any.
fn validation_error(values: &[Typed]) -> Option<String> {
    if values.is_empty() {
        return Some("nothing to set: write location=\"Room 7\"".to_owned());
    }

    values.iter().find_map(|Typed { field, value, .. }| match field.as_str() {
        CERTIFICATE => (!value.is_empty()).then(|| {
            "a certificate is pinned when it is met first: write certificate= to forget it".to_owned()
        }),
        other if !FIELDS.contains(&other) => {
            Some(format!("`{field}` cannot be typed: use {}", FIELDS.join(", ")))
        }
        _ => (!is_valid_value(value))
            .then(|| format!("{field} is longer than {MAX_VALUE_BYTES} octets or not plain text")),
    })
}

/// The overrides of a device. Its own take precedence over those of devices that were merged into it.
pub(crate) fn for_group(
    tables: &(impl TableRead + ?Sized),
    id: &str,
    group: &[FaceRow],
) -> Result<Vec<Typed>, TableError> {
    // Each id that the device has had was minted for one of its faces. Its present id goes first.
    let mut founders: Vec<&FaceRow> = group.iter().filter(|face| !face.born.is_empty()).collect();
    founders.sort_by_key(|face| (face.born != id, face.born_index, face.born_ordinal));

    let mut typed: Vec<Typed> = Vec::new();
    for face in founders {
        let stored: SetDevice = tables.row(Table::Typed, face.born.as_bytes())?.unwrap_or_default();
        for value in stored.values {
            if !typed.iter().any(|known| known.field == value.field) {
                typed.push(value);
            }
        }
    }

    typed.retain(|value| !value.value.is_empty());
    typed.sort_by(|a, b| a.field.cmp(&b.field));
    Ok(typed)
}
