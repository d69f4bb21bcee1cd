//! The task that keeps this node's problems and the time of its backup in its member row.

use std::time::Duration;

use quire_coordinator::raft::deadlines::COMMIT_TIMEOUT;
use quire_coordinator::store::rows;
use quire_coordinator::version::VERSION_14;
use quire_proto::store::command::Kind;
use quire_proto::store::{Member, MemberCondition, UpdateMember};

use crate::{Cluster, clock};

/// Also the highest rate of the log entries that a changing problem causes.
const INTERVAL: Duration = Duration::from_secs(2);

impl Cluster {
    /// What a member reports about itself. This node's own report is current, even if it cannot be committed.
    pub fn condition_of(&self, member: &Member) -> MemberCondition {
        if member.id == self.me().id.0 {
            return self.health().own_condition(member, clock::monotonic_millis());
        }
        member.condition.clone().unwrap_or_default()
    }

    /// Runs until it is dropped.
    pub(super) async fn publish_condition(&self) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            if let Err(error) = self.store_condition().await {
                tracing::debug!(%error, "this node's problems are not stored yet");
            }
        }
    }

    async fn store_condition(&self) -> anyhow::Result<()> {
        let Some(member) = rows::member(&self.view(), self.me().id)? else { return Ok(()) };
        let current = self.condition_of(&member);
        if current == member.condition.unwrap_or_default()
            || rows::meta(&self.view())?.cluster_version < VERSION_14
        {
            return Ok(());
        }

        let update = UpdateMember { id: member.id, condition: Some(current), ..UpdateMember::default() };
        self.propose(Kind::UpdateMember(update), COMMIT_TIMEOUT).await?;
        Ok(())
    }
}
