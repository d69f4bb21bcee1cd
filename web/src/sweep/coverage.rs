//! The words for the coverage of a site's search, on both consoles. `templates/doubts.html` shows the doubts.

use quire_proto::doubt::DoubtReason;
use quire_proto::upstream::{ReportedCoverage, ReportedDoubt};

use crate::columns::Column;
use crate::counted;

/// The columns of a listing of doubts.
pub const DOUBTS: &[Column] = &[
    ("NETWORK", "network"),
    ("REASON", "reason"),
    ("WHAT", "what"),
    ("FIX", "fix"),
    ("ADDRESSES", "addresses"),
    ("NAME", "name"),
    ("ZONE", "zone"),
];

/// `640 printers in 212 live networks. 3 networks need a look.`
pub fn headline(totals: &ReportedCoverage, is_searching: bool) -> String {
    let verdict = match totals.doubtful_networks {
        0 if is_searching => "No network needs a look so far.".to_owned(),
        0 => "No network needs a look.".to_owned(),
        1 => "1 network needs a look.".to_owned(),
        networks => format!("{} need a look.", counted(&networks, "network")),
    };

    format!(
        "{} in {}. {verdict}",
        counted(&totals.printers, "printer"),
        counted(&totals.live_networks, "live network")
    )
}

/// The heading for the reason of a doubt.
pub fn title(reason: &str) -> &str {
    match DoubtReason::parse(reason) {
        Some(DoubtReason::Unassigned) => "No node reaches it",
        Some(DoubtReason::TwoPlaces) => "Used in two places",
        Some(DoubtReason::Refused) => "Refused by a router",
        Some(DoubtReason::Unconfirmed) => "Unconfirmed",
        Some(DoubtReason::NeedsCredentials) => "Credentials needed",
        Some(DoubtReason::Incomplete) => "Incomplete reads",
        Some(DoubtReason::NoSnmp) => "Live, but no SNMP answer",
        Some(DoubtReason::OneNode) => "Reached by one node only",
        // A reason that a later release added.
        None => reason,
    }
}

/// The heading of a doubt.
pub fn heading(doubt: &ReportedDoubt) -> &str {
    if doubt.heading.is_empty() { title(&doubt.reason) } else { &doubt.heading }
}

/// The CSS class of a doubt.
pub fn tone(doubt: &ReportedDoubt) -> &'static str {
    match DoubtReason::parse(&doubt.reason) {
        _ if doubt.is_problem => "bad",
        Some(DoubtReason::OneNode) => "off",
        _ => "warn",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn coverage_headline_is_final_only_after_the_search() {
        let clear = ReportedCoverage { printers: 640, live_networks: 212, ..ReportedCoverage::default() };
        let doubtful = ReportedCoverage { doubtful_networks: 3, ..clear };

        assert_eq!(headline(&doubtful, true), "640 printers in 212 live networks. 3 networks need a look.");
        assert!(headline(&clear, true).ends_with("No network needs a look so far."));
        assert!(headline(&clear, false).ends_with("No network needs a look."));
    }
}
