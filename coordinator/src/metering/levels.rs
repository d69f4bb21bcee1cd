//! Cleaning of a supply's levels, and their division into cartridges.
//!
//! Gauges flap: a starting device reports 0, an open cover 100, and a level at the edge of a step goes back and
//! forth. An excursion that returns to the earlier level is therefore removed, and only a rise that remains is a
//! replacement. Later readings can thus withdraw a replacement.

use quire_proto::reading::{SupplyState, percent};

use crate::metering::jump_limit::WEEK_MS;
use crate::metering::serial_in;
pub use crate::store::projection::SupplyView;

/// A change of at least this many percentage points between two readings is a jump. It exceeds the largest usual step
/// of a gauge, 25.
const JUMP: u8 = 30;
/// A rise from this size up to a jump is a replacement only if it ends at [`NEARLY_FULL`] and exceeds the gauge's
/// step.
pub const SMALLEST_REPLACEMENT: u8 = 20;
const NEARLY_FULL: u8 = 95;
/// Levels that differ by no more than this count as the same.
const TOLERANCE: u8 = 15;
/// A fall by a jump is real only if it lasts for more readings than this. A shorter one is a *dip*.
pub(crate) const MAX_DIP_READINGS: usize = 2;
/// After such a fall, the node reads the device again at this interval, so that an alert need not wait for hours.
pub(crate) const CONFIRM_AFTER_MS: u64 = 20_000;
/// Even if those extra reads confirm the fall, a return to the old level by the second hourly read is no replacement.
const MAX_CONFIRMED_DIP_MS: u64 = 130 * 60_000;
/// The longest excursion. For a device without levels the limit is half of this, because a cartridge can be used up in
/// that time.
const MAX_EXCURSION_MS: u64 = 2 * WEEK_MS;
/// The level that represents the state "low" of a device that reports no levels.
pub const LOW_LEVEL: u8 = 10;

/// A supply in one reading.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LevelSample {
    pub at_ms: u64,
    /// The pages that the device has printed with this kind of supply. They never decrease.
    pub pages: Option<u64>,
    /// The reported level; 0 also for the state "empty".
    pub percent: Option<u8>,
    /// Whether the state is "low" or "empty"; `None` if the state says neither that nor that there is enough.
    pub is_low: Option<bool>,
    /// A hash of the cartridge's serial number.
    pub serial: Option<u16>,
}

impl LevelSample {
    /// Packs a supply into one number: the level in bits 0 to 6, the state in bits 7 and 8, and a hash of the serial
    /// number above. Each part is 0 if it is not known.
    pub fn pack(supply: &SupplyView) -> u64 {
        let state = SupplyState::ALL.get(supply.state as usize);
        let state_bits: u64 = match state {
            Some(SupplyState::Ok | SupplyState::Some) => 1,
            Some(SupplyState::Low | SupplyState::Empty) => 2,
            _ => 0,
        };

        let level =
            supply.percent.map(u64::from).or_else(|| percent(supply.level?, supply.max?).map(u64::from));
        let level_bits = match level {
            Some(level) => level.min(100) + 1,
            None if state == Some(&SupplyState::Empty) => 1,
            None => 0,
        };

        let serial = std::str::from_utf8(&supply.name).ok().and_then(serial_in);
        let hash =
            serial.map(|serial| serial.bytes().fold(0, |hash, byte| (hash * 131 + u64::from(byte)) % 65_521));
        let serial_bits: u64 = hash.map_or(0, |hash| hash + 1);

        level_bits | (state_bits << 7) | (serial_bits << 9)
    }

    /// The reverse of [`Self::pack`].
    pub fn unpack(at_ms: u64, packed: u64) -> LevelSample {
        LevelSample {
            at_ms,
            pages: None,
            percent: ((packed & 127) as u8).checked_sub(1),
            is_low: (packed >> 7 & 3).checked_sub(1).map(|state| state == 1),
            serial: ((packed >> 9) as u16).checked_sub(1),
        }
    }
}

