//! The Raft state machine: applies committed entries with `state::apply` and writes the result to RocksDB.
//!
//! Entries are applied in batches. While one batch is being written, the next is computed on top of its write
//! layer.
//!
//! Invariant: this is the only writer of the active tables, and it writes rows, outbox entries and the
//! `applied` log id in one batch. A storage error stops the node; it never guesses.
//!
//! Invariant: the node applies no entry that it may not understand. It stops before it writes an entry, or
//! installs a snapshot, with a cluster version that this program does not know. From that entry on, other
//! members may use features that this program lacks.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use futures::future::{Either, select};
use futures::{Stream, StreamExt};
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use prost::Message;
use quire_coordinator::raft::upgrade;
use quire_coordinator::state;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Overlay, Table, TableRead};
use quire_coordinator::store::write_layer::WriteLayer;
use quire_proto::store::Outcome;
use rocksdb::WriteBatch;
use tokio::task::{JoinError, JoinHandle, spawn_blocking};

use super::snapshot::{OutgoingSnapshot, SnapshotPayload, SnapshotStaging, SnapshotView};
use super::timing::RaftTiming;
use super::wire;
use super::{ApplyResponse, Entry, LogId, SnapshotMeta, StoredMembership, TypeConfig, run_blocking};
use crate::lifecycle::node_identity::random_id;
use crate::storage::change_feed::{ChangeFeed, ChangedRow};
use crate::storage::db::{DbView, LiveTables, META, NodeDb, STATE, key, state_key};
use crate::storage::merge_operator;

/// Limits of one batch, in entries and in bytes of entries. An entry of 500 readings produces rows six times
/// its size, so a batch holds about 8 MB. One batch is computed while another is written.
const MAX_BATCH_ENTRIES: usize = 64;
const MAX_BATCH_BYTES: usize = 1 << 20;

type Snapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotPayload>;

/// The replicated tables in RocksDB.
pub(crate) struct StateMachine {
    store: NodeDb,
    timing: RaftTiming,
    feed: ChangeFeed,
    outgoing_snapshot: OutgoingSnapshot,
    state: AppliedState,
    /// The latest cluster version that this program knows.
    max_cluster_version: u32,
    /// Set once openraft has built or installed a snapshot. Until then there is no current snapshot.
    snapshot_requested: bool,
}

/// The last applied log id, and the membership at that point.
#[derive(Clone, Debug, Default)]
struct AppliedState {
    applied: Option<LogId>,
    membership: StoredMembership,
}

impl StateMachine {
    /// Reads the applied state from `store`. Changes are published to `feed`.
    pub(crate) fn open(
        store: NodeDb,
        timing: RaftTiming,
        feed: ChangeFeed,
        outgoing_snapshot: OutgoingSnapshot,
        max_cluster_version: u32,
    ) -> io::Result<Self> {
        let state = AppliedState::read(store.meta(key::APPLIED)?, store.meta(key::MEMBERSHIP)?)?;
        Ok(StateMachine {
            store,
            timing,
            feed,
            outgoing_snapshot,
            state,
            max_cluster_version,
            snapshot_requested: false,
        })
    }
}

impl AppliedState {
    fn read(applied: Option<Vec<u8>>, membership: Option<Vec<u8>>) -> io::Result<Self> {
        let applied = wire::decode_log_id("the id of the last applied log entry", applied)?;
        let membership = match membership {
            Some(stored) => wire::to_stored_membership(wire::decode("the membership", &stored)?)?,
            None => StoredMembership::default(),
        };
        Ok(AppliedState { applied, membership })
    }

    fn of(view: &DbView) -> io::Result<Self> {
        AppliedState::read(view.meta(key::APPLIED)?, view.meta(key::MEMBERSHIP)?)
    }

    fn write(&self, store: &NodeDb, batch: &mut WriteBatch) -> io::Result<()> {
        let family = store.family(META)?;
        if let Some(applied) = &self.applied {
            batch.put_cf(family, key::APPLIED, wire::log_id(applied).encode_to_vec());
        }
        batch.put_cf(family, key::MEMBERSHIP, wire::stored_membership(&self.membership).encode_to_vec());
        Ok(())
    }

    fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() }
    }
}

fn command_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(proposal) => proposal.0.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    }
}

/// Entries that were applied in memory but not yet written to the database.
struct AppliedBatch {
    /// The number of the active state family.
    active: usize,
    layer: Arc<WriteLayer>,
    applied_state: AppliedState,
    responses: Vec<ApplyResponse>,
}

/// Fails if the tables have a cluster version that this program does not understand.
fn check_cluster_version(tables: &impl TableRead, max_cluster_version: u32) -> io::Result<()> {
    let meta = rows::meta(tables).map_err(io::Error::other)?;
    upgrade::check(&meta, max_cluster_version).map_err(io::Error::other)
}

