//! The `RecentLog` RPC, by which a support bundle gets the other members' logs.

use std::time::Duration;

use quire_proto::cluster::RecentLogRequest;
use tonic::Status;

use super::{RpcClient, TrafficClass};

/// A log has at most 1 MiB.
const LOG_TIMEOUT: Duration = Duration::from_secs(15);

impl RpcClient {
    /// Shares the connection of rendered pages, on which nothing of Raft waits.
    pub(crate) async fn recent_log(&self, target: u64) -> Result<Vec<String>, Status> {
        let link = self.client_for(target, None, TrafficClass::Render)?;
        let mut client = link.client();
        let asked = client.recent_log(RecentLogRequest { envelope: link.envelope() });
        let reply = tokio::time::timeout(LOG_TIMEOUT, asked).await;
        Ok(reply.map_err(|_| Status::deadline_exceeded("no answer"))??.into_inner().lines)
    }
}
