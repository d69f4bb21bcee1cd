//! Leadership transfer at an operator's request. Any node accepts the request and forwards it to the leader
//! (the `LetLead` RPC).

use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use quire_coordinator::raft::membership::MAX_CAUGHT_UP_LAG;
use quire_proto::cluster as proto;
use quire_proto::id::NodeId;
use tonic::{Code, Status};

use super::Raft;
use super::status;
use crate::MembershipChangeError;
use crate::rpc::client::{RpcClient, TrafficClass};

/// Timeout for the leader's reply.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Asks the voter `to` to take over from this node, `me`. Returns before it has.
pub(crate) async fn start_transfer(raft: &Raft, me: u64, to: u64) -> Result<(), MembershipChangeError> {
    let metrics = raft.metrics().borrow_watched().clone();
    if metrics.state != ServerState::Leader {
        return Err(MembershipChangeError::NotLeader(metrics.current_leader.map(NodeId)));
    }
    if to == me {
        // Raft would wait for itself to take over, and refuse all writes meanwhile.
        return Ok(());
    }

    if !metrics.membership_config.membership().voter_ids().any(|voter| voter == to) {
        return Err(MembershipChangeError::Refused(format!("node {to} does not vote, so it cannot lead")));
    }
    if let Some(lag) = status::lag(raft).get(&NodeId(to)).filter(|lag| **lag > MAX_CAUGHT_UP_LAG) {
        return Err(MembershipChangeError::Refused(format!(
            "node {to} lacks {lag} entries: try again when it has caught up"
        )));
    }

    let result = raft.trigger().transfer_leader(to).await;
    result.map_err(|fatal| MembershipChangeError::Stopped(fatal.to_string()))
}

/// Asks `leader`, another node, to run [`start_transfer`].
pub(crate) async fn forward_to_leader(
    net: &RpcClient,
    leader: u64,
    to: u64,
) -> Result<(), MembershipChangeError> {
    let peer = net.client_for(leader, None, TrafficClass::Proposals).map_err(forwarding_error)?;
    let mut client = peer.client();

    let request = client.let_lead(proto::LetLeadRequest { envelope: peer.envelope(), to });
    match tokio::time::timeout(REQUEST_TIMEOUT, request).await {
        Ok(reply) => reply.map(drop).map_err(forwarding_error),
        Err(_) => Err(MembershipChangeError::Unreachable("the leader does not answer".to_owned())),
    }
}

fn forwarding_error(status: Status) -> MembershipChangeError {
    let why = status.message().to_owned();
    match status.code() {
        Code::FailedPrecondition => MembershipChangeError::Refused(why),
        _ => MembershipChangeError::Unreachable(why),
    }
}

/// The leader's handler for [`forward_to_leader`].
pub(crate) async fn handle_request(raft: &Raft, me: u64, to: u64) -> Result<proto::LetLeadReply, Status> {
    let result = start_transfer(raft, me, to).await;
    result.map(|()| proto::LetLeadReply {}).map_err(|error| Status::failed_precondition(error.to_string()))
}
