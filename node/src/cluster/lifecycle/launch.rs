//! A running node: Raft on its database, the listener, and the tasks that watch both.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::FutureExt as _;
use quire_proto::store::{Outcome, command, outcome};
use quire_web::Entrance;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use super::addresses::Place;
use super::join::Doorkeeper;
use super::node_identity::{Parts, random16};
use crate::clock;
use crate::cluster::admission::Admission;
use crate::cluster::admission::incarnations::Register;
use crate::cluster::admission::refusal;
use crate::cluster::pki::node_keys::Vault;
use crate::cluster::pki::renewal::Keeper;
use crate::cluster::pki::trust_roots::Authorities;
use crate::cluster::raft::compaction::Volume;
use crate::cluster::raft::log_writer::{Joiner, Writer};
use crate::cluster::raft::propose::Proposer;
use crate::cluster::raft::snapshot::{Gate, Shelf};
use crate::cluster::raft::state_machine::Machine;
use crate::cluster::raft::status::{self, Standing};
use crate::cluster::raft::timing::Timing;
use crate::cluster::raft::{Log, Peer, Raft, Tuning, away};
use crate::cluster::rpc::client::{Introduction, Net};
use crate::cluster::rpc::liveness_client::{Gone, Presence, Start};
use crate::cluster::rpc::members::Roll;
use crate::cluster::rpc::remote_render::Counter;
use crate::cluster::rpc::server::{self, LastWord, Members};
use crate::cluster::storage::change_feed::Feed;
use crate::cluster::storage::data_dir::Directory;
use crate::cluster::storage::db::Store;
use crate::cluster::storage::disk_space::{self, Space};
use crate::cluster::storage::spool::{SPOOL_LIMIT, Spool};
use crate::cluster::{Me, OpenError};
use crate::tls::{Acceptor, Connector, Key, Trust};

/// A lone voter elects itself within one election timeout; a slow disk gets longer, and a recovery applies all that its log
/// still holds.
const FIRST_ELECTION: Duration = Duration::from_secs(300);
/// Between two looks for rows that nobody needs.
const SPARE: Duration = Duration::from_secs(60);

/// A started node.
pub(crate) struct Running {
    pub(crate) me: Me,
    pub(crate) vault: Arc<Vault>,
    pub(crate) upstream_key: Key,
    pub(crate) spool: Spool,
    pub(crate) proposer: Proposer,
    pub(crate) standing: watch::Receiver<Standing>,
    pub(crate) feed: Feed,
    pub(crate) gone: watch::Receiver<Gone>,
    pub(crate) space: watch::Receiver<Space>,
    pub(crate) last_word: LastWord,
    pub(crate) start: Arc<Start>,
    pub(crate) counter: Counter,
    pub(crate) timing: Timing,
    tasks: Mutex<Tasks>,
    joiner: Joiner,
}

#[derive(Default)]
struct Tasks {
    leaving: Option<watch::Sender<bool>>,
    stop: Option<oneshot::Sender<()>>,
    serving: Option<JoinHandle<()>>,
    others: Vec<JoinHandle<()>>,
}

/// Raft on a database, and the threads that write for it.
pub(crate) struct Engine {
    pub(crate) proposer: Proposer,
    feed: Feed,
    timing: Timing,
    volume: Volume,
    shelf: Shelf,
    joiner: Joiner,
}

impl Engine {
    /// Starts Raft where its log ends. With `elect` it may stand for election.
    pub(crate) async fn start(
        me: &Me,
        store: &Store,
        connector: Connector,
        introduction: Introduction,
        tuning: &Tuning,
        elect: bool,
    ) -> Result<Engine, OpenError> {
        let timing = Timing::open(store).map_err(OpenError::during("read the pace"))?;
        let writer =
            Writer::start(store, timing.clone()).map_err(OpenError::during("start the log's threads"))?;
        let joiner = writer.joiner();
        let (feed, shelf) = (Feed::new(), Shelf::default());
        let machine = Machine::open(store.clone(), feed.clone(), shelf.clone(), tuning.cluster_version)
            .map_err(OpenError::during("open the tables"))?;
        let (cluster_id, of_net) = (me.cluster_id.clone(), timing.clone());
        let of_store = (store.clone(), shelf.clone());
        let net = Net::new(me.id.0, cluster_id, connector, of_store, introduction, of_net);
        let mut config = tuning.config(&me.cluster_name);
        config.enable_elect = elect;
        let config = config.validate().map_err(OpenError::during("configure Raft"))?;
        let volume = Volume::new(tuning.keep_entries);
        let log = Log::new(store.clone(), writer, volume.clone());
        let raft = timing.pace.keep(Raft::new(me.id.0, Arc::new(config), net.clone(), log, machine)).await;
        let raft = raft.map_err(OpenError::during("open the log"))?;
        let proposer = Proposer { me: me.id.0, raft, net, store: store.clone(), admission: None };
        Ok(Engine { proposer, feed, timing, volume, shelf, joiner })
    }

