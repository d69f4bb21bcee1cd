//! Device handlers of the API and the control socket.
//!
//! They serve the review list, operators' identity decisions, manual overrides, events, and a single device
//! with all its evidence.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::HeaderMap;
use axum::response::Response;
use axum::routing::post;
use axum::{Json, Router};
use data_encoding::HEXLOWER;
use quire_coordinator::identity::lookup;
use quire_coordinator::metering::meters;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_proto::id::{DeviceId, Millis};
use quire_proto::reading::Reading;
use quire_proto::store::command::Kind;
use quire_proto::store::decide_identity::What;
use quire_proto::store::{
    DecideIdentity, DecisionRow, DeviceRow, EventRow, FaceRow, Merge, Meter, ReviewRow, SetDevice, Split,
    Typed,
};
use quire_web::api::ApiErrorBody;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use utoipa::IntoParams;
use utoipa_axum::routes;

use super::api::schemas::{DecisionSchema, DeviceSchema, EventSchema, ReviewCaseSchema};
use super::api::{DocumentedRoutes, StrictQuery, list_response, wants_ndjson};
use super::control::{
    AUDIT_ACTOR, ApiError, JsonResult, bad_request, changes_response, commit, propose, wait_applied,
};
use super::json::{non_empty, without_nulls};
use super::listing::TableListing;
use super::{ConsoleState, json};
use crate::cluster::Cluster;

/// The entry in `sources` for a value that an operator set.
const OVERRIDE_SOURCE: &str = "operator";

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
    responses((status = 200, description = "The open cases", body = [ReviewCaseSchema])))]
async fn list_review(
    State(site): State<Arc<ConsoleState>>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    Ok(list_response(&headers, review(&site.cluster.view())?))
}

/// List operators' decisions on identity.
#[utoipa::path(get, path = "/api/v1/decisions", tag = "devices",
    responses((status = 200, description = "Decisions, oldest first", body = [DecisionSchema])))]
async fn list_decisions(
    State(site): State<Arc<ConsoleState>>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    Ok(list_response(&headers, decisions(&site.cluster.view())?))
}

fn time(at_ms: u64) -> Value {
    json!(Millis(at_ms).rfc3339())
}

/// Replaces values that were read with those that an operator set.
pub(super) fn apply_overrides(row: &DeviceRow, reading: &mut Reading) {
    for typed in &row.typed {
        let place = match typed.field.as_str() {
            "name" => &mut reading.facts.name,
            "location" => &mut reading.facts.location,
            "asset" => &mut reading.facts.asset,
            _ => continue,
        };
        *place = Some(typed.value.clone());
        reading.sources.insert(typed.field.clone(), OVERRIDE_SOURCE.to_owned());
    }
}

/// Adds what is known beyond the latest reading: replaced supplies, counters that started over, expiry.
pub(super) fn add_history(row: &DeviceRow, device: &mut Value) {
    let supplies = device.get_mut("supplies").and_then(Value::as_array_mut);
    for supply in supplies.into_iter().flatten() {
        let index = supply.get("index").and_then(Value::as_u64);
        let part =
            row.parts.iter().find(|part| Some(u64::from(part.index)) == index && part.replaced_at_ms > 0);
        if let Some(part) = part {
            supply["replaced_at"] = time(part.replaced_at_ms);
        }
    }
    let restarted = row.meters.iter().filter(|meter| meter.epoch > 1 || meter.wraps > 0);
    let restarted: Map<String, Value> =
        restarted.map(|meter| (meter.field.clone(), meter_json(meter))).collect();
    if !restarted.is_empty() {
        device["counter_epochs"] = Value::Object(restarted);
    }
    if row.expired_at_ms > 0 {
        device["expired_at"] = time(row.expired_at_ms);
    }
}

/// All counters of a device through resets.
pub(super) fn meters_json(row: &DeviceRow) -> Value {
    Value::Object(row.meters.iter().map(|meter| (meter.field.clone(), meter_json(meter))).collect())
}

fn meter_json(meter: &Meter) -> Value {
    json!({ "epoch": meter.epoch, "since": time(meter.since_ms), "wraps": meter.wraps, "used": meters::usage(meter) })
}

fn review(tables: &crate::cluster::DbView) -> Result<Vec<Value>, TableError> {
    let rows: Vec<ReviewRow> = tables.all(Table::Review, &[])?;
    Ok(rows.iter().map(review_case_json).collect())
}

