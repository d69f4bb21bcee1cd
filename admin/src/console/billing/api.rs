//! The API of usage, billing schedules, checks, typed meters and manual devices.

use axum::Json;
use axum::extract::{Path, Query};
use axum::http::StatusCode;
use axum::response::Response;
use quire_web::api::ApiErrorBody;
use serde::{Deserialize, Serialize};
use utoipa::IntoParams;
use utoipa_axum::routes;

use crate::billing::checks::{CheckAcceptance, CheckLine, accept_check, billing_checks};
use crate::billing::manual_devices::{ManualDeviceLine, NewManualDevice, manual_devices};
use crate::billing::report::{UsagePeriod, UsageReport, usage_report};
use crate::billing::schedule::{ScheduleChange, ScheduleLine, billing_schedules, set_billing_schedule};
use crate::billing::typed_meters::{NewTypedMeter, TypedMeterLine, billed_site, typed_meters};
use crate::billing::usage::{SiteUsage, UsageLine};
use crate::console::api::{DEFAULT_PAGE_SIZE, MAX_PAGE_SIZE, list_response, parse_cursor};
use crate::console::billing::{UsageParams, given};
use crate::console::error::AdminApiError;
use crate::console::{AdminCaller, RouteAccess, RouteTable};
use crate::model::ActionError;
use crate::model::href::percent_encode;
use crate::store::AdminStore;
use crate::{billing, clock};

type BillingResult<T = Response> = Result<T, AdminApiError>;

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .api(RouteAccess::Viewer, routes!(list_usage))
        .api(RouteAccess::Viewer, routes!(list_usage_sums))
        .api(RouteAccess::Viewer, routes!(list_billing_periods))
        .api(RouteAccess::Operator, routes!(change_billing_period))
        .api(RouteAccess::Viewer, routes!(list_billing_checks))
        .api(RouteAccess::Operator, routes!(accept_billing_check))
        .api(RouteAccess::Viewer, routes!(list_typed_meters))
        .api(RouteAccess::Operator, routes!(type_meter))
        .api(RouteAccess::Operator, routes!(remove_typed_meter))
        .api(RouteAccess::Viewer, routes!(list_manual_devices))
        .api(RouteAccess::Operator, routes!(add_manual_device))
        .api(RouteAccess::Operator, routes!(remove_manual_device))
}

/// Unknown parameters are rejected: ignoring a filter would give a wrong bill.
#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "`UsageParams` reads the selection")]
struct UsageListParams {
    /// Each customer's billing period whose last day lies in this month; by default the last whole month.
    month: Option<String>,
    /// In place of `month`: the first day, or a time. Alone, it begins a month.
    from: Option<String>,
    /// The end, exclusive.
    to: Option<String>,
    /// Only the site of this name.
    site: Option<String>,
    /// Only what is billed to the customer of this name.
    customer: Option<String>,
    /// `yes` for managed devices only, `no` for the others.
    managed: Option<String>,
    /// Only devices that match these words.
    q: Option<String>,
    /// Only `unclassified`, `typed` or `silent` devices.
    only: Option<String>,
    /// Objects on a page: 1,000 by default, 10,000 at most.
    limit: Option<u32>,
    /// Where to continue, from the `Link` header of the page before.
    after: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct BillingListParams {
    /// Only the site of this name.
    site: Option<String>,
    /// Only the customer of this name.
    customer: Option<String>,
    /// Objects on a page: 1,000 by default, 10,000 at most.
    limit: Option<u32>,
    /// Where to continue, from the `Link` header of the page before.
    after: Option<String>,
}

fn page_size(limit: Option<u32>) -> u32 {
    limit.unwrap_or(DEFAULT_PAGE_SIZE).clamp(1, MAX_PAGE_SIZE)
}

fn wrong_cursor() -> ActionError {
    ActionError::Invalid("`after` is not from the Link header of a page of this listing".to_owned())
}

fn next_query(selection: &UsageParams, limit: u32, after: &str) -> String {
    format!("{}&limit={limit}&after={after}", selection.encoded()).trim_start_matches('&').to_owned()
}

/// One page of a listing that is in memory.
fn paginate<T: Serialize>(
    all: &[T],
    selection: &UsageParams,
    (limit, after): (Option<u32>, Option<String>),
) -> BillingResult {
    let start: usize = after.map_or(Ok(0), |after| after.parse()).map_err(|_| wrong_cursor())?;
    let (limit, rest) = (page_size(limit), all.get(start..).unwrap_or_default());
    let lines = &rest[..rest.len().min(limit as usize)];
    let next =
        (lines.len() < rest.len()).then(|| next_query(selection, limit, &(start + lines.len()).to_string()));
    Ok(list_response(lines, next))
}

impl BillingListParams {
    /// Responds with the requested page of the lines of the requested customer.
    async fn respond<T: Serialize>(
        self,
        store: &AdminStore,
        mut lines: Vec<T>,
        customer: fn(&T) -> &String,
    ) -> BillingResult {
        if let Some(site) = &self.site {
            billed_site(store, site).await?;
        }
        if let Some(name) = &self.customer {
            let name = store.customer(name).await?.name;
            lines.retain(|line| *customer(line) == name);
        }
        let (site, customer) = (self.site.unwrap_or_default(), self.customer.unwrap_or_default());
        paginate(&lines, &UsageParams { site, customer, ..UsageParams::default() }, (self.limit, self.after))
    }
}

/// The report. Its period is written into `params`, so that the next page is of the same one.
async fn pinned_report(store: &AdminStore, params: &mut UsageParams) -> Result<UsageReport, ActionError> {
    let query = params.query(store)?;
    match query.period {
        UsagePeriod::Exact(period) => (params.from, params.to) = (period.from.rfc3339(), period.to.rfc3339()),
        UsagePeriod::Month(month) => params.month = month.short(),
        UsagePeriod::Open => {}
    }
    usage_report(store, &query, clock::now()).await
}

/// List what each device used in a period.
#[utoipa::path(get, path = "/api/v1/usage", tag = "usage", params(UsageListParams),
    responses((status = 200, description = "Usage, by site and device id", body = [UsageLine])))]
