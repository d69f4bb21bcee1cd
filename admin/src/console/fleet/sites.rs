//! The list of sites, with the versions that they run.

use std::collections::{BTreeMap, BTreeSet};

use askama::Template;
use axum::extract::Query;
use axum::response::{Html, IntoResponse as _, Response};
use quire_proto::id::Millis;
use serde::{Deserialize, Serialize};

use crate::clock;
use crate::console::list::{CsvDownload, ListRequest, TableColumn, TableView, natural_key};
use crate::console::{AdminCaller, PageError, PageFrame};
use crate::list::columns::SITES;
use crate::model::SiteLine;
use crate::model::href::{customer_href, site_href};

const SITE_COLUMNS: &[TableColumn] = &[
    ("site", "Site", ""),
    ("customer", "Customer", "extra"),
    ("devices", "Devices", "number extra"),
    ("connection", "Connection", ""),
    ("version", "Version", ""),
    ("last_message", "Last contact", "extra"),
    ("readings", "Readings", "number extra"),
    ("pending", "Not yet uploaded", "number extra"),
    ("alive", "Nodes online", "extra"),
];

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct SiteListFilter {
    /// `problems` leaves out the sites without one.
    show: String,
    /// Only the sites at which a node runs this.
    version: String,
}

/// What the list shows of a site, and so what it is searched and sorted by.
#[derive(Serialize)]
struct SiteOnPage {
    site: String,
    cluster: Option<String>,
    customer: String,
    devices: u64,
    connection: Vec<String>,
    /// Of its leader and its nodes, lowest first.
    version: Vec<String>,
    last_message: Option<u64>,
    readings: u64,
    pending: Option<u64>,
    alive: Option<u64>,
    leader: Option<String>,
    #[serde(skip)]
    line: SiteLine,
}

impl SiteOnPage {
    fn new(line: SiteLine, leader: Option<String>) -> SiteOnPage {
        let mut versions: BTreeSet<String> = line.node_versions.keys().cloned().collect();
        let note = if line.earlier_release { " (first release)" } else { "" };
        versions.extend(
            line.version
                .iter()
                .filter(|version| !version.is_empty())
                .map(|version| format!("{version}{note}")),
        );
        let mut version: Vec<String> = versions.into_iter().collect();
        version.sort_by_cached_key(|version| natural_key(version));
        let mode = line.mode.map(|_| if line.checks_in() { "Normal mode" } else { "ServiceMode" });
        let connection = std::iter::once(line.connection().0).chain(line.other_problems()).chain(mode);
        SiteOnPage {
            site: line.name.clone(),
            cluster: line.cluster.clone().filter(|cluster| *cluster != line.name),
            customer: line.customer.clone(),
            devices: line.devices,
            connection: connection.map(str::to_owned).collect(),
            version,
            last_message: line.last_message.as_ref().and_then(|at| at.parse().ok()).map(|at: Millis| at.0),
            readings: line.readings,
            pending: line.pending,
            alive: line.alive.filter(|_| !line.overdue),
            leader,
            line,
        }
    }

    /// On how many nodes a version runs, where they differ.
    fn nodes_with(&self, version: &str) -> String {
        let nodes = self.line.node_versions.get(version).filter(|_| self.version.len() > 1);
        nodes.map(|nodes| quire_web::counted(nodes, "node")).unwrap_or_default()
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
    troubled: u64,
    alive: usize,
    enrolled: usize,
    devices: u64,
    readings: u64,
    pending: u64,
}

impl SitesPage {
    fn tab_href(&self, show: &str, version: &str) -> String {
        self.table.address.href(&[("q", ""), ("show", show), ("version", version)])
    }
}

pub(super) async fn show(
    caller: AdminCaller,
    list: ListRequest,
    Query(filter): Query<SiteListFilter>,
) -> Result<Response, PageError> {
    let now = clock::now();
    let links = caller.store.links(None).await?;
    let mut leaders: BTreeMap<String, String> =
        links.into_iter().map(|link| (link.site, link.node)).collect();
    let on_page = |line: SiteLine| {
        let leader = leaders.remove(&line.name);
        SiteOnPage::new(line, leader)
    };
    let sites: Vec<SiteOnPage> = list.store().current_sites(now).await?.into_iter().map(on_page).collect();
    let mut versions = BTreeMap::<String, u64>::new();
    for version in sites.iter().flat_map(|site| &site.version) {
        *versions.entry(version.clone()).or_default() += 1;
    }
    let mut versions: Vec<(String, u64)> = versions.into_iter().collect();
    versions.sort_by_cached_key(|(version, _)| std::cmp::Reverse(natural_key(version)));
    let is_shown = |site: &SiteOnPage| {
        (filter.show != "problems" || !site.line.problems.is_empty())
            && (filter.version.is_empty() || site.version.contains(&filter.version))
    };
    let page = SitesPage {
        frame: caller.frame(),
        now,
        versions,
        all: sites.len() as u64,
        troubled: sites.iter().filter(|site| !site.line.problems.is_empty()).count() as u64,
        alive: sites.iter().filter(|site| site.line.is_reporting()).count(),
        enrolled: sites.iter().filter(|site| site.line.state == "enrolled").count(),
        devices: sites.iter().map(|site| site.devices).sum(),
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
