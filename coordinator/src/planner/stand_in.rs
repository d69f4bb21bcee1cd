//! The units that a node reads without a quorum, in place of owners that it cannot reach.
//!
//! Survivors cannot agree on a plan, and their tables may differ by some entries. So each unit goes to the best-ranked survivor
//! with the highest hash of unit and node, which depends on no other unit. No grant changes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use quire_proto::id::{NodeId, UnitId, rendezvous_weight};
use quire_proto::store::Reader;

use super::{PlanView, Ranking, UnitSpec};

/// The nodes that one node reaches without a quorum, itself included.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survivors {
    /// The survivors, which keep reading their own units.
    pub alive: BTreeSet<NodeId>,
    /// The survivors that also share the units of the lost nodes.
    pub standing_in: BTreeSet<NodeId>,
}

impl PlanView {
    /// The units of lost owners that node `me` reads. In this view, exactly the survivors must be marked as alive.
    pub fn stand_in_units(&self, me: NodeId, survivors: &Survivors) -> BTreeSet<UnitId> {
        let ranges = self.wanted.iter().filter(|(unit, _)| !self.blocks.contains_key(unit));
        let orphans = ranges.filter(|(unit, _)| {
            self.current.get(unit).is_some_and(|row| !survivors.alive.contains(&row.owner))
        });

        let own = orphans.filter(|(unit, spec)| self.stand_in_for(unit, spec, survivors) == Some(me));
        own.map(|(unit, _)| unit.clone()).collect()
    }

    /// The readers of single printers among the survivors, for the units whose grants name others.
    pub fn stand_in_readers(&self, survivors: &Survivors) -> BTreeMap<UnitId, Vec<Reader>> {
        let with_printers = self.wanted.iter().filter(|(_, spec)| self.printers.get(spec).is_some());
        let changed = with_printers.filter_map(|(unit, spec)| {
            let owner = Some(self.current.get(unit)?.owner).filter(|owner| survivors.alive.contains(owner));
            let owner = owner.or_else(|| self.stand_in_for(unit, spec, survivors))?;

            let readers = self.readers(spec, owner, false);
            (readers != self.current_readers(spec)).then(|| (unit.clone(), readers))
        });
        changed.collect()
    }

    fn stand_in_for(&self, unit: &UnitId, spec: &UnitSpec, survivors: &Survivors) -> Option<NodeId> {
        let ranking = Ranking::of(self, spec);
        let candidates =
            self.nodes.iter().filter(|node| node.is_eligible() && survivors.standing_in.contains(&node.id));

        let ranked = candidates.filter_map(|node| {
            Some((ranking.rank(node)?, Reverse(rendezvous_weight(unit.as_str(), node.id)), node.id))
        });
        ranked.min().map(|(.., node)| node)
    }
}

#[cfg(test)]
mod tests {
    use quire_proto::id::Millis;
    use quire_proto::store::Member;

    use super::*;
    use crate::planner::{CurrentUnit, NodeView, units};
    use crate::settings::Settings;

    #[test]
    fn nodes_without_a_quorum_share_the_ranges_of_lost_owners_that_they_may_read() {
        let text = "[discovery]\nsegments = ['10.0.0.0/18', { prefix = '10.1.0.0/24', zone = 'branch' }]";
        let wanted = units(&Settings::parse(text).unwrap());
        let node = |id| {
            let member = Member { id, zone: "hq".to_owned(), ..Member::default() };
            NodeView::of(&member, id <= 2, Millis(0))
        };
        let current = wanted.iter().map(|(unit, spec)| {
            let owner = NodeId(if spec.prefix.to_string() == "10.0.0.0/24" { 2 } else { 3 });
            (unit.clone(), CurrentUnit { owner, cost: 1, granted_at: Millis(0), segment: spec.segment })
        });
        let view = PlanView {
            current: current.collect(),
            wanted,
            nodes: (1..=5).map(node).collect(),
            ..PlanView::default()
        };
        let both = BTreeSet::from([1, 2].map(NodeId));

        let survivors = Survivors { alive: both.clone(), standing_in: both.clone() };
        let one = view.stand_in_units(NodeId(1), &survivors);
        let two = view.stand_in_units(NodeId(2), &survivors);
        assert!(one.is_disjoint(&two) && one.len() > 20 && two.len() > 20, "{} and {}", one.len(), two.len());
        assert_eq!(one.len() + two.len(), 63, "all but the branch's and node 2's own");

        let alone = Survivors { alive: both, standing_in: [NodeId(1)].into() };
        assert_eq!(view.stand_in_units(NodeId(1), &alone).len(), 63);
    }
}
