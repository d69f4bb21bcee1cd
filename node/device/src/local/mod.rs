//! Printers attached to the node by USB or a parallel port, found through CUPS, ipp-usb and the kernel's
//! files, or on Windows through the spooler.
//!
//! The entry point is [`find`], with the [`LocalSources`] to consult. `kernel` lists the devices, `service` and
//! `ipp_usb` read those that answer, `memory` gives each its identity, and `queues` adds what `cups` knows of them.
//!
//! The node queries only services on this machine, and only reads files. Nothing here opens a printer's print channel:
//! anything written there is printed, and reading it takes the printer away from a program that is printing.

mod cups;
mod ids;
mod ipp_usb;
mod kernel;
mod memory;
mod queues;
mod service;
mod spooler;

use std::path::PathBuf;

use quire_proto::reading::Reading;

pub use memory::LocalPrinterMemory;
pub(crate) use service::fuzz_usb_response;
pub use service::usb_service_reply;

const NO_METER: &str = "Quire cannot read a meter of this printer over its cable. Connect it to the network, or type in its \
    meters in the Web Admin.";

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
    /// The socket of the service `quire-usb`.
    pub usb_service: PathBuf,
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
            usb_service: "/run/quire-usb.sock".into(),
            root: "/".into(),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct LocalPrinter {
    /// Stable across scans: the printer's USB serial number, or else the port on which it was first seen.
    pub key: String,
    pub reading: Reading,
    /// The vendor, model and serial number by each of its sources, the most reliable first.
    pub identities: Vec<Reading>,
    /// Why the reading has no total, and what to do.
    pub meter_problem: Option<String>,
}

impl LocalPrinter {
    /// The serial numbers that it shows besides the reading's.
    pub fn other_serials(&self) -> Vec<String> {
        let mut serials = Vec::new();
        for serial in self.identities.iter().filter_map(|identity| identity.facts.serial.as_ref()) {
            if self.reading.facts.serial.as_ref() != Some(serial) && !serials.contains(serial) {
                serials.push(serial.clone());
            }
        }
        serials
    }
}

/// Finds all attached printers, each once, and adds them to `memory`.
pub async fn find(sources: &LocalSources, memory: &mut LocalPrinterMemory) -> Vec<LocalPrinter> {
    let mut printers = match quire_platform::system::spooler_queues().await {
        Some(queues) => spooler::printers(queues, memory),
        None => find_on_ports(sources, memory).await,
    };

    for printer in &mut printers {
        let problem = printer.meter_problem.take().unwrap_or_else(|| NO_METER.to_owned());
        printer.meter_problem = printer.reading.counters.total.is_none().then_some(problem);
    }
    printers
}

async fn find_on_ports(sources: &LocalSources, memory: &mut LocalPrinterMemory) -> Vec<LocalPrinter> {
    let queues = cups::queues(sources).await;
    let mut devices = kernel::devices(&sources.root);
    queues::retain_printers(&mut devices, &queues);
    devices.truncate(MAX_PRINTERS);

    service::read_all(&sources.usb_service, &mut devices).await;
    ipp_usb::read_all(&sources.ipp_usb, &mut devices).await;

    let attached = memory.identify(devices);
    queues::merge_queues(attached, queues, memory)
}

#[cfg(test)]
mod tests;
