//! The node's RocksDB database, with column families for Raft metadata, the log, the state tables and the
//! spool.
//!
//! All families share one write-ahead log, so a crash loses the same suffix of all of them: a log purge never
//! survives without the state that allowed it. The tables are in one of two state families. A key in `meta`
//! says which is active, so installing a snapshot is a single write.
//!
//! The write-ahead log is replayed up to its first damage (RocksDB's default), because a power cut can leave
//! holes anywhere in unsynced data. A node that lost more than that is refused by the other members
//! (`admission::incarnations`).
//!
//! Invariant: rows of the active tables are written only in the batch that also advances `applied`.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quire_coordinator::store::retention_cursor;
use quire_coordinator::store::tables::{RawRow, RowKey, Table, TableError, TableRead};
use rocksdb::{
    BlockBasedOptions, BottommostLevelCompaction, Cache, ChecksumType, ColumnFamily, ColumnFamilyDescriptor,
    CompactOptions, DB, DBCompressionType, DBPinnableSlice, DBRawIterator, LogLevel, Options, Range,
    ReadOptions, Snapshot, WriteBatch, WriteOptions,
};

use super::merge_operator;
use super::tombstones::DeletionCounts;

/// The node's own metadata: vote, last purged and last applied log id, membership, the active state family, the
/// spool's marks and the database's owner.
pub(crate) const META: &str = "meta";
/// The Raft log. Key: the log index, 8 bytes big-endian. Value: an encoded `cluster::Entry`.
pub(crate) const LOG: &str = "log";
/// The state tables. Key: the table's number in one byte, then the row's key.
pub(crate) const STATE: [&str; 2] = ["state-a", "state-b"];
/// The spool. Key: the observation's number, 8 bytes big-endian. Value: an encoded `store::Observation`.
pub(crate) const SPOOL: &str = "spool";

/// Keys in [`META`].
pub(crate) mod key {
    pub(crate) const VOTE: &[u8] = b"vote";
    pub(crate) const PURGED: &[u8] = b"purged";
    pub(crate) const APPLIED: &[u8] = b"applied";
    pub(crate) const MEMBERSHIP: &[u8] = b"membership";
    pub(crate) const ACTIVE: &[u8] = b"active";
    pub(crate) const SPOOL_RESERVED: &[u8] = b"spool-reserved";
    pub(crate) const BOOT: &[u8] = b"boot";
    /// A prefix, followed by the 8 bytes of a node's id.
    pub(crate) const SEEN: &[u8] = b"seen/";
    pub(crate) const OWNER: &[u8] = b"owner";
    /// Present while a recovery is half done.
    pub(crate) const RECOVERING: &[u8] = b"recovering";
    /// The current heartbeat interval, in milliseconds.
    pub(crate) const BEAT: &[u8] = b"beat";
    /// The member that admitted this node: an encoded `cluster::RaftNode`.
    pub(crate) const HOST: &[u8] = b"host";
}

/// A RocksDB error. The node can only stop and report it.
#[derive(Debug, thiserror::Error)]
#[error("{what}: {reason}")]
pub(crate) struct NodeDbError {
    pub(crate) what: &'static str,
    pub(crate) reason: String,
}

impl NodeDbError {
    pub(crate) fn new(what: &'static str, reason: impl std::fmt::Display) -> Self {
        NodeDbError { what, reason: reason.to_string() }
    }
}

impl From<NodeDbError> for std::io::Error {
    fn from(error: NodeDbError) -> Self {
        std::io::Error::other(error.to_string())
    }
}

