//! Tests of rollback and clone detection.
//!
//! A node whose data directory was restored from a copy, or runs twice, is refused with the reason and never
//! votes. The other nodes continue.

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use quire_tests::cluster::{COMMAND_TIMEOUT, TRANSITION_TIMEOUT, TestCluster};
use quire_tests::process::{CommandOutput, copy, run, wait};
use std::path::{Path, PathBuf};

const STALE_DIRECTORY: &str = "data directory is older than acknowledged";

fn start_three_voters() -> Result<TestCluster> {
    TestCluster::start(&["n1", "n2", "n3"])
}

fn data_dir(cluster: &TestCluster, name: &str) -> Result<PathBuf> {
    Ok(cluster.node(name)?.data.clone())
}

/// Replaces a node's directory `data` with the copy `old`. The node must be refused while the others keep working,
/// and also after they are killed.
fn check_rollback_is_refused(
    mut cluster: TestCluster,
    data: &Path,
    old: &Path,
    others: [&str; 2],
) -> Result<()> {
    replace(data, old)?;
    ensure_refused(&run_node(&cluster, data, &[])?, STALE_DIRECTORY)?;
    await_progress(&cluster)?;

    for other in others {
        cluster.kill(other)?;
    }
    ensure_refused(&run_node(&cluster, data, &[])?, STALE_DIRECTORY)?;
    cluster.finish()
}

fn replace(data: &Path, by: &Path) -> Result<()> {
    std::fs::remove_dir_all(data).context("remove the later state")?;
    copy(by, data)
}

/// Runs a node on a directory until it exits by itself.
fn run_node(cluster: &TestCluster, data: &Path, more: &[&str]) -> Result<CommandOutput> {
    let data = data.display().to_string();
    run(&cluster.programs().path("quire"), &[&["node", "--data-dir", &data], more].concat(), COMMAND_TIMEOUT)
}

