//! Resumable Raft snapshots: a RocksDB view on the sender, the inactive state family on the receiver.
//!
//! A snapshot is a stream of row batches in key order. The receiver writes each batch to its inactive state
//! family, and a single write then switches families.
//!
//! Rows are sent instead of checkpoint files because log, spool, tables and the node's own metadata share one
//! database. A checkpoint would carry all of them to a node where log and metadata do not belong, and which
//! could not open it beside its own database. Rows need no extra disk space or hard links on the sender, only
//! memory for batches of 256 KiB, with up to four queued. The same stream also serves as a backup.
//!
//! A broken stream resumes, and no stored batch is sent twice. The sender keeps its view and the digest state
//! after each batch ([`OutgoingSnapshot`]); the receiver keeps its rows ([`IncomingSnapshot`]). One digest
//! covers the whole snapshot, however many streams it takes. The sender keeps one view at a time, for as long as
//! the transfer progresses (`log_retention`).
//!
//! After a digest mismatch, a restart of either side or the expiry of the view, the snapshot starts again.
//! Rows of an abandoned snapshot are deleted.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prost::Message;
use quire_coordinator::raft::log_retention;
use quire_coordinator::store::tables::{RawRow, key_after};
use quire_proto::cluster::{SnapshotEnd, SnapshotRows, StateRow};
use ring::digest::{Context, SHA256};
use rocksdb::WriteBatch;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

use super::{SnapshotMeta, run_blocking};
use crate::clock;
use crate::storage::db::{DbView, LiveTables, NodeDb, STATE};

/// Limits of a batch in rows and bytes, whichever is reached first. A row is at most a proposal, 4 MiB. Only
/// whole batches count, so one must get through a slow link in seconds.
const MAX_BATCH_ROWS: usize = 4096;
const MAX_BATCH_BYTES: usize = 256 << 10;

/// How long the receiver keeps the rows of an interrupted snapshot.
const IDLE_TIMEOUT: Duration = Duration::from_millis(log_retention::SNAPSHOT_IDLE_TIMEOUT_MS);
/// The latest batches after which a stream can resume: about 2 GiB of rows, for 3 MiB of resume points.
const MAX_RESUME_POINTS: usize = 8192;

/// The snapshot data that openraft passes between its components.
pub(crate) enum SnapshotPayload {
    /// This node's tables at one moment, to be sent.
    View(SnapshotView),
    /// Received rows, complete and verified, to be switched to.
    Staged(StagedSnapshot),
}

/// The one view that is being sent, and the peers that still need the log after it. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct OutgoingSnapshot(Arc<Mutex<log_retention::SnapshotTransfers<RetainedView>>>);

/// A view that is kept for sending, with its resume points.
pub(crate) struct RetainedView {
    snapshot: SnapshotView,
    meta: SnapshotMeta,
    resume_points: BTreeMap<u64, ResumePoint>,
}

/// A reader's position, and its digest up to there.
#[derive(Clone)]
struct ResumePoint {
    /// The key at which the next batch starts.
    next_key: Vec<u8>,
    digest: Context,
    rows: u64,
    bytes: u64,
}

impl ResumePoint {
    fn start() -> Self {
        ResumePoint { next_key: Vec::new(), digest: Context::new(&SHA256), rows: 0, bytes: 0 }
    }
}

/// A view to be sent, with a unique id.
#[derive(Clone)]
pub(crate) struct SnapshotView {
    pub(crate) id: String,
    pub(crate) view: DbView,
}

impl OutgoingSnapshot {
    /// Runs `act` on the state, after dropping what has expired.
    pub(crate) fn with<T>(
        &self,
        act: impl FnOnce(&mut log_retention::SnapshotTransfers<RetainedView>) -> T,
    ) -> T {
        let mut transfers = self.0.lock();
        transfers.handle_timeout(clock::monotonic_millis());
        act(&mut transfers)
    }

