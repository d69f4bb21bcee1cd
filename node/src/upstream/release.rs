//! The requests for release files on one stream.

use quire_proto::upstream::{ReleaseChunk, ReleaseRequest};
use tokio::sync::oneshot;

use crate::update::ChunkQueue;

/// Forwards the downloader's requests one at a time, so that each chunk answers the open one.
pub(super) struct ReleaseRequests {
    queue: ChunkQueue,
    /// Whether the Web Admin serves releases. An older one would end the stream at a request.
    is_served: bool,
    /// The reply channel of the request that has no answer yet.
    open: Option<oneshot::Sender<ReleaseChunk>>,
}

impl ReleaseRequests {
    pub(super) fn new(queue: ChunkQueue, is_served: bool) -> Self {
        ReleaseRequests { queue, is_served, open: None }
    }

    /// The next request to send, if there is one. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<ReleaseRequest> {
        if self.open.is_some() {
            return None;
        }

        let queued = self.queue.next().await?;
        self.open = Some(queued.reply);
        if !self.is_served {
            let error = "it runs an earlier release".to_owned();
            self.handle_chunk(ReleaseChunk { error, ..ReleaseChunk::default() });
            return None;
        }
        Some(queued.request)
    }

    pub(super) fn handle_chunk(&mut self, chunk: ReleaseChunk) {
        if let Some(reply) = self.open.take() {
            // A downloader that has given up asks again.
            drop(reply.send(chunk));
        }
    }
}
