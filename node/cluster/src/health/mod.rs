//! The node's I/O for `quire_coordinator::health`, and the hand-over of a leader that stops.

mod condition;
mod event_log;
mod only_vote;
mod readiness;
pub(crate) mod task;

use std::time::Duration;

use futures::future::join3;
use parking_lot::MutexGuard;
use quire_coordinator::health::{
    HandoverReason, HealthView, NodeHealth, PathChange, ProbeRoute, RouteVerdict,
};
use quire_coordinator::raft::deadlines::COMMIT_TIMEOUT;
use quire_coordinator::store::rows;
use quire_proto::cluster::{TestNetworkReply, TestNetworkRequest};
use quire_proto::id::{Epoch, Millis, NodeId};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::rpc::client::TrafficClass;
use super::rpc::health_server;
use super::{Cluster, RaftRole};
use crate::clock;
use crate::raft::propose::{ProposerHost as _, propose_encoded};
use task::HealthHost;

/// Longer than the timeouts of the tests themselves.
const NETWORK_TEST_TIMEOUT: Duration = Duration::from_secs(16);
/// A node that stops has two seconds for its hand-over.
const SHUTDOWN_TEST_TIMEOUT_MS: u64 = 700;

impl Cluster {
    /// Probes the other members and reacts to partial faults, until `stop` is cancelled.
    pub async fn watch_health(
        self,
        claim: watch::Receiver<Option<Epoch>>,
        stop: CancellationToken,
    ) -> anyhow::Result<()> {
        let host = NodeHost { cluster: &self, claim: Some(claim) };
        stop.run_until_cancelled(join3(task::run_health(&host), self.publish_condition(), self.log_events()))
            .await;
        Ok(())
    }

    /// What this node knows of its own and its peers' results. RPCs wait while the guard is held.
    pub fn health(&self) -> MutexGuard<'_, NodeHealth> {
        self.proposer().net.health()
    }

    /// Runs network tests on a member, which may be this node.
    pub async fn test_network(
        &self,
        node: NodeId,
        tests: TestNetworkRequest,
    ) -> Result<TestNetworkReply, Status> {
        let proposer = self.proposer();
        if node == self.me().id {
            return health_server::test_network(&proposer.net, &proposer.store, &self.keys(), tests).await;
        }

        let reply =
            tokio::time::timeout(NETWORK_TEST_TIMEOUT, proposer.net.request_network_test(node, tests)).await;
        reply.map_err(|_| Status::deadline_exceeded("no answer"))?
    }

    /// Makes a member, which may be this node, test its route to the Web Admin.
    pub async fn test_web_admin(&self, node: NodeId) -> RouteVerdict {
        let tests = TestNetworkRequest { web_admin: true, ..TestNetworkRequest::default() };
        match self.test_network(node, tests).await {
            Ok(reply) if reply.web_admin_error.is_empty() => RouteVerdict::Works,
            Ok(_) | Err(_) => RouteVerdict::Fails,
        }
    }

    /// Hands the leadership to the best other voter before this node stops, and waits up to `timeout` for that. Returns true if
    /// this node no longer leads.
    pub async fn hand_over(&self, timeout: Duration) -> bool {
        let host = NodeHost { cluster: self, claim: None };
        let mut status = self.watch_status();

        let handover = async {
            while status.borrow_and_update().role == RaftRole::Leader {
                let view = host.view();
                let mut plan = self.health().plan_handover(&view, HandoverReason::Unfit, host.now())?;
                plan.candidates.retain(|node| view.voters.contains(node));
                let verdicts =
                    task::test_candidates(&host, &view, &plan.candidates, SHUTDOWN_TEST_TIMEOUT_MS).await;
                let successor = plan.choose(RouteVerdict::Fails, &verdicts)?;

                host.transfer_leader(successor, plan.reason).await;
                let stepped_down = status.wait_for(|status| status.role != RaftRole::Leader);
                let _ = tokio::time::timeout(self.timing().transfer_timeout(), stepped_down).await;
            }
            Some(())
        };

        matches!(tokio::time::timeout(timeout, handover).await, Ok(Some(())))
    }
}

/// The I/O of a real node for the health and leader tasks.
pub struct NodeHost<'c> {
    pub cluster: &'c Cluster,
    pub claim: Option<watch::Receiver<Option<Epoch>>>,
}

