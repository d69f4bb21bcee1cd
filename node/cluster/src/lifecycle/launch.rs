//! Launch and shutdown of a running node: Raft on its database, the listener, and the background tasks.
//!
//! A panic in one of these tasks stops the node, because no other task would do its work.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use parking_lot::Mutex;
use quire_platform::conn_limit::LimitedListener;
use quire_proto::store::{Outcome, command, outcome};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use super::addresses::{NodeAddresses, PeerHosts};
use super::greeting::SharedCallers;
use super::join::JoinService;
use super::node_identity::{NodeIdentity, random_id};
use super::start::close_database;
use crate::admission::AdmissionState;
use crate::admission::incarnations::IncarnationTable;
use crate::admission::refusal;
use crate::pki::node_keys::NodeKeys;
use crate::pki::renewal::CertRenewer;
use crate::pki::trust_roots::TrustRoots;
use crate::raft::compaction::LogSize;
use crate::raft::log_writer::{LogWriter, LogWriterJoiner};
use crate::raft::propose::propose;
use crate::raft::proposer::Proposer;
use crate::raft::snapshot::{IncomingSnapshot, OutgoingSnapshot};
use crate::raft::state_machine::StateMachine;
use crate::raft::status::{self, RaftStatus};
use crate::raft::timing::RaftTiming;
use crate::raft::{LogStore, Raft, RaftPeer, RaftTuning, run_blocking};
use crate::rpc::client::{CloneSigns, Introduction, RpcClient};
use crate::rpc::collector_queue::{DiagnoseQueue, LearnQueue, RenderQueue};
use crate::rpc::listener;
use crate::rpc::liveness_client::{DownNodes, LivenessClient, StartupState};
use crate::rpc::members::MemberTable;
use crate::rpc::server::{LeaderContact, RaftService};
use crate::storage::change_feed::ChangeFeed;
use crate::storage::data_dir::{self, DataDir};
use crate::storage::db::NodeDb;
use crate::storage::disk_space::{self, DiskSpace};
use crate::storage::inherited;
use crate::storage::spool::{MAX_SPOOLED_OBSERVATIONS, Spool};
use crate::tls::{Acceptor, Connector, TlsKeyPair, TrustStore};
use crate::{LocalNode, OpenError, clock};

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
    pub(crate) peers: PeerHosts,
    pub(crate) callers: SharedCallers,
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
    pub(crate) render_queue: RenderQueue,
    pub(crate) learn_queue: LearnQueue,
    pub(crate) diagnose_queue: DiagnoseQueue,
    pub(crate) timing: RaftTiming,
    tasks: Mutex<Tasks>,
    joiner: LogWriterJoiner,
}

