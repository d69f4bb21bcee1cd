//! Reading of attached printers through ipp-usb, which forwards a local port to each printer's own web server.
//!
//! Its state files are only hints. They outlive a port's use, and twins without serial numbers share one.
//!
//! Invariant: an answer goes to a printer only if no other attached printer can have given it.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use quire_proto::reading::{Counters, Reading, Via};

use super::ids::{self, LocalPrinterId};
use super::{normalized_model, normalized_serial};
use crate::web::http::{HttpAccess, HttpSession};
use crate::web::{self, WebReadOptions, ipp};
use crate::{has_gaps, merge};

/// A shorter text may be a part of another by chance.
const MIN_OVERLAP_BYTES: usize = 6;

/// An attached printer that may be behind a port.
struct Candidate {
    from_kernel: Reading,
    offers_ipp: bool,
    /// The ports in its state files.
    ports: Vec<u16>,
}

/// What each of these printers reports, in their order.
pub(super) async fn read_all(folder: &Path, ids: &[LocalPrinterId]) -> Vec<Option<Reading>> {
    let candidate = |id: &LocalPrinterId| Candidate {
        from_kernel: id.reading(),
        offers_ipp: id.offers_ipp == Some(true),
        ports: ids::ipp_usb_ports(folder, id),
    };
    let printers: Vec<Candidate> = ids.iter().map(candidate).collect();
    let ports: BTreeSet<u16> = printers.iter().flat_map(|printer| &printer.ports).copied().collect();

    let mut readings = vec![None; printers.len()];
    for port in ports {
        let Some(answer) = read_port(port).await else { continue };
        match find_owner(&printers, port, &answer) {
            Some(owner) => readings[owner] = Some(answer),
            None => tracing::warn!(
                port,
                "cannot tell which USB printer ipp-usb serves on this port, so its meters are left out: connect \
                 printers without serial numbers to different machines, or remove ipp-usb's old state files"
            ),
        }
    }
    readings
}

/// Whether both are known, and one contains the other. USB strings often have padding or a suffix.
fn overlap(one: Option<&str>, other: Option<&str>) -> bool {
    let is_part =
        |part: &str, whole: &str| part == whole || part.len() >= MIN_OVERLAP_BYTES && whole.contains(part);
    one.zip(other).is_some_and(|(one, other)| is_part(one, other) || is_part(other, one))
}

/// The position of the printer that gave `answer` on `port`, if only one can have.
fn find_owner(printers: &[Candidate], port: u16, answer: &Reading) -> Option<usize> {
    let serial = normalized_serial(answer);
    let model = normalized_model(answer);
    let serial_of = |n: usize| normalized_serial(&printers[n].from_kernel);
    let has_serial = |n: usize| overlap(serial_of(n).as_deref(), serial.as_deref());
    let has_model =
        |n: usize| overlap(normalized_model(&printers[n].from_kernel).as_deref(), model.as_deref());

    // A printer that has no port to itself may be behind any.
    let is_shared = |port: &u16| printers.iter().filter(|printer| printer.ports.contains(port)).count() > 1;
    let names_port = |n: usize| printers[n].ports.contains(&port);
    let may_be_anywhere = |n: usize| printers[n].offers_ipp && printers[n].ports.iter().all(is_shared);

    // Each test narrows the choice, unless no printer passes it.
    let tests: [&dyn Fn(usize) -> bool; 4] = [
        &|n| serial.is_some() && serial_of(n) == serial,
        &has_serial,
        &|n| names_port(n) || may_be_anywhere(n),
        &has_model,
    ];
    let mut possible: Vec<usize> = (0..printers.len()).collect();
    for passes in tests {
        if possible.iter().any(|n| passes(*n)) {
            possible.retain(|n| passes(*n));
        }
    }
    let [owner] = possible[..] else { return None };

    // Some USB serial strings have nothing of the serial number. That is believed only of a printer that ipp-usb serves.
    let is_contradicted = serial.is_some() && serial_of(owner).is_some() && !printers[owner].offers_ipp;
    (has_serial(owner) || names_port(owner) && !is_contradicted).then_some(owner)
}

async fn read_port(port: u16) -> Option<Reading> {
    let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let access = HttpAccess { ip, ports: vec![port], login: None, pin: None };
    let mut session = HttpSession::new(access, port).ok()?;
    session.set_usb(true);

    let bytes = session.get_printer_attributes("/ipp/print").await.ok()?;
    let mut from_ipp = ipp::read(&bytes, &format!("ipp-usb:{port}/ipp/print"))?;
    from_ipp.via = vec![Via::Ipp, Via::Usb];

    // IPP's sheets are the last resort, because a page may count impressions.
    let mut reading = from_ipp.clone();
    if reading.counters.unit.is_some() {
        reading.counters = Counters::default();
    }
    if has_gaps(&reading) {
        let options = WebReadOptions {
            ports: vec![port],
            is_usb: true,
            try_all_families: true,
            ..WebReadOptions::default()
        };
        reading = web::fill_gaps(reading, ip, &options).await.0;
    }

    Some(if reading.counters.total.is_none() {
        merge(reading, from_ipp, Reading::default())
    } else {
        reading
    })
}
