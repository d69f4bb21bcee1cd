//! The [`Snmp`] handle and the tokio task that drives the engine core.
//!
//! The task moves datagrams, deadlines and results between the core, the sockets and the callers. It is the
//! only production code in this crate that reads the clock. Its one decision is the time against which
//! deadlines are checked.
//!
//! Invariant: a deadline passes only after the sockets' buffers were drained. A response that has arrived is
//! never requested again just because this host was slow. Under a flood, deadlines pass late, but they do
//! pass.

mod check_sockets;
pub mod simulated;

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use ipnet::IpNet;
use quire_platform::ping::Pinger;
use quire_platform::{ECHO_REQUEST, PingReply};
use tokio::sync::{mpsc, oneshot};

use self::check_sockets::CheckSockets;
use crate::engine::EngineCore;
use crate::exchange::Exchange;
use crate::icmp_history::IcmpHistory;
use crate::rate::networks::{LimitTable, NetworkLimit};
use crate::rate::path_stats::PathStats;
use crate::send_thread::SendThread;
use crate::socket::{SendBatch, Sockets, TTL, UnsentPacket};
use crate::stats::SharedStats;
use crate::{
    AnyRequest, Credential, KnownAgent, LearnedLimit, LinkSharing, PacketKind, PacketsByKind, RetryPolicy,
    SearchPolicy, Slowdown, SnmpAnswer, SnmpError, SnmpOptions, Stats, StepSource, Sweep, SweepEvent,
    SweepPasses,
};

/// Lower bound on the capacity of the command queue, which is otherwise `SnmpOptions::window`. The driver
/// empties it on every iteration. A command and its exchange take about 50 bytes each, so 7 MB in all. When
/// it is full a request is `Busy`, as it would be in the core; waiting would double the caller's memory.
const MIN_COMMAND_QUEUE: usize = 1024;
/// Events in a sweep's channel. When it is full, the core buffers `sweep::MAX_PENDING_EVENTS` more and then starts no
/// new address.
const SWEEP_CHANNEL_CAPACITY: usize = 1024;
/// Delay before a full sweep channel is tried again.
const FULL_CHANNEL_RETRY: Duration = Duration::from_millis(5);
/// Delay before packets that the kernel had no room for are sent again.
const SEND_RETRY: Duration = Duration::from_millis(1);
/// Consecutive incomplete reads after which everything buffered at the first of them has been read. The
/// buffer (`SnmpOptions::receive_buffer`, which the kernel doubles) holds about 20,000 small packets, and
/// each read takes at least 16.
const MAX_PARTIAL_READS: u32 = 4096;

/// Handle of the engine. It is cheap to clone; the engine stops when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Snmp {
    inner: Arc<HandleInner>,
    /// What the packets of this handle's sweeps count as.
    probe_kind: PacketKind,
    /// The same for its requests.
    request_kind: PacketKind,
}

#[derive(Debug)]
struct HandleInner {
    commands: mpsc::Sender<Command>,
    counters: Arc<SharedStats>,
    /// The time between two packets, in nanoseconds.
    interval: AtomicU64,
    network_limits: parking_lot::Mutex<Arc<LimitTable>>,
}

/// Channel for a request's result, in the form that the core returns it ([`super::engine::Completion`]).
type Reply = oneshot::Sender<Box<Result<SnmpAnswer, SnmpError>>>;

enum Command {
    Request {
        peer: SocketAddr,
        /// `None` for a request that the credential's SNMP version cannot express.
        exchange: Option<Box<Exchange>>,
        reply: Reply,
    },
    Sweep(Box<SweepCommand>),
    Interval(Duration),
    ExternalPacket,
    PathStats(oneshot::Sender<Vec<(IpNet, PathStats)>>),
    Exclude(Vec<IpNet>),
    Policy(Box<SearchPolicy>),
    Sharing(Box<LinkSharing>),
    NetworkLimits(Arc<LimitTable>),
    KnownAgents(Vec<KnownAgent>),
    Limit(Box<LearnedLimit>),
    CheckLost(BTreeSet<IpNet>),
    HoldSweeps(Duration),
}

