//! The HTTP API of `docs/api.md`: JSON listings, `/livez`, `/readyz`, `/metrics` and the OpenAPI document.
//!
//! On the console's port, listings always need a token, also on loopback. The control socket serves the same
//! listings without one.

use std::sync::Arc;

use axum::Json;
use axum::Router;
use axum::extract::{FromRequestParts, Query, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get};
use bytes::Bytes;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError};
use quire_proto::id::Millis;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::control::{ApiError, JsonResult, bad_request};
use super::listing::{KeyLoader, TableListing, order};
use super::{ConsoleState, alerts, devices, json, segments};
use crate::cluster::{AlertTargets, DiskSpace};

/// The API's routes. Listings need a token; the control socket mounts [`listing_routes`] without one.
pub(super) fn routes(site: &Arc<ConsoleState>) -> Router<Arc<ConsoleState>> {
    let guarded = listing_routes().layer(middleware::from_fn_with_state(Arc::clone(site), require_token));
    Router::new()
        .route("/livez", get(|| async { "ok\n" }))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .route("/api/v1/openapi.json", get(|| async { Json(openapi()) }))
        .route("/api/{*rest}", any(unknown_path))
        .merge(guarded)
}

/// The routes of all listings, without authentication.
pub(super) fn listing_routes() -> Router<Arc<ConsoleState>> {
    Router::new()
        .route("/api/v1/status", get(status))
        .route("/api/v1/members", get(members))
        .route("/api/v1/units", get(units))
        .route("/api/v1/plan", get(units))
        .route("/api/v1/reachability", get(reachability))
        .route("/api/v1/segments", get(list_segments))
        .route("/api/v1/alerts", get(list_alerts))
        .route("/api/v1/audit", get(audit))
        .merge(devices::listing_routes())
        .merge(super::pages::privacy::listing_routes())
        .layer(middleware::from_fn(refuse_parameters))
        .route("/api/v1/devices", get(list_devices))
        .route("/api/v1/readings", get(readings))
        .route("/api/v1/events", get(devices::list_events))
}

/// For listings that know none.
async fn refuse_parameters(request: Request, next: Next) -> Response {
    match request.uri().query() {
        None | Some("") => next.run(request).await,
        Some(_) => {
            error_response(StatusCode::BAD_REQUEST, format!("{} takes no parameters", request.uri().path()))
        }
    }
}

/// Extracts a listing's query parameters. `T` must deny unknown ones: a response that ignores a filter would
/// answer another question.
pub(super) struct StrictQuery<T>(pub(super) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for StrictQuery<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let Query(asked) = Query::try_from_uri(&parts.uri).map_err(|error| bad_request(error.body_text()))?;
        Ok(StrictQuery(asked))
    }
}

async fn require_token(State(site): State<Arc<ConsoleState>>, request: Request, next: Next) -> Response {
    match site.authenticate(request.headers()) {
        Some(_) => next.run(request).await,
        None => {
            let why = "a token is needed: `quire api-token create --role viewer`, then `Authorization: Bearer TOKEN`";
            ([(header::WWW_AUTHENTICATE, "Bearer")], error_response(StatusCode::UNAUTHORIZED, why))
                .into_response()
        }
    }
}

async fn unknown_path(uri: Uri) -> Response {
    error_response(
        StatusCode::NOT_FOUND,
        format!("{} is not served: /api/v1/openapi.json lists what is", uri.path()),
    )
}

/// An error as JSON.
pub(super) fn error_response(status: StatusCode, why: impl Into<String>) -> Response {
    (status, Json(json!({ "error": why.into() }))).into_response()
}

/// Whether one object a line is wanted instead of one array.
pub(super) fn wants_ndjson(headers: &HeaderMap) -> bool {
    let wants = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    wants.contains("application/x-ndjson")
}

/// Responds with a listing that is always small enough to hold in memory.
pub(super) fn list_response(headers: &HeaderMap, rows: Vec<Value>) -> Response {
    if !wants_ndjson(headers) {
        return Json(rows).into_response();
    }
    let mut lines = String::new();
    for row in rows {
        lines.push_str(&row.to_string());
        lines.push('\n');
    }
    ([(header::CONTENT_TYPE, "application/x-ndjson")], lines).into_response()
}

async fn readyz(State(site): State<Arc<ConsoleState>>) -> Response {
    let quorum = site.cluster.watch_status().borrow().quorum;
    let space = *site.cluster.disk_space().borrow();
    match (quorum, space) {
        (true, DiskSpace::Enough) => "ok\n".into_response(),
        (false, _) => (StatusCode::SERVICE_UNAVAILABLE, "no quorum\n").into_response(),
        (true, DiskSpace::Short) => {
            (StatusCode::SERVICE_UNAVAILABLE, "the disk is nearly full\n").into_response()
        }
    }
}

async fn metrics(State(site): State<Arc<ConsoleState>>) -> String {
    site.update_metrics();
    site.metrics.render()
}

async fn status(State(site): State<Arc<ConsoleState>>) -> JsonResult {
    Ok(Json(json::status(&site.cluster)?))
}

async fn members(State(site): State<Arc<ConsoleState>>, headers: HeaderMap) -> Result<Response, ApiError> {
    let status = json::status(&site.cluster)?;
    Ok(list_response(&headers, status["members"].as_array().cloned().unwrap_or_default()))
}

