//! Classification of a device as a printer or something else, usually from a single probe packet.
//!
//! The evidence, in order: objects of the Printer MIB, hrDeviceType, sysObjectID, words in sysDescr. Taking a
//! server or a switch for a printer is the worse mistake, so a general-purpose system counts as a printer
//! only if it serves the Printer MIB itself.

use quire_proto::oid::Oid;
use quire_proto::reading::{Reading, Via};
use quire_snmp::VarBind;

use super::vendor::{self, VENDORS};
use super::{brand, oids, standard, text};
use crate::read::answers::SnmpAnswers;

/// The classification of a device by its answer to the probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeviceClass {
    /// A printer: read it.
    Printer,
    /// Something else: leave it alone.
    NotPrinter,
    /// Too little evidence: a `DeviceRead` decides, at the cost of one or two more packets.
    Undecided,
}

/// The instances to GET in the one probe packet of a sweep.
///
/// An SNMPv1 device that lacks one of them answers noSuchName (RFC 1157 section 4.1.2) without any value.
/// Classify the empty list then, which gives [`DeviceClass::Undecided`].
pub fn probe_oids() -> Vec<Oid> {
    vec![
        oids::scalar(oids::SYS_DESCR),
        oids::scalar(oids::SYS_OBJECT_ID),
        oids::scalar(oids::SYS_NAME),
        oids::oid(oids::HR_DEVICE_TYPE).child(&[1]),
        oids::oid(oids::PRT_LIFE_COUNT).child(&[1, 1]),
        oids::oid(oids::PRT_SERIAL).child(&[1]),
    ]
}

/// Classifies a device by its response to a GET of [`probe_oids`], or by any other values that it returned.
pub fn classify_probe(varbinds: &[VarBind]) -> DeviceClass {
    classify_answers(&SnmpAnswers::from_varbinds(varbinds))
}

/// A printer's reading from the probe response alone, for a pass that does not read devices.
pub fn reading_from_probe(via: Via, varbinds: &[VarBind]) -> Option<Reading> {
    standard::reading(&SnmpAnswers::from_varbinds(varbinds), via, None)
}

pub(crate) fn classify_answers(answers: &SnmpAnswers) -> DeviceClass {
    if answers.first(oids::PRINT_MIB).is_some() {
        return DeviceClass::Printer;
    }

    let object_id = brand::sys_object_id(answers);
    let descr = brand::sys_descr(answers).map(|(text, _)| text).unwrap_or_default();
    let rules = &VENDORS.judge;
    let is_below =
        |roots: &[vendor::VendorOid]| object_id.as_ref().is_some_and(|oid| vendor::is_below(oid, roots));
    let is_general_system = is_below(&rules.systems) || matches_prefix(&descr, &rules.system_descr);
    let is_other_equipment = is_below(&rules.others);

    // A server lists its queues in hrPrinterTable. Only the Printer MIB itself tells a printer from a server.
    if !is_general_system && !is_other_equipment && has_printer_mib(answers) {
        return DeviceClass::Printer;
    }
    if answers.profiles().families().any(|family| is_below(&family.printers)) {
        return DeviceClass::Printer;
    }
    if is_other_equipment {
        return DeviceClass::NotPrinter;
    }

    match (classify_descr(&descr), standard::printer_row(answers).is_some()) {
        (DeviceClass::NotPrinter, _) => DeviceClass::NotPrinter,
        // Words in sysDescr prove nothing here, because net-snmp puts the host name there.
        (DeviceClass::Printer, _) | (_, true) if is_general_system => DeviceClass::Undecided,
        (DeviceClass::Printer, _) | (_, true) => DeviceClass::Printer,
        (DeviceClass::Undecided, false) => classify_device_id(answers),
    }
}

/// True if the device returned any object of RFC 3805, or a row of hrPrinterTable (RFC 2790).
pub(crate) fn has_printer_mib(answers: &SnmpAnswers) -> bool {
    [oids::PRINT_MIB, oids::HR_PRINTER_STATUS, oids::HR_PRINTER_ERRORS]
        .iter()
        .any(|root| answers.first(root).is_some())
}

fn classify_device_id(answers: &SnmpAnswers) -> DeviceClass {
    let is_printer = brand::device_ids(answers).any(|(id, _)| {
        text::device_id(&id, &["CLS", "CLASS"]).is_some_and(|class| class.eq_ignore_ascii_case("printer"))
    });
    if is_printer { DeviceClass::Printer } else { DeviceClass::Undecided }
}

fn classify_descr(descr: &str) -> DeviceClass {
    let lower = descr.to_ascii_lowercase();
    let starts_word = |at: usize| lower[..at].chars().next_back().is_none_or(|c| !c.is_alphanumeric());
    let ends_word = |at: usize| lower[at..].chars().next().is_none_or(|c| !c.is_alphanumeric());

    let has_word = |word: &String| {
        lower.match_indices(word.as_str()).any(|(at, _)| starts_word(at) && ends_word(at + word.len()))
    };
    if VENDORS.judge.other_words.iter().any(has_word) {
        return DeviceClass::NotPrinter;
    }

    // A printer word need only start a word: `LaserJetPro` is a printer, but `AlphaServer` is no `phaser`.
    let has_word_prefix = |word: &String| lower.match_indices(word.as_str()).any(|(at, _)| starts_word(at));
    let matches_brand = VENDORS.brand.iter().any(|brand| matches_prefix(descr, &brand.descr));
    if matches_brand || VENDORS.judge.printer_words.iter().any(has_word_prefix) {
        return DeviceClass::Printer;
    }

    DeviceClass::Undecided
}

