//! Tests of planned node departures. The leader hands over before it is drained or stopped, and a removed
//! node stops by itself.

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster};
use quire_tests::process::wait;

fn await_other_leader(cluster: &TestCluster, previous: &str) -> Result<String> {
    wait("another leader", TRANSITION_TIMEOUT, || {
        let status = cluster.status()?;
        let leader = status.leader.clone().unwrap_or_default();
        ensure!(status.quorum && !leader.is_empty() && leader != previous, "{status:?}");
        Ok(leader)
    })
}

#[test]
#[ignore = "full tier"]
fn a_leader_hands_over_before_it_is_drained_or_stopped() -> Result<()> {
    let mut cluster = TestCluster::start(&["n1", "n2", "n3"])?;
    let drained = cluster.leader()?;
    cluster.quire_any(&["drain", &drained])?.ok()?;
    let second = await_other_leader(&cluster, &drained)?;
    cluster.quire_any(&["resume", &drained])?.ok()?;

    cluster.stop(&second)?;
    let log = std::fs::read_to_string(cluster.log_of(&second))?;
    ensure!(log.contains("hands the lead over"), "{second} stopped without a handover:\n{log}");
    await_other_leader(&cluster, &second)?;
    cluster.restart(&second)?;
    cluster.await_all_alive()?;
    cluster.finish()
}

/// If the new leader counted the host as alive, the two would seem to be a majority, and `remove` would be allowed.
#[test]
#[ignore = "full tier"]
fn new_leader_does_not_count_an_unreachable_host_as_alive() -> Result<()> {
    const NODES: [&str; 3] = ["n1", "n2", "n3"];
    let cluster = TestCluster::start(&NODES)?;
    let old = cluster.leader()?;
    let others: Vec<&str> = NODES.into_iter().filter(|name| *name != old).collect();
    let new = others[0];
    let off = others[1];

    // A killed process is known to be gone, while a host that is off is only silent. SIGSTOP imitates that.
    cluster.signal(off, Signal::SIGSTOP)?;
    wait("it to be missed", TRANSITION_TIMEOUT, || {
        let status = cluster.status_of(new)?;
        ensure!(status.members.iter().any(|member| member.name == off && !member.alive), "{status:?}");
        Ok(())
    })?;

    cluster.quire(&old, &["drain", &old])?.ok()?;
    let applied = wait("the other one to lead", TRANSITION_TIMEOUT, || {
        let status = cluster.status_of(new)?;
        ensure!(status.quorum && status.role == "leader", "{status:?}");
        Ok(status.applied)
    })?;

    wait("it to renew its claim", TRANSITION_TIMEOUT, || {
        let removed = cluster.quire(new, &["remove", &old])?;
        assert_eq!(removed.code, 1, "{removed:?}");
        ensure!(cluster.status_of(new)?.applied > applied + 1);
        Ok(())
    })?;

    cluster.signal(off, Signal::SIGCONT)?;
    cluster.await_all_alive()?;
    cluster.finish()
}

