//! The list of sites, with the versions that they run.

use std::collections::{BTreeMap, BTreeSet};

use askama::Template;
use axum::extract::Query;
use axum::response::{Html, IntoResponse as _, Response};
use quire_admin::clock;
use quire_admin::list::columns::SITES;
use quire_admin::model::SiteLine;
use quire_admin::model::href::{customer_href, site_href};
use quire_admin::store::device_query::DeviceQuery;
use quire_proto::id::Millis;
use serde::{Deserialize, Serialize};

use crate::console::list::{CsvDownload, ListRequest, TableColumn, TableView, natural_key};
use crate::console::{AdminCaller, PageError, PageFrame};

const SITE_COLUMNS: &[TableColumn] = &[
    ("site", "Site", ""),
    ("customer", "Customer", "extra"),
    ("connection", "Connection", ""),
    ("last_message", "Last contact", "extra"),
    ("version", "Version", "extra"),
    ("devices", "Devices", "number"),
    ("alive", "Collectors online", "number extra"),
    ("readings", "Readings", "number extra"),
    ("pending", "Not yet uploaded", "number extra"),
];

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct SiteListFilter {
    /// `problems` keeps only the sites with a problem, and `reporting` only those whose readings arrive.
    show: String,
    /// Only the sites at which a node runs this version.
    version: String,
}

/// What the list shows of a site, and so what it is searched and sorted by.
#[derive(Serialize)]
struct SiteOnPage {
    site: String,
    customer: String,
    devices: u64,
    connection: Vec<String>,
    /// The versions of its leader and its nodes, lowest first.
    version: Vec<String>,
    last_message: Option<u64>,
    readings: u64,
    pending: Option<u64>,
    alive: Option<u64>,
    #[serde(skip)]
    line: SiteLine,
}

impl SiteOnPage {
    fn new(line: SiteLine) -> SiteOnPage {
        let mut versions: BTreeSet<String> = line.node_versions.keys().cloned().collect();
        if let Some(version) = line.version.as_ref().filter(|version| !version.is_empty()) {
            versions.insert(version.clone());
        }
        let mut version: Vec<String> = versions.into_iter().collect();
        version.sort_by_cached_key(|version| natural_key(version));

        let mode = line.mode.map(|_| if line.checks_in() { "Normal mode" } else { "ServiceMode" });
        let connection = std::iter::once(line.connection().0).chain(line.other_problems()).chain(mode);
        SiteOnPage {
            site: line.name.clone(),
            customer: line.customer.clone(),
            devices: line.devices,
            connection: connection.map(str::to_owned).collect(),
            version,
            last_message: line.last_message.as_ref().and_then(|at| at.parse().ok()).map(|at: Millis| at.0),
            readings: line.readings,
            pending: line.pending,
            alive: line.alive.filter(|_| !line.overdue),
            line,
        }
    }

    /// The number of nodes that run a version, in words. Empty if the site has only one version.
    fn nodes_with(&self, version: &str) -> String {
        let nodes = self.line.node_versions.get(version).filter(|_| self.version.len() > 1);
        nodes.map(|nodes| quire_web::counted(nodes, "collector")).unwrap_or_default()
    }
}

#[derive(Template)]
#[template(path = "fleet/sites.html")]
struct SitesPage {
    frame: PageFrame,
    now: Millis,
    filter: SiteListFilter,
    table: TableView<SiteOnPage>,
    /// Each version, newest first, and the number of sites that run it.
    versions: Vec<(String, u64)>,
    all: u64,
    with_problems: u64,
    alive: usize,
    /// The length of the device list.
    devices: u64,
    /// How many of those devices are at revoked sites, which have no row.
    revoked_devices: u64,
    /// The devices that are listed beside those, although they have a successor.
    replaced: u64,
    readings: u64,
    pending: u64,
}

impl SitesPage {
    fn tab_href(&self, show: &str) -> String {
        self.table.address.href(&[("q", ""), ("show", show), ("version", "")])
    }

    fn devices_href(&self) -> String {
        self.table.address.at("/devices").without(["q", "show", "version", "sort", "desc", "site", "managed"])
    }

    fn version_choices(&self) -> Vec<(&str, String)> {
        let versions = self.versions.iter().map(|(version, sites)| {
            (version.as_str(), format!("{version}: {}", quire_web::counted(sites, "site")))
        });
        [("", "All".to_owned())].into_iter().chain(versions).collect()
    }
}

/// Each version, newest first, and the number of sites that run it.
fn count_versions(sites: &[SiteOnPage]) -> Vec<(String, u64)> {
    let mut counts = BTreeMap::<String, u64>::new();
    for version in sites.iter().flat_map(|site| &site.version) {
        *counts.entry(version.clone()).or_default() += 1;
    }

    let mut versions: Vec<(String, u64)> = counts.into_iter().collect();
    versions.sort_by_cached_key(|(version, _)| std::cmp::Reverse(natural_key(version)));
    versions
}

pub(super) async fn show(
    caller: AdminCaller,
    list: ListRequest,
    Query(filter): Query<SiteListFilter>,
) -> Result<Response, PageError> {
    let now = clock::now();
    let sites: Vec<SiteOnPage> =
        list.store().current_sites(now).await?.into_iter().map(SiteOnPage::new).collect();

    let device_query = DeviceQuery { customer: list.scope.customer, ..DeviceQuery::default() };
    let replaced: u64 = sites.iter().map(|site| site.line.replaced).sum();
    let devices = caller.store.count_devices(&device_query).await?.saturating_sub(replaced);

    let is_shown = |site: &SiteOnPage| {
        (filter.show != "problems" || !site.line.problems.is_empty())
            && (filter.show != "reporting" || site.line.is_reporting())
            && (filter.version.is_empty() || site.version.contains(&filter.version))
    };
    let page = SitesPage {
        frame: caller.frame(),
        now,
        versions: count_versions(&sites),
        all: sites.len() as u64,
        with_problems: sites.iter().filter(|site| !site.line.problems.is_empty()).count() as u64,
        alive: sites.iter().filter(|site| site.line.is_reporting()).count(),
        devices,
        replaced,
        revoked_devices: devices.saturating_sub(sites.iter().map(|site| site.devices).sum()),
        readings: sites.iter().map(|site| site.readings).sum(),
        pending: sites.iter().filter_map(|site| site.pending).sum(),
        table: TableView::new(sites.into_iter().filter(is_shown).collect(), &list, SITE_COLUMNS).await?,
        filter,
    };

    if list.address.is_csv() {
        let lines: Vec<&SiteLine> = page.table.all_rows().iter().map(|site| &site.line).collect();
        return CsvDownload::of(list.store(), "sites", SITES, &lines);
    }
    Ok(Html(page.render()?).into_response())
}
