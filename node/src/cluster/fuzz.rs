//! Fuzz targets of the cluster module: join tokens, messages from other members, and the rows and spooled
//! observations on disk.

use std::sync::{LazyLock, Mutex, PoisonError};

use prost::Message as _;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableReadExt as _};
use quire_proto::cluster as proto;
use quire_proto::id::NodeId;
use quire_proto::store as row;
use rocksdb::WriteBatch;

use super::ClusterKeys;
use super::pki::join_token::JoinToken;
use super::pki::trust_roots::TrustRoots;
use super::raft::snapshot::{IncomingSnapshot, SnapshotStaging};
use super::raft::wire;
use super::storage::db::{DbView, META, NodeDb, SPOOL, STATE, key};
use super::storage::spool::Spool;
use crate::snmp::fuzz_input::FuzzInput;

/// A database for all rounds of this process, in a directory for temporary files.
static STORE: LazyLock<Option<Mutex<NodeDb>>> = LazyLock::new(|| {
    let place = std::env::temp_dir().join(format!("quire-fuzz-{}", std::process::id()));
    NodeDb::open(&place).ok().map(Mutex::new)
});

fn with_store(work: impl FnOnce(&NodeDb)) {
    let Some(store) = &*STORE else { panic!("no room for a database among the temporary files") };
    work(&store.lock().unwrap_or_else(PoisonError::into_inner));
}

/// A join token; what is one survives being copied.
pub(crate) fn token(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    if let Ok(token) = JoinToken::parse(&text) {
        assert_eq!(*token.text(), text.trim());
    }
}

/// A printed token, as a seed.
pub(crate) fn token_seed() -> Vec<u8> {
    JoinToken::generate([7; 32]).map_or(Vec::new(), |token| token.text().as_bytes().to_vec())
}

/// What other members send and what the log holds.
pub(crate) fn messages(data: &[u8]) {
    if let Ok(entry) = wire::decode_entry(data) {
        let again = wire::decode_entry(&wire::entry(&entry).encode_to_vec());
        assert_eq!(again.ok().as_ref().map(|entry| entry.log_id), Some(entry.log_id));
    }
    if let Ok(append) = proto::AppendRequest::decode(data) {
        for entry in append.entries {
            drop(wire::to_entry(entry));
        }
    }
    if let Ok(stored) = proto::StoredMembership::decode(data)
        && let Ok(stored) = wire::to_stored_membership(stored)
    {
        wire::stored_membership(&stored);
    }
    // Of a join's answer, and of the files in a data directory.
    if let Some(authorities) = TrustRoots::parse(data) {
        assert_eq!(authorities.to_bytes(), data);
    }
    if let Some(keys) = ClusterKeys::from_bytes(data) {
        assert_eq!(
            ClusterKeys::from_bytes(&keys.to_bytes()).map(|again| again.generations()),
            Some(keys.generations())
        );
    }
    drop(proto::ClusterKeyRequest::decode(data));
    drop(proto::VoteRequest::decode(data));
    drop(proto::AttendRequest::decode(data));
    drop(proto::ProposeRequest::decode(data));
    drop(proto::TransferRequest::decode(data));
    drop(proto::SnapshotPart::decode(data));
}

/// A snapshot whose parts are any: staged whole or refused; its rows are then read as a node reads them.
pub(crate) fn snapshot(data: &[u8]) {
    with_store(|store| {
        let Ok(mut staging) = SnapshotStaging::begin(store, &IncomingSnapshot::default(), "") else {
            panic!("no room for a snapshot")
        };
        let mut dice = FuzzInput::new(data);
        let mut digest = ring::digest::Context::new(&ring::digest::SHA256);
        let mut count = 0;
        while !dice.is_empty() {
            let Ok(part) = proto::SnapshotPart::decode(dice.chunk()) else { continue };
            if let Some(proto::snapshot_part::Part::Rows(rows)) = part.part {
                count += rows.rows.len() as u64;
                digest.update(&rows.encode_to_vec());
                if staging.add(&rows).is_err() {
                    return;
                }
            }
        }
        let end = proto::SnapshotEnd { rows: count, sha256: digest.finish().as_ref().to_vec().into() };
        let Ok(staged) = staging.finish(&end) else { panic!("a whole snapshot was refused") };
        let mut batch = WriteBatch::default();
        let Ok(meta) = store.family(META) else { return };
        batch.put_cf(meta, key::ACTIVE, [staged.family_number()]);
        if store.write(batch).is_ok()
            && let Ok(view) = store.view()
        {
            read_all(&view);
        }
    });
}

