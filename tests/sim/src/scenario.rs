//! The course of one run. A cluster is formed, works, suffers random faults of every kind, is healed, and
//! must then converge, before and after one lasting partial fault.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver as _;
use quire_coordinator::planner;
use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableReadExt as _};
use quire_node::sim::AdmissionState;
use quire_proto::store::command::Kind;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{AuditRow, CreateToken, Enroll, Join, PutSettings, UnitRow};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::disk::{DiskImage, SimDisk};
use super::node::upstream::identity;
use super::node::{NodeSetup, SimNode, member, members};
use super::plan::{self, ZONES};
use super::runtime::{elapsed, sleep_ms, spawn_in, wall_clock_ms};
use super::world::SimWorld;
use super::{faults, partial};

/// Once a majority has been healthy for this long, every unit has an owner and a leader holds the claim.
const OWNERSHIP_DEADLINE: Duration = Duration::from_secs(20);
/// Time from healing all faults until only work in progress is left. A lost voter takes longest: at the
/// slowest heartbeat a silent leader is given up after 8 s, two tied elections take another 8 s, the new
/// leader misses the lost voter after 7.5 s, and replaces it a minute later. With the commits in between,
/// that is 90 s.
const SETTLE_TIMEOUT: Duration = Duration::from_millis(faults::VOTER_REPLACED_MS);
/// Time for the work in progress to reach the Web Admin once no more is started. A node may run four sweeps
/// of 25 packets and 16 reads of three. With six machines in a zone of 20 packets a second, 148 packets take
/// 45 s, and the upload two more.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(50);
const CONVERGE_TIMEOUT: Duration = SETTLE_TIMEOUT.saturating_add(DELIVERY_TIMEOUT);
/// Entries of a quiet cluster in the two minutes for which a log waits for a follower that is gone, and of the busy minute before.
const LOG_SLACK: u64 = 1_500;
/// Timeout of an operator's command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs it all; ends early at the first violation.
pub async fn run(world: SimWorld) {
    let mut dice = SmallRng::seed_from_u64(world.plan.seed);
    spawn_in(None, monitor_ownership(world.clone()));
    if !bootstrap_cluster(&world).await {
        return world.checks.violated("the first node does not come up".to_owned());
    }
    while world.in_use().len() < world.plan.machines && world.checks.violation().is_none() {
        join(&world).await;
    }
    apply_settings(&world, plan::settings(&mut dice)).await;
    sleep_ms(20_000).await;
    let end = elapsed() + Duration::from_secs(world.plan.seconds);
    // A short run may draw only operators' actions.
    let lacks_faults = || world.checks.counts().get("faults").copied().unwrap_or(0) < world.plan.seconds / 60;
    while (elapsed() < end || lacks_faults()) && world.checks.violation().is_none() {
        faults::inject_next(&world, &mut dice).await;
        let pause = match dice.random_range(0..10) {
            // Now and then long enough for everything to settle.
            0..2 => dice.random_range(30_000..60_000),
            2..5 => dice.random_range(100..2_000),
            _ => dice.random_range(500..world.plan.max_fault_gap * 1_000),
        };
        sleep_ms(pause).await;
    }
    heal(&world, &mut dice).await;
}

/// Starts the first node and enrols the cluster; true on success.
pub async fn bootstrap_cluster(world: &SimWorld) -> bool {
    world.install(new_setup(world, 1, world.next_machine(), true));
    world.start(1);
    let Some(first) = eventually(60_000, || leader(world)).await else { return false };
    let enroll = Enroll {
        url: "https://admin:443".to_owned(),
        site: "simulated".to_owned(),
        by: "operator".to_owned(),
        identities: vec![identity(1)],
        ..Enroll::default()
    };
    command(&first, Kind::Enroll(enroll)).await.is_some()
}

fn new_setup(world: &SimWorld, me: u64, machine: usize, founds: bool) -> NodeSetup {
    NodeSetup {
        me,
        machine,
        name: format!("n{machine}"),
        zone: ZONES[machine % ZONES.len()].to_owned(),
        incarnation: world.plan.seed.rotate_left(7) ^ machine as u64,
        disk: SimDisk::new(DiskImage::default()),
        bootstraps: founds,
        just_joined: !founds,
        genuine: true,
    }
}

