//! Execution of profiles against a live device.
//!
//! Bridges the blocking sandbox to the async SNMP engine and the device's pages. This module opens no socket. SNMP
//! requests go through the engine. Pages go through the confined HTTP client (`web::http`), which also loads them for
//! the browser. All requests go to the one address that the run was started for.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quire_proto::reading::{Reading, Via};
use quire_snmp::{Credential, RetryPolicy, Snmp, SnmpRequest, SnmpResponse};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::attempt::ProfileTrace;
use super::sandbox::{self, ScriptBudget, ScriptFailure, ScriptRun};
use super::unread_counters::counters_of;
use super::{
    PriorAnswers, Profile, ProfileRegistry, ProfileSet, Recording, RenderedScriptPage, ScriptDevice,
    ScriptPage, ScriptPageError, WebPath, apply_run,
};
use super::{marks, trial};
use crate::disclosure;
use crate::mib::color_split;
use crate::read::driver;
use crate::web::browser::session::{
    SessionHandle, SessionStep, SessionSubject, SessionTask, StepError, StepPage,
};
use crate::web::browser::{BrowserError, BrowserWait};
use crate::web::http::{HttpResponse, WebError};
use crate::web::request_log::AttemptVerdict;
use crate::web::{DevicePages, PageRenderError, WebFindings, WebReadOptions};
use crate::{ReadInterruption, ReadOutcome, RequestMiss};

/// Page size limit for a script that runs without SNMP, and may therefore hit any kind of web server. A longer page
/// would not fit into a script's string.
const MAX_PAGE_BYTES_WITHOUT_SNMP: usize = 250 * 1024;
/// A profile that logs in loads several pages, each with its scripts, so it gets more time.
const SESSION_TIME_FACTOR: u32 = 2;

/// Runs the matching profiles over a complete reading, each on the result of the one before.
///
/// A failure is counted, and logged once per version and device family. The reading then stays as it was before
/// that profile, and `profile_failed` is set. If the device stops answering or a script runs out of time, the
/// outcome becomes incomplete, unless [`WebReadOptions::skips_stalled_profiles`] applies.
///
/// If a version on trial matches, the device is then read again with it, without any effect on the outcome's values.
///
/// Returns the findings about the device's web server, which the caller stores.
pub async fn apply_profiles(
    registry: &ProfileRegistry,
    snmp: &Snmp,
    peer: SocketAddr,
    credential: &Arc<Credential>,
    options: &WebReadOptions,
    finished: &mut ReadOutcome,
) -> WebFindings {
    let agent = ScriptAgent { snmp: snmp.clone(), peer, credential: Arc::clone(credential) };
    let mut findings = run_matching(registry, &registry.profiles(), &agent, options, finished).await;

    let on_trial = registry.trial();
    if finished.complete && on_trial.versions.iter().any(|version| version.matches(&finished.subject)) {
        let options = options.after(&findings);
        let read = driver::read(snmp, peer, credential, None, RetryPolicy::Normal, on_trial.all.clone());
        let mut tried = Box::pin(read).await;
        let tried_findings =
            Box::pin(run_matching(registry, &on_trial.all, &agent, &options, &mut tried)).await;

        trial::keep_login_findings(&mut findings, &tried_findings);
        if let (Some(reading), Some(tried)) = (&mut finished.reading, &tried.reading) {
            trial::note_counters(reading, tried);
        }
    }
    findings
}

