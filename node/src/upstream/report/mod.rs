//! The site report: what the Web Admin shows of a cluster beyond its devices.
//!
//! This file decides when a report is built, and sends only what changed. `content` builds it, `settings`
//! prepares the settings for it, and `hidden` keeps hidden devices out.
//!
//! Invariant: no report is sent to a Web Admin whose welcome does not accept reports.

mod comments;
mod content;
mod hidden;
mod profile_errors;
mod settings;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use quire_cluster::{ChangeSubscriber, Cluster, SettingsError, clock, tls};
use quire_coordinator::raft::catch_up::Backlog;
use quire_coordinator::schedule::pacing;
use quire_coordinator::schedule::unit_totals::UnitTotals;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::Table;
use quire_coordinator::update::UpdateState;
use quire_proto::report_delta;
use quire_proto::store::Meta;
use quire_proto::upstream::from_site::What as Up;
use quire_proto::upstream::{
    JobSupport, ReportDelta, ReportedLinks, ReportedUpdate, SiteReport, StatusUpdate, Welcome,
};

use super::{UpstreamContext, jobs};
use crate::doctor::{DoctorFinding, FindingState};

pub(super) use comments::keep_comments;
pub(super) use content::case_alias;
pub(super) use hidden::{are_visible, is_hidden_device, visible_devices_of_decision};
pub(super) use settings::restore_withheld;

/// Interval between checks for a change, and so also between reports during a sweep.
pub(super) const REPORT_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The age at which a report is built again after readings, which may have opened a review case.
const MAX_AGE_AFTER_READINGS: Duration = Duration::from_secs(3);
/// The age at which a report is always built again, because a sweep becomes due without a change of the tables.
const MAX_AGE: Duration = Duration::from_secs(60);
/// The pause after a build is at least this many times its duration, which bounds the load at a large site.
const PAUSE_PER_BUILD: u32 = 20;
/// A build, or a run of the checks, costs as much as this many scans of the units and devices. A large site therefore
/// reports mere progress rarely: a /16 every second, and a /8 every few minutes.
const SCANS_PER_BUILD: u64 = 4;

/// The age at which `doctor`'s checks run again if the cluster's shape has changed.
const CHECKS_AGE_AFTER_CHANGE: Duration = Duration::from_secs(10);
/// The age at which they run again while there is a problem.
const CHECKS_AGE_WITH_PROBLEMS: Duration = Duration::from_secs(60);
/// The age at which they always run again.
const CHECKS_MAX_AGE: Duration = Duration::from_secs(15 * 60);
/// How long a check-in waits for the checks.
const CHECKS_TIMEOUT: Duration = Duration::from_secs(20);

/// The longest pause between check-ins while an update waits, so that its cancellation arrives in time.
const UPDATE_CHECK_IN_INTERVAL: Duration = Duration::from_secs(300);

/// Runs the checks of `quire doctor`.
pub(crate) type RunChecks = Arc<dyn Fn() -> BoxFuture<'static, Vec<DoctorFinding>> + Send + Sync>;

/// The fields of `Meta` that both the checks and the report depend on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ClusterShape {
    alive: Vec<u64>,
    settings_index: u64,
    plan_epoch: u64,
    cluster_version: u32,
}

impl ClusterShape {
    fn of(meta: &Meta) -> Self {
        ClusterShape {
            alive: meta.heard.iter().map(|heard| heard.node).collect(),
            settings_index: meta.settings_index,
            plan_epoch: meta.plan_epoch,
            cluster_version: meta.cluster_version,
        }
    }
}

/// The latest findings of the checks, kept from one stream to the next. Clones share them.
#[derive(Clone)]
pub(crate) struct FindingsCache {
    run: RunChecks,
    state: Arc<Mutex<CachedFindings>>,
}

#[derive(Default)]
struct CachedFindings {
    findings: Option<Arc<[DoctorFinding]>>,
    last_run: Option<CheckRun>,
    is_running: bool,
}

/// When the checks started, and the cluster's shape at that time.
struct CheckRun {
    started_at: Instant,
    shape: ClusterShape,
}

impl CachedFindings {
    fn is_stale(&self, shape: &ClusterShape, routine_pause: Duration, now: Instant) -> bool {
        let Some(last_run) = &self.last_run else { return true };

        let is_problem = |finding: &DoctorFinding| finding.state == FindingState::Problem;
        let max_age = match &self.findings {
            _ if last_run.shape != *shape => CHECKS_AGE_AFTER_CHANGE,
            Some(findings) if !findings.iter().any(is_problem) => CHECKS_MAX_AGE.max(routine_pause),
            _ => CHECKS_AGE_WITH_PROBLEMS.max(routine_pause),
        };
        now.duration_since(last_run.started_at) >= max_age
    }
}