/// Whether two packed samples differ enough for a replacement.
pub fn is_jump(before: u64, after: u64) -> bool {
    let has_other_state_or_serial = before >> 7 != after >> 7;
    let level_change = (before & 127).abs_diff(after & 127);
    has_other_state_or_serial || level_change >= u64::from(SMALLEST_REPLACEMENT)
}

/// Whether the latest of these packed samples lie a jump below the last confirmed level, for at most
/// [`MAX_DIP_READINGS`]. A rise by a jump is confirmed by its second reading.
pub(crate) fn is_in_dip(packed: &[u64]) -> bool {
    let mut levels = packed.iter().filter_map(|packed| LevelSample::unpack(0, *packed).percent);
    let Some(mut confirmed) = levels.next() else { return false };

    // The readings in a row that are a jump below, or above, the confirmed level.
    let mut below = 0;
    let mut above = 0;
    for level in levels {
        below = if level + JUMP <= confirmed { below + 1 } else { 0 };
        above = if confirmed + JUMP <= level { above + 1 } else { 0 };

        let is_no_jump = below == 0 && above == 0;
        if is_no_jump || below > MAX_DIP_READINGS || above > 1 {
            confirmed = level;
            below = 0;
            above = 0;
        }
    }

    below > 0
}

/// Whether the last two of these packed samples may be a dip: the level before them is higher by a jump.
pub(super) fn ends_with_fall(packed: &[u64]) -> bool {
    let mut levels = packed.iter().rev().filter_map(|packed| LevelSample::unpack(0, *packed).percent);
    let Some(last) = levels.next() else { return false };
    let Some(before) = levels.nth(MAX_DIP_READINGS - 1) else { return false };
    last + JUMP <= before
}

/// A sample with the percentage that is left.
#[derive(Clone, Copy, Debug)]
pub struct CleanSample {
    pub at_ms: u64,
    /// As in [`LevelSample`].
    pub pages: Option<u64>,
    /// From 0 to 100.
    pub left: u8,
    /// The first sample of a cartridge that replaced another.
    pub is_new: bool,
    serial: Option<u16>,
}

impl CleanSample {
    /// `None` if the sample has no level. For a device without levels, its state gives one.
    fn of(sample: &LevelSample, has_levels: bool) -> Option<CleanSample> {
        let left = match (sample.percent, sample.is_low) {
            (Some(percent), _) => percent.min(100),
            (None, Some(true)) if !has_levels => LOW_LEVEL,
            (None, Some(false)) if !has_levels => 100,
            (None, _) => return None,
        };

        let LevelSample { at_ms, pages, serial, .. } = *sample;
        Some(CleanSample { at_ms, pages, left, is_new: false, serial })
    }
}

/// A supply's history without flapping.
#[derive(Debug)]
pub struct CleanLevels {
    /// Oldest first.
    pub samples: Vec<CleanSample>,
    /// The gauge's resolution in points.
    pub step: u8,
    /// False for a device that reports only states. Its samples are 100, [`LOW_LEVEL`] or 0.
    pub has_levels: bool,
    /// The latest reading, even if its sample was removed.
    pub latest: Option<LevelSample>,
    /// True for a waste box whose reported level rises with use, although RFC 3805 asks for the remaining space.
    pub fills: bool,
}

/// A cartridge that was replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UsedCartridge {
    /// The time of its first reading.
    pub first_read_ms: u64,
    /// The time of the first reading of its successor.
    pub replaced_at_ms: u64,
    /// False if it was already in the device when the history began.
    pub complete: bool,
    /// The pages printed between those two readings.
    pub pages: Option<u64>,
    /// Its level at its last reading.
    pub percent_left: Option<u8>,
}

impl CleanLevels {
    /// Cleans a history of samples, which must be oldest first.
    pub fn new(history: &[LevelSample], is_waste_box: bool) -> CleanLevels {
        CleanLevels::with_longest_dip(history, is_waste_box, MAX_DIP_READINGS)
    }

