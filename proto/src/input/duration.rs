//! Parsing and formatting of durations: `1h30m`, `90 min`, `1.5 hours`, `daily`, `PT1H`, `01:30:00`.

use std::time::Duration;

use super::text::plain;

const SECOND_MS: u64 = 1_000;
const MINUTE_MS: u64 = 60 * SECOND_MS;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

/// The units of the compact form, longest first.
const COMPACT_UNITS: [(&str, u64); 5] =
    [("d", DAY_MS), ("h", HOUR_MS), ("m", MINUTE_MS), ("s", SECOND_MS), ("ms", 1)];

fn unit_ms(unit: &str) -> Option<u64> {
    Some(match unit {
        "ms" | "msec" | "msecs" | "millisecond" | "milliseconds" => 1,
        "s" | "sec" | "secs" | "second" | "seconds" => SECOND_MS,
        "m" | "min" | "mins" | "minute" | "minutes" => MINUTE_MS,
        "h" | "hr" | "hrs" | "hour" | "hours" => HOUR_MS,
        "d" | "day" | "days" => DAY_MS,
        "w" | "wk" | "wks" | "week" | "weeks" => 7 * DAY_MS,
        _ => return None,
    })
}

/// Whether a duration is written as whole numbers with short units and no spaces. Every release of Quire can parse
/// this form.
pub fn is_compact_duration(text: &str) -> bool {
    let mut units = text.split(|c: char| c.is_ascii_digit()).filter(|unit| !unit.is_empty());
    text.starts_with(|c: char| c.is_ascii_digit())
        && !text.ends_with(|c: char| c.is_ascii_digit())
        && units.all(|unit| COMPACT_UNITS.iter().any(|(name, _)| *name == unit))
}

/// Parses a duration into milliseconds.
///
/// # Errors
/// A message with the form to use. Months, years, a number without a unit, `5M` and `1:30` are ambiguous and refused.
pub fn parse_duration_ms(text: &str) -> Result<u64, String> {
    let typed = plain(text);
    let lower = typed.to_lowercase();
    let invalid = |fix: &str| format!("`{text}` is not a duration: {fix}");

    if lower.contains("mo") || lower.contains("year") {
        return Err(invalid("months and years differ in length, so write days, such as 30d"));
    }
    // In ISO 8601 an M before the T is a month.
    if typed.ends_with('M') && !lower.contains(['t', 'h']) {
        return Err(invalid("M may mean minutes or months, so write one such as 5m or 30d"));
    }

    let words = lower.strip_prefix("every ").unwrap_or(&lower).trim_start();
    let ms = match words {
        "hourly" => Some(HOUR_MS),
        "daily" => Some(DAY_MS),
        "weekly" => Some(7 * DAY_MS),
        "half an hour" => Some(HOUR_MS / 2),
        _ if words.contains(':') => parse_clock_form(words),
        _ if words.starts_with('p') => parse_iso_8601(words),
        _ => parse_single_unit(words).or_else(|| parse_terms(words)),
    };
    ms.ok_or_else(|| invalid("write one such as 10s, 5m, 1h or 42d"))
}

/// Parses a positive duration for a command-line option, where a number alone means seconds.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let ms = match scale(text.trim(), SECOND_MS) {
        Some(ms) => ms,
        None => parse_duration_ms(text)?,
    };

    match ms {
        0 => Err("it must be longer than 0".to_owned()),
        ms => Ok(Duration::from_millis(ms)),
    }
}

/// `hour`, `an hour`, `one day`.
fn parse_single_unit(text: &str) -> Option<u64> {
    let unit = ["a ", "an ", "one "].iter().find_map(|article| text.strip_prefix(article)).unwrap_or(text);
    if !["second", "minute", "hour", "day", "week"].contains(&unit) {
        return None;
    }
    unit_ms(unit)
}

/// `HH:MM:SS`.
fn parse_clock_form(text: &str) -> Option<u64> {
    let parts: Vec<u32> = text.split(':').map(|part| part.parse().ok()).collect::<Option<_>>()?;
    let [hours, minutes @ 0..60, seconds @ 0..60] = parts[..] else { return None };
    Some(u64::from(hours) * HOUR_MS + u64::from(minutes) * MINUTE_MS + u64::from(seconds) * SECOND_MS)
}

