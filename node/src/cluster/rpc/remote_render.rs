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
pub(crate) struct PeerRenderRequest {
    /// Which, as the other node says it.
    pub(crate) page: proto::ShowRequest,
    /// Closed when nobody waits for it any more.
    pub(crate) reply: oneshot::Sender<proto::ShowReply>,
}

/// The queue of other nodes' render requests.
pub(crate) struct PeerRenderQueue {
    sender: mpsc::Sender<PeerRenderRequest>,
    queue: Mutex<Option<mpsc::Receiver<PeerRenderRequest>>>,
}

impl PeerRenderQueue {
    pub(crate) fn new() -> PeerRenderQueue {
        let (enter, queue) = mpsc::channel(MAX_QUEUED_RENDERS);
        PeerRenderQueue { sender: enter, queue: Mutex::new(Some(queue)) }
    }

    /// Hands the receiving end to the task that renders. `None` after the first call.
    pub(crate) fn take_receiver(&self) -> Option<mpsc::Receiver<PeerRenderRequest>> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner).take()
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
        let (reply, shown) = oneshot::channel();
        let nobody = || Status::unavailable("this node shows no pages");
        self.0.try_send(PeerRenderRequest { page, reply }).map_err(|refused| match refused {
            TrySendError::Full(_) => Status::resource_exhausted("too many pages wait here"),
            TrySendError::Closed(_) => nobody(),
        })?;
        shown.await.map_err(|_| nobody())
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tonic::Code;

    use super::*;

    #[tokio::test]
    async fn who_has_no_time_is_told_from_who_shows_nothing() {
        let counter = PeerRenderQueue::new();
        let door = counter.handle();
        let asked: Vec<_> = (0..MAX_QUEUED_RENDERS)
            .map(|_| {
                let mut page = Box::pin(door.render(proto::ShowRequest::default()));
                assert!(page.as_mut().now_or_never().is_none(), "it waits for its turn");
                page
            })
            .collect();
        let one_more = door.render(proto::ShowRequest::default()).await.unwrap_err();
        assert_eq!(one_more.code(), Code::ResourceExhausted);
        drop(counter.take_receiver());
        assert_eq!(door.render(proto::ShowRequest::default()).await.unwrap_err().code(), Code::Unavailable);
        for page in asked {
            assert_eq!(page.await.unwrap_err().code(), Code::Unavailable);
        }
    }
}
