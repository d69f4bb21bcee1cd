//! Simulated liveness streams; mirrors the node's `cluster::rpc::liveness_client`.
//!
//! Every node keeps a stream open to every voter, and the leader to all nodes. If a stream breaks and the
//! machine refuses connections, the process is gone. If it was the leader, its followers ask for votes in
//! turn.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::TransferLeaderRequest;
use quire_coordinator::raft::fast_election::{Campaign, CampaignAction};
use quire_node::sim::{AdmissionState, LogPosition, reply_counts};
use quire_proto::cluster::attend_reply::Verdict;
use quire_proto::cluster::{AttendReply, AttendRequest};
use quire_proto::id::NodeId;

use super::raft::SimVote;
use super::timing::turn_ms;
use super::{SimNode, instant, members};
use crate::net::{NoReply, SimReply, SimRequest, call_with_timeout};
use crate::runtime::{JoinHandle, monotonic, pick, sleep_ms, spawn};

const MIN_RETRY_MS: u64 = 5;
const MAX_RETRY_MS: u64 = 500;
const POLL_MS: u64 = 200;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Keeps the streams open, updates the admission, and starts fast elections, until the process ends.
pub async fn run(node: Arc<SimNode>) {
    let mut streams: BTreeMap<u64, JoinHandle<()>> = BTreeMap::new();
    let mut campaign: Option<(SimVote, JoinHandle<()>)> = None;
    let mut gone = node.gone.subscribe();
    for round in 0_u64.. {
        update_admission(&node);
        update_streams(&node, &mut streams);
        campaign_if_due(&node, &mut campaign);
        if round % 5 == 0 {
            record_acks(&node);
        }

        tokio::select! {
            biased;
            _ = gone.changed() => {}
            () = sleep_ms(POLL_MS) => {}
        }
    }
}

/// Waits for the peers to admit this process, as the node does at startup. Returns false if they refuse it, and true
/// if they admit it or the wait times out. The timeout is longer once a peer reports a duplicate.
pub async fn await_admission(node: &Arc<SimNode>) -> bool {
    let deadline = monotonic() + Duration::from_secs(3);
    let duplicate_deadline = deadline + Duration::from_secs(30);
    loop {
        match &*node.admission.borrow() {
            AdmissionState::Open => return true,
            AdmissionState::Refused(_) => return false,
            AdmissionState::Waiting => {}
        }

        let may_be_duplicate = node.admission_replies.lock().has_duplicate_report();
        if monotonic() >= duplicate_deadline || (monotonic() >= deadline && !may_be_duplicate) {
            return true;
        }
        sleep_ms(50).await;
    }
}

fn update_admission(node: &Arc<SimNode>) {
    if matches!(*node.admission.borrow(), AdmissionState::Refused(_)) {
        return;
    }

    let now = instant(monotonic());
    let decision = node.admission_replies.lock().decide(
        node.setup.me,
        &node.voters_at_start,
        &node.peers_at_start,
        instant(node.started_at),
        now,
    );

    let changed = node.admission.send_if_modified(|state| {
        let changes = *state != decision && decision != AdmissionState::Waiting;
        if changes {
            *state = decision.clone();
        }
        changes
    });
    if changed {
        node.raft.runtime_config().elect(decision == AdmissionState::Open);
        if let AdmissionState::Refused(reason) = decision {
            node.world.shut_out(node, &reason);
        }
    }
}

/// Stores how far each peer has acknowledged the log.
fn record_acks(node: &SimNode) {
    let meta = node.meta();
    let mut acks: BTreeMap<u64, u64> = meta.heard.iter().map(|heard| (heard.node, heard.acked)).collect();
    for (id, acked) in node.acked() {
        let highest = acks.entry(id).or_default();
        *highest = (*highest).max(acked);
    }
    acks.remove(&node.setup.me);

    let mut updates = Vec::new();
    node.setup.disk.inspect(|image| {
        for (id, acked) in acks {
            let mut seen = image.seen.get(&id).cloned().unwrap_or_default();
            if seen.acked < acked {
                let term = image.log.get(&acked).map_or(0, |entry| entry.log_id.leader_id.term);
                seen.acked = acked;
                seen.term = seen.term.max(term);
                updates.push((id, seen));
            }
        }
    });

    if !updates.is_empty() {
        let _ = node
            .setup
            .disk
            .write(|batch| updates.into_iter().for_each(|(id, seen)| batch.set_seen(id, seen)));
    }
}

/// The peers to which this process needs a liveness stream.
fn wanted_peers(node: &SimNode) -> BTreeSet<u64> {
    let (mut wanted, leads) = {
        let metrics = node.raft.metrics();
        let metrics = metrics.borrow_watched();
        let voters: BTreeSet<u64> = metrics.membership_config.membership().voter_ids().collect();
        (voters, metrics.state == ServerState::Leader)
    };

    if leads {
        wanted.extend(members(&node.setup.disk).iter().map(|member| member.id));
    }
    if *node.admission.borrow() == AdmissionState::Waiting {
        wanted.extend(&node.peers_at_start);
        wanted.extend(node.connected_peers.lock().keys());
    }

    wanted.remove(&node.setup.me);
    wanted
}

fn update_streams(node: &Arc<SimNode>, streams: &mut BTreeMap<u64, JoinHandle<()>>) {
    let wanted = wanted_peers(node);
    streams.retain(|other, task| {
        let keep = wanted.contains(other);
        if !keep {
            task.abort();
            node.remove_gone(*other);
        }
        keep
    });

    for other in wanted {
        streams.entry(other).or_insert_with(|| spawn(attend(Arc::clone(node), other)));
    }
}

