//! Pages and API for the account number, address, contacts and notes of customers and sites.

use askama::Template;
use axum::Json;
use axum::extract::{Form, Path};
use quire_admin::clock;
use quire_admin::model::SiteLine;
use quire_admin::model::href::{customer_href, site_href};
use quire_admin::store::details::{AccountDetails, ContactPerson};
use quire_web::Notice;
use quire_web::routes;

use crate::console::error::ManageResult;
use crate::console::pages::{FormResult, find_site, render, render_again};
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable};

pub(super) fn routes() -> RouteTable {
    use RouteAccess::{Operator, Viewer};
    RouteTable::default()
        .get("/customers/{customer}/details", Operator, show_customer)
        .post("/customers/{customer}/details", Operator, save_customer)
        .get("/sites/{site}/details", Viewer, show_site)
        .post("/sites/{site}/details", Operator, save_site)
        .api(Viewer, routes!(get_customer_details))
        .api(Operator, routes!(set_customer_details))
        .api(Viewer, routes!(get_site_details))
        .api(Operator, routes!(set_site_details))
}

/// Leaves out the notes for a viewer, who may be the customer.
pub(super) fn visible_details(caller: &AdminCaller, details: AccountDetails) -> AccountDetails {
    AccountDetails { notes: details.notes.filter(|_| caller.can_operate()), ..details }
}

/// Reads the posted form, in which the fields of a contact repeat. Empty contacts are dropped.
fn posted_details(fields: &[(String, String)]) -> AccountDetails {
    let values = |name: &'static str| {
        fields
            .iter()
            .filter(move |field| field.0 == name)
            .map(|field| Some(field.1.clone()).filter(|text| !text.is_empty()))
    };
    let first_value = |name: &'static str| values(name).next().flatten();

    let contacts = values("contact")
        .zip(values("email"))
        .zip(values("phone"))
        .map(|((name, email), phone)| ContactPerson { name, email, phone });

    AccountDetails {
        account_number: first_value("account_number"),
        address: first_value("address"),
        notes: first_value("notes"),
        contacts: contacts.filter(|contact| *contact != ContactPerson::default()).collect(),
    }
}

/// One input of a contact in the form.
struct ContactInput {
    id: String,
    name: &'static str,
    label: String,
    value: String,
}

#[derive(Template)]
#[template(path = "manage/details.html")]
struct DetailsPage {
    frame: PageFrame,
    name: String,
    href: String,
    /// `None` for a customer.
    site: Option<SiteLine>,
    details: AccountDetails,
    problem: String,
}

impl DetailsPage {
    async fn of_customer(caller: &AdminCaller, name: &str) -> Result<Self, PageError> {
        let stored_name = caller.store.customer(name).await?.name;
        let details = caller.store.customer_details(name).await?;

        Ok(DetailsPage {
            frame: caller.frame(),
            href: customer_href(&stored_name),
            name: stored_name,
            site: None,
            details,
            problem: String::new(),
        })
    }

    async fn of_site(caller: &AdminCaller, name: &str) -> Result<Self, PageError> {
        let site = find_site(caller, name).await?;
        let details = visible_details(caller, caller.store.site_details(name, clock::now()).await?);

        Ok(DetailsPage {
            frame: caller.frame(),
            href: site_href(&site.name),
            name: site.name.clone(),
            site: Some(site),
            details,
            problem: String::new(),
        })
    }

    /// The inputs of each contact, and empty ones for a further contact.
    fn contact_fields(&self) -> Vec<[ContactInput; 3]> {
        let contacts = self.details.contacts.iter().cloned().chain([ContactPerson::default()]);
        contacts.zip(1..).map(|(contact, number)| contact_inputs(contact, number)).collect()
    }
}

