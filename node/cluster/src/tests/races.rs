//! Two orders of events in which a follower must not apply entries that it is about to overwrite.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::RPCOption;
use openraft::network::v2::RaftNetworkV2;
use openraft::raft::{AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::storage::{IOFlushed, RaftLogStorage, RaftStateMachine as _};
use openraft::testing::log::StoreBuilder as _;
use openraft::type_config::alias::SnapshotOf;
use openraft::{EntryPayload, LogState, RaftNetworkFactory, RaftSnapshotBuilder as _};

use super::storage::Builder;
use crate::raft::log_writer::LogWriterJoiner;
use crate::raft::snapshot::SnapshotPayload;
use crate::raft::{Entry, LeaderId, LogId, LogReader, LogStore, Raft, RaftPeer, TypeConfig as C, Vote};

/// How long a test watches for entries that must not be applied.
const APPLY_WAIT: Duration = Duration::from_millis(300);

/// The tests' node is a learner, which sends nothing.
struct NoNetwork;

impl RaftNetworkFactory<C> for NoNetwork {
    type Network = Self;

    async fn new_client(&mut self, _: u64, _: &RaftPeer) -> Self {
        NoNetwork
    }
}

impl RaftNetworkV2<C> for NoNetwork {
    type SnapshotData = SnapshotPayload;

    async fn append_entries(
        &mut self,
        _: AppendEntriesRequest<C>,
        _: RPCOption,
    ) -> Result<AppendResult<C>, RPCError<C>> {
        unreachable!()
    }

    async fn vote(&mut self, _: VoteRequest<C>, _: RPCOption) -> Result<VoteResponse<C>, RPCError<C>> {
        unreachable!()
    }

    async fn full_snapshot(
        &mut self,
        _: Vote,
        _: SnapshotOf<C, SnapshotPayload>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<C>, StreamingError<C>> {
        unreachable!()
    }
}

/// A log whose appends count as flushed only when the test says so.
struct SlowLog {
    inner: LogStore,
    /// The callback of the last append, which the test completes.
    flush: Arc<Mutex<Option<IOFlushed<C>>>>,
}

impl RaftLogStorage<C> for SlowLog {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<C>> {
        self.inner.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> LogReader {
        self.inner.get_log_reader().await
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.inner.save_vote(vote).await
    }

    async fn append<I: IntoIterator<Item = Entry, IntoIter: Send> + Send>(
        &mut self,
        entries: I,
        flushed: IOFlushed<C>,
    ) -> io::Result<()> {
        *self.flush.lock().unwrap() = Some(flushed);
        self.inner.append(entries, IOFlushed::noop()).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.inner.truncate_after(last).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.inner.purge(upto).await
    }
}

fn id(term: u64, index: u64) -> LogId {
    LogId { leader_id: LeaderId { term, node_id: 1 }, index }
}

/// An append request from the leader of term 1, with its entries up to `last`.
fn request(last: u64, leader_commit: Option<LogId>) -> AppendEntriesRequest<C> {
    let entries =
        (0..=last).map(|index| Entry { log_id: id(1, index), payload: EntryPayload::Blank }).collect();
    AppendEntriesRequest { vote: Vote::new_committed(1, 1), prev_log_id: None, entries, leader_commit }
}

/// The last log id that Raft has accepted for its state machine, once it has handled all pending messages.
async fn accepted(raft: &Raft) -> Option<LogId> {
    for _ in 0..20 {
        crate::raft::with_raft_state(raft, |_| ()).await.unwrap();
    }
    raft.watch_commit_progress().get()
}

async fn stop(raft: Raft, stores: Builder) {
    raft.shutdown().await.unwrap();
    drop(raft);
    let joiners = std::mem::take(&mut *stores.0.lock().unwrap());
    tokio::task::spawn_blocking(|| joiners.into_iter().for_each(LogWriterJoiner::join)).await.unwrap();
}

/// A former leader of a release up to 0.3.0 can pair its old vote with a later leader's commit.
#[tokio::test]
async fn later_leaders_commit_does_not_commit_an_earlier_leaders_entries() {
    let stores = Builder::default();
    let (_dir, log, machine) = stores.build().await.unwrap();
    let raft = Raft::new(2, Arc::default(), NoNetwork, log, machine).await.unwrap();

    raft.append_entries(request(1, Some(id(1, 1)))).await.unwrap().unwrap();
    raft.append_entries(request(2, Some(id(3, 5)))).await.unwrap().unwrap();

    assert_eq!(accepted(&raft).await, Some(id(1, 1)));
    stop(raft, stores).await;
}

#[tokio::test]
async fn follower_does_not_apply_log_entries_below_a_snapshot_that_is_still_being_stored() {
    let stores = Builder::default();
    let (_leader_dir, _, mut leader) = stores.build().await.unwrap();
    let AppendEntriesRequest { vote, entries, .. } = request(9, None);
    leader.apply(futures::stream::iter(entries.into_iter().map(|entry| Ok((entry, None))))).await.unwrap();
    let snapshot = leader.get_snapshot_builder().await.build_snapshot().await.unwrap();

    let flush: Arc<Mutex<Option<IOFlushed<C>>>> = Arc::default();
    let (_dir, log, machine) = stores.build().await.unwrap();
    let slow_log = SlowLog { inner: log, flush: Arc::clone(&flush) };
    let raft = Raft::new(2, Arc::default(), NoNetwork, slow_log, machine).await.unwrap();

    // The leader cancels its request, which Raft still works on.
    tokio::select! {
        biased;
        _ = raft.append_entries(request(2, None)) => panic!("answered before the flush"),
        _ = accepted(&raft) => {}
    }

    let (installed, ()) = tokio::join!(raft.install_full_snapshot(vote, snapshot), async {
        assert_eq!(accepted(&raft).await, Some(id(1, 9)));
        let applying = tokio::time::timeout(APPLY_WAIT, raft.wait(None).applied_index(Some(2), "")).await;
        assert!(applying.is_err(), "entries below the snapshot were applied");
        flush.lock().unwrap().take().unwrap().io_completed(Ok(()));
    });
    installed.unwrap();
    raft.wait(None).applied_index(Some(9), "the snapshot").await.unwrap();
    stop(raft, stores).await;
}
