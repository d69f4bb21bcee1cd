//! The planner, which assigns units (chunks of a network segment) to nodes.
//!
//! [`units()`] cuts segments into units. [`plan`] returns the grants and drops that bring the current rows to
//! the wanted state, and [`explain()`] gives the reasons for an address. The leader proposes the changes as
//! one `Command::Plan` under its claim. The folder also holds the planner's inputs: measured costs (`cost`)
//! and address lookup (`unit_index`).
//!
//! Rules, in this order:
//! 1. A node that is dead, removed, draining, a witness or unable to collect gets nothing.
//! 2. Zones and the operator's `forbid` lists hold.
//! 3. A node gets no unit to which it has no route, or whose devices answer other nodes but not this one
//!    (`unit_probes`).
//! 4. A stalled node comes last, and otherwise a pinned node first.
//! 5. Then come the nodes with the fewest hops, and those with unknown hops last.
//! 6. The cost is balanced.
//! 7. As few units as possible move.
//!
//! One exception: a node with a link inside a segment is the segment's last resort even if it has no route
//! beyond its own links, because the one address that was checked says little about the others.
//!
//! A death is handled at once and moves only the dead node's units. Moves for fewer hops or better balance
//! wait for [`REBALANCE_AFTER_MS`]; a start time in the distant future counts as long ago
//! (`Millis::has_lasted`). The grant of a planned move is marked as a hand-over, so that the live former
//! owner stops before the new one starts. No node waits for a dead owner.
//!
//! The plan knows no capabilities. Every node speaks SNMPv3, a node without IPv6 has no route to such
//! segments, and pages that need Chromium are rendered by another node.
//!
//! Invariant: the planner reads no clock, uses no randomness and keeps no state between calls. Once a plan is
//! applied, `plan` returns no changes.

mod balance;
pub mod cost;
mod cross_sweep;
mod explain;
pub mod rate_share;
mod stand_in;
mod trial;
pub mod unit_index;
pub mod unit_probes;
mod units;
mod view;

use std::cmp::Ordering;
use std::collections::BTreeMap;

use ipnet::IpNet;
use quire_proto::id::{ANY_ZONE, Millis, NodeId, UnitId};

use crate::network::is_neighbours_only;
use crate::network::topology::{self, Distance, ReachMap, SegmentLinks, SegmentReach};
use balance::NodeLoads;
pub(crate) use cross_sweep::first_sweep;
pub use cross_sweep::{
    CROSS_SWEEP_PERIOD_MS, CrossSweepTurn, FirstSweep, is_found_by_cross_sweep, known_devices,
    next_cross_sweep,
};
pub use explain::{CandidateVerdict, OwnerCandidate, PlanExplanation, UnitExplanation, explain};
pub use stand_in::Survivors;
use unit_probes::{UnitAccess, UnitAccessMap};
pub use units::{UnitSpec, units, units_of, units_with_found};
pub use view::{count_units, to_command};

/// Milliseconds for which a unit stays where it was granted, and for which a node must have been alive
/// without a break, before anything moves for the sake of balance or fewer hops.
///
/// Zabbix waits for ten fail-over periods; ours lasts 1 to 2 s, so this is about the same.
pub const REBALANCE_AFTER_MS: u64 = 20_000;
/// A node is overloaded when it carries this many times the cost of one that could help (Zabbix: 2)...
pub const IMBALANCE_FACTOR: u64 = 2;
/// ...and this many units more (Zabbix: 10 hosts)...
pub const IMBALANCE_UNITS: usize = 10;
/// ...or works so much longer, milliseconds a day: an hour, of the many that a node can do side by side in a day. With a
/// minute, 190 devices read every ten seconds moved about for ever, by what each node's reads happened to take. A node
/// with nothing to do is always one that could help.
pub const IMBALANCE_MS: u64 = 3_600_000;

/// What an address costs before anything was measured, milliseconds a day: at 500 packets a second and with six of
/// them a silent /24 takes 3 s and some waiting, twice a week.
const ADDRESS_COST: u64 = 9;
/// Assumed number of known addresses in an IPv6 prefix that is too large to sweep: those of a small office.
const NEIGHBOURS_ONLY_ADDRESSES: u64 = 64;

/// The first estimate of a unit's cost, in milliseconds of work a day. `planner::cost` measures the real one.
pub fn estimate_cost(prefix: IpNet) -> u64 {
    if is_neighbours_only(prefix) {
        return NEIGHBOURS_ONLY_ADDRESSES * ADDRESS_COST;
    }
    let host_bits = prefix.max_prefix_len() - prefix.prefix_len();
    (1u64 << host_bits.min(32)) * ADDRESS_COST
}

