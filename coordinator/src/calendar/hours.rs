//! Working hours (`Mon-Fri 07:00-19:00`): the times at which known devices are polled automatically.
//!
//! Outside them a device is not read, so that time counts neither as silence nor towards expiry.

use std::fmt;

use quire_proto::id::Millis;
use quire_proto::input::{parse_time_of_day, split_days};

use crate::calendar::day_names;
use crate::calendar::local_time::SiteTimeZone;

const MINUTE_MS: u64 = 60_000;
const DAY_MINUTES: u64 = 24 * 60;
const DAY_MS: u64 = DAY_MINUTES * MINUTE_MS;
const MAX_PERIODS: usize = 16;
/// Working time is summed over at most this many days. Anything earlier counts in full.
const MAX_SUMMED_DAYS: u64 = 92;

/// The weekly periods in which devices are read. The default is all the time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WorkingHours {
    /// Ordered by their start. Empty means always.
    periods: Vec<WeeklyPeriod>,
    zone: SiteTimeZone,
}

/// A period that begins on certain weekdays, in minutes after that day's midnight. It may end on the next day.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct WeeklyPeriod {
    start: u64,
    end: u64,
    days: [bool; 7],
}

impl WorkingHours {
    /// Parses periods that are separated by semicolons, or `always`. The error message gives an example.
    pub fn parse(text: &str, zone: &SiteTimeZone) -> Result<WorkingHours, String> {
        if text.trim().eq_ignore_ascii_case("always") {
            return Ok(WorkingHours::default());
        }

        let parts = text.split(';').filter(|part| !part.trim().is_empty());
        let parsed: Option<Vec<WeeklyPeriod>> = parts.map(WeeklyPeriod::parse).collect();
        let Some(mut periods) = parsed.filter(|periods| (1..=MAX_PERIODS).contains(&periods.len())) else {
            return Err(format!(
                "`{text}` is not a list of working hours: write days and times such as \"Mon-Fri \
                 07:00-19:00\" or \"Mon-Fri 07:00-19:00; Sat 08:00-12:00\" ({MAX_PERIODS} periods at the \
                 most)"
            ));
        };

        periods.sort();
        Ok(WorkingHours { periods, zone: zone.clone() })
    }

    /// The same days and times in another time zone.
    #[must_use]
    pub fn in_time_zone(&self, zone: &SiteTimeZone) -> WorkingHours {
        WorkingHours { periods: self.periods.clone(), zone: zone.clone() }
    }

    pub fn is_always(&self) -> bool {
        self.periods.is_empty()
    }

    /// The working time that contains `at`, or else the next one. Adjoining periods are joined. `None` for `always`.
    pub fn next_window(&self, at: Millis) -> Option<std::ops::Range<Millis>> {
        let mut intervals = self.intervals(at, -1, 15).skip_while(|(_, end)| *end <= at);
        let (start, first_end) = intervals.next()?;
        let end = intervals.fold(first_end, |end, (from, to)| if from <= end { end.max(to) } else { end });
        Some(start..end)
    }

    /// Whether `now` is within the working hours.
    pub fn contains(&self, now: Millis) -> bool {
        self.next_working_time(now) == now
    }

    /// `at` if it is within the working hours, or else their next start.
    pub fn next_working_time(&self, at: Millis) -> Millis {
        let next = self.intervals(at, -1, 8).find(|(_, end)| *end > at);
        next.map_or(at, |(start, _)| start.max(at))
    }

    /// How much of the `span_ms` before `now` was working time.
    pub fn working_ms(&self, span_ms: u64, now: Millis) -> u64 {
        if self.periods.is_empty() {
            return span_ms;
        }

        let summed = span_ms.min(MAX_SUMMED_DAYS * DAY_MS).min(now.0);
        let days = i64::try_from(summed / DAY_MS).unwrap_or(0);

        // Periods may overlap, so each adds only the part after `counted_to`.
        let mut counted_to = now.0 - summed;
        let mut total = span_ms - summed;
        for (start, end) in self.intervals(now, -days - 3, 0) {
            let end = end.0.min(now.0);
            total += end.saturating_sub(start.0.max(counted_to));
            counted_to = counted_to.max(end);
        }
        total
    }

    /// The working time of the longest working day. It is 24 hours for `always`.
    pub fn longest_day_ms(&self) -> u64 {
        let minutes_of = |weekday: usize| -> u64 {
            let of_day = self.periods.iter().filter(|period| period.days[weekday]);
            of_day.map(|period| period.end - period.start).sum()
        };

        match (0..7).map(minutes_of).max() {
            None | Some(0) => DAY_MS,
            Some(minutes) => minutes.min(DAY_MINUTES) * MINUTE_MS,
        }
    }

