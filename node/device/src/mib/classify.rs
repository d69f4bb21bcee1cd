//! Is it a printer? One probe packet should be enough to tell most of them from everything else.
//!
//! Evidence in order: objects of the Printer MIB, hrDeviceType, sysObjectID, words of sysDescr. Taking a server or a
//! switch for a printer is the worse mistake, so general-purpose systems need the Printer MIB itself.

use quire_proto::oid::Oid;
use quire_proto::reading::{Reading, Via};
use quire_snmp::VarBind;

use super::vendor::{self, TABLE};
use super::{brand, oids, standard, text};
use crate::read::answers::Answers;

/// What an answer to the probe says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A printer: read it.
    Printer,
    /// Something else: leave it alone.
    NotPrinter,
    /// Not enough to tell: a [`Read`](super::Read) decides, at the price of one or two packets more.
    Perhaps,
}

/// The instances to GET in the one probe packet of a sweep.
///
/// An SNMPv1 device that lacks one of them answers noSuchName (RFC 1157 section 4.1.2) without any value: judge the
/// empty list then, which is [`Verdict::Perhaps`].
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

/// Judges the answer to a GET of [`probe_oids`], or any other answers of the device.
pub fn judge(varbinds: &[VarBind]) -> Verdict {
    judge_answers(&Answers::of(varbinds))
}

/// What the probe's answer alone says of a printer, for a pass that reads nothing.
pub fn glance(via: Via, varbinds: &[VarBind]) -> Option<Reading> {
    standard::reading(&Answers::of(varbinds), via, None)
}

pub(crate) fn judge_answers(answers: &Answers) -> Verdict {
    if answers.first(oids::PRINT_MIB).is_some() {
        return Verdict::Printer;
    }
    let object_id = brand::sys_object_id(answers);
    let descr = brand::sys_descr(answers).map(|(text, _)| text).unwrap_or_default();
    let below = |roots: &[vendor::Private]| object_id.as_ref().is_some_and(|oid| vendor::below(oid, roots));
    let system = below(&TABLE.judge.systems) || begins(&descr, &TABLE.judge.system_descr);
    // A server says of each of its queues what hrPrinterTable has: only the Printer MIB itself tells a printer from it.
    let general = system || below(&TABLE.judge.others);
    if !general && has_printer_mib(answers) {
        return Verdict::Printer;
    }
    if answers.profiles().families().any(|family| below(&family.printers)) {
        return Verdict::Printer;
    }
    if below(&TABLE.judge.others) {
        return Verdict::NotPrinter;
    }
    match (by_descr(&descr), standard::printer_row(answers).is_some()) {
        (Verdict::NotPrinter, _) => Verdict::NotPrinter,
        // Whatever it is called: sysDescr of net-snmp has the host's name.
        (Verdict::Printer, _) | (_, true) if system => Verdict::Perhaps,
        (Verdict::Printer, _) | (_, true) => Verdict::Printer,
        (Verdict::Perhaps, false) => by_device_id(answers),
    }
}

/// Any object of RFC 3805, or a row of hrPrinterTable (RFC 2790).
pub(crate) fn has_printer_mib(answers: &Answers) -> bool {
    [oids::PRINT_MIB, oids::HR_PRINTER_STATUS, oids::HR_PRINTER_ERRORS]
        .iter()
        .any(|root| answers.first(root).is_some())
}

fn by_device_id(answers: &Answers) -> Verdict {
    let printer = brand::device_ids(answers).any(|(id, _)| {
        text::device_id(&id, &["CLS", "CLASS"]).is_some_and(|class| class.eq_ignore_ascii_case("printer"))
    });
    if printer { Verdict::Printer } else { Verdict::Perhaps }
}

/// What sysDescr alone says.
fn by_descr(descr: &str) -> Verdict {
    let lower = descr.to_ascii_lowercase();
    let is_word = |word: &String| {
        lower.match_indices(word.as_str()).any(|(at, _)| {
            let before = lower[..at].chars().next_back().is_none_or(|c| !c.is_alphanumeric());
            let after = lower[at + word.len()..].chars().next().is_none_or(|c| !c.is_alphanumeric());
            before && after
        })
    };
    if TABLE.judge.other_words.iter().any(is_word) {
        return Verdict::NotPrinter;
    }
    // Only the beginning of a word must be free: `LaserJetPro` is a printer, `AlphaServer` is no `phaser`.
    let holds = |word: &String| {
        let mut places = lower.match_indices(word.as_str());
        places.any(|(at, _)| lower[..at].chars().next_back().is_none_or(|c| !c.is_alphanumeric()))
    };
    let is_printers = TABLE.brand.iter().any(|brand| begins(descr, &brand.descr));
    if is_printers || TABLE.judge.printer_words.iter().any(holds) {
        return Verdict::Printer;
    }
    Verdict::Perhaps
}

