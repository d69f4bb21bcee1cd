//! Retransmission: how long to wait for a response, how often to retry, and how measured loss changes both.

use std::time::Duration;

use crate::engine::EngineCore;
use crate::fair_queue::retries_on_time;
use crate::in_flight::{MAX_TRANSMISSIONS, SlotWork};
use crate::rate::aimd::CongestionSignal;
use crate::sweep::StageRole;
use crate::timer_wheel::SlotRef;
use crate::{RetryPolicy, SweepPass};

/// RFC 6298 section 2.1: the timeout before anything was measured, in microseconds.
const FIRST_TIMEOUT: u64 = 1_000_000;
/// Shortest timeout: a printer's agent may need this long for a large request that follows a small one.
const MIN_TIMEOUT: u64 = 200_000;
/// Shortest timeout in a sweep without a rate limit, in microseconds: probes are small and are retried.
pub(crate) const MIN_FAST_PROBE_TIMEOUT: u64 = 100_000;
/// Timeout in a sweep without a rate limit before anything is measured, except for the last transmission.
pub(crate) const FIRST_FAST_PROBE_TIMEOUT: u64 = 300_000;
/// Shortest timeout in a rate-limited sweep, in microseconds.
const MIN_PACED_PROBE_TIMEOUT: u64 = 500_000;
/// Longest random addition to a timeout in rounds, in microseconds. It changes the order of the addresses, so that a policer
/// does not drop the same ones in each round.
const ROUND_JITTER: u64 = 100_000;
/// Microseconds between the methods that a host gets at once.
const HOST_METHOD_INTERVAL: u64 = 100_000;
/// Time from the first to the last transmission of a `WakeSleeping` request, and of the preferred method in a
/// rate-limited sweep; also the pause after the packet that wakes a silent network. A LaserJet takes 2 to 5 s to wake.
pub(crate) const WAKE_DELAY: Duration = Duration::from_secs(6);
/// The same in microseconds.
pub(crate) const WAKE_DELAY_MICROS: u64 = WAKE_DELAY.as_micros() as u64;

/// The position of a transmission among those of its message.
#[derive(Clone, Copy)]
struct SendAttempt {
    /// Transmissions before this one.
    sends: u8,
    /// The limit on transmissions.
    tries: u8,
    /// Microseconds from now until [`WAKE_DELAY`] has passed since the first transmission.
    until_awake: u64,
}

impl SendAttempt {
    fn is_last(self) -> bool {
        self.sends + 1 >= self.tries
    }

    fn is_second_to_last(self) -> bool {
        self.sends + 2 == self.tries
    }
}

impl EngineCore {
    /// Transmission limit for the slot's current message. Without a rate limit, low measured loss reduces it.
    /// After a rate decrease, continuing loss raises it, and earlier transmissions do not count.
    pub(crate) fn max_transmissions(&mut self, index: u32) -> u8 {
        let retries = self.options.retries;
        let slot = self.table.slot(index);
        match &slot.work {
            SlotWork::Vacant => 0,
            SlotWork::Exchange(exchange) => match exchange.tries(retries) {
                // A password that may be wrong may count as a failed login even if its transmission was voided.
                1 => 1,
                tries => (slot.voided + tries).min(MAX_TRANSMISSIONS),
            },
            SlotWork::Probe { sweep, stage } => {
                let Some(active_sweep) = self.sweeps.get(sweep) else { return 0 };
                let stage = active_sweep.stages.get(*stage);
                let planned = stage.tries;
                let needed = match active_sweep.pace.transmissions_needed() {
                    _ if stage.role != StageRole::Full => planned,
                    Some(needed) if active_sweep.pace.is_throttled() => needed.max(planned),
                    Some(needed) if self.limiter.is_unlimited() => needed.min(planned),
                    Some(_) | None => planned,
                };

                let remaining = needed.saturating_sub(active_sweep.spent(stage)).max(1);
                (slot.voided + remaining).min(MAX_TRANSMISSIONS - 1)
            }
        }
    }

