//! Access to a device's pages for scripts, with one HTTP session for a whole script run.
//!
//! The configured ports are tried in order until one answers, and only that port is used from then on.
//!
//! Invariant: a page that is handed over is rendered by one node, as part of its owner's read. A node without
//! a working Chromium asks another member for the rendered page (the `Show` RPC), not for a reading.
//! Ownership, plan and profile stay where they are, the log carries nothing, and no node needs to know in
//! advance which devices have such pages. The owner closes its own session first. The other node then opens
//! one under the same settings, and does not pass the page on. Both queues are bounded (the node's
//! `cluster::rpc::remote_render` and `collector::remote_render`).

use std::net::IpAddr;

use tokio::sync::watch;

use super::{RemoteRenderOutcome, WebFindings, WebReadOptions, open_session, record_findings};
use crate::web::browser::{Browser, BrowserError, BrowserOutput, BrowserWait, BrowserWaitGuard};
use crate::web::http::{HttpResponse, HttpSession, WebError};

/// HTTP requests of one script, redirects and logins included. The script itself may make 64.
const MAX_SCRIPT_REQUESTS: u32 = 96;
/// HTTP requests while a browser loads a page. The busiest captured page needs about 60.
const MAX_BROWSER_REQUESTS: u32 = 160;

/// Why there is no rendered page.
#[derive(Debug)]
pub enum PageRenderError {
    /// The device has none.
    Web(WebError),
    /// The device has one, and it was not shown.
    Browser(BrowserError),
}

/// One device's pages.
pub struct DevicePages {
    ip: IpAddr,
    asking: WebReadOptions,
    /// Ports that have not been tried.
    ports: Vec<u16>,
    visit: Option<HttpSession>,
    findings: WebFindings,
    browser_wait: watch::Sender<BrowserWait>,
}

impl DevicePages {
    /// Prepares to fetch pages of the device at `ip`. Nothing is sent yet.
    pub fn new(ip: IpAddr, asking: &WebReadOptions) -> DevicePages {
        let ports = asking.ports.iter().rev().copied().collect();
        let (learnt, turn) = (WebFindings::default(), watch::Sender::default());
        DevicePages { ip, asking: asking.clone(), ports, visit: None, findings: learnt, browser_wait: turn }
    }

    /// Whether a page waits for a browser.
    pub(crate) fn watch_browser_wait(&self) -> watch::Receiver<BrowserWait> {
        self.browser_wait.subscribe()
    }

    /// What was learnt so far.
    pub fn findings(&self) -> WebFindings {
        self.findings.clone()
    }

    /// The page at a path, at most so many octets of it.
    pub(crate) async fn fetch(&mut self, path: &str, most: usize) -> Result<HttpResponse, WebError> {
        if self.visit.is_some() {
            return self.fetch_in_session(path, most).await;
        }
        while let Some(port) = self.ports.pop() {
            let Ok(mut visit) = open_session(self.ip, &self.asking, &self.asking.ports, port) else {
                continue;
            };
            visit.allow_requests(MAX_SCRIPT_REQUESTS);
            visit.limit_page(most);
            let fetched = visit.fetch(path).await;
            record_findings(&visit, &mut self.findings);
            if !matches!(fetched, Err(WebError::NoAnswer | WebError::Garbled)) {
                self.visit = Some(visit);
                return fetched;
            }
        }
        Err(WebError::NoAnswer)
    }

    async fn fetch_in_session(&mut self, path: &str, most: usize) -> Result<HttpResponse, WebError> {
        let visit = self.visit.as_mut().ok_or(WebError::NoAnswer)?;
        visit.limit_page(most);
        let fetched = visit.fetch(path).await;
        record_findings(visit, &mut self.findings);
        fetched
    }

    /// The page at a path, and what a browser makes of it. A page that is none (404 and the like) is not shown.
    /// Where this machine has no browser that works, another one is asked.
    pub async fn render(
        &mut self,
        path: &str,
        most: usize,
    ) -> Result<(HttpResponse, BrowserOutput), PageRenderError> {
        let rendered = self.render_somewhere(path, most).await;
        if matches!(
            rendered,
            Err(PageRenderError::Browser(BrowserError::Busy | BrowserError::NoPeerAnswered))
        ) {
            self.browser_wait.send_replace(BrowserWait::GaveUp);
        }
        match (&rendered, &self.asking.log) {
            (Err(PageRenderError::Browser(BrowserError::Busy)), Some(log)) => log.record_out_of_time(),
            (
                Err(PageRenderError::Browser(BrowserError::TooSlow | BrowserError::NoPeerAnswered)),
                Some(log),
            ) => {
                log.record_miss(path);
            }
            _ => {}
        }
        rendered
    }

    async fn render_somewhere(
        &mut self,
        path: &str,
        most: usize,
    ) -> Result<(HttpResponse, BrowserOutput), PageRenderError> {
        let browser = self.asking.browser.clone().ok_or(PageRenderError::Browser(BrowserError::Off))?;
        if !Browser::is_installed() {
            return self.render_remotely(path, most, BrowserError::Missing).await;
        }
        match self.render_here(&browser, path, most).await {
            Err(PageRenderError::Browser(miss @ (BrowserError::Missing | BrowserError::Broken(_)))) => {
                self.render_remotely(path, most, miss).await
            }
            rendered => rendered,
        }
    }

    /// Has another node render the page in a session of its own. This session ends first, so that the device
    /// has one session at a time.
    async fn render_remotely(
        &mut self,
        path: &str,
        most: usize,
        miss: BrowserError,
    ) -> Result<(HttpResponse, BrowserOutput), PageRenderError> {
        let Some(elsewhere) = self.asking.remote_renderer.clone() else {
            return Err(PageRenderError::Browser(miss));
        };
        if self.visit.take().is_some() {
            self.ports = self.asking.ports.iter().rev().copied().collect();
        }
        let pin = self.asking.pin.or(self.findings.fingerprint);
        // How long the page takes there, once it has its turn, is bounded there.
        let waiting = BrowserWaitGuard::new(&self.browser_wait);
        let handed = elsewhere.render(self.ip, path.to_owned(), most, pin).await;
        drop(waiting);
        let Some(RemoteRenderOutcome { page, findings: learnt }) = handed else {
            return Err(PageRenderError::Browser(miss));
        };
        self.findings.add(&learnt);
        page
    }

    async fn render_here(
        &mut self,
        browser: &Browser,
        path: &str,
        most: usize,
    ) -> Result<(HttpResponse, BrowserOutput), PageRenderError> {
        let page = self.fetch(path, most).await.map_err(PageRenderError::Web)?;
        if !(200..300).contains(&page.status) {
            let shown = BrowserOutput { html: page.text(), ..BrowserOutput::default() };
            return Ok((page, shown));
        }
        let visit = self.visit.as_mut().ok_or(PageRenderError::Web(WebError::NoAnswer))?;
        visit.allow_requests(MAX_BROWSER_REQUESTS);
        visit.limit_page(usize::MAX);
        let shown = browser.render(visit, &page, most, &self.browser_wait).await;
        visit.allow_requests(MAX_SCRIPT_REQUESTS);
        record_findings(visit, &mut self.findings);
        shown.map(|shown| (page, shown)).map_err(PageRenderError::Browser)
    }
}