#[derive(Default)]
struct Tasks {
    /// Tells the liveness streams and relays that this node is stopping.
    leaving: Option<watch::Sender<bool>>,
    stop_listener: Option<oneshot::Sender<()>>,
    listener: Option<JoinHandle<()>>,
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
    /// Starts Raft on the log in `store`. With `may_elect` it may stand for election.
    pub(crate) async fn start(
        me: &LocalNode,
        store: &NodeDb,
        connector: Connector,
        introduction: Introduction,
        tuning: &RaftTuning,
        may_elect: bool,
    ) -> Result<RaftEngine, OpenError> {
        let timing =
            RaftTiming::open(store).map_err(OpenError::during("read the stored heartbeat interval"))?;
        let writer =
            LogWriter::start(store, timing.clone()).map_err(OpenError::during("start the log's threads"))?;
        let joiner = writer.joiner();

        let feed = ChangeFeed::new();
        let outgoing_snapshot = OutgoingSnapshot::default();
        let machine = StateMachine::open(
            store.clone(),
            timing.clone(),
            feed.clone(),
            outgoing_snapshot.clone(),
            tuning.cluster_version,
        )
        .map_err(OpenError::during("open the tables"))?;
        let net = RpcClient::new(
            me.id.0,
            me.cluster_id.clone(),
            connector,
            store.clone(),
            outgoing_snapshot.clone(),
            introduction,
            timing.clone(),
        );

        let mut config = tuning.config(&me.cluster_name);
        config.enable_elect = may_elect;
        let config = config.validate().map_err(OpenError::during("configure Raft"))?;

        let log_size = LogSize::new(tuning.keep_entries);
        let log = LogStore::new(store.clone(), writer, log_size.clone());
        let raft =
            timing.heartbeat.scope(Raft::new(me.id.0, Arc::new(config), net.clone(), log, machine)).await;
        let raft = raft.map_err(OpenError::during("open the log"))?;

        let proposer = Proposer { me: me.id.0, raft, net, store: store.clone(), admission: None };
        Ok(RaftEngine { proposer, feed, timing, log_size, outgoing_snapshot, joiner })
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

/// Runs Raft on this node alone, without a listener, until `command` is committed. With `founder` the node is the
/// first member of a new cluster; otherwise log and tables must name it as the only voter.
pub(crate) async fn commit_alone(
    me: &LocalNode,
    trust_roots: &TrustRoots,
    store: &NodeDb,
    command: command::Kind,
    founder: Option<RaftPeer>,
    tuning: &RaftTuning,
) -> Result<(), OpenError> {
    let what = "commit the first entry";
    let trust = TrustStore::new(&trust_roots.roots()).map_err(OpenError::during(what))?;
    let connector = Connector::new(None, trust);
    let engine = RaftEngine::start(me, store, connector, Introduction::default(), tuning, true).await?;
    if let Some(peer) = founder {
        let members = BTreeMap::from([(me.id.0, peer)]);
        engine.proposer.raft.initialize(members).await.map_err(OpenError::during(what))?;
    }

    let committed = loop {
        match propose(&engine.proposer, command.clone(), FIRST_COMMIT_TIMEOUT).await {
            // A recovery takes a finite number of entries, and `Done(false)` asks for the next.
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
            feed.set_fatal_error(&"a task of this node panicked: see its log");
        }
    })
}

/// Limits the database's memory for compression dictionaries, and frees disk space: that of tables which a
/// snapshot had replaced when the node last stopped, of incomplete snapshots, and of many deleted rows. Runs until
/// aborted; the start does not wait for it.
async fn run_db_cleanup(store: NodeDb, incoming: IncomingSnapshot) {
    for round in 0_u64..=u64::MAX {
        let store = store.clone();
        let incoming = incoming.clone();
        if let Err(error) = run_blocking(move || clean_db_once(&store, &incoming, round == 0)).await {
            tracing::debug!(%error, "database clean-up failed; retrying later");
        }

        tokio::time::sleep(CLEANUP_INTERVAL).await;
    }
}

fn clean_db_once(store: &NodeDb, incoming: &IncomingSnapshot, is_first_round: bool) -> std::io::Result<()> {
    if is_first_round {
        store.limit_dictionary_buffers()?;
    }
    if incoming.delete_abandoned(store, clock::monotonic())? || is_first_round {
        store.compact_inactive()?;
    }
    crate::storage::tombstones::compact_if_due(store)
}

/// Waits until the tables have reached this node's join, and so have all that its former data had. From then on that data may
/// be overwritten, and its waiting readings are committed.
async fn complete_join(
    proposer: Proposer,
    spool: Spool,
    mut status: watch::Receiver<RaftStatus>,
    data_dir: PathBuf,
) {
    if status.wait_for(|status| status.applied >= proposer.me).await.is_err() {
        return;
    }

    let released = data_dir::release_set_aside(&data_dir);
    if let Err(error) = inherited::commit_all(&proposer).await.and(released) {
        tracing::warn!(%error, "cannot finish with this node's former data: check its disk");
    }
    spool.end_hold();
}

/// State shared by the RPC server and the liveness client.
struct RpcContext {
    callers: SharedCallers,
    spool: Spool,
    feed: ChangeFeed,
    leader_contact: LeaderContact,
    status: watch::Receiver<RaftStatus>,
    leaving: watch::Sender<bool>,
    incarnations: IncarnationTable,
    startup: Arc<StartupState>,
    render_queue: RenderQueue,
    learn_queue: LearnQueue,
    diagnose_queue: DiagnoseQueue,
    timing: RaftTiming,
    incoming_snapshot: IncomingSnapshot,
}

impl RpcContext {
    /// Starts the listener for other nodes. Returns the sender that stops it, and its task.
    fn serve(
        &self,
        me: &LocalNode,
        proposer: &Proposer,
        node_keys: &NodeKeys,
        certificate_life: Duration,
        tcp_listener: LimitedListener,
        acceptor: Acceptor,
    ) -> (oneshot::Sender<()>, JoinHandle<()>) {
        let raft_service = RaftService {
            me: me.id.0,
            cluster_id: me.cluster_id.clone(),
            incarnation: me.incarnation.clone(),
            store: proposer.store.clone(),
            spool: self.spool.clone(),
            pulled_through: Arc::default(),
            member_table: MemberTable(proposer.store.clone()),
            raft: proposer.raft.clone(),
            net: proposer.net.clone(),
            incoming_snapshot: self.incoming_snapshot.clone(),
            space_check: disk_space::SnapshotSpaceCheck::of(node_keys.path()),
            releases: crate::ReleaseCache::of(node_keys.path()),
            leader_contact: self.leader_contact.clone(),
            leaving: self.leaving.subscribe(),
            admission: self.startup.admission.clone(),
            incarnations: self.incarnations.clone(),
            render_queue: self.render_queue.clone(),
            learn_queue: self.learn_queue.clone(),
            diagnose_queue: self.diagnose_queue.clone(),
            timing: self.timing.clone(),
            keys: node_keys.keys().clone(),
            trust: node_keys.trust(),
            status: self.status.clone(),
        };
        let join_service = JoinService::new(
            proposer.clone(),
            node_keys.keys().clone(),
            certificate_life,
            self.status.clone(),
            me.as_sender(),
            self.callers.clone(),
        );

        let (stop, stopped) = oneshot::channel();
        let serving = listener::serve(tcp_listener, acceptor, raft_service, join_service, stopped);
        (stop, spawn_critical(&self.feed, serving))
    }