    /// The view that is still being sent, or else a new one from `new`, named by `id`.
    pub(crate) fn get_or_create(
        &self,
        id: impl FnOnce() -> io::Result<String>,
        new: impl FnOnce() -> io::Result<(SnapshotMeta, DbView)>,
    ) -> io::Result<(SnapshotMeta, SnapshotView)> {
        self.with(|transfers| {
            if let Some(held) = transfers.held() {
                return Ok((held.meta.clone(), held.snapshot.clone()));
            }

            let (meta, view) = new()?;
            let snapshot = SnapshotView { id: id()?, view };
            let held = RetainedView {
                snapshot: snapshot.clone(),
                meta: meta.clone(),
                resume_points: BTreeMap::new(),
            };

            transfers.hold(held, meta.last_log_id.map_or(0, |last| last.index), clock::monotonic_millis());
            Ok((meta, snapshot))
        })
    }

    /// Drops a view that no peer resumed in time.
    pub(crate) fn drop_expired(&self) {
        self.with(|_| ());
    }

    /// Records that `node` has received the whole view `id`, which reaches through entry `last`.
    pub(crate) fn record_delivery(&self, node: u64, id: &str, last: u64) {
        self.with(|transfers| {
            transfers.handle_delivered(node, |held| held.snapshot.id == id, last, clock::monotonic_millis())
        });
    }

    /// Records that `node` has acknowledged the log through entry `last`. `committed` was the commit index when that
    /// was sent.
    pub(crate) fn record_ack(&self, node: u64, last: u64, committed: u64) {
        self.with(|transfers| transfers.handle_ack(node, last, committed, clock::monotonic_millis()));
    }

    /// A reader for `node` that resumes after `rows` rows, or from the start if that position is unknown.
    pub(crate) fn reader_from(&self, node: u64, snapshot: &SnapshotView, rows: u64) -> SnapshotReader {
        let is_same_view = |held: &RetainedView| held.snapshot.id == snapshot.id;
        let resume_point = self
            .with(|transfers| transfers.add_reader(node, is_same_view)?.resume_points.get(&rows).cloned());
        SnapshotReader {
            view: snapshot.view.clone(),
            position: resume_point.unwrap_or_else(ResumePoint::start),
            retained_by: Some((self.clone(), snapshot.id.clone())),
        }
    }

    fn record_resume_point(&self, id: &str, position: &ResumePoint) {
        self.with(|transfers| {
            let Some(held) =
                transfers.handle_progress(|held| held.snapshot.id == id, clock::monotonic_millis())
            else {
                return;
            };

            held.resume_points.insert(position.rows, position.clone());
            if held.resume_points.len() > MAX_RESUME_POINTS {
                held.resume_points.pop_first();
            }
        });
    }
}

/// Reads a view in batches and digests what it returns.
pub(crate) struct SnapshotReader {
    view: DbView,
    position: ResumePoint,
    /// Where resume points are recorded, and the id of the view there. `None` if the reader cannot be resumed.
    retained_by: Option<(OutgoingSnapshot, String)>,
}

impl SnapshotReader {
    pub(crate) fn new(view: DbView) -> Self {
        SnapshotReader { view, position: ResumePoint::start(), retained_by: None }
    }

    /// How many rows have been read, including those of earlier streams.
    pub(crate) fn rows(&self) -> u64 {
        self.position.rows
    }

    /// The size of those rows.
    pub(crate) fn bytes(&self) -> u64 {
        self.position.bytes
    }

    /// Adds up the size of all rows of the view, in batches, so that dropping the future ends it.
    pub(crate) fn count_all_bytes(&self) -> impl Future<Output = io::Result<u64>> + use<> {
        let view = self.view.clone();
        async move {
            let mut bytes = 0;
            let mut from = Vec::new();
            loop {
                let view = view.clone();
                let page =
                    run_blocking(move || Ok(view.raw_rows(&from, MAX_BATCH_ROWS, 16 * MAX_BATCH_BYTES)?))
                        .await?;
                let Some((last, _)) = page.last() else { return Ok(bytes) };

                from = key_after(last);
                bytes += size_of_rows(&page);
            }
        }
    }

