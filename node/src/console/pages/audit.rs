//! The page of the audit log: who changed what, newest first.

use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::extract::State;
use quire_cluster::{Cluster, clock};
use quire_coordinator::store::tables::{Table, TableReadExt as _};
use quire_proto::id::Millis;
use quire_proto::store::AuditRow;
use quire_web::JsonRow;
use quire_web::columns::Column;
use quire_web::list::{ListAddress, ListTable, TableColumn, csv_response};
use quire_web::routing::get;

use super::{ListQuery, Operator, PageHeader, PageResult, render_page};
use crate::console::ConsoleState;
use crate::console::control::ApiError;
use crate::console::objects::AuditEntryObject;

const COLUMNS: &[TableColumn] = &[("index", "When", ""), ("by", "Who", ""), ("what", "What", "")];
const CSV_COLUMNS: [Column; 3] = [("AT", "at"), ("BY", "by"), ("WHAT", "what")];

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new().route("/audit", get(list))
}

#[derive(Template)]
#[template(path = "audit.html")]
struct AuditPage {
    head: PageHeader,
    now: Millis,
    table: ListTable<AuditEntryObject>,
    /// The rows of the current page.
    entries: Vec<JsonRow>,
}

async fn list(
    State(state): State<Arc<ConsoleState>>,
    _: Operator,
    head: PageHeader,
    ListQuery(address): ListQuery,
) -> PageResult {
    let page = tokio::task::spawn_blocking(move || respond(&state.cluster, head, address)).await;
    page.map_err(ApiError::internal)?
}

fn respond(cluster: &Cluster, head: PageHeader, address: ListAddress) -> PageResult {
    let mut all = Vec::new();
    cluster.view().each(Table::Audit, &[], |key, row: AuditRow| {
        all.push(AuditEntryObject::new(key, row));
        true
    })?;
    all.reverse();

    let table = ListTable::new(all, address, COLUMNS);
    if table.address.is_csv() {
        let rows = table.into_rows().into_iter().map(|entry| Ok(JsonRow::of(&entry).0));
        return Ok(csv_response("audit", &CSV_COLUMNS, rows));
    }

    let entries = table.rows().iter().map(JsonRow::of).collect();
    Ok(render_page(&AuditPage { head, now: clock::now(), table, entries }))
}
