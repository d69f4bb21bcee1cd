//! End-to-end test of device expiry.
//!
//! Devices that stop responding in a running cluster leave the reports, on site and in the Web Admin. When
//! they respond again, they return with the same ids.

use anyhow::{Result, ensure};
use quire_tests::cluster::{TestCluster, settings};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{free_udp_port, wait};
use serde_json::Value;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

/// The shortest expiry that the settings allow. Devices are read every 10 s, so a few reads may be late.
const EXPIRE_AFTER: &str = "60s";

/// Timeout for a sweep, and for a device to expire, on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(240);

fn ids(rows: &[Value]) -> BTreeSet<String> {
    rows.iter().filter_map(|row| row["id"].as_str()).map(str::to_owned).collect()
}

/// Waits until site and Web Admin list the same `count` devices, and returns their ids.
fn await_same_devices(cluster: &TestCluster, what: &str, count: usize) -> Result<BTreeSet<String>> {
    wait(what, TIMEOUT, || {
        let site = ids(&cluster.list(&["devices"])?);
        let upstream = ids(&cluster.admin_list("devices")?);
        ensure!(site == upstream && site.len() == count, "{site:?} on site, {upstream:?} upstream");
        Ok(site)
    })
}

fn devices_with_event(cluster: &TestCluster, kind: &str) -> Result<BTreeSet<String>> {
    let events = cluster.list(&["events"])?;
    let of_kind = events.iter().filter(|event| event["kind"] == kind);
    Ok(of_kind.filter_map(|event| event["device"].as_str()).map(str::to_owned).collect())
}

#[test]
#[ignore = "full tier"]
fn silent_devices_expire_from_reports_and_return_when_they_answer_again() -> Result<()> {
    let base = Ipv4Addr::new(127, 48, 0, 1);
    let port = free_udp_port(base.into())?;
    let spec = FleetSpec { base, port, printers: 2, others: 0, ..FleetSpec::default() };
    let fleet = Fleet::start(&spec)?;
    let mut cluster = TestCluster::start(&["n1", "n2"])?;
    cluster.start_admin()?;
    cluster.enroll("demo site")?;

    let metering = format!("every = \"10s\"\nexpire_after = \"{EXPIRE_AFTER}\"");
    cluster.apply(&settings(&["127.48.0.0/29"], port, 500).replace("every = \"10s\"", &metering))?;
    let before = await_same_devices(&cluster, "both printers on site and upstream", 2)?;

    drop(fleet);
    await_same_devices(&cluster, "silent printers to leave the reports", 0)?;
    ensure!(devices_with_event(&cluster, "expired")?.is_superset(&before), "no event says that they left");
    let all = ids(&cluster.list(&["devices", "--all"])?);
    ensure!(all == before, "{all:?} with those that left, not {before:?}");
    let kept = cluster.list(&["readings"])?;
    ensure!(!kept.is_empty(), "their readings are history, and kept");

    let _fleet = Fleet::start(&spec)?;
    let after = await_same_devices(&cluster, "the printers to come back", 2)?;
    ensure!(after == before, "they came back as others: {after:?}, not {before:?}");
    ensure!(
        devices_with_event(&cluster, "came-back")?.is_superset(&before),
        "no event says that they came back"
    );
    cluster.finish()
}
