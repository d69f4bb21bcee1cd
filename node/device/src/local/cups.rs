//! CUPS queues of printers attached to this machine: CUPS-Get-Printers, then Get-Printer-Attributes for each.
//!
//! A queue gives its device URI, name, location and markers. Its make and model are those of a driver, and its state and
//! UUID are its own, so they are ignored. Queues of network printers are skipped, because those are found on the network.

use std::time::Duration;

use quire_proto::reading::{Reading, Via};
use reqwest::Client;
use reqwest::header::CONTENT_TYPE;

use super::ids;
use super::{LocalPrinter, LocalSources};
use crate::web::ipp;

/// Timeout for one request to CUPS, which runs on this machine.
const CUPS_TIMEOUT: Duration = Duration::from_secs(5);
/// Size limit of a response. One queue takes about 100 bytes.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// The queues whose printers are attached by USB or a parallel port.
pub(super) async fn queues(sources: &LocalSources) -> Vec<LocalPrinter> {
    let Some((client, base)) = client(sources) else { return Vec::new() };
    let Some(list_request) = ipp::queues_request() else { return Vec::new() };
    let Some(response) = post_ipp(&client, &format!("{base}/"), list_request).await else {
        return Vec::new();
    };

    let mut found = Vec::new();
    for (name, uri) in ipp::queues(&response) {
        let Some(id) = ids::from_device_uri(&uri) else { continue };
        let path = format!("/printers/{name}");
        let attributes = match ipp::attributes_request(&format!("ipp://localhost{path}")) {
            Some(request) => post_ipp(&client, &format!("{base}{path}"), request).await,
            None => None,
        };
        let queue = attributes.and_then(|bytes| ipp::read_queue(&bytes, &format!("cups:{name}")));
        found.push(LocalPrinter {
            key: format!("cups:{uri}"),
            reading: queue_reading(id.reading(), queue.unwrap_or_default()),
            ..LocalPrinter::default()
        });
    }
    found
}

/// Whether a queue's key names a USB printer. The kernel lists every attached USB printer, but some printers
/// on a parallel port never appear.
pub(super) fn is_usb_queue(key: &str) -> bool {
    ["cups:usb:", "cups:hp:/usb/"].iter().any(|start| key.starts_with(start))
}

/// Adds to the identity in the device URI what the queue knows of its printer.
fn queue_reading(mut reading: Reading, queue: Reading) -> Reading {
    let is_taken = |field: &str| matches!(field, "name" | "location") || field.starts_with("supplies.");
    reading.sources.extend(queue.sources.into_inner().into_iter().filter(|(field, _)| is_taken(field)));

    let facts = queue.facts.into_inner();
    reading.facts.name = facts.name;
    reading.facts.location = facts.location;
    reading.supplies = queue.supplies;
    reading.via = vec![Via::Ipp, Via::Usb];
    reading
}

/// An HTTP client for CUPS and its base URL. The socket is preferred to the port.
fn client(sources: &LocalSources) -> Option<(Client, String)> {
    let builder = Client::builder()
        .tls_certs_only([])
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .timeout(CUPS_TIMEOUT);

    if sources.cups.exists() {
        let client = quire_platform::ipc::connect(builder, &sources.cups).ok()?.build().ok()?;
        return Some((client, "http://localhost".to_owned()));
    }

    let port = sources.cups_port?;
    Some((builder.build().ok()?, format!("http://127.0.0.1:{port}")))
}

async fn post_ipp(client: &Client, url: &str, request: Vec<u8>) -> Option<Vec<u8>> {
    let sent = client.post(url).header(CONTENT_TYPE, "application/ipp").body(request).send().await;
    let mut response = sent.ok().filter(|response| response.status().is_success())?;

    let mut bytes = Vec::new();
    while let Some(chunk) = response.chunk().await.ok()? {
        if bytes.len() + chunk.len() > MAX_RESPONSE_BYTES {
            return None;
        }
        bytes.extend_from_slice(&chunk);
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use quire_proto::reading::{Condition, Status};

    use super::*;

    #[test]
    fn cups_queue_gives_its_name_but_not_its_state_or_uuid() {
        let mut queue = Reading { status: Some(Status::Stopped), ..Reading::default() };
        queue.conditions.push(Condition::Offline);
        queue.facts.name = Some("front".to_owned());
        queue.facts.uuid = Some("0b7e2c1a-5d3f-3e6a-7c1b-9a4f2e6d8c01".to_owned());
        for field in ["name", "status", "conditions"] {
            queue.sources.insert(field.to_owned(), "cups:front".to_owned());
        }

        let reading = queue_reading(Reading::default(), queue);

        assert_eq!((reading.facts.name.as_deref(), reading.facts.uuid.as_deref()), (Some("front"), None));
        assert_eq!((reading.status, reading.conditions.len()), (None, 0));
        assert_eq!(Vec::from_iter(reading.sources.keys().map(String::as_str)), ["name"]);
    }
}
