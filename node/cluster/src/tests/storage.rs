//! Tests of the log store and the state machine: openraft's own suite, and cases that it does not cover.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures::StreamExt as _;
use openraft::storage::{RaftLogStorage as _, RaftStateMachine as _};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{EntryPayload, RaftLogReader as _, RaftSnapshotBuilder as _, StorageError};
use prost::Message as _;
use quire_coordinator::state;
use quire_coordinator::store::tables::{MemoryTables, RowKey, Table, TableRead as _, TableReadExt as _};
use quire_coordinator::version::MIN_CLUSTER_VERSION;
use quire_proto::convert;
use quire_proto::reading::Reading;
use quire_proto::store::decide_identity::What as Decide;
use quire_proto::store::observation::What;
use quire_proto::store::{
    Bootstrap, Command, DecideIdentity, DeviceRow, Member, Merge, Observation, Record, UpdateMember, Upgrade,
    command::Kind,
};
use rocksdb::WriteBatch;
use tempfile::TempDir;

use super::wait_until;
use crate::raft::compaction::LogSize;
use crate::raft::log_writer::{LogWriter, LogWriterJoiner};
use crate::raft::snapshot::OutgoingSnapshot;
use crate::raft::state_machine::StateMachine;
use crate::raft::timing::RaftTiming;
use crate::raft::wire;
use crate::raft::{Entry, LeaderId, LogId, LogStore, Proposal, TypeConfig, index_key};
use crate::storage::change_feed::ChangeFeed;
use crate::storage::db::{LOG, LiveTables, META, NodeDb, SPOOL, STATE, state_key};

/// Builds stores, and remembers their log writer threads so that none outlives the test.
#[derive(Clone, Default)]
pub(super) struct Builder(pub(super) Arc<Mutex<Vec<LogWriterJoiner>>>);

impl StoreBuilder<TypeConfig, LogStore, StateMachine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<TypeConfig>> {
        let dir = TempDir::new().unwrap();
        let store = NodeDb::open(dir.path()).unwrap();
        let writer = LogWriter::start(&store, RaftTiming::open(&store).unwrap()).unwrap();
        self.0.lock().unwrap().push(writer.joiner());