async fn list_usage(
    caller: AdminCaller,
    Query(page): Query<UsageListParams>,
    Query(mut params): Query<UsageParams>,
) -> BillingResult {
    let after = page.after.map(|after| parse_cursor(&after).ok_or_else(wrong_cursor)).transpose()?;
    let limit = page_size(page.limit);
    let lines = pinned_report(&caller.store, &mut params).await?.page(after, limit).await?;
    let last = lines.last().filter(|_| lines.len() >= limit as usize);
    let next =
        last.map(|last| next_query(&params, limit, &format!("{}.{}", percent_encode(&last.id), last.key)));
    Ok(list_response(&lines, next))
}

/// List what each site used in a period.
#[utoipa::path(get, path = "/api/v1/usage/sums", tag = "usage", params(UsageListParams),
    responses((status = 200, description = "Each site, and `all sites` after several", body = [SiteUsage])))]
async fn list_usage_sums(
    caller: AdminCaller,
    Query(page): Query<UsageListParams>,
    Query(mut params): Query<UsageParams>,
) -> BillingResult {
    let sums = pinned_report(&caller.store, &mut params).await?.sums().await?;
    paginate(&sums, &params, (page.limit, page.after))
}

/// List each customer's billing schedule and open period.
#[utoipa::path(get, path = "/api/v1/billing/periods", tag = "billing",
    responses((status = 200, description = "By customer", body = [ScheduleLine])))]
async fn list_billing_periods(caller: AdminCaller) -> BillingResult<Json<Vec<ScheduleLine>>> {
    Ok(Json(billing_schedules(&caller.store, clock::now()).await?))
}

/// Change a customer's billing day or period.
#[utoipa::path(patch, path = "/api/v1/billing/periods/{customer}", tag = "billing", request_body = ScheduleChange,
    params(("customer" = String, Path, description = "The customer's name")),
    responses((status = 200, description = "The schedule, and the open period with its new end", body = ScheduleLine)))]
async fn change_billing_period(
    caller: AdminCaller,
    Path(customer): Path<String>,
    Json(change): Json<ScheduleChange>,
) -> BillingResult<Json<ScheduleLine>> {
    Ok(Json(set_billing_schedule(&caller.store, &customer, &change, clock::now()).await?))
}

/// List what to check before the open periods become final.
#[utoipa::path(get, path = "/api/v1/billing/checks", tag = "billing", params(BillingListParams),
    responses((status = 200, description = "Findings, accepted ones last", body = [CheckLine])))]
async fn list_billing_checks(caller: AdminCaller, Query(page): Query<BillingListParams>) -> BillingResult {
    let of = [&page.site, &page.customer].map(|name| name.as_deref().and_then(given));
    let lines = billing_checks(&caller.store, of.into(), clock::now()).await?;
    page.respond(&caller.store, lines, |line| &line.customer).await
}

