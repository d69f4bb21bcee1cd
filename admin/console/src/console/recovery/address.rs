//! The page and the API that give all sites a new address of the Web Admin.

use askama::Template;
use axum::Json;
use axum::extract::Form;
use axum::http::StatusCode;
use quire_admin::clock;
use quire_admin::link::connect_string::{PublicAddress, recorded_address};
use quire_admin::model::href::site_href;
use quire_admin::model::{ActionError, SiteLine, SiteState};
use quire_admin::sites::address::{self, AddressJobLine};
use quire_web::columns::Column;
use quire_web::routes;
use quire_web::{Notice, counted};
use serde::Deserialize;
use utoipa::ToSchema;

use crate::console::error::ManageResult;
use crate::console::list::{ListRequest, TableColumn, TableView};
use crate::console::pages::{FormResult, render, render_again};
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable};

const HREF: &str = "/sites-address";
const COLUMNS: &[TableColumn] = &[
    ("site", "Site", ""),
    ("web_admin_address", "Connects to", ""),
    ("next_web_admin_address", "Waits for", ""),
];
const CSV_COLUMNS: &[Column] = &[
    ("SITE", "site"),
    ("CUSTOMER", "customer"),
    ("ADDRESS", "web_admin_address"),
    ("NEXT", "next_web_admin_address"),
];

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get(HREF, RouteAccess::Admin, show)
        .post(HREF, RouteAccess::Admin, submit)
        .api(RouteAccess::Admin, routes!(announce_address))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewAddress {
    /// `HOST` or `HOST:PORT`. The address that a site uses now cancels its move.
    address: String,
}

#[derive(Template)]
#[template(path = "recovery/address.html")]
struct AddressPage {
    frame: PageFrame,
    recorded: PublicAddress,
    table: TableView<SiteLine>,
    typed: String,
    problem: String,
}

async fn load(caller: &AdminCaller, list: &ListRequest) -> Result<AddressPage, PageError> {
    let mut sites = list.store().sites(clock::now()).await?;
    sites.retain(|site| site.state == SiteState::Enrolled);
    let table = TableView::new(sites, list, COLUMNS).await?;

    Ok(AddressPage {
        frame: caller.frame(),
        recorded: recorded_address(&caller.store.dir),
        table,
        typed: String::new(),
        problem: String::new(),
    })
}

async fn show(caller: AdminCaller, list: ListRequest) -> FormResult {
    let page = load(&caller, &list).await?;
    page.table.export("addresses", CSV_COLUMNS)?.map_or_else(|| render(&page), Ok)
}

async fn announce(caller: &AdminCaller, new: &NewAddress) -> Result<Vec<AddressJobLine>, ActionError> {
    let url = new
        .address
        .parse::<PublicAddress>()
        .map_err(|reason| ActionError::invalid_field("address", reason))?;
    address::announce(&caller.store, url.to_string(), clock::now()).await
}

async fn submit(caller: AdminCaller, list: ListRequest, Form(new): Form<NewAddress>) -> FormResult {
    let lines = match announce(&caller, &new).await {
        Ok(lines) => lines,
        Err(error) => {
            let page = load(&caller, &list).await?;
            return render_again(error, |problem| AddressPage { typed: new.address, problem, ..page });
        }
    };

    let left_out = lines.iter().filter(|line| line.job.is_none()).count() as u64;
    let sent = format!("Sent the address to {}.", counted(&(lines.len() as u64 - left_out), "site"));
    let notice = match left_out {
        0 => Notice::success(sent),
        _ => Notice::error(format!("{sent} {} must be upgraded first.", counted(&left_out, "site"))),
    };
    Ok(notice.redirect(HREF))
}

/// Give all sites a new address of the Web Admin. Each keeps the old one until the new one works. Needs an admin of
/// all customers.
#[utoipa::path(post, path = "/api/v1/address", tag = "sites", request_body = NewAddress,
    responses((status = 202, description = "The job of each enrolled site", body = [AddressJobLine])))]
async fn announce_address(
    caller: AdminCaller,
    Json(new): Json<NewAddress>,
) -> ManageResult<(StatusCode, Json<Vec<AddressJobLine>>)> {
    Ok((StatusCode::ACCEPTED, Json(announce(&caller, &new).await?)))
}
