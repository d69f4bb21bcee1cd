//! Billing periods and calendar months in a time zone, and the parsing of their bounds from user input.

use std::str::FromStr;

use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan as _, ZonedDateTime};
use quire_proto::id::Millis;
use quire_proto::input::{DateInput, parse_date};

use crate::database::uint;

pub(crate) const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// An expired device is still listed in a period if it has a typed meter at most this long before it: about a quarter.
pub(crate) const TYPED_LISTING_MS: u64 = 8_000_000_000;

/// A time range. A reading exactly at a boundary belongs to the earlier period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Period {
    pub from: Millis,
    pub to: Millis,
}

/// A bound of a period as the user types it. A day or a month stands for its first midnight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeriodBound(DateInput);

impl FromStr for PeriodBound {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse_date(text).map(PeriodBound)
    }
}

/// Looks up a time zone by name: `Europe/Berlin`.
pub fn parse_time_zone(name: &str) -> Result<TimeZone, String> {
    // UTC works even on a machine without a time zone database.
    if name.eq_ignore_ascii_case("UTC") {
        return Ok(TimeZone::UTC);
    }

    TimeZone::get(name).map_err(|error| format!("{error} (expected a name as in /usr/share/zoneinfo)"))
}

pub(crate) fn midnight(day: Date, zone: &TimeZone) -> Millis {
    day.to_zoned_datetime(zone.clone()).map_or(Millis(0), |midnight| millis(&midnight))
}

fn millis(at: &ZonedDateTime) -> Millis {
    Millis(u64::try_from(at.timestamp().as_millisecond()).unwrap_or(0))
}

pub fn local(at: Millis, zone: &TimeZone) -> ZonedDateTime {
    let at = i64::try_from(at.0).ok().and_then(|at| Timestamp::from_millisecond(at).ok());
    at.unwrap_or(Timestamp::MAX).to_zoned_datetime(zone.clone())
}

/// The day whose midnight is nearest to `at`, which may be the midnight of another time zone.
fn nearest_day(at: Millis, zone: &TimeZone) -> Date {
    local(Millis(at.0.saturating_add(DAY_MS / 2)), zone).date()
}

/// The start of the month that contains `at`. A boundary belongs to the month before, as in a [`Period`].
pub(crate) fn month_start(at: Millis, zone: &TimeZone) -> Millis {
    let just_before = Millis(at.0.saturating_sub(1));
    midnight(local(just_before, zone).date().first_of_month(), zone)
}

/// The day that contains `at`. Midnight belongs to the day before, as in a [`Period`].
pub(crate) fn day_of(at: Millis, zone: &TimeZone) -> Period {
    whole_day(local(Millis(at.0.saturating_sub(1)), zone).date(), zone)
}

/// Parses a day as the user types it.
pub(crate) fn parse_day(text: &str, zone: &TimeZone, now: Millis) -> Result<Date, String> {
    match parse_date(text)? {
        DateInput::Month(_) => Err(format!("`{text}` is a month: name a day, as in 2026-12-31")),
        date => Ok(local(date.start(zone, now), zone).date()),
    }
}

/// `5 Jan 2027`.
pub fn long_day(at: Millis, zone: &TimeZone) -> String {
    quire_web::date::civil(local(at, zone).date())
}

pub(crate) fn whole_day(day: Date, zone: &TimeZone) -> Period {
    Period { from: midnight(day, zone), to: midnight(day.saturating_add(1.days()), zone) }
}

impl Period {
    /// The period between two bounds. A missing bound lies a month from the other; without both, the period is the
    /// last whole month. A period that has not begun is refused, because its report would show every device as unread.
    pub fn between(
        from: Option<PeriodBound>,
        to: Option<PeriodBound>,
        zone: &TimeZone,
        now: Millis,
    ) -> Result<Period, String> {
        let from = from.map(|from| from.0.start(zone, now));
        let to = to.map(|to| to.0.start(zone, now));
        let add_months = |at: Millis, months: i32| {
            local(at, zone).checked_add(months.months()).map_or(at, |shifted| millis(&shifted))
        };
        let period = match (from, to) {
            (None, None) => Month::last_complete(zone, now).period(zone),
            (Some(from), None) => Period { from, to: add_months(from, 1) },
            (None, Some(to)) => Period { from: add_months(to, -1), to },
            (Some(from), Some(to)) => Period { from, to },
        };

        let from = period.from.rfc3339();
        let to = period.to.rfc3339();
        if period.from >= period.to {
            return Err(format!("the end of the period, {to}, must be later than its beginning, {from}"));
        }
        if !period.has_begun(now) {
            return Err(format!(
                "the period has not begun: it begins at {from}, and now it is {}",
                now.rfc3339()
            ));
        }

        Ok(period)
    }

