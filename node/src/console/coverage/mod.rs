//! The coverage of the search in the API: its summary, its doubts, and the firewall rules that may end them.

pub(crate) mod marks;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use quire_cluster::Cluster;
use quire_coordinator::discovery::communities::{has_several_communities, ranges_lacking_communities};
use quire_coordinator::doubts::SiteCoverage;
use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableError;
use quire_proto::input::HostPort;
use quire_proto::store::Member;
use quire_proto::upstream::ReportedDoubt;
use quire_web::columns::Column;
use quire_web::sweep::coverage::headline;
use quire_web::{counted, routes};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::ConsoleState;
use super::api::DocumentedRoutes;
use super::control::{ApiError, JsonResult};
use super::listing::list_response;
use super::objects::StatusObject;

pub(crate) const FIREWALL_RULES: &[Column] = &[
    ("SOURCE", "source"),
    ("DESTINATION", "destination"),
    ("PROTOCOL", "protocol"),
    ("PORT", "port"),
    ("NODE", "node"),
    ("REASON", "reason"),
];

pub(super) fn listing_routes() -> DocumentedRoutes {
    DocumentedRoutes::new()
        .routes(routes!(list_doubts))
        .routes(routes!(get_coverage_summary))
        .routes(routes!(list_firewall_rules))
        .merge(marks::listing_routes())
}

/// What the search has found.
#[derive(Deserialize, Serialize, ToSchema)]
pub(crate) struct CoverageSummary {
    /// The numbers below in words.
    pub(crate) summary: String,
    /// Those in the searched networks, without retired and expired ones.
    printers: u64,
    /// The address ranges with a sign of life. Each is at most a /24.
    live_networks: u64,
    /// The networks with a doubt.
    doubtful_networks: u64,
    /// The address ranges to which several communities apply, and whose latest search has not sent all of them.
    ranges_lacking_communities: u64,
    /// Whether a sweep is due or running.
    pub(crate) searching: bool,
}

/// Traffic that a firewall stops, or may stop.
#[derive(Serialize, ToSchema)]
pub(super) struct MissingFirewallRule {
    /// The node's address in the cluster.
    source: String,
    /// A prefix.
    destination: String,
    /// `udp`, or `icmp` for the pings that a search with several communities needs.
    protocol: &'static str,
    /// Null for `icmp`.
    port: Option<u16>,
    node: String,
    /// That of the doubt.
    reason: &'static str,
}

/// The coverage, with what is needed to show it.
pub(super) struct CoverageView {
    pub(super) coverage: SiteCoverage,
    pub(super) settings: Arc<Settings>,
    pub(super) status: StatusObject,
    members: Vec<Member>,
    ranges_lacking_communities: u64,
}

impl CoverageView {
    /// Reads all units, away from the runtime's threads.
    pub(super) async fn load(state: &ConsoleState) -> Result<CoverageView, ApiError> {
        let cluster = state.cluster.clone();
        let read = tokio::task::spawn_blocking(move || CoverageView::read(&cluster));
        Ok(read.await.map_err(ApiError::internal)??)
    }

    fn read(cluster: &Cluster) -> Result<CoverageView, TableError> {
        // The status comes first, so that a search does not count as ended before its last doubts are known.
        let mut status = StatusObject::of(cluster)?;
        let settings = cluster.settings().ok().flatten().unwrap_or_default();
        let tables = cluster.view();

        let units = rows::units(&tables)?;
        let coverage = SiteCoverage::assess(&tables, &settings, &units, &[])?;
        let ranges_lacking_communities = ranges_lacking_communities(&tables, &settings, &units)?;
        status.sweeps = status.sweeps.with_totals(&coverage.totals, status.quorum);
        Ok(CoverageView {
            coverage,
            settings,
            status,
            members: rows::members(&tables)?,
            ranges_lacking_communities,
        })
    }

