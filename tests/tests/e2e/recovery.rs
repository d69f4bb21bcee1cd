//! End-to-end tests of disaster recovery.
//!
//! After a permanent loss of quorum, or a restore from a backup, the cluster continues from one node's state,
//! and the Web Admin still has every reading exactly once. The same holds when the machine of a single node
//! is rolled back to a snapshot.
//!
//! The tests also cover a node whose quorum is only temporarily away, and a site whose Web Admin is lost.

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster, settings};
use quire_tests::fleet::{Fleet, FleetFaults, FleetSpec};
use quire_tests::process::{copy, free_udp_port, wait};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

const PRINTERS: usize = 12;

/// Reads of every printer that are waited for without a quorum; the last may still be under way when it is back.
const READS: usize = 3;

/// Packets to a device that are this many milliseconds apart belong to two reads. A device is read every 10
/// s.
const READ_GAP_MS: u64 = 5_000;

fn fleet(third: u8) -> Result<(Fleet, String)> {
    fleet_of(third, FleetSpec { printers: PRINTERS, others: 0, ..FleetSpec::default() })
}

fn fleet_of(third: u8, spec: FleetSpec) -> Result<(Fleet, String)> {
    let base = Ipv4Addr::new(127, 21, third, 1);
    let port = free_udp_port(base.into())?;
    let segment = format!("127.21.{third}.0/24");
    Ok((Fleet::start(&FleetSpec { base, port, per_net: 20, ..spec })?, settings(&[&segment], port, 1000)))
}

fn ids(rows: &[Value]) -> Result<BTreeSet<String>> {
    let ids: BTreeSet<String> =
        rows.iter().filter_map(|row| row["id"].as_str()).map(ToOwned::to_owned).collect();
    ensure!(ids.len() == rows.len(), "{} readings under {} ids", rows.len(), ids.len());
    Ok(ids)
}

/// What the Web Admin has once it has more than `before`, each once.
fn upstream_goes_on(cluster: &TestCluster, before: &BTreeSet<String>) -> Result<BTreeSet<String>> {
    wait("readings at the Web Admin", TRANSITION_TIMEOUT, || {
        let now = ids(&cluster.admin_list("readings")?)?;
        ensure!(now.is_superset(before), "some of {} readings are gone", before.len());
        ensure!(now.len() >= before.len() + PRINTERS, "{} readings, {} before", now.len(), before.len());
        Ok(now)
    })
}

fn one_device_each(cluster: &TestCluster) -> Result<()> {
    let devices = cluster.list(&["devices"])?;
    ensure!(devices.len() == PRINTERS, "{} devices", devices.len());
    Ok(())
}

fn loses_its_quorum(cluster: &TestCluster, name: &str) -> Result<()> {
    wait(&format!("{name} to be without a quorum"), TRANSITION_TIMEOUT, || {
        ensure!(!cluster.status_of(name)?.quorum, "it has one");
        Ok(())
    })
}

#[test]
fn one_node_of_three_goes_on_alone() -> Result<()> {
    let (_fleet, settings) = fleet(1)?;
    let mut cluster = TestCluster::start(&["n1", "n2", "n3"])?;
    cluster.start_admin()?;
    cluster.enroll("site")?;
    cluster.apply(&settings)?;
    let before = upstream_goes_on(&cluster, &BTreeSet::new())?;
    let epoch = cluster.await_upstream()?.upstream.epoch;
    let told = cluster.quire("n1", &["recover", "--i-have-lost-quorum"])?;
    ensure!(told.code == 1 && told.stderr.contains("has quorum"), "{}", told.stderr);
    ensure!(cluster.quire("n1", &["recover"])?.code == 2, "it asks for no word");
    // One that is stopped asks the others.
    cluster.stop("n3")?;
    let told = cluster.quire("n3", &["recover", "--i-have-lost-quorum"])?;
    ensure!(told.code == 1 && told.stderr.contains("a quorum without this node"), "{}", told.stderr);
    cluster.restart("n3")?;
    cluster.await_all_alive()?;

    cluster.kill("n2")?;
    cluster.kill("n3")?;
    loses_its_quorum(&cluster, "n1")?;
    let said = cluster.quire("n1", &["recover", "--i-have-lost-quorum"])?.ok()?;
    ensure!(said.contains("only member"), "it says: {said}");
    let status = cluster.status_of("n1")?;
    ensure!(status.quorum && status.members.len() == 1, "{status:?}");
    one_device_each(&cluster)?;
    let after = upstream_goes_on(&cluster, &before)?;
    let upstream = cluster.await_upstream()?.upstream;
    ensure!(upstream.epoch > epoch, "{upstream:?} after {epoch:?}");

    // Those of before are told, and a new one joins.
    let why = "this node was removed from the cluster";
    cluster.expect_error(why);
    cluster.restart("n2")?;
    let (code, log) = cluster.await_exit("n2")?;
    ensure!(code == Some(1) && log.contains(why), "n2 ended with {code:?}:\n{log}");
    cluster.join("n4")?;
    upstream_goes_on(&cluster, &after)?;
    one_device_each(&cluster)?;

    // The same with the node stopped.
    cluster.kill("n4")?;
    cluster.kill("n1")?;
    cluster.quire("n1", &["recover", "--i-have-lost-quorum"])?.ok()?;
    cluster.restart("n1")?;
    wait("n1 to lead again", TRANSITION_TIMEOUT, || {
        let status = cluster.status_of("n1")?;
        ensure!(status.quorum && status.members.len() == 1, "{status:?}");
        Ok(())
    })?;
    one_device_each(&cluster)?;
    cluster.finish()
}

