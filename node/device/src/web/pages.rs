//! Access to a device's pages for scripts, with one HTTP session for a whole script run.
//!
//! The configured ports are tried in order until one answers, and only that port is used from then on.
//!
//! Invariant: a page that is handed to another node is rendered by that one node, as part of the owner's read. A node
//! without a working Chromium asks another member for the rendered page (the `Show` RPC), not for a reading.
//! Ownership, plan and profile stay where they are, nothing is written to the log, and no node needs to know in
//! advance which devices have such pages. The owner closes its own session first. The other node then opens one with
//! the same settings, and does not pass the page on. Both queues are bounded (the node's `cluster::rpc::remote_render`
//! and `collector::read::remote_render`).

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use tokio::sync::watch;

use super::{
    RemoteRenderOutcome, RequestLog, RequestOutcome, WebFindings, WebReadOptions, open_session,
    record_findings, redact,
};
use crate::web::browser::session::{SessionHandle, SessionSubject, SessionTask};
use crate::web::browser::{Browser, BrowserError, BrowserOutput, BrowserWait, BrowserWaitGuard};
use crate::web::http::{HttpResponse, HttpSession, WebError};

/// Limit on the HTTP requests of one script, redirects and logins included. The script itself may make 64.
const MAX_SCRIPT_REQUESTS: u32 = 96;
/// Limit on the HTTP requests while a browser loads a page. The busiest captured page needs about 60.
const MAX_BROWSER_REQUESTS: u32 = 160;

/// Why there is no rendered page.
#[derive(Debug)]
pub enum PageRenderError {
    /// The page could not be fetched.
    Web(WebError),
    /// The browser could not render the page.
    Browser(BrowserError),
}

/// One device's pages.
pub struct DevicePages {
    ip: IpAddr,
    options: WebReadOptions,
    /// The ports that have not been tried, with the next one last.
    untried_ports: Vec<u16>,
    session: Option<HttpSession>,
    /// The cookies that the script has set, by name.
    cookies: BTreeMap<String, String>,
    findings: WebFindings,
    browser_wait: watch::Sender<BrowserWait>,
}

impl DevicePages {
    /// Prepares to fetch pages of the device at `ip`. Nothing is sent yet.
    pub fn new(ip: IpAddr, options: &WebReadOptions) -> DevicePages {
        DevicePages {
            ip,
            options: options.clone(),
            untried_ports: options.ports.iter().rev().copied().collect(),
            session: None,
            cookies: BTreeMap::new(),
            findings: WebFindings::default(),
            browser_wait: watch::Sender::default(),
        }
    }

    /// Watches whether a page is waiting for a browser.
    pub(crate) fn watch_browser_wait(&self) -> watch::Receiver<BrowserWait> {
        self.browser_wait.subscribe()
    }

    /// The log of the read that these pages belong to, or an empty one.
    pub(crate) fn request_log(&self) -> Arc<RequestLog> {
        self.options.log.clone().unwrap_or_default()
    }

    pub fn findings(&self) -> WebFindings {
        self.findings.clone()
    }

    /// Sends a cookie with this node's requests from now on.
    pub(crate) fn set_cookie(&mut self, name: &str, value: &str) {
        self.cookies.insert(name.to_owned(), value.to_owned());
        if let Some(session) = &mut self.session {
            session.set_cookie(name, value);
        }
    }

    /// Starts the session of a profile with a request list, which then fetches all its pages there.
    pub(crate) fn start_session(&self, subject: SessionSubject) -> (SessionHandle, SessionTask) {
        SessionTask::start(self.ip, &self.options, subject, self.browser_wait.clone())
    }

    /// Fetches the page at `path`, which may have at most `max_bytes`.
    pub(crate) async fn fetch(&mut self, path: &str, max_bytes: usize) -> Result<HttpResponse, WebError> {
        let fetched = self.fetch_at_any_port(path, max_bytes).await;

        if let Some(trace) = &self.options.trace {
            let outcome = match &fetched {
                Ok(response) => RequestOutcome::Answered(response.status),
                Err(WebError::WantsLogin | WebError::LoginRefused) => RequestOutcome::Answered(401),
                Err(_) => RequestOutcome::Unanswered,
            };
            trace.add(redact::request_line("GET", path, "", &|_| false), outcome);
        }
        fetched
    }

