//! Line chart of a device's total counter over time, as the points of an SVG polyline.

use quire_proto::id::Millis;

use crate::{JsonRow, grouped};

/// Width and height of the chart, in SVG user units.
const VIEW_BOX: (f64, f64) = (600.0, 120.0);

/// The total over time.
#[derive(Debug, PartialEq, Eq)]
pub struct Chart {
    /// Of a polyline.
    pub points: String,
    /// The first total, grouped, and when it was read.
    pub first: (String, String),
    /// The last one.
    pub last: (String, String),
}

impl Chart {
    /// Builds the chart from readings, latest first. `None` unless there are two totals at different times.
    pub fn from_readings(readings: &[JsonRow]) -> Option<Chart> {
        let point = |reading: &JsonRow| {
            let at: Millis = reading.text("at").parse().ok()?;
            Some((at, reading.text("counters.total").parse().ok()?))
        };
        let totals: Vec<(Millis, u64)> = readings.iter().rev().filter_map(point).collect();
        let (first, last) = (totals.first()?, totals.last()?);
        let lowest = totals.iter().map(|(_, total)| *total).min()?;
        let highest = totals.iter().map(|(_, total)| *total).max()?;
        let (span, rise) = (last.0.0.checked_sub(first.0.0)? as f64, (highest - lowest) as f64);
        if span <= 0.0 {
            return None;
        }
        let (width, height) = VIEW_BOX;
        let place = |(at, total): &(Millis, u64)| {
            let x = at.0.saturating_sub(first.0.0) as f64 / span * width;
            let y = if rise > 0.0 { height - (total - lowest) as f64 / rise * height } else { height / 2.0 };
            format!("{x:.1},{y:.1}")
        };
        Some(Chart {
            points: totals.iter().map(place).collect::<Vec<_>>().join(" "),
            first: (grouped(&first.1), first.0.rfc3339()),
            last: (grouped(&last.1), last.0.rfc3339()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_line_goes_from_the_oldest_reading_to_the_latest() {
        let reading = |minute: u8, total: Option<u64>| {
            JsonRow(json!({"at": format!("2026-01-01T00:{minute:02}:00.000Z"), "counters": {"total": total}}))
        };
        let chart = Chart::from_readings(&[
            reading(20, Some(1200)),
            reading(15, None),
            reading(10, Some(1100)),
            reading(0, Some(1000)),
        ]);
        let chart = chart.unwrap();
        assert_eq!(chart.points, "0.0,120.0 300.0,60.0 600.0,0.0");
        assert_eq!(chart.first, ("1\u{202f}000".to_owned(), "2026-01-01T00:00:00.000Z".to_owned()));
        assert_eq!(chart.last, ("1\u{202f}200".to_owned(), "2026-01-01T00:20:00.000Z".to_owned()));
        let flat = Chart::from_readings(&[reading(2, Some(5)), reading(1, Some(5))]).unwrap();
        assert_eq!(flat.points, "0.0,60.0 600.0,60.0");
        assert_eq!(Chart::from_readings(&[reading(1, Some(5))]), None);
        assert_eq!(Chart::from_readings(&[]), None);
    }
}
