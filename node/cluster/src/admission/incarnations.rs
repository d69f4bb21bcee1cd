//! The last known state of each peer, used to detect a rolled-back or cloned data directory.
//!
//! For each peer, a node stores the start count of its directory, the session id of that process, and the log
//! index that it had acknowledged. The records are in the node's own database, so they survive restarts of
//! both. A process is admitted only if its directory is at least as new, and no other process of that node is
//! connected.
//!
//! Only voters remember introductions; a learner remembers only those of a sole voter. A learner is not
//! connected to every node, so it could not tell a clone from the original (see `should_remember`).
//!
//! Invariant: a stored number never decreases, and the records are not part of the replicated tables.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message;
use quire_coordinator::raft::introduction::check_introduction;
use quire_proto::cluster::attend_reply::Verdict;
use quire_proto::cluster::{AttendReply, AttendRequest, Seen};
use rocksdb::WriteBatch;
use tokio::sync::broadcast;

use crate::raft::wire;
use crate::raft::{RaftPeer, entry_at};
use crate::storage::db::{META, NodeDb, NodeDbError, key};

/// Shared by the RPC server, which checks introductions, and the liveness client, which records
/// acknowledgements.
#[derive(Clone)]
pub(crate) struct IncarnationTable {
    store: NodeDb,
    connected: Arc<Mutex<BTreeMap<u64, ConnectedProcess>>>,
    /// Announces each node of which a second process has asked for admission.
    duplicates: broadcast::Sender<u64>,
}

/// A peer's process that has at least one stream open.
struct ConnectedProcess {
    introduction: AttendRequest,
    streams: usize,
}

/// Held for an admitted stream. While it exists, no other process of that node is admitted.
pub(crate) struct AdmittedStreamGuard {
    table: IncarnationTable,
    node: u64,
}

impl AdmittedStreamGuard {
    /// Waits until another process of this node is refused because of this stream.
    pub(crate) async fn contested(&self) {
        let mut duplicates = self.table.duplicates.subscribe();
        // The other process asks again, so a missed message does no harm.
        while duplicates.recv().await != Ok(self.node) {}
    }
}

impl Drop for AdmittedStreamGuard {
    fn drop(&mut self) {
        let mut connected = self.table.connected.lock();
        if let Some(process) = connected.get_mut(&self.node) {
            process.streams = process.streams.saturating_sub(1);
            if process.streams == 0 {
                connected.remove(&self.node);
            }
        }
    }
}

fn key_of(node: u64) -> Vec<u8> {
    [key::SEEN, node.to_be_bytes().as_slice()].concat()
}

impl IncarnationTable {
    pub(crate) fn new(store: NodeDb) -> Self {
        IncarnationTable { store, connected: Arc::default(), duplicates: broadcast::Sender::new(16) }
    }

    /// The stored record of a node.
    pub(crate) fn last_seen(&self, node: u64) -> std::io::Result<Seen> {
        match self.store.meta(&key_of(node))? {
            Some(stored) => wire::decode("the stored record of another node", &stored),
            None => Ok(Seen::default()),
        }
    }

    /// Whether a process of that node has a stream open.
    pub(crate) fn is_connected(&self, node: u64) -> bool {
        self.connected.lock().contains_key(&node)
    }

    /// The nodes with an open stream, at the addresses that they reported.
    pub(crate) fn connected_peers(&self) -> BTreeMap<u64, RaftPeer> {
        let peer = |introduction: &AttendRequest| RaftPeer {
            address: introduction.address.clone(),
            incarnation: introduction.incarnation.clone(),
        };
        let connected = self.connected.lock();
        connected.iter().map(|(node, process)| (*node, peer(&process.introduction))).collect()
    }

    /// Whether a process of that node was ever admitted here.
    pub(crate) fn was_ever_admitted(&self, node: u64) -> std::io::Result<bool> {
        Ok(self.store.meta(&key_of(node))?.is_some())
    }

    fn put(&self, batch: &mut WriteBatch, node: u64, seen: &Seen) -> Result<(), NodeDbError> {
        batch.put_cf(self.store.family(META)?, key_of(node), seen.encode_to_vec());
        Ok(())
    }

    /// Checks an introduction. An admitted process counts as connected while it holds the guard. For
    /// `remember`, see `should_remember`.
    pub(crate) fn admit(
        &self,
        node: u64,
        request: &AttendRequest,
        remember: bool,
    ) -> std::io::Result<Result<AdmittedStreamGuard, Box<AttendReply>>> {
        let mut connected = self.connected.lock();
        let connected_session = connected.get(&node).map(|process| &process.introduction.session);

        match check_introduction(connected_session, &self.last_seen(node)?, request) {
            Err(refusal) => {
                if refusal.verdict() == Verdict::Duplicate {
                    let _ = self.duplicates.send(node);
                }
                return Ok(Err(refusal));
            }
            Ok(Some(seen)) if remember => {
                let mut batch = WriteBatch::default();
                self.put(&mut batch, node, &seen)?;
                self.store.write(batch)?;
            }
            Ok(_) => {}
        }

        let process = connected
            .entry(node)
            .or_insert_with(|| ConnectedProcess { introduction: request.clone(), streams: 0 });
        process.streams += 1;
        Ok(Ok(AdmittedStreamGuard { table: self.clone(), node }))
    }

