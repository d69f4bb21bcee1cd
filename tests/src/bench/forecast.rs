//! Forecast benchmark: the error of the date when a supply is empty, 14 days before that, on simulated histories.
//!
//! The simulation shares no code with the forecast. It prints pages day by day, uses toner by their coverage, and only then
//! derives what a gauge shows. The true date is when the toner is used up, whatever the gauge shows by then.

use std::f64::consts::TAU;

use quire_admin::supplies::forecast::{CleanLevels, LevelSample, forecast};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::{BenchRow, goal, median};

const DAY_MS: f64 = 86_400_000.0;
const LEAD_DAYS: f64 = 14.0;
const HISTORIES: usize = 1_000;
/// The forecast's constants were chosen on other seeds.
const SEED: u64 = 1_000;

/// What a simulated device reports, and how it is used.
#[derive(Clone, Copy)]
struct HistoryKind {
    /// The gauge's step in points; 0 for "some remaining", "low" and "empty".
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

/// A factor around 1 whose logarithm is normal with this standard deviation.
fn factor(random: &mut StdRng, deviation: f64) -> f64 {
    let normal = (-2.0 * (1.0 - random.random::<f64>()).ln()).sqrt() * (TAU * random.random::<f64>()).cos();
    (normal * deviation).exp()
}

/// The true state of a device at its daily reading.
#[derive(Clone, Copy)]
struct TrueDay {
    pages: f64,
    left: f64,
}

/// The days until a cartridge runs out after enough history, and the time in days at which it does.
fn live(kind: HistoryKind, random: &mut StdRng) -> (Vec<TrueDay>, f64) {
    let (life_days, volume) = (random.random_range(30.0..150.0), random.random_range(20.0..600.0));
    let (first_weekday, weekend) = (random.random_range(0..7), random.random_range(0.0..0.1));
    let (mut today, mut days) = (TrueDay { pages: 0.0, left: random.random_range(5.0..100.0) }, Vec::new());
    let (mut busy, mut coverage, mut pace, mut replace_at) = (1.0, 1.0, 1.0, random.random_range(0.0..8.0));
    let (new_pace, change_days) =
        (random.random_range(-1.0_f64..1.0).exp2(), random.random_range(21.0..49.0));
    // Every day uses toner, so the last cartridge runs out.
    loop {
        days.push(today);
        let (weekday, is_last) = ((days.len() + first_weekday) % 7, replace_at < 0.0);
        if weekday == 0 {
            busy = factor(random, 0.1);
        }
        let share = match (kind.works_weekends, weekday) {
            (true, _) => 1.0,
            (false, 5..) => weekend,
            (false, _) => 1.4,
        };
        if kind.changes_pace && is_last && today.left / 100.0 * life_days < change_days * new_pace {
            pace = new_pace;
        }
        let pages = volume * share * busy * pace * factor(random, 0.35);
        let used = pages / volume * 100.0 / life_days * coverage * factor(random, 0.15);
        if is_last && used >= today.left {
            let empty_at = (days.len() - 1) as f64 + today.left / used;
            return (days, empty_at);
        }
        today = TrueDay { pages: today.pages + pages, left: today.left - used };
        if !is_last && today.left <= replace_at {
            (today.left, coverage) = (100.0 - used * random.random::<f64>(), factor(random, 0.07));
            replace_at = if days.len() < kind.days { random.random_range(0.0..8.0) } else { -1.0 };
        }
    }
}

/// What the device reports on these days. Its gauge rounds up, to the nearest step, or down.
fn report(kind: HistoryKind, days: &[TrueDay], random: &mut StdRng) -> Vec<LevelSample> {
    let round = [f64::ceil, f64::round, f64::floor][random.random_range(0..3)];
    let sample = |(day, truth): (usize, &TrueDay)| {
        let left = match kind.flaps {
            true if random.random_bool(0.04) => 100.0 * f64::from(random.random_range(0..2)),
            true => (truth.left + random.random_range(-3.0..3.0)).clamp(0.0, 100.0),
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
fn straight_line(kind: HistoryKind, samples: &[LevelSample]) -> Option<f64> {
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
    line_errors: Vec<f64>,
    range_widths: Vec<f64>,
    in_range: usize,
}

impl ForecastScore {
    fn add(&mut self, kind: HistoryKind, histories: usize, seed: u64) {
        let mut random = StdRng::seed_from_u64(seed);
        for _ in 0..histories {
            let (days, empty_at) = live(kind, &mut random);
            let samples = report(kind, &days[..=(empty_at - LEAD_DAYS).round() as usize], &mut random);
            let error = |at: Option<f64>| at.map_or(f64::INFINITY, |at| (at - empty_at).abs());
            let said = forecast(&CleanLevels::new(&samples, kind.fills));
            self.errors.push(error(said.map(|said| said.empty_at_ms as f64 / DAY_MS)));
            self.line_errors.push(error(straight_line(kind, &samples)));
            if let Some(said) = said {
                let (from, to) = (said.earliest_ms as f64 / DAY_MS, said.latest_ms as f64 / DAY_MS);
                self.range_widths.push(to - from);
                self.in_range += usize::from((from..=to).contains(&empty_at));
            }
        }
    }

    fn rows(&self, name: &str) -> [BenchRow; 2] {
        let describe = |errors: &[f64]| {
            let given: Vec<f64> = errors.iter().copied().filter(|error| error.is_finite()).collect();
            let share = 100.0 * given.len() as f64 / errors.len() as f64;
            match given.is_empty() {
                true => "never gives a date".to_owned(),
                false => format!("a date for {share:.0} %, their median error {:.1} days", median(given)),
            }
        };
        let holds = 100.0 * self.in_range as f64 / self.range_widths.len() as f64;
        let width = median(self.range_widths.clone());
        let value = format!("{}; range of {width:.1} days holds for {holds:.0} %", describe(&self.errors));
        let (what, error) = (format!("forecast: {name}"), median(self.errors.clone()));
        let on = format!("{} histories, read daily", self.errors.len());
        let verdict =
            format!("{error:.1} days with missing dates as misses; {}", goal(error, false, 2.0, " days"));
        [
            BenchRow::new(&what, "quire", value, &on).against(verdict),
            BenchRow::new(&what, "line through the last two readings", describe(&self.line_errors), &on),
        ]
    }
}

/// Two rows for each kind of history, and two for all kinds together.
#[must_use]
pub fn rows() -> Vec<BenchRow> {
    let (mut rows, mut all) = (Vec::new(), ForecastScore::default());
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
