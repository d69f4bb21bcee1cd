//! Forecast benchmark: the error of the predicted date when a supply is empty, 14 days ahead, on simulated histories.
//!
//! The simulation shares no code with the forecast. It prints pages day by day, uses toner by their coverage, and only then
//! derives what a gauge shows. The true date is when the toner is used up, whatever the gauge shows by then.

use std::f64::consts::TAU;

use quire_admin::supplies::forecast::{CleanLevels, LevelSample, forecast};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::{BenchRow, goal_at_most, median};

const DAY_MS: f64 = 86_400_000.0;
const LEAD_DAYS: f64 = 14.0;
const HISTORIES: usize = 1_000;
/// The forecast's constants were chosen on other seeds.
const SEED: u64 = 1_000;

/// What a simulated device reports, and how it is used.
#[derive(Clone, Copy)]
struct HistoryKind {
    /// The gauge's step in percentage points; 0 if it only shows "some remaining", "low" and "empty".
    step: f64,
    has_counter: bool,
    works_weekends: bool,
    /// Jitter of up to 3 points, and a false 0 or 100 in one reading of 25.
    flaps: bool,
    /// The volume changes by a factor between 0.5 and 2, one to five weeks before the forecast.
    changes_pace: bool,
    /// A waste box that reports how full it is.
    fills: bool,
    /// The number of daily readings.
    days: usize,
}

const OFFICE: HistoryKind = HistoryKind {
    step: 1.0,
    has_counter: true,
    works_weekends: false,
    flaps: false,
    changes_pace: false,
    fills: false,
    days: 90,
};

const KINDS: [(&str, HistoryKind); 13] = [
    ("steps of 1 %, seven days a week", HistoryKind { works_weekends: true, ..OFFICE }),
    ("steps of 1 %", OFFICE),
    ("steps of 10 %", HistoryKind { step: 10.0, ..OFFICE }),
    ("steps of 25 %", HistoryKind { step: 25.0, ..OFFICE }),
    ("steps of 1 %, flapping", HistoryKind { flaps: true, ..OFFICE }),
    ("steps of 10 %, flapping", HistoryKind { step: 10.0, flaps: true, ..OFFICE }),
    ("steps of 1 %, change of pace", HistoryKind { changes_pace: true, ..OFFICE }),
    ("steps of 1 %, no page counter", HistoryKind { has_counter: false, ..OFFICE }),
    ("steps of 10 %, no page counter", HistoryKind { step: 10.0, has_counter: false, ..OFFICE }),
    ("steps of 25 %, no page counter", HistoryKind { step: 25.0, has_counter: false, ..OFFICE }),
    ("waste box that fills", HistoryKind { fills: true, ..OFFICE }),
    ("states only", HistoryKind { step: 0.0, ..OFFICE }),
    ("states only, 365 days of history", HistoryKind { step: 0.0, days: 365, ..OFFICE }),
];

/// A random factor around 1, whose logarithm is normally distributed with this standard deviation.
fn random_factor(rng: &mut StdRng, deviation: f64) -> f64 {
    // The Box-Muller transform.
    let radius = (-2.0 * (1.0 - rng.random::<f64>()).ln()).sqrt();
    let normal = radius * (TAU * rng.random::<f64>()).cos();
    (normal * deviation).exp()
}

/// The true state of a device at its daily reading.
#[derive(Clone, Copy)]
struct TrueDay {
    pages: f64,
    /// The remaining toner, in percent.
    left: f64,
}

/// Simulates cartridges until one runs out after enough history. Returns the state on each day, and the time in
/// days at which that cartridge is empty.
fn simulate_days(kind: HistoryKind, rng: &mut StdRng) -> (Vec<TrueDay>, f64) {
    let life_days: f64 = rng.random_range(30.0..150.0);
    let daily_pages: f64 = rng.random_range(20.0..600.0);
    let first_weekday: usize = rng.random_range(0..7);
    let weekend_factor: f64 = rng.random_range(0.0..0.1);
    let mut today = TrueDay { pages: 0.0, left: rng.random_range(5.0..100.0) };
    // The level at which the cartridge is replaced; negative for the last one, which runs out.
    let mut replace_at: f64 = rng.random_range(0.0..8.0);
    let new_pace = rng.random_range(-1.0_f64..1.0).exp2();
    let change_days: f64 = rng.random_range(21.0..49.0);

    let mut days = Vec::new();
    let mut week_factor = 1.0;
    let mut coverage = 1.0;
    let mut pace = 1.0;
    // Every day uses toner, so this loop ends.
    loop {
        days.push(today);
        let weekday = (days.len() + first_weekday) % 7;
        let is_last_cartridge = replace_at < 0.0;

        if weekday == 0 {
            week_factor = random_factor(rng, 0.1);
        }
        let day_factor = match (kind.works_weekends, weekday) {
            (true, _) => 1.0,
            (false, 5..) => weekend_factor,
            (false, _) => 1.4,
        };
        if kind.changes_pace && is_last_cartridge && today.left / 100.0 * life_days < change_days * new_pace {
            pace = new_pace;
        }

        let pages = daily_pages * day_factor * week_factor * pace * random_factor(rng, 0.35);
        let used = pages / daily_pages * 100.0 / life_days * coverage * random_factor(rng, 0.15);
        if is_last_cartridge && used >= today.left {
            let empty_at = (days.len() - 1) as f64 + today.left / used;
            return (days, empty_at);
        }

        today = TrueDay { pages: today.pages + pages, left: today.left - used };
        if !is_last_cartridge && today.left <= replace_at {
            today.left = 100.0 - used * rng.random::<f64>();
            coverage = random_factor(rng, 0.07);
            replace_at = if days.len() < kind.days { rng.random_range(0.0..8.0) } else { -1.0 };
        }
    }
}

