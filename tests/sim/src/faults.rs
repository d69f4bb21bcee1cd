//! Random fault injection, mixed with operator actions.
//!
//! Processes are killed, lose power, are frozen (with or without their clocks), rolled back, cloned, drained
//! and replaced. Disks fill up and slow down, wall clocks jump, and the network loses, delays and partitions.
//! The Web Admin becomes unreachable, or its replies are lost.
//!
//! A fault heals by itself after a while, unless the repair is an operator's job.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quire_coordinator::raft::deadlines::{MIN_STAND_IN_AFTER_MS, REPLACE_AFTER_MS};
use quire_proto::CLUSTER_VERSION;
use quire_proto::store::ask::What as AskWhat;
use quire_proto::store::command::Kind;
use quire_proto::store::{Ask, RemoveMember, UpdateMember};
use rand::RngExt as _;
use rand::rngs::SmallRng;

use super::disk::{DiskImage, SimDisk};
use super::net::ADMIN_MACHINE;
use super::node::{NodeSetup, members};
use super::partial::{InjectedFault, PartialFault};
use super::plan;
use super::runtime::{elapsed, sleep_ms, spawn_in};
use super::scenario::{
    apply_settings, command, eventually, join, leader, leader_or_healthy_node, random_node,
};
use super::world::SimWorld;

/// A voter that has been lost for this long must have been replaced, even if a new leader had to notice
/// first.
pub const VOTER_REPLACED_MS: u64 = REPLACE_AFTER_MS + 30_000;

/// The offsets by which a wall clock jumps: from seconds to years, in both directions.
const CLOCK_JUMPS_MS: [i64; 8] =
    [-3_600_000, -30_000, 5_000, 59_000, 90_000, 86_400_000, 100_000_000_000, -100_000_000_000];

/// Injects one random fault or operator action. In a run without time for faults, the seed is its kind.
pub async fn inject_next(world: &SimWorld, rng: &mut SmallRng) {
    let machines = world.in_use();
    if machines.is_empty() {
        return;
    }

    let machine = machines[rng.random_range(0..machines.len())];
    let ms = rng.random_range(200..25_000);
    let kind =
        if world.params.seconds == 0 { (world.params.seed % 120) as u32 } else { rng.random_range(0..120) };
    world.checks.trace(&(kind, machine, ms));

    match kind {
        0..8 => kill(world, machine, rng, false),
        8..12 => switch_off(world, machine, rng).await,
        12..22 => kill(world, machine, rng, true),
        22..28 => freeze(world, machine, ms, false),
        28..34 => freeze(world, machine, ms, true),
        34..37 => isolate(world, machine, rng).await,
        37..42 => partition(world, &machines, rng, ms),
        42..48 => cut_one_way(world, &machines, rng, ms),
        48..52 => lose_messages(world, rng, ms),
        52..55 => delay_messages(world, rng, ms),
        55..59 => fill_or_slow_disk(world, machine, rng, ms),
        59..63 => jump_clock(world, machine, rng, ms),
        63..69 => cut_upstream(world, machine, rng, ms),
        69..72 => kill_leader(world, rng),
        72..75 => transfer_leadership(world, rng).await,
        75..79 => drain_or_resume(world, machine, rng).await,
        79..82 => replace_machine(world, machine, ms > 8_000).await,
        82..84 => roll_back_machine(world, machine, rng).await,
        84..86 => clone_machine(world, machine, rng).await,
        86..96 => inject_partial(world, machine, rng, ms),
        96..99 => slow_all_disks(world, &machines, rng, ms),
        99..106 => inject_pair(world, machine, &machines, rng, ms).await,
        106..108 => lose_quorum(world, machine, &machines).await,
        _ => run_operator_action(world, rng).await,
    }
}

fn record_fault(world: &SimWorld, fault: &'static str, description: String) {
    world.mark_disturbed();
    world.checks.count("faults");
    world.checks.count(fault);
    world.checks.log(|| description);
}

