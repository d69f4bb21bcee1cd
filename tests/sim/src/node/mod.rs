//! One simulated node process: real Raft on a simulated disk, its RPC handler, and the state that its tasks
//! share.
//!
//! Startup, introduction to the peers and fencing mirror the node's `cluster::lifecycle::{start, launch}` and
//! `cluster::rpc::server`. The node's own code decides admission.
//!
//! The submodules replace those tasks of the node that need sockets or RocksDB. Each names the module that it
//! mirrors.

pub mod collector;
pub mod compaction;
mod health;
pub mod leader;
pub mod liveness;
mod propose;
pub mod raft;
mod snmp;
mod spool;
pub mod state_machine;
mod status;
pub mod timing;
pub mod transport;
pub mod upstream;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::FutureExt as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::{AppendEntriesRequest, AppendError};
use parking_lot::Mutex;
use quire_cluster::Spool;
use quire_cluster::sim::{ProposerHost as _, try_local};
use quire_coordinator::health::NodeHealth;
use quire_coordinator::raft::divergence;
use quire_coordinator::settings::Settings;
use quire_coordinator::store::tables::{MemoryTables, Table, TableRead as _};
use quire_coordinator::store::{rows, settings_text};
use quire_coordinator::version::MIN_WORKING_VERSION;
use quire_node::sim::{
    AdmissionReplies, AdmissionState, ChangeFeed, check_introduction, followed_beat_ms, raft_config,
    run_health, should_remember,
};
use quire_proto::cluster::attend_reply::Verdict;
use quire_proto::cluster::{AttendReply, AttendRequest, LogId};
use quire_proto::id::{ANY_ZONE, Epoch};
use quire_proto::store::{Bootstrap, Link, Member, command::Kind};
use tokio::sync::{oneshot, watch};

use super::checks::{CLUSTER_ID, Checks};
use super::disk::SimDisk;
use super::net::{FollowerTiming, LeaderTiming, SimEnvelope, SimNetwork, SimReply, SimRequest};
use super::node::compaction::SimCompaction;
use super::node::raft::{SimPeer, SimRaft, Types};
use super::node::state_machine::{SimLogStore, SimStateMachine};
use super::node::timing::SimTiming;
use super::node::transport::SimRpcClient;
use super::runtime::{SimProcess, monotonic, monotonic_ms, spawn, spawn_in};
use super::world::SimWorld;

/// An `Instant` cannot be built from a number, so all of them are offsets from this one.
static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Converts a time on the process's monotonic clock for code that takes an `Instant`.
pub fn instant(at: Duration) -> Instant {
    *ORIGIN + at
}

/// What a simulated process is started with.
#[derive(Clone)]
pub struct NodeSetup {
    /// The node id.
    pub me: u64,
    pub machine: usize,
    pub name: String,
    pub zone: String,
    /// The identity of the data directory.
    pub incarnation: u64,
    /// The data directory.
    pub disk: SimDisk,
    /// This node creates the cluster.
    pub bootstraps: bool,
    /// It has just joined, so no peer can know a newer state of it.
    pub just_joined: bool,
    /// Its data directory is neither rolled back nor a clone.
    pub genuine: bool,
}

/// A running process, shared by its tasks.
pub struct SimNode {
    pub setup: NodeSetup,
    pub process: Arc<SimProcess>,
    pub world: SimWorld,
    pub checks: Checks,
    pub net: SimNetwork,
    pub raft: SimRaft,
    /// Publishes changes of the tables.
    pub feed: ChangeFeed,
    pub spool: Spool,
    /// Distinguishes this process from others that use the same data directory.
    pub session: Bytes,
    /// How often a process was started on this data directory.
    pub boot: u64,
    /// The epoch of the claim, while this process holds it.
    pub held_claim: watch::Sender<Option<Epoch>>,
    /// The state of the link to the Web Admin.
    pub link: watch::Sender<Link>,
    /// The peers whose process is known to be gone, and since when.
    pub gone: watch::Sender<BTreeMap<u64, Duration>>,
    /// Whether this process may take part in Raft.
    pub admission: watch::Sender<AdmissionState>,
    /// The peers' replies to this process's introductions.
    pub admission_replies: Mutex<AdmissionReplies>,
    pub voters_at_start: BTreeSet<u64>,
    /// All other nodes that this process knew when it started.
    pub peers_at_start: BTreeSet<u64>,
    pub started_at: Duration,
    pub connected_peers: Mutex<BTreeMap<u64, ConnectedPeer>>,
    /// What this node knows about its own and its peers' results.
    pub health: Arc<Mutex<NodeHealth>>,
    /// Set while the node cannot apply the settings. It then starts no work.
    pub has_unusable_settings: AtomicBool,
    leader_contact: Mutex<Option<SimLeaderContact>>,
    pub timing: SimTiming,
    pub compaction: SimCompaction,
    settings: Mutex<CachedSettings>,
}

