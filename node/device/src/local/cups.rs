//! CUPS queues of printers attached to this machine: CUPS-Get-Printers, then Get-Printer-Attributes for each.
//!
//! A queue knows its device URI, state and markers. Its make and model are those of a driver, and are
//! ignored. Queues of network printers are skipped, because those printers are found on the network.

use std::time::Duration;

use quire_proto::reading::{Reading, Via};
use reqwest::Client;
use reqwest::header::CONTENT_TYPE;

use super::ids;
use super::{LocalPrinter, LocalSources};
use crate::web::ipp;

/// How long CUPS may take for one answer; it is on this machine.
const CUPS_TIMEOUT: Duration = Duration::from_secs(5);
/// Size limit of a response. One queue takes about 100 bytes.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// The queues of printers on this machine's cables.
pub(super) async fn queues(places: &LocalSources) -> Vec<LocalPrinter> {
    let Some((client, base)) = client(places) else { return Vec::new() };
    let Some(list) = ipp::queues_request() else { return Vec::new() };
    let Some(answer) = post_ipp(&client, &format!("{base}/"), list).await else { return Vec::new() };
    let mut found = Vec::new();
    for (name, uri) in ipp::queues(&answer) {
        let Some(id) = ids::from_device_uri(&uri) else { continue };
        let path = format!("/printers/{name}");
        let told = match ipp::attributes_request(&format!("ipp://localhost{path}")) {
            Some(question) => post_ipp(&client, &format!("{base}{path}"), question).await,
            None => None,
        };
        let queue = told.and_then(|bytes| ipp::read_queue(&bytes, &format!("cups:{name}")));
        found.push(LocalPrinter {
            key: format!("cups:{uri}"),
            reading: queue_reading(id.reading(), queue.unwrap_or_default()),
        });
    }
    found
}

/// Whether a queue's key names a USB printer. The kernel lists every attached USB printer, but some printers
/// on a parallel port never appear.
pub(super) fn is_usb_queue(key: &str) -> bool {
    ["cups:usb:", "cups:hp:/usb/"].iter().any(|start| key.starts_with(start))
}

/// Takes the identity from the device URI, and the rest from the queue.
fn queue_reading(mut cable: Reading, mut queue: Reading) -> Reading {
    queue.facts.vendor = None;
    queue.facts.model = None;
    queue.facts.serial = None;
    queue.sources.retain(|field, _| !matches!(field.as_str(), "vendor" | "model" | "serial"));
    queue.sources.append(&mut cable.sources);
    let facts = &mut queue.facts;
    let cable = cable.facts.into_inner();
    (facts.vendor, facts.model, facts.serial) = (cable.vendor, cable.model, cable.serial);
    queue.via = vec![Via::Ipp, Via::Usb];
    queue
}

fn client(places: &LocalSources) -> Option<(Client, String)> {
    let builder = Client::builder()
        .tls_certs_only([])
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .timeout(CUPS_TIMEOUT);
    if places.cups.exists() {
        return Some((
            quire_platform::ipc::connect(builder, &places.cups).ok()?.build().ok()?,
            "http://localhost".to_owned(),
        ));
    }
    let port = places.cups_port?;
    Some((builder.build().ok()?, format!("http://127.0.0.1:{port}")))
}

async fn post_ipp(client: &Client, url: &str, question: Vec<u8>) -> Option<Vec<u8>> {
    let sent = client.post(url).header(CONTENT_TYPE, "application/ipp").body(question).send().await;
    let mut answer = sent.ok().filter(|answer| answer.status().is_success())?;
    let mut bytes = Vec::new();
    while let Some(chunk) = answer.chunk().await.ok()? {
        if bytes.len() + chunk.len() > MAX_RESPONSE_BYTES {
            return None;
        }
        bytes.extend_from_slice(&chunk);
    }
    Some(bytes)
}
