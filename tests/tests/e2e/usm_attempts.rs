//! Tests of SNMPv3 user attempts against net-snmp's `snmpd`.
//!
//! Each user is tried once in a sweep, whichever node dies meanwhile. The agent itself counts the wrong
//! passwords. Without `snmpd`, each test is skipped.

use anyhow::{Context, Result, ensure};
use quire_test_support::{Need, skip};
use quire_tests::cluster::TestCluster;
use quire_tests::process::wait;
use quire_tests::world::Snmpd;
use serde_json::Value;
use std::net::Ipv4Addr;
use std::time::Duration;

/// Timeout for a sweep. If its owner gives a sweep up because nothing can be committed, it is retried after a minute.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(180);

/// The number of sweeps in which the owner is killed.
const ROUNDS: u64 = 2;

#[test]
#[ignore = "full tier"]
fn wrong_snmpv3_password_is_tried_once_per_scan_even_if_the_scanning_node_dies() {
    if Snmpd::program().is_none() {
        skip(Need::Tool, "snmpd is not installed");
        return;
    }
    scenario().unwrap();
}

fn settings(snmpd: &Snmpd, users: &str) -> String {
    let host = snmpd.address.ip();
    let port = snmpd.address.port();
    format!("[discovery]\nsegments = [\"{host}/32\"]\nport = {port}\n[http]\nchromium = false\n{users}")
}

/// snmpd requires privacy for its user, and returns no data without it.
#[test]
#[ignore = "full tier"]
fn snmpv3_user_without_required_privacy_raises_a_needs_credentials_event() -> Result<()> {
    if Snmpd::program().is_none() {
        skip(Need::Tool, "snmpd is not installed");
        return Ok(());
    }

    let snmpd = Snmpd::start(Ipv4Addr::new(127, 23, 1, 1))?;
    let cluster = TestCluster::start(&["n1"])?;
    let user = Snmpd::user(Snmpd::AUTH);
    let user: Vec<&str> = user.lines().filter(|line| !line.starts_with("priv")).collect();
    cluster.apply(&settings(&snmpd, &user.join("\n")))?;

    wait("the event", SWEEP_TIMEOUT, || {
        let events = cluster.list(&["events"])?;
        let is_expected = |event: &Value| {
            let what = event["what"].as_str().unwrap_or_default();
            event["kind"] == "needs-credentials" && what.contains("access denied, ask with privacy")
        };
        ensure!(events.iter().any(is_expected), "{events:?}");
        Ok(())
    })?;
    cluster.finish()
}

fn scenario() -> Result<()> {
    let snmpd = Snmpd::start(Ipv4Addr::new(127, 23, 0, 1))?;
    let mut cluster = TestCluster::start(&["n1", "n2", "n3"])?;
    ensure!(snmpd.wrong_digests()? == 0, "snmpd has counted wrong passwords already");

    let users = [Snmpd::user("not the password"), Snmpd::user(Snmpd::AUTH)].concat();
    cluster.apply(&settings(&snmpd, &users))?;
    let mut swept_at = await_sweep(&cluster, "")?;
    ensure!(snmpd.wrong_digests()? == 1, "{} wrong passwords in one sweep", snmpd.wrong_digests()?);

    for round in 1..=ROUNDS {
        let owner = text(&unit(&cluster)?, "node")?;
        cluster.quire_any(&["sweep"])?.ok()?;
        cluster.kill(&owner)?;
        swept_at = await_sweep(&cluster, &swept_at)?;
        // The requested sweep may have ended before its owner was killed. Either way, it tries at most once.
        let wrong = snmpd.wrong_digests()?;
        ensure!(wrong <= 1 + round, "{wrong} wrong passwords in {} sweeps", 1 + round);
        cluster.restart(&owner)?;
        cluster.await_all_alive()?;
    }

    // A sweep without a kill tries the wrong password again, and then finds the right one after it.
    let before = snmpd.wrong_digests()?;
    cluster.quire_any(&["sweep"])?.ok()?;
    await_sweep(&cluster, &swept_at)?;
    wait("the right password to be found behind the wrong one", SWEEP_TIMEOUT, || {
        let unit = unit(&cluster)?;
        ensure!(text(&unit, "state")? == "swept" && unit["responders"] == 1, "{unit}");
        let wrong = snmpd.wrong_digests()?;
        ensure!(wrong > before, "a new sweep has not tried again");
        Ok(())
    })?;

    let wrong = snmpd.wrong_digests()?;
    ensure!(wrong <= 2 + ROUNDS, "{wrong} wrong passwords in {} sweeps", 2 + ROUNDS);
    ensure!(cluster.list(&["devices"])?.is_empty(), "a server is no device");
    cluster.finish()
}

fn unit(cluster: &TestCluster) -> Result<Value> {
    cluster.list(&["units"])?.into_iter().next().context("no unit")
}

fn text(row: &Value, key: &str) -> Result<String> {
    row.get(key).and_then(Value::as_str).map(str::to_owned).with_context(|| format!("no {key} in {row}"))
}

/// Waits until the unit's `swept_at` differs from `before`, and returns it.
fn await_sweep(cluster: &TestCluster, before: &str) -> Result<String> {
    wait("the unit to be swept", SWEEP_TIMEOUT, || {
        let unit = unit(cluster)?;
        let at = text(&unit, "swept_at")?;
        ensure!(at != before && text(&unit, "state")? == "swept", "{unit}");
        Ok(at)
    })
}
