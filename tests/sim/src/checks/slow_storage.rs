//! Scenarios for shared storage, where all disks become slow at the same time.
//!
//! Readings must keep arriving under the same leader, claim and plan. A leader that dies meanwhile must be replaced,
//! and the heartbeat must speed up again once the disks are fast. Single slow writes must not raise a branch's traffic.

use quire_coordinator::raft::timing::MAX_VOTE_BEAT_MS;
use quire_proto::store::SetUpstreamMode;
use quire_proto::store::command::Kind;
use rand::SeedableRng as _;
use rand::rngs::SmallRng;

use crate::net::CallCounts;
use crate::plan;
use crate::runtime::sleep_ms;
use crate::scenario::{apply_settings, bootstrap_cluster, command, eventually, join, leader};
use crate::world::SimWorld;

/// Runs the scenario on a cluster of `nodes` whose disks take `sync_ms` per sync. Returns the first expectation that
/// failed.
pub async fn run(world: SimWorld, nodes: usize, sync_ms: u64) -> Result<(), String> {
    bootstrap_cluster(&world).await;
    while world.in_use().len() < nodes {
        join(&world).await;
    }
    apply_settings(&world, plan::settings(&mut SmallRng::seed_from_u64(world.params.seed))).await;
    // The first search must have ended, because the printers that it finds change the plan.
    sleep_ms(240_000).await;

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

/// The calls of a node without a vote in five minutes with two slow writes each.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BranchCalls {
    /// With the same writes on quick disks.
    pub none_slow: CallCounts,
    pub all_slow: CallCounts,
    pub leader_slow: CallCounts,
    pub branch_slow: CallCounts,
}

/// Counts the calls of the fourth node of a site without networks. A slow write takes `sync_ms`.
pub async fn count_branch_calls(world: SimWorld, sync_ms: u64) -> Option<BranchCalls> {
    bootstrap_cluster(&world).await;
    while world.in_use().len() < 4 {
        join(&world).await;
    }
    sleep_ms(120_000).await;

    let first = leader(&world)?;
    let voters = first.raft_status().voters;
    let branch = world.nodes().into_iter().find(|node| !voters.contains(&node.setup.me))?.setup.machine;

    Some(BranchCalls {
        none_slow: count_calls(&world, branch, &[], sync_ms).await?,
        all_slow: count_calls(&world, branch, &world.in_use(), sync_ms).await?,
        leader_slow: count_calls(&world, branch, &[first.setup.machine], sync_ms).await?,
        branch_slow: count_calls(&world, branch, &[branch], sync_ms).await?,
    })
}

async fn count_calls(
    world: &SimWorld,
    branch: usize,
    slow_machines: &[usize],
    sync_ms: u64,
) -> Option<CallCounts> {
    // The nodes forget the earlier slow writes meanwhile.
    sleep_ms(330_000).await;

    world.net.take_calls(branch);
    for _ in 0..10 {
        let leader = leader(world)?;
        slow_machines.iter().for_each(|slow| world.set_disk(*slow, false, Some(sync_ms..sync_ms + 50)));

        let write = command(&leader, Kind::SetUpstreamMode(SetUpstreamMode::default()));
        let recover = async {
            sleep_ms(100).await;
            world.set_all_disks(None);
            sleep_ms(29_900).await;
        };
        futures::future::join(write, recover).await;
    }
    Some(world.net.take_calls(branch))
}

/// Lets three minutes pass, in the last two of which readings must reach the Web Admin.
async fn await_readings(world: &SimWorld) -> Result<(), String> {
    let arrived = || world.checks.counts().get("readings upstream").copied();
    sleep_ms(60_000).await;
    let before = arrived();

    sleep_ms(120_000).await;
    if arrived() > before { Ok(()) } else { Err("no reading arrives".to_owned()) }
}
