//! The web session of a profile with a request list: one HTTP session and one page of the browser for the whole run.
//!
//! `filter` sends or blocks each request, `tab` drives the page, `login` logs in and out, and `verdict` judges a login.
//!
//! Invariant: only the list's requests and the pages' scripts and styles are sent, and none before the site has approved
//! the list or opened the printer. An open printer also gets the GETs that finish a login and the request of its logout
//! button, so that an author who does not know those yet leaves no session open.
//!
//! Invariant: the session is a task of its own. It commits the login's result and logs out however the profile ends.

mod filter;
mod login;
mod tab;
mod verdict;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use quire_proto::request_list::RequestList;
use quire_proto::store::{LoginAttempt, LoginProgress};
use reqwest::Url;
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit, mpsc, oneshot, watch};
use tokio::task::JoinHandle;

use super::process::{PageContext, RunningBrowser};
use super::{BrowserError, BrowserWait, BrowserWaitGuard, Inner, QUEUE_TIMEOUT, UseGuard};
use crate::web::http::{HttpResponse, WebError};
use crate::web::{ListApproval, RequestOutcome, WebFindings, WebReadOptions, redact};
use filter::{Phase, RequestFilter, logout_is_plain};
use tab::{MAX_PAGE_CHARS, PageState, Tab};
use verdict::Verdict;

/// Time limit of one step. It exceeds the profile's own, so that a login's result is known even if the profile is stopped.
const STEP_TIMEOUT: Duration = Duration::from_secs(50);
const LOGOUT_CLICK_TIMEOUT: Duration = Duration::from_secs(20);

/// The arguments of `login()`. The texts are a path and CSS selectors.
#[derive(Clone, Debug, Default)]
pub(crate) struct LoginStep {
    /// `None` stands for the open page, or else `/`.
    pub(crate) path: Option<String>,
    pub(crate) user: Option<String>,
    pub(crate) submit: Option<String>,
    pub(crate) is_guest: bool,
}

/// One call of a profile.
#[derive(Clone, Debug)]
pub(crate) enum SessionStep {
    Fetch(String),
    Open(String),
    Login(LoginStep),
    Click {
        selector: String,
        /// The selector of an element that the click brings up.
        awaited: Option<String>,
    },
}