/// A node that is removed while it runs exits, and so does every later start of it. The others keep working.
#[test]
#[ignore = "full tier"]
fn a_removed_node_stops_by_itself() -> Result<()> {
    let mut cluster = TestCluster::start(&["n1", "n2", "n3", "n4"])?;
    cluster.await_all_alive()?;
    let leader = cluster.leader()?;
    let removed = ["n2", "n3", "n4"].into_iter().find(|name| *name != leader).unwrap_or("n2");

    cluster.quire(&leader, &["remove", removed])?.ok()?;
    let reason = "this node was removed from the cluster";
    let (code, log) = cluster.await_exit(removed)?;
    ensure!(code == Some(1) && log.contains(reason), "{removed} ended with {code:?}:\n{log}");
    cluster.expect_error(reason);

    let data = cluster.node(removed)?.data.display().to_string();
    let again = cluster.programs().quire(&["node", "--data-dir", &data])?;
    ensure!(again.code == 1 && again.stderr.contains(reason), "a later start says: {}", again.stderr);
    ensure!(
        !log.contains("task failed") && !again.stderr.contains("task failed"),
        "no task of ours failed:\n{log}"
    );

    // Commands on the leftover data directory must not advise starting the node.
    for command in ["status", "doctor"] {
        let output = cluster.quire(removed, &[command])?;
        let printed = format!("{}{}", output.stdout, output.stderr);
        ensure!(output.code == 1 && printed.contains("removed from the cluster"), "{command}: {printed}");
        ensure!(printed.contains("join anew") && !printed.contains("start it"), "{command}: {printed}");
    }

    let status = cluster.status_of(&leader)?;
    ensure!(status.quorum && status.members.len() == 3, "{status:?}");
    cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn two_nodes_keep_their_quorum_when_the_voter_is_stopped() -> Result<()> {
    let mut cluster = TestCluster::start(&["n1", "n2"])?;
    for (stopped, other) in [("n1", "n2"), ("n2", "n1")] {
        cluster.stop(stopped)?;
        ensure!(await_other_leader(&cluster, stopped)? == other);
        // Only a leader with a quorum commits a token.
        cluster.token()?;

        cluster.restart(stopped)?;
        cluster.await_all_alive()?;
    }
    cluster.finish()
}

/// This is how a cluster moves to another machine: the second node becomes voter and leader, and the first can be
/// removed.
#[test]
#[ignore = "full tier"]
fn draining_the_only_voter_moves_its_vote_to_the_other_node() -> Result<()> {
    let mut cluster = TestCluster::start(&["n1", "n2"])?;
    let refused = cluster.quire("n2", &["remove", "n1"])?;
    ensure!(refused.code == 1 && refused.stderr.contains("`quire drain n1` gives its vote"), "{refused:?}");

    cluster.quire("n2", &["drain", "n1"])?.ok()?;
    wait("n2 to vote and lead", TRANSITION_TIMEOUT, || {
        let status = cluster.status_of("n2")?;
        let voters = status.members.iter().filter(|member| member.role == "voter");
        let voters: Vec<&str> = voters.map(|member| member.name.as_str()).collect();
        ensure!(voters == ["n2"] && status.leader.as_deref() == Some("n2") && status.quorum, "{status:?}");
        Ok(())
    })?;

    cluster.quire("n2", &["remove", "n1"])?.ok()?;
    let reason = "this node was removed from the cluster";
    let (code, log) = cluster.await_exit("n1")?;
    ensure!(code == Some(1) && log.contains(reason), "n1 ended with {code:?}:\n{log}");
    cluster.expect_error(reason);
    let status = cluster.status_of("n2")?;
    ensure!(status.quorum && status.members.len() == 1, "{status:?}");
    cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn remove_after_removes_only_the_member_that_stays_offline() -> Result<()> {
    let mut cluster = TestCluster::start(&["n1", "n2", "n3"])?;
    cluster.await_voters(3)?;
    cluster.apply("[cluster]\nremove_after = \"1m\"\n")?;

    // If its return did not end the count, n2 would be removed first.
    cluster.kill("n2")?;
    wait("n2 to be offline", TRANSITION_TIMEOUT, || {
        let members = cluster.status_of("n1")?.members;
        ensure!(members.iter().any(|member| member.name == "n2" && !member.alive), "{members:?}");
        Ok(())
    })?;
    cluster.restart("n2")?;
    cluster.await_all_alive()?;
    cluster.kill("n3")?;

    wait("the removal of n3", 4 * TRANSITION_TIMEOUT, || {
        let members = cluster.status_of("n1")?.members;
        ensure!(members.iter().map(|member| member.name.as_str()).eq(["n1", "n2"]), "{members:?}");
        Ok(())
    })?;

    let mut audit = cluster.list_of("n1", &["audit"])?;
    audit.retain(|entry| entry["by"] == "leader");
    ensure!(
        audit.len() == 1 && audit[0]["what"] == "removed node `n3`, which was offline for 1m",
        "{audit:?}"
    );
    cluster.finish()
}