    /// Starts the liveness streams to other nodes.
    fn spawn_liveness_client(
        &self,
        proposer: &Proposer,
        down_nodes: &watch::Sender<DownNodes>,
    ) -> JoinHandle<()> {
        let client = LivenessClient {
            me: proposer.me,
            raft: proposer.raft.clone(),
            net: proposer.net.clone(),
            store: proposer.store.clone(),
            leader_contact: self.leader_contact.clone(),
            down_nodes: down_nodes.clone(),
            incarnations: self.incarnations.clone(),
            startup: Arc::clone(&self.startup),
            timing: self.timing.clone(),
        };
        spawn_critical(&self.feed, client.run(self.status.clone()))
    }

    /// Starts the task that publishes this node's Raft status through `sender`.
    fn spawn_status_publisher(
        &self,
        proposer: &Proposer,
        down_nodes: &watch::Sender<DownNodes>,
        sender: watch::Sender<RaftStatus>,
    ) -> JoinHandle<()> {
        let publisher = status::publish_status(
            proposer.raft.clone(),
            self.leader_contact.clone(),
            self.feed.clone(),
            down_nodes.subscribe(),
            self.timing.clone(),
            sender,
        );
        spawn_critical(&self.feed, publisher)
    }
}

/// Counts this start in the database, and draws the session id of this process.
async fn new_introduction(me: &LocalNode, store: &NodeDb) -> Result<Introduction, OpenError> {
    let store = store.clone();
    let boot = run_blocking(move || Ok(store.increment_start_count()?))
        .await
        .map_err(OpenError::during("update the start counter"))?;

    Ok(Introduction {
        session: random_id()?,
        boot,
        address: me.address.clone(),
        incarnation: me.incarnation.clone(),
    })
}

/// Starts Raft, the listener and the background tasks.
pub(crate) async fn launch(
    identity: NodeIdentity,
    directory: DataDir,
    addresses: NodeAddresses,
    store: NodeDb,
    tuning: &RaftTuning,
    admission: AdmissionState,
    clone_signs: CloneSigns,
) -> Result<RunningNode, OpenError> {
    let me = identity.local_node(addresses.listen)?;
    let node_keys = Arc::new(NodeKeys::new(&identity, directory)?);
    let (acceptor, connector) = node_keys.tls();
    let spool =
        Spool::open(&store, me.id, MAX_SPOOLED_OBSERVATIONS).map_err(OpenError::during("open the spool"))?;

    // Start Raft.
    let introduction = new_introduction(&me, &store).await?;
    let may_elect = admission == AdmissionState::Open;
    let engine = RaftEngine::start(&me, &store, connector, introduction, tuning, may_elect).await?;
    let RaftEngine { mut proposer, feed, timing, log_size, outgoing_snapshot, joiner } = engine;
    let startup = StartupState::new(&proposer.raft, &store, admission, clone_signs)
        .await
        .map_err(OpenError::during("open the log"))?;
    proposer.admission = Some(startup.admission.subscribe());

    // Start the listener and the liveness streams.
    let (status_sender, status) = watch::channel(RaftStatus::default());
    let context = RpcContext {
        callers: SharedCallers::default(),
        spool: spool.clone(),
        feed: feed.clone(),
        leader_contact: LeaderContact::default(),
        status: status.clone(),
        leaving: watch::Sender::new(false),
        incarnations: IncarnationTable::new(store.clone()),
        startup: Arc::new(startup),
        render_queue: RenderQueue::new(),
        learn_queue: LearnQueue::new(),
        diagnose_queue: DiagnoseQueue::new(),
        timing: timing.clone(),
        incoming_snapshot: IncomingSnapshot::default(),
    };
    let certificate_life = tuning.certificate_life;
    let tcp_listener = LimitedListener::new(addresses.listener, tuning.max_unauthenticated);
    let (stop_listener, listener_task) =
        context.serve(&me, &proposer, &node_keys, certificate_life, tcp_listener, acceptor);
    let down_nodes = watch::Sender::new(DownNodes::new());
    let liveness_task = context.spawn_liveness_client(&proposer, &down_nodes);

    // Watch the disk.
    let (space_sender, space) = watch::channel(DiskSpace::default());
    let data_dir = node_keys.path().to_owned();
    let disk_task =
        spawn_critical(&feed, disk_space::monitor(data_dir.clone(), proposer.clone(), space_sender));
    let last_resort = disk_space::run_last_resort(data_dir, proposer.clone(), space.clone(), status.clone());
    let last_resort_task = spawn_critical(&feed, last_resort);

    // Start the other background tasks.
    let renewer = CertRenewer { proposer: proposer.clone(), node_keys: node_keys.clone(), certificate_life };
    let renewal_task = spawn_critical(&feed, renewer.run());
    let status_task = context.spawn_status_publisher(&proposer, &down_nodes, status_sender);
    let compaction_task = spawn_critical(
        &feed,
        log_size.run_compaction(proposer.raft.clone(), store.clone(), outgoing_snapshot),
    );
    let cleanup_task =
        spawn_critical(&feed, run_db_cleanup(store.clone(), context.incoming_snapshot.clone()));
    let completion =
        complete_join(proposer.clone(), spool.clone(), status.clone(), node_keys.path().to_owned());
    let completion_task = spawn_critical(&feed, completion);
    let timing_task = spawn_critical(&feed, timing.clone().run(me.id, store, status.clone()));

    let tasks = Tasks {
        leaving: Some(context.leaving),
        stop_listener: Some(stop_listener),
        listener: Some(listener_task),
        others: vec![
            status_task,
            liveness_task,
            disk_task,
            last_resort_task,
            renewal_task,
            cleanup_task,
            timing_task,
            compaction_task,
            completion_task,
        ],
    };
    Ok(RunningNode {
        me,
        is_address_detected: identity.metadata.detected,
        peers: addresses.peers,
        callers: context.callers,
        node_keys,
        upstream_key: identity.upstream_key,
        spool,
        proposer,
        status,
        feed,
        down_nodes,
        space,
        leader_contact: context.leader_contact,
        startup: context.startup,
        render_queue: context.render_queue,
        learn_queue: context.learn_queue,
        diagnose_queue: context.diagnose_queue,
        timing,
        tasks: Mutex::new(tasks),
        joiner,
    })
}

impl RunningNode {
    /// Runs a task until the node stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let task = spawn_critical(&self.feed, task);
        self.tasks.lock().others.push(task);
    }

