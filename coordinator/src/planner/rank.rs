//! The ranking of nodes as owners of a unit.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use ipnet::IpNet;
use quire_proto::id::{ANY_ZONE, NodeId};

use super::printers::PrinterRange;
use super::{NodeView, PlanView, UnitSpec};
use crate::network::topology::{self, Distance, SegmentReach};

/// Each node's route to one segment.
pub(super) type ReachByNode = BTreeMap<NodeId, SegmentReach>;

/// How suitable a node is as a unit's owner; lower is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    Pinned,
    Hops(u32),
    /// Clearly more of the range's printers are known to answer another node.
    FewerAnswers {
        missing: usize,
        hops: u32,
    },
    /// No printer of the range answers the node, nor is one known to answer another working node.
    Unanswered,
    /// The node is stalled, or has only links or routes to parts of the segment.
    LastResort,
}

/// Whether zones and placements let a node send to a unit.
pub fn may_contact(view: &PlanView, node: &NodeView, spec: &UnitSpec) -> bool {
    let is_in_zone = spec.zone == ANY_ZONE || spec.zone == node.zone;
    is_in_zone && !view.placement(spec).is_some_and(|placement| placement.forbid.contains(&node.id))
}

/// `None` if the node must not own the unit.
pub(super) fn rank(view: &PlanView, node: &NodeView, spec: &UnitSpec) -> Option<Rank> {
    Ranking::of(view, spec).rank(node)
}

/// What the ranks of all nodes for one unit have in common.
pub(super) struct Ranking<'v> {
    view: &'v PlanView,
    spec: &'v UnitSpec,
    routes: Option<&'v ReachByNode>,
    printers: Option<&'v PrinterRange>,
    area: OnceCell<Option<IpNet>>,
    most_answers: OnceCell<usize>,
    fewest_hops: OnceCell<u32>,
}

impl<'v> Ranking<'v> {
    pub(super) fn of(view: &'v PlanView, spec: &'v UnitSpec) -> Self {
        Ranking::with_routes(view, spec, view.reach.get(&spec.segment))
    }

    /// For a caller that has already looked up the routes to the unit's segment.
    pub(super) fn with_routes(
        view: &'v PlanView,
        spec: &'v UnitSpec,
        routes: Option<&'v ReachByNode>,
    ) -> Self {
        Ranking {
            view,
            spec,
            routes,
            printers: view.printers.get(spec),
            area: OnceCell::new(),
            most_answers: OnceCell::new(),
            fewest_hops: OnceCell::new(),
        }
    }

    /// Whether the node has a rank.
    pub(super) fn may_own(&self, node: &NodeView) -> bool {
        let may_have_route = self.has_route(node.id)
            || self.route(node.id).is_some_and(|route| route.partly_routed)
            || !self.view.links_of(node.id, self.spec).is_empty();
        let is_blocked = self.is_silent(node.id) && self.most_answers() > 0;
        may_contact(self.view, node, self.spec) && may_have_route && !is_blocked
    }

    pub(super) fn rank(&self, node: &NodeView) -> Option<Rank> {
        if !self.may_own(node) {
            return None;
        }

        let is_pinned =
            self.view.placement(self.spec).is_some_and(|placement| placement.pin == Some(node.id));
        if is_pinned && !node.stalled {
            return Some(Rank::Pinned);
        }
        if node.stalled || !self.has_route(node.id) {
            return Some(Rank::LastResort);
        }
        if self.is_silent(node.id) {
            return Some(Rank::Unanswered);
        }

        let hops = self.distance(node.id).hops().unwrap_or_else(|| self.fewest_hops());
        if self.has_enough_answers(node.id) {
            return Some(Rank::Hops(hops));
        }
        Some(Rank::FewerAnswers { missing: self.most_answers() - self.answers(node.id), hops })
    }

    pub(super) fn distance(&self, node: NodeId) -> Distance {
        let printers = &self.view.printers;
        let segment_hops = self.route(node).and_then(|route| route.hops);

        let hops = match *self.area.get_or_init(|| printers.area_of(self.spec)) {
            _ if segment_hops == Some(0) || !printers.is_measured(self.spec.segment) => segment_hops,
            Some(area) if area == self.spec.prefix && self.printers.is_some() => {
                printers.hops(node, self.spec, area)
            }
            // A router lies between a node's own link and the ranges beside it.
            Some(area) => printers.hops(node, self.spec, area).map(|hops| hops.max(1)),
            None => None,
        };
        Distance::of(self.view.links_of(node, self.spec), hops, self.spec.prefix)
    }

    fn route(&self, node: NodeId) -> Option<&SegmentReach> {
        self.routes?.get(&node)
    }

    /// A segment's route is checked at one address, so an own link or a printer's answer overrules it.
    fn has_route(&self, node: NodeId) -> bool {
        self.route(node).is_none_or(|route| route.reachable)
            || topology::hops_from_links(self.view.links_of(node, self.spec), self.spec.prefix).is_some()
            || self.printers.is_some_and(|range| range.is_probed && range.answers(node) > 0)
    }

    fn is_silent(&self, node: NodeId) -> bool {
        self.printers.is_some_and(|range| range.is_silent(node))
    }

    fn answers(&self, node: NodeId) -> usize {
        self.printers.map_or(0, |range| range.answers(node))
    }

    /// Three quarters of the best node's answers are enough. Otherwise one printer that has been switched off since
    /// before a node joined would keep the whole range from it.
    fn has_enough_answers(&self, node: NodeId) -> bool {
        self.printers.is_none() || self.answers(node) * 4 >= self.most_answers() * 3
    }

    fn working_nodes(&self) -> impl Iterator<Item = NodeId> {
        let nodes = self.view.nodes.iter().filter(|node| node.is_eligible() && !node.stalled);
        nodes
            .filter(|node| may_contact(self.view, node, self.spec) && self.has_route(node.id))
            .map(|node| node.id)
    }

    fn most_answers(&self) -> usize {
        *self
            .most_answers
            .get_or_init(|| self.working_nodes().map(|node| self.answers(node)).max().unwrap_or(0))
    }

    /// The hops that stand in for unknown ones: the fewest known, but at least one, because a node knows its own links.
    fn fewest_hops(&self) -> u32 {
        *self.fewest_hops.get_or_init(|| {
            let rivals = self.working_nodes().filter(|node| self.has_enough_answers(*node));
            rivals.filter_map(|node| self.distance(node).hops()).min().unwrap_or(1).max(1)
        })
    }
}
