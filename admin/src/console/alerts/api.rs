//! The HTTP API of the alert list.

use axum::Json;
use axum::extract::Query;
use axum::http::Uri;
use axum::response::Response;
use quire_web::api::ApiErrorBody;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use utoipa::IntoParams;
use utoipa_axum::routes;

use crate::alerts::work::AlertActionResult;
use crate::alerts::{self, AlertAction, AlertFilter, AlertLine, check_alert_filter, filtered_alerts};
use crate::clock;
use crate::console::alerts::list::{FILTER_KEYS, ListAddress};
use crate::console::api::{DEFAULT_PAGE_SIZE, MAX_PAGE_SIZE, list_response};
use crate::console::error::AdminApiError;
use crate::console::{AdminCaller, RouteAccess, RouteTable};
use crate::model::ActionError;

/// Holds the most ids that an action may have.
const MAX_ACTION_BYTES: usize = 512 << 10;

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .api(RouteAccess::Viewer, routes!(list_alerts))
        .api(RouteAccess::Operator, routes!(act_on_alerts))
        .body_limit(MAX_ACTION_BYTES)
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct AlertPaging {
    /// Objects on a page: 1,000 by default, 10,000 at most.
    limit: Option<u32>,
    /// Where to continue, from the `Link` header of the page before.
    after: Option<String>,
}

pub(super) fn parse_query<T: DeserializeOwned>(uri: &Uri) -> Result<T, ActionError> {
    Query::try_from_uri(uri)
        .map(|Query(query)| query)
        .map_err(|error| ActionError::Invalid(error.body_text()))
}

/// List alerts.
#[utoipa::path(get, path = "/api/v1/alerts", tag = "devices", params(AlertFilter, AlertPaging),
    responses((status = 200, description = "One page of alerts", body = [AlertLine])))]
async fn list_alerts(caller: AdminCaller, uri: Uri) -> Result<Response, AdminApiError> {
    let (filter, paging): (AlertFilter, AlertPaging) = (parse_query(&uri)?, parse_query(&uri)?);
    let pairs: Vec<(String, String)> = parse_query(&uri)?;
    let is_known = |key: &str| FILTER_KEYS.contains(&key) || ["limit", "after"].contains(&key);
    if let Some((key, _)) = pairs.iter().find(|(key, _)| !is_known(key)) {
        return Err(ActionError::Invalid(format!("{} does not know `{key}`", uri.path())).into());
    }
    let offset: u32 = paging.after.as_deref().map_or(Ok(0), str::parse).map_err(|_| {
        ActionError::Invalid("`after` is not from the Link header of a page of this listing".to_owned())
    })?;
    let limit = paging.limit.unwrap_or(DEFAULT_PAGE_SIZE).clamp(1, MAX_PAGE_SIZE);
    check_alert_filter(&caller.store, &filter).await?;
    let alerts = filtered_alerts(&caller.store, &filter, (limit.into(), offset), clock::now()).await?;
    let next = (alerts.len() >= limit as usize).then(|| {
        let (limit, after) = (limit.to_string(), offset.saturating_add(limit).to_string());
        ListAddress::new(pairs).query(&[("limit", &limit), ("after", &after)])
    });
    Ok(list_response(&alerts, next))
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
