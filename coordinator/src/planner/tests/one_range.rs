//! Tests of the choice between two nodes, as the owner of one range or the reader of one printer.

use super::CandidateVerdict::{
    Dead, Draining, Farther, FewerAnswers, Nearest, OtherZone, Unable, Unreachable,
};
use super::Distance::Hops;
use super::*;

fn answer(node: u64, hops: u32) -> NodeReach {
    NodeReach { node, answers: true, hops: Some(hops), ..NodeReach::default() }
}

fn silence(node: u64) -> NodeReach {
    NodeReach { node, ..NodeReach::default() }
}

/// Node 1 owns the range, whose printers have these results.
fn probed(printers: &[[NodeReach; 2]]) -> PlanView {
    let mut view = view(1, 2);
    settle(&mut view);

    let groups = (1..)
        .zip(printers)
        .map(|(host, nodes)| PrinterGroup { hosts: vec![host].into(), nodes: nodes.into() });
    let UnitSpec { zone, prefix, segment } = spec(&view).clone();
    let range = PrinterRange {
        segment,
        owner: N1,
        groups: groups.collect(),
        is_probed: true,
        ..PrinterRange::default()
    };
    view.printers.insert(&zone, prefix, range);
    view
}

fn spec(view: &PlanView) -> &UnitSpec {
    view.wanted.values().next().unwrap()
}

fn set_route(view: &mut PlanView, node: NodeId, route: SegmentReach) {
    view.reach.entry(net("10.0.0.0/8")).or_default().insert(node, route);
}

fn verdicts(view: &PlanView) -> Vec<CandidateVerdict> {
    let unit = explain(view, "10.0.0.1".parse().unwrap()).units.remove(0);
    unit.candidates.iter().map(|candidate| candidate.verdict).collect()
}

/// The owner in the next plan's grant, and whether that is a hand-over.
fn next_grant(view: &PlanView) -> Option<(NodeId, bool)> {
    match plan(view).pop()? {
        PlanChange::Grant { node, hand_over, .. } => Some((node, hand_over)),
        other @ PlanChange::Drop { .. } => panic!("{other:?}"),
    }
}

#[test]
fn owner_without_answers_loses_its_range_at_once_unless_no_node_gets_any() {
    assert_eq!(next_grant(&probed(&[[silence(1), answer(2, 1)]])), Some((N2, true)));

    let switched_off = probed(&[[silence(1), silence(2)]]);
    assert_eq!(next_grant(&switched_off), None);
    assert_eq!(verdicts(&switched_off), [Unreachable; 2]);
}

#[test]
fn nearer_node_comes_first_with_three_quarters_of_the_answers() {
    let both = [answer(1, 0), answer(2, 2)];
    let one = [silence(1), answer(2, 2)];

    assert_eq!(verdicts(&probed(&[both, both, both, one])), [Nearest(Hops(0)), Farther(Hops(2))]);
    assert_eq!(verdicts(&probed(&[both, both, one])), [FewerAnswers(Hops(0)), Nearest(Hops(2))]);
}

#[test]
fn answer_overrules_a_missing_route_and_an_attached_network_the_measured_hops() {
    let mut view = probed(&[[answer(1, 1), answer(2, 2)]]);
    set_route(&mut view, N1, SegmentReach::default());
    set_route(&mut view, N2, SegmentReach { hops: Some(0), reachable: true, partly_routed: false });

    assert_eq!(verdicts(&view), [Farther(Hops(1)), Nearest(Hops(0))]);
}

#[test]
fn node_that_may_not_work_well_gets_only_a_printer_that_is_unread_otherwise() {
    let printers_taken = |in_doubt, edit: fn(&mut NodeView)| {
        let other = NodeReach { in_doubt, ..answer(2, 1) };
        let mut view = probed(&[[silence(1), other], [answer(1, 3), other]]);
        edit(&mut view.nodes[1]);
        view.readers(spec(&view), N1, false)[0].hosts.to_vec()
    };

    assert_eq!(printers_taken(false, |_| ()), [1, 2]);
    assert_eq!(printers_taken(true, |_| ()), [1]);
    assert_eq!(printers_taken(false, |node| node.behind = true), [1]);
    assert_eq!(printers_taken(false, |node| node.stalled = true), [1]);
    assert_eq!(printers_taken(false, |node| node.since = NOW), [1]);
}

