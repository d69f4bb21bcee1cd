//! A leader whose work runtime is blocked, while its Raft runtime answers heartbeats.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use nix::sys::ptrace;
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;
use quire_test_support::{Need, skip};
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster, settings};
use quire_tests::process::wait;

/// Threads of another process, which are stopped until this is dropped.
struct StoppedThreads(Vec<Pid>);

impl StoppedThreads {
    /// `None` if the system forbids tracing.
    fn of_work_runtime(process: u32) -> Result<Option<StoppedThreads>> {
        let mut stopped = StoppedThreads(Vec::new());
        for entry in fs::read_dir(format!("/proc/{process}/task"))? {
            let entry = entry?;
            let stat = || fs::read_to_string(entry.path().join("stat")).unwrap_or_default();
            let thread = Pid::from_raw(entry.file_name().to_string_lossy().parse()?);
            if !stat().contains("(quire-work)") || ptrace::seize(thread, ptrace::Options::empty()).is_err() {
                continue;
            }

            // A running thread may hold a lock that Raft needs.
            wait("an idle thread", TRANSITION_TIMEOUT, || {
                ensure!(stat().contains(") S "), "{}", stat());
                Ok(ptrace::interrupt(thread)?)
            })?;
            waitpid(thread, Some(WaitPidFlag::__WALL))?;
            stopped.0.push(thread);
        }
        Ok((!stopped.0.is_empty()).then_some(stopped))
    }
}

impl Drop for StoppedThreads {
    fn drop(&mut self) {
        for thread in &self.0 {
            let _ = ptrace::detach(*thread, None);
        }
    }
}

#[test]
#[ignore = "full tier"]
fn blocked_work_causes_no_election_for_seconds_but_then_costs_the_lead_and_the_ranges() -> Result<()> {
    let cluster = TestCluster::start(&["n1", "n2", "n3"])?;
    cluster.apply(&settings(&["127.93.7.0/30", "127.93.7.4/30", "127.93.7.8/30"], 9, 500))?;
    let leader = cluster.leader()?;
    let other = if leader == "n1" { "n2" } else { "n1" };
    let await_ranges = |count: u64| {
        wait("the leader's ranges", TRANSITION_TIMEOUT * 2, || {
            let members = cluster.status_of(other)?.members;
            ensure!(
                members.iter().any(|member| member.name == leader && member.units == count),
                "not {count}"
            );
            Ok(())
        })
    };
    await_ranges(1)?;

    let term = cluster.status_of(other)?.term;
    let process = cluster.node(&leader)?.process_id().context("the leader does not run")?;
    let Some(stopped) = StoppedThreads::of_work_runtime(process)? else {
        skip(Need::Root, "no thread can be traced");
        return cluster.finish();
    };
    std::thread::sleep(Duration::from_secs(5));
    ensure!(cluster.status_of(other)?.term == term, "there was an election");

    await_ranges(0)?;
    wait("another leader", TRANSITION_TIMEOUT, || {
        ensure!(cluster.status_of(other)?.term > term, "none yet");
        Ok(())
    })?;

    drop(stopped);
    cluster.finish()
}