impl FindingsCache {
    pub(crate) fn new(run: RunChecks) -> Self {
        FindingsCache { run, state: Arc::default() }
    }

    fn lock(&self) -> MutexGuard<'_, CachedFindings> {
        self.state.lock()
    }

    /// The latest findings, and whether the checks are running. Starts them if the findings are stale.
    fn poll(&self, shape: &ClusterShape, routine_pause: Duration) -> (Option<Arc<[DoctorFinding]>>, bool) {
        let mut state = self.lock();
        let now = clock::monotonic();
        if state.is_stale(shape, routine_pause, now) && !state.is_running {
            state.last_run = Some(CheckRun { started_at: now, shape: shape.clone() });
            state.is_running = true;

            let cache = self.clone();
            tokio::spawn(async move {
                let findings = tokio::time::timeout(CHECKS_TIMEOUT, (cache.run)()).await;
                let mut state = cache.lock();
                state.is_running = false;
                if let Ok(findings) = findings {
                    state.findings = Some(findings.into());
                }
            });
        }

        (state.findings.clone(), state.is_running)
    }
}

/// The inputs of a report that are compared to detect a change.
#[derive(Default, PartialEq)]
struct ReportInputs {
    shape: ClusterShape,
    topology: Vec<MemberInputs>,
    failure_tolerance: u32,
    update: Option<ReportedUpdate>,
    findings: Option<Arc<[DoctorFinding]>>,
}

/// What changes about a member without a change of its row.
#[derive(PartialEq)]
struct MemberInputs {
    role: &'static str,
    links: ReportedLinks,
    /// Rounded, so that a node that catches up causes few reports.
    backlog: Option<Backlog>,
}

#[derive(Clone, Copy)]
struct LastBuild {
    ended_at: Instant,
    /// The minimum pause before the next build.
    pause: Duration,
}

/// Builds the site reports of one stream.
pub(super) struct SiteReporter {
    cluster: Cluster,
    checks: FindingsCache,
    changes: ChangeSubscriber,
    /// The job support that the Web Admin was sent last.
    support: JobSupport,
    /// The hash of the report that the Web Admin has.
    report_sha256: Bytes,
    /// False once the Web Admin could not apply a difference.
    sends_deltas: bool,
    sent_report: Arc<Mutex<Vec<u8>>>,
    /// The inputs of the last build.
    inputs: ReportInputs,
    last_build: Option<LastBuild>,
    /// The age at which the last build is repeated. Changes since that build lower it.
    max_age: Duration,
    awaits_checks: bool,
}

impl SiteReporter {
    /// `support` is that of the stream's hello.
    pub(super) fn new(context: &UpstreamContext, welcome: &Welcome, support: JobSupport) -> Self {
        SiteReporter {
            cluster: context.cluster.clone(),
            checks: context.checks.clone(),
            changes: context.cluster.changes(),
            support,
            report_sha256: welcome.report_sha256.clone(),
            sends_deltas: true,
            sent_report: Arc::clone(&context.sent_report),
            inputs: ReportInputs::default(),
            last_build: None,
            max_age: Duration::ZERO,
            awaits_checks: false,
        }
    }

    /// Whether a check-in may end: a report was built, no checks are running, and no node downloads or installs.
    pub(super) fn is_idle(&self) -> bool {
        let is_updating = self.inputs.update.as_ref().is_some_and(|update| {
            let mut node_states = update.nodes.iter().filter_map(|node| UpdateState::parse(&node.state));
            matches!(
                UpdateState::parse(&update.state),
                Some(UpdateState::Downloading | UpdateState::Installing)
            ) || node_states.any(|state| matches!(state, UpdateState::Installing | UpdateState::Trial))
        });
        if self.last_build.is_none() || self.awaits_checks || is_updating {
            return false;
        }

        // Only a change of the update after this check-in causes another one, so an earlier change must be reported now.
        crate::update::status(&self.cluster).is_ok_and(|current| current == self.inputs.update)
    }

    /// The limit that the reported update puts on the pause after a check-in.
    pub(super) fn max_check_in_interval(&self) -> Duration {
        match &self.inputs.update {
            Some(update) if update.state == UpdateState::Waiting.as_str() => UPDATE_CHECK_IN_INTERVAL,
            _ => Duration::MAX,
        }
    }

    fn current_topology(&self, meta: &Meta) -> anyhow::Result<Vec<MemberInputs>> {
        let members = rows::members(&self.cluster.view())?;
        let round = |backlog| match backlog {
            Backlog::Everything => Backlog::Everything,
            Backlog::Entries(entries) => Backlog::Entries(entries.next_power_of_two()),
            Backlog::Snapshot(percent) => Backlog::Snapshot(percent / 5),
        };

        let inputs =
            members.iter().zip(self.cluster.links(meta, &members)).map(|(member, links)| MemberInputs {
                role: self.cluster.role_of(member),
                links,
                backlog: self.cluster.backlog_of(member, meta).map(round),
            });
        Ok(inputs.collect())
    }

