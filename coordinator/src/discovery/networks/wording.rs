//! The words for sweep outcomes, and the remedy for each.

use quire_proto::store::AddressOutcome;
use quire_proto::upstream::ReportedOutcome;

/// The most reasons that one alert names.
const MAX_REASONS_IN_ALERT: usize = 3;

/// A substring of the reason for a rejected login, and its remedy. The first match wins.
const LOGIN_REMEDIES: [(&str, &str); 7] = [
    ("unknown context", "Give the user in the settings the context name from the device's SNMPv3 page."),
    (
        "wrong authentication password",
        "Correct the user's authentication password or its protocol in the settings.",
    ),
    ("wrong privacy password", "Correct the user's encryption password or its protocol in the settings."),
    (
        "unknown user",
        "Correct the user's name in the settings, or create the user on the device. If it is no printer, exclude its address.",
    ),
    (
        "no answer to this user",
        "Compare the user's passwords and protocols with those on the device. If they are right, packets were lost: sweep again.",
    ),
    (
        "security level",
        "Give the user in the settings the same authentication and encryption as on the device.",
    ),
    (
        "access denied",
        "Give the user in the settings the passwords that the device requires, and read access there.",
    ),
];

/// What to do about an outcome; empty if nothing. `is_only` says that every address of the network has this outcome.
pub fn remedy(outcome: AddressOutcome, reason: &str, is_only: bool) -> &'static str {
    // The reason begins with the user's name.
    let cause = reason.split_once(": ").map_or(reason, |(_, cause)| cause);
    match outcome {
        AddressOutcome::Rejected => LOGIN_REMEDIES.iter().find(|(part, _)| cause.contains(part)).map_or(
            "Compare the user's name, passwords and protocols in the settings with those on the device.",
            |(_, remedy)| *remedy,
        ),
        AddressOutcome::NeedsCredentials => {
            "If these are printers, add their community or SNMPv3 user to the settings."
        }
        AddressOutcome::Incomplete => {
            "They stopped answering during the read. If this stays, check for packet loss, or lower the packet rate."
        }
        AddressOutcome::Silent if is_only => {
            "Check the network's addresses, the community, that SNMP is on in the printers, and firewalls (UDP port 161)."
        }
        AddressOutcome::Silent | AddressOutcome::OtherDevice | AddressOutcome::Printer => "",
    }
}

pub(super) fn describe_rejections(outcomes: &[ReportedOutcome]) -> String {
    let rejected = outcomes.iter().filter(|it| it.is(AddressOutcome::Rejected));
    let describe = |it: &ReportedOutcome| format!("{}. {}", it.reason, it.fix);
    rejected.take(MAX_REASONS_IN_ALERT).map(describe).collect::<Vec<_>>().join(" ")
}