/// Schedules the repair of a fault, in simulated time.
fn heal_after(world: &SimWorld, ms: u64, repair: impl FnOnce(&SimWorld) + Send + 'static) {
    let world = world.clone();
    spawn_in(None, async move {
        sleep_ms(ms).await;
        world.mark_disturbed();
        repair(&world);
    });
}

fn kill(world: &SimWorld, machine: usize, rng: &mut SmallRng, loses_power: bool) {
    let down_ms = rng.random_range(50..20_000);
    record_fault(
        world,
        if loses_power { "power cuts" } else { "kills" },
        format!("machine {machine} dies for {down_ms} ms, power {loses_power}"),
    );

    world.stop(machine, loses_power);
    heal_after(world, down_ms, move |world| world.start(machine));
}

/// Keeps a machine off, with no other fault, for so long that the other nodes must take over its work.
async fn switch_off(world: &SimWorld, machine: usize, rng: &mut SmallRng) {
    let down_ms = rng.random_range(30_000..50_000);
    let loses_power = rng.random_range(0..2) == 0;
    record_fault(world, "outages", format!("machine {machine} is off for {down_ms} ms, power {loses_power}"));

    world.stop(machine, loses_power);
    sleep_ms(down_ms).await;
    world.start(machine);
}

/// Like [`switch_off`], but only cuts the machine off, in the middle of its sweeps. It reports their stale progress
/// when it is back.
async fn isolate(world: &SimWorld, machine: usize, rng: &mut SmallRng) {
    world.mark_disturbed();
    sweep_all(world, rng).await;
    sleep_ms(rng.random_range(200..2_000)).await;

    let down_ms = rng.random_range(25_000..40_000);
    record_fault(world, "isolations", format!("machine {machine} is cut off for {down_ms} ms"));

    let others: Vec<usize> = world.in_use().into_iter().filter(|other| *other != machine).collect();
    let set_cut = |is_cut| {
        for other in &others {
            world.net.cut(machine, *other, is_cut);
            world.net.cut(*other, machine, is_cut);
        }
    };

    set_cut(true);
    sleep_ms(down_ms).await;
    world.mark_disturbed();
    set_cut(false);
}

/// Switches all machines but one off, for so long that it stands in for them.
async fn lose_quorum(world: &SimWorld, survivor: usize, machines: &[usize]) {
    let Some(node) = leader_or_healthy_node(world) else { return };
    let every_ms = node.settings().1.metering.every_ms;
    let down_ms = every_ms.max(MIN_STAND_IN_AFTER_MS) + every_ms;
    record_fault(world, "lost quorums", format!("only machine {survivor} runs for {down_ms} ms"));

    let others = machines.iter().filter(|machine| **machine != survivor);
    others.clone().for_each(|machine| world.stop(*machine, true));
    sleep_ms(down_ms).await;
    others.for_each(|machine| world.start(*machine));
}

/// Requests a sweep of all networks.
pub async fn sweep_all(world: &SimWorld, rng: &mut SmallRng) {
    if let Some(node) = random_node(world, rng) {
        let ask = Ask { by: "operator".to_owned(), what: Some(AskWhat::SweepSegment(String::new())) };
        let _ = command(&node, Kind::Ask(ask)).await;
    }
}

fn kill_leader(world: &SimWorld, rng: &mut SmallRng) {
    if let Some(leader) = leader(world) {
        kill(world, leader.setup.machine, rng, false);
    }
}

fn freeze(world: &SimWorld, machine: usize, ms: u64, stops_clocks: bool) {
    record_fault(
        world,
        if stops_clocks { "suspensions" } else { "pauses" },
        format!("machine {machine} stands still for {ms} ms, clocks {stops_clocks}"),
    );

    world.freeze(machine, stops_clocks);
    heal_after(world, ms, move |world| world.unfreeze(machine));
}

/// Splits the machines into two random groups that cannot reach each other.
fn partition(world: &SimWorld, machines: &[usize], rng: &mut SmallRng, ms: u64) {
    let sides: Vec<bool> = machines.iter().map(|_| rng.random_range(0..2) == 0).collect();
    let mut links = Vec::new();
    for (from, from_side) in machines.iter().zip(&sides) {
        for (to, to_side) in machines.iter().zip(&sides) {
            if from_side != to_side {
                links.push((*from, *to));
            }
        }
    }
    if links.is_empty() {
        return;
    }

    record_fault(world, "partitions", format!("a partition for {ms} ms: {sides:?} of {machines:?}"));
    cut_links_for(world, links, ms);
}

