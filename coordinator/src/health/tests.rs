//! Tests of the decisions for partial faults. The simulation tests them together.

use proptest::prelude::*;
use quire_proto::store::heard::Stall;
use quire_proto::store::member::VotePreference;
use quire_proto::store::{Claim, DeviceRow, Enroll, Heard, Link, ServiceRow, UnitRow};

mod clock_step;
mod steady;

use super::RouteVerdict::{Fails, Works};
use super::overdue::WorkWatch;
use super::weak_points::{SiteGraph, WeakPoint};
use super::*;
use crate::settings::Settings;
use crate::store::rows;
use crate::store::tables::{MemoryTables, Table};

/// Node 1, which leads voters 1 to 3 and learner 4.
struct LeaderFixture {
    health: NodeHealth,
    view: HealthView,
    /// The reports that the other nodes send.
    reports: BTreeMap<u64, HealthReport>,
    now: Millis,
}

impl LeaderFixture {
    fn new() -> LeaderFixture {
        let member = |id| Member {
            id,
            name: format!("n{id}"),
            upstream_certificate_der: "der".into(),
            ..Member::default()
        };
        let meta = Meta {
            cluster_version: quire_proto::CLUSTER_VERSION,
            upstream: Some(Enroll::default()),
            heard: (1..=4).map(|node| Heard { node, ..Heard::default() }).collect(),
            ..Meta::default()
        };
        let view = HealthView {
            me: NodeId(1),
            leader: Some(NodeId(1)),
            has_claim: true,
            voters: [1, 2, 3].map(NodeId).into(),
            members: (1..=4).map(member).collect(),
            meta,
            lags: (2..=4).map(|id| (NodeId(id), 0)).collect(),
            beat_ms: 100,
            ..HealthView::default()
        };

        LeaderFixture { health: NodeHealth::default(), view, reports: BTreeMap::new(), now: Millis(0) }
    }

    /// Advances time by `seconds`; `answers` says which probes succeed. Returns the last hand-over that was due.
    fn run_with(&mut self, seconds: u64, answers: impl Fn(ProbeRoute) -> bool) -> Option<HandoverPlan> {
        let mut due = None;
        for _ in 0..seconds {
            self.now.0 += 1_000;
            for route in self.health.tick(&self.view, self.now) {
                self.health.handle_probe(route, answers(route), self.now);
                let report = self.reports.get(&route.peer.0).cloned().unwrap_or_default();
                self.health.handle_report(route.peer, report, self.now);
            }

            self.health.resign_if_stuck(&self.view, self.now);
            due = self.health.handover_due(&self.view, self.now).or(due);
        }
        due
    }

    /// Like `run_with` while all probes succeed. Returns the hand-over's reason and candidates.
    fn run(&mut self, seconds: u64) -> Option<(HandoverReason, Vec<u64>)> {
        self.run_with(seconds, |_| true)
            .map(|plan| (plan.reason, plan.candidates.iter().map(|id| id.0).collect()))
    }

    fn report_of(&mut self, node: u64) -> &mut HealthReport {
        self.reports.entry(node).or_default()
    }
}

#[test]
fn node_connectivity_comes_from_recent_health_reports_and_is_stable_without_change() {
    let mut leader = LeaderFixture::new();
    let links =
        |leader: &LeaderFixture| leader.health.links(&leader.view.members, &leader.view.meta, leader.now);
    *leader.report_of(2) = HealthReport {
        reachable: vec![1, 99],
        unreachable: vec![3, 4],
        relayed: vec![3],
        ..HealthReport::default()
    };

    leader.run_with(5, |route| route.peer != NodeId(4));
    let before = links(&leader);
    assert_eq!([&before[1].direct[..], &before[1].relayed[..], &before[1].failed[..]], [[0], [2], [3]]);
    assert_eq!(before[0].failed, [3]);

    leader.run_with(60, |route| route.peer != NodeId(4));
    assert_eq!(links(&leader), before);

    leader.view.meta.claim_node = 1;
    leader.view.meta.heard[3].set_stall(Stall::NoPath);
    assert_eq!(links(&leader)[0].lossy, [3]);

    leader.now.0 += 30_000;
    assert_eq!(links(&leader)[1], before[1]);

    leader.health.handle_probe(ProbeRoute { peer: NodeId(2), via: None }, false, leader.now);
    assert!(links(&leader)[1].direct.is_empty(), "a silent node's old report is shown");
}

