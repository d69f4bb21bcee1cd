//! gRPC client for calls to other members, over mutual TLS. It implements openraft's network traits.
//!
//! Each peer gets a separate connection for each [`TrafficClass`], so that a large batch never delays a
//! heartbeat.
//!
//! Invariant: nothing is sent to a peer whose certificate does not carry the expected node id.

mod connect;
mod health;
mod probe;
mod recent_log;
mod release;

use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quire_coordinator::health::NodeHealth;

use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use prost::Message as _;
use quire_coordinator::store::rows;
use quire_proto::cluster as proto;
use quire_proto::cluster::raft_client::RaftClient;
use quire_proto::id::NodeId;
use quire_proto::store::Member;

use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};
use zeroize::Zeroizing;

use super::members::AddressOverrides;
use super::remote_render;
use crate::clock;
use crate::cluster::pki::cluster_key::KeyBytes;
use crate::cluster::raft::scaled_clock::to_real_duration;
use crate::cluster::raft::snapshot::{OutgoingSnapshot, SnapshotPayload, SnapshotReader};
use crate::cluster::raft::timing::RaftTiming;
use crate::cluster::raft::wire;
use crate::cluster::raft::{Raft, RaftPeer, TypeConfig, Vote, end_of_log, run_blocking};
use crate::cluster::storage::db::NodeDb;

use crate::tls::Connector;

use connect::CONNECT_TIMEOUT;
pub(crate) use connect::{channel_over, dial, endpoint, is_handshake_interrupted};
pub(super) use health::padding;
pub(crate) use probe::{MemberProbe, MemberProbeResult, is_removed_error};

/// Size limit of a gRPC message. One carries 1 MiB of entries, or a single larger entry of up to
/// `MAX_PROPOSAL_BYTES`.
pub(crate) const MAX_MESSAGE_BYTES: usize = 16 << 20;
/// Base timeout for a batch of entries, which waits for the peer's disk as well as its CPU.
const APPEND_TIMEOUT: Duration = Duration::from_secs(5);
/// The slowest link that the append timeout allows for. A batch that times out is resent whole, so with too
/// short a timeout it would never get through.
const MIN_BYTES_PER_SECOND: u64 = 32 << 10;
/// How late a reply may be and still be measured. At 10 heartbeats a second, at most 50 wait for a silent
/// host.
const MEASUREMENT_TIMEOUT: Duration = Duration::from_secs(5);

type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

/// Each class has its own connection, so that a large batch never delays a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum TrafficClass {
    Log,
    Heartbeat,
    Snapshot,
    Proposals,
    Render,
    /// Probes of the direct path.
    DirectProbe,
    /// Probes through this relay.
    RelayProbe(u64),
}

/// What a process reports about itself when it opens a liveness stream.
#[derive(Clone, Debug, Default)]
pub(crate) struct Introduction {
    /// 16 random octets of this process.
    pub(crate) session: Bytes,
    /// How often the data directory was started.
    pub(crate) boot: u64,
    /// Where it is reached.
    pub(crate) address: String,
    /// What messages to it must name.
    pub(crate) incarnation: Bytes,
}

/// Connections to peers, one for each class besides the liveness stream. Clones share them.
#[derive(Clone)]
pub(crate) struct RpcClient(Arc<Inner>);

struct Inner {
    me: u64,
    cluster_id: Bytes,
    connector: Connector,
    store: NodeDb,
    outgoing_snapshot: OutgoingSnapshot,
    introduction: Introduction,
    timing: RaftTiming,
    channels: Mutex<HashMap<(u64, TrafficClass), Channel>>,
    moved: AddressOverrides,
    health: Mutex<NodeHealth>,
}

/// The name that a node's certificate carries for TLS.
pub(crate) fn server_name(node: u64) -> String {
    format!("node-{node}.quire")
}

