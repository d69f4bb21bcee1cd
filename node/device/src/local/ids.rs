//! The identity of an attached printer as one source gives it, and the comparison of two such identities.
//!
//! The sources are USB strings, IEEE 1284 ids, the printer's own answers, and the device URIs of print queues.

use quire_proto::reading::{Reading, Via};
use serde::{Deserialize, Serialize};

use crate::mib::text;
use crate::mib::vendor::VENDORS;
use crate::web::ipp;

/// A shorter text may be a part of another by chance.
const MIN_OVERLAP_BYTES: usize = 6;

/// A printer's identity, as far as one source reveals it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct LocalPrinterId {
    pub(super) maker: Option<String>,
    pub(super) model: Option<String>,
    pub(super) serial: Option<String>,
    /// Where these values were found, for `Reading::sources`.
    pub(super) source: String,
}

impl LocalPrinterId {
    pub(super) fn from_ieee1284(id: &str, source: String) -> LocalPrinterId {
        let field = |keys: &[&str]| text::device_id(id, keys).map(str::to_owned);
        LocalPrinterId {
            maker: field(&["MFG", "MANUFACTURER"]),
            model: field(&["MDL", "MODEL"]),
            serial: ipp::serial_in(id),
            source,
        }
    }

    /// The identity in what a printer has answered by IPP or on its pages.
    pub(super) fn from_answer(answer: &Reading) -> LocalPrinterId {
        let facts = &answer.facts;
        let source = ["serial", "model"].into_iter().find_map(|field| answer.sources.get(field));
        LocalPrinterId {
            maker: facts.vendor.clone(),
            model: facts.model.clone(),
            serial: facts.serial.as_deref().and_then(|serial| parse_serial(facts.vendor.as_deref(), serial)),
            source: source.cloned().unwrap_or_default(),
        }
    }

    /// This identity, with the values of `other` where it has none.
    pub(super) fn or(self, other: LocalPrinterId) -> LocalPrinterId {
        LocalPrinterId {
            maker: self.maker.or(other.maker),
            model: self.model.or(other.model),
            serial: self.serial.or(other.serial),
            source: if self.source.is_empty() { other.source } else { self.source },
        }
    }

    pub(super) fn bare_serial(&self) -> Option<String> {
        self.serial.as_deref().map(bare_serial)
    }

    pub(super) fn reading(&self) -> Reading {
        let mut reading = Reading { via: vec![Via::Usb], ..Reading::default() };
        let maker = self.maker.as_deref();
        let brand = maker.or(self.model.as_deref()).and_then(|text| VENDORS.brand_by_prefix(text));

        let facts = &mut reading.facts;
        facts.vendor = brand.map(|brand| brand.name.clone()).or_else(|| self.maker.clone());
        facts.model.clone_from(&self.model);
        facts.serial = self.serial.as_deref().and_then(text::serial);

        let fields = [
            ("vendor", facts.vendor.is_some()),
            ("model", facts.model.is_some()),
            ("serial", facts.serial.is_some()),
        ];
        for (field, _) in fields.into_iter().filter(|(_, known)| *known) {
            reading.sources.insert(field.to_owned(), self.source.clone());
        }
        reading
    }
}

/// Decodes a bare serial number as if it were part of the maker's IEEE 1284 id.
pub(super) fn parse_serial(maker: Option<&str>, serial: &str) -> Option<String> {
    ipp::serial_in(&format!("MFG:{};SN:{serial}", maker.unwrap_or_default()))
}

/// A serial number in a form for comparison. Some sources pad it with leading zeros.
pub(super) fn bare_serial(serial: &str) -> String {
    serial.trim_start_matches('0').to_lowercase()
}

pub(super) fn normalized_serial(reading: &Reading) -> Option<String> {
    reading.facts.serial.as_deref().map(bare_serial)
}

