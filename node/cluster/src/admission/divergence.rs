//! Detection of log divergence after the only voter, or a majority of the voters, was restored from an old
//! disk image.
//!
//! Invariant: no log holds two histories. A restored majority can elect a leader and carry on while the node
//! with the newer state is off. Raft would not notice when that node returns: it assumes that the leader's
//! entries match through the last one applied locally, and appends the rest. So each append request is
//! compared with the local log before Raft gets it, and a node that has applied other entries stops. If the
//! leader had written less since the rollback than it lost, its introduction would be refused instead.
//!
//! If the new log has grown so long that the node gets a snapshot, no entries are left to compare. The claims
//! in the snapshot's tables are then checked before they replace the local ones
//! (`quire_coordinator::raft::divergence`).
//!
//! A sole voter has no peer to confirm its directory, but its log holds every join. A caller with a
//! certificate of this cluster whose join lies beyond the end of that log shows that the directory was rolled
//! back.

use std::io;

use openraft::EntryPayload;
use openraft::async_runtime::watch::WatchReceiver;
use quire_coordinator::raft::divergence;
use quire_coordinator::raft::introduction::{StrangerVerdict, judge_stranger};
use quire_coordinator::store::rows;
use quire_proto::id::NodeId;
use tonic::Status;

use super::{AdmissionState, DIVERGED_MESSAGE, ROLLED_BACK_MESSAGE};
use crate::lifecycle::recover::last_applied;
use crate::raft::wire;
use crate::raft::{Entry, LogId, Proposal, Vote, entry_at, run_blocking, with_raft_state};
use crate::rpc::members::unavailable;
use crate::rpc::server::RaftService;
use crate::storage::db::{LiveTables, NodeDb, key};

/// Whether two entries belong to different histories. Within one history, a later entry never has an earlier
/// leader.
fn ids_diverge(ours: &LogId, theirs: &LogId) -> bool {
    ours.index.cmp(&theirs.index) != ours.cmp(theirs)
}

