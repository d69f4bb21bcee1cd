//! The event stream of live pages. An event says only that something in the caller's scope has changed.
//!
//! A page gets a burst of events without delay, so that the result of a click appears at once, and then one a
//! second. A page of the whole fleet gets one in ten seconds. The stream ends with the caller's session or token.

use std::convert::Infallible;
use std::time::Duration;

use axum::extract::{Query, State};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse as _, Response};
use quire_admin::database::AdminStoreError;
use quire_admin::store::AdminStore;
use quire_web::stream_limit::EventStreamPermit;
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::console::{AdminCaller, AdminConsoleState, PageError};

/// The sustained interval between a page's events: rendering a page takes some milliseconds.
const EVENT_INTERVAL: Duration = Duration::from_secs(1);
/// Events that a page may get ahead of that rate. A job causes about five changes.
const EVENT_BURST: u32 = 8;
/// The interval and the burst for pages of the whole fleet, where some site changes all the time.
const FLEET_EVENT_INTERVAL: Duration = Duration::from_secs(10);
const FLEET_EVENT_BURST: u32 = 2;
const FLEET_PAGES: [&str; 6] = ["/", "/alerts", "/devices", "/sites", "/supplies", "/supplies/cartridges"];
/// Changes within this time become one event.
const COALESCE_DELAY: Duration = Duration::from_millis(20);
/// The delay for a caller with only some customers: finding out whether a change concerns them takes a query.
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
    let last_fingerprint = fingerprint(&caller.store).await?;
    let (interval, burst) = match FLEET_PAGES.contains(&query.of.as_str()) {
        true => (FLEET_EVENT_INTERVAL, FLEET_EVENT_BURST),
        false => (EVENT_INTERVAL, EVENT_BURST),
    };

    let page = LivePage {
        console,
        caller,
        changes,
        last_fingerprint,
        interval,
        burst,
        due: Instant::now(),
        _permit: permit,
    };
    let stream = futures::stream::unfold(page, |mut page| async move {
        let stop = page.console.stop.clone();
        let event = stop.run_until_cancelled(page.next()).await.flatten()?;
        Some((Ok::<_, Infallible>(event), page))
    });
    Ok(Sse::new(stream).keep_alive(KeepAlive::default()).into_response())
}

/// A value that changes with the data in the store's scope. `None` for an unrestricted store, which every change
/// concerns.
async fn fingerprint(store: &AdminStore) -> Result<Option<u64>, AdminStoreError> {
    if store.is_unrestricted() { Ok(None) } else { store.scope_fingerprint().await.map(Some) }
}

/// The event subscription of one open page.
struct LivePage {
    console: AdminConsoleState,
    caller: AdminCaller,
    changes: watch::Receiver<u64>,
    /// The fingerprint at the last event.
    last_fingerprint: Option<u64>,
    interval: Duration,
    burst: u32,
    /// When the next event would be due at the sustained rate.
    due: Instant,
    _permit: EventStreamPermit,
}

impl LivePage {
    /// Waits for the next change in scope. Returns `None` once the caller has lost access.
    async fn next(&mut self) -> Option<Event> {
        loop {
            self.changes.changed().await.ok()?;

            // Wait to coalesce changes, and longer if the page has used up its burst.
            let delay = if self.last_fingerprint.is_some() { SCOPED_COALESCE_DELAY } else { COALESCE_DELAY };
            let ahead = self.due.saturating_duration_since(Instant::now());
            let rate_delay = ahead.saturating_sub(self.interval * self.burst);
            sleep_until(Instant::now() + delay.max(rate_delay)).await;
            self.changes.mark_unchanged();

            self.caller = self.console.refresh(&self.caller).await.ok()??;
            let current = fingerprint(&self.caller.store).await.ok()?;
            if current.is_none() || current != self.last_fingerprint {
                self.last_fingerprint = current;
                self.due = self.due.max(Instant::now()) + self.interval;
                return Some(Event::default().event("change").data("1"));
            }
        }
    }
}