#[test]
fn leader_without_a_lease_resigns_later_if_it_hears_no_majority() {
    for (lost, seconds_before) in [(4, 3), (3, 7)] {
        let mut leader = LeaderFixture::new();
        leader.view.has_claim = false;
        leader.view.lags.remove(&NodeId(lost));

        leader.run(seconds_before);
        assert!(!leader.health.has_resigned(leader.now));
        leader.run(3);
        assert!(leader.health.has_resigned(leader.now), "without node {lost}");
        leader.run(6);
        assert!(!leader.health.has_resigned(leader.now), "no other node took over");
    }
}

#[test]
fn leader_that_is_the_sole_voter_never_resigns() {
    let mut leader = LeaderFixture::new();
    leader.view.has_claim = false;
    leader.view.voters = [NodeId(1)].into();

    for _ in 0..30 {
        leader.run(1);
        assert!(!leader.health.has_resigned(leader.now));
    }
}

#[test]
fn new_sole_voter_waits_before_transferring_leadership_to_a_preferred_node() {
    let mut leader = LeaderFixture::new();
    leader.view.voters = [NodeId(1)].into();
    leader.view.members[2].set_vote(VotePreference::Prefer);

    assert_eq!(leader.run(7), None);
    assert_eq!(leader.run(3), Some((HandoverReason::NotPreferred, vec![3])));
}

#[test]
fn each_leader_defect_triggers_a_leadership_transfer_with_its_reason_and_candidates() {
    let due = |change: fn(&mut HealthView)| {
        let mut leader = LeaderFixture::new();
        change(&mut leader.view);
        leader.run(10)
    };

    assert_eq!(due(|_| ()), None);
    assert_eq!(due(|view| view.has_unusable_settings = true), Some((HandoverReason::Unfit, vec![2, 3, 4])));

    let disk_full = due(|view| {
        view.members[0].trouble = "the disk is nearly full".into();
        view.members[1].draining = true;
        view.lags.insert(NodeId(3), 5_000);
    });
    assert_eq!(disk_full, Some((HandoverReason::Unfit, vec![4])));

    let uncertified =
        due(|view| view.members[..2].iter_mut().for_each(|node| node.upstream_certificate_der.clear()));
    assert_eq!(uncertified, Some((HandoverReason::NoCertificate, vec![3, 4])));

    assert_eq!(due(|view| view.meta.heard[0].clock_off_ms = 59_000), None);
    let wrong_clock =
        due(|view| view.meta.heard[..2].iter_mut().for_each(|node| node.clock_off_ms = -61_000));
    assert_eq!(wrong_clock, Some((HandoverReason::WrongClock, vec![3, 4])));

    assert_eq!(due(|view| view.meta.link = Some(Link { state: "refused".into(), ..Link::default() })), None);

    let sole_voter = due(|view| {
        view.voters = [NodeId(1)].into();
        view.members[2].set_vote(VotePreference::Prefer);
    });
    assert_eq!(sole_voter, Some((HandoverReason::NotPreferred, vec![3])));

    let link_down = due(|view| {
        view.meta.link = Some(Link { state: "connecting".into(), ..Link::default() });
        view.members[1].draining = true;
        view.members[3].set_vote(VotePreference::Never);
    });
    assert_eq!(link_down, Some((HandoverReason::NoWebAdmin, vec![3, 2])));
}

#[test]
fn leadership_transfer_prefers_a_successor_that_reaches_the_web_admin() {
    for (own, second, third, if_link_down, if_unfit) in [
        (Fails, Fails, Works, Some(3), Some(3)),
        (Works, Fails, Works, None, Some(3)),
        (Fails, Fails, Fails, None, Some(2)),
        (Works, Fails, Fails, None, None),
    ] {
        let others = [(NodeId(2), second), (NodeId(3), third)].into();
        let choice = |reason| {
            HandoverPlan { reason, candidates: vec![NodeId(2), NodeId(3)] }
                .choose(own, &others)
                .map(|id| id.0)
        };

        assert_eq!(
            (choice(HandoverReason::NoWebAdmin), choice(HandoverReason::Unfit)),
            (if_link_down, if_unfit)
        );
    }
}

