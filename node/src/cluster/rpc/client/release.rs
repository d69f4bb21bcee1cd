//! The `ReleasePart` RPC, by which members pass a release's file on.

use std::time::Duration;

use bytes::Bytes;
use quire_proto::cluster::ReleasePartRequest;
use tonic::Status;

use super::{RpcClient, TrafficClass};

const PART_TIMEOUT: Duration = Duration::from_secs(30);

impl RpcClient {
    /// Shares the connection of rendered pages, on which nothing of Raft waits.
    pub(crate) async fn release_part(&self, target: u64, part: ReleasePartRequest) -> Result<Bytes, Status> {
        let link = self.client_for(target, None, TrafficClass::Render)?;
        let mut client = link.client();
        let asked = client.release_part(ReleasePartRequest { envelope: link.envelope(), ..part });
        let reply = tokio::time::timeout(PART_TIMEOUT, asked).await;
        Ok(reply.map_err(|_| Status::deadline_exceeded("no answer"))??.into_inner().data)
    }
}
