//! Code shared by the node's console and the Web Admin's, so that both look like one product.
//!
//! - `templates/`: the page frame, shared macros and the device page. Both consoles find them through
//!   their `askama.toml`.
//! - `assets/`: stylesheet, script and icon.
//! - This file: formatting of ages, durations and numbers.
//! - `date`: the date format.
//! - `row`, `chart`, `reading_pager`: the data that templates render.
//! - `search`: search terms, and the text by which a device is found.
//! - `sweep`: the wording of a sweep's results, and of the reasons why a printer is not listed.
//! - `topology`: the diagram of a cluster, and its timeline.
//! - `learn`: the form and the preview of "Learn the meters".
//! - `sidebar`: the navigation.
//! - `manual`: the manual with its search, and the Help link of every page.
//! - `exposure`: the lines and totals of the exposure report.
//! - `columns`: the columns of listings.
//! - `listing`: the writer of listings as a table, JSON lines or CSV.
//! - `list`: searching, sorting, paging and downloading of the lists on pages.
//! - `http_security`: request checks, response headers and the login cookie.
//! - `api`: the errors of both HTTP APIs, and the common parts of their OpenAPI documents.
//! - `routing`: routes whose handlers compile quickly.
//! - `csrf`: the cross-site check of every form.
//! - `notice`: the result of an action, shown once after a redirect, and the field that a form's error is about.
//! - `settings_form`: the settings editor, from forms to the reviewed change.
//! - `server`: the HTTP server, with its timeouts for slow clients.
//! - `escape`: the escaping of text in pages.
//! - `input_file`: the reader for text files that users pass to a command.
//! - `sheet`: the reader of CSV and xlsx files.
//! - `outgoing`: sending of one mail or one webhook request, and the wording of alerts.
//! - `usage_tip`: what to type instead of a command or option that users often guess.
//! - `options`: environment variables that stand in for command-line options.
//! - `packaging`: the groups of `--help`, shell completions, man pages and the service's data directory.
//!
//! A page is rendered from the JSON described in `docs/api.md`, so it shows what the API returns. This
//! crate does not know where the JSON comes from.

pub mod api;
mod chart;
pub mod columns;
pub mod csrf;
pub mod daily_backup;
pub mod date;
mod escape;
mod expiring;
pub mod exposure;
mod http_security;
pub mod input_file;
pub mod learn;
pub mod list;
pub mod listing;
pub mod manual;
pub mod notice;
mod options;
pub mod outgoing;
pub mod packaging;
mod reading_pager;
pub mod routing;
mod row;
pub mod search;
mod server;
pub mod settings_form;
pub mod sheet;
pub mod sidebar;
pub mod siem;
pub mod stream_limit;
pub mod sweep;
pub mod topology;
pub mod usage_tip;

pub use chart::pages::{PagesBar, PagesChart};
pub use chart::{Chart, ChartBar, ChartColumn, ChartTick, TimeAxis};
pub use date::exact;
pub use escape::PageEscaper;
pub use expiring::ExpiringStore;
pub use http_security::{
    MAX_REDIRECT_BYTES, SECURITY_HEADERS, is_loopback_host, is_proxied, login_cookie, login_href,
    remembered_target, safe_redirect_target, target_cookie,
};
pub use notice::Notice;
pub use notice::form_error::{FormError, render_marked};
pub use options::{is_turned_off, with_environment};
pub use outgoing::alert_text::plain_alert_text;
pub use quire_platform::conn_limit::{ConnLimit, LimitedListener, LimitedStream};
pub use quire_proto::text::{counted, format_duration, grouped};
pub use reading_pager::ReadingPager;
pub use row::{JsonRow, MeterView};
pub use server::serve;

use quire_proto::id::Millis;
use quire_proto::input::fold_word;

/// Connection limit of a console: 128 live pages, and as many connections of browsers and API clients.
/// Most cost 20 KiB; the worst case is 4 MiB (200 HTTP/2 requests with 16 KiB of headers each).
pub const MAX_CONSOLE_CONNECTIONS: usize = 256;

/// The stylesheet of every page.
pub const STYLE: &str = concat!(
    include_str!("../assets/style.css"),
    include_str!("../assets/list.css"),
    include_str!("../assets/billing.css"),
    include_str!("../assets/device.css"),
    include_str!("../assets/site.css"),
    include_str!("../assets/fix.css"),
    include_str!("../assets/settings.css"),
    include_str!("../assets/topology.css"),
    include_str!("../assets/map.css"),
);
/// The part of [`STYLE`] that a statement in a mail needs.
pub const STATEMENT_STYLE: &str =
    concat!(include_str!("../assets/style.css"), include_str!("../assets/billing.css"));
/// The favicon.
pub const ICON: &str = include_str!("../assets/icon.svg");
/// The script of every page. It applies live updates and keeps the displayed ages current.
pub const SCRIPT: &str = concat!(include_str!("../assets/app.js"), include_str!("../assets/frame.js"));

