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

/// The value of [`SegmentRow::decision`] for a segment that is searched whatever the settings say.
pub const ACCEPTED: &str = "accepted";
/// The value of [`SegmentRow::decision`] for a segment that is never searched.
pub const REFUSED: &str = "refused";

/// The state of a found segment: decided by the operator, accepted by the settings, or waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentState {
    /// Waits for an operator.
    Proposed,
    /// An operator accepted it.
    Accepted,
    /// An operator refused it.
    Refused,
    /// Searched, because the settings accept it.
    Automatic,
}

impl SegmentState {
    /// The name that listings print.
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
    pub prefix: IpNet,
    pub state: SegmentState,
    /// The reason for the state. If an operator decided on this segment, the verdict that would apply otherwise.
    pub verdict: SegmentVerdict,
    /// The distance from the nearest node that found it.
    pub hops: Option<u32>,
    /// A lower bound of the distance, if `hops` is not known.
    pub at_least: Option<u32>,
}

/// The zone of each node.
pub type NodeZones = BTreeMap<NodeId, String>;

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
    let policy = SegmentPolicy::of(rows, discovery);
    let limits = ExplorationLimits { accept: discovery.accept, ..ExplorationLimits::default() };

    let evaluate_row = |row: &'r SegmentRow| {
        let prefix: IpNet = row.prefix.parse().ok()?;
        let (hops, at_least) = distance(row, reach.get(&prefix), zones);
        let own_link = row.ways.iter().any(|path| path.found.as_ref().is_some_and(|found| found.hops == 0));
        let evidence = SegmentEvidence { own_link, distance_known: hops.is_some() };

        let by_rule = || match classify_segment(prefix, evidence, &limits) {
            _ if row.heard.is_some() && row.ways.is_empty() => SegmentVerdict::Heard,
            // Without the setting `hops`, no found segment is wanted. After it is lowered, the distant ones are not.
            verdict if verdict.is_searched() && hops > discovery.hops => SegmentVerdict::TooFar,
            verdict => verdict,
        };
        let verdict = policy.verdict(&row.zone, prefix).unwrap_or_else(by_rule);

        let state = match row.decision.as_str() {
            ACCEPTED => SegmentState::Accepted,
            REFUSED => SegmentState::Refused,
            _ if verdict.is_searched() => SegmentState::Automatic,
            _ => SegmentState::Proposed,
        };
        Some((row, EvaluatedSegment { prefix, state, verdict, hops, at_least }))
    };
    rows.iter().filter_map(evaluate_row).collect()
}

