//! Tallies of typed meters. No I/O.
//!
//! A typed meter counts on from the device's last reading before it.
//!
//! Typed meters are kept apart from readings, and change no stored tally. The device's next reading counts on from
//! the same earlier one, so it includes the typed pages and does not add to them. Only where readings cannot show
//! those pages (before the first one, and across a counter reset) are they added to all later tallies. A restarted
//! meter also takes back what the readings counted for the step to its values.
//!
//! Where only a typed meter says that pages were printed, implausibly many wait for a person.
//!
//! Invariant: no page is counted twice. A typed meter counts no more than the next reading shows, and what was
//! billed beyond that is a credit.

use jiff::civil::Date;
use quire_proto::store::{Stand, Tally};

use crate::billing::machine::placement::GapPayer;
use crate::billing::typed_input::{DEFAULT_PAGES_PER_DAY, is_unusual};
use crate::database::uint;
use crate::model::period::DAY_MS;
use crate::model::tally::{self, TOTAL, stand_of, stand_or_insert};
use crate::model::units;

/// By how much the day of an opening meter may be off.
const OPENING_SLACK_MS: u64 = 7 * DAY_MS;

/// A typed meter, with the tally of the reading before it and of the two after it.
#[derive(sqlx::FromRow)]
pub(super) struct TypedMeterFacts {
    pub(super) device: String,
    day: String,
    at_ms: i64,
    total: i64,
    mono: Option<i64>,
    color: Option<i64>,
    restarted: i64,
    opening: i64,
    next_payer: i64,
    pub(super) earlier: Option<Vec<u8>>,
    later: Option<Vec<u8>>,
    confirming: Option<Vec<u8>>,
}

/// Implausibly many pages after a typed meter, which are not counted until a user decides.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WithheldPages {
    /// The time of that meter.
    pub(crate) at_ms: u64,
    pub(crate) pages: u64,
}

/// A tally, and whether it is of a typed meter.
pub(crate) type MarkedTally = (Tally, bool);

/// The typed meters of one device as tallies.
#[derive(Debug, Default)]
pub(crate) struct TypedChain {
    /// In time order.
    pub(crate) tallies: Vec<Tally>,
    /// The usage to add to the readings from its time on, and the usage to deduct from them.
    offsets: Vec<(Tally, Tally)>,
    /// The imported meter, whose usage is all that another tool has billed.
    pub(super) opening: Option<Tally>,
    /// The day that the import gave for it.
    pub(super) opening_day: Option<Date>,
    /// The oldest pages that wait for a decision.
    pub(crate) withheld: Option<WithheldPages>,
}

impl TypedChain {
    /// Whether the step from a typed meter to the next values counts. A digit that the meter lacks would pass for printed pages.
    fn counts_step(
        &mut self,
        (row, typed): (&TypedMeterFacts, &Tally),
        next: [Option<u64>; 3],
        until_ms: u64,
    ) -> bool {
        let steps = (0..)
            .zip(next)
            .filter_map(|(counter, value)| value?.checked_sub(stand_of(typed, counter)?.value));
        let pages = steps.max().unwrap_or(0);
        let usual = until_ms.saturating_sub(typed.at_ms).div_ceil(DAY_MS) * DEFAULT_PAGES_PER_DAY;
        let own = self.tallies.first().and_then(|first| tally::expected_pages(typed, first.at_ms, until_ms));
        if row.next_payer == GapPayer::Later as i64 || !is_unusual(pages, usual.max(own.unwrap_or(0))) {
            return true;
        }
        if row.next_payer == GapPayer::Undecided as i64 {
            self.withheld.get_or_insert(WithheldPages { at_ms: typed.at_ms, pages });
        }
        false
    }

