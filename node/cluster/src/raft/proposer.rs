//! The node's I/O for `propose`.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver as _;
use prost::Message as _;
use quire_proto::cluster::propose_reply;
use quire_proto::id::{Millis, NodeId};
use quire_proto::store::Outcome;
use tokio::sync::watch;

use super::propose::{ProposeAttempt, ProposerHost, WriteResult};
use super::{Proposal, Raft, TypeConfig};
use crate::admission::AdmissionState;
use crate::rpc::client::{RpcClient, known_peer};
use crate::storage::db::{DbView, NodeDb};

/// This node's Raft, network and store; clones share them.
#[derive(Clone)]
pub(crate) struct Proposer {
    pub(crate) me: u64,
    pub(crate) raft: Raft,
    pub(crate) net: RpcClient,
    pub(crate) store: NodeDb,
    /// Whether this process may take part. `None` if it runs alone and needs no admission.
    pub(crate) admission: Option<watch::Receiver<AdmissionState>>,
}

impl fmt::Debug for Proposer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Proposer(node {})", self.me)
    }
}

impl ProposerHost for Proposer {
    type Tables = DbView;
    type RaftTypes = TypeConfig;

    fn node_id(&self) -> u64 {
        self.me
    }

    fn tables(&self) -> Option<DbView> {
        self.store.view().ok()
    }

    fn is_admitted(&self) -> bool {
        self.admission.as_ref().is_none_or(|admission| *admission.borrow() == AdmissionState::Open)
    }

    fn leader(&self) -> Option<u64> {
        self.raft.metrics().borrow_watched().current_leader
    }

    fn cluster_time(&self) -> Millis {
        self.net.timing().cluster_time(NodeId(self.me))
    }

    fn commit_delay(&self) -> Duration {
        Duration::from_millis(self.net.timing().commit_delay_ms())
    }

    fn random_id(&self) -> u128 {
        rand::random()
    }

    async fn write(&self, command: Bytes) -> WriteResult<TypeConfig> {
        Ok(self.raft.client_write(Proposal(command)).await?.data.0)
    }

    async fn forward(&self, node: u64, command: Bytes) -> ProposeAttempt {
        match self.net.propose(node, known_peer(&self.raft, node), command).await {
            Ok(propose_reply::Result::Outcome(bytes)) => {
                Outcome::decode(bytes).map_or(ProposeAttempt::Unknown, ProposeAttempt::Done)
            }
            Ok(propose_reply::Result::Leader(0)) => ProposeAttempt::NotLeader(None),
            Ok(propose_reply::Result::Leader(leader)) => ProposeAttempt::NotLeader(Some(leader)),
            Err(status) => {
                tracing::debug!(node, %status, "cannot forward a proposal to the leader");
                match status.code() {
                    tonic::Code::Unavailable
                    | tonic::Code::PermissionDenied
                    | tonic::Code::FailedPrecondition => ProposeAttempt::NotLeader(None),
                    _ => ProposeAttempt::Unknown,
                }
            }
        }
    }
}
