//! The forecast of when a supply is empty: a pure function of that supply's history.
//!
//! The coordinator's `levels` removes flapping and finds replacements. This file measures how fast the level falls per
//! unit of work, and from that how much work is left. The unit is the page if the device counts pages, otherwise the
//! day. `workload` turns the remaining work into a date, using the device's weekly pattern.
//!
//! The slope is fitted to the moments at which the level changes, not to the levels: between two changes, a gauge with
//! steps of 25 % carries no information.

mod workload;

use crate::supplies::forecast::workload::{WeeklyWork, WorkPoint, days};
pub use quire_coordinator::metering::levels::{
    CleanLevels, LevelSample, SMALLEST_REPLACEMENT, UsedCartridge,
};
use quire_coordinator::metering::levels::{CleanSample, LOW_LEVEL};

/// Milliseconds in a day.
pub const DAY_MS: u64 = 86_400_000;
/// A shorter history might not include a weekend.
const MIN_HISTORY_DAYS: f64 = 5.9;
const MIN_SAMPLES: usize = 4;
/// A forecast that is further ahead would be meaningless.
const MAX_FORECAST_DAYS: f64 = 730.0;
/// A device that has reported neither a level nor a state for this long has no forecast.
const MAX_UNKNOWN_MS: u64 = 3 * DAY_MS;
/// A change of level has half its weight in the slope after this many percentage points of further use. One value is
/// for work that is measured in pages, the other for days.
const HALF_LIFE_POINTS_BY_PAGES: f64 = 50.0;
const HALF_LIFE_POINTS_BY_DAYS: f64 = 25.0;
/// When a change of level is overdue, the work since the last change is averaged with this many points of earlier use.
const OVERDUE_BLEND_POINTS: f64 = 20.0;
/// The width of the range, in standard deviations on each side of the date. It should hold for 8 of 10 supplies.
const RANGE_DEVIATIONS: f64 = 1.2;
/// The standard deviation of a change of pace that the history cannot show, relative to the time that is left.
const UNSEEN_DRIFT: f64 = 0.1;

/// When a supply is empty, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SupplyForecast {
    /// The most likely time.
    pub empty_at_ms: u64,
    /// The start of the range.
    pub earliest_ms: u64,
    /// The end of the range.
    pub latest_ms: u64,
}

/// The work that is left in a cartridge, with the standard deviation of that estimate.
struct WorkLeft {
    amount: f64,
    deviation: f64,
    /// Further work that may remain when the gauge shows 0. It extends only the end of the range, because a date that
    /// is too early does less harm.
    hidden: f64,
}

/// The unit in which a device's work is measured: pages, or else mean days.
struct WorkScale {
    week: WeeklyWork,
    counts_pages: bool,
}

impl WorkScale {
    fn of(levels: &CleanLevels) -> WorkScale {
        let page_point =
            |sample: &CleanSample| Some(WorkPoint { time: days(sample.at_ms), work: sample.pages? as f64 });
        let pages: Option<Vec<WorkPoint>> = levels.samples.iter().map(page_point).collect();
        if let Some(week) = pages.and_then(|pages| WeeklyWork::learn(&pages)) {
            return WorkScale { week, counts_pages: true };
        }

        // Without pages, only a gauge with steps of 1 % still shows the weekly pattern.
        if !levels.has_levels || levels.step != 1 {
            return WorkScale { week: WeeklyWork::STEADY, counts_pages: false };
        }

        let mut used = 0.0;
        let level_point = |pair: &[CleanSample]| {
            used += if pair[1].is_new { 0.0 } else { f64::from(pair[0].left) - f64::from(pair[1].left) };
            WorkPoint { time: days(pair[1].at_ms), work: used }
        };
        let points: Vec<WorkPoint> = levels.samples.windows(2).map(level_point).collect();
        let week = WeeklyWork::learn(&points).map_or(WeeklyWork::STEADY, WeeklyWork::in_days);
        WorkScale { week, counts_pages: false }
    }

    /// The work that the device had done by a reading.
    fn at(&self, at_ms: u64, pages: Option<u64>) -> f64 {
        match pages {
            Some(pages) if self.counts_pages => pages as f64,
            _ => self.week.mean_days_at(days(at_ms)),
        }
    }

