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

/// A placement begins a millisecond before its first meter. A time this close to midnight counts as that midnight.
const MIDNIGHT_MARGIN_MS: u64 = 1_000;

/// A run of consecutive days. If it is empty, `first` is the day whose prices apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LineDays {
    pub first: Date,
    pub count: u32,
}

impl LineDays {
    /// From `first` up to the day before `end`.
    fn between(first: Date, end: Date) -> Self {
        LineDays { first, count: u32::try_from((end - first).get_days()).unwrap_or(0) }
    }

    pub(crate) fn none_on(first: Date) -> Self {
        LineDays { first, count: 0 }
    }

    pub fn each(self) -> impl Iterator<Item = Date> {
        self.first.series(1.days()).take(self.count as usize)
    }

    pub fn last(self) -> Date {
        self.each().last().unwrap_or(self.first)
    }
}

fn local_day(at: Millis, site_period: &SitePeriod) -> Date {
    period::local(Millis(at.0.saturating_add(MIDNIGHT_MARGIN_MS)), &site_period.zone).date()
}

/// The day on which a time is billed. A period that begins at the midnight of another time zone begins on that zone's
/// day.
fn billed_day(at: Millis, site_period: &SitePeriod) -> Date {
    let day = local_day(at, site_period);

    if at.0.abs_diff(site_period.period.from.0) <= MIDNIGHT_MARGIN_MS {
        site_period.first_day
    } else if at < site_period.period.from {
        day.min(site_period.first_day)
    } else {
        day.max(site_period.first_day)
    }
}

/// The days of an entry. Those of a first bill begin after the imported meter, and so may precede the period.
pub(crate) fn entry_days(entry: &LedgerEntry, site_period: &SitePeriod) -> LineDays {
    if site_period.is_late {
        let sale =
            site_period.site.closed_sales().into_iter().rfind(|sale| sale.seller == site_period.customer_key);
        let to = sale.map_or(site_period.period.from, |sale| Millis(sale.at_ms));
        return LineDays::none_on(Period { to, ..site_period.period }.last_day(&site_period.zone));
    }

    let last_day = site_period.period.last_day(&site_period.zone);
    let Some(held) = entry.timing.held else { return LineDays::none_on(last_day) };

    let earliest = match entry.timing.opening_day {
        Some(day) => day.saturating_add(1.days()).min(site_period.first_day),
        None => billed_day(Millis(entry.start.tally.at_ms), site_period).max(site_period.first_day),
    };
    let first = billed_day(held.from, site_period).max(earliest);
    let days = LineDays::between(first, billed_day(held.to, site_period));

    if days.count == 0 { LineDays::none_on(first.min(last_day)) } else { days }
}

/// The days of the final period `closed` for which a source is due, if that period's bill lacked the source.
pub(crate) fn unbilled_days(entry: &LedgerEntry, closed: Period, site_period: &SitePeriod) -> LineDays {
    let none = LineDays::none_on(closed.last_day(&site_period.zone));
    let Some(held) = entry.timing.held.filter(|_| !entry.timing.was_billed) else { return none };

    let from = closed.from.max(held.from).max(Millis(entry.start.tally.at_ms));
    let days =
        LineDays::between(local_day(from, site_period), local_day(closed.to.min(held.to), site_period));

    if days.count == 0 { none } else { days }
}
