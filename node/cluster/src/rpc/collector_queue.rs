//! Transport for the requests that make this node's collector contact a device: `Show` renders a web page,
//! `Learn` looks for meters, and `Diagnose` finds out why an address does not answer.
//!
//! This runs beside Raft and writes nothing to the log. The module only carries request and reply. The node decides
//! which member is asked, and which devices may be contacted.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quire_proto::cluster as proto;
use quire_proto::id::NodeId;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

use crate::Cluster;

/// Requests of one kind that may wait. Further ones are refused at once.
const MAX_QUEUED_REQUESTS: usize = 8;

/// Timeout for one page: two minutes in the queue, the browser's start, and 15 s for the page itself.
pub(crate) const RENDER_TIMEOUT: Duration = Duration::from_secs(180);

/// Timeout for learning a device's meters. It is above the time limit of the walk.
const LEARN_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// Timeout for a diagnosis. It takes half a minute, or minutes at a very low packet rate.
const DIAGNOSE_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// A member's request to this node's collector.
#[derive(Debug)]
pub struct CollectorRequest<Message, Reply> {
    /// The request as the member sent it.
    pub message: Message,
    /// Closed when the member stops waiting.
    pub reply: oneshot::Sender<Reply>,
}

/// A request to render a page.
pub type PeerRenderRequest = CollectorRequest<proto::ShowRequest, proto::ShowReply>;
/// A request to learn a device's meters.
pub type PeerLearnRequest = CollectorRequest<proto::LearnRequest, proto::LearnReply>;
/// A request to diagnose addresses.
pub type PeerDiagnoseRequest = CollectorRequest<proto::DiagnoseRequest, proto::DiagnoseReply>;

pub(crate) type RenderQueue = CollectorQueue<proto::ShowRequest, proto::ShowReply>;
pub(crate) type LearnQueue = CollectorQueue<proto::LearnRequest, proto::LearnReply>;
pub(crate) type DiagnoseQueue = CollectorQueue<proto::DiagnoseRequest, proto::DiagnoseReply>;

type Receiver<Message, Reply> = mpsc::Receiver<CollectorRequest<Message, Reply>>;

/// A handle to the queue of one kind of request.
#[derive(Clone)]
pub(crate) struct CollectorQueue<Message, Reply> {
    sender: mpsc::Sender<CollectorRequest<Message, Reply>>,
    receiver: Arc<Mutex<Option<Receiver<Message, Reply>>>>,
}

impl<Message, Reply> CollectorQueue<Message, Reply> {
    pub(crate) fn new() -> Self {
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_REQUESTS);
        CollectorQueue { sender, receiver: Arc::new(Mutex::new(Some(receiver))) }
    }

    /// Hands the receiving end to the collector. `None` after the first call.
    pub(crate) fn take_receiver(&self) -> Option<Receiver<Message, Reply>> {
        self.receiver.lock().take()
    }

    /// Queues the request and waits for the reply. Dropping the future cancels the work.
    pub(crate) async fn call(&self, message: Message) -> Result<Reply, Status> {
        let (reply, replied) = oneshot::channel();
        let no_collector = || Status::unavailable("this node does not contact devices now");

        self.sender.try_send(CollectorRequest { message, reply }).map_err(|error| match error {
            TrySendError::Full(_) => Status::resource_exhausted("this node's queue of requests is full"),
            TrySendError::Closed(_) => no_collector(),
        })?;
        replied.await.map_err(|_| no_collector())
    }
}

impl Cluster {
    /// The receiver of the requests to learn meters. `None` after the first call.
    pub fn take_learn_requests(&self) -> Option<mpsc::Receiver<PeerLearnRequest>> {
        self.inner.learn_queue.take_receiver()
    }

    /// Asks a member, which may be this node, to learn a device's meters.
    pub async fn learn_on(
        &self,
        node: NodeId,
        request: proto::LearnRequest,
    ) -> Result<proto::LearnReply, Status> {
        let call = async {
            if node == self.me().id {
                self.inner.learn_queue.call(request).await
            } else {
                self.proposer().net.learn(node.0, request).await
            }
        };

        let reply = tokio::time::timeout(LEARN_TIMEOUT, call).await;
        reply.map_err(|_| Status::deadline_exceeded("it took too long"))?
    }

    /// The receiver of the requests to diagnose addresses. `None` after the first call.
    pub fn take_diagnose_requests(&self) -> Option<mpsc::Receiver<PeerDiagnoseRequest>> {
        self.inner.diagnose_queue.take_receiver()
    }

    /// Asks a member, which may be this node, to diagnose addresses.
    pub async fn diagnose_on(
        &self,
        node: NodeId,
        request: proto::DiagnoseRequest,
    ) -> Result<proto::DiagnoseReply, Status> {
        let call = async {
            if node == self.me().id {
                self.inner.diagnose_queue.call(request).await
            } else {
                self.proposer().net.diagnose(node.0, request).await
            }
        };

        let reply = tokio::time::timeout(DIAGNOSE_TIMEOUT, call).await;
        reply.map_err(|_| Status::deadline_exceeded("it took too long"))?
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tonic::Code;

    use super::*;

    #[tokio::test]
    async fn collector_request_is_resource_exhausted_if_queue_full_and_unavailable_if_no_collector() {
        let queue = CollectorQueue::<proto::ShowRequest, proto::ShowReply>::new();
        let handle = queue.clone();

        let waiting: Vec<_> = (0..MAX_QUEUED_REQUESTS)
            .map(|_| {
                let mut page = Box::pin(handle.call(proto::ShowRequest::default()));
                assert!(page.as_mut().now_or_never().is_none(), "it waits for its turn");
                page
            })
            .collect();

        let one_more = handle.call(proto::ShowRequest::default()).await.unwrap_err();
        assert_eq!(one_more.code(), Code::ResourceExhausted);

        drop(queue.take_receiver());
        assert_eq!(handle.call(proto::ShowRequest::default()).await.unwrap_err().code(), Code::Unavailable);
        for page in waiting {
            assert_eq!(page.await.unwrap_err().code(), Code::Unavailable);
        }
    }
}
