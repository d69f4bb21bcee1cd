//! The planner, which assigns units (chunks of a network segment) to nodes.
//!
//! [`units()`] cuts segments into units, and `blocks` says which ranges of a large one need a row. [`plan`] returns the grants and drops that bring the current rows to
//! the wanted state, and [`explain()`] gives the reasons for an address. The leader proposes the changes as
//! one `Command::Plan` under its claim. The folder also holds the planner's inputs: measured costs (`cost`)
//! and address lookup (`unit_index`).
//!
//! Rules, in this order:
//! 1. A node that is dead, removed, draining, a witness or unable to collect gets nothing.
//! 2. Zones and the operator's `forbid` lists hold.
//! 3. A node gets no unit to which it has no route, or whose printers answer other nodes but not this one (`prober`).
//! 4. A stalled node comes last, and otherwise a pinned node first.
//! 5. Then come the nodes that the most printers answer, and of those the nearest. Unknown hops tie with the fewest.
//! 6. The reads are balanced, and separately the search of the units without printers.
//! 7. As few units as possible move.
//!
//! A printer that does not answer its unit's owner, or is nearer to another node, gets a reader of its own (`readers`).
//!
//! One exception: a node with a link or a route to a part of a segment is the segment's last resort, because the one
//! address at which its route was checked says little about the others.
//!
//! A node's death is handled at once and moves only that node's units. Moves for fewer hops or better balance wait for
//! [`REBALANCE_AFTER_MS`]; a start time in the distant future counts as long ago (`Millis::has_lasted`). The grant of
//! a planned move is marked as a hand-over, so that the live former owner stops before the new one starts. No node
//! waits for a dead owner.
//!
//! The planner needs no notion of node capabilities: every node speaks SNMPv3, a node without IPv6 has no route to
//! IPv6 segments, and pages that need Chromium are rendered by another node.
//!
//! Invariant: the planner reads no clock, uses no randomness and keeps no state between calls. Once a plan is
//! applied, `plan` returns no changes.
//!
//! Invariant: a zone's packet rate holds even during a partition (`rate_share`).

mod balance;
mod blocks;
pub mod cost;
mod explain;
mod known_devices;
mod only_reader;
mod printers;
pub mod prober;
mod rank;
pub mod rate_share;
mod reader_reason;
mod readers;
mod searchers;
mod stand_in;
mod trial;
pub mod unit_index;
mod units;
mod view;

use std::cmp::Ordering;
use std::collections::BTreeMap;

use ipnet::IpNet;
use quire_proto::id::{ANY_ZONE, Millis, NodeId, UnitId};
use quire_proto::store::{BlockGrant, Reader};

use crate::network::topology::{self, Distance, ReachMap, SegmentLinks};
use crate::network::{block, is_neighbours_only};
use balance::NodeLoads;
pub use blocks::WantedBlock;
pub use explain::{CandidateVerdict, OwnerCandidate, PlanExplanation, UnitExplanation, explain};
use known_devices::probe_address;
pub use known_devices::{known_devices, silent_segments};
pub use only_reader::{OnlyReader, OnlyReaders};
use printers::PrinterMap;
pub use rank::may_contact;
use rank::{Rank, Ranking, ReachByNode, rank};
pub use reader_reason::{ExplainedReader, ReaderExplainer};
pub use searchers::{SearchNode, Searchers};
pub use stand_in::Survivors;
pub use units::{UnitSpec, units, units_of};
pub use view::to_command;

/// How long a unit must have been with its owner, and a node alive without a break, before anything moves for better
/// balance or fewer hops.
///
/// Zabbix waits for ten fail-over periods; ours lasts 1 to 2 s, so this is about the same.
pub const REBALANCE_AFTER_MS: u64 = 20_000;
/// A node is overloaded if it carries this many times the cost of a node that could take its units (Zabbix: 2), and the
/// difference also reaches [`IMBALANCE_UNITS`] or [`IMBALANCE_MS`]. A node without units can always take some.
pub const IMBALANCE_FACTOR: u64 = 2;
/// The difference in the number of units that counts as an imbalance (Zabbix: 10 hosts).
pub const IMBALANCE_UNITS: usize = 10;
/// The difference in daily cost that counts as an imbalance: an hour, out of the many that a node can work concurrently in
/// a day. With a minute, noise in the read times keeps 190 devices that are read every ten seconds moving forever.
pub const IMBALANCE_MS: u64 = 3_600_000;