/// A row of the plan as it stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CurrentUnit {
    /// [`NodeId::UNASSIGNED`] if no node owns it.
    pub owner: NodeId,
    /// Milliseconds of work a day, measured or from [`estimate_cost`].
    pub cost: u64,
    /// When it came to its owner.
    pub granted_at: Millis,
    /// The segment in the row; a row whose segment changed is granted anew.
    pub segment: IpNet,
}

/// What the leader knows of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeView {
    /// Its id.
    pub id: NodeId,
    /// Its label.
    pub zone: String,
    /// Whether it answers.
    pub alive: bool,
    /// Since when `alive` has been what it is.
    pub since: Millis,
    /// An operator wants it free of work.
    pub draining: bool,
    /// Votes only.
    pub witness: bool,
    /// Its own word that it can read devices now (sockets, disk).
    pub can_collect: bool,
    /// It lacks much of the log, as while a snapshot arrives. It would not know of its grants, so it takes no unit from those who
    /// work.
    pub behind: bool,
    /// It answers heartbeats, but its work is or was lately stuck (`health`).
    pub stalled: bool,
}

impl NodeView {
    /// Whether it may be given work on devices at all.
    pub fn is_eligible(&self) -> bool {
        self.alive && !self.draining && !self.witness && self.can_collect
    }

    fn is_stable(&self, now: Millis) -> bool {
        self.since.has_lasted(REBALANCE_AFTER_MS, now)
    }
}

/// Everything that a plan depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlanView {
    /// The rows as applied.
    pub current: BTreeMap<UnitId, CurrentUnit>,
    /// What [`units`] asks for.
    pub wanted: BTreeMap<UnitId, UnitSpec>,
    /// Members of the cluster; others own nothing.
    pub nodes: Vec<NodeView>,
    /// Ways from nodes to segments.
    pub reach: ReachMap,
    /// Where nodes stand inside segments.
    pub links: SegmentLinks,
    /// Which nodes get answers from the devices of a unit.
    pub access: UnitAccessMap,
    /// The operator's word, in the order in which it counts.
    pub placements: Vec<ResolvedPlacement>,
    /// The leader's time.
    pub now: Millis,
}

/// A `[[placement]]` of the settings with node ids instead of names. Nodes that are not members are left out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvedPlacement {
    /// Where.
    pub segment: IpNet,
    /// In which zone; [`ANY_ZONE`]: in all.
    pub zone: String,
    /// Who shall have the units whenever it can.
    pub pin: Option<NodeId>,
    /// Who shall not.
    pub forbid: Vec<NodeId>,
}

impl PlanView {
    /// The place of the first placement that a unit lies in.
    fn placement(&self, spec: &UnitSpec) -> Option<usize> {
        self.placements.iter().position(|place| {
            let zone = place.zone == ANY_ZONE || place.zone == spec.zone;
            zone && place.segment.contains(&spec.prefix)
        })
    }

    fn links_of(&self, node: NodeId, spec: &UnitSpec) -> &[IpNet] {
        self.links.get(&spec.segment).and_then(|links| links.get(&node)).map_or(&[], Vec::as_slice)
    }

    /// How far a unit is from a node.
    pub fn distance(&self, node: NodeId, spec: &UnitSpec) -> Distance {
        let way = self.reach.get(&spec.segment).and_then(|ways| ways.get(&node));
        Distance::of(self.links_of(node, spec), way.and_then(|way| way.hops), spec.prefix)
    }
}

/// A change to one unit's row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlanChange {
    /// The unit belongs to `node` from now on; [`NodeId::UNASSIGNED`] if no node can own it.
    Grant {
        /// Which unit.
        unit: UnitId,
        /// Who.
        node: NodeId,
        /// What it covers.
        spec: UnitSpec,
        /// The row's, or a first estimate.
        cost: u64,
        /// From the new owner to the segment.
        hops: Option<u32>,
        /// Another node has it, and is alive: it must let go first.
        hand_over: bool,
    },
    /// Nobody asked for this unit any more.
    Drop {
        /// Which unit.
        unit: UnitId,
    },
}

