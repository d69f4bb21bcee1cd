//! A node's HTTP API: JSON listings, `/livez`, `/readyz`, `/metrics` and the OpenAPI document.
//!
//! On the console's port, listings always need a token, also on loopback. The control socket serves the same
//! listings without one.

use std::sync::{Arc, LazyLock};

use axum::Json;
use axum::Router;
use axum::extract::{FromRequestParts, Query, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use quire_cluster::Cluster;
use quire_coordinator::state::timeline;
use quire_coordinator::store::packed_readings;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::Table;
use quire_proto::id::Millis;
use quire_proto::store::DeviceRow;
use quire_proto::upstream::ReportedTakeover;
use quire_web::api::{ApiDescription, ApiErrorBody, errors_as_json, refuse_parameters};
use quire_web::routes;
use quire_web::routing::get;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use super::control::{ApiError, JsonResult, bad_request};
use super::devices::{__path_list_events, list_events};
use super::listing::{TableListing, list_response, order};
use super::objects::{
    AlertObject, AuditEntryObject, DeviceObject, MemberObject, NetworkObject, ReachabilityObject,
    ReadingObject, StatusObject, UnitObject, audit_phrases, decode, why_not_ready,
};
use super::segments::{self, SegmentObject};
use super::{ConsoleState, device_metrics, devices, why};

/// A router that also collects the OpenAPI declarations of its handlers.
pub(super) type DocumentedRoutes = OpenApiRouter<Arc<ConsoleState>>;

const DESCRIPTION: ApiDescription = ApiDescription {
    title: "Quire node",
    about: "The state of a cluster and its devices. A key whose value is not known is left out. \
            Later releases may add keys.",
    token_command: "quire api-token create --role viewer",
    failure: ("500", "The node cannot read its database"),
};

/// The API's routes. Listings need a token; the control socket mounts [`listing_routes`] without one.
pub(super) fn routes(state: &Arc<ConsoleState>) -> Router<Arc<ConsoleState>> {
    let token_check = || middleware::from_fn_with_state(Arc::clone(state), require_token);
    let guarded = listing_routes().layer(token_check());

    Router::new()
        .route("/livez", get(|| async { "ok\n" }))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .route("/metrics/devices", get(device_metrics::scrape).route_layer(token_check()))
        .route("/api/{*rest}", any(unknown_path))
        .merge(public_routes().split_for_parts().0)
        .merge(guarded)
        .layer(middleware::from_fn(errors_as_json))
}

/// The routes of all listings, without authentication.
pub(super) fn listing_routes() -> Router<Arc<ConsoleState>> {
    documented_listings().split_for_parts().0
}

fn public_routes() -> DocumentedRoutes {
    OpenApiRouter::new().routes(routes!(get_openapi))
}

fn documented_listings() -> DocumentedRoutes {
    OpenApiRouter::new()
        .routes(routes!(status))
        .routes(routes!(members))
        .routes(routes!(networks))
        .routes(routes!(units))
        .routes(routes!(plan))
        .routes(routes!(reachability))
        .routes(routes!(list_segments))
        .routes(routes!(list_alerts))
        .routes(routes!(audit))
        .routes(routes!(list_timeline))
        .merge(why::listing_routes())
        .merge(super::compare::api_routes())
        .merge(super::coverage::listing_routes())
        .merge(super::packets::listing_routes())
        .merge(super::snoozes::api_routes())
        .merge(devices::listing_routes())
        .merge(super::pages::exposure::listing_routes())
        .merge(super::pages::privacy::listing_routes())
        .layer(middleware::from_fn(refuse_parameters))
        .routes(routes!(list_devices))
        .routes(routes!(readings))
        .routes(routes!(list_events))
}

/// Extracts a listing's query parameters. `T` must deny unknown ones: a response that ignores a filter would
/// answer another question.
pub(super) struct StrictQuery<T>(pub(super) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for StrictQuery<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let Query(query) = Query::try_from_uri(&parts.uri).map_err(|error| bad_request(error.body_text()))?;
        Ok(StrictQuery(query))
    }
}

async fn require_token(State(state): State<Arc<ConsoleState>>, mut request: Request, next: Next) -> Response {
    match state.authenticate(request.headers()) {
        Some(caller) => {
            request.extensions_mut().insert(caller);
            next.run(request).await
        }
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
        format!("{} is not served: /api/v1/openapi.json lists the routes", uri.path()),
    )
}

/// Returns an error response with a JSON body.
pub(super) fn error_response(status: StatusCode, why: impl Into<String>) -> Response {
    (status, Json(ApiErrorBody { error: why.into() })).into_response()
}