/// The estimated cost of an address, in milliseconds a day. At 500 packets a second and six packets per address, a silent
/// /24 takes 3 s plus some waiting, twice a week.
const ADDRESS_COST: u64 = 9;
/// That of one range of a block.
const RANGE_COST: u64 = 256 * ADDRESS_COST;
/// The assumed number of known addresses in an IPv6 prefix that is too large to sweep: those of a small office.
const NEIGHBOURS_ONLY_ADDRESSES: u64 = 64;

/// The first estimate of a unit's cost, in milliseconds of work a day. `planner::cost` measures the real one.
pub fn estimate_cost(prefix: IpNet) -> u64 {
    if is_neighbours_only(prefix) {
        return NEIGHBOURS_ONLY_ADDRESSES * ADDRESS_COST;
    }

    let host_bits = prefix.max_prefix_len() - prefix.prefix_len();
    (1u64 << host_bits.min(32)) * ADDRESS_COST
}

/// A unit's row in the current plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CurrentUnit {
    /// [`NodeId::UNASSIGNED`] if no node owns it.
    pub owner: NodeId,
    /// Milliseconds of work a day, measured or from [`estimate_cost`].
    pub cost: u64,
    /// When the unit was granted to its owner.
    pub granted_at: Millis,
    /// The segment in the row. If the unit's segment changes, the unit is granted again.
    pub segment: IpNet,
}

/// What the leader knows about a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeView {
    pub id: NodeId,
    pub zone: String,
    /// Whether the node answers.
    pub alive: bool,
    /// When `alive` last changed.
    pub since: Millis,
    /// An operator wants the node free of work.
    pub draining: bool,
    /// The node only votes.
    pub witness: bool,
    /// The node reports that it can read devices now (its sockets and disk work).
    pub can_collect: bool,
    /// The node lacks much of the log, as while it receives a snapshot. It would not see its grants, so it takes no
    /// unit from a working node.
    pub behind: bool,
    /// The node answers heartbeats, but its work is stuck or recently was (`health`).
    pub stalled: bool,
}

impl NodeView {
    /// Whether the node may own units at all.
    pub fn is_eligible(&self) -> bool {
        self.alive && !self.draining && !self.witness && self.can_collect
    }

    fn is_stable(&self, now: Millis) -> bool {
        self.since.has_lasted(REBALANCE_AFTER_MS, now)
    }
}

/// Everything that a plan depends on.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PlanView {
    /// The units in the applied plan.
    pub current: BTreeMap<UnitId, CurrentUnit>,
    /// The units that should exist, from [`units()`].
    pub wanted: BTreeMap<UnitId, UnitSpec>,
    /// Those of `wanted` that are blocks.
    pub blocks: BTreeMap<UnitId, WantedBlock>,
    /// The cluster's members. No other node may own a unit.
    pub nodes: Vec<NodeView>,
    /// The nodes' routes to the segments.
    pub reach: ReachMap,
    /// The nodes' own links inside the segments.
    pub links: SegmentLinks,
    /// Which nodes get answers from the devices of a unit.
    pub printers: PrinterMap,
    /// The operator's placements. The first one that covers a unit applies.
    pub placements: Vec<ResolvedPlacement>,
    /// The leader's time.
    pub now: Millis,
}

/// A `[[placement]]` of the settings with node ids instead of names. Nodes that are not members are left out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvedPlacement {
    pub segment: IpNet,
    /// The zone in which the placement applies; [`ANY_ZONE`] for all.
    pub zone: String,
    /// The node that owns the units whenever it can.
    pub pin: Option<NodeId>,
    /// The nodes that must not own the units.
    pub forbid: Vec<NodeId>,
}

impl PlanView {
    /// Whether the same rows may give another plan later, because a delay ends or a node catches up.
    pub fn is_provisional(&self) -> bool {
        let is_recent = |unit: &CurrentUnit| !unit.granted_at.has_lasted(REBALANCE_AFTER_MS, self.now);

        self.nodes.iter().any(|node| !node.is_stable(self.now) || (node.alive && node.behind))
            || self.current.values().any(is_recent)
    }

