//! End-to-end test of the main use case.
//!
//! Three real nodes discover a simulated fleet and lose their leader to `kill -9` in the middle of a sweep.
//! The Web Admin must still have every reading exactly once.

use anyhow::{Context, Result, bail, ensure};
use quire_tests::cluster::{ParsedStatus, TRANSITION_TIMEOUT, TestCluster, settings};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{free_udp_port, wait};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

/// Timeout for a sweep of 2,048 addresses at 500 packets a second with its retries, on a busy machine.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(120);

#[test]
fn killing_the_leader_during_a_sweep_loses_no_reading() -> Result<()> {
    let base = Ipv4Addr::new(127, 20, 0, 1);
    let port = free_udp_port(base.into())?;
    let fleet = Fleet::start(&FleetSpec {
        base,
        port,
        printers: 60,
        others: 20,
        per_net: 10,
        ..FleetSpec::default()
    })?;
    let mut cluster = TestCluster::start(&["n1", "n2", "n3"])?;
    cluster.start_admin()?;
    cluster.enroll("demo site")?;
    cluster.apply(&settings(&["127.20.0.0/21"], port, 500))?;

    await_each_printer_found_once(&cluster, &fleet)?;
    await_every_unit_owned(&cluster, 3)?;
    let before = await_each_reading_upstream_once(&cluster)?;

    let dead = kill_the_leader_in_a_sweep(&mut cluster, &fleet)?;
    let leader = cluster.leader()?;
    ensure!(leader != dead, "the dead node {dead} still leads");
    await_every_unit_owned(&cluster, 2)?;
    wait("the link to move", TRANSITION_TIMEOUT, || {
        let upstream = cluster.await_upstream()?.upstream;
        ensure!(upstream.holder.as_deref().is_some_and(|holder| holder != dead), "it is {upstream:?}");
        Ok(())
    })?;

    await_new_reading_of_each_device(&cluster, &before)?;
    await_each_reading_upstream_once(&cluster)?;
    await_each_printer_found_once(&cluster, &fleet)?;
    await_each_device_upstream(&cluster, &fleet)?;

    cluster.restart(&dead)?;
    cluster.await_all_alive()?;
    ensure!(fleet.counts().iter().all(|count| count.sets == 0), "a device was sent a SET");
    cluster.finish()
}

fn text<'a>(row: &'a Value, key: &str) -> Option<&'a str> {
    row.get(key).and_then(Value::as_str)
}

fn unique_ids(rows: &[Value]) -> Result<BTreeSet<String>> {
    let mut ids = BTreeSet::new();
    for row in rows {
        let id = text(row, "id").with_context(|| format!("no id in {row}"))?;
        ensure!(ids.insert(id.to_owned()), "{id} is there twice");
    }
    Ok(ids)
}

/// Waits until the devices are exactly the fleet's printers, each with its serial, its MAC and at least its true
/// total.
fn await_each_printer_found_once(cluster: &TestCluster, fleet: &Fleet) -> Result<()> {
    wait("every printer", SWEEP_TIMEOUT, || {
        let devices = cluster.list(&["devices"])?;
        unique_ids(&devices)?;
        let mut by_serial: BTreeMap<&str, &Value> = BTreeMap::new();
        for device in &devices {
            let serial = text(device, "serial").with_context(|| format!("no serial in {device}"))?;
            ensure!(by_serial.insert(serial, device).is_none(), "{serial} is there twice");
        }

        for printer in fleet.printers() {
            let serial = printer.serial.as_deref().context("a printer without a serial")?;
            let device = by_serial.remove(serial).with_context(|| format!("{printer:?} was not found"))?;
            ensure!(text(device, "mac") == Some(&printer.mac), "{printer:?} is {device}");
            ensure!(device["counters"]["total"].as_u64() >= printer.total, "{printer:?} is {device}");
        }
        ensure!(by_serial.is_empty(), "these are no printers of the fleet: {by_serial:?}");
        Ok(())
    })
}