/// Runs the matching profiles of one set.
async fn run_matching(
    registry: &ProfileRegistry,
    profiles: &ProfileSet,
    agent: &ScriptAgent,
    options: &WebReadOptions,
    finished: &mut ReadOutcome,
) -> WebFindings {
    let mut findings = WebFindings::default();
    // Profiles do not run on an incomplete reading.
    let Some(mut reading) = finished.reading.take_if(|_| finished.complete) else { return findings };

    let ip = agent.peer.ip();
    let credential = driver::credential_for_context(&agent.credential, &finished.plan);
    for profile in profiles.matching(&finished.subject) {
        marks::add(&mut reading, &profile);

        // A split that does not fit is no failed run: a rollback would take it from the model's other printers, too.
        if let Some(check) = &profile.family.split_check
            && let Err(why) = check.apply(&mut reading)
        {
            log_failure(registry, &profile, finished.subject.family(), ip, &why);
        }

        if !profile.has_code {
            // The standard read has already requested the OIDs in this profile's header.
            registry.count_run(&profile, ip, None);
            continue;
        }

        let access = ScriptSnmpAccess {
            agent: ScriptAgent { credential: Arc::clone(&credential), ..agent.clone() },
            prior: PriorAnswers::of(finished),
        };
        let attempt = Box::pin(run_with_retry(registry, &profile, &reading, access, options, &mut findings));
        let (live, stall) = attempt.await;

        match &live.run.result {
            _ if matches!(stall, Some(ReadInterruption::WebServer | ReadInterruption::Browser)) => {
                registry.note_error(&profile, ip, "the web server or the browser stopped answering");
            }
            Ok(_) => registry.count_run(&profile, ip, None),
            // Not the profile's fault, so these are not counted.
            Err(_) if matches!(live.web.miss, Some(ScriptPageError::Site(_))) => {
                live.web.miss.iter().for_each(|why| registry.note_error(&profile, ip, &why.to_string()));
            }
            Err(why) if live.browser_busy || matches!(why, ScriptFailure::Unanswered(_)) => {
                tracing::debug!(profile = %profile.name, device = %ip, %why, "a profile got no answer");
            }
            Err(why) => report_failure(registry, &profile, finished.subject.family(), ip, &reading, why),
        }

        if stall.is_some() {
            finished.interruption = stall;
            if !options.skips_stalled_profiles {
                finished.complete = false;
                break;
            }
            finished.profile_failed = true;
            findings.unread_counters.extend(counters_of(&profile));
            continue;
        }

        // A script may succeed although a page did not load. The read is marked all the same.
        finished.profile_failed |= live.web.miss.is_some();
        apply_run(finished, &mut reading, live.run);
        if !finished.complete {
            break;
        }
    }

    color_split::complete(&mut reading);
    finished.reading = Some(reading);
    findings
}

/// Runs a profile, and retries once if a page request got no response. Also returns what stalled the run, unless
/// that was SNMP.
async fn run_with_retry(
    registry: &ProfileRegistry,
    profile: &Arc<Profile>,
    reading: &Reading,
    access: ScriptSnmpAccess,
    options: &WebReadOptions,
    findings: &mut WebFindings,
) -> (LiveRun, Option<ReadInterruption>) {
    let ip = access.agent.peer.ip();
    let (options, log) = options.with_new_log();

    // The request log returns `Repeat` at most once.
    loop {
        let pages = DevicePages::new(ip, &options.after(findings));
        let live = run_live(registry, profile, reading, Some(access.clone()), pages).await;
        findings.add(&live.web.findings);

        match live.run.result {
            Err(ScriptFailure::Unanswered(_)) => return (live, None),
            Err(ScriptFailure::Budget(ScriptBudget::Seconds, _)) => {
                return (live, Some(ReadInterruption::TimeLimit));
            }
            _ if log.is_out_of_time() => return (live, Some(ReadInterruption::Browser)),
            _ => {}
        }

        if log.is_silent() {
            // Checks whether the web server is alive. Any response will do, and the log records it.
            let mut pages = DevicePages::new(ip, &WebReadOptions { login: None, ..options.clone() });
            drop(pages.fetch("/", MAX_PAGE_BYTES_WITHOUT_SNMP).await);
        }
        match log.end_attempt() {
            AttemptVerdict::Complete => return (live, None),
            AttemptVerdict::Repeat => {}
            AttemptVerdict::CutShort | AttemptVerdict::OutOfTimeAgain => {
                return (live, Some(ReadInterruption::WebServer));
            }
        }
    }
}

/// The SNMP agent that a script may query.
#[derive(Clone)]
struct ScriptAgent {
    snmp: Snmp,
    peer: SocketAddr,
    credential: Arc<Credential>,
}

/// What a script needs to use SNMP: the agent, and the answers of the read before it.
#[derive(Clone)]
pub(super) struct ScriptSnmpAccess {
    agent: ScriptAgent,
    prior: PriorAnswers,
}

