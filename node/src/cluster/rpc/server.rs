//! The listener between nodes: Raft's service for members, the door alone for those who show no certificate.
//!
//! Every message of Raft's service is admitted before Raft sees it: the right cluster, meant for this
//! node in this incarnation, from the node that the certificate names, which is still a member.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::serve::Listener as _;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::try_join;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, TransferLeaderRequest, VoteRequest};
use quire_coordinator::raft::rotation;
use quire_coordinator::store::rows;
use quire_proto::cluster as proto;
use quire_proto::cluster::raft_server::{Raft as Service, RaftServer};
use quire_proto::cluster::{door_server::DoorServer, propose_reply, snapshot_part::Part};
use quire_proto::id::NodeId;
use quire_proto::store::Member;
use quire_web::{Entrance, Guest, Places};
use rustls_pki_types::CertificateDer;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::client::{MESSAGE_OCTETS, Net, node_uri};
use super::members::{Roll, broken};
use super::remote_render::Door;
use crate::clock;
use crate::cluster::admission::Admission;
use crate::cluster::admission::incarnations::Register;
use crate::cluster::lifecycle::join::Doorkeeper;
use crate::cluster::pki::cluster_key::Keys;
use crate::cluster::raft::propose::led;
use crate::cluster::raft::snapshot::{Copy, Gate, Staged, Staging};
use crate::cluster::raft::status::Standing;
use crate::cluster::raft::timing::Timing;
use crate::cluster::raft::{Proposal, Raft, SnapshotMeta, Types, away};
use crate::cluster::raft::{transfer_leader, wire};
use crate::cluster::storage::db::Store;
use crate::cluster::storage::disk_space::Headroom;
use crate::tls::{self, Acceptor, Trust};

/// Connections that have shown no certificate, or not yet: of a hostile one TLS, one question and [`DOOR_WINDOW`] take
/// 150 KiB, so 38 MiB altogether. A newcomer takes the place of the oldest.
pub(crate) const STRANGERS: usize = 256;
/// Connections that have: at most seven a member, so that 1,000 members fit.
const MEMBERS: usize = 8192;
/// What a stranger may send before it is read.
const DOOR_WINDOW: u32 = 64 << 10;
/// Requests under way on one connection: a member has its log, its pulse, its proposals and pages on one each.
const REQUESTS: u32 = 256;
/// What a node that wants to join says: two certificate requests and some names.
const JOIN_OCTETS: usize = 16 << 10;
/// Nobody may hold a handshake longer.
const HANDSHAKE: Duration = Duration::from_secs(5);
/// A snapshot stream that brings nothing for this long is given up, and its place is free.
const SNAPSHOT_PART: Duration = Duration::from_secs(30);

/// When the leader last spoke to us; what a follower knows of the quorum.
#[derive(Clone, Default)]
pub(crate) struct LastWord(Arc<Mutex<Option<(Instant, u64)>>>);

impl LastWord {
    fn now(&self, from: u64) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((clock::steady(), from));
    }

    /// When, if ever.
    pub(crate) fn at(&self) -> Option<Instant> {
        self.by().map(|(at, _)| at)
    }

    /// When and by whom, if ever.
    pub(crate) fn by(&self) -> Option<(Instant, u64)> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How long ago, if ever.
    pub(crate) fn elapsed(&self) -> Option<Duration> {
        self.at().map(|at| clock::steady().saturating_duration_since(at))
    }
}

/// Answers members.
pub(crate) struct Members {
    pub(crate) me: u64,
    pub(crate) cluster_id: Bytes,
    pub(crate) incarnation: Bytes,
    pub(crate) store: Store,
    pub(crate) roll: Roll,
    pub(crate) raft: Raft,
    /// Told where members are.
    pub(crate) net: Net,
    pub(crate) gate: Gate,
    pub(crate) headroom: Headroom,
    pub(crate) last_word: LastWord,
    /// True from when this process stops.
    pub(crate) leaving: watch::Receiver<bool>,
    /// Whether this process may take part itself.
    pub(crate) admission: watch::Sender<Admission>,
    /// Who others are.
    pub(crate) register: Register,
    /// Where pages that they want shown are taken.
    pub(crate) door: Door,
    /// The pace that the leader sets, and what is measured here.
    pub(crate) timing: Timing,
    /// For members that lack one.
    pub(crate) keys: Keys,
    /// Whose certificates count now; that of a connection may be of before.
    pub(crate) trust: Arc<Trust>,
    /// Whether this node has a quorum.
    pub(crate) standing: watch::Receiver<Standing>,
}