    /// Adds the meters that were typed between two readings. `gap` is not empty.
    pub(super) fn add_gap(&mut self, gap: &[TypedMeterFacts]) {
        let [earlier, later, confirming] =
            [&gap[0].earlier, &gap[0].later, &gap[0].confirming].map(|it| it.as_deref().map(tally::decode));
        let mut base = earlier.clone().unwrap_or_default();
        let (mut last, known) = (base.clone(), self.tallies.len());
        for (n, row) in gap.iter().enumerate() {
            let values = [Some(row.total), row.mono, row.color].map(|value| value.map(uint));
            // A user has confirmed other steps between typed meters, but nobody has checked an imported one.
            let opening = gap[..n].last().filter(|before| before.opening == 1 && earlier.is_none());
            if row.restarted == 1 {
                base = restart(&last, values, 1);
            } else if opening
                .is_some_and(|opening| !self.counts_step((opening, &last), values, uint(row.at_ms)))
            {
                base = restart(&last, values, 0);
            }
            last = count_on(&mut base, values, uint(row.at_ms));
            self.tallies.push(last.clone());
        }
        let mut continue_to = |read: &Tally, last: Tally, base: &mut Tally| match self.counts_step(
            (&gap[gap.len() - 1], &last),
            tally::main_values(read),
            read.at_ms,
        ) {
            true => count_on(base, tally::main_values(read), 0),
            false => last,
        };
        let total = |tally: &Tally| stand_of(tally, TOTAL).map_or((0, 0), |total| (total.epoch, total.value));
        let is_restarted = gap.iter().any(|row| row.restarted == 1);
        // The most that the typed meters may count, and the reading whose tally is raised to that.
        let (most, raised) = match (&earlier, &later, &confirming) {
            (_, None, _) => (last, None),
            (None, Some(first), second) => {
                // A device that is starting may report 0.
                let first = second.as_ref().filter(|_| total(first).1 == 0).unwrap_or(first);
                let continues = total(first).1 >= total(&base).1;
                (if continues { continue_to(first, last, &mut base) } else { last }, Some(first))
            }
            (Some(earlier), Some(first), second) if is_restarted => {
                // A tally shows the old count until a second reading confirms the new one.
                let is_new = |it: &&Tally| total(it) != total(earlier);
                match [first].into_iter().chain(second).find(is_new) {
                    // The old count was entered again.
                    Some(new) if total(&base).1 < total(earlier).1 && total(earlier).1 <= total(new).1 => {
                        (first.clone(), None)
                    }
                    Some(new) if total(new).1 >= total(&base).1 => {
                        (continue_to(new, last, &mut base), Some(new))
                    }
                    _ => (last, Some(first)),
                }
            }
            (Some(earlier), Some(first), Some(second))
                if total(second).0 > total(earlier).0 && total(second).1 < total(earlier).1 =>
            {
                (last, Some(first))
            }
            (Some(_), Some(first), _) => (first.clone(), None),
        };
        for (row, mut typed) in gap.iter().zip(self.tallies.split_off(known)) {
            let uncapped = (row.opening == 1).then(|| typed.clone());
            for stand in &mut typed.stands {
                stand.used =
                    stand.used.min(stand_of(&most, stand.counter).map_or(u64::MAX, |most| most.used));
            }
            if let Some(uncapped) = uncapped {
                self.open_at(row, [&uncapped, &typed], [earlier.as_ref(), later.as_ref()]);
            }
            self.tallies.push(self.with_offsets(typed));
        }
        if let Some(raised) = raised {
            let mut offset = Tally { at_ms: later.as_ref().map_or(0, |later| later.at_ms), ..most };
            let mut surplus = if is_restarted { raised.clone() } else { Tally::default() };
            tally::deduct_from(&mut offset.clone(), &mut surplus);
            tally::deduct_from(&mut raised.clone(), &mut offset);
            self.offsets.push((offset, surplus));
        }
    }

