//! Scenario for shared storage, where all disks become slow at the same time.
//!
//! Readings must keep arriving under the same leader, claim and plan. A leader that dies meanwhile must be replaced,
//! and the heartbeat must speed up again once the disks are fast.

use quire_coordinator::raft::timing::MAX_VOTE_BEAT_MS;
use rand::SeedableRng as _;
use rand::rngs::SmallRng;

use crate::plan;
use crate::runtime::sleep_ms;
use crate::scenario::{apply_settings, bootstrap_cluster, eventually, join, leader};
use crate::world::SimWorld;

/// Runs the scenario on a cluster of `nodes` whose disks take `sync_ms` per sync. Returns the first expectation that
/// failed.
pub async fn run(world: SimWorld, nodes: usize, sync_ms: u64) -> Result<(), String> {
    bootstrap_cluster(&world).await;
    while world.in_use().len() < nodes {
        join(&world).await;
    }
    apply_settings(&world, plan::settings(&mut SmallRng::seed_from_u64(world.params.seed))).await;
    sleep_ms(120_000).await;

    let first = leader(&world).ok_or("no leader")?;
    let state = || (first.raft_status().term, first.meta().claim_epoch, first.meta().plan_epoch);
    let before = state();
    let mut claim = first.held_claim.subscribe();
    claim.mark_unchanged();

    world.set_all_disks(Some(sync_ms..sync_ms + 50));
    await_readings(&world).await?;
    if state() != before || claim.has_changed().unwrap_or(true) {
        return Err(format!("term, claim and plan were {before:?}, and are {:?} or have lapsed", state()));
    }

    if nodes > 1 {
        world.stop(first.setup.machine, false);
        let successor = || world.nodes().into_iter().find(|node| node.held_claim.borrow().is_some());
        eventually(20 * sync_ms, successor).await.ok_or("no successor")?;
        await_readings(&world).await?;
    }

    world.set_all_disks(None);
    let leader_with_fast_beat = || leader(&world).filter(|node| node.process.beat_ms() <= MAX_VOTE_BEAT_MS);
    eventually(60_000, leader_with_fast_beat).await.ok_or("the heartbeat stays slow")?;
    world.checks.violation().map_or(Ok(()), Err)
}

/// Lets three minutes pass, in the last two of which readings must reach the Web Admin.
async fn await_readings(world: &SimWorld) -> Result<(), String> {
    let arrived = || world.checks.counts().get("readings upstream").copied();
    sleep_ms(60_000).await;
    let before = arrived();

    sleep_ms(120_000).await;
    if arrived() > before { Ok(()) } else { Err("no reading arrives".to_owned()) }
}
