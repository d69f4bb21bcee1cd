//! Rendering of one page.
//!
//! The page's requests are answered from the device's HTTP session. Once it stops making requests, its
//! document is extracted.

use std::time::Duration;

use chromiumoxide::Command;
use chromiumoxide::cdp::browser_protocol::fetch::{
    self, ContinueRequestParams, EventRequestPaused, FailRequestParams, FulfillRequestParams, HeaderEntry,
};
use chromiumoxide::cdp::browser_protocol::inspector::{self, EventTargetCrashed};
use chromiumoxide::cdp::browser_protocol::network::{ErrorReason, ResourceType};
use chromiumoxide::cdp::browser_protocol::page::{
    self, AddScriptToEvaluateOnNewDocumentParams, EventFrameNavigated, EventJavascriptDialogOpening,
    EventLoadEventFired, HandleJavaScriptDialogParams, NavigateParams,
};
use chromiumoxide::cdp::js_protocol::runtime::EvaluateParams;
use data_encoding::BASE64;
use tokio::time::Instant;

use super::devtools::{DevToolsError, DevToolsEvents, DevToolsMessage, DevToolsSession};
use super::process::PageContext;
use super::{BrowserError, BrowserOutput};
use crate::web::http::{HttpResponse, HttpSession, WebError};
use crate::web::{PageTrace, RequestOutcome, redact};

/// A page counts as quiet when it has made no request for this long.
pub(super) const QUIET_PERIOD: Duration = Duration::from_millis(500);
/// A page that never becomes quiet is extracted as it is, this long after it has loaded.
pub(super) const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);
/// A page that never finishes loading (one of its frames waits for a refused request) is extracted when it
/// has made no request for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);
/// How many times the extraction is retried if the page navigates during it.
const EXTRACT_RETRIES: usize = 2;

/// Removes APIs that no printer page needs and that would bypass any proxy.
const PRELOAD_SCRIPT: &str =
    "for (const name of ['RTCPeerConnection', 'webkitRTCPeerConnection', 'WebTransport']) {
    try { delete window[name]; } catch (e) { }
}";

/// Returns the URL, and the HTML and visible text of the document and its frames, cut off at the limit.
const EXTRACT_SCRIPT: &str = "(most => {
    const html = [], text = [];
    const walk = (view, depth) => {
        const page = view.document;
        if (!page || !page.documentElement) return;
        html.push(page.documentElement.outerHTML);
        text.push(page.body ? page.body.innerText : '');
        for (let n = 0; depth > 0 && n < view.frames.length && n < 16; n++) {
            try { walk(view.frames[n], depth - 1); } catch (e) { }
        }
    };
    walk(window, 3);
    return [window.location.href, html.join('\\n').slice(0, most), text.join('\\n').slice(0, most)];
})";

/// Opens a blank page whose requests are all paused.
pub(super) async fn prepare_page(
    context: &PageContext,
) -> Result<(DevToolsSession, DevToolsEvents), BrowserError> {
    let (page, events) = context.new_page().await?;
    page.execute(inspector::EnableParams::default()).await?;
    page.execute(page::EnableParams::default()).await?;
    page.execute(fetch::EnableParams::default()).await?;
    page.execute(AddScriptToEvaluateOnNewDocumentParams::new(PRELOAD_SCRIPT)).await?;
    Ok((page, events))
}

/// Renders a page in a context of its own.
pub(super) async fn render(
    context: &PageContext,
    session: &mut HttpSession,
    document: &HttpResponse,
    max_bytes: usize,
    trace: Option<&PageTrace>,
) -> Result<BrowserOutput, BrowserError> {
    let (page, events) = prepare_page(context).await?;

    let requests = RequestHandler { session, document: Some(document), refused: 0, trace };
    let mut open =
        OpenPage { page, events, requests, navigations: 0, loaded_at: None, active_at: Instant::now() };
    open.execute(NavigateParams::new(document.url.as_str())).await?;
    let extracted = open.extract(max_bytes.saturating_add(1)).await?;
    let (url, html, text): (String, String, String) = serde_json::from_value(extracted)
        .map_err(|error| BrowserError::Broken(format!("cannot read the page's content: {error}")))?;

    // A page that navigates away from the device ends up on one of Chromium's own pages.
    open.requests.session.permits(&url).map_err(|_| BrowserError::LeftDevice)?;
    if html.len() + text.len() > max_bytes {
        return Err(BrowserError::TooBig);
    }

    let refused_by_proxy = u32::try_from(context.proxy.refused()).unwrap_or(u32::MAX);
    Ok(BrowserOutput { html, text, refused: open.requests.refused.saturating_add(refused_by_proxy) })
}