/// A sweep to start, and the channel for its events.
struct SweepCommand {
    sweep: Sweep,
    steps: Option<Box<dyn StepSource>>,
    passes: SweepPasses,
    kind: PacketKind,
    events: mpsc::Sender<SweepEvent>,
}

impl SweepCommand {
    fn may_ping(&self) -> bool {
        let has_pings = self.passes.communities.as_ref().is_some_and(|policy| policy.ping);
        self.steps.is_some() || has_pings && Credential::are_several(&self.sweep.credentials)
    }
}

impl Snmp {
    /// Opens the sockets, on ports that the kernel chooses, and starts the engine on the current tokio runtime.
    pub async fn bind(mut options: SnmpOptions) -> io::Result<Snmp> {
        while options.seed == 0 {
            options.seed = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
        }

        quire_platform::process::use_fine_timers();
        let sockets = Sockets::open(options.receive_buffer)?;
        let (snmp, callers) = Callers::new(&options);
        let counters = snmp.inner.counters.clone();

        let now = Instant::now();
        let core = EngineCore::new(options, counters.clone(), now);
        let driver = Driver {
            core,
            counters,
            sockets,
            ping: None,
            checks: CheckSockets::default(),
            callers,
            batch: SendBatch::default(),
            drained: DrainMark::new(now),
            send_thread: None,
        };
        tokio::spawn(driver.run());

        Ok(snmp)
    }

    /// A handle whose sweeps and requests all count as checks.
    pub fn for_checks(&self) -> Snmp {
        Snmp { probe_kind: PacketKind::Check, request_kind: PacketKind::Check, ..self.clone() }
    }

    /// A handle whose sweeps count as probes between sweeps. The reads of what they find remain reads.
    pub fn for_probes_between_sweeps(&self) -> Snmp {
        Snmp { probe_kind: PacketKind::BetweenSweeps, ..self.clone() }
    }

    /// Sends one request to one peer. The request is queued at once, before the future is polled. The future
    /// is small, because very many may be waiting.
    pub fn request<Q: Into<AnyRequest>>(
        &self,
        peer: SocketAddr,
        credential: &Arc<Credential>,
        request: Q,
        retry_policy: RetryPolicy,
    ) -> impl Future<Output = Result<SnmpAnswer, SnmpError>> + Send + use<Q> {
        let (reply, result) = oneshot::channel();
        let mut exchange = Exchange::new(credential.clone(), &request.into(), retry_policy).map(Box::new);
        if let Some(exchange) = &mut exchange {
            exchange.kind = self.request_kind;
        }
        let command = Command::Request { peer, exchange, reply };

        // If the engine has stopped, the command is dropped, and its dropped `reply` yields `Closed` below.
        if let Err(mpsc::error::TrySendError::Full(Command::Request { reply, .. })) =
            self.inner.commands.try_send(command)
        {
            let _ = reply.send(Box::new(Err(SnmpError::Busy)));
        }

        result.map(|received| received.map_or(Err(SnmpError::Closed), |boxed| *boxed))
    }

    /// Sends the same request to many addresses, in a single pass.
    pub fn sweep(&self, sweep: Sweep) -> mpsc::Receiver<SweepEvent> {
        self.sweep_in_passes(sweep, SweepPasses::default())
    }

    /// Sends the same request to very many addresses. Dropping the receiver ends the sweep; not reading it pauses the
    /// sweep.
    pub fn sweep_in_passes(&self, sweep: Sweep, passes: SweepPasses) -> mpsc::Receiver<SweepEvent> {
        self.start_sweep(sweep, None, passes)
    }

    /// The same, with further addresses after `sweep.peers`: those of `steps`. The pass is `First` or `Both`.
    pub fn sweep_in_steps(
        &self,
        sweep: Sweep,
        steps: impl StepSource + 'static,
        passes: SweepPasses,
    ) -> mpsc::Receiver<SweepEvent> {
        self.start_sweep(sweep, Some(Box::new(steps)), passes)
    }

