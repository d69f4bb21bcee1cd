//! The searched networks, with what their last sweeps found.

use quire_cluster::{Cluster, clock};
use quire_coordinator::discovery::networks::{self, AddressScope, SearchedNetwork};
use quire_coordinator::doubts::{Doubt, SiteCoverage};
use quire_coordinator::schedule::progress;
use quire_coordinator::schedule::search_window::SearchWindow;
use quire_coordinator::settings::{AppliedRules, DiscoverySettings, NetworkLabel};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_proto::upstream::{ReportedDoubt, ReportedOutcome};
use quire_web::api::{ApiTime, non_empty};
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

/// A network that is searched for printers.
#[skip_serializing_none]
#[derive(Serialize, ToSchema)]
#[schema(as = Network)]
pub(crate) struct NetworkObject {
    /// A prefix, or a range of the settings as `FIRST-LAST`.
    pub(crate) network: String,
    pub(crate) zone: String,
    /// As in the settings.
    pub(crate) name: Option<String>,
    /// As in the settings.
    pub(crate) location: Option<String>,
    /// `unassigned` (no node has a part of it), `sweeping` or `swept`.
    pub(crate) state: &'static str,
    /// The known devices, without retired and expired ones.
    pub(crate) devices: u64,
    /// Of the address range that was swept least recently.
    pub(crate) swept_at: Option<ApiTime>,
    /// `last_sweep` in one line.
    summary: String,
    /// What the last sweep found, failures first.
    pub(crate) last_sweep: Vec<ReportedOutcome>,
    /// The gravest of its doubts. `/api/v1/coverage` has all.
    pub(crate) doubt: Option<ReportedDoubt>,
    /// Absent if it may always be searched.
    pub(crate) search_window: Option<SearchWindowObject>,
    /// Its own limit of packets a second, or that of a network around it.
    pub(crate) rate: Option<u32>,
}

/// A network's current or next search hours.
#[derive(Deserialize, Serialize, ToSchema)]
#[schema(as = SearchWindow)]
pub(crate) struct SearchWindowObject {
    /// They have begun.
    pub(crate) open: bool,
    pub(crate) start: ApiTime,
    pub(crate) end: ApiTime,
    /// Both times in the network's time zone, such as `Sat 9 Jan, 08:00 to 18:00 (Pacific/Tarawa)`.
    pub(crate) local: String,
}

impl SearchWindowObject {
    pub(crate) fn of(rules: AppliedRules<'_>) -> Option<SearchWindowObject> {
        let SearchWindow { is_open, start, end, text } = SearchWindow::of(rules, clock::now())?;
        Some(SearchWindowObject { open: is_open, start: ApiTime(start.0), end: ApiTime(end.0), local: text })
    }

    pub(crate) fn describe(&self) -> String {
        format!("{}: {}", if self.open { "Search hours now" } else { "Next search hours" }, self.local)
    }
}

impl NetworkObject {
    /// Returns the first `limit` networks and the number of all. Those with doubts come first, then they are sorted
    /// by zone and address.
    pub(crate) fn list(cluster: &Cluster, limit: usize) -> Result<(Vec<Self>, usize), TableError> {
        let tables = cluster.view();
        let units = rows::units(&tables)?;
        let settings = cluster.settings().ok().flatten().unwrap_or_default();
        let mut searched = networks::searched(&units, &settings.discovery, &[]);
        let coverage = SiteCoverage::assess(&tables, &settings, &units, &[])?;
        let verdicts = coverage.verdicts();
        let doubt_of =
            |network: &SearchedNetwork<'_>| verdicts.get(&(network.name.as_str(), network.zone)).copied();
        searched.sort_by_cached_key(|network| NetworkObject::rank(doubt_of(network)));
        let labels = settings.discovery.labels.by_network();

        let object = |network: &SearchedNetwork<'_>| {
            let label = labels.get(&(network.name.as_str(), network.zone)).copied();
            NetworkObject::new(&tables, network, label, doubt_of(network), &settings.discovery)
        };
        Ok((searched.iter().take(limit).map(object).collect::<Result<_, _>>()?, searched.len()))
    }

    /// One network, with its label if the settings name it.
    pub(crate) fn new(
        tables: &impl TableRead,
        network: &SearchedNetwork<'_>,
        label: Option<&NetworkLabel>,
        doubt: Option<&Doubt>,
        discovery: &DiscoverySettings,
    ) -> Result<Self, TableError> {
        let rules = network.units.first().map(|unit| discovery.rules.of_unit(tables, unit)).transpose()?;
        let last_sweep = network.outcomes(&discovery.exclude, AddressScope::All);
        let devices: u64 = network.units.iter().map(|unit| u64::from(rows::active_devices_in(unit))).sum();
        let state = if network.units.iter().any(|unit| unit.node == 0) {
            "unassigned"
        } else if network.units.iter().all(|unit| progress::is_done(unit)) {
            "swept"
        } else {
            "sweeping"
        };

        Ok(NetworkObject {
            network: network.name.clone(),
            zone: network.zone.to_owned(),
            name: label.and_then(|label| non_empty(&label.name)),
            location: label.and_then(|label| non_empty(&label.location)),
            state,
            devices,
            swept_at: ApiTime::known(network.swept_at_ms()),
            summary: quire_web::sweep::summary(&last_sweep, &devices),
            last_sweep,
            doubt: doubt.map(|doubt| doubt.reported(discovery)),
            search_window: rules.and_then(SearchWindowObject::of),
            rate: rules.and_then(|rules| rules.rate).map(|rate| rate.packets_per_second),
        })
    }

    /// Whether it is outside its search hours.
    pub(crate) fn is_closed(&self) -> bool {
        self.search_window.as_ref().is_some_and(|window| !window.open)
    }

    /// The sort key that puts problems first, and then other doubts.
    pub(crate) fn rank(doubt: Option<&Doubt>) -> std::cmp::Reverse<Option<bool>> {
        std::cmp::Reverse(doubt.map(Doubt::is_problem))
    }

    /// Returns `swept_at` in RFC 3339, or an empty string if a part of the network was never swept.
    pub(crate) fn swept_at_text(&self) -> String {
        self.swept_at.as_ref().map(|at| quire_proto::id::Millis(at.0).rfc3339()).unwrap_or_default()
    }
}
