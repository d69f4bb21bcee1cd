//! openraft's log storage and state machine on a [`SimDisk`].
//!
//! They mirror those in the node's `cluster::raft`, which use RocksDB: the same batches, in the same order,
//! with the same `state::apply`.

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use openraft::storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::{EntryPayload, LogState, OptionalSend, RaftLogReader, RaftSnapshotBuilder};
use quire_coordinator::state;
use quire_coordinator::store::tables::{MemoryTables, Overlay, Table};
use quire_node::sim::ChangeFeed;
use quire_proto::store::Outcome;

use super::compaction::SimCompaction;
use super::raft::{SimEntry, SimLogId, SimMembership, SimOutcome, SimSnapshotMeta, SimVote, Types};
use super::timing::SimTiming;
use crate::checks::Checks;
use crate::checks::fence::StaleSweeps;
use crate::disk::SimDisk;
use crate::runtime::{chance, pick, sleep_ms};

/// Maximum number of entries that share one write batch, as in the node.
const MAX_APPLY_BATCH: usize = 64;

/// Raft's log storage.
pub struct SimLogStore {
    pub disk: SimDisk,
    pub timing: SimTiming,
    pub compaction: SimCompaction,
}

/// Reads the log.
#[derive(Clone)]
pub struct SimLogReader(SimDisk);

/// Sleeps briefly in 100 of 1,000 calls, so that tasks interleave.
async fn random_disk_delay() {
    if chance(100) {
        sleep_ms(pick(0..4)).await;
    }
}

impl RaftLogReader<Types> for SimLogReader {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<SimEntry>, io::Error> {
        random_disk_delay().await;
        let bounds = (range.start_bound().cloned(), range.end_bound().cloned());
        Ok(self.0.inspect(|image| image.log.range(bounds).map(|(_, entry)| entry.clone()).collect()))
    }

    async fn read_vote(&mut self) -> Result<Option<SimVote>, io::Error> {
        Ok(self.0.inspect(|image| image.vote))
    }
}

impl RaftLogStorage<Types> for SimLogStore {
    type LogReader = SimLogReader;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        Ok(self
            .disk
            .inspect(|image| LogState { last_purged_log_id: image.purged, last_log_id: image.last_log_id() }))
    }

    async fn get_log_reader(&mut self) -> SimLogReader {
        SimLogReader(self.disk.clone())
    }

    async fn save_vote(&mut self, vote: &SimVote) -> Result<(), io::Error> {
        let vote = *vote;
        let number = self.disk.write(|batch| batch.set_vote(vote))?;

        let (done, synced) = tokio::sync::oneshot::channel();
        let timing = self.timing.clone();
        let begun = timing.record_write_begun();
        let on_synced = move |result| {
            timing.record_fsync(begun);
            let _ = done.send(result);
        };
        self.disk.when_synced(number, Box::new(on_synced));

        synced.await.map_err(io::Error::other)?
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = SimEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<SimEntry> = entries.into_iter().collect();
        let timing = self.timing.clone();
        let begun = timing.record_write_begun();
        random_disk_delay().await;

        for entry in &entries {
            let bytes =
                if let EntryPayload::Normal(proposal) = &entry.payload { proposal.0.len() } else { 0 };
            self.compaction.record_append(entry.log_id.index, bytes as u64);
        }

        match self.disk.write(|batch| entries.into_iter().for_each(|entry| batch.append(entry))) {
            Ok(number) => {
                let on_synced = move |result| {
                    timing.record_fsync(begun);
                    callback.io_completed(result);
                };
                self.disk.when_synced(number, Box::new(on_synced));
                Ok(())
            }
            Err(error) => {
                callback.io_completed(Err(io::Error::new(error.kind(), error.to_string())));
                Err(error)
            }
        }
    }

    async fn truncate_after(&mut self, last: Option<SimLogId>) -> Result<(), io::Error> {
        let from = last.map_or(0, |id| id.index + 1);
        self.disk.write(|batch| batch.remove_entries(from..))?;
        Ok(())
    }

    async fn purge(&mut self, upto: SimLogId) -> Result<(), io::Error> {
        self.disk.write(|batch| {
            batch.set_purged(upto);
            batch.remove_entries(..=upto.index);
        })?;
        Ok(())
    }
}

/// The payload of a snapshot: all tables.
#[derive(Clone)]
pub struct SnapshotTables {
    pub tables: Arc<MemoryTables>,
    /// The digest of their contents.
    pub digest: u64,
}

/// The tables, with the metadata that says which entries they cover.
pub type Snapshot = openraft::type_config::alias::SnapshotOf<Types, SnapshotTables>;

/// The state machine of one process.
pub struct SimStateMachine {
    disk: SimDisk,
    feed: ChangeFeed,
    compaction: SimCompaction,
    checks: Checks,
    /// This node's id, for the checks.
    node: u64,
    /// Whether this process has built or installed a snapshot. Until then it tells Raft that it has none.
    has_snapshot: bool,
}

impl SimStateMachine {
    #[must_use]
    pub fn new(
        disk: SimDisk,
        feed: ChangeFeed,
        compaction: SimCompaction,
        checks: Checks,
        node: u64,
    ) -> SimStateMachine {
        SimStateMachine { disk, feed, compaction, checks, node, has_snapshot: false }
    }