/// What a node's certificate says about its holder.
pub(crate) fn node_uri(cluster_id: &[u8], node: u64) -> String {
    format!("quire://{}/node/{node}", data_encoding::HEXLOWER.encode(cluster_id))
}

impl RpcClient {
    /// Sends by the pace of `timing`, and measures for it.
    pub(crate) fn new(
        me: u64,
        cluster_id: Bytes,
        connector: Connector,
        (store, shelf): (NodeDb, OutgoingSnapshot),
        introduction: Introduction,
        timing: RaftTiming,
    ) -> Self {
        let (channels, moved) = (Mutex::default(), AddressOverrides::default());
        let inner = Inner {
            me,
            cluster_id,
            connector,
            store,
            outgoing_snapshot: shelf,
            introduction,
            timing,
            channels,
            moved,
            health: Mutex::default(),
        };
        RpcClient(Arc::new(inner))
    }

    pub(crate) fn timing(&self) -> &RaftTiming {
        &self.0.timing
    }

    /// The member as our tables know it.
    fn member_row(&self, node: u64) -> Option<Member> {
        rows::member(&self.0.store.view().ok()?, NodeId(node)).ok()?
    }

    /// The member, at the address that it said last.
    pub(super) fn member(&self, node: u64) -> Option<Member> {
        self.member_row(node).map(|row| self.0.moved.resolve(row))
    }

    /// Records a member's address, as reported by the member itself (`own`) or by another.
    pub(crate) fn note_address(&self, node: u64, now: &str, own: bool) {
        if let Some(row) = self.member_row(node) {
            self.0.moved.record(&row, now, own);
        }
    }

    /// The members that reported another address than the tables hold, with that address.
    pub(crate) fn moved_members(&self) -> HashMap<u64, String> {
        self.0.moved.self_reported()
    }

    fn channel(&self, node: u64, lane: TrafficClass, known: &str) -> Channel {
        let mut channels = self.0.channels.lock().unwrap_or_else(PoisonError::into_inner);
        let opened = channels.entry((node, lane)).or_insert_with(|| {
            // Weak, because the channel lives in `self`: a cycle would keep the database open for ever.
            let (weak, known) = (Arc::downgrade(&self.0), known.to_owned());
            endpoint().connect_with_connector_lazy(tower::service_fn(move |_| {
                // The future must not hold the client: after a cancelled request, the channel keeps it without polling it.
                let connecting = weak.upgrade().map(RpcClient).map(|net| net.connect(node, lane, &known));
                async move { connecting.ok_or_else(|| io::Error::other("this node is stopping"))?.await }
            }))
        });
        opened.clone()
    }

    fn envelope(&self, to: u64, incarnation: &Bytes) -> proto::Envelope {
        proto::Envelope {
            cluster_id: self.0.cluster_id.clone(),
            from: self.0.me,
            to,
            incarnation: incarnation.clone(),
            wire_version: quire_proto::WIRE_VERSION,
        }
    }

    fn peer_client(&self, target: u64, peer: &RaftPeer, lane: TrafficClass) -> PeerClient {
        PeerClient { net: self.clone(), target, peer: peer.clone(), class: lane, measuring: Arc::default() }
    }

    fn peer(&self, target: u64, known: Option<RaftPeer>) -> Option<RaftPeer> {
        let member = self.member(target);
        member.map(|member| RaftPeer { address: member.address, incarnation: member.incarnation }).or(known)
    }

    /// A client for a member, or for a peer that so far only Raft's membership has (`known`).
    pub(crate) fn client_for(
        &self,
        target: u64,
        known: Option<RaftPeer>,
        lane: TrafficClass,
    ) -> Result<PeerClient, Status> {
        let peer = self.peer(target, known);
        let peer = peer.ok_or_else(|| Status::unavailable(format!("node {target} is not known here")))?;
        Ok(self.peer_client(target, &peer, lane))
    }

