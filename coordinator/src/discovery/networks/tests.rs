//! Tests of the networks' names and summaries.

use super::*;
use crate::discovery::sweep_result::{UnitOutcomes, is_failure};
use crate::settings::Settings;

const WRONG_PASSWORD: &str = "user meter: wrong authentication password";

/// The settings with the range 10.0.0.1-10, and its five units. Hosts that `found` does not name are silent.
fn swept(found: &[(u8, AddressOutcome)]) -> (DiscoverySettings, Vec<UnitRow>) {
    let discovery = Settings::parse("[discovery]\nsegments = [\"10.0.0.1-10\"]").unwrap().discovery;

    let mut outcomes = UnitOutcomes::default();
    let silent = (1..=10).map(|host| (host, AddressOutcome::Silent));
    for (host, outcome) in silent.chain(found.iter().copied()) {
        let reason = if outcome == AddressOutcome::Rejected { WRONG_PASSWORD } else { "" };
        outcomes.set([10, 0, 0, host].into(), outcome, reason);
    }

    let unit = |part: &Segment| {
        let result = outcomes.encode(part.prefix);
        UnitRow {
            zone: part.zone.clone(),
            prefix: part.prefix.to_string(),
            segment: part.prefix.to_string(),
            last_sweep_has_failures: result.groups.iter().any(|group| is_failure(group.outcome())),
            last_sweep: Some(result),
            ..UnitRow::default()
        }
    };
    let units = discovery.segments.iter().rev().map(unit).collect();
    (discovery, units)
}

fn lines(outcomes: &[ReportedOutcome]) -> Vec<String> {
    outcomes.iter().map(|it| format!("{} {} {}", it.count, it.outcome, it.addresses.join(" "))).collect()
}

fn prefixes(texts: &[&str]) -> Vec<IpNet> {
    texts.iter().map(|text| text.parse().unwrap()).collect()
}

#[test]
fn configured_address_range_is_summarized_as_one_network_across_its_prefixes() {
    use AddressOutcome::{Incomplete, OtherDevice, Printer, Rejected};
    let (discovery, units) =
        swept(&[(1, Printer), (3, Rejected), (4, Rejected), (5, OtherDevice), (9, Incomplete)]);

    let networks = searched(&units, &discovery, &[]);
    assert_eq!((units.len(), networks.len(), networks[0].name.as_str()), (5, 1, "10.0.0.1-10.0.0.10"));

    let outcomes = networks[0].outcomes(&[], AddressScope::All);
    let wanted = [
        "2 rejected 10.0.0.3-10.0.0.4",
        "1 incomplete 10.0.0.9",
        "1 printer 10.0.0.1",
        "1 other-device 10.0.0.5",
        "5 silent 10.0.0.2 10.0.0.6-10.0.0.8 10.0.0.10",
    ];
    assert_eq!(lines(&outcomes), wanted);
    assert_eq!(
        outcomes.iter().map(|it| it.fix.is_empty()).collect::<Vec<_>>(),
        [false, false, true, true, true]
    );
    assert_eq!(
        networks[0].describe_rejections(&[], AddressScope::All),
        "user meter: wrong authentication password. Correct the user's \
         authentication password or its protocol in the settings."
    );
}

#[test]
fn network_summary_suggests_a_fix_only_if_the_whole_network_was_swept_and_silent() {
    let (discovery, mut units) = swept(&[]);
    let fix = |units: &[UnitRow]| {
        searched(units, &discovery, &[])[0].outcomes(&[], AddressScope::All).remove(0).fix
    };

    assert!(fix(&units).contains("UDP port 161"));

    units[0].last_sweep = None;
    assert_eq!(fix(&units), "");
}

#[test]
fn network_summary_shows_hidden_addresses_as_silent_and_omits_excluded_ones() {
    let (discovery, units) = swept(&[(3, AddressOutcome::Rejected), (5, AddressOutcome::Printer)]);
    let hide = prefixes(&["10.0.0.3/32", "10.0.0.5/32"]);
    let network = &searched(&units, &discovery, &[])[0];

    assert_eq!(lines(&network.outcomes(&[], AddressScope::Without(&hide))), ["10 silent "]);
    assert_eq!(
        lines(&network.outcomes(&[], AddressScope::Only(&hide))),
        ["1 rejected 10.0.0.3", "1 printer 10.0.0.5"]
    );

    assert_eq!(
        network.outcomes(&[], AddressScope::Without(&hide))[0].fix,
        "",
        "its printers may all be hidden"
    );

    assert_eq!(network.describe_rejections(&hide, AddressScope::All), "");

    let network_count = |hide: &[&str]| searched(&units, &discovery, &prefixes(hide)).len();
    assert_eq!(
        [network_count(&["10.0.0.5/32"]), network_count(&["10.0.0.10/32"])],
        [1, 5],
        "a name shows no hidden address"
    );
}

#[test]
fn network_summary_for_the_web_admin_omits_silent_and_hidden_ipv6_hosts() {
    let mut outcomes = UnitOutcomes::default();
    for (ip, outcome) in [
        ("fd00::1", AddressOutcome::Silent),
        ("fd00::a:2", AddressOutcome::Printer),
        ("fd00::b:3", AddressOutcome::Printer),
    ] {
        outcomes.set(ip.parse().unwrap(), outcome, "");
    }

    let last_sweep = Some(outcomes.encode("fd00::/64".parse().unwrap()));
    let units = [UnitRow { prefix: "fd00::/64".into(), last_sweep, ..UnitRow::default() }];
    let network = &searched(&units, &Settings::default().discovery, &[])[0];
    let hide = prefixes(&["fd00::b:3/128"]);

    assert_eq!(lines(&network.outcomes(&[], AddressScope::Without(&hide))), ["1 printer fd00::a:2"]);
}

#[test]
fn network_summary_only_counts_addresses_beyond_its_limit_of_listed_ranges() {
    let mut addresses = OutcomeAddresses::default();
    (0..100).for_each(|n| addresses.add([10, 0, 0, 2 * n].into(), 1));

    assert_eq!((addresses.count, addresses.texts().len(), addresses.unlisted), (100, MAX_LISTED_RANGES, 80));
}
