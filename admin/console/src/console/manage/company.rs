//! The page and the API for the company's name, public address and time zone. The first admin starts on this page.

use askama::Template;
use axum::Json;
use axum::extract::{Form, State};
use quire_admin::billing::schedule::set_time_zone;
use quire_admin::data_dir::SETTINGS_FILE;
use quire_admin::delivery::relay::checked_mailbox;
use quire_admin::link::connect_string::{PublicAddress, recorded_address};
use quire_admin::model::{ActionError, period};
use quire_admin::store::AdminStore;
use quire_web::Notice;
use quire_web::routes;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::console::error::ManageResult;
use crate::console::pages::{FormResult, render, render_again};
use crate::console::{AdminCaller, AdminConsoleState, PageFrame, RouteAccess, RouteTable};

const HREF: &str = "/company";
const MAX_NAME_CHARS: usize = 100;

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get(HREF, RouteAccess::Admin, show)
        .post(HREF, RouteAccess::Admin, submit)
        .api(RouteAccess::Admin, routes!(get_company, put_company))
}

#[serde_with::skip_serializing_none]
#[derive(Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct CompanySettings {
    /// The name that customers see. Empty until it is set.
    company: String,
    /// Where new sites connect: `HOST` or `HOST:PORT`.
    public_address: String,
    /// The time zone of days and billing periods, such as `Europe/Berlin`.
    time_zone: String,
    /// Where answers to mail go. An empty text removes it; without the key, it stays.
    reply_to: Option<String>,
}

/// Whether the server was started with this option, which then takes precedence over the stored value.
fn is_set_by_option(store: &AdminStore, option: &str) -> bool {
    let options = std::fs::read_to_string(store.dir.join(SETTINGS_FILE)).unwrap_or_default();
    options.lines().any(|line| line.split_once('=').is_some_and(|(name, _)| name == option))
}

async fn load(console: &AdminConsoleState, caller: &AdminCaller) -> Result<CompanySettings, ActionError> {
    let store = &caller.store;
    let dealer = store.dealer().await?;
    let stored = dealer.public_host.filter(|_| !is_set_by_option(store, "QUIRE_PUBLIC_ADDRESS"));

    Ok(CompanySettings {
        company: dealer.company.unwrap_or_default(),
        public_address: stored.unwrap_or_else(|| public_address(console, caller).authority().to_owned()),
        time_zone: store.zone().iana_name().unwrap_or("UTC").to_owned(),
        reply_to: dealer.reply_to,
    })
}

/// The address to which new sites connect. If the server has none configured, its host is the one by which the caller
/// reached the console.
pub(in crate::console) fn public_address(console: &AdminConsoleState, caller: &AdminCaller) -> PublicAddress {
    public_address_at(console, &caller.store.dir, caller.console_url())
}

/// Like [`public_address`], for a visitor without a login.
pub(in crate::console) fn public_address_at(
    console: &AdminConsoleState,
    dir: &std::path::Path,
    console_url: &str,
) -> PublicAddress {
    let recorded = recorded_address(dir);

    // Only an address that was derived from the listener is replaced, and never by a loopback host.
    let from_browser = || {
        let port = console.link_port?;
        if recorded != PublicAddress::of_listener(([0; 4], port).into()) {
            return None;
        }

        let url: axum::http::Uri = console_url.parse().ok()?;
        let host = url.host().filter(|host| !quire_web::is_loopback_host(host))?;
        format!("{host}:{port}").parse().ok()
    };

    from_browser().unwrap_or(recorded)
}

