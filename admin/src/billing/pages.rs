//! The pages on a line of a bill: what was counted, changed by billing meters and adjustments. No I/O.
//!
//! Invariant: total = mono + colour + unclassified.

use quire_proto::reading::{CounterField, Counters};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::billing::money::Money;
use crate::billing::percent::ColorPercent;
use crate::model::units;

/// The pages of a period. Total, mono and colour are negative where a credit exceeds them.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UsedCounters {
    pub total: Option<i64>,
    pub mono: Option<i64>,
    pub color: Option<i64>,
    pub prints: Option<u64>,
    pub copies: Option<u64>,
    pub faxes: Option<u64>,
    pub scans: Option<u64>,
    pub duplex: Option<u64>,
    pub large: Option<u64>,
    pub large_mono: Option<u64>,
    pub large_color: Option<u64>,
    /// What the total counts, unless that is impressions.
    pub unit: Option<String>,
    /// The total less mono and colour. It is negative where those two counted more than the total.
    pub unclassified: Option<i64>,
}

/// The total less mono and colour. `None` if none of the three is known.
pub(crate) fn unclassified([total, mono, color]: [Option<i64>; 3]) -> Option<i64> {
    total.or(mono).or(color)?;
    Some(total.unwrap_or(0).saturating_sub(mono.unwrap_or(0)).saturating_sub(color.unwrap_or(0)))
}

impl From<Counters> for UsedCounters {
    fn from(counters: Counters) -> Self {
        let Counters {
            total,
            mono,
            color,
            prints,
            copies,
            faxes,
            scans,
            duplex,
            large,
            large_mono,
            large_color,
            unit,
        } = counters;

        let total = total.map(units::signed);
        let mono = mono.map(units::signed);
        let color = color.map(units::signed);
        let unclassified = unclassified([total, mono, color]);

        UsedCounters {
            total,
            mono,
            color,
            prints,
            copies,
            faxes,
            scans,
            duplex,
            large,
            large_mono,
            large_color,
            unit,
            unclassified,
        }
    }
}

impl UsedCounters {
    /// Total, mono and colour.
    pub fn pages(&self) -> [i64; 3] {
        [self.total, self.mono, self.color].map(|pages| pages.unwrap_or(0))
    }

    /// Adds to total, mono and colour.
    pub(super) fn add_pages(&mut self, more: [Option<i64>; 3]) {
        for (sum, more) in [&mut self.total, &mut self.mono, &mut self.color].into_iter().zip(more) {
            *sum = units::signed_sum(*sum, more);
        }
        self.unclassified = unclassified([self.total, self.mono, self.color]);
    }

    /// Adds to all other counters.
    pub(super) fn add_details(&mut self, more: &UsedCounters) {
        for field in CounterField::ALL {
            let (sum, more) = match field {
                CounterField::Total | CounterField::Mono | CounterField::Color => continue,
                CounterField::Prints => (&mut self.prints, more.prints),
                CounterField::Copies => (&mut self.copies, more.copies),
                CounterField::Faxes => (&mut self.faxes, more.faxes),
                CounterField::Scans => (&mut self.scans, more.scans),
                CounterField::Duplex => (&mut self.duplex, more.duplex),
                CounterField::Large => (&mut self.large, more.large),
                CounterField::LargeMono => (&mut self.large_mono, more.large_mono),
                CounterField::LargeColor => (&mut self.large_color, more.large_color),
            };
            *sum = units::sum(*sum, more);
        }
    }
}

/// The sum of a line's adjustments. A credit is negative.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AdjustedPages {
    pub total: i64,
    pub mono: i64,
    pub color: i64,
    /// In the currency of the line's price.
    #[serde(default)]
    pub amount: Option<Money>,
    /// Several reasons are separated by semicolons.
    pub reason: String,
}

/// How counted pages become billed pages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub struct BillingMeters {
    /// A large page (A3, ledger) is billed as two.
    pub large_twice: bool,
    /// Unclassified pages are billed as mono.
    pub unclassified_as_mono: bool,
    /// This percentage of the unclassified pages is billed as colour, and the rest as mono.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<f64>)]
    pub unclassified_color_percent: Option<ColorPercent>,
}

impl From<i64> for BillingMeters {
    /// The two lowest bits are the flags. The next eight hold the whole percentage plus one, or 0 without one, and those
    /// above its hundredths.
    fn from(stored: i64) -> Self {
        let whole = ((stored >> 2) & 0xff) - 1;
        BillingMeters {
            large_twice: stored & 1 != 0,
            unclassified_as_mono: stored & 2 != 0,
            unclassified_color_percent: u16::try_from(whole * 100 + (stored >> 10)).ok().map(ColorPercent),
        }
    }
}

impl BillingMeters {
    pub(super) fn stored(self) -> i64 {
        let percent = self.unclassified_color_percent.map_or(0, |ColorPercent(hundredths)| {
            i64::from(hundredths / 100 + 1 + ((hundredths % 100) << 8))
        });
        i64::from(self.large_twice) + 2 * i64::from(self.unclassified_as_mono) + 4 * percent
    }

    /// Whether unclassified pages are billed as mono or colour.
    pub(super) fn bills_unclassified(self) -> bool {
        self.unclassified_as_mono || self.unclassified_color_percent.is_some()
    }

