//! The unit of a node that tries a new release. The node must read a device, but its restart moves its units
//! to others, and at a small site it may never have had one.

use quire_proto::id::{NodeId, UnitId};

use super::{PlanChange, PlanView, UnitSpec, rank};

impl PlanView {
    /// The units that this node may be given for its trial: its own first, then the nearest.
    pub fn trial_units(&self, node: NodeId) -> Vec<&UnitId> {
        let ranked = self.wanted.iter().filter_map(|(unit, spec)| {
            Some((self.current.get(unit)?.owner != node, self.trial_rank(node, spec)?, unit))
        });
        let mut ranked: Vec<_> = ranked.collect();
        ranked.sort_unstable();
        ranked.into_iter().map(|(_, _, unit)| unit).collect()
    }

    /// Amends a plan so that `node` owns `unit`, if it can work on it now.
    pub fn grant_for_trial(&self, changes: &mut Vec<PlanChange>, node: NodeId, unit: &UnitId) {
        let Some((spec, row)) = self.wanted.get(unit).zip(self.current.get(unit)) else { return };
        if self.trial_rank(node, spec).is_none() {
            return;
        }
        changes.retain(|change| !matches!(change, PlanChange::Grant { unit: other, .. } if other == unit));
        if row.owner != node {
            changes.push(PlanChange::Grant {
                unit: unit.clone(),
                node,
                spec: spec.clone(),
                cost: row.cost,
                hops: self.distance(node, spec).hops(),
                hand_over: self.nodes.iter().any(|owner| owner.id == row.owner && owner.alive),
            });
        }
    }

    /// `None` for a unit that the node cannot work on, or that the operator pinned to another one.
    fn trial_rank(&self, id: NodeId, spec: &UnitSpec) -> Option<u32> {
        let node = self.nodes.iter().find(|node| node.id == id && node.is_eligible())?;
        let pin = self.placement(spec).and_then(|index| self.placements[index].pin);
        rank(self, node, spec).filter(|_| pin.is_none_or(|pin| pin == id))
    }
}
