//! Simulated disk. It holds everything that a node keeps in RocksDB, above one write-ahead log.
//!
//! A write is visible at once, and durable only after a sync. A killed process loses nothing, because the
//! kernel has the data. A power loss drops a suffix of the unsynced batches and never part of a batch,
//! because the real log checksums its records and drops a torn tail.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quire_coordinator::store::tables::{MemoryTables, RawRow, Table, TableError, TableRead};
use quire_proto::cluster::Seen;
use tokio::sync::Notify;

use super::node::raft::{SimEntry, SimLogId, SimMembership, SimVote, digest};
use super::runtime::{pick, sleep_ms};

/// The contents of a node's disk.
#[derive(Clone, Debug, Default)]
pub struct DiskImage {
    pub vote: Option<SimVote>,
    /// The last entry that was purged.
    pub purged: Option<SimLogId>,
    pub log: BTreeMap<u64, SimEntry>,
    /// The last entry that was applied to the tables.
    pub applied: Option<SimLogId>,
    /// The membership as of that entry.
    pub membership: SimMembership,
    pub tables: MemoryTables,
    /// The digest of the tables' contents. It does not depend on the order of the writes.
    pub digest: u64,
    /// Spooled observations by sequence number.
    pub spool: BTreeMap<u64, Bytes>,
    /// The spool may use the sequence numbers below this one. A restart continues from here, so none is used twice.
    pub reserved: u64,
    /// How often a process was started on this disk.
    pub boot: u64,
    /// What this node remembers of each peer's processes, by node id, to detect a rolled-back or cloned data directory.
    pub seen: BTreeMap<u64, Seen>,
}

/// The previous value of something that a write changed.
#[derive(Debug)]
enum Undo {
    Vote(Option<SimVote>),
    Purged(Option<SimLogId>),
    Log(u64, Option<SimEntry>),
    Applied(Option<SimLogId>, SimMembership),
    Row(Table, Bytes, Option<Bytes>),
    Tables(Box<MemoryTables>, u64),
    Spool(u64, Option<Bytes>),
    Reserved(u64),
    Boot(u64),
    Seen(u64, Option<Seen>),
}

/// An atomic write batch.
pub struct SimBatch<'a> {
    image: &'a mut DiskImage,
    undo: Vec<Undo>,
}

fn row_digest(table: Table, key: &[u8], value: &[u8]) -> u64 {
    digest(&(table as u8, key, value))
}

impl SimBatch<'_> {
    pub fn set_vote(&mut self, vote: SimVote) {
        self.undo.push(Undo::Vote(self.image.vote.replace(vote)));
    }

    pub fn append(&mut self, entry: SimEntry) {
        let index = entry.log_id.index;
        self.undo.push(Undo::Log(index, self.image.log.insert(index, entry)));
    }

    pub fn remove_entries(&mut self, range: impl std::ops::RangeBounds<u64>) {
        let indexes: Vec<u64> = self.image.log.range(range).map(|(index, _)| *index).collect();
        for index in indexes {
            self.undo.push(Undo::Log(index, self.image.log.remove(&index)));
        }
    }

    pub fn set_purged(&mut self, upto: SimLogId) {
        self.undo.push(Undo::Purged(self.image.purged.replace(upto)));
    }

    /// Records the last applied entry, and the membership as of that entry.
    pub fn set_applied(&mut self, applied: Option<SimLogId>, membership: SimMembership) {
        let old_applied = std::mem::replace(&mut self.image.applied, applied);
        let old_membership = std::mem::replace(&mut self.image.membership, membership);
        self.undo.push(Undo::Applied(old_applied, old_membership));
    }

    /// Writes rows of the tables. A value of `None` deletes the row.
    pub fn write_rows(&mut self, writes: impl Iterator<Item = (Table, Bytes, Option<Bytes>)>) {
        for (table, key, value) in writes {
            let before = self.image.write_row(table, key.clone(), value);
            self.undo.push(Undo::Row(table, key, before));
        }
    }

    pub fn replace_tables(&mut self, tables: MemoryTables, digest: u64) {
        let old_tables = std::mem::replace(&mut self.image.tables, tables);
        let old_digest = std::mem::replace(&mut self.image.digest, digest);
        self.undo.push(Undo::Tables(Box::new(old_tables), old_digest));
    }

    /// Stores an observation in the spool, or removes it with `None`.
    pub fn write_spool(&mut self, seq: u64, observation: Option<Bytes>) {
        let before = match observation {
            Some(observation) => self.image.spool.insert(seq, observation),
            None => self.image.spool.remove(&seq),
        };
        self.undo.push(Undo::Spool(seq, before));
    }

    /// Reserves the spool's sequence numbers below `below`.
    pub fn reserve(&mut self, below: u64) {
        self.undo.push(Undo::Reserved(std::mem::replace(&mut self.image.reserved, below)));
    }

    pub fn set_boot(&mut self, boot: u64) {
        self.undo.push(Undo::Boot(std::mem::replace(&mut self.image.boot, boot)));
    }

    pub fn set_seen(&mut self, node: u64, seen: Seen) {
        self.undo.push(Undo::Seen(node, self.image.seen.insert(node, seen)));
    }
}

