//! Whose process is there: one open stream from every node to every voter, from the leader to all.
//!
//! A stream that breaks, and an address that then refuses a connection, mean that the process is gone: the
//! kernel of a living host says so at once, where silence would have to be waited out. A host that is gone
//! says nothing, so the timers of Raft stay as they are. When the leader is gone, its followers drop the
//! lease they hold for it and ask for votes, one after the other.
//!
//! Never: takes silence for absence, or asks for votes against a leader that spoke since the last turn.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use quire_coordinator::raft::fast_election::{Campaign, Turn};
use quire_coordinator::store::rows;
use quire_proto::cluster::attend_reply::Verdict;
use quire_proto::cluster::{AttendReply, RaftNode};
use quire_proto::id::NodeId;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::client::{Net, known_peer};
use super::server::LastWord;
use crate::clock;
use crate::cluster::admission::incarnations::{Register, counts};
use crate::cluster::admission::{ASKED_AGAIN, Admission, Answers};
use crate::cluster::lifecycle::recover::applied;
use crate::cluster::raft::status::{self, Role, Standing};
use crate::cluster::raft::timing::Timing;
use crate::cluster::raft::wire;
use crate::cluster::raft::{LogId, Peer, Raft, Vote, end_of_log, of_state};
use crate::cluster::storage::db::{Store, key};

/// Between two dials after a stream broke; doubled up to [`SELDOM`]. A dying process may accept once more.
const OFTEN: Duration = Duration::from_millis(5);
/// Between two dials of a node that stays away: how late it is seen again.
const SELDOM: Duration = ASKED_AGAIN;

/// For others to say that they know this process.
const INTRODUCTION: Duration = Duration::from_secs(3);
/// For them to make up their mind where one of them sees it twice: 8 s on a LAN, more where each question has a long way.
const DOUBT: Duration = Duration::from_secs(30);
/// For the entries that others have and this process lacks, where nobody leads who could bring them.
const CATCH_UP: Duration = Duration::from_secs(10);
/// The same where somebody leads: a snapshot takes its time, and where none ever arrives whole the devices are still read.
const CATCH_UP_LED: Duration = Duration::from_secs(3_600);
/// Between two notes of what others acknowledged; a directory rolled back by less goes unnoticed.
const LOOK: Duration = Duration::from_secs(1);

/// Whoever was removed before the CA was changed cannot be told so: it trusts nobody who could.
const STRANGE: &str = "it shows a certificate of a CA that this node does not know. If this node was removed from the \
    cluster, whose CA was changed since, let this machine join anew with an empty directory and a new token; else \
    something of another cluster has that node's address";

/// Whose process is known to be gone, and since when.
pub(crate) type Gone = BTreeMap<NodeId, Instant>;

/// What attending needs.
#[derive(Clone)]
pub(crate) struct Presence {
    pub(crate) me: u64,
    pub(crate) raft: Raft,
    pub(crate) net: Net,
    pub(crate) store: Store,
    pub(crate) last_word: LastWord,
    pub(crate) gone: watch::Sender<Gone>,
    pub(crate) register: Register,
    pub(crate) start: Arc<Start>,
    pub(crate) timing: Timing,
}

/// What this process was when it started, and what others said of it since.
pub(crate) struct Start {
    /// Who votes, by this node's own log.
    pub(crate) voters: BTreeSet<u64>,
    /// All others it knows.
    pub(crate) others: BTreeSet<u64>,
    pub(crate) at: Instant,
    pub(crate) answers: Mutex<Answers>,
    pub(crate) admission: watch::Sender<Admission>,
    /// The last entry that another member had when it welcomed this process.
    pub(crate) newest: Mutex<Option<LogId>>,
    /// Who let this node in, as long as it knows nobody else.
    pub(crate) host: Option<RaftNode>,
}

