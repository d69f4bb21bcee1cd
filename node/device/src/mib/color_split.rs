//! Derivation of the mono or colour count that a device does not report.
//!
//! There are two rules. On a black-only device, mono is the total. Where a total and one of its two parts count
//! the same thing, the other part is their difference. Large pages follow the same rules. Nothing else is
//! derived, and a count that the device reports is never replaced.
//!
//! Invariant: the source of a derived count contains the sources of its operands. Meters recognise a switch to another
//! counter by the source alone, so it must change exactly when an operand's source does.

use quire_proto::oid::Oid;
use quire_proto::reading::{Counters, Reading};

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
