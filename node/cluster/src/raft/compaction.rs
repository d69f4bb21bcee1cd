//! Log compaction: triggers snapshots and purges the log, as `quire_coordinator::raft::log_retention`
//! decides.
//!
//! This task purges the log, not openraft. The entries after a snapshot stay until every peer that received
//! it has caught up or has made no progress for two minutes, up to 640 MB. Older entries stay while they fit
//! into the log's budget. It is measured in the database's files, so it also covers the entries from before a restart.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quire_coordinator::raft::log_retention::{
    LogRetention, RETAINED_BYTES, RETENTION_POLL_MS, log_budget_bytes,
};
use quire_coordinator::raft::rotation;

use super::snapshot::OutgoingSnapshot;
use super::{Raft, end_of_log, last_purged, run_blocking};
use crate::storage::db::NodeDb;
use crate::storage::disk_space;

/// The time between two measurements of the log, the tables and the disk.
const MEASURE_INTERVAL: Duration = Duration::from_secs(20);
/// The disk space of purged entries is freed once it exceeds this. RocksDB by itself leaves it in its lower levels for weeks.
const MAX_PURGED_BYTES: u64 = 128 << 20;

/// Tracks the size of the log. Clones share it.
#[derive(Clone)]
pub(crate) struct LogSize(Arc<Mutex<LogRetention>>);

impl LogSize {
    /// Keeps this many `entries` in the log, or fewer if they are large, and those within the budget.
    pub(crate) fn new(entries: u64) -> LogSize {
        LogSize(Arc::new(Mutex::new(LogRetention::new(entries, RETAINED_BYTES))))
    }

    fn retention(&self) -> MutexGuard<'_, LogRetention> {
        self.0.lock()
    }

    /// Records that the entry at `index`, of this size, was appended.
    pub(crate) fn appended(&self, index: u64, bytes: u64) {
        self.retention().appended(index, bytes);
    }

    /// Compacts the log until aborted, or until Raft stops.
    pub(crate) async fn run_compaction(self, raft: Raft, store: NodeDb, outgoing: OutgoingSnapshot) {
        // Nothing is purged before the first measurement.
        self.retention().keep_after(Some(0));

        tokio::select! {
            () = self.follow_budget(store) => {}
            () = self.purge(raft, outgoing) => {}
        }
    }

    /// Keeps the entries that fit into the budget, and frees the disk space of purged ones.
    async fn follow_budget(&self, store: NodeDb) {
        loop {
            let log_size = self.clone();
            let store = store.clone();
            let followed = run_blocking(move || {
                log_size.retention().keep_after(budget_start(&store)?);
                free_purged_entries(&store, MAX_PURGED_BYTES)
            });

            if let Err(error) = followed.await {
                tracing::warn!(%error, "cannot measure the log or the disk, so the log is kept short");
                self.retention().keep_after(None);
            }
            tokio::time::sleep(MEASURE_INTERVAL).await;
        }
    }

    async fn purge(&self, raft: Raft, outgoing: OutgoingSnapshot) {
        let mut ticks = tokio::time::interval(Duration::from_millis(RETENTION_POLL_MS));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut snapshots = raft.watch_snapshot_progress();

        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                changed = snapshots.changed() => if changed.is_err() { return },
            }

            let snapshot_index = snapshots.get().map_or(0, |last| last.index);
            let action = outgoing.with(|transfers| self.retention().poll(transfers, snapshot_index));

            // A snapshot is a view: it costs nothing.
            if action.snapshot && raft.trigger().snapshot().await.is_err() {
                return;
            }
            if let Some(through) = action.through
                && raft.trigger().purge_log(through).await.is_err()
            {
                return;
            }
        }
    }
}

/// The index after which the log fits into its budget; `None` without a budget.
fn budget_start(store: &NodeDb) -> io::Result<Option<u64>> {
    let available_bytes = disk_space::available_for_log(store, store.log_bytes(0..u64::MAX)?)?;
    let budget_bytes = log_budget_bytes(store.table_sizes()?.total_bytes, available_bytes);
    if budget_bytes == 0 {
        return Ok(None);
    }

    // A replaced cluster key is deleted only after the entries that it may have sealed.
    let key_index = rotation::row(&store.view()?).map_err(io::Error::other)?.key_index;
    Ok(Some(start_of_newest(store, budget_bytes)?.max(key_index)))
}