    /// The next batch, or `None` at the end. Blocks on the disk.
    pub(crate) fn next(&mut self) -> io::Result<Option<SnapshotRows>> {
        let page = self.view.raw_rows(&self.position.next_key, MAX_BATCH_ROWS, MAX_BATCH_BYTES)?;
        let Some((last, _)) = page.last() else { return Ok(None) };

        self.position.next_key = key_after(last);
        self.position.bytes += size_of_rows(&page);
        let rows: Vec<StateRow> = page.into_iter().map(|(key, value)| StateRow { key, value }).collect();
        self.position.rows += rows.len() as u64;
        let batch = SnapshotRows { rows };
        self.position.digest.update(&batch.encode_to_vec());

        if let Some((outgoing, id)) = &self.retained_by {
            outgoing.record_resume_point(id, &self.position);
        }
        Ok(Some(batch))
    }

    /// The row count and the digest, which the receiver verifies.
    pub(crate) fn end(self) -> SnapshotEnd {
        SnapshotEnd {
            rows: self.position.rows,
            sha256: self.position.digest.finish().as_ref().to_vec().into(),
        }
    }
}

fn size_of_rows(rows: &[RawRow]) -> u64 {
    rows.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum()
}

/// The slot for the one snapshot being received, held until it is installed or dropped. The rows of an
/// interrupted one are kept until the next begins, or for [`IDLE_TIMEOUT`]. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct IncomingSnapshot(Arc<AsyncMutex<Option<PartialSnapshot>>>);

/// The rows of a snapshot received so far, in the inactive state family.
struct PartialSnapshot {
    id: String,
    family: usize,
    digest: Context,
    rows: u64,
    last_batch_at: Instant,
}

impl IncomingSnapshot {
    fn try_acquire(&self) -> io::Result<OwnedMutexGuard<Option<PartialSnapshot>>> {
        let slot = self.0.clone().try_lock_owned();
        slot.map_err(|_| io::Error::other("another snapshot is being received"))
    }

    /// How many rows of the snapshot `id` have been received.
    pub(crate) fn staged_rows(&self, id: &str) -> io::Result<u64> {
        Ok(self.try_acquire()?.as_ref().filter(|partial| partial.id == id).map_or(0, |partial| partial.rows))
    }

    /// Deletes the rows of an abandoned snapshot, which may be as large as the tables, and returns true if
    /// there were any. The sender may have lost the leadership, or this node its digest in a restart. Blocks
    /// on the disk.
    pub(crate) fn delete_abandoned(&self, store: &NodeDb, now: Instant) -> io::Result<bool> {
        let Ok(mut slot) = self.try_acquire() else { return Ok(false) };
        slot.take_if(|partial| now.saturating_duration_since(partial.last_batch_at) > IDLE_TIMEOUT);

        let inactive = 1 - store.active_family()?;
        if slot.is_some() || (LiveTables { store, active: inactive }).is_empty()? {
            return Ok(false);
        }

        clear_family(store, inactive)?;
        Ok(true)
    }
}

fn clear_family(store: &NodeDb, family: usize) -> io::Result<()> {
    let mut batch = WriteBatch::default();
    batch.delete_range_cf(store.family(STATE[family])?, [0u8].as_slice(), [0xff].as_slice());
    Ok(store.write(batch)?)
}

/// Writes received rows to the inactive state family. If dropped before the end, it can be resumed.
pub(crate) struct SnapshotStaging {
    store: NodeDb,
    /// The rows so far, and the lock on the slot. `None` after an error, and at the end.
    open: Option<(PartialSnapshot, OwnedMutexGuard<Option<PartialSnapshot>>)>,
}

/// A completely received and verified snapshot.
pub(crate) struct StagedSnapshot {
    family: usize,
    _slot: OwnedMutexGuard<Option<PartialSnapshot>>,
}

impl StagedSnapshot {
    /// The value of the metadata key `ACTIVE` once this snapshot is installed.
    pub(crate) fn family_number(&self) -> u8 {
        u8::from(self.family == 1)
    }
}

impl Drop for SnapshotStaging {
    fn drop(&mut self) {
        if let Some((partial, mut slot)) = self.open.take() {
            *slot = Some(partial);
        }
    }
}

impl SnapshotStaging {
    /// Clears the inactive family and starts to fill it. Blocks on the disk.
    pub(crate) fn begin(store: &NodeDb, incoming: &IncomingSnapshot, id: &str) -> io::Result<Self> {
        let mut slot = incoming.try_acquire()?;
        *slot = None;
        let family = 1 - store.active_family()?;
        clear_family(store, family)?;

        let partial = PartialSnapshot {
            id: id.to_owned(),
            family,
            digest: Context::new(&SHA256),
            rows: 0,
            last_batch_at: clock::monotonic(),
        };
        Ok(SnapshotStaging { store: store.clone(), open: Some((partial, slot)) })
    }

