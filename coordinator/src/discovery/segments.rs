//! Found segments: what nodes learnt from links and routers, the operator's decisions, and what is swept.
//!
//! Invariant: a row stores only facts (which nodes see the segment, over which routers, since when) and the
//! operator's decision. Whether an undecided segment is swept is computed from the current settings each
//! time, so a changed setting takes effect at once. Exclusions override everything.
//!
//! A refused segment stays refused, and is in no unit, whatever the settings name. An IPv6 unit that is too
//! large to sweep cannot be cut around it, so [`is_refused`] answers for single addresses there.
//!
//! A found segment belongs to the zone of the nodes that found it, because the same prefix in another zone is
//! another network.

mod apply;
mod policy;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use quire_proto::id::{ANY_ZONE, NodeId, UnitId};
use quire_proto::store::{FoundSegment, Member, RouteVia, RouterRow, SegmentRow, Surroundings};

use crate::discovery::routers::{
    ExplorationLimits, MAX_NEIGHBOURS, RouterView, SegmentEvidence, SegmentVerdict, classify_segment,
};
use crate::network;
use crate::network::topology::{ReachMap, SegmentReach};
use crate::settings::{DiscoverySettings, Segment};
use crate::store::rows;
use crate::store::tables::{Table, TableError, TableRead, TableReadExt as _};

pub(crate) use apply::{apply_decision, apply_report, apply_router_trial, explore_again, forget_node};
use policy::SegmentPolicy;
pub use policy::{SegmentWarning, warnings};

/// The word of [`SegmentRow::decision`] that searches a segment whatever the settings say.
pub const ACCEPTED: &str = "accepted";
/// The word that never searches it.
pub const REFUSED: &str = "refused";

/// The state of a found segment: decided by the operator, accepted by the settings, or waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentState {
    /// Waits for an operator.
    Proposed,
    /// An operator wants it searched.
    Accepted,
    /// An operator wants it left alone.
    Refused,
    /// Searched, because the settings accept such ones.
    Automatic,
}

impl SegmentState {
    /// As listings print it.
    pub fn as_str(self) -> &'static str {
        match self {
            SegmentState::Proposed => "proposed",
            SegmentState::Accepted => ACCEPTED,
            SegmentState::Refused => REFUSED,
            SegmentState::Automatic => "automatic",
        }
    }
}

/// A found segment, evaluated against the settings.
#[derive(Clone, Debug)]
pub struct EvaluatedSegment {
    /// The prefix.
    pub prefix: IpNet,
    /// What becomes of it.
    pub state: SegmentState,
    /// Why; for refused and accepted ones what would be without the operator's word on them.
    pub verdict: SegmentVerdict,
    /// From the nearest node that found it.
    pub hops: Option<u32>,
    /// Where that is not known: so many at the least.
    pub at_least: Option<u32>,
}

/// The zone of each node.
pub type NodeZones = BTreeMap<NodeId, String>;

/// The zones of members.
pub fn zones(members: &[Member]) -> NodeZones {
    members.iter().map(|member| (NodeId(member.id), member.zone.clone())).collect()
}

/// Evaluates found segments against the settings. Rows that a newer version wrote are left out.
pub fn evaluate<'r>(
    rows: &'r [SegmentRow],
    discovery: &DiscoverySettings,
    reach: &ReachMap,
    zones: &NodeZones,
) -> Vec<(&'r SegmentRow, EvaluatedSegment)> {
    let said = SegmentPolicy::of(rows, discovery);
    let bounds = ExplorationLimits { accept: discovery.accept, ..ExplorationLimits::default() };
    let judged = |row: &'r SegmentRow| {
        let prefix: IpNet = row.prefix.parse().ok()?;
        let (hops, at_least) = distance(row, reach.get(&prefix), zones);
        let own_link = row.ways.iter().any(|way| way.found.as_ref().is_some_and(|found| found.hops == 0));
        let evidence = SegmentEvidence { own_link, distance_known: hops.is_some() };
        let by_itself = || match classify_segment(prefix, evidence, &bounds) {
            _ if row.heard.is_some() && row.ways.is_empty() => SegmentVerdict::Heard,
            // Without `hops` nobody wants segments found; with fewer than before, the far ones are wanted no more.
            verdict if verdict.is_searched() && hops > discovery.hops => SegmentVerdict::TooFar,
            verdict => verdict,
        };
        let verdict = said.verdict(&row.zone, prefix).unwrap_or_else(by_itself);
        let state = match row.decision.as_str() {
            ACCEPTED => SegmentState::Accepted,
            REFUSED => SegmentState::Refused,
            _ if verdict.is_searched() => SegmentState::Automatic,
            _ => SegmentState::Proposed,
        };
        Some((row, EvaluatedSegment { prefix, state, verdict, hops, at_least }))
    };
    rows.iter().filter_map(judged).collect()
}