    /// Stops the listener, every task and Raft, and waits for them. Open connections get one second.
    pub(crate) async fn stop(&self) {
        // The feed's error comes first, because Raft may not have noticed it yet.
        let raft_failure = self.status.borrow().failed.clone();
        let failure = self.feed.fatal_error().map(str::to_owned).or(raft_failure);
        refusal::record_damage(self.node_keys.path(), &failure.unwrap_or_default());

        let tasks = std::mem::take(&mut *self.tasks.lock());
        if let Some(leaving) = &tasks.leaving {
            leaving.send_replace(true);
        }

        // The listener and the tasks stop first, because a request to a stopped Raft would log an error.
        if let Some(stop_listener) = tasks.stop_listener {
            let _ = stop_listener.send(());
        }
        if let Some(mut listener_task) = tasks.listener {
            // Peers get a moment to end their calls; then connections are cut.
            if tokio::time::timeout(Duration::from_secs(1), &mut listener_task).await.is_err() {
                listener_task.abort();
                let _ = listener_task.await;
            }
        }
        for task in tasks.others {
            task.abort();
            let _ = task.await;
        }

        if let Err(reason) = self.proposer.raft.shutdown().await {
            tracing::warn!(%reason, "replication (Raft) did not end cleanly; this node shuts down anyway");
        }
    }

