//! The API of the first page, the device list and a device's history.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::{Path, Query};
use axum::http::Uri;
use axum::response::Response;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use utoipa::IntoParams;
use utoipa_axum::routes;

use crate::clock;
use crate::console::api::{DEFAULT_PAGE_SIZE, MAX_PAGE_SIZE, list_response, parse_cursor};
use crate::console::error::AdminApiError;
use crate::console::{AdminCaller, RouteAccess, RouteTable};
use crate::fleet::filter::DeviceFilter;
use crate::fleet::history::{DeviceHistory, device_history_by_name, period_days};
use crate::fleet::home::{HomeSummary, home};
use crate::model::href::percent_encode;
use crate::model::{ActionError, DeviceLine};
use crate::store::device_query::DeviceOrder;

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .api(RouteAccess::Viewer, routes!(get_home))
        .api(RouteAccess::Viewer, routes!(list_devices))
        .api(RouteAccess::Viewer, routes!(get_device_history))
}

fn parameters<T: DeserializeOwned>(uri: &Uri) -> Result<T, ActionError> {
    Query::try_from_uri(uri).map(|query| query.0).map_err(|error| ActionError::Invalid(error.body_text()))
}

/// Get what needs attention.
#[utoipa::path(get, path = "/api/v1/home", tag = "devices",
    responses((status = 200, description = "For each kind of work, a count and the first five", body = HomeSummary)))]
async fn get_home(caller: AdminCaller) -> Result<Json<HomeSummary>, AdminApiError> {
    Ok(Json(home(&caller.store, clock::now()).await?))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct DevicePageParams {
    /// Objects on a page: 1,000 by default, 10,000 at most.
    limit: Option<u32>,
    /// Where to continue, from the `Link` header of the page before.
    after: Option<String>,
}

/// List devices.
#[utoipa::path(get, path = "/api/v1/devices", tag = "devices", params(DeviceFilter, DevicePageParams),
    responses((status = 200, description = "Devices with their latest reading, by id", body = [DeviceLine])))]
async fn list_devices(caller: AdminCaller, uri: Uri) -> Result<Response, AdminApiError> {
    let (filter, page): (DeviceFilter, DevicePageParams) = (parameters(&uri)?, parameters(&uri)?);
    // Ignoring a mistyped filter would give a wrong answer.
    let is_known =
        |name: &str| ["limit", "after"].contains(&name) || filter.pairs().iter().any(|pair| pair.0 == name);
    if let Some(name) = parameters::<BTreeMap<String, String>>(&uri)?.into_keys().find(|name| !is_known(name))
    {
        return Err(ActionError::Invalid(format!("{} does not know `{name}`", uri.path())).into());
    }
    let mut query = filter.query(&caller.store).await?;
    query.limit = page.limit.unwrap_or(DEFAULT_PAGE_SIZE).clamp(1, MAX_PAGE_SIZE);
    // In any other order, a page begins at an offset.
    let is_by_id = query.order == DeviceOrder::Id && !query.descending;
    let wrong =
        || ActionError::Invalid("`after` is not from the Link header of a page of this listing".to_owned());
    match page.after {
        Some(after) if is_by_id => query.after = Some(parse_cursor(&after).ok_or_else(wrong)?),
        Some(after) => query.offset = after.parse().ok().ok_or_else(wrong)?,
        None => {}
    }
    let devices = caller.store.devices(&query).await?;
    let next = devices.last().filter(|_| devices.len() >= query.limit as usize).map(|last| {
        let after = match is_by_id {
            true => format!("{}.{}", percent_encode(&last.id), last.key),
            false => query.offset.saturating_add(query.limit).to_string(),
        };
        format!("{}limit={}&after={after}", filter.query_string(), query.limit)
    });
    Ok(list_response(&devices, next))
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
    uri: Uri,
) -> Result<Json<DeviceHistory>, AdminApiError> {
    let days = period_days(parameters::<HistoryParams>(&uri)?.period.as_deref())?;
    Ok(Json(device_history_by_name(&caller.store, (&site, &device), days, clock::now()).await?))
}
