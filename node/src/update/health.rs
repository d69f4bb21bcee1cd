//! The checks that a node makes before it installs a release, and again in its trial.
//!
//! Devices are read by the collector, as for `quire read`, so a trial covers the whole path of a reading.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use quire_cluster::Cluster;
use quire_cluster::net::route;
use quire_coordinator::health::RouteVerdict;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableReadExt as _};
use quire_coordinator::update::health::{self, TrialEvidence};
use quire_proto::id::{NodeId, UnitId};
use quire_proto::store::{HealthBaseline, Meta, UnitRow, UpdateTurn};
use tokio::time::Instant;

use super::POLL_INTERVAL;
use crate::read_now::{self, READ_TIMEOUT, ReadResult};

/// Time limit for the hand-over of the trial's unit before the installation.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(120);
/// Pause before a failed test of the Web Admin is repeated.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// Pause before failed device reads are repeated.
const READ_INTERVAL: Duration = Duration::from_secs(60);

/// Measures what works with the running release, so that the trial requires only that of the new one.
pub(super) async fn measure_baseline(cluster: &Cluster, turn: &UpdateTurn) -> anyhow::Result<HealthBaseline> {
    let mut devices = Vec::new();
    if let Ok(unit) = turn.unit.parse::<UnitId>() {
        let deadline = Instant::now() + HAND_OVER_TIMEOUT;
        while !owns_unit(cluster, turn) && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        let candidates = health::trial_devices(&cluster.view(), &unit)?;
        if reads_any(cluster, &candidates).await? {
            devices = candidates;
        }
    }

    Ok(HealthBaseline { reaches_web_admin: reaches_web_admin(cluster, cluster.me().id).await, devices })
}

/// The checks of the trial that this process runs with a new release.
#[derive(Default)]
pub(super) struct TrialChecks {
    pub(super) evidence: TrialEvidence,
    /// The claim's renewal time at the first check. That renewal may be from before the restart.
    first_claim_ms: Option<u64>,
    last_probe: Option<Instant>,
    last_read: Option<Instant>,
}

impl TrialChecks {
    /// Runs the checks that are due and have not passed yet.
    pub(super) async fn advance(
        &mut self,
        cluster: &Cluster,
        turn: &UpdateTurn,
        baseline: &HealthBaseline,
    ) -> anyhow::Result<()> {
        let meta = rows::meta(&cluster.view())?;
        let first_claim_ms = *self.first_claim_ms.get_or_insert(meta.claim_renewed_at_ms);
        let is_claim_renewed = first_claim_ms != meta.claim_renewed_at_ms;
        if !is_claim_renewed || rows::node_liveness(&meta, turn.node).is_none() {
            return Ok(());
        }

        let evidence = &mut self.evidence;
        evidence.has_rejoined = true;
        evidence.is_linked |= health::is_linked(&meta);

        let needs_test = baseline.reaches_web_admin && !evidence.reaches_web_admin;
        if (needs_test || !evidence.is_linked) && take_if_due(&mut self.last_probe, PROBE_INTERVAL) {
            evidence.reaches_web_admin |= needs_test && reaches_web_admin(cluster, cluster.me().id).await;
            evidence.is_web_admin_down = is_web_admin_down(cluster, &meta).await?;
        }

        if !evidence.has_read && owns_unit(cluster, turn) && take_if_due(&mut self.last_read, READ_INTERVAL) {
            evidence.has_read = reads_any(cluster, &baseline.devices).await?;
        }
        Ok(())
    }
}

/// Whether `interval` has passed since `last`. If so, sets `last` to now.
fn take_if_due(last: &mut Option<Instant>, interval: Duration) -> bool {
    let is_due = last.is_none_or(|at| at.elapsed() >= interval);
    if is_due {
        *last = Some(Instant::now());
    }
    is_due
}

fn owns_unit(cluster: &Cluster, turn: &UpdateTurn) -> bool {
    let unit = cluster.view().row::<UnitRow>(Table::Units, turn.unit.as_bytes());
    unit.ok().flatten().is_some_and(|unit| unit.node == turn.node && unit.from == 0)
}

/// Whether this node reads one of the devices. An error means that a request was not committed.
async fn reads_any(cluster: &Cluster, devices: &[String]) -> anyhow::Result<bool> {
    let mut reads = FuturesUnordered::new();
    for device in devices {
        reads.push(read_now::read_and_wait(cluster, device, "update", READ_TIMEOUT));
    }

    let mut outcome = Ok(false);
    while let Some(result) = reads.next().await {
        match result {
            Ok(ReadResult::Read(row)) if row.node == cluster.me().id.0 => return Ok(true),
            Ok(_) => {}
            Err(error) => outcome = Err(error.into()),
        }
    }
    outcome
}

async fn reaches_web_admin(cluster: &Cluster, node: NodeId) -> bool {
    cluster.test_web_admin(node).await == RouteVerdict::Works
}

/// Whether the Web Admin is down for all nodes, and not only for this release.
async fn is_web_admin_down(cluster: &Cluster, meta: &Meta) -> anyhow::Result<bool> {
    let Some(enroll) = &meta.upstream else { return Ok(false) };
    if health::is_linked(meta) || route::has_server(&enroll.url, cluster.upstream_proxy()?.as_ref()).await {
        return Ok(false);
    }

    let tests: Vec<_> =
        meta.heard.iter().map(|heard| reaches_web_admin(cluster, NodeId(heard.node))).collect();
    Ok(!futures::future::join_all(tests).await.contains(&true))
}
