//! The requests of one visit to a device: which ports, page parsers, page readers and IPP paths are tried, and
//! in which order.
//!
//! A [`WebVisit`] keeps each result as it arrives, so that a visit that runs out of time still has the identity.
//! Once the essentials are known, the remaining sources are asked only for a missing split into mono and colour.
//! It skips the sources that the [`WebMemory`] knows to be empty, and adds to that memory.

use std::net::IpAddr;
use std::sync::Arc;

use quire_proto::reading::{Reading, Via};

use super::ews::{self, EwsPage, EwsPageSpec, EwsParser, PARSERS, ReadingBuilder};
use super::http::{HttpSession, WebError, is_busy};
use super::memory::{WebMemory, WebSource};
use super::merge::{fill_from, fill_split, has_gaps, lacks_essentials, lacks_split, merge};
use super::request_log::{RequestCounts, RequestLog};
use super::{SplitSearch, WebFindings, WebReadOptions, ipp, open_session, record_findings};
use crate::script::page_readers::{self, PageReaderMiss};
use crate::script::{Profile, marks};

/// Size limit of a page that is parsed here. Captured pages have up to 21,000 bytes, and a parser's work
/// grows with the size.
pub(super) const MAX_PAGE_BYTES: usize = 256 * 1024;

/// RFC 8010 section 3: the port of IPP.
const IPP_PORT: u16 = 631;
/// Many devices serve ipps on this port, some of them only here.
const HTTPS_PORT: u16 = 443;
/// The paths at which printers serve IPP, most common first.
const IPP_PATHS: [&str; 4] = ["/ipp/print", "/ipp/printer", "/ipp", "/"];

/// What a source is asked for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    Essentials,
    Split,
}

/// The families of pages that one pass over a port tries.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// All that the vendor may have.
    All,
    /// HP's own. They come first if the vendor is unknown, because most printers are HP's.
    Hp,
    NotHp,
}

impl Pass {
    /// Whether the pass tries a family, by the first maker that the family names.
    fn includes(self, maker: Option<&str>) -> bool {
        let is_hp = maker.is_some_and(|maker| maker.eq_ignore_ascii_case("hp"));
        self == Pass::All || is_hp == (self == Pass::Hp)
    }
}

/// The pages of one family that a port has served.
#[derive(Default)]
struct FetchedPages {
    pages: Vec<EwsPage>,
    /// The paths that were requested for them, and those at which the server failed.
    paths: Vec<&'static str>,
    /// The device has answered every request for the family.
    is_whole: bool,
}

/// One visit to one device.
pub(super) struct WebVisit<'a> {
    ip: IpAddr,
    options: &'a WebReadOptions,
    log: &'a RequestLog,
    /// The memory of the options, with what this visit has added.
    memory: WebMemory,
    /// What SNMP gave.
    standard: Reading,
    /// What the pages gave.
    web: Reading,
    /// What IPP gave.
    attributes: Reading,
    /// What the sources gave that were asked only for the split.
    for_split: Vec<Reading>,
    has_sought_split: bool,
    /// The page readers that gave data.
    readers: Vec<Arc<Profile>>,
    findings: WebFindings,
    /// The port whose pages had data.
    page_port: Option<u16>,
    /// Ports that gave no HTTP response.
    silent_ports: Vec<u16>,
}

