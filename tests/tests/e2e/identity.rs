//! Tests of rollback and clone detection.
//!
//! A node whose data directory was restored from a copy, or runs twice, is refused with the reason and never
//! votes. The other nodes continue.

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use quire_tests::cluster::{COMMAND_TIMEOUT, TRANSITION_TIMEOUT, TestCluster};
use quire_tests::process::{CommandOutput, copy, run, wait};
use std::path::{Path, PathBuf};

/// Three voters, the third one's data directory, and where a copy of it may go.
fn three() -> Result<(TestCluster, PathBuf, PathBuf)> {
    let cluster = TestCluster::start(&["n1", "n2", "n3"])?;
    let (data, copied) = (cluster.node("n3")?.data.clone(), cluster.scratch("copy"));
    Ok((cluster, data, copied))
}

/// A node's directory is `old` again: it is refused, and the others go on. Nor does it start while they are gone.
fn refused_when_put_back(
    mut cluster: TestCluster,
    (data, old): (&Path, &Path),
    others: [&str; 2],
) -> Result<()> {
    const WHY: &str = "data directory is older than acknowledged";
    replace(data, old)?;
    refused(&node(&cluster, data, &[])?, WHY)?;
    await_progress(&cluster)?;
    for other in others {
        cluster.kill(other)?;
    }
    refused(&node(&cluster, data, &[])?, WHY)?;
    cluster.finish()
}

fn replace(data: &Path, by: &Path) -> Result<()> {
    std::fs::remove_dir_all(data).context("remove the later state")?;
    copy(by, data)
}

/// Runs a node on a directory; it should end by itself.
fn node(cluster: &TestCluster, data: &Path, more: &[&str]) -> Result<CommandOutput> {
    let data = data.display().to_string();
    run(&cluster.programs().path("quire"), &[&["node", "--data-dir", &data], more].concat(), COMMAND_TIMEOUT)
}

fn refused(output: &CommandOutput, why: &str) -> Result<()> {
    ensure!(output.code == 1, "exit status {}: {}", output.code, output.stderr);
    ensure!(output.stderr.contains(why), "it says: {}", output.stderr);
    Ok(())
}

/// Waits until the cluster has committed more than it had when this was called.
fn await_progress(cluster: &TestCluster) -> Result<()> {
    let before = cluster.status()?;
    wait("the cluster to go on", TRANSITION_TIMEOUT, || {
        let now = cluster.status()?;
        ensure!(now.quorum && now.applied > before.applied + 2, "{now:?}");
        Ok(())
    })
}

#[test]
fn a_directory_put_back_from_before_its_last_start_is_refused() -> Result<()> {
    let (mut cluster, data, old) = three()?;
    cluster.stop("n3")?;
    copy(&data, &old)?;
    cluster.restart("n3")?;
    cluster.await_all_alive()?;
    cluster.stop("n3")?;
    refused_when_put_back(cluster, (&data, &old), ["n1", "n2"])
}

#[test]
fn a_machine_set_back_to_a_snapshot_of_its_disk_is_refused() -> Result<()> {
    let (mut cluster, data, old) = three()?;
    // What a snapshot of a running machine's disk holds.
    cluster.signal("n3", Signal::SIGSTOP)?;
    copy(&data, &old)?;
    cluster.signal("n3", Signal::SIGCONT)?;
    cluster.await_all_alive()?;
    await_progress(&cluster)?;
    await_progress(&cluster)?;
    cluster.kill("n3")?;
    refused_when_put_back(cluster, (&data, &old), ["n1", "n2"])
}

/// RocksDB opens with what was written before the damage; what the node promised after it is forgotten.
#[test]
fn a_write_ahead_log_that_is_damaged_in_its_middle_is_refused() -> Result<()> {
    let (mut cluster, data, _) = three()?;
    let files = std::fs::read_dir(data.join("db"))?.filter_map(|entry| Some(entry.ok()?.path()));
    let logs = files.filter(|path| path.extension().is_some_and(|kind| kind == "log"));
    let log = logs.max().context("no write-ahead log")?;
    // Within the next record, also where zeros fill up the block before it.
    let at = usize::try_from(log.metadata()?.len())? + 7;
    await_progress(&cluster)?;
    await_progress(&cluster)?;
    cluster.kill("n3")?;
    // The others note what it had acknowledged.
    await_progress(&cluster)?;
    let mut bytes = std::fs::read(&log)?;
    *bytes.get_mut(at).context("nothing was written since")? ^= 1;
    std::fs::write(&log, bytes)?;
    refused(&node(&cluster, &data, &[])?, "data directory is older than acknowledged")?;
    await_progress(&cluster)?;
    cluster.finish()
}

