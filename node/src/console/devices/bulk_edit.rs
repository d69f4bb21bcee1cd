//! Edits of many devices' names, locations and asset numbers, and their API.
//!
//! `sheet` reads a file into the wanted edits, and `plan` compares those with the devices. Each device's changes are then
//! the same command as an edit on its own page, so each has its line in the audit log.
//!
//! Invariant: a value that equals the present one is not stored, so a download that is uploaded unchanged overrides nothing.

mod plan;
mod sheet;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{DefaultBodyLimit, State};
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Json, middleware};
use data_encoding::BASE64;
use futures::StreamExt as _;
use quire_proto::store::command::Kind;
use quire_proto::store::{SetDevice, Typed};
use quire_web::api::{ApiErrorBody, refuse_array_body};
use quire_web::{counted, routes};
use serde::Deserialize;
use tokio::sync::Semaphore;
use utoipa::ToSchema;

pub(in crate::console) use self::plan::{DeviceEditPlan, DeviceKey, PlannedEdit, WantedEdit};
use crate::console::api::DocumentedRoutes;
use crate::console::compare::MAX_LIST_BYTES;
use crate::console::control::{ApiError, bad_request, propose, wait_applied};
use crate::console::guard::Caller;
use crate::console::{ConsoleState, why};

/// Raft commits these with one write to the disk.
const CONCURRENT_COMMITS: usize = 32;

/// One file is read at a time, which bounds the memory.
static READING: Semaphore = Semaphore::const_new(1);

pub(super) fn api_routes() -> DocumentedRoutes {
    DocumentedRoutes::new()
        .routes(routes!(edit_devices))
        .layer(middleware::from_fn(refuse_array_body))
        .layer(DefaultBodyLimit::max(MAX_LIST_BYTES / 2 * 3))
}

/// Edits of devices: either `edits` or `file`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct DeviceEditRequest {
    #[serde(default)]
    edits: Vec<DeviceEdit>,
    /// A CSV or xlsx file of up to 16 MiB in base64, such as the edited download of the page *Devices*.
    file: Option<String>,
    /// Only return what would change.
    #[serde(default)]
    preview: bool,
    /// Save the other changes if some rows have problems. By default, nothing is saved then.
    #[serde(default)]
    skip_problems: bool,
}

/// The new values of one device. An absent one stays, and an empty one returns to what the device reports.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct DeviceEdit {
    /// Its id, address, serial number or MAC address.
    device: String,
    name: Option<String>,
    location: Option<String>,
    asset: Option<String>,
}

/// Set the names, locations and asset numbers of many devices, or preview that.
#[utoipa::path(post, path = "/api/v1/devices/edit", tag = "devices", request_body = DeviceEditRequest,
    responses((status = 200, description = "What has changed, or would change", body = DeviceEditPlan),
              (status = 403, description = "The role operator is needed", body = ApiErrorBody)))]
async fn edit_devices(
    State(state): State<Arc<ConsoleState>>,
    caller: Option<Extension<Caller>>,
    Json(request): Json<DeviceEditRequest>,
) -> Result<Response, ApiError> {
    let Some(by) = why::operator_name(caller) else { return Ok(why::operator_needed()) };

    let plan = match (request.file, request.edits.is_empty()) {
        (Some(mut file), true) => {
            file.retain(|c| !c.is_ascii_whitespace());
            let file = BASE64
                .decode(file.as_bytes())
                .map_err(|error| bad_request(format!("`file` is not in base64: {error}")))?;
            plan_file(&state, file).await?
        }
        (None, false) => plan_edits(&state, wanted_edits(request.edits)).await?,
        _ => return Err(bad_request("send either `edits` or `file`")),
    };

    let plan = Arc::new(plan);
    if !request.preview {
        if let Some(first) = plan.problems.first().filter(|_| !request.skip_problems) {
            let problems = counted(&(plan.problems.len() as u64), "problem");
            let fix = "`preview` lists all, and `skip_problems` saves the rest";
            return Err(bad_request(format!("nothing was saved, because of {problems} ({fix}): {first}")));
        }
        save(&state, Arc::clone(&plan), by).await?;
    }
    Ok(Json(&*plan).into_response())
}