/// A row of `review`.
pub(super) fn review_case_json(row: &ReviewRow) -> Value {
    json!({ "id": row.id, "what": row.what, "why": row.why, "devices": row.devices, "evidence": row.evidence,
        "since": time(row.since_ms) })
}

fn decisions(tables: &crate::cluster::DbView) -> Result<Vec<Value>, TableError> {
    let rows: Vec<DecisionRow> = tables.all(Table::Decisions, &[])?;
    let line =
        |row: DecisionRow| json!({ "id": row.index, "at": time(row.at_ms), "by": row.by, "what": row.what });
    Ok(rows.into_iter().map(line).collect())
}

pub(super) fn event_json(row: &EventRow, names: &json::NodeNames) -> Value {
    without_nulls(json!({
        "at": time(row.at_ms),
        "kind": row.kind,
        "what": row.what,
        "device": non_empty(&row.device),
        "field": non_empty(&row.field),
        "before": row.before,
        "after": row.after,
        "node": names.get(&row.node),
    }))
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
    responses((status = 200, description = "Events, oldest first", body = [EventSchema]),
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
        let (cluster, table, lines) = (cluster.clone(), Table::Events, wants_ndjson(headers));
        return Ok(
            TableListing { cluster, table, from: Vec::new(), render: json::event, ndjson: lines }.respond()
        );
    };
    let tables = cluster.view();
    let id = resolve_device(&tables, device).map_err(ApiError::not_found)?;
    Ok(list_response(headers, events_of(&tables, &id)?))
}

/// What happened to a device, under its own id and under those that parts of it had before a merge.
fn events_of(tables: &impl TableRead, id: &str) -> Result<Vec<Value>, TableError> {
    let names = json::node_names(tables)?;
    let mut ids = BTreeSet::from([id.to_owned()]);
    let row: DeviceRow = tables.row(Table::Devices, id.as_bytes())?.unwrap_or_default();
    for face in row.faces {
        let face: Option<FaceRow> = tables.row(Table::Faces, face.as_bytes())?;
        ids.extend(face.map(|face| face.born).filter(|born| !born.is_empty()));
    }
    let mut events = BTreeMap::new();
    for id in ids {
        events.extend(rows::events_of(tables, &id)?);
    }
    Ok(events.values().map(|row| event_json(row, &names)).collect())
}

/// The readings since a time of the device that somebody means, oldest first. Of one device they are few: all of two days
/// and one a day before.
pub(super) fn readings(
    tables: &crate::cluster::DbView,
    device: &str,
    since: Millis,
) -> Result<Vec<Value>, ApiError> {
    let id = resolve_device(tables, device).map_err(ApiError::not_found)?;
    let mut readings = json::readings_of(tables, &id, usize::MAX)?;
    let at = |reading: &Value| reading.get("at").and_then(Value::as_str).and_then(|at| at.parse().ok());
    readings.retain(|reading| at(reading).is_none_or(|at: Millis| at >= since));
    readings.reverse();
    Ok(readings)
}

/// Resolves an id, address, serial number or MAC address to the id of exactly one device.
fn resolve_device(tables: &crate::cluster::DbView, text: &str) -> Result<String, ApiError> {
    lookup::find_device(tables, text, false)?.map_err(bad_request)
}

/// Get a device with its evidence, meters and events.
#[utoipa::path(get, path = "/api/v1/device/{id}", tag = "devices", operation_id = "get_device",
    params(("id" = String, Path, description = "A device's id, address, serial number or MAC address")),
    responses((status = 200, description = "The device", body = DeviceSchema),
              (status = 404, description = "No such device, or several", body = ApiErrorBody)))]
async fn show(State(site): State<Arc<ConsoleState>>, Path(id): Path<String>) -> JsonResult {
    let tables = site.cluster.view();
    let id = resolve_device(&tables, &id).map_err(ApiError::not_found)?;
    let device = device_details(&tables, &id)?;
    device.map(Json).ok_or_else(|| bad_request(format!("no device `{id}`")).not_found())
}

/// A device as in `docs/api.md`, with its evidence, the sources of that evidence, and its events.
fn device_details(tables: &impl TableRead, id: &str) -> Result<Option<Value>, TableError> {
    let Some(row) = tables.row::<DeviceRow>(Table::Devices, id.as_bytes())? else { return Ok(None) };
    let Some(mut device) = json::one_device(tables, id)? else { return Ok(None) };
    let names = json::node_names(tables)?;
    let evidence: Vec<Value> =
        lookup::faces_of(tables, &row)?.iter().map(|face| face_json(face, &names)).collect();
    if !row.certificate.is_empty() {
        device["certificate"] = json!(format!("sha256:{}", HEXLOWER.encode(&row.certificate)));
    }
    device["evidence"] = json!(evidence);
    device["events"] = json!(events_of(tables, id)?);
    Ok(Some(device))
}