/// The last message from a leader.
#[derive(Clone, Copy)]
pub struct SimLeaderContact {
    pub leader: u64,
    pub at: Duration,
}

/// The parsed form of the settings in the tables.
#[derive(Default)]
struct CachedSettings {
    /// Their log index; 0 for the defaults.
    index: u64,
    settings: Arc<Settings>,
}

/// A peer process with a liveness stream open to this one.
pub struct ConnectedPeer {
    session: Bytes,
    streams: usize,
    pub peer: SimPeer,
}

/// Why a process failed to start.
pub type SimStartError = String;

impl SimNode {
    /// Starts a process, whose tasks run until it is killed. Fails if the disk is full or the log cannot be opened.
    pub async fn start(
        world: SimWorld,
        setup: NodeSetup,
        process: Arc<SimProcess>,
    ) -> Result<Arc<SimNode>, SimStartError> {
        let checks = world.checks.clone();
        let net = world.net.clone();
        spawn(setup.disk.clone().sync_loop());
        let boot = setup.disk.inspect(|image| image.boot) + 1;
        setup.disk.write_synced(|batch| batch.set_boot(boot)).map_err(|error| error.to_string())?;

        let is_admitted = setup.bootstraps || setup.just_joined;
        let mut config =
            raft_config("simulated", world.params.snapshot_entries, world.params.snapshot_entries);
        config.enable_elect = is_admitted;

        let feed = ChangeFeed::new();
        let compaction = SimCompaction::new(&world.params, checks.clone());
        let state_machine = SimStateMachine::new(
            setup.disk.clone(),
            feed.clone(),
            compaction.clone(),
            checks.clone(),
            setup.me,
        );
        let timing = SimTiming::default();
        let log =
            SimLogStore { disk: setup.disk.clone(), timing: timing.clone(), compaction: compaction.clone() };
        let health = Arc::default();
        let client = SimRpcClient {
            health: Arc::clone(&health),
            machine: setup.machine,
            me: setup.me,
            net: net.clone(),
            disk: setup.disk.clone(),
            timing: timing.clone(),
            compaction: compaction.clone(),
        };

        let raft = SimRaft::new(setup.me, Arc::new(config), client, log, state_machine).await;
        let raft = raft.map_err(|fatal| fatal.to_string())?;
        let voters_at_start = initialize_voters(&raft, &setup).await?;
        let peers_at_start = known_peers(&setup, &voters_at_start);

        let admission = if is_admitted { AdmissionState::Open } else { AdmissionState::Waiting };
        let node = Arc::new(SimNode {
            spool: spool::open(&setup, &checks).map_err(|error| error.to_string())?,
            session: Bytes::copy_from_slice(&process.serial.to_be_bytes()),
            boot,
            held_claim: watch::Sender::new(None),
            link: watch::Sender::new(Link::default()),
            gone: watch::Sender::new(BTreeMap::new()),
            admission: watch::Sender::new(admission),
            admission_replies: Mutex::default(),
            voters_at_start,
            peers_at_start,
            started_at: monotonic(),
            connected_peers: Mutex::default(),
            health,
            has_unusable_settings: AtomicBool::new(false),
            leader_contact: Mutex::default(),
            timing,
            compaction,
            settings: Mutex::default(),
            setup,
            process,
            world,
            checks,
            net,
            raft,
            feed,
        });

        node.serve();
        spawn(liveness::run(Arc::clone(&node)));
        spawn(timing::tune_heartbeat(Arc::clone(&node)));
        spawn(node.compaction.clone().purge_loop(node.raft.clone()));
        spawn(Arc::clone(&node).end_with_raft());
        Ok(node)
    }

    /// Spawns the tasks that the node's `run` spawns once the process is admitted.
    pub fn spawn_tasks(self: &Arc<Self>) {
        spawn(leader::lead(Arc::clone(self)));
        let node = Arc::clone(self);
        spawn(async move { run_health(&*node).await });
        spawn(upstream::run(Arc::clone(self)));
        spawn(collector::run(Arc::clone(self)));
    }

