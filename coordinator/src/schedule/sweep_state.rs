//! The rule for when a unit's sweep is due.
//!
//! Besides the schedule, the reasons are a request, an unfinished sweep and a new unit. A new owner is none.
//! The scheduler and the progress display both use this rule.

use quire_proto::id::Millis;
use quire_proto::store::{SweepMark, UnitRow};

use crate::calendar::Schedule;

/// The parts of a unit's latest mark that decide when the next sweep is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LatestSweep {
    pub started_at: Millis,
    pub finished: bool,
}

impl LatestSweep {
    pub fn of(mark: &SweepMark) -> LatestSweep {
        LatestSweep { started_at: Millis(mark.started_at_ms), finished: mark.finished }
    }
}

/// What decides when a unit's next sweep is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SweepState {
    /// When the last complete sweep began; 0 for never.
    pub(crate) last_complete: Millis,
    /// A sweep is unfinished, and no later request restarts it.
    pub(crate) is_unfinished: bool,
    /// The time of the last request for a sweep; 0 for never.
    pub(crate) asked_at: Millis,
    /// The `asked_at` of the request that this node served last.
    pub(crate) served_request: Millis,
}

impl SweepState {
    /// Due times that sort before all scheduled sweeps: requested sweeps first, then unfinished ones, then new units.
    pub(crate) const DUE_REQUESTED: Millis = Millis(0);
    const DUE_UNFINISHED: Millis = Millis(1);
    const DUE_NEW: Millis = Millis(2);

    /// `swept_at` is the end of the last complete sweep. It stands in for that sweep's start if `latest` is not that sweep.
    pub(crate) fn new(swept_at: Millis, latest: Option<LatestSweep>, asked_at: Millis) -> SweepState {
        let complete = latest.filter(|sweep| sweep.finished);
        SweepState {
            last_complete: complete.map_or(swept_at, |sweep| sweep.started_at),
            is_unfinished: latest.is_some_and(|sweep| !sweep.finished && asked_at <= sweep.started_at),
            asked_at,
            served_request: Millis(0),
        }
    }

    pub(crate) fn of(row: &UnitRow) -> SweepState {
        let latest = row.sweep.as_ref().map(LatestSweep::of);
        SweepState::new(Millis(row.swept_at_ms), latest, Millis(row.asked_at_ms))
    }

    /// When the next sweep is due.
    pub(crate) fn next_due(&self, schedule: &Schedule) -> Millis {
        let has_open_request = self.asked_at > self.last_complete;
        if has_open_request && self.asked_at != self.served_request {
            return Self::DUE_REQUESTED;
        }
        if self.is_unfinished {
            return Self::DUE_UNFINISHED;
        }
        if self.last_complete == Millis(0) {
            return Self::DUE_NEW;
        }

        let next_slot = schedule.next_slot(self.last_complete);
        if has_open_request {
            // The request was served, but came from a clock that is ahead. Sweep once more when its time has come, so that
            // the rows show it as served.
            return self.asked_at.min(next_slot);
        }

        next_slot
    }
}
