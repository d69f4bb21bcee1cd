//! The rules for which node searches a unit. A firewall may admit only one, so silence counts only for the node that heard it.
//!
//! One node *sweeps* a range. The others *survey* it: they probe again what was silent for that one. Where `evidence` shows that
//! the nodes differ, they do so at once. Elsewhere they send a small sample, and take slow turns.
//!
//! - This file chooses the node of each range's sweep, and `shares` does so for the ranges of a block.
//! - `blind` finds the searches whose silence proves nothing, and the node that repeats them.
//! - `ranges` and `blocks` have the surveys that a node owes, as a list of rules for each kind of unit.
//! - `between_sweeps` adds slow probes at changing hours, for both kinds.
//! - `reason` names each rule, for `quire plan --explain`.
//!
//! All of this follows from committed rows, so nothing is negotiated, and no grant changes.

mod between_sweeps;
mod blind;
mod blocks;
mod ranges;
mod reason;
mod shares;

use quire_proto::id::{Millis, NodeId, rendezvous_weight};

pub use self::between_sweeps::BETWEEN_SWEEPS_MS;
pub use self::reason::SearchReason;
pub use self::shares::{RangeShare, ranges_where};
use super::evidence::UnitEvidence;
use crate::network;
use crate::planner::SearchNode;
use crate::settings::DiscoverySettings;
use crate::store::rows::DAY_MS;
use crate::store::search_log;
use crate::store::unit_view::UnitView;

/// The nodes that sample a later sweep, besides the owner. More would make the traffic grow with the cluster.
const LATER_SAMPLERS: usize = 3;

/// How long a node's search of a unit counts. That bounds what the rules repeat at each sweep.
const SEARCH_VALID_MS: u64 = 28 * DAY_MS;

/// What surveys need from the settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SurveySettings {
    /// The period of the paced search; `None` if every sweep probes all addresses.
    pub silent_every_ms: Option<u64>,
    pub between_sweeps: bool,
}

impl SurveySettings {
    pub fn of(discovery: &DiscoverySettings) -> SurveySettings {
        SurveySettings {
            silent_every_ms: discovery.silent_every_ms.map(between_sweeps::drifting),
            between_sweeps: discovery.between_sweeps,
        }
    }
}

/// How much a survey covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SurveyDepth {
    /// The addresses that have answered this node.
    Answers,
    /// The gateways, and then the ranges in which they answer this node.
    Gateways,
    /// The gateways, and then the ranges that are live for any node.
    Sample,
    /// In a block, also the likely ranges. In a range, all silent addresses.
    Search,
}

/// A survey that a node is to make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DueSurvey {
    pub reason: SearchReason,
    pub depth: SurveyDepth,
    /// As in `NodeSearch`.
    pub round_ms: u64,
    /// `None` means at once.
    pub not_before: Option<Millis>,
}

/// The node of a unit's open or next sweep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SweepTurn {
    pub node: u64,
    pub reason: SearchReason,
}

/// A unit, the nodes that may search it, and what is known about their reach.
#[derive(Clone, Copy)]
pub struct UnitTurns<'a> {
    pub unit: UnitView<'a>,
    pub nodes: &'a [SearchNode],
    pub evidence: &'a UnitEvidence,
}