    fn of_sample(&self, sample: &CleanSample) -> f64 {
        self.at(sample.at_ms, sample.pages)
    }
}

/// Forecasts when the supply is empty. `None` if the history is too short, or shows too little use.
pub fn forecast(levels: &CleanLevels) -> Option<SupplyForecast> {
    let first = levels.samples.first()?;
    let last = levels.samples.last()?;
    let latest = levels.latest?;
    let is_unknown = latest.percent.is_none() && latest.is_low.is_none();
    if is_unknown && latest.at_ms - last.at_ms > MAX_UNKNOWN_MS {
        return None;
    }

    let scale = WorkScale::of(levels);
    let work_now = scale.at(latest.at_ms, latest.pages.or(last.pages));
    let is_long_enough =
        levels.samples.len() >= MIN_SAMPLES && days(last.at_ms - first.at_ms) >= MIN_HISTORY_DAYS;
    let left = match (is_long_enough, levels.has_levels) {
        (false, _) => None,
        (true, true) => left_by_levels(levels, &scale, work_now),
        (true, false) => left_by_earlier_cartridges(levels, &scale, work_now),
    };

    match left {
        Some(left) if left.amount > 0.0 || last.left > 0 => forecast_dates(&left, &scale.week, latest.at_ms),
        _ => already_empty(levels),
    }
}

/// The time since which a supply has been empty. `None` if it is not empty.
fn already_empty(levels: &CleanLevels) -> Option<SupplyForecast> {
    let at = levels.samples.iter().rev().take_while(|sample| sample.left == 0).last()?.at_ms;
    Some(SupplyForecast { empty_at_ms: at, earliest_ms: at, latest_ms: at })
}

/// Turns the work that is left at `from_ms` into a date and a range. `None` if the date is too far ahead.
fn forecast_dates(left: &WorkLeft, week: &WeeklyWork, from_ms: u64) -> Option<SupplyForecast> {
    let mean_days = left.amount.max(0.0) / week.rate;
    let variance = (left.deviation / week.rate).powi(2)
        + week.scatter.powi(2) * (mean_days + mean_days.powi(2) / week.sample_days)
        + (UNSEEN_DRIFT * mean_days).powi(2);

    // The range is symmetric in the logarithm, so it never begins in the past. One day is added for short forecasts.
    let factor = (RANGE_DEVIATIONS * variance.sqrt() / (mean_days + 1.0)).min(1.5).exp();
    let date = |factor: f64, hidden: f64| {
        let work = ((mean_days + 1.0) * factor - 1.0).max(0.0) + hidden / week.rate;
        ((week.time_after(days(from_ms), work) * DAY_MS as f64) as u64).max(from_ms)
    };

    (mean_days <= MAX_FORECAST_DAYS).then(|| SupplyForecast {
        empty_at_ms: date(1.0, 0.0),
        earliest_ms: date(1.0 / factor, 0.0),
        latest_ms: date(factor, left.hidden),
    })
}

/// A moment at which the level fell.
struct LevelChange {
    /// The work that the device had done by then.
    work: f64,
    /// The mean of the levels before and after.
    level: f64,
}

/// Consecutive samples that count as one level.
struct LevelRun {
    /// The index of its first sample.
    start: usize,
    count: f64,
    mean: f64,
}

/// Pools samples into runs whose mean levels strictly fall. This is isotonic regression, which averages rises away.
fn falling_runs(cartridge: &[CleanSample]) -> Vec<LevelRun> {
    let mut runs: Vec<LevelRun> = Vec::new();
    for (index, sample) in cartridge.iter().enumerate() {
        let mut run = LevelRun { start: index, count: 1.0, mean: f64::from(sample.left) };
        while let Some(before) = runs.pop_if(|before| before.mean <= run.mean) {
            let count = before.count + run.count;
            let mean = (before.count * before.mean + run.count * run.mean) / count;
            run = LevelRun { start: before.start, count, mean };
        }
        runs.push(run);
    }
    runs
}

