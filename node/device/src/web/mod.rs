//! Reading of a device's web pages and IPP attributes over the network, to fill the gaps that SNMP leaves.
//!
//! The entry points are [`fill_gaps`], which sends requests only if a reading lacks something, and
//! [`read_without_snmp`]. Both use one connection at a time, try only the page families that the brand is known
//! to have (or all, on request, if the brand is unknown), and take at most [`READ_TIMEOUT`] for one attempt,
//! apart from the time that dropped requests cost.
//!
//! `visit` chooses the requests, and `http` is the client, which can reach only the one device. `ews` and `ipp` parse
//! responses, and `markup` limits HTML and XML parsing. New families of pages are profiles (`script::page_readers`).
//! `merge` combines the readings. `pages` serves profile scripts, and `browser` renders pages that need
//! JavaScript. `request_log` decides whether a read with unanswered requests is repeated or incomplete. `memory`
//! shortens the later reads of a device.

pub mod browser;
pub mod connections;
pub(super) mod ews;
pub mod http;
pub(super) mod ipp;
pub(super) mod markup;
pub(super) mod merge;
pub(super) mod request_log;

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use quire_proto::reading::Reading;

use crate::mib::color_split;
use crate::script::{ProfileRegistry, page_readers};
use crate::web::browser::{Browser, BrowserOutput};
use crate::web::http::{DeviceLogin, Fingerprint, HttpAccess, HttpResponse, HttpSession, WebError};
use crate::{has_gaps, identity_only};
use request_log::AttemptVerdict;
use visit::WebVisit;

mod login_gate;
mod memory;
mod pages;
mod redact;
mod trace;
mod visit;

pub use login_gate::{ListApproval, LoginGate};
pub use memory::WebMemory;
pub use pages::DevicePages;
pub use pages::PageRenderError;
pub use request_log::RequestLog;
pub use trace::{PageReport, PageRequest, PageTrace, RequestOutcome};
pub(crate) use visit::parse_pages;

/// Time limit for the pages and IPP requests of one device together.
pub const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// How a device's pages and IPP may be queried.
#[derive(Clone, Debug, Default)]
pub struct WebReadOptions {
    /// The ports of the web server, in the order in which they are tried. If empty, no pages are requested.
    pub ports: Vec<u16>,
    /// The device is behind ipp-usb, and must be named `localhost`.
    pub is_usb: bool,
    /// Whether to send IPP requests.
    pub ipp: bool,
    /// Try every page family if the brand is unknown.
    pub try_all_families: bool,
    /// The login configured for the device.
    pub login: Option<Arc<DeviceLogin>>,
    /// The certificate that the device presented before. The login is sent only to a server with this certificate.
    pub pin: Option<Fingerprint>,
    /// Renders pages that need JavaScript for profile scripts.
    pub browser: Option<Browser>,
    /// Renders those pages if this machine cannot.
    pub remote_renderer: Option<Arc<dyn RemoteRenderer>>,
    /// The active profiles; `None` means the built-in ones.
    pub profiles: Option<ProfileRegistry>,
    /// Paces the requests; `None` sends each as soon as the one before is answered.
    pub pacer: Option<Arc<dyn RequestPacer>>,
    /// Records what the requests show of the device's ports.
    pub observer: Option<Arc<dyn http::PortObserver>>,
    /// Where sessions record unanswered requests. Each read sets its own.
    pub log: Option<Arc<RequestLog>>,
    /// A profile is stalled if the web server or the browser does not answer it, or if it runs out of time. If this is
    /// set, such a profile just fails, and the read still counts as complete.
    pub skips_stalled_profiles: bool,
    /// Send no request only for a missing split into mono and colour.
    pub skips_split: bool,
    /// What the earlier visits found out: the last [`WebFindings::memory`].
    pub memory: Arc<WebMemory>,
    /// Without it, only built-in request lists run, and no password is typed into a form.
    pub gate: Option<Arc<dyn LoginGate>>,
    /// Lists the requests of profiles.
    pub trace: Option<Arc<PageTrace>>,
}

impl WebReadOptions {
    /// The options for a later session of the same read: a refused login is not sent again, and a certificate that was
    /// seen is pinned.
    pub fn after(&self, findings: &WebFindings) -> WebReadOptions {
        let login = self.login.clone().filter(|_| !findings.login_refused);
        WebReadOptions { login, pin: self.pin.or(findings.fingerprint), ..self.clone() }
    }

    /// The options for a new read, and its log.
    pub(crate) fn with_new_log(&self) -> (WebReadOptions, Arc<RequestLog>) {
        let log = Arc::new(RequestLog::new(&self.memory.habits));
        (WebReadOptions { log: Some(Arc::clone(&log)), ..self.clone() }, log)
    }
}

/// A limit on the rate of HTTP requests.
pub trait RequestPacer: fmt::Debug + Send + Sync {
    /// Resolves when the next request may be sent.
    fn wait(&self) -> BoxFuture<'_, ()>;
}