    pub fn has_begun(self, now: Millis) -> bool {
        self.from < now
    }

    /// When a billing period becomes final: four days after its end. By then, sites have reported nearly all
    /// readings, even after a weekend and a holiday.
    pub(crate) fn final_at(self, zone: &TimeZone) -> Millis {
        midnight(nearest_day(self.to, zone).saturating_add(4.days()), zone)
    }

    /// The day of [`Self::final_at`]: `5 Jan 2027`.
    pub fn final_on(self, zone: &TimeZone) -> String {
        long_day(self.final_at(zone), zone)
    }

    pub fn last_day(self, zone: &TimeZone) -> Date {
        local(Millis(self.to.0.saturating_sub(1)), zone).date()
    }

    /// `1 to 31 Dec 2026`, for pages.
    pub fn shown_days(self, zone: &TimeZone) -> String {
        quire_web::date::days(local(self.from, zone).date(), self.last_day(zone))
    }

    /// `1 to 31 December 2026`, or `15 November to 14 December 2026`, for JSON and CSV.
    pub fn days(self, zone: &TimeZone) -> String {
        let first = local(self.from, zone).date();
        let last = self.last_day(zone);

        let first_format = match (first.year() == last.year(), first.month() == last.month()) {
            (true, true) => "%-d",
            (true, false) => "%-d %B",
            (false, _) => "%-d %B %Y",
        };

        format!("{} to {}", first.strftime(first_format), last.strftime("%-d %B %Y"))
    }
}

/// A calendar month, by its first day.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Month(Date);

impl FromStr for Month {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match parse_date(text) {
            Ok(DateInput::Month(first)) => Ok(Month(first)),
            Ok(_) | Err(_) => Err(format!("`{text}` is not a month: expected 2026-12")),
        }
    }
}

impl Month {
    /// The last month that has ended.
    pub fn last_complete(zone: &TimeZone, now: Millis) -> Month {
        Month(local(now, zone).date().first_of_month()).add_months(-1)
    }

    /// The month that is `months` later.
    pub fn add_months(self, months: i32) -> Month {
        Month(self.0.saturating_add(months.months()))
    }

    /// The month that names a period which ends at `end`: the month of its last day. `end` may be the midnight of
    /// another time zone.
    pub fn of_period_end(end: Millis, zone: &TimeZone) -> Month {
        Month(nearest_day(end, zone).saturating_sub(1.days()).first_of_month())
    }

    /// 1 for January.
    pub fn number(self) -> i8 {
        self.0.month()
    }

    /// The given day of this month, or its last day if the month is shorter.
    pub fn day_or_last(self, day: i8) -> Date {
        self.0.with().day(day).build().unwrap_or_else(|_| self.0.last_of_month())
    }

    pub fn period(self, zone: &TimeZone) -> Period {
        Period { from: midnight(self.0, zone), to: midnight(self.add_months(1).0, zone) }
    }

    /// `2026-12`, for forms and URLs.
    pub fn short(self) -> String {
        self.0.strftime("%Y-%m").to_string()
    }

    /// `December 2026`.
    pub fn long(self) -> String {
        self.0.strftime("%B %Y").to_string()
    }
}

pub(crate) fn format_time(at_ms: i64) -> String {
    Millis(uint(at_ms)).rfc3339()
}

/// An RFC 3339 time as pages show it: `30 Nov 2026, 23:58`.
pub fn local_time(at: &str, zone: &TimeZone) -> String {
    quire_web::date::time(at, zone)
}

