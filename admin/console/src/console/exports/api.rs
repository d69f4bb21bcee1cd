//! The API of exports and their layouts.

use axum::Json;
use axum::extract::Path;
use axum::http::StatusCode;
use quire_admin::export::layouts::{LayoutChange, LayoutLine, layouts, save_layout};
use quire_admin::export::{self, columns};
use quire_admin::list::ListFilter;
use quire_web::api::ApiErrorBody;
use quire_web::routes;

use crate::console::billing::UsageParams;
use crate::console::error::ManageResult;
use crate::console::exports::{FileParams, file_response};
use crate::console::list::{CustomerParams, ListRequest, ListResult};
use crate::console::{AdminCaller, RouteAccess, RouteTable};

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .api(RouteAccess::Viewer, routes!(export_usage))
        .api(RouteAccess::Viewer, routes!(list_export_columns))
        .api(RouteAccess::Viewer, routes!(list_layouts))
        .api(RouteAccess::Operator, routes!(add_layout))
        .api(RouteAccess::Viewer, routes!(get_layout))
        .api(RouteAccess::Operator, routes!(change_layout, remove_layout))
}

/// Download usage as a file.
#[utoipa::path(get, path = "/api/v1/usage/export", tag = "exports", params(UsageParams, ListFilter, FileParams),
    responses((status = 200, description = "One line for each device", content((String = "text/csv"),
                  (String = "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet"))),
              (status = 404, description = "No such customer, site or layout", body = ApiErrorBody)))]
async fn export_usage(caller: AdminCaller, list: ListRequest) -> ListResult {
    Ok(file_response(&caller, &list, &list.address.parse()?, false).await?)
}

/// List the columns that a layout can have.
#[utoipa::path(get, path = "/api/v1/layout-columns", tag = "exports",
    responses((status = 200, description = "Their names", body = [String])))]
async fn list_export_columns(caller: AdminCaller) -> ManageResult<Json<Vec<String>>> {
    Ok(Json(columns::offered(&caller.store).await?))
}

/// List the shared layouts and those of the caller's customers.
#[utoipa::path(get, path = "/api/v1/layouts", tag = "exports", params(CustomerParams),
    responses((status = 200, description = "Layouts, by name", body = [LayoutLine])))]
async fn list_layouts(list: ListRequest) -> ManageResult<Json<Vec<LayoutLine>>> {
    let layouts = layouts(list.store()).await?;
    Ok(Json(list.scope.keep(layouts).await?))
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
async fn get_layout(caller: AdminCaller, Path(id_or_name): Path<String>) -> ManageResult<Json<LayoutLine>> {
    Ok(Json(export::layouts::layout(&caller.store, &id_or_name).await?))
}

/// Change a layout.
#[utoipa::path(patch, path = "/api/v1/layouts/{layout}", tag = "exports",
    params(("layout" = String, Path, description = "Its id or name")), request_body = LayoutChange,
    responses((status = 200, description = "The layout", body = LayoutLine),
              (status = 409, description = "The name is in use", body = ApiErrorBody)))]
async fn change_layout(
    caller: AdminCaller,
    Path(id_or_name): Path<String>,
    Json(body): Json<LayoutChange>,
) -> ManageResult<Json<LayoutLine>> {
    Ok(Json(save_layout(&caller.store, Some(&id_or_name), &body).await?))
}

/// Remove a layout.
#[utoipa::path(delete, path = "/api/v1/layouts/{layout}", tag = "exports",
    params(("layout" = String, Path, description = "Its id or name")),
    responses((status = 204, description = "It is removed"),
              (status = 409, description = "A destination uses it", body = ApiErrorBody)))]
async fn remove_layout(caller: AdminCaller, Path(id_or_name): Path<String>) -> ManageResult<StatusCode> {
    export::layouts::remove_layout(&caller.store, &id_or_name).await?;
    Ok(StatusCode::NO_CONTENT)
}