    /// The index of the first placement that covers a unit.
    fn placement_index(&self, spec: &UnitSpec) -> Option<usize> {
        self.placements.iter().position(|placement| {
            let is_in_zone = placement.zone == ANY_ZONE || placement.zone == spec.zone;
            is_in_zone && placement.segment.contains(&spec.prefix)
        })
    }

    fn placement(&self, spec: &UnitSpec) -> Option<&ResolvedPlacement> {
        self.placement_index(spec).map(|index| &self.placements[index])
    }

    /// A node's own links inside the unit's segment.
    fn links_of(&self, node: NodeId, spec: &UnitSpec) -> &[IpNet] {
        self.links.get(&spec.segment).and_then(|links| links.get(&node)).map_or(&[], Vec::as_slice)
    }

    /// How far a unit is from a node.
    pub fn distance(&self, node: NodeId, spec: &UnitSpec) -> Distance {
        Ranking::of(self, spec).distance(node)
    }
}

/// A change to one unit's row.
#[derive(Clone, Debug, PartialEq)]
pub enum PlanChange {
    /// The unit belongs to `node` from now on; [`NodeId::UNASSIGNED`] if no node can own it.
    Grant {
        unit: UnitId,
        node: NodeId,
        spec: UnitSpec,
        /// The cost in the unit's row, or a first estimate.
        cost: u64,
        /// The hops from the new owner to the segment.
        hops: Option<u32>,
        /// The former owner is alive, and must release the unit first.
        hand_over: bool,
        /// The printers that other nodes read.
        readers: Vec<Reader>,
        /// Set if the unit is a block.
        block: Option<Box<BlockGrant>>,
    },
    /// The unit is no longer wanted.
    Drop { unit: UnitId },
}

/// The changes that bring the rows to the wanted state: drops, then grants, beginning with the ranges that have printers.
/// Blocks are granted first and dropped last, because they exchange the progress of the search with ranges.
pub fn plan(view: &PlanView) -> Vec<PlanChange> {
    let nodes = EligibleNodes::of(view);
    let (mut items, unwanted) = match_rows(view, &nodes);

    // After a node's death only its units move, and balancing waits until the death is no longer recent. Units that
    // cannot move need no tier, which makes a take-over cheap.
    let may_balance = view.nodes.iter().all(|node| node.is_eligible() || node.is_stable(view.now));
    let mut tiers = Tiers::default();
    for item in items.iter_mut().filter(|item| item.owner.is_none() || (may_balance && item.movable)) {
        item.tier = tiers.tier_of(view, &nodes, item.spec);
    }

    let may_take: Vec<bool> =
        nodes.0.iter().map(|node| node.is_stable(view.now) && !node.behind && !node.stalled).collect();
    let (mut reads, mut searches): (Vec<_>, Vec<_>) = items.into_iter().partition(|item| item.has_printers);
    for items in [&mut reads, &mut searches] {
        let mut loads = NodeLoads::of(nodes.0.len(), items);
        balance::place_orphans(items, &tiers, &mut loads);
        if may_balance {
            balance::move_nearer(items, &tiers, &may_take, &mut loads);
            balance::rebalance(items, &tiers, &may_take, &mut loads);
        }
    }

    let (mut changes, others): (Vec<PlanChange>, Vec<PlanChange>) = reads
        .iter()
        .chain(&searches)
        .filter_map(|item| item.change(view, &nodes))
        .partition(|change| matches!(change, PlanChange::Grant { block: Some(_), .. }));

    let (unwanted_blocks, unwanted_ranges): (Vec<_>, Vec<_>) =
        unwanted.into_iter().partition(|unit| unit.prefix().is_some_and(block::is_block));
    let drop_unit = |unit: &UnitId| PlanChange::Drop { unit: unit.clone() };
    changes.extend(unwanted_ranges.into_iter().map(drop_unit));
    changes.extend(others);
    changes.extend(unwanted_blocks.into_iter().map(drop_unit));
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

    fn get(&self, index: NodeIndex) -> &'v NodeView {
        self.0[usize::from(index)]
    }

    fn of_zone(&self, zone: &str) -> Vec<NodeIndex> {
        let in_zone = (0..).zip(&self.0).filter(|(_, node)| zone == ANY_ZONE || node.zone == zone);
        in_zone.map(|(index, _)| index).collect()
    }

    fn index_of(&self, id: NodeId) -> Option<NodeIndex> {
        let index = self.0.binary_search_by_key(&id, |node| node.id).ok()?;
        NodeIndex::try_from(index).ok()
    }
}

