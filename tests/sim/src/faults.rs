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

use quire_coordinator::raft::membership::REPLACE_AFTER_MS;
use quire_proto::CLUSTER_VERSION;
use quire_proto::store::ask::What as AskWhat;
use quire_proto::store::command::Kind;
use quire_proto::store::{Ask, RemoveMember, UpdateMember};
use rand::RngExt as _;
use rand::rngs::SmallRng;

use super::disk::DiskImage;
use super::net::ADMIN_MACHINE;
use super::node::{NodeSetup, members};
use super::partial::{InjectedFault, PartialFault};
use super::plan;
use super::runtime::{elapsed, sleep_ms, spawn_in};
use super::scenario::{apply_settings, command, eventually, join, leader, random_node};
use super::world::SimWorld;

/// A voter that has been lost for this long must have been replaced, even if a new leader had to notice
/// first.
pub const VOTER_REPLACED_MS: u64 = REPLACE_AFTER_MS + 30_000;

/// Injects one random fault or operator action.
pub async fn inject_next(world: &SimWorld, dice: &mut SmallRng) {
    let machines = world.in_use();
    if machines.is_empty() {
        return;
    }
    let machine = machines[dice.random_range(0..machines.len())];
    let ms = dice.random_range(200..25_000);
    let kind = dice.random_range(0..120);
    world.checks.trace(&(kind, machine, ms));
    match kind {
        0..8 => kill(world, machine, dice, false),
        8..12 => outage(world, machine, dice).await,
        12..22 => kill(world, machine, dice, true),
        22..28 => freeze(world, machine, ms, false),
        28..34 => freeze(world, machine, ms, true),
        34..37 => isolation(world, machine, dice).await,
        37..42 => partition(world, &machines, dice, ms),
        42..48 => one_way(world, &machines, dice, ms),
        48..52 => lossy(world, dice, ms),
        52..55 => slow(world, dice, ms),
        55..59 => disk(world, machine, dice, ms),
        59..63 => clock_jump(world, machine, dice, ms),
        63..69 => upstream(world, machine, dice, ms),
        69..72 => kill_leader(world, dice),
        72..75 => transfer(world, dice).await,
        75..79 => drain(world, machine, dice).await,
        79..82 => replace(world, machine, ms > 8_000).await,
        82..84 => rollback(world, machine, dice).await,
        84..86 => clone(world, machine, dice).await,
        86..96 => partial(world, machine, dice, ms),
        96..99 => slow_storage(world, &machines, dice, ms),
        99..106 => pair(world, machine, &machines, dice, ms).await,
        _ => operate(world, dice).await,
    }
}

fn record_fault(world: &SimWorld, fault: &'static str, what: String) {
    world.mark_disturbed();
    world.checks.count("faults");
    world.checks.count(fault);
    world.checks.log(|| what);
}

/// Schedules the repair of a fault, in simulated time.
fn heal_after(world: &SimWorld, ms: u64, mend: impl FnOnce(&SimWorld) + Send + 'static) {
    let world = world.clone();
    spawn_in(None, async move {
        sleep_ms(ms).await;
        world.mark_disturbed();
        mend(&world);
    });
}

fn kill(world: &SimWorld, machine: usize, dice: &mut SmallRng, power: bool) {
    let away = dice.random_range(50..20_000);
    record_fault(
        world,
        if power { "power cuts" } else { "kills" },
        format!("machine {machine} dies for {away} ms, power {power}"),
    );
    world.stop(machine, power);
    heal_after(world, away, move |world| world.start(machine));
}

/// A machine is off, and nothing else breaks, for so long that the others must have its work by then.
async fn outage(world: &SimWorld, machine: usize, dice: &mut SmallRng) {
    let (away, power) = (dice.random_range(30_000..50_000), dice.random_range(0..2) == 0);
    record_fault(world, "outages", format!("machine {machine} is off for {away} ms, power {power}"));
    world.stop(machine, power);
    sleep_ms(away).await;
    world.start(machine);
}

