//! Layout of charts with axes: stacked bars, and lines over time. `templates/chart.html` draws them as SVG.
//!
//! All positions are percentages of the plot, from its top left. The plot can therefore have any size while the
//! labels keep theirs.

pub(crate) mod pages;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use quire_proto::id::Millis;

use crate::{JsonRow, grouped};

/// Limit on the labels of the horizontal axis. A phone has room for this many.
const MAX_X_TICKS: usize = 4;
/// With a label that is longer than `30 Nov`, a phone has room for one fewer.
const SHORT_LABEL_CHARS: usize = 6;
/// Limit on the intervals of the vertical axis.
const MAX_Y_STEPS: u64 = 4;
/// The part of its slot that a bar fills.
const BAR_FILL: f64 = 0.8;

/// A label on an axis.
#[derive(Debug, PartialEq)]
pub struct ChartTick {
    /// Its position along the axis.
    pub at: f64,
    pub text: String,
}

/// The values of one bar.
#[derive(Debug)]
pub struct ChartColumn {
    /// The bar's label on the axis.
    pub label: String,
    /// The tooltip.
    pub title: String,
    /// CSS class and value of each part, from the bottom.
    pub parts: Vec<(&'static str, u64)>,
}

/// One stacked bar.
#[derive(Debug, PartialEq)]
pub struct ChartBar {
    /// Its left edge.
    pub x: f64,
    pub width: f64,
    /// The tooltip.
    pub title: String,
    /// CSS class, top edge and height of each part.
    pub parts: Vec<(&'static str, f64, f64)>,
}

/// A chart that is ready to draw.
#[derive(Debug, Default, PartialEq)]
pub struct Chart {
    /// What it shows, for screen readers.
    pub label: String,
    /// From the bottom.
    pub y_ticks: Vec<ChartTick>,
    /// From the left.
    pub x_ticks: Vec<ChartTick>,
    /// Empty in a line chart.
    pub bars: Vec<ChartBar>,
    /// The points of a line chart's polyline.
    pub points: String,
    /// The marked moments of a line chart.
    pub marks: Vec<ChartTick>,
}

/// A vertical axis that ends on round numbers.
#[derive(Clone, Copy)]
struct ValueAxis {
    low: u64,
    high: u64,
    step: u64,
}

impl ValueAxis {
    /// An axis that covers `lowest` to `highest`, with a step of 1, 2 or 5 times a power of ten.
    fn around(lowest: u64, highest: u64) -> ValueAxis {
        let min_step = (highest - lowest).div_ceil(MAX_Y_STEPS).max(1);
        let power = 10_u64.pow(min_step.ilog10());
        let mut steps = [1, 2, 5, 10].into_iter().map(|factor| power.saturating_mul(factor));
        let step = steps.find(|step| *step >= min_step).unwrap_or(min_step);

        let low = lowest / step * step;
        let high = highest.div_ceil(step).saturating_mul(step).max(low.saturating_add(step));
        ValueAxis { low, high, step }
    }

    fn y(self, value: u64) -> f64 {
        100.0 - percent(value.saturating_sub(self.low), self.high - self.low)
    }

    fn ticks(self, unit: &str) -> Vec<ChartTick> {
        let values = (0..=(self.high - self.low) / self.step).map(|n| self.low + n * self.step);
        values.map(|value| ChartTick { at: self.y(value), text: grouped(&value) + unit }).collect()
    }
}

/// `part` as a percentage of `whole`, at most 100.
fn percent(part: u64, whole: u64) -> f64 {
    (part as f64 / whole.max(1) as f64 * 100.0).min(100.0)
}

/// The horizontal axis of a line chart.
#[derive(Clone, Copy, Debug)]
pub struct TimeAxis<'z> {
    /// Its left end.
    pub from: Millis,
    /// Its right end.
    pub to: Millis,
    /// The time zone of its labels.
    pub zone: &'z TimeZone,
}

impl TimeAxis<'_> {
    fn span(self) -> u64 {
        self.to.0.saturating_sub(self.from.0)
    }

    fn x(self, at: Millis) -> f64 {
        percent(at.0.saturating_sub(self.from.0), self.span())
    }

    fn ticks(self) -> Vec<ChartTick> {
        let tick = |eighth: u64| {
            let at = Millis(self.from.0 + self.span() / 8 * eighth);
            let time = Timestamp::from_millisecond(i64::try_from(at.0).ok()?).ok()?;
            let text = crate::date::axis_label(&time.to_zoned_datetime(self.zone.clone()), self.span());
            Some(ChartTick { at: self.x(at), text })
        };
        [1, 3, 5, 7].into_iter().filter_map(tick).collect()
    }
}

impl Chart {
    /// Stacked bars from left to right, on an axis that begins at zero.
    pub fn bars(label: String, columns: Vec<ChartColumn>) -> Chart {
        let height =
            |column: &ChartColumn| column.parts.iter().fold(0, |sum: u64, part| sum.saturating_add(part.1));
        let axis = ValueAxis::around(0, columns.iter().map(height).max().unwrap_or(0));

        let has_long_label = columns.iter().any(|column| column.label.chars().count() > SHORT_LABEL_CHARS);
        let max_ticks = MAX_X_TICKS - usize::from(has_long_label);
        let bars_per_tick = columns.len().div_ceil(max_ticks).max(1);
        let slot = 100.0 / columns.len().max(1) as f64;

        let mut chart = Chart { label, y_ticks: axis.ticks(""), ..Chart::default() };
        for (index, column) in columns.into_iter().enumerate() {
            let middle = (index as f64 + 0.5) * slot;
            if index % bars_per_tick == (bars_per_tick - 1) / 2 {
                chart.x_ticks.push(ChartTick { at: middle, text: column.label });
            }

            let mut top = 0_u64;
            let stack = |(class, value): (&'static str, u64)| {
                let bottom = axis.y(top);
                top = top.saturating_add(value);
                (class, axis.y(top), bottom - axis.y(top))
            };
            let parts = column.parts.into_iter().filter(|part| part.1 > 0).map(stack).collect();

            let width = slot.min(20.0) * BAR_FILL;
            chart.bars.push(ChartBar { x: middle - width / 2.0, width, title: column.title, parts });
        }
        chart
    }

