//! Headless Chromium for device pages that need JavaScript: one browser per node, one context per page.
//!
//! All clones of a [`Browser`] share one process. [`Browser::render`] turns a page that an [`HttpSession`]
//! fetched into what a user would see. The browser starts with the first page and exits after an idle period.
//!
//! Invariant: the browser has no network. Its proxy refuses and counts everything, its resolver knows no
//! name, and WebRTC has no UDP. Each request of a page is paused (DevTools' Fetch domain), passes the URL
//! check of `web::http` and is answered from the device's session: GET only, with that session's address,
//! ports, certificate, login and budgets. Chromium therefore has no TLS, no login and no budget of its own.
//! Requests for other hosts are refused and counted. What Fetch does not see (WebSockets, workers,
//! preconnects) ends at the proxy.
//!
//! A page that takes too long or too much memory, in Chromium or in the node (see `devtools`), is terminated
//! together with its process.
//!
//! Only this node can control the browser: DevTools runs over inherited pipes, and the browser listens on no port. It loads
//! no `file:` URL.

mod devtools;
mod page;
mod process;
mod proxy;

#[cfg(test)]
mod tests;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use chromiumoxide::cdp::browser_protocol::browser::GetVersionParams;
use reqwest::Url;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Semaphore, watch};

use super::http::{HttpResponse, HttpSession};
use process::{PageContext, RunningBrowser};

/// Pages at the same time. A page was measured at some 70 MB beside the 250 MB of the browser itself.
const MAX_OPEN_PAGES: usize = 2;
/// How long a page may take, from the first request to the last of its scripts.
const PAGE_TIMEOUT: Duration = Duration::from_secs(15);
/// Memory limit for all browser processes together: twice what two large pages were measured to use.
const MAX_MEMORY_BYTES: u64 = 1 << 30;
/// How often the browser's memory use is checked.
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time limit for closing a finished page. After that the browser is terminated, too.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a page may wait for a slot: long enough for sixteen of the slowest pages ahead of it.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the browser waits for another page before it ends.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The result of rendering a page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BrowserOutput {
    /// The document as the page's scripts left it, its frames behind it.
    pub html: String,
    /// What a reader sees of it.
    pub text: String,
    /// Requests of the page that were refused, because they were for somebody else or would have written.
    pub refused: u32,
}

/// Why a page was not rendered.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BrowserError {
    /// `[http] chromium = false`, or no node that runs.
    #[error("pages that need JavaScript are switched off ([http] chromium)")]
    Off,
    /// Not installed.
    #[error("{}", quire_platform::advice::NO_BROWSER)]
    Missing,
    /// It does not start or does not talk.
    #[error("Chromium does not work here: {0}")]
    Broken(String),
    /// Longer than a page may take.
    #[error("the page took longer than {} s", PAGE_TIMEOUT.as_secs())]
    TooSlow,
    /// Its scripts or its document are larger than a page's may be.
    #[error("the page is too big")]
    TooBig,
    /// The page navigated away from the device.
    #[error("the page leads off the device")]
    LeftDevice,
    /// The browser's processes exceeded their memory limit, or sent this node too much DevTools traffic.
    #[error("the page took too much memory")]
    OutOfMemory,
    /// Too many other pages came first, here or wherever else it could have been shown.
    #[error("no browser had time for the page")]
    Busy,
    /// Other nodes have a browser, and none of them answered.
    #[error("no node with a browser answers")]
    NoPeerAnswered,
}

/// Whether a page is waiting for a browser. A script's time limit does not count the time spent waiting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BrowserWait {
    /// The page is not waiting for a browser.
    #[default]
    NotWaiting,
    /// Other pages are ahead, or the browser is starting.
    Waiting,
    /// See [`BrowserError::Busy`] and [`BrowserError::NoPeerAnswered`].
    GaveUp,
}

/// Marks a page as waiting for a browser until it is dropped.
pub(crate) struct BrowserWaitGuard<'t>(&'t watch::Sender<BrowserWait>);

impl<'t> BrowserWaitGuard<'t> {
    pub(crate) fn new(turn: &'t watch::Sender<BrowserWait>) -> BrowserWaitGuard<'t> {
        turn.send_replace(BrowserWait::Waiting);
        BrowserWaitGuard(turn)
    }
}

impl Drop for BrowserWaitGuard<'_> {
    fn drop(&mut self) {
        self.0.send_replace(BrowserWait::NotWaiting);
    }
}

/// The browser of a node; cheap to clone.
#[derive(Clone)]
pub struct Browser(Option<Arc<Inner>>);

struct Inner {
    /// Directory in which Chromium's profiles are created and removed.
    profile_dir: PathBuf,
    pages: Semaphore,
    running: Mutex<Option<Arc<RunningBrowser>>>,
    /// Uses that ended: tells an idle browser from one that was wanted since.
    ended: AtomicU64,
    bounds: BrowserLimits,
}

/// Limits that tests lower.
#[derive(Clone, Copy)]
struct BrowserLimits {
    memory: u64,
    page: Duration,
    idle: Duration,
}

impl fmt::Debug for Browser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() { "Browser" } else { "Browser(off)" })
    }
}

impl Browser {
    /// None, where nobody may start one.
    pub fn off() -> Browser {
        Browser(None)
    }

    /// The browser of the node with this data directory. It does not start before the first page.
    pub fn new(data_dir: &Path) -> Browser {
        Browser::with_limits(
            data_dir,
            BrowserLimits { memory: MAX_MEMORY_BYTES, page: PAGE_TIMEOUT, idle: IDLE_TIMEOUT },
        )
    }