fn end_of_log(node: &SimNode) -> LogPosition {
    node.setup.disk.inspect(|image| {
        let last = image.last_log_id();
        last.map(|id| LogPosition { term: id.leader_id.term, index: id.index }).unwrap_or_default()
    })
}

fn introduction(node: &SimNode) -> AttendRequest {
    let LogPosition { term, index: last } = end_of_log(node);
    AttendRequest { session: node.session.clone(), boot: node.boot, last, term, ..AttendRequest::default() }
}

/// Keeps a liveness stream open to `other`, and reconnects with backoff.
async fn attend(node: Arc<SimNode>, other: u64) {
    let mut retry_ms = MIN_RETRY_MS;
    loop {
        let client = node.rpc_client();
        let connected = node.connected_peers.lock().get(&other).map(|connected| connected.peer.clone());
        let known = node.known_peer(other).or(connected);
        let peer = client.peer(other, known.clone());

        let (stream, closed) = tokio::sync::oneshot::channel();
        let request = SimRequest::Attend(introduction(&node), Arc::clone(&node.process), stream);
        match call_with_timeout(CONNECT_TIMEOUT, client.call(other, known, request)).await {
            Ok(SimReply::Attend(reply)) => {
                let is_welcome = handle_attend_reply(&node, other, &reply);
                if is_welcome {
                    retry_ms = MIN_RETRY_MS;
                    node.remove_gone(other);

                    // The stream stays open until the connection breaks.
                    if let Some(peer) = peer
                        && let Some(process) = node.world.process_on(peer.machine)
                    {
                        tokio::select! {
                            biased;
                            () = node.net.await_disconnect(node.setup.machine, peer.machine, &process) => {}
                            // The peer closed the stream while this process was paused.
                            Ok(()) = closed => {}
                        }
                    }
                }
            }
            Err(NoReply::Refused) => mark_gone(&node, other),
            Ok(_) | Err(NoReply::Lost) => {
                node.admission_replies.lock().handle_silence(other, instant(monotonic()));
            }
        }

        sleep_ms(retry_ms).await;
        retry_ms = (retry_ms * 2).min(MAX_RETRY_MS);
    }
}

/// Updates the admission from a peer's reply to an introduction, unless the reply does not count. Returns whether
/// it is a welcome that counts.
fn handle_attend_reply(node: &Arc<SimNode>, other: u64, reply: &AttendReply) -> bool {
    let seen = node.setup.disk.inspect(|image| image.seen.get(&other).cloned()).unwrap_or_default();
    if !reply_counts(reply, end_of_log(node), &seen) {
        return false;
    }

    let verdict = reply.verdict();
    node.checks.log(|| {
        format!("machine {}, node {}: node {other} says {verdict:?}", node.setup.machine, node.setup.me)
    });
    node.admission_replies.lock().handle_voters(&reply.voters);
    node.admission_replies.lock().handle(other, verdict, instant(monotonic()));
    update_admission(node);

    verdict == Verdict::Welcome
}

fn mark_gone(node: &Arc<SimNode>, other: u64) {
    node.admission_replies.lock().handle_unreachable(other);
    update_admission(node);
    node.insert_gone(other);
}

fn current_vote(node: &SimNode) -> SimVote {
    node.raft.metrics().borrow_watched().vote
}

/// Starts a fast election if the leader's process is gone. `campaign` holds the last one, with the vote that it
/// was to replace.
fn campaign_if_due(node: &Arc<SimNode>, campaign: &mut Option<(SimVote, JoinHandle<()>)>) {
    let (leader, voters, vote) = {
        let metrics = node.raft.metrics();
        let metrics = metrics.borrow_watched();
        let voters: BTreeSet<u64> = metrics.membership_config.membership().voter_ids().collect();
        (metrics.current_leader, voters, metrics.vote)
    };

    let due = Campaign::due(node.setup.me, leader, &voters, &node.gone.borrow());
    let Some((leader, due)) = due else { return };
    if *node.admission.borrow() != AdmissionState::Open {
        return;
    }
    if campaign.as_ref().is_some_and(|(old_vote, task)| *old_vote == vote && !task.is_finished()) {
        return;
    }

    node.checks.count("campaigns");
    let task = spawn(ask_for_votes(Arc::clone(node), vote, leader, due));
    if let Some((_, previous)) = campaign.replace((vote, task)) {
        previous.abort();
    }
}

async fn ask_for_votes(node: Arc<SimNode>, old_vote: SimVote, leader: u64, mut campaign: Campaign<Duration>) {
    let drop_lease = async || {
        let release = TransferLeaderRequest::new(old_vote, NodeId::UNASSIGNED.0, None);
        node.raft.handle_transfer_leader(release).await.is_ok()
    };
    if !drop_lease().await {
        return;
    }

    loop {
        sleep_ms(campaign.next_turns() * turn_ms() + 10 + pick(0..10)).await;

        let vote = current_vote(&node);
        let is_leaderless = node.gone.borrow().contains_key(&leader) && (vote == old_vote || !vote.committed);
        let heard_at = node.last_leader_contact().map(|contact| contact.at);
        let continues = match campaign.handle_turn(is_leaderless, heard_at) {
            CampaignAction::RequestVotes => node.raft.trigger().elect(true).await.is_ok(),
            CampaignAction::Skip => drop_lease().await,
            CampaignAction::End => false,
        };
        if !continues {
            return;
        }
    }
}
