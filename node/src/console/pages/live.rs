//! Server-sent events for live pages.
//!
//! A page reloads on an event, which is sent only if rows that the page shows were touched, and at most once a second.
//! The cluster page also gets events while nothing is applied.
//! The stream ends with the login, and `/login/check` tells every open page of that.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use futures::{Stream, StreamExt as _};
use quire_coordinator::store::tables::Table;
use quire_web::routing::get;
use quire_web::stream_limit::{EventStreamLimit, EventStreamPermit};
use serde::Deserialize;
use tokio::time::Instant;

use crate::cluster::ChangeSet;
use crate::console::ConsoleState;
use crate::console::guard::{Caller, LoginKind};

/// The shortest time between two events for a page, however much is applied.
const MIN_EVENT_INTERVAL: Duration = Duration::from_secs(1);

/// The wait after a change, so that one event covers the entries that follow it at once.
const BATCH_DELAY: Duration = Duration::from_millis(30);

/// The longest time between two events for the cluster page. A lost quorum or a failed probe changes no table.
const CLUSTER_PAGE_INTERVAL: Duration = Duration::from_secs(2);

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new()
        .route("/events", get(events).layer(Extension(EventStreamLimit::default())))
        .route("/login/check", get(check_login))
}

/// Answers a page that was rendered for a login. After 205 or a redirect, `app.js` empties the page.
async fn check_login(Extension(caller): Extension<Caller>) -> StatusCode {
    if caller.login == LoginKind::None { StatusCode::RESET_CONTENT } else { StatusCode::NO_CONTENT }
}

/// Whether the page at `path` follows changes.
pub(super) fn is_live(path: &str) -> bool {
    const LISTS: [&str; 9] = [
        "/",
        "/start",
        "/devices",
        "/duplicates",
        "/alerts",
        "/segments",
        "/units",
        "/reachability",
        "/web-admin",
    ];
    LISTS.contains(&path) || path.strip_prefix("/devices/").is_some_and(|id| !id.contains('/'))
}

#[derive(Deserialize)]
struct LiveQuery {
    /// The path of the page that waits.
    #[serde(default)]
    of: String,
}

/// True if the applied changes may alter the page at `path`.
fn affects_page(path: &str, seen: &ChangeSet, reach_changed: bool) -> bool {
    let touched = |table: Table| seen.everything || seen.rows.iter().any(|(other, _)| *other == table);
    match path {
        "/units" => touched(Table::Units),
        "/duplicates" => touched(Table::Devices) || touched(Table::Audit),
        // The answer for an address follows the sweep.
        "/devices" => [Table::Devices, Table::Units, Table::Audit].into_iter().any(touched),
        "/alerts" => touched(Table::Alerts),
        "/reachability" => reach_changed,
        // A network's state also depends on its distance and on the settings, whose changes add to the audit log.
        "/segments" => {
            reach_changed || [Table::Segments, Table::Units, Table::Audit].into_iter().any(touched)
        }
        _ => match path.strip_prefix("/devices/") {
            Some(id) => {
                seen.everything || seen.rows.contains(&(Table::Devices, id.as_bytes().to_vec().into()))
            }
            None => true,
        },
    }
}

async fn events(
    State(site): State<Arc<ConsoleState>>,
    Extension(streams): Extension<EventStreamLimit>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    Query(query): Query<LiveQuery>,
) -> Response {
    let permit = match streams.admit(&caller.by) {
        Ok(permit) => permit,
        Err(refusal) => return refusal.into_response(),
    };
    let events = change_events(&site, query.of, permit);
    let has_access = move || caller.login == LoginKind::None || site.authenticate(&headers).is_some();
    Sse::new(events.take_while(move |_| std::future::ready(has_access())))
        .keep_alive(KeepAlive::default())
        .into_response()
}

fn change_events(
    site: &ConsoleState,
    path: String,
    permit: EventStreamPermit,
) -> impl Stream<Item = Result<Event, Infallible>> + use<> {
    let mut changes = site.cluster.changes();
    let _ = changes.take();
    let (stop, reach) = (site.stop.clone(), changes.reach_version());
    let started = (changes, path, stop, reach, Instant::now(), permit);
    futures::stream::unfold(started, |(mut changes, path, stop, mut reach, not_before, permit)| async move {
        loop {
            let next = async {
                changes.changed().await;
                tokio::time::sleep_until(not_before.max(Instant::now() + BATCH_DELAY)).await;
            };
            tokio::select! {
                () = stop.cancelled() => return None,
                () = next => {}
                () = tokio::time::sleep(CLUSTER_PAGE_INTERVAL), if path == "/" => {}
            }
            let seen = changes.take();
            let before = std::mem::replace(&mut reach, changes.reach_version());
            if affects_page(&path, &seen, reach != before) {
                let event = Event::default().event("change").data("1");
                return Some((
                    Ok(event),
                    (changes, path, stop, reach, Instant::now() + MIN_EVENT_INTERVAL, permit),
                ));
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_told_of_what_it_shows() {
        let seen =
            |table, key: &'static str| ChangeSet { everything: false, rows: vec![(table, key.into())] };
        let device = seen(Table::Devices, "d1");
        assert!(
            affects_page("/reachability", &device, true) && !affects_page("/reachability", &device, false)
        );
        let concerns = |path: &str, seen: &ChangeSet| affects_page(path, seen, false);
        assert!(concerns("/devices/d1", &device) && !concerns("/devices/d2", &device));
        assert!(concerns("/devices", &device) && !concerns("/units", &device) && concerns("/", &device));
        assert!(concerns("/units", &seen(Table::Units, "any:10.0.0.0/24")));
        assert!(concerns("/segments", &seen(Table::Segments, "any")) && !concerns("/segments", &device));
        let everything = ChangeSet { everything: true, rows: Vec::new() };
        assert!(concerns("/alerts", &seen(Table::Alerts, "0cluster")) && !concerns("/alerts", &device));
        assert!(
            ["/", "/units", "/alerts", "/devices", "/devices/d1"]
                .iter()
                .all(|path| concerns(path, &everything))
        );
    }
}