impl Start {
    /// Whom a process that begins with `admission` has to be known to.
    pub(crate) async fn new(raft: &Raft, store: &Store, admission: Admission) -> Result<Self, String> {
        let voters = of_state(raft, |state| state.membership_state.effective().voter_ids().collect());
        let voters: BTreeSet<u64> = voters.await.map_err(|fatal| fatal.to_string())?;
        let view = store.view().map_err(|error| error.to_string())?;
        let members = rows::members(&view).map_err(|fault| fault.to_string())?;
        let mut others: BTreeSet<u64> =
            members.iter().map(|member| member.id).chain(voters.clone()).collect();
        others.remove(raft.node_id());
        let stored = store.meta(key::HOST).map_err(|error| error.to_string())?.filter(|_| members.is_empty());
        let host = stored.map(|stored| wire::decode("who let this node in", &stored)).transpose();
        let host = host.map_err(|error| error.to_string())?;
        let (answers, admission, newest) =
            (Mutex::default(), watch::Sender::new(admission), Mutex::default());
        Ok(Start { voters, others, at: clock::steady(), answers, admission, newest, host })
    }

    /// Waits until others know this process, but not for ever: without them it can only show what it has.
    ///
    /// # Errors
    /// When they know it to be none of theirs.
    pub(crate) async fn introduced(&self) -> Result<(), String> {
        let mut admission = self.admission.subscribe();
        for patience in [INTRODUCTION, DOUBT] {
            let known = tokio::time::timeout(
                patience,
                admission.wait_for(|admission| *admission != Admission::Waiting),
            )
            .await;
            if let Ok(Ok(known)) = known {
                return match &*known {
                    Admission::Shut(why) => Err(why.clone()),
                    Admission::Waiting | Admission::Open => Ok(()),
                };
            }
            if !self.answers.lock().unwrap_or_else(PoisonError::into_inner).doubted() {
                break;
            }
        }
        Ok(())
    }

    /// Waits until the tables in `store` have what other members had when they welcomed this process. Without quorum nobody
    /// brings that, so it is not waited for long; nor for ever with one.
    pub(crate) async fn caught_up(&self, store: &Store, mut standing: watch::Receiver<Standing>) {
        loop {
            let quorum = standing.borrow_and_update().quorum;
            if !self.lacks(applied(store).unwrap_or_default(), quorum, clock::steady()) {
                return;
            }
            if let Ok(Err(_)) = tokio::time::timeout(LOOK, standing.changed()).await {
                return;
            }
        }
    }

    /// Log ids compare by their leaders first. So whoever applied an entry of a later leader lacks nothing of what they had:
    /// the rest of that was never committed, and never will be.
    fn lacks(&self, applied: Option<LogId>, quorum: bool, now: Instant) -> bool {
        let patience = if quorum { CATCH_UP_LED } else { CATCH_UP };
        let newest = *self.newest.lock().unwrap_or_else(PoisonError::into_inner);
        now.saturating_duration_since(self.at) < patience && applied < newest
    }

    /// Waits until others have refused this process for good.
    pub(crate) async fn fenced(&self) -> String {
        let mut admission = self.admission.subscribe();
        loop {
            if let Admission::Shut(why) = &*admission.borrow_and_update() {
                return why.clone();
            }
            if admission.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }
}

/// Streams and the campaign; all end with it.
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

impl Presence {
    /// Attends whom this node should, until aborted.
    pub(crate) async fn run(self, mut standing: watch::Receiver<Standing>) {
        let mut gone = self.gone.subscribe();
        let mut look = tokio::time::interval(LOOK);
        let mut tasks = Tasks::default();
        loop {
            self.judge();
            let now = standing.borrow_and_update().clone();
            self.attend_those(self.wanted(&now), &mut tasks);
            self.campaign_where_due(&now, &gone.borrow_and_update().clone(), &mut tasks);
            tokio::select! {
                changed = standing.changed() => if changed.is_err() { return },
                _ = gone.changed() => {}
                _ = look.tick() => self.note(),
            }
        }
    }

    fn answers(&self) -> MutexGuard<'_, Answers> {
        self.start.answers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn waits(&self) -> bool {
        *self.start.admission.borrow() == Admission::Waiting
    }

    /// Draws the conclusion from what others said of this process.
    fn judge(&self) {
        let Start { voters, others, at, admission, .. } = &*self.start;
        let conclusion = self.answers().admission(self.me, voters, others, *at, clock::steady());
        let changed = admission.send_if_modified(|before| {
            // Once open, missing answers don't close it; once shut, nothing opens it.
            let is_news = *before != conclusion && conclusion != Admission::Waiting;
            let change = is_news && !matches!(before, Admission::Shut(_));
            if change {
                *before = conclusion;
            }
            change
        });
        if changed {
            self.raft.runtime_config().elect(*admission.borrow() == Admission::Open);
        }
    }