/// Cuts directed links, each given as `(from, to)`, and restores them after `ms`.
fn cut_links_for(world: &SimWorld, links: Vec<(usize, usize)>, ms: u64) {
    links.iter().for_each(|(from, to)| world.net.cut(*from, *to, true));
    heal_after(world, ms, move |world| links.iter().for_each(|(from, to)| world.net.cut(*from, *to, false)));
}

/// Drops the messages from one machine to another, or to all others.
fn cut_one_way(world: &SimWorld, machines: &[usize], rng: &mut SmallRng, ms: u64) {
    let from = machines[rng.random_range(0..machines.len())];
    let to_all = rng.random_range(0..2) == 0;
    let to = machines[rng.random_range(0..machines.len())];
    let links: Vec<(usize, usize)> = machines
        .iter()
        .filter(|other| **other != from && (to_all || **other == to))
        .map(|to| (from, *to))
        .collect();
    if links.is_empty() {
        return;
    }

    record_fault(world, "one-way partitions", format!("nothing from {from} to {links:?} for {ms} ms"));
    cut_links_for(world, links, ms);
}

fn inject_partial(world: &SimWorld, machine: usize, rng: &mut SmallRng, ms: u64) {
    let fault = PartialFault::ALL[rng.random_range(0..PartialFault::ALL.len())];
    let Some(leader) = leader(world) else { return };
    let injected = InjectedFault::new(fault, leader.setup.machine, machine, rng);

    record_fault(world, "partial faults", format!("{injected:?} for {ms} ms"));
    injected.set(world, true);
    heal_after(world, ms, move |world| injected.set(world, false));
}

fn lose_messages(world: &SimWorld, rng: &mut SmallRng, ms: u64) {
    let per_mille = rng.random_range(20..250);
    record_fault(world, "lossy spells", format!("{per_mille} of 1000 messages are lost or late for {ms} ms"));

    world.net.set_loss(per_mille);
    heal_after(world, ms, |world| world.net.set_loss(0));
}

fn delay_messages(world: &SimWorld, rng: &mut SmallRng, ms: u64) {
    let delay_ms = rng.random_range(5..150);
    record_fault(world, "slow spells", format!("messages take {delay_ms} ms longer for {ms} ms"));

    world.net.set_extra_delay(delay_ms);
    heal_after(world, ms, |world| world.net.set_extra_delay(0));
}

fn fill_or_slow_disk(world: &SimWorld, machine: usize, rng: &mut SmallRng, ms: u64) {
    let full = rng.random_range(0..2) == 0;
    record_fault(
        world,
        if full { "full disks" } else { "slow disks" },
        format!("the disk of machine {machine} is full {full} or slow for {ms} ms"),
    );

    let sync_ms = if full { None } else { Some(50..1_500) };
    world.set_disk(machine, full, sync_ms);
    heal_after(world, ms, move |world| world.set_disk(machine, false, None));
}

/// Slows all disks down at once, as on shared storage during a backup.
fn slow_all_disks(world: &SimWorld, machines: &[usize], rng: &mut SmallRng, ms: u64) {
    let sync_ms = rng.random_range(500..5_000);
    record_fault(world, "slow storage", format!("all disks take {sync_ms} ms a sync for {ms} ms"));

    for &machine in machines {
        world.set_disk(machine, false, Some(sync_ms..sync_ms + 50));
        heal_after(world, ms, move |world| world.set_disk(machine, false, None));
    }
}

