//! An earlier day that was put back, as messages of others show it: to this node, where it votes alone, or to most others.
//!
//! Most voters together can lead from an earlier day on while whoever knows better is off. Raft would not notice when that one
//! comes back: it takes what the leader has through the last entry that was applied here for the same, unseen, and appends the
//! rest. Then there would be two histories in one log. So each message is looked at before Raft gets it. A snapshot would take
//! the place of all that is here, so its tables are looked at before they do.

use std::io;

use openraft::EntryPayload;
use openraft::async_runtime::watch::WatchReceiver;
use quire_coordinator::raft::{divergence, recover};
use quire_coordinator::store::rows;
use quire_proto::id::NodeId;
use tonic::Status;

use super::{AdmissionState, DIVERGED_MESSAGE, ROLLED_BACK_MESSAGE};
use crate::cluster::lifecycle::recover::last_applied;
use crate::cluster::raft::wire;
use crate::cluster::raft::{Entry, LogId, Proposal, Vote, entry_at, run_blocking, with_raft_state};
use crate::cluster::rpc::members::unavailable;
use crate::cluster::rpc::server::RaftService;
use crate::cluster::storage::db::{LiveTables, NodeDb, key};

/// Whether two entries are of two histories: in one, whoever comes later has no earlier leader.
fn ids_diverge(ours: &LogId, theirs: &LogId) -> bool {
    ours.index.cmp(&theirs.index) != ours.cmp(theirs)
}

fn command(entry: &Entry) -> Option<&Proposal> {
    match &entry.payload {
        EntryPayload::Normal(proposal) => Some(proposal),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}

/// Whether a leader's log, of which `entries` and the one `before` them are a part, is another one than the log in `store`,
/// of which everything through `applied` is committed.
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
    // Both logs may have had the same leader in the same term since. Its commands differ all the same, by their times.
    let mut both = entries.iter().filter(|entry| entry.log_id.index <= applied.index);
    let Some(theirs) = both.rfind(|entry| command(entry).is_some()) else { return Ok(false) };
    let ours = entry_at(store, theirs.log_id.index)?;
    Ok(ours.is_some_and(|ours| ours.log_id == theirs.log_id && command(&ours) != command(theirs)))
}

/// Whether a snapshot through `last`, which has arrived in the state family `active`, is of another history than the tables
/// in force.
fn snapshot_diverges(store: &NodeDb, last: Option<LogId>, active: usize) -> io::Result<bool> {
    let ours = store.view()?;
    let applied = wire::decode_log_id("the applied mark", ours.meta(key::APPLIED)?)?;
    // One that is behind is not installed, and may still know what was forgotten here.
    let ahead = |applied: &LogId| last.is_some_and(|last| last.index > applied.index);
    let Some(applied) = applied.filter(ahead) else { return Ok(false) };
    divergence::have_diverged(&ours, applied.index, &LiveTables { store, active }).map_err(io::Error::other)
}

impl RaftService {
    /// Refuses what the node `from` sends as the leader by `vote` if its log is not the one that was applied here: entries, and
    /// the one `before` them. This process ends then.
    pub(crate) async fn check_log_divergence(
        &self,
        (from, vote): (u64, Vote),
        before: Option<&LogId>,
        entries: &[Entry],
    ) -> Result<(), Status> {
        let Some(applied) = last_applied(&self.store).map_err(unavailable)? else { return Ok(()) };
        if !log_diverges(&self.store, &applied, before, entries).map_err(unavailable)? {
            return Ok(());
        }
        self.refuse_divergent_leader(from, vote).await
    }

    /// As [`Members::check_history`], of a snapshot that has arrived as the state family `number`: of the entries through `last`
    /// none may be left that could be compared.
    pub(crate) async fn check_snapshot_divergence(
        &self,
        (from, vote): (u64, Vote),
        last: Option<LogId>,
        number: u8,
    ) -> Result<(), Status> {
        let store = self.store.clone();
        if !run_blocking(move || snapshot_diverges(&store, last, usize::from(number)))
            .await
            .map_err(unavailable)?
        {
            return Ok(());
        }
        self.refuse_divergent_leader(from, vote).await
    }

