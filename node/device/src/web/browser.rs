//! Headless Chromium for device pages that need JavaScript: one browser per node, one context per page.
//!
//! All clones of a [`Browser`] share one process. [`Browser::render`] turns a page that an [`HttpSession`] fetched
//! into what a user would see. The browser starts with the first page and exits after an idle period.
//!
//! Invariant: the browser has no network. Its proxy refuses and counts everything, its resolver knows no
//! name, and WebRTC has no UDP. Each request of a page is paused (DevTools' Fetch domain), passes the URL
//! check of `web::http` and is answered from the device's session: GET only, with that session's address,
//! ports, certificate, login and budgets. Chromium therefore has no TLS, no login and no budget of its own.
//! A profile with a request list gets a `session` instead, which may also POST.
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
pub(crate) mod session;

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use chromiumoxide::cdp::browser_protocol::browser::GetVersionParams;
use reqwest::Url;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Semaphore, watch};

use super::PageTrace;
use super::http::{HttpResponse, HttpSession};
use process::{PageContext, RunningBrowser};

/// A page was measured to use about 70 MB, on top of the 250 MB of the browser itself.
const MAX_OPEN_PAGES: usize = 2;
/// How long a page may take, from the first request to the last of its scripts.
const PAGE_TIMEOUT: Duration = Duration::from_secs(15);
/// Memory limit for all browser processes together: twice what two large pages were measured to use.
const MAX_MEMORY_BYTES: u64 = 1 << 30;
/// How often the browser's memory use is checked.
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time limit for closing a finished page. After that the browser is terminated, too.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node that stops waits for its sessions.
const LOGOUT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a page may wait for a slot: long enough for sixteen of the slowest pages ahead of it.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the browser waits for another page before it exits.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The result of rendering a page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BrowserOutput {
    /// The document as the page's scripts left it, followed by its frames.
    pub html: String,
    /// The visible text.
    pub text: String,
    /// How many of the page's requests were refused, because they were for another host or could have changed
    /// something.
    pub refused: u32,
}

/// Why a page was not rendered.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BrowserError {
    /// `[http] chromium = false`, or no node is running.
    #[error("pages that need JavaScript are switched off ([http] chromium)")]
    Off,
    #[error("{}", quire_platform::advice::NO_BROWSER)]
    Missing,
    /// Chromium does not start or does not respond.
    #[error("Chromium does not work here: {0}")]
    Broken(String),
    #[error("the page took longer than {} s", PAGE_TIMEOUT.as_secs())]
    TooSlow,
    /// The page's scripts or its document exceed the size limits.
    #[error("the page is too big")]
    TooBig,
    #[error("the page redirects away from the device")]
    LeftDevice,
    /// The browser's processes exceeded their memory limit, or sent this node too much DevTools traffic.
    #[error("the page took too much memory")]
    OutOfMemory,
    /// Too many other pages were queued, on this node and on the others that could have rendered the page.
    #[error("the browser is too busy to load the page")]
    Busy,
    /// Other nodes have a browser, and none of them answered.
    #[error("no node with a browser answers")]
    NoPeerAnswered,
}

