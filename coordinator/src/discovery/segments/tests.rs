//! Tests of found segments: reports, decisions and expiry in the tables, and their evaluation against the
//! settings.

use std::cell::Cell;

use bytes::Bytes;
use quire_proto::CLUSTER_VERSION;
use quire_proto::id::{Millis, NodeId};
use quire_proto::store::command::Kind;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{
    AuditRow, Bootstrap, Command, DecideSegment, Join, Member, PutSettings, RemoveMember, ReportExploration,
    RouterReport, RouterTrial, TokenRow,
};

use super::*;
use crate::discovery::routers::MAX_SEGMENTS;
use crate::network::topology::SegmentReach;
use crate::settings::Settings;
use crate::state;
use crate::store::tables::{MemoryTables, Overlay, RawRow, Table};

struct World {
    tables: MemoryTables,
    index: u64,
}

impl World {
    /// Two nodes, 2 and 3, in the zones hq and plant.
    fn new() -> World {
        let mut world = World { tables: MemoryTables::default(), index: 0 };
        let cluster_version = CLUSTER_VERSION;
        world.apply(Kind::Bootstrap(Bootstrap {
            cluster_id: vec![7; 16].into(),
            first: Some(Member {
                id: 1,
                name: "n1".into(),
                zone: "hq".into(),
                cluster_version,
                ..Member::default()
            }),
            ..Bootstrap::default()
        }));

        for (name, zone) in [("n2", "hq"), ("n3", "plant")] {
            let token = TokenRow { id: name.into(), expires_at_ms: u64::MAX, ..TokenRow::default() };
            world.tables.change(|tables| tables.put(Table::Tokens, name.as_bytes(), &token));

            let member = Member {
                address: name.to_owned(),
                name: name.to_owned(),
                zone: zone.to_owned(),
                cluster_version,
                ..Member::default()
            };
            let join = Join { token_id: name.to_owned(), member: Some(member), ..Join::default() };
            assert_eq!(world.apply(Kind::Join(join)), Answer::Node(world.index));
        }
        world
    }

    fn apply(&mut self, kind: Kind) -> Answer {
        self.apply_at(1_000 * (self.index + 1), 0, kind)
    }

    /// `at_ms` is the proposer's time, and `led_at_ms` the leader's.
    fn apply_at(&mut self, at_ms: u64, led_at_ms: u64, kind: Kind) -> Answer {
        self.index += 1;
        let command = Command { at_ms, led_at_ms, kind: Some(kind), ..Command::default() };
        let outcome = self.tables.change(|tables| state::apply(tables, self.index, &command));
        outcome.unwrap().result.unwrap()
    }

    fn report(&mut self, node: u64, segments: &[FoundSegment]) {
        let report = ReportExploration { node, segments: segments.to_vec(), ..ReportExploration::default() };
        assert_eq!(self.apply(Kind::ReportExploration(report)), Answer::Done(true));
    }

    fn decide(&mut self, prefix: &str, zone: &str, decision: &str) -> Answer {
        self.apply(Kind::DecideSegment(DecideSegment {
            prefix: prefix.into(),
            zone: zone.into(),
            decision: decision.into(),
            by: "operator".into(),
            confirm_large: false,
            from_web_admin: false,
        }))
    }

    /// Zone, prefix and state of each segment.
    fn states(&self, discovery: &DiscoverySettings) -> Vec<(String, String, SegmentState)> {
        let rows = rows::segments(&self.tables).unwrap();
        let evaluated = evaluate(&rows, discovery, &ReachMap::new(), &NodeZones::new());
        evaluated
            .iter()
            .map(|(row, evaluated)| (row.zone.clone(), row.prefix.clone(), evaluated.state))
            .collect()
    }

    /// State and verdict of each segment.
    fn reasons(&self, discovery: &DiscoverySettings) -> Vec<(SegmentState, SegmentVerdict)> {
        let rows = rows::segments(&self.tables).unwrap();
        let evaluated = evaluate(&rows, discovery, &ReachMap::new(), &NodeZones::new());
        evaluated.into_iter().map(|(_, evaluated)| (evaluated.state, evaluated.verdict)).collect()
    }

    fn warnings(&self, settings: &str) -> Vec<String> {
        let found = warnings(&rows::segments(&self.tables).unwrap(), &discovery(settings));
        found.iter().map(ToString::to_string).collect()
    }
}

fn found(prefix: &str, hops: u32) -> FoundSegment {
    let chain = (0..hops).map(|n| format!("10.0.0.{n}")).collect();
    FoundSegment { prefix: prefix.into(), hops, chain, seen_at_ms: 5, ..FoundSegment::default() }
}