#[test]
fn node_on_trial_keeps_all_printers_that_answer_it_and_gets_none_while_drained() {
    let mut view = probed(&[[silence(1), answer(2, 1)], [answer(1, 3), answer(2, 1)]]);
    let unit = view.trial_units(N1)[0].clone();
    let mut changes = Vec::new();
    view.grant_for_trial(&mut changes, N1, &unit);

    view.nodes[1].draining = true;
    view.grant_for_trial(&mut changes, N2, &unit);
    assert!(
        matches!(&changes[..], [PlanChange::Grant { node: N1, readers, .. }] if readers[0].hosts[..] == [1])
    );
}

#[test]
fn grant_is_a_hand_over_only_while_the_former_owner_works() {
    let grant = |edit: fn(&mut NodeView)| {
        let mut view = probed(&[[answer(1, 1), answer(2, 1)]]);
        edit(&mut view.nodes[0]);
        next_grant(&view)
    };

    assert_eq!(grant(|owner| owner.draining = true), Some((N2, true)));
    assert_eq!(grant(|owner| owner.stalled = true), Some((N2, false)));
    assert_eq!(grant(|owner| owner.alive = false), Some((N2, false)));
    assert_eq!(
        next_grant(&probed(&[[answer(1, 3), answer(2, 1)]])),
        Some((N1, true)),
        "a new reader ends none"
    );
}

#[test]
fn explanation_names_what_keeps_a_node_from_collecting() {
    let mut view = PlanView { wanted: wanted("hq", 1), ..view(0, 5) };
    view.nodes[0].zone = "branch".into();
    view.nodes[1].alive = false;
    view.nodes[2].draining = true;
    view.nodes[3].can_collect = false;
    let forbidding = |zone: &str, forbid| ResolvedPlacement {
        segment: net("10.0.0.0/8"),
        zone: zone.into(),
        pin: None,
        forbid,
    };
    view.placements = vec![forbidding("branch", Vec::new()), forbidding("hq", vec![NodeId(5)])];

    assert_eq!(verdicts(&view), [OtherZone, Dead, Draining, Unable, CandidateVerdict::Forbidden]);
}

#[test]
fn node_is_replaceable_by_a_working_one_but_by_a_last_resort_only_if_it_is_one_too() {
    let partial = SegmentReach { partly_routed: true, ..SegmentReach::default() };
    let mut view = view(1, 2);
    set_route(&mut view, N1, partial);
    assert_eq!([N1, N2].map(|node| view.has_unit_only_for(node)), [false, true]);

    set_route(&mut view, N2, partial);
    assert_eq!((view.has_unit_only_for(N2), view.has_other_collector(N2)), (false, true));

    view.nodes[0].draining = true;
    assert_eq!((view.has_unit_only_for(N2), view.has_other_collector(N2)), (true, false));
}

#[test]
fn plan_is_provisional_after_a_grant_or_a_start_and_while_a_live_node_is_behind() {
    let is_provisional = |edit: fn(&mut PlanView)| {
        let mut view = view(1, 2);
        settle_and_wait(&mut view);
        edit(&mut view);
        view.is_provisional()
    };

    assert!(!is_provisional(|_| ()));
    assert!(is_provisional(|view| view.now.0 -= 1));
    assert!(is_provisional(|view| set_alive(view, 1, true)));
    assert!(is_provisional(|view| view.nodes[1].behind = true));
}

#[test]
fn ipv6_network_that_is_too_large_to_sweep_costs_less_than_a_range() {
    assert!(estimate_cost(net("fd00::/64")) < RANGE_COST);
}