        let timing = RaftTiming::open(&store).unwrap();
        let machine =
            StateMachine::open(store.clone(), timing, ChangeFeed::new(), OutgoingSnapshot::default(), 0)
                .unwrap();
        Ok((dir, LogStore::new(store, writer, LogSize::new(u64::MAX)), machine))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn openraft_storage_suite_passes() {
    let builder = Builder::default();
    Suite::<TypeConfig, LogStore, StateMachine, Builder, TempDir>::test_all(builder.clone()).await.unwrap();

    let joiners = std::mem::take(&mut *builder.0.lock().unwrap());
    assert!(joiners.len() > 10);
    tokio::task::spawn_blocking(|| joiners.into_iter().for_each(LogWriterJoiner::join)).await.unwrap();
}

/// An entry of a later chunk is deleted after the first chunk was read.
#[tokio::test]
async fn raft_log_stream_reads_in_chunks_and_reports_a_missing_entry() {
    let dir = TempDir::new().unwrap();
    let store = NodeDb::open(dir.path()).unwrap();
    let family = store.family(LOG).unwrap();
    for index in 1..=4 {
        let payload = EntryPayload::Normal(Proposal(vec![0; 600 << 10].into()));
        let stored = wire::entry(&Entry { log_id: id(index), payload }).encode_to_vec();
        store.db().put_cf(family, index_key(index), stored).unwrap();
    }

    let writer = LogWriter::start(&store, RaftTiming::open(&store).unwrap()).unwrap();
    let joiner = writer.joiner();
    let mut reader = LogStore::new(store.clone(), writer, LogSize::new(u64::MAX)).get_log_reader().await;

    let mut entries = Box::pin(reader.entries_stream(1..5).await);
    assert_eq!(entries.next().await.unwrap().unwrap().log_id, id(1));
    store.db().delete_cf(family, index_key(3)).unwrap();
    assert_eq!(entries.next().await.unwrap().unwrap().log_id, id(2));
    assert!(entries.next().await.unwrap().unwrap_err().to_string().contains("a hole before"));

    tokio::task::spawn_blocking(|| joiner.join()).await.unwrap();
}

/// Covers rows in memtables and in files, overwritten, deleted singly and by range, in both state families.
#[test]
fn batched_table_lookup_returns_the_same_rows_as_single_lookups() {
    let dir = TempDir::new().unwrap();
    let store = NodeDb::open(dir.path()).unwrap();
    let number = |n: u32| n.to_be_bytes();

    for (active, family) in STATE.into_iter().enumerate() {
        let family = store.family(family).unwrap();
        for round in 0..4_u32 {
            let mut batch = WriteBatch::default();
            for n in (round..4_000).step_by(3) {
                let row = format!("{active} {round} {n}");
                batch.put_cf(family, state_key(Table::Devices, &number(n)), &row);
                batch.put_cf(family, state_key(Table::Faces, &number(n)), row);
            }
            (round..4_000)
                .step_by(7)
                .for_each(|n| batch.delete_cf(family, state_key(Table::Faces, &number(n))));
            let from = state_key(Table::Devices, &number(900 * round));
            let to = state_key(Table::Devices, &number(900 * round + 200));
            batch.delete_range_cf(family, from, to);

            store.write(batch).unwrap();
            if round < 3 {
                store.db().flush_cf(family).unwrap();
            }
        }
    }

    let keys: Vec<RowKey> = [Table::Devices, Table::Faces]
        .into_iter()
        .flat_map(|table| (0..4_100).map(move |n| (table, Bytes::copy_from_slice(&number(n)))))
        .collect();
    for active in [0, 1] {
        let tables = LiveTables { store: &store, active };
        let one_by_one: Vec<_> = keys.iter().map(|(table, key)| tables.get(*table, key).unwrap()).collect();
        assert!(one_by_one.iter().flatten().count() > 3_000);
        assert_eq!(tables.get_many(&keys).unwrap(), one_by_one);
    }
}

/// Without the limit, a compaction holds whole files in memory. The other compression options must stay.
#[test]
fn rocksdb_dictionary_buffer_limit_is_set_on_both_state_column_families() {
    let dir = TempDir::new().unwrap();
    NodeDb::open(dir.path()).unwrap().limit_dictionary_buffers().unwrap();

    let files = std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path());
    let is_options = |path: &std::path::PathBuf| path.to_string_lossy().contains("/OPTIONS-");
    let options = std::fs::read_to_string(files.filter(is_options).max().unwrap()).unwrap();

    let wanted = ["bottommost_compression_opts=", "max_dict_buffer_bytes=4194304;", "max_dict_bytes=16384;"];
    let bounded = options.lines().filter(|line| wanted.iter().all(|part| line.contains(part)));
    assert_eq!(bounded.count(), STATE.len(), "{options}");
}

#[test]
fn table_files_of_every_column_family_have_the_format_of_release_0_5_0() {
    const FOOTER_BYTES: usize = 53;
    const XXH3: u8 = 4;

    let dir = TempDir::new().unwrap();
    let store = NodeDb::open(dir.path()).unwrap();
    for name in [META, LOG, STATE[0], STATE[1], SPOOL] {
        let family = store.family(name).unwrap();
        store.db().put_cf(family, b"key", b"value").unwrap();
        store.db().flush_cf(family).unwrap();
    }

    let files = store.db().live_files().unwrap();
    assert_eq!(files.len(), 5);
    for file in files {
        let bytes = std::fs::read(dir.path().join(file.name.trim_start_matches('/'))).unwrap();
        // The footer has the checksum's type, 40 bytes of offsets, the format version and a magic number.
        let footer = &bytes[bytes.len() - FOOTER_BYTES..];
        assert_eq!((footer[0], footer[41]), (XXH3, 5), "{}", file.column_family_name);
    }
}