fn ensure_refused(output: &CommandOutput, reason: &str) -> Result<()> {
    ensure!(output.code == 1, "exit status {}: {}", output.code, output.stderr);
    ensure!(output.stderr.contains(reason), "it says: {}", output.stderr);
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
#[ignore = "full tier"]
fn node_refuses_a_data_directory_copied_before_its_last_start() -> Result<()> {
    let mut cluster = start_three_voters()?;
    let data = data_dir(&cluster, "n3")?;
    let old = cluster.scratch("copy");

    cluster.stop("n3")?;
    copy(&data, &old)?;

    cluster.restart("n3")?;
    cluster.await_all_alive()?;
    cluster.stop("n3")?;

    check_rollback_is_refused(cluster, &data, &old, ["n1", "n2"])
}

#[test]
#[ignore = "full tier"]
fn node_restored_from_a_disk_snapshot_taken_while_running_is_refused() -> Result<()> {
    let mut cluster = start_three_voters()?;
    let data = data_dir(&cluster, "n3")?;
    let old = cluster.scratch("copy");

    // Copying the directory of a paused process is like taking a snapshot of a running machine's disk.
    cluster.signal("n3", Signal::SIGSTOP)?;
    copy(&data, &old)?;
    cluster.signal("n3", Signal::SIGCONT)?;

    cluster.await_all_alive()?;
    await_progress(&cluster)?;
    await_progress(&cluster)?;
    cluster.kill("n3")?;

    check_rollback_is_refused(cluster, &data, &old, ["n1", "n2"])
}

/// RocksDB opens with the records before the damage, so the node forgets what it acknowledged after them.
#[test]
#[ignore = "full tier"]
fn a_write_ahead_log_that_is_damaged_in_its_middle_is_refused() -> Result<()> {
    let mut cluster = start_three_voters()?;
    let data = data_dir(&cluster, "n3")?;
    let files = std::fs::read_dir(data.join("db"))?.filter_map(|entry| Some(entry.ok()?.path()));
    let logs = files.filter(|path| path.extension().is_some_and(|kind| kind == "log"));
    let log = logs.max().context("no write-ahead log")?;
    // This offset lies within the next record, even if zeros pad the block before it.
    let at = usize::try_from(log.metadata()?.len())? + 7;

    await_progress(&cluster)?;
    await_progress(&cluster)?;
    cluster.kill("n3")?;
    // Let the others record what n3 had acknowledged.
    await_progress(&cluster)?;

    let mut bytes = std::fs::read(&log)?;
    *bytes.get_mut(at).context("nothing was written since")? ^= 1;
    std::fs::write(&log, bytes)?;

    ensure_refused(&run_node(&cluster, &data, &[])?, STALE_DIRECTORY)?;
    await_progress(&cluster)?;
    cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn clone_of_a_running_node_is_refused() -> Result<()> {
    let mut cluster = start_three_voters()?;
    let data = data_dir(&cluster, "n3")?;
    let copied = cluster.scratch("copy");

    // A learner has no connection to the original, so it accepts the clone.
    cluster.join("n4")?;
    cluster.await_all_alive()?;

    cluster.stop("n3")?;
    copy(&data, &copied)?;
    cluster.restart("n3")?;
    cluster.await_all_alive()?;

    let host = cluster.node("n3")?.listen.ip();
    let listen = format!("{host}:0");
    let console = format!("{host}:0");
    // The clone starts once with the original's start count, and once with a higher one.
    for _ in 0..2 {
        let ended = run_node(&cluster, &copied, &["--listen", &listen, "--console", &console])?;
        ensure_refused(&ended, "duplicate node id")?;
    }
    cluster.await_all_alive()?;

    // The original's next start has the same count as the clone's last one.
    cluster.stop("n3")?;
    cluster.restart("n3")?;
    cluster.await_all_alive()?;
    await_progress(&cluster)?;
    cluster.finish()
}

/// The two nodes that were rolled back form a quorum, and their log would overwrite what the third one has.
#[test]
#[ignore = "full tier"]
fn node_refuses_to_rejoin_a_majority_that_was_rolled_back() -> Result<()> {
    const REASON: &str = "most other nodes were put back to an earlier day";
    const MAJORITY: [&str; 2] = ["n1", "n2"];

    let mut cluster = start_three_voters()?;
    let third = data_dir(&cluster, "n3")?;
    let old = |cluster: &TestCluster, name: &str| cluster.scratch(&format!("{name}-old"));

    // This is like taking snapshots of two running machines at the same moment.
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

    // The two must commit more than they lost. Otherwise the third node would refuse them.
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
    ensure!(code == Some(1) && log.contains(REASON), "{code:?}: {log}");
    ensure_refused(&run_node(&cluster, &third, &[])?, REASON)?;
    await_progress(&cluster)?;
    cluster.finish()
}

/// The only voter leads at once, and would overwrite the other node's log.
#[test]
#[ignore = "full tier"]
fn only_voter_exits_after_a_rollback_when_a_node_with_a_longer_log_returns() -> Result<()> {
    let mut cluster = TestCluster::start(&["n1", "n2"])?;
    let data = data_dir(&cluster, "n1")?;
    let old = cluster.scratch("copy");

    cluster.signal("n1", Signal::SIGSTOP)?;
    copy(&data, &old)?;
    cluster.signal("n1", Signal::SIGCONT)?;
    cluster.await_all_alive()?;

    // Commit more entries than n1 will write by itself before n2 is back.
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
    ensure!(code == Some(1) && log.contains(STALE_DIRECTORY), "{code:?}: {log}");
    // n2 is not a voter, and would keep waiting for one.
    cluster.kill("n2")?;
    cluster.finish()
}

/// The node would lead alone, and tell the nodes that joined since that they were removed.
#[test]
#[ignore = "full tier"]
fn first_node_rolled_back_to_before_others_joined_is_refused() -> Result<()> {
    let mut cluster = TestCluster::start(&["n1"])?;
    let data = data_dir(&cluster, "n1")?;
    let old = cluster.scratch("copy");

    cluster.stop("n1")?;
    copy(&data, &old)?;
    cluster.restart("n1")?;
    cluster.await_all_alive()?;

    cluster.join("n2")?;
    cluster.join("n3")?;
    cluster.await_voters(3)?;

    cluster.kill("n1")?;
    await_progress(&cluster)?;
    check_rollback_is_refused(cluster, &data, &old, ["n2", "n3"])
}
