//! Correction of spooled observations after a clock that was behind is set right.
//!
//! The leader shifts observations by the error that their node's clock has when it sends them (`clock_skew`). That misses an
//! error which has ended by then. A jump forward alone proves nothing, because it looks like the end of a suspension. So only
//! observations from a clock that was behind the cluster's time are corrected. A restart forgets which those are.

use std::ops::Range;

use bytes::Bytes;
use prost::Message as _;
use quire_coordinator::store::rows::CLOCK_TOLERANCE_MS;
use quire_proto::store::Observation;

use crate::clock;

/// Both of this machine's clocks at one moment.
#[derive(Clone, Copy)]
pub(super) struct ClockSample {
    pub(super) wall_ms: u64,
    pub(super) monotonic_ms: u64,
}

impl ClockSample {
    pub(super) fn now() -> Self {
        ClockSample { wall_ms: clock::now().0, monotonic_ms: clock::monotonic_millis().0 }
    }

    /// Whether the wall clock was not set between this sample and `later`.
    pub(super) fn has_same_clock(self, later: ClockSample) -> bool {
        later.wall_ms.abs_diff(self.expected_wall_ms(later)) <= CLOCK_TOLERANCE_MS
    }

    /// What the wall clock shows at `later`, unless it is set meanwhile.
    fn expected_wall_ms(self, later: ClockSample) -> u64 {
        self.wall_ms + later.monotonic_ms.saturating_sub(self.monotonic_ms)
    }
}

/// The observations that were made since the clock was found behind, and before it was next set.
#[derive(Clone)]
pub(super) struct LateObservations {
    pub(super) numbers: Range<u64>,
    pub(super) found_at: ClockSample,
}

impl LateObservations {
    pub(super) fn has_same_clock(&self, now: ClockSample) -> bool {
        self.found_at.has_same_clock(now)
    }

    /// Moves those of `page` that are among these forward, by as much as the clock has jumped.
    pub(super) fn correct(&self, page: &mut [Bytes], now: ClockSample) {
        let jump_ms = now.wall_ms.saturating_sub(self.found_at.expected_wall_ms(now));
        if jump_ms <= CLOCK_TOLERANCE_MS {
            return;
        }

        for encoded in page {
            if let Ok(mut observation) = Observation::decode(encoded.clone())
                && self.numbers.contains(&observation.seq)
            {
                observation.at_ms = observation.at_ms.saturating_add(jump_ms);
                *encoded = observation.encode_to_vec().into();
            }
        }
    }
}
