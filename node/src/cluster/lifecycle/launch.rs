//! Launch and shutdown of a running node: Raft on its database, the listener, and the background tasks.
//!
//! A panic in one of these tasks stops the node, because no other task would do its work.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::FutureExt as _;
use quire_proto::store::{Outcome, command, outcome};
use quire_web::LimitedListener;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use super::addresses::NodeAddresses;
use super::join::JoinService;
use super::node_identity::{NodeIdentity, random_id};
use crate::clock;
use crate::cluster::admission::AdmissionState;
use crate::cluster::admission::incarnations::IncarnationTable;
use crate::cluster::admission::refusal;
use crate::cluster::pki::node_keys::NodeKeys;
use crate::cluster::pki::renewal::CertRenewer;
use crate::cluster::pki::trust_roots::TrustRoots;
use crate::cluster::raft::compaction::LogSize;
use crate::cluster::raft::log_writer::{LogWriter, LogWriterJoiner};
use crate::cluster::raft::propose::Proposer;
use crate::cluster::raft::snapshot::{IncomingSnapshot, OutgoingSnapshot};
use crate::cluster::raft::state_machine::StateMachine;
use crate::cluster::raft::status::{self, RaftStatus};
use crate::cluster::raft::timing::RaftTiming;
use crate::cluster::raft::{LogStore, Raft, RaftPeer, RaftTuning, run_blocking};
use crate::cluster::rpc::client::{Introduction, RpcClient};
use crate::cluster::rpc::listener;
use crate::cluster::rpc::liveness_client::{DownNodes, LivenessClient, StartupState};
use crate::cluster::rpc::members::MemberTable;
use crate::cluster::rpc::remote_render::PeerRenderQueue;
use crate::cluster::rpc::server::{LeaderContact, RaftService};
use crate::cluster::storage::change_feed::ChangeFeed;
use crate::cluster::storage::data_dir::DataDir;
use crate::cluster::storage::db::NodeDb;
use crate::cluster::storage::disk_space::{self, DiskSpace};
use crate::cluster::storage::spool::{MAX_SPOOLED_OBSERVATIONS, Spool};
use crate::cluster::{LocalNode, OpenError};
use crate::tls::{Acceptor, Connector, TlsKeyPair, TrustStore};

/// Timeout for the first commit. A sole voter elects itself within one election timeout, but a slow disk
/// takes longer, and a recovery first applies everything left in its log.
const FIRST_COMMIT_TIMEOUT: Duration = Duration::from_secs(300);
/// Interval between checks for unused rows.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);

/// A started node.
pub(crate) struct RunningNode {
    pub(crate) me: LocalNode,
    /// No option has fixed `me.address`.
    pub(crate) is_address_detected: bool,
    pub(crate) node_keys: Arc<NodeKeys>,
    pub(crate) upstream_key: TlsKeyPair,
    pub(crate) spool: Spool,
    pub(crate) proposer: Proposer,
    pub(crate) status: watch::Receiver<RaftStatus>,
    pub(crate) feed: ChangeFeed,
    pub(crate) down_nodes: watch::Sender<DownNodes>,
    pub(crate) space: watch::Receiver<DiskSpace>,
    pub(crate) leader_contact: LeaderContact,
    pub(crate) startup: Arc<StartupState>,
    pub(crate) render_queue: PeerRenderQueue,
    pub(crate) timing: RaftTiming,
    tasks: Mutex<Tasks>,
    joiner: LogWriterJoiner,
}

#[derive(Default)]
struct Tasks {
    leaving: Option<watch::Sender<bool>>,
    stop: Option<oneshot::Sender<()>>,
    serving: Option<JoinHandle<()>>,
    others: Vec<JoinHandle<()>>,
}

/// Raft on a database, and the threads that write for it.
pub(crate) struct RaftEngine {
    pub(crate) proposer: Proposer,
    feed: ChangeFeed,
    timing: RaftTiming,
    log_size: LogSize,
    outgoing_snapshot: OutgoingSnapshot,
    joiner: LogWriterJoiner,
}

