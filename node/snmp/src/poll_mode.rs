//! Choice between waking for each packet and polling the sockets. No I/O.
//!
//! A wake-up costs several times as much as handling the packet. So when many requests are in flight and
//! thousands of responses arrive each second, the runtime stops watching the sockets and the driver polls
//! every [`POLL_INTERVAL`]. That delays a response by at most 2 ms (the runtime's timers have a resolution of
//! 1 ms). With only a few requests in flight, each packet wakes the driver at once.

use std::time::{Duration, Instant};

/// Time between two polls.
const POLL_INTERVAL: Duration = Duration::from_micros(500);
/// With fewer requests in flight, every packet wakes the driver.
const MIN_IN_FLIGHT_TO_POLL: usize = 64;
/// Wake-ups within [`WAKEUP_WINDOW`] from which polling is cheaper; a poll costs as much as two or three.
/// Packets are not counted: many packets in one wake-up are cheap already.
const MIN_WAKEUPS_TO_POLL: usize = 4;
const WAKEUP_WINDOW: Duration = Duration::from_millis(1);
/// Consecutive nearly empty polls after which packets wake the driver again.
const MAX_IDLE_POLLS: u32 = 8;

/// How the driver learns of received packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PollMode {
    /// Every packet wakes the driver; `times` counts the wake-ups after `since`.
    WakePerPacket { since: Instant, times: usize },
    /// The time of the next poll, and the number of consecutive nearly empty polls.
    Polling { next: Instant, idle: u32 },
}

impl PollMode {
    pub(crate) fn new(now: Instant) -> PollMode {
        PollMode::WakePerPacket { since: now, times: 0 }
    }

    /// Polling mode, with the first poll one interval from now.
    pub(crate) fn polling(now: Instant) -> PollMode {
        PollMode::Polling { next: now + POLL_INTERVAL, idle: 0 }
    }

    /// True when the sockets are to be looked at now.
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.next_poll().is_none_or(|next| next <= now)
    }

    /// The time of the next poll; `None` while packets wake the driver.
    pub(crate) fn next_poll(&self) -> Option<Instant> {
        match self {
            PollMode::WakePerPacket { .. } => None,
            PollMode::Polling { next, .. } => Some(*next),
        }
    }

    /// Updates the mode after `count` packets were received, with `in_flight` requests outstanding.
    pub(crate) fn update(&mut self, count: usize, in_flight: usize, now: Instant) {
        *self = match *self {
            _ if in_flight < MIN_IN_FLIGHT_TO_POLL => PollMode::new(now),
            PollMode::WakePerPacket { since, times }
                if now.saturating_duration_since(since) < WAKEUP_WINDOW =>
            {
                match times + usize::from(count > 0) {
                    times if times < MIN_WAKEUPS_TO_POLL => PollMode::WakePerPacket { since, times },
                    _ => PollMode::polling(now),
                }
            }
            PollMode::WakePerPacket { .. } => {
                PollMode::WakePerPacket { since: now, times: usize::from(count > 0) }
            }
            PollMode::Polling { idle, .. } => {
                let idle = if count * 2 < MIN_WAKEUPS_TO_POLL { idle + 1 } else { 0 };
                match idle {
                    MAX_IDLE_POLLS.. => PollMode::new(now),
                    _ => PollMode::Polling { next: now + POLL_INTERVAL, idle },
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Packets at an even pace, each taken as the rhythm says: the rhythm after 50 ms, and by how much a packet waited at most.
    fn run(in_flight: usize, micros_between: u64) -> (PollMode, Duration) {
        let began = Instant::now();
        let mut rhythm = PollMode::new(began);
        let (mut waiting, mut latest) = (Vec::new(), Duration::ZERO);
        for micros in 0..50_000 {
            let now = began + Duration::from_micros(micros);
            let arrived = micros % micros_between == 0;
            waiting.extend(arrived.then_some(now));
            let woken = matches!(rhythm, PollMode::WakePerPacket { .. }) && arrived;
            if woken || rhythm.next_poll().is_some_and(|next| next <= now) {
                latest =
                    waiting.iter().map(|at| now.duration_since(*at)).max().unwrap_or_default().max(latest);
                rhythm.update(waiting.drain(..).count(), in_flight, now);
            }
        }
        (rhythm, latest)
    }

    #[test]
    fn a_crowd_is_looked_at_and_a_few_wake() {
        for (in_flight, between, looking) in
            [(50_000, 20, true), (64, 100, true), (63, 20, false), (50_000, 1_000, false), (1, 10, false)]
        {
            let (rhythm, latest) = run(in_flight, between);
            assert_eq!(rhythm.next_poll().is_some(), looking, "{in_flight} in flight, every {between} us");
            assert!(latest <= POLL_INTERVAL && (looking || latest.is_zero()), "{latest:?}");
        }
    }

    #[test]
    fn it_is_woken_again_when_the_crowd_has_gone() {
        let began = Instant::now();
        let mut rhythm = PollMode::new(began);
        let at = |ticks: u32| began + ticks * POLL_INTERVAL;
        let crowd =
            |rhythm: &mut PollMode, now| (0..MIN_WAKEUPS_TO_POLL).for_each(|_| rhythm.update(1, 1_000, now));
        crowd(&mut rhythm, began);
        assert!(!rhythm.is_due(began) && rhythm.is_due(at(1)));
        (1..MAX_IDLE_POLLS).for_each(|tick| rhythm.update(0, 1_000, at(tick)));
        assert_eq!(rhythm.next_poll(), Some(at(MAX_IDLE_POLLS)));
        rhythm.update(10, 1_000, at(MAX_IDLE_POLLS));
        (1..=MAX_IDLE_POLLS).for_each(|tick| rhythm.update(1, 1_000, at(MAX_IDLE_POLLS + tick)));
        assert_eq!(rhythm.next_poll(), None, "one answer a look is next to nothing");
        crowd(&mut rhythm, at(17));
        assert!(rhythm.next_poll().is_some());
        rhythm.update(10, 63, at(18));
        assert_eq!(rhythm.next_poll(), None, "few are in flight");
        rhythm.update(64, 1_000, at(19));
        assert_eq!(rhythm.next_poll(), None, "many at one waking");
    }
}
