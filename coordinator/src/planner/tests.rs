//! Scenario and property tests of the planner's rules.

mod one_range;

use std::collections::BTreeSet;

use quire_proto::store::{NodeReach, PrinterGroup};

use super::printers::PrinterRange;
use super::*;
use crate::network::topology::SegmentReach;
use proptest::prelude::*;

const NOW: Millis = Millis(10_000_000);
const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

fn node(id: u64, zone: &str) -> NodeView {
    NodeView {
        id: NodeId(id),
        zone: zone.to_owned(),
        alive: true,
        since: Millis(0),
        draining: false,
        witness: false,
        can_collect: true,
        behind: false,
        stalled: false,
    }
}

fn net(text: &str) -> IpNet {
    text.parse().unwrap()
}

/// `count` units of 256 addresses, all cut from 10.0.0.0/8.
fn wanted(zone: &str, count: u8) -> BTreeMap<UnitId, UnitSpec> {
    let spec = |n| UnitSpec {
        zone: zone.into(),
        prefix: net(&format!("10.0.{n}.0/24")),
        segment: net("10.0.0.0/8"),
    };
    (0..count).map(spec).map(|spec| (UnitId::new(zone, spec.prefix), spec)).collect()
}

fn view(units: u8, nodes: u64) -> PlanView {
    PlanView {
        wanted: wanted(ANY_ZONE, units),
        nodes: (1..=nodes).map(|id| node(id, "hq")).collect(),
        now: NOW,
        ..PlanView::default()
    }
}

/// Gives every range printers, so that its measured cost counts.
fn add_printers(view: &mut PlanView) {
    let nodes =
        view.nodes.iter().map(|node| NodeReach { node: node.id.0, answers: true, ..NodeReach::default() });
    let groups = vec![PrinterGroup { hosts: vec![1].into(), nodes: nodes.collect() }];
    let range = PrinterRange { groups, is_probed: true, min_cost: RANGE_COST, ..PrinterRange::default() };

    for spec in view.wanted.values() {
        view.printers.insert(&spec.zone, spec.prefix, range.clone());
    }
}

/// Applies changes as the state machine would.
fn apply(view: &mut PlanView, changes: &[PlanChange]) {
    for change in changes {
        match change {
            PlanChange::Drop { unit } => {
                view.current.remove(unit);
            }
            PlanChange::Grant { unit, node, spec, cost, .. } => {
                let row =
                    CurrentUnit { owner: *node, cost: *cost, granted_at: view.now, segment: spec.segment };
                view.current.insert(unit.clone(), row);
            }
        }
    }
}

/// Applies one plan, and returns the number of its changes.
fn settle(view: &mut PlanView) -> usize {
    let changes = plan(view);
    apply(view, &changes);
    changes.len()
}

/// Applies one plan, then lets the damping time pass.
fn settle_and_wait(view: &mut PlanView) -> usize {
    let changes = settle(view);
    view.now.0 += REBALANCE_AFTER_MS;
    changes
}

/// The number of units that each node owns.
fn owned(view: &PlanView) -> Vec<usize> {
    view.nodes.iter().map(|node| view.current.values().filter(|row| row.owner == node.id).count()).collect()
}

/// Marks a node as alive or dead from now on.
fn set_alive(view: &mut PlanView, index: usize, alive: bool) {
    view.nodes[index].alive = alive;
    view.nodes[index].since = view.now;
}

