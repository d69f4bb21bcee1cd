//! The forecast of when a supply is empty: a pure function of that supply's history.
//!
//! The coordinator's `levels` removes flapping and finds replacements. This file measures how fast the level falls per unit of work, and so
//! how much work is left. The unit is the page if the device counts pages, otherwise the day. `workload` turns the work
//! that is left into a date, by the device's weekly pattern.
//!
//! The slope is fitted to the moments at which the level changes, not to the levels: between two changes, a gauge with
//! steps of 25 % says nothing.

mod workload;

use crate::supplies::forecast::workload::{WeeklyWork, WorkPoint, days};
pub use quire_coordinator::metering::levels::{
    CleanLevels, LevelSample, SMALLEST_REPLACEMENT, UsedCartridge,
};
use quire_coordinator::metering::levels::{CleanSample, LOW_LEVEL};

/// Milliseconds in a day.
pub const DAY_MS: u64 = 86_400_000;
/// A shorter history need not include a weekend.
const MIN_HISTORY_DAYS: f64 = 5.9;
const MIN_SAMPLES: usize = 4;
/// A later date says nothing.
const MAX_FORECAST_DAYS: f64 = 730.0;
/// A device that has given neither level nor state for so long has no forecast.
const MAX_UNKNOWN_MS: u64 = 3 * DAY_MS;
/// The points of use after which a change of level has half its weight in the slope: per page, and per day.
const HALF_LIFE_POINTS: (f64, f64) = (50.0, 25.0);
/// The points of earlier use that are averaged with the time for which a level has stood still.
const OVERDUE_BLEND_POINTS: f64 = 20.0;
/// Standard deviations on each side of the date. The range should hold for 8 of 10 supplies.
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
    /// Further work that a gauge may hide below its 0. It extends only the range: an early date does less harm.
    hidden: f64,
}

/// The measure of a device's work.
struct WorkScale {
    week: WeeklyWork,
    counts_pages: bool,
}

impl WorkScale {
    fn of(levels: &CleanLevels) -> WorkScale {
        let pages = |sample: &CleanSample| Some((days(sample.at_ms), sample.pages? as f64));
        let pages: Option<Vec<WorkPoint>> = levels.samples.iter().map(pages).collect();
        if let Some(week) = pages.and_then(|pages| WeeklyWork::learn(&pages)) {
            return WorkScale { week, counts_pages: true };
        }
        // Without pages, a fine gauge still shows the weekly pattern.
        let mut used = 0.0;
        let point = |pair: &[CleanSample]| {
            used += if pair[1].is_new { 0.0 } else { f64::from(pair[0].left) - f64::from(pair[1].left) };
            (days(pair[1].at_ms), used)
        };
        let used: Vec<WorkPoint> = levels.samples.windows(2).map(point).collect();
        let learned = WeeklyWork::learn(&used).filter(|_| levels.has_levels && levels.step == 1);
        WorkScale { week: learned.map_or(WeeklyWork::STEADY, WeeklyWork::in_days), counts_pages: false }
    }

    fn at(&self, at_ms: u64, pages: Option<u64>) -> f64 {
        match pages.filter(|_| self.counts_pages) {
            Some(pages) => pages as f64,
            None => self.week.mean_days_at(days(at_ms)),
        }
    }

    fn of_sample(&self, sample: &CleanSample) -> f64 {
        self.at(sample.at_ms, sample.pages)
    }
}

/// When the supply is empty. `None` if the history is too short, or shows too little use.
pub fn forecast(levels: &CleanLevels) -> Option<SupplyForecast> {
    let (first, last, latest) = (levels.samples.first()?, levels.samples.last()?, levels.latest?);
    let is_unknown = latest.percent.is_none() && latest.is_low.is_none();
    if is_unknown && latest.at_ms - last.at_ms > MAX_UNKNOWN_MS {
        return None;
    }
    let scale = WorkScale::of(levels);
    let now = scale.at(latest.at_ms, latest.pages.or(last.pages));
    let is_long_enough =
        levels.samples.len() >= MIN_SAMPLES && days(last.at_ms - first.at_ms) >= MIN_HISTORY_DAYS;
    let left = match (is_long_enough, levels.has_levels) {
        (false, _) => None,
        (true, true) => left_by_levels(levels, &scale, now),
        (true, false) => left_by_earlier_cartridges(levels, &scale, now),
    };
    let Some(left) = left.filter(|left| left.amount > 0.0 || last.left > 0) else {
        let at = levels.samples.iter().rev().take_while(|sample| sample.left == 0).last()?.at_ms;
        return Some(SupplyForecast { empty_at_ms: at, earliest_ms: at, latest_ms: at });
    };
    let week = scale.week;
    let mean_days = left.amount.max(0.0) / week.rate;
    let variance = (left.deviation / week.rate).powi(2)
        + week.scatter.powi(2) * (mean_days + mean_days.powi(2) / week.sample_days)
        + (UNSEEN_DRIFT * mean_days).powi(2);
    // The range is symmetric in the logarithm, so it never begins in the past. One day is added for short forecasts.
    let factor = (RANGE_DEVIATIONS * variance.sqrt() / (mean_days + 1.0)).min(1.5).exp();
    let date = |factor: f64, hidden: f64| {
        let work = ((mean_days + 1.0) * factor - 1.0).max(0.0) + hidden / week.rate;
        ((week.time_after(days(latest.at_ms), work) * DAY_MS as f64) as u64).max(latest.at_ms)
    };
    (mean_days <= MAX_FORECAST_DAYS).then(|| SupplyForecast {
        empty_at_ms: date(1.0, 0.0),
        earliest_ms: date(1.0 / factor, 0.0),
        latest_ms: date(factor, left.hidden),
    })
}

