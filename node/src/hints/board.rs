//! The hints of one node, which its listeners, its collector and the other nodes share.

use parking_lot::{Mutex, MutexGuard};
use quire_cluster::{Cluster, PeerService, clock};
use quire_coordinator::hints::lost::SoughtMacs;
use quire_coordinator::hints::neighbours::PAIRS_PER_MESSAGE;
use quire_coordinator::hints::{Hint, HintLane, HintOutbox, HintQueue, source_name};
use quire_proto::cluster::{AddressHint, HintReply, HintRequest};
use quire_proto::id::NodeId;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// The queues, and the signals that something was added to them.
#[derive(Default)]
pub struct HintBoard {
    queue: Mutex<HintQueue>,
    outbox: Mutex<HintOutbox>,
    sought: Mutex<SoughtMacs>,
    /// Cancelled once the other nodes were asked for the pairs that they have probed.
    pub(crate) fetched_pairs: CancellationToken,
    /// Notified when `queue` has got hints.
    pub(crate) queued: Notify,
    /// Notified when `outbox` has got a hint; one for each [`HintLane`].
    pub(crate) learned: [Notify; 3],
}

impl HintBoard {
    /// The hints for this node's own addresses.
    pub(crate) fn queue(&self) -> MutexGuard<'_, HintQueue> {
        self.queue.lock()
    }

    /// The hints that this node has learned.
    pub(crate) fn outbox(&self) -> MutexGuard<'_, HintOutbox> {
        self.outbox.lock()
    }

    /// The MAC addresses of lost printers.
    pub(crate) fn sought(&self) -> MutexGuard<'_, SoughtMacs> {
        self.sought.lock()
    }

    /// Queues a hint for the owner of its address. Returns false if the outbox is full.
    pub(crate) fn learn(&self, hint: Hint, may_propose: bool) -> bool {
        let is_queued = self.outbox().push(hint, may_propose, clock::monotonic_millis());
        count_hint(&hint, if is_queued { "learned" } else { "dropped" });
        self.learned[HintLane::of(hint.source) as usize].notify_one();
        is_queued
    }

    /// Records pairs that another node has probed.
    pub(crate) fn add_probed(&self, pairs: &[AddressHint]) {
        let now = clock::monotonic_millis();
        let mut queue = self.queue();
        for pair in pairs.iter().filter_map(Hint::decode) {
            queue.probed.insert(pair.ip, pair.mac, now);
        }
    }
}

impl PeerService for HintBoard {
    /// Accepts hints for this node's addresses from any node. The reply has the positions of the refused ones.
    fn answer(&self, request: &HintRequest) -> HintReply {
        let now = clock::monotonic_millis();
        for lost in request.sought.iter().filter_map(Hint::decode) {
            self.sought().insert(lost, now);
        }

        self.add_probed(&request.probed);

        let mut queue = self.queue();
        let mut refused = Vec::new();
        for (position, encoded) in (0..).zip(&request.hints) {
            if let Some(hint) = Hint::decode(encoded)
                && !queue.offer(hint, now)
            {
                refused.push(position);
            }
        }

        self.queued.notify_one();

        let after = request.probed_after.iter().filter_map(Hint::decode);
        let page = after.flat_map(|after| queue.probed.after(after.ip)).take(PAIRS_PER_MESSAGE);
        HintReply { refused, probed: page.map(|pair| pair.encode()).collect() }
    }
}

/// This node's hints.
pub(crate) fn hint_board(cluster: &Cluster) -> &HintBoard {
    cluster.service()
}

/// Sends hints to a member, which may be this node.
pub(crate) async fn send_hints(
    cluster: &Cluster,
    node: NodeId,
    request: HintRequest,
) -> Result<HintReply, tonic::Status> {
    if node == cluster.me().id {
        return Ok(hint_board(cluster).answer(&request));
    }
    cluster.call_service(node, request).await
}

/// Counts a hint's outcome in the metrics.
pub(crate) fn count_hint(hint: &Hint, outcome: &'static str) {
    let source = source_name(hint.source);
    metrics::counter!("quire_hints_total", "source" => source, "outcome" => outcome).increment(1);
}