fn absent(what: &str) -> Status {
    Status::invalid_argument(format!("the request lacks {what}"))
}

/// Whether the certificate shown is for the public key that the member is known by.
pub(crate) fn shows_its_key(certificates: &[CertificateDer<'_>], member: &Member) -> bool {
    let shown = certificates.first().and_then(|leaf| tls::said_of(leaf)).map(|(said, _)| said.public_key);
    let same = |der: &[u8]| tls::said_of(der).map(|(said, _)| said.public_key) == shown;
    shown.is_some() && rotation::is_known(member, same)
}

impl Members {
    /// Lets through who may speak, else says why not.
    fn admit<T>(&self, request: &Request<T>, envelope: Option<&proto::Envelope>) -> Result<(), Status> {
        let from = self.identify(request, envelope)?;
        if self.roll.lacks(from)? {
            return Err(Status::permission_denied(format!("node {from} is not a member any more")));
        }
        Ok(())
    }

    /// Who speaks, member or not.
    fn identify<T>(&self, request: &Request<T>, envelope: Option<&proto::Envelope>) -> Result<u64, Status> {
        let certificates = request.peer_certs().ok_or_else(|| Status::unauthenticated("no certificate"))?;
        let leaf = certificates.first().ok_or_else(|| Status::unauthenticated("no certificate"))?;
        if !self.trust.vouches(&certificates, clock::now()) {
            return Err(Status::unauthenticated("the certificate is of a CA that counts no longer"));
        }
        let uri = tls::uri_of(leaf).ok_or_else(|| Status::unauthenticated("a certificate without a node"))?;
        self.check(&uri, envelope)
    }

    /// As [`Members::admit`], and it shows the public key that the others know it by: with the CA's key alone nobody can
    /// say that he is another member.
    fn admit_known<T>(
        &self,
        request: &Request<T>,
        envelope: Option<&proto::Envelope>,
    ) -> Result<Member, Status> {
        self.admit(request, envelope)?;
        let from = envelope.map_or(0, |envelope| envelope.from);
        let view = self.store.view().map_err(broken)?;
        // Of one that our tables have not reached yet nobody here can say whether it is he; another member can, or this
        // one soon. A number above ours costs a thief of the CA's key nothing to write into a certificate.
        let member = rows::member(&view, NodeId(from)).map_err(broken)?;
        let member = member.ok_or_else(|| Status::unavailable("this node does not know you yet"))?;
        if !shows_its_key(&request.peer_certs().unwrap_or_default(), &member) {
            return Err(Status::permission_denied(format!("node {from} is known by another certificate")));
        }
        Ok(member)
    }

    /// A generation of the cluster key that the tables name: who was removed before it was begun is no member there.
    fn key_for(&self, member: &Member, generation: u64) -> Result<proto::ClusterKeyReply, Status> {
        if member.certificate_der.is_empty() {
            return Err(Status::unavailable("your certificate is not known here yet"));
        }
        let row = rotation::row(&self.store.view().map_err(broken)?).map_err(broken)?;
        let wanted = rotation::wanted(&row).into_iter().find(|(number, _)| *number == generation);
        let here = wanted.filter(|(_, hash)| self.keys.has(generation, hash));
        match here.and_then(|_| self.keys.key(generation)) {
            Some(key) => Ok(proto::ClusterKeyReply { key: Bytes::copy_from_slice(key.as_slice()) }),
            None => Err(Status::unavailable("it does not have that key")),
        }
    }

    /// As [`Members::admit`], for what changes Raft's state: not before this process may take part.
    fn admit_to_raft<T>(
        &self,
        request: &Request<T>,
        envelope: Option<&proto::Envelope>,
    ) -> Result<(), Status> {
        self.admit(request, envelope)?;
        match *self.admission.borrow() {
            Admission::Open => Ok(()),
            Admission::Waiting | Admission::Shut(_) => {
                Err(Status::unavailable("this process is not yet known to other members"))
            }
        }
    }

    fn check(&self, uri: &str, envelope: Option<&proto::Envelope>) -> Result<u64, Status> {
        let envelope = envelope.ok_or_else(|| absent("an envelope"))?;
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
            return Err(Status::failed_precondition(format!("node {} has another incarnation", self.me)));
        }
        if envelope.wire_version > quire_proto::WIRE_VERSION {
            return Err(Status::failed_precondition("the sender speaks a later version: upgrade this node"));
        }
        Ok(envelope.from)
    }

    async fn receive(
        &self,
        mut parts: Streaming<proto::SnapshotPart>,
        staging: Staging,
    ) -> Result<Staged, Status> {
        let mut staging = staging;
        loop {
            let part = tokio::time::timeout(SNAPSHOT_PART, parts.message())
                .await
                .map_err(|_| Status::deadline_exceeded("the snapshot stands still"))??;
            match part.and_then(|part| part.part) {
                Some(Part::Rows(rows)) => {
                    let headroom = self.headroom.clone();
                    staging = away(move || {
                        headroom.admit(0)?;
                        staging.add(&rows)?;
                        Ok(staging)
                    })
                    .await
                    .map_err(broken)?;
                }
                Some(Part::End(end)) => {
                    return away(move || staging.finish(&end)).await.map_err(broken);
                }
                Some(Part::Head(_)) => {
                    return Err(Status::invalid_argument("a snapshot part that does not belong here"));
                }
                None => return Err(Status::data_loss("the snapshot ends before its end")),
            }
        }
    }
}

