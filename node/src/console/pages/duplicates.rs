//! The pages for device identity: possible duplicates to review, merging and splitting, and undoing a decision.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::extract::{Form, Path, Query, State};
use axum::response::{IntoResponse as _, Response};
use quire_cluster::{DbView, clock};
use quire_coordinator::identity::lookup;
use quire_coordinator::store::tables::{Table, TableReadExt as _};
use quire_proto::id::Millis;
use quire_proto::store::decide_identity::What;
use quire_proto::store::{DecisionRow, DeviceRow, FaceRow, ReviewRow, Split};
use quire_web::JsonRow;
use quire_web::routing::{get, post};
use serde::Deserialize;

use super::devices::{as_json, find, not_found};
use super::{
    Operator, PageHeader, PageResult, field_values, render_form, render_page, sentence, show_result,
};
use crate::console::control::{ApiError, bad_request};
use crate::console::{ConsoleState, devices};

/// The number of cases on one page, and also that of decisions.
const PAGE_ITEMS: usize = 50;

/// The most devices shown for one case. A placeholder serial number can be shared by hundreds.
const MAX_CASE_DEVICES: usize = 20;

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new()
        .route("/duplicates", get(list))
        .route("/duplicates/merge", post(merge_selected))
        .route("/duplicates/settle", post(settle))
        .route("/duplicates/undo", post(undo))
        .route("/devices/{id}/identity", get(identity))
        .route("/devices/{id}/merge", post(merge))
        .route("/devices/{id}/split", post(split))
}

#[derive(Template)]
#[template(path = "duplicates.html")]
struct DuplicatesPage {
    head: PageHeader,
    now: Millis,
    cases: Vec<CaseView>,
    /// Newest first.
    decisions: Vec<DecisionView>,
    page: usize,
    has_next: bool,
}

struct CaseView {
    id: String,
    what: String,
    why: String,
    devices: Vec<JsonRow>,
    /// The number of devices that are not shown.
    more: usize,
}

/// Returns the heading of a case, and what to do about it.
fn describe(case: &ReviewRow) -> (String, String) {
    let (kind, key) = case.id.split_once('/').unwrap_or_default();
    let value = key.split_once(':').map_or(key, |(_, value)| value);

    let (what, why) = match kind {
        "shared" => (
            format!("Several devices report the serial number {value}"),
            "They are listed separately. Merge those that are the same printer.",
        ),
        "cards" => (
            format!("Two network cards report the serial number {value}"),
            "They are listed as one printer with cable and Wi-Fi. Split it if there are two printers.",
        ),
        "moved" => (
            format!("The network card {value} was seen with several serial numbers"),
            "They are listed as separate printers, as if the card had moved. Merge them if they are the same printer.",
        ),
        _ => return (sentence(&case.what), sentence(&case.why)),
    };
    (what, why.to_owned())
}

struct DecisionView {
    number: String,
    at: String,
    by: String,
    what: String,
    /// The device that the decision is about, if it still exists.
    device: JsonRow,
}

#[derive(Deserialize)]
struct PageQuery {
    #[serde(default)]
    page: u16,
}

async fn list(
    State(state): State<Arc<ConsoleState>>,
    _: Operator,
    head: PageHeader,
    Query(query): Query<PageQuery>,
) -> PageResult {
    let tables = state.cluster.view();
    let cases: Vec<ReviewRow> = tables.all(Table::Review, &[])?;
    let decisions: Vec<DecisionRow> = tables.all(Table::Decisions, &[])?;

    let page = usize::from(query.page);
    let offset = page * PAGE_ITEMS;
    let has_next = cases.len().max(decisions.len()) > offset + PAGE_ITEMS;

    let cases = cases.into_iter().skip(offset).take(PAGE_ITEMS);
    let cases = cases.map(|row| case_view(&state, row)).collect::<Result<_, _>>()?;
    let decisions = decisions.into_iter().rev().skip(offset).take(PAGE_ITEMS);
    let decisions = decisions.map(|row| decision_view(&state, &tables, row)).collect::<Result<_, _>>()?;

    Ok(render_page(&DuplicatesPage { head, now: clock::now(), cases, decisions, page, has_next }))
}

fn case_view(state: &ConsoleState, row: ReviewRow) -> Result<CaseView, ApiError> {
    let (what, why) = describe(&row);

    let shown = row.devices.iter().take(MAX_CASE_DEVICES);
    let mut devices: Vec<JsonRow> = shown.map(|id| as_json(state, id)).collect::<Result<_, _>>()?;
    devices.sort_by_key(|device| device.text("address").parse::<IpAddr>().ok());

    Ok(CaseView { devices, more: row.devices.len().saturating_sub(MAX_CASE_DEVICES), what, why, id: row.id })
}

fn decision_view(state: &ConsoleState, tables: &DbView, row: DecisionRow) -> Result<DecisionView, ApiError> {
    let face: Option<FaceRow> = tables.row(Table::Faces, row.one.as_bytes())?;

    Ok(DecisionView {
        number: row.index.to_string(),
        at: Millis(row.at_ms).rfc3339(),
        what: sentence(&row.what.replace('`', "")),
        device: as_json(state, &face.unwrap_or_default().device)?,
        by: row.by,
    })
}

const MERGED_NOTICE: &str = "The devices are merged. You can undo this under Duplicates.";

async fn merge_selected(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    Form(fields): Form<Vec<(String, String)>>,
) -> Response {
    let selected: Vec<&str> = field_values(&fields, "device").take(MAX_CASE_DEVICES).collect();
    show_result("/duplicates", merge_all(&state, &selected, &caller.by).await)
}

