//! gRPC client for calls to other members, over mutual TLS.
//!
//! Each peer gets a separate connection for each [`TrafficClass`], so that a large batch never delays a
//! heartbeat.
//!
//! Invariant: nothing is sent to a peer whose certificate does not carry the expected node id.

mod connect;
mod health;
mod peer;
mod probe;
mod probe_failure;
mod recent_log;
mod release;

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use openraft::RaftNetworkFactory;
use parking_lot::Mutex;
use quire_coordinator::health::NodeHealth;
use quire_coordinator::store::rows;
use quire_proto::cluster as proto;
use quire_proto::cluster::raft_client::RaftClient;
use quire_proto::id::NodeId;
use quire_proto::store::Member;
use tokio::sync::broadcast;
use tonic::transport::Channel;
use tonic::{Status, Streaming};
use zeroize::Zeroizing;

use super::collector_queue;
use super::members::AddressOverrides;
use super::peer_service::PeerService;
use crate::pki::cluster_key::KeyBytes;
use crate::raft::snapshot::OutgoingSnapshot;
use crate::raft::timing::RaftTiming;
use crate::raft::{Raft, RaftPeer, TypeConfig, end_of_log};
use crate::storage::db::NodeDb;
use crate::tls::Connector;

use connect::CONNECT_TIMEOUT;
pub(crate) use connect::{channel_over, dial, endpoint, is_handshake_interrupted};
pub(super) use health::padding;
pub(crate) use peer::PeerClient;
pub(crate) use probe::is_removed_error;
pub use probe::{MemberProbe, MemberProbeResult};
pub(crate) use probe_failure::OTHER_INCARNATION;
pub use probe_failure::ProbeFailure;

/// Size limit of a gRPC message. One carries 1 MiB of entries, or a single larger entry of up to
/// `MAX_PROPOSAL_BYTES`.
pub(crate) const MAX_MESSAGE_BYTES: usize = 16 << 20;

/// Timeout for a call of another member's [`PeerService`].
const SERVICE_TIMEOUT: Duration = Duration::from_secs(3);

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
    /// 16 random bytes that identify this process.
    pub(crate) session: Bytes,
    /// How often a node was started on this data directory.
    pub(crate) boot: u64,
    /// The address that this node advertises.
    pub(crate) address: String,
    /// The incarnation that messages to this node must carry.
    pub(crate) incarnation: Bytes,
}

/// What a process adds to its introduction until it is admitted, as in an `AttendRequest`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CloneSigns {
    pub(crate) may_be_clone: bool,
    pub(crate) was_duplicate: bool,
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
    /// Raft's runtime. It drives every connection, whichever task uses it first.
    runtime: tokio::runtime::Handle,
    address_overrides: AddressOverrides,
    health: Mutex<NodeHealth>,
    service: OnceLock<Box<dyn PeerService>>,
    /// Announces each peer whose liveness stream must be reopened.
    redials: broadcast::Sender<u64>,
}

/// The name that a node's certificate carries for TLS.
pub(crate) fn server_name(node: u64) -> String {
    format!("node-{node}.quire")
}

/// The URI in a node's certificate, which names its cluster and its id.
pub(crate) fn node_uri(cluster_id: &[u8], node: u64) -> String {
    format!("quire://{}/node/{node}", data_encoding::HEXLOWER.encode(cluster_id))
}

impl RpcClient {
    /// Requests carry the heartbeat interval of `timing`, and their round trips are recorded there.
    pub(crate) fn new(
        me: u64,
        cluster_id: Bytes,
        connector: Connector,
        store: NodeDb,
        outgoing_snapshot: OutgoingSnapshot,
        introduction: Introduction,
        timing: RaftTiming,
    ) -> Self {
        let inner = Inner {
            me,
            cluster_id,
            connector,
            store,
            outgoing_snapshot,
            introduction,
            timing,
            channels: Mutex::default(),
            runtime: tokio::runtime::Handle::current(),
            address_overrides: AddressOverrides::default(),
            health: Mutex::default(),
            service: OnceLock::new(),
            redials: broadcast::Sender::new(64),
        };
        RpcClient(Arc::new(inner))
    }

