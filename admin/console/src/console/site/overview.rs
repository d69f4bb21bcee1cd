//! A site's own page, and the full list of its networks.

use askama::Template;
use axum::extract::{Path, Query};
use quire_admin::bundles::bundles;
use quire_admin::jobs::{JobFilter, job_label, recent_jobs};
use quire_admin::list::{ListPage, SUMMARY_ROWS};
use quire_admin::store::ListScope;
use quire_admin::store::device_query::{DeviceOrder, DeviceQuery};
use quire_coordinator::network::MIN_V4_PREFIX_LEN;
use quire_proto::doubt::DoubtReason;
use quire_proto::upstream::{
    ReportedDoubt, ReportedNetwork, ReportedNode, ReportedPause, ReportedSweep, ReportedTakeover, SiteReport,
};
use quire_web::columns::Column;
use quire_web::list::SortKey;
use quire_web::sweep::{coverage, progress};
use quire_web::topology::{TopologyDiagram, TopologyFacts, UplinkCondition};
use serde::Serialize;

use crate::console::job_view::{self, FollowedJob, JobView};
use crate::console::list::{ListRequest, TableColumn, TableView};
use crate::console::pages::DeviceOnPage;
use crate::console::site::advice::SiteAdvice;
use crate::console::site::wording::{FindingOnPage, reword_takeover};
use crate::console::site::{SiteHeader, SiteResult, render};
use crate::console::{AdminCaller, PageFrame};

/// How many rows the site's own page shows of the lists that have a tab of their own.
const NETWORKS_SHOWN: usize = 10;
const DEVICES_SHOWN: u32 = 10;
const DOUBTS_SHOWN: usize = 3;

/// The columns of `device_row` in `look.html`.
const DEVICE_COLUMNS: [TableColumn; 8] = [
    ("", "Device", ""),
    ("", "Address", "extra"),
    ("", "Serial", "extra"),
    ("", "Location", "extra"),
    ("", "Status", ""),
    ("", "Supplies", ""),
    ("", "Total", "number extra"),
    ("", "Last read", "extra"),
];
const NETWORK_COLUMNS: &[TableColumn] = &[
    ("network", "Network", ""),
    ("label", "State", ""),
    ("devices", "Devices", "number extra"),
    ("swept_at", "Last sweep", "extra"),
    ("", "Actions", "buttons"),
];
const DOUBT_COLUMNS: &[TableColumn] =
    &[("network", "Network", ""), ("heading", "Doubt", ""), ("", "Remedy", "")];
const NETWORK_CSV: &[Column] = &[
    ("NETWORK", "network"),
    ("ZONE", "zone"),
    ("STATE", "state"),
    ("WHY", "why"),
    ("HOPS", "hops"),
    ("DEVICES", "devices"),
    ("SWEPT", "swept_at"),
    ("FOUND", "summary"),
    ("NAME", "name"),
    ("LOCATION", "location"),
];

#[derive(Serialize)]
struct NetworkOnPage {
    #[serde(flatten)]
    line: ReportedNetwork,
    label: String,
    tone: &'static str,
    has_doubt: bool,
    /// What the last sweep found, in one line.
    summary: String,
    /// True where the site has several zones.
    shows_zone: bool,
}

impl NetworkOnPage {
    fn all(head: &SiteHeader) -> Vec<NetworkOnPage> {
        let networks = head.report().map_or(&[][..], |report| &report.networks);
        let shows_zone = head.has_several_zones();
        networks.iter().map(|line| NetworkOnPage::new(line, shows_zone)).collect()
    }

    fn new(line: &ReportedNetwork, shows_zone: bool) -> NetworkOnPage {
        let by_state = match line.state.as_str() {
            "proposed" => ("To decide", "warn"),
            "refused" => ("Refused", "off"),
            "accepted" => ("Accepted", "good"),
            "automatic" => ("Found", "good"),
            _ => ("Configured", "good"),
        };
        let by_doubt = line.doubt.as_ref().map(|doubt| (coverage::heading(doubt), coverage::tone(doubt)));
        let (label, tone) = by_doubt.unwrap_or(by_state);
        let label = label.replace(" node", " collector");

        let summary = quire_web::sweep::summary(&line.last_sweep, &line.devices);
        NetworkOnPage { line: line.clone(), label, tone, has_doubt: by_doubt.is_some(), summary, shows_zone }
    }

    fn is_searched(&self) -> bool {
        !matches!(self.line.state.as_str(), "proposed" | "refused")
    }

