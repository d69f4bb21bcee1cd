//! The days of an open entry, for which a base fee and an allowance are due. No I/O.
//!
//! They follow from the contract, the placement and the first meter, and not from how often the machine is read.
//!
//! Invariant: each day of a source is on one bill, also when its customer's time zone changes.

use jiff::ToSpan as _;
use jiff::civil::Date;
use quire_proto::id::Millis;

use crate::billing::calendar::SitePeriod;
use crate::billing::ledger::entries::LedgerEntry;
use crate::model::period::{self, Period};

/// A placement begins a millisecond before its first meter. A time so close to midnight counts as that midnight.
const MIDNIGHT_MARGIN_MS: u64 = 1_000;

/// Consecutive days. Without any, `first` is the day whose prices apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LineDays {
    pub(crate) first: Date,
    pub(crate) count: u32,
}

impl LineDays {
    /// From `first` up to the day before `end`.
    fn between(first: Date, end: Date) -> Self {
        LineDays { first, count: u32::try_from((end - first).get_days()).unwrap_or(0) }
    }

    pub(crate) fn none_on(first: Date) -> Self {
        LineDays { first, count: 0 }
    }

    pub(crate) fn each(self) -> impl Iterator<Item = Date> {
        self.first.series(1.days()).take(self.count as usize)
    }

    pub(crate) fn last(self) -> Date {
        self.each().last().unwrap_or(self.first)
    }
}

fn local_day(at: Millis, of: &SitePeriod) -> Date {
    period::local(Millis(at.0.saturating_add(MIDNIGHT_MARGIN_MS)), &of.zone).date()
}

/// The day of a time. A period that begins at the midnight of another time zone begins on that zone's day.
fn billed_day(at: Millis, of: &SitePeriod) -> Date {
    let day = local_day(at, of);

    if at.0.abs_diff(of.period.from.0) <= MIDNIGHT_MARGIN_MS {
        of.first_day
    } else if at < of.period.from {
        day.min(of.first_day)
    } else {
        day.max(of.first_day)
    }
}

/// The days of an entry. Those of a first bill begin after the imported meter, and so may precede the period.
pub(crate) fn entry_days(entry: &LedgerEntry, of: &SitePeriod) -> LineDays {
    if of.is_late {
        let sale = of.site.closed_sales().into_iter().rfind(|sale| sale.1 == of.customer_key);
        let to = sale.map_or(of.period.from, |sale| Millis(sale.0));
        return LineDays::none_on(Period { to, ..of.period }.last_day(&of.zone));
    }

    let last_day = of.period.last_day(&of.zone);
    let Some(held) = entry.timing.held else { return LineDays::none_on(last_day) };

    let earliest = match entry.timing.opening_day {
        Some(day) => day.saturating_add(1.days()).min(of.first_day),
        None => billed_day(Millis(entry.start.0.at_ms), of).max(of.first_day),
    };
    let first = billed_day(held.from, of).max(earliest);
    let days = LineDays::between(first, billed_day(held.to, of));

    if days.count == 0 { LineDays::none_on(first.min(last_day)) } else { days }
}

/// The days of a final period for which a source is due that the period's bill lacked.
pub(crate) fn unbilled_days(entry: &LedgerEntry, closed: Period, of: &SitePeriod) -> LineDays {
    let none = LineDays::none_on(closed.last_day(&of.zone));
    let Some(held) = entry.timing.held.filter(|_| !entry.timing.was_billed) else { return none };

    let from = closed.from.max(held.from).max(Millis(entry.start.0.at_ms));
    let days = LineDays::between(local_day(from, of), local_day(closed.to.min(held.to), of));

    if days.count == 0 { none } else { days }
}
