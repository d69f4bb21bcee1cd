//! Loading of the faces that must be resolved together, because they share evidence, a decision or a device.

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::convert;
use quire_proto::store::{Counted, DeviceRow, FaceRow, KeyRow};

use super::attached::attached_faces_key;
use super::fast_path;
use crate::identity::{CounterRange, Face, controller, epson, serial_suffix, vendor_change};
use crate::store::projection::DecisionView;
use crate::store::rows::address_key;
use crate::store::tables::{Overlay, Table, TableError, TableReadExt as _};
use crate::version::{VERSION_9, VERSION_12, VERSION_16};

/// The most faces that are resolved together; a chain of shared keys is not followed further. At 16 faces per key,
/// only a fleet that shares serials, MACs and engine IDs crosswise reaches this.
const MAX_LINKED_FACES: usize = 512;

/// The transitive closure of some faces: all faces that can affect their identity.
#[derive(Default)]
pub(super) struct LinkedFaces {
    pub(super) faces: BTreeMap<String, FaceRow>,
    /// Those of `keys` that are common.
    common: BTreeSet<String>,
    /// The keys in [`Table::Keys`] that were looked up.
    pub(super) keys: BTreeSet<String>,
    cluster_version: u32,
}

impl LinkedFaces {
    /// Loads the faces `around`, and every face that is linked to them.
    pub(super) fn load(
        tables: &mut Overlay<'_>,
        cluster_version: u32,
        around: &[String],
        decisions: &[DecisionView],
    ) -> Result<Self, TableError> {
        let mut linked = LinkedFaces { cluster_version, ..LinkedFaces::default() };
        let mut pending: Vec<String> = around.to_vec();

        while let Some(key) = pending.pop() {
            if linked.faces.contains_key(&key) || linked.faces.len() >= MAX_LINKED_FACES {
                continue;
            }
            let Some(mut face) = tables.row::<FaceRow>(Table::Faces, key.as_bytes())? else { continue };

            linked.follow_keys(tables, &key, &face, &mut pending)?;
            pending.extend(face.attached.clone());

            for decision in decisions {
                if decision.one == key {
                    pending.push(decision.other.clone());
                }
                if decision.other == key {
                    pending.push(decision.one.clone());
                }
            }

            // An existing device is always loaded with all of its faces.
            if !face.device.is_empty() {
                let device: DeviceRow =
                    tables.row(Table::Devices, face.device.as_bytes())?.unwrap_or_default();
                fast_path::catch_up(&mut face, &device);
                if cluster_version >= VERSION_9 && mark_controller(&mut face, &device) {
                    tables.put(Table::Faces, key.as_bytes(), &face);
                }
                pending.extend(device.faces);
            }

            linked.faces.insert(key, face);
        }

        Ok(linked)
    }

    /// Adds to `pending` the faces that share evidence with this one, are attached to it, or show another form of its
    /// serial number.
    fn follow_keys(
        &mut self,
        tables: &Overlay<'_>,
        face_key: &str,
        face: &FaceRow,
        pending: &mut Vec<String>,
    ) -> Result<(), TableError> {
        let evidence = [&face.serial, &face.mac, &face.engine].into_iter().flatten().cloned();
        let related = related_serials(tables, face, self.cluster_version)?;

        for key in evidence.chain([attached_faces_key(face_key)]).chain(related) {
            if !self.keys.insert(key.clone()) {
                continue;
            }

            let row: KeyRow = tables.row(Table::Keys, key.as_bytes())?.unwrap_or_default();
            if row.common {
                self.common.insert(key);
            } else {
                pending.extend(row.faces);
            }
        }
        Ok(())
    }

    /// The faces as `identity::resolve` takes them, in the order of their keys.
    pub(super) fn to_faces(&self) -> Vec<Face> {
        let mut faces: Vec<Face> = self.faces.values().map(|row| self.to_face(row)).collect();
        if self.cluster_version >= VERSION_9 {
            epson::correct_serials(&mut faces);
        }
        if self.cluster_version >= VERSION_12 {
            serial_suffix::correct_serials(&mut faces);
        }
        if self.cluster_version >= VERSION_16 {
            vendor_change::correct_vendors(&mut faces);
        }
        faces
    }

    fn to_face(&self, row: &FaceRow) -> Face {
        let evidence = [&row.serial, &row.mac, &row.engine].into_iter().flatten();
        let models = row.models.iter().chain([&row.model]).filter(|model| !model.is_empty());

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
            months: row.months.iter().map(CounterRange::from).collect(),
            common: evidence.filter(|key| self.common.contains(*key)).cloned().collect(),
            attached: row.attached.clone(),
            controller_of: row.controller_of.clone(),
            corrected_serial: None,
        }
    }
}

impl From<&Counted> for CounterRange {
    fn from(month: &Counted) -> Self {
        CounterRange { seen: (month.first_ms, month.last_ms), total: (month.low, month.high) }
    }
}

/// The keys of the other forms in which a face's serial number may be stored.
fn related_serials(
    tables: &Overlay<'_>,
    face: &FaceRow,
    cluster_version: u32,
) -> Result<Vec<String>, TableError> {
    if cluster_version < VERSION_9 {
        return Ok(Vec::new());
    }
    let Some(serial) = &face.serial else { return Ok(Vec::new()) };

    let mut related = epson::related_keys(face.vendor.as_deref(), serial);
    if cluster_version >= VERSION_12 {
        related.extend(serial_suffix::related_keys(tables, serial)?);
    }
    Ok(related)
}

/// Marks the face of a print controller that was last read before cluster version 9, using that last reading. Returns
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