    /// Like [`Self::new`]. A fall that returns after at most `longest_dip` readings is never a replacement.
    pub(super) fn with_longest_dip(
        history: &[LevelSample],
        is_waste_box: bool,
        longest_dip: usize,
    ) -> CleanLevels {
        let has_levels = history.iter().any(|sample| sample.percent.is_some_and(|level| level > LOW_LEVEL))
            || history.iter().all(|sample| sample.percent.is_some() || sample.is_low.is_none());
        let mut samples: Vec<CleanSample> =
            history.iter().filter_map(|sample| CleanSample::of(sample, has_levels)).collect();

        let fills = is_waste_box && has_levels && rises_with_use(&samples);
        if fills {
            samples.iter_mut().for_each(|sample| sample.left = 100 - sample.left);
        }
        let step = step_of(&samples);

        // Single outliers go first, then the longer excursions.
        let samples = without_excursions(&samples, |excursion| excursion.samples.len() == 1);
        let longest_ms = if has_levels { MAX_EXCURSION_MS } else { MAX_EXCURSION_MS / 2 };
        let mut samples = without_excursions(&samples, |excursion| {
            let is_dip = has_levels && !fills && excursion.is_brief(longest_dip);
            excursion.duration_ms() <= longest_ms && (is_dip || !excursion.may_be_replacement())
        });

        mark_replacements(&mut samples, step);
        drop_unconfirmed_fall(&mut samples);
        CleanLevels { samples, step, has_levels, latest: history.last().copied(), fills }
    }

    /// The samples of each cartridge, oldest first.
    pub fn cartridges(&self) -> impl DoubleEndedIterator<Item = &[CleanSample]> {
        self.samples.chunk_by(|_, next| !next.is_new)
    }

    /// The replaced cartridges, oldest first. A replacement counts from the second reading of the new cartridge.
    pub fn replaced(&self) -> Vec<UsedCartridge> {
        let mut used = Vec::new();
        for (old, new) in self.cartridges().zip(self.cartridges().skip(1)) {
            let is_confirmed = self.latest.is_some_and(|latest| latest.at_ms > new[0].at_ms);
            if !is_confirmed {
                continue;
            }

            used.push(UsedCartridge {
                first_read_ms: old[0].at_ms,
                replaced_at_ms: new[0].at_ms,
                complete: old[0].is_new,
                pages: new[0].pages.zip(old[0].pages).and_then(|(end, start)| end.checked_sub(start)),
                percent_left: if self.has_levels { old.last().map(|last| last.left) } else { None },
            });
        }
        used
    }
}

/// Whether the level mostly rises, if jumps are left out.
fn rises_with_use(samples: &[CleanSample]) -> bool {
    let changes = || samples.windows(2).map(|pair| i32::from(pair[1].left) - i32::from(pair[0].left));
    let small = || changes().filter(|change| change.abs() < i32::from(JUMP));

    let net: i32 = small().sum();
    let rises = small().filter(|change| *change > 0).count();
    let largest_fall = small().min().unwrap_or(0).min(0).abs();
    rises >= 2 && net >= 3 && net > 2 * largest_fall
}

/// The largest usual step of which all levels are multiples. Some gauges count finely below [`LOW_LEVEL`].
fn step_of(samples: &[CleanSample]) -> u8 {
    let levels = || samples.iter().map(|sample| sample.left).filter(|left| *left >= LOW_LEVEL);
    if levels().next().is_none() {
        return 1;
    }

    let fits = |step: &u8| levels().all(|left| left % step == 0);
    [25, 20, 10, 5].into_iter().find(fits).unwrap_or(1)
}

/// A run of samples that jumps away from a level, after which the level jumps back.
struct Excursion<'a> {
    before: CleanSample,
    /// Never empty.
    samples: &'a [CleanSample],
    after: CleanSample,
}

