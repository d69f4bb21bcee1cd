//! The page and the API with which staff request meters. `access::meter_link` has the contact's form.

use askama::Template;
use axum::Json;
use axum::extract::{Form, Path, Query};
use axum::http::StatusCode;
use jiff::tz::TimeZone;
use quire_admin::billing::missing_meters::devices_without_meter;
use quire_admin::billing::report::{UsagePeriod, UsageQuery, usage_report};
use quire_admin::clock;
use quire_admin::delivery::meter_requests::{
    MeterRequestLine, MeterRequestSchedule, NewMeterRequests, RequestedMeters, meter_requests,
    request_meters, request_schedule, set_request_schedule, withdraw_requests,
};
use quire_admin::list::ListFilter;
use quire_admin::model::href::site_href;
use quire_web::api::ApiErrorBody;
use quire_web::columns::Column;
use quire_web::routes;
use quire_web::{Notice, counted};
use serde::Deserialize;
use utoipa::IntoParams;

use crate::console::billing::{customer_choices, local_time, non_empty};
use crate::console::error::ManageResult;
use crate::console::list::{ListRequest, ListResult, PageParams, TableColumn, TableView};
use crate::console::manage::rights::{PostedFields, field};
use crate::console::pages::{FormResult, refuse_at, render, render_again};
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable, sentence};

const HREF: &str = "/usage/requests";
const HEADS: &[TableColumn] = &[
    ("site", "Site", ""),
    ("email", "Sent to", "extra"),
    ("created_at", "Requested", "extra"),
    ("waiting", "Missing", "number"),
    ("state", "State", ""),
    ("", "", ""),
];
const COLUMNS: &[Column] = &[
    ("CUSTOMER", "customer"),
    ("SITE", "site"),
    ("EMAIL", "email"),
    ("STATE", "state"),
    ("MACHINES", "machines"),
    ("WAITING", "waiting"),
    ("CREATED", "created_at"),
    ("EXPIRES", "expires_at"),
    ("ERROR", "error"),
];

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get(HREF, RouteAccess::Operator, show)
        .post(HREF, RouteAccess::Operator, add)
        .post("/usage/requests/schedule", RouteAccess::Admin, schedule)
        .post("/sites/{site}/meter-requests/withdraw", RouteAccess::Operator, withdraw)
        .api(RouteAccess::Operator, routes!(list_meter_requests, add_meter_requests))
        .api(RouteAccess::Operator, routes!(withdraw_meter_requests))
        .api(RouteAccess::Admin, routes!(get_meter_request_schedule, set_meter_request_schedule))
}

#[derive(Template)]
#[template(path = "billing/requests.html")]
struct RequestsPage {
    frame: PageFrame,
    zone: TimeZone,
    table: TableView<MeterRequestLine>,
    /// Name and label of the sites that lack meters, after the entry for all.
    sites: Vec<(String, String)>,
    /// The sites among them that have no contact with an email address.
    without_contact: Vec<String>,
    /// How many days before the end of a period meters are requested; 0 for never.
    days: u8,
    customers: Vec<(String, String)>,
    chosen_site: String,
    typed_email: String,
    problem: String,
}

fn day_choices() -> Vec<(u64, String)> {
    let before = (1..=9).map(|days| (days, format!("{} before a period ends", counted(&days, "day"))));
    [(0, "Never".to_owned())].into_iter().chain(before).collect()
}

async fn load(caller: &AdminCaller, list: ListRequest) -> Result<RequestsPage, PageError> {
    let store = &caller.store;
    let now = clock::now();
    let table = TableView::new(meter_requests(list.store()).await?, &list, HEADS).await?;

    let open = usage_report(store, &UsageQuery::new(UsagePeriod::Open), now).await?.sites;
    let missing = devices_without_meter(store, &open, now).await?;
    let details = store.effective_site_details().await?;

    let mut sites = vec![(String::new(), "All sites that lack meters".to_owned())];
    let mut without_contact = Vec::new();
    for site in open.iter().map(|period| &period.site) {
        let Some(devices) = missing.get(&site.key) else { continue };
        let label = format!("{}: {}", site.name, counted(&(devices.len() as u64), "machine"));
        sites.push((site.name.clone(), label));

        let has_email = details
            .get(&site.key)
            .is_some_and(|details| details.contacts.iter().any(|contact| contact.email.is_some()));
        if !has_email {
            without_contact.push(site.name.clone());
        }
    }
    sites.sort();

    let days = request_schedule(store).await?.days_before_end;
    Ok(RequestsPage {
        frame: caller.frame(),
        zone: store.zone(),
        table,
        sites,
        without_contact,
        days,
        customers: customer_choices(store).await?,
        chosen_site: list.address.value("site").to_owned(),
        typed_email: String::new(),
        problem: String::new(),
    })
}

async fn show(caller: AdminCaller, list: ListRequest) -> FormResult {
    let page = load(&caller, list).await?;
    page.table.export("meter-requests", COLUMNS)?.map_or_else(|| render(&page), Ok)
}

/// The preview of who would get a mail. Its button posts the same form without `preview`.
#[derive(Template)]
#[template(path = "billing/requests_preview.html")]
struct RequestsPreviewPage {
    frame: PageFrame,
    planned: RequestedMeters,
    fields: PostedFields,
}

