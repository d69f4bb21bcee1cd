//! Meters that vanish, web servers that sleep, and the part of the ledger that says when `meters lost` is due.

use std::collections::BTreeMap;
use std::ops::Range;

use super::ledger::SentMail;
use super::scenario::Random;
use super::world::World;
use super::{DAY, HOUR};

/// Where a printer's mono and colour meters come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SplitSource {
    Oid,
    Page,
    /// Its web server answers only in working hours.
    SleepingPage,
}

#[derive(Debug, Default)]
pub(super) struct Meters {
    /// By printer.
    pub(super) sources: Vec<SplitSource>,
    /// The times in which some printers do not give their split.
    losses: Vec<(Range<u64>, Vec<usize>)>,
}

impl Meters {
    pub(super) fn draw(world: &World, random: &mut Random) -> Meters {
        let kinds = [SplitSource::Oid, SplitSource::Oid, SplitSource::Page, SplitSource::SleepingPage];
        let sources = world.printers.iter().map(|_| random.pick(&kinds)).collect();

        let mut losses = Vec::new();
        let has_time = world.shape.life > 14 * DAY;
        for _ in 0..if has_time { random.within(0..3) } else { 0 } {
            let printer = random.within(0..world.printers.len() as u64) as usize;
            let neighbours = &world.subnets[world.printers[printer].subnet].printers;
            let victims = if random.chance(30) { neighbours.clone() } else { vec![printer] };

            let start = random.within(world.begins_at + 7 * DAY..world.ends_at - 7 * DAY);
            losses.push((random.span(start, 3 * HOUR..12 * DAY), victims));
        }
        Meters { sources, losses }
    }

    fn has_vanished(&self, printer: usize, at: u64) -> bool {
        self.losses.iter().any(|(time, victims)| time.contains(&at) && victims.contains(&printer))
    }
}

impl World {
    pub(super) fn gives_split(&self, printer: usize, at: u64) -> bool {
        let subnet = &self.subnets[self.printers[printer].subnet];
        let day = subnet.day_at(at);
        let hour = at.saturating_sub(subnet.midnight(day)) / HOUR;
        let is_working_time = day % 7 < 5 && !self.holidays.contains(&day) && (7..18).contains(&hour);

        let is_asleep = self.meters.sources[printer] == SplitSource::SleepingPage && !is_working_time;
        !is_asleep && !self.meters.has_vanished(printer, at)
    }
}

/// The readings of one printer since it first gave its split.
#[derive(Default)]
struct SplitHistory {
    /// The times of the latest readings in a row without it.
    lacking: Vec<u64>,
    /// When the alert has to have changed to agree with the readings.
    due_at: Option<u64>,
    is_open: bool,
}

#[derive(Default)]
pub(super) struct MeterLedger(BTreeMap<usize, SplitHistory>);

/// A failed check, and what was seen.
type Failure = (&'static str, String);

impl MeterLedger {
    pub(super) fn handle_reading(&mut self, world: &World, printer: usize, at: u64) {
        // Alerts that follow another wait for the end of the read interval.
        let due_at = at + world.shape.next_read();
        if world.gives_split(printer, at) {
            let history = self.0.entry(printer).or_default();
            if !history.lacking.is_empty() {
                history.due_at = history.is_open.then_some(due_at);
            }
            return history.lacking.clear();
        }

        let Some(history) = self.0.get_mut(&printer) else { return };
        let before = history.lacking.last().copied();
        history.lacking.push(at);

        // The first reading after a night does not count, because the web server may still be starting.
        let is_due = match world.meters.sources[printer] {
            SplitSource::Oid => before.is_some(),
            _ => before.is_some_and(|before| {
                before >= history.lacking[0] + 3 * DAY && at < before + HOUR + world.shape.tick()
            }),
        };
        if history.is_open {
            history.due_at = None;
        } else if is_due {
            history.due_at.get_or_insert(due_at);
        }
    }

    /// Whether the printer's alert is open or due.
    pub(super) fn watches(&self, printer: usize) -> bool {
        self.0.get(&printer).is_some_and(|history| history.is_open || history.due_at.is_some())
    }

    pub(super) fn advance(&mut self, now: u64) -> Option<Failure> {
        let (printer, history) =
            self.0.iter_mut().find(|(_, history)| history.due_at.is_some_and(|due| due <= now))?;
        history.due_at = None;
        Some(if history.is_open {
            ("one mail", format!("none says that the meters of printer {printer} are back"))
        } else {
            ("told in time", format!("printer {printer} has lost its meters"))
        })
    }

    pub(super) fn handle_mail(&mut self, world: &World, printer: usize, mail: &SentMail) -> Option<Failure> {
        let SentMail { at, alert, .. } = mail;
        let history = self.0.entry(printer).or_default();
        history.is_open = alert.open;
        history.due_at = None;

        if !alert.open {
            let is_early = !history.lacking.is_empty() && world.printers[printer].life.contains(at);
            return is_early.then(|| ("one mail", format!("cleared without the meters: {}", alert.what)));
        }

        // A web server that sleeps for three days looks like one that is switched off.
        let (is_needed, cause) = match world.meters.sources[printer] {
            SplitSource::Oid => (history.lacking.len() > 1, "printer no longer reports"),
            _ => (history.lacking.first().is_some_and(|first| *at >= first + 3 * DAY), "web server"),
        };
        if !is_needed {
            return Some(("needs a person", alert.what.clone()));
        }
        (!alert.what.contains(cause)).then(|| ("true cause", alert.what.clone()))
    }
}
