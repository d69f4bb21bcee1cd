//! Faces that belong to the face that they later became (rule 4 of `identity`).
//!
//! A printer on a node's cable may show one serial number in its USB strings, another in its IEEE 1284 id and a third by
//! IPP, and which of them the node sees depends on the driver. From cluster version 18 on, the node reports the most
//! reliable one and lists the others, so the printer keeps the device that was stored under any of them.

use quire_proto::store::{DeviceRow, FaceRow, KeyRow};

use crate::identity::evidence::{DeviceEvidence, serial_key};
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError, TableReadExt as _};

/// The key in [`Table::Keys`] that lists the faces attached to `face`.
pub(crate) fn attached_faces_key(face: &str) -> String {
    format!("became:{face}")
}

/// Records that the face `former` has become the face `key`.
pub(super) fn attach(tables: &mut Overlay<'_>, mut former: FaceRow, key: &str) -> Result<(), TableError> {
    former.attached = Some(key.to_owned());
    tables.put(Table::Faces, former.key.as_bytes(), &former);

    let list_key = attached_faces_key(key);
    let mut attached: KeyRow = tables.row(Table::Keys, list_key.as_bytes())?.unwrap_or_default();
    attached.faces.push(former.key);
    tables.put(Table::Keys, list_key.as_bytes(), &attached);
    Ok(())
}

/// Attaches the faces that show a printer's `other_serials` to its face `key`. Returns whether there were any.
///
/// The printers of a series may all have one USB string. So a face is attached only once, and not while it is on another
/// node's cable.
pub(super) fn attach_other_serials(
    tables: &mut Overlay<'_>,
    node: u64,
    key: &str,
    evidence: &DeviceEvidence,
    other_serials: &[String],
) -> Result<bool, TableError> {
    let vendor = evidence.vendor.as_deref();
    let other_keys = other_serials.iter().filter_map(|serial| serial_key(serial, vendor));

    let mut has_attached = false;
    for other_key in other_keys.filter(|other| evidence.serial.as_ref() != Some(other)) {
        let row: Option<KeyRow> = tables.row(Table::Keys, other_key.as_bytes())?;
        for face in row.filter(|row| !row.common).unwrap_or_default().faces {
            let Some(face) = tables.row::<FaceRow>(Table::Faces, face.as_bytes())? else { continue };
            let device: DeviceRow = tables.row(Table::Devices, face.device.as_bytes())?.unwrap_or_default();

            let is_free = face.attached.is_none() && !rows::is_on_other_cable(&device, node);
            if is_free && evidence.may_be_of_vendor(&face) {
                attach(tables, face, key)?;
                has_attached = true;
            }
        }
    }
    Ok(has_attached)
}
