//! Identification of attached printers, from files alone.
//!
//! The sources are the IEEE 1284 ids and USB strings in the kernel's files, ipp-usb's list of ports, and the
//! device URIs of print queues. This module sends no requests.

use std::path::Path;

use quire_proto::reading::{Reading, Via};

use crate::mib::text;
use crate::mib::vendor::VENDORS;
use crate::web::ipp;

/// Limit on the entries read from one directory. A bus has a few dozen devices.
const MAX_DIR_ENTRIES: usize = 1024;
/// Limit on the bytes read from one file. An IEEE 1284 id has at most 1,024.
const MAX_FILE_BYTES: usize = 4096;

/// USB class code of printers.
const USB_PRINTER_CLASS: &str = "07";

/// A printer's identity, as far as its USB or parallel connection reveals it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct LocalPrinterId {
    pub(super) maker: Option<String>,
    pub(super) model: Option<String>,
    pub(super) serial: Option<String>,
    /// Where these values were found, for `Reading::sources`.
    pub(super) source: String,
    /// Whether its USB descriptors offer IPP over USB; `None` if they cannot be read.
    pub(super) offers_ipp: Option<bool>,
    usb: Option<UsbStrings>,
}

/// A USB device's vendor id (four hexadecimal digits), serial number and product name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct UsbStrings {
    vendor: String,
    serial: String,
    product: String,
}

impl LocalPrinterId {
    fn from_ieee1284(id: &str, source: String) -> LocalPrinterId {
        let field = |keys: &[&str]| text::device_id(id, keys).map(str::to_owned);
        LocalPrinterId {
            maker: field(&["MFG", "MANUFACTURER"]),
            model: field(&["MDL", "MODEL"]),
            serial: ipp::serial_in(id),
            source,
            ..LocalPrinterId::default()
        }
    }

