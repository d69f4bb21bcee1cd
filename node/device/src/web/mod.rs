//! Reading of a device's web pages and IPP attributes over the network, to fill the gaps that SNMP leaves.
//!
//! The entry point is [`fill_gaps`], which sends requests only if a reading lacks something. It uses one
//! connection at a time, tries only the page families that the brand is known to have (or all, on request, if
//! the brand is unknown), and takes at most [`READ_TIMEOUT`].
//!
//! `http` is the confined client. `ews` and `ipp` parse responses, and `markup` limits HTML and XML parsing.
//! `merge` combines the readings. `pages` serves profile scripts, and `browser` renders pages that need
//! JavaScript.

pub mod browser;
pub(super) mod ews;
pub mod http;
pub(super) mod ipp;
pub(super) mod markup;
pub(super) mod merge;

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use quire_proto::reading::{Reading, Via};

use crate::has_gaps;
use crate::web::browser::{Browser, BrowserOutput};
use crate::web::http::{DeviceLogin, Fingerprint, HttpAccess, HttpResponse, HttpSession, WebError};
use ews::{EwsPage, EwsPageSpec, EwsParser, PARSERS, ReadingBuilder};

mod pages;

pub use pages::DevicePages;
pub use pages::PageRenderError;

/// Time limit for the pages and IPP requests of one device together.
pub const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Size limit of a page that is parsed here. Captured pages have up to 21,000 bytes, and a parser's work
/// grows with the size.
const MAX_PAGE_BYTES: usize = 256 * 1024;

/// RFC 9110 section 15.6.4: the server is overloaded, for a while.
const SERVICE_UNAVAILABLE: u16 = 503;

/// RFC 8010 section 3: the port of IPP.
const IPP_PORT: u16 = 631;
/// Where printers have it, most common first.
const IPP_PATHS: [&str; 4] = ["/ipp/print", "/ipp/printer", "/ipp", "/"];

/// How a device's pages and IPP may be queried.
#[derive(Clone, Debug, Default)]
pub struct WebReadOptions {
    /// Ports of its web server, in order; none asks for no pages.
    pub ports: Vec<u16>,
    /// Whether IPP is asked.
    pub ipp: bool,
    /// Try every family where no brand is known.
    pub try_all_families: bool,
    /// The login that is configured for it.
    pub login: Option<Arc<DeviceLogin>>,
    /// The certificate that it had before: its login goes to the owner of that one alone.
    pub pin: Option<Fingerprint>,
    /// What shows pages that need JavaScript to scripts.
    pub browser: Option<Browser>,
    /// Renders those pages if this machine cannot.
    pub remote_renderer: Option<Arc<dyn RemoteRenderer>>,
}

/// Another node with a browser. It opens its own session with the device, under the same settings.
pub trait RemoteRenderer: fmt::Debug + Send + Sync {
    /// Renders the page at a path of the device, up to `most` bytes. Gives `None` if no other node renders
    /// pages at the moment.
    fn render(
        &self,
        ip: IpAddr,
        path: String,
        most: usize,
        pin: Option<Fingerprint>,
    ) -> BoxFuture<'static, Option<RemoteRenderOutcome>>;
}

/// The result of having another node render a page.
#[derive(Debug)]
pub struct RemoteRenderOutcome {
    /// The page, or why there is none.
    pub page: Result<(HttpResponse, BrowserOutput), PageRenderError>,
    /// What that node's session learnt.
    pub findings: WebFindings,
}

/// What the requests revealed about the device's web server, apart from the reading.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WebFindings {
    /// The first certificate that the device showed beside the pinned one.
    pub fingerprint: Option<Fingerprint>,
    /// The login was refused: it must not be offered again.
    pub login_refused: bool,
    /// The login was wanted without the device's certificate, and not offered.
    pub login_withheld: bool,
    /// Pages or attributes were found.
    pub found: bool,
    /// Every port answered for every page, and no page had data, so an early retry is useless. False if a
    /// session failed.
    pub has_no_data: bool,
}

impl WebFindings {
    /// Takes in what another visit to the same device learnt.
    pub fn add(&mut self, other: &WebFindings) {
        self.fingerprint = self.fingerprint.or(other.fingerprint);
        self.login_refused |= other.login_refused;
        self.login_withheld |= other.login_withheld;
        self.found |= other.found;
    }
}

/// `standard`, completed from web pages and IPP if it lacks something.
pub async fn fill_gaps(standard: Reading, ip: IpAddr, asking: &WebReadOptions) -> (Reading, WebFindings) {
    let mut learnt = WebFindings::default();
    if !has_gaps(&standard) {
        return (standard, learnt);
    }
    let mut web = Reading::default();
    let mut attributes = Reading::default();
    let asked = tokio::time::timeout(READ_TIMEOUT, async {
        let mut port = None;
        if let Some((reading, on)) = read_pages(&standard, ip, asking, &mut learnt).await {
            (web, port) = (reading, Some(on));
        }
        if asking.ipp && has_gaps(&merge::merge(standard.clone(), web.clone(), Reading::default())) {
            attributes = read_attributes(ip, asking, port, &mut learnt).await.unwrap_or_default();
        }
    });
    if asked.await.is_err() {
        tracing::debug!(%ip, "pages took longer than they may");
    }
    learnt.found = !web.via.is_empty() || !attributes.via.is_empty();
    learnt.has_no_data &= !learnt.found;
    (merge::merge(standard, web, attributes), learnt)
}

