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
use quire_coordinator::store::rows;
use quire_node::sim::{AdmissionState, reply_counts};
use quire_proto::cluster::AttendRequest;
use quire_proto::cluster::attend_reply::Verdict;
use quire_proto::id::NodeId;

use super::raft::SimVote;
use super::timing::turn_ms;
use super::{SimNode, instant, members};
use crate::net::{NoReply, SimReply, SimRequest, call_with_timeout};
use crate::runtime::{JoinHandle, lock, monotonic, pick, sleep_ms, spawn};

const MIN_RETRY_MS: u64 = 5;
const MAX_RETRY_MS: u64 = 500;
const POLL_MS: u64 = 200;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// What `presence` and `observe` of the node do on one process.
pub async fn run(node: Arc<SimNode>) {
    let mut streams: BTreeMap<u64, JoinHandle<()>> = BTreeMap::new();
    let mut campaign: Option<(SimVote, JoinHandle<()>)> = None;
    let mut gone = node.gone.subscribe();
    for look in 0_u64.. {
        update_admission(&node);
        update_streams(&node, &mut streams);
        campaign_where_due(&node, &mut campaign);
        if look % 5 == 0 {
            record_acks(&node);
        }
        tokio::select! {
            biased;
            _ = gone.changed() => {}
            () = sleep_ms(POLL_MS) => {}
        }
    }
}

/// Waits until the peers have admitted this process, as the node does at startup; false if they refuse it.
pub async fn await_admission(node: &Arc<SimNode>) -> bool {
    let until = monotonic() + Duration::from_secs(3);
    let doubtful = until + Duration::from_secs(30);
    loop {
        match &*node.admission.borrow() {
            AdmissionState::Open => return true,
            AdmissionState::Shut(_) => return false,
            AdmissionState::Waiting => {}
        }
        let doubted = lock(&node.answers).has_duplicate_report();
        if monotonic() >= doubtful || (monotonic() >= until && !doubted) {
            return true;
        }
        sleep_ms(50).await;
    }
}

fn update_admission(node: &Arc<SimNode>) {
    if matches!(*node.admission.borrow(), AdmissionState::Shut(_)) {
        return;
    }
    let (me, now) = (node.setup.me, instant(monotonic()));
    let conclusion = lock(&node.answers).decide(me, &node.voters, &node.others, instant(node.at), now);
    let changed = node.admission.send_if_modified(|before| {
        let change = *before != conclusion && conclusion != AdmissionState::Waiting;
        if change {
            *before = conclusion.clone();
        }
        change
    });
    if changed {
        node.raft.runtime_config().elect(conclusion == AdmissionState::Open);
        if let AdmissionState::Shut(why) = conclusion {
            node.world.ended(node, Some(why));
        }
    }
}

/// Stores how far each peer has acknowledged the log.
fn record_acks(node: &SimNode) {
    let meta = node.setup.disk.inspect(|image| rows::meta(&image.tables)).unwrap_or_default();
    let mut acked: BTreeMap<u64, u64> = meta.heard.iter().map(|heard| (heard.node, heard.acked)).collect();
    for (id, known) in node.acked() {
        let entry = acked.entry(id).or_default();
        *entry = (*entry).max(known);
    }
    let news: Vec<_> = node.setup.disk.inspect(|image| {
        let newer = acked.into_iter().filter(|(id, _)| *id != node.setup.me).filter_map(|(id, acked)| {
            let mut seen = image.seen.get(&id).cloned().unwrap_or_default();
            (seen.acked < acked).then(|| {
                seen.acked = acked;
                let term = image.log.get(&acked).map_or(0, |entry| entry.log_id.leader_id.term);
                seen.term = seen.term.max(term);
                (id, seen)
            })
        });
        newer.collect()
    });
    if !news.is_empty() {
        let _ = node.setup.disk.write(|batch| news.into_iter().for_each(|(id, seen)| batch.seen(id, seen)));
    }
}

fn wanted(node: &SimNode) -> BTreeSet<u64> {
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
        wanted.extend(&node.others);
        wanted.extend(lock(&node.present).keys());
    }
    wanted.remove(&node.setup.me);
    wanted
}

fn update_streams(node: &Arc<SimNode>, streams: &mut BTreeMap<u64, JoinHandle<()>>) {
    let wanted = wanted(node);
    streams.retain(|other, task| {
        let keep = wanted.contains(other);
        if !keep {
            task.abort();
            mark_present(node, *other);
        }
        keep
    });
    for other in wanted {
        streams.entry(other).or_insert_with(|| spawn(attend(Arc::clone(node), other)));
    }
}