#[tonic::async_trait]
impl Service for Members {
    type AttendStream = ReceiverStream<Result<proto::AttendReply, Status>>;

    async fn attend(
        &self,
        request: Request<proto::AttendRequest>,
    ) -> Result<Response<Self::AttendStream>, Status> {
        let node = self.identify(&request, request.get_ref().envelope.as_ref())?;
        Ok(Response::new(ReceiverStream::new(self.receive_attendant(node, request).await?)))
    }

    async fn look(&self, request: Request<proto::LookRequest>) -> Result<Response<proto::LookReply>, Status> {
        let envelope = request.get_ref().envelope.as_ref();
        // Before it says of somebody that he was removed.
        self.check_own_past(self.identify(&request, envelope)?)?;
        self.admit(&request, envelope)?;
        let (version, quorum) = (env!("CARGO_PKG_VERSION").to_owned(), self.standing.borrow().quorum);
        Ok(Response::new(proto::LookReply { at_ms: clock::now().0, version, quorum }))
    }

    async fn append(
        &self,
        request: Request<proto::AppendRequest>,
    ) -> Result<Response<proto::AppendReply>, Status> {
        self.admit_to_raft(&request, request.get_ref().envelope.as_ref())?;
        let request = request.into_inner();
        let beat_ms = request.beat_ms;
        let from = request.envelope.as_ref().map_or(0, |envelope| envelope.from);
        let entries = request.entries.into_iter().map(wire::to_entry).collect::<Result<Vec<_>, _>>();
        let rpc = AppendEntriesRequest::<Types> {
            vote: request.vote.as_ref().map(wire::to_vote).ok_or_else(|| absent("a vote"))?,
            prev_log_id: request.previous.as_ref().map(wire::to_log_id),
            entries: entries.map_err(|reason| Status::invalid_argument(reason.to_string()))?,
            leader_commit: request.committed.as_ref().map(wire::to_log_id),
        };
        self.check_history((from, rpc.vote), rpc.prev_log_id.as_ref(), &rpc.entries).await?;
        use proto::append_reply::Result as Kind;
        let (kind, matching, vote) = match self.raft.append_entries(rpc).await.map_err(broken)? {
            AppendEntriesResponse::Success => (Kind::Success, None, None),
            AppendEntriesResponse::PartialSuccess(matching) => (Kind::Partial, matching, None),
            AppendEntriesResponse::Conflict => (Kind::Conflict, None, None),
            AppendEntriesResponse::HigherVote(vote) => (Kind::HigherVote, None, Some(vote)),
        };
        if kind != Kind::HigherVote {
            self.last_word.now(from);
            self.timing.pace.set(beat_ms);
        }
        Ok(Response::new(proto::AppendReply {
            result: kind.into(),
            matching: matching.as_ref().map(wire::log_id),
            vote: vote.as_ref().map(wire::vote),
            fsync_us: self.timing.own().fsync_us,
            at_ms: clock::now().0,
        }))
    }

    async fn vote(&self, request: Request<proto::VoteRequest>) -> Result<Response<proto::VoteReply>, Status> {
        self.admit_to_raft(&request, request.get_ref().envelope.as_ref())?;
        let reply = self.raft.vote(ballot(request.get_ref())?).await.map_err(broken)?;
        Ok(Response::new(verdict(&reply)))
    }

