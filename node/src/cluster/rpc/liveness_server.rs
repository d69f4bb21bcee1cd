//! The other end of [`super::presence`]: a process introduces itself, is judged, and has a stream for as long as both live.

use std::time::Duration;

use quire_coordinator::store::rows;
use quire_proto::cluster::attend_reply::Verdict;
use quire_proto::cluster::{AttendReply, AttendRequest, LogId};
use quire_proto::id::NodeId;
use tokio::sync::{mpsc, watch};
use tonic::{Request, Status};

use super::client::Net;
use super::members::{Roll, broken};
use super::server::{Members, shows_its_key};
use crate::clock;
use crate::cluster::admission::incarnations::{Place, judge, remembers};
use crate::cluster::raft::status::Standing;
use crate::cluster::raft::wire;
use crate::cluster::raft::{away, last_entry};

/// Between two looks whether a node that attends is still a member: one row of the tables each.
const REMOVAL: Duration = Duration::from_secs(1);

impl Members {
    /// Judges what `node` says of itself; gives what it is told from now on.
    pub(crate) async fn receive_attendant(
        &self,
        node: u64,
        request: Request<AttendRequest>,
    ) -> Result<mpsc::Receiver<Result<AttendReply, Status>>, Status> {
        if *self.leaving.borrow() {
            return Err(Status::unavailable("this node is stopping"));
        }
        let (to, stream) = mpsc::channel(2);
        self.check_own_past(node)?;
        if self.roll.lacks(node)? {
            to.send(says(Verdict::Removed)).await.map_err(broken)?;
            return Ok(stream);
        }
        let certificates = request.peer_certs().unwrap_or_default();
        let request = request.into_inner();
        let member = rows::member(&self.store.view().map_err(broken)?, NodeId(node)).map_err(broken)?;
        // Its new key may not be in these tables yet. With a quorum it soon is; without, it never is unless the two vote together.
        // So it is judged then, and nothing of it is remembered: it may be a thief of the CA's key, who would shut the member out.
        let is_known = member.is_none_or(|member| shows_its_key(&certificates, &member));
        if !is_known && self.standing.borrow().quorum {
            return Err(Status::unavailable(format!("node {node} is known by another certificate here")));
        }
        let voters = self.standing.borrow().voters.iter().map(|id| id.0).collect();
        let (address, remember) = (request.address.clone(), remembers(self.me, node, &voters));
        let (register, store) = (self.register.clone(), self.store.clone());
        let judged = away(move || {
            let admitted = match is_known {
                true => register.admit(node, &request, remember)?.map(Some),
                false => judge(None, &register.seen(node)?, &request).map(|_| None),
            };
            Ok((admitted, last_entry(&store)?))
        });
        let (admitted, last) = judged.await.map_err(broken)?;
        match admitted {
            Ok(place) => {
                if is_known {
                    self.net.heard_at(node, &address, true);
                }
                let (leaving, trust, standing) =
                    (self.leaving.clone(), self.trust.clone(), self.standing.clone());
                let members = (self.roll.clone(), self.net.clone(), self.standing.clone());
                let last = last.as_ref().map(wire::log_id).unwrap_or_default();
                let counts = move || {
                    trust.vouches(&certificates, clock::now()) && (is_known || !standing.borrow().quorum)
                };
                drop(tokio::spawn(accompany(place, (node, last), to, members, leaving, counts)));
            }
            Err(refusal) => {
                let verdict = refusal.verdict();
                // One that takes part was faster than its own word: it asks again.
                tracing::info!(node, ?verdict, "a process of this node is not admitted");
                to.send(Ok(*refusal)).await.map_err(broken)?;
            }
        }
        Ok(stream)
    }
}

fn says(verdict: Verdict) -> Result<AttendReply, Status> {
    Ok(AttendReply { verdict: verdict.into(), ..AttendReply::default() })
}

/// Keeps a stream open until this process stops, or the other is gone or no member any more, or `counts` says that what
/// it showed does not count any more: it comes back with something that does. `last` is the end of the log here.
async fn accompany(
    _place: Option<Place>,
    (node, last): (u64, LogId),
    to: mpsc::Sender<Result<AttendReply, Status>>,
    (members, net, standing): (Roll, Net, watch::Receiver<Standing>),
    mut leaving: watch::Receiver<bool>,
    counts: impl Fn() -> bool,
) {
    let ended = async {
        let (mut look, mut told) = (tokio::time::interval(REMOVAL), None);
        loop {
            look.tick().await;
            if members.lacks(node).unwrap_or(false) {
                return Some(Verdict::Removed);
            }
            if !counts() {
                return None;
            }
            let voters = standing.borrow().voters_if_leading();
            let welcome = AttendReply { moved: net.moved(), voters, ..Default::default() };
            if told.as_ref() != Some(&welcome) {
                // Its log grows, and so does what the other knows of it.
                let last = told.replace(welcome.clone()).is_none().then_some(last);
                if to.send(Ok(AttendReply { last, ..welcome })).await.is_err() {
                    return None;
                }
            }
        }
    };
    let last = tokio::select! {
        () = to.closed() => None,
        left = leaving.wait_for(|leaving| *leaving) => left.ok().map(|_| Verdict::Leaving),
        verdict = ended => verdict,
    };
    if let Some(verdict) = last {
        let _ = to.send(says(verdict)).await;
    }
}