    /// Resumes the snapshot `id` after `rows` rows. With 0 rows it equals [`SnapshotStaging::begin`].
    ///
    /// # Errors
    /// When another snapshot is being received, or those rows are not here. The sender must then start again.
    pub(crate) fn resume(
        store: &NodeDb,
        incoming: &IncomingSnapshot,
        id: &str,
        rows: u64,
    ) -> io::Result<Self> {
        if rows == 0 {
            return SnapshotStaging::begin(store, incoming, id);
        }

        let mut slot = incoming.try_acquire()?;
        let inactive = 1 - store.active_family()?;
        let partial =
            slot.take_if(|partial| partial.id == id && partial.rows == rows && partial.family == inactive);
        let partial =
            partial.ok_or_else(|| io::Error::other("the first part of this snapshot is not here"))?;
        Ok(SnapshotStaging { store: store.clone(), open: Some((partial, slot)) })
    }

    /// Adds a batch. Blocks on the disk. After an error the snapshot cannot be resumed.
    pub(crate) fn add(&mut self, rows: &SnapshotRows) -> io::Result<()> {
        let (mut partial, slot) =
            self.open.take().ok_or_else(|| io::Error::other("this snapshot has failed"))?;

        let mut batch = WriteBatch::default();
        let family = self.store.family(STATE[partial.family])?;
        for row in &rows.rows {
            batch.put_cf(family, &row.key, &row.value);
        }

        partial.digest.update(&rows.encode_to_vec());
        partial.rows += rows.rows.len() as u64;
        partial.last_batch_at = clock::monotonic();
        self.store.write(batch)?;
        self.open = Some((partial, slot));
        Ok(())
    }