/// The changes that bring the rows where they should be: drops first, then grants, by unit.
pub fn plan(view: &PlanView) -> Vec<PlanChange> {
    let nodes = EligibleNodes::of(view);
    let mut tiers = Tiers::default();
    let (mut items, gone) = items(view, &nodes);
    // After a death only the dead node's units move: evening out waits until it is old news. Units that
    // can't move don't need to know who is nearest, which makes a take-over cheap.
    let quiet = view.nodes.iter().all(|node| node.is_eligible() || node.is_stable(view.now));
    for item in items.iter_mut().filter(|item| item.owner.is_none() || (quiet && item.movable)) {
        item.tier = tiers.of(view, &nodes, item.spec);
    }
    let mut loads = NodeLoads::of(nodes.0.len(), &items);
    balance::place_orphans(&mut items, &tiers, &mut loads);
    if quiet {
        let settled: Vec<bool> =
            nodes.0.iter().map(|node| node.is_stable(view.now) && !node.behind && !node.stalled).collect();
        balance::move_nearer(&mut items, &tiers, &settled, &mut loads);
        balance::rebalance(&mut items, &tiers, &settled, &mut loads);
    }

    let mut changes: Vec<PlanChange> =
        gone.into_iter().map(|unit| PlanChange::Drop { unit: unit.clone() }).collect();
    changes.extend(items.iter().filter_map(|item| item.change(view, &nodes)));
    changes
}

/// The nodes that may own units, sorted by id. The code below refers to a node by its index in this list.
struct EligibleNodes<'v>(Vec<&'v NodeView>);

/// An index into [`EligibleNodes`]. It is small because tiers hold many.
type NodeIndex = u16;

impl<'v> EligibleNodes<'v> {
    fn of(view: &'v PlanView) -> Self {
        let mut nodes: Vec<&NodeView> = view.nodes.iter().filter(|node| node.is_eligible()).collect();
        nodes.sort_by_key(|node| node.id);
        nodes.dedup_by_key(|node| node.id);
        nodes.truncate(usize::from(NodeIndex::MAX));
        EligibleNodes(nodes)
    }

    fn of_zone(&self, zone: &str) -> Vec<NodeIndex> {
        let there = (0..).zip(&self.0).filter(|(_, node)| zone == ANY_ZONE || node.zone == zone);
        there.map(|(place, _)| place).collect()
    }

    fn index_of(&self, id: NodeId) -> Option<NodeIndex> {
        self.0
            .binary_search_by_key(&id, |node| node.id)
            .ok()
            .and_then(|place| NodeIndex::try_from(place).ok())
    }
}

type ReachByNode = BTreeMap<NodeId, SegmentReach>;

/// How a node stands to a unit: `None` never, otherwise the lower the better.
fn rank(view: &PlanView, node: &NodeView, spec: &UnitSpec) -> Option<u32> {
    rank_by(view, view.reach.get(&spec.segment), node, spec)
}

/// The same, where the ways to the unit's segment are at hand.
fn rank_by(view: &PlanView, ways: Option<&ReachByNode>, node: &NodeView, spec: &UnitSpec) -> Option<u32> {
    let Some(probed) = view.access.get(spec) else { return rank_by_path(view, ways, node, spec, false) };
    let access = |node: &NodeView| probed.get(&node.id).copied();
    let by_path =
        |node: &NodeView| rank_by_path(view, ways, node, spec, access(node) == Some(UnitAccess::Answered));
    let can_replace = |other: &NodeView| {
        let works = other.is_eligible() && !other.stalled;
        works && access(other) != Some(UnitAccess::Blocked) && by_path(other).is_some()
    };
    match access(node) {
        Some(UnitAccess::Blocked) if view.nodes.iter().any(can_replace) => None,
        Some(UnitAccess::Blocked | UnitAccess::Untried) => {
            by_path(node).map(|rank| rank.max(RANK_UNANSWERED))
        }
        Some(UnitAccess::Answered) | None => by_path(node),
    }
}

