//! The unanswered HTTP requests of one read, which decide whether its result may be used.
//!
//! A request is missed if an existing server gives no complete response, or reports that it is busy. A port that is
//! closed or filtered has no server, so a request to it is not a miss. Nor is a request whose repeat
//! (`http::repeat`) is answered. An attempt with a miss is repeated once.
//!
//! The log also has what the read's sessions share for repeats: the gap between requests, and the time that was lost.
//!
//! Invariant: a result that follows a miss is used only if both attempts missed the same requests and got
//! responses to others. The device then ignores those pages, and has not just stopped answering. It is
//! also used if both attempts got responses, ran out of time, and found the same values.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use reqwest::Url;
use tokio::time::Instant;

/// How far pauses and dropped requests may extend the time limits of one read. Beyond that, they count as usual.
const MAX_EXTRA_TIME: Duration = Duration::from_secs(60);

/// The scheme and port of a web server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WebServer {
    is_secure: bool,
    port: u16,
}

/// What a read hands on to the next read of the device.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ServerHabits {
    /// The servers that have responded.
    pub(super) servers: BTreeSet<WebServer>,
    /// The time that the device needs between a response and the next request.
    pub(super) gap: Duration,
}

/// The numbers of a read's responses and misses so far.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RequestCounts {
    responses: u32,
    misses: u32,
}

/// What follows an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AttemptVerdict {
    /// Its result is used.
    Complete,
    /// Its result is dropped, and the attempt is made again.
    Repeat,
    /// Its result is dropped, and the read is incomplete.
    CutShort,
    /// Both attempts ran out of time. Its result is used if it has the same sources as the first one's.
    OutOfTimeAgain,
}

/// Shared by all sessions of one read. Their request limits bound its size.
#[derive(Debug, Default)]
pub struct RequestLog(Mutex<LogState>);

#[derive(Debug, Default)]
struct LogState {
    /// The schemes and ports that have responded, in either attempt.
    servers: BTreeSet<WebServer>,
    /// Those that responded in an earlier read.
    expected_servers: BTreeSet<WebServer>,
    /// The ports that have not responded since a request to them was repeated.
    repeated_ports: BTreeSet<u16>,
    /// The ports that were probed for a login, and whether they speak TLS.
    tls_probes: BTreeMap<u16, bool>,
    /// The ports on which a handshake failed with rustls, and succeeded with the system's library.
    system_tls_ports: BTreeSet<u16>,
    gap: Duration,
    last_response: Option<Instant>,
    extra_time: Duration,
    counts: RequestCounts,
    attempt: AttemptLog,
    /// The first attempt, during the second.
    first: Option<AttemptLog>,
}

#[derive(Debug, Default)]
struct AttemptLog {
    missed: BTreeSet<String>,
    has_response: bool,
    is_out_of_time: bool,
}

fn server_of(url: &Url) -> WebServer {
    WebServer { is_secure: url.scheme() == "https", port: url.port_or_known_default().unwrap_or_default() }
}

/// A URL or path without its query, because pages put timestamps there.
fn without_query(page: &str) -> &str {
    page.split('?').next().unwrap_or(page)
}

impl RequestLog {
    pub(super) fn new(earlier: &ServerHabits) -> RequestLog {
        let expected_servers = earlier.servers.clone();
        RequestLog(Mutex::new(LogState { expected_servers, gap: earlier.gap, ..LogState::default() }))
    }

    /// The habits that this read has shown. A read without a response leaves them as they were.
    pub(super) fn habits(&self) -> ServerHabits {
        let state = self.lock();
        let servers = if state.servers.is_empty() { &state.expected_servers } else { &state.servers };
        ServerHabits { servers: servers.clone(), gap: state.gap }
    }

