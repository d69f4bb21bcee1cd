//! The words for the progress of a large network's search, in `quire discover` and on the consoles.

use crate::counted;

/// What a search that takes likely addresses first is doing.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum SearchPhase {
    /// This many /24s have had no probe yet.
    Sampling { networks: u64 },
    /// Every address will have had its first probe in this time.
    FirstPass { seconds: f64 },
    /// The search will end in this time.
    SecondPass { seconds: f64 },
    /// Both passes will end in this time, if it is known.
    Remaining { seconds: Option<f64> },
    /// The cluster has no quorum.
    NoQuorum,
    /// The settings pause the search.
    Paused,
}

/// Says what a search has found, and what it does next.
pub fn describe_search(live_networks: u64, printers: u64, phase: SearchPhase) -> String {
    let about = |seconds| format_span(seconds, f64::round);
    let next = match phase {
        SearchPhase::Sampling { networks } => format!("Sampling {}.", counted(&networks, "more network")),
        SearchPhase::FirstPass { seconds } => {
            format!("Checking the remaining addresses: about {}. Retries follow.", about(seconds))
        }
        SearchPhase::SecondPass { seconds } => {
            format!("Retrying the silent addresses: about {}.", about(seconds))
        }
        SearchPhase::Remaining { seconds: Some(seconds) } => {
            format!("Checking the remaining addresses: about {}.", about(seconds))
        }
        SearchPhase::Remaining { seconds: None } => "Checking the remaining addresses.".to_owned(),
        SearchPhase::Paused => "The search is paused.".to_owned(),
        SearchPhase::NoQuorum => "The search is paused: the cluster has no quorum.".to_owned(),
    };

    format!("{} searched, {}. {next}", counted(&live_networks, "live network"), counted(&printers, "printer"))
}

/// Formats a time in the largest of seconds, minutes and hours of which it has at least two.
pub fn format_span(seconds: f64, round: fn(f64) -> f64) -> String {
    let units = [("hour", 3_600.0), ("minute", 60.0)];
    let (unit, length) =
        units.into_iter().find(|(_, length)| seconds >= 2.0 * length).unwrap_or(("second", 1.0));
    counted(&(round(seconds / length) as u64), unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_span_is_written_in_seconds_minutes_or_hours() {
        let spans = [0.4, 119.0, 131.0, 7_199.0, 201_343.0].map(|seconds| format_span(seconds, f64::ceil));
        assert_eq!(spans, ["1 second", "119 seconds", "3 minutes", "120 minutes", "56 hours"]);
    }
}
