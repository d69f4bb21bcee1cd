//! The past of one printer, computed backwards from its latest reading.
//!
//! Counters and levels therefore end exactly at that reading, and a printer that keeps running continues them.

use std::net::SocketAddr;

use quire_coordinator::identity::evidence::DeviceEvidence;
use quire_proto::id::Millis;
use quire_proto::reading::{Condition, Reading, Supply, SupplyKind, SupplyState};
use quire_proto::store::ReadingRow;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

pub(super) const HOUR_MS: u64 = 3_600_000;
pub(super) const DAY_MS: u64 = 24 * HOUR_MS;
/// The time of day of the daily reading, in UTC.
const READ_AT_MS: u64 = 22 * HOUR_MS;
/// The hours in which pages are printed, in UTC.
const WORK_START_MS: u64 = 8 * HOUR_MS;
const WORK_END_MS: u64 = 17 * HOUR_MS;
/// Each weekday's share of a working day's pages. Day 0 of the Unix epoch was a Thursday.
const WEEKDAY_LOAD: [f64; 7] = [1.05, 0.8, 0.06, 0.0, 1.1, 1.05, 1.0];
/// The shortest life of a toner cartridge, in working days.
const MIN_CARTRIDGE_DAYS: f64 = 25.0;
/// The share of cartridges that are replaced long before they are empty.
const EARLY_REPLACEMENTS: f64 = 0.12;
/// The level at which a node calls a supply low.
const LOW_PERCENT: u8 = 10;

/// A printer whose history is simulated.
#[derive(Clone, Debug)]
pub struct HistoryPrinter {
    /// The device's id at its site.
    pub id: String,
    /// The zone of its address.
    pub zone: String,
    pub address: SocketAddr,
    pub latest: Reading,
    pub first_read_at: Millis,
    pub last_read_at: Millis,
    /// It reports levels in steps of this many percent.
    pub level_step: u8,
}

pub(super) fn is_toner(supply: &Supply) -> bool {
    matches!(supply.kind, SupplyKind::Toner | SupplyKind::Ink)
}

fn is_color(supply: &Supply) -> bool {
    is_toner(supply) && supply.color.as_deref().is_some_and(|color| color != "black")
}

/// The pages that a new supply lasts for.
fn rated_pages(supply: &Supply) -> f64 {
    match (supply.max, supply.unit.as_deref()) {
        (Some(pages @ 1..), Some("impressions")) => pages as f64,
        _ if is_color(supply) => 9_000.0,
        _ if is_toner(supply) => 16_000.0,
        _ => 120_000.0,
    }
}

impl HistoryPrinter {
    /// The fields that all its reading rows have in common.
    pub fn row(&self) -> ReadingRow {
        let address = self.address.to_string();
        let face = DeviceEvidence::new(&self.latest.facts, &self.zone, &address).face().unwrap_or_default();
        let network = ipnet::IpNet::new_assert(self.address.ip(), 24).trunc();

        ReadingRow {
            device: self.id.clone(),
            unit: format!("{}:{network}", self.zone),
            address,
            face,
            ..ReadingRow::default()
        }
    }

    /// The times of its readings, latest first.
    fn times(&self) -> Vec<u64> {
        let Millis(first) = self.first_read_at;
        let Millis(last) = self.last_read_at;
        let daily = (first / DAY_MS..=last / DAY_MS).rev().map(|day| day * DAY_MS + READ_AT_MS);
        [last].into_iter().chain(daily.filter(|at| (first..last).contains(at))).collect()
    }