/// Nobody is there who could tell the node that its directory is old.
#[test]
fn a_lone_node_that_is_put_back_to_a_snapshot_goes_on_and_loses_no_reading() -> Result<()> {
    let (_fleet, settings) = fleet(3)?;
    let mut cluster = TestCluster::start(&["n1"])?;
    cluster.start_admin()?;
    cluster.enroll("site")?;
    cluster.apply(&settings)?;
    let before = upstream_goes_on(&cluster, &BTreeSet::new())?;
    wait("every device", TRANSITION_TIMEOUT, || one_device_each(&cluster))?;
    devices_upstream(&cluster, PRINTERS, 0)?;
    let (data, snapshot) = (cluster.node("n1")?.data.clone(), cluster.scratch("snapshot"));
    cluster.signal("n1", Signal::SIGSTOP)?;
    copy(&data, &snapshot)?;
    cluster.signal("n1", Signal::SIGCONT)?;

    // Neither the rule nor its alert is in the snapshot.
    let rule = "[[alert]]\nname = \"devices\"\nwhen = 'cluster.devices > 0'\nnotify = [\"upstream\"]\n";
    cluster.apply(&format!("{settings}\n{rule}"))?;
    wait("the alert at the Web Admin", TRANSITION_TIMEOUT, || {
        alert_upstream(&cluster, "open", &Value::Null)
    })?;

    // Nor is what was typed and merged.
    let devices = cluster.list(&["devices"])?;
    let [one, other, third] = [0, 1, 2].map(|n| devices[n]["id"].as_str().unwrap_or_default());
    cluster.quire_any(&["device", "set", third, "asset=A-4711"])?.ok()?;
    cluster.quire_any(&["merge", one, other])?.ok()?;
    devices_upstream(&cluster, PRINTERS - 1, 1)?;

    // A start makes a claim, of which the snapshot knows nothing either.
    let before = upstream_goes_on(&cluster, &before)?;
    cluster.kill("n1")?;
    cluster.restart("n1")?;
    let before = upstream_goes_on(&cluster, &before)?;
    cluster.kill("n1")?;
    std::fs::remove_dir_all(&data).context("remove the later state")?;
    copy(&snapshot, &data)?;
    cluster.restart("n1")?;

    upstream_goes_on(&cluster, &before)?;
    let made = ids(&cluster.list(&["readings"])?)?;
    wait("all that it has read to be at the Web Admin", TRANSITION_TIMEOUT, || {
        let there = ids(&cluster.admin_list("readings")?)?;
        let lost: Vec<_> = made.difference(&there).collect();
        ensure!(lost.is_empty(), "{} of {} readings are not there: {lost:?}", lost.len(), made.len());
        Ok(())
    })?;
    let why = Value::from("no longer known to the site");
    wait("the lost alert to end", TRANSITION_TIMEOUT, || alert_upstream(&cluster, "cleared", &why))?;
    one_device_each(&cluster)?;
    devices_upstream(&cluster, PRINTERS, 0)?;
    cluster.finish()
}

/// Waits until the Web Admin lists so many devices, and for so many of them what was typed.
fn devices_upstream(cluster: &TestCluster, count: usize, typed: usize) -> Result<()> {
    wait("the Web Admin to list the site's devices", TRANSITION_TIMEOUT, || {
        let devices = cluster.admin_list("devices")?;
        let named = devices.iter().filter(|row| row["asset"] == "A-4711").count();
        ensure!((devices.len(), named) == (count, typed), "{} devices, {named} of them typed", devices.len());
        Ok(())
    })
}

