//! Why a machine's pages and amount differ between two periods. No I/O.
//!
//! Invariant: the amounts of a machine's reasons add up to the change of its amount.

use std::collections::BTreeSet;

use quire_web::{counted, grouped, grouped_signed};
use serde::Serialize;
use utoipa::ToSchema;

use crate::billing::money::{Money, divide, minor_unit};
use crate::billing::prices::rating::{ChargeKind, LinePrice, PriceCharge};
use crate::billing::usage::UsageLine;

/// What made a machine's pages or amount change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum DifferenceKind {
    Added,
    Removed,
    Replaced,
    Moved,
    BaseFee,
    PagePrice,
    Mono,
    Color,
    Unclassified,
    Late,
    Adjustment,
    NotRead,
    Reset,
}

impl DifferenceKind {
    /// The text that users see for the sum of this kind.
    pub fn explain(self) -> &'static str {
        match self {
            Self::Added => "New machines",
            Self::Removed => "Machines no longer billed",
            Self::Replaced => "Replaced machines and their successors",
            Self::Moved => "Moved machines",
            Self::BaseFee => "Base fees",
            Self::PagePrice => "Changed page prices",
            Self::Mono => "Monochrome pages",
            Self::Color => "Colour pages",
            Self::Unclassified => "Unclassified pages",
            Self::Late => "Late readings of earlier periods",
            Self::Adjustment => "Credits and further charges",
            Self::NotRead => "Machines that were not read",
            Self::Reset => "Counter resets",
        }
    }
}

/// One reason for a machine's change.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct DifferenceReason {
    pub kind: DifferenceKind,
    /// In words.
    pub text: String,
    /// Its part of the change of the amount; absent if it has none.
    pub amount: Option<Money>,
}

/// A line's total, mono and colour pages. As at month end, a sheet counts as a page, and other units are left out.
pub(super) fn billed_pages(line: &UsageLine) -> [i64; 3] {
    let [_, mono, color] = line.used.pages();
    let impressions = line.by_unit.impressions.unwrap_or(0);

    [impressions.saturating_add_unsigned(line.by_unit.sheets.unwrap_or(0)), mono, color]
}

fn minus(one: Money, other: Money) -> Money {
    one.plus(other.negated())
}

/// The sum of a machine's charges for base fees, or for one kind of pages.
#[derive(Default)]
struct ChargeSum {
    amount: Money,
    prices: BTreeSet<Money>,
    /// The pages that have a price.
    charged: i64,
    included: i64,
    /// The pages of earlier periods, which are in none of the other fields.
    late: i64,
    is_shared: bool,
}

impl ChargeSum {
    fn add(&mut self, charge: &PriceCharge) {
        if charge.late_period.is_some() {
            self.late = self.late.saturating_add(charge.pages);
            return;
        }

        self.amount = self.amount.plus(charge.amount);
        self.is_shared |= charge.shared_plan.is_some();
        if matches!(charge.kind, ChargeKind::MonoIncluded | ChargeKind::ColorIncluded) {
            self.included = self.included.saturating_add(charge.pages);
        } else {
            self.charged = self.charged.saturating_add(charge.pages);
            self.prices.extend(charge.price);
        }
    }

    fn only_price(&self) -> Option<Money> {
        self.prices.first().copied().filter(|_| self.prices.len() == 1)
    }

    /// `0.012 instead of 0.01`, if both sums have prices and those differ.
    fn other_prices(&self, before: &ChargeSum) -> Option<String> {
        let list = |sum: &ChargeSum| Vec::from_iter(sum.prices.iter().map(Money::to_string)).join(" and ");
        let differ = !self.prices.is_empty() && !before.prices.is_empty() && self.prices != before.prices;

        differ.then(|| format!("{} instead of {}", list(self), list(before)))
    }
}

