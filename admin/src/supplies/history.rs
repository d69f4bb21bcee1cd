//! A device's supply levels and page counts over time, thinned out and stored as one value.
//!
//! The latest readings are all kept, then the last of each day, then the last of each week. Readings on both sides of
//! a jump in level are kept as well, so that a replacement keeps its time and its page count.

use bytes::Bytes;
use prost::Message;
use quire_coordinator::metering::levels::{SupplyView, is_jump};
use quire_proto::store::Tally;

use crate::supplies::forecast::{DAY_MS, LevelSample};

/// The limit on the supplies of one device. The largest device in the recordings has 30.
const MAX_SLOTS: usize = 64;
/// This many of the latest rows are always kept.
const LATEST_ROWS: usize = 8;
/// Up to this age, one row a day is kept.
const DAILY_MS: u64 = 120 * DAY_MS;
/// Up to this age, one row a week is kept.
const WEEKLY_MS: u64 = 800 * DAY_MS;
/// Beyond this number, the oldest rows that are kept only for a jump are dropped.
const MAX_ROWS: usize = 400;

/// The positions of the counters in a tally.
const TOTAL: u32 = 0;
const COLOR: u32 = 2;

/// The columns of a row that come before those of its supplies.
const TIME_COLUMN: usize = 0;
const TOTAL_COLUMN: usize = 1;
const COLOR_COLUMN: usize = 2;
const FIXED_COLUMNS: usize = 3;

/// Only the supplies of a stored reading. Decoding these takes a fraction of the time for the whole reading.
#[derive(Message)]
struct SuppliesOnly {
    #[prost(message, repeated, tag = "3")]
    supplies: Vec<SupplyView>,
}

/// Stores a page count plus one, so that 0 means unknown.
fn pack_pages(value: Option<u64>) -> u64 {
    value.map_or(0, |value| value.saturating_add(1))
}

/// The stored form: the rows one after another, each value as its difference from the row before.
#[derive(Message)]
struct StoredHistory {
    #[prost(uint32, repeated, tag = "1")]
    slots: Vec<u32>,
    #[prost(sint64, repeated, tag = "2")]
    differences: Vec<i64>,
}

/// The history of one device.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct SupplyHistory {
    /// The index of the supply in each column after the fixed ones.
    slots: Vec<u32>,
    /// Sorted by time. All have the same length.
    rows: Vec<Vec<u64>>,
}

impl SupplyHistory {
    pub(super) fn decode(stored: &[u8]) -> Option<SupplyHistory> {
        let StoredHistory { slots, differences } = StoredHistory::decode(stored).ok()?;
        let mut row = vec![0_u64; FIXED_COLUMNS + slots.len()];
        let rows = differences.chunks_exact(row.len()).map(|differences| {
            for (value, difference) in row.iter_mut().zip(differences) {
                *value = value.wrapping_add_signed(*difference);
            }
            row.clone()
        });
        Some(SupplyHistory { rows: rows.collect(), slots })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let zeros = vec![0; FIXED_COLUMNS + self.slots.len()];
        let pairs = std::iter::once(&zeros).chain(&self.rows).zip(&self.rows);
        let values = pairs.flat_map(|(before, row)| before.iter().zip(row));
        let differences = values.map(|(before, value)| value.wrapping_sub(*before).cast_signed()).collect();
        StoredHistory { slots: self.slots.clone(), differences }.encode_to_vec()
    }

    /// Adds a stored reading with its tally, in any order. Adding it again changes nothing.
    pub(super) fn add(&mut self, at_ms: u64, reading: Vec<u8>, tally: &[u8]) {
        let supplies = SuppliesOnly::decode(Bytes::from(reading)).unwrap_or_default().supplies;
        if supplies.is_empty() {
            return;
        }

        for supply in &supplies {
            if !self.slots.contains(&supply.index) && self.slots.len() < MAX_SLOTS {
                self.slots.push(supply.index);
                self.rows.iter_mut().for_each(|row| row.push(0));
            }
        }

        let stands = Tally::decode(tally).unwrap_or_default().stands;
        let used = |counter| {
            pack_pages(stands.iter().find(|stand| stand.counter == counter).map(|stand| stand.used))
        };
        let packed =
            |slot: &u32| supplies.iter().find(|supply| supply.index == *slot).map_or(0, LevelSample::pack);
        let row =
            [at_ms, used(TOTAL), used(COLOR)].into_iter().chain(self.slots.iter().map(packed)).collect();

        match self.rows.binary_search_by_key(&at_ms, |row| row[TIME_COLUMN]) {
            Ok(same) => self.rows[same] = row,
            Err(next) => self.rows.insert(next, row),
        }
    }

