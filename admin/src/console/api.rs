//! The listings of sites, jobs and readings in the HTTP API.

use std::fmt::Display;

use axum::Json;
use axum::extract::{FromRequestParts, Path, Query};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use utoipa::IntoParams;
use utoipa_axum::routes;

use crate::bundles::{self, BundleLine};
use crate::clock;
use crate::console::error::AdminApiError;

use crate::console::{AdminCaller, AdminConsoleState, RouteAccess, RouteTable};
use crate::database::strip_nul;
use crate::jobs::{self, JobLine};
use crate::model::href::percent_encode;
use crate::model::{ActionError, DeviceLine, LinkLine, ReadingLine, SiteLine};
use crate::store::device_query::DeviceQuery;

/// Objects in a response by default, and at most. Each is about 2 KiB.
pub(crate) const DEFAULT_PAGE_SIZE: u32 = 1000;
pub(crate) const MAX_PAGE_SIZE: u32 = 10_000;

/// The states of a job.
const JOB_STATES: [&str; 4] = ["pending", "sent", "done", "failed"];

fn bad_request(why: impl Into<String>) -> AdminApiError {
    AdminApiError(StatusCode::BAD_REQUEST, why.into())
}

/// Query parameters of a listing. Unknown ones are rejected: ignoring a filter would give a wrong answer.
///
/// The document has the common ones from here. A handler declares those that only its listing takes.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct ListParams {
    /// Only the site of this name.
    site: Option<String>,
    /// Objects on a page: 1,000 by default, 10,000 at most.
    limit: Option<u32>,
    /// Where to continue, from the `Link` header of the page before.
    after: Option<String>,
    #[param(ignore)]
    state: Option<String>,
}

impl ListParams {
    fn limit(&self) -> u32 {
        self.limit.unwrap_or(DEFAULT_PAGE_SIZE).clamp(1, MAX_PAGE_SIZE)
    }

    /// Where to start, as `parse` understands it; `None` is the beginning.
    fn after<T>(&self, parse: impl FnOnce(&str) -> Option<T>) -> Result<Option<T>, AdminApiError> {
        let wrong = || bad_request("`after` is not from the Link header of a page of this listing");
        self.after.as_deref().map(|after| parse(after).ok_or_else(wrong)).transpose()
    }

    /// The query of the next page, if `listed` items fill this one. It repeats every parameter, because a
    /// link that begins with `?` replaces the whole query (RFC 3986, section 5.2.2): without `site`, the
    /// listing would continue with other sites.
    fn next_query(&self, listed: usize, after: impl Display) -> Option<String> {
        let asked = [("site", &self.site), ("state", &self.state)];
        let asked = asked.into_iter().filter_map(|(name, value)| Some((name, value.as_ref()?)));
        let asked: String = asked.map(|(name, value)| format!("{name}={}&", percent_encode(value))).collect();
        let limit = self.limit();
        (listed >= limit as usize).then(|| format!("{asked}limit={limit}&after={after}"))
    }

    /// The first given parameter that belongs to another listing than the one at `path`.
    fn unsupported_param(&self, path: &str) -> Option<&'static str> {
        (self.state.is_some() && !path.ends_with("jobs")).then_some("state")
    }

    /// Responds with the requested page of a short listing that is wholly in memory.
    fn paginate<T: Serialize>(&self, all: Vec<T>) -> Result<Response, AdminApiError> {
        let start: usize = self.after(|after| after.parse().ok())?.unwrap_or(0);
        let lines: Vec<T> = all.into_iter().skip(start).take(self.limit() as usize).collect();
        Ok(list_response(&lines, self.next_query(lines.len(), start.saturating_add(lines.len()))))
    }
}

impl FromRequestParts<AdminConsoleState> for ListParams {
    type Rejection = AdminApiError;

    async fn from_request_parts(
        parts: &mut Parts,
        console: &AdminConsoleState,
    ) -> Result<Self, Self::Rejection> {
        let Query(page) =
            Query::<ListParams>::try_from_uri(&parts.uri).map_err(|error| bad_request(error.body_text()))?;
        if let Some(name) = page.unsupported_param(parts.uri.path()) {
            return Err(bad_request(format!("{} does not know `{name}`", parts.uri.path())));
        }
        let Some(site) = &page.site else { return Ok(page) };
        let caller = AdminCaller::from_request_parts(parts, console).await;
        let caller = caller.map_err(|status| AdminApiError(status, "a token is needed".to_owned()))?;
        if caller.store.knows_site(site).await? { Ok(page) } else { Err(ActionError::no_site(site).into()) }
    }
}