impl RaftEngine {
    /// Starts Raft where its log ends. With `elect` it may stand for election.
    pub(crate) async fn start(
        me: &LocalNode,
        store: &NodeDb,
        connector: Connector,
        introduction: Introduction,
        tuning: &RaftTuning,
        elect: bool,
    ) -> Result<RaftEngine, OpenError> {
        let timing = RaftTiming::open(store).map_err(OpenError::during("read the pace"))?;
        let writer =
            LogWriter::start(store, timing.clone()).map_err(OpenError::during("start the log's threads"))?;
        let joiner = writer.joiner();
        let (feed, shelf) = (ChangeFeed::new(), OutgoingSnapshot::default());
        let machine = StateMachine::open(store.clone(), feed.clone(), shelf.clone(), tuning.cluster_version)
            .map_err(OpenError::during("open the tables"))?;
        let (cluster_id, of_net) = (me.cluster_id.clone(), timing.clone());
        let of_store = (store.clone(), shelf.clone());
        let net = RpcClient::new(me.id.0, cluster_id, connector, of_store, introduction, of_net);
        let mut config = tuning.config(&me.cluster_name);
        config.enable_elect = elect;
        let config = config.validate().map_err(OpenError::during("configure Raft"))?;
        let volume = LogSize::new(tuning.keep_entries);
        let log = LogStore::new(store.clone(), writer, volume.clone());
        let raft =
            timing.heartbeat.scope(Raft::new(me.id.0, Arc::new(config), net.clone(), log, machine)).await;
        let raft = raft.map_err(OpenError::during("open the log"))?;
        let proposer = Proposer { me: me.id.0, raft, net, store: store.clone(), admission: None };
        Ok(RaftEngine { proposer, feed, timing, log_size: volume, outgoing_snapshot: shelf, joiner })
    }

    /// Stops Raft and waits for its threads.
    pub(crate) async fn stop(self) -> Result<(), OpenError> {
        let RaftEngine { proposer, joiner, .. } = self;
        proposer.raft.shutdown().await.map_err(OpenError::during("stop Raft"))?;
        drop(proposer);
        let joined = run_blocking(move || {
            joiner.join();
            Ok(())
        });
        joined.await.map_err(OpenError::during("end the log's threads"))
    }
}

/// Runs Raft on this node alone, without a listener, until `first` is committed. With `found` the node is the
/// first member of a new cluster; otherwise log and tables must name it as the only voter.
pub(crate) async fn commit_alone(
    me: &LocalNode,
    authorities: &TrustRoots,
    store: &NodeDb,
    first: command::Kind,
    found: Option<RaftPeer>,
    tuning: &RaftTuning,
) -> Result<(), OpenError> {
    let what = "commit the first entry";
    let trust = TrustStore::new(&authorities.roots()).map_err(OpenError::during(what))?;
    let connector = Connector::new(None, trust);
    let engine = RaftEngine::start(me, store, connector, Introduction::default(), tuning, true).await?;
    if let Some(peer) = found {
        let members = BTreeMap::from([(me.id.0, peer)]);
        engine.proposer.raft.initialize(members).await.map_err(OpenError::during(what))?;
    }
    let committed = loop {
        match engine.proposer.propose(first.clone(), FIRST_COMMIT_TIMEOUT).await {
            // Each has done a part of a recovery, of which there are only so many.
            Ok(Outcome { result: Some(outcome::Result::Done(false)), .. }) => {}
            committed => break committed,
        }
    };
    engine.stop().await?;
    committed.map(|_| ()).map_err(OpenError::during(what))
}

/// Spawns a task that runs as long as the node. If it panics the node stops, because no other task does its
/// work.
fn spawn_critical(feed: &ChangeFeed, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    let feed = feed.clone();
    tokio::spawn(async move {
        if AssertUnwindSafe(task).catch_unwind().await.is_err() {
            feed.set_fatal_error(&"a task of this node panicked; its log has it");
        }
    })
}

