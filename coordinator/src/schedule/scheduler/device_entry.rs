//! The scheduler's state for one device, and the time of its next read.

use quire_proto::id::{DeviceId, Millis, fnv1a};

use super::{DUE_NEW, DUE_REQUESTED, RETRY_AFTER_MS};
use crate::backoff::doubled_ms;
use crate::metering::levels::{CONFIRM_AFTER_MS, MAX_DIP_READINGS};

#[derive(Clone, Debug)]
pub(super) struct DeviceEntry {
    pub(super) id: DeviceId,
    /// The scheduler's number for the device's unit, the address range in which it was last seen.
    pub(super) unit: u32,
    /// The same number, also if another node owns that unit.
    pub(super) range: u32,
    /// The number of unanswered reads since the last reading, from the replicated device row.
    pub(super) misses: u16,
    /// The number of consecutive reads that this node could not complete. They are not recorded as misses.
    pub(super) failures: u16,
    /// `Some` during a dip in a supply's level: the number of reads since the dip began.
    pub(super) extra_reads: Option<u8>,
    /// The time of the last reading; 0 for never.
    pub(super) metered_at: Millis,
    /// When a read was last requested; 0 for never.
    pub(super) asked_at: Millis,
    /// The `asked_at` that the last read served. It comes from a clock that may be ahead, so it is only compared for
    /// equality.
    pub(super) served_request: Millis,
    /// When this node's last read ended, whatever its result.
    pub(super) attempted_at: Millis,
    /// When a hint or a status change asked for a read that has not begun yet.
    pub(super) hinted_at: Option<Millis>,
    /// Whether the latest read was the first, or followed a request or a hint.
    pub(super) is_read_urgent: bool,
    /// When the next read is due. The read queue is sorted by this time.
    pub(super) due: Millis,
}

impl DeviceEntry {
    /// When the next read is due. `phase_shift_ms` moves the device's turn within the period, so that nodes that stand
    /// in for a lost one do not read the same device at the same time.
    pub(super) fn next_read(&self, every_ms: u64, phase_shift_ms: u64) -> Millis {
        let scheduled = self.next_scheduled_read(every_ms, phase_shift_ms);
        self.hinted_at.map_or(scheduled, |hinted_at| hinted_at.min(scheduled))
    }

    fn next_scheduled_read(&self, every_ms: u64, phase_shift_ms: u64) -> Millis {
        let last = self.metered_at.max(self.attempted_at);
        if self.asked_at > last && self.asked_at != self.served_request {
            return DUE_REQUESTED;
        }
        if last == Millis(0) {
            return DUE_NEW;
        }

        // A silent device is retried with backoff, and a failure doubles the wait like a miss. After failures alone,
        // the device waits for its usual turn.
        if self.misses > 0 && self.attempted_at > Millis(0) {
            let doublings = (self.misses - 1).saturating_add(self.failures);
            let backoff_ms = doubled_ms(RETRY_AFTER_MS, doublings.into(), every_ms);
            return Millis(self.attempted_at.0.saturating_add(backoff_ms));
        }

        // A device that was read shortly before its turn (by a sweep, or by its last owner) skips that turn.
        let phase = (phase(&self.id, every_ms) + phase_shift_ms) % every_ms;
        let turn = next_turn(last.0.saturating_add(every_ms / 10), phase, every_ms);

        let must_confirm_dip = self.extra_reads.is_some_and(|count| usize::from(count) < MAX_DIP_READINGS);
        if must_confirm_dip { turn.min(Millis(last.0.saturating_add(CONFIRM_AFTER_MS))) } else { turn }
    }
}

/// The first moment after `at` that lies `phase` after a multiple of the period.
pub(super) fn next_turn(at: u64, phase: u64, every_ms: u64) -> Millis {
    match at.checked_sub(phase) {
        None => Millis(phase),
        Some(since) => Millis(at.saturating_add(every_ms - since % every_ms)),
    }
}

/// A device's own moment in the period. It is a hash of the id, so every node computes the same one.
fn phase(id: &DeviceId, every_ms: u64) -> u64 {
    let hash = fnv1a(id.as_str().bytes());
    // The low bits of FNV alone spread badly over periods that are multiples of powers of two.
    (hash ^ (hash >> 32)) % every_ms
}
