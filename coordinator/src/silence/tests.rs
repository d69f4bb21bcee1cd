//! Tests of the diagnosis of a range, from the replies to the cause. `state/alert_tests/lost_printers.rs` follows it to the alert.

use quire_proto::cluster::address_evidence::Reply;
use quire_proto::cluster::{AddressEvidence, EarlierRefusal};
use quire_proto::id::Millis;
use quire_proto::store::range_diagnosis::Cause;
use quire_proto::store::{RangeDiagnosis, SilentCounts, UnitRow};

use super::address::{NeighbourEvidence, NodeEvidence};
use super::range::{self, RangeProbes, SilentPrinter};
use crate::settings::Settings;

const HOUR: u64 = 3_600_000;
const NOW: Millis = Millis(1_000 * HOUR);
const LIVE: NeighbourEvidence =
    NeighbourEvidence { has_agents: false, reports_absent_hosts: false, has_live_host: true };

fn silent_range(printers: u32) -> UnitRow {
    let silent = Some(SilentCounts { missed: printers, offline: printers, ..SilentCounts::default() });
    UnitRow { node: 1, devices: printers, silent, ..UnitRow::default() }
}

fn printers() -> Vec<SilentPrinter> {
    let printer = |host: u8| SilentPrinter {
        id: format!("d{host}"),
        ip: [10, 0, 0, host].into(),
        node: 1,
        last_seen_ms: NOW.0 - HOUR,
        is_read_by_community: true,
        has_rejected: false,
    };
    (10..15).map(printer).collect()
}

fn reply(reply: Reply) -> AddressEvidence {
    AddressEvidence { reply: reply.into(), ..AddressEvidence::default() }
}

fn ping() -> AddressEvidence {
    AddressEvidence { answers_ping: true, ..AddressEvidence::default() }
}

fn judge(
    row: &UnitRow,
    silent: &[SilentPrinter],
    got: [AddressEvidence; 3],
    neighbours: NeighbourEvidence,
) -> RangeDiagnosis {
    let evidence = got.map(|got| NodeEvidence { node: "n1".into(), evidence: Ok(got), hears_icmp: true });
    let sample = range::sample(silent).into_iter().zip(evidence).collect();
    RangeProbes { row, silent, sample, neighbours, read_every_ms: HOUR, now: NOW }.judge()
}

fn thrice(got: &AddressEvidence) -> [AddressEvidence; 3] {
    [(); 3].map(|()| got.clone())
}

#[test]
fn replies_of_the_sample_give_the_cause() {
    let dead = NeighbourEvidence::default();
    for (got, neighbours, expected) in [
        (ping(), LIVE, Cause::IgnoresSnmp),
        (reply(Reply::Engine), LIVE, Cause::Credentials),
        (reply(Reply::ClosedPort), LIVE, Cause::SnmpOff),
        (reply(Reply::Prohibited), dead, Cause::Refused),
        (reply(Reply::Loop), dead, Cause::NoRoute),
        (reply(Reply::NoHost), LIVE, Cause::SwitchedOff),
        (reply(Reply::NoHost), dead, Cause::OffOrUnreachable),
        (reply(Reply::Nothing), LIVE, Cause::Unexplained),
        (reply(Reply::Nothing), NeighbourEvidence { reports_absent_hosts: true, ..LIVE }, Cause::Unexplained),
        (reply(Reply::Printer), LIVE, Cause::Answers),
    ] {
        let found = judge(&silent_range(5), &printers(), thrice(&got), neighbours);
        assert_eq!((found.cause(), found.is_provisional), (expected, false), "{got:?}");
    }
}

#[test]
fn one_host_that_is_on_among_printers_that_are_off_is_no_fault() {
    let got = [reply(Reply::ClosedPort), reply(Reply::NoHost), reply(Reply::NoHost)];
    assert_eq!(judge(&silent_range(5), &printers(), got, LIVE).cause(), Cause::SwitchedOff);
}

#[test]
fn fault_needs_a_second_diagnosis_after_a_night_with_snmpv3_and_without_any_reply() {
    let after = |earlier: RangeDiagnosis| UnitRow { diagnosis: Some(earlier), ..silent_range(5) };
    let night = judge(&silent_range(5), &printers(), thrice(&reply(Reply::NoHost)), LIVE);
    let mut with_users = printers();
    with_users.iter_mut().for_each(|printer| printer.is_read_by_community = false);
    let no_reports = AddressEvidence { had_absent_neighbour: true, ..AddressEvidence::default() };

    for (row, silent, got, expected) in [
        (after(night), printers(), ping(), Cause::IgnoresSnmp),
        (silent_range(5), with_users, reply(Reply::Engine), Cause::Credentials),
        (silent_range(5), printers(), no_reports, Cause::Dropped),
    ] {
        let first = judge(&row, &silent, thrice(&got), LIVE);
        let second = judge(&after(first.clone()), &silent, thrice(&got), LIVE);
        assert_eq!(
            [first, second].map(|found| (found.cause(), found.is_provisional)),
            [(expected, true), (expected, false)]
        );
    }
}

#[test]
fn refusal_of_a_read_explains_silent_probes_only_if_it_came_after_the_last_answer() {
    let cause = |address: &str, age_ms| {
        let refusal = EarlierRefusal {
            reply: Reply::NoRoute.into(),
            sender: "10.9.0.1".into(),
            address: address.into(),
            age_ms,
        };
        let got = AddressEvidence { earlier_refusal: Some(refusal), ..AddressEvidence::default() };
        judge(&silent_range(5), &printers(), thrice(&got), NeighbourEvidence::default()).cause()
    };

    assert_eq!(cause("10.0.0.14", 1_000), Cause::NoRoute);
    assert_eq!([cause("10.0.0.14", 2 * HOUR), cause("10.0.0.1", 1_000)], [Cause::Unexplained; 2]);
}

#[test]
fn printers_that_have_long_been_off_do_not_count_for_a_new_fault() {
    let mut silent = printers();
    silent[3..].iter_mut().for_each(|printer| printer.last_seen_ms = NOW.0 - 100 * HOUR);

    let found = judge(&silent_range(5), &silent, thrice(&ping()), LIVE);
    assert_eq!((found.missed, found.older), (5, 2));
}

#[test]
fn round_has_five_of_a_thousand_ranges_and_none_in_a_pause_or_outside_the_hours() {
    let mut units = Vec::from_iter((0..1_000).map(|n| silent_range(3 + n % 7)));
    let due = |units: &[UnitRow], text: &str| {
        let due = range::due(units, &Settings::parse(text).unwrap(), NOW);
        Vec::from_iter(due.iter().map(|row| row.devices))
    };

    assert_eq!(due(&units, ""), [9; 5]);
    assert!(due(&units, "[discovery]\npaused = true").is_empty());
    assert!(due(&units, "[metering]\nhours = 'Mon-Fri 07:00-08:00'").is_empty());
    assert!(due(&[UnitRow { devices: 9, ..silent_range(2) }], "").is_empty(), "two may be switched off");

    for (age_ms, count) in [(HOUR, 0), (2 * HOUR, 5)] {
        let diagnosis = RangeDiagnosis { at_ms: NOW.0 - age_ms, ..RangeDiagnosis::default() };
        units.iter_mut().for_each(|row| row.diagnosis = Some(diagnosis.clone()));
        assert_eq!(due(&units, "").len(), count);
    }
}
