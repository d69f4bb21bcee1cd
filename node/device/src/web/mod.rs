//! Reads a device's own pages and its IPP attributes over the wire, through the confined client.
//!
//! The door: [`complete`], which asks only for what a reading lacks. One connection at a time, families that the
//! brand is known to have only, [`BUDGET`] for the whole of it.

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

use crate::lacks;
use crate::web::browser::{Browser, Shown};
use crate::web::http::{Access, Fetched, Fingerprint, Login, Visit, WebError};
use ews::{Ask, Draft, READERS, Reader, Sheet};

mod pages;

pub use pages::Pages;
pub use pages::RenderMiss;

/// How long pages and IPP of one device may take together.
pub const BUDGET: Duration = Duration::from_secs(30);

/// The most octets of a page that is read here: captured ones have up to 21,000, and a reader's work grows with them.
const PAGE: usize = 256 * 1024;

/// RFC 9110 section 15.6.4: the server is overloaded, for a while.
const BUSY: u16 = 503;

/// RFC 8010 section 3: the port of IPP.
const IPP: u16 = 631;
/// Where printers have it, most common first.
const IPP_PATHS: [&str; 4] = ["/ipp/print", "/ipp/printer", "/ipp", "/"];

/// How a device may be asked.
#[derive(Clone, Debug, Default)]
pub struct Asking {
    /// Ports of its web server, in order; none asks for no pages.
    pub ports: Vec<u16>,
    /// Whether IPP is asked.
    pub ipp: bool,
    /// Try every family where no brand is known.
    pub unknown: bool,
    /// The login that is configured for it.
    pub login: Option<Arc<Login>>,
    /// The certificate that it had before: its login goes to the owner of that one alone.
    pub pin: Option<Fingerprint>,
    /// What shows pages that need JavaScript to scripts.
    pub browser: Option<Browser>,
    /// Who shows them where this machine cannot.
    pub elsewhere: Option<Arc<dyn Elsewhere>>,
}

/// Another machine with a browser. It makes its own visit to the device, under the same settings.
pub trait Elsewhere: fmt::Debug + Send + Sync {
    /// The page at a path of the device, at most `most` octets of it; `None` where nobody else shows pages now.
    fn show(
        &self,
        ip: IpAddr,
        path: String,
        most: usize,
        pin: Option<Fingerprint>,
    ) -> BoxFuture<'static, Option<Handed>>;
}

/// What came of a page that was handed over.
#[derive(Debug)]
pub struct Handed {
    /// The page, or why there is none.
    pub page: Result<(Fetched, Shown), RenderMiss>,
    /// What the visit taught.
    pub learnt: Learnt,
}

/// What asking taught beside the reading.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Learnt {
    /// The first certificate that the device showed beside the pinned one.
    pub fingerprint: Option<Fingerprint>,
    /// The login was refused: it must not be offered again.
    pub login_refused: bool,
    /// The login was wanted without the device's certificate, and not offered.
    pub login_withheld: bool,
    /// Pages or attributes were found.
    pub found: bool,
    /// Each port answered for all pages, and none said anything: it will not say more soon. Where a visit failed, it may.
    pub mute: bool,
}

impl Learnt {
    /// Takes in what another visit to the same device learnt.
    pub fn add(&mut self, other: &Learnt) {
        self.fingerprint = self.fingerprint.or(other.fingerprint);
        self.login_refused |= other.login_refused;
        self.login_withheld |= other.login_withheld;
        self.found |= other.found;
    }
}

/// `standard` with what pages and IPP add, where it lacks something.
pub async fn complete(standard: Reading, ip: IpAddr, asking: &Asking) -> (Reading, Learnt) {
    let mut learnt = Learnt::default();
    if !lacks(&standard) {
        return (standard, learnt);
    }
    let mut web = Reading::default();
    let mut attributes = Reading::default();
    let asked = tokio::time::timeout(BUDGET, async {
        let mut port = None;
        if let Some((reading, on)) = read_pages(&standard, ip, asking, &mut learnt).await {
            (web, port) = (reading, Some(on));
        }
        if asking.ipp && lacks(&merge::merge(standard.clone(), web.clone(), Reading::default())) {
            attributes = read_attributes(ip, asking, port, &mut learnt).await.unwrap_or_default();
        }
    });
    if asked.await.is_err() {
        tracing::debug!(%ip, "pages took longer than they may");
    }
    learnt.found = !web.via.is_empty() || !attributes.via.is_empty();
    learnt.mute &= !learnt.found;
    (merge::merge(standard, web, attributes), learnt)
}

