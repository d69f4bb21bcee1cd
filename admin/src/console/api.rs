//! The listings of the HTTP API, `/api/v1`, and the errors of all its routes.
//!
//! Listings are paged. If there is more, the `Link` header (RFC 8288) holds the query of the next page. See
//! `docs/api.md`.

use std::fmt::Display;

use axum::Json;
use axum::extract::{FromRequestParts, Query, Request};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::billing::period::{Period, PeriodBound};
use crate::clock;
use crate::console::listing::{DeviceOrder, DeviceQuery};
use crate::console::pages::percent_encode;
use crate::console::{AdminCaller, AdminConsoleState, RouteAccess, RouteTable, is_api};
use crate::store::database::strip_nul;
use crate::store::{ActionError, AdminStoreError};

/// Objects in a response by default, and at most. Each is about 2 KiB.
pub(super) const DEFAULT_PAGE_SIZE: u32 = 1000;
pub(super) const MAX_PAGE_SIZE: u32 = 10_000;

/// An error response of the API: status code and message.
pub(crate) struct AdminApiError(pub(crate) StatusCode, pub(crate) String);

/// The body of every error response.
#[derive(Serialize, ToSchema)]
pub(crate) struct ApiErrorBody {
    /// What is wrong, and what to do.
    error: String,
}

impl IntoResponse for AdminApiError {
    fn into_response(self) -> Response {
        (self.0, Json(ApiErrorBody { error: self.1 })).into_response()
    }
}

impl From<AdminStoreError> for AdminApiError {
    fn from(error: AdminStoreError) -> Self {
        tracing::error!(%error, "answer a request");
        AdminApiError(StatusCode::SERVICE_UNAVAILABLE, "the database failed".to_owned())
    }
}

impl From<ActionError> for AdminApiError {
    fn from(error: ActionError) -> Self {
        match error {
            ActionError::Invalid(why) => AdminApiError(StatusCode::BAD_REQUEST, why),
            ActionError::Forbidden(why) => AdminApiError(StatusCode::FORBIDDEN, why),
            ActionError::NotFound(why) => AdminApiError(StatusCode::NOT_FOUND, why),
            ActionError::Conflict(why) => AdminApiError(StatusCode::CONFLICT, why),
            ActionError::Store(error) => error.into(),
        }
    }
}

/// Middleware that gives the API's form to the plain-text errors of axum's extractors and router.
pub(super) async fn errors_as_json(request: Request, next: Next) -> Response {
    let for_api = is_api(request.uri());
    let response = next.run(request).await;
    let is_json = response.headers().get(header::CONTENT_TYPE).is_some_and(|kind| kind == "application/json");
    if !for_api || is_json || response.status().as_u16() < 400 {
        return response;
    }
    let (mut parts, body) = response.into_parts();
    let text = axum::body::to_bytes(body, 1 << 16).await.unwrap_or_default();
    let error = match String::from_utf8_lossy(&text).trim() {
        "" => parts.status.canonical_reason().unwrap_or_default().to_lowercase(),
        text => text.to_owned(),
    };
    if parts.status == StatusCode::UNPROCESSABLE_ENTITY {
        parts.status = StatusCode::BAD_REQUEST;
    }
    parts.headers.remove(header::CONTENT_TYPE);
    parts.headers.remove(header::CONTENT_LENGTH);
    (parts, Json(ApiErrorBody { error })).into_response()
}

fn bad_request(why: impl Into<String>) -> AdminApiError {
    AdminApiError(StatusCode::BAD_REQUEST, why.into())
}

/// Query parameters of a listing. Unknown ones are rejected: ignoring a filter would give a wrong answer.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct ListParams {
    site: Option<String>,
    limit: Option<u32>,
    /// Where to start, from the `Link` header of the page before.
    after: Option<String>,
    /// Of `devices`: those that left the reports, too.
    all: Option<bool>,
    /// Of `usage` and `usage/sums`: the period.
    from: Option<String>,
    to: Option<String>,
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

    /// The requested period. The next page is of the same one, should a month have ended meanwhile.
    fn resolve_period(&mut self, zone: &TimeZone) -> Result<Period, AdminApiError> {
        let moment = |text: &Option<String>| {
            text.as_deref().map(str::parse::<PeriodBound>).transpose().map_err(bad_request)
        };
        let (from, to) = (moment(&self.from)?, moment(&self.to)?);
        let period = Period::between(from, to, zone, clock::now()).map_err(bad_request)?;
        (self.from, self.to) = (Some(period.from.rfc3339()), Some(period.to.rfc3339()));
        Ok(period)
    }

    /// The query of the next page, if `listed` items fill this one. It repeats every parameter, because a
    /// link that begins with `?` replaces the whole query (RFC 3986, section 5.2.2): without `site`, the
    /// listing would continue with other sites.
    fn next_query(&self, listed: usize, after: impl Display) -> Option<String> {
        let all = self.all.map(|all| all.to_string());
        let asked = [("site", &self.site), ("all", &all), ("from", &self.from), ("to", &self.to)];
        let asked = asked.into_iter().filter_map(|(name, value)| Some((name, value.as_ref()?)));
        let asked: String = asked.map(|(name, value)| format!("{name}={}&", percent_encode(value))).collect();
        let limit = self.limit();
        (listed >= limit as usize).then(|| format!("{asked}limit={limit}&after={after}"))
    }

    /// The first given parameter that belongs to another listing than the one at `path`.
    fn unsupported_param(&self, path: &str) -> Option<&'static str> {
        let given = [
            ("all", "devices", self.all.is_some()),
            ("from", "usage", self.from.is_some()),
            ("to", "usage", self.to.is_some()),
        ];
        let path = path.trim_end_matches("/sums");
        given.into_iter().find(|(_, of, is_given)| *is_given && !path.ends_with(of)).map(|(name, ..)| name)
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
        .get("/api/v1/sites", RouteAccess::Viewer, sites)
        .get("/api/v1/links", RouteAccess::Viewer, links)
        .get("/api/v1/devices", RouteAccess::Viewer, devices)
        .get("/api/v1/readings", RouteAccess::Viewer, readings)
        .get("/api/v1/usage", RouteAccess::Viewer, usage)
        .get("/api/v1/usage/sums", RouteAccess::Viewer, usage_sums)
        .get("/api/v1/alerts", RouteAccess::Viewer, alerts)
        .get("/api/v1/jobs", RouteAccess::Viewer, jobs)
        .get("/api/v1/bundles", RouteAccess::Viewer, bundles)
}