    /// Ends the process when its Raft stops, which happens after a disk error. The supervisor then restarts it.
    async fn end_with_raft(self: Arc<Self>) {
        let mut metrics = self.raft.metrics();
        loop {
            let failure = metrics.borrow_watched().running_state.as_ref().err().map(ToString::to_string);
            if let Some(error) = failure {
                self.checks.count("processes whose Raft failed");
                self.checks.log(|| format!("machine {}: Raft failed: {error}", self.setup.machine));
                return self.world.restart_after_failure(self.setup.machine);
            }

            if metrics.changed().await.is_err() {
                return;
            }
        }
    }

    fn serve(self: &Arc<Self>) {
        let weak = Arc::downgrade(self);
        let handler = Arc::new(move |envelope, request| {
            let node = weak.upgrade();
            async move {
                match node {
                    Some(node) => node.handle_request(envelope, request).await,
                    None => SimReply::Refused("this process has ended".to_owned()),
                }
            }
            .boxed()
        });

        self.net.listen(self.setup.machine, Arc::clone(&self.process), handler);
    }

    /// Mirrors the node's `cluster::rpc::server`: checks that the sender may make the request, then executes it.
    async fn handle_request(self: Arc<Self>, envelope: SimEnvelope, request: SimRequest) -> SimReply {
        if envelope.to != self.setup.me || envelope.incarnation != self.setup.incarnation {
            return SimReply::Refused("another node is meant".to_owned());
        }
        if let SimRequest::Attend(introduction, caller, stream) = request {
            return SimReply::Attend(self.handle_attend(envelope.from, &introduction, caller, stream));
        }
        if self.is_removed(envelope.from) {
            return SimReply::Refused("not a member any more".to_owned());
        }
        if let SimRequest::Probe(report) = request {
            return self.answer_probe(envelope.from, report);
        }
        if !self.is_admitted() {
            return SimReply::Refused("this process is not yet known to other members".to_owned());
        }

        let vote_reply = |reply| SimReply::Vote(reply, self.timing.own());
        match request {
            SimRequest::Append(rpc, timing) => self.handle_append(envelope.from, rpc, timing).await,
            SimRequest::Vote(rpc) => self.raft.vote(rpc).await.map_or_else(refusal, vote_reply),
            SimRequest::PreVote(rpc) => self.raft.pre_vote(rpc).await.map_or_else(refusal, vote_reply),
            SimRequest::Snapshot(vote, meta, copy) => {
                self.check_history(meta.last_log_id.map_or(0, |last| last.index), &copy.tables);
                let snapshot = openraft::Snapshot { meta, snapshot: copy };
                let reply = self.raft.install_full_snapshot(vote, snapshot).await;
                reply.map_or_else(refusal, |reply| SimReply::Snapshot(reply.vote))
            }
            SimRequest::Transfer(rpc) => match self.raft.handle_transfer_leader(rpc).await {
                Ok(Ok(())) => SimReply::Done,
                Ok(Err(error)) => refusal(error),
                Err(fatal) => refusal(fatal),
            },
            SimRequest::Propose(command) => {
                try_local(&*self, &command).await.map_or_else(refusal, SimReply::Proposed)
            }
            SimRequest::PullResults(through) => self.next_results(through),
            SimRequest::TestWebAdmin if self.reaches_web_admin().await => SimReply::Done,
            SimRequest::TestWebAdmin => SimReply::Refused("no way to the Web Admin".to_owned()),
            SimRequest::Attend(..) | SimRequest::Probe(_) => SimReply::Done,
        }
    }

    /// Passes entries or a heartbeat to Raft, and adopts the sender's timing unless its vote is outdated.
    async fn handle_append(
        &self,
        leader: u64,
        rpc: AppendEntriesRequest<Types>,
        timing: LeaderTiming,
    ) -> SimReply {
        let beat_before_ms = self.process.beat_ms();
        let reply = match self.raft.append_entries(rpc).await {
            Ok(reply) => reply,
            Err(fatal) => return refusal(fatal),
        };

        let mut is_settled = false;
        if !matches!(reply, Err(AppendError::HigherVote(_))) {
            *self.leader_contact.lock() = Some(SimLeaderContact { leader, at: monotonic() });
            self.process.set_beat(followed_beat_ms(timing.beat_ms, beat_before_ms, self.process.beat_ms()));
            self.timing.record_commit_delay(timing.commit_delay_ms);
            is_settled = self.health.lock().handle_leader_message(timing.pause_ms, monotonic_ms());
        }

        SimReply::Append(reply, FollowerTiming { is_settled, ..self.timing.own() })
    }

