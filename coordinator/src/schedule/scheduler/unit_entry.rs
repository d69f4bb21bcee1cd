//! The scheduler's state for one unit: its row and what this node has done since, which determine its next pass.

use quire_proto::id::{Epoch, Millis};

use super::OwnedUnit;
use super::sweep_queue::Lane;
use crate::calendar::Schedule;
use crate::schedule::sweep_state::{LatestSweep, SweepState};
use crate::store::rows::DAY_MS;

/// One unit of this node.
#[derive(Clone, Debug)]
pub(super) struct UnitEntry {
    pub(super) row: OwnedUnit,
    /// The start of the last sweep that this node finished. The row may not show it yet.
    pub(super) last_finished: Option<Millis>,
    /// The start times of two sweeps that must not be resumed: the last one that this node finished, and the one that the
    /// row showed at that time.
    pub(super) ended_sweeps: [Option<Millis>; 2],
    /// The time of the request that the last task served. It comes from the proposer's clock, which may be ahead, so it
    /// is only compared for equality.
    pub(super) served_request: Millis,
    /// The earliest retry after a failure.
    pub(super) not_before: Millis,
    /// The time of a sweep ahead of the schedule, because the unit was silent.
    pub(super) early_sweep_at: Option<Millis>,
    /// The number of consecutive silent sweeps.
    pub(super) repeats: u8,
    /// The first pass that this node finished, until the sweep ends.
    pub(super) first_pass: Option<FinishedPass>,
    /// With `due`, the unit's key in the sweep queue, while it is queued.
    pub(super) lane: Lane,
    pub(super) due: Millis,
}

/// A finished first pass. The second one starts from the unit's row, so it waits until the row shows the first.
#[derive(Clone, Copy, Debug)]
pub(super) struct FinishedPass {
    pub(super) epoch: Epoch,
    pub(super) started_at: Millis,
    /// The request that the sweep serves. A later request starts another sweep.
    pub(super) asked_at: Millis,
    /// When the pass is repeated if the row still does not show it.
    pub(super) retry_at: Millis,
}

impl UnitEntry {
    pub(super) fn new(row: OwnedUnit) -> UnitEntry {
        UnitEntry {
            row,
            last_finished: None,
            ended_sweeps: [None; 2],
            served_request: Millis(0),
            not_before: Millis(0),
            early_sweep_at: None,
            repeats: 0,
            first_pass: None,
            lane: Lane::Unknown,
            due: Millis(0),
        }
    }

    /// Under a new grant, only the row says what is done: marks that were not committed before it do not count.
    pub(super) fn set_row(&mut self, row: &OwnedUnit) {
        if row.epoch != self.row.epoch {
            self.last_finished = None;
            self.ended_sweeps = [None; 2];
            self.served_request = Millis(0);
        }
        self.row = row.clone();
    }

    /// The first pass that this node finished, unless a new grant or a new request has replaced its sweep.
    fn own_first_pass(&self) -> Option<FinishedPass> {
        self.first_pass.filter(|pass| pass.epoch == self.row.epoch && pass.asked_at == self.row.asked_at)
    }

    /// The start of the sweep that the next pass continues; `None` if that pass starts a new sweep.
    pub(super) fn open_sweep(&self) -> Option<Millis> {
        if let Some(pass) = self.own_first_pass() {
            return Some(pass.started_at);
        }

        let sweep = self.row.sweep?;
        self.sweep_state().is_unfinished.then_some(sweep.started_at)
    }

    /// The start of the open sweep, if the row shows that its first pass is finished.
    fn sweep_awaiting_second_pass(&self) -> Option<Millis> {
        let started_at = self.open_sweep()?;
        let is_in_row = self.row.sweep == Some(LatestSweep { started_at, finished: false });
        (is_in_row && self.row.has_first_pass).then_some(started_at)
    }

    /// The lane and the time under which the unit's next pass is queued.
    pub(super) fn next_pass(&self, schedule: &Schedule, is_live: bool, now: Millis) -> (Lane, Millis) {
        let is_populated = is_live || self.row.is_populated;

        if let Some(started_at) = self.sweep_awaiting_second_pass() {
            if self.not_before > now {
                return (Lane::Unknown, self.not_before);
            }

            // Requested sweeps sort first. Silent units sort only a day behind populated ones, so later sweeps cannot
            // starve them.
            let is_requested = self.row.asked_at > self.row.swept_at;
            let order_ms = if is_requested { 0 } else { started_at.0 };
            let penalty_ms = if is_populated { 0 } else { DAY_MS };
            let lane = if self.row.is_in_small_network { Lane::SmallSecond } else { Lane::Second };
            return (lane, Millis(order_ms.saturating_add(penalty_ms)));
        }

        let scheduled = self.sweep_state().next_due(schedule);
        let due = match self.own_first_pass() {
            Some(pass) => pass.retry_at,
            None => self.early_sweep_at.map_or(scheduled, |early| early.min(scheduled)),
        };
        let lane = if is_populated { Lane::Populated } else { Lane::Unknown };
        (lane, due.max(self.not_before))
    }

    /// The sweep state of the row, updated with this node's own results.
    fn sweep_state(&self) -> SweepState {
        let row = &self.row;
        let from_row = SweepState::new(row.swept_at, row.sweep, row.asked_at);
        let is_still_open = |sweep: LatestSweep| {
            !self.ended_sweeps.contains(&Some(sweep.started_at))
                && self.last_finished.is_none_or(|at| at < sweep.started_at)
        };

        SweepState {
            last_complete: from_row.last_complete.max(self.last_finished.unwrap_or_default()),
            is_unfinished: from_row.is_unfinished && row.sweep.is_some_and(is_still_open),
            served_request: self.served_request,
            ..from_row
        }
    }
}
