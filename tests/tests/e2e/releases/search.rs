//! Tests of sites in the middle of the search of a /8, each with a learned profile.
//!
//! That of release 0.7.0 has one node, and divided pages. That of 0.8.0 has three nodes, a pause, and a corrected split.

use std::fs;

use anyhow::{Context, Result, ensure};
use quire_coordinator::store::{rows, search_log};
use quire_node::sim::dump_stopped_node;
use quire_proto::store::{NodeSearch, UnitRow};
use quire_tests::cluster::TRANSITION_TIMEOUT;
use quire_tests::process::{ChildProcess, wait};
use serde_json::Value;

use super::{
    DEVICES, FixtureSite, Listing, NODES, READINGS, Release, USAGE, V14, V15, compare_rows, contains,
    restore_into_both_databases,
};

/// The folder `search` of a release.
#[derive(Clone, Copy)]
pub(super) struct SearchFixture {
    pub(super) release: Release,
    /// Shortly after its last entry.
    pub(super) time: &'static str,
}

const RUNNING: SearchFixture = SearchFixture { release: V14, time: "2027-01-01T23:16:20Z" };
pub(super) const PAUSED: SearchFixture = SearchFixture { release: V15, time: "2027-01-02T22:05:20Z" };

const PROFILES: Listing =
    Listing { command: &["script", "list"], id: &["name"], live: &["node", "runs", "failures"] };

