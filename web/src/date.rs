//! The date format of pages and mails: `30 Nov 2026` and `30 Nov 2026, 23:58`.
//!
//! JSON and CSV use RFC 3339, and so do the text arguments of these functions.

use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};

const DAY: &str = "%-d %b %Y";
const TIME: &str = "%-d %b %Y, %H:%M";

tokio::task_local! {
    static PAGE_ZONE: TimeZone;
}

/// Handles a request with `zone` as its [`page_zone`], so that shared templates need no argument for it.
pub fn with_page_zone<F: Future>(zone: TimeZone, request: F) -> impl Future<Output = F::Output> {
    PAGE_ZONE.scope(zone, request)
}

/// The time zone of the page that is being rendered: the dealer's in the Web Admin, otherwise UTC.
pub fn page_zone() -> TimeZone {
    PAGE_ZONE.try_with(TimeZone::clone).unwrap_or(TimeZone::UTC)
}

fn zoned(at: &str, zone: &TimeZone) -> Option<ZonedDateTime> {
    Some(at.parse::<Timestamp>().ok()?.to_zoned_datetime(zone.clone()))
}

/// `30 Nov 2026`.
pub fn civil(day: Date) -> String {
    day.strftime(DAY).to_string()
}

/// `30 Nov 2026`, from a time or from `2026-11-30`. Empty for any other text.
pub fn day(at: &str, zone: &TimeZone) -> String {
    let date = zoned(at, zone).map(|at| at.date()).or_else(|| at.parse().ok());
    date.map(civil).unwrap_or_default()
}

/// `30 Nov 2026, 23:58`. Empty if `at` is not a time.
pub fn time(at: &str, zone: &TimeZone) -> String {
    zoned(at, zone).map(|at| at.strftime(TIME).to_string()).unwrap_or_default()
}

/// `30 Nov 2026, 23:58 CET`, for readers who may be elsewhere. A text that is not a time is returned as it is.
pub fn time_and_zone(at: &str, zone: &TimeZone) -> String {
    zoned(at, zone).map_or_else(|| at.to_owned(), |at| format!("{} {}", at.strftime(TIME), at.strftime("%Z")))
}

/// [`time_and_zone`] in the [`page_zone`].
pub fn exact(at: &str) -> String {
    time_and_zone(at, &page_zone())
}

/// `30 Nov`, for an axis.
pub fn day_and_month(day: Date) -> String {
    day.strftime("%-d %b").to_string()
}

/// `Nov 2026`.
pub fn month(day: Date) -> String {
    day.strftime("%b %Y").to_string()
}

/// `1 to 31 Dec 2026`, or `15 Nov to 14 Dec 2026`.
pub fn days(first: Date, last: Date) -> String {
    let from = match (first.year() == last.year(), first.month() == last.month()) {
        (true, true) => first.day().to_string(),
        (true, false) => day_and_month(first),
        (false, _) => civil(first),
    };
    format!("{from} to {}", civil(last))
}

/// A label on a time axis that is `span_ms` long. It has only the parts of the date that differ between labels.
pub(crate) fn axis_label(at: &ZonedDateTime, span_ms: u64) -> String {
    const MINUTE_MS: u64 = 60_000;
    const DAY_MS: u64 = 86_400_000;
    match span_ms / DAY_MS {
        0 if span_ms < 10 * MINUTE_MS => at.strftime("%H:%M:%S").to_string(),
        0 => at.strftime("%H:%M").to_string(),
        1..4 => at.strftime("%-d %b, %H:%M").to_string(),
        4..365 => day_and_month(at.date()),
        365.. => month(at.date()),
    }
}

#[cfg(test)]
mod tests {
    use jiff::civil::date;

    use super::*;

    const AT: &str = "2026-11-30T23:58:20.123Z";

    fn berlin() -> TimeZone {
        TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap()
    }

    #[test]
    fn displayed_timestamps_are_converted_to_the_time_zone_and_plain_dates_are_not() {
        assert_eq!(
            [AT, "2026-11-30", "never"].map(|at| day(at, &berlin())),
            ["1 Dec 2026", "30 Nov 2026", ""]
        );
        assert_eq!([AT, ""].map(|at| time(at, &berlin())), ["1 Dec 2026, 00:58", ""]);
    }

    #[tokio::test]
    async fn exact_timestamps_name_the_pages_time_zone_or_else_utc() {
        assert_eq!(with_page_zone(berlin(), async { exact(AT) }).await, "1 Dec 2026, 00:58 CET");
        assert_eq!([AT, "never"].map(exact), ["30 Nov 2026, 23:58 UTC", "never"]);
    }

    #[test]
    fn formatted_date_range_does_not_repeat_a_shared_month_or_year() {
        assert_eq!(
            [date(2027, 2, 1), date(2027, 1, 15), date(2026, 11, 15)]
                .map(|first| days(first, date(2027, 2, 14))),
            ["1 to 14 Feb 2027", "15 Jan to 14 Feb 2027", "15 Nov 2026 to 14 Feb 2027"]
        );
    }
}