/// True if `descr` starts with one of `patterns`, ignoring case. In a pattern, `#` matches a digit and `$` the end.
fn matches_prefix(descr: &str, patterns: &[String]) -> bool {
    let is_match = |pattern: &String| {
        let mut rest = descr.chars();
        pattern.chars().all(|expected| match (expected, rest.next()) {
            ('$', None) => true,
            ('#', Some(c)) => c.is_ascii_digit(),
            (expected, Some(c)) => expected.to_lowercase().eq(c.to_lowercase()),
            (_, None) => false,
        })
    };
    patterns.iter().any(is_match)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quire_snmp::SnmpValue;

    fn probe(descr: &str, object_id: Option<&str>) -> DeviceClass {
        let mut varbinds = vec![VarBind {
            oid: oids::scalar(oids::SYS_DESCR),
            value: SnmpValue::OctetString(bytes::Bytes::copy_from_slice(descr.as_bytes())),
        }];
        varbinds.extend(object_id.map(|oid| VarBind {
            oid: oids::scalar(oids::SYS_OBJECT_ID),
            value: SnmpValue::ObjectId(oid.parse().unwrap()),
        }));
        classify_probe(&varbinds)
    }

    #[test]
    fn printers_are_told_from_other_equipment_of_the_same_maker() {
        assert_eq!(
            probe("HP ETHERNET MULTI-ENVIRONMENT", Some("1.3.6.1.4.1.11.2.3.9.1")),
            DeviceClass::Printer
        );
        assert_eq!(probe("HP J9146A Switch", Some("1.3.6.1.4.1.11.2.3.7.11.84")), DeviceClass::NotPrinter);
        assert_eq!(probe("EPSON Network Projector", Some("1.3.6.1.4.1.1248.4.1")), DeviceClass::NotPrinter);
        assert_eq!(
            probe("Dell UPS Tower 1000W HV", Some("1.3.6.1.4.1.674.10902.2")),
            DeviceClass::NotPrinter
        );
        assert_eq!(probe("Samsung CLX-3170 Series;V1", None), DeviceClass::Printer);
        assert_eq!(probe("", None), DeviceClass::Undecided);
        assert_eq!(classify_probe(&[]), DeviceClass::Undecided);
    }

    #[test]
    fn phones_are_not_printers() {
        for (descr, object_id) in [
            ("Cisco IP Phone 7960", None),
            ("Polycom SoundPoint IP 650", None),
            ("snom 320", None),
            ("Yealink SIP-T46G", None),
            ("Panasonic KX-UT248 IP Phone", None),
            // Avaya and Polycom are recognized by sysObjectID alone.
            ("9620", Some("1.3.6.1.4.1.6889.1.69.2")),
            ("VVX 410", Some("1.3.6.1.4.1.13885.1")),
        ] {
            assert_eq!(probe(descr, object_id), DeviceClass::NotPrinter, "{descr}");
        }
    }

    #[test]
    fn server_that_shares_printers_is_not_classified_as_a_printer() {
        let printer = VarBind {
            oid: oids::oid(oids::HR_DEVICE_TYPE).child(&[1]),
            value: SnmpValue::ObjectId(oids::oid(oids::HR_DEVICE_PRINTER)),
        };
        let system = |oid: &str| VarBind {
            oid: oids::scalar(oids::SYS_OBJECT_ID),
            value: SnmpValue::ObjectId(oid.parse().unwrap()),
        };

        assert_eq!(classify_probe(std::slice::from_ref(&printer)), DeviceClass::Printer);
        assert_eq!(
            classify_probe(&[printer.clone(), system("1.3.6.1.4.1.311.1.1.3.1.2")]),
            DeviceClass::NotPrinter
        );
        assert_eq!(classify_probe(&[printer, system("1.3.6.1.4.1.8072.3.2.10")]), DeviceClass::Undecided);
        assert_eq!(
            probe("Linux printserver 5.14.0 x86_64", Some("1.3.6.1.4.1.8072.3.2.10")),
            DeviceClass::Undecided
        );

        let queue =
            VarBind { oid: oids::oid(oids::HR_PRINTER_STATUS).child(&[1]), value: SnmpValue::Integer(3) };
        assert_eq!(classify_probe(std::slice::from_ref(&queue)), DeviceClass::Printer);
        for (descr, arcs) in [
            ("Linux cups 5.10.0-21-amd64 x86_64", "8072.3.2.10"),
            ("printserver.example.org 2233445566 FreeBSD 13.1-RELEASE", "12325.1.1.2.1.1"),
            ("pfSense mfp-vlan.local 2.6.0-RELEASE FreeBSD 12.3-STABLE amd64", "12325.1.1.2.1.1"),
            ("Linux mfp-scan 4.14.24-qnap", "24681.1"),
            ("Novell NetWare 5.70.05 October 10, 2005", "23.1.6"),
            ("Linux papercut-printing system", "99998"),
        ] {
            let object_id = format!("1.3.6.1.4.1.{arcs}");
            assert_eq!(probe(descr, Some(&object_id)), DeviceClass::Undecided, "{descr}");
            let descr = SnmpValue::OctetString(bytes::Bytes::copy_from_slice(descr.as_bytes()));
            let descr = VarBind { oid: oids::scalar(oids::SYS_DESCR), value: descr };
            assert_eq!(
                classify_probe(&[descr, queue.clone(), system(&object_id)]),
                DeviceClass::Undecided,
                "{object_id}"
            );
        }
    }
}