/// The rank by zone, placement and path. `is_answered`: a device of this unit answers the node, whatever the rest of the
/// segment does.
fn rank_by_path(
    view: &PlanView,
    ways: Option<&ReachByNode>,
    node: &NodeView,
    spec: &UnitSpec,
    is_answered: bool,
) -> Option<u32> {
    if spec.zone != ANY_ZONE && spec.zone != node.zone {
        return None;
    }
    let place = view.placement(spec).map(|at| &view.placements[at]);
    if place.is_some_and(|place| place.forbid.contains(&node.id)) {
        return None;
    }
    let (way, own) = (ways.and_then(|ways| ways.get(&node.id)), view.links_of(node.id, spec));
    let pinned = !node.stalled && place.is_some_and(|place| place.pin == Some(node.id));
    // What is said of a segment is said of what lies on none of the node's own links.
    if let Some((ways, way)) = ways.zip(way).filter(|_| topology::hops_from_links(own, spec.prefix).is_none())
    {
        if !way.reachable {
            return (!own.is_empty()).then_some(if pinned { RANK_PINNED } else { RANK_LAST_RESORT });
        }
        if !is_answered && is_firewalled(view, (ways, way), spec) {
            return None;
        }
    }
    if node.stalled {
        return Some(RANK_LAST_RESORT);
    }
    if pinned {
        return Some(RANK_PINNED);
    }
    Some(match Distance::of(own, way.and_then(|way| way.hops), spec.prefix) {
        Distance::Hops(hops) => hops.saturating_add(1).min(RANK_UNKNOWN),
        Distance::Inside => RANK_INSIDE,
        Distance::Unknown => RANK_UNKNOWN,
    })
}

/// Whether the segment's devices answer another node that could own the unit, but not the node with this
/// path: a firewall may admit only some nodes. If they answer no node, all nodes count as equal.
fn is_firewalled(view: &PlanView, (ways, way): (&ReachByNode, &SegmentReach), spec: &UnitSpec) -> bool {
    let hears = |node: &NodeView| {
        let reaches = |way: &SegmentReach| {
            way.reachable || topology::touches(view.links_of(node.id, spec), spec.prefix)
        };
        ways.get(&node.id).is_some_and(|way| reaches(way) && way.is_silent(view.now) == Some(false))
            && rank_by_path(view, Some(ways), node, spec, false).is_some()
    };
    way.is_silent(view.now) == Some(true)
        && view.nodes.iter().any(|node| node.is_eligible() && node.is_stable(view.now) && hears(node))
}

/// The ranks of a pinned node and of unknown hops. A known distance ranks between them, as its hops plus one.
const RANK_PINNED: u32 = 0;
const RANK_UNKNOWN: u32 = u32::MAX - 2;
/// The rank of a node that a firewall may keep from the unit.
const RANK_UNANSWERED: u32 = u32::MAX - 1;
/// The rank of a node inside a segment that has no route to the first address beyond its own links. It may
/// have routes to other parts.
const RANK_LAST_RESORT: u32 = u32::MAX;
/// The rank of a node in another part of the segment: as one hop, the least possible. A single measurement
/// would stand for all of the segment's networks, and give them all to the node next to its middle.
const RANK_INSIDE: u32 = 2;

/// The nodes that are nearest to a unit; equal lists are kept once, because most units share theirs.
struct Tiers<'v> {
    /// The first is empty.
    lists: Vec<Vec<NodeIndex>>,
    by_list: BTreeMap<Vec<NodeIndex>, usize>,
    by_segment: BTreeMap<TierKey<'v>, usize>,
    /// Who may have units of a zone at all.
    by_zone: BTreeMap<&'v str, Vec<NodeIndex>>,
}

/// Units with the same zone, segment and placement share a tier. For units on a node's own link or with
/// probe results, the prefix is part of the key too.
type TierKey<'v> = (&'v str, IpNet, Option<usize>, Option<IpNet>);

/// The list of a unit that does not move.
const NO_TIER: usize = 0;

impl Default for Tiers<'_> {
    fn default() -> Self {
        let none = Vec::new();
        Tiers {
            lists: vec![none.clone()],
            by_list: [(none, NO_TIER)].into(),
            by_segment: BTreeMap::new(),
            by_zone: BTreeMap::new(),
        }
    }
}

impl<'v> Tiers<'v> {
    fn of(&mut self, view: &PlanView, nodes: &EligibleNodes<'_>, spec: &'v UnitSpec) -> usize {
        let mut links = view.links.get(&spec.segment).into_iter().flat_map(BTreeMap::values);
        let on_a_link = links.any(|own| topology::hops_from_links(own, spec.prefix).is_some());
        let prefix = (on_a_link || view.access.get(spec).is_some()).then_some(spec.prefix);
        let key = (spec.zone.as_str(), spec.segment, view.placement(spec), prefix);
        if let Some(tier) = self.by_segment.get(&key) {
            return *tier;
        }
        let (mut best, mut list, ways) = (u32::MAX, Vec::new(), view.reach.get(&spec.segment));
        let of_zone = self.by_zone.entry(&spec.zone).or_insert_with(|| nodes.of_zone(&spec.zone));
        for place in of_zone.iter().copied() {
            let Some(rank) = rank_by(view, ways, nodes.0[usize::from(place)], spec) else { continue };
            if rank < best {
                best = rank;
                list.clear();
            }
            if rank == best {
                list.push(place);
            }
        }
        let tier = *self.by_list.entry(list.clone()).or_insert_with(|| {
            self.lists.push(list);
            self.lists.len() - 1
        });
        self.by_segment.insert(key, tier);
        tier
    }
}

