//! Simulated command submission; mirrors the node's `cluster::raft::propose`.
//!
//! A command is forwarded to the leader, and the caller waits until it is applied. If the outcome is unknown,
//! the command is retried.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{ClientWriteError, RaftError};
use prost::Message as _;
use quire_cluster::ProposeError;
use quire_node::sim::AdmissionState;
use quire_proto::store::command::Kind;
use quire_proto::store::{Command, Outcome, outcome};

use super::raft::{SimPeer, SimProposal};
use super::transport::SimRpcClient;
use super::{SimNode, members};
use crate::net::{NoReply, SimReply, SimRequest};
use crate::runtime::{sleep_ms, wall_clock_ms};

/// The pause between two attempts while no node leads.
const RETRY_MS: u64 = 50;

/// Why a proposal has no outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SimProposeError {
    /// This node does not lead.
    NoQuorum,
    /// The command may still be applied.
    Unknown,
    /// The state machine rejected it.
    Rejected(String),
}

impl From<SimProposeError> for ProposeError {
    fn from(error: SimProposeError) -> Self {
        match error {
            SimProposeError::NoQuorum => ProposeError::NoQuorum,
            SimProposeError::Unknown => ProposeError::Timeout,
            SimProposeError::Rejected(reason) => ProposeError::Rejected(reason.into()),
        }
    }
}

/// The result of one attempt to propose a command.
enum Attempt {
    Done(Outcome),
    /// The target does not lead. Holds the leader's id, if it is known.
    Elsewhere(Option<u64>),
    /// The command may or may not be applied.
    Unknown,
}

pub(super) fn encode(kind: Kind, job: &str, at_ms: u64) -> Bytes {
    let command = Command { at_ms, led_at_ms: 0, job: job.to_owned(), kind: Some(kind) };
    command.encode_to_vec().into()
}

/// Stamps the command with the leader's time, which overrides an earlier stamp.
fn stamp_leader_time(command: &Bytes, led_at_ms: u64) -> Bytes {
    let stamp = Command { led_at_ms, ..Command::default() };
    let mut stamped = command.to_vec();
    stamped.extend(stamp.encode_to_vec());
    stamped.into()
}

impl SimNode {
    /// Forwards a command to the current leader and waits for its outcome. Fails if `limit` expires first, or if the
    /// state machine rejects the command.
    pub async fn propose(self: &Arc<Self>, kind: Kind, limit: Duration) -> Result<Outcome, SimProposeError> {
        let command = encode(kind, "", wall_clock_ms());
        match self.timing.with_commit_timeout(limit, self.retry_until_applied(&command)).await {
            Some(outcome) => self.check_outcome(outcome, &command),
            None => Err(SimProposeError::Unknown),
        }
    }

    /// Proposes once, and only if this node leads.
    pub async fn propose_local(
        &self,
        job: &str,
        kind: Kind,
        limit: Duration,
    ) -> Result<Outcome, SimProposeError> {
        let command = encode(kind, job, self.timing.cluster_time_ms(self.setup.me));
        match self.timing.with_commit_timeout(limit, self.try_local(&command)).await {
            Some(Attempt::Done(outcome)) => self.check_outcome(outcome, &command),
            Some(Attempt::Elsewhere(_)) => Err(SimProposeError::NoQuorum),
            Some(Attempt::Unknown) | None => Err(SimProposeError::Unknown),
        }
    }

    fn check_outcome(&self, outcome: Outcome, command: &Bytes) -> Result<Outcome, SimProposeError> {
        self.checks.check_acknowledged(outcome.index, command);
        match outcome.result {
            Some(outcome::Result::Rejected(why)) => Err(SimProposeError::Rejected(why)),
            _ => Ok(outcome),
        }
    }

