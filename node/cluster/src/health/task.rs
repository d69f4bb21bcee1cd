//! The task that carries out the decisions of `quire_coordinator::health`. The simulation runs it too, with its own I/O.

use std::collections::BTreeMap;
use std::pin::pin;

use futures::future::{Either, join, select};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use parking_lot::MutexGuard;
use quire_coordinator::health::{
    HandoverPlan, HandoverReason, HealthView, NodeHealth, PathChange, ProbeRoute, RouteVerdict,
    probe_timeout_ms,
};
use quire_coordinator::raft::fast_election::{SUSPECT_AFTER_BEATS, SUSPECT_FOR_BEATS};
use quire_coordinator::raft::timing::transfer_timeout_ms;
use quire_proto::id::{Millis, NodeId};

const TICK_MS: u64 = 250;
/// The leader's own test is short, because it is the one that is expected to time out.
const OWN_TEST_TIMEOUT_MS: u64 = 3_000;
const PEER_TEST_TIMEOUT_MS: u64 = 8_000;
/// After one candidate has passed, better ones get this much longer.
const BETTER_CANDIDATE_WAIT_MS: u64 = 300;
/// How long the leader fetches from one node before it checks whether that is still needed.
const PULL_TIME_MS: u64 = 10_000;

/// The clock, state and network of one node.
pub trait HealthHost: Sync {
    /// The monotonic time.
    fn now(&self) -> Millis;
    fn sleep_ms(&self, ms: u64) -> impl Future<Output = ()> + Send;
    /// The state that the RPC handlers share.
    fn health(&self) -> MutexGuard<'_, NodeHealth>;
    /// The current state of the cluster.
    fn view(&self) -> HealthView;
    /// Exchanges reports on a path, and returns whether the peer answered.
    fn probe(&self, route: ProbeRoute) -> impl Future<Output = bool> + Send;
    /// Closes the connections that a probe's result has made useless.
    fn reset_connections(&self, route: ProbeRoute, change: PathChange);
    /// Makes a node, which may be this one, test its route to the Web Admin.
    fn test_web_admin(&self, node: NodeId) -> impl Future<Output = RouteVerdict> + Send;
    /// Fetches and commits one batch of a node's results. `None` if there was none, or it failed.
    fn pull_results(&self, node: NodeId) -> impl Future<Output = Option<()>> + Send;
    /// Asks a voter to lead.
    fn transfer_leader(&self, to: NodeId, reason: HandoverReason) -> impl Future<Output = ()> + Send;
    /// Logs that this node has resigned as the leader.
    fn log_resignation(&self);
    fn beat_ms(&self) -> u64;
    /// The last leader that sent this node a message, and its silence in milliseconds beyond the pause that it announced.
    fn leader_silence(&self) -> Option<(NodeId, u64)>;
    /// Marks a node as down or up, and returns whether that is a change. Marking the leader as down starts a fast
    /// election.
    fn set_down(&self, node: NodeId, is_gone: bool) -> bool;
}

/// Work of which only one instance runs at a time.
#[derive(Clone, Copy, PartialEq)]
enum ExclusiveWork {
    Handover,
    Pull(NodeId),
}

/// Runs until it is dropped.
pub async fn run_health(host: &impl HealthHost) {
    join(watch_results(host), watch_leader(host)).await;
}

/// Detects a frozen or unplugged leader before the election timeout does.
async fn watch_leader(host: &impl HealthHost) {
    loop {
        let limit_ms = SUSPECT_AFTER_BEATS * host.beat_ms();
        let (leader, silent_ms) = host.leader_silence().unwrap_or_default();
        if silent_ms < limit_ms {
            host.sleep_ms(limit_ms - silent_ms).await;
            continue;
        }

        let began = host.now();
        let has_sent_message =
            || host.leader_silence().is_some_and(|(node, ms)| node == leader && ms <= host.now().0 - began.0);
        let route = ProbeRoute { peer: leader, via: host.health().paths.relay_to(leader) };
        let is_frozen = silent_ms < 2 * limit_ms
            && host.view().leader == Some(leader)
            && timeout(host, limit_ms, host.probe(route)).await.is_none();

        if is_frozen && !has_sent_message() && host.set_down(leader, true) {
            let next_message = async {
                while !has_sent_message() {
                    host.sleep_ms(host.beat_ms() / 2).await;
                }
            };
            timeout(host, SUSPECT_FOR_BEATS * host.beat_ms(), next_message).await;
            host.set_down(leader, false);
        }

        host.sleep_ms(limit_ms).await;
    }
}