fn discovery(text: &str) -> DiscoverySettings {
    Settings::parse(&format!("[discovery]\n{text}")).unwrap().discovery
}

fn rejected(answer: Answer) -> String {
    match answer {
        Answer::Rejected(why) => why,
        other => panic!("not refused: {other:?}"),
    }
}

#[test]
fn operator_decisions_on_discovered_subnets_override_the_discovery_settings() {
    use SegmentState::{Automatic, Proposed};
    let mut world = World::new();
    world.report(2, &[found("10.1.0.0/24", 1), found("8.8.0.0/24", 1), found("10.9.0.0/24", 3)]);
    world.report(3, &[found("10.1.0.0/24", 0)]);
    let private = discovery("hops = 2");
    let owned = |states: &[(&str, &str, SegmentState)]| {
        states
            .iter()
            .map(|(zone, prefix, state)| ((*zone).into(), (*prefix).into(), *state))
            .collect::<Vec<_>>()
    };

    assert_eq!(
        world.states(&private),
        owned(&[
            ("hq", "10.1.0.0/24", Automatic),
            ("hq", "10.9.0.0/24", Proposed),
            ("hq", "8.8.0.0/24", Proposed),
            ("plant", "10.1.0.0/24", Automatic),
        ])
    );
    assert!(
        world.states(&discovery("hops = 2\naccept = \"ask\"")).iter().all(|(.., state)| *state == Proposed)
    );
    assert!(world.states(&discovery("rate = 1")).iter().all(|(.., state)| *state == Proposed), "no hops");
    assert_eq!(
        world.states(&discovery("hops = 3\naccept = \"all\"")).iter().filter(|s| s.2 == Automatic).count(),
        4
    );

    assert_eq!(
        world.decide("8.8.0.0/24", "", ACCEPTED),
        Answer::Changes("accepted network 8.8.0.0/24 in zone hq".into())
    );
    world.decide("10.1.0.0/24", "plant", REFUSED);
    let rows = rows::segments(&world.tables).unwrap();
    let selection = select(&rows, &private, &ReachMap::new(), &NodeZones::new());
    let names = |segments: &[Segment]| {
        segments.iter().map(|s| format!("{}:{}", s.zone, s.prefix)).collect::<Vec<_>>()
    };
    assert_eq!(names(&selection.search), ["hq:10.1.0.0/24", "hq:8.8.0.0/24"]);
    assert_eq!(names(&selection.refused), ["plant:10.1.0.0/24"]);

    // A later report does not change a decision, but a reset does.
    world.report(3, &[found("10.1.0.0/24", 1)]);
    assert_eq!(world.states(&private)[3].2, SegmentState::Refused);
    world.decide("10.1.0.0/24", "", "");
    assert_eq!(world.states(&private)[3].2, Automatic);

    let audit: Vec<AuditRow> = world.tables.all(Table::Audit, &[]).unwrap();
    assert!(audit.iter().any(|row| row.what == "refused network 10.1.0.0/24 in zone plant"), "{audit:?}");
}

#[test]
fn discovered_subnet_is_accepted_or_not_with_the_highest_precedence_reason() {
    use SegmentState::{Accepted, Automatic, Proposed, Refused};
    let mut world = World::new();
    world.report(2, &[found("10.1.0.0/24", 1), found("10.2.0.0/16", 1), found("10.2.3.0/24", 3)]);
    let silent = FoundSegment { at_least: true, ..found("8.8.8.0/24", 1) };
    world.report(2, &[silent]);

    assert_eq!(
        world.reasons(&discovery("hops = 2")),
        [
            (Automatic, SegmentVerdict::Accepted),
            (Automatic, SegmentVerdict::Accepted),
            (Proposed, SegmentVerdict::TooFar),
            (Proposed, SegmentVerdict::DistanceUnknown),
        ]
    );

    let named = discovery("segments = [\"8.8.0.0/16\", \"10.2.0.0/16\"]\nexclude = [\"10.1.0.0/16\"]");
    world.decide("10.1.0.0/24", "", ACCEPTED);
    world.decide("10.2.0.0/16", "", REFUSED);
    assert_eq!(
        world.reasons(&named),
        [
            (Accepted, SegmentVerdict::Excluded),
            (Refused, SegmentVerdict::Refused),
            (Proposed, SegmentVerdict::Refused),
            (Automatic, SegmentVerdict::Named),
        ]
    );

    let exclude = vec!["10.1.0.0/25".to_owned(), "10.1.0.128/25".to_owned()];
    world.apply(Kind::PutSettings(PutSettings { exclude, ..PutSettings::default() }));
    assert!(rejected(world.decide("10.1.0.0/24", "", ACCEPTED)).contains("exclude 10.1.0.0/24"));
}