/// Runs a command of an operator on a node, as its console would.
pub async fn command(node: &Arc<SimNode>, kind: Kind) -> Option<Answer> {
    let here = Arc::clone(node);
    let task =
        async move { here.propose(kind, COMMAND_TIMEOUT).await.ok().and_then(|outcome| outcome.result) };
    spawn_in(Some(Arc::clone(&node.process)), task).await.ok().flatten()
}

/// A random healthy node, for an operator's command.
pub fn random_node(world: &SimWorld, dice: &mut SmallRng) -> Option<Arc<SimNode>> {
    let nodes = world.healthy();
    (!nodes.is_empty()).then(|| Arc::clone(&nodes[dice.random_range(0..nodes.len())]))
}

/// A new machine joins; true when it did.
pub async fn join(world: &SimWorld) -> bool {
    let Some(seed) = leader(world).or_else(|| world.healthy().first().cloned()) else {
        sleep_ms(1_000).await;
        return false;
    };
    let machine = world.next_machine();
    let born = new_setup(world, 0, machine, false);
    let token = format!("token-{machine}");
    let create = CreateToken {
        id: token.clone(),
        expires_at_ms: wall_clock_ms() + 86_400_000,
        by: "operator".to_owned(),
        ..CreateToken::default()
    };
    if command(&seed, Kind::CreateToken(create)).await.is_none() {
        return false;
    }
    let ask = Join { token_id: token, token_secret_sha256: Bytes::new(), member: Some(member(&born)) };
    // Asked again, as the command line does; an answer that was lost is found in the members table.
    for _ in 0..5 {
        let answer = command(&seed, Kind::Join(ask.clone())).await;
        let made = members(&seed.setup.disk).into_iter().find(|member| member.name == born.name);
        let node = match answer {
            Some(Answer::Node(node)) => Some(node),
            _ => made.map(|member| member.id),
        };
        if let Some(me) = node {
            world.checks.count("joins");
            world.install(NodeSetup { me, ..born });
            world.start(machine);
            return true;
        }
    }
    false
}

/// An operator applies settings.
pub async fn apply_settings(world: &SimWorld, toml: String) {
    if let Some(node) = leader(world).or_else(|| world.healthy().first().cloned()) {
        let known = Settings::parse(&toml).unwrap_or_default();
        let put = PutSettings {
            toml,
            by: "operator".to_owned(),
            hide: Vec::new(),
            expire_after_ms: 42 * 86_400_000,
            sweep_again: false,
            key_generation: 1,
            exclude: known.discovery.exclude.iter().map(ToString::to_string).collect(),
            credentials: Vec::new(),
            asks_like: 0,
            waits: Vec::new(),
            ..PutSettings::default()
        };
        let _ = command(&node, Kind::PutSettings(put)).await;
    }
}

/// The process that holds the claim.
pub fn leader(world: &SimWorld) -> Option<Arc<SimNode>> {
    world.healthy().into_iter().find(|node| node.held.borrow().is_some() && node.raft_status().leads)
}

/// What `look` finds within so long.
pub async fn eventually<T>(within_ms: u64, mut look: impl FnMut() -> Option<T>) -> Option<T> {
    for _ in 0..within_ms / 200 {
        if let Some(found) = look() {
            return Some(found);
        }
        sleep_ms(200).await;
    }
    None
}

/// Checks unit ownership once a second. A damped hand-over may come late, so a problem must show twice in a row.
async fn monitor_ownership(world: SimWorld) {
    let mut last_problem = None;
    loop {
        sleep_ms(1_000).await;
        let problem_before = last_problem.take();
        if world.time_undisturbed() < OWNERSHIP_DEADLINE
            || world.is_quiet()
            || world.has_degraded_machine()
            || !world.net.is_lossless()
        {
            continue;
        }
        if let Some(whole) = majority(&world) {
            last_problem = ownership_problem(&world, &whole);
            world.checks.owned_within_a_bound(problem_before.and(last_problem.clone()), OWNERSHIP_DEADLINE);
            if whole.len() < world.in_use().len() {
                world.checks.count("ownership checked without a node");
            }
        }
    }
}

