//! Whether the engine is woken by each packet or looks for packets now and then. Pure.
//!
//! A packet that comes alone costs its waking, several times what is done with it. So where answers come by the thousand a
//! second to very many questions, the runtime is told not to watch the sockets, and the engine looks every [`TICK`]. That
//! delays an answer by 2 ms at most (the runtime's timers have a grain of 1 ms), and only in such a crowd: whoever asks
//! one device, or a few, is woken at once.

use std::time::{Duration, Instant};

/// Between two looks.
const POLL_INTERVAL: Duration = Duration::from_micros(500);
/// Questions in flight below which every packet wakes.
const MIN_IN_FLIGHT_TO_POLL: usize = 64;
/// Wakings within [`SPAN`] from which on looking is cheaper: a look costs what two or three do. Not packets: those that
/// come many at a waking are as cheap already.
const MIN_WAKEUPS_TO_POLL: usize = 4;
const WAKEUP_WINDOW: Duration = Duration::from_millis(1);
/// Looks in a row that found next to nothing, after which packets wake again.
const MAX_IDLE_POLLS: u32 = 8;

/// What is to be done about the sockets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PollMode {
    /// Every packet wakes; so often one did since then.
    WakePerPacket { since: Instant, times: usize },
    /// The next look, and how many in a row found next to nothing.
    Polling { next: Instant, idle: u32 },
}

impl PollMode {
    pub(super) fn new(now: Instant) -> PollMode {
        PollMode::WakePerPacket { since: now, times: 0 }
    }

    /// The next look comes a moment after now.
    pub(super) fn polling(now: Instant) -> PollMode {
        PollMode::Polling { next: now + POLL_INTERVAL, idle: 0 }
    }

    /// True when the sockets are to be looked at now.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.next_poll().is_none_or(|next| next <= now)
    }

    /// When to look next, where no packet wakes.
    pub(super) fn next_poll(&self) -> Option<Instant> {
        match self {
            PollMode::WakePerPacket { .. } => None,
            PollMode::Polling { next, .. } => Some(*next),
        }
    }

    /// Takes in what a look brought, and how many questions are in flight.
    pub(super) fn update(&mut self, count: usize, in_flight: usize, now: Instant) {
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
