//! Rendering of one page.
//!
//! The page's requests are answered from the device's HTTP session. Once it stops making requests, its
//! document is extracted.

use std::time::Duration;

use chromiumoxide::cdp::browser_protocol::fetch::{
    self, ContinueRequestParams, EventRequestPaused, FailRequestParams, FulfillRequestParams, HeaderEntry,
};
use chromiumoxide::cdp::browser_protocol::inspector::{self, EventTargetCrashed};
use chromiumoxide::cdp::browser_protocol::network::{ErrorReason, ResourceType};
use chromiumoxide::cdp::browser_protocol::page::{
    AddScriptToEvaluateOnNewDocumentParams, EventJavascriptDialogOpening, HandleJavaScriptDialogParams,
};
use chromiumoxide::cdp::browser_protocol::target::CreateTargetParams;
use chromiumoxide::error::CdpError;
use chromiumoxide::page::Page;
use data_encoding::BASE64;
use futures::StreamExt as _;
use tokio::time::Instant;

use super::process::PageContext;
use super::{BrowserError, BrowserOutput};
use crate::web::http::{HttpResponse, HttpSession, WebError};

/// A page counts as quiet when it has made no request for this long.
const QUIET_PERIOD: Duration = Duration::from_millis(500);
/// A page that never becomes quiet is extracted as it is, this long after it has loaded.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);
/// A page that never finishes loading (one of its frames waits for a refused request) is extracted when it
/// has made no request for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);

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

fn cdp_error(error: CdpError) -> BrowserError {
    BrowserError::Broken(error.to_string())
}

/// Renders a page in a context of its own.
pub(super) async fn render(
    context: &PageContext,
    visit: &mut HttpSession,
    first: &HttpResponse,
    most: usize,
) -> Result<BrowserOutput, BrowserError> {
    let mut target = CreateTargetParams::new("about:blank");
    target.browser_context_id = Some(context.id.clone());
    let page = context.running.cdp.new_page(target).await.map_err(cdp_error)?;
    let mut paused = page.event_listener::<EventRequestPaused>().await.map_err(cdp_error)?;
    let mut dialogs = page.event_listener::<EventJavascriptDialogOpening>().await.map_err(cdp_error)?;
    let mut crashes = page.event_listener::<EventTargetCrashed>().await.map_err(cdp_error)?;
    page.execute(inspector::EnableParams::default()).await.map_err(cdp_error)?;
    page.execute(fetch::EnableParams::default()).await.map_err(cdp_error)?;
    page.execute(AddScriptToEvaluateOnNewDocumentParams::new(PRELOAD_SCRIPT)).await.map_err(cdp_error)?;
    let mut feed = RequestHandler { visit, first: Some(first), refused: 0 };
    let going = page.goto(first.url.as_str());
    tokio::pin!(going);
    let (mut loaded_at, mut last) = (None, Instant::now());
    loop {
        let settled = loaded_at
            .map_or(last + STALL_TIMEOUT, |at: Instant| (last + QUIET_PERIOD).min(at + SETTLE_TIMEOUT));
        tokio::select! {
            biased;
            Some(_) = crashes.next() => return Err(BrowserError::TooBig),
            Some(event) = paused.next() => {
                feed.answer(&page, &event).await?;
                last = Instant::now();
            }
            Some(_) = dialogs.next() => {
                // One that is gone already needs no answer.
                drop(page.execute(HandleJavaScriptDialogParams::new(false)).await);
            }
            // Where it went, and whether that is a page, is looked at in the end.
            _ = &mut going, if loaded_at.is_none() => {
                last = Instant::now();
                loaded_at = Some(last);
            }
            () = tokio::time::sleep_until(settled) => break,
        }
    }
    let expression = format!("{EXTRACT_SCRIPT}({})", most.saturating_add(1));
    let taken = page.evaluate_expression(expression).await.map_err(cdp_error)?;
    let (url, html, text): (String, String, String) =
        taken.into_value().map_err(|error| BrowserError::Broken(format!("take the page: {error}")))?;
    // A page that leads somewhere else ends on a page of Chromium's own.
    feed.visit.permits(&url).map_err(|_| BrowserError::LeftDevice)?;
    if html.len() + text.len() > most {
        return Err(BrowserError::TooBig);
    }
    let elsewhere = u32::try_from(context.proxy.refused()).unwrap_or(u32::MAX);
    Ok(BrowserOutput { html, text, refused: feed.refused.saturating_add(elsewhere) })
}