    /// Verifies the rows against the sender's count and digest. A damaged snapshot cannot be resumed.
    pub(crate) fn finish(mut self, end: &SnapshotEnd) -> io::Result<StagedSnapshot> {
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, "the snapshot arrived damaged");
        let (partial, slot) = self.open.take().ok_or_else(damaged)?;
        if partial.rows != end.rows || partial.digest.finish().as_ref() != end.sha256.as_ref() {
            return Err(damaged());
        }
        Ok(StagedSnapshot { family: partial.family, _slot: slot })
    }

    /// Stages a whole view of another store, batch by batch.
    pub(crate) fn copy(store: &NodeDb, view: &DbView) -> io::Result<StagedSnapshot> {
        let mut staging = SnapshotStaging::begin(store, &IncomingSnapshot::default(), "")?;
        let mut reader = SnapshotReader::new(view.clone());
        while let Some(rows) = reader.next()? {
            staging.add(&rows)?;
        }
        staging.finish(&reader.end())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::db::{META, key, state_key};
    use quire_coordinator::store::tables::{Table, TableRead as _};
    use tempfile::TempDir;

    /// A store with about 3 MiB of units, which make several batches.
    fn filled_store(dir: &TempDir) -> NodeDb {
        let store = NodeDb::open(&dir.path().join("one")).unwrap();
        let mut batch = WriteBatch::default();
        for n in 0..3_000_u32 {
            let value = vec![n as u8; 1_000];
            batch.put_cf(store.family(STATE[0]).unwrap(), state_key(Table::Units, &n.to_be_bytes()), value);
        }
        store.write(batch).unwrap();
        store
    }

    fn retain_view(outgoing: &OutgoingSnapshot, store: &NodeDb, id: &str) -> SnapshotView {
        let new = || Ok((SnapshotMeta::default(), store.view()?));
        outgoing.get_or_create(|| Ok(id.to_owned()), new).unwrap().1
    }

    /// The result of one stream.
    struct Transfer {
        /// `None` if the stream broke before the end.
        staged: Option<io::Result<StagedSnapshot>>,
        rows_sent: u64,
    }

    /// Streams `view` into `store`. The stream breaks after `batches` batches.
    fn stream(
        outgoing: &OutgoingSnapshot,
        view: &SnapshotView,
        store: &NodeDb,
        incoming: &IncomingSnapshot,
        batches: usize,
    ) -> Transfer {
        let staged_rows = incoming.staged_rows(&view.id).unwrap();
        let mut reader = outgoing.reader_from(2, view, staged_rows);
        let first = reader.rows();
        let mut staging = SnapshotStaging::resume(store, incoming, &view.id, first).unwrap();

        for _ in 0..batches {
            match reader.next().unwrap() {
                Some(rows) => staging.add(&rows).unwrap(),
                None => {
                    let rows_sent = reader.rows() - first;
                    return Transfer { staged: Some(staging.finish(&reader.end())), rows_sent };
                }
            }
        }

        // The sender has read one batch ahead, which never arrives.
        reader.next().unwrap();
        Transfer { staged: None, rows_sent: reader.rows() - first }
    }

    /// A store with rows to send, and an empty one to receive them.
    fn sender_and_receiver(dir: &TempDir) -> (NodeDb, NodeDb) {
        (filled_store(dir), NodeDb::open(&dir.path().join("two")).unwrap())
    }

    fn activate_and_count_rows(store: &NodeDb) -> usize {
        let mut batch = WriteBatch::default();
        batch.put_cf(store.family(META).unwrap(), key::ACTIVE, [1]);
        store.write(batch).unwrap();
        store.view().unwrap().range(Table::Units, &[], 10_000).unwrap().len()
    }

    #[test]
    fn broken_snapshot_stream_resumes_after_the_last_stored_batch() {
        let dir = TempDir::new().unwrap();
        let (from, to) = sender_and_receiver(&dir);
        let outgoing = OutgoingSnapshot::default();
        let incoming = IncomingSnapshot::default();

        let view = retain_view(&outgoing, &from, "first");
        let total = stream(&outgoing, &view, &to, &incoming, usize::MAX).rows_sent;
        assert_eq!(total, 3_000);

        let view = retain_view(&outgoing, &from, "another");
        assert_eq!(view.id, "first", "the view is kept until it is delivered");
        assert!(stream(&outgoing, &view, &to, &incoming, 1).staged.is_none());
        let received = incoming.staged_rows("first").unwrap();
        assert!(received > 0 && received < total, "{received}");

        let Transfer { staged, rows_sent } = stream(&outgoing, &view, &to, &incoming, usize::MAX);
        assert_eq!(rows_sent, total - received, "only the rest");
        drop(staged.unwrap().unwrap());
        assert_eq!(activate_and_count_rows(&to), 3_000);

        outgoing.record_delivery(2, "first", 0);
        assert_eq!(retain_view(&outgoing, &from, "second").id, "second");
    }

    #[test]
    fn log_after_a_snapshot_is_kept_until_its_slowest_receiver_has_caught_up() {
        let dir = TempDir::new().unwrap();
        let from = filled_store(&dir);
        let outgoing = OutgoingSnapshot::default();
        let needed_after = || outgoing.with(|transfers| transfers.needed_after());

        // Node 2 gets the snapshot and catches up, while node 3 is still receiving it.
        let view = retain_view(&outgoing, &from, "one");
        let mut slow = outgoing.reader_from(3, &view, 0);
        drop(outgoing.reader_from(2, &view, 0));
        outgoing.record_delivery(2, "one", 0);
        outgoing.record_ack(2, 50, 50);
        slow.next().unwrap();
        assert_eq!(
            outgoing.reader_from(3, &view, slow.rows()).rows(),
            slow.rows(),
            "node 3 can still resume"
        );
        assert_eq!(needed_after(), Some(0));

        outgoing.record_delivery(3, "one", 0);
        outgoing.record_ack(3, 20, 50);
        assert_eq!(needed_after(), Some(20));
        outgoing.record_ack(3, 60, 60);
        assert_eq!(needed_after(), None);

        assert_eq!(retain_view(&outgoing, &from, "two").id, "two");
        outgoing.record_delivery(3, "two", 60);
        outgoing.with(|transfers| transfers.abandon_before(61));
        assert_eq!(needed_after(), None);
        assert_eq!(retain_view(&outgoing, &from, "three").id, "three");
    }

    #[test]
    fn rows_of_an_abandoned_snapshot_are_deleted() {
        let dir = TempDir::new().unwrap();
        let (from, to) = sender_and_receiver(&dir);
        let outgoing = OutgoingSnapshot::default();
        let incoming = IncomingSnapshot::default();
        let view = retain_view(&outgoing, &from, "one");
        let late = || clock::monotonic() + IDLE_TIMEOUT * 2;
        assert!(!incoming.delete_abandoned(&to, late()).unwrap());

        assert!(stream(&outgoing, &view, &to, &incoming, 2).staged.is_none());
        assert!(!incoming.delete_abandoned(&to, clock::monotonic()).unwrap(), "the rest may still come");
        assert!(incoming.delete_abandoned(&to, late()).unwrap() && incoming.staged_rows("one").unwrap() == 0);

        assert!(stream(&outgoing, &view, &to, &incoming, 2).staged.is_none());
        let restarted = IncomingSnapshot::default();
        assert!(restarted.delete_abandoned(&to, clock::monotonic()).unwrap());
        assert!(LiveTables { store: &to, active: 1 }.is_empty().unwrap());

        let staged = stream(&outgoing, &view, &to, &restarted, usize::MAX).staged;
        assert!(!restarted.delete_abandoned(&to, late()).unwrap(), "it is about to be installed");
        assert_eq!(activate_and_count_rows(&to), 3_000);
        drop(staged);
    }

    #[test]
    fn damaged_snapshot_is_refused_and_sent_again_from_the_start() {
        let dir = TempDir::new().unwrap();
        let (from, to) = sender_and_receiver(&dir);
        let outgoing = OutgoingSnapshot::default();
        let incoming = IncomingSnapshot::default();
        let view = retain_view(&outgoing, &from, "one");

        let mut reader = outgoing.reader_from(2, &view, 0);
        let mut staging = SnapshotStaging::resume(&to, &incoming, "one", 0).unwrap();
        let mut rows = reader.next().unwrap().unwrap();
        rows.rows[7].value = vec![0xff; 1_000].into();
        staging.add(&rows).unwrap();
        drop(staging);

        let staged = stream(&outgoing, &view, &to, &incoming, usize::MAX).staged;
        assert_eq!(staged.unwrap().err().map(|error| error.kind()), Some(io::ErrorKind::InvalidData));
        assert_eq!(incoming.staged_rows("one").unwrap(), 0, "no row is kept for resuming");

        let Transfer { staged, rows_sent } = stream(&outgoing, &view, &to, &incoming, usize::MAX);
        assert_eq!((staged.unwrap().is_ok(), rows_sent), (true, 3_000));
    }

    #[test]
    fn snapshot_transfer_starts_over_after_a_restart_of_sender_or_receiver() {
        let dir = TempDir::new().unwrap();
        let (from, to) = sender_and_receiver(&dir);
        let outgoing = OutgoingSnapshot::default();
        let incoming = IncomingSnapshot::default();
        let view = retain_view(&outgoing, &from, "before");
        assert!(stream(&outgoing, &view, &to, &incoming, 1).staged.is_none());

        // The sender restarts.
        let restarted = OutgoingSnapshot::default();
        let view = retain_view(&restarted, &from, "after");
        assert_eq!(incoming.staged_rows("after").unwrap(), 0, "the staged rows belong to another view");
        assert!(stream(&restarted, &view, &to, &incoming, 1).staged.is_none());
        assert!(incoming.staged_rows("after").unwrap() > 0);
        assert!(SnapshotStaging::resume(&to, &incoming, "before", 7).is_err());

        // The receiver restarts, which makes the sender's resume points useless.
        let fresh = IncomingSnapshot::default();
        let Transfer { staged, rows_sent } = stream(&restarted, &view, &to, &fresh, usize::MAX);
        assert_eq!((staged.unwrap().is_ok(), rows_sent), (true, 3_000));

        // Only one snapshot is received at a time.
        let busy = SnapshotStaging::begin(&to, &fresh, "x").unwrap();
        assert!(fresh.staged_rows("x").is_err() && SnapshotStaging::begin(&to, &fresh, "y").is_err());
        drop(busy);
    }
}
