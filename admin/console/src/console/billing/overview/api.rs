//! The API of the monthly totals, and of a customer's comparison of two periods.

use axum::Json;
use axum::extract::Path;
use quire_admin::billing::overview::comparison::{
    BillComparison, ComparisonParams, MachineDifference, compare_periods,
};
use quire_admin::billing::overview::months::{MonthTotal, month_totals};
use quire_admin::clock;
use quire_web::routes;

use crate::console::error::ManageResult;
use crate::console::list::{CustomerParams, ListRequest, ListResult, PageParams};
use crate::console::{AdminCaller, RouteAccess, RouteTable};

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .api(RouteAccess::Viewer, routes!(list_month_totals))
        .api(RouteAccess::Viewer, routes!(get_comparison))
        .api(RouteAccess::Viewer, routes!(list_machine_differences))
}

/// List the billed pages and amounts of the last twelve months, of one customer or summed over all.
#[utoipa::path(get, path = "/api/v1/billing/months", tag = "billing",
    params(CustomerParams, PageParams),
    responses((status = 200, description = "By month and currency", body = [MonthTotal])))]
async fn list_month_totals(caller: AdminCaller, list: ListRequest) -> ListResult {
    let totals = Box::pin(month_totals(&caller.store, list.filter.customer.as_deref(), clock::now())).await?;
    list.respond_from(&totals)
}

/// Compare a customer's period with the one before, in all and by cause.
#[utoipa::path(get, path = "/api/v1/customers/{customer}/changes", tag = "billing",
    params(("customer" = String, Path, description = "The customer's name"), ComparisonParams),
    responses((status = 200, description = "Both periods, and the causes of the change", body = BillComparison)))]
async fn get_comparison(
    caller: AdminCaller,
    Path(customer): Path<String>,
    list: ListRequest,
) -> ManageResult<Json<BillComparison>> {
    let params: ComparisonParams = list.address.parse()?;
    Ok(Json(Box::pin(compare_periods(&caller.store, &customer, &params, clock::now())).await?))
}

/// List each machine's change from a customer's period before, with its reasons.
#[utoipa::path(get, path = "/api/v1/customers/{customer}/changes/machines", tag = "billing",
    params(("customer" = String, Path, description = "The customer's name"), ComparisonParams, PageParams),
    responses((status = 200, description = "The largest change first", body = [MachineDifference])))]
async fn list_machine_differences(
    caller: AdminCaller,
    Path(customer): Path<String>,
    list: ListRequest,
) -> ListResult {
    let params: ComparisonParams = list.address.parse()?;
    let comparison = Box::pin(compare_periods(&caller.store, &customer, &params, clock::now())).await?;
    list.respond_from(&comparison.machines)
}