/// The tiers of one plan. A unit's tier is the list of its best-ranked nodes. Equal lists are stored once, because most
/// units share theirs.
struct Tiers<'v> {
    /// Indexed by tier. The list of [`NO_TIER`] is empty.
    lists: Vec<Vec<NodeIndex>>,
    by_list: BTreeMap<Vec<NodeIndex>, usize>,
    by_key: BTreeMap<TierKey<'v>, usize>,
    /// The nodes that may own units of each zone.
    by_zone: BTreeMap<&'v str, Vec<NodeIndex>>,
}

/// Units with the same key share a tier.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct TierKey<'v> {
    zone: &'v str,
    segment: IpNet,
    placement_index: Option<usize>,
    /// Set only for a unit that lies on a node's own link or has printers.
    prefix: Option<IpNet>,
    /// The prefix whose printers give the unit's distance.
    area: Option<IpNet>,
}

/// The tier of a unit that does not move.
const NO_TIER: usize = 0;

impl Default for Tiers<'_> {
    fn default() -> Self {
        let no_nodes = Vec::new();
        Tiers {
            lists: vec![no_nodes.clone()],
            by_list: [(no_nodes, NO_TIER)].into(),
            by_key: BTreeMap::new(),
            by_zone: BTreeMap::new(),
        }
    }
}

impl<'v> Tiers<'v> {
    /// Finds a unit's tier, and adds it if it is new.
    fn tier_of(&mut self, view: &PlanView, nodes: &EligibleNodes<'_>, spec: &'v UnitSpec) -> usize {
        let mut links = view.links.get(&spec.segment).into_iter().flat_map(BTreeMap::values);
        let is_on_a_link = links.any(|own_links| topology::hops_from_links(own_links, spec.prefix).is_some());
        let key = TierKey {
            zone: spec.zone.as_str(),
            segment: spec.segment,
            placement_index: view.placement_index(spec),
            prefix: (is_on_a_link || view.printers.get(spec).is_some()).then_some(spec.prefix),
            area: view.printers.area_of(spec),
        };
        if let Some(tier) = self.by_key.get(&key) {
            return *tier;
        }

        let ranking = Ranking::of(view, spec);
        let zone_nodes = self.by_zone.entry(&spec.zone).or_insert_with(|| nodes.of_zone(&spec.zone));
        let mut best_rank = Rank::LastResort;
        let mut best_nodes = Vec::new();
        for index in zone_nodes.iter().copied() {
            let Some(rank) = ranking.rank(nodes.get(index)) else { continue };
            if rank < best_rank {
                best_rank = rank;
                best_nodes.clear();
            }
            if rank == best_rank {
                best_nodes.push(index);
            }
        }

        let tier = *self.by_list.entry(best_nodes.clone()).or_insert_with(|| {
            self.lists.push(best_nodes);
            self.lists.len() - 1
        });
        self.by_key.insert(key, tier);
        tier
    }
}

/// A wanted unit's working state while a plan is computed.
struct PlanItem<'v> {
    unit: &'v UnitId,
    spec: &'v UnitSpec,
    row: Option<&'v CurrentUnit>,
    has_printers: bool,
    /// The daily cost of its reads or, without printers, of its search.
    cost: u64,
    owner: Option<NodeIndex>,
    /// An index into [`Tiers`]; [`NO_TIER`] unless the unit may move.
    tier: usize,
    /// The unit has been with its owner for long enough, and has not moved in this plan.
    movable: bool,
}

