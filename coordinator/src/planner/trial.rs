//! Grants a unit to a node that tries a new release. The trial requires the node to read a device, but the restart
//! moves its units to other nodes, and at a small site it may never have had one.

use quire_proto::id::{NodeId, UnitId};

use super::{PlanChange, PlanView, Rank, UnitSpec, rank};

impl PlanView {
    /// The units that this node may be given for its trial: its own first, then the nearest.
    pub fn trial_units(&self, node: NodeId) -> Vec<&UnitId> {
        let ranges = self.wanted.iter().filter(|(unit, _)| !self.blocks.contains_key(unit));
        let ranked = ranges.filter_map(|(unit, spec)| {
            let is_foreign = self.current.get(unit)?.owner != node;
            let rank = self.trial_rank(node, spec)?;
            Some((is_foreign, rank, unit))
        });

        let mut ranked: Vec<_> = ranked.collect();
        ranked.sort_unstable();
        ranked.into_iter().map(|(_, _, unit)| unit).collect()
    }

    /// Amends a plan so that `node` owns `unit`, if it can work on it now.
    pub fn grant_for_trial(&self, changes: &mut Vec<PlanChange>, node: NodeId, unit: &UnitId) {
        let Some(spec) = self.wanted.get(unit) else { return };
        let Some(row) = self.current.get(unit) else { return };
        if self.trial_rank(node, spec).is_none() {
            return;
        }

        changes.retain(|change| !matches!(change, PlanChange::Grant { unit: other, .. } if other == unit));

        let readers = self.readers(spec, node, true);
        if row.owner != node || readers != self.current_readers(spec) {
            changes.push(PlanChange::Grant {
                unit: unit.clone(),
                node,
                spec: spec.clone(),
                cost: row.cost,
                hops: self.distance(node, spec).hops(),
                hand_over: self.nodes.iter().any(|owner| owner.id == row.owner && owner.alive),
                readers,
                block: None,
            });
        }
    }

    /// `None` for a unit that the node cannot work on, or that the operator pinned to another one.
    fn trial_rank(&self, id: NodeId, spec: &UnitSpec) -> Option<Rank> {
        let node = self.nodes.iter().find(|node| node.id == id && node.is_eligible())?;
        let pin = self.placement(spec).and_then(|placement| placement.pin);
        if pin.is_some_and(|pin| pin != id) {
            return None;
        }

        rank(self, node, spec)
    }
}
