//! The course of one run. A cluster is formed, works, suffers random faults of every kind, is healed, and
//! must then converge. It must find and read every printer, also during one lasting partial fault.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ipnet::IpNet;
use openraft::async_runtime::watch::WatchReceiver as _;
use quire_cluster::sim::propose;
use quire_coordinator::planner::{self, UnitSpec};
use quire_coordinator::raft::timing::{MAX_BEAT_MS, max_silence_ms};
use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableReadExt as _};
use quire_node::sim::AdmissionState;
use quire_proto::store::command::Kind;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{AuditRow, CreateToken, Enroll, Join, Member, PutSettings, ReachRow, UnitRow};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::checks::{answers, meters, readers};
use super::disk::{DiskImage, SimDisk};
use super::node::upstream::identity;
use super::node::{NodeSetup, SimNode, member, members};
use super::plan::{self, ZONES};
use super::runtime::{elapsed, sleep_ms, spawn_in, wall_clock_ms};
use super::site::SiteStage;
use super::world::SimWorld;
use super::{faults, partial};

/// Once a majority has been healthy for this long, every unit has an owner and a leader holds the claim.
const OWNERSHIP_DEADLINE: Duration = Duration::from_secs(20);
/// Time from healing all faults until only work in progress is left. A lost voter takes longest: at the
/// slowest heartbeat a silent leader is given up after 8 s, two tied elections take another 8 s, the new
/// leader misses the lost voter after 7.5 s, and replaces it a minute later. With the commits in between,
/// that is 90 s.
const SETTLE_TIMEOUT: Duration = Duration::from_millis(faults::VOTER_REPLACED_MS);
/// Time for the spools to reach the Web Admin once the collectors have stopped.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(50);
const CONVERGE_TIMEOUT: Duration = SETTLE_TIMEOUT.saturating_add(DELIVERY_TIMEOUT);
/// Extra entries that a log may hold at the end: those of a quiet cluster in the two minutes for which the log is
/// retained for a lost follower, and those of the busy minute before.
const LOG_SLACK: u64 = 1_500;
/// Timeout of an operator's command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the whole scenario, or until the first violation.
pub async fn run(world: SimWorld) {
    let mut rng = SmallRng::seed_from_u64(world.params.seed);
    spawn_in(None, monitor_ownership(world.clone()));
    spawn_in(None, answers::monitor(world.clone()));
    spawn_in(None, meters::monitor(world.clone()));

    if !bootstrap_cluster(&world).await {
        return world.checks.report_violation("the first node does not come up".to_owned());
    }

    while world.in_use().len() < world.params.machines && world.checks.violation().is_none() {
        join(&world).await;
    }
    // The other runs begin with the previous cluster version.
    if rng.random_range(0..4) > 0 {
        faults::upgrade(&world, &mut rng).await;
    }
    apply_settings(&world, plan::settings(&mut rng)).await;
    sleep_ms(20_000).await;

    inject_faults(&world, &mut rng).await;
    heal_and_check(&world, &mut rng).await;
}

/// Injects faults with random pauses for the planned time, and until there has been one per minute.
async fn inject_faults(world: &SimWorld, rng: &mut SmallRng) {
    if world.params.seconds == 0 {
        return change_site(world, rng).await;
    }

    let end = elapsed() + Duration::from_secs(world.params.seconds);
    let change_at = elapsed() + Duration::from_secs(rng.random_range(0..=world.params.seconds / 2));
    // A short run may draw only operator actions, which are not faults.
    let lacks_faults =
        || world.checks.counts().get("faults").copied().unwrap_or(0) < world.params.seconds / 60;
    let is_unchanged = || !world.site.has_reached(SiteStage::DuringFaults);

    while (elapsed() < end || lacks_faults() || is_unchanged()) && world.checks.violation().is_none() {
        if elapsed() >= change_at && is_unchanged() {
            change_site(world, rng).await;
        } else {
            faults::inject_next(world, rng).await;
        }

        let pause_ms = match rng.random_range(0..10) {
            // Now and then long enough for everything to settle.
            0..2 => rng.random_range(30_000..60_000),
            2..5 => rng.random_range(100..2_000),
            _ => rng.random_range(500..world.params.max_fault_gap * 1_000),
        };
        sleep_ms(pause_ms).await;
    }
}

