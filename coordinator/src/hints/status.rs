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

/// The result of a printer's latest read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LatestRead {
    Ready,
    WithCondition,
    Missed,
}

#[derive(Clone, Copy, Debug, Default)]
struct PolledDevice {
    /// Of its latest answer.
    hash: Option<u64>,
    /// Requests without an answer since then.
    silences: u32,
}

/// The status requests of one node. It polls its devices round-robin, evenly spread over the interval.
#[derive(Clone, Debug, Default)]
pub struct StatusPoller {
    devices: BTreeMap<DeviceId, PolledDevice>,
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

    /// Records an answer, or `None` for silence, and returns whether the device must be read.
    pub fn handle_answer(
        &mut self,
        device: &DeviceId,
        answer: Option<StatusDigest>,
        latest: LatestRead,
    ) -> bool {
        let polled = self.devices.entry(device.clone()).or_default();
        let Some(answer) = answer else {
            // A printer that answers reads, but not these requests, is read ever less often.
            polled.silences = polled.silences.saturating_add(1);
            return latest != LatestRead::Missed && polled.silences.is_power_of_two();
        };

        let before = std::mem::replace(polled, PolledDevice { hash: Some(answer.hash), silences: 0 });
        match before.hash {
            Some(hash) => hash != answer.hash || (latest == LatestRead::Missed && before.silences > 0),
            None => answer.has_condition || latest != LatestRead::Ready,
        }
    }

    /// Forgets all devices for which `keep` is false.
    pub fn retain(&mut self, keep: impl Fn(&DeviceId) -> bool) {
        self.devices.retain(|device, _| keep(device));
    }
}
