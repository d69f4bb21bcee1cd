//! Printers attached to the node by USB or a parallel port, found through CUPS, ipp-usb and the kernel's
//! files, or on Windows through the spooler.
//!
//! The entry point is [`find`], with the [`LocalSources`] to consult. This folder queries only services on
//! this machine, and only reads files. It never opens a printer's device file: anything written there is
//! printed, and reading it takes the printer away from a program that is printing.

mod cups;
mod ids;
mod ipp_usb;
mod spooler;

use std::path::PathBuf;

use quire_proto::reading::Reading;

use crate::merge;

/// Maximum number of printers attached to one node. A machine with more uses a print server.
const MAX_PRINTERS: usize = 64;

/// Where to look on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalSources {
    /// CUPS' socket.
    pub cups: PathBuf,
    /// CUPS' port on 127.0.0.1, used if the socket does not exist.
    pub cups_port: Option<u16>,
    /// The directory in which ipp-usb records each printer's port (ipp-usb(8), FILES).
    pub ipp_usb: PathBuf,
    /// The directory that contains `sys` and `proc`.
    pub root: PathBuf,
}

impl Default for LocalSources {
    fn default() -> Self {
        LocalSources {
            // As in cups(1). A host name in this variable means another machine's queues, so it is ignored.
            cups: std::env::var_os("CUPS_SERVER")
                .map(PathBuf::from)
                .filter(|path| path.is_absolute())
                .unwrap_or_else(|| "/run/cups/cups.sock".into()),
            cups_port: Some(631),
            ipp_usb: "/var/ipp-usb/dev".into(),
            root: "/".into(),
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct LocalPrinter {
    /// Stable across scans: the printer's serial number, or else the port that it is attached to.
    pub key: String,
    pub reading: Reading,
}

/// Finds all attached printers, each once.
pub async fn find(sources: &LocalSources) -> Vec<LocalPrinter> {
    if let Some(queues) = quire_platform::system::spooler_queues().await {
        return spooler::printers(queues);
    }

    let queues = cups::queues(sources).await;
    let mut ids = ids::kernel_printers(&sources.root);
    ids.truncate(MAX_PRINTERS);
    let from_printers = ipp_usb::read_all(&sources.ipp_usb, &ids).await;

    let attached = ids.into_iter().zip(from_printers).map(|(id, from_printer)| {
        let reading = match from_printer {
            Some(from_printer) => merge_kernel_id(from_printer, id.reading()),
            None => id.reading(),
        };
        LocalPrinter { key: id.source, reading }
    });
    merge_queues(attached.collect(), queues)
}

/// Merges what a printer reports through ipp-usb with what the kernel reports about it. The kernel's serial
/// number wins: it is available whether or not the printer answers, and the printer's key must not change.
fn merge_kernel_id(mut from_printer: Reading, from_kernel: Reading) -> Reading {
    if let Some(serial) = &from_kernel.facts.serial {
        from_printer.facts.serial = Some(serial.clone());
        let source = from_kernel.sources.get("serial");
        from_printer.sources.extend(source.map(|source| ("serial".to_owned(), source.clone())));
    }
    merge(from_printer, from_kernel, Reading::default())
}

/// An attached printer and the keys of its queues. Several queues may print to one printer.
struct PrinterWithQueues {
    printer: LocalPrinter,
    queue_keys: Vec<String>,
}

/// Merges the attached printers with their queues. Two printers of one model stay two even if neither reports
/// a serial number, and each keeps the key of its port whether or not it has a queue.
fn merge_queues(attached: Vec<LocalPrinter>, mut queues: Vec<LocalPrinter>) -> Vec<LocalPrinter> {
    queues.truncate(MAX_PRINTERS);
    let mut known: Vec<PrinterWithQueues> =
        attached.into_iter().map(|printer| PrinterWithQueues { printer, queue_keys: Vec::new() }).collect();

    // Queues that match by serial number go first, so that no other queue of the same model takes their printer.
    queues.sort_by_key(|queue| !known.iter().any(|entry| has_same_serial(&entry.printer, queue)));
    for queue in queues {
        match position_of_printer(&known, &queue) {
            Some(position) => {
                let PrinterWithQueues { printer, queue_keys } = &mut known[position];
                let reading = std::mem::take(&mut printer.reading);
                printer.reading = merge(reading, queue.reading, Reading::default());
                queue_keys.push(queue.key);
            }
            // A queue remains when its printer is unplugged, and still reports that it is idle.
            None if cups::is_usb_queue(&queue.key) => {}
            None => known.push(PrinterWithQueues { printer: queue.clone(), queue_keys: vec![queue.key] }),
        }
    }
    known.truncate(MAX_PRINTERS);

    let mut found: Vec<LocalPrinter> = known.into_iter().map(|entry| entry.printer).collect();
    for printer in &mut found {
        if let Some(serial) = &printer.reading.facts.serial {
            printer.key = format!("serial:{serial}");
        }
    }
    found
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

/// The serial number in a form for comparison. Some sources pad it with leading zeros.
fn normalized_serial(reading: &Reading) -> Option<String> {
    reading.facts.serial.as_deref().map(|text| text.trim_start_matches('0').to_lowercase())
}

/// The model in a form for comparison: without the vendor, the word "series", spaces and punctuation.
fn normalized_model(reading: &Reading) -> Option<String> {
    let facts = &reading.facts;
    let model = facts.model.as_deref()?.to_lowercase();
    let vendor = facts.vendor.as_deref().unwrap_or_default().to_lowercase();
    let bare = model.strip_prefix(&vendor).unwrap_or(&model).replace("series", "");
    Some(bare.chars().filter(|c| c.is_alphanumeric()).collect())
}

fn has_same_serial(one: &LocalPrinter, other: &LocalPrinter) -> bool {
    let serial = normalized_serial(&one.reading);
    serial.is_some() && serial == normalized_serial(&other.reading)
}

/// Whether both are the same model and at least one of them reports no serial number.
fn may_be_same(one: &LocalPrinter, other: &LocalPrinter) -> bool {
    if normalized_serial(&one.reading).is_some() && normalized_serial(&other.reading).is_some() {
        return false;
    }

    let model = normalized_model(&one.reading);
    model.is_some() && model == normalized_model(&other.reading)
}

#[cfg(test)]
mod tests;
