//! The API of usage, billing schedules, checks, typed meters and manual devices.

use axum::Json;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::Response;
use quire_admin::billing::checks::{CheckAcceptance, CheckLine, accept_check, billing_checks};
use quire_admin::billing::manual_devices::{ManualDeviceLine, NewManualDevice, manual_devices};
use quire_admin::billing::prices::book::priced_page;
use quire_admin::billing::schedule::{ScheduleChange, ScheduleLine, billing_schedules, set_billing_schedule};
use quire_admin::billing::typed_meters::{NewTypedMeter, TypedMeterLine, typed_meters};
use quire_admin::billing::usage::{SiteUsage, UsageLine};
use quire_admin::list::ListFilter;
use quire_admin::{billing, clock};
use quire_web::api::ApiErrorBody;
use quire_web::routes;

use crate::console::billing::{UsageParams, cursor_of, pinned_report};
use crate::console::error::AdminApiError;
use crate::console::list::{CustomerParams, ListRequest, ListResult, PageParams, parse_cursor};
use crate::console::{AdminCaller, RouteAccess, RouteTable};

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

/// List what each device used in a period.
#[utoipa::path(get, path = "/api/v1/usage", tag = "usage", params(UsageParams, ListFilter, PageParams),
    responses((status = 200, description = "Usage, by site and device id", body = [UsageLine])))]
async fn list_usage(caller: AdminCaller, mut list: ListRequest) -> ListResult {
    let report = pinned_report(&caller.store, &mut list).await?;
    let lines = priced_page(&report, list.cursor(parse_cursor)?, list.limit()?).await?;
    list.respond_with_cursor(&lines, cursor_of)
}

/// List what each site used in a period.
#[utoipa::path(get, path = "/api/v1/usage/sums", tag = "usage", params(UsageParams, ListFilter, PageParams),
    responses((status = 200, description = "Each site, and `all sites` after several", body = [SiteUsage])))]
async fn list_usage_sums(caller: AdminCaller, mut list: ListRequest) -> ListResult {
    let sums = pinned_report(&caller.store, &mut list).await?.sums().await?;
    list.respond_from(&sums)
}

/// List each customer's billing schedule and open period.
#[utoipa::path(get, path = "/api/v1/billing/periods", tag = "billing", params(CustomerParams),
    responses((status = 200, description = "By customer", body = [ScheduleLine])))]
async fn list_billing_periods(list: ListRequest) -> BillingResult<Json<Vec<ScheduleLine>>> {
    let schedules = billing_schedules(list.store(), clock::now()).await?;
    Ok(Json(list.scope.keep(schedules).await?))
}

/// Change a customer's billing day, period, time zone or billing meters.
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
#[utoipa::path(get, path = "/api/v1/billing/checks", tag = "billing", params(ListFilter, PageParams),
    responses((status = 200, description = "Findings, accepted ones last", body = [CheckLine])))]
async fn list_billing_checks(caller: AdminCaller, list: ListRequest) -> ListResult {
    let ListFilter { site, customer, .. } = list.filter.clone();
    let checks = billing_checks(&caller.store, site, customer, clock::now()).await?;
    list.respond_from(&list.scope.keep(checks).await?)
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
#[utoipa::path(get, path = "/api/v1/billing/meters", tag = "billing", params(ListFilter, PageParams),
    responses((status = 200, description = "Latest first", body = [TypedMeterLine])))]
async fn list_typed_meters(list: ListRequest) -> ListResult {
    let meters = typed_meters(list.store(), list.scope.site.as_deref(), None).await?;
    list.respond_from(&list.scope.keep(meters).await?)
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
    let meter = billing::typed_meters::type_meter(&caller.store, &new, clock::now()).await?;
    Ok((StatusCode::CREATED, Json(meter)))
}

/// Remove a typed meter whose period is not final.
#[utoipa::path(delete, path = "/api/v1/billing/meters/{site}/{device}/{date}", tag = "billing",
    params(("site" = String, Path, description = "The site's name"),
           ("device" = String, Path, description = "The device's id or serial number"),
           ("date" = String, Path, description = "The day of the meter")),
    responses((status = 204, description = "Removed"),
              (status = 400, description = "The day is invalid, or its period is final", body = ApiErrorBody)))]
async fn remove_typed_meter(
    caller: AdminCaller,
    Path((site, device, date)): Path<(String, String, String)>,
) -> BillingResult<StatusCode> {
    billing::typed_meters::remove_typed_meter(&caller.store, &site, &device, &date, clock::now()).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List the devices that were added by serial number.
#[utoipa::path(get, path = "/api/v1/billing/devices", tag = "billing", params(ListFilter, PageParams),
    responses((status = 200, description = "By site and serial number", body = [ManualDeviceLine])))]
async fn list_manual_devices(list: ListRequest) -> ListResult {
    let devices = manual_devices(list.store(), list.scope.site.as_deref()).await?;
    list.respond_from(&list.scope.keep(devices).await?)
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
    let device = billing::manual_devices::add_manual_device(&caller.store, &new, clock::now()).await?;
    Ok((StatusCode::CREATED, Json(device)))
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