fn face_json(face: &FaceRow, names: &json::NodeNames) -> Value {
    let strong = [&face.serial, &face.mac, &face.engine];
    let shown: Vec<&String> = strong.into_iter().flatten().collect();
    let from =
        |field: &str| face.provenance.iter().find(|known| known.field == field).map(|known| &known.from);
    without_nulls(json!({
        "face": face.key,
        "shows": shown,
        "address": face.address,
        "zone": face.zone,
        "first_seen": time(face.first_ms),
        "last_seen": time(face.last_ms),
        "serial_from": from("serial"),
        "mac_from": from("mac"),
        "node": names.get(&face.node),
        "name": non_empty(&face.name),
    }))
}

/// Commits an operator's decision on identity, and returns it in words.
pub(super) async fn decide(site: &ConsoleState, what: What, by: &str) -> Result<String, ApiError> {
    commit(site, Kind::DecideIdentity(DecideIdentity { by: by.to_owned(), what: Some(what) })).await
}

#[derive(Deserialize)]
struct MergeOptions {
    into: String,
    from: String,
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

#[derive(Deserialize)]
struct SplitOptions {
    device: String,
    evidence: Vec<String>,
}

async fn split(State(site): State<Arc<ConsoleState>>, Json(it): Json<SplitOptions>) -> JsonResult {
    let device = resolve_device(&site.cluster.view(), &it.device)?;
    changes_response(decide(&site, What::Split(Split { device, evidence: it.evidence }), AUDIT_ACTOR).await?)
}

#[derive(Deserialize)]
struct SettleOptions {
    case: String,
}

async fn settle(State(site): State<Arc<ConsoleState>>, Json(it): Json<SettleOptions>) -> JsonResult {
    changes_response(decide(&site, What::Settle(it.case), AUDIT_ACTOR).await?)
}

#[derive(Deserialize)]
struct UndoOptions {
    decision: u64,
}

async fn undo(State(site): State<Arc<ConsoleState>>, Json(it): Json<UndoOptions>) -> JsonResult {
    changes_response(decide(&site, What::Undo(it.decision), AUDIT_ACTOR).await?)
}

async fn set(
    State(site): State<Arc<ConsoleState>>,
    Path(device): Path<String>,
    Json(values): Json<std::collections::BTreeMap<String, String>>,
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
    use quire_proto::reading::Facts;
    use quire_proto::store::observation::What as Seen;
    use quire_proto::store::outcome::Result as Answer;
    use quire_proto::store::{Alert, AlertChange, Claim, Observation, Part, Record};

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

    #[test]
    fn what_was_typed_stands_over_what_was_read() {
        let typed = Typed { field: "location".into(), value: "Room 7".into(), ..Typed::default() };
        let row = DeviceRow { typed: vec![typed], ..DeviceRow::default() };
        let mut reading = Reading::default();
        reading.facts.location = Some("unset".into());
        reading.facts.name = Some("npi1".into());
        apply_overrides(&row, &mut reading);
        assert_eq!(reading.facts.location.as_deref(), Some("Room 7"));
        assert_eq!(reading.facts.name.as_deref(), Some("npi1"));
        assert_eq!(reading.sources["location"], "operator");
    }

    #[test]
    fn history_stands_beside_the_latest_reading() {
        let part = Part { index: 2, replaced_at_ms: 1_700_000_000_000, ..Part::default() };
        let meter = |field: &str, epoch| Meter { field: field.into(), epoch, ..Meter::default() };
        let meters = vec![meter("total", 2), meter("mono", 1)];
        let row = DeviceRow { parts: vec![part], meters, expired_at_ms: 1, ..DeviceRow::default() };
        let mut device = json!({"supplies": [{"index": 1}, {"index": 2}]});
        add_history(&row, &mut device);
        assert_eq!(device["supplies"][0].get("replaced_at"), None);
        assert_eq!(device["supplies"][1]["replaced_at"], "2023-11-14T22:13:20.000Z");
        assert_eq!(device["counter_epochs"]["total"]["epoch"], 2);
        assert_eq!(device["counter_epochs"].get("mono"), None);
        assert!(device.get("expired_at").is_some());
    }
}
