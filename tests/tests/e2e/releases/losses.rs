//! Tests of a site of release 0.9.0 that has lost printers and meters, and has replaced a printer, during the search of a /8.
//!
//! Its printers run as they did when the fixture was made, so an upgrade has no reason to end or repeat an alert.

use std::fs::{self, File};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nix::sched::{CloneFlags, setns};
use quire_proto::CLUSTER_VERSION;
use quire_tests::cluster::TRANSITION_TIMEOUT;
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{ChildProcess, wait};
use quire_tests::snmprec_agent::SnmprecAgent;
use serde_json::{Value, json};

use super::search::{SearchFixture, compare_progress, compare_usage, restore_backup, status, unpack};
use super::{DEVICES, FixtureSite, Listing, NODES, READINGS, V16, compare_rows, restore_into_both_databases};

const LOSSES: SearchFixture = SearchFixture { release: V16, time: "2027-01-04T09:31:20Z" };

/// The printer whose web server is gone.
const WITHOUT_METERS: &str = "0h6f8z5nj90jj";
const REPLACED: &str = "4penq1812w0ct";
const SUCCESSOR: &str = "7xh0ed3fzgnve";

/// The reads, ten seconds apart, for which the upgraded site runs. A loss takes fewer to be diagnosed.
const READS: usize = 8;
const READS_TIMEOUT: Duration = Duration::from_secs(300);

/// An alert's text may follow the release. `raises` shows one that has cleared and opened again under its id.
const ALERTS: Listing = Listing { command: &["alerts"], id: &["id"], live: &["what"] };

#[test]
#[ignore = "full tier"]
fn lost_printers_lost_meters_and_a_successor_outlast_the_upgrade_of_three_nodes() -> Result<()> {
    let Some(site) = unpack(LOSSES)? else { return Ok(()) };
    let admin = site.start_admin("search/admin")?;
    let _printers = start_printers(&site, &admin)?;

    let folders = NODES.map(|name| format!("search/{name}"));
    let start = |data: &String| site.start("quire", data, &["node"]);
    let _nodes = folders.iter().map(start).collect::<Result<Vec<_>>>()?;
    run_upgraded(&site, &folders[0])?;
    for data in &folders {
        compare_node(&site, data, &ALERTS).context(data.clone())?;
    }

    wait("the Web Admin to have everything", TRANSITION_TIMEOUT, || {
        let upstream = &status(&site, &folders[0])?["upstream"];
        ensure!(upstream["state"] == "connected" && upstream["pending"] == 0, "{upstream}");
        Ok(())
    })?;
    compare_admin_alerts(&site, "search/admin")?;
    check_successor(&site.rows("quire-admin", "search/admin", &["devices"])?)
}

#[test]
#[ignore = "full tier"]
fn lost_printers_lost_meters_and_a_successor_outlast_a_restore() -> Result<()> {
    let Some(site) = unpack(LOSSES)? else { return Ok(()) };
    restore_backup(&site)?;
    let admin = site.start_admin("search/admin")?;
    let _printers = start_printers(&site, &admin)?;

    let _node = site.start("quire", "restored", &["node", "--console", "127.0.0.1:7489"])?;
    run_upgraded(&site, "restored")?;
    compare_node(&site, "restored", &ALERTS)
}

#[test]
#[ignore = "full tier"]
fn losses_and_a_successor_open_and_restore_in_both_databases_of_the_web_admin() -> Result<()> {
    let Some(mut site) = unpack(LOSSES)? else { return Ok(()) };
    compare_admin(&site, "search/admin")?;

    site.extract("search/postgres.tar.xz", "on-postgres")?;
    if let Some(_database) = site.load_dump("on-postgres")? {
        compare_admin(&site, "on-postgres")?;
    }
    drop(site);

    restore_into_both_databases(V16, LOSSES.time, "search/admin-backup", compare_admin)
}