    /// Whatever is asked from now on goes over new connections: certificates or CAs have changed. Calls under way end on
    /// the old ones.
    pub(crate) fn reconnect(&self) {
        self.0.channels.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    /// Asks `target`, a member, for a generation of the cluster key.
    pub(crate) async fn fetch_cluster_key(&self, target: u64, generation: u64) -> Result<KeyBytes, Status> {
        let link = self.client_for(target, None, TrafficClass::Proposals)?;
        let request = proto::ClusterKeyRequest { envelope: link.envelope(), generation };
        let reply = link.client().cluster_key(request).await?.into_inner();
        let bytes = <[u8; 32]>::try_from(reply.key.as_ref());
        bytes.map(Zeroizing::new).map_err(|_| Status::internal("a key of another length"))
    }

    /// Hands an encoded command to `target`, which should be the leader.
    pub(crate) async fn propose(
        &self,
        target: u64,
        known: Option<RaftPeer>,
        command: Bytes,
    ) -> Result<proto::propose_reply::Result, Status> {
        let link = self.client_for(target, known, TrafficClass::Proposals)?;
        let request = proto::ProposeRequest { envelope: link.envelope(), command };
        let reply = link.client().propose(request).await?.into_inner();
        reply.result.ok_or_else(|| Status::internal("an empty answer to a proposal"))
    }

    /// Asks the member `target` to render a device's web page.
    pub(crate) async fn render_page(
        &self,
        target: u64,
        page: proto::ShowRequest,
    ) -> Result<proto::ShowReply, Status> {
        let link = self.client_for(target, None, TrafficClass::Render)?;
        let mut client = link.client();
        let asked = client.show(proto::ShowRequest { envelope: link.envelope(), ..page });
        let reply = tokio::time::timeout(remote_render::RENDER_TIMEOUT, asked).await;
        Ok(reply.map_err(|_| Status::deadline_exceeded("the page took too long"))??.into_inner())
    }

    /// Introduces this process to `target` over a dedicated connection, whose end signals that the peer is
    /// down. A refused connection keeps its [`io::ErrorKind`].
    pub(crate) async fn open_liveness_stream(
        &self,
        target: u64,
        known: Option<RaftPeer>,
    ) -> io::Result<Streaming<proto::AttendReply>> {
        let peer = self.peer(target, known).ok_or_else(|| io::Error::other("a node not known here"))?;
        let stream = self.connect(target, TrafficClass::Heartbeat, &peer.address).await?;
        let channel = channel_over(stream).await?;
        let introduction = &self.0.introduction;
        let (term, last) = end_of_log(&self.0.store)?;
        let request = proto::AttendRequest {
            envelope: Some(self.envelope(target, &peer.incarnation)),
            session: introduction.session.clone(),
            boot: introduction.boot,
            last,
            term,
            address: introduction.address.clone(),
            incarnation: introduction.incarnation.clone(),
        };
        let opened =
            tokio::time::timeout(
                CONNECT_TIMEOUT,
                async move { RaftClient::new(channel).attend(request).await },
            );
        let opened = opened.await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?;
        Ok(opened.map_err(io::Error::other)?.into_inner())
    }
}

impl RaftNetworkFactory<TypeConfig> for RpcClient {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, peer: &RaftPeer) -> PeerClient {
        self.peer_client(target, peer, TrafficClass::Log)
    }

