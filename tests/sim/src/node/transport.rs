//! openraft's network traits on the simulated network, with the timeouts of the node's
//! `cluster::rpc::client`.

use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use quire_coordinator::health::{HeartbeatContent, NodeHealth};
use quire_coordinator::store::rows;
use quire_proto::id::NodeId;

use super::compaction::{SimCompaction, last_of};
use super::peer_of;
use super::raft::{SimPeer, SimVote, Types};
use super::state_machine::SnapshotTables;
use super::timing::SimTiming;
use crate::disk::SimDisk;
use crate::net::{LeaderTiming, NoReply, SimEnvelope, SimNetwork, SimReply, SimRequest};
use crate::runtime::{
    beat_ms, chance, lock, monotonic, monotonic_ms, pick, scale_to_heartbeat, sleep_ms, spawn, timeout,
};

/// Timeout for a batch of entries, which waits for the peer's disk. The same as in the node.
const APPEND_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest that a snapshot is on its way.
const SLOW_SNAPSHOT_MS: u64 = 8_000;

type RpcResult<T> = Result<T, RPCError<Types>>;

/// Creates connections to peers.
#[derive(Clone)]
pub struct SimRpcClient {
    /// From where.
    pub machine: usize,
    /// By whom.
    pub me: u64,
    /// Over what.
    pub net: SimNetwork,
    /// Where members' addresses stand.
    pub disk: SimDisk,
    /// What learns how long answers take.
    pub timing: SimTiming,
    /// What learns who needs which part of the log.
    pub volume: SimCompaction,
    /// Its paths, and whether it has resigned.
    pub health: Arc<Mutex<NodeHealth>>,
}

impl SimRpcClient {
    /// Where a node is: by the members table, else by what Raft knows.
    #[must_use]
    pub fn peer(&self, node: u64, known: Option<SimPeer>) -> Option<SimPeer> {
        let row = self.disk.inspect(|image| rows::member(&image.tables, NodeId(node)).ok().flatten());
        row.as_ref().and_then(peer_of).or(known)
    }

    /// Sends a request to a node.
    ///
    /// # Errors
    /// When there is no reply.
    pub async fn call(
        &self,
        node: u64,
        known: Option<SimPeer>,
        ask: SimRequest,
    ) -> Result<SimReply, NoReply> {
        // The model of a liveness stream has no relay.
        let via = lock(&self.health)
            .paths
            .relay_to(NodeId(node))
            .filter(|_| !matches!(ask, SimRequest::Attend(..)));
        self.call_via(node, via, known, ask).await
    }

    /// Sends a request on a given path.
    ///
    /// # Errors
    /// When there is no reply.
    pub async fn call_via(
        &self,
        node: u64,
        via: Option<NodeId>,
        known: Option<SimPeer>,
        ask: SimRequest,
    ) -> Result<SimReply, NoReply> {
        let via = via
            .map(|relay| self.peer(relay.0, None).map(|relay| relay.machine).ok_or(NoReply::Lost))
            .transpose()?;
        let Some(peer) = self.peer(node, known) else { return Err(NoReply::Refused) };
        let envelope = SimEnvelope { from: self.me, to: node, incarnation: peer.incarnation, via };
        self.net.call(self.machine, peer.machine, envelope, ask).await
    }
}

impl RaftNetworkFactory<Types> for SimRpcClient {
    type Network = SimConnection;

    async fn new_client(&mut self, target: u64, peer: &SimPeer) -> SimConnection {
        SimConnection { links: self.clone(), target, peer: peer.clone(), is_for_heartbeats: false }
    }

    async fn new_heartbeat_client(&mut self, target: u64, peer: &SimPeer) -> SimConnection {
        SimConnection { links: self.clone(), target, peer: peer.clone(), is_for_heartbeats: true }
    }
}

/// The connection to one peer.
pub struct SimConnection {
    links: SimRpcClient,
    target: u64,
    peer: SimPeer,
    is_for_heartbeats: bool,
}

