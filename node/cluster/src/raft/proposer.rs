//! The node's I/O for `propose`.

use std::error::Error as _;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver as _;
use prost::Message as _;
use quire_proto::cluster::propose_reply;
use quire_proto::id::{Millis, NodeId};
use quire_proto::store::Outcome;
use tokio::sync::watch;
use tonic::{Code, ConnectError, Status};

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
                if is_refusal(&status) { ProposeAttempt::NotLeader(None) } else { ProposeAttempt::Unknown }
            }
        }
    }
}

/// Whether a failed call shows that the peer has not accepted the command.
fn is_refusal(status: &Status) -> bool {
    match status.code() {
        Code::PermissionDenied | Code::FailedPrecondition => true,
        // tonic also gives this code to a call whose connection timed out after the request was sent. A peer's own answer
        // has no source.
        Code::Unavailable => {
            let mut sources = std::iter::successors(status.source(), |&error| error.source());
            status.source().is_none() || sources.any(|error| error.is::<ConnectError>())
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use super::*;

    #[test]
    fn command_may_be_committed_if_its_connection_timed_out_but_not_if_there_was_none() {
        let mut timed_out = Status::unavailable("keep-alive timed out");
        timed_out.set_source(Arc::new(io::Error::from(io::ErrorKind::TimedOut)));
        let not_connected = ConnectError(io::Error::from(io::ErrorKind::ConnectionRefused).into());

        assert!(!is_refusal(&timed_out));
        assert!(is_refusal(&Status::from_error(not_connected.into())));
        assert!(is_refusal(&Status::unavailable("this node does not know the caller yet")));
    }
}
