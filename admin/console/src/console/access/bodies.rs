//! Admission control for request bodies: limits their number and their memory before they are read.
//!
//! Invariant: a guarded route's handler and its other layers get only complete bodies. So a slow client holds only its
//! own slot and its share of memory, and never the slot that an import or a change of settings needs.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use axum::body::{Body, HttpBody as _};
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use futures::StreamExt as _;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::console::access::{AdminCaller, AdminConsoleState};
use crate::console::upload::MAX_IMPORT_BYTES;

/// Size limit of a request body, unless its route sets another. A body beyond it counts as large.
pub(in crate::console) const MAX_BODY_BYTES: usize = 64 << 10;
/// Concurrent requests with a small body, per user or token. Further ones wait unread; the connection limit bounds
/// them.
const MAX_SMALL_BODIES: usize = 128;
/// Memory for large bodies. Callers limited to some customers share one pool of this size, and unrestricted callers
/// another. A body that does not fit is refused.
const POOL_BYTES: usize = 2 * MAX_IMPORT_BYTES;

/// A route's limits on its request body.
#[derive(Clone, Copy)]
pub(super) struct BodyRule {
    pub(super) max_bytes: usize,
    /// Even a small body takes the caller's slot for large ones, because few such requests can run at once.
    pub(super) is_costly: bool,
}

impl Default for BodyRule {
    fn default() -> Self {
        BodyRule { max_bytes: MAX_BODY_BYTES, is_costly: false }
    }
}

/// The slots for concurrent request bodies of one user or token.
struct CallerSlots {
    small: Semaphore,
    large: Semaphore,
}

/// The slots and the memory that a server has for request bodies.
pub(super) struct BodyBudget {
    callers: Mutex<HashMap<String, Weak<CallerSlots>>>,
    limited_bytes: Semaphore,
    unrestricted_bytes: Semaphore,
}

impl Default for BodyBudget {
    fn default() -> Self {
        BodyBudget {
            callers: Mutex::default(),
            limited_bytes: Semaphore::new(POOL_BYTES),
            unrestricted_bytes: Semaphore::new(POOL_BYTES),
        }
    }
}

impl BodyBudget {
    fn slots_of(&self, caller: &str) -> Arc<CallerSlots> {
        let mut callers = self.callers.lock();
        if let Some(slots) = callers.get(caller).and_then(Weak::upgrade) {
            return slots;
        }

        callers.retain(|_, slots| slots.strong_count() > 0);
        let slots =
            Arc::new(CallerSlots { small: Semaphore::new(MAX_SMALL_BODIES), large: Semaphore::new(1) });
        callers.insert(caller.to_owned(), Arc::downgrade(&slots));
        slots
    }
}

/// Middleware that waits for a slot of the caller, reserves memory, and reads the body. It holds the slot and the
/// memory until the response is ready.
pub(super) async fn receive(
    State((console, rule)): State<(AdminConsoleState, BodyRule)>,
    caller: AdminCaller,
    request: Request,
    next: Next,
) -> Response {
    if request.body().is_end_stream() {
        return next.run(request).await;
    }

    let (parts, body) = request.into_parts();
    let declared = parts.headers.get(header::CONTENT_LENGTH);
    let declared = declared.and_then(|length| length.to_str().ok()?.parse::<usize>().ok());
    let size = declared.unwrap_or(usize::MAX).min(rule.max_bytes);
    let is_large = size > MAX_BODY_BYTES;

    let budget = &console.bodies;
    let slots = budget.slots_of(caller.name());
    let slot = if is_large || rule.is_costly { &slots.large } else { &slots.small };
    let _slot = slot.acquire().await;

    let pool =
        if caller.store.is_unrestricted() { &budget.unrestricted_bytes } else { &budget.limited_bytes };
    let reserved = if is_large { u32::try_from(size).unwrap_or(u32::MAX) } else { 0 };
    let Ok(_memory) = pool.try_acquire_many(reserved) else {
        let message = "too many large files are being uploaded: try again in a minute\n";
        return (StatusCode::TOO_MANY_REQUESTS, message).into_response();
    };

    match read_body(body, size).await {
        Ok(body) => next.run(Request::from_parts(parts, Body::from(body))).await,
        Err(_) => (StatusCode::BAD_REQUEST, "the request did not arrive completely: send it again\n")
            .into_response(),
    }
}

/// Reads a body of up to `size` bytes. If the body is longer, returns `size + 1` bytes, so that the route refuses it
/// with its own message.
async fn read_body(body: Body, size: usize) -> Result<Vec<u8>, axum::Error> {
    let mut chunks = body.into_data_stream();
    let mut bytes = Vec::<u8>::with_capacity(size + 1);
    while bytes.len() <= size
        && let Some(chunk) = chunks.next().await
    {
        let chunk = chunk?;
        let room = size + 1 - bytes.len();
        bytes.extend_from_slice(&chunk[..chunk.len().min(room)]);
    }
    Ok(bytes)
}
