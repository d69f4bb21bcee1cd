//! The rules for which node searches a unit. A firewall may admit only one, so silence counts only for the node that heard it.
//!
//! - The owner makes the first sweep. The nodes take turns at the later ones of blocks and silent ranges, which adds no packet.
//! - The owner keeps sweeping a live range. After each later sweep, one other node in turn probes its silent addresses.
//!   In a large network, each does so once in `silent_every`, and after a request.
//! - The other nodes *survey* the unit: they sample its gateways, and search the ranges that are live for them.
//! - The schedule gives a block only surveys, by its owner and by one other node in turn.
//!
//! All of this follows from the unit's row, so nothing is negotiated, and no grant changes.

use quire_proto::id::{Millis, NodeId, rendezvous_weight};
use quire_proto::store::search_log::Request;
use quire_proto::store::{SweepMark, UnitRow};

use crate::network::{self, block};
use crate::planner::SearchNode;
use crate::store::search_log;

/// The nodes that survey a later sweep, besides the owner. More would make the traffic grow with the cluster.
const LATER_SAMPLERS: usize = 3;

/// In a network without printers, the pause before the next node searches a range for the first time.
const FIRST_SEARCH_PAUSE_MS: u64 = 6 * 3_600_000;

/// How much a survey covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SurveyDepth {
    /// The gateways, and then the ranges that are live.
    Sample,
    /// In a block, also the likely ranges. In a range, all silent addresses.
    Search,
}

/// A survey that a node is to make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DueSurvey {
    pub depth: SurveyDepth,
    /// As in `NodeSearch`.
    pub round_ms: u64,
    pub not_before: Millis,
}

/// What the survey of a range depends on besides its row.
#[derive(Clone, Copy)]
pub struct SurveyedNetwork {
    pub has_printers: bool,
    /// As in the settings.
    pub silent_every_ms: Option<u64>,
}

/// A unit, and the nodes that may search it.
#[derive(Clone, Copy)]
pub struct UnitTurns<'a> {
    pub row: &'a UnitRow,
    pub nodes: &'a [SearchNode],
}