    /// Checks that a snapshot continues this node's history. All admitted nodes of a run share one history, so the
    /// node's divergence check must never refuse a snapshot.
    fn check_history(&self, snapshot_index: u64, snapshot_tables: &MemoryTables) {
        let has_diverged = self.setup.disk.inspect(|image| {
            let applied = image.applied.map_or(0, |id| id.index);
            snapshot_index > applied
                && divergence::have_diverged(&image.tables, applied, snapshot_tables).unwrap_or(true)
        });
        if has_diverged {
            self.checks
                .report_violation(format!("node {} takes a snapshot for another history", self.setup.me));
        }
    }

    fn is_removed(&self, node: u64) -> bool {
        self.setup.disk.inspect(|image| {
            let applied = image.applied.map_or(0, |id| id.index);
            let known =
                image.tables.get(Table::Members, &rows::number_key(node)).is_ok_and(|row| row.is_some());
            let is_bootstrapped = || rows::meta(&image.tables).is_ok_and(|meta| !meta.cluster_id.is_empty());
            !known && is_bootstrapped() && applied >= node
        })
    }

    /// Judges an introduction with the node's own code. An admitted peer counts as connected until the stream
    /// breaks.
    fn handle_attend(
        self: &Arc<Self>,
        node: u64,
        introduction: &AttendRequest,
        caller: Arc<SimProcess>,
        stream: oneshot::Sender<()>,
    ) -> AttendReply {
        if self.is_removed(node) {
            return AttendReply { verdict: Verdict::Removed.into(), ..AttendReply::default() };
        }

        let mut connected_peers = self.connected_peers.lock();
        let seen = self.setup.disk.inspect(|image| image.seen.get(&node).cloned()).unwrap_or_default();
        let connected_session = connected_peers.get(&node).map(|connected| &connected.session);
        match check_introduction(connected_session, &seen, introduction) {
            Err(reply) => {
                self.checks.count("introductions refused");
                return *reply;
            }
            // The write fails on a full disk. The caller is admitted anyway, as if there were nothing to store.
            Ok(Some(seen)) if should_remember(self.setup.me, node, &self.raft_status().voters) => {
                drop(self.setup.disk.write(|batch| batch.set_seen(node, seen)));
            }
            Ok(_) => {}
        }

        let caller_machine = self.world.machine_of(&caller);
        let incarnation = self.world.setup_of(caller_machine).map_or(0, |setup| setup.incarnation);
        let session = introduction.session.clone();
        let peer = SimPeer { machine: caller_machine, incarnation };
        connected_peers.entry(node).or_insert(ConnectedPeer { session, streams: 0, peer }).streams += 1;
        drop(connected_peers);

        self.spawn_stream_watcher(node, caller, caller_machine, stream);
        self.welcome()
    }

    /// Spawns a task that waits for a peer's liveness stream to end, and then removes it from `connected_peers`.
    fn spawn_stream_watcher(
        self: &Arc<Self>,
        node: u64,
        caller: Arc<SimProcess>,
        caller_machine: usize,
        mut stream: oneshot::Sender<()>,
    ) {
        let this = Arc::clone(self);
        spawn_in(Some(Arc::clone(&self.process)), async move {
            let closed_by_caller = async {
                stream.closed().await;
                !caller.is_dead() && this.net.is_reachable(caller_machine, this.setup.machine)
            };
            tokio::select! {
                biased;
                () = this.net.await_disconnect(this.setup.machine, caller_machine, &caller) => {}
                true = closed_by_caller => {}
            }
            let _ = stream.send(());

            let mut connected_peers = this.connected_peers.lock();
            if let Some(ConnectedPeer { streams, .. }) = connected_peers.get_mut(&node) {
                *streams = streams.saturating_sub(1);
                if *streams == 0 {
                    connected_peers.remove(&node);
                }
            }
        });
    }

    /// The reply to an accepted introduction. Only a leader with a quorum lists the voters.
    fn welcome(&self) -> AttendReply {
        let last = self.setup.disk.inspect(|image| image.last_log_id());
        let last =
            last.map(|id| LogId { term: id.leader_id.term, node: id.leader_id.node_id, index: id.index });

        let status = self.raft_status();
        let voters =
            if status.leads && status.quorum { status.voters.into_iter().collect() } else { Vec::new() };
        AttendReply { last: Some(last.unwrap_or_default()), voters, ..AttendReply::default() }
    }