/// Abbreviates the months in a text of the API, as pages show them: `5 January 2027` becomes `5 Jan 2027`.
pub fn shorten_months(text: &str) -> String {
    let mut words: Vec<String> = text.split(' ').map(str::to_owned).collect();
    for index in 1..words.len() {
        // In a leap year, so that 29 February exists.
        if let Ok(day) = Date::strptime("%d %B %Y", format!("{} {} 2000", words[index - 1], words[index])) {
            words[index] = day.strftime("%b").to_string();
        }
    }

    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Central European time, independent of this machine's time zone database.
    fn berlin() -> TimeZone {
        TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap()
    }

    fn period(from: Option<&str>, to: Option<&str>) -> Result<(String, String), String> {
        let parsed =
            |text: Option<&str>| -> Result<Option<PeriodBound>, String> { text.map(str::parse).transpose() };
        let now = "2026-12-18T08:30:00Z".parse().unwrap();

        let period = Period::between(parsed(from)?, parsed(to)?, &berlin(), now)?;
        Ok((period.from.rfc3339(), period.to.rfc3339()))
    }

    #[test]
    fn usage_period_lasts_a_month_unless_both_bounds_are_given() {
        let november = ("2026-10-31T23:00:00.000Z".to_owned(), "2026-11-30T23:00:00.000Z".to_owned());
        assert_eq!(period(None, None), Ok(november.clone()));
        assert_eq!(period(Some("2026-11-01"), None), Ok(november.clone()));
        assert_eq!(period(Some("2026-11"), Some("2026-12-01 00:00")), Ok(november.clone()));
        assert_eq!(period(None, Some("2026-12-01")), Ok(november.clone()));
        assert_eq!(period(None, Some("2026-12-01T00:00:00+01:00")), Ok(november));

        // Summer time begins in March, so the month is an hour shorter.
        let march = ("2026-02-28T23:00:00.000Z".to_owned(), "2026-03-31T22:00:00.000Z".to_owned());
        assert_eq!(period(Some("2026-03-01"), Some("2026-04-01")), Ok(march));
    }

    #[test]
    fn empty_future_and_unparsable_usage_periods_are_refused() {
        assert!(period(Some("2026-12-01"), Some("2026-12-01")).unwrap_err().contains("must be later"));
        assert!(period(Some("2026-12-19"), None).unwrap_err().contains("has not begun"));
        assert!(period(Some("2026-12-18"), None).is_ok(), "it is still running");

        for text in ["", "soon", "2026-13-01", "2026-12-01T25:00:00"] {
            assert!(period(Some(text), None).unwrap_err().contains("is not a time: expected"), "{text}");
        }
    }

    #[test]
    fn midnight_belongs_to_the_previous_month_and_day() {
        let start_of_month = |at: &str| month_start(at.parse().unwrap(), &berlin()).rfc3339();
        assert_eq!(start_of_month("2026-10-31T23:00:00Z"), "2026-09-30T22:00:00.000Z");
        assert_eq!(start_of_month("2026-10-31T23:00:00.001Z"), "2026-10-31T23:00:00.000Z");
        assert_eq!(month_start(Millis(0), &TimeZone::UTC), Millis(0), "nothing is older");

        let day = |at: &str| {
            let day = day_of(at.parse().unwrap(), &berlin());
            [day.from, day.to].map(Millis::rfc3339)
        };
        // Summer time ends on this day, so it has 25 hours.
        let longest = ["2026-10-24T22:00:00.000Z", "2026-10-25T23:00:00.000Z"];
        assert_eq!([day("2026-10-24T22:00:00.001Z"), day("2026-10-25T23:00:00Z")], [longest; 2]);
    }

    #[test]
    fn billing_month_is_final_when_the_fifth_day_of_the_next_begins() {
        let month: Month = "2026-12".parse().unwrap();
        let period = month.period(&berlin());
        assert_eq!(period.final_at(&berlin()).rfc3339(), "2027-01-04T23:00:00.000Z");
        assert_eq!(period.final_on(&berlin()), "5 Jan 2027");

        // A server whose time zone was changed keeps billing the same months.
        for zone in [berlin(), TimeZone::UTC, TimeZone::posix("<-11>11").unwrap()] {
            assert_eq!(Month::of_period_end(period.to, &zone), month);
        }
    }

    #[test]
    fn months_are_parsed_formatted_and_shifted() {
        let month: Month = "2026-12".parse().unwrap();
        assert_eq!((month.short().as_str(), month.long().as_str()), ("2026-12", "December 2026"));
        assert_eq!(
            [month, month.add_months(2)].map(|month| month.period(&berlin()).days(&berlin())),
            ["1 to 31 December 2026", "1 to 28 February 2027"]
        );
        assert_eq!([month.add_months(1).short(), month.add_months(-12).short()], ["2027-01", "2025-12"]);
        assert_eq!(month.period(&berlin()).from.rfc3339(), "2026-11-30T23:00:00.000Z");

        assert!(["2026", "2026-13", "2026-12-01", ""].iter().all(|text| text.parse::<Month>().is_err()));
        assert!(parse_time_zone("utc").is_ok() && parse_time_zone("Nowhere/At_All").is_err());
    }
}
