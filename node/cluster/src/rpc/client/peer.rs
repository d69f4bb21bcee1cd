//! The client for one peer and one traffic class. It implements openraft's network, with its timeouts.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{RPCTypes, RaftNetworkV2};
use prost::Message as _;
use quire_coordinator::health::HeartbeatContent;
use quire_proto::cluster as proto;
use quire_proto::cluster::raft_client::RaftClient;
use quire_proto::id::NodeId;
use tonic::codec::CompressionEncoding;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::{MAX_MESSAGE_BYTES, RpcClient, TrafficClass};
use crate::clock;
use crate::raft::scaled_clock::to_real_duration;
use crate::raft::snapshot::{SnapshotPayload, SnapshotReader};
use crate::raft::timing::PeerMeasurements;
use crate::raft::{RaftPeer, TypeConfig, Vote, run_blocking, wire};

/// Base timeout for a batch of entries, which waits for the peer's disk as well as its CPU.
const APPEND_TIMEOUT: Duration = Duration::from_secs(5);
/// The slowest link that the append timeout allows for. A batch that times out is resent whole, so with too
/// short a timeout it would never get through.
const MIN_BYTES_PER_SECOND: u64 = 32 << 10;
/// How late a reply may be and still be measured. At 10 heartbeats a second, at most 50 wait for a silent
/// host. A request's own timeout may be longer.
const MEASUREMENT_TIMEOUT: Duration = Duration::from_secs(5);
/// Heartbeats, claims and acknowledgements are smaller, and would not shrink.
const MIN_COMPRESSED_BYTES: usize = 512;
/// How long a snapshot waits for its size to be measured. A larger one starts without it.
const SNAPSHOT_SIZE_WAIT: Duration = Duration::from_secs(1);
/// How long a new leader assumes that it has a quorum.
const NEW_LEADER_GRACE: Duration = Duration::from_secs(1);

type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

/// Client for one peer and one traffic class.
pub(crate) struct PeerClient {
    net: RpcClient,
    target: u64,
    peer: RaftPeer,
    class: TrafficClass,
    /// Whether a request that is being measured still waits for its reply.
    measuring: Arc<AtomicBool>,
    created_at: Instant,
}

impl PeerClient {
    pub(super) fn new(net: RpcClient, target: u64, peer: RaftPeer, class: TrafficClass) -> Self {
        PeerClient { net, target, peer, class, measuring: Arc::default(), created_at: clock::monotonic() }
    }