fn visit(ip: IpAddr, asking: &Asking, ports: &[u16], port: u16) -> Result<Visit, WebError> {
    let access = Access { ip, ports: ports.to_vec(), login: asking.login.clone(), pin: asking.pin };
    Visit::new(access, port)
}

fn note(visit: &Visit, learnt: &mut Learnt) {
    learnt.fingerprint = learnt.fingerprint.or(visit.fingerprint());
    learnt.login_refused |= visit.login_refused();
    learnt.login_withheld |= visit.login_withheld();
}

/// The first family whose pages say anything, and the port where they are.
async fn read_pages(
    standard: &Reading,
    ip: IpAddr,
    asking: &Asking,
    learnt: &mut Learnt,
) -> Option<(Reading, u16)> {
    let readers: Vec<&'static Reader> = match &standard.facts.vendor {
        Some(brand) => ews::readers_of(brand).collect(),
        None if asking.unknown => READERS.to_vec(),
        None => Vec::new(),
    };
    if readers.is_empty() {
        return None;
    }
    let mut failed = false;
    for port in &asking.ports {
        let Ok(mut visit) = visit(ip, asking, &asking.ports, *port) else { continue };
        visit.limit_page(PAGE);
        for reader in readers.iter().copied() {
            let sheets = fetch(&mut visit, reader, &mut failed).await;
            note(&visit, learnt);
            let Ok(sheets) = sheets else { break };
            let reading = read(reader, sheets).await;
            if says_something(&reading) {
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
    learnt.mute = !failed;
    None
}

/// What a family makes of its pages, on a thread that may block: a page made for it keeps a reader busy for seconds.
async fn read(reader: &'static Reader, sheets: Vec<Sheet>) -> Reading {
    let reading = tokio::task::spawn_blocking(move || {
        let mut draft = Draft::default();
        (reader.read)(&sheets, &mut draft);
        draft.reading
    });
    reading.await.unwrap_or_else(|error| {
        tracing::error!(family = reader.id, %error, "a reader of pages broke off");
        Reading::default()
    })
}

fn says_something(reading: &Reading) -> bool {
    let facts = &reading.facts;
    let named = facts.model.is_some() || facts.serial.is_some();
    named || !reading.counters.is_empty() || !reading.supplies.is_empty()
}

/// The pages of a family that are there. An error says that no other family needs to be tried here. `failed` becomes
/// true where the device may have pages that it did not show now.
async fn fetch(visit: &mut Visit, reader: &Reader, failed: &mut bool) -> Result<Vec<Sheet>, WebError> {
    let mut sheets = Vec::new();
    for (n, ask) in reader.asks.iter().enumerate() {
        for path in ask.paths {
            match get(visit, ask, path).await {
                Ok(text) => {
                    sheets.push(Sheet {
                        ask: n,
                        path: path.split('?').next().unwrap_or(path).to_owned(),
                        text,
                    });
                    break;
                }
                Err(WebError::Status(BUSY)) => *failed = true,
                Err(WebError::Status(_) | WebError::WantsLogin | WebError::Elsewhere | WebError::TooMuch) => {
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

async fn get(visit: &mut Visit, ask: &Ask, path: &str) -> Result<String, WebError> {
    for (name, value) in ask.cookies {
        visit.set_cookie(name, value);
    }
    let before = visit.cookies();
    let page = visit.get(path, ask.referer).await?;
    if ask.again && visit.cookies() > before {
        return Ok(visit.get(path, ask.referer).await?.text);
    }
    Ok(page.text)
}

/// IPP on its own port, else on the port of the pages: some devices have it there.
async fn read_attributes(
    ip: IpAddr,
    asking: &Asking,
    web: Option<u16>,
    learnt: &mut Learnt,
) -> Option<Reading> {
    for port in [Some(IPP), web].into_iter().flatten() {
        let Ok(mut visit) = visit(ip, asking, &[port], port) else { continue };
        for path in IPP_PATHS {
            let answer = visit.get_printer_attributes(path).await;
            note(&visit, learnt);
            match answer {
                Ok(octets) => {
                    let scheme = if visit.secure() { "ipps" } else { "ipp" };
                    if let Some(reading) = ipp::read(&octets, &format!("{scheme}:{path}")) {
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
