//! Matching of print queues with the attached printers that they print to.

use quire_proto::reading::Reading;

use super::ids::{normalized_model, normalized_serial};
use super::kernel::PortDevice;
use super::memory::LocalPrinterMemory;
use super::{LocalPrinter, MAX_PRINTERS, cups};
use crate::merge;

/// An attached printer and the keys of its queues. Several queues may print to one printer.
struct PrinterWithQueues {
    printer: LocalPrinter,
    queue_keys: Vec<String>,
}

/// Removes the devices of a vendor's class, unless a queue shows that they are printers. A printer's scanner may be such a
/// device, with the printer's strings.
pub(super) fn retain_printers(devices: &mut Vec<PortDevice>, queues: &[LocalPrinter]) {
    let may_print_to = |queue: &LocalPrinter, device: &PortDevice| {
        let printer = LocalPrinter { reading: device.kernel_reading(), ..LocalPrinter::default() };
        has_same_serial(&printer, queue) || may_be_same(&printer, queue)
    };
    let has_printer = |queue: &LocalPrinter| {
        devices.iter().any(|device| !device.is_vendor_class && may_print_to(queue, device))
    };
    let unmatched = Vec::from_iter(queues.iter().filter(|queue| !has_printer(queue)));

    devices.retain(|device| {
        !device.is_vendor_class || unmatched.iter().any(|queue| may_print_to(queue, device))
    });
}

/// Merges the attached printers with their queues. Two printers of one model stay two even if neither reports
/// a serial number, and each keeps its key whether or not it has a queue.
pub(super) fn merge_queues(
    attached: Vec<LocalPrinter>,
    mut queues: Vec<LocalPrinter>,
    memory: &LocalPrinterMemory,
) -> Vec<LocalPrinter> {
    let names_attached =
        |queue: &LocalPrinter| attached.iter().any(|printer| has_same_serial(printer, queue));
    let names_known = |queue: &LocalPrinter| {
        queue.reading.facts.serial.as_deref().is_some_and(|it| memory.knows_serial(it))
    };
    // The queue of an unplugged printer must not give its serial number to another of that model.
    queues.retain(|queue| names_attached(queue) || !names_known(queue));
    // Queues that match by serial number go first, so that no other queue of the same model takes their printer.
    queues.sort_by_key(|queue| !names_attached(queue));
    queues.truncate(MAX_PRINTERS);

    let mut known: Vec<PrinterWithQueues> =
        attached.into_iter().map(|printer| PrinterWithQueues { printer, queue_keys: Vec::new() }).collect();
    for mut queue in queues {
        match position_of_printer(&known, &queue) {
            Some(position) => {
                let PrinterWithQueues { printer, queue_keys } = &mut known[position];
                let reading = std::mem::take(&mut printer.reading);
                // The queue may have another of the printer's serial numbers.
                queue.reading.facts.serial.take_if(|_| reading.facts.serial.is_some());
                printer.reading = merge(reading, queue.reading, Reading::default());
                queue_keys.push(queue.key);
            }
            // A queue remains when its printer is unplugged.
            None if cups::is_usb_queue(&queue.key) => {}
            None => known.push(PrinterWithQueues { printer: queue.clone(), queue_keys: vec![queue.key] }),
        }
    }

    known.into_iter().take(MAX_PRINTERS).map(|entry| entry.printer).collect()
}

/// Finds the printer that `queue` prints to: by serial number or queue key, or else by model among the printers
/// that have no queue yet.
fn position_of_printer(known: &[PrinterWithQueues], queue: &LocalPrinter) -> Option<usize> {
    let is_certain = |entry: &PrinterWithQueues| {
        has_same_serial(&entry.printer, queue) || entry.queue_keys.contains(&queue.key)
    };
    let is_likely =
        |entry: &PrinterWithQueues| entry.queue_keys.is_empty() && may_be_same(&entry.printer, queue);
    known.iter().position(is_certain).or_else(|| known.iter().position(is_likely))
}

/// Whether the queue has this value, and any source of the printer has the same.
fn shares(printer: &LocalPrinter, queue: &LocalPrinter, value_of: fn(&Reading) -> Option<String>) -> bool {
    let value = value_of(&queue.reading);
    let mut sources = std::iter::once(&printer.reading).chain(&printer.identities);
    value.is_some() && sources.any(|source| value_of(source) == value)
}

fn has_same_serial(printer: &LocalPrinter, queue: &LocalPrinter) -> bool {
    shares(printer, queue, normalized_serial)
}

/// Whether both are the same model and at least one of them reports no serial number.
fn may_be_same(printer: &LocalPrinter, queue: &LocalPrinter) -> bool {
    let lacks_serial = printer.reading.facts.serial.is_none() || queue.reading.facts.serial.is_none();
    lacks_serial && shares(printer, queue, normalized_model)
}

#[cfg(test)]
mod tests {
    use quire_proto::reading::Facts;

    use super::*;
    use crate::local::kernel::UsbStrings;

