//! Device handlers of the API and the control socket.
//!
//! They serve the review list, operators' identity decisions, manual overrides, events, and a single device
//! with all its evidence.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::HeaderMap;
use axum::response::Response;
use axum::{Json, Router};
use quire_coordinator::identity::lookup;
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_coordinator::store::{reading_index, rows};
use quire_proto::id::{DeviceId, Millis};
use quire_proto::store::command::Kind;
use quire_proto::store::decide_identity::What;
use quire_proto::store::{DecideIdentity, DecisionRow, DeviceRow, Merge, ReviewRow, SetDevice, Split, Typed};
use quire_web::api::ApiErrorBody;
use quire_web::routes;
use quire_web::routing::post;
use serde::Deserialize;
use utoipa::IntoParams;

use super::ConsoleState;
use super::api::{DocumentedRoutes, StrictQuery};
use super::control::messages::{MergeOptions, SettleOptions, SplitOptions, UndoOptions};
use super::control::{
    AUDIT_ACTOR, ApiError, JsonResult, bad_request, changes_response, commit, propose, wait_applied,
};
use super::listing::{TableListing, list_response};
use super::objects::{
    self, DecisionObject, DeviceObject, EventObject, ReadingObject, ReviewCaseObject, events_of,
};
use crate::cluster::Cluster;

pub(super) fn listing_routes() -> DocumentedRoutes {
    DocumentedRoutes::new().routes(routes!(list_review)).routes(routes!(list_decisions)).routes(routes!(show))
}

pub(super) fn control_routes() -> Router<Arc<ConsoleState>> {
    Router::new()
        .route("/control/identity/merge", post(merge))
        .route("/control/identity/split", post(split))
        .route("/control/identity/settle", post(settle))
        .route("/control/identity/undo", post(undo))
        .route("/control/device/{id}", post(set))
}

/// List the devices that may be duplicates.
#[utoipa::path(get, path = "/api/v1/review", tag = "devices",
    responses((status = 200, description = "The open cases", body = [ReviewCaseObject])))]
async fn list_review(
    State(site): State<Arc<ConsoleState>>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let rows: Vec<ReviewRow> = site.cluster.view().all(Table::Review, &[])?;
    Ok(list_response(&headers, rows.into_iter().map(ReviewCaseObject::from)))
}

/// List operators' decisions on identity.
#[utoipa::path(get, path = "/api/v1/decisions", tag = "devices",
    responses((status = 200, description = "Decisions, oldest first", body = [DecisionObject])))]
async fn list_decisions(
    State(site): State<Arc<ConsoleState>>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let rows: Vec<DecisionRow> = site.cluster.view().all(Table::Decisions, &[])?;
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
    State(site): State<Arc<ConsoleState>>,
    StrictQuery(of): StrictQuery<EventsQuery>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    events(&site.cluster, of.device.as_deref(), &headers)
}

fn events(cluster: &Cluster, of: Option<&str>, headers: &HeaderMap) -> Result<Response, ApiError> {
    let Some(device) = of else {
        let listing = TableListing::new(cluster, Table::Events, headers, |_, row, names| {
            Some(EventObject::new(row, names))
        });
        return Ok(listing.respond());
    };
    let tables = cluster.view();
    let id = resolve_device(&tables, device).map_err(ApiError::not_found)?;
    Ok(list_response(headers, events_of(&tables, &id)?))
}

/// The readings since a time of the device that somebody means, oldest first. Of one device they are few: all of two days
/// and one a day before.
pub(super) fn readings(
    tables: &crate::cluster::DbView,
    device: &str,
    since: Millis,
) -> Result<Vec<ReadingObject>, ApiError> {
    let id = resolve_device(tables, device).map_err(ApiError::not_found)?;
    let (names, rows) =
        (objects::node_names(tables)?, reading_index::device_readings(tables, &id, usize::MAX)?);
    let rows = rows.into_iter().rev().filter(|row| row.at_ms >= since.0);
    Ok(rows.map(|row| ReadingObject::new(row, &names)).collect())
}

