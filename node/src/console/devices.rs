//! Device handlers of the API and the control socket.
//!
//! They serve the review list, operators' identity decisions, manual overrides, events, and a single device
//! with all its evidence.

pub(super) mod bulk_edit;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::HeaderMap;
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Json, Router};
use quire_cluster::Cluster;
use quire_coordinator::identity::lookup;
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_coordinator::store::{reading_index, rows};
use quire_proto::id::{DeviceId, Millis};
use quire_proto::store::command::Kind;
use quire_proto::store::decide_identity::What;
use quire_proto::store::{
    AcceptLostMeters, DecideIdentity, DecisionRow, DeviceRow, Merge, RetireDevice, ReviewRow, SetDevice,
    Split, Typed,
};
use quire_web::api::ApiErrorBody;
use quire_web::routes;
use quire_web::routing::post;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::api::{DocumentedRoutes, StrictQuery};
use super::control::messages::{MergeOptions, SettleOptions, SplitOptions, UndoOptions};
use super::control::{
    ApiError, JsonResult, audit_actor, bad_request, changes_response, commit, propose, wait_applied,
};
use super::guard::Caller;
use super::listing::{TableListing, list_response};
use super::objects::{
    self, DecisionObject, DeviceObject, EventObject, ReadingObject, ReviewCaseObject, events_of,
};
use super::{ConsoleState, why};

pub(super) fn listing_routes() -> DocumentedRoutes {
    DocumentedRoutes::new()
        .routes(routes!(list_review))
        .routes(routes!(list_decisions))
        .routes(routes!(show))
        .routes(routes!(accept_loss))
        .routes(routes!(accept_all_losses))
        .merge(bulk_edit::api_routes())
}

pub(super) fn control_routes() -> Router<Arc<ConsoleState>> {
    Router::new()
        .route("/control/identity/merge", post(merge))
        .route("/control/identity/split", post(split))
        .route("/control/identity/settle", post(settle))
        .route("/control/identity/undo", post(undo))
        .route("/control/device/{id}", post(set))
        .route("/control/device/{id}/retire", post(retire))
        .route("/control/retire-replaced", post(retire_all_replaced))
}

/// List the devices that may be duplicates.
#[utoipa::path(get, path = "/api/v1/review", tag = "devices",
    responses((status = 200, description = "The open cases", body = [ReviewCaseObject])))]
async fn list_review(
    State(state): State<Arc<ConsoleState>>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let rows: Vec<ReviewRow> = state.cluster.view().all(Table::Review, &[])?;
    Ok(list_response(&headers, rows.into_iter().map(ReviewCaseObject::from)))
}

/// List operators' decisions on identity.
#[utoipa::path(get, path = "/api/v1/decisions", tag = "devices",
    responses((status = 200, description = "Decisions, oldest first", body = [DecisionObject])))]
async fn list_decisions(
    State(state): State<Arc<ConsoleState>>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let rows: Vec<DecisionRow> = state.cluster.view().all(Table::Decisions, &[])?;
    Ok(list_response(&headers, rows.into_iter().map(DecisionObject::from)))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct EventsQuery {
    /// Only events of the device with this id, address, serial number or MAC address.
    device: Option<String>,
}

/// List what happened to devices.
#[utoipa::path(get, path = "/api/v1/events", tag = "devices",
    params(EventsQuery),
    responses((status = 200, description = "Events, oldest first", body = [EventObject]),
              (status = 404, description = "No such device, or several", body = ApiErrorBody)))]
pub(super) async fn list_events(
    State(state): State<Arc<ConsoleState>>,
    StrictQuery(query): StrictQuery<EventsQuery>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    events_response(&state.cluster, query.device.as_deref(), &headers)
}

fn events_response(
    cluster: &Cluster,
    device: Option<&str>,
    headers: &HeaderMap,
) -> Result<Response, ApiError> {
    let Some(device) = device else {
        let listing = TableListing::new(cluster, Table::Events, headers, |_, row, names| {
            Some(EventObject::new(row, names))
        });
        return Ok(listing.respond());
    };

    let tables = cluster.view();
    let id = resolve_device(&tables, device).map_err(ApiError::not_found)?;
    Ok(list_response(headers, events_of(&tables, &id)?))
}

/// Returns a device's readings since a time, oldest first. They need no paging: a device has all readings of the last
/// two days, and one a day before that.
pub(super) fn readings(
    tables: &quire_cluster::DbView,
    device: &str,
    since: Millis,
) -> Result<Vec<ReadingObject>, ApiError> {
    let id = resolve_device(tables, device).map_err(ApiError::not_found)?;
    let names = objects::node_names(tables)?;
    let rows = reading_index::device_readings(tables, &id, usize::MAX)?;

    let rows = rows.into_iter().rev().filter(|row| row.at_ms >= since.0);
    Ok(rows.map(|row| ReadingObject::new(row, &names)).collect())
}

