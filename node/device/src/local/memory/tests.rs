//! Tests that an attached printer keeps its identity through changes of driver and port.

use super::*;
use crate::local::kernel::UsbStrings;

/// A device with these USB strings and this IEEE 1284 id. An empty text means none.
fn device(port: u8, product: &str, serial: &str, id: &str) -> PortDevice {
    let port = format!("usb:1-{port}");
    let usb = UsbStrings { product: product.to_owned(), serial: serial.to_owned(), ..UsbStrings::default() };
    PortDevice {
        ieee1284: LocalPrinterId::from_ieee1284(id, port.clone()),
        port,
        usb,
        ..PortDevice::default()
    }
}

fn answering(device: PortDevice, serial: &str) -> PortDevice {
    let mut answer = Reading { via: vec![Via::Ipp, Via::Usb], ..Reading::default() };
    answer.facts.serial = Some(serial.to_owned());
    answer.counters.total = Some(4711);
    PortDevice { answer: Some(answer), ..device }
}

/// The key, model and serial number of each printer. Each scan has a memory that was stored and loaded.
fn scan(memory: &mut LocalPrinterMemory, devices: &[PortDevice]) -> Vec<String> {
    let printers = memory.identify(devices.to_vec());
    *memory = serde_json::from_slice(&serde_json::to_vec(&*memory).unwrap()).unwrap();

    let text = |value: &Option<String>| value.clone().unwrap_or_else(|| "-".to_owned());
    let line = |printer: &LocalPrinter| {
        let facts = &printer.reading.facts;
        format!("{}, {}, {}", printer.key, text(&facts.model), text(&facts.serial))
    };
    printers.iter().map(line).collect()
}

#[test]
fn attached_printers_keep_their_identity_when_their_ieee_1284_ids_vanish() {
    let mut memory = LocalPrinterMemory::default();
    let with_ids = [
        device(1, "B210", "7f3e91c2", "MFG:Xerox;MDL:B210;SN:5120448871;"),
        device(2, "Parallel Adapter", "", "MFG:HP;MDL:LaserJet 5;"),
    ];
    let expected = ["serial:7f3e91c2, B210, 5120448871", "usb:1-2, LaserJet 5, -"];
    assert_eq!(scan(&mut memory, &with_ids), expected);

    let without_ids = [device(1, "B210", "7f3e91c2", ""), device(2, "Parallel Adapter", "", "")];
    assert_eq!(scan(&mut memory, &without_ids), expected);
}

#[test]
fn another_printer_on_a_parallel_adapter_gets_another_key() {
    let mut memory = LocalPrinterMemory::default();
    let mut with = |id: &str| scan(&mut memory, &[device(2, "Parallel Adapter", "", id)]);

    assert_eq!(with("MDL:LaserJet 5;"), ["usb:1-2, LaserJet 5, -"]);
    assert_eq!(with("MDL:FX-890;"), ["usb:1-2/2, FX-890, -"]);
    assert_eq!(with("MDL:LaserJet 5;"), ["usb:1-2, LaserJet 5, -"]);
}

#[test]
fn serial_number_by_ipp_replaces_the_usb_string_and_stays_without_ipp_usb() {
    let mut memory = LocalPrinterMemory::default();
    let silent = || device(1, "MF645C", "4C19D7", "");
    assert_eq!(scan(&mut memory, &[silent()]), ["serial:4C19D7, MF645C, 4C19D7"]);

    let answered = memory.identify(vec![answering(silent(), "YDP20418")]).remove(0);
    assert_eq!(answered.reading.facts.serial.as_deref(), Some("YDP20418"));
    assert_eq!(answered.other_serials(), ["4C19D7"]);
    assert_eq!(answered.reading.counters.total, Some(4711));

    assert_eq!(scan(&mut memory, &[silent()]), ["serial:4C19D7, MF645C, YDP20418"]);
    assert_eq!(memory.identify(vec![silent()])[0].reading.counters.total, None);
}

#[test]
fn printer_that_answers_with_another_serial_number_is_not_the_one_with_its_usb_string() {
    let mut memory = LocalPrinterMemory::default();
    memory.identify(vec![answering(device(1, "MF645C", "4C19D7", ""), "YDP20418")]);

    let other = memory.identify(vec![answering(device(1, "MF645C", "4C19D7", ""), "YDP77302")]).remove(0);

    assert_eq!((other.key.as_str(), other.reading.facts.serial.as_deref()), ("usb:1-1", Some("YDP77302")));
    assert!(other.other_serials().is_empty());
}

#[test]
fn two_printers_with_one_serial_number_stay_two_and_the_first_keeps_it() {
    let mut memory = LocalPrinterMemory::default();
    let on = |port: u8| device(port, "T58", "RCPT4471", "");
    let first = "serial:RCPT4471, T58, RCPT4471";
    let second = "usb:1-1, T58, -";

    assert_eq!(scan(&mut memory, &[on(2)]), [first]);
    assert_eq!(scan(&mut memory, &[on(1), on(2)]), [second, first]);
    assert_eq!(scan(&mut memory, &[on(1)]), [second]);
    assert_eq!(scan(&mut memory, &[on(1), on(3)]), [second, first]);
}

#[test]
fn printer_without_a_serial_number_keeps_its_key_on_another_port() {
    let mut memory = LocalPrinterMemory::default();
    let on = |port: u8| device(port, "GK420d", "", "");
    let one = "usb:1-1, GK420d, -";
    let other = "usb:1-2, GK420d, -";

    assert_eq!(scan(&mut memory, &[on(1), on(2)]), [one, other]);
    assert_eq!(scan(&mut memory, &[on(2), on(3)]), [other, one]);
    assert_eq!(scan(&mut memory, &[on(1), on(2), on(3)]), ["usb:1-1/2, GK420d, -", other, one]);
}