/// The lowest index after which the log takes at most `bytes`.
fn start_of_newest(store: &NodeDb, bytes: u64) -> io::Result<u64> {
    let mut low = last_purged(store)?.map_or(0, |id| id.index);
    let mut high = end_of_log(store)?.index;

    while low < high {
        let middle = low.midpoint(high);
        if store.log_bytes(middle + 1..u64::MAX)? <= bytes {
            high = middle;
        } else {
            low = middle + 1;
        }
    }
    Ok(low)
}

/// Compacts the purged entries away if they take more than `max_bytes`, and the disk has room for that.
fn free_purged_entries(store: &NodeDb, max_bytes: u64) -> io::Result<()> {
    let Some(purged) = last_purged(store)? else { return Ok(()) };

    if store.log_bytes(0..purged.index)? > max_bytes
        && disk_space::has_room_to_compact(store, store.log_bytes(purged.index..u64::MAX)?)?
    {
        store.compact_log(purged.index)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;
    use openraft::storage::RaftLogStorage as _;
    use prost::Message as _;
    use quire_coordinator::store::tables::Table;
    use quire_proto::store::RotationRow;

    use super::*;
    use crate::raft::log_writer::LogWriter;
    use crate::raft::timing::RaftTiming;
    use crate::raft::{Entry, LeaderId, LogId, LogStore, Proposal, index_key, wire};
    use crate::storage::db::{LOG, STATE, state_key};

    const ROW_BYTES: usize = 100_000;

    fn id(index: u64) -> LogId {
        LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index }
    }

    /// Bytes that do not compress.
    fn noise() -> Vec<u8> {
        let mut bytes = vec![0; ROW_BYTES];
        getrandom::fill(&mut bytes).unwrap();
        bytes
    }

    /// The log has 30 MB, all from before this start, and the tables have 20 MB.
    #[tokio::test]
    async fn raft_log_keeps_as_many_bytes_as_the_tables_have_and_frees_the_rest() {
        let dir = tempfile::tempdir().unwrap();
        let store = NodeDb::open(dir.path()).unwrap();
        let log = store.family(LOG).unwrap();
        let tables = store.family(STATE[0]).unwrap();
        for index in 1..=300 {
            let entry = Entry { log_id: id(index), payload: EntryPayload::Normal(Proposal(noise().into())) };
            store.db().put_cf(log, index_key(index), wire::entry(&entry).encode_to_vec()).unwrap();
        }
        store.db().flush_cf(log).unwrap();
        assert_eq!(budget_start(&store).unwrap(), None, "a snapshot of small tables is cheap");

        for number in 0..200 {
            store.db().put_cf(tables, state_key(Table::Readings, &index_key(number)), noise()).unwrap();
        }
        store.db().flush_cf(tables).unwrap();
        let start = budget_start(&store).unwrap().unwrap();
        assert!((95..=105).contains(&start), "{start}");

        let writer = LogWriter::start(&store, RaftTiming::open(&store).unwrap()).unwrap();
        LogStore::new(store.clone(), writer, LogSize::new(0)).purge(id(start)).await.unwrap();
        free_purged_entries(&store, 1_000_000).unwrap();
        let files = store.db().live_files().unwrap().into_iter();
        let log_bytes: usize =
            files.filter(|file| file.column_family_name == LOG).map(|file| file.size).sum();
        assert!((190..=210).contains(&(log_bytes / ROW_BYTES)), "{log_bytes}");

        let rotated = RotationRow { key_index: 250, ..RotationRow::default() };
        store.db().put_cf(tables, state_key(Table::Rotation, b"rotation"), rotated.encode_to_vec()).unwrap();
        assert_eq!(budget_start(&store).unwrap(), Some(250));
    }
}
