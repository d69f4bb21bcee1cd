//! Tests of `quire node --join` on machines that boot in any order.

use std::time::Duration;

use anyhow::{Result, ensure};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::Signal;
use quire_test_support::{Need, skip};
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster};
use quire_tests::netns::ip;
use quire_tests::process::{ChildProcess, wait};

/// Longer than the time after which `quire join` gives up.
const OUTAGE: Duration = Duration::from_secs(7);

fn await_log(cluster: &mut TestCluster, name: &str, text: &str) -> Result<()> {
    wait(&format!("{name} to log `{text}`"), TRANSITION_TIMEOUT, || {
        cluster.ensure_running(name)?;
        ensure!(std::fs::read_to_string(cluster.log_of(name))?.contains(text));
        Ok(())
    })
}

#[test]
#[ignore = "full tier"]
fn a_joining_node_waits_for_its_member_logs_why_and_can_be_stopped() -> Result<()> {
    let mut cluster = TestCluster::start(&["n1"])?;
    let token = cluster.token()?;
    cluster.stop("n1")?;

    let reason = format!("waiting to join: no member answers at {}", cluster.node("n1")?.listen);
    for name in ["n2", "n3"] {
        cluster.start_join(name, &token, &[])?;
        await_log(&mut cluster, name, &reason)?;
    }

    cluster.signal("n3", Signal::SIGTERM)?;
    let (code, log) = cluster.await_exit("n3")?;
    ensure!(code == Some(0), "{code:?}: {log}");

    std::thread::sleep(OUTAGE);
    cluster.restart("n1")?;
    cluster.await_quorum("n2")?;
    ensure!(cluster.list(&["members"])?.len() == 2);
    cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn a_joining_node_waits_for_its_own_addresses() -> Result<()> {
    if let Err(error) = unshare(CloneFlags::CLONE_NEWNET) {
        skip(Need::Root, &format!("no network namespace: {error}"));
        return Ok(());
    }
    ip("link set lo up")?;

    let cluster = TestCluster::start(&["n1"])?;
    let token = cluster.scratch("token");
    let data = cluster.scratch("n2");
    std::fs::write(&token, cluster.token()?)?;

    let token = token.display();
    let data = data.display();
    let member = cluster.node("n1")?.listen;

    let line = format!(
        "node --data-dir {data} --name n2 --console 10.79.2.1:7480 --listen 10.79.2.2:7440 --join {member} --token @{token}"
    );
    let words: Vec<&str> = line.split(' ').collect();
    let mut node =
        ChildProcess::start("n2", &cluster.programs().path("quire"), &words, &cluster.log_of("n2"))?;

    for address in ["10.79.2.1", "10.79.2.2"] {
        wait(&format!("n2 to wait for {address}"), TRANSITION_TIMEOUT, || {
            node.ensure_running()?;
            ensure!(
                node.log().lines().any(|line| line.contains("waiting to join") && line.contains(address))
            );
            Ok(())
        })?;
        ip(&format!("addr add {address}/32 dev lo"))?;
    }

    wait("n2 to join", TRANSITION_TIMEOUT, || {
        node.ensure_running()?;
        ensure!(cluster.list(&["members"])?.len() == 2);
        Ok(())
    })?;
    cluster.finish()
}