/// Accept a finding, or take that back.
#[utoipa::path(post, path = "/api/v1/billing/checks", tag = "billing", request_body = CheckAcceptance,
    responses((status = 204, description = "Done"),
              (status = 404, description = "No such site or device", body = ApiErrorBody)))]
async fn accept_billing_check(
    caller: AdminCaller,
    Json(acceptance): Json<CheckAcceptance>,
) -> BillingResult<StatusCode> {
    accept_check(&caller.store, &acceptance).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List typed meters.
#[utoipa::path(get, path = "/api/v1/billing/meters", tag = "billing", params(BillingListParams),
    responses((status = 200, description = "Latest first", body = [TypedMeterLine])))]
async fn list_typed_meters(caller: AdminCaller, Query(page): Query<BillingListParams>) -> BillingResult {
    let lines = typed_meters(&caller.store, page.site.as_deref(), None).await?;
    page.respond(&caller.store, lines, |line| &line.customer).await
}

/// Type in a device's meters, or correct those of the same day.
#[utoipa::path(post, path = "/api/v1/billing/meters", tag = "billing", request_body = NewTypedMeter,
    responses((status = 201, description = "As stored", body = TypedMeterLine),
              (status = 404, description = "No such site or device", body = ApiErrorBody),
              (status = 409, description = "It looks like a typo: correct it, or set `confirm`", body = ApiErrorBody)))]
async fn type_meter(
    caller: AdminCaller,
    Json(new): Json<NewTypedMeter>,
) -> BillingResult<(StatusCode, Json<TypedMeterLine>)> {
    Ok((
        StatusCode::CREATED,
        Json(billing::typed_meters::type_meter(&caller.store, &new, clock::now()).await?),
    ))
}

/// Remove a typed meter whose period is not final.
#[utoipa::path(delete, path = "/api/v1/billing/meters/{site}/{device}/{date}", tag = "billing",
    params(("site" = String, Path, description = "The site's name"),
           ("device" = String, Path, description = "The device's id or serial number"),
           ("date" = String, Path, description = "The day of the meter")),
    responses((status = 204, description = "Removed"),
              (status = 400, description = "It is no day, or its period is final", body = ApiErrorBody)))]
async fn remove_typed_meter(
    caller: AdminCaller,
    Path((site, device, date)): Path<(String, String, String)>,
) -> BillingResult<StatusCode> {
    billing::typed_meters::remove_typed_meter(&caller.store, &site, &device, &date, clock::now()).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List the devices that were added by serial number.
#[utoipa::path(get, path = "/api/v1/billing/devices", tag = "billing", params(BillingListParams),
    responses((status = 200, description = "By site and serial number", body = [ManualDeviceLine])))]
async fn list_manual_devices(caller: AdminCaller, Query(page): Query<BillingListParams>) -> BillingResult {
    let lines = manual_devices(&caller.store, page.site.as_deref()).await?;
    page.respond(&caller.store, lines, |line| &line.customer).await
}

/// Add a device that no site reports.
#[utoipa::path(post, path = "/api/v1/billing/devices", tag = "billing", request_body = NewManualDevice,
    responses((status = 201, description = "The device", body = ManualDeviceLine),
              (status = 404, description = "No such site", body = ApiErrorBody),
              (status = 409, description = "The site reports this serial number", body = ApiErrorBody)))]
async fn add_manual_device(
    caller: AdminCaller,
    Json(new): Json<NewManualDevice>,
) -> BillingResult<(StatusCode, Json<ManualDeviceLine>)> {
    Ok((
        StatusCode::CREATED,
        Json(billing::manual_devices::add_manual_device(&caller.store, &new, clock::now()).await?),
    ))
}

/// Remove a device that was added by serial number.
#[utoipa::path(delete, path = "/api/v1/billing/devices/{site}/{device}", tag = "billing",
    params(("site" = String, Path, description = "The site's name"),
           ("device" = String, Path, description = "The device's id or serial number")),
    responses((status = 204, description = "Removed; its typed meters are still billed"),
              (status = 400, description = "Its site reports it", body = ApiErrorBody)))]
async fn remove_manual_device(
    caller: AdminCaller,
    Path((site, device)): Path<(String, String)>,
) -> BillingResult<StatusCode> {
    billing::manual_devices::remove_manual_device(&caller.store, &site, &device, clock::now()).await?;
    Ok(StatusCode::NO_CONTENT)
}
