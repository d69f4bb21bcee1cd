//! Tests of printers that another node reads than the owner of their unit.

use quire_coordinator::planner::prober::ProbeResult;
use quire_proto::store::Reader as GrantedReader;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn printer_is_scheduled_by_the_reader_in_the_grant_and_not_by_the_owner() {
    const RANGE: &str = "127.77.93.0/28";
    let mut fixture = Fixture::new(RANGE, &settings(RANGE, 10161, "")).await;
    spool_known_device(&fixture, "127.77.93.9:10161", "", None).await;
    let reporter = fixture.start_reporter();
    fixture.wait_until("known and swept", is_swept).await;
    let mut collector = fixture.new_collector(reporter).await;
    collector.sync().unwrap();

    let claim = rows::meta(&fixture.cluster.view()).unwrap().claim_epoch;
    for (owner, reader, scheduled) in
        [(1, Some(2), 0), (1, None, 1), (2, Some(1), 1), (2, None, 0), (2, Some(1), 1), (1, None, 1)]
    {
        let grant = Grant {
            unit: fixture.unit.to_string(),
            node: owner,
            zone: "any".into(),
            prefix: RANGE.into(),
            segment: RANGE.into(),
            readers: Vec::from_iter(reader.map(|node| GrantedReader { node, hosts: vec![9].into() })),
            ..Grant::default()
        };
        fixture.propose(Kind::Plan(Plan { claim, grants: vec![grant], drop_units: vec![] })).await;

        for sync in [Collector::sync, Collector::sync_all] {
            sync(&mut collector).unwrap();
            assert_eq!(collector.work.scheduler.devices(), scheduled, "owner {owner}, reader {reader:?}");
        }
    }

    drop(collector);
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn reach_probe_of_a_printer_without_snmp_connects_to_its_web_port() {
    const RANGE: &str = "127.77.194.0/28";
    let net = SilentNetwork::new([127, 77, 194]);
    let listener = std::net::TcpListener::bind("127.77.194.1:0").unwrap();
    let web_port = listener.local_addr().unwrap().port();

    let more = format!("without_snmp = true\n[http]\nports = [{web_port}]");
    let mut fixture = Fixture::new(RANGE, &settings(RANGE, net.port, &more)).await;
    let reporter = fixture.start_reporter();
    let mut collector = fixture.new_collector(reporter).await;
    collector.sync().unwrap();

    let reading = Reading { via: vec![Via::Http], ..Reading::default() };
    let device = DeviceRow { reading: convert::encode(&reading), ..DeviceRow::default() };
    for (host, expected) in [(1, ProbeResult::Answered { hops: None }), (2, ProbeResult::Silent)] {
        let peer = SocketAddr::from(([127, 77, 194, host], net.port));
        assert_eq!(reach::printers::probe(&collector.work.context, &device, peer).await, Some(expected));
    }
    assert!(net.contacted_hosts().is_empty(), "it gets no SNMP request");

    drop(collector);
    fixture.shutdown().await;
}
