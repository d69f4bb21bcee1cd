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
use quire_coordinator::health::ProblemKind;
use quire_coordinator::raft::introduction::{check_introduction, should_remember};
use quire_coordinator::store::rows;
use quire_proto::cluster::attend_reply::Verdict;
use quire_proto::cluster::{AttendReply, AttendRequest, LogId};
use quire_proto::id::NodeId;
use tokio::sync::{mpsc, watch};
use tonic::{Request, Status};

use super::client::RpcClient;
use super::members::{MemberTable, unavailable};
use super::server::{RaftService, presents_known_key};
use crate::admission::incarnations::AdmittedStreamGuard;
use crate::clock;
use crate::raft::status::RaftStatus;
use crate::raft::wire;
use crate::raft::{last_entry, run_blocking};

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

        let (replies, stream) = mpsc::channel(2);
        self.check_own_rollback(node)?;
        if self.member_table.is_removed(node)? {
            replies.send(verdict_reply(Verdict::Removed)).await.map_err(unavailable)?;
            return Ok(stream);
        }

        if request.get_ref().may_be_clone && self.status.borrow().quorum {
            replies.send(verdict_reply(Verdict::Duplicate)).await.map_err(unavailable)?;
            return Ok(stream);
        }

        let certificates = request.peer_certs().unwrap_or_default();
        let request = request.into_inner();
        let member =
            rows::member(&self.store.view().map_err(unavailable)?, NodeId(node)).map_err(unavailable)?;

        // The peer's new key may not be in these tables yet. With a quorum it soon will be, so the peer must retry.
        // Without one, the quorum may need this very peer, so its introduction is checked anyway. Nothing about it is
        // stored then: it may be an impostor with a stolen CA key, whose record would lock the real member out.
        let is_key_known = member.is_none_or(|member| presents_known_key(&certificates, &member));
        if !is_key_known && self.status.borrow().quorum {
            return Err(Status::unavailable(format!("node {node} is known by another certificate here")));
        }

        let voters = self.status.borrow().voters.iter().map(|id| id.0).collect();
        let remember = should_remember(self.me, node, &voters);
        let address = request.address.clone();
        let was_duplicate = request.was_duplicate;
        let incarnations = self.incarnations.clone();
        let store = self.store.clone();
        let checked = run_blocking(move || {
            let admitted = if is_key_known {
                incarnations.admit(node, &request, remember)?.map(Some)
            } else {
                check_introduction(None, &incarnations.last_seen(node)?, &request).map(|_| None)
            };
            Ok((admitted, last_entry(&store)?))
        });
        let (admitted, last) = checked.await.map_err(unavailable)?;

        match admitted {
            Ok(guard) => {
                if is_key_known {
                    self.net.note_address(node, &address, true);
                }

                let trust = self.trust.clone();
                let status = self.status.clone();
                let is_certificate_accepted = move || {
                    trust.verifies(&certificates, clock::now()) && (is_key_known || !status.borrow().quorum)
                };
                let open = OpenStream {
                    node,
                    last: last.as_ref().map(wire::log_id).unwrap_or_default(),
                    replies,
                    members: self.member_table.clone(),
                    net: self.net.clone(),
                    status: self.status.clone(),
                    leaving: self.leaving.clone(),
                };
                drop(tokio::spawn(keep_stream_open(guard, open, is_certificate_accepted)));
            }
            Err(refusal) => {
                let verdict = refusal.verdict();
                if verdict == Verdict::Duplicate && was_duplicate {
                    self.report_clone(node, &address);
                }

                // An admitted process can get here too, if its log grew after it sent the introduction. It then
                // retries.
                tracing::info!(
                    node = self.net.name_of(node),
                    ?verdict,
                    "refused to admit another node's process; if that node stops, its log says what to do"
                );
                replies.send(Ok(*refusal)).await.map_err(unavailable)?;
            }
        }
        Ok(stream)
    }

    /// Raises the alert for a clone that keeps starting. Of the members that refuse it, only the first voter does.
    fn report_clone(&self, node: u64, address: &str) {
        let reporter = self.status.borrow().voters.iter().map(|voter| voter.0).find(|voter| *voter != node);
        if reporter.is_some_and(|reporter| reporter != self.me) {
            return;
        }

        let problem = format!(
            "the machine at {address} runs a second copy of node `{}`: delete it, or `quire rejoin` it with another --name",
            self.net.name_of(node)
        );
        self.net.health().note_problem(ProblemKind::Join, &problem, clock::monotonic_millis());
    }
}

fn verdict_reply(verdict: Verdict) -> Result<AttendReply, Status> {
    Ok(AttendReply { verdict: verdict.into(), ..AttendReply::default() })
}

/// The stream to an admitted peer, and the sources of what is sent on it.
struct OpenStream {
    node: u64,
    /// The end of the local log when the stream was opened.
    last: LogId,
    replies: mpsc::Sender<Result<AttendReply, Status>>,
    members: MemberTable,
    net: RpcClient,
    status: watch::Receiver<RaftStatus>,
    leaving: watch::Receiver<bool>,
}

/// Keeps a stream open until this process stops, the peer disconnects or is removed, or its certificate is no
/// longer accepted. In that case the peer reconnects with a valid one.
async fn keep_stream_open(
    guard: Option<AdmittedStreamGuard>,
    stream: OpenStream,
    is_certificate_accepted: impl Fn() -> bool,
) {
    let OpenStream { node, last, replies, members, net, status, mut leaving } = stream;

    let send_updates = async {
        let mut ticks = tokio::time::interval(MEMBERSHIP_POLL_INTERVAL);
        let mut last_sent: Option<AttendReply> = None;
        loop {
            ticks.tick().await;
            if members.is_removed(node).unwrap_or(false) {
                return Some(Verdict::Removed);
            }
            if !is_certificate_accepted() {
                return None;
            }

            let voters = status.borrow().voters_if_leading();
            let welcome = AttendReply { moved: net.moved_members(), voters, ..Default::default() };
            if last_sent.as_ref() != Some(&welcome) {
                // Only the first welcome carries `last`. The log grows, and so does the peer's record of it, so the
                // old value would later look like a rollback.
                let is_first = last_sent.replace(welcome.clone()).is_none();
                let last = is_first.then_some(last);
                if replies.send(Ok(AttendReply { last, ..welcome })).await.is_err() {
                    return None;
                }
            }
        }
    };

    let end = tokio::select! {
        () = replies.closed() => StreamEnd::Closed(None),
        result = leaving.wait_for(|leaving| *leaving) => StreamEnd::Closed(result.ok().map(|_| Verdict::Leaving)),
        verdict = send_updates => StreamEnd::Closed(verdict),
        Some(()) = OptionFuture::from(guard.as_ref().map(AdmittedStreamGuard::contested)) => StreamEnd::Contested,
    };

    match end {
        StreamEnd::Closed(None) => {}
        StreamEnd::Closed(Some(verdict)) => drop(replies.send(verdict_reply(verdict)).await),
        StreamEnd::Contested => {
            drop(replies);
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
