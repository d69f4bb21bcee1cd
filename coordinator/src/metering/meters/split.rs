//! A change of the source of mono and colour, from cluster version 15 on. Large pages follow the same rules.
//!
//! Two splits can both be true and still differ, for example in their two-colour pages. Both parts therefore change with
//! one reading, and continue their epochs. The total says how many pages were printed since the last split. Where no counter
//! shows their colour, they are divided in the ratio of the new split.
//!
//! Invariant: across a change, mono and colour together count each of the total's pages once.

use quire_proto::reading::CounterField;
use quire_proto::store::{EventRow, Meter};

use super::{
    CounterSample, CounterSamples, OutrankedValue, READ_TOLERANCE, SOURCE_TIMEOUT_MS, confirmed_state,
    counter_event, forget_jump, is_plausible, rebase, revert_tentative_epoch, stable_source, usage,
};

/// The kind of event for a counter that has another source.
pub const SOURCE_EVENT: &str = "counter-source";
/// The kind of event for a mono or colour counter that continues the other one's count.
pub const SWAP_EVENT: &str = "counter-swap";

/// A total and its two parts.
#[derive(Clone, Copy)]
pub(super) struct SplitFields {
    total: CounterField,
    /// Mono and colour.
    pub(super) parts: [CounterField; 2],
}

pub(super) const ALL_PAGES: SplitFields =
    SplitFields { total: CounterField::Total, parts: [CounterField::Mono, CounterField::Color] };
pub(super) const LARGE_PAGES: SplitFields =
    SplitFields { total: CounterField::Large, parts: [CounterField::LargeMono, CounterField::LargeColor] };

pub(super) fn meter_of(meters: &[Meter], field: CounterField) -> Option<&Meter> {
    meters.iter().find(|meter| meter.field == field.name())
}

fn meter_mut(meters: &mut [Meter], field: CounterField) -> Option<&mut Meter> {
    meters.iter_mut().find(|meter| meter.field == field.name())
}

impl SplitFields {
    /// Whether a part comes from another source than its meter has.
    pub(super) fn has_new_source(self, meters: &[Meter], samples: &CounterSamples<'_>) -> bool {
        self.parts.into_iter().any(|field| {
            let Some(sample) = samples[field as usize] else { return false };
            meter_of(meters, field).is_some_and(|meter| !sample.has_same_source(meter))
        })
    }

    /// The usage of the total less that of its parts.
    fn unclassified(self, meters: &[Meter]) -> i128 {
        let used = |field| i128::from(meter_of(meters, field).map_or(0, usage));
        used(self.total) - used(self.parts[0]) - used(self.parts[1])
    }

    /// Whether a change waits for a reading with the total and both parts. Nodes up to release 0.7.0 leave the lower part
    /// out of the first reading.
    fn must_wait(self, meters: &[Meter], samples: &CounterSamples<'_>, at_ms: u64) -> bool {
        let Some(total) = meter_of(meters, self.total).map(confirmed_state) else { return false };
        if samples[self.total as usize].is_none_or(|sample| sample.value == 0) {
            return at_ms.saturating_sub(total.at_ms) < SOURCE_TIMEOUT_MS;
        }

        let missing = self.parts.into_iter().filter(|field| samples[*field as usize].is_none());
        missing.filter_map(|field| meter_of(meters, field)).any(|meter| meter.at_ms >= total.at_ms)
    }

    /// Whether the rules for the total decide instead: it was reset, or mono is only a copy of it.
    fn follows_total(self, meters: &[Meter], samples: &CounterSamples<'_>, at_ms: u64) -> bool {
        let Some(total) = meter_of(meters, self.total).map(confirmed_state) else { return false };
        let Some(sample) = samples[self.total as usize] else { return false };
        let [mono, color] = self.parts.map(|field| samples[field as usize]);

        let is_reset = sample.has_same_source(total) && !is_plausible(total, sample.value, at_ms);
        let missed_reset =
            self.parts.into_iter().filter_map(|field| meter_of(meters, field)).any(|meter| meter.ended);
        let is_copy = color.is_none() && mono.is_some_and(|mono| mono.source == sample.source);
        is_reset || missed_reset || (is_copy && !sample.has_same_source(total))
    }
}

/// What a split needs to remember while the other rules advance the meters to a reading.
pub(super) struct SplitAdvance {
    fields: SplitFields,
    /// [`SplitFields::unclassified`] at the last reading with all three counters.
    unclassified_before: i128,
    /// The reading lacks a counter that is expected back.
    is_partial: bool,
    change: Option<Box<SplitChange>>,
}