    /// The ID of the SNMPv3 engine at an address, if one answers. No user and no community is sent.
    pub async fn discover_engine(&self, peer: SocketAddr) -> Option<bytes::Bytes> {
        let peers = Box::new(std::iter::once(peer));
        let mut events = self.sweep(Sweep { peers, credentials: Vec::new(), oids: Vec::new() });

        let mut found = None;
        while let Some(event) = events.recv().await {
            if let SweepEvent::NeedsCredentials { engine_id, .. } = event {
                found = Some(engine_id);
            }
        }
        found
    }

    fn start_sweep(
        &self,
        sweep: Sweep,
        steps: Option<Box<dyn StepSource>>,
        passes: SweepPasses,
    ) -> mpsc::Receiver<SweepEvent> {
        let (events, receiver) = mpsc::channel(SWEEP_CHANNEL_CAPACITY);
        let kind = self.probe_kind;
        self.command(Command::Sweep(Box::new(SweepCommand { sweep, steps, passes, kind, events })));
        receiver
    }

    /// Stops sending to these prefixes. Requests in flight to them end as if nothing answered there.
    pub fn exclude(&self, prefixes: Vec<IpNet>) {
        self.command(Command::Exclude(prefixes));
    }

    pub fn set_policy(&self, policy: SearchPolicy) {
        self.command(Command::Policy(Box::new(policy)));
    }

    /// Says which links other machines search too, so that each link's limit holds for all of them together.
    pub fn set_link_sharing(&self, sharing: LinkSharing) {
        self.command(Command::Sharing(Box::new(sharing)));
    }

    /// Replaces the limits of single networks.
    pub fn set_network_limits(&self, limits: Vec<NetworkLimit>) {
        let mut table = self.inner.network_limits.lock();
        *table = Arc::new(table.replaced_by(limits));
        self.command(Command::NetworkLimits(table.clone()));
    }

    /// The time between two packets to an address; zero unless its network has a limit of its own.
    pub fn network_interval(&self, ip: std::net::IpAddr) -> Duration {
        self.inner.network_limits.lock().interval(ip)
    }

    /// Waits until the limit of an address's network allows packets outside the engine, and charges them to it.
    pub async fn wait_for_network(&self, ip: std::net::IpAddr, packets: u32) {
        let table = self.inner.network_limits.lock().clone();
        table.wait(ip, packets).await;
    }

    /// Charges packets outside the engine to the limit of their network. Returns how long they should wait.
    pub fn charge_network(&self, ip: std::net::IpAddr, packets: u32) -> Duration {
        let now = tokio::time::Instant::now().into_std();
        self.inner.network_limits.lock().charge(ip, packets, now) - now
    }

    /// Lets the path checks ask these agents, as far as the policy allows.
    pub fn add_known_agents(&self, agents: Vec<KnownAgent>) {
        self.command(Command::KnownAgents(agents));
    }

    pub fn learned_limit(&self) -> Option<LearnedLimit> {
        self.inner.counters.learned_limit()
    }

