//! The task for `--settings` and `--connect`, which every node of a template has, and the leader uses once.
//!
//! The settings come first, so that the site's privacy settings are in force before anything is uploaded. The task also
//! reports a `--secret` with which this node could not join again.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use quire_cluster::net::EnrollRequest;
use quire_cluster::{Cluster, ProblemFile, SettingsChange, SettingsOrigin};
use quire_coordinator::raft::admission;
use quire_coordinator::raft::deadlines::LONG_COMMIT_TIMEOUT;
use quire_coordinator::store::rows;
use quire_proto::id::Epoch;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use zeroize::Zeroizing;

use crate::upstream;

const AUDIT_ACTOR: &str = "template";
/// The pause doubles after each failure, because a Web Admin limits wrong codes.
const MIN_PAUSE: Duration = Duration::from_secs(2);
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// Each option is absent, its content, or why that cannot be read. That matters only while the cluster needs the
/// option: its file may be deleted afterwards.
#[derive(Clone, Default)]
pub(crate) struct FirstRun {
    pub(crate) settings: Option<Result<Zeroizing<String>, String>>,
    pub(crate) connect: Option<Result<EnrollRequest, String>>,
    pub(crate) secret_id: Option<Result<String, String>>,
}

impl FirstRun {
    /// Runs until `stop` is cancelled.
    pub(crate) async fn run(
        self,
        cluster: Cluster,
        held_claim: watch::Receiver<Option<Epoch>>,
        data_dir: PathBuf,
        stop: CancellationToken,
    ) -> anyhow::Result<()> {
        let repeat = async {
            let mut pause = MIN_PAUSE;
            loop {
                let is_leader = held_claim.borrow().is_some();
                let failure = self.step(&cluster, is_leader).await.err().map(|error| format!("{error:#}"));
                if ProblemFile::Template.set(&data_dir, failure.as_deref())
                    && let Some(error) = &failure
                {
                    tracing::warn!(
                        error,
                        "--settings, --connect or --secret has not taken effect yet; retrying"
                    );
                }

                pause = if failure.is_some() { MAX_PAUSE.min(2 * pause) } else { MIN_PAUSE };
                tokio::time::sleep(pause).await;
            }
        };

        stop.run_until_cancelled(repeat).await;
        Ok(())
    }

    async fn step(&self, cluster: &Cluster, is_leader: bool) -> anyhow::Result<()> {
        let meta = rows::meta(&cluster.view())?;
        if is_leader
            && meta.settings_index == 0
            && let Some(text) = self.settings.clone()
        {
            let text = text.map_err(anyhow::Error::msg)?;
            let change = SettingsChange {
                base_version: Some(0),
                ..SettingsChange::new(&text, AUDIT_ACTOR, SettingsOrigin::Site)
            };
            let outcome = cluster.change_settings(change, LONG_COMMIT_TIMEOUT).await.context("--settings")?;
            tracing::info!(warnings = outcome.warnings.join("; "), "applied the first settings");
        }

        if is_leader
            && meta.upstream.is_none()
            && let Some(request) = self.connect.clone()
        {
            let request =
                EnrollRequest { by: AUDIT_ACTOR.to_owned(), ..request.map_err(anyhow::Error::msg)? };
            let site = upstream::enroll(cluster.clone(), request).await.context("--connect")?;
            tracing::info!(site, "enrolled at the Web Admin");
        }

        // The tables of a node that has just joined are incomplete.
        if let Some(id) = self.secret_id.clone()
            && rows::member(&cluster.view(), cluster.me().id)?.is_some()
        {
            let id = id.map_err(anyhow::Error::msg)?;
            let is_in_force = admission::row(&cluster.view())?.secret.is_some_and(|secret| secret.id == id);
            ensure!(
                is_in_force,
                "--secret is not the cluster's secret, so this node cannot join again by itself; `quire secret set` sets one"
            );
        }
        Ok(())
    }
}