impl HealthHost for NodeHost<'_> {
    fn now(&self) -> Millis {
        clock::monotonic_millis()
    }

    async fn sleep_ms(&self, ms: u64) {
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }

    fn health(&self) -> MutexGuard<'_, NodeHealth> {
        self.cluster.health()
    }

    fn view(&self) -> HealthView {
        let cluster = self.cluster;
        let status = cluster.watch_status().borrow().clone();
        let tables = cluster.view();

        // Only peers that are up and have acknowledged recently are listed.
        let contact_ages = cluster.contact_ages();
        let mut lags = cluster.lag();
        lags.retain(|node, _| {
            !status.down_nodes.contains(node)
                && contact_ages.get(node).is_some_and(|age| *age < cluster.timing().transfer_timeout())
        });

        // Errors are ignored here, because other code stops the node if a table cannot be read.
        let meta = rows::meta(&tables).unwrap_or_default();
        HealthView {
            me: cluster.me().id,
            leader: status.leader.filter(|_| status.quorum),
            term: status.term,
            has_claim: self.claim.as_ref().is_some_and(|claim| claim.borrow().is_some()),
            voters: status.settled_voters,
            members: rows::members(&tables).unwrap_or_default(),
            lags,
            beat_ms: self.beat_ms(),
            commit_delay_ms: cluster.timing().commit_delay_ms(),
            has_slow_disks: cluster.timing().has_slow_disks(),
            spool_head: cluster.inner.spool.head(),
            has_unusable_settings: cluster.settings_of(&tables, &meta).is_err(),
            meta,
        }
    }

    async fn probe(&self, route: ProbeRoute) -> bool {
        let proposer = self.cluster.proposer();
        let report = proposer.is_admitted().then(|| self.health().own_report(self.now()));
        proposer.net.probe_path(route, report).await
    }

    fn reset_connections(&self, ProbeRoute { peer, via }: ProbeRoute, change: PathChange) {
        let net = &self.cluster.proposer().net;
        let relay = self.health().paths.relay_to(peer);
        match (change, relay) {
            (PathChange::None, _) => return,
            (PathChange::Failed, _) => {
                return net.disconnect(peer.0, |class| class == TrafficClass::of_probe(via));
            }
            (PathChange::Recovered, _) => {}
            (PathChange::Rerouted, Some(relay)) => {
                tracing::warn!(
                    peer = net.name_of(peer.0),
                    relay = net.name_of(relay.0),
                    "no direct connection: relaying through another node; check the network and firewalls \
                     between this node and the peer"
                )
            }
            (PathChange::Rerouted, None) => tracing::info!(
                peer = net.name_of(peer.0),
                "no longer relaying: this node contacts the peer directly again"
            ),
        }

        net.disconnect(peer.0, |class| class != TrafficClass::of_probe(relay));
        net.redial(peer.0);
    }

    async fn test_web_admin(&self, node: NodeId) -> RouteVerdict {
        self.cluster.test_web_admin(node).await
    }

    async fn pull_results(&self, node: NodeId) -> Option<()> {
        let proposer = self.cluster.proposer();
        let recorded_through = rows::recorded_through(&self.cluster.view(), node).ok()?;
        let command = proposer.net.pull_results(node, recorded_through).await.ok()?;
        if command.is_empty() {
            return None;
        }

        propose_encoded(proposer, &command, COMMIT_TIMEOUT).await.ok().map(drop)
    }

    async fn transfer_leader(&self, to: NodeId, reason: HandoverReason) {
        let successor = self.cluster.proposer().net.name_of(to.0);
        tracing::info!(
            "{} hands the lead over to {successor}: {}",
            self.cluster.me().name,
            reason.in_words()
        );
        self.health().handle_transfer(reason.in_words(), self.now());
        if let Err(error) = self.cluster.transfer_leader(to).await {
            tracing::info!(
                %error,
                "the leadership transfer failed; no action is needed while `quire status` shows a leader"
            );
        }
    }

    fn beat_ms(&self) -> u64 {
        self.cluster.timing().heartbeat.beat_ms()
    }

    fn leader_silence(&self) -> Option<(NodeId, u64)> {
        let (leader, silence) = self.cluster.inner.leader_contact.silence()?;
        Some((leader, silence.as_millis().try_into().ok()?))
    }

    fn set_down(&self, node: NodeId, is_gone: bool) -> bool {
        self.cluster.inner.down_nodes.send_if_modified(|down| {
            if !is_gone {
                return down.remove(&node).is_some();
            }

            let is_new = !down.contains_key(&node);
            if is_new {
                down.insert(node, clock::monotonic());
            }
            is_new
        })
    }

    fn log_resignation(&self) {
        tracing::warn!(
            "this leader resigns: its heartbeats arrive, but it cannot commit. Another node can take over; \
             check this node's disk and network"
        );
    }
}
