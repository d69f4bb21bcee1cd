//! Extraction of identity evidence from an observation.
//!
//! A serial number, a MAC address and an SNMP engine ID are strong evidence. A socket address in its zone is
//! weak: it only says which device is there now. Placeholder serials, MAC addresses that several machines
//! share and engine IDs that are recognisable firmware defaults never count.
//!
//! One combination of strong evidence is a *face* of a device. An engine ID alone makes a separate face at
//! each address, because firmware may ship with a fixed ID. A further printer behind one responder has its
//! hrDeviceIndex appended to the address (`10.0.0.5:161#2`), so each address key still holds one device. The
//! index is also appended to the MAC address and engine ID, which those printers share.

use std::net::Ipv4Addr;

use crate::store::rows::address_key;
use quire_proto::address::Mac;
use quire_proto::id::DeviceId;
use quire_proto::reading::Facts;
use quire_proto::store::FaceRow;

/// The keys in an observation that identify a device.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeviceEvidence {
    /// `serial:TEXT`, in capitals and without blanks.
    pub serial: Option<String>,
    /// The maker, in lowercase. A serial number is unique only among those of its maker.
    pub vendor: Option<String>,
    /// `mac:ADDRESS`, with `@ZONE` if the address is locally administered, and with the printer's index if several
    /// printers share it.
    pub mac: Option<String>,
    /// `engine:HEX` (RFC 3411 section 5).
    pub engine: Option<String>,
    /// See [`normalize_model`]. Empty if unknown.
    pub model: String,
    /// `address:ZONE/` and the address (see `quire_proto::address::parse_endpoint`).
    pub address: String,
}

impl DeviceEvidence {
    /// Extracts the evidence from a device's facts and the place where it was seen.
    pub fn new(facts: &Facts, zone: &str, address: &str) -> Self {
        let vendor = facts.vendor.as_deref().and_then(|vendor| vendor.split_whitespace().next());
        let vendor = vendor.map(str::to_ascii_lowercase);
        let serial = facts.serial.as_deref().and_then(|text| serial_key(text, vendor.as_deref()));

        // Each printer behind a print server shows the server's MAC address and engine ID, so they get its index.
        let suffix = address.split_once('#').map_or_else(String::new, |(_, index)| format!("#{index}"));
        let mac = facts.mac.filter(|mac| is_unique_mac(*mac));
        let engine = facts.engine_id.as_deref().and_then(unique_engine_id);

        DeviceEvidence {
            serial,
            mac: mac.map(|mac| mac_key(mac, zone) + &suffix),
            engine: engine.map(|hex| format!("engine:{hex}{suffix}")),
            vendor,
            model: facts.model.as_deref().map(normalize_model).unwrap_or_default(),
            address: address_key(zone, address),
        }
    }

    /// Strong keys, strongest first.
    pub fn strong_keys(&self) -> impl Iterator<Item = &str> {
        self.serial.iter().chain(&self.mac).chain(&self.engine).map(String::as_str)
    }

    /// Whether both may come from one device. The serial decides if both have one, else the MAC address, else the
    /// model.
    pub fn may_be_same_device(&self, other: &DeviceEvidence) -> bool {
        if self.serial.is_some() && other.serial.is_some() {
            self.serial == other.serial
        } else if self.mac.is_some() && other.mac.is_some() {
            self.mac == other.mac
        } else {
            models_agree(&self.model, &other.model)
        }
    }

    /// False if both name their vendor, and it is not the same.
    pub fn may_be_of_vendor(&self, face: &FaceRow) -> bool {
        face.vendor.is_none() || self.vendor.is_none() || face.vendor == self.vendor
    }

    /// The key of the face with this evidence; `None` if there is no strong evidence.
    pub fn face(&self) -> Option<String> {
        let strong: Vec<&str> = self.strong_keys().collect();
        if strong.is_empty() {
            return None;
        }

        let mut face = strong.join("|");
        if self.serial.is_some()
            && let Some(vendor) = &self.vendor
        {
            face = format!("{vendor}|{face}");
        }
        if self.serial.is_none() && self.mac.is_none() {
            // Firmware with a fixed engine ID has the same one in every device, so each address gets a face of its
            // own. `identity::resolve` decides which of them are one device.
            face = format!("{face}|{}|{}", self.model, self.address);
        }
        Some(face)
    }
}

/// The parts of a face's key other than its engine ID.
pub(crate) fn parts_without_engine(face: &str) -> Vec<&str> {
    face.split('|').filter(|part| !part.starts_with("engine:")).collect()
}

