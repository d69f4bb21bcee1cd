//! The entries of a source in a period, as a function of its meters, placements and contracts. No I/O.

use jiff::civil::Date;
use quire_proto::id::Millis;
use quire_proto::store::Tally;

use crate::billing::ledger::history::{MeterHistory, show_values, with_usage};
use crate::billing::ledger::typed_chain::MarkedTally;
use crate::billing::machine::placement::{GapPayer, MachinePlacement, SourceRole};
use crate::billing::pages::{AdjustedPages, BillingMeters, UsedCounters};
use crate::equipment::terms::{ContractState, ContractTerms};
use crate::model::period::{DAY_MS, Period};
use crate::model::tally::{self, stand_of};

/// An older meter does not tell what a machine showed when a contract was resumed.
const MAX_METER_AGE_MS: u64 = 3 * DAY_MS;

/// The pages between two meters of one source, under one placement, contract and customer.
#[derive(Clone, Debug)]
pub(crate) struct LedgerEntry {
    pub(crate) start: MarkedTally,
    pub(crate) end: MarkedTally,
    /// The part of the period in which this placement and this contract hold.
    pub(crate) span: Period,
    pub(crate) state: ContractState,
    /// The former customer that had the site when these pages were read, if its closing bill lacks them.
    pub(crate) late_customer: Option<i64>,
    pub(crate) meters: BillingMeters,
    /// The source's unclassified pages before `start`.
    pub(crate) unclassified_before: i64,
    pub(crate) adjusted: Option<AdjustedPages>,
    pub(crate) timing: EntryTiming,
}

/// What decides the days of an open entry, and the periods of its pages.
#[derive(Clone, Debug, Default)]
pub(crate) struct EntryTiming {
    /// The time in which the machine stands there under this contract, also before the period.
    pub(crate) held: Option<Period>,
    /// The day of an imported meter from before the period, if no bill has followed it.
    pub(crate) opening_day: Option<Date>,
    /// The source has been on a final bill.
    pub(crate) was_billed: bool,
    /// The final periods that got readings afterwards, each with what the source had counted by its end.
    pub(crate) late: Vec<(ClosedPeriod, Tally)>,
}

/// A final period of a site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClosedPeriod {
    pub(crate) period: Period,
    pub(crate) customer: i64,
}

/// A period of a site.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LedgerPeriod {
    pub(crate) period: Period,
    /// It follows the site's last final period.
    pub(crate) is_next: bool,
    /// It will be billed, unlike a range that a user chose.
    pub(crate) is_billed: bool,
    /// The time from which a source without a bill counts.
    pub(crate) since_ms: u64,
    /// When the customer's billing began.
    pub(crate) customer_since_ms: u64,
}

/// All that decides a source's entries. Its history has the readings around each time that is named here.
#[derive(Debug, Default)]
pub(crate) struct LedgerSource {
    pub(crate) history: MeterHistory,
    /// Where its last final entry ended, if the period is the next one.
    pub(crate) mark: Option<MarkedTally>,
    /// It is listed even without pages.
    pub(crate) is_expected: bool,
    pub(crate) meters: BillingMeters,
    pub(crate) adjusted: Option<AdjustedPages>,
    /// The earlier sales of its site in time order, each with the seller.
    pub(crate) sales: Vec<(u64, i64)>,
    /// The times in which its customer had no contract.
    pub(crate) gaps: Vec<Period>,
    /// The final periods in which it has readings that are on no bill, in time order.
    pub(crate) late: Vec<ClosedPeriod>,
}

/// A holder's first meter belongs to its own placement.
fn begins(placement: &MachinePlacement) -> u64 {
    placement.meter.at_ms.saturating_sub(u64::from(placement.role == SourceRole::Holder))
}

fn has_pages(from: &Tally, to: &Tally) -> bool {
    to.stands.iter().any(|stand| stand.used > stand_of(from, stand.counter).map_or(0, |before| before.used))
}

impl LedgerSource {
    /// The meter from which the period counts.
    fn start(&self, of: &LedgerPeriod) -> Option<MarkedTally> {
        let (history, mut since_ms) = (&self.history, of.since_ms);
        // A machine that came from another collector of the customer is due from then on, even if that is before this one's
        // billing began.
        if let Some(came) =
            history.placements.iter().find(|it| it.payer == GapPayer::Later && it.role == SourceRole::Holder)
            && of.is_next
            && came.meter.at_ms > of.customer_since_ms
            && history.placements[0].role != SourceRole::Former
        {
            since_ms = since_ms.min(begins(came));
        }
        let start = self.mark.clone().or_else(|| history.start(since_ms))?;
        // Another tool has billed all pages up to an opening meter, and none after it.
        Some(match history.opening().filter(|opening| of.is_billed || opening.at_ms <= of.period.to.0) {
            Some(opening) if self.mark.is_none() && of.is_next => (opening.clone(), true),
            Some(opening) if start.0.at_ms <= opening.at_ms => (tally::at_least(opening, &start.0), true),
            Some(opening) => (tally::at_least(&start.0, opening), start.1),
            None => start,
        })
    }

