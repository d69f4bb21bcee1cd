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

/// The number of reads of each printer to wait for without a quorum. The last may still be running when the quorum
/// returns.
const READS: usize = 4;

/// Packets to a device that are this many milliseconds apart belong to different reads. Reads are 10 s apart.
const READ_GAP_MS: u64 = 5_000;

/// Starts printers in `127.21.THIRD_BYTE.0/24`, and returns them with the settings that search this network.
fn start_fleet(third_byte: u8) -> Result<(Fleet, String)> {
    start_fleet_of(third_byte, FleetSpec { printers: PRINTERS, others: 0, ..FleetSpec::default() })
}

fn start_fleet_of(third_byte: u8, spec: FleetSpec) -> Result<(Fleet, String)> {
    let base = Ipv4Addr::new(127, 21, third_byte, 1);
    let port = free_udp_port(base.into())?;
    let segment = format!("127.21.{third_byte}.0/24");
    Ok((Fleet::start(&FleetSpec { base, port, per_net: 20, ..spec })?, settings(&[&segment], port, 1000)))
}

fn ids(rows: &[Value]) -> Result<BTreeSet<String>> {
    let ids: BTreeSet<String> =
        rows.iter().filter_map(|row| row["id"].as_str()).map(ToOwned::to_owned).collect();
    ensure!(ids.len() == rows.len(), "{} readings under {} ids", rows.len(), ids.len());
    Ok(ids)
}

/// Waits until the Web Admin has all readings of `before` and at least [`PRINTERS`] more, each once. Returns their
/// ids.
fn await_more_readings_upstream(
    cluster: &TestCluster,
    before: &BTreeSet<String>,
) -> Result<BTreeSet<String>> {
    wait("readings at the Web Admin", TRANSITION_TIMEOUT, || {
        let now = ids(&cluster.admin_list("readings")?)?;
        ensure!(now.is_superset(before), "some of {} readings are gone", before.len());
        ensure!(now.len() >= before.len() + PRINTERS, "{} readings, {} before", now.len(), before.len());
        Ok(now)
    })
}

fn ensure_one_device_per_printer(cluster: &TestCluster) -> Result<()> {
    let devices = cluster.list(&["devices"])?;
    ensure!(devices.len() == PRINTERS, "{} devices", devices.len());
    Ok(())
}

fn await_quorum_lost(cluster: &TestCluster, name: &str) -> Result<()> {
    wait(&format!("{name} to be without a quorum"), TRANSITION_TIMEOUT, || {
        ensure!(!cluster.status_of(name)?.quorum, "it has one");
        Ok(())
    })
}

#[test]
#[ignore = "full tier"]
fn recover_lets_the_survivor_of_three_nodes_continue_alone() -> Result<()> {
    let (_fleet, settings) = start_fleet(1)?;
    let mut cluster = TestCluster::start(&["n1", "n2", "n3"])?;
    cluster.start_admin()?;
    cluster.enroll("site")?;
    cluster.apply(&settings)?;
    let before = await_more_readings_upstream(&cluster, &BTreeSet::new())?;
    let epoch = cluster.await_upstream()?.upstream.epoch;

    let refused = cluster.quire("n1", &["recover", "--i-have-lost-quorum"])?;
    ensure!(refused.code == 1 && refused.stderr.contains("has quorum"), "{}", refused.stderr);
    ensure!(cluster.quire("n1", &["recover"])?.code == 2, "it runs without its confirmation flag");

    // On a stopped node, `recover` asks the other members whether they have a quorum.
    cluster.stop("n3")?;
    let refused = cluster.quire("n3", &["recover", "--i-have-lost-quorum"])?;
    ensure!(refused.code == 1 && refused.stderr.contains("a quorum without this node"), "{}", refused.stderr);
    cluster.restart("n3")?;
    cluster.await_all_alive()?;

    cluster.kill("n2")?;
    cluster.kill("n3")?;
    await_quorum_lost(&cluster, "n1")?;
    let output = cluster.quire("n1", &["recover", "--i-have-lost-quorum"])?.ok()?;
    ensure!(output.contains("only member"), "it says: {output}");

    let status = cluster.status_of("n1")?;
    ensure!(status.quorum && status.members.len() == 1, "{status:?}");
    ensure_one_device_per_printer(&cluster)?;
    let after = await_more_readings_upstream(&cluster, &before)?;
    let upstream = cluster.await_upstream()?.upstream;
    ensure!(upstream.epoch > epoch, "{upstream:?} after {epoch:?}");

    // A former member without the cluster secret learns that it was removed, and a new node can join.
    let reason = "this node was removed from the cluster";
    cluster.expect_error(reason);
    cluster.restart("n2")?;
    let (code, log) = cluster.await_exit("n2")?;
    ensure!(code == Some(1) && log.contains(reason), "n2 ended with {code:?}:\n{log}");

    cluster.join("n4")?;
    await_more_readings_upstream(&cluster, &after)?;
    ensure_one_device_per_printer(&cluster)?;

    // `recover` also works while the node is stopped.
    cluster.kill("n4")?;
    cluster.kill("n1")?;
    cluster.quire("n1", &["recover", "--i-have-lost-quorum"])?.ok()?;
    cluster.restart("n1")?;
    wait("n1 to lead again", TRANSITION_TIMEOUT, || {
        let status = cluster.status_of("n1")?;
        ensure!(status.quorum && status.members.len() == 1, "{status:?}");
        Ok(())
    })?;
    ensure_one_device_per_printer(&cluster)?;
    cluster.finish()
}