/// The key under which the face that last showed a printer-uuid is stored.
pub(crate) fn uuid_key(uuid: &str) -> String {
    format!("uuid:{uuid}")
}

/// The evidence key of a serial number; `None` for a placeholder.
pub fn serial_key(text: &str, vendor: Option<&str>) -> Option<String> {
    normalize_serial(text, vendor).map(|serial| format!("serial:{serial}"))
}

/// A serial number in capitals and without blanks; `None` for a placeholder. HP devices report theirs with
/// and without two leading zeros.
pub fn normalize_serial(text: &str, vendor: Option<&str>) -> Option<String> {
    let serial: String = text.chars().filter(|c| !c.is_whitespace() && !c.is_control()).collect();
    let mut serial = serial.to_uppercase();
    let is_short = serial.chars().filter(|c| c.is_alphanumeric()).count() < 4;
    if is_short || is_placeholder(&serial) {
        return None;
    }

    let may_be_hp = vendor.is_none_or(|vendor| vendor == "hp" || vendor.starts_with("hewlett"));
    if let Some(rest) = serial.strip_prefix("00")
        && may_be_hp
        && rest.len() >= 8
        && rest.starts_with(|c: char| c.is_ascii_uppercase())
    {
        serial = rest.to_owned();
    }
    Some(serial)
}

/// True for what devices report when they have no serial number: a word such as "none", one repeated
/// character, zeros before one last character, consecutive letters or digits, or an IPv4 address. Case,
/// blanks and punctuation are ignored.
pub fn is_placeholder(serial: &str) -> bool {
    const WORDS: [&str; 27] = [
        "na",
        "none",
        "null",
        "nil",
        "unknown",
        "unknownserial",
        "unknownserialnumber",
        "undefined",
        "unspecified",
        "notspecified",
        "invalid",
        "empty",
        "blank",
        "notavailable",
        "notset",
        "noserial",
        "noserialnumber",
        "serial",
        "serialnumber",
        "serialno",
        "systemserialnumber",
        "default",
        "defaultstring",
        "test",
        "tbd",
        "tobedefined",
        "tobefilledbyoem",
    ];

    let plain = normalize_model(serial);
    let first = plain.chars().next();
    plain.chars().all(|letter| Some(letter) == first)
        || plain.trim_start_matches('0').chars().count() == 1
        || counts_up(&plain)
        || is_run(&plain)
        || serial.trim().parse::<Ipv4Addr>().is_ok()
        || WORDS.contains(&plain.as_str())
}

/// Whether the digits count up from 0 or 1, as in 123456, 0123456789 or 12345678901234.
fn counts_up(serial: &str) -> bool {
    let digits = serial.as_bytes();
    let is_successor = |pair: &[u8]| pair[0].is_ascii_digit() && pair[1] == b'0' + (pair[0] - b'0' + 1) % 10;
    matches!(digits.first(), Some(b'0' | b'1')) && digits.windows(2).all(is_successor)
}

/// Whether the characters ascend or descend, as in 456789, 987654321 or abcdefghij. Runs under six may be chance.
fn is_run(serial: &str) -> bool {
    let mut steps = serial.bytes().zip(serial.bytes().skip(1));
    let is_up = steps.clone().all(|(one, next)| one.checked_add(1) == Some(next));
    serial.len() > 5 && (is_up || steps.all(|(one, next)| next.checked_add(1) == Some(one)))
}

/// False for MAC addresses that move between machines or stand for several.
fn is_unique_mac(mac: Mac) -> bool {
    let octets = mac.octets();
    let shared: [&[u8]; 7] = [
        // RFC 9568 section 7.3: VRRP for IPv4 and IPv6.
        &[0x00, 0x00, 0x5e, 0x00, 0x01],
        &[0x00, 0x00, 0x5e, 0x00, 0x02],
        // HSRP, its second version, GLBP.
        &[0x00, 0x00, 0x0c, 0x07, 0xac],
        &[0x00, 0x00, 0x0c, 0x9f, 0xf0],
        &[0x00, 0x07, 0xb4, 0x00],
        // Boxes that printers are plugged into: Axis and SEH print servers.
        &[0x00, 0x40, 0x8c],
        &[0x00, 0xc0, 0xeb],
    ];

    let is_filler = octets.iter().all(|octet| *octet == octets[0]);
    !is_filler && !shared.iter().any(|start| octets.starts_with(start))
}

