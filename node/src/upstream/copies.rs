//! What the site and the Web Admin tell each other about copies of the cluster, as in a recovery drill.

use quire_cluster::{Cluster, DbView, clock};
use quire_coordinator::health::ProblemKind;
use quire_coordinator::raft::admission;
use quire_proto::upstream::BannedNodes;

const PROBLEM: &str = "two copies of this cluster have reached the Web Admin, and only one can upload. Stop one, or cut it \
    off from the Web Admin: the other continues by itself";

/// The former members that the Web Admin must not admit even if this cluster falls silent.
pub(super) fn banned_nodes(tables: &DbView) -> anyhow::Result<BannedNodes> {
    Ok(BannedNodes { ids: admission::row(tables)?.banned })
}

/// Shows that the Web Admin is refusing another copy.
pub(super) fn report(cluster: &Cluster) {
    if cluster.health().note_problem(ProblemKind::Copy, PROBLEM, clock::monotonic_millis()) {
        tracing::warn!("{PROBLEM}");
    }
}