/// There is no other node that could tell it that its directory is old.
#[test]
#[ignore = "full tier"]
fn single_node_rolled_back_to_a_snapshot_continues_and_loses_no_reading() -> Result<()> {
    let (_fleet, settings) = start_fleet(3)?;
    let mut cluster = TestCluster::start(&["n1"])?;
    cluster.start_admin()?;
    cluster.enroll("site")?;
    cluster.apply(&settings)?;
    let before = await_more_readings_upstream(&cluster, &BTreeSet::new())?;
    wait("every device", TRANSITION_TIMEOUT, || ensure_one_device_per_printer(&cluster))?;
    await_devices_upstream(&cluster, PRINTERS, 0)?;

    let data = cluster.node("n1")?.data.clone();
    let snapshot = cluster.scratch("snapshot");
    cluster.signal("n1", Signal::SIGSTOP)?;
    copy(&data, &snapshot)?;
    cluster.signal("n1", Signal::SIGCONT)?;

    // Neither the rule nor its alert is in the snapshot.
    let rule = "[[alert]]\nname = \"devices\"\nwhen = 'cluster.devices > 0'\nnotify = [\"upstream\"]\n";
    cluster.apply(&format!("{settings}\n{rule}"))?;
    wait("the alert at the Web Admin", TRANSITION_TIMEOUT, || {
        ensure_alert_upstream(&cluster, "open", &Value::Null)
    })?;

    // Nor are this override and this merge.
    let devices = cluster.list(&["devices"])?;
    let [one, other, third] = [0, 1, 2].map(|n| devices[n]["id"].as_str().unwrap_or_default());
    cluster.quire_any(&["device", "set", third, "asset=A-4711"])?.ok()?;
    cluster.quire_any(&["merge", one, other])?.ok()?;
    await_devices_upstream(&cluster, PRINTERS - 1, 1)?;

    // Each start makes a new claim, which is not in the snapshot either.
    let before = await_more_readings_upstream(&cluster, &before)?;
    cluster.kill("n1")?;
    cluster.restart("n1")?;
    let before = await_more_readings_upstream(&cluster, &before)?;

    cluster.kill("n1")?;
    std::fs::remove_dir_all(&data).context("remove the later state")?;
    copy(&snapshot, &data)?;
    cluster.restart("n1")?;

    await_more_readings_upstream(&cluster, &before)?;
    let on_site = ids(&cluster.list(&["readings"])?)?;
    wait("all that it has read to be at the Web Admin", TRANSITION_TIMEOUT, || {
        let upstream = ids(&cluster.admin_list("readings")?)?;
        let lost: Vec<_> = on_site.difference(&upstream).collect();
        ensure!(lost.is_empty(), "{} of {} readings are not there: {lost:?}", lost.len(), on_site.len());
        Ok(())
    })?;

    let reason = Value::from("no longer known to the site");
    wait("the lost alert to end", TRANSITION_TIMEOUT, || {
        ensure_alert_upstream(&cluster, "cleared", &reason)
    })?;
    ensure_one_device_per_printer(&cluster)?;
    await_devices_upstream(&cluster, PRINTERS, 0)?;
    cluster.finish()
}

