//! Printers attached to the node by USB or a parallel port, found through CUPS, ipp-usb and the kernel's
//! files, or on Windows through the spooler.
//!
//! The entry point is [`find`], with the [`LocalSources`] to consult. This folder queries only services on
//! this machine, and only reads files. It never opens a printer's device file: anything written there is
//! printed, and reading it takes the printer away from a program that is printing.

mod cups;
mod ids;
mod spooler;

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use quire_proto::reading::{Reading, Via};

use crate::has_gaps;
use crate::merge;
use crate::web::http::{HttpAccess, HttpSession};
use crate::web::ipp;
use crate::web::{self, WebReadOptions};

/// Maximum number of printers attached to one node. A machine with more uses a print server.
const MAX_PRINTERS: usize = 64;

/// Where to look on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalSources {
    /// CUPS' socket.
    pub cups: PathBuf,
    /// CUPS' port on 127.0.0.1 where there is no socket.
    pub cups_port: Option<u16>,
    /// Where ipp-usb keeps which printer has which port (ipp-usb(8), FILES).
    pub ipp_usb: PathBuf,
    /// What `/sys` and `/proc` stand in.
    pub root: PathBuf,
}

impl Default for LocalSources {
    fn default() -> Self {
        LocalSources {
            // Where CUPS' own programs look for it (cups(1)); a host name there is somebody else's queues.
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

/// One printer.
#[derive(Clone, Debug, PartialEq)]
pub struct LocalPrinter {
    /// The same on every look: its serial number, else where it hangs.
    pub key: String,
    /// What was learnt.
    pub reading: Reading,
}

/// All that are there, each once.
pub async fn find(places: &LocalSources) -> Vec<LocalPrinter> {
    if let Some(queues) = quire_platform::system::spooler_queues().await {
        return spooler::printers(queues);
    }
    let queues = cups::queues(places).await;
    let mut plugged = Vec::new();
    for id in ids::kernel_printers(&places.root).into_iter().take(MAX_PRINTERS) {
        let cable = id.reading();
        let carried = match ids::ipp_usb_port(&places.ipp_usb, &id) {
            Some(port) => over_ipp_usb(port).await,
            None => None,
        };
        let reading = match carried {
            Some(carried) => merge_kernel_id(carried, cable),
            None => cable,
        };
        plugged.push(LocalPrinter { key: id.from, reading });
    }
    merge_queues(plugged, queues)
}

/// Merges what a printer reports through ipp-usb with what the kernel reports about it. The kernel's serial
/// number wins: it is available whether or not the printer answers, and the printer's key must not change.
fn merge_kernel_id(mut carried: Reading, cable: Reading) -> Reading {
    if let Some(serial) = &cable.facts.serial {
        carried.facts.serial = Some(serial.clone());
        carried.sources.extend(cable.sources.get("serial").map(|from| ("serial".to_owned(), from.clone())));
    }
    merge(carried, cable, Reading::default())
}

/// The printer behind a port of ipp-usb: it is the printer's own web server, carried over USB.
async fn over_ipp_usb(port: u16) -> Option<Reading> {
    let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let access = HttpAccess { ip, ports: vec![port], login: None, pin: None };
    let bytes = HttpSession::new(access, port).ok()?.get_printer_attributes("/ipp/print").await.ok()?;
    let mut reading = ipp::read(&bytes, &format!("ipp-usb:{port}/ipp/print"))?;
    reading.via = vec![Via::Ipp, Via::Usb];
    if has_gaps(&reading) {
        let asking =
            WebReadOptions { ports: vec![port], try_all_families: true, ..WebReadOptions::default() };
        reading = web::fill_gaps(reading, ip, &asking).await.0;
    }
    Some(reading)
}

/// Merges the attached printers with their queues. Two printers of one model stay two even if neither reports
/// a serial number, and each keeps the key of its port whether or not it has a queue.
fn merge_queues(plugged: Vec<LocalPrinter>, mut queues: Vec<LocalPrinter>) -> Vec<LocalPrinter> {
    queues.truncate(MAX_PRINTERS);
    // Each with the keys of its queues: several may print to one.
    let mut known: Vec<(LocalPrinter, Vec<String>)> =
        plugged.into_iter().map(|one| (one, Vec::new())).collect();
    // Who is known for certain comes first: no other of its model takes its place.
    queues.sort_by_key(|queue| !known.iter().any(|(one, _)| has_same_serial(one, queue)));
    for queue in queues {
        let certain = |(one, keys): &(LocalPrinter, Vec<String>)| {
            has_same_serial(one, &queue) || keys.contains(&queue.key)
        };
        let likely = |(one, keys): &(LocalPrinter, Vec<String>)| keys.is_empty() && may_be_same(one, &queue);
        match known.iter().position(certain).or_else(|| known.iter().position(likely)) {
            Some(n) => {
                let (one, keys) = &mut known[n];
                one.reading = merge(std::mem::take(&mut one.reading), queue.reading, Reading::default());
                keys.push(queue.key);
            }
            // A queue stays when its printer is unplugged, and goes on saying that it is idle.
            None if cups::is_usb_queue(&queue.key) => {}
            None => known.push((queue.clone(), vec![queue.key])),
        }
    }
    known.truncate(MAX_PRINTERS);
    let mut found: Vec<LocalPrinter> = known.into_iter().map(|(one, _)| one).collect();
    for printer in &mut found {
        if let Some(serial) = &printer.reading.facts.serial {
            printer.key = format!("serial:{serial}");
        }
    }
    found
}

/// A serial number as it is compared: some ways write zeros in front.
fn plain_serial(found: &LocalPrinter) -> Option<String> {
    found.reading.facts.serial.as_deref().map(|text| text.trim_start_matches('0').to_lowercase())
}

fn has_same_serial(one: &LocalPrinter, other: &LocalPrinter) -> bool {
    let serial = plain_serial(one);
    serial.is_some() && serial == plain_serial(other)
}

/// The same model, where one of the two does not tell its serial number.
fn may_be_same(one: &LocalPrinter, other: &LocalPrinter) -> bool {
    let model = |found: &LocalPrinter| {
        let facts = &found.reading.facts;
        let model = facts.model.as_deref()?.to_lowercase();
        let vendor = facts.vendor.as_deref().unwrap_or_default().to_lowercase();
        let bare = model.strip_prefix(&vendor).unwrap_or(&model).replace("series", "");
        Some(bare.chars().filter(|c| c.is_alphanumeric()).collect::<String>())
    };
    let told = plain_serial(one).is_some() && plain_serial(other).is_some();
    !told && model(one).is_some_and(|text| Some(text) == model(other))
}

#[cfg(test)]
mod tests;