async fn readyz(State(state): State<Arc<ConsoleState>>) -> Response {
    match why_not_ready(&state.cluster) {
        None => "ok\n".into_response(),
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, why + "\n").into_response(),
    }
}

async fn metrics(State(state): State<Arc<ConsoleState>>) -> String {
    state.update_metrics();
    state.metrics.render()
}

/// Get the cluster's status.
#[utoipa::path(get, path = "/api/v1/status", tag = "cluster", operation_id = "get_status",
    responses((status = 200, description = "The status", body = StatusObject)))]
async fn status(State(state): State<Arc<ConsoleState>>) -> JsonResult<StatusObject> {
    Ok(Json(StatusObject::of(&state.cluster)?))
}

/// List the nodes.
#[utoipa::path(get, path = "/api/v1/members", tag = "cluster", operation_id = "list_members",
    responses((status = 200, description = "The nodes", body = [MemberObject])))]
async fn members(State(state): State<Arc<ConsoleState>>, headers: HeaderMap) -> Result<Response, ApiError> {
    Ok(list_response(&headers, StatusObject::of(&state.cluster)?.members))
}

/// List the latest changes of the leader and of the owners of address ranges.
#[utoipa::path(get, path = "/api/v1/timeline", tag = "cluster",
    responses((status = 200, description = "Changes, newest first", body = [ReportedTakeover])))]
async fn list_timeline(
    State(state): State<Arc<ConsoleState>>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    Ok(list_response(&headers, timeline::takeovers(&state.cluster.view(), &[])?))
}

/// List the searched networks with what their last sweeps found.
#[utoipa::path(get, path = "/api/v1/networks", tag = "networks", operation_id = "list_networks",
    responses((status = 200, description = "Networks, those with doubts first", body = [NetworkObject])))]
async fn networks(State(state): State<Arc<ConsoleState>>, headers: HeaderMap) -> Result<Response, ApiError> {
    let cluster = state.cluster.clone();
    let listing = tokio::task::spawn_blocking(move || NetworkObject::list(&cluster, usize::MAX));
    Ok(list_response(&headers, listing.await.map_err(ApiError::internal)??.0))
}

/// List the address ranges with the progress of their sweeps.
#[utoipa::path(get, path = "/api/v1/units", tag = "networks", operation_id = "list_units",
    responses((status = 200, description = "Address ranges, by zone and address", body = [UnitObject])))]
async fn units(State(state): State<Arc<ConsoleState>>, headers: HeaderMap) -> Response {
    TableListing::new(&state.cluster, Table::Units, &headers, |_, row, names| {
        Some(UnitObject::new(row, names))
    })
    .respond_sorted(|view, _| Ok((order::unit_keys(view)?, None)))
}

/// List the address ranges with their owners.
#[utoipa::path(get, path = "/api/v1/plan", tag = "networks", operation_id = "list_plan",
    responses((status = 200, description = "The same as `/api/v1/units`", body = [UnitObject])))]
async fn plan(state: State<Arc<ConsoleState>>, headers: HeaderMap) -> Response {
    units(state, headers).await
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct DevicesQuery {
    /// Include expired devices.
    #[serde(default)]
    all: bool,
    /// Only the printers that the node with this name alone reaches.
    only_node: Option<String>,
}

/// List devices.
#[utoipa::path(get, path = "/api/v1/devices", tag = "devices",
    params(DevicesQuery),
    responses((status = 200, description = "Devices, by zone and address", body = [DeviceObject])))]
async fn list_devices(
    State(state): State<Arc<ConsoleState>>,
    StrictQuery(query): StrictQuery<DevicesQuery>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let settings = state.cluster.settings().ok().flatten().unwrap_or_default();
    let only =
        query.only_node.map(|name| super::members::printers_only_of(&state.cluster, &name)).transpose()?;

    let listing =
        TableListing::new(&state.cluster, Table::Devices, &headers, move |_, row: DeviceRow, names| {
            let is_chosen = only.as_ref().is_none_or(|ids| ids.contains(&row.id));
            let is_listed = is_chosen && (query.all || row.expired_at_ms == 0);
            is_listed.then(|| DeviceObject::new(&row, names).labelled(&row, &settings))
        });
    Ok(listing.respond_sorted(|view, _| Ok((order::device_keys(view)?, None))))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct ReadingsQuery {
    /// Only readings from this time on.
    #[param(format = DateTime)]
    since: Option<String>,
    /// Only those of the device with this id, address, serial number or MAC address.
    device: Option<String>,
}

/// List readings.
#[utoipa::path(get, path = "/api/v1/readings", tag = "devices", operation_id = "list_readings",
    params(ReadingsQuery),
    responses((status = 200, description = "Readings, oldest first", body = [ReadingObject]),
              (status = 404, description = "No such device, or several", body = ApiErrorBody)))]
