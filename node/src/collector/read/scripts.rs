//! The task that keeps this node's profiles as the cluster committed them, and reports their runs and
//! failures.
//!
//! The state machine decides the trial of a new version from these reports.

use std::time::Duration;

use bytes::Bytes;
use quire_cluster::{Cluster, DbView, clock};
use quire_coordinator::profile;
use quire_coordinator::raft::deadlines::COMMIT_TIMEOUT;
use quire_coordinator::store::rows;
use quire_coordinator::version::VERSION_18;
use quire_device::script::{Profile, ProfileRegistry, ProfileRunStats, matching_devices};
use quire_proto::id::NodeId;
use quire_proto::store::command::Kind;
use quire_proto::store::{ReportScripts, ScriptRow, ScriptRuns, ScriptVersion, TrialMatches};
use tokio_util::sync::CancellationToken;

use crate::collector::host::Host;

/// How often the task checks whether the tables have changed.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Time between two reports while a version is on trial on any node, and otherwise. A report has 100 bytes.
const TRIAL_REPORT_INTERVAL: Duration = Duration::from_secs(2);
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// Time between two counts of the devices that match a version on trial, until its first run.
const MATCH_INTERVAL: Duration = Duration::from_secs(60);

/// The longest that a read waits for a profile, which may not compile on this node.
const LOAD_TIMEOUT: Duration = Duration::from_secs(3);

/// The versions that this node must run, each with its profile's name.
#[derive(Default)]
struct WantedVersions {
    active: Vec<(String, ScriptVersion)>,
    on_trial: Vec<(String, ScriptVersion)>,
}

impl WantedVersions {
    fn of(committed: Vec<ScriptRow>, node: NodeId) -> Self {
        let mut wanted = WantedVersions::default();
        for row in committed {
            wanted.active.extend(profile::active_version(&row).map(|version| (row.name.clone(), version)));
            wanted.on_trial.extend(profile::trial_version(&row, node).map(|version| (row.name, version)));
        }
        wanted
    }

    /// The hashes of the active versions, and of those on trial.
    fn hashes(&self) -> [Vec<Bytes>; 2] {
        [&self.active, &self.on_trial]
            .map(|list| list.iter().map(|(_, version)| version.sha256.clone()).collect())
    }
}

/// Waits until this node runs the committed versions, so that a read that was requested after an upload uses them.
pub(super) async fn wait_for_versions(host: &Host, scripts: &ProfileRegistry) {
    // `ProfileSync` reports tables that cannot be read.
    let committed = rows::scripts(&host.view()).unwrap_or_default();
    let [active, on_trial] = WantedVersions::of(committed, host.me().id).hashes();
    let is_loaded = || {
        let is_active = |hash: &Bytes| scripts.active().iter().any(|profile| hash.as_ref() == profile.sha256);
        active.iter().all(is_active) && on_trial.iter().all(|hash| scripts.has_version(hash))
    };

    let deadline = clock::monotonic() + LOAD_TIMEOUT;
    while !is_loaded() && clock::monotonic() < deadline {
        clock::sleep(POLL_INTERVAL / 5).await;
    }
}

/// Compiles versions. A source that fails to compile, because it was written for a newer release, is left out.
fn compile(versions: &[(String, ScriptVersion)]) -> Vec<Profile> {
    let compiled = versions.iter().filter_map(|(name, version)| match Profile::parse(&version.source) {
        Ok(profile) => Some(profile),
        Err(error) => {
            tracing::warn!(
                profile = %name, version = %version.version, %error,
                "a profile does not compile on this node, which does not use it: upgrade this node, \
                 or correct the profile"
            );
            None
        }
    });
    compiled.collect()
}

/// The task that loads the committed profiles and reports their runs.
pub(crate) struct ProfileSync {
    cluster: Cluster,
    scripts: ProfileRegistry,
    /// [`WantedVersions::hashes`] of what this node runs.
    loaded: [Vec<Bytes>; 2],
    /// A report that is not known to be committed.
    unsent: Option<ReportScripts>,
    /// The serial number of the last report.
    serial: u64,
    reported_at: std::time::Instant,
    /// When the devices that match versions on trial were last counted.
    matched_at: std::time::Instant,
}

impl ProfileSync {
    pub(crate) fn new(cluster: Cluster, scripts: ProfileRegistry) -> Self {
        ProfileSync {
            cluster,
            scripts,
            loaded: Default::default(),
            unsent: None,
            serial: 0,
            reported_at: clock::monotonic(),
            matched_at: clock::monotonic(),
        }
    }