fn open_session(
    ip: IpAddr,
    asking: &WebReadOptions,
    ports: &[u16],
    port: u16,
) -> Result<HttpSession, WebError> {
    let access = HttpAccess { ip, ports: ports.to_vec(), login: asking.login.clone(), pin: asking.pin };
    HttpSession::new(access, port)
}

fn record_findings(visit: &HttpSession, learnt: &mut WebFindings) {
    learnt.fingerprint = learnt.fingerprint.or(visit.fingerprint());
    learnt.login_refused |= visit.login_refused();
    learnt.login_withheld |= visit.login_withheld();
}

/// The first family whose pages say anything, and the port where they are.
async fn read_pages(
    standard: &Reading,
    ip: IpAddr,
    asking: &WebReadOptions,
    learnt: &mut WebFindings,
) -> Option<(Reading, u16)> {
    let readers: Vec<&'static EwsParser> = match &standard.facts.vendor {
        Some(brand) => ews::parsers_for(brand).collect(),
        None if asking.try_all_families => PARSERS.to_vec(),
        None => Vec::new(),
    };
    if readers.is_empty() {
        return None;
    }
    let mut failed = false;
    for port in &asking.ports {
        let Ok(mut visit) = open_session(ip, asking, &asking.ports, *port) else { continue };
        visit.limit_page(MAX_PAGE_BYTES);
        for reader in readers.iter().copied() {
            let sheets = fetch(&mut visit, reader, &mut failed).await;
            record_findings(&visit, learnt);
            let Ok(sheets) = sheets else { break };
            let reading = parse_pages(reader, sheets).await;
            if has_data(&reading) {
                tracing::debug!(%ip, port, family = reader.id, "read the device's pages");
                let via = if visit.secure() { Via::Https } else { Via::Http };
                return Some((Reading { via: vec![via], ..reading }, *port));
            }
        }
        // A refused login is refused on every port.
        if learnt.login_refused {
            break;
        }
    }
    learnt.has_no_data = !failed;
    None
}

/// Runs a family's parser on a blocking thread, because a malicious page can keep it busy for seconds.
async fn parse_pages(reader: &'static EwsParser, sheets: Vec<EwsPage>) -> Reading {
    let reading = tokio::task::spawn_blocking(move || {
        let mut draft = ReadingBuilder::default();
        (reader.parse)(&sheets, &mut draft);
        draft.reading
    });
    reading.await.unwrap_or_else(|error| {
        tracing::error!(family = reader.id, %error, "a reader of pages broke off");
        Reading::default()
    })
}

fn has_data(reading: &Reading) -> bool {
    let facts = &reading.facts;
    let named = facts.model.is_some() || facts.serial.is_some();
    named || !reading.counters.is_empty() || !reading.supplies.is_empty()
}

/// The pages of a family that are there. An error says that no other family needs to be tried here. `failed` becomes
/// true where the device may have pages that it did not show now.
async fn fetch(
    visit: &mut HttpSession,
    reader: &EwsParser,
    failed: &mut bool,
) -> Result<Vec<EwsPage>, WebError> {
    let mut sheets = Vec::new();
    for (n, ask) in reader.pages.iter().enumerate() {
        for path in ask.paths {
            match get(visit, ask, path).await {
                Ok(text) => {
                    sheets.push(EwsPage {
                        spec_index: n,
                        path: path.split('?').next().unwrap_or(path).to_owned(),
                        text,
                    });
                    break;
                }
                Err(WebError::Status(SERVICE_UNAVAILABLE)) => *failed = true,
                Err(
                    WebError::Status(_)
                    | WebError::WantsLogin
                    | WebError::OffDevice
                    | WebError::LimitExceeded,
                ) => {
                    // Not there, or not for us.
                }
                Err(error) => {
                    *failed = true;
                    // What came is good; the rest is for the next read.
                    return if sheets.is_empty() { Err(error) } else { Ok(sheets) };
                }
            }
        }
    }
    Ok(sheets)
}

async fn get(visit: &mut HttpSession, ask: &EwsPageSpec, path: &str) -> Result<String, WebError> {
    for (name, value) in ask.cookies {
        visit.set_cookie(name, value);
    }
    let before = visit.cookies();
    let page = visit.get(path, ask.referer).await?;
    if ask.retry_with_cookies && visit.cookies() > before {
        return Ok(visit.get(path, ask.referer).await?.text);
    }
    Ok(page.text)
}

/// IPP on its own port, else on the port of the pages: some devices have it there.
async fn read_attributes(
    ip: IpAddr,
    asking: &WebReadOptions,
    web: Option<u16>,
    learnt: &mut WebFindings,
) -> Option<Reading> {
    for port in [Some(IPP_PORT), web].into_iter().flatten() {
        let Ok(mut visit) = open_session(ip, asking, &[port], port) else { continue };
        for path in IPP_PATHS {
            let answer = visit.get_printer_attributes(path).await;
            record_findings(&visit, learnt);
            match answer {
                Ok(bytes) => {
                    let scheme = if visit.secure() { "ipps" } else { "ipp" };
                    if let Some(reading) = ipp::read(&bytes, &format!("{scheme}:{path}")) {
                        return Some(reading);
                    }
                }
                Err(WebError::Status(_)) => {}
                Err(_) => break,
            }
        }
    }
    None
}

#[cfg(test)]
mod tests;
