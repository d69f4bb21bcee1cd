//! The page of open and recently cleared alerts, grouped by rule.

mod snooze;

use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::extract::State;
use axum::response::Response;
use quire_cluster::{Cluster, clock};
use quire_coordinator::alert::{self, METERS_LOST};
use quire_coordinator::store::rows;
use quire_proto::id::Millis;
use quire_proto::message::severity::AlertSeverity;
use quire_web::JsonRow;
use quire_web::columns::Column;
use quire_web::list::{ListAddress, ListTable, csv_response};
use quire_web::routing::{get, post};

use super::{ListQuery, Operator, PageHeader, PageResult, render_page, sentence, show_result};
use crate::console::control::bad_request;
use crate::console::objects::{AlertObject, SnoozeObject};
use crate::console::{ConsoleState, devices};

/// The number of alerts shown for each rule while the list is not filtered.
const ALERTS_PER_GROUP: usize = 5;

const CSV_COLUMNS: [Column; 10] = [
    ("RULE", "name"),
    ("STATE", "state"),
    ("WHAT", "what"),
    ("DEVICE", "device"),
    ("RAISED", "raised_at"),
    ("CLEARED", "cleared_at"),
    ("WHY", "why"),
    ("SEVERITY", "severity"),
    ("LOCATION", "location"),
    ("SNOOZED UNTIL", "snooze.until"),
];

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new()
        .route("/alerts", get(list_alerts))
        .route("/alerts/test", post(send_test))
        .route("/alerts/accept-lost-meters", post(accept_lost_meters))
        .merge(snooze::routes())
}

async fn send_test(State(state): State<Arc<ConsoleState>>, _: Operator) -> Response {
    let result = (state.test_alerts)().await.map_err(bad_request);
    show_result("/alerts", result.map(|sent| format!("The test message was {sent}.")))
}

async fn accept_lost_meters(State(state): State<Arc<ConsoleState>>, Operator(caller): Operator) -> Response {
    let accepted = devices::accept_lost_meters(&state, None, &caller.by).await;
    show_result("/alerts", accepted.map(|change| sentence(&change)))
}

/// The open, the snoozed or the cleared alerts of one rule.
struct AlertGroup {
    rule: String,
    state: &'static str,
    severity: AlertSeverity,
    is_snoozed: bool,
    count: u64,
    shown: Vec<JsonRow>,
}

impl AlertGroup {
    /// Whether an operator can end these alerts by accepting the loss of the meters.
    fn has_lost_meters(&self) -> bool {
        self.rule == METERS_LOST && self.state == "open"
    }
}

/// Groups alerts that are in the order of [`AlertObject::all`], and keeps the first `limit` of each group.
fn group_alerts(alerts: &[AlertObject], limit: usize) -> Vec<AlertGroup> {
    let chunks = alerts.chunk_by(|one, other| {
        let part = |alert: &AlertObject| (alert.state, alert.severity, alert.snooze.is_some());
        one.name == other.name && part(one) == part(other)
    });

    let to_group = |chunk: &[AlertObject]| AlertGroup {
        rule: chunk[0].name.clone(),
        state: chunk[0].state,
        severity: chunk[0].severity,
        is_snoozed: chunk[0].snooze.is_some(),
        count: chunk.len() as u64,
        shown: chunk.iter().take(limit).map(JsonRow::of).collect(),
    };
    chunks.map(to_group).collect()
}

#[derive(Default, Template)]
#[template(path = "alerts.html")]
struct AlertsPage {
    head: PageHeader,
    now: Millis,
    table: ListTable<AlertObject>,
    groups: Vec<AlertGroup>,
    snoozes: Vec<JsonRow>,
    /// The page lists every match, instead of the first few of each rule.
    is_filtered: bool,
    open: u64,
    /// How often the limit has dropped an alert; 0 unless it did so within the last day.
    dropped: u64,
    rules: usize,
    /// The settings name a mailbox or a webhook.
    has_targets: bool,
}

async fn list_alerts(
    State(state): State<Arc<ConsoleState>>,
    head: PageHeader,
    ListQuery(address): ListQuery,
) -> PageResult {
    let page = move |cluster: &Cluster, devices: Vec<_>| {
        respond(cluster, AlertObject::all(cluster, &devices)?, head, address)
    };
    state.devices.with_all(&state.cluster, page).await
}

fn respond(
    cluster: &Cluster,
    mut alerts: Vec<AlertObject>,
    head: PageHeader,
    address: ListAddress,
) -> PageResult {
    let allows = |key: &str, value: &str| address.value(key).is_empty() || address.value(key) == value;
    alerts.retain(|alert| allows("rule", &alert.name) && allows("state", alert.state));

    let table = ListTable::new(alerts, address, &[]);
    if table.address.is_csv() {
        let rows = table.into_rows().into_iter().map(|alert| Ok(JsonRow::of(&alert).0));
        return Ok(csv_response("alerts", &CSV_COLUMNS, rows));
    }

    let is_filtered = table.address.has_any(["q", "rule"]);
    let groups = if is_filtered {
        group_alerts(table.rows(), usize::MAX)
    } else {
        group_alerts(table.all_rows(), ALERTS_PER_GROUP)
    };
    let meta = rows::meta(&cluster.view())?;
    let settings = cluster.settings().ok().flatten().unwrap_or_default();
    let rules = alert::rules_in_force(&settings).len();
    let has_targets = settings.targets().next().is_some();
    let is_drop_recent = !Millis(meta.alert_dropped_at_ms).has_lasted(rows::DAY_MS, clock::now());

    Ok(render_page(&AlertsPage {
        head,
        now: clock::now(),
        table,
        groups,
        snoozes: SnoozeObject::all(cluster)?.iter().map(JsonRow::of).collect(),
        is_filtered,
        open: meta.alerts_open,
        dropped: if is_drop_recent { meta.alerts_dropped } else { 0 },
        rules,
        has_targets,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alerts_page_search_without_a_match_does_not_say_that_all_is_well() {
        let page = |is_filtered| {
            AlertsPage { is_filtered, open: 7, rules: 1, ..AlertsPage::default() }.render().unwrap()
        };

        assert!(page(false).contains("All is well"));
        assert!(page(true).contains("7 open") && !page(true).contains("All is well"));
    }
}
