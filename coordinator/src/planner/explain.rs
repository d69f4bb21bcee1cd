//! Explanation of why a unit has its owner, for `quire plan --explain ADDRESS`.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use quire_proto::id::{ANY_ZONE, Millis, NodeId, UnitId};

use super::{NodeView, PlanView, Rank, UnitSpec, WantedBlock, rank};
use crate::network::block;
use crate::network::topology::Distance;

/// Which nodes are responsible for an address, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlanExplanation {
    pub address: IpAddr,
    /// One unit for each zone that has the address; empty if no unit covers it.
    pub units: Vec<UnitExplanation>,
}

/// One unit that contains the address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnitExplanation {
    pub unit: UnitId,
    pub spec: UnitSpec,
    /// [`NodeId::UNASSIGNED`] if the unit has no owner.
    pub owner: NodeId,
    /// When the unit last moved; `None` if it has no row yet.
    pub granted_at: Option<Millis>,
    /// Every node, sorted by id.
    pub candidates: Vec<OwnerCandidate>,
}

/// One node's suitability as the owner of a unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnerCandidate {
    pub node: NodeId,
    /// The total cost of the units that the node owns now.
    pub load: u64,
    pub verdict: CandidateVerdict,
}

/// Why a node may or may not own a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CandidateVerdict {
    /// A placement pins the unit to this node.
    Pinned,
    /// A placement forbids this node.
    Forbidden,
    /// No node has a better rank.
    Nearest(Distance),
    /// The node could own the unit, but others have a better rank.
    Farther(Distance),
    /// More of the printers are known to answer another node.
    FewerAnswers(Distance),
    /// The node has a link inside the segment, but may have no route to the unit.
    LastResort,
    /// The node does not answer.
    Dead,
    /// An operator wants the node free of work.
    Draining,
    /// The node only votes.
    Witness,
    /// The node reports that it cannot read devices now.
    Unable,
    /// The unit belongs to another zone.
    OtherZone,
    /// The node has no route to the segment, or the devices there answer other nodes but not this one.
    Unreachable,
}

impl fmt::Display for CandidateVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CandidateVerdict::Pinned => f.write_str("pinned by the settings"),
            CandidateVerdict::Forbidden => f.write_str("forbidden by the settings"),
            CandidateVerdict::Nearest(distance) => write!(f, "nearest, {distance}"),
            CandidateVerdict::Farther(distance) => write!(f, "possible, but others come first, {distance}"),
            CandidateVerdict::FewerAnswers(distance) => {
                write!(f, "possible, but more printers answer other nodes, {distance}")
            }
            CandidateVerdict::LastResort => {
                f.write_str("last resort: may have no route beyond its local networks")
            }
            CandidateVerdict::Dead => f.write_str("does not answer"),
            CandidateVerdict::Draining => f.write_str("is draining"),
            CandidateVerdict::Witness => f.write_str("is a witness and collects nothing"),
            CandidateVerdict::Unable => f.write_str("cannot collect now"),
            CandidateVerdict::OtherZone => f.write_str("is in another zone"),
            CandidateVerdict::Unreachable => f.write_str("gets no answer from the network"),
        }
    }
}

/// Explains which nodes own the units that contain an address, which others could, and why the rest cannot.
pub fn explain(view: &PlanView, address: IpAddr) -> PlanExplanation {
    let range = match address {
        IpAddr::V4(ip) => Some(block::range_around(ip)),
        IpAddr::V6(_) => None,
    };
    let has_address = |unit: &UnitId, spec: &UnitSpec| {
        let is_left_out =
            |block: &WantedBlock| range.is_some_and(|range| !block.rowless.contains(block::octet_of(range)));
        spec.prefix.contains(&address) && !view.blocks.get(unit).is_some_and(is_left_out)
    };

    // An IPv6 unit that is too large to sweep contains other units. In each zone, the longest prefix gets the address.
    let mut longest: BTreeMap<&str, (&UnitId, &UnitSpec)> = BTreeMap::new();
    for (unit, spec) in view.wanted.iter().filter(|(unit, spec)| has_address(unit, spec)) {
        let best = longest.entry(spec.zone.as_str()).or_insert((unit, spec));
        if spec.prefix.prefix_len() > best.1.prefix.prefix_len() {
            *best = (unit, spec);
        }
    }

    let mut units: Vec<_> =
        longest.into_values().map(|(unit, spec)| explain_unit(view, unit, spec)).collect();
    for explained in &mut units {
        // Users know ranges, not blocks.
        if let Some(range) = range.filter(|_| view.blocks.contains_key(&explained.unit)) {
            explained.spec.prefix = range.into();
            explained.unit = UnitId::new(&explained.spec.zone, range.into());
        }
    }
    PlanExplanation { address, units }
}