    /// The node `from` sends another history than was applied here.
    async fn refuse_divergent_leader(&self, from: u64, vote: Vote) -> Result<(), Status> {
        let voted = with_raft_state(&self.raft, |state| *state.vote_ref()).await.map_err(unavailable)?;
        if vote < voted {
            // It does not lead any more, and what it has more than others never counted. Raft tells it so.
            return Ok(());
        }
        // Whoever is not admitted here ends itself: one of the two has to stay.
        if self.incarnations.is_connected(from) {
            self.fence_self(DIVERGED_MESSAGE);
        }
        Err(Status::unavailable("this node has applied other entries than the leader has"))
    }

    /// The log of a node that votes alone has every join. Who has a certificate of this cluster and is to be admitted
    /// by an entry that this log does not have yet was admitted by a later state of this very directory: it was put back
    /// to when it was alone, and nobody else can tell it so.
    pub(crate) fn check_own_rollback(&self, node: u64) -> Result<(), Status> {
        let view = self.store.view().map_err(unavailable)?;
        let metrics = self.raft.metrics().borrow_watched().clone();
        let alone = metrics.membership_config.membership().voter_ids().eq([self.me]);
        let last = metrics.last_log_index.unwrap_or(0);
        if !alone || rows::member(&view, NodeId(node)).map_err(unavailable)?.is_some() {
            return Ok(());
        }
        if node > last {
            self.fence_self(ROLLED_BACK_MESSAGE);
        }
        // Nor is anybody told that it was removed whom this directory never saw, unless its numbers go on behind a backup's.
        let knows =
            self.incarnations.was_ever_admitted(node).map_err(unavailable)? || last >= recover::next_base(0);
        if node > last || !knows {
            return Err(Status::unavailable(format!("node {node} is not known here")));
        }
        Ok(())
    }

    /// This process takes part no more, and ends.
    fn fence_self(&self, why: &str) {
        self.raft.runtime_config().elect(false);
        self.admission.send_replace(AdmissionState::Shut(why.to_owned()));
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use quire_coordinator::store::tables::Table;
    use rocksdb::WriteBatch;

    use super::*;
    use crate::cluster::raft::{LeaderId, index_key};
    use crate::cluster::storage::db::{LOG, META, STATE, state_key};

    fn entry(term: u64, index: u64, command: &'static str) -> Entry {
        let payload = match command {
            "" => EntryPayload::Blank,
            command => EntryPayload::Normal(Proposal(command.into())),
        };
        Entry { log_id: LogId { leader_id: LeaderId { term, node_id: 1 }, index }, payload }
    }

    #[test]
    fn a_leader_of_another_history_is_told_from_one_that_says_things_twice() {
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
        let differs = |sent: &[Entry]| {
            let (before, entries) = sent.split_first().unwrap();
            log_diverges(&store, &log[3].log_id, Some(&before.log_id), entries).unwrap()
        };
        assert!(!differs(&log) && !differs(&log[..2]) && !differs(&log[4..]));
        assert!(!differs(&[log[3].clone(), entry(3, 5, "x")]), "what was not committed may be another");
        assert!(differs(&[log[1].clone(), entry(3, 3, "x")]), "of a later leader, and before what is here");
        assert!(differs(&[entry(1, 4, "x")]), "in the place of what is here");
        assert!(differs(&[entry(1, 5, "x")]), "of an earlier leader, and behind what is here");
        let alike = [log[2].clone(), entry(2, 4, "x"), entry(2, 5, "y")];
        assert!(differs(&alike), "the same node led in the same term");
    }

    #[test]
    fn a_snapshot_of_another_history_is_known_by_its_claims_unless_it_is_behind() {
        let dir = tempfile::TempDir::new().unwrap();
        let store = NodeDb::open(dir.path()).unwrap();
        let claimed = |family: usize, index: u64| {
            let mut batch = WriteBatch::default();
            let key = state_key(Table::Past, &index.to_be_bytes());
            batch.put_cf(store.family(STATE[family]).unwrap(), key, [7; 8]);
            store.write(batch).unwrap();
        };
        let replaces = |through| snapshot_diverges(&store, Some(entry(2, through, "").log_id), 1).unwrap();
        claimed(1, 3);
        assert!(!replaces(9), "nothing was applied here");
        let mut batch = WriteBatch::default();
        let applied = wire::log_id(&entry(1, 5, "").log_id).encode_to_vec();
        batch.put_cf(store.family(META).unwrap(), key::APPLIED, applied);
        store.write(batch).unwrap();
        assert!(replaces(9) && !replaces(5));
        claimed(0, 3);
        claimed(1, 6);
        assert!(!replaces(9), "it goes on from here");
    }
}
