//! Client side of the liveness streams, which detect a dead process faster than Raft's timers.
//!
//! Every node keeps an `Attend` stream open to every voter, and the leader to all members. The streams also
//! carry this process's introduction and the replies that decide its admission.
//!
//! If a stream breaks and the peer's address then refuses connections, the peer's process is down: the kernel
//! of a live host says so at once. When the leader is down, its followers drop its lease and start an
//! election at once, with pre-vote and one after the other. A dead host sends nothing, so in that case a probe
//! of `health`, or else Raft's timers, decide.
//!
//! Invariant: admission never takes silence as proof that a process is down. A follower does not ask for votes if
//! the leader has sent a message since the follower's last turn.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use parking_lot::{Mutex, MutexGuard};
use quire_coordinator::raft::fast_election::{Campaign, CampaignAction};
use quire_coordinator::raft::introduction::reply_counts;
use quire_coordinator::store::rows;
use quire_proto::cluster::attend_reply::Verdict;
use quire_proto::cluster::{AttendReply, RaftNode};
use quire_proto::id::NodeId;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::client::{CloneSigns, RpcClient, known_peer};
use super::server::LeaderContact;
use crate::admission::incarnations::IncarnationTable;
use crate::admission::{AdmissionReplies, AdmissionState, REFUSAL_RETRY_INTERVAL};
use crate::clock;
use crate::lifecycle::recover::last_applied;
use crate::raft::status::{self, RaftRole, RaftStatus};
use crate::raft::timing::RaftTiming;
use crate::raft::wire;
use crate::raft::{LogId, Raft, RaftPeer, Vote, end_of_log, with_raft_state};
use crate::storage::db::{NodeDb, key};

/// First delay before redialling a broken stream; it doubles up to [`MAX_REDIAL_DELAY`]. A dying process may
/// accept one more connection.
const MIN_REDIAL_DELAY: Duration = Duration::from_millis(5);
/// Delay between dials of a node that stays down, and so the delay with which its return is noticed.
const MAX_REDIAL_DELAY: Duration = REFUSAL_RETRY_INTERVAL;

/// How long a start waits for the other members to admit this process.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(3);
/// Additional wait if a member reports a duplicate. Resolving that takes 8 s on a LAN, and more with high
/// latency.
const DUPLICATE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for missing entries while there is no leader to send them.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// The same with a leader. A snapshot takes time, but devices must still be read if none ever completes.
const CATCH_UP_WITH_LEADER_TIMEOUT: Duration = Duration::from_secs(3_600);
/// Interval at which the peers' acknowledged indexes are recorded. A rollback by less than this goes
/// unnoticed.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A node removed before a CA rotation cannot learn of its removal, because it trusts no remaining member.
const UNKNOWN_CA_MESSAGE: &str = "\
    the machine at another member's address shows a certificate of a CA that this node does not know. That \
    is harmless if it was emptied and waits to join. If this node was removed from the cluster, whose CA \
    was changed since, let this machine join anew with an empty directory and a new token. Otherwise \
    another cluster uses that address";

/// The nodes whose process is known to be down, and since when.
pub(crate) type DownNodes = BTreeMap<NodeId, Instant>;

/// The task that keeps the liveness streams open and starts fast elections.
#[derive(Clone)]
pub(crate) struct LivenessClient {
    pub(crate) me: u64,
    pub(crate) raft: Raft,
    pub(crate) net: RpcClient,
    pub(crate) store: NodeDb,
    pub(crate) leader_contact: LeaderContact,
    pub(crate) down_nodes: watch::Sender<DownNodes>,
    pub(crate) incarnations: IncarnationTable,
    pub(crate) startup: Arc<StartupState>,
    pub(crate) timing: RaftTiming,
}

/// The membership that this process knew at its start, and the other members' replies since.
pub(crate) struct StartupState {
    /// The voters according to this node's own log.
    pub(crate) voters: BTreeSet<u64>,
    /// All other members and voters that this node knows.
    pub(crate) others: BTreeSet<u64>,
    pub(crate) started_at: Instant,
    pub(crate) replies: Mutex<AdmissionReplies>,
    pub(crate) admission: watch::Sender<AdmissionState>,
    /// The last entry that another member had when it welcomed this process.
    pub(crate) catch_up_target: Mutex<Option<LogId>>,
    /// The member that handled this node's join. `None` if the tables already had members at the start.
    pub(crate) host: Option<RaftNode>,
    clone_signs: CloneSigns,
}

