//! Light probes between the sweeps. They find the printers that are switched off at the schedule's hour, and the nodes take
//! turns at them, which finds the printers that admit only one.
//!
//! Each unit has a slot every 20 hours and 45 minutes. Its slots go round the clock in a week, and are two hours earlier in the
//! next. So one falls into any ten hours of five consecutive days within eight days, and into any four within four weeks.

use quire_proto::id::{Millis, fnv1a};

use super::{DueSurvey, SearchReason, SurveyDepth, SurveySettings, SweepTurn, UnitTurns};
use crate::network::printer_reach::RangeReach;
use crate::store::rows::DAY_MS;
use crate::store::search_log;

const HOUR_MS: u64 = 3_600_000;
/// The time between a unit's slots.
pub const BETWEEN_SWEEPS_MS: u64 = 20 * HOUR_MS + 45 * 60_000;

/// Shortens a period of whole days, so that a silent range is not always probed at the same hour. A long one also moves on
/// by a weekday.
pub(super) fn drifting(period_ms: u64) -> u64 {
    if !period_ms.is_multiple_of(DAY_MS) {
        period_ms
    } else if period_ms >= 21 * DAY_MS {
        period_ms - 31 * HOUR_MS
    } else {
        period_ms - (period_ms / 8).min(7 * HOUR_MS)
    }
}

impl UnitTurns<'_> {
    /// The nodes that take turns. One that is known to get no answer would waste a slot, and a branch's would use its line.
    pub(super) fn probers(&self) -> Vec<u64> {
        let closed_to = RangeReach::of(&self.unit.row.printers).silent;
        let routed = self.nodes.iter().filter(|node| node.has_route).map(|node| node.id);
        routed.filter(|node| self.is_well_placed(*node) && !closed_to.contains(node)).collect()
    }

    fn prober(&self, slot_ms: u64, settings: SurveySettings) -> u64 {
        let nodes = if settings.between_sweeps { self.probers() } else { Vec::new() };
        if nodes.is_empty() {
            let owner = SweepTurn { node: self.unit.row.node, reason: SearchReason::Owner };
            return self.better_placed(owner).node;
        }

        let turn = (slot_ms / BETWEEN_SWEEPS_MS).wrapping_add(self.weight(0));
        nodes[(turn % nodes.len() as u64) as usize]
    }

    /// The next probes of node `me`: of the silent addresses of a live range, or else of the gateways.
    pub(super) fn between_sweeps(&self, me: u64, settings: SurveySettings) -> Option<DueSurvey> {
        let sweep = search_log::current_sweep(self.unit.row).filter(|_| settings.between_sweeps)?;
        let is_block = self.unit.is_block();
        if !sweep.finished && !is_block {
            return None;
        }

        let after_ms = match search_log::of(self.unit.row).probed_at_ms {
            0 => search_log::began_at_ms(self.unit.row),
            probed_at_ms => probed_at_ms,
        };
        // The units' slots are spread evenly, which makes the probes of a large site slow.
        let phase_ms = fnv1a(self.weight(0).to_le_bytes()) % BETWEEN_SWEEPS_MS;
        let slot_ms =
            after_ms + BETWEEN_SWEEPS_MS - (after_ms + BETWEEN_SWEEPS_MS - phase_ms) % BETWEEN_SWEEPS_MS;

        // Right after a unit's first sweep, its slot would only repeat that.
        let is_too_soon = search_log::of(self.unit.row).probed_at_ms == 0 && slot_ms < after_ms + HOUR_MS;
        let slot_ms = if is_too_soon { after_ms + HOUR_MS } else { slot_ms };
        if self.prober(slot_ms, settings) != me {
            return None;
        }

        let depth = if !is_block && search_log::is_live(self.unit.row) {
            SurveyDepth::Search
        } else {
            SurveyDepth::Sample
        };
        Some(DueSurvey {
            reason: SearchReason::BetweenSweeps,
            depth,
            round_ms: slot_ms,
            not_before: Some(Millis(slot_ms)),
        })
    }
}