async fn watch_results(host: &impl HealthHost) {
    let mut work = FuturesUnordered::new();
    let mut running = Vec::new();
    loop {
        let view = host.view();
        let now = host.now();

        for route in host.health().tick(&view, now) {
            work.push(probe(host, route, view.beat_ms).map(|()| None).boxed());
        }

        if host.health().resign_if_stuck(&view, now) {
            host.log_resignation();
        }

        for node in host.health().nodes_to_pull(&view, now) {
            if !running.contains(&ExclusiveWork::Pull(node)) {
                running.push(ExclusiveWork::Pull(node));
                work.push(pull(host, node).map(move |()| Some(ExclusiveWork::Pull(node))).boxed());
            }
        }

        if !running.contains(&ExclusiveWork::Handover)
            && let Some(plan) = host.health().handover_due(&view, now)
        {
            running.push(ExclusiveWork::Handover);
            work.push(hand_over(host, view, plan).map(|()| Some(ExclusiveWork::Handover)).boxed());
        }

        // Polls the work in progress until the next tick.
        let drive = async {
            while let Some(ended) = work.next().await {
                running.retain(|other| Some(*other) != ended);
            }
            std::future::pending::<()>().await;
        };
        timeout(host, TICK_MS, drive).await;
    }
}

/// Runs `work` for at most `ms` of the host's time. `None` after the timeout.
pub async fn timeout<T>(host: &impl HealthHost, ms: u64, work: impl Future<Output = T>) -> Option<T> {
    match select(pin!(work), pin!(host.sleep_ms(ms))).await {
        Either::Left((result, _)) => Some(result),
        Either::Right(_) => None,
    }
}

async fn probe(host: &impl HealthHost, route: ProbeRoute, beat_ms: u64) {
    let is_answered = timeout(host, probe_timeout_ms(route, beat_ms), host.probe(route)).await == Some(true);
    let change = host.health().handle_probe(route, is_answered, host.now());
    host.reset_connections(route, change);
}

async fn pull(host: &impl HealthHost, node: NodeId) {
    timeout(host, PULL_TIME_MS, async { while host.pull_results(node).await.is_some() {} }).await;
}

async fn test_route(
    host: &impl HealthHost,
    view: &HealthView,
    node: NodeId,
    timeout_ms: u64,
) -> RouteVerdict {
    match view.meta.upstream {
        None => RouteVerdict::Works,
        Some(_) if !view.has_certificate(node) => RouteVerdict::Fails,
        Some(_) => timeout(host, timeout_ms, host.test_web_admin(node)).await.unwrap_or(RouteVerdict::Fails),
    }
}

/// Tests the candidates' routes to the Web Admin, until one passes or `timeout_ms` is over.
pub(super) async fn test_candidates(
    host: &impl HealthHost,
    view: &HealthView,
    candidates: &[NodeId],
    timeout_ms: u64,
) -> BTreeMap<NodeId, RouteVerdict> {
    let mut tests = FuturesUnordered::new();
    for &node in candidates {
        tests.push(test_route(host, view, node, timeout_ms).map(move |verdict| (node, verdict)));
    }

    let mut verdicts = BTreeMap::new();
    let mut wait_ms = timeout_ms;
    while let Some(Some((node, verdict))) = timeout(host, wait_ms, tests.next()).await {
        verdicts.insert(node, verdict);
        match verdict {
            RouteVerdict::Works if candidates.first() == Some(&node) => break,
            RouteVerdict::Works => wait_ms = BETTER_CANDIDATE_WAIT_MS,
            RouteVerdict::Fails => {}
        }
    }
    verdicts
}

async fn choose_successor(host: &impl HealthHost, view: &HealthView, plan: &HandoverPlan) -> Option<NodeId> {
    if plan.reason == HandoverReason::NoWebAdmin
        && test_route(host, view, view.me, OWN_TEST_TIMEOUT_MS).await == RouteVerdict::Works
    {
        return None;
    }

    let began = host.now();
    let others = test_candidates(host, view, &plan.candidates, PEER_TEST_TIMEOUT_MS).await;
    let choice = plan.choose(RouteVerdict::Fails, &others);
    // The leader's own route is tested only if the choice depends on it.
    if choice == plan.choose(RouteVerdict::Works, &others) {
        return choice;
    }

    // The leader tests last, and gets more time than the others took: the Web Admin may be slow, or have just returned.
    let timeout_ms = OWN_TEST_TIMEOUT_MS.max(2 * host.now().0.saturating_sub(began.0));
    plan.choose(test_route(host, view, view.me, timeout_ms).await, &others)
}

fn still_leads(before: &HealthView, now: &HealthView) -> bool {
    now.leader == Some(before.me) && now.term == before.term
}

async fn hand_over(host: &impl HealthHost, view: HealthView, plan: HandoverPlan) {
    let Some(successor) = choose_successor(host, &view, &plan).await else { return };
    if still_leads(&view, &host.view()) {
        hand_over_to(host, &view, successor, plan.reason).await;
    }
}

/// Has the voter selection give the successor a vote if it has none, and then transfers the leadership. Returns when this node
/// no longer leads, or the attempt has timed out.
pub(super) async fn hand_over_to(
    host: &impl HealthHost,
    view: &HealthView,
    successor: NodeId,
    reason: HandoverReason,
) {
    host.health().begin_handover(reason, successor, host.now());
    while host.health().successor(host.now()).is_some() {
        let current = host.view();
        if !still_leads(view, &current) {
            return;
        }

        if current.voters.contains(&successor) && current.lags.contains_key(&successor) {
            host.transfer_leader(successor, reason).await;
        }
        host.sleep_ms(transfer_timeout_ms(current.beat_ms)).await;
    }
}
