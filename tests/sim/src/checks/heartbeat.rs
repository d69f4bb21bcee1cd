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
    /// The longest heartbeat while all disks took 100 to 300 ms a sync.
    pub slow_ms: u64,
    /// Elections in ten minutes of that.
    pub elections: u64,
    /// The heartbeat after ten minutes of quick disks.
    pub quick_ms: u64,
    /// Elections because a follower was cut off for 50 s, and came back: with pre-vote, none.
    pub disruptions: u64,
    /// From when the leader fell silent until another led.
    pub replaced: Duration,
    /// The longest heartbeat after 10 s in which no node reached another.
    pub without_quorum_ms: u64,
    /// The longest heartbeat a minute after that.
    pub after_outage_ms: u64,
    /// Elections in two minutes with round trips of 300 ms and 2 % loss.
    pub distant_elections: u64,
}

fn beats(world: &SimWorld) -> impl Iterator<Item = u64> {
    world.nodes().into_iter().map(|node| node.process.beat_ms())
}

fn term(world: &SimWorld) -> u64 {
    world.nodes().iter().map(|node| node.raft_status().term).max().unwrap_or(0)
}

/// By how much the term has risen afterwards.
async fn follower_comes_back(world: &SimWorld, leader: usize) -> u64 {
    let (before, follower) = (term(world), if leader == 1 { 2 } else { 1 });
    for (cut, ms) in [(true, 50_000), (false, 60_000)] {
        for other in world.in_use().into_iter().filter(|other| *other != follower) {
            world.net.cut(follower, other, cut);
            world.net.cut(other, follower, cut);
        }
        sleep_ms(ms).await;
    }
    term(world) - before
}

async fn outage_and_distance(world: &SimWorld, seen: &mut HeartbeatReport) {
    for from in world.in_use() {
        world.in_use().into_iter().filter(|to| *to != from).for_each(|to| world.net.cut(from, to, true));
    }
    sleep_ms(10_000).await;
    seen.without_quorum_ms = beats(world).max().unwrap_or(0);
    world.net.heal();
    sleep_ms(60_000).await;
    seen.after_outage_ms = beats(world).max().unwrap_or(0);
    world.net.set_slow(150);
    world.net.set_loss(20);
    sleep_ms(20_000).await;
    let before = term(world);
    sleep_ms(120_000).await;
    seen.distant_elections = term(world) - before;
    world.net.heal();
}

/// Three machines, whose disks are slow and then quick again; then the leader falls silent.
pub async fn run(world: SimWorld) -> HeartbeatReport {
    let mut seen = HeartbeatReport::default();
    let mut dice = SmallRng::seed_from_u64(world.plan.seed);
    if !bootstrap_cluster(&world).await {
        return seen;
    }
    while world.in_use().len() < 3 {
        join(&world).await;
    }
    apply_settings(&world, plan::settings(&mut dice)).await;
    let voters = || leader(&world).filter(|node| node.raft_status().voters.len() == 3);
    if eventually(120_000, voters).await.is_none() {
        return seen;
    }
    for machine in world.in_use() {
        world.set_disk(machine, false, Some((100, 300)));
    }
    sleep_ms(120_000).await;
    let before = term(&world);
    for _ in 0..600 {
        sleep_ms(1_000).await;
        seen.slow_ms = beats(&world).max().unwrap_or(0).max(seen.slow_ms);
    }
    seen.elections = term(&world) - before;
    for machine in world.in_use() {
        world.set_disk(machine, false, None);
    }
    sleep_ms(600_000).await;
    seen.quick_ms = beats(&world).max().unwrap_or(0);
    let Some(first) = leader(&world) else { return seen };
    seen.disruptions = follower_comes_back(&world, first.setup.machine).await;
    let began = elapsed();
    world.freeze(first.setup.machine, true, false);
    let other = || {
        let nodes = world.healthy().into_iter();
        nodes.filter(|node| node.setup.machine != first.setup.machine).find(|node| node.raft_status().leads)
    };
    for _ in 0..6_000 {
        if other().is_some() {
            seen.replaced = elapsed() - began;
            break;
        }
        sleep_ms(10).await;
    }
    world.freeze(first.setup.machine, false, false);
    sleep_ms(30_000).await;
    outage_and_distance(&world, &mut seen).await;
    seen
}
