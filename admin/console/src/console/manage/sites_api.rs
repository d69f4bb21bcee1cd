//! The API that manages customers and sites.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use quire_admin::alerts::{OverdueDelay, overdue_delay, set_overdue_delay};
use quire_admin::billing::changes::ChangeDate;
use quire_admin::clock;
use quire_admin::model::SiteLine;
use quire_admin::sites::{self, SiteCode, add_site_to};
use quire_admin::store::customers::CustomerLine;
use quire_web::api::ApiErrorBody;
use quire_web::routes;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::console::error::{AdminApiError, ManageResult};
use crate::console::list::{CustomerParams, ListRequest};
use crate::console::manage::sites::connection_string;
use crate::console::{AdminCaller, AdminConsoleState, RouteAccess, RouteTable};

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .api(RouteAccess::Viewer, routes!(list_customers))
        .api(RouteAccess::Admin, routes!(add_customer))
        .api(RouteAccess::Viewer, routes!(get_customer))
        .api(RouteAccess::Admin, routes!(rename_customer, remove_customer))
        .api(RouteAccess::Admin, routes!(add_site))
        .api(RouteAccess::Viewer, routes!(get_site))
        .api(RouteAccess::Admin, routes!(change_site))
        .api(RouteAccess::Admin, routes!(renew_site_code))
        .api(RouteAccess::Admin, routes!(revoke_site))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct CustomerName {
    /// The customer's name.
    customer: String,
}

/// List customers.
#[utoipa::path(get, path = "/api/v1/customers", tag = "customers", params(CustomerParams),
    responses((status = 200, description = "The caller's customers, by name", body = [CustomerLine])))]
async fn list_customers(list: ListRequest) -> ManageResult<Json<Vec<CustomerLine>>> {
    Ok(Json(list.scope.keep(list.store().customers().await?).await?))
}

/// Add a customer. Needs an admin of all customers.
#[utoipa::path(post, path = "/api/v1/customers", tag = "customers", request_body = CustomerName,
    responses((status = 201, description = "The new customer", body = CustomerLine),
              (status = 409, description = "The name is in use", body = ApiErrorBody)))]
async fn add_customer(
    caller: AdminCaller,
    Json(body): Json<CustomerName>,
) -> ManageResult<(StatusCode, Json<CustomerLine>)> {
    let name = caller.store.add_customer(&body.customer, clock::now()).await?;
    Ok((StatusCode::CREATED, Json(caller.store.customer(&name).await?)))
}

/// Get one customer.
#[utoipa::path(get, path = "/api/v1/customers/{customer}", tag = "customers",
    params(("customer" = String, Path, description = "The customer's name")),
    responses((status = 200, description = "The customer", body = CustomerLine)))]
async fn get_customer(caller: AdminCaller, Path(name): Path<String>) -> ManageResult<Json<CustomerLine>> {
    Ok(Json(caller.store.customer(&name).await?))
}

/// Rename a customer. Needs an admin of all customers.
#[utoipa::path(patch, path = "/api/v1/customers/{customer}", tag = "customers", request_body = CustomerName,
    params(("customer" = String, Path, description = "The customer's name")),
    responses((status = 200, description = "The customer", body = CustomerLine),
              (status = 409, description = "The name is in use", body = ApiErrorBody)))]
async fn rename_customer(
    caller: AdminCaller,
    Path(name): Path<String>,
    Json(body): Json<CustomerName>,
) -> ManageResult<Json<CustomerLine>> {
    let name = caller.store.rename_customer(&name, &body.customer).await?;
    Ok(Json(caller.store.customer(&name).await?))
}

/// Remove a customer. Needs an admin of all customers.
#[utoipa::path(delete, path = "/api/v1/customers/{customer}", tag = "customers",
    params(("customer" = String, Path, description = "The customer's name")),
    responses((status = 204, description = "Removed"),
              (status = 409, description = "It has sites, users or tokens, or is the default", body = ApiErrorBody)))]