type ListResult = Result<Response, AdminApiError>;

async fn sites(caller: AdminCaller, page: ListParams) -> ListResult {
    page.paginate(caller.store.sites_named(page.site.as_deref(), clock::now()).await?)
}

async fn links(caller: AdminCaller, page: ListParams) -> ListResult {
    page.paginate(caller.store.links(page.site.as_deref()).await?)
}

async fn jobs(caller: AdminCaller, page: ListParams) -> ListResult {
    page.paginate(caller.store.jobs(page.site.as_deref()).await?)
}

async fn bundles(caller: AdminCaller, page: ListParams) -> ListResult {
    page.paginate(caller.store.bundles(page.site.as_deref()).await?)
}

async fn alerts(caller: AdminCaller, page: ListParams) -> ListResult {
    let (limit, before) = (page.limit(), page.after(|after| after.parse().ok())?.unwrap_or(0));
    let alerts = caller.store.alerts(page.site.as_deref(), limit.into(), before).await?;
    Ok(list_response(&alerts, page.next_query(alerts.len(), before.saturating_add(limit))))
}

/// Parses the cursor of a device listing: id and registration of the previous page's last device. With an
/// offset, a device that leaves the list between two pages would cause another to be skipped.
fn parse_cursor(after: &str) -> Option<(String, i64)> {
    let (id, key) = after.rsplit_once('.')?;
    Some((strip_nul(id), key.parse().ok()?))
}

async fn devices(caller: AdminCaller, page: ListParams) -> ListResult {
    let query = DeviceQuery {
        site: page.site.clone(),
        all: page.all.unwrap_or(false),
        order: DeviceOrder::Id,
        limit: page.limit(),
        after: page.after(parse_cursor)?,
        ..DeviceQuery::default()
    };
    let devices = caller.store.devices(&query).await?;
    let last = devices.last().map(|last| format!("{}.{}", percent_encode(&last.id), last.key));
    Ok(list_response(&devices, page.next_query(devices.len(), last.unwrap_or_default())))
}

async fn usage(caller: AdminCaller, mut page: ListParams) -> ListResult {
    let after = page.after(parse_cursor)?;
    let period = page.resolve_period(&caller.store.zone)?;
    let lines = caller.store.usage(page.site.as_deref(), period, after, page.limit()).await?;
    let last = lines.last().map(|last| format!("{}.{}", percent_encode(&last.id), last.key));
    Ok(list_response(&lines, page.next_query(lines.len(), last.unwrap_or_default())))
}

async fn usage_sums(caller: AdminCaller, mut page: ListParams) -> ListResult {
    let period = page.resolve_period(&caller.store.zone)?;
    page.paginate(caller.store.usage_sums(page.site.as_deref(), period).await?)
}

async fn readings(caller: AdminCaller, page: ListParams) -> ListResult {
    let after = page.after(|after| after.parse().ok())?.unwrap_or(0);
    let readings = caller.store.readings(page.site.as_deref(), after, page.limit()).await?;
    let last = readings.last().map_or(after, |last| last.key);
    Ok(list_response(&readings, page.next_query(readings.len(), last)))
}

/// Responds with a JSON array. `Link: <?…>; rel="next"` (RFC 8288) gives the next page's query, if any.
pub(super) fn list_response<T: Serialize>(items: &[T], next: Option<String>) -> Response {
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
        let (all, from) = (Some(true), Some("2026-12-01T00:00:00Z".to_owned()));
        let next = ListParams { all, from, limit: Some(1), ..ListParams::default() }.next_query(1, 7);
        assert_eq!(next.unwrap(), "all=true&from=2026-12-01T00%3A00%3A00Z&limit=1&after=7");
    }

    #[test]
    fn a_listing_does_not_pass_over_what_another_one_knows() {
        let page = ListParams { to: Some("2026-12-01".to_owned()), ..ListParams::default() };
        assert_eq!(page.unsupported_param("/api/v1/usage"), None);
        assert_eq!(page.unsupported_param("/api/v1/usage/sums"), None);
        assert_eq!(page.unsupported_param("/api/v1/devices"), Some("to"));
    }
}
