//! The exposure report of the site: its page, printout, CSV file and listing in the API.

use std::net::IpAddr;
use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse as _, Response};
use quire_coordinator::exposure;
use quire_coordinator::store::tables::{Table, TableError, TableReadExt as _};
use quire_proto::input::csv_text;
use quire_proto::store::DeviceRow;
use quire_web::exposure::{EXPOSURE, ExposureLine, ExposureSummary, FindingsByDevice};
use quire_web::routes;
use quire_web::routing::get;
use quire_web::{JsonRow, search};
use serde::Deserialize;

use super::{PAGE_ROWS, PageHeader, PageResult, render_page};
use crate::clock;
use crate::cluster::Cluster;
use crate::console::ConsoleState;
use crate::console::api::DocumentedRoutes;
use crate::console::control::ApiError;
use crate::console::listing::{list_response, order};
use crate::console::objects::{DeviceObject, NodeNames};

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new().route("/exposure", get(show))
}

pub(in crate::console) fn listing_routes() -> DocumentedRoutes {
    DocumentedRoutes::new().routes(routes!(list_exposure))
}

/// The findings about all devices, hidden ones included.
struct SiteFindings {
    /// By kind, then by zone and address.
    lines: Vec<ExposureLine>,
    devices: u64,
    web_checked: u64,
    /// The settings allow the Web Admin to have them.
    is_sent: bool,
}

impl SiteFindings {
    /// Reads every device, so it runs on a blocking thread.
    async fn load(site: &ConsoleState) -> Result<Self, ApiError> {
        let cluster = site.cluster.clone();
        let loaded = tokio::task::spawn_blocking(move || SiteFindings::read(&cluster)).await;
        Ok(loaded.map_err(ApiError::internal)??)
    }

    fn read(cluster: &Cluster) -> Result<Self, TableError> {
        let (tables, settings) = (cluster.view(), cluster.settings().ok().flatten().unwrap_or_default());
        let report = exposure::evaluate(&tables, &settings, clock::now(), |_| true)?;
        let (findings, mut lines) = (FindingsByDevice::new(&report), Vec::new());
        for key in order::device_keys(&tables)? {
            if let Some(row) = tables.row::<DeviceRow>(Table::Devices, &key)? {
                lines.extend(
                    findings.lines(&row.id, || JsonRow::of(&DeviceObject::new(&row, &NodeNames::new()))),
                );
            }
        }
        lines.sort_by_key(|line| line.finding);
        let is_sent = settings.privacy.send_exposure;
        Ok(SiteFindings { lines, devices: report.devices, web_checked: report.web_checked, is_sent })
    }
}

/// List the security findings about devices.
#[utoipa::path(get, path = "/api/v1/exposure", tag = "devices",
    responses((status = 200, description = "Findings, by kind, zone and address", body = [ExposureLine])))]
async fn list_exposure(
    State(site): State<Arc<ConsoleState>>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    Ok(list_response(&headers, SiteFindings::load(&site).await?.lines))
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ExposureQuery {
    q: String,
    /// The key of a column, after `-` for the reverse order. Empty: by finding.
    sort: String,
    /// A page's number from 0, or `all`.
    page: String,
    /// `csv` for the download.
    format: String,
}

#[derive(Template)]
#[template(path = "exposure.html")]
struct ExposurePage {
    head: PageHeader,
    made_at: String,
    summary: ExposureSummary,
    lines: Vec<ExposureLine>,
    query: String,
    sort: String,
    has_devices: bool,
    is_sent: bool,
    previous: Option<usize>,
    next: Option<usize>,
}

/// A column's heading, which links to its next order.
struct SortHeading {
    label: &'static str,
    class: &'static str,
    /// The value of `aria-sort`.
    sorted: &'static str,
    next: String,
}

impl ExposurePage {
    fn headings(&self) -> [SortHeading; 3] {
        let sort = if self.sort.is_empty() { "finding" } else { self.sort.as_str() };
        let columns = [("model", "Device", ""), ("address", "Address", "extra"), ("finding", "Finding", "")];
        columns.map(|(key, label, class)| {
            let (sorted, next) = match sort.strip_suffix(key) {
                Some("") => ("ascending", format!("-{key}")),
                Some("-") => ("descending", key.to_owned()),
                _ => ("none", key.to_owned()),
            };
            SortHeading { label, class, sorted, next }
        })
    }
}

/// Sorts lines that are in the order of their findings.
fn sort_lines(lines: &mut [ExposureLine], sort: &str) {
    match sort.trim_start_matches('-') {
        "model" => lines.sort_by_cached_key(|line| (line.title().to_lowercase(), line.device.clone())),
        "address" => lines.sort_by_cached_key(|line| line.address.parse::<IpAddr>().ok()),
        _ => {}
    }
    if sort.starts_with('-') {
        lines.reverse();
    }
}

async fn show(
    State(site): State<Arc<ConsoleState>>,
    head: PageHeader,
    Query(query): Query<ExposureQuery>,
) -> PageResult {
    let SiteFindings { mut lines, devices, web_checked, is_sent } = SiteFindings::load(&site).await?;
    let terms = search::terms(&query.q);
    if !terms.is_empty() {
        lines.retain(|line| {
            let text = format!("{} {} {} {}", line.device, line.finding.word(), line.what, line.detail);
            let text = format!("{} {}", JsonRow::of(line).search_text(), text.to_lowercase());
            search::matches(&text, &terms)
        });
    }
    sort_lines(&mut lines, &query.sort);
    if query.format == "csv" {
        let headers = [
            (header::CONTENT_TYPE, "text/csv; charset=utf-8"),
            (header::CONTENT_DISPOSITION, "attachment; filename=\"exposure.csv\""),
        ];
        return Ok((headers, to_csv(&lines).map_err(ApiError::internal)?).into_response());
    }
    let summary = ExposureSummary::new(&lines, devices, web_checked);
    let (mut previous, mut next) = (None, None);
    if query.page != "all" {
        let last = lines.len().saturating_sub(1) / PAGE_ROWS;
        let page = query.page.parse::<usize>().unwrap_or(0).min(last);
        (previous, next) = (page.checked_sub(1), (page < last).then_some(page + 1));
        lines = lines.into_iter().skip(page * PAGE_ROWS).take(PAGE_ROWS).collect();
    }
    Ok(render_page(&ExposurePage {
        head,
        made_at: quire_web::exact(&clock::now().rfc3339()),
        summary,
        lines,
        query: query.q,
        sort: query.sort,
        has_devices: devices > 0,
        is_sent,
        previous,
        next,
    }))
}

/// Begins with a byte order mark, by which spreadsheets recognise UTF-8.
fn to_csv(lines: &[ExposureLine]) -> anyhow::Result<Vec<u8>> {
    let mut file = csv::Writer::from_writer("\u{feff}".as_bytes().to_vec());
    file.write_record(EXPOSURE.csv.iter().map(|(heading, _)| heading.to_lowercase()))?;
    for line in lines.iter().map(JsonRow::of) {
        file.write_record(EXPOSURE.csv.iter().map(|(_, path)| csv_text(&line.text(path)).into_owned()))?;
    }
    Ok(file.into_inner().map_err(|error| error.into_error())?)
}