/// A change of level: the work done by then, and the mean of the levels before and after.
type LevelChange = (f64, f64);

/// The changes of one cartridge's level, and its last level. Rises are averaged away by isotonic regression.
fn level_changes(cartridge: &[CleanSample], scale: &WorkScale, step: f64) -> (Vec<LevelChange>, f64) {
    // The first sample, the number of samples and the mean level of each run.
    let mut runs: Vec<(usize, f64, f64)> = Vec::new();
    for (index, sample) in cartridge.iter().enumerate() {
        let mut run = (index, 1.0, f64::from(sample.left));
        while let Some(before) = runs.pop_if(|before| before.2 <= run.2) {
            let count = before.1 + run.1;
            run = (before.0, count, (before.1 * before.2 + run.1 * run.2) / count);
        }
        runs.push(run);
    }
    let level = |run: &(usize, f64, f64)| (run.2 / step).round() * step;
    let change = |pair: &[(usize, f64, f64)]| {
        let work = scale.of_sample(&cartridge[pair[1].0 - 1]) + scale.of_sample(&cartridge[pair[1].0]);
        (level(&pair[0]) > level(&pair[1])).then(|| (work / 2.0, (level(&pair[0]) + level(&pair[1])) / 2.0))
    };
    (runs.windows(2).filter_map(change).collect(), runs.last().map_or(0.0, level))
}

/// The work for one point of level, from a weighted regression within each cartridge, and the points of use that it
/// rests on. Recent changes weigh more.
fn work_per_point(cartridges: &[Vec<LevelChange>], half_life: f64) -> Option<(f64, f64)> {
    let (mut covariance, mut variance, mut used) = (0.0, 0.0, 0.0);
    for changes in cartridges.iter().rev() {
        let (Some(first), Some(last)) = (changes.first(), changes.last()) else { continue };
        let weights: Vec<f64> =
            changes.iter().map(|change| (-(used + change.1 - last.1) / half_life).exp2()).collect();
        let sum = |term: &dyn Fn(&LevelChange) -> f64| -> f64 {
            changes.iter().zip(&weights).map(|(change, weight)| weight * term(change)).sum()
        };
        let total = sum(&|_| 1.0);
        let (work, level) = (sum(&|change| change.0) / total, sum(&|change| change.1) / total);
        covariance += sum(&|change| (change.0 - work) * (level - change.1));
        variance += sum(&|change| (change.1 - level).powi(2));
        used += first.1 - last.1;
    }
    (used >= 2.0 && covariance > 0.0).then(|| (covariance / variance, used))
}

/// How much is left when the gauge reaches 0, as a part of a step: 0 if it rounds up, 1 if it rounds down. The time
/// for which a new cartridge shows 100 tells. `None` if no new cartridge was seen.
fn reserve(levels: &CleanLevels, scale: &WorkScale, work_per_step: f64) -> Option<f64> {
    let shown_full = |cartridge: &[CleanSample]| {
        let end = cartridge.iter().position(|sample| sample.left + levels.step == 100)?;
        let change = scale.of_sample(&cartridge[end.saturating_sub(1)]) + scale.of_sample(&cartridge[end]);
        let part = (change / 2.0 - scale.of_sample(&cartridge[0])) / work_per_step;
        // A cartridge whose start was not seen counts only if its time fits one of the three ways to round.
        let fits = part < 0.12 || (0.4..0.6).contains(&part) || part > 0.75;
        (cartridge[0].is_new || (cartridge[0].left == 100 && fits)).then_some(part)
    };
    let parts: Vec<f64> = levels.cartridges().filter_map(shown_full).collect();
    let mean = parts.iter().sum::<f64>() / parts.len() as f64;
    (!parts.is_empty()).then(|| 1.0 - (2.0 * mean).round().clamp(0.0, 2.0) / 2.0)
}

