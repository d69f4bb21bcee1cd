//! The exposure report of the site: its page, printout, CSV file and listing in the API.

use std::collections::HashSet;
use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use quire_cluster::{Cluster, clock};
use quire_coordinator::exposure::ExposureEvaluator;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableError;
use quire_proto::upstream::ReportedExposure;
use quire_web::exposure::{DeviceFinding, EXPOSURE, ExposureLine, ExposureSummary, FindingsByDevice};
use quire_web::list::{ListAddress, ListTable, SortKey, TableColumn, csv_response};
use quire_web::routing::get;
use quire_web::{JsonRow, routes, search};
use serde_json::json;

use super::device_list::{FilterChoice, apply_filters, sort_key};
use super::{ListQuery, PageHeader, PageResult, render_page};
use crate::console::ConsoleState;
use crate::console::api::DocumentedRoutes;
use crate::console::control::ApiError;
use crate::console::device_index::DeviceSummary;
use crate::console::listing::list_response;

const COLUMNS: &[TableColumn] =
    &[("model", "Device", ""), ("address", "Address", "extra"), ("finding", "Finding", "")];

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new().route("/exposure", get(show))
}

pub(in crate::console) fn listing_routes() -> DocumentedRoutes {
    DocumentedRoutes::new().routes(routes!(list_exposure))
}

/// Evaluates the findings for all devices, hidden ones included.
fn evaluate(cluster: &Cluster, devices: &[Arc<DeviceSummary>]) -> Result<ReportedExposure, TableError> {
    let settings = cluster.settings().ok().flatten().unwrap_or_default();
    let mut evaluator = ExposureEvaluator::new(&rows::meta(&cluster.view())?, &settings, clock::now());

    devices.iter().for_each(|device| evaluator.add(&device.exposure));
    Ok(evaluator.finish())
}

/// One finding about one device.
type FindingRow<'r> = (&'r DeviceSummary, DeviceFinding<'r>);

/// Returns the findings about these devices, sorted by kind and then in the order of the devices.
fn finding_rows<'r>(report: &'r ReportedExposure, devices: &'r [Arc<DeviceSummary>]) -> Vec<FindingRow<'r>> {
    let findings = FindingsByDevice::new(report);

    let mut rows = Vec::new();
    for device in devices {
        rows.extend(findings.of(&device.id).iter().map(|finding| (&**device, *finding)));
    }
    rows.sort_by_key(|(_, finding)| finding.kind);
    rows
}

fn exposure_line((device, finding): &FindingRow<'_>) -> ExposureLine {
    let facts = &device.reading.facts;

    finding.line(&JsonRow(json!({
        "id": device.id,
        "address": device.ip,
        "vendor": facts.vendor,
        "model": facts.model,
        "serial": facts.serial,
        "name": facts.name,
        "location": device.location(),
    })))
}

/// List the security findings about devices.
#[utoipa::path(get, path = "/api/v1/exposure", tag = "devices",
    responses((status = 200, description = "Findings, by kind, zone and address", body = [ExposureLine])))]
async fn list_exposure(
    State(state): State<Arc<ConsoleState>>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let all_lines = |cluster: &Cluster, devices: Vec<Arc<DeviceSummary>>| {
        let report = evaluate(cluster, &devices)?;
        Ok(Vec::from_iter(finding_rows(&report, &devices).iter().map(exposure_line)))
    };

    Ok(list_response(&headers, state.devices.with_active(&state.cluster, all_lines).await?))
}

#[derive(Template)]
#[template(path = "exposure.html")]
struct ExposurePage<'r> {
    head: PageHeader,
    made_at: String,
    summary: ExposureSummary,
    table: ListTable<FindingRow<'r>>,
    choices: Vec<FilterChoice>,
    /// The rows of this page, or all for printing.
    lines: Vec<ExposureLine>,
    has_devices: bool,
    /// The settings allow the Web Admin to have the findings.
    is_sent: bool,
    /// The weekly check is on.
    is_checked: bool,
}

async fn show(
    State(state): State<Arc<ConsoleState>>,
    head: PageHeader,
    ListQuery(address): ListQuery,
) -> PageResult {
    state
        .devices
        .with_active(&state.cluster, |cluster, devices| respond(cluster, devices, head, address))
        .await
}

fn check_progress(devices: &[Arc<DeviceSummary>]) -> String {
    let checks = Vec::from_iter(devices.iter().filter_map(|device| device.exposure.was_checked()));
    let done = checks.iter().filter(|was_checked| **was_checked).count();

    let rest = if done < checks.len() {
        "The others follow during working hours, if they are online."
    } else {
        "These did not answer on all ports: a firewall may block them."
    };
    let all = quire_web::counted(&(checks.len() as u64), "printer");
    format!("The weekly check has reached {} of {all}. {rest}", quire_web::grouped(&(done as u64)))
}

fn respond(
    cluster: &Cluster,
    mut devices: Vec<Arc<DeviceSummary>>,
    head: PageHeader,
    address: ListAddress,
) -> PageResult {
    let report = evaluate(cluster, &devices)?;
    let progress = check_progress(&devices);
    let mut choices = apply_filters(&mut devices, &address);
    choices.retain(|choice| choice.name != "status");

    let mut rows = finding_rows(&report, &devices);
    for term in search::terms(address.value("q")) {
        rows.retain(|(device, finding)| {
            let words = || {
                format!("{} {} {}", finding.kind.word(), finding.kind.title(), finding.detail).to_lowercase()
            };
            search::contains(device.search_text(), &term) || search::contains(&words(), &term)
        });
    }

    let key = |(device, finding): &FindingRow<'_>, column: &str| match column {
        "finding" => SortKey::Number(finding.kind as i128),
        _ => sort_key(device, column),
    };
    let table = ListTable::sorted(rows, address, COLUMNS, key);
    if table.address.is_csv() {
        let lines = Vec::from_iter(table.all_rows().iter().map(exposure_line));
        return Ok(csv_response("exposure", EXPOSURE.csv, lines.into_iter().map(|line| Ok(json!(line)))));
    }

    let unchecked = table.all_rows().iter().filter(|(_, finding)| !finding.not_checked.is_empty());
    let unchecked: HashSet<&str> = unchecked.map(|(device, _)| device.id.as_str()).collect();
    let kinds = table.all_rows().iter().map(|(_, finding)| finding.kind);
    let shown = if table.address.value("page") == "all" { table.all_rows() } else { table.rows() };
    let settings = cluster.settings().ok().flatten().unwrap_or_default();

    Ok(render_page(&ExposurePage {
        head,
        made_at: quire_web::exact(&clock::now().rfc3339()),
        summary: ExposureSummary {
            progress: settings.exposure.check.then_some(progress),
            ..ExposureSummary::new(kinds, unchecked.len(), report.devices, report.web_checked)
        },
        lines: shown.iter().map(exposure_line).collect(),
        table,
        choices,
        has_devices: report.devices > 0,
        is_sent: settings.privacy.send_exposure,
        is_checked: settings.exposure.check,
    }))
}