/// Pairs each wanted unit with its row, and also returns the units that are no longer wanted. Both maps are sorted by
/// unit, so one pass over them is enough.
fn match_rows<'v>(view: &'v PlanView, nodes: &EligibleNodes<'_>) -> (Vec<PlanItem<'v>>, Vec<&'v UnitId>) {
    let restricted = restricted_segments(&view.reach);
    let mut rows = view.current.iter().peekable();
    let mut items = Vec::with_capacity(view.wanted.len());
    let mut unwanted = Vec::new();

    for (unit, spec) in &view.wanted {
        let row = loop {
            match rows.peek().map(|(next, _)| (*next).cmp(unit)) {
                Some(Ordering::Less) => unwanted.extend(rows.next().map(|(earlier, _)| earlier)),
                Some(Ordering::Equal) => break rows.next().map(|(_, row)| row),
                Some(Ordering::Greater) | None => break None,
            }
        };
        items.push(PlanItem::new(view, nodes, &restricted, unit, spec, row));
    }
    unwanted.extend(rows.map(|(unit, _)| unit));

    (items, unwanted)
}

/// The routes to the segments that some node cannot reach. Most segments are open to all
/// nodes, and with 100,000 segments, looking each one up would take most of a take-over's time.
fn restricted_segments(reach: &ReachMap) -> BTreeMap<IpNet, &ReachByNode> {
    let is_restricted = |routes: &ReachByNode| routes.values().any(|route| !route.reachable);
    reach
        .iter()
        .filter(|(_, routes)| is_restricted(routes))
        .map(|(segment, routes)| (*segment, routes))
        .collect()
}

impl<'v> PlanItem<'v> {
    fn new(
        view: &PlanView,
        nodes: &EligibleNodes<'_>,
        restricted: &BTreeMap<IpNet, &ReachByNode>,
        unit: &'v UnitId,
        spec: &'v UnitSpec,
        row: Option<&'v CurrentUnit>,
    ) -> Self {
        let printers = view.printers.get(spec);
        let cost = match (printers, view.blocks.get(unit)) {
            (Some(printers), _) => row.map_or(0, |row| row.cost).max(printers.min_cost),
            (None, Some(_)) => view.range_count(unit) as u64 * RANGE_COST,
            (None, None) => estimate_cost(spec.prefix),
        };
        // Every unit costs at least 1. Otherwise thousands of unmeasured units would pile up on one node.
        let cost = cost.max(1);

        let owner = row.and_then(|row| nodes.index_of(row.owner)).filter(|index| {
            let node = nodes.get(*index);
            // A stalled owner loses the unit here, and gets it back if no other node can take it.
            !node.stalled
                && Ranking::with_routes(view, spec, restricted.get(&spec.segment).copied()).may_own(node)
        });
        let movable = row.is_some_and(|row| {
            row.segment == spec.segment && row.granted_at.has_lasted(REBALANCE_AFTER_MS, view.now)
        });

        PlanItem { unit, spec, row, has_printers: printers.is_some(), cost, owner, tier: NO_TIER, movable }
    }

    /// The grant for this unit; `None` if its row is already right.
    fn change(&self, view: &PlanView, nodes: &EligibleNodes<'_>) -> Option<PlanChange> {
        let node = self.owner.map_or(NodeId::UNASSIGNED, |index| nodes.get(index).id);
        let block = view.blocks.get(self.unit);
        let has_new_ranges = block.is_some_and(|block| block.is_changed);
        let readers = view.readers(self.spec, node, false);
        let has_new_readers = readers != view.current_readers(self.spec);
        if !has_new_ranges
            && !has_new_readers
            && self.row.is_some_and(|row| row.owner == node && row.segment == self.spec.segment)
        {
            return None;
        }

        // If only the readers change, a hand-over that is under way goes on.
        let former_owner = self.row.map(|row| row.owner).filter(|owner| *owner != node || has_new_readers);
        let hand_over = former_owner.is_some_and(|owner| {
            view.nodes.iter().any(|node| node.id == owner && node.alive && !node.stalled)
        });
        Some(PlanChange::Grant {
            unit: self.unit.clone(),
            node,
            spec: self.spec.clone(),
            cost: self.row.map_or_else(|| estimate_cost(self.spec.prefix), |row| row.cost).max(1),
            hops: view.distance(node, self.spec).hops(),
            hand_over,
            readers,
            block: block.map(|block| Box::new(block.grant.clone())),
        })
    }
}

#[cfg(test)]
mod tests;