    pub(crate) fn icmp_history(&self) -> parking_lot::MutexGuard<'_, IcmpHistory> {
        self.inner.counters.icmp_history.lock()
    }

    /// Continues with the limit of an earlier engine.
    pub fn restore_limit(&self, limit: LearnedLimit) {
        self.command(Command::Limit(Box::new(limit)));
    }

    /// Why the running sweeps are slower than the rate limit allows, if they are.
    pub fn slowdown(&self) -> Option<Slowdown> {
        self.inner.counters.slowdown()
    }

    /// The /24s whose hosts have stopped answering, and for which the search no longer waits.
    pub fn lost_ranges(&self) -> BTreeSet<IpNet> {
        self.inner.counters.lost_ranges.lock().clone()
    }

    /// Sends a path check to each of these lost ranges, unless it has had one lately. The pause grows with the time of the loss.
    pub fn check_lost_ranges(&self, ranges: BTreeSet<IpNet>) {
        self.command(Command::CheckLost(ranges));
    }

    /// Makes all sweeps wait for this time.
    pub(crate) fn hold_sweeps(&self, duration: Duration) {
        self.command(Command::HoldSweeps(duration));
    }

    /// Changes the rate limit, given as the time between two packets. Zero means no limit.
    pub fn set_interval(&self, interval: Duration) {
        let nanos = u64::try_from(interval.as_nanos()).unwrap_or(u64::MAX);
        self.inner.interval.store(nanos, Ordering::Relaxed);
        self.command(Command::Interval(interval));
    }

    /// Charges a packet that another part of the node sent to the rate limit. Returns the minimum interval
    /// between two such packets.
    pub fn count_external_packet(&self) -> Duration {
        self.inner.counters.external_packets.add(1);
        self.command(Command::ExternalPacket);
        self.interval()
    }

    /// Like [`Snmp::count_external_packet`], and also counts the packet by its kind.
    pub fn count_external_packet_as(&self, kind: PacketKind) -> Duration {
        self.count_as(kind);
        self.count_external_packet()
    }

    pub(crate) fn count_as(&self, kind: PacketKind) {
        self.inner.counters.by_kind.add(kind);
    }

    pub fn packets_by_kind(&self) -> PacketsByKind {
        self.inner.counters.by_kind.read()
    }

    /// The time between two packets; zero without a rate limit.
    pub fn interval(&self) -> Duration {
        Duration::from_nanos(self.inner.interval.load(Ordering::Relaxed))
    }

    /// Waits until the engine has stopped although this handle still exists. Every peer then appears silent.
    pub async fn stopped(&self) {
        self.inner.commands.closed().await;
    }

    /// The current values of the counters.
    pub fn stats(&self) -> Stats {
        self.inner.counters.read()
    }

    /// Path statistics for each /24 and /64, in no order. Networks silent for six hours are left out.
    pub async fn path_stats(&self) -> Vec<(IpNet, PathStats)> {
        let (reply, stats) = oneshot::channel();
        self.command(Command::PathStats(reply));
        stats.await.unwrap_or_default()
    }

    /// Queues a command without blocking. If the queue is full, a spawned task waits for room.
    fn command(&self, command: Command) {
        if let Err(mpsc::error::TrySendError::Full(command)) = self.inner.commands.try_send(command) {
            let commands = self.inner.commands.clone();
            tokio::spawn(async move {
                let _ = commands.send(command).await;
            });
        }
    }
}

/// The reply channel of each request, indexed by its ticket. A ticket is reused once its result is delivered.
#[derive(Default)]
struct Replies {
    waiting: Vec<Option<Reply>>,
    free: Vec<u32>,
}

impl Replies {
    fn add(&mut self, reply: Reply) -> u64 {
        if let Some(index) = self.free.pop() {
            self.waiting[index as usize] = Some(reply);
            return index.into();
        }

        self.waiting.push(Some(reply));
        self.waiting.len() as u64 - 1
    }

    fn is_awaited(&self, ticket: u64) -> bool {
        let reply = usize::try_from(ticket).ok().and_then(|index| self.waiting.get(index));
        reply.and_then(Option::as_ref).is_some_and(|reply| !reply.is_closed())
    }

    fn take(&mut self, ticket: u64) -> Option<Reply> {
        let reply = self.waiting.get_mut(usize::try_from(ticket).ok()?)?.take()?;
        self.free.push(ticket as u32);
        Some(reply)
    }
}

/// The channels between the handles and the core.
struct Callers {
    commands: mpsc::Receiver<Command>,
    /// At most as many as the core has slots for requests.
    replies: Replies,
    /// The id and event channel of each running sweep.
    sweeps: Vec<(u32, mpsc::Sender<SweepEvent>)>,
}

impl Callers {
    fn new(options: &SnmpOptions) -> (Snmp, Callers) {
        let (commands, receiver) = mpsc::channel(options.window.max(MIN_COMMAND_QUEUE));
        let counters = Arc::new(SharedStats::default());
        let interval = AtomicU64::new(1_000_000_000_u64.checked_div(options.rate.into()).unwrap_or(0));

        let inner =
            Arc::new(HandleInner { commands, counters, interval, network_limits: Default::default() });
        let snmp = Snmp { inner, probe_kind: PacketKind::Search, request_kind: PacketKind::Read };
        (snmp, Callers { commands: receiver, replies: Replies::default(), sweeps: Vec::new() })
    }

