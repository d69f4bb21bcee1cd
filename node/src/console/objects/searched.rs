//! The searched networks, with what their last sweeps found.

use quire_cluster::Cluster;
use quire_coordinator::discovery::networks::{self, AddressScope, SearchedNetwork};
use quire_coordinator::doubts::{Doubt, SiteCoverage};
use quire_coordinator::schedule::progress;
use quire_coordinator::settings::{DiscoverySettings, NetworkLabel};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableError;
use quire_proto::upstream::{ReportedDoubt, ReportedOutcome};
use quire_web::api::{ApiTime, non_empty};
use serde::Serialize;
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
            NetworkObject::new(network, label, doubt_of(network), &settings.discovery)
        };
        Ok((searched.iter().take(limit).map(object).collect(), searched.len()))
    }

    /// One network, with its label if the settings name it.
    pub(crate) fn new(
        network: &SearchedNetwork<'_>,
        label: Option<&NetworkLabel>,
        doubt: Option<&Doubt>,
        discovery: &DiscoverySettings,
    ) -> Self {
        let last_sweep = network.outcomes(&discovery.exclude, AddressScope::All);
        let devices: u64 = network.units.iter().map(|unit| u64::from(rows::active_devices_in(unit))).sum();
        let state = if network.units.iter().any(|unit| unit.node == 0) {
            "unassigned"
        } else if network.units.iter().all(|unit| progress::is_done(unit)) {
            "swept"
        } else {
            "sweeping"
        };

        NetworkObject {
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
        }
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