    /// Records the committed index that each node has acknowledged.
    pub(crate) fn record_acked(&self, acked: impl IntoIterator<Item = (u64, u64)>) -> std::io::Result<()> {
        let _one_writer = self.connected.lock();

        let mut batch = WriteBatch::default();
        for (node, acked) in acked {
            let mut seen = self.last_seen(node)?;
            if seen.acked < acked {
                // If the local log lacks the entry so far, the stored term of an earlier entry stays.
                let term = entry_at(&self.store, acked)?.map_or(0, |entry| entry.log_id.leader_id.term);
                seen.acked = acked;
                seen.term = seen.term.max(term);
                self.put(&mut batch, node, &seen)?;
            }
        }

        if !batch.is_empty() {
            self.store.write(batch)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quire_coordinator::raft::introduction::{LogPosition, reply_counts};
    use quire_proto::cluster::entry::Payload;
    use quire_proto::cluster::{Entry, LogId};

    use super::*;
    use crate::raft::index_key;
    use crate::storage::db::LOG;

    fn log_end(term: u64, index: u64) -> LogPosition {
        LogPosition { term, index }
    }

    fn introduction(session: u8, boot: u64, last: u64) -> AttendRequest {
        AttendRequest { session: vec![session; 16].into(), boot, last, ..AttendRequest::default() }
    }

    #[test]
    fn peer_admission_refuses_a_rolled_back_data_directory_and_a_second_process() {
        let dir = tempfile::TempDir::new().unwrap();
        let table = IncarnationTable::new(NodeDb::open(dir.path()).unwrap());
        let verdict = |request: AttendRequest| {
            table.admit(2, &request, true).unwrap().err().map(|refusal| (refusal.verdict(), refusal.acked))
        };

        let first_stream =
            table.admit(2, &introduction(1, 5, 100), true).unwrap().unwrap_or_else(|_| panic!("refused"));
        let second_stream =
            table.admit(2, &introduction(1, 5, 100), true).unwrap().unwrap_or_else(|_| panic!("refused"));
        table.record_acked([(2, 180), (3, 7)]).unwrap();
        table.record_acked([(2, 170)]).unwrap();

        drop(first_stream);
        assert_eq!(
            verdict(introduction(2, 6, 200)),
            Some((Verdict::Duplicate, 0)),
            "one stream is still open"
        );

        drop(second_stream);
        assert_eq!(verdict(introduction(2, 6, 179)), Some((Verdict::Older, 180)), "it acknowledged 180");
        let stale_start = Some((Verdict::Older, u64::MAX));
        assert_eq!(verdict(introduction(2, 5, 200)), stale_start, "another process had that start");

        assert_eq!(verdict(introduction(2, 6, 180)), None);
        assert_eq!(verdict(introduction(2, 6, 180)), None, "the same process once more");
        assert_eq!(
            verdict(introduction(2, 6, 170)),
            Some((Verdict::Older, 180)),
            "rolled back with its memory"
        );
        assert_eq!(verdict(introduction(1, 5, 200)), stale_start, "the first came back after the second");

        assert!(table.admit(4, &introduction(1, 1, 0), true).unwrap().is_ok(), "an unknown node is new");
    }

    #[test]
    fn peer_admission_ignores_an_outdated_refusal_and_a_welcome_from_a_rolled_back_node() {
        let seen = Seen { acked: 100, ..Seen::default() };
        let reply = |verdict: Verdict, acked, last: Option<u64>| AttendReply {
            verdict: verdict.into(),
            acked,
            last: last.map(|index| LogId { index, ..LogId::default() }),
            ..AttendReply::default()
        };

        assert!(reply_counts(&reply(Verdict::Older, 180, None), log_end(1, 179), &seen));
        assert!(
            !reply_counts(&reply(Verdict::Older, 180, None), log_end(1, 180), &seen),
            "it grew since it asked"
        );

        assert!(reply_counts(&reply(Verdict::Welcome, 0, Some(100)), log_end(0, 0), &seen));
        assert!(!reply_counts(&reply(Verdict::Welcome, 0, Some(99)), log_end(0, 0), &seen));
        assert!(
            reply_counts(&reply(Verdict::Welcome, 0, None), log_end(0, 0), &seen),
            "a repeated welcome, sent because a member moved"
        );
    }

    #[test]
    fn peer_with_a_longer_raft_log_ending_in_an_earlier_term_counts_as_rolled_back() {
        let dir = tempfile::TempDir::new().unwrap();
        let store = NodeDb::open(dir.path()).unwrap();
        let id = LogId { term: 3, node: 1, index: 100 };
        let entry = Entry { id: Some(id), payload: Some(Payload::Blank(true)) };
        let mut batch = WriteBatch::default();
        batch.put_cf(store.family(LOG).unwrap(), index_key(100), entry.encode_to_vec());
        store.write(batch).unwrap();

        let table = IncarnationTable::new(store);
        table.record_acked([(2, 100)]).unwrap();
        let seen = table.last_seen(2).unwrap();

        // The leader of term 2 was cut off and wrote entries through 200. The cluster discarded them, but this copy of
        // its directory still has them.
        let check =
            |term, last| check_introduction(None, &seen, &AttendRequest { term, ..introduction(1, 1, last) });
        let refusal = check(2, 200).unwrap_err();
        assert_eq!((refusal.verdict(), refusal.acked, refusal.term), (Verdict::Older, 100, 3));
        assert!(
            reply_counts(&refusal, log_end(2, 200), &seen) && !reply_counts(&refusal, log_end(3, 100), &seen)
        );

        for (term, last) in [(3, 100), (4, 101), (0, 100)] {
            assert!(check(term, last).is_ok(), "{term}, {last}");
        }

        let welcome = |term| AttendReply { last: Some(LogId { term, ..id }), ..AttendReply::default() };
        assert!(
            reply_counts(&welcome(3), log_end(0, 0), &seen)
                && !reply_counts(&welcome(2), log_end(0, 0), &seen)
        );
    }
}
