//! The API of price plans, cost centres, amounts, and the mark that a bill is done.

use axum::Json;
use axum::extract::Path;
use axum::http::StatusCode;
use quire_admin::billing::month_end::{DoneMark, mark_done};
use quire_admin::billing::prices::book::AmountSum;
use quire_admin::billing::prices::cost_centres::{
    CostCentreChange, CostCentreLine, cost_centres, set_cost_centres,
};
use quire_admin::billing::prices::plans::{
    NewPricePlan, PricePlanLine, SavedPricePlan, price_plans, remove_plan, save_plan,
};
use quire_admin::clock;
use quire_admin::list::ListFilter;
use quire_web::api::ApiErrorBody;
use quire_web::routes;

use crate::console::billing::UsageParams;
use crate::console::billing::prices::amounts;
use crate::console::error::ManageResult;
use crate::console::list::{CustomerParams, ListRequest, ListResult, PageParams};
use crate::console::{AdminCaller, RouteAccess, RouteTable};

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .api(RouteAccess::Viewer, routes!(list_price_plans))
        .api(RouteAccess::Operator, routes!(save_price_plan))
        .api(RouteAccess::Operator, routes!(remove_price_plan))
        .api(RouteAccess::Viewer, routes!(list_cost_centres))
        .api(RouteAccess::Operator, routes!(change_cost_centre))
        .api(RouteAccess::Viewer, routes!(list_amounts))
        .api(RouteAccess::Operator, routes!(mark_bills_done))
}

/// List price plans.
#[utoipa::path(get, path = "/api/v1/billing/prices", tag = "billing", params(CustomerParams, PageParams),
    responses((status = 200, description = "By customer, machine and first day", body = [PricePlanLine])))]
async fn list_price_plans(list: ListRequest) -> ListResult {
    list.respond_from(&price_plans(list.store()).await?)
}

/// Add a price plan, or replace the one with the same customer, machine and first day.
#[utoipa::path(post, path = "/api/v1/billing/prices", tag = "billing", request_body = NewPricePlan,
    responses((status = 201, description = "As stored", body = SavedPricePlan),
              (status = 200, description = "A preview: nothing is stored", body = SavedPricePlan),
              (status = 404, description = "No such customer", body = ApiErrorBody),
              (status = 409, description = "The customer's plans have another currency", body = ApiErrorBody)))]
async fn save_price_plan(
    caller: AdminCaller,
    Json(new): Json<NewPricePlan>,
) -> ManageResult<(StatusCode, Json<SavedPricePlan>)> {
    let saved = Box::pin(save_plan(&caller.store, &new, clock::now())).await?;

    Ok((if new.preview { StatusCode::OK } else { StatusCode::CREATED }, Json(saved)))
}

/// Remove a price plan.
#[utoipa::path(delete, path = "/api/v1/billing/prices/{customer}/{plan}", tag = "billing",
    params(("customer" = String, Path, description = "The customer's name"),
           ("plan" = String, Path, description = "The plan's id")),
    responses((status = 204, description = "Removed; final bills keep its prices")))]
async fn remove_price_plan(
    caller: AdminCaller,
    Path((customer, plan)): Path<(String, String)>,
) -> ManageResult<StatusCode> {
    remove_plan(&caller.store, &customer, &plan).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List machines with their cost centres.
#[utoipa::path(get, path = "/api/v1/billing/cost-centres", tag = "billing", params(ListFilter, PageParams),
    responses((status = 200, description = "By site and serial number", body = [CostCentreLine])))]
async fn list_cost_centres(list: ListRequest) -> ListResult {
    list.respond_from(&cost_centres(&list.scope).await?)
}

/// Set or remove a machine's cost centre.
#[utoipa::path(post, path = "/api/v1/billing/cost-centres", tag = "billing", request_body = CostCentreChange,
    responses((status = 204, description = "Done"),
              (status = 404, description = "No such customer", body = ApiErrorBody)))]
async fn change_cost_centre(
    caller: AdminCaller,
    Json(change): Json<CostCentreChange>,
) -> ManageResult<StatusCode> {
    set_cost_centres(&caller.store, &[change]).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List the amounts of billing periods, summed by site, cost centre or customer.
#[utoipa::path(get, path = "/api/v1/billing/amounts", tag = "billing",
    params(("by" = Option<String>, Query, description = "`site`, which is the default, `cost-centre` or `customer`"),
           UsageParams, ListFilter, PageParams),
    responses((status = 200, description = "By customer and name", body = [AmountSum])))]
async fn list_amounts(caller: AdminCaller, mut list: ListRequest) -> ListResult {
    let sums = amounts(&caller.store, &mut list).await?;
    list.respond_from(&sums)
}

/// Mark the final bills of a month as done, or take that back.
#[utoipa::path(post, path = "/api/v1/billing/month-end", tag = "billing", request_body = DoneMark,
    responses((status = 204, description = "Done"),
              (status = 404, description = "No such customer", body = ApiErrorBody),
              (status = 409, description = "No such bill is final", body = ApiErrorBody)))]
async fn mark_bills_done(caller: AdminCaller, Json(mark): Json<DoneMark>) -> ManageResult<StatusCode> {
    mark_done(&caller.store, &mark, clock::now()).await?;
    Ok(StatusCode::NO_CONTENT)
}
