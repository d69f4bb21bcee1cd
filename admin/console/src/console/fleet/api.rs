//! The API of the first page, the device list and a device's history.

use axum::Json;
use axum::extract::{Path, Query};
use quire_admin::clock;
use quire_admin::fleet::filter::DeviceFilter;
use quire_admin::fleet::history::{DeviceHistory, device_history_by_name, period_days};
use quire_admin::fleet::home::{HomeSummary, home};
use quire_admin::list::ListFilter;
use quire_admin::model::DeviceLine;
use quire_admin::store::device_query::{DeviceOrder, DeviceQuery};
use quire_web::routes;
use serde::Deserialize;
use utoipa::IntoParams;

use crate::console::error::AdminApiError;
use crate::console::list::{ListRequest, ListResult, PageParams, parse_cursor};
use crate::console::{AdminCaller, RouteAccess, RouteTable};

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .api(RouteAccess::Viewer, routes!(get_home))
        .api(RouteAccess::Viewer, routes!(list_devices))
        .api(RouteAccess::Viewer, routes!(get_device_history))
}

/// Get what needs attention.
#[utoipa::path(get, path = "/api/v1/home", tag = "devices",
    responses((status = 200, description = "For each kind of work, a count and the first five", body = HomeSummary)))]
async fn get_home(caller: AdminCaller) -> Result<Json<HomeSummary>, AdminApiError> {
    Ok(Json(home(&caller.store, clock::now()).await?))
}

/// List devices.
#[utoipa::path(get, path = "/api/v1/devices", tag = "devices", params(ListFilter, DeviceFilter, PageParams),
    responses((status = 200, description = "Devices with their latest reading, by id", body = [DeviceLine])))]
async fn list_devices(list: ListRequest) -> ListResult {
    let limit = list.limit()?;
    let filter: DeviceFilter = list.address.parse()?;
    let query = DeviceQuery { limit, ..filter.query(&list.scope)? };

    // Only the default order is paged by a cursor; the others are paged by an offset.
    if query.order != DeviceOrder::Id || query.descending {
        let query = DeviceQuery { offset: list.page()?.offset, ..query };
        return list.respond(&list.scope.caller.devices(&query).await?);
    }

    let query = DeviceQuery { after: list.cursor(parse_cursor)?, ..query };
    let devices = list.scope.caller.devices(&query).await?;
    list.respond_with_cursor(&devices, |last| format!("{}.{}", last.id, last.key))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct HistoryParams {
    /// `7d`, `30d` (the default), `90d`, `1y` or `2y`.
    period: Option<String>,
}

/// Get a device's pages, supply levels and events over time.
#[utoipa::path(get, path = "/api/v1/sites/{site}/devices/{device}/history", tag = "devices",
    params(("site" = String, Path, description = "The site's name"),
           ("device" = String, Path, description = "The device's id or serial number"), HistoryParams),
    responses((status = 200, description = "What the charts of the device's page show", body = DeviceHistory)))]
async fn get_device_history(
    caller: AdminCaller,
    Path((site, device)): Path<(String, String)>,
    Query(params): Query<HistoryParams>,
) -> Result<Json<DeviceHistory>, AdminApiError> {
    let days = period_days(params.period.as_deref())?;
    Ok(Json(device_history_by_name(&caller.store, &site, &device, days, clock::now()).await?))
}
