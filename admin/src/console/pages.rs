//! HTML pages of the console: sites, a site's devices, one device, alerts and usage. They are rendered on the
//! server from `templates/`.
//!
//! All text from a device or a site reaches a page through a template, which escapes it.

pub(super) mod usage;

use askama::Template;
use axum::extract::{Path, Query};
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse as _, Redirect, Response};
use quire_proto::id::Millis;
use quire_web::{Chart, JsonRow};
use serde::{Deserialize, Serialize};

use crate::cli::columns::SITES;
use crate::clock;
use crate::console::listing::{DeviceOrder, DeviceQuery, LinkLine, SiteLine};
use crate::console::table::{TableColumn, TableQuery, TableView};
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable};
use crate::store::alerts::AlertLine;

/// Devices or alerts on one page.
const ROWS_PER_PAGE: u32 = 100;
/// Readings on a device's page. A month of hourly readings would be too long to read.
const MAX_HISTORY_ROWS: u32 = 100;

pub(crate) type PageResult = Result<Html<String>, PageError>;

pub(crate) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/", RouteAccess::Viewer, overview)
        .get("/alerts", RouteAccess::Viewer, alerts)
        .get("/usage", RouteAccess::Viewer, usage::show)
        .get("/usage.csv", RouteAccess::Viewer, usage::download_csv)
        .get("/sites/{site}", RouteAccess::Viewer, devices)
        .get("/sites/{site}/devices/{device}", RouteAccess::Viewer, device)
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
    ("overdue", "Link", ""),
    ("last_message", "Last message", "extra"),
    ("readings", "Readings", "number extra"),
    ("pending", "Not yet uploaded", "number extra"),
    ("alive", "Nodes alive", "extra"),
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
struct AlertQuery {
    site: Option<String>,
    #[serde(default)]
    page: u32,
}

#[derive(Template)]
#[template(path = "alerts.html")]
struct AlertsPage {
    frame: PageFrame,
    now: Millis,
    site: Option<String>,
    count: u64,
    alerts: Vec<AlertOnPage>,
    earlier: Option<String>,
    later: Option<String>,
}

struct AlertOnPage {
    line: AlertLine,
    /// The site's name as a query holds it.
    site_query: String,
    /// Of the device's page.
    href: Option<String>,
}

async fn alerts(caller: AdminCaller, Query(query): Query<AlertQuery>) -> PageResult {
    if let Some(site) = &query.site
        && !caller.store.knows_site(site).await?
    {
        return Err(PageError::NotFound);
    }
    let page = query.page.min(100_000);
    // One more than is shown says whether there is a next page.
    let (limit, offset) = (i64::from(ROWS_PER_PAGE) + 1, page * ROWS_PER_PAGE);
    let mut lines = caller.store.alerts(query.site.as_deref(), limit, offset).await?;
    let more = lines.len() > ROWS_PER_PAGE as usize;
    lines.truncate(ROWS_PER_PAGE as usize);
    let narrowed =
        query.site.as_deref().map(|site| format!("site={}&", percent_encode(site))).unwrap_or_default();
    let href = |page: u32| format!("?{narrowed}page={page}");
    let on_page = |line: AlertLine| AlertOnPage {
        site_query: percent_encode(&line.site),
        href: (!line.device.is_empty()).then(|| device_href(&line.site, &line.device)),
        line,
    };
    let page = AlertsPage {
        frame: caller.frame(),
        now: clock::now(),
        count: caller.store.count_open_alerts().await?,
        alerts: lines.into_iter().map(on_page).collect(),
        earlier: page.checked_sub(1).map(href),
        later: more.then(|| href(page + 1)),
        site: query.site,
    };
    Ok(Html(page.render()?))
}

#[derive(Debug, Default, Deserialize)]
struct ListQuery {
    #[serde(default)]
    q: String,
    #[serde(default)]
    sort: String,
    #[serde(default)]
    desc: bool,
    #[serde(default)]
    page: u32,
}

#[derive(Template)]
#[template(path = "devices.html")]
struct DevicesPage {
    frame: PageFrame,
    now: Millis,
    site: SiteLine,
    link: Option<LinkLine>,
    /// Address and name of the site as which the cluster of a revoked one goes on.
    successor: Option<(String, String)>,
    privacy: crate::privacy::SitePrivacy,
    query: ListQuery,
    heads: Vec<ColumnHeader>,
    devices: Vec<DeviceOnPage>,
    total: u64,
    from: u64,
    to: u64,
    earlier: Option<String>,
    later: Option<String>,
}

/// A column header: its link, and how the list is sorted now.
struct ColumnHeader {
    text: &'static str,
    href: String,
    sorted: &'static str,
    class: &'static str,
}

struct DeviceOnPage {
    row: JsonRow,
    href: String,
}

/// Sort key in URLs, label and CSS class of each column of `device_row` in `look.html`.
const DEVICE_COLUMNS: [(&str, &str, &str); 8] = [
    ("model", "Device", ""),
    ("address", "Address", "extra"),
    ("serial", "Serial", "extra"),
    ("location", "Location", "extra"),
    ("status", "Status", ""),
    ("supplies", "Supplies", ""),
    ("total", "Total", "number extra"),
    ("metered", "Read", "extra"),
];

