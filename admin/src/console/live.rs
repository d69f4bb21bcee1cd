//! The event stream of live pages. An event says only that something in the caller's scope has changed.
//!
//! A page gets a burst of events without delay, so that the result of a click appears at once, and then one a
//! second. A page of the whole fleet gets one in ten seconds. The stream ends with the caller's session or token.

use std::convert::Infallible;
use std::time::Duration;

use axum::extract::{Query, State};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse as _, Response};
use quire_web::stream_limit::EventStreamPermit;
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::console::{AdminCaller, AdminConsoleState, PageError};
use crate::database::AdminStoreError;
use crate::store::AdminStore;

/// The sustained interval between a page's events: rendering a page takes some milliseconds.
const EVENT_INTERVAL: Duration = Duration::from_secs(1);
/// Events that a page may get ahead of that rate. A job causes about five changes.
const EVENT_BURST: u32 = 8;
/// The same two for pages of the whole fleet, which some site changes all the time.
const FLEET_EVENT_INTERVAL: Duration = Duration::from_secs(10);
const FLEET_EVENT_BURST: u32 = 2;
const FLEET_PAGES: [&str; 6] = ["/", "/alerts", "/devices", "/sites", "/supplies", "/supplies/cartridges"];
/// Changes within this time become one event.
const COALESCE_DELAY: Duration = Duration::from_millis(20);
/// The same where the change may be another customer's, which takes a query to find out.
const SCOPED_COALESCE_DELAY: Duration = Duration::from_millis(100);

#[derive(Deserialize)]
pub(super) struct EventQuery {
    /// The path of the page.
    #[serde(default)]
    of: String,
}

pub(super) async fn events(
    State(console): State<AdminConsoleState>,
    caller: AdminCaller,
    Query(query): Query<EventQuery>,
) -> Result<Response, PageError> {
    let permit = match console.streams.admit(caller.name()) {
        Ok(permit) => permit,
        Err(refusal) => return Ok(refusal.into_response()),
    };
    let changes = caller.store.subscribe_changes();
    let seen = fingerprint(&caller.store).await?;
    let (interval, burst) = match FLEET_PAGES.contains(&query.of.as_str()) {
        true => (FLEET_EVENT_INTERVAL, FLEET_EVENT_BURST),
        false => (EVENT_INTERVAL, EVENT_BURST),
    };

    let page =
        LivePage { console, caller, changes, seen, interval, burst, due: Instant::now(), _permit: permit };
    let stream = futures::stream::unfold(page, |mut page| async move {
        let stop = page.console.stop.clone();
        let event = stop.run_until_cancelled(page.next()).await.flatten()?;
        Some((Ok::<_, Infallible>(event), page))
    });
    Ok(Sse::new(stream).keep_alive(KeepAlive::default()).into_response())
}

/// `None` for a caller whom every change concerns.
async fn fingerprint(store: &AdminStore) -> Result<Option<u64>, AdminStoreError> {
    if store.is_unrestricted() { Ok(None) } else { store.scope_fingerprint().await.map(Some) }
}

/// The event subscription of one open page.
struct LivePage {
    console: AdminConsoleState,
    caller: AdminCaller,
    changes: watch::Receiver<u64>,
    /// The fingerprint at the last event.
    seen: Option<u64>,
    interval: Duration,
    burst: u32,
    /// When the next event would be due at the sustained rate.
    due: Instant,
    _permit: EventStreamPermit,
}

impl LivePage {
    /// The next change in scope; `None` once the caller has no access any more.
    async fn next(&mut self) -> Option<Event> {
        loop {
            self.changes.changed().await.ok()?;
            let delay = if self.seen.is_some() { SCOPED_COALESCE_DELAY } else { COALESCE_DELAY };
            let ahead = self.due.saturating_duration_since(Instant::now());
            sleep_until(Instant::now() + delay.max(ahead.saturating_sub(self.interval * self.burst))).await;
            self.changes.mark_unchanged();
            self.caller = self.console.refresh(&self.caller).await.ok()??;
            let current = fingerprint(&self.caller.store).await.ok()?;
            if current.is_none() || current != self.seen {
                self.seen = current;
                self.due = self.due.max(Instant::now()) + self.interval;
                return Some(Event::default().event("change").data("1"));
            }
        }
    }
}
