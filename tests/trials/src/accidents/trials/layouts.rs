//! Trials of larger sites, and of sites at several locations.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::site::{RANGES, TrialSite, poll};
use quire_tests::cluster::settings;
use quire_tests::process::print_stderr;

/// Three nodes at headquarters, and four branches that do not reach each other.
pub(super) fn headquarters_and_branches() -> Result<Duration> {
    let mut site = TrialSite::wire(7)?;
    let headquarters = site.nodes[..3].to_vec();
    let branches = site.nodes[3..].to_vec();
    site.form(&[&[], &[], &["--zone", "b4"], &["--zone", "b5"], &["--zone", "b6"], &["--zone", "b7"]], 5)?;
    site.start_work(false)?;
    site.await_finding("n1", "note", "default has 1 of 5 votes")?;

    branches.iter().try_for_each(|branch| site.wires.impair(branch, &branches, |link| link.cut = true))?;
    poll("a majority at headquarters", || {
        let voters = site.voters()?;
        let branch_voters = voters.iter().filter(|voter| branches.contains(voter)).count();
        ensure!(voters.len() == 3 && branch_voters <= 1, "{voters:?}");
        Ok(())
    })?;

    site.cluster.kill("n1")?;
    let took = site.await_readings()?;
    site.cluster.restart("n1")?;
    site.cluster.await_all_alive()?;

    for branch in &branches {
        site.wires.impair(branch, site.wires.ends(), |link| link.cut = true)?;
    }
    site.await_readings()?;
    site.finish(&headquarters[0]).map(|()| took)
}

/// `--vote` takes effect at a join and at a later start.
pub(super) fn vote_option() -> Result<Duration> {
    let mut site = TrialSite::wire(5)?;
    site.form(
        &[&["--zone", "b2", "--vote", "never"], &["--zone", "b3"], &["--zone", "b4"], &["--vote", "prefer"]],
        3,
    )?;

    let await_voters = |site: &TrialSite, expected_voter: &str, count: usize| {
        poll("the voters", || {
            let voters = site.voters()?;
            let votes = |name: &str| voters.iter().any(|voter| voter == name);
            ensure!(voters.len() == count && votes(expected_voter), "{voters:?}");
            ensure!(votes("n2") == (expected_voter == "n2"), "{voters:?}");
            Ok(())
        })
    };
    await_voters(&site, "n5", 3)?;

    let start = Instant::now();
    site.cluster.stop("n2")?;
    site.cluster.spawn_with("n2", &["--vote", "auto"])?;
    await_voters(&site, "n2", 5)?;
    let took = start.elapsed();
    site.cluster.finish().map(|()| took)
}

pub(super) fn twelve_join_at_once() -> Result<Duration> {
    let mut site = TrialSite::wire(12)?;
    site.cluster.init("n1")?;
    let tokens = site.nodes[1..].iter().map(|_| site.cluster.token()).collect::<Result<Vec<_>>>()?;

    let zones = ["branch", "plant", "default"].into_iter().cycle();
    for ((name, token), zone) in site.nodes[1..].iter().zip(&tokens).zip(zones) {
        site.cluster.start_join(name, token, &["--zone", zone])?;
    }
    site.cluster.await_all_alive()?;
    site.cluster.await_voters(5)?;
    site.start_work(true)?;

    site.cluster.kill("n1")?;
    let took = site.await_readings()?;
    site.finish("n2").map(|()| took)
}

/// The voters are 150 ms apart, with 1 % loss in each direction.
pub(super) fn distant_voters() -> Result<Duration> {
    let mut site = TrialSite::wire(3)?;
    for node in &site.nodes {
        site.wires.impair(node, &site.nodes, |link| {
            link.delay = Duration::from_millis(150);
            link.loss = 10;
        })?;
    }

    site.cluster.init("n1")?;
    let term = site.cluster.status()?.term;
    site.cluster.join("n2")?;
    site.cluster.join("n3")?;
    site.cluster.await_voters(3)?;
    let heartbeat_ms = site.cluster.list(&["status"])?[0]["timing"]["heartbeat_ms"].as_u64();
    ensure!(heartbeat_ms > Some(300), "they vote with a heartbeat every {heartbeat_ms:?} ms");

    site.start_work(false)?;
    site.await_readings()?;
    ensure!(site.cluster.status()?.term == term, "there was an election");

    site.cluster.kill("n1")?;
    let took = site.await_readings()?;
    site.finish("n2").map(|()| took)
}

/// One node sweeps at the full rate, first alone and then beside an idle node and a drained one.
pub(super) fn idle_nodes() -> Result<Duration> {
    let mut alone = TrialSite::wire(1)?;
    alone.form(&[], 1)?;
    sweep_at_full_rate(alone)?;

    let mut site = TrialSite::wire(3)?;
    site.form(&[&[], &[]], 3)?;
    site.cluster.quire_any(&["drain", "n3"])?.ok()?;
    sweep_at_full_rate(site)
}

fn sweep_at_full_rate(site: TrialSite) -> Result<Duration> {
    const RATE: u32 = 150;
    // One link gets only a fifth of the rate, so the node needs several.
    const NETWORKS: [&str; 6] =
        [RANGES[0], "10.76.4.0/24", "10.76.8.0/24", "10.76.12.0/24", "10.76.16.0/24", "10.76.20.0/24"];

    let others = &site.nodes[1..];
    let placement =
        format!("\n[[placement]]\nsegment = \"10.76.0.0/16\"\npin = \"n1\"\nforbid = {others:?}\n");
    let start = Instant::now();
    site.cluster.apply(&(settings(&NETWORKS, 161, RATE) + placement.as_str()))?;
    poll("the end of the sweep", || {
        let status = site.cluster.list(&["status"])?.remove(0);
        ensure!(status["devices"] == 8 && status["sweeps"]["units"] == 0, "{status}");
        Ok(())
    })?;
    let took = start.elapsed();

    let requests = site.wires.switch().requests();
    let per_second: Vec<usize> =
        requests.chunk_by(|one, next| one.at.as_secs() == next.at.as_secs()).map(<[_]>::len).collect();
    print_stderr(&format!(
        "nodes: {}, sweep: {took:.1?}, packets in each second: {per_second:?}",
        site.nodes.len()
    ));

    let peak = per_second.iter().max().map_or(0, |packets| *packets as u32);
    ensure!((RATE * 2 / 3..=RATE + RATE / 10).contains(&peak), "{peak} packets in the busiest second");
    site.cluster.finish().map(|()| took)
}