impl StartupState {
    /// Reads the membership that this process starts with. `admission` is its initial state.
    pub(crate) async fn new(
        raft: &Raft,
        store: &NodeDb,
        admission: AdmissionState,
        clone_signs: CloneSigns,
    ) -> Result<Self, String> {
        let voters = with_raft_state(raft, |state| state.membership_state.effective().voter_ids().collect());
        let voters: BTreeSet<u64> = voters.await.map_err(|fatal| fatal.to_string())?;

        let view = store.view().map_err(|error| error.to_string())?;
        let members = rows::members(&view).map_err(|error| error.to_string())?;
        let mut others: BTreeSet<u64> =
            members.iter().map(|member| member.id).chain(voters.clone()).collect();
        others.remove(raft.node_id());

        let host = match store.meta(key::HOST).map_err(|error| error.to_string())? {
            Some(stored) if members.is_empty() => Some(
                wire::decode::<RaftNode>("the record of the member that admitted this node", &stored)
                    .map_err(|error| error.to_string())?,
            ),
            _ => None,
        };

        Ok(StartupState {
            voters,
            others,
            started_at: clock::monotonic(),
            replies: Mutex::default(),
            admission: watch::Sender::new(admission),
            catch_up_target: Mutex::default(),
            host,
            clone_signs,
        })
    }

    /// Waits for admission, up to a timeout. Without the other members the node can only show its local
    /// state.
    ///
    /// # Errors
    /// When the members refuse this process.
    pub(crate) async fn wait_admitted(&self) -> Result<(), String> {
        let mut admission = self.admission.subscribe();
        for timeout in [ADMISSION_TIMEOUT, DUPLICATE_TIMEOUT] {
            let decided = admission.wait_for(|state| *state != AdmissionState::Waiting);
            if let Ok(Ok(state)) = tokio::time::timeout(timeout, decided).await {
                return match &*state {
                    AdmissionState::Refused(why) => Err(why.clone()),
                    AdmissionState::Waiting | AdmissionState::Open => Ok(()),
                };
            }

            if !self.replies.lock().has_duplicate_report() {
                break;
            }
        }
        Ok(())
    }

    /// Waits until the tables in `store` have what the other members had when they admitted this process. The
    /// timeout is short without a quorum, since no node can send the entries then, and long with one.
    pub(crate) async fn wait_caught_up(
        &self,
        store: &NodeDb,
        mut status_updates: watch::Receiver<RaftStatus>,
    ) {
        loop {
            let quorum = status_updates.borrow_and_update().quorum;
            if !self.must_wait(last_applied(store).unwrap_or_default(), quorum, clock::monotonic()) {
                return;
            }
            if let Ok(Err(_)) = tokio::time::timeout(POLL_INTERVAL, status_updates.changed()).await {
                return;
            }
        }
    }

    /// Whether to keep waiting. Log ids compare by leader first, so a node that applied an entry of a later
    /// leader lacks nothing: the rest of the earlier leader's entries was never committed, and never will be.
    fn must_wait(&self, applied: Option<LogId>, quorum: bool, now: Instant) -> bool {
        let timeout = if quorum { CATCH_UP_WITH_LEADER_TIMEOUT } else { CATCH_UP_TIMEOUT };
        let catch_up_target = *self.catch_up_target.lock();
        now.saturating_duration_since(self.started_at) < timeout && applied < catch_up_target
    }

