//! The listings of sites, jobs and readings in the HTTP API.

use axum::Json;
use axum::extract::Path;
use axum::response::IntoResponse;
use quire_admin::bundles::BundleLine;
use quire_admin::clock;
use quire_admin::jobs::JobLine;
use quire_admin::list::ListFilter;
use quire_admin::model::{ActionError, DeviceLine, LinkLine, ReadingLine, SiteLine};
use quire_admin::store::device_query::DeviceQuery;
use quire_admin::store::readings::ReadingFilter;
use quire_web::routes;

use crate::console::error::AdminApiError;
use crate::console::jobs::job_filter;
use crate::console::list::{ListRequest, ListResult, PageParams};
use crate::console::{AdminCaller, RouteAccess, RouteTable};

pub(crate) fn routes() -> RouteTable {
    RouteTable::default()
        .api(RouteAccess::Viewer, routes!(sites))
        .api(RouteAccess::Viewer, routes!(links))
        .api(RouteAccess::Viewer, routes!(get_device))
        .api(RouteAccess::Viewer, routes!(readings))
        .api(RouteAccess::Viewer, routes!(jobs))
        .api(RouteAccess::Viewer, routes!(bundles))
}

/// List sites.
#[utoipa::path(get, path = "/api/v1/sites", tag = "sites", operation_id = "list_sites",
    params(ListFilter, PageParams),
    responses((status = 200, description = "Sites by name, revoked ones last", body = [SiteLine])))]
async fn sites(list: ListRequest) -> ListResult {
    let sites = list.store().enrolments(list.scope.site.as_deref(), clock::now()).await?;
    list.respond_from(&list.scope.keep(sites).await?)
}

/// List the open connections of sites.
#[utoipa::path(get, path = "/api/v1/links", tag = "sites", operation_id = "list_links",
    params(ListFilter, PageParams),
    responses((status = 200, description = "Connections, by site", body = [LinkLine])))]
async fn links(list: ListRequest) -> ListResult {
    let links = list.store().links(None).await?;
    list.respond_from(&list.scope.keep(links).await?)
}

/// List jobs.
#[utoipa::path(get, path = "/api/v1/jobs", tag = "jobs", operation_id = "list_jobs",
    params(ListFilter, PageParams,
           ("state" = Option<String>, Query, description = "Only `pending`, `sent`, `done` or `failed` ones")),
    responses((status = 200, description = "One page of jobs", body = [JobLine])))]
async fn jobs(list: ListRequest) -> ListResult {
    let state = job_filter(&list)?.state;
    let mut jobs = quire_admin::jobs::jobs(&list.scope).await?;
    jobs.retain(|job| state.as_ref().is_none_or(|state| state == job.state.as_str()));
    list.respond_from(&jobs)
}

/// List support bundles.
#[utoipa::path(get, path = "/api/v1/bundles", tag = "jobs", operation_id = "list_bundles",
    params(ListFilter, PageParams),
    responses((status = 200, description = "One page of bundles", body = [BundleLine])))]
async fn bundles(list: ListRequest) -> ListResult {
    let bundles = quire_admin::bundles::bundles(list.store(), None).await?;
    list.respond_from(&list.scope.keep(bundles).await?)
}

/// Get one device.
#[utoipa::path(get, path = "/api/v1/sites/{site}/devices/{device}", tag = "devices",
    params(("site" = String, Path, description = "The site's name"),
           ("device" = String, Path, description = "The device's id")),
    responses((status = 200, description = "The device with its latest reading", body = DeviceLine)))]
async fn get_device(
    caller: AdminCaller,
    Path((site, device)): Path<(String, String)>,
) -> Result<Json<DeviceLine>, AdminApiError> {
    let missing = ActionError::NotFound(format!("the site `{site}` has no device with the id `{device}`"));
    let query =
        DeviceQuery { site: Some(site), id: Some(device), all: true, limit: 1, ..DeviceQuery::default() };
    Ok(Json(caller.store.devices(&query).await?.pop().ok_or(missing)?))
}

/// List readings.
#[utoipa::path(get, path = "/api/v1/readings", tag = "devices", operation_id = "list_readings",
    params(ListFilter, ReadingFilter, PageParams),
    responses((status = 200, description = "Readings, in the order of arrival", body = [ReadingLine],
        headers(("Quire-Cursor" = String, description = "The value of `after` that continues the listing, on its last page too")))))]
async fn readings(list: ListRequest) -> ListResult {
    let after = list.cursor(|after| after.parse().ok())?.unwrap_or(0);
    let (readings, cursor) = list.scope.readings(&list.address.parse()?, after, list.limit()?).await?;

    // The cursor has a header of its own. The last page has no `Link`, because programs follow that until it is absent.
    let response = list.respond_with_cursor(&readings, |last| last.key.to_string())?;
    Ok(([("quire-cursor", cursor.to_string())], response).into_response())
}