    /// Sets the opening meter. Its values decide what is billed, because its time may be off or only a day: what the reading
    /// before it shows beyond them is still due, and what the reading after it lacks is a credit. If more than a tenth is
    /// lacking, the counter was reset.
    fn open_at(
        &mut self,
        row: &TypedMeterFacts,
        [uncapped, typed]: [&Tally; 2],
        [earlier, later]: [Option<&Tally>; 2],
    ) {
        let (mut opening, mut due) = (typed.clone(), Tally { at_ms: typed.at_ms + 1, ..Tally::default() });
        for (stand, uncapped) in opening.stands.iter_mut().zip(&uncapped.stands) {
            let [before, after] = [earlier, later].map(|read| Some(stand_of(read?, stand.counter)?.value));
            let credit = match before {
                Some(_) => uncapped.used - stand.used,
                None => after.map_or(0, |after| stand.value.saturating_sub(after)),
            };
            if credit <= stand.value / 10 {
                stand.used = stand.used.saturating_add(credit);
            }
            if let Some(before) = before.filter(|before| *before > stand.value) {
                stand_or_insert(&mut due, stand).used = before - stand.value;
            }
        }
        self.opening = Some(self.with_offsets(opening));
        self.opening_day = row.day.parse().ok();
        if earlier.is_none_or(|read| {
            self.counts_step((row, typed), tally::main_values(read), typed.at_ms + OPENING_SLACK_MS)
        }) {
            self.offsets.push((due, Tally::default()));
        }
    }

    fn with_offsets(&self, mut tally: Tally) -> Tally {
        let at_ms = tally.at_ms;
        for (more, less) in self.offsets.iter().filter(|offset| offset.0.at_ms <= at_ms) {
            tally::add_used(&mut tally, more);
            tally::deduct_from(&mut less.clone(), &mut tally);
        }
        tally
    }

    /// The latest tally up to `at_ms`, of the typed ones and that of a reading.
    pub(crate) fn at(&self, at_ms: u64, read: Option<Tally>) -> Option<MarkedTally> {
        let read = read.filter(|read| read.at_ms <= at_ms).map(|read| (self.with_offsets(read), false));
        let typed =
            self.tallies.iter().rfind(|typed| typed.at_ms <= at_ms).map(|typed| (typed.clone(), true));
        read.into_iter().chain(typed).max_by_key(|(tally, _)| tally.at_ms)
    }

    /// The earliest tally after `at_ms`, in the same way.
    pub(crate) fn after(&self, at_ms: u64, read: Option<Tally>) -> Option<MarkedTally> {
        let read = read.map(|read| (self.with_offsets(read), false));
        let typed = self.tallies.iter().find(|typed| typed.at_ms > at_ms).map(|typed| (typed.clone(), true));
        read.into_iter().chain(typed).min_by_key(|(tally, _)| tally.at_ms)
    }
}

/// The tally at which total, mono and colour show `values`. A counter that `base` lacks begins there.
fn count_on(base: &mut Tally, values: [Option<u64>; 3], at_ms: u64) -> Tally {
    let known = || (0..).zip(values).filter_map(|(counter, value)| Some((counter, value?)));
    for (counter, value) in known() {
        stand_or_insert(base, &Stand { counter, value, epoch: 1, ..Stand::default() });
    }
    let mut tally = Tally { at_ms, ..base.clone() };
    for (counter, value) in known() {
        let stand = stand_or_insert(&mut tally, &Stand { counter, ..Stand::default() });
        (stand.used, stand.value) = (stand.used.saturating_add(value.saturating_sub(stand.value)), value);
    }
    units::book_typed(&mut tally, base);
    tally
}

/// The usage of `last`, with counters that go on from `values`, so many `epochs` later.
fn restart(last: &Tally, values: [Option<u64>; 3], epochs: u32) -> Tally {
    let mut tally = last.clone();
    for stand in &mut tally.stands {
        if let Some(Some(value)) = values.get(stand.counter as usize) {
            (stand.value, stand.epoch, stand.wraps) = (*value, stand.epoch.saturating_add(epochs), 0);
        }
    }
    tally
}