/// The result of a step, without the password.
pub(crate) struct StepPage {
    /// The path that was fetched or last opened.
    pub(crate) path: String,
    /// Scheme, address and port.
    pub(crate) origin: String,
    /// That path as its `allow` line has it: without a token, so that a counter keeps its source.
    pub(crate) pattern: String,
    pub(crate) status: u16,
    pub(crate) html: String,
    pub(crate) text: String,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum StepError {
    #[error(transparent)]
    Web(#[from] WebError),
    #[error(transparent)]
    Browser(#[from] BrowserError),
    /// The profile's author must act.
    #[error("{0}")]
    Profile(String),
    /// The site must act, or the printer is busy.
    #[error("{0}")]
    Site(String),
}

fn no_page() -> StepError {
    StepError::Profile("no page is open: call `page` or `login` first".to_owned())
}

fn not_listed(line: &str) -> StepError {
    StepError::Profile(format!("`{line}` is blocked: if it only reads, declare it in an `allow` line"))
}

/// The profile and the printer of a session.
pub(crate) struct SessionSubject {
    pub(crate) profile: String,
    pub(crate) list: Arc<RequestList>,
    /// The list comes with this release.
    pub(crate) is_built_in: bool,
    /// Empty if it is unknown.
    pub(crate) serial: String,
}

enum SessionCommand {
    Step(SessionStep, oneshot::Sender<Result<StepPage, StepError>>),
    SetCookie(String, String),
}

/// The profile's end of a session.
pub(crate) struct SessionHandle(mpsc::Sender<SessionCommand>);

impl SessionHandle {
    pub(crate) async fn step(&self, step: SessionStep) -> Result<StepPage, StepError> {
        let (reply, result) = oneshot::channel();
        drop(self.0.send(SessionCommand::Step(step, reply)).await);
        result.await.unwrap_or(Err(StepError::Web(WebError::NoAnswer)))
    }

    pub(crate) async fn set_cookie(&self, name: &str, value: &str) {
        drop(self.0.send(SessionCommand::SetCookie(name.to_owned(), value.to_owned())).await);
    }
}

/// What is known once a session has ended.
#[derive(Default)]
pub(crate) struct SessionSummary {
    pub(crate) findings: WebFindings,
    /// Why the run must fail although the profile may have succeeded.
    pub(crate) problem: Option<String>,
}

/// The caller's end of a session. The session also ends if this is dropped.
pub(crate) struct SessionTask {
    has_read: oneshot::Sender<bool>,
    task: JoinHandle<SessionSummary>,
}

impl SessionTask {
    /// Starts a session. Nothing is sent before its first step.
    pub(crate) fn start(
        ip: IpAddr,
        options: &WebReadOptions,
        subject: SessionSubject,
        browser_wait: watch::Sender<BrowserWait>,
    ) -> (SessionHandle, SessionTask) {
        let (commands, queue) = mpsc::channel(1);
        let (has_read, end) = oneshot::channel();
        let session = Session {
            ip,
            options: options.clone(),
            filter: RequestFilter::new(ip, options, subject.list),
            profile: subject.profile,
            serial: subject.serial,
            is_built_in: subject.is_built_in,
            is_admitted: false,
            browser_wait,
            printer_lock: None,
            seat: None,
            tab: None,
            path: String::new(),
            page_with_logout: None,
            attempt: None,
            verdict: None,
            is_locked: false,
        };
        (SessionHandle(commands), SessionTask { has_read, task: tokio::spawn(session.run(queue, end)) })
    }

    /// Waits for the logout. `has_read` says that the profile has found values, which proves the login.
    pub(crate) async fn finish(self, has_read: bool) -> SessionSummary {
        // The task has ended only if it has panicked.
        let _ = self.has_read.send(has_read);
        let crashed = || Some("the web session ended unexpectedly".to_owned());
        self.task.await.unwrap_or_else(|_| SessionSummary { problem: crashed(), ..SessionSummary::default() })
    }
}

/// A session's share of the browser.
struct Seat {
    inner: Arc<Inner>,
    running: Arc<RunningBrowser>,
    context: PageContext,
    _permit: OwnedSemaphorePermit,
    _in_use: UseGuard,
}

struct Session {
    ip: IpAddr,
    options: WebReadOptions,
    filter: RequestFilter,
    profile: String,
    serial: String,
    is_built_in: bool,
    is_admitted: bool,
    browser_wait: watch::Sender<BrowserWait>,
    /// Keeps this node's other sessions away, because many printers have room for only one.
    printer_lock: Option<OwnedMutexGuard<()>>,
    seat: Option<Seat>,
    tab: Option<Tab>,
    /// The path that was opened last.
    path: String,
    /// The page to which the login has led, if it has a logout button.
    page_with_logout: Option<Url>,
    /// The committed attempt whose result is not committed yet.
    attempt: Option<LoginAttempt>,
    verdict: Option<Verdict>,
    /// No further step is allowed.
    is_locked: bool,
}

impl Session {
    async fn run(
        mut self,
        mut queue: mpsc::Receiver<SessionCommand>,
        end: oneshot::Receiver<bool>,
    ) -> SessionSummary {
        while let Some(command) = queue.recv().await {
            match command {
                SessionCommand::Step(step, reply) => drop(reply.send(Box::pin(self.step(&step)).await)),
                SessionCommand::SetCookie(name, value) => self.filter.set_cookie(&name, &value),
            }
        }

        if end.await == Ok(true) && self.verdict == Some(Verdict::Probable) {
            self.verdict = Some(Verdict::Accepted);
        }
        let has_session = matches!(self.verdict, Some(Verdict::Accepted | Verdict::Probable));
        let is_unproven = self.verdict == Some(Verdict::Probable) && self.attempt.is_some();
        Box::pin(self.log_out()).await;
        self.end_attempt().await;
        self.leave_browser(false).await;

        let lines = &self.filter.missing_lines;
        let problem = if !lines.is_empty() {
            Some(format!(
                "the header lacks requests that the printer needs: add `//! {}`",
                lines.join("`, `//! ")
            ))
        } else if has_session && self.needs_logout() {
            tracing::warn!(ip = %self.ip, profile = %self.profile, "the printer did not confirm the logout");
            Some("the printer did not confirm the logout: check the `logout` line".to_owned())
        } else if is_unproven {
            let barred = self.barred(LoginProgress::Unclear);
            Some(format!(
                "{barred}; if it was accepted, name an element of the next page in a `logged-in` line"
            ))
        } else {
            None
        };
        SessionSummary { findings: self.filter.findings(), problem }
    }

    async fn log_out(&mut self) {
        self.filter.phase = Phase::LoggingOut;
        self.filter.begin_step();

        let list = Arc::clone(&self.filter.list);
        if self.needs_logout() && logout_is_plain(&list) && list.logout_control.is_none() {
            self.filter.send_logout().await;
            // The request may have lacked a token that only the page's script adds.
            self.filter.logout_status = self.filter.logout_status.filter(|status| *status != 401);
        }
        if self.needs_logout() {
            drop(tokio::time::timeout(LOGOUT_CLICK_TIMEOUT, self.click_logout()).await);
        }
        if self.needs_logout() {
            self.filter.send_logout().await;
        }
    }

    async fn step(&mut self, step: &SessionStep) -> Result<StepPage, StepError> {
        if self.is_locked {
            return Err(StepError::Profile("the session has ended with an earlier error".to_owned()));
        }
        self.admit().await?;
        self.filter.begin_step();

        if let SessionStep::Fetch(path) = step {
            let url = self.locate(path).await?;
            let page = self.filter.fetch(url).await?.map_err(|line| not_listed(&line))?;
            return Ok(self.fetched_page(path, &page));
        }
        if let SessionStep::Click { .. } = step
            && self.tab.is_none()
        {
            return Err(no_page());
        }

        let (inner, running) = self.enter_browser().await?;
        let shown = tokio::select! {
            shown = tokio::time::timeout(STEP_TIMEOUT, Box::pin(self.browse(step))) => {
                shown.unwrap_or(Err(StepError::Browser(BrowserError::TooSlow)))
            }
            () = running.memory_exceeded(inner.limits.memory) => Err(StepError::Browser(BrowserError::OutOfMemory)),
        };

        if let Err(StepError::Browser(error)) = &shown {
            metrics::counter!("quire_browser_failures_total").increment(1);
            self.is_locked = true;
            if matches!(error, BrowserError::OutOfMemory | BrowserError::Broken(_)) {
                self.leave_browser(true).await;
            }
        }
        self.shown_page(&shown?)
    }

    /// Checks the site's approval, and waits for this node's other session with the printer.
    async fn admit(&mut self) -> Result<(), StepError> {
        if self.is_admitted {
            return Ok(());
        }

        let list = Arc::clone(&self.filter.list);
        let gate = self.options.gate.clone();
        let approval = gate.as_ref().map_or(ListApproval::default(), |gate| gate.approval(self.ip, &list));
        self.filter.is_open = approval.is_open;

        if !approval.is_approved && !self.is_built_in {
            let id = list.id();
            self.options.trace.iter().for_each(|trace| trace.set_needs_approval(id.clone()));
            if let Some(gate) = &gate {
                gate.ask(self.ip, &self.profile, &list).await;
            }
            if !approval.is_open {
                return Err(StepError::Site(format!(
                    "the site has not approved request list {id}: it can do so under Approvals in its console, or \
                     with `quire approvals approve {id}`"
                )));
            }
        }

        if let Some(inner) = self.inner() {
            let _waiting = BrowserWaitGuard::new(&self.browser_wait);
            let lock = tokio::time::timeout(QUEUE_TIMEOUT, inner.printer_lock(self.ip).lock_owned()).await;
            self.printer_lock = Some(lock.map_err(|_| BrowserError::Busy)?);
        }
        self.is_admitted = true;
        Ok(())
    }

    fn inner(&self) -> Option<Arc<Inner>> {
        self.options.browser.as_ref()?.0.clone()
    }

    async fn enter_browser(&mut self) -> Result<(Arc<Inner>, Arc<RunningBrowser>), BrowserError> {
        let inner = self.inner().ok_or(BrowserError::Off)?;
        if let Some(seat) = &self.seat {
            return Ok((inner, Arc::clone(&seat.running)));
        }

        let in_use = UseGuard(Arc::clone(&inner));
        let _waiting = BrowserWaitGuard::new(&self.browser_wait);
        let permit = tokio::time::timeout(QUEUE_TIMEOUT, Arc::clone(&inner.pages).acquire_owned()).await;
        // The semaphore is never closed.
        let permit = permit.map_err(|_| BrowserError::Busy)?.map_err(|_| BrowserError::Off)?;
        let running = inner.ensure_running().await?;

        let context = match PageContext::open(&running, self.ip.to_string()).await {
            Ok(context) => context,
            Err(error) => {
                inner.terminate(&running).await;
                return Err(error);
            }
        };
        self.seat = Some(Seat {
            inner: Arc::clone(&inner),
            running: Arc::clone(&running),
            context,
            _permit: permit,
            _in_use: in_use,
        });
        Ok((inner, running))
    }

    async fn leave_browser(&mut self, is_unusable: bool) {
        self.tab = None;
        let Some(seat) = self.seat.take() else { return };
        if is_unusable || !seat.context.close().await {
            seat.inner.terminate(&seat.running).await;
        }
    }

    async fn browse(&mut self, step: &SessionStep) -> Result<PageState, StepError> {
        match step {
            SessionStep::Fetch(path) | SessionStep::Open(path) => self.open_page(path).await,
            SessionStep::Login(login) => self.log_in(login).await,
            SessionStep::Click { selector, awaited } => self.click(selector, awaited.as_deref()).await,
        }
    }

    async fn locate(&mut self, path: &str) -> Result<Url, StepError> {
        if self.filter.pattern_of(path).is_none() {
            let line = redact::request_line("GET", path, "", &|_| false);
            self.filter.trace(line.clone(), RequestOutcome::Blocked);
            return Err(not_listed(&line));
        }
        Ok(self.filter.locate(path).await?)
    }

    async fn open_page(&mut self, path: &str) -> Result<PageState, StepError> {
        let url = self.locate(path).await?;
        if self.tab.is_none()
            && let Some(seat) = &self.seat
        {
            self.tab = Some(Tab::open(&seat.context).await?);
        }
        let Some(tab) = &mut self.tab else { return Err(no_page()) };

        path.clone_into(&mut self.path);
        tab.navigate(&mut self.filter, &url).await?;
        self.settled_page().await
    }

    async fn click(&mut self, selector: &str, awaited: Option<&str>) -> Result<PageState, StepError> {
        let Some(tab) = &mut self.tab else { return Err(no_page()) };
        tab.blocked_page = None;
        tab.failed_page = None;

        for (action, selector) in
            [("click", selector)].into_iter().chain(awaited.map(|awaited| ("find", awaited)))
        {
            let arguments = serde_json::json!({"selector": selector});
            if let Some(problem) = tab.act_when_ready(&mut self.filter, action, &arguments).await? {
                return Err(StepError::Profile(format!("click: `{selector}`: {problem}")));
            }
        }
        self.settled_page().await
    }

    async fn settled_page(&mut self) -> Result<PageState, StepError> {
        let Some(tab) = &mut self.tab else { return Err(no_page()) };
        let state = tab.settle(&mut self.filter).await?;

        if let Some(line) = &tab.blocked_page {
            return Err(not_listed(line));
        }
        if let Some(error) = tab.failed_page.take() {
            return Err(error.into());
        }
        match &state.problem {
            Some(problem) => {
                Err(StepError::Profile(format!("the header's selectors or the page: {problem}")))
            }
            None => Ok(state),
        }
    }

    fn shown_page(&self, state: &PageState) -> Result<StepPage, StepError> {
        let url = Url::parse(&state.url).ok().filter(|url| url.has_host()).ok_or(BrowserError::LeftDevice)?;
        if state.html.len() > MAX_PAGE_CHARS {
            return Err(BrowserError::TooBig.into());
        }

        Ok(StepPage {
            path: self.path.clone(),
            origin: url.origin().ascii_serialization(),
            pattern: self.pattern_of(&self.path),
            status: self.tab.as_ref().map_or(0, |tab| tab.status),
            html: self.filter.password.remove_from(&state.html),
            text: self.filter.password.remove_from(&state.text),
        })
    }

    fn fetched_page(&self, path: &str, page: &HttpResponse) -> StepPage {
        StepPage {
            path: path.to_owned(),
            origin: page.url.origin().ascii_serialization(),
            pattern: self.pattern_of(path),
            status: page.status,
            html: self.filter.password.remove_from(&page.text()),
            text: String::new(),
        }
    }

    fn pattern_of(&self, path: &str) -> String {
        self.filter.pattern_of(path).map_or(path, |pattern| pattern.target.as_str()).to_owned()
    }
}
