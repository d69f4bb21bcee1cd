//! What one node does for another beside Raft: showing a device's page in its browser (`Show`).
//!
//! This room only carries question and answer between members; who asks whom, and what may be shown, is decided above.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use quire_proto::cluster as proto;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

/// Pages that wait for this node's browser; of those that come when there are so many, the asker is told at once.
const MAX_QUEUED_RENDERS: usize = 8;

/// What a page takes at the most: two minutes until its turn, the browser's start, and a quarter of a minute of its own.
pub(crate) const RENDER_TIMEOUT: Duration = Duration::from_secs(180);

/// A page that another node wants shown.
#[derive(Debug)]
pub(crate) struct PeerRenderRequest {
    /// Which, as the other node says it.
    pub(crate) page: proto::ShowRequest,
    /// Closed when nobody waits for it any more.
    pub(crate) reply: oneshot::Sender<proto::ShowReply>,
}

/// Where questions of other nodes wait, and who takes them.
pub(crate) struct PeerRenderQueue {
    sender: mpsc::Sender<PeerRenderRequest>,
    queue: Mutex<Option<mpsc::Receiver<PeerRenderRequest>>>,
}

impl PeerRenderQueue {
    pub(crate) fn new() -> PeerRenderQueue {
        let (enter, queue) = mpsc::channel(MAX_QUEUED_RENDERS);
        PeerRenderQueue { sender: enter, queue: Mutex::new(Some(queue)) }
    }

    /// For the one who serves them.
    pub(crate) fn take_receiver(&self) -> Option<mpsc::Receiver<PeerRenderRequest>> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// Where another node's questions enter.
    pub(crate) fn handle(&self) -> PeerRenderHandle {
        PeerRenderHandle(self.sender.clone())
    }
}

/// Takes questions of other nodes.
#[derive(Clone)]
pub(crate) struct PeerRenderHandle(mpsc::Sender<PeerRenderRequest>);

impl PeerRenderHandle {
    /// Waits for the page. Whoever drops this gives it up, and so does the browser.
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