impl DiskImage {
    /// Writes a row, updates the digest, and returns the previous value.
    fn write_row(&mut self, table: Table, key: Bytes, value: Option<Bytes>) -> Option<Bytes> {
        let before = self.tables.get(table, &key).unwrap_or(None);
        if let Some(before) = &before {
            self.digest = self.digest.wrapping_sub(row_digest(table, &key, before));
        }
        if let Some(value) = &value {
            self.digest = self.digest.wrapping_add(row_digest(table, &key, value));
        }

        self.tables.commit(std::iter::once((table, key, value)));
        before
    }

    fn roll_back(&mut self, undo: Undo) {
        fn put<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
            match value {
                Some(value) => map.insert(key, value),
                None => map.remove(&key),
            };
        }

        match undo {
            Undo::Vote(vote) => self.vote = vote,
            Undo::Purged(purged) => self.purged = purged,
            Undo::Log(index, entry) => put(&mut self.log, index, entry),
            Undo::Applied(applied, membership) => {
                self.applied = applied;
                self.membership = membership;
            }
            Undo::Row(table, key, value) => drop(self.write_row(table, key, value)),
            Undo::Tables(tables, digest) => {
                self.tables = *tables;
                self.digest = digest;
            }
            Undo::Spool(seq, observation) => put(&mut self.spool, seq, observation),
            Undo::Reserved(below) => self.reserved = below,
            Undo::Boot(boot) => self.boot = boot,
            Undo::Seen(node, seen) => put(&mut self.seen, node, seen),
        }
    }

    /// The last entry of the log, or the last one purged.
    #[must_use]
    pub fn last_log_id(&self) -> Option<SimLogId> {
        self.log.values().next_back().map(|entry| entry.log_id).or(self.purged)
    }
}

/// Called when a write is durable, or has failed.
type SyncCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

struct Inner {
    image: DiskImage,
    /// The undo records of the unsynced batches, oldest first. The first has the number `synced + 1`.
    pending: VecDeque<Vec<Undo>>,
    /// The number of the last batch that was written.
    written: u64,
    /// The number of the last batch that is durable.
    synced: u64,
    /// The callbacks that wait for the next sync. Their batch numbers are not read: a sync covers all earlier writes.
    waiting: Vec<(u64, SyncCallback)>,
    full: bool,
    /// The range from which the latency of each sync is drawn.
    sync_ms: Range<u64>,
}

/// A disk; clones share it.
#[derive(Clone)]
pub struct SimDisk {
    inner: Arc<Mutex<Inner>>,
    sync_requested: Arc<Notify>,
}

impl TableRead for SimDisk {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, TableError> {
        self.inspect(|image| image.tables.get(table, key))
    }

    fn between(&self, table: Table, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<RawRow>, TableError> {
        self.inspect(|image| image.tables.between(table, from, to, limit))
    }
}

/// Range of the sync latency of a healthy disk, in milliseconds.
const HEALTHY_SYNC_MS: Range<u64> = 1..6;

impl SimDisk {
    #[must_use]
    pub fn new(image: DiskImage) -> SimDisk {
        let inner = Inner {
            image,
            pending: VecDeque::new(),
            written: 0,
            synced: 0,
            waiting: Vec::new(),
            full: false,
            sync_ms: HEALTHY_SYNC_MS,
        };
        SimDisk { inner: Arc::new(Mutex::new(inner)), sync_requested: Arc::new(Notify::new()) }
    }

    /// Reads the contents, unsynced writes included.
    pub fn inspect<T>(&self, read: impl FnOnce(&DiskImage) -> T) -> T {
        read(&self.inner.lock().image)
    }

    #[must_use]
    pub fn is_full(&self) -> bool {
        self.inner.lock().full
    }