#[test]
fn nodes_inside_a_wide_segment_own_their_attached_subnets_and_share_the_rest() {
    let mut view = view(12, 3);
    let wide = net("10.0.0.0/8");
    let route = |hops, reachable| SegmentReach { hops, reachable, partly_routed: false };
    view.reach
        .insert(wide, [(N1, route(None, true)), (N2, route(None, true)), (N3, route(Some(5), true))].into());
    let links = [(N1, vec![net("10.0.10.0/23"), net("10.0.5.248/29")]), (N2, vec![net("10.0.0.0/24")])];
    view.links.insert(wide, links.into());
    let owner = |view: &PlanView, third: u8| {
        view.current[&UnitId::new(ANY_ZONE, net(&format!("10.0.{third}.0/24")))].owner
    };

    settle_and_wait(&mut view);
    settle_and_wait(&mut view);
    assert_eq!([0, 10, 11].map(|third| owner(&view, third)), [N2, N1, N1]);
    assert_eq!(owned(&view), [4, 4, 4], "a link elsewhere in the network does not make a node nearer");

    let candidates = explain(&view, "10.0.0.7".parse().unwrap()).units.remove(0).candidates;
    let verdicts: Vec<String> = candidates.iter().map(|node| node.verdict.to_string()).collect();
    assert_eq!(verdicts[..2], ["possible, but others come first, inside the network", "nearest, 0 hops"]);

    // Printer networks without a router.
    view.reach.get_mut(&wide).unwrap().extend([(N1, route(None, false)), (N2, route(None, false))]);
    settle_and_wait(&mut view);
    assert_eq!(owned(&view), [2, 1, 9]);

    view.nodes[2].alive = false;
    settle(&mut view);
    assert_eq!(owned(&view).iter().sum::<usize>(), 12, "they may have routes to some of them");
}

#[test]
fn last_resort_node_gets_a_range_only_if_pinned_or_no_other_node_works() {
    let mut view = view(1, 2);
    let wide = net("10.0.0.0/8");
    let outside = SegmentReach { hops: Some(2), reachable: true, partly_routed: false };
    view.reach.insert(wide, [(N1, SegmentReach::default()), (N2, outside)].into());
    view.links.insert(wide, [(N1, vec![net("10.0.0.0/25")])].into());
    let owners = |mut view: PlanView| {
        settle(&mut view);
        owned(&view)
    };

    assert_eq!(owners(view.clone()), [0, 1]);
    assert_eq!(
        explain(&view, "10.0.0.7".parse().unwrap()).units[0].candidates[0].verdict,
        CandidateVerdict::LastResort
    );

    let pin = ResolvedPlacement { segment: wide, zone: ANY_ZONE.into(), pin: Some(N1), forbid: Vec::new() };
    assert_eq!(owners(PlanView { placements: vec![pin], ..view.clone() }), [1, 0]);

    view.nodes[1].alive = false;
    assert_eq!(owners(view), [1, 0]);
}

#[test]
fn node_with_a_route_to_a_part_of_a_segment_is_its_last_resort() {
    let mut view = view(4, 3);
    let none = SegmentReach::default();
    let part = SegmentReach { partly_routed: true, ..none };
    let whole = SegmentReach { reachable: true, ..none };
    view.reach.insert(net("10.0.0.0/8"), [(N1, none), (N2, part), (N3, whole)].into());

    settle(&mut view);
    assert_eq!(owned(&view), [0, 0, 4]);

    view.nodes[2].alive = false;
    settle(&mut view);
    assert_eq!(owned(&view), [0, 4, 0]);
}

#[test]
fn planner_initially_spreads_address_ranges_evenly_over_the_nodes() {
    let mut view = view(64, 3);
    assert_eq!(settle(&mut view), 64);
    assert_eq!(owned(&view), [22, 21, 21]);
    assert_eq!(plan(&view), []);
}

#[test]
fn planner_reassigns_a_dead_nodes_ranges_at_once_and_moves_no_others() {
    let mut view = view(60, 3);
    settle(&mut view);
    let before = view.current.clone();

    view.nodes[1].alive = false;
    view.now.0 += 1;

    assert_eq!(settle(&mut view), 20);
    assert_eq!(owned(&view), [30, 0, 30]);
    let kept = |unit: &UnitId| before[unit].owner == N2 || before[unit] == view.current[unit];
    assert!(view.current.keys().all(kept));
}

