//! Compaction of tables that have lost many rows at once, as when a large network is removed.
//!
//! RocksDB drops tombstones only when new data pushes them down, which takes weeks at a quiet site. Until then, each scan of
//! the whole table skips them one by one. The tables that steadily lose their oldest rows have a `retention_cursor` instead.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use quire_coordinator::store::tables::Table;

use super::db::NodeDb;
use super::disk_space;

/// The tables that are scanned whole, and that can lose thousands of rows.
const SCANNED_TABLES: [Table; 6] =
    [Table::Units, Table::Granted, Table::Reach, Table::Segments, Table::Places, Table::Alerts];

/// A table is compacted after this many deletions.
const MAX_DELETIONS: u64 = 10_000;

/// The rows that each of the [`SCANNED_TABLES`] has lost since its last compaction, or since the start.
#[derive(Default)]
pub(crate) struct DeletionCounts([AtomicU64; SCANNED_TABLES.len()]);

impl DeletionCounts {
    pub(crate) fn record(&self, table: Table) {
        if let Some(position) = SCANNED_TABLES.iter().position(|scanned| *scanned == table) {
            self.0[position].fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Compacts the tables that have too many tombstones, if the disk has room for that. Blocks on the disk.
pub(crate) fn compact_if_due(store: &NodeDb) -> io::Result<()> {
    for (table, deletions) in SCANNED_TABLES.into_iter().zip(&store.deletions.0) {
        if deletions.load(Ordering::Relaxed) >= MAX_DELETIONS
            && disk_space::has_room_to_compact(store, store.table_sizes()?.total_bytes)?
        {
            deletions.store(0, Ordering::Relaxed);
            store.drop_tombstones(table)?;
        }
    }
    Ok(())
}
