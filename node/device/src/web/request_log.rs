//! The unanswered HTTP requests of one read, which decide whether its result may be used.
//!
//! A request is missed if an existing server gives no complete response, or reports that it is busy. A port that is
//! closed or filtered has no server, so a request to it is not a miss. An attempt with a miss is repeated once.
//!
//! Invariant: a result that follows a miss is used only if both attempts missed the same requests and got
//! responses to others. The device then ignores those pages, and has not just stopped answering. It is
//! also used if both attempts got responses, ran out of time, and found the same values.

use std::collections::BTreeSet;

use parking_lot::{Mutex, MutexGuard};
use reqwest::Url;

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
    servers: BTreeSet<(String, Option<u16>)>,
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

fn server_of(url: &Url) -> (String, Option<u16>) {
    (url.scheme().to_owned(), url.port_or_known_default())
}

impl RequestLog {
    fn lock(&self) -> MutexGuard<'_, LogState> {
        self.0.lock()
    }

    pub(super) fn record_response(&self, url: &Url) {
        let mut state = self.lock();
        state.servers.insert(server_of(url));
        state.attempt.has_response = true;
    }

    /// True if the server of this URL has responded before.
    pub(super) fn knows_server(&self, url: &Url) -> bool {
        self.lock().servers.contains(&server_of(url))
    }

    /// Records a miss by its URL or path. The query is left out, because pages put timestamps there.
    pub(super) fn record_miss(&self, page: &str) {
        self.lock().attempt.missed.insert(page.split('?').next().unwrap_or(page).to_owned());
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
