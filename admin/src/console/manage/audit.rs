//! The audit log as a page, as a CSV file, and in the API.

use std::io::{Seek as _, Write as _};

use anyhow::Context as _;
use askama::Template;
use axum::body::Body;
use axum::extract::Query;
use axum::response::{IntoResponse as _, Response};
use serde::Deserialize;
use utoipa::IntoParams;

use crate::console::api::{DEFAULT_PAGE_SIZE, MAX_PAGE_SIZE, list_response};
use crate::console::error::ManageResult;
use crate::console::pages::{FormResult, render};
use crate::console::table::csv_headers;
use crate::console::{AdminCaller, PageFrame, RouteAccess, RouteTable};
use crate::export::spool::stream_file;
use crate::list::columns::AUDIT;
use crate::list::writer::{ListingFormat, ListingWriter, UTF8_BOM};
use crate::model::href::percent_encode;
use crate::store::audit::AuditLine;

const ROWS_PER_PAGE: usize = 100;

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/audit", RouteAccess::Admin, show)
        .get("/audit.csv", RouteAccess::Admin, download)
        .api(RouteAccess::Admin, utoipa_axum::routes!(list_audit))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct AuditQuery {
    /// Only entries that contain this text, in any letter case.
    q: Option<String>,
    /// Where to continue, from the `Link` header of the page before.
    after: Option<i64>,
    /// Entries on a page.
    limit: Option<u32>,
}

#[derive(Template)]
#[template(path = "manage/audit.html")]
struct AuditPage {
    frame: PageFrame,
    search: String,
    lines: Vec<AuditLine>,
    is_first: bool,
    /// The id after which the next page starts.
    older: Option<i64>,
}

async fn show(caller: AdminCaller, Query(query): Query<AuditQuery>) -> FormResult {
    let search = query.q.unwrap_or_default();
    // One more than is shown says whether there is a next page.
    let mut lines = caller.store.audit_log(&search, query.after, ROWS_PER_PAGE as u32 + 1).await?;
    let older = (lines.len() > ROWS_PER_PAGE).then(|| lines[ROWS_PER_PAGE - 1].id);
    lines.truncate(ROWS_PER_PAGE);
    render(&AuditPage { frame: caller.frame(), search, lines, is_first: query.after.is_none(), older })
}

/// The log has no size limit, so it goes through an unnamed file.
async fn download(caller: AdminCaller, Query(query): Query<AuditQuery>) -> FormResult {
    let mut file = tempfile::tempfile_in(&caller.store.dir).context("make a file in the data directory")?;
    file.write_all(UTF8_BOM).context("begin the file")?;
    let mut writer = ListingWriter::new(ListingFormat::Csv, AUDIT, &mut file)?;
    caller.store.each_audit_line(&query.q.unwrap_or_default(), |line| writer.line(line)).await?;
    writer.finish()?;
    file.rewind().context("go back to the file's beginning")?;
    Ok((csv_headers("audit"), Body::from_stream(stream_file(file))).into_response())
}

/// List the audit log, newest first.
#[utoipa::path(get, path = "/api/v1/audit", tag = "audit", params(AuditQuery),
    responses((status = 200, description = "One page of entries", body = [AuditLine])))]
async fn list_audit(caller: AdminCaller, Query(query): Query<AuditQuery>) -> ManageResult<Response> {
    let search = query.q.unwrap_or_default();
    let limit = query.limit.unwrap_or(DEFAULT_PAGE_SIZE).clamp(1, MAX_PAGE_SIZE);
    let lines = caller.store.audit_log(&search, query.after, limit).await?;
    let last = lines.last().filter(|_| lines.len() == limit as usize);
    Ok(list_response(
        &lines,
        last.map(|last| format!("q={}&limit={limit}&after={}", percent_encode(&search), last.id)),
    ))
}