#[test]
#[ignore = "full tier"]
fn search_of_a_slash_8_and_a_learned_profile_open_and_restore_without_loss() -> Result<()> {
    let Some(site) = unpack(RUNNING)? else { return Ok(()) };
    restore_backup(&site)?;

    for data in ["search/n1", "restored"] {
        let _node = site.start("quire", data, &["node", "--console", "127.0.0.1:7489"])?;
        compare_node(&site, data).context(data)?;
    }
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn paused_search_keeps_its_turns_readers_and_marks_and_continues() -> Result<()> {
    let Some(site) = unpack(PAUSED)? else { return Ok(()) };
    let folders = NODES.map(|name| format!("search/{name}"));

    // No listing shows turns or readers, so they are read from the tables.
    let stored = units(&site, &folders[0])?;
    let has_open_turn = |unit: &UnitRow| {
        search_log::of(unit).nodes.iter().any(|turn| turn.node != unit.node && !turn.sampled.is_empty())
    };
    ensure!(stored.iter().any(has_open_turn), "no other node is in the middle of a survey");

    let shared = stored.iter().find(|unit| unit.prefix == "127.0.1.0/24").context("a range is missing")?;
    ensure!(matches!(&shared.readers[..], [reader] if reader.node != shared.node), "{shared:?}");

    let start = |data: &String| site.start("quire", data, &["node"]);
    let nodes = folders.iter().map(start).collect::<Result<Vec<_>>>()?;
    for data in &folders {
        compare_paused_node(&site, data).context(data.clone())?;
    }
    drop(nodes);
    ensure!(turns(&units(&site, &folders[0])?) == turns(&stored), "the turns changed during the pause");

    let nodes = folders.iter().map(start).collect::<Result<Vec<_>>>()?;
    resume(&site, &folders[0], &nodes[0])
}

#[test]
#[ignore = "full tier"]
fn backup_of_a_paused_search_restores_with_its_pause_and_marks_and_continues() -> Result<()> {
    let Some(site) = unpack(PAUSED)? else { return Ok(()) };
    restore_backup(&site)?;

    let node = site.start("quire", "restored", &["node", "--console", "127.0.0.1:7489"])?;
    compare_paused_node(&site, "restored")?;
    resume(&site, "restored", &node)
}

#[test]
#[ignore = "full tier"]
fn divided_and_corrected_pages_open_and_restore_into_both_databases() -> Result<()> {
    for fixture in [RUNNING, PAUSED] {
        let Some(site) = unpack(fixture)? else { return Ok(()) };
        compare_usage(&site, "search/admin")?;
        drop(site);

        restore_into_both_databases(fixture.release, fixture.time, "search/admin-backup", compare_usage)?;
    }
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn corrected_pages_open_in_postgres() -> Result<()> {
    let Some(mut site) = unpack(PAUSED)? else { return Ok(()) };
    site.extract("search/postgres.tar.xz", "on-postgres")?;

    let Some(_database) = site.load_dump("on-postgres")? else { return Ok(()) };
    compare_usage(&site, "on-postgres")
}

pub(super) fn unpack(fixture: SearchFixture) -> Result<Option<FixtureSite>> {
    let Some(mut site) = FixtureSite::unpack(fixture.release)? else { return Ok(None) };
    site.set_time(fixture.time)?;
    site.extract("search/data.tar.gz", "search")?;
    Ok(Some(site))
}

/// Restores the node's backup into the data directory `restored`.
pub(super) fn restore_backup(site: &FixtureSite) -> Result<()> {
    let restore = ["restore", &site.fixture("search/backup"), "--name", "r1", "--listen", "127.0.0.1:7449"];
    site.run("quire", "restored", &restore)?.ok().map(drop)
}

pub(super) fn compare_usage(site: &FixtureSite, data: &str) -> Result<()> {
    let _server = site.start_admin(data)?;
    let rows = site.rows("quire-admin", data, &["usage", "--month", "2027-01"])?;
    compare_rows(&USAGE, &site.fixture("search/usage.json"), &rows)
}

fn compare_node(site: &FixtureSite, data: &str) -> Result<()> {
    site.await_quorum(data)?;

    for (listing, name) in [(DEVICES, "devices"), (READINGS, "readings"), (PROFILES, "profiles")] {
        let mut rows = site.rows("quire", data, listing.command)?;
        rows.retain(|row| row["origin"] != "built-in");
        compare_rows(&listing, &site.fixture(&format!("search/{name}.json")), &rows)?;
    }

    compare_progress(site, data)
}

/// Checks that the search is under way, and has not started over.
pub(super) fn compare_progress(site: &FixtureSite, data: &str) -> Result<()> {
    let old = stored_status(site)?;
    let new = status(site, data)?;
    ensure!(new["units"] == old["units"] && new["sweeps"]["units"] != 0, "was {old}\nis {new}");

    // The fixtures' community is now also tried by SNMPv1, so a first probe is a third of an address's packets, and no longer half.
    let done = old["sweeps"]["done"].as_u64().context("no search was under way")?;
    ensure!(addresses_left(&new)? <= addresses_left(&old)? + done / 3, "was {old}\nis {new}");
    Ok(())
}

fn compare_paused_node(site: &FixtureSite, data: &str) -> Result<()> {
    compare_node(site, data)?;

    let old = stored_status(site)?;
    let new = status(site, data)?;
    let pause = &new["sweeps"]["paused"];
    ensure!(pause.is_object() && contains(pause, &old["sweeps"]["paused"]), "was {old}\nis {new}");

    let marks = site.rows("quire", data, &["coverage", "--marked"])?;
    ensure!(matches!(&marks[..], [mark] if mark["network"] == "127.9.0.0/16"), "{marks:?}");
    Ok(())
}

/// Ends the pause, and waits for more probes than the reads of five printers explain. `node` is any node of the site.
fn resume(site: &FixtureSite, data: &str, node: &ChildProcess) -> Result<()> {
    site.await_quorum(data)?;
    let before = sent_datagrams(node)?;
    site.run("quire", data, &["sweep", "--resume"])?.ok()?;

    wait("the search to continue", TRANSITION_TIMEOUT, || {
        let sent = sent_datagrams(node)? - before;
        ensure!(sent > 1_000, "{sent} packets were sent");
        Ok(())
    })?;
    compare_progress(site, data)
}

/// The UDP datagrams that were sent in a process's network namespace.
pub(super) fn sent_datagrams(process: &ChildProcess) -> Result<u64> {
    let text = fs::read_to_string(format!("/proc/{}/net/snmp", process.id()))?;
    let mut lines = text.lines().filter(|line| line.starts_with("Udp: "));
    let names = lines.next().context("no names of UDP counters")?.split(' ');
    let values = lines.next().context("no UDP counters")?.split(' ');

    let (_, sent) = names.zip(values).find(|(name, _)| *name == "OutDatagrams").context("no OutDatagrams")?;
    Ok(sent.parse()?)
}

fn stored_status(site: &FixtureSite) -> Result<Value> {
    Ok(serde_json::from_str(&fs::read_to_string(site.fixture("search/status.json"))?)?)
}

pub(super) fn status(site: &FixtureSite, data: &str) -> Result<Value> {
    site.rows("quire", data, &["status"])?.pop().context("no status")
}

/// The units in the tables of a stopped node.
fn units(site: &FixtureSite, data: &str) -> Result<Vec<UnitRow>> {
    Ok(rows::units(&dump_stopped_node(&site.lab.scratch(data))?.tables)?)
}

/// What each node has searched of each unit. The upgrade to cluster version 17 adds which ranges the sweeping node has probed.
fn turns(units: &[UnitRow]) -> Vec<(&str, NodeSearch)> {
    let released_part = |unit: &UnitRow, entry: &NodeSearch| {
        let is_sweeper = unit.block.is_some() && entry.searched_at_ms > 0;
        let sampled = if is_sweeper { Default::default() } else { entry.sampled.clone() };
        NodeSearch { sampled, probed: Default::default(), ..entry.clone() }
    };
    let entries =
        units.iter().flat_map(|unit| search_log::of(unit).nodes.iter().map(move |entry| (unit, entry)));
    entries.map(|(unit, entry)| (unit.unit.as_str(), released_part(unit, entry))).collect()
}

/// A range that finishes leaves both sums, so `done` alone can fall while the search advances.
fn addresses_left(status: &Value) -> Result<u64> {
    let sum = |key: &str| status["sweeps"][key].as_u64().context("no search is under way");
    Ok(sum("addresses")? - sum("done")?)
}