pub(crate) fn routes() -> RouteTable {
    RouteTable::default()
        .api(RouteAccess::Viewer, routes!(sites))
        .api(RouteAccess::Viewer, routes!(links))
        .api(RouteAccess::Viewer, routes!(get_device))
        .api(RouteAccess::Viewer, routes!(readings))
        .api(RouteAccess::Viewer, routes!(jobs))
        .api(RouteAccess::Viewer, routes!(bundles))
}

type ListResult = Result<Response, AdminApiError>;

/// List sites.
#[utoipa::path(get, path = "/api/v1/sites", tag = "sites", operation_id = "list_sites",
    params(ListParams),
    responses((status = 200, description = "Sites by name, revoked ones last", body = [SiteLine])))]
async fn sites(caller: AdminCaller, page: ListParams) -> ListResult {
    page.paginate(caller.store.sites_named(page.site.as_deref(), clock::now()).await?)
}

/// List the open connections of sites.
#[utoipa::path(get, path = "/api/v1/links", tag = "sites", operation_id = "list_links",
    params(ListParams),
    responses((status = 200, description = "Connections, by site", body = [LinkLine])))]
async fn links(caller: AdminCaller, page: ListParams) -> ListResult {
    page.paginate(caller.store.links(page.site.as_deref()).await?)
}

/// List jobs.
#[utoipa::path(get, path = "/api/v1/jobs", tag = "jobs", operation_id = "list_jobs",
    params(ListParams,
           ("state" = Option<String>, Query, description = "Only `pending`, `sent`, `done` or `failed` ones")),
    responses((status = 200, description = "One page of jobs", body = [JobLine])))]
async fn jobs(caller: AdminCaller, page: ListParams) -> ListResult {
    if page.state.as_deref().is_some_and(|state| !JOB_STATES.contains(&state)) {
        return Err(bad_request(format!("`state` is one of {}", JOB_STATES.join(", "))));
    }
    let mut jobs = jobs::jobs(&caller.store, page.site.as_deref()).await?;
    jobs.retain(|job| page.state.as_ref().is_none_or(|state| *state == job.state));
    page.paginate(jobs)
}

/// List support bundles.
#[utoipa::path(get, path = "/api/v1/bundles", tag = "jobs", operation_id = "list_bundles",
    params(ListParams),
    responses((status = 200, description = "One page of bundles", body = [BundleLine])))]
async fn bundles(caller: AdminCaller, page: ListParams) -> ListResult {
    page.paginate(bundles::bundles(&caller.store, page.site.as_deref()).await?)
}

/// Parses the cursor of a device listing: id and registration of the previous page's last device. With an
/// offset, a device that leaves the list between two pages would cause another to be skipped.
pub(super) fn parse_cursor(after: &str) -> Option<(String, i64)> {
    let (id, key) = after.rsplit_once('.')?;
    Some((strip_nul(id), key.parse().ok()?))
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
    params(ListParams),
    responses((status = 200, description = "Readings, in the order of arrival", body = [ReadingLine])))]
async fn readings(caller: AdminCaller, page: ListParams) -> ListResult {
    let after = page.after(|after| after.parse().ok())?.unwrap_or(0);
    let readings = caller.store.readings(page.site.as_deref(), after, page.limit()).await?;
    let last = readings.last().map_or(after, |last| last.key);
    Ok(list_response(&readings, page.next_query(readings.len(), last)))
}

/// Responds with a JSON array. `Link: <?…>; rel="next"` (RFC 8288) gives the next page's query, if any.
pub(crate) fn list_response<T: Serialize>(items: &[T], next: Option<String>) -> Response {
    let mut response = Json(items).into_response();
    if let Some(value) = next.and_then(|next| format!("<?{next}>; rel=\"next\"").parse().ok()) {
        response.headers_mut().insert(header::LINK, value);
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_page_is_of_the_same_site() {
        let page = |site: Option<&str>, limit| ListParams {
            site: site.map(str::to_owned),
            limit,
            ..ListParams::default()
        };
        let next = page(Some("Acme & Söhne"), Some(2)).next_query(2, 7);
        assert_eq!(next.unwrap(), "site=Acme%20%26%20S%C3%B6hne&limit=2&after=7");
        assert_eq!(page(None, None).next_query(1_000, 7).unwrap(), "limit=1000&after=7");
        assert_eq!(page(None, None).next_query(999, 7), None, "the last one");
        let state = Some("done".to_owned());
        let next = ListParams { state, limit: Some(1), ..ListParams::default() }.next_query(1, 7);
        assert_eq!(next.unwrap(), "state=done&limit=1&after=7");
    }

    #[test]
    fn a_listing_does_not_pass_over_what_another_one_knows() {
        let page = ListParams { state: Some("done".to_owned()), ..ListParams::default() };
        assert_eq!(page.unsupported_param("/api/v1/jobs"), None);
        assert_eq!(page.unsupported_param("/api/v1/devices"), Some("state"));
    }
}
