//! The `ReleasePart` RPC, by which members pass a release's file on.

use std::time::Duration;

use bytes::Bytes;
use quire_proto::cluster::ReleasePartRequest;
use tonic::Status;

use super::{RpcClient, TrafficClass};

const PART_TIMEOUT: Duration = Duration::from_secs(30);

impl RpcClient {
    /// Fetches a part of a release's file. It uses the connection for rendered pages, so it cannot delay Raft.
    pub(crate) async fn release_part(&self, target: u64, part: ReleasePartRequest) -> Result<Bytes, Status> {
        let peer = self.client_for(target, None, TrafficClass::Render)?;
        let mut client = peer.client();
        let call = client.release_part(ReleasePartRequest { envelope: peer.envelope(), ..part });
        let reply = tokio::time::timeout(PART_TIMEOUT, call).await;
        Ok(reply.map_err(|_| Status::deadline_exceeded("no answer"))??.into_inner().data)
    }
}
