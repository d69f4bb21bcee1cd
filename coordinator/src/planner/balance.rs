//! Load balancing of units. Units without an owner are placed at once; others move late and only as needed.
//!
//! Invariant: a unit moves at most once per plan. Every loop here ends, because each step moves one unit.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::{IMBALANCE_FACTOR, IMBALANCE_MS, IMBALANCE_UNITS, NodeIndex, PlanItem, Tiers};

/// One node's load. Loads compare by cost first.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Load {
    cost: u64,
    units: usize,
}

/// Each node's load, by [`NodeIndex`].
pub(super) struct NodeLoads(Vec<Load>);

impl NodeLoads {
    pub(super) fn of(node_count: usize, items: &[PlanItem<'_>]) -> Self {
        let mut loads = NodeLoads(vec![Load::default(); node_count]);
        for item in items {
            if let Some(owner) = item.owner {
                loads.add(owner, item.cost);
            }
        }
        loads
    }

    fn add(&mut self, node: NodeIndex, cost: u64) {
        let load = &mut self.0[usize::from(node)];
        load.cost = load.cost.saturating_add(cost);
        load.units += 1;
    }

    fn subtract(&mut self, node: NodeIndex, cost: u64) {
        let load = &mut self.0[usize::from(node)];
        load.cost = load.cost.saturating_sub(cost);
        load.units = load.units.saturating_sub(1);
    }

    fn get(&self, node: NodeIndex) -> Load {
        self.0[usize::from(node)]
    }

    /// The least loaded of these nodes; among equals, the one with the lowest id.
    fn least_loaded(&self, nodes: impl Iterator<Item = NodeIndex>) -> Option<NodeIndex> {
        nodes.min_by_key(|node| (self.get(*node), *node))
    }

    /// Whether `giver` carries so much more than `taker` that moving units is worth the disruption.
    fn is_imbalanced(&self, giver: NodeIndex, taker: NodeIndex) -> bool {
        let giver = self.get(giver);
        let taker = self.get(taker);
        if taker.units == 0 && giver.units >= 2 {
            return true;
        }

        let is_ratio_high = giver.cost >= taker.cost.saturating_mul(IMBALANCE_FACTOR);
        let is_gap_wide = giver.units >= taker.units + IMBALANCE_UNITS
            || giver.cost.saturating_sub(taker.cost) >= IMBALANCE_MS;
        is_ratio_high && is_gap_wide
    }

    fn assign(&mut self, item: &mut PlanItem<'_>, to: NodeIndex) {
        if let Some(from) = item.owner {
            self.subtract(from, item.cost);
        }
        self.add(to, item.cost);

        item.owner = Some(to);
        item.movable = false;
    }
}

/// Gives each unit without a valid owner to the least loaded node of its tier, the costliest units first.
pub(super) fn place_orphans(items: &mut [PlanItem<'_>], tiers: &Tiers<'_>, loads: &mut NodeLoads) {
    let mut orphans: Vec<usize> = (0..items.len()).filter(|index| items[*index].owner.is_none()).collect();
    // The items are sorted by id, and this stable sort keeps that order among equal costs.
    orphans.sort_by_key(|index| Reverse(items[*index].cost));

    for index in orphans {
        if let Some(to) = loads.least_loaded(tiers.lists[items[index].tier].iter().copied()) {
            loads.assign(&mut items[index], to);
        }
    }
}

/// Moves each unit whose owner is not in its tier. `may_take` says, by node, which nodes may receive units.
pub(super) fn move_nearer(
    items: &mut [PlanItem<'_>],
    tiers: &Tiers<'_>,
    may_take: &[bool],
    loads: &mut NodeLoads,
) {
    for item in items.iter_mut().filter(|item| item.movable) {
        let nearest = &tiers.lists[item.tier];
        if item.owner.is_none_or(|owner| nearest.binary_search(&owner).is_ok()) {
            continue;
        }

        let takers = nearest.iter().copied().filter(|node| may_take[usize::from(*node)]);
        if let Some(to) = loads.least_loaded(takers) {
            loads.assign(item, to);
        }
    }
}

/// Evens out the cost, if some node carries far more than another node that could take its units.
pub(super) fn rebalance(
    items: &mut [PlanItem<'_>],
    tiers: &Tiers<'_>,
    may_take: &[bool],
    loads: &mut NodeLoads,
) {
    // For each tier, the nodes that may receive units.
    let takers: Vec<Vec<NodeIndex>> = tiers
        .lists
        .iter()
        .map(|list| list.iter().copied().filter(|node| may_take[usize::from(*node)]).collect())
        .collect();

    let owners_and_tiers: BTreeSet<(NodeIndex, usize)> =
        items.iter().filter(|item| item.movable).filter_map(|item| Some((item.owner?, item.tier))).collect();
    let is_overloaded = |(giver, tier): &(NodeIndex, usize)| {
        takers[*tier].iter().any(|taker| taker != giver && loads.is_imbalanced(*giver, *taker))
    };
    if !owners_and_tiers.iter().any(is_overloaded) {
        return;
    }

    while rebalance_pass(items, &takers, loads) {}
}

/// Repeatedly lets the most loaded node give away its costliest unit whose move improves the balance, until every movable
/// unit has been considered once. Returns whether any unit moved.
fn rebalance_pass(items: &mut [PlanItem<'_>], takers: &[Vec<NodeIndex>], loads: &mut NodeLoads) -> bool {
    // For each node, the indices of its movable items.
    let mut queues: Vec<Vec<usize>> = vec![Vec::new(); loads.0.len()];
    for (index, item) in items.iter().enumerate().filter(|(_, item)| item.movable) {
        if let Some(owner) = item.owner {
            queues[usize::from(owner)].push(index);
        }
    }
    for queue in &mut queues {
        // Popped from the end: costliest first, then by id.
        queue.sort_by_key(|index| (items[*index].cost, Reverse(*index)));
    }

    let mut has_moved = false;
    while let Some(giver) = next_giver(&queues, loads) {
        while let Some(index) = queues[usize::from(giver)].pop() {
            let item = &mut items[index];
            let Some(taker) = loads.least_loaded(takers[item.tier].iter().copied()) else { continue };

            // The move must not leave the giver with less than the taker, or the unit would move back one day.
            let gap = loads.get(giver).cost.saturating_sub(loads.get(taker).cost);
            if taker != giver && gap >= item.cost.saturating_mul(2) {
                loads.assign(item, taker);
                has_moved = true;
                break;
            }
        }
    }
    has_moved
}

/// The most loaded node whose queue is not empty; among equals, the one with the lowest id.
fn next_giver(queues: &[Vec<usize>], loads: &NodeLoads) -> Option<NodeIndex> {
    let givers = (0..).zip(queues).filter(|(_, queue)| !queue.is_empty());
    givers.map(|(node, _): (NodeIndex, _)| node).max_by_key(|node| (loads.get(*node).cost, Reverse(*node)))
}
