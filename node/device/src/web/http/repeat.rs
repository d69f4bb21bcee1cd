//! Retransmission of a request that a device dropped.
//!
//! Some web servers drop a request that closely follows another: they hang up, stay silent, or say that they are busy.
//! Such a request is sent once more, after a pause. If that helps, the later requests to the device keep a gap, which
//! doubles with each further drop. If it does not, nothing is repeated on that port until it responds again.

use std::time::Duration;

use reqwest::{StatusCode, Url};
use tokio::time::Instant;

use super::{HttpSession, RawResponse, Request, WebError, client};

/// The pause before a request is repeated, and the longest gap. This crate's tests drop hundreds of requests.
const PAUSE: Duration = Duration::from_millis(if cfg!(test) { 20 } else { 2_000 });

/// How a request stayed without an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unanswered {
    /// Nothing shows that the port has a server.
    NoServer,
    /// The port may have a server that dropped the read's first request to it.
    MaybeDropped,
    /// The server accepted the connection and timed out. The device has never responded, so a repeat is not worth
    /// another timeout.
    Hung,
    /// A server that exists gave no complete response.
    Missed,
    /// The connection works, but the read still lacks this page.
    Busy,
}

/// Whether a status asks the client to try later (RFC 9110 section 15.6.4, RFC 6585 section 4).
pub(in crate::web) fn is_busy(status: u16) -> bool {
    status == StatusCode::SERVICE_UNAVAILABLE || status == StatusCode::TOO_MANY_REQUESTS
}

impl HttpSession {
    /// Sends a request, and repeats it once if it was dropped.
    pub(super) async fn send_with_repeat(
        &mut self,
        url: &Url,
        request: &Request<'_>,
    ) -> Result<RawResponse, WebError> {
        self.log.pause(self.log.rest_of_gap()).await;

        let started = Instant::now();
        let mut response = self.send_with_login(url, request).await;

        let is_dropped =
            matches!(self.unanswered, Some(Unanswered::MaybeDropped | Unanswered::Missed | Unanswered::Busy));
        if is_dropped && self.log.begin_repeat(url) {
            self.log.extend_time(started.elapsed());
            response = Box::pin(self.repeat(url, request)).await;
        }

        self.record_unanswered(url);
        response
    }

    async fn repeat(&mut self, url: &Url, request: &Request<'_>) -> Result<RawResponse, WebError> {
        tracing::debug!(ip = %self.access.ip, path = url.path(), "repeating a dropped web request");
        let first = self.unanswered.take();
        // The dropped request must not cost a later page.
        self.requests_left = self.requests_left.saturating_add(1);
        self.log.pause(PAUSE).await;

        let response = self.send_with_login(url, request).await;
        match self.unanswered {
            None => self.log.set_gap((self.log.gap() * 2).clamp(PAUSE / 4, PAUSE)),
            // The first request may have shown that the server exists.
            Some(Unanswered::NoServer | Unanswered::MaybeDropped) => self.unanswered = first,
            Some(Unanswered::Hung | Unanswered::Missed | Unanswered::Busy) => {}
        }
        response
    }

    pub(super) fn classify_unanswered(&self, url: &Url, error: &client::SendError) -> Unanswered {
        let has_hung = error.is_timeout() && !error.is_connect();

        if self.is_server_known || has_hung && self.log.knows_any_server() {
            Unanswered::Missed
        } else if has_hung {
            Unanswered::Hung
        } else if client::is_hang_up(error) || self.log.expects_server(url) {
            Unanswered::MaybeDropped
        } else {
            Unanswered::NoServer
        }
    }

    /// Records the last request if it was a miss. Only a server that exists can miss a request.
    pub(super) fn record_unanswered(&mut self, url: &Url) {
        match self.unanswered.take() {
            Some(Unanswered::Hung | Unanswered::Missed) => {
                self.misses_in_a_row += 1;
                self.log.record_miss(url.as_str());
            }
            Some(Unanswered::Busy) => self.log.record_miss(url.as_str()),
            Some(Unanswered::NoServer | Unanswered::MaybeDropped) | None => {}
        }
    }
}
