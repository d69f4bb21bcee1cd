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
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quire_cluster::sim::ProposeAttempt;
use quire_proto::cluster::{AttendReply, AttendRequest, HealthReport};

use super::checks::Checks;
use super::node::raft::{SimEntry, SimSnapshotMeta, SimVote, Types};
use super::node::state_machine::SnapshotTables;
use super::runtime::{SimProcess, chance, pick, sleep_ms, spawn_in};
use super::watch;

/// The timing fields of a leader's message, as in `AppendRequest`.
#[derive(Clone, Copy, Debug)]
pub struct LeaderTiming {
    /// The heartbeat interval.
    pub beat_ms: u64,
    /// How much later than usual the next heartbeat may come.
    pub pause_ms: u64,
    /// The time that slow disks add to a commit.
    pub commit_delay_ms: u64,
}

/// The timing fields of a follower's reply, as in `AppendReply`.
#[derive(Clone, Copy, Debug)]
pub struct FollowerTiming {
    /// The 99th percentile of the latency of the follower's synced writes.
    pub fsync_us: u64,
    /// The latency of its latest synced write.
    pub latest_write_us: u64,
    /// Its wall-clock time.
    pub at_ms: u64,
    /// It has seen no fault or change for a while.
    pub is_settled: bool,
}

/// The machine that the Web Admin runs on.
pub const ADMIN_MACHINE: usize = 1_000;

/// A connection that is silent for this long is closed, as in the node's `rpc::client::connect::endpoint`.
const KEEP_ALIVE_MS: u64 = 6_000;

/// An RPC request to a node.
pub enum SimRequest {
    Append(openraft::raft::AppendEntriesRequest<Types>, LeaderTiming),
    Vote(openraft::raft::VoteRequest<Types>),
    PreVote(openraft::raft::VoteRequest<Types>),
    /// A whole snapshot in one message.
    Snapshot(SimVote, SimSnapshotMeta, SnapshotTables),
    /// A leadership transfer.
    Transfer(openraft::raft::TransferLeaderRequest<Types>),
    /// An encoded command for the log.
    Propose(Bytes),
    /// An introduction, with the calling process and its liveness stream. The channel tells each end when the other
    /// has closed the stream.
    Attend(AttendRequest, Arc<SimProcess>, tokio::sync::oneshot::Sender<()>),
    /// A health probe, padded to a large size.
    Probe(Option<HealthReport>),
    /// Asks for the spooled observations after this sequence number.
    PullResults(u64),
    /// Asks the node to test its route to the Web Admin.
    TestWebAdmin,
}

impl SimRequest {
    /// Its name in [`CallCounts`].
    fn kind(&self) -> &'static str {
        match self {
            SimRequest::Append(rpc, _) if !rpc.entries.is_empty() => "entries",
            SimRequest::Append(_, timing) if timing.pause_ms > 0 => "steady heartbeats",
            SimRequest::Append(..) => "other heartbeats",
            SimRequest::Probe(_) => "probes",
            _ => "other calls",
        }
    }

    /// The payload size of the request or its reply, whichever is larger.
    fn payload_bytes(&self) -> usize {
        let entry_bytes = |entry: &SimEntry| match &entry.payload {
            openraft::EntryPayload::Normal(proposal) => proposal.0.len(),
            _ => 0,
        };

        match self {
            SimRequest::Append(rpc, _) => rpc.entries.iter().map(entry_bytes).sum(),
            SimRequest::Propose(command) => command.len(),
            SimRequest::Snapshot(..) | SimRequest::Probe(_) | SimRequest::PullResults(_) => usize::MAX,
            _ => 0,
        }
    }
}

/// A node's reply to an RPC.
pub enum SimReply {
    Append(openraft::raft::AppendResult<Types>, FollowerTiming),
    Vote(openraft::raft::VoteResponse<Types>, FollowerTiming),
    Snapshot(SimVote),
    /// Success, with nothing to return.
    Done,
    /// The result of a forwarded command.
    Proposed(ProposeAttempt),
    Attend(AttendReply),
    Probe(Option<HealthReport>),
    /// An encoded `Record` command with the pulled observations.
    Results(Bytes),
    /// The request was refused, for this reason.
    Refused(String),
}

/// Why a call got no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoReply {
    /// The machine refused the connection, because no process listens.
    Refused,
    /// The connection broke. The request may or may not have been executed.
    Lost,
}

/// Sender and receiver of an RPC.
#[derive(Clone, Copy, Debug, Default)]
pub struct SimEnvelope {
    /// The sender's node id.
    pub from: u64,
    /// The receiver's node id.
    pub to: u64,
    /// The receiver's incarnation, as the sender knows it.
    pub incarnation: u64,
    /// The machine that relays the call.
    pub via: Option<usize>,
}

/// The number of calls of each kind.
pub type CallCounts = BTreeMap<&'static str, u64>;