/// Injects a fault, and a second one while the cluster still reacts to the first.
async fn inject_pair(world: &SimWorld, machine: usize, machines: &[usize], rng: &mut SmallRng, ms: u64) {
    world.checks.count("pairs of faults");
    match rng.random_range(0..3) {
        0 => slow_all_disks(world, machines, rng, ms),
        _ => inject_partial(world, machine, rng, ms),
    }

    sleep_ms(rng.random_range(0..ms.min(5_000))).await;
    let shorter_ms = rng.random_range(200..4_000);
    match rng.random_range(0..4) {
        0 => kill_leader(world, rng),
        1 => freeze(world, machine, shorter_ms, false),
        2 => cut_one_way(world, machines, rng, shorter_ms),
        _ => inject_partial(world, machine, rng, shorter_ms),
    }
}

fn jump_clock(world: &SimWorld, machine: usize, rng: &mut SmallRng, ms: u64) {
    let ahead_ms = CLOCK_JUMPS_MS[rng.random_range(0..CLOCK_JUMPS_MS.len())];
    record_fault(
        world,
        "clock jumps",
        format!("the calendar of machine {machine} is {ahead_ms} ms ahead for {ms} ms"),
    );

    world.set_clock_offset(machine, ahead_ms);
    heal_after(world, ms, move |world| world.set_clock_offset(machine, 0));
}

/// Cuts one machine or all of them from the Web Admin, in one direction or both.
fn cut_upstream(world: &SimWorld, machine: usize, rng: &mut SmallRng, ms: u64) {
    let (cuts_requests, cuts_replies) = [(true, true), (false, true), (true, false)][rng.random_range(0..3)];
    let cuts_all = rng.random_range(0..2) == 0;
    let machines = if cuts_all { world.in_use() } else { vec![machine] };
    record_fault(
        world,
        "upstream away",
        format!("the Web Admin is cut off from {machines:?} for {ms} ms, {cuts_requests} {cuts_replies}"),
    );

    for machine in &machines {
        world.net.cut(*machine, ADMIN_MACHINE, cuts_requests);
        world.net.cut(ADMIN_MACHINE, *machine, cuts_replies);
    }
    heal_after(world, ms, move |world| {
        for machine in machines {
            world.net.cut(machine, ADMIN_MACHINE, false);
            world.net.cut(ADMIN_MACHINE, machine, false);
        }
    });
}

async fn transfer_leadership(world: &SimWorld, rng: &mut SmallRng) {
    // Drawn first, so that the draw also happens when there is no leader.
    let to = random_node(world, rng);
    let Some(leader) = leader(world) else { return };
    let Some(to) = to else { return };
    // As in the node's `Cluster::transfer_leader`, the target must be another voter.
    if to.setup.me == leader.setup.me || !leader.raft_status().voters.contains(&to.setup.me) {
        return;
    }

    record_fault(
        world,
        "transfers",
        format!("node {} is to lead instead of {}", to.setup.me, leader.setup.me),
    );

    let raft = leader.raft.clone();
    let to = to.setup.me;
    let transfer = spawn_in(Some(Arc::clone(&leader.process)), async move {
        let _ = raft.trigger().transfer_leader(to).await;
    });
    let _ = transfer.await;
}

/// Drains the node of `machine`, or resumes all nodes if one is already draining.
async fn drain_or_resume(world: &SimWorld, machine: usize, rng: &mut SmallRng) {
    let Some(node) = random_node(world, rng) else { return };
    let Some(setup) = world.setup_of(machine) else { return };

    let any_draining = members(&node.setup.disk).iter().any(|member| member.draining);
    record_fault(world, "drains", format!("node {} drains: {}", setup.me, !any_draining));

    if any_draining {
        resume_all(world).await;
    } else {
        let update = UpdateMember { id: setup.me, draining: Some(true), ..UpdateMember::default() };
        let _ = command(&node, Kind::UpdateMember(update)).await;
    }

    world.mark_disturbed();
}

async fn resume_all(world: &SimWorld) {
    let Some(node) = leader_or_healthy_node(world) else { return };
    for member in members(&node.setup.disk).iter().filter(|member| member.draining) {
        let update = UpdateMember { id: member.id, draining: Some(false), ..UpdateMember::default() };
        let _ = command(&node, Kind::UpdateMember(update)).await;
    }
}

