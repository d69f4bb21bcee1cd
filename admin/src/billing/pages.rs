//! The pages on a line of a bill: what was counted, changed by billing meters and adjustments. No I/O.
//!
//! Invariant: total = mono + colour + unclassified.

use quire_proto::reading::Counters;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::billing::money::Money;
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
        for (sum, more) in [
            (&mut self.prints, more.prints),
            (&mut self.copies, more.copies),
            (&mut self.faxes, more.faxes),
            (&mut self.scans, more.scans),
            (&mut self.duplex, more.duplex),
            (&mut self.large, more.large),
            (&mut self.large_mono, more.large_mono),
            (&mut self.large_color, more.large_color),
        ] {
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
}

impl From<i64> for BillingMeters {
    fn from(stored: i64) -> Self {
        BillingMeters { large_twice: stored & 1 != 0, unclassified_as_mono: stored & 2 != 0 }
    }
}

impl BillingMeters {
    pub(super) fn stored(self) -> i64 {
        i64::from(self.large_twice) + 2 * i64::from(self.unclassified_as_mono)
    }

    /// Replaces the options that are given.
    pub(super) fn with(self, large_twice: Option<bool>, unclassified_as_mono: Option<bool>) -> Self {
        BillingMeters {
            large_twice: large_twice.unwrap_or(self.large_twice),
            unclassified_as_mono: unclassified_as_mono.unwrap_or(self.unclassified_as_mono),
        }
    }

    pub fn describe(self) -> String {
        let rest = if self.unclassified_as_mono { ", unclassified pages as mono" } else { "" };
        format!("A3 counts {}{rest}", if self.large_twice { "twice" } else { "as on the machine" })
    }

    /// What these billing meters add to counted pages. Totals that are not impressions stay as they are.
    ///
    /// If the machine now classifies pages that were among the `unclassified_before`, they are taken off mono again.
    pub(super) fn extra_pages(self, used: &UsedCounters, unclassified_before: i64) -> ExtraPages {
        let mut extra = ExtraPages::default();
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

        if self.unclassified_as_mono {
            let [total, mono, color] = extra.large;
            let unclassified = used.unclassified.unwrap_or(0).saturating_add(total - mono - color);
            extra.as_mono = [0, unclassified.max(-unclassified_before), 0];
        }
        extra
    }
}

/// What billing meters add to total, mono and colour.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ExtraPages {
    /// For large pages that count twice.
    pub(crate) large: [i64; 3],
    /// For unclassified pages that count as mono.
    pub(crate) as_mono: [i64; 3],
}

#[cfg(test)]
mod tests {
    use super::*;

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
                [0, 1, 2].map(|n| extra.large[n] + extra.as_mono[n])
            })
        };

        assert_eq!(extra(&color), [[0, 0, 0], [12, 0, 5], [0, 10, 0], [12, 17, 5]]);

        let black = Counters { mono: Some(100), color: None, large_color: None, ..color.clone() };
        assert_eq!(extra(&black), [[0, 0, 0], [12, 12, 0], [0, 0, 0], [12, 12, 0]]);
        assert_eq!(extra(&Counters { unit: Some("feet".to_owned()), ..color }), [[0; 3]; 4]);
    }
}