async fn devices(
    caller: AdminCaller,
    Path(site): Path<String>,
    Query(query): Query<ListQuery>,
) -> PageResult {
    let site = find_site(&caller, &site).await?;
    let order = DeviceOrder::ALL.iter().find(|(word, _)| *word == query.sort);
    let mut narrowed = DeviceQuery {
        site: Some(site.name.clone()),
        text: Some(query.q.trim().to_owned()).filter(|text| !text.is_empty()),
        order: order.map_or(DeviceOrder::Model, |(_, order)| *order),
        descending: query.desc,
        limit: ROWS_PER_PAGE,
        ..DeviceQuery::default()
    };
    let total = caller.store.count_devices(&narrowed).await?;
    // Where devices left, the last page is an earlier one.
    let page = query.page.min(last_page(total));
    narrowed.offset = page.saturating_mul(ROWS_PER_PAGE);
    let lines = caller.store.devices(&narrowed).await?;
    let from = u64::from(narrowed.offset);
    let to = from + lines.len() as u64;
    let list = |sort: &str, desc: bool, page: u32| {
        format!("?q={}&sort={sort}&desc={desc}&page={page}", percent_encode(&query.q))
    };
    let sort = order.map_or("model", |(word, _)| *word);
    let heads = DEVICE_COLUMNS.iter().map(|(word, text, class)| {
        let is_sorted = *word == sort;
        let sorted = if !is_sorted {
            "none"
        } else if query.desc {
            "descending"
        } else {
            "ascending"
        };
        ColumnHeader { text, href: list(word, is_sorted && !query.desc, 0), sorted, class }
    });
    let successor = caller.store.successor(site.key).await?;
    let page = DevicesPage {
        privacy: caller.store.site_privacy_by_name(&site.name).await?,
        frame: caller.frame(),
        now: clock::now(),
        link: caller.store.links(Some(&site.name)).await?.pop(),
        successor: successor.map(|name| (site_href(&name), name)),
        heads: heads.collect(),
        earlier: page.checked_sub(1).map(|page| list(sort, query.desc, page)),
        later: (to < total).then(|| list(sort, query.desc, page + 1)),
        devices: lines
            .iter()
            .map(|line| DeviceOnPage { href: device_href(&line.site, &line.id), row: JsonRow::of(line) })
            .collect(),
        total,
        from: if to > from { from + 1 } else { from },
        to,
        site,
        query,
    };
    Ok(Html(page.render()?))
}

/// The page that has the last of so many devices.
fn last_page(devices: u64) -> u32 {
    u32::try_from(devices.saturating_sub(1) / u64::from(ROWS_PER_PAGE)).unwrap_or(u32::MAX)
}

#[derive(Template)]
#[template(path = "device.html")]
struct DevicePage {
    frame: PageFrame,
    now: Millis,
    /// Its site is: what it said last still holds.
    alive: bool,
    device: JsonRow,
    site_href: String,
    readings: Vec<JsonRow>,
    chart: Option<Chart>,
}

async fn device(
    caller: AdminCaller,
    Path((site, id)): Path<(String, String)>,
) -> Result<Response, PageError> {
    let site = find_site(&caller, &site).await?;
    if let Some(name) = caller.store.successor(site.key).await? {
        return Ok(Redirect::to(&device_href(&name, &id)).into_response());
    }
    let name = Some(site.name.clone());
    let query = DeviceQuery { site: name, id: Some(id.clone()), limit: 1, ..DeviceQuery::default() };
    let Some(device) = caller.store.devices(&query).await?.pop() else {
        let id = caller.store.merged_into(&site.name, &id).await?.ok_or(PageError::NotFound)?;
        return Ok(Redirect::to(&device_href(&site.name, &id)).into_response());
    };
    let history = caller.store.history(&site.name, &device.id, MAX_HISTORY_ROWS).await?;
    let readings: Vec<JsonRow> = history.iter().map(JsonRow::of).collect();
    let page = DevicePage {
        frame: caller.frame(),
        now: clock::now(),
        alive: site.is_alive(),
        site_href: site_href(&site.name),
        device: JsonRow::of(&device),
        chart: Chart::from_readings(&readings),
        readings,
    };
    Ok(Html(page.render()?).into_response())
}

#[derive(Template)]
#[template(path = "failure.html")]
struct ErrorPage<'a> {
    code: u16,
    text: &'a str,
}

/// Renders the page that reports an error.
pub(crate) fn error_page(status: StatusCode, text: &str) -> Html<String> {
    Html(ErrorPage { code: status.as_u16(), text }.render().unwrap_or_default())
}

/// The latest registration of a site in the caller's scope.
pub(crate) async fn find_site(caller: &AdminCaller, name: &str) -> Result<SiteLine, PageError> {
    Ok(caller.store.site(name, clock::now()).await?)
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
    fn a_device_is_shown_as_on_site() {
        let now = Millis(1_700_000_000_000);
        let read_at = Millis(now.0 - 180_000).rfc3339();
        let device = JsonRow(
            serde_json::json!({"site": "<b>", "model": "C650", "status": "stopped", "metered_at": read_at,
            "counters": {"total": 1234}, "supplies": [{"name": "Waste", "state": "some"}]}),
        );
        let site_href = "/sites/%3Cb%3E".to_owned();
        let page = DevicePage {
            frame: PageFrame::default(),
            now,
            alive: true,
            device,
            site_href,
            readings: Vec::new(),
            chart: None,
        };
        let html = page.render().unwrap();
        for text in ["3 min ago", "1\u{202f}234", r#"class="state bad">stopped"#, "some left", "&#60;b&#62;"]
        {
            assert!(html.contains(text), "{text} is not in {html}");
        }
    }

    #[test]
    fn no_page_is_behind_the_last_device() {
        assert_eq!([0, 1, 100, 101].map(last_page), [0, 0, 0, 1]);
    }

    #[test]
    fn paths_are_encoded() {
        assert_eq!(percent_encode("a b/ü"), "a%20b%2F%C3%BC");
    }
}
