//! Scenario for the adaptive heartbeat.
//!
//! Slow disks must cause no election. Once the disks are fast again, a silent leader must be replaced within
//! one second. A follower that returns from a partition must cause no election either. Timeouts must lengthen
//! the heartbeat while no node reaches another, and voters 300 ms apart must keep their leader.

use std::time::Duration;

use rand::SeedableRng as _;
use rand::rngs::SmallRng;

use crate::plan;
use crate::runtime::{elapsed, sleep_ms};
use crate::scenario::{apply_settings, bootstrap_cluster, eventually, join, leader};
use crate::world::SimWorld;

/// What the scenario measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeartbeatReport {
    /// The longest heartbeat interval while every sync took 100 to 300 ms.
    pub slow_disk_beat_ms: u64,
    /// Elections in ten minutes with those slow disks.
    pub slow_disk_elections: u64,
    /// The longest heartbeat interval after ten minutes with fast disks.
    pub fast_disk_beat_ms: u64,
    /// Elections caused by a follower that was cut off for 50 s and came back. Pre-vote prevents them.
    pub rejoin_elections: u64,
    /// The time from pausing the leader until another node led; zero if none did.
    pub failover_time: Duration,
    /// The longest heartbeat interval after 10 s in which no node reached another.
    pub outage_beat_ms: u64,
    /// The longest heartbeat interval a minute after that outage.
    pub after_outage_beat_ms: u64,
    /// Elections in two minutes with round trips of 300 ms and 2 % loss.
    pub distant_elections: u64,
}

/// Runs the scenario on three machines.
pub async fn run(world: SimWorld) -> HeartbeatReport {
    let mut report = HeartbeatReport::default();
    if !form_three_voters(&world).await {
        return report;
    }

    measure_slow_disks(&world, &mut report).await;

    world.set_all_disks(None);
    sleep_ms(600_000).await;
    report.fast_disk_beat_ms = longest_beat_ms(&world);

    let Some(first) = leader(&world) else { return report };
    report.rejoin_elections = count_rejoin_elections(&world, first.setup.machine).await;
    report.failover_time = measure_failover(&world, first.setup.machine).await;
    sleep_ms(30_000).await;

    measure_outage(&world, &mut report).await;
    report.distant_elections = count_distant_elections(&world).await;
    report
}

fn longest_beat_ms(world: &SimWorld) -> u64 {
    world.nodes().iter().map(|node| node.process.beat_ms()).max().unwrap_or(0)
}

fn highest_term(world: &SimWorld) -> u64 {
    world.nodes().iter().map(|node| node.raft_status().term).max().unwrap_or(0)
}

/// Forms a cluster with settings, and returns whether it got three voters.
async fn form_three_voters(world: &SimWorld) -> bool {
    if !bootstrap_cluster(world).await {
        return false;
    }

    while world.in_use().len() < 3 {
        join(world).await;
    }

    let mut rng = SmallRng::seed_from_u64(world.params.seed);
    apply_settings(world, plan::settings(&mut rng)).await;

    let leader_of_three = || leader(world).filter(|node| node.raft_status().voters.len() == 3);
    eventually(120_000, leader_of_three).await.is_some()
}

/// Slows all disks down, lets the heartbeat adapt, and then watches the cluster for ten minutes.
async fn measure_slow_disks(world: &SimWorld, report: &mut HeartbeatReport) {
    world.set_all_disks(Some(100..300));
    sleep_ms(120_000).await;

    let term_before = highest_term(world);
    for _ in 0..600 {
        sleep_ms(1_000).await;
        report.slow_disk_beat_ms = report.slow_disk_beat_ms.max(longest_beat_ms(world));
    }
    report.slow_disk_elections = highest_term(world) - term_before;
}

/// Cuts a follower off and reconnects it. Returns by how much the term has risen.
async fn count_rejoin_elections(world: &SimWorld, leader_machine: usize) -> u64 {
    let term_before = highest_term(world);
    let follower = if leader_machine == 1 { 2 } else { 1 };

    for (is_cut, ms) in [(true, 50_000), (false, 60_000)] {
        for other in world.in_use().into_iter().filter(|other| *other != follower) {
            world.net.cut(follower, other, is_cut);
            world.net.cut(other, follower, is_cut);
        }
        sleep_ms(ms).await;
    }

    highest_term(world) - term_before
}

/// Pauses the leader until another node leads, and returns how long that took. Returns zero if none leads
/// within a minute.
async fn measure_failover(world: &SimWorld, leader_machine: usize) -> Duration {
    let began = elapsed();
    world.freeze(leader_machine, false);

    let has_successor = || {
        world.healthy().iter().any(|node| node.setup.machine != leader_machine && node.raft_status().leads)
    };
    let mut failover_time = Duration::ZERO;
    for _ in 0..6_000 {
        if has_successor() {
            failover_time = elapsed() - began;
            break;
        }
        sleep_ms(10).await;
    }

    world.unfreeze(leader_machine);
    failover_time
}

/// Cuts all links between the nodes for 10 s, and measures the heartbeat during and after that outage.
async fn measure_outage(world: &SimWorld, report: &mut HeartbeatReport) {
    for from in world.in_use() {
        world.in_use().into_iter().filter(|to| *to != from).for_each(|to| world.net.cut(from, to, true));
    }
    sleep_ms(10_000).await;
    report.outage_beat_ms = longest_beat_ms(world);

    world.net.heal();
    sleep_ms(60_000).await;
    report.after_outage_beat_ms = longest_beat_ms(world);
}

/// Adds delay and loss to all links, lets the heartbeat adapt, and counts the elections of two minutes.
async fn count_distant_elections(world: &SimWorld) -> u64 {
    world.net.set_extra_delay(150);
    world.net.set_loss(20);
    sleep_ms(20_000).await;

    let term_before = highest_term(world);
    sleep_ms(120_000).await;
    let elections = highest_term(world) - term_before;

    world.net.heal();
    elections
}