/// Limit for the memtables of all families together. Reaching it flushes a family.
const TOTAL_MEMTABLE_BYTES: usize = 16 << 20;
/// Limit for one family's memtable. A flush writes a file of about half this size.
const MEMTABLE_BYTES: usize = 16 << 20;
/// Share of a memtable used for its Bloom filter: 160 KB, about 40 bits for each row of 500 bytes.
const MEMTABLE_BLOOM_RATIO: f64 = 0.01;
/// Level-0 files of a state family that are compacted together, each of up to 8 MB.
const L0_COMPACTION_TRIGGER: i32 = 12;
/// Size of a file's zstd dictionary, and of the sample that it is trained on. With it a file of device rows
/// is 30 % smaller, in the same time at zstd level 1.
const DICTIONARY_BYTES: i32 = 16 << 10;
const DICTIONARY_TRAINING_BYTES: i32 = 100 * DICTIONARY_BYTES;
/// Target size of a state family's files.
const STATE_FILE_BYTES: u64 = 16 << 20;
/// Limits how much of a file is buffered until its dictionary is trained. Buffering whole files left some 14 MB of
/// holes in the heap, and evicted everything else from the block cache, which is charged for the buffers.
const DICTIONARY_BUFFER: &str = "{max_dict_buffer_bytes=4194304}";
/// Block cache of all families. Reads cycle through the whole fleet, so any cache smaller than the fleet
/// rarely hits: 64 MB was no faster at 100,000 devices. Indexes and filters stay outside it, at about 2 bytes
/// a row, or 20 MB for the rows of a million devices. Inside they would evict each other, and a filter is
/// read whole.
const BLOCK_CACHE_BYTES: usize = 8 << 20;
/// Limit for the write-ahead log. It bounds both the replay at a start and the log's disk space.
const MAX_WAL_BYTES: u64 = 96 << 20;
/// The newest table format that RocksDB 8.1 reads. Release 0.5.0 ships that version, and a node must be able to
/// roll back to it.
const TABLE_FORMAT_VERSION: i32 = 5;

/// A function that the crate links and Debian 12's RocksDB lacks. It frees a `WriteBufferManager`, of which the
/// node creates none.
#[cfg(shared_rocksdb)]
#[expect(unsafe_code, reason = "the linker needs this name, and nothing calls the function")]
#[unsafe(no_mangle)]
extern "C" fn rocksdb_write_buffer_manager_destroy(_manager: *mut std::ffi::c_void) {
    unreachable!("the node creates no write buffer manager");
}

fn family_options(name: &'static str, cache: &Cache) -> Options {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    blocks.set_format_version(TABLE_FORMAT_VERSION);
    blocks.set_checksum_type(ChecksumType::XXH3);

    let mut options = Options::default();
    options.set_write_buffer_size(MEMTABLE_BYTES);
    options.set_compression_type(DBCompressionType::Lz4);
    // The default differs between RocksDB's versions. Turning it on moves all files to other levels.
    options.set_level_compaction_dynamic_level_bytes(false);

    if STATE.contains(&name) {
        // The rows of one table are similar, so blocks are larger, and the bottom level, which holds most rows, gets a
        // slower compression. Bloom filters tell without a read whether a key is new.
        blocks.set_block_size(8 << 10);
        blocks.set_bloom_filter(10.0, false);

        options.set_bottommost_compression_type(DBCompressionType::Zstd);
        // The window size and the strategy are zstd's defaults.
        options.set_bottommost_compression_options(-14, 1, 0, DICTIONARY_BYTES, true);
        options.set_bottommost_zstd_max_train_bytes(DICTIONARY_TRAINING_BYTES, true);
        options.set_target_file_size_base(STATE_FILE_BYTES);

        // Readings touch rows all over the tables, so each compaction of new files rewrites most of the next level.
        // With 12 files instead of 4, that happens a third as often. At 20 files, RocksDB slows writes down.
        options.set_level_zero_file_num_compaction_trigger(L0_COMPACTION_TRIGGER);

        // Most lookups miss the memtable: nearly all keys of a new device are new, and most keys of a known one are
        // not in the newest memtable.
        options.set_memtable_whole_key_filtering(true);
        options.set_memtable_prefix_bloom_ratio(MEMTABLE_BLOOM_RATIO);
        merge_operator::install(&mut options);
    }

    options.set_block_based_table_factory(&blocks);
    options
}

/// The disk space of the active tables.
#[derive(Debug)]
pub(crate) struct TableSizes {
    /// Bytes in all of their files.
    pub(crate) total_bytes: u64,
    /// Bytes in the files that hold only readings.
    pub(crate) reading_bytes: u64,
}

/// A handle on the open database; clones share it.
#[derive(Clone)]
pub(crate) struct NodeDb {
    db: Arc<DB>,
    pub(crate) deletions: Arc<DeletionCounts>,
}