    /// Timeout for the transmission that is being sent, in microseconds.
    pub(crate) fn next_timeout(&mut self, index: u32, now: u64) -> u64 {
        let tries = self.max_transmissions(index);
        let slot = self.table.slot(index);
        let first_sent = if slot.sends == 0 { now } else { slot.first_sent };
        let until_awake = (first_sent + WAKE_DELAY_MICROS).saturating_sub(now);
        let attempt = SendAttempt { sends: slot.sends, tries, until_awake };

        match slot.work {
            SlotWork::Vacant => 0,
            SlotWork::Probe { sweep, stage } => {
                let is_in_rounds = self.sweeps.get(&sweep).is_some_and(|it| it.pass == SweepPass::Rounds);
                let jitter = if is_in_rounds { self.rng.below(ROUND_JITTER) } else { 0 };
                self.next_probe_timeout(sweep, stage, attempt) + jitter
            }
            SlotWork::Exchange(ref exchange) => {
                let retry_policy = exchange.retry_policy;
                let estimate = if attempt.sends == 0 && exchange.has_unverified_password() {
                    // A device that is slow to check a password must not be taken for silent.
                    Some(self.options.timeout.as_micros() as u64)
                } else {
                    self.round_trips.get(slot.peer).and_then(|rtt| rtt.request_timeout())
                };
                self.next_request_timeout(estimate, retry_policy, attempt)
            }
        }
    }

    fn next_probe_timeout(&self, sweep: u32, stage: u16, attempt: SendAttempt) -> u64 {
        let is_unlimited = self.limiter.is_unlimited();
        let Some(active_sweep) = self.sweeps.get(&sweep) else { return 0 };
        let follows_ping = active_sweep.follows_ping(stage);
        let stage = active_sweep.stages.get(stage);

        // Without a rate limit, `expire` decides how long a first probe waits, when more is known.
        let is_final = attempt.is_last() && !(is_unlimited && stage.role == StageRole::First);
        let wait = probe_timeout(active_sweep.rtt_timeout(), is_final, is_unlimited, self.options.timeout);

        // A sleeping device must be awake before it gets another method: most printers answer SNMPv1 and SNMPv3, too.
        // A probe with only one retry is retried soon, or loss would never show.
        let waits_for_wake = match stage.role {
            StageRole::First => false,
            StageRole::Host => return if attempt.is_last() { wait } else { HOST_METHOD_INTERVAL },
            // A host that answers the ping in its sleep is awake when it gets the other methods.
            StageRole::Light if follows_ping => true,
            StageRole::Light => return if stage.is_last { wait } else { wait.max(attempt.until_awake) },
            StageRole::Round(round) => {
                return active_sweep.round_timeout(round, self.options.timeout).as_micros() as u64;
            }
            StageRole::Sparse => stage.is_first && !stage.is_last && self.options.retries >= 2,
            StageRole::Full => {
                stage.method == 0
                    && attempt.sends + active_sweep.spent(stage) > 0
                    && attempt.is_second_to_last()
            }
        };
        if waits_for_wake && !is_unlimited { wait.max(attempt.until_awake) } else { wait }
    }

    /// Exponential backoff with jitter, starting from `estimate`. The last transmission gets the full timeout.
    fn next_request_timeout(
        &mut self,
        estimate: Option<u64>,
        policy: RetryPolicy,
        attempt: SendAttempt,
    ) -> u64 {
        let timeout = self.options.timeout.as_micros() as u64;
        if attempt.is_last() {
            return timeout;
        }

        let base = estimate.unwrap_or(FIRST_TIMEOUT).max(MIN_TIMEOUT) << attempt.sends.min(6);
        let jitter = self.rng.below(base / 4);
        let wait = (base + jitter).min(timeout);

        if policy == RetryPolicy::WakeSleeping && attempt.is_second_to_last() {
            return wait.max(attempt.until_awake);
        }
        wait
    }

    /// Voids the slot's transmissions so far if they were sent at a rate that proved too high.
    fn void_if_too_fast(&mut self, index: u32) {
        let slot = self.table.slot(index);
        let was_too_fast = match &slot.work {
            SlotWork::Probe { sweep, .. } => self
                .sweeps
                .get(sweep)
                .is_some_and(|active_sweep| active_sweep.pace.was_too_fast(slot.last_sent)),
            SlotWork::Exchange(_) => {
                slot.sends > 0 && self.paths.was_too_fast(slot.peer.ip(), slot.last_sent)
            }
            SlotWork::Vacant => false,
        };
        if was_too_fast {
            slot.voided = slot.sends;
        }
    }