/// Limits the database's memory for compression dictionaries, and frees disk space: that of tables which a
/// snapshot had replaced when the node last stopped, and of incomplete snapshots. Runs until aborted; the
/// start does not wait for it.
async fn run_db_cleanup(store: NodeDb, gate: IncomingSnapshot) {
    for look in 0_u64.. {
        let (store, gate) = (store.clone(), gate.clone());
        if let Err(error) = run_blocking(move || clean_db_once(&store, &gate, look == 0)).await {
            tracing::debug!(%error, "the database takes more than it needs");
        }
        tokio::time::sleep(CLEANUP_INTERVAL).await;
    }
}

fn clean_db_once(store: &NodeDb, gate: &IncomingSnapshot, first: bool) -> std::io::Result<()> {
    if first {
        store.limit_dictionary_buffers()?;
    }
    if gate.delete_abandoned(store, clock::monotonic())? || first {
        store.compact_inactive()?;
    }
    Ok(())
}

/// State shared by the RPC server and the liveness client.
struct RpcContext {
    spool: Spool,
    feed: ChangeFeed,
    leader_contact: LeaderContact,
    status: watch::Receiver<RaftStatus>,
    leaving: watch::Sender<bool>,
    incarnations: IncarnationTable,
    startup: Arc<StartupState>,
    render_queue: PeerRenderQueue,
    timing: RaftTiming,
    incoming_snapshot: IncomingSnapshot,
}

impl RpcContext {
    /// Starts answering other nodes; the sender ends it.
    fn serve(
        &self,
        me: &LocalNode,
        proposer: &Proposer,
        (vault, life): (&NodeKeys, Duration),
        entrance: LimitedListener,
        acceptor: Acceptor,
    ) -> (oneshot::Sender<()>, JoinHandle<()>) {
        let members = RaftService {
            me: me.id.0,
            cluster_id: me.cluster_id.clone(),
            incarnation: me.incarnation.clone(),
            store: proposer.store.clone(),
            spool: self.spool.clone(),
            member_table: MemberTable(proposer.store.clone()),
            raft: proposer.raft.clone(),
            net: proposer.net.clone(),
            incoming_snapshot: self.incoming_snapshot.clone(),
            space_check: disk_space::SnapshotSpaceCheck::of(vault.path()),
            releases: crate::cluster::ReleaseCache::of(vault.path()),
            leader_contact: self.leader_contact.clone(),
            leaving: self.leaving.subscribe(),
            admission: self.startup.admission.clone(),
            incarnations: self.incarnations.clone(),
            render_queue: self.render_queue.handle(),
            timing: self.timing.clone(),
            keys: vault.keys().clone(),
            trust: vault.trust(),
            status: self.status.clone(),
        };
        let doorkeeper = JoinService::new(proposer.clone(), vault.keys().clone(), life);
        let (stop, stopped) = oneshot::channel();
        let serving = listener::serve(entrance, acceptor, members, doorkeeper, stopped);
        (stop, spawn_critical(&self.feed, serving))
    }

    /// Starts the liveness streams to other nodes.
    fn spawn_liveness_client(&self, proposer: &Proposer, gone: &watch::Sender<DownNodes>) -> JoinHandle<()> {
        let presence = LivenessClient {
            me: proposer.me,
            raft: proposer.raft.clone(),
            net: proposer.net.clone(),
            store: proposer.store.clone(),
            leader_contact: self.leader_contact.clone(),
            down_nodes: gone.clone(),
            incarnations: self.incarnations.clone(),
            startup: Arc::clone(&self.startup),
            timing: self.timing.clone(),
        };
        spawn_critical(&self.feed, presence.run(self.status.clone()))
    }
}