impl NodeDb {
    /// Opens or creates the database in `path`.
    pub(crate) fn open(path: &Path) -> Result<Self, NodeDbError> {
        let mut options = Options::default();
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        options.set_paranoid_checks(true);
        options.set_max_open_files(256);

        // Below the warning level, RocksDB logs a line for each sync of the write-ahead log: 130 MB a day.
        options.set_log_level(LogLevel::Warn);
        options.set_max_log_file_size(8 << 20);
        options.set_keep_log_file_num(4);

        options.set_max_total_wal_size(MAX_WAL_BYTES);
        options.set_db_write_buffer_size(TOTAL_MEMTABLE_BYTES);
        // Files written in the background are synced as they grow, so that a sync of the write-ahead log has little to
        // wait for.
        options.set_bytes_per_sync(1 << 20);

        let cache = Cache::new_lru_cache(BLOCK_CACHE_BYTES);
        let families = [META, LOG, STATE[0], STATE[1], SPOOL]
            .map(|name| ColumnFamilyDescriptor::new(name, family_options(name, &cache)));
        let db = DB::open_cf_descriptors(&options, path, families)
            .map_err(|reason| NodeDbError::new("open the database", reason))?;
        Ok(NodeDb { db: Arc::new(db), deletions: Arc::default() })
    }

    /// Opens a stopped node's database read-only. Nothing is locked, created or written.
    pub(crate) fn open_read_only(path: &Path) -> Result<Self, NodeDbError> {
        let mut options = Options::default();
        options.set_paranoid_checks(true);
        options.set_max_open_files(256);

        let families = [META, LOG, STATE[0], STATE[1], SPOOL].map(|name| {
            let mut options = Options::default();
            merge_operator::install(&mut options);
            ColumnFamilyDescriptor::new(name, options)
        });

        let db = DB::open_cf_descriptors_read_only(&options, path, families, false)
            .map_err(|reason| NodeDbError::new("open the database to read it", reason))?;
        Ok(NodeDb { db: Arc::new(db), deletions: Arc::default() })
    }

    pub(crate) fn db(&self) -> &DB {
        &self.db
    }

    /// The handle of a column family that [`NodeDb::open`] opened.
    pub(crate) fn family(&self, name: &'static str) -> Result<&ColumnFamily, NodeDbError> {
        family(&self.db, name)
    }

    pub(crate) fn meta(&self, key: &[u8]) -> Result<Option<Vec<u8>>, NodeDbError> {
        let family = self.family(META)?;
        self.db.get_cf(family, key).map_err(|reason| NodeDbError::new("read the meta family", reason))
    }

    /// Applies [`DICTIONARY_BUFFER`] to compactions. The binding has no setter for this option, and setting it on the
    /// open database writes two small files, so a start need not wait for it.
    pub(crate) fn limit_dictionary_buffers(&self) -> Result<(), NodeDbError> {
        for name in STATE {
            let options = [("bottommost_compression_opts", DICTIONARY_BUFFER)];
            self.db
                .set_options_cf(self.family(name)?, &options)
                .map_err(|reason| NodeDbError::new("limit the compression buffers", reason))?;
        }
        Ok(())
    }

    /// Increments the directory's start count and syncs it, before any peer learns the new value.
    pub(crate) fn increment_start_count(&self) -> Result<u64, NodeDbError> {
        let previous = self.meta(key::BOOT)?.and_then(|bytes| bytes.try_into().ok());
        let count = previous.map_or(0, u64::from_be_bytes) + 1;

        let mut batch = WriteBatch::default();
        batch.put_cf(self.family(META)?, key::BOOT, count.to_be_bytes());
        self.write_synced(batch)?;
        Ok(count)
    }

    /// Writes without waiting for the disk; ordered before every later synced write.
    pub(crate) fn write(&self, batch: WriteBatch) -> Result<(), NodeDbError> {
        self.db.write(batch).map_err(|reason| NodeDbError::new("write a batch", reason))
    }

    /// Writes and waits until it, and everything before it, is on disk.
    pub(crate) fn write_synced(&self, batch: WriteBatch) -> Result<(), NodeDbError> {
        let mut options = WriteOptions::default();
        options.set_sync(true);
        self.db.write_opt(batch, &options).map_err(|reason| NodeDbError::new("write a synced batch", reason))
    }

