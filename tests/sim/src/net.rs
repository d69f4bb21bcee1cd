//! Simulated network: RPCs between machines, with delay, loss, and links that are down in one direction or
//! both.
//!
//! It behaves like the node's connections:
//!
//! - A call to a machine whose process is gone is refused at once.
//! - A call into a black hole fails after the keep-alive timeout.
//! - A reply may be lost although the call was executed.
//! - A call may arrive long after its caller gave up.
//! - No message arrives twice, because the transport is TCP. A command can, because it is retried when its
//!   outcome is unknown.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use quire_proto::cluster::{AttendReply, AttendRequest, HealthReport};
use quire_proto::store::Outcome;

use super::checks::Checks;
use super::node::raft::{SimEntry, SimSnapshotMeta, SimVote, Types};
use super::node::state_machine::SnapshotTables;
use super::runtime::{SimProcess, chance, lock, pick, sleep_ms, spawn_in};
use super::watch;

/// What a leader's message says besides Raft's content, as in `AppendRequest`.
#[derive(Clone, Copy, Debug)]
pub struct LeaderTiming {
    /// The heartbeat interval.
    pub beat_ms: u64,
    /// How much later than usual the next heartbeat may come.
    pub pause_ms: u64,
    /// The time that slow disks add to a commit.
    pub commit_delay_ms: u64,
}

/// What a reply says besides Raft's content, as in `AppendReply`.
#[derive(Clone, Copy, Debug)]
pub struct FollowerTiming {
    /// The 99th percentile of its synced writes.
    pub fsync_us: u64,
    /// Its latest synced write.
    pub latest_write_us: u64,
    /// Its wall-clock time.
    pub at_ms: u64,
    /// It has seen no fault or change for a while.
    pub is_settled: bool,
}

/// The machine that the Web Admin runs on.
pub const ADMIN_MACHINE: usize = 1_000;

/// After so long without an answer a connection is closed (`rpc::client::endpoint` of the node).
const KEEP_ALIVE_MS: u64 = 6_000;

/// An RPC request to a node.
pub enum SimRequest {
    /// Raft's entries, and the leader's beat.
    Append(openraft::raft::AppendEntriesRequest<Types>, LeaderTiming),
    /// A vote.
    Vote(openraft::raft::VoteRequest<Types>),
    /// Whether a vote would be given.
    PreVote(openraft::raft::VoteRequest<Types>),
    /// A snapshot, whole.
    Snapshot(SimVote, SimSnapshotMeta, SnapshotTables),
    /// To lead.
    Transfer(openraft::raft::TransferLeaderRequest<Types>),
    /// A command for the log.
    Propose(Bytes),
    /// An introduction, from which process; and its stream, by which each end learns that the other has closed it.
    Attend(AttendRequest, Arc<SimProcess>, tokio::sync::oneshot::Sender<()>),
    /// A padded probe.
    Probe(Option<HealthReport>),
    /// For the observations after this number.
    PullResults(u64),
    /// To test the way to the Web Admin.
    TestWebAdmin,
}

impl SimRequest {
    /// The payload of the request or its reply, whichever is larger.
    fn payload_bytes(&self) -> usize {
        let of_entry = |entry: &SimEntry| match &entry.payload {
            openraft::EntryPayload::Normal(proposal) => proposal.0.len(),
            _ => 0,
        };
        match self {
            SimRequest::Append(rpc, _) => rpc.entries.iter().map(of_entry).sum(),
            SimRequest::Propose(command) => command.len(),
            SimRequest::Snapshot(..) | SimRequest::Probe(_) | SimRequest::PullResults(_) => usize::MAX,
            _ => 0,
        }
    }
}

/// A node's reply to an RPC.
pub enum SimReply {
    /// To entries, how long its own writes take, and what its clock says.
    Append(openraft::raft::AppendResult<Types>, FollowerTiming),
    /// To an asked vote.
    Vote(openraft::raft::VoteResponse<Types>, FollowerTiming),
    /// To a snapshot.
    Snapshot(SimVote),
    /// To a transfer or a message that has no other answer.
    Done,
    /// What became of a command.
    Outcome(Outcome),
    /// Somebody else leads, or nobody.
    Elsewhere(Option<u64>),
    /// To an introduction.
    Attend(AttendReply),
    /// To a probe.
    Probe(Option<HealthReport>),
    /// A command with observations.
    Results(Bytes),
    /// It does not want this.
    Refused(String),
}

/// Why there is no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoReply {
    /// Nobody listens there, and the machine says so.
    Refused,
    /// The connection broke: it may have been obeyed or not.
    Lost,
}

/// Sender and receiver of an RPC.
#[derive(Clone, Copy, Debug, Default)]
pub struct SimEnvelope {
    /// The speaker.
    pub from: u64,
    /// The listener.
    pub to: u64,
    /// Of the listener's data directory, as the speaker knows it.
    pub incarnation: u64,
    /// The machine that relays the call.
    pub via: Option<usize>,
}

