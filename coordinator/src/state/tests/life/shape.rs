//! The size of a seed's site, its read interval and the length of its life. They are chosen together, so that most seeds take
//! seconds.

use super::scenario::Random;
use super::{DAY, HOUR, MINUTE};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum SiteKind {
    #[default]
    Ordinary,
    RareReads,
    FrequentReads,
    /// All printers are off for six weeks.
    Closure,
    Large,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Shape {
    pub(super) kind: SiteKind,
    pub(super) printers: u64,
    /// The read interval.
    pub(super) every: u64,
    pub(super) life: u64,
}

impl Shape {
    /// Any 20 seeds in a row have each kind, and any 100 have a site of 30,000 printers.
    pub(super) fn draw(seed: u64, random: &mut Random) -> Shape {
        let sizes = match random.within(0..100) {
            0..22 => 2..9,
            22..62 => 9..41,
            62..96 => 41..151,
            _ => 151..501,
        };
        let printers = random.within(sizes);
        let life = (2_000 / printers).clamp(16, 54) * DAY;
        let ordinary = Shape { kind: SiteKind::Ordinary, printers, every: HOUR, life };

        match seed % 20 {
            0 => {
                let printers = if seed.is_multiple_of(100) { 30_000 } else { random.within(1_000..5_001) };
                Shape {
                    kind: SiteKind::Large,
                    printers,
                    every: HOUR,
                    life: (100_000 / printers).max(26) * HOUR,
                }
            }
            1..10 => ordinary,
            10..14 => {
                let every = random.pick(&[4 * HOUR, 12 * HOUR, DAY, DAY]);
                Shape {
                    kind: SiteKind::RareReads,
                    every,
                    life: (life * every / HOUR).min(54 * DAY),
                    ..ordinary
                }
            }
            14..17 => {
                let (minutes, days) = random.pick(&[(1, 2), (1, 2), (5, 5), (15, 15)]);
                let printers = random.within(9..91);
                Shape { kind: SiteKind::FrequentReads, printers, every: minutes * MINUTE, life: days * DAY }
            }
            _ => Shape { kind: SiteKind::Closure, printers: printers.min(40), life: 75 * DAY, ..ordinary },
        }
    }

    /// Reads keep their own times. The leader acts at the end of each tick.
    pub(super) fn tick(&self) -> u64 {
        (self.every / 6).clamp(MINUTE, 10 * MINUTE)
    }

    /// The time for a read's retry, the probes and the leader's ticks.
    pub(super) fn reaction(&self) -> u64 {
        (3 * self.tick()).max(6 * MINUTE)
    }

    /// The second missed read comes within two intervals.
    pub(super) fn second_read(&self) -> u64 {
        2 * self.every + self.reaction()
    }

    /// The first and the last missed read each come up to an interval late, and habits are known by the hour.
    pub(super) fn read_slack(&self) -> u64 {
        HOUR + 2 * self.every.max(HOUR)
    }

    /// A printer that was off when a fault began is expected only some time after its usual hour.
    pub(super) fn same_morning(&self) -> u64 {
        3 * HOUR + self.read_slack()
    }

    /// The time in which every printer has had a read, and the leader has seen it.
    pub(super) fn next_read(&self) -> u64 {
        self.every + 2 * self.tick()
    }

    /// Shortens a harmless outage of a site with hourly reads, so that it still ends before the next read.
    pub(super) fn brief(&self, length: u64) -> u64 {
        length * self.every.min(HOUR) / HOUR
    }
}
