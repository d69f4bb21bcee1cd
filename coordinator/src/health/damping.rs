//! Timers that keep a flapping fault from causing one move after another.

use quire_proto::id::Millis;

/// The most time that one update adds to a stopwatch, because a paused process observes nothing.
const MAX_STEP_MS: u64 = 1_000;

/// After this time without a fault, earlier ones no longer lengthen a pause.
pub(super) const FORGET_AFTER_MS: u64 = 15 * 60_000;

const MAX_DOUBLINGS: u32 = 4;

/// Measures how long a condition has held, or a value has stayed the same.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stopwatch {
    /// The value and the time of the last update.
    last: Option<(u64, Millis)>,
    elapsed_ms: u64,
}

impl Stopwatch {
    /// Returns the time for which `value` has been the same; 0 for `None`.
    pub(super) fn track(&mut self, value: Option<u64>, now: Millis) -> u64 {
        self.elapsed_ms = match self.last {
            Some((last_value, last_at)) if Some(last_value) == value => {
                self.elapsed_ms + now.0.saturating_sub(last_at.0).min(MAX_STEP_MS)
            }
            _ => 0,
        };
        self.last = value.map(|value| (value, now));

        self.elapsed_ms
    }

    /// Returns the time for which `condition` has held.
    pub(super) fn run_while(&mut self, condition: bool, now: Millis) -> u64 {
        self.track(condition.then_some(0), now)
    }

    pub(super) fn elapsed_ms(self) -> u64 {
        self.elapsed_ms
    }
}

/// Stays active for a while after a fault. That time doubles with each new fault, at most `MAX_DOUBLINGS` times.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct HoldDown {
    until: Option<Millis>,
    doublings: u32,
}

impl HoldDown {
    /// Records that the fault is present now.
    pub(super) fn trip(&mut self, base_ms: u64, now: Millis) {
        if !self.is_active(now) {
            self.doublings = if self.is_forgotten(now) { 0 } else { (self.doublings + 1).min(MAX_DOUBLINGS) };
        }
        self.until = Some(Millis(now.0 + (base_ms << self.doublings)));
    }

    pub(super) fn is_active(self, now: Millis) -> bool {
        self.until.is_some_and(|until| now < until)
    }

    pub(super) fn is_forgotten(self, now: Millis) -> bool {
        self.until.is_none_or(|until| now.0.saturating_sub(until.0) > FORGET_AFTER_MS)
    }
}