/// Another node with a browser. It opens its own session with the device, under the same settings.
pub trait RemoteRenderer: fmt::Debug + Send + Sync {
    /// Renders the device's page at `path`, up to `max_bytes`. Returns `None` if no other node renders pages at the
    /// moment.
    fn render(
        &self,
        ip: IpAddr,
        path: String,
        max_bytes: usize,
        pin: Option<Fingerprint>,
    ) -> BoxFuture<'static, Option<RemoteRenderOutcome>>;
}

/// The result of having another node render a page.
#[derive(Debug)]
pub struct RemoteRenderOutcome {
    pub page: Result<(HttpResponse, BrowserOutput), PageRenderError>,
    /// The findings of that node's session.
    pub findings: WebFindings,
}

/// The result of the requests that a visit sent only for a missing split into mono and colour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SplitSearch {
    Found,
    /// The device answered, and has no usable split.
    Absent,
    /// A source that may have the split gave no answer.
    Unanswered,
}

/// What the requests revealed about the device's web server, apart from the reading.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WebFindings {
    /// The first certificate that the device presented, other than the pinned one.
    pub fingerprint: Option<Fingerprint>,
    /// The device refused the login, which must not be sent again.
    pub login_refused: bool,
    /// The login was not sent, because the server that asked for it did not present the device's certificate.
    pub login_withheld: bool,
    /// Pages or attributes were found.
    pub found: bool,
    /// Every port answered for every page, and no page had data, so an early retry is useless. False if a
    /// session failed.
    pub has_no_data: bool,
    /// Why no TLS connection to the device is possible, and what its administrator must change.
    pub tls_problem: Option<String>,
    /// A profile that reads pages failed, so values that it usually provides may be missing.
    pub profile_failed: bool,
    /// A port or a page gave no response, so values that usually come from there may be missing.
    pub has_missed: bool,
    /// The device stopped answering, or time ran out. The reading has no meters or supplies from this visit.
    pub is_cut_short: bool,
    /// The counters that stalled profiles might have set, for `script::omit_unread_counters`.
    pub unread_counters: Vec<&'static str>,
    /// `None` if the visit sent no request only for the split.
    pub split_search: Option<SplitSearch>,
    /// For the next visit. `None` if there was no visit, or no source has ever given data.
    pub memory: Option<Arc<WebMemory>>,
}

impl WebFindings {
    /// Merges in the findings of another visit to the same device. `has_no_data`, `split_search` and `memory` are
    /// not merged: they describe one visit.
    pub fn add(&mut self, other: &WebFindings) {
        self.fingerprint = self.fingerprint.or(other.fingerprint);
        self.login_refused |= other.login_refused;
        self.login_withheld |= other.login_withheld;
        self.found |= other.found;
        self.profile_failed |= other.profile_failed;
        self.has_missed |= other.has_missed;
        self.is_cut_short |= other.is_cut_short;
        self.unread_counters.extend(&other.unread_counters);
        self.tls_problem = self.tls_problem.take().or_else(|| other.tls_problem.clone());
    }
}

/// Completes the SNMP reading `standard` from web pages and IPP if it lacks something. A visit that is cut short adds
/// nothing.
pub async fn fill_gaps(standard: Reading, ip: IpAddr, options: &WebReadOptions) -> (Reading, WebFindings) {
    if !has_gaps(&standard) {
        return (standard, WebFindings::default());
    }

    let (completed, findings) = visit_device(Some(&standard), ip, options).await;
    let reading = if findings.is_cut_short { standard } else { completed };
    (reading, findings)
}

/// Reads a device that does not answer SNMP. The reading is `None` if no printer answers at `ip`, and has only the
/// identity if the visit is cut short.
///
/// IPP comes first, because it names the vendor and so saves the requests for other vendors' pages. The profiles
/// that match the device follow, with time limits of their own.
pub async fn read_without_snmp(ip: IpAddr, options: &WebReadOptions) -> (Option<Reading>, WebFindings) {
    let options = WebReadOptions { try_all_families: true, ..options.clone() };
    let (reading, findings) = visit_device(None, ip, &options).await;

    let reading = if findings.is_cut_short { identity_only(reading) } else { reading };
    (findings.found.then_some(reading), findings)
}

/// Visits the sources that may have data, and all sources if the device has changed. `standard` is the SNMP reading,
/// if there is one.
async fn visit_device(
    standard: Option<&Reading>,
    ip: IpAddr,
    options: &WebReadOptions,
) -> (Reading, WebFindings) {
    let (reading, findings) = Box::pin(visit_with_retry(standard, ip, options)).await;
    let Some(memory) = findings.memory.as_ref().filter(|later| options.memory.is_outdated_by(later)) else {
        return (reading, findings);
    };

    let options = WebReadOptions { memory: Arc::new(memory.without_skips()), ..options.after(&findings) };
    let (reading, mut search_findings) = Box::pin(visit_with_retry(standard, ip, &options)).await;
    search_findings.fingerprint = findings.fingerprint.or(search_findings.fingerprint);
    search_findings.login_refused |= findings.login_refused;
    (reading, search_findings)
}

