//! Profiles on a live device: bridges the sandbox, which blocks, to the SNMP engine and the device's pages, which do
//! not.
//!
//! It opens no socket of its own: questions go through the engine, pages through the one confined client (`http`) and
//! the browser that is fed by it, all to the one address that a run was started for.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quire_proto::oid::Oid;
use quire_proto::reading::{Reading, Via};
use quire_snmp::{Credential, Patience, Request, Response, Snmp};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::sandbox::{self, Failed, Limits};
use super::{Device, Known, Page, Rendered, Scripts, WebMiss, WebPath};
use crate::read::driver;
use crate::web::browser::Turn;
use crate::web::http::{Fetched, WebError};
use crate::web::{Asking, Learnt, Pages, RenderMiss};
use crate::{Finished, Miss};

/// Runs the profiles that match over a complete reading, each on what the one before left. One that fails is counted
/// and logged once per version and device family; the reading stays as it was before it, and is marked. What was learnt of
/// the device's web server is the caller's to keep.
pub async fn improve(
    scripts: &Scripts,
    snmp: &Snmp,
    peer: SocketAddr,
    credential: &Arc<Credential>,
    asking: &Asking,
    finished: &mut Finished,
) -> Learnt {
    let learnt = Arc::new(Mutex::new(Learnt::default()));
    // Half a reading is no reading: nothing is built on it.
    let Some(mut reading) = finished.reading.take_if(|_| finished.complete) else { return Learnt::default() };
    let credential = driver::where_found(credential, &finished.plan);
    for profile in scripts.matching(&finished.subject) {
        if !profile.acts {
            // What its header names was asked with the standard.
            scripts.count_run(&profile, None);
            continue;
        }
        let Ok(place) = scripts.running().acquire_owned().await else { break };
        let stop = CancellationToken::new();
        // Whoever waited for the reading may go away: the script then ends, too.
        let _ends = stop.clone().drop_guard();
        let pages = Pages::new(peer.ip(), asking);
        let mut turn = pages.turn();
        let device = Live {
            snmp: snmp.clone(),
            peer,
            credential: Arc::clone(&credential),
            handle: Handle::current(),
            stop: stop.clone(),
            pages,
            learnt: Arc::clone(&learnt),
        };
        let limits = Limits::default();
        let (work, before, known, token) =
            (Arc::clone(&profile), reading.clone(), Known::of(finished), stop.clone());
        let run = tokio::task::spawn_blocking(move || {
            sandbox::run(&work, &before, known, Box::new(device), limits, &token)
        });
        match with_deadline(run, limits, &stop, (&mut turn, place)).await {
            Ok((better, asked)) => {
                scripts.count_run(&profile, None);
                *reading = better;
                finished.plan.also_ask(asked);
            }
            Err(why) => {
                finished.failed = true;
                if *turn.borrow() == Turn::Missed {
                    // No fault of the profile's.
                    tracing::info!(profile = %profile.name, device = %peer, %why, "the next read asks for the page again");
                } else {
                    complain(scripts, &profile, finished.subject.family(), peer, &why);
                }
            }
        }
    }
    finished.reading = Some(reading);
    *learnt.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn with_deadline(
    run: tokio::task::JoinHandle<sandbox::Run>,
    limits: Limits,
    stop: &CancellationToken,
    (turn, place): (&mut watch::Receiver<Turn>, OwnedSemaphorePermit),
) -> Result<(Reading, Vec<(Oid, bool)>), Failed> {
    let (mut run, mut place) = (run, Some(place));
    let seconds = Duration::from_secs(u64::from(limits.seconds));
    let ended = tokio::select! {
        ended = &mut run => ended,
        () = count_down(seconds, turn, &mut place) => {
            stop.cancel();
            run.await
        }
    };
    match ended {
        Ok(run) => run.result.map(|reading| (reading, run.asked)),
        Err(_) => Err(Failed::Script("the script's thread broke off".to_owned())),
    }
}

/// Passes once a script had so much time for itself: while it waits for a browser, others have theirs. Then its place goes to
/// the next one, too, for good: so scripts that need no browser wait for none, and a few more run than there are places.
async fn count_down(
    mut left: Duration,
    turn: &mut watch::Receiver<Turn>,
    place: &mut Option<OwnedSemaphorePermit>,
) {
    loop {
        let waits = *turn.borrow_and_update() == Turn::Waits;
        if waits {
            drop(place.take());
        }
        let since = Instant::now();
        tokio::select! {
            () = tokio::time::sleep(left), if !waits => return,
            changed = turn.changed() => {
                if !waits {
                    left = left.saturating_sub(since.elapsed());
                }
                if changed.is_err() {
                    // It has ended, and waits for nothing any more.
                    return tokio::time::sleep(left).await;
                }
            }
        }
    }
}

fn complain(scripts: &Scripts, profile: &super::Profile, family: &str, peer: SocketAddr, why: &Failed) {
    scripts.count_run(profile, Some(why));
    metrics::counter!("quire_script_failures_total", "profile" => profile.name.clone()).increment(1);
    if scripts.count_failure(profile, family) {
        let (name, version) = (&profile.name, &profile.version);
        tracing::warn!(profile = %name, version = %version, family, device = %peer, %why,
            "a profile failed; the rest of the reading stands; further failures are only counted");
    }
}

/// One device over the wire.
struct Live {
    snmp: Snmp,
    peer: SocketAddr,
    credential: Arc<Credential>,
    handle: Handle,
    stop: CancellationToken,
    pages: Pages,
    /// What all runs of this read learnt.
    learnt: Arc<Mutex<Learnt>>,
}

impl Live {
    /// Waits for the web, but no longer than the script may run.
    fn wait<T>(
        handle: &Handle,
        stop: &CancellationToken,
        work: impl Future<Output = Result<T, WebMiss>>,
    ) -> Result<T, WebMiss> {
        handle.block_on(async {
            tokio::select! {
                () = stop.cancelled() => Err(WebMiss::Silent),
                done = work => done,
            }
        })
    }

    fn note(&self) {
        self.learnt.lock().unwrap_or_else(PoisonError::into_inner).add(&self.pages.learnt());
    }
}

impl Device for Live {
    fn ask(&mut self, request: &Request) -> Result<Response, Miss> {
        let (snmp, stop) = (self.snmp.clone(), self.stop.clone());
        let (peer, credential, request) = (self.peer, Arc::clone(&self.credential), request.clone());
        self.handle.block_on(async move {
            tokio::select! {
                () = stop.cancelled() => Err(Miss::Silent),
                answer = snmp.ask(peer, &credential, request, Patience::Normal) => {
                    answer.map(|answer| answer.response).map_err(driver::miss)
                }
            }
        })
    }

    fn fetch(&mut self, path: &WebPath, most: usize) -> Result<Page, WebMiss> {
        let pages = &mut self.pages;
        let page = Self::wait(&self.handle, &self.stop, async {
            pages
                .fetch(path.as_str(), most)
                .await
                .map_or_else(|error| without(&error, path), |page| Ok(of(&page)))
        });
        self.note();
        page
    }

    fn render(&mut self, path: &WebPath, most: usize) -> Result<Rendered, WebMiss> {
        let pages = &mut self.pages;
        let page = Self::wait(&self.handle, &self.stop, async {
            match pages.render(path.as_str(), most).await {
                Ok((fetched, shown)) => {
                    Ok(Rendered { page: Page { body: shown.html, ..of(&fetched) }, text: shown.text })
                }
                Err(RenderMiss::Web(error)) => {
                    without(&error, path).map(|page| Rendered { page, text: String::new() })
                }
                Err(RenderMiss::Browser(miss)) => Err(WebMiss::Browser(miss.to_string())),
            }
        });
        self.note();
        page
    }

    fn via(&self) -> Via {
        driver::via(&self.credential)
    }
}

fn of(fetched: &Fetched) -> Page {
    let via = if fetched.url.scheme() == "https" { Via::Https } else { Via::Http };
    Page { url: fetched.url.to_string(), status: fetched.status, body: fetched.text(), via }
}

/// What a script is told where there is no page. A login that is missing or wrong is the operator's matter, not the
/// script's: it sees the status that a browser without one would.
fn without(error: &WebError, path: &WebPath) -> Result<Page, WebMiss> {
    match error {
        WebError::WantsLogin | WebError::LoginRefused => {
            Ok(Page { url: path.as_str().to_owned(), status: 401, body: String::new(), via: Via::Http })
        }
        WebError::TooMuch => Err(WebMiss::TooLong),
        WebError::Elsewhere => Err(WebMiss::Elsewhere),
        WebError::Silent | WebError::Garbled | WebError::Status(_) => Err(WebMiss::Silent),
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test]
    async fn what_a_script_waits_for_a_browser_is_not_its_time() {
        let (turn, mut seen) = watch::channel(Turn::Waits);
        let places = Arc::new(Semaphore::new(1));
        let mut place = places.clone().try_acquire_owned().ok();
        let waiting = count_down(Duration::ZERO, &mut seen, &mut place).now_or_never();
        assert!(waiting.is_none(), "others have their turn");
        assert_eq!(places.available_permits(), 1, "and its place");
        turn.send_replace(Turn::Had);
        count_down(Duration::ZERO, &mut seen, &mut place).await;
        turn.send_replace(Turn::Waits);
        drop(turn);
        count_down(Duration::ZERO, &mut seen, &mut place).await;
    }
}
