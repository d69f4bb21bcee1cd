//! Tests of how the collector follows settings, including unreadable ones, and its devices' units.

use quire_coordinator::discovery::segments;
use quire_proto::store::{DecideSegment, FoundSegment, Member, Meta, PutSettings, ReportExploration};

use super::*;

/// As where a later release applied them, and this node was started since: it knows no exclusions.
#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_started_before_settings_were_read() {
    let text = settings("127.77.12.0/28", 10161, "");
    let mut world = Fixture::new("127.77.12.0/28", &text).await;
    let (known, _) = world.cluster.seal_settings(&text, "test").unwrap();
    let later = PutSettings { toml: format!("{}\n[later]\n", known.toml), ..known.clone() };
    let reporter = world.commit();
    let mut collector = world.collector(reporter).await;
    let mut standing = world.cluster.watch_status();
    standing.wait_for(|now| now.quorum).await.unwrap();
    // What was in force stays where the next cannot be read.
    for (settings, may_start) in [(later.clone(), false), (known, true), (later, true)] {
        world.propose(Kind::PutSettings(settings)).await;
        collector.sync().unwrap();
        collector.start_due();
        assert_eq!((collector.may_start(), !collector.sweeps.is_empty()), (may_start, may_start));
    }
    drop(collector);
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_not_heard_sends_a_tenth() {
    let mut world = Fixture::new("127.77.13.0/28", &settings("127.77.13.0/28", 10161, "rate = 500")).await;
    let reporter = world.commit();
    let mut collector = world.collector(reporter).await;
    collector.sync().unwrap();
    assert_eq!(collector.interval, Some(Duration::from_millis(2)), "the only member has all of it");
    let zone = world.cluster.me().zone.clone();
    let members = [1, 2].map(|id| Member { id, zone: zone.clone(), ..Member::default() });
    let times = (clock::monotonic_millis(), clock::now());
    collector.share.handle_tables(&members, &Meta::default(), (1, &zone), times);
    // As the collector's loop does it, where nothing is applied.
    collector.update_rate_limit();
    assert_eq!(collector.interval, Some(Duration::from_millis(20)));
    drop(collector);
    world.end().await;
}

/// Units are cut anew when prefixes, zones or found segments change; rows name the unit of the last reading until the
/// next one.
#[tokio::test(flavor = "multi_thread")]
async fn a_device_is_followed_by_whoever_has_its_address_now() {
    const AT: &str = "127.77.9.9:10161";
    let mut world = Fixture::new("127.77.9.0/28", &settings("127.77.9.0/28", 10161, "")).await;
    known_device(&world, AT, "", None).await;
    let reporter = world.commit();
    world.until("known and swept", finished).await;
    let mut collector = world.collector(reporter).await;
    collector.sync().unwrap();
    let mine = world.cluster.me().zone.clone();
    let (mut last, claim) = (world.unit.clone(), rows::meta(&world.cluster.view()).unwrap().claim_epoch);
    for (zone, prefix, is_there) in [
        ("any", "127.77.9.0/28", true),
        ("any", "127.77.9.0/24", true),
        ("any", "127.77.9.8/29", true),
        ("any", "127.77.9.0/29", false),
        (&mine, "127.77.9.0/24", true),
        ("elsewhere", "127.77.9.0/24", false),
        ("any", "127.77.9.9/32", true),
    ] {
        let unit = UnitId::new(zone, prefix.parse().unwrap());
        // Another zone's unit is another node's.
        let node = if zone == "elsewhere" { 9 } else { 1 };
        let grant = Grant {
            unit: unit.to_string(),
            node,
            zone: zone.into(),
            prefix: prefix.into(),
            segment: prefix.into(),
            ..Grant::default()
        };
        let drop_units = if last == unit { vec![] } else { vec![last.to_string()] };
        world.propose(Kind::Plan(Plan { claim, grants: vec![grant], drop_units })).await;
        collector.sync().unwrap();
        let expected: Vec<(&UnitId, usize)> = is_there.then_some((&unit, 1)).into_iter().collect();
        assert_eq!(Vec::from_iter(collector.scheduler.devices_by_unit()), expected, "{unit}");
        last = unit;
    }
    drop(collector);
    world.end().await;
}

/// A device in an IPv6 unit that is small enough to sweep, and who has it.
async fn in_small_unit() -> (Fixture, Collector) {
    let mut world = Fixture::new("fd00::/120", &settings("fd00::/120", 10161, "")).await;
    known_device(&world, "[fd00::7]:10161", "", None).await;
    let reporter = world.commit();
    world.until("known and swept", finished).await;
    let collector = world.collector(reporter).await;
    (world, collector)
}

/// Smaller IPv6 units lie inside one that is too large to sweep.
#[tokio::test(flavor = "multi_thread")]
async fn the_devices_of_a_dropped_unit_are_those_of_the_unit_around_it() {
    let (world, mut collector) = in_small_unit().await;
    world.grant(9, false).await;
    let claim = rows::meta(&world.cluster.view()).unwrap().claim_epoch;
    let around = UnitId::new("any", "fd00::/64".parse().unwrap());
    let (zone, prefix) = ("any".to_owned(), "fd00::/64".to_owned());
    let segment = prefix.clone();
    let grant = Grant { unit: around.to_string(), node: 1, zone, prefix, segment, ..Grant::default() };
    world.propose(Kind::Plan(Plan { claim, grants: vec![grant], drop_units: vec![] })).await;
    collector.sync().unwrap();
    assert_eq!(collector.scheduler.devices(), 0, "node 9 has it");
    let drop_units = vec![world.unit.to_string()];
    world.propose(Kind::Plan(Plan { claim, grants: vec![], drop_units })).await;
    collector.sync().unwrap();
    assert_eq!(Vec::from_iter(collector.scheduler.devices_by_unit()), [(&around, 1)]);
    drop(collector);
    world.end().await;
}

/// No plan cuts such a unit into pieces.
#[tokio::test(flavor = "multi_thread")]
async fn what_is_refused_inside_an_ipv6_unit_that_is_too_large_to_sweep_is_not_read() {
    let (world, mut collector) = in_small_unit().await;
    // Of a segment without a zone, as most are; what nodes find is in theirs.
    let (zone, prefix) = ("any".to_owned(), "fd00::/64".to_owned());
    let (unit, segment) = (UnitId::new(&zone, prefix.parse().unwrap()).to_string(), prefix.clone());
    let grants = vec![Grant { unit, node: 1, zone, prefix, segment, ..Grant::default() }];
    let claim = rows::meta(&world.cluster.view()).unwrap().claim_epoch;
    world.propose(Kind::Plan(Plan { claim, grants, drop_units: vec![world.unit.to_string()] })).await;
    let segments = vec![FoundSegment { prefix: "fd00::/120".into(), ..FoundSegment::default() }];
    let report = ReportExploration { node: 1, segments, ..ReportExploration::default() };
    world.propose(Kind::ReportExploration(report)).await;
    for (decision, devices) in [("", 1), (segments::REFUSED, 0), ("", 1)] {
        let (prefix, decision) = ("fd00::/120".to_owned(), decision.to_owned());
        let decide = DecideSegment { prefix, decision, by: "test".into(), ..DecideSegment::default() };
        world.propose(Kind::DecideSegment(decide)).await;
        collector.sync().unwrap();
        assert_eq!(collector.scheduler.devices(), devices);
    }
    drop(collector);
    world.end().await;
}