/// Loses a machine for good. Another one joins, and the operator removes the lost node. With `removes_late`, the
/// operator first waits for the cluster to replace a lost voter by itself.
async fn replace_machine(world: &SimWorld, machine: usize, removes_late: bool) {
    if world.in_use().len() < 3 || world.in_use().len() > 7 {
        return;
    }
    let Some(setup) = world.setup_of(machine).filter(|setup| can_be_lost(world, setup.me)) else { return };

    record_fault(world, "replacements", format!("machine {machine} is lost with node {}", setup.me));
    let was_voter = leader(world).is_some_and(|leader| leader.raft_status().voters.contains(&setup.me));
    world.retire(machine);
    if join(world).await {
        sleep_ms(2_000).await;
    }

    if was_voter && removes_late {
        await_voter_replaced(world, setup.me).await;
    }
    remove_member(world, setup.me).await;
}

/// Whether a majority of the voters is left without this node. Three machines do not guarantee that: while one
/// of them is drained, there is a single voter.
fn can_be_lost(world: &SimWorld, node: u64) -> bool {
    let setups = world.in_use().into_iter().filter_map(|machine| world.setup_of(machine));
    let remaining: BTreeSet<u64> = setups.map(|setup| setup.me).filter(|id| *id != node).collect();

    let voters = leader_or_healthy_node(world).map(|asked| asked.raft_status().voters).unwrap_or_default();
    voters.intersection(&remaining).count() * 2 > voters.len()
}

/// Leaves a lost voter in the cluster until no other fault has occurred for long enough, then checks that
/// another node votes in its place.
async fn await_voter_replaced(world: &SimWorld, lost: u64) {
    let is_calm = || world.time_undisturbed() >= Duration::from_millis(VOTER_REPLACED_MS);
    let leader_when_calm = || if is_calm() { leader(world) } else { None };
    let Some(leader) = eventually(2 * VOTER_REPLACED_MS, leader_when_calm).await else { return };

    let alive: BTreeSet<u64> = world.healthy().iter().map(|node| node.setup.me).collect();
    let members = members(&leader.setup.disk);
    let eligible = members.iter().filter(|member| !member.draining && alive.contains(&member.id)).count();
    // Two voters tolerate no more failures than three of which one is dead, so the lost voter stays unless three nodes
    // can vote.
    if eligible >= 3 {
        world.checks.check_lost_voter_replaced(lost, leader.raft_status().voters.contains(&lost));
    }
}

/// Removes a member as the operator would, with retries.
async fn remove_member(world: &SimWorld, node: u64) {
    for _ in 0..20 {
        let asked = world.healthy().into_iter().find(|other| other.setup.me != node);
        if let Some(asked) = asked {
            let removal = RemoveMember { id: node, by: "operator".to_owned() };
            let _ = command(&asked, Kind::RemoveMember(removal)).await;
            if !members(&asked.setup.disk).iter().any(|member| member.id == node) {
                world.checks.count("removals");
                return;
            }
        }
        sleep_ms(5_000).await;
    }
}

fn has_no_fault(world: &SimWorld) -> bool {
    world.net.is_healthy() && world.healthy().len() == world.in_use().len()
}

/// Copies a machine's disk, and waits until the log has advanced far enough for the peers to recognise the copy
/// as stale. Returns `None` if the log has not, or if the cluster has a fault or cannot lose this node.
async fn take_stale_image(
    world: &SimWorld,
    machine: usize,
    rng: &mut SmallRng,
) -> Option<(NodeSetup, DiskImage)> {
    if !has_no_fault(world) || world.in_use().len() < 3 {
        return None;
    }

    let image = world.image(machine)?;
    let copied_index = image.last_log_id()?.index;
    sleep_ms(rng.random_range(8_000..20_000)).await;

    let node = world.healthy().into_iter().find(|node| node.setup.machine == machine)?;
    let current_index = node.setup.disk.inspect(|image| image.last_log_id().map_or(0, |id| id.index));
    if current_index <= copied_index + 5 || !has_no_fault(world) {
        return None;
    }

    // Not `node.setup`, which may still say that the node bootstraps or has just joined.
    let setup = world.setup_of(machine).filter(|setup| can_be_lost(world, setup.me))?;
    Some((setup, image))
}