    /// A gRPC client on the current connection.
    pub(crate) fn client(&self) -> RaftClient<Channel> {
        RaftClient::new(self.net.channel(self.target, self.class, &self.peer.address))
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES)
    }

    /// A client for a request of this size. It compresses a large one.
    pub(super) fn client_for_size(&self, bytes: usize) -> RaftClient<Channel> {
        match bytes >= MIN_COMPRESSED_BYTES {
            true => self.client().send_compressed(CompressionEncoding::Zstd),
            false => self.client(),
        }
    }

    pub(crate) fn envelope(&self) -> Option<proto::Envelope> {
        Some(self.net.envelope(self.target, &self.peer.incarnation))
    }

    fn to_rpc_error(status: &Status) -> RPCError<TypeConfig> {
        let reason = format!("{}: {}", status.code(), status.message());
        match status.code() {
            // The peer is unreachable or refuses this node, so the next attempt waits.
            Code::Unavailable | Code::PermissionDenied | Code::FailedPrecondition | Code::Unauthenticated => {
                RPCError::Unreachable(Unreachable::from_string(reason))
            }
            _ => RPCError::Network(NetworkError::from_string(reason)),
        }
    }

    /// openraft cannot step down. A leader that sends nothing is replaced like one that died.
    fn ensure_not_resigned(&self) -> RpcResult<()> {
        match self.net.health().has_resigned(clock::monotonic_millis()) {
            true => Err(RPCError::Unreachable(Unreachable::from_string("this node has resigned"))),
            false => Ok(()),
        }
    }

    /// Whether this leader has lost its majority. openraft creates its clients after the election, of which the health task
    /// learns a moment later.
    fn lacks_quorum(&self) -> bool {
        let age = clock::monotonic().saturating_duration_since(self.created_at);
        age >= NEW_LEADER_GRACE && self.net.health().has_lost_quorum()
    }

    /// Runs a call with a timeout.
    async fn with_timeout<T>(
        &self,
        action: RPCTypes,
        time_limit: Duration,
        call: impl Future<Output = Result<tonic::Response<T>, Status>>,
    ) -> RpcResult<T> {
        match tokio::time::timeout(time_limit, call).await {
            Ok(Ok(reply)) => Ok(reply.into_inner()),
            Ok(Err(status)) => Err(Self::to_rpc_error(&status)),
            Err(_) => Err(RPCError::Timeout(Timeout {
                action,
                id: self.net.0.me,
                target: self.target,
                timeout: time_limit,
            })),
        }
    }

    /// Runs a call with a timeout, in a task of its own, so that both the timeout and a reply that is too late for
    /// Raft are measured. `measurements_of` extracts the peer's disk latency and clock time from the reply.
    async fn call_and_measure<T: Send + 'static>(
        &self,
        action: RPCTypes,
        time_limit: Duration,
        call: impl Future<Output = Result<tonic::Response<T>, Status>> + Send + 'static,
        measurements_of: fn(&T) -> PeerMeasurements,
    ) -> RpcResult<T> {
        let timing = self.net.0.timing.clone();
        let target = self.target;
        let sent_at = clock::monotonic();

        // Only one request is measured at a time, so a pause of the peer counts as one slow reply, not as one for each
        // request that waited.
        let measuring = self.measuring.clone();
        let is_measured = !measuring.swap(true, Ordering::Relaxed);

        let task = tokio::spawn(async move {
            let mut call = std::pin::pin!(tokio::time::timeout(MEASUREMENT_TIMEOUT.max(time_limit), call));
            let reply = match tokio::time::timeout(time_limit, &mut call).await {
                Ok(reply) => reply,
                Err(_) => {
                    timing.record_timeout(target, time_limit);
                    call.await
                }
            };

            if is_measured {
                measuring.store(false, Ordering::Relaxed);
            }
            let reply = reply.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer")))?;
            if is_measured {
                timing.record_reply(target, sent_at, measurements_of(reply.get_ref()));
            }
            Ok(reply)
        });

        let reply = async move { task.await.map_err(|_| Status::cancelled("this node is stopping"))? };
        self.with_timeout(action, time_limit, reply).await
    }

    /// How many rows of snapshot `id` the peer already has. Fails if it lacks the disk space for the rest.
    async fn query_staged_rows(&self, id: &str) -> RpcResult<u64> {
        let mut client = self.client();
        let store = self.net.0.store.clone();
        // If the size is unknown, 0 is sent. The peer still checks its disk space before each batch.
        let bytes = run_blocking(move || Ok(store.table_sizes()?.total_bytes)).await.unwrap_or_default();

        let request = proto::StagedRequest { envelope: self.envelope(), id: id.to_owned(), octets: bytes };
        match tokio::time::timeout(APPEND_TIMEOUT, client.staged(request)).await {
            Ok(Ok(reply)) => Ok(reply.into_inner().rows),
            Ok(Err(status)) => Err(Self::to_rpc_error(&status)),
            Err(_) => Err(RPCError::Unreachable(Unreachable::from_string("no answer about a snapshot"))),
        }
    }

    fn vote_request(&self, rpc: &VoteRequest<TypeConfig>) -> proto::VoteRequest {
        proto::VoteRequest {
            envelope: self.envelope(),
            vote: Some(wire::vote(&rpc.vote)),
            last: rpc.last_log_id.as_ref().map(wire::log_id),
            leader_transfer: rpc.leadership_transfer_from.is_some(),
        }
    }
}

fn missing(what: &str) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::from_string(format!("the answer lacks {what}")))
}

