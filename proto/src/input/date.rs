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
    /// A time without an offset, or a day by its midnight.
    Local(DateTime),
    /// A month, by its first day.
    Month(Date),
    /// `today` is 0, `yesterday` 1.
    DaysAgo(u8),
}

impl DateInput {
    /// Its first moment in a time zone.
    pub fn start(self, zone: &TimeZone, now: Millis) -> Millis {
        let local = match self {
            DateInput::Instant(at) => return at,
            DateInput::Local(local) => local,
            DateInput::Month(first) => first.into(),
            DateInput::DaysAgo(days) => {
                let now = i64::try_from(now.0).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
                zone.to_datetime(now.unwrap_or_default()).date().saturating_sub(i32::from(days).days()).into()
            }
        };
        Millis(
            zone.to_timestamp(local).ok().and_then(|at| u64::try_from(at.as_millisecond()).ok()).unwrap_or(0),
        )
    }
}

/// Parses a timestamp, a day or a month.
///
/// # Errors
/// A message with the form to use. `01/02/2026` is refused: day and month may be in either order.
pub fn parse_date(text: &str) -> Result<DateInput, String> {
    let typed = plain(text).to_uppercase();
    let typed = [" UTC", " GMT"]
        .iter()
        .find_map(|zone| Some(format!("{}Z", typed.strip_suffix(zone)?)))
        .unwrap_or(typed);
    if let Ok(at) = text.parse().or_else(|_| typed.parse()) {
        return Ok(DateInput::Instant(at));
    }
    let bad = || format!("`{text}` is no time: expected 2026-12-01, 2026-12 or 2026-12-01T08:00:00Z");
    let (is_utc, typed) = typed.strip_suffix('Z').map_or((false, typed.as_str()), |local| (true, local));
    let (day, time) = split_time(typed).ok_or_else(bad)?;
    let parsed = match (calendar_date(&day.to_lowercase()), time) {
        (Err(DateProblem::Order), _) => {
            return Err(format!(
                "`{text}` may have the day or the month first: write year-month-day, such as 2026-12-01"
            ));
        }
        (Ok(DateInput::Local(day)), Some(time)) => DateInput::Local(day.date().to_datetime(time)),
        (Ok(day), None) => day,
        (Ok(_) | Err(DateProblem::Form), _) => return Err(bad()),
    };
    match parsed {
        DateInput::DaysAgo(_) if is_utc => Err(bad()),
        _ if is_utc => Ok(DateInput::Instant(parsed.start(&TimeZone::UTC, Millis(0)))),
        _ => Ok(parsed),
    }
}

/// Splits off the time of day, which starts at the hour before the first colon. `None` if that is no time.
fn split_time(text: &str) -> Option<(&str, Option<Time>)> {
    let Some((before, _)) = text.split_once(':') else { return Some((text, None)) };
    let (day, clock) = text.split_at(before.trim_end_matches(|c: char| c.is_ascii_digit()).len());
    let by_minutes = || {
        let minutes = parse_time_of_day(clock)?;
        Time::new(i8::try_from(minutes / 60).ok()?, i8::try_from(minutes % 60).ok()?, 0, 0).ok()
    };
    // jiff would ignore an offset.
    let is_bare = clock.chars().all(|c| matches!(c, '0'..='9' | ':' | '.'));
    let exact =
        is_bare.then(|| format!("{:0>1$}", clock, clock.len() + 2 - clock.find(':').unwrap_or(2).min(2)));
    let time = exact.and_then(|clock| clock.parse().ok()).or_else(by_minutes)?;
    Some((day.trim_end_matches([' ', ',', 'T']), Some(time)))
}

enum DateProblem {
    Form,
    /// Day and month could be either way round.
    Order,
}

/// A day or a month, in lower case.
fn calendar_date(text: &str) -> Result<DateInput, DateProblem> {
    let mut parts: Vec<&str> =
        text.split([' ', '-', '/', '.', ',']).filter(|part| !part.is_empty()).collect();
    let month_of = |part: &str| MONTH_NAMES.iter().position(|name| part.len() >= 3 && name.starts_with(part));
    let named = parts.iter().enumerate().find_map(|(at, part)| Some((at, (month_of(part)? + 1).to_string())));
    if let Some((at, _)) = &named {
        parts.remove(*at);
    }
    let is_year = |part: &str| part.len() == 4 && part.bytes().all(|byte| byte.is_ascii_digit());
    let (year, month, day) = match (named.as_ref().map(|(_, month)| month.as_str()), &parts[..]) {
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
                (Ok(one), Ok(two)) if text.contains('.') || one > 12 || one == two => {
                    (year, second, Some(first))
                }
                (Ok(_), Ok(13..)) => (year, first, Some(second)),
                (Ok(_), Ok(_)) => return Err(DateProblem::Order),
                _ => return Err(DateProblem::Form),
            }
        }
        _ => return Err(DateProblem::Form),
    };
    let ordinal = day.unwrap_or("1");
    let number = ["st", "nd", "rd", "th"].iter().find_map(|end| ordinal.strip_suffix(end)).unwrap_or(ordinal);
    let date = || {
        Date::new(year.parse().ok().filter(|_| is_year(year))?, month.parse().ok()?, number.parse().ok()?)
            .ok()
    };
    let date = date().ok_or(DateProblem::Form)?;
    Ok(if day.is_some() { DateInput::Local(date.into()) } else { DateInput::Month(date) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_read_as_people_write_them() {
        let (zone, now) = (TimeZone::fixed(jiff::tz::offset(1)), "2026-12-18T23:30:00Z".parse().unwrap());
        for (wanted, texts) in [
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
                    Ok(wanted),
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
            assert!(parse_date(text).unwrap_err().contains("is no time: expected"), "{text}");
        }
    }
}
