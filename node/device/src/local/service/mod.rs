//! The service `quire-usb`, and the node's side of it.
//!
//! The right to send a request to a USB printer also allows printing, so the node does not have it. The service has it,
//! and takes no input: for each connection it asks every printer for what the kernel's files lack, writes one reply, and
//! ends. The node parses the printers' texts.
//!
//! Invariant: a printer gets only GET_DEVICE_ID, and GETs of the paths of `ledm` on an interface that does not print.

mod http;
mod ledm;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use quire_platform::usb::{self, UsbWebInterface};
use serde::{Deserialize, Serialize};

use super::MAX_PRINTERS;
use super::ids::LocalPrinterId;
use super::kernel::{self, PortDevice};
use crate::mib::text;

pub(crate) use http::fuzz_usb_response;

/// Longer than the service takes for a printer that hangs.
const REPLY_TIMEOUT: Duration = Duration::from_secs(40);
/// A printer's pages have about 50 KB together.
const MAX_REPLY_BYTES: u64 = 16 << 20;

/// What the service has got from one printer.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct PrinterReply {
    /// As in [`PortDevice`].
    port: String,
    device_id: Option<String>,
    /// The texts of its pages, by path.
    pages: BTreeMap<String, String>,
    /// Why its pages could not be read.
    error: Option<String>,
}

fn lacks_id(device: &PortDevice) -> bool {
    device.ieee1284.model.is_none()
}

/// The device's name on the bus, if the service has something to ask it.
fn name_to_ask(device: &PortDevice) -> Option<&str> {
    let is_wanted = !device.is_vendor_class && (lacks_id(device) || device.offers_ledm);
    device.port.strip_prefix("usb:").filter(|_| is_wanted)
}

/// Does the service's work, and returns its reply. This blocks.
pub fn usb_service_reply() -> serde_json::Result<String> {
    let devices = kernel::devices(Path::new("/"));
    let wanted = devices.iter().filter_map(|device| Some((name_to_ask(device)?, device)));

    let replies: Vec<PrinterReply> = std::thread::scope(|scope| {
        // All at once, so that a printer that hangs delays no other.
        let mut threads = Vec::new();
        for (name, device) in wanted.take(MAX_PRINTERS) {
            threads.push(scope.spawn(move || ask(name, device)));
        }
        // A panic has been written to the log, and the node reports the printer that is missing.
        threads.into_iter().filter_map(|thread| thread.join().ok()).collect()
    });
    serde_json::to_string(&replies)
}

fn ask(name: &str, device: &PortDevice) -> PrinterReply {
    let mut reply = PrinterReply { port: device.port.clone(), ..PrinterReply::default() };

    if lacks_id(device) {
        match usb::device_id(name) {
            Ok(id) => reply.device_id = text::lossy(&id, None),
            Err(error) => tracing::warn!(port = name, %error, "a USB printer does not give its IEEE 1284 id"),
        }
    }
    if device.offers_ledm {
        match UsbWebInterface::claim(name).and_then(|mut link| http::get_all(&mut link, &ledm::paths())) {
            Ok(pages) => reply.pages = pages,
            Err(error) => reply.error = Some(error.to_string()),
        }
    }
    reply
}

/// Adds to these printers what the service at `socket` gets from them. It is not started if none needs it.
pub(super) async fn read_all(socket: &Path, devices: &mut [PortDevice]) {
    if devices.iter().all(|device| name_to_ask(device).is_none()) {
        return;
    }

    match read_reply(socket).await {
        Ok(replies) => apply(replies, devices).await,
        Err(error) => {
            // Only a printer with pages lacks something then. The others are known by their USB strings.
            tracing::debug!(%error, "the service quire-usb does not answer");
            for device in devices.iter_mut().filter(|device| device.offers_ledm) {
                device.problem = Some(format!(
                    "This printer can be read through the service quire-usb, which does not answer: {error}. \
                     On the machine that it is attached to, install Quire's current package and run \
                     `systemctl enable --now quire-usb.socket`."
                ));
            }
        }
    }
}