/// A page with its events, and how far it has loaded.
struct OpenPage<'a> {
    page: DevToolsSession,
    events: DevToolsEvents,
    requests: RequestHandler<'a>,
    /// Navigations in all frames. A load event before the first one belongs to the blank page.
    navigations: u32,
    loaded_at: Option<Instant>,
    active_at: Instant,
}

impl OpenPage<'_> {
    /// Executes a command and handles events while it waits, because Chromium holds commands back during a navigation,
    /// and the navigation waits for its request to be answered.
    async fn execute<C: Command>(&mut self, command: C) -> Result<C::Response, BrowserError> {
        let page = self.page.clone();
        let mut reply = std::pin::pin!(page.execute(command));

        loop {
            let message = tokio::select! {
                biased;
                message = self.events.recv() => message,
                reply = &mut reply => return Ok(reply?),
            };
            self.handle(message).await?;
        }
    }

    /// Returns the result of [`EXTRACT_SCRIPT`], once the page has settled.
    async fn extract(&mut self, max_length: usize) -> Result<serde_json::Value, BrowserError> {
        let mut script = EvaluateParams::new(format!("{EXTRACT_SCRIPT}({max_length})"));
        script.return_by_value = Some(true);

        let mut retries = 0..EXTRACT_RETRIES;
        loop {
            self.settle().await?;
            let navigations_before = self.navigations;
            let reply = self.execute(script.clone()).await;
            let is_interrupted = match &reply {
                Ok(_) => self.navigations != navigations_before,
                Err(error) => matches!(error, BrowserError::Broken(_)),
            };

            if !is_interrupted || retries.next().is_none() {
                return Ok(reply?.result.value.unwrap_or_default());
            }
        }
    }

    /// Handles events until the page is quiet or has stalled.
    async fn settle(&mut self) -> Result<(), BrowserError> {
        self.active_at = Instant::now();
        loop {
            let deadline = match self.loaded_at {
                Some(loaded_at) => (self.active_at + QUIET_PERIOD).min(loaded_at + SETTLE_TIMEOUT),
                None => self.active_at + STALL_TIMEOUT,
            };
            let Ok(message) = tokio::time::timeout_at(deadline, self.events.recv()).await else {
                return Ok(());
            };
            self.handle(message).await?;
        }
    }

    async fn handle(&mut self, message: Option<DevToolsMessage>) -> Result<(), BrowserError> {
        let message = message.ok_or(DevToolsError::Closed)?;

        if let Some(paused) = message.event::<EventRequestPaused>() {
            self.requests.answer(&self.page, &paused).await?;
            self.active_at = Instant::now();
        } else if message.is::<EventTargetCrashed>() {
            return Err(BrowserError::TooBig);
        } else if message.is::<EventJavascriptDialogOpening>() {
            ignore_withdrawn(self.page.execute(HandleJavaScriptDialogParams::new(false)).await.map(drop))?;
        } else if message.is::<EventFrameNavigated>() && self.requests.document.is_none() {
            self.navigations += 1;
        } else if message.is::<EventLoadEventFired>() && self.navigations > 0 {
            self.active_at = Instant::now();
            self.loaded_at.get_or_insert(self.active_at);
        }
        Ok(())
    }
}

/// Answers the page's requests.
struct RequestHandler<'a> {
    session: &'a mut HttpSession,
    /// The page itself, which was already fetched. The first request for a document takes it.
    document: Option<&'a HttpResponse>,
    refused: u32,
    trace: Option<&'a PageTrace>,
}