impl UnitTurns<'_> {
    pub fn node(&self, id: u64) -> Option<&SearchNode> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// The node that continues or restarts an unfinished sweep, or makes the next one.
    pub fn sweeper(&self) -> u64 {
        let log = search_log::of(self.row);
        if self.row.sweep.as_ref().is_some_and(|sweep| !sweep.finished) {
            return self.node(log.guest).map_or(self.row.node, |guest| guest.id);
        }
        if log.nodes.is_empty() {
            return self.row.node;
        }

        self.longest_waiting(self.rotation().into_iter()).unwrap_or(self.row.node)
    }

    /// The nodes that take turns at the sweeps.
    pub fn rotation(&self) -> Vec<u64> {
        if self.stays_with_owner() {
            return vec![self.row.node];
        }
        self.nodes.iter().filter(|node| node.has_route).map(|node| node.id).collect()
    }

    fn stays_with_owner(&self) -> bool {
        let Some(owner) = self.node(self.row.node) else { return true };
        if self.row.block.is_some() {
            return owner.is_pinned;
        }

        owner.is_pinned
            || owner.hops == Some(0)
            || search_log::is_live(self.row)
            || search_log::of(self.row).request() == Request::Single
            || self.row.prefix.parse().is_ok_and(network::is_neighbours_only)
    }

    fn searched_at_ms(&self, node: u64) -> u64 {
        search_log::entry(self.row, node).searched_at_ms
    }

    fn longest_waiting(&self, nodes: impl Iterator<Item = u64>) -> Option<u64> {
        nodes.min_by_key(|node| (self.searched_at_ms(*node), *node != self.row.node, self.weight(*node)))
    }

    fn weight(&self, node: u64) -> u64 {
        rendezvous_weight(&self.row.unit, NodeId(node))
    }

    /// Whether the owner has never searched the unit, and is pinned to it or nearer than all nodes that have.
    pub fn has_better_owner(&self) -> bool {
        let owner = self.node(self.row.node).filter(|owner| self.searched_at_ms(owner.id) == 0);
        let Some(owner) = owner else { return false };

        let former = self.nodes.iter().filter(|node| self.searched_at_ms(node.id) > 0);
        let fewest_hops = former.map(|node| node.hops.unwrap_or(1)).min();
        // The hops to a large network are those to one of its addresses.
        let own_hops = owner.hops.filter(|hops| *hops == 0 || !self.is_in_large_network());
        let is_nearer = own_hops.zip(fewest_hops).is_some_and(|(own, fewest)| own < fewest);
        is_nearer || (owner.is_pinned && !search_log::of(self.row).nodes.is_empty())
    }

    fn is_in_large_network(&self) -> bool {
        self.row.segment.parse().ok().and_then(block::block_length).is_some()
    }

    /// Whether a node that has surveyed the unit before does so again beside the sweep of this round.
    fn samples_again(&self, me: u64, round_ms: u64) -> bool {
        let work = format!("{round_ms} {}", self.row.unit);
        let weight = |node: u64| rendezvous_weight(&work, NodeId(node));
        let ahead = self.nodes.iter().filter(|node| weight(node.id) > weight(me)).count();

        search_log::entry(self.row, me).round_ms != round_ms
            && (me == self.row.node || ahead < LATER_SAMPLERS)
    }

    /// The survey that node `me` owes a block. `slot` is the schedule's latest one.
    pub fn block_survey(&self, me: u64, slot: Millis) -> Option<DueSurvey> {
        self.node(me)?;
        search_log::current_sweep(self.row)?;

        let log = search_log::of(self.row);
        let began_at_ms = search_log::began_at_ms(self.row);
        let round_ms = began_at_ms.max(slot.0).max(log.queued_at_ms);
        let due = |depth| DueSurvey { depth, round_ms, not_before: Millis(0) };
        if round_ms > began_at_ms && self.owes_round(me, round_ms) {
            return Some(due(SurveyDepth::Search));
        }

        let own = search_log::entry(self.row, me);
        let is_unsampled = own.round_ms == 0 || !own.sampled.is_empty();
        let is_due = is_unsampled || (round_ms == began_at_ms && self.samples_again(me, round_ms));
        is_due.then(|| due(SurveyDepth::Sample))
    }

    /// Whether `me` is one of the two nodes that survey a block between its sweeps, and has not finished.
    fn owes_round(&self, me: u64, round_ms: u64) -> bool {
        if me == self.row.node {
            return search_log::of(self.row).round_ms != round_ms;
        }

        let others = self.nodes.iter().map(|node| node.id).filter(|node| *node != self.row.node);
        let chosen = others.min_by_key(|node| {
            let last_ms = search_log::entry(self.row, *node).round_ms;
            (last_ms != round_ms, last_ms, self.weight(*node))
        });

        let own = search_log::entry(self.row, me);
        chosen == Some(me) && (own.round_ms != round_ms || !own.sampled.is_empty())
    }

    /// The survey that node `me` owes a range that has a row.
    pub fn range_survey(&self, me: u64, network: SurveyedNetwork) -> Option<DueSurvey> {
        self.node(me)?;
        let sweep = search_log::current_sweep(self.row)?;
        let due = |depth, not_before| DueSurvey { depth, round_ms: sweep.started_at_ms, not_before };

        let search_at = self.search_time(me, sweep, network).filter(|_| sweep.finished);
        if search_at != Some(Millis(0)) && self.owes_sample(me, sweep) {
            return Some(due(SurveyDepth::Sample, Millis(0)));
        }
        search_at.map(|at| due(SurveyDepth::Search, at))
    }

    fn owes_sample(&self, me: u64, sweep: &SweepMark) -> bool {
        // In a large network, the second pass may be far off.
        let has_first_pass = sweep.passes.is_some_and(|passes| passes.first_done && passes.populated);
        let is_ready =
            sweep.finished || (has_first_pass && self.is_in_large_network() && me != self.sweeper());
        if !is_ready || self.row.devices > self.row.expired || search_log::of(self.row).nodes.is_empty() {
            return false;
        }

        search_log::entry(self.row, me).round_ms == 0
            || (!self.stays_with_owner() && self.samples_again(me, sweep.started_at_ms))
    }

    /// From when `me` is to probe all addresses that were silent in a range's finished sweep.
    fn search_time(&self, me: u64, sweep: &SweepMark, network: SurveyedNetwork) -> Option<Millis> {
        let log = search_log::of(self.row);
        let ids = self.nodes.iter().map(|node| node.id);
        let waiting = ids.filter(|node| self.searched_at_ms(*node) < sweep.started_at_ms);
        let is_next = self.longest_waiting(waiting) == Some(me);

        let searched_at_ms = self.searched_at_ms(me);
        let pause_ms = network.silent_every_ms.filter(|_| self.is_in_large_network()).unwrap_or(0);
        let is_recent = searched_at_ms > 0
            && searched_at_ms >= self.row.asked_at_ms
            && searched_at_ms + pause_ms > sweep.started_at_ms;

        let has_turn = is_next && !is_recent && log.turns_due > 0 && self.stays_with_owner();
        if has_turn || (me == self.row.node && self.has_better_owner()) {
            return Some(Millis(0));
        }

        // A network without any printer may be closed to the nodes that have searched it.
        if network.has_printers || searched_at_ms > 0 || self.is_in_large_network() {
            return None;
        }
        if (1..me).contains(&log.newest_node) {
            return Some(Millis(0));
        }

        let latest_ms = log.nodes.iter().map(|entry| entry.searched_at_ms).max()?;
        let searches = log.nodes.iter().filter(|entry| entry.searched_at_ms == latest_ms).count() as u64;
        is_next.then_some(Millis(latest_ms.saturating_add(searches * FIRST_SEARCH_PAUSE_MS)))
    }
}

#[cfg(test)]
mod tests;
