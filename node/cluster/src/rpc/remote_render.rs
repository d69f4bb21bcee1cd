//! Transport for remote page rendering (the `Show` RPC): one member renders a device's web page in its
//! browser for another.
//!
//! This runs beside Raft and writes nothing to the log. The module only carries request and reply between
//! members. `collector::remote_render` decides which node is asked and which pages may be rendered.
//!
//! The queue of incoming requests is bounded. When it is full, a request is refused at once.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use quire_proto::cluster as proto;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

/// Requests that may wait for this node's browser. Further ones are refused at once.
const MAX_QUEUED_RENDERS: usize = 8;

/// Timeout for one page: two minutes in the queue, the browser's start, and 15 s for the page itself.
pub(crate) const RENDER_TIMEOUT: Duration = Duration::from_secs(180);

/// Another node's request to render a page.
#[derive(Debug)]
pub struct PeerRenderRequest {
    /// The page to render, as the other node sent it.
    pub page: proto::ShowRequest,
    /// Closed when the other node stops waiting.
    pub reply: oneshot::Sender<proto::ShowReply>,
}

/// The queue of other nodes' render requests.
pub(crate) struct PeerRenderQueue {
    sender: mpsc::Sender<PeerRenderRequest>,
    receiver: Mutex<Option<mpsc::Receiver<PeerRenderRequest>>>,
}

impl PeerRenderQueue {
    pub(crate) fn new() -> PeerRenderQueue {
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_RENDERS);
        PeerRenderQueue { sender, receiver: Mutex::new(Some(receiver)) }
    }

    /// Hands the receiving end to the task that renders. `None` after the first call.
    pub(crate) fn take_receiver(&self) -> Option<mpsc::Receiver<PeerRenderRequest>> {
        self.receiver.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// The sending end, for the RPC server.
    pub(crate) fn handle(&self) -> PeerRenderHandle {
        PeerRenderHandle(self.sender.clone())
    }
}

/// Puts other nodes' render requests into the queue.
#[derive(Clone)]
pub(crate) struct PeerRenderHandle(mpsc::Sender<PeerRenderRequest>);

impl PeerRenderHandle {
    /// Queues the request and waits for the page. Dropping the future cancels the rendering.
    pub(crate) async fn render(&self, page: proto::ShowRequest) -> Result<proto::ShowReply, Status> {
        let (reply, rendered) = oneshot::channel();
        let no_renderer = || Status::unavailable("this node does not render pages");

        self.0.try_send(PeerRenderRequest { page, reply }).map_err(|error| match error {
            TrySendError::Full(_) => {
                Status::resource_exhausted("this node's queue of pages to render is full")
            }
            TrySendError::Closed(_) => no_renderer(),
        })?;
        rendered.await.map_err(|_| no_renderer())
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tonic::Code;

    use super::*;

    #[tokio::test]
    async fn remote_render_is_resource_exhausted_if_queue_full_and_unavailable_if_no_renderer() {
        let queue = PeerRenderQueue::new();
        let handle = queue.handle();

        let waiting: Vec<_> = (0..MAX_QUEUED_RENDERS)
            .map(|_| {
                let mut page = Box::pin(handle.render(proto::ShowRequest::default()));
                assert!(page.as_mut().now_or_never().is_none(), "it waits for its turn");
                page
            })
            .collect();

        let one_more = handle.render(proto::ShowRequest::default()).await.unwrap_err();
        assert_eq!(one_more.code(), Code::ResourceExhausted);

        drop(queue.take_receiver());
        assert_eq!(handle.render(proto::ShowRequest::default()).await.unwrap_err().code(), Code::Unavailable);
        for page in waiting {
            assert_eq!(page.await.unwrap_err().code(), Code::Unavailable);
        }
    }
}
