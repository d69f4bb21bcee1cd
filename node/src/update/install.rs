//! The steps of one node through an update, and its requests to `quire-updater`.
//!
//! The next step follows from the node's committed report and the updater's status file. Both outlast the process,
//! so the new program, or the previous one after a roll-back, continues from them.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use quire_cluster::{Cluster, ReleaseCache, clock};
use quire_coordinator::raft::deadlines::LONG_COMMIT_TIMEOUT;
use quire_coordinator::store::rows;
use quire_coordinator::update;
use quire_coordinator::update::health::TrialEvidence;
use quire_proto::store::command::Kind;
use quire_proto::store::node_update::Step;
use quire_proto::store::self_update::What;
use quire_proto::store::update_row::Phase;
use quire_proto::store::{HealthBaseline, NodeUpdate, UpdateFile, UpdateMember, UpdateRow, UpdateTurn};
use quire_proto::text::sanitize;
use quire_release::{ReleaseFile, SignedManifest, Version, this_platform};
use quire_updater::{InstallPhase, InstallRequest, UpdaterClient};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::health::{self, TrialChecks};
use super::{POLL_INTERVAL, commit, signed, with_view};

/// A request that the updater has not taken is withdrawn after this time.
const WITHDRAW_AFTER: Duration = Duration::from_secs(300);
/// The request fails after this time. The gap lets an updater that took it at the last moment answer.
const FAIL_AFTER: Duration = Duration::from_secs(360);
/// How long a leader may be without a link before a node that rolled its release back asks to lead.
const TAKE_OVER_AFTER: Duration = Duration::from_secs(60);

pub(super) struct Installer {
    cluster: Cluster,
    cache: ReleaseCache,
    updater: UpdaterClient,
    running_version: Version,
    /// When this process wrote its request.
    requested_at: Option<Instant>,
    trial: TrialChecks,
    unlinked_since: Option<Instant>,
}

fn set_step_and_detail(report: &mut NodeUpdate, step: Step, detail: &str) {
    report.set_step(step);
    report.detail = sanitize(detail);
}

fn own_manifest(row: &UpdateRow) -> anyhow::Result<SignedManifest> {
    let platform = this_platform();
    let found = row.manifests.iter().find(|manifest| manifest.platform == platform);
    found.map(signed).with_context(|| format!("the release has no file for {platform}"))
}

impl Installer {
    pub(super) fn new(cluster: Cluster, data_dir: &Path) -> anyhow::Result<Self> {
        Ok(Installer {
            cluster,
            cache: ReleaseCache::of(data_dir),
            updater: UpdaterClient::new(data_dir),
            running_version: Version::parse(env!("CARGO_PKG_VERSION"))?,
            requested_at: None,
            trial: TrialChecks::default(),
            unlinked_since: None,
        })
    }