    /// Waits until the other members refuse this process for good, and returns the reason.
    pub(crate) async fn wait_fenced(&self) -> String {
        let mut admission = self.admission.subscribe();
        loop {
            if let AdmissionState::Refused(why) = &*admission.borrow_and_update() {
                return why.clone();
            }
            if admission.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }
}

/// The tasks of the streams and of the campaign. Dropping this aborts them.
#[derive(Default)]
struct Tasks {
    streams: BTreeMap<u64, JoinHandle<()>>,
    campaign: Option<(Vote, JoinHandle<()>)>,
}

impl Drop for Tasks {
    fn drop(&mut self) {
        let campaign = self.campaign.iter().map(|(_, task)| task);
        self.streams.values().chain(campaign).for_each(JoinHandle::abort);
    }
}

impl LivenessClient {
    /// Maintains the streams, the admission state and fast elections, until aborted.
    pub(crate) async fn run(self, mut status_updates: watch::Receiver<RaftStatus>) {
        let mut down_nodes = self.down_nodes.subscribe();
        let mut ticks = tokio::time::interval(POLL_INTERVAL);
        let mut tasks = Tasks::default();

        loop {
            self.update_admission();
            let status = status_updates.borrow_and_update().clone();
            self.update_streams(self.stream_targets(&status), &mut tasks);
            self.start_campaign_if_due(&status, &down_nodes.borrow_and_update().clone(), &mut tasks);

            tokio::select! {
                changed = status_updates.changed() => if changed.is_err() { return },
                _ = down_nodes.changed() => {}
                _ = ticks.tick() => self.record_acked(),
            }
        }
    }

    fn replies(&self) -> MutexGuard<'_, AdmissionReplies> {
        self.startup.replies.lock()
    }

    fn awaits_admission(&self) -> bool {
        *self.startup.admission.borrow() == AdmissionState::Waiting
    }

    /// Updates the admission state from the replies so far.
    fn update_admission(&self) {
        let StartupState { voters, others, started_at, admission, .. } = &*self.startup;
        let conclusion = self.replies().decide(self.me, voters, others, *started_at, clock::monotonic());

        let changed = admission.send_if_modified(|current| {
            // An admitted process never goes back to waiting, and a refusal is final.
            let is_final = matches!(current, AdmissionState::Refused(_));
            if is_final || conclusion == AdmissionState::Waiting || conclusion == *current {
                return false;
            }

            *current = conclusion;
            true
        });
        if changed {
            self.raft.runtime_config().elect(*admission.borrow() == AdmissionState::Open);
        }
    }

    /// Records the peers' acknowledged indexes, from the leader's claim renewals or from this node's own
    /// leadership.
    fn record_acked(&self) {
        let meta = self.store.view().ok().and_then(|view| rows::meta(&view).ok()).unwrap_or_default();
        let from_renewal = meta.heard.into_iter().map(|heard| (heard.node, heard.acked));
        let from_replication = status::acked(&self.raft).into_iter().map(|(id, acked)| (id.0, acked));
        let others =
            from_renewal.chain(from_replication).filter(|(node, acked)| *node != self.me && *acked > 0);

        if let Err(error) = self.incarnations.record_acked(others) {
            tracing::warn!(%error, "cannot store the log positions of other nodes: check this node's disk");
        }
    }

    /// The nodes to keep a stream to: all voters, or all members if this node leads.
    fn stream_targets(&self, status: &RaftStatus) -> BTreeSet<u64> {
        let mut wanted: BTreeSet<u64> = status.voters.iter().map(|id| id.0).collect();
        if status.role == RaftRole::Leader {
            let members = self.store.view().ok().and_then(|view| rows::members(&view).ok());
            wanted.extend(members.into_iter().flatten().map(|member| member.id));
        }

        if self.awaits_admission() {
            wanted.extend(&self.startup.others);
            // All the members that this node knows may have been replaced while it was off.
            wanted.extend(self.incarnations.connected_peers().into_keys());
        }

        if status.voters.is_empty() {
            // No leader has reached this node since it joined. Its address may have changed since, so it reports the
            // current one to the member that handled the join.
            wanted.extend(self.startup.host.as_ref().map(|host| host.id));
        }

        wanted.remove(&self.me);
        wanted
    }

    fn update_streams(&self, wanted: BTreeSet<u64>, tasks: &mut Tasks) {
        tasks.streams.retain(|node, task| {
            let keep = wanted.contains(node);
            if !keep {
                task.abort();
                self.mark_up(*node);
                self.net.health().set_stopped(NodeId(*node), false);
            }
            keep
        });

        for node in wanted {
            let client = self.clone();
            tasks.streams.entry(node).or_insert_with(|| tokio::spawn(client.maintain_stream(node)));
        }
    }