/// Routers before a segment, and where that is not known, how many there are at the least. Nodes of its own zone alone have
/// measured it: the same prefix in another one is another network.
fn distance(
    row: &SegmentRow,
    reach: Option<&BTreeMap<NodeId, SegmentReach>>,
    zones: &NodeZones,
) -> (Option<u32>, Option<u32>) {
    let told = |at_least| {
        let ways = row.ways.iter().filter_map(|way| way.found.as_ref());
        ways.filter(|found| found.at_least == at_least).map(|found| found.hops).min()
    };
    let near = reach.into_iter().flatten().filter(|(node, _)| zones.get(*node) == Some(&row.zone));
    let measured = near.filter_map(|(_, way)| way.hops).min();
    match (told(false), told(true)) {
        (Some(hops), at_least) if at_least.is_none_or(|least| hops <= least) => (Some(hops), None),
        (hops, at_least) => {
            let hops = measured.or(hops);
            (hops, at_least.filter(|_| hops.is_none()))
        }
    }
}

/// Which found segments are swept, and which must not be.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SegmentSelection {
    /// Accepted by an operator or by the settings.
    pub search: Vec<Segment>,
    /// Refused by an operator.
    pub refused: Vec<Segment>,
}

/// Sorts the found segments into those to sweep and those that the operator refused.
pub fn select(
    rows: &[SegmentRow],
    discovery: &DiscoverySettings,
    reach: &ReachMap,
    zones: &NodeZones,
) -> SegmentSelection {
    let mut wanted = SegmentSelection::default();
    for (row, judged) in evaluate(rows, discovery, reach, zones) {
        let segment = Segment { prefix: judged.prefix, zone: row.zone.clone(), range: None };
        match judged.state {
            SegmentState::Accepted | SegmentState::Automatic => wanted.search.push(segment),
            SegmentState::Refused => wanted.refused.push(segment),
            SegmentState::Proposed => {}
        }
    }
    wanted
}