async fn add(caller: AdminCaller, list: ListRequest, Form(mut fields): Form<PostedFields>) -> FormResult {
    let site = non_empty(field(&fields, "site").trim());
    let email = non_empty(field(&fields, "email").trim());
    let preview = fields.extract_if(.., |(name, _)| name == "preview").count() > 0;
    let new = NewMeterRequests { site, email, customer: None, preview };

    let notice = match request_meters(&caller.store, new).await {
        Ok(mut planned) if preview && planned.requests > 0 => {
            planned.recipients.sort_by_key(|to| (to.customer.to_lowercase(), to.site.to_lowercase()));
            return render(&RequestsPreviewPage { frame: caller.frame(), planned, fields });
        }
        Ok(requested) if requested.requests > 0 => Notice::success(format!(
            "Requested the meters of {} in {}.",
            counted(&requested.machines, "machine"),
            counted(&requested.requests, "mail")
        )),
        Ok(requested) if requested.sites_without_contact.is_empty() => {
            Notice::warning("All missing meters are requested already. Withdraw a request to send it again.")
        }
        Ok(_) => Notice::warning(
            "Nothing was sent. Add a contact with an email address, or enter one under Request meters.",
        ),
        Err(error) => {
            let page = load(&caller, list).await?;
            let chosen_site = field(&fields, "site").to_owned();
            let typed_email = field(&fields, "email").to_owned();
            return render_again(error, |problem| RequestsPage { chosen_site, typed_email, problem, ..page });
        }
    };
    Ok(notice.redirect(HREF))
}

async fn schedule(caller: AdminCaller, Form(schedule): Form<MeterRequestSchedule>) -> FormResult {
    match set_request_schedule(&caller.store, &schedule).await {
        Ok(()) => Ok(Notice::success("Saved when meters are requested.").redirect(HREF)),
        Err(error) => refuse_at(HREF, error),
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct WithdrawParams {
    /// Only the request with this id.
    id: Option<String>,
}

async fn withdraw(
    caller: AdminCaller,
    Path(site): Path<String>,
    Form(form): Form<WithdrawParams>,
) -> FormResult {
    match withdraw_requests(&caller.store, &site, form.id.as_deref()).await {
        Ok(()) => Ok(Notice::success("Withdrew the request. Its link no longer works.").redirect(HREF)),
        Err(error) => refuse_at(HREF, error),
    }
}

/// List meter requests.
#[utoipa::path(get, path = "/api/v1/meter-requests", tag = "billing", params(ListFilter, PageParams),
    responses((status = 200, description = "Requests, newest first", body = [MeterRequestLine])))]
async fn list_meter_requests(list: ListRequest) -> ListResult {
    let requests = meter_requests(list.store()).await?;
    list.respond_from(&list.scope.keep(requests).await?)
}

/// Ask the contacts of sites for the missing meters by mail.
#[utoipa::path(post, path = "/api/v1/meter-requests", tag = "billing", request_body = NewMeterRequests,
    responses((status = 200, description = "What was requested", body = RequestedMeters),
              (status = 404, description = "No such site or customer", body = ApiErrorBody),
              (status = 409, description = "No mail relay is set", body = ApiErrorBody)))]
async fn add_meter_requests(
    caller: AdminCaller,
    Json(body): Json<NewMeterRequests>,
) -> ManageResult<Json<RequestedMeters>> {
    Ok(Json(request_meters(&caller.store, body).await?))
}

/// Withdraw the meter requests of a site.
#[utoipa::path(delete, path = "/api/v1/sites/{site}/meter-requests", tag = "billing",
    params(("site" = String, Path, description = "The site's name"), WithdrawParams),
    responses((status = 204, description = "Their links have expired"),
              (status = 409, description = "There is no such open request", body = ApiErrorBody)))]
async fn withdraw_meter_requests(
    caller: AdminCaller,
    Path(site): Path<String>,
    Query(query): Query<WithdrawParams>,
) -> ManageResult<StatusCode> {
    withdraw_requests(&caller.store, &site, query.id.as_deref()).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Get when meters are requested automatically.
#[utoipa::path(get, path = "/api/v1/meter-requests/schedule", tag = "billing",
    responses((status = 200, description = "The schedule", body = MeterRequestSchedule)))]
async fn get_meter_request_schedule(caller: AdminCaller) -> ManageResult<Json<MeterRequestSchedule>> {
    Ok(Json(request_schedule(&caller.store).await?))
}

/// Set when meters are requested automatically. This needs an admin of all customers.
#[utoipa::path(put, path = "/api/v1/meter-requests/schedule", tag = "billing", request_body = MeterRequestSchedule,
    responses((status = 200, description = "The schedule", body = MeterRequestSchedule),
              (status = 409, description = "No mail relay is set", body = ApiErrorBody)))]
async fn set_meter_request_schedule(
    caller: AdminCaller,
    Json(body): Json<MeterRequestSchedule>,
) -> ManageResult<Json<MeterRequestSchedule>> {
    set_request_schedule(&caller.store, &body).await?;
    Ok(Json(body))
}
