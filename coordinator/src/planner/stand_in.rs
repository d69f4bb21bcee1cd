//! The units that a node reads without a quorum, in place of owners that it cannot reach.
//!
//! Survivors cannot agree on a plan, and their tables may differ by some entries. So each unit goes to the best-ranked survivor
//! with the highest hash of unit and node, which depends on no other unit. No grant changes.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use quire_proto::id::{NodeId, UnitId, rendezvous_weight};

use super::{PlanView, UnitSpec, rank};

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
        let candidates: Vec<_> = self
            .nodes
            .iter()
            .filter(|node| node.is_eligible() && survivors.standing_in.contains(&node.id))
            .collect();
        let is_orphan =
            |unit: &UnitId| self.current.get(unit).is_some_and(|row| !survivors.alive.contains(&row.owner));

        let stand_in_for = |unit: &UnitId, spec: &UnitSpec| {
            let ranked = candidates.iter().filter_map(|node| {
                Some((rank(self, node, spec)?, Reverse(rendezvous_weight(unit.as_str(), node.id)), node.id))
            });
            ranked.min().map(|(.., node)| node)
        };

        let own = self
            .wanted
            .iter()
            .filter(|(unit, _)| !self.blocks.contains_key(unit))
            .filter(|&(unit, spec)| is_orphan(unit) && stand_in_for(unit, spec) == Some(me));
        own.map(|(unit, _)| unit.clone()).collect()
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
