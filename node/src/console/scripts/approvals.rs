//! The site's decisions about profiles' request lists and failed web logins, for the console and the control socket.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::{Json, Router};
use quire_cluster::clock;
use quire_coordinator::identity::lookup;
use quire_coordinator::profile::{approvals, login_attempts};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableRead, TableReadExt as _};
use quire_proto::id::Millis;
use quire_proto::request_list::{hash_of_lines, id_of_hash};
use quire_proto::store::change_approvals::What;
use quire_proto::store::command::Kind;
use quire_proto::store::{ChangeApprovals, DeviceRow, StoredRequestList};
use quire_web::routing::{get, post};
use serde::Serialize;

use crate::console::ConsoleState;
use crate::console::control::{ApiError, JsonResult, audit_actor, bad_request, commit};
use crate::console::messages::ChangesReply;

pub(in crate::console) fn control_routes() -> Router<Arc<ConsoleState>> {
    Router::new().route("/control/approvals", get(list)).route("/control/approvals/{verb}", post(change))
}

#[derive(Serialize)]
pub(in crate::console) struct ApprovalsObject {
    pub(in crate::console) waiting: Vec<RequestListObject>,
    pub(in crate::console) approved: Vec<RequestListObject>,
    pub(in crate::console) open: Vec<OpenPrinterObject>,
    pub(in crate::console) failed_logins: Vec<FailedLoginObject>,
}

impl ApprovalsObject {
    /// What needs an operator, in one sentence. Empty if nothing does.
    pub(in crate::console) fn headline(&self) -> &'static str {
        if !self.failed_logins.is_empty() {
            "A printer’s web login has failed, and is not repeated."
        } else if !self.waiting.is_empty() {
            "A profile waits for your approval of its web requests."
        } else {
            ""
        }
    }
}

#[derive(Serialize)]
pub(in crate::console) struct RequestListObject {
    pub(in crate::console) id: String,
    pub(in crate::console) sha256: String,
    pub(in crate::console) profile: String,
    pub(in crate::console) lines: Vec<String>,
    /// The printer on which the profile was run, or empty.
    pub(in crate::console) address: String,
    pub(in crate::console) at: String,
    pub(in crate::console) by: String,
}

#[derive(Serialize)]
pub(in crate::console) struct OpenPrinterObject {
    pub(in crate::console) device: String,
    pub(in crate::console) address: String,
    pub(in crate::console) until: String,
}

#[derive(Serialize)]
pub(in crate::console) struct FailedLoginObject {
    pub(in crate::console) address: String,
    pub(in crate::console) serial: String,
    pub(in crate::console) what: &'static str,
    pub(in crate::console) at: String,
}

fn list_object(list: StoredRequestList) -> RequestListObject {
    let sha256 = hash_of_lines(&list.lines);
    RequestListObject {
        id: id_of_hash(&sha256),
        sha256,
        profile: list.profile,
        lines: list.lines,
        address: list.address,
        at: Millis(list.at_ms).rfc3339(),
        by: list.approved_by,
    }
}

pub(in crate::console) fn overview(state: &ConsoleState) -> Result<ApprovalsObject, ApiError> {
    let tables = state.cluster.view();
    let now = clock::now();
    let (approved, waiting) =
        approvals::lists(&tables)?.into_iter().map(list_object).partition(|list| !list.by.is_empty());

    let mut open = Vec::new();
    for printer in approvals::row(&tables)?.open.into_iter().filter(|printer| printer.until_ms > now.0) {
        let address = device_ip(&tables, &printer.device)?;
        open.push(OpenPrinterObject {
            device: printer.device,
            address,
            until: Millis(printer.until_ms).rfc3339(),
        });
    }

    let failed_logins =
        login_attempts::failed(&tables, now.0)?.into_iter().map(|attempt| FailedLoginObject {
            what: login_attempts::describe(&attempt),
            at: Millis(attempt.at_ms).rfc3339(),
            address: attempt.address,
            serial: attempt.serial,
        });
    Ok(ApprovalsObject { waiting, approved, open, failed_logins: failed_logins.collect() })
}

/// Commits a decision. `subject` is the start of a list's hash, or names a device.
pub(in crate::console) async fn decide(
    state: &ConsoleState,
    verb: &str,
    subject: &str,
    by: &str,
) -> Result<String, ApiError> {
    let what = resolve(&state.cluster.view(), verb, subject.trim())?;
    commit(state, Kind::ChangeApprovals(ChangeApprovals { by: by.to_owned(), what: Some(what) })).await
}

fn resolve(tables: &impl TableRead, verb: &str, subject: &str) -> Result<What, ApiError> {
    Ok(match verb {
        "approve" => What::Approve(find_list(tables, subject)?),
        "withdraw" => What::Withdraw(hash_of_lines(&find_list(tables, subject)?.lines)),
        "open" => What::Open(find_device(tables, subject)?),
        "close" => What::Close(find_device(tables, subject)?),
        "retry" if subject.is_empty() => What::Retry(String::new()),
        "retry" => {
            // The printer may have moved since the attempt, or may not be a known device.
            let failed = login_attempts::failed(tables, u64::MAX)?;
            match failed.into_iter().find(|attempt| attempt.address == subject || attempt.serial == subject) {
                Some(attempt) => What::Retry(attempt.address),
                None => {
                    return Err(bad_request(format!(
                        "no web login has failed at `{subject}`: give an address or a serial number"
                    )));
                }
            }
        }
        _ => return Err(bad_request(format!("`{verb}` is unknown")).not_found()),
    })
}

fn find_list(tables: &impl TableRead, id: &str) -> Result<StoredRequestList, ApiError> {
    let id = id.to_lowercase();
    let mut lists = approvals::lists(tables)?;
    lists.retain(|list| {
        let hash = hash_of_lines(&list.lines);
        hash == id || id_of_hash(&hash) == id
    });

    match (lists.pop(), lists.is_empty()) {
        (Some(list), true) => Ok(list),
        (Some(_), false) => {
            Err(bad_request(format!("several request lists have the id {id}: use the console")))
        }
        (None, _) => Err(bad_request(format!(
            "no request list has the id `{id}`: a list appears under Approvals once its profile is tried or uploaded"
        ))),
    }
}

fn find_device(tables: &impl TableRead, name: &str) -> Result<String, ApiError> {
    lookup::find_device(tables, name, false)?.map_err(|why| bad_request(why.text))
}

fn device_ip(tables: &impl TableRead, id: &str) -> Result<String, ApiError> {
    let device: DeviceRow = tables.row(Table::Devices, id.as_bytes())?.unwrap_or_default();
    let address = quire_proto::address::socket(rows::last_address(&device));
    Ok(address.map_or_else(|| id.to_owned(), |address| address.ip().to_string()))
}

async fn list(State(state): State<Arc<ConsoleState>>) -> JsonResult<ApprovalsObject> {
    overview(&state).map(Json)
}

async fn change(
    State(state): State<Arc<ConsoleState>>,
    Path(verb): Path<String>,
    Json(subject): Json<String>,
) -> JsonResult {
    let changes = decide(&state, &verb, &subject, &audit_actor()).await?;
    Ok(Json(ChangesReply { changes }))
}