async fn read_reply(socket: &Path) -> io::Result<Vec<PrinterReply>> {
    let json = tokio::time::timeout(REPLY_TIMEOUT, usb::read_service(socket, MAX_REPLY_BYTES)).await??;
    Ok(serde_json::from_slice(&json)?)
}

async fn apply(mut replies: Vec<PrinterReply>, devices: &mut [PortDevice]) {
    for device in devices {
        let reply = match replies.iter().position(|reply| reply.port == device.port) {
            Some(position) => replies.swap_remove(position),
            None => {
                PrinterReply { error: Some("its reply lacks them".to_owned()), ..PrinterReply::default() }
            }
        };

        if let Some(id) = &reply.device_id {
            device.ieee1284 = LocalPrinterId::from_ieee1284(id, device.port.clone());
        }
        if !device.offers_ledm {
            continue;
        }

        device.answer = ledm::reading(reply.pages).await;
        device.problem = reply.error.map(|error| {
            format!(
                "The service quire-usb cannot read this printer's pages: {error}. If that lasts, switch the \
                 printer off and on."
            )
        });
    }
}

#[cfg(test)]
mod tests {
    use quire_proto::reading::Via;

    use super::*;

    const USAGE: &str = "<ProductUsageDyn><PrinterSubunit><TotalImpressions>3120</TotalImpressions>\
                         </PrinterSubunit></ProductUsageDyn>";

    fn device(port: &str, offers_ledm: bool) -> PortDevice {
        PortDevice { port: port.to_owned(), offers_ledm, ..PortDevice::default() }
    }

    #[tokio::test]
    async fn usb_service_reply_gives_each_printer_its_id_meter_or_problem() {
        let json = serde_json::json!([
            {"port": "usb:1-3", "error": "interface is busy"},
            {"port": "usb:1-2", "pages": {"/DevMgmt/ProductUsageDyn.xml": USAGE}},
            {"port": "usb:1-1", "device_id": "MFG:Xerox;MDL:B210;SN:5120448871;"},
        ]);
        let mut devices = [device("usb:1-1", false), device("usb:1-2", true), device("usb:1-3", true)];

        apply(serde_json::from_value(json).unwrap(), &mut devices).await;

        let [with_id, with_pages, busy] = devices;
        assert_eq!((with_id.ieee1284.serial.as_deref(), with_id.problem), (Some("5120448871"), None));
        let answer = with_pages.answer.unwrap();
        assert_eq!((answer.counters.total, answer.via), (Some(3120), vec![Via::Http, Via::Usb]));
        assert!(busy.answer.is_none() && busy.problem.unwrap().contains("interface is busy"));
    }

    #[tokio::test]
    async fn missing_usb_service_is_a_problem_only_of_printers_with_pages() {
        let folder = tempfile::tempdir().unwrap();
        let mut devices = [device("usb:1-1", false), device("usb:1-2", true)];

        read_all(&folder.path().join("no.sock"), &mut devices).await;

        let [classic, with_pages] = devices;
        assert_eq!(classic.problem, None);
        assert!(with_pages.problem.unwrap().contains("quire-usb.socket"));
    }

    #[test]
    fn usb_service_asks_only_printers_that_have_more_than_the_kernel_shows() {
        let ieee1284 = LocalPrinterId::from_ieee1284("MDL:B210;", String::new());
        let with_id = PortDevice { ieee1284, ..device("usb:1-1", false) };
        let of_vendor = PortDevice { is_vendor_class: true, ..device("usb:1-1", false) };

        assert_eq!(name_to_ask(&device("usb:1-1", false)), Some("1-1"));
        assert_eq!([name_to_ask(&with_id), name_to_ask(&of_vendor)], [None, None]);
        assert_eq!(name_to_ask(&PortDevice { offers_ledm: true, ..with_id }), Some("1-1"));
    }
}
