//! The Chromium process: confined start, memory measurement, killing its process group, removing its profile.
//!
//! The browser exits with this node, however the node ends (`quire_platform::browser`). On Linux that is tied to the
//! thread that started the process, so a dedicated thread starts the browser and waits for it.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use chromiumoxide::cdp::browser_protocol::browser::BrowserContextId;
use chromiumoxide::cdp::browser_protocol::fetch::{
    self, EventRequestPaused, FailRequestParams, RequestPattern,
};
use chromiumoxide::cdp::browser_protocol::network::ErrorReason;
use chromiumoxide::cdp::browser_protocol::target::{
    CreateBrowserContextParams, CreateTargetParams, DisposeBrowserContextParams,
};
use quire_platform::DevToolsPipes;
use quire_platform::browser::{self, BrowserProgram, ProcessGroup};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::devtools::{DevToolsError, DevToolsEvents, DevToolsSession};
use super::proxy::RefusingProxy;
use super::{BrowserError, CLOSE_TIMEOUT, MEMORY_POLL_INTERVAL};

/// Time limit for Chromium to answer its first command. A first start on a busy machine was seen to take 9 s.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for opening a context. A browser that has just started on a busy machine was seen to take over 2 s.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
const REMOVE_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// JavaScript heap limit of a page, in megabytes. The process of a page that needs more is terminated.
const MAX_HEAP_MB: u32 = 128;

/// Proxy bypass list that exempts no host. Without it, loopback would bypass the proxy.
const NO_PROXY_BYPASS: &str = "<-loopback>";

/// The fixed command-line flags. They leave Chromium no network, and turn off the features that would look for one.
const FLAGS: &[&str] = &[
    "--headless",
    "--remote-debugging-pipe",
    "--host-resolver-rules=MAP * ~NOTFOUND , EXCLUDE 127.0.0.1",
    "--force-webrtc-ip-handling-policy=disable_non_proxied_udp",
    "--disable-quic",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-default-apps",
    "--disable-domain-reliability",
    "--disable-sync",
    "--disable-extensions",
    "--disable-client-side-phishing-detection",
    "--disable-search-engine-choice-screen",
    "--no-first-run",
    "--no-default-browser-check",
    "--no-pings",
    "--metrics-recording-only",
    "--disable-breakpad",
    "--block-new-web-contents",
    "--deny-permission-prompts",
    "--disable-notifications",
    "--disable-3d-apis",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--mute-audio",
    "--password-store=basic",
    "--use-mock-keychain",
    "--window-size=1280,1024",
    "--disable-features=MediaRouter,DialMediaRouteProvider,OptimizationHints,OptimizationGuideModelDownloading,\
     Translate,AutofillServerCommunication,CertificateTransparencyComponentUpdater,HttpsUpgrades,\
     HttpsFirstBalancedModeAutoEnable,LocalNetworkAccessChecks,WebRtcHideLocalIpsWithMdns",
];

