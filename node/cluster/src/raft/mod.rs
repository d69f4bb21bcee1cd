//! The openraft integration: type configuration, tuning, and the Raft log in RocksDB.
//!
//! The rest of this folder:
//!
//! - `state_machine` applies entries, and `propose` brings commands to the leader, with the I/O of `proposer`.
//! - `log_writer` writes the log with group commit, and `compaction` purges it.
//! - `snapshot` sends and receives the tables.
//! - `timing` adapts the heartbeat interval, and `scaled_clock` scales openraft's timeouts by it.
//! - `status` publishes role, leader and quorum, and `transfer_leader` moves the leadership on request.
//! - `wire` converts between openraft's types and protobuf.
//!
//! With openraft's default leader ids a term can have more than one leader, so a fencing token is always a
//! log index, never a term.
//!
//! The node uses openraft only through `Cluster`.

pub(super) mod compaction;
pub(super) mod log_writer;
pub(super) mod propose;
pub(super) mod proposer;
pub(super) mod scaled_clock;
pub(super) mod snapshot;
pub(super) mod state_machine;
pub(super) mod status;
pub(super) mod timing;
pub(super) mod transfer_leader;
pub(super) mod wire;

use std::fmt::{self, Debug};
use std::io;
use std::ops::{Bound, RangeBounds};
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, TryStreamExt as _, stream};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{Config, LogState, OptionalSend, RaftLogReader, RaftState, SnapshotPolicy};
use prost::Message;
use quire_coordinator::raft::introduction::LogPosition;
use quire_coordinator::raft::timing::{DEFAULT_BEAT_MS, ELECTION_BEATS};
use quire_proto::store;
use rocksdb::WriteBatch;

use super::raft::compaction::LogSize;
use super::raft::log_writer::LogWriter;
use super::raft::scaled_clock::ScaledRuntime;
use super::raft::state_machine::StateMachine;
use super::storage::db::{LOG, META, NodeDb, NodeDbError, key};

openraft::declare_raft_types!(
    /// Our instance of openraft's types.
    pub(crate) TypeConfig:
        D = Proposal,
        R = ApplyResponse,
        Node = RaftPeer,
        AsyncRuntime = ScaledRuntime,
);

pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;
pub(crate) type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, u64>;
pub(crate) type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
pub(crate) type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<u64, RaftPeer>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;

/// An encoded `store::Command`. Shown as its size, because it may carry sealed secrets.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Proposal(pub(crate) Bytes);

impl Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Proposal({} bytes)", self.0.len())
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Debug::fmt(self, f)
    }
}

/// The outcome that `state::apply` returned.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ApplyResponse(pub(crate) store::Outcome);

/// A node's entry in Raft's membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RaftPeer {
    /// The `host:port` at which the node was added. Its row in the members table may have a newer address.
    pub(crate) address: String,
    /// The 16 random bytes that identify its data directory.
    pub(crate) incarnation: Bytes,
}

/// Timing and size parameters, which tests override. Times are nominal: `scaled_clock` converts them to real
/// time.
#[derive(Clone, Debug)]
pub(crate) struct RaftTuning {
    pub(crate) heartbeat_ms: u64,
    pub(crate) election_min_ms: u64,
    pub(crate) election_max_ms: u64,
    /// Entries between two snapshots. A snapshot is only a view and costs nothing, so they are frequent.
    pub(crate) snapshot_entries: u64,
    /// Entries kept in the log if they have the usual few hundred bytes. `compaction` keeps fewer if they are
    /// larger.
    pub(crate) keep_entries: u64,
    /// The latest cluster version that this program knows.
    pub(crate) cluster_version: u32,
    /// The lifetime of node certificates.
    pub(crate) certificate_life: Duration,
    /// Limit on connections without a client certificate.
    pub(crate) max_unauthenticated: usize,
}

impl Default for RaftTuning {
    fn default() -> Self {
        // The nominal heartbeat, which also applies until something is measured. These only decide how long a
        // silent host is waited for; `liveness_client` detects a dead process.
        RaftTuning {
            heartbeat_ms: DEFAULT_BEAT_MS,
            election_min_ms: ELECTION_BEATS.0 * DEFAULT_BEAT_MS,
            election_max_ms: ELECTION_BEATS.1 * DEFAULT_BEAT_MS,
            snapshot_entries: 2000,
            keep_entries: 50_000,
            cluster_version: quire_proto::CLUSTER_VERSION,
            certificate_life: super::pki::renewal::CERTIFICATE_LIFETIME,
            max_unauthenticated: super::rpc::listener::MAX_UNAUTHENTICATED_CONNECTIONS,
        }
    }
}

