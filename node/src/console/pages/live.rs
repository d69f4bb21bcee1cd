//! Server-sent events for live pages.
//!
//! A page reloads on an event. An event is sent only if rows that the page shows have changed, and at most once a
//! second. The cluster page also gets events while nothing is applied, and the map when a node goes offline or returns.
//! The stream ends when the login ends, which an open page learns from `/login/check`.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use futures::{Stream, StreamExt as _};
use quire_cluster::{ChangeSet, ChangeSubscriber, Cluster};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::Table;
use quire_proto::id::NodeId;
use quire_web::routing::get;
use quire_web::stream_limit::{EventStreamLimit, EventStreamPermit};
use serde::Deserialize;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::console::ConsoleState;
use crate::console::guard::{Caller, LoginKind};

/// The shortest time between two events for a page, however much is applied.
const MIN_EVENT_INTERVAL: Duration = Duration::from_secs(1);

/// The wait after a change, so that one event covers the entries that follow it at once.
const BATCH_DELAY: Duration = Duration::from_millis(30);

/// How often the pages that show the nodes' state are checked. A lost quorum or a failed probe changes no table.
const NODE_CHECK_INTERVAL: Duration = Duration::from_secs(2);

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new()
        .route("/events", get(events).layer(Extension(EventStreamLimit::default())))
        .route("/login/check", get(check_login))
}

/// Tells a page that was rendered for a login whether that is still valid. After 205 or a redirect, `app.js` empties
/// the page.
async fn check_login(Extension(caller): Extension<Caller>) -> StatusCode {
    if caller.login == LoginKind::None { StatusCode::RESET_CONTENT } else { StatusCode::NO_CONTENT }
}

/// Whether the page at `path` is updated live.
pub(super) fn is_live(path: &str) -> bool {
    const LISTS: [&str; 11] = [
        "/",
        "/start",
        "/devices",
        "/duplicates",
        "/alerts",
        "/segments",
        "/map",
        "/coverage",
        "/units",
        "/reachability",
        "/web-admin",
    ];
    LISTS.contains(&path)
        || is_learn_page(path)
        || path.strip_prefix("/devices/").is_some_and(|id| !id.contains('/'))
}

/// Whether the page waits for the walk of a device, whose end changes no table.
fn is_learn_page(path: &str) -> bool {
    path.starts_with("/devices/") && path.ends_with("/learn")
}

#[derive(Deserialize)]
struct LiveQuery {
    /// The path of the page that listens for events.
    #[serde(default)]
    of: String,
}

/// True if the applied changes may alter the page at `path`.
fn affects_page(path: &str, changes: &ChangeSet, reach_changed: bool) -> bool {
    let touched = |table: Table| changes.everything || changes.rows.iter().any(|(other, _)| *other == table);

    match path {
        "/units" => touched(Table::Units),
        "/map" | "/coverage" => [Table::Units, Table::Members, Table::Audit].into_iter().any(touched),
        "/duplicates" => touched(Table::Devices) || touched(Table::Audit),
        // The explanation for a searched address changes as the sweep goes on.
        "/devices" => [Table::Devices, Table::Units, Table::Audit].into_iter().any(touched),
        // A snooze adds to the audit log.
        "/alerts" => touched(Table::Alerts) || touched(Table::Audit),
        "/reachability" => reach_changed,
        // A network's state also depends on its distance and on the settings, whose changes add to the audit log.
        "/segments" => {
            reach_changed || [Table::Segments, Table::Units, Table::Audit].into_iter().any(touched)
        }
        _ if is_learn_page(path) => true,
        _ => match path.strip_prefix("/devices/") {
            Some(id) => {
                changes.everything || changes.rows.contains(&(Table::Devices, id.as_bytes().to_vec().into()))
            }
            None => true,
        },
    }
}

async fn events(
    State(state): State<Arc<ConsoleState>>,
    Extension(streams): Extension<EventStreamLimit>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    Query(query): Query<LiveQuery>,
) -> Response {
    let permit = match streams.admit(&caller.by) {
        Ok(permit) => permit,
        Err(refusal) => return refusal.into_response(),
    };

    let events = change_events(&state, query.of, permit);
    let has_access = move || caller.login == LoginKind::None || state.authenticate(&headers).is_some();
    Sse::new(events.take_while(move |_| std::future::ready(has_access())))
        .keep_alive(KeepAlive::default())
        .into_response()
}