/// Answers calls.
pub type Handler = Arc<dyn Fn(SimEnvelope, SimRequest) -> BoxFuture<'static, SimReply> + Send + Sync>;

struct Host {
    process: Arc<SimProcess>,
    handler: Handler,
}

#[derive(Default)]
struct State {
    hosts: BTreeMap<usize, Host>,
    /// Machines without power. Calls to them time out instead of being refused.
    powered_off: BTreeSet<usize>,
    /// Directed links that are down, as `(from, to)`.
    cut: BTreeSet<(usize, usize)>,
    /// Machines whose links lose every message above this size.
    max_bytes: BTreeMap<usize, usize>,
    /// Machines that can call, but not be called.
    closed: BTreeSet<usize>,
    /// How many of a thousand calls are lost or late.
    loss_per_mille: u64,
    /// The delay that is added to every message.
    extra_delay_ms: u64,
    /// How many calls each machine has made or got.
    calls: BTreeMap<usize, CallCounts>,
}

/// The network; clones share it.
#[derive(Clone)]
pub struct SimNetwork {
    state: Arc<Mutex<State>>,
    /// Counts changes, to wake the tasks that wait for one.
    changed: Arc<watch::Sender<u64>>,
    checks: Checks,
}

impl SimNetwork {
    #[must_use]
    pub fn new(checks: Checks) -> SimNetwork {
        SimNetwork { state: Arc::default(), changed: Arc::new(watch::channel(0)), checks }
    }

    fn change(&self, apply: impl FnOnce(&mut State)) {
        apply(&mut self.state.lock());
        self.changed.modify(|count| {
            *count += 1;
            true
        });
    }

    /// Routes the calls to a machine to this process and its handler.
    pub fn listen(&self, machine: usize, process: Arc<SimProcess>, handler: Handler) {
        self.change(|state| {
            state.powered_off.remove(&machine);
            state.hosts.insert(machine, Host { process, handler });
        });
    }

    /// Records that a machine's process is gone; with `powered_off`, the machine has lost power too.
    pub fn remove_host(&self, machine: usize, powered_off: bool) {
        self.change(|state| {
            state.hosts.remove(&machine);
            if powered_off {
                state.powered_off.insert(machine);
            }
        });
    }

    /// Cuts or restores one direction of a link.
    pub fn cut(&self, from: usize, to: usize, is_cut: bool) {
        self.change(|state| {
            if is_cut {
                state.cut.insert((from, to));
            } else {
                state.cut.remove(&(from, to));
            }
        });
    }

    /// Makes the links between a machine and the other nodes lose messages above a size.
    pub fn limit_size(&self, machine: usize, max_bytes: Option<usize>) {
        self.change(|state| {
            match max_bytes {
                Some(bytes) => state.max_bytes.insert(machine, bytes),
                None => state.max_bytes.remove(&machine),
            };
        });
    }

    /// Closes or opens a machine's port for the calls of others.
    pub fn close_port(&self, machine: usize, is_closed: bool) {
        self.change(|state| {
            if is_closed {
                state.closed.insert(machine);
            } else {
                state.closed.remove(&machine);
            }
        });
    }

    /// Whether a call of this size passes one hop.
    fn accepts(&self, from: usize, to: usize, bytes: usize) -> bool {
        let state = self.state.lock();
        let fits = |machine| state.max_bytes.get(machine).is_none_or(|max| bytes <= *max);
        fits(&from) && fits(&to) && !state.closed.contains(&to) && !state.cut.contains(&(from, to))
    }

    /// Whether the relay runs, and has working connections to both ends.
    fn can_relay(&self, from: usize, via: usize, to: usize, bytes: usize) -> bool {
        let relay_runs = self.host(via).is_some_and(|(process, _)| !process.is_paused());
        let hop_works =
            |caller, callee| self.accepts(caller, callee, bytes) && self.is_reachable(callee, caller);
        relay_runs && hop_works(from, via) && hop_works(via, to)
    }

    /// Removes all cuts, loss and delay.
    pub fn heal(&self) {
        self.change(|state| {
            state.cut.clear();
            state.max_bytes.clear();
            state.closed.clear();
            state.loss_per_mille = 0;
            state.extra_delay_ms = 0;
        });
    }

    /// Sets how many of a thousand calls are lost or late.
    pub fn set_loss(&self, per_mille: u64) {
        self.state.lock().loss_per_mille = per_mille;
    }

    /// Sets the delay that is added to every message.
    pub fn set_extra_delay(&self, extra_delay_ms: u64) {
        self.state.lock().extra_delay_ms = extra_delay_ms;
    }

    /// Whether messages get through in this direction.
    #[must_use]
    pub fn is_reachable(&self, from: usize, to: usize) -> bool {
        !self.state.lock().cut.contains(&(from, to))
    }

