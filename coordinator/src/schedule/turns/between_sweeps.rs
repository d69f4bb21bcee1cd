//! Slow probes between the sweeps, which find the printers that are switched off at the schedule's hour.
//!
//! Each unit has a slot every 21 hours, so its slots go round the clock in steps of three hours, once a week. However ten
//! hours of five consecutive days are chosen, one slot of each week falls into them.

use quire_proto::id::{Millis, fnv1a};

use super::{DueSurvey, SearchReason, SurveyDepth, SurveySettings, SweepTurn, UnitTurns};
use crate::store::rows::DAY_MS;
use crate::store::search_log;

const HOUR_MS: u64 = 3_600_000;
const PERIOD_MS: u64 = 21 * HOUR_MS;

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
    /// The next probes of node `me`: of the silent addresses of a live range, or else of the gateways.
    pub(super) fn between_sweeps(&self, me: u64, settings: SurveySettings) -> Option<DueSurvey> {
        let sweep = search_log::current_sweep(self.unit.row).filter(|_| settings.between_sweeps)?;
        let is_block = self.unit.is_block();

        // These probes look for printers that any node would find, so the owner is enough.
        let owner = SweepTurn { node: self.unit.row.node, reason: SearchReason::Owner };
        if (!sweep.finished && !is_block) || self.better_placed(owner).node != me {
            return None;
        }

        let after_ms = match search_log::of(self.unit.row).probed_at_ms {
            0 => search_log::began_at_ms(self.unit.row),
            probed_at_ms => probed_at_ms,
        };
        // The units' slots are spread evenly, which makes the probes of a large site slow.
        let phase_ms = fnv1a(self.weight(0).to_le_bytes()) % PERIOD_MS;
        let slot_ms = after_ms + PERIOD_MS - (after_ms + PERIOD_MS - phase_ms) % PERIOD_MS;

        // Right after a unit's first sweep, its slot would only repeat that.
        let is_too_soon = search_log::of(self.unit.row).probed_at_ms == 0 && slot_ms < after_ms + HOUR_MS;
        let slot_ms = if is_too_soon { after_ms + HOUR_MS } else { slot_ms };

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