/// Waits until the Web Admin lists `count` devices, of which `typed` have the test's asset number.
fn await_devices_upstream(cluster: &TestCluster, count: usize, typed: usize) -> Result<()> {
    wait("the Web Admin to list the site's devices", TRANSITION_TIMEOUT, || {
        let devices = cluster.admin_list("devices")?;
        let with_asset = devices.iter().filter(|row| row["asset"] == "A-4711").count();
        ensure!(
            (devices.len(), with_asset) == (count, typed),
            "{} devices, {with_asset} of them typed",
            devices.len()
        );
        Ok(())
    })
}

/// The Web Admin has one alert of the test's rule, in this state and for this reason.
fn ensure_alert_upstream(cluster: &TestCluster, state: &str, reason: &Value) -> Result<()> {
    let mut alerts = cluster.admin_list("alerts")?;
    alerts.retain(|alert| alert["name"] == "devices");
    ensure!(alerts.len() == 1 && alerts[0]["state"] == state && alerts[0]["why"] == *reason, "{alerts:?}");
    Ok(())
}

/// The number of packets to devices that are not printers, which only sweeps probe.
fn sweep_packets(fleet: &Fleet) -> u64 {
    let rows = fleet.truth().iter().zip(fleet.counts());
    rows.filter(|(truth, _)| !truth.printer).map(|(_, count)| count.received).sum()
}

/// The time of the last request to each printer that answers.
fn last_request_times(fleet: &Fleet) -> Vec<u64> {
    let rows = fleet.truth().iter().zip(fleet.counts());
    rows.filter(|(truth, _)| truth.printer && !truth.silent).map(|(_, count)| count.last_ms).collect()
}

fn await_sweep(fleet: &Fleet, before: u64) -> Result<()> {
    wait("the sweep to begin", TRANSITION_TIMEOUT, || {
        ensure!(sweep_packets(fleet) > before, "no packet so far");
        Ok(())
    })
}

/// The current time in the format of the listings.
fn now() -> String {
    format!("{:.3}", jiff::Timestamp::now())
}

#[test]
#[ignore = "full tier"]
fn node_without_a_quorum_keeps_reading_starts_no_sweep_and_commits_its_readings_later() -> Result<()> {
    let faults = FleetFaults { silent: 1, ..FleetFaults::default() };
    let (fleet, mut settings) =
        start_fleet_of(3, FleetSpec { printers: PRINTERS + 1, others: 1, faults, ..FleetSpec::default() })?;
    // With three communities, the silent printer keeps a sweep busy for about 20 s. The owner must notice the lost quorum
    // before that sweep ends, and the reads must go on for longer.
    for community in ["second", "third"] {
        settings.push_str(&format!("[[snmp]]\nversion = \"2c\"\ncommunity = \"{community}\"\n"));
    }

    let mut cluster = TestCluster::start(&["n1", "n2", "n3"])?;
    cluster.start_admin()?;
    cluster.enroll("site")?;
    cluster.apply(&settings)?;
    await_more_readings_upstream(&cluster, &BTreeSet::new())?;

    let unit = wait("the first sweep to end", TRANSITION_TIMEOUT, || {
        cluster.list(&["units"])?.pop().filter(|unit| unit["state"] == "swept").context("it has not")
    })?;
    let owner = unit["node"].as_str().context("the unit has no owner")?;

    queue_a_sweep_behind_a_running_one(&cluster, owner)?;

    let others = ["n1", "n2", "n3"].into_iter().filter(|name| *name != owner);
    others.clone().try_for_each(|name| cluster.kill(name))?;
    await_quorum_lost(&cluster, owner)?;

    let from = now();
    let quiet = sweep_packets(&fleet);
    for _ in 0..READS {
        let before = last_request_times(&fleet);
        wait("every printer to be read", TRANSITION_TIMEOUT, || {
            let late = last_request_times(&fleet)
                .iter()
                .zip(&before)
                .filter(|(now, then)| **now < **then + READ_GAP_MS)
                .count();
            ensure!(late == 0, "{late} were not");
            Ok(())
        })?;
    }

    let until = now();
    ensure!(sweep_packets(&fleet) == quiet, "{owner} sweeps without a quorum");

    others.clone().try_for_each(|name| cluster.restart(name))?;
    cluster.await_all_alive()?;

    let kept = wait("the readings of that time", TRANSITION_TIMEOUT, || {
        let mut readings = cluster.list(&["readings"])?;
        let period = from.as_str()..until.as_str();
        readings
            .retain(|row| row["node"] == owner && row["at"].as_str().is_some_and(|at| period.contains(&at)));
        ensure_each_read_stored_once(&readings)
    })?;
    await_more_readings_upstream(&cluster, &kept)?;
    await_sweep(&fleet, quiet)?;
    cluster.finish()
}