    /// Remembers what others acknowledged, by the leader's word or as the leader.
    fn note(&self) {
        let meta = self.store.view().ok().and_then(|view| rows::meta(&view).ok()).unwrap_or_default();
        let heard = meta.heard.into_iter().map(|heard| (heard.node, heard.acked));
        let known = status::acked(&self.raft).into_iter().map(|(id, acked)| (id.0, acked));
        let others = heard.chain(known).filter(|(node, acked)| *node != self.me && *acked > 0);
        if let Err(error) = self.register.note(others) {
            tracing::warn!(%error, "note what others acknowledged");
        }
    }

    /// All voters; for the leader, all members.
    fn wanted(&self, now: &Standing) -> BTreeSet<u64> {
        let mut wanted: BTreeSet<u64> = now.voters.iter().map(|id| id.0).collect();
        if now.role == Role::Leader {
            let members = self.store.view().ok().and_then(|view| rows::members(&view).ok());
            wanted.extend(members.into_iter().flatten().map(|member| member.id));
        }
        if self.waits() {
            wanted.extend(&self.start.others);
            // All whom it knows may have been replaced while it was off.
            wanted.extend(self.register.callers().into_keys());
        }
        if now.voters.is_empty() {
            // Nobody has reached this node since it joined. It may be elsewhere than it said then, and says so where it can.
            wanted.extend(self.start.host.as_ref().map(|host| host.id));
        }
        wanted.remove(&self.me);
        wanted
    }

    fn attend_those(&self, wanted: BTreeSet<u64>, tasks: &mut Tasks) {
        tasks.streams.retain(|node, task| {
            let keep = wanted.contains(node);
            if !keep {
                task.abort();
                self.back(*node);
            }
            keep
        });
        for node in wanted {
            let presence = self.clone();
            tasks.streams.entry(node).or_insert_with(|| tokio::spawn(presence.attend(node)));
        }
    }

    /// Where a node is that the tables do not have.
    fn known(&self, node: u64) -> Option<Peer> {
        let host = self.start.host.iter().find(|host| host.id == node);
        let host = host.cloned().map(|host| Peer { address: host.address, incarnation: host.incarnation });
        known_peer(&self.raft, node).or(host).or_else(|| self.register.callers().remove(&node))
    }