    /// The address of a node that the tables do not have.
    fn fallback_peer(&self, node: u64) -> Option<RaftPeer> {
        let host = self.startup.host.iter().find(|host| host.id == node);
        let host =
            host.cloned().map(|host| RaftPeer { address: host.address, incarnation: host.incarnation });
        known_peer(&self.raft, node).or(host).or_else(|| self.incarnations.connected_peers().remove(&node))
    }

    /// Keeps a stream open to one node, until aborted.
    async fn maintain_stream(self, node: u64) {
        let mut pause = MIN_REDIAL_DELAY;
        let mut has_logged_unknown_ca = false;

        loop {
            let signs =
                if self.awaits_admission() { self.startup.clone_signs } else { CloneSigns::default() };
            match self.net.open_liveness_stream(node, self.fallback_peer(node), signs).await {
                Ok(mut stream) => {
                    let follow = async {
                        // Any reply, even a refusal, shows that the peer's process is alive.
                        while let Ok(Some(reply)) = stream.message().await {
                            if !self.handle_reply(node, &reply) {
                                break;
                            }
                            if reply.verdict() == Verdict::Welcome {
                                pause = MIN_REDIAL_DELAY;
                            }
                        }
                    };
                    tokio::select! {
                        () = follow => {}
                        () = self.net.redial_requested(node) => {}
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => self.mark_down(node),
                Err(error) if error.to_string().contains("UnknownIssuer") => {
                    if !has_logged_unknown_ca {
                        has_logged_unknown_ca = true;
                        tracing::warn!(node = self.net.name_of(node), "{UNKNOWN_CA_MESSAGE}");
                    }
                }
                Err(error) => {
                    tracing::debug!(node, %error, "attend");
                    self.replies().handle_silence(node, clock::monotonic());
                }
            }

            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(MAX_REDIAL_DELAY);
        }
    }

    /// Handles a peer's reply to this process's introduction. Returns false if the reply does not count.
    fn handle_reply(&self, node: u64, reply: &AttendReply) -> bool {
        // A verdict that only a later version knows is ignored.
        let Ok(verdict) = Verdict::try_from(reply.verdict) else { return true };
        let Ok(last) = end_of_log(&self.store) else { return false };
        let Ok(seen) = self.incarnations.last_seen(node) else { return false };
        if !reply_counts(reply, last, &seen) {
            tracing::debug!(node, ?verdict, "ignored a peer's admission verdict");
            return false;
        }

        if verdict == Verdict::Welcome {
            // The target is raised before admission, so that the work which starts then waits for these entries.
            let theirs = reply.last.filter(|last| last.index > 0).map(|last| wire::to_log_id(&last));
            let mut target = self.startup.catch_up_target.lock();
            *target = (*target).max(theirs);
            drop(target);
            self.replies().handle_voters(&reply.voters);
        }
        self.replies().handle(node, verdict, clock::monotonic());
        self.update_admission();

        for (other, address) in reply.moved.iter().filter(|(other, _)| **other != self.me) {
            self.net.note_address(*other, address, false);
        }

        self.net.health().set_stopped(NodeId(node), verdict == Verdict::Leaving);
        match verdict {
            Verdict::Leaving => self.mark_down(node),
            Verdict::Welcome => self.mark_up(node),
            Verdict::Older | Verdict::Duplicate | Verdict::Removed => {}
        }
        true
    }

    fn mark_down(&self, node: u64) {
        self.replies().handle_unreachable(node);
        self.update_admission();

        let is_new = self.down_nodes.send_if_modified(|down| {
            let is_new = !down.contains_key(&NodeId(node));
            if is_new {
                down.insert(NodeId(node), clock::monotonic());
            }
            is_new
        });
        if is_new {
            tracing::info!("the process of {} is down", self.net.name_of(node));
        }
    }

    fn mark_up(&self, node: u64) {
        self.down_nodes.send_if_modified(|down| down.remove(&NodeId(node)).is_some());
    }

    /// Starts at most one campaign against each leadership.
    fn start_campaign_if_due(&self, status: &RaftStatus, down_nodes: &DownNodes, tasks: &mut Tasks) {
        let due = Campaign::due(NodeId(self.me), status.leader, &status.voters, down_nodes);
        let Some((leader, campaign)) = due else { return };
        if *self.startup.admission.borrow() != AdmissionState::Open {
            return;
        }

        let vote = self.vote();
        if tasks.campaign.as_ref().is_some_and(|(against, task)| *against == vote && !task.is_finished()) {
            return;
        }

        let task = tokio::spawn(self.clone().run_campaign(vote, leader, campaign));
        if let Some((_, previous)) = tasks.campaign.replace((vote, task)) {
            previous.abort();
        }
    }

    fn vote(&self) -> Vote {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.vote
    }

    /// Drops the leader's lease on this node, by a leadership transfer to no node. Every other survivor that saw the
    /// leader go down does the same. Returns false if Raft has stopped.
    async fn drop_lease(&self, vote: Vote) -> bool {
        let release = TransferLeaderRequest::new(vote, NodeId::UNASSIGNED.0, None);
        self.raft.handle_transfer_leader(release).await.is_ok()
    }

    /// Asks for votes in turn with the other survivors, until a leader is elected or the old one is back.
    async fn run_campaign(self, vote: Vote, leader: NodeId, mut campaign: Campaign<Instant>) {
        if !self.drop_lease(vote).await {
            return;
        }

        let mut has_logged = false;
        loop {
            // Even the first candidate waits a moment, so that the others also notice that the leader is down.
            let jitter = 10 + rand::random::<u64>() % 10;
            let pause =
                self.timing.candidate_turn() * u32::try_from(campaign.next_turns()).unwrap_or(u32::MAX);
            tokio::time::sleep(pause + Duration::from_millis(jitter)).await;

            let current_vote = self.vote();
            let has_no_new_leader = current_vote == vote || !current_vote.committed;
            // A process that was refused meanwhile must not ask for votes.
            let is_admitted = *self.startup.admission.borrow() == AdmissionState::Open;
            let needs_election =
                is_admitted && self.down_nodes.borrow().contains_key(&leader) && has_no_new_leader;

            let should_continue = match campaign.handle_turn(needs_election, self.leader_contact.last_time())
            {
                CampaignAction::RequestVotes => {
                    if !has_logged {
                        has_logged = true;
                        tracing::info!("the leader is gone: asking for votes to become the new leader");
                    }
                    self.raft.trigger().elect(true).await.is_ok()
                }
                CampaignAction::Skip => self.drop_lease(vote).await,
                CampaignAction::End => false,
            };
            if !should_continue {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::LeaderId;

    #[test]
    fn starting_node_waits_for_missing_log_entries_but_only_briefly_without_a_quorum() {
        let id = |term, index| Some(LogId { leader_id: LeaderId { term, node_id: 1 }, index });
        let startup = StartupState {
            voters: BTreeSet::new(),
            others: BTreeSet::new(),
            started_at: Instant::now(),
            replies: Mutex::default(),
            admission: watch::Sender::new(AdmissionState::Open),
            catch_up_target: Mutex::new(id(2, 7)),
            host: None,
            clone_signs: CloneSigns::default(),
        };
        let must_wait =
            |applied, quorum, waited| startup.must_wait(applied, quorum, startup.started_at + waited);
        let late = CATCH_UP_TIMEOUT * 10;

        assert!(must_wait(id(2, 6), false, Duration::ZERO) && must_wait(id(2, 6), true, late));
        assert!(must_wait(None, true, Duration::ZERO) && must_wait(id(1, 9), true, Duration::ZERO));
        assert!(!must_wait(id(2, 6), false, late), "no leader can send the entry");
        assert!(
            !must_wait(id(2, 6), true, CATCH_UP_WITH_LEADER_TIMEOUT),
            "the entry never arrives, and the devices must still be read"
        );
        assert!(!must_wait(id(2, 7), true, Duration::ZERO));
        assert!(!must_wait(id(3, 5), true, Duration::ZERO), "a later leader has replaced entries 6 and 7");
    }
}
