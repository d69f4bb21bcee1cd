//! Tests of a paused search.

use quire_coordinator::hints::Hint;
use quire_proto::store::FoundBy;

use super::*;

const NETWORK: &str = "127.77.60.0/28";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn paused_collector_contacts_only_known_printers_and_searches_after_the_pause() {
    let net = SilentNetwork::new([127, 77, 60]);
    let with_pause = |is_paused: bool| {
        settings(NETWORK, net.port, &format!("paused = {is_paused}\n[metering]\nevery = \"10s\""))
    };
    let mut fixture = Fixture::new(NETWORK, &with_pause(true)).await;
    fixture.snmp_timeout = Duration::from_millis(100);

    // A read, a sweep and a hint are due.
    let facts = Facts { serial: Some("A1".into()), ..Facts::default() };
    let reading = Reading { facts: facts.into(), via: vec![Via::SnmpV2c], ..Reading::default() };
    let known = Observation {
        unit: fixture.unit.to_string(),
        epoch: fixture.unit_row().epoch,
        address: format!("127.77.60.5:{}", net.port),
        at_ms: clock::now().0 - 2 * 3_600_000,
        credential: 1,
        what: Some(What::Reading(convert::encode(&reading))),
        ..Observation::default()
    };
    fixture.cluster.spool().append(known).unwrap();
    let hint = Hint::new([127, 77, 60, 9].into(), FoundBy::Trap);
    crate::hints::hint_board(&fixture.cluster).queue().offer(hint, clock::monotonic_millis());

    let reporter = fixture.start_reporter();
    fixture.wait_until("the printer is known", |row| row.devices == 1).await;
    fixture.start_collector(reporter).await;
    fixture.wait_until("the printer has missed a read", |_| fixture.device().misses > 0).await;
    assert_eq!(net.contacted_hosts(), [5]);

    fixture.apply_settings(&with_pause(false)).await;
    fixture.wait_until("swept", is_swept).await;
    assert_eq!(net.contacted_hosts(), Vec::from_iter(1..15));
    fixture.shutdown().await;
}
