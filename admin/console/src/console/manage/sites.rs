//! The pages that add a site and manage it: connection string, name, customer, overdue delay and revocation.

use askama::Template;
use axum::extract::{Form, Path, Query, State};
use quire_admin::alerts::{OverdueDelay, overdue_delay, set_overdue_delay};
use quire_admin::clock;
use quire_admin::link::connect_string;
use quire_admin::model::href::site_href;
use quire_admin::model::{ActionError, SiteLine};
use quire_admin::sites::{SiteCode, add_site_to, change_site, renew_site_code, revoke_site};
use quire_proto::enrollment::EnrollmentString;
use quire_web::Notice;
use serde::Deserialize;

use crate::console::manage::customer_href;
use crate::console::pages::{FormResult, find_site, refuse_at, render, render_again};
use crate::console::{AdminCaller, AdminConsoleState, PageError, PageFrame, RouteAccess, RouteTable};

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/add-site", RouteAccess::Admin, show_add)
        .post("/add-site", RouteAccess::Admin, add)
        .get("/sites/{site}/manage", RouteAccess::Admin, show_manage)
        .post("/sites/{site}/manage", RouteAccess::Admin, change)
        .post("/sites/{site}/code", RouteAccess::Admin, renew_code)
        .post("/sites/{site}/revoke", RouteAccess::Admin, revoke)
}

/// The connection string for `code`, with the company's public address.
pub(super) fn connection_string(
    console: &AdminConsoleState,
    caller: &AdminCaller,
    code: &SiteCode,
) -> anyhow::Result<EnrollmentString> {
    let mut connect = connect_string::for_code(&caller.store.dir, &code.code)?;
    connect.upstream = super::company::public_address(console, caller).to_string();
    Ok(connect)
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct SiteForm {
    name: String,
    customer: String,
    overdue_after: Option<String>,
}

impl SiteForm {
    fn customer(&self) -> Option<&str> {
        Some(self.customer.as_str()).filter(|name| !name.is_empty())
    }
}

/// The options of the customer field.
async fn customer_options(caller: &AdminCaller) -> Result<Vec<String>, PageError> {
    Ok(caller.store.customers().await?.into_iter().map(|customer| customer.name).collect())
}

#[derive(Template)]
#[template(path = "manage/add_site.html")]
struct AddSitePage {
    frame: PageFrame,
    customers: Vec<String>,
    typed: SiteForm,
    problem: String,
}

async fn add_page(caller: &AdminCaller, typed: SiteForm) -> Result<AddSitePage, PageError> {
    Ok(AddSitePage {
        frame: caller.frame(),
        customers: customer_options(caller).await?,
        typed,
        problem: String::new(),
    })
}

async fn show_add(caller: AdminCaller, Query(typed): Query<SiteForm>) -> FormResult {
    render(&add_page(&caller, typed).await?)
}

async fn add(
    State(console): State<AdminConsoleState>,
    caller: AdminCaller,
    Form(form): Form<SiteForm>,
) -> FormResult {
    match add_site_to(&caller.store, &form.name, form.customer(), clock::now()).await {
        Ok(code) => show_code(&console, &caller, code),
        Err(error) => {
            let page = add_page(&caller, form).await?;
            render_again(error, |problem| AddSitePage { problem, ..page })
        }
    }
}

#[derive(Template)]
#[template(path = "manage/connect.html")]
struct ConnectPage {
    frame: PageFrame,
    connect: EnrollmentString,
    code: SiteCode,
}

fn show_code(console: &AdminConsoleState, caller: &AdminCaller, code: SiteCode) -> FormResult {
    render(&ConnectPage { frame: caller.frame(), connect: connection_string(console, caller, &code)?, code })
}

#[derive(Template)]
#[template(path = "manage/site.html")]
struct ManageSitePage {
    frame: PageFrame,
    site: SiteLine,
    href: String,
    customers: Vec<String>,
    typed: SiteForm,
    problem: String,
}

async fn manage_page(caller: &AdminCaller, name: &str) -> Result<ManageSitePage, PageError> {
    let site = find_site(caller, name).await?;
    Ok(ManageSitePage {
        frame: caller.frame(),
        href: site_href(&site.name),
        customers: customer_options(caller).await?,
        typed: SiteForm {
            name: site.name.clone(),
            customer: site.customer.clone(),
            overdue_after: Some(overdue_delay(&caller.store, &site).await?.to_string()),
        },
        problem: String::new(),
        site,
    })
}

fn manage_href(site: &str) -> String {
    format!("{}/manage", site_href(site))
}

async fn show_manage(caller: AdminCaller, Path(name): Path<String>) -> FormResult {
    render(&manage_page(&caller, &name).await?)
}

async fn change(caller: AdminCaller, Path(name): Path<String>, Form(form): Form<SiteForm>) -> FormResult {
    let apply = async {
        let delay: Option<OverdueDelay> = form.overdue_after.as_deref().map(str::parse).transpose()?;
        let site = change_site(&caller.store, &name, Some(&form.name), form.customer(), clock::now()).await?;
        if let Some(delay) = delay {
            set_overdue_delay(&caller.store, &site, delay).await?;
        }
        Ok::<_, ActionError>(site)
    };

    match apply.await {
        Ok(site) => {
            let saved = format!("Saved. {} belongs to {}.", site.name, site.customer);
            Ok(Notice::success(saved).redirect(&manage_href(&site.name)))
        }
        Err(error) => {
            let page = manage_page(&caller, &name).await?;
            render_again(error, |problem| ManageSitePage { typed: form, problem, ..page })
        }
    }
}

async fn renew_code(
    State(console): State<AdminConsoleState>,
    caller: AdminCaller,
    Path(name): Path<String>,
) -> FormResult {
    match renew_site_code(&caller.store, &name, clock::now()).await {
        Ok(code) => show_code(&console, &caller, code),
        Err(error) => refuse_at(&manage_href(&name), error),
    }
}

async fn revoke(caller: AdminCaller, Path(name): Path<String>) -> FormResult {
    let notice = match revoke_site(&caller.store, &name, clock::now()).await? {
        true => Notice::success(format!("Revoked {name}. Its readings and bills are kept.")),
        false => Notice::warning(format!("{name} was revoked already.")),
    };
    Ok(notice.redirect(&manage_href(&name)))
}