impl UnitTurns<'_> {
    pub fn node(&self, id: u64) -> Option<&SearchNode> {
        self.nodes.iter().find(|node| node.id == id)
    }

    pub fn sweeper(&self) -> u64 {
        self.sweep_turn().node
    }

    /// The node that continues or restarts an unfinished sweep, or makes the next one. A divided sweep it only begins.
    pub fn sweep_turn(&self) -> SweepTurn {
        let log = search_log::of(self.unit.row);
        let owner = SweepTurn { node: self.unit.row.node, reason: SearchReason::Owner };
        if self.unit.row.sweep.as_ref().is_some_and(|sweep| !sweep.finished) {
            let guest = self.node(log.guest);
            return guest.map_or(owner, |guest| SweepTurn { node: guest.id, reason: SearchReason::Turn });
        }
        if self.stays_with_owner() {
            return owner;
        }
        if log.nodes.is_empty() {
            return self.better_placed(owner);
        }

        // Turns add no packet, and find the lone printer that admits one node. A badly placed node gets few of the scheduled
        // ones, because its sweep is slow or must be repeated. A person who asks for a sweep may miss just that printer.
        let began_at_ms = search_log::began_at_ms(self.unit.row);
        let is_requested = self.unit.row.asked_at_ms > began_at_ms;
        let has_had_turn = |node: u64| {
            let searched_at_ms = self.searched_at_ms(node);
            searched_at_ms > 0 && searched_at_ms + SEARCH_VALID_MS > began_at_ms
        };
        let may_sweep = |node: &u64| is_requested || self.is_well_placed(*node) || !has_had_turn(*node);

        let waiting = self.rotation().into_iter().filter(may_sweep);
        self.longest_waiting(waiting).map_or(owner, |node| SweepTurn { node, reason: SearchReason::Turn })
    }

    /// Replaces a badly placed node, if there is a better one. For example, n3 is in a branch, and owns a part of the
    /// empty space. It would search that through its line, so n1 or n2 does it.
    fn better_placed(&self, turn: SweepTurn) -> SweepTurn {
        if self.is_well_placed(turn.node) {
            return turn;
        }

        let candidates = self.rotation().into_iter().filter(|node| self.is_well_placed(*node));
        let better = candidates.min_by_key(|node| self.weight(*node));
        better.map_or(turn, |node| SweepTurn { node, reason: SearchReason::BetterPlaced })
    }

    /// Whether nothing speaks against this node's search: it is neither behind a line, nor known to hear nothing here.
    fn is_well_placed(&self, node: u64) -> bool {
        !self.evidence.distant.contains(&node) && !self.is_blind(node)
    }

    /// The nodes that take turns at the sweeps.
    pub fn rotation(&self) -> Vec<u64> {
        if self.stays_with_owner() {
            return vec![self.unit.row.node];
        }
        self.nodes.iter().filter(|node| node.has_route).map(|node| node.id).collect()
    }

    /// Whether the owner makes all sweeps, because it is known to be the right node.
    fn stays_with_owner(&self) -> bool {
        let Some(owner) = self.node(self.unit.row.node) else { return true };
        let Some(range) = self.unit.as_range() else { return owner.is_pinned };

        owner.is_pinned
            || owner.hops == Some(0)
            || search_log::is_live(self.unit.row)
            || range.is_named_alone()
            || network::is_neighbours_only(self.unit.prefix)
    }

    fn searched_at_ms(&self, node: u64) -> u64 {
        let entries = &search_log::of(self.unit.row).nodes;
        entries.iter().find(|entry| entry.node == node).map_or(0, |entry| entry.searched_at_ms)
    }

    fn longest_waiting(&self, nodes: impl Iterator<Item = u64>) -> Option<u64> {
        nodes.min_by_key(|node| (self.searched_at_ms(*node), *node != self.unit.row.node, self.weight(*node)))
    }

    fn weight(&self, node: u64) -> u64 {
        rendezvous_weight(&self.unit.row.unit, NodeId(node))
    }

    /// Whether the owner has never searched the unit, and is pinned to it or nearer than all nodes that have.
    pub fn has_better_owner(&self) -> bool {
        let owner = self.node(self.unit.row.node).filter(|owner| self.searched_at_ms(owner.id) == 0);
        let Some(owner) = owner else { return false };

        let former = self.nodes.iter().filter(|node| self.searched_at_ms(node.id) > 0);
        let fewest_hops = former.map(|node| node.hops.unwrap_or(1)).min();
        // The hops to a large network are those to one of its addresses.
        let own_hops = owner.hops.filter(|hops| *hops == 0 || !self.unit.is_in_large_network());
        let is_nearer = own_hops.zip(fewest_hops).is_some_and(|(own, fewest)| own < fewest);
        is_nearer || (owner.is_pinned && !search_log::of(self.unit.row).nodes.is_empty())
    }

    /// Whether a node that has sampled the unit before does so again beside the sweep of this round.
    fn samples_again(&self, me: u64, round_ms: u64) -> bool {
        if search_log::entry(self.unit.row, me).round_ms == round_ms {
            return false;
        }

        let work = format!("{round_ms} {}", self.unit.row.unit);
        let weight = |node: u64| rendezvous_weight(&work, NodeId(node));
        let own_weight = weight(me);
        me == self.unit.row.node
            || self.nodes.iter().filter(|node| weight(node.id) > own_weight).count() < LATER_SAMPLERS
    }
}

#[cfg(test)]
mod tests;
