//! A network's current or next search hours in its own time, for display.

use jiff::Timestamp;
use quire_proto::id::Millis;

use crate::settings::AppliedRules;

/// One stretch of search hours.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SearchWindow {
    /// It has begun.
    pub is_open: bool,
    pub start: Millis,
    pub end: Millis,
    /// Such as `Sat 9 Jan, 08:00 to 18:00 (Pacific/Tarawa)`.
    pub text: String,
}

impl SearchWindow {
    /// `None` if the network is always searched.
    pub fn of(rules: AppliedRules<'_>, now: Millis) -> Option<SearchWindow> {
        let opens_at = rules.opens_at(now);
        let window = rules.search_hours().next_window(opens_at)?;
        let local = |at: Millis| {
            let instant = Timestamp::from_millisecond(i64::try_from(at.0).ok()?).ok()?;
            Some(rules.time_zone.0.to_datetime(instant))
        };
        let start = local(window.start)?;
        let end = local(window.end)?;

        let end_format = if end.date() == start.date() { "%H:%M" } else { DAY_AND_TIME };
        let text = format!(
            "{} to {} ({})",
            start.strftime(DAY_AND_TIME),
            end.strftime(end_format),
            rules.time_zone.name()
        );
        Some(SearchWindow { is_open: opens_at == now, start: window.start, end: window.end, text })
    }
}

const DAY_AND_TIME: &str = "%a %-d %b, %H:%M";
