//! The page and the API that create, mail and revoke a site's install link, and the page that mails those of many sites.

use askama::Template;
use axum::Json;
use axum::extract::{Form, Path, State};
use axum::http::{StatusCode, Uri};
use quire_admin::clock;
use quire_admin::delivery::install_links::{UnconnectedSite, mail_install_links, unconnected_sites};
use quire_admin::delivery::{has_relay, mail_now};
use quire_admin::model::href::{percent_encode, site_href};
use quire_admin::model::{ActionError, SiteLine};
use quire_admin::releases::installers::installable;
use quire_admin::sites::install_link::{self, NewInstallLink};
use quire_proto::id::Millis;
use quire_web::api::ApiErrorBody;
use quire_web::columns::Column;
use quire_web::routes;
use quire_web::{Notice, counted};
use serde::Serialize;
use utoipa::ToSchema;

use crate::console::error::ManageResult;
use crate::console::list::{ListRequest, TableColumn, TableView};
use crate::console::manage::company::public_address;
use crate::console::manage::rights::PostedFields;
use crate::console::pages::{FormResult, find_site, refuse_at, render, render_again};
use crate::console::{
    AdminCaller, AdminConsoleState, PageError, PageFrame, RouteAccess, RouteTable, sentence,
};

const LIFETIMES: [(&str, &str); 4] = [("1", "1 day"), ("7", "7 days"), ("14", "14 days"), ("30", "30 days")];
const LIST_HREF: &str = "/install-links";
const TABLE_COLUMNS: &[TableColumn] =
    &[("site", "Site", ""), ("email", "Mail to", ""), ("link_expires_at", "Install link", "")];
const EXPORT_COLUMNS: &[Column] =
    &[("CUSTOMER", "customer"), ("SITE", "site"), ("EMAIL", "email"), ("LINK EXPIRES", "link_expires_at")];

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get(LIST_HREF, RouteAccess::Admin, list_unconnected)
        .post(LIST_HREF, RouteAccess::Admin, mail_selected)
        .get("/sites/{site}/install-link", RouteAccess::Admin, show)
        .post("/sites/{site}/install-link", RouteAccess::Admin, submit)
        .post("/sites/{site}/install-link/revoke", RouteAccess::Admin, revoke)
        .api(RouteAccess::Admin, routes!(create_install_link, revoke_install_link))
}

/// A new install link. It is returned only once.
#[serde_with::skip_serializing_none]
#[derive(Serialize, ToSchema)]
struct CreatedInstallLink {
    site: String,
    url: String,
    #[schema(format = DateTime)]
    expires_at: String,
    /// The address for which the relay accepted the mail.
    mailed_to: Option<String>,
    /// Why the mail was not sent. The link is valid all the same.
    mail_error: Option<String>,
    #[serde(skip)]
    mailto: String,
}

async fn create(
    caller: &AdminCaller,
    site: &str,
    new: &NewInstallLink,
) -> Result<CreatedInstallLink, ActionError> {
    let link = install_link::create(&caller.store, site, new, clock::now()).await?;
    let url = install_link::page_url(caller.console_url(), &link.code);

    let (subject, text) = install_link::invitation(&caller.store, &link, &url).await?;
    let mailto = format!(
        "mailto:?subject={}&body={}",
        percent_encode(&subject),
        percent_encode(&text.replace('\n', "\r\n"))
    );

    let mail_error = match new.recipient() {
        Some(to) => {
            // Mail uses the stored console URL, because the caller's may come from the request's headers.
            let url = install_link::page_url(&caller.store.console_url().await?, &link.code);
            let (subject, text) = install_link::invitation(&caller.store, &link, &url).await?;
            mail_now(&caller.store, to, &subject, &text).await.err().map(ActionError::into_step_failure)
        }
        None => None,
    };

    Ok(CreatedInstallLink {
        site: link.site,
        url,
        expires_at: link.expires_at.rfc3339(),
        mailed_to: new.recipient().filter(|_| mail_error.is_none()).map(str::to_owned),
        mail_error,
        mailto,
    })
}

#[derive(Template)]
#[template(path = "releases/link.html")]
struct InstallLinkPage {
    frame: PageFrame,
    site: SiteLine,
    href: String,
    valid_until: Option<Millis>,
    created: Option<CreatedInstallLink>,
    can_mail: bool,
    days: String,
    mail: String,
    problem: String,
    warnings: Vec<String>,
}

fn href(site: &str) -> String {
    format!("{}/install-link", site_href(site))
}

/// A warning if customers cannot reach a link that begins with `url`, or if the link is not safe.
fn url_warning(url: &str) -> Option<String> {
    let uri: Uri = url.parse().ok()?;
    let host = uri.host()?;

    if quire_web::is_loopback_host(host) || !host.contains(['.', ':']) {
        return Some(format!(
            "Links begin with {url}, which customers cannot reach. Open the Web Admin under its public name, or ask the server's admin to set that name."
        ));
    }
    if uri.scheme_str() == Some("http") {
        let warning = "This console has no HTTPS, so others on the network could change the command that the customer runs. Set up HTTPS first.";
        return Some(warning.to_owned());
    }

    None
}

/// The problems that would keep a customer from installing with a link that begins with `url`.
async fn link_warnings(
    console: &AdminConsoleState,
    caller: &AdminCaller,
    url: &str,
) -> Result<Vec<String>, PageError> {
    let mut warnings = Vec::new();
    if installable(&caller.store, clock::now()).await?.is_empty() {
        warnings.push("There is no release to download yet. The server's admin must add one.".to_owned());
    }
    warnings.extend(url_warning(url));
    warnings.extend(public_address(console, caller).warning());

    Ok(warnings)
}

