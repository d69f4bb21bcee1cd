//! Tallies of typed meters. No I/O.
//!
//! A typed meter counts on from the device's last reading before it.
//!
//! Typed meters are kept apart from readings, and change no stored tally. The device's next reading counts on from
//! the same earlier one, so it includes the typed pages and does not add to them. Only where readings cannot show
//! those pages (before the first one, and across a counter reset) are they added to all later tallies. A restarted
//! meter also takes back what the readings counted for the step to its values.
//!
//! If only a typed meter is evidence that pages were printed, and they are implausibly many, they are withheld until a
//! user decides.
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

/// The tally of a read or a typed meter.
#[derive(Clone, Debug)]
pub(crate) struct LedgerMeter {
    pub(crate) tally: Tally,
    pub(crate) is_typed: bool,
}

impl LedgerMeter {
    fn read(tally: Tally) -> Self {
        LedgerMeter { tally, is_typed: false }
    }

    pub(super) fn typed(tally: Tally) -> Self {
        LedgerMeter { tally, is_typed: true }
    }

    pub(super) fn decode(stored: &[u8], is_typed: bool) -> Self {
        LedgerMeter { tally: tally::decode(stored), is_typed }
    }
}

/// A correction of the usage in all tallies from the time of `added` on.
#[derive(Debug)]
struct UsageOffset {
    added: Tally,
    deducted: Tally,
}

/// The tallies of the readings around a *gap*: the typed meters between two consecutive readings.
struct GapReadings {
    earlier: Option<Tally>,
    later: Option<Tally>,
    /// The reading after `later`, which confirms a reset.
    confirming: Option<Tally>,
}

impl GapReadings {
    fn around(row: &TypedMeterFacts) -> Self {
        GapReadings {
            earlier: row.earlier.as_deref().map(tally::decode),
            later: row.later.as_deref().map(tally::decode),
            confirming: row.confirming.as_deref().map(tally::decode),
        }
    }
}

/// The typed meters of one device as tallies.
#[derive(Debug, Default)]
pub(crate) struct TypedChain {
    /// In time order.
    pub(crate) tallies: Vec<Tally>,
    offsets: Vec<UsageOffset>,
    /// The imported meter, whose usage is all that another tool has billed.
    pub(super) opening: Option<Tally>,
    /// The day that the import gave for it.
    pub(super) opening_day: Option<Date>,
    /// The oldest pages that wait for a decision.
    pub(crate) withheld: Option<WithheldPages>,
}

impl TypedChain {
    /// Whether the step from a typed meter to the next values counts as pages. An implausible step does not, unless a user has
    /// accepted it: a digit that the meter lacks would pass for printed pages. It records an undecided step in `withheld`.
    fn counts_step(
        &mut self,
        row: &TypedMeterFacts,
        typed: &Tally,
        next: [Option<u64>; 3],
        until_ms: u64,
    ) -> bool {
        let steps = (0..)
            .zip(next)
            .filter_map(|(counter, value)| value?.checked_sub(stand_of(typed, counter)?.value));
        let pages = steps.max().unwrap_or(0);

        let at_default_rate = until_ms.saturating_sub(typed.at_ms).div_ceil(DAY_MS) * DEFAULT_PAGES_PER_DAY;
        let at_own_rate =
            self.tallies.first().and_then(|first| tally::expected_pages(typed, first.at_ms, until_ms));
        let expected = at_default_rate.max(at_own_rate.unwrap_or(0));
        if row.next_payer == GapPayer::Later as i64 || !is_unusual(pages, expected) {
            return true;
        }

        if row.next_payer == GapPayer::Undecided as i64 {
            self.withheld.get_or_insert(WithheldPages { at_ms: typed.at_ms, pages });
        }
        false
    }

