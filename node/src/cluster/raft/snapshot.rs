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
//! covers the whole snapshot, however many streams it takes. The sender keeps one view at a time, for two
//! minutes without a reader and for an hour at most.
//!
//! After a digest mismatch, a restart of either side or the expiry of the view, the snapshot starts again.
//! Rows of an abandoned snapshot are deleted.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use prost::Message;
use quire_coordinator::raft::log_retention;
use quire_coordinator::store::tables::key_after;
use quire_proto::cluster::{SnapshotEnd, SnapshotRows, StateRow};
use ring::digest::{Context, SHA256};
use rocksdb::WriteBatch;
use tokio::sync::{Mutex as Turns, OwnedMutexGuard};

use super::SnapshotMeta;
use crate::clock;
use crate::cluster::storage::db::{DbView, LiveTables, NodeDb, STATE};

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
    outgoing: SnapshotView,
    meta: SnapshotMeta,
    resume_points: BTreeMap<u64, ResumePoint>,
}

/// A reader's position, and its digest up to there.
#[derive(Clone)]
struct ResumePoint {
    from: Vec<u8>,
    digest: Context,
    rows: u64,
}

impl ResumePoint {
    fn start() -> Self {
        ResumePoint { from: Vec::new(), digest: Context::new(&SHA256), rows: 0 }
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
        let mut shelf = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        shelf.handle_timeout(clock::monotonic_millis());
        act(&mut shelf)
    }

    /// The view that is still being sent, or else a new one from `new`, named by `id`.
    pub(crate) fn get_or_create(
        &self,
        id: impl FnOnce() -> io::Result<String>,
        new: impl FnOnce() -> io::Result<(SnapshotMeta, DbView)>,
    ) -> io::Result<(SnapshotMeta, SnapshotView)> {
        self.with(|shelf| {
            if let Some(held) = shelf.held() {
                return Ok((held.meta.clone(), held.outgoing.clone()));
            }
            let (meta, view) = new()?;
            let outgoing = SnapshotView { id: id()?, view };
            let held = RetainedView {
                outgoing: outgoing.clone(),
                meta: meta.clone(),
                resume_points: BTreeMap::new(),
            };
            shelf.hold(held, meta.last_log_id.map_or(0, |last| last.index), clock::monotonic_millis());
            Ok((meta, outgoing))
        })
    }

    /// Drops a view that no peer resumed in time.
    pub(crate) fn drop_expired(&self) {
        self.with(|_| ());
    }

    /// The view `id`, which reaches through entry `last`, arrived at `node`.
    pub(crate) fn arrived(&self, node: u64, id: &str, last: u64) {
        self.with(|shelf| {
            shelf.handle_delivered(node, |held| held.outgoing.id == id, last, clock::monotonic_millis())
        });
    }

    /// `node` has the log through entry `last`, of which so much was `committed` when that was sent.
    pub(crate) fn acknowledged(&self, node: u64, last: u64, committed: u64) {
        self.with(|shelf| shelf.handle_ack(node, last, committed, clock::monotonic_millis()));
    }

    /// A reader for `node` that resumes after `rows` rows, or from the start if that position is unknown.
    pub(crate) fn reader_from(&self, node: u64, outgoing: &SnapshotView, rows: u64) -> SnapshotReader {
        let is = |held: &RetainedView| held.outgoing.id == outgoing.id;
        let mark = self.with(|shelf| shelf.add_reader(node, is)?.resume_points.get(&rows).cloned());
        SnapshotReader {
            view: outgoing.view.clone(),
            at: mark.unwrap_or_else(ResumePoint::start),
            outgoing: Some((self.clone(), outgoing.id.clone())),
        }
    }

    fn record_resume_point(&self, id: &str, at: &ResumePoint) {
        self.with(|shelf| {
            let Some(held) = shelf.handle_progress(|held| held.outgoing.id == id, clock::monotonic_millis())
            else {
                return;
            };
            held.resume_points.insert(at.rows, at.clone());
            if held.resume_points.len() > MAX_RESUME_POINTS {
                held.resume_points.pop_first();
            }
        });
    }
}

