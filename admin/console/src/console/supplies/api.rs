//! Supplies, their orders and replaced cartridges in the HTTP API.

use axum::Json;
use quire_admin::clock;
use quire_admin::list::ListFilter;
use quire_admin::model::ActionError;
use quire_admin::supplies::{
    CartridgeLine, OrderAction, SupplyFilter, SupplyLine, SupplyName, SupplyStage, change_orders,
};
use quire_web::api::ApiErrorBody;
use quire_web::routes;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::console::error::AdminApiError;
use crate::console::list::{ListRequest, ListResult, PageParams};
use crate::console::{AdminCaller, RouteAccess, RouteTable};

type ApiResult<T> = Result<T, AdminApiError>;

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .api(RouteAccess::Viewer, routes!(list_supplies))
        .api(RouteAccess::Viewer, routes!(list_cartridges))
        .api(RouteAccess::Operator, routes!(order_supplies))
        .api(RouteAccess::Operator, routes!(undo_supply_orders))
}

/// List supplies with their forecasts, by default of managed devices.
#[utoipa::path(get, path = "/api/v1/supplies", tag = "supplies",
    params(ListFilter, SupplyFilter, PageParams,
           ("show" = inline(Option<SupplyStage>), Query, description = "By default `open`: those that are not ordered"),
        ("early" = Option<bool>, Query, description = "Only `false`: supplies in use were not replaced")),
    responses((status = 200, description = "Supplies, the most urgent first", body = [SupplyLine])))]
async fn list_supplies(list: ListRequest) -> ListResult {
    let query = list.address.parse::<SupplyFilter>()?.query(list.page()?)?;
    if query.early {
        return Err(ActionError::invalid("this listing does not know `early`").into());
    }

    let (supplies, _) = quire_admin::supplies::supplies(&list.scope, &query, clock::now()).await?;
    list.respond(&supplies)
}

/// List replaced cartridges with the pages that they gave.
#[utoipa::path(get, path = "/api/v1/supplies/cartridges", tag = "supplies",
    params(ListFilter, SupplyFilter, PageParams,
           ("early" = Option<bool>, Query, description = "Only those replaced with 20 % or more left")),
    responses((status = 200, description = "Cartridges, the latest replacement first", body = [CartridgeLine])))]
async fn list_cartridges(list: ListRequest) -> ListResult {
    let query = list.address.parse::<SupplyFilter>()?.query(list.page()?)?;
    let (cartridges, _) = quire_admin::supplies::cartridges(&list.scope, &query, clock::now()).await?;
    list.respond(&cartridges)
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
    let changed = change_orders(&caller.store, action, &orders.supplies, clock::now()).await?;
    Ok(Json(ChangedOrders { changed }))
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
