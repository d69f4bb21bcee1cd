//! Tests of printers that another node reads than the owner of their unit.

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
