//! Execution of profiles against a live device.
//!
//! Bridges the blocking sandbox to the async SNMP engine and the device's pages. This module opens no socket.
//! SNMP requests go through the engine, and pages through the confined client (`web::http`) and the browser
//! that it feeds, all to the one address that the run was started for.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quire_proto::reading::{Reading, Via};
use quire_snmp::{Credential, RetryPolicy, Snmp, SnmpRequest, SnmpResponse};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::sandbox::{self, ScriptBudget, ScriptFailure, ScriptRun};
use super::unread_counters::counters_of;
use super::{
    PriorAnswers, Profile, ProfileRegistry, Recording, RenderedScriptPage, ScriptDevice, ScriptPage,
    ScriptPageError, WebPath, apply_run,
};
use crate::mib::color_split;
use crate::read::driver;
use crate::web::browser::BrowserWait;
use crate::web::http::{HttpResponse, WebError};
use crate::web::request_log::AttemptVerdict;
use crate::web::{DevicePages, PageRenderError, WebFindings, WebReadOptions};
use crate::{ReadInterruption, ReadOutcome, RequestMiss};

/// Size limit of a page for a script without SNMP, which meets web servers of any kind. A longer page could not
/// be held in a script's string.
const MAX_PAGE_BYTES_WITHOUT_SNMP: usize = 250 * 1024;

/// Runs the matching profiles over a complete reading, each on the result of the one before. A failure is
/// counted, and logged once per version and device family; the reading stays as it was before that profile,
/// and the outcome is marked. If the device stops answering or a script runs out of time, the outcome becomes
/// incomplete, except as [`WebReadOptions::skips_stalled_profiles`] says. Returns what was learnt about the device's web server, for the caller to keep.
pub async fn apply_profiles(
    scripts: &ProfileRegistry,
    snmp: &Snmp,
    peer: SocketAddr,
    credential: &Arc<Credential>,
    asking: &WebReadOptions,
    finished: &mut ReadOutcome,
) -> WebFindings {
    let mut learnt = WebFindings::default();
    // Half a reading is no reading: nothing is built on it.
    let Some(mut reading) = finished.reading.take_if(|_| finished.complete) else { return learnt };
    let credential = driver::credential_for_context(credential, &finished.plan);
    for profile in scripts.matching(&finished.subject) {
        if !profile.has_code {
            // What its header names was asked with the standard.
            scripts.count_run(&profile, None);
            continue;
        }
        let agent = ScriptAgent { snmp: snmp.clone(), peer, credential: Arc::clone(&credential) };
        let device = (agent, PriorAnswers::of(finished));
        let live = Box::pin(run_to_verdict(scripts, &profile, &reading, device, asking, &mut learnt));
        let (live, stall) = live.await;
        match &live.run.result {
            _ if matches!(stall, Some(ReadInterruption::WebServer | ReadInterruption::Browser)) => {}
            Ok(_) => scripts.count_run(&profile, None),
            // No fault of the profile's.
            Err(why) if live.browser_busy || matches!(why, ScriptFailure::Unanswered(_)) => {
                tracing::debug!(profile = %profile.name, device = %peer, %why, "a profile got no answer");
            }
            Err(why) => report_failure(scripts, &profile, finished.subject.family(), &peer, why),
        }
        if stall.is_some() {
            finished.interruption = stall;
            if !asking.skips_stalled_profiles {
                finished.complete = false;
                break;
            }
            finished.profile_failed = true;
            learnt.unread_counters.extend(counters_of(&profile));
            continue;
        }
        // The script may have gone on without the page.
        finished.profile_failed |= live.web.miss.is_some();
        apply_run(finished, &mut reading, live.run);
        if !finished.complete {
            break;
        }
    }
    color_split::complete(&mut reading);
    finished.reading = Some(reading);
    learnt
}

