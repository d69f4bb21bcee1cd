//! Links between the faces of one device that was reported under two vendors, because a later release tells them better.
//!
//! From cluster version 16 on, such faces count as faces of the vendor that was reported last.

use crate::identity::Face;
use crate::identity::evidence::models_agree;

/// Gives each face the vendor of the latest face that shows its serial number on the same model or at the same address.
pub(crate) fn correct_vendors(faces: &mut [Face]) {
    let latest_vendor = |face: &Face| {
        let same_device = faces.iter().filter(|other| is_same_device(face, other));
        same_device.max_by_key(|other| other.seen.1).and_then(|latest| latest.vendor.clone())
    };
    let vendors: Vec<Option<String>> = faces.iter().map(latest_vendor).collect();

    for (face, vendor) in faces.iter_mut().zip(vendors) {
        face.vendor = vendor.or(face.vendor.take());
    }
}

fn is_same_device(one: &Face, other: &Face) -> bool {
    // A print controller shows the serial number of its press under another vendor.
    let is_comparable =
        |face: &Face| face.serial.is_some() && face.vendor.is_some() && face.controller_of.is_none();
    let has_same_model = !one.model.is_empty() && one.model == other.model;
    let has_same_place = one.address_key == other.address_key && models_agree(&one.model, &other.model);

    is_comparable(one)
        && is_comparable(other)
        && one.serial == other.serial
        && (has_same_model || has_same_place)
}
