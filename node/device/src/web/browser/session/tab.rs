//! The browser's page of a session. Its requests are answered through the [`RequestFilter`].

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use chromiumoxide::Command;
use chromiumoxide::cdp::browser_protocol::fetch::{
    ContinueRequestParams, EventRequestPaused, FailRequestParams, FulfillRequestParams, HeaderEntry,
};
use chromiumoxide::cdp::browser_protocol::inspector::EventTargetCrashed;
use chromiumoxide::cdp::browser_protocol::network::{ErrorReason, ResourceType};
use chromiumoxide::cdp::browser_protocol::page::{
    AddScriptToEvaluateOnNewDocumentParams, EventFrameDetached, EventFrameStartedLoading,
    EventFrameStoppedLoading, EventJavascriptDialogOpening, FrameId, HandleJavaScriptDialogParams,
    NavigateParams,
};
use chromiumoxide::cdp::js_protocol::runtime::EvaluateParams;
use data_encoding::BASE64;
use quire_proto::request_list::RequestList;
use reqwest::{StatusCode, Url};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::filter::{Permit, Phase, RequestFilter, logout_is_plain};
use crate::web::RequestOutcome;
use crate::web::browser::BrowserError;
use crate::web::browser::devtools::{DevToolsError, DevToolsEvents, DevToolsMessage, DevToolsSession};
use crate::web::browser::page::{
    QUIET_PERIOD, SETTLE_TIMEOUT, fulfill_params, ignore_withdrawn, prepare_page,
};
use crate::web::browser::process::PageContext;
use crate::web::http::{OutgoingRequest, WebError};

const ACTIONS: &str = include_str!("actions.js");
const WINDOWS_AS_FRAMES: &str = include_str!("windows.js");

/// How often a condition is tested while the page works.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A browser that needs longer to show a page's state may not have handled the last response yet.
const SLOW_LOOK: Duration = Duration::from_millis(250);
/// The longest HTML and text of a page: what a script's string can hold.
pub(super) const MAX_PAGE_CHARS: usize = 256 << 10;
/// Further requests are blocked at once.
const MAX_HELD: usize = 12;
const MAX_DIALOG_BYTES: usize = 2000;

/// What `actions.js` returns: the page's state for `look`, and otherwise only a problem.
#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct PageState {
    pub(super) problem: Option<String>,
    /// The problem may end when the page has finished its work.
    pub(super) missing: bool,
    pub(super) url: String,
    pub(super) html: String,
    pub(super) text: String,
    is_loaded: bool,
    pub(super) password_fields: usize,
    pub(super) controls: usize,
    /// 0 without a logout control, 1 for a hidden one, 2 for a visible one.
    pub(super) logout_level: u8,
    pub(super) has_marker: bool,
    typed: Vec<String>,
    tokens: Vec<String>,
}

pub(super) struct Tab {
    page: DevToolsSession,
    events: DevToolsEvents,
    main_frame: Option<FrameId>,
    /// Until a frame has its new document, the old one looks complete.
    loading_frames: HashSet<FrameId>,
    active_at: Instant,
    /// The status of the main frame's document.
    pub(super) status: u16,
    /// The line of the main frame's last navigation, if that was blocked.
    pub(super) blocked_page: Option<String>,
    /// Why the main frame's last navigation got no response.
    pub(super) failed_page: Option<WebError>,
    /// The texts of the page's dialogs.
    pub(super) dialogs: String,
    /// Unlisted GETs after the login on an open printer. They are sent one by one, and only while the login's result
    /// is unknown.
    held: VecDeque<(EventRequestPaused, OutgoingRequest)>,
}

impl Tab {
    pub(super) async fn open(context: &PageContext) -> Result<Tab, BrowserError> {
        let (page, events) = prepare_page(context).await?;
        page.execute(AddScriptToEvaluateOnNewDocumentParams::new(WINDOWS_AS_FRAMES)).await?;

        Ok(Tab {
            page,
            events,
            main_frame: None,
            loading_frames: HashSet::new(),
            active_at: Instant::now(),
            status: 0,
            blocked_page: None,
            failed_page: None,
            dialogs: String::new(),
            held: VecDeque::new(),
        })
    }

