//! Whether the answer to a reach probe is that of the known printer. Two places may use the same address.

use quire_coordinator::identity::evidence::normalize_serial;
use quire_proto::address::Mac;
use quire_proto::oid::Oid;
use quire_proto::reading::Reading;
use quire_snmp::{SnmpValue, VarBind};

/// The objects from which the printer's last reading took its serial number and its MAC address.
pub(super) struct KnownIdentity {
    serial: Option<(Oid, String)>,
    mac: Option<(Oid, Mac)>,
}

/// A profile may cut a serial number out of a longer text, or drop its separators.
fn letters_and_digits(text: &str) -> Option<String> {
    Some(normalize_serial(text, None)?.chars().filter(char::is_ascii_alphanumeric).collect())
}

impl KnownIdentity {
    pub(super) fn of(reading: &Reading) -> KnownIdentity {
        let source = |field: &str| reading.sources.get(field)?.parse::<Oid>().ok();
        KnownIdentity {
            serial: source("serial").zip(reading.facts.serial.as_deref().and_then(letters_and_digits)),
            mac: source("mac").zip(reading.facts.mac),
        }
    }

    pub(super) fn oids(&self) -> impl Iterator<Item = &Oid> {
        self.serial.iter().map(|(oid, _)| oid).chain(self.mac.iter().map(|(oid, _)| oid))
    }

    /// Whether the values are clearly another device's. The serial number decides, because a network card can be replaced.
    pub(super) fn is_contradicted_by(&self, varbinds: &[VarBind]) -> bool {
        let bytes_at = |oid: &Oid| match &varbinds.iter().find(|varbind| varbind.oid == *oid)?.value {
            SnmpValue::OctetString(bytes) => Some(bytes),
            _ => None,
        };

        let by_serial = self.serial.as_ref().and_then(|(oid, known)| {
            let serial = letters_and_digits(std::str::from_utf8(bytes_at(oid)?).ok()?)?;
            Some(!serial.contains(known.as_str()) && !known.contains(&serial))
        });
        let by_mac = || {
            let (oid, known) = self.mac.as_ref()?;
            Some(Mac::new(bytes_at(oid)?)? != *known)
        };
        by_serial.or_else(by_mac).unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERIAL: &str = "1.3.6.1.2.1.43.5.1.1.17.1";
    const MAC: &str = "1.3.6.1.2.1.2.2.1.6.2";

    #[test]
    fn only_another_serial_number_or_without_one_another_mac_is_another_device() {
        let mut reading = Reading::default();
        reading.facts.serial = Some("CN-B4711".into());
        reading.facts.mac = Mac::new(&[0, 1, 2, 3, 4, 5]);
        reading.sources.insert("serial".into(), SERIAL.into());
        reading.sources.insert("mac".into(), MAC.into());

        let is_other = |serial: &'static str, mac: &'static [u8]| {
            let value = |oid: &str, bytes: &'static [u8]| VarBind {
                oid: oid.parse().unwrap(),
                value: SnmpValue::OctetString(bytes.into()),
            };
            KnownIdentity::of(&reading)
                .is_contradicted_by(&[value(SERIAL, serial.as_bytes()), value(MAC, mac)])
        };
        assert!(!is_other("SN: cnb4711 ", &[8; 6]));
        assert!(is_other("CNB4712", &[0, 1, 2, 3, 4, 5]));
        assert!(is_other("", &[8; 6]));
        assert!(!is_other("", &[0, 1, 2, 3, 4, 5]) && !is_other("", &[0; 6]) && !is_other("", &[]));
    }
}