/// As an outage, but the machine is only cut off, and in the middle of its sweeps: it has more to say of them when it is back.
async fn isolation(world: &SimWorld, machine: usize, dice: &mut SmallRng) {
    world.mark_disturbed();
    sweep_all(world, dice).await;
    sleep_ms(dice.random_range(200..2_000)).await;
    let away = dice.random_range(25_000..40_000);
    record_fault(world, "isolations", format!("machine {machine} is cut off for {away} ms"));
    let others: Vec<usize> = world.in_use().into_iter().filter(|other| *other != machine).collect();
    let cut = |cut| {
        for other in &others {
            world.net.cut(machine, *other, cut);
            world.net.cut(*other, machine, cut);
        }
    };
    cut(true);
    sleep_ms(away).await;
    world.mark_disturbed();
    cut(false);
}

async fn sweep_all(world: &SimWorld, dice: &mut SmallRng) {
    if let Some(node) = random_node(world, dice) {
        let ask = Ask { by: "operator".to_owned(), what: Some(AskWhat::SweepSegment(String::new())) };
        let _ = command(&node, Kind::Ask(ask)).await;
    }
}

fn kill_leader(world: &SimWorld, dice: &mut SmallRng) {
    if let Some(leader) = leader(world) {
        kill(world, leader.setup.machine, dice, false);
    }
}

fn freeze(world: &SimWorld, machine: usize, ms: u64, clocks: bool) {
    record_fault(
        world,
        if clocks { "suspensions" } else { "pauses" },
        format!("machine {machine} stands still for {ms} ms, clocks {clocks}"),
    );
    world.freeze(machine, true, clocks);
    heal_after(world, ms, move |world| world.freeze(machine, false, clocks));
}

fn partition(world: &SimWorld, machines: &[usize], dice: &mut SmallRng, ms: u64) {
    let side: Vec<bool> = machines.iter().map(|_| dice.random_range(0..2) == 0).collect();
    let mut pairs = Vec::new();
    for (one, left) in machines.iter().zip(&side) {
        for (other, right) in machines.iter().zip(&side) {
            if left != right {
                pairs.push((*one, *other));
            }
        }
    }
    if pairs.is_empty() {
        return;
    }
    record_fault(world, "partitions", format!("a partition for {ms} ms: {side:?} of {machines:?}"));
    pairs.iter().for_each(|(from, to)| world.net.cut(*from, *to, true));
    heal_after(world, ms, move |world| pairs.iter().for_each(|(from, to)| world.net.cut(*from, *to, false)));
}

fn one_way(world: &SimWorld, machines: &[usize], dice: &mut SmallRng, ms: u64) {
    let from = machines[dice.random_range(0..machines.len())];
    let alone = dice.random_range(0..2) == 0;
    let to = machines[dice.random_range(0..machines.len())];
    let pairs: Vec<(usize, usize)> = machines
        .iter()
        .filter(|other| **other != from && (alone || **other == to))
        .map(|to| (from, *to))
        .collect();
    if pairs.is_empty() {
        return;
    }
    record_fault(world, "one-way partitions", format!("nothing from {from} to {pairs:?} for {ms} ms"));
    pairs.iter().for_each(|(from, to)| world.net.cut(*from, *to, true));
    heal_after(world, ms, move |world| pairs.iter().for_each(|(from, to)| world.net.cut(*from, *to, false)));
}

fn partial(world: &SimWorld, machine: usize, dice: &mut SmallRng, ms: u64) {
    let fault = PartialFault::ALL[dice.random_range(0..PartialFault::ALL.len())];
    let Some(leader) = leader(world) else { return };
    let injected = InjectedFault::new(fault, leader.setup.machine, machine, dice);
    record_fault(world, "partial faults", format!("{injected:?} for {ms} ms"));
    injected.set(world, true);
    heal_after(world, ms, move |world| injected.set(world, false));
}

fn lossy(world: &SimWorld, dice: &mut SmallRng, ms: u64) {
    let parts = dice.random_range(20..250);
    record_fault(world, "lossy spells", format!("{parts} of 1000 messages are lost or late for {ms} ms"));
    world.net.set_loss(parts);
    heal_after(world, ms, |world| world.net.set_loss(0));
}

fn slow(world: &SimWorld, dice: &mut SmallRng, ms: u64) {
    let by = dice.random_range(5..150);
    record_fault(world, "slow spells", format!("messages take {by} ms longer for {ms} ms"));
    world.net.set_slow(by);
    heal_after(world, ms, |world| world.net.set_slow(0));
}

