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

/// Timeout for a sweep. One that its owner gave up, because nothing could be committed, is retried after a
/// minute.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(180);

/// Sweeps in which the owner is killed.
const ROUNDS: u64 = 2;

#[test]
fn a_wrong_password_is_tried_once_a_sweep_whoever_dies() {
    if Snmpd::program().is_none() {
        skip(Need::Tool, "snmpd is not installed");
        return;
    }
    scenario().unwrap();
}

fn settings(snmpd: &Snmpd, users: &str) -> String {
    let (host, port) = (snmpd.address.ip(), snmpd.address.port());
    format!("[discovery]\nsegments = [\"{host}/32\"]\nport = {port}\n[http]\nchromium = false\n{users}")
}

/// The daemon wants privacy of its user, and says so by telling nothing.
#[test]
fn a_user_with_too_little_security_is_an_event() -> Result<()> {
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
        let told = |event: &Value| {
            let what = event["what"].as_str().unwrap_or_default();
            event["kind"] == "needs-credentials" && what.contains("access denied, ask with privacy")
        };
        ensure!(events.iter().any(told), "{events:?}");
        Ok(())
    })?;
    cluster.finish()
}

fn scenario() -> Result<()> {
    let snmpd = Snmpd::start(Ipv4Addr::new(127, 23, 0, 1))?;
    let mut cluster = TestCluster::start(&["n1", "n2", "n3"])?;
    ensure!(snmpd.wrong_digests()? == 0, "somebody was there before");
    let users = [Snmpd::user("not the password"), Snmpd::user(Snmpd::AUTH)].concat();
    cluster.apply(&settings(&snmpd, &users))?;
    let mut swept = await_sweep(&cluster, "")?;
    ensure!(snmpd.wrong_digests()? == 1, "{} wrong passwords in one sweep", snmpd.wrong_digests()?);
    for round in 1..=ROUNDS {
        let owner = text(&unit(&cluster)?, "node")?;
        cluster.quire_any(&["sweep"])?.ok()?;
        cluster.kill(&owner)?;
        swept = await_sweep(&cluster, &swept)?;
        // The asked-for sweep may have ended before its owner did; it never tries more than once.
        let wrong = snmpd.wrong_digests()?;
        ensure!(wrong <= 1 + round, "{wrong} wrong passwords in {} sweeps", 1 + round);
        cluster.restart(&owner)?;
        cluster.await_all_alive()?;
    }
    // A quiet one: it is tried again in a new sweep, and the right password is found behind the wrong one.
    let before = snmpd.wrong_digests()?;
    cluster.quire_any(&["sweep"])?.ok()?;
    await_sweep(&cluster, &swept)?;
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

/// Waits until the unit was swept at another time than `before`; answers when.
fn await_sweep(cluster: &TestCluster, before: &str) -> Result<String> {
    wait("the unit to be swept", SWEEP_TIMEOUT, || {
        let unit = unit(cluster)?;
        let at = text(&unit, "swept_at")?;
        ensure!(at != before && text(&unit, "state")? == "swept", "{unit}");
        Ok(at)
    })
}
