//! Message codes for the texts that releases up to 0.3.0 send or have stored, which come without a code.
//!
//! Invariant: no pattern is added or changed. A new message gets a code in `quire_proto::message`.

use std::collections::BTreeMap;

use quire_proto::message::CodedMessage;

/// The code that was `sent` with a text, or else that of the first pattern that matches it. `check` is empty unless
/// the text is a finding.
pub fn code_of(check: &str, text: &str, sent: Option<&CodedMessage>) -> Option<CodedMessage> {
    if let Some(sent) = sent {
        return Some(sent.clone());
    }

    PATTERNS.iter().filter(|(pattern_check, ..)| *pattern_check == check).find_map(|(_, pattern, code)| {
        let arguments = capture(pattern, text)?;
        Some(CodedMessage { code: (*code).to_owned(), arguments })
    })
}

/// Matches `text` against `pattern`, and returns the part at each `{name}`. Both `{name}` and `*` match as little as
/// they can.
fn capture(pattern: &str, text: &str) -> Option<BTreeMap<String, String>> {
    let mut pieces = pattern.split(['*', '{']).peekable();
    let mut rest = text.strip_prefix(pieces.next()?)?;

    let mut arguments = BTreeMap::new();
    while let Some(piece) = pieces.next() {
        let (name, literal) = piece.split_once('}').unwrap_or(("", piece));
        let (part, after) = match pieces.peek() {
            Some(_) => rest.split_once(literal)?,
            None => (rest.strip_suffix(literal)?, ""),
        };
        if !name.is_empty() {
            arguments.insert(name.to_owned(), part.to_owned());
        }
        rest = after;
    }

    rest.is_empty().then_some(arguments)
}