    /// Replaces the options that are given.
    pub(super) fn with(self, large_twice: Option<bool>, unclassified_as_mono: Option<bool>) -> Self {
        BillingMeters {
            large_twice: large_twice.unwrap_or(self.large_twice),
            unclassified_as_mono: unclassified_as_mono.unwrap_or(self.unclassified_as_mono),
            unclassified_color_percent: self
                .unclassified_color_percent
                .filter(|_| unclassified_as_mono.is_none()),
        }
    }

    pub fn describe(self) -> String {
        let rest = match self.unclassified_color_percent {
            Some(percent) => format!(", unclassified pages estimated as {percent} colour"),
            None if self.unclassified_as_mono => ", unclassified pages as mono".to_owned(),
            None => String::new(),
        };
        format!("A3 counts {}{rest}", if self.large_twice { "twice" } else { "as on the machine" })
    }

    /// What these billing meters add to counted pages. Totals that are not impressions stay as they are, except that a
    /// percentage also divides sheets.
    ///
    /// If the machine now classifies pages that were among the `unclassified_before`, they are taken off again.
    pub(super) fn extra_pages(self, used: &UsedCounters, unclassified_before: i64) -> ExtraPages {
        let mut extra = ExtraPages::default();
        if used.unit.as_deref() == Some(units::SHEETS) && self.unclassified_color_percent.is_some() {
            // Nothing is taken off, because two-sided pages make mono and colour exceed the sheets.
            extra.classified = self.divide(used.unclassified.unwrap_or(0).max(0));
        }
        if used.unit.is_some() {
            return extra;
        }

        if self.large_twice {
            let is_black_only = used.color.is_none() && used.mono == used.total;
            let mono = used.large_mono.or(used.large.filter(|_| is_black_only)).map_or(0, units::signed);
            let color = used.large_color.map_or(0, units::signed);
            let total = used.large.map_or(0, units::signed).max(mono.saturating_add(color));
            extra.large = [total, mono, color];
        }

        if self.bills_unclassified() {
            let [total, mono, color] = extra.large;
            let unclassified = used.unclassified.unwrap_or(0).saturating_add(total - mono - color);
            extra.classified = self.divide(unclassified.max(-unclassified_before));
        }
        extra
    }

    /// What unclassified pages add to total, mono and colour. A fraction of a page is mono.
    fn divide(self, pages: i64) -> [i64; 3] {
        let color = self.unclassified_color_percent.unwrap_or_default().of(pages);
        [0, pages - color, color]
    }
}

/// What billing meters add to total, mono and colour.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ExtraPages {
    /// For large pages that count twice.
    pub(crate) large: [i64; 3],
    /// For unclassified pages that count as mono or colour.
    pub(crate) classified: [i64; 3],
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn color_percentage_divides_unclassified_pages_and_takes_back_those_classified_later() {
        let meters = |percent| BillingMeters {
            unclassified_color_percent: Some(ColorPercent(percent)),
            ..BillingMeters::default()
        };
        for percent in [0, 1, 2_146, 9_999, 10_000] {
            assert_eq!(BillingMeters::from(meters(percent).stored()), meters(percent));
        }
        assert_eq!(BillingMeters::from(104), meters(2_500), "as release 0.7.0 stored it");
        assert_eq!(meters(2_500).with(None, Some(false)), BillingMeters::default());

        let added = |mono, unit: Option<&str>, before| {
            let counters =
                Counters { total: Some(103), mono, unit: unit.map(str::to_owned), ..Counters::default() };
            meters(2_500).extra_pages(&counters.into(), before).classified
        };
        assert_eq!(added(None, None, 0), [0, 78, 25]);
        assert_eq!(added(Some(206), None, 103), [0, -78, -25]);
        assert_eq!(added(Some(206), None, 0), [0; 3]);
        assert_eq!(added(None, Some("sheets"), 0), [0, 78, 25]);
        assert_eq!(added(Some(206), Some("sheets"), 103), [0; 3]);
        assert_eq!(added(None, Some("feet"), 0), [0; 3]);
    }

    #[test]
    fn billing_options_count_large_pages_twice_and_unclassified_pages_as_mono() {
        let color = Counters {
            total: Some(100),
            mono: Some(60),
            color: Some(30),
            large: Some(12),
            large_color: Some(5),
            ..Counters::default()
        };
        let extra = |counters: &Counters| {
            [0, 1, 2, 3].map(|stored| {
                let extra = BillingMeters::from(stored).extra_pages(&counters.clone().into(), 0);
                [0, 1, 2].map(|n| extra.large[n] + extra.classified[n])
            })
        };

        assert_eq!(extra(&color), [[0, 0, 0], [12, 0, 5], [0, 10, 0], [12, 17, 5]]);

        let black = Counters { mono: Some(100), color: None, large_color: None, ..color.clone() };
        assert_eq!(extra(&black), [[0, 0, 0], [12, 12, 0], [0, 0, 0], [12, 12, 0]]);
        assert_eq!(extra(&Counters { unit: Some("feet".to_owned()), ..color }), [[0; 3]; 4]);
    }
}
