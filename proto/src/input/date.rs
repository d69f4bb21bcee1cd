//! Parsing of dates, months and timestamps: `2026-12-18`, `2026-12`, `18.12.2026 08:00`, `Dec 18, 2026`.

use jiff::ToSpan as _;
use jiff::civil::{Date, DateTime, Time};
use jiff::tz::TimeZone;

use super::text::plain;
use super::week::parse_time_of_day;
use crate::id::Millis;

const MONTH_NAMES: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];

/// A point in time as it was typed. All but an instant depend on a time zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DateInput {
    /// A time with an offset from UTC.
    Instant(Millis),
    /// A time without an offset. A day alone means its midnight.
    Local(DateTime),
    /// A month, represented by its first day.
    Month(Date),
    /// `today` is 0, `yesterday` 1.
    DaysAgo(u8),
}

impl DateInput {
    /// The first moment of this input in a time zone.
    pub fn start(self, zone: &TimeZone, now: Millis) -> Millis {
        let local = match self {
            DateInput::Instant(at) => return at,
            DateInput::Local(local) => local,
            DateInput::Month(first) => first.into(),
            DateInput::DaysAgo(days) => {
                let now = i64::try_from(now.0).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
                let today = zone.to_datetime(now.unwrap_or_default()).date();
                today.saturating_sub(i32::from(days).days()).into()
            }
        };

        let start = zone.to_timestamp(local).ok();
        Millis(start.and_then(|at| u64::try_from(at.as_millisecond()).ok()).unwrap_or(0))
    }
}

/// Parses a timestamp, a day or a month.
///
/// # Errors
/// A message with the form to use. `01/02/2026` is refused: day and month may be in either order.
pub fn parse_date(text: &str) -> Result<DateInput, String> {
    let typed = plain(text).to_uppercase();
    // A trailing zone name that means UTC becomes `Z`.
    let typed = [" UTC", " GMT"]
        .iter()
        .find_map(|zone| Some(format!("{}Z", typed.strip_suffix(zone)?)))
        .unwrap_or(typed);
    if let Ok(at) = text.parse().or_else(|_| typed.parse()) {
        return Ok(DateInput::Instant(at));
    }

    let invalid = || format!("`{text}` is not a time: expected 2026-12-01, 2026-12 or 2026-12-01T08:00:00Z");
    let is_utc = typed.ends_with('Z');
    let local = typed.strip_suffix('Z').unwrap_or(&typed);
    let (day, time) = split_time(local).ok_or_else(invalid)?;
    let parsed = match (parse_calendar_date(&day.to_lowercase()), time) {
        (Err(DateProblem::Order), _) => {
            return Err(format!(
                "`{text}` may have the day or the month first: write year-month-day, such as 2026-12-01"
            ));
        }
        (Ok(DateInput::Local(day)), Some(time)) => DateInput::Local(day.date().to_datetime(time)),
        (Ok(day), None) => day,
        (Ok(_) | Err(DateProblem::Form), _) => return Err(invalid()),
    };

    match parsed {
        DateInput::DaysAgo(_) if is_utc => Err(invalid()),
        _ if is_utc => Ok(DateInput::Instant(parsed.start(&TimeZone::UTC, Millis(0)))),
        _ => Ok(parsed),
    }
}

/// Splits off the time of day, which starts at the hour before the first colon. Returns `None` if that part is not a
/// valid time.
fn split_time(text: &str) -> Option<(&str, Option<Time>)> {
    let Some((before, _)) = text.split_once(':') else { return Some((text, None)) };
    let (day, clock) = text.split_at(before.trim_end_matches(|c: char| c.is_ascii_digit()).len());

    let time = parse_bare_time(clock).or_else(|| parse_hours_and_minutes(clock))?;
    Some((day.trim_end_matches([' ', ',', 'T']), Some(time)))
}

/// Parses a time that has only digits, colons and dots, such as `8:00:15.5`.
fn parse_bare_time(clock: &str) -> Option<Time> {
    // jiff would accept an offset and ignore it.
    if !clock.chars().all(|c| matches!(c, '0'..='9' | ':' | '.')) {
        return None;
    }

    // Pads the hour to two digits.
    let hour_digits = clock.find(':').unwrap_or(2).min(2);
    let width = clock.len() + 2 - hour_digits;
    format!("{clock:0>width$}").parse().ok()
}

/// Parses the other spellings of a time of day, such as `8:00 AM`.
fn parse_hours_and_minutes(clock: &str) -> Option<Time> {
    let minutes = parse_time_of_day(clock)?;
    Time::new(i8::try_from(minutes / 60).ok()?, i8::try_from(minutes % 60).ok()?, 0, 0).ok()
}

