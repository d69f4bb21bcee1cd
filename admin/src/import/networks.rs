//! The networks that are proposed for a site, from the addresses of its imported machines.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Subnets};
use quire_proto::address::ScanTarget;
use serde::Serialize;
use utoipa::ToSchema;

use crate::database::AdminStoreError;
use crate::jobs::site_status;
use crate::model::SiteKey;
use crate::store::AdminStore;

/// A network in which imported machines had their addresses.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct ProposedNetwork {
    /// In CIDR notation.
    pub network: String,
    /// The imported machines in it.
    pub machines: u64,
}

/// The network to propose for an address: the /24 of a private IPv4 address, or else only the address itself, because
/// its neighbours may belong to strangers.
fn network_of(address: IpAddr) -> Option<IpNet> {
    match address.to_canonical() {
        any if any.is_unspecified() || any.is_multicast() => None,
        IpAddr::V4(v4) if v4.is_link_local() || v4.is_broadcast() => None,
        IpAddr::V6(v6) if v6.is_unicast_link_local() => None,
        IpAddr::V4(v4) if v4.is_private() => IpNet::new(v4.into(), 24).ok().map(|network| network.trunc()),
        other => Some(other.into()),
    }
}

/// Converts a reported prefix, address or range to prefixes. A masked one gives none.
fn prefixes_of(network: &str) -> Vec<IpNet> {
    match network.parse() {
        Ok(ScanTarget::Range(first, last, _)) => Ipv4Subnets::new(first, last, 0).map(IpNet::V4).collect(),
        _ => network.parse().or_else(|_| network.parse::<IpAddr>().map(IpNet::from)).into_iter().collect(),
    }
}

/// The networks of a site's imported addresses, without those that the site already searches or has refused.
pub async fn proposed_networks(
    store: &AdminStore,
    site: SiteKey,
) -> Result<Vec<ProposedNetwork>, AdminStoreError> {
    let addresses =
        sqlx::query_scalar("SELECT address FROM imported_machines WHERE site = $1 AND address IS NOT NULL");
    let addresses: Vec<String> = addresses.bind(site).fetch_all(&store.read).await?;
    if addresses.is_empty() {
        return Ok(Vec::new());
    }

    let reported = site_status(store, site)
        .await?
        .and_then(|status| status.report)
        .map(|report| report.networks)
        .unwrap_or_default();
    let decided: Vec<IpNet> = reported
        .iter()
        .filter(|line| line.state != "proposed")
        .flat_map(|line| prefixes_of(&line.network))
        .collect();

    let undecided = addresses
        .iter()
        .filter_map(|address| address.parse::<IpAddr>().ok())
        .filter(|address| !decided.iter().any(|network| network.contains(address)));
    let mut networks = BTreeMap::<IpNet, u64>::new();
    for network in undecided.filter_map(network_of) {
        *networks.entry(network).or_default() += 1;
    }

    Ok(networks
        .into_iter()
        .map(|(network, machines)| ProposedNetwork { network: network.to_string(), machines })
        .collect())
}