    /// A printer of which at most the model is known. The model's name starts with the make.
    pub(super) fn from_model(model: Option<String>, source: String) -> LocalPrinterId {
        LocalPrinterId { model, source, ..LocalPrinterId::default() }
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

/// The text of a small file, or `None` if it is missing or empty. See [`text::lossy`].
fn read_text(path: &Path) -> Option<String> {
    use std::io::Read as _;

    let mut bytes = Vec::new();
    std::fs::File::open(path).ok()?.take(MAX_FILE_BYTES as u64).read_to_end(&mut bytes).ok()?;
    text::lossy(&bytes, None)
}

fn sorted_names(path: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(path).into_iter().flatten().filter_map(Result::ok);
    let mut names: Vec<String> =
        entries.take(MAX_DIR_ENTRIES).map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}

/// Printers on USB and parallel ports as the kernel lists them below `root`.
pub(super) fn kernel_printers(root: &Path) -> Vec<LocalPrinterId> {
    let bus = root.join("sys/bus/usb/devices");
    let mut ids: Vec<LocalPrinterId> =
        sorted_names(&bus).iter().filter_map(|name| from_interface(&bus, name)).collect();
    // A device with several printer interfaces (plain, and IPP over USB) is one printer.
    ids.dedup_by(|next, before| next.source.split(':').nth(1) == before.source.split(':').nth(1));

    let ports = root.join("proc/sys/dev/parport");
    for port in sorted_names(&ports) {
        // If a device answered on the port, this file holds lines of `KEY:VALUE;`.
        let Some(probed) = read_text(&ports.join(&port).join("autoprobe")) else { continue };
        let id = LocalPrinterId::from_ieee1284(&probed, format!("parport:{port}"));
        let class = text::device_id(&probed, &["CLASS", "CLS"]);
        if class.is_some_and(|class| class.eq_ignore_ascii_case("printer")) && id.model.is_some() {
            ids.push(id);
        }
    }
    ids
}

/// Identifies the printer on a USB interface such as `1-2:1.0`, if the interface has the printer class. Prefers the
/// IEEE 1284 id that usblp has read to the strings of the USB device.
fn from_interface(bus: &Path, name: &str) -> Option<LocalPrinterId> {
    let (device, _) = name.split_once(':')?;
    let class = read_text(&bus.join(name).join("bInterfaceClass"))?;
    if class != USB_PRINTER_CLASS {
        return None;
    }

    let usb_string = |attribute: &str| {
        read_text(&bus.join(device).join(attribute)).filter(|value| text::is_decoded(value))
    };
    let usb = UsbStrings {
        vendor: usb_string("idVendor").unwrap_or_default(),
        serial: usb_string("serial").unwrap_or_default(),
        product: usb_string("product").unwrap_or_default(),
    };

    let source = format!("usb:{device}");
    let ieee1284 = match read_text(&bus.join(name).join("ieee1284_id")) {
        Some(id) => LocalPrinterId::from_ieee1284(&id, source),
        None => LocalPrinterId { source, ..LocalPrinterId::default() },
    };
    let maker = ieee1284.maker.or_else(|| usb_string("manufacturer"));
    let id = LocalPrinterId {
        model: ieee1284.model.or_else(|| Some(usb.product.clone()).filter(|text| !text.is_empty())),
        serial: ieee1284.serial.or_else(|| parse_serial(maker.as_deref(), &usb.serial)),
        maker,
        source: ieee1284.source,
        offers_ipp: offers_ipp(&bus.join(device)),
        usb: Some(usb),
    };

    id.model.is_some().then_some(id)
}

/// Whether a device has an interface for IPP over USB. That is often an alternate setting, which only the raw
/// descriptors show (USB 2.0 section 9.6.5).
fn offers_ipp(device: &Path) -> Option<bool> {
    const INTERFACE: u8 = 4;
    /// Class, subclass and protocol: the standard's, and those of some HP models.
    const IPP_INTERFACES: [[u8; 3]; 2] = [[7, 1, 4], [255, 9, 1]];

    let descriptors = std::fs::read(device.join("descriptors")).ok()?;
    let mut rest = descriptors.as_slice();
    while let Some(&length) = rest.first() {
        let (descriptor, after) = rest.split_at_checked(usize::from(length)).filter(|_| length > 0)?;
        if let [_, INTERFACE, _, _, _, class, subclass, protocol, ..] = *descriptor
            && IPP_INTERFACES.contains(&[class, subclass, protocol])
        {
            return Some(true);
        }
        rest = after;
    }
    Some(false)
}

/// Decodes a bare serial number as if it were part of the maker's IEEE 1284 id.
fn parse_serial(maker: Option<&str>, serial: &str) -> Option<String> {
    ipp::serial_in(&format!("MFG:{};SN:{serial}", maker.unwrap_or_default()))
}

/// The ports that ipp-usb has recorded for an attached printer. It may have given them to other printers since.
pub(super) fn ipp_usb_ports(folder: &Path, id: &LocalPrinterId) -> Vec<u16> {
    let Some(usb) = id.usb.as_ref().filter(|_| id.offers_ipp != Some(false)) else { return Vec::new() };

    // A state file's name has the vendor id, the serial number and the product, sometimes with more in between.
    let sanitize = |text: &str| text.replace(|c: char| !(c.is_ascii_alphanumeric() || c == '_'), "-");
    let serial = format!("-{}-", sanitize(&usb.serial));
    let product = sanitize(&usb.product);
    let is_state_of_printer = |name: &String| {
        let stem = name.strip_suffix(".state").unwrap_or_default().trim_end_matches('-');
        stem.starts_with(&usb.vendor) && stem.contains(&serial) && stem.ends_with(&product)
    };

    let read_port = |name: String| {
        let text = std::fs::read_to_string(folder.join(name)).ok()?;
        let pairs = text.lines().filter_map(|line| line.split_once('='));
        let mut ports = pairs.filter(|(key, _)| key.trim() == "http-port").map(|(_, value)| value);
        ports.next()?.trim().parse::<u16>().ok().filter(|port| *port >= 1024)
    };

    sorted_names(folder).into_iter().filter(is_state_of_printer).filter_map(read_port).collect()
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
        Some(LocalPrinterId {
            maker: maker.cloned(),
            model,
            serial,
            source: source.clone(),
            ..LocalPrinterId::default()
        })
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