/// Switches ranges on and installs firewalls, and injects a fault into the sweep that follows.
async fn change_site(world: &SimWorld, rng: &mut SmallRng) {
    world.checks.count("sites changed during the faults");
    world.checks.log(|| "ranges are switched on, and firewalls installed".to_owned());
    world.site.advance_to(SiteStage::DuringFaults);

    faults::sweep_all(world, rng).await;
    sleep_ms(rng.random_range(0..3_000)).await;
    faults::inject_next(world, rng).await;
}

/// Starts the first node and enrols the cluster with the Web Admin. Returns whether that succeeded.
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

fn new_setup(world: &SimWorld, me: u64, machine: usize, bootstraps: bool) -> NodeSetup {
    NodeSetup {
        me,
        machine,
        name: format!("n{machine}"),
        zone: ZONES[machine % ZONES.len()].to_owned(),
        incarnation: world.params.seed.rotate_left(7) ^ machine as u64,
        disk: SimDisk::new(DiskImage::default()),
        bootstraps,
        just_joined: !bootstraps,
        genuine: true,
    }
}

/// Proposes an operator's command on a node, as its console would. Returns `None` if that fails.
pub async fn command(node: &Arc<SimNode>, kind: Kind) -> Option<Answer> {
    let proposer = Arc::clone(node);
    let task = async move {
        propose(&*proposer, kind, COMMAND_TIMEOUT).await.ok().and_then(|outcome| outcome.result)
    };
    spawn_in(Some(Arc::clone(&node.process)), task).await.ok().flatten()
}

/// A random healthy node, for an operator's command.
pub fn random_node(world: &SimWorld, rng: &mut SmallRng) -> Option<Arc<SimNode>> {
    let nodes = world.healthy();
    if nodes.is_empty() {
        return None;
    }
    Some(Arc::clone(&nodes[rng.random_range(0..nodes.len())]))
}

/// Adds a new machine to the cluster, and returns whether it has joined.
pub async fn join(world: &SimWorld) -> bool {
    let Some(contact) = leader_or_healthy_node(world) else {
        sleep_ms(1_000).await;
        return false;
    };

    let machine = world.next_machine();
    let setup = new_setup(world, 0, machine, false);
    let token = format!("token-{machine}");
    let create = CreateToken {
        id: token.clone(),
        expires_at_ms: wall_clock_ms() + 86_400_000,
        by: "operator".to_owned(),
        ..CreateToken::default()
    };
    if command(&contact, Kind::CreateToken(create)).await.is_none() {
        return false;
    }

    let request = Join { token_id: token, token_secret_sha256: Bytes::new(), member: Some(member(&setup)) };
    // Retries, as the command line does. If a reply is lost, the members table has the new node's id.
    for _ in 0..5 {
        let answer = command(&contact, Kind::Join(request.clone())).await;
        let row = members(&contact.setup.disk).into_iter().find(|member| member.name == setup.name);
        let node = match answer {
            Some(Answer::Node(node)) => Some(node),
            _ => row.map(|member| member.id),
        };
        if let Some(me) = node {
            world.checks.count("joins");
            world.install(NodeSetup { me, ..setup });
            world.start(machine);
            return true;
        }
    }
    false
}

/// Applies settings as an operator would.
pub async fn apply_settings(world: &SimWorld, toml: String) {
    let Some(node) = leader_or_healthy_node(world) else { return };

    let parsed = Settings::parse(&toml).unwrap_or_default();
    let put = PutSettings {
        toml,
        by: "operator".to_owned(),
        hide: Vec::new(),
        expire_after_ms: 42 * 86_400_000,
        sweep_again: false,
        key_generation: 1,
        exclude: parsed.discovery.exclude.iter().map(ToString::to_string).collect(),
        credentials: Vec::new(),
        asks_like: 0,
        waits: Vec::new(),
        ..PutSettings::default()
    };
    let _ = command(&node, Kind::PutSettings(put)).await;
}

/// The healthy process that leads and holds the claim.
pub fn leader(world: &SimWorld) -> Option<Arc<SimNode>> {
    world.healthy().into_iter().find(|node| node.held_claim.borrow().is_some() && node.raft_status().leads)
}