async fn remove_customer(caller: AdminCaller, Path(name): Path<String>) -> ManageResult<StatusCode> {
    caller.store.remove_customer(&name).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewSite {
    /// The site's name.
    site: String,
    /// Its owner. By default that of a revoked site of this name, else the default customer.
    customer: Option<String>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct SiteChange {
    /// A new name.
    site: Option<String>,
    /// How late it may be before `site overdue` is raised: from `2m` to `90d`.
    overdue_after: Option<String>,
    /// A new owner, who also gets the site's readings.
    customer: Option<String>,
    /// The first day that the new owner pays; by default that of the open period.
    from: Option<String>,
}

/// A site with its settings at the Web Admin.
#[derive(Serialize, ToSchema)]
struct SiteDetails {
    #[serde(flatten)]
    site: SiteLine,
    /// How late it may be before `site overdue` is raised, such as `16h`.
    overdue_after: String,
}

async fn details(caller: &AdminCaller, site: SiteLine) -> ManageResult<Json<SiteDetails>> {
    Ok(Json(SiteDetails { overdue_after: overdue_delay(&caller.store, &site).await?.to_string(), site }))
}

/// What a cluster needs to enrol. It is returned only once.
#[derive(Serialize, ToSchema)]
struct SiteConnection {
    site: String,
    customer: String,
    /// The one string to paste on site. It holds `upstream`, `code` and `pin`.
    connect: String,
    upstream: String,
    code: String,
    pin: String,
    /// RFC 3339.
    #[schema(format = DateTime)]
    expires_at: String,
}

impl SiteConnection {
    fn new(console: &AdminConsoleState, caller: &AdminCaller, code: SiteCode) -> ManageResult<Self> {
        let connect = connection_string(console, caller, &code).map_err(|error| {
            tracing::error!(
                error = format!("{error:#}"),
                "cannot create a connection string for a site: check ca.pem in the data directory"
            );
            AdminApiError(
                StatusCode::INTERNAL_SERVER_ERROR,
                "the server cannot read its CA certificate".to_owned(),
            )
        })?;

        Ok(SiteConnection {
            site: code.site,
            customer: code.customer,
            connect: connect.to_string(),
            pin: connect.pin_text(),
            upstream: connect.upstream,
            code: code.code,
            expires_at: code.expires_at.rfc3339(),
        })
    }
}

/// Add a site.
#[utoipa::path(post, path = "/api/v1/sites", tag = "sites", request_body = NewSite,
    responses((status = 201, description = "The connection string", body = SiteConnection),
              (status = 404, description = "No such customer", body = ApiErrorBody),
              (status = 409, description = "The name is in use", body = ApiErrorBody)))]
async fn add_site(
    State(console): State<AdminConsoleState>,
    caller: AdminCaller,
    Json(body): Json<NewSite>,
) -> ManageResult<(StatusCode, Json<SiteConnection>)> {
    let code = add_site_to(&caller.store, &body.site, body.customer.as_deref(), clock::now()).await?;
    Ok((StatusCode::CREATED, Json(SiteConnection::new(&console, &caller, code)?)))
}

/// Get one site.
#[utoipa::path(get, path = "/api/v1/sites/{site}", tag = "sites",
    params(("site" = String, Path, description = "The site's name")),
    responses((status = 200, description = "The site", body = SiteDetails)))]
async fn get_site(caller: AdminCaller, Path(name): Path<String>) -> ManageResult<Json<SiteDetails>> {
    details(&caller, caller.store.site(&name, clock::now()).await?).await
}

/// Rename a site, move it to another customer, or set when it is overdue.
#[utoipa::path(patch, path = "/api/v1/sites/{site}", tag = "sites", request_body = SiteChange,
    params(("site" = String, Path, description = "The site's name")),
    responses((status = 200, description = "The site", body = SiteDetails),
              (status = 409, description = "The name is or was in use", body = ApiErrorBody)))]
async fn change_site(
    caller: AdminCaller,
    Path(name): Path<String>,
    Json(body): Json<SiteChange>,
) -> ManageResult<Json<SiteDetails>> {
    let delay: Option<OverdueDelay> = body.overdue_after.as_deref().map(str::parse).transpose()?;

    let new_name = body.site.as_deref();
    let customer = body.customer.as_deref();
    let date = ChangeDate { from: body.from.as_deref(), preview: false, now: clock::now() };
    let (site, _) = sites::change_site_on(&caller.store, &name, new_name, customer, date).await?;
    if let Some(delay) = delay {
        set_overdue_delay(&caller.store, &site, delay).await?;
    }

    details(&caller, site).await
}

/// Make a new connection string. An enrolled cluster keeps reporting until it is used.
#[utoipa::path(post, path = "/api/v1/sites/{site}/code", tag = "sites",
    params(("site" = String, Path, description = "The site's name")),
    responses((status = 200, description = "The connection string", body = SiteConnection),
              (status = 409, description = "The site is revoked, and another has its name", body = ApiErrorBody)))]
async fn renew_site_code(
    State(console): State<AdminConsoleState>,
    caller: AdminCaller,
    Path(name): Path<String>,
) -> ManageResult<Json<SiteConnection>> {
    let code = sites::renew_site_code(&caller.store, &name, clock::now()).await?;
    Ok(Json(SiteConnection::new(&console, &caller, code)?))
}

/// Revoke a site. Its readings and bills are kept.
#[utoipa::path(post, path = "/api/v1/sites/{site}/revoke", tag = "sites",
    params(("site" = String, Path, description = "The site's name")),
    responses((status = 200, description = "The revoked site", body = SiteLine)))]
async fn revoke_site(caller: AdminCaller, Path(name): Path<String>) -> ManageResult<Json<SiteLine>> {
    sites::revoke_site(&caller.store, &name, clock::now()).await?;
    Ok(Json(caller.store.site(&name, clock::now()).await?))
}