/// What a run learnt about the device's web server.
#[derive(Clone, Default)]
pub(super) struct ScriptWebLog {
    pub(super) findings: WebFindings,
    /// The error of the last page that failed to load.
    pub(super) miss: Option<ScriptPageError>,
}

/// The result of one run over the network.
pub(super) struct LiveRun {
    pub(super) run: ScriptRun,
    pub(super) web: ScriptWebLog,
    /// A page was not rendered because all browsers were busy.
    pub(super) browser_busy: bool,
}

/// Runs one profile on `reading`, once the node has a free slot. Without `access`, every SNMP object is absent.
pub(super) async fn run_live(
    registry: &ProfileRegistry,
    profile: &Arc<Profile>,
    reading: &Reading,
    access: Option<ScriptSnmpAccess>,
    pages: DevicePages,
) -> LiveRun {
    // The semaphore is never closed.
    let mut slot = registry.run_slots().acquire_owned().await.ok();
    let stop = CancellationToken::new();
    // Stops the script if the caller drops this future.
    let _stop_on_drop = stop.clone().drop_guard();

    let mut browser_wait = pages.watch_browser_wait();
    let request_log = pages.request_log();
    let log = Arc::new(Mutex::new(ScriptWebLog::default()));
    let (agent, prior) = access.map(|access| (access.agent, access.prior)).unzip();
    let (awaits_snmp, mut snmp_wait) = watch::channel(false);
    let handle = Handle::current();
    let (session, session_task) =
        session_subject(profile, reading).map(|subject| pages.start_session(subject)).unzip();
    let trace = registry.trace_of(profile);
    let device = LiveDevice {
        agent,
        handle,
        stop: stop.clone(),
        awaits_snmp,
        pages,
        session,
        log: Arc::clone(&log),
        trace: trace.clone(),
    };

    let mut limits = registry.limits();
    if profile.requests.is_some() {
        limits.seconds = limits.seconds.saturating_mul(SESSION_TIME_FACTOR);
    }
    let task = {
        let profile = Arc::clone(profile);
        let reading = reading.clone();
        let stop = stop.clone();
        tokio::task::spawn_blocking(move || {
            sandbox::run(&profile, &reading, prior.unwrap_or_default(), Box::new(device), limits, &stop)
        })
    };
    let time_limit = Duration::from_secs(u64::from(limits.seconds));
    let deadline = run_time_elapsed(time_limit, &mut browser_wait, &mut snmp_wait, &mut slot);
    let mut run = with_deadline(task, request_log.extended(deadline), &stop).await;
    drop(slot);

    let mut web = log.lock().clone();
    if let Some(task) = session_task {
        end_session(task, reading, &mut run, &mut web).await;
    }
    trace.finish(&run);

    let browser_busy = *browser_wait.borrow() == BrowserWait::GaveUp;
    LiveRun { run, web, browser_busy }
}

/// `None` unless the profile has a request list.
fn session_subject(profile: &Profile, reading: &Reading) -> Option<SessionSubject> {
    let list = profile.requests.clone()?;
    let is_built_in = ProfileRegistry::shipped().iter().any(|shipped| shipped.sha256 == profile.sha256);
    let serial = reading.facts.serial.clone().unwrap_or_default();
    Some(SessionSubject { profile: profile.name.clone(), list, is_built_in, serial })
}

/// Waits for the logout, and fails the run if the session has had a problem.
async fn end_session(task: SessionTask, before: &Reading, run: &mut ScriptRun, web: &mut ScriptWebLog) {
    let has_read = run.result.as_ref().is_ok_and(|after| {
        after.counters != before.counters
            || after.supplies != before.supplies
            || after.others != before.others
    });
    let summary = task.finish(has_read).await;
    web.findings.add(&summary.findings);

    let Some(problem) = summary.problem else { return };
    match &mut run.result {
        Ok(_) => run.result = Err(ScriptFailure::Script(problem)),
        Err(ScriptFailure::Script(error)) => *error = format!("{problem}; {error}"),
        Err(_) => {}
    }
}

