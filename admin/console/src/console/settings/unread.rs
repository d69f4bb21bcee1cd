//! The count of the printers whose reads a change of a site's settings ends, as far as the site's report shows them.

use std::collections::BTreeSet;

use quire_admin::database::AdminStoreError;
use quire_admin::model::DeviceLine;
use quire_admin::store::AdminStore;
use quire_admin::store::device_query::DeviceQuery;
use quire_coordinator::privacy::has_token;
use quire_coordinator::settings::read_scope::{self, ReadScope};
use quire_coordinator::settings::{self, AcceptPolicy, DiscoverySettings, Segment, written_labels};
use quire_proto::upstream::ReportedNetwork;

use crate::console::sentence;
use crate::console::settings::SettingsTarget;

/// The devices that are in memory at a time.
const PAGE_DEVICES: u32 = 1_000;

/// The review's warnings for a change from the reported text `before` to `after`.
pub(super) async fn warnings(
    store: &AdminStore,
    target: &SettingsTarget,
    before: &str,
    after: &str,
) -> Result<Vec<String>, AdminStoreError> {
    let networks = target.status.report.as_ref().map_or(&[][..], |report| &report.networks);
    let old = read_scope::reported_discovery(before);
    let new = read_scope::reported_discovery(&settings::normalize(after));

    let by_address = count_lost(store, target, &scope(&old, networks), &scope(&new, networks)).await?;
    let unread = by_address + count_in_removed_masked_networks(networks, before, after);
    Ok(read_scope::warnings(&old, &new, unread).iter().map(|warning| sentence(warning)).collect())
}

fn scope(discovery: &DiscoverySettings, networks: &[ReportedNetwork]) -> ReadScope {
    let is_searched = |network: &&ReportedNetwork| match network.state.as_str() {
        "automatic" => discovery.accept != AcceptPolicy::Ask && network.hops <= discovery.hops,
        state => state == "accepted",
    };
    let segment = |network: &ReportedNetwork| {
        Some(Segment { prefix: network.network.parse().ok()?, zone: network.zone.clone(), range: None })
    };

    let found: Vec<Segment> = networks.iter().filter(is_searched).filter_map(segment).collect();
    ReadScope::new(discovery, &found)
}

async fn count_lost(
    store: &AdminStore,
    target: &SettingsTarget,
    old: &ReadScope,
    new: &ReadScope,
) -> Result<u64, AdminStoreError> {
    if old == new {
        return Ok(0);
    }

    let is_lost = |line: &&DeviceLine| line.address.parse().is_ok_and(|ip| old.loses(new, &line.zone, ip));
    let mut query =
        DeviceQuery { site: Some(target.site.name.clone()), limit: PAGE_DEVICES, ..DeviceQuery::default() };
    let mut count = 0;
    loop {
        let page = store.devices(&query).await?;
        let Some(last) = page.last() else { return Ok(count) };
        count += page.iter().filter(is_lost).count() as u64;
        query.after = Some((last.id.clone(), last.key));
    }
}

/// Masked addresses cannot be compared, so only whole networks count.
fn count_in_removed_masked_networks(networks: &[ReportedNetwork], before: &str, after: &str) -> u64 {
    let names = |text: &str| BTreeSet::from_iter(written_labels(text).into_iter().map(|label| label.network));
    let removed = &names(before) - &names(after);

    let is_removed =
        |network: &&ReportedNetwork| has_token(&network.network) && removed.contains(&network.network);
    networks.iter().filter(is_removed).map(|network| network.devices).sum()
}
