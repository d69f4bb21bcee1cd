//! The `RecentLog` RPC, by which a support bundle gets the other members' logs.

use std::time::Duration;

use quire_proto::cluster::RecentLogRequest;
use tonic::Status;

use super::{RpcClient, TrafficClass};

/// A log has at most 1 MiB.
const LOG_TIMEOUT: Duration = Duration::from_secs(15);

impl RpcClient {
    /// Fetches the last lines of a member's log. It uses the connection for rendered pages, so it cannot delay Raft.
    pub(crate) async fn recent_log(&self, target: u64) -> Result<Vec<String>, Status> {
        let peer = self.client_for(target, None, TrafficClass::Render)?;
        let mut client = peer.client();
        let call = client.recent_log(RecentLogRequest { envelope: peer.envelope() });
        let reply = tokio::time::timeout(LOG_TIMEOUT, call).await;
        Ok(reply.map_err(|_| Status::deadline_exceeded("no answer"))??.into_inner().lines)
    }
}
