//! The leader's periodic evaluation of the exposure report, which turns findings that open or close into events.

use std::time::Duration;

use quire_cluster::{Cluster, clock};
use quire_coordinator::exposure;
use quire_coordinator::raft::deadlines::LEADER_COMMIT_TIMEOUT;
use quire_coordinator::store::rows;
use quire_proto::id::Epoch;
use quire_proto::store::command::Kind;
use quire_proto::store::{ExposureChange, NoteExposure};

/// The pause after an evaluation is this many times its duration, which bounds the load at a large site.
const PAUSE_PER_EVALUATION: u32 = 500;
const MIN_PAUSE: Duration = Duration::from_secs(5);
const MAX_PAUSE: Duration = Duration::from_secs(3_600);

/// Changes in one log entry: about 30 KB, and as many device rows to write.
const MAX_CHANGES: usize = 256;

/// Evaluates the report periodically, under one claim.
pub(super) async fn watch_findings(cluster: &Cluster, claim: Epoch) -> anyhow::Result<()> {
    loop {
        let pause = commit_changes(cluster, claim).await.unwrap_or_else(|error| {
            tracing::debug!(%error, "the events of the exposure report wait for the next evaluation");
            MIN_PAUSE
        });
        tokio::time::sleep(pause).await;
    }
}

/// Evaluates the report and commits its changes. Returns the pause until the next evaluation.
async fn commit_changes(cluster: &Cluster, claim: Epoch) -> anyhow::Result<Duration> {
    let started = clock::monotonic();
    let reader = cluster.clone();
    let changes = tokio::task::spawn_blocking(move || evaluate(&reader)).await??;
    let pause = clock::monotonic().duration_since(started) * PAUSE_PER_EVALUATION;

    for chunk in changes.chunks(MAX_CHANGES) {
        let note = NoteExposure { claim: claim.0, changes: chunk.to_vec() };
        cluster.propose_as_leader(Kind::NoteExposure(note), LEADER_COMMIT_TIMEOUT).await?;
    }
    Ok(pause.clamp(MIN_PAUSE, MAX_PAUSE))
}

fn evaluate(cluster: &Cluster) -> anyhow::Result<Vec<ExposureChange>> {
    let tables = cluster.view();
    let meta = rows::meta(&tables)?;

    let settings = cluster.settings_of(&tables, &meta)?.unwrap_or_default();
    Ok(exposure::changes(&tables, &settings, clock::now())?)
}
