//! Links between a serial number and its form with a Lexmark firmware suffix, which earlier releases stored.
//!
//! From cluster version 12 on, a face with a suffix counts as the face without it, so its device keeps its id and history.

use quire_proto::reading::serial_without_suffix;
use quire_proto::store::KeyRow;

use crate::identity::Face;
use crate::store::tables::{Overlay, Table, TableError, TableReadExt as _};

const PREFIX: &str = "serial:";

/// A serial key without its suffix; `None` if it has none.
pub(crate) fn base_key(key: &str) -> Option<String> {
    let base = serial_without_suffix(key.strip_prefix(PREFIX)?)?;
    Some(format!("{PREFIX}{base}"))
}

/// The other keys under which the device with this serial key may be stored.
pub(crate) fn related_keys(tables: &Overlay<'_>, key: &str) -> Result<Vec<String>, TableError> {
    if let Some(base) = base_key(key) {
        return Ok(vec![base]);
    }

    let mut related = Vec::new();
    tables.each(Table::Keys, format!("{key}-").as_bytes(), |stored, _: KeyRow| {
        related.push(String::from_utf8_lossy(stored).into_owned());
        true
    })?;
    related.retain(|stored| base_key(stored).as_deref() == Some(key));
    Ok(related)
}

/// Sets [`Face::corrected_serial`] of each face with a suffix, if another face of its vendor shows the serial without it.
pub(crate) fn correct_serials(faces: &mut [Face]) {
    for position in 0..faces.len() {
        let face = &faces[position];
        let Some(base) = face.serial.as_deref().and_then(base_key) else { continue };

        if faces.iter().any(|other| other.vendor == face.vendor && other.serial.as_ref() == Some(&base)) {
            faces[position].corrected_serial = Some(base);
        }
    }
}
