//! This node's part in an update of the site (`quire_coordinator::update`).
//!
//! `install` follows the replicated row, and talks to `quire-updater`. `download` fetches the files, and `health` makes
//! the checks before and after an installation. An error here never stops the node.
//!
//! The state is in the log and in the updater's files, so either release can continue.
//!
//! Invariant: publisher keys come only from the updater's policy on this machine, which the node cannot write.

mod download;
mod health;
mod install;

use std::path::PathBuf;
use std::time::Duration;

use quire_cluster::{Cluster, ReleaseCache, clock};
use quire_coordinator::raft::deadlines::LONG_COMMIT_TIMEOUT;
use quire_coordinator::store::tables::TableError;
use quire_coordinator::update::UpdateView;
use quire_proto::store::command::Kind;
use quire_proto::store::self_update::What;
use quire_proto::store::{SelfUpdate, UpdateManifest};
use quire_proto::upstream::ReportedUpdate;
use quire_release::SignedManifest;
use tokio_util::sync::CancellationToken;

pub(crate) use download::ChunkQueue;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Takes part in updates until `stop` is cancelled.
pub(crate) async fn run(
    cluster: Cluster,
    data_dir: PathBuf,
    chunks: ChunkQueue,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let downloader = download::Downloader::new(cluster.clone(), ReleaseCache::of(&data_dir), chunks);
    let installer = install::Installer::new(cluster, &data_dir)?;
    stop.run_until_cancelled(futures::future::join(downloader.run(), installer.run())).await;
    Ok(())
}

/// Calls `read` with the update as this node sees it now.
pub(crate) fn with_view<T>(
    cluster: &Cluster,
    read: impl FnOnce(&UpdateView<'_>) -> T,
) -> Result<T, TableError> {
    let settings = cluster.settings().ok().flatten().unwrap_or_default();
    let voters = cluster.watch_status().borrow().voters.clone();
    Ok(read(&UpdateView::read(&cluster.view(), &settings, voters, clock::now())?))
}

/// The update's status; `None` while the cluster version has no updates.
pub(crate) fn status(cluster: &Cluster) -> Result<Option<ReportedUpdate>, TableError> {
    with_view(cluster, |view| view.status())
}

/// Converts the manifest in a job or in the update row to the form that `quire_release` verifies.
pub(crate) fn signed(stored: &UpdateManifest) -> SignedManifest {
    SignedManifest { manifest: stored.manifest.to_vec(), signature: stored.signature.to_vec() }
}

/// Commits a step of the update, and waits until this node has applied it.
async fn commit(cluster: &Cluster, what: What) -> anyhow::Result<()> {
    let step = SelfUpdate { by: cluster.me().name.clone(), what: Some(what) };
    let index = cluster.propose(Kind::SelfUpdate(step), LONG_COMMIT_TIMEOUT).await?.index;

    let mut status = cluster.watch_status();
    tokio::time::timeout(LONG_COMMIT_TIMEOUT, status.wait_for(|status| status.applied >= index)).await??;
    Ok(())
}
