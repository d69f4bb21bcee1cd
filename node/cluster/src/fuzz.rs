//! Fuzz targets of the cluster module: join tokens, messages from other members, and the rows and spooled
//! observations on disk.

use std::sync::LazyLock;

use parking_lot::Mutex;
use prost::Message as _;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableReadExt as _};
use quire_proto::cluster as proto;
use quire_proto::fuzz_input::FuzzInput;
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

/// One database for all rounds of this process, in the temporary directory.
static STORE: LazyLock<Option<Mutex<NodeDb>>> = LazyLock::new(|| {
    let path = std::env::temp_dir().join(format!("quire-fuzz-{}", std::process::id()));
    NodeDb::open(&path).ok().map(Mutex::new)
});

fn with_store(work: impl FnOnce(&NodeDb)) {
    let Some(store) = &*STORE else { panic!("no room for a database among the temporary files") };
    work(&store.lock());
}

/// Parses a join token. A valid one must print as the same text.
pub fn token(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    if let Ok(token) = JoinToken::parse(&text) {
        assert_eq!(*token.text(), text.trim());
    }
}

/// The text of a valid token, as a seed.
pub fn token_seed() -> Vec<u8> {
    JoinToken::generate([7; 32]).map_or(Vec::new(), |token| token.text().as_bytes().to_vec())
}

/// Decodes the bytes as each message that other members send, and as a log entry.
pub fn messages(data: &[u8]) {
    if let Ok(entry) = wire::decode_entry(data) {
        let decoded = wire::decode_entry(&wire::entry(&entry).encode_to_vec());
        assert_eq!(decoded.ok().as_ref().map(|entry| entry.log_id), Some(entry.log_id));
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

    // These come from a join reply, and from the files in a data directory.
    if let Some(trust_roots) = TrustRoots::parse(data) {
        assert_eq!(trust_roots.to_bytes(), data);
    }

    if let Some(keys) = ClusterKeys::from_bytes(data) {
        assert_eq!(
            ClusterKeys::from_bytes(&keys.to_bytes()).map(|decoded| decoded.generations()),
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

/// Receives a snapshot of arbitrary parts, which must be staged whole or refused. Then reads its rows as a node does.
pub fn snapshot(data: &[u8]) {
    with_store(|store| {
        let Ok(mut staging) = SnapshotStaging::begin(store, &IncomingSnapshot::default(), "") else {
            panic!("no room for a snapshot")
        };

        let mut input = FuzzInput::new(data);
        let mut digest = ring::digest::Context::new(&ring::digest::SHA256);
        let mut count = 0;
        while !input.is_empty() {
            let Ok(part) = proto::SnapshotPart::decode(input.chunk()) else { continue };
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

/// A snapshot of these rows (table, key and value), as a seed.
pub fn snapshot_seed(rows: Vec<(Table, Vec<u8>, Vec<u8>)>) -> Vec<u8> {
    let rows = rows.into_iter().map(|(table, key, value)| proto::StateRow {
        key: super::storage::db::state_key(table, &key).into(),
        value: value.into(),
    });
    let part = proto::snapshot_part::Part::Rows(proto::SnapshotRows { rows: rows.collect() });
    let encoded = proto::SnapshotPart { part: Some(part), percent: 0 }.encode_to_vec();
    quire_proto::fuzz_input::encode_chunks([encoded.as_slice()])
}

/// Reads the tables. A damaged row may cause an error, but never a panic.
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

/// Opens a spool with arbitrary keys and values, as a damaged disk may leave it. New numbers must continue above those
/// that it finds.
pub fn spool(data: &[u8]) {
    with_store(|store| {
        let Ok(spool) = store.family(SPOOL) else { return };
        let Ok(meta) = store.family(META) else { return };
        let Ok(state) = store.family(STATE[0]) else { return };
        let mut input = FuzzInput::new(data);

        let mut batch = WriteBatch::default();
        batch.delete_range_cf(spool, b"".as_slice(), [0xff; 16].as_slice());
        batch.delete_range_cf(state, b"".as_slice(), [0xff; 16].as_slice());
        batch.put_cf(meta, key::ACTIVE, [0]);

        match input.byte() & 1 {
            0 => batch.delete_cf(meta, key::SPOOL_RESERVED),
            _ => batch.put_cf(meta, key::SPOOL_RESERVED, input.take(8)),
        }
        let committed = super::storage::db::state_key(Table::Recorded, &1u64.to_be_bytes());
        batch.put_cf(state, committed, input.chunk());

        for _ in 0..input.below(16) {
            let key = match input.byte() & 3 {
                0 => input.chunk().to_vec(),
                1 => (u64::MAX - u64::from(input.byte())).to_be_bytes().to_vec(),
                _ => u64::from(input.byte()).to_be_bytes().to_vec(),
            };
            batch.put_cf(spool, key, input.chunk());
        }

        if store.write(batch).is_err() {
            return;
        }
        use_spool(store, &mut input);
    });
}

fn use_spool(store: &NodeDb, input: &mut FuzzInput<'_>) {
    let Ok(spool) = Spool::open(store, NodeId(1), 8) else { return };

    let mut last = 0;
    for _ in 0..input.below(16) {
        match input.byte() % 3 {
            0 => {
                let count = 1 + input.below(4);
                let observations =
                    vec![row::Observation { unit: "u".to_owned(), ..row::Observation::default() }; count];
                if let Ok(number) = spool.append_all(observations) {
                    assert!(number > last, "{number} after {last}");
                    last = number;
                }
            }
            1 => drop(spool.peek(input.below(8))),
            _ => drop(spool.trim(u64::from(input.byte()))),
        }
    }
}