    pub(super) async fn navigate(
        &mut self,
        filter: &mut RequestFilter,
        url: &Url,
    ) -> Result<(), BrowserError> {
        self.execute(filter, NavigateParams::new(url.as_str())).await.map(drop)
    }

    /// Runs an action of `actions.js`.
    pub(super) async fn act(
        &mut self,
        filter: &mut RequestFilter,
        action: &str,
        arguments: &Value,
    ) -> Result<PageState, BrowserError> {
        let mut script = EvaluateParams::new(format!("{ACTIONS}('{action}', {arguments})"));
        script.return_by_value = Some(true);

        let result = self.execute(filter, script).await?.and_then(|reply| reply.result.value);
        let state = result.and_then(|value| serde_json::from_value::<PageState>(value).ok());
        let changing = || PageState {
            problem: Some("the page keeps changing".to_owned()),
            missing: true,
            ..PageState::default()
        };
        Ok(state.unwrap_or_else(changing))
    }

    /// Repeats an action while the page lacks its element. Returns the problem that remains.
    pub(super) async fn act_when_ready(
        &mut self,
        filter: &mut RequestFilter,
        action: &str,
        arguments: &Value,
    ) -> Result<Option<String>, BrowserError> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        loop {
            let state = self.act(filter, action, arguments).await?;
            if !state.missing || Instant::now() >= deadline {
                return Ok(state.problem);
            }
            self.serve_for(filter, POLL_INTERVAL).await?;
        }
    }

    /// Returns the page's state now.
    pub(super) async fn look(&mut self, filter: &mut RequestFilter) -> Result<PageState, BrowserError> {
        let mut arguments = logout_arguments(&filter.list);
        arguments["most"] = json!(MAX_PAGE_CHARS + 1);
        arguments["marker"] = json!(filter.list.logged_in);

        let mut state = self.act(filter, "look", &arguments).await?;
        filter.typed.extend(std::mem::take(&mut state.typed));
        std::mem::take(&mut state.tokens).into_iter().for_each(|token| filter.add_token(token));
        Ok(state)
    }

    /// Returns the page's state once it is quiet. A page that never becomes quiet is taken as it is.
    pub(super) async fn settle(&mut self, filter: &mut RequestFilter) -> Result<PageState, BrowserError> {
        self.active_at = Instant::now();
        // The time that the printer takes to answer does not count.
        let mut served_for = Duration::ZERO;
        let mut has_looked = false;
        loop {
            self.serve_for(filter, POLL_INTERVAL).await?;
            served_for += POLL_INTERVAL;
            let is_late = served_for >= SETTLE_TIMEOUT;
            if self.active_at.elapsed() < QUIET_PERIOD && !is_late {
                continue;
            }

            let asked_at = Instant::now();
            let state = self.look(filter).await?;
            let is_current = self.active_at < asked_at && (has_looked || asked_at.elapsed() < SLOW_LOOK);
            let is_loaded = state.is_loaded && self.loading_frames.is_empty();
            let is_ready = is_loaded || state.problem.is_some() && !state.missing || !self.held.is_empty();
            if is_late || is_ready && is_current {
                return Ok(state);
            }

            has_looked = true;
            // Each look costs DevTools traffic, so the next one waits for another quiet period.
            self.active_at = Instant::now();
        }
    }

    /// Answers the page's requests for a while.
    pub(super) async fn serve_for(
        &mut self,
        filter: &mut RequestFilter,
        time: Duration,
    ) -> Result<(), BrowserError> {
        let deadline = Instant::now() + time;
        while Instant::now() < deadline
            && let Ok(message) = tokio::time::timeout_at(deadline, self.events.recv()).await
        {
            self.handle(filter, message).await?;
        }
        Ok(())
    }

    /// Sends the oldest held request. Returns false if there is none.
    pub(super) async fn release_one(&mut self, filter: &mut RequestFilter) -> Result<bool, BrowserError> {
        let Some((event, request)) = self.held.pop_front() else { return Ok(false) };
        self.send(filter, &event, &request, Permit::Unlisted).await.map(|()| true)
    }

    pub(super) async fn block_held(&mut self, filter: &mut RequestFilter) -> Result<(), BrowserError> {
        while let Some((event, request)) = self.held.pop_front() {
            filter.block(&request);
            self.abort(&event).await?;
        }
        Ok(())
    }

    /// Executes a command, and answers requests meanwhile. Returns `None` if a navigation has ended its document.
    async fn execute<C: Command>(
        &mut self,
        filter: &mut RequestFilter,
        command: C,
    ) -> Result<Option<C::Response>, BrowserError> {
        let page = self.page.clone();
        let mut reply = std::pin::pin!(page.execute(command));

        loop {
            let message = tokio::select! {
                biased;
                message = self.events.recv() => message,
                reply = &mut reply => return match reply {
                    Ok(response) => Ok(Some(response)),
                    Err(DevToolsError::Refused(_)) => Ok(None),
                    Err(error) => Err(error.into()),
                },
            };
            self.handle(filter, message).await?;
        }
    }

    async fn handle(
        &mut self,
        filter: &mut RequestFilter,
        message: Option<DevToolsMessage>,
    ) -> Result<(), BrowserError> {
        let message = message.ok_or(DevToolsError::Closed)?;

        if let Some(paused) = message.event::<EventRequestPaused>() {
            self.answer(filter, paused).await?;
            self.active_at = Instant::now();
        } else if let Some(started) = message.event::<EventFrameStartedLoading>() {
            self.loading_frames.insert(started.frame_id);
        } else if let Some(stopped) = message.event::<EventFrameStoppedLoading>() {
            self.loading_frames.remove(&stopped.frame_id);
            self.active_at = Instant::now();
        } else if let Some(detached) = message.event::<EventFrameDetached>() {
            self.loading_frames.remove(&detached.frame_id);
        } else if message.is::<EventTargetCrashed>() {
            return Err(BrowserError::TooBig);
        } else if message.is::<EventJavascriptDialogOpening>() {
            if let Some(dialog) = message.event::<EventJavascriptDialogOpening>()
                && self.dialogs.len() < MAX_DIALOG_BYTES
            {
                self.dialogs.push_str(&dialog.message);
            }
            // A question after a login may be whether to end another user's session.
            let reply = HandleJavaScriptDialogParams::new(filter.phase == Phase::LoggingOut);
            ignore_withdrawn(self.page.execute(reply).await.map(drop))?;
        }
        Ok(())
    }

    async fn answer(
        &mut self,
        filter: &mut RequestFilter,
        event: EventRequestPaused,
    ) -> Result<(), BrowserError> {
        // These URLs are served from the page itself.
        if ["data:", "blob:", "about:"].iter().any(|scheme| event.request.url.starts_with(scheme)) {
            let go_on = ContinueRequestParams::new(event.request_id.clone());
            return ignore_withdrawn(self.page.execute(go_on).await.map(drop));
        }
        let Some(request) = outgoing_request(&event) else {
            filter.trace(format!("{} (a file)", event.request.method), RequestOutcome::Blocked);
            return self.abort(&event).await;
        };

        // The first request is that for the main frame's document.
        self.main_frame.get_or_insert_with(|| event.frame_id.clone());
        for cookie in request.header("cookie").unwrap_or_default().split(';') {
            if let Some((name, value)) = cookie.split_once('=') {
                filter.set_cookie(name.trim(), value.trim());
            }
        }

        let kind = &event.resource_type;
        let is_asset = matches!(kind, ResourceType::Script | ResourceType::Stylesheet);
        if let Some(permit) = filter.permit(&request, is_asset) {
            return self.send(filter, &event, &request, permit).await;
        }

        let is_data = matches!(kind, ResourceType::Document | ResourceType::Xhr | ResourceType::Fetch);
        let may_send =
            filter.is_open && filter.phase == Phase::Landing && is_data && filter.may_try(&request);
        if may_send && self.is_main_document(&event) {
            return self.send(filter, &event, &request, Permit::Unlisted).await;
        }
        if may_send && self.held.len() < MAX_HELD {
            self.held.push_back((event, request));
            return Ok(());
        }

        // No script reads an image or a font, so the profile's author need not see those.
        if is_data || request.method != "GET" {
            let line = filter.block(&request);
            if self.is_main_document(&event) {
                self.blocked_page = Some(line);
            }
        }

        // A script that waits for its POST, such as one that stores the chosen tab, would stop at a network error.
        let is_from_script = matches!(kind, ResourceType::Xhr | ResourceType::Fetch);
        if is_from_script && request.method != "GET" && filter.phase == Phase::Browsing {
            let status = i64::from(StatusCode::METHOD_NOT_ALLOWED.as_u16());
            let refusal = FulfillRequestParams::new(event.request_id.clone(), status);
            return ignore_withdrawn(self.page.execute(refusal).await.map(drop));
        }
        self.abort(&event).await
    }

    fn is_main_document(&self, event: &EventRequestPaused) -> bool {
        event.resource_type == ResourceType::Document && self.main_frame.as_ref() == Some(&event.frame_id)
    }

    async fn send(
        &mut self,
        filter: &mut RequestFilter,
        event: &EventRequestPaused,
        request: &OutgoingRequest,
        permit: Permit,
    ) -> Result<(), BrowserError> {
        let response = filter.send(request, permit).await;
        if self.is_main_document(event) {
            self.blocked_page = None;
            self.failed_page = response.as_ref().err().cloned();
            self.status = response.as_ref().map_or(0, |response| response.page.status);
        }
        let Ok(response) = response else { return self.abort(event).await };

        let mut params = fulfill_params(event, &response.page);
        let headers =
            response.headers.iter().map(|(name, value)| HeaderEntry::new(name.as_str(), value.as_str()));
        params.response_headers.get_or_insert_with(Vec::new).extend(headers);
        ignore_withdrawn(self.page.execute(params).await.map(drop))
    }

    /// An aborted navigation leaves the page as it is, so that its logout button still works.
    async fn abort(&mut self, event: &EventRequestPaused) -> Result<(), BrowserError> {
        let failure = FailRequestParams::new(event.request_id.clone(), ErrorReason::Aborted);
        ignore_withdrawn(self.page.execute(failure).await.map(drop))
    }
}

/// How `actions.js` recognises the logout button, apart from its label: by the header's selector, or by its request.
pub(super) fn logout_arguments(list: &RequestList) -> Value {
    // The page of a refusal may link to a plain path, or to one that other requests have too.
    let distinct = list.logout.as_ref().filter(|logout| {
        let mut others = list.allowed.iter().chain(&list.login);
        !logout_is_plain(list) && !others.any(|other| other.matches_target(logout.method(), &logout.target))
    });

    let request = distinct.map(|logout| format!("{} {}", logout.method(), logout.target));
    json!({"logout": list.logout_control, "request": request})
}

/// `None` if Chromium does not show the whole request, such as an upload.
fn outgoing_request(event: &EventRequestPaused) -> Option<OutgoingRequest> {
    let request = &event.request;
    let mut body = Vec::new();
    for entry in request.post_data_entries.iter().flatten() {
        let encoded = String::from(entry.bytes.clone()?);
        body.extend(BASE64.decode(encoded.as_bytes()).ok()?);
    }

    let headers = request.headers.inner().as_object().into_iter().flatten();
    let headers = headers.filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned())));
    let url = Url::parse(&request.url).ok()?;
    Some(OutgoingRequest { method: request.method.clone(), url, headers: headers.collect(), body })
}
