//! The page of the audit log: who changed what, newest first.

use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::extract::State;
use quire_cluster::{Cluster, clock};
use quire_coordinator::store::tables::{Table, TableRead as _};
use quire_proto::id::Millis;
use quire_proto::store::AuditRow;
use quire_web::JsonRow;
use quire_web::columns::Column;
use quire_web::list::{ListAddress, ListTable, TableColumn, csv_response};
use quire_web::routing::get;
use quire_web::settings_form::{self, EditorMode};
use serde::Serialize;

use super::{ListQuery, Operator, PageHeader, PageResult, render_page};
use crate::console::ConsoleState;
use crate::console::control::ApiError;
use crate::console::objects::{self, AuditEntryObject, AuditPhrase, audit_phrases};

const COLUMNS: &[TableColumn] = &[("index", "When", "extra"), ("by", "Who", "extra"), ("what", "What", "")];
const CSV_COLUMNS: [Column; 5] =
    [("AT", "at"), ("BY", "by"), ("WHAT", "what"), ("ABOUT", "about"), ("CHANGES", "changes")];

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new().route("/audit", get(list))
}

#[derive(Template)]
#[template(path = "audit.html")]
struct AuditPage {
    head: PageHeader,
    now: Millis,
    table: ListTable<AuditLine>,
}

#[derive(Serialize)]
struct AuditLine {
    #[serde(flatten)]
    entry: AuditEntryObject,
    /// What was changed in the settings. The API leaves it out, because viewers may not see those.
    changes: String,
    #[serde(skip)]
    phrases: Vec<AuditPhrase>,
}

impl AuditLine {
    fn at(&self) -> String {
        JsonRow::of(&self.entry).text("at")
    }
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
    let tables = cluster.view();
    let nodes = objects::node_names(&tables)?;

    let mut all = Vec::new();
    for (key, stored) in tables.range(Table::Audit, &[], usize::MAX)?.into_iter().rev() {
        let row: AuditRow = objects::decode(Table::Audit, &stored)?;
        let phrases = audit_phrases(&tables, &nodes, &row)?;
        let changes = match row.settings_changes.as_str() {
            "" => String::new(),
            summary => settings_form::outcome_in_words(summary, EditorMode::Site).join(" "),
        };
        all.push(AuditLine {
            entry: AuditEntryObject::new(&key, row).with_names(&phrases),
            changes,
            phrases,
        });
    }

    let table = ListTable::new(all, address, COLUMNS);
    if table.address.is_csv() {
        let rows = table.into_rows().into_iter().map(|entry| Ok(JsonRow::of(&entry).0));
        return Ok(csv_response("audit", &CSV_COLUMNS, rows));
    }

    Ok(render_page(&AuditPage { head, now: clock::now(), table }))
}