#[test]
fn unreachable_leader_pulls_results_and_transfers_leadership_after_the_cooldown() {
    let mut leader = LeaderFixture::new();
    (2..=4).for_each(|node| {
        *leader.report_of(node) =
            HealthReport { unreachable: vec![1], reachable: vec![2, 3, 4], ..HealthReport::default() }
    });
    leader.report_of(3).results_waiting_ms = 500;
    leader.report_of(2).handover_ages_ms = vec![45_000, 200_000];

    assert_eq!(leader.run(10), None, "the second pause is a minute");
    assert_eq!(leader.health.nodes_to_pull(&leader.view, leader.now), [NodeId(3)]);

    leader.report_of(2).handover_ages_ms = vec![45_000];
    assert_eq!(leader.run(4), Some((HandoverReason::Unreachable, vec![2, 3, 4])));
}

#[test]
fn peer_stays_reached_through_a_relay_node_while_the_direct_path_flaps() {
    let mut leader = LeaderFixture::new();

    for _ in 0..5 {
        leader.run_with(8, |route| route.peer != NodeId(4) || route.via == Some(NodeId(3)));
        leader.run(20);
        assert_eq!(leader.health.paths.relay_to(NodeId(4)), Some(NodeId(3)));
        assert!(!leader.health.is_held_down(NodeId(4), leader.now));
    }

    leader.run(15);
    assert_eq!(leader.health.paths.relay_to(NodeId(4)), None);
}

#[test]
fn peer_stays_relayed_after_one_failed_direct_probe_unless_it_restarted() {
    for (uptime_ms, relay) in [(3_600_000, Some(NodeId(3))), (500, None)] {
        let mut leader = LeaderFixture::new();
        leader.run(4);
        let direct = ProbeRoute { peer: NodeId(4), via: None };
        leader.health.handle_probe(direct, false, leader.now);

        leader.now.0 += 1_000;
        leader.health.handle_report(
            NodeId(4),
            HealthReport { uptime_ms, ..HealthReport::default() },
            leader.now,
        );
        leader.health.handle_probe(ProbeRoute { via: Some(NodeId(3)), ..direct }, true, leader.now);
        leader.run(25);

        assert_eq!(leader.health.paths.relay_to(NodeId(4)), relay, "after an uptime of {uptime_ms} ms");
    }
}

#[test]
fn leader_detects_stalled_nodes_and_holds_one_down_longer_if_it_stalls_again() {
    let mut leader = LeaderFixture::new();

    for is_held_after_30_s in [false, true] {
        leader.report_of(2).has_unusable_settings = true;
        leader.report_of(3).results_waiting_ms = 20_000;
        let handover = leader.run_with(20, |route| route.peer != NodeId(4));
        assert_eq!(handover, None, "no other node is known to reach the fourth");
        let stalls = [1, 2, 3, 4].map(|node| leader.health.stall_of(NodeId(node)));
        assert_eq!(stalls, [Stall::None, Stall::Settings, Stall::Results, Stall::NoPath]);

        leader.reports.clear();
        leader.run(30);
        assert_eq!(leader.health.is_held_down(NodeId(2), leader.now), is_held_after_30_s);
    }

    leader.view.meta.heard[..3].iter_mut().for_each(|heard| heard.acked = 9);
    leader.run(20);
    assert_eq!([3, 4].map(|node| leader.health.stall_of(NodeId(node))), [Stall::None, Stall::Log]);
}

