//! Trials with a fault of a machine: its clock, disk, address or routes.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use serde_json::Value;

use super::site::{Skipped, TrialSite, poll, text};
use crate::accidents::site::{fake_clock, set_clock};
use crate::accidents::wires::DEVICES;
use quire_tests::cluster::ProgramPlacement;
use quire_tests::disk::SmallDisk;
use quire_tests::netns::ip;
use quire_tests::process::faketime;

const THREE_YEARS_S: i64 = 3 * 365 * 86_400;

fn with_fake_clocks(nodes: usize) -> Result<TrialSite> {
    let mut site = TrialSite::wire(nodes)?;
    let library = faketime().context(Skipped)?;

    for name in &site.nodes {
        let environment = fake_clock(&site.cluster, name, &library)?;
        site.cluster.set_placement(name, ProgramPlacement { environment, ..site.wires.placement(name)? });
    }
    Ok(site)
}

fn ensure_no_reading_deleted(before: &[Value], after: &[Value]) -> Result<()> {
    let ids: BTreeSet<&str> = after.iter().map(|row| text(row, "id")).collect();
    ensure!(before.iter().all(|row| ids.contains(text(row, "id"))), "readings were deleted");
    Ok(())
}

/// The leader's clock jumps three years ahead, and then its successor's three years back.
pub(super) fn clock_jumps() -> Result<Duration> {
    let mut site = with_fake_clocks(3)?;
    let earliest = Timestamp::now() - Duration::from_secs(60);
    site.form(&[&[], &[]], 3)?;
    site.start_work(false)?;
    let before = site.cluster.list(&["readings"])?;

    let mut took = Duration::ZERO;
    for offset_s in [THREE_YEARS_S, -THREE_YEARS_S] {
        let leader = site.cluster.leader()?;
        let others: Vec<&str> =
            site.nodes.iter().map(String::as_str).filter(|name| *name != leader).collect();
        let clock = site.cluster.scratch(&format!("{leader}.clock"));

        set_clock(&clock, offset_s)?;
        site.await_leader(others[0], &others)?;
        took = took.max(site.await_readings()?);

        set_clock(&clock, 0)?;
        site.cluster.await_all_alive()?;
    }

    site.await_readings()?;
    let after = site.cluster.list(&["readings"])?;
    ensure_no_reading_deleted(&before, &after)?;
    for row in after.iter().chain(&site.cluster.admin_list("readings")?) {
        let at: Timestamp = text(row, "at").parse()?;
        ensure!((earliest..Timestamp::now()).contains(&at), "a reading is dated {}", row["at"]);
    }
    site.finish("n1").map(|()| took)
}

/// A single node's clock jumps three years back, three years ahead, and returns.
pub(super) fn single_node_clock_jumps() -> Result<Duration> {
    let mut site = with_fake_clocks(1)?;
    site.form(&[], 1)?;
    site.start_work(false)?;
    let before = site.cluster.list(&["readings"])?;
    let clock = site.cluster.scratch("n1.clock");

    set_clock(&clock, -THREE_YEARS_S)?;
    site.await_readings()?;

    set_clock(&clock, THREE_YEARS_S)?;
    poll("readings after the jump", || {
        let next_day = Timestamp::now() + Duration::from_secs(86_400);
        let devices = site.cluster.list(&["devices"])?;
        let is_ahead =
            |device: &Value| text(device, "metered_at").parse().is_ok_and(|at: Timestamp| at > next_day);
        ensure!(devices.iter().all(is_ahead), "some devices have none");
        Ok(())
    })?;

    set_clock(&clock, 0)?;
    let took = site.await_readings()?;
    ensure_no_reading_deleted(&before, &site.cluster.list(&["readings"])?)?;
    site.finish("n1").map(|()| took)
}

pub(super) fn leader_disk_full() -> Result<Duration> {
    let mut site = TrialSite::wire(3)?;
    let disk = SmallDisk::mount(&site.cluster.scratch("n1"), 600)?.context("mount a small disk")?;
    site.form(&[&[], &[]], 3)?;
    site.start_work(false)?;

    site.cluster.expect_error("MB are left on the disk");
    disk.fill(5)?;
    let took = site.await_readings()?;
    site.await_leader("n2", &["n2", "n3"])?;
    site.await_finding("n2", "problem", "the disk is nearly full")?;

    site.cluster.stop("n1")?;
    drop(disk);
    site.finish("n2").map(|()| took)
}