    async fn pre_vote(
        &self,
        request: Request<proto::VoteRequest>,
    ) -> Result<Response<proto::VoteReply>, Status> {
        self.admit_to_raft(&request, request.get_ref().envelope.as_ref())?;
        let reply = self.raft.pre_vote(ballot(request.get_ref())?).await.map_err(broken)?;
        Ok(Response::new(verdict(&reply)))
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<proto::SnapshotPart>>,
    ) -> Result<Response<proto::SnapshotReply>, Status> {
        let (metadata, extensions, mut parts) = request.into_parts();
        let first = parts.message().await?.and_then(|part| part.part);
        let Some(Part::Head(head)) = first else { return Err(absent("a head")) };
        self.admit_to_raft(&Request::from_parts(metadata, extensions, ()), head.envelope.as_ref())?;
        let vote = head.vote.as_ref().map(wire::to_vote).ok_or_else(|| absent("a vote"))?;
        let from = head.envelope.as_ref().map_or(0, |envelope| envelope.from);
        let meta = SnapshotMeta {
            last_log_id: head.last.as_ref().map(wire::to_log_id),
            last_membership: wire::to_stored_membership(head.membership.unwrap_or_default())
                .map_err(broken)?,
        };
        self.check_history((from, vote), meta.last_log_id.as_ref(), &[]).await?;
        let (store, gate) = (self.store.clone(), self.gate.clone());
        let staging =
            away(move || Staging::go_on(&store, &gate, &head.id, head.rows)).await.map_err(broken)?;
        let staged = self.receive(parts, staging).await?;
        self.check_snapshot((from, vote), meta.last_log_id, staged.family_number()).await?;
        let snapshot = openraft::Snapshot { meta, snapshot: Copy::Staged(staged) };
        let reply = self.raft.install_full_snapshot(vote, snapshot).await.map_err(broken)?;
        Ok(Response::new(proto::SnapshotReply { vote: Some(wire::vote(&reply.vote)) }))
    }

    async fn staged(
        &self,
        request: Request<proto::StagedRequest>,
    ) -> Result<Response<proto::StagedReply>, Status> {
        self.admit_to_raft(&request, request.get_ref().envelope.as_ref())?;
        let rows = self.gate.staged(&request.get_ref().id).map_err(broken)?;
        // One that is under way had room when it began. Rows arrive less compressed than they lie at the sender.
        let octets = if rows == 0 { request.get_ref().octets.saturating_mul(2) } else { 0 };
        let headroom = self.headroom.clone();
        away(move || headroom.admit(octets)).await.map_err(broken)?;
        Ok(Response::new(proto::StagedReply { rows }))
    }

    async fn transfer_leader(
        &self,
        request: Request<proto::TransferRequest>,
    ) -> Result<Response<proto::TransferReply>, Status> {
        self.admit_to_raft(&request, request.get_ref().envelope.as_ref())?;
        let request = request.into_inner();
        let from = request.from.as_ref().map(wire::to_vote).ok_or_else(|| absent("a vote"))?;
        let last = request.last.as_ref().map(wire::to_log_id);
        let rpc = TransferLeaderRequest::<Types>::new(from, request.to, last);
        // It waits for the log here, by Raft's clock.
        let taken = self.timing.pace.keep(self.raft.handle_transfer_leader(rpc)).await;
        match taken.map_err(broken)? {
            Ok(()) => Ok(Response::new(proto::TransferReply {})),
            Err(refused) => Err(Status::aborted(refused.to_string())),
        }
    }

    async fn cluster_key(
        &self,
        request: Request<proto::ClusterKeyRequest>,
    ) -> Result<Response<proto::ClusterKeyReply>, Status> {
        let member = self.admit_known(&request, request.get_ref().envelope.as_ref())?;
        self.key_for(&member, request.get_ref().generation).map(Response::new)
    }

    async fn let_lead(
        &self,
        request: Request<proto::LetLeadRequest>,
    ) -> Result<Response<proto::LetLeadReply>, Status> {
        self.admit_to_raft(&request, request.get_ref().envelope.as_ref())?;
        self.admit_known(&request, request.get_ref().envelope.as_ref())?;
        transfer_leader::answer(&self.raft, self.me, request.get_ref().to).await.map(Response::new)
    }

    async fn show(&self, request: Request<proto::ShowRequest>) -> Result<Response<proto::ShowReply>, Status> {
        self.admit(&request, request.get_ref().envelope.as_ref())?;
        self.door.show(request.into_inner()).await.map(Response::new)
    }

