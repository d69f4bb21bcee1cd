//! Server side of the liveness stream (the `Attend` RPC); `liveness_client` is the other end.
//!
//! A peer's process introduces itself, and this node checks that against its incarnation table. An admitted
//! peer keeps the stream for as long as both processes run. The stream carries the addresses of members that
//! moved and, from a leader, the current voters. It ends when this node stops or the peer is removed, with a
//! last message that says so, or when the peer's certificate is no longer trusted.
//!
//! An idle stream costs no traffic, so it outlasts a host that died. If another process of that node asks for admission, the
//! stream is closed: a process that still runs opens a new one at once, and so keeps its place.

use std::time::Duration;

use futures::future::OptionFuture;
use quire_coordinator::store::rows;
use quire_proto::cluster::attend_reply::Verdict;
use quire_proto::cluster::{AttendReply, AttendRequest, LogId};
use quire_proto::id::NodeId;
use tokio::sync::{mpsc, watch};
use tonic::{Request, Status};

use super::client::RpcClient;
use super::members::{MemberTable, unavailable};
use super::server::{RaftService, presents_known_key};
use crate::clock;
use crate::cluster::admission::incarnations::{AdmittedStreamGuard, check_introduction, should_remember};
use crate::cluster::raft::status::RaftStatus;
use crate::cluster::raft::wire;
use crate::cluster::raft::{last_entry, run_blocking};

/// Interval between checks that a connected peer is still a member. Each reads one row.
const MEMBERSHIP_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long a process whose stream was closed keeps its place, so that it can open a new one.
const REDIAL_GRACE: Duration = Duration::from_secs(5);

impl RaftService {
    /// Checks the introduction of `node` and returns the stream of replies to it.
    pub(crate) async fn accept_liveness_stream(
        &self,
        node: u64,
        request: Request<AttendRequest>,
    ) -> Result<mpsc::Receiver<Result<AttendReply, Status>>, Status> {
        if *self.leaving.borrow() {
            return Err(Status::unavailable("this node is stopping"));
        }
        let (to, stream) = mpsc::channel(2);
        self.check_own_rollback(node)?;
        if self.member_table.is_removed(node)? {
            to.send(verdict_reply(Verdict::Removed)).await.map_err(unavailable)?;
            return Ok(stream);
        }
        let certificates = request.peer_certs().unwrap_or_default();
        let request = request.into_inner();
        let member =
            rows::member(&self.store.view().map_err(unavailable)?, NodeId(node)).map_err(unavailable)?;
        // Its new key may not be in these tables yet. With a quorum it soon is; without, it never is unless the two vote together.
        // So it is judged then, and nothing of it is remembered: it may be a thief of the CA's key, who would shut the member out.
        let is_known = member.is_none_or(|member| presents_known_key(&certificates, &member));
        if !is_known && self.status.borrow().quorum {
            return Err(Status::unavailable(format!("node {node} is known by another certificate here")));
        }
        let voters = self.status.borrow().voters.iter().map(|id| id.0).collect();
        let (address, remember) = (request.address.clone(), should_remember(self.me, node, &voters));
        let (register, store) = (self.incarnations.clone(), self.store.clone());
        let judged = run_blocking(move || {
            let admitted = match is_known {
                true => register.admit(node, &request, remember)?.map(Some),
                false => check_introduction(None, &register.last_seen(node)?, &request).map(|_| None),
            };
            Ok((admitted, last_entry(&store)?))
        });
        let (admitted, last) = judged.await.map_err(unavailable)?;
        match admitted {
            Ok(place) => {
                if is_known {
                    self.net.note_address(node, &address, true);
                }
                let (leaving, trust, standing) =
                    (self.leaving.clone(), self.trust.clone(), self.status.clone());
                let members = (self.member_table.clone(), self.net.clone(), self.status.clone());
                let last = last.as_ref().map(wire::log_id).unwrap_or_default();
                let counts = move || {
                    trust.verifies(&certificates, clock::now()) && (is_known || !standing.borrow().quorum)
                };
                drop(tokio::spawn(keep_stream_open(place, (node, last), to, members, leaving, counts)));
            }
            Err(refusal) => {
                let verdict = refusal.verdict();
                // One that takes part was faster than its own word: it asks again.
                tracing::info!(node, ?verdict, "a process of this node is not admitted");
                to.send(Ok(*refusal)).await.map_err(unavailable)?;
            }
        }
        Ok(stream)
    }
}

fn verdict_reply(verdict: Verdict) -> Result<AttendReply, Status> {
    Ok(AttendReply { verdict: verdict.into(), ..AttendReply::default() })
}

/// Keeps a stream open until this process stops, the peer disconnects or is removed, or `counts` finds that
/// its certificate is no longer accepted. In that case the peer reconnects with a valid one. `last` is the
/// end of the local log.
async fn keep_stream_open(
    place: Option<AdmittedStreamGuard>,
    (node, last): (u64, LogId),
    to: mpsc::Sender<Result<AttendReply, Status>>,
    (members, net, standing): (MemberTable, RpcClient, watch::Receiver<RaftStatus>),
    mut leaving: watch::Receiver<bool>,
    counts: impl Fn() -> bool,
) {
    let ended = async {
        let (mut look, mut told) = (tokio::time::interval(MEMBERSHIP_POLL_INTERVAL), None);
        loop {
            look.tick().await;
            if members.is_removed(node).unwrap_or(false) {
                return Some(Verdict::Removed);
            }
            if !counts() {
                return None;
            }
            let voters = standing.borrow().voters_if_leading();
            let welcome = AttendReply { moved: net.moved_members(), voters, ..Default::default() };
            if told.as_ref() != Some(&welcome) {
                // Its log grows, and so does what the other knows of it.
                let last = told.replace(welcome.clone()).is_none().then_some(last);
                if to.send(Ok(AttendReply { last, ..welcome })).await.is_err() {
                    return None;
                }
            }
        }
    };
    let end = tokio::select! {
        () = to.closed() => StreamEnd::Closed(None),
        left = leaving.wait_for(|leaving| *leaving) => StreamEnd::Closed(left.ok().map(|_| Verdict::Leaving)),
        verdict = ended => StreamEnd::Closed(verdict),
        Some(()) = OptionFuture::from(place.as_ref().map(AdmittedStreamGuard::contested)) => StreamEnd::Contested,
    };

    match end {
        StreamEnd::Closed(None) => {}
        StreamEnd::Closed(Some(verdict)) => drop(to.send(verdict_reply(verdict)).await),
        StreamEnd::Contested => {
            drop(to);
            let _ = tokio::time::timeout(REDIAL_GRACE, leaving.wait_for(|leaving| *leaving)).await;
        }
    }
}

enum StreamEnd {
    /// With this last message, if any.
    Closed(Option<Verdict>),
    /// Another process of the peer's node has asked for admission.
    Contested,
}
