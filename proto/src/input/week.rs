//! Parsing of days of the week and times of day.

use super::text::plain;

const DAY_NAMES: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

/// The index of a day, from its name, its plural, or its first two or more letters.
fn day_index(word: &str) -> Option<usize> {
    let is_named =
        |name: &&str| word.len() >= 2 && name.starts_with(word) || word.strip_suffix('s') == Some(*name);
    DAY_NAMES.iter().position(is_named)
}

/// Parses days such as `Mon,Thu`, `Monday and Thursday`, `Mon-Fri`, `weekdays` or `daily`. Index 0 is Monday.
pub fn parse_weekdays(text: &str) -> Option<[bool; 7]> {
    let text = plain(text).to_lowercase().replace('-', " - ");
    let is_filler = |word: &&str| matches!(*word, "" | "every" | "each" | "on" | "and" | "at" | "from");
    let mut words =
        text.split([' ', ',', ';', '/', '&', '+', '.']).filter(|word| !is_filler(word)).peekable();

    let mut days = [false; 7];
    while let Some(word) = words.next() {
        let (first, last) = match word {
            "daily" | "day" | "everyday" | "nightly" | "night" => (0, 6),
            "weekday" | "weekdays" | "workday" | "workdays" => (0, 4),
            "weekend" | "weekends" => (5, 6),
            _ => match words.next_if(|word| matches!(*word, "-" | "to" | "through")) {
                Some(_) => (day_index(word)?, day_index(words.next()?)?),
                None => (day_index(word)?, day_index(word)?),
            },
        };

        // A range may wrap around: Sun-Thu.
        let span = (last + 7 - first) % 7;
        for offset in 0..=span {
            days[(first + offset) % 7] = true;
        }
    }

    days.contains(&true).then_some(days)
}

/// Parses `02:00`, `2:00`, `2.00`, `02:00:00`, `2am`, `2:30 PM`, `noon` or `midnight` into minutes after midnight.
/// `24:00` is the end of the day. An hour alone is refused: it may be before or after noon.
pub fn parse_time_of_day(text: &str) -> Option<u32> {
    let text = plain(text).to_lowercase().replace("a.m.", "am").replace("p.m.", "pm");
    match text.as_str() {
        "midnight" => return Some(0),
        "noon" => return Some(12 * 60),
        _ => {}
    }

    // With am or pm: the text before it, and the hours to add.
    let half_day =
        [("am", 0), ("pm", 12)].iter().find_map(|(suffix, hours)| Some((text.strip_suffix(suffix)?, *hours)));
    let clock = half_day.map_or(text.as_str(), |(clock, _)| clock.trim_end());
    let parts: Vec<&str> = clock.split([':', '.', 'h']).collect();
    let (hour, minute) = match parts[..] {
        [hour] if half_day.is_some() => (hour, "00"),
        [hour, minute] | [hour, minute, "00" | ""] if minute.len() == 2 => (hour, minute),
        _ => return None,
    };

    let number = |text: &str| text.parse::<u8>().ok().filter(|_| !text.starts_with('+')).map(u32::from);
    let hour = number(hour)?;
    let minute = number(minute).filter(|minute| *minute < 60)?;
    let hour = match half_day {
        Some((_, offset)) if (1..=12).contains(&hour) => hour % 12 + offset,
        Some(_) => return None,
        None => hour,
    };

    let minutes = hour * 60 + minute;
    (minutes <= 24 * 60).then_some(minutes)
}

/// Splits `Mon, Thu at 2:00` into its parsed days and the rest of the text, which starts at the time.
pub fn split_days(text: &str) -> Option<([bool; 7], &str)> {
    let lower = text.to_ascii_lowercase();
    let starts = [lower.find(|c: char| c.is_ascii_digit()), lower.find("noon"), lower.find("midnight")];
    let (days, rest) = text.split_at(starts.into_iter().flatten().min()?);

    let days = parse_weekdays(days.trim_end().trim_end_matches([':', '@']))?;
    Some((days, rest.trim_end()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_weekday_spellings_are_accepted() {
        let days = |text| parse_weekdays(text).map(|days| days.map(|on| if on { "x" } else { "." }).concat());
        for (text, expected) in [
            ("Mon, Thu", "x..x..."),
            ("every Monday and thursdays", "x..x..."),
            ("Mon – Fri", "xxxxx.."),
            ("weekdays", "xxxxx.."),
            ("Sun-Tues", "xx....x"),
            ("every day", "xxxxxxx"),
        ] {
            assert_eq!(days(text).as_deref(), Some(expected), "{text}");
        }

        assert!(["", "T", "Mon-", "weekly", "Mon,Fry", "every"].into_iter().all(|text| days(text).is_none()));
    }

    #[test]
    fn times_of_day_are_accepted_in_12_and_24_hour_form() {
        for (text, minutes) in
            [("2:00", 120), ("02:00:00", 120), ("2am", 120), ("2:30 P.M.", 870), ("12am", 0), ("12 pm", 720)]
        {
            assert_eq!(parse_time_of_day(text), Some(minutes), "{text}");
        }

        for text in ["2", "2:0", "24:01", "02:60", "13pm", "02:00:30", "02:00 CET", "+2:00"] {
            assert_eq!(parse_time_of_day(text), None, "{text}");
        }
        assert_eq!(split_days("Sat at noon").map(|(_, time)| time), Some("noon"));
    }
}
