//! The schedule and the results of the small status requests between reads.

use std::collections::BTreeMap;

use quire_proto::id::{DeviceId, Millis};

/// A node that fell behind catches up by at most this time.
const MAX_BACKLOG_US: u64 = 2_000_000;

/// What a status request showed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StatusDigest {
    /// A hash of the answer.
    pub hash: u64,
    /// Whether the device reports any error or warning.
    pub has_condition: bool,
}

/// The status requests of one node. It polls its devices round-robin, evenly spread over the interval.
#[derive(Clone, Debug, Default)]
pub struct StatusPoller {
    hashes: BTreeMap<DeviceId, u64>,
    /// The device that had the last turn.
    pub cursor: Option<DeviceId>,
    next_us: u64,
}

impl StatusPoller {
    /// Whether the next device is due, if all `devices` are polled once in `every_ms`. If so, advances the schedule.
    pub fn take_turn(&mut self, every_ms: u64, devices: usize, now: Millis) -> bool {
        let now_us = now.0 * 1_000;
        let Some(step_us) = (every_ms * 1_000).checked_div(devices as u64) else { return false };

        // After devices were added or the interval was shortened, the next turn may be too far ahead.
        self.next_us = self.next_us.clamp(now_us.saturating_sub(MAX_BACKLOG_US), now_us + step_us);
        if self.next_us > now_us {
            return false;
        }

        self.next_us += step_us;
        true
    }

    /// Records an answer, or `None` for silence, and returns whether the device must be read. `had_condition` comes
    /// from its latest reading, because a first answer has no earlier hash to be compared with.
    pub fn handle_answer(
        &mut self,
        device: &DeviceId,
        answer: Option<StatusDigest>,
        had_condition: bool,
    ) -> bool {
        let Some(answer) = answer else {
            self.hashes.remove(device);
            return true;
        };

        match self.hashes.insert(device.clone(), answer.hash) {
            Some(before) => before != answer.hash,
            None => answer.has_condition || had_condition,
        }
    }

    /// Forgets all devices for which `keep` is false.
    pub fn retain(&mut self, keep: impl Fn(&DeviceId) -> bool) {
        self.hashes.retain(|device, _| keep(device));
    }
}
