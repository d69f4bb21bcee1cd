//! What the scheduler keeps of one device, and when it is read next.

use quire_proto::id::{DeviceId, Millis, fnv1a};

use super::{DUE_NEW, DUE_REQUESTED, RETRY_AFTER_MS};
use crate::metering::levels::{CONFIRM_AFTER_MS, MAX_DIP_READINGS};

#[derive(Clone, Debug)]
pub(super) struct DeviceEntry {
    pub(super) id: DeviceId,
    pub(super) unit: u32,
    pub(super) misses: u16,
    /// Reads in a row that broke off. The tables do not count them.
    pub(super) failures: u16,
    /// `Some` during a dip: the reads since it began.
    pub(super) extra_reads: Option<u8>,
    pub(super) metered_at: Millis,
    pub(super) asked_at: Millis,
    /// The request that the last read handed out was for, as with units.
    pub(super) answered: Millis,
    /// The last read by this node, however it ended.
    pub(super) attempted_at: Millis,
    /// When a hint or a change of its status asked for a read that has not begun.
    pub(super) hinted_at: Option<Millis>,
    /// Its key in `reads`, where it has one.
    pub(super) due: Millis,
}

impl DeviceEntry {
    pub(super) fn next_read(&self, every_ms: u64, phase_shift_ms: u64) -> Millis {
        let scheduled = self.next_scheduled_read(every_ms, phase_shift_ms);
        self.hinted_at.map_or(scheduled, |hinted_at| hinted_at.min(scheduled))
    }

    fn next_scheduled_read(&self, every_ms: u64, phase_shift_ms: u64) -> Millis {
        let last = self.metered_at.max(self.attempted_at);
        if self.asked_at > last && self.asked_at != self.answered {
            return DUE_REQUESTED;
        }
        if last == Millis(0) {
            return DUE_NEW;
        }
        if self.misses > 0 && self.attempted_at > Millis(0) {
            let doubled =
                RETRY_AFTER_MS.saturating_mul(1 << (self.misses - 1).saturating_add(self.failures).min(32));
            return Millis(self.attempted_at.0.saturating_add(doubled.min(every_ms)));
        }
        // A device read a moment before its turn (by a sweep, or by its last owner) skips that turn.
        let phase = (phase(&self.id, every_ms) + phase_shift_ms) % every_ms;
        let turn = next_turn(last.0.saturating_add(every_ms / 10), phase, every_ms);
        match self.extra_reads.is_some_and(|count| usize::from(count) < MAX_DIP_READINGS) {
            true => turn.min(Millis(last.0.saturating_add(CONFIRM_AFTER_MS))),
            false => turn,
        }
    }
}

/// The first moment after `at` that is `phase` behind a multiple of the period.
pub(super) fn next_turn(at: u64, phase: u64, every_ms: u64) -> Millis {
    match at.checked_sub(phase) {
        None => Millis(phase),
        Some(since) => Millis(at.saturating_add(every_ms - since % every_ms)),
    }
}

/// A device's own moment in the period, by its id, so that every node knows it.
fn phase(id: &DeviceId, every_ms: u64) -> u64 {
    let hash = fnv1a(id.as_str().bytes());
    // The low bits of FNV alone spread badly over periods that are multiples of powers of two.
    (hash ^ (hash >> 32)) % every_ms
}