/// The number of routers before a segment or, if that is unknown, a lower bound of it. Only measurements by nodes of
/// the segment's zone count, because the same prefix in another zone is another network.
fn distance(
    row: &SegmentRow,
    reach: Option<&BTreeMap<NodeId, SegmentReach>>,
    zones: &NodeZones,
) -> (Option<u32>, Option<u32>) {
    let shortest_reported = |is_lower_bound: bool| {
        let paths = row.ways.iter().filter_map(|path| path.found.as_ref());
        paths.filter(|found| found.at_least == is_lower_bound).map(|found| found.hops).min()
    };
    let exact = shortest_reported(false);
    let lower_bound = shortest_reported(true);
    if exact.is_some_and(|hops| lower_bound.is_none_or(|bound| hops <= bound)) {
        return (exact, None);
    }

    let in_zone = reach.into_iter().flatten().filter(|(node, _)| zones.get(*node) == Some(&row.zone));
    let measured = in_zone.filter_map(|(_, path)| path.hops).min();
    match measured.or(exact) {
        Some(hops) => (Some(hops), None),
        None => (None, lower_bound),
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
    let mut selection = SegmentSelection::default();
    for (row, evaluated) in evaluate(rows, discovery, reach, zones) {
        let segment = Segment { prefix: evaluated.prefix, zone: row.zone.clone(), range: None };
        match evaluated.state {
            SegmentState::Accepted | SegmentState::Automatic => selection.search.push(segment),
            SegmentState::Refused => selection.refused.push(segment),
            SegmentState::Proposed => {}
        }
    }
    selection
}

/// Whether an address is in a segment that the operator refused inside this unit. Only IPv6 units too large
/// to sweep contain such segments: all others are cut around them (`planner::units`).
pub fn is_refused(tables: &(impl TableRead + ?Sized), unit: &str, ip: IpAddr) -> Result<bool, TableError> {
    let Ok(unit) = unit.parse::<UnitId>() else { return Ok(false) };
    let Some(unit_prefix) = unit.prefix().filter(|prefix| network::is_neighbours_only(*prefix)) else {
        return Ok(false);
    };

    // A unit without a zone may be owned by a node of any zone.
    let zone = unit.zone().to_owned();
    let zones = if zone == ANY_ZONE { rows::zones_in(tables, Table::Segments)? } else { vec![zone] };

    // Look up each prefix of the address that is longer than the unit's.
    let longer = (unit_prefix.prefix_len() + 1..=128).filter_map(|length| IpNet::new(ip, length).ok());
    for prefix in longer.map(|prefix| prefix.trunc().to_string()) {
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
pub fn live_addresses(
    tables: &(impl TableRead + ?Sized),
    zone: &str,
    prefix: IpNet,
) -> Result<BTreeSet<IpAddr>, TableError> {
    let mut live = BTreeSet::new();
    for row in rows::routers(tables)?.into_iter().filter(|row| row.zone == zone) {
        let neighbours = row.view.into_iter().flat_map(|view| view.neighbours);
        live.extend(neighbours.filter_map(|bytes| parse_address(&bytes)).filter(|ip| prefix.contains(ip)));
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
        let forwarding_view =
            row.view.as_ref().filter(|view| view.forwarding == Some(true) && row.answered_at_ms >= oldest_ms);
        let has_refused = !row.refusal.is_empty() && row.asked_at_ms >= oldest_ms;

        let reported = forwarding_view.into_iter().flat_map(|view| &view.addresses);
        let queried_at = (forwarding_view.is_some() || has_refused).then_some(&row.address);
        reported.chain(queried_at).filter_map(|address| address.parse().ok())
    })
}

fn parse_address(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        16 => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
        _ => None,
    }
}

/// Converts a view to its stored form.
pub fn from_view(view: &RouterView) -> Surroundings {
    let texts = |addresses: &BTreeSet<IpAddr>| addresses.iter().map(ToString::to_string).collect();
    let mut routes: Vec<RouteVia> = Vec::new();
    for next in view.next_hops() {
        let through = view.routes.iter().filter(|(_, via)| *via == next);
        let prefixes = through.map(|(prefix, _)| prefix.to_string()).collect();
        routes.push(RouteVia { next_hop: next.to_string(), prefixes });
    }

    let to_bytes = |ip: &IpAddr| match ip {
        IpAddr::V4(v4) => v4.octets().to_vec().into(),
        IpAddr::V6(v6) => v6.octets().to_vec().into(),
    };

    Surroundings {
        forwarding: view.forwarding,
        addresses: texts(&view.addresses),
        attached: view.attached.iter().map(ToString::to_string).collect(),
        routes,
        adjacent: texts(&view.adjacent),
        neighbours: view.neighbours.iter().map(to_bytes).collect(),
    }
}

/// Converts a stored view back. Entries that do not parse are left out.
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
        neighbours: stored.neighbours.iter().filter_map(|bytes| parse_address(bytes)).collect(),
    }
}

/// The routers on the path to a found segment, nearest first.
pub fn chain(found: &FoundSegment) -> Vec<IpAddr> {
    found.chain.iter().filter_map(|router| router.parse().ok()).collect()
}

#[cfg(test)]
mod tests;
