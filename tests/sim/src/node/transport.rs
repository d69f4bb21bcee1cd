//! openraft's network traits on the simulated network, with the timeouts of the node's
//! `cluster::rpc::client`.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use parking_lot::Mutex;
use quire_coordinator::health::{HeartbeatContent, NodeHealth};
use quire_coordinator::store::rows;
use quire_proto::id::NodeId;

use super::compaction::{SimCompaction, last_index};
use super::raft::{SimPeer, SimVote, Types};
use super::state_machine::SnapshotTables;
use super::timing::SimTiming;
use super::{SimNode, peer_of};
use crate::disk::SimDisk;
use crate::net::{LeaderTiming, NoReply, SimEnvelope, SimNetwork, SimReply, SimRequest};
use crate::runtime::{
    beat_ms, chance, monotonic, monotonic_ms, pick, scale_to_heartbeat, sleep_ms, spawn, timeout,
};

/// Timeout for a batch of entries, which waits for the peer's disk. The same as in the node.
const APPEND_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest random delay of a snapshot transfer.
const SLOW_SNAPSHOT_MS: u64 = 8_000;

type RpcResult<T> = Result<T, RPCError<Types>>;

/// Creates connections to peers.
#[derive(Clone)]
pub struct SimRpcClient {
    /// The calling machine.
    pub machine: usize,
    /// The calling node.
    pub me: u64,
    pub net: SimNetwork,
    /// Holds the members table, with the peers' addresses.
    pub disk: SimDisk,
    /// Records the latency of replies.
    pub timing: SimTiming,
    /// Records which part of the log each follower still needs.
    pub compaction: SimCompaction,
    /// Knows the path to each peer, and whether this node has resigned.
    pub health: Arc<Mutex<NodeHealth>>,
}

impl SimNode {
    /// The client with which this node calls its peers.
    #[must_use]
    pub fn rpc_client(&self) -> SimRpcClient {
        let setup = &self.setup;
        SimRpcClient {
            machine: setup.machine,
            me: setup.me,
            net: self.net.clone(),
            disk: setup.disk.clone(),
            timing: self.timing.clone(),
            compaction: self.compaction.clone(),
            health: Arc::clone(&self.health),
        }
    }

    /// A node's entry in Raft's membership.
    #[must_use]
    pub fn known_peer(&self, node: u64) -> Option<SimPeer> {
        self.raft.metrics().borrow_watched().membership_config.membership().get_node(&node).cloned()
    }
}

impl SimRpcClient {
    /// A node's address from the members table, or else `known`, the one from Raft's membership.
    #[must_use]
    pub fn peer(&self, node: u64, known: Option<SimPeer>) -> Option<SimPeer> {
        let row = self.disk.inspect(|image| rows::member(&image.tables, NodeId(node)).ok().flatten());
        row.as_ref().and_then(peer_of).or(known)
    }

    /// Sends a request to a node, through a relay if the health task has chosen one.
    pub async fn call(
        &self,
        node: u64,
        known: Option<SimPeer>,
        request: SimRequest,
    ) -> Result<SimReply, NoReply> {
        // Simulated liveness streams are never relayed.
        let via = if matches!(request, SimRequest::Attend(..)) {
            None
        } else {
            self.health.lock().paths.relay_to(NodeId(node))
        };
        self.call_via(node, via, known, request).await
    }

    /// Sends a request through the relay `via`, or directly.
    pub async fn call_via(
        &self,
        node: u64,
        via: Option<NodeId>,
        known: Option<SimPeer>,
        request: SimRequest,
    ) -> Result<SimReply, NoReply> {
        let via = match via {
            Some(relay) => Some(self.peer(relay.0, None).ok_or(NoReply::Lost)?.machine),
            None => None,
        };
        let Some(peer) = self.peer(node, known) else { return Err(NoReply::Refused) };

        let envelope = SimEnvelope { from: self.me, to: node, incarnation: peer.incarnation, via };
        self.net.call(self.machine, peer.machine, envelope, request).await
    }
}

impl RaftNetworkFactory<Types> for SimRpcClient {
    type Network = SimConnection;

    async fn new_client(&mut self, target: u64, peer: &SimPeer) -> SimConnection {
        SimConnection { client: self.clone(), target, peer: peer.clone(), is_for_heartbeats: false }
    }

    async fn new_heartbeat_client(&mut self, target: u64, peer: &SimPeer) -> SimConnection {
        SimConnection { client: self.clone(), target, peer: peer.clone(), is_for_heartbeats: true }
    }
}

/// The connection to one peer.
pub struct SimConnection {
    client: SimRpcClient,
    target: u64,
    peer: SimPeer,
    is_for_heartbeats: bool,
}

fn unexpected_reply(reply: &SimReply) -> RPCError<Types> {
    match reply {
        // `Unreachable` makes Raft wait before it retries.
        SimReply::Refused(reason) => RPCError::Unreachable(Unreachable::from_string(reason.clone())),
        _ => RPCError::Network(NetworkError::from_string("an answer to another question")),
    }
}