    /// A printer as one source reports it. An empty model or serial number means none.
    fn printer(key: &str, model: &str, serial: &str) -> LocalPrinter {
        let text = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        let facts = Facts { model: text(model), serial: text(serial), ..Facts::default() };
        let reading = Reading { facts: facts.into(), ..Reading::default() };
        LocalPrinter { key: key.to_owned(), reading, ..LocalPrinter::default() }
    }

    fn named(mut queue: LocalPrinter, name: &str) -> LocalPrinter {
        queue.reading.facts.name = Some(name.to_owned());
        queue
    }

    fn device(port: &str, product: &str, serial: &str) -> PortDevice {
        let usb =
            UsbStrings { product: product.to_owned(), serial: serial.to_owned(), ..UsbStrings::default() };
        PortDevice { port: port.to_owned(), usb, ..PortDevice::default() }
    }

    /// The key and name of each printer that results from the merge.
    fn merged(attached: &[LocalPrinter], queues: &[LocalPrinter]) -> Vec<String> {
        let found = merge_queues(attached.to_vec(), queues.to_vec(), &LocalPrinterMemory::default());
        let line =
            |it: &LocalPrinter| format!("{} {}", it.key, it.reading.facts.name.as_deref().unwrap_or("-"));
        found.iter().map(line).collect()
    }

    #[test]
    fn usb_queue_of_an_unplugged_printer_is_dropped() {
        let queues = [
            printer("cups:usb://HP/LaserJet?serial=A100", "LaserJet", "A100"),
            printer("cups:hp:/usb/DeskJet?serial=B200", "DeskJet", "B200"),
            printer("cups:usb:/dev/usb/lp0", "", ""),
            printer("cups:parallel:/dev/lp0", "", ""),
        ];
        let port = "cups:parallel:/dev/lp0 -";

        assert_eq!(merged(&[printer("usb:1-2", "LaserJet", "A100")], &queues), ["usb:1-2 -", port]);
        assert_eq!(merged(&[], &queues), [port]);
    }

    #[test]
    fn two_attached_printers_of_one_model_stay_two() {
        let identical = [printer("usb:1-2", "LP2844", ""), printer("usb:1-3", "LP2844", "")];
        let queue = |name: &str| named(printer("cups:usb://Zebra/LP2844", "LP2844", ""), name);

        // CUPS cannot tell them apart either: both of its queues print to the first. A queue never changes a key.
        assert_eq!(merged(&identical, &[]), ["usb:1-2 -", "usb:1-3 -"]);
        assert_eq!(merged(&identical, &[queue("one")]), ["usb:1-2 one", "usb:1-3 -"]);
        assert_eq!(merged(&identical, &[queue("one"), queue("two")]), ["usb:1-2 one", "usb:1-3 -"]);

        // A queue with a serial number goes to the printer with that number, not to the other.
        let numbered = named(printer("cups:usb://Zebra/LP2844?serial=C300", "LP2844", "C300"), "one");
        let both = [printer("usb:1-2", "LP2844", ""), printer("usb:1-3", "LP2844", "C300")];
        assert_eq!(merged(&both, &[numbered]), ["usb:1-2 -", "usb:1-3 one"]);
    }

    #[test]
    fn queue_with_a_printers_usb_string_goes_to_that_printer() {
        let identities = vec![printer("", "MF645C", "4C19D7").reading];
        let attached = LocalPrinter { identities, ..printer("usb:1-2", "MF645C", "YDP20418") };
        let queue = named(printer("cups:usb://Canon/MF645C?serial=4C19D7", "MF645C", "4C19D7"), "one");

        assert_eq!(merged(&[attached], &[queue]), ["usb:1-2 one"]);
    }

    #[test]
    fn queue_gives_a_shared_serial_number_to_no_second_printer() {
        let mut memory = LocalPrinterMemory::default();
        memory.identify(vec![device("usb:1-1", "T58", "RCPT4471"), device("usb:1-2", "T58", "RCPT4471")]);
        let second = memory.identify(vec![device("usb:1-2", "T58", "RCPT4471")]);
        let queue = printer("cups:usb://Acme/T58?serial=RCPT4471", "T58", "RCPT4471");

        assert_eq!(merge_queues(second, vec![queue], &memory)[0].reading.facts.serial, None);
    }

    #[test]
    fn device_of_a_vendors_class_is_a_printer_only_with_a_queue_of_its_own() {
        let of_vendor = |device: PortDevice| PortDevice { is_vendor_class: true, ..device };
        let mut devices = vec![
            of_vendor(device("receipts", "TM-U220", "")),
            of_vendor(device("modem", "Serial Converter", "")),
            of_vendor(device("scanner", "MF645C", "4C19D7")),
            device("printer", "MF645C", "4C19D7"),
        ];
        let queues = [
            printer("cups:usb://EPSON/TM-U220", "TM-U220", ""),
            printer("cups:usb://Canon/MF645C?serial=4C19D7", "MF645C", "4C19D7"),
        ];

        retain_printers(&mut devices, &queues);

        assert_eq!(
            Vec::from_iter(devices.iter().map(|device| device.port.as_str())),
            ["receipts", "printer"]
        );
    }
}
