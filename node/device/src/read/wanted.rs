//! The objects that each phase of a full read requests, given the answers so far.

use quire_proto::oid::Oid;

use super::answers::SnmpAnswers;
use crate::mib::family::FamilyObjects;
use crate::mib::vendor::{VENDORS, VendorOid};
use crate::mib::{brand, colorants, multi_device, oids, standard, supply};

/// Only the first instance of these is requested: scalars, and tables that usually have one row.
pub(super) const IDENTIFY_ONCE: [&[u32]; 9] = [
    oids::SYS_DESCR,
    oids::SYS_OBJECT_ID,
    oids::SYS_NAME,
    oids::SYS_LOCATION,
    oids::HR_PRINTER_STATUS,
    oids::HR_PRINTER_ERRORS,
    oids::PRT_SERIAL,
    oids::PRT_COUNTER_UNIT,
    oids::PRT_LIFE_COUNT,
];

/// Requested row by row, until the printer's row and its interface are found.
pub(super) const IDENTIFY_COLUMNS: [&[u32]; 6] = [
    oids::HR_DEVICE_TYPE,
    oids::HR_DEVICE_DESCR,
    oids::HR_DEVICE_STATUS,
    oids::IF_TYPE,
    oids::IF_PHYS_ADDRESS,
    oids::IF_OPER_STATUS,
];

/// The vendor objects that may add something, and the cells needed to determine the colours of supplies and marker.
pub(super) fn vendor_oids(answers: &SnmpAnswers) -> Vec<Oid> {
    let families = brand::families(answers);
    let has_serial = standard::has_standard_serial(answers);
    let has_display = standard::has_console_text(answers);
    let has_name = answers.get(&oids::scalar(oids::SYS_NAME)).is_some();
    let is_redundant = |family: &FamilyObjects, oid: &Oid| {
        let is_in = |list: &[VendorOid]| list.iter().any(|entry| entry.0 == *oid);
        has_serial && is_in(&family.serial)
            || has_display && is_in(&family.display)
            || has_name && is_in(&family.name)
    };
    let vendor = families.iter().flat_map(|family| {
        family.instances().into_iter().filter(|oid| !is_redundant(family, oid)).collect::<Vec<Oid>>()
    });

    let color_cells = supply::rows_without_color(answers).into_iter().flat_map(|row| {
        [oids::SUPPLY_COLORANT, oids::SUPPLY_CLASS].map(|root| oids::oid(root).child(row.arcs()))
    });

    let all = vendor.chain(color_cells).chain(colorants::wanted_oids(answers));
    all.filter(|oid| answers.get(oid).is_none()).collect()
}

/// The columns that are walked: those that tell several printers apart, the colorants, and the vendor's tables.
pub(super) fn table_columns(answers: &SnmpAnswers) -> Vec<Oid> {
    let families = brand::families(answers);
    let vendor = families.iter().flat_map(|family| family.wanted_columns(answers));
    let standard = multi_device::columns(answers).into_iter().flatten();
    standard.chain(colorants::wanted_column(answers)).chain(vendor).collect()
}

/// Fallback sources of vendor, model and serial number, if still needed. `has_ids` says that the IEEE 1284 ids were
/// requested before.
pub(super) fn fallback_oids(answers: &SnmpAnswers, has_ids: bool) -> Vec<Oid> {
    let families = brand::families(answers);
    let mut fallbacks = Vec::new();

    let skips_ids =
        has_ids || brand::has_vendor_model(answers, &families) && standard::has_serial(answers, &families);
    if !skips_ids {
        fallbacks.extend(id_oids());
    }
    if brand::model(answers, &families, None).is_none() {
        fallbacks.push(oids::oid(oids::PRT_NAME));
    }
    if brand::stated_vendor(answers).is_none() {
        fallbacks.extend(brand::PART_VENDORS.map(oids::oid));
    }
    fallbacks
}

/// Fallback sources of identity: IEEE 1284 ids, and the first enterprise whose objects the device serves.
pub(super) fn id_oids() -> impl Iterator<Item = Oid> {
    [oids::oid(oids::PPM_DEVICE_ID), oids::oid(oids::ENTERPRISES)].into_iter().chain(common_ids())
}

/// The columns of the IEEE 1284 ids that any vendor may serve, as cursors for a walk.
fn common_ids() -> impl Iterator<Item = Oid> {
    VENDORS
        .common
        .device_id
        .iter()
        .map(|entry| oids::oid(entry.0.arcs().split_last().map_or(&[][..], |(_, rest)| rest)))
}
