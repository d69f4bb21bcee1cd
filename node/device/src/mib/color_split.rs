//! Derivation of the mono or colour count that a device does not report.
//!
//! There are two rules. On a black-only device, mono is the total. Where a total and one of its two parts count
//! the same thing, the other part is their difference. Large pages follow the same rules. Nothing else is
//! derived. Only the first rule replaces a count that the device reports, which then stays in `others`.
//!
//! Invariant: the source of a derived count contains the sources of its operands. Meters recognise a switch to another
//! counter by the source alone, so it must change exactly when an operand's source does.

use quire_proto::oid::Oid;
use quire_proto::reading::{AlternativeValue, Counters, Reading};

use super::colorants::has_color_supply;
use super::oids;

/// The key in a reading's sources for the evidence that the device cannot print colour.
pub(crate) const BLACK_ONLY: &str = "black_only";

/// The prefix of the source of a total that comes from prtMarkerLifeCount.
const LIFE_COUNT_SOURCE: &str = "1.3.6.1.2.1.43.10.2.1.4.";

/// A counter's value and its source.
#[derive(Clone, Debug, PartialEq)]
struct SourcedCount {
    value: u64,
    source: String,
}

/// A counter, with its key in the sources.
#[derive(Clone, Copy)]
struct CounterSlot {
    key: &'static str,
    value: fn(&mut Counters) -> &mut Option<u64>,
}

const TOTAL: CounterSlot = CounterSlot { key: "counters.total", value: |it| &mut it.total };
const MONO: CounterSlot = CounterSlot { key: "counters.mono", value: |it| &mut it.mono };
const COLOR: CounterSlot = CounterSlot { key: "counters.color", value: |it| &mut it.color };
const LARGE: CounterSlot = CounterSlot { key: "counters.large", value: |it| &mut it.large };
const LARGE_MONO: CounterSlot = CounterSlot { key: "counters.large_mono", value: |it| &mut it.large_mono };
const LARGE_COLOR: CounterSlot = CounterSlot { key: "counters.large_color", value: |it| &mut it.large_color };

impl CounterSlot {
    fn is_known(self, reading: &mut Reading) -> bool {
        (self.value)(&mut reading.counters).is_some()
    }

    fn get(self, reading: &mut Reading) -> Option<SourcedCount> {
        let value = (*(self.value)(&mut reading.counters))?;
        let source = reading.sources.get(self.key)?.clone();
        Some(SourcedCount { value, source })
    }

    fn set(self, reading: &mut Reading, count: SourcedCount) {
        *(self.value)(&mut reading.counters) = Some(count.value);
        reading.sources.insert(self.key.to_owned(), count.source);
    }

    /// Moves a black-only device's count to `others`, from which its meter takes its last pages.
    fn omit(self, reading: &mut Reading) {
        let Some(SourcedCount { value, source }) = self.get(reading) else { return };
        *(self.value)(&mut reading.counters) = None;
        reading.sources.remove(self.key);

        let why = "the printer has only black, so all of its pages are mono".to_owned();
        reading.others.push(AlternativeValue { field: self.key.to_owned(), value, source, why });
    }

    /// Replaces a count that differs from `whole`, unless that is 0, as it may be while a device starts.
    fn replace_by(self, whole: CounterSlot, reading: &mut Reading) {
        let own = *(self.value)(&mut reading.counters);
        if own.is_none() || own == *(whole.value)(&mut reading.counters) {
            return;
        }
        let Some(mut whole) = whole.get(reading).filter(|whole| whole.value > 0) else { return };

        // One page or object may hold both counts. Under its old source, the meter would count their difference.
        if reading.sources.get(self.key) == Some(&whole.source) {
            whole.source.push_str(" all pages");
        }
        self.omit(reading);
        self.set(reading, whole);
    }

    fn fill_from(self, other: CounterSlot, reading: &mut Reading) {
        if !self.is_known(reading)
            && let Some(count) = other.get(reading)
        {
            self.set(reading, count);
        }
    }
}

/// Adds the counts that follow from the others. Call it after the profile scripts of a read, and again after web
/// pages or IPP have added values.
pub(crate) fn complete(reading: &mut Reading) {
    let is_black_only = is_black_only(reading);

    // A script may have replaced the total that `copy_life_count` copied, or found colour.
    let mono_source = reading.sources.get(MONO.key);
    if mono_source.is_some_and(|source| source.starts_with(LIFE_COUNT_SOURCE))
        && reading.sources.contains_key(BLACK_ONLY)
        && !(is_black_only && mono_source == reading.sources.get(TOTAL.key))
    {
        reading.counters.mono = None;
        reading.sources.remove(MONO.key);
    }

    if is_black_only {
        // A count of sides is better than a total in sheets, unless it is lower, and so only a part.
        let Counters { total, mono, unit, .. } = &reading.counters;
        if unit.as_deref().is_none_or(|unit| unit == "sheets" && mono < total) {
            MONO.replace_by(TOTAL, reading);
        }
        LARGE_MONO.replace_by(LARGE, reading);

        copy_total(reading);
        LARGE_MONO.fill_from(LARGE, reading);
        LARGE.fill_from(LARGE_MONO, reading);
        return;
    }

    for (whole, parts) in [(TOTAL, [MONO, COLOR]), (LARGE, [LARGE_MONO, LARGE_COLOR])] {
        let is_impressions = whole.key != TOTAL.key || reading.counters.unit.is_none();
        if is_impressions
            && parts[0].is_known(reading) != parts[1].is_known(reading)
            && let Some(whole) = whole.get(reading)
            && !whole.source.starts_with(LIFE_COUNT_SOURCE)
        {
            let prints_color = has_color_supply(&reading.supplies);
            subtract(reading, &whole, parts, prints_color);
        }
    }
}