/// Applies entries in order, on top of a layer that the database may not have yet.
fn apply_in_memory(
    store: &NodeDb,
    below: Option<&WriteLayer>,
    mut applied_state: AppliedState,
    max_cluster_version: u32,
    entries: Vec<Entry>,
) -> io::Result<AppliedBatch> {
    let active = store.active_family()?;
    let tables = LiveTables { store, active };
    let layered = below.map(|below| below.over(&tables));
    let mut overlay = Overlay::new(match &layered {
        Some(layered) => layered,
        None => &tables,
    });

    let mut responses = Vec::with_capacity(entries.len());
    for entry in entries {
        let index = entry.log_id.index;
        let outcome = match entry.payload {
            EntryPayload::Blank => Outcome { index, ..Outcome::default() },
            EntryPayload::Membership(membership) => {
                applied_state.membership = StoredMembership::new(Some(entry.log_id), membership);
                Outcome { index, ..Outcome::default() }
            }
            EntryPayload::Normal(proposal) => {
                state::apply_encoded(&mut overlay, index, proposal.0).map_err(io::Error::other)?
            }
        };
        applied_state.applied = Some(entry.log_id);
        responses.push(ApplyResponse(outcome));
    }

    check_cluster_version(&overlay, max_cluster_version)?;
    Ok(AppliedBatch { active, layer: Arc::new(overlay.into_layer()), applied_state, responses })
}

/// Writes the rows and the applied state in one batch, and publishes the changed keys.
fn write_batch(
    store: &NodeDb,
    feed: &ChangeFeed,
    active: usize,
    layer: &WriteLayer,
    applied_state: &AppliedState,
) -> io::Result<()> {
    let family = store.family(STATE[active])?;
    let mut batch = WriteBatch::default();

    let mut changed_rows: Vec<ChangedRow> = Vec::new();
    let mut is_reach_changed = false;
    for (table, key, value) in layer.rows() {
        is_reach_changed |= table == Table::Reach;
        if ChangeFeed::is_tracked(table) {
            changed_rows.push((table, key.clone()));
        }

        let stored_key = state_key(table, key);
        match value {
            Some(value) => {
                match layer.previous_row(table, key).and_then(|before| merge_operator::diff(before, value)) {
                    Some(patch) => batch.merge_cf(family, stored_key, patch),
                    None => batch.put_cf(family, stored_key, value),
                }
            }
            None => {
                store.deletions.record(table);
                batch.delete_cf(family, stored_key);
            }
        }
    }

    applied_state.write(store, &mut batch)?;
    store.write(batch)?;

    if is_reach_changed {
        feed.bump_reach_version();
    }
    feed.publish(changed_rows);
    Ok(())
}

/// Switches to the tables of a snapshot in one synced write. Blocks on the disk.
fn activate_snapshot(
    store: &NodeDb,
    payload: SnapshotPayload,
    applied_state: &AppliedState,
    max_cluster_version: u32,
) -> io::Result<()> {
    let staged = match payload {
        SnapshotPayload::Staged(staged) => staged,
        SnapshotPayload::View(outgoing) => SnapshotStaging::copy(store, &outgoing.view)?,
    };
    let number = staged.family_number();
    check_cluster_version(&LiveTables { store, active: usize::from(number) }, max_cluster_version)?;

    let mut batch = WriteBatch::default();
    batch.put_cf(store.family(META)?, key::ACTIVE, [number]);
    // Otherwise the former tables would take disk space until the next snapshot, which may never come.
    let former = store.family(STATE[1 - usize::from(number)])?;
    batch.delete_range_cf(former, [0u8].as_slice(), [0xff].as_slice());
    applied_state.write(store, &mut batch)?;
    store.write_synced(batch)?;
    Ok(())
}

/// A batch that is being written, and the proposers that wait for it.
struct PendingWrite {
    layer: Arc<WriteLayer>,
    applied_state: AppliedState,
    written: JoinHandle<io::Result<()>>,
    responses: Vec<(Option<ApplyResponder<TypeConfig>>, ApplyResponse)>,
}

impl StateMachine {
    fn start_write(
        &self,
        batch: AppliedBatch,
        responders: Vec<Option<ApplyResponder<TypeConfig>>>,
    ) -> PendingWrite {
        let AppliedBatch { active, layer, applied_state, responses } = batch;

        let store = self.store.clone();
        let feed = self.feed.clone();
        let rows = layer.clone();
        let state = applied_state.clone();
        let written = spawn_blocking(move || write_batch(&store, &feed, active, &rows, &state));

        PendingWrite {
            layer,
            applied_state,
            written,
            responses: responders.into_iter().zip(responses).collect(),
        }
    }

    /// Waits for the pending write, if there is one, and completes it.
    async fn wait_for_write(&mut self, writing: Option<PendingWrite>) -> io::Result<()> {
        let Some(mut writing) = writing else { return Ok(()) };
        let written = (&mut writing.written).await;
        self.complete_write(writing, written)
    }

    /// Finishes a written batch. Only now do the proposers get their outcomes.
    fn complete_write(
        &mut self,
        writing: PendingWrite,
        written: Result<io::Result<()>, JoinError>,
    ) -> io::Result<()> {
        written.map_err(io::Error::other)??;

        self.state = writing.applied_state;
        self.outgoing_snapshot.drop_expired();
        for (responder, response) in writing.responses {
            if let Some(responder) = responder {
                responder.send(response);
            }
        }
        Ok(())
    }