/// Returns the first `limit` devices by zone and address, without expired ones.
pub(super) fn first_devices(tables: &impl TableRead, limit: usize) -> Result<Vec<DeviceObject>, TableError> {
    let names = objects::node_names(tables)?;
    let mut devices = Vec::new();

    for (_, id) in tables.range(Table::Places, &[], limit * 10)? {
        let row = tables.row::<DeviceRow>(Table::Devices, &id)?.filter(|row| row.expired_at_ms == 0);
        devices.extend(row.map(|row| DeviceObject::new(&row, &names)));
        if devices.len() == limit {
            break;
        }
    }
    Ok(devices)
}

/// Resolves an id, address, serial number or MAC address to the id of exactly one device.
fn resolve_device(tables: &quire_cluster::DbView, text: &str) -> Result<String, ApiError> {
    lookup::find_device(tables, text, false)?.map_err(bad_request)
}

/// Get a device with its evidence, meters and events.
#[utoipa::path(get, path = "/api/v1/device/{id}", tag = "devices", operation_id = "get_device",
    params(("id" = String, Path, description = "A device's id, address, serial number or MAC address")),
    responses((status = 200, description = "The device", body = DeviceObject),
              (status = 404, description = "No such device, or several", body = ApiErrorBody)))]
async fn show(State(state): State<Arc<ConsoleState>>, Path(id): Path<String>) -> JsonResult<DeviceObject> {
    let tables = state.cluster.view();
    let id = resolve_device(&tables, &id).map_err(ApiError::not_found)?;
    let row = tables.row(Table::Devices, id.as_bytes())?;
    let row = row.ok_or_else(|| bad_request(format!("no device `{id}`")).not_found())?;

    let settings = state.cluster.settings().ok().flatten().unwrap_or_default();
    Ok(Json(DeviceObject::with_details(&tables, &row)?.labelled(&row, &settings)))
}

/// Commits an operator's decision on identity, and returns it in words.
pub(super) async fn decide(state: &ConsoleState, what: What, by: &str) -> Result<String, ApiError> {
    commit(state, Kind::DecideIdentity(DecideIdentity { by: by.to_owned(), what: Some(what) })).await
}

async fn merge(State(state): State<Arc<ConsoleState>>, Json(options): Json<MergeOptions>) -> JsonResult {
    changes_response(merge_devices(&state, &options.into, &options.from, &audit_actor()).await?)
}

/// Merges two devices, each named by its id, address or serial number.
pub(super) async fn merge_devices(
    state: &ConsoleState,
    into: &str,
    from: &str,
    by: &str,
) -> Result<String, ApiError> {
    let into = resolve_device(&state.cluster.view(), into)?;
    let from = resolve_device(&state.cluster.view(), from)?;

    let what = Some(What::Merge(Merge { into: into.clone(), from: from.clone() }));
    let command = Kind::DecideIdentity(DecideIdentity { by: by.to_owned(), what });
    let (mut changes, index) = propose(state, command).await?;

    if wait_applied(state, index).await {
        // The merged device keeps the older id, which may be either of the two.
        let into_exists = rows::device(&state.cluster.view(), &DeviceId::from(into.clone()))?.is_some();
        let (kept, alias) = if into_exists { (into, from) } else { (from, into) };
        changes.push_str(&format!(": the device is {kept} now, and {alias} is an alias of it"));
    }
    Ok(changes)
}

async fn split(State(state): State<Arc<ConsoleState>>, Json(options): Json<SplitOptions>) -> JsonResult {
    let device = resolve_device(&state.cluster.view(), &options.device)?;
    changes_response(
        decide(&state, What::Split(Split { device, evidence: options.evidence }), &audit_actor()).await?,
    )
}

async fn settle(State(state): State<Arc<ConsoleState>>, Json(options): Json<SettleOptions>) -> JsonResult {
    changes_response(decide(&state, What::Settle(options.case), &audit_actor()).await?)
}

async fn undo(State(state): State<Arc<ConsoleState>>, Json(options): Json<UndoOptions>) -> JsonResult {
    changes_response(decide(&state, What::Undo(options.decision), &audit_actor()).await?)
}

async fn set(
    State(state): State<Arc<ConsoleState>>,
    Path(device): Path<String>,
    Json(values): Json<BTreeMap<String, String>>,
) -> JsonResult {
    changes_response(set_values(&state, &device, values, &audit_actor()).await?)
}

