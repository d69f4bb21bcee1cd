//! The wording of the results of a network's last sweep. `templates/sweep.html` shows it.

pub mod coverage;
pub mod progress;
pub mod why;

use quire_proto::store::AddressOutcome;
use quire_proto::upstream::ReportedOutcome;

use crate::{counted, grouped};

/// `3 printers`, `1 rejected login`.
pub fn heading(outcome: &ReportedOutcome) -> String {
    describe(&outcome.outcome, outcome.count)
}

fn describe(outcome: &str, count: u64) -> String {
    match AddressOutcome::parse(outcome) {
        Some(AddressOutcome::Printer) => counted(&count, "printer"),
        Some(AddressOutcome::OtherDevice) => counted(&count, "other device"),
        Some(AddressOutcome::Rejected) => counted(&count, "rejected login"),
        Some(AddressOutcome::Incomplete) => counted(&count, "incomplete read"),
        Some(AddressOutcome::NeedsCredentials) => {
            format!("{} without credentials", counted(&count, "device"))
        }
        Some(AddressOutcome::Silent) => format!("{} without an answer", grouped(&count)),
        // An outcome that a later release added.
        None => format!("{} {outcome}", grouped(&count)),
    }
}

/// Whether an outcome has another number of printers than its network: only the ranges with a finished sweep count, and
/// printers may have moved since.
fn is_outdated(outcome: &ReportedOutcome, devices: &u64) -> bool {
    outcome.is(AddressOutcome::Printer) && outcome.count != *devices
}

/// The heading of an outcome's addresses in a network with so many `devices`.
pub fn heading_beside(outcome: &ReportedOutcome, devices: &u64) -> String {
    if is_outdated(outcome, devices) { "Printers at the last sweep".to_owned() } else { heading(outcome) }
}

/// All outcomes of a network with so many `devices` in one line, without their reasons.
pub fn summary(outcomes: &[ReportedOutcome], devices: &u64) -> String {
    let groups = outcomes.chunk_by(|one, other| one.outcome == other.outcome);
    let groups = groups.filter(|group| !is_outdated(&group[0], devices));
    let parts = groups.map(|group| describe(&group[0].outcome, group.iter().map(|entry| entry.count).sum()));
    parts.collect::<Vec<_>>().join(", ")
}

/// The listed addresses, and how many more there are.
pub fn addresses(outcome: &ReportedOutcome) -> String {
    match (outcome.addresses.join(", "), outcome.unlisted) {
        (listed, 0) => listed,
        (listed, _) if listed.is_empty() => "The addresses are in the collector's console".to_owned(),
        (listed, more) => format!("{listed} and {} more", grouped(&more)),
    }
}

/// The words that follow "found by", for the name of a source.
pub fn source_in_words(name: &str) -> Option<&'static str> {
    Some(match name {
        "sweep" => "a sweep",
        "router" => "a router's neighbour table",
        "trap" => "an SNMP trap",
        "mdns" => "an mDNS announcement",
        "wsd" => "a WS-Discovery announcement",
        "credential" => "a probe after a missed read",
        "dns" => "its DNS name, after a missed read",
        "mac" => "its MAC address, after a missed read",
        "range" => "a pass over its address range, after a missed read",
        "local" => "the node's own USB or parallel port",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_state_shows_the_worst_fixable_outcome_of_its_last_scan() {
        let outcome = |outcome: &str, count, fix: &str| ReportedOutcome {
            outcome: outcome.into(),
            count,
            fix: fix.into(),
            ..ReportedOutcome::default()
        };
        let all = [
            outcome("rejected", 1, "a"),
            outcome("rejected", 2, "b"),
            outcome("needs-credentials", 1, "c"),
            outcome("printer", 1, ""),
            outcome("silent", 9, ""),
        ];

        assert_eq!(
            summary(&all, &1),
            "3 rejected logins, 1 device without credentials, 1 printer, 9 without an answer"
        );
        assert_eq!(summary(&all[3..], &64), "9 without an answer");
        assert_eq!(summary(&all[3..], &0), "9 without an answer");
    }
}