impl SimConnection {
    /// Calls the peer with a timeout. With `measured`, a reply that is too late for Raft still counts for
    /// heartbeat tuning.
    async fn timed_call(
        &self,
        action: RPCTypes,
        limit: Duration,
        request: SimRequest,
        measured: bool,
    ) -> RpcResult<SimReply> {
        if self.client.health.lock().has_resigned(monotonic_ms()) {
            return Err(RPCError::Unreachable(Unreachable::from_string("resigned")));
        }

        let client = self.client.clone();
        let target = self.target;
        let peer = self.peer.clone();
        let sent_at = monotonic();
        let exchange = async move {
            let mut call = std::pin::pin!(client.call(target, Some(peer), request));
            let reply = match timeout(limit, &mut call).await {
                Ok(reply) => reply,
                Err(_) => {
                    if measured {
                        client.timing.record_timeout(target, limit);
                    }
                    call.await
                }
            };

            if measured && let Ok(SimReply::Append(_, reported) | SimReply::Vote(_, reported)) = &reply {
                client.timing.record_reply(target, sent_at, *reported);
            }
            reply
        };

        // A measured call runs in its own task, so that it outlives the timeout below.
        let exchange: BoxFuture<'static, Result<SimReply, NoReply>> = if measured {
            spawn(exchange).map(|reply| reply.unwrap_or(Err(NoReply::Lost))).boxed()
        } else {
            exchange.boxed()
        };

        match timeout(limit, exchange).await {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(NoReply::Refused)) => Err(RPCError::Unreachable(Unreachable::from_string("refused"))),
            Ok(Err(NoReply::Lost)) => Err(RPCError::Unreachable(Unreachable::from_string("lost"))),
            Err(_) => Err(RPCError::Timeout(Timeout {
                action,
                id: self.client.me,
                target: self.target,
                timeout: limit,
            })),
        }
    }
}

impl RaftNetworkV2<Types> for SimConnection {
    type SnapshotData = SnapshotTables;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> RpcResult<AppendResult<Types>> {
        let is_heartbeat = rpc.entries.is_empty();
        let last_id = rpc.entries.last().map(|entry| entry.log_id).or(rpc.prev_log_id);
        let last = last_id.map_or(0, |id| id.index);
        let committed = rpc.leader_commit.map_or(0, |id| id.index);

        let peer = NodeId(self.target);
        let sent_at = monotonic_ms();
        let pause_ms = self.client.health.lock().heartbeat_pause_ms(peer);
        let content =
            HeartbeatContent { term: rpc.vote.leader_id.term, committed: committed.min(last), pause_ms };
        if self.is_for_heartbeats && self.client.health.lock().may_skip_heartbeat(peer, content, sent_at) {
            return Ok(Ok(rpc.prev_log_id));
        }

        let timing = &self.client.timing;
        let limit = if is_heartbeat {
            scale_to_heartbeat(option.hard_ttl())
        } else {
            APPEND_TIMEOUT + timing.append_delay(self.target)
        };
        let leader_timing =
            LeaderTiming { beat_ms: beat_ms(), pause_ms, commit_delay_ms: timing.commit_delay_ms() };
        let request = SimRequest::Append(rpc, leader_timing);

        match self.timed_call(RPCTypes::AppendEntries, limit, request, is_heartbeat).await? {
            SimReply::Append(reply, reported) => {
                if reply.is_ok() {
                    self.client.compaction.record_ack(self.target, last, committed);
                    self.client.health.lock().handle_accepted(peer, content, sent_at, reported.is_settled);
                }
                Ok(reply)
            }
            other => Err(unexpected_reply(&other)),
        }
    }

    async fn vote(&mut self, rpc: VoteRequest<Types>, option: RPCOption) -> RpcResult<VoteResponse<Types>> {
        let limit = scale_to_heartbeat(option.soft_ttl());
        match self.timed_call(RPCTypes::Vote, limit, SimRequest::Vote(rpc), true).await? {
            SimReply::Vote(reply, _) => Ok(reply),
            other => Err(unexpected_reply(&other)),
        }
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<Types>> {
        let limit = scale_to_heartbeat(option.soft_ttl());
        match self.timed_call(RPCTypes::Vote, limit, SimRequest::PreVote(rpc), true).await? {
            SimReply::Vote(reply, _) => Ok(reply),
            other => Err(unexpected_reply(&other)),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: SimVote,
        snapshot: openraft::type_config::alias::SnapshotOf<Types, SnapshotTables>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let last = last_index(&snapshot);
        self.client.compaction.begin_transfer(self.target, vote, last);

        let call = async {
            // Some transfers take so long that the log grows by more than it normally retains.
            if chance(300) {
                sleep_ms(pick(0..SLOW_SNAPSHOT_MS)).await;
            }
            let request = SimRequest::Snapshot(vote, snapshot.meta, snapshot.snapshot);
            self.client.call(self.target, Some(self.peer.clone()), request).await
        };
        let reply = tokio::select! {
            biased;
            closed = cancel => return Err(StreamingError::Closed(closed)),
            reply = call => reply,
        };

        match reply {
            Ok(SimReply::Snapshot(follower_vote)) => {
                self.client.compaction.finish_transfer(self.target, vote, last);
                Ok(SnapshotResponse::new(follower_vote))
            }
            Ok(other) => Err(unexpected_reply(&other).into()),
            Err(_) => Err(StreamingError::Unreachable(Unreachable::from_string("lost"))),
        }
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<Types>> {
        let limit = scale_to_heartbeat(option.soft_ttl());
        match self.timed_call(RPCTypes::TransferLeader, limit, SimRequest::Transfer(rpc), false).await? {
            SimReply::Done => Ok(Ok(())),
            other => Err(unexpected_reply(&other)),
        }
    }
}
