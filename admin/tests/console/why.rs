//! The answer to "why is this printer not listed?".

use quire_admin_console::console::{DeviceAtAddress, answer_from_report};
use quire_proto::upstream::{ReportedNetwork, ReportedOutcome, ReportedSettings, SiteReport};
use quire_web::sweep::why::WhyOutcome;

#[test]
fn reason_why_a_printer_is_not_listed_follows_from_site_report_and_known_device() {
    let outcome = |outcome: &str, addresses: &[&str], unlisted| ReportedOutcome {
        outcome: outcome.into(),
        addresses: addresses.iter().map(|&text| text.into()).collect(),
        unlisted,
        ..ReportedOutcome::default()
    };
    let network = |network: &str, state: &str, last_sweep| ReportedNetwork {
        network: network.into(),
        state: state.into(),
        swept_at: "2026-12-01T00:00:00Z".into(),
        last_sweep,
        ..ReportedNetwork::default()
    };

    // A sweep result with hidden addresses, as a site reports it: they are only counted.
    let found = vec![outcome("rejected", &["10.1.0.7-10.1.0.8"], 0), outcome("silent", &[], 250)];
    let toml = "[discovery]\nsegments = [{ prefix = \"10.1.0.0/24\", name = \"Shop\" }]\nexclude = [\"10.1.0.20-29\"]\n";
    let report = SiteReport {
        networks: vec![
            network("10.1.0.0/24", "configured", found),
            network("10.2.0.0/24", "proposed", Vec::new()),
        ],
        settings: Some(ReportedSettings { version: 1, toml: toml.into() }),
        ..SiteReport::default()
    };

    let cases = [
        ("10.1.0.8", WhyOutcome::Rejected),
        ("10.1.0.9", WhyOutcome::Silent),
        ("10.1.0.25", WhyOutcome::Excluded),
        ("10.2.0.5", WhyOutcome::Proposed),
        ("10.3.0.5", WhyOutcome::NotSearched),
    ];
    for (address, outcome) in cases {
        let found = answer_from_report(&report, None, address.parse().unwrap());
        assert_eq!(found.outcome, outcome, "{address}");
        assert_eq!(found.network_name.is_some(), address.starts_with("10.1."), "{address}");
    }

    let device = DeviceAtAddress { id: "d1".into(), outcome: WhyOutcome::Printer };
    let known = answer_from_report(&report, Some(device), "10.1.0.9".parse().unwrap());
    assert_eq!((known.outcome, known.device.as_deref()), (WhyOutcome::Printer, Some("d1")));
}