    /// Writes a batch without syncing it, and returns its number. Fails if the disk is full.
    pub fn write(&self, fill: impl FnOnce(&mut SimBatch<'_>)) -> io::Result<u64> {
        let mut inner = self.inner.lock();
        if inner.full {
            return Err(io::Error::new(io::ErrorKind::StorageFull, "no space left on the simulated disk"));
        }

        let mut batch = SimBatch { image: &mut inner.image, undo: Vec::new() };
        fill(&mut batch);
        let undo = batch.undo;

        inner.pending.push_back(undo);
        inner.written += 1;
        Ok(inner.written)
    }

    /// Writes a batch, and makes it and all earlier ones durable without delay. Fails if the disk is full.
    pub fn write_synced(&self, fill: impl FnOnce(&mut SimBatch<'_>)) -> io::Result<()> {
        let number = self.write(fill)?;
        self.mark_synced(number);
        Ok(())
    }

    /// Calls `callback` once the batch with this number is durable.
    pub fn when_synced(&self, number: u64, callback: SyncCallback) {
        self.inner.lock().waiting.push((number, callback));
        self.sync_requested.notify_one();
    }

    fn mark_synced(&self, through: u64) {
        let mut inner = self.inner.lock();
        while inner.synced < through && inner.pending.pop_front().is_some() {
            inner.synced += 1;
        }
    }

    /// Syncs on demand, like the node's log writer thread. Writes that arrive during one sync share the next.
    pub async fn sync_loop(self) {
        loop {
            let (waiting, through, sync_ms) = {
                let mut inner = self.inner.lock();
                (std::mem::take(&mut inner.waiting), inner.written, inner.sync_ms.clone())
            };
            if waiting.is_empty() {
                self.sync_requested.notified().await;
                continue;
            }

            sleep_ms(pick(sync_ms)).await;
            self.mark_synced(through);
            waiting.into_iter().for_each(|(_, callback)| callback(Ok(())));
        }
    }

    /// Makes all writes durable when the process ends, because the kernel still has them.
    pub fn sync_after_process_exit(&self) {
        let mut inner = self.inner.lock();
        let written = inner.written;
        inner.pending.clear();
        inner.synced = written;
        inner.waiting.clear();
    }

    /// Simulates a power loss, and returns the number of batches lost. Given the number of unsynced batches, `keep`
    /// says how many of the oldest survive.
    pub fn lose_power(&self, keep: impl FnOnce(usize) -> usize) -> usize {
        let mut inner = self.inner.lock();
        let kept = keep(inner.pending.len());

        let mut lost = 0;
        while inner.pending.len() > kept {
            let batch = inner.pending.pop_back().unwrap_or_default();
            batch.into_iter().rev().for_each(|undo| inner.image.roll_back(undo));
            lost += 1;
        }

        inner.pending.clear();
        inner.written = inner.synced + kept as u64;
        inner.synced = inner.written;
        inner.waiting.clear();
        lost
    }

    /// Makes all writes fail, or succeed again.
    pub fn set_full(&self, full: bool) {
        self.inner.lock().full = full;
    }

    /// Sets the latency of syncs from now on. `None` restores that of a healthy disk.
    pub fn set_slow(&self, sync_ms: Option<Range<u64>>) {
        self.inner.lock().sync_ms = sync_ms.unwrap_or(HEALTHY_SYNC_MS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "full tier"]
    fn simulated_disk_loses_the_newest_unsynced_batches_on_power_loss() {
        let disk = SimDisk::new(DiskImage::default());
        let row = |n: u8| (Table::Units, Bytes::from(vec![n]), Some(Bytes::from(vec![n, n])));
        disk.write_synced(|batch| batch.write_rows([row(1)].into_iter())).unwrap();
        let (synced_digest, synced_tables) = disk.inspect(|image| (image.digest, image.tables.clone()));

        // Of two unsynced batches, the first survives.
        disk.write(|batch| {
            batch.write_rows([row(2), (Table::Units, Bytes::from(vec![1]), None)].into_iter());
            batch.write_spool(7, Some(Bytes::new()));
        })
        .unwrap();
        let kept_digest = disk.inspect(|image| image.digest);
        disk.write(|batch| batch.write_spool(8, Some(Bytes::new()))).unwrap();
        assert_eq!(disk.lose_power(|pending| pending - 1), 1);
        assert_eq!(disk.inspect(|image| (image.digest, image.spool.len())), (kept_digest, 1));

        // Nothing is unsynced after the process has ended.
        disk.write(|batch| batch.write_spool(9, Some(Bytes::new()))).unwrap();
        disk.sync_after_process_exit();
        assert_eq!(disk.lose_power(|_| 0), 0);

        // Lost rows are rolled back together with the digest.
        let copy = SimDisk::new(DiskImage {
            digest: synced_digest,
            tables: synced_tables.clone(),
            ..DiskImage::default()
        });
        copy.write(|batch| batch.write_rows([row(3), row(1)].into_iter())).unwrap();
        assert_eq!(copy.lose_power(|_| 0), 1);
        assert_eq!(
            copy.inspect(|image| (image.digest, image.tables.clone())),
            (synced_digest, synced_tables)
        );

        copy.set_full(true);
        assert!(copy.write(|_| ()).is_err());
    }
}
