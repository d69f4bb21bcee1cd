//! The waiting readings that a node takes over from the data directory that it has set aside.
//!
//! They are copied into the new database before it holds a node, and are committed under the former node's id and their old
//! numbers. The tables keep a node's highest numbers beyond its removal, so a reading that was committed before counts once.
//!
//! Invariant: they are committed before the node's own spool, which keeps each device's readings in order.

use std::io;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quire_coordinator::raft::deadlines::COMMIT_TIMEOUT;
use quire_coordinator::store::rows;
use quire_proto::id::NodeId;
use quire_proto::store::observation::What;
use quire_proto::store::{Observation, Record, command};
use rocksdb::WriteBatch;

use super::db::{META, NodeDb, NodeDbError, SPOOL, key};
use crate::raft::propose::propose;
use crate::raft::proposer::Proposer;

/// The prefix of their keys in [`META`]. The former node's id and the reading's number follow, in 8 bytes each.
const PREFIX: &[u8] = b"inherited/";

/// What the slowest link carries in a second.
const MAX_BATCH_BYTES: usize = 64 << 10;
/// Bounds the memory of a copy.
const MAX_WRITE_BYTES: usize = 4 << 20;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Calls `visit` with each row of a column family under `prefix`, until it returns false.
fn each_row(
    store: &NodeDb,
    family: &'static str,
    prefix: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, NodeDbError>,
) -> Result<(), NodeDbError> {
    let mut rows = store.db().raw_iterator_cf(store.family(family)?);
    rows.seek(prefix);
    while let Some((key, value)) = rows.item().filter(|(key, _)| key.starts_with(prefix)) {
        if !visit(key, value)? {
            return Ok(());
        }
        rows.next();
    }
    rows.status().map_err(|reason| NodeDbError::new("walk the waiting readings", reason))
}

/// Copies the waiting readings of the database at `former` into `store`, if both are of the cluster with this id in
/// hexadecimal. Blocks on the disk.
pub(crate) fn copy(former: &Path, store: &NodeDb, cluster_id: &str) -> Result<(), NodeDbError> {
    let former = NodeDb::open_read_only(former)?;
    let owner = String::from_utf8_lossy(&former.meta(key::OWNER)?.unwrap_or_default()).into_owned();
    let node =
        owner.strip_prefix(&format!("cluster {cluster_id} node ")).and_then(|rest| rest.split(' ').next());
    let Some(node) = node.and_then(|id| id.parse::<u64>().ok()) else { return Ok(()) };

    let family = store.family(META)?;
    let mut batch = WriteBatch::default();
    let mut put = |key: &[u8], value: &[u8]| {
        batch.put_cf(family, key, value);
        if batch.size_in_bytes() >= MAX_WRITE_BYTES {
            store.write(std::mem::take(&mut batch))?;
        }
        Ok(true)
    };

    let inherited = each_row(&former, META, PREFIX, &mut put);
    let spooled = each_row(&former, SPOOL, &[], |number, value| {
        // Other observations report on work that the former node no longer has.
        let is_reading = Observation::decode(value).is_ok_and(|it| matches!(it.what, Some(What::Reading(_))));
        if is_reading { put(&[PREFIX, &node.to_be_bytes(), number].concat(), value) } else { Ok(true) }
    });

    // What precedes a damaged block is kept.
    store.write_synced(batch)?;
    inherited.and(spooled)
}

/// The oldest readings of one former node, with the batch that deletes them.
fn next_record(store: &NodeDb) -> Result<Option<(Record, WriteBatch)>, NodeDbError> {
    let family = store.family(META)?;
    let mut record = Record::default();
    let mut deletion = WriteBatch::default();
    let mut bytes = 0;

    each_row(store, META, PREFIX, |key, value| {
        let node = key[PREFIX.len()..].first_chunk().map_or(0, |id| u64::from_be_bytes(*id));
        if !record.observations.is_empty() && (node != record.node || bytes + value.len() > MAX_BATCH_BYTES) {
            return Ok(false);
        }

        record.node = node;
        record.observations.push(Bytes::copy_from_slice(value));
        deletion.delete_cf(family, key);
        bytes += value.len();
        Ok(true)
    })?;
    Ok((!record.observations.is_empty()).then_some((record, deletion)))
}

pub(super) fn has_any(store: &NodeDb) -> Result<bool, NodeDbError> {
    Ok(next_record(store)?.is_some())
}

/// Commits them all. The tables must have reached this node's join.
pub(crate) async fn commit_all(proposer: &Proposer) -> io::Result<()> {
    let store = &proposer.store;
    let mut committed = 0;

    while let Some((mut record, deletion)) = next_record(store)? {
        // The former directory was a clone. Without a run, its numbers would make the original's readings look like repeats.
        let is_in_use =
            rows::member(&store.view()?, NodeId(record.node)).map_err(io::Error::other)?.is_some();
        if is_in_use {
            record
                .observations
                .retain(|encoded| Observation::decode(encoded.clone()).is_ok_and(|it| it.run != 0));
        }

        if !record.observations.is_empty() {
            let count = record.observations.len();
            if let Err(error) = propose(proposer, command::Kind::Record(record), COMMIT_TIMEOUT).await {
                tracing::debug!(%error, "the former node's readings wait");
                tokio::time::sleep(RETRY_INTERVAL).await;
                continue;
            }
            committed += count;
        }
        store.write(deletion)?;
    }

    if committed > 0 {
        tracing::info!(readings = committed, "delivered the readings that waited in this node's former data");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::spool::Spool;

    fn open_as(path: &Path, owner: &str) -> NodeDb {
        let store = NodeDb::open(path).unwrap();
        store.db().put_cf(store.family(META).unwrap(), key::OWNER, owner).unwrap();
        store
    }

    fn spool_reading_and_silence(store: &NodeDb) -> Spool {
        let spool = Spool::open(store, NodeId(1), 9).unwrap();
        let reading = Observation { what: Some(What::Reading(Bytes::new())), ..Observation::default() };
        spool.append_all(vec![Observation::default(), reading]).unwrap();
        spool
    }

    #[test]
    fn waiting_readings_keep_their_node_and_number_through_two_joins_and_precede_the_spool() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = |name: &str| dir.path().join(name);
        spool_reading_and_silence(&open_as(&path("first"), "cluster c1 node 7 incarnation a"));

        let second = open_as(&path("second"), "cluster c1 node 20 incarnation b");
        copy(&path("first"), &second, "c1").unwrap();
        let spool = spool_reading_and_silence(&second);
        assert_eq!(spool.head(), None);
        spool.end_hold();
        assert_eq!(spool.head(), Some(1));
        drop((spool, second));

        let third = NodeDb::open(&path("third")).unwrap();
        copy(&path("second"), &third, "c2").unwrap();
        assert!(!has_any(&third).unwrap(), "they are of another cluster");

        copy(&path("second"), &third, "c1").unwrap();
        for node in [7, 20] {
            let (record, deletion) = next_record(&third).unwrap().unwrap();
            let numbers = record.observations.into_iter().map(|it| Observation::decode(it).unwrap().seq);
            assert_eq!((record.node, Vec::from_iter(numbers)), (node, vec![2]));
            third.write(deletion).unwrap();
        }
        assert!(!has_any(&third).unwrap());
    }
}