async fn retire(State(state): State<Arc<ConsoleState>>, Path(device): Path<String>) -> JsonResult {
    changes_response(retire_device(&state, &device, &audit_actor()).await?)
}

/// Takes a device out of the lists, searches and alerts until it answers again.
pub(super) async fn retire_device(state: &ConsoleState, device: &str, by: &str) -> Result<String, ApiError> {
    let device = resolve_device(&state.cluster.view(), device)?;
    commit(state, Kind::RetireDevice(RetireDevice { device, by: by.to_owned(), all_replaced: false })).await
}

async fn retire_all_replaced(State(state): State<Arc<ConsoleState>>) -> JsonResult {
    changes_response(retire_replaced(&state, &audit_actor()).await?)
}

/// Retires every printer whose address a new one has taken.
pub(super) async fn retire_replaced(state: &ConsoleState, by: &str) -> Result<String, ApiError> {
    let retire = RetireDevice { device: String::new(), by: by.to_owned(), all_replaced: true };
    commit(state, Kind::RetireDevice(retire)).await
}

/// The result of accepting lost meters.
#[derive(Serialize, ToSchema)]
struct AcceptedLoss {
    /// What was accepted, in words.
    changes: String,
}

/// Accept the loss of a device's meters, which ends its alert `meters lost`.
#[utoipa::path(post, path = "/api/v1/device/{id}/accept-lost-meters", tag = "devices",
    params(("id" = String, Path, description = "A device's id, address, serial number or MAC address")),
    responses((status = 200, description = "The device has no lost meter now", body = AcceptedLoss),
              (status = 403, description = "The role operator is needed", body = ApiErrorBody),
              (status = 404, description = "No such device, or several", body = ApiErrorBody)))]
async fn accept_loss(
    State(state): State<Arc<ConsoleState>>,
    caller: Option<Extension<Caller>>,
    Path(id): Path<String>,
) -> Result<Response, ApiError> {
    let Some(by) = why::operator_name(caller) else { return Ok(why::operator_needed()) };
    let id = resolve_device(&state.cluster.view(), &id).map_err(ApiError::not_found)?;

    let changes = accept_lost_meters(&state, Some(id), &by).await?;
    Ok(Json(AcceptedLoss { changes }).into_response())
}

/// Accept the loss of meters for every device with an open alert `meters lost`.
#[utoipa::path(post, path = "/api/v1/alerts/accept-lost-meters", tag = "devices",
    responses((status = 200, description = "The losses are accepted", body = AcceptedLoss),
              (status = 403, description = "The role operator is needed", body = ApiErrorBody)))]
async fn accept_all_losses(
    State(state): State<Arc<ConsoleState>>,
    caller: Option<Extension<Caller>>,
) -> Result<Response, ApiError> {
    let Some(by) = why::operator_name(caller) else { return Ok(why::operator_needed()) };

    let changes = accept_lost_meters(&state, None, &by).await?;
    Ok(Json(AcceptedLoss { changes }).into_response())
}

/// Gives up the lost meters of the device with this id. Without one, it does so for all that have an open alert.
pub(super) async fn accept_lost_meters(
    state: &ConsoleState,
    id: Option<String>,
    by: &str,
) -> Result<String, ApiError> {
    let all_alerted = id.is_none();
    let accept = AcceptLostMeters { device: id.unwrap_or_default(), by: by.to_owned(), all_alerted };
    commit(state, Kind::AcceptLostMeters(accept)).await
}