    pub fn last_leader_contact(&self) -> Option<SimLeaderContact> {
        *self.leader_contact.lock()
    }

    /// The last leader that was heard, and its silence beyond the pause that it announced.
    pub fn silence_of_leader(&self) -> Option<(u64, Duration)> {
        let contact = self.last_leader_contact()?;
        let pause = Duration::from_millis(self.health.lock().announced_pause_ms());
        Some((contact.leader, monotonic().saturating_sub(contact.at + pause)))
    }

    /// The settings in force here, with their log index.
    pub fn settings(&self) -> (u64, Arc<Settings>) {
        let index = self.meta().settings_index;

        let mut cached = self.settings.lock();
        if cached.index != index {
            match Settings::parse(&settings_text::toml(&self.setup.disk).unwrap_or_default()) {
                Ok(settings) => {
                    *cached = CachedSettings { index, settings: Arc::new(settings) };
                }
                Err(error) => self
                    .checks
                    .report_violation(format!("settings that nobody can read are in force: {error}")),
            }
        }
        (cached.index, Arc::clone(&cached.settings))
    }

    /// False for an address that the settings exclude, or give to another zone.
    pub fn may_contact(&self, settings: &Settings, ip: IpAddr) -> bool {
        let discovery = &settings.discovery;
        let foreign = discovery
            .segments
            .iter()
            .filter(|segment| segment.zone != ANY_ZONE && segment.zone != self.setup.zone);
        !foreign.map(|segment| &segment.prefix).chain(&discovery.exclude).any(|prefix| prefix.contains(&ip))
    }

    /// The index of the last applied entry.
    pub fn applied(&self) -> u64 {
        self.setup.disk.inspect(|image| image.applied.map_or(0, |id| id.index))
    }

    /// The first command of a new cluster.
    pub fn bootstrap_command(&self) -> Kind {
        Kind::Bootstrap(Bootstrap {
            cluster_name: "simulated".to_owned(),
            cluster_id: Bytes::from_static(CLUSTER_ID),
            first: Some(Member { id: self.setup.me, ..member(&self.setup) }),
            ..Bootstrap::default()
        })
    }
}

/// Returns the voters that Raft knows. A node that creates the cluster first makes itself the only one.
async fn initialize_voters(raft: &SimRaft, setup: &NodeSetup) -> Result<BTreeSet<u64>, SimStartError> {
    if setup.bootstraps {
        let peer = SimPeer { machine: setup.machine, incarnation: setup.incarnation };
        raft.initialize(BTreeMap::from([(setup.me, peer)])).await.map_err(|error| error.to_string())?;
    }

    let voters = raft
        .with_raft_state(|state| state.membership_state.effective().voter_ids().collect::<BTreeSet<u64>>());
    voters.await.map_err(|fatal| fatal.to_string())
}

/// All other nodes that are in the members table or among the voters.
fn known_peers(setup: &NodeSetup, voters: &BTreeSet<u64>) -> BTreeSet<u64> {
    let mut peers: BTreeSet<u64> = members(&setup.disk).iter().map(|member| member.id).collect();
    peers.extend(voters);
    peers.remove(&setup.me);
    peers
}

fn refusal(error: impl ToString) -> SimReply {
    SimReply::Refused(error.to_string())
}

/// The member row with which a node asks to join.
pub fn member(setup: &NodeSetup) -> Member {
    Member {
        name: setup.name.clone(),
        zone: setup.zone.clone(),
        address: format!("machine-{}:7440", setup.machine),
        version: "simulated".to_owned(),
        // An operator's action upgrades the first nodes.
        cluster_version: if setup.bootstraps { MIN_WORKING_VERSION } else { quire_proto::CLUSTER_VERSION },
        incarnation: Bytes::copy_from_slice(&setup.incarnation.to_be_bytes()),
        upstream_csr_der: Bytes::from_static(b"request"),
        ..Member::default()
    }
}

/// All members in the tables of a disk.
pub fn members(disk: &SimDisk) -> Vec<Member> {
    disk.inspect(|image| rows::members(&image.tables)).unwrap_or_default()
}

/// The machine and incarnation in a member's row.
pub fn peer_of(member: &Member) -> Option<SimPeer> {
    let machine = member.address.strip_prefix("machine-")?.split(':').next()?.parse().ok()?;
    let incarnation = u64::from_be_bytes(member.incarnation.as_ref().try_into().ok()?);
    Some(SimPeer { machine, incarnation })
}