/// Answers calls.
pub type Handler = Arc<dyn Fn(SimEnvelope, SimRequest) -> BoxFuture<'static, SimReply> + Send + Sync>;

struct Host {
    process: Arc<SimProcess>,
    handler: Handler,
}

#[derive(Default)]
struct State {
    hosts: BTreeMap<usize, Host>,
    /// Machines without power: they refuse nothing.
    dark: BTreeSet<usize>,
    /// Directions that are down.
    cut: BTreeSet<(usize, usize)>,
    /// Machines whose links lose every message above this size.
    max_bytes: BTreeMap<usize, usize>,
    /// Machines that can call, but not be called.
    closed: BTreeSet<usize>,
    /// Of a thousand calls, those that are lost or late.
    loss: u64,
    /// One way, milliseconds.
    slow: u64,
}

/// The network; clones share it.
#[derive(Clone)]
pub struct SimNetwork {
    state: Arc<Mutex<State>>,
    /// Counts changes, for those who wait for one.
    changed: Arc<watch::Sender<u64>>,
    checks: Checks,
}

impl SimNetwork {
    /// Nobody is there yet.
    #[must_use]
    pub fn new(checks: Checks) -> SimNetwork {
        SimNetwork { state: Arc::default(), changed: Arc::new(watch::channel(0)), checks }
    }

    fn change(&self, how: impl FnOnce(&mut State)) {
        how(&mut lock(&self.state));
        self.changed.modify(|count| {
            *count += 1;
            true
        });
    }

    /// A process listens on a machine.
    pub fn listen(&self, machine: usize, process: Arc<SimProcess>, handler: Handler) {
        self.change(|state| {
            state.dark.remove(&machine);
            state.hosts.insert(machine, Host { process, handler });
        });
    }

    /// Records that a machine's process is gone; with `dark`, the machine has lost power too.
    pub fn remove_host(&self, machine: usize, dark: bool) {
        self.change(|state| {
            state.hosts.remove(&machine);
            if dark {
                state.dark.insert(machine);
            }
        });
    }

    /// Cuts or mends one direction.
    pub fn cut(&self, from: usize, to: usize, cut: bool) {
        self.change(|state| {
            if cut {
                state.cut.insert((from, to));
            } else {
                state.cut.remove(&(from, to));
            }
        });
    }

    /// Makes the links between a machine and the other nodes lose messages above a size.
    pub fn limit_size(&self, machine: usize, max_bytes: Option<usize>) {
        self.change(|state| {
            state.max_bytes.remove(&machine);
            state.max_bytes.extend(max_bytes.map(|bytes| (machine, bytes)));
        });
    }

    /// Closes or opens a machine's port for the calls of others.
    pub fn close_port(&self, machine: usize, is_closed: bool) {
        self.change(|state| {
            state.closed.remove(&machine);
            state.closed.extend(is_closed.then_some(machine));
        });
    }

    /// Whether a call of this size passes one hop.
    fn accepts(&self, from: usize, to: usize, bytes: usize) -> bool {
        let state = lock(&self.state);
        let fits = |machine| state.max_bytes.get(machine).is_none_or(|max| bytes <= *max);
        fits(&from) && fits(&to) && !state.closed.contains(&to) && !state.cut.contains(&(from, to))
    }

    /// Whether the relay runs, and has working connections to both ends.
    fn relays(&self, [from, via, to]: [usize; 3], bytes: usize) -> bool {
        self.host(via).is_some_and(|(process, _)| !process.is_paused())
            && [(from, via), (via, to)]
                .iter()
                .all(|&(a, b)| self.accepts(a, b, bytes) && self.is_reachable(b, a))
    }

    /// Removes all cuts, loss and delay.
    pub fn heal(&self) {
        self.change(|state| {
            state.cut.clear();
            state.max_bytes.clear();
            state.closed.clear();
            (state.loss, state.slow) = (0, 0);
        });
    }

    /// Of a thousand calls so many are lost or late from now on.
    pub fn set_loss(&self, parts: u64) {
        lock(&self.state).loss = parts;
    }

    /// Every message takes so many milliseconds longer.
    pub fn set_slow(&self, slow: u64) {
        lock(&self.state).slow = slow;
    }

    /// Whether messages get through in this direction.
    #[must_use]
    pub fn is_reachable(&self, from: usize, to: usize) -> bool {
        !lock(&self.state).cut.contains(&(from, to))
    }

