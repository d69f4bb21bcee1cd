//! The pages of customers: their list, and one customer with its months and its sites.

use askama::Template;
use axum::extract::{Form, Path};
use quire_admin::billing::overview::months::month_totals;
use quire_admin::clock;
use quire_admin::list::columns::CUSTOMERS;
use quire_admin::model::SiteLine;
use quire_admin::model::href::{percent_encode, site_href};
use quire_admin::store::customers::CustomerLine;
use quire_admin::store::details::AccountDetails;
use quire_web::Notice;
use serde::Deserialize;

use crate::console::billing::overview::months::{MONTH_CSV_COLUMNS, MonthsView};
use crate::console::list::{CsvDownload, ListRequest, TableColumn, TableView};
use crate::console::manage::customer_href;
use crate::console::manage::details::visible_details;
use crate::console::pages::{FormResult, refuse_at, render, render_again};
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable};

const COLUMNS: &[TableColumn] = &[
    ("customer", "Customer", ""),
    ("account_number", "Account number", "extra"),
    ("sites", "Sites", "number"),
    ("devices", "Devices", "number"),
];

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/customers", RouteAccess::Viewer, list)
        .post("/customers", RouteAccess::Admin, add)
        .get("/customers/{customer}", RouteAccess::Viewer, show)
        .post("/customers/{customer}/rename", RouteAccess::Admin, rename)
        .post("/customers/{customer}/remove", RouteAccess::Admin, remove)
}

#[derive(Deserialize)]
struct NameForm {
    name: String,
}

#[derive(Template)]
#[template(path = "manage/customers.html")]
struct CustomersPage {
    frame: PageFrame,
    table: TableView<CustomerLine>,
    /// The name in the form for a new customer.
    typed: String,
    /// Why the name was refused.
    problem: String,
}

async fn list_page(caller: &AdminCaller, list: &ListRequest) -> Result<CustomersPage, PageError> {
    let mut customers = list.store().customers().await?;
    customers.sort_by_key(|customer| customer.archived);

    let table = TableView::new(customers, list, COLUMNS).await?;
    Ok(CustomersPage { frame: caller.frame(), table, typed: String::new(), problem: String::new() })
}

async fn list(caller: AdminCaller, list: ListRequest) -> FormResult {
    let page = list_page(&caller, &list).await?;
    match page.table.export("customers", CUSTOMERS)? {
        Some(download) => Ok(download),
        None => render(&page),
    }
}

async fn add(caller: AdminCaller, list: ListRequest, Form(form): Form<NameForm>) -> FormResult {
    match caller.store.add_customer(&form.name, clock::now()).await {
        Ok(name) => {
            Ok(Notice::success(format!("Added the customer {name}.")).redirect(&customer_href(&name)))
        }
        Err(error) => {
            let page = list_page(&caller, &list).await?;
            render_again(error, |problem| CustomersPage { typed: form.name, problem, ..page })
        }
    }
}

#[derive(Template)]
#[template(path = "manage/customer.html")]
struct CustomerPage {
    frame: PageFrame,
    customer: CustomerLine,
    details: AccountDetails,
    href: String,
    months: MonthsView,
    /// Revoked ones last.
    sites: Vec<SiteLine>,
    typed: String,
    problem: String,
}

async fn customer_page(caller: &AdminCaller, name: &str) -> Result<CustomerPage, PageError> {
    let customer = caller.store.customer(name).await?;
    let now = clock::now();
    let totals = Box::pin(month_totals(&caller.store, Some(name), now)).await?;
    let mut sites = caller.store.sites(now).await?;
    sites.retain(|site| site.customer == customer.name);

    Ok(CustomerPage {
        frame: caller.frame(),
        href: customer_href(&customer.name),
        months: MonthsView::new(&totals, &customer.zone, now),
        sites,
        details: visible_details(caller, caller.store.customer_details(name).await?),
        typed: customer.name.clone(),
        problem: String::new(),
        customer,
    })
}

async fn show(caller: AdminCaller, Path(name): Path<String>, list: ListRequest) -> FormResult {
    if list.address.is_csv() {
        let totals = Box::pin(month_totals(&caller.store, Some(&name), clock::now())).await?;
        return CsvDownload::of(&caller.store, "months", MONTH_CSV_COLUMNS, &totals);
    }

    render(&customer_page(&caller, &name).await?)
}

async fn rename(caller: AdminCaller, Path(name): Path<String>, Form(form): Form<NameForm>) -> FormResult {
    match caller.store.rename_customer(&name, &form.name).await {
        Ok(name) => {
            Ok(Notice::success(format!("The customer is now named {name}.")).redirect(&customer_href(&name)))
        }
        Err(error) => {
            let page = customer_page(&caller, &name).await?;
            render_again(error, |problem| CustomerPage { typed: form.name, problem, ..page })
        }
    }
}

async fn remove(caller: AdminCaller, Path(name): Path<String>) -> FormResult {
    match caller.store.remove_customer(&name).await {
        Ok(()) => Ok(Notice::success(format!("Removed the customer {name}.")).redirect("/customers")),
        Err(error) => refuse_at(&customer_href(&name), error),
    }
}
