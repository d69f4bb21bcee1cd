//! The pages for device identity: possible duplicates to review, merging and splitting, and undoing a decision.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::extract::{Form, Path, Query, State};
use axum::response::Response;
use quire_coordinator::identity::lookup;
use quire_coordinator::store::tables::{Table, TableReadExt as _};
use quire_proto::id::Millis;
use quire_proto::store::decide_identity::What;
use quire_proto::store::{DecisionRow, FaceRow, ReviewRow, Split};
use quire_web::JsonRow;
use quire_web::routing::{get, post};
use serde::Deserialize;

use super::devices::{as_json, find, not_found};
use super::{Operator, PageHeader, PageResult, field_values, render_page, sentence, show_result};
use crate::clock;
use crate::console::control::{ApiError, bad_request};
use crate::console::{ConsoleState, devices};

/// Cases, and separately decisions, on one page.
const PAGE_ITEMS: usize = 50;

/// Devices shown of one case. A placeholder serial number can be shared by hundreds.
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
    /// Devices that are not shown.
    more: usize,
}

/// The heading of a case, and what to do about it.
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
    State(site): State<Arc<ConsoleState>>,
    _: Operator,
    head: PageHeader,
    Query(query): Query<PageQuery>,
) -> PageResult {
    let (tables, page) = (site.cluster.view(), usize::from(query.page));
    let cases: Vec<ReviewRow> = tables.all(Table::Review, &[])?;
    let decisions: Vec<DecisionRow> = tables.all(Table::Decisions, &[])?;
    let has_next = cases.len().max(decisions.len()) > (page + 1) * PAGE_ITEMS;
    let case = |row: ReviewRow| -> Result<CaseView, ApiError> {
        let (what, why) = describe(&row);
        let shown = row.devices.iter().take(MAX_CASE_DEVICES);
        let mut devices: Vec<JsonRow> = shown.map(|id| as_json(&site, id)).collect::<Result<_, _>>()?;
        devices.sort_by_key(|device| device.text("address").parse::<IpAddr>().ok());
        Ok(CaseView {
            devices,
            more: row.devices.len().saturating_sub(MAX_CASE_DEVICES),
            what,
            why,
            id: row.id,
        })
    };
    let decision = |row: DecisionRow| -> Result<DecisionView, ApiError> {
        let face: Option<FaceRow> = tables.row(Table::Faces, row.one.as_bytes())?;
        Ok(DecisionView {
            number: row.index.to_string(),
            at: Millis(row.at_ms).rfc3339(),
            what: sentence(&row.what.replace('`', "")),
            device: as_json(&site, &face.unwrap_or_default().device)?,
            by: row.by,
        })
    };
    let cases =
        cases.into_iter().skip(page * PAGE_ITEMS).take(PAGE_ITEMS).map(case).collect::<Result<_, _>>()?;
    let decisions = decisions
        .into_iter()
        .rev()
        .skip(page * PAGE_ITEMS)
        .take(PAGE_ITEMS)
        .map(decision)
        .collect::<Result<_, _>>()?;
    Ok(render_page(&DuplicatesPage { head, now: clock::now(), cases, decisions, page, has_next }))
}

const MERGED: &str = "The devices are merged. You can undo this under Duplicates.";

async fn merge_selected(
    State(site): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    Form(fields): Form<Vec<(String, String)>>,
) -> Response {
    let selected: Vec<&str> = field_values(&fields, "device").take(MAX_CASE_DEVICES).collect();
    show_result("/duplicates", merge_all(&site, &selected, &caller.by).await)
}

async fn merge_all(site: &ConsoleState, selected: &[&str], by: &str) -> Result<String, ApiError> {
    let Some((first, others)) = selected.split_first().filter(|(_, others)| !others.is_empty()) else {
        return Err(bad_request("select at least two devices to merge"));
    };
    for other in others {
        devices::merge_devices(site, first, other, by).await?;
    }
    Ok(MERGED.to_owned())
}

#[derive(Deserialize)]
struct CaseForm {
    case: String,
}

async fn settle(
    State(site): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    Form(form): Form<CaseForm>,
) -> Response {
    let settled = devices::decide(&site, What::Settle(form.case), &caller.by).await;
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
    State(site): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    Form(form): Form<DecisionForm>,
) -> Response {
    let undone = devices::decide(&site, What::Undo(form.decision), &caller.by).await;
    show_result("/duplicates", undone.map(|_| "The decision is undone.".to_owned()))
}

#[derive(Template)]
#[template(path = "device_identity.html")]
struct IdentityPage {
    head: PageHeader,
    device: JsonRow,
    /// The evidence by which the device can be split, each with its label.
    evidence: Vec<(String, String)>,
}

async fn identity(
    State(site): State<Arc<ConsoleState>>,
    _: Operator,
    head: PageHeader,
    Path(id): Path<String>,
) -> PageResult {
    let Some(row) = find(&site, &id)? else { return Ok(not_found(head)) };
    let evidence = distinguishing_evidence(&lookup::faces_of(&site.cluster.view(), &row)?);
    Ok(render_page(&IdentityPage { head, device: as_json(&site, &row.id)?, evidence }))
}

/// The serial numbers, MAC addresses and engine IDs that some of the faces have, but not all.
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
        let ips: Vec<String> = ips.map(|at| at.ip().to_string()).collect();
        (key.clone(), if ips.is_empty() { name } else { format!("{name}, seen at {}", ips.join(", ")) })
    };
    addresses.into_iter().map(labelled).collect()
}

#[derive(Deserialize)]
struct MergeForm {
    other: String,
}

async fn merge(
    State(site): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    head: PageHeader,
    Path(id): Path<String>,
    Form(MergeForm { other }): Form<MergeForm>,
) -> PageResult {
    let Some(row) = find(&site, &id)? else { return Ok(not_found(head)) };
    let merged = match lookup::matching_devices(&site.cluster.view(), &other)?.is_empty() {
        true => {
            Err(bad_request(format!("no device has the address, serial number or id “{}”", other.trim())))
        }
        false => devices::merge_devices(&site, &row.id, &other, &caller.by).await,
    };
    Ok(match merged {
        Ok(_) => {
            let kept = find(&site, &row.id)?.map_or(row.id, |kept| kept.id);
            show_result(&format!("/devices/{kept}"), Ok(MERGED.to_owned()))
        }
        Err(error) => show_result(&format!("/devices/{}/identity", row.id), Err(error)),
    })
}

async fn split(
    State(site): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    head: PageHeader,
    Path(id): Path<String>,
    Form(fields): Form<Vec<(String, String)>>,
) -> PageResult {
    let Some(row) = find(&site, &id)? else { return Ok(not_found(head)) };
    let evidence: Vec<String> = field_values(&fields, "evidence").map(str::to_owned).collect();
    let decided = match evidence.is_empty() {
        true => Err(bad_request("select what belongs to the other device")),
        false => {
            devices::decide(&site, What::Split(Split { device: row.id.clone(), evidence }), &caller.by).await
        }
    };
    Ok(match decided {
        Ok(_) => show_result("/duplicates", Ok("The device is split in two.".to_owned())),
        Err(error) => show_result(&format!("/devices/{}/identity", row.id), Err(error)),
    })
}