/// Moves this test's thread into the network namespace of `neighbour`, and starts the printers there.
fn start_printers(site: &FixtureSite, neighbour: &ChildProcess) -> Result<(SnmprecAgent, [Fleet; 2])> {
    setns(File::open(format!("/proc/{}/ns/net", neighbour.id()))?, CloneFlags::CLONE_NEWNET)?;

    let recording = fs::read_to_string(site.fixture("search/hp.snmprec"))?;
    let without_meters = SnmprecAgent::start("127.0.1.50:1161".parse()?, "public", &recording)?;

    let common = FleetSpec { port: 1161, others: 0, ..FleetSpec::default() };
    let successor = FleetSpec { base: [127, 0, 1, 60].into(), printers: 1, seed: 8, ..common.clone() };
    let community = "rotated".to_owned();
    let lost = FleetSpec { base: [127, 0, 2, 10].into(), printers: 4, seed: 2, community, ..common };
    Ok((without_meters, [Fleet::start(&successor)?, Fleet::start(&lost)?]))
}

/// Waits for this build's cluster version, and then for [`READS`] readings.
fn run_upgraded(site: &FixtureSite, data: &str) -> Result<()> {
    site.await_quorum(data)?;
    wait("the cluster version of this build", TRANSITION_TIMEOUT, || {
        let status = status(site, data)?;
        ensure!(status["cluster_version"] == CLUSTER_VERSION, "{status}");
        Ok(())
    })?;

    let count_readings = || -> Result<usize> {
        let readings = site.rows("quire", data, READINGS.command)?;
        Ok(readings.iter().filter(|reading| reading["device"] == WITHOUT_METERS).count())
    };
    let before = count_readings()?;
    wait("further readings", READS_TIMEOUT, || {
        let new = count_readings()?.saturating_sub(before);
        ensure!(new >= READS, "{new} have arrived");
        Ok(())
    })
}

fn compare_node(site: &FixtureSite, data: &str, alerts: &Listing) -> Result<()> {
    compare_alerts(alerts, &site.fixture("search/alerts.json"), site.rows("quire", data, alerts.command)?)?;
    check_successor(&site.rows("quire", data, DEVICES.command)?)?;

    let printers = &status(site, data)?["printers"];
    let counts = ["answering", "expected", "replaced"].map(|key| printers[key].clone());
    ensure!(counts == [2, 6, 1], "{printers}");

    let mut readings = site.rows("quire", data, READINGS.command)?;
    let stored = fs::read_to_string(site.fixture("search/readings.json"))?;
    readings.retain(|reading| stored.contains(&reading["id"].to_string()));
    compare_rows(&READINGS, &site.fixture("search/readings.json"), &readings)?;

    compare_progress(site, data)
}

fn compare_admin(site: &FixtureSite, data: &str) -> Result<()> {
    compare_usage(site, data)?;
    compare_admin_alerts(site, data)?;

    let devices = site.rows("quire-admin", data, DEVICES.command)?;
    compare_rows(&DEVICES, &site.fixture("search/admin-devices.json"), &devices)?;
    check_successor(&devices)
}

fn compare_admin_alerts(site: &FixtureSite, data: &str) -> Result<()> {
    let alerts = site.rows("quire-admin", data, ALERTS.command)?;
    compare_alerts(&ALERTS, &site.fixture("search/admin-alerts.json"), alerts)
}

/// Checks that both alerts are open with their ids, and that no other alert tells of the same printers.
fn compare_alerts(listing: &Listing, file: &str, mut alerts: Vec<Value>) -> Result<()> {
    let names = ["printers lost", "meters lost", "printer silent"];
    alerts.retain(|alert| names.iter().any(|name| alert["name"] == *name));
    ensure!(alerts.len() == 2 && alerts.iter().all(|alert| alert["state"] == "open"), "{}", json!(alerts));

    compare_rows(listing, file, &alerts)
}

fn check_successor(devices: &[Value]) -> Result<()> {
    let replaced = Vec::from_iter(devices.iter().filter(|device| device["replaced_by"].is_string()));
    let [old] = replaced[..] else { bail!("these are replaced: {}", json!(replaced)) };

    ensure!(devices.len() == 7, "{}", json!(devices));
    ensure!(old["id"] == REPLACED && old["replaced_by"] == SUCCESSOR, "{old}");
    ensure!(old["replaced_at"] == "2027-01-04T09:29:19.041Z", "{old}");
    Ok(())
}
