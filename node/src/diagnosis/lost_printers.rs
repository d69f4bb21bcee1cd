//! The leader's diagnosis of ranges in which several printers have fallen silent. `quire_coordinator::silence` decides which
//! are due, and what the replies mean.

use std::time::Duration;

use quire_cluster::{Cluster, clock, while_claim_held};
use quire_coordinator::network::ip_set::IpSet;
use quire_coordinator::network::printer_reach;
use quire_coordinator::planner::Searchers;
use quire_coordinator::raft::deadlines::COMMIT_TIMEOUT;
use quire_coordinator::schedule::pacing;
use quire_coordinator::schedule::unit_totals::UnitTotals;
use quire_coordinator::silence::address::{NeighbourEvidence, NodeEvidence};
use quire_coordinator::silence::range::{self, RangeProbes, SilentPrinter};
use quire_coordinator::store::tables::TableError;
use quire_coordinator::store::{rows, silent_count};
use quire_proto::id::{Epoch, NodeId};
use quire_proto::store::command::Kind;
use quire_proto::store::{DiagnosedRange, RecordDiagnoses, UnitRow};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{DiagnosisTarget, TargetEvidence, controls_in, probe_batch};

/// The shortest pause between two rounds.
const ROUND_PAUSE: Duration = Duration::from_secs(3);

/// Diagnoses ranges while `held_claim` has an epoch, until `stop` is cancelled.
pub(crate) async fn run(
    cluster: Cluster,
    held_claim: watch::Receiver<Option<Epoch>>,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    while_claim_held(held_claim, &stop, |claim| run_rounds(cluster.clone(), claim)).await
}

async fn run_rounds(cluster: Cluster, claim: Epoch) -> anyhow::Result<()> {
    loop {
        let row_count = cluster.with_unit_totals(UnitTotals::row_count)?;
        tokio::time::sleep(ROUND_PAUSE.max(pacing::scan_interval(row_count))).await;
        if !cluster.with_unit_totals(UnitTotals::has_silent_range)? {
            continue;
        }

        let planner = cluster.clone();
        let planned = tokio::task::spawn_blocking(move || plan_round(&planner)).await??;
        if planned.is_empty() {
            continue;
        }

        let ranges = diagnose(&cluster, &planned).await;
        let command = Kind::RecordDiagnoses(RecordDiagnoses { claim: claim.0, ranges });
        if let Err(error) = cluster.propose_as_leader(command, COMMIT_TIMEOUT).await {
            // The ranges stay due.
            tracing::debug!(%error, "diagnoses not committed yet");
        }
    }
}

struct PlannedRange {
    row: UnitRow,
    silent: Vec<SilentPrinter>,
    /// One for each printer of the sample.
    targets: Vec<DiagnosisTarget>,
    read_every_ms: u64,
}

fn plan_round(cluster: &Cluster) -> Result<Vec<PlannedRange>, TableError> {
    let tables = cluster.view();
    let meta = rows::meta(&tables)?;
    let Some(settings) = cluster.settings_of(&tables, &meta).ok().flatten() else { return Ok(Vec::new()) };
    let units = rows::units(&tables)?;
    let due = range::due(&units, &settings, clock::now());
    if due.is_empty() {
        return Ok(Vec::new());
    }

    let searchers = Searchers::read(&tables, &settings)?;
    let excluded = IpSet::of(&settings.discovery.exclude);
    let mut planned = Vec::new();
    for row in due {
        let mut silent = range::silent_printers(&tables, &meta, &settings, row)?;
        silent.retain(|printer| !excluded.contains(printer.ip));
        let controls = controls_in(row, |ip| !excluded.contains(*ip) && silent.iter().all(|it| it.ip != *ip));
        let admitted = searchers.of(row);

        let mut targets = Vec::new();
        for printer in range::sample(&silent) {
            let is_working = admitted.iter().any(|node| node.id == printer.node);
            let node = if is_working { printer.node } else { printer_reach::reader_at(row, printer.ip) };
            let name = rows::member(&tables, NodeId(node))?.map(|member| member.name).unwrap_or_default();
            let nodes = vec![(node, name)];
            targets.push(DiagnosisTarget {
                ip: printer.ip,
                unit: row.unit.clone(),
                nodes,
                controls: controls.clone(),
            });
        }
        planned.push(PlannedRange {
            row: row.clone(),
            silent,
            targets,
            read_every_ms: settings.metering.every_ms,
        });
    }
    Ok(planned)
}

async fn diagnose(cluster: &Cluster, planned: &[PlannedRange]) -> Vec<DiagnosedRange> {
    let targets = Vec::from_iter(planned.iter().flat_map(|range| range.targets.iter().cloned()));
    let mut evidence = probe_batch(cluster, &targets).await.into_iter();

    let mut diagnosed = Vec::new();
    for range in planned {
        let results: Vec<TargetEvidence> = evidence.by_ref().take(range.targets.len()).collect();
        let has_agents = silent_count::of_unit(&range.row).missed < silent_count::expected_in(&range.row);
        let probed = results.first().map(|result| result.neighbours).unwrap_or_default();
        let replies: Vec<NodeEvidence> = results.into_iter().flat_map(|result| result.nodes).collect();

        let probes = RangeProbes {
            row: &range.row,
            silent: &range.silent,
            sample: range::sample(&range.silent).into_iter().zip(replies).collect(),
            neighbours: NeighbourEvidence { has_agents, ..probed },
            read_every_ms: range.read_every_ms,
            now: clock::now(),
        };
        let diagnosis = probes.judge();

        if range.row.diagnosis.as_ref().is_none_or(|earlier| earlier.cause != diagnosis.cause) {
            let cause = diagnosis.cause().as_str_name();
            tracing::info!(
                range = range.row.prefix,
                printers = diagnosis.missed,
                cause,
                "printers have fallen silent"
            );
        }
        diagnosed.push(DiagnosedRange { unit: range.row.unit.clone(), diagnosis: Some(diagnosis) });
    }
    diagnosed
}