    /// Records an error in the change feed, since any error stops the state machine.
    fn record_if_fatal<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.inspect_err(|error| self.feed.set_fatal_error(error))
    }

    /// Applies entries in batches.
    async fn apply_all<Strm>(&mut self, entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut chunks = entries.ready_chunks(MAX_BATCH_ENTRIES);
        let mut ready = VecDeque::new();
        // While one batch is being written, the next is computed on top of it. At most one write is pending.
        let mut writing: Option<PendingWrite> = None;

        loop {
            if ready.is_empty() {
                // The proposers of the pending batch must not have to wait for further entries.
                let next = match writing.take() {
                    Some(mut batch) => match select(chunks.next(), &mut batch.written).await {
                        Either::Left((next, _)) => {
                            writing = Some(batch);
                            next
                        }
                        Either::Right((written, _)) => {
                            self.complete_write(batch, written)?;
                            continue;
                        }
                    },
                    None => chunks.next().await,
                };
                let Some(chunk) = next else { break };
                ready.extend(chunk);
            }

            let mut entries = Vec::new();
            let mut responders = Vec::new();
            let mut bytes = 0;
            while bytes < MAX_BATCH_BYTES
                && let Some(item) = ready.pop_front()
            {
                let (entry, responder) = item?;
                bytes += command_bytes(&entry);
                entries.push(entry);
                responders.push(responder);
            }

            let store = self.store.clone();
            let below = writing.as_ref().map(|batch| batch.layer.clone());
            let applied_state = writing.as_ref().map_or(&self.state, |batch| &batch.applied_state).clone();
            let max_cluster_version = self.max_cluster_version;
            let computed = run_blocking(move || {
                apply_in_memory(&store, below.as_deref(), applied_state, max_cluster_version, entries)
            })
            .await;

            self.wait_for_write(writing.take()).await?;
            writing = Some(self.start_write(computed?, responders));
        }

        self.wait_for_write(writing).await
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotPayload;
    type SnapshotBuilder = ViewSnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.state.applied, self.state.membership.clone()))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let timing = self.timing.clone();
        let applied = timing.watch_apply(self.apply_all(entries)).await;
        self.record_if_fatal(applied)
    }

    async fn try_create_snapshot_builder(&mut self, _force: bool) -> Option<ViewSnapshotBuilder> {
        self.snapshot_requested = true;
        Some(ViewSnapshotBuilder { store: self.store.clone() })
    }

    async fn get_snapshot_builder(&mut self) -> ViewSnapshotBuilder {
        self.snapshot_requested = true;
        ViewSnapshotBuilder { store: self.store.clone() }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        payload: SnapshotPayload,
    ) -> Result<(), io::Error> {
        let applied_state =
            AppliedState { applied: meta.last_log_id, membership: meta.last_membership.clone() };
        let store = self.store.clone();
        let state = applied_state.clone();
        let max_cluster_version = self.max_cluster_version;
        let installed =
            run_blocking(move || activate_snapshot(&store, payload, &state, max_cluster_version)).await;
        self.record_if_fatal(installed)?;

        // If this node was sending a snapshot as an earlier leader, the log after that snapshot is gone now.
        let last_index = meta.last_log_id.map_or(0, |last| last.index);
        self.outgoing_snapshot.with(|transfers| transfers.abandon_before(last_index));
        self.state = applied_state;
        self.snapshot_requested = true;
        self.feed.publish_reset();

        let store = self.store.clone();
        // The compaction runs in the background, because it takes a while with large tables.
        drop(spawn_blocking(move || store.compact_inactive()));
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        if !self.snapshot_requested {
            return Ok(None);
        }

        // A view that is still being sent is reused. Otherwise a new view covers everything that an older snapshot
        // would.
        let id = || Ok(data_encoding::HEXLOWER.encode(&random_id().map_err(io::Error::other)?));
        let (meta, outgoing) =
            self.record_if_fatal(self.outgoing_snapshot.get_or_create(id, || current_view(&self.store)))?;
        Ok(Some(Snapshot { meta, snapshot: SnapshotPayload::View(outgoing) }))
    }
}

fn current_view(store: &NodeDb) -> io::Result<(SnapshotMeta, DbView)> {
    let view = store.view()?;
    Ok((AppliedState::of(&view)?.meta(), view))
}

/// Builds a snapshot by taking a view. No rows are read until it is sent.
pub(crate) struct ViewSnapshotBuilder {
    store: NodeDb,
}

impl RaftSnapshotBuilder<TypeConfig> for ViewSnapshotBuilder {
    type SnapshotData = SnapshotPayload;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        // This view needs no id, because it is never resumed: senders call `get_current_snapshot`.
        let (meta, view) = current_view(&self.store)?;
        Ok(Snapshot { meta, snapshot: SnapshotPayload::View(SnapshotView { id: String::new(), view }) })
    }
}