#[test]
fn settings_that_leave_out_a_found_network_cause_a_warning() {
    let mut world = World::new();
    world.report(2, &[found("10.1.0.0/24", 1), found("10.2.0.0/24", 1), found("10.3.0.0/24", 1)]);
    world.report(3, &[found("10.1.0.0/24", 1), found("10.2.0.0/24", 1)]);

    let everywhere = "segments = [\"10.0.0.0/12\"]";
    assert_eq!(
        world.warnings(everywhere),
        [
            "10.1.0.0/24 and 1 more are in zones hq and plant, and only one of them is searched: name the zone of \
          each, unless it is the same network"
        ]
    );
    let reasons = [SegmentVerdict::NamedOnce, SegmentVerdict::NamedOnce, SegmentVerdict::Named];
    let evaluated = world.reasons(&discovery(everywhere));
    assert_eq!(evaluated.iter().map(|(_, verdict)| *verdict).take(3).collect::<Vec<_>>(), reasons);

    let zoned = |zones: &[&str]| {
        let zoned = zones.iter().map(|zone| format!("{{ prefix = \"10.1.0.0/24\", zone = \"{zone}\" }}"));
        format!("segments = [\"10.0.0.0/15\", {}]", zoned.collect::<Vec<_>>().join(", "))
    };
    assert!(world.warnings(&zoned(&["hq"]))[0].starts_with("10.1.0.0/24 is in zones"), "plant's is left out");
    assert!(world.warnings(&zoned(&["hq", "plant"])).is_empty());
    assert!(world.warnings("hops = 2").is_empty());

    world.decide("10.1.0.0/24", "plant", REFUSED);
    let messages = world.warnings("segments = [\"10.1.0.0/25\"]");
    assert_eq!(messages.len(), 1, "{messages:?}");
    assert!(
        messages[0].starts_with("10.1.0.0/25 is not searched in zone plant, where 10.1.0.0/24 was refused")
    );
}

#[test]
fn accepting_or_refusing_a_subnet_fails_if_it_is_unknown_or_the_request_invalid() {
    let mut world = World::new();
    world.report(2, &[found("10.0.0.0/8", 1)]);

    assert!(rejected(world.decide("10.7.0.0/24", "", ACCEPTED)).contains("no node found 10.7.0.0/24"));
    assert!(rejected(world.decide("10.0.0.0/8", "plant", REFUSED)).contains("in zone plant"));
    assert!(rejected(world.decide("10.0.0.0/8", "", ACCEPTED)).contains("--confirm-large"));
    assert!(rejected(world.decide("10.0.0.0/8", "", "maybe")).contains("maybe"));
    assert!(rejected(world.decide("x", "", ACCEPTED)).contains("not a prefix"));
}

#[test]
fn segment_behind_a_silent_router_is_searched_once_its_own_zone_has_measured_it() {
    let mut world = World::new();
    let silent = FoundSegment { at_least: true, ..found("10.3.0.0/24", 1) };
    world.report(2, &[silent]);
    let rows = rows::segments(&world.tables).unwrap();
    let zones = zones(&rows::members(&world.tables).unwrap());
    let evaluate_with = |reach: &ReachMap| evaluate(&rows, &discovery("hops = 2"), reach, &zones).remove(0).1;

    let unknown = evaluate_with(&ReachMap::new());
    assert_eq!((unknown.state, unknown.verdict), (SegmentState::Proposed, SegmentVerdict::DistanceUnknown));
    assert_eq!((unknown.hops, unknown.at_least), (None, Some(1)), "a lower bound is not a distance");

    let measured_by = |node, hops| {
        let path = SegmentReach { hops: Some(hops), reachable: true, partly_routed: false };
        ReachMap::from([("10.3.0.0/24".parse().unwrap(), [(NodeId(node), path)].into())])
    };
    let measured = |hops| measured_by(2, hops);
    assert_eq!(
        (evaluate_with(&measured(2)).state, evaluate_with(&measured(2)).hops),
        (SegmentState::Automatic, Some(2))
    );
    assert_eq!(
        (evaluate_with(&measured(3)).state, evaluate_with(&measured(3)).verdict),
        (SegmentState::Proposed, SegmentVerdict::TooFar)
    );
    assert_eq!(
        evaluate_with(&measured_by(3, 0)).state,
        SegmentState::Proposed,
        "the same prefix in another zone is another network"
    );
}