#[test]
fn returning_node_gets_its_share_of_ranges_after_a_delay_with_minimal_moves() {
    let mut view = view(61, 3);
    settle(&mut view);
    view.nodes[1].alive = false;
    settle_and_wait(&mut view);

    set_alive(&mut view, 1, true);
    assert_eq!(settle(&mut view), 0, "it may be gone again in a second");

    view.now.0 += REBALANCE_AFTER_MS;
    assert_eq!(settle(&mut view), 20);
    assert_eq!(owned(&view), [20, 20, 21], "a gap of one unit is no reason to move it");

    view.now.0 += REBALANCE_AFTER_MS;
    assert_eq!(plan(&view), []);
}

#[test]
fn lagging_node_takes_no_address_ranges_from_other_nodes() {
    let mut view = view(20, 2);
    settle_and_wait(&mut view);
    view.current.values_mut().for_each(|row| row.owner = N1);

    view.nodes[1].behind = true;
    assert_eq!(plan(&view), []);

    view.nodes[0].behind = true;
    view.nodes[1].behind = false;
    assert_eq!(plan(&view).len(), 10);
}

#[test]
fn stalled_node_keeps_only_the_address_ranges_that_no_other_node_can_take() {
    let mut view = view(4, 2);
    view.nodes[1].zone = "branch".into();
    view.wanted.extend(wanted("branch", 1));
    settle(&mut view);

    view.nodes[1].stalled = true;
    settle(&mut view);

    assert!(view.current.iter().all(|(unit, row)| (row.owner == N2) == (unit.zone() == "branch")));
    assert_eq!(plan(&view), []);
}

#[test]
fn range_assignment_dated_in_the_distant_future_does_not_block_rebalancing() {
    let mut view = view(20, 2);
    settle(&mut view);
    let mut moves_with_clock_ahead = |ahead_ms: u64| {
        let at = Millis(NOW.0 + ahead_ms);
        for row in view.current.values_mut() {
            row.owner = N1;
            row.granted_at = at;
        }
        view.nodes.iter_mut().for_each(|node| node.since = at);
        plan(&view).len()
    };

    assert_eq!(moves_with_clock_ahead(REBALANCE_AFTER_MS), 0, "clocks differ a little");
    assert_eq!(moves_with_clock_ahead(365 * 86_400_000), 10);
}

#[test]
fn planner_tolerates_a_small_imbalance_but_gives_ranges_to_an_idle_node() {
    let mut view = view(20, 2);
    settle_and_wait(&mut view);

    for row in view.current.values_mut().filter(|row| row.owner == N2).take(4) {
        row.owner = N1;
    }
    assert_eq!(owned(&view), [14, 6]);
    assert_eq!(plan(&view), [], "14 against 6 is more than twice, but not ten more");

    view.current.values_mut().for_each(|row| row.owner = N1);
    view.wanted = wanted(ANY_ZONE, 4);
    assert_eq!(plan(&view).iter().filter(|change| matches!(change, PlanChange::Grant { .. })).count(), 2);
}

#[test]
fn planner_balances_nodes_by_the_cost_of_their_ranges_not_by_their_number() {
    let mut view = view(10, 2);
    add_printers(&mut view);
    let heavy = view.wanted.keys().next().unwrap().clone();
    let row = CurrentUnit {
        owner: N3,
        cost: 9 * estimate_cost(net("10.0.0.0/24")),
        granted_at: Millis(0),
        segment: net("10.0.0.0/8"),
    };
    view.current.insert(heavy, row);

    settle(&mut view);
    assert_eq!(owned(&view), [1, 9]);
}

#[test]
fn node_with_few_but_costly_address_ranges_gives_some_away() {
    let mut view = view(6, 2);
    add_printers(&mut view);
    settle_and_wait(&mut view);
    assert_eq!(owned(&view), [3, 3]);

    view.current.values_mut().filter(|row| row.owner == N1).for_each(|row| row.cost = IMBALANCE_MS);
    assert_eq!(settle_and_wait(&mut view), 1, "as many units, but three hours against seven seconds of work");
    assert_eq!(owned(&view), [2, 4]);
    assert_eq!(plan(&view), []);
}