    /// An upper bound on the time between two working periods, including an hour for daylight saving. It is 0 for
    /// `always`.
    pub fn longest_pause_ms(&self) -> u64 {
        let two_weeks = (0..14u64).zip((0..7).cycle());
        let periods_by_day = two_weeks.flat_map(|(day, weekday)| {
            self.periods.iter().filter(move |period| period.days[weekday]).map(move |period| (day, period))
        });

        let mut longest = 0;
        let mut covered_to = None;
        for (day, period) in periods_by_day {
            let start = day * DAY_MINUTES + period.start;
            let end = day * DAY_MINUTES + period.end;
            longest = longest.max(covered_to.map_or(0, |to| start.saturating_sub(to)));
            covered_to = covered_to.max(Some(end));
        }

        if longest == 0 { 0 } else { (longest + 60) * MINUTE_MS }
    }

    /// The periods that begin on the days from `first` to `last` around `now`, ordered by their start.
    fn intervals(&self, now: Millis, first: i64, last: i64) -> impl Iterator<Item = (Millis, Millis)> {
        let days = (!self.periods.is_empty()).then(|| self.zone.days_around(now, first, last));
        days.into_iter().flatten().flat_map(|day| {
            let today = self.periods.iter().filter(move |period| period.days[day.weekday()]);
            today.filter_map(move |period| day.at(period.start).zip(day.at(period.end)))
        })
    }
}

impl WeeklyPeriod {
    fn parse(text: &str) -> Option<WeeklyPeriod> {
        let text = text.trim();
        let (days, times) = split_days(text).unwrap_or(([true; 7], text));
        let (start, end) = times.split_once(['-', '\u{2013}']).or_else(|| times.split_once(" to "))?;

        let minute = |time: &str| parse_time_of_day(time.trim()).map(u64::from);
        let start = minute(start)?;
        let end = minute(end)?;
        if start == end || start >= DAY_MINUTES {
            return None;
        }

        let overnight = if end < start { DAY_MINUTES } else { 0 };
        Some(WeeklyPeriod { start, end: end + overnight, days })
    }
}

impl fmt::Display for WorkingHours {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = |minute: u64| {
            let minute = if minute > DAY_MINUTES { minute - DAY_MINUTES } else { minute };
            format!("{:02}:{:02}", minute / 60, minute % 60)
        };
        let period = |period: &WeeklyPeriod| {
            format!("{} {}-{}", day_names(&period.days), time(period.start), time(period.end))
        };

        match self.periods.is_empty() {
            true => f.write_str("always"),
            false => f.write_str(&self.periods.iter().map(period).collect::<Vec<_>>().join("; ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 60 * MINUTE_MS;

    fn at(text: &str) -> Millis {
        text.parse().unwrap()
    }

    fn berlin(text: &str) -> WorkingHours {
        WorkingHours::parse(text, &SiteTimeZone::parse("Europe/Berlin").unwrap()).unwrap()
    }

    #[test]
    fn working_hours_exclude_a_whole_weekend_with_a_daylight_saving_change() {
        let hours = berlin("Mon-Fri 07:00-19:00");

        // Summer time ends on Sunday, 25 October 2026.
        assert!(hours.contains(at("2026-10-23T16:59:59Z")) && !hours.contains(at("2026-10-23T17:00:00Z")));
        assert_eq!(hours.next_working_time(at("2026-10-23T17:00:00Z")), at("2026-10-26T06:00:00Z"));
        assert_eq!(hours.longest_pause_ms(), 61 * HOUR_MS);
        assert_eq!(hours.working_ms(64 * HOUR_MS, at("2026-10-26T08:00:00Z")), 3 * HOUR_MS);
        assert_eq!(hours.working_ms(7 * DAY_MS, at("2026-12-01T12:00:00Z")), 60 * HOUR_MS);
    }

    #[test]
    fn working_hours_may_overlap_and_pass_midnight() {
        let hours = berlin("Fri 22:00-06:00; Sat 05:00-12:00");
        assert!(hours.contains(at("2026-12-05T02:00:00Z")) && !hours.contains(at("2026-12-04T02:00:00Z")));
        assert_eq!(hours.working_ms(7 * DAY_MS, at("2026-12-08T00:00:00Z")), 14 * HOUR_MS);
        assert_eq!(berlin(&hours.to_string()), hours);

        assert_eq!(berlin("8:00 - 18:00").to_string(), "daily 08:00-18:00");
        assert_eq!(berlin("daily 00:00-24:00").longest_pause_ms(), 0);
        assert!(berlin("always").contains(at("2026-12-04T02:00:00Z")));
    }

    #[test]
    fn malformed_working_hours_are_refused() {
        for text in ["", "Mon-Fri", "Mon 07:00", "Mon 07:00-07:00", "Mon 07:00-25:00", "Xyz 07:00-08:00"] {
            assert!(WorkingHours::parse(text, &SiteTimeZone::default()).is_err(), "{text}");
        }
    }
}