pub fn leader_or_healthy_node(world: &SimWorld) -> Option<Arc<SimNode>> {
    leader(world).or_else(|| world.healthy().first().cloned())
}

/// Polls `find` until it returns a value, for at most `within_ms`.
pub async fn eventually<T>(within_ms: u64, mut find: impl FnMut() -> Option<T>) -> Option<T> {
    for _ in 0..within_ms / 200 {
        if let Some(found) = find() {
            return Some(found);
        }
        sleep_ms(200).await;
    }
    None
}

/// Checks unit ownership once a second. A damped handover may come late, so a problem must show twice in a row.
async fn monitor_ownership(world: SimWorld) {
    let mut last_problem = None;
    let mut slow_at = Duration::ZERO;
    loop {
        sleep_ms(1_000).await;
        let problem_before = last_problem.take();

        if has_slow_election_timeout(&world) {
            slow_at = elapsed();
        }
        if world.time_undisturbed().min(elapsed() - slow_at) < OWNERSHIP_DEADLINE
            || world.quiet.is_cancelled()
            || world.has_degraded_machine()
            || !world.net.is_lossless()
        {
            continue;
        }

        if let Some(group) = connected_majority(&world) {
            last_problem = ownership_problem(&world, &group);
            world.checks.check_ownership(problem_before.and(last_problem.clone()), OWNERSHIP_DEADLINE);
            if group.len() < world.in_use().len() {
                world.checks.count("ownership checked without a node");
            }
        }
    }
}

/// Whether there is no leader, and a node may still be waiting for a timeout that slow disks have stretched.
fn has_slow_election_timeout(world: &SimWorld) -> bool {
    let beat_ms = world.nodes().iter().map(|node| node.process.beat_ms()).max().unwrap_or(0);
    let timeout = Duration::from_millis(max_silence_ms(beat_ms));
    beat_ms > MAX_BEAT_MS && world.time_undisturbed() < timeout && leader(world).is_none()
}

/// A group of healthy processes that all reach each other and include a majority of the voters. If there are
/// several, the leader's is preferred.
fn connected_majority(world: &SimWorld) -> Option<Vec<Arc<SimNode>>> {
    let mut admitted: Vec<Arc<SimNode>> =
        world.healthy().into_iter().filter(|node| *node.admission.borrow() == AdmissionState::Open).collect();
    admitted.sort_by_key(|node| node.held_claim.borrow().is_none());

    // The node that has applied the most entries decides who counts as a voter.
    let newest = admitted.iter().min_by_key(|node| Reverse(node.applied()))?;
    let voters: BTreeSet<u64> =
        newest.raft.metrics().borrow_watched().membership_config.membership().voter_ids().collect();

    let connected =
        |one: &SimNode, other: &SimNode| world.net.are_connected(one.setup.machine, other.setup.machine);
    for centre in &admitted {
        let group: Vec<Arc<SimNode>> =
            admitted.iter().filter(|other| connected(centre.as_ref(), other.as_ref())).cloned().collect();
        let is_clique = group.iter().all(|one| group.iter().all(|other| connected(one, other)));
        let votes = group.iter().filter(|node| voters.contains(&node.setup.me)).count();
        let includes_newest = group.iter().any(|node| node.setup.me == newest.setup.me);
        if is_clique && votes * 2 > voters.len() && includes_newest {
            return Some(group);
        }
    }
    None
}

