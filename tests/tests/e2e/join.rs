//! Tests of `quire node --join` on machines that boot in any order.

use std::time::Duration;

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster};
use quire_tests::process::wait;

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