/// Visits a device, and retries once if a request got no response.
async fn visit_with_retry(
    standard: Option<&Reading>,
    ip: IpAddr,
    options: &WebReadOptions,
) -> (Reading, WebFindings) {
    let (options, log) = options.with_new_log();
    let (mut reading, mut findings) = visit_once(standard, ip, &options, &log).await;
    let mut verdict = log.end_attempt();

    // A waking device may drop its first connection. The log takes that for a port without a server, and calls the
    // attempt complete. If IPP then gave a counter that may usually come from a page, the visit is repeated too.
    let ipp_may_replace_page = findings.has_missed && has_ipp_counter(&reading);
    if verdict == AttemptVerdict::Repeat || verdict == AttemptVerdict::Complete && ipp_may_replace_page {
        let (retry_reading, mut retry_findings) =
            Box::pin(visit_once(standard, ip, &options.after(&findings), &log)).await;
        verdict = match log.end_attempt() {
            // Both attempts found the same fields in the same places, so the device is slow and has not stopped.
            AttemptVerdict::OutOfTimeAgain if retry_reading.sources == reading.sources => {
                AttemptVerdict::Complete
            }
            verdict => verdict,
        };

        // If the retry is incomplete and found nothing, the first reading is kept: it may have the device's identity.
        if retry_findings.found || verdict == AttemptVerdict::Complete {
            reading = retry_reading;
            findings.found = retry_findings.found;
        }

        // Unread counters, profile failures and TLS problems count only if the retry has them too. `has_missed` is set
        // after every retry, because the first attempt lacked a response, and a complete retry may lack it again.
        findings.unread_counters.clear();
        retry_findings.add(&WebFindings {
            has_missed: true,
            profile_failed: false,
            tls_problem: None,
            ..findings
        });
        findings = retry_findings;
    }

    findings.is_cut_short = verdict != AttemptVerdict::Complete;
    findings.has_missed |= findings.is_cut_short;
    findings.has_no_data &= !findings.has_missed;

    // Most devices have a closed port, so a miss matters only if no other port had data.
    let is_unanswered = findings.profile_failed || findings.has_missed && !findings.found;
    findings.split_search = findings.split_search.map(|search| match search {
        _ if findings.is_cut_short => SplitSearch::Unanswered,
        SplitSearch::Absent if is_unanswered => SplitSearch::Unanswered,
        search => search,
    });

    findings.memory = findings.memory.take().filter(|memory| memory.has_useful_source());
    if let Some(memory) = findings.memory.as_mut().map(Arc::make_mut) {
        let is_conclusive = !findings.is_cut_short && log.has_response();
        memory.record_reading(is_conclusive.then_some(&reading));
        memory.habits = log.habits();
    }
    (reading, findings)
}

fn has_ipp_counter(reading: &Reading) -> bool {
    reading.sources.iter().any(|(field, source)| field.starts_with("counters.") && source.starts_with("ipp"))
}

async fn visit_once(
    standard: Option<&Reading>,
    ip: IpAddr,
    options: &WebReadOptions,
    log: &RequestLog,
) -> (Reading, WebFindings) {
    let mut visit = WebVisit::new(standard.cloned().unwrap_or_default(), ip, options, log);
    let requests = async {
        if standard.is_some() {
            visit.read_pages().await;
            visit.read_attributes().await;
        } else {
            visit.read_attributes().await;
            visit.read_pages().await;
        }
    };
    tokio::select! {
        biased;
        () = requests => {}
        () = log.extended(tokio::time::sleep(READ_TIMEOUT)) => {
            tracing::debug!(%ip, "reading the device's web pages timed out");
            log.record_out_of_time();
        }
    }

    let (mut reading, mut findings) = visit.finish();
    page_readers::try_versions(&mut reading, ip, options, &mut findings).await;
    if standard.is_none() && findings.found {
        page_readers::apply_matching(&mut reading, ip, options, &mut findings).await;
        color_split::complete(&mut reading);
    }
    (reading, findings)
}

fn open_session(
    ip: IpAddr,
    options: &WebReadOptions,
    ports: &[u16],
    port: u16,
) -> Result<HttpSession, WebError> {
    let access = HttpAccess { ip, ports: ports.to_vec(), login: options.login.clone(), pin: options.pin };
    let mut session = HttpSession::new(access, port)?;

    session.set_usb(options.is_usb);
    session.set_pacer(options.pacer.clone());
    session.set_observer(options.observer.clone());
    session.set_log(options.log.clone().unwrap_or_default());
    Ok(session)
}

fn record_findings(session: &HttpSession, findings: &mut WebFindings) {
    findings.fingerprint = findings.fingerprint.or(session.fingerprint());
    findings.login_refused |= session.login_refused();
    findings.login_withheld |= session.login_withheld();
    findings.tls_problem = findings.tls_problem.take().or_else(|| session.tls_problem());
}

#[cfg(test)]
mod cut_short_tests;
#[cfg(test)]
mod memory_tests;
#[cfg(test)]
mod tests;
