//! The scheduler's corrections after a wall clock was ahead.

use quire_proto::id::Millis;

use super::{Scheduler, sweep_retry_at};
use crate::store::rows::CLOCK_TOLERANCE_MS;

/// No two time zones are further apart.
const MAX_TIME_ZONE_SHIFT_MS: u64 = 27 * 3_600_000;

impl Scheduler {
    /// Reschedules from now the reads that are due later than their next turn. Such times come from a wall clock that was
    /// ahead, this node's or an earlier leader's. Otherwise nothing would be read until that time had come.
    pub(super) fn clamp_future_reads(&mut self, now: Millis) {
        let latest_now_ms = now.0.saturating_add(CLOCK_TOLERANCE_MS);
        let latest_due =
            Millis(latest_now_ms.saturating_add(self.every_ms).saturating_add(self.every_ms / 10));

        while let Some((due, slot)) = self.reads.last().copied().filter(|(due, _)| *due > latest_due) {
            self.reads.remove(&(due, slot));
            let Some(device) = self.devices[slot as usize].as_mut() else { continue };
            for time in [&mut device.metered_at, &mut device.attempted_at, &mut device.asked_at] {
                *time = now.min(*time);
            }
            self.queue_read(slot);
        }
    }

    /// Like `clamp_future_reads`, for the sweeps that are due later than the schedule's next slot.
    pub(super) fn clamp_future_sweeps(&mut self, now: Millis) {
        let latest_now = Millis(now.0.saturating_add(CLOCK_TOLERANCE_MS));
        let is_elsewhere =
            self.hours.all_rules().any(|rules| *rules.schedule(&self.schedule) != self.schedule);
        let shift_ms = if is_elsewhere { MAX_TIME_ZONE_SHIFT_MS } else { 0 };
        let latest_slot = self.schedule.next_slot(Millis(latest_now.0.saturating_add(shift_ms)));
        let latest_due = Millis(latest_slot.0.saturating_add(shift_ms)).max(sweep_retry_at(now));

        while let Some((lane, unit)) = self.sweeps.pop_later_than(latest_due) {
            let Some(entry) = self.units.get_mut(&unit) else { continue };
            entry.due = self.hours.rules_at(unit.prefix()).schedule(&self.schedule).next_slot(now);
            self.sweeps.insert(lane, entry.due, &unit);
        }
    }

    /// Handles the correction of this node's wall clock, which was ahead. The work done meanwhile counts as done now,
    /// so that later requests are newer.
    pub(super) fn handle_clock_set_back(&mut self, now: Millis) {
        let retry_at = sweep_retry_at(now);
        for entry in self.units.values_mut() {
            entry.last_finished = entry.last_finished.map(|started_at| started_at.min(now));
            entry.not_before = entry.not_before.min(retry_at);
            if let Some(pass) = &mut entry.first_pass {
                pass.retry_at = pass.retry_at.min(retry_at);
            }
        }
        self.sweeps.forget_foreign();
        self.queue_all_sweeps();

        for device in self.devices.iter_mut().flatten() {
            device.attempted_at = device.attempted_at.min(now);
        }
        self.queue_all_reads();
    }
}