    /// Handles a slot whose deadline has passed: retransmits, or gives up on its current message.
    pub(crate) fn expire(&mut self, index: u32, now: u64) {
        if matches!(self.table.slot(index).work, SlotWork::Vacant) {
            self.close_slot(index);
            return;
        }

        self.void_if_too_fast(index);
        if self.extend_last_probe_timeout(index, now) {
            return;
        }
        if self.table.slot(index).sends < self.max_transmissions(index) {
            return self.schedule(index);
        }

        self.counters.timeouts.add(1);
        let slot = self.table.slot(index);
        match slot.work {
            SlotWork::Vacant => {}
            SlotWork::Exchange(ref exchange) => {
                let failure = exchange.error_on_timeout();
                slot.deadline = now;
                self.handle_silence(index, failure, now);
            }
            SlotWork::Probe { sweep, stage } => self.end_stage(index, sweep, stage, now),
        }
    }

    /// Handles silence to a whole stage: begins the next one, or gives up the slot.
    fn end_stage(&mut self, index: u32, sweep: u32, stage: u16, now: u64) {
        if self.sweeps.get(&sweep).is_some_and(|active_sweep| !active_sweep.stages.get(stage).is_last) {
            self.table.slot(index).work = SlotWork::Probe { sweep, stage: stage + 1 };
            return self.restart_slot(index);
        }
        if let Some(stage) = self.host_stage(index, sweep, stage) {
            self.table.slot(index).work = SlotWork::Probe { sweep, stage };
            return self.restart_slot(index);
        }
        if self.submit_unanswered(index, false, now) {
            return;
        }

        if let Some(active_sweep) = self.sweeps.get_mut(&sweep) {
            active_sweep.on_silence(self.table.slot(index).peer, stage, now);
        }
        self.close_slot(index);
    }

    /// The stage with the other credentials for a host that has answered its ping. An agent that has refused them is spared.
    fn host_stage(&mut self, index: u32, sweep: u32, stage: u16) -> Option<u16> {
        let peer = self.table.slot(index).peer;
        let active_sweep = self.sweeps.get_mut(&sweep)?;
        let refused = self.refused_communities.get(peer).and_then(|refused| *refused);
        if refused == Some(active_sweep.stages.fingerprint) {
            return None;
        }
        active_sweep.host_stage(peer, stage)
    }

    /// A probe got a short timeout because a retry was expected. If none follows after all, this extends its deadline to
    /// the long timeout of a last transmission, and returns true.
    fn extend_last_probe_timeout(&mut self, index: u32, now: u64) -> bool {
        let slot = self.table.slot(index);
        let SlotWork::Probe { sweep, stage } = slot.work else { return false };
        let Some(active_sweep) = self.sweeps.get_mut(&sweep) else { return false };
        let role = active_sweep.stages.get(stage).role;
        if matches!(role, StageRole::Round(_))
            || role == StageRole::First && active_sweep.will_repeat(slot.peer)
        {
            return false;
        }

        let is_unlimited = self.limiter.is_unlimited();
        let last_timeout =
            probe_timeout(active_sweep.rtt_timeout(), true, is_unlimited, self.options.timeout);
        let deadline = slot.last_sent + last_timeout;
        let sends = slot.sends;
        if sends < self.max_transmissions(index) || deadline <= now {
            return false;
        }

        let slot = self.table.slot(index);
        slot.deadline = deadline;
        self.wheel.set(deadline, SlotRef { slot: index, id: slot.last_id() });
        true
    }

    /// Expires a queued probe that has meanwhile reached its transmission limit, and returns true if it did.
    pub(crate) fn expire_if_exhausted(&mut self, index: u32, now: u64) -> bool {
        self.void_if_too_fast(index);

        let sends = self.table.slot(index).sends;
        let is_probe = matches!(self.table.slot(index).work, SlotWork::Probe { .. });
        let is_exhausted = is_probe && sends > 0 && sends >= self.max_transmissions(index);
        if is_exhausted {
            self.expire(index, now);
        }
        is_exhausted
    }