/// Answers the page's requests.
struct RequestHandler<'a> {
    visit: &'a mut HttpSession,
    /// The page itself, which was fetched already.
    first: Option<&'a HttpResponse>,
    refused: u32,
}

impl RequestHandler<'_> {
    async fn answer(&mut self, page: &Page, event: &EventRequestPaused) -> Result<(), BrowserError> {
        let id = event.request_id.clone();
        let url = event.request.url.as_str();
        // What the page carries in itself.
        if ["data:", "blob:", "about:"].iter().any(|scheme| url.starts_with(scheme)) {
            return ignore_withdrawn(page.execute(ContinueRequestParams::new(id)).await.map(drop));
        }
        let failed = |reason| FailRequestParams::new(id.clone(), reason);
        match self.fetch(event).await {
            Ok(Some(fetched)) => ignore_withdrawn(page.execute(fulfilled(event, &fetched)).await.map(drop)),
            Ok(None) => ignore_withdrawn(page.execute(failed(ErrorReason::Aborted)).await.map(drop)),
            Err(WebError::OffDevice) => {
                self.refused += 1;
                metrics::counter!("quire_browser_refused_total").increment(1);
                ignore_withdrawn(page.execute(failed(ErrorReason::BlockedByClient)).await.map(drop))
            }
            Err(_) => ignore_withdrawn(page.execute(failed(ErrorReason::Failed)).await.map(drop)),
        }
    }

    /// What the device has there; `None` for what nobody reads.
    async fn fetch(&mut self, event: &EventRequestPaused) -> Result<Option<HttpResponse>, WebError> {
        let request = &event.request;
        if request.method != "GET" {
            return Err(WebError::OffDevice);
        }
        if let Some(first) = self.first.take_if(|_| event.resource_type == ResourceType::Document) {
            return Ok(Some(first.clone()));
        }
        let header = |name: &str| {
            let headers = request.headers.inner().as_object();
            let found = headers.and_then(|all| all.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)));
            found.and_then(|(_, value)| value.as_str())
        };
        for cookie in header("cookie").unwrap_or_default().split(';') {
            if let Some((name, value)) = cookie.split_once('=') {
                self.visit.set_cookie(name.trim(), value.trim());
            }
        }
        let picture = [ResourceType::Image, ResourceType::Media, ResourceType::Font, ResourceType::TextTrack];
        if picture.contains(&event.resource_type) {
            return self.visit.permits(&request.url).map(|()| None);
        }
        self.visit.load(&request.url, header("referer")).await.map(Some)
    }
}

fn fulfilled(event: &EventRequestPaused, fetched: &HttpResponse) -> FulfillRequestParams {
    let mut params = FulfillRequestParams::new(event.request_id.clone(), i64::from(fetched.status));
    let kind = fetched.content_type.iter().map(|kind| HeaderEntry::new("Content-Type", kind.as_str()));
    let to = fetched.location.iter().map(|to| HeaderEntry::new("Location", to.as_str()));
    let cookies = fetched.cookies.iter().map(|cookie| HeaderEntry::new("Set-Cookie", cookie.as_str()));
    params.response_headers = Some(kind.chain(to).chain(cookies).collect());
    params.body = Some(BASE64.encode(&fetched.bytes).into());
    params
}

/// Ignores the error for a request that was withdrawn meanwhile. Any other error means that the browser is
/// gone.
fn ignore_withdrawn(outcome: Result<(), CdpError>) -> Result<(), BrowserError> {
    match outcome {
        Ok(()) | Err(CdpError::Chrome(_)) => Ok(()),
        Err(error) => Err(cdp_error(error)),
    }
}
