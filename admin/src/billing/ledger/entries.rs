//! The entries of a source in a period, as a function of its meters, placements and contracts. No I/O.

use jiff::civil::Date;
use quire_proto::id::Millis;
use quire_proto::store::Tally;

use crate::billing::calendar::ClosedSale;
use crate::billing::ledger::history::{MeterHistory, show_values, with_usage};
use crate::billing::ledger::typed_chain::LedgerMeter;
use crate::billing::machine::placement::{GapPayer, MachinePlacement, SourceRole};
use crate::billing::pages::{AdjustedPages, BillingMeters, UsedCounters};
use crate::equipment::terms::{ContractState, ContractTerms};
use crate::model::CustomerKey;
use crate::model::period::{DAY_MS, Period};
use crate::model::tally::{self, stand_of};

/// A meter older than this is no evidence of what a machine showed when a contract was resumed.
const MAX_METER_AGE_MS: u64 = 3 * DAY_MS;

/// The pages between two meters of one source, under one placement, contract and customer.
#[derive(Clone, Debug)]
pub(crate) struct LedgerEntry {
    pub(crate) start: LedgerMeter,
    pub(crate) end: LedgerMeter,
    /// The part of the period in which this placement and this contract hold.
    pub(crate) span: Period,
    pub(crate) state: ContractState,
    /// The former customer that had the site when these pages were read, if its closing bill lacks them.
    pub(crate) late_customer: Option<CustomerKey>,
    pub(crate) meters: BillingMeters,
    /// The source's unclassified pages before `start`.
    pub(crate) unclassified_before: i64,
    pub(crate) adjusted: Option<AdjustedPages>,
    pub(crate) timing: EntryTiming,
}

/// The facts that decide the days of an open entry, and the periods to which its pages belong.
#[derive(Clone, Debug, Default)]
pub(crate) struct EntryTiming {
    /// The time in which the machine is placed at this source under this contract. It may begin before the period.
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
    pub(crate) customer: CustomerKey,
}

/// The period for which entries are computed.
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

/// All input for a source's entries. `history` must have the readings around each time that the other fields name.
#[derive(Debug, Default)]
pub(crate) struct LedgerSource {
    pub(crate) history: MeterHistory,
    /// Where its last final entry ended, if the period is the next one.
    pub(crate) mark: Option<LedgerMeter>,
    /// It is listed even without pages.
    pub(crate) is_expected: bool,
    pub(crate) meters: BillingMeters,
    pub(crate) adjusted: Option<AdjustedPages>,
    /// The earlier sales of its site, in time order.
    pub(crate) sales: Vec<ClosedSale>,
    /// The times in which its customer had no contract.
    pub(crate) gaps: Vec<Period>,
    /// The final periods in which it has readings that are on no bill, in time order.
    pub(crate) late: Vec<ClosedPeriod>,
}

/// The exclusive start of a placement. A holder's is just before its first meter, so that this meter belongs to the placement.
fn begins_ms(placement: &MachinePlacement) -> u64 {
    placement.meter.at_ms.saturating_sub(u64::from(placement.role == SourceRole::Holder))
}

fn has_pages(from: &Tally, to: &Tally) -> bool {
    to.stands.iter().any(|stand| stand.used > stand_of(from, stand.counter).map_or(0, |before| before.used))
}

/// The start meter of an entry with which a holder's placement begins. It shows the placement's values, and carries the usage of
/// `counted`. `first` is the source's first meter in the placement.
fn placement_start(placement: &MachinePlacement, first: &LedgerMeter, counted: &Tally) -> LedgerMeter {
    // A holder that pays the pages since the previous placement starts at that placement's last meter.
    let pays_gap = placement.payer == GapPayer::Later;

    let mut tally = with_usage(&first.tally, counted);
    show_values(&mut tally, if pays_gap { &placement.previous } else { &placement.meter });
    LedgerMeter { tally, is_typed: first.is_typed && !pays_gap }
}

impl LedgerSource {
    /// The meter from which the period counts.
    fn start(&self, ledger_period: &LedgerPeriod) -> Option<LedgerMeter> {
        let LedgerPeriod { period, is_next, is_billed, mut since_ms, customer_since_ms } = *ledger_period;
        let placements = &self.history.placements;

        // A machine that came from another collector of the customer is due from then on, even if that is before this one's
        // billing began.
        let arrival = placements
            .iter()
            .find(|placement| placement.payer == GapPayer::Later && placement.role == SourceRole::Holder);
        if let Some(arrival) = arrival
            && is_next
            && arrival.meter.at_ms > customer_since_ms
            && placements[0].role != SourceRole::Former
        {
            since_ms = since_ms.min(begins_ms(arrival));
        }
        let start = self.mark.clone().or_else(|| self.history.start(since_ms))?;

        // Another tool has billed all pages up to an opening meter, and none after it.
        Some(match self.history.opening().filter(|opening| is_billed || opening.at_ms <= period.to.0) {
            Some(opening) if self.mark.is_none() && is_next => LedgerMeter::typed(opening.clone()),
            Some(opening) if start.tally.at_ms <= opening.at_ms => {
                LedgerMeter::typed(tally::at_least(opening, &start.tally))
            }
            Some(opening) => {
                LedgerMeter { tally: tally::at_least(&start.tally, opening), is_typed: start.is_typed }
            }
            None => start,
        })
    }