impl<'a> WebVisit<'a> {
    pub(super) fn new(
        standard: Reading,
        ip: IpAddr,
        options: &'a WebReadOptions,
        log: &'a RequestLog,
    ) -> WebVisit<'a> {
        WebVisit {
            ip,
            options,
            log,
            memory: WebMemory::clone(&options.memory),
            standard,
            web: Reading::default(),
            attributes: Reading::default(),
            for_split: Vec::new(),
            has_sought_split: false,
            readers: Vec::new(),
            findings: WebFindings::default(),
            page_port: None,
            silent_ports: Vec::new(),
        }
    }

    /// Returns the merged reading and the findings.
    pub(super) fn finish(self) -> (Reading, WebFindings) {
        let mut reading = self.merged();
        self.readers.iter().for_each(|reader| marks::add(&mut reading, reader));

        let mut findings = self.findings;
        findings.memory = Some(Arc::new(self.memory));

        findings.found =
            !self.web.via.is_empty() || !self.attributes.via.is_empty() || !self.for_split.is_empty();
        findings.has_no_data &= !findings.found && !findings.profile_failed;

        let search = if lacks_split(&reading) { SplitSearch::Absent } else { SplitSearch::Found };
        findings.split_search = self.has_sought_split.then_some(search);

        // A TLS problem needs no fix if what the visit was made for was read in another way.
        let is_lacking = if lacks_essentials(&self.standard) { lacks_essentials } else { has_gaps };
        if !is_lacking(&reading) {
            findings.tls_problem = None;
        }

        (reading, findings)
    }

    /// What the next source is asked for; `None` if there is no reason to ask one.
    fn next_need(&mut self) -> Option<Need> {
        let reading = self.merged();
        // IPP's sheets are the last resort, because a page may count impressions.
        let has_only_ipp_sheets = self.attributes.counters.unit.is_some()
            && self.standard.counters.total.or(self.web.counters.total).is_none();
        if lacks_essentials(&reading) || has_only_ipp_sheets {
            return Some(Need::Essentials);
        }

        let seeks_split = lacks_split(&reading) && !self.options.skips_split;
        self.has_sought_split |= seeks_split;
        seeks_split.then_some(Need::Split)
    }

    fn merged(&self) -> Reading {
        let mut web = self.web.clone();
        // A page often shows only who built the device; IPP names the brand on its front.
        if self.attributes.facts.vendor.is_some() {
            web.facts.vendor = None;
        }

        let mut merged = merge(self.standard.clone(), web, self.attributes.clone());
        for reading in &self.for_split {
            fill_split(&mut merged, reading);
        }
        merged
    }

    /// The vendor whose pages are tried. One that only IPP names counts if pages are known for it.
    fn vendor(&self) -> Option<&str> {
        let has_pages = |vendor: &&str| {
            ews::parsers_for(vendor).next().is_some()
                || page_readers::in_force(self.options)
                    .iter()
                    .any(|reader| page_readers::is_for(reader, vendor))
        };

        let by_ipp = || self.attributes.facts.vendor.as_deref().filter(has_pages);
        self.standard.facts.vendor.as_deref().or_else(by_ipp).or(self.web.facts.vendor.as_deref())
    }

    /// Tries the ports in order, until the pages of one have data.
    pub(super) async fn read_pages(&mut self) {
        let Some(need) = self.next_need() else { return };

        let mut tried = false;
        let mut missed = false;
        for &port in &self.options.ports {
            let passes: &[Pass] =
                if self.vendor().is_some() { &[Pass::All] } else { &[Pass::Hp, Pass::NotHp] };
            for &pass in passes {
                tried |= self.run_parsers(port, pass, need, &mut missed).await;
                tried |= self.run_page_readers(port, pass, &mut missed).await;
            }
            // A refused login is refused on every port.
            if self.page_port.is_some() || self.findings.login_refused {
                break;
            }
        }

        self.findings.has_no_data = tried && !missed;
        self.findings.has_missed |= missed;
    }

    /// Reads the first family whose pages have data. Returns false if there is no family to try. `missed` is set if
    /// the device may have pages that it did not serve now.
    async fn run_parsers(&mut self, port: u16, pass: Pass, need: Need, missed: &mut bool) -> bool {
        if self.page_port.is_some() || self.silent_ports.contains(&port) || self.findings.login_refused {
            return false;
        }

        let mut parsers: Vec<&'static EwsParser> = match self.vendor() {
            Some(brand) => ews::parsers_for(brand).collect(),
            None if self.options.try_all_families => PARSERS.to_vec(),
            None => Vec::new(),
        };
        parsers.retain(|parser| pass.includes(parser.brands.first().copied()));
        if parsers.is_empty() {
            return false;
        }

        let options = self.options.after(&self.findings);
        let Ok(mut session) = open_session(self.ip, &options, &options.ports, port) else { return true };
        session.limit_page(MAX_PAGE_BYTES);

        for parser in parsers {
            let fetched = self.fetch_pages(&mut session, port, parser, missed).await;
            record_findings(&session, &mut self.findings);
            let Ok(FetchedPages { pages, paths, is_whole }) = fetched else {
                if !session.has_answered() {
                    self.silent_ports.push(port);
                }
                break;
            };

            let reading = parse_pages(parser, pages).await;
            let has_data = ews::has_data(&reading);
            for source in paths.into_iter().map(WebSource::Page) {
                if has_data {
                    self.memory.record_useful(port, source);
                } else if is_whole {
                    self.memory.record_empty(port, source);
                }
            }

            if has_data {
                tracing::debug!(ip = %self.ip, port, family = parser.id, "read the device's pages");
                let via = if session.secure() { Via::Https } else { Via::Http };
                let reading = Reading { via: vec![via], ..reading };
                match need {
                    Need::Essentials => self.web = reading,
                    Need::Split => self.for_split.push(reading),
                }
                self.page_port = Some(port);
                break;
            }
        }

        true
    }

    /// Runs the vendor's page readers while the reading has gaps. Returns false if there is none to try.
    async fn run_page_readers(&mut self, port: u16, pass: Pass, missed: &mut bool) -> bool {
        let mut tried = false;
        for reader in page_readers::in_force(self.options) {
            if self.silent_ports.contains(&port) || self.findings.login_refused {
                break;
            }

            let applies = match self.vendor() {
                Some(vendor) => page_readers::is_for(&reader, vendor),
                None => self.options.try_all_families,
            };
            if !applies || !pass.includes(reader.pages.first().map(String::as_str)) {
                continue;
            }
            let Some(need) = self.next_need() else { break };

            tried = true;
            let source = source_of(&reader);
            if self.options.memory.skips(port, source) {
                continue;
            }

            let before = self.log.counts();
            let mut options = self.options.after(&self.findings);
            // The reader starts on this port. The others stay permitted, for redirects.
            options.ports.sort_by_key(|other| *other != port);
            match page_readers::read(&reader, self.ip, &options, &mut self.findings).await {
                Ok(reading) => {
                    match need {
                        Need::Essentials => fill_from(&mut self.web, &reading),
                        Need::Split => self.for_split.push(reading),
                    }
                    self.page_port = Some(port);
                    self.memory.record_useful(port, source);
                    self.readers.push(Arc::clone(&reader));
                }
                Err(PageReaderMiss::NoAnswer) => {
                    *missed = true;
                    break;
                }
                Err(PageReaderMiss::NoData) if self.findings.profile_failed => {}
                Err(PageReaderMiss::NoData) => self.record_empty(port, source, before),
            }
        }
        tried
    }

    /// Remembers that a source has no data, if the device has answered it since the log had the counts `before`.
    fn record_empty(&mut self, port: u16, source: WebSource, before: RequestCounts) {
        if self.log.has_answered_all_since(before) && !self.may_withhold_login() {
            self.memory.record_empty(port, source);
        }
    }

    /// A withheld login is sent as soon as the operator clears the pinned certificate, or mends the device's TLS.
    fn may_withhold_login(&self) -> bool {
        self.findings.login_withheld || self.options.login.is_some() && self.findings.tls_problem.is_some()
    }

    /// Fetches those pages of a family that exist. An error means that no other family needs to be tried on this port.
    /// `missed` is set if the device may have pages that it did not serve now.
    async fn fetch_pages(
        &mut self,
        session: &mut HttpSession,
        port: u16,
        parser: &EwsParser,
        missed: &mut bool,
    ) -> Result<FetchedPages, WebError> {
        let mut fetched = FetchedPages::default();
        let at_start = self.log.counts();
        // The position among its alternatives of the last page that was found.
        let mut found_at = 0;

        for (spec_index, spec) in parser.pages.iter().enumerate() {
            for (position, &path) in spec.paths.iter().enumerate() {
                let is_other_language = spec.follows_language && position != 0 && position != found_at;
                if is_other_language || self.options.memory.skips(port, WebSource::Page(path)) {
                    continue;
                }

                let before = self.log.counts();
                let page = get_page(session, spec, path).await;
                record_findings(session, &mut self.findings);
                match page {
                    Ok(text) => {
                        fetched.paths.push(path);
                        let path = path.split('?').next().unwrap_or(path).to_owned();
                        fetched.pages.push(EwsPage { spec_index, path, text });
                        found_at = position;
                        break;
                    }
                    Err(WebError::Status(status)) if is_busy(status) => *missed = true,
                    // The page may be back in the next read, if the family is the device's.
                    Err(WebError::Status(500..)) => fetched.paths.push(path),
                    // The page does not exist, or this session may not read it.
                    Err(
                        WebError::Status(_)
                        | WebError::WantsLogin
                        | WebError::OffDevice
                        | WebError::LimitExceeded,
                    ) => {
                        self.record_empty(port, WebSource::Page(path), before);
                    }
                    Err(WebError::NoAnswer | WebError::Garbled) if session.may_ignore_one_page() => {
                        *missed = true
                    }
                    Err(error) => {
                        *missed = true;
                        return if fetched.pages.is_empty() { Err(error) } else { Ok(fetched) };
                    }
                }
            }
        }

        fetched.is_whole = self.log.has_answered_all_since(at_start) && !self.may_withhold_login();
        Ok(fetched)
    }

    /// The ports to try for IPP: 631, the port of the pages, 443, and, with `try_all_families`, every web port.
    fn ipp_ports(&self) -> Vec<u16> {
        let web_ports = self.options.ports.iter().copied().filter(|_| self.options.try_all_families);
        let mut ports = Vec::new();
        for port in [IPP_PORT].into_iter().chain(self.page_port).chain([HTTPS_PORT]).chain(web_ports) {
            if !ports.contains(&port) && !self.silent_ports.contains(&port) {
                ports.push(port);
            }
        }
        ports
    }

    /// Requests the IPP attributes, if the reading has gaps.
    pub(super) async fn read_attributes(&mut self) {
        if !self.options.ipp {
            return;
        }
        let Some(need) = self.next_need() else { return };

        for port in self.ipp_ports() {
            if let Some(reading) = self.read_attributes_at(port).await {
                match need {
                    Need::Essentials => self.attributes = reading,
                    Need::Split => self.for_split.push(reading),
                }
                return;
            }
        }
    }

    async fn read_attributes_at(&mut self, port: u16) -> Option<Reading> {
        // Any other port may belong to a web server that is not the printer's. It gets no login and no POST to its
        // start page. Its certificate is not pinned, because that would withhold the login from pages without TLS.
        let is_printer_port = port == IPP_PORT || self.page_port == Some(port);
        let mut options = self.options.after(&self.findings);
        if !is_printer_port {
            options.login = None;
        }
        // The login may move to one of the web ports, for its TLS.
        let web_ports = options.ports.iter().copied().filter(|_| options.login.is_some());
        let ports: Vec<u16> = [port].into_iter().chain(web_ports).collect();
        let mut session = open_session(self.ip, &options, &ports, port).ok()?;

        for path in IPP_PATHS.into_iter().filter(|path| is_printer_port || *path != "/") {
            let source = WebSource::Ipp(path);
            if self.options.memory.skips(port, source) {
                continue;
            }

            let before = self.log.counts();
            let response = session.get_printer_attributes(path).await;
            if is_printer_port {
                record_findings(&session, &mut self.findings);
            }
            self.findings.tls_problem = self.findings.tls_problem.take().or_else(|| session.tls_problem());

            match response {
                Ok(bytes) => {
                    let scheme = if session.secure() { "ipps" } else { "ipp" };
                    if let Some(reading) = ipp::read(&bytes, &format!("{scheme}:{path}")) {
                        self.memory.record_useful(port, source);
                        return Some(reading);
                    }
                    self.record_empty(port, source, before);
                }
                Err(WebError::Status(_)) => self.record_empty(port, source, before),
                Err(WebError::NoAnswer | WebError::Garbled) if session.may_ignore_one_page() => {}
                Err(_) => break,
            }
        }

        None
    }
}

