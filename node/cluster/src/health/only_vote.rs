//! The orderly stop of a node in a cluster with one voter.
//!
//! The voter gives its vote to another node. Until that change is committed, Raft needs both, so neither may stop
//! meanwhile. Each node marks itself as stopping, and the voter exchanges reports with its successor before it begins.
//! Either the voter sees that the successor stops too, and keeps the vote, or the successor sees it, and waits.

use std::time::Duration;

use quire_coordinator::health::{HandoverReason, HealthView, ProbeRoute, RouteVerdict};
use quire_coordinator::raft::membership::is_fit_to_lead;
use quire_proto::id::NodeId;
use tokio::time::{Instant, sleep};

use super::task::{self, HealthHost as _};
use super::{NodeHost, SHUTDOWN_TEST_TIMEOUT_MS};
use crate::Cluster;

/// When a whole site shuts down, the other nodes are known to be gone after this time.
const NOTICE_DELAY: Duration = Duration::from_millis(500);
/// How long the voter looks for a successor while no node answers. One that has just started does so in this time.
const SEARCH_TIME: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Cluster {
    /// Gives the only vote to another node, or waits until the voter has done so. Waits up to `timeout`, plus time for
    /// slow disks. The leader task must still be running.
    pub async fn settle_only_vote(&self, timeout: Duration) {
        self.health().begin_stop();
        let host = NodeHost { cluster: self, claim: None };
        let view = host.view();
        if view.members.len() < 2 || view.voters.len() > 2 {
            return;
        }

        let settle = async {
            if view.leader != Some(view.me) {
                self.wait_for_stopping_voter().await;
            }
            if self.watch_status().borrow().voters.iter().eq([&view.me]) {
                hand_over(&host).await;
            }
        };
        let disk_allowance = Duration::from_millis(4 * view.commit_delay_ms);
        let _ = tokio::time::timeout(timeout + disk_allowance, settle).await;

        self.log_needed_nodes(&view);
    }

    async fn wait_for_stopping_voter(&self) {
        loop {
            let status = self.watch_status().borrow().clone();
            let is_stopping =
                |leader: NodeId| !status.down_nodes.contains(&leader) && self.health().is_stopping(leader);
            if !status.changing
                && !status.leader.is_some_and(|leader| leader != self.me().id && is_stopping(leader))
            {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Tells the operator which nodes must run for the cluster to work.
    fn log_needed_nodes(&self, view: &HealthView) {
        let status = self.watch_status().borrow().clone();
        let is_needed = |id: NodeId| status.voters.contains(&id) || status.settled_voters.contains(&id);
        let needed = view.members.iter().filter(|member| is_needed(NodeId(member.id)));
        let names = Vec::from_iter(needed.map(|member| member.name.as_str())).join(" and ");

        if status.changing {
            tracing::warn!(
                "this node is stopping, and the vote was not handed over in time: the cluster works again \
                 once {names} run"
            );
        } else if is_needed(view.me) {
            tracing::warn!(
                "this node is stopping, and no other node could take the vote: the cluster works again once \
                 {names} runs"
            );
        } else {
            tracing::info!("{names} has the only vote: the cluster works while that node runs");
        }
    }
}

async fn hand_over(host: &NodeHost<'_>) {
    let began = Instant::now();
    sleep(NOTICE_DELAY).await;

    loop {
        let view = host.view();
        if let Some(successor) = find_successor(host, &view).await {
            return task::hand_over_to(host, &view, successor, HandoverReason::Unfit).await;
        }

        let may_become_ready = |node: NodeId| match view.lags.contains_key(&node) {
            true => !host.health().is_stopping(node),
            false => node != view.me && began.elapsed() < SEARCH_TIME,
        };
        if !view.members.iter().any(|member| is_fit_to_lead(member) && may_become_ready(NodeId(member.id))) {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The best node that knows of this one's stop, and had no stop signal itself when it learned of it.
async fn find_successor(host: &NodeHost<'_>, view: &HealthView) -> Option<NodeId> {
    let probe = |peer: NodeId| async move {
        let via = host.health().paths.relay_to(peer);
        let is_answered =
            task::timeout(host, SHUTDOWN_TEST_TIMEOUT_MS, host.probe(ProbeRoute { peer, via })).await;
        (is_answered == Some(true) && !host.health().is_stopping(peer)).then_some(peer)
    };
    let staying = futures::future::join_all(view.lags.keys().copied().map(probe)).await;

    let mut plan = host.health().plan_handover(view, HandoverReason::Unfit, host.now())?;
    plan.candidates.retain(|node| staying.contains(&Some(*node)));
    let verdicts = task::test_candidates(host, view, &plan.candidates, SHUTDOWN_TEST_TIMEOUT_MS).await;
    plan.choose(RouteVerdict::Fails, &verdicts)
}