/// The first devices by zone and address, without expired ones.
pub(super) fn first_devices(tables: &impl TableRead, most: usize) -> Result<Vec<DeviceObject>, TableError> {
    let names = objects::node_names(tables)?;
    let mut devices = Vec::new();

    for (_, id) in tables.range(Table::Places, &[], most * 10)? {
        let row = tables.row::<DeviceRow>(Table::Devices, &id)?.filter(|row| row.expired_at_ms == 0);
        devices.extend(row.map(|row| DeviceObject::new(&row, &names)));
        if devices.len() == most {
            break;
        }
    }
    Ok(devices)
}

/// Resolves an id, address, serial number or MAC address to the id of exactly one device.
fn resolve_device(tables: &crate::cluster::DbView, text: &str) -> Result<String, ApiError> {
    lookup::find_device(tables, text, false)?.map_err(bad_request)
}

/// Get a device with its evidence, meters and events.
#[utoipa::path(get, path = "/api/v1/device/{id}", tag = "devices", operation_id = "get_device",
    params(("id" = String, Path, description = "A device's id, address, serial number or MAC address")),
    responses((status = 200, description = "The device", body = DeviceObject),
              (status = 404, description = "No such device, or several", body = ApiErrorBody)))]
async fn show(State(site): State<Arc<ConsoleState>>, Path(id): Path<String>) -> JsonResult<DeviceObject> {
    let tables = site.cluster.view();
    let id = resolve_device(&tables, &id).map_err(ApiError::not_found)?;
    let row = tables.row(Table::Devices, id.as_bytes())?;
    let row = row.ok_or_else(|| bad_request(format!("no device `{id}`")).not_found())?;
    let settings = site.cluster.settings().ok().flatten().unwrap_or_default();
    Ok(Json(DeviceObject::with_details(&tables, &row)?.labelled(&row, &settings)))
}

/// Commits an operator's decision on identity, and returns it in words.
pub(super) async fn decide(site: &ConsoleState, what: What, by: &str) -> Result<String, ApiError> {
    commit(site, Kind::DecideIdentity(DecideIdentity { by: by.to_owned(), what: Some(what) })).await
}

async fn merge(State(site): State<Arc<ConsoleState>>, Json(it): Json<MergeOptions>) -> JsonResult {
    changes_response(merge_devices(&site, &it.into, &it.from, AUDIT_ACTOR).await?)
}

/// Makes one device of two, each named by its id, address or serial number.
pub(super) async fn merge_devices(
    site: &ConsoleState,
    into: &str,
    from: &str,
    by: &str,
) -> Result<String, ApiError> {
    let (into, from) =
        (resolve_device(&site.cluster.view(), into)?, resolve_device(&site.cluster.view(), from)?);
    let what = Some(What::Merge(Merge { into: into.clone(), from: from.clone() }));
    let decided = Kind::DecideIdentity(DecideIdentity { by: by.to_owned(), what });
    let (mut changes, index) = propose(site, decided).await?;
    if wait_applied(site, index).await {
        // The device has the older of both ids, whichever was named first.
        let first = rows::device(&site.cluster.view(), &DeviceId::from(into.clone()))?.is_some();
        let (stays, goes) = if first { (into, from) } else { (from, into) };
        changes.push_str(&format!(": the device is {stays} now, and {goes} means it, too"));
    }
    Ok(changes)
}

async fn split(State(site): State<Arc<ConsoleState>>, Json(it): Json<SplitOptions>) -> JsonResult {
    let device = resolve_device(&site.cluster.view(), &it.device)?;
    changes_response(decide(&site, What::Split(Split { device, evidence: it.evidence }), AUDIT_ACTOR).await?)
}

async fn settle(State(site): State<Arc<ConsoleState>>, Json(it): Json<SettleOptions>) -> JsonResult {
    changes_response(decide(&site, What::Settle(it.case), AUDIT_ACTOR).await?)
}

async fn undo(State(site): State<Arc<ConsoleState>>, Json(it): Json<UndoOptions>) -> JsonResult {
    changes_response(decide(&site, What::Undo(it.decision), AUDIT_ACTOR).await?)
}

async fn set(
    State(site): State<Arc<ConsoleState>>,
    Path(device): Path<String>,
    Json(values): Json<BTreeMap<String, String>>,
) -> JsonResult {
    changes_response(set_values(&site, &device, values, AUDIT_ACTOR).await?)
}