/// Validates and stores the settings, and returns the new public address.
async fn save(store: &AdminStore, new: &CompanySettings) -> Result<PublicAddress, ActionError> {
    store.require_all_customers("change the company's settings")?;

    let company = new.company.trim();
    if !(1..=MAX_NAME_CHARS).contains(&company.chars().count()) || company.contains(char::is_control) {
        let why = format!("company: enter a name of up to {MAX_NAME_CHARS} characters, on one line");
        return Err(ActionError::invalid_field("company", why));
    }
    let address: PublicAddress = new
        .public_address
        .parse()
        .map_err(|why| ActionError::invalid_field("public_address", format!("public address: {why}")))?;
    let zone = period::parse_time_zone(new.time_zone.trim())
        .map_err(|why| ActionError::invalid_field("time_zone", why))?;
    let reply_to = match new.reply_to.as_deref().map(str::trim) {
        None => store.dealer().await?.reply_to,
        Some("") => None,
        Some(typed) => {
            Some(checked_mailbox(typed).map_err(|error| error.in_field("reply_to"))?.email.to_string())
        }
    };

    for (field, what, option, differs) in [
        ("public_address", "public address", "QUIRE_PUBLIC_ADDRESS", address != recorded_address(&store.dir)),
        ("time_zone", "time zone", "QUIRE_TIME_ZONE", zone.iana_name() != store.zone().iana_name()),
    ] {
        if differs && is_set_by_option(store, option) {
            let why = format!("the {what} is set by the server's option {option}: change or remove it there");
            return Err(ActionError::invalid_field(field, why));
        }
    }

    set_time_zone(store, &zone).await?;
    store.set_dealer(company, address.authority(), reply_to.as_deref()).await?;

    // Other servers pick up the address within a second.
    if let Err(error) = address.record(&store.dir) {
        tracing::warn!(
            %error,
            dir = %store.dir.display(),
            "cannot write the public address to the data directory: commands may print the old one. Check \
             the directory's permissions and free space"
        );
    }
    Ok(address)
}

#[derive(Template)]
#[template(path = "manage/company.html")]
struct CompanyPage {
    frame: PageFrame,
    typed: CompanySettings,
    problem: String,
}

impl CompanyPage {
    fn address_warning(&self) -> Option<String> {
        self.typed.public_address.parse::<PublicAddress>().ok()?.warning()
    }

    /// The value and the label of each option of the time zone field.
    fn zones(&self) -> Vec<(String, String)> {
        const AREAS: [&str; 8] =
            ["Africa/", "America/", "Asia/", "Atlantic/", "Australia/", "Europe/", "Indian/", "Pacific/"];

        let names = jiff::tz::db().available().map(|name| name.to_string());
        let names = names.filter(|name| AREAS.iter().any(|area| name.starts_with(area)));
        let names: std::collections::BTreeSet<_> =
            names.chain(["UTC".to_owned(), self.typed.time_zone.clone()]).collect();

        names.into_iter().map(|name| (name.clone(), name.replace('_', " "))).collect()
    }
}

async fn show(State(console): State<AdminConsoleState>, caller: AdminCaller) -> FormResult {
    render(&CompanyPage {
        frame: caller.frame(),
        typed: load(&console, &caller).await?,
        problem: String::new(),
    })
}

async fn submit(caller: AdminCaller, Form(typed): Form<CompanySettings>) -> FormResult {
    match save(&caller.store, &typed).await {
        Ok(address) => {
            // The page stays open while it has a warning to show.
            let next = if address.warning().is_some() { HREF } else { "/" };
            Ok(Notice::success("Saved the company's settings.").redirect(next))
        }
        Err(error) => render_again(error, |problem| CompanyPage { frame: caller.frame(), typed, problem }),
    }
}

/// Get the company's name, public address and time zone.
#[utoipa::path(get, path = "/api/v1/company", tag = "company",
    responses((status = 200, description = "The settings", body = CompanySettings)))]
async fn get_company(
    State(console): State<AdminConsoleState>,
    caller: AdminCaller,
) -> ManageResult<Json<CompanySettings>> {
    Ok(Json(load(&console, &caller).await?))
}

/// Set the company's name, public address and time zone. Connected sites keep their address, and final bills their time zone.
/// Needs an admin of all customers.
#[utoipa::path(put, path = "/api/v1/company", tag = "company", request_body = CompanySettings,
    responses((status = 200, description = "The stored settings", body = CompanySettings)))]
async fn put_company(
    State(console): State<AdminConsoleState>,
    caller: AdminCaller,
    Json(new): Json<CompanySettings>,
) -> ManageResult<Json<CompanySettings>> {
    save(&caller.store, &new).await?;
    Ok(Json(load(&console, &caller).await?))
}
