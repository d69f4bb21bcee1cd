//! Rewriting of the spellings that people type (`1 hour`, `10.1.2.*`, `version = 2`) into the canonical ones.
//!
//! The parser reads only the result, and only the result is committed. So a node of an earlier release, which knows
//! just the canonical spellings, can read the settings.
//!
//! Invariant: comments, secrets and line numbers are kept. A value that is not understood is left for the parser
//! to report.

use std::ops::Range;

use quire_proto::input::{self, TargetKind};
use toml::Spanned;
use toml::de::{DeTable, DeValue};
use zeroize::Zeroizing;

use crate::calendar::day_names;
use crate::condition::normalize_condition;

/// The canonical text of a value; `None` if it is not understood.
type Rewrite = fn(&str) -> Option<String>;

/// The kind of value that a key holds.
#[derive(Clone, Copy)]
enum Shape {
    Text(Rewrite),
    /// A number or a boolean, which may have been put in quotes.
    Bare(Rewrite),
    /// A list of addresses. One text may hold several.
    Targets,
}

/// Section, key and shape of each value that has several spellings.
const KEYS: &[(&str, &str, Shape)] = &[
    ("discovery", "segments", Shape::Targets),
    ("discovery", "exclude", Shape::Targets),
    ("discovery", "hide", Shape::Targets),
    ("discovery", "schedule", Shape::Text(schedule)),
    ("discovery", "accept", Shape::Text(keyword)),
    ("discovery", "hops", Shape::Bare(number)),
    ("discovery", "rate_per", Shape::Text(keyword)),
    ("discovery", "rate", Shape::Bare(number)),
    ("discovery", "dscp", Shape::Bare(number)),
    ("discovery", "silent_every", Shape::Text(duration)),
    ("discovery", "port", Shape::Bare(number)),
    ("discovery", "local", Shape::Bare(boolean)),
    ("discovery", "without_snmp", Shape::Bare(boolean)),
    ("discovery", "paused", Shape::Bare(boolean)),
    ("discovery", "ping", Shape::Bare(boolean)),
    ("zone", "rate", Shape::Bare(number)),
    ("metering", "every", Shape::Text(duration)),
    ("metering", "status_every", Shape::Text(duration)),
    ("discovery", "trap_port", Shape::Bare(number)),
    ("metering", "expire_after", Shape::Text(duration)),
    ("snmp", "version", Shape::Text(|text| Some(input::parse_snmp_version(text).ok()?.to_owned()))),
    ("snmp", "segments", Shape::Targets),
    ("snmp", "only_this_version", Shape::Bare(boolean)),
    ("snmp", "auth", Shape::Text(|text| Some(input::parse_auth_protocol(text).ok()?.word().to_owned()))),
    ("snmp", "priv", Shape::Text(|text| Some(input::parse_priv_protocol(text).ok()?.word().to_owned()))),
    (
        "snmp",
        "priv_extension",
        Shape::Text(|text| Some(input::parse_key_extension(text).ok()?.word().to_owned())),
    ),
    ("http", "ports", Shape::Bare(number)),
    ("http", "chromium", Shape::Bare(boolean)),
    ("http_login", "segment", Shape::Text(target)),
    ("placement", "segment", Shape::Text(target)),
    ("alert", "when", Shape::Text(normalize_condition)),
    ("alert", "for", Shape::Text(duration)),
    ("alert", "severity", Shape::Text(keyword)),
    ("alerts", "builtin", Shape::Bare(boolean)),
    ("recipient", "severity", Shape::Text(keyword)),
    ("recipient", "monthly_mail", Shape::Text(keyword)),
    ("recipient", "grouped", Shape::Bare(boolean)),
    ("upstream", "mode", Shape::Text(keyword)),
    ("upstream", "check_in", Shape::Text(duration)),
    ("cluster", "remove_after", Shape::Text(duration)),
    ("exposure", "check", Shape::Bare(boolean)),
];

/// The settings with every value in its canonical spelling. A text that is not TOML is returned as it is.
pub fn normalize(text: &str) -> Zeroizing<String> {
    let text = text.trim_start_matches('\u{feff}');
    let mut edits = Vec::new();
    if let Ok(root) = DeTable::parse(text) {
        for &(section, key, shape) in KEYS {
            let tables = root.get_ref().get(section).map_or(&[][..], items);
            for value in tables.iter().filter_map(|table| table.get_ref().as_table()?.get(key)) {
                collect_edits(value, shape, &mut edits);
            }
        }
    }
    edits.sort_by_key(|(span, _)| span.start);

    apply_keeping_line_numbers(text, edits)
}