/// Starts Raft and the listener.
pub(crate) async fn launch(
    parts: NodeIdentity,
    directory: DataDir,
    place: NodeAddresses,
    store: NodeDb,
    tuning: &RaftTuning,
    gate: AdmissionState,
) -> Result<RunningNode, OpenError> {
    let me = parts.local_node(place.listen)?;
    let vault = Arc::new(NodeKeys::new(&parts, directory)?);
    let (acceptor, connector) = vault.tls();
    let spool =
        Spool::open(&store, me.id, MAX_SPOOLED_OBSERVATIONS).map_err(OpenError::during("open the spool"))?;
    let counted = store.clone();
    let boot = run_blocking(move || Ok(counted.increment_start_count()?))
        .await
        .map_err(OpenError::during("count the start"))?;
    let (address, incarnation) = (me.address.clone(), me.incarnation.clone());
    let introduction = Introduction { session: random_id()?, boot, address, incarnation };
    let elect = gate == AdmissionState::Open;
    let engine = RaftEngine::start(&me, &store, connector, introduction, tuning, elect).await?;
    let RaftEngine { mut proposer, feed, timing, log_size: volume, outgoing_snapshot: shelf, joiner } =
        engine;
    let start =
        StartupState::new(&proposer.raft, &store, gate).await.map_err(OpenError::during("open the log"))?;
    proposer.admission = Some(start.admission.subscribe());
    let (tell, standing) = watch::channel(RaftStatus::default());
    let shared = RpcContext {
        spool: spool.clone(),
        feed: feed.clone(),
        leader_contact: LeaderContact::default(),
        status: standing.clone(),
        leaving: watch::Sender::new(false),
        incarnations: IncarnationTable::new(store.clone()),
        startup: Arc::new(start),
        render_queue: PeerRenderQueue::new(),
        timing: timing.clone(),
        incoming_snapshot: IncomingSnapshot::default(),
    };
    let life = tuning.certificate_life;
    let entrance = LimitedListener::new(place.listener, tuning.max_unauthenticated);
    let (stop, serving) = shared.serve(&me, &proposer, (&vault, life), entrance, acceptor);
    let gone = watch::Sender::new(DownNodes::new());
    let attending = shared.spawn_liveness_client(&proposer, &gone);
    let (raft, last_word) = (proposer.raft.clone(), shared.leader_contact.clone());
    let (tell_space, space) = watch::channel(DiskSpace::default());
    let watching =
        spawn_critical(&feed, disk_space::monitor(vault.path().to_owned(), proposer.clone(), tell_space));
    let last_resort = disk_space::run_last_resort(
        vault.path().to_owned(),
        proposer.clone(),
        space.clone(),
        standing.clone(),
    );
    let thinning = spawn_critical(&feed, last_resort);
    let keeper = CertRenewer { proposer: proposer.clone(), vault: vault.clone(), life };
    let keeping = spawn_critical(&feed, keeper.run());
    let heard = (last_word, feed.clone());
    let observe = status::publish_status(raft, heard, gone.subscribe(), timing.clone(), tell);
    let observing = spawn_critical(&feed, observe);
    let purging = spawn_critical(&feed, volume.run_compaction(proposer.raft.clone(), shelf));
    let sparing = spawn_critical(&feed, run_db_cleanup(store.clone(), shared.incoming_snapshot.clone()));
    let pacing = spawn_critical(&feed, timing.clone().run(me.id, store, standing.clone()));
    Ok(RunningNode {
        me,
        is_address_detected: parts.metadata.detected,
        node_keys: vault,
        upstream_key: parts.upstream_key,
        spool,
        proposer,
        status: standing,
        feed,
        down_nodes: gone,
        space,
        leader_contact: shared.leader_contact,
        startup: shared.startup,
        render_queue: shared.render_queue,
        timing,
        tasks: Mutex::new(Tasks {
            leaving: Some(shared.leaving),
            stop: Some(stop),
            serving: Some(serving),
            others: vec![observing, attending, watching, thinning, keeping, sparing, pacing, purging],
        }),
        joiner,
    })
}

