//! Attached printers as the Windows spooler lists them.
//!
//! The model and the serial number come from the USB device behind a queue's port. Where Windows names none, the model
//! comes from the name of the driver or the queue. There is no status, counter or supply.

use std::collections::BTreeMap;

use quire_platform::{SpoolerQueue, SpoolerUsbDevice};

use super::kernel::{PortDevice, SPOOLER_PORT, UsbStrings};
use super::{LocalPrinter, LocalPrinterMemory, MAX_PRINTERS};
use crate::mib::vendor::VENDORS;

/// Words in the names of drivers that serve many models.
const UNIVERSAL_DRIVER_WORDS: [&str; 7] =
    ["universal", "global", "generic", "class", "smart", "microsoft", "upd"];
/// Prefixes of the word that follows the model in a driver's name: a page description language or a version.
const DRIVER_SUFFIXES: [&str; 10] =
    ["pcl", "postscript", "ufr", "br-script", "kpdl", "xps", "rpcs", "(", "driver", "printer"];
/// Like [`DRIVER_SUFFIXES`], but these must match the whole word.
const DRIVER_SUFFIX_WORDS: [&str; 6] = ["ps", "ps3", "kx", "xl", "v3", "v4"];

/// One printer for each port, however many queues print to it.
pub(super) fn printers(queues: Vec<SpoolerQueue>, memory: &mut LocalPrinterMemory) -> Vec<LocalPrinter> {
    let mut ports: BTreeMap<String, Vec<SpoolerQueue>> = BTreeMap::new();
    for queue in queues {
        ports.entry(format!("{SPOOLER_PORT}{}", queue.port.trim_end_matches(':'))).or_default().push(queue);
    }

    // A queue may stay online after its printer is unplugged.
    ports.retain(|port, queues| queues[0].usb.is_some() || !memory.had_usb_device_on(port));

    let devices = ports.into_iter().take(MAX_PRINTERS).map(|(port, queues)| port_device(port, &queues));
    memory.identify(devices.collect())
}

fn port_device(port: String, queues: &[SpoolerQueue]) -> PortDevice {
    let mut usb = queues[0].usb.as_ref().map(usb_strings).unwrap_or_default();

    if usb.product.is_empty() {
        let by_driver = queues.iter().find_map(|queue| model_from_driver(&queue.driver));
        let by_queue = || queues.iter().find_map(|queue| model_from_queue(&queue.name));
        usb.product = by_driver.or_else(by_queue).unwrap_or_default();
    }

    // Windows keeps no USB string for the maker, and the product's often lacks it.
    let names = queues.iter().flat_map(|queue| [&queue.driver, &queue.name]);
    let brand = [&usb.product].into_iter().chain(names).find_map(|name| VENDORS.brand_by_prefix(name));
    usb.manufacturer = brand.map(|brand| brand.name.clone()).unwrap_or_default();

    PortDevice { port, usb, ..PortDevice::default() }
}

fn usb_strings(device: &SpoolerUsbDevice) -> UsbStrings {
    let (ids, instance) = device.instance_id.rsplit_once('\\').unwrap_or_default();
    let id =
        |name: &str| ids.split(['\\', '&']).find_map(|part| part.strip_prefix(name)).map(str::to_lowercase);

    UsbStrings {
        vendor_id: id("VID_").unwrap_or_default(),
        product_id: id("PID_").unwrap_or_default(),
        product: device.product.as_deref().unwrap_or_default().trim().to_owned(),
        serial: if instance.contains('&') { String::new() } else { instance.to_owned() },
        ..UsbStrings::default()
    }
}

/// A queue that a user has renamed, as to "Room 204", names no model.
fn model_from_queue(name: &str) -> Option<String> {
    VENDORS.brand_by_prefix(name).and_then(|_| model_from_driver(name))
}