    /// Stops Raft and waits for its threads.
    pub(crate) async fn stop(self) -> Result<(), OpenError> {
        let Engine { proposer, joiner, .. } = self;
        proposer.raft.shutdown().await.map_err(OpenError::during("stop Raft"))?;
        drop(proposer);
        let joined = away(move || {
            joiner.join();
            Ok(())
        });
        joined.await.map_err(OpenError::during("end the log's threads"))
    }
}

/// Runs Raft on this node alone, before anybody can hear of it, until `first` is committed; with `found` as the first
/// member of a new cluster, else as the only voter that log and tables name.
pub(crate) async fn alone(
    me: &Me,
    authorities: &Authorities,
    store: &Store,
    first: command::Kind,
    found: Option<Peer>,
    tuning: &Tuning,
) -> Result<(), OpenError> {
    let what = "commit the first entry";
    let trust = Trust::new(&authorities.roots()).map_err(OpenError::during(what))?;
    let connector = Connector::new(None, trust);
    let engine = Engine::start(me, store, connector, Introduction::default(), tuning, true).await?;
    if let Some(peer) = found {
        let members = BTreeMap::from([(me.id.0, peer)]);
        engine.proposer.raft.initialize(members).await.map_err(OpenError::during(what))?;
    }
    let committed = loop {
        match engine.proposer.propose(first.clone(), FIRST_ELECTION).await {
            // Each has done a part of a recovery, of which there are only so many.
            Ok(Outcome { result: Some(outcome::Result::Done(false)), .. }) => {}
            committed => break committed,
        }
    };
    engine.stop().await?;
    committed.map(|_| ()).map_err(OpenError::during(what))
}

/// Runs a task that lasts as long as the node. One that panics ends the node: nobody else does its work.
fn lasting(feed: &Feed, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    let feed = feed.clone();
    tokio::spawn(async move {
        if AssertUnwindSafe(task).catch_unwind().await.is_err() {
            feed.tell_end(&"a task of this node panicked; its log has it");
        }
    })
}

/// Has the database take less memory than it would, and less room: for tables that a snapshot had replaced when the node ended,
/// and for a snapshot that never came whole. Until aborted; the node works already.
async fn spare(store: Store, gate: Gate) {
    for look in 0_u64.. {
        let (store, gate) = (store.clone(), gate.clone());
        if let Err(error) = away(move || spare_once(&store, &gate, look == 0)).await {
            tracing::debug!(%error, "the database takes more than it needs");
        }
        tokio::time::sleep(SPARE).await;
    }
}

fn spare_once(store: &Store, gate: &Gate, first: bool) -> std::io::Result<()> {
    if first {
        store.bound_dictionaries()?;
    }
    if gate.clear(store, clock::steady())? || first {
        store.compact_idle()?;
    }
    Ok(())
}

/// What the listener and presence share.
struct Shared {
    feed: Feed,
    last_word: LastWord,
    standing: watch::Receiver<Standing>,
    leaving: watch::Sender<bool>,
    register: Register,
    start: Arc<Start>,
    counter: Counter,
    timing: Timing,
    gate: Gate,
}

impl Shared {
    /// Starts answering other nodes; the sender ends it.
    fn serve(
        &self,
        me: &Me,
        proposer: &Proposer,
        (vault, life): (&Vault, Duration),
        entrance: Entrance,
        acceptor: Acceptor,
    ) -> (oneshot::Sender<()>, JoinHandle<()>) {
        let members = Members {
            me: me.id.0,
            cluster_id: me.cluster_id.clone(),
            incarnation: me.incarnation.clone(),
            store: proposer.store.clone(),
            roll: Roll(proposer.store.clone()),
            raft: proposer.raft.clone(),
            net: proposer.net.clone(),
            gate: self.gate.clone(),
            headroom: disk_space::Headroom::of(vault.path()),
            last_word: self.last_word.clone(),
            leaving: self.leaving.subscribe(),
            admission: self.start.admission.clone(),
            register: self.register.clone(),
            door: self.counter.door(),
            timing: self.timing.clone(),
            keys: vault.keys().clone(),
            trust: vault.trust(),
            standing: self.standing.clone(),
        };
        let doorkeeper = Doorkeeper::new(proposer.clone(), vault.keys().clone(), life);
        let (stop, stopped) = oneshot::channel();
        let serving = server::serve(entrance, acceptor, members, doorkeeper, stopped);
        (stop, lasting(&self.feed, serving))
    }

    /// Starts attending other nodes.
    fn attend(&self, proposer: &Proposer, gone: &watch::Sender<Gone>) -> JoinHandle<()> {
        let presence = Presence {
            me: proposer.me,
            raft: proposer.raft.clone(),
            net: proposer.net.clone(),
            store: proposer.store.clone(),
            last_word: self.last_word.clone(),
            gone: gone.clone(),
            register: self.register.clone(),
            start: Arc::clone(&self.start),
            timing: self.timing.clone(),
        };
        lasting(&self.feed, presence.run(self.standing.clone()))
    }
}