    /// Whether the site wants a confirmation before it accepts this network.
    fn is_large(&self) -> bool {
        let length = self.line.network.rsplit_once('/').and_then(|(_, length)| length.parse::<u8>().ok());
        length.is_some_and(|length| length < MIN_V4_PREFIX_LEN)
    }
}

/// A doubt in the dealer's words, in which a node is a collector.
#[derive(Serialize)]
struct DoubtOnPage {
    #[serde(flatten)]
    doubt: ReportedDoubt,
    heading: String,
}

impl DoubtOnPage {
    fn new(reported: &ReportedDoubt) -> DoubtOnPage {
        let reword = |text: &str| text.replace(" node", " collector");

        let mut doubt = ReportedDoubt { fix: reword(&reported.fix), ..reported.clone() };
        // The evidence for other reasons may quote the name of a node or a user.
        if doubt.reason == DoubtReason::Unassigned.as_str() {
            doubt.what = reword(&doubt.what);
        }
        DoubtOnPage { doubt, heading: reword(coverage::heading(reported)) }
    }
}

impl SiteHeader {
    fn has_several_zones(&self) -> bool {
        self.report().is_some_and(|report| report.nodes.windows(2).any(|pair| pair[0].zone != pair[1].zone))
    }

    /// Whether the site has a second collector that could take a drained one's work.
    fn has_several_collectors(&self) -> bool {
        self.report()
            .is_some_and(|report| report.nodes.iter().filter(|node| node.role != "witness").count() > 1)
    }

    fn diagram(&self, report: &SiteReport) -> TopologyDiagram {
        let uplink = match self.site.is_alive() {
            true if self.site.connected => UplinkCondition::Connected,
            true if self.site.checks_in() => UplinkCondition::CheckedIn,
            _ => UplinkCondition::Down,
        };

        TopologyDiagram::new(TopologyFacts {
            nodes: &report.nodes,
            activity: &report.activity,
            uplink: Some(uplink),
            is_stale: uplink == UplinkCondition::Down,
        })
    }

    fn takeovers(&self) -> Vec<ReportedTakeover> {
        self.report().iter().flat_map(|report| &report.timeline).map(reword_takeover).collect()
    }

    fn findings(&self) -> Vec<FindingOnPage> {
        let checks = self.report().and_then(|report| report.doctor.as_ref());
        checks.map(|checks| FindingOnPage::all(&checks.findings)).unwrap_or_default()
    }

    /// Where the user can edit the SNMP credentials; empty for a viewer.
    fn credentials_href(&self) -> String {
        if self.can_operate { self.link("/settings#snmp") } else { String::new() }
    }

    fn sweep(&self) -> Option<&ReportedSweep> {
        self.report()?.sweep.as_ref()
    }

    fn pause(&self) -> Option<&ReportedPause> {
        self.report()?.pause.as_ref()
    }

    /// The progress of the sweep in words.
    fn sweep_text(&self) -> String {
        let Some(sweep) = self.sweep() else { return String::new() };

        let totals = self.report().and_then(|report| report.coverage.as_ref());
        progress::describe_reported(sweep, totals, self.pause().is_some())
    }

    /// `None` if the site has no networks, or its release reports no coverage.
    fn coverage_headline(&self) -> Option<String> {
        let report = self.report().filter(|report| !report.networks.is_empty())?;
        Some(coverage::headline(report.coverage.as_ref()?, report.sweep.is_some()))
    }

    fn doubts(&self) -> &[ReportedDoubt] {
        self.report().map_or(&[][..], |report| &report.doubts)
    }

    fn first_doubts(&self) -> Vec<DoubtOnPage> {
        self.doubts().iter().take(DOUBTS_SHOWN).map(DoubtOnPage::new).collect()
    }

    /// The labels of the kinds of jobs that the site denies.
    fn denied(&self) -> Vec<&str> {
        self.status.jobs.denied.iter().map(|kind| job_label(kind)).collect()
    }
}

fn problem_count(findings: &[FindingOnPage]) -> u64 {
    findings.iter().filter(|finding| finding.is_problem).count() as u64
}

/// The collector with the latest daily backup. RFC 3339 times in UTC sort as text.
fn latest_backup(report: &SiteReport) -> Option<&ReportedNode> {
    report.nodes.iter().filter(|node| !node.backup_at.is_empty()).max_by_key(|node| &node.backup_at)
}

/// A site reports its collectors in the order in which they joined.
fn by_name(report: &SiteReport) -> Vec<&ReportedNode> {
    let mut nodes = Vec::from_iter(&report.nodes);
    nodes.sort_by_cached_key(|node| SortKey::text(&node.name));
    nodes
}

