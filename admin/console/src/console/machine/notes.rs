//! The tab and the API of a machine's service notes.

use askama::Template;
use axum::Json;
use axum::extract::{Form, Path, Query};
use axum::http::StatusCode;
use quire_admin::billing::machine::notes::{
    NewServiceNote, ServiceNoteLine, add_note, remove_note, service_notes,
};
use quire_admin::billing::machine::refresh::try_refresh_machines;
use quire_admin::billing::typed_meters::{MeteredDevice, metered_device};
use quire_admin::clock;
use quire_admin::model::{ActionError, period};
use quire_web::Notice;
use quire_web::api::ApiErrorBody;
use quire_web::routes;
use serde::Deserialize;

use crate::console::error::ManageResult;
use crate::console::job_view::FollowedJob;
use crate::console::machine::{MachineHeader, MachineTab};
use crate::console::pages::{FormResult, render, render_again};
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable};

/// A site's name, and a device's id or serial number.
type DevicePath = Path<(String, String)>;

pub(in crate::console) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/sites/{site}/devices/{device}/notes", RouteAccess::Viewer, show)
        .post("/sites/{site}/devices/{device}/notes", RouteAccess::Operator, add)
        .post("/sites/{site}/devices/{device}/notes/remove", RouteAccess::Operator, remove)
        .api(RouteAccess::Viewer, routes!(list_service_notes))
        .api(RouteAccess::Operator, routes!(add_service_note))
        .api(RouteAccess::Operator, routes!(remove_service_note))
}

/// Finds the device, after assigning the latest readings to machines.
async fn refreshed_device(
    caller: &AdminCaller,
    site: &str,
    device: &str,
) -> Result<MeteredDevice, ActionError> {
    try_refresh_machines(&caller.store).await;
    metered_device(&caller.store, site, device).await
}

#[derive(Template)]
#[template(path = "machine/notes.html")]
struct NotesPage {
    frame: PageFrame,
    machine: MachineHeader,
    typed: NewServiceNote,
    problem: String,
}

async fn notes_page(
    caller: &AdminCaller,
    device: &MeteredDevice,
    followed: &FollowedJob,
) -> Result<NotesPage, PageError> {
    let date = period::local(clock::now(), device.site.zone()).date().to_string();
    Ok(NotesPage {
        frame: caller.frame(),
        machine: MachineHeader::load(caller, device, MachineTab::Notes, followed).await?,
        typed: NewServiceNote { date, text: String::new() },
        problem: String::new(),
    })
}

async fn show(
    caller: AdminCaller,
    Path((site, id)): DevicePath,
    Query(followed): Query<FollowedJob>,
) -> FormResult {
    let device = refreshed_device(&caller, &site, &id).await?;
    render(&notes_page(&caller, &device, &followed).await?)
}

async fn add(
    caller: AdminCaller,
    Path((site, id)): DevicePath,
    Form(typed): Form<NewServiceNote>,
) -> FormResult {
    let device = metered_device(&caller.store, &site, &id).await?;
    match add_note(&caller.store, &device, &typed, clock::now()).await {
        Ok(_) => Ok(Notice::success("Added the note.").redirect(&MachineTab::Notes.href(&site, &id))),
        Err(error) => {
            let page = notes_page(&caller, &device, &FollowedJob::default()).await?;
            render_again(error, |problem| NotesPage { typed, problem, ..page })
        }
    }
}

#[derive(Deserialize)]
struct ChosenNote {
    note: String,
}

async fn remove(
    caller: AdminCaller,
    Path((site, id)): DevicePath,
    Form(chosen): Form<ChosenNote>,
) -> FormResult {
    let device = metered_device(&caller.store, &site, &id).await?;
    let notice = match remove_note(&caller.store, &device, &chosen.note).await {
        Ok(()) => Notice::success("Removed the note."),
        Err(ActionError::NotFound(_)) => Notice::warning("The note was already removed."),
        Err(error) => return Err(error.into()),
    };
    Ok(notice.redirect(&MachineTab::Notes.href(&site, &id)))
}

/// List the service notes of a device's machine, including those from its other sites.
#[utoipa::path(get, path = "/api/v1/sites/{site}/devices/{device}/notes", tag = "billing",
    params(("site" = String, Path, description = "The site's name"),
           ("device" = String, Path, description = "The device's id or serial number")),
    responses((status = 200, description = "Latest first; empty for a viewer who has only some customers", body = [ServiceNoteLine]),
              (status = 404, description = "No such site or device", body = ApiErrorBody)))]
async fn list_service_notes(
    caller: AdminCaller,
    Path((site, id)): DevicePath,
) -> ManageResult<Json<Vec<ServiceNoteLine>>> {
    let device = refreshed_device(&caller, &site, &id).await?;
    Ok(Json(service_notes(&caller.store, device.site.key, &device.id).await?))
}

/// Add a service note to a device's machine.
#[utoipa::path(post, path = "/api/v1/sites/{site}/devices/{device}/notes", tag = "billing", request_body = NewServiceNote,
    params(("site" = String, Path, description = "The site's name"),
           ("device" = String, Path, description = "The device's id or serial number")),
    responses((status = 201, description = "As stored", body = ServiceNoteLine),
              (status = 404, description = "No such site or device", body = ApiErrorBody)))]
async fn add_service_note(
    caller: AdminCaller,
    Path((site, id)): DevicePath,
    Json(new): Json<NewServiceNote>,
) -> ManageResult<(StatusCode, Json<ServiceNoteLine>)> {
    let device = metered_device(&caller.store, &site, &id).await?;
    Ok((StatusCode::CREATED, Json(add_note(&caller.store, &device, &new, clock::now()).await?)))
}

/// Remove a service note.
#[utoipa::path(delete, path = "/api/v1/sites/{site}/devices/{device}/notes/{note}", tag = "billing",
    params(("site" = String, Path, description = "The site's name"),
           ("device" = String, Path, description = "The device's id or serial number"),
           ("note" = String, Path, description = "The note's id")),
    responses((status = 204, description = "Removed"),
              (status = 404, description = "No such site, device or note", body = ApiErrorBody)))]
async fn remove_service_note(
    caller: AdminCaller,
    Path((site, id, note)): Path<(String, String, String)>,
) -> ManageResult<StatusCode> {
    let device = metered_device(&caller.store, &site, &id).await?;
    remove_note(&caller.store, &device, &note).await?;
    Ok(StatusCode::NO_CONTENT)
}
