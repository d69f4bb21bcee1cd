//! The move to a new address of the Web Admin.
//!
//! While a move is pending, each attempt tries the new address first, and a stream to the old one probes it.

use std::time::Duration;

use quire_cluster::Cluster;
use quire_cluster::net::route;
use quire_cluster::tls::Connector;
use quire_coordinator::store::rows;
use quire_coordinator::upstream::resume;
use quire_proto::store::update_upstream::What as Update;
use tokio::time::Instant;

use super::POLL_INTERVAL;

/// Interval between probes of a new address that has not worked yet.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);

/// The address of a pending move.
pub(super) fn pending(cluster: &Cluster) -> Option<String> {
    resume::row(&cluster.view()).ok().map(|row| row.next_url).filter(|url| !url.is_empty())
}

/// Completes the move, if the address at which the Web Admin has just welcomed the site is the new one.
pub(super) async fn handle_welcome(cluster: &Cluster, url: &str) -> anyhow::Result<()> {
    if pending(cluster).is_some_and(|next| next == url) {
        super::resume::commit(cluster, Update::MovedTo(url.to_owned())).await?;
        tracing::info!(url, "the Web Admin has a new address");
    }
    Ok(())
}

/// Whether the cluster reports to this address.
pub(super) fn is_in_use(cluster: &Cluster, url: &str) -> bool {
    rows::meta(&cluster.view()).is_ok_and(|meta| meta.upstream.is_some_and(|enroll| enroll.url == url))
}

/// Returns when the stream to `url` should be reopened: a move has begun or was cancelled, or the pinned CA's server
/// answers at the new address. `next` is the move that was pending at the start of this attempt.
pub(super) async fn wait_for_change(cluster: &Cluster, connector: &Connector, url: &str, next: Option<&str>) {
    let next = next.filter(|next| *next != url);
    let mut probed_at = Instant::now();

    while pending(cluster).as_deref().filter(|current| *current != url) == next {
        if let Some(next) = next
            && probed_at.elapsed() >= PROBE_INTERVAL
        {
            if let Ok(proxy) = cluster.upstream_proxy()
                && route::open(next, connector, proxy.as_ref()).await.is_ok()
            {
                return;
            }
            probed_at = Instant::now();
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
