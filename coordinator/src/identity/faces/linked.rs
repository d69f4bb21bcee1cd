//! Loading of the faces that must be resolved together, because they share evidence, a decision or a device.

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::convert;
use quire_proto::store::{Counted, DeviceRow, FaceRow, KeyRow};

use super::{attached_faces_key, fast_path};
use crate::identity::{CounterRange, Face, controller, epson, serial_suffix};
use crate::store::projection::DecisionView;
use crate::store::rows::address_key;
use crate::store::tables::{Overlay, Table, TableError, TableReadExt as _};
use crate::version::{VERSION_9, VERSION_12};

/// Faces that are resolved together; a chain of shared keys is not followed further. At 16 faces per key,
/// only a fleet that shares serials, MACs and engine IDs crosswise reaches this.
const MAX_LINKED_FACES: usize = 512;

/// The transitive closure of some faces: all faces that can affect their identity.
#[derive(Default)]
pub(super) struct LinkedFaces {
    pub(super) faces: BTreeMap<String, FaceRow>,
    common: BTreeSet<String>,
    pub(super) keys: BTreeSet<String>,
    cluster_version: u32,
}

impl LinkedFaces {
    pub(super) fn around(
        tables: &mut Overlay<'_>,
        cluster_version: u32,
        around: &[String],
        decisions: &[DecisionView],
    ) -> Result<Self, TableError> {
        let mut closure = LinkedFaces { cluster_version, ..LinkedFaces::default() };
        let mut queue: Vec<String> = around.to_vec();
        while let Some(key) = queue.pop() {
            if closure.faces.contains_key(&key) || closure.faces.len() >= MAX_LINKED_FACES {
                continue;
            }
            let Some(mut face) = tables.row::<FaceRow>(Table::Faces, key.as_bytes())? else { continue };
            let own = [&face.serial, &face.mac, &face.engine].into_iter().flatten().cloned();
            let related = related_serials(tables, &face, cluster_version)?;
            for evidence in own.chain([attached_faces_key(&key)]).chain(related) {
                if !closure.keys.insert(evidence.clone()) {
                    continue;
                }
                let row: KeyRow = tables.row(Table::Keys, evidence.as_bytes())?.unwrap_or_default();
                match row.common {
                    true => drop(closure.common.insert(evidence)),
                    false => queue.extend(row.faces),
                }
            }
            queue.extend(face.attached.clone());
            for decision in decisions {
                let other = [(&decision.one, &decision.other), (&decision.other, &decision.one)];
                queue.extend(other.into_iter().filter(|(one, _)| **one == key).map(|(_, it)| it.clone()));
            }
            // Devices as they are now come whole.
            if !face.device.is_empty() {
                let device: DeviceRow =
                    tables.row(Table::Devices, face.device.as_bytes())?.unwrap_or_default();
                fast_path::catch_up(&mut face, &device);
                if cluster_version >= VERSION_9 && mark_controller(&mut face, &device) {
                    tables.put(Table::Faces, key.as_bytes(), &face);
                }
                queue.extend(device.faces);
            }
            closure.faces.insert(key, face);
        }
        Ok(closure)
    }

    /// The faces as `identity::resolve` takes them, in the order of their keys.
    pub(super) fn to_resolve(&self) -> Vec<Face> {
        let mut faces: Vec<Face> = self.faces.values().map(|row| self.face(row)).collect();
        if self.cluster_version >= VERSION_9 {
            epson::correct_serials(&mut faces);
        }
        if self.cluster_version >= VERSION_12 {
            serial_suffix::correct_serials(&mut faces);
        }
        faces
    }

    fn face(&self, row: &FaceRow) -> Face {
        let common = [&row.serial, &row.mac, &row.engine];
        let models = row.models.iter().chain([&row.model]).filter(|model| !model.is_empty());
        let month = |month: &Counted| CounterRange {
            seen: (month.first_ms, month.last_ms),
            total: (month.low, month.high),
        };
        Face {
            key: row.key.clone(),
            serial: row.serial.clone(),
            vendor: row.vendor.clone(),
            mac: row.mac.clone(),
            engine: row.engine.clone(),
            address_key: address_key(&row.zone, &row.address),
            model: row.model.clone(),
            models: models.cloned().collect(),
            seen: (row.first_ms, row.last_ms),
            total: row.low.zip(row.high),
            months: row.months.iter().map(month).collect(),
            common: common.into_iter().flatten().filter(|key| self.common.contains(*key)).cloned().collect(),
            attached: row.attached.clone(),
            controller_of: row.controller_of.clone(),
            corrected_serial: None,
        }
    }
}

/// The keys of the other forms in which a face's serial number may be stored.
fn related_serials(
    tables: &Overlay<'_>,
    face: &FaceRow,
    cluster_version: u32,
) -> Result<Vec<String>, TableError> {
    let Some(serial) = face.serial.as_ref().filter(|_| cluster_version >= VERSION_9) else {
        return Ok(Vec::new());
    };

    let mut related = epson::related_keys(face.vendor.as_deref(), serial);
    if cluster_version >= VERSION_12 {
        related.extend(serial_suffix::related_keys(tables, serial)?);
    }
    Ok(related)
}

/// Marks the face of a print controller that was last read before cluster version 9, by that reading. Returns
/// whether the face changed.
fn mark_controller(face: &mut FaceRow, device: &DeviceRow) -> bool {
    if face.controller_of.is_some() {
        return false;
    }
    let latest = if device.faces.first() == Some(&face.key) { Some(device) } else { face.latest.as_ref() };
    let facts = latest.and_then(|row| convert::facts_of(&row.reading).ok());
    face.controller_of = facts.and_then(|facts| controller::press_model(&facts));
    face.controller_of.is_some()
}
