//! Joins devices that are stored under two forms of one serial number or under two vendors, once the cluster version links
//! them.

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::store::FaceRow;

use crate::identity::faces::resolve_around;
use crate::identity::{epson, serial_suffix};
use crate::store::events::IdAllocator;
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError, TableReadExt as _};

/// Resolves again each Epson serial number that is stored in two forms.
pub(super) fn epson_serials(tables: &mut Overlay<'_>, ids: &mut IdAllocator) -> Result<(), TableError> {
    let prefix = format!("{}|", epson::VENDOR);
    relink(tables, ids, &prefix, |serial| epson::related_keys(Some(epson::VENDOR), serial))
}

/// Resolves again each serial number that is stored with and without a suffix.
pub(super) fn serial_suffixes(tables: &mut Overlay<'_>, ids: &mut IdAllocator) -> Result<(), TableError> {
    relink(tables, ids, "", |serial| serial_suffix::base_key(serial).into_iter().collect())
}

/// Resolves again each serial number that is stored under several vendors.
pub(super) fn vendors(tables: &mut Overlay<'_>, ids: &mut IdAllocator) -> Result<(), TableError> {
    let mut by_serial: BTreeMap<String, BTreeMap<String, String>> = BTreeMap::new();
    tables.each(Table::Faces, b"", |_, face: FaceRow| {
        if let (Some(serial), Some(vendor)) = (face.serial, face.vendor) {
            by_serial.entry(serial).or_default().insert(vendor, face.key);
        }
        true
    })?;

    let mut meta = rows::meta(tables)?;
    for by_vendor in by_serial.into_values().filter(|by_vendor| by_vendor.len() > 1) {
        let faces: Vec<String> = by_vendor.into_values().collect();
        resolve_around(tables, &mut meta, ids, &faces)?;
    }
    rows::put_meta(tables, &meta);
    Ok(())
}

/// Resolves again each face whose key starts with `prefix`, if another face shows one of the `other_forms` of its
/// serial.
fn relink(
    tables: &mut Overlay<'_>,
    ids: &mut IdAllocator,
    prefix: &str,
    other_forms: impl Fn(&str) -> Vec<String>,
) -> Result<(), TableError> {
    let mut serials = Vec::new();
    tables.each(Table::Faces, prefix.as_bytes(), |_, face: FaceRow| {
        serials.extend(face.serial.map(|serial| (face.key, serial)));
        true
    })?;
    let known: BTreeSet<&String> = serials.iter().map(|(_, serial)| serial).collect();

    let mut meta = rows::meta(tables)?;
    for (face, serial) in &serials {
        if other_forms(serial).iter().any(|key| known.contains(key)) {
            resolve_around(tables, &mut meta, ids, std::slice::from_ref(face))?;
        }
    }
    rows::put_meta(tables, &meta);
    Ok(())
}
