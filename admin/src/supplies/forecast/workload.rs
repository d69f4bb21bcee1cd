//! A device's work over time: how much it does on each day of the week, and when it will have done a given amount.
//!
//! Days are counted back from a recent reading, so that no time zone is needed and daily readings fall on their edges.

use crate::supplies::forecast::DAY_MS;

/// The weekly pattern and the rate are learned from this many days.
const WINDOW_DAYS: usize = 56;
/// The age at which a day has half its weight in the rate.
const HALF_LIFE_DAYS: f64 = 21.0;
/// The half-life that is used after a change of pace.
const SHORT_HALF_LIFE_DAYS: f64 = 4.0;
/// The pace has changed if the long-term and the short-term rate differ by this many standard errors.
const CHANGE_OF_PACE: f64 = 2.0;

/// A point on the curve of cumulative work.
#[derive(Clone, Copy)]
pub(super) struct WorkPoint {
    /// In days.
    pub(super) time: f64,
    /// The work done by then.
    pub(super) work: f64,
}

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
    pub(super) fn learn(points: &[WorkPoint]) -> Option<WeeklyWork> {
        let first = points.first()?.time;
        let last = points.last()?.time;
        // Only one reading is kept of each older day, so the time of day of those readings sets the days' edges.
        let phase = points.iter().rfind(|point| point.time <= last - 3.0).map_or(last, |point| point.time);
        let origin = phase + (last - phase + 0.05).floor();

        let count = ((origin - first + 0.05) as usize).min(WINDOW_DAYS);
        let edge = |age: usize| interpolate(points, origin - age as f64);
        let daily: Vec<f64> = (0..count).map(|age| edge(age) - edge(age + 1)).collect();
        let shares = weekday_shares(&daily)?;

        let long = weighted_rate(&daily, &shares, HALF_LIFE_DAYS);
        let short = weighted_rate(&daily, &shares, SHORT_HALF_LIFE_DAYS);
        // Differences between a day and the same day a week before are not inflated by a change of pace.
        let changes = daily.iter().zip(daily.iter().skip(7)).map(|(one, other)| (one - other).powi(2) / 2.0);
        let deviation =
            ((changes.sum::<f64>() + (0.4 * long.rate).powi(2)) / (count.max(7) - 6) as f64).sqrt();
        let noise = deviation * (1.0 / short.sample_days - 1.0 / long.sample_days).max(0.0).sqrt();
        let has_changed = (short.rate - long.rate).abs() > CHANGE_OF_PACE * noise;

        // A pause is more often a holiday than the new pace, so a fall is followed only halfway.
        let RateEstimate { rate, sample_days } =
            if has_changed { RateEstimate { rate: short.rate.max(long.rate / 2.0), ..short } } else { long };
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

    /// The time after `from` at which this many mean days of work are done.
    pub(super) fn time_after(&self, from: f64, mean_days: f64) -> f64 {
        let target = self.mean_days_at(from) + mean_days;
        let weeks = (target / 7.0).floor();
        let mut time = self.origin + 7.0 * weeks;
        let mut rest = target - 7.0 * weeks;

        for share in self.shares {
            if rest < share {
                return (time + rest / share).max(from);
            }
            time += 1.0;
            rest -= share;
        }
        time.max(from)
    }
}

struct RateEstimate {
    /// The work of a mean day.
    rate: f64,
    /// The effective number of days behind `rate`.
    sample_days: f64,
}

/// The exponentially weighted rate of `daily`, which has the latest day first. It corrects for the weekly pattern.
fn weighted_rate(daily: &[f64], shares: &[f64; 7], half_life: f64) -> RateEstimate {
    let decay = 0.5_f64.powf(1.0 / half_life);
    let mut weight = 1.0_f64;
    let mut done = 0.0;
    let mut expected = 0.0;
    let mut squares = 0.0;

    for (age, &amount) in daily.iter().enumerate() {
        let weighted_share = weight * shares[6 - age % 7];
        done += weight * amount;
        expected += weighted_share;
        squares += weighted_share.powi(2);
        weight *= decay;
    }

    RateEstimate { rate: done / expected, sample_days: expected * expected / squares }
}

/// The share of each day of the week, from daily amounts with the latest first. The shares are shrunk towards 1 to the
/// extent that chance explains their differences.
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
    let next = points.partition_point(|point| point.time < time);
    match (next.checked_sub(1).map(|before| points[before]), points.get(next)) {
        (Some(from), Some(to)) => {
            from.work + (to.work - from.work) * (time - from.time) / (to.time - from.time)
        }
        (Some(only), None) | (None, Some(&only)) => only.work,
        (None, None) => 0.0,
    }
}