/// A wanted unit's working state while a plan is computed.
struct PlanItem<'v> {
    unit: &'v UnitId,
    spec: &'v UnitSpec,
    row: Option<&'v CurrentUnit>,
    cost: u64,
    owner: Option<NodeIndex>,
    /// Who is nearest, for units that may move.
    tier: usize,
    /// Has been with its owner for long enough, and was not touched in this plan.
    movable: bool,
}

/// Every wanted unit with its row, and the units that nobody wants any more; both maps are in the same order, so one
/// walk finds them.
fn items<'v>(view: &'v PlanView, nodes: &EligibleNodes<'_>) -> (Vec<PlanItem<'v>>, Vec<&'v UnitId>) {
    let (mut rows, mut gone) = (view.current.iter().peekable(), Vec::new());
    let barring = restricted_segments(&view.reach);
    let mut items = Vec::with_capacity(view.wanted.len());
    for (unit, spec) in &view.wanted {
        let row = loop {
            match rows.peek().map(|(next, _)| (*next).cmp(unit)) {
                Some(Ordering::Less) => gone.extend(rows.next().map(|(earlier, _)| earlier)),
                Some(Ordering::Equal) => break rows.next().map(|(_, row)| row),
                Some(Ordering::Greater) | None => break None,
            }
        };
        items.push(PlanItem::new(view, nodes, &barring, (unit, spec), row));
    }
    gone.extend(rows.map(|(unit, _)| unit));
    (items, gone)
}

/// The paths to those segments from which some node is barred. Most segments bar no node, and with 100,000
/// segments, looking each one up would take most of a take-over's time.
fn restricted_segments(reach: &ReachMap) -> BTreeMap<IpNet, &ReachByNode> {
    let bars = |ways: &ReachByNode| ways.values().any(|way| !way.reachable || way.silent);
    reach.iter().filter(|(_, ways)| bars(ways)).map(|(segment, ways)| (*segment, ways)).collect()
}

impl<'v> PlanItem<'v> {
    fn new(
        view: &PlanView,
        nodes: &EligibleNodes<'_>,
        barring: &BTreeMap<IpNet, &ReachByNode>,
        (unit, spec): (&'v UnitId, &'v UnitSpec),
        row: Option<&'v CurrentUnit>,
    ) -> Self {
        // A row costs something even where the caller measured nothing, else thousands would pile up.
        let cost = row.map_or_else(|| estimate_cost(spec.prefix), |row| row.cost).max(1);
        let owner = row.and_then(|row| nodes.index_of(row.owner)).filter(|place| {
            let node = nodes.0[usize::from(*place)];
            // A stalled owner gets the unit back if no other node can take it.
            !node.stalled && rank_by(view, barring.get(&spec.segment).copied(), node, spec).is_some()
        });
        let movable = row.is_some_and(|row| {
            row.segment == spec.segment && row.granted_at.has_lasted(REBALANCE_AFTER_MS, view.now)
        });
        PlanItem { unit, spec, row, cost, owner, tier: NO_TIER, movable }
    }

    fn change(&self, view: &PlanView, nodes: &EligibleNodes<'_>) -> Option<PlanChange> {
        let node = self.owner.map_or(NodeId::UNASSIGNED, |place| nodes.0[usize::from(place)].id);
        if self.row.is_some_and(|row| row.owner == node && row.segment == self.spec.segment) {
            return None;
        }
        let before = self.row.map(|row| row.owner).filter(|owner| *owner != node);
        let hand_over = before.is_some_and(|owner| {
            view.nodes.iter().any(|node| node.id == owner && node.alive && !node.stalled)
        });
        Some(PlanChange::Grant {
            unit: self.unit.clone(),
            node,
            spec: self.spec.clone(),
            cost: self.cost,
            hops: view.distance(node, self.spec).hops(),
            hand_over,
        })
    }
}

#[cfg(test)]
mod tests;
