//! Tests of how the collector follows settings, including unreadable ones, and its devices' units.

use quire_coordinator::discovery::segments;
use quire_proto::store::{DecideSegment, FoundSegment, Member, Meta, PutSettings, ReportExploration};

use super::*;

/// A node that starts after a later release applied the settings cannot read them, and so knows no exclusions.
#[tokio::test(flavor = "multi_thread")]
async fn collector_starts_no_task_until_readable_settings_are_loaded() {
    let text = settings("127.77.12.0/28", 10161, "");
    let mut fixture = Fixture::new("127.77.12.0/28", &text).await;
    let (readable, _) = fixture.cluster.seal_settings(&text, "test").unwrap();
    let unreadable = PutSettings { toml: format!("{}\n[later]\n", readable.toml), ..readable.clone() };

    let reporter = fixture.start_reporter();
    let mut collector = fixture.new_collector(reporter).await;
    let mut status = fixture.cluster.watch_status();
    status.wait_for(|now| now.quorum).await.unwrap();

    // Loaded settings stay in force when the next ones cannot be read.
    for (settings, may_start) in [(unreadable.clone(), false), (readable, true), (unreadable, true)] {
        fixture.propose(Kind::PutSettings(settings)).await;
        collector.sync().unwrap();
        collector.start_due();
        let is_sweeping = collector.searcher.load(&collector.work).wants_whole_rate();
        assert_eq!((collector.work.may_start(), is_sweeping), (may_start, may_start));
    }

    drop(collector);
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_the_leader_does_not_hear_sends_snmp_at_a_tenth_of_the_rate() {
    let mut fixture = Fixture::new("127.77.13.0/28", &settings("127.77.13.0/28", 10161, "rate = 500")).await;
    let reporter = fixture.start_reporter();
    let mut collector = fixture.new_collector(reporter).await;
    collector.sync().unwrap();
    assert_eq!(
        collector.work.context.snmp.interval(),
        Duration::from_millis(2),
        "the only member has all of it"
    );

    let zone = fixture.cluster.me().zone.clone();
    let members = [1, 2].map(|id| Member { id, zone: zone.clone(), ..Member::default() });
    collector.rate.follow(&collector.work.context, &members, &Meta::default());
    // The collector's loop calls this even when no log entry is applied.
    collector.rate.update(&collector.work.context, false);

    assert_eq!(collector.work.context.snmp.interval(), Duration::from_millis(20));
    drop(collector);
    fixture.shutdown().await;
}

/// The planner cuts new units when prefixes, zones or found segments change. A device's row names the old unit until
/// its next reading.
#[tokio::test(flavor = "multi_thread")]
async fn device_read_is_scheduled_in_the_owned_range_that_now_contains_its_address() {
    const AT: &str = "127.77.9.9:10161";
    let mut fixture = Fixture::new("127.77.9.0/28", &settings("127.77.9.0/28", 10161, "")).await;
    spool_known_device(&fixture, AT, "", None).await;
    let reporter = fixture.start_reporter();
    fixture.wait_until("known and swept", is_swept).await;
    let mut collector = fixture.new_collector(reporter).await;
    collector.sync().unwrap();

    let own_zone = fixture.cluster.me().zone.clone();
    let claim = rows::meta(&fixture.cluster.view()).unwrap().claim_epoch;
    let mut last = fixture.unit.clone();
    for (zone, prefix, is_scheduled) in [
        ("any", "127.77.9.0/28", true),
        ("any", "127.77.9.0/24", true),
        ("any", "127.77.9.8/29", true),
        ("any", "127.77.9.0/29", false),
        (&own_zone, "127.77.9.0/24", true),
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
        fixture.propose(Kind::Plan(Plan { claim, grants: vec![grant], drop_units })).await;
        collector.sync().unwrap();

        let expected: Vec<(&UnitId, usize)> = is_scheduled.then_some((&unit, 1)).into_iter().collect();
        assert_eq!(Vec::from_iter(collector.work.scheduler.devices_by_unit()), expected, "{unit}");
        last = unit;
    }

    drop(collector);
    fixture.shutdown().await;
}

/// A device in an IPv6 unit that is small enough to sweep, and the collector of the unit's owner.
async fn in_small_unit() -> (Fixture, Collector) {
    let mut fixture = Fixture::new("fd00::/120", &settings("fd00::/120", 10161, "")).await;
    spool_known_device(&fixture, "[fd00::7]:10161", "", None).await;
    let reporter = fixture.start_reporter();
    fixture.wait_until("known and swept", is_swept).await;
    let collector = fixture.new_collector(reporter).await;
    (fixture, collector)
}

/// Smaller IPv6 units lie inside one that is too large to sweep.
#[tokio::test(flavor = "multi_thread")]
async fn devices_of_a_dropped_ipv6_range_are_scheduled_in_the_enclosing_range() {
    let (fixture, mut collector) = in_small_unit().await;
    fixture.grant(9, false).await;
    let claim = rows::meta(&fixture.cluster.view()).unwrap().claim_epoch;
    let enclosing = UnitId::new("any", "fd00::/64".parse().unwrap());
    let zone = "any".to_owned();
    let prefix = "fd00::/64".to_owned();
    let segment = prefix.clone();
    let grant = Grant { unit: enclosing.to_string(), node: 1, zone, prefix, segment, ..Grant::default() };
    fixture.propose(Kind::Plan(Plan { claim, grants: vec![grant], drop_units: vec![] })).await;
    collector.sync().unwrap();
    assert_eq!(collector.work.scheduler.devices(), 0, "node 9 has it");

    let drop_units = vec![fixture.unit.to_string()];
    fixture.propose(Kind::Plan(Plan { claim, grants: vec![], drop_units })).await;
    collector.sync().unwrap();
    assert_eq!(Vec::from_iter(collector.work.scheduler.devices_by_unit()), [(&enclosing, 1)]);
    drop(collector);
    fixture.shutdown().await;
}

/// The planner never splits such a unit, so it cannot leave the refused part out.
#[tokio::test(flavor = "multi_thread")]
async fn device_in_a_refused_segment_inside_a_large_ipv6_range_is_not_read() {
    let (fixture, mut collector) = in_small_unit().await;
    // Like most, this segment has no zone, whereas a found segment has the zone of the node that found it.
    let zone = "any".to_owned();
    let prefix = "fd00::/64".to_owned();
    let unit = UnitId::new(&zone, prefix.parse().unwrap()).to_string();
    let segment = prefix.clone();
    let grants = vec![Grant { unit, node: 1, zone, prefix, segment, ..Grant::default() }];
    let claim = rows::meta(&fixture.cluster.view()).unwrap().claim_epoch;
    fixture.propose(Kind::Plan(Plan { claim, grants, drop_units: vec![fixture.unit.to_string()] })).await;

    let segments = vec![FoundSegment { prefix: "fd00::/120".into(), ..FoundSegment::default() }];
    let report = ReportExploration { node: 1, segments, ..ReportExploration::default() };
    fixture.propose(Kind::ReportExploration(report)).await;

    for (decision, devices) in [("", 1), (segments::REFUSED, 0), ("", 1)] {
        let prefix = "fd00::/120".to_owned();
        let decision = decision.to_owned();
        let decide = DecideSegment { prefix, decision, by: "test".into(), ..DecideSegment::default() };
        fixture.propose(Kind::DecideSegment(decide)).await;
        collector.sync().unwrap();
        assert_eq!(collector.work.scheduler.devices(), devices);
    }

    drop(collector);
    fixture.shutdown().await;
}