/// The changes of one cartridge's level, and its last level.
fn level_changes(cartridge: &[CleanSample], scale: &WorkScale, step: f64) -> (Vec<LevelChange>, f64) {
    let runs = falling_runs(cartridge);
    let level = |run: &LevelRun| (run.mean / step).round() * step;

    let mut changes = Vec::new();
    for pair in runs.windows(2) {
        let before = level(&pair[0]);
        let after = level(&pair[1]);
        if before > after {
            let edge = pair[1].start;
            let work = (scale.of_sample(&cartridge[edge - 1]) + scale.of_sample(&cartridge[edge])) / 2.0;
            changes.push(LevelChange { work, level: (before + after) / 2.0 });
        }
    }

    (changes, runs.last().map_or(0.0, level))
}

/// Returns the work per percentage point of level, and the points of use on which that estimate rests. It is a weighted
/// regression within each cartridge, in which recent changes weigh more.
fn work_per_point(cartridges: &[Vec<LevelChange>], half_life: f64) -> Option<(f64, f64)> {
    let mut covariance = 0.0_f64;
    let mut variance = 0.0_f64;
    let mut used = 0.0_f64;

    for changes in cartridges.iter().rev() {
        let Some(first) = changes.first() else { continue };
        let Some(last) = changes.last() else { continue };
        let weights: Vec<f64> =
            changes.iter().map(|change| (-(used + change.level - last.level) / half_life).exp2()).collect();
        let sum = |term: &dyn Fn(&LevelChange) -> f64| -> f64 {
            changes.iter().zip(&weights).map(|(change, weight)| weight * term(change)).sum()
        };

        let total = sum(&|_| 1.0);
        let mean_work = sum(&|change| change.work) / total;
        let mean_level = sum(&|change| change.level) / total;
        covariance += sum(&|change| (change.work - mean_work) * (mean_level - change.level));
        variance += sum(&|change| (change.level - mean_level).powi(2));
        used += first.level - last.level;
    }

    (used >= 2.0 && covariance > 0.0).then(|| (covariance / variance, used))
}

/// How much is left when the gauge reaches 0, as a fraction of a step: 0 if the gauge rounds up, 1 if it rounds down.
/// This is inferred from how long a new cartridge shows 100. `None` if no new cartridge was seen.
fn reserve(levels: &CleanLevels, scale: &WorkScale, work_per_step: f64) -> Option<f64> {
    let steps_shown_full = |cartridge: &[CleanSample]| {
        let end = cartridge.iter().position(|sample| sample.left + levels.step == 100)?;
        let change = scale.of_sample(&cartridge[end.saturating_sub(1)]) + scale.of_sample(&cartridge[end]);
        let fraction = (change / 2.0 - scale.of_sample(&cartridge[0])) / work_per_step;

        // A cartridge whose start was not seen counts only if its time fits one of the three ways to round.
        let fits = fraction < 0.12 || (0.4..0.6).contains(&fraction) || fraction > 0.75;
        (cartridge[0].is_new || (cartridge[0].left == 100 && fits)).then_some(fraction)
    };
    let fractions: Vec<f64> = levels.cartridges().filter_map(steps_shown_full).collect();
    if fractions.is_empty() {
        return None;
    }

    let mean = fractions.iter().sum::<f64>() / fractions.len() as f64;
    Some(1.0 - (2.0 * mean).round().clamp(0.0, 2.0) / 2.0)
}

/// The standard deviation of a gauge, in percentage points. It grows with the step and with the largest recent rise.
fn gauge_deviation(cartridge: &[CleanSample], step: f64) -> f64 {
    let recent = || cartridge.iter().rev().take(14).map(|sample| f64::from(sample.left));
    let rises = recent().zip(recent().skip(1)).map(|(later, earlier)| (later - earlier).max(0.0));
    0.5 + 0.12 * step + rises.fold(0.0, f64::max).min(5.0) / 3.0
}

