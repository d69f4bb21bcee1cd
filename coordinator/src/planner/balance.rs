//! Load balancing of units. Units without an owner are placed at once; others move late and only as needed.
//!
//! Invariant: a unit moves at most once per plan. Every loop here ends, because each step moves one unit.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::{IMBALANCE_FACTOR, IMBALANCE_MS, IMBALANCE_UNITS, NodeIndex, PlanItem, Tiers};

/// Each node's total cost and number of units.
pub(super) struct NodeLoads(Vec<(u64, usize)>);

impl NodeLoads {
    pub(super) fn of(nodes: usize, items: &[PlanItem<'_>]) -> Self {
        let mut loads = NodeLoads(vec![(0, 0); nodes]);
        for item in items {
            item.owner.into_iter().for_each(|owner| loads.add(owner, item.cost));
        }
        loads
    }

    fn add(&mut self, place: NodeIndex, cost: u64) {
        let load = &mut self.0[usize::from(place)];
        *load = (load.0.saturating_add(cost), load.1 + 1);
    }

    fn subtract(&mut self, place: NodeIndex, cost: u64) {
        let load = &mut self.0[usize::from(place)];
        *load = (load.0.saturating_sub(cost), load.1.saturating_sub(1));
    }

    fn cost(&self, place: NodeIndex) -> u64 {
        self.0[usize::from(place)].0
    }

    /// The least loaded of these nodes; among equals, the one with the lowest id.
    fn least_loaded(&self, places: impl Iterator<Item = NodeIndex>) -> Option<NodeIndex> {
        places.min_by_key(|place| (self.0[usize::from(*place)], *place))
    }

    /// Whether `giver` carries so much more than `taker` that moving is worth the disturbance.
    fn imbalanced(&self, giver: NodeIndex, taker: NodeIndex) -> bool {
        let ((more, units), (less, fewer)) = (self.0[usize::from(giver)], self.0[usize::from(taker)]);
        let idle = fewer == 0 && units >= 2;
        let much = units >= fewer + IMBALANCE_UNITS || more.saturating_sub(less) >= IMBALANCE_MS;
        idle || (more >= less.saturating_mul(IMBALANCE_FACTOR) && much)
    }

    fn assign(&mut self, item: &mut PlanItem<'_>, to: NodeIndex) {
        item.owner.into_iter().for_each(|from| self.subtract(from, item.cost));
        self.add(to, item.cost);
        item.owner = Some(to);
        item.movable = false;
    }
}

/// Gives every unit without a possible owner to the least loaded of its nearest nodes, costly ones first.
pub(super) fn place_orphans(items: &mut [PlanItem<'_>], tiers: &Tiers<'_>, loads: &mut NodeLoads) {
    let mut orphans: Vec<usize> = (0..items.len()).filter(|n| items[*n].owner.is_none()).collect();
    // Items are in the order of their ids, and this sort keeps it among equals.
    orphans.sort_by_key(|n| Reverse(items[*n].cost));
    for n in orphans {
        if let Some(to) = loads.least_loaded(tiers.lists[items[n].tier].iter().copied()) {
            loads.assign(&mut items[n], to);
        }
    }
}

/// Moves units whose owner is farther away than need be.
pub(super) fn move_nearer(
    items: &mut [PlanItem<'_>],
    tiers: &Tiers<'_>,
    settled: &[bool],
    loads: &mut NodeLoads,
) {
    for item in items.iter_mut().filter(|item| item.movable) {
        let nearest = &tiers.lists[item.tier];
        if item.owner.is_none_or(|owner| nearest.binary_search(&owner).is_ok()) {
            continue;
        }
        if let Some(to) =
            loads.least_loaded(nearest.iter().copied().filter(|place| settled[usize::from(*place)]))
        {
            loads.assign(item, to);
        }
    }
}

/// Evens out the cost, once somebody carries far more than another who could help.
pub(super) fn rebalance(
    items: &mut [PlanItem<'_>],
    tiers: &Tiers<'_>,
    settled: &[bool],
    loads: &mut NodeLoads,
) {
    // Takers by tier: only nodes that have been there for a while.
    let takers: Vec<Vec<NodeIndex>> = tiers
        .lists
        .iter()
        .map(|list| list.iter().copied().filter(|place| settled[usize::from(*place)]).collect())
        .collect();
    let pairs: BTreeSet<(NodeIndex, usize)> =
        items.iter().filter(|i| i.movable).filter_map(|i| Some((i.owner?, i.tier))).collect();
    let worth_it = |(giver, tier): &(NodeIndex, usize)| {
        takers[*tier].iter().any(|taker| taker != giver && loads.imbalanced(*giver, *taker))
    };
    if !pairs.iter().any(worth_it) {
        return;
    }
    while one_pass(items, &takers, loads) {}
}

/// Lets the most loaded node give its costliest unit that helps, again and again, until each has gone
/// through its units once; true when anything moved.
fn one_pass(items: &mut [PlanItem<'_>], takers: &[Vec<NodeIndex>], loads: &mut NodeLoads) -> bool {
    let mut queues: Vec<Vec<usize>> = vec![Vec::new(); loads.0.len()];
    for (n, item) in items.iter().enumerate().filter(|(_, item)| item.movable) {
        item.owner.into_iter().for_each(|owner| queues[usize::from(owner)].push(n));
    }
    for queue in &mut queues {
        // Popped from the end: costliest first, then by id.
        queue.sort_by_key(|n| (items[*n].cost, Reverse(*n)));
    }
    let mut moved = false;
    loop {
        let givers = (0..).zip(&queues).filter(|(_, queue)| !queue.is_empty());
        let Some(giver) = givers.map(|(place, _): (NodeIndex, _)| place).max_by_key(|place| {
            // The lowest id among equals.
            (loads.cost(*place), Reverse(*place))
        }) else {
            return moved;
        };
        while let Some(n) = queues[usize::from(giver)].pop() {
            let item = &mut items[n];
            let Some(taker) = loads.least_loaded(takers[item.tier].iter().copied()) else { continue };
            // Afterwards the giver must not carry less than the taker, else it would come back one day.
            let gap = loads.cost(giver).saturating_sub(loads.cost(taker));
            if taker != giver && gap >= item.cost.saturating_mul(2) {
                loads.assign(item, taker);
                moved = true;
                break;
            }
        }
    }
}