#[test]
fn undecided_discovered_subnet_is_deleted_when_no_node_has_a_path_to_it() {
    let mut world = World::new();
    world.report(2, &[found("10.1.0.0/24", 1), found("10.2.0.0/24", 1), found("10.3.0.0/24", 1)]);
    world.report(1, &[found("10.2.0.0/24", 2)]);
    world.decide("10.3.0.0/24", "", REFUSED);

    let again = FoundSegment { seen_at_ms: 99, ..found("10.1.0.0/24", 1) };
    let report = ReportExploration {
        node: 2,
        segments: vec![again],
        forget_before_ms: 50,
        ..ReportExploration::default()
    };
    world.apply(Kind::ReportExploration(report));

    let left = |world: &World| {
        let rows = rows::segments(&world.tables).unwrap();
        rows.into_iter().map(|row| (row.prefix, row.ways.len())).collect::<Vec<_>>()
    };
    let rows = |rows: &[(&str, usize)]| rows.iter().map(|(p, n)| ((*p).to_owned(), *n)).collect::<Vec<_>>();
    assert_eq!(left(&world), rows(&[("10.1.0.0/24", 1), ("10.2.0.0/24", 1), ("10.3.0.0/24", 0)]));

    world.apply(Kind::RemoveMember(RemoveMember { id: 2, by: "operator".into() }));
    assert_eq!(
        left(&world),
        rows(&[("10.2.0.0/24", 1), ("10.3.0.0/24", 0)]),
        "a refusal outlives its finder"
    );
}

#[test]
fn stored_discovered_routers_are_capped_per_zone() {
    let mut world = World::new();
    let router = |n: u32| RouterReport {
        address: std::net::Ipv4Addr::from(0x0a00_0000 + n).to_string(),
        asked_at_ms: 7,
        ..RouterReport::default()
    };
    let routers: Vec<RouterReport> = (0..300).map(router).collect();

    for node in [2, 3] {
        let report = ReportExploration { node, routers: routers.clone(), ..ReportExploration::default() };
        world.apply(Kind::ReportExploration(report));
    }

    let rows = rows::routers(&world.tables).unwrap();
    assert_eq!(rows.iter().filter(|row| row.zone == "hq").count(), crate::discovery::routers::MAX_ROUTERS);
    assert_eq!(rows.iter().filter(|row| row.zone == "plant").count(), crate::discovery::routers::MAX_ROUTERS);
}

/// Counts the segment rows that range scans return.
struct CountingTables<'t> {
    inner: &'t MemoryTables,
    segment_rows: Cell<usize>,
}

impl TableRead for CountingTables<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, TableError> {
        self.inner.get(table, key)
    }

    fn between(&self, table: Table, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<RawRow>, TableError> {
        let rows = self.inner.between(table, from, to, limit)?;
        if table == Table::Segments {
            self.segment_rows.set(self.segment_rows.get() + rows.len());
        }
        Ok(rows)
    }
}

#[test]
fn subnets_from_routers_are_stored_up_to_the_limit_with_one_table_scan() {
    let mut world = World::new();
    let segment = |n: usize| found(&format!("10.{}.{}.0/24", n / 256, n % 256), 1);
    let segments: Vec<FoundSegment> = (0..MAX_SEGMENTS + 9).map(segment).collect();
    let (first, last) = segments.split_at(MAX_SEGMENTS - 9);
    world.report(2, first);

    let tables = CountingTables { inner: &world.tables, segment_rows: Cell::new(0) };
    let mut overlay = Overlay::new(&tables);
    let more = ReportExploration { node: 2, segments: last.to_vec(), ..ReportExploration::default() };
    assert_eq!(apply_report(&mut overlay, 99, 99_000, &more).unwrap(), Answer::Done(true));

    let scanned = tables.segment_rows.get();
    assert!(scanned < 2 * MAX_SEGMENTS, "{scanned} rows for {} segments", last.len());
    assert_eq!(rows::segments(&overlay).unwrap().len(), MAX_SEGMENTS);
}

