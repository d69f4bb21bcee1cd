//! Tests of the reports on which printers and networks a node reaches.

use quire_proto::store::printer_change::Finding;
use quire_proto::store::unit_probe::State;
use quire_proto::store::{PrinterChange, ProbeChange, ReportPrinterReach, ReportProbes, Upgrade};

use super::*;
use crate::version::{VERSION_13, VERSION_14, VERSION_15, VERSION_16};

/// A node's answer from a printer that node 1 reads.
fn printer_answer(node: u64) -> Kind {
    printer_finding(node, Finding::Answers)
}

fn printer_finding(node: u64, finding: Finding) -> Kind {
    let change = PrinterChange {
        unit: UNIT.into(),
        hosts: vec![5].into(),
        finding: finding.into(),
        hops: None,
        last_reader: 1,
        ..PrinterChange::default()
    };
    Kind::ReportPrinterReach(ReportPrinterReach { node, changes: vec![change], suspects_firewall: false })
}

fn route(node: u64, reachable: bool, link: Option<&str>) -> Kind {
    let links = link.into_iter().map(str::to_owned).collect();
    let reach = Reach { segment: "10.0.0.0/24".into(), reachable, links, ..Reach::default() };
    Kind::ReportReach(ReportReach { node, reaches: vec![reach] })
}

/// A report of release 0.7.0.
fn unit_probe(node: u64, state: State) -> Kind {
    let change = ProbeChange { unit: UNIT.into(), state: state.into(), address: "10.0.0.5:161".into() };
    Kind::ReportProbes(ReportProbes { node, changes: vec![change] })
}

#[test]
fn reach_is_reported_only_by_members_and_for_printers_from_cluster_version_15_on() {
    let mut state = StateFixture::of_three(VERSION_15);
    for report in [printer_answer(9), route(9, true, None), unit_probe(9, State::Answered)] {
        assert_eq!(state.apply_rejected(report), "node 9 is not a member");
    }

    assert!(StateFixture::of_three(VERSION_14).apply_rejected(printer_answer(2)).contains("version"));
}

#[test]
fn printers_are_silent_for_a_node_that_loses_its_route_and_unprobed_when_it_is_back() {
    let mut state = StateFixture::of_three(VERSION_15);
    (2..=3).for_each(|node| state.apply_ok(route(node, true, None)));
    let mut answers_after = |report| {
        state.apply_ok(report);
        let results = state.unit().printers.remove(0).nodes;
        [2, 3].map(|node| crate::network::printer_reach::result_of(&results, node).map(|own| own.answers))
    };

    assert_eq!(answers_after(printer_answer(2)), [Some(true), None]);
    assert_eq!(answers_after(route(3, false, None)), [Some(true), Some(false)]);
    assert_eq!(answers_after(route(2, false, None)), [Some(false), Some(false)]);
    assert_eq!(answers_after(route(2, false, Some("10.0.0.0/25"))), [None, Some(false)]);

    answers_after(printer_answer(3));
    assert_eq!(answers_after(route(3, false, Some("10.0.1.0/25"))), [None, Some(true)], "a link elsewhere");
    assert_eq!(answers_after(route(3, true, None)), [None, Some(true)]);
}

#[test]
fn node_is_cut_off_from_a_range_that_it_has_lost_only_while_others_reach_it() {
    let mut state = StateFixture::of_three(VERSION_16);
    let mut cut_off_after = |node, finding| {
        state.apply_ok(printer_finding(node, finding));
        Vec::from_iter(state.unit().cut_off.iter().map(|absence| absence.node))
    };
    (1..=2).for_each(|node| drop(cut_off_after(node, Finding::Answers)));

    assert_eq!(cut_off_after(3, Finding::Silent), [0_u64; 0], "it never got an answer");
    assert_eq!(cut_off_after(2, Finding::Silent), [2]);
    assert_eq!(cut_off_after(2, Finding::Answers), [0_u64; 0]);

    assert_eq!(cut_off_after(2, Finding::Silent), [2]);
    assert_eq!(cut_off_after(1, Finding::Silent), [0_u64; 0], "all have lost it");
}

#[test]
fn probes_of_release_0_7_are_kept_until_version_15_and_only_the_owner_reports_silence() {
    let mut state = StateFixture::of_three(VERSION_13);
    let mut probes_after = |command| {
        state.apply_ok(command);
        Vec::from_iter(
            state.unit().probes.iter().map(|probe| (probe.node, probe.state(), !probe.address.is_empty())),
        )
    };

    assert_eq!(probes_after(unit_probe(2, State::Blocked)), []);
    assert_eq!(probes_after(unit_probe(2, State::Answered)), [(2, State::Answered, true)]);
    assert_eq!(
        probes_after(unit_probe(1, State::Silent)),
        [(2, State::Answered, false), (1, State::Silent, true)]
    );
    assert_eq!(probes_after(unit_probe(2, State::None)), [(1, State::Silent, true)]);

    assert_eq!(probes_after(Kind::Upgrade(Upgrade { version: VERSION_14 })).len(), 1);
    assert_eq!(probes_after(Kind::Upgrade(Upgrade { version: VERSION_15 })), []);
}
