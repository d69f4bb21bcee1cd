//! Parser for the points in the past that command-line options name.

use jiff::tz::TimeZone;
use quire_proto::id::Millis;
use quire_proto::input::{parse_date, parse_duration_ms};

/// Parses a timestamp, a day or a month (UTC unless it has an offset), or a duration before `now`.
pub(super) fn parse_past_time(text: &str, now: Millis) -> Result<Millis, String> {
    let ago = text.trim().strip_suffix("ago").unwrap_or(text);
    match (parse_date(text), parse_duration_ms(ago)) {
        (Ok(date), _) => Ok(date.start(&TimeZone::UTC, now)),
        // `08:00:00` is not taken as a duration, because the user may mean a time of day.
        (Err(_), Ok(ms)) if !text.contains(':') => Ok(Millis(now.0.saturating_sub(ms))),
        (Err(why), _) => Err(format!("{why}, or how long ago: 2h or 3d")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cli_time_option_parses_dates_and_durations_ago_and_rejects_other_text() {
        let now: Millis = "2026-12-18T08:30:00Z".parse().unwrap();
        for (text, expected) in [
            ("2026-12-18T09:00:00+01:00", "2026-12-18T08:00:00.000Z"),
            ("2026-12", "2026-12-01T00:00:00.000Z"),
            ("2h", "2026-12-18T06:30:00.000Z"),
            ("3 days ago", "2026-12-15T08:30:00.000Z"),
        ] {
            assert_eq!(parse_past_time(text, now).map(Millis::rfc3339).as_deref(), Ok(expected), "{text}");
        }

        for text in ["", "2026-13-01", "08:00:00", "5"] {
            assert!(parse_past_time(text, now).unwrap_err().contains("is not a time: expected"), "{text}");
        }
    }
}