/// The sum of a machine's lines in one of the compared periods.
#[derive(Default)]
pub(super) struct MachineSum {
    pub(super) lines: u64,
    /// Total, mono and colour.
    pub(super) pages: [i64; 3],
    pub(super) amount: Money,
    sites: BTreeSet<String>,
    days: u64,
    fee: ChargeSum,
    mono: ChargeSum,
    color: ChargeSum,
    late: Money,
    adjusted: Money,
    adjustments: Vec<String>,
    was_read: bool,
    was_reset: bool,
}

impl MachineSum {
    pub(super) fn add(&mut self, line: &UsageLine, price: Option<&LinePrice>) {
        let pages = billed_pages(line);
        self.lines += 1;
        self.pages = [0, 1, 2].map(|n| self.pages[n].saturating_add(pages[n]));
        self.sites.insert(line.site.clone());
        self.adjustments.extend(line.adjusted.as_ref().map(|adjusted| adjusted.reason.clone()));
        self.was_read |= !line.silent;
        self.was_reset |= line.resets > 0;

        let Some(price) = price else { return };
        self.amount = self.amount.plus(price.amount);
        self.days += u64::from(price.days);
        for charge in &price.charges {
            match charge.kind {
                ChargeKind::BaseFee => self.fee.add(charge),
                ChargeKind::Mono | ChargeKind::MonoIncluded => self.mono.add(charge),
                ChargeKind::Color | ChargeKind::ColorIncluded => self.color.add(charge),
                ChargeKind::Adjustment => self.adjusted = self.adjusted.plus(charge.amount),
                ChargeKind::Unpriced => {}
            }
            if charge.late_period.is_some() && charge.kind != ChargeKind::Adjustment {
                self.late = self.late.plus(charge.amount);
            }
        }
    }

    /// Keeps only what can be compared with a period that has no prices, or has them in another currency.
    pub(super) fn forget_prices(&mut self) {
        self.amount = Money::default();
        self.late = Money::default();
        self.adjusted = Money::default();
        for sum in [&mut self.fee, &mut self.mono, &mut self.color] {
            *sum = ChargeSum { late: sum.late, ..ChargeSum::default() };
        }
    }

    /// The amount of its own period's base fees and pages.
    fn regular_amount(&self) -> Money {
        self.fee.amount.plus(self.mono.amount).plus(self.color.amount)
    }

    fn unclassified(&self) -> i64 {
        self.pages[0].saturating_sub(self.pages[1]).saturating_sub(self.pages[2])
    }

    fn late_pages(&self) -> i64 {
        self.mono.late.saturating_add(self.color.late)
    }
}

/// `1 200 more colour pages`.
fn more_or_fewer(change: i64, pages: &str) -> String {
    let direction = if change < 0 { "fewer" } else { "more" };
    let plural = if change.unsigned_abs() == 1 { "" } else { "s" };

    format!("{} {direction} {pages} page{plural}", grouped(&change.unsigned_abs()))
}

/// Collects the reasons of one machine.
struct Explanation<'a> {
    before: &'a MachineSum,
    now: &'a MachineSum,
    currency: &'a str,
    reasons: Vec<DifferenceReason>,
}

