//! The nodes that may search a unit beside its owner. Every node derives them from the committed tables.

use quire_proto::id::Millis;
use quire_proto::store::heard::Stall;
use quire_proto::store::{Member, Meta, UnitRow};

use super::view::placements;
use super::{NodeView, PlanView, UnitSpec, may_contact, rank};
use crate::settings::Settings;
use crate::store::rows;
use crate::store::tables::{TableError, TableRead};

/// A working node that zones and placements admit to a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SearchNode {
    pub id: u64,
    /// It has a route to the unit's network. Without one, it may still have routes to parts of it.
    pub has_route: bool,
    pub is_pinned: bool,
    pub hops: Option<u32>,
}

/// The working nodes, their routes, and the placements.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Searchers(PlanView);

impl Searchers {
    /// The members that can search now.
    pub fn working_nodes(members: &[Member], meta: &Meta) -> Vec<NodeView> {
        let is_working = |member: &Member| {
            rows::node_liveness(meta, member.id).is_some_and(|heard| heard.stall() == Stall::None)
        };
        let nodes = members.iter().map(|member| NodeView::of(member, is_working(member), Millis(0)));
        nodes.filter(NodeView::is_eligible).collect()
    }

    pub fn read(tables: &impl TableRead, settings: &Settings) -> Result<Searchers, TableError> {
        let members = rows::members(tables)?;
        let nodes = Searchers::working_nodes(&members, &rows::meta(tables)?);
        let (reach, links) = rows::reach_map(tables)?;

        let placements = placements(settings, &members);
        Ok(Searchers(PlanView { nodes, reach, links, placements, ..PlanView::default() }))
    }

    /// The nodes that may search a unit, sorted by id. A unit without an owner has none.
    pub fn of(&self, row: &UnitRow) -> Vec<SearchNode> {
        let view = &self.0;
        let Some(spec) = UnitSpec::of_row(row).filter(|_| row.node > 0) else { return Vec::new() };
        let pin = view.placement(&spec).and_then(|placement| placement.pin);

        let describe = |node: &NodeView| SearchNode {
            id: node.id.0,
            has_route: node.id.0 == row.node || rank(view, node, &spec).is_some(),
            is_pinned: pin == Some(node.id),
            hops: view.distance(node.id, &spec).hops(),
        };
        let admitted = view.nodes.iter().filter(|node| may_contact(view, node, &spec)).map(describe);
        admitted.filter(|node| node.has_route || spec.segment != spec.prefix).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::topology::SegmentReach;

    #[test]
    fn node_without_a_route_searches_only_as_the_owner_or_in_a_part_of_a_wider_network() {
        let searchers = |segment: &str| {
            let nodes = [1, 2].map(|id| NodeView::of(&Member { id, ..Member::default() }, true, Millis(0)));
            let routes = nodes.iter().map(|node| (node.id, SegmentReach::default())).collect();
            let reach = [(segment.parse().unwrap(), routes)].into();
            let view = PlanView { nodes: nodes.into(), reach, ..PlanView::default() };

            let row = UnitRow {
                node: 1,
                prefix: "10.0.0.0/24".into(),
                segment: segment.into(),
                ..UnitRow::default()
            };
            Vec::from_iter(Searchers(view).of(&row).iter().map(|node| (node.id, node.has_route)))
        };

        assert_eq!(searchers("10.0.0.0/24"), [(1, true)]);
        assert_eq!(searchers("10.0.0.0/16"), [(1, true), (2, false)]);
    }
}
