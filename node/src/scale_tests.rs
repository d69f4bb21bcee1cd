//! Tests that routine work costs the same at two sites, of which one is a hundred times as large.

use std::time::Duration;

use prost::Message as _;
use quire_cluster::test_support::{ROWS_READ, init};
use quire_cluster::{Cluster, NodeHost, clock};
use quire_coordinator::state;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::Overlay;
use quire_proto::convert;
use quire_proto::reading::{Counters, Facts, Reading};
use quire_proto::store::command::Kind;
use quire_proto::store::observation::What;
use quire_proto::store::{Claim, Command, Observation, Record, UnitRow};
use tokio::sync::watch;

use crate::console::objects::StatusObject;
use crate::leader::task::Leader;

const TIMEOUT: Duration = Duration::from_secs(120);

/// A record with one printer's reading for each of the units.
fn record(units: &[UnitRow], first_seq: u64) -> Kind {
    let observe = |(seq, unit): (u64, &UnitRow)| {
        let facts =
            Facts { serial: Some(format!("CN{}", unit.prefix.replace(['.', '/'], "X"))), ..Facts::default() };
        let counters = Counters { total: Some(1_000), ..Counters::default() };
        let reading = Reading { facts: facts.into(), counters, ..Reading::default() };
        let observation = Observation {
            seq,
            unit: unit.unit.clone(),
            epoch: unit.epoch,
            address: unit.prefix.replace("0/24", "9:161"),
            at_ms: clock::now().0,
            what: Some(What::Reading(convert::encode(&reading))),
            ..Observation::default()
        };
        observation.encode_to_vec().into()
    };
    Kind::Record(Record {
        node: units[0].node,
        observations: (first_seq..).zip(units).map(observe).collect(),
    })
}

/// The rows that a log entry reads, and the bytes that it writes.
fn cost_of_entry(cluster: &Cluster, kind: Kind) -> [usize; 2] {
    let view = cluster.view();
    let mut tables = Overlay::new(&view);
    let command = Command { at_ms: clock::now().0, kind: Some(kind), ..Command::default() };

    ROWS_READ.set(0);
    state::apply(&mut tables, 9_999, &command).unwrap();
    let sizes = tables.into_writes().map(|(_, key, row)| key.len() + row.map_or(0, |row| row.len()));
    [ROWS_READ.get(), sizes.sum()]
}

/// The costs at a site with this many named networks, each with one printer.
async fn costs_of_site(networks: u32) -> Vec<(&'static str, usize)> {
    let dir = tempfile::TempDir::new().unwrap();
    let cluster = init(&dir, "n1").await;
    let network = |n| format!("{{ prefix = \"127.{}.{}.0/24\", name = \"Floor {n}\" }},\n", n / 256, n % 256);
    let text = format!("[discovery]\nsegments = [{}]\n", (0..networks).map(network).collect::<String>());
    cluster
        .propose(Kind::PutSettings(cluster.seal_settings(&text, "test").unwrap().0), TIMEOUT)
        .await
        .unwrap();

    let term = cluster
        .watch_status()
        .wait_for(|status| status.leading_term().is_some())
        .await
        .unwrap()
        .leading_term();
    let host = NodeHost { cluster: &cluster, claim: None };
    let held_claim = watch::Sender::new(None);
    let mut leader = Leader::new(&host, &held_claim, watch::Sender::default().subscribe());
    let deadline = clock::monotonic() + TIMEOUT;
    while rows::units(&cluster.view()).unwrap().len() < networks as usize {
        assert!(clock::monotonic() < deadline, "no plan");
        leader.tick(term).await.unwrap();
    }

    let units = rows::units(&cluster.view()).unwrap();
    cluster.propose(record(&units, 1), TIMEOUT).await.unwrap();
    StatusObject::of(&cluster).unwrap();

    // Some ticks also renew the claim, or examine a page of devices.
    let mut tick_rows = Vec::new();
    for _ in 0..21 {
        ROWS_READ.set(0);
        leader.tick(term).await.unwrap();
        tick_rows.push(ROWS_READ.get());
    }
    tick_rows.sort_unstable();

    ROWS_READ.set(0);
    StatusObject::of(&cluster).unwrap();
    let status_rows = ROWS_READ.get();

    let meta = rows::meta(&cluster.view()).unwrap();
    let claim =
        Claim { node: meta.claim_node, renews: meta.claim_epoch, heard: meta.heard, ..Claim::default() };
    let [claim_rows, claim_bytes] = cost_of_entry(&cluster, Kind::Claim(claim));
    let [reading_rows, reading_bytes] = cost_of_entry(&cluster, record(&units[..1], 9_999));
    cluster.shutdown().await;

    // A claim examines up to 64 devices for their expiry, at three rows each.
    assert!((1..4 * 64).contains(&claim_rows), "a claim reads {claim_rows} rows");

    vec![
        ("rows of a tick", tick_rows[10]),
        ("rows of a status", status_rows),
        ("bytes of a claim", claim_bytes),
        ("rows of a reading", reading_rows),
        ("bytes of a reading", reading_bytes),
    ]
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn tick_status_claim_and_reading_cost_the_same_with_64_and_6400_networks_and_printers() {
    let small_site = costs_of_site(64).await;
    let large_site = costs_of_site(6_400).await;

    for (&(what, small), &(_, large)) in small_site.iter().zip(&large_site) {
        // Larger numbers take a few more bytes.
        assert!(small > 0 && large <= small + small / 10, "{what}: {small_site:?} and {large_site:?}");
    }
}
