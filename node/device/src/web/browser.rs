//! Headless Chromium for pages that are nothing without JavaScript: one browser a node, one context a page.
//!
//! The door: [`Browser`], which every clone shares; [`Browser::show`] turns a page that a [`Visit`] fetched into what a
//! reader would see. The browser starts with the first page and ends when none was wanted for a while.
//!
//! Architecture Invariant: the browser has no network. Its proxy refuses everything, its resolver knows no name, and
//! each request of a page is answered here, from the one confined client (`http`): GET, one address, its ports, its
//! certificate, its login, its budgets. What is for anybody else is refused and counted. A page that takes too long or
//! too much memory, there or here (`link`), is ended, with its process.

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

use reqwest::Url;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Semaphore, watch};

use super::http::{HttpResponse, HttpSession};
use process::{PageContext, RunningBrowser};

/// Pages at the same time. A page was measured at some 70 MB beside the 250 MB of the browser itself.
const MAX_OPEN_PAGES: usize = 2;
/// How long a page may take, from the first request to the last of its scripts.
const PAGE_TIMEOUT: Duration = Duration::from_secs(15);
/// What all processes of the browser may hold together, octets: twice what two large pages were seen to take.
const MAX_MEMORY_BYTES: u64 = 1 << 30;
/// How often that is looked at.
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a page that is done with may take to go away; then the browser goes, too.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a page may wait for its turn: sixteen of the slowest may come before it.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the browser waits for another page before it ends.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// What a page came to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BrowserOutput {
    /// The document as the page's scripts left it, its frames behind it.
    pub html: String,
    /// What a reader sees of it.
    pub text: String,
    /// Requests of the page that were refused, because they were for somebody else or would have written.
    pub refused: u32,
}

/// Why a page was not shown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BrowserError {
    /// `[http] chromium = false`, or no node that runs.
    #[error("pages that need JavaScript are switched off ([http] chromium)")]
    Off,
    /// Not installed.
    #[error("Chromium is not installed on this node (Debian: apt install chromium), or setpriv is not")]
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
    /// It does not stay on the device.
    #[error("the page leads off the device")]
    LeftDevice,
    /// The browser's processes hold more than they may, or told this node more than it takes.
    #[error("the page took too much memory")]
    OutOfMemory,
    /// Too many other pages came first, here or wherever else it could have been shown.
    #[error("no browser had time for the page")]
    Busy,
    /// Other nodes have a browser, and none of them answered.
    #[error("no node with a browser answers")]
    NoPeerAnswered,
}

/// How a page stands with the browsers that could show it. Whoever counts the seconds of its reader leaves out those in which
/// it waits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BrowserWait {
    /// It waits for no browser.
    #[default]
    NotWaiting,
    /// Other pages come first, or the browser starts.
    Waiting,
    /// See [`BrowserMiss::Busy`] and [`BrowserMiss::Silent`].
    GaveUp,
}

/// A page waits for a browser until this is dropped.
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
    /// Where profiles are made and removed.
    profile_dir: PathBuf,
    pages: Semaphore,
    running: Mutex<Option<Arc<RunningBrowser>>>,
    /// Uses that ended: tells an idle browser from one that was wanted since.
    ended: AtomicU64,
    bounds: BrowserLimits,
}

/// What tests make smaller.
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

    /// Whether this machine has what is needed.
    pub fn is_installed() -> bool {
        process::find_executables().is_some()
    }

    /// What a browser makes of a page that `visit` fetched; the rest of the page is fetched by the same visit. At most
    /// `most` octets of HTML. Tells through `turn` while it waits.
    ///
    /// # Errors
    /// See [`BrowserMiss`].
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
                shown.unwrap_or(Err(BrowserError::TooSlow))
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
    /// See [`BrowserMiss`].
    pub async fn probe(&self) -> Result<String, BrowserError> {
        let inner = self.0.as_ref().ok_or(BrowserError::Off)?;
        let _wanted = UseGuard(Arc::clone(inner));
        // Never closed.
        let _place = inner.pages.acquire().await.map_err(|_| BrowserError::Off)?;
        let running = inner.ensure_running().await?;
        match tokio::time::timeout(CLOSE_TIMEOUT, running.cdp.version()).await {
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

/// One use of the browser, from before it has a place until after. However it ends, its waiter gone included, the browser
/// ends after a while in which nobody wanted it.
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
    /// The browser that runs, started where there is none.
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

    /// Ends this browser, so that the next page gets a fresh one.
    async fn terminate(&self, running: &Arc<RunningBrowser>) {
        let mut slot = self.running.lock().await;
        slot.take_if(|current| Arc::ptr_eq(current, running));
        running.terminate().await;
    }
}