/// Waits until no unit is unassigned and exactly `owners` nodes, all alive, own units.
fn await_every_unit_owned(cluster: &TestCluster, owners: usize) -> Result<ParsedStatus> {
    wait("every unit to have an owner", TRANSITION_TIMEOUT, || {
        let status = cluster.status()?;
        ensure!(status.units >= 8 && status.unassigned == 0, "{status:?}");
        let owning: Vec<_> = status.members.iter().filter(|member| member.units > 0).collect();
        ensure!(owning.len() == owners && owning.iter().all(|member| member.alive), "{status:?}");
        ensure!(owning.iter().map(|member| member.units).sum::<u64>() == status.units, "{status:?}");

        let units = cluster.list(&["units"])?;
        ensure!(units.len() as u64 == status.units, "{} rows of {}", units.len(), status.units);
        let names: BTreeSet<_> = owning.iter().map(|member| member.name.as_str()).collect();
        match units.iter().find(|unit| !text(unit, "node").is_some_and(|node| names.contains(node))) {
            Some(unit) => bail!("{unit} is owned by none of {names:?}"),
            None => Ok(status),
        }
    })
}

/// Waits until the Web Admin has all of the site's current readings, with no duplicate and none that the site lacks.
/// Returns the number of readings by device.
fn await_each_reading_upstream_once(cluster: &TestCluster) -> Result<BTreeMap<String, usize>> {
    let readings = cluster.list(&["readings"])?;
    let on_site = unique_ids(&readings)?;
    ensure!(!on_site.is_empty(), "there is no reading");

    wait("the Web Admin to have every reading", TRANSITION_TIMEOUT, || {
        let upstream = unique_ids(&cluster.admin_list("readings")?)?;
        let missing: Vec<_> = on_site.difference(&upstream).take(3).collect();
        ensure!(missing.is_empty(), "{missing:?} are missing");
        let known = unique_ids(&cluster.list(&["readings"])?)?;
        let unknown: Vec<_> = upstream.difference(&known).take(3).collect();
        ensure!(unknown.is_empty(), "{unknown:?} are unknown to the site");
        Ok(())
    })?;

    let mut count = BTreeMap::new();
    for reading in &readings {
        *count.entry(text(reading, "device").context("a reading of no device")?.to_owned()).or_default() += 1;
    }
    Ok(count)
}

/// The sweep takes at least 4 s, so the leader dies while addresses are still being probed. Only a sweep probes
/// devices that are not printers, so a packet to one of them shows that the sweep has begun.
fn kill_the_leader_in_a_sweep(cluster: &mut TestCluster, fleet: &Fleet) -> Result<String> {
    let leader = cluster.leader()?;
    let packets_to_non_printers = || {
        let rows = fleet.truth().iter().zip(fleet.counts());
        rows.filter(|(truth, _)| !truth.printer).map(|(_, count)| count.received).sum::<u64>()
    };

    let before = packets_to_non_printers();
    cluster.quire_any(&["sweep"])?.ok()?;
    wait("the sweep to begin", TRANSITION_TIMEOUT, || {
        ensure!(packets_to_non_printers() > before, "no packet so far");
        Ok(())
    })?;

    cluster.kill(&leader)?;
    Ok(leader)
}

/// Waits until each device has more readings than `before`. Meters are read every 10 s.
fn await_new_reading_of_each_device(cluster: &TestCluster, before: &BTreeMap<String, usize>) -> Result<()> {
    wait("another reading of every device", SWEEP_TIMEOUT, || {
        let mut count: BTreeMap<String, usize> = BTreeMap::new();
        for reading in cluster.list(&["readings"])? {
            *count
                .entry(text(&reading, "device").context("a reading of no device")?.to_owned())
                .or_default() += 1;
        }

        let behind = before.iter().find(|(device, had)| count.get(*device).is_none_or(|has| has <= had));
        ensure!(behind.is_none(), "{behind:?} has no new reading");
        Ok(())
    })
}

fn await_each_device_upstream(cluster: &TestCluster, fleet: &Fleet) -> Result<()> {
    wait("the Web Admin to know each device", TRANSITION_TIMEOUT, || {
        let devices = cluster.admin_list("devices")?;
        let upstream: BTreeSet<_> = devices.iter().filter_map(|device| text(device, "serial")).collect();
        let truth: BTreeSet<_> = fleet.printers().filter_map(|printer| printer.serial.as_deref()).collect();
        ensure!(upstream == truth && devices.len() == truth.len(), "{} of {}", upstream.len(), truth.len());
        Ok(())
    })
}