/// Requests a sweep during the second pass of another. It is due when that one ends, by which time the test has
/// removed the quorum. Returns when `owner` has applied the request.
fn queue_a_sweep_behind_a_running_one(cluster: &TestCluster, owner: &str) -> Result<()> {
    cluster.quire_any(&["sweep"])?.ok()?;
    wait("the second pass to begin", TRANSITION_TIMEOUT, || {
        let units = cluster.list(&["units"])?;
        ensure!(units.iter().any(|unit| unit["seconds_left"].is_u64()), "{units:?}");
        Ok(())
    })?;

    cluster.quire_any(&["sweep"])?.ok()?;
    let index = cluster.status_of(&cluster.leader()?)?.applied;
    wait("the owner to apply the request", TRANSITION_TIMEOUT, || {
        let applied = cluster.status_of(owner)?.applied;
        ensure!(applied >= index, "it is at {applied} of {index}");
        Ok(())
    })
}

/// Fails unless every printer has a reading for each of its reads except the last, and none twice. Returns their ids.
fn ensure_each_read_stored_once(readings: &[Value]) -> Result<BTreeSet<String>> {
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
#[ignore = "full tier"]
fn cluster_restored_from_a_backup_keeps_its_key_settings_and_devices() -> Result<()> {
    let (_fleet, settings) = start_fleet(2)?;
    let mut cluster = TestCluster::start(&["n1"])?;
    cluster.start_admin()?;
    cluster.enroll("first life")?;
    cluster.apply(&settings)?;
    let before = await_more_readings_upstream(&cluster, &BTreeSet::new())?;

    let secret = cluster.scratch("passphrase");
    std::fs::write(&secret, "correct horse\n").context("write a passphrase")?;
    let passphrase = format!("@{}", secret.display());
    let file = cluster.scratch("quire.backup").display().to_string();
    cluster.quire("n1", &["backup", &file, "--passphrase", &passphrase])?.ok()?;
    let before = await_more_readings_upstream(&cluster, &before)?;
    let key = std::fs::read(cluster.node("n1")?.data.join("cluster.key")).context("read the cluster key")?;
    cluster.kill("n1")?;

    check_restore_refusals(&cluster, &file, &passphrase)?;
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

    // The Web Admin recognizes the cluster, and knows which of its readings it has.
    cluster.quire_admin(&["site", "revoke", "first life"])?.ok()?;
    cluster.enroll("second life")?;
    await_more_readings_upstream(&cluster, &before)?;
    check_enrolling_at_a_new_web_admin(&mut cluster)?;
    cluster.finish()
}

/// The Web Admin is lost with its disk, so the site cannot be revoked there. A new Web Admin must still enrol it.
fn check_enrolling_at_a_new_web_admin(cluster: &mut TestCluster) -> Result<()> {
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
    await_more_readings_upstream(cluster, &BTreeSet::new()).map(drop)
}

/// `restore` refuses a missing or wrong passphrase, a truncated or foreign file, and a directory that holds a node.
fn check_restore_refusals(cluster: &TestCluster, file: &str, passphrase: &str) -> Result<()> {
    let target_dir = cluster.scratch("nowhere").display().to_string();
    let refused = |data: &str, more: &[&str], reason: &str| -> Result<()> {
        let plain = ["--data-dir", data, "restore"];
        let output = cluster.programs().quire(&[&plain, more].concat())?;
        ensure!(
            output.code == 1 && output.stderr.contains(reason),
            "{more:?}: {} {}",
            output.code,
            output.stderr
        );
        Ok(())
    };

    let other = cluster.scratch("other");
    std::fs::write(&other, "incorrect horse").context("write a passphrase")?;
    let other = format!("@{}", other.display());
    refused(&target_dir, &[file], "it is protected")?;
    refused(&target_dir, &[file, "--passphrase", &other], "is not the one it was written with")?;

    let whole = std::fs::read(file).context("read the backup")?;
    let cut = cluster.scratch("cut").display().to_string();
    std::fs::write(&cut, &whole[..whole.len() - 40]).context("cut the backup short")?;
    refused(&target_dir, &[&cut, "--passphrase", passphrase, "--listen", "127.0.0.1:0"], "cut: ")?;
    std::fs::write(&cut, "no backup at all").context("write another file")?;
    refused(&target_dir, &[&cut], "not a backup that this version")?;

    let occupied = cluster.node("n1")?.data.display().to_string();
    refused(&occupied, &[file, "--passphrase", passphrase], "holds a node already")
}
