//! The API of machines, their changes and adjustments, contracts, statements and the month end.

use axum::Json;
use axum::extract::Path;
use quire_admin::billing::adjustments::{NewAdjustment, adjust};
use quire_admin::billing::changes::{MachineChange, change_machine};
use quire_admin::billing::contracts::{ContractEnd, end_contract};
use quire_admin::billing::effect::BillEffect;
use quire_admin::billing::machine::list::{MachineLine, machines};
use quire_admin::billing::month_end::{MonthEndLine, month_end};
use quire_admin::billing::replacements::confirm::{
    ReplacementConfirmation, ReplacementOutcome, confirm_replacements,
};
use quire_admin::billing::split::correction::{CorrectionOutcome, SplitCorrection, correct_split};
use quire_admin::billing::statement::{StatementLine, statement};
use quire_admin::clock;
use quire_admin::list::ListFilter;
use quire_web::api::ApiErrorBody;
use quire_web::routes;

use crate::console::billing::{UsageParams, cursor_of, pinned_report};
use crate::console::error::AdminApiError;
use crate::console::list::{ListRequest, ListResult, PageParams, parse_cursor};
use crate::console::{AdminCaller, RouteAccess, RouteTable};

type EffectResult = Result<Json<Vec<BillEffect>>, AdminApiError>;

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .api(RouteAccess::Viewer, routes!(list_machines))
        .api(RouteAccess::Operator, routes!(record_machine_change))
        .api(RouteAccess::Operator, routes!(confirm_reported_replacements))
        .api(RouteAccess::Operator, routes!(add_adjustment))
        .api(RouteAccess::Operator, routes!(correct_pages))
        .api(RouteAccess::Admin, routes!(end_customer_contract))
        .api(RouteAccess::Viewer, routes!(list_month_end))
        .api(RouteAccess::Viewer, routes!(list_statement))
}

/// List machines where they stand now.
#[utoipa::path(get, path = "/api/v1/machines", tag = "billing", params(ListFilter, PageParams),
    responses((status = 200, description = "By site and serial number", body = [MachineLine])))]
async fn list_machines(list: ListRequest) -> ListResult {
    list.respond_from(&machines(&list.scope).await?)
}

/// Record that a machine was moved, replaced or removed, or change its contract or its billing meters.
#[utoipa::path(post, path = "/api/v1/billing/changes", tag = "billing", request_body = MachineChange,
    responses((status = 200, description = "The open bills that differ", body = [BillEffect]),
              (status = 404, description = "No such site or device", body = ApiErrorBody),
              (status = 409, description = "A meter looks like a typo: correct it, or set `confirm`", body = ApiErrorBody)))]
async fn record_machine_change(caller: AdminCaller, Json(change): Json<MachineChange>) -> EffectResult {
    Ok(Json(change_machine(&caller.store, &change, clock::now()).await?))
}

/// Confirm the replacements that sites have reported.
#[utoipa::path(post, path = "/api/v1/billing/replacements", tag = "billing", request_body = ReplacementConfirmation,
    responses((status = 200, description = "What changes", body = ReplacementOutcome),
              (status = 404, description = "No such customer, site or device", body = ApiErrorBody),
              (status = 409, description = "A device has no open finding `replaced`", body = ApiErrorBody)))]
async fn confirm_reported_replacements(
    caller: AdminCaller,
    Json(confirmation): Json<ReplacementConfirmation>,
) -> Result<Json<ReplacementOutcome>, AdminApiError> {
    Ok(Json(Box::pin(confirm_replacements(&caller.store, &confirmation, clock::now())).await?))
}

/// Credit or add pages or money in the open period.
#[utoipa::path(post, path = "/api/v1/billing/adjustments", tag = "billing", request_body = NewAdjustment,
    responses((status = 200, description = "The open bills that differ", body = [BillEffect]),
              (status = 404, description = "No such site or device", body = ApiErrorBody)))]
async fn add_adjustment(caller: AdminCaller, Json(new): Json<NewAdjustment>) -> EffectResult {
    Ok(Json(adjust(&caller.store, &new, clock::now()).await?))
}

/// Correct the pages that a machine's former mono and colour meters counted.
#[utoipa::path(post, path = "/api/v1/billing/corrections", tag = "billing", request_body = SplitCorrection,
    responses((status = 200, description = "What changes", body = CorrectionOutcome),
              (status = 404, description = "No such site or device", body = ApiErrorBody),
              (status = 409, description = "A period has just become final: try again", body = ApiErrorBody)))]
async fn correct_pages(
    caller: AdminCaller,
    Json(correction): Json<SplitCorrection>,
) -> Result<Json<CorrectionOutcome>, AdminApiError> {
    Ok(Json(Box::pin(correct_split(&caller.store, &correction, clock::now())).await?))
}

/// End a customer's contract with a last bill, or take that back.
#[utoipa::path(post, path = "/api/v1/customers/{customer}/contract", tag = "billing", request_body = ContractEnd,
    params(("customer" = String, Path, description = "The customer's name")),
    responses((status = 200, description = "The open bills that differ", body = [BillEffect])))]
async fn end_customer_contract(
    caller: AdminCaller,
    Path(customer): Path<String>,
    Json(end): Json<ContractEnd>,
) -> EffectResult {
    Ok(Json(end_contract(&caller.store, &customer, &end, clock::now()).await?))
}

/// List each customer's pages in a month, what is left to settle, and whether its bill was sent.
#[utoipa::path(get, path = "/api/v1/billing/month-end", tag = "billing",
    params(("month" = Option<String>, Query, description = "Such as `2026-12`; by default the last whole month"), ListFilter, PageParams),
    responses((status = 200, description = "By customer", body = [MonthEndLine])))]
async fn list_month_end(caller: AdminCaller, list: ListRequest) -> ListResult {
    let month = list.address.parse::<UsageParams>()?.month(&caller.store)?;
    list.respond_from(&month_end(&caller.store, month, &list.filter, clock::now()).await?)
}

/// List usage with the meters of each day.
#[utoipa::path(get, path = "/api/v1/billing/statement", tag = "billing",
    params(("device" = Option<String>, Query, description = "With `site`: only the machine of this device, at all its sites"),
           UsageParams, ListFilter, PageParams),
    responses((status = 200, description = "By site and device id", body = [StatementLine])))]
async fn list_statement(caller: AdminCaller, mut list: ListRequest) -> ListResult {
    let report = pinned_report(&caller.store, &mut list).await?;
    let lines = statement(&report, list.cursor(parse_cursor)?, list.limit()?).await?;
    list.respond_with_cursor(&lines, |last| cursor_of(&last.usage))
}
