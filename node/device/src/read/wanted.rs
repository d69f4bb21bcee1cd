//! The objects that each phase of a full read requests, given the answers so far.

use quire_proto::oid::Oid;

use super::answers::SnmpAnswers;
use crate::mib::family::FamilyObjects;
use crate::mib::vendor::{VENDORS, VendorOid};
use crate::mib::{brand, colorants, multi_device, oids, standard, supply};

/// Asked for the first instance: scalars, and the first row of tables with one.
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

/// Asked row by row, until the printer's row and its interface are found.
pub(super) const IDENTIFY_COLUMNS: [&[u32]; 6] = [
    oids::HR_DEVICE_TYPE,
    oids::HR_DEVICE_DESCR,
    oids::HR_DEVICE_STATUS,
    oids::IF_TYPE,
    oids::IF_PHYS_ADDRESS,
    oids::IF_OPER_STATUS,
];

/// The vendor objects that may add something, and the cells needed to tell the colours of supplies and marker.
pub(super) fn vendor_oids(answers: &SnmpAnswers) -> Vec<Oid> {
    let families = brand::families(answers);
    let (serial, console) = (standard::has_standard_serial(answers), standard::has_console_text(answers));
    let name = answers.get(&oids::scalar(oids::SYS_NAME)).is_some();
    let known = |family: &FamilyObjects, oid: &Oid| {
        let is = |list: &[VendorOid]| list.iter().any(|entry| entry.0 == *oid);
        serial && is(&family.serial) || console && is(&family.display) || name && is(&family.name)
    };
    let vendor = families.iter().flat_map(|family| {
        family.instances().into_iter().filter(|oid| !known(family, oid)).collect::<Vec<Oid>>()
    });
    let cells = supply::rows_without_color(answers).into_iter().flat_map(|row| {
        [oids::SUPPLY_COLORANT, oids::SUPPLY_CLASS].map(|root| oids::oid(root).child(row.arcs()))
    });
    let all = vendor.chain(cells).chain(colorants::wanted_oids(answers));
    all.filter(|oid| answers.get(oid).is_none()).collect()
}

/// The columns that are walked: those that tell several printers apart, the colorants, and the vendor's tables.
pub(super) fn table_columns(answers: &SnmpAnswers) -> Vec<Oid> {
    let families = brand::families(answers);
    let named = families.iter().flat_map(|family| family.wanted_columns(answers));
    let standard = multi_device::columns(answers).into_iter().flatten();
    standard.chain(colorants::wanted_column(answers)).chain(named).collect()
}

/// Fallback sources of vendor, model and serial number, if still needed. `has_ids` says that the IEEE 1284 ids were
/// requested before.
pub(super) fn fallback_oids(answers: &SnmpAnswers, has_ids: bool) -> Vec<Oid> {
    let families = brand::families(answers);
    let mut last = Vec::new();
    let named =
        has_ids || brand::has_vendor_model(answers, &families) && standard::has_serial(answers, &families);
    if !named {
        last.extend(id_oids());
    }
    if brand::model(answers, &families, None).is_none() {
        last.push(oids::oid(oids::PRT_NAME));
    }
    if brand::stated_vendor(answers).is_none() {
        last.extend(brand::PART_VENDORS.map(oids::oid));
    }
    last
}

/// Fallback sources of identity: IEEE 1284 ids, and the first enterprise whose objects the device serves.
pub(super) fn id_oids() -> impl Iterator<Item = Oid> {
    [oids::oid(oids::PPM_DEVICE_ID), oids::oid(oids::ENTERPRISES)].into_iter().chain(common_ids())
}

/// IEEE 1284 ids that any vendor may serve, as names to go on from.
fn common_ids() -> impl Iterator<Item = Oid> {
    VENDORS
        .common
        .device_id
        .iter()
        .map(|entry| oids::oid(entry.0.arcs().split_last().map_or(&[][..], |(_, rest)| rest)))
}
