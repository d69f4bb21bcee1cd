//! The requests of one visit to a device: which ports, page parsers, page readers and IPP paths are tried, and
//! in which order.
//!
//! A [`WebVisit`] keeps each result as it arrives, so that a visit that runs out of time still has the identity.

use std::net::IpAddr;

use quire_proto::reading::{Reading, Via};

use super::ews::{self, EwsPage, EwsPageSpec, EwsParser, PARSERS, ReadingBuilder};
use super::http::{HttpSession, WebError};
use super::merge::{fill_from, has_gaps, merge};
use super::{WebFindings, WebReadOptions, ipp, open_session, record_findings};
use crate::script::page_readers::{self, PageReaderMiss};

/// Size limit of a page that is parsed here. Captured pages have up to 21,000 bytes, and a parser's work
/// grows with the size.
pub(super) const MAX_PAGE_BYTES: usize = 256 * 1024;

/// RFC 9110 section 15.6.4: the server is overloaded, for a while.
const SERVICE_UNAVAILABLE: u16 = 503;

/// RFC 8010 section 3: the port of IPP.
const IPP_PORT: u16 = 631;
/// Where many devices serve ipps, some of them only there.
const HTTPS_PORT: u16 = 443;
/// Where printers have it, most common first.
const IPP_PATHS: [&str; 4] = ["/ipp/print", "/ipp/printer", "/ipp", "/"];

/// One visit to one device.
pub(super) struct WebVisit<'a> {
    ip: IpAddr,
    asking: &'a WebReadOptions,
    standard: Reading,
    web: Reading,
    attributes: Reading,
    learnt: WebFindings,
    /// The port whose pages had data.
    page_port: Option<u16>,
    /// Ports that gave no HTTP response.
    silent_ports: Vec<u16>,
}

impl<'a> WebVisit<'a> {
    pub(super) fn new(standard: Reading, ip: IpAddr, asking: &'a WebReadOptions) -> WebVisit<'a> {
        WebVisit {
            ip,
            asking,
            standard,
            web: Reading::default(),
            attributes: Reading::default(),
            learnt: WebFindings::default(),
            page_port: None,
            silent_ports: Vec::new(),
        }
    }

    /// The merged reading, and what was learnt.
    pub(super) fn finish(self) -> (Reading, WebFindings) {
        let reading = self.merged();
        let mut learnt = self.learnt;
        learnt.found = !self.web.via.is_empty() || !self.attributes.via.is_empty();
        learnt.has_no_data &= !learnt.found && !learnt.profile_failed;
        // Nothing has to be changed at a device that gave everything in another way.
        learnt.tls_problem = learnt.tls_problem.filter(|_| has_gaps(&reading));
        (reading, learnt)
    }

    fn merged(&self) -> Reading {
        let mut web = self.web.clone();
        // A page often shows only who built the device; IPP names the brand on its front.
        if self.attributes.facts.vendor.is_some() {
            web.facts.vendor = None;
        }
        merge(self.standard.clone(), web, self.attributes.clone())
    }

    /// The vendor whose pages are tried. One that only IPP names counts if pages are known for it.
    fn vendor(&self) -> Option<&str> {
        let has_pages = |vendor: &&str| {
            ews::parsers_for(vendor).next().is_some()
                || page_readers::in_force(self.asking)
                    .iter()
                    .any(|reader| page_readers::is_for(reader, vendor))
        };
        let by_ipp = || self.attributes.facts.vendor.as_deref().filter(has_pages);
        self.standard.facts.vendor.as_deref().or_else(by_ipp).or(self.web.facts.vendor.as_deref())
    }

    /// Tries the ports in order, until the pages of one have data.
    pub(super) async fn read_pages(&mut self) {
        if !has_gaps(&self.merged()) {
            return;
        }
        let (mut tried, mut failed) = (false, false);
        for &port in &self.asking.ports {
            tried |= self.run_parsers(port, &mut failed).await;
            tried |= self.run_page_readers(port, &mut failed).await;
            // A refused login is refused on every port.
            if self.page_port.is_some() || self.learnt.login_refused {
                break;
            }
        }
        self.learnt.has_no_data = tried && !failed;
        self.learnt.has_missed |= failed;
    }

    /// Reads the first family whose pages say anything. False if there is none to try.
    async fn run_parsers(&mut self, port: u16, failed: &mut bool) -> bool {
        let readers: Vec<&'static EwsParser> = match self.vendor() {
            Some(brand) => ews::parsers_for(brand).collect(),
            None if self.asking.try_all_families => PARSERS.to_vec(),
            None => Vec::new(),
        };
        if readers.is_empty() {
            return false;
        }
        let asking = self.asking.after(&self.learnt);
        let Ok(mut session) = open_session(self.ip, &asking, &asking.ports, port) else { return true };
        session.limit_page(MAX_PAGE_BYTES);
        for reader in readers {
            let sheets = fetch(&mut session, reader, failed).await;
            record_findings(&session, &mut self.learnt);
            let Ok(sheets) = sheets else {
                self.silent_ports.extend((!session.has_answered()).then_some(port));
                break;
            };
            let reading = parse_pages(reader, sheets).await;
            if ews::has_data(&reading) {
                tracing::debug!(ip = %self.ip, port, family = reader.id, "read the device's pages");
                let via = if session.secure() { Via::Https } else { Via::Http };
                (self.web, self.page_port) = (Reading { via: vec![via], ..reading }, Some(port));
                break;
            }
        }
        true
    }