/// The part of [`complete`] that applies to most black-only devices, for use before the scripts. A read plan then
/// includes the result, and repeated reads need not copy the sources that they share.
pub(crate) fn copy_life_count(reading: &mut Reading) {
    let total_source = reading.sources.get(TOTAL.key);
    if total_source.is_some_and(|source| source.starts_with(LIFE_COUNT_SOURCE)) && is_black_only(reading) {
        copy_total(reading);
    }
}

/// Derives mono or colour from a `total` in impressions, which need not be the reading's total: the vendor's own, or
/// prtMarkerLifeCount if a profile says that it is the sum of the two.
pub(crate) fn subtract_from(total: u64, source: String, reading: &mut Reading, prints_color: bool) {
    subtract(reading, &SourcedCount { value: total, source }, [MONO, COLOR], prints_color);
}

/// Whether the counters have colour pages, and the total has room for them. If mono alone is nearer to the total than
/// both are, the colour counter counts something else, such as scans.
pub(crate) fn counts_color(counters: &Counters, life_count: Option<u64>) -> bool {
    let Some(color) = counters.color.or(counters.large_color).filter(|pages| *pages > 0) else {
        return false;
    };
    let Some(total) = counters.total.or(life_count).filter(|total| *total > 0) else { return true };

    match counters.mono {
        Some(mono) => mono.saturating_add(color).abs_diff(total) < mono.abs_diff(total),
        None => color <= total,
    }
}

/// Moves the colour pages that a black-only device reports to `others`.
pub(crate) fn omit_color(reading: &mut Reading) {
    for slot in [COLOR, LARGE_COLOR] {
        if (slot.value)(&mut reading.counters).is_some_and(|pages| pages > 0) {
            slot.omit(reading);
        }
    }
}

/// Omits the colour pages of a reading from web pages, if the device is black-only and its total has no room for them.
pub(crate) fn omit_impossible_color(reading: &mut Reading) {
    if reading.sources.contains_key(BLACK_ONLY)
        && !has_color_supply(&reading.supplies)
        && !counts_color(&reading.counters, None)
    {
        omit_color(reading);
    }
}

pub(crate) fn is_black_only(reading: &Reading) -> bool {
    reading.sources.contains_key(BLACK_ONLY)
        && [reading.counters.color, reading.counters.large_color].iter().all(|pages| pages.unwrap_or(0) == 0)
        && !has_color_supply(&reading.supplies)
}

/// Sets mono to the total, unless that counts something other than pages, such as feet or hours.
fn copy_total(reading: &mut Reading) {
    if matches!(reading.counters.unit.as_deref(), None | Some("sheets")) {
        MONO.fill_from(TOTAL, reading);
    }
}

/// Sets the one missing part of a whole. Colour is derived only if the device `prints_color`: on any other, the
/// difference consists of reports, faxes and jams.
fn subtract(reading: &mut Reading, whole: &SourcedCount, parts: [CounterSlot; 2], prints_color: bool) {
    let [mono, color] = parts;
    let (known, missing) = match (mono.is_known(reading), color.is_known(reading)) {
        (false, true) => (color, mono),
        (true, false) if prints_color => (mono, color),
        (_, _) => return,
    };

    let Some(part) = known.get(reading) else { return };
    if let Some(difference) = difference(whole, &part, known.key) {
        missing.set(reading, difference);
    }
}

/// The difference, if both counts come from one vendor MIB, one page or one IPP response. The caller decides
/// whether the whole may be prtMarkerLifeCount.
fn difference(whole: &SourcedCount, part: &SourcedCount, part_key: &str) -> Option<SourcedCount> {
    let value = whole.value.checked_sub(part.value)?;

    let in_words = || format!("{} minus {}", whole.source, part_key.trim_start_matches("counters."));
    let source = match (oid_list(&whole.source), oid_list(&part.source)) {
        // One object that holds several counts. If they are equal, they may be one count under two names.
        (Some(_), Some(_)) if whole.source == part.source => (value > 0).then(in_words)?,
        (Some(added), Some(subtracted)) => {
            let enterprise = oids::enterprise(&subtracted[0]);
            let is_same_mib = whole.source.starts_with(LIFE_COUNT_SOURCE)
                || added.iter().chain(&subtracted).all(|oid| oids::enterprise(oid) == enterprise);
            let is_distinct = !added.iter().any(|oid| subtracted.contains(oid));
            if !is_same_mib || !is_distinct {
                return None;
            }
            format!("{}-{}", whole.source, part.source.replace('+', "-"))
        }
        (None, None) => {
            let is_same_page = whole.source.split('#').next() == part.source.split('#').next();
            is_same_page.then(in_words)?
        }
        (Some(_), None) | (None, Some(_)) => return None,
    };
    Some(SourcedCount { value, source })
}

/// The OIDs of a source that is a sum of objects.
fn oid_list(source: &str) -> Option<Vec<Oid>> {
    source.split('+').map(|oid| oid.parse().ok()).collect()
}

#[cfg(test)]
mod tests;