async fn readings(
    State(state): State<Arc<ConsoleState>>,
    StrictQuery(query): StrictQuery<ReadingsQuery>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let since = match &query.since {
        Some(text) => text
            .parse::<Millis>()
            .map_err(|_| bad_request("since: expected RFC 3339, for example 2026-11-22T00:00:00Z"))?,
        None => Millis::default(),
    };

    let Some(device) = query.device else {
        let listing = TableListing::of_stored_rows(
            &state.cluster,
            Table::Readings,
            &headers,
            |tables, key, stored, names| {
                Ok(Some(ReadingObject::new(packed_readings::unpack(tables, key, stored.clone())?, names)))
            },
        );
        return Ok(listing.starting_at(since.0.to_be_bytes().to_vec()).respond());
    };

    Ok(list_response(&headers, devices::readings(&state.cluster.view(), &device, since)?))
}

/// List which node reaches which network.
#[utoipa::path(get, path = "/api/v1/reachability", tag = "networks", operation_id = "list_reachability",
    responses((status = 200, description = "One object for each node and network", body = [ReachabilityObject])))]
async fn reachability(
    State(state): State<Arc<ConsoleState>>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let cluster = state.cluster.clone();
    let meta = rows::meta(&state.cluster.view())?;

    let listing = TableListing::new(&state.cluster, Table::Reach, &headers, move |_, row, names| {
        ReachabilityObject::new(row, names, |node| cluster.is_alive(&meta, node))
    });
    Ok(listing.respond_sorted(order::reach_keys))
}

/// List the networks that were found through interfaces and routers.
#[utoipa::path(get, path = "/api/v1/segments", tag = "networks",
    responses((status = 200, description = "Networks, by zone and address", body = [SegmentObject])))]
async fn list_segments(
    State(state): State<Arc<ConsoleState>>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    // If this release cannot read the settings, they count as accepting no network.
    let settings = state.cluster.settings().ok().flatten();
    Ok(list_response(&headers, segments::list(&state.cluster.view(), settings.as_deref())?))
}

/// List alerts.
#[utoipa::path(get, path = "/api/v1/alerts", tag = "alerts",
    responses((status = 200, description = "Open alerts by severity, then snoozed ones, then those cleared in the last week", body = [AlertObject])))]
async fn list_alerts(
    State(state): State<Arc<ConsoleState>>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let list = move |cluster: &Cluster, devices: Vec<_>| {
        Ok(list_response(&headers, AlertObject::all(cluster, &devices)?))
    };
    state.devices.with_all(&state.cluster, list).await
}

/// List the audit log.
#[utoipa::path(get, path = "/api/v1/audit", tag = "cluster", operation_id = "list_audit",
    responses((status = 200, description = "Entries, oldest first", body = [AuditEntryObject])))]
async fn audit(State(state): State<Arc<ConsoleState>>, headers: HeaderMap) -> Response {
    TableListing::of_stored_rows(&state.cluster, Table::Audit, &headers, |view, key, stored, names| {
        let row = decode(Table::Audit, stored)?;
        let phrases = audit_phrases(view, names, &row)?;
        Ok(Some(AuditEntryObject::new(key, row).with_names(&phrases)))
    })
    .respond()
}

/// Get this document.
#[utoipa::path(get, path = "/api/v1/openapi.json", tag = "openapi",
    responses((status = 200, description = "An OpenAPI 3.1 document", body = Object)))]
async fn get_openapi() -> Response {
    static DOCUMENT: LazyLock<Value> = LazyLock::new(openapi);
    Json(&*DOCUMENT).into_response()
}

/// Builds the OpenAPI document from the handlers' declarations.
pub(super) fn openapi() -> Value {
    let public = public_routes().into_openapi();
    let declared = documented_listings().merge(public_routes()).into_openapi();
    let role = |_: &str, path: &str| {
        let actions = ["/ask", "/accept-lost-meters", "/acknowledge", "/snooze", "/end", "/edit"];
        let role = if actions.iter().any(|action| path.ends_with(action)) { "operator" } else { "viewer" };
        (!public.paths.paths.contains_key(path)).then(|| role.to_owned())
    };
    let mut document = DESCRIPTION.document(&declared, role);

    // Every array is also served as NDJSON, one object per line.
    for item in document["paths"].as_object_mut().into_iter().flat_map(|paths| paths.values_mut()) {
        let Some(content) = item.pointer_mut("/get/responses/200/content") else { continue };
        if let Some(line) = content["application/json"]["schema"].get("items").cloned() {
            content["application/x-ndjson"] = json!({ "schema": line });
        }
    }

    document
}