    /// Runs the vendor's page readers while the reading has gaps. False if there is none to try.
    async fn run_page_readers(&mut self, port: u16, failed: &mut bool) -> bool {
        let mut tried = false;
        for reader in page_readers::in_force(self.asking) {
            if self.silent_ports.contains(&port) || self.learnt.login_refused || !has_gaps(&self.merged()) {
                break;
            }
            let all = self.asking.try_all_families;
            if !self.vendor().map_or(all, |vendor| page_readers::is_for(&reader, vendor)) {
                continue;
            }
            tried = true;
            let mut asking = self.asking.after(&self.learnt);
            // The other ports stay permitted, for redirects.
            asking.ports.sort_by_key(|other| *other != port);
            match page_readers::read(&reader, self.ip, &asking, &mut self.learnt).await {
                Ok(reading) => {
                    fill_from(&mut self.web, &reading);
                    self.page_port = Some(port);
                }
                Err(PageReaderMiss::NoAnswer) => {
                    *failed = true;
                    break;
                }
                Err(PageReaderMiss::NoData) => {}
            }
        }
        tried
    }

    /// The ports for IPP: its own, that of the pages, 443, and, for a device of any family, every web port.
    fn ipp_ports(&self) -> Vec<u16> {
        let named = self.asking.ports.iter().copied().filter(|_| self.asking.try_all_families);
        let mut ports = Vec::new();
        for port in [IPP_PORT].into_iter().chain(self.page_port).chain([HTTPS_PORT]).chain(named) {
            if !ports.contains(&port) && !self.silent_ports.contains(&port) {
                ports.push(port);
            }
        }
        ports
    }

    /// Asks by IPP, if the reading has gaps.
    pub(super) async fn read_attributes(&mut self) {
        if !self.asking.ipp || !has_gaps(&self.merged()) {
            return;
        }
        for port in self.ipp_ports() {
            if let Some(reading) = self.read_attributes_at(port).await {
                self.attributes = reading;
                return;
            }
        }
    }

    async fn read_attributes_at(&mut self, port: u16) -> Option<Reading> {
        // Any other port may belong to a web server that is no printer's. It gets no login and no POST to its
        // start page, and its certificate is not pinned: that would withhold the login from pages without TLS.
        let is_printers = port == IPP_PORT || self.page_port == Some(port);
        let mut asking = self.asking.after(&self.learnt);
        asking.login = asking.login.filter(|_| is_printers);
        let mut session = open_session(self.ip, &asking, &[port], port).ok()?;
        for path in IPP_PATHS.into_iter().filter(|path| is_printers || *path != "/") {
            let answer = session.get_printer_attributes(path).await;
            if is_printers {
                record_findings(&session, &mut self.learnt);
            }
            self.learnt.tls_problem = self.learnt.tls_problem.take().or_else(|| session.tls_problem());
            match answer {
                Ok(bytes) => {
                    let scheme = if session.secure() { "ipps" } else { "ipp" };
                    if let Some(reading) = ipp::read(&bytes, &format!("{scheme}:{path}")) {
                        return Some(reading);
                    }
                }
                Err(WebError::Status(_)) => {}
                Err(WebError::NoAnswer | WebError::Garbled) if session.may_ignore_one_page() => {}
                Err(_) => break,
            }
        }
        None
    }
}

/// Runs a family's parser on a blocking thread, because a malicious page can keep it busy for seconds.
async fn parse_pages(reader: &'static EwsParser, sheets: Vec<EwsPage>) -> Reading {
    let reading = tokio::task::spawn_blocking(move || {
        let mut draft = ReadingBuilder::default();
        (reader.parse)(&sheets, &mut draft);
        reader.finish(draft)
    });
    reading.await.unwrap_or_else(|error| {
        tracing::error!(family = reader.id, %error, "a reader of pages broke off");
        Reading::default()
    })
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
                Err(WebError::NoAnswer | WebError::Garbled) if visit.may_ignore_one_page() => *failed = true,
                Err(error) => {
                    *failed = true;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipp_is_tried_on_its_own_port_then_on_443() {
        let ports = |try_all_families, page_port, silent: &[u16]| {
            let asking =
                WebReadOptions { ports: vec![80, 443], try_all_families, ..WebReadOptions::default() };
            let mut visit = WebVisit::new(Reading::default(), [127, 0, 0, 1].into(), &asking);
            (visit.page_port, visit.silent_ports) = (page_port, silent.to_vec());
            visit.ipp_ports()
        };
        assert_eq!(ports(false, None, &[]), [631, 443]);
        assert_eq!(ports(false, Some(80), &[]), [631, 80, 443]);
        assert_eq!(ports(true, None, &[]), [631, 443, 80]);
        assert_eq!(ports(true, None, &[443]), [631, 80]);
    }
}
