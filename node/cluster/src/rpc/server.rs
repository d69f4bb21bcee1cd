//! gRPC service for authenticated members.
//!
//! Invariant: the sender of every request is checked before Raft sees it. The request must be for this
//! cluster, this node and this incarnation, and come from the node that the certificate names, which must
//! still be a member. To propose, request a leadership transfer or fetch a cluster key, the sender must also
//! present the public key in its member row, not just any certificate of the CA.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::{AppendEntriesRequest, AppendError, TransferLeaderRequest, VoteRequest};
use parking_lot::Mutex;
use quire_coordinator::raft::rotation;
use quire_coordinator::store::rows;
use quire_proto::cluster as proto;
use quire_proto::cluster::raft_server::Raft as Service;
use quire_proto::cluster::{propose_reply, snapshot_part::Part};
use quire_proto::id::NodeId;
use quire_proto::store::Member;
use rustls_pki_types::CertificateDer;
use tokio::sync::watch;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::client::{OTHER_INCARNATION, RpcClient, node_uri};
use super::collector_queue::{DiagnoseQueue, LearnQueue, RenderQueue};
use super::members::{MemberTable, unavailable};
use super::{health_server, relay};
use crate::admission::AdmissionState;
use crate::admission::incarnations::IncarnationTable;
use crate::clock;
use crate::pki::cluster_key::ClusterKeys;
use crate::raft::propose::stamp_leader_time;
use crate::raft::snapshot::{IncomingSnapshot, SnapshotPayload, SnapshotStaging, StagedSnapshot};
use crate::raft::status::RaftStatus;
use crate::raft::timing::{RaftTiming, followed_beat_ms};
use crate::raft::{Proposal, Raft, SnapshotMeta, TypeConfig, run_blocking};
use crate::raft::{transfer_leader, wire};
use crate::storage::db::NodeDb;
use crate::storage::disk_space::SnapshotSpaceCheck;
use crate::storage::releases::ReleaseCache;
use crate::storage::spool::Spool;
use crate::tls::{self, TrustStore};

/// A snapshot stream that is idle for this long is dropped, so that another can start.
const SNAPSHOT_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The last message from the leader, which is all that a follower knows of the quorum.
#[derive(Clone, Default)]
pub(crate) struct LeaderContact(Arc<Mutex<Option<LeaderMessage>>>);

#[derive(Clone, Copy)]
struct LeaderMessage {
    from: u64,
    at: Instant,
    /// How much later than usual the next message may come.
    pause: Duration,
    lacks_quorum: bool,
}

impl LeaderContact {
    fn record(&self, from: u64, pause_ms: u64, lacks_quorum: bool) {
        let pause = Duration::from_millis(pause_ms);
        let message = LeaderMessage { from, at: clock::monotonic(), pause, lacks_quorum };
        *self.0.lock() = Some(message);
    }

    fn last(&self) -> Option<LeaderMessage> {
        *self.0.lock()
    }

    /// Whether the last message said that the leader has lost its majority.
    pub(crate) fn lacks_quorum(&self) -> bool {
        self.last().is_some_and(|last| last.lacks_quorum)
    }

    /// The time of the last message, if any.
    pub(crate) fn last_time(&self) -> Option<Instant> {
        self.last().map(|last| last.at)
    }

    /// The time and sender of the last message, if any.
    pub(crate) fn last_time_and_sender(&self) -> Option<(Instant, u64)> {
        self.last().map(|last| (last.at, last.from))
    }

    /// The sender of the last message, and for how long it has been silent beyond the pause that it announced.
    pub(crate) fn silence(&self) -> Option<(NodeId, Duration)> {
        let last = self.last()?;
        Some((NodeId(last.from), last.at.elapsed().saturating_sub(last.pause)))
    }
}

