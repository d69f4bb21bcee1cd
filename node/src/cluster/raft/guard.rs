//! Guards against two races of openraft 0.10.0-alpha.37, which 0.10.2 fixes.
//!
//! 1. A former leader's replication stream can pair its old vote with the commit of a later leadership. The follower would then
//!    apply entries that were overwritten. A leader only ever commits entries of its own, so such a commit names a later leader
//!    than the vote does. Sender and receiver both drop it, because the other may run an earlier release.
//! 2. While an accepted snapshot waits in openraft's command queue, log entries below it can be applied, though they are about
//!    to be deleted. A snapshot is therefore passed on only when that queue is empty.

use std::sync::Arc;

use openraft::errors::{Fatal, RaftError};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse};
use openraft::storage::RaftStateMachine;
use openraft::type_config::TypeConfigExt as _;
use openraft::type_config::alias::{SnapshotOf, VoteOf};
use openraft::{Raft, RaftTypeConfig};
use tokio::sync::RwLock;

use super::LeaderId;

/// The type configurations of the node and of the simulation.
pub trait GuardedTypes: RaftTypeConfig<LeaderId = LeaderId, Vote = openraft::Vote<LeaderId>> {}

impl<C: RaftTypeConfig<LeaderId = LeaderId, Vote = openraft::Vote<LeaderId>>> GuardedTypes for C {}

/// Removes a commit that the request's leader cannot have made. A later request carries the right one.
pub fn drop_later_commit<C: GuardedTypes>(rpc: &mut AppendEntriesRequest<C>) {
    rpc.leader_commit.take_if(|commit| commit.leader_id > rpc.vote.leader_id);
}

/// The only way in which a leader's entries and snapshots reach Raft.
#[derive(Clone, Debug, Default)]
pub struct ReplicationGuard(Arc<RwLock<()>>);

impl ReplicationGuard {
    /// Passes entries or a heartbeat on.
    ///
    /// # Errors
    /// When Raft has stopped.
    pub async fn append<C: GuardedTypes, SM: RaftStateMachine<C>>(
        &self,
        raft: &Raft<C, SM>,
        mut rpc: AppendEntriesRequest<C>,
    ) -> Result<AppendEntriesResponse<C>, RaftError<C>> {
        drop_later_commit(&mut rpc);
        let _no_snapshot = self.0.read().await;
        raft.append_entries(rpc).await
    }

    /// Passes a snapshot on.
    ///
    /// # Errors
    /// When Raft has stopped.
    pub async fn install<C: GuardedTypes, SM: RaftStateMachine<C>>(
        &self,
        raft: &Raft<C, SM>,
        vote: VoteOf<C>,
        snapshot: SnapshotOf<C, SM::SnapshotData>,
    ) -> Result<SnapshotResponse<C>, RaftError<C>> {
        let (exclusive, raft) = (Arc::clone(&self.0).write_owned().await, raft.clone());
        // Raft answers this heartbeat after all earlier commands, also those of cancelled requests. As a follower it then queues
        // none that waits, and if its vote changes it refuses the snapshot.
        raft.append_entries(AppendEntriesRequest {
            vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        })
        .await?;
        // A task keeps the lock if the leader cancels the call.
        let installing = C::spawn(async move {
            let _exclusive = exclusive;
            raft.install_full_snapshot(vote, snapshot).await
        });
        installing.await.unwrap_or(Err(Fatal::Stopped)).map_err(RaftError::Fatal)
    }
}