/// Waits for the script's task. If `deadline` resolves first, stops the script and waits for it to end.
async fn with_deadline(
    mut task: tokio::task::JoinHandle<ScriptRun>,
    deadline: impl Future<Output = ()>,
    stop: &CancellationToken,
) -> ScriptRun {
    let joined = tokio::select! {
        biased;
        joined = &mut task => joined,
        () = deadline => {
            stop.cancel();
            task.await
        }
    };
    joined.unwrap_or_else(|_| {
        ScriptRun::failed(ScriptFailure::Script("the profile's thread ended unexpectedly".to_owned()))
    })
}

/// Resolves when a script has used up its time. Time spent waiting for SNMP does not count: the engine's timeouts
/// bound it, and it grows with the node's load. Nor does time spent waiting for a browser. A script that waits for a
/// browser also releases its slot and never takes it back, so that other scripts are not held up. A few more scripts
/// than there are slots may then run.
async fn run_time_elapsed(
    mut remaining: Duration,
    browser_wait: &mut watch::Receiver<BrowserWait>,
    snmp_wait: &mut watch::Receiver<bool>,
    slot: &mut Option<OwnedSemaphorePermit>,
) {
    loop {
        let awaits_browser = *browser_wait.borrow_and_update() == BrowserWait::Waiting;
        if awaits_browser {
            drop(slot.take());
        }

        let is_paused = *snmp_wait.borrow_and_update() || awaits_browser;
        let since = Instant::now();
        let changed = tokio::select! {
            biased;
            changed = browser_wait.changed() => changed,
            changed = snmp_wait.changed() => changed,
            () = tokio::time::sleep(remaining), if !is_paused => return,
        };

        if !is_paused {
            remaining = remaining.saturating_sub(since.elapsed());
        }
        if changed.is_err() {
            // A sender was dropped, so the script has ended and the clock cannot pause again.
            return tokio::time::sleep(remaining).await;
        }
    }
}

/// Counts and logs a failed run on `reading`.
pub(super) fn report_failure(
    registry: &ProfileRegistry,
    profile: &Profile,
    family: &str,
    ip: IpAddr,
    reading: &Reading,
    why: &ScriptFailure,
) {
    // The error reaches the Web Admin, also as a line of the log.
    let error = disclosure::shareable_error(profile, reading, why);

    registry.count_run(profile, ip, Some(&error));
    log_failure(registry, profile, family, ip, &error);
}

fn log_failure(
    registry: &ProfileRegistry,
    profile: &Profile,
    family: &str,
    ip: IpAddr,
    why: &dyn fmt::Display,
) {
    if registry.is_for_try() {
        return;
    }

    metrics::counter!("quire_script_failures_total", "profile" => profile.name.clone()).increment(1);

    if registry.count_failure(profile, family) {
        tracing::warn!(profile = %profile.name, version = %profile.version, family, device = %ip, %why,
            "a profile failed, so its values are missing from the reading; further failures are only \
             counted");
    }
}

/// A device reached over the network.
struct LiveDevice {
    agent: Option<ScriptAgent>,
    handle: Handle,
    stop: CancellationToken,
    awaits_snmp: watch::Sender<bool>,
    pages: DevicePages,
    /// If the profile has a request list, all its pages come from here.
    session: Option<SessionHandle>,
    log: Arc<Mutex<ScriptWebLog>>,
    trace: ProfileTrace,
}

impl LiveDevice {
    /// Blocks on a web request until it ends or the script is stopped.
    fn wait<T>(
        handle: &Handle,
        stop: &CancellationToken,
        work: impl Future<Output = Result<T, ScriptPageError>>,
    ) -> Result<T, ScriptPageError> {
        handle.block_on(async {
            tokio::select! {
                () = stop.cancelled() => Err(ScriptPageError::NoAnswer),
                done = work => done,
            }
        })
    }

    fn save_findings(&self, miss: Option<&ScriptPageError>) {
        let mut log = self.log.lock();
        log.findings.add(&self.pages.findings());
        log.miss = miss.cloned().or(log.miss.take());
    }

    fn page_limit(&self, max_bytes: usize) -> usize {
        if self.agent.is_some() { max_bytes } else { max_bytes.min(MAX_PAGE_BYTES_WITHOUT_SNMP) }
    }