impl SplitAdvance {
    /// Moves the parts to their new sources, or takes them out of `samples` if the change must wait. `None` if the device
    /// has no such split.
    pub(super) fn begin<'r>(
        fields: SplitFields,
        meters: &mut [Meter],
        samples: &mut CounterSamples<'_>,
        outranked: impl Iterator<Item = OutrankedValue<'r>>,
        at_ms: u64,
    ) -> Option<SplitAdvance> {
        let parts_ms =
            fields.parts.into_iter().filter_map(|field| Some(meter_of(meters, field)?.at_ms)).min()?;
        let total = meter_of(meters, fields.total);
        let is_recent = total.is_some_and(|total| total.at_ms.abs_diff(parts_ms) < SOURCE_TIMEOUT_MS);
        let unclassified_before =
            fields.unclassified(meters) - i128::from(total.map_or(0, |total| total.unsplit));

        let mut change = None;
        if fields.has_new_source(meters, samples) {
            if fields.must_wait(meters, samples, at_ms) {
                for field in fields.parts {
                    samples[field as usize] = None;
                }
            } else if !fields.follows_total(meters, samples, at_ms) {
                let outranked = Vec::from_iter(outranked);
                change = Some(Box::new(SplitChange::begin(fields, meters, samples, &outranked, at_ms)));
            }
        }

        let is_missing = |field: CounterField| {
            let is_blank = |meter: &Meter| match samples[field as usize] {
                Some(sample) => sample.value == 0 && confirmed_state(meter).value > 0,
                None => true,
            };
            meter_of(meters, field).is_some_and(is_blank)
        };
        let is_partial = is_recent && (is_missing(fields.total) || fields.parts.into_iter().any(is_missing));
        Some(SplitAdvance { fields, unclassified_before, is_partial, change })
    }

    /// Gives the parts their pages at a change, and notes those that they still lack.
    pub(super) fn finish(self, meters: &mut [Meter]) -> Vec<EventRow> {
        let unsplit = |meters: &[Meter]| self.fields.unclassified(meters) - self.unclassified_before;

        let mut events = Vec::new();
        if let Some(change) = &self.change {
            let due = u64::try_from(unsplit(meters)).unwrap_or(0);
            events = change.count(self.fields, meters, due);
        }

        let left = if self.is_partial { i64::try_from(unsplit(meters)).unwrap_or(0) } else { 0 };
        if let Some(total) = meter_mut(meters, self.fields.total) {
            total.unsplit = left;
        }
        events
    }
}

/// Mono or colour at a change of the split.
#[derive(Default)]
struct PartChange {
    /// The last value of its meter, and the one in the reading.
    before: Option<u64>,
    now: Option<u64>,
    is_replaced: bool,
    /// The pages that its meter lacks, if the reading still has the old source.
    last_pages: Option<u64>,
    /// The same by the new source, if the meter has had that before.
    returning_pages: Option<u64>,
}