fn id(index: u64) -> LogId {
    LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index }
}

fn entry(index: u64, kind: Kind) -> Entry {
    let command = Command { kind: Some(kind), ..Command::default() };
    Entry { log_id: id(index), payload: EntryPayload::Normal(Proposal(command.encode_to_vec().into())) }
}

/// The command that creates a cluster whose first member knows this version.
fn bootstrap(cluster_version: u32) -> Kind {
    let member = Member { id: 1, name: "n".into(), cluster_version, ..Member::default() };
    let cluster_id = Bytes::from_static(b"sixteen octets!!");
    Kind::Bootstrap(Bootstrap { cluster_id, first: Some(member), ..Bootstrap::default() })
}

fn open_state_machine(store: &NodeDb) -> StateMachine {
    let timing = RaftTiming::open(store).unwrap();
    StateMachine::open(
        store.clone(),
        timing,
        ChangeFeed::new(),
        OutgoingSnapshot::default(),
        MIN_CLUSTER_VERSION,
    )
    .unwrap()
}

/// Raft by itself may notice only that entries are no longer applied.
#[tokio::test]
async fn state_machine_records_its_fatal_error_in_the_change_feed() {
    let dir = TempDir::new().unwrap();
    let store = NodeDb::open(dir.path()).unwrap();
    let feed = ChangeFeed::new();
    let timing = RaftTiming::open(&store).unwrap();
    let mut machine =
        StateMachine::open(store, timing, feed.clone(), OutgoingSnapshot::default(), MIN_CLUSTER_VERSION)
            .unwrap();
    machine
        .apply(futures::stream::iter([Ok((entry(1, bootstrap(MIN_CLUSTER_VERSION)), None))]))
        .await
        .unwrap();
    assert_eq!(feed.fatal_error(), None);

    let update =
        UpdateMember { id: 1, cluster_version: Some(MIN_CLUSTER_VERSION + 1), ..UpdateMember::default() };
    let entries = [Kind::UpdateMember(update), Kind::Upgrade(Upgrade { version: MIN_CLUSTER_VERSION + 1 })];
    let entries = entries.into_iter().zip(2..).map(|(kind, index)| Ok((entry(index, kind), None)));
    let error = machine.apply(futures::stream::iter(entries.collect::<Vec<_>>())).await.unwrap_err();

    assert!(error.to_string().contains("install a later release"), "{error}");
    assert_eq!(feed.fatal_error(), Some(error.to_string().as_str()));
}

/// Each entry changes the row that the previous one wrote, and a write batch holds only a few entries.
#[tokio::test]
async fn state_machine_sees_rows_of_earlier_entries_that_are_still_being_written() {
    const PAYLOAD_BYTES: usize = 400 << 10;
    let dir = TempDir::new().unwrap();
    let store = NodeDb::open(dir.path()).unwrap();
    let mut machine = open_state_machine(&store);

    let change = |n: u64| {
        let trouble = format!("{n}{}", "x".repeat(PAYLOAD_BYTES));
        Kind::UpdateMember(UpdateMember { id: 1, trouble: Some(trouble), ..UpdateMember::default() })
    };
    let kinds = std::iter::once(bootstrap(MIN_CLUSTER_VERSION)).chain((2..=20).map(change));
    let entries = kinds.zip(1..).map(|(kind, index)| Ok((entry(index, kind), None)));
    machine.apply(futures::stream::iter(entries.collect::<Vec<_>>())).await.unwrap();
    assert_eq!(machine.applied_state().await.unwrap().0, Some(id(20)));

    let mut reopened = open_state_machine(&store);
    assert_eq!(reopened.applied_state().await.unwrap().0, Some(id(20)));
    let member: Member = store.view().unwrap().row(Table::Members, &1_u64.to_be_bytes()).unwrap().unwrap();
    assert!(member.trouble.starts_with("20x") && member.trouble.len() == PAYLOAD_BYTES + 2);
}