    fn handle_command(&mut self, core: &mut EngineCore, command: Command, now: Instant) {
        match command {
            Command::Request { peer, exchange, reply } => {
                let ticket = self.replies.add(reply);
                core.request_encoded(ticket, peer, exchange);
            }
            Command::Sweep(sweep) => {
                let SweepCommand { sweep, steps, passes, kind, events } = *sweep;
                let id = core.start_sweep(sweep, steps, &passes);
                core.set_sweep_kind(id, kind);
                self.sweeps.push((id, events));
            }
            Command::Exclude(prefixes) => core.exclude(prefixes),
            Command::Policy(policy) => core.set_policy(*policy),
            Command::Sharing(sharing) => core.set_link_sharing(*sharing),
            Command::NetworkLimits(table) => core.set_network_limits(table),
            Command::KnownAgents(agents) => core.add_known_agents(agents, now),
            Command::CheckLost(ranges) => core.check_lost_ranges(&ranges, now),
            Command::HoldSweeps(duration) => core.hold_sweeps(duration, now),
            Command::Limit(limit) => core.restore_limit(*limit, now),
            Command::Interval(interval) => core.set_interval(interval, now),
            Command::ExternalPacket => core.count_external_packets(1, now),
            Command::PathStats(reply) => drop(reply.send(core.path_stats(now))),
        }
    }

    /// Delivers request results and sweep events; true if a sweep's channel is full.
    fn deliver(&mut self, core: &mut EngineCore) -> bool {
        while let Some((ticket, result)) = core.poll_event() {
            if let Some(reply) = self.replies.take(ticket) {
                // The caller may have dropped its future.
                let _ = reply.send(result);
            }
        }

        let mut channel_full = false;
        self.sweeps.retain(|(id, events)| {
            if events.is_closed() {
                core.end_sweep(*id);
                return false;
            }

            while core.has_sweep_event(*id) {
                let Ok(permit) = events.try_reserve() else {
                    channel_full = true;
                    return true;
                };
                if let Some(event) = core.poll_sweep_event(*id) {
                    let is_last = matches!(event, SweepEvent::Done(_));
                    permit.send(event);
                    if is_last {
                        return false;
                    }
                }
            }
            true
        });
        channel_full
    }
}

struct Driver {
    core: EngineCore,
    counters: Arc<SharedStats>,
    sockets: Sockets,
    /// Opened for the first sweep in steps at which the system allows it.
    ping: Option<Pinger>,
    checks: CheckSockets,
    callers: Callers,
    /// Packets that the core has produced and the kernel has not accepted yet.
    batch: SendBatch,
    drained: DrainMark,
    /// Started with the first full batch; `Some(None)` if the thread could not be spawned.
    send_thread: Option<Option<SendThread>>,
}

/// The reason why the idle driver woke up.
enum Wakeup {
    Command(Command),
    /// The last handle was dropped.
    Closed,
    /// A socket is ready, or the deadline has come.
    SocketOrTimer,
}

/// The time up to which all received packets have been read. Deadlines are checked against it: a response in
/// a socket's buffer has arrived, however late it is read, and after a pause of this host there are many.
struct DrainMark {
    at: Instant,
    /// Incomplete reads since `at`.
    partial_reads: u32,
    /// The time of the first of those reads.
    since: Instant,
}

impl DrainMark {
    fn new(now: Instant) -> DrainMark {
        DrainMark { at: now, partial_reads: 0, since: now }
    }

    /// Records a read, and whether it took `all` packets. Under a flood, deadlines pass late, but they do
    /// pass. Reads are counted instead of time, because none happen during a pause.
    fn record_read(&mut self, all: bool, now: Instant) {
        if all {
            *self = DrainMark::new(now);
            return;
        }

        if self.partial_reads == 0 {
            self.since = now;
        }
        self.partial_reads += 1;
        if self.partial_reads == MAX_PARTIAL_READS {
            self.at = self.since;
            self.partial_reads = 0;
        }
    }
}

