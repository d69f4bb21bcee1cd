//! Tests of planned node departures. The leader hands over before it is drained or stopped, and a removed
//! node stops by itself.

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster};
use quire_tests::process::wait;

fn another_leads(cluster: &TestCluster, not: &str) -> Result<String> {
    wait("another leader", TRANSITION_TIMEOUT, || {
        let status = cluster.status()?;
        let leader = status.leader.clone().unwrap_or_default();
        ensure!(status.quorum && !leader.is_empty() && leader != not, "{status:?}");
        Ok(leader)
    })
}

#[test]
fn a_leader_hands_over_before_it_is_drained_or_stopped() -> Result<()> {
    let mut cluster = TestCluster::start(&["n1", "n2", "n3"])?;
    let drained = cluster.leader()?;
    cluster.quire_any(&["drain", &drained])?.ok()?;
    let second = another_leads(&cluster, &drained)?;
    cluster.quire_any(&["resume", &drained])?.ok()?;

    cluster.stop(&second)?;
    let log = std::fs::read_to_string(cluster.log_of(&second))?;
    ensure!(log.contains("hand the leadership over"), "{second} went without a word:\n{log}");
    another_leads(&cluster, &second)?;
    cluster.restart(&second)?;
    cluster.await_all_alive()?;
    cluster.finish()
}

/// Counted as alive, it would seem to make a majority with the new leader.
#[test]
fn a_new_leader_does_not_count_on_a_host_that_was_off_before() -> Result<()> {
    const NODES: [&str; 3] = ["n1", "n2", "n3"];
    let cluster = TestCluster::start(&NODES)?;
    let old = cluster.leader()?;
    let others: Vec<&str> = NODES.into_iter().filter(|name| *name != old).collect();
    let (new, off) = (others[0], others[1]);
    // A process that is killed is known to be gone; a host is only silent.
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

/// A node that was removed while it ran ends, and so does every later start of it; the others go on.
#[test]
fn a_removed_node_stops_by_itself() -> Result<()> {
    let mut cluster = TestCluster::start(&["n1", "n2", "n3", "n4"])?;
    cluster.await_all_alive()?;
    let leader = cluster.leader()?;
    let removed = ["n2", "n3", "n4"].into_iter().find(|name| *name != leader).unwrap_or("n2");
    cluster.quire(&leader, &["remove", removed])?.ok()?;
    let why = "this node was removed from the cluster";
    let (code, log) = cluster.await_exit(removed)?;
    ensure!(code == Some(1) && log.contains(why), "{removed} ended with {code:?}:\n{log}");
    cluster.expect_error(why);

    let data = cluster.node(removed)?.data.display().to_string();
    let again = cluster.programs().quire(&["node", "--data-dir", &data])?;
    ensure!(again.code == 1 && again.stderr.contains(why), "a later start says: {}", again.stderr);
    ensure!(
        !log.contains("task failed") && !again.stderr.contains("task failed"),
        "no task of ours failed:\n{log}"
    );
    // Whoever looks at what it left is not sent to start it.
    for command in ["status", "doctor"] {
        let said = cluster.quire(removed, &[command])?;
        let all = format!("{}{}", said.stdout, said.stderr);
        ensure!(said.code == 1 && all.contains("removed from the cluster"), "{command}: {all}");
        ensure!(all.contains("join anew") && !all.contains("start it"), "{command}: {all}");
    }
    let status = cluster.status_of(&leader)?;
    ensure!(status.quorum && status.members.len() == 3, "{status:?}");
    cluster.finish()
}

#[test]
fn two_nodes_keep_their_quorum_when_the_voter_is_stopped() -> Result<()> {
    let mut cluster = TestCluster::start(&["n1", "n2"])?;
    for (stopped, other) in [("n1", "n2"), ("n2", "n1")] {
        cluster.stop(stopped)?;
        ensure!(another_leads(&cluster, stopped)? == other);
        // Only a leader with a quorum commits a token.
        cluster.token()?;

        cluster.restart(stopped)?;
        cluster.await_all_alive()?;
    }
    cluster.finish()
}

/// A cluster moves to another machine: the second node gets the vote and the lead, and the first one may go.
#[test]
fn the_only_voter_gives_its_vote_away_when_it_is_drained() -> Result<()> {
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
    let why = "this node was removed from the cluster";
    let (code, log) = cluster.await_exit("n1")?;
    ensure!(code == Some(1) && log.contains(why), "n1 ended with {code:?}:\n{log}");
    cluster.expect_error(why);
    let status = cluster.status_of("n2")?;
    ensure!(status.quorum && status.members.len() == 1, "{status:?}");
    cluster.finish()
}
