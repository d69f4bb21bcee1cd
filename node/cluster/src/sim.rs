//! Exports for the simulation and for tests of real nodes.
//!
//! They are the admission logic, the change feed, the health task, proposals, Raft's configuration, and
//! access to the data directory of a stopped node.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use bytes::Bytes;
use openraft::EntryPayload;
pub use quire_coordinator::raft::introduction::{
    LogPosition, check_introduction, reply_counts, should_remember,
};
use quire_coordinator::store::tables::{MemoryTables, Table};

pub use super::admission::{AdmissionReplies, AdmissionState};
pub use super::health::task::{HealthHost, run_health};
pub use super::raft::propose::{
    ProposeAttempt, ProposerHost, WriteResult, encode, propose, propose_as_leader, propose_encoded,
    propose_job, try_local,
};
pub use super::raft::timing::followed_beat_ms;
pub use super::storage::change_feed::ChangeFeed;
pub use super::storage::spool::{SpoolStart, SpoolStore};

use super::lifecycle::node_identity::NodeIdentity;
use super::pki::cluster_key;
use super::pki::node_keys::NodeKeys;
use super::raft::wire;
use super::storage::data_dir::{DB, DataDir};
use super::storage::db::{LOG, NodeDb, key};

/// The contents of a stopped node's database.
#[derive(Clone, Debug, Default)]
pub struct StoppedNodeDump {
    /// The index of the last applied entry.
    pub applied: u64,
    pub tables: MemoryTables,
    /// The retained log: the encoded command at each index, or `None` for Raft's blank and membership entries.
    pub log: BTreeMap<u64, Option<Bytes>>,
}

/// Reads the whole database in the data directory `dir` into memory, without changing or locking it.
///
/// # Errors
/// When it cannot be opened, or holds what this version does not understand.
pub fn dump_stopped_node(dir: &Path) -> io::Result<StoppedNodeDump> {
    let store = NodeDb::open_read_only(&dir.join(DB))?;
    let applied = wire::decode_log_id("the id of the last applied log entry", store.meta(key::APPLIED)?)?
        .map_or(0, |id| id.index);

    let rows = store.view()?.raw_rows(&[], usize::MAX, usize::MAX)?;
    let mut tables = MemoryTables::default();
    for (mut row_key, value) in rows {
        let number = row_key.split_to(1);
        let table = Table::ALL.into_iter().find(|table| number[..] == [*table as u8]);
        let table = table.ok_or_else(|| wire::damaged("a table", format!("{number:?} is none")))?;
        tables.commit(std::iter::once((table, row_key, Some(value))));
    }

    let mut log = BTreeMap::new();
    let mut cursor = store.db().raw_iterator_cf(store.family(LOG)?);
    cursor.seek_to_first();
    while let Some(stored) = cursor.value() {
        let entry = wire::decode_entry(stored)?;
        let command = match entry.payload {
            EntryPayload::Normal(proposal) => Some(proposal.0),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        };
        log.insert(entry.log_id.index, command);
        cursor.next();
    }
    cursor.status().map_err(io::Error::other)?;

    Ok(StoppedNodeDump { applied, tables, log })
}

/// Gives the stopped node in `dir` a random cluster key, as if it had died as the leader between storing a key and
/// committing it.
///
/// # Errors
/// When the directory is in use, or cannot be read or written.
pub fn store_uncommitted_key(dir: &Path, generation: u64) -> anyhow::Result<()> {
    let directory = DataDir::lock(dir, false)?;
    let keys = NodeKeys::new(&NodeIdentity::load(&directory)?, directory)?;
    Ok(keys.add_cluster_key(generation, cluster_key::random()?)?)
}

/// A real node's Raft configuration, except for the entries between two snapshots and the entries kept in the log.
///
/// # Panics
/// When openraft refuses the node's own configuration.
pub fn raft_config(cluster_name: &str, snapshot_entries: u64, keep_entries: u64) -> openraft::Config {
    let tuning =
        super::raft::RaftTuning { snapshot_entries, keep_entries, ..super::raft::RaftTuning::default() };
    match tuning.config(cluster_name).validate() {
        Ok(config) => config,
        Err(error) => panic!("the node's configuration of Raft is refused: {error}"),
    }
}