impl PlanView {
    /// Whether a node other than `id` collects.
    pub fn has_other_collector(&self, id: NodeId) -> bool {
        self.nodes.iter().any(|node| node.id != id && node.is_eligible())
    }

    /// Whether node `id` could own a unit that no other working node can take. A last resort does not replace a
    /// node that has a route.
    pub fn has_unit_only_for(&self, id: NodeId) -> bool {
        let Some(node) = self.nodes.iter().find(|node| node.id == id) else { return false };

        self.wanted.values().any(|spec| {
            let Some(own_rank) = rank(self, node, spec) else { return false };
            let others = self.nodes.iter().filter(|other| other.id != id && other.is_eligible());
            let is_replaceable = others
                .filter_map(|other| rank(self, other, spec))
                .any(|other_rank| other_rank != Rank::LastResort || other_rank == own_rank);
            !is_replaceable
        })
    }
}

fn explain_unit(view: &PlanView, unit: &UnitId, spec: &UnitSpec) -> UnitExplanation {
    let row = view.current.get(unit);
    let ranks = view.nodes.iter().filter(|node| node.is_eligible()).filter_map(|node| rank(view, node, spec));
    let best_rank = ranks.min();

    let load = |node: &NodeView| {
        let owned = view.current.values().filter(|row| row.owner == node.id);
        owned.fold(0u64, |sum, row| sum.saturating_add(row.cost))
    };
    let mut candidates: Vec<OwnerCandidate> = view
        .nodes
        .iter()
        .map(|node| OwnerCandidate {
            node: node.id,
            load: load(node),
            verdict: verdict(view, node, spec, best_rank),
        })
        .collect();
    candidates.sort_by_key(|candidate| candidate.node);

    UnitExplanation {
        unit: unit.clone(),
        spec: spec.clone(),
        owner: row.map_or(NodeId::UNASSIGNED, |row| row.owner),
        granted_at: row.map(|row| row.granted_at),
        candidates,
    }
}

fn verdict(view: &PlanView, node: &NodeView, spec: &UnitSpec, best_rank: Option<Rank>) -> CandidateVerdict {
    if node.witness {
        return CandidateVerdict::Witness;
    }
    if spec.zone != ANY_ZONE && spec.zone != node.zone {
        return CandidateVerdict::OtherZone;
    }
    if !node.alive {
        return CandidateVerdict::Dead;
    }
    if node.draining {
        return CandidateVerdict::Draining;
    }
    if !node.can_collect {
        return CandidateVerdict::Unable;
    }

    let is_forbidden = view.placement(spec).is_some_and(|placement| placement.forbid.contains(&node.id));
    match rank(view, node, spec) {
        None if is_forbidden => CandidateVerdict::Forbidden,
        None => CandidateVerdict::Unreachable,
        Some(Rank::Unanswered) => CandidateVerdict::Unreachable,
        Some(Rank::Pinned) => CandidateVerdict::Pinned,
        Some(Rank::LastResort) => CandidateVerdict::LastResort,
        Some(rank) if Some(rank) == best_rank => CandidateVerdict::Nearest(view.distance(node.id, spec)),
        Some(Rank::FewerAnswers { .. }) => CandidateVerdict::FewerAnswers(view.distance(node.id, spec)),
        Some(_) => CandidateVerdict::Farther(view.distance(node.id, spec)),
    }
}