impl RunningNode {
    /// Runs a task until the node stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let task = spawn_critical(&self.feed, task);
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner).others.push(task);
    }

    /// Stops Raft, the listener and every task; waits for them, but not for ever.
    pub(crate) async fn stop(&self) {
        let failed = self.status.borrow().failed.clone();
        // Raft itself may not have noticed yet.
        let failed = self.feed.fatal_error().map(str::to_owned).or(failed);
        refusal::record_damage(self.node_keys.path(), &failed.unwrap_or_default());
        let tasks = std::mem::take(&mut *self.tasks.lock().unwrap_or_else(PoisonError::into_inner));
        if let Some(leaving) = &tasks.leaving {
            leaving.send_replace(true);
        }
        // Listener and tasks first: a question to a Raft that has stopped is an error in the log.
        if let Some(stop) = tasks.stop {
            let _ = stop.send(());
        }
        if let Some(mut serving) = tasks.serving {
            // Peers get a moment to end their calls; then connections are cut.
            if tokio::time::timeout(Duration::from_secs(1), &mut serving).await.is_err() {
                serving.abort();
                let _ = serving.await;
            }
        }
        for task in tasks.others {
            task.abort();
            let _ = task.await;
        }
        if let Err(reason) = self.proposer.raft.shutdown().await {
            tracing::warn!(%reason, "stop Raft");
        }
    }

    /// Waits until the database is closed: its threads first, then its handles.
    pub(crate) async fn close(self) {
        // The vault holds the directory's lock until all is closed.
        let RunningNode { proposer, spool, joiner, node_keys: _locked, .. } = self;
        let store = proposer.store.clone();
        drop((proposer, spool));
        let _ = run_blocking(move || {
            joiner.join();
            // A compaction that makes room would hold on to it for minutes.
            store.db().cancel_all_background_work(false);
            // Connection tasks of the listener let go of their handles as they end.
            for _ in 0..500 {
                if store.handle_count() == 1 {
                    break;
                }
                std::thread::sleep(Duration::from_millis(10));
            }
            drop(store);
            Ok(())
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use rocksdb::WriteBatch;

    use super::*;
    use crate::cluster::storage::db::STATE;

    /// Else a full disk, of which the node died, would stay full.
    #[test]
    fn tables_that_were_replaced_before_a_crash_leave_the_disk_at_the_next_start() {
        let dir = tempfile::TempDir::new().unwrap();
        let store = NodeDb::open(dir.path()).unwrap();
        let idle = store.family(STATE[1]).unwrap();
        let files = || {
            let files = store.db().live_files().unwrap().into_iter();
            files.filter(|file| file.column_family_name == STATE[1]).map(|file| file.size).sum::<usize>()
        };
        let mut batch = WriteBatch::default();
        (0..10_000_u32).for_each(|n| batch.put_cf(idle, n.to_be_bytes(), [7u8; 8]));
        store.write(batch).unwrap();
        store.db().flush_cf(idle).unwrap();
        let full = files();
        let mut batch = WriteBatch::default();
        batch.delete_range_cf(idle, [0u8].as_slice(), [0xff].as_slice());
        store.write(batch).unwrap();
        clean_db_once(&store, &IncomingSnapshot::default(), true).unwrap();
        let left = files();
        assert!(full > 10_000 && left < full / 10, "{full} octets became {left}");
    }

    #[tokio::test]
    async fn a_node_does_not_outlive_a_task_that_panicked() {
        let feed = ChangeFeed::new();
        spawn_critical(&feed, async {}).await.unwrap();
        assert_eq!(feed.fatal_error(), None, "some have an end");
        spawn_critical(&feed, async { panic!("on purpose") }).await.unwrap();
        assert!(feed.fatal_error().is_some_and(|why| why.contains("panicked")));
    }
}