/// A locally administered address (bit 0x02 of the first byte) is unique only on its own network, so it gets the zone.
fn mac_key(mac: Mac, zone: &str) -> String {
    if mac.octets()[0] & 2 == 2 { format!("mac:{mac}@{zone}") } else { format!("mac:{mac}") }
}

/// An engine ID in hex, if it can be unique. One derived from an IP address moves with that address, and a
/// placeholder is the same on every device with that firmware.
fn unique_engine_id(id: &[u8]) -> Option<String> {
    // RFC 3411 section 5, SnmpEngineID: 5 to 32 octets; format octet 1 is IPv4, 2 IPv6, 3 a MAC.
    let (enterprise, rest) = id.split_at_checked(4)?;
    if !(5..=32).contains(&id.len()) || rest.iter().all(|octet| *octet == rest[0]) {
        return None;
    }

    if enterprise[0] & 0x80 != 0 {
        let (format, body) = rest.split_first()?;
        let is_unique = match format {
            1 | 2 => false,
            3 => Mac::new(body).is_some_and(is_unique_mac),
            _ => body.len() >= 4 && body.iter().any(|octet| *octet != body[0]),
        };
        if !is_unique {
            return None;
        }
    }

    Some(id.iter().map(|octet| format!("{octet:02x}")).collect())
}