/// The Web Admin has one alert of the test's rule, in this state and for this reason.
fn alert_upstream(cluster: &TestCluster, state: &str, why: &Value) -> Result<()> {
    let mut alerts = cluster.admin_list("alerts")?;
    alerts.retain(|alert| alert["name"] == "devices");
    ensure!(alerts.len() == 1 && alerts[0]["state"] == state && alerts[0]["why"] == *why, "{alerts:?}");
    Ok(())
}

/// Packets to what is no printer, which only sweeps ask.
fn swept(fleet: &Fleet) -> u64 {
    let rows = fleet.truth().iter().zip(fleet.counts());
    rows.filter(|(truth, _)| !truth.printer).map(|(_, count)| count.received).sum()
}

/// When each printer was asked last.
fn asked(fleet: &Fleet) -> Vec<u64> {
    let rows = fleet.truth().iter().zip(fleet.counts());
    rows.filter(|(truth, _)| truth.printer && !truth.silent).map(|(_, count)| count.last_ms).collect()
}

fn sweep_begins(fleet: &Fleet, before: u64) -> Result<()> {
    wait("the sweep to begin", TRANSITION_TIMEOUT, || {
        ensure!(swept(fleet) > before, "no packet so far");
        Ok(())
    })
}

/// As listings write it.
fn now() -> String {
    format!("{:.3}", jiff::Timestamp::now())
}

#[test]
fn a_node_without_a_quorum_reads_on_begins_no_sweep_and_hands_everything_in_later() -> Result<()> {
    // The printer that never answers keeps a sweep busy for 10 s.
    let faults = FleetFaults { silent: 1, ..FleetFaults::default() };
    let (fleet, settings) =
        fleet_of(3, FleetSpec { printers: PRINTERS + 1, others: 1, faults, ..FleetSpec::default() })?;
    let mut cluster = TestCluster::start(&["n1", "n2", "n3"])?;
    cluster.start_admin()?;
    cluster.enroll("site")?;
    cluster.apply(&settings)?;
    upstream_goes_on(&cluster, &BTreeSet::new())?;
    let unit = wait("the first sweep to end", TRANSITION_TIMEOUT, || {
        cluster.list(&["units"])?.pop().filter(|unit| unit["state"] == "swept").context("it has not")
    })?;
    let owner = unit["node"].as_str().context("the unit has no owner")?;

    // During a second pass another sweep is asked for: it is due as soon as that ends, which is without a quorum.
    let probes_of_silent = || -> u64 {
        let rows = fleet.truth().iter().zip(fleet.counts());
        rows.filter(|(truth, _)| truth.silent).map(|(_, count)| count.received).sum()
    };
    let before = probes_of_silent();
    cluster.quire_any(&["sweep"])?.ok()?;
    wait("the second pass to begin", TRANSITION_TIMEOUT, || {
        ensure!(probes_of_silent() >= before + 2, "the silent printer has had no second probe");
        Ok(())
    })?;
    cluster.quire_any(&["sweep"])?.ok()?;
    let index = cluster.status_of(&cluster.leader()?)?.applied;
    wait("the owner to hear of it", TRANSITION_TIMEOUT, || {
        let applied = cluster.status_of(owner)?.applied;
        ensure!(applied >= index, "it is at {applied} of {index}");
        Ok(())
    })?;
    let others = ["n1", "n2", "n3"].into_iter().filter(|name| *name != owner);
    others.clone().try_for_each(|name| cluster.kill(name))?;
    loses_its_quorum(&cluster, owner)?;

    let (from, quiet) = (now(), swept(&fleet));
    for _ in 0..READS {
        let before = asked(&fleet);
        wait("every printer to be read", TRANSITION_TIMEOUT, || {
            let late =
                asked(&fleet).iter().zip(&before).filter(|(now, then)| **now < **then + READ_GAP_MS).count();
            ensure!(late == 0, "{late} were not");
            Ok(())
        })?;
    }
    let until = now();
    ensure!(swept(&fleet) == quiet, "{owner} sweeps without a quorum");

    others.clone().try_for_each(|name| cluster.restart(name))?;
    cluster.await_all_alive()?;
    let kept = wait("the readings of that time", TRANSITION_TIMEOUT, || {
        let mut readings = cluster.list(&["readings"])?;
        let then = from.as_str()..until.as_str();
        readings
            .retain(|row| row["node"] == owner && row["at"].as_str().is_some_and(|at| then.contains(&at)));
        each_once(&readings)
    })?;
    upstream_goes_on(&cluster, &kept)?;
    sweep_begins(&fleet, quiet)?;
    cluster.finish()
}