    async fn retry_until_applied(self: &Arc<Self>, command: &Bytes) -> Outcome {
        let mut leader_hint = None;
        for round in 0_usize.. {
            if *self.admission.borrow() != AdmissionState::Open {
                sleep_ms(RETRY_MS).await;
                continue;
            }

            let target = leader_hint.take().or_else(|| self.leader()).or_else(|| self.fallback_peer(round));
            let attempt = match target {
                Some(node) if node == self.setup.me => self.try_local(command).await,
                Some(node) => self.try_remote(node, command).await,
                None => Attempt::Elsewhere(None),
            };

            match attempt {
                Attempt::Done(outcome) => return outcome,
                Attempt::Elsewhere(leader) => {
                    let has_new_leader = leader.is_some() && leader != target;
                    leader_hint = leader;
                    if !has_new_leader {
                        sleep_ms(RETRY_MS).await;
                    }
                }
                Attempt::Unknown => sleep_ms(RETRY_MS).await,
            }
        }
        std::future::pending().await
    }

    /// The leader, as far as this node knows.
    #[must_use]
    pub fn leader(&self) -> Option<u64> {
        self.raft.metrics().borrow_watched().current_leader
    }

    /// The peer to try while no leader is known. Each round takes the next.
    fn fallback_peer(&self, round: usize) -> Option<u64> {
        let ids = members(&self.setup.disk).into_iter().map(|member| member.id);
        let others: Vec<u64> = ids.filter(|id| *id != self.setup.me).collect();
        others.get(round.checked_rem(others.len())?).copied()
    }

    fn stamped_proposal(&self, command: &Bytes) -> SimProposal {
        SimProposal(stamp_leader_time(command, self.timing.cluster_time_ms(self.setup.me)))
    }

    async fn try_local(&self, command: &Bytes) -> Attempt {
        match self.raft.client_write(self.stamped_proposal(command)).await {
            Ok(written) => Attempt::Done(written.data.0),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
                Attempt::Elsewhere(to.leader_id.filter(|leader| *leader != self.setup.me))
            }
            Err(RaftError::APIError(_)) => Attempt::Unknown,
            // This process is ending.
            Err(RaftError::Fatal(_)) => std::future::pending().await,
        }
    }

    /// Handles a command that a peer forwarded: writes it if this node leads.
    pub async fn handle_forwarded(&self, command: &Bytes) -> SimReply {
        match self.raft.client_write(self.stamped_proposal(command)).await {
            Ok(written) => SimReply::Outcome(written.data.0),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
                SimReply::Elsewhere(to.leader_id.filter(|leader| *leader != self.setup.me))
            }
            Err(RaftError::APIError(error)) => SimReply::Refused(error.to_string()),
            Err(RaftError::Fatal(fatal)) => SimReply::Refused(fatal.to_string()),
        }
    }

    /// The client with which this node calls its peers.
    #[must_use]
    pub fn rpc_client(&self) -> SimRpcClient {
        let setup = &self.setup;
        SimRpcClient {
            machine: setup.machine,
            me: setup.me,
            net: self.net.clone(),
            disk: setup.disk.clone(),
            timing: self.timing.clone(),
            compaction: self.compaction.clone(),
            health: Arc::clone(&self.health),
        }
    }

    /// A node's entry in Raft's membership.
    #[must_use]
    pub fn known_peer(&self, node: u64) -> Option<SimPeer> {
        self.raft.metrics().borrow_watched().membership_config.membership().get_node(&node).cloned()
    }

    async fn try_remote(&self, node: u64, command: &Bytes) -> Attempt {
        let request = SimRequest::Propose(command.clone());
        match self.rpc_client().call(node, self.known_peer(node), request).await {
            Ok(SimReply::Outcome(outcome)) => Attempt::Done(outcome),
            Ok(SimReply::Elsewhere(leader)) => Attempt::Elsewhere(leader),
            Err(NoReply::Refused) => Attempt::Elsewhere(None),
            Err(NoReply::Lost) | Ok(_) => Attempt::Unknown,
        }
    }
}
