//! The devices on this machine's USB and parallel ports, from the kernel's files alone.

use std::path::Path;

use quire_proto::reading::Reading;

use super::ids::{LocalPrinterId, parse_serial};
use crate::mib::text;

/// Limit on the entries read from one directory. A bus has a few dozen devices.
const MAX_DIR_ENTRIES: usize = 1024;
/// Limit on the bytes read from one file. An IEEE 1284 id has at most 1,024.
const MAX_FILE_BYTES: usize = 4096;

const PRINTER_CLASS: u8 = 0x07;
const VENDOR_CLASS: u8 = 0xff;
/// Class, subclass and protocol of IPP over USB: the standard's, and those of some HP models.
const IPP_INTERFACES: [[u8; 3]; 2] = [[PRINTER_CLASS, 1, 4], [VENDOR_CLASS, 9, 1]];
/// The interface on which a printer with [`HP_VENDOR_ID`] serves its LEDM pages.
const LEDM_INTERFACE: [u8; 3] = [VENDOR_CLASS, 4, 1];
const HP_VENDOR_ID: &str = "03f0";

/// How [`PortDevice::port`] begins on Windows.
pub(super) const SPOOLER_PORT: &str = "spooler:";

/// A device on a port, and what one scan has learned of it.
#[derive(Clone, Debug, Default)]
pub(super) struct PortDevice {
    /// Such as `usb:1-2` or `parport:parport0`.
    pub(super) port: String,
    /// Empty on a parallel port.
    pub(super) usb: UsbStrings,
    /// The kernel has it only while the driver usblp has the printer. ipp-usb takes that away, as does CUPS with some jobs.
    pub(super) ieee1284: LocalPrinterId,
    /// It has only interfaces of its vendor's own, and may be anything.
    pub(super) is_vendor_class: bool,
    /// Whether its USB descriptors offer IPP over USB; `None` if they cannot be read.
    pub(super) offers_ipp: Option<bool>,
    /// It is an HP with an interface for its pages.
    pub(super) offers_ledm: bool,
    /// What the printer reports by IPP and on its web pages.
    pub(super) answer: Option<Reading>,
    /// Why it has no `answer` although it offers one, and what to do.
    pub(super) problem: Option<String>,
}

/// What a USB device's descriptors say, whichever driver has it. The ids have four hexadecimal digits.
#[derive(Clone, Debug, Default)]
pub(super) struct UsbStrings {
    pub(super) vendor_id: String,
    pub(super) product_id: String,
    pub(super) manufacturer: String,
    pub(super) product: String,
    pub(super) serial: String,
}

impl PortDevice {
    /// The identity in its USB strings.
    pub(super) fn usb_id(&self) -> LocalPrinterId {
        let known = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        LocalPrinterId {
            maker: known(&self.usb.manufacturer),
            model: known(&self.usb.product),
            serial: parse_serial(Some(self.usb.manufacturer.as_str()), &self.usb.serial),
            source: self.port.clone(),
        }
    }

    /// The identity that the kernel shows now. The IEEE 1284 id is preferred to the USB strings.
    pub(super) fn kernel_reading(&self) -> Reading {
        self.ieee1284.clone().or(self.usb_id()).reading()
    }
}

/// The text of a small file, or `None` if it is missing or empty. See [`text::lossy`].
fn read_text(path: &Path) -> Option<String> {
    use std::io::Read as _;

    let mut bytes = Vec::new();
    std::fs::File::open(path).ok()?.take(MAX_FILE_BYTES as u64).read_to_end(&mut bytes).ok()?;
    text::lossy(&bytes, None)
}

pub(super) fn sorted_names(path: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(path).into_iter().flatten().filter_map(Result::ok);
    let mut names: Vec<String> =
        entries.take(MAX_DIR_ENTRIES).map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}

/// The printers, and the USB devices of a vendor's class, as the kernel lists them below `root`.
pub(super) fn devices(root: &Path) -> Vec<PortDevice> {
    let bus = root.join("sys/bus/usb/devices");
    let names = sorted_names(&bus);
    let on_usb = names.iter().filter(|name| !name.contains(':'));
    let mut devices: Vec<PortDevice> = on_usb.filter_map(|name| usb_device(&bus, name, &names)).collect();

    let ports = root.join("proc/sys/dev/parport");
    devices.extend(sorted_names(&ports).iter().filter_map(|name| parallel_printer(&ports, name)));
    devices
}