/// A listing of a whole table, or of its rows from a key on.
fn list(
    site: &ConsoleState,
    headers: &HeaderMap,
    table: Table,
    from: Vec<u8>,
    render: impl Fn(&[u8], &Bytes, &json::NodeNames) -> Result<Option<Value>, TableError> + Send + 'static,
) -> Response {
    TableListing { cluster: site.cluster.clone(), table, from, render, ndjson: wants_ndjson(headers) }
        .respond()
}

/// A listing of a whole table, by zone and address.
fn list_by_address(
    site: &ConsoleState,
    headers: &HeaderMap,
    table: Table,
    render: impl Fn(&[u8], &Bytes, &json::NodeNames) -> Result<Option<Value>, TableError> + Send + 'static,
    keys: KeyLoader,
) -> Response {
    let (cluster, ndjson) = (site.cluster.clone(), wants_ndjson(headers));
    TableListing { cluster, table, from: Vec::new(), render, ndjson }.respond_sorted(keys)
}

async fn units(State(site): State<Arc<ConsoleState>>, headers: HeaderMap) -> Response {
    list_by_address(&site, &headers, Table::Units, json::unit, |view, _| Ok((order::unit_keys(view)?, None)))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DevicesQuery {
    /// Those too that left the reports.
    #[serde(default)]
    all: bool,
}

async fn list_devices(
    State(site): State<Arc<ConsoleState>>,
    StrictQuery(which): StrictQuery<DevicesQuery>,
    headers: HeaderMap,
) -> Response {
    let render = if which.all { json::device_including_expired } else { json::device };
    list_by_address(&site, &headers, Table::Devices, render, |view, _| Ok((order::device_keys(view)?, None)))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReadingsQuery {
    since: Option<String>,
    device: Option<String>,
}

async fn readings(
    State(site): State<Arc<ConsoleState>>,
    StrictQuery(query): StrictQuery<ReadingsQuery>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let since = query.since.as_deref().map(str::parse::<Millis>).transpose();
    let since =
        since.map_err(|_| bad_request("since: expected RFC 3339, for example 2026-11-22T00:00:00Z"))?;
    let since = since.unwrap_or_default();
    let Some(device) = query.device else {
        return Ok(list(&site, &headers, Table::Readings, since.0.to_be_bytes().to_vec(), json::reading));
    };
    Ok(list_response(&headers, devices::readings(&site.cluster.view(), &device, since)?))
}

async fn reachability(
    State(site): State<Arc<ConsoleState>>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let (cluster, meta) = (site.cluster.clone(), rows::meta(&site.cluster.view())?);
    let render =
        move |_: &[u8], stored: &Bytes, names: &json::NodeNames| -> Result<Option<Value>, TableError> {
            let row = json::decode(Table::Reach, stored)?;
            Ok(json::reach_json(row, names, |node| cluster.is_alive(&meta, node)))
        };
    Ok(list_by_address(&site, &headers, Table::Reach, render, order::reach_keys))
}

async fn list_segments(
    State(site): State<Arc<ConsoleState>>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    // Settings that this version cannot read accept nothing.
    let settings = site.cluster.settings().ok().flatten();
    Ok(list_response(&headers, segments::list(&site.cluster.view(), settings.as_deref())?))
}

async fn list_alerts(State(site): State<Arc<ConsoleState>>, headers: HeaderMap) -> Response {
    list(&site, &headers, Table::Alerts, Vec::new(), alerts::renderer(AlertTargets::in_force(&site.cluster)))
}

async fn audit(State(site): State<Arc<ConsoleState>>, headers: HeaderMap) -> Response {
    list(&site, &headers, Table::Audit, Vec::new(), json::audit)
}

fn openapi() -> Value {
    let answers = |summary: &str, what: &str| {
        json!({"get": {"summary": summary, "security": [{"token": []}], "responses": {
            "200": {"description": what},
            "400": {"description": "A parameter that is not known, or not understood"},
            "401": {"description": "No token, or one that is not known"}}}})
    };
    let list = |summary: &str| {
        answers(summary, "An array of objects; one object a line with Accept: application/x-ndjson")
    };
    json!({
        "openapi": "3.1.0",
        "info": {"title": "Quire node", "version": env!("CARGO_PKG_VERSION")},
        "components": {"securitySchemes": {"token": {"type": "http", "scheme": "bearer"}}},
        "paths": {
            "/api/v1/status": answers("The cluster", "One object"),
            "/api/v1/members": list("The nodes"),
            "/api/v1/units": list("The units and how far their sweeps have come"),
            "/api/v1/plan": list("Which node has which unit"),
            "/api/v1/devices": list("The devices; ?all=true with those that left the reports"),
            "/api/v1/device/{id}": answers("A device with its evidence, decisions and events", "One object"),
            "/api/v1/events": list("What happened to devices, oldest first; ?device=ID"),
            "/api/v1/review": list("What is doubtful about who is who"),
            "/api/v1/decisions": list("What operators decided about it"),
            "/api/v1/readings": list("The readings, oldest first; ?since=TIME&device=ID"),
            "/api/v1/reachability": list("Which node reaches which segment"),
            "/api/v1/segments": list("The segments that nodes and routers made known"),
            "/api/v1/alerts": list("The alerts, open ones first, then those of the last week that are cleared"),
            "/api/v1/audit": list("What operators did"),
            "/api/v1/privacy": answers("The privacy mask and the bytes sent to the Web Admin", "One object"),
            "/api/v1/privacy/{device}": answers("What is sent to the Web Admin for a device", "One object"),
        }
    })
}