/// Healthy processes that all reach each other, if they have a majority of the voters; of several such, the leader's.
fn majority(world: &SimWorld) -> Option<Vec<Arc<SimNode>>> {
    let healthy: Vec<Arc<SimNode>> = world.healthy();
    let mut open: Vec<Arc<SimNode>> =
        healthy.into_iter().filter(|node| *node.admission.borrow() == AdmissionState::Open).collect();
    open.sort_by_key(|node| node.held.borrow().is_none());
    let both = |one: &SimNode, other: &SimNode| {
        let (one, other) = (one.setup.machine, other.setup.machine);
        world.net.is_reachable(one, other) && world.net.is_reachable(other, one)
    };
    let newest = open.iter().min_by_key(|node| Reverse(node.applied()))?;
    let voters: BTreeSet<u64> =
        newest.raft.metrics().borrow_watched().membership_config.membership().voter_ids().collect();
    for centre in &open {
        let around: Vec<Arc<SimNode>> =
            open.iter().filter(|other| both(centre.as_ref(), other.as_ref())).cloned().collect();
        let clique = around.iter().all(|one| around.iter().all(|other| both(one, other)));
        let votes = around.iter().filter(|node| voters.contains(&node.setup.me)).count();
        if clique && votes * 2 > voters.len() && around.iter().any(|node| node.setup.me == newest.setup.me) {
            return Some(around);
        }
    }
    None
}

/// What is wrong with the claim or with unit ownership among these healthy, connected processes, if anything.
fn ownership_problem(world: &SimWorld, whole: &[Arc<SimNode>]) -> Option<String> {
    let names = || whole.iter().map(|node| node.setup.me).collect::<Vec<_>>();
    // A relay can keep a leader outside of them in office.
    let others = world.healthy();
    let Some(leader) = whole.iter().chain(&others).find(|node| node.held.borrow().is_some()) else {
        return Some(format!("none of {:?} holds the claim", names()));
    };
    let (index, settings) = leader.settings();
    if index == 0 {
        return None;
    }
    let (units, rows, reaches) = leader.setup.disk.inspect(|image| {
        let units: Vec<UnitRow> = rows::units(&image.tables).unwrap_or_default();
        (
            units,
            rows::members(&image.tables).unwrap_or_default(),
            rows::reaches(&image.tables).unwrap_or_default(),
        )
    });
    for (unit, spec) in planner::units(&settings) {
        let Some(row) = units.iter().find(|row| row.unit == unit.as_str()) else {
            return Some(format!("unit {unit} is in nobody's plan"));
        };
        let able = |node: &&Arc<SimNode>| {
            let member = rows.iter().find(|member| member.id == node.setup.me);
            let stays = member.is_some_and(|member| !member.draining && !member.witness);
            let near = spec.zone == quire_proto::id::ANY_ZONE || spec.zone == node.setup.zone;
            let cut = reaches.iter().any(|row| {
                let reach = row.reach.as_ref();
                row.node == node.setup.me
                    && reach
                        .is_some_and(|reach| reach.segment == spec.segment.to_string() && !reach.reachable)
            });
            stays && near && !cut
        };
        // A node that runs and is in touch, also through a relay, may own it, even with a slow disk or a wrong calendar.
        let in_touch = |node: &&Arc<SimNode>| {
            let (here, there) = (leader.setup.machine, node.setup.machine);
            !node.process.is_paused()
                && world.nodes().iter().filter(|relay| !relay.process.is_paused()).any(|relay| {
                    let via = relay.setup.machine;
                    [(here, via), (via, here), (via, there), (there, via)]
                        .iter()
                        .all(|&(from, to)| world.net.is_reachable(from, to))
                })
        };
        let owner = world.nodes().iter().filter(able).filter(in_touch).any(|node| node.setup.me == row.node);
        if !owner && whole.iter().any(|node| able(&node)) {
            return Some(format!("unit {unit} is node {}'s, which is not among {:?}", row.node, names()));
        }
    }
    None
}

