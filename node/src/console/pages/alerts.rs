//! The page of open and recently cleared alerts.

use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::extract::{Query, State};
use quire_coordinator::alert;
use quire_coordinator::store::{alert_keys, rows};
use quire_proto::id::Millis;
use quire_web::JsonRow;
use quire_web::routing::get;

use super::{PAGE_ROWS, PageHeader, PageResult, SearchQuery, cursor, render_page};
use crate::clock;
use crate::console::ConsoleState;
use crate::console::objects::AlertObject;

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new().route("/alerts", get(list_alerts))
}

#[derive(Template)]
#[template(path = "alerts.html")]
struct AlertsPage {
    head: PageHeader,
    now: Millis,
    alerts: Vec<JsonRow>,
    open: u64,
    rules: usize,
    next: String,
    later: bool,
}

async fn list_alerts(
    State(site): State<Arc<ConsoleState>>,
    head: PageHeader,
    Query(search): Query<SearchQuery>,
) -> PageResult {
    let (tables, from) = (site.cluster.view(), search.from());
    let (alerts, next) = AlertObject::page(&site.cluster, &from, PAGE_ROWS)?;
    let next = next.filter(|key| alert_keys::is_alert(key));
    let (meta, settings) = (rows::meta(&tables)?, site.cluster.settings().ok().flatten().unwrap_or_default());
    Ok(render_page(&AlertsPage {
        head,
        now: clock::now(),
        alerts: alerts.iter().map(JsonRow::of).collect(),
        open: meta.alerts_open,
        rules: alert::rules_in_force(&settings, meta.cluster_version).len(),
        next: cursor(next),
        later: !from.is_empty(),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_behind_the_last_alert_does_not_say_that_all_is_well() {
        let page = |later| {
            let (head, now, next) = (PageHeader::default(), Millis::default(), String::new());
            AlertsPage { head, now, alerts: Vec::new(), open: 7, rules: 1, next, later }.render().unwrap()
        };
        assert!(page(false).contains("All is well"));
        assert!(page(true).contains("7 open") && !page(true).contains("All is well"));
    }
}