    /// The source's terms, with "not managed" for each time in which the customer had no contract. If there is no
    /// recent meter when the contract resumes, that time lasts until the next meter.
    fn terms(&self) -> ContractTerms {
        let mut terms = self.history.terms.clone();
        for &Period { from, to } in &self.gaps {
            let arrival = self.history.placements.first().filter(|first| first.role == SourceRole::Holder);
            let last_ms = self.history.last_until(to.0).map(|last| last.tally.at_ms);
            let until_ms = match last_ms.or(arrival.map(|arrival| arrival.previous.at_ms)) {
                Some(last_ms) if last_ms + MAX_METER_AGE_MS < to.0 => {
                    self.history.first_after(to.0).map_or(u64::MAX, |first| first.tally.at_ms)
                }
                _ => to.0,
            };
            terms.suspend(from.0, until_ms);
        }
        terms
    }

    /// The times at which entries end, in order: each change of placement, contract or customer, and the period's end.
    fn entry_ends(&self, ledger_period: &LedgerPeriod, terms: &ContractTerms) -> Vec<u64> {
        let until_ms = ledger_period.period.to.0;
        // Another tool has billed the periods before an opening meter.
        if ledger_period.is_billed && self.history.opening().is_some_and(|opening| until_ms < opening.at_ms) {
            return Vec::new();
        }

        let placements = self.history.placements.iter().map(begins_ms);
        let contract_changes = terms.0.windows(2).filter(|pair| pair[0].1 != pair[1].1).map(|pair| pair[1].0);
        let sales = self.sales.iter().map(|sale| sale.at_ms);
        let changes = placements.chain(contract_changes).chain(sales);

        let mut ends: Vec<u64> = changes.filter(|at_ms| *at_ms < until_ms).chain([until_ms]).collect();
        ends.sort_unstable();
        ends.dedup();
        ends
    }

    /// The source's entries in time order. One without pages is kept only if the source is expected, and held the machine in
    /// the period.
    pub(crate) fn entries(&self, ledger_period: &LedgerPeriod) -> Vec<LedgerEntry> {
        let period = ledger_period.period;
        let placements = &self.history.placements;
        let terms = self.terms();
        let Some(mut start) = self.start(ledger_period) else { return Vec::new() };
        let adjustment_meter = self.adjusted.is_some().then(|| start.clone());

        let mut entries = Vec::new();
        let mut previous_end_ms = 0;
        for end_ms in self.entry_ends(ledger_period, &terms) {
            let from_ms = std::mem::replace(&mut previous_end_ms, end_ms);
            let Some(counted) = self.history.counted(end_ms) else { continue };

            let placement = placements.iter().rfind(|placement| begins_ms(placement) < end_ms);
            let is_holder = match placement {
                Some(placement) => placement.role == SourceRole::Holder,
                None => placements.first().is_none_or(|first| first.role == SourceRole::Former),
            };
            let state = terms.at(end_ms);
            let is_held = self.is_expected && is_holder && state != ContractState::Removed;
            let is_listed = is_held && end_ms > period.from.0;
            if !is_listed && !has_pages(&start.tally, &counted.tally) {
                continue;
            }

            if let Some(placement) = placement
                && is_holder
                && begins_ms(placement) == from_ms
                && (start.tally.at_ms < placement.meter.at_ms || from_ms >= period.from.0)
                && let Some(first) = self.history.first_after(from_ms)
            {
                start = placement_start(placement, &first, &start.tally);
            }
            // What was billed too much is a credit, which later pages use up.
            let end = LedgerMeter {
                tally: tally::at_least(&counted.tally, &start.tally),
                is_typed: counted.is_typed,
            };

            let from = Millis(from_ms).max(period.from);
            let held = is_held.then_some(Period { from: Millis(from_ms), to: Millis(end_ms) });
            let entry_start = std::mem::replace(&mut start, end.clone());
            entries.push(LedgerEntry {
                span: Period { from, to: if is_listed { Millis(end_ms) } else { from } },
                late_customer: self.sales.iter().find(|sale| end_ms <= sale.at_ms).map(|sale| sale.seller),
                timing: self.timing(ledger_period, held),
                ..self.entry(entry_start, end, state)
            });
        }

        if let Some(first_meter) = adjustment_meter {
            self.attach_adjustment(&mut entries, first_meter);
        }
        entries
    }

    /// Puts the adjustments on the last managed entry of the period's own customer. If there is none, it adds an entry without
    /// pages at the period's first meter, which later readings do not move.
    fn attach_adjustment(&self, entries: &mut Vec<LedgerEntry>, first_meter: LedgerMeter) {
        let is_own =
            |entry: &LedgerEntry| entry.state == ContractState::Managed && entry.late_customer.is_none();
        let position = entries.iter().rposition(is_own);
        if position.is_none() {
            entries.insert(0, self.entry(first_meter.clone(), first_meter, ContractState::Managed));
        }

        entries[position.unwrap_or(0)].adjusted.clone_from(&self.adjusted);
    }

    fn timing(&self, ledger_period: &LedgerPeriod, held: Option<Period>) -> EntryTiming {
        let was_billed = self.mark.is_some();
        let is_first_bill = ledger_period.is_next && !was_billed;
        let has_opening =
            self.history.opening().is_some_and(|opening| opening.at_ms <= ledger_period.period.from.0);
        let opening_day = if is_first_bill && has_opening { self.history.typed.opening_day } else { None };

        let with_counted =
            |closed: &ClosedPeriod| Some((*closed, self.history.counted(closed.period.to.0)?.tally));
        // The days after an imported meter belong to the first bill.
        let late = if opening_day.is_some() {
            Vec::new()
        } else {
            self.late.iter().filter_map(with_counted).collect()
        };

        EntryTiming { held, opening_day, was_billed, late }
    }

    fn entry(&self, start: LedgerMeter, end: LedgerMeter, state: ContractState) -> LedgerEntry {
        let unclassified_before = if self.meters.bills_unclassified() {
            UsedCounters::from(tally::used(&Tally::default(), &start.tally)).unclassified.unwrap_or(0).max(0)
        } else {
            0
        };

        LedgerEntry {
            unclassified_before,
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