    /// Waits until the database is closed: its threads first, then its handles.
    pub(crate) async fn close(self) {
        // `node_keys` holds the directory's lock until everything is closed.
        let RunningNode { proposer, spool, joiner, node_keys: _locked, .. } = self;
        let store = proposer.store.clone();
        drop((proposer, spool));

        let _ = run_blocking(move || {
            joiner.join();
            // The listener's connection tasks drop their handles as they end.
            close_database(store, Duration::from_secs(5));
            Ok(())
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use rocksdb::WriteBatch;

    use super::*;
    use crate::storage::db::STATE;

    /// Otherwise a node that died of a full disk would find it still full.
    #[test]
    fn first_database_cleanup_frees_the_space_of_tables_replaced_before_a_crash() {
        let dir = tempfile::TempDir::new().unwrap();
        let store = NodeDb::open(dir.path()).unwrap();
        let inactive = store.family(STATE[1]).unwrap();
        let file_bytes = || {
            let files = store.db().live_files().unwrap().into_iter();
            files.filter(|file| file.column_family_name == STATE[1]).map(|file| file.size).sum::<usize>()
        };

        let mut batch = WriteBatch::default();
        (0..10_000_u32).for_each(|n| batch.put_cf(inactive, n.to_be_bytes(), [7u8; 8]));
        store.write(batch).unwrap();
        store.db().flush_cf(inactive).unwrap();
        let before = file_bytes();

        let mut batch = WriteBatch::default();
        batch.delete_range_cf(inactive, [0u8].as_slice(), [0xff].as_slice());
        store.write(batch).unwrap();

        clean_db_once(&store, &IncomingSnapshot::default(), true).unwrap();

        let after = file_bytes();
        assert!(before > 10_000 && after < before / 10, "{before} bytes became {after}");
    }

    #[tokio::test]
    async fn panic_in_a_critical_task_stops_the_node() {
        let feed = ChangeFeed::new();
        spawn_critical(&feed, async {}).await.unwrap();
        assert_eq!(feed.fatal_error(), None, "a task may end normally");

        spawn_critical(&feed, async { panic!("on purpose") }).await.unwrap();
        assert!(feed.fatal_error().is_some_and(|why| why.contains("panicked")));
    }
}
