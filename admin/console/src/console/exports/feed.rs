//! The meter feed on demand: as a download, and to its destination.

use axum::extract::Path;
use axum::http::{HeaderMap, StatusCode};
use quire_admin::billing::feed::FeedQuery;
use quire_admin::clock;
use quire_admin::delivery::feed::send_feed_now;
use quire_admin::export::feed::{FEED_COLUMNS, export_feed, parse_max_age};
use quire_admin::model::choice::word_of;
use quire_admin::model::period;
use quire_web::Notice;
use quire_web::api::ApiErrorBody;
use quire_web::routes;

use super::{FileParams, attachment};
use crate::console::error::{ManageResult, is_browser};
use crate::console::list::{ListRequest, ListResult};
use crate::console::pages::{FormResult, refuse_at};
use crate::console::{AdminCaller, RouteAccess, RouteTable};

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/exports/meters", RouteAccess::Viewer, download)
        .post("/notifications/destinations/{destination}/send", RouteAccess::Admin, send)
        .api(RouteAccess::Viewer, routes!(export_meter_feed))
        .api(RouteAccess::Admin, routes!(send_meter_feed))
}

async fn feed_response(caller: &AdminCaller, list: &ListRequest, byte_order_mark: bool) -> FormResult {
    let now = clock::now();
    let max_age_days = parse_max_age(list.address.value("max_age_days"))?;
    let file: FileParams = list.address.parse()?;
    let style = file.style(&caller.store, byte_order_mark).await?.or_columns(FEED_COLUMNS);
    let format = style.format;

    let (export, _) = export_feed(list.store(), style, &FeedQuery { now, max_age_days, sent: None }).await?;
    let name = format!("meters-{}.{}", period::local(now, &caller.store.zone()).date(), word_of(&format));
    Ok(attachment(&name, format, export))
}

async fn download(caller: AdminCaller, headers: HeaderMap, list: ListRequest) -> FormResult {
    feed_response(&caller, &list, is_browser(&headers)).await
}

async fn send(caller: AdminCaller, Path(id_or_name): Path<String>) -> FormResult {
    match send_feed_now(&caller.store, &id_or_name).await {
        Ok(name) => {
            Ok(Notice::success(format!("Queued the meters for {name}.")).redirect("/notifications/log"))
        }
        Err(error) => refuse_at("/notifications", error),
    }
}

/// Download the latest lifetime meters of all managed machines, with the opening and closing rows of recent periods.
#[utoipa::path(get, path = "/api/v1/meter-feed", tag = "exports", params(FileParams,
        ("customer" = Option<String>, Query, description = "Only this customer"),
        ("max_age_days" = Option<u16>, Query, description = "Leaves out machines whose latest reading is older; 7 by default")),
    responses((status = 200, description = "The file. The header `quire-left-out` counts the machines that it lacks",
                  content((String = "text/csv"), (String = "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet"))),
              (status = 404, description = "No such customer or layout", body = ApiErrorBody)))]
async fn export_meter_feed(caller: AdminCaller, list: ListRequest) -> ListResult {
    Ok(feed_response(&caller, &list, false).await?)
}

/// Send a meter feed now. Its schedule stays as it is.
#[utoipa::path(post, path = "/api/v1/destinations/{destination}/send", tag = "notifications",
    params(("destination" = String, Path, description = "Its id or name")),
    responses((status = 204, description = "It is queued"),
              (status = 409, description = "The destination does not receive meters", body = ApiErrorBody)))]
async fn send_meter_feed(caller: AdminCaller, Path(id_or_name): Path<String>) -> ManageResult<StatusCode> {
    send_feed_now(&caller.store, &id_or_name).await?;
    Ok(StatusCode::NO_CONTENT)
}
