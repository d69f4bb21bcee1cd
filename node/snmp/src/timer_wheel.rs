//! Timer wheel that holds the deadlines of tens of thousands of requests at a constant cost each.
//!
//! Timers are never cancelled. When one fires, the engine checks whether its deadline still applies.

/// Microseconds to the tick, as a shift: 2 ms, finer than tokio's timers can wake us twice.
const TICK_SHIFT: u32 = 11;
/// Ticks around the wheel: 8.4 s, more than the longest wait but that of a patient request, which goes round twice.
const TICKS: usize = 4096;

/// A slot and the request-id that it had when it was queued or its timer was set; the id reveals stale
/// entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SlotRef {
    pub(crate) slot: u32,
    pub(crate) id: u32,
}

/// A timer and the index of the next one in the same tick.
#[derive(Clone, Copy)]
struct TimerEntry {
    alarm: SlotRef,
    next: u32,
}

/// No link.
const END: u32 = u32::MAX;

/// Bound: one timer for each transmission, and one more after a needless retransmission. Every transmission
/// needs a slot, and every timer fires within one revolution. Each tick is a linked list in a shared pool, so
/// a burst leaves no allocation behind in its tick.
pub(crate) struct TimerWheel {
    heads: Box<[u32]>,
    links: Vec<TimerEntry>,
    /// The first of the links that are free.
    free: u32,
    /// One bit for each tick that has alarms.
    occupied: [u64; TICKS / 64],
    /// The next tick to be looked at.
    next: u64,
}

impl TimerWheel {
    pub(crate) fn new() -> TimerWheel {
        let heads = vec![END; TICKS].into_boxed_slice();
        TimerWheel { heads, links: Vec::new(), free: END, occupied: [0; TICKS / 64], next: 0 }
    }

    /// Wakes `alarm` at `at` microseconds or up to a tick later; a deadline beyond the horizon is woken early.
    pub(crate) fn set(&mut self, at: u64, alarm: SlotRef) {
        let tick = at.div_ceil(1 << TICK_SHIFT).clamp(self.next, self.next + TICKS as u64 - 1);
        let place = tick as usize % TICKS;
        let link = TimerEntry { alarm, next: self.heads[place] };
        self.heads[place] = match self.free {
            END => {
                self.links.push(link);
                self.links.len() as u32 - 1
            }
            free => {
                let room = &mut self.links[free as usize];
                self.free = std::mem::replace(room, link).next;
                free
            }
        };
        self.occupied[place / 64] |= 1 << (place % 64);
    }

    /// Moves the timers of the earliest due tick to `alarms`, in the order in which they were set; false if
    /// no tick is due.
    pub(crate) fn pop_due(&mut self, now: u64, alarms: &mut Vec<SlotRef>) -> bool {
        let last = now >> TICK_SHIFT;
        match self.first() {
            Some(tick) if tick <= last => {
                let place = tick as usize % TICKS;
                self.next = tick + 1;
                self.occupied[place / 64] &= !(1 << (place % 64));
                let mut at = std::mem::replace(&mut self.heads[place], END);
                let from = alarms.len();
                while let Some(link) = self.links.get_mut(at as usize) {
                    alarms.push(link.alarm);
                    let next = std::mem::replace(&mut link.next, self.free);
                    self.free = std::mem::replace(&mut at, next);
                }
                alarms[from..].reverse();
                true
            }
            _ => {
                self.next = self.next.max(last + 1);
                false
            }
        }
    }

    /// When the next timer is due, in microseconds.
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        self.first().map(|tick| tick << TICK_SHIFT)
    }

    fn first(&self) -> Option<u64> {
        let start = self.next as usize % TICKS;
        // One word more than there are, to come back to the low bits of the first.
        for step in 0..=self.occupied.len() {
            let word = (start / 64 + step) % self.occupied.len();
            let mask = match step {
                0 => u64::MAX << (start % 64),
                _ if step == self.occupied.len() => !(u64::MAX << (start % 64)),
                _ => u64::MAX,
            };
            let bits = self.occupied[word] & mask;
            if bits != 0 {
                let place = word * 64 + bits.trailing_zeros() as usize;
                return Some(self.next + ((place + TICKS - start) % TICKS) as u64);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn beyond_the_horizon_wakes_early_and_can_be_set_again() {
        let mut wheel = TimerWheel::new();
        let alarm = SlotRef { slot: 1, id: 2 };
        wheel.set(60_000_000, alarm);
        let at = wheel.next_deadline().unwrap();
        assert!(at < 60_000_000);
        let mut due = Vec::new();
        assert!(wheel.pop_due(at, &mut due));
        assert_eq!(due, [alarm]);
        due.clear();
        assert!(!wheel.pop_due(at, &mut due));
        wheel.set(60_000_000, alarm);
        assert!(wheel.next_deadline().unwrap() > at);
    }

    #[test]
    fn bursts_in_different_ticks_share_their_room() {
        let mut wheel = TimerWheel::new();
        let mut due = Vec::new();
        for round in 0..20 {
            let now = round * 50_000;
            (0..100).for_each(|slot| wheel.set(now + 10_000, SlotRef { slot, id: round as u32 }));
            while wheel.pop_due(now + 20_000, &mut due) {}
            assert!(due.drain(..).map(|alarm| alarm.slot).eq(0..100), "in the order in which they were set");
        }
        assert!(wheel.links.len() <= 100, "{}", wheel.links.len());
    }

    proptest! {
        /// Every alarm comes once, none before its deadline, none later than a tick and the step of time.
        #[test]
        fn alarms_come_in_time(deadlines in prop::collection::vec(0u64..8_000_000, 1..200), step in 1u64..100_000) {
            let mut wheel = TimerWheel::new();
            for (slot, at) in deadlines.iter().enumerate() {
                wheel.set(*at, SlotRef { slot: slot as u32, id: 0 });
            }
            let mut woken = vec![None; deadlines.len()];
            let mut now = 0;
            while let Some(at) = wheel.next_deadline() {
                prop_assert!(now <= 8_200_000);
                let mut alarms = Vec::new();
                while wheel.pop_due(now, &mut alarms) {
                    for alarm in alarms.drain(..) {
                        prop_assert_eq!(woken[alarm.slot as usize].replace(now), None);
                    }
                }
                now = now.max(at.min(now + step)).max(now + 1);
            }
            for (at, woken) in deadlines.iter().zip(woken) {
                let woken = woken.unwrap();
                prop_assert!(woken >= *at && woken <= at + (2 << TICK_SHIFT) + step, "{} {}", at, woken);
            }
        }
    }
}