fn wanted_edits(edits: Vec<DeviceEdit>) -> Vec<WantedEdit> {
    let wanted = |(index, edit): (usize, DeviceEdit)| WantedEdit {
        place: format!("edits[{index}]"),
        keys: vec![(DeviceKey::Any, edit.device)],
        values: [edit.name, edit.location, edit.asset],
        ..WantedEdit::default()
    };
    edits.into_iter().enumerate().map(wanted).collect()
}

/// Finds what the edits would change.
pub(in crate::console) async fn plan_edits(
    state: &ConsoleState,
    wanted: Vec<WantedEdit>,
) -> Result<DeviceEditPlan, ApiError> {
    let planning = state.devices.with_all(&state.cluster, move |cluster, devices| {
        Ok(DeviceEditPlan::new(&cluster.view(), &devices, &wanted)?)
    });
    planning.await
}

/// Finds what a CSV or xlsx file would change.
pub(in crate::console) async fn plan_file(
    state: &ConsoleState,
    file: Vec<u8>,
) -> Result<DeviceEditPlan, ApiError> {
    let permit = READING.acquire().await.map_err(ApiError::internal)?;
    let reading = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        sheet::read(&file)
    });
    let read =
        reading.await.map_err(|_| bad_request("the file is damaged: save it again as .xlsx or CSV"))?;
    let (wanted, mut notes) = read.map_err(bad_request)?;

    let mut plan = plan_edits(state, wanted).await?;
    notes.append(&mut plan.notes);
    Ok(DeviceEditPlan { notes, ..plan })
}

/// Commits a plan's changes, and returns the number of changed devices. It goes on if the client disconnects.
pub(in crate::console) async fn save(
    state: &Arc<ConsoleState>,
    plan: Arc<DeviceEditPlan>,
    by: String,
) -> Result<u64, ApiError> {
    let commands = state.devices.with_all(&state.cluster, move |_, devices| {
        plan.check_is_current(&devices).map_err(bad_request)?;
        Ok(commands(&plan, &by))
    });
    let commands = commands.await?;

    tokio::spawn(commit_all(Arc::clone(state), commands)).await.map_err(ApiError::internal)?
}

fn commands(plan: &DeviceEditPlan, by: &str) -> Vec<SetDevice> {
    let mut by_device: BTreeMap<&str, Vec<Typed>> = BTreeMap::new();
    for change in &plan.changes {
        let value = if change.is_reported { String::new() } else { change.after.clone() };
        let typed = Typed { field: change.field.to_owned(), value, ..Typed::default() };
        by_device.entry(change.device.as_str()).or_default().push(typed);
    }

    let command = |(device, values): (&str, Vec<Typed>)| SetDevice {
        device: device.to_owned(),
        by: by.to_owned(),
        values,
    };
    by_device.into_iter().map(command).collect()
}

async fn commit_one(state: Arc<ConsoleState>, command: SetDevice) -> Result<u64, ApiError> {
    Ok(propose(&state, Kind::SetDevice(command)).await?.1)
}

async fn commit_all(state: Arc<ConsoleState>, commands: Vec<SetDevice>) -> Result<u64, ApiError> {
    let all = counted(&(commands.len() as u64), "printer");
    let commits = Vec::from_iter(commands.into_iter().map(|command| commit_one(Arc::clone(&state), command)));
    let mut commits = futures::stream::iter(commits).buffer_unordered(CONCURRENT_COMMITS);

    let mut saved = 0_u64;
    let mut last_index = 0;
    while let Some(result) = commits.next().await {
        let index = result.map_err(|error| {
            let done =
                format!("the changes of at least {saved} of {all} were saved: send them again for the rest");
            error.followed_by(&done)
        })?;
        saved += 1;
        last_index = last_index.max(index);
    }

    wait_applied(&state, last_index).await;
    Ok(saved)
}
