//! One POST to a webhook. Redirects are not followed, so only the configured host is contacted, and the
//! response's body is never read.

use std::time::Duration;

use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use quire_proto::input::no_proxy_lists;
use reqwest::header::{DATE, HeaderMap, RETRY_AFTER};
use reqwest::redirect::Policy;
use reqwest::{Client, ClientBuilder, RequestBuilder, StatusCode, Url};

use super::{SendFailure, root_cause};

/// Timeouts for connecting and for the whole request.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a 429 without `Retry-After`.
const DEFAULT_PAUSE: Duration = Duration::from_secs(60);
/// The longest pause that a receiver can ask for.
const MAX_PAUSE_S: u64 = 6 * 3600;

/// A client for webhooks. It uses the proxy that the environment names.
pub fn client_builder() -> ClientBuilder {
    Client::builder()
        .redirect(Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(REQUEST_TIMEOUT)
        .user_agent(concat!("quire/", env!("CARGO_PKG_VERSION")))
}

/// Whether `NO_PROXY` lists the URL's host. `reqwest` knows only some of that variable's forms.
pub fn is_exempt_from_proxy(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    let port = url.port_or_known_default().unwrap_or_default();
    let mut lists = ["NO_PROXY", "no_proxy"].into_iter().filter_map(|name| std::env::var(name).ok());
    lists.find(|list| !list.trim().is_empty()).is_some_and(|list| no_proxy_lists(&list, host, port))
}

/// Sends a request, and returns once the receiver has accepted it. `id` must stay the same when a message is retried.
///
/// # Errors
/// [`SendFailure::Refused`] begins with the HTTP status.
pub async fn post(request: RequestBuilder, id: &str) -> Result<(), SendFailure> {
    let response = request.header("idempotency-key", id).send().await;
    let response = response.map_err(|error| SendFailure::Unreachable(root_cause(&error.without_url())))?;

    let status = response.status();
    if status.is_success() {
        return Ok(());
    }
    if status.is_redirection() {
        return Err(SendFailure::Refused(format!("{status}: redirects are not followed")));
    }
    if status == StatusCode::GONE {
        let why = format!("{status}: nothing more is sent to this webhook, so enter a new URL");
        return Err(SendFailure::Gone(why));
    }

    let pause = match retry_after(response.headers()) {
        Some(pause) => pause,
        None if status == StatusCode::TOO_MANY_REQUESTS => DEFAULT_PAUSE,
        None => return Err(SendFailure::Refused(status.to_string())),
    };
    Err(SendFailure::Throttled(format!("{status}: sending pauses, and then goes on"), pause))
}

/// Parses `Retry-After`, which is a number of seconds or a date.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let seconds = text.parse::<u64>().ok().or_else(|| seconds_until(text, headers))?;
    Some(Duration::from_secs(seconds.clamp(1, MAX_PAUSE_S)))
}

/// The seconds until an HTTP date. They count from the response's `Date` header, because the clocks may differ.
fn seconds_until(date: &str, headers: &HeaderMap) -> Option<u64> {
    let parser = DateTimeParser::new();
    let sent_at = headers.get(DATE).and_then(|sent_at| parser.parse_timestamp(sent_at).ok());
    let now = sent_at.unwrap_or_else(Timestamp::now);

    let until = parser.parse_timestamp(date).ok()?;
    Some(u64::try_from(until.as_second() - now.as_second()).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn webhook_retry_after_header_is_parsed_as_seconds_or_a_date_and_clamped() {
        for (text, seconds) in [
            ("120", Some(120)),
            ("0", Some(1)),
            ("99999999999", Some(MAX_PAUSE_S)),
            ("Sun, 27 Dec 2026 10:05:00 GMT", Some(300)),
            ("Sun, 27 Dec 2026 09:00:00 GMT", Some(1)),
            ("soon", None),
        ] {
            let headers = [(RETRY_AFTER, text), (DATE, "Sun, 27 Dec 2026 10:00:00 GMT")];
            let headers = HeaderMap::from_iter(headers.map(|(name, value)| (name, value.parse().unwrap())));
            assert_eq!(retry_after(&headers), seconds.map(Duration::from_secs), "{text}");
        }
    }
}