/// How the page shows a collector's state.
struct CollectorStateText<'a> {
    word: &'static str,
    /// The CSS class of `word`.
    tone: &'static str,
    remark: &'a str,
}

fn collector_state(node: &ReportedNode) -> CollectorStateText<'_> {
    let (word, tone, remark) = match (node.alive, node.draining) {
        (false, true) => ("Offline", "bad", "Also drained"),
        (false, false) => ("Offline", "bad", ""),
        _ if !node.trouble.is_empty() => ("Cannot read printers", "bad", node.trouble.as_str()),
        _ if !node.catching_up.is_empty() => ("Catching up", "warn", node.catching_up.as_str()),
        (true, true) => ("Drained", "warn", "Reads no printers until it is resumed"),
        _ if node.role == "witness" => {
            ("Online", "good", "Only helps the others to take over, and reads no printers")
        }
        _ => ("Online", "good", ""),
    };
    CollectorStateText { word, tone, remark }
}

/// The latest support bundle of a site.
struct LatestBundle {
    id: String,
    received_at: String,
}

#[derive(Template)]
#[template(path = "site/overview.html")]
struct SiteOverviewPage {
    frame: PageFrame,
    head: SiteHeader,
    networks: Vec<NetworkOnPage>,
    network_count: usize,
    advice: Option<SiteAdvice>,
    devices: Vec<DeviceOnPage>,
    jobs: Vec<JobView>,
    bundle: Option<LatestBundle>,
}

pub(super) async fn show(
    caller: AdminCaller,
    Path(site): Path<String>,
    Query(followed): Query<FollowedJob>,
) -> SiteResult {
    let head = SiteHeader::load(&caller, &site, "", &followed).await?;
    let name = head.site.name.as_str();

    let scope = ListScope::new(&caller.store, Some(name));
    let latest_jobs = recent_jobs(&scope, &JobFilter::default(), ListPage::first(SUMMARY_ROWS)).await?;

    let mut networks = NetworkOnPage::all(&head);
    let network_count = networks.len();
    networks.truncate(NETWORKS_SHOWN);

    let first_devices = DeviceQuery {
        site: Some(name.to_owned()),
        order: DeviceOrder::Model,
        limit: DEVICES_SHOWN,
        ..DeviceQuery::default()
    };
    let devices = caller.store.devices(&first_devices).await?.iter().map(DeviceOnPage::of).collect();
    let jobs = job_view::views(&caller, latest_jobs).await?;
    let bundle = bundles(&caller.store, Some(name))
        .await?
        .pop()
        .map(|bundle| LatestBundle { id: bundle.id, received_at: bundle.received_at });

    let nodes: Vec<&str> =
        head.report().iter().flat_map(|report| &report.nodes).map(|node| node.name.as_str()).collect();
    let advice = SiteAdvice::of(&caller, &head.site, &nodes);

    render(&SiteOverviewPage {
        frame: caller.frame(),
        head,
        advice,
        networks,
        network_count,
        devices,
        jobs,
        bundle,
    })
}

#[derive(Template)]
#[template(path = "site/networks.html")]
struct SiteNetworksPage {
    frame: PageFrame,
    head: SiteHeader,
    table: TableView<NetworkOnPage>,
}

pub(super) async fn show_networks(
    caller: AdminCaller,
    Path(site): Path<String>,
    Query(followed): Query<FollowedJob>,
    list: ListRequest,
) -> SiteResult {
    let mut head = SiteHeader::load(&caller, &site, "/networks", &followed).await?;
    let table = TableView::new(NetworkOnPage::all(&head), &list, NETWORK_COLUMNS).await?;
    if let Some(file) = table.export("networks", NETWORK_CSV)? {
        return Ok(file);
    }

    head.back = table.address.current_href();
    render(&SiteNetworksPage { frame: caller.frame(), head, table })
}

#[derive(Template)]
#[template(path = "site/coverage.html")]
struct SiteCoveragePage {
    frame: PageFrame,
    head: SiteHeader,
    table: TableView<DoubtOnPage>,
}

pub(super) async fn show_coverage(
    caller: AdminCaller,
    Path(site): Path<String>,
    Query(followed): Query<FollowedJob>,
    list: ListRequest,
) -> SiteResult {
    let head = SiteHeader::load(&caller, &site, "/networks", &followed).await?;
    let doubts = head.doubts().iter().map(DoubtOnPage::new).collect();
    let table = TableView::new(doubts, &list, DOUBT_COLUMNS).await?;
    if let Some(file) = table.export("coverage", coverage::DOUBTS)? {
        return Ok(file);
    }

    render(&SiteCoveragePage { frame: caller.frame(), head, table })
}
