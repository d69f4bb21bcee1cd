//! The survey that a node owes a block, and how much its sample is worth.

use quire_proto::id::Millis;

use super::{DueSurvey, SearchReason, SurveyDepth, SurveySettings, UnitTurns};
use crate::network::block::Block;
use crate::store::search_log;
use crate::store::unit_view::BlockLog;

/// Without evidence, so many ranges are taken to be open to the sweeping node for each that admits only another.
const OPEN_PER_CLOSED_RANGE: f32 = 64.0;
/// Ranges that are closed to the sweeping node are found late, so the known ones count this many times.
const UNSEEN_FACTOR: f32 = 4.0;

impl UnitTurns<'_> {
    /// The survey that node `me` owes a block. `slot` is the schedule's latest one.
    pub fn block_survey(&self, me: u64, slot: Millis, settings: SurveySettings) -> Option<DueSurvey> {
        self.node(me)?;
        let log = self.unit.as_block()?;
        search_log::current_sweep(self.unit.row)?;

        let began_at_ms = search_log::began_at_ms(self.unit.row);
        let round_ms = began_at_ms.max(slot.0).max(log.queued_at_ms().unwrap_or(0));
        let due = |reason, depth| Some(DueSurvey { reason, depth, round_ms, not_before: None });

        // The schedule, or a request, has come after the sweep began. A new sweep would take hours, so two nodes survey.
        let is_later_round = round_ms > began_at_ms;
        if is_later_round && self.owes_round(log, me, round_ms) {
            return due(SearchReason::Scheduled, SurveyDepth::Search);
        }

        // A range that admits only n2 is silent in n1's sweep. So every node samples the gateways once, also one that joins
        // later, and a few do beside each later sweep.
        let own = search_log::entry(self.unit.row, me);
        let is_unsampled = own.round_ms == 0 || !own.sampled.is_empty();
        if is_unsampled || (!is_later_round && self.samples_again(me, round_ms)) {
            return due(SearchReason::Sample, SurveyDepth::Sample);
        }
        self.between_sweeps(me, settings)
    }

    /// Whether `me` is one of the two nodes that survey a block between its sweeps, and has not finished. They are the
    /// owner, and the other node whose last survey is the oldest.
    fn owes_round(&self, log: BlockLog<'_>, me: u64, round_ms: u64) -> bool {
        if me == self.unit.row.node {
            return log.owner_round_ms() != Some(round_ms);
        }

        let others = self.nodes.iter().map(|node| node.id).filter(|node| *node != self.unit.row.node);
        let chosen = others.min_by_key(|node| {
            let last_ms = search_log::entry(self.unit.row, *node).round_ms;
            (last_ms != round_ms, last_ms, self.weight(*node))
        });

        let own = search_log::entry(self.unit.row, me);
        chosen == Some(me) && (own.round_ms != round_ms || !own.sampled.is_empty())
    }

    /// Whether a node is shut out of most of the network, and is not known to get to the devices found in `block`. A reach probe
    /// takes many seconds to prove that, in which the node would send the block its likeliest steps.
    pub fn is_probably_closed(&self, block: &Block, me: u64) -> bool {
        let network = &self.evidence.network;
        let closed = network.count(|pattern| pattern.reach.silent.contains(&me));
        let hears = self.evidence.area.iter().any(|pattern| pattern.reach.hearing.contains(&me));
        !block.with_row.is_empty() && !hears && 2 * closed >= network.count(|_| true).max(1)
    }

    /// What a sample finds, compared with the same probe of the `sweeper`: the share of the network's ranges that are closed to
    /// that node. With a small share, only the likeliest ranges are sampled early.
    pub fn sample_weight(&self, sweeper: u64) -> f32 {
        let other_nodes = self.nodes.len().max(3) - 1;
        let least = 1.0 / OPEN_PER_CLOSED_RANGE / other_nodes as f32;

        let network = &self.evidence.network;
        let closed = network.count(|pattern| pattern.reach.silent.contains(&sweeper));
        let share = closed as f32 / network.count(|_| true).max(1) as f32;
        (UNSEEN_FACTOR * share).clamp(least, 1.0)
    }
}
