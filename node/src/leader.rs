//! The leader's periodic duties besides replication: its claim, the unit plan, membership, the cluster
//! version, updates and key rotation.
//!
//! `task` has the loop, which the simulation runs too. This file gives that loop the I/O of a real node.
//! `quire_cluster::health` decides when the leadership moves.
//!
//! The leader plans on a blocking thread, and renews its claim meanwhile.
//!
//! Invariant: Raft's role alone never proves leadership. The leader plans, and holds the upstream link, only
//! under a claim that was committed in its current term and is renewed by further commits. The claim's
//! deadline counts from when the renewal was sent. The Web Admin also checks epochs, because the monotonic
//! clock of a suspended host stands still.

mod exposure;
mod plan;
mod renewal;
mod stale_reach;
pub(crate) mod task;
mod update;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quire_cluster::{
    ChangeFeed, Cluster, DbView, NodeHost, ProposeError, RaftStatus, SettingsError, clock, while_claim_held,
};
use quire_coordinator::raft::deadlines::LEADER_COMMIT_TIMEOUT;
use quire_coordinator::raft::membership::MembershipChange;
use quire_coordinator::settings::Settings;
use quire_proto::id::{Epoch, Millis, NodeId};
use quire_proto::store::command::Kind;
use quire_proto::store::{Link, Member, Outcome};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use task::{LeaderHost, MemberContact};

/// Does the leader's duties while this node leads, until `stop` is cancelled. `held_claim` publishes the claim's
/// epoch, without which the upstream link closes. `link` is that link's state, which the claim carries to all nodes.
pub(crate) async fn run(
    cluster: Cluster,
    held_claim: watch::Sender<Option<Epoch>>,
    link: watch::Receiver<Link>,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let host = NodeHost { cluster: &cluster, claim: None };
    let findings =
        while_claim_held(held_claim.subscribe(), &stop, |epoch| exposure::watch_findings(&cluster, epoch));
    let result = tokio::select! {
        result = task::run_leader(&host, &held_claim, link) => result,
        result = findings => result,
    };

    held_claim.send_replace(None);
    result
}

impl LeaderHost for NodeHost<'_> {
    type Tables = DbView;

    fn read<T>(&self, reader: impl FnOnce(&DbView) -> T) -> T {
        reader(&self.cluster.view())
    }

    async fn scan<T: Send + 'static>(
        &self,
        reader: impl FnOnce(&DbView) -> T + Send + 'static,
    ) -> anyhow::Result<T> {
        let tables = self.cluster.view();
        Ok(tokio::task::spawn_blocking(move || reader(&tables)).await?)
    }

    fn me(&self) -> NodeId {
        self.cluster.me().id
    }

    fn wall_time(&self) -> Millis {
        clock::now()
    }

    fn status(&self) -> RaftStatus {
        self.cluster.watch_status().borrow().clone()
    }

    async fn status_changed(&self, seen: &RaftStatus) {
        if seen.wait_for_change(&mut self.cluster.watch_status()).await.is_err() {
            // Raft has stopped, which ends the node.
            std::future::pending::<()>().await;
        }
    }

    fn settings_in_force(&self) -> Result<Option<Arc<Settings>>, SettingsError> {
        self.cluster.settings()
    }

    fn feed(&self) -> &ChangeFeed {
        self.cluster.feed()
    }

    fn contacts(&self, members: &[Member]) -> BTreeMap<NodeId, MemberContact> {
        let timing = self.cluster.timing();
        let ages = self.cluster.contact_ages();
        let down = self.cluster.down_nodes();
        let lags = self.cluster.lag();
        let acked = self.cluster.acked();
        let (wrong_clocks, _) = timing.wrong_clocks(self.me());

        let contact = |id: NodeId| MemberContact {
            silent_for: ages.get(&id).copied(),
            down_for: down.get(&id).copied(),
            dead_after: timing.dead_after(id),
            lag: lags.get(&id).copied(),
            acked: acked.get(&id).copied().unwrap_or(0),
            latency: timing.measurements_of(id, self.me()),
            clock_off_ms: wrong_clocks.get(&id).copied().unwrap_or(0),
        };
        members.iter().map(|member| NodeId(member.id)).map(|id| (id, contact(id))).collect()
    }

    fn web_admin_clock_off_ms(&self) -> i64 {
        let (_, web_admin_off_ms) = self.cluster.timing().wrong_clocks(self.me());
        web_admin_off_ms
    }

    fn commit_delay_ms(&self) -> u64 {
        self.cluster.timing().commit_delay_ms()
    }

    async fn commit(&self, command: Kind) -> Result<Outcome, ProposeError> {
        self.cluster.propose_as_leader(command, LEADER_COMMIT_TIMEOUT).await
    }

    fn prepare_for_voters(&self, added: Vec<NodeId>) -> bool {
        self.cluster.timing().prepare_for_voters(added)
    }

    async fn change_membership(&self, change: MembershipChange, members: &[Member]) -> anyhow::Result<()> {
        match change {
            MembershipChange::AddLearner(id) => {
                if let Some(member) = members.iter().find(|member| member.id == id.0) {
                    self.cluster.add_learner(member).await?;
                }
            }
            MembershipChange::SetVoters(voters) => self.cluster.change_voters(voters).await?,
            MembershipChange::RemoveLearner(id) => self.cluster.remove(id).await?,
        }
        Ok(())
    }

    async fn advance_rotation(&self, claim: Epoch, alive: &BTreeSet<NodeId>) -> anyhow::Result<()> {
        self.cluster.advance_rotation(claim, alive).await
    }
}