    async fn propose(
        &self,
        request: Request<proto::ProposeRequest>,
    ) -> Result<Response<proto::ProposeReply>, Status> {
        self.admit_to_raft(&request, request.get_ref().envelope.as_ref())?;
        self.admit_known(&request, request.get_ref().envelope.as_ref())?;
        let result = match self.raft.client_write(Proposal(led(&request.into_inner().command))).await {
            Ok(written) => {
                let outcome = prost::Message::encode_to_vec(&written.data.0);
                propose_reply::Result::Outcome(outcome.into())
            }
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
                propose_reply::Result::Leader(to.leader_id.filter(|leader| *leader != self.me).unwrap_or(0))
            }
            Err(RaftError::APIError(unknown)) => return Err(Status::aborted(unknown.to_string())),
            Err(RaftError::Fatal(fatal)) => return Err(broken(fatal)),
        };
        Ok(Response::new(proto::ProposeReply { result: Some(result) }))
    }
}

fn ballot(request: &proto::VoteRequest) -> Result<VoteRequest<Types>, Status> {
    let vote = request.vote.as_ref().map(wire::to_vote).ok_or_else(|| absent("a vote"))?;
    let mut rpc = VoteRequest::new(vote, request.last.as_ref().map(wire::to_log_id));
    rpc.leadership_transfer = request.leader_transfer;
    Ok(rpc)
}

fn verdict(reply: &openraft::raft::VoteResponse<Types>) -> proto::VoteReply {
    proto::VoteReply {
        vote: Some(wire::vote(&reply.vote)),
        granted: reply.vote_granted,
        last: reply.last_log_id.as_ref().map(wire::log_id),
    }
}

/// Serves until told to stop: Raft's service those who show a certificate, the door whoever shows none. So a stranger asks one
/// thing at a time, and cannot fill this node's memory with large messages.
pub(crate) async fn serve(
    entrance: Entrance,
    acceptor: Acceptor,
    members: Members,
    doorkeeper: Doorkeeper,
    stop: oneshot::Receiver<()>,
) {
    let ((known, members_in), (strange, strangers_in)) = (mpsc::channel(64), mpsc::channel(64));
    let stopped = stop.map(drop).shared();
    let server = tonic::transport::Server::builder()
        .http2_keepalive_interval(Some(Duration::from_secs(2)))
        .http2_keepalive_timeout(Some(Duration::from_secs(4)));
    let members = RaftServer::new(members)
        .max_decoding_message_size(MESSAGE_OCTETS)
        .max_encoding_message_size(MESSAGE_OCTETS);
    let raft = server
        .clone()
        .initial_stream_window_size(Some(4 << 20))
        .initial_connection_window_size(Some(8 << 20))
        .max_concurrent_streams(REQUESTS)
        .add_service(members)
        .serve_with_incoming_shutdown(ReceiverStream::new(members_in), stopped.clone());
    let door = server
        .initial_connection_window_size(DOOR_WINDOW)
        .max_concurrent_streams(Some(1))
        .add_service(DoorServer::new(doorkeeper).max_decoding_message_size(JOIN_OCTETS))
        .serve_with_incoming_shutdown(ReceiverStream::new(strangers_in), stopped);
    let served = tokio::select! {
        served = try_join(raft, door) => served,
        // No task of its own: however this ends, the port is free then.
        () = accept(entrance, acceptor, (known, strange)) => return,
    };
    if let Err(reason) = served {
        tracing::error!(%reason, "serve other nodes");
    }
}

type Ready = mpsc::Sender<std::io::Result<TlsStream<Guest>>>;

/// Shakes hands with whoever comes, and tells members from strangers.
async fn accept(mut entrance: Entrance, acceptor: Acceptor, (members, strangers): (Ready, Ready)) {
    let places = Places::new(MEMBERS);
    loop {
        let (guest, peer) = entrance.accept().await;
        let (acceptor, places) = (acceptor.clone(), places.clone());
        let (members, strangers) = (members.clone(), strangers.clone());
        tokio::spawn(async move {
            match tokio::time::timeout(HANDSHAKE, acceptor.accept(guest)).await {
                Ok(Ok(mut stream)) => {
                    let known = stream.get_ref().1.peer_certificates().is_some();
                    if known {
                        stream.get_mut().0.move_to(&places);
                    }
                    let ready = if known { members } else { strangers };
                    let _ = ready.send(Ok(stream)).await;
                }
                Ok(Err(reason)) => tracing::info!(%peer, %reason, "refused a connection"),
                Err(_) => tracing::info!(%peer, "a handshake took too long"),
            }
        });
    }
}