    /// Returns what has changed for the Web Admin, if anything. `after_job` builds a report regardless of the pause.
    pub(super) async fn poll(&mut self, after_job: bool) -> anyhow::Result<Option<Up>> {
        let changed = self.changes.take();
        let meta = rows::meta(&self.cluster.view())?;
        let shape = ClusterShape::of(&meta);
        let topology = self.current_topology(&meta)?;
        let units = self.cluster.with_unit_totals(UnitTotals::row_count)?;
        let routine_pause = pacing::scan_interval(SCANS_PER_BUILD * (units + meta.devices));
        let (findings, is_checking) = self.checks.poll(&shape, routine_pause);
        let update = crate::update::status(&self.cluster)?;
        let failure_tolerance = self.cluster.failure_tolerance();
        let inputs = ReportInputs { shape, topology, failure_tolerance, update, findings };

        let is_reported = |table: Table| !matches!(table, Table::Devices | Table::Alerts | Table::Units);
        let has_new_rows = changed.everything || changed.rows.iter().any(|(table, _)| is_reported(*table));
        if has_new_rows || inputs != self.inputs {
            self.max_age = Duration::ZERO;
        } else if changed.rows.iter().any(|(table, _)| *table == Table::Units) {
            self.max_age = self.max_age.min(routine_pause);
        } else if !changed.rows.is_empty() {
            self.max_age = self.max_age.min(MAX_AGE_AFTER_READINGS.max(routine_pause));
        }
        self.awaits_checks = is_checking || inputs.findings != self.inputs.findings;

        let started_at = clock::monotonic();
        let is_due = self
            .last_build
            .is_none_or(|last| started_at.duration_since(last.ended_at) >= last.pause.max(self.max_age));
        if !is_due && !after_job {
            return Ok(None);
        }

        // The cluster version may have risen since the hello.
        if let Err(error) = self.cluster.ensure_job_key().await {
            tracing::debug!(%error, "no job key yet");
        }
        let cluster = self.cluster.clone();
        let findings = inputs.findings.clone();
        let report =
            tokio::task::spawn_blocking(move || content::build(&cluster, findings.as_deref())).await?;

        let ended_at = clock::monotonic();
        let pause = (ended_at.duration_since(started_at) * PAUSE_PER_BUILD).min(MAX_AGE);
        self.last_build = Some(LastBuild { ended_at, pause });
        self.inputs = inputs;
        self.max_age = MAX_AGE.max(routine_pause);
        self.awaits_checks = is_checking;
        self.take_status_update(report)
    }

    /// Makes the next poll send a whole report, because the Web Admin could not apply a difference.
    pub(super) fn handle_resend(&mut self) {
        self.sends_deltas = false;
        self.report_sha256 = Bytes::new();
        self.last_build = None;
    }

    /// Counts an encoded report as sent. Returns its difference from the Web Admin's copy, if this node has that too.
    fn replace_sent(&mut self, report: Vec<u8>) -> Option<ReportDelta> {
        let mut sent = self.sent_report.lock();
        let has_base = self.sends_deltas && tls::pin(&sent)[..] == self.report_sha256;
        let delta = has_base.then(|| report_delta::encode(&sent, &report));

        self.report_sha256 = Bytes::copy_from_slice(&tls::pin(&report));
        *sent = report;
        delta?.ok()
    }

    /// Returns the report and the job support, each only if it differs from the Web Admin's copy, and counts them as sent.
    fn take_status_update(
        &mut self,
        report: Result<SiteReport, SettingsError>,
    ) -> anyhow::Result<Option<Up>> {
        let mut update = StatusUpdate::default();
        let mut delta = None;
        match report {
            Ok(report) => {
                let encoded = report.encode_to_vec();
                if tls::pin(&encoded)[..] != self.report_sha256 {
                    delta = self.replace_sent(encoded);
                    update.report = Some(report);
                }
            }
            // Readings matter more than the report, so the stream continues.
            Err(error) => {
                tracing::debug!(%error, "no site report");
                self.max_age = MAX_AGE_AFTER_READINGS;
            }
        }

        let support = jobs::support(&self.cluster)?;
        if support != self.support {
            update.jobs = Some(support.clone());
            self.support = support;
        }

        Ok(match delta {
            Some(delta) if update.jobs.is_none() => Some(Up::ReportDelta(delta)),
            _ => (update != StatusUpdate::default()).then_some(Up::Status(update)),
        })
    }
}
