//! Checks that keep hidden devices out of reports and out of the reach of jobs.

use std::collections::BTreeSet;

use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_proto::store::{DecisionRow, DeviceRow, FaceRow, KeyRow, Meta};

/// Whether the device must be kept from the Web Admin.
pub(in crate::upstream) fn is_hidden_device(meta: &Meta, device: &DeviceRow) -> bool {
    rows::is_hidden_address(meta, rows::last_address(device))
}

/// Whether none of these devices is hidden.
pub(in crate::upstream) fn are_visible(
    tables: &impl TableRead,
    meta: &Meta,
    devices: &[String],
) -> Result<bool, TableError> {
    if meta.hide.is_empty() {
        return Ok(true);
    }

    for id in devices {
        let row: Option<DeviceRow> = tables.row(Table::Devices, id.as_bytes())?;
        if row.is_some_and(|row| is_hidden_device(meta, &row)) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The ids of the devices that an undo of the decision would touch. `None` if one of them is hidden, or would
/// be after the undo.
pub(in crate::upstream) fn visible_devices_of_decision(
    tables: &impl TableRead,
    meta: &Meta,
    decision: &DecisionRow,
) -> Result<Option<Vec<String>>, TableError> {
    let mut faces = vec![decision.one.clone(), decision.other.clone()];
    let settled = decision.settled.split_once('/').map(|(_, key)| key);
    for key in decision.apart.iter().map(String::as_str).chain(settled) {
        faces.extend(tables.row::<KeyRow>(Table::Keys, key.as_bytes())?.unwrap_or_default().faces);
        // A split may name a face itself.
        faces.push(key.to_owned());
    }

    let mut devices = BTreeSet::new();
    for key in faces {
        let Some(face) = tables.row::<FaceRow>(Table::Faces, key.as_bytes())? else { continue };
        if rows::is_hidden_address(meta, &face.address) {
            return Ok(None);
        }
        devices.insert(face.device);
    }

    let devices = Vec::from_iter(devices);
    Ok(are_visible(tables, meta, &devices)?.then_some(devices))
}