fn disk(world: &SimWorld, machine: usize, dice: &mut SmallRng, ms: u64) {
    let full = dice.random_range(0..2) == 0;
    record_fault(
        world,
        if full { "full disks" } else { "slow disks" },
        format!("the disk of machine {machine} is full {full} or slow for {ms} ms"),
    );
    world.set_disk(machine, full, (!full).then_some((50, 1_500)));
    heal_after(world, ms, move |world| world.set_disk(machine, false, None));
}

/// All disks are slow at once, as on shared storage during a backup.
fn slow_storage(world: &SimWorld, machines: &[usize], dice: &mut SmallRng, ms: u64) {
    let sync_ms = dice.random_range(500..5_000);
    record_fault(world, "slow storage", format!("all disks take {sync_ms} ms a sync for {ms} ms"));
    for &machine in machines {
        world.set_disk(machine, false, Some((sync_ms, sync_ms + 50)));
        heal_after(world, ms, move |world| world.set_disk(machine, false, None));
    }
}

/// A second fault while the cluster still reacts to the first.
async fn pair(world: &SimWorld, machine: usize, machines: &[usize], dice: &mut SmallRng, ms: u64) {
    world.checks.count("pairs of faults");
    match dice.random_range(0..3) {
        0 => slow_storage(world, machines, dice, ms),
        _ => partial(world, machine, dice, ms),
    }

    sleep_ms(dice.random_range(0..ms.min(5_000))).await;
    let shorter_ms = dice.random_range(200..4_000);
    match dice.random_range(0..4) {
        0 => kill_leader(world, dice),
        1 => freeze(world, machine, shorter_ms, false),
        2 => one_way(world, machines, dice, shorter_ms),
        _ => partial(world, machine, dice, shorter_ms),
    }
}

fn clock_jump(world: &SimWorld, machine: usize, dice: &mut SmallRng, ms: u64) {
    let ahead = [-3_600_000, -30_000, 5_000, 59_000, 90_000, 86_400_000, 100_000_000_000, -100_000_000_000]
        [dice.random_range(0..8)];
    record_fault(
        world,
        "clock jumps",
        format!("the calendar of machine {machine} is {ahead} ms ahead for {ms} ms"),
    );
    world.set_clock_offset(machine, ahead);
    heal_after(world, ms, move |world| world.set_clock_offset(machine, 0));
}

fn upstream(world: &SimWorld, machine: usize, dice: &mut SmallRng, ms: u64) {
    let (there, back) = [(true, true), (false, true), (true, false)][dice.random_range(0..3)];
    let all = dice.random_range(0..2) == 0;
    let machines = if all { world.in_use() } else { vec![machine] };
    record_fault(
        world,
        "upstream away",
        format!("the Web Admin is cut off from {machines:?} for {ms} ms, {there} {back}"),
    );
    for machine in &machines {
        world.net.cut(*machine, ADMIN_MACHINE, there);
        world.net.cut(ADMIN_MACHINE, *machine, back);
    }
    heal_after(world, ms, move |world| {
        for machine in machines {
            world.net.cut(machine, ADMIN_MACHINE, false);
            world.net.cut(ADMIN_MACHINE, machine, false);
        }
    });
}

async fn transfer(world: &SimWorld, dice: &mut SmallRng) {
    let (Some(leader), Some(to)) = (leader(world), random_node(world, dice)) else { return };
    // As `Cluster::transfer_leader` has it: to another voter alone.
    if to.setup.me == leader.setup.me || !leader.raft_status().voters.contains(&to.setup.me) {
        return;
    }
    record_fault(
        world,
        "transfers",
        format!("node {} is to lead instead of {}", to.setup.me, leader.setup.me),
    );
    let (raft, to) = (leader.raft.clone(), to.setup.me);
    let asked = spawn_in(Some(Arc::clone(&leader.process)), async move {
        let _ = raft.trigger().transfer_leader(to).await;
    });
    let _ = asked.await;
}