fn unexpected_reply(reply: &SimReply) -> RPCError<Types> {
    match reply {
        // Somebody who does not want us: wait before asking again.
        SimReply::Refused(why) => RPCError::Unreachable(Unreachable::from_string(why.clone())),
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
        ask: SimRequest,
        measured: bool,
    ) -> RpcResult<SimReply> {
        if lock(&self.links.health).has_resigned(monotonic_ms()) {
            return Err(RPCError::Unreachable(Unreachable::from_string("resigned")));
        }
        let (links, target, peer, asked) = (self.links.clone(), self.target, self.peer.clone(), monotonic());
        let asking = async move {
            let mut call = std::pin::pin!(links.call(target, Some(peer), ask));
            let reply = match timeout(limit, &mut call).await {
                Ok(reply) => reply,
                Err(_) => {
                    if measured {
                        links.timing.timed_out(target, limit);
                    }
                    call.await
                }
            };
            match &reply {
                Ok(SimReply::Append(_, told) | SimReply::Vote(_, told)) if measured => {
                    links.timing.answered(target, asked, *told)
                }
                Ok(_) | Err(_) => {}
            }
            reply
        };
        let asking: BoxFuture<'static, Result<SimReply, NoReply>> = match measured {
            true => spawn(asking).map(|reply| reply.unwrap_or(Err(NoReply::Lost))).boxed(),
            false => asking.boxed(),
        };
        match timeout(limit, asking).await {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(NoReply::Refused)) => Err(RPCError::Unreachable(Unreachable::from_string("refused"))),
            Ok(Err(NoReply::Lost)) => Err(RPCError::Unreachable(Unreachable::from_string("lost"))),
            Err(_) => Err(RPCError::Timeout(Timeout {
                action,
                id: self.links.me,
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
        let heartbeat = rpc.entries.is_empty();
        let last = rpc.entries.last().map(|entry| entry.log_id).or(rpc.prev_log_id);
        let [last, committed] = [last, rpc.leader_commit].map(|id| id.map_or(0, |id| id.index));

        let peer = NodeId(self.target);
        let sent_at = monotonic_ms();
        let pause_ms = lock(&self.links.health).heartbeat_pause_ms(peer);
        let content = HeartbeatContent { term: rpc.vote.leader_id.term, committed, pause_ms };
        if self.is_for_heartbeats && lock(&self.links.health).may_skip_heartbeat(peer, content, sent_at) {
            return Ok(Ok(rpc.prev_log_id));
        }

        let timing = &self.links.timing;
        let timeout = match heartbeat {
            true => scale_to_heartbeat(option.hard_ttl()),
            false => APPEND_TIMEOUT + timing.append_delay(self.target),
        };
        let told = LeaderTiming { beat_ms: beat_ms(), pause_ms, commit_delay_ms: timing.commit_delay_ms() };
        match self
            .timed_call(RPCTypes::AppendEntries, timeout, SimRequest::Append(rpc, told), heartbeat)
            .await?
        {
            SimReply::Append(reply, told) => {
                if reply.is_ok() {
                    self.links.volume.acknowledged(self.target, last, committed);
                    let content = HeartbeatContent { committed: committed.min(last), ..content };
                    lock(&self.links.health).handle_accepted(peer, content, sent_at, told.is_settled);
                }
                Ok(reply)
            }
            other => Err(unexpected_reply(&other)),
        }
    }

    async fn vote(&mut self, rpc: VoteRequest<Types>, option: RPCOption) -> RpcResult<VoteResponse<Types>> {
        match self
            .timed_call(RPCTypes::Vote, scale_to_heartbeat(option.soft_ttl()), SimRequest::Vote(rpc), true)
            .await?
        {
            SimReply::Vote(reply, _) => Ok(reply),
            other => Err(unexpected_reply(&other)),
        }
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<Types>> {
        match self
            .timed_call(RPCTypes::Vote, scale_to_heartbeat(option.soft_ttl()), SimRequest::PreVote(rpc), true)
            .await?
        {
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
        let last = last_of(&snapshot);
        self.links.volume.sends(self.target, vote, last);
        let call = async {
            // Now and then for so long that the log has gone on by more than is kept.
            if chance(300) {
                sleep_ms(pick(0..SLOW_SNAPSHOT_MS)).await;
            }
            let ask = SimRequest::Snapshot(vote, snapshot.meta, snapshot.snapshot);
            self.links.call(self.target, Some(self.peer.clone()), ask).await
        };
        let reply = tokio::select! {
            biased;
            closed = cancel => return Err(StreamingError::Closed(closed)),
            reply = call => reply,
        };
        match reply {
            Ok(SimReply::Snapshot(theirs)) => {
                self.links.volume.arrived(self.target, vote, last);
                Ok(SnapshotResponse::new(theirs))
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
        match self
            .timed_call(
                RPCTypes::TransferLeader,
                scale_to_heartbeat(option.soft_ttl()),
                SimRequest::Transfer(rpc),
                false,
            )
            .await?
        {
            SimReply::Done => Ok(Ok(())),
            other => Err(unexpected_reply(&other)),
        }
    }
}