#[test]
fn draining_dead_non_collecting_and_witness_nodes_own_no_address_ranges() {
    let mut view = view(8, 5);
    settle(&mut view);

    view.nodes[0].draining = true;
    view.nodes[1].witness = true;
    view.nodes[2].can_collect = false;
    view.nodes[3].alive = false;
    settle(&mut view);
    assert_eq!(owned(&view), [0, 0, 0, 0, 8]);

    view.nodes.clear();
    assert_eq!(settle(&mut view), 8, "units that no node can own become unassigned");
    assert!(view.current.values().all(|row| row.owner == NodeId::UNASSIGNED));
    assert_eq!(plan(&view), []);
}

#[test]
fn address_ranges_are_assigned_only_to_nodes_of_their_zone() {
    let mut view = view(0, 2);
    view.nodes[1].zone = "plant".into();
    view.wanted = wanted("plant", 4);
    view.wanted.extend(wanted("hq", 4));
    view.wanted.extend(wanted("nowhere", 1));

    settle(&mut view);
    assert_eq!(owned(&view), [4, 4]);
    assert!(view.current.iter().all(|(unit, row)| match row.owner {
        N1 => unit.zone() == "hq",
        N2 => unit.zone() == "plant",
        _ => unit.zone() == "nowhere",
    }));
}

#[test]
fn ranges_go_to_the_node_with_the_fewest_hops_and_never_to_one_without_a_route() {
    let mut view = view(6, 3);
    let route = |hops, reachable| SegmentReach { hops, reachable, partly_routed: false };

    view.reach.insert(net("10.0.0.0/8"), [(N1, route(Some(2), true)), (N2, route(Some(1), true))].into());
    settle(&mut view);
    assert_eq!(owned(&view), [0, 3, 3], "unknown hops tie with the fewest");

    view.reach.insert(net("10.0.0.0/8"), [(N1, route(Some(2), true)), (N2, route(Some(1), false))].into());
    settle(&mut view);
    assert_eq!(owned(&view), [3, 0, 3], "at once");

    let all = [(N1, route(Some(2), true)), (N2, route(Some(1), true)), (N3, route(Some(1), true))];
    view.reach.insert(net("10.0.0.0/8"), all.into());
    assert_eq!(plan(&view), [], "a move to a shorter route can wait");
    view.now.0 += REBALANCE_AFTER_MS;
    settle(&mut view);
    assert_eq!(owned(&view), [0, 3, 3]);

    view.reach.insert(net("10.0.0.0/8"), [N1, N2, N3].map(|n| (n, route(None, false))).into());
    settle(&mut view);
    assert_eq!(owned(&view), [0, 0, 0]);
}

#[test]
fn planner_drops_address_ranges_that_are_no_longer_to_be_searched() {
    let mut view = view(4, 1);
    settle(&mut view);

    view.wanted = wanted(ANY_ZONE, 2);
    let changes = plan(&view);

    assert_eq!(changes.len(), 2);
    assert!(changes.iter().all(|change| matches!(change, PlanChange::Drop { .. })));
}

#[test]
fn range_ownership_explanation_says_why_each_node_was_or_was_not_chosen() {
    let mut view = view(2, 3);
    view.reach.insert(
        net("10.0.0.0/8"),
        [N1, N2]
            .map(|id| (id, SegmentReach { hops: Some(id.0 as u32), reachable: true, partly_routed: false }))
            .into(),
    );
    view.nodes[2].witness = true;
    settle(&mut view);

    let explanation = explain(&view, "10.0.1.77".parse().unwrap());
    assert_eq!(explanation.units.len(), 1);
    let unit = &explanation.units[0];
    assert_eq!((unit.owner, unit.granted_at, unit.unit.as_str()), (N1, Some(NOW), "any:10.0.1.0/24"));

    let verdicts: Vec<CandidateVerdict> = unit.candidates.iter().map(|candidate| candidate.verdict).collect();
    assert_eq!(
        verdicts,
        [
            CandidateVerdict::Nearest(Distance::Hops(1)),
            CandidateVerdict::Farther(Distance::Hops(2)),
            CandidateVerdict::Witness
        ]
    );
    assert_eq!(verdicts[0].to_string(), "nearest, 1 hop");

    assert!(explain(&view, "192.0.2.1".parse().unwrap()).units.is_empty());
}

