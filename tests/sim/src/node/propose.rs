//! Simulated I/O for the node's own proposals.

use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver as _;
use quire_cluster::sim::{AdmissionState, ProposeAttempt, ProposerHost, WriteResult};
use quire_proto::id::Millis;
use rand::RngExt as _;

use super::SimNode;
use super::raft::{SimProposal, Types};
use crate::disk::SimDisk;
use crate::net::{NoReply, SimReply, SimRequest};
use crate::runtime::fork_rng;

impl ProposerHost for SimNode {
    type Tables = SimDisk;
    type RaftTypes = Types;

    fn node_id(&self) -> u64 {
        self.setup.me
    }

    fn tables(&self) -> Option<SimDisk> {
        Some(self.setup.disk.clone())
    }

    fn is_admitted(&self) -> bool {
        *self.admission.borrow() == AdmissionState::Open
    }

    fn leader(&self) -> Option<u64> {
        self.raft.metrics().borrow_watched().current_leader
    }

    fn cluster_time(&self) -> Millis {
        Millis(self.timing.cluster_time_ms(self.setup.me))
    }

    fn commit_delay(&self) -> Duration {
        Duration::from_millis(self.timing.commit_delay_ms())
    }

    fn random_id(&self) -> u128 {
        fork_rng().random()
    }

    async fn write(&self, command: Bytes) -> WriteResult<Types> {
        let outcome = self.raft.client_write(SimProposal(command.clone())).await?.data.0;
        self.checks.check_acknowledged(outcome.index, &command);
        Ok(outcome)
    }

    async fn forward(&self, node: u64, command: Bytes) -> ProposeAttempt {
        let request = SimRequest::Propose(command.clone());
        let attempt = match self.rpc_client().call(node, self.known_peer(node), request).await {
            Ok(SimReply::Proposed(attempt)) => attempt,
            Ok(SimReply::Refused(_)) | Err(NoReply::Refused) => ProposeAttempt::NotLeader(None),
            Ok(_) | Err(NoReply::Lost) => ProposeAttempt::Unknown,
        };

        if let ProposeAttempt::Done(outcome) = &attempt {
            self.checks.check_acknowledged(outcome.index, &command);
        }
        attempt
    }
}
