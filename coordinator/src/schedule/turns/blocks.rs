//! The survey that a node owes a block, and how much its sample is worth.

use quire_proto::id::Millis;

use super::{DueSurvey, SearchReason, SurveyDepth, SurveySettings, UnitTurns};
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

    /// What a probe of node `me` finds, compared with the same probe of the sweep: the share of the network's ranges that it
    /// reaches and the sweeping node does not. With a small share, only the likeliest ranges are sampled early.
    pub fn sample_weight(&self, me: u64) -> f32 {
        let other_nodes = self.nodes.len().max(3) - 1;
        let least = 1.0 / OPEN_PER_CLOSED_RANGE / other_nodes as f32;
        let Some(node) = self.node(me) else { return least };

        let sweeper = self.sweeper();
        let network = &self.evidence.network;
        let gained =
            network.count(|pattern| pattern.vouches_for(node) && pattern.reach.silent.contains(&sweeper));
        let share = gained as f32 / network.count(|_| true).max(1) as f32;
        (UNSEEN_FACTOR * share).clamp(least, 1.0)
    }
}
