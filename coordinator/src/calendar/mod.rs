//! The sweep schedule (`Mon,Thu 02:00`, `daily 02:00` or `every 6h`), working hours, and their time zone.
//!
//! A schedule names moments ("slots"); it never waits and never reads a clock. Its time zone is that of the
//! settings, never the machine's, so that all nodes agree on every slot. `every` counts from 1970 in UTC.

pub mod hours;
pub mod local_time;

use std::fmt;
use std::str::FromStr;

use quire_proto::id::Millis;
use quire_proto::input::{format_duration_ms, parse_duration_ms, parse_time_of_day, parse_weekdays};

use crate::calendar::local_time::SiteTimeZone;

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * 60 * MINUTE_MS;
const DAYS: [&str; 7] = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"];
/// The shortest period that `every` accepts. Sweeping more often would be polling.
const MIN_EVERY_MS: u64 = MINUTE_MS;

/// The moments at which every unit becomes due for a sweep.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    kind: Kind,
    zone: SiteTimeZone,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Kind {
    /// Weekdays (Monday first) at minutes after midnight.
    Weekly { days: [bool; 7], minute: u64 },
    /// Multiples of a period since the Unix epoch.
    Every { period_ms: u64 },
}

/// The text is not a schedule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a schedule: expected \"Mon,Thu 02:00\", \"daily 02:00\" or \"every 6h\" (1m to 28d)")]
pub struct BadSchedule(String);

impl Schedule {
    /// Parses `Mon,Thu 02:00`, `daily 02:00` or `every 6h`. The time zone starts as UTC.
    pub fn parse(text: &str) -> Result<Schedule, BadSchedule> {
        let bad = || BadSchedule(text.to_owned());
        let (days, time) = text.trim().split_once(char::is_whitespace).ok_or_else(bad)?;
        let time = time.trim();

        let kind = if days.eq_ignore_ascii_case("every") {
            let period_ms = parse_duration_ms(time).map_err(|_| bad())?;
            if !(MIN_EVERY_MS..=28 * DAY_MS).contains(&period_ms) {
                return Err(bad());
            }
            Kind::Every { period_ms }
        } else {
            let days = parse_weekdays(days).ok_or_else(bad)?;
            let minute = parse_time_of_day(time).map(u64::from).ok_or_else(bad)?;
            if minute >= 24 * 60 {
                return Err(bad());
            }
            Kind::Weekly { days, minute }
        };

        Ok(Schedule { kind, zone: SiteTimeZone::default() })
    }

    /// The time zone of its days and times.
    pub fn time_zone(&self) -> &SiteTimeZone {
        &self.zone
    }

    pub(crate) fn set_time_zone(&mut self, zone: SiteTimeZone) {
        self.zone = zone;
    }

    /// The mean number of slots in a day.
    pub fn slots_per_day(&self) -> f64 {
        match &self.kind {
            Kind::Weekly { days, .. } => days.iter().filter(|day| **day).count() as f64 / 7.0,
            Kind::Every { period_ms } => DAY_MS as f64 / *period_ms as f64,
        }
    }

    /// The latest slot at or before `now`; `None` when there was none since 1970.
    pub fn last_slot(&self, now: Millis) -> Option<Millis> {
        match &self.kind {
            Kind::Every { period_ms } => Some(Millis(now.0 - now.0 % period_ms)),
            Kind::Weekly { days, minute } => {
                let scheduled = self.zone.days_around(now, -8, 0).filter(|day| days[day.weekday()]);
                scheduled.filter_map(|day| day.at(*minute)).filter(|slot| *slot <= now).last()
            }
        }
    }

    /// The first slot after `now`.
    pub fn next_slot(&self, now: Millis) -> Millis {
        match &self.kind {
            Kind::Every { period_ms } => Millis((now.0 - now.0 % period_ms).saturating_add(*period_ms)),
            Kind::Weekly { days, minute } => {
                let scheduled = self.zone.days_around(now, -1, 8).filter(|day| days[day.weekday()]);
                let slot = scheduled.filter_map(|day| day.at(*minute)).find(|slot| *slot > now);
                slot.unwrap_or(Millis(u64::MAX))
            }
        }
    }
}

/// Monday and Thursday at 02:00.
impl Default for Schedule {
    fn default() -> Self {
        let mut days = [false; 7];
        days[0] = true;
        days[3] = true;
        Schedule { kind: Kind::Weekly { days, minute: 120 }, zone: SiteTimeZone::default() }
    }
}

impl FromStr for Schedule {
    type Err = BadSchedule;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Schedule::parse(text)
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.kind {
            Kind::Every { period_ms } => write!(f, "every {}", format_duration_ms(*period_ms)),
            Kind::Weekly { days, minute } => {
                write!(f, "{} {:02}:{:02}", day_names(days), minute / 60, minute % 60)
            }
        }
    }
}