/// Overrides fields of a device. An empty value gives the field back to the readings.
pub(super) async fn set_values(
    site: &ConsoleState,
    device: &str,
    values: BTreeMap<String, String>,
    by: &str,
) -> Result<String, ApiError> {
    let device = resolve_device(&site.cluster.view(), device)?;
    let typed = |(field, value)| Typed { field, value, ..Typed::default() };
    let values = values.into_iter().map(typed).collect();
    commit(site, Kind::SetDevice(SetDevice { device, by: by.to_owned(), values })).await
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use axum::http::StatusCode;
    use axum::response::IntoResponse as _;
    use bytes::Bytes;
    use futures::StreamExt as _;
    use prost::Message as _;
    use quire_coordinator::store::tables::RawRow;
    use quire_proto::convert;
    use quire_proto::reading::{Facts, Reading};
    use quire_proto::store::observation::What as Seen;
    use quire_proto::store::outcome::Result as Answer;
    use quire_proto::store::{Alert, AlertChange, Claim, Observation, Record};
    use serde_json::Value;

    use super::*;
    use crate::cluster::tests::init;

    async fn propose(cluster: &Cluster, kind: Kind) -> Option<Answer> {
        cluster.propose(kind, Duration::from_secs(20)).await.unwrap().result
    }

    /// Reads a device that shows this serial number; answers its id.
    async fn read(cluster: &Cluster, seq: u64, serial: &str, at_ms: u64) -> String {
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

    /// Counts the events that are looked through.
    struct Watched {
        tables: crate::cluster::DbView,
        seen: Cell<usize>,
    }

    impl TableRead for Watched {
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
            self.seen.set(self.seen.get() + if table == Table::Events { rows.len() } else { 0 });
            Ok(rows)
        }
    }

    /// What the listing holds, and in how many pieces it came.
    async fn listed(cluster: &Cluster, of: Option<&str>) -> (Vec<Value>, usize) {
        let body = events(cluster, of, &HeaderMap::new()).into_response().into_body();
        let pieces: Vec<Vec<u8>> =
            body.into_data_stream().map(|piece| piece.unwrap().to_vec()).collect().await;
        (serde_json::from_slice(&pieces.concat()).unwrap(), pieces.len())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn events_come_in_pieces_and_those_of_a_device_are_of_all_that_it_was() {
        let dir = tempfile::TempDir::new().unwrap();
        let cluster = init(&dir, "n1").await;
        let at_ms = crate::clock::now().0;
        let into = read(&cluster, 1, "CNB1234567", at_ms).await;
        let from = read(&cluster, 2, "CNB7654321", at_ms).await;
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
        let (all, pieces) = listed(&cluster, None).await;
        assert!(all.len() == 300 && pieces > 1, "{} in {pieces}", all.len());
        assert_eq!(listed(&cluster, Some("CNB7654321")).await.0.len(), 1);
        let watched = Watched { tables: cluster.view(), seen: Cell::new(0) };
        assert_eq!((events_of(&watched, &from).unwrap().len(), watched.seen.get()), (1, 0));
        drop(watched);
        let read_of = |device: &str| readings(&cluster.view(), device, Millis(0)).map(|found| found.len());
        for device in [from.as_str(), "127.0.0.2", "CNB7654321"] {
            assert_eq!(read_of(device).unwrap_or(0), 1, "{device}");
        }

        let merge = Some(What::Merge(Merge { into, from: from.clone() }));
        propose(&cluster, Kind::DecideIdentity(DecideIdentity { by: AUDIT_ACTOR.into(), what: merge })).await;
        assert!(listed(&cluster, Some(&from)).await.0.len() >= 300, "of both");
        assert_eq!(read_of(&from).unwrap_or(0), 2, "of both");
        let nobody = read_of("nobody").err().map(|why| why.into_response().status());
        assert_eq!(nobody, Some(StatusCode::NOT_FOUND));
        let nobody = events(&cluster, Some("nobody"), &HeaderMap::new()).into_response();
        assert_eq!(nobody.status(), StatusCode::NOT_FOUND);
        cluster.shutdown().await;
    }
}