    /// One reading per day with its time, oldest first. The same printer always has the same history.
    pub(super) fn readings(&self) -> Vec<(u64, Reading)> {
        let times = self.times();
        let mut reading = self.latest.clone();
        let mut rng = StdRng::seed_from_u64(reading.counters.total.unwrap_or(0));

        let color_share = color_share(&reading);
        let daily = daily_pages(&reading, times.len(), &mut rng);
        let percent = |supply: &Supply| supply.percent.map_or(0.0, f64::from);
        let mut levels: Vec<f64> = reading.supplies.iter().map(percent).collect();
        let coverages: Vec<f64> = levels.iter().map(|_| rng.random_range(0.8..1.25)).collect();

        // Each step goes back by one reading: the counters fall, and the levels rise.
        let mut readings = Vec::with_capacity(times.len());
        for (n, &at_ms) in times.iter().enumerate() {
            readings.push((at_ms, self.with_levels(&reading, &levels)));

            let since_ms = times.get(n + 1).copied().unwrap_or(at_ms);
            let pages = (daily * working_days(since_ms, at_ms) * rng.random_range(0.6..1.4)) as u64;
            let color = ((pages as f64 * color_share * rng.random_range(0.7..1.3)) as u64).min(pages);
            rewind_counters(&mut reading, pages, color);

            for ((level, coverage), supply) in levels.iter_mut().zip(&coverages).zip(&reading.supplies) {
                let printed = if is_color(supply) { color } else { pages };
                *level += 100.0 * coverage * printed as f64 / rated_pages(supply);
                // The supply was new here, so continue with the last level of the one that it replaced.
                if *level > 100.5 {
                    let is_early = rng.random_bool(EARLY_REPLACEMENTS);
                    *level = rng.random_range(if is_early { 25.0..45.0 } else { 1.0..6.0 });
                }
            }
        }

        readings.reverse();
        readings
    }

    /// A reading as the printer reports it at these true levels.
    fn with_levels(&self, reading: &Reading, levels: &[f64]) -> Reading {
        let mut reading = reading.clone();
        for (supply, level) in reading.supplies.iter_mut().zip(levels) {
            let percent = (level.round() as u8).next_multiple_of(self.level_step).min(100);
            if supply.percent.is_some_and(|reported| reported != percent) {
                supply.percent = Some(percent);
                supply.level = supply.level.and(supply.max).map(|max| max * u64::from(percent) / 100);
                supply.state = if percent <= LOW_PERCENT { SupplyState::Low } else { SupplyState::Ok };
            }
        }

        if !reading.supplies.iter().any(|supply| is_toner(supply) && supply.state == SupplyState::Low) {
            reading.conditions.retain(|condition| *condition != Condition::LowToner);
        }
        reading
    }
}

/// The share of colour pages, which is assumed for a colour printer without a colour counter.
fn color_share(latest: &Reading) -> f64 {
    let total = latest.counters.total.unwrap_or(0);
    match latest.counters.color {
        Some(color) => color as f64 / total.max(1) as f64,
        None if latest.supplies.iter().any(is_color) => 0.3,
        None => 0.0,
    }
}

/// The pages of an average working day, for a history of `days`. Every toner lasts at least [`MIN_CARTRIDGE_DAYS`].
fn daily_pages(latest: &Reading, days: usize, rng: &mut StdRng) -> f64 {
    // The printer is two to six years old, which also keeps its first counter above zero.
    let age_days = rng.random_range(500.0..1_500.0_f64).max(2.0 * days as f64);
    let lifetime_average = latest.counters.total.unwrap_or(0) as f64 / age_days;

    let toners = latest.supplies.iter().filter(|supply| is_toner(supply));
    toners.map(|toner| rated_pages(toner) / MIN_CARTRIDGE_DAYS).fold(lifetime_average, f64::min)
}

/// Subtracts `pages`, of which `color` are in colour, from the page counters, and removes the other values.
fn rewind_counters(reading: &mut Reading, pages: u64, color: u64) {
    let counters = &mut reading.counters;
    for (counter, printed) in
        [(&mut counters.total, pages), (&mut counters.mono, pages - color), (&mut counters.color, color)]
    {
        *counter = counter.map(|count| count.saturating_sub(printed));
    }
    reading.others.clear();
}

/// The work between two times that are at most a day apart, in average working days.
fn working_days(from_ms: u64, to_ms: u64) -> f64 {
    let day = to_ms / DAY_MS;
    let start_ms = from_ms.max(day * DAY_MS + WORK_START_MS);
    let end_ms = to_ms.min(day * DAY_MS + WORK_END_MS);
    let worked_ms = end_ms.saturating_sub(start_ms);
    WEEKDAY_LOAD[(day % 7) as usize] * worked_ms as f64 / (WORK_END_MS - WORK_START_MS) as f64
}