#[test]
fn stored_router_data_round_trips_and_survives_an_unanswered_query() {
    let view = RouterView {
        forwarding: Some(true),
        addresses: ["10.0.0.1", "fd00::1"].map(|ip| ip.parse().unwrap()).into(),
        attached: ["10.0.0.0/24".parse().unwrap(), "fd00::/64".parse().unwrap()].into(),
        routes: [
            ("0.0.0.0/0".parse().unwrap(), "10.0.0.254".parse().unwrap()),
            ("10.5.0.0/16".parse().unwrap(), "10.0.0.254".parse().unwrap()),
        ]
        .into(),
        adjacent: ["10.0.0.9".parse().unwrap()].into(),
        neighbours: ["10.0.0.77", "fd00::77"].map(|ip| ip.parse().unwrap()).into(),
    };
    assert_eq!(to_view(&from_view(&view)), view);

    let mut world = World::new();
    let answered =
        RouterReport { address: "10.0.0.1".into(), view: Some(from_view(&view)), ..RouterReport::default() };
    let silent = RouterReport { view: None, refusal: "user x: unknown user".into(), ..answered.clone() };
    for report in [answered, silent] {
        let report = ReportExploration { node: 2, routers: vec![report], ..ReportExploration::default() };
        world.apply(Kind::ReportExploration(report));
    }

    let prefix = "10.0.0.0/24".parse().unwrap();
    let live_in = |zone| live_addresses(&world.tables, zone, prefix).unwrap();
    assert_eq!(live_in("hq"), ["10.0.0.77".parse().unwrap()].into());
    assert!(live_in("plant").is_empty(), "another network");

    let rows = rows::routers(&world.tables).unwrap();
    let routers: BTreeSet<IpAddr> = router_addresses(&rows, "hq", 4_000).collect();
    assert_eq!(router_addresses(&rows, "hq", 4_001).count(), 0, "it was replaced long ago");
    assert_eq!(routers, ["10.0.0.1", "fd00::1"].map(|ip| ip.parse().unwrap()).into());
    assert_eq!(Millis(rows[0].answered_at_ms), Millis(4_000), "the answer, not the silence");
}

#[test]
fn snmpv3_users_are_tried_at_a_router_once_per_zone_and_round() {
    let mut world = World::new();
    let trial = |node, round_ms, settings_index| {
        let address = "10.0.0.1".to_owned();
        Kind::RouterTrial(RouterTrial { node, address, round_ms, settings_index, ..RouterTrial::default() })
    };

    assert_eq!(world.apply(trial(1, 50, 0)), Answer::Done(true));
    let again = world.apply(trial(2, 50, 0));
    assert!(matches!(&again, Answer::Rejected(why) if why.contains("in this round")), "{again:?}");
    assert_eq!(world.apply(trial(3, 50, 0)), Answer::Done(true), "in another zone it is another router");

    assert!(
        matches!(world.apply(trial(2, 60, 9)), Answer::Rejected(_)),
        "under settings that are not in force"
    );

    let heard = RouterReport { address: "10.0.0.1".into(), asked_at_ms: 55, ..RouterReport::default() };
    let report = ReportExploration { node: 1, routers: vec![heard], ..ReportExploration::default() };
    assert_eq!(world.apply(Kind::ReportExploration(report)), Answer::Done(true));
    assert!(matches!(world.apply(trial(2, 50, 0)), Answer::Rejected(_)), "its answer does not change that");

    assert_eq!(world.apply(trial(2, 60, 0)), Answer::Done(true), "in the next round");
    assert!(matches!(world.apply(trial(9, 70, 0)), Answer::Rejected(_)), "node 9 is not a member");

    assert_eq!(world.apply(trial(1, u64::MAX, 0)), Answer::Done(true));
    assert_eq!(
        world.apply(trial(2, u64::MAX, 0)),
        Answer::Done(true),
        "a clock that is ahead blocks no other node"
    );
}

#[test]
fn router_rows_use_the_leaders_clock_and_a_future_time_blocks_no_snmpv3_attempt() {
    let mut world = World::new();
    let now = 1_000 * rows::DAY_MS;
    let mut tries = |led_at_ms, round_ms| {
        let address = "10.0.0.1".to_owned();
        let trial = RouterTrial { node: 1, address, round_ms, ..RouterTrial::default() };
        world.apply_at(led_at_ms, led_at_ms, Kind::RouterTrial(trial)) == Answer::Done(true)
    };
    let tomorrow = now + rows::DAY_MS;
    assert_eq!([tries(tomorrow, tomorrow), tries(now, now), tries(now + 9, now)], [true, true, false]);

    let view = Some(Surroundings::default());
    let router = RouterReport { address: "10.0.0.1".into(), view, ..RouterReport::default() };
    let report = ReportExploration { node: 1, routers: vec![router], ..ReportExploration::default() };
    world.apply_at(tomorrow, now, Kind::ReportExploration(report));
    assert_eq!(rows::routers(&world.tables).unwrap()[0].answered_at_ms, now);
}