    pub(super) fn summary(&self) -> CoverageSummary {
        let totals = &self.coverage.totals;
        let searching = self.status.sweeps.units > 0;

        CoverageSummary {
            summary: if self.status.units == 0 {
                "No network is searched yet.".to_owned()
            } else {
                format!(
                    "{}{}{}",
                    headline(totals, searching),
                    self.lacking_communities(),
                    self.search_times()
                )
            },
            printers: totals.printers,
            live_networks: totals.live_networks,
            doubtful_networks: totals.doubtful_networks,
            ranges_lacking_communities: self.ranges_lacking_communities,
            searching,
        }
    }

    /// Warns of the printers that have another community than their range has had. Empty if all ranges have had all.
    fn lacking_communities(&self) -> String {
        let ranges = match self.ranges_lacking_communities {
            0 => return String::new(),
            1 => "1 address range has".to_owned(),
            ranges => format!("{} have", counted(&ranges, "address range")),
        };
        format!(
            " {ranges} not had all communities, so a printer there that ignores ping may be missing. \
             A sweep that you request for a network up to a /16 sends them all."
        )
    }

    /// Warns of the printers that a search at fixed times misses. Empty while it goes round the clock.
    fn search_times(&self) -> String {
        let discovery = &self.settings.discovery;
        let schedule = &discovery.schedule;
        if discovery.between_sweeps {
            return String::new();
        }
        format!(
            " Quire searches only at these times: {schedule} ({}). A printer that is off then is not found.",
            schedule.time_zone().name()
        )
    }

    /// One rule for each node and destination, in the order of the destinations.
    pub(super) fn firewall_rules(&self) -> Vec<MissingFirewallRule> {
        let mut paths = BTreeMap::new();
        for doubt in &self.coverage.doubts {
            for (node, destination) in doubt.blocked_paths() {
                paths.entry((destination, node)).or_insert(doubt.reason());
            }
        }

        // With several communities, a range that does not answer ping may not get its own.
        let discovery = &self.settings.discovery;
        let needs_ping = discovery.ping && has_several_communities(&self.settings);
        let traffic = [("udp", Some(discovery.port))].into_iter().chain(needs_ping.then_some(("icmp", None)));

        let mut rules = Vec::new();
        for ((destination, node), reason) in paths {
            let Some(member) = self.members.iter().find(|member| member.id == node.0) else { continue };
            rules.extend(traffic.clone().map(|(protocol, port)| MissingFirewallRule {
                source: HostPort::split(&member.address).bare_host().to_owned(),
                destination: destination.to_string(),
                protocol,
                port,
                node: member.name.clone(),
                reason: reason.as_str(),
            }));
        }
        rules
    }
}

/// List the networks in which printers may be missing, each with its reason and remedy.
#[utoipa::path(get, path = "/api/v1/coverage", tag = "networks",
    responses((status = 200, description = "Doubts, likeliest first", body = [ReportedDoubt])))]
async fn list_doubts(
    State(state): State<Arc<ConsoleState>>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let view = CoverageView::load(&state).await?;
    let doubts = view.coverage.doubts.iter().map(|doubt| doubt.reported(&view.settings.discovery));
    Ok(list_response(&headers, doubts))
}

/// Get the numbers of printers, live networks and doubtful networks.
#[utoipa::path(get, path = "/api/v1/coverage/summary", tag = "networks",
    responses((status = 200, description = "The summary", body = CoverageSummary)))]
async fn get_coverage_summary(State(state): State<Arc<ConsoleState>>) -> JsonResult<CoverageSummary> {
    Ok(Json(CoverageView::load(&state).await?.summary()))
}

/// List the firewall rules that may be missing.
#[utoipa::path(get, path = "/api/v1/coverage/firewall-rules", tag = "networks",
    responses((status = 200, description = "Rules, by destination", body = [MissingFirewallRule])))]
async fn list_firewall_rules(
    State(state): State<Arc<ConsoleState>>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let view = CoverageView::load(&state).await?;
    Ok(list_response(&headers, view.firewall_rules()))
}
