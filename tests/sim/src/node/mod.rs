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
pub mod propose;
pub mod raft;
pub mod spool;
pub mod state_machine;
mod status;
pub mod timing;
pub mod transport;
pub mod upstream;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::FutureExt as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::AppendError;
use quire_coordinator::health::NodeHealth;
use quire_coordinator::planner::rate_share::RateShare;
use quire_coordinator::raft::divergence;
use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::MemoryTables;
use quire_node::sim::{
    AdmissionReplies, AdmissionState, ChangeFeed, check_introduction, followed_beat_ms, raft_config,
    run_health, should_remember,
};
use quire_proto::cluster::attend_reply::Verdict;
use quire_proto::cluster::{AttendReply, AttendRequest, LogId};
use quire_proto::id::{Epoch, NodeId};
use quire_proto::store::{Bootstrap, Link, Member, command::Kind};
use tokio::sync::{Notify, oneshot, watch};

use super::checks::{CLUSTER_ID, Checks};
use super::disk::SimDisk;
use super::net::{FollowerTiming, SimEnvelope, SimNetwork, SimReply, SimRequest};
use super::node::compaction::SimCompaction;
use super::node::raft::{SimPeer, SimRaft};
use super::node::spool::SimSpool;
use super::node::state_machine::{SimLogStore, SimStateMachine};
use super::node::timing::SimTiming;
use super::node::transport::SimRpcClient;
use super::runtime::{SimProcess, lock, monotonic, monotonic_ms, spawn, spawn_in};
use super::world::SimWorld;

/// `std`'s instants have no constructor; differences from this one are all that counts.
static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// A moment of the process's steady clock, for code that wants `std`'s.
pub fn instant(at: Duration) -> Instant {
    *ORIGIN + at
}

/// What a simulated process is started with.
#[derive(Clone)]
pub struct NodeSetup {
    /// Its node's id.
    pub me: u64,
    /// The machine that it runs on.
    pub machine: usize,
    /// Its label.
    pub name: String,
    /// Its zone.
    pub zone: String,
    /// Of its data directory.
    pub incarnation: u64,
    /// Its data directory.
    pub disk: SimDisk,
    /// It creates the cluster.
    pub bootstraps: bool,
    /// It has just joined, so no peer can know a newer state of it.
    pub just_joined: bool,
    /// Its data directory is neither rolled back nor a clone.
    pub genuine: bool,
}

/// A running process, shared by its tasks.
pub struct SimNode {
    /// What it was started with.
    pub setup: NodeSetup,
    /// Its tasks.
    pub process: Arc<SimProcess>,
    /// The world around it.
    pub world: SimWorld,
    /// What sees everything.
    pub checks: Checks,
    /// The network.
    pub net: SimNetwork,
    /// Real Raft.
    pub raft: SimRaft,
    /// Tells of changes of the tables.
    pub feed: ChangeFeed,
    /// Its own observations.
    pub spool: SimSpool,
    /// Something new is in the spool.
    pub news: Notify,
    /// This process among those of its directory.
    pub session: Bytes,
    /// How often the directory was started.
    pub boot: u64,
    /// The claim in force.
    pub held: watch::Sender<Option<Epoch>>,
    /// The link to the Web Admin.
    pub link: watch::Sender<Link>,
    /// Whose process is known to be gone, and since when.
    pub gone: watch::Sender<BTreeMap<u64, Duration>>,
    /// Whether it may take part.
    pub admission: watch::Sender<AdmissionState>,
    /// What others said of it.
    pub answers: Mutex<AdmissionReplies>,
    /// Who voted when it started.
    pub voters: BTreeSet<u64>,
    /// All others that it knew when it started.
    pub others: BTreeSet<u64>,
    /// When it started.
    pub at: Duration,
    /// Processes in touch.
    pub present: Mutex<BTreeMap<u64, ConnectedPeer>>,
    /// Its part of the zone's packets a second.
    pub share: Mutex<RateShare>,
    /// The packets that it has sent to printers.
    pub packets_sent: AtomicU64,
    /// What it knows of its own and its peers' results.
    pub health: Arc<Mutex<NodeHealth>>,
    /// It cannot apply the settings, and starts no work.
    pub has_unusable_settings: AtomicBool,
    /// When its last packets went out, and how many; whoever has this is the next to send.
    pub last_turn: tokio::sync::Mutex<(Duration, u32)>,
    last_word: Mutex<Option<(Duration, u64)>>,
    /// What it measured.
    pub timing: SimTiming,
    /// What its log holds, and for whom.
    pub volume: SimCompaction,
    /// What may not be contacted, as the collector told it last.
    pub exclude: Mutex<Vec<ipnet::IpNet>>,
    settings: Mutex<(u64, Arc<Settings>, Duration)>,
}