impl Explanation<'_> {
    fn push(&mut self, kind: DifferenceKind, text: String, amount: Money) {
        let amount = (amount != Money::default()).then_some(amount);
        self.reasons.push(DifferenceReason { kind, text, amount });
    }

    fn note(&mut self, kind: DifferenceKind, text: &str) {
        self.push(kind, text.to_owned(), Money::default());
    }

    fn add_base_fee(&mut self) {
        let before = self.before;
        let now = self.now;
        let change = minus(now.fee.amount, before.fee.amount);
        if change == Money::default() {
            return;
        }

        let text = match now.fee.other_prices(&before.fee) {
            Some(prices) => format!("Base fee of {prices}"),
            None if before.fee.prices.is_empty() => "A base fee is charged now".to_owned(),
            None if now.fee.prices.is_empty() => "No base fee is charged any more".to_owned(),
            None if now.fee.is_shared || before.fee.is_shared => {
                "Another part of a shared base fee".to_owned()
            }
            None => format!("Base fee for {} instead of {}", counted(&now.days, "day"), before.days),
        };
        self.push(DifferenceKind::BaseFee, text, change);
    }

    /// Explains the mono or the colour pages. A changed price gets a reason of its own.
    fn add_pages(&mut self, kind: DifferenceKind) {
        let earlier = self.before;
        let later = self.now;
        let (name, n, before, now) = match kind {
            DifferenceKind::Color => ("colour", 2, &earlier.color, &later.color),
            _ => ("monochrome", 1, &earlier.mono, &later.mono),
        };
        let pages_before = earlier.pages[n].saturating_sub(before.late);
        let more = later.pages[n].saturating_sub(now.late).saturating_sub(pages_before);
        let mut change = minus(now.amount, before.amount);

        let mut other_prices = now.other_prices(before);
        if let Some((old, new)) = before.only_price().zip(now.only_price())
            && let Some(prices) = other_prices.take()
        {
            let unit = minor_unit(self.currency);
            let exact = i128::from(minus(new, old).0).saturating_mul(i128::from(now.charged));
            let rounded = Money::from_millionths(divide(exact, unit).saturating_mul(unit));
            let of_price = if now.charged == before.charged { change } else { rounded };

            self.push(DifferenceKind::PagePrice, format!("A {name} page costs {prices}"), of_price);
            change = minus(change, of_price);
        }
        if more == 0 && change == Money::default() {
            return;
        }

        let mut text = if more == 0 { format!("As many {name} pages") } else { more_or_fewer(more, name) };
        if now.included != 0 || before.included != 0 {
            text = match (now.charged, before.charged) {
                (0, 0) => format!("{text}, within the included pages"),
                (new, old) => format!(
                    "{text}, {} beyond the included pages instead of {}",
                    grouped_signed(&new),
                    grouped_signed(&old)
                ),
            };
        }
        if let Some(prices) = other_prices {
            text = format!("{text}, at {prices}");
        }
        if now.is_shared || before.is_shared {
            text = format!("{text}, under a shared plan");
        }
        self.push(kind, text, change);
    }

    /// Explains the base fee and the pages of a machine that is in both periods.
    fn add_regular(&mut self) {
        let before = self.before;
        let now = self.now;

        self.add_base_fee();
        self.add_pages(DifferenceKind::Mono);
        self.add_pages(DifferenceKind::Color);

        let more = now.unclassified().saturating_sub(before.unclassified());
        if more != 0 {
            self.note(DifferenceKind::Unclassified, &more_or_fewer(more, "unclassified"));
        }
        if !now.sites.is_subset(&before.sites) {
            let new_sites = Vec::from_iter(now.sites.difference(&before.sites).map(String::as_str));
            self.note(DifferenceKind::Moved, &format!("Moved to {}", new_sites.join(" and ")));
        }
    }

    /// Explains what belongs to neither period's own usage, and what is known about the readings.
    fn add_irregular(&mut self) {
        let before = self.before;
        let now = self.now;
        let zero = Money::default();

        if now.late != zero || now.late_pages() != 0 {
            let pages = counted(&now.late_pages().unsigned_abs(), "page");
            self.push(
                DifferenceKind::Late,
                format!("Late readings add {pages} of an earlier period"),
                now.late,
            );
        }
        if before.late != zero || before.late_pages() != 0 {
            let pages = counted(&before.late_pages().unsigned_abs(), "page");
            let text = format!("The earlier bill had {pages} from late readings");
            self.push(DifferenceKind::Late, text, before.late.negated());
        }

        if !now.adjustments.is_empty() || now.adjusted != zero {
            self.push(
                DifferenceKind::Adjustment,
                format!("Adjusted: {}", now.adjustments.join("; ")),
                now.adjusted,
            );
        }
        if !before.adjustments.is_empty() || before.adjusted != zero {
            let text = format!("The earlier period was adjusted: {}", before.adjustments.join("; "));
            self.push(DifferenceKind::Adjustment, text, before.adjusted.negated());
        }

        if now.lines > 0 && !now.was_read {
            self.note(
                DifferenceKind::NotRead,
                "Not read in this period: its pages count with the next reading",
            );
        } else if now.lines > 0 && before.lines > 0 && !before.was_read {
            self.note(DifferenceKind::NotRead, "Not read in the earlier period, so those pages count now");
        }
        if now.was_reset {
            self.note(DifferenceKind::Reset, "The counter was reset");
        }
    }
}