/// Check, pattern and code. The first match counts.
const PATTERNS: &[(&str, &str, &str)] = &[
    ("", "the site denies `*` jobs*", "job_denied"),
    ("", "some nodes of the site run an earlier release*", "nodes_outdated"),
    ("", "this version does not know the *", "unknown_request"),
    ("", "done before the connection was interrupted", "job_done_before"),
    ("", "the site has no node `{node}`", "node_unknown"),
    ("", "several nodes are named `{node}`*", "node_ambiguous"),
    ("", "no other node is working*", "last_working_node"),
    ("", "no other working node can take over*", "node_irreplaceable"),
    ("", "device * does not answer at {address}: check*. Its last reading is of {at}", "device_silent_since"),
    ("", "device * does not answer at {address}: check*", "device_silent"),
    ("", "no reading arrived in time*", "read_timed_out"),
    ("", "device * has no address now*", "device_displaced"),
    ("", "nobody reads device *: no SNMPv3 user*", "device_rejects_users"),
    ("", "nobody reads device *: the settings exclude*", "device_excluded"),
    ("", "nobody reads device *: its address is in no *", "device_not_searched"),
    ("", "nobody reads device *", "device_unassigned"),
    ("", "read device *: it reports no meters", "device_without_meters"),
    ("", "asked for a read of device *", "read_requested"),
    ("", "no device `*", "device_unknown"),
    ("", "`{name}` means several devices*", "device_ambiguous"),
    ("", "no segment is searched yet*", "nothing_to_sweep"),
    ("", "no segment `{network}` is searched*", "network_not_searched"),
    ("", "no node found {network}: *", "network_not_found"),
    ("", "{network} holds {count} addresses: add --confirm-large*", "network_needs_confirmation"),
    ("", "the settings exclude {network}, which always wins*", "network_excluded"),
    (
        "",
        "accepted segment *; credentials that were entered on site*",
        "network_accepted_without_credentials",
    ),
    ("", "accepted segment *", "network_accepted"),
    ("", "refused segment *", "network_refused"),
    ("", "took back the decision on *", "network_reset"),
    ("", "swept", "swept_as_found"),
    ("", "swept: the settings name it", "swept_as_configured"),
    ("", "swept in one of several zones*", "swept_in_one_zone"),
    ("", "not swept: IPv6*", "unswept_ipv6"),
    ("", "not swept: larger than*", "unswept_too_large"),
    ("", "not swept: not a private*", "unswept_public"),
    ("", "not swept: excluded", "unswept_excluded"),
    ("", "not swept: its last router*", "unswept_distance_unknown"),
    ("", "not swept: waits for a decision", "unswept_undecided"),
    ("", "not swept: in a segment that was refused", "unswept_refused"),
    ("", "not swept: further away*", "unswept_too_far"),
    ("", "serial {serial} is shown by several machines*", "serial_shared"),
    ("", "serial {serial} is shown by two cards*", "serial_on_two_cards"),
    ("", "card {mac} was seen with several serials", "card_with_several_serials"),
    ("", "different models show it", "models_differ"),
    ("", "cards with different counters show it*", "counters_differ"),
    ("", "more cards than a device has*", "too_many_cards"),
    ("", "taken for a wired and a wireless face*", "wired_and_wireless"),
    ("", "a card that moved*", "card_moved"),
    ("", "merged devices {into} and {from}", "devices_merged"),
    ("", "split * from device {device}", "device_split"),
    ("", "settled * as it stands*", "case_settled"),
    ("", "took back *: merged devices *", "merge_undone"),
    ("", "took back *: split *", "split_undone"),
    ("", "took back *: settled *", "settlement_undone"),
    ("", "no decision * is in force*", "decision_unknown"),
    ("", "no case `*", "case_unknown"),
    ("", "device * has no evidence *", "evidence_unknown"),
    ("", "every reading of device *", "evidence_in_every_reading"),
    ("", "put script `{profile}` version *, on trial on node `{node}`", "profile_on_trial"),
    ("", "put script `{profile}` version *", "profile_put"),
    ("", "script `{profile}` is in force already", "profile_already_active"),
    ("", "script `{profile}` is on trial already", "profile_already_on_trial"),
    ("", "there are {limit} scripts already*", "too_many_profiles"),
    (
        "",
        "{failures} of {runs} runs failed, of the one before {old_failures} of {old_runs}",
        "profile_failing",
    ),
    ("", "updates are not enabled on node `{node}`*", "update_not_enabled"),
    ("", "the site now denies `update` jobs*", "update_denied"),
    ("", "node `{node}` is offline, and the cluster needs it*", "update_needs_node"),
    ("", "node `{node}` reported no result*", "update_timed_out"),
    ("", "node `{node}` *: its updater does not answer*", "update_without_updater"),
    ("", "node `{node}` rolled release {version} back: *rejoined the cluster*", "update_not_rejoined"),
    ("", "node `{node}` rolled release {version} back: {reason}", "update_rolled_back"),
    ("", "on node `{node}`", "update_installing"),
    ("", "release {version} has no file for {platform}, which node `{node}` needs", "update_lacks_platform"),
    ("", "asked for a sweep of *", "sweep_requested"),
    ("", "decided by web admin ({by})", "network_decided"),
    ("", "node `{node}` is offline", "update_node_offline"),
    ("", "node `{node}` is still installing release {version}: *", "update_busy"),
    ("", "node `{node}` cannot store the release: {reason}", "update_not_stored"),
    ("", "node `{node}` did not install release {version}: {reason}", "update_not_installed"),
    ("", "it is offline, and is updated*", "rollout_site_offline"),
    ("", "the site has gone offline since*", "rollout_site_lost"),
    ("", "{printers} offline or without a meter since*", "rollout_printers_lost"),
    ("", "node {node} has not opted in*", "rollout_not_enabled"),
    ("", "its release cannot update itself*", "rollout_unsupported"),
    ("", "its settings deny updates*", "rollout_denied"),
    ("", "node {node} runs {version}: roll out {oldest} first", "rollout_needs_earlier_release"),
    ("size", "* of 1 vote*", "single_node"),
    ("size", "all * voters *", "voters_in_one_zone"),
    ("size", "*", "too_few_voters"),
    ("quorum", "*", "no_quorum"),
    ("members", "drained*", "node_drained"),
    ("members", "*disk*", "node_disk_full"),
    ("members", "the leader does not hear*", "node_offline"),
    ("reach", "this node does not reach itself*", "own_address_unreachable"),
    ("reach", "*", "node_unreachable"),
    ("lag", "*", "node_lags"),
    ("timing", "*", "heartbeat_timing"),
    ("version", "it runs {version}, and *", "version_changed"),
    ("version", "{versions}", "versions_differ"),
    ("clock", "its clock is {offset} by the time*", "node_clock_off"),
    ("clock", "the Web Admin's clock is {offset} by *", "web_admin_clock_off"),
    ("clock", "*", "clock_wrong"),
    ("upstream", "*", "site_restored"),
    ("spool", "*were dropped*", "spool_overflowed"),
    ("spool", "*", "spool_filling"),
    ("database", "*", "database_unreadable"),
    ("certificates", "it runs out at {at}", "certificate_expires"),
    ("certificates", "it ran out at {at}", "certificate_expired"),
    ("certificates", "*", "certificate_invalid"),
    ("rotation", "*, and waits for {nodes}", "rotation_waits"),
    ("rotation", "*", "rotation_running"),
    ("dns", "DNS is slow*", "dns_slow"),
    ("dns", "*", "dns_failed"),
    ("space", "{free} MiB free*", "disk_space"),
    ("space", "*", "disk_unusable"),
    ("file-system", "*", "file_system_unsuitable"),
    ("data-directory", "*", "data_directory_access"),
    ("secret-files", "*", "secret_file_access"),
    ("user", "*", "privileged_user"),
    ("open-files", "*", "open_files_low"),
    ("udp-buffer", "*", "udp_buffer_small"),
    ("links", "*", "no_local_network"),
    ("routes", "*", "no_default_route"),
    ("cups", "*", "cups_unavailable"),
    ("spooler", "*", "spooler_unavailable"),
    ("console", "*", "console_unencrypted"),
    ("log", "{errors} since the start*", "errors_logged"),
    ("notifications", "{alerts} could not be delivered since {since}: {reason}", "notifications_failed"),
    ("notifications", "{alerts} could not be delivered since {since}", "notifications_overdue"),
    ("segments", "no node *", "network_unreachable"),
    ("segments", "nodes reach their own links*", "network_partly_reachable"),
    ("segments", "*for your decision", "networks_undecided"),
    ("units", "*", "ranges_unassigned"),
    (
        "devices",
        "{silent} of {known} devices no longer answer; the last answer came at {at}",
        "devices_silent",
    ),
    ("devices", "{searched}, and nobody answered SNMP", "no_snmp_answer"),
    ("devices", "{searched}, and there is no printer among*", "no_printer_found"),
    ("web-pages", "the web pages of {devices} cannot be read*", "web_pages_unreadable"),
    ("settings", "*nothing is searched", "no_networks"),
    ("settings", "this node cannot use them*", "settings_unusable"),
    ("settings", "credentials that were entered on site*", "credentials_withheld"),
    ("settings", "all of it is excluded", "network_wholly_excluded"),
    ("settings", "no node stands in its zone {zone}", "zone_without_node"),
    ("settings", "it names no zone*", "network_shadowed"),
    ("settings", "discovery.rate = 0*", "rate_unlimited"),
    ("settings", "its v3 user is protected by {protocols}", "snmp_user_weak"),
    ("settings", "no segment that is searched lies in {network}", "web_login_unused"),
    ("settings", "{network} is only a part of a unit*", "placement_too_small"),
    ("settings", "there is no node {node}: *", "placement_node_unknown"),
    ("settings", "* in zone*", "network_in_several_zones"),
];