    /// Waits until everything written is on disk.
    pub(crate) fn sync(&self) -> Result<(), NodeDbError> {
        self.db.flush_wal(true).map_err(|reason| NodeDbError::new("sync the write-ahead log", reason))
    }

    pub(crate) fn table_sizes(&self) -> Result<TableSizes, NodeDbError> {
        let family = STATE[self.active_family()?];
        let files = self.db.live_files().map_err(|reason| NodeDbError::new("measure the tables", reason))?;

        let mut tables = 0;
        let mut readings = 0;
        for file in files.into_iter().filter(|file| file.column_family_name == family) {
            let size = file.size as u64;
            tables += size;
            let boundary_keys = [file.start_key, file.end_key].into_iter().flatten();
            if boundary_keys.filter(|key| key.starts_with(&[Table::Readings as u8])).count() == 2 {
                readings += size;
            }
        }

        Ok(TableSizes { total_bytes: tables, reading_bytes: readings })
    }

    /// Frees the disk space of a table's deleted rows now, without waiting for RocksDB's own compaction. It writes the
    /// new files before it deletes the old ones, which takes minutes on a slow disk.
    pub(crate) fn compact(&self, table: Table) -> Result<(), NodeDbError> {
        let family = self.family(STATE[self.active_family()?])?;
        self.db.compact_range_cf(family, Some([table as u8]), Some([table as u8 + 1]));
        Ok(())
    }

    /// Rewrites all files of a table, which leaves no tombstones.
    pub(crate) fn drop_tombstones(&self, table: Table) -> Result<(), NodeDbError> {
        self.rewrite(STATE[self.active_family()?], &[table as u8], &[table as u8 + 1])
    }

    /// Frees the disk space of the log's purged entries, which are those through `index`.
    pub(crate) fn compact_log(&self, index: u64) -> Result<(), NodeDbError> {
        self.rewrite(LOG, &[0], &index.to_be_bytes())
    }

    /// Compacts a range, even its files that RocksDB would only move to another level.
    fn rewrite(&self, name: &'static str, from: &[u8], through: &[u8]) -> Result<(), NodeDbError> {
        let mut options = CompactOptions::default();
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        self.db.compact_range_cf_opt(self.family(name)?, Some(from), Some(through), &options);
        Ok(())
    }

    /// About how much disk space these entries of the log take, purged or not. The newest are in no file yet.
    pub(crate) fn log_bytes(&self, indexes: std::ops::Range<u64>) -> Result<u64, NodeDbError> {
        let from = indexes.start.to_be_bytes();
        let to = indexes.end.to_be_bytes();
        Ok(self.db.get_approximate_sizes_cf(self.family(LOG)?, &[Range::new(&from, &to)]).iter().sum())
    }

    /// Like [`NodeDb::compact`], for the whole inactive state family.
    pub(crate) fn compact_inactive(&self) -> Result<(), NodeDbError> {
        let family = self.family(STATE[1 - self.active_family()?])?;
        self.db.compact_range_cf(family, None::<&[u8]>, None::<&[u8]>);
        Ok(())
    }

    /// The active state family: 0 or 1.
    pub(crate) fn active_family(&self) -> Result<usize, NodeDbError> {
        Ok(parse_active_family(self.meta(key::ACTIVE)?.as_deref()))
    }

    /// Takes a consistent snapshot of tables and metadata.
    pub(crate) fn view(&self) -> Result<DbView, NodeDbError> {
        let cell = OwnedSnapshot::new(self.db.clone(), |db| db.snapshot());
        let stored = cell.with_dependent(|db, snapshot| {
            let family = family(db, META)?;
            snapshot
                .get_cf(family, key::ACTIVE)
                .map_err(|reason| NodeDbError::new("read the meta family", reason))
        })?;
        Ok(DbView { active: parse_active_family(stored.as_deref()), snapshot: Arc::new(cell) })
    }

    /// How many handles and views are alive, this one included.
    pub(crate) fn handle_count(&self) -> usize {
        Arc::strong_count(&self.db)
    }
}

fn parse_active_family(stored: Option<&[u8]>) -> usize {
    usize::from(stored.and_then(|bytes| bytes.first().copied()) == Some(1))
}