/// `daily`, or the days joined by commas.
pub(crate) fn day_names(days: &[bool; 7]) -> String {
    let named: Vec<&str> = DAYS.iter().zip(days).filter(|(_, on)| **on).map(|(name, _)| *name).collect();
    if named.len() == 7 { "daily".to_owned() } else { named.join(",") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn at(text: &str) -> Millis {
        text.parse().unwrap()
    }

    #[test]
    fn default_sweep_schedule_runs_on_monday_and_thursday_at_2_am() {
        let twice = Schedule::parse("Mon,Thu 02:00").unwrap();
        assert_eq!(twice, Schedule::default());

        assert_eq!((twice.slots_per_day() * 7.0).round(), 2.0);
        assert_eq!(Schedule::parse("every 6h").unwrap().slots_per_day(), 4.0);

        // 22 November 2026 is a Sunday.
        let now = at("2026-11-22T11:00:00Z");
        assert_eq!(twice.last_slot(now), Some(at("2026-11-19T02:00:00Z")));
        assert_eq!(twice.next_slot(now), at("2026-11-23T02:00:00Z"));
        assert_eq!(twice.last_slot(at("2026-11-23T02:00:00Z")), Some(at("2026-11-23T02:00:00Z")));
        assert_eq!(twice.last_slot(at("2026-11-23T01:59:59Z")), Some(at("2026-11-19T02:00:00Z")));
    }

    #[test]
    fn daily_sweep_schedule_runs_at_its_time_and_periodic_one_at_interval_multiples() {
        let daily = Schedule::parse("daily 23:30").unwrap();
        assert_eq!(daily.last_slot(at("2026-11-22T11:00:00Z")), Some(at("2026-11-21T23:30:00Z")));

        let every = Schedule::parse("every 6h").unwrap();
        assert_eq!(every.last_slot(at("2026-11-22T11:00:00Z")), Some(at("2026-11-22T06:00:00Z")));
        assert_eq!(every.next_slot(at("2026-11-22T12:00:00Z")), at("2026-11-22T18:00:00Z"));
    }

    #[test]
    fn daylight_saving_neither_skips_nor_repeats_a_scheduled_sweep() {
        let mut daily = Schedule::parse("daily 02:30").unwrap();
        daily.set_time_zone(SiteTimeZone::parse("europe/berlin").unwrap());
        for slots in [
            // 02:30 does not exist on 29 March, and exists twice on 25 October.
            ["2026-03-28T01:30:00Z", "2026-03-29T01:30:00Z", "2026-03-30T00:30:00Z"],
            ["2026-10-24T00:30:00Z", "2026-10-25T00:30:00Z", "2026-10-26T01:30:00Z"],
        ] {
            for pair in slots.map(at).windows(2) {
                assert_eq!(daily.next_slot(pair[0]), pair[1]);
                assert_eq!(daily.last_slot(Millis(pair[1].0 - 1)), Some(pair[0]));
            }
        }

        let mut monday = Schedule::parse("Mon 02:00").unwrap();
        monday.set_time_zone(SiteTimeZone::parse("Pacific/Auckland").unwrap());
        assert_eq!(monday.next_slot(at("2026-11-22T11:00:00Z")), at("2026-11-22T13:00:00Z"), "Sunday in UTC");

        assert!(SiteTimeZone::parse("new york").unwrap_err().contains("\"America/New_York\""));
    }

    #[test]
    fn malformed_sweep_schedules_are_refused() {
        for bad in
            ["", "Mon", "Mon 2", "Mon 24:00", "Mon 02:60", "Mun 02:00", "every 6", "every 1s", "every 0h"]
        {
            assert!(Schedule::parse(bad).is_err(), "{bad}");
        }
    }

    prop_compose! {
        fn schedules()(pick in 0..3, days in 1u8..128, minute in 0u64..1440, period in 1u64..40_000) -> String {
            let named: Vec<&str> = (0..7).filter(|day| days >> day & 1 == 1).map(|day| DAYS[day]).collect();
            match pick {
                0 => format!("{} {:02}:{:02}", named.join(","), minute / 60, minute % 60),
                1 => format!("daily {:02}:{:02}", minute / 60, minute % 60),
                _ => format!("every {period}m"),
            }
        }
    }

    proptest! {
        #[test]
        fn any_moment_lies_between_the_last_and_next_scheduled_sweep_times(text in schedules(), now in 8 * DAY_MS..4_000_000_000_000) {
            let schedule = Schedule::parse(&text).unwrap();
            let now = Millis(now);

            let last = schedule.last_slot(now).unwrap();
            let next = schedule.next_slot(now);

            prop_assert!(last <= now && now < next);
            prop_assert_eq!(schedule.last_slot(next), Some(next));
            prop_assert_eq!(schedule.next_slot(last), next, "nothing lies between two neighbours");
            prop_assert_eq!(Schedule::parse(&schedule.to_string()).unwrap(), schedule);
        }

        #[test]
        fn sweep_schedule_parsing_never_panics(text in "\\PC{0,20}", now in any::<u64>()) {
            let schedule = Schedule::parse(&text).unwrap_or_default();
            let _ = (schedule.last_slot(Millis(now)), schedule.next_slot(Millis(now)));
        }
    }
}
