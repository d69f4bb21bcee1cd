//! A source's running total of pages, from its meters and placements. No I/O.
//!
//! [`MeterHistory::counted`] is the running total of the pages that belong to the source. A bill takes what lies between
//! the end of the last bill and that total, so a placement that is derived late corrects the next bill.

use std::collections::BTreeMap;

use quire_proto::store::{Stand, Tally};

use crate::billing::ledger::typed_chain::{LedgerMeter, TypedChain};
use crate::billing::machine::placement::{GapPayer, MachinePlacement, SourceRole};
use crate::equipment::terms::ContractTerms;
use crate::model::tally::{self, stand_of, stand_or_insert};
use crate::model::units;

/// The meters, placements and contract terms of one source.
#[derive(Debug, Default)]
pub(crate) struct MeterHistory {
    /// Tallies of readings, in any order. They must include those around the ends of the period, of placements and of
    /// terms.
    pub(crate) read: Vec<Tally>,
    pub(crate) typed: TypedChain,
    pub(crate) placements: Vec<MachinePlacement>,
    pub(crate) terms: ContractTerms,
}

/// Pages by counter. They may be negative while they are summed.
#[derive(Default)]
struct Pages(BTreeMap<u32, i128>);

impl Pages {
    /// Adds the usage between two tallies of one source.
    fn add_used(&mut self, from: &Tally, to: &Tally) {
        for stand in &to.stands {
            let before = stand_of(from, stand.counter).map_or(0, |before| before.used);
            *self.0.entry(stand.counter).or_default() += i128::from(stand.used.saturating_sub(before));
        }
    }

    /// Adds the difference between the values of two meters, but at least `min_pages` for each counter.
    fn add_shown(&mut self, from: &Tally, to: &Tally, min_pages: i128) {
        for stand in &to.stands {
            let Some(before) = stand_of(from, stand.counter) else { continue };
            for counter in [stand.counter].into_iter().chain(units::unit_entry(to, stand)) {
                *self.0.entry(counter).or_default() +=
                    (i128::from(stand.value) - i128::from(before.value)).max(min_pages);
            }
        }
    }

    fn add_to(self, tally: &mut Tally) {
        for (counter, pages) in self.0.into_iter().filter(|(_, pages)| *pages > 0) {
            let stand = stand_or_insert(tally, &Stand { counter, ..Stand::default() });
            stand.used = stand.used.saturating_add(u64::try_from(pages).unwrap_or(u64::MAX));
        }
    }
}

/// `shown` with the usage of `counted`.
pub(super) fn with_usage(shown: &Tally, counted: &Tally) -> Tally {
    let mut tally = shown.clone();
    tally.stands.iter_mut().for_each(|stand| stand.used = 0);
    tally::add_used(&mut tally, counted);
    tally
}

/// Gives a tally the time and the values of `meter`, and keeps its usage.
pub(super) fn show_values(tally: &mut Tally, meter: &Tally) {
    tally.at_ms = meter.at_ms;
    for stand in &mut tally.stands {
        stand.value = stand_of(meter, stand.counter).map_or(stand.value, |shown| shown.value);
    }
}

impl MeterHistory {
    /// The last meter up to a time, read or typed.
    pub(super) fn last_until(&self, at_ms: u64) -> Option<LedgerMeter> {
        let read = self.read.iter().filter(|read| read.at_ms <= at_ms).max_by_key(|read| read.at_ms);
        self.typed.at(at_ms, read.cloned())
    }

    /// The first meter after a time, read or typed.
    pub(super) fn first_after(&self, at_ms: u64) -> Option<LedgerMeter> {
        let read = self.read.iter().filter(|read| read.at_ms > at_ms).min_by_key(|read| read.at_ms);
        self.typed.after(at_ms, read.cloned())
    }

    /// The last billed meter up to a time, with all pages that belong to this source by then as its usage.
    pub(crate) fn counted(&self, at_ms: u64) -> Option<LedgerMeter> {
        // The end of the time before placement `n`.
        let end_before = |n: usize| self.placements.get(n).map_or(at_ms, |next| next.meter.at_ms.min(at_ms));
        let first_meter = || self.first_after(end_before(0)).filter(|first| first.tally.at_ms <= at_ms);
        let mut counted = self.last_until(end_before(0)).or_else(first_meter)?;

        for (n, MachinePlacement { role, meter, previous, payer, .. }) in self.placements.iter().enumerate() {
            let mut pages = Pages::default();
            if *role == SourceRole::Holder && meter.at_ms <= at_ms {
                if *payer == GapPayer::Later {
                    // The difference is negative after a typed meter that was too high.
                    pages.add_shown(previous, meter, i128::MIN);
                }

                let end_ms = end_before(n + 1);
                if let Some(first) = self.first_after(meter.at_ms.saturating_sub(1))
                    && first.tally.at_ms <= end_ms
                    && let Some(last) = self.last_until(end_ms)
                {
                    if first.tally.at_ms > meter.at_ms {
                        // The placement's first reading was thinned out.
                        pages.add_shown(meter, &first.tally, 0);
                    }
                    pages.add_used(&first.tally, &last.tally);
                    counted = LedgerMeter {
                        tally: with_usage(&last.tally, &counted.tally),
                        is_typed: last.is_typed,
                    };
                }
            } else if *role == SourceRole::Former && *payer == GapPayer::Earlier && previous.at_ms <= at_ms {
                pages.add_shown(previous, meter, 0);
                show_values(&mut counted.tally, meter);
            }

            pages.add_to(&mut counted.tally);
        }
        Some(counted)
    }

    /// The start meter of a source without an earlier bill, whose pages count from `since_ms` on.
    pub(crate) fn start(&self, since_ms: u64) -> Option<LedgerMeter> {
        self.counted(since_ms).or_else(|| self.first_after(since_ms))
    }

    /// The imported meter up to which another tool has billed, unless the machine was placed before it.
    pub(crate) fn opening(&self) -> Option<&Tally> {
        self.typed
            .opening
            .as_ref()
            .filter(|opening| self.placements.first().is_none_or(|first| opening.at_ms < first.meter.at_ms))
    }
}
