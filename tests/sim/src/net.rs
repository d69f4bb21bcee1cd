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
use quire_proto::cluster::{AttendReply, AttendRequest};
use quire_proto::store::Outcome;

use super::checks::Checks;
use super::node::raft::{SimSnapshotMeta, SimVote, Types};
use super::node::state_machine::SnapshotTables;
use super::runtime::{SimProcess, chance, lock, pick, sleep_ms, spawn_in};
use super::watch;

/// The machine that the Web Admin runs on.
pub const ADMIN_MACHINE: usize = 1_000;

/// After so long without an answer a connection is closed (`rpc::client::endpoint` of the node).
const KEEP_ALIVE_MS: u64 = 6_000;

/// An RPC request to a node.
pub enum SimRequest {
    /// Raft's entries, and the leader's beat.
    Append(openraft::raft::AppendEntriesRequest<Types>, u64),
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
}

/// A node's reply to an RPC.
pub enum SimReply {
    /// To entries, how long its own writes take, and what its clock says.
    Append(openraft::raft::AppendEntriesResponse<Types>, (u64, u64)),
    /// To an asked vote.
    Vote(openraft::raft::VoteResponse<Types>),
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

    /// Removes all cuts, loss and delay.
    pub fn heal(&self) {
        self.change(|state| {
            state.cut.clear();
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
        let state = lock(&self.state);
        state.cut.is_empty() && state.loss == 0 && state.slow == 0
    }

    /// Whether the links that are up neither lose nor delay messages.
    #[must_use]
    pub fn is_lossless(&self) -> bool {
        let state = lock(&self.state);
        state.loss == 0 && state.slow == 0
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
        if !self.is_reachable(from, to) || self.is_powered_off(to) {
            self.checks.count("messages into a hole");
            sleep_ms(KEEP_ALIVE_MS).await;
            return Err(NoReply::Lost);
        }
        let Some((process, handler)) = self.host(to) else {
            self.one_way_delay().await;
            return Err(if self.is_reachable(to, from) { NoReply::Refused } else { NoReply::Lost });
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
        if !self.is_reachable(to, from) || lost {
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