enum DateProblem {
    /// Not a known form of a date.
    Form,
    /// Day and month could be either way round.
    Order,
}

/// Parses a day or a month from lower-case text.
fn parse_calendar_date(text: &str) -> Result<DateInput, DateProblem> {
    let mut parts: Vec<&str> =
        text.split([' ', '-', '/', '.', ',']).filter(|part| !part.is_empty()).collect();

    // A month name is taken out of the parts and converted to its number.
    let month_of = |part: &str| MONTH_NAMES.iter().position(|name| part.len() >= 3 && name.starts_with(part));
    let named = parts.iter().enumerate().find_map(|(at, part)| Some((at, (month_of(part)? + 1).to_string())));
    if let Some((at, _)) = &named {
        parts.remove(*at);
    }
    let named_month = named.as_ref().map(|(_, month)| month.as_str());

    let (year, month, day) = match (named_month, &parts[..]) {
        (None, ["today"]) => return Ok(DateInput::DaysAgo(0)),
        (None, ["yesterday"]) => return Ok(DateInput::DaysAgo(1)),
        (Some(month), &[year]) => (year, month, None),
        (Some(month), &[year, day] | &[day, year]) if is_year(year) => (year, month, Some(day)),
        (None, &[digits]) if digits.len() == 8 && digits.is_ascii() => {
            (&digits[..4], &digits[4..6], Some(&digits[6..]))
        }
        (None, &[year, month] | &[month, year]) if is_year(year) => (year, month, None),
        (None, &[year, month, day]) if is_year(year) => (year, month, Some(day)),
        (None, &[first, second, year]) if is_year(year) => {
            match (first.parse::<u8>(), second.parse::<u8>()) {
                // Where dots are used, the day comes first.
                (Ok(a), Ok(b)) if text.contains('.') || a > 12 || a == b => (year, second, Some(first)),
                (Ok(_), Ok(13..)) => (year, first, Some(second)),
                (Ok(_), Ok(_)) => return Err(DateProblem::Order),
                _ => return Err(DateProblem::Form),
            }
        }
        _ => return Err(DateProblem::Form),
    };

    let date = build_date(year, month, day.unwrap_or("1")).ok_or(DateProblem::Form)?;
    Ok(if day.is_some() { DateInput::Local(date.into()) } else { DateInput::Month(date) })
}

fn is_year(part: &str) -> bool {
    part.len() == 4 && part.bytes().all(|byte| byte.is_ascii_digit())
}

/// Builds a date from its parts. The day may be an ordinal, such as `18th`.
fn build_date(year: &str, month: &str, day: &str) -> Option<Date> {
    if !is_year(year) {
        return None;
    }

    let day = ["st", "nd", "rd", "th"].iter().find_map(|suffix| day.strip_suffix(suffix)).unwrap_or(day);
    Date::new(year.parse().ok()?, month.parse().ok()?, day.parse().ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_date_spellings_are_accepted() {
        let zone = TimeZone::fixed(jiff::tz::offset(1));
        let now: Millis = "2026-12-18T23:30:00Z".parse().unwrap();

        for (expected, texts) in [
            (
                "2026-11-30T23:00:00.000Z",
                &["2026-12", "12/2026", "Dec 2026", "2026-12-1", "1.12.2026", "20261201"][..],
            ),
            (
                "2026-12-17T23:00:00.000Z",
                &["2026/12/18", "12/18/2026", "18/12/2026", "December 18th, 2026", "yesterday"],
            ),
            ("2026-12-18T07:00:00.000Z", &["2026-12-18 08:00", "2026-12-18T08:00:00", "18-Dec-2026 8:00 AM"]),
            (
                "2026-12-18T08:00:00.000Z",
                &["2026-12-18t08:00z", "2026-12-18 8:00:00 UTC", "2026-12-18 09:00+01:00"],
            ),
        ] {
            for text in texts {
                assert_eq!(
                    parse_date(text).map(|date| date.start(&zone, now).rfc3339()).as_deref(),
                    Ok(expected),
                    "{text}"
                );
            }
        }
    }

    #[test]
    fn ambiguous_and_impossible_dates_are_refused() {
        assert!(parse_date("01/02/2026").unwrap_err().contains("day or the month first"));
        for text in [
            "",
            "2026",
            "2026-13",
            "2026-02-30",
            "1.2.26",
            "Dec 18",
            "2026-12-18 08:00 CET",
            "2026-12 08:00",
            "äöüä",
        ] {
            assert!(parse_date(text).unwrap_err().contains("is not a time: expected"), "{text}");
        }
    }
}