/// Handles the RPCs of authenticated members.
pub(crate) struct RaftService {
    pub(crate) me: u64,
    pub(crate) cluster_id: Bytes,
    pub(crate) incarnation: Bytes,
    pub(crate) store: NodeDb,
    pub(crate) spool: Spool,
    /// The number of the last observation that a leader has pulled.
    pub(crate) pulled_through: Arc<AtomicU64>,
    pub(crate) member_table: MemberTable,
    pub(crate) raft: Raft,
    /// Learns the addresses that members report.
    pub(crate) net: RpcClient,
    pub(crate) incoming_snapshot: IncomingSnapshot,
    pub(crate) space_check: SnapshotSpaceCheck,
    pub(crate) releases: ReleaseCache,
    pub(crate) leader_contact: LeaderContact,
    /// True once this process is stopping.
    pub(crate) leaving: watch::Receiver<bool>,
    /// Whether this process may take part itself.
    pub(crate) admission: watch::Sender<AdmissionState>,
    /// The last known state of each peer.
    pub(crate) incarnations: IncarnationTable,
    /// Takes the peers' render requests.
    pub(crate) render_queue: RenderQueue,
    pub(crate) learn_queue: LearnQueue,
    pub(crate) diagnose_queue: DiagnoseQueue,
    /// The heartbeat interval that the leader sets, and this node's measurements.
    pub(crate) timing: RaftTiming,
    /// The cluster keys, for members that lack one.
    pub(crate) keys: ClusterKeys,
    /// The CAs that are trusted now. A connection may have been accepted under an earlier one.
    pub(crate) trust: Arc<TrustStore>,
    /// Whether this node has a quorum.
    pub(crate) status: watch::Receiver<RaftStatus>,
}

fn missing_field(what: &str) -> Status {
    Status::invalid_argument(format!("the request lacks {what}"))
}