    pub(super) async fn run(mut self) {
        if let Err(error) = self.report_start() {
            tracing::debug!(%error, "no report to the updater");
        }

        self.cluster.wait_caught_up().await;
        loop {
            if let Err(error) = self.step().await {
                tracing::debug!(%error, "update step not done");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Reports to the updater that no check has passed yet. That is its reason for a roll-back if this process never
    /// rejoins.
    fn report_start(&self) -> std::io::Result<()> {
        let Some(status) = self.updater.status()?.filter(|status| !status.phase.is_final()) else {
            return Ok(());
        };
        self.updater.report_health(&status.id, TrialEvidence::default().missing(&HealthBaseline::default()))
    }

    async fn step(&mut self) -> anyhow::Result<()> {
        let row = update::row(&self.cluster.view())?;
        let me = self.cluster.me().id.0;
        let before = update::report_of(&row, me);
        let platform = self.updater.policy().map(|_| this_platform()).unwrap_or_default();
        let mut report = NodeUpdate { platform, ..before.clone() };

        let own_turn = row.turn.as_ref().filter(|turn| turn.node == me);
        match (before.step(), own_turn) {
            _ if before.has_abandoned_trial => self.end_abandoned_trial(&mut report).await?,
            (Step::None | Step::Downloading | Step::Ready, turn) if row.phase() == Phase::Running => {
                if let Err(error) = self.prepare(&row, &mut report).await {
                    set_step_and_detail(&mut report, Step::Failed, &format!("{error:#}"));
                }
                if let Some(turn) = turn
                    && report.step() == Step::Ready
                {
                    report.baseline = Some(health::measure_baseline(&self.cluster, turn).await?);
                    self.requested_at = None;
                    self.trial = TrialChecks::default();
                    set_step_and_detail(&mut report, Step::Installing, "");
                }
            }
            (Step::Installing | Step::Trial, Some(turn)) => {
                self.follow_updater(&row, turn, &mut report).await?
            }
            (Step::RolledBack, _) => self.take_over_if_unlinked().await?,
            _ => {}
        }

        if report != before && update::is_supported(&rows::meta(&self.cluster.view())?) {
            commit(&self.cluster, What::Report(report.clone())).await?;
            if report.step != before.step {
                tracing::info!(release = row.version, step = ?report.step(), detail = report.detail, "update");
            }
        }
        Ok(())
    }

    /// Lets the cluster version rise again, once the updater has decided which release stays.
    async fn end_abandoned_trial(&self, report: &mut NodeUpdate) -> anyhow::Result<()> {
        if self.updater.status()?.is_none_or(|status| status.phase.is_final()) {
            self.updater.clear()?;
            self.commit_version().await?;
            report.has_abandoned_trial = false;
        }
        Ok(())
    }

    fn runs_release(&self, row: &UpdateRow) -> bool {
        self.running_version.to_string() == row.version
    }

    /// Verifies the manifest, and the file once it is complete. An error ends the update.
    async fn prepare(&self, row: &UpdateRow, report: &mut NodeUpdate) -> anyhow::Result<()> {
        if self.runs_release(row) {
            set_step_and_detail(report, Step::Updated, "");
            return Ok(());
        }

        let program = self.accept_manifest(row)?;
        let file = report.file.insert(UpdateFile { sha256: program.sha256.clone(), length: program.length });
        let stored = self.cache.stored_bytes(file);
        if stored < program.length {
            // In steps of ten, because each change is a log entry and a site report.
            let percent = stored * 10 / program.length * 10;
            let detail = format!("{percent}% of {} MB", program.length.div_ceil(1 << 20));
            set_step_and_detail(report, Step::Downloading, &detail);
        } else if report.step() != Step::Ready {
            let content = File::open(self.cache.path(&program.sha256)?)?;
            spawn_blocking(move || program.verify(content)).await??;
            set_step_and_detail(report, Step::Ready, "");
        }
        Ok(())
    }

    /// Verifies this platform's manifest with the updater's publisher keys, and returns its program file.
    fn accept_manifest(&self, row: &UpdateRow) -> anyhow::Result<ReleaseFile> {
        let policy = self.updater.policy().context("updates are not enabled on it")?;
        let now = jiff::Timestamp::from_millisecond(clock::now().0.try_into()?)?;
        Ok(own_manifest(row)?.accept(&policy.keys, &self.running_version, now)?.program)
    }

    /// Takes the next step of an installation, according to the updater's status.
    async fn follow_updater(
        &mut self,
        row: &UpdateRow,
        turn: &UpdateTurn,
        report: &mut NodeUpdate,
    ) -> anyhow::Result<()> {
        // The next release derives the same id from the row.
        let id = format!("{}-{}", turn.attempt, turn.since_ms);
        let status = self.updater.status()?.filter(|status| status.id == id);
        let reason = status.as_ref().and_then(|status| status.reason.clone()).unwrap_or_default();

        let (step, detail) = match status.map(|status| status.phase) {
            Some(InstallPhase::Trial) if self.runs_release(row) => {
                return self.check_trial(&id, turn, report).await;
            }
            Some(InstallPhase::Installing | InstallPhase::Trial | InstallPhase::RollingBack) => return Ok(()),
            // The machine's admin may also have installed the release meanwhile.
            _ if self.runs_release(row) => (Step::Updated, String::new()),
            Some(InstallPhase::RolledBack) => (Step::RolledBack, reason),
            Some(InstallPhase::Refused) => (Step::Failed, reason),
            Some(InstallPhase::Installed) => {
                (Step::Failed, format!("it runs release {} instead", self.running_version))
            }
            None => match self.request_install(row, id).await {
                Ok(()) => return Ok(()),
                Err(error) => (Step::Failed, format!("{error:#}")),
            },
        };

        set_step_and_detail(report, step, &detail);
        self.updater.clear()?;
        self.commit_version().await
    }

    /// Commits the running version to this node's member row. The check at startup reads tables that may be stale, and
    /// so misses a change that the other release committed just before it crashed.
    async fn commit_version(&self) -> anyhow::Result<()> {
        let member = UpdateMember {
            id: self.cluster.me().id.0,
            version: Some(self.running_version.to_string()),
            cluster_version: Some(quire_proto::CLUSTER_VERSION),
            ..UpdateMember::default()
        };
        self.cluster.propose(Kind::UpdateMember(member), LONG_COMMIT_TIMEOUT).await?;
        Ok(())
    }

    /// Writes the request once, and gives up if the updater does not take it.
    async fn request_install(&mut self, row: &UpdateRow, id: String) -> anyhow::Result<()> {
        if let Some(waited) = self.requested_at.map(|at| at.elapsed()) {
            if waited >= WITHDRAW_AFTER {
                self.updater.clear()?;
            }
            anyhow::ensure!(waited < FAIL_AFTER, quire_coordinator::update::health::UPDATER_SILENT);
            return Ok(());
        }

        let updater = self.updater.clone();
        let program = self.cache.path(&self.accept_manifest(row)?.sha256)?;
        let request = InstallRequest { id, release: own_manifest(row)? };
        let write = move || {
            updater.clear()?;
            let staged = updater.staged_program()?;
            fs::hard_link(&program, &staged).or_else(|_| fs::copy(&program, &staged).map(drop))?;
            updater.request(&request)
        };

        spawn_blocking(write).await?.context("pass the release to the updater")?;
        self.requested_at = Some(Instant::now());
        Ok(())
    }

    async fn check_trial(
        &mut self,
        id: &str,
        turn: &UpdateTurn,
        report: &mut NodeUpdate,
    ) -> anyhow::Result<()> {
        let baseline = report.baseline.clone().unwrap_or_default();
        // The checks start only once `Step::Trial` is committed, which shows that the new program can write to the
        // log.
        if report.step() == Step::Trial {
            self.trial.advance(&self.cluster, turn, &baseline).await?;
        }

        let missing = self.trial.evidence.missing(&baseline);
        set_step_and_detail(report, Step::Trial, missing.unwrap_or_default());

        let updater = self.updater.clone();
        let id = id.to_owned();
        Ok(spawn_blocking(move || updater.report_health(&id, missing)).await??)
    }

    /// After a roll-back, asks for the leadership if the leader has had no upstream link for [`TAKE_OVER_AFTER`].
    async fn take_over_if_unlinked(&mut self) -> anyhow::Result<()> {
        let me = self.cluster.me().id;
        if !with_view(&self.cluster, |view| view.should_take_over(me))? {
            self.unlinked_since = None;
        } else if self.unlinked_since.get_or_insert_with(Instant::now).elapsed() >= TAKE_OVER_AFTER {
            self.unlinked_since = None;
            self.cluster.request_leader_transfer(me).await?;
        }
        Ok(())
    }
}
