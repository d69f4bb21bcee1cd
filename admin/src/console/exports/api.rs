//! The API of exports and their layouts.

use axum::Json;
use axum::extract::{Path, Query};
use axum::http::StatusCode;
use axum::response::Response;
use quire_web::api::ApiErrorBody;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::routes;

use crate::console::billing::UsageParams;
use crate::console::error::{AdminApiError, ManageResult};
use crate::console::exports::{FileParams, file_response};
use crate::console::{AdminCaller, RouteAccess, RouteTable};
use crate::export::layouts::{LayoutChange, LayoutLine, layouts, save_layout};
use crate::export::{self, columns};

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .api(RouteAccess::Viewer, routes!(export_usage))
        .api(RouteAccess::Viewer, routes!(list_export_columns))
        .api(RouteAccess::Viewer, routes!(list_layouts))
        .api(RouteAccess::Operator, routes!(add_layout))
        .api(RouteAccess::Viewer, routes!(get_layout))
        .api(RouteAccess::Operator, routes!(change_layout, remove_layout))
}

/// Rejects unknown parameters: ignoring a filter would give a wrong bill.
#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "`UsageParams` and `FileParams` read the values")]
struct ExportParams {
    /// The billing periods that end in this month, such as `2026-12`; by default the last whole month.
    month: Option<String>,
    /// The beginning of another period, in place of `month`.
    from: Option<String>,
    /// Its end.
    to: Option<String>,
    /// Only the customer of this name.
    customer: Option<String>,
    /// Only the site of this name.
    site: Option<String>,
    /// `yes` for managed devices only, `no` for the others.
    managed: Option<String>,
    /// Only devices that match these words.
    q: Option<String>,
    /// `csv` (the default) or `xlsx`.
    format: Option<String>,
    /// The id or name of a layout; by default the standard columns.
    layout: Option<String>,
    /// `comma`, `semicolon`, `tab` or `pipe`; by default that of the layout.
    delimiter: Option<String>,
}

/// Download usage as a file.
#[utoipa::path(get, path = "/api/v1/usage/export", tag = "exports", params(ExportParams),
    responses((status = 200, description = "One line for each device", content((String = "text/csv"),
                  (String = "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet"))),
              (status = 404, description = "No such customer, site or layout", body = ApiErrorBody)))]
async fn export_usage(
    caller: AdminCaller,
    _: Query<ExportParams>,
    Query(usage): Query<UsageParams>,
    Query(file): Query<FileParams>,
) -> ManageResult<Response> {
    file_response(&caller, &usage, &file, false).await.map_err(AdminApiError::from)
}

/// List the columns that a layout can have.
#[utoipa::path(get, path = "/api/v1/layout-columns", tag = "exports",
    responses((status = 200, description = "Their names", body = [String])))]
async fn list_export_columns() -> Json<Vec<String>> {
    Json(columns::names())
}

/// List the shared layouts and those of the caller's customers.
#[utoipa::path(get, path = "/api/v1/layouts", tag = "exports",
    responses((status = 200, description = "Layouts, by name", body = [LayoutLine])))]
async fn list_layouts(caller: AdminCaller) -> ManageResult<Json<Vec<LayoutLine>>> {
    Ok(Json(layouts(&caller.store).await?))
}

/// Add a layout. A shared one needs access to all customers.
#[utoipa::path(post, path = "/api/v1/layouts", tag = "exports", request_body = LayoutChange,
    responses((status = 201, description = "The layout", body = LayoutLine),
              (status = 404, description = "No such customer", body = ApiErrorBody),
              (status = 409, description = "The name is in use", body = ApiErrorBody)))]
async fn add_layout(
    caller: AdminCaller,
    Json(body): Json<LayoutChange>,
) -> ManageResult<(StatusCode, Json<LayoutLine>)> {
    Ok((StatusCode::CREATED, Json(save_layout(&caller.store, None, &body).await?)))
}

/// Get one layout.
#[utoipa::path(get, path = "/api/v1/layouts/{layout}", tag = "exports",
    params(("layout" = String, Path, description = "Its id or name")),
    responses((status = 200, description = "The layout", body = LayoutLine)))]
async fn get_layout(caller: AdminCaller, Path(wanted): Path<String>) -> ManageResult<Json<LayoutLine>> {
    Ok(Json(export::layouts::layout(&caller.store, &wanted).await?))
}

/// Change a layout.
#[utoipa::path(patch, path = "/api/v1/layouts/{layout}", tag = "exports",
    params(("layout" = String, Path, description = "Its id or name")), request_body = LayoutChange,
    responses((status = 200, description = "The layout", body = LayoutLine),
              (status = 409, description = "The name is in use", body = ApiErrorBody)))]
async fn change_layout(
    caller: AdminCaller,
    Path(wanted): Path<String>,
    Json(body): Json<LayoutChange>,
) -> ManageResult<Json<LayoutLine>> {
    Ok(Json(save_layout(&caller.store, Some(&wanted), &body).await?))
}

/// Remove a layout.
#[utoipa::path(delete, path = "/api/v1/layouts/{layout}", tag = "exports",
    params(("layout" = String, Path, description = "Its id or name")),
    responses((status = 204, description = "It is removed"),
              (status = 409, description = "A destination uses it", body = ApiErrorBody)))]
async fn remove_layout(caller: AdminCaller, Path(wanted): Path<String>) -> ManageResult<StatusCode> {
    export::layouts::remove_layout(&caller.store, &wanted).await?;
    Ok(StatusCode::NO_CONTENT)
}