impl RequestHandler<'_> {
    async fn answer(
        &mut self,
        page: &DevToolsSession,
        event: &EventRequestPaused,
    ) -> Result<(), BrowserError> {
        let id = event.request_id.clone();
        let url = event.request.url.as_str();

        // These URLs are served from the page itself.
        if ["data:", "blob:", "about:"].iter().any(|scheme| url.starts_with(scheme)) {
            return ignore_withdrawn(page.execute(ContinueRequestParams::new(id)).await.map(drop));
        }

        let failed = |reason| FailRequestParams::new(id.clone(), reason);
        let is_prefetched = self.document.is_some();
        let fetched = self.fetch(event).await;
        if !is_prefetched {
            self.trace_request(event, &fetched);
        }

        match fetched {
            Ok(Some(fetched)) => {
                ignore_withdrawn(page.execute(fulfill_params(event, &fetched)).await.map(drop))
            }
            Ok(None) => ignore_withdrawn(page.execute(failed(ErrorReason::Aborted)).await.map(drop)),
            Err(WebError::OffDevice) => {
                self.refused += 1;
                metrics::counter!("quire_browser_refused_total").increment(1);
                ignore_withdrawn(page.execute(failed(ErrorReason::BlockedByClient)).await.map(drop))
            }
            Err(_) => ignore_withdrawn(page.execute(failed(ErrorReason::Failed)).await.map(drop)),
        }
    }

    fn trace_request(&self, event: &EventRequestPaused, fetched: &Result<Option<HttpResponse>, WebError>) {
        let (Some(trace), Ok(url)) = (self.trace, reqwest::Url::parse(&event.request.url)) else { return };
        let outcome = match fetched {
            Ok(Some(response)) => RequestOutcome::Answered(response.status),
            Ok(None) => return,
            Err(WebError::OffDevice) => RequestOutcome::Blocked,
            Err(_) => RequestOutcome::Unanswered,
        };

        let target = format!("{}?{}", url.path(), url.query().unwrap_or_default());
        trace.add(redact::request_line(&event.request.method, &target, "", &|_| false), outcome);
    }

    /// Fetches a resource from the device. Returns `None` for images, media and fonts, which no script reads.
    async fn fetch(&mut self, event: &EventRequestPaused) -> Result<Option<HttpResponse>, WebError> {
        let request = &event.request;
        if request.method != "GET" {
            return Err(WebError::OffDevice);
        }

        if let Some(document) = self.document.take_if(|_| event.resource_type == ResourceType::Document) {
            return Ok(Some(document.clone()));
        }

        let header = |name: &str| {
            let headers = request.headers.inner().as_object();
            let found = headers.and_then(|all| all.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)));
            found.and_then(|(_, value)| value.as_str())
        };
        for cookie in header("cookie").unwrap_or_default().split(';') {
            if let Some((name, value)) = cookie.split_once('=') {
                self.session.set_cookie(name.trim(), value.trim());
            }
        }

        let skipped_types =
            [ResourceType::Image, ResourceType::Media, ResourceType::Font, ResourceType::TextTrack];
        if skipped_types.contains(&event.resource_type) {
            return self.session.permits(&request.url).map(|()| None);
        }
        self.session.load(&request.url, header("referer")).await.map(Some)
    }
}

pub(super) fn fulfill_params(event: &EventRequestPaused, fetched: &HttpResponse) -> FulfillRequestParams {
    let content_type =
        fetched.content_type.iter().map(|value| HeaderEntry::new("Content-Type", value.as_str()));
    let location = fetched.location.iter().map(|value| HeaderEntry::new("Location", value.as_str()));
    let cookies = fetched.cookies.iter().map(|cookie| HeaderEntry::new("Set-Cookie", cookie.as_str()));

    let mut params = FulfillRequestParams::new(event.request_id.clone(), i64::from(fetched.status));
    params.response_headers = Some(content_type.chain(location).chain(cookies).collect());
    params.body = Some(BASE64.encode(&fetched.bytes).into());
    params
}

/// Ignores the error for a request or dialog that was withdrawn meanwhile. Any other error means that the browser is
/// gone.
pub(super) fn ignore_withdrawn(outcome: Result<(), DevToolsError>) -> Result<(), BrowserError> {
    match outcome {
        Ok(()) | Err(DevToolsError::Refused(_)) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
