//! The page and the API that show what is sent to the Web Admin, and how many bytes went out.

use std::sync::Arc;

use askama::Template;
use axum::extract::{Path, Query, State};
use axum::{Json, Router};
use quire_coordinator::identity::lookup;
use quire_coordinator::privacy::PrivacyMask;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_proto::store::DeviceRow;
use quire_web::routes;
use quire_web::routing::get;
use serde::Deserialize;

use super::{PageHeader, PageResult, render_page};
use crate::console::ConsoleState;
use crate::console::api::DocumentedRoutes;
use crate::console::control::{ApiError, bad_request};
use crate::privacy::preview::{self, DevicePreview, PrivacySummary};

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new().route("/privacy", get(show))
}

pub(in crate::console) fn listing_routes() -> DocumentedRoutes {
    DocumentedRoutes::new().routes(routes!(summary)).routes(routes!(device))
}

/// Returns the preview of the device with this id, address or serial number, or why there is none.
fn find_preview(tables: &impl TableRead, name: &str) -> Result<Result<DevicePreview, String>, TableError> {
    let id = match lookup::find_device(tables, name, false)? {
        Ok(id) => id,
        Err(why) => return Ok(Err(why.text)),
    };

    let row: DeviceRow = tables.row(Table::Devices, id.as_bytes())?.unwrap_or_default();
    preview::of_device(tables, &row).map(Ok)
}

/// Get the privacy mask and the bytes sent to the Web Admin.
#[utoipa::path(get, path = "/api/v1/privacy", tag = "privacy", operation_id = "get_privacy",
    responses((status = 200, description = "The mask and the traffic", body = PrivacySummary)))]
async fn summary(State(state): State<Arc<ConsoleState>>) -> Result<Json<PrivacySummary>, ApiError> {
    Ok(Json(PrivacySummary::of(&rows::meta(&state.cluster.view())?)))
}

/// Get what is sent to the Web Admin for a device.
#[utoipa::path(get, path = "/api/v1/privacy/{device}", tag = "privacy", operation_id = "get_device_preview",
    params(("device" = String, Path, description = "A device's id, address, serial number or MAC address")),
    responses((status = 200, description = "The entries after masking", body = DevicePreview)))]
async fn device(
    State(state): State<Arc<ConsoleState>>,
    Path(name): Path<String>,
) -> Result<Json<DevicePreview>, ApiError> {
    find_preview(&state.cluster.view(), &name)?.map(Json).map_err(|why| bad_request(why).not_found())
}

#[derive(Deserialize)]
struct PrivacyQuery {
    #[serde(default)]
    device: String,
}

#[derive(Template)]
#[template(path = "privacy.html")]
struct PrivacyPage {
    head: PageHeader,
    summary: PrivacySummary,
    /// The masked fields in words.
    masked: String,
    /// The id, address or serial number in the search field.
    asked: String,
    /// `None` if the cluster has no device yet.
    preview: Option<Result<DevicePreview, String>>,
}

async fn show(
    State(state): State<Arc<ConsoleState>>,
    head: PageHeader,
    Query(query): Query<PrivacyQuery>,
) -> PageResult {
    let tables = state.cluster.view();
    let meta = rows::meta(&tables)?;

    let mut name = query.device.trim().to_owned();
    if name.is_empty() {
        let first = tables.range(Table::Devices, &[], 1)?.pop();
        name = first.map(|(id, _)| String::from_utf8_lossy(&id).into_owned()).unwrap_or_default();
    }

    let preview = if name.is_empty() { None } else { Some(find_preview(&tables, &name)?) };
    let summary = PrivacySummary::of(&meta);
    let masked = PrivacyMask::from_bits(meta.mask).describe();
    Ok(render_page(&PrivacyPage { head, summary, masked, asked: name, preview }))
}