    /// Counts the transmissions lost before the answered one, and updates the sweep's rate controller. `None`
    /// if the count says nothing about the path, because they were sent too fast or the device was asleep.
    pub(crate) fn record_loss(&mut self, index: u32, transmission: u8, now: u64) -> Option<u8> {
        let is_unlimited = self.limiter.is_unlimited();
        let tries = self.max_transmissions(index);
        let slot = self.table.slot(index);

        // The transmission with an unverified password may have been ignored because the password is wrong.
        let is_unverified =
            matches!(&slot.work, SlotWork::Exchange(exchange) if exchange.has_unverified_password());
        let lost = transmission.checked_sub(slot.voided)?.saturating_sub(u8::from(is_unverified));
        // Each transmission to such a host has another method, so none was lost.
        let is_host = |sweep: &u32, stage| {
            self.sweeps.get(sweep).is_some_and(|it| it.stages.get(stage).role == StageRole::Host)
        };
        let lost = if matches!(&slot.work, SlotWork::Probe { sweep, stage } if is_host(sweep, *stage)) {
            0
        } else {
            lost
        };
        let last_sent = slot.last_sent;
        let waited_for_wake = transmission + 1 == tries && last_sent >= slot.first_sent + WAKE_DELAY_MICROS;
        let slept = slot.voided == 0 && waited_for_wake;

        if let SlotWork::Probe { sweep, stage } = &slot.work
            && let Some(active_sweep) = self.sweeps.get_mut(sweep)
            && active_sweep.shows_loss(*stage)
        {
            // The packets that an earlier sequence sent with this method were lost, too.
            let spent = active_sweep.spent(active_sweep.stages.get(*stage));
            let is_on_time = spent > 0 || retries_on_time(index);
            let timely =
                !is_unlimited || is_on_time || !active_sweep.has_more() || active_sweep.pace.is_throttled();
            if lost + spent > 0 {
                active_sweep.on_late_answer();
            }

            // In rounds, no retry comes before a sleeping printer is awake. Only the reads can tell loss from sleep.
            let may_have_slept = active_sweep.pass == SweepPass::Rounds
                && !self.guard.loses_requests()
                && !active_sweep.pace.has_lost();
            let lost = active_sweep.network_losses(lost + spent, may_have_slept || slept && !is_unlimited);
            active_sweep.pace.on_response(last_sent, lost, timely, now);

            // A sweep that has lost packets starts its addresses over, and no longer counts their first probes.
            let is_late = lost > 0 || transmission == 0 && active_sweep.pace.has_lost();
            if is_late && active_sweep.guards(slot.peer) {
                self.guard.on_late_answer(slot.peer.ip(), slot.begun_at, transmission > 0, now);
            }
        } else if let SlotWork::Probe { sweep, .. } = &slot.work
            && self.sweeps.get(sweep).is_some_and(|active_sweep| active_sweep.guards(slot.peer))
        {
            self.guard.on_first_answer(slot.peer.ip());
        }

        if slept { None } else { Some(lost) }
    }

    /// Passes a congestion signal to the rate controller of the slot's sweep or network.
    pub(crate) fn on_congestion(&mut self, index: u32, signal: CongestionSignal, now: u64) {
        let slot = self.table.slot(index);
        match &slot.work {
            SlotWork::Probe { sweep, .. } => {
                if let Some(active_sweep) = self.sweeps.get_mut(sweep) {
                    active_sweep.pace.on_congestion(signal, now);
                }
            }
            SlotWork::Exchange(_) => self.paths.on_congestion(slot.peer.ip(), signal, now),
            SlotWork::Vacant => {}
        }
    }
}

/// Timeout of a probe. Without a rate limit it follows the responders' round trips. With one, the last
/// transmission always gets the full timeout, since other addresses are probed meanwhile.
pub(crate) fn probe_timeout(
    measured: Option<u64>,
    is_last: bool,
    is_unlimited: bool,
    timeout: Duration,
) -> u64 {
    let timeout = timeout.as_micros() as u64;
    let wait = match (is_unlimited, measured) {
        (true, Some(measured)) if is_last => (4 * measured).max(2 * MIN_FAST_PROBE_TIMEOUT),
        (_, _) if is_last => timeout,
        (true, Some(measured)) => (2 * measured).max(MIN_FAST_PROBE_TIMEOUT),
        (true, None) => FIRST_FAST_PROBE_TIMEOUT,
        (false, Some(measured)) => (4 * measured).max(MIN_PACED_PROBE_TIMEOUT),
        (false, None) => FIRST_TIMEOUT,
    };
    wait.min(timeout)
}

#[cfg(test)]
mod tests;