/// The reasons for a machine's change, the largest amount first. `replacement` describes one that the machine took part in.
/// It then stands for the base fee and the pages, so that the old and the new machine offset each other.
pub(super) fn explain(
    before: &MachineSum,
    now: &MachineSum,
    replacement: Option<String>,
    currency: &str,
) -> Vec<DifferenceReason> {
    let mut explanation = Explanation { before, now, currency, reasons: Vec::new() };
    let regular = minus(now.regular_amount(), before.regular_amount());

    match replacement {
        Some(text) => explanation.push(DifferenceKind::Replaced, text, regular),
        None if before.lines == 0 => {
            explanation.push(DifferenceKind::Added, "New in this period".to_owned(), regular)
        }
        None if now.lines == 0 => {
            explanation.push(DifferenceKind::Removed, "No longer billed".to_owned(), regular)
        }
        None => explanation.add_regular(),
    }
    explanation.add_irregular();

    let mut reasons = explanation.reasons;
    reasons.sort_by_key(|reason| std::cmp::Reverse(reason.amount.unwrap_or_default().0.unsigned_abs()));
    reasons
}

#[cfg(test)]
mod tests {
    use super::*;

    fn money(text: &str) -> Money {
        text.parse().unwrap()
    }

    /// A machine with a base fee and colour pages, of which `included` cost nothing.
    fn machine(fee: &str, pages: i64, included: i64, price: &str) -> MachineSum {
        let charged = pages - included;
        let color = ChargeSum {
            amount: Money(money(price).0 * charged),
            prices: BTreeSet::from([money(price)]),
            charged,
            included,
            ..ChargeSum::default()
        };
        let fee =
            ChargeSum { amount: money(fee), prices: BTreeSet::from([money(fee)]), ..ChargeSum::default() };
        MachineSum { lines: 1, pages: [pages, 0, pages], fee, color, was_read: true, ..MachineSum::default() }
    }

    fn texts(before: &MachineSum, now: &MachineSum) -> Vec<String> {
        let text =
            |reason: DifferenceReason| format!("{}: {}", reason.text, reason.amount.unwrap_or_default());
        explain(before, now, None, "EUR").into_iter().map(text).collect()
    }

    #[test]
    fn bill_change_is_divided_among_volume_page_price_and_base_fee() {
        assert_eq!(
            texts(&machine("30", 100, 0, "0.05"), &machine("31", 400, 0, "0.06")),
            [
                "300 more colour pages: 15.00",
                "A colour page costs 0.06 instead of 0.05: 4.00",
                "Base fee of 31.00 instead of 30.00: 1.00"
            ]
        );
        assert_eq!(
            texts(&machine("30", 150, 100, "0.05"), &machine("30", 149, 100, "0.05")),
            ["1 fewer colour page, 49 beyond the included pages instead of 50: -0.05"]
        );
        assert!(texts(&machine("30", 100, 0, "0.05"), &machine("30", 100, 0, "0.05")).is_empty());
    }

    #[test]
    fn bill_change_names_late_readings_and_unread_periods_apart_from_the_volume() {
        let before = MachineSum { was_read: false, ..machine("30", 100, 0, "0.05") };
        let mut now = MachineSum { pages: [160, 0, 160], late: money("3"), ..machine("30", 100, 0, "0.05") };
        now.color.late = 60;

        assert_eq!(
            texts(&before, &now),
            [
                "Late readings add 60 pages of an earlier period: 3.00",
                "Not read in the earlier period, so those pages count now: 0.00"
            ]
        );
    }
}