/// Estimates the work that is left for a device that reports levels. `work_now` is the work that it has done so far.
fn left_by_levels(levels: &CleanLevels, scale: &WorkScale, work_now: f64) -> Option<WorkLeft> {
    let step = f64::from(levels.step);
    let current = levels.cartridges().next_back()?;
    let (changes, last_levels): (Vec<Vec<LevelChange>>, Vec<f64>) =
        levels.cartridges().map(|cartridge| level_changes(cartridge, scale, step)).unzip();
    let half_life = if scale.counts_pages { HALF_LIFE_POINTS_BY_PAGES } else { HALF_LIFE_POINTS_BY_DAYS };
    let (mut per_point, used) = work_per_point(&changes, half_life.max(1.5 * step))?;

    // `zero` is the level at which the supply is really empty.
    let reserve = if step > 1.0 { reserve(levels, scale, per_point * step) } else { None };
    let zero = step / 2.0 - step * reserve.unwrap_or(0.0);

    // Extrapolates the present level from each recent change, and takes the mean.
    let shown = *last_levels.last()?;
    let current_changes = changes.last()?;
    let recent = current_changes.iter().rev().take_while(|change| change.level <= shown + 6.0_f64.max(step));
    let estimates: Vec<f64> =
        recent.map(|change| change.level - (work_now - change.work) / per_point).collect();
    let estimate = match estimates.len() {
        0 => shown + step / 2.0 - (work_now - scale.of_sample(&current[0])) / per_point,
        count => estimates.iter().sum::<f64>() / count as f64,
    };

    // Until the next change, the level is within half a step of the one shown.
    let lowest = shown - step / 2.0;
    if estimate < lowest - 2.0 && shown > 0.0 {
        // The next change is overdue, so the device uses less than it did.
        let since =
            work_now - current_changes.last().map_or(scale.of_sample(&current[0]), |change| change.work);
        let earlier = OVERDUE_BLEND_POINTS.max(step);
        per_point = per_point.max((since + earlier * per_point) / (step + earlier));
    }
    let level = if step > 1.0 { estimate.clamp(lowest, shown + step / 2.0) } else { estimate.max(lowest) };
    let is_empty = shown == 0.0 && zero > 0.0 && current.last()?.left == 0;
    let points = if is_empty { 0.0 } else { level - zero };

    let slope_deviation = points * (0.05 + 0.7 / used.sqrt());
    // `hypot` would need glibc 2.35, which RHEL 9 lacks.
    let deviation = (gauge_deviation(current, step).powi(2) + slope_deviation.powi(2)).sqrt() * per_point;
    let hidden = if reserve.is_none() && step > 1.0 { 0.9 * step * per_point } else { 0.0 };
    Some(WorkLeft { amount: points * per_point, deviation, hidden })
}

/// Estimates the work that is left for a device that reports only states. A cartridge is assumed to last as long as
/// the earlier ones did, measured from its start or from the moment at which it became low.
fn left_by_earlier_cartridges(levels: &CleanLevels, scale: &WorkScale, work_now: f64) -> Option<WorkLeft> {
    let current = levels.cartridges().next_back()?;
    let state = current.last().filter(|last| last.left > 0)?.left;
    let is_low = state <= LOW_LEVEL;
    let start = |cartridge: &[CleanSample]| {
        if is_low {
            cartridge.iter().skip(1).find(|sample| sample.left <= LOW_LEVEL).copied()
        } else {
            cartridge.first().filter(|first| first.is_new).copied()
        }
    };

    let span = |(old, new): (&[CleanSample], &[CleanSample])| {
        let end = old.iter().find(|sample| sample.left == 0).unwrap_or(&new[0]);
        Some(scale.of_sample(end) - scale.of_sample(&start(old)?))
    };
    let spans: Vec<f64> = levels.cartridges().zip(levels.cartridges().skip(1)).filter_map(span).collect();
    let recent = spans.get(spans.len().saturating_sub(4)..).filter(|recent| !recent.is_empty())?;
    let usual = recent.iter().sum::<f64>() / recent.len() as f64;

    let amount = usual - (work_now - scale.of_sample(&start(current)?));
    // A cartridge that is not low yet has a part of its life left, however long it has lasted.
    let least = if is_low { 0.0 } else { usual / 10.0 };
    Some(WorkLeft { amount: amount.max(least), deviation: 0.12 * usual + scale.week.rate, hidden: 0.0 })
}

#[cfg(test)]
mod tests;