/// Runs a profile, and once more if a page got no response. Also returns what stalled it, if that was not SNMP.
async fn run_to_verdict(
    scripts: &ProfileRegistry,
    profile: &Arc<Profile>,
    reading: &Reading,
    device: (ScriptAgent, PriorAnswers),
    asking: &WebReadOptions,
    learnt: &mut WebFindings,
) -> (LiveRun, Option<ReadInterruption>) {
    let (ip, (asking, log)) = (device.0.peer.ip(), asking.with_new_log());
    // The log asks for one repeat at most.
    loop {
        let pages = DevicePages::new(ip, &asking.after(learnt));
        let live = run_live(scripts, profile, reading, Some(device.clone()), pages).await;
        learnt.add(&live.web.findings);
        match live.run.result {
            Err(ScriptFailure::Unanswered(_)) => return (live, None),
            Err(ScriptFailure::Budget(ScriptBudget::Seconds, _)) => {
                return (live, Some(ReadInterruption::TimeLimit));
            }
            _ if log.is_out_of_time() => return (live, Some(ReadInterruption::Browser)),
            _ => {}
        }
        if log.is_silent() {
            // The liveness request of a web server. Any response will do, and the log records it.
            let mut pages = DevicePages::new(ip, &WebReadOptions { login: None, ..asking.clone() });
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
pub(super) struct ScriptAgent {
    snmp: Snmp,
    peer: SocketAddr,
    credential: Arc<Credential>,
}

/// What a run learnt about the device's web server.
#[derive(Clone, Default)]
pub(super) struct ScriptWebLog {
    pub(super) findings: WebFindings,
    /// Why the last page that did not arrive is missing.
    pub(super) miss: Option<ScriptPageError>,
}

/// The result of one run over the network.
pub(super) struct LiveRun {
    pub(super) run: ScriptRun,
    pub(super) web: ScriptWebLog,
    /// No browser had time for a page.
    pub(super) browser_busy: bool,
}

/// Runs one profile on `reading`, once the node has a free slot. Without an agent, every SNMP object is absent.
pub(super) async fn run_live(
    scripts: &ProfileRegistry,
    profile: &Arc<Profile>,
    reading: &Reading,
    agent: Option<(ScriptAgent, PriorAnswers)>,
    pages: DevicePages,
) -> LiveRun {
    // The semaphore is never closed.
    let mut place = scripts.run_slots().acquire_owned().await.ok();
    let stop = CancellationToken::new();
    // Whoever waited for the reading may go away: the script then ends, too.
    let _ends = stop.clone().drop_guard();
    let mut turn = pages.watch_browser_wait();
    let log = Arc::new(Mutex::new(ScriptWebLog::default()));
    let (agent, known) = agent.unzip();
    let (awaits_snmp, mut snmp_waits) = watch::channel(false);
    let handle = Handle::current();
    let device = LiveDevice { agent, handle, stop: stop.clone(), awaits_snmp, pages, log: Arc::clone(&log) };
    let limits = scripts.limits();
    let (work, before, token) = (Arc::clone(profile), reading.clone(), stop.clone());
    let run = tokio::task::spawn_blocking(move || {
        sandbox::run(&work, &before, known.unwrap_or_default(), Box::new(device), limits, &token)
    });
    let seconds = Duration::from_secs(u64::from(limits.seconds));
    let run =
        with_deadline(run, run_time_elapsed(seconds, &mut turn, &mut snmp_waits, &mut place), &stop).await;
    let browser_busy = *turn.borrow() == BrowserWait::GaveUp;
    let web = log.lock().unwrap_or_else(PoisonError::into_inner).clone();
    LiveRun { run, web, browser_busy }
}

async fn with_deadline(
    mut run: tokio::task::JoinHandle<ScriptRun>,
    elapsed: impl Future<Output = ()>,
    stop: &CancellationToken,
) -> ScriptRun {
    let ended = tokio::select! {
        biased;
        ended = &mut run => ended,
        () = elapsed => {
            stop.cancel();
            run.await
        }
    };
    ended.unwrap_or_else(|_| {
        ScriptRun::failed(ScriptFailure::Script("the script's thread broke off".to_owned()))
    })
}

/// Resolves when a script has used up its time. Waits for SNMP do not count: the engine's timeouts bound them,
/// and they grow with the node's load. Nor do waits for a browser. A script that waits for one also gives up
/// its slot for good, so that other scripts are not held up, and a few more may run than there are slots.
async fn run_time_elapsed(
    mut left: Duration,
    turn: &mut watch::Receiver<BrowserWait>,
    awaits_snmp: &mut watch::Receiver<bool>,
    place: &mut Option<OwnedSemaphorePermit>,
) {
    loop {
        let awaits_browser = *turn.borrow_and_update() == BrowserWait::Waiting;
        if awaits_browser {
            drop(place.take());
        }
        let (waits, since) = (*awaits_snmp.borrow_and_update() || awaits_browser, Instant::now());
        let changed = tokio::select! {
            biased;
            changed = turn.changed() => changed,
            changed = awaits_snmp.changed() => changed,
            () = tokio::time::sleep(left), if !waits => return,
        };
        if !waits {
            left = left.saturating_sub(since.elapsed());
        }
        if changed.is_err() {
            // It has ended, and waits for nothing any more.
            return tokio::time::sleep(left).await;
        }
    }
}

pub(super) fn report_failure(
    scripts: &ProfileRegistry,
    profile: &Profile,
    family: &str,
    peer: &dyn fmt::Display,
    why: &ScriptFailure,
) {
    scripts.count_run(profile, Some(why));
    metrics::counter!("quire_script_failures_total", "profile" => profile.name.clone()).increment(1);
    if scripts.count_failure(profile, family) {
        let (name, version) = (&profile.name, &profile.version);
        tracing::warn!(profile = %name, version = %version, family, device = %peer, %why,
            "a profile failed; further failures are only counted");
    }
}

/// A device reached over the network.
struct LiveDevice {
    agent: Option<ScriptAgent>,
    handle: Handle,
    stop: CancellationToken,
    awaits_snmp: watch::Sender<bool>,
    pages: DevicePages,
    log: Arc<Mutex<ScriptWebLog>>,
}

impl LiveDevice {
    /// Waits for the web, but no longer than the script may run.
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
        let mut log = self.log.lock().unwrap_or_else(PoisonError::into_inner);
        log.findings.add(&self.pages.findings());
        log.miss = miss.cloned().or(log.miss.take());
    }

    fn page_limit(&self, most: usize) -> usize {
        if self.agent.is_some() { most } else { most.min(MAX_PAGE_BYTES_WITHOUT_SNMP) }
    }

    /// Without SNMP a source is the path alone, as with `web::ews`: a counter then keeps its source when the
    /// device changes its address or port.
    fn name_source(&self, mut page: ScriptPage, path: &WebPath) -> ScriptPage {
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
        answer
    }

    fn fetch(&mut self, path: &WebPath, most: usize) -> Result<ScriptPage, ScriptPageError> {
        let most = self.page_limit(most);
        let pages = &mut self.pages;
        let page = Self::wait(&self.handle, &self.stop, async {
            pages
                .fetch(path.as_str(), most)
                .await
                .map_or_else(|error| page_for_error(&error, path), |page| Ok(to_script_page(&page)))
        });
        self.save_findings(page.as_ref().err());
        page.map(|page| self.name_source(page, path))
    }

    fn render(&mut self, path: &WebPath, most: usize) -> Result<RenderedScriptPage, ScriptPageError> {
        let most = self.page_limit(most);
        let pages = &mut self.pages;
        let page = Self::wait(&self.handle, &self.stop, async {
            match pages.render(path.as_str(), most).await {
                Ok((fetched, shown)) => Ok(RenderedScriptPage {
                    page: ScriptPage { body: shown.html, ..to_script_page(&fetched) },
                    text: shown.text,
                }),
                Err(PageRenderError::Web(error)) => {
                    page_for_error(&error, path).map(|page| RenderedScriptPage { page, text: String::new() })
                }
                Err(PageRenderError::Browser(miss)) => Err(ScriptPageError::Browser(miss.to_string())),
            }
        });
        self.save_findings(page.as_ref().err());
        page.map(|shown| RenderedScriptPage { page: self.name_source(shown.page, path), text: shown.text })
    }

    fn via(&self) -> Via {
        self.agent.as_ref().map_or(Via::SnmpV2c, |agent| driver::protocol_of(&agent.credential))
    }
}

fn to_script_page(fetched: &HttpResponse) -> ScriptPage {
    let via = if fetched.url.scheme() == "https" { Via::Https } else { Via::Http };
    ScriptPage { url: fetched.url.to_string(), status: fetched.status, body: fetched.text(), via }
}

/// What a script gets if there is no page. A missing or wrong login is for the operator to fix, so the script
/// sees the status that a browser without a login would.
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
    async fn what_a_script_waits_for_a_browser_is_not_its_time() {
        let (turn, mut seen) = watch::channel(BrowserWait::Waiting);
        let (_awaits_snmp, mut snmp_waits) = watch::channel(false);
        let places = Arc::new(Semaphore::new(1));
        let mut place = places.clone().try_acquire_owned().ok();
        let waiting = run_time_elapsed(Duration::ZERO, &mut seen, &mut snmp_waits, &mut place).now_or_never();
        assert!(waiting.is_none(), "others have their turn");
        assert_eq!(places.available_permits(), 1, "and its place");
        turn.send_replace(BrowserWait::NotWaiting);
        run_time_elapsed(Duration::ZERO, &mut seen, &mut snmp_waits, &mut place).await;
        turn.send_replace(BrowserWait::Waiting);
        drop(turn);
        run_time_elapsed(Duration::ZERO, &mut seen, &mut snmp_waits, &mut place).await;
    }

    #[tokio::test]
    async fn what_a_script_waits_for_snmp_is_not_its_time() {
        let (_turn, mut seen) = watch::channel(BrowserWait::NotWaiting);
        let (awaits_snmp, mut snmp_waits) = watch::channel(true);
        let mut place = Arc::new(Semaphore::new(1)).try_acquire_owned().ok();
        tokio::select! {
            biased;
            () = run_time_elapsed(Duration::ZERO, &mut seen, &mut snmp_waits, &mut place) => panic!("time is up"),
            () = tokio::time::sleep(Duration::from_millis(20)) => {}
        }
        assert!(place.is_some(), "it keeps its slot, which bounds the threads");
        awaits_snmp.send_replace(false);
        run_time_elapsed(Duration::ZERO, &mut seen, &mut snmp_waits, &mut place).await;
    }
}