    fn lock(&self) -> MutexGuard<'_, LogState> {
        self.0.lock()
    }

    pub(super) fn record_response(&self, url: &Url) {
        let mut state = self.lock();
        state.servers.insert(server_of(url));
        state.repeated_ports.remove(&server_of(url).port);
        state.last_response = Some(Instant::now());
        state.counts.responses += 1;
        state.attempt.has_response = true;
    }

    /// True if the server of this URL has responded before.
    pub(super) fn knows_server(&self, url: &Url) -> bool {
        self.lock().servers.contains(&server_of(url))
    }

    /// True if the server of this URL responded in an earlier read.
    pub(super) fn expects_server(&self, url: &Url) -> bool {
        self.lock().expected_servers.contains(&server_of(url))
    }

    /// True if the device has responded on any port, in this read or an earlier one.
    pub(super) fn knows_any_server(&self) -> bool {
        let state = self.lock();
        !state.servers.is_empty() || !state.expected_servers.is_empty()
    }

    /// True if the device has responded in this read.
    pub(super) fn has_response(&self) -> bool {
        !self.lock().servers.is_empty()
    }

    /// True if this port has responded over TLS, and never without.
    pub(super) fn speaks_only_tls(&self, port: u16) -> bool {
        let state = self.lock();
        let speaks = |is_secure| {
            let server = WebServer { is_secure, port };
            state.servers.contains(&server) || state.expected_servers.contains(&server)
        };
        speaks(true) && !speaks(false)
    }

    /// Whether this port speaks TLS, if this read has shown that.
    pub(super) fn probed_tls(&self, port: u16) -> Option<bool> {
        let state = self.lock();
        let has_responded = state.servers.contains(&WebServer { is_secure: true, port });
        if has_responded { Some(true) } else { state.tls_probes.get(&port).copied() }
    }

    pub(super) fn record_tls_probe(&self, port: u16, speaks_tls: bool) {
        self.lock().tls_probes.insert(port, speaks_tls);
    }

    pub(super) fn needs_system_tls(&self, port: u16) -> bool {
        self.lock().system_tls_ports.contains(&port)
    }

    pub(super) fn record_system_tls(&self, port: u16) {
        self.lock().system_tls_ports.insert(port);
    }

    /// Records a miss by its URL or path.
    pub(super) fn record_miss(&self, page: &str) {
        let mut state = self.lock();
        state.counts.misses += 1;
        state.attempt.missed.insert(without_query(page).to_owned());
    }

    pub(super) fn counts(&self) -> RequestCounts {
        self.lock().counts
    }

    /// True if there were requests since the log had these counts, and the device responded to all.
    pub(super) fn has_answered_all_since(&self, before: RequestCounts) -> bool {
        let now = self.counts();
        now.responses > before.responses && now.misses == before.misses
    }

    /// Records that a request is about to be repeated. Returns false if it must not be: a repeat has already failed
    /// for this page in the first attempt, or for the last request to this port.
    pub(super) fn begin_repeat(&self, url: &Url) -> bool {
        let mut state = self.lock();
        let page = without_query(url.as_str());
        let has_failed_before = state.first.as_ref().is_some_and(|first| first.missed.contains(page));
        !has_failed_before && state.repeated_ports.insert(server_of(url).port)
    }

    pub(super) fn gap(&self) -> Duration {
        self.lock().gap
    }

    pub(super) fn set_gap(&self, gap: Duration) {
        self.lock().gap = gap;
    }

    /// How long the next request must wait.
    pub(super) fn rest_of_gap(&self) -> Duration {
        let state = self.lock();
        state.last_response.map_or(Duration::ZERO, |at| state.gap.saturating_sub(at.elapsed()))
    }

    /// Waits, without using up the read's time.
    pub(super) async fn pause(&self, time: Duration) {
        if !time.is_zero() {
            self.extend_time(time);
            tokio::time::sleep(time).await;
        }
    }

    /// Adds to the time limits of the visit and of a script that is running.
    pub(super) fn extend_time(&self, time: Duration) {
        let mut state = self.lock();
        state.extra_time = (state.extra_time + time).min(MAX_EXTRA_TIME);
    }

    /// Resolves after `deadline`, and as much later as the time is extended from now on.
    pub(crate) fn extended(&self, deadline: impl Future<Output = ()>) -> impl Future<Output = ()> {
        let extra_time = move || self.lock().extra_time;
        let mut granted = extra_time();

        async move {
            deadline.await;
            while extra_time() > granted {
                let rest = extra_time() - granted;
                granted += rest;
                tokio::time::sleep(rest).await;
            }
        }
    }

    /// Records that the visit or one of its scripts ran out of time.
    pub(crate) fn record_out_of_time(&self) {
        self.lock().attempt.is_out_of_time = true;
    }

    /// True if this attempt has misses and no response.
    pub(crate) fn is_silent(&self) -> bool {
        let attempt = &self.lock().attempt;
        !attempt.missed.is_empty() && !attempt.has_response
    }

    /// True if this attempt has run out of time.
    pub(crate) fn is_out_of_time(&self) -> bool {
        self.lock().attempt.is_out_of_time
    }

    /// Judges the attempt that has just ended. Only the first one is ever repeated.
    pub(crate) fn end_attempt(&self) -> AttemptVerdict {
        let mut state = self.lock();
        let attempt = std::mem::take(&mut state.attempt);

        let verdict = match &state.first {
            _ if attempt.missed.is_empty() && !attempt.is_out_of_time => AttemptVerdict::Complete,
            _ if !attempt.has_response => AttemptVerdict::CutShort,
            None => AttemptVerdict::Repeat,
            Some(first) if first.is_out_of_time && attempt.is_out_of_time => AttemptVerdict::OutOfTimeAgain,
            Some(first) if first.missed == attempt.missed && !attempt.is_out_of_time => {
                AttemptVerdict::Complete
            }
            Some(_) => AttemptVerdict::CutShort,
        };

        state.first.get_or_insert(attempt);
        verdict
    }
}
