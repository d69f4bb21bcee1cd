//! The task that publishes this node's optional capabilities: Chromium and ping.
//!
//! Operators see them in `members`. Nodes without Chromium use them to find a peer that renders pages.
//! The planner ignores them.

use std::time::Duration;

use quire_cluster::Cluster;
use quire_coordinator::raft::deadlines::LONG_COMMIT_TIMEOUT;
use quire_coordinator::store::rows;
use quire_device::web::browser::Browser;
use quire_platform::advice;
use quire_proto::message;
use quire_proto::store::command::Kind;
use quire_proto::store::{Capabilities, UpdateMember};
use tokio_util::sync::CancellationToken;

use crate::doctor::{NO_PING_CAPABILITY, PING_CAPABILITY};

/// Chromium, for pages that need JavaScript.
pub(super) const CHROMIUM: &str = "chromium";

/// How often the node's own row is compared with what is installed.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Keeps the capabilities in this node's member row current until `stop` is cancelled.
pub(crate) async fn publish_capabilities(cluster: Cluster, stop: CancellationToken) -> anyhow::Result<()> {
    stop.run_until_cancelled(sync_member_row(&cluster)).await.unwrap_or(Ok(()))
}

async fn sync_member_row(cluster: &Cluster) -> anyhow::Result<()> {
    let mut has_warned = false;
    loop {
        let may_ping = quire_platform::ping::check_allowed().is_ok();
        let lacks_ping = !may_ping
            && cluster.settings().ok().flatten().is_some_and(|settings| settings.discovery.uses_ping());
        if lacks_ping && !has_warned {
            tracing::warn!("{}: {}", message::ping_not_allowed().text, advice::ALLOW_PING);
        }
        has_warned = lacks_ping;

        let names = capability_names(Browser::is_installed(), may_ping);
        let row = rows::member(&cluster.view(), cluster.me().id)?;
        if let Some(row) = row.filter(|row| row.capabilities != names) {
            let capabilities = Some(Capabilities { names });
            let update =
                Kind::UpdateMember(UpdateMember { id: row.id, capabilities, ..UpdateMember::default() });
            if let Err(error) = cluster.propose(update, LONG_COMMIT_TIMEOUT).await {
                tracing::debug!(%error, "this node's capabilities are not committed yet; retrying");
            }
        }

        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn capability_names(has_browser: bool, may_ping: bool) -> Vec<String> {
    let ping = if may_ping { PING_CAPABILITY } else { NO_PING_CAPABILITY };
    let names = [has_browser.then_some(CHROMIUM), Some(ping)];
    names.into_iter().flatten().map(str::to_owned).collect()
}