/// What is wrong with the claim or with unit ownership in a group of healthy, connected processes, if anything.
fn ownership_problem(world: &SimWorld, group: &[Arc<SimNode>]) -> Option<String> {
    let ids = || group.iter().map(|node| node.setup.me).collect::<Vec<_>>();
    // Through a relay, a node outside the group can remain the leader.
    let healthy = world.healthy();
    let Some(leader) = group.iter().chain(&healthy).find(|node| node.held_claim.borrow().is_some()) else {
        return Some(format!("none of {:?} holds the claim", ids()));
    };

    let (index, settings) = leader.settings();
    if index == 0 {
        return None;
    }

    let disk = &leader.setup.disk;
    let units: Vec<UnitRow> = disk.inspect(|image| rows::units(&image.tables)).unwrap_or_default();
    let member_rows = members(disk);
    let reaches = disk.inspect(|image| rows::reaches(&image.tables)).unwrap_or_default();

    for (unit, spec) in planner::units(&settings) {
        // A range without a row of its own belongs to its block.
        let contains_unit =
            |row: &&UnitRow| row.prefix.parse().is_ok_and(|prefix: IpNet| prefix.contains(&spec.prefix));
        let Some(row) = units.iter().filter(contains_unit).min_by_key(|row| row.block.is_some()) else {
            return Some(format!("unit {unit} is in nobody's plan"));
        };

        // A node that the leader reaches may own the unit, even with a slow disk or a wrong wall clock.
        let has_owner = world.nodes().iter().any(|node| {
            node.setup.me == row.node
                && may_own(node, &spec, &member_rows, &reaches)
                && is_in_contact(world, leader, node)
        });
        if !has_owner && group.iter().any(|node| may_own(node, &spec, &member_rows, &reaches)) {
            return Some(format!("unit {unit} is node {}'s, which is not among {:?}", row.node, ids()));
        }
    }
    None
}

/// Whether a node takes work, is in the unit's zone, and has not reported the unit's segment as unreachable.
fn may_own(node: &SimNode, spec: &UnitSpec, member_rows: &[Member], reaches: &[ReachRow]) -> bool {
    let member = member_rows.iter().find(|member| member.id == node.setup.me);
    let takes_work = member.is_some_and(|member| !member.draining && !member.witness);
    let is_in_zone = spec.zone == quire_proto::id::ANY_ZONE || spec.zone == node.setup.zone;
    let is_unreachable = reaches
        .iter()
        .filter(|row| row.node == node.setup.me)
        .filter_map(|row| row.reach.as_ref())
        .any(|reach| reach.segment == spec.segment.to_string() && !reach.reachable);

    takes_work && is_in_zone && !is_unreachable
}

/// Whether a node runs and is connected to the leader, directly or through a relay.
fn is_in_contact(world: &SimWorld, leader: &SimNode, node: &SimNode) -> bool {
    if node.process.is_paused() {
        return false;
    }

    // The relay may be one of the two ends, which covers a direct connection.
    world.nodes().iter().filter(|relay| !relay.process.is_paused()).any(|relay| {
        let via = relay.setup.machine;
        world.net.are_connected(leader.setup.machine, via) && world.net.are_connected(via, node.setup.machine)
    })
}

/// Heals all faults, and checks that the cluster converges, both before and after one lasting partial fault.
async fn heal_and_check(world: &SimWorld, rng: &mut SmallRng) {
    if world.checks.violation().is_some() {
        return;
    }

    world.checks.log(|| "everything is mended".to_owned());
    faults::heal_all(world).await;
    faults::upgrade(world, rng).await;
    let converged = || pending_work(world, false).is_none().then_some(());
    if eventually(faults::VOTER_REPLACED_MS, converged).await.is_none() {
        let pending = pending_work(world, false);
        return world.checks.report_violation(format!("not whole after everything was mended: {pending:?}"));
    }

    answers::check_after_faults(world).await;
    if world.checks.violation().is_none() {
        readers::check_rule(world, rng).await;
    }
    if world.checks.violation().is_none() {
        partial::check_rule(world, rng).await;
    }
    drain_and_check(world).await;
}

/// Waits for the cluster to converge, stops new work, waits for all queues to empty, and runs the final checks.
async fn drain_and_check(world: &SimWorld) {
    let deadline = elapsed() + CONVERGE_TIMEOUT;
    let mut last_reason = String::new();

    while elapsed() < deadline && world.checks.violation().is_none() {
        sleep_ms(500).await;
        match pending_work(world, world.quiet.is_cancelled()) {
            Some(reason) => last_reason = reason,
            None if world.quiet.is_cancelled() => return check_final_state(world),
            None => world.quiet.cancel(),
        }
    }

    if world.checks.violation().is_none() {
        world.checks.report_violation(format!(
            "not whole {} s after everything was mended: {last_reason}",
            CONVERGE_TIMEOUT.as_secs()
        ));
    }
}