    /// Adds the meters that were typed between two readings. `gap` is not empty.
    pub(super) fn add_gap(&mut self, gap: &[TypedMeterFacts]) {
        let readings = GapReadings::around(&gap[0]);
        let gap_start = self.tallies.len();
        let (base, last) = self.push_uncapped(gap, readings.earlier.as_ref());
        let (cap, to_raise) = self.find_cap(gap, &readings, base, last);

        for (row, mut typed) in gap.iter().zip(self.tallies.split_off(gap_start)) {
            let uncapped = (row.opening == 1).then(|| typed.clone());
            for stand in &mut typed.stands {
                stand.used = stand.used.min(stand_of(&cap, stand.counter).map_or(u64::MAX, |cap| cap.used));
            }
            if let Some(uncapped) = uncapped {
                self.set_opening(row, &uncapped, &typed, &readings);
            }
            self.tallies.push(self.with_offsets(typed));
        }

        // Later tallies gain what that reading lacks of the cap. After a restart, they also lose what it has beyond the cap.
        if let Some(reading) = to_raise {
            let mut added = Tally { at_ms: readings.later.as_ref().map_or(0, |later| later.at_ms), ..cap };
            let mut deducted = if has_restart(gap) { reading.clone() } else { Tally::default() };
            tally::deduct_from(&mut added.clone(), &mut deducted);
            tally::deduct_from(&mut reading.clone(), &mut added);
            self.offsets.push(UsageOffset { added, deducted });
        }
    }

    /// Appends the tallies of a gap's meters, regardless of later readings. Returns the base from which the last one counts on,
    /// and that last tally.
    fn push_uncapped(&mut self, gap: &[TypedMeterFacts], earlier: Option<&Tally>) -> (Tally, Tally) {
        let mut base = earlier.cloned().unwrap_or_default();
        let mut last = base.clone();

        for (n, row) in gap.iter().enumerate() {
            let values = [Some(row.total), row.mono, row.color].map(|value| value.map(uint));
            // A user has confirmed other steps between typed meters, but nobody has checked an imported one.
            let opening = gap[..n].last().filter(|before| before.opening == 1 && earlier.is_none());
            if row.restarted == 1 {
                base = restart(&last, values, 1);
            } else if let Some(opening) = opening
                && !self.counts_step(opening, &last, values, uint(row.at_ms))
            {
                base = restart(&last, values, 0);
            }

            last = count_on(&mut base, values, uint(row.at_ms));
            self.tallies.push(last.clone());
        }
        (base, last)
    }