/// Restores a virtual machine to an older snapshot of itself.
async fn roll_back_machine(world: &SimWorld, machine: usize, rng: &mut SmallRng) {
    let Some((setup, image)) = take_stale_image(world, machine, rng).await else { return };
    record_fault(
        world,
        "rollbacks",
        format!("machine {machine} is rolled back to {:?}", image.last_log_id()),
    );

    world.stop(machine, true);
    world.roll_back(machine, image);
    sleep_ms(1_000).await;
    world.start(machine);

    expect_refusal(world, machine, &setup).await;
}

/// Starts a copy of a virtual machine beside the original.
async fn clone_machine(world: &SimWorld, machine: usize, rng: &mut SmallRng) {
    let Some((setup, image)) = take_stale_image(world, machine, rng).await else { return };
    let image = if rng.random_range(0..2) == 0 { world.image(machine).unwrap_or(image) } else { image };
    let copy = world.next_machine();
    record_fault(world, "clones", format!("machine {copy} is a copy of machine {machine}"));

    // The peers cannot know which of the two is the copy, so they may refuse either.
    world.mark_cloned(machine);
    world.install(NodeSetup { machine: copy, disk: SimDisk::new(image), genuine: false, ..setup.clone() });
    world.start(copy);

    let deadline = elapsed() + Duration::from_secs(60);
    let both_run = || world.process_on(copy).is_some() && world.process_on(machine).is_some();
    while elapsed() < deadline && both_run() {
        sleep_ms(500).await;
    }

    if both_run() {
        return world
            .checks
            .report_violation(format!("machines {machine} and {copy} are one node, and both run"));
    }
    if world.process_on(copy).is_none() {
        return world.retire(copy);
    }

    world.checks.count("originals shut out");
    expect_refusal(world, machine, &setup).await;
    world.retire(copy);
}

/// Checks that the peers refuse a data directory that they know to be stale. Then a new node joins, and the
/// operator removes the refused one.
async fn expect_refusal(world: &SimWorld, machine: usize, setup: &NodeSetup) {
    let deadline = elapsed() + Duration::from_secs(60);
    while elapsed() < deadline && world.process_on(machine).is_some() {
        sleep_ms(500).await;
    }

    if world.process_on(machine).is_some() {
        world.checks.report_violation(format!("machine {machine} was rolled back, and is not shut out"));
    }

    world.retire(machine);
    join(world).await;
    remove_member(world, setup.me).await;
}

/// Runs a random routine action of an operator.
async fn run_operator_action(world: &SimWorld, rng: &mut SmallRng) {
    world.checks.count("operations");
    // The cluster needs time to react to an action, as it does to a fault.
    world.mark_disturbed();

    match rng.random_range(0..5) {
        0 => apply_settings(world, plan::settings(rng)).await,
        1 => {
            let job = format!("{}", elapsed().as_millis());
            world.checks.count("jobs");
            world.admin.add_job(job);
        }
        2 => sweep_all(world, rng).await,
        3 => upgrade(world, rng).await,
        _ => {
            if world.in_use().len() < 6 {
                join(world).await;
            }
        }
    }
}

/// Marks all members that run an earlier release as upgraded. The leader then raises the cluster version.
pub async fn upgrade(world: &SimWorld, rng: &mut SmallRng) {
    let Some(node) = random_node(world, rng) else { return };
    for member in members(&node.setup.disk).iter().filter(|member| member.cluster_version < CLUSTER_VERSION) {
        let update =
            UpdateMember { id: member.id, cluster_version: Some(CLUSTER_VERSION), ..UpdateMember::default() };
        let _ = command(&node, Kind::UpdateMember(update)).await;
    }
}

/// Repairs all faults.
pub async fn heal_all(world: &SimWorld) {
    // Waits for the faults that heal by themselves.
    sleep_ms(26_000).await;

    world.net.heal();
    for machine in world.in_use() {
        world.unfreeze(machine);
        world.set_clock_offset(machine, 0);
        world.set_disk(machine, false, None);
        world.start(machine);
    }

    sleep_ms(15_000).await;
    resume_all(world).await;
}