/// Whether an address is in a segment that the operator refused inside this unit. Only IPv6 units too large
/// to sweep contain such segments: all others are cut around them (`planner::units_with_found`).
///
/// # Errors
/// When the store fails or a row is damaged.
pub fn is_refused(tables: &(impl TableRead + ?Sized), unit: &str, ip: IpAddr) -> Result<bool, TableError> {
    let unit = unit.parse::<UnitId>().ok();
    let around = unit.and_then(|unit| Some((unit.prefix()?, unit.zone().to_owned())));
    let Some((prefix, zone)) = around.filter(|(prefix, _)| network::is_neighbours_only(*prefix)) else {
        return Ok(false);
    };
    // Nodes of any zone may have a unit without one.
    let zones = if zone == ANY_ZONE { rows::zones_in(tables, Table::Segments)? } else { vec![zone] };
    let inside = (prefix.prefix_len() + 1..=128).filter_map(|length| IpNet::new(ip, length).ok());
    for prefix in inside.map(|prefix| prefix.trunc().to_string()) {
        for zone in &zones {
            let row: Option<SegmentRow> = tables.row(Table::Segments, &rows::segment_key(zone, &prefix))?;
            if row.is_some_and(|row| row.decision == REFUSED) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// The live addresses of a prefix, as the nodes and routers of the zone have seen them. A sweep probes these
/// first, and probes only these in a large IPv6 prefix. `zone` is that of the probing node.
///
/// # Errors
/// When the store fails or a row is damaged.
pub fn live_addresses(
    tables: &(impl TableRead + ?Sized),
    zone: &str,
    prefix: IpNet,
) -> Result<BTreeSet<IpAddr>, TableError> {
    let mut live = BTreeSet::new();
    for row in rows::routers(tables)?.into_iter().filter(|row| row.zone == zone) {
        let neighbours = row.view.into_iter().flat_map(|view| view.neighbours);
        live.extend(neighbours.filter_map(|bytes| address(&bytes)).filter(|ip| prefix.contains(ip)));
    }
    while live.len() > MAX_NEIGHBOURS {
        live.pop_last();
    }
    Ok(live)
}

/// The addresses of the zone's routers that forward or that refused a credential. They are not printers, and
/// the same user must not be tried there again in the same sweep. A router that last did so before
/// `oldest_ms` counts as gone, and a printer may have its addresses.
pub fn router_addresses<'r>(
    rows: &'r [RouterRow],
    zone: &'r str,
    oldest_ms: u64,
) -> impl Iterator<Item = IpAddr> + 'r {
    rows.iter().filter(move |row| row.zone == zone && !row.address.is_empty()).flat_map(move |row| {
        let forwards =
            row.view.as_ref().filter(|view| view.forwarding == Some(true) && row.answered_at_ms >= oldest_ms);
        let refused = !row.refusal.is_empty() && row.asked_at_ms >= oldest_ms;
        let own = forwards.into_iter().flat_map(|view| &view.addresses);
        let asked = Some(&row.address).filter(|_| forwards.is_some() || refused);
        own.chain(asked).filter_map(|address| address.parse().ok())
    })
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        16 => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
        _ => None,
    }
}

/// A view as the tables keep it.
pub fn from_view(view: &RouterView) -> Surroundings {
    let texts = |addresses: &BTreeSet<IpAddr>| addresses.iter().map(ToString::to_string).collect();
    let mut routes: Vec<RouteVia> = Vec::new();
    for next in view.next_hops() {
        let through = view.routes.iter().filter(|(_, via)| *via == next);
        let prefixes = through.map(|(prefix, _)| prefix.to_string()).collect();
        routes.push(RouteVia { next_hop: next.to_string(), prefixes });
    }
    let octets = |ip: &IpAddr| match ip {
        IpAddr::V4(v4) => v4.octets().to_vec().into(),
        IpAddr::V6(v6) => v6.octets().to_vec().into(),
    };
    Surroundings {
        forwarding: view.forwarding,
        addresses: texts(&view.addresses),
        attached: view.attached.iter().map(ToString::to_string).collect(),
        routes,
        adjacent: texts(&view.adjacent),
        neighbours: view.neighbours.iter().map(octets).collect(),
    }
}

/// A view from the tables; what does not parse is left out.
pub fn to_view(stored: &Surroundings) -> RouterView {
    let ips = |texts: &[String]| texts.iter().filter_map(|text| text.parse().ok()).collect();
    let routes = stored.routes.iter().flat_map(|route| {
        let next: Option<IpAddr> = route.next_hop.parse().ok();
        let prefixes = route.prefixes.iter().filter_map(|prefix| prefix.parse::<IpNet>().ok());
        prefixes.filter_map(move |prefix| next.map(|next| (prefix, next)))
    });
    RouterView {
        forwarding: stored.forwarding,
        addresses: ips(&stored.addresses),
        attached: stored.attached.iter().filter_map(|text| text.parse().ok()).collect(),
        routes: routes.collect(),
        adjacent: ips(&stored.adjacent),
        neighbours: stored.neighbours.iter().filter_map(|bytes| address(bytes)).collect(),
    }
}

/// The routers on the way to a found segment, nearest first.
pub fn chain(found: &FoundSegment) -> Vec<IpAddr> {
    found.chain.iter().filter_map(|router| router.parse().ok()).collect()
}

#[cfg(test)]
mod tests;