    pub(crate) fn timing(&self) -> &RaftTiming {
        &self.0.timing
    }

    /// The member's row in this node's tables.
    fn member_row(&self, node: u64) -> Option<Member> {
        rows::member(&self.0.store.view().ok()?, NodeId(node)).ok()?
    }

    /// A node's name for the log, or its id if this node's tables do not have it.
    pub(crate) fn name_of(&self, node: u64) -> String {
        self.member_row(node).map_or_else(|| format!("node {node}"), |member| member.name)
    }

    /// The member's row, with the address that was last reported for it.
    pub(super) fn member(&self, node: u64) -> Option<Member> {
        self.member_row(node).map(|row| self.0.address_overrides.resolve(row))
    }

    /// Records a member's address, as reported by the member itself (`is_self_reported`) or by another.
    pub(crate) fn note_address(&self, node: u64, address: &str, is_self_reported: bool) {
        if let Some(row) = self.member_row(node) {
            self.0.address_overrides.record(&row, address, is_self_reported);
        }
    }

    /// The members that reported another address than the tables hold, with that address.
    pub(crate) fn moved_members(&self) -> HashMap<u64, String> {
        self.0.address_overrides.self_reported()
    }

    fn channel(&self, node: u64, class: TrafficClass, fallback_address: &str) -> Channel {
        let mut channels = self.0.channels.lock();
        let channel = channels.entry((node, class)).or_insert_with(|| {
            let _runtime = self.0.runtime.enter();
            // Weak, because the channel lives in `self`: a cycle would keep the database open forever.
            let weak = Arc::downgrade(&self.0);
            let fallback_address = fallback_address.to_owned();
            endpoint().connect_with_connector_lazy(tower::service_fn(move |_| {
                // The future must not hold the client: after a cancelled request, the channel keeps it without polling it.
                let connecting =
                    weak.upgrade().map(RpcClient).map(|net| net.connect(node, class, &fallback_address));
                async move { connecting.ok_or_else(|| io::Error::other("this node is stopping"))?.await }
            }))
        });
        channel.clone()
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

    fn peer_client(&self, target: u64, peer: &RaftPeer, class: TrafficClass) -> PeerClient {
        PeerClient::new(self.clone(), target, peer.clone(), class)
    }

    fn peer(&self, target: u64, fallback: Option<RaftPeer>) -> Option<RaftPeer> {
        let member = self.member(target);
        member
            .map(|member| RaftPeer { address: member.address, incarnation: member.incarnation })
            .or(fallback)
    }

    /// A client for a member. `fallback` is used for a peer that is in Raft's membership, but not yet in the tables.
    pub(crate) fn client_for(
        &self,
        target: u64,
        fallback: Option<RaftPeer>,
        class: TrafficClass,
    ) -> Result<PeerClient, Status> {
        let peer = self.peer(target, fallback);
        let peer = peer.ok_or_else(|| Status::unavailable(format!("node {target} is not known here")))?;
        Ok(self.peer_client(target, &peer, class))
    }

    /// Makes all later calls use new connections, after certificates or CAs have changed. Calls in progress finish on
    /// the old ones.
    pub(crate) fn reconnect(&self) {
        self.0.channels.lock().clear();
    }

    /// Asks `target`, a member, for a generation of the cluster key.
    pub(crate) async fn fetch_cluster_key(&self, target: u64, generation: u64) -> Result<KeyBytes, Status> {
        let peer = self.client_for(target, None, TrafficClass::Proposals)?;
        let request = proto::ClusterKeyRequest { envelope: peer.envelope(), generation };
        let reply = peer.client().cluster_key(request).await?.into_inner();

        let bytes = <[u8; 32]>::try_from(reply.key.as_ref());
        bytes
            .map(Zeroizing::new)
            .map_err(|_| Status::internal("the received cluster key has the wrong length"))
    }

    /// Sends an encoded command to `target`, which should be the leader.
    pub(crate) async fn propose(
        &self,
        target: u64,
        fallback: Option<RaftPeer>,
        command: Bytes,
    ) -> Result<proto::propose_reply::Result, Status> {
        let peer = self.client_for(target, fallback, TrafficClass::Proposals)?;
        let request = proto::ProposeRequest { envelope: peer.envelope(), command };
        let reply = peer.client_for_size(request.command.len()).propose(request).await?.into_inner();
        reply.result.ok_or_else(|| Status::internal("an empty answer to a proposal"))
    }

    pub(crate) fn service(&self) -> &OnceLock<Box<dyn PeerService>> {
        &self.0.service
    }

    /// Calls the service of the member `target`.
    pub(crate) async fn call_service(
        &self,
        target: u64,
        request: proto::HintRequest,
    ) -> Result<proto::HintReply, Status> {
        let peer = self.client_for(target, None, TrafficClass::Proposals)?;
        let mut client = peer.client();
        let call = client.hint(proto::HintRequest { envelope: peer.envelope(), ..request });
        let reply = tokio::time::timeout(SERVICE_TIMEOUT, call).await;
        Ok(reply.map_err(|_| Status::deadline_exceeded("no answer"))??.into_inner())
    }

    /// Asks the member `target` to render a device's web page.
    pub(crate) async fn render_page(
        &self,
        target: u64,
        page: proto::ShowRequest,
    ) -> Result<proto::ShowReply, Status> {
        let peer = self.client_for(target, None, TrafficClass::Render)?;
        let mut client = peer.client();
        let call = client.show(proto::ShowRequest { envelope: peer.envelope(), ..page });
        let reply = tokio::time::timeout(collector_queue::RENDER_TIMEOUT, call).await;
        Ok(reply.map_err(|_| Status::deadline_exceeded("the page took too long"))??.into_inner())
    }

    /// Asks the member `target` to learn a device's meters.
    pub(crate) async fn learn(
        &self,
        target: u64,
        request: proto::LearnRequest,
    ) -> Result<proto::LearnReply, Status> {
        let peer = self.client_for(target, None, TrafficClass::Render)?;
        let request = proto::LearnRequest { envelope: peer.envelope(), ..request };
        Ok(peer.client().learn(request).await?.into_inner())
    }

    /// Asks the member `target` to diagnose addresses.
    pub(crate) async fn diagnose(
        &self,
        target: u64,
        request: proto::DiagnoseRequest,
    ) -> Result<proto::DiagnoseReply, Status> {
        let peer = self.client_for(target, None, TrafficClass::Render)?;
        let request = proto::DiagnoseRequest { envelope: peer.envelope(), ..request };
        Ok(peer.client().diagnose(request).await?.into_inner())
    }

    /// Introduces this process to `target` over a dedicated connection, whose end signals that the peer is
    /// down. A refused connection keeps its [`io::ErrorKind`].
    pub(crate) async fn open_liveness_stream(
        &self,
        target: u64,
        fallback: Option<RaftPeer>,
        signs: CloneSigns,
    ) -> io::Result<Streaming<proto::AttendReply>> {
        let peer = self.peer(target, fallback).ok_or_else(|| io::Error::other("a node not known here"))?;
        let stream = self.connect(target, TrafficClass::Heartbeat, &peer.address).await?;
        let channel = channel_over(stream).await?;

        let introduction = &self.0.introduction;
        let log_end = end_of_log(&self.0.store)?;
        let request = proto::AttendRequest {
            envelope: Some(self.envelope(target, &peer.incarnation)),
            session: introduction.session.clone(),
            boot: introduction.boot,
            last: log_end.index,
            term: log_end.term,
            address: introduction.address.clone(),
            incarnation: introduction.incarnation.clone(),
            may_be_clone: signs.may_be_clone,
            was_duplicate: signs.was_duplicate,
        };

        let call = async move { RaftClient::new(channel).attend(request).await };
        let response = tokio::time::timeout(CONNECT_TIMEOUT, call).await;
        let response = response.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?;
        Ok(response.map_err(io::Error::other)?.into_inner())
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

/// A node's entry in Raft's current membership.
pub(crate) fn known_peer(raft: &Raft, node: u64) -> Option<RaftPeer> {
    use openraft::async_runtime::watch::WatchReceiver;
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    metrics.membership_config.membership().get_node(&node).cloned()
}
