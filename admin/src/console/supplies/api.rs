//! Supplies, their orders and replaced cartridges in the HTTP API.

use axum::Json;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::Response;
use quire_web::api::ApiErrorBody;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa_axum::routes;

use crate::clock;
use crate::console::api::{DEFAULT_PAGE_SIZE, MAX_PAGE_SIZE, list_response};
use crate::console::error::AdminApiError;
use crate::console::{AdminCaller, RouteAccess, RouteTable};
use crate::supplies::{
    self, CartridgeLine, OrderAction, SupplyFilter, SupplyLine, SupplyName, SupplyStage, cartridges,
    change_orders,
};

type ApiResult<T> = Result<T, AdminApiError>;

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .api(RouteAccess::Viewer, routes!(list_supplies))
        .api(RouteAccess::Viewer, routes!(list_cartridges))
        .api(RouteAccess::Operator, routes!(order_supplies))
        .api(RouteAccess::Operator, routes!(undo_supply_orders))
}

/// The size of the requested page. `foreign` is a parameter of the other listing, and whether it was given.
fn page_size(filter: &SupplyFilter, foreign: (&str, bool)) -> ApiResult<u32> {
    match [foreign, ("format", filter.download.is_some())].into_iter().find(|(_, is_given)| *is_given) {
        Some((name, _)) => {
            Err(AdminApiError(StatusCode::BAD_REQUEST, format!("this listing does not know `{name}`")))
        }
        None => Ok(filter.limit.unwrap_or(DEFAULT_PAGE_SIZE).clamp(1, MAX_PAGE_SIZE)),
    }
}

fn respond(lines: &[impl Serialize], filter: SupplyFilter, limit: u32) -> Response {
    let after = filter.after.unwrap_or(0).checked_add(limit).filter(|_| lines.len() == limit as usize);
    let next = after.map(|after| SupplyFilter { after: Some(after), limit: Some(limit), ..filter });
    list_response(lines, next.map(|next| next.query_string()))
}

/// List supplies with their forecasts.
#[utoipa::path(get, path = "/api/v1/supplies", tag = "supplies",
    params(SupplyFilter,
           ("show" = inline(Option<SupplyStage>), Query, description = "By default `open`: those that are not ordered")),
    responses((status = 200, description = "Supplies, the most urgent first", body = [SupplyLine])))]
async fn list_supplies(caller: AdminCaller, Query(filter): Query<SupplyFilter>) -> ApiResult<Response> {
    let limit = page_size(&filter, ("early", filter.early))?;
    let (lines, _) = supplies::supplies(&caller.store, &filter.query(Some(limit))?, clock::now()).await?;
    Ok(respond(&lines, filter, limit))
}

/// List replaced cartridges with the pages that they gave.
#[utoipa::path(get, path = "/api/v1/supplies/cartridges", tag = "supplies",
    params(SupplyFilter,
           ("early" = Option<bool>, Query, description = "Only those replaced with 20 % or more left")),
    responses((status = 200, description = "Cartridges, the latest replacement first", body = [CartridgeLine])))]
async fn list_cartridges(caller: AdminCaller, Query(filter): Query<SupplyFilter>) -> ApiResult<Response> {
    let limit = page_size(&filter, ("show", filter.show.is_some()))?;
    let (lines, _) = cartridges(&caller.store, &filter.query(Some(limit))?, clock::now()).await?;
    Ok(respond(&lines, filter, limit))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct SupplyOrders {
    /// Between 1 and 500. All are changed, or none.
    supplies: Vec<SupplyName>,
}

#[derive(Serialize, ToSchema)]
struct ChangedOrders {
    /// The number of supplies.
    changed: usize,
}

async fn change(
    caller: &AdminCaller,
    action: OrderAction,
    orders: &SupplyOrders,
) -> ApiResult<Json<ChangedOrders>> {
    Ok(Json(ChangedOrders {
        changed: change_orders(&caller.store, action, &orders.supplies, clock::now()).await?,
    }))
}

/// Mark supplies as ordered, until they are replaced.
#[utoipa::path(post, path = "/api/v1/supplies/order", tag = "supplies", request_body = SupplyOrders,
    responses((status = 200, description = "All are marked", body = ChangedOrders),
              (status = 404, description = "One of them does not exist", body = ApiErrorBody),
              (status = 409, description = "One of them is ordered already", body = ApiErrorBody)))]
async fn order_supplies(
    caller: AdminCaller,
    Json(orders): Json<SupplyOrders>,
) -> ApiResult<Json<ChangedOrders>> {
    change(&caller, OrderAction::Order, &orders).await
}

/// Undo the orders of supplies.
#[utoipa::path(post, path = "/api/v1/supplies/undo-order", tag = "supplies", request_body = SupplyOrders,
    responses((status = 200, description = "All are on the list again", body = ChangedOrders),
              (status = 404, description = "One of them does not exist", body = ApiErrorBody),
              (status = 409, description = "One of them has no open order", body = ApiErrorBody)))]
async fn undo_supply_orders(
    caller: AdminCaller,
    Json(orders): Json<SupplyOrders>,
) -> ApiResult<Json<ChangedOrders>> {
    change(&caller, OrderAction::Undo, &orders).await
}