/// Whether the presented certificate has the public key in the member's row.
pub(crate) fn presents_known_key(certificates: &[CertificateDer<'_>], member: &Member) -> bool {
    let presented_key =
        certificates.first().and_then(|leaf| tls::parse_cert(leaf)).map(|(info, _)| info.public_key);
    let has_same_key = |der: &[u8]| tls::parse_cert(der).map(|(info, _)| info.public_key) == presented_key;
    presented_key.is_some() && rotation::matches_certificate(member, has_same_key)
}

impl RaftService {
    /// Accepts a request from a current member, and refuses any other with the reason.
    fn authorize<T>(&self, request: &Request<T>, envelope: Option<&proto::Envelope>) -> Result<(), Status> {
        let from = self.authenticate(request, envelope)?;
        if self.member_table.is_removed(from)? {
            return Err(Status::permission_denied(format!("node {from} is not a member any more")));
        }
        Ok(())
    }

    /// Authenticates the sender and returns its node id, whether or not it is still a member.
    fn authenticate<T>(
        &self,
        request: &Request<T>,
        envelope: Option<&proto::Envelope>,
    ) -> Result<u64, Status> {
        let certificates = request.peer_certs().ok_or_else(|| Status::unauthenticated("no certificate"))?;
        let leaf = certificates.first().ok_or_else(|| Status::unauthenticated("no certificate"))?;
        if !self.trust.verifies(&certificates, clock::now()) {
            return Err(Status::unauthenticated(
                "the certificate is from a CA that the cluster no longer trusts",
            ));
        }

        let uri =
            tls::uri_of(leaf).ok_or_else(|| Status::unauthenticated("the certificate names no node"))?;
        self.check_envelope(&uri, envelope)
    }

    /// Like [`RaftService::authorize`], and the sender must present the public key in its member row. So the
    /// CA's key alone is not enough to impersonate a member.
    fn authorize_by_key<T>(
        &self,
        request: &Request<T>,
        envelope: Option<&proto::Envelope>,
    ) -> Result<Member, Status> {
        self.authorize(request, envelope)?;

        let from = envelope.map_or(0, |envelope| envelope.from);
        let view = self.store.view().map_err(unavailable)?;
        // A sender that the local tables do not have yet cannot be verified, so it must retry, here or at another
        // member. Accepting it is unsafe: with a stolen CA key, anyone can make a certificate for a higher node id.
        let member = rows::member(&view, NodeId(from)).map_err(unavailable)?;
        let member = member.ok_or_else(|| Status::unavailable("this node does not know the caller yet"))?;

        if !presents_known_key(&request.peer_certs().unwrap_or_default(), &member) {
            return Err(Status::permission_denied(format!("node {from} is known by another certificate")));
        }
        Ok(member)
    }

    /// Returns a generation of the cluster key, but only one that the local tables name. Such tables also
    /// hold every removal that preceded that generation.
    fn cluster_key_for(&self, member: &Member, generation: u64) -> Result<proto::ClusterKeyReply, Status> {
        if member.certificate_der.is_empty() {
            return Err(Status::unavailable("your certificate is not known here yet"));
        }

        let row = rotation::row(&self.store.view().map_err(unavailable)?).map_err(unavailable)?;
        let required = rotation::required_keys(&row).into_iter().find(|(number, _)| *number == generation);
        let held = required.filter(|(_, hash)| self.keys.has(generation, hash));
        match held.and_then(|_| self.keys.key(generation)) {
            Some(key) => Ok(proto::ClusterKeyReply { key: Bytes::copy_from_slice(key.as_slice()) }),
            None => Err(Status::unavailable("it does not have that key")),
        }
    }

    /// Like [`RaftService::authorize`], for requests that change Raft's state. This process must itself be
    /// admitted.
    fn authorize_for_raft<T>(
        &self,
        request: &Request<T>,
        envelope: Option<&proto::Envelope>,
    ) -> Result<(), Status> {
        self.authorize(request, envelope)?;
        match *self.admission.borrow() {
            AdmissionState::Open => Ok(()),
            AdmissionState::Waiting | AdmissionState::Refused(_) => {
                Err(Status::unavailable("this process is not yet known to other members"))
            }
        }
    }

    fn check_envelope(&self, uri: &str, envelope: Option<&proto::Envelope>) -> Result<u64, Status> {
        let envelope = envelope.ok_or_else(|| missing_field("an envelope"))?;

        if uri != node_uri(&self.cluster_id, envelope.from) {
            return Err(Status::permission_denied(format!(
                "the certificate is not of node {}",
                envelope.from
            )));
        }
        if envelope.cluster_id != self.cluster_id {
            return Err(Status::failed_precondition("the message is for another cluster"));
        }
        if envelope.to != self.me {
            return Err(Status::failed_precondition(format!(
                "this is node {}, not {}",
                self.me, envelope.to
            )));
        }
        if envelope.incarnation != self.incarnation {
            return Err(Status::failed_precondition(format!("node {} {OTHER_INCARNATION}", self.me)));
        }
        if envelope.wire_version > quire_proto::WIRE_VERSION {
            return Err(Status::failed_precondition(
                "the sender uses a later protocol version: upgrade this node",
            ));
        }
        Ok(envelope.from)
    }

    /// Decodes a candidate's request. A transfer does not name the leader that asked for it, so it counts as that of the
    /// leader that this node follows.
    fn vote_request(&self, request: &proto::VoteRequest) -> Result<VoteRequest<TypeConfig>, Status> {
        let vote = request.vote.as_ref().map(wire::to_vote).ok_or_else(|| missing_field("a vote"))?;
        let own_vote = self.raft.metrics().borrow_watched().vote;

        Ok(VoteRequest {
            vote,
            last_log_id: request.last.as_ref().map(wire::to_log_id),
            leadership_transfer_from: request.leader_transfer.then_some(own_vote),
        })
    }

    async fn receive_snapshot(
        &self,
        mut parts: Streaming<proto::SnapshotPart>,
        mut staging: SnapshotStaging,
    ) -> Result<StagedSnapshot, Status> {
        loop {
            let part = tokio::time::timeout(SNAPSHOT_IDLE_TIMEOUT, parts.message())
                .await
                .map_err(|_| Status::deadline_exceeded("the snapshot transfer timed out"))??;

            let proto::SnapshotPart { part, percent } = part.unwrap_or_default();
            match part {
                Some(Part::Rows(rows)) => {
                    self.net.health().set_snapshot_percent(Some(percent), clock::monotonic_millis());
                    let space_check = self.space_check.clone();
                    staging = run_blocking(move || {
                        space_check.check(0)?;
                        staging.add(&rows)?;
                        Ok(staging)
                    })
                    .await
                    .map_err(unavailable)?;
                }
                Some(Part::End(end)) => {
                    return run_blocking(move || staging.finish(&end)).await.map_err(unavailable);
                }
                Some(Part::Head(_)) => {
                    return Err(Status::invalid_argument("unexpected part in a snapshot"));
                }
                None => return Err(Status::data_loss("the snapshot is incomplete")),
            }
        }
    }
}

#[tonic::async_trait]
impl Service for RaftService {
    type AttendStream = ReceiverStream<Result<proto::AttendReply, Status>>;

    type RelayStream = futures::stream::BoxStream<'static, Result<proto::RelayChunk, Status>>;

    async fn probe(
        &self,
        request: Request<proto::ProbeRequest>,
    ) -> Result<Response<proto::ProbeReply>, Status> {
        self.authorize(&request, request.get_ref().envelope.as_ref())?;

        // A health report can move work, so it is ignored unless the sender presents the member's own key.
        let has_member_key = self.authorize_by_key(&request, request.get_ref().envelope.as_ref()).is_ok();
        let mut request = request.into_inner();
        if !has_member_key {
            request.report = None;
        }

        Ok(Response::new(self.answer_probe(request)))
    }

    async fn relay(
        &self,
        request: Request<Streaming<proto::RelayChunk>>,
    ) -> Result<Response<Self::RelayStream>, Status> {
        let (metadata, extensions, mut chunks) = request.into_parts();
        let first = chunks.message().await?.ok_or_else(|| missing_field("a target"))?;
        self.authorize_by_key(&Request::from_parts(metadata, extensions, ()), first.envelope.as_ref())?;

        let target =
            self.net.member(first.target).ok_or_else(|| unavailable("the target is not a member"))?;
        let returned = relay::forward(&target.address, chunks, self.leaving.clone()).await?;
        Ok(Response::new(returned.map(Ok).boxed()))
    }

    async fn pull_results(
        &self,
        request: Request<proto::PullResultsRequest>,
    ) -> Result<Response<proto::PullResultsReply>, Status> {
        self.authorize_for_raft(&request, request.get_ref().envelope.as_ref())?;
        self.authorize_by_key(&request, request.get_ref().envelope.as_ref())?;
        self.next_results(request.get_ref().recorded_through).map(Response::new)
    }

    async fn hint(&self, request: Request<proto::HintRequest>) -> Result<Response<proto::HintReply>, Status> {
        self.authorize_by_key(&request, request.get_ref().envelope.as_ref())?;
        let service = self.net.service().get().ok_or_else(|| Status::unavailable("this node is starting"))?;
        Ok(Response::new(service.answer(request.get_ref())))
    }

    async fn test_network(
        &self,
        request: Request<proto::TestNetworkRequest>,
    ) -> Result<Response<proto::TestNetworkReply>, Status> {
        self.authorize(&request, request.get_ref().envelope.as_ref())?;
        health_server::test_network(&self.net, &self.store, &self.keys, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn attend(
        &self,
        request: Request<proto::AttendRequest>,
    ) -> Result<Response<Self::AttendStream>, Status> {
        let node = self.authenticate(&request, request.get_ref().envelope.as_ref())?;
        Ok(Response::new(ReceiverStream::new(self.accept_liveness_stream(node, request).await?)))
    }

    async fn look(&self, request: Request<proto::LookRequest>) -> Result<Response<proto::LookReply>, Status> {
        let envelope = request.get_ref().envelope.as_ref();
        let from = self.authenticate(&request, envelope)?;
        // The rollback check comes first, because rolled-back tables could report a member as removed.
        self.check_own_rollback(from)?;
        self.authorize(&request, envelope)?;

        let version = env!("CARGO_PKG_VERSION").to_owned();
        let status = self.status.borrow().clone();
        // A leader without a majority still sends heartbeats, so its own are no proof of a quorum for it.
        let follows_caller = from != self.me && status.leader.is_some_and(|leader| leader.0 == from);
        let quorum = status.quorum && !follows_caller;
        Ok(Response::new(proto::LookReply { at_ms: clock::now().0, version, quorum }))
    }

    async fn append(
        &self,
        request: Request<proto::AppendRequest>,
    ) -> Result<Response<proto::AppendReply>, Status> {
        self.authorize_for_raft(&request, request.get_ref().envelope.as_ref())?;

        let request = request.into_inner();
        let proto::AppendRequest { beat_ms, pause_ms, commit_delay_ms, lacks_quorum, .. } = request;
        let committed = request.committed.as_ref().map_or(0, |id| id.index);
        let from = request.envelope.as_ref().map_or(0, |envelope| envelope.from);
        let rpc = append_request(request)?;
        self.check_log_divergence(from, rpc.vote, rpc.prev_log_id.as_ref(), &rpc.entries).await?;

        use proto::append_reply::Result as Kind;
        let beat_before_ms = self.timing.heartbeat.beat_ms();
        let (kind, vote) = match self.raft.append_entries(rpc).await.map_err(unavailable)? {
            Ok(_) => (Kind::Success, None),
            Err(AppendError::Conflict { .. }) => (Kind::Conflict, None),
            Err(AppendError::HigherVote(vote)) => (Kind::HigherVote, Some(vote)),
        };

        let mut is_settled = false;
        if kind != Kind::HigherVote {
            let beat_now_ms = self.timing.heartbeat.beat_ms();
            self.timing.heartbeat.set(followed_beat_ms(beat_ms, beat_before_ms, beat_now_ms));
            self.timing.record_commit_delay(commit_delay_ms);

            let applied = self.status.borrow().applied;
            let mut health = self.net.health();
            health.handle_commit_index(committed, applied, clock::monotonic_millis());
            is_settled = health.handle_leader_message(pause_ms, clock::monotonic_millis());
            self.leader_contact.record(from, health.announced_pause_ms(), lacks_quorum);
        }

        Ok(Response::new(proto::AppendReply {
            result: kind.into(),
            matching: None,
            vote: vote.as_ref().map(wire::vote),
            fsync_us: self.timing.own_measurements().fsync_us,
            at_ms: clock::now().0,
            is_settled,
            latest_write_us: self.timing.latest_write_us(),
        }))
    }

    async fn vote(&self, request: Request<proto::VoteRequest>) -> Result<Response<proto::VoteReply>, Status> {
        self.authorize_for_raft(&request, request.get_ref().envelope.as_ref())?;
        let reply = self.raft.vote(self.vote_request(request.get_ref())?).await.map_err(unavailable)?;
        Ok(Response::new(vote_reply(&reply, &self.timing)))
    }

    async fn pre_vote(
        &self,
        request: Request<proto::VoteRequest>,
    ) -> Result<Response<proto::VoteReply>, Status> {
        self.authorize_for_raft(&request, request.get_ref().envelope.as_ref())?;
        let reply = self.raft.pre_vote(self.vote_request(request.get_ref())?).await.map_err(unavailable)?;
        Ok(Response::new(vote_reply(&reply, &self.timing)))
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<proto::SnapshotPart>>,
    ) -> Result<Response<proto::SnapshotReply>, Status> {
        let (metadata, extensions, mut parts) = request.into_parts();
        let first = parts.message().await?.and_then(|part| part.part);
        let Some(Part::Head(head)) = first else { return Err(missing_field("a head")) };
        self.authorize_for_raft(&Request::from_parts(metadata, extensions, ()), head.envelope.as_ref())?;

        let vote = head.vote.as_ref().map(wire::to_vote).ok_or_else(|| missing_field("a vote"))?;
        let from = head.envelope.as_ref().map_or(0, |envelope| envelope.from);
        let meta = SnapshotMeta {
            last_log_id: head.last.as_ref().map(wire::to_log_id),
            last_membership: wire::to_stored_membership(head.membership.unwrap_or_default())
                .map_err(unavailable)?,
        };
        self.check_log_divergence(from, vote, meta.last_log_id.as_ref(), &[]).await?;

        let store = self.store.clone();
        let incoming = self.incoming_snapshot.clone();
        let staging = run_blocking(move || SnapshotStaging::resume(&store, &incoming, &head.id, head.rows))
            .await
            .map_err(unavailable)?;
        let staged = self.receive_snapshot(parts, staging).await?;
        self.check_snapshot_divergence(from, vote, meta.last_log_id, staged.family_number()).await?;

        let snapshot = openraft::Snapshot { meta, snapshot: SnapshotPayload::Staged(staged) };
        let reply = self.raft.install_full_snapshot(vote, snapshot).await.map_err(unavailable)?;
        self.net.health().set_snapshot_percent(None, clock::monotonic_millis());
        Ok(Response::new(proto::SnapshotReply { vote: Some(wire::vote(&reply.vote)) }))
    }

    async fn staged(
        &self,
        request: Request<proto::StagedRequest>,
    ) -> Result<Response<proto::StagedReply>, Status> {
        self.authorize_for_raft(&request, request.get_ref().envelope.as_ref())?;
        let rows = self.incoming_snapshot.staged_rows(&request.get_ref().id).map_err(unavailable)?;

        // A resumed snapshot had enough space when it began. A new one needs twice the sender's size, because rows are
        // less compressed on arrival.
        let bytes = if rows == 0 { request.get_ref().octets.saturating_mul(2) } else { 0 };
        let space_check = self.space_check.clone();
        run_blocking(move || space_check.check(bytes)).await.map_err(unavailable)?;

        Ok(Response::new(proto::StagedReply { rows }))
    }

    async fn transfer_leader(
        &self,
        request: Request<proto::TransferRequest>,
    ) -> Result<Response<proto::TransferReply>, Status> {
        self.authorize_for_raft(&request, request.get_ref().envelope.as_ref())?;

        let request = request.into_inner();
        let from = request.from.as_ref().map(wire::to_vote).ok_or_else(|| missing_field("a vote"))?;
        let last = request.last.as_ref().map(wire::to_log_id);
        if request.to == self.me {
            self.net.health().handle_transfer(&request.reason, clock::monotonic_millis());
        }

        let rpc = TransferLeaderRequest::<TypeConfig>::new(from, request.to, last);
        // openraft waits here for the log to catch up, with a timeout that must be scaled.
        let result = self.timing.heartbeat.scope(self.raft.handle_transfer_leader(rpc)).await;
        match result.map_err(unavailable)? {
            Ok(()) => Ok(Response::new(proto::TransferReply {})),
            Err(refused) => Err(Status::aborted(refused.to_string())),
        }
    }

    async fn cluster_key(
        &self,
        request: Request<proto::ClusterKeyRequest>,
    ) -> Result<Response<proto::ClusterKeyReply>, Status> {
        let member = self.authorize_by_key(&request, request.get_ref().envelope.as_ref())?;
        self.cluster_key_for(&member, request.get_ref().generation).map(Response::new)
    }

    async fn let_lead(
        &self,
        request: Request<proto::LetLeadRequest>,
    ) -> Result<Response<proto::LetLeadReply>, Status> {
        self.authorize_for_raft(&request, request.get_ref().envelope.as_ref())?;
        self.authorize_by_key(&request, request.get_ref().envelope.as_ref())?;
        transfer_leader::handle_request(&self.raft, self.me, request.get_ref().to).await.map(Response::new)
    }

    async fn release_part(
        &self,
        request: Request<proto::ReleasePartRequest>,
    ) -> Result<Response<proto::ReleasePartReply>, Status> {
        self.authorize(&request, request.get_ref().envelope.as_ref())?;

        let part = request.into_inner();
        let releases = self.releases.clone();
        let data = run_blocking(move || releases.read(&part.sha256, part.offset, part.length)).await;
        Ok(Response::new(proto::ReleasePartReply { data: data.map_err(unavailable)?.into() }))
    }

    async fn recent_log(
        &self,
        request: Request<proto::RecentLogRequest>,
    ) -> Result<Response<proto::RecentLogReply>, Status> {
        self.authorize_by_key(&request, request.get_ref().envelope.as_ref())?;
        Ok(Response::new(proto::RecentLogReply { lines: crate::recent_log::last_lines() }))
    }

    async fn learn(
        &self,
        request: Request<proto::LearnRequest>,
    ) -> Result<Response<proto::LearnReply>, Status> {
        self.authorize(&request, request.get_ref().envelope.as_ref())?;
        self.learn_queue.call(request.into_inner()).await.map(Response::new)
    }

    async fn diagnose(
        &self,
        request: Request<proto::DiagnoseRequest>,
    ) -> Result<Response<proto::DiagnoseReply>, Status> {
        self.authorize(&request, request.get_ref().envelope.as_ref())?;
        self.diagnose_queue.call(request.into_inner()).await.map(Response::new)
    }

    async fn show(&self, request: Request<proto::ShowRequest>) -> Result<Response<proto::ShowReply>, Status> {
        self.authorize(&request, request.get_ref().envelope.as_ref())?;
        self.render_queue.call(request.into_inner()).await.map(Response::new)
    }

    async fn propose(
        &self,
        request: Request<proto::ProposeRequest>,
    ) -> Result<Response<proto::ProposeReply>, Status> {
        self.authorize_for_raft(&request, request.get_ref().envelope.as_ref())?;
        self.authorize_by_key(&request, request.get_ref().envelope.as_ref())?;

        let command =
            stamp_leader_time(&request.into_inner().command, self.timing.cluster_time(NodeId(self.me)));
        let result = match self.raft.client_write(Proposal(command)).await {
            Ok(written) => {
                let outcome = prost::Message::encode_to_vec(&written.data.0);
                propose_reply::Result::Outcome(outcome.into())
            }
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
                propose_reply::Result::Leader(to.leader_id.filter(|leader| *leader != self.me).unwrap_or(0))
            }
            // Raft may have replicated the command before it failed.
            Err(unknown) => return Err(Status::aborted(unknown.to_string())),
        };
        Ok(Response::new(proto::ProposeReply { result: Some(result) }))
    }
}

fn append_request(request: proto::AppendRequest) -> Result<AppendEntriesRequest<TypeConfig>, Status> {
    let entries = request.entries.into_iter().map(wire::to_entry).collect::<Result<Vec<_>, _>>();
    Ok(AppendEntriesRequest {
        vote: request.vote.as_ref().map(wire::to_vote).ok_or_else(|| missing_field("a vote"))?,
        prev_log_id: request.previous.as_ref().map(wire::to_log_id),
        entries: entries.map_err(|reason| Status::invalid_argument(reason.to_string()))?,
        leader_commit: request.committed.as_ref().map(wire::to_log_id),
    })
}

fn vote_reply(reply: &openraft::raft::VoteResponse<TypeConfig>, timing: &RaftTiming) -> proto::VoteReply {
    proto::VoteReply {
        vote: Some(wire::vote(&reply.vote)),
        granted: reply.vote_granted,
        last: reply.last_log_id.as_ref().map(wire::log_id),
        latest_write_us: timing.latest_write_us(),
    }
}
