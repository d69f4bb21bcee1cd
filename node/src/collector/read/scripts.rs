//! The task that keeps this node's profiles as the cluster committed them, and reports their runs and
//! failures.
//!
//! The state machine decides the trial of a new version from these reports.

use std::time::Duration;

use quire_cluster::{Cluster, DbView, clock};
use quire_coordinator::profile;
use quire_coordinator::raft::deadlines::COMMIT_TIMEOUT;
use quire_coordinator::store::rows;
use quire_coordinator::version::VERSION_11;
use quire_device::script::{Profile, ProfileRegistry, matching_devices};
use quire_proto::store::command::Kind;
use quire_proto::store::{ReportScripts, ScriptRuns, TrialMatches};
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

/// Waits until this node runs the versions whose trial it hosts, so that a read that was requested after an upload
/// uses them.
pub(super) async fn wait_for_trial_versions(host: &Host, scripts: &ProfileRegistry) {
    // `ProfileSync` reports tables that cannot be read.
    let committed = rows::scripts(&host.view()).unwrap_or_default();
    let hosted =
        committed.into_iter().filter_map(|row| row.trial).filter(|trial| trial.node == host.me().id.0);
    let hashes: Vec<bytes::Bytes> = hosted.filter_map(|trial| Some(trial.version?.sha256)).collect();

    let deadline = clock::monotonic() + LOAD_TIMEOUT;
    for hash in hashes {
        let is_loaded = || scripts.active().iter().any(|profile| hash.as_ref() == profile.sha256);
        while !is_loaded() && clock::monotonic() < deadline {
            clock::sleep(POLL_INTERVAL / 5).await;
        }
    }
}

/// The task that loads the committed profiles and reports their runs.
pub(crate) struct ProfileSync {
    cluster: Cluster,
    scripts: ProfileRegistry,
    /// Name and hash of the committed profiles that this node runs.
    loaded: Vec<(String, bytes::Bytes)>,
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
            loaded: Vec::new(),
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

    /// Compiles this node's profile versions if they changed. A source that fails to compile, because it was written
    /// for a newer release, is left out.
    fn sync(&mut self, tables: &DbView) -> anyhow::Result<()> {
        let me = self.cluster.me().id;
        let versions: Vec<_> = rows::scripts(tables)?
            .into_iter()
            .filter_map(|row| Some((profile::version_for_node(&row, me)?, row.name)))
            .collect();
        let wanted: Vec<_> =
            versions.iter().map(|(version, name)| (name.clone(), version.sha256.clone())).collect();
        if wanted == self.loaded {
            return Ok(());
        }
        self.loaded = wanted;

        let compiled = versions.iter().filter_map(|(row, name)| match Profile::parse(&row.source) {
            Ok(profile) => Some(profile),
            Err(error) => {
                let version = &row.version;
                tracing::warn!(
                    profile = %name, version = %version, %error,
                    "a profile does not compile on this node, which does not use it: upgrade this node, \
                     or correct the profile"
                );
                None
            }
        });
        self.scripts.set_overrides(compiled.collect());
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
            self.unsent = self.next_report(trials);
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
        if !is_due || rows::meta(&self.cluster.view())?.cluster_version < VERSION_11 {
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

    fn next_report(&mut self, trials: Vec<TrialMatches>) -> Option<ReportScripts> {
        let runs: Vec<ScriptRuns> = self
            .scripts
            .take_runs()
            .into_iter()
            .filter(|run| self.loaded.iter().any(|(_, sha256)| sha256.as_ref() == run.sha256))
            .map(|run| ScriptRuns {
                name: run.name,
                sha256: run.sha256.to_vec().into(),
                runs: run.runs,
                failures: run.failures,
                error: run.error,
            })
            .collect();
        if runs.is_empty() && trials.is_empty() {
            return None;
        }

        // The clock keeps the serial rising across restarts, and the increment within one process.
        self.serial = clock::now().0.max(self.serial + 1);
        Some(ReportScripts { node: self.cluster.me().id.0, serial: self.serial, runs, trials })
    }
}