#[test]
fn printer_with_neither_a_reading_nor_a_failed_poll_is_reported_overdue() {
    const HOUR: u64 = 3_600_000;
    let leader = LeaderFixture::new();
    let mut tables = MemoryTables::default();
    let meta = Meta { claim_renewed_at_ms: 10 * HOUR, served_ms: 10 * HOUR, ..leader.view.meta.clone() };
    tables.change(|tables| {
        rows::put_meta(tables, &meta);
        tables.put(Table::Units, b"unit", &UnitRow { devices: 3, ..UnitRow::default() });
        tables.put(Table::Units, b"owned", &UnitRow { node: 1, ..UnitRow::default() });
        tables.put(Table::Service, b"unit", &ServiceRow { served_ms: 10 * HOUR, ..ServiceRow::default() });
        for (id, hour, misses, unit) in
            [("late", 7, 0, "unit"), ("read", 9, 0, "unit"), ("off", 1, 1, "unit"), ("usb", 1, 0, "")]
        {
            let unit = unit.to_owned();
            let address = "10.0.0.1:161".to_owned();
            tables.put(
                Table::Devices,
                id.as_bytes(),
                &DeviceRow { unit, address, misses, served_mark_ms: hour * HOUR, ..DeviceRow::default() },
            );
        }
    });

    let settings = Settings::parse("metering.every = \"1h\"").unwrap();
    let mut watch = WorkWatch::default();
    watch.scan(&tables, &Settings::parse("metering.every = \"4h\"").unwrap(), Millis(0)).unwrap();
    let mut claim_at = |hour, meta: &Meta| {
        let mut claim = Claim::default();
        watch.scan(&tables, &settings, Millis(hour * HOUR)).unwrap();
        watch.amend_claim(&mut claim, &leader.health, &[], meta, leader.now);
        claim
    };

    assert_eq!(
        claim_at(1, &meta).overdue.unwrap().what,
        "1 address range has no node",
        "the interval was longer until now"
    );
    assert_eq!(
        claim_at(4, &meta).overdue.unwrap().what,
        "1 printer was not read in time; 1 address range has no node"
    );

    // Neither a network's own rate nor the night in its time zone is a node's fault.
    for (key, is_late) in
        [("name = 'Plant'", true), ("rate = 20", false), ("time_zone = 'America/Chicago'", false)]
    {
        let text = format!(
            "discovery.segments = [{{ prefix = '10.0.0.0/24', {key} }}]\nmetering.hours = '07:00-19:00'"
        );
        let mut watch = WorkWatch::default();
        watch.scan(&tables, &Settings::parse(&text).unwrap(), Millis(0)).unwrap();

        let mut claim = Claim::default();
        watch.amend_claim(&mut claim, &leader.health, &[], &meta, leader.now);
        assert_eq!(claim.overdue.unwrap().what.contains("not read in time"), is_late, "{key}");
    }
}

#[test]
fn configured_range_without_an_owner_is_reported_overdue_even_without_printers() {
    let settings = Settings::parse("discovery.segments = [\"10.1.0.0/24\"]").unwrap();
    let overdue = |configured_owner: u64, discovered_owner: u64| {
        let leader = LeaderFixture::new();
        let mut tables = MemoryTables::default();
        tables.change(|tables| {
            for (segment, node) in [("10.1.0.0/24", configured_owner), ("10.2.0.0/24", discovered_owner)] {
                let unit = UnitRow { segment: segment.into(), node, ..UnitRow::default() };
                tables.put(Table::Units, segment.as_bytes(), &unit);
            }
        });

        let mut watch = WorkWatch::default();
        let mut claim = Claim::default();
        watch.scan(&tables, &settings, Millis(0)).unwrap();
        watch.amend_claim(&mut claim, &leader.health, &[], &leader.view.meta, leader.now);
        claim.overdue.unwrap_or_default().what
    };

    assert_eq!(overdue(0, 1), "1 address range has no node");
    assert_eq!(overdue(0, 0), "2 address ranges have no node");
    assert_eq!(overdue(1, 0), "", "only a router has reported the unowned range");
}

#[test]
fn uploads_are_overdue_if_the_upstream_link_is_up_and_nothing_is_acknowledged() {
    for (state, is_overdue) in [("connected", true), ("connecting", false)] {
        let leader = LeaderFixture::new();
        let mut tables = MemoryTables::default();
        let meta = Meta {
            outbox_next: 9,
            link: Some(Link { state: state.into(), ..Link::default() }),
            ..leader.view.meta
        };
        tables.change(|tables| rows::put_meta(tables, &meta));

        let settings = Settings::default();
        let mut watch = WorkWatch::default();
        let mut claim = Claim::default();
        (0..600).for_each(|second| watch.scan(&tables, &settings, Millis(second * 1_000)).unwrap());
        watch.amend_claim(&mut claim, &leader.health, &[], &meta, leader.now);

        assert_eq!(claim.overdue.is_some(), is_overdue);
    }
}

