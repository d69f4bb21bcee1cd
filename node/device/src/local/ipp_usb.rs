//! Reading of attached printers through ipp-usb, which forwards a local port to each printer's own web server.
//!
//! Its state files are only hints. They outlive a port's use, and twins without serial numbers share one.
//!
//! Invariant: an answer goes to a printer only if no other attached printer can have given it.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use futures::future::join_all;
use quire_proto::reading::{Counters, Reading, Via};

use super::ids::{normalized_model, normalized_serial, overlap};
use super::kernel::{self, PortDevice, UsbStrings};
use crate::web::http::{HttpAccess, HttpSession};
use crate::web::{self, WebReadOptions, ipp};
use crate::{has_gaps, merge};

pub(super) const NOT_SERVED: &str = "This printer can be read through ipp-usb, which gives no answer for it. Install and start \
    ipp-usb on the machine that it is attached to. If ipp-usb runs, switch the printer off and on.";
pub(super) const AMBIGUOUS: &str = "Quire cannot tell this printer from another that ipp-usb serves, and leaves their meters out. \
    Attach printers without serial numbers to different machines, or remove ipp-usb's old state files.";

/// An attached printer that may be behind a port.
struct Candidate {
    from_kernel: Reading,
    offers_ipp: bool,
    /// The ports in its state files.
    ports: Vec<u16>,
}

/// Gives each of these printers its answer or its problem. `folder` has ipp-usb's state files.
pub(super) async fn read_all(folder: &Path, devices: &mut [PortDevice]) {
    let printers: Vec<Candidate> = devices.iter().map(|device| Candidate::of(folder, device)).collect();
    let ports: BTreeSet<u16> = printers.iter().flat_map(|printer| &printer.ports).copied().collect();

    // All at once, so that a printer that hangs delays no other.
    let reads = Vec::from_iter(ports.iter().copied().map(read_port));
    let answers = join_all(reads).await;

    let mut ambiguous_ports = Vec::new();
    for (port, answer) in ports.into_iter().zip(answers) {
        let Some(answer) = answer else { continue };
        match find_owner(&printers, port, &answer) {
            Some(owner) => {
                // Its LEDM pages may have given a meter that this answer lacks.
                let earlier = devices[owner].answer.take().filter(|earlier| earlier.counters.total.is_some());
                devices[owner].answer = earlier.filter(|_| answer.counters.total.is_none()).or(Some(answer));
            }
            None => ambiguous_ports.push(port),
        }
    }

    for (device, printer) in devices.iter_mut().zip(&printers) {
        if device.answer.is_none() && printer.offers_ipp {
            let is_ambiguous = printer.ports.iter().any(|port| ambiguous_ports.contains(port));
            let problem = if is_ambiguous { AMBIGUOUS } else { NOT_SERVED };
            device.problem = Some(problem.to_owned());
        }
    }
}

impl Candidate {
    fn of(folder: &Path, device: &PortDevice) -> Candidate {
        let may_be_served = device.offers_ipp != Some(false);
        Candidate {
            from_kernel: device.kernel_reading(),
            offers_ipp: device.offers_ipp == Some(true),
            ports: if may_be_served { recorded_ports(folder, &device.usb) } else { Vec::new() },
        }
    }
}

/// The ports that ipp-usb has recorded for a printer. It may have given them to other printers since.
fn recorded_ports(folder: &Path, usb: &UsbStrings) -> Vec<u16> {
    let read_port = |name: String| {
        let text = std::fs::read_to_string(folder.join(name)).ok()?;
        let pairs = text.lines().filter_map(|line| line.split_once('='));
        let mut ports = pairs.filter(|(key, _)| key.trim() == "http-port").map(|(_, value)| value);
        ports.next()?.trim().parse::<u16>().ok().filter(|port| *port >= 1024)
    };

    let names = kernel::sorted_names(folder).into_iter();
    names.filter(|name| is_state_file_of(name, usb)).filter_map(read_port).collect()
}

/// A state file's name has the vendor id, the serial number and the product, sometimes with more in between. Later
/// versions of ipp-usb leave out an empty serial number with its hyphen.
pub(super) fn is_state_file_of(name: &str, usb: &UsbStrings) -> bool {
    let sanitize = |text: &str| text.replace(|c: char| !(c.is_ascii_alphanumeric() || c == '_'), "-");
    let Some(stem) = name.strip_suffix(".state") else { return false };
    let product = sanitize(&usb.product);
    let Some(start) = stem.trim_end_matches('-').strip_suffix(product.trim_end_matches('-')) else {
        return false;
    };

    let ids = format!("{}-{}-", usb.vendor_id, usb.product_id);
    let lacks_serial = start == ids || start == format!("{ids}{}-", sanitize(&usb.manufacturer));
    let has_serial = start.contains(&format!("-{}-", sanitize(&usb.serial)));
    start.starts_with(&usb.vendor_id) && (has_serial || usb.serial.is_empty() && lacks_serial)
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