fn contact_inputs(contact: ContactPerson, number: u32) -> [ContactInput; 3] {
    let input = |name: &'static str, label: &str, value: Option<String>| ContactInput {
        id: format!("{name}-{number}"),
        name,
        label: format!("{label} {number}"),
        value: value.unwrap_or_default(),
    };

    [
        input("contact", "Contact", contact.name),
        input("email", "Email", contact.email),
        input("phone", "Phone", contact.phone),
    ]
}

async fn show_customer(caller: AdminCaller, Path(name): Path<String>) -> FormResult {
    render(&DetailsPage::of_customer(&caller, &name).await?)
}

async fn show_site(caller: AdminCaller, Path(name): Path<String>) -> FormResult {
    render(&DetailsPage::of_site(&caller, &name).await?)
}

async fn save_customer(
    caller: AdminCaller,
    Path(name): Path<String>,
    Form(fields): Form<Vec<(String, String)>>,
) -> FormResult {
    let page = DetailsPage::of_customer(&caller, &name).await?;
    let details = posted_details(&fields);

    match caller.store.set_customer_details(&name, details.clone()).await {
        Ok(()) => Ok(Notice::success("Saved the details.").redirect(&page.href)),
        Err(error) => render_again(error, |problem| DetailsPage { details, problem, ..page }),
    }
}

async fn save_site(
    caller: AdminCaller,
    Path(name): Path<String>,
    Form(fields): Form<Vec<(String, String)>>,
) -> FormResult {
    let page = DetailsPage::of_site(&caller, &name).await?;
    let details = posted_details(&fields);

    match caller.store.set_site_details(&name, details.clone(), clock::now()).await {
        Ok(()) => Ok(Notice::success("Saved the details.").redirect(&format!("{}/details", page.href))),
        Err(error) => render_again(error, |problem| DetailsPage { details, problem, ..page }),
    }
}

/// Get a customer's account number, address, contacts and notes.
#[utoipa::path(get, path = "/api/v1/customers/{customer}/details", tag = "customers",
    params(("customer" = String, Path, description = "The customer's name")),
    responses((status = 200, description = "The details", body = AccountDetails)))]
async fn get_customer_details(
    caller: AdminCaller,
    Path(name): Path<String>,
) -> ManageResult<Json<AccountDetails>> {
    Ok(Json(visible_details(&caller, caller.store.customer_details(&name).await?)))
}

/// Replace a customer's account number, address, contacts and notes.
#[utoipa::path(put, path = "/api/v1/customers/{customer}/details", tag = "customers", request_body = AccountDetails,
    params(("customer" = String, Path, description = "The customer's name")),
    responses((status = 200, description = "The details as they are stored", body = AccountDetails)))]
async fn set_customer_details(
    caller: AdminCaller,
    name: Path<String>,
    Json(details): Json<AccountDetails>,
) -> ManageResult<Json<AccountDetails>> {
    caller.store.set_customer_details(&name, details).await?;
    get_customer_details(caller, name).await
}

/// Get a site's account number, address, contacts and notes.
#[utoipa::path(get, path = "/api/v1/sites/{site}/details", tag = "sites",
    params(("site" = String, Path, description = "The site's name")),
    responses((status = 200, description = "The details", body = AccountDetails)))]
async fn get_site_details(
    caller: AdminCaller,
    Path(name): Path<String>,
) -> ManageResult<Json<AccountDetails>> {
    Ok(Json(visible_details(&caller, caller.store.site_details(&name, clock::now()).await?)))
}

/// Replace a site's account number, address, contacts and notes.
#[utoipa::path(put, path = "/api/v1/sites/{site}/details", tag = "sites", request_body = AccountDetails,
    params(("site" = String, Path, description = "The site's name")),
    responses((status = 200, description = "The details as they are stored", body = AccountDetails)))]
async fn set_site_details(
    caller: AdminCaller,
    name: Path<String>,
    Json(details): Json<AccountDetails>,
) -> ManageResult<Json<AccountDetails>> {
    caller.store.set_site_details(&name, details, clock::now()).await?;
    get_site_details(caller, name).await
}