/// Reads a view in batches and digests what it returns.
pub(crate) struct SnapshotReader {
    view: DbView,
    at: ResumePoint,
    outgoing: Option<(OutgoingSnapshot, String)>,
}

impl SnapshotReader {
    pub(crate) fn new(view: DbView) -> Self {
        SnapshotReader { view, at: ResumePoint::start(), outgoing: None }
    }

    /// How many rows were given out, here and in the streams before.
    pub(crate) fn rows(&self) -> u64 {
        self.at.rows
    }

    /// The next batch; `None` when all is given out. Blocks on the disk.
    pub(crate) fn next(&mut self) -> io::Result<Option<SnapshotRows>> {
        let page = self.view.raw_rows(&self.at.from, MAX_BATCH_ROWS, MAX_BATCH_BYTES)?;
        let Some((last, _)) = page.last() else { return Ok(None) };
        self.at.from = key_after(last);
        let rows: Vec<StateRow> = page.into_iter().map(|(key, value)| StateRow { key, value }).collect();
        self.at.rows += rows.len() as u64;
        let batch = SnapshotRows { rows };
        self.at.digest.update(&batch.encode_to_vec());
        if let Some((shelf, id)) = &self.outgoing {
            shelf.record_resume_point(id, &self.at);
        }
        Ok(Some(batch))
    }

    /// What the receiver must arrive at.
    pub(crate) fn end(self) -> SnapshotEnd {
        SnapshotEnd { rows: self.at.rows, sha256: self.at.digest.finish().as_ref().to_vec().into() }
    }
}

/// The slot for the one snapshot being received, held until it is installed or dropped. The rows of an
/// interrupted one are kept until the next begins, or for [`IDLE_TIMEOUT`]. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct IncomingSnapshot(Arc<Turns<Option<PartialSnapshot>>>);

/// The rows of a snapshot received so far, in the inactive state family.
struct PartialSnapshot {
    id: String,
    family: usize,
    digest: Context,
    rows: u64,
    /// When the last of them came.
    at: Instant,
}

impl IncomingSnapshot {
    fn try_acquire(&self) -> io::Result<OwnedMutexGuard<Option<PartialSnapshot>>> {
        let turn = self.0.clone().try_lock_owned();
        turn.map_err(|_| io::Error::other("another snapshot is being received"))
    }

    /// How many rows of the snapshot `id` have been received.
    pub(crate) fn staged_rows(&self, id: &str) -> io::Result<u64> {
        Ok(self.try_acquire()?.as_ref().filter(|kept| kept.id == id).map_or(0, |kept| kept.rows))
    }

    /// Deletes the rows of an abandoned snapshot, which may be as large as the tables, and returns true if
    /// there were any. The sender may have lost the leadership, or this node its digest in a restart. Blocks
    /// on the disk.
    pub(crate) fn delete_abandoned(&self, store: &NodeDb, now: Instant) -> io::Result<bool> {
        let Ok(mut turn) = self.try_acquire() else { return Ok(false) };
        turn.take_if(|kept| now.saturating_duration_since(kept.at) > IDLE_TIMEOUT);
        let idle = 1 - store.active_family()?;
        if turn.is_some() || (LiveTables { store, active: idle }).is_empty()? {
            return Ok(false);
        }
        clear_family(store, idle)?;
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
    /// `None` once nothing more may be added.
    open: Option<(PartialSnapshot, OwnedMutexGuard<Option<PartialSnapshot>>)>,
}

/// A completely received and verified snapshot.
pub(crate) struct StagedSnapshot {
    family: usize,
    _turn: OwnedMutexGuard<Option<PartialSnapshot>>,
}

impl StagedSnapshot {
    /// The value of the metadata key `ACTIVE` once this snapshot is installed.
    pub(crate) fn family_number(&self) -> u8 {
        u8::from(self.family == 1)
    }
}

impl Drop for SnapshotStaging {
    fn drop(&mut self) {
        if let Some((kept, mut turn)) = self.open.take() {
            *turn = Some(kept);
        }
    }
}

impl SnapshotStaging {
    /// Clears the idle family and starts to fill it. Blocks on the disk.
    pub(crate) fn begin(store: &NodeDb, gate: &IncomingSnapshot, id: &str) -> io::Result<Self> {
        let mut turn = gate.try_acquire()?;
        *turn = None;
        let family = 1 - store.active_family()?;
        clear_family(store, family)?;
        let (digest, at) = (Context::new(&SHA256), clock::monotonic());
        let kept = PartialSnapshot { id: id.to_owned(), family, digest, rows: 0, at };
        Ok(SnapshotStaging { store: store.clone(), open: Some((kept, turn)) })
    }