    /// Keeps a stream to one node, for as long as it is wanted.
    async fn attend(self, node: u64) {
        let (mut pause, mut strange) = (OFTEN, false);
        loop {
            match self.net.attend(node, self.known(node)).await {
                Ok(mut stream) => {
                    // Admitted or not, the answer shows a process that lives.
                    while let Ok(Some(reply)) = stream.message().await {
                        if !self.hear(node, &reply) {
                            break;
                        }
                        if reply.verdict() == Verdict::Welcome {
                            pause = OFTEN;
                        }
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => self.leave(node),
                Err(error) if error.to_string().contains("UnknownIssuer") => {
                    if !std::mem::replace(&mut strange, true) {
                        tracing::warn!(node, "{STRANGE}");
                    }
                }
                Err(error) => {
                    tracing::debug!(node, %error, "attend");
                    self.answers().handle_silence(node, clock::steady());
                }
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(SELDOM);
        }
    }

    /// Takes in what a node says of this process; false where that does not count.
    fn hear(&self, node: u64, reply: &AttendReply) -> bool {
        // Of a later version.
        let Ok(verdict) = Verdict::try_from(reply.verdict) else { return true };
        let (Ok(last), Ok(seen)) = (end_of_log(&self.store), self.register.seen(node)) else { return false };
        if !counts(reply, last, &seen) {
            tracing::debug!(node, ?verdict, "an answer that does not count");
            return false;
        }
        if verdict == Verdict::Welcome {
            // Before the gate opens: what then begins waits until it is here.
            let theirs = reply.last.filter(|last| last.index > 0).map(|last| wire::to_log_id(&last));
            let mut newest = self.start.newest.lock().unwrap_or_else(PoisonError::into_inner);
            *newest = (*newest).max(theirs);
            drop(newest);
            self.answers().handle_voters(&reply.voters);
        }
        self.answers().handle(node, verdict, clock::steady());
        self.judge();
        for (other, address) in reply.moved.iter().filter(|(other, _)| **other != self.me) {
            self.net.heard_at(*other, address, false);
        }
        match verdict {
            Verdict::Leaving => self.leave(node),
            Verdict::Welcome => self.back(node),
            Verdict::Older | Verdict::Duplicate | Verdict::Removed => {}
        }
        true
    }

    fn leave(&self, node: u64) {
        self.answers().handle_unreachable(node);
        self.judge();
        self.gone.send_if_modified(|gone| {
            let new = !gone.contains_key(&NodeId(node));
            if new {
                tracing::info!(node, "its process is gone");
                gone.insert(NodeId(node), clock::steady());
            }
            new
        });
    }

    fn back(&self, node: u64) {
        self.gone.send_if_modified(|gone| gone.remove(&NodeId(node)).is_some());
    }

    /// Starts at most one campaign against each leadership.
    fn campaign_where_due(&self, now: &Standing, gone: &Gone, tasks: &mut Tasks) {
        let due = Campaign::due(NodeId(self.me), now.leader, &now.voters, gone);
        let Some((leader, campaign)) = due else { return };
        if *self.start.admission.borrow() != Admission::Open {
            return;
        }
        let vote = self.vote();
        if tasks.campaign.as_ref().is_some_and(|(against, task)| *against == vote && !task.is_finished()) {
            return;
        }
        let campaign = self.clone().campaign((vote, leader), campaign);
        if let Some((_, before)) = tasks.campaign.replace((vote, tokio::spawn(campaign))) {
            before.abort();
        }
    }

    fn vote(&self) -> Vote {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.vote
    }

    /// Nobody's transfer: only the lease goes, here as on every other survivor that saw the same. False at the end of Raft.
    async fn drop_lease(&self, vote: Vote) -> bool {
        let release = TransferLeaderRequest::new(vote, NodeId::NOBODY.0, None);
        self.raft.handle_transfer_leader(release).await.is_ok()
    }

    /// Asks for votes in turn with the other survivors, until somebody leads or the leader's process is there again.
    async fn campaign(self, (vote, leader): (Vote, NodeId), mut campaign: Campaign<Instant>) {
        if !self.drop_lease(vote).await {
            return;
        }
        let mut told = false;
        loop {
            // The first gives the others a moment to see the same.
            let jitter = 10 + rand::random::<u64>() % 10;
            let pause = self.timing.turn() * u32::try_from(campaign.next_turns()).unwrap_or(u32::MAX);
            tokio::time::sleep(pause + Duration::from_millis(jitter)).await;
            let now = self.vote();
            // Whoever was refused since asks for none.
            let open = *self.start.admission.borrow() == Admission::Open;
            let lost = open && self.gone.borrow().contains_key(&leader) && (now == vote || !now.committed);
            let goes_on = match campaign.handle_turn(lost, self.last_word.at()) {
                Turn::Ask => {
                    if !std::mem::replace(&mut told, true) {
                        tracing::info!("the leader is gone: asking for votes");
                    }
                    self.raft.trigger().elect(true).await.is_ok()
                }
                Turn::Spare => self.drop_lease(vote).await,
                Turn::End => false,
            };
            if !goes_on {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::raft::Id;

    #[test]
    fn a_process_waits_for_what_others_had_and_without_quorum_not_for_long() {
        let id = |term, index| Some(LogId { leader_id: Id { term, node_id: 1 }, index });
        let start = Start {
            voters: BTreeSet::new(),
            others: BTreeSet::new(),
            at: Instant::now(),
            answers: Mutex::default(),
            admission: watch::Sender::new(Admission::Open),
            newest: Mutex::new(id(2, 7)),
            host: None,
        };
        let lacks = |applied, quorum, waited| start.lacks(applied, quorum, start.at + waited);
        let late = CATCH_UP * 10;
        assert!(lacks(id(2, 6), false, Duration::ZERO) && lacks(id(2, 6), true, late));
        assert!(lacks(None, true, Duration::ZERO) && lacks(id(1, 9), true, Duration::ZERO));
        assert!(!lacks(id(2, 6), false, late), "nobody is there who could bring it");
        assert!(
            !lacks(id(2, 6), true, CATCH_UP_LED),
            "it never arrives, and somebody has to read the devices"
        );
        assert!(!lacks(id(2, 7), true, Duration::ZERO));
        assert!(!lacks(id(3, 5), true, Duration::ZERO), "a later leader put others in the place of 6 and 7");
    }
}