/// Starts Raft and the listener.
pub(crate) async fn launch(
    parts: Parts,
    directory: Directory,
    place: Place,
    store: Store,
    tuning: &Tuning,
    gate: Admission,
) -> Result<Running, OpenError> {
    let me = parts.me(place.listen)?;
    let vault = Arc::new(Vault::new(&parts, directory)?);
    let (acceptor, connector) = vault.tls();
    let spool = Spool::open(&store, me.id, SPOOL_LIMIT).map_err(OpenError::during("open the spool"))?;
    let counted = store.clone();
    let boot =
        away(move || Ok(counted.count_start()?)).await.map_err(OpenError::during("count the start"))?;
    let (address, incarnation) = (me.address.clone(), me.incarnation.clone());
    let introduction = Introduction { session: random16()?, boot, address, incarnation };
    let elect = gate == Admission::Open;
    let engine = Engine::start(&me, &store, connector, introduction, tuning, elect).await?;
    let Engine { mut proposer, feed, timing, volume, shelf, joiner } = engine;
    let start = Start::new(&proposer.raft, &store, gate).await.map_err(OpenError::during("open the log"))?;
    proposer.admission = Some(start.admission.subscribe());
    let (tell, standing) = watch::channel(Standing::default());
    let shared = Shared {
        feed: feed.clone(),
        last_word: LastWord::default(),
        standing: standing.clone(),
        leaving: watch::Sender::new(false),
        register: Register::new(store.clone()),
        start: Arc::new(start),
        counter: Counter::new(),
        timing: timing.clone(),
        gate: Gate::default(),
    };
    let life = tuning.certificate_life;
    let entrance = Entrance::new(place.listener, tuning.strangers);
    let (stop, serving) = shared.serve(&me, &proposer, (&vault, life), entrance, acceptor);
    let gone = watch::Sender::new(Gone::new());
    let attending = shared.attend(&proposer, &gone);
    let (raft, last_word) = (proposer.raft.clone(), shared.last_word.clone());
    let (tell_space, space) = watch::channel(Space::default());
    let watching = lasting(&feed, disk_space::keep(vault.path().to_owned(), proposer.clone(), tell_space));
    let last_resort =
        disk_space::make_room(vault.path().to_owned(), proposer.clone(), space.clone(), standing.clone());
    let thinning = lasting(&feed, last_resort);
    let keeper = Keeper { proposer: proposer.clone(), vault: vault.clone(), life };
    let keeping = lasting(&feed, keeper.keep());
    let heard = (last_word, feed.clone());
    let observe = status::observe(raft, heard, gone.subscribe(), timing.clone(), tell);
    let observing = lasting(&feed, observe);
    let purging = lasting(&feed, volume.keep(proposer.raft.clone(), shelf));
    let sparing = lasting(&feed, spare(store.clone(), shared.gate.clone()));
    let pacing = lasting(&feed, timing.clone().keep(store, standing.clone()));
    Ok(Running {
        me,
        vault,
        upstream_key: parts.upstream_key,
        spool,
        proposer,
        standing,
        feed,
        gone: gone.subscribe(),
        space,
        last_word: shared.last_word,
        start: shared.start,
        counter: shared.counter,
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

impl Running {
    /// Runs a task until the node stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let task = lasting(&self.feed, task);
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner).others.push(task);
    }

    /// Stops Raft, the listener and every task; waits for them, but not for ever.
    pub(crate) async fn stop(&self) {
        let failed = self.standing.borrow().failed.clone();
        // Raft itself may not have noticed yet.
        let failed = self.feed.ended().map(str::to_owned).or(failed);
        refusal::keep_damage(self.vault.path(), &failed.unwrap_or_default());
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
        let Running { proposer, spool, joiner, vault: _locked, .. } = self;
        let store = proposer.store.clone();
        drop((proposer, spool));
        let _ = away(move || {
            joiner.join();
            // A compaction that makes room would hold on to it for minutes.
            store.db().cancel_all_background_work(false);
            // Connection tasks of the listener let go of their handles as they end.
            for _ in 0..500 {
                if store.holders() == 1 {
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
        let store = Store::open(dir.path()).unwrap();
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
        spare_once(&store, &Gate::default(), true).unwrap();
        let left = files();
        assert!(full > 10_000 && left < full / 10, "{full} octets became {left}");
    }

    #[tokio::test]
    async fn a_node_does_not_outlive_a_task_that_panicked() {
        let feed = Feed::new();
        lasting(&feed, async {}).await.unwrap();
        assert_eq!(feed.ended(), None, "some have an end");
        lasting(&feed, async { panic!("on purpose") }).await.unwrap();
        assert!(feed.ended().is_some_and(|why| why.contains("panicked")));
    }
}