/// Connects to a starting browser, and blocks `file:` in all its pages: it may run as the user who owns the node's keys.
/// Without a timeout, a silent browser would block every page and every read that waits for one.
pub(super) async fn connect_devtools(
    pipes: DevToolsPipes,
    timeout: Duration,
) -> Result<DevToolsSession, String> {
    let (devtools, events) =
        DevToolsSession::connect(pipes).map_err(|error| format!("cannot connect to it: {error}"))?;
    tokio::spawn(refuse_requests(devtools.clone(), events));

    let files = RequestPattern::builder().url_pattern("file:*").build();
    let intercept_files = fetch::EnableParams::builder().pattern(files).build();
    match tokio::time::timeout(timeout, devtools.execute(intercept_files)).await {
        Ok(Ok(_)) => Ok(devtools),
        Ok(Err(DevToolsError::Closed)) => Err("it ended".to_owned()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("it does not start".to_owned()),
    }
}

/// Fails every request that the session pauses, until the browser exits.
async fn refuse_requests(devtools: DevToolsSession, mut events: DevToolsEvents) {
    while let Some(message) = events.recv().await {
        if let Some(paused) = message.event::<EventRequestPaused>() {
            metrics::counter!("quire_browser_refused_total").increment(1);
            let refusal = FailRequestParams::new(paused.request_id, ErrorReason::BlockedByClient);
            drop(devtools.execute(refusal).await);
        }
    }
}

pub(super) struct RunningBrowser {
    pub(super) devtools: DevToolsSession,
    process: Process,
    /// The proxy of the browser itself. Each page has its own.
    _proxy: RefusingProxy,
}

impl RunningBrowser {
    /// Starts the first installed browser that works, with a new profile directory under `parent_dir`. The error is that
    /// of the preferred one.
    pub(super) async fn start(parent_dir: &Path) -> Result<RunningBrowser, BrowserError> {
        let mut first_error = None;
        for program in BrowserProgram::installed() {
            match RunningBrowser::start_program(&program, parent_dir).await {
                Ok(running) => return Ok(running),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(first_error.unwrap_or(BrowserError::Missing))
    }

    async fn start_program(
        program: &BrowserProgram,
        parent_dir: &Path,
    ) -> Result<RunningBrowser, BrowserError> {
        let broken =
            |what: &str, reason: &dyn std::fmt::Display| BrowserError::Broken(format!("{what}: {reason}"));
        let proxy =
            RefusingProxy::open(None).await.map_err(|error| broken("cannot open its proxy", &error))?;
        let profile = ProfileDir::create(parent_dir)
            .map_err(|error| broken("cannot create its temporary directory", &error))?;

        let mut command =
            program.command(&profile.path).map_err(|error| broken("cannot find its user", &error))?;
        command.args(FLAGS);
        command
            .arg(format!("--proxy-server=http://{}", proxy.address))
            .arg(format!("--proxy-bypass-list={NO_PROXY_BYPASS}"));
        command.arg(format!("--user-data-dir={}", profile.path.join("data").display()));
        command.arg(format!("--js-flags=--max-old-space-size={MAX_HEAP_MB}")).arg("about:blank");
        let log = std::fs::File::create(profile.path.join("log"))
            .map_err(|error| broken("cannot open its log", &error))?;
        command.stderr(log);

        let (process, pipes) =
            Process::start(command, profile).await.map_err(|error| broken("cannot start it", &error))?;
        let devtools = connect_devtools(pipes, START_TIMEOUT)
            .await
            .map_err(|what| broken(&what, &process.failure_line()))?;

        tracing::info!(pid = process.pid, "started Chromium for pages that need JavaScript");
        Ok(RunningBrowser { devtools, process, _proxy: proxy })
    }

    pub(super) fn is_alive(&self) -> bool {
        !self.process.exited.is_cancelled() && !self.devtools.is_closed()
    }

    /// Kills the browser and waits until it has exited.
    pub(super) async fn terminate(&self) {
        self.process.terminate().await;
    }

    /// Resolves when the browser's processes use more than `max_bytes` bytes.
    pub(super) async fn memory_exceeded(&self, max_bytes: u64) {
        while self.process.group.memory_bytes() <= max_bytes {
            tokio::time::sleep(MEMORY_POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
impl RunningBrowser {
    /// The IDs of the browser's processes.
    pub(super) fn processes(&self) -> Vec<u32> {
        self.process.group.members()
    }

    pub(super) fn group(&self) -> i32 {
        self.process.pid.cast_signed()
    }

    pub(super) fn profile(&self) -> PathBuf {
        self.process.profile.path.clone()
    }
}

/// The browser context of one page, isolated from all others. Dropping it closes the context and its pages.
pub(super) struct PageContext {
    running: Arc<RunningBrowser>,
    id: BrowserContextId,
    /// Receives the page's requests that the Fetch domain does not intercept.
    pub(super) proxy: RefusingProxy,
    /// Bytes of DevTools traffic since the context was opened.
    traffic: Arc<AtomicUsize>,
    is_open: bool,
}

impl PageContext {
    /// Opens a context for the pages of the device at `device_authority` (host and port).
    pub(super) async fn open(
        running: &Arc<RunningBrowser>,
        device_authority: String,
    ) -> Result<PageContext, BrowserError> {
        let traffic = running.devtools.track_page();
        let proxy = RefusingProxy::open(Some(device_authority))
            .await
            .map_err(|error| BrowserError::Broken(format!("cannot open a proxy: {error}")))?;

        let params = CreateBrowserContextParams::builder()
            .dispose_on_detach(true)
            .proxy_server(format!("http://{}", proxy.address))
            .proxy_bypass_list(NO_PROXY_BYPASS)
            .build();
        match tokio::time::timeout(OPEN_TIMEOUT, running.devtools.execute(params)).await {
            Ok(Ok(created)) => {
                let id = created.browser_context_id;
                Ok(PageContext { running: Arc::clone(running), id, proxy, traffic, is_open: true })
            }
            Ok(Err(error)) => Err(BrowserError::Broken(format!("cannot open a browser context: {error}"))),
            Err(_) => Err(BrowserError::Broken("it does not answer".to_owned())),
        }
    }

    /// Opens a blank page.
    pub(super) async fn new_page(&self) -> Result<(DevToolsSession, DevToolsEvents), DevToolsError> {
        let mut target = CreateTargetParams::new("about:blank");
        target.browser_context_id = Some(self.id.clone());
        let created = self.running.devtools.execute(target).await?;
        self.running.devtools.attach(created.target_id).await
    }

    /// Closes the context's pages. Returns true if the browser confirms it.
    pub(super) async fn close(mut self) -> bool {
        self.is_open = false;
        dispose(&self.running, self.id.clone()).await
    }
}

impl Drop for PageContext {
    /// Closes the context in the background, if the task that rendered the page was cancelled.
    fn drop(&mut self) {
        if !self.is_open {
            return;
        }

        let running = Arc::clone(&self.running);
        let id = self.id.clone();
        let traffic = Arc::clone(&self.traffic);
        tokio::spawn(async move {
            if !dispose(&running, id).await {
                running.terminate().await;
            }
            // The traffic limit applies until the page is closed.
            drop(traffic);
        });
    }
}

async fn dispose(running: &RunningBrowser, id: BrowserContextId) -> bool {
    let disposed = running.devtools.execute(DisposeBrowserContextParams::new(id));
    matches!(tokio::time::timeout(CLOSE_TIMEOUT, disposed).await, Ok(Ok(_)))
}

/// Chromium's processes, which form a process group of their own.
struct Process {
    pid: u32,
    group: ProcessGroup,
    /// Cancelled when the main process has exited.
    exited: CancellationToken,
    profile: ProfileDir,
}

impl Process {
    async fn start(command: Command, profile: ProfileDir) -> std::io::Result<(Process, DevToolsPipes)> {
        let exited = CancellationToken::new();
        let signal_exit = exited.clone();
        let (send_started, started) = oneshot::channel();

        std::thread::Builder::new().name("browser".to_owned()).spawn(move || {
            match ProcessGroup::spawn(command) {
                Ok((mut child, group, pipes)) => {
                    drop(send_started.send(Ok((child.id(), group, pipes))));
                    // This thread lives exactly as long as Chromium.
                    drop(child.wait());
                }
                Err(error) => drop(send_started.send(Err(error))),
            }
            signal_exit.cancel();
        })?;

        let (pid, group, pipes) = started
            .await
            .map_err(|_| std::io::Error::other("the thread that starts it ended unexpectedly"))??;
        Ok((Process { pid, group, exited, profile }, pipes))
    }

    fn failure_line(&self) -> String {
        let log = std::fs::read(self.profile.path.join("log")).unwrap_or_default();
        failure_line(&String::from_utf8_lossy(&log))
    }

    fn kill(&self) {
        if !self.exited.is_cancelled() {
            self.group.kill();
        }
    }

    async fn terminate(&self) {
        self.kill();
        if tokio::time::timeout(CLOSE_TIMEOUT, self.exited.cancelled()).await.is_err() {
            tracing::warn!(
                pid = self.pid,
                "Chromium did not exit after it was killed; it may still use memory"
            );
        }

        let path = self.profile.path.clone();
        drop(tokio::task::spawn_blocking(move || remove_profile(&path)).await);
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        remove_profile(&self.profile.path);
    }
}

/// The line of Chromium's log that says why it ended. Its crash handler and its child processes write further lines.
pub(super) fn failure_line(log: &str) -> String {
    let is_cause = |line: &&str| line.contains("FATAL") || line.contains("sandbox!");
    let is_message =
        |line: &&str| !line.trim().is_empty() && !line.contains("dbus") && !line.contains("crashpad");

    let line = log.lines().find(is_cause).or_else(|| log.lines().rev().find(is_message));
    line.unwrap_or("no message in its log").chars().take(300).collect()
}

/// The directory that a browser writes to.
struct ProfileDir {
    path: PathBuf,
}

const PROFILE_PREFIX: &str = "quire-browser-";

impl ProfileDir {
    /// Creates a new directory, and removes those that killed nodes left behind.
    fn create(parent_dir: &Path) -> std::io::Result<ProfileDir> {
        static COUNT: AtomicU32 = AtomicU32::new(0);

        let parent_dir = browser::homes_dir(parent_dir)?;
        std::fs::create_dir_all(&parent_dir)?;
        remove_stale_profiles(&parent_dir);

        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let path = parent_dir.join(format!("{PROFILE_PREFIX}{}-{count}", std::process::id()));
        browser::create_home(&path)?;
        Ok(ProfileDir { path })
    }
}

/// Removes the profiles of processes that are gone.
fn remove_stale_profiles(parent_dir: &Path) {
    for entry in std::fs::read_dir(parent_dir).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let pid = name
            .to_str()
            .and_then(|name| name.strip_prefix(PROFILE_PREFIX)?.split('-').next()?.parse::<u32>().ok());
        if pid.is_some_and(|pid| !browser::process_exists(pid)) {
            remove_profile(&entry.path());
        }
    }
}

/// Removes a profile directory, with retries, because Chromium's last processes may still write while they exit.
fn remove_profile(path: &Path) {
    for _ in 0..20 {
        match std::fs::remove_dir_all(path) {
            Ok(()) => return,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return,
            Err(_) => std::thread::sleep(REMOVE_RETRY_INTERVAL),
        }
    }

    tracing::warn!(path = %path.display(), "cannot delete Chromium's temporary directory; it still uses disk space");
}