    /// Its terms, not managed while the customer had no contract. Without a recent meter, that time lasts until the next one.
    fn terms(&self) -> ContractTerms {
        let mut terms = self.history.terms.clone();
        for &Period { from, to } in &self.gaps {
            let came = self.history.placements.first().filter(|first| first.role == SourceRole::Holder);
            let last_ms = self.history.last_until(to.0).map(|last| last.0.at_ms);
            let until_ms = match last_ms.or(came.map(|came| came.previous.at_ms)) {
                Some(last_ms) if last_ms + MAX_METER_AGE_MS < to.0 => {
                    self.history.first_after(to.0).map_or(u64::MAX, |first| first.0.at_ms)
                }
                _ => to.0,
            };
            terms.suspend(from.0, until_ms);
        }
        terms
    }

    /// Its entries in time order. Those without pages are kept only if it is expected, and held the machine in the period.
    pub(crate) fn entries(&self, of: &LedgerPeriod) -> Vec<LedgerEntry> {
        let (history, period, terms) = (&self.history, of.period, self.terms());
        let Some(mut start) = self.start(of) else { return Vec::new() };
        let changes = terms.0.windows(2).filter(|pair| pair[0].1 != pair[1].1).map(|pair| pair[1].0);
        let ends =
            history.placements.iter().map(begins).chain(changes).chain(self.sales.iter().map(|sale| sale.0));
        let mut ends: Vec<u64> = ends.filter(|end| *end < period.to.0).chain([period.to.0]).collect();
        ends.sort_unstable();
        ends.dedup();
        if of.is_billed && history.opening().is_some_and(|opening| period.to.0 < opening.at_ms) {
            ends.clear();
        }
        let (mut entries, mut from_ms, first) =
            (Vec::new(), 0, self.adjusted.is_some().then(|| start.clone()));
        for end_ms in ends {
            let from_ms = std::mem::replace(&mut from_ms, end_ms);
            let Some((end, is_typed)) = history.counted(end_ms) else { continue };
            let placement = history.placements.iter().rfind(|it| begins(it) < end_ms);
            let is_holder = match placement {
                Some(placement) => placement.role == SourceRole::Holder,
                None => history.placements.first().is_none_or(|first| first.role == SourceRole::Former),
            };
            let state = terms.at(end_ms);
            let is_held = self.is_expected && is_holder && state != ContractState::Removed;
            let is_listed = is_held && end_ms > period.from.0;
            if !is_listed && !has_pages(&start.0, &end) {
                continue;
            }
            let is_new = |it: &&MachinePlacement| {
                is_holder
                    && begins(it) == from_ms
                    && (start.0.at_ms < it.meter.at_ms || from_ms >= period.from.0)
            };
            if let Some((placement, (first, is_typed))) =
                placement.filter(is_new).zip(history.first_after(from_ms))
            {
                let has_gap = placement.payer == GapPayer::Later;
                start = (with_usage(&first, &start.0), is_typed && !has_gap);
                show_values(&mut start.0, if has_gap { &placement.previous } else { &placement.meter });
            }
            // What was billed too much is a credit, which later pages use up.
            let end = (tally::at_least(&end, &start.0), is_typed);
            let from = Millis(from_ms).max(period.from);
            entries.push(LedgerEntry {
                span: Period { from, to: if is_listed { Millis(end_ms) } else { from } },
                late_customer: self.sales.iter().find(|sale| end_ms <= sale.0).map(|sale| sale.1),
                timing: self
                    .timing(of, is_held.then_some(Period { from: Millis(from_ms), to: Millis(end_ms) })),
                ..self.entry(std::mem::replace(&mut start, end.clone()), end, state)
            });
        }
        if let Some(first) = first {
            let own = |it: &LedgerEntry| it.state == ContractState::Managed && it.late_customer.is_none();
            let last = entries.iter().rposition(own).unwrap_or_else(|| {
                // At the period's first meter, which later readings do not move.
                entries.insert(0, self.entry(first.clone(), first, ContractState::Managed));
                0
            });
            entries[last].adjusted.clone_from(&self.adjusted);
        }
        entries
    }

    fn timing(&self, of: &LedgerPeriod, held: Option<Period>) -> EntryTiming {
        let was_billed = self.mark.is_some();
        let opening = self.history.opening().filter(|opening| opening.at_ms <= of.period.from.0);
        let opening_day = opening.and(self.history.typed.opening_day).filter(|_| of.is_next && !was_billed);

        let counted = |closed: &ClosedPeriod| Some((*closed, self.history.counted(closed.period.to.0)?.0));
        // The days after an imported meter belong to the first bill.
        let late = self.late.iter().filter(|_| opening_day.is_none()).filter_map(counted).collect();

        EntryTiming { held, opening_day, was_billed, late }
    }

    fn entry(&self, start: MarkedTally, end: MarkedTally, state: ContractState) -> LedgerEntry {
        let before = || UsedCounters::from(tally::used(&Tally::default(), &start.0)).unclassified;
        LedgerEntry {
            unclassified_before: self.meters.unclassified_as_mono.then(before).flatten().unwrap_or(0).max(0),
            start,
            end,
            span: Period { from: Millis(0), to: Millis(0) },
            state,
            late_customer: None,
            meters: self.meters,
            adjusted: None,
            timing: EntryTiming::default(),
        }
    }
}
