//! The leader's review and probes of silent printers. `quire_coordinator::silence` decides which probes are due, what the
//! replies mean, and which printers are lost.

use std::time::Duration;

use quire_cluster::{Cluster, clock, while_claim_held};
use quire_coordinator::raft::deadlines::COMMIT_TIMEOUT;
use quire_coordinator::schedule::pacing;
use quire_coordinator::schedule::unit_totals::UnitTotals;
use quire_coordinator::silence::losses;
use quire_coordinator::silence::probes::DiagnosisRound;
use quire_coordinator::silence::site::SiteSilence;
use quire_coordinator::store::tables::TableError;
use quire_coordinator::store::{loss_list, rows};
use quire_proto::id::Epoch;
use quire_proto::store::RecordDiagnoses;
use quire_proto::store::command::Kind;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::probe_batch;

/// The shortest pause between two reviews, and so between two rounds of probes.
const REVIEW_PAUSE: Duration = Duration::from_secs(3);

/// Reviews the silent printers while `held_claim` has an epoch, until `stop` is cancelled.
pub(crate) async fn run(
    cluster: Cluster,
    held_claim: watch::Receiver<Option<Epoch>>,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    while_claim_held(held_claim, &stop, |claim| run_reviews(cluster.clone(), claim)).await
}

async fn run_reviews(cluster: Cluster, claim: Epoch) -> anyhow::Result<()> {
    // At most one round. It may take a minute, in which the reviews continue.
    let mut running_round = JoinSet::new();

    loop {
        let units = cluster.with_unit_totals(UnitTotals::row_count)?;
        let devices = cluster.with_unit_totals(UnitTotals::devices_in_silent_ranges)?;
        tokio::time::sleep(REVIEW_PAUSE.max(pacing::scan_interval(units + devices.unwrap_or(0)))).await;
        if devices.is_none() && loss_list::read(&cluster.view())?.losses.is_empty() {
            continue;
        }

        running_round.try_join_next().transpose()?;
        let may_probe = running_round.is_empty();
        let reader = cluster.clone();
        let planned = tokio::task::spawn_blocking(move || plan(&reader, may_probe)).await??;

        if !planned.round.targets.is_empty() {
            running_round.spawn(run_round(cluster.clone(), claim, planned.round));
        }
        if let Some(changes) = planned.changes {
            commit(&cluster, claim, changes).await;
        }
    }
}

#[derive(Default)]
struct PlannedReview {
    changes: Option<RecordDiagnoses>,
    round: DiagnosisRound,
}

fn plan(cluster: &Cluster, may_probe: bool) -> Result<PlannedReview, TableError> {
    let tables = cluster.view();
    let meta = rows::meta(&tables)?;
    let Some(settings) = cluster.settings_of(&tables, &meta).ok().flatten() else {
        return Ok(PlannedReview::default());
    };

    let site = SiteSilence::read(&tables, &settings, clock::now())?;
    let round = if may_probe { DiagnosisRound::plan(&tables, &site)? } else { DiagnosisRound::default() };
    Ok(PlannedReview { changes: losses::review(&site), round })
}

async fn run_round(cluster: Cluster, claim: Epoch, round: DiagnosisRound) {
    let evidence = probe_batch(&cluster, &round.targets).await;
    let probes = round.judge(&evidence, clock::now());
    tracing::debug!(?probes, "probed silent printers");

    if !probes.is_empty() {
        commit(&cluster, claim, RecordDiagnoses { probes, ..RecordDiagnoses::default() }).await;
    }
}

async fn commit(cluster: &Cluster, claim: Epoch, findings: RecordDiagnoses) {
    let command = Kind::RecordDiagnoses(RecordDiagnoses { claim: claim.0, ..findings });
    if let Err(error) = cluster.propose_as_leader(command, COMMIT_TIMEOUT).await {
        // The next review finds the same changes, and the probes stay due.
        tracing::debug!(%error, "findings about silent printers not committed yet");
    }
}