/// Overrides fields of a device. An empty value removes the override, so that readings set the field again.
pub(super) async fn set_values(
    state: &ConsoleState,
    device: &str,
    values: BTreeMap<String, String>,
    by: &str,
) -> Result<String, ApiError> {
    let device = resolve_device(&state.cluster.view(), device)?;
    let typed = |(field, value)| Typed { field, value, ..Typed::default() };
    let values = values.into_iter().map(typed).collect();
    commit(state, Kind::SetDevice(SetDevice { device, by: by.to_owned(), values })).await
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use axum::http::StatusCode;
    use bytes::Bytes;
    use futures::StreamExt as _;
    use prost::Message as _;
    use quire_cluster::test_support::init;
    use quire_coordinator::store::tables::RawRow;
    use quire_proto::convert;
    use quire_proto::reading::{Facts, Reading};
    use quire_proto::store::observation::What as Seen;
    use quire_proto::store::outcome::Result as Answer;
    use quire_proto::store::{Alert, AlertChange, Claim, Observation, Record};
    use serde_json::Value;

    use super::*;

    async fn propose(cluster: &Cluster, kind: Kind) -> Option<Answer> {
        cluster.propose(kind, Duration::from_secs(20)).await.unwrap().result
    }

    /// Commits a reading of a device with this serial number. Returns the device's id.
    async fn record_reading(cluster: &Cluster, seq: u64, serial: &str, at_ms: u64) -> String {
        let reading = Reading {
            facts: Facts { serial: Some(serial.into()), ..Facts::default() }.into(),
            ..Reading::default()
        };
        let observation = Observation {
            seq,
            unit: format!("any:127.0.0.{seq}/32"),
            address: format!("127.0.0.{seq}:161"),
            at_ms,
            local: true,
            what: Some(Seen::Reading(convert::encode(&reading))),
            ..Observation::default()
        };

        let observations = vec![observation.encode_to_vec().into()];
        propose(cluster, Kind::Record(Record { node: 1, observations })).await;
        lookup::find_device(&cluster.view(), serial, false).unwrap().unwrap()
    }

    /// A view of the tables that counts the event rows that are scanned.
    struct EventScanCounter {
        tables: quire_cluster::DbView,
        scanned: Cell<usize>,
    }

    impl TableRead for EventScanCounter {
        fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, TableError> {
            self.tables.get(table, key)
        }

        fn between(
            &self,
            table: Table,
            from: &[u8],
            to: &[u8],
            limit: usize,
        ) -> Result<Vec<RawRow>, TableError> {
            let rows = self.tables.between(table, from, to, limit)?;
            self.scanned.set(self.scanned.get() + if table == Table::Events { rows.len() } else { 0 });
            Ok(rows)
        }
    }

    /// Returns the listed events and the number of chunks in the response.
    async fn listed(cluster: &Cluster, device: Option<&str>) -> (Vec<Value>, usize) {
        let body = events_response(cluster, device, &HeaderMap::new()).into_response().into_body();
        let chunks: Vec<Vec<u8>> =
            body.into_data_stream().map(|chunk| chunk.unwrap().to_vec()).collect().await;
        (serde_json::from_slice(&chunks.concat()).unwrap(), chunks.len())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn device_events_are_streamed_in_chunks_and_a_merged_device_has_both_histories() {
        let dir = tempfile::TempDir::new().unwrap();
        let cluster = init(&dir, "n1").await;
        let at_ms = quire_cluster::clock::now().0;
        let into = record_reading(&cluster, 1, "CNB1234567", at_ms).await;
        let from = record_reading(&cluster, 2, "CNB7654321", at_ms).await;

        let raise = |device: &String, rule: usize| AlertChange {
            rule: rule.to_string(),
            subject: format!("device/{device}"),
            device: device.clone(),
            raised: true,
            metered_at_ms: at_ms,
            ..AlertChange::default()
        };
        let changes = (0..300).map(|n| raise(if n == 0 { &from } else { &into }, n)).collect();
        let claim = propose(&cluster, Kind::Claim(Claim { node: 1, ..Claim::default() })).await;
        let Some(Answer::Epoch(claim)) = claim else { panic!("{claim:?}") };
        propose(&cluster, Kind::Alert(Alert { claim, settings_index: 0, changes })).await;

        let (all, chunks) = listed(&cluster, None).await;
        assert!(all.len() == 300 && chunks > 1, "{} in {chunks}", all.len());
        assert_eq!(listed(&cluster, Some("CNB7654321")).await.0.len(), 1);

        let counter = EventScanCounter { tables: cluster.view(), scanned: Cell::new(0) };
        assert_eq!((events_of(&counter, &from).unwrap().len(), counter.scanned.get()), (1, 0));
        drop(counter);

        let count_readings =
            |device: &str| readings(&cluster.view(), device, Millis(0)).map(|found| found.len());
        for device in [from.as_str(), "127.0.0.2", "CNB7654321"] {
            assert_eq!(count_readings(device).unwrap_or(0), 1, "{device}");
        }

        let merge = Some(What::Merge(Merge { into, from: from.clone() }));
        propose(&cluster, Kind::DecideIdentity(DecideIdentity { by: audit_actor(), what: merge })).await;
        assert!(listed(&cluster, Some(&from)).await.0.len() >= 300, "the events of both devices");
        assert_eq!(count_readings(&from).unwrap_or(0), 2, "the readings of both devices");

        let nobody = count_readings("nobody").err().map(|why| why.into_response().status());
        assert_eq!(nobody, Some(StatusCode::NOT_FOUND));
        let nobody = events_response(&cluster, Some("nobody"), &HeaderMap::new()).into_response();
        assert_eq!(nobody.status(), StatusCode::NOT_FOUND);
        cluster.shutdown().await;
    }
}
