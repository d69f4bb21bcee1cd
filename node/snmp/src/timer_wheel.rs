//! Timer wheel that holds the deadlines of tens of thousands of requests at a constant cost each.
//!
//! Timers are never cancelled. When one fires, the engine checks whether its deadline still applies.

/// Microseconds per tick, as a shift: 2 ms, about the shortest interval at which tokio's timers wake a task.
const TICK_SHIFT: u32 = 11;
/// Ticks in one revolution: 8.4 s. That is more than the longest wait, except that of a `WakeSleeping` request, which
/// goes round twice.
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
    timer: SlotRef,
    next: u32,
}

/// The end of a linked list.
const END: u32 = u32::MAX;

/// Bound: one timer for each transmission, and one more after a needless retransmission. Every transmission
/// needs a slot, and every timer fires within one revolution. Each tick is a linked list in a shared pool, so
/// a burst leaves no allocation behind in its tick.
pub(crate) struct TimerWheel {
    /// The first entry of each tick's list.
    heads: Box<[u32]>,
    entries: Vec<TimerEntry>,
    /// The first entry of the list of free ones.
    free: u32,
    /// One bit for each tick that has timers.
    occupied: [u64; TICKS / 64],
    /// The earliest tick that has not been processed.
    next: u64,
}

impl TimerWheel {
    pub(crate) fn new() -> TimerWheel {
        let heads = vec![END; TICKS].into_boxed_slice();
        TimerWheel { heads, entries: Vec::new(), free: END, occupied: [0; TICKS / 64], next: 0 }
    }

    /// Sets a timer that fires at `at` microseconds or up to a tick later. A deadline more than one revolution away
    /// fires early.
    pub(crate) fn set(&mut self, at: u64, timer: SlotRef) {
        let tick = at.div_ceil(1 << TICK_SHIFT).clamp(self.next, self.next + TICKS as u64 - 1);
        let bucket = tick as usize % TICKS;

        let entry = TimerEntry { timer, next: self.heads[bucket] };
        self.heads[bucket] = match self.free {
            END => {
                self.entries.push(entry);
                self.entries.len() as u32 - 1
            }
            free => {
                let reused = &mut self.entries[free as usize];
                self.free = std::mem::replace(reused, entry).next;
                free
            }
        };
        self.occupied[bucket / 64] |= 1 << (bucket % 64);
    }

    /// Moves the timers of the earliest due tick to `timers`, in the order in which they were set; false if
    /// no tick is due.
    pub(crate) fn pop_due(&mut self, now: u64, timers: &mut Vec<SlotRef>) -> bool {
        let current_tick = now >> TICK_SHIFT;
        let Some(tick) = self.first_tick().filter(|tick| *tick <= current_tick) else {
            self.next = self.next.max(current_tick + 1);
            return false;
        };

        let bucket = tick as usize % TICKS;
        self.next = tick + 1;
        self.occupied[bucket / 64] &= !(1 << (bucket % 64));

        // Move each entry of the tick's list to the free list.
        let mut index = std::mem::replace(&mut self.heads[bucket], END);
        let start = timers.len();
        while let Some(entry) = self.entries.get_mut(index as usize) {
            timers.push(entry.timer);
            let next = std::mem::replace(&mut entry.next, self.free);
            self.free = index;
            index = next;
        }

        // The list has the newest timer first.
        timers[start..].reverse();
        true
    }

    /// When the next timer is due, in microseconds.
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        self.first_tick().map(|tick| tick << TICK_SHIFT)
    }

    /// The earliest tick that has timers.
    fn first_tick(&self) -> Option<u64> {
        let start = self.next as usize % TICKS;
        // One extra step comes back to the first word, for its low bits.
        for step in 0..=self.occupied.len() {
            let word = (start / 64 + step) % self.occupied.len();
            let mask = match step {
                0 => u64::MAX << (start % 64),
                _ if step == self.occupied.len() => !(u64::MAX << (start % 64)),
                _ => u64::MAX,
            };
            let bits = self.occupied[word] & mask;
            if bits != 0 {
                let bucket = word * 64 + bits.trailing_zeros() as usize;
                return Some(self.next + ((bucket + TICKS - start) % TICKS) as u64);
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
    fn timer_beyond_one_revolution_fires_early_and_can_be_set_again() {
        let mut wheel = TimerWheel::new();
        let timer = SlotRef { slot: 1, id: 2 };
        wheel.set(60_000_000, timer);
        let at = wheel.next_deadline().unwrap();
        assert!(at < 60_000_000);

        let mut due = Vec::new();
        assert!(wheel.pop_due(at, &mut due));
        assert_eq!(due, [timer]);
        due.clear();
        assert!(!wheel.pop_due(at, &mut due));

        wheel.set(60_000_000, timer);
        assert!(wheel.next_deadline().unwrap() > at);
    }

    #[test]
    fn timer_wheel_reuses_its_entry_pool_for_bursts_in_different_ticks() {
        let mut wheel = TimerWheel::new();
        let mut due = Vec::new();
        for round in 0..20 {
            let now = round * 50_000;
            (0..100).for_each(|slot| wheel.set(now + 10_000, SlotRef { slot, id: round as u32 }));
            while wheel.pop_due(now + 20_000, &mut due) {}
            assert!(due.drain(..).map(|timer| timer.slot).eq(0..100), "in the order in which they were set");
        }
        assert!(wheel.entries.len() <= 100, "{}", wheel.entries.len());
    }

    proptest! {
        /// Every timer fires once, never before its deadline, and at most a tick and one step of time after it.
        #[test]
        fn timer_wheel_fires_every_timer_once_and_on_time(deadlines in prop::collection::vec(0u64..8_000_000, 1..200), step in 1u64..100_000) {
            let mut wheel = TimerWheel::new();
            for (slot, at) in deadlines.iter().enumerate() {
                wheel.set(*at, SlotRef { slot: slot as u32, id: 0 });
            }

            let mut woken = vec![None; deadlines.len()];
            let mut now = 0;
            while let Some(at) = wheel.next_deadline() {
                prop_assert!(now <= 8_200_000);
                let mut timers = Vec::new();
                while wheel.pop_due(now, &mut timers) {
                    for timer in timers.drain(..) {
                        prop_assert_eq!(woken[timer.slot as usize].replace(now), None);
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