async fn merge_all(state: &ConsoleState, selected: &[&str], by: &str) -> Result<String, ApiError> {
    let Some((first, others)) = selected.split_first().filter(|(_, others)| !others.is_empty()) else {
        return Err(bad_request("select at least two devices to merge"));
    };

    for other in others {
        devices::merge_devices(state, first, other, by).await?;
    }
    Ok(MERGED_NOTICE.to_owned())
}

#[derive(Deserialize)]
struct CaseForm {
    case: String,
}

async fn settle(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    Form(form): Form<CaseForm>,
) -> Response {
    let settled = devices::decide(&state, What::Settle(form.case), &caller.by).await;
    show_result(
        "/duplicates",
        settled.map(|_| "The case is closed, and the devices stay as they are.".to_owned()),
    )
}

#[derive(Deserialize)]
struct DecisionForm {
    decision: u64,
}

async fn undo(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    Form(form): Form<DecisionForm>,
) -> Response {
    let undone = devices::decide(&state, What::Undo(form.decision), &caller.by).await;
    show_result("/duplicates", undone.map(|_| "The decision is undone.".to_owned()))
}

#[derive(Template)]
#[template(path = "device_identity.html")]
struct IdentityPage {
    head: PageHeader,
    device: JsonRow,
    /// The evidence by which the device can be split, each with its label.
    evidence: Vec<(String, String)>,
    /// What was entered for a merge.
    other: String,
    /// The evidence that was selected for a split.
    selected: Vec<String>,
    error: String,
}

impl IdentityPage {
    fn new(state: &ConsoleState, head: PageHeader, row: &DeviceRow) -> Result<Self, ApiError> {
        Ok(IdentityPage {
            head,
            device: as_json(state, &row.id)?,
            evidence: distinguishing_evidence(&lookup::faces_of(&state.cluster.view(), row)?),
            other: String::new(),
            selected: Vec::new(),
            error: String::new(),
        })
    }

    fn is_selected(&self, key: &str) -> bool {
        self.selected.iter().any(|selected| selected == key)
    }

    fn refuse(self, error: &ApiError) -> Response {
        let page = IdentityPage { error: sentence(error.message()), ..self };
        (error.status(), render_form(&page, error.field())).into_response()
    }
}

async fn identity(
    State(state): State<Arc<ConsoleState>>,
    _: Operator,
    head: PageHeader,
    Path(id): Path<String>,
) -> PageResult {
    let Some(row) = find(&state, &id)? else { return Ok(not_found(head)) };
    Ok(render_page(&IdentityPage::new(&state, head, &row)?))
}

/// Returns the serial numbers, MAC addresses and engine IDs that some of the faces have, but not all, each with its
/// label.
fn distinguishing_evidence(faces: &[FaceRow]) -> Vec<(String, String)> {
    let mut addresses: BTreeMap<&String, Vec<&str>> = BTreeMap::new();
    for face in faces {
        for key in [&face.serial, &face.mac, &face.engine].into_iter().flatten() {
            addresses.entry(key).or_default().push(&face.address);
        }
    }
    addresses.retain(|_, seen_at| seen_at.len() < faces.len());

    let labelled = |(key, seen_at): (&String, Vec<&str>)| {
        let name = match key.split_once(':') {
            Some(("serial", value)) => format!("Serial number {value}"),
            Some(("mac", value)) => format!("MAC address {value}"),
            Some(("engine", value)) => format!("SNMP engine ID {value}"),
            _ => key.clone(),
        };

        let ips = seen_at.iter().filter_map(|address| quire_proto::address::socket(address));
        let ips: Vec<String> = ips.map(|socket_addr| socket_addr.ip().to_string()).collect();
        (key.clone(), if ips.is_empty() { name } else { format!("{name}, seen at {}", ips.join(", ")) })
    };
    addresses.into_iter().map(labelled).collect()
}

#[derive(Deserialize)]
struct MergeForm {
    other: String,
}

async fn merge(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    head: PageHeader,
    Path(id): Path<String>,
    Form(MergeForm { other }): Form<MergeForm>,
) -> PageResult {
    let Some(row) = find(&state, &id)? else { return Ok(not_found(head)) };

    let merged = if lookup::matching_devices(&state.cluster.view(), &other)?.is_empty() {
        Err(bad_request(format!("no device has the address, serial number or id “{}”", other.trim())))
    } else {
        devices::merge_devices(&state, &row.id, &other, &caller.by).await
    };

    Ok(match merged {
        Ok(_) => {
            let kept = find(&state, &row.id)?.map_or(row.id, |kept| kept.id);
            show_result(&format!("/devices/{kept}"), Ok(MERGED_NOTICE.to_owned()))
        }
        Err(error) => {
            IdentityPage { other, ..IdentityPage::new(&state, head, &row)? }.refuse(&error.in_field("other"))
        }
    })
}

async fn split(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    head: PageHeader,
    Path(id): Path<String>,
    Form(fields): Form<Vec<(String, String)>>,
) -> PageResult {
    let Some(row) = find(&state, &id)? else { return Ok(not_found(head)) };

    let selected: Vec<String> = field_values(&fields, "evidence").map(str::to_owned).collect();
    let decided = if selected.is_empty() {
        Err(bad_request("select what belongs to the other device"))
    } else {
        let split = Split { device: row.id.clone(), evidence: selected.clone() };
        devices::decide(&state, What::Split(split), &caller.by).await
    };

    Ok(match decided {
        Ok(_) => show_result("/duplicates", Ok("The device is split in two.".to_owned())),
        Err(error) => IdentityPage { selected, ..IdentityPage::new(&state, head, &row)? }.refuse(&error),
    })
}
