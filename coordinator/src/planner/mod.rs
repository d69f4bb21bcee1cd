//! Who owns which unit: the pure planner.
//!
//! `units(&Settings)` cuts segments into units; `plan(&PlanView)` says which grants and drops bring the
//! current rows where they should be; `explain(&PlanView, address)` says why. The caller proposes the
//! changes as one `Command::Plan` under its claim.
//!
//! Rules, in this order: nothing for a node that is dead, gone, draining, a witness or unable; zones and the operator's
//! forbids hold; never where no route leads, or where devices answer others and not this node; who is pinned; fewest hops
//! (unknown ones last); balanced by cost; as few moves as possible. A death is answered at once and moves the dead node's
//! units alone; better hops and better balance wait for [`REBALANCE_AFTER_MS`].
//!
//! One exception: a node that stands inside a segment is its last resort even without a route beyond its own links, for one
//! address tells little of the others.
//!
//! Never: reads a clock, draws lots, remembers anything between calls. `plan` of an applied plan is empty.

mod balance;
pub mod cost;
mod cross_sweep;
mod explain;
pub mod ip_set;
pub(crate) mod reach;
pub mod topology;
pub mod unit_index;
mod units;
mod view;

use std::cmp::Ordering;
use std::collections::BTreeMap;

use ipnet::IpNet;
use quire_proto::id::{ANY_ZONE, Millis, NodeId, UnitId};

use balance::NodeLoads;
pub(crate) use cross_sweep::first_sweep;
pub use cross_sweep::{
    CROSS_SWEEP_PERIOD_MS, CrossSweepTurn, is_found_by_cross_sweep, known_devices, next_cross_sweep,
};
pub use explain::{CandidateVerdict, OwnerCandidate, PlanExplanation, UnitExplanation, explain};
use topology::{Distance, ReachMap, SegmentLinks, SegmentReach};
pub(crate) use units::V4_UNIT_PREFIX_LEN;
pub(crate) use units::unit_count;
pub use units::{MAX_UNITS, UnitSpec, is_neighbours_only, units, units_of, units_with_found};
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
/// Addresses of an IPv6 prefix of which only known ones are asked: a guess, as many as a small office has.
const NEIGHBOURS_ONLY_ADDRESSES: u64 = 64;

/// The first estimate of a unit's cost, milliseconds of work a day; see [`crate::cost`] for what is measured.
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
    /// [`NodeId::NOBODY`] when unassigned.
    pub owner: NodeId,
    /// Measured or by [`cost`], milliseconds of work a day.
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
    /// The operator's word, in the order in which it counts.
    pub placements: Vec<ResolvedPlacement>,
    /// The leader's time.
    pub now: Millis,
}

/// What an operator wants for the units within a segment; nodes that are no members are left out.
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

/// One row to change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlanChange {
    /// The unit belongs to `node` from now on; [`NodeId::NOBODY`] where nobody can have it.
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
            nodes.0.iter().map(|node| node.is_stable(view.now) && !node.behind).collect();
        balance::move_nearer(&mut items, &tiers, &settled, &mut loads);
        balance::rebalance(&mut items, &tiers, &settled, &mut loads);
    }

    let mut changes: Vec<PlanChange> =
        gone.into_iter().map(|unit| PlanChange::Drop { unit: unit.clone() }).collect();
    changes.extend(items.iter().filter_map(|item| item.change(view, &nodes)));
    changes
}

/// The nodes that may own anything, by id; a place in this list stands for the node below.
struct EligibleNodes<'v>(Vec<&'v NodeView>);

/// A place in [`Nodes`]: small, because tiers hold many.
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
    if spec.zone != ANY_ZONE && spec.zone != node.zone {
        return None;
    }
    let place = view.placement(spec).map(|at| &view.placements[at]);
    if place.is_some_and(|place| place.forbid.contains(&node.id)) {
        return None;
    }
    let (way, own) = (ways.and_then(|ways| ways.get(&node.id)), view.links_of(node.id, spec));
    let pinned = place.is_some_and(|place| place.pin == Some(node.id));
    // What is said of a segment is said of what lies on none of the node's own links.
    if let Some((ways, way)) = ways.zip(way).filter(|_| topology::hops_from_links(own, spec.prefix).is_none())
    {
        if !way.reachable {
            return (!own.is_empty()).then_some(if pinned { RANK_PINNED } else { RANK_LAST_RESORT });
        }
        if is_firewalled(view, (ways, way), spec) {
            return None;
        }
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

/// Whether devices of the segment answer another node that could have the unit, and not the one whose way this is: a
/// firewall may let only some through. Where they answer nobody, that tells nothing, and all nodes are equal.
fn is_firewalled(view: &PlanView, (ways, way): (&ReachByNode, &SegmentReach), spec: &UnitSpec) -> bool {
    let hears = |node: &NodeView| {
        let reaches = |way: &SegmentReach| {
            way.reachable || topology::touches(view.links_of(node.id, spec), spec.prefix)
        };
        ways.get(&node.id).is_some_and(|way| reaches(way) && way.is_silent(view.now) == Some(false))
            && rank_by(view, Some(ways), node, spec).is_some()
    };
    way.is_silent(view.now) == Some(true)
        && view.nodes.iter().any(|node| node.is_eligible() && node.is_stable(view.now) && hears(node))
}

/// The rank of who is pinned, and of unknown hops; known ones rank between, one higher than they are.
const RANK_PINNED: u32 = 0;
const RANK_UNKNOWN: u32 = u32::MAX - 1;
/// Of who stands inside a segment and has no route to the first address beyond its links: it may have routes to other parts.
const RANK_LAST_RESORT: u32 = u32::MAX;
/// As one hop, the least that it can be. One measurement would stand for all the segment's networks, and give all of them to
/// whoever is next to its middle.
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

/// Units that nothing tells apart: of one zone, segment and placement. Those on nodes' own links go by their prefix, too.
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
        let key = (spec.zone.as_str(), spec.segment, view.placement(spec), on_a_link.then_some(spec.prefix));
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

/// A wanted unit on its way through the planner.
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

/// The ways to those segments that bar anybody. Most bar nobody, and to look each one up would be most of a take-over's time with
/// 100,000 segments.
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
            rank_by(view, barring.get(&spec.segment).copied(), node, spec).is_some()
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
        let hand_over =
            before.is_some_and(|owner| view.nodes.iter().any(|node| node.id == owner && node.alive));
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