fn family<'a>(db: &'a DB, name: &'static str) -> Result<&'a ColumnFamily, NodeDbError> {
    db.cf_handle(name).ok_or_else(|| NodeDbError::new("find a column family", name))
}

self_cell::self_cell!(
    struct OwnedSnapshot {
        owner: Arc<DB>,
        #[covariant]
        dependent: Snapshot,
    }
);

/// A consistent read-only view of tables and metadata. Drop it soon: it holds the disk space of everything
/// that changes after it.
#[derive(Clone)]
pub struct DbView {
    snapshot: Arc<OwnedSnapshot>,
    active: usize,
}

impl std::fmt::Debug for DbView {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("View(..)")
    }
}

impl DbView {
    /// Reads a key of [`META`] as of this view.
    pub(crate) fn meta(&self, key: &[u8]) -> Result<Option<Vec<u8>>, NodeDbError> {
        self.snapshot.with_dependent(|db, snapshot| {
            let family = family(db, META)?;
            snapshot.get_cf(family, key).map_err(|reason| NodeDbError::new("read the meta family", reason))
        })
    }

    /// State rows in their stored form, in key order from `from` inclusive, for snapshots. Stops after
    /// `limit` rows or `max_bytes` bytes.
    pub(crate) fn raw_rows(
        &self,
        from: &[u8],
        limit: usize,
        max_bytes: usize,
    ) -> Result<Vec<RawRow>, NodeDbError> {
        self.snapshot.with_dependent(|db, snapshot| {
            let family = family(db, STATE[self.active])?;
            let mut options = ReadOptions::default();
            // These rows are read only once, so they must not evict frequently read ones from the cache.
            options.fill_cache(false);
            read_page(&SnapshotSource(snapshot), family, from, options, limit, max_bytes)
        })
    }
}

#[cfg(any(test, feature = "test-support"))]
thread_local! {
    /// The rows that this thread has read from views.
    pub static ROWS_READ: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

impl TableRead for DbView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, TableError> {
        self.snapshot
            .with_dependent(|db, snapshot| get(&SnapshotSource(snapshot), db, self.active, table, key))
    }

    fn between(&self, table: Table, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<RawRow>, TableError> {
        let from = retention_cursor::scan_start(self, table, from)?;
        let rows = self.snapshot.with_dependent(|db, snapshot| {
            between(&SnapshotSource(snapshot), db, self.active, table, &from, to, limit)
        })?;

        #[cfg(any(test, feature = "test-support"))]
        ROWS_READ.set(ROWS_READ.get() + rows.len());
        Ok(rows)
    }
}

/// The current tables of one state family, without a snapshot, for the one thread that applies entries.
pub(crate) struct LiveTables<'a> {
    pub(crate) store: &'a NodeDb,
    pub(crate) active: usize,
}

impl LiveTables<'_> {
    /// Whether no table has a row.
    pub(crate) fn is_empty(&self) -> Result<bool, NodeDbError> {
        let mut iterator = self.store.db().raw_iterator_cf(self.store.family(STATE[self.active])?);
        iterator.seek_to_first();
        iterator.status().map_err(|reason| NodeDbError::new("read the tables", reason))?;
        Ok(!iterator.valid())
    }
}

impl TableRead for LiveTables<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, TableError> {
        get(self.store.db(), self.store.db(), self.active, table, key)
    }

    fn between(&self, table: Table, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<RawRow>, TableError> {
        between(self.store.db(), self.store.db(), self.active, table, from, to, limit)
    }

    fn get_many(&self, keys: &[RowKey]) -> Result<Vec<Option<Bytes>>, TableError> {
        let Some((table, _)) = keys.first() else { return Ok(Vec::new()) };
        let db = self.store.db();
        let family = family(db, STATE[self.active]).map_err(table_error(*table))?;

        // The stored keys are sorted, like `keys`, because tables sort by their numbers.
        let stored: Vec<_> = keys.iter().map(|(table, key)| state_key(*table, key)).collect();
        let found = db.batched_multi_get_cf(family, &stored, true);

        let to_row = |((table, _), found): (&RowKey, Result<Option<DBPinnableSlice<'_>>, rocksdb::Error>)| {
            let found =
                found.map_err(|reason| TableError::Store { table: *table, reason: reason.to_string() })?;
            Ok(found.map(|slice| Bytes::copy_from_slice(&slice)))
        };
        keys.iter().zip(found).map(to_row).collect()
    }
}

