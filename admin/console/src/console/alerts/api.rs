//! The HTTP API of the alert list.

use axum::Json;
use quire_admin::alerts::work::AlertActionResult;
use quire_admin::alerts::{self, AlertAction, AlertFilter, AlertLine, filtered_alerts};
use quire_admin::clock;
use quire_admin::list::ListFilter;
use quire_web::api::ApiErrorBody;
use quire_web::routes;

use crate::console::error::AdminApiError;
use crate::console::list::{ListRequest, ListResult, PageParams};
use crate::console::{AdminCaller, RouteAccess, RouteTable};

/// Size limit of an action's body. It fits the largest number of ids that an action may have.
const MAX_ACTION_BYTES: usize = 512 << 10;

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .api(RouteAccess::Viewer, routes!(list_alerts))
        .api(RouteAccess::Operator, routes!(act_on_alerts))
        .body_limit(MAX_ACTION_BYTES)
}

/// List alerts.
#[utoipa::path(get, path = "/api/v1/alerts", tag = "devices", params(ListFilter, AlertFilter, PageParams),
    responses((status = 200, description = "One page of alerts", body = [AlertLine])))]
async fn list_alerts(list: ListRequest) -> ListResult {
    let filter: AlertFilter = list.address.parse()?;
    let alerts = filtered_alerts(&list.scope, &filter, list.page()?, clock::now()).await?;
    list.respond(&alerts)
}

/// Acknowledge, snooze or reset alerts, or add a note to them.
#[utoipa::path(post, path = "/api/v1/alerts/actions", tag = "devices", request_body = AlertAction,
    responses(
        (status = 200, description = "What was changed", body = AlertActionResult),
        (status = 400, description = "The action is invalid", body = ApiErrorBody),
        (status = 404, description = "One of the alerts does not exist, and none was changed", body = ApiErrorBody),
        (status = 409, description = "An alert has no room for the note, and none was changed", body = ApiErrorBody),
    ))]
async fn act_on_alerts(
    caller: AdminCaller,
    Json(action): Json<AlertAction>,
) -> Result<Json<AlertActionResult>, AdminApiError> {
    Ok(Json(alerts::act_on_alerts(&caller.store, &action, clock::now()).await?))
}