/// Applies sorted edits. Line breaks that an edit removes from a multi-line string are added at the next line end.
fn apply_keeping_line_numbers(text: &str, edits: Vec<(Range<usize>, String)>) -> Zeroizing<String> {
    let mut out = Zeroizing::new(String::with_capacity(text.len()));
    let mut copied_to = 0;
    let mut lost_lines = 0;

    // An empty edit at the end makes the loop copy the rest of the text.
    let last_edit = (text.len()..text.len(), String::new());
    for (span, new) in edits.into_iter().chain([last_edit]) {
        let between = &text[copied_to..span.start];
        let (line, rest) = between.split_at(between.find(['\r', '\n']).unwrap_or(between.len()));
        out.push_str(line);
        if !rest.is_empty() {
            out.push_str(&"\n".repeat(std::mem::take(&mut lost_lines)));
        }
        out.push_str(rest);

        out.push_str(&new);
        lost_lines += text[span.clone()].matches('\n').count().saturating_sub(new.matches('\n').count());
        copied_to = span.end;
    }
    out
}

/// The items of a list, or the value itself.
fn items<'a, 'i>(value: &'a Spanned<DeValue<'i>>) -> &'a [Spanned<DeValue<'i>>] {
    match value.get_ref() {
        DeValue::Array(items) => &items[..],
        _ => std::slice::from_ref(value),
    }
}

fn quoted(text: &str) -> String {
    toml_edit::Value::from(text).to_string()
}

fn collect_edits(value: &Spanned<DeValue<'_>>, shape: Shape, edits: &mut Vec<(Range<usize>, String)>) {
    let is_list = matches!(value.get_ref(), DeValue::Array(_));
    for item in items(value) {
        let new = match (shape, item.get_ref()) {
            (Shape::Text(rewrite), DeValue::String(text)) => {
                rewrite(text).filter(|new| new != text).map(|new| quoted(&new))
            }
            (Shape::Text(rewrite), DeValue::Integer(number)) => {
                // Of the keys that hold a text, only the SNMP version may be a number.
                let typed = number.to_string();
                rewrite(&typed)
                    .filter(|new| input::parse_snmp_version(&typed) == Ok(new))
                    .map(|new| quoted(&new))
            }
            (Shape::Bare(rewrite), DeValue::String(text)) => rewrite(text),
            (Shape::Targets, DeValue::String(text)) => match (targets(text), is_list) {
                (Some(list), true) if list != [text.as_ref()] => Some(quoted_list(&list)),
                (Some(list), false) => Some(format!("[{}]", quoted_list(&list))),
                _ => None,
            },
            (Shape::Targets, DeValue::Table(table)) => {
                if let Some(prefix) = table.get("prefix") {
                    collect_edits(prefix, Shape::Text(target), edits);
                }
                None
            }
            _ => None,
        };

        edits.extend(new.map(|new| (item.span(), new)));
    }
}

fn quoted_list(texts: &[String]) -> String {
    texts.iter().map(|text| quoted(text)).collect::<Vec<_>>().join(", ")
}

/// The addresses, prefixes and ranges in a text. `None` if it has none, or has anything else.
fn targets(text: &str) -> Option<Vec<String>> {
    let addresses = |target: input::TypedTarget| match target.kind {
        TargetKind::Addresses(text) => Some(text),
        TargetKind::HostName(..) => None,
    };
    let list: Vec<String> =
        input::parse_targets(text).ok()?.into_iter().map(addresses).collect::<Option<_>>()?;
    (!list.is_empty()).then_some(list)
}

fn target(text: &str) -> Option<String> {
    input::canonical_target(text).ok()
}

fn duration(text: &str) -> Option<String> {
    let ms = input::parse_duration_ms(text).ok()?;
    Some(if input::is_compact_duration(text) { text.to_owned() } else { input::format_duration_ms(ms) })
}

fn keyword(text: &str) -> Option<String> {
    Some(text.trim().to_lowercase())
}

fn number(text: &str) -> Option<String> {
    Some(text.trim().parse::<u32>().ok()?.to_string())
}

fn boolean(text: &str) -> Option<String> {
    match keyword(text)?.as_str() {
        "true" | "yes" | "on" => Some(true.to_string()),
        "false" | "no" | "off" => Some(false.to_string()),
        _ => None,
    }
}

