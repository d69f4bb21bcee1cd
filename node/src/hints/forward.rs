//! Delivery of the hints that this node has learned: to the owners of their addresses, or as a proposal.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use quire_cluster::{Cluster, clock};
use quire_coordinator::hints::{self, HintDestination, HintLane, OutgoingHint, proposal};
use quire_coordinator::raft::deadlines::COMMIT_TIMEOUT;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableError;
use quire_proto::cluster::HintRequest;
use quire_proto::id::NodeId;
use quire_proto::store::ReportHeard;
use quire_proto::store::command::Kind;

use super::settings_of;
use crate::hints::{count_hint, hint_board, send_hints};

const BATCH_SIZE: usize = 512;
/// Pause after a batch, during which a flood of hints is merged.
const BATCH_PAUSE: Duration = Duration::from_millis(50);
/// Pause after a batch that was not completely delivered.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

const MAX_PROPOSALS_PER_BATCH: usize = 8;

/// Delivers the hints of all lanes until it is dropped.
pub(super) async fn run(cluster: &Cluster) -> anyhow::Result<()> {
    let lanes = HintLane::ALL.map(|lane| Forwarder { cluster, lane }.run());
    futures::future::try_join_all(lanes).await.map(drop)
}

/// Returns the destination of a hint for each address, in the same order.
pub(super) fn destinations(
    cluster: &Cluster,
    addresses: impl Iterator<Item = IpAddr>,
) -> Result<Vec<HintDestination>, TableError> {
    let tables = cluster.view();
    let meta = rows::meta(&tables)?;
    let settings = settings_of(cluster);
    let zones: BTreeSet<String> = rows::members(&tables)?.into_iter().map(|member| member.zone).collect();

    addresses
        .map(|ip| hints::destination(&tables, &meta, &settings.discovery, &cluster.me().zone, &zones, ip))
        .collect()
}

struct Forwarder<'c> {
    cluster: &'c Cluster,
    lane: HintLane,
}

impl Forwarder<'_> {
    async fn run(self) -> anyhow::Result<()> {
        let board = hint_board(self.cluster);
        loop {
            let batch = board.outbox().take(self.lane, BATCH_SIZE);
            if batch.is_empty() {
                let _ = tokio::time::timeout(RETRY_PAUSE, board.learned[self.lane as usize].notified()).await;
                if self.lane == HintLane::Lost {
                    self.resend_to_successors()?;
                }
                continue;
            }

            let undelivered = self.deliver(batch).await?;
            for outgoing in &undelivered {
                if !board.outbox().put_back(*outgoing, clock::monotonic_millis()) {
                    count_hint(&outgoing.hint, "dropped");
                }
            }
            tokio::time::sleep(if undelivered.is_empty() { BATCH_PAUSE } else { RETRY_PAUSE }).await;
        }
    }

    fn resend_to_successors(&self) -> Result<(), TableError> {
        let meta = rows::meta(&self.cluster.view())?;
        let is_alive = |node: NodeId| rows::node_liveness(&meta, node.0).is_some();
        hint_board(self.cluster).outbox().resend_to_successors(is_alive, clock::monotonic_millis());
        Ok(())
    }

    /// Sends each hint to the owners of its address, or proposes its network. Returns the hints to retry.
    async fn deliver(&self, batch: Vec<OutgoingHint>) -> Result<Vec<OutgoingHint>, TableError> {
        let destinations = destinations(self.cluster, batch.iter().map(|outgoing| outgoing.hint.ip))?;
        let mut by_owner: BTreeMap<NodeId, Vec<OutgoingHint>> = BTreeMap::new();
        let mut undelivered = Vec::new();
        let mut outside = Vec::new();
        for (outgoing, destination) in batch.into_iter().zip(destinations) {
            match destination {
                HintDestination::Owners(owners) if owners.is_empty() => undelivered.push(outgoing),
                HintDestination::Owners(owners) => {
                    owners.into_iter().for_each(|owner| by_owner.entry(owner).or_default().push(outgoing));
                }
                HintDestination::Outside if outgoing.may_propose => outside.push(outgoing),
                HintDestination::Outside | HintDestination::Forbidden => {
                    count_hint(&outgoing.hint, "outside")
                }
            }
        }

        // Proposals are limited, because each reads all found networks.
        for (position, outgoing) in outside.iter().enumerate() {
            count_hint(&outgoing.hint, "outside");
            if position < MAX_PROPOSALS_PER_BATCH {
                self.propose_network(outgoing).await?;
            }
        }

        let sends = by_owner.into_iter().map(|(owner, hints)| self.send(owner, hints));
        undelivered.extend(futures::future::join_all(sends).await.into_iter().flatten());
        Ok(undelivered)
    }

    /// Sends hints to their owner. Returns those that it did not accept.
    async fn send(&self, owner: NodeId, hints: Vec<OutgoingHint>) -> Vec<OutgoingHint> {
        let request = HintRequest {
            hints: hints.iter().map(|outgoing| outgoing.hint.encode()).collect(),
            ..HintRequest::default()
        };
        let refused: BTreeSet<u32> = match send_hints(self.cluster, owner, request).await {
            Ok(reply) => reply.refused.into_iter().collect(),
            Err(status) => {
                tracing::debug!(%owner, %status, "hints are not delivered yet");
                return hints;
            }
        };

        let mut undelivered = Vec::new();
        for (position, outgoing) in (0..).zip(hints) {
            if refused.contains(&position) {
                undelivered.push(outgoing);
            } else if owner != self.cluster.me().id {
                hint_board(self.cluster).outbox().handle_delivered(
                    outgoing,
                    owner,
                    clock::monotonic_millis(),
                );
            }
        }
        undelivered
    }

    /// Proposes the network of a printer outside the searched ones, unless it is listed or there is no room.
    async fn propose_network(&self, outgoing: &OutgoingHint) -> Result<(), TableError> {
        let hint = outgoing.hint;
        let me = self.cluster.me();
        let is_new = proposal::is_new(&self.cluster.view(), &me.zone, hint.ip, clock::now().0)?;
        if !is_new || !self.cluster.health().has_working_leader() {
            return Ok(());
        }

        let report = ReportHeard { node: me.id.0, address: hint.ip.to_string(), source: hint.source.into() };
        if let Err(error) = self.cluster.propose(Kind::ReportHeard(report), COMMIT_TIMEOUT).await {
            tracing::debug!(%error, "a heard network is not proposed");
        }
        Ok(())
    }
}
