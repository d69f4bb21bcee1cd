//! The charges of a statement, as quantities and prices that a customer can multiply. No I/O.
//!
//! Invariant: a row's amount is its quantity times its price, rounded once. With the row for rounding, they add up to the bill.
//!
//! A final bill stores a base fee's price and amount, but not its months. They are derived from those two, and never from
//! plans or schedules, which may have changed since.

use std::collections::BTreeMap;

use jiff::civil::Date;
use quire_web::{grouped, grouped_signed};

use crate::billing::money::{Money, divide, minor_unit};
use crate::billing::prices::book::{AmountSum, ChargedFee};
use crate::billing::prices::rating::{ChargeKind, PriceCharge};

/// Enough decimals of a month to give any amount of the highest base fee.
const MAX_DECIMALS: u32 = 12;

/// A row of a statement's charges.
#[derive(Debug, Default)]
pub struct ChargeRow {
    pub label: &'static str,
    pub note: Option<&'static str>,
    /// As in [`PriceCharge`].
    pub late_period: Option<String>,
    pub is_adjustment: bool,
    /// Pages or months; empty for a row that has only an amount.
    pub quantity: String,
    pub price: Option<Money>,
    /// `None` for pages that cost nothing.
    pub amount: Option<Money>,
}

/// The time for which a base fee is charged.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Months {
    Whole(i128),
    Days { days: i128, month_days: i128 },
    Decimal { digits: i128, decimals: u32 },
}

impl Months {
    /// The simplest time that gives a fee's amount. `unit` is the currency's smallest amount, in millionths.
    fn of(fee: &ChargedFee, unit: i128) -> Self {
        let scaled = |scale: i128| divide(i128::from(fee.amount.0) * scale, i128::from(fee.price.0));
        let decimal = |decimals: u32| Months::Decimal { digits: scaled(10_i128.pow(decimals)), decimals };
        let day = fee.late_period.as_ref().unwrap_or(&fee.first_day).parse::<Date>();
        let month_days = day.map_or(31, |day| i128::from(day.days_in_month()));

        let mut candidates = vec![Months::Whole(scaled(1))];
        // A billing month that begins after the 1st may have the length of another calendar month.
        for month_days in [month_days, 31, 30, 29, 28] {
            candidates.push(Months::Days { days: i128::from(fee.days), month_days });
        }
        // A plan may hold for only some of the line's days.
        candidates.push(Months::Days { days: scaled(month_days), month_days });
        candidates.extend((1..MAX_DECIMALS).map(decimal));

        let found = candidates.into_iter().find(|months| months.cost(1, fee.price, unit) == fee.amount);
        found.unwrap_or_else(|| decimal(MAX_DECIMALS))
    }

    /// Numerator and denominator.
    fn fraction(self) -> (i128, i128) {
        match self {
            Months::Whole(months) => (months, 1),
            Months::Days { days, month_days } => (days, month_days),
            Months::Decimal { digits, decimals } => (digits, 10_i128.pow(decimals)),
        }
    }

    /// The amount of `count` fees for this time.
    fn cost(self, count: u64, price: Money, unit: i128) -> Money {
        let (numerator, denominator) = self.fraction();
        multiply(price, numerator.saturating_mul(i128::from(count)), denominator, unit)
    }

    fn text(self) -> String {
        let (numerator, denominator) = self.fraction();
        let whole = numerator / denominator;
        let rest = numerator % denominator;

        let number = match self {
            Months::Whole(_) => whole.to_string(),
            Months::Days { .. } if whole == 0 => format!("{rest}/{denominator}"),
            Months::Days { .. } => format!("({whole} + {rest}/{denominator})"),
            Months::Decimal { decimals, .. } => format!("{whole}.{rest:0width$}", width = decimals as usize),
        };
        let noun = if (1..=denominator).contains(&numerator) { "month" } else { "months" };
        format!("{number} {noun}")
    }
}

/// Multiplies a price by a fraction, and rounds to `unit`.
fn multiply(price: Money, numerator: i128, denominator: i128, unit: i128) -> Money {
    let units = divide(i128::from(price.0).saturating_mul(numerator), denominator * unit);
    Money::from_millionths(units.saturating_mul(unit))
}

/// The row of a charge as it is billed, without a quantity.
fn billed_row(charge: &PriceCharge) -> ChargeRow {
    ChargeRow {
        label: charge.kind.explain(),
        late_period: charge.late_period.clone(),
        is_adjustment: charge.kind == ChargeKind::Adjustment,
        price: charge.price,
        amount: Some(charge.amount),
        ..ChargeRow::default()
    }
}

/// Divides the sum of the base fees at one price into a row for each length of time, and one for each shared plan.
fn fee_rows(bill: &AmountSum, charge: &PriceCharge, unit: i128) -> Vec<ChargeRow> {
    let price = charge.price.unwrap_or_default();
    let mut own = BTreeMap::<Months, u64>::new();
    let mut shared = BTreeMap::<&str, ChargedFee>::new();

    for (fee, count) in &bill.base_fees {
        if fee.price != price || fee.late_period != charge.late_period {
            continue;
        }

        if let Some(plan) = fee.shared_plan.as_deref() {
            let sum = shared.entry(plan).or_insert(ChargedFee { amount: Money::default(), ..fee.clone() });
            sum.amount = sum.amount.plus(multiply(fee.amount, i128::from(*count), 1, unit));
            sum.days = sum.days.max(fee.days);
        } else {
            *own.entry(Months::of(fee, unit)).or_default() += *count;
        }
    }

    let own = own.into_iter().map(|(months, count)| ChargeRow {
        note: Some("For each machine"),
        quantity: format!("{} × {}", grouped(&count), months.text()),
        amount: Some(months.cost(count, price, unit)),
        ..billed_row(charge)
    });
    let shared = shared.into_values().map(|fee| ChargeRow {
        note: Some("One fee, divided among the machines that share it"),
        quantity: Months::of(&fee, unit).text(),
        amount: Some(fee.amount),
        ..billed_row(charge)
    });
    own.chain(shared).collect()
}

/// The rows that add up to a bill's amount.
pub fn charge_rows(bill: &AmountSum) -> Vec<ChargeRow> {
    let unit = minor_unit(&bill.currency);

    let mut rows = Vec::new();
    for charge in &bill.charges {
        match charge.kind {
            ChargeKind::BaseFee => rows.extend(fee_rows(bill, charge, unit)),
            ChargeKind::Adjustment => rows.push(billed_row(charge)),
            _ => rows.push(ChargeRow {
                quantity: grouped_signed(&charge.pages),
                amount: charge.price.map(|price| multiply(price, i128::from(charge.pages), 1, unit)),
                ..billed_row(charge)
            }),
        }
    }

    let listed = rows.iter().filter_map(|row| row.amount).fold(Money::default(), Money::plus);
    if listed != bill.amount {
        rows.push(ChargeRow {
            label: "Rounding by machine",
            note: Some("The charges of each machine are rounded before they are added up"),
            amount: Some(bill.amount.plus(listed.negated())),
            ..ChargeRow::default()
        });
    }
    rows
}