/// Every printer has a reading of each of its reads but the last, and none twice.
fn each_once(readings: &[Value]) -> Result<BTreeSet<String>> {
    let mut moments: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for row in readings {
        let (device, at) =
            row["device"].as_str().zip(row["at"].as_str()).context("a reading of no device")?;
        ensure!(moments.entry(device).or_default().insert(at), "{device} has two readings of {at}");
    }
    let few = moments.values().filter(|moments| moments.len() + 1 < READS).count();
    ensure!(moments.len() == PRINTERS && few == 0, "{moments:?}");
    ids(readings)
}

#[test]
fn a_cluster_comes_back_from_a_backup() -> Result<()> {
    let (_fleet, settings) = fleet(2)?;
    let mut cluster = TestCluster::start(&["n1"])?;
    cluster.start_admin()?;
    cluster.enroll("first life")?;
    cluster.apply(&settings)?;
    let before = upstream_goes_on(&cluster, &BTreeSet::new())?;

    let secret = cluster.scratch("passphrase");
    std::fs::write(&secret, "correct horse\n").context("write a passphrase")?;
    let passphrase = format!("@{}", secret.display());
    let file = cluster.scratch("quire.backup").display().to_string();
    cluster.quire("n1", &["backup", &file, "--passphrase", &passphrase])?.ok()?;
    let before = upstream_goes_on(&cluster, &before)?;
    let key = std::fs::read(cluster.node("n1")?.data.join("cluster.key")).context("read the cluster key")?;
    cluster.kill("n1")?;

    refusals(&cluster, &file, &passphrase)?;
    cluster.restore("r1", &file, &["--passphrase", &passphrase])?;
    let restored = std::fs::read(cluster.node("r1")?.data.join("cluster.key")).context("read its key")?;
    ensure!(key == restored, "another cluster key");
    wait("the cluster of before", TRANSITION_TIMEOUT, || {
        let status = cluster.status_of("r1")?;
        ensure!(status.cluster == "demo" && status.members.len() == 1, "{status:?}");
        Ok(())
    })?;
    ensure!(cluster.quire("r1", &["settings", "show"])?.ok()?.contains("127.21.2.0/24"), "other settings");
    let devices = cluster.quire("r1", &["devices", "--format", "json"])?.json()?;
    ensure!(devices.len() == PRINTERS, "{} devices", devices.len());
    // The Web Admin knows the cluster, and what it has of it.
    cluster.quire_admin(&["site", "revoke", "first life"])?.ok()?;
    cluster.enroll("second life")?;
    upstream_goes_on(&cluster, &before)?;
    another_web_admin(&mut cluster)?;
    cluster.finish()
}

/// The Web Admin is gone with its disk, so nobody can revoke the site there: the next one takes it all the same.
fn another_web_admin(cluster: &mut TestCluster) -> Result<()> {
    cluster.kill_admin()?;
    let data = &cluster.admin().context("no Web Admin")?.data;
    std::fs::remove_dir_all(data).context("lose its disk")?;
    cluster.start_admin()?;
    wait("the link to be missed", TRANSITION_TIMEOUT, || {
        let link = cluster.status()?.upstream;
        ensure!(link.state == "connecting", "it is {link:?}");
        Ok(())
    })?;
    cluster.enroll("third life")?;
    upstream_goes_on(cluster, &BTreeSet::new()).map(drop)
}

/// What nothing can be restored from, or into.
fn refusals(cluster: &TestCluster, file: &str, passphrase: &str) -> Result<()> {
    let place = cluster.scratch("nowhere").display().to_string();
    let refused = |data: &str, more: &[&str], why: &str| -> Result<()> {
        let plain = ["--data-dir", data, "restore"];
        let said = cluster.programs().quire(&[&plain, more].concat())?;
        ensure!(said.code == 1 && said.stderr.contains(why), "{more:?}: {} {}", said.code, said.stderr);
        Ok(())
    };
    let other = cluster.scratch("other");
    std::fs::write(&other, "incorrect horse").context("write a passphrase")?;
    let other = format!("@{}", other.display());
    refused(&place, &[file], "it is protected")?;
    refused(&place, &[file, "--passphrase", &other], "is not the one it was written with")?;
    let whole = std::fs::read(file).context("read the backup")?;
    let cut = cluster.scratch("cut").display().to_string();
    std::fs::write(&cut, &whole[..whole.len() - 40]).context("cut the backup short")?;
    refused(&place, &[&cut, "--passphrase", passphrase, "--listen", "127.0.0.1:0"], "cut: ")?;
    std::fs::write(&cut, "no backup at all").context("write another file")?;
    refused(&place, &[&cut], "not a backup that this version")?;
    let occupied = cluster.node("n1")?.data.display().to_string();
    refused(&occupied, &[file, "--passphrase", passphrase], "holds a node already")
}