fn parse_iso_8601(text: &str) -> Option<u64> {
    let body = text.strip_prefix('p')?;
    let (days, time) = body.split_once('t').unwrap_or((body, ""));
    // An `m` before the `t` means months.
    if days.contains('m') {
        return None;
    }
    parse_terms(&format!("{days}{time}"))
}

/// Sums numbers with units: `1h30m`, `1 hour and 30 minutes`.
fn parse_terms(text: &str) -> Option<u64> {
    let mut rest = text;
    let mut total = None;
    while !rest.is_empty() {
        let number_len = rest.find(|c: char| !matches!(c, '0'..='9' | '.' | ','))?;
        let (number, after_number) = rest.split_at(number_len);
        let after_number = after_number.trim_start();
        let unit_len = after_number.find(|c: char| !c.is_alphabetic()).unwrap_or(after_number.len());
        let (unit, after_unit) = after_number.split_at(unit_len);

        let term_ms = scale(number, unit_ms(unit)?)?;
        total = Some(term_ms.checked_add(total.unwrap_or(0))?);

        let next = after_unit.trim_start_matches([' ', ',', '.']);
        rest = next.strip_prefix("and ").unwrap_or(next).trim_start();
    }
    total
}

/// A decimal number times a unit. `1,500` is refused: its comma may separate thousands.
fn scale(number: &str, unit_ms: u64) -> Option<u64> {
    let (whole, fraction) = number.split_once(['.', ',']).unwrap_or((number, ""));
    let digits = format!("{whole}{fraction}");
    if !digits.bytes().all(|byte| byte.is_ascii_digit()) || (number.contains(',') && fraction.len() > 2) {
        return None;
    }

    let divisor = 10u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let scaled = digits.parse::<u128>().ok()?.checked_mul(unit_ms.into())?;
    u64::try_from(scaled / divisor).ok()
}

/// Formats a duration in its shortest compact form, such as `1h30m`.
pub fn format_duration_ms(mut ms: u64) -> String {
    let mut out = String::new();
    for (name, unit_ms) in COMPACT_UNITS {
        if ms >= unit_ms {
            out.push_str(&format!("{}{name}", ms / unit_ms));
            ms %= unit_ms;
        }
    }
    if out.is_empty() { "0s".to_owned() } else { out }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_duration_spellings_are_accepted() {
        for (expected, texts) in [
            (
                "1h",
                &["1 hour", "1H", " 60\u{a0}min. ", "hourly", "every hour", "an hour", "PT1H", "3600 s"][..],
            ),
            (
                "1h30m",
                &["90 min", "1.5h", "1,5 h", "1h 30m", "1 hour and 30 minutes", "30m1h", "01:30:00", "1H30M"],
            ),
            ("14d", &["2 weeks", "14 Days", "P14D", "2w"]),
            ("250ms", &["0.25s", ".25 sec", "250ms"]),
        ] {
            for text in texts {
                assert_eq!(
                    parse_duration_ms(text).map(format_duration_ms).as_deref(),
                    Ok(expected),
                    "{text}"
                );
            }
        }
    }

    #[test]
    fn ambiguous_durations_are_refused() {
        for text in [
            "",
            "5",
            "1:30",
            "1h30",
            "5M",
            "P1M",
            "1 month",
            "1y",
            "1,500ms",
            "-1h",
            "h",
            "99999999999999999d",
        ] {
            assert!(parse_duration_ms(text).unwrap_err().contains("is not a duration: "), "{text}");
        }
    }

    #[test]
    fn duration_option_accepts_bare_seconds_and_refuses_zero() {
        assert_eq!(parse_duration("30"), Ok(Duration::from_secs(30)));
        assert_eq!(parse_duration("0.5"), Ok(Duration::from_millis(500)));
        assert!(
            ["0", "0s", "0h0ms", "", "99999999999999999999"].iter().all(|text| parse_duration(text).is_err())
        );
    }

    #[test]
    fn compact_duration_has_only_whole_numbers_and_short_units() {
        assert!(["1h30m", "90m", "250ms"].into_iter().all(is_compact_duration));
        assert!(!["1 h", "1.5h", "2w", "1H", "h", "5", "1hour"].into_iter().any(is_compact_duration));
    }
}