/// What the device reports on these days. Its gauge rounds up, down, or to the nearest step.
fn reported_levels(kind: HistoryKind, days: &[TrueDay], rng: &mut StdRng) -> Vec<LevelSample> {
    let round = [f64::ceil, f64::round, f64::floor][rng.random_range(0..3)];
    let sample = |(day, truth): (usize, &TrueDay)| {
        let left = match kind.flaps {
            true if rng.random_bool(0.04) => 100.0 * f64::from(rng.random_range(0..2)),
            true => (truth.left + rng.random_range(-3.0..3.0)).clamp(0.0, 100.0),
            false => truth.left,
        };

        let shown = (kind.step > 0.0).then(|| (round(left / kind.step) * kind.step) as u8);
        LevelSample {
            at_ms: (day as f64 * DAY_MS) as u64,
            pages: kind.has_counter.then_some(truth.pages as u64),
            percent: shown.map(|shown| if kind.fills { 100 - shown } else { shown }),
            is_low: Some(left <= 10.0),
            serial: None,
        }
    };

    days.iter().enumerate().skip(days.len().saturating_sub(kind.days)).map(sample).collect()
}

/// The time in days at which a straight line through the last two readings reaches empty.
fn straight_line_forecast(kind: HistoryKind, samples: &[LevelSample]) -> Option<f64> {
    let [.., before, last] = samples else { return None };
    let left =
        |sample: &LevelSample| Some(f64::from(sample.percent?.abs_diff(if kind.fills { 100 } else { 0 })));

    let fall = left(before)? - left(last)?;
    (fall > 0.0).then_some(last.at_ms as f64 / DAY_MS + left(last)? / fall)
}

/// Absolute errors in days. A missing forecast is an infinite error.
#[derive(Default)]
struct ForecastScore {
    errors: Vec<f64>,
    /// The errors of the baseline, [`straight_line_forecast`].
    line_errors: Vec<f64>,
    range_widths: Vec<f64>,
    /// How many of the predicted ranges contain the true date.
    in_range: usize,
}

impl ForecastScore {
    fn add(&mut self, kind: HistoryKind, histories: usize, seed: u64) {
        let mut rng = StdRng::seed_from_u64(seed);
        for _ in 0..histories {
            let (days, empty_at) = simulate_days(kind, &mut rng);
            let samples = reported_levels(kind, &days[..=(empty_at - LEAD_DAYS).round() as usize], &mut rng);

            let error = |at: Option<f64>| at.map_or(f64::INFINITY, |at| (at - empty_at).abs());
            let predicted = forecast(&CleanLevels::new(&samples, kind.fills));
            self.errors.push(error(predicted.map(|predicted| predicted.empty_at_ms as f64 / DAY_MS)));
            self.line_errors.push(error(straight_line_forecast(kind, &samples)));

            if let Some(predicted) = predicted {
                let from = predicted.earliest_ms as f64 / DAY_MS;
                let to = predicted.latest_ms as f64 / DAY_MS;
                self.range_widths.push(to - from);
                self.in_range += usize::from((from..=to).contains(&empty_at));
            }
        }
    }

    fn rows(&self, name: &str) -> [BenchRow; 2] {
        let describe = |errors: &[f64]| {
            let given: Vec<f64> = errors.iter().copied().filter(|error| error.is_finite()).collect();
            let share = 100.0 * given.len() as f64 / errors.len() as f64;
            if given.is_empty() {
                "never gives a date".to_owned()
            } else {
                format!("a date for {share:.0} %, their median error {:.1} days", median(given))
            }
        };

        let in_range_percent = 100.0 * self.in_range as f64 / self.range_widths.len() as f64;
        let width = median(self.range_widths.clone());
        let value =
            format!("{}; range of {width:.1} days holds for {in_range_percent:.0} %", describe(&self.errors));
        let what = format!("forecast: {name}");
        let error = median(self.errors.clone());
        let conditions = format!("{} histories, read daily", self.errors.len());
        let verdict =
            format!("{error:.1} days with missing dates as misses; {}", goal_at_most(error, 2.0, " days"));

        [
            BenchRow::new(&what, "quire", value, &conditions).against(verdict),
            BenchRow::new(
                &what,
                "line through the last two readings",
                describe(&self.line_errors),
                &conditions,
            ),
        ]
    }
}

/// Two rows for each kind of history, and two for all kinds together.
#[must_use]
pub fn rows() -> Vec<BenchRow> {
    let mut rows = Vec::new();
    let mut all = ForecastScore::default();
    for (seed, (name, kind)) in (SEED..).zip(KINDS) {
        let mut score = ForecastScore::default();
        score.add(kind, HISTORIES, seed);
        rows.extend(score.rows(name));

        all.errors.extend(score.errors);
        all.line_errors.extend(score.line_errors);
        all.range_widths.extend(score.range_widths);
        all.in_range += score.in_range;
    }

    rows.extend(all.rows("all kinds"));
    rows
}