async fn page(
    console: &AdminConsoleState,
    caller: &AdminCaller,
    name: &str,
    created: Option<CreatedInstallLink>,
) -> Result<InstallLinkPage, PageError> {
    let store = &caller.store;
    let site = find_site(caller, name).await?;
    let now = clock::now();

    let mut warnings = link_warnings(console, caller, caller.console_url()).await?;
    let valid_until = install_link::expiries(store, now).await?.remove(&site.key);
    let can_mail = has_relay(store).await?;

    let mailed_url = store.console_url().await?;
    if can_mail && mailed_url != caller.console_url() {
        warnings.push(format!(
            "Mailed links begin with {mailed_url}. If customers cannot reach that, ask the server's admin to set its public name."
        ));
    }

    Ok(InstallLinkPage {
        frame: caller.frame(),
        href: href(&site.name),
        site,
        valid_until,
        created,
        can_mail,
        warnings,
        days: "14".to_owned(),
        mail: String::new(),
        problem: String::new(),
    })
}

async fn show(
    State(console): State<AdminConsoleState>,
    caller: AdminCaller,
    Path(name): Path<String>,
) -> FormResult {
    render(&page(&console, &caller, &name, None).await?)
}

async fn submit(
    State(console): State<AdminConsoleState>,
    caller: AdminCaller,
    Path(name): Path<String>,
    Form(new): Form<NewInstallLink>,
) -> FormResult {
    match create(&caller, &name, &new).await {
        Ok(created) => render(&page(&console, &caller, &name, Some(created)).await?),
        Err(error) => {
            let page = page(&console, &caller, &name, None).await?;
            let days = new.days.map_or_else(|| page.days.clone(), |days| days.to_string());
            let mail = new.recipient().unwrap_or_default().to_owned();
            render_again(error, |problem| InstallLinkPage { days, mail, problem, ..page })
        }
    }
}

async fn revoke(caller: AdminCaller, Path(name): Path<String>) -> FormResult {
    match install_link::revoke(&caller.store, &name, clock::now()).await {
        Ok(()) => Ok(Notice::success("The install link is revoked.").redirect(&href(&name))),
        Err(error) => refuse_at(&href(&name), error),
    }
}

#[derive(Template)]
#[template(path = "releases/unconnected.html")]
struct UnconnectedSitesPage {
    frame: PageFrame,
    table: TableView<UnconnectedSite>,
    can_mail: bool,
    warnings: Vec<String>,
}

async fn list_unconnected(
    State(console): State<AdminConsoleState>,
    caller: AdminCaller,
    list: ListRequest,
) -> FormResult {
    let sites = unconnected_sites(list.store(), clock::now()).await?;
    let mailed_url = caller.store.console_url().await?;
    let page = UnconnectedSitesPage {
        frame: caller.frame(),
        table: TableView::new(sites, &list, TABLE_COLUMNS).await?,
        can_mail: has_relay(&caller.store).await?,
        warnings: link_warnings(&console, &caller, &mailed_url).await?,
    };

    match page.table.export("unconnected-sites", EXPORT_COLUMNS)? {
        Some(download) => Ok(download),
        None => render(&page),
    }
}

async fn mail_selected(caller: AdminCaller, Form(fields): Form<PostedFields>) -> FormResult {
    let names: Vec<&str> =
        fields.iter().filter(|(key, _)| key == "site").map(|(_, name)| name.as_str()).collect();
    if names.is_empty() {
        return Ok(Notice::warning("No site was selected. Tick the sites first.").redirect(LIST_HREF));
    }

    let result = match Box::pin(mail_install_links(&caller.store, &names)).await {
        Ok(result) => result,
        Err(error) => return refuse_at(LIST_HREF, error),
    };

    let mut text = format!("Mailed {}.", counted(&result.sent, "install link"));
    for (site, why) in &result.failed {
        text += &format!(" Not sent for {site}: {}", sentence(why));
    }
    if result.skipped > 0 {
        text += &format!(
            " Skipped {}: connected already, or without an email address.",
            counted(&result.skipped, "site")
        );
    }
    if result.untried > 0 {
        text += &format!(" Not tried yet: {}. Mail the rest again.", counted(&result.untried, "site"));
    }

    let is_complete = result.failed.is_empty() && result.skipped + result.untried == 0;
    let notice = if is_complete { Notice::success(text) } else { Notice::warning(text) };
    Ok(notice.redirect(LIST_HREF))
}

/// Create an install link, in place of the site's earlier link or connection string.
#[utoipa::path(post, path = "/api/v1/sites/{site}/install-link", tag = "sites", request_body = NewInstallLink,
    params(("site" = String, Path, description = "The site's name")),
    responses((status = 201, description = "The link", body = CreatedInstallLink),
              (status = 409, description = "The site is connected already", body = ApiErrorBody)))]
async fn create_install_link(
    caller: AdminCaller,
    Path(name): Path<String>,
    Json(new): Json<NewInstallLink>,
) -> ManageResult<(StatusCode, Json<CreatedInstallLink>)> {
    Ok((StatusCode::CREATED, Json(create(&caller, &name, &new).await?)))
}

/// Revoke a site's install link.
#[utoipa::path(delete, path = "/api/v1/sites/{site}/install-link", tag = "sites",
    params(("site" = String, Path, description = "The site's name")),
    responses((status = 204, description = "Revoked"),
              (status = 409, description = "The site has no unused link", body = ApiErrorBody)))]
async fn revoke_install_link(caller: AdminCaller, Path(name): Path<String>) -> ManageResult<StatusCode> {
    install_link::revoke(&caller.store, &name, clock::now()).await?;
    Ok(StatusCode::NO_CONTENT)
}