    /// Resumes the snapshot `id` after `rows` rows. With 0 rows it equals [`SnapshotStaging::begin`].
    ///
    /// # Errors
    /// When another snapshot is being received, or those rows are not here. The sender must then start again.
    pub(crate) fn resume(store: &NodeDb, gate: &IncomingSnapshot, id: &str, rows: u64) -> io::Result<Self> {
        if rows == 0 {
            return SnapshotStaging::begin(store, gate, id);
        }
        let mut turn = gate.try_acquire()?;
        let idle = 1 - store.active_family()?;
        let kept = turn.take_if(|kept| kept.id == id && kept.rows == rows && kept.family == idle);
        let kept = kept.ok_or_else(|| io::Error::other("the first part of this snapshot is not here"))?;
        Ok(SnapshotStaging { store: store.clone(), open: Some((kept, turn)) })
    }

    /// Adds a batch. Blocks on the disk. After an error nothing of it can be gone on with.
    pub(crate) fn add(&mut self, rows: &SnapshotRows) -> io::Result<()> {
        let (mut kept, turn) =
            self.open.take().ok_or_else(|| io::Error::other("this snapshot has failed"))?;
        let mut batch = WriteBatch::default();
        let family = self.store.family(STATE[kept.family])?;
        for row in &rows.rows {
            batch.put_cf(family, &row.key, &row.value);
        }
        kept.digest.update(&rows.encode_to_vec());
        kept.rows += rows.rows.len() as u64;
        kept.at = clock::monotonic();
        self.store.write(batch)?;
        self.open = Some((kept, turn));
        Ok(())
    }

    /// Compares with what the sender gave out. What arrived damaged is not gone on with.
    pub(crate) fn finish(mut self, end: &SnapshotEnd) -> io::Result<StagedSnapshot> {
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, "the snapshot arrived damaged");
        let (kept, turn) = self.open.take().ok_or_else(damaged)?;
        if kept.rows != end.rows || kept.digest.finish().as_ref() != end.sha256.as_ref() {
            return Err(damaged());
        }
        Ok(StagedSnapshot { family: kept.family, _turn: turn })
    }

