//! Links between Epson serial numbers and the wrong forms under which cluster version 8 stored them.
//!
//! Epson's IEEE 1284 ids give eight characters in hexadecimal and two plain digits: `565A52503332363264` is
//! `VZRP326264`. Version 8 decoded all 18 digits as hexadecimal (`VZRP3262D`), or left them undecoded if the last two
//! were not the code of a letter or digit. From version 9 on, a face with such a form counts as having the right
//! serial number, so its device keeps its id and history.

use crate::identity::Face;

/// Epson, as in [`Face::vendor`].
pub(crate) const VENDOR: &str = "epson";

const PREFIX: &str = "serial:";

/// Characters that the id gives in hexadecimal.
const HEX_CHARS: usize = 8;

/// The other keys under which the device with this serial key may be stored: the wrong forms of a right
/// serial number, and the right ones of a wrong form.
pub(crate) fn related_keys(vendor: Option<&str>, key: &str) -> Vec<String> {
    if vendor != Some(VENDOR) {
        return Vec::new();
    }
    let Some(serial) = key.strip_prefix(PREFIX) else { return Vec::new() };

    let related = wrong_forms(serial).into_iter().chain(right_forms(serial));
    related.map(|serial| format!("{PREFIX}{serial}")).collect()
}

/// The forms under which version 8 may have stored this correct serial number.
fn wrong_forms(serial: &str) -> Vec<String> {
    let Some((start, digits)) = serial.split_at_checked(HEX_CHARS) else { return Vec::new() };
    if digits.len() != 2 || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return Vec::new();
    }

    let last = u8::from_str_radix(digits, 16).ok().filter(u8::is_ascii_alphanumeric);
    let decoded = last.map(|last| format!("{start}{}", char::from(last.to_ascii_uppercase())));
    let undecoded = start.bytes().map(|byte| format!("{byte:02X}")).chain([digits.to_owned()]).collect();
    decoded.into_iter().chain([undecoded]).collect()
}

/// The inverse of [`wrong_forms`]. Keys are in capitals, so a last letter has two origins: `D` is 44 or 64.
fn right_forms(serial: &str) -> Vec<String> {
    let mut forms = Vec::new();

    // The last two digits were decoded to one character.
    if let Some((start, end)) = serial.split_at_checked(HEX_CHARS)
        && let [last] = end.as_bytes()
    {
        forms.extend([*last, last.to_ascii_lowercase()].map(|last| format!("{start}{last:02X}")));
        forms.dedup();
    }

    // Nothing was decoded.
    if let Some((hex, digits)) = serial.split_at_checked(2 * HEX_CHARS)
        && let Ok(start) = u64::from_str_radix(hex, 16)
    {
        forms.push(format!("{}{digits}", String::from_utf8_lossy(&start.to_be_bytes())));
    }

    forms.retain(|form| wrong_forms(form).iter().any(|wrong| wrong == serial));
    forms
}

/// Sets [`Face::corrected_serial`] of each face that has a wrong form, if another face shows the right one. If two
/// right ones are possible, the MAC address decides, and then the address.
pub(crate) fn correct_serials(faces: &mut [Face]) {
    for n in 0..faces.len() {
        let face = &faces[n];
        if face.vendor.as_deref() != Some(VENDOR) {
            continue;
        }
        let Some(serial) = face.serial.as_deref().and_then(|key| key.strip_prefix(PREFIX)) else { continue };

        let keys: Vec<String> = right_forms(serial).iter().map(|form| format!("{PREFIX}{form}")).collect();
        let is_right = |other: &&Face| {
            other.vendor == face.vendor && other.serial.as_ref().is_some_and(|key| keys.contains(key))
        };
        let likeness = |other: &&Face| {
            let same_card = face.mac.is_some() && face.mac == other.mac;
            (same_card, face.address_key == other.address_key, other.serial.clone())
        };

        let corrected = faces.iter().filter(is_right).max_by_key(likeness).and_then(|it| it.serial.clone());
        faces[n].corrected_serial = corrected;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn correct_and_misdecoded_forms_of_an_epson_serial_map_to_each_other() {
        let related = |serial: &str| related_keys(Some(VENDOR), &format!("{PREFIX}{serial}")).join(" ");

        assert_eq!(related("VZRP326264"), "serial:VZRP3262D serial:565A52503332363264");
        assert_eq!(related("VZVP013488"), "serial:565A56503031333488");
        assert_eq!(related("565A56503031333488"), "serial:VZVP013488");
        assert_eq!(related("VZRP3262D"), "serial:VZRP326244 serial:VZRP326264");
        assert_eq!(related("VZRP32624"), "serial:VZRP326234");
        for other in ["VZRP3262J", "VZRP3262AB", "VZRP", "VZRP326ÄÄ", "565A5650303133348"] {
            assert_eq!(related(other), "", "{other}");
        }
        assert!(related_keys(Some("hp"), "serial:VZRP326264").is_empty());
    }

    #[test]
    fn misdecoded_serial_is_corrected_only_by_an_epson_that_shows_its_right_form() {
        let face = |vendor: &str, serial: &str| Face {
            vendor: Some(vendor.to_owned()),
            serial: Some(format!("{PREFIX}{serial}")),
            ..Face::default()
        };
        let corrected_by = |other: Face| {
            let mut faces = [face(VENDOR, "VZRP3262D"), other];
            correct_serials(&mut faces);
            faces[0].corrected_serial.take()
        };

        assert_eq!(corrected_by(face(VENDOR, "VZRP326264")).as_deref(), Some("serial:VZRP326264"));
        assert_eq!(corrected_by(face("hp", "VZRP326264")), None);
        assert_eq!(corrected_by(face(VENDOR, "VZRP326265")), None);
    }

    #[test]
    fn mac_address_decides_between_two_right_forms() {
        let mut faces =
            [("VZRP3262D", "A"), ("VZRP326244", "A"), ("VZRP326264", "B")].map(|(serial, mac)| Face {
                vendor: Some(VENDOR.to_owned()),
                serial: Some(format!("{PREFIX}{serial}")),
                mac: Some(mac.to_owned()),
                ..Face::default()
            });

        correct_serials(&mut faces);
        assert_eq!(faces[0].corrected_serial, faces[1].serial);
    }
}