async fn drain(world: &SimWorld, machine: usize, dice: &mut SmallRng) {
    let (Some(birth), Some(node)) = (world.setup_of(machine), random_node(world, dice)) else { return };
    let drains = members(&node.setup.disk).iter().any(|member| member.draining);
    record_fault(world, "drains", format!("node {} drains: {}", birth.me, !drains));
    if drains {
        resume_all(world).await;
    } else {
        let update = UpdateMember { id: birth.me, draining: Some(true), ..UpdateMember::default() };
        let _ = command(&node, Kind::UpdateMember(update)).await;
    }
    world.mark_disturbed();
}

async fn resume_all(world: &SimWorld) {
    let Some(node) = leader(world).or_else(|| world.healthy().first().cloned()) else { return };
    for member in members(&node.setup.disk).iter().filter(|member| member.draining) {
        let update = UpdateMember { id: member.id, draining: Some(false), ..UpdateMember::default() };
        let _ = command(&node, Kind::UpdateMember(update)).await;
    }
}

/// A machine is gone for good: another one joins, and an operator removes the lost node, or does so `late`.
async fn replace(world: &SimWorld, machine: usize, late: bool) {
    if world.in_use().len() < 3 || world.in_use().len() > 7 {
        return;
    }
    let Some(birth) = world.setup_of(machine).filter(|birth| can_be_lost(world, birth.me)) else { return };
    record_fault(world, "replacements", format!("machine {machine} is lost with node {}", birth.me));
    let voted = leader(world).is_some_and(|leader| leader.raft_status().voters.contains(&birth.me));
    world.retire(machine);
    if join(world).await {
        sleep_ms(2_000).await;
    }
    if voted && late {
        await_voter_replaced(world, birth.me).await;
    }
    remove(world, birth.me).await;
}

/// Whether a majority is left without a node: of three machines one votes alone where another is drained.
fn can_be_lost(world: &SimWorld, node: u64) -> bool {
    let births = world.in_use().into_iter().filter_map(|machine| world.setup_of(machine));
    let left: BTreeSet<u64> = births.map(|birth| birth.me).filter(|id| *id != node).collect();
    let seat = leader(world).or_else(|| world.healthy().first().cloned());
    let voters = seat.map(|seat| seat.raft_status().voters).unwrap_or_default();
    voters.intersection(&left).count() * 2 > voters.len()
}

/// Leaves a lost voter in the cluster until no other fault has occurred for long enough, then checks that
/// another node votes in its place.
async fn await_voter_replaced(world: &SimWorld, lost: u64) {
    let calm = || world.time_undisturbed() >= Duration::from_millis(VOTER_REPLACED_MS);
    let Some(leader) = eventually(2 * VOTER_REPLACED_MS, || leader(world).filter(|_| calm())).await else {
        return;
    };
    let living: BTreeSet<u64> = world.healthy().iter().map(|node| node.setup.me).collect();
    let members = members(&leader.setup.disk);
    let able = members.iter().filter(|member| !member.draining && living.contains(&member.id)).count();
    // Two voters survive less than three of which one is dead, so fewer cannot do without it.
    if able >= 3 {
        world.checks.lost_voter_replaced(lost, leader.raft_status().voters.contains(&lost));
    }
}

async fn remove(world: &SimWorld, node: u64) {
    for _ in 0..20 {
        let seat = world.healthy().into_iter().find(|other| other.setup.me != node);
        if let Some(seat) = seat {
            let _ = command(&seat, Kind::RemoveMember(RemoveMember { id: node, by: "operator".to_owned() }))
                .await;
            if !members(&seat.setup.disk).iter().any(|member| member.id == node) {
                world.checks.count("removals");
                return;
            }
        }
        sleep_ms(5_000).await;
    }
}

/// An earlier image of a machine's disk. The log has advanced far enough since then for the peers to notice a
/// rollback.
async fn stale_image(
    world: &SimWorld,
    machine: usize,
    dice: &mut SmallRng,
) -> Option<(NodeSetup, DiskImage)> {
    let whole = world.net.is_healthy() && world.healthy().len() == world.in_use().len();
    if !whole || world.in_use().len() < 3 {
        return None;
    }
    let image = world.image(machine)?;
    let before = image.last()?.index;
    sleep_ms(dice.random_range(8_000..20_000)).await;
    let node = world.healthy().into_iter().find(|node| node.setup.machine == machine)?;
    let ahead = node.setup.disk.inspect(|image| image.last().map_or(0, |id| id.index)) > before + 5;
    let whole = world.net.is_healthy() && world.healthy().len() == world.in_use().len();
    // As the machine would start it now, not as its process was born.
    let birth = world.setup_of(machine).filter(|birth| can_be_lost(world, birth.me))?;
    (ahead && whole).then_some((birth, image))
}