    /// Thins the rows out. Rows after the device's latest reading come from a clock that was ahead, and are dropped.
    pub(super) fn thin_out(&mut self, latest_ms: u64) {
        self.rows.retain(|row| row[TIME_COLUMN] <= latest_ms && latest_ms - row[TIME_COLUMN] <= WEEKLY_MS);

        // The regular rows are the first one, the latest ones, and the last of each day or week.
        let rows = &self.rows;
        let time = |at: usize| rows[at][TIME_COLUMN];
        let is_regular = |at: usize| {
            let period = if latest_ms - time(at) <= DAILY_MS { DAY_MS } else { 7 * DAY_MS };
            at == 0 || at + LATEST_ROWS >= rows.len() || time(at) / period != time(at + 1) / period
        };
        let mut kept: Vec<bool> = (0..rows.len()).map(is_regular).collect();

        // Keeps one row before a jump and two after it. The second one distinguishes a lasting fall from a dip.
        let jumps_after = |at: usize| {
            let mut supplies = rows[at].iter().zip(&rows[at + 1]).skip(FIXED_COLUMNS);
            supplies.any(|(before, after)| is_jump(*before, *after))
        };
        let room = MAX_ROWS.saturating_sub(kept.iter().filter(|is_kept| **is_kept).count());
        let at_jumps = (0..rows.len())
            .rev()
            .filter(|&at| !is_regular(at) && (at.saturating_sub(2)..=at).any(jumps_after));
        at_jumps.take(room).for_each(|at| kept[at] = true);

        let mut kept = kept.into_iter();
        self.rows.retain(|_| kept.next().unwrap_or(true));
    }

    /// The time of the latest reading with supplies.
    pub(super) fn latest_ms(&self) -> Option<u64> {
        self.rows.last().map(|row| row[TIME_COLUMN])
    }

    /// The samples of one supply. Those of a colour supply have colour pages, if the device counts them.
    pub(super) fn samples(&self, slot: u32, is_color: bool) -> Vec<LevelSample> {
        let Some(position) = self.slots.iter().position(|other| *other == slot) else { return Vec::new() };
        let has_color_pages = is_color && self.rows.iter().all(|row| row[COLOR_COLUMN] > 0);
        let pages_column = if has_color_pages { COLOR_COLUMN } else { TOTAL_COLUMN };

        let sample = |row: &Vec<u64>| LevelSample {
            pages: row[pages_column].checked_sub(1),
            ..LevelSample::unpack(row[TIME_COLUMN], row[FIXED_COLUMNS + position])
        };
        self.rows.iter().map(sample).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = DAY_MS / 24;

    /// Reads a device every hour, and thins its history out after each day.
    fn hourly(hours: u64, level: impl Fn(u64) -> u32) -> SupplyHistory {
        let mut history = SupplyHistory::default();
        for hour in 0..hours {
            let toner = SupplyView { index: 7, percent: Some(level(hour)), ..SupplyView::default() };
            history.add(hour * HOUR_MS, SuppliesOnly { supplies: vec![toner] }.encode_to_vec(), &[]);
            if hour % 24 == 23 {
                history.thin_out(hour * HOUR_MS);
            }
        }
        history
    }

    #[test]
    fn supply_history_thinning_keeps_the_samples_around_a_cartridge_replacement() {
        let history = hourly(150 * 24, |hour| if hour < 100 { 15 } else { 100 });
        assert_eq!(SupplyHistory::decode(&history.encode()).as_ref(), Some(&history));

        let samples = history.samples(7, false);
        assert!((125..140).contains(&samples.len()), "{}", samples.len());
        let new = samples.iter().position(|sample| sample.percent == Some(100)).unwrap();
        assert_eq!([samples[new - 1].at_ms, samples[new].at_ms], [99 * HOUR_MS, 100 * HOUR_MS]);
    }

    #[test]
    fn supply_history_thinning_keeps_three_samples_of_a_lasting_level_drop() {
        let samples = hourly(3 * 24, |hour| if (30..40).contains(&hour) { 8 } else { 100 }).samples(7, false);
        assert_eq!(samples.iter().filter(|sample| sample.percent == Some(8)).count(), 3);
    }

    #[test]
    fn flapping_supply_level_fills_the_history_but_every_day_keeps_a_sample() {
        let samples = hourly(40 * 24, |hour| if hour % 2 == 0 { 0 } else { 60 }).samples(7, false);
        assert_eq!(samples.len(), MAX_ROWS);
        assert!((0..40).all(|day| samples.iter().any(|sample| sample.at_ms / DAY_MS == day)));
    }
}