    /// A level from 0 to 100 % over time, with marked moments.
    pub fn level(
        label: String,
        time: TimeAxis<'_>,
        levels: &[(Millis, u64)],
        marks: Vec<(Millis, String)>,
    ) -> Chart {
        let marks = marks.into_iter().map(|(at, text)| ChartTick { at: time.x(at), text }).collect();
        let axis = ValueAxis { low: 0, high: 100, step: 50 };
        Chart { marks, ..Chart::line(label, time, axis, " %", levels) }
    }

    /// A line of the total counter. `readings` are newest first. `None` unless there are two totals at different
    /// times.
    pub fn from_readings(readings: &[JsonRow]) -> Option<Chart> {
        let point = |reading: &JsonRow| {
            let at: Millis = reading.text("at").parse().ok()?;
            Some((at, reading.text("counters.total").parse().ok()?))
        };
        let totals: Vec<(Millis, u64)> = readings.iter().rev().filter_map(point).collect();
        let (from, first_total) = *totals.first()?;
        let (to, last_total) = *totals.last()?;
        if from >= to {
            return None;
        }

        let values = totals.iter().map(|(_, total)| *total);
        let axis = ValueAxis::around(values.clone().min()?, values.max()?);
        let label = format!("Total from {} to {}", grouped(&first_total), grouped(&last_total));
        let zone = crate::date::page_zone();
        Some(Chart::line(label, TimeAxis { from, to, zone: &zone }, axis, "", &totals))
    }

    fn line(
        label: String,
        time: TimeAxis<'_>,
        axis: ValueAxis,
        unit: &str,
        values: &[(Millis, u64)],
    ) -> Chart {
        let coordinates = |(at, value): &(Millis, u64)| format!("{:.1},{:.1}", time.x(*at), axis.y(*value));
        // The first point is doubled, so that a single one is drawn as a dot.
        let points = values.first().into_iter().chain(values).map(coordinates).collect::<Vec<_>>().join(" ");
        Chart { label, y_ticks: axis.ticks(unit), x_ticks: time.ticks(), points, ..Chart::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn texts(ticks: &[ChartTick]) -> Vec<&str> {
        ticks.iter().map(|tick| tick.text.as_str()).collect()
    }

    #[test]
    fn counter_chart_line_runs_from_the_oldest_reading_to_the_latest() {
        let reading = |minute: u8, total: Option<u64>| {
            JsonRow(json!({"at": format!("2026-01-01T00:{minute:02}:00.000Z"), "counters": {"total": total}}))
        };
        let readings =
            [reading(40, Some(300)), reading(30, None), reading(20, Some(200)), reading(0, Some(100))];

        let chart = Chart::from_readings(&readings).unwrap();
        assert_eq!(chart.points, "0.0,100.0 0.0,100.0 50.0,50.0 100.0,0.0");
        assert_eq!(texts(&chart.y_ticks), ["100", "150", "200", "250", "300"]);
        assert_eq!(texts(&chart.x_ticks), ["00:05", "00:15", "00:25", "00:35"]);

        for (first, last) in [(5, 5), (0, u64::MAX), (u64::MAX, u64::MAX)] {
            let chart = Chart::from_readings(&[reading(2, Some(last)), reading(1, Some(first))]).unwrap();
            assert!(chart.y_ticks.iter().all(|tick| (0.0..=100.0).contains(&tick.at)), "{chart:?}");
        }

        assert_eq!(Chart::from_readings(&[reading(1, Some(5))]), None);
        assert_eq!(Chart::from_readings(&[]), None);
    }

    #[test]
    fn bar_chart_month_labels_are_at_least_a_third_of_the_plot_apart() {
        let column =
            |_| ChartColumn { label: "Nov 2026".to_owned(), title: String::new(), parts: Vec::new() };
        for months in 2..=25 {
            let ticks = Chart::bars(String::new(), (0..months).map(column).collect()).x_ticks;
            assert!(ticks.len() > 1 && ticks[1].at - ticks[0].at > 33.0, "{ticks:?}");
        }
    }

    #[test]
    fn chart_bars_are_stacked_on_an_axis_of_round_numbers() {
        let column = |day: u64| ChartColumn {
            label: day.to_string(),
            title: String::new(),
            parts: vec![("mono", day * 10), ("none", 0), ("color", day * 2)],
        };

        let chart = Chart::bars(String::new(), (1..=30).map(column).collect());
        assert_eq!(texts(&chart.y_ticks), ["0", "100", "200", "300", "400"]);
        assert_eq!(texts(&chart.x_ticks), ["4", "12", "20", "28"]);
        assert_eq!(chart.bars[29].parts, [("mono", 25.0, 75.0), ("color", 10.0, 15.0)]);
    }
}