/// Follows the manual's procedure: one voter keeps its old address until it has learnt the others' new ones.
pub(super) fn all_addresses_changed() -> Result<Duration> {
    let mut site = TrialSite::of_three(false)?;
    let renumber = |site: &mut TrialSite, name: &str| {
        let namespace = site.wires.namespace(name);
        let new = format!("10.79.0.{}", 101 + site.wires.port(name)?);
        ip(&format!("-n {namespace} addr del {}/24 dev lan0", site.wires.host(name)?))?;
        ip(&format!("-n {namespace} addr add {new}/24 dev lan0"))?;
        ip(&format!("-n {namespace} route add 10.76.0.0/15 via {}", site.wires.host("devices")?))?;
        site.cluster.spawn_with(name, &["--listen", &format!("{new}:7440"), "--console", "127.0.0.1:7480"])
    };

    site.nodes.iter().try_for_each(|name| site.cluster.kill(name))?;
    site.cluster.restart("n1")?;
    renumber(&mut site, "n2")?;
    renumber(&mut site, "n3")?;
    poll("the new addresses", || {
        let members = site.cluster.list(&["members"])?;
        let renumbered = members.iter().filter(|member| text(member, "address").ends_with(":7440")).count();
        ensure!(renumbered == 2, "{members:?}");
        Ok(())
    })?;

    site.cluster.stop("n1")?;
    renumber(&mut site, "n1")?;
    let took = site.await_readings()?;
    site.cluster.await_all_alive()?;
    site.finish("n1").map(|()| took)
}

pub(super) fn route_to_printers_lost() -> Result<Duration> {
    let site = TrialSite::of_three(false)?;
    let owner =
        site.cluster.status()?.members.into_iter().rfind(|member| member.units > 0).context("no owner")?;

    ip(&format!("-n {} route del 10.76.0.0/15", site.wires.namespace(&owner.name)))?;
    let took = site.await_readings()?;
    site.finish("n1").map(|()| took)
}

/// First no node gets answers, as at night. Then only one node gets none.
pub(super) fn snmp_firewalled() -> Result<Duration> {
    let site = TrialSite::of_three(false)?;
    let owners = || -> Result<Vec<String>> {
        Ok(site.cluster.list(&["units"])?.iter().map(|unit| text(unit, "node").to_owned()).collect())
    };
    let before = owners()?;

    site.nodes.iter().try_for_each(|node| site.cut(node, DEVICES, true))?;
    site.await_finding("n1", "problem", "8 printers in")?;

    site.nodes.iter().try_for_each(|node| site.cut(node, DEVICES, false))?;
    site.await_readings()?;
    ensure!(owners()? == before, "ranges moved from {before:?}");

    site.cut(&before[0], DEVICES, true)?;
    let took = site.await_readings()?;
    ensure!(!owners()?.contains(&before[0]), "{} still has a range", before[0]);
    site.finish("n1").map(|()| took)
}

/// The address of `n3` changes while it runs. The node was started without a fixed address.
pub(super) fn address_changed() -> Result<Duration> {
    let mut site = TrialSite::wire(3)?;
    let namespace = site.wires.namespace("n3");
    let gateway = site.wires.host(DEVICES)?;
    let add_route = || ip(&format!("-n {namespace} route add default via {gateway}"));
    add_route()?;
    site.form(&[&[]], 1)?;

    let leader = site.cluster.node("n1")?.listen.to_string();
    let token_file = site.cluster.scratch("n3.token");
    std::fs::write(&token_file, site.cluster.token()?)?;
    site.cluster.add("n3")?;
    let token = format!("@{}", token_file.display());
    site.cluster
        .spawn_with("n3", &["--name", "n3", "--zone", "branch", "--join", &leader, "--token", &token])?;
    site.cluster.await_voters(3)?;
    site.start_work(true)?;

    ip(&format!("-n {namespace} addr del {}/24 dev lan0", site.wires.host("n3")?))?;
    ip(&format!("-n {namespace} addr add 10.79.0.103/24 dev lan0"))?;
    add_route()?;

    let took = site.await_readings()?;
    poll("the new address", || {
        let members = site.cluster.list(&["members"])?;
        ensure!(members.iter().any(|member| member["address"] == "10.79.0.103:7440"), "{members:?}");
        Ok(())
    })?;
    site.cluster.await_all_alive()?;
    site.finish("n3").map(|()| took)
}

/// `recover` puts the only survivor to work even though it was drained.
pub(super) fn recover_drained() -> Result<Duration> {
    let mut site = TrialSite::of_three(false)?;
    site.cluster.quire_any(&["drain", "n3"])?.ok()?;
    poll("n3 to have no range", || {
        let members = site.cluster.status_of("n3")?.members;
        ensure!(members.iter().any(|member| member.name == "n3" && member.units == 0), "{members:?}");
        Ok(())
    })?;

    ["n1", "n2"].iter().try_for_each(|name| site.cluster.kill(name))?;
    poll("n3 to miss its quorum", || {
        ensure!(!site.cluster.status_of("n3")?.quorum, "it has one");
        Ok(())
    })?;

    site.cluster.quire("n3", &["recover", "--i-have-lost-quorum"])?.ok()?;
    let took = site.await_readings()?;
    site.finish("n3").map(|()| took)
}