/// Term and index of the end of a node's log.
fn last(node: &SimNode) -> (u64, u64) {
    node.setup.disk.inspect(|image| image.last().map_or((0, 0), |id| (id.leader_id.term, id.index)))
}

async fn attend(node: Arc<SimNode>, other: u64) {
    let mut pause = MIN_RETRY_MS;
    loop {
        let (term, end) = last(&node);
        let asks = AttendRequest {
            session: node.session.clone(),
            boot: node.boot,
            last: end,
            term,
            ..AttendRequest::default()
        };
        let links = node.rpc_client();
        let caller = lock(&node.present).get(&other).map(|caller| caller.peer.clone());
        let known = node.known_peer(other).or(caller);
        let peer = links.peer(other, known.clone());
        let (stream, closed) = tokio::sync::oneshot::channel();
        let ask = SimRequest::Attend(asks, Arc::clone(&node.process), stream);
        match call_with_timeout(CONNECT_TIMEOUT, links.call(other, known, ask)).await {
            Ok(SimReply::Attend(reply)) => {
                let verdict = reply.verdict();
                let seen =
                    node.setup.disk.inspect(|image| image.seen.get(&other).cloned()).unwrap_or_default();
                let counts = reply_counts(&reply, last(&node), &seen);
                if counts {
                    node.checks.log(|| {
                        format!(
                            "machine {}, node {}: node {other} says {verdict:?}",
                            node.setup.machine, node.setup.me
                        )
                    });
                    lock(&node.answers).handle_voters(&reply.voters);
                    lock(&node.answers).handle(other, verdict, instant(monotonic()));
                    update_admission(&node);
                }
                if counts && verdict == Verdict::Welcome {
                    pause = MIN_RETRY_MS;
                    mark_present(&node, other);
                    // In touch until the connection breaks.
                    let there = peer.as_ref().and_then(|peer| node.world.process_on(peer.machine));
                    if let (Some(there), Some(peer)) = (there, peer) {
                        tokio::select! {
                            biased;
                            () = node.net.await_disconnect(node.setup.machine, peer.machine, &there) => {}
                            // While this process stood still.
                            Ok(()) = closed => {}
                        }
                    }
                }
            }
            Err(NoReply::Refused) => mark_gone(&node, other),
            Ok(_) | Err(NoReply::Lost) => lock(&node.answers).handle_silence(other, instant(monotonic())),
        }
        sleep_ms(pause).await;
        pause = (pause * 2).min(MAX_RETRY_MS);
    }
}

fn mark_gone(node: &Arc<SimNode>, other: u64) {
    lock(&node.answers).handle_unreachable(other);
    update_admission(node);
    node.gone.send_if_modified(|gone| {
        let new = !gone.contains_key(&other);
        if new {
            gone.insert(other, monotonic());
        }
        new
    });
}

fn mark_present(node: &SimNode, other: u64) {
    node.gone.send_if_modified(|gone| gone.remove(&other).is_some());
}

fn vote(node: &SimNode) -> SimVote {
    node.raft.metrics().borrow_watched().vote
}

fn campaign_where_due(node: &Arc<SimNode>, campaign: &mut Option<(SimVote, JoinHandle<()>)>) {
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
    if campaign.as_ref().is_some_and(|(against, task)| *against == vote && !task.is_finished()) {
        return;
    }
    node.checks.count("campaigns");
    let task = spawn(ask_for_votes(Arc::clone(node), (vote, leader), due));
    if let Some((_, before)) = campaign.replace((vote, task)) {
        before.abort();
    }
}

async fn ask_for_votes(
    node: Arc<SimNode>,
    (against, leader): (SimVote, u64),
    mut campaign: Campaign<Duration>,
) {
    let drop_lease = async || {
        let release = TransferLeaderRequest::new(against, NodeId::UNASSIGNED.0, None);
        node.raft.handle_transfer_leader(release).await.is_ok()
    };
    if !drop_lease().await {
        return;
    }
    loop {
        sleep_ms(campaign.next_turns() * turn_ms() + 10 + pick(0..10)).await;
        let now = vote(&node);
        let lost = node.gone.borrow().contains_key(&leader) && (now == against || !now.committed);
        let goes_on = match campaign.handle_turn(lost, node.last_leader_contact().map(|(at, _)| at)) {
            CampaignAction::RequestVotes => node.raft.trigger().elect(true).await.is_ok(),
            CampaignAction::Skip => drop_lease().await,
            CampaignAction::End => false,
        };
        if !goes_on {
            return;
        }
    }
}