/// The model in a form for comparison: without the vendor, the word "series", spaces and punctuation.
pub(super) fn normalized_model(reading: &Reading) -> Option<String> {
    let facts = &reading.facts;
    let model = facts.model.as_deref()?.to_lowercase();
    let vendor = facts.vendor.as_deref().unwrap_or_default().to_lowercase();
    let bare = model.strip_prefix(&vendor).unwrap_or(&model).replace("series", "");
    Some(bare.chars().filter(|c| c.is_alphanumeric()).collect())
}

/// Whether both are known, and one contains the other. USB strings often have padding or a suffix.
pub(super) fn overlap(one: Option<&str>, other: Option<&str>) -> bool {
    let is_part =
        |part: &str, whole: &str| part == whole || part.len() >= MIN_OVERLAP_BYTES && whole.contains(part);
    one.zip(other).is_some_and(|(one, other)| is_part(one, other) || is_part(other, one))
}

/// The printer that a queue's device URI names, or `None` if the queue prints to a network, a file or a program.
///
/// `usb://HP/LaserJet%20P2015?serial=S`, `hp:/usb/HP_LaserJet_P2015?serial=S`, `parallel:/dev/lp0`.
pub(super) fn from_device_uri(uri: &str) -> Option<LocalPrinterId> {
    let (scheme, rest) = uri.split_once(':')?;
    let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
    let source = format!("{scheme}:{path}");
    let segments: Vec<String> =
        path.split('/').filter(|segment| !segment.is_empty()).map(percent_decode).collect();
    let serial = query.split('&').find_map(|pair| pair.strip_prefix("serial=")).map(percent_decode);

    let id = |maker: Option<&String>, model: Option<String>| {
        // CUPS copies the serial number from the IEEE 1284 id.
        let serial = serial.as_deref().and_then(|serial| parse_serial(maker.map(String::as_str), serial));
        Some(LocalPrinterId { maker: maker.cloned(), model, serial, source: source.clone() })
    };

    match (scheme, segments.as_slice()) {
        // `usb:/dev/usb/lp0` names a port, not a printer.
        ("parallel", _) => id(None, None),
        ("usb", [first, ..]) if first == "dev" => id(None, None),
        ("usb", [maker, model]) => id(Some(maker), Some(model.clone())),
        // HPLIP writes spaces as underscores.
        ("hp", [port, model, ..]) if matches!(port.as_str(), "usb" | "par") => {
            id(Some(&"HP".to_owned()), Some(model.replace('_', " ")))
        }
        _ => None,
    }
}

/// Decodes percent-encoding (RFC 3986 section 2.1).
fn percent_decode(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_usb_and_parallel_device_uris_name_a_printer() {
        let id = |uri: &str| from_device_uri(uri).map(|id| (id.maker, id.model, id.serial));
        let some = |text: &str| Some(text.to_owned());

        let laserjet = id("usb://HP/LaserJet%20P2015%20Series?serial=00CNCJP12345&interface=1");
        assert_eq!(laserjet, Some((some("HP"), some("LaserJet P2015 Series"), some("00CNCJP12345"))));
        let hplip = id("hp:/usb/HP_LaserJet_P2015_Series?serial=00CNCJP12345");
        assert_eq!(hplip, Some((some("HP"), some("HP LaserJet P2015 Series"), some("00CNCJP12345"))));
        let epson = id("usb://EPSON/ET-2750%20Series?serial=583456593031323334");
        assert_eq!(epson, Some((some("EPSON"), some("ET-2750 Series"), some("X4VY012334"))));
        assert_eq!(id("parallel:/dev/lp0"), Some((None, None, None)));

        for other in [
            "socket://10.0.0.1:9100",
            "ipp://printer.local/ipp/print",
            "hp:/net/HP_LaserJet?ip=10.0.0.1",
            "file:///dev/null",
            "dnssd://x",
        ] {
            assert_eq!(id(other), None, "{other}");
        }

        assert_eq!(percent_decode("a%20b%2"), "a b%2");
    }
}