fn change_events(
    state: &ConsoleState,
    path: String,
    permit: EventStreamPermit,
) -> impl Stream<Item = Result<Event, Infallible>> + use<> {
    let mut changes = state.cluster.changes();
    let _ = changes.take();
    let watcher = PageWatcher {
        cluster: state.cluster.clone(),
        online: online_members(&state.cluster),
        stop: state.stop.clone(),
        reach_version: changes.reach_version(),
        not_before: Instant::now(),
        changes,
        path,
        _permit: permit,
    };

    futures::stream::unfold(watcher, |mut watcher| async move {
        let event = watcher.next_event().await?;
        Some((Ok(event), watcher))
    })
}

/// Empty if the tables cannot be read, which the page then reports.
fn online_members(cluster: &Cluster) -> Vec<NodeId> {
    let tables = cluster.view();
    let meta = rows::meta(&tables).unwrap_or_default();
    let members = rows::members(&tables).unwrap_or_default();
    members.iter().map(|member| NodeId(member.id)).filter(|id| cluster.is_alive(&meta, *id)).collect()
}

/// The state of one page's event stream.
struct PageWatcher {
    cluster: Cluster,
    /// The members that were online at the last check. Only the map keeps it current.
    online: Vec<NodeId>,
    changes: ChangeSubscriber,
    path: String,
    stop: CancellationToken,
    /// The version of the reachability table at the last check.
    reach_version: u64,
    /// The earliest time at which a change causes the next event.
    not_before: Instant,
    /// Counts against the limit on event streams until the stream ends.
    _permit: EventStreamPermit,
}

impl PageWatcher {
    /// Waits for a change that affects the page. `None` when the node stops.
    async fn next_event(&mut self) -> Option<Event> {
        let not_before = self.not_before;
        let is_map = self.path == "/map";
        let is_polled = is_map || self.path == "/" || is_learn_page(&self.path);

        loop {
            let subscriber = &self.changes;
            let batch_ready = async move {
                subscriber.changed().await;
                tokio::time::sleep_until(not_before.max(Instant::now() + BATCH_DELAY)).await;
            };
            tokio::select! {
                () = self.stop.cancelled() => return None,
                () = batch_ready => {}
                () = tokio::time::sleep(NODE_CHECK_INTERVAL), if is_polled => {}
            }

            let changes = self.changes.take();
            let previous = std::mem::replace(&mut self.reach_version, self.changes.reach_version());
            let has_other_nodes = is_map && self.update_online();
            if has_other_nodes || affects_page(&self.path, &changes, self.reach_version != previous) {
                self.not_before = Instant::now() + MIN_EVENT_INTERVAL;
                return Some(Event::default().event("change").data("1"));
            }
        }
    }

    /// Returns whether a member has gone offline or returned since the last call.
    fn update_online(&mut self) -> bool {
        let previous = std::mem::replace(&mut self.online, online_members(&self.cluster));
        previous != self.online
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn live_console_page_is_refreshed_only_by_changes_to_the_tables_it_shows() {
        let changed =
            |table, key: &'static str| ChangeSet { everything: false, rows: vec![(table, key.into())] };
        let device = changed(Table::Devices, "d1");
        assert!(
            affects_page("/reachability", &device, true) && !affects_page("/reachability", &device, false)
        );

        let affects = |path: &str, changes: &ChangeSet| affects_page(path, changes, false);
        assert!(affects("/devices/d1", &device) && !affects("/devices/d2", &device));
        assert!(affects("/devices", &device) && !affects("/units", &device) && affects("/", &device));
        assert!(affects("/units", &changed(Table::Units, "any:10.0.0.0/24")));
        assert!(affects("/map", &changed(Table::Units, "any:10.0.0.0/16")) && !affects("/map", &device));
        assert!(affects("/segments", &changed(Table::Segments, "any")) && !affects("/segments", &device));
        assert!(affects("/alerts", &changed(Table::Alerts, "0cluster")) && !affects("/alerts", &device));

        let everything = ChangeSet { everything: true, rows: Vec::new() };
        assert!(
            ["/", "/units", "/alerts", "/devices", "/devices/d1"]
                .iter()
                .all(|path| affects(path, &everything))
        );
    }
}
