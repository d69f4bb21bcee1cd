//! Tests of target lists: the accepted notations, and the refusal of ambiguous ones.

use proptest::prelude::*;

use super::*;

fn read(text: &str) -> String {
    let word = |target: TypedTarget| match target.kind {
        TargetKind::Addresses(text) => text,
        TargetKind::HostName(name, port) => format!("<{name} {}>", port.unwrap_or(0)),
    };
    match parse_targets(text) {
        Ok(targets) => targets.into_iter().map(word).collect::<Vec<_>>().join(" "),
        Err(error) => error.to_string(),
    }
}

#[test]
fn every_notation_of_a_target_network_parses_to_the_same_cidr_prefix() {
    for text in [
        "10.1.2.0/24",
        "10.1.2.0/255.255.255.0",
        "10.1.2.0 255.255.255.0",
        "10.1.2.0\t255.255.255.000",
        "10.1.2.0,255.255.255.0",
        "10.1.2.0 netmask 255.255.255.0",
        "10.1.2.0 0.0.0.255",
        "10.1.2.0 / 24",
        "10.1.2.0\u{a0}/24\u{200b}",
        "10.1.2.*",
        "10.1.2.x",
        "10.1.2.XXX/24",
        "10.1.2/24",
        "“10.1.2.0/24”,",
        "[\"10.1.2.0/24\"]",
        "- 10.1.2.0/24 # first floor",
        "１０.１.２.０/２４",
        "sep=;\nNetwork;Mask\n;;\n10.1.2.0;255.255.255.0\n; old\n// 10.9.9.9",
    ] {
        assert_eq!(read(text), "10.1.2.0/24", "{text}");
    }
}

#[test]
fn scan_target_parser_accepts_ranges_lists_urls_and_host_names() {
    for (text, expected) in [
        ("10.1.*.*, 10.2.*", "10.1.0.0/16 10.2.0.0/16"),
        ("10.1.1-2.*:1161", "10.1.1.0/24:1161 10.1.2.0/24:1161"),
        ("10.1.2.1 - 10.1.2.50", "10.1.2.1-10.1.2.50"),
        ("10.1.2.1–50; 10.1.3.1 to 10.1.3.9", "10.1.2.1-50 10.1.3.1-10.1.3.9"),
        ("192.168.001.010", "192.168.1.10"),
        ("10.1.2.7 255.255.255.0", "10.1.2.7/24"),
        ("10.1.2.7 255.255.255.255", "10.1.2.7/32"),
        ("https://admin:pw@10.1.2.7:8443/status.html?x=1", "10.1.2.7"),
        ("http://[fd00::7]/ udp:10.1.2.7:1161 snmp://10.1.2.8:1161", "fd00::7 10.1.2.7:1161 10.1.2.8:1161"),
        ("fd00::/64 [fd00::7]:161", "fd00::/64 [fd00::7]:161"),
        ("mfp-2.example.org:1161 ipp://lobby:631/ipp/print", "<mfp-2.example.org 1161> <lobby 0>"),
    ] {
        assert_eq!(read(text), expected, "{text}");
    }
}

#[test]
fn ambiguous_scan_targets_are_refused_with_their_line_number() {
    for (text, expected) in [
        ("10.1.2.0\n255.255.255.0", "line 2: `255.255.255.0` is a netmask"),
        ("10.1.2.0/24 255.255.0.0", "line 1: `255.255.0.0` is a netmask"),
        ("10.1.2.0 255.0.255.0", "line 1: `10.1.2.0/255.0.255.0` has no clear netmask"),
        ("10.1.2.0 0.0.0.0", "line 1: `10.1.2.0/0.0.0.0` has no clear netmask"),
        ("10.1.2.9 - 10.1.2.3", "line 1: `10.1.2.9-10.1.2.3` is an empty range"),
        ("; 10.1.2.9", "line 1: `; 10.1.2.9` may be a comment"),
    ] {
        assert!(read(text).starts_with(expected), "{text}: {}", read(text));
    }

    for text in [
        "10.1.2.0 24",
        "10.1.2.5,6",
        "10.*.2.*",
        "10.1.2",
        "10.1.2.",
        "10.1/24",
        "10.1.2.l",
        "300.1.1.1",
        "0x7f000001",
        "10.1.2.1 -",
        "*",
        "http://10.1.2.0/24",
    ] {
        assert!(read(text).contains("is not a target: expected"), "{text}: {}", read(text));
    }
}

#[test]
fn scan_target_split_across_shell_arguments_is_recognised_as_one() {
    for (before, next) in [
        ("10.1.2.0", "255.255.255.0"),
        ("10.1.2.1", "–"),
        ("10.1.2.1 -", "10.1.2.9"),
        ("10.1.2.1,", "10.1.2.9"),
    ] {
        assert!(continues_target(before, next), "{before} {next}");
    }
    assert!(!continues_target("10.1.2.0/24", "10.1.0.0/16"));
}

proptest! {
    #[test]
    fn canonicalising_a_scan_target_is_idempotent(text in "[0-9x*./ ,:-]{0,24}|\\PC{0,24}") {
        for target in parse_targets(&text).unwrap_or_default() {
            if let TargetKind::Addresses(word) = target.kind && !is_mask_like(&word) {
                prop_assert_eq!(canonical_target(&word), Ok(word));
            }
        }
    }
}