impl PartChange {
    /// Continues a meter's epoch at the sample.
    fn begin(
        meter: &mut Meter,
        sample: Option<CounterSample<'_>>,
        outranked: &[OutrankedValue<'_>],
        at_ms: u64,
    ) -> PartChange {
        let before = Some(confirmed_state(meter).value);
        let Some(sample) = sample else {
            // If its source returned and continued, it would count pages that the other part has by then.
            revert_tentative_epoch(meter);
            meter.source.clear();
            return PartChange::default();
        };
        let now = Some(sample.value);
        if sample.has_same_source(meter) {
            return PartChange { before, now, last_pages: Some(0), ..PartChange::default() };
        }

        let used = usage(meter);
        revert_tentative_epoch(meter);
        forget_jump(meter);

        let last_pages = outranked
            .iter()
            .find(|other| other.path == sample.path && stable_source(other.source) == meter.source)
            .filter(|other| is_plausible(meter, other.value, at_ms))
            .map(|other| other.value - meter.value);
        let former = meter.elsewhere.take().filter(|former| sample.has_same_source(former));
        let returning_pages = former.and_then(|former| {
            usage(&former).checked_add(sample.value.checked_sub(former.value)?)?.checked_sub(used)
        });

        meter.elsewhere = Some(Box::new(meter.clone()));
        rebase(
            meter,
            &Meter { value: sample.value, at_ms, source: sample.source.to_owned(), ..Meter::default() },
        );
        meter.used_before = used;
        PartChange { before, now, is_replaced: true, last_pages, returning_pages }
    }

    fn rise_from(&self, earlier: &PartChange) -> Option<u64> {
        self.now?.checked_sub(earlier.before?)
    }
}

struct SplitChange {
    /// Mono and colour.
    parts: [PartChange; 2],
    /// Each part has the source that the other had, and continues its count.
    has_swapped_sources: bool,
    total: u64,
    counts_sheets: bool,
}

impl SplitChange {
    fn begin(
        fields: SplitFields,
        meters: &mut [Meter],
        samples: &CounterSamples<'_>,
        outranked: &[OutrankedValue<'_>],
        at_ms: u64,
    ) -> SplitChange {
        let [mono, color] = fields.parts;
        let takes_over = |field: CounterField, other| {
            let both = samples[field as usize].zip(meter_of(meters, other).map(confirmed_state));
            both.is_some_and(|(sample, meter)| {
                sample.source == meter.source && is_plausible(meter, sample.value, at_ms)
            })
        };
        let has_swapped_sources = takes_over(mono, color) && takes_over(color, mono);

        let parts = fields.parts.map(|field| {
            let sample = samples[field as usize];
            match meter_mut(meters, field) {
                Some(meter) => PartChange::begin(meter, sample, outranked, at_ms),
                None => PartChange { now: sample.map(|sample| sample.value), ..PartChange::default() },
            }
        });

        // A total in another unit, such as a length, says nothing about pages.
        let total = samples[fields.total as usize].filter(|total| matches!(total.unit, "" | "sheets"));
        SplitChange {
            parts,
            has_swapped_sources,
            total: total.map_or(0, |total| total.value),
            counts_sheets: total.is_some_and(|total| total.unit == "sheets"),
        }
    }

    /// Adds the pages since the last split to the meters. The total has counted `due` more than they have.
    fn count(&self, fields: SplitFields, meters: &mut [Meter], due: u64) -> Vec<EventRow> {
        let due = self.due_impressions(due.min(self.total));
        let swapped = self.swapped_pages(due);
        let pages = swapped.unwrap_or_else(|| self.pages(due));

        let mut events = Vec::new();
        for ((field, part), pages) in fields.parts.into_iter().zip(&self.parts).zip(pages) {
            let Some(meter) = meter_mut(meters, field) else { continue };
            let pages = pages.min(meter.value);
            meter.used_before = meter.used_before.saturating_add(pages);

            if let Some(before) =
                part.before.filter(|_| part.is_replaced && part.rise_from(part) != Some(pages))
            {
                let kind = if swapped.is_some() { SWAP_EVENT } else { SOURCE_EVENT };
                let what = format!(
                    "{} is read from another counter now: {before}, then {}. {pages} pages in between count",
                    meter.field, meter.value
                );
                events.push(counter_event(kind, before, meter, what));
            }
        }
        events
    }

    /// A sheet has one or two impressions. Within those bounds, the rise of the parts' sum is the better count.
    fn due_impressions(&self, due: u64) -> u64 {
        let [mono, color] = &self.parts;
        let rise =
            || mono.now?.checked_add(color.now?)?.checked_sub(mono.before?.checked_add(color.before?)?);

        let is_comparable = self.counts_sheets && mono.is_replaced && color.is_replaced;
        rise().filter(|rise| is_comparable && (due..=due.saturating_mul(2)).contains(rise)).unwrap_or(due)
    }

    /// The pages of mono and colour, if each continues the other's count.
    fn swapped_pages(&self, due: u64) -> Option<[u64; 2]> {
        let [mono, color] = &self.parts;
        let rises = [mono.rise_from(color)?, color.rise_from(mono)?];
        if self.has_swapped_sources {
            return Some(rises);
        }

        let has_decreased = self.parts.iter().any(|part| part.now < part.before);
        fit_to(due, rises).filter(|_| has_decreased && mono.is_replaced && color.is_replaced)
    }

    /// The pages of mono and colour, from the best evidence.
    fn pages(&self, due: u64) -> [u64; 2] {
        let [mono, color] = &self.parts;
        // Every page of a black-only printer is mono, even if its old source missed some.
        let is_all_mono = mono.now == Some(self.total) && color.now.unwrap_or(0) == 0;
        if is_all_mono && due > 0 && !self.counts_sheets {
            return [due, 0];
        }

        let Some((mono_now, color_now)) = mono.now.zip(color.now) else {
            let estimate = |part: &PartChange| share(due, part.now.unwrap_or(0), self.total);
            return [mono, color].map(|part| part.last_pages.unwrap_or_else(|| estimate(part)));
        };

        match (mono.last_pages, color.last_pages) {
            (Some(mono), Some(color)) => [mono, color],
            (Some(mono), None) => [mono, due.saturating_sub(mono)],
            (None, Some(color)) => [due.saturating_sub(color), color],
            (None, None) => {
                let by_return = || fit_to(due, [mono.returning_pages?, color.returning_pages?]);
                let by_rise = || fit_to(due, [mono.rise_from(mono)?, color.rise_from(color)?]);
                let estimate = share(due, color_now, mono_now.saturating_add(color_now));
                by_return().or_else(by_rise).unwrap_or([due - estimate, estimate])
            }
        }
    }
}

/// Mono and colour pages that add up to `due`, if these do so but for the pages printed during a read.
fn fit_to(due: u64, [mono, color]: [u64; 2]) -> Option<[u64; 2]> {
    let fits = color <= due && mono.abs_diff(due - color) <= READ_TOLERANCE;
    fits.then(|| [due - color, color])
}

/// `part / whole` of the pages, rounded down.
fn share(pages: u64, part: u64, whole: u64) -> u64 {
    let share = u128::from(pages) * u128::from(part.min(whole)) / u128::from(whole.max(1));
    u64::try_from(share).unwrap_or(pages)
}
