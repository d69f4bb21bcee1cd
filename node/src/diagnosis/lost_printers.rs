//! The leader's review and probes of silent printers. `quire_coordinator::silence` decides which probes are due, what the
//! replies mean, and which printers are lost.

use std::collections::BTreeSet;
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

use super::{Sweeps, probe_with_controls};

/// The shortest pause between two reviews, and so between two rounds of a node's probes.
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
    // At most one round for each node. It may take minutes, in which the reviews continue.
    let mut rounds = JoinSet::new();
    let mut busy = BTreeSet::new();
    let mut has_more_changes = false;

    loop {
        let units = cluster.with_unit_totals(UnitTotals::row_count)?;
        let devices = cluster.with_unit_totals(UnitTotals::devices_in_silent_ranges)?;
        let rows = if has_more_changes { 0 } else { units + devices.unwrap_or(0) };
        tokio::time::sleep(REVIEW_PAUSE.max(pacing::scan_interval(rows))).await;
        if devices.is_none() && loss_list::read(&cluster.view())?.losses.is_empty() {
            has_more_changes = false;
            continue;
        }

        while let Some(node) = rounds.try_join_next().transpose()? {
            busy.remove(&node);
        }
        let reader = cluster.clone();
        let busy_nodes = busy.clone();
        let planned = tokio::task::spawn_blocking(move || plan(&reader, &busy_nodes)).await??;

        for round in planned.rounds {
            busy.insert(round.node);
            rounds.spawn(run_round(cluster.clone(), claim, round));
        }
        has_more_changes =
            planned.changes.as_ref().is_some_and(|changes| changes.members.len() >= losses::MAX_CHANGED_ROWS);
        if let Some(changes) = planned.changes {
            commit(&cluster, claim, changes).await;
        }
    }
}

#[derive(Default)]
struct PlannedReview {
    changes: Option<RecordDiagnoses>,
    rounds: Vec<DiagnosisRound>,
}

fn plan(cluster: &Cluster, busy: &BTreeSet<u64>) -> Result<PlannedReview, TableError> {
    let tables = cluster.view();
    let meta = rows::meta(&tables)?;
    let Some(settings) = cluster.settings_of(&tables, &meta).ok().flatten() else {
        return Ok(PlannedReview::default());
    };

    let site = SiteSilence::read(&tables, &settings, clock::now())?;
    Ok(PlannedReview { changes: losses::review(&site), rounds: DiagnosisRound::plan(&tables, &site, busy)? })
}

/// Returns the round's node.
async fn run_round(cluster: Cluster, claim: Epoch, round: DiagnosisRound) -> u64 {
    let evidence = probe_with_controls(&cluster, &round.targets, Sweeps::Continue).await;
    let probes = round.judge(&evidence, clock::now());
    tracing::debug!(?probes, "probed silent printers");

    if !probes.is_empty() {
        commit(&cluster, claim, RecordDiagnoses { probes, ..RecordDiagnoses::default() }).await;
    }
    round.node
}

async fn commit(cluster: &Cluster, claim: Epoch, findings: RecordDiagnoses) {
    let command = Kind::RecordDiagnoses(RecordDiagnoses { claim: claim.0, ..findings });
    if let Err(error) = cluster.propose_as_leader(command, COMMIT_TIMEOUT).await {
        // The next review finds the same changes, and the probes stay due.
        tracing::debug!(%error, "findings about silent printers not committed yet");
    }
}