fn model_from_driver(driver: &str) -> Option<String> {
    let is_universal = |word: &str| UNIVERSAL_DRIVER_WORDS.contains(&word.to_lowercase().as_str());
    let is_suffix = |word: &str| {
        let word = word.to_lowercase();
        DRIVER_SUFFIX_WORDS.contains(&word.as_str())
            || DRIVER_SUFFIXES.iter().any(|start| word.starts_with(start))
    };

    if driver.split_whitespace().any(is_universal) {
        return None;
    }

    let model = driver.split_whitespace().take_while(|word| !is_suffix(word)).collect::<Vec<_>>().join(" ");
    // Every model name has a number.
    model.contains(|c: char| c.is_ascii_digit()).then_some(model)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_printer_model_is_taken_only_from_a_model_specific_driver() {
        for (driver, model) in [
            ("HP LaserJet Pro M402-M403 n-dne PCL 6", Some("HP LaserJet Pro M402-M403 n-dne")),
            ("Brother HL-L2350DW series", Some("Brother HL-L2350DW series")),
            ("Kyocera ECOSYS P2040dn KX", Some("Kyocera ECOSYS P2040dn")),
            ("Canon MF240 Series UFRII LT", Some("Canon MF240 Series")),
            ("HP Universal Printing PCL 6 (v7.0.1)", None),
            ("Microsoft IPP Class Driver", None),
            ("Generic / Text Only", None),
            ("RICOH PCL6 UniversalDriver V4.31", None),
        ] {
            assert_eq!(model_from_driver(driver).as_deref(), model, "{driver}");
        }
    }

    const CLASS_DRIVER: &str = "Microsoft IPP Class Driver";
    const BROTHER: &str = r"USB\VID_04F9&PID_00A0\E78252A1N123456";

    fn queue(name: &str, port: &str, driver: &str) -> SpoolerQueue {
        SpoolerQueue { name: name.into(), port: port.into(), driver: driver.into(), usb: None }
    }

    fn usb_queue(name: &str, port: &str, instance_id: &str, product: &str) -> SpoolerQueue {
        let usb = SpoolerUsbDevice { instance_id: instance_id.into(), product: Some(product.into()) };
        SpoolerQueue { usb: Some(usb), ..queue(name, port, CLASS_DRIVER) }
    }

    /// Each printer's key, vendor, model and serial number.
    fn scan<const N: usize>(queues: [SpoolerQueue; N], memory: &mut LocalPrinterMemory) -> Vec<String> {
        let describe = |printer: &LocalPrinter| {
            let facts = &printer.reading.facts;
            let values =
                [&facts.vendor, &facts.model, &facts.serial].map(|fact| fact.as_deref().unwrap_or("-"));
            format!("{}, {}", printer.key, values.join(", "))
        };
        printers(queues.into(), memory).iter().map(describe).collect()
    }

    #[test]
    fn windows_print_queues_on_one_port_are_one_printer() {
        let queues = [
            queue("Labels", "USB001", "Generic / Text Only"),
            queue("Office", "USB001", "HP LaserJet P2015 PS"),
            queue("Forms", "LPT1:", "Generic / Text Only"),
        ];

        assert_eq!(
            scan(queues.clone(), &mut LocalPrinterMemory::default()),
            ["spooler:LPT1, -, -, -", "spooler:USB001, HP, HP LaserJet P2015, -"]
        );
        let found = printers(queues.into(), &mut LocalPrinterMemory::default());
        assert_eq!(found[1].reading.sources["model"], "spooler:USB001");
    }

    #[test]
    fn windows_printer_with_a_class_driver_gets_its_model_from_its_device_or_its_queue() {
        let queues = [
            usb_queue("Brother upstairs", "USB001", BROTHER, "HL-L2350DW series"),
            usb_queue("Room 204", "USB002", r"USB\VID_03F0&PID_3817\5&2A1B3C&0&2", "HP LaserJet P2015"),
            queue("Canon MF240 Series (Copy 1)", "USB003", CLASS_DRIVER),
            queue("Room 205", "USB004", CLASS_DRIVER),
        ];

        assert_eq!(
            scan(queues, &mut LocalPrinterMemory::default()),
            [
                "spooler:USB001, Brother, HL-L2350DW series, E78252A1N123456",
                "spooler:USB002, HP, HP LaserJet P2015, -",
                "spooler:USB003, Canon, Canon MF240 Series, -",
                "spooler:USB004, -, -, -",
            ]
        );
    }

    #[test]
    fn windows_printer_keeps_its_key_on_another_port_and_its_empty_queue_is_no_printer() {
        let mut memory = LocalPrinterMemory::default();
        let plugged = |port| usb_queue("Brother HL-L2350DW", port, BROTHER, "HL-L2350DW series");
        let empty = || queue("Brother HL-L2350DW", "USB001", CLASS_DRIVER);
        let first = scan([plugged("USB001")], &mut memory);

        assert_eq!(scan([empty()], &mut memory), [""; 0]);
        assert_eq!(scan([empty(), plugged("USB002")], &mut memory), first);
        assert_eq!(scan([empty(), plugged("USB002")], &mut memory), first);
    }
}