/// Why the cluster has not converged yet, if it has not. With `needs_empty_queues`, the spools and the outbox must be
/// empty too.
fn pending_work(world: &SimWorld, needs_empty_queues: bool) -> Option<String> {
    let nodes = world.nodes();
    let machines = world.in_use();
    if nodes.len() < machines.len() {
        return Some(format!("{} of {} machines run", nodes.len(), machines.len()));
    }

    let Some(leader) = leader(world) else { return Some("nobody leads".to_owned()) };
    if let Some(unadmitted) = nodes.iter().find(|node| *node.admission.borrow() != AdmissionState::Open) {
        return Some(format!("node {} does not take part", unadmitted.setup.me));
    }
    if let Some(problem) = ownership_problem(world, &nodes) {
        return Some(problem);
    }
    if leader.meta().cluster_version < quire_proto::CLUSTER_VERSION {
        return Some("the cluster version is not raised".to_owned());
    }
    if leader.link.borrow().state != "connected" {
        return Some("the leader has no link".to_owned());
    }

    if let Some(problem) = voter_problem(&leader, &nodes) {
        return Some(problem);
    }
    if needs_empty_queues && let Some(backlog) = backlog(&leader, &nodes) {
        return Some(backlog);
    }

    let lagging = nodes.iter().find(|node| node.applied() + 100 < leader.applied());
    lagging.map(|node| format!("node {} is at {} of {}", node.setup.me, node.applied(), leader.applied()))
}

/// Describes a voter that is gone, or a shortage of voters that no drained node explains.
fn voter_problem(leader: &SimNode, nodes: &[Arc<SimNode>]) -> Option<String> {
    let status = leader.raft_status();
    let alive: BTreeSet<u64> = nodes.iter().map(|node| node.setup.me).collect();
    if let Some(dead) = status.voters.iter().find(|id| !alive.contains(id)) {
        return Some(format!("node {dead} votes and is gone"));
    }

    let voters = status.voters.len();
    let wanted_voters = match nodes.len() {
        0..3 => 1,
        3..5 => 3,
        _ => 5,
    };
    let any_draining = members(&leader.setup.disk).iter().any(|member| member.draining);
    if voters < wanted_voters.min(nodes.len()) && !any_draining {
        return Some(format!("{voters} of {} nodes vote", nodes.len()));
    }
    None
}

/// Describes a spool or an outbox that is not empty.
fn backlog(leader: &SimNode, nodes: &[Arc<SimNode>]) -> Option<String> {
    if let Some(node) = nodes.iter().find(|node| !node.spool.is_empty()) {
        return Some(format!("node {} has {} observations in its spool", node.setup.me, node.spool.len()));
    }

    let pending = rows::outbox_pending(&leader.meta());
    (pending > 0).then(|| format!("{pending} entries wait in the outbox"))
}

fn check_final_state(world: &SimWorld) {
    world.checks.count("runs that ended whole");
    world.checks.check_no_reading_lost();
    check_jobs_done_once(world);
    check_logs_are_short(world);
}

/// No log is retained without need: each holds the entries that are kept behind the last snapshot, and those since.
fn check_logs_are_short(world: &SimWorld) {
    for node in world.nodes() {
        let entries = node.setup.disk.inspect(|image| image.log.len()) as u64;
        if entries > 2 * world.params.snapshot_entries + LOG_SLACK {
            world
                .checks
                .report_violation(format!("node {} keeps {entries} entries of the log", node.setup.me));
        }
    }
}

/// A job takes effect exactly once if the site reported success, and at most once otherwise.
fn check_jobs_done_once(world: &SimWorld) {
    let Some(leader) = leader(world) else { return };
    let audit: Vec<AuditRow> =
        leader.setup.disk.inspect(|image| image.tables.all(Table::Audit, &[])).unwrap_or_default();

    for (job, reported) in world.admin.jobs() {
        let by = format!("job {job}");
        let times = audit.iter().filter(|row| row.by == by).count();
        if times > 1 || (reported == Some(true) && times != 1) {
            world.checks.report_violation(format!(
                "job {job} was done {times} times, and the site says {reported:?}"
            ));
        }
    }
}