    async fn new_heartbeat_client(&mut self, target: u64, peer: &RaftPeer) -> PeerClient {
        self.peer_client(target, peer, TrafficClass::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, target: u64, peer: &RaftPeer) -> PeerClient {
        self.peer_client(target, peer, TrafficClass::Snapshot)
    }
}

/// Client for one peer and one traffic class.
pub(crate) struct PeerClient {
    net: RpcClient,
    target: u64,
    peer: RaftPeer,
    class: TrafficClass,
    /// An answer that is measured has not come yet.
    measuring: Arc<AtomicBool>,
}

impl PeerClient {
    /// Over the connection of the moment.
    pub(crate) fn client(&self) -> RaftClient<Channel> {
        RaftClient::new(self.net.channel(self.target, self.class, &self.peer.address))
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn envelope(&self) -> Option<proto::Envelope> {
        Some(self.net.envelope(self.target, &self.peer.incarnation))
    }

    fn to_rpc_error(status: &Status) -> RPCError<TypeConfig> {
        let reason = format!("{}: {}", status.code(), status.message());
        match status.code() {
            // Nobody there, or somebody who does not want us: wait before asking again.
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

    /// Runs a call with a timeout, in a task of its own, so that the timeout and an answer that comes too late for Raft
    /// are both measured. `said` is what the answer says of the peer's disk and clock.
    async fn measured<T: Send + 'static>(
        &self,
        action: RPCTypes,
        time_limit: Duration,
        call: impl Future<Output = Result<tonic::Response<T>, Status>> + Send + 'static,
        said: fn(&T) -> Option<(u64, u64)>,
    ) -> RpcResult<T> {
        let (timing, target, asked) = (self.net.0.timing.clone(), self.target, clock::monotonic());
        // One at a time: a pause of the peer is one slow answer, not one for each question that waited.
        let measuring = self.measuring.clone();
        let counts = !measuring.swap(true, Ordering::Relaxed);
        let asking = tokio::spawn(async move {
            let mut call = std::pin::pin!(tokio::time::timeout(MEASUREMENT_TIMEOUT, call));
            let reply = match tokio::time::timeout(time_limit, &mut call).await {
                Ok(reply) => reply,
                Err(_) => {
                    timing.record_timeout(target, time_limit);
                    call.await
                }
            };
            if counts {
                measuring.store(false, Ordering::Relaxed);
            }
            let reply = reply.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer")))?;
            if counts {
                timing.record_reply(target, asked, said(reply.get_ref()));
            }
            Ok(reply)
        });
        let reply = async move { asking.await.map_err(|_| Status::cancelled("this node is stopping"))? };
        self.with_timeout(action, time_limit, reply).await
    }

    /// How many rows of snapshot `id` the peer already has. Fails if it lacks the disk space for the rest.
    async fn query_staged_rows(&self, id: &str) -> RpcResult<u64> {
        let (mut client, store) = (self.client(), self.net.0.store.clone());
        // Where it is not known, the peer still looks before each batch.
        let (bytes, _) = run_blocking(move || Ok(store.table_sizes()?)).await.unwrap_or_default();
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
        let heartbeat = rpc.entries.is_empty();
        let request = proto::AppendRequest {
            envelope: self.envelope(),
            vote: Some(wire::vote(&rpc.vote)),
            previous: rpc.prev_log_id.as_ref().map(wire::log_id),
            entries: rpc.entries.iter().map(wire::entry).collect(),
            committed: rpc.leader_commit.as_ref().map(wire::log_id),
            beat_ms: self.net.0.timing.heartbeat.beat_ms(),
        };
        let timeout =
            APPEND_TIMEOUT + Duration::from_secs(request.encoded_len() as u64 / MIN_BYTES_PER_SECOND);
        let mut client = self.client();
        let call = async move { client.append(request).await };
        let reply = match heartbeat {
            true => {
                let said = |reply: &proto::AppendReply| Some((reply.fsync_us, reply.at_ms));
                self.measured(RPCTypes::AppendEntries, to_real_duration(option.hard_ttl()), call, said)
                    .await?
            }
            false => self.with_timeout(RPCTypes::AppendEntries, timeout, call).await?,
        };

        use proto::append_reply::Result as Kind;
        Ok(match reply.result() {
            Kind::Success => {
                let last = rpc.entries.last().map(|entry| entry.log_id).or(rpc.prev_log_id);
                let last_index = last.map_or(0, |id| id.index);
                let committed_index = rpc.leader_commit.map_or(0, |id| id.index);
                self.net.0.outgoing_snapshot.acknowledged(self.target, last_index, committed_index);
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
        let (mut client, ballot) = (self.client(), self.vote_request(&rpc));
        let call = async move { client.vote(ballot).await };
        vote_response(
            &self.measured(RPCTypes::Vote, to_real_duration(option.soft_ttl()), call, |_| None).await?,
        )
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.ensure_not_resigned()?;
        let (mut client, ballot) = (self.client(), self.vote_request(&rpc));
        let call = async move { client.pre_vote(ballot).await };
        vote_response(
            &self.measured(RPCTypes::Vote, to_real_duration(option.soft_ttl()), call, |_| None).await?,
        )
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotPayload>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let SnapshotPayload::View(outgoing) = snapshot.snapshot else {
            let reason = "a received snapshot is not there to be sent";
            return Err(StreamingError::Network(NetworkError::from_string(reason)));
        };
        let shelf = self.net.0.outgoing_snapshot.clone();
        let reading = shelf.reader_from(self.target, &outgoing, self.query_staged_rows(&outgoing.id).await?);
        let head = proto::SnapshotHead {
            envelope: self.envelope(),
            vote: Some(wire::vote(&vote)),
            last: snapshot.meta.last_log_id.as_ref().map(wire::log_id),
            membership: Some(wire::stored_membership(&snapshot.meta.last_membership)),
            id: outgoing.id.clone(),
            rows: reading.rows(),
        };
        let (parts, stream) = tokio::sync::mpsc::channel(4);
        let sending = tokio::spawn(stream_snapshot(head, reading, parts));
        let mut client = self.client();
        let call = client.snapshot(tokio_stream::wrappers::ReceiverStream::new(stream));
        let reply = tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            reply = call => reply.map_err(|status| Self::to_rpc_error(&status).into()),
        };
        sending.abort();
        if reply.is_ok() {
            shelf.arrived(self.target, &outgoing.id, snapshot.meta.last_log_id.map_or(0, |last| last.index));
        }
        let vote = vote_of(reply?.into_inner().vote).map_err(StreamingError::from)?;
        Ok(SnapshotResponse::new(vote))
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        let request = proto::TransferRequest {
            envelope: self.envelope(),
            from: Some(wire::vote(rpc.from_leader())),
            to: *rpc.to_node_id(),
            last: rpc.last_log_id().map(wire::log_id),
        };
        let mut client = self.client();
        let call = client.transfer_leader(request);
        self.with_timeout(RPCTypes::TransferLeader, to_real_duration(option.soft_ttl()), call).await?;
        Ok(Ok(()))
    }
}

/// Feeds a snapshot into its stream, with at most four batches queued. Stops when the receiver is dropped.
async fn stream_snapshot(
    head: proto::SnapshotHead,
    mut reading: SnapshotReader,
    parts: tokio::sync::mpsc::Sender<proto::SnapshotPart>,
) {
    use proto::snapshot_part::Part;
    let part = |part| proto::SnapshotPart { part: Some(part) };
    if parts.send(part(Part::Head(head))).await.is_err() {
        return;
    }
    loop {
        let page = run_blocking(move || Ok((reading.next()?, reading))).await;
        match page {
            Ok((Some(rows), rest)) => {
                reading = rest;
                if parts.send(part(Part::Rows(rows))).await.is_err() {
                    return;
                }
            }
            Ok((None, rest)) => {
                let _ = parts.send(part(Part::End(rest.end()))).await;
                return;
            }
            Err(reason) => {
                // The stream ends without its end, so the receiver refuses it.
                tracing::warn!(%reason, "read a snapshot to send");
                return;
            }
        }
    }
}

/// What a peer is in the membership that Raft uses.
pub(crate) fn known_peer(raft: &Raft, node: u64) -> Option<RaftPeer> {
    use openraft::async_runtime::watch::WatchReceiver;
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    metrics.membership_config.membership().get_node(&node).cloned()
}