    /// Without SNMP, a source is the path alone, as in `web::ews`. A counter then keeps its source when the device
    /// changes its address or port.
    fn with_source_url(&self, mut page: ScriptPage, path: &WebPath) -> ScriptPage {
        if self.agent.is_none() {
            path.as_str().clone_into(&mut page.url);
        }
        page
    }
}

impl ScriptDevice for LiveDevice {
    fn ask(&mut self, request: &SnmpRequest) -> Result<SnmpResponse, RequestMiss> {
        let Some(ScriptAgent { snmp, peer, credential }) = &self.agent else {
            return Ok(Recording::default().answer(request));
        };

        self.awaits_snmp.send_replace(true);
        let answer = self.handle.block_on(async {
            tokio::select! {
                () = self.stop.cancelled() => Err(RequestMiss::Silent),
                answer = snmp.request(*peer, credential, request.clone(), RetryPolicy::Normal) => {
                    answer.map(|answer| answer.response).map_err(driver::to_request_miss)
                }
            }
        });

        self.awaits_snmp.send_replace(false);
        self.trace.snmp(request, answer.as_ref().ok());
        answer
    }

    fn fetch(&mut self, path: &WebPath, max_bytes: usize) -> Result<ScriptPage, ScriptPageError> {
        self.trace.path(path.as_str());
        if self.session.is_some() {
            return self
                .browse(&SessionStep::Fetch(path.as_str().to_owned()))
                .map(|(_, fetched)| fetched.page);
        }

        let max_bytes = self.page_limit(max_bytes);
        let pages = &mut self.pages;
        let page = Self::wait(&self.handle, &self.stop, async {
            pages
                .fetch(path.as_str(), max_bytes)
                .await
                .map_or_else(|error| page_for_error(&error, path), |page| Ok(to_script_page(&page)))
        });

        self.save_findings(page.as_ref().err());
        page.iter().for_each(|page| self.trace.document(path.as_str(), &page.body));
        page.map(|page| self.with_source_url(page, path))
    }

    fn set_cookie(&mut self, name: &str, value: &str) {
        match &self.session {
            Some(session) => self.handle.block_on(session.set_cookie(name, value)),
            None => self.pages.set_cookie(name, value),
        }
    }

    fn render(&mut self, path: &WebPath, max_bytes: usize) -> Result<RenderedScriptPage, ScriptPageError> {
        self.trace.path(path.as_str());
        if self.session.is_some() {
            return self.browse(&SessionStep::Open(path.as_str().to_owned())).map(|(_, rendered)| rendered);
        }

        let max_bytes = self.page_limit(max_bytes);
        let pages = &mut self.pages;
        let page = Self::wait(&self.handle, &self.stop, async {
            match pages.render(path.as_str(), max_bytes).await {
                Ok((fetched, rendered)) => Ok(RenderedScriptPage {
                    page: ScriptPage { body: rendered.html, ..to_script_page(&fetched) },
                    text: rendered.text,
                }),
                Err(PageRenderError::Web(error)) => {
                    page_for_error(&error, path).map(|page| RenderedScriptPage { page, text: String::new() })
                }
                Err(PageRenderError::Browser(miss)) => Err(ScriptPageError::Browser(miss.to_string())),
            }
        });

        self.save_findings(page.as_ref().err());
        page.iter().for_each(|rendered| self.trace.document(path.as_str(), &rendered.page.body));
        page.map(|rendered| RenderedScriptPage {
            page: self.with_source_url(rendered.page, path),
            text: rendered.text,
        })
    }

