//! End-to-end test of the operator's decisions on device identity.
//!
//! The Web Admin must show the merges, overrides and undos made on site, and have every reading exactly once.

mod press;

use anyhow::{Context, Result, ensure};
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster, settings};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{free_udp_port, wait};
use serde_json::Value;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

/// Timeout for a sweep of 16 addresses with its retries, on a busy machine.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(120);

/// Estimated cost of an unmeasured unit of 16 addresses, in milliseconds a day.
const DEFAULT_UNIT_COST: u64 = 16 * 9;

#[test]
#[ignore = "full tier"]
fn device_identity_overrides_merges_and_undos_show_on_site_and_at_the_web_admin() -> Result<()> {
    let base = Ipv4Addr::new(127, 27, 0, 1);
    let port = free_udp_port(base.into())?;
    let fleet = Fleet::start(&FleetSpec { base, port, printers: 3, others: 0, ..FleetSpec::default() })?;
    let mut cluster = TestCluster::start(&["n1"])?;
    cluster.start_admin()?;
    cluster.enroll("demo site")?;

    // A read between the merge and its undo would show the two printers' meters as a reset.
    cluster.apply(&settings(&["127.27.0.0/28", "127.27.1.0/28"], port, 500).replace("10s", "1h"))?;
    wait("three printers on site and upstream", SWEEP_TIMEOUT, || same_device_ids(&cluster, 3).map(drop))?;
    let before = same_device_ids(&cluster, 3)?;
    wait("the plan to have the measured cost of the empty unit", TRANSITION_TIMEOUT, || {
        let costs = cluster.list(&["units"])?.iter().map(|unit| unit["cost"].as_u64()).collect::<Vec<_>>();
        ensure!(
            costs.iter().flatten().any(|cost| *cost != DEFAULT_UNIT_COST),
            "still the estimates: {costs:?}"
        );
        Ok(())
    })?;

    check_override(&cluster, &before[0])?;
    check_merge_and_undo(&cluster, &before)?;
    ensure!(fleet.counts().iter().all(|count| count.sets == 0), "a device was sent a SET");
    cluster.finish()
}

fn text<'a>(row: &'a Value, key: &str) -> &'a str {
    row.get(key).and_then(Value::as_str).unwrap_or_default()
}

/// Returns the device ids. Fails unless site and Web Admin list the same `count` devices, and each reading occurs once
/// and belongs to one of them.
fn same_device_ids(cluster: &TestCluster, count: usize) -> Result<Vec<String>> {
    let ids = |rows: Vec<Value>| rows.iter().map(|row| text(row, "id").to_owned()).collect::<BTreeSet<_>>();
    let site = ids(cluster.list(&["devices"])?);
    let upstream = ids(cluster.admin_list("devices")?);
    ensure!(site == upstream && site.len() == count, "{site:?} on site, {upstream:?} upstream");

    for readings in [cluster.list(&["readings"])?, cluster.admin_list("readings")?] {
        let total = readings.len();
        let orphan = readings.iter().find(|reading| !site.contains(text(reading, "device")));
        ensure!(orphan.is_none(), "a reading of {orphan:?}");
        ensure!(ids(readings).len() == total, "a reading is there twice");
    }
    Ok(site.into_iter().collect())
}

fn check_override(cluster: &TestCluster, device: &str) -> Result<()> {
    cluster.quire_any(&["device", "set", device, "location=Room 7"])?.ok()?;
    let shown = |rows: &[Value]| -> Result<()> {
        let row = rows.iter().find(|row| text(row, "id") == device).context("the device is gone")?;
        ensure!(text(row, "location") == "Room 7", "{row}");
        ensure!(row["sources"]["location"] == "operator", "{row}");
        Ok(())
    };
    shown(&cluster.list(&["devices"])?)?;
    wait("the Web Admin to show it", TRANSITION_TIMEOUT, || shown(&cluster.admin_list("devices")?))?;

    let wrong = cluster.quire_any(&["device", "set", device, "serial=X"])?;
    ensure!(wrong.code == 1 && wrong.stderr.contains("name, location, asset"), "{}", wrong.stderr);
    let details = cluster.list(&["device", "show", device])?;
    ensure!(details[0]["evidence"][0]["serial_from"].is_string(), "{}", details[0]);
    Ok(())
}

fn check_merge_and_undo(cluster: &TestCluster, before: &[String]) -> Result<()> {
    let printed = cluster.quire_any(&["merge", &before[0], &before[1]])?.ok()?;
    wait("two devices on site and upstream", TRANSITION_TIMEOUT, || same_device_ids(cluster, 2).map(drop))?;
    let decided = cluster.list(&["decisions"])?;
    ensure!(decided.len() == 1, "{decided:?}");
    let number = decided[0]["id"].as_u64().context("no number")?.to_string();
    ensure!(printed.contains(&format!("quire undo {number}")), "it says: {printed}");

    cluster.quire_any(&["undo", &number])?.ok()?;
    wait("three devices again", TRANSITION_TIMEOUT, || {
        ensure!(same_device_ids(cluster, 3)? == before, "other ids than before");
        Ok(())
    })?;

    let again = cluster.quire_any(&["undo", &number])?;
    ensure!(again.code == 1 && again.stderr.contains("no decision"), "{}", again.stderr);

    let audit = cluster.list(&["audit"])?;
    let audited = |start: &str| audit.iter().any(|row| text(row, "what").starts_with(start));
    ensure!(audited("merged devices") && audited("took back"), "{audit:?}");
    ensure!(cluster.list(&["review"])?.is_empty(), "something is listed for review");

    let mut events = cluster.list(&["events"])?;
    events.retain(|event| !["alert-", "exposure-"].iter().any(|kind| text(event, "kind").starts_with(kind)));
    ensure!(events.is_empty(), "a merge and its undo caused device events: {events:?}");
    Ok(())
}