    /// Stages a whole view of another store, batch by batch.
    pub(crate) fn copy(store: &NodeDb, view: &DbView) -> io::Result<StagedSnapshot> {
        let mut staging = SnapshotStaging::begin(store, &IncomingSnapshot::default(), "")?;
        let mut reading = SnapshotReader::new(view.clone());
        while let Some(rows) = reading.next()? {
            staging.add(&rows)?;
        }
        staging.finish(&reading.end())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quire_coordinator::store::tables::{Table, TableRead as _};
    use tempfile::TempDir;

    use crate::cluster::storage::db::state_key;

    /// Some 3 MiB of units: a handful of batches.
    fn filled(dir: &TempDir) -> NodeDb {
        let store = NodeDb::open(&dir.path().join("one")).unwrap();
        let mut batch = WriteBatch::default();
        for n in 0..3_000_u32 {
            let value = vec![n as u8; 1_000];
            batch.put_cf(store.family(STATE[0]).unwrap(), state_key(Table::Units, &n.to_be_bytes()), value);
        }
        store.write(batch).unwrap();
        store
    }

    fn shelved(shelf: &OutgoingSnapshot, store: &NodeDb, id: &str) -> SnapshotView {
        let new = || Ok((SnapshotMeta::default(), store.view()?));
        shelf.get_or_create(|| Ok(id.to_owned()), new).unwrap().1
    }

    /// Streams until the end, or for so many batches; answers what was staged, and the rows that were sent.
    fn stream(
        (shelf, outgoing): (&OutgoingSnapshot, &SnapshotView),
        (store, gate): (&NodeDb, &IncomingSnapshot),
        batches: usize,
    ) -> (Option<io::Result<StagedSnapshot>>, u64) {
        let behind = gate.staged_rows(&outgoing.id).unwrap();
        let mut reading = shelf.reader_from(2, outgoing, behind);
        let first = reading.rows();
        let mut staging = SnapshotStaging::resume(store, gate, &outgoing.id, first).unwrap();
        for _ in 0..batches {
            match reading.next().unwrap() {
                Some(rows) => staging.add(&rows).unwrap(),
                None => {
                    let sent = reading.rows() - first;
                    return (Some(staging.finish(&reading.end())), sent);
                }
            }
        }
        // What was read ahead never arrives.
        reading.next().unwrap();
        (None, reading.rows() - first)
    }

    fn copied(store: &NodeDb) -> usize {
        let mut batch = WriteBatch::default();
        batch.put_cf(
            store.family(crate::cluster::storage::db::META).unwrap(),
            crate::cluster::storage::db::key::ACTIVE,
            [1],
        );
        store.write(batch).unwrap();
        store.view().unwrap().range(Table::Units, &[], 10_000).unwrap().len()
    }

    #[test]
    fn a_stream_that_broke_goes_on_where_it_ended() {
        let dir = TempDir::new().unwrap();
        let (from, to) = (filled(&dir), NodeDb::open(&dir.path().join("two")).unwrap());
        let (shelf, gate) = (OutgoingSnapshot::default(), IncomingSnapshot::default());
        let outgoing = shelved(&shelf, &from, "first");
        let whole = stream((&shelf, &outgoing), (&to, &gate), usize::MAX).1;
        assert_eq!(whole, 3_000);
        let outgoing = shelved(&shelf, &from, "another");
        assert_eq!(outgoing.id, "first", "it is not done yet");
        assert!(stream((&shelf, &outgoing), (&to, &gate), 1).0.is_none());
        let came = gate.staged_rows("first").unwrap();
        assert!(came > 0 && came < whole, "{came}");
        let (staged, sent) = stream((&shelf, &outgoing), (&to, &gate), usize::MAX);
        assert_eq!(sent, whole - came, "only the rest");
        drop(staged.unwrap().unwrap());
        assert_eq!(copied(&to), 3_000);
        shelf.arrived(2, "first", 0);
        assert_eq!(shelved(&shelf, &from, "second").id, "second");
    }

    #[test]
    fn the_log_stays_until_the_slowest_reader_has_what_followed() {
        let dir = TempDir::new().unwrap();
        let (from, shelf) = (filled(&dir), OutgoingSnapshot::default());
        let outgoing = shelved(&shelf, &from, "one");
        let mut slow = shelf.reader_from(3, &outgoing, 0);
        drop(shelf.reader_from(2, &outgoing, 0));
        shelf.arrived(2, "one", 0);
        shelf.acknowledged(2, 50, 50);
        slow.next().unwrap();
        assert_eq!(shelf.reader_from(3, &outgoing, slow.rows()).rows(), slow.rows(), "the other one goes on");
        assert_eq!(shelf.with(|shelf| shelf.needed_after()), Some(0));
        shelf.arrived(3, "one", 0);
        shelf.acknowledged(3, 20, 50);
        assert_eq!(shelf.with(|shelf| shelf.needed_after()), Some(20));
        shelf.acknowledged(3, 60, 60);
        assert_eq!(shelf.with(|shelf| shelf.needed_after()), None);
        assert_eq!(shelved(&shelf, &from, "two").id, "two");
        shelf.arrived(3, "two", 60);
        shelf.with(|shelf| shelf.abandon_before(61));
        assert_eq!(
            (shelf.with(|shelf| shelf.needed_after()), shelved(&shelf, &from, "three").id.as_str()),
            (None, "three")
        );
    }

    #[test]
    fn rows_that_nobody_goes_on_with_leave_the_disk() {
        let dir = TempDir::new().unwrap();
        let (from, to) = (filled(&dir), NodeDb::open(&dir.path().join("two")).unwrap());
        let (shelf, gate) = (OutgoingSnapshot::default(), IncomingSnapshot::default());
        let outgoing = shelved(&shelf, &from, "one");
        let late = || clock::monotonic() + IDLE_TIMEOUT * 2;
        assert!(!gate.delete_abandoned(&to, late()).unwrap());
        assert!(stream((&shelf, &outgoing), (&to, &gate), 2).0.is_none());
        assert!(!gate.delete_abandoned(&to, clock::monotonic()).unwrap(), "the rest may still come");
        assert!(gate.delete_abandoned(&to, late()).unwrap() && gate.staged_rows("one").unwrap() == 0);
        assert!(stream((&shelf, &outgoing), (&to, &gate), 2).0.is_none());
        let restarted = IncomingSnapshot::default();
        assert!(restarted.delete_abandoned(&to, clock::monotonic()).unwrap());
        assert!(LiveTables { store: &to, active: 1 }.is_empty().unwrap());
        let staged = stream((&shelf, &outgoing), (&to, &restarted), usize::MAX).0;
        assert!(!restarted.delete_abandoned(&to, late()).unwrap(), "it is about to be in force");
        assert_eq!(copied(&to), 3_000);
        drop(staged);
    }

    #[test]
    fn what_arrived_damaged_is_begun_again() {
        let dir = TempDir::new().unwrap();
        let (from, to) = (filled(&dir), NodeDb::open(&dir.path().join("two")).unwrap());
        let (shelf, gate) = (OutgoingSnapshot::default(), IncomingSnapshot::default());
        let outgoing = shelved(&shelf, &from, "one");
        let mut reading = shelf.reader_from(2, &outgoing, 0);
        let mut staging = SnapshotStaging::resume(&to, &gate, "one", 0).unwrap();
        let mut rows = reading.next().unwrap().unwrap();
        rows.rows[7].value = vec![0xff; 1_000].into();
        staging.add(&rows).unwrap();
        drop(staging);
        let (staged, _) = stream((&shelf, &outgoing), (&to, &gate), usize::MAX);
        assert_eq!(staged.unwrap().err().map(|error| error.kind()), Some(io::ErrorKind::InvalidData));
        assert_eq!(gate.staged_rows("one").unwrap(), 0, "nothing of it is gone on with");
        let (staged, sent) = stream((&shelf, &outgoing), (&to, &gate), usize::MAX);
        assert_eq!((staged.unwrap().is_ok(), sent), (true, 3_000));
    }

    #[test]
    fn a_sender_or_receiver_that_started_anew_begins_anew() {
        let dir = TempDir::new().unwrap();
        let (from, to) = (filled(&dir), NodeDb::open(&dir.path().join("two")).unwrap());
        let (shelf, gate) = (OutgoingSnapshot::default(), IncomingSnapshot::default());
        let outgoing = shelved(&shelf, &from, "before");
        assert!(stream((&shelf, &outgoing), (&to, &gate), 1).0.is_none());
        let restarted = OutgoingSnapshot::default();
        let outgoing = shelved(&restarted, &from, "after");
        assert_eq!(gate.staged_rows("after").unwrap(), 0, "these rows are of another view");
        assert!(stream((&restarted, &outgoing), (&to, &gate), 1).0.is_none());
        assert!(gate.staged_rows("after").unwrap() > 0);
        assert!(SnapshotStaging::resume(&to, &gate, "before", 7).is_err());
        // The receiver forgets what it had, and the sender's marks are of no use then.
        let fresh = IncomingSnapshot::default();
        let (staged, sent) = stream((&restarted, &outgoing), (&to, &fresh), usize::MAX);
        assert_eq!((staged.unwrap().is_ok(), sent), (true, 3_000));
        let busy = SnapshotStaging::begin(&to, &fresh, "x").unwrap();
        assert!(fresh.staged_rows("x").is_err() && SnapshotStaging::begin(&to, &fresh, "y").is_err());
        drop(busy);
    }
}