    fn with_limits(data_dir: &Path, bounds: BrowserLimits) -> Browser {
        Browser(Some(Arc::new(Inner {
            profile_dir: data_dir.join("browser"),
            pages: Semaphore::new(MAX_OPEN_PAGES),
            running: Mutex::default(),
            ended: AtomicU64::new(0),
            bounds,
        })))
    }

    /// Whether a browser that can be confined is installed on this machine.
    pub fn is_installed() -> bool {
        quire_platform::browser::BrowserProgram::find().is_some()
    }

    /// Renders a page that `visit` fetched; its subresources are fetched by the same session. Returns at most
    /// `most` bytes of HTML. Reports through `turn` while it waits for a browser.
    ///
    /// # Errors
    /// See [`BrowserError`].
    pub async fn render(
        &self,
        visit: &mut HttpSession,
        page: &HttpResponse,
        most: usize,
        turn: &watch::Sender<BrowserWait>,
    ) -> Result<BrowserOutput, BrowserError> {
        let inner = self.0.as_ref().ok_or(BrowserError::Off)?;
        let _wanted = UseGuard(Arc::clone(inner));
        let waiting = BrowserWaitGuard::new(turn);
        let place = tokio::time::timeout(QUEUE_TIMEOUT, inner.pages.acquire()).await;
        // Never closed.
        let _place = place.map_err(|_| BrowserError::Busy)?.map_err(|_| BrowserError::Off)?;
        let running = inner.ensure_running().await?;
        drop(waiting);
        let context = match PageContext::open(&running, authority(&page.url)).await {
            Ok(context) => context,
            Err(miss) => {
                inner.terminate(&running).await;
                return Err(miss);
            }
        };
        let outcome = tokio::select! {
            shown = tokio::time::timeout(inner.bounds.page, page::render(&context, visit, page, most)) => {
                match running.devtools.has_exceeded_limit() {
                    true => Err(BrowserError::OutOfMemory),
                    false => shown.unwrap_or(Err(BrowserError::TooSlow)),
                }
            }
            () = running.memory_exceeded(inner.bounds.memory) => Err(BrowserError::OutOfMemory),
        };
        let is_lost = matches!(outcome, Err(BrowserError::OutOfMemory | BrowserError::Broken(_)));
        if is_lost || !context.close().await {
            inner.terminate(&running).await;
        }
        if let Err(miss) = &outcome {
            metrics::counter!("quire_browser_failures_total").increment(1);
            tracing::debug!(url = %page.url, %miss, "a page was not shown");
        }
        outcome
    }

    /// Starts the browser, unless it runs, and answers its version. No page is opened.
    ///
    /// # Errors
    /// See [`BrowserError`].
    pub async fn probe(&self) -> Result<String, BrowserError> {
        let inner = self.0.as_ref().ok_or(BrowserError::Off)?;
        let _wanted = UseGuard(Arc::clone(inner));
        // Never closed.
        let _place = inner.pages.acquire().await.map_err(|_| BrowserError::Off)?;
        let running = inner.ensure_running().await?;
        match tokio::time::timeout(CLOSE_TIMEOUT, running.devtools.execute(GetVersionParams::default())).await
        {
            Ok(Ok(version)) => Ok(version.product),
            Ok(Err(error)) => Err(BrowserError::Broken(format!("ask for its version: {error}"))),
            Err(_) => Err(BrowserError::Broken("it does not answer".to_owned())),
        }
    }

    /// Ends the browser, if it runs.
    pub async fn close(&self) {
        let Some(inner) = &self.0 else { return };
        if let Some(running) = inner.running.lock().await.take() {
            running.terminate().await;
        }
    }
}

/// One use of the browser, including the wait for a slot. However the use ends, cancellation included, the
/// browser exits once it has then been idle for a while.
struct UseGuard(Arc<Inner>);

impl Drop for UseGuard {
    fn drop(&mut self) {
        let inner = Arc::clone(&self.0);
        let seen = inner.ended.fetch_add(1, Ordering::Relaxed) + 1;
        // Without a runtime the node ends, and Chromium with it.
        let Ok(runtime) = Handle::try_current() else { return };
        runtime.spawn(async move {
            tokio::time::sleep(inner.bounds.idle).await;
            let mut slot = inner.running.lock().await;
            let unused = inner.ended.load(Ordering::Relaxed) == seen
                && inner.pages.available_permits() == MAX_OPEN_PAGES;
            if unused && let Some(running) = slot.take() {
                running.terminate().await;
            }
        });
    }
}

/// Host and port as a request to a proxy names them: a default port is not named but in CONNECT.
fn authority(url: &Url) -> String {
    let host = url.host_str().unwrap_or_default();
    let port = if url.scheme() == "https" { url.port_or_known_default() } else { url.port() };
    port.map_or(host.to_owned(), |port| format!("{host}:{port}"))
}

impl Inner {
    /// The running browser; starts one if there is none.
    async fn ensure_running(&self) -> Result<Arc<RunningBrowser>, BrowserError> {
        let mut slot = self.running.lock().await;
        if let Some(running) = slot.as_ref().filter(|running| running.is_alive()) {
            return Ok(Arc::clone(running));
        }
        if let Some(dead) = slot.take() {
            dead.terminate().await;
        }
        let running = Arc::new(RunningBrowser::start(&self.profile_dir).await?);
        *slot = Some(Arc::clone(&running));
        Ok(running)
    }

    /// Terminates this browser, so that the next page gets a fresh one.
    async fn terminate(&self, running: &Arc<RunningBrowser>) {
        let mut slot = self.running.lock().await;
        slot.take_if(|current| Arc::ptr_eq(current, running));
        running.terminate().await;
    }
}