fn vote_of(vote: Option<proto::RaftVote>) -> RpcResult<Vote> {
    vote.as_ref().map(wire::to_vote).ok_or_else(|| missing("a vote"))
}

fn vote_response(reply: &proto::VoteReply) -> RpcResult<VoteResponse<TypeConfig>> {
    let vote = vote_of(reply.vote)?;
    Ok(VoteResponse::new(vote, reply.last.as_ref().map(wire::to_log_id), reply.granted))
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = SnapshotPayload;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<AppendResult<TypeConfig>> {
        self.ensure_not_resigned()?;

        let peer = NodeId(self.target);
        let sent_at = clock::monotonic_millis();
        let last = rpc.entries.last().map(|entry| entry.log_id).or(rpc.prev_log_id);
        let last_index = last.map_or(0, |id| id.index);
        let committed = rpc.leader_commit.map_or(0, |id| id.index);
        let content = HeartbeatContent {
            term: rpc.vote.leader_id.term,
            committed: committed.min(last_index),
            pause_ms: self.net.health().heartbeat_pause_ms(peer),
        };
        if self.class == TrafficClass::Heartbeat
            && self.net.health().may_skip_heartbeat(peer, content, sent_at)
        {
            return Ok(Ok(rpc.prev_log_id));
        }

        let timing = &self.net.0.timing;
        let request = proto::AppendRequest {
            envelope: self.envelope(),
            vote: Some(wire::vote(&rpc.vote)),
            previous: rpc.prev_log_id.as_ref().map(wire::log_id),
            entries: rpc.entries.iter().map(wire::entry).collect(),
            committed: rpc.leader_commit.as_ref().map(wire::log_id),
            beat_ms: timing.heartbeat.beat_ms(),
            pause_ms: content.pause_ms,
            commit_delay_ms: timing.commit_delay_ms(),
            lacks_quorum: self.lacks_quorum(),
        };

        let transmission_time = Duration::from_secs(request.encoded_len() as u64 / MIN_BYTES_PER_SECOND);
        let mut client = self.client_for_size(request.encoded_len());
        let call = async move { client.append(request).await };
        let reply = if rpc.entries.is_empty() {
            let timeout = to_real_duration(option.hard_ttl());
            self.call_and_measure(RPCTypes::AppendEntries, timeout, call, |reply| reply.into()).await?
        } else {
            let timeout = APPEND_TIMEOUT + transmission_time + timing.append_delay(self.target);
            self.with_timeout(RPCTypes::AppendEntries, timeout, call).await?
        };

        use proto::append_reply::Result as Kind;
        Ok(match reply.result() {
            Kind::Success => {
                self.net.0.outgoing_snapshot.record_ack(self.target, last_index, committed);
                self.net.health().handle_accepted(peer, content, sent_at, reply.is_settled);
                Ok(last)
            }
            Kind::Partial => Ok(reply.matching.as_ref().map(wire::to_log_id)),
            Kind::Conflict => {
                let log_id = rpc.prev_log_id.ok_or_else(|| missing("an entry to conflict with"))?;
                Err(AppendError::Conflict { log_id, hint: None })
            }
            Kind::HigherVote => Err(AppendError::HigherVote(vote_of(reply.vote)?)),
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.ensure_not_resigned()?;

        let mut client = self.client();
        let request = self.vote_request(&rpc);
        let call = async move { client.vote(request).await };
        let timeout = to_real_duration(option.soft_ttl());
        let reply = self.call_and_measure(RPCTypes::Vote, timeout, call, |reply| reply.into()).await?;
        vote_response(&reply)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.ensure_not_resigned()?;

        let mut client = self.client();
        let request = self.vote_request(&rpc);
        let call = async move { client.pre_vote(request).await };
        let timeout = to_real_duration(option.soft_ttl());
        let reply = self.call_and_measure(RPCTypes::Vote, timeout, call, |reply| reply.into()).await?;
        vote_response(&reply)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotPayload>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let SnapshotPayload::View(view) = snapshot.snapshot else {
            let reason = "a received snapshot is not there to be sent";
            return Err(StreamingError::Network(NetworkError::from_string(reason)));
        };

        let outgoing = self.net.0.outgoing_snapshot.clone();
        let staged_rows = self.query_staged_rows(&view.id).await?;
        let reader = outgoing.reader_from(self.target, &view, staged_rows);
        let head = proto::SnapshotHead {
            envelope: self.envelope(),
            vote: Some(wire::vote(&vote)),
            last: snapshot.meta.last_log_id.as_ref().map(wire::log_id),
            membership: Some(wire::stored_membership(&snapshot.meta.last_membership)),
            id: view.id.clone(),
            rows: reader.rows(),
        };

        let (parts, stream) = tokio::sync::mpsc::channel(4);
        let feeder = tokio::spawn(stream_snapshot(head, reader, parts));
        let mut client = self.client_for_size(usize::MAX);
        let call = client.snapshot(tokio_stream::wrappers::ReceiverStream::new(stream));
        let reply = tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            reply = call => reply.map_err(|status| Self::to_rpc_error(&status).into()),
        };
        feeder.abort();

        if reply.is_ok() {
            outgoing.record_delivery(
                self.target,
                &view.id,
                snapshot.meta.last_log_id.map_or(0, |last| last.index),
            );
        }
        let vote = vote_of(reply?.into_inner().vote).map_err(StreamingError::from)?;
        Ok(SnapshotResponse::new(vote))
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        let reason = self.net.health().transfer_reason(clock::monotonic_millis());
        let request = proto::TransferRequest {
            envelope: self.envelope(),
            from: Some(wire::vote(rpc.from_leader())),
            to: *rpc.to_node_id(),
            last: rpc.last_log_id().map(wire::log_id),
            reason,
        };

        let mut client = self.client();
        let call = client.transfer_leader(request);
        self.with_timeout(RPCTypes::TransferLeader, to_real_duration(option.soft_ttl()), call).await?;
        Ok(Ok(()))
    }
}

/// Sends a snapshot, and meanwhile measures its size, so that the receiver can show its progress.
async fn stream_snapshot(
    head: proto::SnapshotHead,
    reader: SnapshotReader,
    parts: tokio::sync::mpsc::Sender<proto::SnapshotPart>,
) {
    let all_bytes = OnceLock::new();
    let counting = reader.count_all_bytes();
    let mut count = std::pin::pin!(futures::future::maybe_done(async {
        // `send_parts` reports a table that cannot be read.
        if let Ok(bytes) = counting.await {
            all_bytes.get_or_init(|| bytes);
        }
    }));

    let _ = tokio::time::timeout(SNAPSHOT_SIZE_WAIT, &mut count).await;
    tokio::join!(count, send_parts(head, reader, parts, &all_bytes));
}

/// Feeds a snapshot into its stream, with at most four batches queued. Stops when the receiver is dropped.
async fn send_parts(
    head: proto::SnapshotHead,
    mut reader: SnapshotReader,
    parts: tokio::sync::mpsc::Sender<proto::SnapshotPart>,
    all_bytes: &OnceLock<u64>,
) {
    use proto::snapshot_part::Part;
    let part = |part| proto::SnapshotPart { part: Some(part), percent: 0 };
    if parts.send(part(Part::Head(head))).await.is_err() {
        return;
    }

    loop {
        let page = run_blocking(move || Ok((reader.next()?, reader))).await;
        match page {
            Ok((Some(rows), returned)) => {
                reader = returned;
                let percent = all_bytes.get().map_or(0, |all| 100 * reader.bytes() / all.max(&1)) as u32;
                if parts.send(proto::SnapshotPart { percent, ..part(Part::Rows(rows)) }).await.is_err() {
                    return;
                }
            }
            Ok((None, returned)) => {
                let _ = parts.send(part(Part::End(returned.end()))).await;
                return;
            }
            Err(reason) => {
                // Without the `End` part, the receiver refuses the snapshot.
                tracing::warn!(%reason, "cannot read a snapshot, so a node that is behind cannot catch up: check this node's disk");
                return;
            }
        }
    }
}
