//! The requests for release files on one stream.

use quire_proto::upstream::{ReleaseChunk, ReleaseRequest};
use tokio::sync::oneshot;

use crate::update::ChunkQueue;

/// Forwards the downloader's requests one at a time, so that each chunk answers the open one.
pub(super) struct ReleaseRequests {
    queue: ChunkQueue,
    /// The reply channel of the request that has no answer yet.
    open: Option<oneshot::Sender<ReleaseChunk>>,
}

impl ReleaseRequests {
    pub(super) fn new(queue: ChunkQueue) -> Self {
        ReleaseRequests { queue, open: None }
    }

    /// The next request to send, if there is one. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<ReleaseRequest> {
        if self.open.is_some() {
            return None;
        }

        let queued = self.queue.next().await?;
        self.open = Some(queued.reply);
        Some(queued.request)
    }

    pub(super) fn handle_chunk(&mut self, chunk: ReleaseChunk) {
        if let Some(reply) = self.open.take() {
            // A downloader that has given up asks again.
            drop(reply.send(chunk));
        }
    }
}
