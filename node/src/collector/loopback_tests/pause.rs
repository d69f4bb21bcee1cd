//! Tests of a paused search, and of a network outside its search hours.

use quire_coordinator::hints::Hint;
use quire_proto::store::FoundBy;

use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn paused_collector_contacts_only_known_printers_and_searches_after_the_pause() {
    assert_holds_the_search(60, "paused = true").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn collector_contacts_only_known_printers_outside_the_search_hours() {
    let hour = (clock::now().0 / 3_600_000 + 12) % 24;
    assert_holds_the_search(161, &format!("search_hours = '{hour:02}:00-{hour:02}:30'")).await;
}

/// Runs a collector in 127.77.`octet`.0/28 with this key of `[discovery]`, and then without it.
async fn assert_holds_the_search(octet: u8, key: &str) {
    let net = SilentNetwork::new([127, 77, octet]);
    let network = format!("127.77.{octet}.0/28");
    let with_key = |key: &str| settings(&network, net.port, &format!("{key}\n[metering]\nevery = \"10s\""));
    let mut fixture = Fixture::new(&network, &with_key(key)).await;
    fixture.snmp_timeout = Duration::from_millis(100);

    // A read, a sweep and a hint are due.
    let facts = Facts { serial: Some("A1".into()), ..Facts::default() };
    let reading = Reading { facts: facts.into(), via: vec![Via::SnmpV2c], ..Reading::default() };
    let known = Observation {
        unit: fixture.unit.to_string(),
        epoch: fixture.unit_row().epoch,
        address: format!("127.77.{octet}.5:{}", net.port),
        at_ms: clock::now().0 - 2 * 3_600_000,
        credential: 1,
        what: Some(What::Reading(convert::encode(&reading))),
        ..Observation::default()
    };
    fixture.cluster.spool().append(known).unwrap();
    let hint = Hint::new([127, 77, octet, 9].into(), FoundBy::Trap);
    crate::hints::hint_board(&fixture.cluster).queue().offer(hint, clock::monotonic_millis());

    let reporter = fixture.start_reporter();
    fixture.wait_until("the printer is known", |row| row.devices == 1).await;
    fixture.start_collector(reporter).await;
    fixture.wait_until("the printer has missed a read", |_| fixture.device().misses > 0).await;
    assert_eq!(net.contacted_hosts(), [5]);

    fixture.apply_settings(&with_key("")).await;
    fixture.wait_until("swept", is_swept).await;
    assert_eq!(net.contacted_hosts(), Vec::from_iter(1..15));
    fixture.shutdown().await;
}