/// A peer process with a liveness stream open to this one.
pub struct ConnectedPeer {
    session: Bytes,
    streams: usize,
    /// Where it is.
    pub peer: SimPeer,
}

/// Why a process failed to start.
pub type SimStartError = String;

impl SimNode {
    /// Starts a process; its tasks run until it is killed.
    ///
    /// # Errors
    /// When the disk is full, or the log cannot be opened.
    pub async fn start(
        world: SimWorld,
        birth: NodeSetup,
        process: Arc<SimProcess>,
    ) -> Result<Arc<SimNode>, SimStartError> {
        let (checks, net) = (world.checks.clone(), world.net.clone());
        spawn(birth.disk.clone().sync_loop());
        let boot = birth.disk.inspect(|image| image.boot) + 1;
        birth.disk.write_synced(|batch| batch.boot(boot)).map_err(|full| full.to_string())?;
        let open = birth.bootstraps || birth.just_joined;
        let mut config = raft_config("simulated", world.plan.snapshot_entries, world.plan.snapshot_entries);
        config.enable_elect = open;
        let feed = ChangeFeed::new();
        let volume = SimCompaction::new(&world.plan, checks.clone());
        let machine = SimStateMachine::new(
            birth.disk.clone(),
            feed.clone(),
            volume.clone(),
            (checks.clone(), birth.me),
        );
        let timing = SimTiming::default();
        let log = SimLogStore(birth.disk.clone(), timing.clone(), volume.clone());
        let health = Arc::default();
        let links = SimRpcClient {
            health: Arc::clone(&health),
            machine: birth.machine,
            me: birth.me,
            net: net.clone(),
            disk: birth.disk.clone(),
            timing: timing.clone(),
            volume: volume.clone(),
        };
        let raft = SimRaft::new(birth.me, Arc::new(config), links, log, machine).await;
        let raft = raft.map_err(|fatal| fatal.to_string())?;
        if birth.bootstraps {
            let peer = SimPeer { machine: birth.machine, incarnation: birth.incarnation };
            raft.initialize(BTreeMap::from([(birth.me, peer)])).await.map_err(|error| error.to_string())?;
        }
        let voters = raft.with_raft_state(|state| state.membership_state.effective().voter_ids().collect());
        let voters: BTreeSet<u64> = voters.await.map_err(|fatal| fatal.to_string())?;
        let mut others: BTreeSet<u64> = members(&birth.disk).iter().map(|member| member.id).collect();
        others.extend(&voters);
        others.remove(&birth.me);
        let gate = if open { AdmissionState::Open } else { AdmissionState::Waiting };
        let node = Arc::new(SimNode {
            spool: SimSpool::open(&birth.disk, birth.me),
            session: Bytes::copy_from_slice(&process.serial.to_be_bytes()),
            boot,
            news: Notify::new(),
            held: watch::Sender::new(None),
            link: watch::Sender::new(Link::default()),
            gone: watch::Sender::new(BTreeMap::new()),
            admission: watch::Sender::new(gate),
            answers: Mutex::default(),
            voters,
            others,
            at: monotonic(),
            present: Mutex::default(),
            share: Mutex::default(),
            packets_sent: AtomicU64::new(0),
            health,
            has_unusable_settings: AtomicBool::new(false),
            last_turn: tokio::sync::Mutex::default(),
            last_word: Mutex::default(),
            timing,
            volume,
            exclude: Mutex::default(),
            settings: Mutex::new((0, Arc::new(Settings::default()), Duration::ZERO)),
            setup: birth,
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
        spawn(node.volume.clone().purge_loop(node.raft.clone()));
        spawn(Arc::clone(&node).end_with_raft());
        Ok(node)
    }

    /// Spawns the tasks that the node's `run` spawns once the process is admitted.
    pub fn spawn_tasks(self: &Arc<Self>) {
        spawn(leader::lead(Arc::clone(self)));
        let node = Arc::clone(self);
        spawn(async move { run_health(&*node).await });
        spawn(upstream::link(Arc::clone(self)));
        spawn(collector::report(Arc::clone(self)));
        spawn(collector::run(Arc::clone(self)));
        spawn(collector::report_reach(Arc::clone(self)));
    }

    /// A process whose Raft has stopped (its disk failed) ends, and whoever supervises it starts another.
    async fn end_with_raft(self: Arc<Self>) {
        let mut metrics = self.raft.metrics();
        loop {
            let failed = metrics.borrow_watched().running_state.as_ref().err().map(ToString::to_string);
            if let Some(why) = failed {
                self.checks.count("processes whose Raft failed");
                self.checks.log(|| format!("machine {}: Raft failed: {why}", self.setup.machine));
                return self.world.ended(&self, None);
            }
            if metrics.changed().await.is_err() {
                return;
            }
        }
    }

    fn serve(self: &Arc<Self>) {
        let weak = Arc::downgrade(self);
        let handler = Arc::new(move |envelope, ask| {
            let node = weak.upgrade();
            async move {
                match node {
                    Some(node) => node.answer(envelope, ask).await,
                    None => SimReply::Refused("this process has ended".to_owned()),
                }
            }
            .boxed()
        });
        self.net.listen(self.setup.machine, Arc::clone(&self.process), handler);
    }

    /// As the node's `server`: who may speak, and then what Raft says.
    async fn answer(self: Arc<Self>, envelope: SimEnvelope, ask: SimRequest) -> SimReply {
        if envelope.to != self.setup.me || envelope.incarnation != self.setup.incarnation {
            return SimReply::Refused("another node is meant".to_owned());
        }
        if let SimRequest::Attend(asks, caller, stream) = ask {
            return SimReply::Attend(self.handle_attend(envelope.from, &asks, (caller, stream)));
        }
        if self.is_removed(envelope.from) {
            return SimReply::Refused("not a member any more".to_owned());
        }
        if let SimRequest::Probe(report) = ask {
            return self.answer_probe(envelope.from, report);
        }
        if *self.admission.borrow() != AdmissionState::Open {
            return SimReply::Refused("this process is not yet known to other members".to_owned());
        }
        let beat_before_ms = self.process.beat_ms();
        let broken = |fatal: String| SimReply::Refused(fatal);
        let vote_reply = |reply| SimReply::Vote(reply, self.timing.own());
        match ask {
            SimRequest::Append(rpc, told) => match self.raft.append_entries(rpc).await {
                Ok(reply) => {
                    let mut is_settled = false;
                    if !matches!(reply, Err(AppendError::HigherVote(_))) {
                        *lock(&self.last_word) = Some((monotonic(), envelope.from));
                        self.process.set_beat(followed_beat_ms(
                            told.beat_ms,
                            beat_before_ms,
                            self.process.beat_ms(),
                        ));
                        self.timing.record_commit_delay(told.commit_delay_ms);
                        is_settled = lock(&self.health).handle_leader_message(told.pause_ms, monotonic_ms());
                    }
                    SimReply::Append(reply, FollowerTiming { is_settled, ..self.timing.own() })
                }
                Err(fatal) => broken(fatal.to_string()),
            },
            SimRequest::Vote(rpc) => {
                self.raft.vote(rpc).await.map_or_else(|fatal| broken(fatal.to_string()), vote_reply)
            }
            SimRequest::PreVote(rpc) => {
                self.raft.pre_vote(rpc).await.map_or_else(|fatal| broken(fatal.to_string()), vote_reply)
            }
            SimRequest::Snapshot(vote, meta, copy) => {
                self.check_history(meta.last_log_id.map_or(0, |last| last.index), &copy.tables);
                let snapshot = openraft::Snapshot { meta, snapshot: copy };
                let reply = self.raft.install_full_snapshot(vote, snapshot).await;
                reply.map_or_else(|fatal| broken(fatal.to_string()), |reply| SimReply::Snapshot(reply.vote))
            }
            SimRequest::Transfer(rpc) => match self.raft.handle_transfer_leader(rpc).await {
                Ok(Ok(())) => SimReply::Done,
                Ok(Err(refused)) => SimReply::Refused(refused.to_string()),
                Err(fatal) => broken(fatal.to_string()),
            },
            SimRequest::Propose(command) => self.handle_forwarded(&command).await,
            SimRequest::PullResults(through) => self.next_results(through),
            SimRequest::TestWebAdmin if self.reaches_web_admin().await => SimReply::Done,
            SimRequest::TestWebAdmin => SimReply::Refused("no way to the Web Admin".to_owned()),
            SimRequest::Attend(..) | SimRequest::Probe(_) => SimReply::Done,
        }
    }

    /// Nobody who is admitted here has left the one history, so the node's `past` may refuse nobody.
    fn check_history(&self, last: u64, theirs: &MemoryTables) {
        let apart = self.setup.disk.inspect(|image| {
            let applied = image.applied.map_or(0, |id| id.index);
            last > applied && divergence::have_diverged(&image.tables, applied, theirs).unwrap_or(true)
        });
        if apart {
            self.checks.violated(format!("node {} takes a snapshot for another history", self.setup.me));
        }
    }

    fn is_removed(&self, node: u64) -> bool {
        self.setup.disk.inspect(|image| {
            let applied = image.applied.map_or(0, |id| id.index);
            let known = rows::member(&image.tables, NodeId(node)).ok().flatten().is_some();
            let bootstrapped = rows::meta(&image.tables).is_ok_and(|meta| !meta.cluster_id.is_empty());
            !known && bootstrapped && applied >= node
        })
    }

    /// Judges an introduction with the node's own code. An admitted peer counts as connected until the stream
    /// breaks.
    fn handle_attend(
        self: &Arc<Self>,
        node: u64,
        asks: &AttendRequest,
        (caller, mut stream): (Arc<SimProcess>, oneshot::Sender<()>),
    ) -> AttendReply {
        if self.is_removed(node) {
            return AttendReply { verdict: Verdict::Removed.into(), ..AttendReply::default() };
        }
        let mut present = lock(&self.present);
        let seen = self.setup.disk.inspect(|image| image.seen.get(&node).cloned()).unwrap_or_default();
        match check_introduction(present.get(&node).map(|caller| &caller.session), &seen, asks) {
            Err(refusal) => {
                self.checks.count("introductions refused");
                return *refusal;
            }
            // A full disk forgets; the process is welcome all the same, as it would be were nothing to be noted.
            Ok(Some(seen)) if should_remember(self.setup.me, node, &self.raft_status().voters) => {
                drop(self.setup.disk.write(|batch| batch.seen(node, seen)));
            }
            Ok(_) => {}
        }
        let (here, there) = (Arc::clone(self), self.world.machine_of(&caller));
        let incarnation = self.world.setup_of(there).map_or(0, |birth| birth.incarnation);
        let (session, peer) = (asks.session.clone(), SimPeer { machine: there, incarnation });
        present.entry(node).or_insert(ConnectedPeer { session, streams: 0, peer }).streams += 1;
        drop(present);
        spawn_in(Some(Arc::clone(&self.process)), async move {
            let hung_up = async {
                stream.closed().await;
                !caller.is_dead() && here.net.is_reachable(there, here.setup.machine)
            };
            tokio::select! {
                biased;
                () = here.net.await_disconnect(here.setup.machine, there, &caller) => {}
                true = hung_up => {}
            }
            let _ = stream.send(());
            let mut present = lock(&here.present);
            if let Some(ConnectedPeer { streams, .. }) = present.get_mut(&node) {
                *streams = streams.saturating_sub(1);
                if *streams == 0 {
                    present.remove(&node);
                }
            }
        });
        let last = self.setup.disk.inspect(|image| image.last());
        let last =
            last.map(|id| LogId { term: id.leader_id.term, node: id.leader_id.node_id, index: id.index });
        let standing = self.raft_status();
        let voters = standing.voters.into_iter().filter(|_| standing.leads && standing.quorum).collect();
        AttendReply { last: Some(last.unwrap_or_default()), voters, ..AttendReply::default() }
    }

    /// When a leader was last heard from, and its id.
    pub fn last_leader_contact(&self) -> Option<(Duration, u64)> {
        *lock(&self.last_word)
    }

    /// The last leader that was heard, and its silence beyond the pause that it announced.
    pub fn silence_of_leader(&self) -> Option<(u64, Duration)> {
        let (at, leader) = self.last_leader_contact()?;
        let pause = Duration::from_millis(lock(&self.health).announced_pause_ms());
        Some((leader, monotonic().saturating_sub(at + pause)))
    }

    /// The settings in force here, with their log index.
    pub fn settings(&self) -> (u64, Arc<Settings>) {
        let (index, toml) = self.setup.disk.inspect(|image| {
            let meta = rows::meta(&image.tables).unwrap_or_default();
            (meta.settings_index, meta.settings_toml)
        });
        let mut known = lock(&self.settings);
        if known.0 != index {
            match Settings::parse(&toml) {
                Ok(settings) => *known = (index, Arc::new(settings), monotonic()),
                Err(bad) => {
                    self.checks.violated(format!("settings that nobody can read are in force: {bad}"))
                }
            }
        }
        (known.0, Arc::clone(&known.1))
    }

    /// How long they have been in force here.
    pub fn settings_age(&self) -> Duration {
        monotonic().saturating_sub(lock(&self.settings).2)
    }

    /// How far the tables are here.
    pub fn applied(&self) -> u64 {
        self.setup.disk.inspect(|image| image.applied.map_or(0, |id| id.index))
    }

    /// What the first node commits first.
    pub fn bootstrap(&self) -> Kind {
        Kind::Bootstrap(Bootstrap {
            cluster_name: "simulated".to_owned(),
            cluster_id: Bytes::from_static(CLUSTER_ID),
            first: Some(Member { id: self.setup.me, ..member(&self.setup) }),
            ..Bootstrap::default()
        })
    }
}

/// The row of a node, as it asks to be let in.
pub fn member(birth: &NodeSetup) -> Member {
    Member {
        name: birth.name.clone(),
        zone: birth.zone.clone(),
        address: format!("machine-{}:7440", birth.machine),
        version: "simulated".to_owned(),
        // An operator's action upgrades the first nodes.
        cluster_version: quire_proto::CLUSTER_VERSION - u32::from(birth.bootstraps),
        incarnation: Bytes::copy_from_slice(&birth.incarnation.to_be_bytes()),
        upstream_csr_der: Bytes::from_static(b"request"),
        ..Member::default()
    }
}

/// All members in the tables of a disk.
pub fn members(disk: &SimDisk) -> Vec<Member> {
    disk.inspect(|image| rows::members(&image.tables)).unwrap_or_default()
}

/// What a member's row says of where it is.
pub fn peer_of(member: &Member) -> Option<SimPeer> {
    let machine = member.address.strip_prefix("machine-")?.split(':').next()?.parse().ok()?;
    let incarnation = u64::from_be_bytes(member.incarnation.as_ref().try_into().ok()?);
    Some(SimPeer { machine, incarnation })
}