fn proposal_of(entry: &Entry) -> Option<&Proposal> {
    match &entry.payload {
        EntryPayload::Normal(proposal) => Some(proposal),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}

/// Whether the leader's log differs from the log in `store`, which is committed through `applied`. `entries` are a
/// part of the leader's log, and `before` is the entry that precedes them.
fn log_diverges(
    store: &NodeDb,
    applied: &LogId,
    before: Option<&LogId>,
    entries: &[Entry],
) -> io::Result<bool> {
    let mut ids = before.into_iter().chain(entries.iter().map(|entry| &entry.log_id));
    if ids.any(|id| ids_diverge(applied, id)) {
        return Ok(true);
    }

    // Both histories may have had the same leader in the same term, and so the same log ids. Their commands still
    // differ, because of their timestamps.
    let mut overlapping = entries.iter().filter(|entry| entry.log_id.index <= applied.index);
    let Some(theirs) = overlapping.rfind(|entry| proposal_of(entry).is_some()) else { return Ok(false) };
    let ours = entry_at(store, theirs.log_id.index)?;
    Ok(ours.is_some_and(|ours| ours.log_id == theirs.log_id && proposal_of(&ours) != proposal_of(theirs)))
}

/// Whether a snapshot through `last`, staged in the state family `active`, has another history than the
/// tables in use.
fn snapshot_diverges(store: &NodeDb, last: Option<LogId>, active: usize) -> io::Result<bool> {
    let ours = store.view()?;
    let applied = wire::decode_log_id("the id of the last applied log entry", ours.meta(key::APPLIED)?)?;
    let Some(applied) = applied else { return Ok(false) };
    let Some(last) = last else { return Ok(false) };

    // A snapshot that is not ahead is not installed, but must be checked too: Raft acknowledges it, and the leader then
    // sends the entries that follow it.
    let theirs = LiveTables { store, active };
    let diverged = if last.index > applied.index {
        divergence::have_diverged(&ours, applied.index, &theirs)
    } else {
        divergence::have_diverged(&theirs, last.index, &ours)
    };
    diverged.map_err(io::Error::other)
}

impl RaftService {
    /// Refuses a request of the leader `from` if its `entries`, or the entry `before` them, contradict what
    /// was applied here. This process then stops.
    pub(crate) async fn check_log_divergence(
        &self,
        from: u64,
        vote: Vote,
        before: Option<&LogId>,
        entries: &[Entry],
    ) -> Result<(), Status> {
        let Some(applied) = last_applied(&self.store).map_err(unavailable)? else { return Ok(()) };
        if !log_diverges(&self.store, &applied, before, entries).map_err(unavailable)? {
            return Ok(());
        }

        self.refuse_divergent_leader(from, vote).await
    }

    /// Like [`RaftService::check_log_divergence`], for a snapshot that is staged in the state family `family`. This
    /// check is needed because the log may have no entries left to compare.
    pub(crate) async fn check_snapshot_divergence(
        &self,
        from: u64,
        vote: Vote,
        last: Option<LogId>,
        family: u8,
    ) -> Result<(), Status> {
        let store = self.store.clone();
        let diverges = run_blocking(move || snapshot_diverges(&store, last, usize::from(family))).await;
        if !diverges.map_err(unavailable)? {
            return Ok(());
        }

        self.refuse_divergent_leader(from, vote).await
    }

    /// Handles a node `from` that sends another history than the one applied here.
    async fn refuse_divergent_leader(&self, from: u64, vote: Vote) -> Result<(), Status> {
        let own_vote = with_raft_state(&self.raft, |state| *state.vote_ref()).await.map_err(unavailable)?;
        if vote < own_vote {
            // The sender no longer leads, so its extra entries were never committed. Raft's reply tells it that.
            return Ok(());
        }

        // A sole voter that was rolled back must not take a node away from a working majority.
        let status = self.status.borrow().clone();
        let has_other_majority =
            status.quorum && status.voters.len() > 1 && status.leader != Some(NodeId(from));

        // A leader that this node has not admitted stops itself. This node must not stop as well.
        if self.incarnations.is_connected(from) && !has_other_majority {
            self.fence_self(DIVERGED_MESSAGE);
        }
        Err(Status::unavailable("this node's log has diverged from the leader's"))
    }

    /// Detects the rollback of a sole voter, whose log holds every join. If a caller has a certificate of
    /// this cluster but its join entry lies beyond this log, a later state of this directory admitted it. So
    /// the directory was restored to a time when the node was alone, which no other node can report.
    pub(crate) fn check_own_rollback(&self, node: u64) -> Result<(), Status> {
        let view = self.store.view().map_err(unavailable)?;
        let metrics = self.raft.metrics().borrow_watched().clone();
        let is_sole_voter = metrics.membership_config.membership().voter_ids().eq([self.me]);
        let last_index = metrics.last_log_index.unwrap_or(0);

        if !is_sole_voter || rows::member(&view, NodeId(node)).map_err(unavailable)?.is_some() {
            return Ok(());
        }

        let was_ever_admitted = self.incarnations.was_ever_admitted(node).map_err(unavailable)?;
        match judge_stranger(node, was_ever_admitted, last_index) {
            StrangerVerdict::Removed => return Ok(()),
            StrangerVerdict::OwnRollback => self.fence_self(ROLLED_BACK_MESSAGE),
            StrangerVerdict::Unknown => {}
        }
        Err(Status::unavailable(format!("node {node} is not known here")))
    }

    /// Withdraws this process from Raft for good, which ends it.
    fn fence_self(&self, why: &str) {
        self.raft.runtime_config().elect(false);
        self.admission.send_replace(AdmissionState::Refused(why.to_owned()));
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use quire_coordinator::store::tables::Table;
    use rocksdb::WriteBatch;

    use super::*;
    use crate::raft::{LeaderId, index_key};
    use crate::storage::db::{LOG, META, STATE, state_key};

    fn entry(term: u64, index: u64, command: &'static str) -> Entry {
        let payload = match command {
            "" => EntryPayload::Blank,
            command => EntryPayload::Normal(Proposal(command.into())),
        };
        Entry { log_id: LogId { leader_id: LeaderId { term, node_id: 1 }, index }, payload }
    }

    #[test]
    fn raft_entries_of_another_history_count_as_divergent_but_repeated_entries_do_not() {
        let dir = tempfile::TempDir::new().unwrap();
        let store = NodeDb::open(dir.path()).unwrap();
        let log =
            [entry(1, 1, ""), entry(1, 2, "a"), entry(2, 3, ""), entry(2, 4, "b"), entry(2, 5, "not yet")];
        let mut batch = WriteBatch::default();
        for entry in &log {
            let stored = wire::entry(entry).encode_to_vec();
            batch.put_cf(store.family(LOG).unwrap(), index_key(entry.log_id.index), stored);
        }
        store.write(batch).unwrap();

        let diverges = |sent: &[Entry]| {
            let (before, entries) = sent.split_first().unwrap();
            log_diverges(&store, &log[3].log_id, Some(&before.log_id), entries).unwrap()
        };

        assert!(!diverges(&log) && !diverges(&log[..2]) && !diverges(&log[4..]));
        assert!(!diverges(&[log[3].clone(), entry(3, 5, "x")]), "an uncommitted entry may be replaced");
        assert!(diverges(&[log[1].clone(), entry(3, 3, "x")]), "a later term at an earlier index");
        assert!(diverges(&[entry(1, 4, "x")]), "another term at the applied index");
        assert!(diverges(&[entry(1, 5, "x")]), "an earlier term at a later index");

        let same_ids = [log[2].clone(), entry(2, 4, "x"), entry(2, 5, "y")];
        assert!(diverges(&same_ids), "the same node led in the same term");
    }

    #[test]
    fn raft_snapshot_is_divergent_if_it_has_a_leader_claim_that_the_applied_log_lacks() {
        let dir = tempfile::TempDir::new().unwrap();
        let store = NodeDb::open(dir.path()).unwrap();
        let store_claim = |family: usize, index: u64| {
            let mut batch = WriteBatch::default();
            let key = state_key(Table::Past, &index.to_be_bytes());
            batch.put_cf(store.family(STATE[family]).unwrap(), key, [7; 8]);
            store.write(batch).unwrap();
        };
        let diverges = |through| snapshot_diverges(&store, Some(entry(2, through, "").log_id), 1).unwrap();

        store_claim(1, 3);
        assert!(!diverges(9), "nothing was applied here");

        let mut batch = WriteBatch::default();
        let applied = wire::log_id(&entry(1, 5, "").log_id).encode_to_vec();
        batch.put_cf(store.family(META).unwrap(), key::APPLIED, applied);
        store.write(batch).unwrap();
        assert!(diverges(9) && !diverges(5));

        store_claim(0, 3);
        store_claim(1, 6);
        assert!(!diverges(9), "the snapshot continues the local history");
    }

    #[test]
    fn raft_snapshot_of_another_history_is_detected_as_divergent_wherever_it_ends() {
        let dir = tempfile::TempDir::new().unwrap();
        let store = NodeDb::open(dir.path()).unwrap();
        let log_id = |index| LogId { leader_id: LeaderId { term: 3, node_id: 1 }, index };
        let store_claim = |family: usize, index: u64, at_ms: u64| {
            let key = state_key(Table::Past, &index.to_be_bytes());
            store.db().put_cf(store.family(STATE[family]).unwrap(), key, at_ms.to_be_bytes()).unwrap();
        };
        let diverges = |last| snapshot_diverges(&store, Some(log_id(last)), 1).unwrap();
        store
            .db()
            .put_cf(store.family(META).unwrap(), key::APPLIED, wire::log_id(&log_id(20)).encode_to_vec())
            .unwrap();

        store_claim(0, 10, 1_000);
        store_claim(1, 10, 1_000);
        store_claim(0, 18, 2_000);
        assert!(!diverges(15), "it ends before the second claim");

        store_claim(1, 18, 2_000);
        assert_eq!([19, 20, 21].map(diverges), [false; 3]);

        store_claim(1, 18, 3_000);
        assert_eq!([19, 20, 21].map(diverges), [true; 3]);
    }
}