impl RaftTuning {
    pub(crate) fn config(&self, cluster_name: &str) -> Config {
        Config {
            cluster_name: cluster_name.to_owned(),
            heartbeat_interval: self.heartbeat_ms,
            election_timeout_min: self.election_min_ms,
            election_timeout_max: self.election_max_ms,
            enable_pre_vote: Some(true),
            // Check-quorum: a leader that has lost its majority stops sending, so that its remaining followers notice
            // too.
            quorum_loss_probe_interval: Some(2 * self.election_max_ms + self.election_min_ms),
            // A restarted leader asks for votes, which brings its tables up to date first.
            enable_leader_restore: Some(false),
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_entries),
            // The `compaction` module purges.
            max_in_snapshot_log_to_keep: u64::MAX,
            replication_lag_threshold: self.snapshot_entries + self.keep_entries,
            install_snapshot_timeout: 600_000,
            max_payload_entries: 512,
            // Waiting proposals are bounded by their timeouts. 4096 of 256 KiB are 1 GiB at worst.
            api_channel_size: Some(4096),
            backoff: Some("50ms 100ms 200ms ..1s".to_owned()),
            ..Config::default()
        }
    }
}

/// The log in RocksDB.
pub(crate) struct LogStore {
    store: NodeDb,
    writer: LogWriter,
    log_size: LogSize,
}

/// Reads the log. Any number of readers may exist.
#[derive(Clone)]
pub(crate) struct LogReader {
    store: NodeDb,
}

/// Size limit of the entries in one replication message, so that a slow link still acknowledges in time.
const MAX_READ_BYTES: usize = 1 << 20;

impl LogStore {
    /// Appended entries are counted in `log_size`.
    pub(crate) fn new(store: NodeDb, writer: LogWriter, log_size: LogSize) -> Self {
        LogStore { store, writer, log_size }
    }
}

/// The last entry of the log in `store`, or the last one purged from it.
pub(crate) fn last_entry(store: &NodeDb) -> io::Result<Option<LogId>> {
    let purged = last_purged(store)?;
    let mut options = rocksdb::ReadOptions::default();
    options.set_iterate_lower_bound(index_key(purged.map_or(0, |id| id.index + 1)));

    let mut cursor = store.db().raw_iterator_cf_opt(store.family(LOG)?, options);
    cursor.seek_to_last();
    let last = cursor.value().map(wire::decode_entry).transpose()?.map(|entry| entry.log_id);
    cursor.status().map_err(|reason| NodeDbError::new("read the end of the log", reason))?;

    Ok(last.or(purged))
}

/// The last entry that was purged from the log in `store`.
fn last_purged(store: &NodeDb) -> io::Result<Option<LogId>> {
    wire::decode_log_id("the id of the last purged log entry", store.meta(key::PURGED)?)
}

/// Runs `read` on Raft's state and returns its result. The caller may be dropped before the answer, as
/// happens when a peer cancels its call.
pub(crate) async fn with_raft_state<T: Send + 'static>(
    raft: &Raft,
    read: impl FnOnce(&RaftState<TypeConfig>) -> T + Send + 'static,
) -> io::Result<T> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    raft.external_request(move |state| drop(sender.send(read(state)))).await.map_err(io::Error::other)?;
    receiver.await.map_err(|_| io::Error::other("Raft has stopped"))
}

/// The vote that was cast last.
pub(crate) fn stored_vote(store: &NodeDb) -> io::Result<Option<Vote>> {
    let stored = store.meta(key::VOTE)?;
    stored.map(|stored| Ok(wire::to_vote(&wire::decode("the vote", &stored)?))).transpose()
}

/// Term and index of [`last_entry`]; both are 0 for an empty log.
pub(crate) fn end_of_log(store: &NodeDb) -> io::Result<LogPosition> {
    let last = last_entry(store)?;
    Ok(last.map(|id| LogPosition { term: id.leader_id.term, index: id.index }).unwrap_or_default())
}

/// The log entry at `index`; `None` if it does not exist yet, or was purged.
pub(crate) fn entry_at(store: &NodeDb, index: u64) -> io::Result<Option<Entry>> {
    let stored = store.db().get_pinned_cf(store.family(LOG)?, index_key(index));
    let stored = stored.map_err(|reason| NodeDbError::new("read an entry of the log", reason))?;
    stored.map(|stored| wire::decode_entry(&stored)).transpose()
}

pub(crate) fn index_key(index: u64) -> [u8; 8] {
    index.to_be_bytes()
}

