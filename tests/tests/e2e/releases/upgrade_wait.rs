//! Tests of a cluster from before the previous release, which runs only Raft until all its nodes run this one.

use anyhow::{Result, ensure};
use quire_node::sim::dump_stopped_node;
use quire_tests::cluster::TRANSITION_TIMEOUT;
use quire_tests::process::{ChildProcess, wait};

use super::search::{PAUSED, compare_progress, sent_datagrams, status, unpack};
use super::{DEVICES, FixtureSite, NODES, READINGS, V9, compare_rows};

#[test]
#[ignore = "full tier"]
fn old_cluster_names_its_missing_node_and_works_only_once_that_is_removed() -> Result<()> {
    let Some(site) = unpack(PAUSED)? else { return Ok(()) };
    let folders = ["search/n1", "search/n2"];
    let nodes = start(&site, &folders)?;

    for data in folders {
        wait("the node to name the missing one", TRANSITION_TIMEOUT, || {
            let status = status(&site, data)?;
            let why = status["not_ready"].as_str().unwrap_or_default();
            ensure!(status["quorum"] == true && why.starts_with("waiting for n3: "), "{status}");
            Ok(())
        })?;
    }

    let refused = site.run("quire", folders[1], &["sweep", "--resume"])?;
    ensure!(refused.code != 0 && refused.stderr.contains("waiting for n3"), "{refused:?}");
    let doctor = site.run("quire", folders[1], &["doctor"])?;
    ensure!(doctor.code != 0 && doctor.stdout.contains("waiting for n3"), "{doctor:?}");
    ensure!(sent_datagrams(&nodes[0])? == 0, "a node searched or read before the upgrade");

    site.run("quire", folders[1], &["remove", "n3"])?.ok()?;
    for data in folders {
        site.await_quorum(data)?;
        compare_progress(&site, data)?;
        for (listing, name) in [(DEVICES, "devices"), (READINGS, "readings")] {
            let rows = site.rows("quire", data, listing.command)?;
            compare_rows(&listing, &site.fixture(&format!("search/{name}.json")), &rows)?;
        }
    }
    Ok(())
}

/// The nodes of this fixture stopped at different log entries.
#[test]
#[ignore = "full tier"]
fn nodes_of_an_old_cluster_end_with_equal_rows() -> Result<()> {
    let Some(site) = FixtureSite::unpack(V9)? else { return Ok(()) };
    let _nodes = start(&site, &NODES)?;
    NODES.into_iter().try_for_each(|name| site.await_quorum(name))?;

    let dumps = wait("all nodes to be at one log entry", TRANSITION_TIMEOUT, || {
        let dump = |name: &str| dump_stopped_node(&site.lab.scratch(name));
        let dumps = NODES.into_iter().map(dump).collect::<Result<Vec<_>, _>>()?;
        ensure!(dumps.iter().all(|dump| dump.applied == dumps[0].applied), "they are at different entries");
        Ok(dumps)
    })?;
    ensure!(dumps.iter().all(|dump| dump.tables == dumps[0].tables), "the nodes' rows differ");
    Ok(())
}

fn start(site: &FixtureSite, folders: &[&str]) -> Result<Vec<ChildProcess>> {
    folders.iter().map(|data| site.start("quire", data, &["node"])).collect()
}