/// A virtual machine is put back to an older snapshot of itself.
async fn rollback(world: &SimWorld, machine: usize, dice: &mut SmallRng) {
    let Some((birth, image)) = stale_image(world, machine, dice).await else { return };
    record_fault(world, "rollbacks", format!("machine {machine} is rolled back to {:?}", image.last()));
    world.stop(machine, true);
    world.roll_back(machine, image);
    sleep_ms(1_000).await;
    world.start(machine);
    expect_refusal(world, machine, &birth).await;
}

/// A copy of a virtual machine is started beside it.
async fn clone(world: &SimWorld, machine: usize, dice: &mut SmallRng) {
    let Some((birth, image)) = stale_image(world, machine, dice).await else { return };
    let image = if dice.random_range(0..2) == 0 { world.image(machine).unwrap_or(image) } else { image };
    let copy = world.next_machine();
    record_fault(world, "clones", format!("machine {copy} is a copy of machine {machine}"));
    // Nobody can tell which of two is the copy: one of them is to be shut out, whichever others were in touch with.
    world.mark_cloned(machine);
    world.install(NodeSetup {
        machine: copy,
        disk: super::disk::SimDisk::new(image),
        genuine: false,
        ..birth.clone()
    });
    world.start(copy);
    let until = elapsed() + Duration::from_secs(60);
    let both = || world.process_on(copy).is_some() && world.process_on(machine).is_some();
    while elapsed() < until && both() {
        sleep_ms(500).await;
    }
    if both() {
        return world.checks.violated(format!("machines {machine} and {copy} are one node, and both run"));
    }
    if world.process_on(copy).is_none() {
        return world.retire(copy);
    }
    world.checks.count("originals shut out");
    expect_refusal(world, machine, &birth).await;
    world.retire(copy);
}

/// Checks that the peers refuse a data directory that they know to be stale. Then a new node joins, and the
/// operator removes the refused one.
async fn expect_refusal(world: &SimWorld, machine: usize, birth: &NodeSetup) {
    let until = elapsed() + Duration::from_secs(60);
    while elapsed() < until && world.process_on(machine).is_some() {
        sleep_ms(500).await;
    }
    if world.process_on(machine).is_some() {
        world.checks.violated(format!("machine {machine} was rolled back, and is not shut out"));
    }
    world.retire(machine);
    join(world).await;
    remove(world, birth.me).await;
}

/// What people do all day.
async fn operate(world: &SimWorld, dice: &mut SmallRng) {
    world.checks.count("operations");
    // What follows from it has its time, too.
    world.mark_disturbed();
    match dice.random_range(0..5) {
        0 => apply_settings(world, plan::settings(dice)).await,
        1 => {
            let job = format!("{}", elapsed().as_millis());
            world.checks.count("jobs");
            world.admin.add_job(job);
        }
        2 => sweep_all(world, dice).await,
        3 => upgrade(world, dice).await,
        _ => {
            if world.in_use().len() < 6 {
                join(world).await;
            }
        }
    }
}

/// The nodes that run an earlier release get this one. The leader then raises the cluster version.
async fn upgrade(world: &SimWorld, dice: &mut SmallRng) {
    let Some(node) = random_node(world, dice) else { return };
    for member in members(&node.setup.disk).iter().filter(|member| member.cluster_version < CLUSTER_VERSION) {
        let update =
            UpdateMember { id: member.id, cluster_version: Some(CLUSTER_VERSION), ..UpdateMember::default() };
        let _ = command(&node, Kind::UpdateMember(update)).await;
    }
}

/// Repairs all faults.
pub async fn heal_all(world: &SimWorld) {
    // What mends itself has done so by then.
    sleep_ms(26_000).await;
    world.net.heal();
    for machine in world.in_use() {
        world.freeze(machine, false, false);
        world.set_clock_offset(machine, 0);
        world.set_disk(machine, false, None);
        world.start(machine);
    }
    sleep_ms(15_000).await;
    resume_all(world).await;
}