impl<'a> Excursion<'a> {
    /// The excursion with which `rest` begins, if any. `before` is the sample that precedes `rest`.
    fn at_start_of(rest: &'a [CleanSample], before: CleanSample) -> Option<Excursion<'a>> {
        let first = rest.first()?;
        if before.left.abs_diff(first.left) < JUMP {
            return None;
        }

        let length = rest.iter().position(|sample| sample.left.abs_diff(first.left) > TOLERANCE)?;
        let after = rest[length];

        let ends_with_jump = after.left.abs_diff(rest[length - 1].left) >= JUMP;
        let turns_back = (after.left > first.left) == (before.left > first.left);
        let is_at_old_level = after.left.abs_diff(before.left) <= TOLERANCE.max(before.left.min(25));
        let is_excursion =
            ends_with_jump && turns_back && is_at_old_level && !has_other_serial(&before, &after);
        is_excursion.then_some(Excursion { before, samples: &rest[..length], after })
    }

    /// The time from its first sample to `sample`.
    fn age_ms(&self, sample: &CleanSample) -> u64 {
        sample.at_ms.saturating_sub(self.samples[0].at_ms)
    }

    fn duration_ms(&self) -> u64 {
        self.age_ms(&self.after)
    }

    /// Whether it may be a used-up cartridge and its successor. A gauge that falls from full to low in one step shows a
    /// replacement as such an excursion.
    fn may_be_replacement(&self) -> bool {
        let is_fall = self.samples[0].left <= self.before.left;
        is_fall && (self.after.left == 100 || self.after.left > self.before.left + 5)
    }

    /// Whether it has at most `longest_dip` readings, or has more only because of the extra reads after a fall and
    /// still ends soon.
    fn is_brief(&self, longest_dip: usize) -> bool {
        let Some(confirming) = self.samples.get(longest_dip) else { return true };

        let is_extra_read = (2 * CONFIRM_AFTER_MS..6 * CONFIRM_AFTER_MS).contains(&self.age_ms(confirming));
        is_extra_read && self.duration_ms() <= MAX_CONFIRMED_DIP_MS
    }
}

/// Removes each excursion for which `is_spurious` is true.
fn without_excursions(
    samples: &[CleanSample],
    is_spurious: impl Fn(&Excursion<'_>) -> bool,
) -> Vec<CleanSample> {
    let mut kept: Vec<CleanSample> = Vec::with_capacity(samples.len());
    let mut position = 0;

    while position < samples.len() {
        let excursion = kept.last().and_then(|before| Excursion::at_start_of(&samples[position..], *before));
        if let Some(excursion) = excursion
            && is_spurious(&excursion)
        {
            position += excursion.samples.len();
        } else {
            kept.push(samples[position]);
            position += 1;
        }
    }

    kept
}

fn has_other_serial(one: &CleanSample, other: &CleanSample) -> bool {
    one.serial.zip(other.serial).is_some_and(|(one, other)| one != other)
}

/// Sets [`CleanSample::is_new`] where the level rises enough, or the serial number changes.
fn mark_replacements(samples: &mut [CleanSample], step: u8) {
    let Some((first, later)) = samples.split_first_mut() else { return };
    let mut before = *first;
    for sample in later {
        let rise = sample.left.saturating_sub(before.left);
        // A shaken cartridge rises too, but not to half full.
        let jumps_up = rise >= JUMP && sample.left >= 50;
        let rises_to_full = rise >= SMALLEST_REPLACEMENT && rise > step && sample.left >= NEARLY_FULL;
        sample.is_new = jumps_up || rises_to_full || has_other_serial(&before, sample);

        before = CleanSample { serial: sample.serial.or(before.serial), ..*sample };
    }
}

/// Removes the last sample if it fell by a jump. Only the next reading shows whether that fall is real.
fn drop_unconfirmed_fall(samples: &mut Vec<CleanSample>) {
    if let [.., before, last] = samples[..]
        && !last.is_new
        && before.left >= last.left + JUMP
    {
        samples.pop();
    }
}

#[cfg(test)]
mod tests;