fn left_by_levels(levels: &CleanLevels, scale: &WorkScale, now: f64) -> Option<WorkLeft> {
    let (step, current) = (f64::from(levels.step), levels.cartridges().next_back()?);
    let (changes, last_levels): (Vec<Vec<LevelChange>>, Vec<f64>) =
        levels.cartridges().map(|cartridge| level_changes(cartridge, scale, step)).unzip();
    let half_life = if scale.counts_pages { HALF_LIFE_POINTS.0 } else { HALF_LIFE_POINTS.1 }.max(1.5 * step);
    let (mut per_point, used) = work_per_point(&changes, half_life)?;
    let reserve = reserve(levels, scale, per_point * step).filter(|_| step > 1.0);
    // Until the next change, the level is within half a step of the one shown.
    let (shown, zero) = (*last_levels.last()?, step / 2.0 - step * reserve.unwrap_or(0.0));
    let recent = changes.last()?.iter().rev().take_while(|change| change.1 <= shown + 6.0_f64.max(step));
    let estimates: Vec<f64> = recent.map(|change| change.1 - (now - change.0) / per_point).collect();
    let estimate = match estimates.len() {
        0 => shown + step / 2.0 - (now - scale.of_sample(&current[0])) / per_point,
        count => estimates.iter().sum::<f64>() / count as f64,
    };
    let lowest = shown - step / 2.0;
    if estimate < lowest - 2.0 && shown > 0.0 {
        // The next change is overdue, so the device uses less than it did.
        let since = now - changes.last()?.last().map_or(scale.of_sample(&current[0]), |change| change.0);
        let earlier = OVERDUE_BLEND_POINTS.max(step);
        per_point = per_point.max((since + earlier * per_point) / (step + earlier));
    }
    let level = if step > 1.0 { estimate.clamp(lowest, shown + step / 2.0) } else { estimate.max(lowest) };
    let points = if shown == 0.0 && zero > 0.0 && current.last()?.left == 0 { 0.0 } else { level - zero };
    let reported = || current.iter().rev().take(14).map(|sample| f64::from(sample.left));
    let rises = reported().zip(reported().skip(1)).map(|(later, earlier)| (later - earlier).max(0.0));
    let of_gauge = 0.5 + 0.12 * step + rises.fold(0.0, f64::max).min(5.0) / 3.0;
    let of_slope = points * (0.05 + 0.7 / used.sqrt());
    let hidden = if reserve.is_none() && step > 1.0 { 0.9 * step * per_point } else { 0.0 };
    Some(WorkLeft { amount: points * per_point, deviation: of_gauge.hypot(of_slope) * per_point, hidden })
}

/// For a device that reports only states: a cartridge lasts as long as the earlier ones did, from its start or from
/// the moment at which it became low.
fn left_by_earlier_cartridges(levels: &CleanLevels, scale: &WorkScale, now: f64) -> Option<WorkLeft> {
    let current = levels.cartridges().next_back()?;
    let state = current.last().filter(|last| last.left > 0)?.left;
    let start = |cartridge: &[CleanSample]| match state <= LOW_LEVEL {
        true => cartridge.iter().skip(1).find(|sample| sample.left <= LOW_LEVEL).copied(),
        false => cartridge.first().filter(|first| first.is_new).copied(),
    };
    let span = |(old, new): (&[CleanSample], &[CleanSample])| {
        let end = old.iter().find(|sample| sample.left == 0).unwrap_or(&new[0]);
        Some(scale.of_sample(end) - scale.of_sample(&start(old)?))
    };
    let spans: Vec<f64> = levels.cartridges().zip(levels.cartridges().skip(1)).filter_map(span).collect();
    let recent = spans.get(spans.len().saturating_sub(4)..).filter(|recent| !recent.is_empty())?;
    let usual = recent.iter().sum::<f64>() / recent.len() as f64;
    let amount = usual - (now - scale.of_sample(&start(current)?));
    // A cartridge that is not low yet has a part of its life left, however long it has lasted.
    let least = if state > LOW_LEVEL { usual / 10.0 } else { 0.0 };
    Some(WorkLeft { amount: amount.max(least), deviation: 0.12 * usual + scale.week.rate, hidden: 0.0 })
}

#[cfg(test)]
mod tests;