#[test]
fn single_point_of_failure_analysis_counts_relayed_paths_as_redundancy() {
    let weak_points = |links: &[(u64, u64)], uploaders: &[u64]| {
        let links = links.iter().map(|&(one, other)| (NodeId(one), NodeId(other))).collect();
        let uploaders = uploaders.iter().copied().map(NodeId).collect();
        SiteGraph {
            nodes: [1, 2, 3, 4].map(NodeId).into(),
            voters: [1, 2, 3].map(NodeId).into(),
            links,
            uploaders,
        }
        .weak_points()
    };
    let one = NodeId(1);
    let two = NodeId(2);

    assert_eq!(weak_points(&[(1, 2), (1, 3), (2, 3)], &[1, 2]), []);
    assert_eq!(weak_points(&[(1, 2), (1, 3)], &[1, 2]), [WeakPoint::Node(one)]);
    assert_eq!(weak_points(&[(1, 2), (1, 3), (2, 4), (3, 4)], &[1, 2]), []);
    assert_eq!(
        weak_points(&[(1, 2), (1, 3)], &[2]),
        [WeakPoint::Node(one), WeakPoint::Node(two), WeakPoint::Link(one, two), WeakPoint::Uplink(two)]
    );
}

/// The shares for pairs of a node's demand and whether it owns units.
fn shares_for(nodes: &[(f64, bool)]) -> Vec<f64> {
    let requests: Vec<_> =
        nodes.iter().map(|&(demand, owns_units)| rate::ShareRequest { demand, owns_units }).collect();
    rate::fair_shares(&requests)
}

#[test]
fn packet_rate_budget_is_shared_among_nodes_by_their_demand() {
    let percent = |nodes: &[(f64, bool)]| {
        Vec::from_iter(shares_for(nodes).iter().map(|share| (share * 100.0).round() as u32))
    };
    assert_eq!(percent(&[(0.0, true), (0.0, false), (0.0, false)]), [97, 2, 2]);
    assert_eq!(percent(&[(0.0, true), (0.2, true), (0.1, true)]), [33, 33, 33]);
    assert_eq!(percent(&[(1.0, true), (0.2, true), (1.0, true)]), [40, 20, 40]);

    let mut meter = rate::DemandMeter::default();
    let demands =
        [(1, 0), (2, 9), (3, 59)].map(|(second, sent)| meter.measure(sent, 0.5, 100, Millis(second * 1_000)));
    assert_eq!(demands, [0, 160, rate::WHOLE_RATE]);
}

proptest! {
    #[test]
    fn demand_based_packet_rate_shares_are_positive_and_add_up_to_the_whole_rate(nodes in prop::collection::vec((0.0..=1.0, any::<bool>()), 1..20)) {
        let shares = shares_for(&nodes);
        prop_assert!((shares.iter().sum::<f64>() - 1.0).abs() < 1e-9 && shares.iter().all(|share| *share > 0.0));
    }
}

#[test]
fn node_whose_work_is_stuck_loses_its_address_ranges_and_its_lead() {
    let mut leader = LeaderFixture::new();
    assert_eq!(leader.run(10), None);

    leader.report_of(2).is_work_stuck = true;
    assert_eq!(leader.run(10), None);
    leader.health.set_work_stuck(true);
    assert_eq!(leader.run(10), Some((HandoverReason::Stuck, vec![3, 4])));

    let is_held_down = [1, 2, 3].map(|node| leader.health.is_held_down(NodeId(node), leader.now));
    assert_eq!(is_held_down, [true, true, false]);
}

#[test]
fn nodes_that_are_stuck_in_turn_do_not_pass_the_lead_back_and_forth() {
    let mut leader = LeaderFixture::new();
    leader.report_of(2).is_work_stuck = true;
    leader.run(10);
    leader.report_of(2).is_work_stuck = false;
    leader.health.set_work_stuck(true);
    assert_eq!(leader.run(10), Some((HandoverReason::Stuck, vec![3, 4])));

    leader.health.begin_handover(HandoverReason::Stuck, NodeId(3), leader.now);
    assert_eq!(leader.run(25), None);
    assert_eq!(leader.run(15), Some((HandoverReason::Stuck, vec![2, 3, 4])));
}