/// True where one of these is the beginning, in any case, with `#` for a digit and `$` for the end.
fn begins(descr: &str, patterns: &[String]) -> bool {
    let fits = |pattern: &String| {
        let mut rest = descr.chars();
        pattern.chars().all(|wanted| match (wanted, rest.next()) {
            ('$', None) => true,
            ('#', Some(c)) => c.is_ascii_digit(),
            (wanted, Some(c)) => wanted.to_lowercase().eq(c.to_lowercase()),
            (_, None) => false,
        })
    };
    patterns.iter().any(fits)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quire_snmp::Value;

    fn probe(descr: &str, object_id: Option<&str>) -> Verdict {
        let mut varbinds = vec![VarBind {
            oid: oids::scalar(oids::SYS_DESCR),
            value: Value::OctetString(bytes::Bytes::copy_from_slice(descr.as_bytes())),
        }];
        varbinds.extend(object_id.map(|oid| VarBind {
            oid: oids::scalar(oids::SYS_OBJECT_ID),
            value: Value::ObjectId(oid.parse().unwrap()),
        }));
        judge(&varbinds)
    }

    #[test]
    fn printers_and_other_gear_of_the_same_maker() {
        assert_eq!(probe("HP ETHERNET MULTI-ENVIRONMENT", Some("1.3.6.1.4.1.11.2.3.9.1")), Verdict::Printer);
        assert_eq!(probe("HP J9146A Switch", Some("1.3.6.1.4.1.11.2.3.7.11.84")), Verdict::NotPrinter);
        assert_eq!(probe("EPSON Network Projector", Some("1.3.6.1.4.1.1248.4.1")), Verdict::NotPrinter);
        assert_eq!(probe("Dell UPS Tower 1000W HV", Some("1.3.6.1.4.1.674.10902.2")), Verdict::NotPrinter);
        assert_eq!(probe("Samsung CLX-3170 Series;V1", None), Verdict::Printer);
        assert_eq!(probe("", None), Verdict::Perhaps);
        assert_eq!(judge(&[]), Verdict::Perhaps);
    }

    #[test]
    fn phones_are_no_printers() {
        for (descr, object_id) in [
            ("Cisco IP Phone 7960", None),
            ("Polycom SoundPoint IP 650", None),
            ("snom 320", None),
            ("Yealink SIP-T46G", None),
            ("Panasonic KX-UT248 IP Phone", None),
            // Avaya and Polycom by their numbers alone.
            ("9620", Some("1.3.6.1.4.1.6889.1.69.2")),
            ("VVX 410", Some("1.3.6.1.4.1.13885.1")),
        ] {
            assert_eq!(probe(descr, object_id), Verdict::NotPrinter, "{descr}");
        }
    }

    #[test]
    fn a_server_that_shares_printers_is_none() {
        let printer = VarBind {
            oid: oids::oid(oids::HR_DEVICE_TYPE).child(&[1]),
            value: Value::ObjectId(oids::oid(oids::HR_DEVICE_PRINTER)),
        };
        let system = |oid: &str| VarBind {
            oid: oids::scalar(oids::SYS_OBJECT_ID),
            value: Value::ObjectId(oid.parse().unwrap()),
        };
        assert_eq!(judge(std::slice::from_ref(&printer)), Verdict::Printer);
        assert_eq!(judge(&[printer.clone(), system("1.3.6.1.4.1.311.1.1.3.1.2")]), Verdict::NotPrinter);
        assert_eq!(judge(&[printer, system("1.3.6.1.4.1.8072.3.2.10")]), Verdict::Perhaps);
        assert_eq!(
            probe("Linux printserver 5.14.0 x86_64", Some("1.3.6.1.4.1.8072.3.2.10")),
            Verdict::Perhaps
        );
        let queue = VarBind { oid: oids::oid(oids::HR_PRINTER_STATUS).child(&[1]), value: Value::Integer(3) };
        assert_eq!(judge(std::slice::from_ref(&queue)), Verdict::Printer);
        for (descr, number) in [
            ("Linux cups 5.10.0-21-amd64 x86_64", "8072.3.2.10"),
            ("printserver.example.org 2233445566 FreeBSD 13.1-RELEASE", "12325.1.1.2.1.1"),
            ("pfSense mfp-vlan.local 2.6.0-RELEASE FreeBSD 12.3-STABLE amd64", "12325.1.1.2.1.1"),
            ("Linux mfp-scan 4.14.24-qnap", "24681.1"),
            ("Novell NetWare 5.70.05 October 10, 2005", "23.1.6"),
            ("Linux papercut-printing system", "99998"),
        ] {
            let object_id = format!("1.3.6.1.4.1.{number}");
            assert_eq!(probe(descr, Some(&object_id)), Verdict::Perhaps, "{descr}");
            let descr = Value::OctetString(bytes::Bytes::copy_from_slice(descr.as_bytes()));
            let descr = VarBind { oid: oids::scalar(oids::SYS_DESCR), value: descr };
            assert_eq!(judge(&[descr, queue.clone(), system(&object_id)]), Verdict::Perhaps, "{object_id}");
        }
    }
}