    /// Applies entries in order, and writes the changed rows in one batch with the last entry's id and the
    /// membership. Mirrors the node's `state_machine::write_batch`.
    fn commit(&self, entries: &[SimEntry]) -> io::Result<Vec<SimOutcome>> {
        let (writes, outcomes) = self.disk.inspect(|image| {
            // The overlay borrows the tables, so the entries are applied while the disk is locked.
            let mut overlay = Overlay::new(&image.tables);
            let apply_and_check = |entry: &SimEntry| {
                // A sweep reported by an address range's former owner must not change that range's sweep state.
                let stale_sweeps = StaleSweeps::find(&overlay, entry, &self.checks);
                let outcome = apply_entry(&mut overlay, entry);
                stale_sweeps.check_unchanged(&overlay, &self.checks);
                outcome
            };

            let outcomes = entries.iter().map(apply_and_check).collect::<io::Result<Vec<_>>>();
            let writes: Vec<(Table, Bytes, Option<Bytes>)> = overlay.into_writes().collect();
            (writes, outcomes)
        });
        let outcomes = outcomes?;

        let mut membership = self.disk.inspect(|image| image.membership.clone());
        for entry in entries {
            if let EntryPayload::Membership(change) = &entry.payload {
                membership = SimMembership::new(Some(entry.log_id), change.clone());
            }
        }

        let tracked_writes = writes.iter().filter(|(table, ..)| ChangeFeed::is_tracked(*table));
        let changed_rows = tracked_writes.map(|(table, key, _)| (*table, key.clone())).collect();
        // `Reach` holds which networks each node can reach. The feed publishes a version for it instead of keys.
        let changes_reach = writes.iter().any(|(table, ..)| *table == Table::Reach);
        let last = entries.last().map(|entry| entry.log_id);
        self.disk.write(|batch| {
            batch.write_rows(writes.into_iter());
            batch.set_applied(last, membership);
        })?;

        if changes_reach {
            self.feed.bump_reach_version();
        }
        self.feed.publish(changed_rows);

        let digest = self.disk.inspect(|image| image.digest);
        self.checks.on_applied(self.node, entries, &outcomes, digest);
        Ok(outcomes)
    }
}

fn apply_entry(overlay: &mut Overlay<'_>, entry: &SimEntry) -> io::Result<SimOutcome> {
    let index = entry.log_id.index;
    let outcome = match &entry.payload {
        EntryPayload::Blank | EntryPayload::Membership(_) => Outcome { index, ..Outcome::default() },
        EntryPayload::Normal(proposal) => {
            state::apply_encoded(overlay, index, proposal.0.clone()).map_err(io::Error::other)?
        }
    };
    Ok(SimOutcome(outcome))
}

impl RaftStateMachine<Types> for SimStateMachine {
    type SnapshotData = SnapshotTables;
    type SnapshotBuilder = SimSnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<SimLogId>, SimMembership), io::Error> {
        Ok(self.disk.inspect(|image| (image.applied, image.membership.clone())))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        // A random size, so that nodes batch the same entries differently and must still reach the same state.
        let batch_size = usize::try_from(pick(1..MAX_APPLY_BATCH as u64 + 1)).unwrap_or(MAX_APPLY_BATCH);
        let mut chunks = entries.ready_chunks(batch_size);

        while let Some(chunk) = chunks.next().await {
            let mut entries = Vec::new();
            let mut responders = Vec::new();
            for item in chunk {
                let (entry, responder) = item?;
                entries.push(entry);
                responders.push(responder);
            }

            random_disk_delay().await;
            let outcomes = self.commit(&entries)?;
            for (responder, outcome) in responders.into_iter().zip(outcomes) {
                if let Some(responder) = responder {
                    responder.send(outcome);
                }
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, _force: bool) -> Option<SimSnapshotBuilder> {
        Some(self.get_snapshot_builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> SimSnapshotBuilder {
        self.has_snapshot = true;
        SimSnapshotBuilder { disk: self.disk.clone() }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SimSnapshotMeta,
        copy: SnapshotTables,
    ) -> Result<(), io::Error> {
        sleep_ms(pick(1..50)).await;
        self.disk.write_synced(|batch| {
            batch.replace_tables(copy.tables.as_ref().clone(), copy.digest);
            batch.set_applied(meta.last_log_id, meta.last_membership.clone());
        })?;

        self.has_snapshot = true;
        let last_index = meta.last_log_id.map_or(0, |id| id.index);
        self.compaction.record_install(last_index);
        self.feed.publish_reset();
        self.checks.on_snapshot_installed(self.node, last_index, copy.digest);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        // A snapshot that is still being sent to a follower is reused.
        Ok(self.has_snapshot.then(|| self.compaction.held_or_build(|| snapshot_of(&self.disk))))
    }
}

fn snapshot_of(disk: &SimDisk) -> Snapshot {
    disk.inspect(|image| {
        let meta = SimSnapshotMeta { last_log_id: image.applied, last_membership: image.membership.clone() };
        let snapshot = SnapshotTables { tables: Arc::new(image.tables.clone()), digest: image.digest };
        Snapshot { meta, snapshot }
    })
}

/// Builds a snapshot from the disk's current tables.
pub struct SimSnapshotBuilder {
    disk: SimDisk,
}

impl RaftSnapshotBuilder<Types> for SimSnapshotBuilder {
    type SnapshotData = SnapshotTables;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        Ok(snapshot_of(&self.disk))
    }
}
