//! The API for the managed flag and the equipment ID of devices.

use axum::Json;
use axum::extract::Path;
use quire_admin::billing::changes::{self, ChangeDate};
use quire_admin::clock;
use quire_admin::equipment::{
    EquipmentEdit, EquipmentLine, EquipmentQuery, equipment, equipment_of, set_equipment,
};
use quire_admin::import::equipment::read_equipment;
use quire_admin::import::{self, FleetImport};
use quire_admin::list::ListFilter;
use quire_web::api::ApiErrorBody;
use quire_web::routes;
use serde::Deserialize;
use utoipa::ToSchema;

use crate::console::equipment::MAX_SELECTION_BYTES;
use crate::console::error::AdminApiError;
use crate::console::list::{ListRequest, ListResult, PageParams};
use crate::console::upload::{ImportPermit, MAX_IMPORT_BYTES};
use crate::console::{AdminCaller, RouteAccess, RouteTable};

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .api(RouteAccess::Viewer, routes!(list_equipment))
        .api(RouteAccess::Operator, routes!(change_equipment))
        .api(RouteAccess::Operator, routes!(mark_managed))
        .body_limit(MAX_SELECTION_BYTES)
        .api(RouteAccess::Operator, routes!(import_equipment))
        .body_limit(MAX_IMPORT_BYTES)
}

/// List devices with their managed flag and equipment ID.
#[utoipa::path(get, path = "/api/v1/equipment", tag = "equipment", params(ListFilter, PageParams),
    responses((status = 200, description = "One page of devices, by site and id", body = [EquipmentLine]),
              (status = 404, description = "No such site", body = ApiErrorBody)))]
async fn list_equipment(list: ListRequest) -> ListResult {
    let after = list.cursor(|after| {
        after.split_once('.').and_then(|(key, id)| Some((key.parse().ok()?, id.to_owned())))
    })?;
    let query = EquipmentQuery { after, limit: Some(list.limit()?), device: None };
    let lines = equipment(&list.scope, &query).await?;
    list.respond_with_cursor(&lines, |last| format!("{}.{}", last.site_key, last.device))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct EquipmentChange {
    /// Whether the dealer bills and supplies the device.
    managed: Option<bool>,
    /// At most 64 characters. An empty text removes the equipment ID.
    equipment_id: Option<String>,
}

/// Change a device's managed flag, its equipment ID, or both.
#[utoipa::path(patch, path = "/api/v1/sites/{site}/devices/{device}/equipment", tag = "equipment",
    request_body = EquipmentChange,
    params(("site" = String, Path, description = "The site's name"),
           ("device" = String, Path, description = "The device's id")),
    responses((status = 200, description = "The device with its new values", body = EquipmentLine)))]
async fn change_equipment(
    caller: AdminCaller,
    Path((site, device)): Path<(String, String)>,
    Json(EquipmentChange { managed, equipment_id }): Json<EquipmentChange>,
) -> Result<Json<EquipmentLine>, AdminApiError> {
    let edit = EquipmentEdit { managed, equipment_id };
    set_equipment(&caller.store, &[(site.clone(), device.clone())], &edit).await?;
    Ok(Json(equipment_of(&caller.store, &site, &device).await?))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ManagedSelection {
    /// The site's name.
    site: String,
    /// The ids of devices of that site.
    devices: Vec<String>,
    /// The new value for all of them.
    managed: bool,
    /// The first day with that value; by default that of the open period.
    from: Option<String>,
}

/// Mark several devices of a site as managed or not. An unknown device refuses the whole request.
#[utoipa::path(post, path = "/api/v1/equipment/managed", tag = "equipment", request_body = ManagedSelection,
    responses((status = 200, description = "The devices with their new values", body = [EquipmentLine]),
              (status = 404, description = "No such site or device", body = ApiErrorBody)))]
async fn mark_managed(
    caller: AdminCaller,
    Json(body): Json<ManagedSelection>,
) -> Result<Json<Vec<EquipmentLine>>, AdminApiError> {
    let devices: Vec<_> = body.devices.into_iter().map(|device| (body.site.clone(), device)).collect();
    let edit = EquipmentEdit { managed: Some(body.managed), equipment_id: None };
    let date = ChangeDate { from: body.from.as_deref(), preview: false, now: clock::now() };

    let (lines, _) = changes::change_equipment(&caller.store, &devices, &edit, date).await?;
    Ok(Json(lines))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct EquipmentFile {
    /// A CSV or xlsx file of at most 32 MB, in base64.
    file: String,
    /// Only report what would change.
    #[serde(default)]
    preview: bool,
}

/// Import managed flags and equipment IDs from a spreadsheet, by serial number.
#[utoipa::path(post, path = "/api/v1/equipment/import", tag = "equipment", request_body = EquipmentFile,
    responses((status = 200, description = "The changes, and the rows that were not used", body = FleetImport),
              (status = 409, description = "Another import is running", body = ApiErrorBody)))]
async fn import_equipment(
    caller: AdminCaller,
    permit: ImportPermit,
    Json(body): Json<EquipmentFile>,
) -> Result<Json<FleetImport>, AdminApiError> {
    let sheet = permit.read_base64(body.file, read_equipment).await?;
    Ok(Json(import::equipment::import_equipment(&caller.store, sheet, !body.preview).await?))
}