impl Driver {
    async fn run(mut self) {
        loop {
            loop {
                match self.callers.commands.try_recv() {
                    Ok(command) => self.handle_command(command),
                    Err(mpsc::error::TryRecvError::Empty) => break,
                    Err(mpsc::error::TryRecvError::Disconnected) => return,
                }
            }

            let mut busy = self.receive();
            self.core.handle_timeout(self.drained.at);
            busy |= self.transmit();
            let sweep_channel_full = self.callers.deliver(&mut self.core);
            if busy {
                tokio::task::yield_now().await;
                continue;
            }

            let deadline = self.next_deadline(sweep_channel_full);
            match self.wait(deadline).await {
                Wakeup::Command(command) => self.handle_command(command),
                Wakeup::Closed => return,
                Wakeup::SocketOrTimer => {}
            }
        }
    }

    /// The core's next deadline, or an earlier time at which to retry a full sweep channel or an unsent batch.
    fn next_deadline(&self, sweep_channel_full: bool) -> Option<Instant> {
        let mut deadline = self.core.poll_timeout();
        let mut no_later_than =
            |at: Instant| deadline = Some(deadline.map_or(at, |deadline| deadline.min(at)));
        if sweep_channel_full {
            no_later_than(Instant::now() + FULL_CHANNEL_RETRY);
        }
        if let Some(at) = self.checks.poll_at {
            no_later_than(at);
        }
        if !self.batch.is_done() {
            no_later_than(Instant::now() + SEND_RETRY);
        }
        deadline
    }

    /// Waits for a command, a ready socket or the deadline.
    async fn wait(&mut self, deadline: Option<Instant>) -> Wakeup {
        let sleep = async {
            match deadline {
                Some(at) => tokio::time::sleep_until(at.into()).await,
                None => std::future::pending().await,
            }
        };

        let echo_reply = async {
            match &self.ping {
                Some(ping) => ping.ready().await,
                None => std::future::pending().await,
            }
        };

        tokio::select! {
            command = self.callers.commands.recv() => command.map_or(Wakeup::Closed, Wakeup::Command),
            () = self.sockets.ready() => Wakeup::SocketOrTimer,
            () = echo_reply => Wakeup::SocketOrTimer,
            () = sleep => Wakeup::SocketOrTimer,
        }
    }

    fn handle_command(&mut self, command: Command) {
        if matches!(&command, Command::Sweep(sweep) if sweep.may_ping()) && self.ping.is_none() {
            self.ping = Pinger::open(TTL, self.core.options.receive_buffer).ok();
            self.core.can_ping = self.ping.is_some();
        }

        let may_change_dscp = matches!(command, Command::Policy(_) | Command::Sweep(_));
        self.callers.handle_command(&mut self.core, command, Instant::now());
        if may_change_dscp {
            self.sockets.set_dscp(self.core.guard.dscp());
            self.ping.iter().for_each(|ping| ping.set_dscp(self.core.guard.dscp()));
        }
    }

    /// Reads ICMP errors and datagrams from the sockets; true if there may be more.
    fn receive(&mut self) -> bool {
        let now = Instant::now();
        // Packets that arrived while this thread was busy may not have marked their socket as ready yet.
        let force_read = self.core.is_overdue(now);

        let core = &mut self.core;
        self.checks.receive(core, now);
        // An echo reply counts only while its step runs, and the errors and datagrams may end that.
        let on_ping_reply = |reply| {
            // An error may concern only ping, so it must not end the search of a range.
            if let PingReply::Echo(from) = reply {
                core.counters.icmp_history.lock().record_ping_passed(from.into());
                core.handle_echo_reply(from);
            }
        };
        let replies_drained = self.ping.as_ref().is_none_or(|ping| ping.receive(on_ping_reply));
        let errors_drained =
            self.sockets.receive_errors(|icmp| core.handle_icmp(icmp.peer, icmp.error, icmp.sender, now));
        let datagrams_drained = self
            .sockets
            .receive(force_read, |from, ttl, datagram| core.handle_datagram(from, ttl, datagram, now));

        let all = replies_drained && errors_drained && datagrams_drained;
        self.drained.record_read(all, now);
        !all
    }