const HOUR: u64 = 3_600_000;

/// The encoded observation of one device's reading in the given hour.
fn observation(hour: u64, device: u64) -> Bytes {
    let mut reading = Reading::default();
    reading.facts.serial = Some(format!("CNB100{device}"));
    reading.facts.sys_descr = Some("a printer ".repeat(40));
    reading.counters.total = Some(1_000 * device + hour * hour * hour);

    let observation = Observation {
        seq: 4 * hour + device,
        unit: "hq:10.0.0.0/24".into(),
        address: format!("10.0.0.{device}:161"),
        at_ms: hour * HOUR,
        what: Some(What::Reading(convert::encode(&reading))),
        ..Observation::default()
    };
    observation.encode_to_vec().into()
}

/// The command at `index` of a history of readings, in which devices are merged and the merges undone.
fn history_command(tables: &MemoryTables, index: u64) -> Bytes {
    let devices: Vec<DeviceRow> = tables.all(Table::Devices, &[]).unwrap();
    let decide = |what| Kind::DecideIdentity(DecideIdentity { what: Some(what), ..Default::default() });
    let kind = match (index % 100, &devices[..]) {
        _ if index == 1 => bootstrap(MIN_CLUSTER_VERSION),
        (20 | 60, [one, other, ..]) => {
            decide(Decide::Merge(Merge { into: one.id.clone(), from: other.id.clone() }))
        }
        (22, _) => decide(Decide::Undo(index - 2)),
        (70, _) => decide(Decide::Undo(index - 10)),
        _ => {
            let observations = (0..4).map(|device| observation(index, device)).collect();
            Kind::Record(Record { node: 1, observations })
        }
    };

    let command = Command { at_ms: index * HOUR, kind: Some(kind), ..Command::default() };
    Bytes::from(command.encode_to_vec())
}

/// The rows are changed again in the same batch and in the next one, deleted and created again, and read after a restart
/// and after a snapshot has replaced an older one.
#[tokio::test]
async fn rows_stored_as_patches_equal_those_of_in_memory_tables() {
    let dir = TempDir::new().unwrap();
    let mut tables = MemoryTables::default();
    for round in 0..4 {
        // Enough for two batches: one is computed while the other is written.
        let mut entries = Vec::new();
        for index in 100 * round + 1..=100 * round + 100 {
            let command = history_command(&tables, index);
            tables.change(|tables| state::apply_encoded(tables, index, command.clone())).unwrap();
            let payload = EntryPayload::Normal(Proposal(command));
            entries.push(Ok((Entry { log_id: id(index), payload }, None)));
        }

        let store = NodeDb::open(dir.path()).unwrap();
        let mut machine = open_state_machine(&store);
        machine.apply(futures::stream::iter(entries)).await.unwrap();
        if round % 2 == 1 {
            store.compact(Table::Devices).unwrap();
        }

        for table in Table::ALL {
            let rows = store.view().unwrap().range(table, &[], 10_000).unwrap();
            assert_eq!(rows, tables.range(table, &[], 10_000).unwrap(), "{table:?} in round {round}");
        }

        if round % 2 == 0 {
            let snapshot = machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
            machine.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap();
            let former = store.family(STATE[1 - store.active_family().unwrap()]).unwrap();
            let mut left = store.db().raw_iterator_cf(former);
            left.seek_to_first();
            assert_eq!(left.key(), None, "the formerly active family is emptied");
        }

        drop(machine);
        wait_until("the last handle but this one", || store.handle_count() == 1).await;
    }

    assert_eq!(tables.range(Table::Devices, &[], 9).unwrap().len(), 4);
}
