//! The pages about all sites (the overview, alerts and usage), the error page, and the addresses of pages. Pages are
//! rendered on the server from `templates/`.
//!
//! All text from a device or a site reaches a page through a template, which escapes it.

pub(super) mod usage;

use askama::Template;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse as _, Response};
use quire_proto::id::Millis;
use quire_web::JsonRow;
use serde::{Deserialize, Serialize};

use crate::cli::columns::{ALERTS, SITES};
use crate::clock;
use crate::console::listing::{DeviceLine, DeviceQuery, LinkLine, SiteLine};
use crate::console::table::{TableColumn, TableQuery, TableView, csv_download};
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable};
use crate::store::alerts::AlertLine;

/// Alerts on one page.
const ROWS_PER_PAGE: u32 = 100;

pub(crate) type PageResult = Result<Html<String>, PageError>;

pub(crate) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/", RouteAccess::Viewer, overview)
        .get("/alerts", RouteAccess::Viewer, alerts)
        .get("/usage", RouteAccess::Viewer, usage::show)
        .get("/usage.csv", RouteAccess::Viewer, usage::download_csv)
}

#[derive(Template)]
#[template(path = "overview.html")]
struct OverviewPage {
    frame: PageFrame,
    now: Millis,
    table: TableView<SiteOnPage>,
    alive: usize,
    enrolled: usize,
    devices: u64,
    readings: u64,
    pending: u64,
    alerts: u64,
    conflicts: u64,
}

const SITE_COLUMNS: &[TableColumn] = &[
    ("site", "Site", ""),
    ("customer", "Customer", "extra"),
    ("devices", "Devices", "number"),
    ("overdue", "Connection", ""),
    ("last_message", "Last contact", "extra"),
    ("readings", "Readings", "number extra"),
    ("pending", "Not yet uploaded", "number extra"),
    ("alive", "Nodes online", "extra"),
];

#[derive(Serialize)]
struct SiteOnPage {
    #[serde(flatten)]
    line: SiteLine,
    #[serde(skip)]
    link: Option<LinkLine>,
    /// Nobody can use its code any more.
    is_late: bool,
    #[serde(skip)]
    href: String,
}