    /// Sends a batch; true if it was sent and there may be more.
    fn transmit(&mut self) -> bool {
        let now = Instant::now();
        self.checks.transmit(&mut self.core, now);
        if self.batch.is_done() {
            let is_awaited = |ticket| self.callers.replies.is_awaited(ticket);
            while self.batch.add(|packet| {
                send_pings(&mut self.core, self.ping.as_ref(), now);
                self.core.poll_transmit(now, is_awaited, packet)
            }) {}
        }

        let has_unlimited_sweep = self.core.has_unlimited_sweep();
        let core = &mut self.core;
        let counters = &self.counters;
        let mut on_unsent = |UnsentPacket { peer, bytes, full }| {
            counters.send_errors.add(1);
            counters.bytes_unsent.add(bytes as u64);
            core.discount_unsent(peer);
            // Only a full queue is reported. A peer without a route may have one soon, so that error counts as an
            // unanswered transmission and says nothing about the peer.
            if full {
                core.handle_queue_full(peer, now);
            }
        };
        if let Some(Some(send_thread)) = &mut self.send_thread {
            send_thread.reclaim(&mut on_unsent);
        }
        if self.batch.is_done() {
            return false;
        }

        if self.batch.is_full() && has_unlimited_sweep {
            // Without a thread, this task sends everything.
            let start_thread = || SendThread::start(&self.sockets).ok();
            let send_thread = self.send_thread.get_or_insert_with(start_thread);
            if send_thread.as_mut().is_some_and(|send_thread| send_thread.try_submit(&mut self.batch)) {
                return true;
            }
        }

        let full = self.batch.is_full();
        self.batch.send(|peer| self.sockets.for_peer(peer), on_unsent) && full
    }
}

/// Sends the echo requests that are due.
fn send_pings(core: &mut EngineCore, socket: Option<&Pinger>, now: Instant) {
    let Some(socket) = socket else { return };
    while let Some(to) = core.poll_ping(now) {
        if socket.send(to).is_err() {
            core.counters.send_errors.add(1);
            core.counters.bytes_unsent.add(ECHO_REQUEST.len() as u64);
        } else {
            core.counters.by_kind.add(PacketKind::Ping);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const READ_INTERVAL: Duration = Duration::from_micros(100);

    /// Every pending request waits in the command queue and then in a slot of the engine, so their sizes matter.
    #[test]
    fn queued_snmp_command_and_exchange_need_at_most_64_bytes_each() {
        let command = size_of::<Command>();
        let exchange = size_of::<Exchange>();
        assert!(command <= 56 && exchange <= 64, "{command} and {exchange} bytes");
    }

    #[test]
    fn snmp_request_is_no_longer_awaited_once_its_reply_receiver_is_dropped() {
        let mut replies = Replies::default();
        let (reply, receiver) = oneshot::channel();
        let ticket = replies.add(reply);
        assert!(replies.is_awaited(ticket) && !replies.is_awaited(ticket + 1));

        drop(receiver);
        assert!(!replies.is_awaited(ticket));
    }

    #[test]
    fn socket_drained_timestamp_does_not_advance_after_a_pause_until_the_buffer_is_empty() {
        let began = Instant::now();
        let mut mark = DrainMark::new(began);
        let resumed = began + Duration::from_secs(60);

        // A full buffer is read 16 packets at a time, with another pause in the middle.
        for read in 0..1_400u32 {
            let paused = if read < 700 { Duration::ZERO } else { Duration::from_secs(60) };
            mark.record_read(false, resumed + paused + read * READ_INTERVAL);
            assert_eq!(mark.at, began, "read {read}");
        }

        let then = resumed + Duration::from_secs(61);
        mark.record_read(true, then);
        assert_eq!(mark.at, then);
    }

    #[test]
    fn socket_drained_timestamp_advances_under_a_flood_that_never_empties_the_buffer() {
        let began = Instant::now();
        let mut mark = DrainMark::new(began);

        (1..=3 * MAX_PARTIAL_READS).for_each(|read| mark.record_read(false, began + read * READ_INTERVAL));
        assert_eq!(
            mark.at,
            began + (2 * MAX_PARTIAL_READS + 1) * READ_INTERVAL,
            "everything that had arrived by then was read"
        );
    }
}