#[test]
fn range_ownership_explanation_picks_the_longest_matching_prefix_in_each_zone() {
    let mut view = view(0, 1);
    for (zone, prefix) in
        [("a", "fd00::/64"), ("a", "fd00::7/128"), ("b", "fd00::/64"), ("b", "fd00:0:0:1::/64")]
    {
        let spec = UnitSpec { zone: zone.into(), prefix: net(prefix), segment: net(prefix) };
        view.wanted.insert(UnitId::new(zone, spec.prefix), spec);
    }
    let units = |address: &str| -> Vec<String> {
        explain(&view, address.parse().unwrap()).units.iter().map(|unit| unit.unit.to_string()).collect()
    };

    assert_eq!(units("fd00::7"), ["a:fd00::7/128", "b:fd00::/64"]);
    assert_eq!(units("fd00::8"), ["a:fd00::/64", "b:fd00::/64"]);
}

#[test]
fn pin_and_forbid_rules_override_hops_and_balance_in_range_assignment() {
    let mut view = view(4, 3);
    let placement = |segment: &str, pin, forbid: &[u64]| ResolvedPlacement {
        segment: net(segment),
        zone: ANY_ZONE.into(),
        pin,
        forbid: forbid.iter().copied().map(NodeId).collect(),
    };
    view.placements =
        vec![placement("10.0.2.0/24", None, &[1, 3]), placement("10.0.0.0/16", Some(NodeId(3)), &[])];

    let first = plan(&view);
    apply(&mut view, &first);
    let owner =
        |view: &PlanView, n: u8| view.current[&UnitId::new(ANY_ZONE, net(&format!("10.0.{n}.0/24")))].owner;
    assert_eq!([0, 1, 2, 3].map(|n| owner(&view, n)), [3, 3, 2, 3].map(NodeId), "the first that fits counts");

    let address = "10.0.2.7".parse().unwrap();
    let verdicts: Vec<CandidateVerdict> =
        explain(&view, address).units[0].candidates.iter().map(|candidate| candidate.verdict).collect();
    assert_eq!(
        verdicts,
        [
            CandidateVerdict::Forbidden,
            CandidateVerdict::Nearest(Distance::Unknown),
            CandidateVerdict::Forbidden
        ]
    );
    assert_eq!(
        explain(&view, "10.0.1.7".parse().unwrap()).units[0].candidates[2].verdict,
        CandidateVerdict::Pinned
    );

    // Another node replaces a dead pinned node, but a forbidden node is not used even then.
    set_alive(&mut view, 1, false);
    set_alive(&mut view, 2, false);
    let changes = plan(&view);
    apply(&mut view, &changes);
    assert_eq!([0, 2].map(|n| owner(&view, n)), [NodeId(1), NodeId::UNASSIGNED]);
}

prop_compose! {
    fn nodes()(id in 1u64..6, zone in 0..2usize, alive in prop::bool::weighted(0.8), draining in prop::bool::weighted(0.1),
               witness in prop::bool::weighted(0.1), since in 0u64..40_000) -> NodeView {
        NodeView { alive, draining, witness, since: Millis(since), ..node(id, ["a", "b"][zone]) }
    }
}

