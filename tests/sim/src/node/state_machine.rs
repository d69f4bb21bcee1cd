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
pub struct SimLogStore(pub SimDisk, pub SimTiming, pub SimCompaction);

/// Reads the log.
#[derive(Clone)]
pub struct SimLogReader(SimDisk);

/// Sleeps briefly now and then, so that tasks interleave.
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
        Ok(self.0.inspect(|image| LogState { last_purged_log_id: image.purged, last_log_id: image.last() }))
    }

    async fn get_log_reader(&mut self) -> SimLogReader {
        SimLogReader(self.0.clone())
    }

    async fn save_vote(&mut self, vote: &SimVote) -> Result<(), io::Error> {
        let vote = *vote;
        let number = self.0.write(|batch| batch.vote(vote))?;
        let (done, synced) = tokio::sync::oneshot::channel();
        let timing = self.1.clone();
        let begun = timing.write_begun();
        self.0.when_synced(
            number,
            Box::new(move |result| {
                timing.synced(begun);
                let _ = done.send(result);
            }),
        );
        synced.await.map_err(io::Error::other)?
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = SimEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<SimEntry> = entries.into_iter().collect();
        let timing = self.1.clone();
        let begun = timing.write_begun();
        random_disk_delay().await;
        for entry in &entries {
            let command =
                if let EntryPayload::Normal(proposal) = &entry.payload { proposal.0.len() } else { 0 };
            self.2.appended(entry.log_id.index, command as u64);
        }
        match self.0.write(|batch| entries.into_iter().for_each(|entry| batch.append(entry))) {
            Ok(number) => {
                let flushed = move |result| {
                    timing.synced(begun);
                    callback.io_completed(result);
                };
                self.0.when_synced(number, Box::new(flushed));
                Ok(())
            }
            Err(full) => {
                callback.io_completed(Err(io::Error::new(full.kind(), full.to_string())));
                Err(full)
            }
        }
    }

    async fn truncate_after(&mut self, last: Option<SimLogId>) -> Result<(), io::Error> {
        let from = last.map_or(0, |id| id.index + 1);
        self.0.write(|batch| batch.remove(from..)).map(|_| ())
    }

    async fn purge(&mut self, upto: SimLogId) -> Result<(), io::Error> {
        self.0
            .write(|batch| {
                batch.purged(upto);
                batch.remove(..=upto.index);
            })
            .map(|_| ())
    }
}

/// The payload of a snapshot: all tables.
#[derive(Clone)]
pub struct SnapshotTables {
    /// The tables.
    pub tables: Arc<MemoryTables>,
    /// Of their contents.
    pub digest: u64,
}

/// The same with what it covers.
pub type Snapshot = openraft::type_config::alias::SnapshotOf<Types, SnapshotTables>;

/// The state machine of one process.
pub struct SimStateMachine {
    disk: SimDisk,
    feed: ChangeFeed,
    volume: SimCompaction,
    checks: Checks,
    /// For the checks: which node this is.
    node: u64,
    wanted: bool,
}

impl SimStateMachine {
    /// On a disk; tells `feed` what changes and `checks` what it does.
    #[must_use]
    pub fn new(
        disk: SimDisk,
        feed: ChangeFeed,
        volume: SimCompaction,
        (checks, node): (Checks, u64),
    ) -> SimStateMachine {
        SimStateMachine { disk, feed, volume, checks, node, wanted: false }
    }

    /// As the node's `state_machine::write_batch`: applies entries in order and commits them with the marks they reach.
    fn commit(&self, entries: &[SimEntry]) -> io::Result<Vec<SimOutcome>> {
        let (tables, applied, mut membership) = self.disk.inspect(|image| {
            // The overlay borrows its base for longer than the lock is held, so the entries are applied under it.
            let mut overlay = Overlay::new(&image.tables);
            let watched = |entry: &SimEntry| {
                let former = StaleSweeps::of(&overlay, entry, &self.checks);
                let answer = apply_entry(&mut overlay, entry);
                former.check_unchanged(&overlay, &self.checks);
                answer
            };
            let applied = entries.iter().map(watched).collect::<io::Result<Vec<_>>>();
            let writes: Vec<(Table, Bytes, Option<Bytes>)> = overlay.into_writes().collect();
            (writes, applied, image.membership.clone())
        });
        let answers = applied?;
        for entry in entries {
            if let EntryPayload::Membership(change) = &entry.payload {
                membership = SimMembership::new(Some(entry.log_id), change.clone());
            }
        }
        let touched = tables.iter().filter(|(table, ..)| ChangeFeed::is_tracked(*table));
        let touched = touched.map(|(table, key, _)| (*table, key.clone())).collect();
        let changes_reach = tables.iter().any(|(table, ..)| *table == Table::Reach);
        let last = entries.last().map(|entry| entry.log_id);
        self.disk.write(|batch| {
            batch.rows(tables.into_iter());
            batch.marks(last, membership);
        })?;
        if changes_reach {
            self.feed.bump_reach_version();
        }
        self.feed.publish(touched);
        let digest = self.disk.inspect(|image| image.digest);
        self.checks.applied(self.node, entries, &answers, digest);
        Ok(answers)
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
        // Of any size, so that nodes cut the same entries differently and must come to the same state.
        let mut chunks = entries
            .ready_chunks(usize::try_from(pick(1..MAX_APPLY_BATCH as u64 + 1)).unwrap_or(MAX_APPLY_BATCH));
        while let Some(chunk) = chunks.next().await {
            let (mut entries, mut responders) = (Vec::new(), Vec::new());
            for item in chunk {
                let (entry, responder) = item?;
                entries.push(entry);
                responders.push(responder);
            }
            random_disk_delay().await;
            let answers = self.commit(&entries)?;
            for (responder, answer) in responders.into_iter().zip(answers) {
                if let Some(responder) = responder {
                    responder.send(answer);
                }
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, _force: bool) -> Option<SimSnapshotBuilder> {
        Some(self.get_snapshot_builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> SimSnapshotBuilder {
        self.wanted = true;
        SimSnapshotBuilder { disk: self.disk.clone() }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SimSnapshotMeta,
        copy: SnapshotTables,
    ) -> Result<(), io::Error> {
        sleep_ms(pick(1..50)).await;
        self.disk.write_synced(|batch| {
            batch.tables(copy.tables.as_ref().clone(), copy.digest);
            batch.marks(meta.last_log_id, meta.last_membership.clone());
        })?;
        self.wanted = true;
        self.volume.installed(meta.last_log_id.map_or(0, |id| id.index));
        self.feed.publish_reset();
        self.checks.installed(self.node, meta.last_log_id.map_or(0, |id| id.index), copy.digest);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        Ok(self.wanted.then(|| self.volume.take(|| snapshot(&self.disk))))
    }
}

fn snapshot(disk: &SimDisk) -> Snapshot {
    disk.inspect(|image| {
        let meta = SimSnapshotMeta { last_log_id: image.applied, last_membership: image.membership.clone() };
        Snapshot {
            meta,
            snapshot: SnapshotTables { tables: Arc::new(image.tables.clone()), digest: image.digest },
        }
    })
}

/// Builds a snapshot from the disk's current tables.
pub struct SimSnapshotBuilder {
    disk: SimDisk,
}

impl RaftSnapshotBuilder<Types> for SimSnapshotBuilder {
    type SnapshotData = SnapshotTables;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        Ok(snapshot(&self.disk))
    }
}