    /// Whether messages get through in both directions.
    #[must_use]
    pub fn are_connected(&self, one: usize, other: usize) -> bool {
        self.is_reachable(one, other) && self.is_reachable(other, one)
    }

    /// Whether the network has no cuts, loss or delay.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.is_lossless() && self.state.lock().cut.is_empty()
    }

    /// Whether the links that are up neither lose nor delay messages.
    #[must_use]
    pub fn is_lossless(&self) -> bool {
        let state = self.state.lock();
        state.loss_per_mille == 0
            && state.extra_delay_ms == 0
            && state.max_bytes.is_empty()
            && state.closed.is_empty()
    }

    #[must_use]
    pub fn is_powered_off(&self, machine: usize) -> bool {
        self.state.lock().powered_off.contains(&machine)
    }

    /// The calls that a machine has made or got since they were last taken.
    pub fn take_calls(&self, machine: usize) -> CallCounts {
        self.state.lock().calls.remove(&machine).unwrap_or_default()
    }

    /// Subscribes to changes of the network.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changed.follow()
    }

    fn host(&self, machine: usize) -> Option<(Arc<SimProcess>, Handler)> {
        let state = self.state.lock();
        state.hosts.get(&machine).map(|host| (Arc::clone(&host.process), Arc::clone(&host.handler)))
    }

    /// Sleeps for the latency of one message.
    pub async fn one_way_delay(&self) {
        let extra_delay_ms = self.state.lock().extra_delay_ms;
        // On a LAN the latency is mostly below a millisecond, which counts as none here, and sometimes a few.
        let lan_delay_ms = if chance(300) { pick(1..4) } else { 0 };
        if lan_delay_ms + extra_delay_ms > 0 {
            sleep_ms(lan_delay_ms + extra_delay_ms).await;
        }
    }

    /// Calls a machine. The call continues even if the caller stops waiting for it.
    pub async fn call(
        &self,
        from: usize,
        to: usize,
        envelope: SimEnvelope,
        request: SimRequest,
    ) -> Result<SimReply, NoReply> {
        for machine in [from, to] {
            *self.state.lock().calls.entry(machine).or_default().entry(request.kind()).or_default() += 1;
        }

        let (reply_sender, reply) = tokio::sync::oneshot::channel();
        let net = self.clone();
        spawn_in(None, async move {
            let outcome = net.deliver(from, to, envelope, request).await;
            let _ = reply_sender.send(outcome);
        });

        reply.await.unwrap_or(Err(NoReply::Lost))
    }

    async fn deliver(
        &self,
        from: usize,
        to: usize,
        envelope: SimEnvelope,
        request: SimRequest,
    ) -> Result<SimReply, NoReply> {
        self.one_way_delay().await;

        let loss_per_mille = self.state.lock().loss_per_mille;
        if chance(loss_per_mille) {
            self.checks.count("messages lost");
            if chance(500) {
                sleep_ms(pick(1..200)).await;
                return Err(NoReply::Lost);
            }
            // TCP retransmits the message after a while.
            sleep_ms(pick(200..4_000)).await;
        }

        let bytes = request.payload_bytes();
        let has_path = match envelope.via {
            Some(via) => self.can_relay(from, via, to, bytes),
            None => self.accepts(from, to, bytes),
        };
        if !has_path || self.is_powered_off(to) {
            self.checks.count("messages into a hole");
            sleep_ms(KEEP_ALIVE_MS).await;
            return Err(NoReply::Lost);
        }

        let Some((process, handler)) = self.host(to) else {
            self.one_way_delay().await;
            let refusal_arrives = envelope.via.is_none() && self.is_reachable(to, from);
            return Err(if refusal_arrives { NoReply::Refused } else { NoReply::Lost });
        };

        self.checks.trace(&(from, to, process.serial));
        let (done, mut reply) = tokio::sync::oneshot::channel();
        spawn_in(Some(Arc::clone(&process)), async move {
            let _ = done.send(handler(envelope, request).await);
        });
        let reply = tokio::select! {
            biased;
            reply = &mut reply => reply.ok(),
            () = process.await_exit() => reply.try_recv().ok(),
        };

        self.one_way_delay().await;
        let lost = chance(loss_per_mille / 2);
        let has_return_path = match envelope.via {
            Some(via) => self.can_relay(from, via, to, bytes),
            None => self.is_reachable(to, from),
        };
        if !has_return_path || lost {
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
            let is_connected = self.are_connected(here, there);
            // The peer's machine closes the connections of a dead process at once.
            if process.is_dead() && is_connected && !self.is_powered_off(there) {
                return;
            }

            let is_silent = || !self.are_connected(here, there) || process.is_paused() || process.is_dead();
            if is_silent() {
                sleep_ms(KEEP_ALIVE_MS).await;
                if is_silent() {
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
