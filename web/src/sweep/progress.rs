//! The words for the progress of a large network's search, in `quire discover` and on the consoles.

use quire_proto::upstream::{ReportedCoverage, ReportedSweep};

use crate::{counted, format_duration, grouped};

/// Above this many addresses, a search takes the likely ones first. Its share of finished addresses then says little, and
/// its duration depends on which nodes share the silent rest.
const MAX_COUNTED_ADDRESSES: u64 = 1 << 16;

/// What a search that takes likely addresses first is doing.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum SearchPhase {
    /// This many /24s have had no probe yet.
    Sampling { networks: u64 },
    /// Every address will have had its first probe in this time.
    FirstPass { seconds: f64 },
    /// The search will end in this time.
    SecondPass { seconds: f64 },
    /// This many live networks have addresses without a probe.
    Live { networks: u64 },
    /// Only addresses that are unlikely to have printers are left.
    Background,
    /// The cluster has no quorum.
    NoQuorum,
    /// The settings pause the search.
    Paused,
    /// All sweeps that are due wait for their search hours.
    OutsideHours,
}

impl SearchPhase {
    /// The phase of a cluster's running search.
    pub fn of(totals: &ReportedCoverage) -> SearchPhase {
        match (totals.unsampled_networks, totals.pending_live_networks) {
            (0, 0) => SearchPhase::Background,
            (0, networks) => SearchPhase::Live { networks },
            (networks, _) => SearchPhase::Sampling { networks },
        }
    }
}

/// Whether a sweep is described by what it has found, without a share or a time.
pub fn is_large(addresses: u64) -> bool {
    addresses > MAX_COUNTED_ADDRESSES
}

/// A site's progress in the words of its own console. Releases up to 0.7.0 report no `totals`.
pub fn describe_reported(
    sweep: &ReportedSweep,
    totals: Option<&ReportedCoverage>,
    is_paused: bool,
) -> String {
    if !is_large(sweep.addresses) {
        let left = sweep.seconds_left.map(|left| format!(", about {} left", format_duration(left)));
        return format!(
            "{} of {} addresses{}",
            grouped(&sweep.done),
            grouped(&sweep.addresses),
            left.unwrap_or_default()
        );
    }
    let Some(totals) = totals else {
        return format!("{} of {} addresses", grouped(&sweep.done), grouped(&sweep.addresses));
    };

    let phase = if is_paused { SearchPhase::Paused } else { SearchPhase::of(totals) };
    describe_totals(totals, phase)
}

/// Like [`describe_search`], and says of how many live networks, because the coverage's headline counts them all.
pub fn describe_totals(totals: &ReportedCoverage, phase: SearchPhase) -> String {
    let searched = totals.searched_live_networks;
    if searched >= totals.live_networks {
        return describe_search(searched, totals.printers, phase);
    }
    format!("{} of {}", grouped(&searched), describe_search(totals.live_networks, totals.printers, phase))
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
        SearchPhase::Live { networks } => format!("Searching {}.", counted(&networks, "more live network")),
        SearchPhase::Background => "The rest continues in the background.".to_owned(),
        SearchPhase::Paused => "The search is paused.".to_owned(),
        SearchPhase::OutsideHours => "The rest waits for its search hours.".to_owned(),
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
    fn large_search_says_what_is_searched_and_gives_no_time() {
        let small = ReportedSweep { addresses: 254, done: 100, seconds_left: Some(20) };
        let large = ReportedSweep { addresses: 1 << 24, ..small };
        let totals =
            ReportedCoverage { printers: 96, searched_live_networks: 30, ..ReportedCoverage::default() };
        let text = |sweep, totals: ReportedCoverage| describe_reported(sweep, Some(&totals), false);

        assert_eq!(text(&small, totals), "100 of 254 addresses, about 20 s left");
        assert_eq!(
            text(&large, totals),
            "30 live networks searched, 96 printers. The rest continues in the background."
        );

        let pending = ReportedCoverage { live_networks: 32, pending_live_networks: 2, ..totals };
        assert_eq!(
            text(&large, pending),
            "30 of 32 live networks searched, 96 printers. Searching 2 more live networks."
        );
        assert!(describe_reported(&large, None, false).ends_with("addresses"));
    }

    #[test]
    fn time_span_is_written_in_seconds_minutes_or_hours() {
        let spans = [0.4, 119.0, 131.0, 7_199.0, 201_343.0].map(|seconds| format_span(seconds, f64::ceil));
        assert_eq!(spans, ["1 second", "119 seconds", "3 minutes", "120 minutes", "56 hours"]);
    }
}