#[cfg(test)]
mod tests {
    use quire_proto::message::fill;
    use ring::digest::{SHA256, digest};

    use super::*;

    #[test]
    fn legacy_message_patterns_match_their_pinned_checksum() {
        let lines: Vec<_> =
            PATTERNS.iter().map(|(check, pattern, _)| format!("{check}|{pattern}\n")).collect();

        assert_eq!(
            data_encoding::HEXLOWER.encode(digest(&SHA256, lines.concat().as_bytes()).as_ref()),
            "109ca45455a8ae9d18858384b8922e3d5ca3083a36d9a3cf2cb8abea41185158",
            "add a code to the catalogue instead"
        );
    }

    #[test]
    fn each_legacy_message_pattern_is_reachable_and_captures_its_texts_arguments() {
        for (check, pattern, code) in PATTERNS {
            let coded = code_of(check, pattern, None).unwrap();
            assert_eq!(coded.code, *code, "an earlier pattern hides {pattern}");

            for template in coded.dealer_text().expect(code).templates() {
                let filled = fill(template, &|name, _| match name {
                    "about" => Some(String::new()),
                    _ => coded.arguments.get(name).filter(|part| **part == format!("{{{name}}}")).cloned(),
                });
                assert!(filled.is_some(), "{pattern} lacks an argument of {template}");
            }
        }
    }
}