prop_compose! {
    /// Arbitrary rows, sensible or not, because a planner also sees what older planners left behind.
    fn views()(
        nodes in prop::collection::vec(nodes(), 0..6),
        units in prop::collection::vec((0u8..64, 0..3usize, 0..3u8), 0..64),
        rows in prop::collection::vec((0u8..64, 0..3usize, 0u64..7, 0u64..2000, 0u64..40_000), 0..64),
        routes in prop::collection::vec((0..3u8, 1u64..6, prop::option::of(0u32..3), prop::bool::weighted(0.8)), 0..12),
        placements in prop::collection::vec((0u8..64, 16u8..25, 0..3usize, prop::option::of(1u64..6), 0u64..6), 0..4),
    ) -> PlanView {
        let zones = [ANY_ZONE, "a", "b"];
        let segment = |n: u8| net(["10.0.0.0/8", "10.0.0.0/9", "10.0.0.0/10"][usize::from(n)]);
        let prefix = |n: u8| net(&format!("10.0.{n}.0/24"));
        let mut view = PlanView { now: Millis(40_000), ..PlanView::default() };

        for (n, zone, from) in units {
            let spec = UnitSpec { zone: zones[zone].into(), prefix: prefix(n), segment: segment(from) };
            view.wanted.insert(UnitId::new(zones[zone], prefix(n)), spec);
        }
        for (n, zone, owner, cost, granted) in rows {
            let row = CurrentUnit { owner: NodeId(owner), cost, granted_at: Millis(granted), segment: segment(0) };
            view.current.insert(UnitId::new(zones[zone], prefix(n)), row);
        }
        for (n, id, hops, reachable) in routes {
            view.reach.entry(segment(n)).or_default().insert(NodeId(id), SegmentReach { hops, reachable, partly_routed: false });
        }
        for (n, len, zone, pin, forbid) in placements {
            let segment = net(&format!("10.0.{n}.0/{len}")).trunc();
            let zone = zones[zone].to_owned();
            let forbid = vec![NodeId(forbid)];
            view.placements.push(ResolvedPlacement { segment, zone, pin: pin.map(NodeId), forbid });
        }

        let mut ids = BTreeSet::new();
        view.nodes = nodes.into_iter().filter(|node| ids.insert(node.id)).collect();
        view
    }
}

proptest! {
    #[test]
    fn range_planner_proposes_no_more_changes_once_its_plan_is_applied(mut view in views()) {
        apply_and_check(&mut view)?;
        prop_assert_eq!(plan(&view), vec![]);

        // As time passes, there is at most one more plan, and then none.
        for _ in 0..3 {
            view.now.0 += REBALANCE_AFTER_MS;
            apply_and_check(&mut view)?;
        }
        view.now.0 += REBALANCE_AFTER_MS;
        prop_assert_eq!(plan(&view), vec![]);
    }

    #[test]
    fn planner_gives_every_range_a_valid_owner_from_any_starting_assignment(mut view in views()) {
        apply_and_check(&mut view)?;

        let has_possible_owner = |spec: &UnitSpec| view.nodes.iter().any(|n| n.is_eligible() && rank(&view, n, spec).is_some());
        prop_assert_eq!(view.current.keys().collect::<Vec<_>>(), view.wanted.keys().collect::<Vec<_>>());
        for (unit, spec) in &view.wanted {
            let owner = view.current[unit].owner;
            match view.nodes.iter().find(|node| node.id == owner) {
                None => prop_assert!(owner == NodeId::UNASSIGNED && !has_possible_owner(spec), "{} is left to {}", unit, owner),
                Some(node) => prop_assert!(node.is_eligible() && rank(&view, node, spec).is_some()),
            }
        }
    }

    #[test]
    fn node_death_in_a_settled_cluster_moves_no_ranges_of_other_nodes(mut view in views(), dead in 0usize..5) {
        for _ in 0..4 {
            view.now.0 += REBALANCE_AFTER_MS;
            apply_and_check(&mut view)?;
        }

        if let Some(node) = view.nodes.get(dead) {
            let id = node.id;
            let was_alive = node.is_eligible();
            set_alive(&mut view, dead, false);

            for change in plan(&view) {
                let PlanChange::Grant { unit, .. } = change else { panic!("nothing to drop") };
                prop_assert!(was_alive && view.current[&unit].owner == id, "{} moved", unit);
            }
        }
    }
}