/// Mends everything and waits until nothing is left to do.
async fn heal(world: &SimWorld, dice: &mut SmallRng) {
    if world.checks.violation().is_some() {
        return;
    }
    world.checks.log(|| "everything is mended".to_owned());
    faults::heal_all(world).await;
    if eventually(faults::VOTER_REPLACED_MS, || pending_work(world, false).is_none().then_some(()))
        .await
        .is_none()
    {
        return world
            .checks
            .violated(format!("not whole after everything was mended: {:?}", pending_work(world, false)));
    }
    partial::check_rule(world, dice).await;
    let mut why = String::new();
    let until = elapsed() + CONVERGE_TIMEOUT;
    let mut quiet_at = None;
    while elapsed() < until && world.checks.violation().is_none() {
        sleep_ms(500).await;
        match pending_work(world, quiet_at.is_some()) {
            Some(reason) => why = reason,
            None if quiet_at.is_none() => {
                quiet_at = Some(elapsed());
                world.set_quiet();
                why = "traffic ends".to_owned();
            }
            None if quiet_at.is_some_and(|at| elapsed() - at > DELIVERY_TIMEOUT) => return finish(world),
            None => {}
        }
    }
    if world.checks.violation().is_none() {
        world.checks.violated(format!(
            "not whole {} s after everything was mended: {why}",
            CONVERGE_TIMEOUT.as_secs()
        ));
    }
}

/// Why the cluster has not converged yet; with `empty`, all queues must be drained too.
fn pending_work(world: &SimWorld, empty: bool) -> Option<String> {
    let nodes = world.nodes();
    let machines = world.in_use();
    if nodes.len() < machines.len() {
        return Some(format!("{} of {} machines run", nodes.len(), machines.len()));
    }
    let Some(leader) = leader(world) else { return Some("nobody leads".to_owned()) };
    if let Some(shut) = nodes.iter().find(|node| *node.admission.borrow() != AdmissionState::Open) {
        return Some(format!("node {} does not take part", shut.setup.me));
    }
    if let Some(problem) = ownership_problem(world, &nodes) {
        return Some(problem);
    }
    if leader.link.borrow().state != "connected" {
        return Some("the leader has no link".to_owned());
    }
    let standing = leader.raft_status();
    let living: BTreeSet<u64> = nodes.iter().map(|node| node.setup.me).collect();
    if let Some(dead) = standing.voters.iter().find(|id| !living.contains(id)) {
        return Some(format!("node {dead} votes and is gone"));
    }
    let voters = standing.voters.len();
    let enough = match nodes.len() {
        0..3 => 1,
        3..5 => 3,
        _ => 5,
    };
    if voters < enough.min(nodes.len()) && drained(&leader) == 0 {
        return Some(format!("{voters} of {} nodes vote", nodes.len()));
    }
    let meta = leader.setup.disk.inspect(|image| rows::meta(&image.tables)).unwrap_or_default();
    if empty {
        let waits = nodes.iter().find(|node| node.spool.waiting() > 0);
        if let Some(node) = waits {
            return Some(format!(
                "node {} has {} observations in its spool",
                node.setup.me,
                node.spool.waiting()
            ));
        }
        let pending = rows::outbox_pending(&meta);
        if pending > 0 {
            return Some(format!("{pending} entries wait in the outbox"));
        }
    }
    let late = nodes.iter().find(|node| node.applied() + 100 < leader.applied());
    late.map(|node| format!("node {} is at {} of {}", node.setup.me, node.applied(), leader.applied()))
}

fn drained(leader: &SimNode) -> usize {
    members(&leader.setup.disk).iter().filter(|member| member.draining).count()
}

/// What must hold at the very end.
fn finish(world: &SimWorld) {
    world.checks.count("runs that ended whole");
    world.checks.none_lost_on_the_way();
    jobs_done_once(world);
    logs_are_short(world);
}

/// No log is kept for nobody: it holds what is kept behind the last snapshot, and what came since.
fn logs_are_short(world: &SimWorld) {
    for node in world.nodes() {
        let entries = node.setup.disk.inspect(|image| image.log.len()) as u64;
        if entries > 2 * world.plan.snapshot_entries + LOG_SLACK {
            world.checks.violated(format!("node {} keeps {entries} entries of the log", node.setup.me));
        }
    }
}

/// What the Web Admin wants done is done once, if the site said so, and at most once if it did not.
fn jobs_done_once(world: &SimWorld) {
    let Some(leader) = leader(world) else { return };
    let audit: Vec<AuditRow> =
        leader.setup.disk.inspect(|image| image.tables.all(Table::Audit, &[])).unwrap_or_default();
    for (job, said) in world.admin.jobs() {
        let by = format!("job {job}");
        let times = audit.iter().filter(|row| row.by == by).count();
        if times > 1 || (said == Some(true) && times != 1) {
            world.checks.violated(format!("job {job} was done {times} times, and the site says {said:?}"));
        }
    }
}