/// Runs work that may block on the disk outside the runtime's worker threads.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

impl LogReader {
    /// The entries from index `from` to before `end`, up to `max_bytes` in total, but at least one.
    fn entries(&self, from: u64, end: Option<u64>, max_bytes: usize) -> io::Result<Vec<Entry>> {
        let family = self.store.family(LOG)?;
        let mut options = rocksdb::ReadOptions::default();
        if let Some(end) = end {
            options.set_iterate_upper_bound(index_key(end).to_vec());
        }

        let mut cursor = self.store.db().raw_iterator_cf_opt(family, options);
        cursor.seek(index_key(from));

        let mut entries: Vec<Entry> = Vec::new();
        let mut total_bytes: usize = 0;
        while let Some((_, value)) = cursor.item() {
            if !entries.is_empty() && total_bytes + value.len() > max_bytes {
                break;
            }
            total_bytes = total_bytes.saturating_add(value.len());

            let entry = wire::decode_entry(value)?;
            if entries.last().is_some_and(|previous| previous.log_id.index + 1 != entry.log_id.index) {
                return Err(gap_error(&entry));
            }
            entries.push(entry);
            cursor.next();
        }

        cursor.status().map_err(|reason| NodeDbError::new("read the log", reason))?;
        Ok(entries)
    }
}

fn gap_error(after_gap: &Entry) -> io::Error {
    wire::damaged("the log", format!("a hole before {}", after_gap.log_id))
}

/// The first index of a range, and its exclusive end, if it has one.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, Option<u64>) {
    let from = match range.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(index) => index.checked_add(1),
        Bound::Excluded(index) => Some(*index),
        Bound::Unbounded => None,
    };
    (from, end)
}

impl RaftLogReader<TypeConfig> for LogReader {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let reader = self.clone();
        let (from, end) = bounds(&range);
        run_blocking(move || reader.entries(from, end, usize::MAX)).await
    }

    /// Reads in chunks, because the entries that wait to be applied may be the whole log.
    async fn entries_stream<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend {
        let reader = self.clone();
        let (from, end) = bounds(&range);

        let chunks = stream::try_unfold((from, false), move |(from, is_continuation)| {
            let reader = reader.clone();
            async move {
                if end.is_some_and(|end| from >= end) {
                    return io::Result::Ok(None);
                }

                let entries = run_blocking(move || reader.entries(from, end, MAX_READ_BYTES)).await?;
                if let Some(first) =
                    entries.first().filter(|first| is_continuation && first.log_id.index != from)
                {
                    return Err(gap_error(first));
                }

                let next = entries.last().map(|last| (last.log_id.index + 1, true));
                Ok(next.map(|next| (stream::iter(entries.into_iter().map(Ok)), next)))
            }
        });
        chunks.try_flatten()
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        let reader = self.clone();
        run_blocking(move || reader.entries(start, Some(end), MAX_READ_BYTES)).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        stored_vote(&self.store)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        Ok(LogState { last_purged_log_id: last_purged(&self.store)?, last_log_id: last_entry(&self.store)? })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        LogReader { store: self.store.clone() }
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let mut batch = WriteBatch::default();
        batch.put_cf(self.store.family(META)?, key::VOTE, wire::vote(vote).encode_to_vec());
        self.writer.write_synced(batch).await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut batch = WriteBatch::default();
        let family = self.store.family(LOG)?;
        for entry in entries {
            let stored = wire::entry(&entry).encode_to_vec();
            self.log_size.appended(entry.log_id.index, stored.len() as u64);
            batch.put_cf(family, index_key(entry.log_id.index), stored);
        }

        let flushed = Box::new(move |result| callback.io_completed(result));
        self.writer.write(batch, Some(flushed)).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let from = last.map_or(0, |id| id.index + 1);
        let mut batch = WriteBatch::default();
        batch.delete_range_cf(self.store.family(LOG)?, index_key(from), index_key(u64::MAX));
        self.writer.write(batch, None).await
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        // The range starts where the last purge ended, because RocksDB's memory for overlapping deleted ranges grows
        // with the square of their number.
        let from = last_purged(&self.store)?.map_or(0, |id| id.index + 1);

        let mut batch = WriteBatch::default();
        batch.put_cf(self.store.family(META)?, key::PURGED, wire::log_id(&upto).encode_to_vec());
        if from <= upto.index {
            batch.delete_range_cf(self.store.family(LOG)?, index_key(from), index_key(upto.index + 1));
        }
        self.writer.write(batch, None).await
    }
}