    async fn fetch_at_any_port(&mut self, path: &str, max_bytes: usize) -> Result<HttpResponse, WebError> {
        if self.session.is_some() {
            return self.fetch_in_session(path, max_bytes).await;
        }

        while let Some(port) = self.untried_ports.pop() {
            let Ok(mut session) = open_session(self.ip, &self.options, &self.options.ports, port) else {
                continue;
            };
            for (name, value) in &self.cookies {
                session.set_cookie(name, value);
            }
            session.allow_requests(MAX_SCRIPT_REQUESTS);
            session.limit_page(max_bytes);
            let fetched = session.fetch(path).await;
            record_findings(&session, &mut self.findings);

            if !matches!(fetched, Err(WebError::NoAnswer | WebError::Garbled)) {
                self.session = Some(session);
                return fetched;
            }
        }

        Err(WebError::NoAnswer)
    }

    async fn fetch_in_session(&mut self, path: &str, max_bytes: usize) -> Result<HttpResponse, WebError> {
        let session = self.session.as_mut().ok_or(WebError::NoAnswer)?;
        session.limit_page(max_bytes);
        let fetched = session.fetch(path).await;
        record_findings(session, &mut self.findings);
        fetched
    }

    /// Fetches the page at `path` and renders it. A response other than 2xx is returned without rendering. If this
    /// machine has no working browser, another node is asked.
    pub async fn render(
        &mut self,
        path: &str,
        max_bytes: usize,
    ) -> Result<(HttpResponse, BrowserOutput), PageRenderError> {
        let rendered = self.render_somewhere(path, max_bytes).await;
        if let Err(PageRenderError::Browser(error)) = &rendered {
            self.record_browser_error(path, error);
        }

        rendered
    }

    pub(crate) fn record_browser_error(&self, path: &str, error: &BrowserError) {
        if matches!(error, BrowserError::Busy | BrowserError::NoPeerAnswered) {
            self.browser_wait.send_replace(BrowserWait::GaveUp);
        }

        let Some(log) = &self.options.log else { return };
        match error {
            BrowserError::Busy => log.record_out_of_time(),
            BrowserError::TooSlow | BrowserError::NoPeerAnswered => log.record_miss(path),
            _ => {}
        }
    }

    async fn render_somewhere(
        &mut self,
        path: &str,
        max_bytes: usize,
    ) -> Result<(HttpResponse, BrowserOutput), PageRenderError> {
        let browser = self.options.browser.clone().ok_or(PageRenderError::Browser(BrowserError::Off))?;
        if !Browser::is_installed() {
            return self.render_remotely(path, max_bytes, BrowserError::Missing).await;
        }

        match self.render_here(&browser, path, max_bytes).await {
            Err(PageRenderError::Browser(
                local_error @ (BrowserError::Missing | BrowserError::Broken(_)),
            )) => self.render_remotely(path, max_bytes, local_error).await,
            rendered => rendered,
        }
    }

    /// Has another node render the page in its own session. This session is closed first, so that the device has one
    /// session at a time. Fails with `local_error` if no other node renders pages.
    async fn render_remotely(
        &mut self,
        path: &str,
        max_bytes: usize,
        local_error: BrowserError,
    ) -> Result<(HttpResponse, BrowserOutput), PageRenderError> {
        let Some(renderer) = self.options.remote_renderer.clone() else {
            return Err(PageRenderError::Browser(local_error));
        };

        if self.session.take().is_some() {
            self.untried_ports = self.options.ports.iter().rev().copied().collect();
        }

        let pin = self.options.pin.or(self.findings.fingerprint);
        // The whole call counts as waiting. The other node limits how long the rendering itself takes.
        let waiting = BrowserWaitGuard::new(&self.browser_wait);
        let outcome = renderer.render(self.ip, path.to_owned(), max_bytes, pin).await;
        drop(waiting);

        let Some(RemoteRenderOutcome { page, findings }) = outcome else {
            return Err(PageRenderError::Browser(local_error));
        };
        self.findings.add(&findings);
        page
    }

    async fn render_here(
        &mut self,
        browser: &Browser,
        path: &str,
        max_bytes: usize,
    ) -> Result<(HttpResponse, BrowserOutput), PageRenderError> {
        let page = self.fetch(path, max_bytes).await.map_err(PageRenderError::Web)?;
        if !(200..300).contains(&page.status) {
            let rendered = BrowserOutput { html: page.text(), ..BrowserOutput::default() };
            return Ok((page, rendered));
        }

        let session = self.session.as_mut().ok_or(PageRenderError::Web(WebError::NoAnswer))?;
        session.allow_requests(MAX_BROWSER_REQUESTS);
        session.limit_page(usize::MAX);
        let trace = self.options.trace.as_deref();
        let rendered = browser.render(session, &page, max_bytes, &self.browser_wait, trace).await;
        session.allow_requests(MAX_SCRIPT_REQUESTS);
        record_findings(session, &mut self.findings);

        rendered.map(|rendered| (page, rendered)).map_err(PageRenderError::Browser)
    }
}
