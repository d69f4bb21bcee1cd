//! Simulated I/O for the node's own health task; mirrors `cluster::health` and `cluster::rpc::health_server`.

use std::sync::atomic::Ordering;

use parking_lot::MutexGuard;
use quire_cluster::sim::{ProposerHost as _, encode, propose_encoded};
use quire_coordinator::health::{
    HandoverReason, HealthView, NodeHealth, PathChange, ProbeRoute, RouteVerdict,
};
use quire_coordinator::raft::deadlines::COMMIT_TIMEOUT;
use quire_coordinator::store::rows;
use quire_node::sim::HealthHost;
use quire_proto::cluster::HealthReport;
use quire_proto::id::{Millis, NodeId};
use quire_proto::store::Record;
use quire_proto::store::command::Kind;

use super::timing::successor_max_silence;
use super::{SimNode, members, refusal};
use crate::net::{ADMIN_MACHINE, SimReply, SimRequest};
use crate::runtime::{beat_ms, monotonic, monotonic_ms, sleep_ms, wall_clock_ms};

const CONNECT_TIMEOUT_MS: u64 = 5_000;
const MAX_PULLED_OBSERVATIONS: usize = 64;

impl SimNode {
    fn report_if_admitted(&self) -> Option<HealthReport> {
        self.is_admitted().then(|| self.health().own_report(self.now()))
    }

    fn store_report(&self, from: u64, report: Option<HealthReport>) {
        if let Some(report) = report {
            self.health().handle_report(NodeId(from), report, self.now());
        }
    }

    /// Records that a peer's process is gone, and returns whether that is new.
    pub(super) fn insert_gone(&self, node: u64) -> bool {
        self.gone.send_if_modified(|gone| {
            let is_new = !gone.contains_key(&node);
            if is_new {
                gone.insert(node, monotonic());
            }
            is_new
        })
    }

    /// Records that a peer no longer counts as gone, and returns whether it did.
    pub(super) fn remove_gone(&self, node: u64) -> bool {
        self.gone.send_if_modified(|gone| gone.remove(&node).is_some())
    }

    pub(super) fn answer_probe(&self, from: u64, report: Option<HealthReport>) -> SimReply {
        self.store_report(from, report);
        SimReply::Probe(self.report_if_admitted())
    }

    /// Drops the observations up to `through`, which are committed, and returns the next ones as a command.
    pub(super) fn next_results(&self, through: u64) -> SimReply {
        let observations = self
            .spool
            .trim(through)
            .and_then(|()| self.spool.peek(MAX_PULLED_OBSERVATIONS))
            .unwrap_or_default();
        if observations.is_empty() {
            return SimReply::Done;
        }

        let record = Record { node: self.setup.me, observations };
        encode(Kind::Record(record), "", Millis(wall_clock_ms())).map_or_else(refusal, SimReply::Results)
    }

    pub(super) async fn reaches_web_admin(&self) -> bool {
        let reaches = self.net.are_connected(self.setup.machine, ADMIN_MACHINE);
        sleep_ms(if reaches { 20 } else { CONNECT_TIMEOUT_MS }).await;
        reaches
    }
}

impl HealthHost for SimNode {
    fn now(&self) -> Millis {
        monotonic_ms()
    }

    async fn sleep_ms(&self, ms: u64) {
        sleep_ms(ms).await;
    }

    fn health(&self) -> MutexGuard<'_, NodeHealth> {
        self.health.lock()
    }

    fn view(&self) -> HealthView {
        let status = self.raft_status();
        let heard_ago = self.heard_ago();
        let is_responsive = |id: &u64| {
            heard_ago.get(id).is_some_and(|ago| *ago < successor_max_silence())
                && !self.gone.borrow().contains_key(id)
        };
        let lags = self.lag().into_iter().filter(|(id, _)| is_responsive(id));

        HealthView {
            me: NodeId(self.setup.me),
            leader: self.leader().filter(|_| status.quorum).map(NodeId),
            term: status.term,
            has_claim: self.held_claim.borrow().is_some(),
            voters: self.settled_voters(),
            members: members(&self.setup.disk),
            meta: self.meta(),
            lags: lags.map(|(id, lag)| (NodeId(id), lag)).collect(),
            beat_ms: beat_ms(),
            commit_delay_ms: self.timing.commit_delay_ms(),
            has_slow_disks: self.timing.has_slow_disks(),
            spool_head: self.spool.head(),
            has_unusable_settings: self.has_unusable_settings.load(Ordering::Relaxed),
        }
    }

    async fn probe(&self, route: ProbeRoute) -> bool {
        let request = SimRequest::Probe(self.report_if_admitted());
        let reply = self.rpc_client().call_via(route.peer.0, route.via, None, request).await;
        let Ok(SimReply::Probe(report)) = reply else { return false };

        self.store_report(route.peer.0, report);
        true
    }

    fn reset_connections(&self, route: ProbeRoute, change: PathChange) {
        if change == PathChange::Rerouted {
            self.checks.count("paths changed");
            let via = self.health().paths.relay_to(route.peer);
            self.checks.log(|| format!("node {} reaches {} via {via:?}", self.setup.me, route.peer));
        }
    }

    async fn test_web_admin(&self, node: NodeId) -> RouteVerdict {
        let works = if node.0 == self.setup.me {
            self.reaches_web_admin().await
        } else {
            let reply = self.rpc_client().call(node.0, None, SimRequest::TestWebAdmin).await;
            matches!(reply, Ok(SimReply::Done))
        };
        if works { RouteVerdict::Works } else { RouteVerdict::Fails }
    }

    async fn pull_results(&self, node: NodeId) -> Option<()> {
        let through = self.setup.disk.inspect(|image| rows::recorded_through(&image.tables, node)).ok()?;
        let reply = self.rpc_client().call(node.0, None, SimRequest::PullResults(through)).await;
        let Ok(SimReply::Results(command)) = reply else { return None };

        self.checks.count("results pulled");
        propose_encoded(self, &command, COMMIT_TIMEOUT).await.ok().map(drop)
    }

    async fn transfer_leader(&self, to: NodeId, reason: HandoverReason) {
        self.checks.count("leaderships handed over");
        self.checks.log(|| format!("node {} hands over to {to}: {reason:?}", self.setup.me));
        let _ = self.raft.trigger().transfer_leader(to.0).await;
    }

    fn beat_ms(&self) -> u64 {
        beat_ms()
    }

    fn leader_silence(&self) -> Option<(NodeId, u64)> {
        self.silence_of_leader().map(|(leader, silent)| (NodeId(leader), silent.as_millis() as u64))
    }

    fn set_down(&self, NodeId(node): NodeId, is_gone: bool) -> bool {
        if is_gone { self.insert_gone(node) } else { self.remove_gone(node) }
    }

    fn log_resignation(&self) {
        self.checks.count("resignations");
        self.checks.log(|| format!("node {} resigns", self.setup.me));
    }
}