/// Whether a page is waiting for a browser. A script's time limit does not count the time spent waiting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BrowserWait {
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
    pub(crate) fn new(wait_state: &'t watch::Sender<BrowserWait>) -> BrowserWaitGuard<'t> {
        wait_state.send_replace(BrowserWait::Waiting);
        BrowserWaitGuard(wait_state)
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
    pages: Arc<Semaphore>,
    /// The locks of the printers that have a session.
    printers: parking_lot::Mutex<HashMap<IpAddr, Weak<Mutex<()>>>>,
    running: Mutex<Option<Arc<RunningBrowser>>>,
    /// Counts finished uses, so that the idle timer can see whether the browser was used while it slept.
    finished_uses: AtomicU64,
    limits: BrowserLimits,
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
    /// A disabled browser, which never starts a process.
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

    fn with_limits(data_dir: &Path, limits: BrowserLimits) -> Browser {
        Browser(Some(Arc::new(Inner {
            profile_dir: data_dir.join("browser"),
            pages: Arc::new(Semaphore::new(MAX_OPEN_PAGES)),
            printers: parking_lot::Mutex::default(),
            running: Mutex::default(),
            finished_uses: AtomicU64::new(0),
            limits,
        })))
    }

    /// Whether a browser that can be confined is installed on this machine.
    pub fn is_installed() -> bool {
        !quire_platform::browser::BrowserProgram::installed().is_empty()
    }

    /// Renders a page that `session` fetched; its subresources are fetched by the same session. Returns at most
    /// `max_bytes` of HTML. `wait_state` shows whether the page is waiting for a browser.
    pub async fn render(
        &self,
        session: &mut HttpSession,
        page: &HttpResponse,
        max_bytes: usize,
        wait_state: &watch::Sender<BrowserWait>,
        trace: Option<&PageTrace>,
    ) -> Result<BrowserOutput, BrowserError> {
        let inner = self.0.as_ref().ok_or(BrowserError::Off)?;
        let _in_use = UseGuard(Arc::clone(inner));

        let waiting = BrowserWaitGuard::new(wait_state);
        let permit = tokio::time::timeout(QUEUE_TIMEOUT, inner.pages.acquire()).await;
        // The semaphore is never closed.
        let _permit = permit.map_err(|_| BrowserError::Busy)?.map_err(|_| BrowserError::Off)?;
        let running = inner.ensure_running().await?;
        drop(waiting);

        let context = match PageContext::open(&running, authority(&page.url)).await {
            Ok(context) => context,
            Err(error) => {
                inner.terminate(&running).await;
                return Err(error);
            }
        };
        let outcome = tokio::select! {
            rendered = tokio::time::timeout(inner.limits.page, page::render(&context, session, page, max_bytes, trace)) => {
                match running.devtools.has_exceeded_limit() {
                    true => Err(BrowserError::OutOfMemory),
                    false => rendered.unwrap_or(Err(BrowserError::TooSlow)),
                }
            }
            () = running.memory_exceeded(inner.limits.memory) => Err(BrowserError::OutOfMemory),
        };

        let is_unusable = matches!(outcome, Err(BrowserError::OutOfMemory | BrowserError::Broken(_)));
        if is_unusable || !context.close().await {
            inner.terminate(&running).await;
        }

        if let Err(error) = &outcome {
            metrics::counter!("quire_browser_failures_total").increment(1);
            tracing::debug!(url = %page.url, miss = %error, "the browser could not load a page");
        }
        outcome
    }

    /// Starts the browser unless it is running, and returns its version. No page is opened.
    pub async fn probe(&self) -> Result<String, BrowserError> {
        let inner = self.0.as_ref().ok_or(BrowserError::Off)?;
        let _in_use = UseGuard(Arc::clone(inner));
        // The semaphore is never closed.
        let _permit = inner.pages.acquire().await.map_err(|_| BrowserError::Off)?;
        let running = inner.ensure_running().await?;

        let version = running.devtools.execute(GetVersionParams::default());
        match tokio::time::timeout(CLOSE_TIMEOUT, version).await {
            Ok(Ok(version)) => Ok(version.product),
            Ok(Err(error)) => Err(BrowserError::Broken(format!("cannot get its version: {error}"))),
            Err(_) => Err(BrowserError::Broken("it does not answer".to_owned())),
        }
    }

    /// Terminates the browser if it is running. Sessions may first log out.
    pub async fn close(&self) {
        let Some(inner) = &self.0 else { return };
        let sessions: Vec<Arc<Mutex<()>>> =
            inner.printers.lock().values().filter_map(Weak::upgrade).collect();
        let deadline = tokio::time::Instant::now() + LOGOUT_TIMEOUT;
        for session in sessions {
            drop(tokio::time::timeout_at(deadline, session.lock_owned()).await);
        }

        self.kill().await;
    }

    pub(crate) async fn kill(&self) {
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
        let uses_so_far = inner.finished_uses.fetch_add(1, Ordering::Relaxed) + 1;

        // Without a runtime the node is exiting, and Chromium exits with it.
        let Ok(runtime) = Handle::try_current() else { return };
        runtime.spawn(async move {
            tokio::time::sleep(inner.limits.idle).await;

            let mut slot = inner.running.lock().await;
            let is_idle = inner.finished_uses.load(Ordering::Relaxed) == uses_so_far
                && inner.pages.available_permits() == MAX_OPEN_PAGES;
            if is_idle && let Some(running) = slot.take() {
                running.terminate().await;
            }
        });
    }
}

/// Host and port as they appear in a request to a proxy. A default port appears only in CONNECT, which HTTPS uses.
fn authority(url: &Url) -> String {
    let host = url.host_str().unwrap_or_default();
    let port = if url.scheme() == "https" { url.port_or_known_default() } else { url.port() };
    port.map_or(host.to_owned(), |port| format!("{host}:{port}"))
}

impl Inner {
    /// The lock that a session with the printer at `ip` holds.
    fn printer_lock(&self, ip: IpAddr) -> Arc<Mutex<()>> {
        let mut printers = self.printers.lock();
        printers.retain(|_, lock| lock.strong_count() > 0);

        let lock = printers.get(&ip).and_then(Weak::upgrade).unwrap_or_default();
        printers.insert(ip, Arc::downgrade(&lock));
        lock
    }

    /// Returns the running browser, and starts one if there is none.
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