fn parallel_printer(ports: &Path, name: &str) -> Option<PortDevice> {
    // If a device answered on the port, this file holds lines of `KEY:VALUE;`.
    let probed = read_text(&ports.join(name).join("autoprobe"))?;
    let port = format!("parport:{name}");
    let ieee1284 = LocalPrinterId::from_ieee1284(&probed, port.clone());

    let class = text::device_id(&probed, &["CLASS", "CLS"])?;
    let is_printer = class.eq_ignore_ascii_case("printer") && ieee1284.model.is_some();
    is_printer.then_some(PortDevice { port, ieee1284, offers_ipp: Some(false), ..PortDevice::default() })
}

/// The USB device with a name such as `1-2`, if it may be a printer. `names` include its interfaces, such as `1-2:1.0`.
fn usb_device(bus: &Path, name: &str, names: &[String]) -> Option<PortDevice> {
    let prefix = format!("{name}:");
    let interfaces = Vec::from_iter(names.iter().filter(|other| other.starts_with(&prefix)));
    let of_interfaces = |file: &str| -> Vec<String> {
        interfaces.iter().filter_map(|interface| read_text(&bus.join(interface).join(file))).collect()
    };

    // The interfaces are missing while a driver configures the device. The descriptors stay.
    let settings = interface_settings(&bus.join(name));
    let mut classes: Vec<u8> = settings.iter().flatten().map(|setting| setting[0]).collect();
    classes
        .extend(of_interfaces("bInterfaceClass").iter().filter_map(|hex| u8::from_str_radix(hex, 16).ok()));
    let has_ledm_interface = settings.iter().flatten().any(|setting| *setting == LEDM_INTERFACE);
    let offers_ipp = settings.map(|settings| IPP_INTERFACES.iter().any(|ipp| settings.contains(ipp)));
    let is_printer = classes.contains(&PRINTER_CLASS) || offers_ipp == Some(true);
    if !is_printer && !classes.contains(&VENDOR_CLASS) {
        return None;
    }

    let string = |file: &str| {
        read_text(&bus.join(name).join(file)).filter(|value| text::is_decoded(value)).unwrap_or_default()
    };
    let usb = UsbStrings {
        product_id: string("idProduct"),
        manufacturer: string("manufacturer"),
        product: string("product"),
        serial: string("serial"),
        // The kernel removes this file before the strings of an unplugged device, so it is read last. A part of the strings
        // would look like another printer.
        vendor_id: read_text(&bus.join(name).join("idVendor"))?,
    };
    let port = format!("usb:{name}");
    let id = of_interfaces("ieee1284_id").into_iter().next().unwrap_or_default();
    let ieee1284 = LocalPrinterId::from_ieee1284(&id, port.clone());

    Some(PortDevice {
        offers_ledm: is_printer && has_ledm_interface && usb.vendor_id == HP_VENDOR_ID,
        port,
        usb,
        ieee1284,
        is_vendor_class: !is_printer,
        offers_ipp,
        ..PortDevice::default()
    })
}

/// Class, subclass and protocol of each setting of a device's interfaces. Only the raw descriptors show the alternate
/// settings (USB 2.0 section 9.6.5).
fn interface_settings(device: &Path) -> Option<Vec<[u8; 3]>> {
    const INTERFACE: u8 = 4;

    let descriptors = std::fs::read(device.join("descriptors")).ok()?;
    let mut settings = Vec::new();
    let mut rest = descriptors.as_slice();
    while let Some(&length) = rest.first() {
        let (descriptor, after) = rest.split_at_checked(usize::from(length)).filter(|_| length > 0)?;
        if let [_, INTERFACE, _, _, _, class, subclass, protocol, ..] = *descriptor {
            settings.push([class, subclass, protocol]);
        }
        rest = after;
    }
    Some(settings)
}
