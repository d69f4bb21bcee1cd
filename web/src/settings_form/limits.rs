//! Limits on the memory and the threads that requests with settings take.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use quire_proto::input::toml_size::{self, MAX_BYTES, MAX_ITEMS};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::MAX_FORM_BYTES;

/// Limits the requests whose body is in memory. Further ones wait unread; the connection limit bounds them.
static BUFFERED: Semaphore = Semaphore::const_new(8);
/// Limits the requests that are being handled.
static RUNNING: Semaphore = Semaphore::const_new(2);
/// Limit on the fields of a form or the items of a JSON body, each of which takes about 100 bytes.
const MAX_FIELDS: usize = MAX_ITEMS;

/// Middleware for a route that parses, merges or compares posted settings. It runs the handler on the blocking pool, so
/// that the runtime's threads keep serving pages, links and Raft.
pub async fn limit_work(request: Request, next: Next) -> Response {
    if request.method().is_safe() {
        return next.run(request).await;
    }

    let buffered = BUFFERED.acquire().await;
    let (parts, body) = request.into_parts();
    let body = axum::body::to_bytes(body, MAX_FORM_BYTES).await.ok();
    let Some(body) = body.filter(|body| count_separators(body) <= MAX_FIELDS) else {
        let why =
            format!("settings are sent in at most {} MiB and {MAX_FIELDS} fields", MAX_FORM_BYTES >> 20);
        return (StatusCode::PAYLOAD_TOO_LARGE, why).into_response();
    };

    let permits = (buffered, RUNNING.acquire().await);
    let disconnected = CancellationToken::new();
    let _cancel_on_drop = disconnected.clone().drop_guard();
    let handled = tokio::task::spawn_blocking(move || {
        let _permits = permits;
        let handler = next.run(Request::from_parts(parts, Body::from(body)));
        Handle::current().block_on(disconnected.run_until_cancelled(handler))
    });

    handled.await.ok().flatten().unwrap_or_else(|| StatusCode::INTERNAL_SERVER_ERROR.into_response())
}

/// Estimates the number of fields in a form or items in a JSON body.
fn count_separators(body: &[u8]) -> usize {
    body.iter().filter(|byte| b"&,".contains(byte)).count()
}

/// Checks that the posted text or fields are within the size limits of settings.
pub(super) fn check_posted(posted: &BTreeMap<String, String>) -> Result<(), String> {
    if let Some(text) = posted.get("text") {
        toml_size::check(text)?;
    }

    let values = || {
        posted.iter().filter(|(name, _)| !matches!(name.as_str(), "base" | "text")).map(|(_, value)| value)
    };
    let items: usize = values().map(|value| value.matches(['\n', ',', ';', ' ']).count()).sum();
    let bytes: usize = values().map(String::len).sum();
    if items > MAX_ITEMS || bytes > MAX_BYTES {
        return Err(format!("settings can have at most {MAX_BYTES} bytes and {MAX_ITEMS} list items"));
    }
    Ok(())
}
