//! Parsers for durations and points in time on the command line.

use std::time::Duration;

use quire_coordinator::settings::parse_duration_ms;
use quire_proto::id::Millis;

/// Parses a positive duration in the syntax of the settings. A bare number means seconds.
pub(super) fn parse_duration(text: &str) -> Result<Duration, String> {
    let seconds = text.parse::<u64>().is_ok().then(|| format!("{text}s"));
    match parse_duration_ms(seconds.as_deref().unwrap_or(text))? {
        0 => Err("it must be longer than 0".to_owned()),
        ms => Ok(Duration::from_millis(ms)),
    }
}

/// Parses a point in the past: RFC 3339, a date (midnight UTC), or a duration before `now`.
pub(super) fn parse_past_time(text: &str, now: Millis) -> Result<Millis, String> {
    let exactly = text.parse().or_else(|_| format!("{text}T00:00:00Z").parse());
    let before = || parse_duration_ms(text).map(|ms| Millis(now.0.saturating_sub(ms)));
    exactly.or_else(|_| before()).map_err(|_| {
        format!("`{text}` is no time: expected 2026-12-18T08:00:00Z, 2026-12-18, or how long ago: 2h or 3d")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_units() {
        assert_eq!(parse_duration("2s"), Ok(Duration::from_secs(2)));
        assert_eq!(parse_duration("1500ms"), Ok(Duration::from_millis(1_500)));
        assert_eq!(parse_duration("30"), Ok(Duration::from_secs(30)));
        for wrong in ["2 weeks", "99999999999999999999s", "99999999999999999d", "0", "0s", "0h0ms"] {
            assert!(parse_duration(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn moments_are_exact_or_a_day_or_some_time_ago() {
        let now: Millis = "2026-12-18T08:30:00Z".parse().unwrap();
        for (text, wanted) in [
            ("2026-12-18T09:00:00+01:00", "2026-12-18T08:00:00.000Z"),
            ("2026-12-18", "2026-12-18T00:00:00.000Z"),
            ("2h", "2026-12-18T06:30:00.000Z"),
            ("3d", "2026-12-15T08:30:00.000Z"),
        ] {
            assert_eq!(parse_past_time(text, now).map(Millis::rfc3339).as_deref(), Ok(wanted), "{text}");
        }
        for text in ["", "yesterday", "2026-13-01", "2 h", "5"] {
            assert!(parse_past_time(text, now).unwrap_err().contains("is no time: expected"), "{text}");
        }
    }
}