/// Runs a family's parser on a blocking thread, because a malicious page can keep it busy for seconds.
pub(crate) async fn parse_pages(parser: &'static EwsParser, pages: Vec<EwsPage>) -> Reading {
    let parsing = tokio::task::spawn_blocking(move || {
        let mut builder = ReadingBuilder::default();
        (parser.parse)(&pages, &mut builder);
        parser.finish(builder)
    });

    parsing.await.unwrap_or_else(|error| {
        tracing::error!(
            family = parser.id, %error,
            "the parser of a device's web pages crashed; their values are missing from the reading: please \
             report this bug"
        );
        Reading::default()
    })
}

fn source_of(reader: &Profile) -> WebSource {
    WebSource::Reader(reader.sha256.first_chunk().copied().unwrap_or_default())
}

async fn get_page(session: &mut HttpSession, spec: &EwsPageSpec, path: &str) -> Result<String, WebError> {
    for (name, value) in spec.cookies {
        session.set_cookie(name, value);
    }

    let cookies_before = session.cookies();
    let page = session.get(path, spec.referer).await?;
    if spec.retry_with_cookies && session.cookies() > cookies_before {
        return Ok(session.get(path, spec.referer).await?.text);
    }
    Ok(page.text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipp_is_tried_on_its_own_port_then_on_443() {
        let ports = |try_all_families, page_port, silent: &[u16]| {
            let options =
                WebReadOptions { ports: vec![80, 443], try_all_families, ..WebReadOptions::default() };
            let log = RequestLog::default();
            let mut visit = WebVisit::new(Reading::default(), [127, 0, 0, 1].into(), &options, &log);
            visit.page_port = page_port;
            visit.silent_ports = silent.to_vec();
            visit.ipp_ports()
        };

        assert_eq!(ports(false, None, &[]), [631, 443]);
        assert_eq!(ports(false, Some(80), &[]), [631, 80, 443]);
        assert_eq!(ports(true, None, &[]), [631, 443, 80]);
        assert_eq!(ports(true, None, &[443]), [631, 80]);
    }
}
