//! Transport for the `Hint` RPC. The cluster authenticates and carries its messages; a service of the node reads them.

use std::any::Any;

use quire_proto::cluster::{HintReply, HintRequest};
use quire_proto::id::NodeId;
use tonic::Status;

use crate::Cluster;

/// The part of a node that answers other members outside the log.
pub trait PeerService: Any + Send + Sync {
    /// Runs beside Raft, so it must not block.
    fn answer(&self, request: &HintRequest) -> HintReply;
}

impl Cluster {
    /// This node's service. The first call creates it; until then, other members get `Unavailable`.
    ///
    /// # Panics
    /// When an earlier call named another type.
    pub fn service<S: PeerService + Default>(&self) -> &S {
        let service: &dyn Any = self.proposer().net.service().get_or_init(|| Box::new(S::default())).as_ref();
        service.downcast_ref().expect("a node has one type of peer service")
    }

    /// Calls another member's service.
    pub async fn call_service(&self, node: NodeId, request: HintRequest) -> Result<HintReply, Status> {
        self.proposer().net.call_service(node.0, request).await
    }
}