/// Reduces a model name, or a possible placeholder, to lowercase letters and digits for comparison.
pub fn normalize_model(model: &str) -> String {
    model.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

/// False if both normalised models are known and neither contains the other.
pub fn models_agree(one: &str, other: &str) -> bool {
    one.is_empty() || other.is_empty() || one.contains(other) || other.contains(one)
}

/// An id for a device outside any cluster: the same evidence gives the same id.
pub fn standalone_id(facts: &Facts, address: &str) -> DeviceId {
    let evidence = DeviceEvidence::new(facts, "", address);
    let weak = facts.uuid.as_deref().map_or_else(|| evidence.address.clone(), uuid_key);
    DeviceId::from_evidence(evidence.strong_keys().next().unwrap_or(&weak))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts(vendor: &str, text: &str, mac: &str) -> Facts {
        let vendor = (!vendor.is_empty()).then(|| vendor.to_owned());
        Facts { vendor, serial: Some(text.to_owned()), mac: mac.parse().ok(), ..Facts::default() }
    }

    #[test]
    fn placeholder_serials_are_rejected_and_real_ones_kept() {
        let junk = [
            "",
            " ",
            "0000000000",
            "00000",
            "XXXXXXXX",
            "N/A",
            "unknown",
            "12",
            "----",
            "serial_number",
            "123456",
            "1234567890",
            "0123456789",
            "12345678",
            "Not Set",
            "(null)",
            "Default string",
            "System Serial Number",
            "unknown serial",
            "To be filled by O.E.M.",
            "\0\0",
            "00000001",
            "000000000000000000X",
            "987654321",
            "456789",
            "ABCDEFGHIJ",
            "255.255.255.255",
        ];

        for junk in junk {
            assert_eq!(normalize_serial(junk, Some("hp")), None, "{junk}");
        }

        assert_eq!(normalize_serial(" phb1q00123\0", None).as_deref(), Some("PHB1Q00123"));
        for real in ["00000012", "45678", "4567891", "ABCDEF1", "10.0.0.5.7"] {
            assert_eq!(normalize_serial(real, None).as_deref(), Some(real));
        }
    }

    #[test]
    fn identity_keys_that_differ_only_in_snmp_engine_id_are_equal_without_it() {
        let face = |serial: &str, engine: u8| {
            let engine_id = Some(vec![0x80, 0, 0, 9, 4, b'p', b'r', b'n', b't', engine]);
            let facts = Facts { engine_id, ..facts("HP", serial, "00:20:6b:00:01:07") };
            DeviceEvidence::new(&facts, "hq", "10.0.0.1:161").face().unwrap()
        };

        assert_ne!(face("CNB1001", 1), face("CNB1001", 2));
        assert_eq!(parts_without_engine(&face("CNB1001", 1)), parts_without_engine(&face("CNB1001", 2)));
        assert_ne!(parts_without_engine(&face("CNB1001", 1)), parts_without_engine(&face("CNB1002", 1)));
    }

    #[test]
    fn readings_are_matched_to_one_device_by_serial_then_mac_then_model() {
        let seen = |serial: &str, mac: &str, model: &str| {
            let facts = Facts { model: Some(model.to_owned()), ..facts("HP", serial, mac) };
            DeviceEvidence::new(&facts, "hq", "10.0.0.1:161")
        };
        let card = "00:20:6b:00:01:07";
        let other = "00:20:6b:00:01:08";
        let known = seen("CNB1001", card, "M605");

        assert!(known.may_be_same_device(&seen("CNB1001", other, "M606")), "a swapped board");
        assert!(!known.may_be_same_device(&seen("CNB1002", card, "M605")));
        assert!(
            known.may_be_same_device(&seen("", card, "M606"))
                && !known.may_be_same_device(&seen("", other, "M605"))
        );
        assert!(
            known.may_be_same_device(&seen("", "", "LaserJet M605"))
                && !known.may_be_same_device(&seen("", "", "M606"))
        );
        assert!(known.may_be_same_device(&DeviceEvidence::default()));
    }

    #[test]
    fn hp_serial_is_normalised_with_or_without_leading_zeros() {
        for text in ["CNB1234567", "00CNB1234567", " cnb 1234567 ", "00 cnb1234567"] {
            assert_eq!(normalize_serial(text, Some("hp")).as_deref(), Some("CNB1234567"), "{text}");
        }
        assert_eq!(
            normalize_serial("00CNB1234567", Some("kyocera")).as_deref(),
            Some("00CNB1234567"),
            "another maker"
        );
        assert_eq!(
            normalize_serial("0012345698", Some("hp")).as_deref(),
            Some("0012345698"),
            "zeros before digits stay"
        );
    }

    #[test]
    fn well_known_shared_macs_identify_no_device_and_local_macs_only_within_a_zone() {
        let mac = |mac: &str, zone: &str| DeviceEvidence::new(&facts("", "", mac), zone, "10.0.0.1:161").mac;

        for shared in ["00:00:5e:00:01:07", "00:00:0c:07:ac:01", "00:40:8c:12:34:56", "ff:ff:ff:ff:ff:ff"] {
            assert_eq!(mac(shared, "hq"), None, "{shared}");
        }

        assert_eq!(mac("00:20:6b:00:01:07", "hq"), mac("00:20:6b:00:01:07", "lab"));
        assert_ne!(
            mac("02:42:ac:11:00:02", "hq"),
            mac("02:42:ac:11:00:02", "lab"),
            "locally administered addresses repeat"
        );
    }

    #[test]
    fn printers_behind_one_print_server_get_different_identity_keys() {
        let facts = facts("HP", "", "00:20:6b:00:01:07");
        let [first, second, third] = ["", "#2", "#3"]
            .map(|index| DeviceEvidence::new(&facts, "hq", &format!("10.0.0.1:161{index}")).face());
        assert!(first.is_some() && second.is_some() && third.is_some());
        assert!(first != second && second != third && first != third);
    }

    #[test]
    fn snmp_engine_ids_made_of_addresses_or_filler_bytes_identify_no_device() {
        assert_eq!(unique_engine_id(&[0x80, 0, 0, 9, 1, 10, 0, 0, 5]), None, "IPv4");
        assert_eq!(unique_engine_id(&[0x80, 0, 0, 9, 5, 0, 0, 0, 0]), None, "zeros");
        assert_eq!(unique_engine_id(&[0x80, 0, 0, 9, 3, 0, 0, 0x5e, 0, 1, 7]), None, "a card that moves");
        assert_eq!(unique_engine_id(&[0; 12]), None);
        assert_eq!(unique_engine_id(&[1, 2, 3]), None);
        assert!(unique_engine_id(&[0x80, 0, 0, 9, 3, 0, 0x20, 0x6b, 0, 1, 7]).is_some());
    }

    #[test]
    fn printer_models_match_if_one_normalised_name_contains_the_other() {
        let agree = |one: &str, other: &str| models_agree(&normalize_model(one), &normalize_model(other));
        assert!(agree("HP LaserJet M605", "LaserJet-M605") && agree("", "X"));
        assert!(!agree("LaserJet M605", "LaserJet M606"));
    }

    #[test]
    fn short_serial_and_overlong_engine_id_are_no_evidence_and_hp_has_two_names() {
        assert_eq!(normalize_serial("K-7Q", None), None);
        assert_eq!(unique_engine_id(&Vec::from_iter(0..33)), None);
        assert_eq!(normalize_serial("00CNB1K52907", Some("hewlett-packard")).as_deref(), Some("CNB1K52907"));
    }
}