#[test]
fn a_copy_beside_the_original_is_refused() -> Result<()> {
    let (mut cluster, data, copied) = three()?;
    // A learner is not in touch with the original, and welcomes the copy.
    cluster.join("n4")?;
    cluster.await_all_alive()?;
    cluster.stop("n3")?;
    copy(&data, &copied)?;
    cluster.restart("n3")?;
    cluster.await_all_alive()?;
    let host = cluster.node("n3")?.listen.ip();
    let (listen, console) = (format!("{host}:0"), format!("{host}:0"));
    // Once with the original's count of starts, once with a higher one.
    for _ in 0..2 {
        let ended = node(&cluster, &copied, &["--listen", &listen, "--console", &console])?;
        refused(&ended, "duplicate node id")?;
    }
    cluster.await_all_alive()?;
    // The original's next start has the copy's last number.
    cluster.stop("n3")?;
    cluster.restart("n3")?;
    cluster.await_all_alive()?;
    await_progress(&cluster)?;
    cluster.finish()
}

/// Two of three lead by themselves, and their log would take the place of what the third one knows.
#[test]
fn who_knows_better_than_most_that_were_put_back_and_went_on_is_refused() -> Result<()> {
    const WHY: &str = "most other nodes were put back to an earlier day";
    const MAJORITY: [&str; 2] = ["n1", "n2"];
    let (mut cluster, third, _) = three()?;
    let old = |cluster: &TestCluster, name: &str| cluster.scratch(&format!("{name}-old"));
    // What snapshots of two running machines hold that are made together.
    MAJORITY.iter().try_for_each(|name| cluster.signal(name, Signal::SIGSTOP))?;
    MAJORITY.iter().try_for_each(|name| copy(&cluster.node(name)?.data, &old(&cluster, name)))?;
    MAJORITY.iter().try_for_each(|name| cluster.signal(name, Signal::SIGCONT))?;
    cluster.await_all_alive()?;
    await_progress(&cluster)?;
    let before = cluster.status()?;
    cluster.kill("n3")?;
    for name in MAJORITY {
        cluster.kill(name)?;
        replace(&cluster.node(name)?.data, &old(&cluster, name))?;
    }
    MAJORITY.iter().try_for_each(|name| cluster.restart(name))?;
    // Had they done less than was lost, the third one would refuse them.
    cluster.leader()?;
    for _ in 0..50 {
        cluster.token()?;
    }
    wait("the old states to do more than was lost", TRANSITION_TIMEOUT, || {
        let follower = if cluster.leader()? == "n1" { "n2" } else { "n1" };
        cluster.quire_any(&["transfer-leader", follower])?.ok()?;
        let now = cluster.status()?;
        ensure!(now.term > before.term && now.applied > before.applied + 20, "{now:?}");
        Ok(())
    })?;
    cluster.restart("n3")?;
    let (code, log) = cluster.await_exit("n3")?;
    ensure!(code == Some(1) && log.contains(WHY), "{code:?}: {log}");
    refused(&node(&cluster, &third, &[])?, WHY)?;
    await_progress(&cluster)?;
    cluster.finish()
}

/// Alone it leads at once, and would write over what the other one has.
#[test]
fn the_only_voter_put_back_ends_when_another_comes_that_knows_more() -> Result<()> {
    let mut cluster = TestCluster::start(&["n1", "n2"])?;
    let (data, old) = (cluster.node("n1")?.data.clone(), cluster.scratch("copy"));
    cluster.signal("n1", Signal::SIGSTOP)?;
    copy(&data, &old)?;
    cluster.signal("n1", Signal::SIGCONT)?;
    cluster.await_all_alive()?;
    // More than it writes by itself until the other one is back.
    for _ in 0..50 {
        cluster.token()?;
    }
    await_progress(&cluster)?;
    cluster.stop("n2")?;
    cluster.kill("n1")?;
    replace(&data, &old)?;
    cluster.restart("n1")?;
    wait("the old state to lead alone", TRANSITION_TIMEOUT, || {
        ensure!(cluster.status_of("n1")?.quorum);
        Ok(())
    })?;
    cluster.restart("n2")?;
    let (code, log) = cluster.await_exit("n1")?;
    ensure!(code == Some(1) && log.contains("data directory is older than acknowledged"), "{code:?}: {log}");
    // It does not vote, and waits for somebody who does.
    cluster.kill("n2")?;
    cluster.finish()
}

/// It would lead alone, and tell those who joined since that they were removed.
#[test]
fn the_first_node_put_back_to_when_it_was_alone_is_refused() -> Result<()> {
    let mut cluster = TestCluster::start(&["n1"])?;
    let (data, old) = (cluster.node("n1")?.data.clone(), cluster.scratch("copy"));
    cluster.stop("n1")?;
    copy(&data, &old)?;
    cluster.restart("n1")?;
    cluster.await_all_alive()?;
    cluster.join("n2")?;
    cluster.join("n3")?;
    cluster.await_voters(3)?;
    cluster.kill("n1")?;
    await_progress(&cluster)?;
    refused_when_put_back(cluster, (&data, &old), ["n2", "n3"])
}
