//! Division of the router queries among the nodes of a zone.
//!
//! The tables alone determine which node queries which router. Every node replays the exploration of all
//! nodes over the same rows and gets the same result, so no work has to be handed out. The nearest node
//! queries a router that is due, and a hash decides between equally near ones. Tables that lag for a moment
//! cost a router a second query, never more.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use quire_proto::id::{NodeId, fnv1a};

use super::{Exploration, ExplorationLimits, MAX_ROUTERS, NetworkMap, RouterView};

/// What the tables know of a router.
#[derive(Clone, Debug, Default)]
pub struct KnownRouter {
    /// Of its last answer.
    pub view: Option<RouterView>,
    /// It is to be asked (again) in this round.
    pub due: bool,
    /// It did not answer when it was asked last.
    pub silent: bool,
}

impl KnownRouter {
    /// A copy with only what identifies the router and the routers that it names. Each next hop appears once,
    /// with its first route, because the order of the queries follows the routes.
    fn next_hops_only(&self) -> KnownRouter {
        let naming = |view: &RouterView| {
            let mut named = BTreeSet::new();
            RouterView {
                forwarding: view.forwarding,
                addresses: view.addresses.clone(),
                routes: view.routes.iter().filter(|(_, next)| named.insert(*next)).copied().collect(),
                adjacent: view.adjacent.clone(),
                ..RouterView::default()
            }
        };
        KnownRouter { view: self.view.as_ref().map(naming), ..*self }
    }
}

/// One node's result: the routers that it must query, and what it knows so far.
#[derive(Clone, Debug, Default)]
pub struct RouterSurvey {
    /// Routers that this node asks now, nearest first.
    pub ask: Vec<IpAddr>,
    /// What it knows, from its own place.
    pub map: NetworkMap,
    /// Nothing more is due, from its place.
    pub done: bool,
}

/// The survey of node `me` among the `origins` of its zone, each with its own links and gateways. Only nodes that are
/// alive may be among them: what a dead one would ask, the next nearest does. Beyond [`MAX_ROUTERS`] known ones no
/// further router is asked.
pub fn survey(
    me: NodeId,
    origins: &BTreeMap<NodeId, RouterView>,
    known: &BTreeMap<IpAddr, KnownRouter>,
    bounds: &ExplorationLimits,
) -> RouterSurvey {
    let aliases = aliases(known);
    let Some(own) = origins.get(&me) else { return RouterSurvey::default() };
    let (exploration, due) = walk(own, known, &aliases, bounds);
    let mut ask: Vec<(u32, IpAddr)> = due.iter().map(|(router, hops)| (*hops, *router)).collect();
    let done = ask.is_empty();
    if !done {
        // Of the others nothing but whom they ask matters, and segments are many more than routers.
        let known = known.iter().map(|(router, known)| (*router, known.next_hops_only())).collect();
        let others = origins.iter().filter(|(id, _)| **id != me);
        for (id, own) in others {
            let (_, theirs) = walk(own, &known, &aliases, bounds);
            ask.retain(|(hops, router)| {
                let nearer =
                    |their: &u32| (*their, router_weight(*router, *id)) < (*hops, router_weight(*router, me));
                !theirs.get(router).is_some_and(nearer)
            });
        }
    }
    ask.sort_unstable();
    RouterSurvey { ask: ask.into_iter().map(|(_, router)| router).collect(), map: exploration.finish(), done }
}

/// From each address of a router that answered to the one that it was asked at: one where it still answers, if there is any.
fn aliases(known: &BTreeMap<IpAddr, KnownRouter>) -> BTreeMap<IpAddr, IpAddr> {
    let mut aliases = BTreeMap::new();
    let (silent, answering): (Vec<_>, Vec<_>) = known.iter().partition(|(_, known)| known.silent);
    for (asked, known) in answering.into_iter().chain(silent) {
        let Some(view) = known.view.as_ref().filter(|view| view.forwarding != Some(false)) else { continue };
        for address in &view.addresses {
            aliases.entry(*address).or_insert(*asked);
        }
    }
    aliases
}

/// The exploration of an origin, and which routers are due with their distance from it.
fn walk(
    own: &RouterView,
    known: &BTreeMap<IpAddr, KnownRouter>,
    aliases: &BTreeMap<IpAddr, IpAddr>,
    bounds: &ExplorationLimits,
) -> (Exploration, BTreeMap<IpAddr, u32>) {
    let mut exploration = Exploration::new(bounds.clone(), own);
    let mut due = BTreeMap::new();
    while let Some(next) = exploration.poll_router() {
        let name = query_address(next, known, aliases, &exploration);
        let hops = exploration.distance(next);
        let Some(row) = known.get(&name) else {
            if known.len() >= MAX_ROUTERS {
                exploration.left_out += 1;
                exploration.handle_view(next, None);
                continue;
            }
            // Whatever lies behind has to wait for its answer.
            due.insert(name, hops);
            continue;
        };
        let is_allowed = exploration.may_ask(name);
        let is_next_due = || known.get(&next).map_or(known.len() < MAX_ROUTERS, |next| next.due);
        if row.due && is_allowed {
            due.entry(name).or_insert(hops);
        } else if (row.silent || !is_allowed) && is_next_due() {
            // The router may have lost that address, and the settings may forbid it by now.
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
    let is_same = |own| exploration.may_ask(*other) && addresses(other) == Some(own);
    if addresses(&next).is_none_or(is_same) { *other } else { next }
}

/// Rendezvous hashing: each router has its own order of the nodes.
fn router_weight(router: IpAddr, node: NodeId) -> u64 {
    match router {
        IpAddr::V4(v4) => rendezvous_hash(&v4.octets(), node),
        IpAddr::V6(v6) => rendezvous_hash(&v6.octets(), node),
    }
}

/// The rendezvous hash of a key and a node, which is the same on every node.
pub(crate) fn rendezvous_hash(bytes: &[u8], node: NodeId) -> u64 {
    // Finished as SplitMix64 does: the lowest octets of addresses differ in few bits.
    let hash = fnv1a(bytes.iter().chain(&node.0.to_be_bytes()).copied());
    let mixed = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed ^ (mixed >> 27)
}

#[cfg(test)]
mod tests;