/// Accepts spellings such as `Mon, Thu 2:00`, `2am on weekdays`, `02:00` and `every 6 hours`.
fn schedule(text: &str) -> Option<String> {
    let text = text.trim();

    let days_first =
        input::split_days(text).and_then(|(days, time)| Some((days, input::parse_time_of_day(time)?)));
    let time_first = || {
        let split =
            |(at, _)| Some((input::parse_weekdays(&text[at..])?, input::parse_time_of_day(&text[..at])?));
        text.match_indices(' ').take(3).find_map(split)
    };
    let time_alone = || Some(([true; 7], input::parse_time_of_day(text)?));
    if let Some((days, minute)) = days_first.or_else(time_first).or_else(time_alone) {
        return Some(format!("{} {:02}:{:02}", day_names(&days), minute / 60, minute % 60));
    }

    // These two are incomplete without a time of day.
    if text.eq_ignore_ascii_case("daily") || text.eq_ignore_ascii_case("weekly") {
        return None;
    }

    let period = text.strip_prefix("every ").unwrap_or(text);
    if period.contains(':') {
        return None;
    }
    Some(format!("every {}", duration(period)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Settings;

    #[test]
    fn settings_normalization_makes_spellings_canonical_and_keeps_the_other_text() {
        let typed = "\u{feff}[discovery] # ours\r\nsegments = [\"10.1.0.0 255.255.255.0\", \"10.1.1.*, 10.1.2.1 – 50\", \
            { prefix = \"10.2.x.x\", zone = \"hq\" }]\nexclude = \"\"\"\n10.1.0.5\n10.1.0.6\"\"\" # two\nrate = \"900\"\n\
            schedule = \"Mon, Thu 2:00\"\n[metering]\nevery = \"1 hour\"\nexpire_after = '90d'\n\
            [[snmp]]\nversion = 2\ncommunity = \" 1 hour\"\n[[snmp]]\nversion = \"v3\"\nuser = \"u\"\nauth = \"SHA-256\"\n\
            auth_pass = \"12345678\"\npriv = \"AES128\"\npriv_pass = \"12345678\"\npermission = \"p\"\n";
        let wanted = "[discovery] # ours\r\nsegments = [\"10.1.0.0/24\", \"10.1.1.0/24\", \"10.1.2.1-50\", \
            { prefix = \"10.2.0.0/16\", zone = \"hq\" }]\nexclude = [\"10.1.0.5\", \"10.1.0.6\"] # two\n\n\nrate = 900\n\
            schedule = \"Mon,Thu 02:00\"\n[metering]\nevery = \"1h\"\nexpire_after = '90d'\n\
            [[snmp]]\nversion = \"2c\"\ncommunity = \" 1 hour\"\n[[snmp]]\nversion = \"3\"\nuser = \"u\"\nauth = \"sha256\"\n\
            auth_pass = \"12345678\"\npriv = \"aes\"\npriv_pass = \"12345678\"\npermission = \"p\"\n";

        assert_eq!(*normalize(typed), wanted);
        assert_eq!(*normalize(wanted), wanted);
        assert_eq!(Settings::parse_new(typed).unwrap(), Settings::parse(wanted).unwrap());
    }

    #[test]
    fn schedules_in_everyday_spellings_are_normalized() {
        for (text, wanted) in [
            ("Monday and Thursday at 2am", Some("Mon,Thu 02:00")),
            ("10:30 PM on weekends", Some("Sat,Sun 22:30")),
            ("every day at midnight", Some("daily 00:00")),
            ("2:00", Some("daily 02:00")),
            ("Every 6 hours", Some("every 6h")),
            ("every 90m", Some("every 90m")),
            ("hourly", Some("every 1h")),
            ("weekly", None),
            ("Mon 2", None),
            ("0 2 * * 1", None),
        ] {
            assert_eq!(schedule(text).as_deref(), wanted, "{text}");
        }
    }

    #[test]
    fn netmask_or_host_name_as_an_exclusion_is_refused_in_new_settings() {
        let text = "[discovery]\nexclude = [\"10.1.9.0\", \"255.255.255.0\"]";
        assert!(Settings::parse_new(text).unwrap_err().to_string().contains("is a netmask"));
        assert_eq!(Settings::parse(text).unwrap().discovery.exclude.len(), 2, "it may be in force");

        let named =
            Settings::parse_new("[discovery]\nexclude = [\"10.1.9.5, mfp.example.org\"]").unwrap_err();
        assert!(named.to_string().contains("host name"), "{named}");
    }
}
