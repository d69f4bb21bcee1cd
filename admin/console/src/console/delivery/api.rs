//! The API of the mail relay, the destinations and the delivery log.

use axum::Json;
use axum::extract::{Path, Query};
use axum::http::StatusCode;
use quire_admin::delivery;
use quire_admin::delivery::destinations::{
    DestinationChange, DestinationLine, destinations, save_destination,
};
use quire_admin::delivery::log::{
    self, DeliveryFilter, DeliveryLine, DeliveryState, deliveries, retry_deliveries,
};
use quire_admin::delivery::relay::{self, RelayChange, RelayStatus, mail_relay};
use quire_web::api::ApiErrorBody;
use quire_web::routes;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::console::error::ManageResult;
use crate::console::list::{CustomerParams, ListRequest, ListResult, PageParams};
use crate::console::{AdminCaller, RouteAccess, RouteTable};

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .api(RouteAccess::Admin, routes!(get_mail_relay, set_mail_relay, remove_mail_relay))
        .api(RouteAccess::Admin, routes!(list_destinations, add_destination))
        .api(RouteAccess::Admin, routes!(get_destination, change_destination, remove_destination))
        .api(RouteAccess::Admin, routes!(test_destination))
        .api(RouteAccess::Admin, routes!(retry_destination))
        .api(RouteAccess::Admin, routes!(list_deliveries))
}

/// Get the mail relay.
#[utoipa::path(get, path = "/api/v1/mail-relay", tag = "notifications",
    responses((status = 200, description = "The relay, without its password", body = RelayStatus)))]
async fn get_mail_relay(caller: AdminCaller) -> ManageResult<Json<RelayStatus>> {
    Ok(Json(mail_relay(&caller.store).await?))
}

/// Set the mail relay. This needs an admin of all customers.
#[utoipa::path(put, path = "/api/v1/mail-relay", tag = "notifications", request_body = RelayChange,
    responses((status = 200, description = "The relay, without its password", body = RelayStatus)))]
async fn set_mail_relay(
    caller: AdminCaller,
    Json(body): Json<RelayChange>,
) -> ManageResult<Json<RelayStatus>> {
    relay::set_mail_relay(&caller.store, &body).await?;
    get_mail_relay(caller).await
}

/// Remove the mail relay. This needs an admin of all customers.
#[utoipa::path(delete, path = "/api/v1/mail-relay", tag = "notifications",
    responses((status = 204, description = "There is no relay")))]
async fn remove_mail_relay(caller: AdminCaller) -> ManageResult<StatusCode> {
    relay::remove_mail_relay(&caller.store).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List the destinations whose customers are all the caller's.
#[utoipa::path(get, path = "/api/v1/destinations", tag = "notifications", params(CustomerParams),
    responses((status = 200, description = "Destinations, by name", body = [DestinationLine])))]
async fn list_destinations(list: ListRequest) -> ManageResult<Json<Vec<DestinationLine>>> {
    let destinations = destinations(list.store(), None).await?;
    Ok(Json(list.scope.keep(destinations).await?))
}

/// Add a mailbox or a webhook that receives alerts or bills.
#[utoipa::path(post, path = "/api/v1/destinations", tag = "notifications", request_body = DestinationChange,
    responses((status = 201, description = "The destination", body = DestinationLine),
              (status = 404, description = "No such customer or layout", body = ApiErrorBody),
              (status = 409, description = "The name is in use", body = ApiErrorBody)))]
async fn add_destination(
    caller: AdminCaller,
    Json(body): Json<DestinationChange>,
) -> ManageResult<(StatusCode, Json<DestinationLine>)> {
    Ok((StatusCode::CREATED, Json(save_destination(&caller.store, None, &body).await?)))
}

/// Get one destination.
#[utoipa::path(get, path = "/api/v1/destinations/{destination}", tag = "notifications",
    params(("destination" = String, Path, description = "Its id or name")),
    responses((status = 200, description = "The destination", body = DestinationLine)))]
async fn get_destination(
    caller: AdminCaller,
    Path(id_or_name): Path<String>,
) -> ManageResult<Json<DestinationLine>> {
    Ok(Json(delivery::destinations::destination(&caller.store, &id_or_name).await?))
}

/// Change a destination.
#[utoipa::path(patch, path = "/api/v1/destinations/{destination}", tag = "notifications",
    params(("destination" = String, Path, description = "Its id or name")), request_body = DestinationChange,
    responses((status = 200, description = "The destination", body = DestinationLine),
              (status = 409, description = "The name is in use", body = ApiErrorBody)))]
async fn change_destination(
    caller: AdminCaller,
    Path(id_or_name): Path<String>,
    Json(body): Json<DestinationChange>,
) -> ManageResult<Json<DestinationLine>> {
    Ok(Json(save_destination(&caller.store, Some(&id_or_name), &body).await?))
}

/// Remove a destination with its queue and its log.
#[utoipa::path(delete, path = "/api/v1/destinations/{destination}", tag = "notifications",
    params(("destination" = String, Path, description = "Its id or name")),
    responses((status = 204, description = "It is removed")))]
async fn remove_destination(caller: AdminCaller, Path(id_or_name): Path<String>) -> ManageResult<StatusCode> {
    delivery::destinations::remove_destination(&caller.store, &id_or_name).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Send a test message, and wait up to 15 seconds for the result.
#[utoipa::path(post, path = "/api/v1/destinations/{destination}/test", tag = "notifications",
    params(("destination" = String, Path, description = "Its id or name")),
    responses((status = 200, description = "The test; its `state` says how it ended", body = DeliveryLine),
              (status = 409, description = "No mail relay is set", body = ApiErrorBody)))]
async fn test_destination(
    caller: AdminCaller,
    Path(id_or_name): Path<String>,
) -> ManageResult<Json<DeliveryLine>> {
    Ok(Json(log::test_destination(&caller.store, &id_or_name).await?))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct RetryParams {
    /// Only the delivery with this id.
    delivery: Option<i64>,
}

#[derive(Serialize, ToSchema)]
struct RetriedDeliveries {
    /// How many are due at once.
    queued: u64,
}

/// Send a destination's failed and failing messages again.
#[utoipa::path(post, path = "/api/v1/destinations/{destination}/retry", tag = "notifications",
    params(("destination" = String, Path, description = "Its id or name"), RetryParams),
    responses((status = 200, description = "Their number", body = RetriedDeliveries)))]
async fn retry_destination(
    caller: AdminCaller,
    Path(id_or_name): Path<String>,
    Query(query): Query<RetryParams>,
) -> ManageResult<Json<RetriedDeliveries>> {
    Ok(Json(RetriedDeliveries {
        queued: retry_deliveries(&caller.store, &id_or_name, query.delivery).await?,
    }))
}

/// List the delivery log, newest first.
#[utoipa::path(get, path = "/api/v1/deliveries", tag = "notifications", params(CustomerParams, PageParams,
           ("destination" = Option<String>, Query, description = "Only those of the destination with this id or name"),
           ("state" = inline(Option<DeliveryState>), Query, description = "Only those in this state")),
    responses((status = 200, description = "One page of the log", body = [DeliveryLine]),
              (status = 404, description = "No such destination", body = ApiErrorBody)))]
async fn list_deliveries(caller: AdminCaller, list: ListRequest) -> ListResult {
    let before = list.cursor(|after| after.parse().ok())?;
    let filter = DeliveryFilter { before, ..super::log_filter(&caller, &list).await? };
    let lines = deliveries(list.store(), &filter, list.limit()?).await?;
    let lines = list.scope.keep(lines).await?;
    list.respond_with_cursor(&lines, |last| last.id.to_string())
}
