//! Division of the router queries among the nodes of a zone.
//!
//! The tables alone determine which node queries which router. Every node replays the exploration of all nodes over
//! the same rows and gets the same result, so no work has to be handed out. The nearest node queries a router that is
//! due, and a hash decides between equally near ones. If a node's tables lag for a moment, a router gets at most one
//! extra query.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use quire_proto::id::{NodeId, fnv1a};

use super::{Exploration, ExplorationLimits, MAX_ROUTERS, NetworkMap, RouterView};

/// The stored state of a router.
#[derive(Clone, Debug, Default)]
pub struct KnownRouter {
    /// Its tables as of its last answer.
    pub view: Option<RouterView>,
    /// It must be queried, or queried again, in this round.
    pub due: bool,
    /// It did not answer the last query.
    pub silent: bool,
}

impl KnownRouter {
    /// A copy with only what identifies the router and the routers that it names. Each next hop appears once,
    /// with its first route, because the order of the queries follows the routes.
    fn next_hops_only(&self) -> KnownRouter {
        let reduce = |view: &RouterView| {
            let mut next_hops = BTreeSet::new();
            RouterView {
                forwarding: view.forwarding,
                addresses: view.addresses.clone(),
                routes: view.routes.iter().filter(|(_, next)| next_hops.insert(*next)).copied().collect(),
                adjacent: view.adjacent.clone(),
                ..RouterView::default()
            }
        };
        KnownRouter { view: self.view.as_ref().map(reduce), ..*self }
    }
}

/// One node's result: the routers that it must query, and what it knows so far.
#[derive(Clone, Debug, Default)]
pub struct RouterSurvey {
    /// Routers that this node must query now, nearest first.
    pub ask: Vec<IpAddr>,
    /// The known network, with distances from this node.
    pub map: NetworkMap,
    /// No router that this node can reach is due, whichever node would query it.
    pub done: bool,
}

/// The survey of node `me`. `origins` has the links and gateways of each node of its zone.
///
/// `origins` must contain only live nodes, so that the next nearest node takes over the routers of a dead one. Once
/// [`MAX_ROUTERS`] routers are known, no new one is queried.
pub fn survey(
    me: NodeId,
    origins: &BTreeMap<NodeId, RouterView>,
    known: &BTreeMap<IpAddr, KnownRouter>,
    limits: &ExplorationLimits,
) -> RouterSurvey {
    let aliases = aliases(known);
    let Some(own) = origins.get(&me) else { return RouterSurvey::default() };

    let (exploration, due) = replay(own, known, &aliases, limits);
    let mut ask: Vec<(u32, IpAddr)> = due.iter().map(|(router, hops)| (*hops, *router)).collect();
    let done = ask.is_empty();

    // Leave each router to the nearest node.
    if !done {
        // For other nodes only the due routers matter. Segments far outnumber routers, so replay without them.
        let reduced = known.iter().map(|(router, known)| (*router, known.next_hops_only())).collect();
        for (other, other_view) in origins.iter().filter(|(id, _)| **id != me) {
            let (_, due_at_other) = replay(other_view, &reduced, &aliases, limits);
            ask.retain(|(hops, router)| {
                let other_wins = |other_hops: &u32| {
                    (*other_hops, router_weight(*router, *other)) < (*hops, router_weight(*router, me))
                };
                !due_at_other.get(router).is_some_and(other_wins)
            });
        }
    }

    ask.sort_unstable();
    RouterSurvey { ask: ask.into_iter().map(|(_, router)| router).collect(), map: exploration.finish(), done }
}

/// Maps each address of a router that has answered to the address at which it was queried. An address at which it
/// still answers is preferred.
fn aliases(known: &BTreeMap<IpAddr, KnownRouter>) -> BTreeMap<IpAddr, IpAddr> {
    let mut aliases = BTreeMap::new();
    let (silent, answering): (Vec<_>, Vec<_>) = known.iter().partition(|(_, known)| known.silent);
    for (queried_at, known) in answering.into_iter().chain(silent) {
        let Some(view) = known.view.as_ref().filter(|view| view.forwarding != Some(false)) else { continue };
        for address in &view.addresses {
            aliases.entry(*address).or_insert(*queried_at);
        }
    }
    aliases
}

/// Replays one node's exploration over the stored answers. Also returns the due routers, with their distance from the
/// node.
fn replay(
    own: &RouterView,
    known: &BTreeMap<IpAddr, KnownRouter>,
    aliases: &BTreeMap<IpAddr, IpAddr>,
    limits: &ExplorationLimits,
) -> (Exploration, BTreeMap<IpAddr, u32>) {
    let mut exploration = Exploration::new(limits.clone(), own);
    let mut due = BTreeMap::new();

    while let Some(next) = exploration.poll_router() {
        let address = query_address(next, known, aliases, &exploration);
        let hops = exploration.distance(next);
        let Some(row) = known.get(&address) else {
            if known.len() >= MAX_ROUTERS {
                exploration.left_out += 1;
                exploration.handle_view(next, None);
                continue;
            }
            // The routers behind this one must wait for its answer.
            due.insert(address, hops);
            continue;
        };

        let is_allowed = exploration.may_contact(address);
        let is_next_due = || known.get(&next).map_or(known.len() < MAX_ROUTERS, |next| next.due);
        if row.due && is_allowed {
            due.entry(address).or_insert(hops);
        } else if (row.silent || !is_allowed) && is_next_due() {
            // Try the next hop's address: the router may have lost its usual one, or the settings may now forbid it.
            due.entry(next).or_insert(hops);
        }

        exploration.handle_view(next, row.view.as_ref());
    }

    (exploration, due)
}

/// The address at which a router is queried. A router that was queried at two addresses, before they were
/// known to be one router, is queried at the lower one from then on, if that is allowed. Two routers that
/// share an address but differ in their other addresses stay two.
fn query_address(
    next: IpAddr,
    known: &BTreeMap<IpAddr, KnownRouter>,
    aliases: &BTreeMap<IpAddr, IpAddr>,
    exploration: &Exploration,
) -> IpAddr {
    let addresses =
        |at: &IpAddr| known.get(at).and_then(|known| known.view.as_ref()).map(|view| &view.addresses);
    let Some(other) = aliases.get(&next) else { return next };

    let is_same_router = |own| exploration.may_contact(*other) && addresses(other) == Some(own);
    if addresses(&next).is_none_or(is_same_router) { *other } else { next }
}

/// Rendezvous hashing: each router has its own order of the nodes.
fn router_weight(router: IpAddr, node: NodeId) -> u64 {
    match router {
        IpAddr::V4(v4) => rendezvous_hash(&v4.octets(), node),
        IpAddr::V6(v6) => rendezvous_hash(&v6.octets(), node),
    }
}

/// The rendezvous hash of a key and a node, which is the same on every node.
fn rendezvous_hash(bytes: &[u8], node: NodeId) -> u64 {
    // Mix as the finaliser of SplitMix64 does, because the last bytes of addresses differ in few bits.
    let hash = fnv1a(bytes.iter().chain(&node.0.to_be_bytes()).copied());
    let mixed = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed ^ (mixed >> 27)
}

#[cfg(test)]
mod tests;