/// The time from `at` to `now` in words: `8 s ago`, `in 3 h`, `now`. Empty if `at` is not a time.
///
/// `assets/app.js` uses the same wording to update an open page.
pub fn ago(at: &str, now: &Millis) -> String {
    let Ok(at) = at.parse::<Millis>() else { return String::new() };

    let seconds = now.0.abs_diff(at.0) / 1000;
    let (count, unit) = match seconds {
        0..2 => return "now".to_owned(),
        2..60 => (seconds, "s"),
        60..3600 => (seconds / 60, "min"),
        3600..172_800 => (seconds / 3600, "h"),
        172_800.. => (seconds / 86_400, "days"),
    };

    if at <= *now { format!("{count} {unit} ago") } else { format!("in {count} {unit}") }
}

/// Splits a text into words and the spaces between them. The flag marks a part number such as `TK-5240K`, in which a
/// browser must not break the line.
pub fn part_numbers(text: &str) -> Vec<(&str, bool)> {
    /// A longer word may break, so that it fits a phone.
    const MAX_BYTES: usize = 20;
    let is_part = |word: &str| {
        word.len() <= MAX_BYTES && word.contains(['-', '/']) && word.contains(|c: char| c.is_ascii_digit())
    };

    let words =
        text.split_inclusive(' ').flat_map(|word| <[&str; 2]>::from(word.split_at(word.trim_end().len())));
    words.map(|word| (word, is_part(word))).collect()
}

/// A file's name without its extension, of ASCII letters, digits and hyphens, so that any header can carry it.
pub fn file_stem(parts: &[&str]) -> String {
    let words = parts.iter().flat_map(|text| text.split([' ', '-']));
    let words = words.map(|word| fold_word(word).replace(|c: char| !c.is_ascii_alphanumeric(), ""));
    words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-")
}

/// `quire-head-office-2026-12-28.tar.zst`, with the day in UTC.
pub fn bundle_download_name(site: &str, made_at: Millis) -> String {
    format!("{}.tar.zst", file_stem(&["quire", site, made_at.rfc3339().get(..10).unwrap_or_default()]))
}

/// Formats the offset of a clock that is `ahead_ms` milliseconds ahead: `1 h behind`.
pub fn format_clock_offset(ahead_ms: i64) -> String {
    let word = if ahead_ms < 0 { "behind" } else { "ahead" };
    format!("{} {word}", format_duration(ahead_ms.unsigned_abs() / 1_000))
}

/// Like [`grouped`], for a number that may be negative.
pub fn grouped_signed(number: &i64) -> String {
    format!("{}{}", if *number < 0 { "−" } else { "" }, grouped(&number.unsigned_abs()))
}

/// Like [`counted`], for a number that may be negative.
pub fn counted_signed(number: &i64, thing: &str) -> String {
    format!("{}{}", if *number < 0 { "−" } else { "" }, counted(&number.unsigned_abs(), thing))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formatted_durations_show_only_their_largest_time_units() {
        for (seconds, expected) in [
            (0, "0 s"),
            (59, "59 s"),
            (150, "2 min"),
            (3_600, "1 h"),
            (13_450, "3 h 44 min"),
            (90_061, "1 d 1 h"),
        ] {
            assert_eq!(format_duration(seconds), expected);
        }
        assert_eq!([-7_200_000, 12_000].map(format_clock_offset), ["2 h behind", "12 s ahead"]);
    }

    #[test]
    fn displayed_ages_are_rounded_down_to_a_single_time_unit() {
        let now = Millis(1_700_000_000_000);
        let age = |seconds: u64| ago(&Millis(now.0 - seconds * 1000).rfc3339(), &now);
        let cases = [
            (0, "now"),
            (1, "now"),
            (8, "8 s ago"),
            (59, "59 s ago"),
            (60, "1 min ago"),
            (3599, "59 min ago"),
            (3600, "1 h ago"),
            (172_799, "47 h ago"),
            (172_800, "2 days ago"),
            (400 * 86_400, "400 days ago"),
        ];

        for (seconds, expected) in cases {
            assert_eq!(age(seconds), expected, "{seconds} s");
        }
        assert_eq!(ago(&Millis(now.0 + 7_200_000).rfc3339(), &now), "in 2 h");
        assert_eq!(ago("", &now), "");
    }

    #[test]
    fn numbers_are_grouped_by_thousands() {
        for (number, text) in
            [(7, "7"), (999, "999"), (1000, "1\u{202f}000"), (1_234_567, "1\u{202f}234\u{202f}567")]
        {
            assert_eq!(grouped(&number), text);
        }

        let all = [0, 1, 1000].map(|number| counted(&number, "device"));
        assert_eq!(all, ["0 devices", "1 device", "1\u{202f}000 devices"]);
    }
}