/// A snapshot of these rows, as a seed.
pub(crate) fn snapshot_seed(rows: Vec<(Table, Vec<u8>, Vec<u8>)>) -> Vec<u8> {
    let rows = rows.into_iter().map(|(table, key, value)| proto::StateRow {
        key: super::storage::db::state_key(table, &key).into(),
        value: value.into(),
    });
    let part = proto::snapshot_part::Part::Rows(proto::SnapshotRows { rows: rows.collect() });
    crate::snmp::fuzz_input::encode_chunks([proto::SnapshotPart { part: Some(part) }
        .encode_to_vec()
        .as_slice()])
}

/// Every row of every table: damaged ones are faults, never more.
fn read_all(view: &DbView) {
    drop(rows::meta(view));
    drop(rows::members(view));
    drop(rows::units(view));
    drop(rows::reaches(view));
    drop(rows::scripts(view));
    drop(rows::recorded_through(view, NodeId(1)));
    drop(view.all::<row::DeviceRow>(Table::Devices, &[]));
    drop(view.all::<row::ReadingRow>(Table::Readings, &[]));
    drop(view.all::<row::OutboxEntry>(Table::Outbox, &[]));
    drop(view.all::<row::TokenRow>(Table::Tokens, &[]));
    drop(view.all::<row::ApiTokenRow>(Table::ApiTokens, &[]));
    drop(view.all::<row::AuditRow>(Table::Audit, &[]));
}

/// A spool as a disk may bring it back, with any keys and values; it goes on above whatever it finds.
pub(crate) fn spool(data: &[u8]) {
    with_store(|store| {
        let (Ok(spool), Ok(meta), Ok(state)) =
            (store.family(SPOOL), store.family(META), store.family(STATE[0]))
        else {
            return;
        };
        let mut dice = FuzzInput::new(data);
        let mut batch = WriteBatch::default();
        batch.delete_range_cf(spool, b"".as_slice(), [0xff; 16].as_slice());
        batch.delete_range_cf(state, b"".as_slice(), [0xff; 16].as_slice());
        batch.put_cf(meta, key::ACTIVE, [0]);
        match dice.byte() & 1 {
            0 => batch.delete_cf(meta, key::SPOOL_RESERVED),
            _ => batch.put_cf(meta, key::SPOOL_RESERVED, dice.take(8)),
        }
        let committed = super::storage::db::state_key(Table::Recorded, &1u64.to_be_bytes());
        batch.put_cf(state, committed, dice.chunk());
        for _ in 0..dice.below(16) {
            let key = match dice.byte() & 3 {
                0 => dice.chunk().to_vec(),
                1 => (u64::MAX - u64::from(dice.byte())).to_be_bytes().to_vec(),
                _ => u64::from(dice.byte()).to_be_bytes().to_vec(),
            };
            batch.put_cf(spool, key, dice.chunk());
        }
        if store.write(batch).is_err() {
            return;
        }
        use_spool(store, &mut dice);
    });
}

fn use_spool(store: &NodeDb, dice: &mut FuzzInput<'_>) {
    let Ok(spool) = Spool::open(store, NodeId(1), 8) else { return };
    let mut last = 0;
    for _ in 0..dice.below(16) {
        match dice.byte() % 3 {
            0 => {
                let count = 1 + dice.below(4);
                let observations =
                    vec![row::Observation { unit: "u".to_owned(), ..row::Observation::default() }; count];
                if let Ok(number) = spool.append_all(observations) {
                    assert!(number > last, "{number} after {last}");
                    last = number;
                }
            }
            1 => drop(spool.peek(dice.below(8))),
            _ => drop(spool.trim(u64::from(dice.byte()))),
        }
    }
}