    /// Runs until `stop` is cancelled.
    pub(crate) async fn run(mut self, stop: CancellationToken) -> anyhow::Result<()> {
        let mut tick = tokio::time::interval(POLL_INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut status = self.cluster.watch_status();
        let mut last_applied = None;

        loop {
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                _ = tick.tick() => {}
            }

            let applied = status.borrow_and_update().applied;
            if last_applied.replace(applied) != Some(applied) {
                let tables = self.cluster.view();
                self.sync(&tables)?;
            }

            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                reported = self.report() => reported?,
            }
        }
    }

    /// Compiles this node's profile versions if they changed.
    fn sync(&mut self, tables: &DbView) -> anyhow::Result<()> {
        let wanted = WantedVersions::of(rows::scripts(tables)?, self.cluster.me().id);
        if wanted.hashes() != self.loaded {
            self.loaded = wanted.hashes();
            self.scripts.set_versions(compile(&wanted.active), compile(&wanted.on_trial));
        }
        Ok(())
    }

    /// Reports the runs and failures of the committed profiles on this node, when a report is due.
    async fn report(&mut self) -> anyhow::Result<()> {
        let interval = if rows::meta(&self.cluster.view())?.trials > 0 {
            TRIAL_REPORT_INTERVAL
        } else {
            REPORT_INTERVAL
        };
        if clock::monotonic().duration_since(self.reported_at) < interval {
            return Ok(());
        }
        self.reported_at = clock::monotonic();

        if self.unsent.is_none() {
            let trials = self.changed_matches().await?;
            let cluster_version = rows::meta(&self.cluster.view())?.cluster_version;
            self.unsent = self.next_report(trials, cluster_version);
        }
        let Some(report) = &self.unsent else { return Ok(()) };

        match self.cluster.propose(Kind::ReportScripts(report.clone()), COMMIT_TIMEOUT).await {
            Ok(_) => self.unsent = None,
            // Without a quorum this error is expected, and the report is sent again.
            Err(error) => tracing::debug!(%error, "profile results are not committed yet"),
        }
        Ok(())
    }

    /// Counts the matching devices again for this node's trials that have had no run. The count changes when devices
    /// are found or units move.
    async fn changed_matches(&mut self) -> anyhow::Result<Vec<TrialMatches>> {
        let mut changed = Vec::new();
        let is_due = clock::monotonic().duration_since(self.matched_at) >= MATCH_INTERVAL;
        if !is_due {
            return Ok(changed);
        }
        self.matched_at = clock::monotonic();

        let profiles = rows::scripts(&self.cluster.view())?;
        for row in profiles {
            let Some(trial) = row.trial.filter(|trial| trial.node == self.cluster.me().id.0) else {
                continue;
            };
            let Some(version) =
                trial.version.filter(|version| profile::total_runs(&version.counts).runs == 0)
            else {
                continue;
            };

            let matches = matching_devices(self.cluster.view(), &version.source).await?;
            if matches != trial.matches {
                changed.push(TrialMatches { name: row.name, sha256: version.sha256, matches });
            }
        }
        Ok(changed)
    }

    fn next_report(&mut self, trials: Vec<TrialMatches>, cluster_version: u32) -> Option<ReportScripts> {
        let mut stats = self.scripts.take_runs();
        stats.retain(|run| self.loaded.iter().flatten().any(|sha256| sha256.as_ref() == run.sha256));
        let runs: Vec<ScriptRuns> =
            stats.into_iter().map(|run| to_script_runs(run, cluster_version)).collect();
        if runs.is_empty() && trials.is_empty() {
            return None;
        }

        // The clock keeps the serial rising across restarts, and the increment within one process.
        self.serial = clock::now().0.max(self.serial + 1);
        Some(ReportScripts { node: self.cluster.me().id.0, serial: self.serial, runs, trials })
    }
}

fn to_script_runs(stats: ProfileRunStats, cluster_version: u32) -> ScriptRuns {
    let replaces_built_in = ProfileRegistry::shipped().iter().any(|shipped| shipped.name == stats.name);
    let (error, error_ip) = stats.error.unzip();
    let mut runs = ScriptRuns {
        name: stats.name,
        sha256: stats.sha256.to_vec().into(),
        runs: stats.runs,
        failures: stats.failures,
        error: error.unwrap_or_default(),
        ..ScriptRuns::default()
    };

    if cluster_version >= VERSION_18 {
        runs.error_ip = error_ip.map(|ip| ip.to_string()).unwrap_or_default();
        runs.printers = Some(stats.printers.to_results(replaces_built_in));
    }
    runs
}
