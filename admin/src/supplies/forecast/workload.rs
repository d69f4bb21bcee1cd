//! A device's work over time: how much it does on each day of the week, and when it will have done a given amount.
//!
//! Days are counted back from a recent reading, so that no time zone is needed and daily readings fall on their edges.

use crate::supplies::forecast::DAY_MS;

/// Days from which the weekly pattern and the rate are learned.
const WINDOW_DAYS: usize = 56;
/// The age at which a day has half its weight in the rate.
const HALF_LIFE_DAYS: f64 = 21.0;
/// The same after a change of pace.
const SHORT_HALF_LIFE_DAYS: f64 = 4.0;
/// Standard errors between the two rates that show a change of pace.
const CHANGE_OF_PACE: f64 = 2.0;

/// A point of a function: time in days, and the work done by then.
pub(super) type WorkPoint = (f64, f64);

pub(super) fn days(ms: u64) -> f64 {
    ms as f64 / DAY_MS as f64
}

/// The work of a device by day of the week.
#[derive(Clone, Copy, Debug)]
pub(super) struct WeeklyWork {
    /// When the day of `shares[0]` began.
    origin: f64,
    /// Each day's work relative to the mean.
    shares: [f64; 7],
    /// The work of a mean day.
    pub(super) rate: f64,
    /// The standard deviation of a day's work, relative to `rate`.
    pub(super) scatter: f64,
    /// The effective number of days behind `rate`.
    pub(super) sample_days: f64,
}

impl WeeklyWork {
    /// One unit of work on every day.
    pub(super) const STEADY: WeeklyWork =
        WeeklyWork { origin: 0.0, shares: [1.0; 7], rate: 1.0, scatter: 0.4, sample_days: 20.0 };

    /// Learns from cumulative work. `None` if there was no work in the window.
    pub(super) fn learn(work: &[WorkPoint]) -> Option<WeeklyWork> {
        let (first, last) = (work.first()?.0, work.last()?.0);
        // Of older days only one reading is kept, so their time of day gives the edges.
        let phase = work.iter().rfind(|point| point.0 <= last - 3.0).map_or(last, |point| point.0);
        let origin = phase + (last - phase + 0.05).floor();
        let count = ((origin - first + 0.05) as usize).min(WINDOW_DAYS);
        let edge = |age: usize| interpolate(work, origin - age as f64);
        let daily: Vec<f64> = (0..count).map(|age| edge(age) - edge(age + 1)).collect();
        let shares = weekday_shares(&daily)?;
        let share = |age: usize| shares[6 - age % 7];
        let rate_with = |half_life: f64| {
            let (mut done, mut expected, mut squares, mut weight) = (0.0, 0.0, 0.0, 1.0_f64);
            let decay = 0.5_f64.powf(1.0 / half_life);
            for (age, amount) in daily.iter().enumerate() {
                (done, expected) = (done + weight * amount, expected + weight * share(age));
                (squares, weight) = (squares + (weight * share(age)).powi(2), weight * decay);
            }
            (done / expected, expected * expected / squares)
        };
        let (long, short) = (rate_with(HALF_LIFE_DAYS), rate_with(SHORT_HALF_LIFE_DAYS));
        // Differences between a day and the same day a week before are not inflated by a change of pace.
        let changes = daily.iter().zip(daily.iter().skip(7)).map(|(one, other)| (one - other).powi(2) / 2.0);
        let deviation = ((changes.sum::<f64>() + (0.4 * long.0).powi(2)) / (count.max(7) - 6) as f64).sqrt();
        let noise = deviation * (1.0 / short.1 - 1.0 / long.1).max(0.0).sqrt();
        let has_changed = (short.0 - long.0).abs() > CHANGE_OF_PACE * noise;
        // A pause is more often a holiday than the new pace, so a fall is followed only halfway.
        let (rate, sample_days) = if has_changed { (short.0.max(long.0 / 2.0), short.1) } else { long };
        (rate > 0.0).then_some(WeeklyWork { origin, shares, rate, scatter: deviation / rate, sample_days })
    }

    /// The same pattern, with a mean day as the unit of work.
    pub(super) fn in_days(self) -> WeeklyWork {
        WeeklyWork { origin: self.origin, shares: self.shares, ..WeeklyWork::STEADY }
    }

    /// The mean days of work between the origin and a time.
    pub(super) fn mean_days_at(&self, time: f64) -> f64 {
        let weeks = ((time - self.origin) / 7.0).floor();
        let rest = time - self.origin - 7.0 * weeks;
        let done =
            self.shares.iter().zip(0..).map(|(share, day)| share * (rest - f64::from(day)).clamp(0.0, 1.0));
        7.0 * weeks + done.sum::<f64>()
    }

    /// The time at which so many mean days of work are done after `from`.
    pub(super) fn time_after(&self, from: f64, mean_days: f64) -> f64 {
        let target = self.mean_days_at(from) + mean_days;
        let weeks = (target / 7.0).floor();
        let (mut time, mut rest) = (self.origin + 7.0 * weeks, target - 7.0 * weeks);
        for share in self.shares {
            if rest < share {
                return (time + rest / share).max(from);
            }
            (time, rest) = (time + 1.0, rest - share);
        }
        time.max(from)
    }
}

/// The share of each day of the week, from daily amounts with the latest first. The shares are drawn towards 1 as far
/// as chance explains their differences.
fn weekday_shares(daily: &[f64]) -> Option<[f64; 7]> {
    let of_day = |day: usize| daily.iter().skip(6 - day).step_by(7);
    let overall = daily.iter().sum::<f64>() / daily.len() as f64;
    let means: [f64; 7] = std::array::from_fn(|day| match of_day(day).count() {
        0 => overall,
        count => of_day(day).sum::<f64>() / count as f64,
    });
    let mean = means.iter().sum::<f64>() / 7.0;
    if daily.is_empty() || mean <= 0.0 {
        return None;
    }
    let within: f64 = (0..7).flat_map(|day| of_day(day).map(move |x| (x - means[day]).powi(2))).sum();
    let noise = match daily.len() {
        ..10 => (0.4 * mean).powi(2),
        count => within / (count - 7) as f64 / (count as f64 / 7.0),
    };
    let between = means.iter().map(|day| (day - mean).powi(2)).sum::<f64>() / 6.0;
    let trust = if between > noise { 1.0 - noise / between } else { 0.0 };
    let shares = means.map(|day| (1.0 + trust * (day / mean - 1.0)).max(0.0));
    let sum: f64 = shares.iter().sum();
    Some(shares.map(|share| share * 7.0 / sum))
}

fn interpolate(points: &[WorkPoint], time: f64) -> f64 {
    let next = points.partition_point(|point| point.0 < time);
    match (next.checked_sub(1).map(|before| points[before]), points.get(next)) {
        (Some(from), Some(to)) => from.1 + (to.1 - from.1) * (time - from.0) / (to.0 - from.0),
        (Some(only), None) | (None, Some(&only)) => only.1,
        (None, None) => 0.0,
    }
}
