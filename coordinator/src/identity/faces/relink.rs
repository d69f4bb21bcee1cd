//! Joins devices that are stored under two forms of one serial number, once the cluster version links these forms.
//!
//! Upgraded nodes report the right form at once, so such a device is listed twice until the last node is upgraded.

use std::collections::BTreeSet;

use quire_proto::store::FaceRow;

use super::resolve_around;
use crate::identity::{epson, merged_months, serial_suffix};
use crate::store::events::IdAllocator;
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError, TableReadExt as _};
use crate::version::{VERSION_9, VERSION_12, VERSION_14};

/// Applies the rules of each version that the cluster has reached since version `before` to the stored devices.
pub(crate) fn after_upgrade(
    tables: &mut Overlay<'_>,
    ids: &mut IdAllocator,
    before: u32,
) -> Result<(), TableError> {
    let reached = before + 1..=rows::meta(tables)?.cluster_version;

    // This comes first, because relinking already follows the rules of the new version.
    if reached.contains(&VERSION_14) {
        merged_months::upgrade(tables)?;
    }
    if reached.contains(&VERSION_9) {
        let prefix = format!("{}|", epson::VENDOR);
        relink(tables, ids, &prefix, |serial| epson::related_keys(Some(epson::VENDOR), serial))?;
    }
    if reached.contains(&VERSION_12) {
        relink(tables, ids, "", |serial| serial_suffix::base_key(serial).into_iter().collect())?;
    }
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