/// The stored key of a table's row.
pub(crate) fn state_key(table: Table, key: &[u8]) -> Vec<u8> {
    let mut stored = Vec::with_capacity(key.len() + 1);
    stored.push(table as u8);
    stored.extend_from_slice(key);
    stored
}

/// The read operations that the database and its snapshots have in common.
trait ReadSource {
    fn fetch(&self, family: &ColumnFamily, key: &[u8])
    -> Result<Option<DBPinnableSlice<'_>>, rocksdb::Error>;
    fn iterator(&self, family: &ColumnFamily, options: ReadOptions) -> DBRawIterator<'_>;
}

impl ReadSource for DB {
    fn fetch(
        &self,
        family: &ColumnFamily,
        key: &[u8],
    ) -> Result<Option<DBPinnableSlice<'_>>, rocksdb::Error> {
        self.get_pinned_cf(family, key)
    }

    fn iterator(&self, family: &ColumnFamily, options: ReadOptions) -> DBRawIterator<'_> {
        self.raw_iterator_cf_opt(family, options)
    }
}

struct SnapshotSource<'a, 'b>(&'a Snapshot<'b>);

impl ReadSource for SnapshotSource<'_, '_> {
    fn fetch(
        &self,
        family: &ColumnFamily,
        key: &[u8],
    ) -> Result<Option<DBPinnableSlice<'_>>, rocksdb::Error> {
        self.0.get_pinned_cf(family, key)
    }

    fn iterator(&self, family: &ColumnFamily, options: ReadOptions) -> DBRawIterator<'_> {
        self.0.raw_iterator_cf_opt(family, options)
    }
}

fn table_error(table: Table) -> impl FnOnce(NodeDbError) -> TableError {
    move |error| TableError::Store { table, reason: error.to_string() }
}

fn get(
    source: &impl ReadSource,
    db: &DB,
    active: usize,
    table: Table,
    key: &[u8],
) -> Result<Option<Bytes>, TableError> {
    #[cfg(any(test, feature = "test-support"))]
    ROWS_READ.set(ROWS_READ.get() + 1);

    let family = family(db, STATE[active]).map_err(table_error(table))?;
    let stored = source
        .fetch(family, &state_key(table, key))
        .map_err(|reason| TableError::Store { table, reason: reason.to_string() })?;
    Ok(stored.map(|slice| Bytes::copy_from_slice(&slice)))
}

fn between(
    source: &impl ReadSource,
    db: &DB,
    active: usize,
    table: Table,
    from: &[u8],
    to: &[u8],
    limit: usize,
) -> Result<Vec<RawRow>, TableError> {
    let family = family(db, STATE[active]).map_err(table_error(table))?;
    let mut options = ReadOptions::default();
    let end = if to.is_empty() { vec![table as u8 + 1] } else { state_key(table, to) };
    options.set_iterate_upper_bound(end);

    let start = state_key(table, from);
    let mut rows =
        read_page(source, family, &start, options, limit, usize::MAX).map_err(table_error(table))?;

    // The caller gets the keys without the table's number.
    for (key, _) in &mut rows {
        let _ = key.split_to(1);
    }
    Ok(rows)
}

/// Reads rows in key order, starting at `from`, until it has `limit` rows or `max_bytes` bytes.
fn read_page(
    source: &impl ReadSource,
    family: &ColumnFamily,
    from: &[u8],
    options: ReadOptions,
    limit: usize,
    max_bytes: usize,
) -> Result<Vec<RawRow>, NodeDbError> {
    let mut iterator = source.iterator(family, options);
    iterator.seek(from);

    let mut rows = Vec::new();
    let mut bytes = 0;
    while rows.len() < limit && bytes < max_bytes {
        // No step follows the last row, because it would skip all deleted rows up to the next one.
        if !rows.is_empty() {
            iterator.next();
        }

        let Some((key, value)) = iterator.item() else { break };
        bytes += key.len() + value.len();
        rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
    }

    iterator.status().map_err(|reason| NodeDbError::new("scan the tables", reason))?;
    Ok(rows)
}