    /// Whether the network has no cuts, loss or delay.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.is_lossless() && lock(&self.state).cut.is_empty()
    }

    /// Whether the links that are up neither lose nor delay messages.
    #[must_use]
    pub fn is_lossless(&self) -> bool {
        let state = lock(&self.state);
        state.loss == 0 && state.slow == 0 && state.max_bytes.is_empty() && state.closed.is_empty()
    }

    /// Whether a machine has lost power.
    #[must_use]
    pub fn is_powered_off(&self, machine: usize) -> bool {
        lock(&self.state).dark.contains(&machine)
    }

    /// Follows changes of the network.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changed.follow()
    }

    fn host(&self, machine: usize) -> Option<(Arc<SimProcess>, Handler)> {
        let state = lock(&self.state);
        state.hosts.get(&machine).map(|host| (Arc::clone(&host.process), Arc::clone(&host.handler)))
    }

    /// Sleeps for the latency of one message.
    pub async fn one_way_delay(&self) {
        let slow = lock(&self.state).slow;
        // A LAN: below a millisecond mostly, which the clock cannot show, and sometimes a few.
        let by = if chance(300) { pick(1..4) } else { 0 };
        if by + slow > 0 {
            sleep_ms(by + slow).await;
        }
    }

    /// Calls a machine. Whoever waits for it may give up; the call goes on.
    ///
    /// # Errors
    /// When there is no answer.
    pub async fn call(
        &self,
        from: usize,
        to: usize,
        envelope: SimEnvelope,
        ask: SimRequest,
    ) -> Result<SimReply, NoReply> {
        let (answer, reply) = tokio::sync::oneshot::channel();
        let net = self.clone();
        spawn_in(None, async move {
            let outcome = net.deliver(from, to, envelope, ask).await;
            let _ = answer.send(outcome);
        });
        reply.await.unwrap_or(Err(NoReply::Lost))
    }

    async fn deliver(
        &self,
        from: usize,
        to: usize,
        envelope: SimEnvelope,
        ask: SimRequest,
    ) -> Result<SimReply, NoReply> {
        self.one_way_delay().await;
        let loss = lock(&self.state).loss;
        if chance(loss) {
            self.checks.count("messages lost");
            if chance(500) {
                sleep_ms(pick(1..200)).await;
                return Err(NoReply::Lost);
            }
            // Sent again by TCP, after a while.
            sleep_ms(pick(200..4_000)).await;
        }
        let bytes = ask.payload_bytes();
        let relays = || envelope.via.map(|via| self.relays([from, via, to], bytes));
        if !relays().unwrap_or_else(|| self.accepts(from, to, bytes)) || self.is_powered_off(to) {
            self.checks.count("messages into a hole");
            sleep_ms(KEEP_ALIVE_MS).await;
            return Err(NoReply::Lost);
        }
        let Some((process, handler)) = self.host(to) else {
            self.one_way_delay().await;
            return Err(if envelope.via.is_none() && self.is_reachable(to, from) {
                NoReply::Refused
            } else {
                NoReply::Lost
            });
        };
        self.checks.trace(&(from, to, process.serial));
        let (done, mut reply) = tokio::sync::oneshot::channel();
        spawn_in(Some(Arc::clone(&process)), async move {
            let _ = done.send(handler(envelope, ask).await);
        });
        let reply = tokio::select! {
            biased;
            reply = &mut reply => reply.ok(),
            () = process.await_exit() => reply.try_recv().ok(),
        };
        self.one_way_delay().await;
        let lost = chance(loss / 2);
        if !relays().unwrap_or_else(|| self.is_reachable(to, from)) || lost {
            self.checks.count("answers lost");
            sleep_ms(if lost { pick(1..200) } else { KEEP_ALIVE_MS }).await;
            return Err(NoReply::Lost);
        }
        reply.ok_or(NoReply::Lost)
    }

    /// Returns when a connection between two machines breaks: the other process ended, or nothing got through
    /// until the keep-alive timeout.
    pub async fn await_disconnect(&self, here: usize, there: usize, process: &Arc<SimProcess>) {
        let mut changes = self.changes();
        loop {
            let open = self.is_reachable(here, there) && self.is_reachable(there, here);
            let stands = process.is_paused();
            if process.is_dead() && open && !self.is_powered_off(there) {
                return;
            }
            if !open || stands || process.is_dead() {
                sleep_ms(KEEP_ALIVE_MS).await;
                let open = self.is_reachable(here, there) && self.is_reachable(there, here);
                if !open || process.is_paused() || process.is_dead() {
                    return;
                }
                continue;
            }
            tokio::select! {
                biased;
                () = process.await_exit() => {}
                _ = changes.next() => {}
            }
        }
    }

    /// Wakes the tasks that wait for a change of the network.
    pub fn notify_changed(&self) {
        self.change(|_| ());
    }
}

/// Waits for a call; a timeout counts as a lost connection.
pub async fn call_with_timeout<T>(
    timeout: Duration,
    call: impl Future<Output = Result<T, NoReply>>,
) -> Result<T, NoReply> {
    super::runtime::timeout(timeout, call).await.unwrap_or(Err(NoReply::Lost))
}
