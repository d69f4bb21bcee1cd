//! What neighbour tables and routers say about a prefix before it is swept.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use quire_cluster::clock;
use quire_coordinator::discovery::segments;
use quire_coordinator::store::rows;

use super::context::TaskContext;

/// What is known about a unit before it is swept.
#[derive(Clone, Debug, Default)]
pub(crate) struct SweepHints {
    /// Addresses in neighbour tables. They are probed first, and in a large IPv6 prefix no others are.
    pub(crate) live: BTreeSet<IpAddr>,
    /// Routers that were queried already. The sweep skips them.
    pub(crate) routers: BTreeSet<IpAddr>,
}

/// The hints for a prefix. A router counts for `[metering] expire_after` after its last answer.
pub(crate) fn sweep_hints(context: &TaskContext, prefix: IpNet) -> SweepHints {
    let tables = &context.host.view();
    let zone = &context.host.me().zone;
    let stored_neighbours = segments::live_addresses(tables, zone, prefix).unwrap_or_default();
    let own_neighbours = context.host.neighbours().into_iter().filter(|ip| prefix.contains(ip));

    let router_rows = rows::routers(tables).unwrap_or_default();
    let cutoff_ms = clock::now().0.saturating_sub(context.settings.metering.expire_after_ms);
    let routers = segments::router_addresses(&router_rows, zone, cutoff_ms).collect();

    SweepHints { live: stored_neighbours.into_iter().chain(own_neighbours).collect(), routers }
}