fn apply_and_check(view: &mut PlanView) -> Result<(), TestCaseError> {
    let changes = plan(view);
    prop_assert_eq!(&changes, &plan(view), "two leaders would plan differently");
    apply(view, &changes);
    Ok(())
}

/// This test asserts nothing about speed, but prints the times:
/// `QUIRE_LARGE_PLAN=1 cargo test --release -p quire-coordinator planner::tests::large -- --nocapture`.
#[test]
#[allow(clippy::print_stdout, clippy::disallowed_methods)]
fn planner_spreads_thousands_of_ranges_evenly_and_a_node_death_moves_few() {
    let (nodes, segments) =
        if std::env::var_os("QUIRE_LARGE_PLAN").is_some() { (100, 100_000) } else { (20, 2_000) };
    let mut view = PlanView { now: NOW, ..PlanView::default() };
    view.nodes = (1..=nodes).map(|id| node(id, "hq")).collect();
    for n in 0..segments {
        let address = std::net::Ipv4Addr::from(0x0a00_0000 + (n << 8));
        let prefix = IpNet::V4(ipnet::Ipv4Net::new(address, 24).unwrap());
        view.wanted.insert(
            UnitId::new(ANY_ZONE, prefix),
            UnitSpec { zone: ANY_ZONE.into(), prefix, segment: prefix },
        );
        // Every node measured every segment: the worst case for the planner.
        let routes = (1..=nodes)
            .map(|id| (NodeId(id), SegmentReach { hops: Some(1), reachable: true, partly_routed: false }));
        view.reach.insert(prefix, routes.collect());
    }

    let start = std::time::Instant::now();
    let first = plan(&view);
    let planned = start.elapsed();
    apply(&mut view, &first);

    set_alive(&mut view, 0, false);
    let start = std::time::Instant::now();
    let second = plan(&view);
    let taken_over = start.elapsed();

    let mut unit_counts: Vec<usize> = owned(&view);
    unit_counts.sort_unstable();
    println!("{nodes} nodes, {segments} segments: first plan {planned:?}, a death {taken_over:?}");

    assert_eq!(first.len(), segments as usize);
    assert!(unit_counts.last().unwrap() - unit_counts[0] <= 1);
    assert!(second.len() <= *unit_counts.last().unwrap());
}

#[test]
fn node_trying_out_an_update_is_given_an_address_range_that_it_may_own() {
    let mut view = view(1, 3);
    view.nodes[2].witness = true;
    let first = plan(&view);
    apply(&mut view, &first);
    let (unit, owner) = view.current.iter().map(|(unit, row)| (unit.clone(), row.owner)).next().unwrap();
    let idle = NodeId(3 - owner.0);

    assert_eq!(view.trial_units(idle), [&unit]);
    assert!(view.trial_units(NodeId(3)).is_empty());

    let mut changes = Vec::new();
    view.grant_for_trial(&mut changes, idle, &unit);
    assert!(matches!(changes[..], [PlanChange::Grant { node, hand_over: true, .. }] if node == idle));

    view.grant_for_trial(&mut changes, owner, &unit);
    assert_eq!(changes, [], "the unit stays with the node on trial");

    for (pin, forbid) in [(Some(owner), vec![]), (None, vec![idle])] {
        view.placements =
            vec![ResolvedPlacement { segment: net("10.0.0.0/8"), zone: ANY_ZONE.into(), pin, forbid }];
        assert!(view.trial_units(idle).is_empty());
    }
}

#[test]
fn ten_ranges_too_many_are_rebalanced_unless_a_node_has_just_died() {
    let moves = |alive, since| {
        let mut view = view(20, 2);
        settle_and_wait(&mut view);
        view.current.values_mut().filter(|row| row.owner == N2).take(5).for_each(|row| row.owner = N1);
        view.nodes.push(NodeView { alive, since, ..node(3, "hq") });
        plan(&view).len()
    };
    let just_now = Millis(NOW.0 + REBALANCE_AFTER_MS);

    assert_eq!([moves(true, just_now), moves(false, NOW), moves(false, just_now)], [5, 5, 0]);
}