    fn browse(&mut self, step: &SessionStep) -> Result<(String, RenderedScriptPage), ScriptPageError> {
        let Some(session) = &self.session else {
            let why = "`login` and `click` need a request list: declare each request in an `//! allow:` line";
            return Err(ScriptPageError::Profile(why.to_owned()));
        };

        if let SessionStep::Login(login) = step {
            login.path.iter().for_each(|path| self.trace.path(path));
        }

        let shown = Self::wait(&self.handle, &self.stop, async { Ok(session.step(step.clone()).await) })?;
        let shown = shown.map_err(|error| match error {
            StepError::Web(WebError::LimitExceeded) => ScriptPageError::TooLong,
            StepError::Web(WebError::OffDevice) => ScriptPageError::OffDevice,
            StepError::Web(_) => ScriptPageError::NoAnswer,
            StepError::Browser(error @ (BrowserError::Off | BrowserError::Missing)) => {
                ScriptPageError::Site(format!("{error}; a request list needs it on the printer's own node"))
            }
            StepError::Browser(error) => {
                self.pages.record_browser_error("session", &error);
                ScriptPageError::Browser(error.to_string())
            }
            StepError::Profile(why) => ScriptPageError::Profile(why),
            StepError::Site(why) => ScriptPageError::Site(why),
        });
        self.save_findings(shown.as_ref().err());

        let StepPage { path, origin, pattern, status, html, text } = shown?;
        self.trace.document(&path, &html);

        let via = if origin.starts_with("https") { Via::Https } else { Via::Http };
        // As in `with_source_url`.
        let url = if self.agent.is_some() { format!("{origin}{pattern}") } else { pattern };
        Ok((path, RenderedScriptPage { page: ScriptPage { url, status, body: html, via }, text }))
    }

    fn via(&self) -> Via {
        self.agent.as_ref().map_or(Via::SnmpV2c, |agent| driver::protocol_of(&agent.credential))
    }
}

fn to_script_page(fetched: &HttpResponse) -> ScriptPage {
    let via = if fetched.url.scheme() == "https" { Via::Https } else { Via::Http };
    ScriptPage { url: fetched.url.to_string(), status: fetched.status, body: fetched.text(), via }
}

/// Maps a web error to what the script gets. A missing or wrong login is for the operator to fix, so the script sees
/// status 401, as a browser without a login would.
fn page_for_error(error: &WebError, path: &WebPath) -> Result<ScriptPage, ScriptPageError> {
    match error {
        WebError::WantsLogin | WebError::LoginRefused => {
            Ok(ScriptPage { url: path.as_str().to_owned(), status: 401, body: String::new(), via: Via::Http })
        }
        WebError::LimitExceeded => Err(ScriptPageError::TooLong),
        WebError::OffDevice => Err(ScriptPageError::OffDevice),
        WebError::NoAnswer | WebError::Garbled | WebError::Status(_) => Err(ScriptPageError::NoAnswer),
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test]
    async fn script_waiting_for_a_browser_pauses_its_timeout_and_frees_its_concurrency_permit() {
        let (browser_sender, mut browser_wait) = watch::channel(BrowserWait::Waiting);
        let (_awaits_snmp, mut snmp_wait) = watch::channel(false);
        let slots = Arc::new(Semaphore::new(1));
        let mut slot = slots.clone().try_acquire_owned().ok();

        let waiting =
            run_time_elapsed(Duration::ZERO, &mut browser_wait, &mut snmp_wait, &mut slot).now_or_never();
        assert!(waiting.is_none(), "the clock is paused");
        assert_eq!(slots.available_permits(), 1, "the slot is released");

        browser_sender.send_replace(BrowserWait::NotWaiting);
        run_time_elapsed(Duration::ZERO, &mut browser_wait, &mut snmp_wait, &mut slot).await;

        browser_sender.send_replace(BrowserWait::Waiting);
        drop(browser_sender);
        run_time_elapsed(Duration::ZERO, &mut browser_wait, &mut snmp_wait, &mut slot).await;
    }

    #[tokio::test]
    async fn script_waiting_for_snmp_pauses_its_timeout_and_keeps_its_concurrency_permit() {
        let (_browser_sender, mut browser_wait) = watch::channel(BrowserWait::NotWaiting);
        let (awaits_snmp, mut snmp_wait) = watch::channel(true);
        let mut slot = Arc::new(Semaphore::new(1)).try_acquire_owned().ok();

        tokio::select! {
            biased;
            () = run_time_elapsed(Duration::ZERO, &mut browser_wait, &mut snmp_wait, &mut slot) => {
                panic!("time is up")
            }
            () = tokio::time::sleep(Duration::from_millis(20)) => {}
        }
        assert!(slot.is_some(), "it keeps its slot, which bounds the threads");

        awaits_snmp.send_replace(false);
        run_time_elapsed(Duration::ZERO, &mut browser_wait, &mut snmp_wait, &mut slot).await;
    }
}
