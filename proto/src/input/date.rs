//! Parsing of dates, months and timestamps: `2026-12-18`, `2026-12`, `18.12.2026 08:00`, `Dec 18, 2026`.

use jiff::ToSpan as _;
use jiff::civil::{Date, DateTime, Time};
use jiff::tz::TimeZone;

use super::text::plain;
use super::week::parse_time_of_day;
use crate::id::Millis;

/// The forms of a day that leave no doubt about the order, with the parts joined by dashes.
const DAY_FORMATS: [&str; 5] = ["%Y-%m-%d", "%Y%m%d", "%d-%b-%Y", "%b-%d-%Y", "%Y-%b-%d"];
/// The forms of a month, with its first day appended.
const MONTH_FORMATS: [&str; 4] = ["%Y-%m-%d", "%m-%Y-%d", "%b-%Y-%d", "%Y-%b-%d"];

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
    match text {
        "today" => return Ok(DateInput::DaysAgo(0)),
        "yesterday" => return Ok(DateInput::DaysAgo(1)),
        _ => {}
    }

    let parts: Vec<&str> =
        text.split([' ', '-', '/', '.', ',']).filter(|part| !part.is_empty()).map(short_part).collect();
    // `%Y` would also take the `26` of `1.2.26`.
    if !parts.iter().any(|part| part.len() == 4 || (part.len() == 8 && parts.len() == 1)) {
        return Err(DateProblem::Form);
    }

    let joined = parts.join("-");
    let first_day = format!("{joined}-1");
    if let Some(month) = MONTH_FORMATS.iter().find_map(|format| Date::strptime(format, &first_day).ok()) {
        return Ok(DateInput::Month(month));
    }

    let parse = |format: &str| Date::strptime(format, &joined).ok();
    let day_first = parse("%d-%m-%Y");
    // Where dots are used, the day comes first.
    let month_first = parse("%m-%d-%Y").filter(|_| !text.contains('.'));
    if day_first.zip(month_first).is_some_and(|(one, other)| one != other) {
        return Err(DateProblem::Order);
    }

    let day = day_first.or(month_first).or_else(|| DAY_FORMATS.into_iter().find_map(parse));
    day.map(|day| DateInput::Local(day.into())).ok_or(DateProblem::Form)
}

/// A month's name as its first three letters, and an ordinal such as `18th` as its number.
fn short_part(part: &str) -> &str {
    if part.starts_with(|c: char| c.is_ascii_digit()) {
        ["st", "nd", "rd", "th"].iter().find_map(|suffix| part.strip_suffix(suffix)).unwrap_or(part)
    } else {
        part.get(..3).unwrap_or(part)
    }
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
                &[
                    "2026/12/18",
                    "12/18/2026",
                    "18/12/2026",
                    "December 18th, 2026",
                    "18 Dec 2026",
                    "2026 Dec 18",
                    "yesterday",
                ],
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
            "12.18.2026",
            "202612",
            "2026121",
            "18/12/26",
            "2026-12-18 08:00 CET",
            "2026-12 08:00",
            "äöüä",
        ] {
            assert!(parse_date(text).unwrap_err().contains("is not a time: expected"), "{text}");
        }
    }
}
