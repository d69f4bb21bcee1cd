//! The monthly totals as pages show them: a row for each month, and charts of pages and amounts.

use jiff::civil::Date;
use jiff::tz::TimeZone;
use quire_admin::billing::money::Money;
use quire_admin::billing::overview::months::MonthTotal;
use quire_admin::fleet::history::PagesUsed;
use quire_admin::model::period::{Month, Period};
use quire_proto::id::Millis;
use quire_web::columns::Column;
use quire_web::{Chart, ChartColumn, date};

use crate::console::billing::overview::{amount_change_text, amount_text, state_text};
use crate::console::fleet::charts::{PagesChart, pages_chart};

pub(in crate::console) const MONTH_CSV_COLUMNS: &[Column] = &[
    ("MONTH", "month"),
    ("FROM", "from"),
    ("TO", "to"),
    ("TOTAL", "total"),
    ("MONO", "mono"),
    ("COLOR", "color"),
    ("AMOUNT", "amount"),
    ("CURRENCY", "currency"),
    ("UNPRICED PAGES", "unpriced_pages"),
    ("FINAL", "final"),
    ("AS OF", "as_of"),
];

/// One month, with the pages of all its currencies.
pub(in crate::console) struct MonthOnPage {
    pub(in crate::console) month: Month,
    /// The days of its periods; empty if they are the calendar month.
    pub(in crate::console) days: String,
    pub(in crate::console) total: i64,
    pub(in crate::console) mono: i64,
    pub(in crate::console) color: i64,
    pub(in crate::console) unpriced_pages: i64,
    pub(in crate::console) state: &'static str,
    /// The change of the amount from the month before, or else of the pages. Empty until the month has ended.
    pub(in crate::console) change: String,
    is_running: bool,
    amounts: Vec<(String, Money)>,
}

impl MonthOnPage {
    /// `totals` are those of one month.
    fn of(totals: &[MonthTotal], zone: &TimeZone, now: Millis) -> Option<Self> {
        let month: Month = totals.first()?.month.parse().ok()?;
        let from: Millis = totals.iter().map(|total| &total.from).min()?.parse().ok()?;
        let to: Millis = totals.iter().map(|total| &total.to).max()?.parse().ok()?;
        let period = Period { from, to };
        let sum = |field: fn(&MonthTotal) -> i64| totals.iter().map(field).fold(0, i64::saturating_add);

        Some(MonthOnPage {
            month,
            days: if period == month.period(zone) { String::new() } else { period.shown_days(zone) },
            total: sum(|total| total.total),
            mono: sum(|total| total.mono),
            color: sum(|total| total.color),
            unpriced_pages: sum(|total| total.unpriced_pages),
            state: state_text(totals.iter().all(|total| total.is_final), now < to),
            change: String::new(),
            is_running: now < to,
            amounts: totals.iter().filter_map(|total| total.currency.clone().zip(total.amount)).collect(),
        })
    }

    /// Its amount in each currency.
    pub(in crate::console) fn amount_texts(&self) -> Vec<String> {
        self.amounts.iter().map(|(currency, amount)| amount_text(*amount, currency)).collect()
    }

    pub(in crate::console) fn pages_text(&self) -> String {
        quire_web::counted_signed(&self.total, "page")
    }

    fn change_from(&self, before: &MonthOnPage) -> String {
        match (self.amounts.as_slice(), before.amounts.as_slice()) {
            _ if self.is_running => String::new(),
            ([(currency, now)], [(earlier_currency, earlier)]) if currency == earlier_currency => {
                amount_change_text(now.plus(earlier.negated()), currency)
            }
            _ => {
                let change = self.total.saturating_sub(before.total);
                format!("{}{}", if change > 0 { "+" } else { "" }, quire_web::counted_signed(&change, "page"))
            }
        }
    }

    fn first_day(&self) -> Date {
        self.month.day_or_last(1)
    }

    fn pages_used(&self) -> PagesUsed {
        // A bar cannot show a credit.
        let bar = |pages: i64| Some(u64::try_from(pages).unwrap_or(0));

        PagesUsed {
            period: self.month.short(),
            total: bar(self.total),
            mono: bar(self.mono),
            color: bar(self.color),
            unclassified: Some(self.total.saturating_sub(self.mono).saturating_sub(self.color)),
            first_day: self.first_day(),
        }
    }
}

/// The months that have bills.
pub(in crate::console) struct MonthsView {
    /// The latest first.
    pub(in crate::console) rows: Vec<MonthOnPage>,
    pub(in crate::console) pages: Option<PagesChart>,
    /// `None` unless all amounts have one currency.
    pub(in crate::console) amounts: Option<Chart>,
    /// The time of the oldest figures that may lack readings; empty if there are none.
    pub(in crate::console) as_of: String,
}

impl MonthsView {
    /// `totals` are ordered by month.
    pub(in crate::console) fn new(totals: &[MonthTotal], zone: &TimeZone, now: Millis) -> Self {
        let mut rows: Vec<MonthOnPage> = Vec::new();
        for of_month in totals.chunk_by(|one, other| one.month == other.month) {
            let Some(mut row) = MonthOnPage::of(of_month, zone, now) else { continue };
            row.change = rows.last().map(|before| row.change_from(before)).unwrap_or_default();
            rows.push(row);
        }

        let used: Vec<PagesUsed> = rows.iter().map(MonthOnPage::pages_used).collect();
        let pages = pages_chart("Pages by month".to_owned(), &used, date::month, date::month);
        let amounts = amounts_chart(&rows);
        let as_of = totals.iter().filter_map(|total| total.as_of.as_deref()).min();

        rows.reverse();
        MonthsView { rows, pages, amounts, as_of: as_of.map(|at| date::time(at, zone)).unwrap_or_default() }
    }
}

fn amounts_chart(rows: &[MonthOnPage]) -> Option<Chart> {
    let mut all = rows.iter().flat_map(|row| &row.amounts);
    let currency = &all.next()?.0;
    if all.any(|other| other.0 != *currency) {
        return None;
    }

    let column = |row: &MonthOnPage| {
        let label = date::month(row.first_day());
        let amount = row.amounts.first().map(|amount| amount.1);
        let text = amount.map_or_else(|| "no prices".to_owned(), |amount| amount_text(amount, currency));
        let whole = u64::try_from(amount.unwrap_or_default().millionths() / 1_000_000).unwrap_or(0);
        ChartColumn { title: format!("{label}: {text}"), label, parts: vec![("amount", whole)] }
    };
    Some(Chart::bars(format!("Amounts in {currency}"), rows.iter().map(column).collect()))
}