async fn overview(caller: AdminCaller, Query(query): Query<TableQuery>) -> Result<Response, PageError> {
    let (mut links, now) = (caller.store.links(None).await?, clock::now());
    let (revoked, all): (Vec<SiteLine>, Vec<SiteLine>) =
        caller.store.sites(now).await?.into_iter().partition(|site| site.state == "revoked");
    let mut sites = Vec::new();
    for mut line in all {
        // What a site that was added anew had goes on.
        for former in revoked.iter().filter(|former| former.folded == line.folded) {
            line.readings += former.readings;
            line.devices += former.devices;
        }
        let link = links.iter().position(|link| link.site == line.name).map(|at| links.swap_remove(at));
        let until: Option<Millis> = line.code_expires_at.as_ref().and_then(|at| at.parse().ok());
        let is_late = until.is_some_and(|until| until < now);
        sites.push(SiteOnPage { href: site_href(&line.name), line, link, is_late });
    }
    let page = OverviewPage {
        frame: caller.frame(),
        now,
        alive: sites.iter().filter(|site| site.line.is_alive()).count(),
        enrolled: sites.iter().filter(|site| site.line.state == "enrolled").count(),
        devices: sites.iter().map(|site| site.line.devices).sum(),
        readings: sites.iter().map(|site| site.line.readings).sum(),
        pending: sites.iter().filter_map(|site| site.line.pending).sum(),
        alerts: caller.store.count_open_alerts().await?,
        conflicts: caller.store.count_conflicts().await?,
        table: TableView::new(sites, query, SITE_COLUMNS),
    };
    page.table.export("sites", SITES)?.map_or_else(|| Ok(Html(page.render()?).into_response()), Ok)
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct AlertQuery {
    site: Option<String>,
    q: String,
    page: u32,
    /// `csv` downloads all matching alerts.
    format: String,
}

#[derive(Template)]
#[template(path = "alerts.html")]
struct AlertsPage {
    frame: PageFrame,
    now: Millis,
    query: AlertQuery,
    count: u64,
    alerts: Vec<AlertLine>,
    has_more: bool,
}

impl AlertsPage {
    /// The address of this page of the list, or of one beside it.
    fn href(&self, step: i32) -> String {
        let site = self.query.site.as_deref().map(|site| format!("site={}&", percent_encode(site)));
        let page = self.query.page.saturating_add_signed(step);
        format!("?{}q={}&page={page}", site.unwrap_or_default(), percent_encode(&self.query.q))
    }
}

async fn alerts(caller: AdminCaller, Query(mut query): Query<AlertQuery>) -> Result<Response, PageError> {
    let site = query.site.as_deref();
    if let Some(site) = site
        && !caller.store.knows_site(site).await?
    {
        return Err(PageError::NotFound);
    }
    if query.format == "csv" {
        return csv_download(
            "alerts",
            ALERTS,
            &caller.store.search_alerts(site, &query.q, i64::MAX, 0).await?,
        );
    }
    query.page = query.page.min(100_000);
    // One more than is shown says whether there is a next page.
    let (limit, offset) = (i64::from(ROWS_PER_PAGE) + 1, query.page * ROWS_PER_PAGE);
    let mut alerts = caller.store.search_alerts(site, &query.q, limit, offset).await?;
    let has_more = alerts.len() > ROWS_PER_PAGE as usize;
    alerts.truncate(ROWS_PER_PAGE as usize);
    let count = caller.store.count_open_alerts().await?;
    let page = AlertsPage { frame: caller.frame(), now: clock::now(), query, count, alerts, has_more };
    Ok(Html(page.render()?).into_response())
}

/// A line about a device, with the address of its page.
pub(super) struct DeviceOnPage {
    pub(super) row: JsonRow,
    pub(super) href: String,
}

impl DeviceOnPage {
    pub(super) fn of(line: &DeviceLine) -> DeviceOnPage {
        DeviceOnPage { href: device_href(&line.site, &line.id), row: JsonRow::of(line) }
    }
}

#[derive(Template)]
#[template(path = "failure.html")]
struct ErrorPage<'a> {
    title: &'static str,
    text: &'a str,
}

/// Renders the page that reports an error.
pub(crate) fn error_page(status: StatusCode, text: &str) -> Html<String> {
    let title = match status {
        StatusCode::NOT_FOUND => "Page not found",
        StatusCode::FORBIDDEN => "Not allowed",
        _ if status.is_server_error() => "The Web Admin has a problem",
        _ => "That did not work",
    };
    Html(ErrorPage { title, text }.render().unwrap_or_default())
}

/// The latest registration of a site in the caller's scope.
pub(crate) async fn find_site(caller: &AdminCaller, name: &str) -> Result<SiteLine, PageError> {
    Ok(caller.store.site(name, clock::now()).await?)
}

/// A site's device by its id, also if it has left the reports.
pub(super) async fn find_device(
    caller: &AdminCaller,
    site: &str,
    id: &str,
) -> Result<Option<DeviceLine>, PageError> {
    let (site, id) = (Some(site.to_owned()), Some(id.to_owned()));
    Ok(caller.store.devices(&DeviceQuery { site, id, limit: 1, ..DeviceQuery::default() }).await?.pop())
}

pub(crate) fn customer_href(customer: &str) -> String {
    format!("/customers/{}", percent_encode(customer))
}

pub(crate) fn site_href(site: &str) -> String {
    format!("/sites/{}", percent_encode(site))
}

pub(crate) fn device_href(site: &str, device: &str) -> String {
    format!("{}/devices/{}", site_href(site), percent_encode(device))
}

/// Percent-encodes one path segment or one query value (RFC 3986).
pub(crate) fn percent_encode(text: &str) -> String {
    let mut out = String::new();
    for octet in text.bytes() {
        if octet.is_ascii_alphanumeric() || b"-._~".contains(&octet) {
            out.push(char::from(octet));
        } else {
            out.push_str(&format!("%{octet:02X}"));
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_encoded() {
        assert_eq!(percent_encode("a b/ü"), "a%20b%2F%C3%BC");
    }
}