    /// Returns the most that a gap's typed meters may count. If the readings cannot show those pages, it also returns the reading
    /// whose tally must be raised to that cap. `base` and `last` are the result of [`Self::push_uncapped`].
    fn find_cap<'a>(
        &mut self,
        gap: &[TypedMeterFacts],
        readings: &'a GapReadings,
        mut base: Tally,
        last: Tally,
    ) -> (Tally, Option<&'a Tally>) {
        let mut continue_to = |read: &Tally, last: Tally, base: &mut Tally| {
            let values = tally::main_values(read);
            let is_counted = self.counts_step(&gap[gap.len() - 1], &last, values, read.at_ms);
            if is_counted { count_on(base, values, 0) } else { last }
        };

        match (&readings.earlier, &readings.later, &readings.confirming) {
            (_, None, _) => (last, None),
            // The meters were typed before the first reading.
            (None, Some(first), second) => {
                // A device that is starting may report 0.
                let first = second.as_ref().filter(|_| total_value(first) == 0).unwrap_or(first);
                let continues = total_value(first) >= total_value(&base);
                (if continues { continue_to(first, last, &mut base) } else { last }, Some(first))
            }
            (Some(earlier), Some(first), second) if has_restart(gap) => {
                // A tally shows the old count until a second reading confirms the new one.
                let old_total = total_value(earlier);
                let is_new = |read: &&Tally| {
                    total_epoch(read) != total_epoch(earlier) || total_value(read) != old_total
                };
                match [first].into_iter().chain(second).find(is_new) {
                    // The old count was entered again.
                    Some(new) if total_value(&base) < old_total && old_total <= total_value(new) => {
                        (first.clone(), None)
                    }
                    Some(new) if total_value(new) >= total_value(&base) => {
                        (continue_to(new, last, &mut base), Some(new))
                    }
                    _ => (last, Some(first)),
                }
            }
            // The counter was reset between the readings.
            (Some(earlier), Some(first), Some(second))
                if total_epoch(second) > total_epoch(earlier)
                    && total_value(second) < total_value(earlier) =>
            {
                (last, Some(first))
            }
            // The next reading includes the typed pages.
            (Some(_), Some(first), _) => (first.clone(), None),
        }
    }

    /// Sets the opening meter. Its values decide what is billed, because its time may be off or only a day: what the reading
    /// before it shows beyond them is still due, and what the reading after it lacks is a credit. If more than a tenth is
    /// lacking, the counter was reset.
    fn set_opening(
        &mut self,
        row: &TypedMeterFacts,
        uncapped: &Tally,
        typed: &Tally,
        readings: &GapReadings,
    ) {
        let earlier = readings.earlier.as_ref();
        let later = readings.later.as_ref();

        let mut opening = typed.clone();
        let mut due = Tally { at_ms: typed.at_ms + 1, ..Tally::default() };
        for (stand, uncapped) in opening.stands.iter_mut().zip(&uncapped.stands) {
            let before = earlier.and_then(|read| stand_of(read, stand.counter)).map(|read| read.value);
            let after = later.and_then(|read| stand_of(read, stand.counter)).map(|read| read.value);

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

        let is_due = earlier.is_none_or(|read| {
            self.counts_step(row, typed, tally::main_values(read), typed.at_ms + OPENING_SLACK_MS)
        });
        if is_due {
            self.offsets.push(UsageOffset { added: due, deducted: Tally::default() });
        }
    }

    fn with_offsets(&self, mut tally: Tally) -> Tally {
        let at_ms = tally.at_ms;
        for offset in self.offsets.iter().filter(|offset| offset.added.at_ms <= at_ms) {
            tally::add_used(&mut tally, &offset.added);
            tally::deduct_from(&mut offset.deducted.clone(), &mut tally);
        }
        tally
    }

    /// The latest meter up to `at_ms`, among the typed ones and the reading `read`.
    pub(crate) fn at(&self, at_ms: u64, read: Option<Tally>) -> Option<LedgerMeter> {
        let read =
            read.filter(|read| read.at_ms <= at_ms).map(|read| LedgerMeter::read(self.with_offsets(read)));
        let typed = self.tallies.iter().rfind(|typed| typed.at_ms <= at_ms).cloned().map(LedgerMeter::typed);

        read.into_iter().chain(typed).max_by_key(|meter| meter.tally.at_ms)
    }

    /// The earliest meter after `at_ms`, among the typed ones and the reading `read`.
    pub(crate) fn after(&self, at_ms: u64, read: Option<Tally>) -> Option<LedgerMeter> {
        let read = read.map(|read| LedgerMeter::read(self.with_offsets(read)));
        let typed = self.tallies.iter().find(|typed| typed.at_ms > at_ms).cloned().map(LedgerMeter::typed);

        read.into_iter().chain(typed).min_by_key(|meter| meter.tally.at_ms)
    }
}

fn has_restart(gap: &[TypedMeterFacts]) -> bool {
    gap.iter().any(|row| row.restarted == 1)
}

fn total_value(tally: &Tally) -> u64 {
    stand_of(tally, TOTAL).map_or(0, |total| total.value)
}

fn total_epoch(tally: &Tally) -> u32 {
    stand_of(tally, TOTAL).map_or(0, |total| total.epoch)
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
        stand.used = stand.used.saturating_add(value.saturating_sub(stand.value));
        stand.value = value;
    }

    units::book_typed(&mut tally, base);
    tally
}

/// A copy of `last` whose counters keep their usage, show `values`, and are `epochs` epochs later.
fn restart(last: &Tally, values: [Option<u64>; 3], epochs: u32) -> Tally {
    let mut tally = last.clone();
    for stand in &mut tally.stands {
        if let Some(Some(value)) = values.get(stand.counter as usize) {
            stand.value = *value;
            stand.epoch = stand.epoch.saturating_add(epochs);
            stand.wraps = 0;
        }
    }
    tally
}
